//! Index snapshots ("images"): the state that a node has built from its record log, saved
//! periodically. Startup then reads only the snapshot and the records written since.
//!
//! **An index snapshot is only a cache.** Without a usable one, startup replays the whole log and
//! reaches the same state. Nothing waits for a snapshot or acknowledges one, and the host may write
//! or lose one at any time.
//!
//! **Contents.** A snapshot holds the [store](quorate_store::store::Store), including all
//! superseded writes, because a fork or removal discovered later may invalidate entries from before
//! the snapshot. Taking one is cheap, because the store's large structures are copy-on-write, and
//! another thread can serialize it. Small items (orphans, fork proofs, keys, addresses) are
//! referenced by log position and restored by the normal replay code.
//!
//! **Validation.** A snapshot must be checked against the log, because a disk may be rolled back
//! and its log may then grow differently. The log is append-only and each record has a timestamp.
//! If the last record that the snapshot covers is still in the log, so are all earlier ones, with
//! two exceptions. Obsolete records are deleted, which is harmless even if the snapshot references
//! them. And applying a checkpoint replaces the genesis record, so a snapshot with a different base
//! checkpoint is rejected.
//!
//! No snapshot is taken while the log is damaged or incomplete, because only a full replay detects
//! the losses again.
//!
//! An index on disk would need no snapshots, but every write would have to update it. Mesh
//! scenarios compare a start from a snapshot with a full replay.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::WallTime;
use quorate_store::entry::Entry;
use quorate_store::image::{Sink, Source, VERSION};
use quorate_store::store::Store;

use super::{Body, Contact, Node, StoreRecord};

/// An index snapshot: the state that a node had built from its record log at one moment.
#[derive(Clone, Debug)]
pub struct Image {
    /// The log position of the first record after the snapshot.
    next: u64,
    /// The timestamp of the last record that the snapshot covers.
    last_wall: WallTime,
    founded_at: u64,
    /// The positions of the records that must be replayed when the snapshot is loaded, in ascending
    /// order.
    replay: Vec<u64>,
    forgotten: Vec<u64>,
    store: Store,
}

impl Image {
    /// Returns the position of the first record that the snapshot does not cover. The snapshot is
    /// usable only once all earlier records are durable.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Serializes the snapshot page by page, stopping if `write` returns `false`. Returns whether
    /// all pages were written.
    pub fn draw(&self, write: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        let mut out = Sink::new(write);
        out.number(VERSION);
        out.number(self.next);
        out.number(self.last_wall.0);
        out.number(self.founded_at);
        for positions in [&self.replay, &self.forgotten] {
            out.number(positions.len() as u64);
            positions.iter().for_each(|position| out.number(*position));
        }
        self.store.draw(&mut out);
        out.end()
    }
}

impl Node {
    /// Takes an index snapshot, or returns `None` if startup could not resume from the current
    /// state.
    #[must_use]
    pub fn image(&self) -> Option<Image> {
        let store = self.store.as_ref()?;
        let lacks =
            self.log.damaged > 0 || !self.log.holes.is_empty() || self.checkpoints.retained_missing;
        let reads = self.checkpoints.reading.is_some() || self.checkpoints.snapshot.is_some();
        bug!(damaged_logs_get_images => let lacks = self.checkpoints.retained_missing);
        if lacks || reads || !store.is_drawable() {
            return None;
        }
        let mut again = store.undrawn();
        bug!(images_forget_who_waits => {
            again.retain(|position| store.orphans().positions().all(|waits| waits != *position));
        });
        again.extend([self.log.founded_at, self.log.logged - 1]);
        again.extend(self.peers.contacts.values().filter_map(|(_, position)| *position));
        again.extend(self.peers.parted.values());
        again.extend(self.peers.invited_at);
        again.extend(self.checkpoints.retained_lists.records());
        Some(Image {
            next: self.log.logged,
            last_wall: self.log.last_wall,
            founded_at: self.log.founded_at,
            replay: again.into_iter().collect(),
            forgotten: self.log.obsolete.clone(),
            store: store.clone(),
        })
    }

    /// Loads an index snapshot. Must be called before any record is restored. `read` returns the
    /// records at the given positions, or `None` for those no longer in the log. Returns the
    /// position from which to replay the log, or `None`, without changing the node, if the snapshot
    /// is unusable.
    pub fn resume(
        &mut self,
        image: &Bytes,
        read: &mut dyn FnMut(&[u64]) -> Vec<Option<StoreRecord>>,
    ) -> Option<u64> {
        let mut from = Source::new(image);
        if from.number()? != VERSION {
            return None;
        }
        let (next, last_wall, founded_at) =
            (from.number()?, WallTime(from.number()?), from.number()?);
        let mut positions =
            || -> Option<Vec<u64>> { (0..from.count()?).map(|_| from.number()).collect() };
        let (again, forgotten) = (positions()?, positions()?);
        let records: Vec<StoreRecord> = read(&again).into_iter().flatten().collect();
        let at = |position: u64| records.iter().find(|record| record.position == position);
        let is_last = |record: &&StoreRecord| record.wall == last_wall;
        at(next.checked_sub(1)?).filter(is_last)?;
        let founding = at(founded_at)?.clone();
        let (identity, verify) = (self.config.identity.clone(), self.config.verify);
        let store =
            Store::drawn((identity, verify), image, &mut from).filter(|_| from.is_at_end())?;
        let contacts = contacts_if_same_base(founding.body, &store)?;
        self.store = Some(store);
        (self.log.founded_at, self.log.last_wall) = (founded_at, last_wall);
        self.log.obsolete = forgotten;
        self.add_ticket_contacts(contacts);
        for record in records.into_iter().filter(|record| record.position != founded_at) {
            self.read_again(record);
        }
        self.log.logged = next;
        self.store.iter_mut().for_each(|store| store.restore_position(next - 1));
        Some(next)
    }

    /// Replays a record that the index snapshot references.
    fn read_again(&mut self, record: StoreRecord) {
        let entry = record.entry().and_then(|bytes| Entry::decode(bytes).ok());
        match (entry, &mut self.store) {
            (Some(entry), Some(store)) if store.has(&entry) => store.restore_keys(&entry),
            _ => self.restore_record(record),
        }
    }
}

/// Returns the contacts from the invitation ticket, if the genesis record matches the ID and base
/// checkpoint of `store`.
fn contacts_if_same_base(founding: Body, store: &Store) -> Option<Vec<Contact>> {
    let (of, contacts, certificates) = match founding {
        Body::Founding { founding, contacts } => (founding, contacts, Vec::new()),
        Body::Rest(record) => (record.founding, record.contacts, record.certificates),
        _ => return None,
    };
    let checkpoints = certificates.iter().map(|certificate| &certificate.checkpoint);
    let mine = store.rest().certificates.iter().map(|certificate| &certificate.checkpoint);
    (of == store.founding() && checkpoints.eq(mine)).then_some(contacts)
}
