//! Commands that run beside the program: jobs, the release command and `app exec`. They are the watchdog's
//! children, so they are behind the commit gate, count towards the limits and end with the lease.

use std::fs::{self, File};
use std::io::{self, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::Pid;
use quorate_platform::process::own_executable;
use serde::{Deserialize, Serialize};

use super::Spec;
use crate::command::RUNNER;
use crate::{environment, output};

/// The directory of the jobs' output, in an application's directory.
pub(crate) const JOBS: &str = "jobs";

/// A command to run beside the program, with its user, directory and environment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SideCommand {
    pub(crate) run: Vec<String>,
    pub(crate) streams: Streams,
}

/// Where a command's standard streams lead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Streams {
    /// It has no input, and its output is kept under this job's name.
    Recorded(String),
    /// The named pipes for input, output and errors, whose other ends the node has opened.
    Pipes([PathBuf; 3]),
}

/// The watchdog's ends of a command's streams.
#[derive(Debug)]
pub(super) struct Ends {
    /// Stays open until the caller has sent everything, so that an interruption does not look like the
    /// end of the input.
    pub(super) input: Option<PipeWriter>,
    errors: File,
    /// Whether they are [`Streams::Recorded`].
    pub(super) is_recorded: bool,
}

impl Ends {
    /// Appends a line to the command's standard error.
    pub(super) fn note(&self, line: &'static str) {
        let errors = self.errors.try_clone();
        // The pipe may be full, and there is no other place for the line if it fails.
        let write = move || drop(errors.and_then(|mut it| it.write_all(line.as_bytes())));
        drop(thread::Builder::new().spawn(write));
    }
}

impl SideCommand {
    /// Starts the command with `spawn`, as the leader of a process group.
    pub(super) fn start(
        &self,
        spec: &Spec,
        spawn: impl FnOnce(Command) -> io::Result<std::process::Child>,
    ) -> io::Result<(Pid, Ends)> {
        let mut command = Command::new(own_executable());
        command.arg0("quorate").arg(RUNNER).arg(spec.user.as_deref().unwrap_or_default());
        command.arg(spec.dir.as_deref().unwrap_or("/")).args(&self.run).process_group(0);
        environment::pass(&mut command, &spec.env);
        let ends = match &self.streams {
            Streams::Recorded(job) => {
                let (reader, writer) = io::pipe()?;
                output::record_in(Path::new(JOBS).join(job), reader);
                environment::pass(&mut command, [("QUORATE_JOB", job)]);
                command.stdin(Stdio::null()).stdout(writer.try_clone()?);
                Ends { input: None, errors: OwnedFd::from(writer).into(), is_recorded: true }
            }
            Streams::Pipes([input, output, errors]) => {
                // Opening `/dev/stdin` would wait forever for a named pipe whose writer has closed it.
                let mut input = open_pipe(File::options().read(true), input)?;
                let (reader, mut writer) = io::pipe()?;
                let kept = writer.try_clone()?;
                // The copy fails only if the command does not read all of its input.
                thread::Builder::new().spawn(move || drop(io::copy(&mut input, &mut writer)))?;
                command.stdin(reader);
                command.stdout(open_pipe(File::options().write(true), output)?);
                let errors = open_pipe(File::options().write(true), errors)?;
                Ends { input: Some(kept), errors, is_recorded: false }
            }
        };
        command.stderr(ends.errors.try_clone()?);
        Ok((Pid::from_raw(spawn(command)?.id().cast_signed()), ends))
    }
}

/// Opens a pipe without waiting for its other end, since the watchdog must never block.
fn open_pipe(options: &mut fs::OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.custom_flags(OFlag::O_NONBLOCK.bits()).open(path)?;
    fcntl(&file, FcntlArg::F_SETFL(OFlag::empty()))?;
    Ok(file)
}
