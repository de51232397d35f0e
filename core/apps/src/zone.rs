//! Zones: an application that is replicated to clusters at several sites, and runs in one of them.
//!
//! **The problem.** An entire site can be lost through a power failure, a cut fibre or a data
//! centre outage. Another cluster should then take over the program and its database. From a
//! distance, however, a lost site looks the same as one that is only partitioned and still running.
//! With two sites software cannot distinguish the cases, so an operator decides, after being shown
//! what may be lost. With a third site, a [`witness`], failover is automatic.
//!
//! **The design.** Each cluster stores its state in a single registry entry, a [`Zone`], so the
//! cluster always has one consistent view. The entry identifies the primary zone (the *owner*) by a
//! [`Claim`]: an epoch that only increases, and the zone that started it. Zones periodically
//! exchange their status ([`ZoneAnnouncement`]), and both adopt the higher claim. A standby zone runs nothing
//! and replicates the primary zone's databases.
//!
//! | event | result |
//! |---|---|
//! | the primary zone is unreachable, and an operator promotes a standby | the standby claims the next epoch and continues from its replica |
//! | the old primary zone returns | it learns of the higher claim, stops its program, quarantines a database with commits that the new primary does not have, and becomes a standby |
//! | an operator promotes a standby while the primary zone is up | the standby [requests](Zone::wants) a switchover; the primary stops its program and [hands over](Zone::gives); the standby claims the application once it has replicated everything. No commit is lost |
//! | the switchover is cancelled or times out | the standby withdraws its request, and the primary zone restarts its program |
//! | two zones are promoted at once | both run until they reach each other; then the one with the higher ID continues, and the other quarantines its database |
//!
//! **Startup check.** Before a node that was down starts the program, it queries the other zones
//! once ([`Inquiry`]), because its entire zone may have been down and another one promoted. The
//! node waits only briefly for an unreachable zone. That zone may itself be lost, and waiting
//! longer would leave the program running nowhere.
//!
//! **Why a switchover is lossless.** The primary zone's nodes [prove](proof) which commits they
//! have, a [standby] reports only what was proven, and a [promotion] counts as lossless only after
//! a handover with that proof.
//!
//! **Cancellation.** The requesting zone's entry decides whether a switchover is cancelled or
//! completed, so exactly one of the two happens. The primary zone may receive an older status
//! message after a newer one. Status messages therefore carry a [sequence number](ZoneAnnouncement::turn), and
//! the primary restarts its program only on a message that is newer than the request it is serving.
//!
//! **Difference from other systems.** With Patroni's standby clusters and PostgreSQL's timelines,
//! an operator must know not to start the old primary. Here the old primary checks for itself and
//! steps down.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::str::FromStr;

use quorate_machine::Time;
use quorate_machine::sorted::SortedSet;
use serde::{Deserialize, Serialize};

use crate::values::{Id, Name, ValidationError, as_text};
use promotion::Evidence;
use witness::Witness;

pub mod promotion;
pub mod proof;
pub mod standby;
pub mod witness;

/// Maximum number of zones per application.
pub const MAX_ZONES: usize = 8;
/// Maximum number of endpoints per zone.
pub const MAX_GATES: usize = 8;

/// Number of past handovers for which database checksums are retained. They let a returning zone
/// recognize that it has no unreplicated commits.
const MAX_HANDOVER_CHECKSUMS: usize = 16;
quorate_machine::limit!(MAX_HANDOVER_CHECKSUMS: usize, 2..=4);
/// How long a node that was down waits for the other zones to name the primary zone before it
/// starts the program, in milliseconds.
pub const ANSWER_WITHIN_MS: u64 = 5_000;

as_text! { ZoneId }

/// The ID of a zone's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ZoneId(pub [u8; 16]);

impl ZoneId {
    /// Returns the tag of the service instances that are imported from this zone.
    #[must_use]
    pub fn tag(self) -> String {
        format!("zone-{:.10}", self.to_string())
    }
}

