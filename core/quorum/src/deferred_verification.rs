//! Deferred verification of votes that arrive in bursts.
//!
//! Verifying a signature costs more than all other work on a vote, and only each maintainer's
//! newest vote counts. The first few votes are therefore verified on arrival. The rest of a burst
//! is queued and then examined newest first, until one has a valid signature. Older ones are
//! superseded, so their signatures do not matter. A forger can make this node verify each forgery,
//! but no more than without the queue.

use alloc::vec::Vec;

use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;

use super::nostr::{Event, PublicKey};
use super::signal::Signal;
use super::tally::rank;

/// Number of votes that are verified on arrival in each [`super::BATCH_DELAY_US`] interval.
const VERIFIED_ON_ARRIVAL: u32 = 64;
quorate_machine::limit!(VERIFIED_ON_ARRIVAL: u32, 1..=8);
/// Maximum number of queued votes per maintainer.
const MAX_WAITING: usize = 16;
quorate_machine::limit!(MAX_WAITING: usize, 1..=4);

/// The queue of votes that have not been verified yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Burst {
    since: Time,
    checked: u32,
    waiting: SortedMap<PublicKey, Vec<(Signal, Event)>>,
}

impl Burst {
    /// Counts an arriving vote, and returns whether it is part of a burst and must be queued.
    pub(super) fn should_queue(&mut self, now: Time) -> bool {
        if now >= self.since.after_us(super::BATCH_DELAY_US) {
            (self.since, self.checked) = (now, 0);
        }
        self.checked += 1;
        self.checked > VERIFIED_ON_ARRIVAL::get()
    }

    /// Queues a vote. If its author's queue is now full, removes and returns those votes, newest
    /// first.
    pub(super) fn enqueue(&mut self, signal: Signal, event: Event) -> Vec<(Signal, Event)> {
        let author = signal.author;
        let waiting = self.waiting.entry(author).or_default();
        // Compare entire events, because a forgery can have the same ID and a different signature.
        if !waiting.iter().any(|(_, queued)| *queued == event) {
            waiting.push((signal, event));
        }
        if waiting.len() < MAX_WAITING::get() { Vec::new() } else { self.take_votes(&author) }
    }

    /// Returns the authors that have queued votes.
    pub(super) fn authors(&self) -> Vec<PublicKey> {
        self.waiting.keys().copied().collect()
    }

    /// Removes and returns an author's queued votes, newest first.
    pub(super) fn take_votes(&mut self, author: &PublicKey) -> Vec<(Signal, Event)> {
        let mut all = self.waiting.remove(author).unwrap_or_default();
        all.sort_by_key(|(signal, _)| core::cmp::Reverse(rank(signal)));
        all
    }
}
