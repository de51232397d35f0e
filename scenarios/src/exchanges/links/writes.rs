//! What `docs/protocols/node.md` says of writes before a node knows where its own chain ends, as far as that depends on links:
//! which wait, which are refused, and by when each is answered.

use std::collections::BTreeSet;

use quorate_core::machine::Time;
use quorate_core::node::{Event, OWN_TIP_WAIT_MAX_MS};
use quorate_core::store::WriteError;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// Nobody has said yet that the key has not written here before.
    Joined,
    /// Members are waited for, until then at most.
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
    /// Those that are to be refused in this step, and as what.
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

    /// Whether any was waiting.
    pub(super) fn turn_away(&mut self) -> bool {
        let waiting = std::mem::take(&mut self.waiting);
        self.refused.extend(waiting.iter().map(|ticket| (*ticket, WriteError::CatchingUp)));
        !waiting.is_empty()
    }

    /// Until when writes may wait.
    pub(super) fn due(&self) -> Option<Time> {
        if let State::Started(until) = self.state { Some(until) } else { None }
    }

    pub(super) fn judge(&mut self, now: Time, told: &[Event], is_writable: bool) {
        assert!(
            is_writable || self.state != State::Whole && self.due().is_none_or(|until| now < until)
        );
        assert!(!is_writable || self.state != State::Joined, "it writes before anybody was heard");
        let mut answers = told.iter().filter_map(|event| match event {
            Event::Written { ticket, result } => Some((*ticket, result.clone().err())),
            _ => None,
        });
        for (ticket, error) in self.refused.drain(..) {
            assert_eq!(answers.next(), Some((ticket, Some(error))), "the answer to a write");
        }
        if is_writable {
            self.state = State::Whole;
            for ticket in std::mem::take(&mut self.waiting) {
                assert_eq!(
                    answers.next().map(|(it, _)| it),
                    Some(ticket),
                    "the write that is next"
                );
            }
        }
        assert_eq!(answers.next(), None, "a write is answered that has to wait");
    }
}
