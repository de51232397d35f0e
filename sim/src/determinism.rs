//! Checks that a run depends only on its seed, by repeating it and reporting the first difference.
//!
//! A machine that reads a real clock, iterates over a hash map or uses a mutable static is
//! nondeterministic. Rust does not prevent this, so it is tested: a run's rolling hash (see
//! [`trace`](crate::trace)) must be the same every time. Each kind of repetition exposes different
//! sources:
//!
//! - *Immediately, on the same thread*: real clocks, and thread-local state that persists between
//!   runs.
//! - *On a new thread*: caches that the first run filled, and per-thread values.
//! - *After a run of another seed*: a static that one run leaves equivalent, such as a counter that
//!   is used modulo two and incremented an even number of times.
//! - *Many times*: a hash map with two keys has the same order half of the time. [`REPEATS`]
//!   repetitions miss it with a probability of 1 in 65,536, and less with more maps or keys.
//!
//! Repetition cannot detect a clock that returns the same value each time, such as the date;
//! clippy's `disallowed-methods` covers that. Nor can it detect nondeterminism in code that the
//! seed does not reach, or nondeterminism that affects none of a machine's outputs, which is
//! harmless.
//!
//! The compared runs record their events without text, which costs almost nothing. After a
//! difference, the seed is rerun with full recording until two such runs differ too. If none do
//! (for example because a static is uninitialized only once), the original difference is reported
//! with whatever text is available.

use std::{panic, thread};

use crate::outcome::Outcome;
use crate::scenario::{DynScenario, Scenario, prepare, record};
use crate::system::System;
use crate::trace::{Difference, TraceEvent, first_difference};

/// Number of times that [`check_determinism`] repeats a run.
pub const REPEATS: u64 = 16;

/// Runs `seed`, then repeats it [`REPEATS`] times as described in the [module documentation](self).
///
/// # Errors
/// The first event that differs between two runs.
pub fn check_determinism<C: Scenario>(scenario: &C, seed: u64) -> Result<(), Box<Difference>> {
    let first = record(scenario, seed);
    let drawn = DynScenario::new(scenario);
    let run = |seed, keep| run_recording(&drawn, seed, keep);
    for repeat in 0..REPEATS {
        if repeat % 4 == 3 {
            let _ = run(seed.wrapping_add(repeat), TraceDetail::Nothing);
        }
        if repeat % 2 == 0 {
            recheck(&run, &first)?;
        } else {
            compare(&run, &first)?;
        }
    }
    Ok(())
}

/// How much of its trace a run records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TraceDetail {
    Nothing,
    /// Every event, without its text.
    Sketch,
    All,
}

/// A type-erased function that runs a seed, so that the comparison code is compiled once.
pub(crate) type Runs<'a> = &'a (dyn Fn(u64, TraceDetail) -> Outcome + Sync);

/// Runs one seed, recording its trace with the given level of detail.
pub(crate) fn run_recording<S: System>(
    scenario: &DynScenario<'_, S>,
    seed: u64,
    detail: TraceDetail,
) -> Outcome {
    let mut sim = prepare(scenario, seed, detail != TraceDetail::Nothing);
    sim.world.trace.texts = detail == TraceDetail::All;
    sim.finish()
}

/// Repeats the run `first`, which was recorded without text, on a new thread and compares the
/// traces.
pub(crate) fn recheck(run: Runs<'_>, first: &Outcome) -> Result<(), Box<Difference>> {
    on_a_fresh_thread(|| compare(run, first))
}

fn on_a_fresh_thread<T: Send>(body: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(body).join())
        .unwrap_or_else(|panic| panic::resume_unwind(panic))
}

fn compare(run: Runs<'_>, first: &Outcome) -> Result<(), Box<Difference>> {
    let again = run(first.seed, TraceDetail::Sketch);
    if again.trace_hash == first.trace_hash {
        return Ok(());
    }
    let record = || run(first.seed, TraceDetail::All).trace.unwrap_or_default();
    let recorded = record();
    for _ in 0..REPEATS {
        let other = on_a_fresh_thread(record);
        if let Some(difference) = first_difference(&recorded, &other) {
            return Err(Box::new(difference));
        }
    }
    let [left, right] = [first, &again].map(|run| run.trace.as_deref().unwrap_or_default());
    let same = left.iter().zip(right).take_while(|(a, b)| a.hash == b.hash).count();
    let side = |events: &[TraceEvent]| events.get(same).map(|event| with_text(event, &recorded));
    Err(Box::new(Difference { left: side(left), right: side(right) }))
}

/// Returns `event` with its text, taken from the fully recorded trace if that has the same event.
fn with_text(event: &TraceEvent, recorded: &[TraceEvent]) -> TraceEvent {
    if let Some(same) = recorded.get(event.number as usize)
        && same.hash == event.hash
    {
        return same.clone();
    }
    let mut event = event.clone();
    if event.detail.is_empty() {
        "(text not recorded: the event did not recur)".clone_into(&mut event.detail);
    }
    event
}
