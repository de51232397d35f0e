//! Every fault and every move with every other: in both orders, and with a restart between.
//!
//! A swarm leaves it to chance which faults meet, and a script has those that its author thought of. Most failures of
//! real systems need no more than two or three events (Yuan et al., "Simple Testing Can Prevent Most Critical Failures",
//! 2014), so here they are counted through, as in pairwise testing. The things to pair are the kinds of fault that the
//! plan's swarm has, and the system's own [`Move`]s: what liars say and what operators do. A seed names one ordered pair
//! and whether a restart lies between; [`seeds`] of them in a row name every one. Nodes, times and sizes are drawn, so the
//! next round is another.
//!
//! We depart from covering arrays, which pack many pairs into one run: a run with two things in it has little to shrink,
//! and neither hides the other.
//!
//! What was planned may not strike, as a crash of a node that is down does not. So the [`Table`] is of what happened, and
//! can be had of any scenario.

mod table;

use crate::draw::Draw;
use crate::schedule::{Action, Fault};
use crate::swarm::Timed;
use crate::{Plan, Rng, SimTime, System, ms};
pub use table::{NEAR_US, Table, Ways};

/// Something that is done to a system at some time. It may change what the system expects.
pub type Move<S> = fn(&mut S, &mut Turn<'_, <S as System>::Op>);

/// When and where a [`Move`] is made.
#[derive(Debug)]
pub struct Turn<'a, O> {
    /// When it begins.
    pub at: SimTime,
    /// The node that it is about. In half of all seeds both turns have the same. A move that is about another one says so
    /// here, for that is the node to restart.
    pub node: usize,
    /// For whatever else it draws.
    pub rng: &'a mut Rng,
    script: &'a mut Vec<(SimTime, Action<O>)>,
}

impl<O> Turn<'_, O> {
    /// An operation at a node, so long after the turn begins.
    pub fn op(&mut self, after_us: u64, node: usize, op: O) {
        self.script.push((self.at.after_us(after_us), Action::Op { node, op }));
    }

    /// A fault, so long after the turn begins.
    pub fn fault(&mut self, after_us: u64, fault: Fault) {
        self.script.push((self.at.after_us(after_us), Action::Fault(fault)));
    }
}

/// The second of a pair begins at most so long after the first, and a restart between them takes as long again.
const GAP_MS: u64 = 3_000;
/// A prime: seeds that follow each other name pairs that have little in common.
const STRIDE: u64 = 1_000_003;
/// A fault is drawn so often at most until it is about the turn's node.
const DRAWS: usize = 8;

/// How many seeds in a row name every pair of so many things.
#[must_use]
pub const fn seeds(things: usize) -> u64 {
    2 * (things * things) as u64
}

/// `plan` with the pair that `seed` names in the place of the faults that its swarm draws at times, from `at` on.
///
/// Faults that take durable data are left out: whose may be lost a system knows best, in moves of its own.
///
/// # Panics
/// If there is nothing to pair.
#[must_use]
pub fn paired<S: System>(
    seed: u64,
    system: &mut S,
    mut plan: Plan<S::Op>,
    moves: &[Move<S>],
    at: SimTime,
) -> Plan<S::Op> {
    let nodes = system.nodes();
    let mut kinds = core::mem::take(&mut plan.swarm.timed);
    kinds.retain(|timed| timed.kind.fits(nodes, plan.regions.is_some()) && !timed.kind.destroys());
    let (first, second, restarts) = named(seed, kinds.len() + moves.len());
    let rng = &mut Rng::stream(seed, "pair", 0);
    let (mut at, mut node) = (at, rng.below(nodes as u64) as usize);
    let mut script = core::mem::take(&mut plan.script);
    for (thing, is_first) in [(first, true), (second, false)] {
        let turn = &mut Turn { at, node, rng, script: &mut script };
        match thing.checked_sub(kinds.len()) {
            Some(index) => moves[index](system, turn),
            None => strike(kinds[thing], &plan, nodes, turn),
        }
        node = turn.node;
        at = at.after_us(gap_us(rng));
        if is_first && restarts {
            let down_us = gap_us(rng);
            script.push((at, Action::Fault(Fault::crash(node).lasting(down_us))));
            at = at.after_us(down_us + gap_us(rng));
        }
        if rng.below(2) == 0 {
            node = rng.below(nodes as u64) as usize;
        }
    }
    Plan { script, ..plan }
}

/// Which comes first, which second, and whether a restart lies between.
fn named(seed: u64, things: usize) -> (usize, usize, bool) {
    assert!(things > 0, "a plan without faults and a system without moves have no pairs");
    let all = seeds(things);
    let pair = (seed % all * STRIDE % all) as usize;
    (pair % things, pair / things % things, pair >= things * things)
}

/// Short ones are as likely as long ones.
fn gap_us(rng: &mut Rng) -> u64 {
    1 + (rng.below(ms(GAP_MS)) >> (2 * rng.below(4)))
}

/// One fault of a kind, if it can be about the turn's node.
fn strike<O>(timed: Timed, plan: &Plan<O>, nodes: usize, turn: &mut Turn<'_, O>) {
    let (drift_ppm, jump_us) = (plan.swarm.drift_ppm, plan.swarm.jump_us);
    let (regions, mut faults) = (plan.regions.as_ref(), Vec::new());
    for _ in 0..DRAWS {
        let (lasts, rng) = (turn.rng.within(timed.lasts_us), &mut *turn.rng);
        faults.clear();
        let mut draw = Draw { drift_ppm, jump_us, rng, nodes, regions, at: 0, lasts, gap: 1 };
        draw.fault(timed.kind, None, &mut faults);
        if faults.iter().any(|(_, fault)| fault.nodes().contains(&turn.node)) {
            break;
        }
    }
    faults.into_iter().for_each(|(after, fault)| turn.fault(after.0, fault));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn any_round_of_seeds_names_every_pair_once() {
        for (things, from) in [(1, 0), (7, 3), (64, u64::MAX - 10_000)] {
            let round = from..from + seeds(things);
            let pairs: BTreeSet<_> = round.map(|seed| named(seed, things)).collect();
            assert_eq!(pairs.len() as u64, seeds(things));
            assert!(pairs.iter().all(|(first, second, _)| *first < things && *second < things));
        }
    }
}
