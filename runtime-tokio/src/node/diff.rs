//! Snapshots that can be compared, for callers that maintain data derived from a store.

use std::sync::Arc;

use quorate_store::dag::SlotName;
use quorate_store::hash::Hash;

use super::read::Snapshot;
use super::{Node, NodeError};

/// A snapshot, with the facts about its store that were true at the same instant.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct VersionedSnapshot {
    /// The store's keys and values.
    pub snapshot: Snapshot,
    /// The store's ID.
    pub store: Hash,
    /// The value of [`Node::moves`] when the snapshot was taken.
    pub version: u64,
    /// Whether every stored entry has taken effect. False while an entry is not decrypted, or a
    /// checkpoint is only partly received.
    pub is_complete: bool,
}

impl Node {
    /// Like [`snapshot`](Self::snapshot). Returns `None` if the node has no store yet.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn versioned_snapshot(&self) -> Result<Option<VersionedSnapshot>, NodeError> {
        self.caught_up().await?;
        let node = self.clone();
        let query = self.handle.query(move |machine, delegate| {
            let store = machine.store()?;
            let (dag, chains) = (store.dag().clone(), Arc::new(store.chains().clone()));
            let undecrypted = store.sealing().map_or(0, |it| it.sealed + it.opening);
            Some(VersionedSnapshot {
                snapshot: Snapshot { node, dag, chains, keyring: Arc::clone(store.keyring()) },
                store: store.id(),
                version: delegate.moves(),
                is_complete: machine.reads_all() && undecrypted == 0,
            })
        });
        Ok(query.await?)
    }
}

impl VersionedSnapshot {
    /// Returns, in ascending order, the keys whose values may differ from those in `before`, an
    /// earlier snapshot of the same node. Returns `None` if the list would use more than
    /// `max_bytes` of memory, or the node has joined another store since. The cost is proportional
    /// to the changes.
    #[must_use]
    pub fn keys_changed_since(&self, before: &Self, max_bytes: usize) -> Option<Vec<Vec<u8>>> {
        if self.store != before.store {
            return None;
        }
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for (slot, ..) in self.snapshot.dag.differences(&before.snapshot.dag) {
            let (key, _) = SlotName::parts(&slot);
            // The slots of a set's members are adjacent.
            if keys.last() != Some(&key) {
                bytes += size_of::<Vec<u8>>() + key.len();
                keys.push(key);
            }
            if bytes > max_bytes {
                return None;
            }
        }
        Some(keys)
    }
}
