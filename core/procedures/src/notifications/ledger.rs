//! The record of what has been told, and of what is still to be delivered.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::values::Id;
use serde::{Deserialize, Serialize};

use super::destination::{Destination, Format};
use super::finding::{Failover, Finding, Observation, Topic};
use super::message::{Event, Message};
use super::watch::{FLAPPING_QUIET_MS, QUIET_MS, Watch};

/// Maximum number of problems that have been told and have not ended. Further ones wait for room.
const MAX_OPEN: usize = 64;
/// Maximum number of undelivered messages. The oldest make room.
const MAX_QUEUED: usize = 128;
/// Maximum number of recent beginnings that are remembered.
const MAX_RECENT: usize = 256;
/// Maximum number of times that a check begins to fail within [`RECENT_MS`] without counting as flapping.
const MAX_BEGINNINGS: usize = 4;
const RECENT_MS: u64 = 3_600_000;
/// The age at which a failover is no longer news.
const NEWS_MS: u64 = 600_000;

/// One record, so that a change and its message are stored together, and only by the current sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// The node that delivers the messages.
    pub sender: Option<Id>,
    /// The sender raises it to show that it is alive.
    pub(super) beat: u64,
    /// The progress of each destination, by its name.
    pub deliveries: BTreeMap<String, Delivery>,
    /// The messages that some destination lacks, in order.
    pub(super) queue: Vec<Message>,
    next_number: u64,
    open: Vec<Problem>,
    /// When the recent problems and failovers began, in milliseconds since the Unix epoch.
    recent: Vec<(Topic, u64)>,
}

/// What one destination has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delivery {
    /// Distinguishes it from an earlier destination of the same name.
    pub added_ms: u64,
    /// The number of the next message that it needs, or `None` for a heartbeat.
    pub(super) next: Option<u64>,
    /// Why the latest attempt has failed.
    pub error: Option<String>,
    /// The number of its messages that were dropped from a full queue.
    pub dropped: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Problem {
    finding: Finding,
    is_flapping: bool,
}

impl Ledger {
    /// Returns the messages that a destination has yet to receive.
    pub fn waiting(&self, delivery: &Delivery) -> impl Iterator<Item = &Message> {
        let next = delivery.next;
        self.queue.iter().filter(move |it| next.is_some_and(|next| it.number >= next))
    }

    /// Makes `me` the sender, for these destinations.
    pub(super) fn claim(&mut self, me: Id, destinations: &[Destination]) {
        self.sender = Some(me);
        self.beat += 1;

        self.deliveries.retain(|name, delivery| {
            destinations.iter().any(|it| it.name == *name && it.added_ms == delivery.added_ms)
        });
        if self.deliveries.values().all(|it| it.next.is_none()) {
            // Nobody who has heard of these is left, so they are told anew.
            self.open.clear();
            self.recent.clear();
        }

        for Destination { name, added_ms, endpoint } in destinations {
            let Some(endpoint) = endpoint else { continue };
            let next = (endpoint.format != Format::Heartbeat).then_some(self.next_number);
            let new = Delivery { added_ms: *added_ms, next, ..Delivery::default() };
            self.deliveries.entry(name.clone()).or_insert(new);
        }
    }

    /// Queues a message for each change among the topics that `me` answers for.
    pub(super) fn review(
        &mut self,
        me: Id,
        watch: &Watch,
        observation: &Observation,
        wall_ms: u64,
    ) {
        let is_sender = self.sender == Some(me);
        let is_own = |topic: &Topic| topic.node.map_or(is_sender, |node| node == me);
        if self.deliveries.values().all(|it| it.next.is_none()) {
            self.queue.clear();
            return;
        }
        if is_sender {
            self.recent.retain(|(_, at_ms)| at_ms.abs_diff(wall_ms) < RECENT_MS);
            observation
                .failovers
                .iter()
                .for_each(|it| self.tell_failover(it, observation, wall_ms));
        }

        let lasting = observation.findings.iter().filter(|it| watch.has_lasted(it));
        lasting.filter(|it| is_own(&it.topic)).for_each(|it| self.begin(it, wall_ms));

        let members = &observation.members;
        let has_left = |node: Id| is_sender && !members.is_empty() && !members.contains(&node);
        let has_ended = |Problem { finding, is_flapping }: &mut Problem| {
            let needed_ms = if *is_flapping { FLAPPING_QUIET_MS } else { QUIET_MS };
            bug!(flapping_is_not_damped => let needed_ms = QUIET_MS);
            let has_passed = is_own(&finding.topic) && watch.quiet_ms(finding) >= needed_ms;
            has_passed || finding.topic.node.is_some_and(has_left)
        };
        for Problem { finding, .. } in Vec::from_iter(self.open.extract_if(.., has_ended)) {
            let text = format!("This has ended. It was: {}", finding.text);
            self.push(Event::Resolved, &finding, text, wall_ms);
        }
    }

