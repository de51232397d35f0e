//! The setting `snapshots`: copies of an application's data outside the cluster.
//!
//! A *snapshot* has all of the data. An *increment* has the pages that changed since the snapshot or
//! the previous increment.
//!
//! A snapshot is an ordinary backup of one application, so encryption, verification and restore
//! need no second format. After an outage of the location one increment catches up, whereas a
//! shipped WAL would queue on disk. The cost is that each new primary starts with a snapshot, which
//! reads all data.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedSet;
use serde::{Deserialize, Serialize};

use crate::values::{Span, ValidationError};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Number of the latest snapshots that never expire, regardless of their timestamps.
const ALWAYS_KEPT: usize = 10;
/// Number of the latest scheduled snapshots that keep their increments.
const KEEP_INCREMENTS: usize = 2;
/// Number of increments after which a snapshot is due, which bounds a restore's requests.
const MAX_INCREMENTS: u64 = 10_000;
/// Maximum size of an increment, in bytes. A larger change takes a snapshot.
pub const MAX_INCREMENT_BYTES: u64 = 64 << 20;

/// Where and how often an application's snapshots are taken.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { to = \"s3://backups/apps\" }")]
#[non_exhaustive]
pub struct Snapshots {
    /// A bucket or a shared directory. Each application has a subdirectory there.
    pub to: String,
    /// The interval between snapshots while the data changes.
    pub every: Span,
    /// The interval between increments while the data changes. Zero disables them.
    pub ship: Span,
    /// The retention period.
    pub keep: Span,
    /// The file on each node with the passphrase that encrypts the snapshots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passphrase_file: Option<String>,
}

impl Default for Snapshots {
    fn default() -> Snapshots {
        Snapshots {
            to: String::new(),
            every: Span(HOUR_MS),
            ship: Span(1_000),
            keep: Span(7 * DAY_MS),
            passphrase_file: None,
        }
    }
}

impl Snapshots {
    pub(crate) fn check(&self, has_data: bool) -> Result<(), ValidationError> {
        let wrong = |why: &str| Err(ValidationError(why.into()));
        let is_bucket =
            self.to.strip_prefix("s3://").is_some_and(|it| it.starts_with(char::is_alphanumeric));
        if !has_data {
            return wrong(
                "`snapshots` need a `database` or `files`: add one, or remove the setting",
            );
        }
        if !is_bucket && !self.to.starts_with('/') {
            return wrong("`snapshots.to` must be \"s3://BUCKET/PREFIX\" or an absolute path");
        }
        if self.passphrase_file.as_ref().is_some_and(|it| !it.starts_with('/')) {
            return wrong("`snapshots.passphrase_file` must be an absolute path");
        }
        self.every.check("snapshots.every", 1_000..=30 * DAY_MS)?;
        if self.ship.0 != 0 {
            self.ship.check("snapshots.ship", 100..=HOUR_MS)?;
        }
        self.keep.check("snapshots.keep", self.every.0..=3_650 * DAY_MS)
    }

    /// Returns what to delete after the snapshot `latest` has been stored. Snapshots of another mesh
    /// stay: an empty replacement of a lost cluster must not displace them. Nor does a snapshot of a
    /// corrupt database displace an intact one.
    ///
    /// `shipped` names the snapshots that have increments. It must be read before `all` and the
    /// `damaged` ones, so that the increments of a new snapshot never seem to have lost it.
    #[must_use]
    pub fn prune(
        &self,
        latest: &Stored,
        shipped: impl IntoIterator<Item = String>,
        (all, damaged): (&[Stored], &[String]),
    ) -> Pruning {
        let is_orphan = |id: &String| !damaged.contains(id) && all.iter().all(|it| it.id != *id);
        let mut increments: Vec<String> = shipped.into_iter().filter(is_orphan).collect();
        let is_comparable = |it: &&Stored| {
            it.mesh == latest.mesh
                && it.is_complete == latest.is_complete
                && it.has_stores == latest.has_stores
        };
        let own: Vec<&Stored> = all.iter().filter(is_comparable).collect();
        let times: Vec<_> = own.iter().map(|it| (it.created_ms, it.is_scheduled)).collect();
        let id = |index: usize| own[index].id.clone();
        increments.extend(Snapshots::superseded(&times).into_iter().map(id));
        // However many manual snapshots follow it, the primary still adds to the last scheduled one.
        let scheduled = (0..own.len()).rev().filter(|index| own[*index].is_scheduled);
        let continued: Vec<usize> = scheduled.take(KEEP_INCREMENTS).collect();
        let expired = self.expired(&times).into_iter().filter(|index| !continued.contains(index));
        Pruning { increments, snapshots: expired.map(id).collect() }
    }

    /// Returns the indexes of the snapshots whose increments can be deleted. `all` is as for
    /// [`expired`](Self::expired).
    #[must_use]
    pub fn superseded(all: &[(u64, bool)]) -> Vec<usize> {
        (0..all.len()).rev().filter(|index| all[*index].1).skip(KEEP_INCREMENTS).collect()
    }

