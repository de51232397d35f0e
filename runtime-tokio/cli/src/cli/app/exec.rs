//! `quorate app exec`.

use std::io::{Read, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use quorate_app_host::instances::exec::PIECE_BYTES;
use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::deploy::ServiceAsk;
use quorate_control::protocol::{Blob, Code, Failure, Reply};
use quorate_control::session::{Session, ended};
use quorate_core::apps::words::Name;
use quorate_platform::sys;
use tokio::task::spawn_blocking;

use super::wrap_request;

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Exec {
    /// The application's name
    name: Name,
    /// Use the instance on this node: an id, id prefix or name
    #[arg(long, value_name = "NODE-ID")]
    on: Option<String>,
    /// Run it in this service of a Compose stack [default: the web service]
    #[arg(long, value_name = "NAME", conflicts_with = "on")]
    service: Option<String>,
    /// The command and its arguments, after `--` [default: a shell]
    #[arg(last = true)]
    command: Vec<String>,
}

/// Returns the command's own exit code.
pub(in crate::cli) async fn run(
    data: &Path,
    Exec { name, on, service, command }: Exec,
) -> Result<ExitCode, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let request = match service {
        Some(service) => AppAsk::Service { name, service, ask: ServiceAsk::Exec { run: command } },
        None => AppAsk::Exec { name, run: command, node: on },
    };
    session.ask(wrap_request(request)).await?;
    let Some(Reply::App(AppAnswer::Executing { id, .. })) = session.next().await? else {
        return Err(ended());
    };
    let input = async {
        match send_input(data, id).await {
            // The command has exited, or has closed its input.
            Ok(()) | Err(Failure { code: Code::NotFound, .. }) => std::future::pending().await,
            Err(failure) => failure,
        }
    };
    tokio::select! {
        code = print_output(&mut session) => code,
        failure = input => Err(failure),
    }
}

async fn print_output(session: &mut Session) -> Result<ExitCode, Failure> {
    loop {
        let written = match session.next().await?.ok_or_else(ended)? {
            Reply::App(AppAnswer::Output { bytes, stderr: true }) => {
                sys::stderr().write_all(&bytes.0)
            }
            Reply::App(AppAnswer::Output { bytes, .. }) => {
                sys::stdout().write_all(&bytes.0).and_then(|()| sys::stdout().flush())
            }
            Reply::App(AppAnswer::Exited { status }) => return Ok(ExitCode::from(status as u8)),
            _ => Ok(()),
        };
        // A shell reports the same for a command whose reader has gone, as after `| head`.
        if written.as_ref().is_err_and(|it| it.kind() == std::io::ErrorKind::BrokenPipe) {
            return Ok(ExitCode::from(141));
        }
        written.map_err(|error| Failure::failed(format!("cannot print the output: {error}")))?;
    }
}

/// Uses a connection of its own, since the first is busy with the output.
async fn send_input(data: &Path, id: u64) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, true).await?;
    loop {
        let read = spawn_blocking(|| {
            let mut piece = vec![0; PIECE_BYTES];
            sys::stdin().read(&mut piece).map(|length| piece[..length].to_vec())
        });
        let piece = read.await.map_err(std::io::Error::other).flatten();
        let piece = piece.map_err(|error| Failure::failed(format!("standard input: {error}")))?;
        let is_last = piece.is_empty();
        session.last_reply(wrap_request(AppAsk::Input { id, bytes: Blob(piece) })).await?;
        if is_last {
            return Ok(());
        }
    }
}
