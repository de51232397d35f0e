//! `quorate secret`.

use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use quorate_control::protocol::app::AppRequest;
use quorate_control::protocol::{Failure, Request};
use quorate_core::apps::program::secrets::SecretName;
use quorate_platform::sys::{self, IsTerminal};
use quorate_secrets::MAX_VALUE_BYTES;

use super::wrap_request;
use crate::cli::input;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum SecretCommand {
    /// Set a secret from standard input or a prompt, and restart the applications that receive it
    Set {
        /// The secret's name, which is also that of its environment variable
        name: String,
        /// Read the value from this file
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Accepted only so that the error does not repeat it
        #[arg(hide = true)]
        value: Option<OsString>,
    },
    /// List the secrets, the applications that use them and the nodes that can read them
    List,
    /// Delete a secret that no application uses
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// The secret's name
        name: SecretName,
    },
}

pub(in crate::cli) fn request(command: SecretCommand) -> Result<Request, Failure> {
    Ok(wrap_request(match command {
        SecretCommand::List => AppRequest::Secrets,
        SecretCommand::Remove { name } => AppRequest::RemoveSecret { name },
        SecretCommand::Set { value: Some(_), .. } => {
            let message = "other users can see a command's arguments: give the value at the prompt, on standard input, or with --file";
            return Err(Failure::usage(message));
        }
        SecretCommand::Set { name, file, .. } => {
            let name =
                name.parse::<SecretName>().map_err(|wrong| Failure::usage(wrong.to_string()))?;
            let value = match file {
                None if sys::stdin().is_terminal() => prompt(name.as_str())
                    .map_err(|error| input::unreadable(Path::new("the terminal"), &error))?,
                file => {
                    input::read_secret(&file.unwrap_or_else(|| "-".into()), MAX_VALUE_BYTES as u64)?
                }
            };
            AppRequest::SetSecret { name, value: value.into() }
        }
    }))
}

/// Reads a line from the terminal without showing it.
pub(in crate::cli) fn prompt(name: &str) -> io::Result<Vec<u8>> {
    #[expect(clippy::disallowed_methods, reason = "a simulated process has no terminal")]
    let terminal = io::stdin();
    let usual = tcgetattr(&terminal)?;
    let mut hidden = usual.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    hidden.local_flags.insert(LocalFlags::ECHONL);
    tcsetattr(&terminal, SetArg::TCSANOW, &hidden)?;
    let mut line = Vec::new();
    let read = write!(sys::stderr(), "Value of {name}: ")
        .and_then(|()| terminal.lock().read_until(b'\n', &mut line));
    // Further pasted lines must not reach the shell.
    tcsetattr(&terminal, SetArg::TCSAFLUSH, &usual)?;
    read?;
    line.pop_if(|byte| *byte == b'\n');
    if line.starts_with(b"-----BEGIN") {
        return Err(io::Error::other("the prompt reads one line: use --file"));
    }
    Ok(line)
}
