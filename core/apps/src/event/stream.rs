//! The protocol by which a node streams its events to a node with subscribers, and by which the
//! follower detects gaps.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::{Event, EventCursor, FeedItem, Pattern, Recent};

/// Maximum number of patterns in a subscription to another node. A node with more patterns
/// subscribes to all subjects.
pub const MAX_SUBJECTS: usize = 64;
/// Maximum number of events scanned per batch. Publishers are blocked during the scan.
const BATCH: usize = 64;
quorate_machine::limit!(BATCH: usize, 1..=4);
/// Soft limit on the size of the event values in one batch, in bytes.
const BATCH_BYTES: usize = 1 << 20;
quorate_machine::limit!(BATCH_BYTES: usize, 1..=1_024);

/// A subscription request from a follower to another node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Question {
    /// The cursor to resume from, or `None` to receive only new events.
    pub from: Option<EventCursor>,
    /// The patterns of the subjects to send.
    pub subjects: Vec<Pattern>,
}

/// A message in the event stream from a node to its follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FeedMessage {
    /// The stream is complete from this cursor on: it contains every matching event published on
    /// the sender.
    From(EventCursor),
    /// An event, with the sequence number of the item after it.
    Said(u64, Event),
    /// A progress marker: there are no more matching events before this sequence number.
    Nothing(u64),
}

/// The sender's state of an event stream to one follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FeedSender {
    subjects: Vec<Pattern>,
    cursor: EventCursor,
    begun: bool,
    /// The intended start of the stream, if the follower could not supply a cursor. It is sent
    /// first, so that the follower can detect evicted events.
    intended_start: Option<EventCursor>,
    /// The first wanted sequence number for each pattern. An event is skipped if it precedes the
    /// numbers of all patterns that match it.
    since: Vec<(Pattern, u64)>,
}

impl FeedSender {
    /// Starts a stream for a subscription request. Returns `None` if the request has too many
    /// patterns.
    #[must_use]
    pub fn begin(question: Question, recent: &Recent) -> Option<FeedSender> {
        let Question { from, subjects } = question;
        let cursor = from.unwrap_or_else(|| recent.end());
        (subjects.len() <= MAX_SUBJECTS).then_some(FeedSender {
            subjects,
            cursor,
            begun: false,
            intended_start: None,
            since: Vec::new(),
        })
    }

    pub(super) fn since(
        self,
        named: Option<EventCursor>,
        since: Vec<(Pattern, u64)>,
    ) -> FeedSender {
        FeedSender { intended_start: named, since, ..self }
    }

    /// Returns whether the follower wants `event`, which is the item just before the cursor.
    fn is_wanted(&self, event: &Event) -> bool {
        let since = self.since.iter().filter(|(wanted, _)| wanted.matches(&event.subject));
        since.map(|(_, since)| *since).min().is_none_or(|since| since < self.cursor.next)
            && self.subjects.iter().any(|subject| subject.matches(&event.subject))
    }

    /// Returns whether everything in `recent` has been sent.
    #[must_use]
    pub fn is_done(&self, recent: &Recent) -> bool {
        self.begun && self.cursor == recent.end()
    }

    /// Returns the next batch of messages. If no event matched, the batch only reports the
    /// position.
    pub fn words(&mut self, me: NodeId, recent: &Recent) -> Vec<FeedMessage> {
        let (begin, items) = recent.from(self.cursor);
        let mut words: Vec<FeedMessage> =
            self.intended_start.take().map(FeedMessage::From).into_iter().collect();
        if !core::mem::replace(&mut self.begun, true) || begin != self.cursor {
            words.push(FeedMessage::From(begin));
        }
        self.cursor = begin;
        let mut bytes = 0;
        for items in items.take(BATCH::get()) {
            self.cursor.next += 1;
            if let FeedItem::Event(event) = items
                && event.node == me
                && event.zone.is_none()
                && self.is_wanted(event)
            {
                bytes += event.value.len();
                words.push(FeedMessage::Said(self.cursor.next, (**event).clone()));
            }
            if bytes > BATCH_BYTES::get() {
                break;
            }
        }
        words.push(FeedMessage::Nothing(self.cursor.next));
        words
    }
}

/// A follower's position in another node's event stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Following {
    /// The cursor to resume from after reconnecting.
    pub place: Option<EventCursor>,
}

impl Following {
    /// Processes a stream message and returns the item to deliver, if any. `before` means that
    /// subscribers existed before this connection. If so, a stream that starts without a known
    /// cursor produces a gap.
    pub fn take(&mut self, message: FeedMessage, before: bool) -> Option<FeedItem> {
        match message {
            FeedMessage::From(begins) => {
                let is_whole = self.place.map_or(!before, |cursor| cursor == begins);
                bug!(new_lives_leave_no_gap =>
                    let is_whole = is_whole || self.place.is_some_and(|it| it.life != begins.life));
                self.place = Some(begins);
                (!is_whole).then_some(FeedItem::Gap)
            }
            FeedMessage::Said(next, event) => {
                bug!(events_are_counted_by_one =>
                    let next = self.place.map_or(next, |cursor| cursor.next + 1));
                self.advance_to(next);
                Some(FeedItem::Event(Arc::new(event)))
            }
            FeedMessage::Nothing(next) => {
                self.advance_to(next);
                None
            }
        }
    }

    fn advance_to(&mut self, next: u64) {
        if let Some(cursor) = &mut self.place {
            cursor.next = next;
        }
    }
}
