//! Disks that hang, are slow or are full, and a primary whose replicas are out of its reach.

use quorate_core::apps::data::replicas::STALLED;
use quorate_core::apps::record::Key;
use quorate_core::replication::local::Operation;
use quorate_core::supervisor::{Command, Task};
use serde_json::json;

use super::drills;
use super::operator::{TTL_MS, main};
use super::world::{Checked, Probe, World, id};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    hung_primary,
    hung_standby,
    passing_trouble,
    full_primary,
    slow_primary,
    isolated_primary,
    full_everywhere,
    full_without_enough_standbys,
    hung_during_a_stop,
];

const YIELDS: &str = "commits make no progress on this node";
const SLOW: Probe = Probe::Takes(2_500);

fn one_database(world: &mut World) -> Checked<[usize; 3]> {
    world.cluster(json!({ "database": { "main": { "path": "main.db" } } }))
}

/// Hangs a disk just as a probe begins.
fn hang(world: &mut World, node: usize) -> Checked {
    let is_probed = |it: &World| it.nodes[node].tasks.is_running(|it| matches!(it, Task::Probe(_)));
    world.within(3_100, "a disk is probed every three seconds", is_probed)?;
    world.nodes[node].disk.is_hung = true;
    Ok(())
}

/// Gives the next probes these results, and waits until the last has ended.
fn probe(world: &mut World, node: usize, results: &[Probe]) -> Checked {
    world.run(3_000, &|it| !it.nodes[node].tasks.is_running(|it| matches!(it, Task::Probe(_))))?;
    world.nodes[node].tasks.probes.extend(results);
    let within_ms = 10_000 * results.len() as u64;
    world.within(within_ms, "a disk is probed", |it| it.nodes[node].tasks.probes.is_empty())?;
    world.wait(100)
}

fn fails_over(world: &mut World, primary: usize) -> Checked {
    world.warned(1, YIELDS)?;
    let promise = "a primary that makes no progress leaves the application to another node";
    world.within(TTL_MS + 500, promise, |it| it.runner(0).is_some_and(|node| node != primary))
}

fn hung_primary(world: &mut World) -> Checked {
    let [primary, ..] = one_database(world)?;
    hang(world, primary)?;
    let promise = "a disk that completes no write for ten seconds is reported as failed";
    world.between(10_000..=10_200, promise, |it| it.copy_report(primary).failed)?;
    world.check(world.copy_report(primary).why == STALLED, "the report names the disk")?;
    fails_over(world, primary)?;
    world.warned(1, STALLED)?;
    world.throughout(4_000, "a hung replica does not queue", |it| !it.is_queued(primary))?;
    world.nodes[primary].disk.is_hung = false;
    world.settle()
}

fn hung_standby(world: &mut World) -> Checked {
    let [primary, standby, _] = one_database(world)?;
    // A manual change must stay visible, or another node would discard it.
    let is_edited = world.rng.one_in(2);
    if is_edited {
        world.ledger.is_idle = true;
        let report = br#"{"edited":true}"#.to_vec();
        let key = Key::Copy(world.app.clone(), main(), id(standby));
        world.tell(standby, Command::Publish(key.text(), Some(report)));
    }
    if world.rng.one_in(2) {
        probe(world, standby, &[Probe::Full; 3])?;
    }
    hang(world, standby)?;
    world.within(10_200, "a hung standby is reported", |it| it.copy_report(standby).failed)?;
    world.check(
        world.copy_report(standby).edited == is_edited,
        "the report keeps a manual change",
    )?;
    world.throughout(5_000, "a standby's disk does not stop the program", |it| {
        it.runs_on(primary)
    })?;
    world.check(!world.is_queued(standby), "a hung replica does not queue")?;
    world.warned(1, STALLED)?;
    world.crash(standby);
    world.nodes[standby].disk.is_hung = false;
    world.settle()
}

