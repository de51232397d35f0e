//! `quorate app exec`: a command beside a program, with its standard streams forwarded.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::task;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::{Instances, MAX_MESSAGE_BYTES, Refusal, Request, TIMEOUT, send_verdict};
use crate::Apps;

#[cfg_attr(any(not(target_os = "linux"), madsim), path = "exec/unsupported.rs")]
mod pipes;

/// Maximum size of one piece of input or output, in bytes.
pub const PIECE_BYTES: usize = 64 << 10;
/// Number of pieces that are queued in each direction.
const QUEUE: usize = 4;

/// What a command produces.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Output {
    /// A piece of its standard output.
    Stdout(Vec<u8>),
    /// A piece of its standard error.
    Stderr(Vec<u8>),
    /// Its exit status, as a shell reports it. This comes last.
    Exited(i32),
}

/// The standard inputs of the commands that were started through this node.
#[derive(Clone, Debug, Default)]
pub(super) struct Inputs(Arc<Mutex<BTreeMap<u64, mpsc::Sender<Vec<u8>>>>>);

/// A running command. Dropping this stops it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Execution {
    /// The number under which [`Instances::feed`] finds it.
    pub id: u64,
    /// Its output. It ends without [`Output::Exited`] if the program stops or its node is lost.
    pub output: mpsc::Receiver<Output>,
    _task: AbortOnDropHandle<()>,
}

impl Instances {
    /// Starts a command beside the program on `node`.
    pub async fn exec(
        &self,
        node: NodeId,
        app: &Name,
        run: Vec<String>,
    ) -> Result<Execution, Refusal> {
        self.exec_with(node, app, run, false).await
    }

    /// Like [`exec`](Self::exec). With a terminal, the input must be [encoded](quorate_programs::terminal) for that.
    pub async fn exec_with(
        &self,
        node: NodeId,
        app: &Name,
        run: Vec<String>,
        has_terminal: bool,
    ) -> Result<Execution, Refusal> {
        if node == self.node.id() {
            let apps = self.apps.as_ref().ok_or(Refusal::NotReady)?;
            let piped = start(apps, app, run, has_terminal).await?;
            return Ok(self.execute(|input, output| task::boxed(piped.forward(input, output))));
        }
        let request = if has_terminal { Request::ExecInTerminal } else { Request::Exec };
        let stream = self.request(node, request(app.clone(), run), TIMEOUT).await?;
        Ok(self.execute(|input, output| task::boxed(relay(stream, input, output))))
    }

    /// Runs `work` with the streams of a new execution.
    pub(super) fn execute<F: Future<Output = io::Result<()>> + Send + 'static>(
        &self,
        work: impl FnOnce(mpsc::Receiver<Vec<u8>>, mpsc::Sender<Output>) -> F,
    ) -> Execution {
        let (feeder, input) = mpsc::channel(QUEUE);
        let (sender, output) = mpsc::channel(QUEUE);
        let work = work(input, sender);
        // JSON numbers are exact up to 53 bits.
        let id = secret().iter().take(6).fold(0, |id, byte| id << 8 | u64::from(*byte));
        let mut inputs = self.inputs.0.lock().unwrap_or_else(PoisonError::into_inner);
        inputs.retain(|_, feeder| !feeder.is_closed());
        inputs.insert(id, feeder);
        let task = task::spawn(async move {
            if let Err(error) = work.await {
                tracing::debug!(%error, "a command has ended without an exit status");
            }
        });
        Execution { id, output, _task: AbortOnDropHandle::new(task) }
    }

    /// Writes to a command's standard input. An empty piece closes it. Returns whether it is still read.
    pub async fn feed(&self, id: u64, piece: Vec<u8>) -> bool {
        let feeder = self.inputs.0.lock().unwrap_or_else(PoisonError::into_inner).get(&id).cloned();
        let Some(feeder) = feeder else { return false };
        feeder.send(piece).await.is_ok()
    }
}

async fn start(
    apps: &Apps,
    app: &Name,
    run: Vec<String>,
    has_terminal: bool,
) -> Result<pipes::Piped, Refusal> {
    let (served, _) = apps.local.serving.get(app).ok_or(Refusal::NotReady)?;
    if quorate_platform::is_portable() {
        return Err(Refusal::Failed("that needs Linux".to_owned()));
    }
    let folder = apps.node_context.folder.join(app.as_str());
    pipes::Piped::start(&served.program, &folder, run, has_terminal)
        .await
        .map_err(|error| Refusal::Failed(error.to_string()))
}

/// Exchanges a command's streams with the node that runs it.
async fn relay(
    stream: Stream,
    mut input: mpsc::Receiver<Vec<u8>>,
    output: mpsc::Sender<Output>,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let send = async {
        // The command may exit without reading its input, which must not lose its output.
        while let Some(piece) = input.recv().await
            && write_messages(&mut writer, &[piece]).await.is_ok()
        {}
        std::future::pending().await
    };
    let receive = async {
        loop {
            let piece = read_message(&mut reader, MAX_MESSAGE_BYTES).await?;
            let is_last = matches!(piece, Output::Exited(_));
            if output.send(piece).await.is_err() || is_last {
                return Ok(());
            }
        }
    };
    tokio::select! {
        result = send => result,
        result = receive => result,
    }
}

pub(super) async fn serve(
    apps: &Apps,
    app: &Name,
    run: Vec<String>,
    has_terminal: bool,
    mut stream: Stream,
) -> io::Result<()> {
    let started = start(apps, app, run, has_terminal).await;
    send_verdict(&mut stream, started.as_ref().map(drop)).await?;
    let Ok(piped) = started else { return Ok(()) };
    let (mut reader, mut writer) = tokio::io::split(stream);
    let (feeder, input) = mpsc::channel(QUEUE);
    let (sender, mut output) = mpsc::channel(QUEUE);
    // This ends only when the caller hangs up, which stops the command.
    let receive = async {
        loop {
            drop(feeder.send(read_message(&mut reader, MAX_MESSAGE_BYTES).await?).await);
        }
    };
    let send = async {
        while let Some(piece) = output.recv().await {
            write_messages(&mut writer, &[piece]).await?;
        }
        Ok(())
    };
    let run = async {
        tokio::try_join!(piped.forward(input, sender), send)?;
        // Closing a stream with unread input would discard the output that is in transit.
        std::future::pending().await
    };
    tokio::select! {
        result = receive => result,
        result = run => result,
    }
}
