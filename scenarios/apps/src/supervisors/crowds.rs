//! Many singletons start together: on busy machines, and after a power cut.

use quorate_core::apps::lifecycle::gathering::GATHER_MS;
use quorate_core::apps::record::features_key;
use quorate_core::supervisor::Command;
use quorate_sim::{ensure, require};
use serde_json::json;

use super::drills;
use super::operator::{TTL_MS, definition};
use super::world::{Checked, World, id, name};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    busy_start,
    busy_failover,
    overload,
    power_cut,
    power_cut_and_a_lost_node,
    failover_after_a_restart,
];

const COUNT: usize = 30;

fn create(world: &mut World) {
    for number in 0..COUNT {
        world.create(0, definition(&format!("web{number}"), json!({})), None);
    }
}

/// Starts the applications on three quiet nodes.
fn install(world: &mut World) -> Checked {
    world.add_zone(3);
    // A node takes part only once there is an application, and would be missed by the first plan.
    world.create(0, definition("idle", json!({})), None);
    world.app = name("idle");
    world.edit(0, |app| app.stopped = true);
    world.wait(1_000)?;

    create(world);
    world.within(1_500, "a quiet cluster starts its applications at once", all_run)?;
    let phase_ms = 2_000 + world.rng.below(2_000);
    world.wait(phase_ms)
}

fn loads(world: &World) -> Vec<usize> {
    world.nodes.iter().map(|it| it.programs.running.len()).collect()
}

fn all_run(world: &World) -> bool {
    loads(world).iter().sum::<usize>() == COUNT
}

fn starts(world: &World) -> u64 {
    world.nodes.iter().map(|it| it.programs.starts).sum()
}

/// Makes each start delay all requests. The starts of one node together outlast a lease.
fn make_busy(world: &mut World) {
    world.sites[0].start_cost_ms = 250 + world.rng.below(100);
}

/// Waits until all applications run, and checks that they stay up after `count` starts in all.
fn come_to_rest(world: &mut World, within_ms: u64, count: usize) -> Checked {
    world.within(within_ms, "all applications start", all_run)?;
    world.throughout(2 * TTL_MS, "they keep their leases", all_run)?;
    require("no program is started needlessly", &(count as u64), &starts(world))?;
    world.check_log()
}

fn busy_start(world: &mut World) -> Checked {
    world.add_zone(3);
    make_busy(world);
    create(world);
    come_to_rest(world, 45_000, COUNT)
}

fn busy_failover(world: &mut World) -> Checked {
    install(world)?;
    make_busy(world);
    let lost = world.rng.below(3) as usize;
    let moved = loads(world)[lost];
    world.crash(lost);
    come_to_rest(world, TTL_MS + 15_000, COUNT + moved)
}

/// Other work delays the renewals until every lease has lapsed.
fn overload(world: &mut World) -> Checked {
    install(world)?;
    make_busy(world);
    world.sites[0].busy_until = world.now.after_ms(3_500 + world.rng.below(4_000));
    world.within(TTL_MS, "programs stop without their leases", |it| loads(it) == [0; 3])?;
    world.warned(COUNT, "was not renewed in time")?;
    come_to_rest(world, 60_000, 2 * COUNT)
}

/// Starts a node as the daemon does.
fn boot(world: &mut World, node: usize) {
    world.boot(node);
    world.tell(node, Command::Publish(features_key(id(node)), Some(b"[]".into())));
}

/// Cuts the power, and starts two nodes in any order. Returns the third.
fn restore_quorum(world: &mut World) -> Checked<usize> {
    world.crash_zone(0);
    world.set_quorum(0, false);
    world.wait(30_000)?;

    let first = world.rng.below(3) as usize;
    let second = (first + 1 + world.rng.below(2) as usize) % 3;
    world.forget_registry(first);
    boot(world, first);
    let apart_ms = world.rng.below(20_000);
    world.wait(apart_ms)?;
    world.forget_registry(second);
    boot(world, second);
    world.wait(300)?;

    world.set_quorum(0, true);
    world.set_lagging(first, false);
    world.set_lagging(second, false);
    Ok(3 - first - second)
}

fn power_cut(world: &mut World) -> Checked {
    install(world)?;
    let last = restore_quorum(world)?;
    let late_ms = world.rng.below(GATHER_MS - 500);
    world.wait(late_ms)?;
    boot(world, last);

    come_to_rest(world, TTL_MS.saturating_sub(late_ms) + 1_500, 2 * COUNT)?;
    require("each node gets its applications back", &vec![COUNT / 3; 3], &loads(world))
}

fn power_cut_and_a_lost_node(world: &mut World) -> Checked {
    install(world)?;
    restore_quorum(world)?;
    world.wait(TTL_MS + 1_500)?;
    let running = loads(world).iter().sum::<usize>();
    require("the nodes that are back start their own at once", &(2 * COUNT / 3), &running)?;

    come_to_rest(world, GATHER_MS - TTL_MS, 2 * COUNT)?;
    let loads = loads(world);
    let is_even = loads.iter().all(|it| *it <= COUNT / 2 + 1);
    ensure(is_even, "they share those of a node that stays away", "half each", format!("{loads:?}"))
}

fn failover_after_a_restart(world: &mut World) -> Checked {
    let [primary, next, last] = world.cluster(json!({}))?;
    world.crash(next);
    world.crash(last);
    world.wait(500)?;
    boot(world, next);
    boot(world, last);
    world.wait(TTL_MS + 1_500)?;

    world.crash(primary);
    let promise = "standbys that have restarted beside a running primary take over in time";
    world.within(TTL_MS + 500, promise, |it| it.runs_in(0))
}
