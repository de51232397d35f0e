//! What a node tells another where somebody listens, and how that one knows that nothing is missing.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::{Event, Heard, Pattern, Place, Recent};

/// A node asks another for so many patterns of subjects at most. Where its programs listen to more, it asks for everything.
pub const MAX_SUBJECTS: usize = 64;
/// So many events are looked at in one go: who says something waits as long.
const BATCH: usize = 64;
/// So much is told in one go, or a little more.
const BATCH_BYTES: usize = 1 << 20;

/// What a node asks another for.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Question {
    /// From where on; without, from now on.
    pub from: Option<Place>,
    /// Only what is about one of these.
    pub subjects: Vec<Pattern>,
}

/// What a node tells another that follows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Word {
    /// From here on it tells everything that is said to itself, of what it was asked for.
    From(Place),
    /// Something was said. The number is that of what comes next.
    Said(u64, Event),
    /// Nothing else was said before this number.
    Nothing(u64),
}

/// How far a node has told another what was said to itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Telling {
    subjects: Vec<Pattern>,
    place: Place,
    begun: bool,
    /// Where it was meant to begin, if the other node could not name that: it is told, so that it sees what is forgotten.
    named: Option<Place>,
    /// What fits one of these is of no use before the earliest of their numbers.
    since: Vec<(Pattern, u64)>,
}

impl Telling {
    /// Answers a question; not one for too much.
    #[must_use]
    pub fn begin(question: Question, recent: &Recent) -> Option<Telling> {
        let Question { from, subjects } = question;
        let place = from.unwrap_or_else(|| recent.end());
        (subjects.len() <= MAX_SUBJECTS).then_some(Telling {
            subjects,
            place,
            begun: false,
            named: None,
            since: Vec::new(),
        })
    }

    pub(super) fn since(self, named: Option<Place>, since: Vec<(Pattern, u64)>) -> Telling {
        Telling { named, since, ..self }
    }

    /// Whether the event before `self.place` is wanted.
    fn is_wanted(&self, event: &Event) -> bool {
        let since = self.since.iter().filter(|(wanted, _)| wanted.matches(&event.subject));
        since.map(|(_, since)| *since).min().is_none_or(|since| since < self.place.next)
            && self.subjects.iter().any(|subject| subject.matches(&event.subject))
    }

    /// Whether all was told that `recent` has.
    #[must_use]
    pub fn is_done(&self, recent: &Recent) -> bool {
        self.begun && self.place == recent.end()
    }

    /// What is to be told next. Only how far that is, if there was nothing of interest.
    pub fn words(&mut self, me: NodeId, recent: &Recent) -> Vec<Word> {
        let (begin, heard) = recent.from(self.place);
        let mut words: Vec<Word> = self.named.take().map(Word::From).into_iter().collect();
        if !core::mem::replace(&mut self.begun, true) || begin != self.place {
            words.push(Word::From(begin));
        }
        self.place = begin;
        let mut bytes = 0;
        for heard in heard.take(BATCH) {
            self.place.next += 1;
            if let Heard::Event(event) = heard
                && event.node == me
                && self.is_wanted(event)
            {
                bytes += event.value.len();
                words.push(Word::Said(self.place.next, (**event).clone()));
            }
            if bytes > BATCH_BYTES {
                break;
            }
        }
        words.push(Word::Nothing(self.place.next));
        words
    }
}

/// How far a node has heard what is said to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Following {
    /// What it asks for when it connects again.
    pub place: Option<Place>,
}

impl Following {
    /// What there is to be heard of a word. Where somebody has listened since `before` the connection, what was said until
    /// then was missed.
    pub fn take(&mut self, word: Word, before: bool) -> Option<Heard> {
        match word {
            Word::From(begins) => {
                let is_whole = self.place.map_or(!before, |place| {
                    place == begins || bug!(new_lives_leave_no_gap) && place.life != begins.life
                });
                self.place = Some(begins);
                (!is_whole).then_some(Heard::Gap)
            }
            Word::Said(next, event) => {
                let next = match self.place {
                    Some(place) if bug!(events_are_counted_by_one) => place.next + 1,
                    _ => next,
                };
                self.reach(next);
                Some(Heard::Event(Arc::new(event)))
            }
            Word::Nothing(next) => {
                self.reach(next);
                None
            }
        }
    }

    fn reach(&mut self, next: u64) {
        if let Some(place) = &mut self.place {
            place.next = next;
        }
    }
}
