//! Wraps a database replica in a node that periodically campaigns for the lock, as an application's
//! host does.

use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{
    Cx, Effect, Effects, Input, Machine, NodeId, Time, earliest, on_effect,
};
use quorate_core::replication::{Command, Config, Event, Message, Record, Replication};

/// A node with a database replica.
#[derive(Clone, Debug)]
pub struct ReplicaNode {
    /// The replication state machine under test.
    pub copy: Replication,
    campaign: Option<Time>,
    /// The token and the number of the last change that was sent to each peer.
    sent: SortedMap<NodeId, (u64, u64)>,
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
        ReplicaNode { copy: Replication::new(config), campaign: None, sent: SortedMap::new() }
    }
}

/// Checks whether an effect may, or must, skip the wait for fsync.
fn check_urgency(effect: &Effect<Replication>) {
    match effect {
        Effect::Send { message, waits: false, .. } => assert!(
            matches!(message, Message::Append { .. } | Message::Fetch { .. }),
            "only Append and Fetch may be sent before fsync: found {message:?}"
        ),
        Effect::Emit { event, waits: true } => assert!(
            !matches!(event, Event::Durable(_) | Event::Deposed(_)),
            "Durable and Deposed must be emitted without waiting for fsync: {event:?} waits"
        ),
        Effect::Emit { event, waits: false } => assert!(
            matches!(event, Event::Durable(_) | Event::Deposed(_) | Event::Short { .. }),
            "only Durable, Deposed and Short may be emitted before fsync: found {event:?}"
        ),
        _ => {}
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
        match &input {
            // A real host locks the file while it numbers a change. Here another change may have
            // intervened.
            Input::Command(Command::Changed { position, .. })
                if position.txid != self.copy.stand().position.txid + 1 =>
            {
                return;
            }
            Input::Command(Command::Resign) => fx.emit_now(ReplicaNodeEvent::Resigned),
            Input::Tick if !due(self.copy.deadline()) => return,
            _ => {}
        }
        let is_tick = matches!(input, Input::Tick);
        let forward = |effect: Effect<Replication>| {
            check_urgency(&effect);
            if let Effect::Send { to, message: Message::Append { token, after, changes }, .. } =
                &effect
            {
                let last = changes.last().map_or(after, |change| &change.stand).position.txid;
                let earlier = self.sent.insert(*to, (*token, last));
                assert!(
                    !is_tick || earlier <= Some((*token, after.position.txid)),
                    "a timeout must not queue a change twice: it may still be on a slow link"
                );
            }
            effect.apply_with(fx, ReplicaNodeEvent::Copy);
        };
        self.copy.handle(cx, input.cast(), &mut on_effect(forward));
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.campaign, self.copy.deadline())
    }

    fn check(&self) {
        self.copy.check();
    }
}
