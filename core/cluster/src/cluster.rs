//! A cluster: a few nodes of a mesh that replicate a registry by consensus. Any member accepts
//! client requests.
//!
//! The [log] elects the leader and orders commands, and the [registry](crate::registry) applies
//! them. This state machine connects the two and answers clients.
//!
//! **Requests.** A client sends a request to its local node, which always answers by the request's
//! deadline. A node that is not the leader forwards the request to the leader, over at most one
//! hop. The leader proposes the request and answers once it has applied the entry. The forwarding
//! node applies the same log and recognizes its request by its [`Origin`](crate::registry::Origin),
//! so if the leader dies after the commit, the forwarding node answers from its own registry. If an
//! entry with a *higher* ballot is committed first, the request can never commit: ballots never
//! decrease along the log, and the request was valid for the old ballot only. The node then retries
//! it under the new ballot. While the outcome is unknown, the node resends the request to the same
//! leader with the same serial number, and the leader executes it at most once. The answer is
//! [`Error::Unknown`] only if the outcome is still unknown at the deadline.
//!
//! **Reads.** A linearizable read must reflect every write that was acknowledged before it. The
//! leader either confirms its leadership with a quorum (Raft's ReadIndex, §6.4 of Ongaro's
//! dissertation: "if the leader has not yet marked an entry from its current term committed, it
//! waits until it has done so") or relies on its leader lease. Neither writes to disk. A client may
//! also request a local, possibly stale read.
//!
//! **The log clock.** Lease expiry must not depend on which node's clock measures it. Every
//! proposal therefore carries the log clock as computed by the leader: its value when the leader
//! applied its first entry, plus the leader's monotonic time since then. The log clock never goes
//! backwards, runs no faster than the leader's clock, and pauses while there is no leader. A leader
//! change thus neither resets a lease's TTL, as it does in etcd (#9395), nor shortens it. While
//! leases exist, the leader proposes a *beat* entry every [`BEAT_MS`], and another when the
//! earliest lease expires. A beat carries all renewals received since the previous one, so a
//! renewal needs no write of its own. The holder of a lease tracks it on its own clock and stops
//! earlier: see [`Guard`].
//!
//! **Membership.** A cluster starts with one node, which generates a random cluster id. Every
//! message carries that id, and nodes of other clusters ignore the message. The leader sends the
//! log to a newly added node, the node replies that it is in no cluster, and the leader sends it
//! the index at which it joined. A new voter starts as a learner, and the current leader promotes
//! it once it has caught up. Membership changes one step at a time. When a removed node contacts a
//! member that knows of the removal, that member notifies it. The notification counts only if its
//! index is not older than the node's join index.
//!
//! **Watches** are local to each node. A watch reads the history of the local registry revision by
//! revision, and waits at its end. A slow watcher costs only a cursor.
//!
//! **Persistence.** The journal holds the log's records, interleaved with records that identify
//! their cluster. A snapshot record contains all durable state of the log, and the cluster's
//! identity is written again after it, so everything before the last snapshot can be deleted. The
//! host encodes the snapshot's state outside the state machine. From feature level 3 the record only
//! lists [`files`].
//!
//! Submodules: `requests` tracks the requests of local clients; `leading` executes requests on the
//! leader; `applying` applies committed entries; `members` handles membership; `suspension` suspends a
//! node whose journal may have been rolled back; `recovery` recovers a cluster from permanent
//! quorum loss; `backup` exports the registry and creates a cluster from an export; `upgrade`
//! manages the cluster-wide feature level; `peers` detects diverged clusters; `repair` replaces
//! damaged records and files.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};

use crate::log::{self, Ballot, Log, Members, Timing};
use crate::registry::{Executed, Level, Registry};

mod applying;
mod backup;
mod dedup;
pub mod files;
mod former_clusters;
mod guard;
mod leading;
mod leak_check;
mod log_effects;
mod members;
mod message;
mod peers;
mod proposals;
mod recovery;
mod repair;
mod report;
mod requests;
mod status;
mod suspension;
#[cfg(test)]
mod tests;
mod upgrade;
mod watches;

