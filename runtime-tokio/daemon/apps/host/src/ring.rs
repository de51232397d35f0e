//! The ring socket: a Unix socket in the application's directory, over which a ring's program
//! receives its partition assignments, one per line. This module also performs the agent's registry
//! requests for partitions.
//!
//! A socket needs neither a port nor a server in the program, so any number of programs can run on
//! one machine. Each side also notices immediately when the other has exited.
//!
//! With HTTP callbacks, a program that hangs would look like one that is slow.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::ring::protocol::{FromProgram, MAX_WORD_BYTES, ToProgram};
use quorate_core::apps::ring::{MAX_PARTITIONS, RingInput};
use quorate_core::apps::values::{Name, Ready};
use quorate_platform::socket::ShortPath;
use quorate_runtime_tokio::task;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

/// Name of the socket in the application's directory.
const SOCKET: &str = "ring";
/// Maximum length of a Unix socket path, in bytes.
const MAX_PATH_BYTES: usize = 100;
/// Maximum number of lines queued for the program. It gets two lines per partition before it has to
/// respond.
const MAX_QUEUED_LINES: usize = 4 * MAX_PARTITIONS as usize;
/// Maximum length of a line from the program, in bytes.
const MAX_LINE_BYTES: u64 = MAX_WORD_BYTES as u64 + 64;
/// Delay before a closed connection is reported. The program may be exiting, and its exit status is
/// the better explanation.
const EXIT_WAIT: Duration = Duration::from_secs(1);

/// The node's end of a ring program's socket. Dropping it closes the socket.
#[derive(Debug)]
pub(crate) struct RingSocket {
    path: String,
    /// Keeps `path` valid, if the real path is too long or not valid
    /// UTF-8.
    _folder: Option<ShortPath>,
    tell: mpsc::Sender<String>,
    connected: watch::Receiver<bool>,
    _serving: AbortOnDropHandle<()>,
}

impl RingSocket {
    /// Listens in `folder` for the program that `run` starts. `address` is the program's address
    /// unless it announces another.
    pub(crate) fn open(
        folder: &Path,
        (app, run): (Name, u64),
        address: Option<String>,
        command_tx: mpsc::Sender<Command>,
    ) -> io::Result<RingSocket> {
        quorate_programs::private::create(folder)?;
        let own = folder.join(SOCKET);
        match fs::remove_file(&own) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let (path, through) = match own.to_str().filter(|path| path.len() <= MAX_PATH_BYTES) {
            Some(path) => (path.to_owned(), None),
            None => {
                let short = ShortPath::to(folder)?;
                (short.shared(SOCKET), Some(short))
            }
        };
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&own, Permissions::from_mode(0o600))?;
        let ((line_tx, line_rx), (note, connected)) =
            (mpsc::channel(MAX_QUEUED_LINES), watch::channel(false));
        let talk = RingSession { app, run, agent: command_tx, replies: line_tx.clone() };
        let serving = async move {
            if let Some(address) = address {
                talk.forward(FromProgram::Address(address)).await;
            }
            talk.serve(listener, line_rx, note).await;
        };
        let serving = AbortOnDropHandle::new(task::spawn(serving));
        Ok(RingSocket { path, _folder: through, tell: line_tx, connected, _serving: serving })
    }

    /// Returns the socket path to give to the program.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Waits until the program has connected. Returns `false` if the socket is closed first.
    pub(crate) fn connected(&self) -> impl Future<Output = bool> + Send + 'static {
        let mut connected = self.connected.clone();
        async move { connected.wait_for(|is| *is).await.is_ok() }
    }

    /// Sends a line to the program.
    pub(crate) fn tell(&self, message: &ToProgram) {
        if self.tell.try_send(message.to_string()).is_err() {
            warn!(line = %message, "a program is not reading its partition assignments");
        }
    }
}

/// The session with a ring's program.
struct RingSession {
    app: Name,
    run: u64,
    agent: mpsc::Sender<Command>,
    /// Sends error replies to the program's malformed lines.
    replies: mpsc::Sender<String>,
}