impl fmt::Display for ZoneId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for ZoneId {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<ZoneId, ValidationError> {
        let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| digits);
        let number = number.ok_or_else(|| {
            ValidationError(format!("`{}` is not a valid cluster ID", text.escape_debug()))
        })?;
        Ok(ZoneId(number.to_be_bytes()))
    }
}

/// A zone's claim to be an application's primary zone from an epoch on. The higher of two claims
/// wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// The epoch, which increases with each change of the primary zone.
    pub epoch: u64,
    /// The primary zone.
    pub zone: ZoneId,
}

/// A standby zone's switchover request. A repeated request is a distinct one, because a handover
/// made for the first is stale by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SwitchoverRequest {
    /// The claim that the requesting zone will make.
    pub claim: Claim,
    /// The request's sequence number. See [`Zone::turn`].
    pub turn: u64,
}

/// A zone endpoint: a node through which other zones reach a zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gate {
    /// The node's ID.
    pub node: Id,
    /// The node's address, as `host:port`.
    pub address: String,
}

/// A cluster's record of an application's zones.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Zone {
    /// The ID that this cluster had when it was linked. A recovery of the cluster does not change it.
    pub own: ZoneId,
    /// The shared secret with which the zones authenticate each other.
    pub secret: String,
    /// The highest claim seen, which identifies the primary zone.
    pub claim: Claim,
    /// For each database, its page checksums at past promotions, oldest first. The current primary
    /// zone has every commit up to each of these states. A promotion without a handover starts a
    /// new list.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub began: BTreeMap<Name, Vec<u64>>,
    /// The claim for which this zone has requested a switchover, while it waits for the primary
    /// zone to hand over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wants: Option<Claim>,
    /// The switchover request that this zone is serving: it stops its program so that the
    /// requesting zone gets every commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gives: Option<SwitchoverRequest>,
    /// A sequence number that increases whenever this zone makes or withdraws a switchover request.
    #[serde(default)]
    pub turn: u64,
    /// The endpoints of the other zones.
    pub gates: BTreeMap<ZoneId, Vec<Gate>>,
    /// The zone witness, which elects a new primary zone when the current one is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,
    /// The claim for which the witness has elected this zone, while the zone waits for the old
    /// primary's leases to expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elected: Option<Claim>,
    /// Whether the application was stopped when the primary zone last requested a lease. If so, an
    /// elected zone leaves it stopped.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_stopped_there: bool,
    /// The evidence for this zone's promotions.
    #[serde(default, skip_serializing_if = "Evidence::is_empty")]
    pub evidence: Evidence,
}

/// The status message that one zone sends to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ZoneAnnouncement {
    /// The sending zone.
    pub zone: ZoneId,
    /// The highest claim that the sender has seen.
    pub claim: Claim,
    /// The database checksums at past promotions. See [`Zone::began`].
    pub began: BTreeMap<Name, Vec<u64>>,
    /// The sender's pending switchover request. See [`Zone::wants`].
    pub wants: Option<Claim>,
    /// The sender's sequence number, which orders its status messages.
    pub turn: u64,
    /// The sender's endpoints.
    pub gates: Vec<Gate>,
}

/// Omits the secret.
impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let public = Zone { secret: String::new(), ..self.clone() };
        f.write_str(&serde_json::to_string(&public).map_err(|_| fmt::Error)?)
    }
}

impl Zone {
    /// Returns the record of an application whose primary and only zone is this cluster.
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

    /// Returns whether this zone is the primary zone.
    #[must_use]
    pub fn owns(&self) -> bool {
        self.claim.zone == self.own
    }

    /// Returns whether the program may run in this zone: it is the primary and is not handing over.
    #[must_use]
    pub fn runs(&self) -> bool {
        self.owns() && self.gives.is_none()
    }

    /// Returns the zones with which this one shares services and events, and their endpoints.
    pub fn peers(&self) -> impl Iterator<Item = (&ZoneId, &Vec<Gate>)> {
        let is_witness =
            |zone: ZoneId| self.witness.is_some_and(|it| [zone, self.own].contains(&it.zone));
        self.gates.iter().filter(move |(zone, gates)| {
            **zone != self.own && !is_witness(**zone) && !gates.is_empty()
        })
    }

