//! The interface of every protocol: a sans-IO state machine that takes inputs and produces effects.
//!
//! A [`Machine`] has no clock, socket, disk, thread or random source. A *host* owns it and feeds it
//! one [`Input`] at a time, together with a [`Cx`]. The `Cx` is all that a step knows about the
//! outside world: the node's ID, the time, and 64 bits of entropy. The machine pushes the actions
//! that it needs into the host's [`Effects`]. Nothing is returned, so no output can be left
//! undrained. A step is fully determined by (state, cx, input). A host can therefore record a clone
//! of the state and the inputs that follow, and the simulator can replay them. The flight recorder
//! (`quorate-capsule`) does this for a node's state machine, if it is enabled.
//!
//! **Timers are state.** [`Machine::deadline`] is derived from the machine's state. Cancelling a
//! timer is an assignment, a crash erases all timers, and a clone copies them. After an
//! [`Input::Tick`] the deadline must be later than `cx.now`. A timer that fires forever is a bug,
//! and hosts assert against it.
//!
//! **Durability is the default.** The host holds back the output of [`Effects::send`] and
//! [`Effects::emit`] until all previously persisted records are durable. Only [`Effects::send_now`]
//! and [`Effects::emit_now`] skip that wait, and they must not reveal anything that a crash could
//! still undo. There is no "wait until durable" call. A machine that needs one sends a message to
//! itself, which is held back like any other.
//!
//! **No storage access and no `Result`.** Recovery calls [`Machine::restore`] for every durable
//! record, in order, and then delivers [`Input::Start`]. Invalid input from a peer causes an event,
//! never a panic. A violated internal invariant fails an assertion. A disk failure stops the host.
//!
//! **Composition.** A parent machine owns its children. It wraps their messages, records and events
//! in its own enums with [`Lift`], and drains the bus of child events before it returns. A resource
//! that several children use, such as a connection or the clock, has a single owner.
//!
//! **Unit tests.** [`Recorded::step`] runs one step and returns its records, messages and events.
//! A `Vec` of [`Effect`] records them in one sequence, and [`on_effect`] passes each to a closure.

#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Nodes must compute bit-identical results, so all decisions use integer arithmetic.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;

pub mod cow;
mod effects;
pub mod hasher;
#[doc(hidden)]
pub mod invariant;
pub mod limits;
pub mod mutant;
pub mod planted;
#[doc(hidden)]
pub mod sorted;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use serde::{Deserialize, Serialize};

pub use effects::{Effect, Recorded, discard, on_effect};

/// A protocol implemented as a state machine. See the [module documentation](self) for the
/// contract.
pub trait Machine: Clone {
    /// The messages exchanged with peers.
    type Message: Clone;
    /// The records written to the write-ahead log.
    type Record: Clone;
    /// The requests from the host or the parent machine.
    type Command;
    /// The notifications to the host or the parent machine.
    type Event;

    /// Replays one durable record. Called for each record in the order of persistence, before
    /// [`Input::Start`]. The machine has no clock and cannot produce effects at this stage.
    fn restore(&mut self, record: Self::Record);

    /// Processes one input. This is one step of the machine.
    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>);

    /// Returns when the machine needs its next [`Input::Tick`], or `None` if no timer is pending.
    fn deadline(&self) -> Option<Time>;

    /// Asserts the machine's own invariants. The simulator calls it after every step.
    fn check(&self) {}

    /// Asserts the invariants whose cost does not grow with the amount of stored data. Production
    /// hosts call it periodically, so [`check`](Self::check) must include it.
    fn check_cheap(&self) {}
}

/// Runs one step with the assertions of a production host. `check` adds [`Machine::check_cheap`].
///
/// # Panics
///
/// If the machine violates an invariant, or a tick does not advance its deadline.
pub fn step<M: Machine>(
    machine: &mut M,
    cx: Cx,
    input: Input<M>,
    check: bool,
    fx: &mut dyn Effects<M>,
) {
    let is_tick = matches!(input, Input::Tick);
    machine.handle(cx, input, fx);
    if is_tick && let Some(deadline) = machine.deadline() {
        assert!(deadline > cx.now, "a tick at {:?} left the deadline at {deadline:?}", cx.now);
    }
    if check {
        machine.check_cheap();
    }
}

