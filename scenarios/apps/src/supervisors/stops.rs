//! The end of a lease, planned stops and their overtime, and the shutdown of a node.

use quorate_core::apps::record::stop::{self, OVERTIME_MS, RETURN_WITHIN_MS, Stop};
use quorate_core::apps::record::{Key, PLACER, encode};
use quorate_core::cluster::{ClientRequest, Request};
use quorate_core::registry::{Command, Holder, Query, Reply};
use quorate_core::replication::local::Operation;
use quorate_core::supervisor::{self, Task};
use quorate_sim::require;
use serde_json::json;

use super::drills;
use super::operator::{TTL_MS, is_campaign, is_get, is_list, writes};
use super::world::{Checked, Cost, Fate, World, id};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    lapsed_lease,
    revoked_lease,
    stepped_down,
    unreadable_registry,
    slow_move,
    failed_flush,
    forced_stop,
    overtime,
    renewed_in_overtime,
    no_overtime,
    died_during_a_stop,
    blocked_stop,
    primary_shut_down,
    standby_shut_down,
    all_shut_down,
    shut_down_without_a_quorum,
    unrecorded_stop,
];

const NOT_RENEWED: &str = "the lease was not renewed in time";

fn is_flush(task: &Task) -> bool {
    matches!(task, Task::Database(_, Operation::Flush))
}

fn lagging(world: &mut World) -> Checked<[usize; 3]> {
    world.cluster(json!({ "max_lag": "1s", "stop_within": "5m" }))
}

fn holder(world: &World) -> Option<Holder> {
    let query = Query::Name { name: Key::App(world.app.clone()).text().into() };
    let Ok(Reply::Name { name, .. }) = world.sites[0].registry.query(&query) else { return None };
    name.holder
}

fn record(world: &World, node: usize) -> Option<&Stop> {
    world.view(0).stops(&world.app).find(|(of, _)| *of == id(node)).map(|(_, stop)| stop)
}

fn is_signalled(world: &World, node: usize) -> bool {
    world.nodes[node].programs.running.get(&world.app).is_none_or(|it| it.stopped_by.is_some())
}

/// Waits until the lease of `node` has just been renewed.
fn await_renewal(world: &mut World, node: usize) -> Checked {
    let deadline = |it: &World| it.nodes[node].programs.deadlines.get(&it.app).copied();
    let last = deadline(world);
    world.within(TTL_MS / 2, "a lease is renewed", |it| deadline(it) > last)
}

/// Moves a program that takes `stop_ms` to exit, and returns once its stop is recorded.
fn begin_move(world: &mut World, [primary, next, _]: [usize; 3], stop_ms: u64) -> Checked {
    world.nodes[primary].programs.stop_ms = stop_ms;
    world.move_to(next);
    world.within(1_000, "a stop is recorded when it begins", |it| record(it, primary).is_some())?;
    world.nodes[primary].programs.stop_ms = 0;
    world.wait(100)
}

fn lapsed_lease(world: &mut World) -> Checked {
    let [primary, ..] = world.cluster(json!({}))?;
    world.nodes[primary].programs.stop_ms = 60_000;
    await_renewal(world, primary)?;
    world.set_cut(primary, true);
    let promise = "a program without renewals is signalled 30 % of the TTL before its deadline";
    world.between(2_900..=3_000, promise, |it| is_signalled(it, primary))?;
    world.between(1_400..=1_500, "and killed at 90 % of the TTL", |it| !it.runs_on(primary))?;
    world.within(1_500, "another node takes over when the lease expires", |it| it.runs_in(0))?;
    world.warned(1, NOT_RENEWED)?;
    let has_left = |it: &World| it.nodes[primary].programs.deadlines.is_empty();
    world.within(2_000, "a node gives up a lock that it cannot release", has_left)?;
    world.nodes[primary].programs.stop_ms = 0;
    world.set_cut(primary, false);
    world.settle()
}

