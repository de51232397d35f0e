//! The snapshots of feature levels 1 and 2, which have no [records](super::records).
//!
//! After the version come a [`Head`] and the registry's parts, each in key order. Every release
//! writes this layout until the cluster's level is 3, and up to 0.3.0 only an operator raised the
//! level. The writer is therefore here too: a member that takes a snapshot at one of these levels
//! must write what the other members read.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{LeaseEntry, SnapshotError};
use crate::registry::command::Change;
use crate::registry::history::History;
use crate::registry::leases::Lease;
use crate::registry::names::Name;
use crate::registry::{Level, Registry};

/// The header of a snapshot.
#[derive(Serialize, Deserialize)]
struct Head {
    revision: u64,
    clock_ms: u64,
    /// The oldest revision from which the history is complete.
    oldest: u64,
    keys: u64,
    leases: u64,
    names: u64,
    revisions: u64,
    aspirants: BTreeSet<NodeId>,
}

impl Registry {
    /// Appends what follows the version.
    pub(super) fn write_parts(&self, out: &mut Vec<u8>) {
        let mut write = Writer(out);
        write.part(&Head {
            revision: self.revision,
            clock_ms: self.clock_ms,
            oldest: self.history.oldest(),
            keys: self.keys.len() as u64,
            leases: self.leases.len() as u64,
            names: self.names.len() as u64,
            revisions: self.history.len() as u64,
            aspirants: self.aspirants.clone(),
        });
        for (&id, &Lease { node, ttl_ms, deadline_ms, .. }) in &self.leases {
            write.part(&LeaseEntry { id, node, ttl_ms, deadline_ms });
        }
        for (key, value) in &self.keys {
            write.part(&value.item(key));
        }
        for (name, Name { holder, queue }) in &self.names {
            write.part(&(name, holder, queue));
        }
        for (revision, changes) in self.history.iter() {
            write.part(&(revision, changes));
        }
    }

    /// Decodes what follows the version.
    pub(super) fn from_parts(level: Level, bytes: &[u8]) -> Result<Registry, SnapshotError> {
        let mut read = Reader(bytes);
        let head: Head = read.part()?;
        let mut registry = Registry {
            index: head.revision,
            revision: head.revision,
            clock_ms: head.clock_ms,
            history: History::from(head.oldest),
            aspirants: head.aspirants,
            level,
            ..Registry::default()
        };
        bug!(clock_not_in_the_snapshot => registry.clock_ms = 0);
        bug!(level_not_in_the_snapshot => registry.level = Level::V1);
        for _ in 0..head.leases {
            registry.load_lease(read.part()?)?;
        }
        for _ in 0..head.keys {
            registry.load_item(read.part()?)?;
        }
        for _ in 0..head.names {
            let (name, holder, queue) = read.part()?;
            registry.load_name(name, holder, queue)?;
        }
        for _ in 0..head.revisions {
            let (revision, changes): (u64, Vec<Change>) = read.part()?;
            registry.history.push(revision, changes);
        }
        // The snapshot may come from a peer, so validate it.
        let sound = read.0.is_empty() && registry.validate().is_ok();
        if sound { Ok(registry) } else { Err(SnapshotError::Malformed) }
    }
}

struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn part(&mut self, part: &impl Serialize) {
        postcard::to_extend(part, self.0).expect("serializing to a Vec cannot fail");
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn part<T: DeserializeOwned>(&mut self) -> Result<T, SnapshotError> {
        let (part, rest) =
            postcard::take_from_bytes(self.0).map_err(|_| SnapshotError::Malformed)?;
        self.0 = rest;
        Ok(part)
    }
}
