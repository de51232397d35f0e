//! Effects as values, and ready-made [`Effects`] for tests, checkers and simple hosts.

use alloc::vec::Vec;

use crate::{Cx, Effects, Input, Machine, NodeId};

/// One call of an [`Effects`] method.
///
/// A `Vec<Effect<M>>` implements [`Effects`], and records all effects in order. They can then be
/// inspected, and replayed with [`apply`](Self::apply).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Effect<M: Machine> {
    /// A call of [`Effects::persist`].
    Persist(M::Record),
    /// A call of [`Effects::send`] or [`Effects::send_now`].
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: M::Message,
        /// Whether the message waits until earlier records are durable.
        waits: bool,
    },
    /// A call of [`Effects::emit`] or [`Effects::emit_now`].
    Emit {
        /// The event.
        event: M::Event,
        /// Whether the event waits until earlier records are durable.
        waits: bool,
    },
}

impl<M: Machine> Effect<M> {
    /// Repeats the call on `fx`, which may belong to a machine that wraps `M`.
    pub fn apply<P>(self, fx: &mut dyn Effects<P>)
    where
        P: Machine<Message = M::Message, Record = M::Record, Event = M::Event>,
    {
        self.apply_with(fx, |event| event);
    }

    /// Like [`apply`](Self::apply), for a machine that wraps the events of `M` in its own type.
    pub fn apply_with<P>(self, fx: &mut dyn Effects<P>, wrap: fn(M::Event) -> P::Event)
    where
        P: Machine<Message = M::Message, Record = M::Record>,
    {
        match self {
            Effect::Persist(record) => fx.persist(record),
            Effect::Send { to, message, waits: true } => fx.send(to, message),
            Effect::Send { to, message, waits: false } => fx.send_now(to, message),
            Effect::Emit { event, waits: true } => fx.emit(wrap(event)),
            Effect::Emit { event, waits: false } => fx.emit_now(wrap(event)),
        }
    }
}

impl<M: Machine> Effects<M> for Vec<Effect<M>> {
    fn persist(&mut self, record: M::Record) {
        self.push(Effect::Persist(record));
    }
    fn send(&mut self, to: NodeId, message: M::Message) {
        self.push(Effect::Send { to, message, waits: true });
    }
    fn send_now(&mut self, to: NodeId, message: M::Message) {
        self.push(Effect::Send { to, message, waits: false });
    }
    fn emit(&mut self, event: M::Event) {
        self.push(Effect::Emit { event, waits: true });
    }
    fn emit_now(&mut self, event: M::Event) {
        self.push(Effect::Emit { event, waits: false });
    }
}

/// Records effects by kind, each kind in order. If the order between kinds matters, record into a
/// `Vec` of [`Effect`] instead.
///
/// ```
/// # use quorate_machine::*;
/// # #[derive(Clone)] struct Counter(u8);
/// # impl Machine for Counter {
/// #     type Message = Never; type Record = u8; type Command = u8; type Event = u8;
/// #     fn restore(&mut self, sum: u8) { self.0 = sum }
/// #     fn handle(&mut self, _: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
/// #         if let Input::Command(n) = input { self.0 += n; fx.persist(self.0); fx.emit(self.0) }
/// #     }
/// #     fn deadline(&self) -> Option<Time> { None }
/// # }
/// let cx = Cx { me: NodeId([0; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 };
/// let step = Recorded::step(&mut Counter(1), cx, Input::Command(2));
/// assert_eq!(step.records, [3]);
/// assert_eq!(step.events, [3]);
/// assert_eq!(step.emitted_now, 0, "the sum is reported only once it is durable");
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct Recorded<M: Machine> {
    /// The persisted records.
    pub records: Vec<M::Record>,
    /// The sent messages, with their recipients.
    pub sent: Vec<(NodeId, M::Message)>,
    /// The emitted events.
    pub events: Vec<M::Event>,
    /// The number of messages that did not wait for durability.
    pub sent_now: usize,
    /// The number of events that did not wait for durability.
    pub emitted_now: usize,
}

impl<M: Machine> Recorded<M> {
    /// Lets `machine` handle one input, and returns the effects. It checks no invariants.
    pub fn step(machine: &mut M, cx: Cx, input: Input<M>) -> Recorded<M> {
        let mut recorded = Recorded::default();
        machine.handle(cx, input, &mut recorded);
        recorded
    }
}

