//! Named mirror scenarios.

use quorate_sim::{Fault, Kind, Loses, Plan, Rng, SimTime, Span, When, ms, secs};

use super::{LossBehaviour, MirrorOp, Mirrors, OwnerLie};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 10] = scenarios! { "mirrors", Mirrors;
    mirror_crowded "more owners apply than there is space for, and those admitted fill their quotas late" ["refused"];
    mirror_over_quota "the quota of an owner with many stores is lowered below its usage on a full mirror" ["evicted"];
    mirror_shared "one owner deletes a shared store, and another leases it during the grace period" ["spared", "deleted"];
    mirror_unleased "leases expire while owners are offline, and the space is needed" ["evicted", "removed", "noticed"];
    mirror_crashes "mirrors crash before records are durable while stores are being removed" ["removed", "deleted"];
    mirror_lets_go "operators evict stores with month-long leases, and their owners request them again" ["noticed", "spared"];
    mirror_lost "a mirror loses data and admits it, stays silent, or returns other entries" ["caught"];
    mirror_evades "a mirror that has lost data keeps restarting instead of answering its challenges" ["contained", "caught"];
    mirror_tokens "untrusted peers present forged, expired, revoked and other owners' tokens, or none" ["refused"];
    mirror_clocks "wall clocks jump ahead and back by hours" ["passed"];
};

type Drawn = (Mirrors, Plan<MirrorOp>);

pub(super) fn calm(active: u64) -> Plan<MirrorOp> {
    patient(Plan::calm(SimTime::secs(active)))
}

/// Extends a plan's recovery time, because requests to mirrors back off exponentially.
pub(super) fn patient(mut plan: Plan<MirrorOp>) -> Plan<MirrorOp> {
    plan.settle_us = secs(300);
    plan.poll_us = ms(500);
    plan
}

/// Has `owner` write some entries and use every mirror.
pub(super) fn keeps(
    system: &Mirrors,
    mut plan: Plan<MirrorOp>,
    rng: &mut Rng,
    owner: usize,
    most: u64,
) -> Plan<MirrorOp> {
    // Only one owner of a shared store writes, so that it stays within the quota.
    let writes = if system.shares.contains_key(&owner) { 0 } else { 3 };
    for _ in 0..writes {
        let at = SimTime::ms(200 + rng.below(plan.active.0 / 1_500));
        plan = plan.op(at, owner, MirrorOp::Write(rng.below(most / 3 + 1) as u16));
    }
    for mirror in 0..system.mirrors {
        plan = plan.op(SimTime::ms(500 + rng.below(4_000)), owner, MirrorOp::Use(mirror));
    }
    plan
}

fn mirror_crowded(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror crowded", 0);
    let mut system = Mirrors::new(1, 7, 3, 20);
    let mut plan = calm(40);
    // Two owners arrive first with little data, and then five that want all the space.
    for owner in [1, 2] {
        plan = plan.op(SimTime::ms(500), owner, MirrorOp::Write(1));
        plan = plan.op(SimTime::ms(600 + rng.below(300)), owner, MirrorOp::Use(0));
        plan = plan.op(SimTime::ms(25_000 + rng.below(9_000)), owner, MirrorOp::Write(19));
    }
    for owner in 3..8 {
        system.excused.insert(owner);
        let lie = MirrorOp::Lie(0, OwnerLie::Stores(1 + rng.below(4) as u8));
        for at in [3_000, 12_000, 30_000] {
            plan = plan.op(SimTime::ms(at + rng.below(9_000)), owner, lie);
        }
    }
    (system, plan)
}

fn mirror_over_quota(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror over quota", 0);
    let mut system = Mirrors::new(1, 2, 2, 24);
    let mut plan = calm(60);
    plan = plan.op(SimTime::ms(500), 1, MirrorOp::Write(24));
    plan = plan.op(SimTime::ms(600), 1, MirrorOp::Use(0));
    system.excused.insert(2);
    let stores = 3 + rng.below(3) as u8;
    for at in [1_000, 11_000, 21_000, 31_000] {
        plan = plan.op(SimTime::ms(at), 2, MirrorOp::Lie(0, OwnerLie::Stores(stores)));
    }
    let (at, left) = (22_000 + rng.below(5_000), 14 + rng.below(8));
    plan = plan.op(SimTime::ms(at), 0, MirrorOp::Quota(2, left));
    (system, plan)
}

fn mirror_shared(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror shared", 0);
    let mut system = Mirrors::new(1, 4, 4, 20);
    system.shares.extend([(2, 1), (3, 1)]);
    let mut plan = calm(60);
    plan = plan.op(SimTime::ms(500), 1, MirrorOp::Write(5));
    plan = plan.op(SimTime::ms(1_000), 1, MirrorOp::Use(0));
    // The sole owner deletes the store. Two others then lease it, and one of them deletes it.
    let leaves = 8_000 + rng.below(3_000);
    plan = plan.op(SimTime::ms(leaves), 1, MirrorOp::Leave(0));
    plan = plan.op(SimTime::ms(leaves + 100 + rng.below(2_500)), 2, MirrorOp::Use(0));
    plan = plan.op(SimTime::ms(20_000 + rng.below(2_000)), 3, MirrorOp::Use(0));
    plan = plan.op(SimTime::ms(30_000 + rng.below(9_000)), 2, MirrorOp::Leave(0));
    plan =
        plan.op(SimTime::ms(1_000 + rng.below(40_000)), 4, MirrorOp::Lie(0, OwnerLie::DeleteOf(1)));
    (system, plan)
}