fn revoked_lease(world: &mut World) -> Checked {
    let roles @ [primary, ..] = world.cluster(json!({ "stop_within": "5m" }))?;
    match world.rng.one_in(2) {
        true => begin_move(world, roles, 60_000)?,
        false => world.nodes[primary].programs.stop_ms = 60_000,
    }
    world.nodes.iter_mut().for_each(|node| {
        node.tasks.held = Some(|it| matches!(it, Task::Database(_, Operation::Lead(_))));
    });
    let lease = holder(world).expect("the lock is held").lease;
    world.change(0, Command::Revoke { lease }).expect("the lease exists");
    world.within(50, "a program whose lease is revoked is killed at once", |it| {
        !it.runs_on(primary)
    })?;
    world.nodes[primary].programs.stop_ms = 0;
    world.nodes.iter_mut().for_each(|node| node.tasks.held = None);
    world.settle()
}

fn stepped_down(world: &mut World) -> Checked {
    let [primary, ..] = world.cluster(json!({}))?;
    world.nodes[primary].programs.stop_ms = 500;
    let is_stuck = world.rng.one_in(2);
    world.nodes[primary].tasks.held = is_stuck.then_some(is_flush);
    let name = Key::App(world.app.clone()).text().into();
    world.change(0, Command::StepDown { name, to: None }).expect("the lock is held");
    world.wait(200)?;
    let report = world.view(0).report(&world.app, id(primary)).and_then(|it| it.details.as_ref());
    world.check(report.is_none_or(|it| !it.is_lapsing), "a requested handover is not a lapse")?;
    world.within(400, "the program exits", |it| !it.runs_on(primary))?;
    let promise = "the lock is released after the flush, which gets half a second";
    let range = if is_stuck { 500..=600 } else { 0..=100 };
    world.between(range, promise, |it| holder(it).is_none_or(|it| it.node != id(primary)))?;
    require("the program had time to exit", &0, &world.nodes[primary].programs.kills)?;
    world.nodes[primary].programs.stop_ms = 0;
    world.settle()
}

fn unreadable_registry(world: &mut World) -> Checked {
    let [primary, next, last] = world.cluster(json!({}))?;
    let read = world.rng.any(&[is_get, is_list]);
    for node in [next, last] {
        world.nodes[node].membership.trap(Fate::Refused, u64::MAX, read);
    }
    world.crash(primary);
    world.throughout(
        TTL_MS + 2_000,
        "a winner that cannot read the records starts nothing",
        |it| !it.runs_in(0),
    )?;
    world.is_paced(next, 40)?;
    world.nodes.iter_mut().for_each(|node| node.membership.remove_trap());
    world.within(1_000, "it starts once it can", |it| it.runs_in(0))?;
    world.settle()
}

fn slow_move(world: &mut World) -> Checked {
    let roles @ [primary, next, _] = lagging(world)?;
    world.nodes[primary].tasks.held = Some(is_flush);
    let fate = world.rng.any(&[Fate::Refused, Fate::Unanswered]);
    world.nodes[primary].membership.trap(fate, 2, |it| writes(it, "/stop/"));
    begin_move(world, roles, 0)?;
    let is_held = |it: &World| holder(it).is_some_and(|it| it.node == id(primary));
    world.throughout(25_000, "the replication of the last commits has no time limit", is_held)?;
    world.nodes[primary].membership.trap(Fate::Refused, 1, |it| writes(it, "/stop/"));
    world.nodes[primary].tasks.held = None;
    world.within(1_500, "the move then completes", |it| it.runs_on(next))?;
    world.check(record(world, primary).is_none(), "a clean stop leaves no record")?;
    world.settle()
}

fn failed_flush(world: &mut World) -> Checked {
    let may_lag = world.rng.one_in(2);
    let [primary, next, _] = if may_lag { lagging(world)? } else { world.cluster(json!({}))? };
    let starts = world.nodes[primary].programs.starts + u64::from(may_lag);
    world.nodes[primary].tasks.failing = Some((is_flush, 1));
    world.move_to(next);
    world.within(3_000, "a move survives a failed flush", |it| it.runs_on(next))?;
    let promise = "the program starts again if, and only if, commits may be unreplicated";
    require(promise, &starts, &world.nodes[primary].programs.starts)?;
    world.settle()
}

