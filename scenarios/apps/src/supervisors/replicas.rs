//! Which node keeps a replica open, and which one may start the program with it.

use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::deployment::restoring_key;
use quorate_core::apps::record::{Card, Key, encode};
use quorate_core::cluster::ClientRequest;
use quorate_core::replication::local::Operation;
use quorate_core::supervisor::{Notice, Task};
use quorate_sim::require;
use serde_json::json;

use super::drills;
use super::operator::{TTL_MS, definition, is_campaign, is_get, main, writes};
use super::world::{Checked, Cost, Fate, World, id, name};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    crashed_primary,
    failed_under_the_program,
    failed_takeover,
    cancelled_start,
    lost_database,
    started_over,
    migrated,
    left_to_the_last_primary,
    restored,
    drained,
    added_database,
    stopped_and_removed,
    with_volumes,
    without_replication,
    outdated_replica,
    unread_standby,
    grown_cluster,
];

fn two_databases(world: &mut World) -> Checked<[usize; 3]> {
    world.cluster(json!({ "database": { "main": { "path": "a.db" }, "more": { "path": "b.db" } } }))
}

fn writes_set(request: &ClientRequest) -> bool {
    writes(request, "/db/main") && !writes(request, "/at/")
}

fn in_sync(world: &World, node: usize) -> bool {
    Replicas::of(world.view(0), &world.app, &main()).is_in_sync(id(node))
}

fn crashed_primary(world: &mut World) -> Checked {
    let [primary, first, second] = two_databases(world)?;
    world.notices.clear();
    // The second claim is late, and the first write of an in-sync set fails.
    for node in [first, second] {
        world.nodes[node].tasks.held =
            Some(|it| matches!(it, Task::Database(of, _) if *of != main()));
        world.nodes[node].membership.trap(Fate::Refused, 1, writes_set);
    }
    world.crash(primary);
    let has_claimed = |it: &World| {
        it.view(0).synced(&it.app, &main()).is_some_and(|it| it.primary.0 != id(primary))
    };
    world.within(TTL_MS + 3_000, "a dead node's lock passes to another", has_claimed)?;
    world.wait(1_500)?;
    world.nodes.iter_mut().for_each(|node| node.tasks.held = None);
    world.within(1_500, "the program starts there", |it| it.runs_in(0) && !in_sync(it, primary))?;
    let failed = Notice::InSyncSet { members: 3, is_written: false };
    let logged = [failed, Notice::InSyncSet { members: 3, is_written: true }];
    require("each write of an in-sync set is logged", &Some(&logged[..]), &world.notices.get(..2))?;
    world.settle()
}

fn failed_under_the_program(world: &mut World) -> Checked {
    let [primary, ..] = two_databases(world)?;
    let database = name(world.rng.any(&["main", "more"]));
    let kind = world.rng.below(3);
    let replica = world.nodes[primary].replicas.get_mut(&database).expect("it is open");
    replica.is_deposed = kind > 0;
    replica.is_damaged = kind > 1;
    if kind == 0 {
        world.reopen(primary, &database);
    }
    let why = ["replica has failed", "has taken over its database", "is damaged"][kind as usize];
    world.within(600, "a program whose commits cannot succeed is stopped", |it| {
        !it.runs_on(primary)
    })?;
    world.reopen(primary, &database);
    let is_explained =
        |it: &World| it.view(0).report(&it.app, id(primary)).is_some_and(|it| it.why.contains(why));
    world.within(1_000, "its status has the cause", is_explained)?;
    world.settle()
}

fn failed_takeover(world: &mut World) -> Checked {
    let [primary, ..] = two_databases(world)?;
    let steps: [fn(&Task) -> bool; 3] = [
        |it| matches!(it, Task::Database(_, Operation::Lead(_))),
        |it| matches!(it, Task::Database(_, Operation::CatchUp)),
        |it| matches!(it, Task::Database(_, Operation::Attach(_))),
    ];
    let step = world.rng.any(&steps);
    world.nodes.iter_mut().for_each(|node| node.tasks.failing = Some((step, 1)));
    world.crash(primary);
    let is_explained =
        |it: &World| it.view(0).reports(&it.app).any(|(_, it)| it.why.contains("an I/O error"));
    world.within(TTL_MS + 1_000, "a start that fails has its cause in the status", is_explained)?;
    world.check(!world.runs_in(0), "the program does not start after a failed step")?;
    world.nodes.iter_mut().for_each(|node| node.tasks.failing = None);
    world.settle()
}

