//! The local end of the control connections to a server's node.

use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError, mpsc};
use std::time::Duration;
use std::{fs, thread};

use quorate_control::announcement::announce_changes;
use quorate_control::protocol::Failure;
use quorate_control::protocol::wire::Frame;
use quorate_runtime_tokio::node::stores;

use super::contexts::{Server, Target};
use super::ssh::{Channel, Destination, HELPER_SCRIPT, forward};

pub(super) const SOCKET_FILE: &str = "control.sock";
/// Time that a server gets to answer before the next one is tried as well.
const HEAD_START: Duration = Duration::from_secs(2);
/// Maximum length of the user's name and of the machine's, in characters.
const MAX_NAME_CHARS: usize = 30;

/// A process has one link, which the commands of `quorate shell` share.
static LINK: OnceLock<Link> = OnceLock::new();

pub(in crate::cli) struct Link {
    target: Target,
    /// It stands for the node's data directory.
    directory: PathBuf,
    /// The index of the server that has answered last.
    current: AtomicUsize,
    /// The connection by which that server was chosen, until a session takes it.
    first: Mutex<Option<Channel>>,
    /// The processor architecture of the first server that has answered.
    machine: OnceLock<String>,
}

/// Returns the link, if this process runs its commands on a server.
pub(in crate::cli) fn current() -> Option<&'static Link> {
    LINK.get()
}

/// Returns the user and their machine, as in `ada@laptop`.
pub(in crate::cli) fn person() -> String {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let account = || Some(nix::unistd::User::from_uid(nix::unistd::getuid()).ok()??.name);
    let user = variable("SUDO_USER").or_else(|| variable("USER")).or_else(account);
    let machine = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let shorten = |name: String| name.chars().take(MAX_NAME_CHARS).collect::<String>();
    [user, machine].into_iter().flatten().map(shorten).collect::<Vec<_>>().join("@")
}

/// Connects to one of the servers, and returns the directory to use as the data directory.
pub(in crate::cli) fn open(target: Target, is_quiet: bool) -> Result<PathBuf, Failure> {
    let directory = tempfile::Builder::new().prefix("quorate-").permissions(private()).tempdir();
    let directory = directory.map_err(|error| {
        Failure::failed(format!("cannot create a temporary directory: {error}. Set TMPDIR"))
    })?;
    let link = LINK.get_or_init(|| Link {
        target,
        directory: directory.keep(),
        current: AtomicUsize::new(0),
        first: Mutex::new(None),
        machine: OnceLock::new(),
    });
    let channel = link.connect(&link.target.context.data)?;
    *link.first.lock().unwrap_or_else(PoisonError::into_inner) = Some(channel);
    if !is_quiet {
        let through = Some(link.server().to_string()).filter(|it| *it != link.target.name);
        let through = through.map_or_default(|it| format!(", through {it}"));
        announce_changes(format!("cluster: {}{through}", link.target.name));
    }
    link.listen(&link.directory, link.target.context.data.clone())?;
    Ok(link.directory.clone())
}

fn private() -> fs::Permissions {
    std::os::unix::fs::PermissionsExt::from_mode(0o700)
}

/// Names the server in a failure that names the link's directory, which the user has never heard of.
pub(in crate::cli) fn name_server(failure: Failure) -> Failure {
    let Some(link) = current() else { return failure };
    let directory = format!("on {}", link.directory.display());
    Failure {
        message: failure.message.replace(&directory, &format!("on {}", link.server())),
        ..failure
    }
}

/// Deletes the link's directory, if there is one.
pub(in crate::cli) fn close() {
    // The system cleans up its temporary directory too.
    current().inspect(|link| drop(fs::remove_dir_all(&link.directory)));
}

impl Link {
    /// Returns the server that has answered last.
    pub(in crate::cli) fn server(&self) -> &Destination {
        &self.target.context.servers[self.current.load(Ordering::Relaxed)].ssh
    }

    /// Returns the data directory on the servers.
    pub(in crate::cli) fn data(&self) -> &str {
        &self.target.context.data
    }

    pub(in crate::cli) fn has_one_server(&self) -> bool {
        self.target.context.servers.len() == 1
    }

    /// Returns the platform for which a container engine must build, as in `linux/amd64`.
    pub(in crate::cli) fn platform(&self) -> String {
        let machine = self.machine.get().map_or("", String::as_str);
        format!("linux/{}", machine.replace("x86_64", "amd64").replace("aarch64", "arm64"))
    }

    /// Tries the server of this node first from now on, if the context has it.
    pub(in crate::cli) fn prefer(&self, node: &str) {
        let has_node = |it: &Server| it.node.as_deref() == Some(node);
        if let Some(index) = self.target.context.servers.iter().position(has_node) {
            self.current.store(index, Ordering::Relaxed);
        }
    }

    /// Starts the helper on the current server.
    pub(super) fn helper(&self, arguments: &[&str]) -> Result<Channel, Failure> {
        self.server().start(HELPER_SCRIPT, arguments)
    }

    /// Returns the directory that stands for a secondary store's.
    pub(in crate::cli) fn store(&'static self, name: &str) -> Result<PathBuf, Failure> {
        let directory = self.directory.join(stores::DIR).join(name);
        if !directory.exists() {
            let data = format!("{}/{}/{name}", self.data(), stores::DIR);
            self.listen(&directory, data)?;
        }
        Ok(directory)
    }

