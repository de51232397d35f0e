//! Promotions without the primary zone's cooperation, and the return of that zone.

use quorate_core::apps::zone::Claim;
use quorate_core::apps::zone::promotion::Plan;
use quorate_core::supervisor::Command;
use quorate_core::supervisor::zones::promotion::{Options, Outcome};
use quorate_sim::require;
use serde_json::{Value, json};

use super::drills;
use super::operator::{FORCED, LOSSLESS, PREVIEW, is_get, is_promotion, main, writes_app};
use super::promotions::preview;
use super::world::{Checked, Fate, World, zone_id};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    lost_primary,
    partitioned_primary,
    paused_primary,
    returning_alone,
    best_replica,
    primary_without_a_quorum,
    primary_without_a_replica,
    overtaken,
    without_probes,
    fail_safe_without_its_standby,
    fail_safe_failover,
    fail_safe_interrupted,
    changed_policy,
    late_answer,
    dead_endpoints,
];

pub(super) const LEASE_ENDING: &str = "have renewed the application's lease";

fn fail_safe() -> Value {
    json!({ "zones": { "on_partition": "fail-safe" } })
}

/// Gives the primary zone a commit that no standby gets.
fn diverge(world: &mut World) -> Checked {
    world.sever(0, &[1]);
    world.wait(900)
}

fn force(world: &mut World, node: usize, within_ms: u64) -> Checked {
    world.ledger.may_lose = true;
    world.promote(node, FORCED, 0..=within_ms, &Outcome::Promoted)?;
    world.within(1_500, "the program starts in the promoted zone", |it| it.runs_in(1))
}

fn is_quarantined(world: &World) -> Checked {
    let names_file = |node| world.followed(node).is_some_and(|it| it.aside.contains(".aside"));
    let promise = "a former primary names the file with its unreplicated commits";
    world.check(world.followers(0).into_iter().all(names_file), promise)
}

fn lost_primary(world: &mut World) -> Checked {
    let node = world.two_zones(json!({}))?;
    let follower = world.followers(1)[0];
    diverge(world)?;
    world.crash_zone(0);
    let is_silent = |it: &World| it.followed(follower).is_some_and(|it| it.silent_ms.is_some());
    world.between(3_000..=11_500, "a standby reports a silent primary zone", is_silent)?;
    world.wait(1_500)?;
    world.start_promotion(node, LOSSLESS);
    let outcome = world.outcome(node, 0..=5_200)?;
    world.check(
        matches!(outcome, Outcome::NotLossless(it) if it.plan == Plan::Failover),
        "a failover needs `--yes`",
    )?;
    force(world, node, 5_200)?;
    let starts: u64 = world.members(0).iter().map(|it| world.nodes[*it].programs.starts).sum();
    world.sever(0, &[]);
    world.revive();
    // The claim cannot be recorded at first.
    for node in world.members(0) {
        world.nodes[node].membership.trap(Fate::Refused, u64::MAX, writes_app);
    }
    // Nor does the new primary repeat it.
    world.members(1).into_iter().for_each(|node| world.nodes[node].link.is_mute = true);
    world.wait(7_000)?;
    world.nodes.iter_mut().for_each(|node| node.membership.remove_trap());
    world.within(500, "a returning zone records the later claim", |it| !it.zone(0).owns())?;
    world.nodes.iter_mut().for_each(|node| node.link.is_mute = false);
    world.settle()?;
    let later: u64 = world.members(0).iter().map(|it| world.nodes[*it].programs.starts).sum();
    require("a returning zone asks before it starts the program", &starts, &later)?;
    is_quarantined(world)
}

fn partitioned_primary(world: &mut World) -> Checked {
    let node = world.two_zones(json!({}))?;
    world.sever(0, &[1]);
    world.ledger.may_overlap = true;
    world.throughout(12_000, "an autonomous primary keeps running", |it| it.runs_in(0))?;
    force(world, node, 5_200)?;
    world.sever(0, &[]);
    world.within(6_500, "the old primary stops when the zones reconnect", |it| !it.runs_in(0))?;
    for database in world.record(1).definition.database.keys().cloned().collect::<Vec<_>>() {
        let runner = world.runner(1).expect("the promoted zone runs the program");
        world.ledger.continue_from(&database, world.nodes[runner].disk.head(&database));
    }
    world.settle()?;
    is_quarantined(world)
}

fn paused_primary(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.pause(0, 20_000);
    let resumes = world.now.after_ms(20_000);
    world.wait(12_000)?;
    force(world, 1, 5_200)?;
    // Recording the new claim takes longer than the node needs to win its lock again.
    world.nodes[0].membership.trap(Fate::Held, 1, writes_app);
    world.wait(resumes.since_us(world.now) / 1_000 + 3_000)?;
    world.nodes[0].membership.remove_trap();
    world.take_notices("was not renewed in time");
    world.settle()
}