fn cancelled_start(world: &mut World) -> Checked {
    let [primary, ..] = two_databases(world)?;
    world.stop()?;
    let steps: [fn(&Task) -> bool; 2] = [
        |it| matches!(it, Task::Database(_, Operation::CatchUp)),
        |it| matches!(it, Task::Database(_, Operation::AwaitCopies(_))),
    ];
    for step in steps {
        world.nodes.iter_mut().for_each(|node| node.tasks.held = Some(step));
        world.start();
        let is_waiting = |it: &World| it.nodes.iter().any(|node| node.tasks.is_running(step));
        world.within(2_000, "a start waits for its databases", is_waiting)?;
        world.stop()?;
        world.check(!is_waiting(world), "a start that is given up cancels its work")?;
    }
    world.nodes.iter_mut().for_each(|node| node.tasks.held = None);
    // A replica that fails while the program starts stops it, too.
    world.nodes.iter_mut().for_each(|node| node.programs.start_ms = 500);
    world.start();
    world.within(2_000, "the program starts", |it| it.runs_in(0))?;
    let primary = world.runner(0).unwrap_or(primary);
    world.reopen(primary, &main());
    world.within(1_000, "a program whose replica has failed is stopped", |it| {
        !it.runs_on(primary)
    })?;
    world.settle()
}

fn lose_everywhere(world: &mut World) -> Vec<Option<u64>> {
    world.nodes.iter_mut().map(|node| node.disk.file(&main()).head.take()).collect()
}

fn lost_database(world: &mut World) -> Checked {
    let [_, _, last] = two_databases(world)?;
    world.stop()?;
    let heads = lose_everywhere(world);
    world.start();
    world.throughout(2_000, "a database that no node has keeps the program stopped", |it| {
        !it.runs_in(0)
    })?;
    world.nodes.iter_mut().for_each(|node| node.costs.clear());
    world.wait(2_000)?;
    let is_calm = world.nodes.iter().all(|node| node.cost(Cost::Read) == 0);
    world.check(is_calm, "a node without the database does not try to start over")?;
    // A file that is not the replicated one does not replace the database of the same application.
    world.nodes[last].disk.file(&main()).head = heads[last];
    world.nodes[last].replicas.get_mut(&main()).expect("it is open").is_damaged = true;
    world.throughout(2_000, "an untrusted file is not started from", |it| !it.runs_in(0))?;
    world.is_paced(last, 5)?;
    world.reopen(last, &main());
    world.within(2_000, "one intact replica is enough", |it| it.runs_in(0))?;
    world.settle()
}

fn started_over(world: &mut World) -> Checked {
    world.install(3, json!({ "database": { "main": { "path": "a.db" } } }))?;
    let [primary, ..] = world.roles();
    let definition = world.record(0).definition.clone();
    world.stop()?;
    world.remove(0);
    world.wait(500)?;
    lose_everywhere(world);
    world.ledger.may_lose = true;
    world.create(0, definition, None);
    world.wait(1_500)?;
    world.nodes[primary].membership.trap(Fate::Refused, 1, writes_set);
    world.nodes[primary].disk.file(&main()).head = Some(world.ledger.append(None));
    world.nodes[primary].replicas.get_mut(&main()).expect("it is open").is_damaged = true;
    let is_alone =
        |it: &World| Replicas::of(it.view(0), &it.app, &main()).in_sync().eq([id(primary)]);
    world.within(2_000, "a new application does not wait for a removed one's data", is_alone)?;
    world.reopen(primary, &main());
    world.within(2_000, "it starts with the new database", |it| it.runs_on(primary))?;
    world.informed(1, "starts over")?;
    world.settle()
}

fn migrated(world: &mut World) -> Checked {
    let [_, _, last] = two_databases(world)?;
    world.stop()?;
    world.append(last, &main());
    world.nodes[last].disk.file(&main()).is_edited = true;
    world.nodes[last].disk.reads_until = world.now.after_ms(2_000);
    let is_foreign = world.rng.one_in(2);
    world.start();
    if is_foreign {
        world.wait(1_000)?;
        world.nodes[last].replicas.get_mut(&main()).expect("it is open").is_damaged = true;
        world.throughout(3_000, "a replaced file is left to the operator", |it| !it.runs_in(0))?;
        world.reopen(last, &main());
    }
    world.within(3_500, "the program starts on the node with the migration", |it| {
        it.runs_on(last)
    })?;
    world.settle()
}

