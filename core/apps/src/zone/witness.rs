//! A witness: a cluster in a third place, by whose vote a zone takes over without a person.
//!
//! **The problem.** A zone that hears nothing of the owner cannot tell whether that is lost, or only the line to it. A third place
//! that hears nothing either still cannot. What helps is to make the silence mean something: an owner that is heard by neither has
//! stopped by itself.
//!
//! **The idea.** An owner with a witness runs its program under a *lease*, which it renews all the time ([`Round`]). The witness can
//! give it, and so can all other zones together. Whoever takes over needs the witness and itself, so it has one of those who gave each
//! lease. The witness keeps no database, and runs nothing.
//!
//! 1. A zone that the owner has not asked for [`Terms::ttl`] *stands*, if its copy is new enough.
//! 2. A witness that was not asked for as long either writes down the next claim, as that zone's. It gives the old owner no lease
//!    any more, and elects nobody else against that one.
//! 3. The zone hears so, writes down that it is [elected](Zone::elected), and gives no lease any more either.
//! 4. It waits for another `ttl`, by its own clock. Each lease was asked for before that began, so it is over.
//!
//! | what is away | what comes of it |
//! |---|---|
//! | the owner, or its lines to both | its program ends; another zone goes on after twice the `ttl` |
//! | the witness, or the owner's line to it | the other zones give the leases |
//! | another zone, or the owner's line to it | the witness gives them |
//! | the owner, and the copy is [too old](Terms::lag) | nobody takes over: a person is told what would be lost |
//! | both others | the program ends, until one is back or a person says that it is to go on without them |
//!
//! **A person's word counts more.** A witness watches [over one claim](Witness::over). A zone that a person promotes has another,
//! needs no lease, and is replaced by nobody, until the witness has found it.
//!
//! **No time is written down or sent**, only lengths of it: a zone is many nodes, whose clocks have nothing in common, and any of them
//! may answer. What a zone has promised is in its registry, which is read anew for each answer. What a node has timed ([`Vigil`]) begins
//! again when it starts, which only makes it wait longer. A node that the owner does not reach learns from a counter in the registry
//! that other nodes of its zone still renew the lease.
//!
//! Leases are those of Gray and Cheriton (1989), and a voter without data is the witness of Pâris (1986). **Where we depart** from
//! giving a vote only once one's own last lease is over, as in Raft's leader leases: that is twice as quick, but needs one clock
//! for each voter. The first `ttl` is there so that a line that stumbles moves nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use quorate_machine::Time;
use serde::{Deserialize, Serialize};

use super::{Claim, Gate, Said, Zone, ZoneId};
use crate::words::{Name, Span, Wrong};

/// The shortest and the longest [`Terms::ttl`]. Below that an address could not be lent for what is left of a lease.
pub const TTL: [Span; 2] = [Span(5_000), Span(3_600_000)];
/// Who has a lease counts on so much of it: clocks run within 5 % of the true time.
const LEASE_PERCENT: u64 = 90;
/// So often in a lease's time it is renewed.
const RENEWALS: u64 = 10;
/// A zone's registry records this many renewals in a lease's time, at most.
const SHARED_RENEWALS: u64 = 3;

/// What a witness goes by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Terms {
    /// How long a lease lasts, and how long an owner may be silent.
    pub ttl: Span,
    /// How much older than the owner's last sign of life a copy may be with which a zone goes on.
    pub lag: Span,
}

impl Default for Terms {
    fn default() -> Terms {
        Terms { ttl: Span(10_000), lag: Span(30_000) }
    }
}

impl Terms {
    /// Whether they can be kept.
    ///
    /// # Errors
    ///
    /// Which cannot, and what could.
    pub fn check(&self) -> Result<(), Wrong> {
        let [least, most] = TTL;
        if !(least..=most).contains(&self.ttl) {
            return Err(Wrong(format!("a witness's ttl is {least} to {most}, not {}", self.ttl)));
        }
        if self.lag < least {
            let lag = self.lag;
            return Err(Wrong(format!(
                "with a lag of {lag} no copy is new enough: allow {least} or more"
            )));
        }
        Ok(())
    }

