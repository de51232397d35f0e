//! The cluster state machine's commands, events, errors, peer messages and journal records.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use bytes::Bytes;
use quorate_machine::{Cx, NodeId};
use serde::{Deserialize, Serialize};

use crate::log::{self, Ballot, TimingBounds};
use crate::registry::{self, Change, Executed, Query, Registry, Reply, SnapshotError, Target};

mod error;
pub(super) mod files;
mod halt;
mod seal;

pub use error::{Error, Reach};
use files::{FileJob, FileJobDone, FileMessage, FileName};
pub use halt::Halt;
pub use seal::Seal;

/// A cluster's identifier. It is generated randomly when the cluster is created, and included in
/// every message.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    pub(super) fn random(cx: &Cx) -> ClusterId {
        let mut id = ClusterId([0; 16]);
        rand_core::Rng::fill_bytes(&mut cx.random("cluster id"), &mut id.0);
        id
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(5).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A command from the host to the cluster state machine, usually on behalf of a client.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Creates a cluster with this node as its only voter, unless the node is already in one.
    /// Answered when the node has become leader, and has raised the feature level.
    Init {
        /// Request id, returned with the answer.
        ticket: u64,
    },
    /// Submits client requests, each of which is answered by its deadline. A host should batch the
    /// requests that it has available, so that they share one write and one message.
    Ask(Vec<ClientRequest>),
    /// Starts a watch. Its updates arrive as [`Event::Watched`].
    Watch {
        /// The watch id, chosen by the watcher.
        watch: u64,
        /// The keys or locks to watch.
        target: Target,
        /// The first revision to report. With `None`, only future changes are reported.
        from: Option<u64>,
    },
    /// Acknowledges updates that the watcher has consumed. At most [`WINDOW`](super::WINDOW)
    /// updates are unacknowledged at a time.
    Taken {
        /// The watch id.
        watch: u64,
        /// The number of updates consumed.
        count: usize,
    },
    /// Cancels the watch with this id.
    Unwatch(u64),
    /// Delivers the snapshot bytes requested by [`Event::Encode`].
    Encoded {
        /// The request id from [`Event::Encode`].
        ticket: u64,
        /// The result of [`State::encode`].
        data: Bytes,
    },
    /// Suspends this node's participation in consensus, because another component has detected that
    /// the disk was rolled back. Confirmed by [`Event::StandsAside`].
    StandAside,
    /// Resumes participation although the journal may have been rolled back: the operator confirms
    /// that no newer state exists. Confirmed by [`Event::TakesPart`]. Also makes a node whose journal
    /// was damaged continue with the records that are left.
    TakePart,
    /// Lists the nodes that have been removed from the mesh and so can no longer be reached. The
    /// leader removes them from the cluster, so that quorums do not depend on their votes.
    Expel(BTreeSet<NodeId>),
    /// Recovers from permanent quorum loss: this node becomes the only member of a new cluster with
    /// the old cluster's registry. Answered when the node has become leader. Rejected if the
    /// cluster may still elect a leader, or unless every other voter is listed.
    /// [`Cluster::is_lost`](super::Cluster::is_lost) reports those voters.
    Recover {
        /// Request id, returned with the answer.
        ticket: u64,
        /// The voters to abandon.
        without: BTreeSet<NodeId>,
    },
    /// Like [`Command::Init`], but the new cluster starts with this registry. Atomic under a crash.
    Restore {
        /// Returned with the answer.
        ticket: u64,
        /// The registry and its revision.
        state: InitialState,
    },
    /// The highest feature level that a peer supports. Given before its link comes up, and valid until the link
    /// goes down. A peer without it supports only the first level.
    PeerLevel {
        /// The peer.
        peer: NodeId,
        /// The level's number.
        level: u8,
    },
    /// The result of an [`Event::FileJob`].
    FileJobDone(Box<FileJobDone>),
    /// Requests an [`Event::Applied`] now and after every change.
    Publish,
    /// Sets the range of the election timeout. It has no effect unless the host stores [`Seal`]s.
    BoundTiming(TimingBounds),
    /// The host has found damage in the journal. The node writes its state again, followed by
    /// [`Event::Covered`].
    RewriteJournal,
    /// The host has found damage in this snapshot file. The node writes a new snapshot.
    RewriteSnapshot(FileName),
}