    /// Compares secrets in a time that does not depend on where they differ.
    #[must_use]
    pub fn has_secret(&self, secret: &str) -> bool {
        let differences =
            self.secret.bytes().zip(secret.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
        core::hint::black_box(differences) == 0 && self.secret.len() == secret.len()
    }

    /// Returns the claim that this zone would make if it were promoted now.
    #[must_use]
    pub fn next_claim(&self) -> Claim {
        let given = self.gives.map_or(0, |request| request.claim.epoch);
        bug!(taken_back_with_the_same_epoch => let given = 0);
        let elected = self.elected.map_or(0, |claim| claim.epoch);
        // The witness may have elected another zone meanwhile, and an operator overrides it.
        let may_be_replaced = self.owns() && self.witnessed().and(self.third_site()).is_some();
        let current = self.claim.epoch + u64::from(may_be_replaced);
        Claim { epoch: current.max(given).max(elected) + 1, zone: self.own }
    }

    /// Returns this zone's status message, with `gates` as its endpoints.
    #[must_use]
    pub fn says(&self, gates: Vec<Gate>) -> ZoneAnnouncement {
        let Zone { own: zone, claim, began, wants, turn, .. } = self.clone();
        ZoneAnnouncement { zone, claim, began, wants, turn, gates }
    }

    /// Processes another zone's status message. Returns whether the record changed and must be
    /// written to the registry.
    pub fn hear(&mut self, announcement: &ZoneAnnouncement) -> bool {
        let before = self.clone();
        if announcement.zone == self.own {
            return false;
        }
        let is_higher = announcement.claim > self.claim;
        bug!(equal_epochs_stay => let is_higher = announcement.claim.epoch > self.claim.epoch);
        let elects_this_zone = announcement.claim.zone == self.own && self.witness.is_some();
        bug!(fences_are_not_heard =>
            let is_higher = is_higher && (elects_this_zone || !self.owns()));
        if is_higher && elects_this_zone {
            self.elected = self.elected.max(Some(announcement.claim));
        } else if announcement.claim == self.claim && announcement.zone == announcement.claim.zone {
            // A zone that learned of the claim from the witness does not have the checksums yet.
            self.began.clone_from(&announcement.began);
        } else if is_higher {
            (self.claim, self.gives) = (announcement.claim, None);
            self.elected.take_if(|elected| *elected < announcement.claim);
            self.began.clone_from(&announcement.began);
            // The new epoch supersedes this zone's switchover request.
            if self.wants.take().is_some() {
                self.turn += 1;
            }
        }
        if self.owns() {
            self.gives = self.request_to_serve(announcement);
        }
        self.record_endpoints(announcement.zone, &announcement.gates);
        *self != before
    }

    fn record_endpoints(&mut self, zone: ZoneId, gates: &[Gate]) {
        let room = self.gates.len() < MAX_ZONES || self.gates.contains_key(&zone);
        if room && !gates.is_empty() && zone != self.own {
            self.gates.insert(zone, gates.iter().take(MAX_GATES).cloned().collect());
        }
    }

    /// Returns the switchover request that this primary zone should serve after receiving `announcement`.
    fn request_to_serve(&self, announcement: &ZoneAnnouncement) -> Option<SwitchoverRequest> {
        let request =
            announcement.wants.map(|claim| SwitchoverRequest { claim, turn: announcement.turn });
        let request = request.filter(|request| {
            request.claim > self.claim && request.claim.zone == announcement.zone
        });
        match self.gives {
            // Serve one zone at a time, until its switchover completes or is cancelled.
            Some(given) if given.claim.zone != announcement.zone => Some(given),
            // Ignore a message that is not newer than the request being served.
            Some(given) if announcement.turn <= given.turn => Some(given),
            _ => request,
        }
    }

    /// Returns this zone's pending switchover request.
    #[must_use]
    pub fn wish(&self) -> Option<SwitchoverRequest> {
        self.wants.map(|claim| SwitchoverRequest { claim, turn: self.turn })
    }

    /// Returns the switchover request that may be reported as handed over. `ended` is whether the
    /// program has exited in this zone.
    #[must_use]
    pub fn has_given(&self, ended: bool) -> Option<SwitchoverRequest> {
        bug!(given_before_it_has_ended => let ended = true);
        self.gives.filter(|_| ended)
    }

    /// Returns whether this former primary's database, with checksum `own`, must be quarantined
    /// before it is overwritten with the new primary's, with checksum `owners`. That is the case if
    /// it may have commits that the new primary does not.
    #[must_use]
    pub fn is_lost(&self, database: &Name, own: u64, owners: u64) -> bool {
        own != owners && !self.began.get(database).is_some_and(|began| began.contains(&own))
    }

    /// Requests a switchover to this zone, and returns the claim that it will make.
    pub fn want(&mut self) -> Claim {
        let wanted = self.next_claim();
        if self.wants != Some(wanted) {
            self.wants = Some(wanted);
            self.turn += 1;
        }
        wanted
    }

    /// Cancels this zone's switchover request.
    pub fn call_off(&mut self) {
        if self.wants.take().is_some() {
            self.turn += 1;
        }
    }

    /// Completes a switchover to this zone. `databases` has the checksum of each database that was
    /// handed over.
    pub fn receive(&mut self, databases: BTreeMap<Name, u64>) {
        for (database, sum) in databases {
            let began = self.began.entry(database).or_default();
            began.push(sum);
            began.drain(..began.len().saturating_sub(MAX_HANDOVER_CHECKSUMS::get()));
        }
        let had_leases = self.witnessed().is_some();
        self.take_back();
        if had_leases {
            self.require_leases(self.claim);
        }
    }

    /// Promotes this zone without a handover, so the old primary may have had more commits.
    /// `databases` has the checksum of each local database.
    pub fn take(&mut self, databases: BTreeMap<Name, u64>) {
        self.reset_checksums(databases);
        self.take_back();
    }

    fn reset_checksums(&mut self, databases: BTreeMap<Name, u64>) {
        self.began = databases.into_iter().map(|(name, sum)| (name, [sum].into())).collect();
    }

    /// Makes this zone the primary under a new epoch. An operator uses this to keep the application
    /// during a handover, or when no lease is granted.
    pub fn take_back(&mut self) {
        let wants = self.wants.filter(|wants| Some(*wants) > self.elected);
        self.claim = wants.unwrap_or_else(|| self.next_claim());
        (self.gives, self.elected) = (None, None);
        self.call_off();
    }
}

/// A returning node's query to the other zones for the current primary zone. The program does not
/// start until the query is over.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Inquiry {
    pending: SortedSet<ZoneId>,
    until: Time,
}

