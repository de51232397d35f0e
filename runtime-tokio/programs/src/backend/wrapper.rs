//! Puts a unit or container behind the commit gate. It is not the watchdog's descendant, so it
//! cannot inherit the filter. Instead its command is wrapped: this binary runs first, hands a
//! listener to the watchdog's socket, and executes the command.
//!
//! The wrapper sends a secret from its environment. The watchdog replies with a line that is empty
//! or gives the reason for a refusal, and [`quorate_gate::enter`] follows. A package upgrade can make
//! the wrapper newer than the watchdog, so this exchange must stay compatible.
//!
//! The wrapper also gives a unit its host name, for which systemd has no setting before version 257.

use std::env;
use std::ffi::{CString, OsStr, OsString};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use nix::unistd::execvp;

use super::process::explain_failure;
use crate::host_name::{self, HostNameError};

/// First argument of the wrapper. The command follows it.
pub(crate) const WRAPPER: &str = "--gated";
/// The environment variables with the path of the watchdog's socket, and with its secret.
pub(crate) const SOCKET: &str = "QUORATE_GATE";
pub(crate) const SECRET: &str = "QUORATE_GATE_SECRET";

/// Why a command cannot be wrapped.
#[derive(Debug, thiserror::Error)]
pub enum WrapperError {
    #[error("cannot find Quorate's binary: {0}")]
    NoBinary(io::Error),
    #[error("the path of Quorate's binary is not valid UTF-8")]
    BinaryNotUtf8,
    #[error(transparent)]
    HostName(#[from] HostNameError),
    #[error("its commits cannot wait for replication: {0}")]
    Gate(io::Error),
}

/// Returns the path under which other services can execute this binary, or its successor.
pub(super) fn binary() -> Result<String, WrapperError> {
    let path = env::current_exe().map_err(WrapperError::NoBinary)?;
    let path = path.to_str().ok_or(WrapperError::BinaryNotUtf8)?;
    Ok(path.trim_end_matches(" (deleted)").to_owned())
}

/// Runs this process as the wrapper. Returns only if the command is not executed.
pub(crate) fn run(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let Some(program) = args.next() else { return ExitCode::FAILURE };
    // Without the variables, a person has started the unit.
    let why = match enter(|name| env::var(name).ok(), is_unit()) {
        Ok(()) => explain_failure(&Command::new(&program), &exec(&program, args)),
        Err(why) => format!("cannot run `{}`: {why}", program.display()),
    };
    let _ = writeln!(io::stderr(), "{why}");
    ExitCode::from(127)
}

/// Takes the host name and enters the gate, as far as the variables ask for that. This process must have
/// only one thread.
pub(super) fn enter(
    variable: impl Fn(&str) -> Option<String>,
    is_unit: bool,
) -> Result<(), WrapperError> {
    // Other backends have their name already.
    if let Some(name) = variable(host_name::VARIABLE).filter(|_| is_unit) {
        host_name::enter(&name)?;
    }
    let Some(socket) = variable(SOCKET) else { return Ok(()) };
    enter_gate(&socket, &variable(SECRET).unwrap_or_default()).map_err(WrapperError::Gate)
}

fn is_unit() -> bool {
    env::var_os("INVOCATION_ID").is_some()
}

fn exec(program: &OsStr, args: impl Iterator<Item = OsString>) -> io::Error {
    if !is_unit() {
        return Command::new(program).args(args).exec();
    }
    // systemd starts a service with SIGPIPE ignored, which `Command` would undo.
    let words = [program.to_owned()].into_iter().chain(args).map(|it| CString::new(it.into_vec()));
    match words.collect::<Result<Vec<_>, _>>() {
        Ok(words) => execvp(&words[0], &words).unwrap_err().into(),
        Err(error) => error.into(),
    }
}

fn enter_gate(socket: &str, secret: &str) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all(secret.as_bytes())?;
    let mut first = [0];
    stream.read_exact(&mut first)?;
    if first != *b"\n" {
        let refusal = io::read_to_string(first.as_slice().chain(stream))?;
        return Err(io::Error::other(refusal.trim_end()));
    }
    quorate_gate::enter(&stream)
}