use applying::Compacting;
pub use backup::{InvalidState, MAX_REVISION, first_revision_after_restore, short_first_revision};
use dedup::Deduplicator;
pub(crate) use guard::renewal_due;
pub use guard::{Guard, Loss};
use leading::Leading;
use log_effects::LogEffects;
pub use message::{
    Answer, Body, ClientRequest, ClusterId, Command, Error, Event, FormerSeat, Forwarded, Halt,
    Health, InitialState, MemberRole, Message, Reach, Read, Record, Request, Seal, State, WatchEnd,
    WatchUpdate,
};
pub use peers::ForeignPeer;
use proposals::PendingProposal;
pub use recovery::{GENERATION, LOST_AFTER_MS};
use repair::Resilience;
pub use report::{Condition, Counters, LocalState, MemberStatus, Role, Status, SuspensionState};
use requests::Requests;
use suspension::Suspension;
pub use upgrade::Levels;
use watches::Watches;

/// Maximum timeout of a request, in milliseconds.
pub const MAX_TIMEOUT_MS: u64 = 60 * 60 * 1_000;
/// Maximum number of unanswered requests from this node's clients.
pub const MAX_PENDING: usize = 1 << 14;
quorate_machine::limit!(pub MAX_PENDING: usize, 8..=64);
/// Maximum number of reads, lease renewals and membership changes that may wait at the leader.
/// These requests have no log entry of their own.
pub const MAX_WAITING: usize = 1 << 14;
quorate_machine::limit!(pub MAX_WAITING: usize, 4..=64);
/// Maximum size of a request, in bytes.
pub const MAX_REQUEST_BYTES: usize = 1 << 20;
/// Maximum size of a request from feature level 3, in bytes.
pub const MAX_LEVEL_3_REQUEST_BYTES: usize = 3 << 20;
/// Maximum number of watches on a node.
pub const MAX_WATCHES: usize = 1_024;
quorate_machine::limit!(pub MAX_WATCHES: usize, 16..=64);
/// Maximum number of former clusters that a node remembers, in addition to the most recent one.
pub const MAX_FORMER: usize = 256;
quorate_machine::limit!(pub MAX_FORMER: usize, 2..=8);
/// Maximum number of unacknowledged updates in flight to a watcher.
pub const WINDOW: usize = 256;
quorate_machine::limit!(pub WINDOW: usize, 1..=16);
/// Maximum number of entries by which a learner may lag and still be promoted to voter.
pub const CAUGHT_UP: u64 = 64;
quorate_machine::limit!(pub CAUGHT_UP: u64, 4..=32);
/// Maximum interval between entries that advance the log clock while leases exist, in milliseconds.
pub const BEAT_MS: u64 = 500;
/// Maximum time for which a lease renewal waits to be batched with others, in milliseconds.
pub const COLLECT_MS: u64 = 20;
/// Delay before retrying a request that was definitely not proposed, in milliseconds. A leader
/// change ends the delay early.
pub const RETRY_MS: u64 = 50;
/// Initial delay before an unanswered request is resent to the leader, in milliseconds. The delay
/// doubles with each resend.
pub const REPEAT_MS: u64 = 500;
/// Number of election timeouts without a reply after which a member is considered unreachable.
pub const SILENT_TIMEOUTS: u64 = 3;
/// Interval at which a member without a leader checks with its peers that it is still a member, in
/// milliseconds.
pub const HELLO_MS: u64 = 5_000;

/// Total size of log entries, in bytes, that triggers compaction even if there are fewer than
/// [`Config::compact_entries`].
pub const COMPACT_BYTES: u64 = 64 << 20;
quorate_machine::limit!(pub COMPACT_BYTES: u64, 2_048..=32_768);
/// Maximum total size of the entries retained after a snapshot, in bytes, regardless of
/// [`Config::keep_entries`].
pub const KEEP_BYTES: u64 = 16 << 20;
quorate_machine::limit!(pub KEEP_BYTES: u64, 64..=1_024);

