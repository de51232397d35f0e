//! What all calls share: the node, its copy of the registry, and the watches.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_control::access::Authenticator;
use quorate_control::cluster::incomplete;
use quorate_control::date::now_ms;
use quorate_control::handles::NodeHandles;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_etcd_admin::condition::{Alarm, Condition, Effect};
use quorate_etcd_admin::logins::Logins;
use quorate_etcd_admin::members::{Members, Stage};
use quorate_etcd_admin::users::Users;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, ClusterView, Read, Refusal, RegistrySnapshot, Replica, kv,
};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::errors::{self, status};
use crate::metrics::Metrics;
use crate::options::Options;
use crate::proto::{HeaderResponse, ResponseHeader};
use crate::records::Cached;

/// Time after which a request fails, as in etcd. It grows with the election timeout there too.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// Time without a leader after which the calls that require one fail. An election is shorter.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);

/// Maximum size of the writes in flight, in bytes. More would overflow the link to the leader.
const MAX_WRITE_BYTES: usize = 4 << 20;

/// Maximum number of logins that this member extends at a time.
const MAX_LOGINS: usize = 1 << 16;

pub(crate) struct Backend {
    pub(crate) handles: NodeHandles,
    pub(crate) cluster: Cluster,
    pub(crate) replica: Replica,
    /// Its `urls` are never empty.
    pub(crate) options: Options,
    pub(crate) needs_tokens: bool,
    pub(crate) users: Cached<Users>,
    pub(crate) members: Cached<Members>,
    pub(crate) condition: Cached<Condition>,
    pub(crate) metrics: Arc<Metrics>,
    /// Whether clients' connections are accepted and kept.
    pub(crate) is_open: watch::Sender<bool>,
    /// Whether this member is about to be removed.
    pub(crate) is_leaving: watch::Sender<bool>,
    /// Whether this run of the node has written its entry in the table of members.
    pub(crate) has_published: AtomicBool,
    pub(crate) authenticator: Authenticator,
    pub(crate) is_leaderless: watch::Sender<bool>,
    /// Cancelled when the listener closes.
    pub(crate) stop: CancellationToken,
    /// Whether the registry has been current since the node started, which it does from a snapshot.
    has_caught_up: AtomicBool,
    pub(crate) view: watch::Receiver<ClusterView>,
    /// The epoch of the last leader. A candidate's higher one would make other members seem stale.
    term: AtomicU64,
    writes: Semaphore,
    hub: Mutex<Hub>,
    logins: Mutex<Logins>,
}

#[derive(Default)]
struct Hub {
    watches: kv::Watches,
    /// The open streams. One that is missing has lost its watches.
    streams: SortedMap<u64, Arc<Notify>>,
    last_stream: u64,
}

/// An ordered stream of the updates of some watches. Dropping it ends them.
pub(crate) struct Subscription {
    backend: Arc<Backend>,
    stream: u64,
    woken: Arc<Notify>,
}

/// Returns the number by which etcd clients know a node or a cluster. It is never 0.
pub(crate) fn short_id(id: &[u8]) -> u64 {
    id.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes)).max(1)
}

impl Backend {
    pub(crate) async fn new(
        handles: NodeHandles,
        options: Options,
    ) -> Result<Arc<Backend>, ClusterError> {
        let cluster = handles.node.cluster().with_adaptive_timeout(REQUEST_TIMEOUT);
        let idle_ms = if options.login_lifetime.is_some() { 0 } else { options.login_ms() };
        Ok(Arc::new(Backend {
            replica: cluster.replica().await?,
            view: cluster.life().await?,
            needs_tokens: options.needs_tokens.unwrap_or(options.tls.authorities.is_none()),
            users: Cached::default(),
            members: Cached::default(),
            condition: Cached::default(),
            metrics: Metrics::new(),
            is_open: watch::Sender::new(options.peer.is_none()),
            is_leaving: watch::Sender::new(false),
            has_published: AtomicBool::new(false),
            options,
            authenticator: Authenticator::new(handles.node.clone(), handles.apps.clone()),
            is_leaderless: watch::Sender::new(false),
            stop: CancellationToken::new(),
            has_caught_up: AtomicBool::new(false),
            term: AtomicU64::new(1),
            writes: Semaphore::new(MAX_WRITE_BYTES),
            hub: Mutex::default(),
            logins: Mutex::new(Logins::new(idle_ms, MAX_LOGINS)),
            handles,
            cluster,
        }))
    }

