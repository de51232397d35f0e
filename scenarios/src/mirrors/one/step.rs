//! What both ends of a reception's model work with: its clocks, its log, and what the machine has left to chance.

use std::collections::VecDeque;

use quorate_core::identity::Identity;
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::mirror::audit::Place;
use quorate_core::mirror::{Body, Event, Message, News, Record};

use crate::alone::Did;

/// From when to when something is due that is left to chance.
pub(super) type Window = (Time, Time);

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) identity: Identity,
    pub(super) now: Time,
    pub(super) wall: WallTime,
    /// When this process began, and what the mirror's time was then.
    pub(super) began: (Time, u64),
    pub(super) audit_every_ms: u64,
    /// All that was ever written: nothing is forgotten here.
    pub(super) records: Vec<Record>,
    /// Whether what is signed in this step's input is as its mirror signed it.
    pub(super) genuine: bool,
    /// The numbers of the machine's requests in this step, and what it had compared.
    pub(super) serials: VecDeque<u64>,
    pub(super) compares: VecDeque<(u64, Vec<Place>)>,
    /// Of the places that audits have drawn: the share that the first and the last of all should have had, in thousandths
    /// of a draw, and whether they were ever drawn.
    pub(super) ends: (u64, [bool; 2]),
    /// What must be done in this step, and what is wrong with what was left to chance.
    pub(super) due: Vec<Did<Record, Message, Event>>,
    pub(super) wrong: Option<&'static str>,
}

impl Step {
    pub(super) fn me(&self) -> NodeId {
        self.identity.id()
    }

    /// The mirror's time goes on from its last record, by a clock that nobody can set.
    pub(super) fn ms(&self) -> u64 {
        self.began.1 + self.now.since_us(self.began.0) / 1_000
    }

    pub(super) fn when(&self, at_ms: u64) -> Time {
        self.began.0.after_ms(at_ms.saturating_sub(self.began.1))
    }

    #[allow(clippy::unnecessary_wraps, reason = "every timer that it sets may be unset")]
    pub(super) fn within(&self, from_ms: u64, to_ms: u64) -> Option<Window> {
        Some((self.now.after_ms(from_ms), self.now.after_ms(to_ms)))
    }

    pub(super) fn write(&mut self, body: Body) {
        let record = Record { position: self.records.len() as u64, at_ms: self.ms(), body };
        self.records.push(record.clone());
        self.due.push(Did::Wrote(record));
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        self.due.push(Did::Sent(to, message));
    }

    pub(super) fn say(&mut self, event: Event) {
        self.due.push(Did::Said(event));
    }

    pub(super) fn tell(&mut self, news: News) {
        self.say(Event::News(news));
    }

    pub(super) fn demand(&mut self, fine: bool, or_else: &'static str) {
        self.wrong = self.wrong.or((!fine).then_some(or_else));
    }
}
