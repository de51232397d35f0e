//! Zones: an application that clusters in several places know, and one of them runs.
//!
//! **The problem.** A whole place can be lost: power, a fibre, a data centre. Another cluster is to go on with the program and
//! its database then. But from afar a place that is lost looks like one that is only cut off, and goes on. With two places
//! nobody can tell, so a person does, and is told what may be lost. With a third one, a [`witness`], no person is needed.
//!
//! **The idea.** Each cluster keeps what it knows in one entry of its registry, which never has two opinions: a [`Zone`]. It
//! says whose the application is, by a [`Claim`]: an epoch that only rises, and the zone that began it. Zones tell each other
//! theirs ([`Said`]) again and again, and the higher one counts for both. Who is not the owner runs nothing, and copies the
//! owner's database.
//!
//! | what happens | what comes of it |
//! |---|---|
//! | the owner is silent, and a person promotes another zone | that one claims the next epoch, and goes on with what it has copied |
//! | the old owner returns | it hears of the higher claim: its program ends, what it had that the new owner lacks is set aside, and it copies |
//! | a person promotes a zone while the owner is there | that zone [wants](Zone::wants) the application; the owner's program ends and the owner [gives](Zone::gives) it; once all of it is copied the zone claims it. Nothing is lost |
//! | that is called off, or takes too long | the zone wants it no more, and the owner's program starts again |
//! | two zones are promoted at once | both run until they hear each other; then the one with the higher id goes on, and the other sets aside what it had |
//!
//! **Before a program starts** on a node that was away, that asks the other zones once ([`Inquiry`]): its own may have been lost
//! together with it, and another one promoted. Who is not reached is not waited for longer than a moment. What was silent may be lost
//! itself, and then nobody would run the program.
//!
//! **What "nothing is lost" rests on.** The owner's nodes [prove](proof) what they have, a [standby] reports only what was proven,
//! and a [promotion] is lossless only by a handover with that proof.
//!
//! **Called off or claimed** is decided in the entry of the zone that wants it, so it is one of the two. The owner may hear of the
//! one and then, late, of what was before. So what a zone says is [numbered](Said::turn), and the owner starts again only
//! by what was said after it began to give.
//!
//! **Where we depart** from what databases do between places (Patroni's standby clusters, PostgreSQL's timelines): the old primary is
//! not left to a person, who has to know that it must not start. It asks by itself, and gives way.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use quorate_machine::Time;
use serde::{Deserialize, Serialize};

use crate::words::{Id, Name, Wrong, as_text};
use promotion::Evidence;
use witness::Witness;

pub mod promotion;
pub mod proof;
pub mod standby;
pub mod witness;

/// The most zones that know an application.
pub const MAX_ZONES: usize = 8;
/// The most nodes by which a zone is reached.
pub const MAX_GATES: usize = 8;

/// So many owners back it is known that a zone that was away has nothing of its own.
const MAX_BEGAN: usize = 16;
/// Other zones have so long to say whose an application is, before it starts on a node that was away.
pub const ANSWER_WITHIN_MS: u64 = 5_000;

as_text! { ZoneId }

/// Which cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ZoneId(pub [u8; 16]);

impl fmt::Display for ZoneId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for ZoneId {
    type Err = Wrong;

    fn from_str(text: &str) -> Result<ZoneId, Wrong> {
        let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| digits);
        let number =
            number.ok_or_else(|| Wrong(format!("`{}` is no cluster's id", text.escape_debug())))?;
        Ok(ZoneId(number.to_be_bytes()))
    }
}

/// That an application is a zone's, from an epoch on. The higher one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// Rises with each new owner.
    pub epoch: u64,
    /// The owner.
    pub zone: ZoneId,
}

/// That a zone wants the application. Wished again, it is another wish: what was given for the first is old by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wish {
    /// What it would claim.
    pub claim: Claim,
    /// See [`Zone::turn`].
    pub turn: u64,
}

/// A node by which a zone is reached.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gate {
    /// Which.
    pub node: Id,
    /// Its address, as `host:port`.
    pub address: String,
}