fn forced_stop(world: &mut World) -> Checked {
    let roles @ [primary, next, _] = lagging(world)?;
    world.nodes[primary].tasks.held = Some(is_flush);
    begin_move(world, roles, 0)?;
    world.ledger.may_lose = true;
    let mut forced = record(world, primary).expect("the stop is recorded").clone();
    forced.is_forced = true;
    world.put(0, stop::key(&world.app, id(primary)), encode(&forced));
    world.within(2_000, "a forced stop does not wait for the data", |it| it.is_ready(next))?;
    let is_unsaved = record(world, primary).is_some_and(|it| it.is_over && it.unsaved.is_some());
    world.check(is_unsaved, "its record says that data was not replicated")?;
    world.check(!world.nodes[primary].tasks.is_running(is_flush), "the flush is cancelled")?;
    world.nodes[primary].tasks.held = None;
    world.nodes[primary].disk.files.values_mut().for_each(|file| *file = <_>::default());
    world.recover(3_000)?;
    world.move_to(primary);
    world.within(3_000, "the program moves back", |it| it.is_ready(primary))?;
    world.check(record(world, primary).is_none(), "the next planned stop replaces the record")?;
    world.settle()
}

fn overtime(world: &mut World) -> Checked {
    let roles @ [primary, ..] = world.cluster(json!({ "stop_within": "5m" }))?;
    begin_move(world, roles, 60_000)?;
    await_renewal(world, primary)?;
    world.set_cut(primary, true);
    let killed_ms = TTL_MS * 9 / 10 + OVERTIME_MS;
    let promise = "a stop may outlast its lease by 15 seconds";
    world.between(killed_ms - 100..=killed_ms, promise, |it| !it.runs_on(primary))?;
    world.warned(1, NOT_RENEWED)?;
    world.nodes.iter_mut().for_each(|node| node.costs.clear());
    world.wait(3_000)?;
    let is_calm = roles[1..].iter().all(|node| world.nodes[*node].cost(Cost::Write) == 0);
    world.check(is_calm, "the other nodes stay out of the queue meanwhile")?;
    world.between(2_000..=4_000, "the next holder waits 20 seconds", |it| it.runs_in(0))?;
    world.set_cut(primary, false);
    world.settle()
}

fn renewed_in_overtime(world: &mut World) -> Checked {
    let roles @ [primary, next, _] = lagging(world)?;
    begin_move(world, roles, 40_000)?;
    world.set_quorum(0, false);
    world.wait(8_000)?;
    world.nodes[primary]
        .membership
        .trap(Fate::Refused, 2, |it| matches!(it.request, Request::KeepAlive { .. }));
    world.set_quorum(0, true);
    world.nodes[primary].costs.clear();
    let is_held =
        |it: &World| it.runs_on(primary) && holder(it).is_some_and(|it| it.node == id(primary));
    world.throughout(
        30_000,
        "a lease that is renewed in overtime lets the stop finish",
        is_held,
    )?;
    let renewals = world.nodes[primary].cost(Cost::Renewal);
    world.check(renewals <= 3 * 20 + 5, "each lease is renewed three times in its TTL")?;
    world.within(4_000, "the move then completes", |it| it.runs_on(next))?;
    // By its own clock, the node's lease has lapsed.
    world.warned(1, NOT_RENEWED)?;
    world.settle()
}

fn no_overtime(world: &mut World) -> Checked {
    let roles @ [primary, next, last] = world.cluster(json!({ "stop_within": "5m" }))?;
    match world.rng.below(3) {
        0 => {
            world.nodes[primary]
                .membership
                .trap(Fate::Refused, u64::MAX, |it| writes(it, "/stop/"));
            world.nodes[primary].programs.stop_ms = 60_000;
            world.move_to(next);
            world.within(1_000, "a move stops the program", |it| is_signalled(it, primary))?;
        }
        1 => {
            world.link(1, None);
            world.recover(4_000)?;
            begin_move(world, roles, 60_000)?;
        }
        _ => {
            // The report of an earlier version does not promise to wait.
            let mut report =
                world.view(0).report(&world.app, id(last)).expect("it stands by").clone();
            report.details = None;
            begin_move(world, roles, 60_000)?;
            let key = Key::Report(world.app.clone(), id(last)).text();
            world.tell(last, supervisor::Command::Publish(key, Some(encode(&report))));
            world.wait(100)?;
        }
    }
    world.set_cut(primary, true);
    let promise = "a stop gets no overtime unless every successor would wait for it";
    world.within(TTL_MS, promise, |it| !it.runs_on(primary))?;
    world.warned(1, NOT_RENEWED)?;
    world.nodes[primary].programs.stop_ms = 0;
    world.nodes[primary].membership.remove_trap();
    world.set_cut(primary, false);
    world.crash(last);
    world.settle()
}