    /// The time between two renewals, in milliseconds.
    #[must_use]
    pub fn renewal_ms(&self) -> u64 {
        self.ttl.0 / RENEWALS
    }

    /// When a lease that was asked for at this time is over, for who has it.
    fn lease_from(&self, asked: Time) -> Time {
        let percent = if bug!(zone_leases_allow_no_drift) { 100 } else { LEASE_PERCENT };
        asked.after_ms(self.ttl.0 * percent / 100)
    }

    /// Whether an owner that was silent for so long is replaced by a zone whose copy is so old.
    fn allow(&self, silent_ms: u64, behind_ms: u64) -> bool {
        let is_new = behind_ms.saturating_sub(silent_ms) <= self.lag.0;
        silent_ms >= self.ttl.0 && (is_new || bug!(old_copies_take_over))
    }
}

/// The witness of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Witness {
    /// Which cluster.
    pub zone: ZoneId,
    /// What it goes by.
    pub terms: Terms,
    /// Whose program runs under leases. Under any other claim there is no witness.
    pub over: Option<Claim>,
}

/// What one zone asks of another, besides [what it always says](Said).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Ask {
    /// The witness asks the owner to run under leases.
    Offer(Terms),
    /// The owner asks for a lease, and tells who the witness is, and where, and whether somebody has stopped the program.
    Renew(Witness, Vec<Gate>, bool),
    /// A zone asks the witness to be elected. Its copy had everything so many milliseconds ago.
    Stand(Witness, u64),
}

impl Zone {
    /// The same zone as the application's witness.
    #[must_use]
    pub fn witnessing(mut self, terms: Terms) -> Zone {
        self.witness = Some(Witness { zone: self.own, terms, over: None });
        self
    }

    /// Whether this zone is the witness: it runs nothing, and copies nothing.
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.witness.is_some_and(|witness| witness.zone == self.own)
    }

    /// The witness, if the owner runs under its leases.
    #[must_use]
    pub fn witnessed(&self) -> Option<Witness> {
        self.witness.filter(|witness| witness.over == Some(self.claim))
    }

    /// Another zone does not know the application any more. A witness elects nobody then, and an owner asks for no leases.
    pub fn is_unknown_to(&mut self, other: ZoneId) {
        let (is_witness, owner) = (self.is_witness(), self.claim.zone);
        match &mut self.witness {
            Some(witness) if is_witness && other == owner => witness.over = None,
            Some(witness) if witness.zone == other => self.witness = None,
            _ => {}
        }
    }

    /// This zone was elected, and [has waited](Due::Accede): it goes on with these databases.
    pub fn accede(&mut self, databases: BTreeMap<Name, u64>) {
        let Some(claim) = self.elected.take() else { return };
        self.begin_with(databases);
        (self.claim, self.gives) = (claim, None);
        self.call_off();
        if let Some(witness) = &mut self.witness {
            witness.over = Some(claim);
        }
    }

    fn takes_offer(&mut self, said: &Said, terms: Terms) -> bool {
        let is_another = |witness: Witness| witness.zone != said.zone;
        if self.owns() && self.witnessed().is_some_and(is_another) {
            return false;
        }
        self.hear(said);
        // An owner that has no room for where the witness is could not ask it.
        let may = self.gates.contains_key(&said.zone) && terms.check().is_ok();
        if self.owns() && self.witnessed().is_none() && may {
            self.witness = Some(Witness { zone: said.zone, terms, over: Some(self.claim) });
        }
        self.witnessed().is_some_and(|witness| !is_another(witness))
    }

    fn renews(&mut self, said: &Said, witness: Witness, gates: &[Gate]) -> bool {
        self.hear(said);
        let is_owner = said.claim == self.claim && said.zone == self.claim.zone;
        if !is_owner || witness.terms.check().is_err() {
            return bug!(leases_for_any_claim);
        }
        if witness.zone == self.own || !self.is_witness() {
            self.witness = Some(witness);
            self.note_gates(witness.zone, gates);
        }
        self.elected.is_none() || bug!(the_elected_give_leases)
    }

    fn elects(&mut self, said: &Said, witness: Witness, may: bool) -> bool {
        self.hear(said);
        let is_due = self.is_witness() && self.witnessed() == Some(witness) && may;
        if !is_due || said.claim != self.claim || said.zone == self.claim.zone {
            return false;
        }
        self.claim = Claim { epoch: self.claim.epoch + 1, zone: said.zone };
        self.witness = Some(Witness { over: Some(self.claim), ..witness });
        // What the new owner begins with it will say itself.
        self.began.clear();
        true
    }
}

