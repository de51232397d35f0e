//! A node's local subscriptions, which determine what it requests from other nodes.
//!
//! A new subject is requested from other nodes before its subscriber is notified that the
//! subscription is live. A subject stays requested for a while after its last subscriber leaves,
//! because a disconnected subscriber usually returns. A subscriber that returns later than that
//! gets a gap, since the node did not receive the events published in between.

use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;

use super::{EventCursor, FeedItem, MAX_SUBJECTS, Pattern, Recent};

/// The patterns that have a local subscriber or recently had one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Interest {
    subjects: SortedMap<Pattern, Subscription>,
    /// Incremented whenever the set of patterns to request from other nodes changes.
    version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Subscription {
    subscribers: usize,
    /// The sequence number after which this node has received events for the pattern.
    since: u64,
    /// When the last subscriber left.
    left: Option<Time>,
}

impl Interest {
    /// Adds a subscriber to `subjects`, optionally resuming from cursor `from` in `recent`. Returns
    /// the cursor to read from, and whether the node has been receiving all these subjects since
    /// `from`.
    pub fn listen(
        &mut self,
        subjects: &[Pattern],
        from: Option<EventCursor>,
        recent: &mut Recent,
    ) -> (EventCursor, bool) {
        let (before, now) = (self.subjects(), recent.end().next);
        // Find the earliest point since which any pattern has covered the subject.
        let covered_since = |subject: &Pattern| {
            let all = self.subjects.iter().filter(|(wanted, _)| wanted.covers(subject));
            all.map(|(_, wanted)| wanted.since).min()
        };
        let since: Vec<Option<u64>> = subjects.iter().map(covered_since).collect();
        if since.contains(&None) {
            // The marker separates the cursors of earlier subscribers from those of new ones.
            recent.hear(FeedItem::More);
        }
        let end = recent.end();
        let cursor = from.filter(|cursor| cursor.life == end.life);
        let mut is_known = cursor == from;
        for (subject, since) in subjects.iter().zip(since) {
            let since = since.unwrap_or(now);
            let new = Subscription { subscribers: 0, since, left: None };
            let wanted = self.subjects.entry(subject.clone()).or_insert(new);
            wanted.subscribers += 1;
            wanted.left = None;
            let is_heard = cursor.is_none_or(|cursor| since < cursor.next);
            bug!(filters_leave_no_gap => let is_heard = true);
            is_known &= is_heard;
        }
        self.version += u64::from(self.subjects() != before);
        (cursor.unwrap_or(end), is_known)
    }

    /// Removes a subscriber from `subjects`.
    pub fn leave(&mut self, subjects: &[Pattern], now: Time) {
        for subject in subjects {
            if let Some(wanted) = self.subjects.get_mut(subject) {
                wanted.subscribers = wanted.subscribers.saturating_sub(1);
                wanted.left = (wanted.subscribers == 0).then_some(now);
            }
        }
    }

    /// Drops the patterns that have had no subscriber since `time`. Returns whether any was
    /// dropped.
    pub fn forget(&mut self, time: Time) -> bool {
        let is_over = |wanted: &Subscription| wanted.left.is_some_and(|left| left <= time);
        if !self.subjects.values().any(is_over) {
            return false;
        }
        let before = self.subjects();
        self.subjects.retain(|_, wanted| !is_over(wanted));
        self.version += u64::from(self.subjects() != before);
        true
    }

    /// Returns whether there are no current or recent subscribers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Returns the patterns to request from other nodes.
    #[must_use]
    pub fn subjects(&self) -> Vec<Pattern> {
        let is_too_many = self.subjects.len() > MAX_SUBJECTS;
        bug!(asks_for_more_than_may_be => let is_too_many = false);
        if is_too_many {
            return vec![Pattern::all()];
        }
        let is_covered =
            |one: &Pattern| self.subjects.keys().any(|other| other != one && other.covers(one));
        self.subjects.keys().filter(|one| !is_covered(one)).cloned().collect()
    }

    /// Returns a counter that increases whenever the patterns to request change. It is non-zero
    /// after the first subscription.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }
}
