//! Events by subject: a program says something under a subject, as `orders.created`, and whoever listens to it hears that.
//!
//! A subject is words with dots between them. Who listens leaves some open, as with NATS: `orders.*` is any one word there,
//! `orders.>` one word or more.
//!
//! Nothing is kept but what was said last ([`Recent`]), in memory, on the node that it was said to and on those where somebody
//! listens. Such a node follows all others ([`Following`]), each of which tells what was said to itself alone, and of that only
//! what somebody listens to there ([`Interest`]). So an event comes once, and those of one publisher come in their order, as
//! long as it speaks to one node. In a large mesh it follows only those that speak of its subjects ([`Speakers`]).
//!
//! A connection that broke goes on where it was. Where what was said meanwhile is not known any more, there is a
//! [gap](Heard::Gap) in its place, and everybody who listens is told. So nothing is missed unnoticed:
//!
//! | what happens | who listens |
//! |---|---|
//! | a connection between nodes breaks for a moment | hears the rest |
//! | it is away for longer than the other node remembers, or that one starts anew | is told of a gap |
//! | who listens takes longer to read than its node remembers | is told of a gap |
//! | a node dies with what was just said to it | hears it never: whoever must not miss anything keeps it in a store |

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::words::{Wrong, as_text};

pub use following::{Following, MAX_SUBJECTS, Question, Telling, Word};
pub use interest::Interest;
pub use speakers::{ANNOUNCED, Age, MAX_AGES, SPOKEN_MS, Saying, Speakers};

mod following;
mod interest;
mod speakers;

/// The longest subject, in bytes.
pub const MAX_SUBJECT_BYTES: usize = 255;
/// What may be said in one event, in bytes. What is longer has a place in a store, and the event names it.
pub const MAX_VALUE_BYTES: usize = 256 << 10;
/// A node remembers so many events,
pub const MAX_RECENT: usize = 8_192;
/// and so many bytes of them.
pub const MAX_RECENT_BYTES: usize = 16 << 20;
/// What an event takes in memory besides its value and its subject, or more.
const EVENT_BYTES: usize = 128;

as_text! { Subject Pattern }

/// What an event is about: words with dots between them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subject(String);

/// Which subjects somebody listens to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(String);

impl Subject {
    /// As text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Pattern {
    /// All subjects.
    #[must_use]
    pub fn all() -> Pattern {
        Pattern(">".into())
    }

    /// What all subjects begin with that it matches.
    #[must_use]
    pub fn prefix(&self) -> &str {
        let open = |(at, word): (usize, &str)| matches!(word, "*" | ">").then_some(at);
        let mut begin = 0;
        let words = self.0.split('.').map(|word| {
            let at = begin;
            begin += word.len() + 1;
            (at, word)
        });
        words.into_iter().find_map(open).map_or(&self.0, |at| &self.0[..at])
    }

    /// Whether it matches all that `other` does.
    #[must_use]
    pub fn covers(&self, other: &Pattern) -> bool {
        let (mut wanted, mut words) = (self.0.split('.'), other.0.split('.'));
        loop {
            match (wanted.next(), words.next()) {
                (None, None) | (Some(">"), Some(_)) => return true,
                (Some("*"), Some(word)) if word != ">" => {}
                (Some(wanted), Some(word)) if wanted == word => {}
                _ => return false,
            }
        }
    }

