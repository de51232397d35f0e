//! Pub/sub events: a program publishes a value to a subject such as `orders.created`, and every
//! matching subscriber receives it.
//!
//! A subject is a sequence of dot-separated words. Subscriptions may use wildcards, as in NATS: in
//! `orders.*` the `*` matches exactly one word, and in `orders.>` the `>` matches one or more.
//!
//! Events are not persisted. Only the latest ones are buffered in memory ([`Recent`]), on the node
//! where they were published and on nodes with subscribers. A node with subscribers follows all
//! other nodes ([`Following`]). Each of those sends only the events published locally, filtered by
//! the follower's subscriptions ([`Interest`]). An event is therefore delivered once, and one
//! publisher's events arrive in order as long as it publishes to one node. In a large mesh a node
//! follows only the nodes that publish to its subjects ([`WantedSubjects`]). Publishers never wait
//! for a subscriber. As entries of a store, each event would have to be signed, stored and pruned.
//!
//! A broken connection resumes from its last position. If the events published in the meantime are
//! no longer buffered, all subscribers receive a [gap](FeedItem::Gap) marker instead, so that the loss
//! is visible:
//!
//! | situation | effect on a subscriber |
//! |---|---|
//! | a connection between nodes breaks briefly | receives the remaining events |
//! | the outage outlasts the other node's buffer, or that node restarts | receives a gap |
//! | the subscriber reads too slowly for its node's buffer | receives a gap |
//! | a node dies just after an event was published to it | never receives the event; data that must not be lost belongs in a store |

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::values::{Name, ValidationError, as_text};
use crate::zone::ZoneId;

pub use interest::Interest;
pub use publishers::{ANNOUNCED, Age, MAX_AGES, PublishedSubjects, SPOKEN_MS, WantedSubjects};
pub use relayed::RelayedEvents;
pub use stream::{FeedMessage, FeedSender, Following, MAX_SUBJECTS, Question};

mod interest;
mod publishers;
mod relayed;
mod stream;

/// Maximum length of a subject, in bytes.
pub const MAX_SUBJECT_BYTES: usize = 255;
/// Maximum size of an event's value, in bytes. Put larger data in a store and refer to it from the
/// event.
pub const MAX_VALUE_BYTES: usize = 256 << 10;
/// Maximum number of recent events that a node buffers.
pub const MAX_RECENT: usize = 8_192;
quorate_machine::limit!(pub MAX_RECENT: usize, 4..=64);
/// Maximum total size of the recent events that a node buffers, in bytes.
pub const MAX_RECENT_BYTES: usize = 16 << 20;
quorate_machine::limit!(pub MAX_RECENT_BYTES: usize, 1_024..=16_384);
/// Upper bound on an event's memory overhead beyond its value and subject, in bytes.
const EVENT_BYTES: usize = 128;

as_text! { Subject Pattern }

/// The subject of an event: a sequence of dot-separated words.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subject(String);

/// A subscription pattern: a subject that may contain the wildcards `*` and `>`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(String);

impl Subject {
    /// Returns the subject as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Pattern {
    /// Returns the pattern that matches every subject.
    #[must_use]
    pub fn all() -> Pattern {
        Pattern(">".into())
    }

    /// Returns the literal prefix shared by all subjects that this pattern matches.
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

    /// Returns whether this pattern matches every subject that `other` matches.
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

    /// Returns whether this pattern matches `subject`.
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
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Subject, ValidationError> {
        if are_words(text) && !text.split('.').any(|word| matches!(word, "*" | ">")) {
            return Ok(Subject(text.into()));
        }
        Err(ValidationError(format!(
            "`{}` is not a valid subject: use dot-separated words without spaces, as in \
             `orders.created`, and at most {MAX_SUBJECT_BYTES} bytes",
            text.escape_debug()
        )))
    }
}

impl FromStr for Pattern {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Pattern, ValidationError> {
        let mut words = text.split('.').rev().skip(1);
        if are_words(text) && !words.any(|word| word == ">") {
            return Ok(Pattern(text.into()));
        }
        Err(ValidationError(format!(
            "`{}` is not a valid subject pattern: use a subject such as `orders.created`, \
             `orders.*` to match any one word, or `orders.>` to match one or more words",
            text.escape_debug()
        )))
    }
}

fn are_words(text: &str) -> bool {
    let plain = |char: char| !char.is_whitespace() && !char.is_control() && !"*>".contains(char);
    // Reject a wildcard inside a word, because such a pattern would silently match nothing.
    let is_word = |word: &str| !word.is_empty() && word.chars().all(plain);
    text.len() <= MAX_SUBJECT_BYTES
        && text.split('.').all(|word| matches!(word, "*" | ">") || is_word(word))
}

/// A published event.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Event {
    /// The subject to which the event was published.
    pub subject: Subject,
    /// The event's payload.
    pub value: Vec<u8>,
    /// The node on which the event was published.
    pub node: NodeId,
    /// The application that published the event. It follows the event on the wire, where earlier
    /// versions ignore it.
    #[serde(skip)]
    pub app: Option<Name>,
    /// The zone in which the event was published, if that is another one.
    #[serde(skip)]
    pub zone: Option<ZoneId>,
}

