//! Retention deletes only backups that enough others replace, and a backup reads the newest replica.

use std::num::NonZeroUsize;
use std::time::Duration;

use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::{CopyReport, Key, Synced, View, VolumeReport, encode};
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::NodeId;
use quorate_core::repository::{Policy, Summary};
use quorate_sim::{Rng, ensure, require};

use crate::fuzz::Mark;

const BACKUPS: u64 = 40;
const INTERVAL_MS: u64 = 20 * 60_000;
const DAY_MS: u64 = 86_400_000;

#[derive(Clone, Copy, Debug)]
struct Backup<'a> {
    summary: Summary<'a, bool>,
    number: u64,
    is_whole: bool,
}

impl Backup<'_> {
    fn kinds(&self) -> [bool; 2] {
        [self.summary.is_complete, self.summary.has_registry]
    }

    /// Returns whether a restore gets at least as much from this backup as from `old`.
    fn replaces(&self, old: &Backup<'_>) -> bool {
        let has_all = self.kinds().into_iter().zip(old.kinds()).all(|(new, old)| new >= old);
        self.is_whole
            && has_all
            && self.summary.series == old.summary.series
            && self.number > old.number
    }
}

pub(super) fn check_retention(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let count = NonZeroUsize::MIN.saturating_add(rng.below(3) as usize);
    let age_ms = rng.any(&[1, 6 * INTERVAL_MS, 3 * DAY_MS]);
    let by_count = rng.one_in(2);
    let policy =
        if by_count { Policy::Count(count) } else { Policy::Age(Duration::from_millis(age_ms)) };
    let clock_step = rng.below(2 * BACKUPS);
    let ids: Vec<String> = (0..BACKUPS).map(|number| format!("{number:06}-00000000")).collect();
    let mut all: Vec<Backup<'_>> = Vec::new();
    for (number, id) in (0..).zip(&ids) {
        let summary = Summary {
            id,
            series: rng.one_in(4),
            created_ms: number * INTERVAL_MS + u64::from(number >= clock_step) * 365 * DAY_MS,
            is_complete: !rng.one_in(4),
            has_registry: !rng.one_in(4),
        };
        all.push(Backup { summary, number, is_whole: !rng.one_in(8) });
        // A backup that was paused has older data than those that were made meanwhile.
        let began_after = rng.one_in(4).then(|| rng.below(number + 1));
        let summaries: Vec<_> = all.iter().map(|it| it.summary).collect();
        let standing = |it: &Backup<'_>| it.summary.standing(&summary, began_after, it.is_whole);
        let standings: Vec<_> = all.iter().map(standing).collect();
        let deletions = policy.deletions(&summaries, &standings, all.len() - 1);
        let deleted: Vec<Backup<'_>> = deletions.iter().map(|at| all[*at]).collect();
        let latest = all[all.len() - 1];
        all.retain(|it| deleted.iter().all(|old| old.number != it.number));

        for old in &deleted {
            mark("deleted");
            let shown = format!("{old:?} deleted by {policy:?}, leaving {all:?}");
            let is_older = began_after.is_none_or(|last| old.number <= last);
            let promise = "only a backup that the latest one replaces is deleted";
            ensure(latest.replaces(old) && is_older, promise, "it stays", &shown)?;
            let needed = if by_count { count.get() } else { 3 };
            let has_enough = all.iter().filter(|it| it.replaces(old)).count() >= needed;
            ensure(has_enough || !old.is_whole, "enough backups remain", needed, &shown)?;
            // A step of the clock counts as a day at most.
            let step_ms = u64::from((old.number + 1..=number).contains(&clock_step)) * DAY_MS;
            let is_old = (number - old.number) * INTERVAL_MS + step_ms > age_ms;
            ensure(by_count || is_old, "recent backups remain", "it stays", &shown)?;
        }
        let is_alike = |it: &&Backup<'_>| it.is_whole && it.kinds() == latest.kinds();
        let replaced = all.iter().filter(is_alike).filter(|it| latest.replaces(it)).count();
        let is_bounded = !by_count || began_after.is_some() || replaced < count.get();
        ensure(is_bounded, "backups do not pile up", count, replaced + 1)?;
    }
    Ok(())
}

pub(super) fn check_sources(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let name: Name = "shop".parse().expect("a name");
    let nodes = [1, 2, 3, 4].map(|it| NodeId([it; 32]));
    let primary = rng.any(&nodes);
    let in_sync: Vec<NodeId> =
        nodes.into_iter().filter(|it| *it == primary || !rng.one_in(3)).collect();
    let up: Vec<NodeId> = nodes.into_iter().filter(|_| !rng.one_in(4)).collect();
    // This node has writes that no other replica has yet.
    let ahead = rng.one_in(2).then(|| rng.any(&nodes)).filter(|it| up.contains(it));

    let mut view = View::default();
    let mut put = |key: Key, value: Vec<u8>| view.take(key.text().as_bytes(), Some(&value));
    let members = in_sync.iter().copied().map(Id).collect();
    let synced = Synced::new(1, Id(primary), members);
    put(Key::Database(name.clone(), name.clone()), encode(&synced));
    up.iter().for_each(|node| put(Key::Up(*node), Vec::new()));
    if let Some(node) = ahead {
        let mut report = CopyReport::default();
        if rng.one_in(2) {
            report.edited = true;
        } else {
            report.volume.get_or_insert_with(VolumeReport::default).used_bytes = Some(1);
        }
        put(Key::Copy(name.clone(), name.clone(), node), encode(&report));
    }

    let mut sources = Replicas::of(&view, &name, &name).backup_sources(rng.any(&nodes));
    if let Some(node) = ahead.filter(|it| in_sync.contains(it)) {
        require("a backup has a migration, and a volume's last writes", &node, &sources[0])?;
    }
    sources.sort();
    require("a backup tries every replica that is in sync, and no other", &in_sync, &sources)
}