/// What a cluster knows of the zones of an application.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Zone {
    /// This cluster.
    pub own: ZoneId,
    /// By which zones know each other.
    pub secret: String,
    /// Whose the application is: the highest claim that was heard of.
    pub claim: Claim,
    /// What each database was when owners began with it, by the checksum of its pages, the latest last. All of that is in what the
    /// owner has: whoever took it without being given it begins a new list.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub began: BTreeMap<Name, Vec<u64>>,
    /// This zone is to have it, and waits until the owner has given it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wants: Option<Claim>,
    /// This zone's program ends, for another to have all that it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gives: Option<Wish>,
    /// Rises whenever this zone wants something else.
    #[serde(default)]
    pub turn: u64,
    /// Where the other zones are reached.
    pub gates: BTreeMap<ZoneId, Vec<Gate>>,
    /// Who elects another owner when this one is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,
    /// The witness has elected this zone, which waits until the old owner's leases are over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elected: Option<Claim>,
    /// Somebody had stopped the program when the owner last asked for a lease. A zone that is elected leaves it so.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_stopped_there: bool,
    /// What this zone's promotions rest on.
    #[serde(default, skip_serializing_if = "Evidence::is_empty")]
    pub evidence: Evidence,
}

/// What a zone says to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Said {
    /// Who says it.
    pub zone: ZoneId,
    /// Whose the application is, as far as it knows.
    pub claim: Claim,
    /// See [`Zone::began`].
    pub began: BTreeMap<Name, Vec<u64>>,
    /// See [`Zone::wants`].
    pub wants: Option<Claim>,
    /// Tells what is said later from what was said before.
    pub turn: u64,
    /// Where it is reached.
    pub gates: Vec<Gate>,
}

impl Zone {
    /// An application that is this cluster's own so far.
    #[must_use]
    pub fn new(own: ZoneId, secret: String) -> Zone {
        Zone {
            own,
            secret,
            claim: Claim { epoch: 1, zone: own },
            began: BTreeMap::new(),
            wants: None,
            gives: None,
            turn: 0,
            gates: BTreeMap::new(),
            witness: None,
            elected: None,
            is_stopped_there: false,
            evidence: Evidence::default(),
        }
    }

    /// Whether the application is this zone's.
    #[must_use]
    pub fn owns(&self) -> bool {
        self.claim.zone == self.own
    }

    /// Whether its program may run here.
    #[must_use]
    pub fn runs(&self) -> bool {
        self.owns() && self.gives.is_none()
    }

    /// What this zone would claim next.
    #[must_use]
    pub fn next_claim(&self) -> Claim {
        let gives = self.gives.filter(|_| !bug!(taken_back_with_the_same_epoch));
        let given = gives.map_or(0, |wish| wish.claim.epoch);
        let elected = self.elected.map_or(0, |claim| claim.epoch);
        Claim { epoch: self.claim.epoch.max(given).max(elected) + 1, zone: self.own }
    }

    /// What this zone says to others, which is reached by these nodes.
    #[must_use]
    pub fn says(&self, gates: Vec<Gate>) -> Said {
        let Zone { own: zone, claim, began, wants, turn, .. } = self.clone();
        Said { zone, claim, began, wants, turn, gates }
    }

    /// Another zone has said this. Whether anything is otherwise now, and has to be written down.
    pub fn hear(&mut self, said: &Said) -> bool {
        let before = self.clone();
        if said.zone == self.own {
            return false;
        }
        let is_higher = match bug!(equal_epochs_stay) {
            true => said.claim.epoch > self.claim.epoch,
            false => said.claim > self.claim,
        };
        if is_higher && said.claim.zone == self.own && self.witness.is_some() {
            self.elected = self.elected.max(Some(said.claim));
        } else if said.claim == self.claim && said.zone == said.claim.zone {
            // Who has heard of the owner from a witness has not heard this.
            self.began.clone_from(&said.began);
        } else if is_higher && !(self.owns() && bug!(fences_are_not_heard)) {
            (self.claim, self.gives) = (said.claim, None);
            self.elected.take_if(|elected| *elected < said.claim);
            self.began.clone_from(&said.began);
            // What it wanted is another epoch's by now.
            if self.wants.take().is_some() {
                self.turn += 1;
            }
        }
        if self.owns() {
            self.gives = self.gives_now(said);
        }
        self.note_gates(said.zone, &said.gates);
        *self != before
    }