/// An input to a state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(
    serialize = "M::Message: Serialize, M::Command: Serialize",
    deserialize = "M::Message: Deserialize<'de>, M::Command: Deserialize<'de>"
))]
pub enum Input<M: Machine> {
    /// Delivered once, after the last [`Machine::restore`].
    Start,
    /// A peer's message. `from` is authenticated by the host.
    Message {
        /// The sender.
        from: NodeId,
        /// The message. Its contents are untrusted.
        message: M::Message,
    },
    /// A request from the host or the parent machine.
    Command(M::Command),
    /// A link to a peer came up or went down. Messages can also be lost while the link stays up.
    Link {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// Whether the link is now up.
        up: bool,
    },
    /// `cx.now` has reached [`Machine::deadline`].
    Tick,
}

impl<M: Machine> Input<M> {
    /// Converts the input for a machine with the same messages and commands, such as one that `M`
    /// wraps.
    pub fn cast<C: Machine<Message = M::Message, Command = M::Command>>(self) -> Input<C> {
        self.try_cast().unwrap_or_else(Input::Command)
    }

    /// Converts the input for a machine with the same messages, but other commands.
    ///
    /// # Errors
    ///
    /// If the input is a command, returns it for the caller to handle or convert.
    pub fn try_cast<C: Machine<Message = M::Message>>(self) -> Result<Input<C>, M::Command> {
        match self {
            Input::Start => Ok(Input::Start),
            Input::Message { from, message } => Ok(Input::Message { from, message }),
            Input::Command(command) => Err(command),
            Input::Link { peer, up } => Ok(Input::Link { peer, up }),
            Input::Tick => Ok(Input::Tick),
        }
    }
}

/// The context of a step: all that a machine knows about the outside world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cx {
    /// The node this machine runs on.
    pub me: NodeId,
    /// Monotonic time. It never decreases while the process runs, and is meaningless after a
    /// restart.
    pub now: Time,
    /// The host's wall clock, which may jump forwards or backwards.
    pub wall: WallTime,
    /// 64 random bits, fresh for each step. Expand them with [`Cx::random`].
    pub entropy: u64,
}

impl Cx {
    /// Returns a random generator for this step and `domain`. Each domain has its own stream, so
    /// one child machine's use of randomness does not affect another's.
    ///
    /// ```
    /// use quorate_machine::{Cx, NodeId, Time, WallTime};
    /// use rand_core::Rng;
    ///
    /// let cx = Cx { me: NodeId([0; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 7 };
    /// assert_eq!(cx.random("sync").next_u64(), cx.random("sync").next_u64());
    /// assert_ne!(cx.random("sync").next_u64(), cx.random("gap").next_u64());
    /// ```
    #[must_use]
    pub fn random(&self, domain: &str) -> ChaCha8Rng {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 machine entropy");
        hasher.update(&self.entropy.to_le_bytes());
        hasher.update(domain.as_bytes());
        ChaCha8Rng::from_seed(*hasher.finalize().as_bytes())
    }
}

/// The sink for a machine's effects. Implemented by hosts and by [`Lift`].
pub trait Effects<M: Machine> {
    /// Appends a record to the write-ahead log.
    fn persist(&mut self, record: M::Record);
    /// Sends a message once every earlier [`persist`](Self::persist) is durable.
    fn send(&mut self, to: NodeId, message: M::Message);
    /// Sends a message immediately. The message must not reveal state that is not durable yet.
    fn send_now(&mut self, to: NodeId, message: M::Message);
    /// Emits an event to the host or the parent. The event waits for durability, as with
    /// [`send`](Self::send).
    fn emit(&mut self, event: M::Event);
    /// Emits an event immediately. Use this for events that must not wait for a slow disk, such as
    /// the loss of leadership. The event overtakes earlier events that are still waiting, and must
    /// not reveal state that is not durable yet.
    fn emit_now(&mut self, event: M::Event);
}

