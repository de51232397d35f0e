//! The zone witness: a cluster at a third site whose vote lets a standby zone take over without an
//! operator.
//!
//! **The problem.** A standby zone that gets no response from the primary zone (the *owner*) cannot
//! know whether that zone or only the link has failed. A third site that gets no response cannot
//! know either. The solution is to give silence a meaning: a primary zone that can reach neither of
//! them has stopped its program.
//!
//! **The design.** A primary zone with a witness runs its program under a *lease*, which it renews
//! continuously ([`Round`]). The lease is granted either by the witness or by all standby zones
//! together. A takeover needs both the witness and the standby that takes over, so it involves a
//! grantor of every lease. The witness stores no database and runs no program.
//!
//! 1. A standby that has had no renewal request for [`Terms::ttl`] *campaigns*, if its replica is
//!    recent enough.
//! 2. A witness that has had no renewal request for that time either records the next claim for
//!    that standby. It grants the old primary no more leases, and elects no other zone against it.
//! 3. The standby learns of this, records that it is [elected](Zone::elected), and also stops
//!    granting leases.
//! 4. The standby waits for another `ttl` by its own clock. Every lease was requested before that
//!    wait began, so all have expired.
//!
//! | failure | result |
//! |---|---|
//! | the primary zone, or its links to both others | its program stops, and a standby takes over after twice the `ttl` |
//! | the witness, or the primary's link to it | the standby zones grant the leases |
//! | a standby zone, or the primary's link to it | the witness grants the leases |
//! | the primary zone, while the replica is [too old](Terms::lag) | no zone takes over, and an operator is shown what would be lost |
//! | both the standby and the witness | the program stops until one of them returns, or an operator lets it run without them |
//!
//! **Operators override the witness.** A witness [supervises one claim](Witness::over). A zone that
//! an operator promotes has a new claim, so it needs no lease and cannot be replaced until the
//! witness has contacted it.
//!
//! **Fail-safe without a third site.** The operator can take the witness's role ([`OPERATOR`]). It
//! grants no leases, so the primary zone needs them from every standby, and a promotion is an
//! election, which waits for them to expire. The new primary needs leases once all zones answer. So
//! there is only one lease protocol to verify.
//!
//! **No timestamps are stored or compared between nodes**, only durations. A zone consists of many nodes with
//! unrelated clocks, and any of them may answer. A zone's promises are stored in its registry,
//! which is read again for each answer. A node's timers ([`Vigil`]) restart with the node, which
//! only makes it wait longer. A node that the primary zone cannot reach learns from a counter in
//! the registry that other nodes of its zone still renew the lease.
//!
//! The leases are those of Gray and Cheriton (1989), and a voter without data is the witness of
//! Pâris (1986). **Unlike Raft's leader leases**, a voter does not withhold its vote until its own
//! last lease has expired. That would be twice as fast, but needs a single clock per voter. The
//! first `ttl` prevents a brief link failure from causing a failover.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use quorate_machine::Time;
use quorate_machine::sorted::SortedSet;
use serde::{Deserialize, Serialize};

use super::{Claim, Gate, Zone, ZoneAnnouncement, ZoneId};
use crate::values::{Name, Span, ValidationError};

/// Minimum and maximum [`Terms::ttl`]. With a shorter one, the remainder of a lease would be too
/// short for a virtual IP's lifetime.
pub const TTL: [Span; 2] = [Span(5_000), Span(3_600_000)];
/// The [`Witness::zone`] of a fail-safe application. No cluster has this ID.
pub const OPERATOR: ZoneId = ZoneId([0; 16]);
/// The percentage of a lease that its holder uses, since each clock may drift by up to 5%.
const LEASE_PERCENT: u64 = 90;
/// Number of renewals per lease TTL.
const RENEWALS: u64 = 10;
/// Maximum number of renewals per lease TTL that are recorded in a zone's registry.
const SHARED_RENEWALS: u64 = 3;

/// A zone witness's failover settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "WitnessTerms"))]
pub struct Terms {
    /// The lease TTL, which is also how long the primary zone may be unreachable before an
    /// election.
    pub ttl: Span,
    /// The maximum replication lag with which a standby may take over, measured from the last
    /// contact with the primary zone.
    pub lag: Span,
}

impl Default for Terms {
    fn default() -> Terms {
        Terms { ttl: Span(10_000), lag: Span(30_000) }
    }
}

impl Terms {
    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Returns the invalid setting and its allowed range.
    pub fn check(&self) -> Result<(), ValidationError> {
        let [least, most] = TTL;
        if !(least..=most).contains(&self.ttl) {
            return Err(ValidationError(format!(
                "a witness's ttl must be {least} to {most}, not {}",
                self.ttl
            )));
        }
        if self.lag < least {
            let lag = self.lag;
            return Err(ValidationError(format!(
                "with a lag of {lag} no replica would be recent enough: allow {least} or more"
            )));
        }
        Ok(())
    }

