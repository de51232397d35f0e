//! Standbys whose machines lack something, and what becomes of a program's containers when it stops.

use quorate_core::apps::activation::stop::saving::{Counters, Observer, SAMPLE_MS, ServiceGrace};
use quorate_core::apps::lifecycle::agent;
use quorate_core::apps::program::backend::retention::{has_run_elsewhere, keeps_containers};
use quorate_core::apps::record::{Card, Key, encode};
use quorate_core::apps::stack::health::{State, Status};
use quorate_core::machine::Time;
use quorate_core::supervisor::Command;
use serde_json::json;

use super::drills;
use super::operator::TTL_MS;
use super::world::{Checked, World, id};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    refused_move,
    drain_to_the_other_standby,
    failover_to_the_other_standby,
    failover_without_a_choice,
    stopped_service,
    kept_containers,
    slow_save,
];

/// Reports the result of a standby's check, and waits until it is queued for the lock again.
fn inspect(world: &mut World, node: usize, passes: bool) -> Checked {
    let found = if passes { Vec::new() } else { vec!["there is no device".to_owned()] };
    let app = world.app.clone();
    world.tell(node, Command::Agent(agent::Command::Inspected { app, obstacles: found }));
    world.wait(3_000)?;
    let is_reported = world.view(0).obstacles(&world.app, id(node)).is_empty() == passes;
    world.check(is_reported && world.is_queued(node), "a standby reports the result of its check")
}

/// Keeps checking that the program is never signalled on `node`.
fn stays_on(world: &mut World, node: usize) -> Checked {
    let promise = "a program is not stopped for a node that fails its check";
    world.throughout(40_000, promise, |it| it.is_ready(node))
}

fn refused_move(world: &mut World) -> Checked {
    let [primary, next, _] = world.cluster(json!({}))?;
    inspect(world, next, false)?;
    world.move_to(next);
    stays_on(world, primary)?;

    let app = world.app.clone();
    world.tell(next, Command::Agent(agent::Command::Inspected { app, obstacles: Vec::new() }));
    world.within(5_000, "a move succeeds once the check passes", |it| it.is_ready(next))
}

fn drain_to_the_other_standby(world: &mut World) -> Checked {
    let [primary, next, last] = world.cluster(json!({}))?;
    inspect(world, next, false)?;
    inspect(world, last, false)?;
    let card = Card { draining: true, ..Card::default() };
    world.put(0, Key::Card(id(primary)).text(), encode(&card));
    stays_on(world, primary)?;

    let app = world.app.clone();
    world.tell(last, Command::Agent(agent::Command::Inspected { app, obstacles: Vec::new() }));
    world.within(5_000, "a drain chooses a node that passes its check", |it| it.is_ready(last))?;
    world.check(world.nodes[next].programs.starts == 0, "and tries no other")
}

fn failover_to_the_other_standby(world: &mut World) -> Checked {
    let [primary, next, last] = world.cluster(json!({}))?;
    inspect(world, next, false)?;
    world.kill(primary);
    world.within(3 * TTL_MS, "a failover prefers a node that passes its check", |it| {
        it.is_ready(last)
    })?;
    world.check(world.nodes[next].programs.starts == 0, "and tries no other")
}

fn failover_without_a_choice(world: &mut World) -> Checked {
    let [primary, next, last] = world.cluster(json!({}))?;
    inspect(world, next, false)?;
    inspect(world, last, false)?;
    world.kill(primary);
    let promise = "a failover tries a node that fails its check, if there is no other";
    world.within(3 * TTL_MS, promise, |it| it.is_ready(next) || it.is_ready(last))
}

fn stopped_service(world: &mut World) -> Checked {
    let [primary, ..] = world.cluster(json!({ "ready": "tcp:80" }))?;
    let (app, run) = (world.app.clone(), world.nodes[primary].programs.running[&world.app].run);
    let fail_checks = |world: &mut World, state| {
        let services = vec![Status::new("db".to_owned(), state, 0, 0)];
        let failure =
            agent::Command::Asked { app: app.clone(), run, answer: Err("refused".to_owned()) };
        world.tell(
            primary,
            Command::Agent(agent::Command::Services { app: app.clone(), run, services }),
        );
        (0..5).for_each(|_| world.tell(primary, Command::Agent(failure.clone())));
        world.wait(2_000)?;
        Ok::<bool, String>(
            world.nodes[primary].programs.running.get(&app).is_some_and(|it| it.run == run),
        )
    };
    let is_kept = fail_checks(world, State::Stopped)?;
    world.check(is_kept, "failed checks restart nothing while someone has stopped a service")?;
    let is_kept = fail_checks(world, State::Running)?;
    world.check(!is_kept, "they count again once it runs")
}

fn kept_containers(world: &mut World) -> Checked {
    let [primary, next, _] = world.cluster(json!({}))?;
    world.edit(0, |app| {
        app.definition.run.clear();
        app.definition.image = Some("shop:1".to_owned());
    });
    let report = world.view(0).report(&world.app, id(primary));
    let token = report.and_then(|it| it.token).expect("the primary has the lock");
    let keeps = move |it: &World| keeps_containers(it.view(0), &it.app, id(primary), token);

    let build = world.sites[0].registry.revision();
    world.edit(0, |app| app.build = build);
    world.throughout(5_000, "a restart keeps the containers", keeps)?;
    world.move_to(next);
    world.within(5_000, "the program moves", |it| it.is_ready(next))?;
    world.stop()?;
    let is_outdated = has_run_elsewhere(world.view(0), &world.app, id(primary), token);
    world.check(is_outdated && !keeps(world), "containers go once the program has run elsewhere")
}

/// A container writes in bursts for up to ten minutes after its stop signal, and then hangs.
fn slow_save(world: &mut World) -> Checked {
    let rng = &mut world.rng;
    let period_ms = rng.one_in(2).then(|| 70_000 + rng.below(60_000));
    let begin = if rng.one_in(2) { ServiceGrace::new } else { ServiceGrace::of_hook };
    let mut grace = begin(Time(0), period_ms);
    let mut counters = Counters::default();
    let mut observer = Observer::new(counters);
    let saved_ms = rng.below(600_000);

    let (mut now_ms, mut write_ms) = (0, 0);
    while !grace.has_expired(Time(0).after_ms(now_ms), observer.observe(counters)) {
        now_ms += SAMPLE_MS;
        if (write_ms..saved_ms).contains(&now_ms) {
            counters.disk_bytes += (1 << 16) + rng.below(1 << 24);
            write_ms = now_ms + rng.below(9_000);
        }
    }
    world.check(now_ms >= saved_ms, "a container that is still saving is not killed")?;
    world.check(now_ms <= saved_ms.max(130_000) + 10_000 + SAMPLE_MS, "one that hangs is")
}