/// The validated registry with which a restored cluster starts.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InitialState {
    pub(super) revision: u64,
    pub(super) contents: InitialContents,
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum InitialContents {
    Encoded(Bytes),
    /// A registry that may exceed a journal record, and so goes to a snapshot file.
    Large(Box<State>),
}

impl fmt::Debug for InitialState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InitialState").field(&self.revision).finish()
    }
}

/// A client request with its id and timeout.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClientRequest {
    /// Request id, returned with the answer.
    pub ticket: u64,
    /// Time within which the request is always answered, in milliseconds. Capped at
    /// [`MAX_TIMEOUT_MS`](super::MAX_TIMEOUT_MS).
    pub timeout_ms: u64,
    /// The request.
    pub request: Request,
}

/// A request from a client or operator. Any node of the cluster accepts it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// Modifies the registry.
    Change(registry::Command),
    /// Reads from the registry.
    Query {
        /// The query.
        query: Query,
        /// The consistency level of the read.
        read: Read,
    },
    /// Renews a lease. Answered with [`Reply::Renewed`] once the leader's next beat entry is
    /// applied.
    KeepAlive {
        /// The lease id.
        lease: u64,
    },
    /// Adds a node of the mesh to the cluster. Answered once the node has joined in the requested
    /// role. A new voter first catches up as a learner and is then promoted by the current leader.
    /// If that outlasts the timeout, the answer is [`Error::Unknown`] and the process continues.
    Add {
        /// The node to add.
        node: NodeId,
        /// The node's role.
        seat: MemberRole,
    },
    /// Removes a member. Answered once the removal is committed.
    Remove {
        /// The member to remove.
        node: NodeId,
    },
    /// Promotes a learner to voter. Answered once the promotion is committed. Rejected while the
    /// learner lags by more than [`CAUGHT_UP`](super::CAUGHT_UP) entries.
    Promote {
        /// The learner to promote.
        node: NodeId,
    },
    /// Transfers leadership. Answered once the current leader has stepped down.
    HandOver {
        /// The voter to transfer leadership to. With `None`, the most up-to-date voter is chosen.
        to: Option<NodeId>,
    },
    /// Dissolves a single-member cluster and deletes its data. The node can then be added to
    /// another cluster. Rejected while there are other members.
    Dissolve,
    /// Raises the cluster's feature level irreversibly. Answered once it is at least `level`.
    /// Rejected with [`Error::WrongSeat`] if a member does not support the level, and with
    /// [`Error::Unreachable`] if the leader cannot reach a member. Only members of version 0.3 need
    /// to send this, because a later leader raises the level by itself.
    Upgrade {
        /// The level's number.
        level: u8,
    },
}

impl Request {
    /// Returns whether the requester's node takes the result from its own registry.
    pub(super) fn is_executed_locally(&self) -> bool {
        matches!(self, Request::Change(registry::Command::Kv(_)))
    }

    /// Returns whether the request is idempotent, and so safe to execute twice.
    pub(super) fn is_idempotent(&self) -> bool {
        bug!(asked_again_though_proposed => return true);
        matches!(self, Request::Query { .. } | Request::KeepAlive { .. })
    }
}

/// The role of a cluster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberRole {
    /// Votes, stores data and can become leader.
    Voter,
    /// Votes, but stores no data and never becomes leader.
    Witness,
    /// Stores data but does not vote.
    Learner,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Read {
    /// The read reflects all previously acknowledged writes. The leader confirms its leadership
    /// with a quorum.
    Linearizable,
    /// Like `Linearizable`, provided that clock rates differ by at most
    /// [`DRIFT_PERCENT`](crate::log::DRIFT_PERCENT). The leader relies on its lease instead of
    /// contacting a quorum.
    ByLease,
    /// The read is served from this node's registry and may be stale.
    Local,
}