    /// Returns the interval between lease renewals, in milliseconds.
    #[must_use]
    pub fn renewal_ms(&self) -> u64 {
        self.ttl.0 / RENEWALS
    }

    /// Returns when the holder must treat a lease that it requested at `requested_at` as expired.
    fn lease_from(&self, requested_at: Time) -> Time {
        bug!(zone_leases_allow_no_drift => return requested_at.after_ms(self.ttl.0));
        requested_at.after_ms(self.ttl.0 * LEASE_PERCENT / 100)
    }

    /// Returns whether a primary zone that has been unreachable for `silent_ms` may be replaced by
    /// a standby whose replica is `behind_ms` old.
    fn allows_failover(&self, silent_ms: u64, behind_ms: u64) -> bool {
        let is_new = behind_ms.saturating_sub(silent_ms) <= self.lag.0;
        silent_ms >= self.ttl.0 && is_new
    }
}

/// An application's zone witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Witness {
    /// The ID of the witness's cluster.
    pub zone: ZoneId,
    /// The witness's failover settings.
    pub terms: Terms,
    /// The claim whose program runs under leases. Under any other claim the witness has no effect.
    pub over: Option<Claim>,
}

/// A request from one zone to another, sent together with the sender's [status](ZoneAnnouncement).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WitnessRequest {
    /// The witness asks the primary zone to run under leases.
    Offer(Terms),
    /// The primary zone requests a lease. Carries the witness, the witness's endpoints, and whether
    /// an operator has stopped the application.
    Renew(Witness, Vec<Gate>, bool),
    /// A standby asks the witness to elect it. Carries the milliseconds since its replica was last
    /// fully caught up.
    Stand(Witness, u64),
}

impl Zone {
    /// Returns this record with this zone as the application's witness.
    #[must_use]
    pub fn witnessing(mut self, terms: Terms) -> Zone {
        self.witness = Some(Witness { zone: self.own, terms, over: None });
        self
    }

    /// Returns whether this zone is the witness, which runs no program and stores no replicas.
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.witness.is_some_and(|witness| witness.zone == self.own)
    }

    /// Returns the witness, if the current primary zone runs under its leases.
    #[must_use]
    pub fn witnessed(&self) -> Option<Witness> {
        self.witness.filter(|witness| witness.over == Some(self.claim))
    }

    /// Returns the witness, unless that is the [`OPERATOR`].
    #[must_use]
    pub fn third_site(&self) -> Option<Witness> {
        self.witness.filter(|witness| witness.zone != OPERATOR)
    }

    /// Returns whether the [`OPERATOR`] has the witness's role.
    #[must_use]
    pub fn is_fail_safe(&self) -> bool {
        self.witness.is_some() && self.third_site().is_none()
    }

    /// Gives the [`OPERATOR`] the witness's role if it is vacant and the policy `needs_leases`, and
    /// takes it away if not. A standby zone follows the primary's policy.
    pub fn apply_policy(&mut self, needs_leases: bool) {
        if self.owns() && self.third_site().is_none() {
            let operator = Witness { zone: OPERATOR, terms: Terms::default(), over: None };
            self.witness = needs_leases.then(|| self.witness.unwrap_or(operator));
        }
    }

    /// Makes a fail-safe primary zone depend on leases, after all zones have answered under `claim`.
    pub fn require_leases(&mut self, claim: Claim) {
        if self.is_fail_safe() && self.claim == claim {
            self.witness.iter_mut().for_each(|witness| witness.over = Some(claim));
        }
    }

    /// Elects this fail-safe standby zone on behalf of the operator.
    pub fn elect(&mut self) {
        (self.elected, self.is_stopped_there) = (self.elected.or(Some(self.next_claim())), false);
        self.call_off();
    }

    /// Records that zone `other` no longer has the application. If `other` is the primary zone, a
    /// witness stops electing. If it is the witness, leases are no longer required.
    pub fn is_unknown_to(&mut self, other: ZoneId) {
        let (is_witness, owner) = (self.is_witness(), self.claim.zone);
        match &mut self.witness {
            Some(witness) if is_witness && other == owner => witness.over = None,
            Some(witness) if witness.zone == other => self.witness = None,
            _ => {}
        }
    }

    /// Makes this zone the primary after it was elected and [has waited](Due::Accede). `databases`
    /// has the checksum of each local database.
    pub fn accede(&mut self, databases: BTreeMap<Name, u64>) {
        let Some(claim) = self.elected.take() else { return };
        self.reset_checksums(databases);
        (self.claim, self.gives) = (claim, None);
        self.call_off();
        if let Some(witness) = self.witness.as_mut().filter(|it| it.zone != OPERATOR) {
            witness.over = Some(claim);
        }
    }

    fn on_offer(&mut self, announcement: &ZoneAnnouncement, terms: Terms) -> bool {
        let is_another = |witness: Witness| witness.zone != announcement.zone;
        if self.owns() && self.witnessed().and(self.third_site()).is_some_and(is_another) {
            return false;
        }
        self.hear(announcement);
        // If the limit on zones left no room for the witness's endpoints, the primary zone could
        // not request leases.
        let may = self.gates.contains_key(&announcement.zone) && terms.check().is_ok();
        if self.owns() && self.witnessed().and(self.third_site()).is_none() && may {
            self.witness = Some(Witness { zone: announcement.zone, terms, over: Some(self.claim) });
        }
        self.witnessed().is_some_and(|witness| !is_another(witness))
    }

    fn on_renew(
        &mut self,
        announcement: &ZoneAnnouncement,
        witness: Witness,
        gates: &[Gate],
    ) -> bool {
        self.hear(announcement);
        let is_owner = announcement.claim == self.claim && announcement.zone == self.claim.zone;
        if !is_owner || witness.terms.check().is_err() {
            bug!(leases_for_any_claim => return true);
            return false;
        }
        if witness.zone == self.own || !self.is_witness() {
            self.witness = Some(witness);
            self.record_endpoints(witness.zone, gates);
        }
        bug!(the_elected_give_leases => return true);
        self.elected.is_none()
    }

    fn on_stand(&mut self, announcement: &ZoneAnnouncement, witness: Witness, may: bool) -> bool {
        self.hear(announcement);
        let is_due = self.is_witness() && self.witnessed() == Some(witness) && may;
        if !is_due || announcement.claim != self.claim || announcement.zone == self.claim.zone {
            return false;
        }
        self.claim = Claim { epoch: self.claim.epoch + 1, zone: announcement.zone };
        self.witness = Some(Witness { over: Some(self.claim), ..witness });
        // The new primary zone will announce its own starting checksums.
        self.began.clear();
        true
    }
}