    /// Returns a socket that leads to the container engine of the current server.
    pub(in crate::cli) fn engine(&self) -> Result<PathBuf, Failure> {
        let server = self.server().clone();
        // Its failure is clearer than that of the socket's client.
        server.start(HELPER_SCRIPT, &["engine"])?.finish()?;
        let serve = move |mut stream: &UnixStream| {
            let requests = stream.try_clone().map_err(|it| Failure::failed(it.to_string()))?;
            relay(&mut server.start(HELPER_SCRIPT, &["engine"])?, requests, &mut stream)
        };
        // The client reports a connection that breaks.
        accept(&self.directory, "engine.sock", move |stream| drop(serve(stream)))
    }

    fn listen(&'static self, directory: &Path, data: String) -> Result<(), Failure> {
        accept(directory, SOCKET_FILE, move |stream| self.serve(stream, &data)).map(drop)
    }

    /// Passes one connection on. If that fails, the session gets the reason as its reply.
    fn serve(&self, mut stream: &UnixStream, data: &str) {
        let mut first = self.first.lock().unwrap_or_else(PoisonError::into_inner);
        let ready = first.take_if(|_| data == self.data());
        drop(first);
        let channel = ready.map_or_else(|| self.connect(data), Ok);
        let relayed = channel.and_then(|mut channel| {
            let requests = stream.try_clone().map_err(|it| Failure::failed(it.to_string()))?;
            relay(&mut channel, requests, &mut stream)
        });
        if let Err(failure) = relayed {
            let line = serde_json::to_string(&Frame::Failure(failure.unanswered()));
            // The session may have ended.
            let _ = writeln!(stream, "{}", line.expect("a reply can be encoded"));
        }
    }

    /// Connects to the node of whichever server answers first, and favours the current one.
    fn connect(&self, data: &str) -> Result<Channel, Failure> {
        let servers = &self.target.context.servers;
        let first = self.current.load(Ordering::Relaxed);
        let mut untried = (0..servers.len()).map(|it| (first + it) % servers.len());
        let (sender, answers) = mpsc::channel();
        let mut failures: Vec<(usize, Failure)> = Vec::new();
        while failures.len() < servers.len() {
            if let Some(index) = untried.next() {
                let sender = sender.clone();
                let server = servers[index].clone();
                let data = data.to_owned();
                // An answer that comes too late is dropped.
                thread::spawn(move || drop(sender.send((index, greet(&server, &data)))));
            }
            match answers.recv_timeout(HEAD_START) {
                Ok((index, Ok(greeted))) => return Ok(self.adopt(index, greeted)),
                Ok((index, Err(failure))) => failures.push((index, failure)),
                Err(_) => {}
            }
        }
        for (index, failure) in &mut failures {
            if servers[*index].ssh.log_in(failure) {
                match greet(&servers[*index], data) {
                    Ok(greeted) => return Ok(self.adopt(*index, greeted)),
                    Err(again) => *failure = again,
                }
            }
        }
        let reasons: Vec<String> = failures.into_iter().map(|(_, it)| it.message).collect();
        Err(Failure::unreachable(match &reasons[..] {
            [only] => only.clone(),
            all => format!("no server of `{}` answers:\n  {}", self.target.name, all.join("\n  ")),
        }))
    }

    fn adopt(&self, index: usize, (channel, machine): (Channel, String)) -> Channel {
        self.current.store(index, Ordering::Relaxed);
        self.machine.get_or_init(|| machine);
        channel
    }
}

/// Serves each connection to the socket `name` on a thread of its own. Returns the socket's path.
fn accept(
    directory: &Path,
    name: &str,
    serve: impl Fn(&UnixStream) + Clone + Send + 'static,
) -> Result<PathBuf, Failure> {
    let path = directory.join(name);
    let listener = fs::create_dir_all(directory).and_then(|()| UnixListener::bind(&path));
    let listener = listener.map_err(|error| {
        Failure::failed(format!("cannot listen at {}: {error}. Set TMPDIR", path.display()))
    })?;
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let serve = serve.clone();
            thread::spawn(move || {
                serve(&stream);
                // The client may have closed it.
                let _ = stream.shutdown(Shutdown::Both);
            });
        }
    });
    Ok(path)
}

/// Returns a connection to a server's node, and its processor architecture.
fn greet(server: &Server, data: &str) -> Result<(Channel, String), Failure> {
    let arguments = ["connect", data, &person(), server.node.as_deref().unwrap_or_default()];
    let mut channel = server.ssh.start_silently(HELPER_SCRIPT, &arguments)?;
    let machine = channel.line()?;
    Ok((channel, machine))
}

/// Copies in both directions, until the script's output ends or cannot be delivered.
pub(super) fn relay(
    channel: &mut Channel,
    mut from: impl std::io::Read + Send + 'static,
    to: &mut dyn Write,
) -> Result<(), Failure> {
    let mut input = channel.input.take().expect("the input is open");
    // If this fails, the output ends too.
    thread::spawn(move || drop(forward(&mut from, &mut input)));
    match forward(&mut channel.output, to) {
        Ok(()) => channel.finish().map(drop),
        // The local end has gone, and wants no reason.
        Err(_) => Ok(()),
    }
}
