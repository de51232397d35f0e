//! The nodes that replicate in a standby zone, their files, and the shutdown of the primary zone.

use quorate_core::supervisor::protocol::RequestKind;
use quorate_core::supervisor::{Command, Task};
use quorate_sim::require;
use serde_json::json;

use super::drills;
use super::operator::{LOSSLESS, TTL_MS, is_get, main};
use super::world::{Checked, Cost, Fate, World, id, name};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    busy_primary,
    slow_transfer,
    dead_source,
    failing_files,
    restarted_follower,
    replaced_follower,
    stale_view,
    removed_application,
    added_database,
    archive_last,
    failed_over_within_the_primary,
    primary_shut_down,
    source_shut_down,
    shut_down_with_a_slow_follower,
    shut_down_with_a_dead_follower,
    rolled_back_source,
    damaged_source,
];

fn is_fetch(task: &Task) -> bool {
    matches!(task, Task::Fetch(..))
}

fn is_fetching(world: &World) -> bool {
    world.nodes.last().is_some_and(|it| it.tasks.is_running(is_fetch))
}

fn has_commits_before(world: &World, node: usize, ms: u64) -> bool {
    let mut databases = world.record(0).definition.database.keys();
    databases.all(|it| world.ledger.is_complete(it, world.nodes[node].disk.head(it), ms))
}

fn one_database(world: &mut World, sizes: &[usize]) -> Checked {
    world.zones(
        sizes,
        json!({ "database": { "main": { "path": "a.db", "copies": sizes[0].min(2) } } }),
    )
}

/// Shuts the primary down so that its follower's next poll finds it leaving.
fn shut_down_between_rounds(world: &mut World) -> Checked {
    let is_inspection = |task: &Task| *task == Task::InspectStandby;
    world.nodes[1].tasks.held = Some(is_inspection);
    world.within(1_500, "a round begins", |it| it.nodes[1].tasks.is_running(is_inspection))?;
    world.tell(0, Command::Stop);
    world.wait(300)?;
    world.nodes[1].tasks.held = None;
    Ok(())
}

fn busy_primary(world: &mut World) -> Checked {
    world.two_zones(json!({}))?;
    let follower = world.followers(1)[0];
    world.nodes.iter_mut().for_each(|node| node.costs.clear());
    let is_close = |it: &World| has_commits_before(it, follower, it.wall_ms() - 700);
    world.throughout(10_000, "a standby is less than a second behind", is_close)?;
    let saves = world.nodes[follower].cost(Cost::Save);
    world.check((1..=2).contains(&saves), "it saves its report every five seconds")?;
    require(
        "a short transfer needs no heartbeat",
        &0,
        &world.nodes[follower].cost(Cost::Heartbeat),
    )?;
    let polls: u64 = world.followers(1).iter().map(|it| world.nodes[*it].cost(Cost::Poll)).sum();
    world.check(
        polls <= 2 * 30 * world.followers(1).len() as u64,
        "it asks only the node that it last copied",
    )?;
    world.settle()
}

fn slow_transfer(world: &mut World) -> Checked {
    one_database(world, &[1, 1])?;
    world.within(1_000, "a transfer ends", |it| !is_fetching(it))?;
    world.nodes[1].link.transfer_ms = 30_000;
    world.within(1_000, "a commit is fetched", is_fetching)?;
    world.wait(100)?;
    world.nodes[1].link.transfer_ms = 0;
    world.nodes[1].costs.clear();
    // Two heartbeats are lost, then one is answered, and then two more are lost.
    for (is_mute, ms) in [(true, 12_000), (false, 5_000), (true, 12_800)] {
        world.nodes[1].link.is_mute = is_mute;
        world.throughout(ms, "a transfer outlasts two lost heartbeats", is_fetching)?;
    }
    world.check(world.nodes[1].cost(Cost::Heartbeat) <= 6, "heartbeats are two seconds apart")?;
    world.nodes[1].link.is_mute = false;
    world.within(500, "the transfer ends", |it| !is_fetching(it))?;
    world.between(
        29_000..=31_500,
        "a standby pauses for as long as its transfer took",
        is_fetching,
    )?;
    world.settle()
}

