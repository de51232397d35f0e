//! The times to which a replica's history can restore, under a clock that is set forward at most.
//!
//! - A time between two checks has the state of the first, if the replica has followed the database meanwhile
//!   or has missed nothing. Any other time is refused, and the refusal names the closest ones that are not.
//! - States of an earlier version are found by their timestamps.
//! - Once states are lost, no time that needed them is answered with another.

use quorate_core::machine::{Time, WallTime};
use quorate_core::replication::Position;
use quorate_core::replication::timeline::{
    CHECK_INTERVAL_MS, Recorder, State, Timeline, resolution_ms,
};
use quorate_sim::{Rng, ensure, require};

use super::Outcome;
use crate::fuzz::Mark;

/// A time this long after a check is answered even if the next check never came, in milliseconds.
const GRACE_MS: u64 = CHECK_INTERVAL_MS + 1_000;

#[derive(Clone, Copy, Debug)]
struct Check {
    at_ms: u64,
    state: u64,
    /// Whether the replica cannot know what happened since the previous check.
    follows_gap: bool,
}

struct History {
    timeline: Timeline,
    recorder: Recorder,
    states: Vec<State>,
    checks: Vec<Check>,
    now: Time,
    wall_ms: u64,
    position: Position,
}

impl History {
    fn check(&mut self, rng: &mut Rng) -> Outcome {
        let is_first = self.checks.is_empty();
        let has_commit = is_first || rng.one_in(2);
        let pause_ms = rng.any(&[10_000, 10_000, 10_000, 30_000, 30_001, 200_000]);
        let is_out_of_sync = pause_ms > 30_000 && rng.one_in(2);
        let step_ms = if pause_ms == 10_000 { rng.any(&[0, 0, 0, 0, 2_000, 100_000]) } else { 0 };
        if is_out_of_sync {
            self.recorder.on_out_of_sync();
        }
        self.now = self.now.after_ms(pause_ms);
        self.wall_ms += pause_ms + step_ms;
        self.position.txid += u64::from(has_commit);
        let promise = "a state is recorded exactly if the database has changed";
        require(promise, &has_commit, &self.recorder.needs_state(self.position))?;
        if has_commit {
            self.states.push((self.states.len() as u64 + 1, self.wall_ms));
        }
        let state = self.states.len() as u64;
        let check = self.recorder.check(self.now, WallTime(self.wall_ms), state, self.position);
        self.timeline.observe(check);
        let follows_gap = is_first || step_ms > 2_000 || pause_ms > 30_000 && has_commit;
        self.checks.push(Check { at_ms: self.wall_ms, state, follows_gap });
        Ok(())
    }

    fn restore(&self, at_ms: u64) -> Option<u64> {
        self.timeline.state_at(&self.states, at_ms).map(|(number, _)| number)
    }

    fn check_restores(&self, rng: &mut Rng) -> Outcome {
        for pair in self.checks.windows(2) {
            let &[check, next] = pair else { continue };
            let covered_ms = if next.follows_gap { GRACE_MS } else { next.at_ms - check.at_ms - 1 };
            for after_ms in [0, rng.below(covered_ms), covered_ms] {
                let promise = "a time that the replica has followed has the state of that time";
                require(promise, &Some(check.state), &self.restore(check.at_ms + after_ms))?;
            }
            // A step of the clock is noticed a check later.
            let gap = check.at_ms + GRACE_MS + CHECK_INTERVAL_MS + 1..next.at_ms;
            if next.follows_gap && !gap.is_empty() {
                let at_ms = rng.any(&[gap.start, gap.end - 1]);
                require("a time in a gap is refused", &None, &self.restore(at_ms))?;
                let (before, after) = self.timeline.around(at_ms);
                let is_right = before >= Some(check.at_ms) && after == Some(next.at_ms);
                let found = before.and_then(|it| self.restore(it));
                let promise = "a refusal names the closest times that can be restored";
                ensure(
                    is_right && found == Some(check.state),
                    promise,
                    next.at_ms,
                    format_args!("{before:?}, {after:?}"),
                )?;
            }
        }
        Ok(())
    }

    /// Loses the states after a random one, and then records further ones under the same numbers.
    fn lose_states(&mut self, rng: &mut Rng) -> Outcome {
        let all = self.states.clone();
        let kept = rng.below(all.len() as u64 + 1);
        self.states.truncate(kept as usize);
        // Unless all files are deleted by hand, a scrub tells the timeline.
        if kept > 0 || all.len() == 1 || rng.one_in(2) {
            self.timeline.truncate(self.states.last().copied().unwrap_or_default());
        }
        let old = std::mem::take(&mut self.checks);
        if rng.one_in(2) {
            self.recorder = Recorder::default();
            self.wall_ms += 100_000;
            self.check(rng)?;
            let promise = "the time after a repair can be restored";
            require(promise, &Some(kept + 1), &self.restore(self.wall_ms))?;
            // A state of an earlier version counts until the first interval.
            let expected = Some(kept).filter(|it| (1..old[0].state).contains(it));
            let promise = "the time before a repair is refused";
            require(promise, &expected, &self.restore(self.wall_ms - 1))?;
        }
        for (number, at_ms) in all {
            let found = self.restore(at_ms);
            let is_graceful =
                old.iter().any(|it| it.state == kept && at_ms <= it.at_ms + 2 * GRACE_MS);
            let is_legacy = old.first().is_some_and(|it| at_ms < it.at_ms);
            let is_right = match number <= kept {
                true => found == Some(number),
                false => {
                    found.is_none()
                        || found == Some(kept) && (is_graceful || is_legacy || old[0].state > kept)
                }
            };
            let promise = "a lost state is refused, and the earlier ones remain";
            ensure(
                is_right,
                promise,
                format_args!("state {number} of {kept}"),
                format_args!("{found:?}"),
            )?;
        }
        Ok(())
    }
}

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Outcome {
    let legacy = rng.any(&[0, 0, 1, 3]);
    let mut history = History {
        timeline: Timeline::new(legacy),
        recorder: Recorder::default(),
        states: (1..=legacy).map(|number| (number, 100_000 * number)).collect(),
        checks: Vec::new(),
        now: Time::ZERO,
        wall_ms: 1_000_000,
        position: Position::default(),
    };
    for _ in 0..=rng.below(12) {
        history.check(rng)?;
    }
    history.check_restores(rng)?;
    for number in 0..=legacy {
        let found = [0, 99_999].map(|after_ms| history.restore(100_000 * number + after_ms));
        let promise = "a state of an earlier version is found by its timestamp";
        require(promise, &[Some(number).filter(|it| *it > 0); 2], &found)?;
    }
    let last = history.wall_ms;
    require(
        "a time after the last check is refused",
        &None,
        &history.restore(last + GRACE_MS + 1),
    )?;
    history.lose_states(rng)?;

    // The manual promises ten seconds for five minutes, and a minute after that.
    let age_ms = rng.below(600_000);
    let distance_ms = CHECK_INTERVAL_MS + if age_ms < 300_000 { 0 } else { 60_000 };
    let most_ms = if age_ms < 240_000 { 15_000 } else { 75_000 };
    let found = resolution_ms(age_ms);
    let promise = "the resolution covers the distance between restore points";
    ensure((distance_ms + 1_000..=most_ms).contains(&found), promise, distance_ms, found)
}
