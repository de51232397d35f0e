//! One end of a connection alone, and one upload limit, with [drawn](crate::alone::drawn) input: whatever a host may do with a
//! stream at any moment, and whatever the other end may say. Each step is held against a model.

mod ends;
mod turns;

use quorate_core::mux::Class;
use quorate_sim::{HostCx, Plan, SimTime, Span};

use super::{Speech, Streams};
use crate::alone::drawn::Draws;

pub(super) const MARKS: &[&str] = quorate_sim::joined![ends::MARKS, turns::MARKS];

pub(super) fn run(cx: &mut HostCx<'_, Streams>) {
    let mut draws = Draws::new(cx.rng().next_u64());
    ends::run(&mut draws);
    let mut further = Draws::new(cx.rng().next_u64());
    turns::run(&mut further);
    draws.marks.union(&further.marks).for_each(|mark| cx.mark(mark));
}

pub(super) fn streams_alone(_: u64) -> (Streams, Plan<Speech>) {
    let system = Streams::new(Span::only(1_000), 250, u64::MAX);
    let plan = system.plan(SimTime::ms(200)).op(SimTime::ms(100), 0, Speech::Alone);
    (system, plan)
}

/// Of the classes that wait, that goes next which has had least by its weight; what one did not use while it was quiet is
/// not owed to it.
#[derive(Debug, Default)]
struct Shares {
    had: [u64; 3],
    /// That of the class which went last, before it did.
    level: u64,
}

impl Shares {
    fn wakes(&mut self, class: Class) {
        self.had[class as usize] = self.level.max(self.had[class as usize]);
    }

    fn next(&self, waits: impl Fn(&Class) -> bool) -> Option<Class> {
        Class::ALL.into_iter().filter(waits).min_by_key(|class| self.had[*class as usize])
    }

    fn went(&mut self, class: Class, bytes: u64) {
        self.level = self.had[class as usize];
        self.had[class as usize] += bytes * [1, 4, 16][class as usize];
    }
}
