//! Publisher discovery for meshes that are too large for a node to follow every other node.
//!
//! A node announces the subjects that are published on it ([`PublishedSubjects`]), and a node with subscribers
//! follows the nodes whose subjects it wants ([`WantedSubjects`]). An announcement arrives after the
//! event that caused it. A follower that learns of a publisher late therefore requests, for each
//! subject, all events published *since it subscribed to that subject*. The request uses durations,
//! because the nodes' clocks are unrelated.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;

use super::{EventCursor, FeedSender, MAX_SUBJECTS, Pattern, Question, Recent, Subject};

/// Maximum number of patterns that a node announces, and maximum length of each in bytes. The first
/// half are exact subjects, later ones cover everything under a first word, and the last covers all
/// subjects.
pub const ANNOUNCED: (usize, usize) = (16, 64);
/// How long a subject stays announced after its last event, in milliseconds.
pub const SPOKEN_MS: u64 = 600_000;
/// Maximum number of subscription ages in one request.
pub const MAX_AGES: usize = 2 * MAX_SUBJECTS;

/// Resolution of the recorded publication times, in milliseconds.
const TIME_RESOLUTION_MS: u64 = 1_000;
/// Maximum number of recorded publication times. Beyond it the oldest are merged.
const MAX_TIMES: usize = 1_024;
quorate_machine::limit!(MAX_TIMES: usize, 2..=8);

/// The subjects and times of the events recently published on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PublishedSubjects {
    subjects: SortedMap<Pattern, Time>,
    /// Pairs of a sequence number and a time. The events from that number up to the next pair were
    /// published before that time.
    times: VecDeque<(u64, Time)>,
}

impl PublishedSubjects {
    /// Records the publication of an event that will be the next item in `recent`. Returns whether
    /// the announcement must be updated.
    pub fn said(&mut self, subject: &Subject, recent: &Recent, now: Time) -> bool {
        if self.times.back().is_none_or(|(_, before)| *before <= now) {
            self.times.push_back((recent.end().next, now.after_ms(TIME_RESOLUTION_MS)));
        }
        if self.times.len() > MAX_TIMES::get()
            && let Some((first, _)) = self.times.pop_front()
        {
            self.times[0].0 = first;
        }
        if let Some((_, last)) = self.subjects.iter_mut().find(|(known, _)| known.matches(subject))
        {
            *last = now;
            return false;
        }
        let ((most, bytes), known) = (ANNOUNCED, self.subjects.len());
        let below = subject
            .0
            .split_once('.')
            .map_or_else(|| subject.0.clone(), |(first, _)| format!("{first}.>"));
        let pattern = match () {
            () if known < most / 2 && subject.0.len() <= bytes => Pattern(subject.0.clone()),
            () if known < most - 1 && below.len() <= bytes => Pattern(below),
            () => Pattern::all(),
        };
        self.subjects.insert(pattern, now);
        bug!(further_subjects_are_not_announced => return known == 0);
        true
    }

    /// Drops the subjects that have had no event for [`SPOKEN_MS`].
    pub fn forget(&mut self, now: Time) {
        self.subjects.retain(|_, last| last.after_ms(SPOKEN_MS) > now);
    }

    /// Returns the patterns to announce.
    pub fn subjects(&self) -> impl Iterator<Item = &Pattern> {
        self.subjects.keys()
    }

    /// Starts a stream for a subscription request. `ages` gives how long the follower has been
    /// subscribed to each pattern.
    #[must_use]
    pub fn answer(
        &self,
        mut question: Question,
        ages: &[Age],
        recent: &Recent,
        now: Time,
    ) -> Option<FeedSender> {
        let is_spoken =
            |(wanted, _): &&Age| self.subjects().any(|subject| subject.overlaps(wanted));
        let spoken = ages.iter().take(MAX_AGES).filter(is_spoken);
        let since: Vec<(Pattern, u64)> = spoken
            .map(|(wanted, ago_ms)| (wanted.clone(), self.since(*ago_ms, recent, now)))
            .collect();
        let (end, first) = (recent.end(), since.iter().map(|(_, next)| *next).min());
        let named =
            question.from.is_none().then(|| EventCursor { next: first.unwrap_or(end.next), ..end });
        question.from = question.from.or(named);
        Some(FeedSender::begin(question, recent)?.since(named, since))
    }

    /// Returns the sequence number in `recent` that covers all events published in the last
    /// `ago_ms` milliseconds, as measured by another node's clock.
    fn since(&self, ago_ms: u64, recent: &Recent, now: Time) -> u64 {
        // Allow for clock rates that differ by up to 10%.
        let from = Time(now.0.saturating_sub(ago_ms.saturating_mul(1_125)));
        let first = self.times.iter().find(|(_, before)| *before > from);
        let first = first.filter(|_| ago_ms > 0);
        bug!(first_events_are_not_asked_for => let first = None);
        first.map_or(recent.end().next, |(first, _)| *first)
    }
}

