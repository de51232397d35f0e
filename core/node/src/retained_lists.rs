//! The retained-entry lists of a store whose base consists of several checkpoints.
//!
//! Each side of a partitioned mesh can checkpoint entries that the other side does not have. The
//! checkpoints are then merged, and the merged base omits entries that the individual checkpoints
//! retain. But only a complete list can be verified against a signed checkpoint. Until one
//! checkpoint covers all the others, the node therefore stores each checkpoint's list and entries
//! and serves each separately. A node that is behind applies them one after another.
//!
//! A list is persisted as [`Body::Lasting`]. An older version that does not support lists treats it
//! as part of an abandoned snapshot, and deletes it.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;
use quorate_store::checkpoint::{Certificate, Retained, covers};
use quorate_store::hash::Hash;
use quorate_store::store::{BaseCheckpoint, Store};
use serde::{Deserialize, Serialize};

use super::{Body, Node, Step};

/// The magic prefix of a persisted list. No entry starts with these bytes.
const FORMAT: [u8; 4] = *b"QL01";

/// A retained entry in a checkpoint's list.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListEntry {
    /// The index of the author's mark in the checkpoint, and the entry's sequence number.
    place: (u32, u64),
    /// The entry's position in the log.
    position: u64,
    /// The entry's encoded length in bytes.
    bytes: u32,
    /// The indexes of the entry's retained operations.
    ops: Vec<u16>,
}

/// All retained entries of one checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct List {
    root: Hash,
    entries: Vec<ListEntry>,
}

impl List {
    /// Builds the list for a store whose base is a single checkpoint.
    fn of_store(store: &Store, root: Hash) -> List {
        let entries = store.settled(None).map(|(position, meta, ops)| ListEntry {
            place: position,
            position: meta.position,
            bytes: meta.bytes,
            ops: ops.to_vec(),
        });
        List { root, entries: entries.collect() }
    }

    /// Builds the list from the entries of a received snapshot.
    fn of_snapshot(root: Hash, retained: &[Retained]) -> List {
        let entries = retained.iter().map(|one| ListEntry {
            place: (one.author, one.seq),
            position: one.meta.position,
            bytes: one.meta.bytes,
            ops: one.effects.iter().map(|(op, _)| *op).collect(),
        });
        List { root, entries: entries.collect() }
    }

    fn encode(&self) -> Bytes {
        let mut bytes = FORMAT.to_vec();
        postcard::to_extend(self, &mut bytes).expect("serializing to a Vec cannot fail");
        bytes.into()
    }

    fn decode(bytes: &[u8]) -> Option<List> {
        postcard::from_bytes(bytes.strip_prefix(&FORMAT)?).ok()
    }
}

/// The stored retained-entry lists. Empty while the store's base is a single checkpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RetainedLists {
    /// The lists, each with the log position of its record.
    lists: Vec<(u64, Arc<List>)>,
    /// The log positions of the lists and of the entries on them.
    positions: Arc<SortedSet<u64>>,
}

impl RetainedLists {
    /// Returns whether a list needs the record at this log position.
    pub(super) fn need(&self, position: u64) -> bool {
        self.positions.contains(&position)
    }

    /// Iterates over the log positions of the lists.
    pub(super) fn records(&self) -> impl Iterator<Item = u64> {
        self.lists.iter().map(|(position, _)| *position)
    }

    /// Iterates over the retained entries of the checkpoint with this root, starting after the
    /// entry `after`.
    pub(super) fn list(
        &self,
        root: &Hash,
        after: Option<(u32, u64)>,
    ) -> Option<impl Iterator<Item = (u64, usize, &[u16])>> {
        let (_, list) = self.lists.iter().find(|(_, list)| list.root == *root)?;
        let begin = list.entries.partition_point(|one| Some(one.place) <= after);
        let entries = list.entries[begin..].iter();
        Some(entries.map(|one| (one.position, one.bytes as usize, &one.ops[..])))
    }

    /// Restores a persisted list if the base `rest` still consists of several checkpoints,
    /// including the list's. Returns whether it did.
    pub(super) fn restore(&mut self, position: u64, bytes: &[u8], rest: &BaseCheckpoint) -> bool {
        let is_needed = |list: &List| {
            rest.single().is_none()
                && rest.certificates.iter().any(|one| one.checkpoint.root == list.root)
        };
        let Some(list) = List::decode(bytes).filter(is_needed) else { return false };
        self.lists.push((position, Arc::new(list)));
        self.rebuild_positions();
        true
    }

    fn rebuild_positions(&mut self) {
        let entries = self.lists.iter().flat_map(|(_, list)| &list.entries);
        let records = self.lists.iter().map(|(position, _)| *position);
        self.positions = Arc::new(entries.map(|one| one.position).chain(records).collect());
    }
}

impl Node {
    /// Updates the lists before `certificate` is applied. `retained` holds its entries if they came
    /// in a snapshot. If the new checkpoint does not cover the current base, stores a list for
    /// each. Drops the lists that it covers.
    pub(super) fn keep_lists(
        &mut self,
        step: &mut Step<'_>,
        certificate: &Certificate,
        retained: Option<&[Retained]>,
    ) {
        let Some(store) = &self.store else { return };
        let (marks, rest) = (&certificate.checkpoint.marks, store.rest());
        let covered = covers(marks, &rest.marks);
        if covered && self.checkpoints.retained_lists.lists.is_empty() {
            return;
        }
        let mut new = Vec::new();
        let single = rest.single().map(|single| single.checkpoint.root);
        if !covered {
            let single = single.filter(|_| !self.checkpoints.retained_missing);
            new.extend(single.map(|root| List::of_store(store, root)));
            let root = certificate.checkpoint.root;
            new.extend(retained.map(|retained| List::of_snapshot(root, retained)));
        }
        let stays = |root: &Hash| {
            let mut others = rest.certificates.iter().map(|one| &one.checkpoint);
            others.any(|one| one.root == *root && !covers(marks, &one.marks))
        };
        let live: SortedSet<u64> = store.settled(None).map(|(_, meta, _)| meta.position).collect();
        let before = Arc::clone(&self.checkpoints.retained_lists.positions);
        self.checkpoints.retained_lists.lists.retain(|(_, list)| stays(&list.root));
        for list in new {
            let position = self.next_position();
            self.persist(step, position, Body::Lasting(list.encode()));
            self.checkpoints.retained_lists.lists.push((position, Arc::new(list)));
        }
        self.checkpoints.retained_lists.rebuild_positions();
        // Skip the entries that the store holds. The store reports those itself when they become
        // obsolete.
        let obsolete = before
            .iter()
            .filter(|it| !live.contains(it) && !self.checkpoints.retained_lists.need(**it));
        self.log.obsolete.extend(obsolete);
    }
}
