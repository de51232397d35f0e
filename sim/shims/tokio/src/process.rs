//! Child processes. No real program is ever started: [`set_exec`](crate::os::set_exec) decides what
//! a command does. Children have no process id, so no real process can get their signals.

use std::ffi::OsStr;
use std::io;
use std::ops::Deref;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;

use tokio::io::Sink;
pub use tokio::io::{Empty as ChildOutput, Empty as ChildStdout};
use tokio::sync::watch;

use crate::os::{exit_code, kernel};
use crate::pipe::Stream;

#[derive(Debug)]
pub struct Command(std::process::Command);

impl From<std::process::Command> for Command {
    fn from(command: std::process::Command) -> Command {
        Command(command)
    }
}

impl Deref for Command {
    type Target = std::process::Command;

    fn deref(&self) -> &std::process::Command {
        &self.0
    }
}

/// Defines builder methods that return the simulated command, so that a chain of them cannot end in
/// the real `spawn`.
macro_rules! builders {
    ($($name:ident($($argument:ident: $kind:ty),*);)*) => {$(
        pub fn $name(&mut self, $($argument: $kind),*) -> &mut Command {
            self.0.$name($($argument),*);
            self
        }
    )*};
}

impl Command {
    pub fn new(program: impl AsRef<OsStr>) -> Command {
        Command(std::process::Command::new(program))
    }

    builders! {
        arg(argument: impl AsRef<OsStr>);
        args(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>);
        env(name: impl AsRef<OsStr>, value: impl AsRef<OsStr>);
        envs(variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>);
        env_remove(name: impl AsRef<OsStr>);
        env_clear();
        current_dir(folder: impl AsRef<std::path::Path>);
        uid(id: u32);
        gid(id: u32);
        stdin(stream: impl Into<std::process::Stdio>);
        stdout(stream: impl Into<std::process::Stdio>);
        stderr(stream: impl Into<std::process::Stdio>);
    }

    pub fn as_std(&self) -> &std::process::Command {
        &self.0
    }

    pub fn process_group(&mut self, _: i32) -> &mut Command {
        self
    }

    pub fn kill_on_drop(&mut self, _: bool) -> &mut Command {
        self
    }

    pub fn spawn(&mut self) -> io::Result<Child> {
        let exec = kernel(|kernel| kernel.exec.clone()).ok_or(io::ErrorKind::NotFound)?;
        let (ours, theirs) = Stream::local_pair();
        let process = exec(&self.0, theirs).ok_or(io::ErrorKind::NotFound)?;
        drop(kernel(|kernel| kernel.child_socket.replace(ours)));
        Ok(Child { exit: process.exit.subscribe(), stdin: None, stdout: None, stderr: None })
    }

    pub async fn status(&mut self) -> io::Result<ExitStatus> {
        self.spawn()?.wait().await
    }

    pub async fn output(&mut self) -> io::Result<std::process::Output> {
        let status = self.status().await?;
        Ok(std::process::Output { status, stdout: Vec::new(), stderr: Vec::new() })
    }
}

#[derive(Debug)]
pub struct Child {
    exit: watch::Receiver<Option<u8>>,
    pub stdin: Option<Sink>,
    pub stdout: Option<ChildOutput>,
    pub stderr: Option<ChildOutput>,
}

fn status(code: u8) -> ExitStatus {
    ExitStatus::from_raw(i32::from(code) << 8)
}

impl Child {
    pub fn id(&self) -> Option<u32> {
        None
    }

    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        Ok(status(exit_code(self.exit.clone()).await))
    }

    pub async fn wait_with_output(mut self) -> io::Result<std::process::Output> {
        let status = self.wait().await?;
        Ok(std::process::Output { status, stdout: Vec::new(), stderr: Vec::new() })
    }

    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        Ok(self.exit.borrow().map(status))
    }

    pub fn start_kill(&mut self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub async fn kill(&mut self) -> io::Result<()> {
        self.start_kill()
    }
}