/// Configuration of a cluster node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Config {
    /// Election timing.
    pub timing: Timing,
    /// Election priority. A node with a higher priority campaigns earlier.
    pub priority: u8,
    /// Number of entries after which the log is compacted into a snapshot. [`COMPACT_BYTES`] of
    /// entries also trigger compaction. In both cases the entries must be at least half the size of
    /// the state, or number sixteen times this value.
    ///
    /// Encoding a snapshot takes a few milliseconds per megabyte of state, outside the state
    /// machine ([`Event::Encode`]). The node itself must still copy the bytes into a record, which
    /// took half to two thirds as long (measured at 29, 71 and 251 MB). All members do this at
    /// about the same time, so compaction should be rare.
    pub compact_entries: u64,
    /// Number of entries retained after a snapshot, so that slightly lagging followers can catch up
    /// from the log.
    pub keep_entries: u64,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            timing: Timing::default(),
            priority: 0,
            compact_entries: 131_072,
            keep_entries: 4_096,
        }
    }
}

/// The cluster state machine of one node. See the [module](self).
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Cluster {
    config: Config,
    /// This node's id. Set on start.
    me: NodeId,
    started: bool,
    /// The id of this node's cluster, or `None` if it is in no cluster.
    id: Option<ClusterId>,
    /// Request id of the command that created the cluster. It is answered when this node leads,
    /// and has raised the feature level.
    init_request: Option<u64>,
    /// The log index at which this node became a member.
    since: u64,
    left: Option<former_clusters::Left>,
    /// This node's memberships in clusters that it left before the most recent one, oldest first.
    former: Vec<FormerSeat>,
    /// Set if this node cannot apply the log. A halted node does not participate in consensus.
    halted: Option<Halt>,
    /// The highest feature level that this node supports.
    supported: Level,
    /// Whether this node, as the leader, raises the level once every member supports a higher one.
    rises: bool,
    /// The number of the cluster's feature level. After a restart it is known before the registry has caught up.
    level: u8,
    /// The highest level that each linked peer supports.
    peer_levels: SortedMap<NodeId, u8>,
    /// The same for members whose link has closed, as it was then.
    last_levels: SortedMap<NodeId, u8>,
    /// The cluster that each linked peer last claimed to be in.
    peer_clusters: SortedMap<NodeId, ClusterId>,
    /// Whether this node tells its peers when it joins or leaves a cluster.
    announces: bool,
    /// Set while this node is suspended because its journal may have been rolled back.
    suspension: Option<Suspension>,
    resilience: Resilience,
    log: Log,
    registry: Registry,
    /// The committed membership, with the index at which it took effect.
    members: (u64, Members),
    /// The log index at which this node was removed, if that happened after it joined.
    removed_at: Option<u64>,
    /// The previous cluster and this node's join index in it, while the journal shows that a
    /// recovery from quorum loss has started but not completed.
    recovering: Option<(ClusterId, u64)>,
    /// Members that have been removed from the mesh.
    expelled: BTreeSet<NodeId>,
    /// The ballot of the last entry applied.
    applied: Ballot,
    /// Entries proposed by this node and not yet applied, by log index.
    proposals: SortedMap<u64, PendingProposal>,
    /// The snapshot in progress.
    compacting: Option<Compacting>,
    /// Set if the host stores snapshots in files.
    files: Option<files::SnapshotFiles>,
    /// Whether the host wants [`Event::Applied`], and the revision of the last one.
    publishes: bool,
    published: Option<u64>,
    /// Total size of the entries since the last snapshot, in bytes.
    bytes: u64,
    leading: Option<Leading>,
    requests: Requests,
    served: Deduplicator,
    watches: Watches,
    /// Connected peers, each with the time of its last message.
    links: SortedMap<NodeId, Time>,
    /// When this node next checks with its peers that it is still a member.
    hello_at: Option<Time>,
    /// The ballot of the leader that was last reported to the host. `led_since` is when it last
    /// changed.
    reported_leader: Option<Ballot>,
    led_since: Time,
    /// The time of the last step. `moved` is whether that step applied an entry.
    now: Time,
    moved: bool,
    reported_health: Health,
    last_request_id: u64,
    counters: Counters,
    /// See [`Cluster::duplicate_requests`].
    duplicate_requests: u64,
    /// See [`Cluster::deduplication_lookups`].
    deduplication_lookups: u64,
}

/// Context and buffers for handling one input.
struct Step<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Cluster>,
    bus: VecDeque<log::Event>,
    /// Answers to send at the end of the step, batched by destination. `forwards` does the same for
    /// requests.
    answers: SortedMap<(NodeId, u64, Ballot), Vec<Answer>>,
    forwards: SortedMap<(NodeId, Ballot), Vec<Forwarded>>,
    /// Set once a membership change has been submitted to the log in this step, so that a rejected
    /// change is not retried until a later step.
    change_submitted: bool,
    /// The results of local clients' level 3 commands, each with its ticket and revision.
    executed: Vec<(u64, u64, Executed)>,
}