/// Adapts a child machine's effects to its parent's. Messages and records are wrapped in the
/// parent's enums and passed to the parent's host. Events are queued on the parent's bus.
///
/// The bus does not wait for the disk. The parent receives all of the child's events, urgent or
/// not, within the same step and in order, and decides how to forward each. It must use
/// [`Effects::emit_now`] for events that the child emitted that way, or they will wait for the disk
/// after all. A protocol with urgent events provides a way to recognize them, such as
/// `log::Event::at_once`.
///
/// ```
/// # use quorate_machine::*;
/// # use std::collections::VecDeque;
/// # #[derive(Clone)] struct Child;
/// # impl Machine for Child {
/// #     type Message = u8; type Record = u8; type Command = (); type Event = u8;
/// #     fn restore(&mut self, _: u8) {}
/// #     fn handle(&mut self, _: Cx, _: Input<Self>, fx: &mut dyn Effects<Self>) { fx.emit(1) }
/// #     fn deadline(&self) -> Option<Time> { None }
/// # }
/// #[derive(Clone)]
/// struct Parent { child: Child }
///
/// #[derive(Clone)]
/// enum Wrapped { Child(u8) }
///
/// impl Machine for Parent {
///     type Message = Wrapped;
///     type Record = Wrapped;
///     type Command = ();
///     type Event = u8;
///
///     fn restore(&mut self, Wrapped::Child(record): Wrapped) { self.child.restore(record) }
///
///     fn handle(&mut self, cx: Cx, _: Input<Self>, fx: &mut dyn Effects<Self>) {
///         let mut bus = VecDeque::new();
///         let mut lift = Lift {
///             fx, bus: &mut bus, message: Wrapped::Child, record: Wrapped::Child, event: |e| e,
///         };
///         self.child.handle(cx, Input::Start, &mut lift);
///         while let Some(event) = bus.pop_front() { fx.emit(event) }
///     }
///
///     fn deadline(&self) -> Option<Time> { self.child.deadline() }
/// }
/// ```
pub struct Lift<'a, P: Machine, C: Machine, E> {
    /// The parent's effects.
    pub fx: &'a mut dyn Effects<P>,
    /// The queue for the child's events. The parent drains it before it returns.
    pub bus: &'a mut VecDeque<E>,
    /// Wraps a child's message.
    pub message: fn(C::Message) -> P::Message,
    /// Wraps a child's record.
    pub record: fn(C::Record) -> P::Record,
    /// Wraps a child's event.
    pub event: fn(C::Event) -> E,
}

impl<P: Machine, C: Machine, E> Effects<C> for Lift<'_, P, C, E> {
    fn persist(&mut self, record: C::Record) {
        self.fx.persist((self.record)(record));
    }
    fn send(&mut self, to: NodeId, message: C::Message) {
        self.fx.send(to, (self.message)(message));
    }
    fn send_now(&mut self, to: NodeId, message: C::Message) {
        self.fx.send_now(to, (self.message)(message));
    }
    fn emit(&mut self, event: C::Event) {
        self.bus.push_back((self.event)(event));
    }
    fn emit_now(&mut self, event: C::Event) {
        self.bus.push_back((self.event)(event));
    }
}

impl<P: Machine, C: Machine, E> fmt::Debug for Lift<'_, P, C, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lift").field("bus", &self.bus.len()).finish_non_exhaustive()
    }
}

/// Forwards all of a child machine's effects in order. Used by a parent that wraps a single machine
/// and has no event bus.
pub struct Through<'a, P: Machine, C: Machine> {
    /// The parent's effects.
    pub fx: &'a mut dyn Effects<P>,
    /// Wraps a child's message.
    pub message: fn(C::Message) -> P::Message,
    /// Wraps a child's record.
    pub record: fn(C::Record) -> P::Record,
    /// Wraps a child's event.
    pub event: fn(C::Event) -> P::Event,
}

impl<P: Machine, C: Machine> Effects<C> for Through<'_, P, C> {
    fn persist(&mut self, record: C::Record) {
        self.fx.persist((self.record)(record));
    }
    fn send(&mut self, to: NodeId, message: C::Message) {
        self.fx.send(to, (self.message)(message));
    }
    fn send_now(&mut self, to: NodeId, message: C::Message) {
        self.fx.send_now(to, (self.message)(message));
    }
    fn emit(&mut self, event: C::Event) {
        self.fx.emit((self.event)(event));
    }
    fn emit_now(&mut self, event: C::Event) {
        self.fx.emit_now((self.event)(event));
    }
}

impl<P: Machine, C: Machine> fmt::Debug for Through<'_, P, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Through").finish_non_exhaustive()
    }
}

/// Collects the events of a machine that has no messages and no records, so that the caller can
/// process them after the step.
pub struct Events<M: Machine>(pub Vec<M::Event>);

impl<M: Machine> Default for Events<M> {
    fn default() -> Self {
        Events(Vec::new())
    }
}

