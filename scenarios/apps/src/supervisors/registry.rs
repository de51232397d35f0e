//! A node's copy of the registry, the placer, deploys and rings.

use quorate_core::apps::deploy::request::{Request as DeployRequest, latest_number};
use quorate_core::apps::deploy::{Change, Origin, Phase};
use quorate_core::apps::lifecycle::agent;
use quorate_core::apps::record::{Key, PLACER, features_key};
use quorate_core::apps::ring::RingInput;
use quorate_core::apps::ring::protocol::FromProgram;
use quorate_core::cluster::{WatchEnd, WatchUpdate};
use quorate_core::registry::{self, Holder, Query, Reply};
use quorate_core::supervisor::registry::write_change;
use quorate_core::supervisor::{Command, Task};
use quorate_sim::require;
use serde_json::json;

use super::drills;
use super::operator::{TTL_MS, definition, is_campaign, is_list, writes, writes_app};
use super::world::{BROKEN, Checked, Cost, Fate, World, id, index, name};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    ended_watches,
    removed_node,
    published,
    lost_placer,
    failed_placement,
    lagging_placer,
    many_applications,
    working_deploy,
    broken_deploy,
    unfetchable_deploy,
    withdrawn_deploy,
    raced_deploy,
    ring,
    refused_campaigns,
];

fn placer(world: &World) -> Option<Holder> {
    let query = Query::Name { name: PLACER.into() };
    let Ok(Reply::Name { name, .. }) = world.sites[0].registry.query(&query) else { return None };
    name.holder
}

fn placer_node(world: &World) -> usize {
    index(placer(world).expect("there is a placer").node)
}

fn ended_watches(world: &mut World) -> Checked {
    let [primary, ..] = world.cluster(json!({}))?;
    let oldest = world.sites[0].registry.revision();
    for update in [WatchUpdate::Compacted { oldest }, WatchUpdate::Ended(WatchEnd::TooMany)] {
        world.nodes[primary].membership.trap(Fate::Refused, 2, is_list);
        world.end_watches(primary, &update, false);
        world.throughout(1_500, "a program outlasts a reload of the registry", |it| {
            it.is_ready(primary)
        })?;
    }
    // A change of the cluster's leader is no reason to reload.
    world.nodes[primary].costs.clear();
    world.announce_membership(primary);
    world.put(0, ".quorate/other".into(), Vec::new());
    world.wait(500)?;
    require(
        "a node that follows the registry does not read it",
        &0,
        &world.nodes[primary].cost(Cost::Read),
    )?;
    world.stop()?;
    world.start();
    world.settle()
}

fn removed_node(world: &mut World) -> Checked {
    world.add_zone(1);
    world.create(0, definition("shop", json!({ "mode": "pool", "count": 1 })), None);
    world.within(2_000, "a pool starts", |it| it.runs_on(0))?;
    world.wait(500)?;
    world.set_quorum(0, false);
    world.throughout(12_000, "a pool runs without a quorum", |it| it.runs_on(0))?;
    world.crash_program(0);
    world.within(3_000, "and restarts without one", |it| it.runs_on(0))?;
    world.set_quorum(0, true);
    world.wait(3_000)?;
    world.nodes[0].membership.is_removed = true;
    match world.rng.one_in(2) {
        true => world.announce_membership(0),
        false => world.end_watches(0, &WatchUpdate::Ended(WatchEnd::NoData), true),
    }
    world
        .within(500, "a node that has left its cluster stops its programs", |it| !it.runs_on(0))?;
    world.wait(TTL_MS + 1_000)?;
    world.nodes[0].costs.clear();
    world.wait(5_000)?;
    require("it does not poll for a cluster", &0, &world.nodes[0].cost(Cost::Read))?;
    world.nodes[0].membership.is_removed = false;
    world.announce_membership(0);
    world.within(2_000, "it takes part as soon as it has joined", |it| it.runs_on(0))?;
    world.check_log()
}

