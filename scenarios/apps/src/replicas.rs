//! One to three replicas of a database, with their files, records and logs, but without consensus or a
//! supervisor. A case is a sequence of incidents with documented outcomes. Meanwhile the power fails after
//! any write, or a few operations on the disk fail.
//!
//! - A program starts with an intact database that has every acknowledged row.
//! - A replica is trusted only if it has them all, and an intact one is never declared lost.
//! - Statuses and reports say which of these holds, and whether an operator has changed the file.
//! - A file with rows that no other replica has is quarantined before it is overwritten.
//! - After each incident all replicas become equal and durable, and their logs are trimmed.
//!
//! `world` runs the nodes, and `program` does what a supervisor and its program do. Each other module has
//! the incidents of one scenario.

mod closed;
mod crashes;
mod damage;
mod faults;
mod history;
mod lag;
mod links;
mod migrations;
mod program;
mod protocol;
mod standby;
mod verdict;
mod world;

use quorate_core::machine::limits::{CAN_VARY, SmallLimits};
use quorate_sim::trial::Named;
use quorate_sim::{Plan, Rng, scenarios};

use crate::fuzz::{Case, Functions, Mark, repeated};
use world::World;

pub(crate) static SCENARIOS: [Named; 9] = scenarios! { "replicas", Functions;
    replica_faults "replicas start, commit, switch over, catch up and are restored, with power cuts and I/O errors at any step" [world::POWER_CUT];
    replica_crashes "a primary loses power at each stage of a commit, and again while it recovers" [world::POWER_CUT];
    replica_closed "the file, log or record of a closed replica is damaged, deleted, replaced or moved" [verdict::TRUSTED, verdict::LOST];
    replica_migrations "a stopped application's database is migrated, restored, sealed and damaged" [verdict::MIGRATED, verdict::REFUSED];
    replica_damage "the file or log of an open replica is damaged, replaced or written to by hand" [verdict::LOST];
    replica_standby "a replica becomes another zone's standby, follows it, is damaged and is released" [world::POWER_CUT];
    replica_protocol "takeovers, commits and repairs take no more time and no more messages than documented" [];
    replica_lag "commits with `max_lag` wait for the commits that are older than that" [];
    replica_history "a history has outages and states of an earlier version, loses states and is restored from" [];
};

type Outcome<T = ()> = Result<T, String>;

/// The result of an operation that a fault may make fail. Unlike a broken promise, that need not end the run.
type OperationResult = Result<(), String>;

/// The limits that stay as they are, because they decide whether a replica compares pages, or counts as
/// diverged. Only the snapshots in a log become frequent.
const FIXED_LIMITS: &[&str] =
    &["MAX_TURNS", "WINDOW_BYTES", "WINDOW_CHANGES", "CHANGE_BYTES", "MAX_IN_FLIGHT_BYTES"];
const CASES: u64 = 4;

/// Runs one case: a first start, and up to `count` incidents.
fn run(rng: &mut Rng, mark: Mark<'_>, count: u64, incident: fn(&mut World) -> Outcome) -> Outcome {
    let mut limits = SmallLimits::new(rng.next_u64() | 3, FIXED_LIMITS);
    let mut world = World::new(Rng::new(rng.next_u64()));
    let mut outcome = Ok(());
    let mut case = || {
        faults::first_start(&mut world)?;
        (0..count).try_for_each(|_| if world.is_over { Ok(()) } else { incident(&mut world) })
    };
    if CAN_VARY {
        limits.apply(&mut || outcome = case());
    } else {
        outcome = case();
    }
    world.marks.iter().for_each(|name| mark(name));
    outcome.map_err(|violation| format!("{violation}\nafter: {}", world.story.join("; ")))
}

fn replica_faults(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| run(rng, mark, 5, faults::incident), CASES)
}

fn replica_crashes(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| run(rng, mark, 8, crashes::incident), CASES)
}

fn replica_closed(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| run(rng, mark, 4, closed::incident), CASES)
}

fn replica_migrations(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| run(rng, mark, 4, migrations::incident), CASES)
}

fn replica_damage(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| run(rng, mark, 4, damage::incident), CASES)
}

fn replica_protocol(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, protocol::check, CASES)
}

fn replica_lag(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, lag::check, CASES)
}

fn replica_history(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, history::check, 20)
}

fn replica_standby(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| run(rng, mark, 1, standby::incident), CASES)
}
