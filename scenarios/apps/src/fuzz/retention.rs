//! A location for snapshots over months: primaries ship to it and fail over, operators add snapshots
//! and backups, databases become corrupt, and another mesh uses the same location.
//!
//! - Retention never reduces what a mesh can restore, and deletes no backup of a whole mesh.
//! - It keeps the last ten snapshots, and within `keep` every manual one and a scheduled one for
//!   each hour of the last day and each day before. One wrong timestamp deletes nothing.
//! - If the clocks agree, a restore has every commit that was shipped.

use quorate_core::apps::definition::snapshots::{Snapshots, Stored, restore_base};
use quorate_core::apps::values::Span;
use quorate_sim::{Rng, ensure};

use super::{Mark, check_equal};

pub(super) const MARKS: &[&str] = &[DELETED, EARLIER_BASE];

const DELETED: &str = "snapshot deleted";
const EARLIER_BASE: &str = "restored from an earlier snapshot's increments";
const MESHES: [&str; 2] = ["own", "other"];
const HOUR_MS: u64 = 3_600_000;

struct Snapshot {
    stored: Stored,
    /// The number of commits in the snapshot, and after its last increment.
    commits: [u64; 2],
}

struct Location<'a> {
    settings: Snapshots,
    snapshots: Vec<Snapshot>,
    last_id: u64,
    mark: Mark<'a>,
}