fn died_during_a_stop(world: &mut World) -> Checked {
    let roles @ [primary, ..] = world.cluster(json!({ "stop_within": "5m" }))?;
    begin_move(world, roles, 60_000)?;
    world.crash(primary);
    let mut range = RETURN_WITHIN_MS + 3_000..=RETURN_WITHIN_MS + TTL_MS + 1_500;
    if world.rng.one_in(2) {
        // The node has returned, resumed its stop under a new token, and died again.
        world.wait(15_000)?;
        let mut resumed = record(world, primary).expect("the stop is recorded").clone();
        resumed.token = world.sites[0].registry.revision();
        world.put(0, stop::key(&world.app, id(primary)), encode(&resumed));
        range = RETURN_WITHIN_MS..=RETURN_WITHIN_MS + 1_500;
    }
    world.between(range, "a failover waits for a node that died during a stop", |it| {
        it.runs_in(0)
    })?;
    world.check(record(world, primary).is_some(), "the unfinished stop stays on record")?;
    world.revive();
    world.wait(3_000)?;
    let [_, next, last] = world.roles();
    world.tell(last, supervisor::Command::Stop);
    world.within(1_300, "no shutdown waits for that stop", |it| it.nodes[last].is_shut_down)?;
    world.move_to(next);
    world.settle()
}

fn blocked_stop(world: &mut World) -> Checked {
    let roles @ [primary, next, _] = lagging(world)?;
    // The replica fails with the flush, and cannot be opened for a while.
    world.nodes[primary].tasks.failing =
        Some((|it| matches!(it, Task::Database(_, it) if *it != Operation::Detach), u64::MAX));
    begin_move(world, roles, 200)?;
    world.within(5_000, "a blocked stop is reported", |it| {
        it.view(0).is_stop_blocked(&it.app, id(primary))
    })?;
    // The node loses the lock, and cannot win it back.
    world.nodes[primary].membership.trap(Fate::Refused, u64::MAX, is_campaign);
    world.wait(10_000)?;
    world.throughout(30_000, "no other node takes over while a stop is blocked", |it| {
        !it.runs_in(0)
    })?;
    world.is_paced(next, 0)?;
    world.nodes[primary].membership.remove_trap();
    world.nodes[primary].tasks.failing = None;
    world
        .within(120_000, "the move completes once the data is replicated", |it| it.runs_on(next))?;
    world.settle()
}

fn has_departed(world: &World, node: usize) -> Checked {
    let leases = world.sites[0].registry.query(&Query::Leases { after: 0, limit: u32::MAX });
    let Ok(Reply::Leases { leases, .. }) = leases else { unreachable!("leases can be listed") };
    // A lease that was granted too late to be revoked has nothing attached.
    let has_lease =
        leases.iter().any(|it| it.node == id(node) && (it.keys > 0 || !it.names.is_empty()));
    world.check(!has_lease, "a node that has shut down has revoked its leases")?;
    world.check(
        record(world, node).is_none_or(|it| it.is_over),
        "and has recorded the end of its stop",
    )
}

