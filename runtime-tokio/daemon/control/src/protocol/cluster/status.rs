//! The cluster's status in the control protocol.

use std::collections::BTreeMap;
use std::ops::Not;

use quorate_core::cluster::{Halt, Health, Levels, LocalState, MemberRole, Role, Status};
use quorate_core::machine::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::ranges::{EtcdDoc, ExternalDoc, UsageDoc};

/// A cluster member's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "SeatDoc")]
pub enum MemberRoleDoc {
    Voter,
    Witness,
    Learner,
}

impl From<MemberRole> for MemberRoleDoc {
    fn from(seat: MemberRole) -> MemberRoleDoc {
        match seat {
            MemberRole::Voter => MemberRoleDoc::Voter,
            MemberRole::Witness => MemberRoleDoc::Witness,
            MemberRole::Learner => MemberRoleDoc::Learner,
        }
    }
}

impl From<MemberRoleDoc> for MemberRole {
    fn from(seat: MemberRoleDoc) -> MemberRole {
        match seat {
            MemberRoleDoc::Voter => MemberRole::Voter,
            MemberRoleDoc::Witness => MemberRole::Witness,
            MemberRoleDoc::Learner => MemberRole::Learner,
        }
    }
}

/// A node's current part in consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConsensusRole")]
pub enum RoleDoc {
    Aside,
    Outside,
    Leader,
    Follower,
    Witness,
    Learner,
}

/// Whether the cluster has a leader, and whether all members follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConsensusHealth")]
pub enum ConsensusDoc {
    Whole,
    Degraded,
    Leaderless,
    Outside,
}

impl From<Health> for ConsensusDoc {
    fn from(health: Health) -> ConsensusDoc {
        match health {
            Health::Whole => ConsensusDoc::Whole,
            Health::Degraded => ConsensusDoc::Degraded,
            Health::Leaderless => ConsensusDoc::Leaderless,
            Health::Outside => ConsensusDoc::Outside,
        }
    }
}

/// The cluster's status, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterDoc {
    pub cluster: Option<String>,
    pub node: String,
    /// This node's role. `aside` means that its journal may be an old copy, so it does not
    /// participate.
    pub role: RoleDoc,
    pub health: ConsensusDoc,
    pub leader: Option<String>,
    pub epoch: u64,
    pub revision: u64,
    pub oldest_revision: u64,
    pub commit: u64,
    /// The index of the last applied entry. From feature level 4 it is ahead of `revision`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    pub last: u64,
    pub entries: u64,
    pub clock_ms: u64,
    pub keys: u64,
    pub bytes: u64,
    pub leases: u64,
    pub names: u64,
    pub watches: u64,
    pub pending: u64,
    pub members: Vec<ClusterMemberDoc>,
    /// Event counters since the node started.
    pub counters: BTreeMap<String, u64>,
    /// The cluster's feature level.
    #[serde(default = "first_level")]
    pub feature_level: u8,
    /// The highest feature level that this node supports.
    #[serde(default = "first_level")]
    pub supported_level: u8,
    /// The reason why this node has halted, if it cannot apply the consensus log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halted: Option<String>,
    /// Why this node's vote does not fully count: `lost_records` or `torn_tail`. That ends by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // A string, because the core's set of repairs is open.
    pub repair: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timing: Option<TimingDoc>,
    /// What `cluster recover` would retain on this node. Present only while there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<LocalStateDoc>,
    /// The connected peers that are in a cluster of which this node is not a member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_peers: Vec<String>,
    /// The problem and its remedy, if a connected peer is in a diverged cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<String>,
    /// The registry's limits and their use, from feature level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<UsageDoc>,
    /// The listener for etcd clients, if this node has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdDoc>,
    /// The etcd cluster that keeps the registry, if it is not Quorate's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<ExternalDoc>,
}

/// A member's timing, which follows the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TimingDoc {
    pub election_timeout_us: u64,
    pub heartbeat_us: u64,
    /// The longest round trip between the leader and a voter.
    pub round_trip_us: Option<u64>,
}

