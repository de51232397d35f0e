//! `zone promote` beside a primary zone that answers: the switchover, and each way in which it ends early.

use quorate_core::apps::zone::promotion::{Obstacle, Plan};
use quorate_core::cluster::Error;
use quorate_core::supervisor::Task;
use quorate_core::supervisor::zones::promotion::{Cancellation, Options, Outcome};
use quorate_sim::require;
use serde_json::json;

use super::drills;
use super::operator::{
    FORCED, LOSSLESS, PREVIEW, TTL_MS, is_get, is_list, is_promotion, main, writes_app,
};
use super::world::{Checked, Cost, Fate, World};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    there_and_back,
    stopped_application,
    refused,
    unlinked,
    contended,
    timed_out,
    interrupted,
    unresponsive,
    superseded,
    removed_meanwhile,
    completed_while_cancelled,
    corrupt_replica,
    earlier_version,
    taken_back,
    cut_off_operator,
    last_commit_on_the_primary,
    without_databases,
    third_zone,
];

/// The time for a handover, with a `stop_within` of one second, in milliseconds.
const HANDOVER_MS: u64 = 61_000;

pub(super) fn preview(
    world: &mut World,
    node: usize,
    options: Options,
    within_ms: u64,
) -> Checked<Plan> {
    world.start_promotion(node, Options { is_confirmed: false, ..options });
    match world.outcome(node, 0..=within_ms)? {
        Outcome::Preview(decision) => Ok(decision.plan),
        other => require("an unconfirmed promotion is a preview", &None, &Some(other))
            .map(|()| Plan::Handover),
    }
}

fn has_switched(world: &mut World, zone: usize) -> Checked {
    world.within(1_500, "the program starts in the new primary zone", |it| it.runs_in(zone))?;
    world.informed(
        1,
        &format!(
            "switchover complete: this zone is now the application's primary, in epoch {}",
            world.zone(zone).claim.epoch
        ),
    )
}

/// Begins a switchover that the standby cannot complete, and returns once the program has stopped.
fn begin_stuck(world: &mut World, options: Options) -> Checked<usize> {
    world.zones(&[1, 1], json!({ "stop_within": "1s" }))?;
    world.nodes[1].tasks.failing = Some((|it| matches!(it, Task::Fetch(..)), u64::MAX));
    world.wait(500)?;
    world.start_promotion(1, options);
    world.within(2_500, "a requested handover stops the program", |it| !it.runs_in(0))?;
    Ok(1)
}

fn resumes(world: &mut World) -> Checked {
    world.nodes[1].tasks.failing = None;
    world.within(3_000, "the program restarts after a cancelled handover", |it| it.runs_in(0))?;
    world.settle()
}

fn there_and_back(world: &mut World) -> Checked {
    let node = world.two_zones(json!({ "max_lag": "1s" }))?;
    require("a healthy primary hands over", &Plan::Handover, &preview(world, node, PREVIEW, 500)?)?;
    world.check(world.zone(1).wish().is_none(), "a preview changes nothing")?;
    let followers = world.nodes.iter().filter(|it| it.disk.is_marked).count();
    let stop_ms = world.rng.below(1_500);
    world.nodes.iter_mut().for_each(|it| it.programs.stop_ms = stop_ms);
    let options = world.rng.any(&[LOSSLESS, FORCED, Options { can_probe: false, ..FORCED }]);
    world.promote(node, options, 0..=stop_ms + 2_500, &Outcome::Promoted)?;
    has_switched(world, 1)?;
    // The former primary has yet to learn of the handover.
    world.start_promotion(0, LOSSLESS);
    world.wait(300)?;
    world.informed(followers, "are now this zone's own")?;
    world.ends_with(0, 0..=stop_ms + 6_000, &Outcome::Promoted)?;
    has_switched(world, 0)?;
    world.settle()?;
    let quarantined: u64 = world.nodes.iter().map(|it| it.disk.quarantined).sum();
    require("a switchover quarantines nothing", &0, &quarantined)
}

fn stopped_application(world: &mut World) -> Checked {
    let node = world.two_zones(json!({}))?;
    world.stop()?;
    world.wait(8_000)?;
    let follower = world.followers(1)[0];
    let is_explained = world
        .followed(follower)
        .is_some_and(|it| it.why.contains("stopped it there") && it.silent_ms.is_none());
    world.check(is_explained, "a standby tells a stopped application from a lost zone")?;
    world.wait(9_000)?;
    let options = world.rng.any(&[LOSSLESS, FORCED]);
    world.promote(node, options, 0..=6_000, &Outcome::Promoted)?;
    has_switched(world, 1)?;
    world.settle()
}