impl Step<'_> {
    /// Emits an event without waiting for the local fsync. The event must depend only on state that
    /// is durable on a quorum, or on no durable state.
    fn emit_now(&mut self, event: Event) {
        self.fx.emit_now(event);
    }
}

impl Cluster {
    /// Creates a node that is in no cluster.
    #[must_use]
    pub fn new(config: Config) -> Cluster {
        Cluster {
            config,
            me: NodeId([0; 32]),
            started: false,
            id: None,
            init_request: None,
            since: 0,
            left: None,
            former: Vec::new(),
            halted: None,
            supported: Level::LATEST,
            rises: true,
            level: Level::V1.number(),
            peer_levels: SortedMap::new(),
            last_levels: SortedMap::new(),
            peer_clusters: SortedMap::new(),
            announces: false,
            suspension: None,
            resilience: Resilience::default(),
            log: Log::new(config.timing, config.priority),
            registry: Registry::default(),
            members: (0, Members::default()),
            removed_at: None,
            recovering: None,
            expelled: BTreeSet::new(),
            applied: Ballot::ZERO,
            proposals: SortedMap::new(),
            compacting: None,
            files: None,
            publishes: false,
            published: None,
            bytes: 0,
            leading: None,
            requests: Requests::default(),
            served: Deduplicator::default(),
            watches: Watches::default(),
            links: SortedMap::new(),
            hello_at: None,
            reported_leader: None,
            led_since: Time::ZERO,
            now: Time::ZERO,
            moved: false,
            reported_health: Health::Outside,
            last_request_id: 0,
            counters: Counters::default(),
            duplicate_requests: 0,
            deduplication_lookups: 0,
        }
    }

    /// Returns the id of this node's cluster, if any.
    #[must_use]
    pub fn id(&self) -> Option<ClusterId> {
        self.id
    }

    /// Returns the registry as applied on this node.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Returns the underlying consensus log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Returns this node's ballot if it is the leader at `now`.
    #[must_use]
    pub fn leads(&self, now: Time) -> Option<Ballot> {
        self.log.leads(now).filter(|_| self.halted.is_none())
    }

    /// Why this node has halted, if it has.
    #[must_use]
    pub fn halted(&self) -> Option<Halt> {
        self.halted
    }

    fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }

    fn on_command(&mut self, step: &mut Step<'_>, command: Command) {
        match command {
            Command::Init { ticket } | Command::Restore { ticket, .. }
                if self.halted == Some(Halt::Journal) =>
            {
                step.emit_now(Event::Answer { ticket, result: Err(Error::Halted) });
            }
            Command::Init { ticket } => self.init(step, ticket),
            Command::Ask(requests) => {
                requests.into_iter().for_each(|requests| self.on_client_request(step, requests));
            }
            Command::Watch { watch, target, from } => self.watch(step, watch, target, from),
            Command::Taken { watch, count } => self.watches.taken(watch, count),
            Command::Unwatch(watch) => self.watches.end(watch),
            Command::Encoded { ticket, data } => self.on_encoded(step, ticket, data),
            Command::StandAside => self.suspend(step),
            Command::TakePart => self.take_part(step),
            Command::Expel(members) => self.expelled = members,
            Command::Recover { ticket, without } => self.recover(step, ticket, &without),
            Command::Restore { ticket, state } => self.create_from_backup(step, ticket, state),
            Command::PeerLevel { peer, level } => drop(self.peer_levels.insert(peer, level)),
            Command::FileJobDone(done) => self.on_file_job_done(step, *done),
            Command::Publish => (self.publishes, self.published) = (true, None),
            Command::BoundTiming(bounds) => {
                self.resilience.bounds = self.resilience.bounds.and(Some(bounds));
            }
            Command::RewriteJournal => self.rewrite_journal(step),
            Command::RewriteSnapshot(name) => self.on_file_damaged(name),
        }
    }

    fn on_message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let Message { cluster, body } = message;
        if self.id != Some(cluster) {
            return self.on_foreign_message(step, from, cluster, &body);
        }
        if let Some(leading) = &mut self.leading {
            leading.confirm_join_check(from);
        }
        match body {
            Body::Log(log::Message::Chunk { ballot, piece }) if piece.offset == 0 => {
                self.on_first_chunk(step, from, ballot, *piece);
            }
            Body::Files(message) => self.on_file_message(step, from, message),
            // The leader sends them again, as after any loss.
            Body::Log(log::Message::Append { entries, .. })
                if !entries.is_empty() && self.is_log_full() => {}
            Body::Log(message) => {
                let campaigns =
                    matches!(message, log::Message::Ask { .. } | log::Message::Prepare { .. });
                self.before_log_message(step, from, &message);
                self.drive_log(step, Input::Message { from, message });
                if campaigns {
                    self.notify_if_removed(step, from);
                }
            }
            Body::Requests { life, ballot, requests } => {
                self.on_forwarded_requests(step, from, life, ballot, requests);
            }
            Body::Answers { life, ballot, answers } => self.on_answers(step, life, ballot, answers),
            Body::Stranger => self.on_stranger(step, from),
            Body::Hello => self.notify_if_removed(step, from),
            Body::Removed { at } if self.trusts_membership_from(&from) => self.on_removed(step, at),
            Body::Elsewhere => self.on_elsewhere(step, from),
            // This node has been removed from the cluster but has not learned of it yet.
            Body::Call => self.send_hello(step, from),
            Body::Removed { .. } | Body::Join { .. } => {}
        }
    }

    fn on_log_event(&mut self, step: &mut Step<'_>, event: log::Event) {
        match event {
            _ if self.halted.is_some() => {}
            log::Event::Leading(ballot) => self.begin_to_lead(step, ballot),
            log::Event::Stopped(ballot) => self.stop_leading(step, ballot),
            // The outcome of a leadership transfer shows in which node leads next.
            log::Event::Following(_) | log::Event::Transferred { .. } => {}
            log::Event::Proposed { ticket, first } => self.on_proposed(ticket, first),
            log::Event::Readable { ticket, index } => self.on_readable(ticket, index),
            log::Event::Refused { ticket, refusal } => self.on_refused(step, ticket, refusal),
            log::Event::Committed { from, entries } => self.on_committed(step, from, &entries),
            log::Event::Restore(snapshot) => self.on_snapshot(step, *snapshot),
        }
    }

    /// Passes an input to the consensus log. The log's events are queued on the step's bus.
    fn drive_log(&mut self, step: &mut Step<'_>, input: Input<Log>) {
        let (Some(cluster), None) = (self.id, self.halted) else { return };
        let base = self.log.base().index;
        self.log.set_forgotten(self.forgotten());
        self.log.set_announces_commits(self.level >= Level::V3.number());
        self.resilience.bounds.into_iter().for_each(|bounds| self.log.adapt(bounds));
        let was_repairing = self.log.repair().is_some();
        let mut within = LogEffects {
            cluster,
            me: step.cx.me,
            extended: &self.resilience.peers,
            fx: &mut *step.fx,
            bus: &mut step.bus,
        };
        self.log.handle(step.cx, input, &mut within);
        self.resilience.repairs += u64::from(was_repairing && self.log.repair().is_none());
        if self.log.base().index > base {
            self.write_after_snapshot(step);
        }
    }

    /// Processes the step's queued events and follow-up work until none remain.
    fn finish_step(&mut self, step: &mut Step<'_>) {
        loop {
            while let Some(event) = step.bus.pop_front() {
                self.on_log_event(step, event);
            }
            self.lead(step);
            self.route_idle(step);
            self.flush(step);
            self.announce_to_waiters(step);
            if step.bus.is_empty() {
                break;
            }
        }
        self.leave_if_removed(step);
        self.compact_if_due(step);
        self.delete_unused_files(step);
        self.publish(step);
        self.observe(step);
        self.send_batches(step);
        self.pump(step);
    }

    /// Sends the commit index along with the answers: a member's client is served from its own copy.
    fn announce_to_waiters(&mut self, step: &mut Step<'_>) {
        let mut is_due = false;
        for (node, ..) in step.answers.keys() {
            is_due |= self.log.note_waiter(*node);
        }
        if is_due {
            self.drive_log(step, Input::Tick);
        }
    }

    /// Sends the step's answers and forwarded requests, batched by destination.
    fn send_batches(&mut self, step: &mut Step<'_>) {
        let Some(cluster) = self.id else { return };
        for ((to, life, ballot), answers) in core::mem::take(&mut step.answers) {
            for answers in requests::batches(answers, requests::answer_bytes) {
                let body = Body::Answers { life, ballot, answers };
                step.fx.send_now(to, Message { cluster, body });
            }
        }
        let life = self.requests.life();
        for ((to, ballot), requests) in core::mem::take(&mut step.forwards) {
            let bytes = |forwarded: &Forwarded| requests::request_bytes(&forwarded.request);
            for requests in requests::batches(requests, bytes) {
                let body = Body::Requests { life, ballot, requests };
                step.fx.send_now(to, Message { cluster, body });
            }
        }
    }

    fn tick(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        if self.id.is_some() && self.log.deadline().is_some_and(|at| at <= now) {
            self.drive_log(step, Input::Tick);
        }
        self.time_out(step);
        if self.hello_at.is_some_and(|at| at <= now) {
            self.hello_at = Some(now.after_ms(HELLO_MS));
            self.broadcast_hello(step);
        }
    }
}