fn dead_source(world: &mut World) -> Checked {
    one_database(world, &[1, 1])?;
    world.within(1_000, "a transfer ends", |it| !is_fetching(it))?;
    world.nodes[1].link.transfer_ms = 1_000;
    world.within(1_000, "a commit is fetched", is_fetching)?;
    world.wait(100)?;
    world.crash(0);
    if world.rng.one_in(2) {
        world.between(20_000..=21_500, "a transfer ends after three lost heartbeats", |it| {
            !is_fetching(it)
        })?;
        world.within(100, "the report has the cause", |it| {
            it.followed(1).is_some_and(|it| it.why.contains("stopped responding"))
        })?;
    } else {
        world.ledger.may_lose = true;
        world.edit_zone(1, |zone| zone.take([].into()));
        world.within(1_500, "a promotion does not wait for a transfer", |it| {
            it.runs_in(1) && !is_fetching(it)
        })?;
    }
    world.nodes[1].link.transfer_ms = 0;
    world.settle()
}

fn failing_files(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    let has_failed = |it: &World| {
        it.followed(1).is_some_and(|it| it.why.contains("an I/O error") && it.claim.is_none())
    };
    let steps: [fn(&Task) -> bool; 2] = [
        |it| matches!(it, Task::InspectStandby | Task::OpenStandby(_)),
        |it| matches!(it, Task::Apply { .. } | Task::OpenStandby(_)),
    ];
    for step in steps {
        world.nodes[1].tasks.failing = Some((step, u64::MAX));
        world.within(1_500, "a replica that cannot be used is not reported as one", has_failed)?;
        world.warned(1, "cannot use a standby replica")?;
        world.nodes[1].costs.clear();
        world.throughout(3_000, "nor while it cannot be opened", has_failed)?;
        world.check(
            (2..=4).contains(&world.nodes[1].cost(Cost::Other)),
            "it is opened again every second",
        )?;
        world.nodes[1].tasks.failing = None;
        world.recover(2_000)?;
    }
    world.nodes[1].tasks.failing = Some((|it| matches!(it, Task::ReleaseStandby(_)), 2));
    world.start_promotion(1, LOSSLESS);
    world.within(3_000, "the standby is promoted", |it| it.zone(1).owns())?;
    world.between(2_000..=3_500, "a failed release is retried every second", |it| it.runs_in(1))?;
    world.warned(2, "cannot release")?;
    world.informed(1, "are now this zone's own")?;
    world.informed(1, "switchover complete")?;
    world.settle()
}

fn restarted_follower(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.crash(0);
    let report = world.followed(1).cloned().expect("the standby reports");
    match world.rng.one_in(2) {
        true => world.crash(1),
        false => world.tell(1, Command::Stop),
    }
    world.wait(TTL_MS + 500)?;
    world.boot(1);
    let is_kept = |it: &World| {
        it.followed(1).is_some_and(|it| it.claim == report.claim && it.at_ms >= report.at_ms)
    };
    world.within(1_000, "a standby keeps its replica and its report across a restart", is_kept)?;
    world.settle()
}

fn replaced_follower(world: &mut World) -> Checked {
    world.zones(&[1, 3], json!({}))?;
    let [first, second, third] = world.placed(1)[..] else {
        return Err("three nodes are placed".into());
    };
    world.crash(first);
    let follows = |it: &World| it.followed(third).is_some_and(|it| it.claim.is_some());
    world.within(TTL_MS + 2_000, "another node replaces a dead follower", follows)?;
    world.revive();
    world.recover(8_000)?;
    let former = (1..4).find(|it| !world.followers(1).contains(it)).unwrap_or(second);
    world.check(world.nodes[former].disk.is_marked, "a former follower keeps its files")?;
    // It has the zone's only replica once the others have lost theirs.
    world.crash(0);
    for node in world.followers(1) {
        world.crash(node);
        world.nodes[node].disk.files.clear();
        world.boot(node);
    }
    let is_offered =
        |it: &World| it.view(1).furthest(&it.app).is_some_and(|(node, _)| node == id(former));
    world.within(TTL_MS + 2_000, "a former follower reports the only replica", is_offered)?;
    world.settle()
}

