//! The replication state machine, extended by whether a program has the database file.
//!
//! Changes from other nodes must not be applied while a program has the database, or has left
//! commits in it that have not been read yet. During that time they are dropped, which the protocol
//! tolerates as message loss. Only their fencing token is passed on, so that the machine learns of
//! a higher one.

use bytes::Bytes;
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Through, Time};

use crate::replica::StepContext;
use crate::{ChangeId, Command, Config, Event, Message, Position, Record, Replication};

/// The replication state machine, and whether a program has the database file.
#[derive(Clone, Debug)]
pub struct ReplicaMachine {
    pub(super) copy: Replication,
    pub(super) attached: bool,
    /// Whether [`ReplicaCommand::Freeze`] has arrived.
    is_frozen: bool,
    /// Whether the replica was given up with [`ReplicaCommand::Lose`], and must be reopened.
    ///
    /// Invariant: if so, `attached` is set, so that no change is accepted.
    is_resetting: bool,
    /// Whether [`ReplicaCommand::Close`] has arrived.
    is_closing: bool,
    /// Whether the registry's entry has arrived.
    is_registered: bool,
    /// The status that was last emitted.
    status: MachineStatus,
}

impl ReplicaMachine {
    pub(super) fn new(copy: Replication, attached: bool) -> ReplicaMachine {
        let status = MachineStatus::default();
        ReplicaMachine {
            copy,
            attached,
            is_frozen: false,
            is_resetting: false,
            is_closing: false,
            is_registered: false,
            status,
        }
    }

    /// Returns the machine of a volume's replica, before its records are restored. Such a replica
    /// never takes over while it is lost, because nothing but its checksums vouches for its image.
    #[must_use]
    pub fn of_volume(config: Config) -> ReplicaMachine {
        ReplicaMachine::new(
            Replication { has_damaged_file: true, ..Replication::new(config) },
            false,
        )
    }

    /// Returns the replication protocol's state.
    #[must_use]
    pub fn replication(&self) -> &Replication {
        &self.copy
    }

    /// Returns whether changes from other nodes are dropped, because a program has the file or it
    /// has not been read yet.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        self.attached
    }

    /// Returns the replica's position, if its file is trusted and has any change. That position
    /// includes every acknowledged commit if the replica may also become the primary.
    #[must_use]
    pub fn in_sync_position(&self, me: NodeId) -> Option<Position> {
        Some(self.copy.stand().position).filter(|it| self.is_trusted(me) && it.txid > 0)
    }

    fn shrink(&mut self, cx: Cx, fx: &mut dyn Effects<Self>) {
        let message = |message| message;
        let record = |record| record;
        let fx = &mut Through { fx, message, record, event: ReplicaEvent::Copy };
        if !self.is_frozen {
            self.copy.remove_absent_members(&mut StepContext { cx, fx });
        }
    }

    /// Emits the status if it has changed.
    fn publish(&mut self, me: NodeId, fx: &mut dyn Effects<Self>) {
        let status = MachineStatus {
            may_lead_with_file: self.copy.may_lead(me, true),
            may_lead_without_file: self.copy.may_lead(me, false),
            is_trusted: self.is_trusted(me),
            has_in_sync_set: self.is_registered.then(|| self.copy.registered().in_sync.is_some()),
        };
        if core::mem::replace(&mut self.status, status) != status {
            fx.emit(ReplicaEvent::Status(status));
        }
    }

    /// Returns whether the file can be trusted. A lost replica's file is trusted only if the
    /// in-sync set has no other member to compare it with, and it is not known to be damaged.
    #[must_use]
    pub fn is_trusted(&self, me: NodeId) -> bool {
        let entry = self.copy.registered().in_sync.as_ref();
        let is_alone = entry.is_some_and(|entry| entry.members.iter().eq([&me]));
        !self.copy.is_lost() || is_alone && !self.copy.is_damaged()
    }

    /// Returns an empty change under the primary's token if the last change has no token, because
    /// it is the initial state or was found in the file. Histories cannot identify a change without
    /// a token, so a replica at that position would later be considered diverged.
    fn stamp(&self) -> Option<Command> {
        let ChangeId { token, position: Position { txid, checksum } } = self.copy.stand();
        let is_due = self.copy.writes_under().is_some() && token == 0 && txid > 0;
        let position = Position { txid: txid + 1, checksum };
        is_due.then(|| Command::Changed { position, body: Bytes::new() })
    }
}

/// The part of a replica's status that depends on the state machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct MachineStatus {
    pub(super) may_lead_with_file: bool,
    pub(super) may_lead_without_file: bool,
    pub(super) is_trusted: bool,
    pub(super) has_in_sync_set: Option<bool>,
}

/// An event from [`ReplicaMachine`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaEvent {
    /// An event of the replication protocol.
    Copy(Event),
    /// The machine's status has changed.
    Status(MachineStatus),
    /// A takeover has begun under this token, so the outcome of the previous one is obsolete.
    Takeover(u64),
}