fn returning_alone(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.crash(0);
    world.wait(6_000)?;
    world.boot(0);
    world.nodes[0].membership.trap(Fate::Refused, u64::MAX, is_get);
    world.wait(500)?;
    world.is_paced(0, 12)?;
    world.nodes[0].membership.remove_trap();
    world.within(
        1_500,
        "a returning primary starts as soon as the others have answered",
        |it| it.runs_in(0),
    )?;
    world.crash(0);
    match world.rng.one_in(2) {
        true => world.crash(1),
        false => world.tell(1, Command::Stop),
    }
    world.wait(6_000)?;
    world.boot(0);
    world.wait(1_000)?;
    world.is_paced(0, 6)?;
    world.between(
        2_000..=3_000,
        "it waits five seconds for a zone that does not answer",
        |it| it.runs_in(0),
    )?;
    world.settle()
}

fn best_replica(world: &mut World) -> Checked {
    world.zones(&[1, 3], json!({}))?;
    let followers = world.followers(1);
    let [behind, ahead] = if world.rng.one_in(4) { [1, 0] } else { [0, 1] }.map(|it| followers[it]);
    world.nodes[behind].link.severed = vec![0];
    world.wait(2_000)?;
    world.crash(0);
    world.wait(12_000)?;
    let head = world.nodes[ahead].disk.head(&main());
    force(world, behind, 5_200)?;
    let runner = world.runner(1).expect("the program runs");
    require(
        "a failover continues from the best replica",
        &head,
        &world.nodes[runner].disk.head(&main()),
    )?;
    world.nodes[behind].link.severed.clear();
    world.settle()
}

fn primary_without_a_quorum(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.set_cut(0, true);
    world.wait(9_000)?;
    let is_explained =
        world.followed(1).is_some_and(|it| it.why.contains("no quorum") && it.silent_ms.is_some());
    world.check(is_explained, "a standby reports that the primary zone has no quorum")?;
    force(world, 1, 4_000)?;
    world.warned(1, "was not renewed in time")?;
    world.set_cut(0, false);
    world.settle()
}

fn primary_without_a_replica(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.nodes[0].disk.reads_until = world.now.after_ms(600_000);
    world.wait(8_000)?;
    let is_explained =
        world.followed(1).is_some_and(|it| it.why.contains("offers an in-sync replica"));
    world.check(is_explained, "a standby reports that the primary zone has no replica")?;
    require(
        "`--lossless` waits for the handover",
        &Plan::Handover,
        &preview(world, 1, LOSSLESS, 1_500)?,
    )?;
    world.start_promotion(1, PREVIEW);
    let outcome = world.outcome(1, 18_000..=24_000)?;
    let promise = "a primary zone without a replica gets 30 seconds to recover";
    world.check(matches!(outcome, Outcome::Preview(it) if it.plan == Plan::Failover), promise)?;
    world.nodes[0].disk.reads_until = world.now;
    world.settle()
}

fn overtaken(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.crash(0);
    world.wait(12_000)?;
    world.nodes[1].membership.trap(Fate::Held, 1, |it| is_promotion(it) && is_get(it));
    world.start_promotion(1, FORCED);
    world.within(5_200, "the command decides", |it| it.nodes[1].membership.is_trapped)?;
    world.ledger.may_lose = true;
    let zone = world.rng.below(3) as usize;
    let claim = Claim { epoch: 2, zone: zone_id(zone) };
    world.edit_zone(1, |it| it.claim = claim);
    world.nodes[1].membership.remove_trap();
    // Another command in this zone has had the same effect.
    world.ends_with(
        1,
        0..=200,
        if zone == 1 { &Outcome::Promoted } else { &Outcome::Overtaken },
    )?;
    require(
        "a promotion does not supersede a claim that it has not seen",
        &claim,
        &world.zone(1).claim,
    )
}

fn without_probes(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    let options = Options { can_probe: false, ..PREVIEW };
    world.stop()?;
    world.wait(17_000)?;
    require(
        "an old report of a zone that answers allows a handover",
        &Plan::Handover,
        &preview(world, 1, options, 100)?,
    )?;
    world.crash(0);
    world.wait(12_000)?;
    require(
        "a report of silence allows a failover",
        &Plan::Failover,
        &preview(world, 1, options, 100)?,
    )?;
    world.edit(1, |app| app.stopped = true);
    world.ledger.may_lose = true;
    world.promote(1, Options { can_probe: false, ..FORCED }, 0..=200, &Outcome::Promoted)?;
    world.within(1_500, "the program starts in the promoted zone", |it| it.runs_in(1))?;
    world.settle()
}