/// What one node has timed about an application, by its own clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Vigil {
    /// When the owner was last given a lease here, or this began.
    asked: Time,
    /// Whose databases are copied here, and when that one had nothing more.
    copied: Option<(Claim, Time)>,
    /// Since when it is known that this zone is elected.
    elected: Option<(Claim, Time)>,
    lease: Option<Time>,
    /// The zone's count of renewals, and when this node first saw that value.
    renewals: (u64, Time),
}

/// What a zone that is not the owner has to do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Due {
    /// Ask this of that zone, and [hear](Zone::hear) what it says.
    Ask(ZoneId, Ask),
    /// All leases of the old owner are over: see [`Zone::accede`].
    Accede(Claim),
}

impl Vigil {
    /// That of a node that has just begun to look.
    #[must_use]
    pub fn new(now: Time) -> Vigil {
        Vigil { asked: now, copied: None, elected: None, lease: None, renewals: (0, now) }
    }

    /// Whether what is asked is granted. `zone` is as the registry has it now, and what changes in it is written before anybody is
    /// answered.
    pub fn answer(&mut self, zone: &mut Zone, said: &Said, ask: &Ask, now: Time) -> bool {
        match ask {
            _ if said.zone == zone.own => false,
            Ask::Offer(terms) => zone.takes_offer(said, *terms),
            Ask::Renew(witness, gates, is_stopped) => {
                let renews = zone.renews(said, *witness, gates);
                if renews {
                    (self.asked, zone.is_stopped_there) = (now, *is_stopped);
                }
                renews
            }
            Ask::Stand(witness, behind_ms) => {
                let may = witness.terms.allow(self.silent_ms(now), *behind_ms);
                zone.elects(said, *witness, may || bug!(witnesses_elect_whoever_asks))
            }
        }
    }

    /// Takes up renewals that other nodes of this zone have granted. Called before [`Vigil::answer`] and [`Vigil::due`]: otherwise
    /// a node that alone is cut off from the owner would replace it, and take the whole time of the cut for its silence.
    pub fn observe(&mut self, zone: &Zone, now: Time) {
        let Some(witness) = zone.witness.filter(|_| zone.evidence.renewals != self.renewals.0)
        else {
            return;
        };
        self.renewals = (zone.evidence.renewals, now);
        // A node that is asked itself knows the exact time.
        if self.silent_ms(now) > 2 * witness.terms.renewal_ms() {
            self.asked = now;
        }
    }

    /// Records a renewal that this node has just granted for the other nodes of its zone, unless one was recorded recently.
    pub fn share(&self, zone: &mut Zone, now: Time) {
        let is_due = |witness: Witness| {
            self.renewals.1.after_ms(witness.terms.ttl.0 / SHARED_RENEWALS) <= now
        };
        if zone.witness.is_some_and(is_due) {
            zone.evidence.renewals += 1;
        }
    }