impl Cluster {
    /// Asserts the registry's invariants, if the last step changed it. This visits every key.
    pub fn check_registry(&self) {
        if self.moved {
            self.registry.check();
        }
    }
}

impl Machine for Cluster {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        match record {
            Record::Log(record) => self.restore_log(record),
            Record::Joined { cluster, since } => self.enter(cluster, since),
            Record::Left { cluster, at } => self.discard_cluster_state(cluster, at),
            Record::Former(seats) => self.former = seats,
            Record::Level(level) => self.level = self.level.max(level),
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let (bus, answers, forwards, executed) = Default::default();
        let mut step = Step { cx, fx, bus, answers, forwards, change_submitted: false, executed };
        let (index, id) = (self.registry.index(), self.id);
        self.now = cx.now;
        if let Input::Message { from, .. } = &input
            && let Some(last_heard) = self.links.get_mut(from)
        {
            *last_heard = cx.now;
        }
        if let Input::Link { peer, up: false } = &input {
            self.retire_level(*peer);
            self.resilience.peers.remove(peer);
            self.peer_clusters.remove(peer);
        }
        if let Input::Message { from, message } = &input {
            self.note_cluster_of(&mut step, *from, message);
        }
        match input {
            input if self.suspension.is_some() => self.handle_suspended(&mut step, input),
            Input::Start => self.start(&mut step),
            Input::Command(command) => self.on_command(&mut step, command),
            Input::Link { peer, up } => self.on_link(&mut step, peer, up),
            Input::Message { .. } | Input::Tick if self.halted.is_some() => {}
            Input::Message { from, message } => self.on_message(&mut step, from, message),
            Input::Tick => self.tick(&mut step),
        }
        self.finish_step(&mut step);
        if self.announces && self.id != id {
            self.announce(&mut step);
        }
        self.moved = self.registry.index() != index;
    }

    fn deadline(&self) -> Option<Time> {
        if self.halted.is_some() || !self.started {
            return None;
        }
        if self.suspension.is_some() {
            return self.hello_at;
        }
        let log = self.id.and_then(|_| self.log.deadline());
        let leading =
            self.leading.as_ref().and_then(|leading| leading.beat_at(&self.registry, &self.log));
        [log, leading, self.requests.deadline(), self.hello_at].into_iter().fold(None, earliest)
    }

    fn check(&self) {
        self.check_cheap();
        self.check_registry();
    }

    fn check_cheap(&self) {
        self.log.check();
        self.requests.check();
        assert!(self.halted.is_some() || self.registry.index() <= self.log.commit());
        assert!(
            self.id.is_some() || self.leading.is_none(),
            "a node that is in no cluster has leader state"
        );
        assert!(
            self.former.iter().all(|seat| Some(seat.cluster) != self.id),
            "the current cluster is also listed as a former cluster"
        );
        let past = self.proposals.first_key_value().map(|(index, _)| *index);
        assert!(
            past.is_none_or(|index| index > self.registry.index()),
            "a proposal is still pending although its index has been applied"
        );
    }
}
