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

use crate::host_name;

/// First argument of the wrapper. The command follows it.
pub(crate) const WRAPPER: &str = "--gated";
/// The environment variables with the path of the watchdog's socket, and with its secret.
pub(crate) const SOCKET: &str = "QUORATE_GATE";
pub(crate) const SECRET: &str = "QUORATE_GATE_SECRET";

/// Returns the path under which other services can execute this binary, or its successor.
pub(super) fn binary() -> Result<String, String> {
    let path =
        env::current_exe().map_err(|error| format!("cannot find Quorate's binary: {error}"))?;
    let path = path.to_str().ok_or("the path of Quorate's binary is not valid UTF-8")?;
    Ok(path.trim_end_matches(" (deleted)").to_owned())
}

/// Runs this process as the wrapper. Returns only if the command is not executed.
pub(crate) fn run(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let Some(program) = args.next() else { return ExitCode::FAILURE };
    // Without the variables, a person has started the unit. Other backends have their name already.
    let name = env::var(host_name::VARIABLE).ok().filter(|_| is_unit());
    let why = if let Some(Err(error)) = name.as_deref().map(host_name::enter) {
        error.to_string()
    } else if let Some(Err(error)) = env::var_os(SOCKET).map(enter) {
        format!("its commits cannot wait for replication: {error}")
    } else {
        exec(&program, args).to_string()
    };
    let _ = writeln!(io::stderr(), "cannot run `{}`: {why}", program.display());
    ExitCode::from(127)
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

fn enter(socket: OsString) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all(env::var(SECRET).unwrap_or_default().as_bytes())?;
    let mut first = [0];
    stream.read_exact(&mut first)?;
    if first != *b"\n" {
        let refusal = io::read_to_string(first.as_slice().chain(stream))?;
        return Err(io::Error::other(refusal.trim_end()));
    }
    quorate_gate::enter(&stream)
}
