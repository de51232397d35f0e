//! What a node does for the database, and what it remembers for that.

use alloc::collections::{BTreeMap, BTreeSet};

use quorate_machine::{NodeId, Time, earliest};

use crate::Stand;

/// What this node does for the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It keeps a copy.
    Copy,
    /// It holds the name, and is not ready.
    Leading(Leading),
    /// Its program writes.
    Primary(Primary),
}

/// A node that holds the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leading {
    pub(crate) token: u64,
    /// Where the members stand that have answered; `None` before the registry has the token.
    pub(crate) stands: Option<BTreeMap<NodeId, Stand>>,
    /// The last primary, if that has had nothing to say for a while: it is dead, or has nothing that others lack.
    pub(crate) silent: Option<NodeId>,
    /// What it asks a member for.
    pub(crate) wants: Option<Stand>,
    /// When the registry is asked again, or no further answer is waited for.
    pub(crate) until: Option<Time>,
}

/// What a primary knows of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    /// The last change that it has, durably; `None` until it has said so, or while it has something else.
    pub(crate) acked: Option<u64>,
    /// The last that it was sent.
    pub(crate) sent: u64,
    /// When to say again what it has not answered.
    pub(crate) again: Option<Time>,
    /// From when on it may be added.
    pub(crate) settled: Option<Time>,
    /// It was told to compare pages, and has not said since that it has what they come to.
    pub(crate) compares: bool,
}

/// A node whose program writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Primary {
    pub(crate) token: u64,
    /// Who counts, as the registry has confirmed it.
    pub(crate) members: BTreeSet<NodeId>,
    /// What the registry was asked to write, and has not answered: the revision from which it goes out, and when to ask again.
    pub(crate) writing: Option<(u64, BTreeSet<NodeId>, Time)>,
    /// Up to here the program may hear that it has committed.
    pub(crate) durable: u64,
    /// When the oldest commit has waited too long.
    pub(crate) patience: Option<Time>,
    pub(crate) short: bool,
    /// Up to where all was durable when it was last said that commits wait for members who cannot be left out.
    pub(crate) stuck_at: Option<u64>,
}

impl Primary {
    pub(crate) fn new(token: u64, members: BTreeSet<NodeId>, durable: u64) -> Primary {
        Primary {
            token,
            members,
            writing: None,
            durable,
            patience: None,
            short: false,
            stuck_at: None,
        }
    }

    pub(crate) fn deadline(&self, peers: &BTreeMap<NodeId, Peer>) -> Option<Time> {
        let own = earliest(self.patience, self.writing.as_ref().map(|(.., again)| *again));
        peers.values().fold(own, |first, peer| earliest(first, earliest(peer.again, peer.settled)))
    }
}
