//! The scenario `mirrors`: owners gain access in every possible way, share stores, leave, return
//! and lie; operators grant and revoke trust and evict stores; and every fault occurs from which
//! mirrors must recover. It must reach every command, event and refusal of mirrors and owners.

use quorate_core::mirror::accounting::MAX_OWNERS;
use quorate_sim::{Plan, Rng, SimTime};

use super::pairs::mirror_pairs;
use super::plans::{calm, keeps, patient};
use super::{LossBehaviour, MirrorOp, Mirrors, OwnerLie, coverage};
use crate::scenario::{Drawn, Named};

pub(crate) static EVERYTHING: [Named; 2] = [
    Named {
        name: "mirrors",
        system: "mirrors",
        about: "owners write, join, leave and lie; mirrors crash, clocks jump and links fail",
        marks: coverage::EVERY,
        trial: &(mirrors as Drawn<Mirrors>),
    },
    Named {
        name: "mirror_pairs",
        system: "mirrors",
        about: "every pair of faults, lies, and operator and owner actions",
        marks: coverage::DONE,
        trial: &(mirror_pairs as Drawn<Mirrors>),
    },
];

/// Duration of the active phase, in seconds.
const ACTIVE_S: u64 = 90;
/// Number of random actions by operators and owners.
const WORDS: u64 = 16;
/// One seed in this many exceeds the limit of owners per store.
const MANY_EVERY: u64 = 12;

fn mirrors(seed: u64) -> (Mirrors, Plan<MirrorOp>) {
    let mut rng = Rng::stream(seed, "mirrors", 0);
    if seed % MANY_EVERY == MANY_EVERY / 2 {
        return many_owners(&mut rng);
    }
    let (mirrors, owners) = (1 + rng.below(2) as usize, 4 + rng.below(3) as usize);
    let slots = owners as u64 + 1 - rng.below(3);
    let mut system = Mirrors::new(mirrors, owners, slots, 30);
    let [liar, stranger] = [mirrors + owners - 1, mirrors + owners - 2];
    if rng.below(2) == 0 {
        system.shares.insert(mirrors + 1, mirrors);
    }
    if rng.below(2) == 0 {
        system.lasting.insert(rng.below(2) as usize);
    }
    system.excused.insert(liar);
    system.trusted.remove(&stranger);
    let manners = [LossBehaviour::Honest, LossBehaviour::Silent, LossBehaviour::Substitutes];
    system.manner = manners[rng.below(3) as usize];
    let mut plan = patient(Plan::new(SimTime::secs(ACTIVE_S)));
    for owner in system.owners() {
        plan = keeps(&system, plan, &mut rng, owner, 30);
    }
    for lie in [
        OwnerLie::Stores(9),
        OwnerLie::DeleteOf(mirrors),
        OwnerLie::ForgedToken,
        OwnerLie::OldToken,
    ] {
        let (at, mirror) = (1_000 + rng.below(60_000), rng.below(mirrors as u64) as usize);
        plan = plan.op(SimTime::ms(at), liar, MirrorOp::Lie(mirror, lie));
    }
    for lie in [OwnerLie::ForgedToken, OwnerLie::OldToken, OwnerLie::Stores(1)] {
        let (at, mirror) = (1_000 + rng.below(60_000), rng.below(mirrors as u64) as usize);
        plan = plan.op(SimTime::ms(at), stranger, MirrorOp::Lie(mirror, lie));
    }
    for _ in 0..WORDS {
        let at = SimTime::ms(3_000 + rng.below((ACTIVE_S - 5) * 1_000));
        for (after_ms, node, act) in word(&system, &mut rng, stranger) {
            plan = plan.op(at.after_us(after_ms * 1_000), node, act);
        }
    }
    if rng.below(3) == 0 {
        let lose = MirrorOp::Lose(15 + rng.below(60) as u8);
        plan = plan.op(SimTime::ms(10_000 + rng.below(60_000)), 0, lose);
    }
    for lie in
        [OwnerLie::Noted, OwnerLie::Noted, OwnerLie::LongChallenge, OwnerLie::ChallengeOf(mirrors)]
    {
        plan = plan.op(SimTime::ms(10_000 + rng.below(75_000)), liar, MirrorOp::Lie(0, lie));
    }
    // Every mirror stops forging at the end.
    let honest = |plan: Plan<MirrorOp>, mirror| {
        plan.op(SimTime::secs(ACTIVE_S + 1), mirror, MirrorOp::Forge(false))
    };
    (system, (0..mirrors).fold(plan, honest))
}

/// Returns a random operator or owner action and its follow-ups, as (delay in milliseconds, node,
/// operation).
fn word(system: &Mirrors, rng: &mut Rng, stranger: usize) -> Vec<(u64, usize, MirrorOp)> {
    let mirror = rng.below(system.mirrors as u64) as usize;
    let owner = system.mirrors + rng.below(system.owners as u64) as usize;
    let entries = rng.below(45);
    let once = |node, act| vec![(0, node, act)];
    match rng.below(16) {
        0 => {
            let collect = (5_000, mirror, MirrorOp::Collect(rng.below(30) as u8));
            vec![(0, mirror, MirrorOp::Quota(owner, entries / 4)), collect]
        }
        1 => once(mirror, MirrorOp::Trust(owner, true)),
        2 => once(mirror, MirrorOp::Trust(owner, false)),
        3 => {
            let back = 1_000 + rng.below(9_000);
            vec![
                (0, mirror, MirrorOp::Member(owner, false)),
                (back, mirror, MirrorOp::Member(owner, true)),
            ]
        }
        4 | 5 => {
            let lasts_s = if rng.below(2) == 0 { 10 } else { 1_000_000 };
            let token = MirrorOp::Token(stranger, entries, lasts_s);
            vec![(0, mirror, token), (500, stranger, MirrorOp::Use(mirror))]
        }
        6 => vec![(0, mirror, MirrorOp::Revoke(stranger)), (500, stranger, MirrorOp::Renew)],
        7 | 8 => once(mirror, MirrorOp::Evict(owner)),
        9 => once(mirror, MirrorOp::Collect(rng.below(100) as u8)),
        10 => vec![
            (0, owner, MirrorOp::Leave(mirror)),
            (rng.below(9_000), owner, MirrorOp::Use(mirror)),
        ],
        11 => once(owner, MirrorOp::Leave(mirror)),
        12 => once(
            owner,
            [MirrorOp::Renew, MirrorOp::Audit, MirrorOp::Use(mirror)][rng.below(3) as usize],
        ),
        13 => {
            let honest = (3_000, mirror, MirrorOp::Forge(false));
            vec![(0, mirror, MirrorOp::Forge(true)), (100, owner, MirrorOp::Renew), honest]
        }
        // The node being asked is not a mirror.
        14 => once(owner, MirrorOp::Use(stranger)),
        _ => once(mirror, MirrorOp::Join(owner)),
    }
}

/// Returns a plan with one store and one owner more than the limit.
fn many_owners(rng: &mut Rng) -> (Mirrors, Plan<MirrorOp>) {
    let owners = MAX_OWNERS + 1;
    let mut system = Mirrors::new(1, owners, owners as u64 + 1, 2);
    system.shares = (2..=owners).map(|owner| (owner, 1)).collect();
    let mut plan = calm(12).op(SimTime::ms(300), 1, MirrorOp::Write(2));
    for owner in system.owners() {
        plan = plan.op(SimTime::ms(500 + rng.below(3_000)), owner, MirrorOp::Use(0));
    }
    (system, plan)
}