fn left_to_the_last_primary(world: &mut World) -> Checked {
    world.cluster(json!({ "files": ["uploads"] }))?;
    // After a stop, the application is placed anew.
    world.stop()?;
    world.start();
    world.recover(7_000)?;
    let [primary, next, _] = world.roles();
    world.stop()?;
    // It is up, but does not get to queue.
    world.nodes[primary].membership.trap(Fate::Held, 1, is_campaign);
    world.start();
    let promise = "the last primary of an application with files gets five seconds to start it";
    world.within(200, "a started application is placed", |it| !it.placed(0).is_empty())?;
    // Only if it is to run the application again.
    let head_start_ms = if world.placed(0)[0] == primary { 4_800 } else { 0 };
    world.between(head_start_ms..=6_500, promise, |it| it.runs_in(0))?;
    world.nodes[primary].membership.remove_trap();
    world.recover(10_000)?;
    let primary = world.runner(0).unwrap_or(next);
    world.stop()?;
    world.crash(primary);
    world.wait(TTL_MS + 500)?;
    world.start();
    world.within(2_000, "a last primary that is down is not waited for", |it| it.runs_in(0))?;
    world.settle()
}

fn restored(world: &mut World) -> Checked {
    let [primary, ..] = two_databases(world)?;
    world.put(0, restoring_key(&world.app), Vec::new());
    world.crash(primary);
    let attached = |it: &World| {
        it.nodes
            .iter()
            .position(|node| node.replicas.values().filter(|it| it.is_attached).count() == 2)
    };
    world.within(TTL_MS + 1_000, "pending restores are applied meanwhile", |it| {
        attached(it).is_some()
    })?;
    if let Some(node) = attached(world).filter(|_| world.rng.one_in(2)) {
        // The program must not start with a replica that has failed during the wait.
        world.wait(100)?;
        world.reopen(node, &main());
    }
    world.revive();
    world.wait(2_000)?;
    world.delete(0, restoring_key(&world.app));
    world.within(2_500, "the program starts once the restore is complete", |it| it.runs_in(0))?;
    world.settle()
}

fn drained(world: &mut World) -> Checked {
    world.install(4, json!({}))?;
    let [primary, _, standby] = world.roles();
    let drained = world.rng.any(&[primary, standby]);
    let spare = (0..4).find(|it| !world.placed(0).contains(it)).expect("one node is not placed");
    world.nodes[spare].disk.reads_until = world.now.after_ms(3_000);
    world.nodes[primary].membership.trap(Fate::Refused, 1, is_get);
    world.put(
        0,
        Key::Card(id(drained)).text(),
        encode(&Card { draining: true, ..Card::default() }),
    );
    let is_kept = |it: &World| in_sync(it, drained) && !it.nodes[drained].replicas.is_empty();
    world.throughout(3_000, "a drained node keeps its replica until that is replaced", is_kept)?;
    world.within(4_000, "and then closes it", |it| it.nodes[drained].replicas.is_empty())?;
    require("a drain is not a stop", &Some(false), &world.nodes[drained].disk.was_stopped)?;
    world.settle()
}

fn added_database(world: &mut World) -> Checked {
    let [primary, first, second] =
        world.cluster(json!({ "database": { "main": { "path": "a.db" } } }))?;
    let settings =
        json!({ "database": { "main": { "path": "a.db" }, "more": { "path": "b.db" } } });
    world.seed(&name("more"));
    world.nodes[primary].programs.stop_ms = 2_000;
    let build = world.sites[0].registry.revision();
    world.edit(0, |app| {
        app.definition = definition("shop", settings);
        app.build = build;
    });
    let are_kept =
        |it: &World| [first, second].iter().all(|node| it.nodes[*node].replicas.len() == 1);
    world.throughout(
        2_000,
        "the replicas stay as they are until the program has exited",
        are_kept,
    )?;
    world.within(2_000, "the program restarts with the new database", |it| {
        it.runs_on(primary) && it.nodes[primary].replicas.len() == 2
    })?;
    require("a change is not a stop", &Some(false), &world.nodes[first].disk.was_stopped)?;
    world.nodes[primary].programs.stop_ms = 0;
    world.settle()
}