/// One node's lease and election timers for an application, measured by its own clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Vigil {
    /// When the primary zone was last granted a lease here, or when tracking began.
    last_renewal: Time,
    /// The claim of the zone that this node replicates, and when the replicas were last fully
    /// caught up.
    copied: Option<(Claim, Time)>,
    /// The claim for which this zone is elected, and when this node learned of it.
    elected: Option<(Claim, Time)>,
    lease: Option<Time>,
    /// The zone's count of renewals, and when this node first saw that value.
    renewals: (u64, Time),
}

/// The next action of a standby zone or witness.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Due {
    /// Send this request to this zone, and [process](Zone::hear) the status in the response.
    Ask(ZoneId, WitnessRequest),
    /// All leases of the old primary zone have expired, so this zone can take over: see
    /// [`Zone::accede`].
    Accede(Claim),
}

impl Vigil {
    /// Returns the timers of a node that starts tracking at `now`.
    #[must_use]
    pub fn new(now: Time) -> Vigil {
        Vigil { last_renewal: now, copied: None, elected: None, lease: None, renewals: (0, now) }
    }

    /// Handles another zone's request and returns whether it is granted. `zone` must be freshly
    /// read from the registry, and any change to it must be written before the response is sent.
    pub fn answer(
        &mut self,
        zone: &mut Zone,
        announcement: &ZoneAnnouncement,
        request: &WitnessRequest,
        now: Time,
    ) -> bool {
        match request {
            _ if announcement.zone == zone.own => false,
            WitnessRequest::Offer(terms) => zone.on_offer(announcement, *terms),
            WitnessRequest::Renew(witness, gates, is_stopped) => {
                let renews = zone.on_renew(announcement, *witness, gates);
                if renews {
                    (self.last_renewal, zone.is_stopped_there) = (now, *is_stopped);
                }
                renews
            }
            WitnessRequest::Stand(witness, behind_ms) => {
                let may = witness.terms.allows_failover(self.silent_ms(now), *behind_ms);
                zone.on_stand(announcement, *witness, may)
            }
        }
    }

    /// Accounts for renewals that other nodes of this zone have granted. Call it before
    /// [`Vigil::answer`] and [`Vigil::due`]. Otherwise a single node that is partitioned from the
    /// primary zone would count the entire partition as silence, and replace that zone.
    pub fn observe(&mut self, zone: &Zone, now: Time) {
        let Some(witness) = zone.witness.filter(|_| zone.evidence.renewals != self.renewals.0)
        else {
            return;
        };
        self.renewals = (zone.evidence.renewals, now);
        // A node that receives renewals itself already has the exact time.
        if self.silent_ms(now) > 2 * witness.terms.renewal_ms() {
            self.last_renewal = now;
        }
    }

