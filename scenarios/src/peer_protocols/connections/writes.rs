//! Reference model of writes before a node knows the tip of its own chain, following
//! `docs/protocols/node.md`. It covers the part that depends on connections: which writes wait,
//! which are refused, and their deadlines.

use std::collections::BTreeSet;

use quorate_core::machine::Time;
use quorate_core::node::{Event, OWN_TIP_WAIT_MAX_MS};
use quorate_core::store::WriteError;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// No peer has confirmed yet that this node's key has not written to the store before.
    Joined,
    /// The node waits for members, at most until this time.
    Started(Time),
    Suspect,
    #[default]
    Whole,
}

impl State {
    pub(super) fn started(now: Time) -> State {
        State::Started(now.after_ms(OWN_TIP_WAIT_MAX_MS))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Writes {
    pub(super) state: State,
    waiting: BTreeSet<u64>,
    /// The writes that must be refused in this step, with their errors.
    refused: Vec<(u64, WriteError)>,
}

impl Writes {
    pub(super) fn ask(&mut self, ticket: u64, is_known: bool, is_alone: bool) {
        match self.state {
            State::Joined if !is_known => self.refused.push((ticket, WriteError::NotAMember)),
            State::Joined if is_alone => self.refused.push((ticket, WriteError::CatchingUp)),
            State::Suspect => self.refused.push((ticket, WriteError::CatchingUp)),
            _ => drop(self.waiting.insert(ticket)),
        }
    }

    /// Expects all waiting writes to be refused.
    pub(super) fn turn_away(&mut self) {
        let waiting = std::mem::take(&mut self.waiting);
        self.refused.extend(waiting.iter().map(|ticket| (*ticket, WriteError::CatchingUp)));
    }

    /// Returns the deadline for waiting writes.
    pub(super) fn due(&self) -> Option<Time> {
        if let State::Started(until) = self.state { Some(until) } else { None }
    }

    pub(super) fn judge(&mut self, now: Time, events: &[Event], is_writable: bool) {
        assert!(
            is_writable || self.state != State::Whole && self.due().is_none_or(|until| now < until),
            "a node must accept writes once its chain's tip is known or the wait has timed out"
        );
        assert!(
            !is_writable || self.state != State::Joined,
            "a node that has just joined must not write before a peer has confirmed its chain's tip"
        );
        let mut answers = events.iter().filter_map(|event| match event {
            Event::Written { ticket, result } => Some((*ticket, result.clone().err())),
            _ => None,
        });
        for (ticket, error) in self.refused.drain(..) {
            assert_eq!(
                answers.next(),
                Some((ticket, Some(error))),
                "a refused write must be answered with the expected error"
            );
        }
        if is_writable {
            self.state = State::Whole;
            for ticket in std::mem::take(&mut self.waiting) {
                assert_eq!(
                    answers.next().map(|(it, _)| it),
                    Some(ticket),
                    "waiting writes must be answered in order once the node is writable"
                );
            }
        }
        assert_eq!(answers.next(), None, "a write that must wait must not be answered");
    }
}
