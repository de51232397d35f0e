//! Who speaks of what, where there are too many nodes to follow each.
//!
//! A node announces the subjects of what is said to it ([`Saying`]), and one where somebody listens follows those whose subjects
//! it wants ([`Speakers`]). An announcement comes after the event that caused it. So whoever hears of a node late asks for all
//! that was said there of each subject *while it has listened to that*: lengths of time, since their clocks have nothing in common.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use quorate_machine::Time;

use super::{MAX_SUBJECTS, Pattern, Place, Question, Recent, Subject, Telling};

/// A node announces so many patterns at most, of so many bytes each: half of them subjects as they are, then all below a first
/// word, and in the end everything.
pub const ANNOUNCED: (usize, usize) = (16, 64);
/// A subject is announced for so long after the last event.
pub const SPOKEN_MS: u64 = 600_000;
/// So many ages go with a question at most.
pub const MAX_AGES: usize = 2 * MAX_SUBJECTS;

/// When something was said is remembered to about this,
const GRAIN_MS: u64 = 1_000;
/// so many times. The oldest are taken together.
const MAX_TIMES: usize = 1_024;

/// What was said to this node lately: about what, and when.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Saying {
    subjects: BTreeMap<Pattern, Time>,
    /// From this number on, everything was said before this time.
    times: VecDeque<(u64, Time)>,
}

impl Saying {
    /// Something is said, which comes next in `recent`. Whether other subjects have to be announced.
    pub fn said(&mut self, subject: &Subject, recent: &Recent, now: Time) -> bool {
        if self.times.back().is_none_or(|(_, before)| *before <= now) {
            self.times.push_back((recent.end().next, now.after_ms(GRAIN_MS)));
        }
        if self.times.len() > MAX_TIMES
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
        known == 0 || !bug!(further_subjects_are_not_announced)
    }

    /// Forgets subjects of which nothing was said for long.
    pub fn forget(&mut self, now: Time) {
        self.subjects.retain(|_, last| last.after_ms(SPOKEN_MS) > now);
    }

    /// What is to be announced.
    pub fn subjects(&self) -> impl Iterator<Item = &Pattern> {
        self.subjects.keys()
    }

    /// Answers a question of a node that has wanted each of some subjects for so long.
    #[must_use]
    pub fn answer(
        &self,
        mut question: Question,
        ages: &[Age],
        recent: &Recent,
        now: Time,
    ) -> Option<Telling> {
        let is_spoken =
            |(wanted, _): &&Age| self.subjects().any(|subject| subject.overlaps(wanted));
        let spoken = ages.iter().take(MAX_AGES).filter(is_spoken);
        let since: Vec<(Pattern, u64)> = spoken
            .map(|(wanted, ago_ms)| (wanted.clone(), self.since(*ago_ms, recent, now)))
            .collect();
        let (end, first) = (recent.end(), since.iter().map(|(_, next)| *next).min());
        let named =
            question.from.is_none().then(|| Place { next: first.unwrap_or(end.next), ..end });
        question.from = question.from.or(named);
        Some(Telling::begin(question, recent)?.since(named, since))
    }

    /// From which number on `recent` has all that was said in the last so many milliseconds of another node's.
    fn since(&self, ago_ms: u64, recent: &Recent, now: Time) -> u64 {
        // Clocks differ in rate by a tenth at most.
        let from = Time(now.0.saturating_sub(ago_ms.saturating_mul(1_125)));
        let first = self.times.iter().find(|(_, before)| *before > from);
        let first = first.filter(|_| ago_ms > 0 && !bug!(first_events_are_not_asked_for));
        first.map_or(recent.end().next, |(first, _)| *first)
    }
}

/// A pattern, and for how many milliseconds it has been wanted.
pub type Age = (Pattern, u64);

/// Since when a node has wanted to hear of each subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Speakers {
    wanted: BTreeMap<Pattern, Time>,
}

impl Speakers {
    /// These subjects are listened to now.
    pub fn want(&mut self, subjects: &[Pattern], now: Time) {
        for subject in subjects {
            let covering = self.wanted.iter().filter(|(known, _)| known.covers(subject));
            let since = covering.map(|(_, since)| *since).min().unwrap_or(now);
            self.wanted.insert(subject.clone(), since);
        }
        // What a wider pattern has taken in was wanted for longer than that one.
        self.wanted.retain(|known, _| subjects.iter().any(|subject| subject.covers(known)));
        if self.wanted.len() > MAX_AGES {
            let oldest = |subject: &Pattern| {
                let covered = self.wanted.iter().filter(|(known, _)| subject.covers(known));
                (subject.clone(), covered.map(|(_, since)| *since).fold(now, Time::min))
            };
            self.wanted = subjects.iter().map(oldest).collect();
        }
    }

    /// Whether a node that announces these subjects is to be followed.
    #[must_use]
    pub fn wants(&self, announced: &[Pattern]) -> bool {
        self.wanted.keys().any(|wanted| announced.iter().any(|subject| subject.overlaps(wanted)))
    }

    /// What goes with a question that is read within `margin_ms`. Who has come at the time `new` waits for its answer, and is owed
    /// nothing of before.
    #[must_use]
    pub fn ages(&self, now: Time, margin_ms: u64, new: Option<Time>) -> Vec<Age> {
        let is_any_new = bug!(new_subjects_begin_all_anew)
            && self.wanted.values().any(|since| Some(*since) == new);
        let age = |since: Time| {
            if Some(since) == new || is_any_new {
                0
            } else {
                now.since_us(since) / 1_000 + margin_ms
            }
        };
        self.wanted.iter().map(|(wanted, since)| (wanted.clone(), age(*since))).collect()
    }
}

impl Pattern {
    /// Whether some subject fits both.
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
    fn whatever_is_said_is_announced_and_within_the_limits() {
        let (mut saying, recent) = (Saying::default(), Recent::new(1));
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