fn published(world: &mut World) -> Checked {
    let [node, ..] = world.cluster(json!({}))?;
    let key = features_key(id(node));
    for (id, has_quorum) in [(1, true), (2, false)] {
        world.set_quorum(0, has_quorum);
        world.tell(node, Command::Publish(key.clone(), Some(format!(r#"["f{id}"]"#).into())));
        world.tell(node, Command::AwaitPublished { id, keys: vec![key.clone()] });
        let range = if has_quorum { 1..=60 } else { 300..=310 };
        let promise = "a publication is confirmed when it is written, or after a short timeout";
        world.between(range, promise, |it| it.nodes[node].published.contains(&id))?;
    }
    world.set_quorum(0, true);
    world.wait(500)?;
    world.check(
        world.nodes[node].supervisor().view() == world.view(0),
        "a node sees all that is published",
    )?;
    world.settle()
}

fn lost_placer(world: &mut World) -> Checked {
    world.install(4, json!({}))?;
    let lost = placer_node(world);
    match world.rng.below(3) {
        0 => world.crash(lost),
        1 => world.set_cut(lost, true),
        _ => {
            let lease = placer(world).expect("there is a placer").lease;
            world.change(0, registry::Command::Revoke { lease }).expect("the lease exists");
        }
    }
    world.wait(TTL_MS + 500)?;
    world.create(0, definition("web", json!({ "mode": "pool", "count": 3 })), None);
    world.within(500, "another node places applications", |it| {
        it.view(0).table(&name("web")).len() == 3
    })?;
    world.take_notices("was not renewed in time");
    world.set_cut(lost, false);
    world.revive();
    world.within(7_000, "the former placer queues again", |it| {
        let Ok(Reply::Name { name, .. }) =
            it.sites[0].registry.query(&Query::Name { name: PLACER.into() })
        else {
            return false;
        };
        name.queue.len() == 3
    })?;
    world.delete(0, Key::App(name("web")).text());
    world.within(1_000, "a removed application's table is deleted", |it| {
        it.view(0).placed(&name("web")).is_none()
    })?;
    world.settle()
}

fn failed_placement(world: &mut World) -> Checked {
    let [_, next, _] = world.cluster(json!({}))?;
    let placer = placer_node(world);
    world.nodes[placer].membership.trap(Fate::Refused, 2, |it| writes(it, "/place"));
    world.move_to(next);
    world.between(2_000..=2_300, "a failed placement is retried every second", |it| {
        it.placed(0)[0] == next
    })?;
    world.settle()
}

fn lagging_placer(world: &mut World) -> Checked {
    world.cluster(json!({}))?;
    let first = placer(world).expect("there is a placer");
    let others: Vec<usize> = (0..3).filter(|it| id(*it) != first.node).collect();
    // They learn of the lock, but their copies of the registry lack the latest table.
    world.create(0, definition("web", json!({ "mode": "pool", "count": 1 })), None);
    others.iter().for_each(|node| world.set_lagging(*node, true));
    world.wait(300)?;
    let table = world.view(0).placed(&name("web")).cloned();
    others
        .iter()
        .for_each(|node| world.end_watches(*node, &WatchUpdate::Ended(WatchEnd::TooMany), true));
    world.crash(index(first.node));
    world.change(0, registry::Command::Revoke { lease: first.lease }).expect("the lease exists");
    let next = placer_node(world);
    world.nodes[next].membership.trap(Fate::Refused, u64::MAX, |it| writes(it, "/place"));
    let is_quiet = |it: &World| !it.nodes[next].membership.is_trapped;
    world.throughout(1_000, "a placer decides nothing before it has caught up", is_quiet)?;
    require("the table stays", &table.as_ref(), &world.view(0).placed(&name("web")))?;
    world.nodes[next].membership.remove_trap();
    others.iter().for_each(|node| world.set_lagging(*node, false));
    world.wait(TTL_MS + 500)?;
    world.recover(2_000)?;
    world.revive();
    world.recover(10_000)?;
    world.check_log()
}

fn many_applications(world: &mut World) -> Checked {
    const COUNT: usize = 66;
    world.add_zone(1);
    world.crash(0);
    for number in 0..COUNT {
        world.create(
            0,
            definition(&format!("web{number}"), json!({ "mode": "pool", "count": 1 })),
            None,
        );
    }
    world.boot(0);
    world.within(900, "all applications are placed at once", |it| {
        it.nodes[0].programs.running.len() == COUNT
    })
}

fn write(world: &mut World, change: &Change, read: u64) -> bool {
    let get = Query::Get { key: Key::App(world.app.clone()).text().into() };
    let Ok(Reply::Value { item: Some(item), .. }) = world.sites[0].registry.query(&get) else {
        return false;
    };
    matches!(
        world.change(0, write_change(change, item.mod_revision, read)),
        Ok(Reply::Txn { held: true, .. })
    )
}

/// Returns the records of a deploy of a version with this environment variable.
fn enqueue(world: &World, variable: &str) -> Change {
    let mut definition = world.record(0).definition.clone();
    definition.env = [(variable.to_owned(), String::new())].into();
    let latest = latest_number(world.view(0), &world.app);
    let request = DeployRequest::new(Origin::default(), world.wall_ms());
    request
        .enqueue(world.view(0), &definition, latest, world.sites[0].registry.revision())
        .expect("it can be deployed")
}

fn deploy(world: &mut World, variable: &str) -> Checked {
    let is_written = write(world, &enqueue(world, variable), world.sites[0].registry.revision());
    world.check(is_written, "a deploy is recorded")
}

fn phase(world: &World) -> Option<Phase> {
    world.view(0).deploys(&world.app).next_back().map(|it| it.phase)
}

fn is_stage(task: &Task) -> bool {
    matches!(task, Task::Stage(..))
}

fn deployable(world: &mut World) -> Checked<usize> {
    world.cluster(json!({ "update": { "observe": "10s" } }))?;
    Ok(placer_node(world))
}

fn working_deploy(world: &mut World) -> Checked {
    let placer = deployable(world)?;
    deploy(world, "V2")?;
    world.within(1_000, "a deploy starts its version", |it| phase(it) == Some(Phase::Starting))?;
    world.wait(100)?;
    world.nodes[placer].membership.trap(Fate::Refused, u64::MAX, writes_app);
    world.within(11_500, "a trial ends after `observe`", |it| {
        it.nodes[placer].membership.is_trapped
    })?;
    world.is_paced(placer, 20)?;
    world.nodes[placer].membership.remove_trap();
    world.nodes[placer].costs.clear();
    world.within(25_000, "a working version passes", |it| phase(it) == Some(Phase::Ready))?;
    world.check(
        world.nodes[placer].cost(Cost::Read) <= 30,
        "the placer reads only before it writes",
    )?;
    world.wait(100)?;
    world.informed(1, "has passed its trial")?;
    world.settle()
}

fn broken_deploy(world: &mut World) -> Checked {
    let placer = deployable(world)?;
    let original = world.record(0).definition.clone();
    if world.rng.one_in(2) {
        world.nodes[placer].tasks.held = Some(is_stage);
    }
    deploy(world, BROKEN)?;
    if world.nodes[placer].tasks.held.is_some() {
        world.wait(300)?;
        let lease = self::placer(world).expect("there is a placer").lease;
        world.change(0, registry::Command::Revoke { lease }).expect("the lease exists");
    }
    world.within(30_000, "a broken version fails", |it| phase(it) == Some(Phase::Failed))?;
    require("the previous version returns", &original, &world.record(0).definition)?;
    world.warned(1, "was rolled back")?;
    world.settle()
}

fn unfetchable_deploy(world: &mut World) -> Checked {
    let placer = deployable(world)?;
    let [primary, ..] = world.roles();
    world.nodes[placer].tasks.failing = Some((is_stage, 3));
    deploy(world, "V2")?;
    world.within(1_000, "a version that cannot be fetched fails", |it| {
        phase(it) == Some(Phase::Failed)
    })?;
    world.throughout(500, "and replaces nothing", |it| it.is_ready(primary))?;
    world.settle()
}

fn withdrawn_deploy(world: &mut World) -> Checked {
    let placer = deployable(world)?;
    world.nodes[placer].tasks.held = Some(is_stage);
    deploy(world, "V2")?;
    world.wait(500)?;
    let fetches: usize = world
        .nodes
        .iter()
        .map(|it| it.tasks.running.values().filter(|it| is_stage(it)).count())
        .sum();
    require("each node is asked once to fetch a version", &3, &fetches)?;
    let request = DeployRequest::new(Origin::default(), world.wall_ms());
    let change = request.withdraw(world.view(0), &world.app).expect("it is being fetched");
    write(world, &change, world.sites[0].registry.revision());
    world.within(100, "a withdrawn deploy fetches no more", |it| {
        !it.nodes[placer].tasks.is_running(is_stage)
    })?;
    world.settle()
}

fn raced_deploy(world: &mut World) -> Checked {
    let placer = deployable(world)?;
    let read = world.sites[0].registry.revision();
    let rival = enqueue(world, "V3");
    world.nodes[placer].tasks.held = Some(is_stage);
    deploy(world, "V2")?;
    let is_written = write(world, &rival, read);
    world.check(!is_written, "of two commands that read the same history, one fails")?;
    world.nodes[placer].tasks.held = None;
    world.within(1_000, "a deploy starts its version", |it| phase(it) == Some(Phase::Starting))?;
    world.wait(100)?;
    // The verdict loses a race with another write, and is logged only when it is repeated.
    world.nodes[placer].membership.trap(Fate::Held, 1, writes_app);
    world.within(25_000, "a trial ends", |it| it.nodes[placer].membership.is_trapped)?;
    world.edit(0, |_| {});
    world.nodes[placer].membership.remove_trap();
    world.within(25_000, "a working version passes", |it| phase(it) == Some(Phase::Ready))?;
    world.wait(100)?;
    world.informed(1, "has passed its trial")?;
    world.settle()
}

fn ring(world: &mut World) -> Checked {
    const PARTITIONS: usize = 4;
    world.add_zone(2);
    world.create(
        0,
        definition("shop", json!({ "mode": "ring", "count": 2, "partitions": PARTITIONS })),
        None,
    );
    world.within(3_000, "a ring starts", |it| it.runs_on(0) && it.runs_on(1))?;
    world.wait(200)?;
    for node in [0, 1] {
        let run = world.nodes[node].programs.running[&world.app].run;
        let news = RingInput::Said { run, said: FromProgram::Address(format!("n{node}:80")) };
        world.nodes[node].membership.trap(Fate::Refused, 1, |it| writes(it, "/own/"));
        world.tell(node, Command::Agent(agent::Command::Ring { app: world.app.clone(), news }));
    }
    let owned = |it: &World, nodes: &[usize]| {
        let owners = it.view(0).ring(&it.app).into_iter().flat_map(|it| it.owners());
        owners.filter(|(_, owner)| nodes.contains(&index(owner.node.0))).count()
    };
    world.within(3_000, "every partition gets an owner", |it| owned(it, &[0, 1]) == PARTITIONS)?;
    world.crash(1);
    world.within(TTL_MS + 2_000, "a dead node's partitions pass on", |it| {
        owned(it, &[0]) == PARTITIONS
    })?;
    world.check_log()
}

fn refused_campaigns(world: &mut World) -> Checked {
    world.add_zone(1);
    world.nodes[0].membership.trap(Fate::Refused, u64::MAX, is_campaign);
    world.create(0, definition("shop", json!({})), None);
    world.is_paced(0, 22)?;
    world.nodes[0].membership.remove_trap();
    world.settle()
}