/// A pattern and the age of its subscription, in milliseconds.
pub type Age = (Pattern, u64);

/// The time since which this node has been subscribed to each pattern. Determines the publishers to
/// follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WantedSubjects {
    wanted: SortedMap<Pattern, Time>,
}

impl WantedSubjects {
    /// Sets the patterns that currently have subscribers.
    pub fn want(&mut self, subjects: &[Pattern], now: Time) {
        for subject in subjects {
            let covering = self.wanted.iter().filter(|(pattern, _)| pattern.covers(subject));
            let since = covering.map(|(_, since)| *since).min().unwrap_or(now);
            self.wanted.insert(subject.clone(), since);
        }
        // Retain patterns that a wider one covers, because their subscriptions may be older than
        // the wider one.
        self.wanted.retain(|pattern, _| subjects.iter().any(|subject| subject.covers(pattern)));
        if self.wanted.len() > MAX_AGES {
            let oldest = |subject: &Pattern| {
                let covered = self.wanted.iter().filter(|(pattern, _)| subject.covers(pattern));
                (subject.clone(), covered.map(|(_, since)| *since).fold(now, Time::min))
            };
            self.wanted = subjects.iter().map(oldest).collect();
        }
    }

    /// Returns whether this node should follow a node that announces these patterns.
    #[must_use]
    pub fn wants(&self, announced: &[Pattern]) -> bool {
        self.wanted.keys().any(|wanted| announced.iter().any(|subject| subject.overlaps(wanted)))
    }

    /// Returns the subscription ages for a request that the peer will read within `margin_ms`.
    /// Patterns added at time `new` get age 0, because their subscribers are not live yet and need
    /// no earlier events.
    #[must_use]
    pub fn ages(&self, now: Time, margin_ms: u64, new: Option<Time>) -> Vec<Age> {
        bug!(new_subjects_begin_all_anew => if self.wanted.values().any(|it| Some(*it) == new) {
            return self.wanted.keys().map(|wanted| (wanted.clone(), 0)).collect();
        });
        let age = |since: Time| {
            if Some(since) == new { 0 } else { now.since_us(since) / 1_000 + margin_ms }
        };
        self.wanted.iter().map(|(wanted, since)| (wanted.clone(), age(*since))).collect()
    }
}

impl Pattern {
    /// Returns whether some subject matches both patterns.
    #[must_use]
    pub fn overlaps(&self, other: &Pattern) -> bool {
        let (mut own, mut others) = (self.0.split('.'), other.0.split('.'));
        loop {
            match (own.next(), others.next()) {
                (None, None) | (Some(">"), Some(_)) | (Some(_), Some(">")) => return true,
                (Some(own), Some(other)) if own == other || own == "*" || other == "*" => {}
                _ => return false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_published_subject_is_announced_within_the_limits() {
        let (mut saying, recent) = (PublishedSubjects::default(), Recent::new(1));
        let long = format!("{}.x", "y".repeat(100));
        let texts = (0..40).map(|n| format!("kind{}.thing{n}", n / 2)).chain([long, "one".into()]);
        for subject in texts.map(|text| text.parse::<Subject>().unwrap()) {
            saying.said(&subject, &recent, Time::ZERO);
            assert!(saying.subjects().any(|pattern| pattern.matches(&subject)), "{subject}");
            assert!(saying.subjects().count() <= ANNOUNCED.0);
            assert!(saying.subjects().all(|pattern| pattern.0.len() <= ANNOUNCED.1));
        }
        saying.forget(Time::ZERO.after_ms(SPOKEN_MS));
        assert_eq!(saying.subjects().count(), 0);
    }

    #[test]
    fn patterns_overlap_where_a_subject_fits_both() {
        let patterns = [">", "a", "a.>", "a.*", "*.b", "a.b", "b.*.c", "*.*.>"]
            .map(|text| Pattern(text.into()));
        let subjects =
            ["a", "b", "a.b", "a.c", "b.b", "a.b.c", "b.b.c"].map(|text| Subject(text.into()));
        for (one, other) in
            patterns.iter().flat_map(|one| patterns.iter().map(move |other| (one, other)))
        {
            let fits =
                subjects.iter().any(|subject| one.matches(subject) && other.matches(subject));
            assert_eq!(one.overlaps(other), fits, "{one} and {other}");
        }
    }
}
