//! The summary of a journal that a host keeps outside it.

use serde::{Deserialize, Serialize};

use super::ClusterId;
use crate::log::{Ballot, Position, Repair, TimingBounds};

/// What a member has told its peers that it would remember. A journal cannot show that its own end
/// is missing, or what that end said.
///
/// A host takes [`Cluster::seal`](crate::cluster::Cluster::seal) with each group of journal records.
/// It writes the seal once the group is durable, and before it releases the effects that waited for
/// the group. It stores the journal's length with it, and so can tell a journal that has lost
/// acknowledged records from one whose last write was torn. The write needs an fsync only if
/// [`must_sync_after`](Seal::must_sync_after) says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seal {
    /// The cluster, and the index at which this node joined it.
    pub(in crate::cluster) member: Option<(ClusterId, u64)>,
    pub(in crate::cluster) level: u8,
    /// Whether no other voter stores data.
    pub(in crate::cluster) is_only_copy: bool,
    pub(in crate::cluster) promised: Ballot,
    /// The end of the log or, during a repair, the position that it must reach.
    pub(in crate::cluster) last: Position,
    pub(in crate::cluster) commit: u64,
    /// For how long the node must refuse candidates after a restart, if longer than usual.
    pub(in crate::cluster) reserved_us: u64,
    pub(in crate::cluster) repair: Option<Repair>,
    /// Whether later seals, which needed no fsync, may have been lost.
    pub(in crate::cluster) may_be_behind: bool,
}

impl Seal {
    /// The seal of a node that has never written one.
    pub const EMPTY: Seal = Seal {
        member: None,
        level: 0,
        is_only_copy: false,
        promised: Ballot::ZERO,
        last: Position::ZERO,
        commit: 0,
        reserved_us: 0,
        repair: None,
        may_be_behind: false,
    };

    /// Returns the substitute for a seal that cannot be read.
    #[must_use]
    pub fn unreadable() -> Seal {
        Seal { reserved_us: TimingBounds::default().max_election_us(), ..Seal::EMPTY }
    }

    /// Returns whether the node was in a cluster, which can then repair its journal.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.member.is_some()
    }

    /// Returns whether another voter stores the data.
    #[must_use]
    pub fn has_other_copies(&self) -> bool {
        self.is_member() && !self.is_only_copy
    }

    /// Returns whether this seal must be durable, given the one before it.
    #[must_use]
    pub fn must_sync_after(&self, before: &Seal) -> bool {
        Seal { last: before.last, commit: before.commit, ..*self } != *before
    }

    /// Returns whether this seal, if it [must be synced](Seal::must_sync_after), must also be written
    /// *before* its group, with the journal's old length. The group may discard the evidence of a loss.
    #[must_use]
    pub fn precedes_records(&self) -> bool {
        self.repair == Some(Repair::LostRecords)
    }

    /// Notes that writes without an fsync may have been lost since this seal was written.
    #[must_use]
    pub fn after_power_loss(self) -> Seal {
        Seal { may_be_behind: true, ..self }
    }

    /// Notes that the journal has lost records that were durable.
    #[must_use]
    pub fn after_damage(self) -> Seal {
        let last = if self.may_be_behind { Position::end_of(self.promised) } else { self.last };
        Seal { last, repair: Some(Repair::LostRecords), ..self }
    }

    /// Notes that the journal ended with an incomplete write, beyond the length that this seal has.
    #[must_use]
    pub fn after_torn_tail(self) -> Seal {
        // An up-to-date seal proves that the write was not acknowledged.
        let is_doubtful = self.may_be_behind || !self.is_member();
        Seal { repair: self.repair.or(is_doubtful.then_some(Repair::TornTail)), ..self }
    }
}
