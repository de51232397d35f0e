//! The running node's side of the control socket. The socket opens as soon as the node has locked
//! its data directory. Clients that connect during startup receive progress reports, and are served
//! once the node has started.

use std::future::pending;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_runtime_tokio::node::Progress;
use quorate_runtime_tokio::task;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span, debug, info_span, warn};

use super::audit::Initiator;
use super::declaration::Request;
use super::execute::{collect, execute};
use super::handles::{NodeHandles, REPLY_QUEUE};
use super::operations::keys::PutLong;
use super::pipeline::Pipeline;
use super::protocol::wire::append_reply;
use super::protocol::{Failure, Reply, ReplyType};
use super::{blob_stream, lines, operations, socket, traces};

/// Maximum number of connections served concurrently. Further connections wait. A lock holder keeps
/// its connection open.
const MAX_CONNECTIONS: usize = 1_024;
/// Interval between the progress reports sent to waiting clients during startup.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for sending a client the reason why the node has stopped.
const SHUTDOWN_NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// The beginning of the line with which a connection from another machine names its user.
pub const PERSON: &str = "person ";
/// Maximum length of that name, in characters.
const MAX_PERSON_CHARS: usize = 64;

/// The control socket server, which serves commands until it is stopped.
#[derive(Clone, Debug)]
pub struct Server {
    data: PathBuf,
    /// The node, once it has started.
    handles: Arc<watch::Sender<Option<Arc<NodeHandles>>>>,
    progress: Progress,
    stop: CancellationToken,
    /// The reason why the node stopped, if it stopped because of an error. Set before `stop` is
    /// cancelled.
    why: Arc<OnceLock<Failure>>,
    tasks: TaskTracker,
    /// The node's tracing span, which is the parent of each command's span.
    span: Span,
}

impl Server {
    /// Starts listening in the data directory `data` for a node that is still starting. The caller
    /// must hold the directory's lock.
    pub fn open(data: &Path, progress: Progress) -> io::Result<Server> {
        let listener = socket::listen(data)?;
        let server = Server {
            data: data.to_owned(),
            handles: Arc::new(watch::Sender::new(None)),
            progress,
            stop: CancellationToken::new(),
            why: Arc::default(),
            tasks: TaskTracker::new(),
            span: Span::current(),
        };
        server.tasks.spawn(task::boxed(server.clone().accept_all(listener)));
        Ok(server)
    }

    /// Marks the node as started, so that waiting and future clients are served.
    pub fn serve(&self, handles: NodeHandles) {
        self.handles.send_replace(Some(Arc::new(handles)));
    }

    /// Removes the socket and aborts the commands in progress, sending them `why`.
    pub async fn stop(self, why: Option<Failure>) {
        socket::remove(&self.data);
        self.end(why).await;
    }

