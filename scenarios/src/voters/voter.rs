//! One voter: the real log, and the [`VoterChecker`] that checks each of its steps.

use std::ops::Deref;

use quorate_core::log::{Command, Event, Log, Message, Record};
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, Time};

use super::reference::VoterChecker;

/// A consensus log with its step checker.
#[derive(Clone, Debug)]
pub struct Voter {
    log: Log,
    checker: VoterChecker,
    /// The first violation found.
    violation: Option<String>,
}

impl Voter {
    pub(super) fn new(log: Log, checker: VoterChecker) -> Voter {
        Voter { log, checker, violation: None }
    }

    pub(super) fn verdict(&self) -> Result<(), String> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    /// Returns whether a read or transfer is pending.
    pub(super) fn owes_an_answer(&self) -> bool {
        self.checker.owes_an_answer()
    }
}

impl Deref for Voter {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.log
    }
}

impl Machine for Voter {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.checker.restores(&record);
        self.log.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let input: Input<Log> = input.cast();
        let mut effects: Vec<Effect<Log>> = Vec::new();
        self.log.handle(cx, input.clone(), &mut effects);
        if let Err(why) = self.checker.judge(cx, &input, &effects, &self.log) {
            self.violation.get_or_insert(why);
        }
        effects.into_iter().for_each(|effect| effect.apply(fx));
    }

    fn deadline(&self) -> Option<Time> {
        self.log.deadline()
    }

    fn check(&self) {
        self.log.check();
    }
}
