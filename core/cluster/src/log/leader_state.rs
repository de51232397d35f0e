//! The state that only a leader has, and the quorums that it computes from its followers.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::MAX_READS;
use super::entry::Ballot;
use super::follower::Follower;

/// Maximum number of members for which quorum values are computed without allocating.
const INLINE_MEMBERS: usize = 10;

/// Replication state that exists only on the leader.
#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct LeaderState {
    pub(super) ballot: Ballot,
    /// Index of this leader's first entry. Entries from it on may be committed by counting
    /// replicas.
    ///
    /// Invariant: the log reaches it.
    pub(super) first: u64,
    /// All other members.
    ///
    /// Invariant: they are sorted by node id and exclude the leader, which would count twice.
    pub(super) followers: Vec<Follower>,
    /// The quorum size. `votes` is whether the leader is itself a voter.
    pub(super) quorum: usize,
    pub(super) votes: bool,
    /// Whether one of the followers is a witness.
    pub(super) has_witness: bool,
    /// When this leadership began. `promised` lists the voters that had promised by then.
    pub(super) since: Time,
    pub(super) promised: BTreeSet<NodeId>,
    /// The membership version for which `followers` was built.
    pub(super) members: Option<u64>,
    /// The index up to which the leader's own log is durable.
    pub(super) durable: u64,
    /// Since when the leader has been waiting for an fsync of its own entries.
    pub(super) unsynced: Option<Time>,
    pub(super) heartbeat_at: Time,
    /// When idle followers are sent the commit index, if some lack it.
    pub(super) announce_at: Option<Time>,
    /// When the leader's lease expires unless a quorum renews it.
    pub(super) lease_until: Time,
    /// Whether [`Event::Leading`](super::Event::Leading) has been emitted to the parent.
    ///
    /// Invariant: if so, the entry at `first` is committed.
    pub(super) announced: bool,
    /// Invariant: `reads.len() <= MAX_READS`.
    pub(super) reads: VecDeque<PendingRead>,
    /// When the last round of heartbeats was sent.
    pub(super) round: Time,
    /// When the followers were last asked to stay bound.
    pub(super) bound_at: Option<Time>,
    pub(super) handing_over: Option<NodeId>,
}

/// A read that waits for a quorum to acknowledge an append sent after the read arrived.
#[derive(Clone, Copy, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct PendingRead {
    pub(super) ticket: u64,
    pub(super) since: Time,
    pub(super) index: u64,
}

impl LeaderState {
    pub(super) fn new(
        ballot: Ballot,
        first: u64,
        (since, promised): (Time, BTreeSet<NodeId>),
        lease_until: Time,
    ) -> LeaderState {
        LeaderState {
            ballot,
            first,
            followers: Vec::new(),
            quorum: 1,
            votes: true,
            has_witness: false,
            since,
            promised,
            members: None,
            durable: 0,
            unsynced: None,
            heartbeat_at: Time::ZERO,
            announce_at: None,
            lease_until,
            announced: false,
            reads: VecDeque::new(),
            round: Time::ZERO,
            bound_at: None,
            handing_over: None,
        }
    }

    /// Asserts the invariants of the fields, given the log's commit index and last index.
    pub(super) fn check(&self, commit: u64, last: u64) {
        quorate_machine::invariant!(self.first <= last, "the leader has lost its first entry");
        quorate_machine::invariant!(
            !self.announced || self.first <= commit,
            "the leader acts before it has committed an entry of its own"
        );
        quorate_machine::invariant!(
            self.reads.len() <= MAX_READS::get(),
            "too many reads are waiting"
        );

        quorate_machine::invariant!(
            self.followers.is_sorted_by_key(|follower| follower.id),
            "the followers are not sorted"
        );
        for follower in &self.followers {
            quorate_machine::invariant!(
                follower.id != self.ballot.node,
                "the leader follows itself"
            );
            quorate_machine::invariant!(
                follower.matched < follower.next,
                "an acknowledged entry is sent next"
            );
            quorate_machine::invariant!(
                follower.next - 1 <= last,
                "a follower is ahead of the leader's log"
            );
        }
    }

    pub(super) fn matched(&self, node: &NodeId) -> Option<u64> {
        self.follower(node).map(|follower| follower.matched)
    }

    pub(super) fn is_congested(&self) -> bool {
        self.quorum_of(true, |follower| follower.pipeline.has_room()) != Some(true)
    }

    pub(super) fn follower(&self, id: &NodeId) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.id == *id)
    }

    /// Returns the highest index that may be sent to witnesses.
    ///
    /// If a witness has an entry, the next leader must wait for a node that has the entry's data. A
    /// witness is therefore sent an entry only once every data-storing voter has it. Otherwise,
    /// losing just the leader while an entry is in flight could block the others forever. Voters
    /// that have been silent for `patience_us` or lag far behind are not waited for. However, at
    /// least one data-storing voter, possibly the leader, must have the entry on disk, because a
    /// crash could otherwise lose the only copy of its data.
    pub(super) fn witness_limit(&self, now: Time, last: u64, patience_us: u64) -> u64 {
        let waited_for = |follower: &&Follower| {
            let last_heard = follower.answered.unwrap_or(Time::ZERO).max(self.since);
            let silent = now.since_us(last_heard) > patience_us;
            bug!(witnesses_wait_for_the_silent => let silent = false);
            follower.votes && !follower.is_witness && !follower.behind && !silent
        };
        let data = self.followers.iter().filter(waited_for).map(|follower| follower.matched);
        let min_matched = data.min().unwrap_or(last);
        bug!(witnesses_hear_first => return min_matched);

        let data = self.followers.iter().filter(|follower| follower.votes && !follower.is_witness);
        let durable =
            data.map(|follower| follower.matched).chain(self.votes.then_some(self.durable));
        min_matched.min(durable.max().unwrap_or(0))
    }

    /// Returns the greatest value that a quorum of voters has reached, where the leader's value is
    /// `mine` and each follower's is given by `value`.
    #[inline]
    pub(super) fn quorum_of<T: Ord + Copy>(
        &self,
        mine: T,
        value: impl Fn(&Follower) -> T,
    ) -> Option<T> {
        let (mut few, mut many) = ([mine; INLINE_MEMBERS], Vec::new());
        let values = if self.followers.len() < INLINE_MEMBERS {
            &mut few[..]
        } else {
            many.resize(self.followers.len() + 1, mine);
            &mut many[..]
        };

        let mut count = usize::from(self.votes);
        for follower in &self.followers {
            let counts = follower.votes;
            bug!(learners_count_for_a_quorum => let counts = true);
            if !counts {
                continue;
            }
            // Insertion sort in descending order, since there are few values.
            let value = value(follower);
            let mut at = count;
            while at > 0 && values[at - 1] < value {
                values[at] = values[at - 1];
                at -= 1;
            }
            values[at] = value;
            count += 1;
        }

        values[..count].get(self.quorum - 1).copied()
    }
}
