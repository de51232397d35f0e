//! Puts a unit or container behind the commit gate. It is not the watchdog's descendant, so it
//! cannot inherit the filter. Instead its command is wrapped: this binary runs first, hands a
//! listener to the watchdog's socket, and executes the command.
//!
//! The wrapper sends a secret from its environment. The watchdog replies with a line that is empty
//! or gives the reason for a refusal, and [`quorate_gate::enter`] follows. A package upgrade can make
//! the wrapper newer than the watchdog, so this exchange must stay compatible.
//!
//! The wrapper also gives a unit its host name, for which systemd has no setting before version 257, and a
//! container the variables of its [lease](super::lease).

use std::env;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::unistd::execvp;

use super::Variables;
use super::process::explain_failure;
use crate::host_name::{self, HostNameError};

/// First argument of the wrapper. The command follows it.
pub(crate) const WRAPPER: &str = "--gated";
/// The environment variables with the path of the watchdog's socket, and with its secret.
pub(crate) const SOCKET: &str = "QUORATE_GATE";
pub(crate) const SECRET: &str = "QUORATE_GATE_SECRET";
/// The variable with the path of a container's lease.
pub(super) const LEASE: &str = "QUORATE_LEASE";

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
    #[error("only its node may start this container: run `quorate app start`")]
    NoLease,
    #[error("cannot read its lease: {0}")]
    Lease(io::Error),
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
    let entered = variables_of_lease().and_then(|added| {
        enter(|name| added.get(name).cloned().or_else(|| env::var(name).ok()), is_unit())?;
        Ok(added)
    });
    let why = match entered {
        Ok(added) => explain_failure(&Command::new(&program), &exec(&program, args, added)),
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

fn variables_of_lease() -> Result<Variables, WrapperError> {
    let Some(path) = env::var_os(LEASE) else { return Ok(Variables::new()) };
    read_lease(path.as_ref()).map_err(WrapperError::Lease)?.ok_or(WrapperError::NoLease)
}

/// Returns the variables of this run from the lease at `path`, or `None` if the container must not run.
pub(super) fn read_lease(path: &Path) -> io::Result<Option<Variables>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(None),
        Err(TryLockError::WouldBlock) => {
            Ok(Some(serde_json::from_reader(io::BufReader::new(file))?))
        }
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn is_unit() -> bool {
    env::var_os("INVOCATION_ID").is_some()
}

fn exec(program: &OsStr, args: impl Iterator<Item = OsString>, added: Variables) -> io::Error {
    if !is_unit() {
        return Command::new(program).args(args).envs(added).env_remove(LEASE).exec();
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