fn passing_trouble(world: &mut World) -> Checked {
    let [primary, ..] = one_database(world)?;
    let fine = Probe::Takes(1_500);
    let troubles: [&[Probe]; 4] =
        [&[Probe::Full; 2], &[Probe::Isolated; 3], &[SLOW, Probe::Takes(9_500)], &[fine; 3]];
    for trouble in troubles {
        for _ in 0..2 {
            probe(world, primary, trouble)?;
            let is_calm = world.copy_report(primary).why.is_empty() && world.is_ready(primary);
            world.check(is_calm, "trouble that passes is not reported, and moves nothing")?;
            probe(world, primary, &[fine])?;
        }
    }
    world.settle()
}

fn full_primary(world: &mut World) -> Checked {
    let [primary, ..] = one_database(world)?;
    probe(world, primary, &[Probe::Full; 3])?;
    world.nodes[primary].tasks.probes.extend([Probe::Full; 3]);
    let report = world.copy_report(primary);
    world.check(report.why.contains("is full") && !report.failed, "a full disk is reported")?;
    fails_over(world, primary)?;
    world.settle()
}

fn slow_primary(world: &mut World) -> Checked {
    let [primary, ..] = one_database(world)?;
    probe(world, primary, &[SLOW; 3])?;
    world.check(
        world.copy_report(primary).why.contains("takes seconds"),
        "a slow disk is reported",
    )?;
    probe(world, primary, &[SLOW; 2])?;
    world.check(world.is_ready(primary), "a slow disk gets half a minute")?;
    probe(world, primary, &[SLOW])?;
    fails_over(world, primary)?;
    world.settle()
}

fn isolated_primary(world: &mut World) -> Checked {
    let [primary, ..] = one_database(world)?;
    probe(world, primary, &[Probe::Isolated; 4])?;
    fails_over(world, primary)?;
    world.settle()
}

fn full_everywhere(world: &mut World) -> Checked {
    let [primary, first, second] = one_database(world)?;
    for standby in [first, second] {
        world.nodes[standby].tasks.probes.extend([Probe::Full; 12]);
    }
    let promise = "a standby with a full disk leaves the queue while the program runs";
    world.within(10_000, promise, |it| !it.is_queued(first) && !it.is_queued(second))?;
    probe(world, primary, &[Probe::Full; 4])?;
    world.check(world.is_ready(primary), "nodes with full disks do not yield to each other")?;
    world.crash(primary);
    world.within(TTL_MS + 1_000, "a full disk is better than no primary", |it| it.runs_in(0))?;
    world.nodes.iter_mut().for_each(|node| node.tasks.probes.clear());
    world.wait(3_100)?;
    world.settle()
}

fn full_without_enough_standbys(world: &mut World) -> Checked {
    let [primary, standby, _] = one_database(world)?;
    world.crash(standby);
    world.wait(1_000)?;
    let trouble = world.rng.any(&[Probe::Full, Probe::Isolated]);
    probe(world, primary, &[trouble; 5])?;
    world.check(world.is_ready(primary), "a primary yields only to `copies` standbys")?;
    world.wait(3_100)?;
    world.settle()
}

fn hung_during_a_stop(world: &mut World) -> Checked {
    let [primary, standby, _] = one_database(world)?;
    let is_flush = |task: &Task| matches!(task, Task::Database(_, Operation::Flush));
    world.nodes[primary].tasks.held = Some(is_flush);
    world.move_to(standby);
    world.within(1_000, "a move stops the program", |it| {
        it.nodes[primary].tasks.is_running(is_flush)
    })?;
    hang(world, primary)?;
    let promise = "a stop keeps its lease until a write has hung for two minutes";
    let has_yielded =
        |it: &World| it.notices.last().is_some_and(|it| it.to_string().contains(YIELDS));
    world.between(120_000..=120_200, promise, has_yielded)?;
    world.warned(1, YIELDS)?;
    world.warned(1, STALLED)?;
    world.within(TTL_MS + 21_000, "another node then takes over", |it| it.runs_in(0))?;
    world.nodes[primary].tasks.held = None;
    world.nodes[primary].disk.is_hung = false;
    world.settle()
}
