//! Forgetting by itself: what was replaced long ago is settled without anybody's asking.
//!
//! A node that is told how long to keep history proposes a [checkpoint](super::checkpoint) of what is older, now and then.
//! Everything else is as if somebody had asked for it: every member confirms it, none is passed over, and nothing that can
//! be read changes. So it may be proposed by any number of members at once, and by none that does not know how.
//!
//! To find out what a checkpoint would leave costs a look at every key. So that is done only once a good part of what is
//! held has become old enough since the last one, or since there was last nothing to forget.

use quorate_machine::{Time, WallTime};
use quorate_store::checkpoint::Mark;

use super::{Node, Step};

/// A node looks after so much of the time for which it keeps history,
const LOOKS: u64 = 8;
/// but no more often than this, and at least so often, in milliseconds.
const LOOK_MS: (u64, u64) = (1_000, 3_600_000);
/// It is worth a closer look once one entry in so many of those that are held has become old enough.
const WORTH_PART: u64 = 16;

/// How long history is kept, if that has an end.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    kept: Option<Kept>,
}

#[derive(Clone, Debug)]
struct Kept {
    age_ms: u64,
    /// When the node looks again.
    next: Time,
    /// How many entries had become old enough when there was last nothing among them to forget.
    in_vain: u64,
}

impl Kept {
    fn every_ms(&self) -> u64 {
        (self.age_ms / LOOKS).clamp(LOOK_MS.0, LOOK_MS.1)
    }
}

impl History {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.kept.as_ref().map(|kept| kept.next)
    }
}

/// So long ago, by this node's clock.
pub(super) fn ago(step: &Step<'_>, age_ms: u64) -> WallTime {
    WallTime(step.cx.wall.0.saturating_sub(age_ms))
}

impl Node {
    /// From now on history is kept for so long; for ever, if nothing is said.
    pub(super) fn keep_history(&mut self, step: &Step<'_>, age_ms: Option<u64>) {
        let kept = age_ms.map(|age_ms| Kept { age_ms, next: step.cx.now, in_vain: 0 });
        self.history.kept = kept;
        self.put_off(step);
    }

    /// Looks again after a while. Members that were started together do not propose together: each has its own.
    fn put_off(&mut self, step: &Step<'_>) {
        let late = u64::from(self.id().0[0]);
        if let Some(kept) = &mut self.history.kept {
            let every_ms = kept.every_ms();
            kept.next = step.cx.now.after_ms(every_ms + every_ms * late / 512);
        }
    }

    /// Proposes to forget what has become old enough, if that is worth it.
    pub(super) fn forget_history(&mut self, step: &mut Step<'_>) {
        self.put_off(step);
        let (Some(kept), Some(store)) = (&self.history.kept, &self.store) else { return };
        // Somebody's proposal is on its way round. One that nobody completes is taken up again.
        let every_ms = kept.every_ms();
        let is_new = |at: WallTime| {
            at.0.saturating_add(every_ms) > step.cx.wall.0 || bug!(stale_proposals_keep_history)
        };
        if self.checkpoints.pending.as_ref().is_some_and(|it| is_new(it.certificate.checkpoint.at))
        {
            return;
        }
        let until = Some(ago(step, if bug!(history_kept_for_no_time) { 0 } else { kept.age_ms }));
        let count = |marks: &[Mark]| marks.iter().map(|mark| mark.height).sum::<u64>();
        let old = count(&store.marks_until(until));
        let known = count(&store.rest().marks).max(kept.in_vain);
        bug!(history_forgotten_once => if known > 0 { return });
        if old.saturating_sub(known) <= store.held() / WORTH_PART {
            return;
        }
        let Ok((certificate, electorate, plan)) = self.plan(step, until, None) else { return };
        if plan.entries.0 < plan.entries.1 {
            self.propose(step, certificate, electorate);
        } else if let Some(kept) = &mut self.history.kept {
            kept.in_vain = old;
        }
    }
}
