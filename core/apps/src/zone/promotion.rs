//! Zone promotion: which method is available, and whether it can lose commits.
//!
//! Only one method is lossless: a handover in which the current primary zone (the *owner*), backed
//! by its majority, [proves](super::proof) that its program has exited and which positions are
//! final. Earlier messages are not proof. A primary zone that shut down cleanly may have run again
//! unseen, and a zone that was offered the application may have started it.

use serde::{Deserialize, Serialize};

use super::{Claim, Followed, SwitchoverRequest, Zone};

/// How long to wait, in milliseconds, for a primary zone that has a majority but no in-sync replica
/// to offer. It may be failing over internally.
pub const FAILOVER_MS: u64 = 30_000;

/// A zone's record of its promotions. Nodes of earlier versions drop it, so each default is the
/// most conservative value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// The last claim that this zone got by a handover with proof.
    proven: Option<Claim>,
    /// The [position](Followed::reach) of the best replica with which this zone campaigned for
    /// election.
    stood_with: (Option<Claim>, u64),
    /// The [token](Followed::token) of that replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    stood_with_token: Option<u64>,
    /// A counter that increases while any node of this zone renews the primary zone's lease: see
    /// [`Vigil::share`](super::witness::Vigil::share).
    pub(super) renewals: u64,
}

impl Evidence {
    /// Returns whether `copy` is at least as new as the best replica with which the zone campaigned.
    fn is_reached_by(&self, copy: &Followed) -> bool {
        let primaries = copy.compare_primaries(self.stood_with.0, self.stood_with_token);
        primaries.then(copy.reach().cmp(&self.stood_with)).is_ge()
    }
}

impl Evidence {
    pub(super) fn is_empty(&self) -> bool {
        *self == Evidence::default()
    }
}

/// How the primary zone responds to a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Owner {
    /// No node with a majority answers.
    Silent,
    /// The primary zone's majority answers, but no node offers an in-sync replica.
    NoReplica,
    /// The primary zone can hand over with proof.
    Ready,
}

impl Owner {
    /// Returns the primary zone's state according to a replica's report, or `None` if the report is
    /// stale and the zone must be queried.
    #[must_use]
    pub fn reported(copy: &Followed, now_ms: u64) -> Option<Owner> {
        copy.is_current(now_ms).then_some(Owner::Ready)
    }
}

/// The inputs to the choice of a promotion method.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// This zone's entry, read from its majority.
    pub zone: &'a Zone,
    /// The complete replica that is furthest ahead.
    pub best: Option<&'a Followed>,
    /// How the primary zone responds.
    pub owner: Owner,
    /// Whether this zone needs a lease from its witness and has none.
    pub lease_expired: bool,
    /// The current time, in milliseconds since 1970.
    pub now_ms: u64,
}

/// A method of promoting a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Plan {
    /// The primary zone stops its program and proves that every commit has been replicated.
    Handover,
    /// This zone continues from its replica, without the primary zone's cooperation.
    Failover,
    /// This zone was handing over, and keeps the application. The other zone may have started it.
    TakeBack,
    /// This zone continues without a lease. Another one may have been elected.
    WithoutLease,
}

/// Why a zone cannot be promoted at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Obstacle {
    /// The zone is the application's witness.
    Witness,
    /// The zone is already the primary.
    AlreadyOwner,
    /// No node has a complete replica.
    NoCopy,
}

/// The progress of a requested handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Progress {
    /// The primary zone has not completed the handover yet.
    Pending,
    /// This zone got the application with every acknowledged commit.
    Proven,
    /// This zone is now the primary, but not by a handover with proof.
    Unproven,
    /// The witness has elected this zone instead.
    Elected,
    /// The handover was cancelled, or another zone was promoted.
    Cancelled,
}

impl Facts<'_> {
    /// Returns the promotion method that is available.
    ///
    /// # Errors
    ///
    /// Returns the reason if the zone cannot be promoted.
    pub fn plan(&self) -> Result<Plan, Obstacle> {
        let zone = self.zone;
        match () {
            () if zone.is_witness() => return Err(Obstacle::Witness),
            () if zone.runs() && self.lease_expired => return Ok(Plan::WithoutLease),
            () if zone.runs() => return Err(Obstacle::AlreadyOwner),
            () if zone.owns() => return Ok(Plan::TakeBack),
            () => {}
        }
        let best = self.best.ok_or(Obstacle::NoCopy)?;
        let silent_ms = self.now_ms.saturating_sub(best.silent_ms.unwrap_or(best.at_ms));
        Ok(match self.owner {
            _ if zone.elected.is_some() => Plan::Failover,
            Owner::Silent => Plan::Failover,
            Owner::NoReplica if silent_ms > FAILOVER_MS => Plan::Failover,
            Owner::NoReplica | Owner::Ready => Plan::Handover,
        })
    }
}