impl RingSession {
    async fn serve(
        self,
        listener: UnixListener,
        line_rx: mpsc::Receiver<String>,
        note: watch::Sender<bool>,
    ) {
        let Ok((stream, _)) = listener.accept().await else { return };
        // Only one connection is accepted.
        drop(listener);
        note.send_replace(true);
        let (read, write) = UnixStream::into_split(stream);
        tokio::select! {
            () = self.listen(read) => {}
            () = write_all(write, line_rx) => {}
        }
        sleep(EXIT_WAIT).await;
        let why = "it closed its connection to QUORATE_RING, so it cannot receive its partition assignments";
        let (app, run) = (self.app, self.run);
        let _ = self.agent.send(Command::Broke { app, run, why: why.to_owned() }).await;
    }

    async fn forward(&self, message: FromProgram) {
        let news = RingInput::Said { run: self.run, said: message };
        // This fails only if the agent has stopped.
        let _ = self.agent.send(Command::Ring { app: self.app.clone(), news }).await;
    }

    /// Forwards the program's lines to the agent until the connection closes.
    async fn listen(&self, read: OwnedReadHalf) {
        let (mut read, mut line) = (BufReader::new(read), Vec::new());
        loop {
            line.clear();
            match (&mut read).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await {
                Ok(1..) => {}
                Ok(0) | Err(_) => return,
            }
            let message = match std::str::from_utf8(&line) {
                Ok(text) if text.trim().is_empty() => continue,
                Ok(text) => text.parse::<FromProgram>().map_err(|wrong| wrong.to_string()),
                Err(_) => Err("a line must be valid UTF-8".to_owned()),
            };
            match message {
                Ok(message) => self.forward(message).await,
                Err(why) => {
                    // The reason quotes the line, which may have a secret.
                    warn!(app = %self.app, "a program sent a malformed line on its ring socket, and was told why");
                    let _ = self.replies.try_send(format!("error {why}"));
                }
            }
        }
    }
}

async fn write_all(mut write: OwnedWriteHalf, mut line_rx: mpsc::Receiver<String>) {
    while let Some(mut line) = line_rx.recv().await {
        line.push('\n');
        if write.write_all(line.as_bytes()).await.is_err() {
            return;
        }
    }
}

/// Returns a program's default address: its node's host, with the port of its health check if it
/// has one.
pub(crate) fn address(node: Option<&str>, ready: &Ready) -> Option<String> {
    let (host, _) = node?.rsplit_once(':')?;
    let port = match ready {
        Ready::Tcp(port) => Some(port.to_string()),
        Ready::Http { address, .. } => address.rsplit_once(':').map(|(_, port)| port.to_owned()),
        Ready::Started | Ready::Notify => None,
    };
    Some(port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_are_exchanged_with_the_program() {
        let temp = tempfile::tempdir().unwrap();
        // This path is too long for a socket.
        let folder = temp.path().join("x".repeat(120));
        let (command_tx, mut command_rx) = mpsc::channel(9);
        let app: Name = "shop".parse().unwrap();
        let line = RingSocket::open(&folder, (app.clone(), 3), None, command_tx).unwrap();
        let mut program = BufReader::new(UnixStream::connect(line.path()).await.unwrap());
        assert!(line.connected().await);
        line.tell(&ToProgram::Own { partition: 7, token: 42, word: "at /a".into() });
        let mut reply = String::new();
        program.read_line(&mut reply).await.unwrap();
        assert_eq!(reply, "own 7 42 at /a\n");
        program.write_all(b"let go\n\nreleased 7 at /b\r\n").await.unwrap();
        reply.clear();
        program.read_line(&mut reply).await.unwrap();
        assert!(reply.starts_with("error `let go"), "{reply}");
        let message = FromProgram::Released { partition: 7, word: Some("at /b".into()) };
        assert_eq!(
            command_rx.recv().await,
            Some(Command::Ring { app, news: RingInput::Said { run: 3, said: message } })
        );
    }

    #[test]
    fn the_default_address_is_the_nodes_host() {
        let at = |ready: &str| address(Some("10.0.0.7:4470"), &ready.parse().unwrap()).unwrap();
        assert_eq!((&*at("started"), &*at("tcp:80")), ("10.0.0.7", "10.0.0.7:80"));
        assert_eq!(at("http://127.0.0.1:8080/health"), "10.0.0.7:8080");
    }
}
