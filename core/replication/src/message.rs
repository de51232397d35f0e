//! The replication protocol's messages, persistent records, commands and events.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::{Change, ChangeId, History, Position};

/// A database's registry entry: the in-sync set, which has every acknowledged commit, and the
/// primary, which may acknowledge commits.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InSync {
    /// The fencing token of the primary's lock.
    pub token: u64,
    /// The primary: the node whose program writes.
    pub primary: NodeId,
    /// The in-sync replicas, including the primary.
    pub members: BTreeSet<NodeId>,
}

/// A database's registry entry at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Registered {
    /// The entry's revision, which increases with each write. Zero before the first.
    pub revision: u64,
    /// The entry, or `None` if it has never been written.
    pub in_sync: Option<InSync>,
    /// The entry's limit on [`Config::copies`](crate::Config::copies), for a cluster with fewer nodes.
    pub max_copies: Option<u32>,
}

/// A message between replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Fences the receiver: it rejects lower tokens from now on, and replies with its durable
    /// position.
    Seal {
        /// The sender's fencing token.
        token: u64,
    },
    /// Reports the sender's durable position.
    Stands {
        /// The highest fencing token that the sender has seen.
        token: u64,
        /// The sender's last change.
        stand: ChangeId,
    },
    /// Consecutive changes from the primary.
    Append {
        /// The primary's fencing token.
        token: u64,
        /// The change that precedes the first of `changes`.
        after: ChangeId,
        /// The changes, in order.
        changes: Vec<Change>,
    },
    /// Instructs the receiver to compare pages, because it has diverged or is behind the changes
    /// that the primary retains.
    Fetch {
        /// The primary's fencing token.
        token: u64,
    },
}

/// A replica's persistent record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// The replica rejects fencing tokens below this one.
    Promised(u64),
    /// A change was applied to the database.
    Change(Change),
    /// The database was replaced by another replica's state.
    Replaced {
        /// The change that turns the old state into the new one.
        change: Change,
        /// The history of the new state.
        history: History,
        /// Whether the old state had changes that the new one does not. If so, the host quarantines
        /// it as a file before applying the change.
        aside: bool,
    },
    /// A snapshot of the persistent state, which makes earlier records obsolete.
    Kept(Box<ReplicaState>),
    /// The replica is lost: its data does not count until it has the entire state of another
    /// replica.
    Lost,
}

impl Record {
    /// Returns the fencing token below which the record makes its replica reject all others, or zero.
    #[must_use]
    pub fn promise(&self) -> u64 {
        match self {
            Record::Promised(token) => *token,
            Record::Kept(state) => state.promised,
            Record::Change(_) | Record::Replaced { .. } | Record::Lost => 0,
        }
    }
}

/// A replica's persistent state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaState {
    /// The replica rejects fencing tokens below this one.
    pub promised: u64,
    /// The history of the local database.
    pub history: History,
}

/// A command from the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// This node has acquired the database's lock, with this fencing token.
    Lead(u64),
    /// This node no longer holds the lock.
    Resign,
    /// The current registry entry. Sent after every write, successful or not, and whenever the
    /// entry changes.
    Registered(Registered),
    /// The local program has changed the database. If the host can block it, the program waits for
    /// [`Event::Durable`].
    Changed {
        /// The database's position after the change.
        position: Position,
        /// The changed pages.
        body: bytes::Bytes,
    },
    /// The local database is missing, or differs from what was last written to it.
    Lost,
    /// The result of [`Event::Fetch`].
    Fetched {
        /// The request ID from the event.
        ticket: u64,
        /// A change that leads to the peer's state, with the peer's history. `None` if the peer was
        /// unavailable.
        found: Option<(Change, History)>,
    },
}

/// A request or notification for the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Asks the host to write the registry entry if its revision is unchanged, and then to report
    /// the current entry.
    Write {
        /// The expected revision of the entry.
        revision: u64,
        /// The new entry.
        in_sync: InSync,
    },
    /// Asks the host to compare pages with a peer and fetch those that differ.
    Fetch {
        /// The request ID, which the result echoes.
        ticket: u64,
        /// The peer to fetch from.
        from: NodeId,
    },
    /// The program may start: the database has every acknowledged commit, and this node is the only
    /// writer.
    Ready(ChangeId),
    /// This node cannot become the primary under this token.
    CannotLead {
        /// The fencing token of the failed takeover.
        token: u64,
        /// The reason for the failure.
        why: Why,
    },
    /// All in-sync replicas have every commit up to this change, so those commits can be
    /// acknowledged to the program. Emitted without waiting for the disk.
    Durable(u64),
    /// Another node is or will be the primary. This node acknowledges no more commits, and the
    /// program must stop. Emitted without waiting for the disk.
    Deposed(u64),
    /// Commits are blocked because there are fewer replicas than configured.
    Short {
        /// The number of available replicas.
        have: usize,
        /// The number of required replicas.
        want: usize,
    },
    /// The database was replaced by another replica's state.
    Replaced {
        /// The last change of the old state.
        from: ChangeId,
        /// The last change of the new state.
        to: ChangeId,
        /// Whether the old state had diverged and was quarantined as a file.
        aside: bool,
    },
}

/// The reason why a node cannot become the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Why {
    /// The replica may be missing acknowledged commits.
    NotInSync,
    /// A higher fencing token exists.
    Overtaken,
}