    fn note_gates(&mut self, zone: ZoneId, gates: &[Gate]) {
        let room = self.gates.len() < MAX_ZONES || self.gates.contains_key(&zone);
        if room && !gates.is_empty() && zone != self.own {
            self.gates.insert(zone, gates.iter().take(MAX_GATES).cloned().collect());
        }
    }

    /// To whom this zone, whose the application is, gives it after that was said.
    fn gives_now(&self, said: &Said) -> Option<Wish> {
        let wish = said.wants.map(|claim| Wish { claim, turn: said.turn });
        let wish = wish.filter(|wish| wish.claim > self.claim && wish.claim.zone == said.zone);
        match self.gives {
            // Another zone's turn comes once that one has it, or wants it no more.
            Some(given) if given.claim.zone != said.zone => Some(given),
            // It was said before.
            Some(given) if said.turn <= given.turn => Some(given),
            _ => wish,
        }
    }

    /// What this zone waits for.
    #[must_use]
    pub fn wish(&self) -> Option<Wish> {
        self.wants.map(|claim| Wish { claim, turn: self.turn })
    }

    /// What the other zone may be told that it has been given, whose program has `ended` here or not.
    #[must_use]
    pub fn has_given(&self, ended: bool) -> Option<Wish> {
        self.gives.filter(|_| ended || bug!(given_before_it_has_ended))
    }

    /// Whether a database that was this zone's own has to be kept as a file before it becomes like the owner's: that one lacks
    /// what was committed here since.
    #[must_use]
    pub fn is_lost(&self, database: &Name, own: u64, owners: u64) -> bool {
        let is_known =
            own == owners || self.began.get(database).is_some_and(|began| began.contains(&own));
        !is_known && !bug!(old_zones_keep_nothing)
    }

    /// A person wants the application here, and its owner is there to give it.
    pub fn want(&mut self) -> Claim {
        let wanted = self.next_claim();
        if self.wants != Some(wanted) {
            self.wants = Some(wanted);
            self.turn += 1;
        }
        wanted
    }

    /// It is left where it is.
    pub fn call_off(&mut self) {
        if self.wants.take().is_some() {
            self.turn += 1;
        }
    }

    /// The owner has given the application, whose databases are these.
    pub fn receive(&mut self, databases: BTreeMap<Name, u64>) {
        for (database, sum) in databases {
            let began = self.began.entry(database).or_default();
            began.push(sum);
            began.drain(..began.len().saturating_sub(MAX_BEGAN));
        }
        self.take_back();
    }

    /// A person says that the application is this zone's from now on, whose databases are these. The owner may have had more.
    pub fn take(&mut self, databases: BTreeMap<Name, u64>) {
        self.begin_with(databases);
        self.take_back();
    }

    fn begin_with(&mut self, databases: BTreeMap<Name, u64>) {
        self.began = databases.into_iter().map(|(name, sum)| (name, [sum].into())).collect();
    }

    /// A person says that the application stays this zone's, though another one was about to be given it, or no lease comes.
    pub fn take_back(&mut self) {
        let wants = self.wants.filter(|wants| Some(*wants) > self.elected);
        self.claim = wants.unwrap_or_else(|| self.next_claim());
        (self.gives, self.elected) = (None, None);
        self.call_off();
    }
}

/// A node that was away asks the other zones whose an application is. Until that is over its program does not start.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Inquiry {
    waits: BTreeSet<ZoneId>,
    until: Time,
}

impl Inquiry {
    /// Begins to ask `others`.
    #[must_use]
    pub fn begin(others: impl IntoIterator<Item = ZoneId>, now: Time) -> Inquiry {
        Inquiry { waits: others.into_iter().collect(), until: now.after_ms(ANSWER_WITHIN_MS) }
    }

    /// A zone has answered, and what it said [was heard](Zone::hear).
    pub fn answered(&mut self, zone: ZoneId) {
        self.waits.remove(&zone);
    }

    /// Whether what is known by now counts.
    #[must_use]
    pub fn is_over(&self, now: Time) -> bool {
        bug!(returns_without_asking => return true);
        self.waits.is_empty() || self.until <= now
    }

    /// When it is over though somebody has not answered.
    #[must_use]
    pub fn deadline(&self) -> Time {
        self.until
    }
}