impl<M: Machine<Message = Never, Record = Never>> Effects<M> for Events<M> {
    fn persist(&mut self, record: Never) {
        match record {}
    }
    fn send(&mut self, _: NodeId, message: Never) {
        match message {}
    }
    fn send_now(&mut self, _: NodeId, message: Never) {
        match message {}
    }
    fn emit(&mut self, event: M::Event) {
        self.0.push(event);
    }
    fn emit_now(&mut self, event: M::Event) {
        self.0.push(event);
    }
}

impl<M: Machine> fmt::Debug for Events<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Events").field(&self.0.len()).finish()
    }
}

/// An uninhabited type, used as the record or message type of a machine that has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Never {}

/// A node's ID: its 32-byte Ed25519 public key. Displayed as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 32]);

impl Ord for NodeId {
    /// Compares IDs in byte order. Every map lookup compares IDs, so this compares eight bytes at a
    /// time inline, which is much faster than calling `memcmp`. Nearly all IDs differ in their
    /// first eight bytes, so that case avoids a loop as well.
    #[inline]
    fn cmp(&self, other: &NodeId) -> Ordering {
        match (word(&self.0, 0), word(&other.0, 0)) {
            (mine, theirs) if mine != theirs => mine.cmp(&theirs),
            _ => order_of_rest(self, other),
        }
    }
}

/// Compares two IDs whose first eight bytes are equal.
#[inline]
fn order_of_rest(one: &NodeId, other: &NodeId) -> Ordering {
    let order = |at: usize| word(&one.0, at).cmp(&word(&other.0, at));
    if one == other { Ordering::Equal } else { order(8).then(order(16)).then(order(24)) }
}

/// Returns the eight bytes at offset `at` as a big-endian integer, which preserves their order.
#[inline]
const fn word(id: &[u8; 32], at: usize) -> u64 {
    u64::from_be_bytes([
        id[at],
        id[at + 1],
        id[at + 2],
        id[at + 3],
        id[at + 4],
        id[at + 5],
        id[at + 6],
        id[at + 7],
    ])
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &NodeId) -> Option<Ordering> {
        Some(self.cmp(other))
    }

    /// Specialized for binary search: without an intermediate [`Ordering`], there is no branch to
    /// mispredict.
    #[inline]
    fn le(&self, other: &NodeId) -> bool {
        match (word(&self.0, 0), word(&other.0, 0)) {
            (mine, theirs) if mine != theirs => mine < theirs,
            _ => order_of_rest(self, other).is_le(),
        }
    }
}

impl NodeId {
    /// Returns the first ten hexadecimal digits, for display in logs and tables. They are not a
    /// unique identifier.
    #[must_use]
    pub fn short(&self) -> impl fmt::Display {
        struct Short([u8; 5]);
        impl fmt::Display for Short {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }
        let [a, b, c, d, e, ..] = self.0;
        Short([a, b, c, d, e])
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.short(), f)
    }
}

/// A point on the host's monotonic clock, in microseconds from an arbitrary origin.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct Time(pub u64);

impl Time {
    /// The clock's origin.
    pub const ZERO: Time = Time(0);

    /// Returns this time plus `ms` milliseconds, saturating on overflow.
    #[must_use]
    pub const fn after_ms(self, ms: u64) -> Time {
        Time(self.0.saturating_add(ms.saturating_mul(1_000)))
    }

    /// Returns this time plus `us` microseconds, saturating on overflow.
    #[must_use]
    pub const fn after_us(self, us: u64) -> Time {
        Time(self.0.saturating_add(us))
    }

    /// Returns the microseconds elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since_us(self, earlier: Time) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A reading of the host's wall clock, in milliseconds since 1970-01-01 00:00 UTC.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct WallTime(pub u64);

impl WallTime {
    /// The Unix epoch.
    pub const ZERO: WallTime = WallTime(0);
}

/// Returns the earlier of two deadlines, where `None` means never.
#[inline]
#[must_use]
pub fn earliest(a: Option<Time>, b: Option<Time>) -> Option<Time> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, None) | (None, one) => one,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_in_the_order_of_their_bytes() {
        let ids = (0..32).flat_map(|at| {
            [1, 0x7f, 0x80, 0xff].map(|byte| {
                let mut id = [0x80; 32];
                id[at] = byte;
                NodeId(id)
            })
        });
        let ids: alloc::vec::Vec<NodeId> = ids.collect();
        for (left, right) in ids.iter().flat_map(|left| ids.iter().map(move |right| (left, right)))
        {
            assert_eq!(left.cmp(right), left.0.cmp(&right.0));
        }
    }
}
