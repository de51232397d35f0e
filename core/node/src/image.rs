//! Images: what a node has made of its log so far, written beside it now and then, so that a start reads that and the
//! records since.
//!
//! **An image is no second truth.** A start that has none, or one that it cannot use, reads the whole log and comes to the
//! same. So nobody waits for an image, none is acknowledged, and a host may write one whenever it likes, or lose it.
//!
//! **What it holds** is the [store](quorate_store::store::Store), with every write that was ever replaced: a fork or a
//! removal that becomes known after it may reach back behind it. To take one costs nothing, for what is large in a store is
//! copy-on-write; to write it down can be left to another thread. What is small is named by its place in the log and read
//! there again, by the same path as ever: entries that wait, proofs, keys, addresses.
//!
//! **Whether it is of this log** must show, for a disk may go back in time and its log grow anew from there. The log only
//! grows at its end, and each record says when it was written. So where the last record that an image knows is in the log
//! still, all before it is as well. Two things change behind that. What is forgotten is needed by nobody, and an image that
//! names it misses nothing. And when the store comes to rest on a checkpoint, the record that founds it is another: an
//! image that rests on something else is none of this log any more.
//!
//! There is no image while something of the log is lacking: what was lost is found again by reading all of it.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::WallTime;
use quorate_store::entry::Entry;
use quorate_store::image::{Sink, Source, VERSION};
use quorate_store::store::Store;

use super::{Body, Contact, Node, StoreRecord};

/// What a node had made of its log at one moment.
#[derive(Clone, Debug)]
pub struct Image {
    /// Where the log went on.
    next: u64,
    /// When the last record before that was written.
    last_wall: WallTime,
    founded_at: u64,
    /// What is to be read again, ascending.
    again: Vec<u64>,
    forgotten: Vec<u64>,
    store: Store,
}

impl Image {
    /// The position of the first record that it knows nothing of: it is worth nothing before all others are durable.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Writes it down, page by page, until `write` wants no more; whether it wanted all.
    pub fn draw(&self, write: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        let mut out = Sink::new(write);
        out.number(VERSION);
        out.number(self.next);
        out.number(self.last_wall.0);
        out.number(self.founded_at);
        for positions in [&self.again, &self.forgotten] {
            out.number(positions.len() as u64);
            positions.iter().for_each(|position| out.number(*position));
        }
        self.store.draw(&mut out);
        out.end()
    }
}

impl Node {
    /// What this node has made of its log so far, if a start could go on from there.
    #[must_use]
    pub fn image(&self) -> Option<Image> {
        let store = self.store.as_ref()?;
        let lacks = self.log.damaged > 0 || !self.log.holes.is_empty() || self.checkpoints.lacking;
        let reads = self.checkpoints.reading.is_some() || self.checkpoints.snapshot.is_some();
        let lacks = lacks && (self.checkpoints.lacking || !bug!(damaged_logs_get_images));
        if lacks || reads || !store.is_drawable() {
            return None;
        }
        let mut again = store.undrawn();
        if bug!(images_forget_who_waits) {
            again.retain(|position| store.orphans().positions().all(|waits| waits != *position));
        }
        again.extend([self.log.founded_at, self.log.logged - 1]);
        again.extend(self.peers.contacts.values().filter_map(|(_, position)| *position));
        again.extend(self.peers.parted.values());
        again.extend(self.peers.invited_at);
        again.extend(self.checkpoints.parts.records());
        Some(Image {
            next: self.log.logged,
            last_wall: self.log.last_wall,
            founded_at: self.log.founded_at,
            again: again.into_iter().collect(),
            forgotten: self.log.forgotten.clone(),
            store: store.clone(),
        })
    }

    /// Takes up an image, before anything is restored. `read` finds records by their positions, as far as they are in
    /// the log still. Returns where the log is to be read on; nothing has happened if that is `None`.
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
        if at(next.checked_sub(1)?).filter(is_last).is_none() && !bug!(images_of_another_past) {
            return None;
        }
        let founding = at(founded_at)?.clone();
        let (identity, verify) = (self.config.identity.clone(), self.config.verify);
        let store =
            Store::drawn((identity, verify), image, &mut from).filter(|_| from.is_at_end())?;
        let contacts = rests_on(founding.body, &store)?;
        self.store = Some(store);
        (self.log.founded_at, self.log.last_wall) = (founded_at, last_wall);
        self.log.forgotten = forgotten;
        self.named(contacts);
        for record in records.into_iter().filter(|record| record.position != founded_at) {
            self.read_again(record);
        }
        self.log.logged = next;
        self.store.iter_mut().for_each(|store| store.restore_position(next - 1));
        Some(next)
    }

    /// Takes back a record that the image has named.
    fn read_again(&mut self, record: StoreRecord) {
        let entry = record.entry().and_then(|bytes| Entry::decode(bytes).ok());
        match (entry, &mut self.store) {
            (Some(entry), Some(store)) if store.has(&entry) => store.restore_keys(&entry),
            _ => self.restore_record(record),
        }
    }
}

/// Whom the ticket named, if the record that founds the store says that it is `store`, and rests on the same.
fn rests_on(founding: Body, store: &Store) -> Option<Vec<Contact>> {
    let (of, contacts, certificates) = match founding {
        Body::Founding { founding, contacts } => (founding, contacts, Vec::new()),
        Body::Rest(record) => (record.founding, record.contacts, record.certificates),
        _ => return None,
    };
    let checkpoints = certificates.iter().map(|certificate| &certificate.checkpoint);
    let mine = store.rest().certificates.iter().map(|certificate| &certificate.checkpoint);
    let same = checkpoints.eq(mine) || bug!(images_outlive_a_pruning);
    (of == store.founding() && same).then_some(contacts)
}
