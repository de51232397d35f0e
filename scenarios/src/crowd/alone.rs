//! Overlay, spread and providers, each alone among [drawn](super::drawn) neighbours that say anything in any order.
//!
//! A crowd shows that the rules lead somewhere; here each step has to keep them, also where no crowd of a test gets: at every
//! limit, and after hours. What a machine does, shows and waits for is what its model does. Where chance decides, the model
//! says what may come of it.

mod links;
mod news;
mod wares;

use quorate_sim::{HostCx, Plan, SimTime};
use serde::{Deserialize, Serialize};

use super::{Crowd, Op};
use crate::alone::drawn::Draws;

pub(super) use links::MARKS as LINKS;
pub(super) use news::MARKS as NEWS;
pub(super) use wares::MARKS as WARES;

/// Which machine, and the seed of its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Alone {
    /// Whom it is linked to.
    Overlay(u64),
    /// Whom it tells what.
    Spread(u64),
    /// Who has what.
    Providers(u64),
}

impl Alone {
    pub(super) fn run(self, cx: &HostCx<'_, Crowd>) {
        let (Alone::Overlay(seed) | Alone::Spread(seed) | Alone::Providers(seed)) = self;
        let mut draws = Draws::new(seed);
        match self {
            Alone::Overlay(_) => links::run(&mut draws),
            Alone::Spread(_) => news::run(&mut draws),
            Alone::Providers(_) => wares::run(&mut draws),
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

pub(super) fn spread_alone(seed: u64) -> (Crowd, Plan<Op>) {
    Alone::Spread(seed).planned()
}

pub(super) fn providers_alone(seed: u64) -> (Crowd, Plan<Op>) {
    Alone::Providers(seed).planned()
}
