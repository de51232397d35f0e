//! Automatic failover: the rows of the table in the guide to zones.

use quorate_core::apps::values::Span;
use quorate_core::apps::zone::promotion::Obstacle;
use quorate_core::apps::zone::witness::{Terms, WitnessRequest};
use quorate_core::supervisor::protocol::{CLOCK_PROBE, RequestKind, ZoneResponse};
use quorate_core::supervisor::zones::promotion::Outcome;
use quorate_core::supervisor::{Task, ZoneReply};
use quorate_sim::require;
use serde_json::json;

use super::drills;
use super::failovers::LEASE_ENDING;
use super::operator::{FORCED, LOSSLESS, main};
use super::services::ask;
use super::world::{Checked, World, index, zone_id};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    lost_primary,
    lost_witness_or_standby,
    lost_witness_and_standby,
    one_node_cut_off,
    lagging_replica,
    delayed_campaign,
    stopped_application,
    hung_disks,
    lost_replicas,
    lost_best_replica,
    retired_witness,
    forbidden_witness,
    switchover,
    unreached_by_the_witness,
];

const TTL_MS: u64 = 5_000;
const WITNESS: usize = 2;

fn witnessed(world: &mut World, sizes: [usize; 2], lag_ms: u64) -> Checked {
    world.zones(&sizes, json!({}))?;
    let starts: u64 = world.nodes.iter().map(|it| it.programs.starts).sum();
    world.link(1, Some(Terms { ttl: Span(TTL_MS), lag: Span(lag_ms) }));
    world.within(3_000, "all zones learn of a witness", |it| {
        (0..3).all(|zone| it.zone(zone).witnessed().is_some())
    })?;
    world.recover(1_000)?;
    require(
        "a new witness restarts nothing",
        &starts,
        &world.nodes.iter().map(|it| it.programs.starts).sum(),
    )?;
    world.wait(1_000)
}

fn any_sizes(world: &mut World) -> Checked {
    let sizes = world.rng.any(&[[1, 1], [1, 1], [3, 1], [1, 3]]);
    witnessed(world, sizes, 30_000)
}

fn was_elected(world: &mut World) -> Checked {
    world.wait(100)?;
    world.warned(1, &format!("has elected another zone, {}", zone_id(1)))?;
    world.warned(1, "failover complete")
}

fn fails_over(world: &mut World, after_ms: u64) -> Checked {
    world.ledger.may_lose = true;
    let range = after_ms + 2 * TTL_MS - 1_000..=after_ms + 2 * TTL_MS + 4_500;
    world.between(range, "a standby takes over after twice the TTL", |it| it.runs_in(1))?;
    was_elected(world)
}

fn lost_primary(world: &mut World) -> Checked {
    any_sizes(world)?;
    let is_partition = world.rng.one_in(2);
    match is_partition {
        true => world.sever(0, &[1, WITNESS]),
        false => world.crash_zone(0),
    }
    fails_over(world, 0)?;
    world.warned(is_partition.into(), LEASE_ENDING)?;
    world.sever(0, &[]);
    world.settle()
}

fn lost_witness_or_standby(world: &mut World) -> Checked {
    any_sizes(world)?;
    for lost in [WITNESS, 1] {
        world.sever(0, &[lost]);
        world.throughout(2 * TTL_MS + 2_000, "the loss of one link has no effect", |it| {
            it.runs_in(0)
        })?;
        world.sever(0, &[]);
        world.wait(1_000)?;
    }
    world.settle()
}

fn lost_witness_and_standby(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 30_000)?;
    world.nodes[0].programs.stop_ms = 1_000;
    world.crash_zone(1);
    world.crash_zone(WITNESS);
    world.between(3_400..=4_200, "a primary without a lease stops", |it| !it.runs_in(0))?;
    require("its program has time to exit", &0, &world.nodes[0].programs.kills)?;
    world.warned(1, LEASE_ENDING)?;
    world.throughout(7_000, "and stays stopped", |it| !it.runs_in(0))?;
    let back = world.rng.any(&[1, WITNESS]);
    world.boot(back);
    world.within(2_000, "until one of the others is back", |it| it.runs_in(0))?;
    world.settle()
}

fn one_node_cut_off(world: &mut World) -> Checked {
    witnessed(world, [1, 3], 30_000)?;
    let follower = world.followers(1)[0];
    world.sever(WITNESS, &[0]);
    world.nodes[follower].link.severed = vec![0];
    world.throughout(4 * TTL_MS, "a zone that still renews the lease does not campaign", |it| {
        it.runs_in(0)
    })?;
    world.nodes.iter_mut().for_each(|node| node.link.severed.clear());
    world.settle()
}

fn lagging_replica(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 5_000)?;
    world.nodes[1].tasks.failing = Some((|it| matches!(it, Task::Fetch(..)), u64::MAX));
    world.wait(8_000)?;
    world.crash(0);
    world.throughout(4 * TTL_MS, "a replica that lags too much is not elected", |it| {
        !it.runs_in(1)
    })?;
    world.promote(WITNESS, FORCED, 0..=100, &Outcome::Impossible(Obstacle::Witness))?;
    world.nodes[1].tasks.failing = None;
    world.settle()
}