    pub(crate) fn me(&self) -> NodeId {
        self.handles.node.id()
    }

    /// Returns the id by which etcd clients know a node.
    pub(crate) fn member_id(&self, node: NodeId) -> u64 {
        self.members.last().of(node).map_or_else(|| short_id(&node.0), |member| member.id)
    }

    /// Waits until clients should go to another member.
    pub(crate) async fn closed(&self) {
        let mut is_open = self.is_open.subscribe();
        self.stop.run_until_cancelled(is_open.wait_for(|it| !*it)).await;
    }

    pub(crate) fn lacks_leader(&self) -> bool {
        self.view.borrow().leader.is_none()
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Relaxed)
    }

    /// Returns the consistency for a read that should be current, and must work without a quorum.
    pub(crate) fn best_read(&self) -> Read {
        if self.lacks_leader() { Read::Local } else { Read::Linearizable }
    }

    /// Returns the response to a change of a record, once this member's calls see that change.
    pub(crate) async fn changed(&self) -> Result<HeaderResponse, Status> {
        let revision = self.read(Read::Linearizable).await?.revision();
        Ok(HeaderResponse { header: Some(self.header(revision)) })
    }

    /// Fails while the disk hangs. Reads do not show that, because unlike etcd's they need no disk.
    pub(crate) async fn check_disk(&self) -> Result<(), Status> {
        quorate_control::stores::check_disk(&self.handles).await.map_err(|why| {
            tracing::warn!("{why}");
            Status::unavailable(format!("quorate: {}", why.message))
        })
    }

    /// Refuses clients while the registry lacks keys.
    pub(crate) fn check_loaded(&self, state: &RegistrySnapshot) -> Result<(), Status> {
        // This also brings the alarms up to date.
        self.condition.get(state)?;
        match incomplete::of_snapshot(state).filter(|it| it.lacks_keys()) {
            Some(why) => Err(Status::unavailable(format!("quorate: {why}"))),
            None => Ok(()),
        }
    }

    /// Returns the name of the user whose valid login token this is, and extends the login.
    pub(crate) fn bearer<'a>(&self, users: &'a Users, token: &str) -> Option<&'a str> {
        let login = users.login(token)?;
        let mut logins = self.logins.lock().unwrap_or_else(PoisonError::into_inner);
        logins.admit(&login, now_ms()).then_some(login.name)
    }

    /// Checks the alarms as they were when the call was admitted, or later.
    pub(crate) fn check_alarms(&self, effect: Effect) -> Result<(), Status> {
        match self.condition.last().refuses(effect) {
            None => Ok(()),
            Some(Alarm::NoSpace) => Err(status(kv::Error::Refused(Refusal::Full))),
            Some(_) => Err(Status::data_loss("etcdserver: corrupt cluster")),
        }
    }

    pub(crate) fn header(&self, revision: u64) -> ResponseHeader {
        let ClusterView { cluster, leader, .. } = *self.view.borrow();
        let term = leader.map_or(0, |ballot| ballot.number);
        ResponseHeader {
            cluster_id: cluster.map_or(1, |id| short_id(&id.0)),
            member_id: self.member_id(self.me()),
            revision: revision.cast_signed(),
            raft_term: self.term.fetch_max(term, Ordering::Relaxed).max(term),
        }
    }

    /// Returns a header with this node's revision.
    pub(crate) fn local_header(&self) -> ResponseHeader {
        self.header(self.replica.current().map_or(0, |state| state.revision()))
    }

    /// The first read needs a quorum, so that a restart does not take clients back in time.
    pub(crate) async fn read(&self, read: Read) -> Result<Arc<RegistrySnapshot>, Status> {
        if self.has_caught_up() {
            return self.replica.read(read).await.map_err(status);
        }
        let state = Box::pin(self.replica.read(Read::Linearizable)).await.map_err(status)?;
        self.has_caught_up.store(true, Ordering::Relaxed);
        Ok(state)
    }

    /// Catches up without waiting for a client, so that local reads work if the quorum is lost later.
    pub(crate) async fn catch_up(&self) {
        if !self.has_caught_up() && !self.lacks_leader() {
            let is_current = self.replica.read_at_any_level(Read::Linearizable).await.is_ok();
            self.has_caught_up.fetch_or(is_current, Ordering::Relaxed);
        }
    }

    /// Executes a command once. An unknown outcome is reported, never retried.
    pub(crate) async fn execute(&self, command: kv::Command) -> Result<kv::Reply, Status> {
        let grows = match &command {
            kv::Command::Txn(txn) => txn.ops().any(|op| matches!(op, kv::Op::Put(_))),
            other => matches!(other, kv::Command::Grant { .. }),
        };
        self.check_alarms(if grows { Effect::NeedsSpace } else { Effect::NeedsNoSpace })?;
        if grows && self.handles.node.check_disk_space().is_err() {
            return Err(status(kv::Error::Refused(Refusal::Full)));
        }

        let bytes = command.bytes().min(MAX_WRITE_BYTES) as u32;
        let _permit = match self.writes.try_acquire_many(bytes) {
            Ok(permit) => permit,
            Err(_) => match timeout(REQUEST_TIMEOUT, self.writes.acquire_many(bytes)).await {
                Ok(Ok(permit)) => permit,
                _ => return Err(status(ClusterError::TimedOut)),
            },
        };
        self.cluster.execute(command).await.map_err(status)
    }

    fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Brings the watches up to this node's revision, and wakes the streams that have updates.
    fn dispatch(&self) -> MutexGuard<'_, Hub> {
        let mut hub = self.hub();
        match self.replica.current().filter(|state| state.revision() >= hub.watches.revision()) {
            Some(state) => {
                let woken = hub.watches.advance(state.registry());
                woken
                    .iter()
                    .filter_map(|stream| hub.streams.get(stream))
                    .for_each(|it| it.notify_one());
            }
            // This node has left its cluster, or has halted.
            None => {
                hub.watches = kv::Watches::default();
                std::mem::take(&mut hub.streams).values().for_each(|it| it.notify_one());
            }
        }
        hub
    }

    /// Serves the watches, and follows the table of members, until the node stops.
    pub(crate) async fn follow_registry(self: Arc<Backend>) {
        let mut replica = self.replica.clone();
        while replica.changed().await.is_ok() {
            drop(self.dispatch());
            // A table that cannot be read is reported by the calls that need it.
            if let Some(Ok(members)) = replica.current().map(|state| self.members.get(&state)) {
                let is_leaving = members.of(self.me()).is_some_and(|it| it.stage == Stage::Leaving);
                self.is_leaving
                    .send_if_modified(|was| std::mem::replace(was, is_leaving) != is_leaving);
            }
        }
    }

    /// Keeps `is_leaderless` up to date until the node stops.
    pub(crate) async fn follow_leader(self: Arc<Backend>) {
        let mut view = self.view.clone();
        while view.wait_for(|it| it.leader.is_none() && it.cluster.is_some()).await.is_ok() {
            if timeout(LEADER_PATIENCE, view.wait_for(|it| it.leader.is_some())).await.is_err() {
                self.is_leaderless.send_replace(true);
                drop(view.wait_for(|it| it.leader.is_some() || it.cluster.is_none()).await);
                self.is_leaderless.send_replace(false);
            }
        }
    }

    pub(crate) fn subscribe(self: &Arc<Backend>) -> Subscription {
        let (mut hub, woken) = (self.dispatch(), Arc::<Notify>::default());
        hub.last_stream += 1;
        let stream = hub.last_stream;
        hub.streams.insert(stream, Arc::clone(&woken));
        Subscription { backend: Arc::clone(self), stream, woken }
    }
}

impl Subscription {
    /// Runs `change` on the watches, which are up to date, with this stream's number.
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut kv::Watches, u64) -> T) -> T {
        let watches = &mut self.backend.dispatch().watches;
        let result = change(watches, self.stream);
        self.backend.handles.etcd.watches.store(watches.count() as u64, Ordering::Relaxed);
        result
    }

    /// Waits for the next update. Cancel safe.
    pub(crate) async fn next(&self) -> Result<kv::Update, Status> {
        loop {
            let update = {
                let mut hub = self.backend.hub();
                hub.streams.contains_key(&self.stream).then(|| hub.watches.next(self.stream))
            };
            match update.ok_or_else(errors::stopped)? {
                Some(kv::Update::Events { events, .. }) if events.is_empty() => {
                    tokio::task::yield_now().await;
                }
                Some(update) => return Ok(update),
                None => self.woken.notified().await,
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.with(kv::Watches::close);
        self.backend.hub().streams.remove(&self.stream);
    }
}
