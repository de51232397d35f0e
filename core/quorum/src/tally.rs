//! The tally: each maintainer's newest vote, and the totals per proposal.
//!
//! Transports are supposed to replace an author's older event with the newer one, but get this
//! wrong in many ways: they retain the older one, return both, or break ties by arrival. The node
//! therefore decides for itself, by NIP-01's rule for addressable events: the latest `created_at`
//! wins, and "in case of replaceable events with the same timestamp, the event with the lowest id
//! (first in lexical order) should be retained". This order is total, so nodes that have seen the
//! same votes have the same tally, regardless of arrival order.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::Refusal;
use super::certificate::Certificate;
use super::maintainers::Maintainers;
use super::nostr::{Event, EventId, PublicKey};
use super::signal::{Action, Proposal, ProposalId, Signal, Version};

/// The newest vote of each maintainer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tally {
    votes: BTreeMap<PublicKey, Vote>,
    /// Maintainers that signed two votes with the same timestamp, with both event IDs. An honest
    /// maintainer never does this.
    contradictions: BTreeMap<PublicKey, (EventId, EventId)>,
}

/// One maintainer's current vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote {
    /// The parsed vote.
    pub signal: Signal,
    /// The ID of the proposal voted for.
    pub proposal: ProposalId,
    /// The signed Nostr event.
    pub event: Arc<Event>,
}

/// The result of counting the votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TallyResult {
    /// No proposal that this node could still run has a quorum.
    Open,
    /// This proposal has a quorum.
    Quorum(Proposal),
    /// Several conflicting proposals for this action and version have a quorum. The maintainers
    /// must resolve the conflict.
    Conflict(Action, Version),
}

impl TallyResult {
    /// Returns the result for the highest version that has a quorum and may still run on this node.
    pub(super) fn of(
        counts: &BTreeMap<ProposalId, Count>,
        maintainers: &Maintainers,
        may_run: impl Fn(&Proposal) -> bool,
    ) -> TallyResult {
        let quorate = counts
            .values()
            .filter(|count| maintainers.is_quorum(&count.voters) && may_run(&count.proposal));
        let mut quorate: Vec<&Proposal> = quorate.map(|count| &count.proposal).collect();
        quorate.sort_by_key(|proposal| (&proposal.version, proposal.action));
        match &quorate[..] {
            [] => TallyResult::Open,
            [.., a, b] if (a.action, &a.version) == (b.action, &b.version) => {
                TallyResult::Conflict(b.action, b.version.clone())
            }
            [.., best] => {
                bug!(the_lower_of_two_runs => let best = &quorate[0]);
                TallyResult::Quorum((*best).clone())
            }
        }
    }
}

/// A proposal and its voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// The proposal voted for.
    pub proposal: Proposal,
    /// The maintainers whose current, unexpired vote is for this proposal.
    pub voters: BTreeSet<PublicKey>,
}

impl Tally {
    /// Checks that a vote would replace its author's current one. This is cheap, so it runs before
    /// the signature is verified.
    pub(super) fn check_is_newest(&self, signal: &Signal) -> Result<(), Refusal> {
        let Some(vote) = self.votes.get(&signal.author) else { return Ok(()) };
        if vote.signal.event == signal.event {
            return Err(Refusal::Duplicate);
        }
        bug!(first_of_equals_stays => if vote.signal.created_at == signal.created_at {
            return Err(Refusal::Superseded);
        });
        bug!(older_signals_replace => if vote.signal.created_at != signal.created_at {
            return Ok(());
        });
        if rank(signal) < rank(&vote.signal) {
            return Err(Refusal::Superseded);
        }
        Ok(())
    }

    /// Adds a vote with a verified signature, replacing its author's previous vote.
    pub(super) fn take(&mut self, signal: Signal, event: Event) {
        let (author, proposal) = (signal.author, signal.proposal.id());
        let vote = Vote { signal, proposal, event: Arc::new(event) };
        let (time, id) = (vote.signal.created_at, vote.signal.event);
        if let Some(old) = self.votes.insert(author, vote)
            && old.signal.created_at == time
        {
            self.contradictions.insert(author, (id, old.signal.event));
        }
    }

    /// Drops the votes of keys that are no longer maintainers.
    pub(super) fn retain(&mut self, maintainers: &Maintainers) {
        self.votes.retain(|author, _| maintainers.keys().contains(author));
        self.contradictions.retain(|author, _| maintainers.keys().contains(author));
    }

    /// Returns each maintainer's current vote.
    #[must_use]
    pub fn votes(&self) -> &BTreeMap<PublicKey, Vote> {
        &self.votes
    }

    /// Returns the maintainers that signed two votes with the same timestamp, each with the winning
    /// and the losing event ID.
    #[must_use]
    pub fn contradictions(&self) -> &BTreeMap<PublicKey, (EventId, EventId)> {
        &self.contradictions
    }

    /// Returns the creation time of the newest vote, in seconds since 1970.
    #[must_use]
    pub fn newest(&self) -> Option<u64> {
        self.votes.values().map(|vote| vote.signal.created_at).max()
    }

    /// Returns the votes by proposal as of `now`, in seconds since 1970. A vote expires
    /// `lifetime_s` seconds after its creation.
    #[must_use]
    pub fn counts(&self, now: u64, lifetime_s: u64) -> BTreeMap<ProposalId, Count> {
        let mut counts: BTreeMap<ProposalId, Count> = BTreeMap::new();
        for (author, vote) in &self.votes {
            if !vote.signal.is_expired(now, lifetime_s) {
                let count = counts.entry(vote.proposal).or_insert_with(|| Count {
                    proposal: vote.signal.proposal.clone(),
                    voters: BTreeSet::new(),
                });
                count.voters.insert(*author);
            }
        }
        counts
    }

    /// Returns each action and version for which votes name different proposals, with those
    /// proposals.
    #[must_use]
    pub fn conflicts(&self) -> BTreeMap<(Action, Version), BTreeSet<ProposalId>> {
        let mut all: BTreeMap<(Action, Version), BTreeSet<ProposalId>> = BTreeMap::new();
        for vote in self.votes.values() {
            let key = (vote.signal.proposal.action, vote.signal.proposal.version.clone());
            all.entry(key).or_default().insert(vote.proposal);
        }
        all.retain(|_, proposals| proposals.len() > 1);
        all
    }

    /// Builds a certificate from the signed votes for a proposal.
    pub(super) fn certificate(&self, id: ProposalId, count: &Count) -> Certificate {
        let votes = count.voters.iter().filter_map(|voter| self.votes.get(voter));
        let votes = votes.filter(|vote| vote.proposal == id);
        Certificate { signals: votes.map(|vote| (*vote.event).clone()).collect() }
    }
}

/// Returns the sort key of a maintainer's votes. The vote with the highest key wins.
pub(super) fn rank(signal: &Signal) -> (u64, Reverse<EventId>) {
    (signal.created_at, Reverse(signal.event))
}

impl Signal {
    /// Returns whether the vote has expired, by its own expiry time or by the network's vote
    /// lifetime.
    pub(super) fn is_expired(&self, now: u64, lifetime_s: u64) -> bool {
        self.is_outlived(now, lifetime_s) || self.expires_at.is_some_and(|own| now >= own)
    }

    /// Returns whether the vote is past the network's vote lifetime, and so is any vote that it
    /// could replace.
    pub(super) fn is_outlived(&self, now: u64, lifetime_s: u64) -> bool {
        bug!(signals_never_expire => return false);
        now >= self.created_at.saturating_add(lifetime_s)
    }
}