fn refused(world: &mut World) -> Checked {
    world.install(1, json!({}))?;
    world.promote(0, FORCED, 0..=100, &Outcome::NoZones)?;
    world.add_zone(1);
    world.promote(1, FORCED, 0..=100, &Outcome::Missing)?;
    world.link(1, None);
    world.nodes[2].tasks.failing = Some((|it| matches!(it, Task::Fetch(..)), u64::MAX));
    world.promote(2, FORCED, 6_000..=6_300, &Outcome::Impossible(Obstacle::NoCopy))?;
    world.nodes[2].tasks.failing = None;
    world.promote(0, FORCED, 0..=100, &Outcome::Impossible(Obstacle::AlreadyOwner))?;
    world.recover(3_000)?;
    let unavailable = Outcome::Failed(Error::Unavailable(<_>::default()));
    let steps: [fn(&_) -> bool; 2] =
        [|it| is_promotion(it) && is_list(it), |it| is_promotion(it) && is_get(it)];
    for step in steps {
        world.nodes[2].membership.trap(Fate::Refused, 1, step);
        world.promote(2, LOSSLESS, 0..=200, &unavailable)?;
    }
    world.nodes[2].membership.trap(Fate::Refused, 5, writes_app);
    world.promote(2, LOSSLESS, 0..=500, &unavailable)?;
    world.check(
        world.zone(2).wish().is_none(),
        "a promotion that has failed has requested nothing",
    )?;
    world.settle()
}

fn unlinked(world: &mut World) -> Checked {
    let node = world.two_zones(json!({}))?;
    match world.rng.below(3) {
        0 => world.edit(0, |app| app.zone = None),
        1 => world.edit_zone(0, |zone| zone.secret = "another".into()),
        _ => world.remove(0),
    }
    world.wait(2_500)?;
    world.promote(node, FORCED, 0..=200, &Outcome::Unlinked)?;
    world.check_log()
}

fn contended(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.nodes[1].membership.trap(Fate::Refused, 4, writes_app);
    world.start_promotion(1, LOSSLESS);
    world.within(500, "a write is tried five times", |it| it.zone(1).wish().is_some())?;
    world.wait(30)?;
    world.nodes[1].membership.trap(Fate::Held, 1, writes_app);
    world.within(3_000, "the standby completes the handover", |it| {
        it.nodes[1].membership.is_trapped
    })?;
    // Another write comes first, and the command's reads fail for a while.
    world.edit(1, |app| app.stopped = true);
    world.nodes[1].membership.trap(Fate::Refused, 3, |it| is_promotion(it) && is_list(it));
    world.ends_with(1, 0..=1_500, &Outcome::Promoted)?;
    has_switched(world, 1)?;
    world.settle()
}

fn timed_out(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({ "stop_within": "1s" }))?;
    // The last commit is never flushed, so the lock stays held.
    world.nodes[0].tasks.held = Some(|it| matches!(it, Task::Database(..)));
    world.nodes[1].costs.clear();
    let cancelled = Outcome::Cancelled(Cancellation::TimedOut);
    world.promote(1, LOSSLESS, HANDOVER_MS..=HANDOVER_MS + 1_500, &cancelled)?;
    world.check(
        world.nodes[1].cost(Cost::Read) <= 2 * 11 * 62,
        "a waiting command reads ten times a second",
    )?;
    world.nodes[0].tasks.held = None;
    resumes(world)
}

fn interrupted(world: &mut World) -> Checked {
    let node = begin_stuck(world, LOSSLESS)?;
    world.interrupt_promotion(node);
    world.nodes[node].membership.trap(Fate::Refused, 5, writes_app);
    let promise = "an abandoned handover expires a little later than its command would have";
    world.between(HANDOVER_MS + 2_000..=HANDOVER_MS + 7_000, promise, |it| {
        it.zone(1).wish().is_none()
    })?;
    resumes(world)
}

fn unresponsive(world: &mut World) -> Checked {
    let options = world.rng.any(&[LOSSLESS, FORCED]);
    let node = begin_stuck(world, options)?;
    world.sever(1, &[0]);
    world.ends_with(node, 5_000..=17_000, &Outcome::Cancelled(Cancellation::Unresponsive))?;
    world.sever(1, &[]);
    world.nodes[1].tasks.failing = None;
    world.wait(5_000)?;
    resumes(world)
}

fn superseded(world: &mut World) -> Checked {
    let node = begin_stuck(world, LOSSLESS)?;
    // Another command cancels the request, and makes its own.
    world.edit_zone(1, |zone| {
        zone.call_off();
        zone.request_handover();
    });
    let request = world.zone(1).wish();
    world.ends_with(node, 0..=1_500, &Outcome::Cancelled(Cancellation::Superseded))?;
    require("a command cancels only its own request", &request, &world.zone(1).wish())?;
    world.edit_zone(1, |zone| zone.call_off());
    resumes(world)
}

fn removed_meanwhile(world: &mut World) -> Checked {
    let node = begin_stuck(world, LOSSLESS)?;
    if world.rng.one_in(2) {
        world.remove(1);
        return world.ends_with(node, 0..=1_500, &Outcome::Missing);
    }
    world.edit(1, |app| app.zone = None);
    world.ledger.may_lose = true;
    world.ends_with(node, 0..=1_500, &Outcome::NoZones)
}