impl<M: Machine> Default for Recorded<M> {
    fn default() -> Recorded<M> {
        Recorded {
            records: Vec::new(),
            sent: Vec::new(),
            events: Vec::new(),
            sent_now: 0,
            emitted_now: 0,
        }
    }
}

impl<M: Machine> Effects<M> for Recorded<M> {
    fn persist(&mut self, record: M::Record) {
        self.records.push(record);
    }
    fn send(&mut self, to: NodeId, message: M::Message) {
        self.sent.push((to, message));
    }
    fn send_now(&mut self, to: NodeId, message: M::Message) {
        self.sent_now += 1;
        self.send(to, message);
    }
    fn emit(&mut self, event: M::Event) {
        self.events.push(event);
    }
    fn emit_now(&mut self, event: M::Event) {
        self.emitted_now += 1;
        self.emit(event);
    }
}

/// Returns effects that call `handler` with each effect as it occurs. The handler can check or
/// change the effect, and pass it on with [`Effect::apply`].
pub fn on_effect<M: Machine>(handler: impl FnMut(Effect<M>)) -> impl Effects<M> {
    OnEffect(handler)
}

/// Returns effects that are all ignored.
#[must_use]
pub fn discard<M: Machine>() -> impl Effects<M> {
    OnEffect(drop::<Effect<M>>)
}

struct OnEffect<F>(F);

impl<M: Machine, F: FnMut(Effect<M>)> Effects<M> for OnEffect<F> {
    fn persist(&mut self, record: M::Record) {
        self.0(Effect::Persist(record));
    }
    fn send(&mut self, to: NodeId, message: M::Message) {
        self.0(Effect::Send { to, message, waits: true });
    }
    fn send_now(&mut self, to: NodeId, message: M::Message) {
        self.0(Effect::Send { to, message, waits: false });
    }
    fn emit(&mut self, event: M::Event) {
        self.0(Effect::Emit { event, waits: true });
    }
    fn emit_now(&mut self, event: M::Event) {
        self.0(Effect::Emit { event, waits: false });
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::{Time, WallTime};

    const PEER: NodeId = NodeId([2; 32]);
    const CX: Cx = Cx { me: NodeId([1; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 };

    /// Produces one effect of each kind in every step.
    #[derive(Clone, Debug)]
    struct EachKind;

    impl Machine for EachKind {
        type Message = u8;
        type Record = u8;
        type Command = u8;
        type Event = u8;

        fn restore(&mut self, _: u8) {}

        fn handle(&mut self, _: Cx, _: Input<Self>, fx: &mut dyn Effects<Self>) {
            fx.emit_now(1);
            fx.send(PEER, 2);
            fx.persist(3);
            fx.send_now(PEER, 4);
            fx.emit(5);
        }

        fn deadline(&self) -> Option<Time> {
            None
        }
    }

    #[test]
    fn effects_are_recorded_by_kind() {
        let mut recorded = Recorded::step(&mut EachKind, CX, Input::Start);
        recorded.send(PEER, 6);
        recorded.emit(7);
        assert_eq!(recorded.records, [3]);
        assert_eq!(recorded.sent, [(PEER, 2), (PEER, 4), (PEER, 6)]);
        assert_eq!(recorded.events, [1, 5, 7]);
        assert_eq!((recorded.sent_now, recorded.emitted_now), (1, 1));
    }

    #[test]
    fn forwarding_preserves_order_and_urgency() {
        let expected: [Effect<EachKind>; 5] = [
            Effect::Emit { event: 1, waits: false },
            Effect::Send { to: PEER, message: 2, waits: true },
            Effect::Persist(3),
            Effect::Send { to: PEER, message: 4, waits: false },
            Effect::Emit { event: 5, waits: true },
        ];
        let mut forwarded: Vec<Effect<EachKind>> = Vec::new();
        let forward = |effect: Effect<EachKind>| effect.apply(&mut forwarded);
        EachKind.handle(CX, Input::Start, &mut on_effect(forward));
        assert_eq!(format!("{forwarded:?}"), format!("{expected:?}"));
    }
}
