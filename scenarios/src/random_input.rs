//! Random input for a state machine that runs in isolation: thousands of steps in a few
//! milliseconds, in any order that a host or peer could produce.
//!
//! Uniform probabilities would leave every table half full and never let a long timer expire. So
//! the weights and the pace of time are resampled every few hundred steps.

use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_sim::Rng;

/// A random generator, a clock and the coverage marks reached.
#[derive(Debug)]
pub(crate) struct RandomInput {
    pub(crate) rng: Rng,
    pub(crate) now: Time,
    pub(crate) marks: SortedSet<&'static str>,
    /// Steps until the next resampling of the following fields: the weight of each kind of input,
    /// the longest pause, and the percentage of steps that wait for the machine's timer.
    steps: usize,
    weights: Vec<usize>,
    pause_ms: u64,
    waits: usize,
}

impl RandomInput {
    pub(crate) fn new(seed: u64) -> RandomInput {
        RandomInput {
            rng: Rng::new(seed),
            now: Time(1_000_000),
            marks: SortedSet::new(),
            steps: 0,
            weights: Vec::new(),
            pause_ms: 1,
            waits: 0,
        }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.rng.below(end as u64) as usize
    }

    pub(crate) fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub(crate) fn of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    pub(crate) fn among<T: Copy>(&mut self, all: impl Iterator<Item = T>) -> Option<T> {
        self.rng.pick(&all.collect::<Vec<T>>()).copied()
    }

    /// Returns `limit`, or one more or less.
    pub(crate) fn around(&mut self, limit: usize) -> usize {
        (limit + self.below(3)).saturating_sub(1)
    }

    /// Picks the kind of the next input. `kinds` gives each kind's long-run weight.
    pub(crate) fn kind<K: Copy>(&mut self, kinds: &[(K, usize)]) -> K {
        if self.steps == 0 {
            self.steps = 20 + self.below(300);
            self.weights = kinds.iter().map(|(_, it)| it * self.of(&[0, 1, 1, 1, 8])).collect();
            self.weights[0] += 1;
            self.pause_ms = self.of(&[1, 3, 3, 30, 30, 300, 300, 3_000, 60_000]);
            self.waits = self.of(&[0, 0, 0, 3, 3, 20, 70]);
        }
        self.steps -= 1;
        let mut left = self.below(self.weights.iter().sum());
        let is_it = |weight: &usize| left.checked_sub(*weight).map(|rest| left = rest).is_none();
        kinds[self
            .weights
            .iter()
            .position(is_it)
            .expect("the sample is below the sum of the weights")]
        .0
    }

    /// Advances the clock and returns whether the next step is a timer tick. Occasionally the host
    /// is late.
    pub(crate) fn is_due(&mut self, deadline: Option<Time>) -> bool {
        let pause_ms = self.rng.below(2) * self.rng.below(self.pause_ms);
        let (then, waits) = (self.now.after_ms(pause_ms), self.below(100) < self.waits);
        let due = deadline.filter(|at| waits || *at <= then);
        if self.one_in(16) {
            self.now = then;
            return deadline.is_some_and(|at| at <= then) && self.one_in(2);
        }
        self.now = due.map_or(then, |at| at.max(self.now));
        due.is_some()
    }

    /// Returns the context for the next step.
    pub(crate) fn cx(&mut self, me: NodeId) -> Cx {
        Cx { me, now: self.now, wall: WallTime(self.now.0 / 1_000), entropy: self.rng.next_u64() }
    }

    pub(crate) fn mark(&mut self, name: &'static str, is_reached: bool) {
        self.marks.extend(is_reached.then_some(name));
    }
}

/// Returns a node id whose order and bits are unrelated to `number`.
pub(crate) fn name(number: usize) -> NodeId {
    let word = (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    NodeId(std::array::from_fn(|at| if at < 24 { word[at % 8] } else { 0 }))
}

/// Runs one step of `machine`, and checks its invariants.
pub(crate) fn checked_step<M: Machine>(machine: &mut M, cx: Cx, input: Input<M>) -> Recorded<M> {
    let is_tick = matches!(input, Input::Tick);
    let output = Recorded::step(machine, cx, input);
    machine.check();
    assert!(
        !is_tick || machine.deadline().is_none_or(|at| at > cx.now),
        "a tick must move the deadline into the future: the timer would fire forever"
    );
    output
}
