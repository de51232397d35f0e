//! The end of a singleton's program: its final save, and the watchdog's last capture of its files.
//!
//! Rows stand for what is saved. Each takes long to replicate, as a large file on a slow disk does.

use std::collections::VecDeque;

use quorate_core::apps::activation::stop::{Grace, Progress};
use quorate_core::machine::{Time, earliest};
use quorate_sim::Rng;

use crate::node::sites::Saves;

/// Maximum number of rows in a final save, and in a last capture.
const MAX_ROWS: u64 = 5;
/// Their numbers are drawn from above those of the clients.
const FIRST_ROW: u32 = 1 << 24;
/// The minimum time that one of them takes, in milliseconds.
const MIN_ROW_MS: u64 = 100;
/// The usual maximum time that one of them takes, and that of one in `SLOW_EVERY`, in milliseconds.
/// The latter makes the disk count as stalled.
const ROW_MS: u64 = 1_500;
const SLOW_ROW_MS: u64 = 20_000;
const SLOW_EVERY: u64 = 16;
/// The maximum time for which a capture crowds out the cluster's messages, in milliseconds.
const CONGESTION_MS: u64 = 8_000;
/// A time that outlasts the lease and its overtime, but not the wait of the next holder.
const LONG_CONGESTION_MS: u64 = 18_500;