    fn begin(&mut self, finding: &Finding, wall_ms: u64) {
        let event = if finding.is_failure { Event::Failing } else { Event::Warning };
        if let Some(open) = self.open.iter_mut().find(|it| it.finding.topic == finding.topic) {
            if finding.is_failure && !open.finding.is_failure {
                open.finding.clone_from(finding);
                self.push(event, finding, finding.text.clone(), wall_ms);
            }
            return;
        }
        // Warnings must not crowd out a failure.
        if self.open.len() >= if finding.is_failure { MAX_OPEN } else { MAX_OPEN / 2 } {
            return;
        }

        let is_flapping = self.beginnings(&finding.topic).count() >= MAX_BEGINNINGS;
        let mut text = finding.text.clone();
        if is_flapping {
            let minutes = FLAPPING_QUIET_MS / 60_000;
            text =
                format!("{text}. This keeps recurring, so it ends after {minutes} quiet minutes");
        }
        self.remember(&finding.topic, wall_ms);
        self.open.push(Problem { finding: finding.clone(), is_flapping });
        self.push(event, finding, text, wall_ms);
    }

    /// A program that keeps crashing also keeps failing over, and its failure's two messages cover that.
    fn tell_failover(&mut self, failover: &Failover, observation: &Observation, wall_ms: u64) {
        let Failover { finding, at_ms } = failover;
        let is_told = self.beginnings(&finding.topic).any(|told_ms| told_ms >= *at_ms);
        let is_frequent = self.beginnings(&finding.topic).count() >= MAX_BEGINNINGS;
        if is_told || is_frequent || at_ms.abs_diff(wall_ms) >= NEWS_MS {
            return;
        }

        let is_its_failure = |it: &Finding| it.is_failure && it.topic.key == finding.topic.key;
        if self.open.iter().any(|it| is_its_failure(&it.finding)) {
            self.recent.retain(|(topic, _)| *topic != finding.topic);
            self.remember(&finding.topic, *at_ms);
        } else if wall_ms >= at_ms + QUIET_MS && !observation.findings.iter().any(is_its_failure) {
            self.remember(&finding.topic, *at_ms);
            self.push(Event::Failover, finding, finding.text.clone(), wall_ms);
        }
    }

    fn beginnings(&self, topic: &Topic) -> impl Iterator<Item = u64> {
        self.recent.iter().filter(move |(of, _)| of == topic).map(|(_, at_ms)| *at_ms)
    }

    fn remember(&mut self, topic: &Topic, at_ms: u64) {
        if self.recent.len() >= MAX_RECENT {
            self.recent.remove(0);
        }
        self.recent.push((topic.clone(), at_ms));
    }

    fn push(&mut self, event: Event, finding: &Finding, text: String, at_ms: u64) {
        if self.queue.len() >= MAX_QUEUED {
            let oldest = self.queue.remove(0).number;
            let lacks = |it: &&mut Delivery| it.next.is_some_and(|next| next <= oldest);
            self.deliveries.values_mut().filter(lacks).for_each(|it| it.dropped += 1);
        }

        let (check, subject) = (finding.topic.check.clone(), finding.subject.clone());
        self.queue.push(Message { number: self.next_number, at_ms, event, check, subject, text });
        self.next_number += 1;
    }

    /// Removes the messages that every destination has.
    pub(super) fn prune(&mut self) {
        let needed = self.deliveries.values().filter_map(|it| it.next).min();
        self.queue.retain(|it| needed.is_some_and(|needed| it.number >= needed));
    }
}