fn delayed_campaign(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 5_000)?;
    world.crash(1);
    let announcement = Box::new(world.zone(1).says(Vec::new()));
    let witness = world.zone(1).witness.expect("there is a witness");
    let probe = RequestKind::Vote(
        announcement.clone(),
        WitnessRequest::Stand(witness, CLOCK_PROBE),
        witness.zone,
    );
    let ZoneReply::Send(response, _) = ask(world, WITNESS, probe)? else {
        return Err("a probe is answered".into());
    };
    let ZoneResponse::Clock(reading) = *response else {
        return Err("a witness tells its clock".into());
    };
    // The primary zone goes on committing while the campaign is on its way.
    world.wait(7_000)?;
    world.crash(0);
    // One of the witness's two clocks is enough to notice the delay.
    if world.rng.one_in(2) {
        world.crash(WITNESS);
        world.boot(WITNESS);
    } else {
        world.nodes[WITNESS].set_back_ms = 60_000;
    }
    world.wait(TTL_MS + 1_000)?;
    let reply = ask(world, WITNESS, RequestKind::Campaign(announcement, witness, 0, reading))?;
    let is_refused = matches!(reply, ZoneReply::Send(it, _) if matches!(*it, ZoneResponse::Voted { granted: false, .. }));
    world.check(is_refused, "the delay of a campaign counts as lag")?;
    world.settle()
}

fn stopped_application(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 30_000)?;
    world.stop()?;
    world.wait(1_500)?;
    world.crash(0);
    world.within(2 * TTL_MS + 3_000, "the standby is elected", |it| it.zone(1).owns())?;
    was_elected(world)?;
    world.throughout(2_000, "a stopped application stays stopped", |it| !it.runs_in(1))?;
    world.ledger.may_lose = true;
    world.edit(1, |app| app.stopped = false);
    world.settle()
}

fn hung_disks(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 30_000)?;
    let databases = world.nodes[0].replicas.len();
    world.nodes[0].disk.is_hung = true;
    world.within(13_200, "a hung disk is noticed", |it| !it.runs_in(0))?;
    fails_over(world, 0)?;
    world.warned(databases, "has completed no write")?;
    world.warned(1, "commits make no progress")?;
    world.nodes[0].disk.is_hung = false;
    world.settle()
}

fn lost_replicas(world: &mut World) -> Checked {
    witnessed(world, [3, 1], 30_000)?;
    let [_, first, second] = world.roles();
    let damage = |world: &mut World, node: usize| {
        world.nodes[node].replicas.get_mut(&main()).expect("it is open").is_damaged = true;
    };
    [first, second].into_iter().for_each(|node| damage(world, node));
    world.throughout(2 * TTL_MS, "one usable replica keeps the lease", |it| it.runs_in(0))?;
    damage(world, world.roles()[0]);
    fails_over(world, 0)?;
    world.warned(1, LEASE_ENDING)?;
    world.settle()
}

fn lost_best_replica(world: &mut World) -> Checked {
    witnessed(world, [1, 3], 5_000)?;
    let followers = world.followers(1);
    world.nodes[followers[1]].tasks.failing = Some((|it| matches!(it, Task::Fetch(..)), u64::MAX));
    world.wait(8_000)?;
    world.crash(0);
    world.within(2 * TTL_MS, "the standby is elected", |it| it.zone(1).elected.is_some())?;
    let best = world.view(1).furthest(&world.app).map(|(node, _)| index(node));
    require("the replica that is furthest ahead is known", &Some(followers[0]), &best)?;
    world.crash(followers[0]);
    world.ledger.may_lose = true;
    world.nodes[followers[1]].tasks.failing = None;
    world.throughout(
        3 * TTL_MS,
        "an elected zone does not continue from an older replica",
        |it| !it.runs_in(1),
    )?;
    world.boot(followers[0]);
    world.within(3 * TTL_MS, "it takes over when the better one is back", |it| it.runs_in(1))?;
    was_elected(world)?;
    world.settle()
}

fn retired_witness(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 30_000)?;
    world.remove(WITNESS);
    world.within(2_000, "a witness is retired by removing it", |it| {
        it.nodes[0].zone_lease.is_none()
    })?;
    world.sever(0, &[1, WITNESS]);
    world.throughout(3 * TTL_MS, "the primary then needs no lease", |it| {
        it.runs_in(0) && !it.zone(1).owns()
    })?;
    world.check(!world.nodes[WITNESS].has_timers(), "the former witness is idle")?;
    world.check_log()
}

fn forbidden_witness(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({ "zones": { "on_partition": "autonomous" } }))?;
    world.link(1, Some(Terms::default()));
    world.throughout(3_000, "only the coordinated policy accepts a witness", |it| {
        it.zone(0).witness.is_none()
    })?;
    world.check_log()
}

fn switchover(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 30_000)?;
    world.promote(1, LOSSLESS, 0..=3_000, &Outcome::Promoted)?;
    world.within(3_000, "the program starts in the new primary zone", |it| it.runs_in(1))?;
    world.informed(1, "switchover complete")?;
    world.within(3_000, "the witness supervises the new primary", |it| {
        it.zone(1).witnessed().is_some()
    })?;
    world.settle()
}

fn unreached_by_the_witness(world: &mut World) -> Checked {
    witnessed(world, [1, 1], 30_000)?;
    // The witness can learn of the promotion only from the former primary.
    world.sever(1, &[WITNESS]);
    world.promote(1, LOSSLESS, 0..=3_000, &Outcome::Promoted)?;
    world.within(3_000, "the witness learns of a new primary from the old one", |it| {
        it.zone(WITNESS).claim == it.zone(1).claim
    })?;
    world.throughout(
        2 * TTL_MS,
        "it does not replace a primary that it has not reached",
        |it| it.zone(1).owns(),
    )?;
    world.check(world.runs_in(1), "that primary needs no lease")?;
    world.informed(1, "switchover complete")?;
    world.sever(1, &[]);
    world
        .within(7_000, "until the witness has reached it", |it| it.zone(1).witnessed().is_some())?;
    world.settle()
}
