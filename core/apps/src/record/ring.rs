//! A ring's records in the cluster's registry.
//!
//! ```text
//! .quorate/app/NAME/on/NODE    membership: a RingMember, while the node's program accepts partitions
//! .quorate/app/NAME/own/P      a partition's owner: an Owner. Its revision is the fencing token
//! .quorate/app/NAME/word/P     the note that a partition's last owner left for the next, as text
//! .quorate/app/NAME/data/P     the Location of a partition's directory
//! ```
//!
//! The first two keys are attached to the lease under which the node holds the lock
//! `.quorate/app/NAME/on/NODE`.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::fmt;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::put;
use crate::definition::partition_data::Location;
use crate::definition::{MAX_PARTITIONS, Partition};
use crate::values::Id;

/// A parsed registry key of a ring, relative to the application's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RingKey {
    /// A node's membership in the ring.
    Seat(NodeId),
    /// A partition's owner.
    Owner(Partition),
    /// A partition's note, which one owner leaves for the next.
    Word(Partition),
    /// The location of a partition's directory.
    Data(Partition),
}

impl fmt::Display for RingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RingKey::Seat(node) => write!(f, "on/{node}"),
            RingKey::Owner(partition) => write!(f, "own/{partition}"),
            RingKey::Data(partition) => write!(f, "data/{partition}"),
            RingKey::Word(partition) => write!(f, "word/{partition}"),
        }
    }
}

impl RingKey {
    /// Parses the key suffix `KIND/WHICH` below the application's key.
    pub(crate) fn read(kind: &str, suffix: &str) -> Option<RingKey> {
        let partition = || {
            let number = suffix.parse().ok().filter(|number| u32::from(*number) < MAX_PARTITIONS);
            // Accept only the canonical spelling, so that each partition has exactly one key.
            number.filter(|_| suffix == "0" || !suffix.starts_with(['0', '+']))
        };
        match kind {
            "on" => suffix.parse::<Id>().ok().map(|id| RingKey::Seat(id.0)),
            "own" => partition().map(RingKey::Owner),
            "data" => partition().map(RingKey::Data),
            "word" => partition().map(RingKey::Word),
            _ => None,
        }
    }
}

/// A node's membership in a ring: its program accepts partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct RingMember {
    /// The program's address, for clients that look up a partition's owner.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
}

/// The owner of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The owning node.
    pub node: Id,
    /// The fencing token of the node's membership lock, which distinguishes its successive
    /// memberships.
    pub seat: u64,
}

/// A ring's members and partition owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    seats: BTreeMap<NodeId, RingMember>,
    owners: BTreeMap<Partition, Owner>,
    locations: BTreeMap<Partition, Location>,
}

impl Members {
    pub(crate) fn take(&mut self, key: RingKey, value: Option<&[u8]>) {
        match key {
            RingKey::Seat(node) => put(&mut self.seats, node, value),
            RingKey::Owner(partition) => put(&mut self.owners, partition, value),
            RingKey::Data(partition) => put(&mut self.locations, partition, value),
            // Notes are not cached. The next owner reads the note when it claims the partition.
            RingKey::Word(_) => {}
        }
    }

    /// Returns a node's membership record, if it is a member.
    #[must_use]
    pub fn seat(&self, node: NodeId) -> Option<&RingMember> {
        self.seats.get(&node)
    }

    /// Returns the nodes that are members.
    pub fn seated(&self) -> impl Iterator<Item = NodeId> {
        self.seats.keys().copied()
    }

    /// Returns a partition's owner, if it has one.
    #[must_use]
    pub fn owner(&self, partition: Partition) -> Option<&Owner> {
        self.owners.get(&partition)
    }

    /// Returns the location of each partition's directory.
    #[must_use]
    pub fn locations(&self) -> &BTreeMap<Partition, Location> {
        &self.locations
    }

    /// Returns the partitions whose directories are on `node`.
    pub fn stored_on(&self, node: NodeId) -> impl Iterator<Item = Partition> {
        self.locations
            .iter()
            .filter(move |(_, it)| it.node.0 == node)
            .map(|(partition, _)| *partition)
    }

    /// Returns whether a partition's owner is waiting for a directory that is on another node.
    #[must_use]
    pub fn awaits_data(&self, partition: Partition) -> bool {
        self.owner(partition)
            .zip(self.locations.get(&partition))
            .is_some_and(|(owner, it)| owner.node != it.node)
    }

    /// Returns the partitions that have an owner, each with its owner.
    pub fn owners(&self) -> impl Iterator<Item = (Partition, &Owner)> {
        self.owners.iter().map(|(partition, owner)| (*partition, owner))
    }
}