    /// The copies here have all that the owner had at this time.
    pub fn copied(&mut self, claim: Claim, at: Time) {
        self.copied = Some((claim, at));
    }

    /// What is to be done. `now` is no earlier than `zone` was read.
    pub fn due(&mut self, zone: &Zone, now: Time) -> Option<Due> {
        let witness = zone.witness?;
        if zone.is_witness() {
            return Some(Due::Ask(zone.claim.zone, Ask::Offer(witness.terms)));
        }
        if let Some(claim) = zone.elected {
            self.elected.take_if(|(known, _)| *known != claim);
            let (_, since) = *self.elected.get_or_insert((claim, now));
            let has_waited = since.after_ms(witness.terms.ttl.0) <= now;
            return (has_waited || bug!(the_elected_do_not_wait)).then_some(Due::Accede(claim));
        }
        let (_, at) = self.copied.filter(|(claim, _)| *claim == zone.claim && !zone.owns())?;
        let (witness, behind_ms) = (zone.witnessed()?, now.since_us(at) / 1_000);
        let stands = witness.terms.allow(self.silent_ms(now), behind_ms);
        let stands = stands || bug!(zones_stand_though_they_hear_the_owner);
        stands.then_some(Due::Ask(witness.zone, Ask::Stand(witness, behind_ms)))
    }

    /// Takes up whether the program needs a lease. One that `runs` already when a witness comes has one to begin with: nobody is
    /// elected before the owner has asked for the next, and been silent.
    pub fn align(&mut self, zone: Option<&Zone>, runs: bool, now: Time) {
        match zone.map(|zone| (zone.owns(), zone.witnessed())) {
            // A program that has to end has no longer for it than it had.
            Some((false, _)) => {}
            Some((true, Some(Witness { terms, .. }))) => {
                self.lease.get_or_insert(if runs { terms.lease_from(now) } else { now });
            }
            Some((true, None)) | None => self.lease = None,
        }
    }

    /// Takes up what a round has come to so far.
    pub fn renewed(&mut self, round: &Round) {
        if let Some(lease) = self.lease.as_mut().filter(|_| round.is_granted()) {
            *lease = round.until.max(*lease);
        }
    }

    /// Until when the program may run on this node; nothing where it needs no lease.
    #[must_use]
    pub fn lease(&self) -> Option<Time> {
        self.lease
    }

    fn silent_ms(&self, now: Time) -> u64 {
        now.since_us(self.asked) / 1_000
    }
}

/// An owner asks all other zones for a lease, once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Round {
    witness: Witness,
    /// The other zones that have not agreed; none once the witness has.
    lacking: BTreeSet<ZoneId>,
    until: Time,
}

impl Round {
    /// Begins one, if `zone` needs leases. `now` is no later than that was read.
    #[must_use]
    pub fn begin(zone: &Zone, now: Time) -> Option<Round> {
        let witness = zone.witnessed().filter(|_| zone.owns())?;
        let others = zone.gates.keys().filter(|other| ![zone.own, witness.zone].contains(other));
        Some(Round {
            witness,
            lacking: others.copied().collect(),
            until: witness.terms.lease_from(now),
        })
    }

    /// What each is asked.
    #[must_use]
    pub fn ask(&self, zone: &Zone, is_stopped: bool) -> Ask {
        let gates = zone.gates.get(&self.witness.zone).cloned().unwrap_or_default();
        Ask::Renew(self.witness, gates, is_stopped)
    }

    /// A zone has granted it, or does not know the application, and so will never take it over.
    pub fn agreed(&mut self, zone: ZoneId) {
        if zone == self.witness.zone || bug!(any_zone_gives_the_lease) {
            self.lacking.clear();
        }
        if !bug!(only_witnesses_give_leases) {
            self.lacking.remove(&zone);
        }
    }

    fn is_granted(&self) -> bool {
        self.lacking.is_empty()
    }
}

#[cfg(test)]
mod tests;
