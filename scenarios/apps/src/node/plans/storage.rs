//! Faults of the disks under the databases, on top of those of the other scenarios.

use quorate_sim::{Action, Fault, Plan, Rng, SimTime, System, ms, secs};

use super::{SET_UP, draw_with};
use crate::node::disk::Medium;
use crate::node::disk::pages::PAGES;
use crate::node::system::{Damage, Deployment, Op};

/// Maximum number of incidents of each kind in a run.
const MAX_INCIDENTS: u64 = 4;
/// One seed in this many has interrupted repairs instead.
const REPAIRS_EVERY: u64 = 8;
/// One seed in this many has a takeover by a damaged replica instead.
const TAKEOVERS_EVERY: u64 = 16;

/// Returns an ordinary disk, or one that lags.
pub(super) fn medium(seed: u64) -> Medium {
    let rng = &mut Rng::stream(seed, "medium", 0);
    Medium { lags: rng.one_in(3), ..Medium::default() }
}

pub(super) fn node_storage(seed: u64) -> (Deployment, Plan<Op>) {
    let layouts: &[&[usize]] = &[&[3], &[3], &[3], &[3], &[3], &[3, 1]];
    let drawn = draw_with(seed, layouts, SimTime::secs(30), |it| {
        it.scrubs = true;
        it.medium = medium(seed);
    });
    with_damage(seed, drawn)
}

pub(super) fn node_media(seed: u64) -> (Deployment, Plan<Op>) {
    let drawn = draw_with(seed, &[&[3], &[3], &[3, 1]], SimTime::secs(30), |it| {
        it.scrubs = true;
        it.medium = Medium { is_large: seed % 3 != 2, has_bad_sectors: seed % 3 != 1, ..it.medium };
    });
    with_damage(seed, drawn)
}

/// An error destroys nothing, so every promise holds even if all nodes have errors at once.
pub(super) fn node_io_errors(seed: u64) -> (Deployment, Plan<Op>) {
    let (system, mut plan) =
        draw_with(seed, &[&[3], &[3], &[3, 1], &[1, 1]], SimTime::secs(30), |it| {
            it.medium = medium(seed);
        });
    let rng = &mut Rng::stream(seed, "I/O errors", 0);
    let incidents: Vec<SimTime> = plan.script.iter().map(|(at, _)| *at).collect();
    for _ in 0..4 << rng.below(4) {
        let anytime = SET_UP.after_us(rng.below(plan.active.0 - SET_UP.0));
        let at = rng.pick(&incidents).filter(|at| **at < plan.active && rng.one_in(2));
        let errors = Op::FailIo { skipped: rng.below(24) as u8, count: rng.any(&[1, 1, 1, 2, 20]) };
        plan = plan.op(*at.unwrap_or(&anytime), rng.below(system.nodes() as u64) as usize, errors);
    }
    let end = plan.active;
    for (node, skipped) in (0..system.nodes()).flat_map(|node| [(node, 0), (node, 1)]) {
        plan = plan.op(end, node, Op::FailIo { skipped, count: 0 });
    }
    (system, plan)
}

fn with_damage(seed: u64, (system, mut plan): (Deployment, Plan<Op>)) -> (Deployment, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "whole nodes' storage", 0);
    // The program first runs on node 0.
    let victim = rng.below(6).saturating_sub(3) as usize;
    if seed % REPAIRS_EVERY == REPAIRS_EVERY - 1 {
        return (system, interrupt_repairs(plan, victim, rng));
    }
    if seed % TAKEOVERS_EVERY == TAKEOVERS_EVERY - 2 {
        return (system, damage_the_successor(plan, rng));
    }
    if seed % TAKEOVERS_EVERY == TAKEOVERS_EVERY - 3 {
        return (system, revert_the_successor(plan, rng));
    }
    let span_us = plan.active.0 - SET_UP.0 - secs(5);
    for _ in 0..rng.below(MAX_INCIDENTS) {
        plan = plan.op(SET_UP.after_us(rng.below(span_us) / 2), victim, Op::WriteByHand);
    }
    for _ in 0..=rng.below(MAX_INCIDENTS) {
        let at = SET_UP.after_us(rng.below(span_us));
        let damage = [
            Damage::Corrupt(rng.below(PAGES as u64) as usize),
            Damage::Corrupt(PAGES - 1),
            Damage::OlderCopy,
            Damage::PreviousCopy,
            Damage::Log,
            Damage::OlderLog,
            Damage::OlderDirectory,
            Damage::StateFile(rng.below(16) as usize),
            Damage::Hang(1 + rng.below(30_000)),
            Damage::Hang(u64::MAX),
        ];
        let damage = *rng.pick(&damage).expect("not empty");
        if rng.below(2) == 0 || damage == Damage::OlderDirectory {
            let crash = Fault::crash(victim).lasting(ms(1) + rng.below(secs(3)));
            plan.script.push((at, Action::Fault(crash)));
        }
        plan = plan.op(at.after_us(1), victim, Op::Damage(0, damage));
    }
    (system, plan)
}

/// The database is deleted again and again, and the power fails while it is copied back.
fn interrupt_repairs(mut plan: Plan<Op>, victim: usize, rng: &mut Rng) -> Plan<Op> {
    for round in 0..MAX_INCIDENTS {
        let at = SET_UP.after_us(round * secs(6));
        let crash = Fault::crash(victim).lasting(ms(1));
        plan.script.push((at.after_us(secs(4)), Action::Fault(crash)));
        plan = plan.op(at, victim, Op::Damage(0, Damage::Delete));
        plan = plan.op(at.after_us(rng.below(secs(3))), victim, Op::FailPower);
    }
    plan
}

/// The primary fails while its only in-sync standby is damaged, before a scrub can notice.
fn damage_the_successor(plan: Plan<Op>, rng: &mut Rng) -> Plan<Op> {
    let successor = 1 + rng.below(2) as usize;
    let at = SET_UP.after_us(secs(4));
    plan.fault(SET_UP, Fault::crash(3 - successor).lasting(secs(4)))
        .fault(at, Fault::crash(0).lasting(secs(15)))
        .op(at.after_us(rng.below(secs(2))), successor, Op::Damage(0, Damage::Corrupt(PAGES - 1)))
}

/// The primary and its only in-sync standby fail together, and the standby returns from a snapshot.
fn revert_the_successor(plan: Plan<Op>, rng: &mut Rng) -> Plan<Op> {
    let successor = 1 + rng.below(2) as usize;
    let at = SET_UP.after_us(secs(4) + rng.below(secs(6)));
    plan.fault(SET_UP, Fault::crash(3 - successor).lasting(at.0 - SET_UP.0))
        .fault(at, Fault::crash(0).lasting(secs(15)))
        .fault(at, Fault::crash(successor).lasting(ms(100)))
        .op(at.after_us(1), successor, Op::Damage(0, Damage::OlderDirectory))
}
