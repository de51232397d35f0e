//! What the log's parent can read of its state.

use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::entry::{Ballot, Entry, Members, Position};
use super::message::Snapshot;
use super::page::Page;
use super::{ElectionRole, Log};

impl Log {
    /// Returns the entries after index `after` up to `last`, which must be in memory.
    pub(crate) fn pages(&self, mut after: u64, last: u64) -> Vec<Page> {
        let mut pages = Vec::new();
        while after < last {
            let page = self.entries.run(after, last);
            assert!(!page.is_empty(), "the entries must be in memory");
            after += page.len() as u64;
            pages.push(page);
        }
        pages
    }

    /// Returns this node's ballot if it is the leader at `now`: it has committed an entry of its
    /// own, and its lease is valid.
    #[must_use]
    pub fn leads(&self, now: Time) -> Option<Ballot> {
        match &self.role {
            ElectionRole::Leading(leading) if leading.announced && now <= leading.lease_until => {
                Some(leading.ballot)
            }
            _ => None,
        }
    }

    /// Returns the ballot of the leader whose appends this node accepts.
    #[must_use]
    pub fn leader(&self) -> Option<Ballot> {
        self.leader
    }

    /// The highest ballot that this node has promised.
    #[must_use]
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// Returns the commit index. Entries up to it never change.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.commit
    }

    /// Returns whether the log has been started.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.started
    }

    /// Returns the position of the last entry.
    #[must_use]
    pub fn last(&self) -> Position {
        self.entries.last()
    }

    /// Returns the membership as of the last entry, committed or not.
    #[must_use]
    pub fn members(&self) -> &Members {
        self.entries.members()
    }

    /// Returns the committed membership, which excludes any change in progress.
    #[must_use]
    pub fn settled_members(&self) -> &Members {
        self.entries.members_at(self.commit().max(self.base().index))
    }

    /// Returns the index of the latest membership change.
    #[must_use]
    pub fn members_since(&self) -> u64 {
        self.entries.members_since()
    }

    /// Returns the position of the latest snapshot.
    #[must_use]
    pub fn base(&self) -> Position {
        self.entries.base()
    }

    /// Returns the index up to which the durable log of `node` is known to match this leader's.
    #[must_use]
    pub fn matched(&self, node: &NodeId) -> Option<u64> {
        match &self.role {
            ElectionRole::Leading(leading) => leading.matched(node),
            _ => None,
        }
    }

    /// Returns whether flow control would keep a new entry from being sent to a quorum.
    pub(crate) fn is_congested(&self) -> bool {
        matches!(&self.role, ElectionRole::Leading(leading) if leading.is_congested())
    }

    /// Returns the send time of the latest append that the follower `node` has acknowledged to this
    /// leader.
    #[must_use]
    pub fn last_answered(&self, node: &NodeId) -> Option<Time> {
        match &self.role {
            ElectionRole::Leading(leading) => leading.follower(node)?.answered,
            _ => None,
        }
    }

    /// Returns the entry at `index`, unless it has been compacted or does not exist.
    #[must_use]
    pub fn get(&self, index: u64) -> Option<&Entry> {
        self.entries.get(index)
    }

    /// Returns whether this node, as a current or former witness, stores positions without their
    /// payloads. Such a node neither becomes leader nor serves its entries, regardless of its role
    /// in the log.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        let blank = |snapshot: &Snapshot| snapshot.at.index > 0 && snapshot.data.is_empty();
        self.entries.may_be_blank() || self.snapshot.as_ref().is_some_and(blank)
    }

    /// Returns the number of entries after the latest snapshot.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no entries after the latest snapshot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Asserts that no state remains from completed operations. Call this only when nothing is
    /// pending.
    pub fn check_at_rest(&self) {
        let Log {
            role,
            transfer,
            incoming,
            gap,
            repair,
            // The node's configuration and long-lived state.
            timing: _,
            base_timing: _,
            delays: _,
            reserved_us: _,
            priority: _,
            jitter_us: _,
            seen: _,
            entries: _,
            snapshot: _,
            promised: _,
            commit: _,
            emitted: _,
            leader: _,
            bound: _,
            campaign_at: _,
            watch: _,
            forgotten: _,
            announces_commits: _,
            started: _,
        } = self;
        assert!(transfer.is_none() && !gap, "a leadership transfer or a journal gap remains");
        assert!(repair.is_none(), "the log is still being repaired");
        assert!(incoming.is_none(), "an unneeded snapshot is still being received");
        // Pending reads are also tracked by the parent, which checks for them.
        let hands_over =
            matches!(role, ElectionRole::Leading(leading) if leading.handing_over.is_some());
        assert!(!hands_over, "a leadership transfer is still pending");
    }
}
