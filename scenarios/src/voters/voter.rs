//! One voter: the real log, and the [`VoterChecker`] that checks each of its steps.

use std::ops::Deref;

use quorate_core::log::{Command, Event, Log, Message, Record};
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, Time};

use super::step_checker::VoterChecker;

/// A consensus log with its step checker.
#[derive(Clone, Debug)]
pub struct Voter {
    log: Log,
    election_us: u64,
    checker: VoterChecker,
    /// The first violation found.
    violation: Option<String>,
}

impl Voter {
    pub(super) fn new(log: Log, election_us: u64) -> Voter {
        Voter { log, election_us, checker: VoterChecker::default(), violation: None }
    }

    pub(super) fn verdict(&self) -> Result<(), String> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    pub(super) fn has_pending_read(&self) -> bool {
        !self.checker.reads.is_empty()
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
        self.log.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let input: Input<Log> = input.cast();
        let mut effects: Vec<Effect<Log>> = Vec::new();
        self.checker.on_input(cx.now, &input);
        self.log.handle(cx, input, &mut effects);
        if let Err(why) = self.checker.after_step(cx, &effects, &self.log, self.election_us) {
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
