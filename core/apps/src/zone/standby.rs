//! A node that copies another zone's databases: which statements it copies from, and what it may report afterwards.
//!
//! The report makes one promise: the files have every commit that the owner acknowledged before [`Followed::at_ms`]. That time is
//! when a question was *sent* whose answer carried [proof](super::proof). The reported lag and a witness's limit both rest on it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use quorate_machine::Time;

use super::proof::{Basis, Positions};
use super::{Claim, Followed, Said, Wish, Zone};
use crate::words::{Id, Name};

/// An owner that has confirmed nothing for this long is silent.
pub const SILENT_MS: u64 = 5_000;
/// A report whose last confirmation is older than this is not current. Reports are published every five seconds.
pub const CURRENT_MS: u64 = 15_000;

/// A database file on the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LocalFile {
    /// The last change that was copied into it. `None` if it is empty or was last written in this zone.
    pub changes: Option<u64>,
    /// The checksum of its pages.
    pub checksum: u64,
}

/// The file of each database in this zone's definition.
pub type Files = BTreeMap<Name, LocalFile>;

/// The answer of one of the owner's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Statement {
    /// The node that answered.
    pub node: Id,
    /// Its zone's state.
    pub said: Said,
    /// The positions of its replicas.
    pub positions: Positions,
    /// The handover for which the program has ended.
    pub given: Option<Wish>,
    /// The nodes that it attests to be in sync as well.
    pub in_sync: BTreeSet<Id>,
    /// See [`Attestation::is_handing_over`](super::proof::Attestation::is_handing_over).
    pub is_handing_over: bool,
    /// What the statement rests on.
    pub basis: Basis,
    /// When the question was sent, in milliseconds since 1970.
    pub asked_ms: u64,
}

/// The state of one copying node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Standby {
    report: Followed,
    /// When the owner last answered with its majority behind it.
    heard: Time,
    /// The nodes that were in sync by the last confirmed statement, and under which claim.
    sources: Option<(BTreeSet<Id>, Claim)>,
    /// When one of them announced its shutdown, with everything it had copied here.
    left_ms: Option<u64>,
}

impl Standby {
    /// Starts from the files on disk and the report that was `saved` beside them, if any.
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
            // Whatever the owner did while this node was down is unknown.
            report.silent_ms.get_or_insert(report.at_ms);
            report.why = "this node has just started".into();
        }
        Standby { left_ms: report.left_ms, report, heard: now, sources: None }
    }

    /// What this node may report.
    #[must_use]
    pub fn report(&self) -> &Followed {
        &self.report
    }

    /// Notes the file in which commits of this zone were set aside.
    pub fn set_aside(&mut self, path: String) {
        self.report.aside = path;
    }

    /// Whether to copy from the node that made `statement`. `zone` has heard it.
    #[must_use]
    pub fn accepts(&self, zone: &Zone, statement: &Statement) -> bool {
        let Said { zone: speaker, claim, .. } = statement.said;
        let is_owner = claim == zone.claim && speaker == claim.zone && !zone.owns();
        // A node without proof must not take commits away: it has to have been in sync, and not be behind this copy.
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

    /// Copying from the node of an [accepted](Self::accepts) statement begins.
    pub fn begin(&mut self, statement: &Statement, now: Time) {
        if statement.basis != Basis::Shutdown {
            let nodes = statement.in_sync.iter().copied().chain([statement.node]).collect();
            self.sources = Some((nodes, statement.said.claim));
            self.report.unconfirmed |= statement.basis == Basis::Legacy;
            self.answered(now);
        }
        self.report.given = None;
    }

    /// The owner has answered with its majority behind it.
    pub fn answered(&mut self, now: Time) {
        (self.heard, self.left_ms) = (now, None);
        (self.report.silent_ms, self.report.left_ms) = (None, None);
    }

    /// Each file that differed from `statement` was fetched from its node. Returns whether the files now have every commit that
    /// was acknowledged before the question was sent.
    pub fn copied(&mut self, statement: &Statement, files: &Files) -> bool {
        let (report, stated) = (&mut self.report, &statement.positions);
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
        report.unconfirmed = statement.basis == Basis::Legacy;
        report.given = statement.given.filter(|_| is_equal);
        // An owner that hands over cannot speak for the commits of its successor.
        let is_current = report.claim.is_some() && !statement.is_handing_over;
        if is_current {
            report.at_ms = statement.asked_ms;
        }
        is_current
    }

    /// An attempt to copy has failed.
    pub fn failed(&mut self, why: String, zone: &Zone, files: &Files, now: Time, wall_ms: u64) {
        let (report, silent_ms) = (&mut self.report, now.since_us(self.heard) / 1_000);
        report.why = why;
        if silent_ms < SILENT_MS {
            return;
        }
        report.silent_ms.get_or_insert(wall_ms.saturating_sub(silent_ms));
        report.left_ms = self.left_ms;
        if report.claim.is_some() {
            return;
        }
        // Intact files without a report, or those that the owner started from, are a copy of unknown age: better than none.
        let usable = |(name, file): (&Name, &LocalFile)| {
            let is_origin = zone.began.get(name).and_then(|it| it.last()) == Some(&file.checksum);
            Some((name.clone(), (file.changes.or(is_origin.then_some(0))?, file.checksum)))
        };
        if let Some(stands) = files.iter().map(usable).collect() {
            (report.stands, report.at_ms) = (stands, 0);
            report.claim = Some(Claim { epoch: 0, zone: zone.claim.zone });
        }
    }
}

/// The positions of the files that are copies. Each owner numbers its changes anew, so a `known` number for the same pages wins.
fn positions(files: &Files, known: &Positions) -> Positions {
    let position = |(name, file): (&Name, &LocalFile)| {
        let own = (file.changes?, file.checksum);
        Some((name.clone(), known.get(name).copied().filter(|it| it.1 == own.1).unwrap_or(own)))
    };
    files.iter().filter_map(position).collect()
}

impl Followed {
    /// The most that the copy lags behind the owner at `now_ms`. `None` if it is incomplete or of unknown age.
    #[must_use]
    pub fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        (self.claim.is_some() && self.at_ms > 0).then(|| now_ms.saturating_sub(self.at_ms))
    }

    /// Whether the owner has confirmed the copy recently, and still answers.
    #[must_use]
    pub fn is_current(&self, now_ms: u64) -> bool {
        self.silent_ms.is_none() && self.lag_ms(now_ms).is_some_and(|lag| lag <= CURRENT_MS)
    }
}