    /// Whether somebody listens to `subject`.
    #[must_use]
    pub fn matches(&self, subject: &Subject) -> bool {
        let (mut wanted, mut words) = (self.0.split('.'), subject.0.split('.'));
        loop {
            match (wanted.next(), words.next()) {
                (None, None) | (Some(">"), Some(_)) => return true,
                (Some("*"), Some(_)) => {}
                (Some(wanted), Some(word)) if wanted == word => {}
                _ => return false,
            }
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Subject {
    type Err = Wrong;

    fn from_str(text: &str) -> Result<Subject, Wrong> {
        if are_words(text) && !text.split('.').any(|word| matches!(word, "*" | ">")) {
            return Ok(Subject(text.into()));
        }
        Err(Wrong(format!(
            "`{}` is no subject: it is words with dots between them, as in `orders.created`, without spaces, and has \
             {MAX_SUBJECT_BYTES} bytes at most",
            text.escape_debug()
        )))
    }
}

impl FromStr for Pattern {
    type Err = Wrong;

    fn from_str(text: &str) -> Result<Pattern, Wrong> {
        let mut words = text.split('.').rev().skip(1);
        if are_words(text) && !words.any(|word| word == ">") {
            return Ok(Pattern(text.into()));
        }
        Err(Wrong(format!(
            "`{}` names no subjects: it looks like `orders.created`, `orders.*` for any one word, or `orders.>` for all that \
             follows",
            text.escape_debug()
        )))
    }
}

fn are_words(text: &str) -> bool {
    let plain = |char: char| !char.is_whitespace() && !char.is_control() && !"*>".contains(char);
    // Whoever means a part of a word would hear nothing.
    let is_word = |word: &str| !word.is_empty() && word.chars().all(plain);
    text.len() <= MAX_SUBJECT_BYTES
        && text.split('.').all(|word| matches!(word, "*" | ">") || is_word(word))
}

/// What somebody has said.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Event {
    /// What it is about.
    pub subject: Subject,
    /// What was said.
    pub value: Vec<u8>,
    /// The node to which it was said.
    pub node: NodeId,
}

/// What a node has heard, and tells whoever listens there.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Heard {
    /// Something was said.
    Event(Arc<Event>),
    /// Something may have been said here that this node has not heard.
    Gap,
    /// Nothing; but from here on it hears about subjects of which it had not heard.
    More,
}

/// How far somebody has read what a node has heard. Good as long as that runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Place {
    /// Another one each time that a node starts.
    pub life: u64,
    /// The number of what comes next.
    pub next: u64,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{}", self.life, self.next)
    }
}

impl FromStr for Place {
    type Err = Wrong;

    fn from_str(text: &str) -> Result<Place, Wrong> {
        let place = text.split_once('-').and_then(|(life, next)| {
            Some(Place { life: u64::from_str_radix(life, 16).ok()?, next: next.parse().ok()? })
        });
        place.ok_or_else(|| Wrong("that is not the id of an event".to_string()))
    }
}

/// What a node has heard last, in the order in which it did.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Recent {
    life: u64,
    /// The number of the first that it remembers.
    first: u64,
    heard: VecDeque<Heard>,
    bytes: usize,
}

impl Recent {
    /// That of a node which has just started. No two starts have the same `life`.
    #[must_use]
    pub fn new(life: u64) -> Recent {
        Recent { life, first: 0, heard: VecDeque::new(), bytes: 0 }
    }

    /// Where somebody begins who listens from now on.
    #[must_use]
    pub fn end(&self) -> Place {
        Place { life: self.life, next: self.first + self.heard.len() as u64 }
    }

    /// Remembers something, and forgets what there is no room for.
    pub fn hear(&mut self, heard: Heard) {
        // Each gap is told, also one right after another: whoever was told of the first has begun anew since.
        self.bytes += size(&heard);
        self.heard.push_back(heard);
        while self.heard.len() > MAX_RECENT || self.bytes > MAX_RECENT_BYTES {
            let Some(oldest) = self.heard.pop_front() else { return };
            self.bytes -= size(&oldest);
            self.first += 1;
        }
    }

    /// What comes at `place`, and where that is: later than asked where it is not known any more, or was in another life.
    pub fn from(&self, place: Place) -> (Place, impl Iterator<Item = &Heard>) {
        let end = self.end();
        let next = match place {
            Place { life, next } if life == self.life && next <= end.next => next.max(self.first),
            _ => self.first,
        };
        let skipped = usize::try_from(next - self.first).unwrap_or(usize::MAX);
        let next = if bug!(forgotten_events_leave_no_gap) { place.next } else { next };
        (Place { next, ..end }, self.heard.range(skipped..))
    }
}

fn size(heard: &Heard) -> usize {
    match heard {
        Heard::Event(event) => event.value.len() + event.subject.0.len() + EVENT_BYTES,
        Heard::Gap | Heard::More => EVENT_BYTES,
    }
}

#[cfg(test)]
mod tests;
