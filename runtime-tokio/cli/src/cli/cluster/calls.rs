//! Performs the calls of a lock's candidate over the control socket.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use quorate_control::declaration::{Operation, Request};
use quorate_control::operations::registry::{
    Campaign, DoneDoc, Grant, GrantedDoc, HeldDoc, KeepAlive, Name, NameDoc, QueuedDoc, Release,
    RenewedDoc, Revoke, Watch, Withdraw,
};
use quorate_control::protocol::cluster::{ChangeDoc, HolderDoc, TargetDoc};
use quorate_control::protocol::{Blob, Code, Failure, Reply};
use quorate_control::session::{REPLY_GRACE, Session, ended, no_reply};
use quorate_core::client::{Call, Response};
use quorate_core::cluster::{self, ClientRequest, Error, Reach, WatchUpdate};
use quorate_core::machine::NodeId;
use quorate_core::registry::{self, Change, Command, Holder, Refusal, SteppingDown, Target};
use quorate_runtime_tokio::task;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Timeout for a request whose result the caller needs.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a best-effort request, and the minimum timeout when little time is left.
pub(super) const BEST_EFFORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before retrying a failed request.
pub(super) const RETRY: Duration = Duration::from_millis(100);

/// The calls in flight of one candidate. Dropping it cancels them.
#[derive(Debug)]
pub(super) struct Calls {
    data: PathBuf,
    requests: JoinSet<(u64, NodeConnection, Result<registry::Reply, Failure>)>,
    /// The connection of the last request, which the next one reuses.
    idle: Option<NodeConnection>,
    /// The updates of the candidate's only watch, and its task.
    watch: Option<(mpsc::Receiver<Response>, JoinSet<()>)>,
    failure: Option<Failure>,
}

impl Calls {
    pub(super) fn new(data: &Path) -> Calls {
        let (data, requests) = (data.to_owned(), JoinSet::new());
        Calls { data, requests, idle: None, watch: None, failure: None }
    }

    pub(super) fn perform(&mut self, call: Call) {
        match call {
            Call::Ask(asked) => {
                let (ticket, request) = (asked.ticket, to_request(asked));
                let mut line = self.idle.take().unwrap_or_else(|| NodeConnection::new(&self.data));
                self.requests.spawn(task::boxed(async move {
                    let answer = line.exchange(request).await;
                    (ticket, line, answer.and_then(|reply| to_reply(&reply)))
                }));
            }
            Call::Watch { watch, target: Target::Name(name), .. } => {
                let ((sender, updates), mut task) = (mpsc::channel(1), JoinSet::new());
                let (data, name) = (self.data.clone(), Blob(name.to_vec()));
                task.spawn(task::boxed(HolderWatch { data, name, watch, sender }.run()));
                self.watch = Some((updates, task));
            }
            Call::Watch { .. } => unreachable!("a candidate watches only its lock"),
            Call::Unwatch(_) => self.watch = None,
        }
    }

    /// Returns the next response. Cancel safe.
    pub(super) async fn next(&mut self) -> Response {
        let update = async { self.watch.as_mut()?.0.recv().await };
        let (ticket, line, answer) = tokio::select! {
            biased;
            Some(update) = update => return update,
            Some(done) = self.requests.join_next() => done.expect("a request does not panic"),
            else => std::future::pending().await,
        };
        self.idle = Some(line);
        // A candidate needs to know only whether its lease or grant is gone.
        let answer = answer.map_err(|failure| match self.failure.insert(failure).code {
            Code::NotFound => Error::Refused(Refusal::UnknownLease),
            _ => Error::Unknown(Reach::default()),
        });
        Response::Answer(ticket, answer)
    }

    /// Takes the failure of the last request that failed, as the node reported it.
    pub(super) fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }
}

