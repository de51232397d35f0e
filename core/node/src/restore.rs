//! Replay of the record log at startup. If the store has a base checkpoint, its retained entries
//! are restored first, wherever they are in the log. All other records follow in order.

use alloc::vec::Vec;

use quorate_machine::WallTime;
use quorate_machine::sorted::SortedMap;
use quorate_store::checkpoint::{self, Certificate, Mark, Retained};
use quorate_store::entry::Entry;
use quorate_store::store::Outcome;

use super::{Body, Node, RestRecord, StoreRecord};

/// The base checkpoint found in the log, while its retained entries are being collected.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct BaseRestore {
    certificates: Vec<Certificate>,
    marks: Vec<Mark>,
    left: SortedMap<u64, Vec<u16>>,
    retained: Vec<Retained>,
    wall: WallTime,
    /// The other records read meanwhile, which are replayed once the base is restored.
    after: Vec<StoreRecord>,
}

impl Node {
    /// Notes that the record at `position` is corrupt, so that its contents are fetched from peers
    /// again. The record stays in the log until nothing is missing, so that the next startup also
    /// sees the damage.
    fn found_damaged(&mut self, position: u64) {
        self.log.damaged += 1;
        self.log.holes.push(position);
    }

    /// Replays one store record.
    pub(super) fn restore_record(&mut self, record: StoreRecord) {
        let StoreRecord { position, wall, body } = record;
        let mut outcomes = Vec::new();
        // A repaired log shows no damage, but the refetched entry comes after the entries that
        // depend on it.
        let sheltered = true;
        bug!(mended_logs_are_taken_in_order => let sheltered = self.log.damaged > 0);
        match (body, &mut self.store) {
            (Body::Founding { founding, contacts }, _) => {
                self.log.founded_at = position;
                self.adopt(founding, contacts);
            }
            (Body::Rest(record), _) => {
                self.log.founded_at = position;
                self.restore_base(*record, wall);
            }
            (Body::Lasting(bytes), Some(store)) => {
                store.restore_position(position);
                if !self.checkpoints.retained_lists.restore(position, &bytes, store.rest()) {
                    // The record belongs to a snapshot that was never installed.
                    self.log.obsolete.push(position);
                }
            }
            (Body::Entry(bytes), Some(store)) => match Entry::decode(bytes) {
                Ok(entry) => outcomes = store.restore(entry, position, wall, sheltered),
                Err(_) => {
                    store.restore_position(position);
                    self.found_damaged(position);
                }
            },
            (Body::Released, Some(store)) => {
                store.unpark(wall, &mut outcomes);
                store.restore_position(position);
            }
            (Body::Waived(link), Some(store)) => {
                store.waive(&link.author, link.seq, wall, &mut outcomes);
                store.restore_position(position);
            }
            (Body::Proof(proof), Some(store)) => {
                outcomes = store.restore_proof(proof, position, wall);
            }
            (Body::Contact(contact), Some(store)) => {
                store.restore_position(position);
                if contact.address.is_empty() {
                    let before = self.peers.contacts.remove(&contact.node);
                    self.log.obsolete.extend(before.and_then(|(_, position)| position));
                    let before = self.peers.parted.insert(contact.node, position);
                    self.log.obsolete.extend(before);
                } else {
                    self.remember(contact, Some(position));
                }
            }
            (Body::Invitation(invitation), Some(store)) => {
                store.restore_position(position);
                self.peers.invited_at = Some(position);
                self.peers.invitation = invitation;
            }
            (Body::Expelled(node, height), Some(store)) => {
                store.expel(node, height, wall, &mut outcomes);
                store.restore_position(position);
            }
            (Body::Damaged, Some(store)) => {
                store.restore_position(position);
                self.found_damaged(position);
            }
            (_, None) => {}
        }
        // In a damaged log, a record may look obsolete only because another is missing.
        if self.log.damaged == 0 {
            self.log.obsolete.extend(outcomes.iter().filter_map(forgotten));
        }
    }

    /// Replays the base checkpoint record, and starts collecting its retained entries from the rest
    /// of the log.
    pub(super) fn restore_base(&mut self, record: RestRecord, wall: WallTime) {
        let RestRecord { founding, contacts, certificates, lasting } = record;
        self.adopt(founding, contacts);
        let marks = certificates
            .iter()
            .fold(Vec::new(), |all, one| checkpoint::together(&all, &one.checkpoint.marks));
        let left = lasting.into_iter().collect();
        let (retained, after) = (Vec::new(), Vec::new());
        self.checkpoints.reading =
            Some(BaseRestore { certificates, marks, left, retained, wall, after });
        self.restore_if_read(false);
    }

    /// Handles a record while the base checkpoint's retained entries are being collected.
    pub(super) fn restore_retained(&mut self, record: StoreRecord) {
        let Some(reading) = &mut self.checkpoints.reading else { return };
        let lasting = reading.left.get(&record.position).and_then(|ops| {
            let entry = Entry::decode(record.entry()?).ok()?;
            let author = entry.header().author;
            bug!(entries_last_whole =>
                let ops = &(0..entry.ops().len() as u16).collect::<Vec<_>>());
            let at = reading.marks.binary_search_by(|mark| mark.author.cmp(&author)).ok()?;
            Retained::of(&entry, at as u32, record.position, ops)
        });
        match lasting {
            Some(one) => {
                reading.left.remove(&record.position);
                reading.retained.push(one);
            }
            None => reading.after.push(record),
        }
        self.restore_if_read(false);
    }

    /// Restores the base checkpoint once all its retained entries are collected or the log has
    /// ended, and then replays the deferred records.
    pub(super) fn restore_if_read(&mut self, ended: bool) {
        let read = |reading: &mut BaseRestore| ended || reading.left.is_empty();
        let Some(reading) = self.checkpoints.reading.take_if(read) else { return };
        let BaseRestore { certificates, left, mut retained, wall, after, .. } = reading;
        retained.sort_unstable_by_key(|one| (one.author, one.seq));
        self.checkpoints.retained_missing |= !left.is_empty();
        let (logged, mut outcomes) = (self.log.logged, Vec::new());
        if let Some(store) = &mut self.store {
            store.restore_rest(certificates, retained, wall, &mut outcomes);
        }
        after.into_iter().for_each(|record| self.restore_record(record));
        self.log.logged = logged;
        if let Some(store) = self.store.as_mut().filter(|_| logged > 0) {
            store.restore_position(logged - 1);
        }
    }
}

/// Returns the log position that an outcome marks as obsolete, if any.
fn forgotten(outcome: &Outcome) -> Option<u64> {
    match outcome {
        Outcome::Forgotten(position) => Some(*position),
        _ => None,
    }
}
