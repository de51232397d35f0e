//! The child process that runs while a lock is held. It gets its own process group, so that any
//! processes it starts can be killed with it. A sentinel kills the group if this process dies.
//!
//! At a terminal, job control works as if the command had been started directly. The terminal's
//! foreground stays with the shell's job, which may include a pager, until the command accesses the
//! terminal. The kernel then stops the command (SIGTTIN or SIGTTOU), and this process makes it the
//! foreground group and continues it. If the command is stopped for any other reason, this process
//! stops the whole job and the shell regains the terminal. `fg` and `bg` resume both.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getpgrp};
use quorate_platform::process::Sentinel;
use rustix::process::{WaitId, WaitIdOptions, waitid};
use tokio::process::{Child as Process, Command};
use tokio::signal::unix::Signal as Stream;

use super::terminal::{Terminal, has_shell};
use crate::cli::output::note;
use crate::cli::signals::{interrupted_at_the_terminal, listen, listen_unless_ignored, next};
use quorate_control::protocol::{Code, Failure};

/// A running command.
#[derive(Debug)]
pub(super) struct Child {
    process: Process,
    group: Pid,
    /// SIGCHLD: the child has stopped or exited.
    changes: Stream,
    job: Option<Job>,
    _sentinel: Option<Sentinel>,
}

/// Job-control state, present only when there is a controlling terminal.
#[derive(Debug)]
struct Job {
    terminal: Terminal,
    /// SIGTSTP (Ctrl-Z), received while the command is not in the foreground. `None` if the signal
    /// is ignored.
    suspend: Option<Stream>,
    /// SIGCONT: the shell has resumed the job.
    resume: Stream,
    /// Whether the command was in the foreground when it was stopped.
    was_foreground: bool,
}

impl Job {
    fn new() -> io::Result<Option<Job>> {
        let Some(terminal) = Terminal::open() else { return Ok(None) };
        let (suspend, resume) = (listen_unless_ignored(Signal::SIGTSTP)?, listen(Signal::SIGCONT)?);
        Ok(Some(Job { terminal, suspend, resume, was_foreground: false }))
    }
}

/// Waits for the next job-control signal (SIGCONT or SIGTSTP). Cancel-safe.
async fn next_job_signal(job: &mut Option<Job>) -> Signal {
    let Some(job) = job else { return std::future::pending().await };
    tokio::select! {
        // If both are pending, Ctrl-Z came after the shell resumed the job, and must not be undone.
        biased;
        _ = job.resume.recv() => Signal::SIGCONT,
        () = next(&mut job.suspend) => Signal::SIGTSTP,
    }
}

impl Child {
    /// Starts `command`, adding `environment` to the inherited environment.
    pub(super) fn start(
        command: &[OsString],
        environment: &[(&str, OsString)],
    ) -> Result<Child, Failure> {
        let [program, arguments @ ..] = command else {
            return Err(Failure::usage("there is no command to run"));
        };
        let failed = |error: io::Error| {
            let code = match error.kind() {
                io::ErrorKind::NotFound => Code::NotFound,
                _ => Code::Failed,
            };
            Failure::new(code, format!("cannot run `{}`: {error}", program.display()))
        };
        let changes = listen(Signal::SIGCHLD).map_err(failed)?;
        let job = Job::new().map_err(failed)?;
        let environment = environment.iter().map(|(name, value)| (name, value));
        // Start the sentinel first: the command would run unwatched meanwhile, and a Ctrl-Z meant
        // for it could stop the sentinel before that has left this process group.
        #[cfg(not(madsim))]
        let sentinel = std::fs::File::open("/dev/null").and_then(Sentinel::prepare);
        // The simulation must start no real process.
        #[cfg(madsim)]
        let sentinel: io::Result<Sentinel> = Err(io::ErrorKind::Unsupported.into());
        let process = Command::new(program)
            .args(arguments)
            .envs(environment)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let pid = process.id().and_then(|id| i32::try_from(id).ok());
        let group = Pid::from_raw(pid.expect("a child that has not been reaped has a pid"));
        let sentinel = sentinel.and_then(|sentinel| sentinel.watch(group));
        // Some containers have no shell.
        if let Err(error) = &sentinel {
            note(&format!(
                "warning: cannot start /bin/sh, so the command would survive if quorate were killed: {error}"
            ));
        }
        Ok(Child { process, group, changes, job, _sentinel: sentinel.ok() })
    }