/// The events that a subscriber receives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    /// The patterns of their subjects.
    pub subjects: Vec<Pattern>,
    /// If not empty, the only applications whose events are wanted.
    pub apps: Vec<Name>,
    /// Whether the subscriber is another zone, which gets only this zone's own events and gaps.
    pub is_export: bool,
}

impl Selector {
    /// Returns whether the subscriber receives `item`.
    #[must_use]
    pub fn selects(&self, item: &FeedItem) -> bool {
        match item {
            FeedItem::Event(event) => {
                self.subjects.iter().any(|it| it.matches(&event.subject))
                    && (self.apps.is_empty()
                        || event.app.as_ref().is_some_and(|it| self.apps.contains(it)))
                    && (!self.is_export || event.zone.is_none())
            }
            FeedItem::Gap => true,
            FeedItem::ZoneGap => !self.is_export,
            FeedItem::More => false,
        }
    }
}

/// An item that a node has received and delivers to its local subscribers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FeedItem {
    /// A published event.
    Event(Arc<Event>),
    /// A gap: the node may have missed events at this point.
    Gap,
    /// A gap in the events of another zone.
    ZoneGap,
    /// A marker with no content: from this point on the node subscribes to additional subjects.
    More,
}

/// A subscriber's cursor in a node's buffer of recent events. Valid until that node restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EventCursor {
    /// The node's incarnation, which changes at every start.
    pub life: u64,
    /// The sequence number of the next item to read.
    pub next: u64,
}

impl fmt::Display for EventCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{}", self.life, self.next)
    }
}

impl FromStr for EventCursor {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<EventCursor, ValidationError> {
        let cursor = text.split_once('-').and_then(|(life, next)| {
            Some(EventCursor {
                life: u64::from_str_radix(life, 16).ok()?,
                next: next.parse().ok()?,
            })
        });
        cursor.ok_or_else(|| ValidationError("not a valid event ID".to_string()))
    }
}

/// A bounded buffer of the events that a node received most recently, in order of arrival.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Recent {
    incarnation: u64,
    /// The sequence number of the oldest buffered item.
    first: u64,
    /// Each item, and the cursor after it on the node where it was published.
    items: VecDeque<(FeedItem, EventCursor)>,
    bytes: usize,
}

impl Recent {
    /// Returns an empty buffer for a node that has just started. The incarnation `life` must be
    /// different at every start.
    #[must_use]
    pub fn new(life: u64) -> Recent {
        Recent { incarnation: life, first: 0, items: VecDeque::new(), bytes: 0 }
    }

    /// Returns the cursor just past the newest item, where a new subscriber starts.
    #[must_use]
    pub fn end(&self) -> EventCursor {
        EventCursor { life: self.incarnation, next: self.first + self.items.len() as u64 }
    }

    /// Appends an item, and evicts the oldest items if the buffer is over its limits.
    pub fn hear(&mut self, item: FeedItem) {
        self.push(item, None);
    }

    /// Appends an item, and evicts the oldest if necessary. `origin` is the cursor after the event in
    /// its publisher's buffer, or `None` if that is this buffer.
    pub fn push(&mut self, item: FeedItem, origin: Option<EventCursor>) {
        let end = self.end();
        let origin = origin.unwrap_or(EventCursor { next: end.next + 1, ..end });
        // Consecutive gaps are not merged: a subscriber that saw the first may have resynchronized
        // since, and must see the second.
        self.bytes += size(&item);
        self.items.push_back((item, origin));
        while self.items.len() > MAX_RECENT::get() || self.bytes > MAX_RECENT_BYTES::get() {
            let Some((oldest, _)) = self.items.pop_front() else { return };
            self.bytes -= size(&oldest);
            self.first += 1;
        }
    }

    /// Returns the effective start cursor and the items from there on. If `cursor` has been evicted
    /// or is from another incarnation, reading starts at the oldest buffered item.
    pub fn from(&self, cursor: EventCursor) -> (EventCursor, impl Iterator<Item = &FeedItem>) {
        let end = self.end();
        let next = match cursor {
            EventCursor { life, next } if life == self.incarnation && next <= end.next => {
                next.max(self.first)
            }
            _ => self.first,
        };
        let skipped = usize::try_from(next - self.first).unwrap_or(usize::MAX);
        bug!(forgotten_events_leave_no_gap => let next = cursor.next);
        (EventCursor { next, ..end }, self.items.range(skipped..).map(|(item, _)| item))
    }

    /// Translates the cursor after an event to that on the node where it was published. Returns
    /// `None` if the event is no longer buffered.
    #[must_use]
    pub fn origin(&self, after: EventCursor) -> Option<EventCursor> {
        let index = usize::try_from(after.next.checked_sub(self.first + 1)?).ok()?;
        self.items.get(index).filter(|_| after.life == self.incarnation).map(|(_, origin)| *origin)
    }
}

fn size(item: &FeedItem) -> usize {
    match item {
        FeedItem::Event(event) => event.value.len() + event.subject.0.len() + EVENT_BYTES,
        FeedItem::Gap | FeedItem::ZoneGap | FeedItem::More => EVENT_BYTES,
    }
}

#[cfg(test)]
mod tests;
