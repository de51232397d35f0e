//! When a host lifts the write fence although not every member has confirmed the node's chain.
//!
//! A write after that forks the chain if some member has a later entry of this node. The state machine
//! never takes that risk by itself: see `write_fence`. An operator may, and so may a mobile client.

use quorate_machine::NodeId;

use crate::Contact;
use crate::data_dir::Instance;
use crate::secondary::Recovery;

/// What a mobile client knows after it has tried to sync a suspect store.
///
/// It cannot wait for all members, because two phones can never connect to each other. Whatever another
/// phone has of this node's chain came through a member with an address, so those suffice.
#[derive(Clone, Copy, Debug)]
pub struct Survey<'a> {
    pub me: NodeId,
    /// The addresses of the mesh's members. They must be read after the sync, which may reveal members
    /// that are newer than the backup.
    pub contacts: &'a [Contact],
    pub has_other_members: bool,
    /// The peers that have the same entries as this node.
    pub in_sync: &'a [NodeId],
}

/// Why a mobile client's store stays read-only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle<'a> {
    /// The mesh has other members, but none can be asked.
    NoAddresses,
    /// This member may have newer writes of the node.
    NotSynced(&'a Contact),
}

impl<'a> Survey<'a> {
    /// Returns why the fence must stay, or `None` if it may be lifted. `has_store` says whether a
    /// member keeps this store.
    pub fn obstacle(self, has_store: impl Fn(&NodeId) -> bool) -> Option<Obstacle<'a>> {
        if self.contacts.is_empty() && self.has_other_members {
            return Some(Obstacle::NoAddresses);
        }
        let is_awaited = |it: &&Contact| {
            it.node != self.me && has_store(&it.node) && !self.in_sync.contains(&it.node)
        };
        self.contacts.iter().find(is_awaited).map(Obstacle::NotSynced)
    }
}

/// Returns what `instance` must say when a store stops that has been suspect. `is_writable` is `None`
/// if the store has failed, and cannot tell.
#[must_use]
pub fn instance_at_stop(is_writable: Option<bool>) -> Instance {
    if is_writable == Some(true) { Instance::Trusted } else { Instance::Distrusted }
}

/// A store whose disk the operator declares to be current.
#[derive(Clone, Copy, Debug)]
pub enum Declared {
    /// The store that the operator has addressed.
    Addressed,
    /// One that the declaration extends to.
    Secondary {
        /// Whether it has been suspect at any time since it was opened.
        was_suspect: bool,
        /// Its progress, if it is still under the write fence.
        recovery: Option<Recovery>,
    },
}

/// One step of trusting a disk. Each may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Removes the marks of the database replicas. It has no effect once the journal is trusted.
    Replicas,
    /// Lifts the running node's write fence, and lets it take part in its cluster.
    Node,
    /// Records in `instance` that the log is complete.
    Log,
    /// Records that the journal and its seal are current.
    Journal,
}

impl Declared {
    /// Returns the steps to perform, in order, or `None` if the store is known to be incomplete.
    #[must_use]
    pub fn trust_steps(self) -> Option<&'static [Trust]> {
        match self {
            Declared::Secondary { recovery: Some(it), .. } if !it.may_be_trusted() => None,
            // It may be querying its peers for its own latest entry, which must not be interrupted.
            Declared::Secondary { was_suspect: false, .. } => Some(&[]),
            // The replicas are first, since they open as soon as the node takes part in its cluster.
            _ => Some(&[Trust::Replicas, Trust::Node, Trust::Log, Trust::Journal]),
        }
    }
}

/// What a host knows about one of its open stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenStore {
    /// Whether its directory looked current when it was opened, and nothing has been done about it since.
    pub was_trusted: bool,
    /// Whether a peer has returned one of this node's entries that its log lacked.
    pub is_rolled_back: bool,
}

/// A step that keeps a node whose disk was rolled back from forking a chain or voting twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Containment {
    /// Apply the write fence to the open secondary stores.
    FenceSecondaryStores,
    /// Apply it to the main store.
    FenceMainStore,
    /// Stop voting in the cluster.
    SuspendVoter,
    /// Mark the directories of the stores that are not open.
    MarkClosedStores,
}

/// Returns what to do about the stores. A rollback in one proves that of the whole disk, and the other stores'
/// lost entries may be on members that are offline. A store that was already distrusted proves nothing new.
#[must_use]
pub fn contain_rollback(stores: &[OpenStore]) -> &'static [Containment] {
    if !stores.iter().any(|it| it.was_trusted && it.is_rolled_back) {
        return &[];
    }
    // The stores that take writes come first, because marking directories waits for the disk.
    &[
        Containment::FenceSecondaryStores,
        Containment::FenceMainStore,
        Containment::SuspendVoter,
        Containment::MarkClosedStores,
    ]
}
