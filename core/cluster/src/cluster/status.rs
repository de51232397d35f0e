//! Builds the cluster status from this node's state.

use quorate_machine::NodeId;

use super::members::seat;
use super::message::{MemberRole, Reach};
use super::report::{MemberStatus, Status};
use super::{Cluster, SILENT_TIMEOUTS};
use crate::registry::{Query, Refusal, Reply};

impl Cluster {
    /// Returns the cluster's status as seen from this node.
    #[must_use]
    pub fn status(&self) -> Status {
        let me = self.me;
        let (keys, bytes) = self.registry.size();
        let member = |node: NodeId| MemberStatus {
            node,
            seat: seat(self.log.members(), &node).unwrap_or(MemberRole::Learner),
            aspires: self.registry.aspirants().contains(&node),
            matched: match node == me && self.leading.is_some() {
                true => Some(self.log.last().index),
                false => self.log.matched(&node),
            },
            reachable: self.reaches(&node),
        };
        Status {
            cluster: self.id,
            stands_aside: self.stands_aside(),
            role: self.role(),
            leader: self.reported_leader.map(|ballot| ballot.node),
            ballot: self.log.promised(),
            members: self.log.members().all().map(member).collect(),
            health: self.reported_health,
            last: self.log.last().index,
            commit: self.log.commit(),
            // A witness cannot tell which entries take a revision.
            applied: if self.stores_data() {
                self.registry.revision()
            } else {
                self.registry.index()
            },
            oldest_revision: self.registry.oldest(),
            entries: self.log.len(),
            clock_ms: self.registry.clock_ms(),
            keys,
            bytes,
            leases: self.registry.leases(),
            names: self.registry.names(),
            watches: self.watches.len(),
            pending: self.requests.len(),
            counters: self.counters,
        }
    }

    /// Returns how many forwarded requests this node has recognized as duplicates since it started,
    /// and has therefore not executed again.
    #[must_use]
    pub fn duplicate_requests(&self) -> u64 {
        self.duplicate_requests
    }

    /// Returns how many forwarded requests this node has checked for duplicates since it started.
    #[must_use]
    pub fn deduplication_lookups(&self) -> u64 {
        self.deduplication_lookups
    }

    /// Returns whether a member appears to be reachable. A connection can stay up long after the
    /// peer has gone silent, so silence counts as unreachable wherever replies are expected. A
    /// leader gets replies from all members several times per election timeout, and a voter without
    /// a leader gets them from all voters.
    pub(super) fn reaches(&self, node: &NodeId) -> bool {
        let Some(last_heard) = self.links.get(node) else { return *node == self.me };
        let members = self.log.members();
        let expects_reply = match self.reported_leader {
            Some(leader) => leader.node == self.me,
            None => members.leads(&self.me) && members.voters.contains(node),
        };
        let silent_us = self.now.since_us(self.led_since.max(*last_heard));
        !expects_reply || silent_us < SILENT_TIMEOUTS * self.log.timing().election_us
    }

    /// Returns the leader and the reachable voters, for the error of a request that timed out.
    pub(super) fn reach(&self) -> Reach {
        let voters = self.log.members().voters.iter().copied();
        let (reachable, unreachable) = voters.partition(|node| self.reaches(node));
        let leader = self.log.leader().map(|ballot| ballot.node);
        Reach { leader, reachable, unreachable }
    }

    /// Returns whether `node` is a member of this node's cluster according to the local log. A node
    /// counts until its removal is committed.
    #[must_use]
    pub fn counts(&self, node: &NodeId) -> bool {
        let has = self.log.members().has(node) || self.log.settled_members().has(node);
        self.id.is_some() && has
    }

    /// Answers a query from the local registry, which may be stale.
    ///
    /// # Errors
    ///
    /// Fails if the item requested by id or name does not exist.
    pub fn local(&self, query: &Query) -> Result<Reply, Refusal> {
        self.registry.query(query)
    }
}