fn stale_view(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    let [primary, standby] = [0, 1].map(|zone| world.record(zone).clone());
    // Each node sees a promotion that has been undone by the time at which it asks the quorum.
    let claim = world.zone(1).next_claim();
    world.sever(0, &[1]);
    for (node, record) in [(0, primary), (1, standby)] {
        world.nodes[node].membership.trap(Fate::Held, 1, is_get);
        world.edit_zone(node, |zone| zone.claim = claim);
        world.wait(500)?;
        world.set_lagging(node, true);
        world.edit(node, |app| *app = record);
        world.nodes[node].membership.remove_trap();
    }
    let are_untouched =
        |it: &World| !it.nodes[0].disk.is_marked && it.nodes[1].disk.is_marked && !it.runs_in(1);
    world.throughout(
        3_000,
        "files change their role only after a linearizable read",
        are_untouched,
    )?;
    world.nodes[0].membership.trap(Fate::Refused, u64::MAX, is_get);
    world.within(1_500, "a standby reports that it cannot ask", |it| {
        it.followed(0).is_some_and(|it| !it.why.is_empty())
    })?;
    world.nodes[0].membership.remove_trap();
    (0..2).for_each(|node| world.set_lagging(node, false));
    world.wait(300)?;
    world.sever(0, &[]);
    world.informed(0, "are now this zone's own")?;
    world.settle()?;
    world.check(world.nodes[0].disk.quarantined == 0, "nothing is quarantined")
}

fn removed_application(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    let record = world.record(1).clone();
    world.nodes[1].membership.trap(Fate::Refused, u64::MAX, is_get);
    world.remove(1);
    world.wait(2_000)?;
    world.check(world.nodes[1].disk.is_marked, "files are released only on a quorum's word")?;
    world
        .check(world.nodes[1].disk.standby.is_none(), "a removed application replicates no more")?;
    if world.rng.one_in(2) {
        world.create(1, record.definition, record.zone);
        world.nodes[1].membership.remove_trap();
        world.throughout(2_000, "a standby that is defined again keeps its mark", |it| {
            it.nodes[1].disk.is_marked
        })?;
        return world.settle();
    }
    world.nodes[1].membership.remove_trap();
    world
        .within(500, "a removed application leaves its files", |it| !it.nodes[1].disk.is_marked)?;
    world.wait(50)?;
    world.within(2_000, "and no work", |it| {
        !it.nodes[1].has_timers() && it.sites[1].registry.leases() == 0
    })?;
    world.informed(1, "are now this zone's own")?;
    world.ledger.may_lose = true;
    world.crash(0);
    world.create(1, record.definition, None);
    world.within(2_000, "it can be applied again, and continues from the replica", |it| {
        it.runs_in(1)
    })?;
    world.check_log()
}

fn added_database(world: &mut World) -> Checked {
    one_database(world, &[1, 1])?;
    world.seed(&name("more"));
    for zone in [0, 1] {
        let build = world.sites[zone].registry.revision();
        world.edit(zone, |app| {
            let mut database = app.definition.database[&main()].clone();
            database.path = "b.db".into();
            app.definition.database.insert(name("more"), database);
            app.build = build;
        });
        let is_explained = |it: &World| {
            it.followed(1).is_some_and(|it| it.why.contains("only one of the two zones"))
        };
        world.within(4_000, "a standby reports a database that it lacks", |it| {
            is_explained(it) == (zone == 0)
        })?;
    }
    world.settle()
}

fn archive_last(world: &mut World) -> Checked {
    let database = json!({ "path": "a.db", "copies": 1 });
    world.zones(&[1, 1], json!({ "files": ["uploads"], "database": { "a": database, "z": { "path": "z.db", "copies": 1 } } }))?;
    let archive = world.record(0).definition.archive().cloned();
    let is_inspecting = |it: &World| it.nodes[1].tasks.is_running(|it| *it == Task::InspectStandby);
    world.within(1_500, "a round begins", is_inspecting)?;
    let mut order = Vec::new();
    while !world.nodes[1].tasks.is_running(|it| matches!(it, Task::Send(..))) {
        world.wait(5)?;
        order.extend(world.nodes[1].tasks.running.values().filter_map(|task| match task {
            Task::Fetch(_, request) => Some(request.what.clone()),
            _ => None,
        }));
    }
    require("the file archive is copied last", &archive.map(RequestKind::Pages), &order.pop())?;
    world.settle()
}