    /// Like `stop`, but leaves the socket file in place. Used when the node failed to start and has
    /// released the directory, so that the socket may belong to another process by now.
    pub async fn end(self, why: Option<Failure>) {
        if let Some(why) = why {
            self.why.get_or_init(|| why);
        }
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    async fn accept_all(self, listener: UnixListener) {
        let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let accept = async {
            loop {
                let Ok(permit) = Arc::clone(&room).acquire_owned().await else { return };
                match listener.accept().await {
                    Ok((stream, _)) => {
                        // Record the client's user id in the span, so that log lines show who ran
                        // the command.
                        let user = stream.peer_cred().ok().map(|peer| peer.uid());
                        let span = info_span!(parent: &self.span, "command", by = "command", user);
                        let serve = self.clone().serve_one(stream).instrument(span);
                        let serve = Initiator::command(user).scope(serve);
                        self.tasks.spawn(task::boxed(async {
                            serve.await;
                            drop(permit);
                        }));
                    }
                    Err(error) => {
                        warn!(%error, "cannot accept a control connection");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        };
        self.stop.run_until_cancelled(accept).await;
    }

    /// Serves one connection until it closes or the node stops.
    async fn serve_one(self, mut stream: UnixStream) {
        let serve = async {
            let handles = self.started(&mut stream).await?;
            serve(&mut stream, handles).await
        };
        match self.stop.run_until_cancelled(serve).await {
            Some(Err(error)) => debug!(%error, "a control connection failed"),
            Some(Ok(())) => {}
            None => {
                if let Some(why) = self.why.get() {
                    let last = Reply::Failure(why.clone().unanswered());
                    // Ignore errors: the client may have stopped reading or disconnected.
                    let _ =
                        timeout(SHUTDOWN_NOTICE_TIMEOUT, lines::write_reply(&mut stream, &last))
                            .await;
                }
            }
        }
    }

    /// Waits for the node to start, sending progress reports to `stream` in the meantime.
    async fn started(&self, stream: &mut UnixStream) -> io::Result<Arc<NodeHandles>> {
        let mut started = self.handles.subscribe();
        loop {
            if let Some(handles) = &*started.borrow_and_update() {
                return Ok(Arc::clone(handles));
            }
            lines::write_reply(stream, &Reply::Starting { percent: self.progress.percent() })
                .await?;
            let _ = timeout(PROGRESS_INTERVAL, started.changed()).await;
        }
    }
}

/// Serves one connection, within the command's trace if it has one.
async fn serve(stream: &mut UnixStream, handles: Arc<NodeHandles>) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut reader = BufReader::new(reader);
    let person = accept_person(&mut reader, &mut writer).await?;
    let serve = async {
        match traces::accept_preamble(&mut reader, &mut writer).await? {
            Some(span) => {
                Box::pin(span.context().scope(serve_requests(reader, writer, handles))).await
            }
            None => serve_requests(reader, writer, handles).await,
        }
    };
    match person {
        Some(person) => Box::pin(Initiator::ssh(person).scope(serve)).await,
        None => serve.await,
    }
}

/// Answers the line that names the user, if the connection begins with one. Only the node's owner can connect,
/// so the name is their own claim.
async fn accept_person(
    reader: &mut (impl AsyncBufRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<Option<String>> {
    // The line is short and written at once, so it arrives in one piece.
    let line = reader.fill_buf().await?;
    let Some(name) = line.strip_prefix(PERSON.as_bytes()) else { return Ok(None) };
    let name = String::from_utf8_lossy(name);
    let name = name.chars().filter(|it| !it.is_control()).take(MAX_PERSON_CHARS).collect();
    let length = line.len();
    reader.consume(length);
    lines::write_reply(writer, &Reply::End).await.map(|()| Some(name))
}

/// Answers the requests on one connection in order. Those that are
/// pipelined run concurrently; all other requests run one at a time.
async fn serve_requests(
    mut reader: impl AsyncBufRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    handles: Arc<NodeHandles>,
) -> io::Result<()> {
    let mut line = Vec::new();
    let (mut pipeline, mut lines) = (Pipeline::new(), Vec::new());
    let mut alone = None::<Request>;
    loop {
        if pipeline.is_empty()
            && let Some(request) = alone.take()
        {
            if let Some(PutLong { key }) = request.get() {
                let put = blob_stream::receive_blob(&handles, key.clone(), &mut reader).await?;
                let has_failed = put.is_err();
                add(
                    &mut lines,
                    match put {
                        Ok(written) => (vec![Reply::Document(written.erase())], Ok(())),
                        Err(failure) => (Vec::new(), Err(failure)),
                    },
                );
                writer.write_all(&std::mem::take(&mut lines)).await?;
                if has_failed {
                    // Close the connection: the rest of the blob may still be in transit.
                    return Ok(());
                }
                continue;
            }
            let request = lines::with_payload(request, &mut reader).await?;
            if !serve_request(request, &handles, &mut reader, &mut writer).await? {
                return Ok(());
            }
            continue;
        }
        let more = alone.is_none() && pipeline.has_room();
        tokio::select! {
            biased;
            () = pipeline.answers(|replies| add(&mut lines, replies)), if !pipeline.is_empty() => {
                // If the node has stopped, wait to be cancelled: `serve_one` then sends the actual
                // cause instead.
                if handles.node.has_stopped() {
                    pending::<()>().await;
                }
                writer.write_all(&lines).await?;
                lines.clear();
                lines.shrink_to(lines::KEPT_BYTES);
            }
            request = lines::read_on(&mut reader, &mut line, operations::parse), if more => {
                match request {
                    Ok(Some(request)) if request.properties().is_pipelined => {
                        let handles = Arc::clone(&handles);
                        pipeline.push(async move { collect(&handles, request).await });
                    }
                    Ok(Some(request)) => alone = Some(request),
                    // The client has disconnected.
                    Ok(None) => return Ok(()),
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                        let message =
                            format!("the running node does not understand the request: {error}");
                        let failure = Failure::usage(message);
                        return lines::write_reply(&mut writer, &Reply::Failure(failure)).await;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
    }
}

/// Appends all replies to a request, and its end.
fn add(lines: &mut Vec<u8>, (replies, done): (Vec<Reply>, Result<(), Failure>)) {
    let last = done.map_or_else(Reply::Failure, |()| Reply::End);
    for reply in replies.iter().chain([&last]) {
        append_reply(lines, reply);
    }
}

/// Executes one request and writes its replies. Returns `false` if the client has disconnected.
async fn serve_request(
    request: Request,
    handles: &Arc<NodeHandles>,
    reader: &mut (impl AsyncBufRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<bool> {
    let (reply_tx, mut replies) = mpsc::channel(REPLY_QUEUE);
    let mut work = execute(Arc::clone(handles), request, reply_tx);
    let (mut working, mut listening) = (true, true);
    loop {
        tokio::select! {
            biased;
            reply = replies.recv() => {
                let Some(reply) = reply else { return Ok(true) };
                // Batch all queued replies, so that a reply and its `End` take one write.
                let (mut together, mut next) = (Vec::new(), Some(reply));
                while let Some(reply) = next {
                    if matches!(reply, Reply::Failure(_)) && handles.node.has_stopped() {
                        writer.write_all(&together).await?;
                        // The node has stopped, so wait to be cancelled: `serve_one` then sends the
                        // actual cause instead.
                        pending::<()>().await;
                    }
                    append_reply(&mut together, &reply);
                    next = replies.try_recv().ok();
                }
                writer.write_all(&together).await?;
            }
            () = &mut work, if working => working = false,
            // End of input means that the client has disconnected.
            more = reader.fill_buf(), if listening => {
                if more?.is_empty() {
                    return Ok(false);
                }
                listening = false;
            }
        }
    }
}
