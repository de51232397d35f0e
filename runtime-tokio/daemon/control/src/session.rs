//! The client side of a command: either a connection to the running node, or a node opened directly
//! on the data directory.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_platform::sys;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::disk::storage::{FILE_NAME, StorageError};
use quorate_runtime_tokio::node::data_dir::{DataDir, DataDirError, distrust_log};
use quorate_runtime_tokio::node::stores::CLOSED_FILE;
use quorate_runtime_tokio::node::{Options, RunningNode};
use quorate_runtime_tokio::task;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::info;

use super::announcement::announce;
use super::declaration::{Operation, Request};
use super::execute::execute;
use super::failures::{data_dir_failure, host_code, open_failure, store_failure};
use super::handles::{NodeHandles, REPLY_QUEUE};
use super::protocol::{
    Blob, Failure, Family, FindDecoder, Nothing, OUTDATED, Reply, ReplyType, WrittenDoc,
};
use super::{blob_stream, dev, lines, socket, traces};

/// Maximum time a command waits for another command that has the data directory open.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a command waits for a node that was started just before it, as in `quorate up & quorate cluster init`.
const STARTUP_GRACE: Duration = Duration::from_secs(1);
/// Interval between attempts to connect to the node or lock the data directory.
const LOCK_POLL: Duration = Duration::from_millis(20);
/// Time without a first reply after which the client pings the node to check that it is alive.
const PING_AFTER: Duration = Duration::from_secs(2);
/// Time that the node has to answer a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// Extra time to wait for a reply after the request's own deadline.
pub const REPLY_GRACE: Duration = Duration::from_secs(1);

/// The request of [`crate::operations::node::Ping`].
const PING: &[u8] = b"{\"request\":\"ping\"}\n";

/// A session with a node that executes requests.
#[derive(Debug)]
pub enum Session {
    /// A connection to the running node.
    Remote(Remote),
    /// An offline node opened in this process, with no peer connections.
    Local(Box<Local>),
}

#[derive(Debug)]
pub struct Remote {
    data: PathBuf,
    stream: Box<BufReader<UnixStream>>,
    /// Whether liveness pings are unnecessary, because the node has replied or the caller applies
    /// its own timeout.
    skip_pings: bool,
    /// The number of startup progress reports received, and the latest percentage.
    starting: Option<(u32, u64)>,
    /// Whether the current request changes anything.
    changing: bool,
    /// The documents that may answer the current request.
    expected: FindDecoder,
}

impl Remote {
    /// Returns the next reply, skipping startup progress reports.
    async fn next(&mut self) -> Result<Option<Reply>, Failure> {
        let expected = self.expected;
        loop {
            match self.wait(async |stream| lines::read_reply(stream, expected).await).await? {
                Some(Reply::Starting { percent }) => {
                    let times = self.starting.map_or(0, |(times, _)| times) + 1;
                    self.starting = Some((times, percent));
                    print_startup_progress(times, percent);
                }
                reply => {
                    self.starting = None;
                    return Ok(reply);
                }
            }
        }
    }

    /// Waits for `work` on the stream. Until the first reply arrives, pings the node periodically
    /// and fails if it does not respond.
    async fn wait<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut BufReader<UnixStream>) -> io::Result<T>,
    ) -> Result<T, Failure> {
        let mut work = pin!(work(&mut self.stream));
        let done = loop {
            if self.skip_pings {
                break work.await;
            }
            match timeout(PING_AFTER, &mut work).await {
                Ok(done) => break done,
                Err(_) if answers(&self.data).await.is_none() => {
                    return Err(not_responding(&self.data));
                }
                Err(_) => {}
            }
        };
        done.map_err(|error| broken(&error))
    }
}

#[derive(Debug)]
pub struct Local {
    handles: Arc<NodeHandles>,
    running: RunningNode,
    replies: mpsc::Receiver<Reply>,
    /// Whether the current request changes anything.
    changing: bool,
}

impl Session {
    /// Connects to the node running on `data`, or opens the directory directly if none is running.
    /// With `must_run`, fails instead of opening the directory.
    pub async fn open(data: &Path, must_run: bool) -> Result<Session, Failure> {
        Session::open_within(data, must_run, Duration::ZERO).await
    }

    /// Like [`open`](Self::open), but waits briefly for a node that was only just started.
    pub async fn open_soon(data: &Path, must_run: bool) -> Result<Session, Failure> {
        Session::open_within(data, must_run, STARTUP_GRACE).await
    }

