//! A standby zone's replicating node: which statements it replicates from, and what it may report
//! afterwards.
//!
//! The report makes one guarantee: the files have every commit that the primary zone acknowledged
//! before [`Followed::at_ms`]. That is the time at which a request was *sent* whose response
//! carried [proof](super::proof). The reported lag and a witness's lag limit both depend on this
//! guarantee.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use quorate_machine::Time;
use quorate_machine::sorted::SortedSet;

use super::proof::{Basis, Positions};
use super::{Claim, Followed, SwitchoverRequest, Zone, ZoneAnnouncement};
use crate::values::{Id, Name};

/// A primary zone that has confirmed nothing for this many milliseconds counts as unreachable.
pub const SILENT_MS: u64 = 5_000;
/// Maximum age of the last confirmation in a current report, in milliseconds. Reports are published
/// every five seconds.
pub const CURRENT_MS: u64 = 15_000;

/// A database file on the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LocalFile {
    /// The number of the last transaction replicated into the file. `None` if the file is empty or
    /// was last written in this zone.
    pub changes: Option<u64>,
    /// The checksum of the file's pages.
    pub checksum: u64,
}

/// The file of each database in this zone's definition.
pub type Files = BTreeMap<Name, LocalFile>;

/// The response of one of the primary zone's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Statement {
    /// The node that answered.
    pub node: Id,
    /// The status of the responding node's zone.
    pub said: ZoneAnnouncement,
    /// The positions of the responding node's replicas.
    pub positions: Positions,
    /// The handover for which the program has exited, if any.
    pub given: Option<SwitchoverRequest>,
    /// The other nodes that the responding node attests to be in sync.
    pub in_sync: BTreeSet<Id>,
    /// See [`Attestation::is_handing_over`](super::proof::Attestation::is_handing_over).
    pub is_handing_over: bool,
    /// The basis of the statement.
    pub basis: Basis,
    /// When the request was sent, in milliseconds since 1970.
    pub asked_ms: u64,
    /// The fencing token of the latest primary with which the responding node is in sync.
    /// `None` if that node runs an earlier version, or does not know that it is in sync.
    pub token: Option<u64>,
}

/// The state of one node that replicates another zone's databases.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Standby {
    report: Followed,
    /// When the primary zone last answered with the backing of its majority.
    last_contact: Time,
    /// The nodes that were in sync by the last confirmed statement, and under which claim.
    sources: Option<(SortedSet<Id>, Claim)>,
    /// When an in-sync source announced its shutdown, if all its commits were replicated here.
    left_ms: Option<u64>,
}

impl Standby {
    /// Starts from the files on disk and the report that was `saved` with them, if any.
    #[must_use]
    pub fn open(saved: Option<Followed>, zone: &Zone, files: &Files, now: Time) -> Standby {
        // A claim above ours was saved by an earlier application of the same name.
        let mut report = saved.filter(|it| it.claim <= Some(zone.claim)).unwrap_or_default();
        (report.given, report.checks_proof) = (None, true);
        report.stands = positions(files, &report.stands);
        if report.stands.len() < files.len() {
            (report.claim, report.at_ms) = (None, 0);
        }
        if report.claim.is_some() {
            // The primary zone may have committed while this node was down.
            report.silent_ms.get_or_insert(report.at_ms);
            report.why = "this node has just started".into();
        }
        Standby { left_ms: report.left_ms, report, last_contact: now, sources: None }
    }

    /// Returns the status that this node may report.
    #[must_use]
    pub fn report(&self) -> &Followed {
        &self.report
    }

    /// Records the path of a quarantined database that contains this zone's unreplicated commits.
    pub fn set_aside(&mut self, path: String) {
        self.report.aside = path;
    }

    /// Returns whether to replicate from the node that made `statement`. `zone` must already have
    /// processed the status in it.
    #[must_use]
    pub fn accepts(&self, zone: &Zone, statement: &Statement) -> bool {
        let ZoneAnnouncement { zone: sender, claim, .. } = statement.said;
        let is_owner = claim == zone.claim && sender == claim.zone && !zone.owns();
        // A node without proof must not roll commits back: it must have been in sync, and must not
        // be behind this replica.
        let sources = self.sources.as_ref().filter(|(_, under)| *under == claim);
        let was_in_sync = sources.is_some_and(|(nodes, _)| nodes.contains(&statement.node));
        let is_behind = statement.positions.iter().any(|(name, (changes, _))| {
            self.report.claim == Some(claim)
                && self.report.stands.get(name).is_some_and(|own| own.0 > *changes)
        });
        let mut is_safe = was_in_sync && !is_behind;
        bug!(any_departing_node_is_copied => is_safe = true);
        is_owner && (statement.basis != Basis::Shutdown || is_safe)
    }