fn fail_safe_without_its_standby(world: &mut World) -> Checked {
    world.two_zones(fail_safe())?;
    world.wait(1_500)?;
    world.sever(0, &[1]);
    world.between(6_000..=8_000, "a fail-safe primary stops without its standby", |it| {
        !it.runs_in(0)
    })?;
    world.warned(1, LEASE_ENDING)?;
    world.throughout(5_000, "and stays stopped", |it| !it.runs_in(0))?;
    if let Some(holder) = world.placed(0).first() {
        world.is_paced(*holder, 6)?;
    }
    if world.rng.one_in(2) {
        let alone = Options { lease_expired: true, ..FORCED };
        require("it can continue alone", &Plan::WithoutLease, &preview(world, 0, alone, 100)?)?;
        world.promote(0, alone, 0..=200, &Outcome::Promoted)?;
        world.within(2_500, "a promotion suspends the policy", |it| it.runs_in(0))?;
        world.throughout(11_000, "until all zones have answered", |it| it.runs_in(0))?;
    }
    world.sever(0, &[]);
    world.within(3_000, "the program runs when the standby is back", |it| it.runs_in(0))?;
    world.settle()?;
    world.check(world.zone(0).witnessed().is_some(), "the policy applies again")
}

/// Cuts a fail-safe primary off, and returns once a forced promotion has elected the standby.
fn begin_fencing(world: &mut World) -> Checked {
    world.zones(&[1, 1], fail_safe())?;
    world.wait(1_500)?;
    // Only the standby's requests are lost, so it renews the primary's lease until it is elected.
    world.nodes[1].link.is_mute = true;
    world.wait(12_000)?;
    world.check(world.runs_in(0), "a primary with a lease keeps running")?;
    world.ledger.may_lose = true;
    world.start_promotion(1, FORCED);
    world.within(5_300, "a forced promotion elects its zone", |it| it.zone(1).elected.is_some())
}

fn fail_safe_failover(world: &mut World) -> Checked {
    begin_fencing(world)?;
    world.sever(0, &[1]);
    world.nodes[1].membership.trap(Fate::Refused, 3, |it| is_promotion(it) && is_get(it));
    if world.rng.one_in(2) {
        world.ends_with(1, 10_000..=11_500, &Outcome::Promoted)?;
    } else {
        world.interrupt_promotion(1);
        world.between(10_000..=11_500, "an interrupted failover completes", |it| {
            it.zone(1).owns()
        })?;
    }
    world.within(1_500, "the program starts in the promoted zone", |it| it.runs_in(1))?;
    world.warned(1, LEASE_ENDING)?;
    world.warned(
        1,
        "failover complete: this zone was elected as the application's primary, in epoch 2",
    )?;
    world.nodes[1].link.is_mute = false;
    world.sever(0, &[]);
    world.settle()
}

fn fail_safe_interrupted(world: &mut World) -> Checked {
    begin_fencing(world)?;
    world.wait(1_000)?;
    match world.rng.below(3) {
        0 => {
            world.remove(1);
            world.ends_with(1, 0..=300, &Outcome::Missing)
        }
        1 => {
            world.edit_zone(1, |zone| {
                zone.elected = None;
                zone.claim.epoch += 2;
            });
            world.ends_with(1, 0..=300, &Outcome::Overtaken)
        }
        _ => {
            world.set_quorum(1, false);
            world.ends_with(1, 58_000..=65_000, &Outcome::Pending)?;
            world.set_quorum(1, true);
            world.within(12_000, "a pending failover completes with the quorum", |it| it.runs_in(1))
        }
    }
}

fn changed_policy(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    let starts = world.nodes[0].programs.starts;
    let settings = serde_json::from_value(fail_safe()["zones"].clone()).expect("they can be read");
    world.edit(0, |app| app.definition.zones = Some(settings));
    world
        .within(2_500, "a fail-safe policy takes effect", |it| it.nodes[0].zone_lease.is_some())?;
    world.wait(2_000)?;
    world.edit(0, |app| app.definition.zones = None);
    world.within(1_500, "and can be lifted", |it| it.nodes[0].zone_lease.is_none())?;
    world.sever(0, &[1]);
    world.wait(11_000)?;
    require(
        "changing the policy restarts nothing",
        &[starts, 1],
        &[world.nodes[0].programs.starts, world.runs_on(0).into()],
    )?;
    world.check_log()
}

fn late_answer(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.kill(0);
    world.wait(7_000)?;
    force(world, 1, 500)?;
    world.kill(1);
    world.boot(0);
    world.wait(2_000)?;
    world.nodes[1].link.is_mute = true;
    world.boot(1);
    world.within(1_000, "a returning zone asks again while it waits", |it| !it.zone(0).owns())?;
    world.nodes[1].link.is_mute = false;
    world.settle()
}

fn dead_endpoints(world: &mut World) -> Checked {
    world.zones(&[1, 3], json!({}))?;
    let survivor = 1 + world.rng.below(3) as usize;
    world.nodes[survivor].link.is_mute = true;
    (1..4).filter(|it| *it != survivor).for_each(|node| world.kill(node));
    world.wait(50)?;
    world.edit_zone(1, |zone| _ = zone.request_handover());
    world.within(1_300, "a zone is reached through any of its nodes", |it| {
        it.zone(0).gives.is_some()
    })?;
    world.kill(survivor);
    world.wait(1_000)?;
    world.is_paced(0, 5)
}