    async fn open_within(data: &Path, must_run: bool, grace: Duration) -> Result<Session, Failure> {
        let (grace, deadline) = (Instant::now() + grace, Instant::now() + LOCK_TIMEOUT);
        let mut preamble = traces::preamble();
        loop {
            if let Some(stream) = socket::connect(data).map_err(|e| unreachable(data, &e))? {
                let (data, stream) = (data.to_owned(), Box::new(BufReader::new(stream)));
                let mut remote = Remote {
                    data,
                    stream,
                    skip_pings: false,
                    starting: None,
                    changing: false,
                    expected: Nothing::find_decoder,
                };
                if let Some(line) = preamble.take() {
                    remote.wait(async |stream| stream.write_all(line.as_bytes()).await).await?;
                    // A node of an earlier version closes the connection.
                    if !matches!(remote.next().await?, Some(Reply::End)) {
                        continue;
                    }
                }
                return Ok(Session::Remote(remote));
            }
            if must_run {
                if Instant::now() >= if is_in_use(data) { deadline } else { grace } {
                    return Err(not_running(data));
                }
                // The directory may be locked by a node that is about to listen, or by another
                // command.
                tokio::time::sleep(LOCK_POLL).await;
                continue;
            }
            act_as_owner(data)?;
            match DataDir::open(data, false) {
                Ok(opened) => return Session::local(data, opened).await,
                // The lock is held by another command, or by a node that is about to listen.
                Err(error) if is_locked(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(LOCK_POLL).await;
                }
                // A node that is about to create it.
                Err(DataDirError::Missing(_)) if Instant::now() < grace => {
                    tokio::time::sleep(LOCK_POLL).await;
                }
                Err(error) => return Err(open_failure(data, &error)),
            }
        }
    }

    async fn local(data: &Path, opened: DataDir) -> Result<Session, Failure> {
        let (node, running) =
            Node::start(opened, offline(data)).await.map_err(|error| store_failure(data, error))?;
        if node.was_suspect() {
            distrust_log(data).map_err(|error| data_dir_failure(&error))?;
        }
        let closed = std::fs::read_to_string(data.join(CLOSED_FILE)).ok();
        let handles = NodeHandles {
            running: false,
            closed,
            ..NodeHandles::further(node, data.to_owned(), None)
        };
        let (_, replies) = mpsc::channel(1);
        Ok(Session::Local(Box::new(Local {
            handles: Arc::new(handles),
            running,
            replies,
            changing: false,
        })))
    }

    /// Sends a request. All of its replies must be read before the next request is sent.
    pub fn ask(
        &mut self,
        request: impl Into<Request>,
    ) -> impl Future<Output = Result<(), Failure>> {
        self.ask_any(request.into())
    }

    async fn ask_any(&mut self, request: Request) -> Result<(), Failure> {
        *self.changing() = request.changes();
        if request.changes() {
            announce();
        }
        self.send(request).await.map_err(|failure| self.with_outcome(failure))
    }

    /// Sends an operation, and returns the last of its replies. Fails if it has none.
    pub async fn call<O: Operation>(&mut self, operation: O) -> Result<O::Reply, Failure> {
        self.last(operation).await?.ok_or_else(ended)
    }

    /// Sends a request, and returns the last of its replies that have the type `R`.
    pub async fn last<R: ReplyType>(
        &mut self,
        request: impl Into<Request>,
    ) -> Result<Option<R>, Failure> {
        self.ask(request).await?;
        self.drain().await
    }

    /// Sends a request, and returns its replies that have the type `R`.
    pub async fn all<R: ReplyType>(
        &mut self,
        request: impl Into<Request>,
    ) -> Result<Vec<R>, Failure> {
        self.ask(request).await?;
        let mut all = Vec::new();
        while let Some(reply) = self.next().await? {
            all.extend(reply.take());
        }
        Ok(all)
    }

    async fn drain<R: ReplyType>(&mut self) -> Result<Option<R>, Failure> {
        let mut last = None;
        while let Some(reply) = self.next().await? {
            last = reply.take().or(last);
        }
        Ok(last)
    }

    fn changing(&mut self) -> &mut bool {
        match self {
            Session::Remote(remote) => &mut remote.changing,
            Session::Local(local) => &mut local.changing,
        }
    }

