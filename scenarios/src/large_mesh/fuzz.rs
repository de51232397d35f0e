//! Gives the overlay and provider state machines [random](crate::random_input) neighbours that send
//! any message in any order. This reaches states that no simulated mesh does: at every limit, and
//! after hours. No input may cause a panic or break a machine's invariants.

mod overlay;
mod providers;

use quorate_sim::{HostCx, Plan, SimTime};
use serde::{Deserialize, Serialize};

use super::{Crowd, Op};
use crate::random_input::RandomInput;

pub(super) use overlay::MARKS as LINKS;
pub(super) use providers::MARKS as WARES;

/// The state machine to fuzz, with the seed of its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Alone {
    /// The overlay, which chooses neighbours.
    Overlay(u64),
    /// The provider state machine, which tracks the nodes that have each blob.
    Providers(u64),
}

impl Alone {
    pub(super) fn run(self, cx: &HostCx<'_, Crowd>) {
        let (Alone::Overlay(seed) | Alone::Providers(seed)) = self;
        let mut draws = RandomInput::new(seed);
        match self {
            Alone::Overlay(_) => overlay::run(&mut draws),
            Alone::Providers(_) => providers::run(&mut draws),
        }
        draws.marks.iter().for_each(|mark| cx.mark(mark));
    }

    fn planned(self) -> (Crowd, Plan<Op>) {
        (Crowd::new(1, 0), Plan::calm(SimTime::ms(200)).op(SimTime::ms(100), 0, Op::Alone(self)))
    }
}

pub(super) fn overlay_alone(seed: u64) -> (Crowd, Plan<Op>) {
    Alone::Overlay(seed).planned()
}

pub(super) fn providers_alone(seed: u64) -> (Crowd, Plan<Op>) {
    Alone::Providers(seed).planned()
}
