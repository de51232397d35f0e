//! Chooses what to restore from a location that several meshes may have written to.
//!
//! Each restore makes a new mesh, which continues at the same location. Usually one mesh follows another, and the
//! last one counts. If two have written at the same time, one was a rehearsal or has outlived its replacement, and
//! only the operator knows which.

use alloc::vec::Vec;

use quorate_apps::definition::snapshots::{Stored, restore_base};

/// A backup of the cluster, and the reasons to ask before restoring it. Each is an index of the listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The latest usable backup of the mesh that has written last.
    pub backup: usize,
    /// The latest usable backup of another mesh that has written at the same time.
    pub rival: Option<usize>,
    /// A later backup, which is incomplete.
    pub incomplete: Option<usize>,
}

/// Chooses among the cluster's `backups`, which are in the order of their ids, as of `at_ms`. The applications'
/// `snapshots` tell how long each mesh has lived, since a cluster whose definitions do not change takes no backup.
#[must_use]
pub fn cluster_backup(
    backups: &[Stored],
    snapshots: &[Stored],
    at_ms: Option<u64>,
    accepts_incomplete: bool,
) -> Option<Choice> {
    let at_ms = at_ms.unwrap_or(u64::MAX);
    let earlier = || (0..backups.len()).filter(|at| backups[*at].created_ms <= at_ms);
    let usable = || earlier().filter(|at| accepts_incomplete || backups[*at].is_complete);
    let writes = |at: usize| {
        let all = backups.iter().chain(snapshots);
        all.filter(move |it| it.mesh == backups[at].mesh && it.created_ms <= at_ms)
    };
    let last_ms = |at: &usize| writes(*at).map(|it| it.reaches_ms().min(at_ms)).max();

    let backup = usable().max_by_key(last_ms)?;
    let first_ms = writes(backup).map(|it| it.created_ms).min();
    // The order of the ids does not depend on the machines' clocks.
    let overlaps = |at: &usize| last_ms(at) >= first_ms || *at > backup;
    let rival = usable().rfind(|at| backups[*at].mesh != backups[backup].mesh && overlaps(at));
    let incomplete = earlier().rfind(|at| *at > backup && !usable().any(|it| it == *at));
    Some(Choice { backup, rival, incomplete })
}

/// Returns the index of the snapshot of `mesh` that leads to the newest data as of `at_ms`.
#[must_use]
pub fn snapshot(all: &[Stored], mesh: &str, at_ms: Option<u64>) -> Option<usize> {
    let at_ms = at_ms.unwrap_or(u64::MAX);
    let own = all.iter().filter(|it| it.mesh == mesh && it.created_ms <= at_ms);
    let until_then =
        |it: &Stored| Stored { shipped_ms: it.shipped_ms.map(|ms| ms.min(at_ms)), ..it.clone() };
    let own: Vec<Stored> = own.map(until_then).collect();

    let base = &own[restore_base(&own, &own.last()?.id)?];
    all.iter().position(|it| it.id == base.id)
}
