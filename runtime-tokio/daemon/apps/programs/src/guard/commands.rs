//! Commands that run beside the program: jobs, the release command and `app exec`. They are the watchdog's
//! children, so they are behind the commit gate, count towards the limits and end with the lease.
//! For a unit or a container, the child is [a proxy](crate::backend::side).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::Pid;
use quorate_platform::process::own_executable;
use serde::{Deserialize, Serialize};

use super::Spec;
use crate::backend::side::{self, Prepared};
use crate::command::RUNNER;
use crate::{environment, output, terminal};

/// Maximum length of the reason for which a proxy could not start its command, in bytes.
const MAX_REASON_BYTES: u64 = 4 << 10;

/// A command to run beside the program, with its user, directory and environment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SideCommand {
    pub run: Vec<String>,
    pub streams: Streams,
}

/// Where a command's standard streams lead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Streams {
    /// It has no input, and its output is kept under this job's name.
    Recorded(String),
    /// The named pipes for input, output and errors, whose other ends the node has opened.
    Pipes([PathBuf; 3]),
    /// Such pipes, which lead to the command's [terminal].
    Terminal([PathBuf; 3]),
}

/// The watchdog's ends of a command's streams.
#[derive(Debug)]
pub(super) struct Ends {
    /// Stays open until the caller has sent everything, so that an interruption does not look like the
    /// end of the input.
    pub(super) input: Option<Arc<Input>>,
    errors: File,
    proxy: Option<Proxy>,
    /// Whether they are [`Streams::Recorded`].
    pub(super) is_recorded: bool,
}

/// The writing end of a command's stdin. Dropping it ends the input.
#[derive(Debug)]
pub(super) enum Input {
    Pipe(io::PipeWriter),
    /// A proxy's, which also carries its reply.
    Socket(UnixStream),
}

impl Input {
    /// `source` must not be a `File`, which `io::copy` would splice. The kernel then keeps the pipe locked
    /// while the command does not read, and the node's next write to it blocks for as long.
    fn copy_from(&self, source: &mut dyn Read) -> io::Result<u64> {
        match self {
            Input::Pipe(pipe) => io::copy(source, &mut &*pipe),
            Input::Socket(socket) => io::copy(source, &mut &*socket),
        }
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        if let Input::Socket(socket) = self {
            // The proxy may have exited.
            let _ = socket.shutdown(Shutdown::Write);
        }
    }
}

/// What the watchdog needs once a command's proxy has exited.
#[derive(Debug)]
struct Proxy {
    socket: UnixStream,
    cleanup: Command,
}

impl Ends {
    /// Returns why the command was not started, if its proxy has exited for that reason.
    pub(super) fn refusal(&self) -> Option<String> {
        let socket = &self.proxy.as_ref()?.socket;
        socket.set_nonblocking(true).ok()?;
        let mut reason = Vec::new();
        // An error follows the reason if the proxy has left input unread.
        let _ = socket.take(MAX_REASON_BYTES).read_to_end(&mut reason);
        (!reason.is_empty()).then(|| String::from_utf8_lossy(&reason).into_owned())
    }

    /// Begins to remove the container or unit of a proxy that was killed.
    pub(super) fn clean_up(&mut self) {
        if let Some(Proxy { cleanup, .. }) = &mut self.proxy {
            // It is reaped like any child. After a failure, the program's end removes the remains.
            drop(cleanup.stdin(Stdio::null()).stdout(Stdio::null()).spawn());
        }
    }

    /// Appends a line to the command's standard error.
    pub(super) fn note(&self, line: &'static str) {
        let errors = self.errors.try_clone();
        // The pipe may be full, and there is no other place for the line if it fails.
        let write = move || drop(errors.and_then(|mut it| it.write_all(line.as_bytes())));
        drop(thread::Builder::new().spawn(write));
    }
}

impl SideCommand {
    /// Starts the command with `spawn`, as the leader of a process group. It also gets `variables`.
    pub(super) fn start(
        &self,
        spec: &Spec,
        mut variables: BTreeMap<String, String>,
        program_has_begun: bool,
        spawn: impl FnOnce(Command) -> io::Result<std::process::Child>,
    ) -> io::Result<(Pid, Ends)> {
        if let Streams::Recorded(job) = &self.streams {
            variables.insert("QUORATE_JOB".to_owned(), job.clone());
        }
        let prepared = side::prepare(
            &spec.env,
            &self.run,
            self.has_terminal(),
            &variables,
            program_has_begun,
        )?;
        let Prepared { process: mut command, cleanup } =
            prepared.unwrap_or_else(|| self.prepare_process(spec, &variables));
        let mut input = None;
        let mut proxy = None;
        command.stdin(Stdio::null());
        if let Some(cleanup) = cleanup {
            let (socket, stdin) = UnixStream::pair()?;
            command.stdin(OwnedFd::from(stdin));
            input = Some(Input::Socket(socket.try_clone()?));
            proxy = Some(Proxy { socket, cleanup });
        }
        let ends = match &self.streams {
            Streams::Recorded(job) => {
                let (reader, writer) = io::pipe()?;
                output::record_in(Path::new(output::JOBS).join(job), reader);
                command.stdout(writer.try_clone()?);
                Ends { input: None, errors: OwnedFd::from(writer).into(), proxy, is_recorded: true }
            }
            Streams::Pipes(pipes) | Streams::Terminal(pipes) => {
                let [source, output, errors] = pipes;
                // Opening `/dev/stdin` would wait forever for a named pipe whose writer has closed it.
                let mut source = open_pipe(File::options().read(true), source)?;
                let input = Arc::new(if let Some(input) = input {
                    input
                } else {
                    let (reader, writer) = io::pipe()?;
                    command.stdin(reader);
                    Input::Pipe(writer)
                });
                let kept = Arc::clone(&input);
                // The copy fails only if the command does not read all of its input.
                thread::Builder::new().spawn(move || drop(input.copy_from(&mut source)))?;
                command.stdout(open_pipe(File::options().write(true), output)?);
                let errors = open_pipe(File::options().write(true), errors)?;
                Ends { input: Some(kept), errors, proxy, is_recorded: false }
            }
        };
        command.stderr(ends.errors.try_clone()?);
        Ok((Pid::from_raw(spawn(command)?.id().cast_signed()), ends))
    }

    fn has_terminal(&self) -> bool {
        matches!(self.streams, Streams::Terminal(_))
    }

    fn prepare_process(&self, spec: &Spec, variables: &BTreeMap<String, String>) -> Prepared {
        let mut process = Command::new(own_executable());
        process.arg0("quorate").arg(RUNNER).arg(spec.user.as_deref().unwrap_or_default());
        process.arg(spec.dir.as_deref().unwrap_or("/")).process_group(0);
        process.args(terminal::prefix(self.has_terminal())).args(&self.run);
        environment::pass(&mut process, spec.env.iter().chain(variables));
        Prepared { process, cleanup: None }
    }
}

/// Opens a pipe without waiting for its other end, since the watchdog must never block.
fn open_pipe(options: &mut fs::OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.custom_flags(OFlag::O_NONBLOCK.bits()).open(path)?;
    fcntl(&file, FcntlArg::F_SETFL(OFlag::empty()))?;
    Ok(file)
}
