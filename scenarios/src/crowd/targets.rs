//! Thousands of nodes in five regions, and the [phases](Phase) in which their figures are taken.

use quorate_sim::{Fault, Plan, Rng, SimTime, secs};

use super::plans::{UNNOTICED_US, at, quiet, regions, writes};
use super::{Crowd, Offer, Op};

/// What the thousands go through, in this order. Figures are counted anew for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Three begin to write often, and others write once.
    Mixed,
    /// Those three write on.
    Busy,
    /// They flood the mesh, for comparison.
    Flood,
    /// Others write once.
    Once,
    /// The three write 500 entries a second together.
    Burst,
    /// As at first, and one of a hundred messages is lost. Nobody syncs.
    Lossy,
    /// The same with one of twenty.
    VeryLossy,
    /// A tenth dies, all in one region, which is noticed after up to 10 s, and one of the three writes. It ends 2 s after that.
    Deaths,
}

impl Phase {
    /// When its figures are whole, just before the next begins.
    #[must_use]
    pub fn ends(self) -> SimTime {
        let seconds = [169, 179, 183, 193, 197, 217, 239, 253];
        at(seconds[self as usize])
    }

    /// When its first entry is written, in milliseconds.
    fn begins_ms(self) -> u64 {
        1_000 * [123, 170, 180, 184, 194, 198, 218, 241][self as usize]
    }
}

/// Who write often, each in another region.
const BUSY: [usize; 3] = [0, 2, 4];

/// `nodes` in five regions: they find each other, and go through all phases.
#[must_use]
pub fn thousands(nodes: usize, seed: u64) -> (Crowd, Plan<Op>) {
    let mut rng = Rng::stream(seed, "thousands", 0);
    let mut plan = quiet(at(255));
    (plan.regions, plan.steps_max) = (Some(regions(nodes)), u64::MAX);
    plan.swarm.network.notice_after_us = UNNOTICED_US;
    plan = writes(plan, &mut rng, nodes, (110, 120), 5);
    let mut ops: Vec<(u64, usize, Op)> = Vec::new();
    let mut anybody = || BUSY[2] + 1 + rng.below((nodes - BUSY[2] - 1) as u64) as usize;
    for (phase, count, every_ms) in [
        (Phase::Mixed, 30, 1_500),
        (Phase::Busy, 9, 1_000),
        (Phase::Flood, 3, 1_000),
        (Phase::Once, 9, 1_000),
        (Phase::Burst, 300, 2),
        (Phase::Lossy, 30, 400),
        (Phase::VeryLossy, 30, 400),
        (Phase::Deaths, 1, 0),
    ] {
        let begins_ms = phase.begins_ms();
        ops.push((begins_ms - 500, 0, Op::Count));
        for n in 0..count {
            let (when, busy) = (begins_ms + 10 + n as u64 * every_ms, BUSY[n % BUSY.len()]);
            let (author, op) = match phase {
                Phase::Flood => (busy, Op::Flood),
                Phase::Busy | Phase::Burst | Phase::Deaths => (busy, Op::Write),
                Phase::Mixed | Phase::Lossy | Phase::VeryLossy if n % 2 == 0 => (busy, Op::Write),
                _ => (anybody(), Op::Write),
            };
            ops.push((when, author, op));
        }
    }
    for (phase, per_mille) in [(Phase::Lossy, 10), (Phase::VeryLossy, 50), (Phase::Deaths, 0)] {
        ops.extend((0..nodes).map(|node| (phase.begins_ms() - 900, node, Op::Lose(per_mille))));
    }
    let deaths_ms = Phase::Deaths.begins_ms();
    for node in (7..nodes).step_by(10) {
        plan = plan.fault(SimTime::ms(deaths_ms), Fault::crash(node).lasting(secs(100)));
    }
    // A look-up asks nobody: all know within a second, though a tenth has just died.
    ops.push((deaths_ms + 1_000, 1, Op::Offer(Offer::Put(1))));
    ops.push((deaths_ms + 2_000, 1, Op::Offer(Offer::Known)));
    let plan =
        ops.into_iter().fold(plan, |plan, (when, node, op)| plan.op(SimTime::ms(when), node, op));
    // Real nodes take a few hundred links each, and everybody comes at once.
    (Crowd { announces: true, ..Crowd::new(nodes, 3.max(nodes / 80)) }, plan)
}