fn failed_over_within_the_primary(world: &mut World) -> Checked {
    world.zones(&[3, 1], json!({}))?;
    for _ in 0..2 {
        let victim = world.roles()[world.rng.below(2) as usize];
        world.crash(victim);
        world.wait(TTL_MS + 8_000)?;
        world.check(
            has_commits_before(world, 3, world.wall_ms() - 1_000),
            "a standby finds another source",
        )?;
        world.recover(0)?;
        world.revive();
        world.recover(8_000)?;
    }
    world.settle()
}

fn primary_shut_down(world: &mut World) -> Checked {
    let standbys = world.rng.any(&[1, 3]);
    world.zones(&[1, standbys], json!({ "max_lag": "1s" }))?;
    let last = world.runner(0).expect("the program runs");
    let followers = world.followers(1);
    world.tell(last, Command::Stop);
    world.within(2_000, "a primary shuts down once its standbys have everything", |it| {
        it.nodes[last].is_shut_down
    })?;
    let has_all = followers.iter().all(|it| has_commits_before(world, *it, u64::MAX));
    world.check(has_all, "a clean shutdown loses nothing")?;
    let knows = |it: &World| {
        followers.iter().all(|node| it.followed(*node).is_some_and(|it| it.left_ms.is_some()))
    };
    world.within(7_000, "the standbys report a clean shutdown", knows)?;
    world.settle()
}

fn shut_down_with_a_slow_follower(world: &mut World) -> Checked {
    world.zones(
        &[1, 1],
        json!({ "max_lag": "1s", "database": { "main": { "path": "a.db", "copies": 1 } } }),
    )?;
    world.ledger.is_idle = true;
    world.wait(1_000)?;
    let transfer_ms = world.rng.any(&[5_000, 20_000]);
    world.nodes[1].link.transfer_ms = transfer_ms;
    shut_down_between_rounds(world)?;
    let range = if transfer_ms < 8_000 { 5_000..=6_000 } else { 7_700..=8_200 };
    world.between(range, "a shutdown waits up to eight seconds for a transfer", |it| {
        it.nodes[0].is_shut_down
    })?;
    world.nodes[1].link.transfer_ms = 0;
    world.check(
        transfer_ms > 8_000 || has_commits_before(world, 1, u64::MAX),
        "that transfer has the last commit",
    )?;
    world.wait(20_000)?;
    world.settle()
}

fn shut_down_with_a_dead_follower(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.crash(1);
    world.wait(4_500)?;
    world.tell(0, Command::Stop);
    world.within(500, "a shutdown does not wait for a follower that is gone", |it| {
        it.nodes[0].is_shut_down
    })?;
    world.settle()
}

fn rolled_back_source(world: &mut World) -> Checked {
    one_database(world, &[1, 1])?;
    let older = world.nodes[0].disk.head(&main());
    world.wait(1_000)?;
    world.ledger.is_idle = true;
    world.wait(1_500)?;
    shut_down_between_rounds(world)?;
    world.nodes[0].disk.file(&main()).head = older;
    let keeps = |it: &World| has_commits_before(it, 1, u64::MAX);
    world.throughout(3_000, "a node without its quorum's backing rolls no standby back", keeps)
}

fn damaged_source(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({ "zones": { "on_partition": "fail-safe" } }))?;
    world.ledger.is_idle = true;
    world.wait(1_500)?;
    world.nodes[0].replicas.get_mut(&main()).expect("it is open").is_damaged = true;
    world.wait(500)?;
    world.nodes[0].disk.file(&main()).head = Some(world.ledger.append(None));
    world.throughout(12_000, "a damaged replica is not copied", |it| {
        has_commits_before(it, 1, u64::MAX)
    })?;
    world.check(
        world.nodes[0].zone_lease > Some(world.now),
        "without a witness, no zone could take the lease over",
    )
}

fn source_shut_down(world: &mut World) -> Checked {
    world.zones(&[3, 1], json!({}))?;
    let standby = world.roles()[2];
    world.prefer_source(standby)?;
    world.tell(standby, Command::Stop);
    let promise = "a node that leaves the program to others does not wait for other zones";
    world.within(1_300, promise, |it| it.nodes[standby].is_shut_down)?;
    world.settle()
}