fn completed_while_cancelled(world: &mut World) -> Checked {
    let options = world.rng.any(&[LOSSLESS, FORCED]);
    let node = begin_stuck(world, options)?;
    world.ledger.may_lose = true;
    world.ledger.may_overlap = true;
    let expected = match world.rng.one_in(2) {
        true => {
            world.edit_zone(1, |zone| zone.take_back());
            if options.lossless { Outcome::Unproven } else { Outcome::Promoted }
        }
        false => {
            world.edit_zone(1, |zone| zone.elect());
            Outcome::Elected
        }
    };
    world.ends_with(node, 0..=1_500, &expected)
}

fn corrupt_replica(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.nodes[1].disk.is_corrupt = true;
    world.promote(1, LOSSLESS, 0..=4_000, &Outcome::Promoted)?;
    world.warned(1, "a page is corrupt")?;
    has_switched(world, 1)?;
    world.settle()
}

fn earlier_version(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.nodes[0].link.is_legacy = true;
    let is_refused = |it: &World| it.followed(1).is_some_and(|it| it.why.contains("upgrade it"));
    world.within(9_000, "a primary that gives no proof is refused with advice", is_refused)?;
    world.nodes[0].link.is_legacy = false;
    world.settle()
}

fn taken_back(world: &mut World) -> Checked {
    let node = begin_stuck(world, LOSSLESS)?;
    world.interrupt_promotion(node);
    world.sever(0, &[1]);
    world.start_promotion(0, LOSSLESS);
    let outcome = world.outcome(0, 6_000..=6_300)?;
    world.check(
        matches!(outcome, Outcome::NotLossless(it) if it.plan == Plan::TakeBack),
        "taking back needs `--yes`",
    )?;
    if world.rng.one_in(2) {
        world.nodes[0].membership.trap(Fate::Held, 1, |it| is_promotion(it) && is_get(it));
        world.start_promotion(0, FORCED);
        world.within(6_300, "the command decides", |it| it.nodes[0].membership.is_trapped)?;
        let claim = world.zone(1).wants.expect("the handover is pending");
        world.edit_zone(0, |zone| zone.claim = claim);
        world.nodes[0].membership.remove_trap();
        world.ends_with(0, 0..=200, &Outcome::Overtaken)?;
        return require("the later claim stays", &claim, &world.zone(0).claim);
    }
    world.promote(0, FORCED, 6_000..=6_300, &Outcome::Promoted)?;
    world.sever(0, &[]);
    resumes(world)?;
    world.check(world.zone(1).wish().is_none(), "the request ends with it")
}

fn cut_off_operator(world: &mut World) -> Checked {
    world.zones(&[1, 3], json!({}))?;
    let followers = world.followers(1);
    let node = (1..4).find(|it| !followers.contains(it)).expect("one node does not replicate");
    world.nodes[node].link.severed = vec![0];
    require(
        "`--lossless` relies on the followers",
        &Plan::Handover,
        &preview(world, node, LOSSLESS, 100)?,
    )?;
    // Only this node is cut off, so `--yes` must not fail over.
    world.promote(node, FORCED, 21_000..=30_000, &Outcome::Promoted)?;
    world.nodes[node].link.severed.clear();
    has_switched(world, 1)?;
    world.settle()
}

fn last_commit_on_the_primary(world: &mut World) -> Checked {
    world.zones(&[3, 1], json!({}))?;
    let [primary, source, other] = world.roles();
    world.prefer_source(source)?;
    world.crash(other);
    require(
        "one node that answers is enough",
        &Plan::Handover,
        &preview(world, 3, PREVIEW, 1_200)?,
    )?;
    world.boot(other);
    world.wait(TTL_MS + 1_000)?;
    world.nodes[3].tasks.held = Some(|it| *it == Task::InspectStandby);
    world.wait(1_100)?;
    world.start_promotion(3, LOSSLESS);
    world.within(2_500, "a requested handover stops the program", |it| !it.runs_in(0))?;
    world.wait(500)?;
    match world.rng.one_in(2) {
        // The program has left a commit that only its own node has.
        true => world.append(primary, &main()),
        // That node has lost its file, so the others must not leave the handover to it.
        false => world.nodes[primary].disk.file(&main()).head = None,
    }
    world.nodes[3].tasks.held = None;
    world.ends_with(3, 0..=10_000, &Outcome::Promoted)?;
    has_switched(world, 1)?;
    world.settle()
}

fn without_databases(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({ "database": {} }))?;
    world.promote(1, LOSSLESS, 0..=2_500, &Outcome::Promoted)?;
    has_switched(world, 1)?;
    world.settle()
}

fn third_zone(world: &mut World) -> Checked {
    world.zones(&[1, 1, 1], json!({}))?;
    world.start_promotion(1, LOSSLESS);
    let is_verifying = |it: &World| it.nodes[1].tasks.is_running(|it| *it == Task::VerifyStandby);
    world.within(2_500, "the standby verifies its files", is_verifying)?;
    // The old primary does not learn that the handover has completed.
    world.sever(1, &[0]);
    let handed_over_ms = world.wall_ms();
    world.ends_with(1, 0..=500, &Outcome::Promoted)?;
    has_switched(world, 1)?;
    let is_honest = |it: &World| it.followed(2).is_some_and(|it| it.at_ms <= handed_over_ms);
    world.throughout(
        7_000,
        "a zone that is handing over does not confirm another's replica",
        is_honest,
    )
}
