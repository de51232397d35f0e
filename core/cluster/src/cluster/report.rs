//! Data types for a cluster's status.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::message::{ClusterId, Health, MemberRole};
use crate::log::{Ballot, Repair, Stranded};

/// A node's view of its cluster, for status output and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The cluster id. With `None` the node is in no cluster, and the other fields are meaningless.
    pub cluster: Option<ClusterId>,
    /// Set if the node is suspended because its journal may have been rolled back. The other fields
    /// are then as stale as the journal.
    pub stands_aside: Option<SuspensionState>,
    /// This node's role.
    pub role: Role,
    /// The current leader, if this node knows of one.
    pub leader: Option<NodeId>,
    /// The highest ballot that this node has promised. Its number is the cluster's epoch.
    pub ballot: Ballot,
    /// All members, as of the last log entry.
    pub members: Vec<MemberStatus>,
    /// The cluster's health as seen from this node.
    pub health: Health,
    /// The index of the last log entry.
    pub last: u64,
    /// The highest index that this node knows to be committed.
    pub commit: u64,
    /// The registry's revision. Below feature level 4 it is also the last applied index.
    pub applied: u64,
    /// The oldest revision from which a watch can begin.
    pub oldest_revision: u64,
    /// The number of log entries retained.
    pub entries: usize,
    /// The log clock as of the last applied entry, in milliseconds.
    pub clock_ms: u64,
    /// The number of keys.
    pub keys: usize,
    /// The total size of keys, lock names and values, in bytes.
    pub bytes: u64,
    /// The number of leases.
    pub leases: usize,
    /// The number of locks that have a holder or candidates.
    pub names: usize,
    /// The number of watches on this node.
    pub watches: usize,
    /// The number of unanswered requests from this node's clients.
    pub pending: usize,
    /// Counters since this node started.
    pub counters: Counters,
}

impl Status {
    /// Returns whether none of the log's entries is known to be committed, as after a restart. Until
    /// a leader confirms them, the registry is that of the last snapshot, or empty.
    #[must_use]
    pub fn awaits_replay(&self) -> bool {
        self.entries > 0 && self.last.saturating_sub(self.commit) >= self.entries as u64
    }

    /// Returns whether this node knows of a leader, which may be that of an external etcd cluster.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.leader.is_some() || self.health == Health::Whole
    }
}

/// The state of a node's repairs, and its current timing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    /// Set while this node is fetching entries that it may have had before.
    pub repair: Option<Repair>,
    /// The index of the last entry in this node's log.
    pub last_index: u64,
    /// The index of the last entry that it has applied.
    pub applied_index: u64,
    /// The connected members that cannot help to commit. Only the leader knows them.
    pub stranded: Vec<(NodeId, Stranded)>,
    /// Whether a snapshot file is damaged, and a new one is being written.
    pub is_snapshot_damaged: bool,
    /// Whether this node is suspended, and returns by itself once all other voters have answered.
    pub returns_unattended: bool,
    /// The current election timeout, in microseconds.
    pub election_timeout_us: u64,
    /// The interval between heartbeats that goes with it, in microseconds.
    pub heartbeat_us: u64,
    /// The longest round trip between the leader and a voter, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Repairs from peers that have finished since this node started.
    pub repairs: u64,
    /// Damaged journals and snapshots that it has written again from memory.
    pub rewrites: u64,
    /// Times that it lost its leadership to a delay which a longer timeout would have covered.
    pub needless_elections: u64,
}

/// A node's registry with its whole log applied, committed or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalState {
    /// The revision of the last log entry.
    pub revision: u64,
    /// The epoch in which that entry was written.
    pub epoch: u64,
    /// The number of keys.
    pub keys: usize,
    /// The total size of keys, lock names and values, in bytes.
    pub bytes: u64,
}

/// The progress of a node that is suspended because its journal may have been rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SuspensionState {
    /// No leader that treats this node as a member has contacted it yet.
    Unheard,
    /// A leader treats this node as a member. The node must be removed and added again.
    Member,
    /// This node has been removed, and must now be added again.
    Removed,
}

/// Counters of a node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Requests received from this node's clients.
    pub asked: u64,
    /// Times that a request was forwarded to the leader, including resends.
    pub forwarded: u64,
    /// Times that a request was retried because it was definitely not proposed.
    pub retried: u64,
    /// Requests answered with [`Error::Unavailable`](super::Error::Unavailable).
    pub unavailable: u64,
    /// Requests answered with [`Error::Unknown`](super::Error::Unknown).
    pub unknown: u64,
    /// Times that this node became leader.
    pub led: u64,
    /// Leader changes that this node has observed.
    pub leader_changes: u64,
    /// Snapshots that this node has created.
    pub compactions: u64,
}

/// A node's current role in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// The node is in no cluster.
    Outside,
    /// The node is the leader.
    Leader,
    /// The node is a voter that is not the leader.
    Follower,
    /// The node votes but stores no data.
    Witness,
    /// The node stores data but does not vote.
    Learner,
}

/// The status of one cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's node id.
    pub node: NodeId,
    /// The member's role.
    pub seat: MemberRole,
    /// Whether the member is a learner that will be promoted to voter once it has caught up.
    pub aspires: bool,
    /// The index up to which the member's durable log matches the leader's. Only the leader knows
    /// this.
    pub matched: Option<u64>,
    /// Whether the member is this node or is reachable from it.
    pub reachable: bool,
}