/// What a program's watchdog does next.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Replicate this row, which takes this many milliseconds.
    Write(u32, u64),
    /// Receive no cluster messages for this many milliseconds.
    Congest(u64),
    Report(Progress),
    /// Start the program: what its last run had left is replicated.
    Begin,
    /// End, for this reason.
    Exit(&'static str),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    Importing,
    #[default]
    Running,
    Saving,
    /// The program has ended for this reason.
    Capturing(&'static str),
}

/// The watchdog of a program that has databases.
#[derive(Clone, Debug, Default)]
pub(super) struct Watchdog {
    phase: Phase,
    /// The grace period of a stop, and when to check it.
    grace: Option<(Grace, Time)>,
    waited_us: u64,
    /// Since when a commit has been waiting.
    blocked_since: Option<Time>,
    /// The rows that the program has yet to save, and its own time for each.
    save: VecDeque<u32>,
    pause_us: u64,
    /// When it takes its next step towards its exit. `None` if it ignores the signal.
    next_at: Option<Time>,
    /// The rows that are only on this node's disk. The first may be on its way to the replicas.
    pub(super) files: VecDeque<u32>,
    /// Whether that row is.
    is_replicating: bool,
    /// Whether the capture fails before its last row, as on a full disk.
    will_fail: bool,
    has_failed: bool,
    /// Whether the capture congests the node before its last row.
    will_congest: bool,
    may_stall: bool,
}

fn draw_rows(rng: &mut Rng) -> VecDeque<u32> {
    (0..rng.below(MAX_ROWS + 1)).map(|_| FIRST_ROW + rng.below(1 << 30) as u32).collect()
}

impl Watchdog {
    /// Returns the watchdog of a new program, which first replicates the `files` that an earlier one left.
    pub(super) fn new(files: VecDeque<u32>) -> Watchdog {
        let phase = if files.is_empty() { Phase::Running } else { Phase::Importing };
        Watchdog { phase, files, ..Watchdog::default() }
    }

    pub(super) fn is_importing(&self) -> bool {
        self.phase == Phase::Importing
    }

    /// Returns whether the program still serves its clients.
    pub(super) fn is_serving(&self) -> bool {
        self.phase == Phase::Running
    }

    pub(super) fn has_exited(&self) -> bool {
        matches!(self.phase, Phase::Capturing(_))
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let next = self.next_at.filter(|_| self.blocked_since.is_none());
        earliest(self.grace.map(|(_, at)| at), next)
    }

    fn waited_us(&self, now: Time) -> u64 {
        self.waited_us + self.blocked_since.map_or(0, |since| now.since_us(since))
    }

    pub(super) fn on_commit(&mut self, now: Time) {
        self.blocked_since = Some(now);
    }

    /// Returns whether the commit was the watchdog's own, or part of the final save.
    pub(super) fn on_committed(&mut self, ok: bool, now: Time) -> bool {
        self.waited_us = self.waited_us(now);
        self.blocked_since = None;
        if self.phase == Phase::Saving {
            self.next_at = self.next_at.map(|_| now.after_us(self.pause_us));
        }
        if !std::mem::take(&mut self.is_replicating) {
            return false;
        }
        if ok {
            self.files.pop_front();
        }
        self.has_failed |= !ok;
        true
    }

    /// Notes that the program has been signalled.
    pub(super) fn on_signal(&mut self, now: Time, limit_ms: u64) {
        let grace = Grace::new(now, self.waited_us(now), limit_ms);
        self.grace = Some((grace, now.after_ms(limit_ms)));
    }

    /// Gives a program that has been signalled something to save, in less than half of `limit_ms`,
    /// unless it `hangs`. Returns the rows that must not be lost.
    pub(super) fn begin_save(
        &mut self,
        (now, limit_ms): (Time, u64),
        (hangs, saves): (bool, Saves),
        rng: &mut Rng,
    ) -> Vec<u32> {
        self.phase = Phase::Saving;
        self.pause_us = 1 + rng.below(limit_ms * 1_000 / (2 * MAX_ROWS + 4));
        self.next_at = (!hangs).then(|| now.after_us(self.pause_us));
        self.save = if hangs { VecDeque::new() } else { draw_rows(rng) };
        self.files.extend(draw_rows(rng));
        self.will_fail = saves.may_fail && rng.one_in(4);
        // By the second row, the registry has the record of the stop.
        self.will_congest = saves.may_lapse && self.files.len() > 2 && rng.one_in(2);
        self.may_stall = !saves.may_lapse;
        self.save.iter().chain(&self.files).copied().collect()
    }

    /// Returns the next action that is due.
    pub(super) fn poll(&mut self, now: Time, rng: &mut Rng) -> Option<Action> {
        if let Some((grace, _)) = self.grace.take_if(|(_, at)| *at <= now) {
            self.grace = grace.check(now, self.waited_us(now)).map(|at| (grace, at));
            if self.grace.is_none() {
                self.phase = Phase::Capturing("program killed on stop");
                return Some(Action::Report(Progress::Killed));
            }
        }
        if self.blocked_since.is_some() {
            return None;
        }
        match self.phase {
            Phase::Running => None,
            Phase::Saving => {
                self.next_at.filter(|at| *at <= now)?;
                let Some(row) = self.save.pop_front().filter(|_| !self.has_failed) else {
                    self.phase = Phase::Capturing("program stopped");
                    self.grace = None;
                    self.next_at = None;
                    return Some(Action::Report(Progress::Saving));
                };
                self.files.push_front(row);
                Some(self.replicate(rng))
            }
            Phase::Importing if self.has_failed => Some(Action::Exit("import failed")),
            Phase::Importing if self.files.is_empty() => {
                self.phase = Phase::Running;
                Some(Action::Begin)
            }
            Phase::Capturing(why) if self.files.is_empty() => Some(Action::Exit(why)),
            Phase::Capturing(_) if self.has_failed || self.will_fail && self.files.len() == 1 => {
                Some(Action::Exit("last capture failed"))
            }
            Phase::Capturing(_) if self.will_congest && self.files.len() == 1 => {
                self.will_congest = false;
                let ms = if rng.one_in(3) { LONG_CONGESTION_MS } else { rng.below(CONGESTION_MS) };
                Some(Action::Congest(ms))
            }
            Phase::Importing | Phase::Capturing(_) => Some(self.replicate(rng)),
        }
    }

    fn replicate(&mut self, rng: &mut Rng) -> Action {
        self.is_replicating = true;
        let limit_ms = if self.may_stall && rng.one_in(SLOW_EVERY) { SLOW_ROW_MS } else { ROW_MS };
        Action::Write(self.files[0], MIN_ROW_MS + rng.below(limit_ms))
    }
}