    /// Returns the indexes of the snapshots to delete. `all` has each one's time and whether it was
    /// scheduled, oldest first. Scheduled ones are thinned to one per hour, and after a day to one
    /// per day.
    #[must_use]
    pub fn expired(&self, all: &[(u64, bool)]) -> Vec<usize> {
        let (older, latest) = all.split_at(all.len().saturating_sub(ALWAYS_KEPT));
        // The minimum, so that a clock that is briefly ahead deletes nothing.
        let now_ms = latest.iter().map(|(at_ms, _)| *at_ms).min().unwrap_or(0);
        let mut periods = SortedSet::new();
        let is_expired = |index: &usize| {
            let (at_ms, is_scheduled) = older[*index];
            let age_ms = now_ms.saturating_sub(at_ms);
            let period_ms = if age_ms < DAY_MS { HOUR_MS } else { DAY_MS };
            age_ms > self.keep.0 || is_scheduled && !periods.insert((period_ms, at_ms / period_ms))
        };
        (0..older.len()).filter(is_expired).collect()
    }
}

/// A snapshot or backup at a location. Ids ascend in the order in which they were stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stored {
    /// Its id at the location.
    pub id: String,
    /// The mesh that stored it.
    pub mesh: String,
    /// When it was taken, in Unix milliseconds.
    pub created_ms: u64,
    /// The time of its last increment, if it has any.
    pub shipped_ms: Option<u64>,
    /// Whether a primary took it by itself. Only such a snapshot gets increments.
    pub is_scheduled: bool,
    /// Whether nothing in it is missing or corrupt.
    pub is_complete: bool,
    /// Whether it is a backup of a whole mesh, which no snapshot displaces.
    pub has_stores: bool,
}

impl Stored {
    /// Returns the time up to which it and its increments have the commits.
    #[must_use]
    pub fn reaches_ms(&self) -> u64 {
        self.shipped_ms.unwrap_or(self.created_ms)
    }
}

/// What [`Snapshots::prune`] deletes, by id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pruning {
    /// The snapshots whose increments are deleted.
    pub increments: Vec<String>,
    /// The snapshots that are deleted.
    pub snapshots: Vec<String>,
}

/// Returns the index of the snapshot from which to restore the newest data as of `last`: that one,
/// or an earlier one of its mesh whose increments continue past it.
#[must_use]
pub fn restore_base(all: &[Stored], last: &str) -> Option<usize> {
    let end = all.iter().position(|it| it.id == last)?;
    let is_related = |it: &Stored| !all[end].has_stores && it.mesh == all[end].mesh;
    let related: Vec<usize> = (0..end).filter(|at| is_related(&all[*at])).chain([end]).collect();
    let times = related.iter().map(|at| (all[*at].created_ms, all[*at].shipped_ms));
    newest(&times.collect::<Vec<_>>()).map(|index| related[index])
}

/// The size of a snapshot, and of the increments that follow it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChainSize {
    /// The snapshot's size in bytes.
    pub snapshot_bytes: u64,
    /// The number of increments.
    pub increments: u64,
    /// Their total size in bytes.
    pub increment_bytes: u64,
}

impl ChainSize {
    /// Returns whether a new snapshot would make a restore much cheaper.
    #[must_use]
    pub fn needs_snapshot(&self) -> bool {
        self.increments >= MAX_INCREMENTS
            || self.increment_bytes > self.snapshot_bytes.max(MAX_INCREMENT_BYTES)
    }
}

/// Returns the index of the snapshot that leads to the newest data. `all` has each one's time and
/// that of its last increment, in the order in which they were stored.
///
/// The last one wins if it has increments, whatever the clocks say. Otherwise it may be a manual
/// snapshot or a deposed primary's, while the primary goes on adding to an earlier one.
#[must_use]
pub fn newest(all: &[(u64, Option<u64>)]) -> Option<usize> {
    let (last, (created_ms, shipped_ms)) = all.iter().enumerate().next_back()?;
    let shipped = all.iter().enumerate().rfind(|(_, (_, shipped_ms))| shipped_ms.is_some());
    let is_later = |(_, it): &(usize, &(u64, Option<u64>))| it.1 > Some(*created_ms);
    Some(shipped.filter(|it| shipped_ms.is_none() && is_later(it)).map_or(last, |it| it.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn increments_after_a_manual_snapshot_are_restored() {
        assert_eq!(newest(&[(10, Some(30)), (20, None)]), Some(0));
        assert_eq!(newest(&[(10, Some(15)), (20, None)]), Some(1));
        // The former primary's clock was ahead.
        assert_eq!(newest(&[(900, Some(950)), (20, Some(21))]), Some(1));
        let all = [(1, true), (2, true), (3, true), (4, false), (5, false)];
        assert_eq!(Snapshots::superseded(&all), [0]);
    }

    #[test]
    fn a_month_of_snapshots_leaves_few_that_cover_the_last_week() {
        let (mut all, manual) = (Vec::new(), (25 * DAY_MS + 600_000, false));
        for at_ms in (0..30 * DAY_MS).step_by(600_000).chain([9_000 * DAY_MS]) {
            all.push((at_ms, at_ms != manual.0));
            for index in Snapshots::default().expired(&all).into_iter().rev() {
                all.remove(index);
            }
        }
        let days: SortedSet<u64> = all.iter().map(|(at_ms, _)| at_ms / DAY_MS).collect();
        assert!(days.into_iter().eq((23..30).chain([9_000])));
        assert!(all.contains(&manual) && (34..45).contains(&all.len()), "{}", all.len());
    }
}