/// How a node's copy of another zone's databases stands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Followed {
    /// The owner whose they are; nothing before all of them are there.
    pub claim: Option<Claim>,
    /// Each database by the number of its last change and the checksum of its pages.
    pub stands: BTreeMap<Name, (u64, u64)>,
    /// What the owner has ended with, in order to give it: all of that is here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given: Option<Wish>,
    /// The copy has every commit acknowledged before this time, in milliseconds since 1970 by this node's clock. 0 if unknown.
    pub at_ms: u64,
    /// Since when the owner has confirmed nothing, if that is more than a few seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// When the owner announced a clean shutdown before it fell silent. A hint only: it may have run again since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_ms: Option<u64>,
    /// What is wrong, and what helps.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// Where the newest database is that was set aside here.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub aside: String,
    /// The reporting node requires [`proof`]. Nodes of earlier versions do not.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub checks_proof: bool,
    /// The owner's node that was copied last runs an earlier version, and gives no proof.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub unconfirmed: bool,
}

impl Followed {
    /// What tells a copy with more from one with less.
    #[must_use]
    pub fn reach(&self) -> (Option<Claim>, u64) {
        (self.claim, self.stands.values().map(|(changes, _)| changes).sum())
    }

    /// What each database is, by its checksum.
    #[must_use]
    pub fn sums(&self) -> BTreeMap<Name, u64> {
        self.stands.iter().map(|(name, (_, sum))| (name.clone(), *sum)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADA: ZoneId = ZoneId([1; 16]);
    const BEN: ZoneId = ZoneId([2; 16]);

    /// Ada's zone owns it, and Ben's knows that.
    fn two() -> (Zone, Zone) {
        let (ada, mut ben) = (Zone::new(ADA, String::new()), Zone::new(BEN, String::new()));
        ben.claim = ada.claim;
        (ada, ben)
    }

    #[test]
    fn what_one_node_of_a_zone_says_late_changes_nothing() {
        let (mut ada, mut ben) = two();
        let before = ben.says(Vec::new());
        ben.want();
        let wants = ben.says(Vec::new());
        assert!(ada.hear(&wants) && !ada.runs() && ada.has_given(false).is_none());
        assert_eq!(ada.has_given(true), ben.wish());
        assert!(!ada.hear(&before) && !ada.runs(), "it was said before it was wanted");
        ben.call_off();
        assert!(ada.hear(&ben.says(Vec::new())) && ada.runs());
        // Wanted again, it is another wish: what was given for the first one is old.
        let first = wants.wants.map(|claim| Wish { claim, turn: wants.turn });
        ben.want();
        assert!(ada.hear(&ben.says(Vec::new())) && ada.has_given(true) != first);
        assert!(!ada.hear(&wants) && ada.has_given(true) == ben.wish());
    }

    #[test]
    fn the_higher_claim_counts_for_both() {
        let (mut ada, mut ben) = two();
        let began = BTreeMap::from([("main".parse().unwrap(), 7)]);
        ben.take(began);
        ada.take(BTreeMap::new());
        assert!(ada.runs() && ben.runs() && ada.claim.epoch == ben.claim.epoch);
        assert!(ada.hear(&ben.says(Vec::new())) && !ada.owns());
        assert!(!ben.hear(&ada.says(Vec::new())) && ben.runs());
        let main = "main".parse().unwrap();
        assert!(ada.is_lost(&main, 8, 9) && !ada.is_lost(&main, 7, 9) && !ada.is_lost(&main, 9, 9));

        // Given on, all of it is in what the owner has. Taken, it may not be.
        ben.receive(BTreeMap::from([(main.clone(), 10)]));
        assert!(ada.hear(&ben.says(Vec::new())));
        assert!(!ada.is_lost(&main, 7, 11) && !ada.is_lost(&main, 10, 11));
        ben.take(BTreeMap::from([(main.clone(), 7)]));
        assert!(ada.hear(&ben.says(Vec::new())));
        assert!(!ada.is_lost(&main, 7, 11) && ada.is_lost(&main, 10, 11));
    }

    #[test]
    fn an_id_is_read_as_it_is_written() {
        assert_eq!(ADA.to_string().parse(), Ok(ADA));
        for bad in ["", "01", &"g".repeat(32), &format!("+{}", "1".repeat(31))] {
            assert!(bad.parse::<ZoneId>().is_err(), "{bad}");
        }
    }
}