/// A command for [`ReplicaMachine`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaCommand {
    /// A command of the replication protocol.
    Copy(Command),
    /// Attaches the file to a program, if this replica may write under the given token.
    Lend(u64),
    /// Detaches the file: no program has it, and all of the last one's commits have been captured.
    Back,
    /// Ignores the replication protocol until the replica is reopened, so that its history is final.
    Freeze,
    /// The file is missing or has different contents. No change is accepted until the replica is
    /// reopened.
    Lose,
    /// The file is about to be closed. No further change is accepted, so that the closed file has
    /// every change in the log.
    Close,
    /// On the primary, removes the members that are not connected from the in-sync set, if enough remain.
    Shrink,
}

impl Machine for ReplicaMachine {
    type Message = Message;
    type Record = Record;
    type Command = ReplicaCommand;
    type Event = ReplicaEvent;

    fn restore(&mut self, record: Record) {
        self.copy.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        self.is_registered |=
            matches!(input, Input::Command(ReplicaCommand::Copy(Command::Registered(_))));

        let input = match input {
            Input::Start => Input::Start,
            Input::Tick => Input::Tick,
            Input::Link { peer, up } => Input::Link { peer, up },
            Input::Command(ReplicaCommand::Freeze) => return self.is_frozen = true,
            Input::Message { .. } | Input::Command(ReplicaCommand::Copy(_)) if self.is_frozen => {
                return;
            }
            Input::Command(ReplicaCommand::Shrink) => return self.shrink(cx, fx),
            Input::Message {
                from,
                message: Message::Append { token, .. } | Message::Fetch { token },
            } if self.attached || self.is_closing => {
                Input::Message { from, message: Message::Seal { token } }
            }
            Input::Message { from, message } => Input::Message { from, message },
            Input::Command(ReplicaCommand::Copy(Command::Lead(token))) => {
                // A program that is restarted during a takeover requests it again.
                if self.copy.is_leading() && self.copy.promised() == token {
                    return;
                }
                fx.emit(ReplicaEvent::Takeover(token));
                Input::Command(Command::Lead(token))
            }
            Input::Command(ReplicaCommand::Copy(command)) => Input::Command(command),
            Input::Command(ReplicaCommand::Lend(token)) => {
                self.attached |= self.copy.writes_under() == Some(token);
                return;
            }
            Input::Command(ReplicaCommand::Lose) => {
                self.attached = true;
                self.is_resetting = true;
                Input::Command(Command::Lost)
            }
            Input::Command(ReplicaCommand::Close) => {
                self.is_closing = true;
                return;
            }
            Input::Command(ReplicaCommand::Back) => {
                self.attached = self.is_resetting;
                return;
            }
        };

        let message = |message| message;
        let record = |record| record;
        let through = &mut Through { fx, message, record, event: ReplicaEvent::Copy };
        self.copy.handle(cx, input, through);

        if let Some(stamp) = self.stamp().filter(|_| !self.is_frozen) {
            self.copy.handle(cx, Input::Command(stamp), &mut InOrder(through));
        }

        self.publish(cx.me, fx);
    }

    fn deadline(&self) -> Option<Time> {
        self.copy.deadline()
    }

    fn check(&self) {
        self.copy.check();
        quorate_machine::invariant!(
            !self.is_resetting || self.attached,
            "a replica that was given up accepts changes"
        );
    }
}

/// Emits events in order. The stamp's `Durable` must not overtake the `Ready` of the same step,
/// which would reset the durable position.
struct InOrder<'a>(&'a mut dyn Effects<Replication>);

impl Effects<Replication> for InOrder<'_> {
    fn persist(&mut self, record: Record) {
        self.0.persist(record);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.0.send(to, message);
    }

    fn send_now(&mut self, to: NodeId, message: Message) {
        self.0.send_now(to, message);
    }

    fn emit(&mut self, event: Event) {
        self.0.emit(event);
    }

    fn emit_now(&mut self, event: Event) {
        self.0.emit(event);
    }
}

#[cfg(test)]
mod tests {
    use quorate_machine::{Recorded, WallTime};

    use super::*;
    use crate::Registered;
    use crate::local::{ReplicaProgress, Wait};

    #[test]
    fn repeating_a_takeover_does_not_change_its_outcome() {
        let cx = Cx { me: NodeId([1; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 };
        let mut machine = ReplicaMachine::new(Replication::new(Config::default()), false);
        let mut progress = ReplicaProgress::default();
        let mut submit = |command| {
            let input = Input::Command(ReplicaCommand::Copy(command));
            for event in Recorded::step(&mut machine, cx, input).events {
                progress.apply(event);
            }
            progress.clone()
        };
        let in_sync = submit(Command::Lead(7)).write.map(|(_, set)| set);
        assert_eq!(Wait::Lead(7).poll(&submit(Command::Lead(7))), None);
        submit(Command::Registered(Registered { revision: 1, in_sync, max_copies: None }));
        let repeated = submit(Command::Lead(7));
        assert_eq!(Wait::Lead(7).poll(&repeated), Some(Ok(())));
        assert_eq!(Wait::Commit(0).poll(&repeated), Some(Ok(())));
        assert_eq!(Wait::Lead(8).poll(&repeated), None, "the outcome is that of token 7");
    }
}