impl Inquiry {
    /// Starts a query to the zones in `others`.
    #[must_use]
    pub fn begin(others: impl IntoIterator<Item = ZoneId>, now: Time) -> Inquiry {
        Inquiry { pending: others.into_iter().collect(), until: now.after_ms(ANSWER_WITHIN_MS) }
    }

    /// Records that `zone` has answered, and that its status [has been processed](Zone::hear).
    pub fn answered(&mut self, zone: ZoneId) {
        self.pending.remove(&zone);
    }

    /// Returns whether all zones have answered or the query has timed out.
    #[must_use]
    pub fn is_over(&self, now: Time) -> bool {
        bug!(returns_without_asking => return true);
        self.pending.is_empty() || self.until <= now
    }

    /// Returns when the query times out.
    #[must_use]
    pub fn deadline(&self) -> Time {
        self.until
    }
}

/// The status of a standby node's replicas of the primary zone's databases. It may gain fields, so
/// start from [`Followed::default`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Followed {
    /// The claim of the primary zone that was replicated, or `None` until all databases have been
    /// copied.
    pub claim: Option<Claim>,
    /// The position of each database: the number of its last transaction and the checksum of its
    /// pages.
    pub stands: BTreeMap<Name, (u64, u64)>,
    /// The switchover request for which the primary zone has stopped its program, once this node
    /// has every commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given: Option<SwitchoverRequest>,
    /// The replica has every commit acknowledged before this time, in milliseconds since 1970 by
    /// this node's clock. 0 if unknown.
    pub at_ms: u64,
    /// The time since which the primary zone has confirmed nothing, if that is more than a few
    /// seconds ago.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// When the primary zone announced a clean shutdown before it became unreachable. A hint only:
    /// it may have run again since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_ms: Option<u64>,
    /// The current problem and a suggested fix, or empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The path of the newest quarantined database on this node.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub aside: String,
    /// Always set, because version 0.3 promotes a zone without loss only if its nodes require [`proof`].
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub checks_proof: bool,
    /// The fencing token of the primary whose commits were replicated, or of an earlier primary.
    /// `None` if either node runs an earlier version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
}

