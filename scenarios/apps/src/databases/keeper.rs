//! A copy of a database on a node that wants its name now and then, as the host of an application does.

use quorate_core::machine::{Cx, Effects, Input, Machine, Through, Time, earliest};
use quorate_core::replication::{Command, Event, Message, Record, Replication};

/// A node with a copy.
#[derive(Clone, Debug)]
pub struct Keeper {
    /// The machine under test.
    pub copy: Replication,
    campaign: Option<Time>,
}

/// What such a node says.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Said {
    /// What the copy tells its host.
    Copy(Event),
    /// It would have the name, or keep it.
    Campaign,
}

impl Keeper {
    pub(crate) fn new(copy: Replication) -> Keeper {
        Keeper { copy, campaign: None }
    }
}

impl Machine for Keeper {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Said;

    fn restore(&mut self, record: Record) {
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
            Input::Command(command) => Input::Command(command),
            Input::Link { peer, up } => Input::Link { peer, up },
            Input::Tick if due(self.copy.deadline()) => Input::Tick,
            Input::Tick => return,
        };
        let (message, record) = (|message| message, |record| record);
        self.copy.handle(cx, input, &mut Through { fx, message, record, event: Said::Copy });
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.campaign, self.copy.deadline())
    }

    fn check(&self) {
        self.copy.check();
    }
}
