//! The named pipes through which the node reaches the streams of a command that the watchdog starts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use quorate_core::hash::Hash;
use quorate_programs::backend::side::NOT_STARTED;
use quorate_programs::guard::commands::{SideCommand, Streams};
use quorate_runtime_tokio::host::secret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::{OpenOptions, Receiver, Sender};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Output, PIECE_BYTES};
use crate::program::Program;
use crate::program::commands::{CommandError, RunningCommand};

/// How long the output of a command that has exited may pause. A process that it left behind may keep the
/// pipe open.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) struct Piped {
    command: RunningCommand,
    stdin: Sender,
    stdout: Receiver,
    stderr: Receiver,
}

/// The names of the pipes, which are needed only until both ends are open.
struct Names([PathBuf; 3]);

impl Drop for Names {
    fn drop(&mut self) {
        // One that is left over holds no data.
        self.0.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}

impl Piped {
    pub(super) async fn start(
        program: &Program,
        folder: &Path,
        run: Vec<String>,
        has_terminal: bool,
    ) -> io::Result<Piped> {
        let id = Hash(secret()).to_string();
        let names =
            Names([0, 1, 2].map(|number| folder.join(format!("pipe-{}-{number}", &id[..16]))));
        names.0.iter().try_for_each(|path| mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR))?;
        let stdin = OpenOptions::new().read_write(true).open_sender(&names.0[0])?;
        let stdout = OpenOptions::new().open_receiver(&names.0[1])?;
        let stderr = OpenOptions::new().open_receiver(&names.0[2])?;
        let streams = if has_terminal { Streams::Terminal } else { Streams::Pipes };
        let command = SideCommand { run, streams: streams(names.0.clone()) };
        let command = program.run(command).await.map_err(io::Error::other)?;
        Ok(Piped { command, stdin, stdout, stderr })
    }

    /// Forwards the streams until the command has exited.
    pub(super) async fn forward(
        self,
        mut input: mpsc::Receiver<Vec<u8>>,
        output: mpsc::Sender<Output>,
    ) -> io::Result<()> {
        let Piped { command, mut stdin, stdout, stderr } = self;
        let feed = async {
            while let Some(piece) = input.recv().await {
                if piece.is_empty() {
                    drop(stdin);
                    command.end_input().await.map_err(io::Error::other)?;
                    break;
                }
                stdin.write_all(&piece).await?;
            }
            std::future::pending().await
        };
        let copy = async |mut pipe: Receiver, wrap: fn(Vec<u8>) -> Output| {
            loop {
                let mut piece = Vec::with_capacity(PIECE_BYTES);
                let is_over = async {
                    drop(command.ended().await);
                    sleep(LAST_OUTPUT_TIMEOUT).await;
                };
                let length = tokio::select! {
                    biased;
                    length = pipe.read_buf(&mut piece) => length?,
                    () = is_over => 0,
                };
                if length == 0 {
                    return io::Result::Ok(());
                }
                output.send(wrap(piece)).await.map_err(io::Error::other)?;
            }
        };
        let drain = async {
            tokio::try_join!(copy(stdout, Output::Stdout), copy(stderr, Output::Stderr))?;
            let status = match command.ended().await {
                // Its proxy has printed the reason.
                Err(CommandError::NotStarted(_)) => NOT_STARTED.into(),
                exit => exit.map_err(io::Error::other)?.status(),
            };
            output.send(Output::Exited(status)).await.map_err(io::Error::other)
        };
        tokio::select! {
            result = feed => result,
            result = drain => result,
        }
    }
}