/// Returns the current holder of the lock `name`.
pub(super) async fn holder(data: &Path, name: Blob) -> Result<Option<HolderDoc>, Failure> {
    Ok(NodeConnection::new(data).ask(Name { name }, BEST_EFFORT_TIMEOUT).await?.holder)
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Translates a candidate's request.
fn to_request(asked: ClientRequest) -> Request {
    let limit = Duration::from_millis(asked.timeout_ms);
    let command = match asked.request {
        cluster::Request::KeepAlive { lease } => {
            return Request::within(limit, KeepAlive { lease });
        }
        cluster::Request::Change(command) => command,
        other => unreachable!("a candidate whose watch never ends does not send {other:?}"),
    };
    match command {
        Command::Grant { ttl_ms, .. } => Request::within(limit, Grant { ttl_ms }),
        Command::Campaign { name, lease, priority, value } => {
            let (name, value) = (Blob(name.to_vec()), Blob(value.to_vec()));
            Request::within(limit, Campaign { name, lease, priority, value })
        }
        Command::Release { name, token } => {
            Request::within(REQUEST_TIMEOUT, Release { name: Blob(name.to_vec()), token })
        }
        Command::Withdraw { name, lease } => {
            Request::within(BEST_EFFORT_TIMEOUT, Withdraw { name: Blob(name.to_vec()), lease })
        }
        Command::Revoke { lease } => Request::within(BEST_EFFORT_TIMEOUT, Revoke { lease }),
        other => unreachable!("a candidate does not send {other:?}"),
    }
}

fn to_reply(reply: &Reply) -> Result<registry::Reply, Failure> {
    use registry::Reply as R;
    if let Some(&GrantedDoc { lease, ttl_ms }) = reply.get() {
        Ok(R::Granted { lease, ttl_ms })
    } else if let Some(RenewedDoc { ttl_ms, stepping_down }) = reply.get() {
        // The control protocol omits the revision, which a candidate does not use.
        Ok(R::Renewed { revision: 0, ttl_ms: *ttl_ms, stepping_down: stepping_down.clone() })
    } else if let Some(&HeldDoc { token }) = reply.get() {
        Ok(R::Held { token })
    } else if let Some(&QueuedDoc { revision, before, token }) = reply.get() {
        Ok(R::Queued { revision, before, token })
    } else if let Some(&DoneDoc { revision }) = reply.get() {
        Ok(R::Done { revision })
    } else {
        Err(Failure::failed(format!("unexpected reply from the node: {reply:?}")))
    }
}

/// A watch of a lock's holder that never ends. It starts, and resumes after any failure, with a
/// linearizable read, so it also survives a restart of the node and works on a witness.
struct HolderWatch {
    data: PathBuf,
    name: Blob,
    watch: u64,
    sender: mpsc::Sender<Response>,
}

impl HolderWatch {
    async fn run(self) {
        loop {
            let Err(failure) = self.follow().await;
            tracing::debug!(%failure, "cannot watch the lock's holder");
            sleep(RETRY).await;
        }
    }

    async fn follow(&self) -> Result<std::convert::Infallible, Failure> {
        let mut line = NodeConnection::new(&self.data);
        let read = line.ask(Name { name: self.name.clone() }, REQUEST_TIMEOUT).await;
        if read.as_ref().is_err_and(|failure| failure.code == Code::NotFound) {
            self.report(0, None).await;
        }
        let NameDoc { revision, holder, .. } = read?;
        self.report(revision, holder).await;
        let (target, from) = (TargetDoc::Name(self.name.clone()), Some(revision + 1));
        let session = line.send(Request::within(REQUEST_TIMEOUT, Watch { target, from })).await?;
        while let Some(reply) = session.next().await? {
            if let Some(ChangeDoc::Name { revision, holder, .. }) = reply.take() {
                self.report(revision, holder).await;
            }
        }
        Err(ended())
    }

    async fn report(&self, revision: u64, holder: Option<HolderDoc>) {
        // A candidate uses neither the holder's node nor the terms of a request to step down.
        let holder = holder.map(|holder| Holder {
            node: NodeId([0; 32]),
            lease: holder.lease,
            token: holder.token,
            priority: holder.priority,
            value: holder.value.0.into(),
            stepping_down: holder
                .stepping_down
                .then_some(SteppingDown { to: None, deadline_ms: 0 }),
        });
        let changes = vec![Change::Name { name: self.name.0.clone().into(), holder }];
        let update = WatchUpdate::Changed { revision, changes };
        // This fails only if the watch is being cancelled.
        let _ = self.sender.send(Response::Watched(self.watch, update)).await;
    }
}

/// A connection to the running node that is reopened whenever it breaks.
#[derive(Debug)]
pub(in crate::cli) struct NodeConnection {
    data: PathBuf,
    session: Option<Session>,
}

impl NodeConnection {
    pub(in crate::cli) fn new(data: &Path) -> NodeConnection {
        NodeConnection { data: data.to_owned(), session: None }
    }

    /// Sends an operation, and returns its last reply. Waits for at most `limit` plus a short grace
    /// period.
    pub(in crate::cli) async fn ask<O: Operation>(
        &mut self,
        operation: O,
        limit: Duration,
    ) -> Result<O::Reply, Failure> {
        self.exchange(Request::within(limit, operation)).await?.take().ok_or_else(ended)
    }

    async fn exchange(&mut self, request: Request) -> Result<Reply, Failure> {
        let limit = request.timeout();
        let answered = {
            let work = pin!(self.exchange_once(request));
            timeout(limit + REPLY_GRACE, work).await
        };
        match answered {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(failure)) => {
                if failure.code == Code::Unreachable {
                    self.session = None;
                }
                Err(failure)
            }
            Err(_) => Err(match self.session.take() {
                Some(session) => session.explained(no_reply()),
                None => no_reply(),
            }),
        }
    }

    async fn exchange_once(&mut self, request: Request) -> Result<Reply, Failure> {
        let session = self.send(request).await?;
        let mut last = None;
        while let Some(reply) = session.next().await? {
            last = Some(reply);
        }
        last.ok_or_else(ended)
    }

    async fn send(&mut self, request: Request) -> Result<&mut Session, Failure> {
        let session = match self.session.take() {
            Some(session) => session,
            None => Session::open(&self.data, true).await?,
        };
        let session = self.session.insert(session);
        session.ask(request).await?;
        Ok(session)
    }
}