impl Location<'_> {
    fn list(&self) -> Vec<Stored> {
        self.snapshots.iter().map(|it| it.stored.clone()).collect()
    }

    /// Returns the number of commits that a restore of the last intact snapshot of `mesh` has.
    fn restore(&self, mesh: &str) -> Option<u64> {
        let all = self.list();
        let last = all.iter().rfind(|it| it.mesh == mesh && it.is_complete && !it.has_stores)?;
        let base = &self.snapshots[restore_base(&all, &last.id)?];
        if base.stored.id != last.id {
            (self.mark)(EARLIER_BASE);
        }
        Some(base.commits[usize::from(base.stored.shipped_ms.is_some())])
    }

    /// Stores a snapshot, applies the retention, and returns the id.
    fn add(&mut self, stored: Stored, commits: u64) -> Result<String, String> {
        self.last_id += 1;
        let stored = Stored { id: format!("{:06}", self.last_id), ..stored };
        self.snapshots.push(Snapshot { stored: stored.clone(), commits: [commits; 2] });
        let (all, before) = (self.list(), MESHES.map(|mesh| self.restore(mesh)));
        let shipped = all.iter().filter(|it| it.shipped_ms.is_some()).map(|it| it.id.clone());
        let pruning = self.settings.prune(&stored, shipped, (&all, &[]));
        self.check_kept(&all, &pruning.snapshots)?;
        let unreadable = ["unreadable".to_owned()];
        let beside = self.settings.prune(&stored, unreadable.clone(), (&all, &unreadable));
        check_equal(
            "a snapshot that cannot be read keeps its increments",
            &beside,
            &self.settings.prune(&stored, [], (&all, &[])),
        )?;
        for Snapshot { stored: it, .. } in &mut self.snapshots {
            it.shipped_ms.take_if(|_| pruning.increments.contains(&it.id));
        }
        for deleted in self.snapshots.extract_if(.., |it| pruning.snapshots.contains(&it.stored.id))
        {
            (self.mark)(DELETED);
            if deleted.stored.has_stores != stored.has_stores || deleted.stored.mesh != stored.mesh
            {
                return Err(format!("retention must not delete {:?}", deleted.stored));
            }
        }
        let after = MESHES.map(|mesh| self.restore(mesh));
        if after.iter().zip(&before).any(|(after, before)| after < before) {
            return Err(format!("retention must not lose commits: {before:?} became {after:?}"));
        }
        Ok(stored.id)
    }

    /// Checks that each deletion has a reason, and that nothing is kept without one.
    fn check_kept(&self, all: &[Stored], deleted: &[String]) -> Result<(), String> {
        let latest = &all[all.len() - 1];
        let is_alike = |it: &&Stored| {
            it.mesh == latest.mesh
                && it.is_complete == latest.is_complete
                && it.has_stores == latest.has_stores
        };
        let alike: Vec<&Stored> = all.iter().rev().filter(is_alike).collect();
        let now_ms = alike.iter().take(10).map(|it| it.created_ms).min().unwrap_or(0);
        for (later, it) in alike.iter().enumerate() {
            let age_ms = now_ms.saturating_sub(it.created_ms);
            let period_ms = if age_ms < 24 * HOUR_MS { HOUR_MS } else { 24 * HOUR_MS };
            let mut kept = alike.iter().filter(|it| it.is_scheduled && !deleted.contains(&it.id));
            let is_thinned = it.is_scheduled
                && kept.any(|other| other.created_ms / period_ms == it.created_ms / period_ms);
            let has_expired = age_ms > self.settings.keep.0;
            let is_continued =
                it.is_scheduled && alike[..later].iter().filter(|it| it.is_scheduled).count() < 2;
            let is_right = match deleted.contains(&it.id) {
                true => later >= 10 && !is_continued && (has_expired || is_thinned),
                false => later < 10 || is_continued || !has_expired,
            };
            let actual = format_args!(
                "{deleted:?} deleted; {} is {} hours old, with {later} later ones",
                it.id,
                age_ms / HOUR_MS
            );
            ensure(
                is_right,
                "retention deletes what is expired or thinned, and nothing else",
                self.settings.keep,
                actual,
            )?;
        }
        Ok(())
    }

    fn ship(&mut self, id: &str, commits: u64, at_ms: u64) -> Result<(), String> {
        let base = self.snapshots.iter_mut().find(|it| it.stored.id == id);
        let base = base.ok_or("retention must not delete the snapshot that a primary continues")?;
        (base.commits[1], base.stored.shipped_ms) = (commits, Some(at_ms));
        Ok(())
    }
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut settings = Snapshots::default();
    settings.keep = Span(rng.any(&[1, 24, 168]) * HOUR_MS);
    let mut location = Location { settings, snapshots: Vec::new(), last_id: 0, mark };
    let (clocks_agree, mut now_ms, mut error_ms) = (rng.one_in(2), 1_000 * HOUR_MS, 0);
    let own = Stored { mesh: MESHES[0].to_owned(), is_complete: true, ..Stored::default() };
    let scheduled = |created_ms| Stored { created_ms, is_scheduled: true, ..own.clone() };
    let (mut commits, mut chain) = (0, location.add(scheduled(now_ms), 0)?);
    for _ in 0..30 {
        let kind = rng.below(7);
        for _ in 0..rng.any(&[1, 1, 2, 12]) {
            now_ms += rng.any(&[2, 1_000, HOUR_MS, 30 * HOUR_MS]);
            let created_ms = now_ms + error_ms;
            let manual = Stored { created_ms, ..own.clone() };
            match kind {
                0 => chain = location.add(scheduled(created_ms), commits)?,
                1 => drop(location.add(manual, commits)?),
                2 => drop(location.add(Stored { has_stores: true, ..manual }, commits)?),
                3 => drop(location.add(Stored { is_complete: false, ..scheduled(created_ms) }, 0)?),
                4 => {
                    let mesh = MESHES[1].to_owned();
                    location.add(Stored { mesh, ..scheduled(created_ms) }, now_ms)?;
                }
                5 => {
                    // A failover, after which the deposed primary may still finish a snapshot.
                    error_ms = if clocks_agree { 0 } else { rng.any(&[0, 900 * HOUR_MS]) };
                    chain = location.add(scheduled(now_ms + error_ms), commits + 1)?;
                    if rng.one_in(2) {
                        location.add(scheduled(created_ms), commits)?;
                    }
                }
                _ => {}
            }
            if kind == 5 || rng.one_in(2) {
                commits += 2;
                location.ship(&chain, commits, now_ms + error_ms + 1)?;
            }
            if clocks_agree {
                let restored = location.restore(MESHES[0]);
                check_equal("a restore must have every shipped commit", restored, Some(commits))?;
            }
        }
    }
    Ok(())
}
