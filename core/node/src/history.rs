//! Automatic pruning of old history.
//!
//! A node with a retention period periodically proposes a [checkpoint](super::checkpoint) of the
//! entries older than that. The proposal is handled like a manual one: every member must sign it,
//! only expelled ones are excluded as absent, and no readable value changes. Any number of members may therefore
//! propose at the same time, and members that do not support automatic pruning need not propose at
//! all.
//!
//! Computing a checkpoint's retained entries scans every key. The node does that only after a
//! sufficient fraction of its entries has aged past the retention period since the last checkpoint,
//! or since the last scan that found nothing to prune.

use quorate_machine::{Time, WallTime};
use quorate_store::checkpoint::Mark;

use super::{Node, Step};

/// Number of checks for prunable history per retention period.
const CHECKS_PER_RETENTION: u64 = 8;
/// Minimum and maximum interval between checks for prunable history, in milliseconds.
const CHECK_INTERVAL_MS: (u64, u64) = (1_000, 3_600_000);
/// A full scan runs only if more than one in this many stored entries has newly aged past the
/// retention period.
const SCAN_THRESHOLD_DIVISOR: u64 = 16;

/// The state of automatic pruning. Empty if history is retained forever.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct History {
    retention: Option<Retention>,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Retention {
    age_ms: u64,
    /// When to check for prunable history next.
    next: Time,
    /// Number of entries past the retention period at the last scan that found nothing to prune.
    old_at_last_scan: u64,
}

impl Retention {
    fn every_ms(&self) -> u64 {
        (self.age_ms / CHECKS_PER_RETENTION).clamp(CHECK_INTERVAL_MS.0, CHECK_INTERVAL_MS.1)
    }
}

impl History {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.retention.as_ref().map(|retention| retention.next)
    }
}

/// Returns the wall-clock time `age_ms` milliseconds ago.
pub(super) fn ago(step: &Step<'_>, age_ms: u64) -> WallTime {
    WallTime(step.cx.wall.0.saturating_sub(age_ms))
}

impl Node {
    /// Sets the history retention period. `None` retains history forever.
    pub(super) fn keep_history(&mut self, step: &Step<'_>, age_ms: Option<u64>) {
        let retention =
            age_ms.map(|age_ms| Retention { age_ms, next: step.cx.now, old_at_last_scan: 0 });
        self.history.retention = retention;
        self.schedule_history_check(step);
    }

    /// Schedules the next check. Adds a per-node offset, so that members started together do not
    /// propose at the same time.
    fn schedule_history_check(&mut self, step: &Step<'_>) {
        let late = u64::from(self.id().0[0]);
        if let Some(retention) = &mut self.history.retention {
            let every_ms = retention.every_ms();
            retention.next = step.cx.now.after_ms(every_ms + every_ms * late / 512);
        }
    }

    /// Proposes a checkpoint of the entries past the retention period, if it would prune enough.
    pub(super) fn prune_old_history(&mut self, step: &mut Step<'_>) {
        self.schedule_history_check(step);
        let (Some(retention), Some(store)) = (&self.history.retention, &self.store) else { return };
        // Do not compete with a recent pending proposal. An old one that never completed is
        // replaced.
        let every_ms = retention.every_ms();
        let is_new = |at: WallTime| at.0.saturating_add(every_ms) > step.cx.wall.0;
        if self.checkpoints.pending.as_ref().is_some_and(|it| is_new(it.certificate.checkpoint.at))
        {
            return;
        }
        let until = Some(ago(step, retention.age_ms));
        bug!(history_kept_for_no_time => let until = Some(ago(step, 0)));
        let count = |marks: &[Mark]| marks.iter().map(|mark| mark.height).sum::<u64>();
        let old = count(&store.marks_until(until));
        let baseline = count(&store.rest().marks).max(retention.old_at_last_scan);
        bug!(history_forgotten_once => if baseline > 0 { return });
        if old.saturating_sub(baseline) <= store.held() / SCAN_THRESHOLD_DIVISOR {
            return;
        }
        let Ok((certificate, electorate, plan)) = self.plan(step, until, None) else { return };
        if plan.entries.0 < plan.entries.1 {
            self.propose(step, certificate, electorate);
        } else if let Some(retention) = &mut self.history.retention {
            retention.old_at_last_scan = old;
        }
    }
}