/// An event that the cluster state machine emits to its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The answer to a request or to [`Command::Init`].
    Answer {
        /// The request id.
        ticket: u64,
        /// The result of the request.
        result: Result<Reply, Error>,
    },
    /// An update for a watch.
    Watched {
        /// The watch id.
        watch: u64,
        /// The update.
        update: WatchUpdate,
    },
    /// This node has become the leader, with this ballot.
    Leading(Ballot),
    /// This node is no longer the leader. Emitted before another node can become leader.
    Stopped(Ballot),
    /// The leader has changed. `None` means that this node knows of no leader.
    LeaderChanged(Option<Ballot>),
    /// The node's view of the cluster's health has changed.
    HealthChanged(Health),
    /// This node has joined the given cluster.
    Joined(ClusterId),
    /// This node has left the given cluster.
    Left(ClusterId),
    /// A snapshot from the leader or from disk has a format that this version cannot read. The node
    /// stops participating until it is restarted with a version that can.
    Halted(SnapshotError),
    /// Like [`Event::Halted`], for a log entry or a feature level that this version does not support.
    Unsupported(Halt),
    /// This node has been suspended because its journal turned out to be rolled back. The host must
    /// persist this, and call [`stand_aside`](super::Cluster::stand_aside) on every start until it
    /// receives [`Event::TakesPart`].
    StandsAside,
    /// This node's suspension for a possibly rolled-back journal has ended, and it participates in
    /// consensus again.
    TakesPart,
    /// A snapshot is due. The host encodes the state in the background and replies with
    /// [`Command::Encoded`]. At most one such request is outstanding, and it is not urgent: if the
    /// host crashes or never replies, the only consequence is that the log grows.
    Encode {
        /// Request id, to be returned in [`Command::Encoded`].
        ticket: u64,
        /// The state to encode.
        state: Box<State>,
    },
    /// The journal can be truncated: the host may delete all records before the last one for which
    /// [`Record::begins`] is true.
    Covered,
    /// The host is to [run](FileJob::run) this job in the background. Jobs may finish in any order.
    FileJob(Box<FileJob>),
    /// The registry has changed, or is `None` because this node no longer has it. Emitted only
    /// after [`Command::Publish`], and before the answers that depend on the change.
    Applied(Option<Box<State>>),
    /// The result of a [`registry::Command::Kv`]. Its [`Event::Answer`] follows.
    Executed {
        /// The request id.
        ticket: u64,
        /// The result.
        result: Box<Executed>,
    },
    /// The leader could not add this node, because it has no link to it. A parent that does not
    /// connect all nodes should connect this one, so that a second request succeeds.
    LinkNeeded(NodeId),
}

impl Event {
    /// Returns whether the event may be delivered without waiting for the local fsync. Such an
    /// event depends only on state that is durable on a quorum, or on no durable state. In
    /// particular, the end of a leadership must be reported before the next one begins. To preserve
    /// their order, a parent machine forwards these events with
    /// [`Effects::emit_now`](quorate_machine::Effects::emit_now), and all others with
    /// [`Effects::emit`](quorate_machine::Effects::emit).
    #[must_use]
    pub fn at_once(&self) -> bool {
        match self {
            Event::Answer { .. }
            | Event::Watched { .. }
            | Event::Leading(_)
            | Event::Stopped(_)
            | Event::LeaderChanged(_)
            | Event::HealthChanged(_)
            | Event::Applied(_)
            | Event::Executed { .. }
            | Event::LinkNeeded(_)
            | Event::StandsAside => true,
            Event::FileJob(job) => !job.waits_for_journal(),
            Event::Joined(_)
            | Event::Left(_)
            | Event::Halted(_)
            | Event::Unsupported(_)
            | Event::TakesPart
            | Event::Encode { .. }
            | Event::Covered => false,
        }
    }
}

/// A copy-on-write copy of the registry at one revision. It is cheap to create, and another thread
/// can encode it while the registry continues to change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct State(pub(super) Registry);

impl State {
    /// Returns the registry.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        &self.0
    }

    /// Encodes the state as a snapshot. Takes a few milliseconds per megabyte.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.0.encode()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("State").field(&self.0.revision()).finish()
    }
}

/// Hashes only the index, which is the same for equal states.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.index().hash(hasher);
    }
}

/// An update delivered to a watcher.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WatchUpdate {
    /// The watch has started.
    Began {
        /// The first revision whose changes will be reported.
        from: u64,
    },
    /// The watched changes of one revision.
    Changed {
        /// The revision, which increases with each update.
        revision: u64,
        /// The changes, in the order in which they were applied.
        changes: Vec<Change>,
    },
    /// The requested changes are no longer in the history, and the watch has ended. List the
    /// current state, and watch again from the revision after the list's.
    Compacted {
        /// The oldest revision whose changes are all still available.
        oldest: u64,
    },
    /// The watch has ended or could not be started.
    Ended(WatchEnd),
}

/// Why a watch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum WatchEnd {
    /// This node stores no cluster data.
    NoData,
    /// The node already has [`MAX_WATCHES`](super::MAX_WATCHES) watches.
    TooMany,
}