impl Followed {
    /// Returns a key that orders replicas by how far ahead they are: the claim, then the total
    /// number of transactions.
    #[must_use]
    pub fn reach(&self) -> (Option<Claim>, u64) {
        (self.claim, self.stands.values().map(|(changes, _)| changes).sum())
    }

    /// Orders this replica and one with `claim` and `token` by their primaries, if that is known.
    /// This takes precedence over [`reach`](Self::reach), as a restore resets transaction numbers.
    pub(crate) fn compare_primaries(&self, claim: Option<Claim>, token: Option<u64>) -> Ordering {
        match (self.token, token) {
            (Some(own), Some(other)) if self.claim == claim => own.cmp(&other),
            _ => Ordering::Equal,
        }
    }

    /// Returns the checksum of each database.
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

    /// Returns two zones that agree that Ada's is the primary.
    fn two() -> (Zone, Zone) {
        let (ada, mut ben) = (Zone::new(ADA, String::new()), Zone::new(BEN, String::new()));
        ben.claim = ada.claim;
        (ada, ben)
    }

    #[test]
    fn a_delayed_status_message_changes_nothing() {
        let (mut ada, mut ben) = two();
        let before = ben.says(Vec::new());
        ben.want();
        let wants = ben.says(Vec::new());
        assert!(ada.hear(&wants) && !ada.runs() && ada.has_given(false).is_none());
        assert_eq!(ada.has_given(true), ben.wish());
        assert!(!ada.hear(&before) && !ada.runs(), "a status from before the request is ignored");
        ben.call_off();
        assert!(ada.hear(&ben.says(Vec::new())) && ada.runs());
        // A repeated request is a distinct one, and the handover for the first is stale.
        let first = wants.wants.map(|claim| SwitchoverRequest { claim, turn: wants.turn });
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

        // After a switchover the new primary has all earlier commits. After a forced promotion it
        // may not.
        ben.receive(BTreeMap::from([(main.clone(), 10)]));
        assert!(ada.hear(&ben.says(Vec::new())));
        assert!(!ada.is_lost(&main, 7, 11) && !ada.is_lost(&main, 10, 11));
        ben.take(BTreeMap::from([(main.clone(), 7)]));
        assert!(ada.hear(&ben.says(Vec::new())));
        assert!(!ada.is_lost(&main, 7, 11) && ada.is_lost(&main, 10, 11));
    }

    #[test]
    fn a_zone_that_takes_an_application_back_supersedes_the_one_it_was_handing_over_to() {
        let (mut ada, mut ben) = two();
        ben.want();
        ada.hear(&ben.says(Vec::new()));
        ben.receive(BTreeMap::new());
        ada.take_back();
        assert!(ben.hear(&ada.says(Vec::new())) && !ben.owns());
        assert!(!ada.hear(&ben.says(Vec::new())) && ada.runs());
    }

    #[test]
    fn an_id_is_read_as_it_is_written() {
        assert_eq!(ADA.to_string().parse(), Ok(ADA));
        for bad in ["", "01", &"g".repeat(32), &format!("+{}", "1".repeat(31))] {
            assert!(bad.parse::<ZoneId>().is_err(), "{bad}");
        }
    }
}
