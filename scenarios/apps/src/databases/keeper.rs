//! A copy of a database on a node that wants its name now and then, as the host of an application does.

use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_core::replication::{Command, Config, Event, Message, Record, Replication};

use super::reference::{Did, Reference};

/// A node with a copy.
#[derive(Clone, Debug)]
pub struct Keeper {
    /// The machine under test.
    pub copy: Replication,
    reference: Reference,
    campaign: Option<Time>,
}

/// What such a node says.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Said {
    /// What the copy tells its host.
    Copy(Event),
    /// It would have the name, or keep it.
    Campaign,
    /// It has given the name back.
    Resigned,
}

impl Keeper {
    pub(crate) fn new(config: Config) -> Keeper {
        Keeper { copy: Replication::new(config), reference: Reference::new(config), campaign: None }
    }
}

/// Passes on what the copy does, and notes it.
struct Noted<'a>(&'a mut dyn Effects<Keeper>, Vec<Did>);

impl Effects<Replication> for Noted<'_> {
    fn persist(&mut self, record: Record) {
        self.1.push(Did::Kept(record.clone()));
        self.0.persist(record);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.1.push(Did::Sent(to, message.clone()));
        self.0.send(to, message);
    }

    fn send_now(&mut self, to: NodeId, message: Message) {
        assert!(
            matches!(message, Message::Append { .. } | Message::Fetch { .. }),
            "{message:?} does not wait for the disk"
        );
        self.1.push(Did::Sent(to, message.clone()));
        self.0.send_now(to, message);
    }

    fn emit(&mut self, event: Event) {
        assert!(
            !matches!(event, Event::Durable(_) | Event::Deposed(_)),
            "{event:?} waits for the disk"
        );
        self.1.push(Did::Told(event.clone()));
        self.0.emit(Said::Copy(event));
    }

    fn emit_now(&mut self, event: Event) {
        assert!(
            matches!(event, Event::Durable(_) | Event::Deposed(_) | Event::Short { .. }),
            "{event:?} does not wait for the disk"
        );
        self.1.push(Did::Told(event.clone()));
        self.0.emit_now(Said::Copy(event));
    }
}

impl Machine for Keeper {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Said;

    fn restore(&mut self, record: Record) {
        self.reference.restore(record.clone());
        self.copy.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let due = |at: Option<Time>| at.is_some_and(|at| at <= cx.now);
        if self.campaign.is_none() || due(self.campaign) {
            if self.campaign.is_some() {
                fx.emit_now(Said::Campaign);
            }
            // The copy leaves nothing to chance.
            self.campaign = Some(cx.now.after_us(100_000 + cx.entropy % 200_000));
        }
        let input = match input {
            Input::Start => Input::Start,
            Input::Message { from, message } => Input::Message { from, message },
            // A host has the file to itself while it numbers a change. Here another may have come between.
            Input::Command(Command::Changed { position, .. })
                if position.txid != self.copy.stand().position.txid + 1 =>
            {
                return;
            }
            Input::Command(Command::Resign) => {
                fx.emit_now(Said::Resigned);
                Input::Command(Command::Resign)
            }
            Input::Command(command) => Input::Command(command),
            Input::Link { peer, up } => Input::Link { peer, up },
            Input::Tick if due(self.copy.deadline()) => Input::Tick,
            Input::Tick => return,
        };
        let mut noted = Noted(fx, Vec::new());
        self.copy.handle(cx, input.clone(), &mut noted);
        self.reference.judge(cx, &input, &noted.1, &self.copy);
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.campaign, self.copy.deadline())
    }

    fn check(&self) {
        self.copy.check();
    }
}
