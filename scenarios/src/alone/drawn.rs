//! Input for a machine that is driven alone: thousands of steps in a few milliseconds, in any order that a host or a peer could
//! give them.
//!
//! Even chances would keep every table half full and let no long timer run out. So what is likely, and how fast time passes,
//! is drawn anew every few hundred steps.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time, WallTime};
use quorate_sim::Rng;

/// What chance decides does not come out the same way so often in a row.
const STREAK_MAX: u32 = 80;

/// Chance, a clock, and what was reached.
#[derive(Debug)]
pub(crate) struct Draws {
    pub(crate) rng: Rng,
    pub(crate) now: Time,
    pub(crate) marks: BTreeSet<&'static str>,
    /// For so many further steps: how likely each kind of input is, the longest pause, and how many steps of a hundred wait
    /// for the machine's timer.
    steps: usize,
    weights: Vec<usize>,
    pause_ms: u64,
    waits: usize,
    streaks: BTreeMap<&'static str, u32>,
}

impl Draws {
    pub(crate) fn new(seed: u64) -> Draws {
        Draws {
            rng: Rng::new(seed),
            now: Time(1_000_000),
            marks: BTreeSet::new(),
            steps: 0,
            weights: Vec::new(),
            pause_ms: 1,
            waits: 0,
            streaks: BTreeMap::new(),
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

    /// The limit, or one more or less.
    pub(crate) fn around(&mut self, limit: usize) -> usize {
        (limit + self.below(3)).saturating_sub(1)
    }

    /// The kind of the next input; each comes with how likely it is in the long run.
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
        kinds[self.weights.iter().position(is_it).expect("it is below their sum")].0
    }

    /// Lets time pass: whether the next step is the timer's. Now and then a host is late.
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

    /// Of the next step.
    pub(crate) fn cx(&mut self, me: NodeId) -> Cx {
        Cx { me, now: self.now, wall: WallTime(self.now.0 / 1_000), entropy: self.rng.next_u64() }
    }

    pub(crate) fn mark(&mut self, name: &'static str, is_reached: bool) {
        self.marks.extend(is_reached.then_some(name));
    }

    /// Something has happened, or not, that chance should bring about two times of three at most.
    pub(crate) fn by_chance(&mut self, what: &'static str, has_happened: bool) {
        let streak = self.streaks.entry(what).or_default();
        *streak = if has_happened { *streak + 1 } else { 0 };
        assert!(*streak < STREAK_MAX, "it is always so that {what}");
    }
}

/// Names whose order, and whose bits, have nothing to do with their numbers.
pub(crate) fn name(number: usize) -> NodeId {
    let word = (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    NodeId(std::array::from_fn(|at| if at < 24 { word[at % 8] } else { 0 }))
}

/// What a machine has done in a step, and a model has not accounted for yet.
pub(crate) struct Done<M: Machine> {
    pub(crate) sent: Vec<(NodeId, M::Message)>,
    pub(crate) told: Vec<M::Event>,
}

impl<M: Machine<Message: Debug + PartialEq, Event: Debug + PartialEq>> Done<M> {
    pub(crate) fn by(machine: &mut M, cx: Cx, input: Input<M>) -> Done<M> {
        let (mut done, is_tick) =
            (Done { sent: Vec::new(), told: Vec::new() }, matches!(input, Input::Tick));
        machine.handle(cx, input, &mut done);
        machine.check();
        let rests = machine.deadline().is_none_or(|at| at > cx.now);
        assert!(rests || !is_tick, "its timer fires for ever");
        done
    }

    #[track_caller]
    pub(crate) fn sends(&mut self, to: NodeId, message: &M::Message) {
        let at = self.sent.iter().position(|it| it.0 == to && it.1 == *message);
        let Some(at) = at else { panic!("{to:?} is not sent {message:?}, but {:?}", self.sent) };
        self.sent.remove(at);
    }

    #[track_caller]
    pub(crate) fn tells(&mut self, event: &M::Event) {
        let at = self.told.iter().position(|it| it == event);
        let Some(at) = at else { panic!("its host is not told {event:?}, but {:?}", self.told) };
        self.told.remove(at);
    }

    pub(crate) fn is_all(&self) {
        assert!(self.sent.is_empty(), "it need not send {:?}", self.sent);
        assert!(self.told.is_empty(), "it need not tell {:?}", self.told);
    }
}

impl<M: Machine> Effects<M> for Done<M> {
    fn persist(&mut self, _: M::Record) {}

    fn send(&mut self, to: NodeId, message: M::Message) {
        self.sent.push((to, message));
    }

    fn send_now(&mut self, to: NodeId, message: M::Message) {
        self.sent.push((to, message));
    }

    fn emit(&mut self, event: M::Event) {
        self.told.push(event);
    }

    fn emit_now(&mut self, event: M::Event) {
        self.told.push(event);
    }
}
