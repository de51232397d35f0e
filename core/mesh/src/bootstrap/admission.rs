//! Decides how a member answers a node that has proved a credential.
//!
//! A member that is cut off, or was switched off, may have missed a removal, and would admit the removed machine for
//! good. So it first [catches up](Freshness), and only then [decides](Applicant::decide).

use quorate_machine::NodeId;
use quorate_store::membership::State;

use super::{Refusal, Request};

/// With whom a member must be in sync before it admits a stranger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It leads the cluster, so it has a majority's view.
    Current,
    /// It follows this leader.
    Leader(NodeId),
    /// There is no cluster, so no member is known to have every removal.
    Majority,
}

/// Why a member cannot admit a stranger now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stale {
    /// It is in a cluster, and cut off from the leader.
    #[error(
        "it cannot reach its cluster's leader, so it may have missed a removal. If a majority is lost for good, run \
         `quorate cluster recover` on it"
    )]
    NoLeader,
    /// It is in no cluster, and cut off from most members.
    #[error(
        "it cannot reach most members, so it may have missed a removal: start them, remove them, or use \
         `quorate invite`"
    )]
    NoMajority,
}

impl Freshness {
    /// `has_cluster` is false for a registry in an external etcd, whose leader is no member.
    ///
    /// # Errors
    ///
    /// Fails if the cluster has no known leader.
    pub fn required(me: NodeId, has_cluster: bool, leader: Option<NodeId>) -> Result<Self, Stale> {
        match leader {
            _ if !has_cluster => Ok(Freshness::Majority),
            Some(leader) if leader == me => Ok(Freshness::Current),
            Some(leader) => Ok(Freshness::Leader(leader)),
            None => Err(Stale::NoLeader),
        }
    }

    /// Checks the peers with which the member has just synced. `active` counts all members, including itself.
    ///
    /// # Errors
    ///
    /// Fails if they are not enough.
    pub fn check(self, in_sync: &[NodeId], active: usize) -> Result<(), Stale> {
        match self {
            Freshness::Leader(leader) if !in_sync.contains(&leader) => Err(Stale::NoLeader),
            Freshness::Majority if 2 * (1 + in_sync.len()) <= active => Err(Stale::NoMajority),
            Freshness::Current | Freshness::Leader(_) | Freshness::Majority => Ok(()),
        }
    }
}

/// What a member knows of the sender of a request.
#[derive(Clone, Copy, Debug)]
pub struct Applicant {
    /// What it asks for.
    pub request: Request,
    /// Its state in the mesh, or `None` for a stranger.
    pub state: Option<State>,
    /// Whether a member was removed since its credential was created.
    pub is_superseded: bool,
    /// Whether enrolling would make it a new member of the cluster.
    pub needs_seat: bool,
}

/// What a member does for an applicant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Invites it to the mesh, unless it is a member, and returns a ticket.
    Admit,
    /// Adds it to the cluster.
    Enroll,
    /// Nothing.
    Refuse(Refusal),
}

impl Applicant {
    /// Returns whether the member must catch up first.
    #[must_use]
    pub fn is_stranger(request: Request, state: Option<State>) -> bool {
        state.is_none() && !matches!(request, Request::Enroll { .. })
    }

    /// Decides, once the member has caught up.
    #[must_use]
    pub fn decide(self) -> Decision {
        let is_member = self.state == Some(State::Active);
        match (self.request, self.state) {
            (_, Some(State::Removed | State::Forked)) => Decision::Refuse(Refusal::Removed),
            (Request::Enroll { .. }, _) if !is_member => Decision::Refuse(Refusal::OtherMesh),
            // Whoever admitted it to the mesh may have missed the removal. The cluster has the secrets.
            (Request::Enroll { .. }, _) if self.is_superseded && self.needs_seat => {
                Decision::Refuse(Refusal::Superseded)
            }
            (Request::Enroll { .. }, _) => Decision::Enroll,
            _ if self.is_superseded && !is_member => Decision::Refuse(Refusal::Superseded),
            _ => Decision::Admit,
        }
    }
}
