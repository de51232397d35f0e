//! `quorate exec` and `app migrate`.

mod terminal;

use std::io::{Read, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use quorate_app_host::instances::exec::PIECE_BYTES;
use quorate_app_host::terminal::encode_keys;
use quorate_control::declaration::Request;
use quorate_control::operations::program::{
    self, ExecInTerminal, ExecReply, ExecutingDoc, ExitedDoc, Input, OutputDoc, StackService,
};
use quorate_control::protocol::deploy::StackServiceRequest;
use quorate_control::protocol::{Blob, Code, Failure, Nothing, Reply};
use quorate_control::session::{Session, ended};
use quorate_core::apps::values::Name;
use quorate_platform::sys;
use tokio::task::spawn_blocking;

use crate::cli::remote::link;
use terminal::RawTerminal;

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Exec {
    /// The application's name [default: the one deployed from this directory]
    pub(in crate::cli) name: Option<Name>,
    /// Use the instance on this node: an id, id prefix or name
    #[arg(long, value_name = "NODE-ID")]
    on: Option<String>,
    /// Run it in this service of a Compose stack [default: the web service]
    #[arg(long, value_name = "NAME", conflicts_with = "on")]
    service: Option<String>,
    /// Do not give it a terminal, even if this command has one
    #[arg(long, short = 'T')]
    no_terminal: bool,
    /// The command and its arguments, after `--` [default: a shell]
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Migrate {
    /// The application's name
    name: Name,
    /// The command and its arguments, after `--`
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Returns the command's own exit code.
pub(in crate::cli) async fn migrate(
    data: &Path,
    Migrate { name, command }: Migrate,
) -> Result<ExitCode, Failure> {
    let request = Request::from(program::Migrate { name, run: command });
    let result = execute(data, request.clone()).await;
    // A refusal may name the node that can do it.
    let node = result.as_ref().err().and_then(|it| it.detail.get("node")?.as_str());
    let Some((link, node)) = link::current().zip(node) else { return result };
    link.prefer(node);
    execute(data, request).await
}

/// Returns the command's own exit code.
pub(in crate::cli) async fn run(data: &Path, name: Name, exec: Exec) -> Result<ExitCode, Failure> {
    let Exec { on: node, service, command: run, no_terminal, .. } = exec;
    let request = match service {
        _ if !no_terminal && terminal::is_present() => {
            ExecInTerminal { name, run, node, service }.into()
        }
        Some(service) => {
            StackService { name, service, ask: StackServiceRequest::Exec { run } }.into()
        }
        None => program::Exec { name, run, node }.into(),
    };
    execute(data, request).await
}

async fn execute(data: &Path, request: Request) -> Result<ExitCode, Failure> {
    let has_terminal = request.get::<ExecInTerminal>().is_some();
    let mut session = Session::open_soon(data, true).await?;
    session.ask(request).await?;
    let Some(ExecutingDoc { id, .. }) = session.next().await?.and_then(Reply::take) else {
        return Err(ended());
    };
    let mut raw = has_terminal.then(RawTerminal::enter).transpose()?;
    let input = async {
        match send_input(data, id, raw.as_mut()).await {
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
        let written = match session.next().await?.ok_or_else(ended)?.take() {
            Some(ExecReply::Output(OutputDoc { bytes, stderr: true })) => {
                sys::stderr().write_all(&bytes.0)
            }
            Some(ExecReply::Output(OutputDoc { bytes, .. })) => {
                sys::stdout().write_all(&bytes.0).and_then(|()| sys::stdout().flush())
            }
            Some(ExecReply::Exited(ExitedDoc { status })) => {
                return Ok(ExitCode::from(status as u8));
            }
            Some(ExecReply::Executing(_)) | None => Ok(()),
        };
        // A shell reports the same for a command whose reader has gone, as after `| head`.
        if written.as_ref().is_err_and(|it| it.kind() == std::io::ErrorKind::BrokenPipe) {
            return Ok(ExitCode::from(141));
        }
        written.map_err(|error| Failure::failed(format!("cannot print the output: {error}")))?;
    }
}

/// Uses a connection of its own, since the first is busy with the output.
async fn send_input(
    data: &Path,
    id: u64,
    mut raw: Option<&mut RawTerminal>,
) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let mut send = async |bytes| session.last::<Nothing>(Input { id, bytes: Blob(bytes) }).await;
    loop {
        let mut read = spawn_blocking(|| {
            let mut piece = vec![0; PIECE_BYTES];
            sys::stdin().read(&mut piece).map(|length| piece[..length].to_vec())
        });
        let piece = loop {
            let Some(raw) = raw.as_mut() else { break read.await };
            // The size comes first, because the command starts once it has one.
            tokio::select! {
                biased;
                size = raw.next_size() => send(size).await?,
                piece = &mut read => break piece,
            };
        };
        let piece = piece.map_err(std::io::Error::other).flatten();
        let piece = piece.map_err(|error| Failure::failed(format!("standard input: {error}")))?;
        let is_last = piece.is_empty();
        send(if raw.is_some() { encode_keys(&piece) } else { piece }).await?;
        if is_last {
            return Ok(());
        }
    }
}