    /// Marks the outcome of an unanswered change as unknown. Done centrally so that no command can
    /// omit it.
    fn with_outcome(&self, failure: Failure) -> Failure {
        let changing = match self {
            Session::Remote(remote) => remote.changing,
            Session::Local(local) => local.changing,
        };
        if changing { failure.of_a_change() } else { failure }
    }

    async fn send(&mut self, request: Request) -> Result<(), Failure> {
        match self {
            Session::Remote(remote) => {
                // Cluster requests have their own timeout, so they need no liveness pings.
                remote.skip_pings = request.family() == Family::Cluster;
                remote.expected = request.expected_replies();
                remote.wait(async |stream| lines::write_request(stream, request).await).await
            }
            Session::Local(local) => {
                let (sender, receiver) = mpsc::channel(REPLY_QUEUE);
                local.replies = receiver;
                task::spawn(execute(Arc::clone(&local.handles), request, sender));
                Ok(())
            }
        }
    }

    /// Stores the whole contents of `source` at `key`, as a blob of any size.
    pub async fn put_long(
        &mut self,
        key: Blob,
        source: &mut blob_stream::Pieces,
    ) -> Result<WrittenDoc, Failure> {
        announce();
        match self {
            Session::Remote(remote) => {
                remote.skip_pings = true;
                remote.expected = WrittenDoc::find_decoder;
                let request = serde_json::json!({ "request": "put_long", "key": key });
                let sent = lines::write(&mut remote.stream, &request).await;
                sent.map_err(|error| broken(&error))?;
                blob_stream::send_blob(source, &mut remote.stream).await?;
            }
            Session::Local(local) => {
                return blob_stream::put(&local.handles, key, source).await;
            }
        }
        self.drain().await?.ok_or_else(ended)
    }

    /// Returns the next reply, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Reply>, Failure> {
        self.receive().await.map_err(|failure| self.with_outcome(failure))
    }

    async fn receive(&mut self) -> Result<Option<Reply>, Failure> {
        let reply = match self {
            Session::Remote(remote) => {
                let reply = remote.next().await?;
                remote.skip_pings = true;
                reply
            }
            Session::Local(local) => local.replies.recv().await,
        };
        match reply {
            Some(Reply::End) => Ok(None),
            Some(Reply::Failure(failure)) => Err(self.cause(failure).await),
            Some(reply) => Ok(Some(reply)),
            None => Err(ended()),
        }
    }

    /// Refines a timeout failure: if the node was still starting at its last report, the message
    /// gives that as the cause.
    pub fn explained(&self, late: Failure) -> Failure {
        let late = match self {
            Session::Remote(Remote { starting: Some((_, percent)), .. }) if late.unanswered => {
                let message =
                    format!("the node is still starting: it has read {percent} % of its log");
                Failure::new(late.code, message).unanswered()
            }
            _ => late,
        };
        self.with_outcome(late)
    }

    /// If the in-process node has stopped with an error, returns that error in place of `failure`.
    /// Also explains the refusal of a node that was not restarted after an upgrade.
    async fn cause(&mut self, failure: Failure) -> Failure {
        const UNKNOWN_REQUEST: &str =
            "the running node does not understand the request: unknown variant";
        match self {
            Session::Local(local) if local.handles.node.has_stopped() => {
                match local.running.stopped().await {
                    Err(error) => Failure::new(host_code(&error), error.to_string()).unanswered(),
                    Ok(()) => failure,
                }
            }
            Session::Remote(_) if failure.message.starts_with(UNKNOWN_REQUEST) => {
                let message = "the running node has an older version, which lacks this command: \
                               restart it with this version";
                Failure { message: message.to_owned(), ..failure }.with(OUTDATED, true)
            }
            _ => failure,
        }
    }

    /// Closes the session, shutting down an in-process node cleanly.
    pub async fn close(self) -> Result<(), Failure> {
        match self {
            Session::Remote(_) => Ok(()),
            Session::Local(local) => {
                let stopped = local.running.stop().await;
                stopped.map_err(|error| Failure::new(host_code(&error), error.to_string()))
            }
        }
    }
}

/// Prints the node's startup progress to stderr if the wait is noticeable, unless `--json` is
/// given.
fn print_startup_progress(times: u32, percent: u64) {
    let is_due = times == 2 || times.is_multiple_of(10);
    if is_due && !std::env::args_os().any(|arg| arg == "--json") {
        let _ = writeln!(
            sys::stderr(),
            "waiting for the node to start: it has read {percent} % of its log"
        );
    }
}

