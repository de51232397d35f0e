//! A job's schedule over a month, while its primary fails and clocks are set back.

use quorate_core::apps::definition::jobs::{History, Job, Outcome};
use quorate_sim::{Rng, require};
use serde_json::json;

use super::Mark;
use super::generators::node;

const DAY: u64 = 24 * 60;
/// Monday, 1 January 2024, in minutes since the Unix epoch.
const JANUARY: u64 = 19_723 * DAY;
const MINUTE_MS: u64 = 60_000;

/// Whether a schedule includes a day of that January, counted from 1, and a minute of that day.
type Occurs = fn(u64, u64) -> bool;

const SCHEDULES: [(&str, Occurs); 5] = [
    ("*/20 * * * *", |_, minute| minute % 20 == 0),
    ("30 3 * jan mon-fri", |day, minute| minute == 210 && (1..=5).contains(&(day % 7))),
    ("0 9-17/4 3,13 * sun", |day, minute| {
        [540, 780, 1_020].contains(&minute) && (day == 3 || day == 13 || day % 7 == 0)
    }),
    ("0 0 * * 6-7", |day, minute| minute == 0 && matches!(day % 7, 6 | 0)),
    ("@daily", |_, minute| minute == 0),
];

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let (schedule, occurs) = rng.any(&SCHEDULES);
    let job: Job = serde_json::from_value(json!({ "schedule": schedule, "run": ["/a"] }))
        .map_err(|why| format!("a valid schedule is accepted: {why}"))?;
    let offset = rng.any(&[0, 330]);
    let claim = |history: &mut History, minute: u64| {
        let now_ms = (JANUARY + minute - offset) * MINUTE_MS;
        let is_claimed = history.claim(&job, node(0), now_ms, &|_| offset.cast_signed());
        let run = history.runs.last().filter(|_| is_claimed);
        run.map(|it| it.due_ms / MINUTE_MS + offset - JANUARY)
    };
    let mut history = History::default();
    // A clock that was days ahead at first must not stop the job.
    let mut now = DAY + 7;
    claim(&mut history, now + rng.any(&[0, 9 * DAY]));
    let mut handled = now;
    while now < 31 * DAY {
        let missed = handled.max(now.saturating_sub(DAY)) + 1..=now;
        let expected = missed.rev().find(|it| occurs(it / DAY + 1, it % DAY));
        let promise = "the latest missed occurrence starts, once and at most a day late";
        require(promise, &expected, &claim(&mut history, now))?;
        let running = history.runs.iter().filter(|it| it.outcome == Outcome::Running);
        require("a failover ends the previous run", &expected.iter().len(), &running.count())?;
        handled = expected.unwrap_or(handled);
        now += rng.below(2 * DAY) >> rng.below(8);
        now = now.saturating_sub(rng.any(&[0, 0, 0, 30])).max(handled - 100);
        if rng.one_in(30) {
            history.forget_schedule();
            handled = now;
        }
    }
    Ok(())
}
