//! The statements that a node of the primary zone may make about its databases.
//!
//! A node that is partitioned from its cluster still has a database and still believes that it is
//! in sync, so its own claim proves nothing. A statement is therefore built in this order, after
//! the request has arrived:
//!
//! 1. If the zone is handing the application over, check that the application's lock is free. Any
//!    later holder of the lock reads the handover before it starts the program.
//! 2. Read the zone's entry and the in-sync sets from a majority ([`MajorityRead`]).
//! 3. Read the positions of the local replicas.
//!
//! A commit is acknowledged only once every member of the in-sync set has it. So a member's
//! positions at step 3 include every commit that was acknowledged before the request was sent, and
//! after step 1 there are no further commits.

use alloc::collections::{BTreeMap, BTreeSet};

use super::{SwitchoverRequest, Zone, ZoneId};
use crate::values::{Id, Name};

/// For each database, the number of its last transaction and the checksum of its pages.
pub type Positions = BTreeMap<Name, (u64, u64)>;

/// The replicas of one database that have every acknowledged commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InSyncSet {
    /// The node whose program wrote last.
    pub primary: Id,
    /// All members, including the primary.
    pub members: BTreeSet<Id>,
    /// Whether the primary is up and has the database open.
    pub primary_is_open: bool,
}

/// The registry's state of an application, from a linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MajorityRead {
    /// The zone's entry.
    pub zone: Zone,
    /// The in-sync set of every database in the definition, or `None` before the program's first
    /// start.
    pub databases: BTreeMap<Name, Option<InSyncSet>>,
    /// Whether some node reports that the program is running, starting or stopping.
    pub is_at_work: bool,
}

/// A statement that a node may make about its databases to another zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attestation {
    /// Positions that include every commit acknowledged before the read.
    pub positions: Option<Positions>,
    /// The handover for which the program has exited, if any. The positions are then final.
    pub given: Option<SwitchoverRequest>,
    /// The nodes that are in every in-sync set, and so have those commits too.
    pub in_sync: BTreeSet<Id>,
    /// Whether the zone has offered the application to some zone, which may be committing already.
    pub is_handing_over: bool,
}

impl MajorityRead {
    /// Returns the statement that node `me` may make to the zone `asker`.
    ///
    /// `unlocked` is the handover that was pending when the lock was seen to be free, before this
    /// read. `local` was read after it.
    #[must_use]
    pub fn attest(
        &self,
        me: Id,
        asker: ZoneId,
        unlocked: Option<SwitchoverRequest>,
        local: Option<Positions>,
    ) -> Attestation {
        let sets = || self.databases.values().flatten();
        let mut is_in_sync = sets().all(|set| set.members.contains(&me));
        bug!(stale_replicas_attest => is_in_sync = true);
        let has_ended = unlocked.is_some() && unlocked == self.zone.gives && !self.is_at_work;
        let given = self.zone.has_given(has_ended).filter(|request| request.claim.zone == asker);
        // Commits that the program did not fsync may exist only on the primary, so other replicas
        // defer to it while it is up. After an interrupted takeover the databases have different
        // primaries, which must not wait for each other.
        let other = sets().next().map(|set| set.primary).filter(|primary| *primary != me);
        let defers = given.is_some()
            && other.is_some_and(|it| sets().all(|set| set.primary == it && set.primary_is_open));
        let positions = local.filter(|local| local.keys().eq(self.databases.keys()));
        let mut in_sync = sets().next().map_or_default(|set| set.members.clone());
        in_sync.retain(|node| sets().all(|set| set.members.contains(node)));
        match positions {
            Some(_) if self.zone.owns() && is_in_sync && !defers => Attestation {
                positions,
                given,
                in_sync,
                is_handing_over: self.zone.gives.is_some(),
            },
            _ => Attestation::default(),
        }
    }
}

/// The basis of a node's statement about its databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Basis {
    /// The statement is an [`Attestation`].
    Majority,
    /// The node is shutting down and offers its local data. Its majority may be gone already.
    Shutdown,
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;

    #[test]
    fn exactly_the_primary_hands_over_unless_there_is_no_single_one() {
        let [first, second] = [1, 2].map(|id| Id(NodeId([id; 32])));
        let mut zone = Zone::new(ZoneId([1; 16]), "secret".into());
        let mut standby = Zone { own: ZoneId([2; 16]), ..zone.clone() };
        standby.want();
        zone.hear(&standby.says([].into()));
        let names = ["main", "more"].map(|name| name.parse::<Name>().unwrap());
        let who_hands_over = |primaries: [(Id, bool); 2]| {
            let sets = primaries.map(|(primary, primary_is_open)| {
                Some(InSyncSet { primary, members: [first, second].into(), primary_is_open })
            });
            let databases = names.clone().into_iter().zip(sets).collect();
            let read = MajorityRead { zone: zone.clone(), databases, is_at_work: false };
            let local = || Some(names.clone().map(|name| (name, (1, 1))).into());
            [first, second]
                .map(|me| read.attest(me, standby.own, zone.gives, local()).given.is_some())
        };
        assert_eq!(who_hands_over([(first, true), (first, true)]), [true, false]);
        assert_eq!(who_hands_over([(first, false), (first, true)]), [true, true]);
        assert_eq!(who_hands_over([(second, true), (first, true)]), [true, true]);
    }
}
