//! Passes each command and message to its handler.

use quorate_machine::NodeId;

use super::command::Command;
use super::election::Promise;
use super::entry::Payload;
use super::message::{Extension, Message};
use super::{Log, LogStep, MAX_BALLOT_JUMP, following, leading};

impl Log {
    pub(super) fn on_command(&mut self, step: &mut LogStep<'_>, command: Command) {
        match command {
            Command::Propose { ticket, data } => {
                self.propose(step, ticket, data.into_iter().map(Payload::Data).collect());
            }
            Command::Raise { ticket, level } => {
                self.propose(step, ticket, [Payload::Level(level)].into());
            }
            Command::Read { ticket, by_lease } => self.read(step, ticket, by_lease),
            Command::Change { ticket, members } => self.change(step, ticket, members),
            Command::HandOver { to } => self.hand_over(step, to),
            Command::Transfer { ticket, to } => self.transfer(step, ticket, to),
            Command::Retire => self.retire(step),
            Command::Alive => self.on_alive(step.cx.now),
            Command::Compact { index, data } => self.compact(step, index, data),
            Command::Found(members) => self.bootstrap(step, members),
        }
    }

    pub(super) fn on_message(&mut self, step: &mut LogStep<'_>, from: NodeId, message: Message) {
        if message.number() > self.highest_number().saturating_add(MAX_BALLOT_JUMP) {
            return;
        }

        match message {
            Message::Ask { ballot } => self.on_ask(step, from, ballot),
            Message::Answer { ballot, granted, promised } => {
                self.on_answer(step, from, ballot, granted, promised);
            }
            Message::Prepare { ballot, last, commit, released } => {
                self.on_prepare(step, from, ballot, *last, commit, released.as_deref().copied());
            }
            Message::Promise { ballot, last, after, tail } => {
                let promise = Promise { last: *last, after, tail, is_torn: false };
                self.on_promise(step, from, ballot, promise);
            }
            Message::Refuse { ballot, promised } => self.on_refuse(step, ballot, promised),
            Message::Fetch { ballot, after } => self.on_fetch(step, from, ballot, after),
            Message::Tail { ballot, after, entries } => {
                self.on_tail(step, from, ballot, after, entries);
            }
            Message::Append { ballot, after, entries, commit, sent } => {
                let after = after.position(ballot);
                let append = following::Append { ballot, after, entries, commit, sent };
                self.on_append(step, from, append);
            }
            Message::Appended { ballot, matched, sent } => {
                // A late answer is what shows that the timeout was too short.
                if ballot.node == step.cx.me && sent != leading::UNANSWERED {
                    self.on_reply(from, sent, step.cx.now);
                }
                self.on_appended(step, from, ballot, matched, sent);
            }
            Message::Durable { ballot, index } => self.on_durable(step, from, ballot, index),
            Message::Chunk { ballot, piece } => self.on_chunk(step, from, ballot, *piece),
            Message::Pull { ballot, at, offset } => self.on_pull(step, from, ballot, *at, offset),
            Message::Released { ballot } => self.on_released(step, from, ballot),
            Message::TakeOver { ballot } => self.on_take_over(step, from, ballot),
            Message::Extension(extension) => self.on_extension(step, from, *extension),
        }
    }

    fn on_extension(&mut self, step: &mut LogStep<'_>, from: NodeId, extension: Extension) {
        match extension {
            Extension::Bind { ballot, sent, timeout_us, round_trip_us } => {
                if ballot.node == from {
                    self.on_bind(step, (ballot, sent), timeout_us, round_trip_us);
                }
            }
            Extension::Bound { ballot, sent, bound_us, needed_us, is_repairing } => {
                self.on_bound(step, from, (ballot, sent), (bound_us, needed_us), is_repairing);
            }
            Extension::Probe { sent, needed_us } => self.on_probe(step, from, sent, needed_us),
            Extension::Echo { sent } => self.on_reply(from, sent, step.cx.now),
            Extension::Survey { nonce } => self.on_survey(step, from, nonce),
            Extension::Surveyed { nonce, leader, .. } => {
                leader.into_iter().for_each(|leader| self.on_surveyed(nonce, leader.last));
            }
            Extension::Abstain { ballot } => self.on_abstain(step, from, ballot),
            Extension::TornPromise { ballot, last, after, tail } => {
                self.on_promise(step, from, ballot, Promise { last, after, tail, is_torn: true });
            }
        }
    }
}
