//! Runs the owner's script. The plan reaches it only in variables, so no shell parses any of it as code.

use std::io;
use std::process::{ExitStatus, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use quorate_app_host::quoted;
use quorate_core::procedures::dns::Plan;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use crate::handles::blocking;

/// How much of the end of its standard error is kept.
const MAX_KEPT_BYTES: usize = 16 << 10;
/// How much of that is shown.
const MAX_SHOWN_BYTES: usize = 300;
/// The variables of the node that it gets. The others may have credentials.
const INHERITED: [&str; 2] = ["PATH", "HOME"];
/// It is hidden, so that an unquoted `*.example.com` matches no file.
const FILE_NAME: &str = ".command";

#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error("the file must be a script whose first line is like `#!/bin/sh`, with Unix line ends")]
    NoInterpreter,
    #[error("it cannot be run with {0}: {1}")]
    Io(String, io::Error),
    #[error("it has failed ({0}){1}")]
    Failed(ExitStatus, String),
}

/// Returns the program in a script's first line, and its argument. The kernel is not asked to do that, since
/// the temporary directory may forbid execution.
pub(super) fn interpreter(script: &str) -> Result<(&str, Option<&str>), CommandError> {
    let first = script.split('\n').next().and_then(|it| it.strip_prefix("#!"));
    let line = first.map(|it| it.trim_matches([' ', '\t']));
    let line = line.filter(|it| it.starts_with('/') && !it.contains(['\r', '\0']));
    let line = line.ok_or(CommandError::NoInterpreter)?;
    let split = line.split_once([' ', '\t']);
    Ok(split.map_or((line, None), |(program, argument)| (program, Some(argument.trim()))))
}

/// Kills a script's processes, also when its time is up or the node stops.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        // They have usually all exited.
        let _ = self.0.map(|group| killpg(group, Signal::SIGKILL));
    }
}

pub(super) async fn run(
    script: &str,
    token: Option<&str>,
    plan: &Plan,
) -> Result<(), CommandError> {
    let (program, argument) = interpreter(script)?;
    let failed = |error| CommandError::Io(program.to_owned(), error);
    let script = script.to_owned();
    let save = move || {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let directory =
            tempfile::Builder::new().prefix("quorate-dns-").permissions(private).tempdir()?;
        std::fs::write(directory.path().join(FILE_NAME), script).map(|()| directory)
    };
    let directory = blocking(save).await.map_err(failed)?;

    let mut command = Command::new(program);
    command.args(argument).arg(directory.path().join(FILE_NAME)).current_dir(directory.path());
    command.env_clear().envs(INHERITED.iter().filter_map(|it| Some((it, std::env::var_os(it)?))));
    command.env("DNS_NAMES", words(&plan.names)).env("DNS_ADDRESSES", words(&plan.addresses));
    command.env("DNS_WITHDRAWN", words(&plan.withdrawn)).envs(token.map(|it| ("DNS_TOKEN", it)));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
    let mut child = command.spawn().map_err(failed)?;

    let group = Group(child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw));
    let errors = read_end(child.stderr.take());
    let ended = async {
        let status = child.wait().await;
        // A process in the background would keep the pipe open, and could publish this plan later.
        drop(group);
        status
    };
    let (status, errors) = tokio::join!(ended, errors);
    match status.map_err(failed)? {
        status if status.success() => Ok(()),
        status => Err(CommandError::Failed(status, excerpt(&errors, token))),
    }
}

fn words(all: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(all.into_iter().map(|it| it.to_string())).join(" ")
}

async fn read_end(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut kept = Vec::new();
    let Some(mut pipe) = pipe else { return kept };
    while pipe.read_buf(&mut kept).await.is_ok_and(|count| count > 0) {
        kept.drain(..kept.len().saturating_sub(MAX_KEPT_BYTES));
    }
    kept
}

/// The token is replaced first, since the cut could leave a part of it.
fn excerpt(errors: &[u8], token: Option<&str>) -> String {
    let text = String::from_utf8_lossy(errors);
    let text = token.map_or_else(|| text.to_string(), |it| text.replace(it, "[token]"));
    let text = text.trim();
    let end = &text[text.ceil_char_boundary(text.len().saturating_sub(MAX_SHOWN_BYTES))..];
    if end.is_empty() { String::new() } else { format!(": {}", quoted::mark(end)) }
}