fn stopped_and_removed(world: &mut World) -> Checked {
    let [primary, ..] = world.cluster(json!({ "max_lag": "1s" }))?;
    let are_open = |it: &World| it.nodes.iter().all(|node| !node.replicas.is_empty());
    world.nodes[primary].programs.stop_ms = 1_000;
    let is_removed = world.rng.one_in(2);
    match is_removed {
        true => world.remove(0),
        false => world.edit(0, |app| app.stopped = true),
    }
    world.throughout(1_000, "all replicas stay open while the program may commit", are_open)?;
    world.within(1_000, "and then close", |it| {
        it.nodes.iter().all(|node| node.replicas.is_empty())
    })?;
    for node in &world.nodes {
        require("a replica learns that no node takes over", &Some(true), &node.disk.was_stopped)?;
        let is_complete = world.ledger.is_complete(&main(), node.disk.head(&main()), u64::MAX);
        world.check(is_complete, "a stop replicates the last commits")?;
    }
    if !is_removed {
        world.settle()?;
        world.remove(0);
    }
    world.within(4_000, "without applications a node has no lease and no timer", |it| {
        it.sites[0].registry.leases() == 0 && it.nodes.iter().all(|node| !node.has_timers())
    })?;
    world.check_log()
}

fn with_volumes(world: &mut World) -> Checked {
    let [primary, next, _] =
        world.cluster(json!({ "database": {}, "volume": { "data": { "path": "data" } } }))?;
    let is_flush = |task: &Task| matches!(task, Task::Database(_, Operation::Flush));
    world.nodes[primary].tasks.failing = Some((is_flush, 1));
    let starts = world.nodes[primary].programs.starts;
    world.move_to(next);
    world.within(5_000, "the program moves", |it| it.runs_on(next))?;
    let promise = "volumes whose last writes were not replicated are mounted again first";
    require(promise, &(starts + 1), &world.nodes[primary].programs.starts)?;
    world.settle()
}

fn without_replication(world: &mut World) -> Checked {
    world.add_zone(1);
    world.crash(0);
    world.nodes[0].cannot_replicate = true;
    world.boot(0);
    world.create(
        0,
        definition("shop", json!({ "database": { "main": { "path": "a.db" } } })),
        None,
    );
    let is_explained = |it: &World| {
        it.view(0).report(&it.app, id(0)).is_some_and(|it| it.why.contains("no replication"))
    };
    world.within(2_000, "a platform without replication says so", is_explained)?;
    world.check_log()
}

fn outdated_replica(world: &mut World) -> Checked {
    let [primary, next, last] = two_databases(world)?;
    world.crash(last);
    world.wait(1_500)?;
    world.crash(primary);
    world.crash(next);
    world.boot(last);
    world.wait(TTL_MS)?;
    let stays_out =
        |it: &World| !it.is_queued(last) && it.nodes[last].programs.deadlines.is_empty();
    world.throughout(
        3_000,
        "a replica that has left the in-sync set does not campaign",
        stays_out,
    )?;
    world.settle()
}

fn unread_standby(world: &mut World) -> Checked {
    let [primary, next, last] = two_databases(world)?;
    // Only a stopped application can have been changed by hand.
    world.nodes[last].disk.reads_until = world.now.after_ms(TTL_MS + 2_000);
    world.crash(primary);
    let has_lock = |it: &World| !it.nodes[next].programs.deadlines.is_empty();
    world.within(
        TTL_MS + 1_000,
        "a failover does not wait until every replica is read",
        has_lock,
    )?;
    world.settle()
}

fn grown_cluster(world: &mut World) -> Checked {
    let copies = world.rng.any(&[2, 3]);
    world.add_zone(0);
    let first = world.join();
    world.seed(&main());
    let settings = json!({ "database": { "main": { "path": "a.db", "copies": copies } } });
    world.create(0, definition("shop", settings), None);
    world.within(8_000, "a cluster of one node runs with one copy", |it| it.runs_in(0))?;

    let required = |it: &World| it.view(0).required_copies(&it.app, &main());
    for size in 2..=3 {
        let delay_ms = world.rng.below(3_000);
        world.wait(delay_ms)?;
        let node = world.join();
        world.nodes[node].disk.reads_until = world.now.after_ms(2_000);
        let is_unchanged = |it: &World| required(it) == size - 1 && it.runner(0) == Some(first);
        world.throughout(1_900, "no commit waits for a node that is catching up", is_unchanged)?;
        world.within(4_000, "the node is in sync", |it| in_sync(it, node))?;
        require("the copies rise with the set", &copies.min(size), &required(world))?;
    }

    world.crash(1);
    world.crash(2);
    world.throughout(12_000, "lost nodes lower nothing", |it| required(it) == copies)?;

    let mut set = world.view(0).synced(&world.app, &main()).expect("the program has run").clone();
    set.limit_copies(1);
    world.put(0, Key::Database(world.app.clone(), main()).text(), encode(&set));
    world.throughout(2_000, "an operator's limit holds", |it| required(it) == 1)?;
    world.revive();
    world.within(10_000, "until the nodes return", |it| required(it) == copies)?;
    world.settle()
}
