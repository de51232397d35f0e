//! A node's role for a database, and the state of each role.

use alloc::collections::BTreeSet;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time, earliest};

use crate::ChangeId;

/// This node's role for the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The node is a replica.
    Copy,
    /// The node holds the lock and is taking over.
    Leading(Takeover),
    /// The node is the primary, whose program writes.
    Primary(Primary),
}

/// The state of a node that holds the lock and is taking over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Takeover {
    pub(crate) token: u64,
    pub(crate) started_at: Time,
    /// The positions of the members that have answered, or `None` until the token is in the
    /// registry.
    pub(crate) member_positions: Option<SortedMap<NodeId, ChangeId>>,
    /// The previous primary, if it has sent nothing for a while. It is then either dead or has no
    /// changes that the others are missing.
    pub(crate) silent: Option<NodeId>,
    /// The change that is being fetched from a member.
    ///
    /// Invariant: it is set exactly during a fetch, and only once `member_positions` is.
    pub(crate) fetch_target: Option<ChangeId>,
    /// When to retry the registry write, or to stop waiting for the members' answers.
    ///
    /// Invariant: a takeover waits for answers only while a member has not answered.
    pub(crate) until: Option<Time>,
}

/// Whether changes are getting through to a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Flow {
    /// Changes are sent without waiting for earlier ones.
    #[default]
    Open,
    /// An acknowledgement is overdue, and the replica was asked for its position.
    Probing,
    /// Changes were lost. One message is sent at a time until one is acknowledged.
    Resending,
}

/// A primary's state for one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    /// The replica's last durable change. `None` until it has reported one, or while it has
    /// diverged.
    pub(crate) acked: Option<u64>,
    /// The last change sent to the replica.
    ///
    /// Invariant: `acked <= sent`.
    pub(crate) sent: u64,
    pub(crate) flow: Flow,
    /// The change whose round trip is being measured, and when it was sent.
    pub(crate) timed: Option<(u64, Time)>,
    /// The estimated time from sending a change to its acknowledgement, in microseconds.
    pub(crate) round_trip_us: u64,
    /// Since when a replica outside the in-sync set has kept up, although always a round trip behind.
    pub(crate) trails_since: Option<Time>,
    /// Whether commits wait for such a replica, so that it can catch up and join.
    ///
    /// Invariant: if so, `trails_since` is set.
    pub(crate) is_awaited: bool,
    /// When to follow up on an unanswered message.
    pub(crate) retransmit_at: Option<Time>,
    /// The end of the hold-down time, after which the replica may join the in-sync set.
    pub(crate) hold_down_until: Option<Time>,
    /// Whether the replica was instructed to compare pages and has not reported a matching position
    /// since.
    pub(crate) compares: bool,
    /// The replica's change number and the time, when it was last instructed to compare pages.
    pub(crate) last_fetch: Option<(u64, Time)>,
}

/// The state of the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Primary {
    pub(crate) token: u64,
    /// The in-sync set, as confirmed by the registry.
    pub(crate) members: BTreeSet<NodeId>,
    /// The registry write in flight: the expected revision, the new in-sync set, and when to retry.
    pub(crate) writing: Option<(u64, BTreeSet<NodeId>, Time)>,
    /// The last change that may be acknowledged to the program.
    pub(crate) durable: u64,
    /// When the oldest pending commit times out.
    ///
    /// Invariant: it is set only while a change after `durable` exists.
    pub(crate) commit_deadline: Option<Time>,
    /// Whether a commit waits because the in-sync set is too small.
    ///
    /// Invariant: if so, a change after `durable` exists.
    pub(crate) short: bool,
    /// The value of `durable` when commits were last reported as blocked by members that cannot be
    /// removed.
    pub(crate) stuck_at: Option<u64>,
}

impl Primary {
    pub(crate) fn new(token: u64, members: BTreeSet<NodeId>, durable: u64) -> Primary {
        Primary {
            token,
            members,
            writing: None,
            durable,
            commit_deadline: None,
            short: false,
            stuck_at: None,
        }
    }

    pub(crate) fn deadline(&self, peers: &SortedMap<NodeId, Peer>) -> Option<Time> {
        let own = earliest(self.commit_deadline, self.writing.as_ref().map(|(.., again)| *again));
        peers.values().fold(own, |first, peer| {
            earliest(first, earliest(peer.retransmit_at, peer.hold_down_until))
        })
    }
}
