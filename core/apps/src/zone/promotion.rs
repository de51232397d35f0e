//! Promoting a zone: which way is open, and whether it can lose commits.
//!
//! Only one way is lossless: a handover in which the current owner, backed by its majority, [proves](super::proof) that its program
//! has ended and which positions are final. Nothing that was heard earlier is proof. An owner that shut down cleanly may have run
//! again unseen, and a zone that was offered the application may have started it.

use serde::{Deserialize, Serialize};

use super::{Claim, Followed, Wish, Zone};

/// An owner whose majority answers, but which has no replica to offer, is waited for this long: it may be failing over.
pub const FAILOVER_MS: u64 = 30_000;

/// What a zone's entry records about its promotions. Nodes of earlier versions drop it, so each default claims the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// The operator accepts a handover without proof.
    allows_unconfirmed: bool,
    /// The last claim that this zone got by a handover with proof.
    proven: Option<Claim>,
    /// The [reach](Followed::reach) of the best copy with which this zone stood for election.
    stood_with: (Option<Claim>, u64),
    /// Rises while any node of this zone renews the owner's lease: see [`Vigil::share`](super::witness::Vigil::share).
    pub(super) renewals: u64,
}

impl Evidence {
    pub(super) fn is_empty(&self) -> bool {
        *self == Evidence::default()
    }
}

/// How the owner responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Owner {
    /// No node with a majority answers.
    Silent,
    /// Its majority answers, but no node offers an in-sync replica.
    NoReplica,
    /// It can hand over, but runs an earlier version that gives no proof.
    Legacy,
    /// It can hand over with proof.
    Ready,
}

impl Owner {
    /// What a copy's report says of the owner. `None` if it is not current: then the owner has to be asked.
    #[must_use]
    pub fn reported(copy: &Followed, now_ms: u64) -> Option<Owner> {
        let owner = if copy.unconfirmed { Owner::Legacy } else { Owner::Ready };
        copy.is_current(now_ms).then_some(owner)
    }
}

/// What a promotion is decided on.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// This zone's entry, read from its majority.
    pub zone: &'a Zone,
    /// The reports of all copying nodes.
    pub copies: &'a [&'a Followed],
    /// The complete copy that reaches furthest.
    pub best: Option<&'a Followed>,
    /// How the owner responds.
    pub owner: Owner,
    /// This zone needs a lease from its witness, and has none.
    pub lease_expired: bool,
    /// Milliseconds since 1970.
    pub now_ms: u64,
}

/// A way to promote a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Plan {
    /// The owner ends its program and proves that everything is copied.
    Handover,
    /// The same without proof, because a node of either zone runs an earlier version.
    UnconfirmedHandover,
    /// This zone continues from its copy, without the owner.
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
    /// It is the witness.
    Witness,
    /// It owns the application already.
    AlreadyOwner,
    /// No node has a complete copy.
    NoCopy,
}

/// Where a requested handover is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Progress {
    /// The owner has not completed it yet.
    Pending,
    /// This zone got the application with every acknowledged commit.
    Proven,
    /// This zone owns the application, but not by a handover with proof.
    Unproven,
    /// The witness has elected this zone instead.
    Elected,
    /// It was cancelled, or another zone was promoted.
    Cancelled,
}

impl Facts<'_> {
    /// The way that is open.
    ///
    /// # Errors
    ///
    /// Why there is none.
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
        let can_prove = self.copies.iter().all(|copy| copy.checks_proof);
        Ok(match self.owner {
            _ if zone.elected.is_some() => Plan::Failover,
            Owner::Silent => Plan::Failover,
            Owner::NoReplica if silent_ms > FAILOVER_MS => Plan::Failover,
            Owner::NoReplica | Owner::Ready if can_prove => Plan::Handover,
            Owner::NoReplica | Owner::Ready | Owner::Legacy => Plan::UnconfirmedHandover,
        })
    }
}

impl Plan {
    /// Whether it either keeps every acknowledged commit or does not complete.
    #[must_use]
    pub fn is_lossless(self) -> bool {
        bug!(taking_back_is_lossless => if self == Plan::TakeBack { return true });
        bug!(failovers_are_lossless => if self == Plan::Failover { return true });
        self == Plan::Handover
    }
}

impl Zone {
    /// Asks the owner to hand the application over. With `lossless`, only a handover with proof completes.
    pub fn request_handover(&mut self, lossless: bool) -> Option<Wish> {
        if self.owns() {
            return None;
        }
        self.want();
        self.evidence.allows_unconfirmed = !lossless;
        self.wish()
    }

    /// Whether `copy` has everything that the pending handover requires.
    #[must_use]
    pub fn may_complete_handover(&self, copy: &Followed) -> bool {
        let mut is_enough = !copy.unconfirmed || self.evidence.allows_unconfirmed;
        bug!(legacy_handovers_need_no_consent => is_enough = true);
        copy.given.is_some() && copy.given == self.wish() && is_enough
    }

    /// Takes the application with `copy`, if that [may be](Self::may_complete_handover). Returns whether it did.
    pub fn complete_handover(&mut self, copy: &Followed) -> bool {
        if !self.may_complete_handover(copy) {
            return false;
        }
        self.receive(copy.sums());
        self.evidence.proven = copy.given.filter(|_| !copy.unconfirmed).map(|wish| wish.claim);
        true
    }

    /// What has become of the handover `wish`.
    #[must_use]
    pub fn progress(&self, wish: Wish) -> Progress {
        match () {
            () if self.evidence.proven == Some(wish.claim) => Progress::Proven,
            () if self.owns() => Progress::Unproven,
            () if self.elected.is_some() => Progress::Elected,
            () if self.wish() == Some(wish) => Progress::Pending,
            () => Progress::Cancelled,
        }
    }

    /// This zone stands for election because `copy` is within the witness's lag.
    pub fn stand_with(&mut self, copy: &Followed) {
        self.evidence.stood_with = self.evidence.stood_with.max(copy.reach());
    }

    /// Whether an elected zone may continue from `copy`. The node that stood may be gone, and another one's copy may be older.
    #[must_use]
    pub fn may_accede_with(&self, copy: &Followed) -> bool {
        bug!(the_elected_use_any_copy => return true);
        copy.reach() >= self.evidence.stood_with
    }
}