/// A cluster's health as seen from one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Health {
    /// There is a leader, and this node is connected to all members.
    Whole,
    /// There is a leader, but this node is disconnected from at least one member, is repairing its
    /// log, or leads a member that is [stranded](crate::log::Stranded).
    Degraded,
    /// This node knows of no leader.
    Leaderless,
    /// This node is in no cluster.
    Outside,
}

/// A message between the nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The cluster to which the message belongs. Nodes of other clusters ignore it.
    pub cluster: ClusterId,
    /// The payload.
    pub body: Body,
}

impl Message {
    /// Returns whether the message is a chunk of a snapshot transfer.
    #[must_use]
    pub fn is_page(&self) -> bool {
        matches!(
            self.body,
            Body::Log(log::Message::Chunk { .. }) | Body::Files(FileMessage::Piece { .. })
        )
    }

    /// Returns whether the message renews the leader's lease, and should overtake all others.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        let Body::Log(log::Message::Extension(extension)) = &self.body else { return false };
        matches!(**extension, log::Extension::Bind { .. } | log::Extension::Bound { .. })
    }
}

/// The payload of a message between the nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// A message of the consensus log.
    Log(log::Message),
    /// Client requests forwarded to the leader of `ballot`.
    Requests {
        /// The sender's incarnation, which is recorded in the resulting log entries.
        life: u64,
        /// The leader's ballot. The requests are never proposed under any other ballot.
        ballot: Ballot,
        /// The forwarded requests.
        requests: Vec<Forwarded>,
    },
    /// The leader's answers to forwarded requests.
    Answers {
        /// The incarnation given with the requests.
        life: u64,
        /// The ballot given with the requests.
        ballot: Ballot,
        /// The answers.
        answers: Vec<Answer>,
    },
    /// The sender is in no cluster, and requests a join index if it has been added.
    Stranger,
    /// The receiver has been added to the cluster.
    Join {
        /// The index of the entry that added the receiver, or a later one.
        since: u64,
    },
    /// The sender queries whether it is still a member.
    Hello,
    /// The receiver is not a member.
    Removed {
        /// A committed index as of which the receiver is not a member.
        at: u64,
    },
    /// The sender is in another cluster and will not join the receiver's.
    Elsewhere,
    /// The leader checks whether the receiver is available to join, before adding it as a witness.
    Call,
    /// A message of the transfer of snapshot files. Feature level 3.
    Files(FileMessage),
}

/// A request forwarded to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Forwarded {
    /// The forwarding node's serial number for this attempt. A retry gets a new number unless the
    /// request is idempotent.
    pub serial: u64,
    /// The remaining timeout, in milliseconds.
    pub timeout_ms: u64,
    /// The request.
    pub request: Request,
}

/// The leader's answer to a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Answer {
    /// The request's serial number.
    pub serial: u64,
    /// The result. `None` means that the request was definitely not proposed and never will be
    /// under this serial number, so it can be retried.
    pub result: Option<Result<Reply, Error>>,
}

/// A record in a cluster node's journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// A record of the consensus log.
    Log(log::Record),
    /// This node is a member of the given cluster from this record on.
    Joined {
        /// The cluster that was joined.
        cluster: ClusterId,
        /// The log index at which the node joined, or 0 if it created the cluster.
        since: u64,
    },
    /// This node has left the cluster, and the cluster's earlier records are obsolete.
    Left {
        /// The cluster that was left.
        cluster: ClusterId,
        /// The log index as of which the node was no longer a member.
        at: u64,
    },
    /// This node's memberships in clusters other than the current or most recent one, oldest first.
    Former(Vec<FormerSeat>),
    /// The cluster's feature level, once it is above the first. Versions without levels refuse to start on it.
    Level(u8),
}

/// A node's past membership in a cluster that it left before joining another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FormerSeat {
    /// The former cluster.
    pub cluster: ClusterId,
    /// The log index as of which the node had been removed, or had left by recovering from quorum
    /// loss.
    pub at: u64,
    /// Upper bound on the ballots of the entries that the node acknowledged in that cluster.
    pub accepted: Ballot,
    /// The highest ballot that the node promised in that cluster.
    pub promised: Ballot,
}

impl Record {
    /// Returns whether this record can become the start of the journal: once [`Event::Covered`]
    /// follows it, all earlier records can be deleted.
    #[must_use]
    pub fn begins(&self) -> bool {
        matches!(self, Record::Log(log::Record::Snapshot(_)) | Record::Left { .. })
    }
}
