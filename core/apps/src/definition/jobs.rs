//! The setting `job`: commands that run on a schedule beside a program.
//!
//! One of its instances claims an occurrence by writing the job's [`History`] with a compare-and-swap before it
//! starts the command. An occurrence therefore starts at most once, whichever nodes fail. One that fell
//! into a failover starts late, and one that a failover interrupts is not repeated.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::values::{Id, Span};

mod schedule;

pub use schedule::Schedule;

const MINUTE_MS: u64 = 60_000;
/// Maximum time by which an occurrence starts late, in minutes.
const MAX_LATE_MINUTES: u64 = 24 * 60;
/// A clock that goes back further has been corrected, and the schedule follows it, as cron's does.
const MAX_SETBACK_MINUTES: u64 = 3 * 60;
/// Number of runs in a job's history.
const MAX_RUNS: usize = 20;

/// A scheduled command.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[serde(expecting = "a table, as in { schedule = \"30 3 * * *\", run = [\"/opt/shop/report\"] }")]
#[non_exhaustive]
pub struct Job {
    /// When it runs, in cron's syntax.
    pub schedule: Schedule,
    /// The time zone of the schedule, such as `Europe/Berlin`; UTC by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The command and its arguments.
    pub run: Vec<String>,
    /// The time after which it is stopped.
    #[serde(default = "hour")]
    pub within: Span,
}

fn hour() -> Span {
    Span(60 * MINUTE_MS)
}

/// The latest runs of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct History {
    /// The schedule and time zone to which `handled_minute` applies.
    schedule: String,
    /// The occurrences up to this minute have started or were skipped.
    handled_minute: u64,
    /// The runs, oldest first.
    pub runs: Vec<Run>,
}

/// One run of a job. Its times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "JobRun"))]
#[non_exhaustive]
pub struct Run {
    /// The node that ran it.
    pub node: Id,
    /// When it was due.
    pub due_ms: u64,
    /// When it started.
    pub started_ms: u64,
    /// When it ended, if that is known.
    pub ended_ms: Option<u64>,
    /// How it ended.
    pub outcome: Outcome,
    /// The exit code, if the command exited.
    pub code: Option<i32>,
}

/// How a run of a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "JobOutcome"))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outcome {
    /// It has not ended.
    Running,
    /// It exited with code 0.
    Succeeded,
    /// It exited with another code, or could not be started.
    Failed,
    /// It was stopped after `within`.
    TimedOut,
    /// Its program stopped or moved.
    Interrupted,
}

impl History {
    /// Brings the history up to date on an instance that is not running the job. Returns whether it has
    /// claimed an occurrence, which starts once the history is stored. Of several that were missed, it
    /// claims the latest. `offset` is as for [`Schedule::occurs_at`].
    pub fn claim(
        &mut self,
        job: &Job,
        me: NodeId,
        now_ms: u64,
        offset: &dyn Fn(i64) -> i64,
    ) -> bool {
        if let Some(run) = self.runs.last_mut().filter(|run| run.outcome == Outcome::Running) {
            run.outcome = Outcome::Interrupted;
        }
        let now = now_ms / MINUTE_MS;
        let schedule = format!("{} {}", job.schedule, job.time_zone.as_deref().unwrap_or("UTC"));
        // A new schedule has missed nothing, and a clock that was far ahead must not stop the job.
        if self.schedule != schedule {
            self.schedule = schedule;
            self.handled_minute = now;
        } else if self.handled_minute > now + MAX_SETBACK_MINUTES {
            self.handled_minute = now.saturating_sub(1);
        }
        let first = self.handled_minute.max(now.saturating_sub(MAX_LATE_MINUTES)) + 1;
        let occurs = |minute: &u64| job.schedule.occurs_at(minute.cast_signed(), offset);
        let Some(due) = (first..=now).rev().find(occurs) else { return false };
        self.handled_minute = due;
        self.runs.drain(..self.runs.len().saturating_sub(MAX_RUNS - 1));
        self.runs.push(Run {
            node: Id(me),
            due_ms: due * MINUTE_MS,
            started_ms: now_ms,
            ended_ms: None,
            outcome: Outcome::Running,
            code: None,
        });
        true
    }

    /// Makes the next [`claim`](Self::claim) treat the schedule as new, which has missed nothing.
    pub fn forget_schedule(&mut self) {
        self.schedule.clear();
    }

    /// Records the end of the run that was due at `due_ms`.
    pub fn finish(&mut self, due_ms: u64, outcome: Outcome, code: Option<i32>, now_ms: u64) {
        if let Some(run) = self.runs.iter_mut().rfind(|run| run.due_ms == due_ms) {
            *run = Run { outcome, code, ended_ms: Some(now_ms), ..run.clone() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 28_401_120 * MINUTE_MS;

    fn job(schedule: &str) -> Job {
        Job {
            schedule: schedule.parse().unwrap(),
            time_zone: None,
            run: Vec::new(),
            within: hour(),
        }
    }

    fn claim(history: &mut History, job: &Job, node: u8, minute: u64) -> Option<u64> {
        let is_claimed =
            history.claim(job, NodeId([node; 32]), START_MS + minute * MINUTE_MS, &|_| 0);
        is_claimed.then(|| (history.runs.last().unwrap().due_ms - START_MS) / MINUTE_MS)
    }

    #[test]
    fn an_occurrence_starts_once_across_failovers_and_clock_steps() {
        let job = job("*/10 * * * *");
        let history = &mut History::default();
        assert_eq!(claim(history, &job, 1, 3), None);
        assert_eq!(claim(history, &job, 1, 10), Some(10));
        // The next primary's clock is behind.
        assert_eq!([9, 10].map(|minute| claim(history, &job, 2, minute)), [None, None]);
        assert_eq!(history.runs[0].outcome, Outcome::Interrupted);
        assert_eq!([45, 46].map(|minute| claim(history, &job, 3, minute)), [Some(40), None]);
    }

    #[test]
    fn a_new_schedule_makes_up_for_nothing_and_a_wrong_clock_blocks_nothing() {
        let history = &mut History::default();
        assert_eq!(claim(history, &job("@yearly"), 1, 1), None);
        let job = job("@hourly");
        assert_eq!(claim(history, &job, 1, 90), None);
        history.forget_schedule();
        assert_eq!(claim(history, &job, 1, 130), None);
        assert!(claim(history, &job, 1, 600_000).is_some());
        assert_eq!([100, 120].map(|minute| claim(history, &job, 1, minute)), [None, Some(120)]);
    }
}