/// A node's registry with its whole log applied, committed or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LocalStateDoc {
    pub revision: u64,
    /// The epoch of the last log entry.
    pub epoch: u64,
    pub keys: u64,
    pub bytes: u64,
}

impl From<LocalState> for LocalStateDoc {
    fn from(LocalState { revision, epoch, keys, bytes, .. }: LocalState) -> LocalStateDoc {
        LocalStateDoc { revision, epoch, keys: keys as u64, bytes }
    }
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SeatedDoc")]
pub struct ClusterMemberDoc {
    pub node: String,
    pub seat: MemberRoleDoc,
    /// Whether the member will be promoted to voter as soon as it has caught up.
    pub aspires: bool,
    pub reachable: bool,
    /// Whether the member is a voter that was removed from the mesh, or has no valid key.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub cut_off: bool,
    /// Whether it is cut off only until a new key is approved for it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub revoked: bool,
    /// Why the member cannot help to commit: `silent`, `needs_snapshot` or `repairing`. Known only
    /// to the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // A string, because it is relayed from the leader, which may have a later version.
    pub stranded: Option<String>,
    /// The highest log index replicated to the member. Known only to the leader.
    pub matched: Option<u64>,
    /// The highest feature level that the member supports, capped at this node's own. `None` if the
    /// member is not connected.
    #[serde(default)]
    pub supported_level: Option<u8>,
}

/// Returns the default feature level, for nodes that predate feature levels and report none.
fn first_level() -> u8 {
    1
}

impl ClusterDoc {
    pub fn of(
        node: String,
        status: &Status,
        cut_off: &[NodeId],
        levels: &Levels,
        halted: Option<Halt>,
    ) -> ClusterDoc {
        let role = match status.role {
            _ if status.stands_aside.is_some() => RoleDoc::Aside,
            Role::Outside => RoleDoc::Outside,
            Role::Leader => RoleDoc::Leader,
            Role::Follower => RoleDoc::Follower,
            Role::Witness => RoleDoc::Witness,
            Role::Learner => RoleDoc::Learner,
        };
        let counters = status.counters;
        let members = status.members.iter().map(|member| ClusterMemberDoc {
            node: member.node.to_string(),
            seat: member.seat.into(),
            aspires: member.aspires,
            reachable: member.reachable,
            cut_off: cut_off.contains(&member.node),
            revoked: false,
            stranded: None,
            matched: member.matched,
            supported_level: levels
                .members
                .iter()
                .find(|(node, _)| *node == member.node)
                .and_then(|(_, level)| *level),
        });
        ClusterDoc {
            cluster: status.cluster.map(|id| id.to_string()),
            node,
            role,
            health: status.health.into(),
            leader: status.leader.map(|leader| leader.to_string()),
            epoch: status.ballot.number,
            revision: status.applied,
            oldest_revision: status.oldest_revision,
            commit: status.commit,
            applied: None,
            last: status.last,
            entries: status.entries as u64,
            clock_ms: status.clock_ms,
            keys: status.keys as u64,
            bytes: status.bytes,
            leases: status.leases as u64,
            names: status.names as u64,
            watches: status.watches as u64,
            pending: status.pending as u64,
            members: members.collect(),
            feature_level: levels.cluster,
            supported_level: levels.supported,
            halted: halted.map(|reason| reason.to_string()),
            repair: None,
            timing: None,
            local: None,
            foreign_peers: Vec::new(),
            split: None,
            usage: None,
            etcd: None,
            external: None,
            counters: [
                ("asked", counters.asked),
                ("forwarded", counters.forwarded),
                ("retried", counters.retried),
                ("unavailable", counters.unavailable),
                ("unknown", counters.unknown),
                ("led", counters.led),
                ("leader_changes", counters.leader_changes),
                ("compactions", counters.compactions),
            ]
            .map(|(name, count)| (name.to_owned(), count))
            .into(),
        }
    }
}