    /// Records that replication starts from the node of an [accepted](Self::accepts) statement.
    pub fn begin(&mut self, statement: &Statement, now: Time) {
        if statement.basis != Basis::Shutdown {
            let nodes = statement.in_sync.iter().copied().chain([statement.node]).collect();
            self.sources = Some((nodes, statement.said.claim));
            self.answered(now);
        }
        self.report.given = None;
    }

    /// Records that the primary zone has answered with the backing of its majority.
    pub fn answered(&mut self, now: Time) {
        (self.last_contact, self.left_ms) = (now, None);
        (self.report.silent_ms, self.report.left_ms) = (None, None);
    }

    /// Records that each file that differed from `statement` was fetched from its node. Returns
    /// whether the files now have every commit that was acknowledged before the request was sent.
    pub fn copied(&mut self, statement: &Statement, files: &Files) -> bool {
        let (report, stated) = (&mut self.report, &statement.positions);
        // A departing node may have no quorum, and so know only an earlier token.
        let keeps_token =
            statement.basis == Basis::Shutdown && report.claim == Some(statement.said.claim);
        report.token = report.token.filter(|_| keeps_token).max(statement.token);
        report.stands = positions(files, stated);
        report.claim = (report.stands.len() == files.len()).then_some(statement.said.claim);
        let mut names = stated.keys().chain(files.keys());
        if let Some(name) = names.find(|it| !(stated.contains_key(*it) && files.contains_key(*it)))
        {
            report.why = format!(
                "only one of the two zones defines the database `{name}`: give both the same databases with `quorate app apply`"
            );
            return false;
        }
        report.why.clear();
        let is_equal = report.stands == *stated;
        let mut is_proof = statement.basis != Basis::Shutdown;
        bug!(shutdowns_count_as_proof => is_proof = true);
        if !is_proof {
            self.left_ms = is_equal.then_some(statement.asked_ms);
            return false;
        }
        report.given = statement.given.filter(|_| is_equal);
        // A primary zone that is handing over cannot attest to its successor's commits.
        let is_current = report.claim.is_some() && !statement.is_handing_over;
        if is_current {
            report.at_ms = statement.asked_ms;
        }
        is_current
    }

    /// Records a failed replication attempt.
    pub fn failed(&mut self, why: String, zone: &Zone, files: &Files, now: Time, wall_ms: u64) {
        let (report, silent_ms) = (&mut self.report, now.since_us(self.last_contact) / 1_000);
        report.why = why;
        if silent_ms < SILENT_MS {
            return;
        }
        report.silent_ms.get_or_insert(wall_ms.saturating_sub(silent_ms));
        report.left_ms = self.left_ms;
        if report.claim.is_some() {
            return;
        }
        // Intact files without a report, or those that the primary zone started from, count as a
        // replica of unknown age, which is better than none.
        let usable = |(name, file): (&Name, &LocalFile)| {
            let is_origin = zone.began.get(name).and_then(|it| it.last()) == Some(&file.checksum);
            Some((name.clone(), (file.changes.or(is_origin.then_some(0))?, file.checksum)))
        };
        if let Some(positions) = files.iter().map(usable).collect() {
            (report.stands, report.at_ms) = (positions, 0);
            report.claim = Some(Claim { epoch: 0, zone: zone.claim.zone });
            report.token = None;
        }
    }
}

/// Returns the positions of the files that are replicas. Each primary zone renumbers transactions,
/// so a `previous` number for the same pages takes precedence.
fn positions(files: &Files, previous: &Positions) -> Positions {
    let position = |(name, file): (&Name, &LocalFile)| {
        let own = (file.changes?, file.checksum);
        Some((name.clone(), previous.get(name).copied().filter(|it| it.1 == own.1).unwrap_or(own)))
    };
    files.iter().filter_map(position).collect()
}

impl Followed {
    /// Returns the replica's maximum lag behind the primary zone at `now_ms`, in milliseconds.
    /// `None` if it is incomplete or of unknown age.
    #[must_use]
    pub fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        (self.claim.is_some() && self.at_ms > 0).then(|| now_ms.saturating_sub(self.at_ms))
    }

    /// Returns whether the primary zone has confirmed the replica recently and is still reachable.
    #[must_use]
    pub fn is_current(&self, now_ms: u64) -> bool {
        self.silent_ms.is_none() && self.lag_ms(now_ms).is_some_and(|lag| lag <= CURRENT_MS)
    }
}
