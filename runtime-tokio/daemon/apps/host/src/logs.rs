//! Reads the output of programs on this node and on others. Every member of the mesh serves these
//! requests, whether or not it runs applications.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_programs::output::{JOBS, MAX_BYTES, ProgramOutput, last_lines};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::messages::{Trailing, read_with_trailer, write_messages};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::task;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::DIR;
use crate::timeline::Moves;

/// The endpoint for output requests between nodes.
const ROOM: &str = "app-logs";
/// Timeout for one output request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for each node's response when several nodes are queried.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of requests served concurrently. Further requests are rejected.
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Maximum size of a request, in bytes. The next constant limits a response: both output files,
/// with a timestamp for each line.
const MAX_REQUEST_BYTES: usize = 1 << 10;
const MAX_RESPONSE_BYTES: u64 = 8 * MAX_BYTES;

/// Handle for reading programs' output on any node of the mesh, and the timeline of their moves.
/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Logs {
    node: Node,
    streams: Streams,
    folder: PathBuf,
    moves: Moves,
    /// The job whose output is read instead of the program's.
    job: Option<Name>,
    _server: Arc<AbortOnDropHandle<()>>,
}

impl Logs {
    /// Starts serving this node's program output to other nodes, until the last clone is dropped.
    /// `data` is the node's data directory.
    #[must_use]
    pub fn start(node: Node, streams: Streams, data: &Path) -> Logs {
        let folder = data.join(DIR);
        let telling = task::spawn(serve(node.clone(), streams.clone(), folder.clone()));
        let moves = Moves::start(node.clone(), streams.clone());
        Logs {
            node,
            streams,
            folder,
            moves,
            job: None,
            _server: Arc::new(AbortOnDropHandle::new(telling)),
        }
    }

    /// Returns a handle that reads the output of the applications' job of this name.
    #[must_use]
    pub fn of_job(&self, job: Name) -> Logs {
        Logs { job: Some(job), ..self.clone() }
    }

    /// Returns the timeline of the applications' moves.
    #[must_use]
    pub fn moves(&self) -> &Moves {
        &self.moves
    }

    /// Returns the last `lines` lines of an application's output on `node`.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if the application has never run on that node; otherwise the
    /// reason why its output cannot be read.
    pub async fn said(&self, node: NodeId, app: &Name, lines: usize) -> io::Result<ProgramOutput> {
        if node == self.node.id() {
            return read(&self.folder, app, self.job.as_ref(), lines).await;
        }
        let request = async {
            let contacts = self.node.contacts().await.map_err(io::Error::other)?;
            let contact = contacts.into_iter().find(|contact| contact.node == node);
            let contact =
                contact.ok_or_else(|| io::Error::other("the node's address is unknown"))?;
            let room = format!("{}/{ROOM}", contact.address);
            let mut stream = self.streams.open(&room, node).await?;
            write_messages(&mut stream, &[(app, lines as u64, Trailing(self.job.as_ref()))])
                .await?;
            let mut answer = Vec::new();
            stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut answer).await?;
            let output: Option<ProgramOutput> =
                postcard::from_bytes(&answer).map_err(io::Error::other)?;
            output.ok_or_else(|| io::ErrorKind::NotFound.into())
        };
        timeout(REQUEST_TIMEOUT, request).await?
    }

    /// Returns the node with the application's most recent output, among those of `nodes` that
    /// respond quickly.
    pub async fn latest(
        &self,
        app: &Name,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Option<NodeId> {
        let mut all = JoinSet::new();
        for node in nodes {
            let (logs, app) = (self.clone(), app.clone());
            all.spawn(task::boxed(async move {
                let output = timeout(SHORT_TIMEOUT, logs.said(node, &app, 1)).await.ok()?.ok()?;
                Some((*output.times_ms.last()?, node))
            }));
        }
        all.join_all().await.into_iter().flatten().max().map(|(_, node)| node)
    }
}

async fn read(
    folder: &Path,
    app: &Name,
    job: Option<&Name>,
    lines: usize,
) -> io::Result<ProgramOutput> {
    let mut folder = folder.join(app.as_str());
    folder.extend(job.iter().flat_map(|job| [JOBS, job.as_str()]));
    spawn_blocking(move || last_lines(&folder, lines)).await.map_err(io::Error::other)?
}

async fn serve(node: Node, streams: Streams, folder: PathBuf) {
    let mut incoming = streams.listen(ROOM);
    let asking = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    while let Some((peer, stream)) = incoming.next().await {
        let Ok(permit) = Arc::clone(&asking).try_acquire_owned() else { continue };
        let (node, folder) = (node.clone(), folder.clone());
        task::spawn(async move {
            let answered = async {
                match node.standing(peer).await.map_err(io::Error::other)? {
                    Some(State::Active) => answer(&folder, stream).await,
                    _ => Err(io::ErrorKind::PermissionDenied.into()),
                }
            };
            if let Ok(Err(error)) = timeout(REQUEST_TIMEOUT, answered).await {
                debug!(peer = %peer.short(), %error, "cannot send program output to a node");
            }
            drop(permit);
        });
    }
}

async fn answer(folder: &Path, mut stream: Stream) -> io::Result<()> {
    let ((app, lines), job): ((Name, u64), Option<Name>) =
        read_with_trailer(&mut stream, MAX_REQUEST_BYTES).await?;
    let lines = usize::try_from(lines).unwrap_or(usize::MAX);
    let output = match read(folder, &app, job.as_ref(), lines).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        output => Some(output?),
    };
    stream.write_all(&postcard::to_vec(&output).map_err(io::Error::other)?).await?;
    stream.shutdown().await
}