    /// Records in `zone` a renewal that this node has just granted, so that the zone's other nodes
    /// see it. Does nothing if one was recorded recently.
    pub fn share(&self, zone: &mut Zone, now: Time) {
        let is_due = |witness: Witness| {
            self.renewals.1.after_ms(witness.terms.ttl.0 / SHARED_RENEWALS) <= now
        };
        if zone.witness.is_some_and(is_due) {
            zone.evidence.renewals += 1;
        }
    }

    /// Records that the local replicas have every commit that the primary zone had at time `at`.
    pub fn copied(&mut self, claim: Claim, at: Time) {
        self.copied = Some((claim, at));
    }

    /// Returns the action that is due, if any. `now` must not be earlier than the time at which
    /// `zone` was read.
    pub fn due(&mut self, zone: &Zone, now: Time) -> Option<Due> {
        let witness = zone.witness?;
        if zone.is_witness() {
            return Some(Due::Ask(zone.claim.zone, WitnessRequest::Offer(witness.terms)));
        }
        if let Some(claim) = zone.elected {
            self.elected.take_if(|(elected, _)| *elected != claim);
            let (_, since) = *self.elected.get_or_insert((claim, now));
            let has_waited = since.after_ms(witness.terms.ttl.0) <= now;
            bug!(the_elected_do_not_wait => let has_waited = true);
            return has_waited.then_some(Due::Accede(claim));
        }
        let (_, at) = self.copied.filter(|(claim, _)| *claim == zone.claim && !zone.owns())?;
        let (witness, behind_ms) =
            (zone.witnessed().and(zone.third_site())?, now.since_us(at) / 1_000);
        let may_campaign = witness.terms.allows_failover(self.silent_ms(now), behind_ms);
        bug!(zones_stand_though_they_hear_the_owner => let may_campaign = true);
        may_campaign.then_some(Due::Ask(witness.zone, WitnessRequest::Stand(witness, behind_ms)))
    }

    /// Updates whether the program needs a lease. A program that already `runs` when a witness is
    /// added gets an initial lease. That is safe because no zone is elected until the primary has
    /// requested a lease and then been unreachable.
    pub fn align(&mut self, zone: Option<&Zone>, runs: bool, now: Time) {
        match zone.map(|zone| (zone.owns(), zone.witnessed())) {
            // A program that must stop retains its existing deadline.
            Some((false, _)) => {}
            Some((true, Some(Witness { terms, .. }))) => {
                self.lease.get_or_insert(if runs { terms.lease_from(now) } else { now });
            }
            Some((true, None)) | None => self.lease = None,
        }
    }

    /// Extends the lease if `round` has been granted.
    pub fn renewed(&mut self, round: &Round) {
        if let Some(lease) = self.lease.as_mut().filter(|_| round.is_granted()) {
            *lease = round.until.max(*lease);
        }
    }

    /// Returns the time until which the program may run on this node, or `None` if it needs no
    /// lease.
    #[must_use]
    pub fn lease(&self) -> Option<Time> {
        self.lease
    }

    fn silent_ms(&self, now: Time) -> u64 {
        now.since_us(self.last_renewal) / 1_000
    }
}

/// One round of lease requests from the primary zone to all other zones.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Round {
    witness: Witness,
    /// The standby zones that have not granted the lease yet. Empty once the witness has granted
    /// it.
    pending: SortedSet<ZoneId>,
    until: Time,
}

impl Round {
    /// Starts a round if `zone` needs leases or is fail-safe. `now` must not be later than the time at which `zone`
    /// was read.
    #[must_use]
    pub fn begin(zone: &Zone, now: Time) -> Option<Round> {
        let is_due = zone.owns() && (zone.witnessed().is_some() || zone.is_fail_safe());
        let witness = zone.witness.filter(|_| is_due)?;
        let others = zone.gates.keys().filter(|other| ![zone.own, witness.zone].contains(other));
        Some(Round {
            witness,
            pending: others.copied().collect(),
            until: witness.terms.lease_from(now),
        })
    }

    /// Returns the request to send to each zone.
    #[must_use]
    pub fn ask(&self, zone: &Zone, is_stopped: bool) -> WitnessRequest {
        let gates = zone.gates.get(&self.witness.zone).cloned().unwrap_or_default();
        WitnessRequest::Renew(self.witness, gates, is_stopped)
    }

    /// Records that `zone` has granted the lease, or does not have the application and so will
    /// never take it over.
    pub fn agreed(&mut self, zone: ZoneId) {
        if zone == self.witness.zone {
            self.pending.clear();
        }
        self.pending.remove(&zone);
    }

    /// Returns whether enough zones have granted the lease.
    #[must_use]
    pub fn is_granted(&self) -> bool {
        self.pending.is_empty()
    }
}

#[cfg(test)]
mod tests;
