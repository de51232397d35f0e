//! Why a request to the cluster fails.

use alloc::vec::Vec;
use core::fmt;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::ClusterId;
#[cfg(doc)]
use super::{Halt, Request};
use crate::registry::Refusal;

/// The leader and voters that a node can currently reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reach {
    /// The current leader, if this node knows of one.
    pub leader: Option<NodeId>,
    /// The voters that this node can reach, including itself.
    pub reachable: Vec<NodeId>,
    /// The voters that this node cannot reach.
    pub unreachable: Vec<NodeId>,
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (here, lacking) = (self.reachable.len(), self.unreachable.len());
        write!(f, "this node reaches {here} of {} voters", here + lacking)?;
        match lacking {
            0 => Ok(()),
            _ => write!(f, ", unreachable: {:?}", self.unreachable),
        }
    }
}

/// The reason why a request failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Error {
    /// This node is in no cluster.
    NoCluster,
    /// This node is already in a cluster.
    InCluster(ClusterId),
    /// This node was removed from its cluster while the request was pending. Nothing was proposed.
    Removed,
    /// Nothing was proposed by the deadline, because there is no leader or it did not answer.
    Unavailable(Reach),
    /// The request may have been proposed, and its outcome was still unknown at the deadline. It
    /// may yet take effect, so read the current state before retrying.
    Unknown(Reach),
    /// The registry rejected the request and is unchanged.
    Refused(Refusal),
    /// Too many requests are pending, or the log has been full until the deadline. Nothing was proposed.
    Busy,
    /// The request is larger than [`MAX_REQUEST_BYTES`](crate::cluster::MAX_REQUEST_BYTES).
    TooLarge,
    /// The given node is not a member.
    NotAMember(NodeId),
    /// The leader has no connection to the given node, so it is unknown whether the node is
    /// running.
    Unreachable(NodeId),
    /// This node cannot apply its cluster's log and has stopped participating: see [`Halt`].
    Halted,
    /// The given node is already a member in a different role, and must be removed first.
    OtherSeat(NodeId),
    /// The given node's role does not allow the operation: only a learner can be promoted, and only
    /// a voter that stores data can be leader. In answer to [`Request::Add`] or
    /// [`Request::Upgrade`], the node's version does not support the feature level.
    WrongSeat(NodeId),
    /// The operation would leave no voter that can become leader.
    LastVoter,
    /// The cluster already has [`MAX_MEMBERS`](crate::log::MAX_MEMBERS) members.
    TooManyMembers,
    /// The learner lags too far behind to be promoted.
    Behind {
        /// The number of entries that the learner is missing.
        entries: u64,
    },
    /// This node is suspended because its journal may have been rolled back.
    OldCopy,
    /// The given node reports that it is in another cluster.
    Elsewhere(NodeId),
    /// The cluster cannot be dissolved while it has other members.
    OthersTakePart,
    /// Recovery is not needed: a quorum is reachable, or there was a leader recently.
    NotLost(Reach),
    /// Recovery would abandon these voters, and the request must list exactly them.
    GivesUp(Vec<NodeId>),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        Error::Refused(refusal)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NoCluster => f.write_str(
                "this node is in no cluster: create one with `cluster init`, or add this node \
                 from a member of an existing cluster",
            ),
            Error::InCluster(id) => write!(f, "this node is already in the cluster {id:?}"),
            Error::Removed => f.write_str("this node was removed from its cluster"),
            Error::Unavailable(reach) => match reach.leader {
                Some(leader) => write!(f, "the leader {leader:?} did not answer in time; {reach}"),
                None => write!(f, "the cluster has no leader; {reach}"),
            },
            Error::Unknown(reach) => write!(
                f,
                "the outcome is unknown and the request may still take effect: read the current \
                 state before retrying; {reach}"
            ),
            Error::Refused(refusal) => refusal.fmt(f),
            Error::Busy => f.write_str("too many requests are pending, or writes arrive faster than the log is compacted: try again later"),
            Error::TooLarge => f.write_str("the request exceeds the limit of 1,048,576 bytes, or three times that from feature level 3"),
            Error::NotAMember(node) => write!(f, "{node:?} is not a member of the cluster"),
            Error::Unreachable(node) => write!(f, "the leader cannot reach {node:?}"),
            Error::Halted => {
                f.write_str("this node has halted because it cannot apply its cluster's log: `quorate doctor` gives the cause and the remedy")
            }
            Error::OtherSeat(node) => {
                write!(f, "{node:?} is already a member with a different role: remove it first")
            }
            Error::WrongSeat(node) => write!(f, "the role or version of {node:?} does not allow this operation"),
            Error::LastVoter => f.write_str("the node is the last voter that stores data"),
            Error::Elsewhere(node) => {
                write!(f, "{node:?} is in another cluster: it must leave that cluster first")
            }
            Error::OthersTakePart => {
                f.write_str("the cluster has other members: remove them first, or remove only this node")
            }
            Error::TooManyMembers => f.write_str("a cluster can have at most 64 members"),
            Error::NotLost(reach) => write!(f, "the cluster does not appear to have lost its quorum: {reach}"),
            Error::GivesUp(voters) => write!(f, "all voters to be abandoned must be listed: {voters:?}"),
            Error::Behind { entries } => write!(f, "the learner is still {entries} entries behind"),
            Error::OldCopy => f.write_str(
                "this node's directory is a copy or an old backup, or its journal was damaged, so \
                 it may have lost its votes and does not participate in its cluster: keep it \
                 running, remove it from the cluster on another member, and add it again; or, if \
                 no newer state exists, accept the directory with `doctor --trust-disk`",
            ),
        }
    }
}

impl core::error::Error for Error {}