fn primary_shut_down(world: &mut World) -> Checked {
    let [primary, ..] = lagging(world)?;
    let is_forced = world.rng.one_in(3);
    world.nodes[primary].programs.stop_ms = if is_forced { 60_000 } else { 500 };
    let late: [fn(&ClientRequest) -> bool; 4] = [
        |it| matches!(&it.request, Request::Change(Command::Release { name, .. } | Command::Withdraw { name, .. }) if name == PLACER),
        |it| writes(it, "/stop/"),
        |it| matches!(it.request, Request::Change(Command::Revoke { .. })),
        |it| matches!(it.request, Request::Change(Command::Release { .. })),
    ];
    let late = world.rng.any(&late);
    world.nodes[primary].membership.trap(Fate::Held, 1, late);
    world.tell(primary, supervisor::Command::Stop);
    world.wait(300)?;
    world.check(!world.view(0).is_up(id(primary)), "a node withdraws its presence first")?;
    if is_forced {
        world.tell(primary, supervisor::Command::ForceStop);
    }
    world
        .throughout(800, "a shutdown waits for its last writes", |it| it.nodes[primary].is_up())?;
    world.nodes[primary].membership.remove_trap();
    world.within(1_500, "a primary shuts down in time", |it| it.nodes[primary].is_shut_down)?;
    has_departed(world, primary)?;
    world.within(1_000, "the program moves without waiting for the lease", |it| it.runs_in(0))?;
    world.nodes[primary].programs.stop_ms = 0;
    world.settle()
}

fn standby_shut_down(world: &mut World) -> Checked {
    let [primary, standby, last] = lagging(world)?;
    world.tell(standby, supervisor::Command::Stop);
    let promise = "a standby lingers for a second, in case the program is about to stop";
    world.between(1_000..=1_200, promise, |it| it.nodes[standby].is_shut_down)?;
    has_departed(world, standby)?;
    world.revive();
    world.recover(3_000)?;
    world.nodes[primary].programs.stop_ms = 20_000;
    world.edit(0, |app| app.stopped = true);
    world.tell(last, supervisor::Command::Stop);
    world.throughout(12_000, "a node keeps its replicas while their program stops", |it| {
        it.nodes[last].is_up()
    })?;
    world.tell(last, supervisor::Command::ForceStop);
    world.within(200, "unless it is forced", |it| it.nodes[last].is_shut_down)?;
    world.within(10_000, "the program stops", |it| it.nodes[primary].replicas.is_empty())?;
    world.wait(300)?;
    world.tell(standby, supervisor::Command::ForceStop);
    world.within(200, "an idle node shuts down at once", |it| it.nodes[standby].is_shut_down)?;
    world.start();
    world.nodes[primary].programs.stop_ms = 0;
    world.settle()
}

fn all_shut_down(world: &mut World) -> Checked {
    let [primary, standby, last] = lagging(world)?;
    world.nodes[primary].programs.stop_ms = 3_000;
    for node in [standby, last, primary] {
        world.tell(node, supervisor::Command::Stop);
        world.wait(200)?;
    }
    world.within(4_500, "all nodes can be shut down at once", |it| {
        it.nodes.iter().all(|it| it.is_shut_down)
    })?;
    world.nodes[primary].programs.stop_ms = 0;
    world.boot(standby);
    world.boot(last);
    world.within(3_000, "the standbys have the last commits", |it| it.runs_in(0))?;
    world.settle()
}

fn shut_down_without_a_quorum(world: &mut World) -> Checked {
    let roles @ [_, _, last] = lagging(world)?;
    begin_move(world, roles, 16_000)?;
    world.set_cut(last, true);
    world.tell(last, supervisor::Command::Stop);
    let promise = "a node without a quorum waits ten seconds for a stop elsewhere";
    world.between(8_000..=11_100, promise, |it| it.nodes[last].is_shut_down)?;
    world.set_cut(last, false);
    world.settle()
}

fn unrecorded_stop(world: &mut World) -> Checked {
    let [primary, next, _] = world.cluster(json!({}))?;
    world.nodes[primary].membership.trap(Fate::Refused, u64::MAX, |it| {
        writes(it, "/stop/") && matches!(it.request, Request::Change(Command::Put { .. }))
    });
    world.nodes[primary].programs.stop_ms = 3_000;
    world.move_to(next);
    world.wait(500)?;
    world.is_paced(primary, 7)?;
    world.within(1_500, "a stop does not wait for its record", |it| it.runs_on(next))?;
    world.nodes[primary].membership.remove_trap();
    world.throughout(1_000, "a stop that is over is not recorded late", |it| {
        record(it, primary).is_none()
    })?;
    world.settle()
}
