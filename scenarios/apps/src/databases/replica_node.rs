//! Wraps a database replica in a node that periodically campaigns for the lock, as an application's
//! host does.

use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_core::replication::{Command, Config, Event, Message, Record, Replication};

/// A node with a database replica.
#[derive(Clone, Debug)]
pub struct ReplicaNode {
    /// The replication state machine under test.
    pub copy: Replication,
    campaign: Option<Time>,
}

/// An event that a [`ReplicaNode`] emits to its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaNodeEvent {
    /// An event of the replica.
    Copy(Event),
    /// The node wants to acquire or renew the lock.
    Campaign,
    /// The node has released the lock.
    Resigned,
}

impl ReplicaNode {
    pub(crate) fn new(config: Config) -> ReplicaNode {
        ReplicaNode { copy: Replication::new(config), campaign: None }
    }
}

/// Forwards the replica's effects and checks which of them skip the wait for fsync.
struct CheckedEffects<'a>(&'a mut dyn Effects<ReplicaNode>);

impl Effects<Replication> for CheckedEffects<'_> {
    fn persist(&mut self, record: Record) {
        self.0.persist(record);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.0.send(to, message);
    }

    fn send_now(&mut self, to: NodeId, message: Message) {
        assert!(
            matches!(message, Message::Append { .. } | Message::Fetch { .. }),
            "only Append and Fetch may be sent before fsync: found {message:?}"
        );
        self.0.send_now(to, message);
    }

    fn emit(&mut self, event: Event) {
        assert!(
            !matches!(event, Event::Durable(_) | Event::Deposed(_)),
            "Durable and Deposed must be emitted without waiting for fsync: {event:?} waits"
        );
        self.0.emit(ReplicaNodeEvent::Copy(event));
    }

    fn emit_now(&mut self, event: Event) {
        assert!(
            matches!(event, Event::Durable(_) | Event::Deposed(_) | Event::Short { .. }),
            "only Durable, Deposed and Short may be emitted before fsync: found {event:?}"
        );
        self.0.emit_now(ReplicaNodeEvent::Copy(event));
    }
}

impl Machine for ReplicaNode {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = ReplicaNodeEvent;

    fn restore(&mut self, record: Record) {
        self.copy.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let due = |at: Option<Time>| at.is_some_and(|at| at <= cx.now);
        if self.campaign.is_none() || due(self.campaign) {
            if self.campaign.is_some() {
                fx.emit_now(ReplicaNodeEvent::Campaign);
            }
            // The replica uses no randomness, so the entropy is free for this jitter.
            self.campaign = Some(cx.now.after_us(100_000 + cx.entropy % 200_000));
        }
        let input = match input {
            Input::Start => Input::Start,
            Input::Message { from, message } => Input::Message { from, message },
            // A real host locks the file while it numbers a change. Here another change may have
            // intervened.
            Input::Command(Command::Changed { position, .. })
                if position.txid != self.copy.stand().position.txid + 1 =>
            {
                return;
            }
            Input::Command(Command::Resign) => {
                fx.emit_now(ReplicaNodeEvent::Resigned);
                Input::Command(Command::Resign)
            }
            Input::Command(command) => Input::Command(command),
            Input::Link { peer, up } => Input::Link { peer, up },
            Input::Tick if due(self.copy.deadline()) => Input::Tick,
            Input::Tick => return,
        };
        self.copy.handle(cx, input, &mut CheckedEffects(fx));
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.campaign, self.copy.deadline())
    }

    fn check(&self) {
        self.copy.check();
    }
}