/// Returns whether a process has the record log in `data` open.
fn is_in_use(data: &Path) -> bool {
    let log = File::open(data.join(FILE_NAME));
    log.is_ok_and(|log| matches!(log.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// If root runs this process on another user's data directory, switches to that user.
pub fn act_as_owner(data: &Path) -> Result<(), Failure> {
    let switched = quorate_platform::users::act_as_owner(data).map_err(|error| {
        let message = format!("cannot act as the owner of {}: {error}", data.display());
        Failure::refused(message)
    })?;
    if let Some(user) = switched {
        info!(user, "running as the data directory's owner; `chown -R root` it to run as root");
    } else if quorate_platform::users::is_shared_with_root(data) {
        tracing::warn!(
            "the data directory has files of root and of another user, who could mislead a process \
             of root: `chown -R` it to the user of its node"
        );
    }
    Ok(())
}

/// Opens the data directory in order to run a node on it. Waits for commands that have it open, but
/// fails immediately if a node is already running.
pub async fn open_to_run(data: &Path) -> Result<DataDir, Failure> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    let mut has_logged = false;
    act_as_owner(data)?;
    // A log that is gone shows no lock, and would be rebuilt under the running node.
    if !data.join(FILE_NAME).is_file() && runs(data).await {
        return Err(data_dir_failure(&StorageError::Locked { path: data.to_owned() }.into()));
    }
    loop {
        match DataDir::open(data, true) {
            Err(error) if is_locked(&error) && Instant::now() < deadline && !runs(data).await => {
                if !has_logged {
                    info!("waiting for a command that has the data directory open");
                    has_logged = true;
                }
                tokio::time::sleep(LOCK_POLL).await;
            }
            opened => return opened.map_err(|error| open_failure(data, &error)),
        }
    }
}

/// Returns whether a node is running on `data`. A killed node keeps its socket and lock briefly,
/// and does not count. A suspended node keeps both without responding, and does count.
async fn runs(data: &Path) -> bool {
    answers(data).await.unwrap_or(true)
}

/// Returns whether a node answers a ping on `data`, or `None` if the socket accepts the connection
/// but does not respond.
async fn answers(data: &Path) -> Option<bool> {
    let Ok(Some(stream)) = socket::connect(data) else { return Some(false) };
    let mut stream = BufReader::new(stream);
    let ping = async {
        stream.write_all(PING).await?;
        lines::read_reply(&mut stream, Nothing::find_decoder).await
    };
    let reply = timeout(PING_TIMEOUT, ping).await.ok()?;
    Some(matches!(reply, Ok(Some(_))))
}

fn is_locked(error: &DataDirError) -> bool {
    matches!(error, DataDirError::Storage(StorageError::Locked { .. }))
}

/// Returns the options for an offline node, which advertises the address recorded when it last ran.
fn offline(data: &Path) -> Options {
    let advertise = super::address::read(data);
    Options { advertise, ..Options::offline() }
}

fn not_running(data: &Path) -> Failure {
    // The commands that messages suggest do not name a node of `quorate dev`.
    let advice = match socket::connect(&dev::default_directory(data)) {
        Ok(Some(_)) => {
            "for a node of `quorate dev`, begin the command with `quorate dev n1`, n2 or n3"
        }
        _ if !data.exists() => {
            "start it with `quorate up`. To use servers, run `quorate setup` or `quorate context add`"
        }
        _ => "start it with `quorate up`",
    };
    Failure::unreachable(format!("no node is running on {}: {advice}", data.display()))
}

fn unreachable(data: &Path, error: &io::Error) -> Failure {
    let message = format!("cannot reach the node running on {}: {error}", data.display());
    Failure::unreachable(message)
}

fn not_responding(data: &Path) -> Failure {
    let message = format!(
        "the node running on {} is not responding: is it suspended or overloaded?",
        data.display()
    );
    Failure::unreachable(message).unanswered()
}

fn broken(error: &io::Error) -> Failure {
    let message =
        format!("lost the connection to the running node: {error}; check its log for the cause");
    Failure::unreachable(message).unanswered()
}

/// Returns the failure for a running node that does not reply in time.
pub fn no_reply() -> Failure {
    let message = "the running node did not answer in time: is it stopped, or overloaded?";
    Failure::unreachable(message).unanswered()
}

/// Returns the failure for a node that stopped before replying.
pub fn ended() -> Failure {
    let message = "the node stopped before replying; check its log for the cause";
    Failure::unreachable(message).unanswered()
}