impl Plan {
    /// Returns whether this method either preserves every acknowledged commit or does not complete.
    #[must_use]
    pub fn is_lossless(self) -> bool {
        bug!(taking_back_is_lossless => if self == Plan::TakeBack { return true });
        bug!(failovers_are_lossless => if self == Plan::Failover { return true });
        self == Plan::Handover
    }
}

impl Zone {
    /// Asks the primary zone to hand the application over.
    pub fn request_handover(&mut self) -> Option<SwitchoverRequest> {
        if self.owns() {
            return None;
        }
        self.want();
        self.wish()
    }

    /// Returns whether the replica `copy` has everything that the pending handover requires.
    #[must_use]
    pub fn may_complete_handover(&self, copy: &Followed) -> bool {
        copy.given.is_some() && copy.given == self.wish()
    }

    /// Makes this zone the primary with the replica `copy`, if that is
    /// [allowed](Self::may_complete_handover). Returns whether it did.
    pub fn complete_handover(&mut self, copy: &Followed) -> bool {
        if !self.may_complete_handover(copy) {
            return false;
        }
        self.receive(copy.sums());
        self.evidence.proven = copy.given.map(|request| request.claim);
        true
    }

    /// Returns the progress of the handover request `request`.
    #[must_use]
    pub fn progress(&self, request: SwitchoverRequest) -> Progress {
        match () {
            () if self.evidence.proven == Some(request.claim) => Progress::Proven,
            () if self.owns() => Progress::Unproven,
            () if self.elected.is_some() => Progress::Elected,
            () if self.wish() == Some(request) => Progress::Pending,
            () => Progress::Cancelled,
        }
    }

    /// Records that this zone campaigns for election with the replica `copy`, whose lag is within
    /// the witness's limit.
    pub fn stand_with(&mut self, copy: &Followed) {
        if self.evidence.is_reached_by(copy) {
            self.evidence.stood_with = copy.reach();
            self.evidence.stood_with_token = copy.token;
        }
    }

    /// Returns whether an elected zone may continue from the replica `copy`. The node that
    /// campaigned may be gone, and another node's replica may be older.
    #[must_use]
    pub fn may_accede_with(&self, copy: &Followed) -> bool {
        bug!(the_elected_use_any_copy => return true);
        self.is_fail_safe() || self.evidence.is_reached_by(copy)
    }
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;
    use crate::record::{Key, View, encode};
    use crate::values::Name;
    use crate::zone::ZoneId;

    fn replica(token: Option<u64>, transactions: u64) -> Followed {
        Followed {
            claim: Some(Claim { epoch: 1, zone: ZoneId([1; 16]) }),
            stands: [("main".parse().unwrap(), (transactions, 0))].into(),
            token,
            ..Followed::default()
        }
    }

    /// Returns the index of the replica from which a promoted zone continues.
    fn chosen(replicas: &[Followed]) -> u8 {
        let name: Name = "shop".parse().unwrap();
        let app = br#"{"build":1,"definition":{"name":"shop","run":["x"],"database":{"main":{"path":"a"}}}}"#;
        let mut view = View::default();
        view.take(Key::App(name.clone()).text().as_bytes(), Some(app));
        for (index, replica) in (0..).zip(replicas) {
            let key = Key::Followed(name.clone(), NodeId([index; 32]));
            view.take(key.text().as_bytes(), Some(&encode(replica)));
        }
        view.furthest(&name).unwrap().0.0[0]
    }

    #[test]
    fn a_replica_from_before_a_restore_is_older_despite_its_higher_number() {
        let before = replica(Some(34), 80);
        let after = replica(Some(272), 17);
        assert_eq!(chosen(&[after.clone(), before.clone()]), 0);
        assert_eq!(chosen(&[before.clone(), after.clone()]), 1);

        for campaigns in [[&before, &after], [&after, &before]] {
            let mut zone = Zone::new(ZoneId([2; 16]), "secret".into());
            campaigns.into_iter().for_each(|replica| zone.stand_with(replica));
            assert!(zone.may_accede_with(&after));
            assert!(!zone.may_accede_with(&before));
        }
    }

    #[test]
    fn a_replica_of_an_earlier_version_is_compared_by_its_number() {
        assert_eq!(chosen(&[replica(None, 80), replica(Some(34), 17)]), 0);
        assert_eq!(chosen(&[replica(None, 17), replica(Some(34), 80)]), 1);
    }
}
