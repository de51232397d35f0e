//! How long each finding has lasted, or has been absent, as one node has seen it.

use alloc::collections::BTreeMap;

use super::finding::{Finding, Observation, Topic};

/// How long a failure must last, so that a restart or an election is not reported.
const FAILURE_HOLD_MS: u64 = 10_000;
/// How long a warning must last. Many accompany a deploy, or a replica that catches up.
const WARNING_HOLD_MS: u64 = 60_000;
/// How long a finding must be absent to have ended. A program that keeps crashing also runs in between.
pub(super) const QUIET_MS: u64 = 10_000;
/// The same for a check that flaps.
pub(super) const FLAPPING_QUIET_MS: u64 = 900_000;
/// The age at which an observation says nothing about the present.
const STALE_MS: u64 = 60_000;
/// Maximum number of findings that are watched.
const MAX_WATCHED: usize = 1_024;

#[derive(Debug)]
struct Seen {
    /// When it appeared, unless it has ended since.
    first_ms: Option<u64>,
    last_ms: u64,
}

/// Its times are from the node's monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// By topic, and by whether it is a failure.
    seen: BTreeMap<(Topic, bool), Seen>,
    /// Since when no finding can have been overlooked.
    since_ms: u64,
    observed_ms: Option<u64>,
}

impl Watch {
    pub(super) fn note(&mut self, observation: &Observation, now_ms: u64) {
        if !self.is_current(now_ms) {
            *self = Watch { since_ms: now_ms, ..Watch::default() };
        }
        self.observed_ms = Some(now_ms);
        if !observation.is_complete {
            self.since_ms = now_ms;
        }

        for Finding { topic, is_failure, .. } in &observation.findings {
            let key = (topic.clone(), *is_failure);
            let first_ms = self.seen.get(&key).and_then(|it| it.first_ms).or(Some(now_ms));
            if self.seen.len() < MAX_WATCHED || self.seen.contains_key(&key) {
                self.seen.insert(key, Seen { first_ms, last_ms: now_ms });
            } else {
                self.since_ms = now_ms;
            }
        }

        self.seen.retain(|_, it| now_ms < it.last_ms + FLAPPING_QUIET_MS);
        for seen in self.seen.values_mut().filter(|it| now_ms >= it.last_ms + QUIET_MS) {
            seen.first_ms = None;
        }
    }

    /// Discards what was observed about the whole cluster.
    pub(super) fn forget_cluster(&mut self, now_ms: u64) {
        self.seen.retain(|(topic, _), _| topic.node.is_some());
        self.since_ms = now_ms;
    }

    pub(super) fn is_current(&self, now_ms: u64) -> bool {
        self.observed_ms.is_some_and(|at_ms| now_ms < at_ms + STALE_MS)
    }

    /// Returns whether a finding of the latest observation has lasted long enough to be told.
    pub(super) fn has_lasted(&self, finding: &Finding) -> bool {
        let hold_ms = if finding.is_failure { FAILURE_HOLD_MS } else { WARNING_HOLD_MS };
        let seen = self.seen.get(&(finding.topic.clone(), finding.is_failure));
        seen.is_some_and(|it| it.first_ms.is_some_and(|first_ms| it.last_ms >= first_ms + hold_ms))
    }

    /// Returns for how long a finding is known to have been absent. A failure hides its check's warning. But a
    /// failure ends although a warning remains, or a lasting one would hide every later failure.
    pub(super) fn quiet_ms(&self, finding: &Finding) -> u64 {
        let levels = [finding.is_failure, true];
        let seen = levels.map(|is_failure| self.seen.get(&(finding.topic.clone(), is_failure)));
        let since_ms = seen.iter().flatten().map(|it| it.last_ms).fold(self.since_ms, u64::max);
        self.observed_ms.map_or(0, |at_ms| at_ms.saturating_sub(since_ms))
    }
}
