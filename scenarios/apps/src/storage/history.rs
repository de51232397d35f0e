//! A restore from a history gives the requested state or fails, and expiry keeps every later state.

use std::convert::Infallible;

use quorate_core::machine::{Time, WallTime};
use quorate_core::replication::Position;
use quorate_core::replication::change_files::{self, Plan, To};
use quorate_core::replication::timeline::{Recorder, Timeline};
use quorate_sim::{Rng, ensure, require};

use crate::fuzz::Mark;

/// Change number `n` is made at `n` times this.
const INTERVAL_MS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct File {
    first: u64,
    last: u64,
}

impl change_files::File for File {
    type Error = Infallible;

    fn first(&self) -> u64 {
        self.first
    }

    fn last(&self) -> u64 {
        self.last
    }

    fn at_ms(&self) -> Result<u64, Infallible> {
        Ok(self.last * INTERVAL_MS)
    }
}

/// Applies `files` to the state after change `from`, and returns the change that they reach.
fn apply(from: u64, files: &[&File]) -> Result<u64, String> {
    files.iter().try_fold(from, |at, file| {
        let follows = file.first <= at + 1 && file.last > at;
        ensure(follows, "no change is skipped", at + 1, format_args!("{file:?}"))
            .map(|()| file.last)
    })
}

fn restore(all: &[File], to: To, mark: Mark<'_>) -> Result<Option<u64>, String> {
    let Ok(plan) = change_files::plan(all, to);
    match plan {
        Plan::Apply(files) => apply(0, &files).map(Some),
        Plan::Gap(_) => {
            mark("gap");
            Ok(None)
        }
        Plan::NotKept => Ok(None),
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let changes = 2 + rng.below(12);
    let mut all: Vec<File> = Vec::new();
    let mut first = 1;
    while first <= changes {
        let merged = if first > 1 && rng.one_in(3) { rng.below(4) } else { 0 };
        let last = (first + merged).min(changes);
        all.push(File { first, last });
        if first > 1 && rng.one_in(4) {
            all.push(File { first: 1, last });
        }
        first = last + 1;
    }
    let is_damaged = rng.one_in(3);
    if is_damaged {
        all.remove(rng.below(all.len() as u64) as usize);
    }
    all.sort();

    let at_ms = rng.below((changes + 1) * INTERVAL_MS);
    let txid = 1 + rng.below(changes);
    let states = || all.iter().map(|it| it.last);
    for (to, wanted) in [
        (To::Newest, states().max()),
        (To::Txid(txid), states().find(|it| *it == txid)),
        (To::Moment(at_ms), states().filter(|it| it * INTERVAL_MS <= at_ms).max()),
    ] {
        let restored = restore(&all, to, mark)?;
        if restored.is_some() || !is_damaged {
            require("a restore never gives another state", &wanted, &restored)?;
        }
    }
    match change_files::after(&all, txid, changes) {
        Some(files) => require("a follower catches up", &changes, &apply(txid, &files)?)?,
        None => ensure(is_damaged, "a follower catches up", "its changes", "none")?,
    }

    let Ok(expired) = change_files::expired(&all, rng.below(at_ms + 1));
    let left: Vec<File> = all.iter().copied().filter(|it| !expired.contains(&it)).collect();
    let before = restore(&all, To::Moment(at_ms), mark)?;
    require("retained times stay restorable", &before, &restore(&left, To::Moment(at_ms), mark)?)
}

/// The state at a recent stop stays exact, also after a restart.
pub(super) fn check_stops(rng: &mut Rng) -> Result<(), String> {
    let mut timeline = Timeline::new(0);
    let mut recorder = Recorder::default();
    let mut stops_ms = Vec::new();
    for state in 1..30 {
        let now_ms = state * 10_000;
        let position = Position { txid: state, checksum: state };
        timeline.observe(recorder.check(Time(now_ms * 1_000), WallTime(now_ms), state, position));
        if rng.one_in(3) && stops_ms.len() < 10 {
            timeline.note_stop();
            stops_ms.push(now_ms);
            recorder = Recorder::default();
            let stored = serde_json::to_vec(&timeline).map_err(|error| error.to_string())?;
            timeline = serde_json::from_slice(&stored).map_err(|error| error.to_string())?;
        }
    }
    quorate_sim::require(
        "the states at the last stops stay exact",
        &stops_ms[..],
        timeline.exact_times_ms(),
    )
}