    /// Sends a signal to the command's process group.
    pub(super) fn signal(&self, signal: Signal) {
        // The call fails if the group has already exited, which is harmless.
        let _ = killpg(self.group, signal);
    }

    /// Waits for the command to exit. If job control stops the command, this process stops too.
    /// When this process is resumed, it resumes the command only if `may_go_on` returns true.
    pub(super) async fn wait(
        &mut self,
        may_go_on: impl Fn() -> bool,
    ) -> Result<ExitStatus, Failure> {
        loop {
            let Child { process, changes, job, .. } = self;
            let job_signal = tokio::select! {
                biased;
                status = process.wait() => {
                    let failed = |error: io::Error| Failure::failed(format!("cannot wait for the command: {error}"));
                    return status.map_err(failed);
                }
                _ = changes.recv() => None,
                signal = next_job_signal(job) => Some(signal),
            };
            match job_signal {
                None => self.follow_stop(),
                Some(Signal::SIGCONT) if may_go_on() => self.resume(),
                Some(Signal::SIGCONT) => {}
                Some(signal) => self.signal(signal),
            }
        }
    }

    /// Handles a stop of the command, caused either by terminal access from the background or by
    /// job control.
    fn follow_stop(&mut self) {
        let Some(job) = &mut self.job else { return };
        let Some(signal) = stop_signal(self.group) else { return };
        let wants = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        if wants && job.terminal.is_ours() {
            job.terminal.lend(self.group);
            return self.signal(Signal::SIGCONT);
        }
        job.was_foreground |= job.terminal.take_back();
        if has_shell() {
            let _ = killpg(getpgrp(), Signal::SIGSTOP);
        } else {
            // No shell can resume the job, so do what the kernel does for an orphaned process
            // group.
            if wants {
                self.signal(Signal::SIGHUP);
            }
            self.resume();
        }
    }

    /// Resumes the command, in the foreground if it was there before and this job has the terminal,
    /// otherwise in the background.
    fn resume(&mut self) {
        if let Some(job) = &mut self.job
            && std::mem::take(&mut job.was_foreground)
            && job.terminal.is_ours()
        {
            job.terminal.lend(self.group);
        }
        self.signal(Signal::SIGCONT);
    }

    /// Returns the command's exit code as a shell reports it: 128 plus the signal number if it was
    /// killed. If Ctrl-C interrupted the command, passes the interrupt on to the whole job.
    pub(super) fn exit(mut self, status: ExitStatus) -> ExitCode {
        let interrupted = status.signal() == Some(Signal::SIGINT as i32);
        if let Some(job) = &mut self.job
            && job.terminal.is_lent() | job.terminal.is_ours()
        {
            let others_do_not_know = job.terminal.take_back();
            if interrupted {
                if others_do_not_know {
                    let _ = killpg(getpgrp(), Signal::SIGINT);
                }
                interrupted_at_the_terminal();
            }
        }
        ExitCode::from(code(status))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if let Some(job) = &mut self.job {
            job.terminal.take_back();
        }
    }
}

/// Returns the signal that has stopped a child, if any. Unlike `waitpid`, it never reaps the child.
fn stop_signal(child: Pid) -> Option<Signal> {
    let child = WaitId::Pid(rustix::process::Pid::from_raw(child.as_raw())?);
    let status = waitid(child, WaitIdOptions::STOPPED | WaitIdOptions::NOHANG).ok()??;
    Signal::try_from(status.stopping_signal()?).ok()
}

fn code(status: ExitStatus) -> u8 {
    let of_signal = || status.signal().map_or(1, |signal| 128 + signal);
    u8::try_from(status.code().unwrap_or_else(of_signal)).unwrap_or(1)
}
