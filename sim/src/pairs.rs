//! Pairwise fault testing: every fault and move with every other, in both orders, with and without
//! a restart in between.
//!
//! A swarm combines faults by chance, and a script has only the combinations that its author
//! thought of. Most failures of real systems need no more than two or three events (Yuan et al.,
//! "Simple Testing Can Prevent Most Critical Failures", 2014), so this module enumerates all pairs.
//! The items that are paired are the fault kinds of the plan's swarm and the system's own
//! [`Move`]s, such as Byzantine messages and operator actions. Each seed selects one ordered pair
//! and whether a restart separates the two, and any [`seeds`] consecutive seeds cover every case.
//! Nodes, times and magnitudes are random, so each round differs.
//!
//! Unlike a covering array, this does not pack many pairs into one run. A run with only two items
//! needs little shrinking, and neither masks the other.
//!
//! A planned fault may have no effect, such as a crash of a node that is already down. The
//! [`Table`] therefore records the pairs that actually occurred, and works with any scenario.

mod table;

use crate::draw::FaultGenerator;
use crate::schedule::{Action, Fault};
use crate::swarm::Timed;
use crate::{Plan, Rng, SimTime, System, ms};
pub use table::{NEAR_US, Table, Ways};

/// A system-specific action that can be paired with faults. It schedules operations or faults, and
/// may adjust the system's expectations.
pub type Move<S> = fn(&mut S, &mut Turn<'_, <S as System>::Op>);

/// The context of a [`Move`]: its time and node, and the script to which it adds actions.
#[derive(Debug)]
pub struct Turn<'a, O> {
    /// The time at which the move begins.
    pub at: SimTime,
    /// The node that the move targets. In about half of the seeds, both items of a pair get the
    /// same node. A move that targets a different node must set this field, because it selects the
    /// node to restart.
    pub node: usize,
    /// Random stream for the move's other choices.
    pub rng: &'a mut Rng,
    script: &'a mut Vec<(SimTime, Action<O>)>,
}

impl<O> Turn<'_, O> {
    /// Schedules an operation on `node`, `after_us` microseconds after the move begins.
    pub fn op(&mut self, after_us: u64, node: usize, op: O) {
        self.script.push((self.at.after_us(after_us), Action::Op { node, op }));
    }

    /// Schedules a fault, `after_us` microseconds after the move begins.
    pub fn fault(&mut self, after_us: u64, fault: Fault) {
        self.script.push((self.at.after_us(after_us), Action::Fault(fault)));
    }
}

/// Maximum gap between the two items of a pair, in milliseconds. A restart between them adds its
/// downtime and a second gap, each with the same limit.
const GAP_MS: u64 = 3_000;
/// A prime multiplier that makes consecutive seeds select unrelated pairs.
const STRIDE: u64 = 1_000_003;
/// Maximum number of attempts to generate a fault that affects the turn's node.
const DRAWS: usize = 8;

/// Returns the number of consecutive seeds that cover every pair of `things` items.
#[must_use]
pub const fn seeds(things: usize) -> u64 {
    2 * (things * things) as u64
}

/// Returns `plan` with its swarm's timed faults replaced by the pair that `seed` selects, starting
/// at `at`.
///
/// Faults that destroy durable data are excluded. Only the system knows which data may be lost, so
/// it should provide them as moves.
///
/// # Panics
/// If there are no faults and no moves to pair.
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
    let (first, second, restarts) = pair_for_seed(seed, kinds.len() + moves.len());
    let rng = &mut Rng::stream(seed, "pair", 0);
    let (mut at, mut node) = (at, rng.below(nodes as u64) as usize);
    let mut script = core::mem::take(&mut plan.script);
    for (thing, is_first) in [(first, true), (second, false)] {
        let turn = &mut Turn { at, node, rng, script: &mut script };
        match thing.checked_sub(kinds.len()) {
            Some(index) => moves[index](system, turn),
            None => schedule_fault(kinds[thing], &plan, nodes, turn),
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

/// Returns the first item and the second item that `seed` selects, and whether a restart separates
/// them.
fn pair_for_seed(seed: u64, things: usize) -> (usize, usize, bool) {
    assert!(
        things > 0,
        "there is nothing to pair: the plan has no faults and the system has no moves"
    );
    let all = seeds(things);
    let pair = (seed % all * STRIDE % all) as usize;
    (pair % things, pair / things % things, pair >= things * things)
}

/// Samples a gap in microseconds on a roughly logarithmic scale, so that short gaps are common.
fn gap_us(rng: &mut Rng) -> u64 {
    1 + (rng.below(ms(GAP_MS)) >> (2 * rng.below(4)))
}

/// Schedules one fault of the given kind, preferably one that affects the turn's node.
fn schedule_fault<O>(timed: Timed, plan: &Plan<O>, nodes: usize, turn: &mut Turn<'_, O>) {
    let (drift_ppm, jump_us) = (plan.swarm.drift_ppm, plan.swarm.jump_us);
    let (regions, mut faults) = (plan.regions.as_ref(), Vec::new());
    for _ in 0..DRAWS {
        let (lasts, rng) = (turn.rng.within(timed.lasts_us), &mut *turn.rng);
        faults.clear();
        let mut draw =
            FaultGenerator { drift_ppm, jump_us, rng, nodes, regions, at: 0, lasts, gap: 1 };
        draw.fault(timed.kind, None, &mut faults);
        if faults.iter().any(|(_, fault)| fault.nodes().contains(&turn.node)) {
            break;
        }
    }
    faults.into_iter().for_each(|(after, fault)| turn.fault(after.0, fault));
}

#[cfg(test)]
mod tests {

    use quorate_machine::sorted::SortedSet;

    use super::*;

    #[test]
    fn any_round_of_seeds_names_every_pair_once() {
        for (things, from) in [(1, 0), (7, 3), (64, u64::MAX - 10_000)] {
            let round = from..from + seeds(things);
            let pairs: SortedSet<_> = round.map(|seed| pair_for_seed(seed, things)).collect();
            assert_eq!(pairs.len() as u64, seeds(things));
            assert!(pairs.iter().all(|(first, second, _)| *first < things && *second < things));
        }
    }
}