fn mirror_unleased(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror unleased", 0);
    let mut system = Mirrors::new(1, 5, 3, 20);
    let mut plan = calm(150);
    // Two of three owners stay offline for longer than a lease, and two new owners need their
    // space.
    for owner in 1..=3 {
        plan = plan.op(SimTime::ms(500), owner, MirrorOp::Write(20));
        plan = plan.op(SimTime::ms(600 + rng.below(300)), owner, MirrorOp::Use(0));
    }
    for owner in [2, 3] {
        system.excused.insert(owner);
        let away = Fault::crash(owner).lasting(secs(60 + rng.below(60)));
        plan = plan.fault(SimTime::ms(15_000 + rng.below(2_000)), away);
    }
    for owner in [4, 5] {
        plan = plan.op(SimTime::ms(40_000), owner, MirrorOp::Write(20));
        plan = plan.op(SimTime::ms(45_000 + rng.below(9_000)), owner, MirrorOp::Use(0));
    }
    (system, plan)
}

fn mirror_crashes(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror crashes", 0);
    let system = Mirrors::new(1, 4, 4, 12);
    let mut plan = calm(60);
    plan.swarm.sync_us = Span::new(1_000, 60_000);
    for owner in system.owners() {
        plan = keeps(&system, plan, &mut rng, owner, 12);
        plan = plan.op(SimTime::ms(10_000 + rng.below(30_000)), owner, MirrorOp::Leave(0));
    }
    let mut at = 1_000 + rng.below(3_000);
    while at < 55_000 {
        let when = When::Unsynced { within_us: ms(4_000) };
        let loses = if rng.below(2) == 0 { Loses::Unsynced } else { Loses::Drawn };
        let crash = Fault::Crash { node: 0, when, loses, down_us: ms(5 + rng.below(800)) };
        plan = plan.fault(SimTime::ms(at), crash);
        at += 300 + rng.below(5_000);
    }
    (system, plan)
}

/// No other event prompts the owners to contact the mirror.
fn mirror_lets_go(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror lets go", 0);
    let mut system = Mirrors::new(1, 3, 4, 12);
    system.lasting.insert(0);
    // In some seeds nothing is written for minutes.
    let mut plan = calm(if seed % 4 == 1 { 150 } else { 40 });
    for owner in system.owners() {
        plan = plan.op(SimTime::ms(500), owner, MirrorOp::Write(6));
        plan = plan.op(SimTime::ms(600 + rng.below(300)), owner, MirrorOp::Use(0));
        // Raise the quota manually, and then withdraw trust.
        plan = plan.op(SimTime::secs(8), 0, MirrorOp::Quota(owner, 13));
        plan = plan.op(SimTime::secs(12), 0, MirrorOp::Trust(owner, false));
        // One owner stays and keeps its reserved quota.
        if owner > 1 {
            plan = plan.op(SimTime::ms(20_000 + rng.below(15_000)), 0, MirrorOp::Evict(owner));
        }
    }
    (system, plan)
}

fn mirror_lost(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror lost", 0);
    let mut system = Mirrors::new(2, 2, 2, 40);
    let manners = [LossBehaviour::Honest, LossBehaviour::Silent, LossBehaviour::Substitutes];
    system.manner = manners[rng.below(3) as usize];
    let mut plan = calm(60);
    for owner in system.owners() {
        plan = plan.op(SimTime::ms(500), owner, MirrorOp::Write(40));
        for mirror in 0..2 {
            plan = plan.op(SimTime::ms(600 + rng.below(300)), owner, MirrorOp::Use(mirror));
        }
    }
    let lose = MirrorOp::Lose(15 + rng.below(60) as u8);
    plan = plan.op(SimTime::ms(10_000 + rng.below(10_000)), 1, lose);
    (system, plan)
}

fn mirror_evades(seed: u64) -> Drawn {
    let (mut system, mut plan) = mirror_lost(seed);
    system.manner = LossBehaviour::Silent;
    for at in (22..58).step_by(6) {
        plan = plan.fault(SimTime::secs(at), Fault::crash(1).lasting(ms(200)));
    }
    (system, plan)
}

fn mirror_tokens(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror tokens", 0);
    let mut system = Mirrors::new(1, 3, 3, 10);
    let mut plan = keeps(&system, calm(30), &mut rng, 1, 10);
    for owner in [2, 3] {
        system.trusted.remove(&owner);
        system.excused.insert(owner);
        let tokens = [OwnerLie::ForgedToken, OwnerLie::OldToken, OwnerLie::TokenTakenBack];
        let others =
            [OwnerLie::TokenOfAnother, OwnerLie::TokenOfElsewhere, OwnerLie::ChallengeOf(1)];
        for lie in
            tokens.into_iter().chain([OwnerLie::Stores(1), OwnerLie::DeleteOf(1)]).chain(others)
        {
            plan = plan.op(SimTime::ms(3_000 + rng.below(25_000)), owner, MirrorOp::Lie(0, lie));
        }
    }
    (system, plan)
}

fn mirror_clocks(seed: u64) -> Drawn {
    let mut rng = Rng::stream(seed, "mirror clocks", 0);
    let system = Mirrors::new(2, 2, 2, 10);
    let mut plan = patient(Plan::new(SimTime::secs(90)));
    let clock = |kind| matches!(kind, Kind::WallJump | Kind::Drift | Kind::WallWave);
    plan.swarm.timed.retain(|timed| clock(timed.kind));
    for owner in system.owners() {
        plan = keeps(&system, plan, &mut rng, owner, 10);
    }
    for node in 0..4 {
        for _ in 0..3 {
            let by_us = rng.around_zero(u32::MAX) * 10;
            let jump = Fault::WallJump { node, by_us };
            plan = plan.fault(SimTime::ms(5_000 + rng.below(80_000)), jump);
        }
    }
    (system, plan)
}
