//! Reference model of grants, candidacies and lease durations, following the table in
//! `docs/protocols/applications.md`. The model has its own timers, so it detects a zone that acts
//! slightly early even if no second program happens to run.

use quorate_core::apps::zone::witness::{Due, Terms, WitnessRequest};
use quorate_core::apps::zone::{Claim, Zone, ZoneAnnouncement, ZoneId};
use quorate_core::machine::Time;
use quorate_core::machine::sorted::SortedSet;
use quorate_sim::{ensure, require};

/// The model's timers for one zone.
#[derive(Clone, Debug, Default)]
pub(super) struct TimerModel {
    /// When the zone last granted a lease, or started.
    gave: Time,
    /// The claim under which the database was last replicated, and when.
    pub(super) copied: Option<(Claim, Time)>,
    elected: Option<(Claim, Time)>,
}

/// A lease renewal round, with the zones that have yet to agree.
#[derive(Clone, Debug)]
pub(super) struct RenewalModel {
    until: Time,
    witness: ZoneId,
    others: SortedSet<ZoneId>,
}

impl RenewalModel {
    /// Starts a round for a lease of 90 % of the `ttl`.
    pub(super) fn begin(zone: &Zone, witness: ZoneId, terms: Terms, now: Time) -> RenewalModel {
        let others = zone.gates.keys().copied().filter(|other| *other != witness).collect();
        RenewalModel { until: now.after_ms(terms.ttl.0 / 10 * 9), witness, others }
    }

    /// Returns the lease after `zone` has agreed. A renewal counts once the witness or all other
    /// zones have granted it.
    pub(super) fn agreed(&mut self, zone: ZoneId, lease: Option<Time>) -> Option<Time> {
        self.others.retain(|other| *other != zone && zone != self.witness);
        lease.map(|lease| if self.others.is_empty() { lease.max(self.until) } else { lease })
    }
}

impl TimerModel {
    pub(super) fn new(now: Time) -> TimerModel {
        TimerModel { gave: now, ..TimerModel::default() }
    }

    /// Returns whether the primary zone has been silent for a `ttl`, and a replica of this age was
    /// within the `lag` when the silence began.
    fn may_replace(&self, terms: Terms, behind_ms: u64, now: Time) -> bool {
        let silent_ms = now.since_us(self.gave) / 1_000;
        silent_ms >= terms.ttl.0 && behind_ms <= silent_ms + terms.lag.0
    }

    /// Checks a zone's response to a request, and the resulting record.
    pub(super) fn answered(
        &mut self,
        (before, after): (&Zone, &Zone),
        (announcement, request): (&ZoneAnnouncement, &WitnessRequest),
        granted: bool,
        now: Time,
    ) -> Result<(), String> {
        let is_watched = |zone: &Zone| zone.witness.is_some_and(|it| it.over == Some(zone.claim));
        let (meant, is_noted) = match request {
            WitnessRequest::Offer(_) => (is_watched(after), !after.owns() || is_watched(after)),
            WitnessRequest::Renew(witness, _, is_stopped) => {
                let is_owner = announcement.claim.zone == announcement.zone
                    && announcement.claim >= before.claim;
                let meant =
                    is_owner && before.elected.is_none_or(|elected| elected < announcement.claim);
                if meant {
                    self.gave = now;
                }
                (
                    meant,
                    !meant
                        || (after.witness, after.is_stopped_there) == (Some(*witness), *is_stopped),
                )
            }
            WitnessRequest::Stand(witness, behind_ms) => {
                let is_same =
                    announcement.claim == before.claim && before.witness == Some(*witness);
                let meant = is_same
                    && is_watched(before)
                    && self.may_replace(witness.terms, *behind_ms, now);
                let next = Claim { epoch: before.claim.epoch + 1, zone: announcement.zone };
                (meant, !meant || after.claim == next && is_watched(after))
            }
        };
        let promise = match request {
            WitnessRequest::Offer(_) => "a primary zone accepts its witness",
            WitnessRequest::Renew(..) => {
                "only the primary zone gets a lease, and none after an election"
            }
            WitnessRequest::Stand(..) => {
                "a standby is elected after a TTL of silence, if its lag is allowed"
            }
        };
        let answer = |is_granted| if is_granted { "granted" } else { "refused" };
        require(promise, answer(meant), answer(granted))?;
        let promise = "a zone records what it grants: the claim, its witness, and whether the application is stopped";
        ensure(
            is_noted && after.claim >= before.claim,
            promise,
            "a record",
            "none, or an older one",
        )
    }

    /// Checks the action that a zone considers due.
    pub(super) fn check_due(
        &mut self,
        zone: &Zone,
        due: Option<&Due>,
        now: Time,
    ) -> Result<(), String> {
        let meant = zone.witness.and_then(|witness| {
            if witness.zone == zone.own {
                return Some(Due::Ask(zone.claim.zone, WitnessRequest::Offer(witness.terms)));
            }
            if let Some(claim) = zone.elected {
                let since = self.elected.filter(|it| it.0 == claim).map_or(now, |it| it.1);
                self.elected = Some((claim, since));
                return (since.after_ms(witness.terms.ttl.0) <= now).then_some(Due::Accede(claim));
            }
            let (of, at) = self.copied.filter(|_| !zone.owns())?;
            let behind_ms = now.since_us(at) / 1_000;
            let is_watched = of == zone.claim && witness.over == Some(of);
            let is_candidate = is_watched && self.may_replace(witness.terms, behind_ms, now);
            is_candidate
                .then_some(Due::Ask(witness.zone, WitnessRequest::Stand(witness, behind_ms)))
        });
        let promise =
            "a standby campaigns after a TTL of silence, and takes over a TTL after its election";
        require(promise, &meant.as_ref(), &due)
    }
}
