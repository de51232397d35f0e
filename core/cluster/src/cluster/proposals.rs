//! Proposals of this node that have not been applied yet, and the requesters that wait for their
//! results.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::log::Ballot;

/// The requester to which an answer must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Requester {
    /// A local client.
    Here { serial: u64 },
    /// A peer that forwarded the request.
    There { node: NodeId, life: u64, serial: u64, ballot: Ballot },
}

/// An entry that this node has proposed and not yet applied.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct PendingProposal {
    pub(super) ballot: Ballot,
    pub(super) what: ProposalKind,
}

/// The kind of a pending proposal, with the requesters that wait for its result.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum ProposalKind {
    Command(Requester),
    Beat(Vec<(Requester, u64)>),
    /// The membership change at the front of the leader's queue, or one step of it.
    Change,
}
