//! The environment of every bench: a manually advanced clock, so that limits can be hit to the
//! microsecond; a random generator; and coverage marks.

use quorate_core::identity::{Claim, Identity, Signature};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_sim::Rng;

/// Wall-clock time at which the monotonic clock is zero.
const EPOCH_MS: u64 = 1_800_000_000_000;
/// The bytes that represent every valid signature.
const SIGNED: [u8; 64] = [1; 64];

/// The environment of a state machine under test.
#[derive(Clone, Debug)]
pub(super) struct BenchEnv {
    pub(super) now: Time,
    pub(super) rng: Rng,
    /// The coverage marks that the current operation has reached.
    pub(super) marks: SortedSet<&'static str>,
}

impl BenchEnv {
    pub(super) fn new(seed: u64) -> BenchEnv {
        let rng = Rng::stream(seed, "desk", 0);
        BenchEnv { now: Time::ZERO.after_ms(1_000_000), rng, marks: SortedSet::new() }
    }

    pub(super) fn wall(&self) -> WallTime {
        WallTime(EPOCH_MS + self.now.0 / 1_000)
    }

    /// Runs one step of `machine` as node `me`.
    pub(super) fn step<M: Machine>(
        &mut self,
        me: NodeId,
        machine: &mut M,
        input: Input<M>,
    ) -> Recorded<M> {
        let cx = Cx { me, now: self.now, wall: self.wall(), entropy: self.rng.next_u64() };
        let ticks = matches!(input, Input::Tick);
        let effects = Recorded::step(machine, cx, input);
        assert!(
            !ticks || machine.deadline().is_none_or(|at| at > cx.now),
            "a tick must move the deadline into the future: the timer would fire forever"
        );
        effects
    }

    /// Advances the clock to `due` if that is no later than `until`, and otherwise to `until`.
    /// Returns whether `due` was reached.
    pub(super) fn reaches(&mut self, due: Option<Time>, until: Time) -> bool {
        let due = due.filter(|due| *due <= until);
        self.now = self.now.max(due.unwrap_or(until));
        due.is_some()
    }

    /// Draws a time from one of `spans_ms`: exactly that far ahead, one microsecond less, or any
    /// fraction of it.
    pub(super) fn after_one_of(&mut self, spans_ms: &[u64]) -> Time {
        let us = 1_000 * self.of(spans_ms);
        let some = self.below(us + 1);
        let us = self.of(&[us, us.saturating_sub(1), some, some]);
        self.now.after_us(us)
    }

    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.rng.below(limit)
    }

    pub(super) fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    pub(super) fn of<T: Clone>(&mut self, items: &[T]) -> T {
        self.rng.pick(items).expect("a random choice needs at least one item").clone()
    }

    /// Returns a random item, if there is any.
    pub(super) fn any<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len() as u64) as usize))
    }

    /// Returns `limit`, one less or one more.
    pub(super) fn around(&mut self, limit: usize) -> usize {
        limit + self.below(3) as usize - 1
    }

    pub(super) fn mark(&mut self, name: &'static str) {
        self.marks.insert(name);
    }
}

/// Asserts that a machine's `deadline` is no later than `by`, when an action is required.
pub(super) fn assert_timer(deadline: Option<Time>, by: Option<Time>) {
    let is_in_time = by.is_none_or(|by| deadline.is_some_and(|at| at <= by));
    assert!(
        is_in_time,
        "a machine must set its timer in time: expected a deadline by {by:?}, found {deadline:?}"
    );
}

/// Returns a node id. Ids sort in the order of their numbers.
pub(super) fn name(number: u64) -> NodeId {
    let mut id = [0; 32];
    id[..5].copy_from_slice(&number.to_be_bytes()[3..]);
    NodeId(id)
}

/// Returns an identity with stub signatures, which [`verify_stub`] accepts.
pub(super) fn signer(number: u8) -> Identity {
    Identity::from_seed([number; 32]).signing_with(|_, _| Signature::from_bytes(&SIGNED))
}

pub(super) fn verify_stub(claims: &[Claim<'_>]) -> bool {
    claims.iter().all(|claim| claim.signature.to_bytes() == SIGNED)
}

/// Addresses that are usable only on the local machine.
pub(super) const LOOPBACK: [&str; 7] = [
    "127.0.0.1:1",
    "127.8.9.1:2/room",
    "[::1]:1",
    "[::ffff:127.0.0.1]:1",
    "LocalHost:1",
    "0.0.0.0:1",
    "[::]:1/a:b",
];

/// Draws an address of any kind. Nothing is ever sent to it.
pub(super) fn address(env: &mut BenchEnv) -> String {
    let others = ["192.0.2.7:1", "[2001:db8::1]:1/room", "localhost.example:1", "db.example:1"];
    match env.below(8) {
        0 | 1 => env.of(&LOOPBACK).to_owned(),
        2 => "a".repeat(quorate_core::handshake::MAX_ADDRESS),
        _ => env.of(&others).to_owned(),
    }
}

/// Returns an address, or `None` with a chance of one in `odds`.
pub(super) fn optional_address(env: &mut BenchEnv, odds: u64) -> Option<String> {
    let address = address(env);
    (!env.one_in(odds)).then_some(address)
}
