//! Log compaction: tracks which records are still needed. Only the last record about each subject
//! is needed, and none about a deleted subject.
//!
//! The newest record is always retained, because after a restart it determines the position of the
//! next one.

use alloc::vec::Vec;
use core::mem;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_store::hash::Hash;

use super::message::{Body, Record};

/// The subject of a record. A later record replaces an earlier one with the same subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RecordKey {
    Clock,
    Store(Hash),
    Lease(Hash, NodeId),
    Leaving(Hash),
    Trust(NodeId),
    Eviction(u64),
    Using(NodeId),
    Receipt(NodeId),
    Selection(NodeId),
    Demand(Hash),
}

/// The log positions of the records that are still needed.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    next: u64,
    positions: SortedMap<RecordKey, u64>,
    obsolete: Vec<u64>,
}

impl Ledger {
    /// Returns the position of the next record.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// Returns the number of records that are still needed.
    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    /// Registers a new or restored record, and marks those that it replaces as obsolete.
    pub(super) fn note(&mut self, record: &Record) {
        let Record { position, body, .. } = record;
        self.next = position + 1;
        let (about, stays) = match body {
            Body::Clock => (RecordKey::Clock, true),
            Body::Store { founding, .. } => (RecordKey::Store(founding.store()), true),
            Body::Lease { store, owner, .. } => (RecordKey::Lease(*store, *owner), true),
            Body::Leaving { store, .. } => (RecordKey::Leaving(*store), true),
            Body::Spared(store) => (RecordKey::Leaving(*store), false),
            Body::Gone(store) => {
                self.forget_leases(store);
                self.forget(RecordKey::Demand(*store));
                self.forget(RecordKey::Store(*store));
                (RecordKey::Leaving(*store), false)
            }
            Body::Demand { store, level } => (RecordKey::Demand(*store), *level > 0),
            Body::Trusted { node, .. } => (RecordKey::Trust(*node), true),
            Body::Distrusted(node) => (RecordKey::Trust(*node), false),
            Body::Evicted(eviction) => (RecordKey::Eviction(eviction.serial), true),
            Body::Forgotten(serial) => (RecordKey::Eviction(*serial), false),
            Body::Selected { mirror, .. } => (RecordKey::Selection(*mirror), true),
            Body::Using(using) => (RecordKey::Using(using.mirror), true),
            Body::Unused(mirror) => {
                self.forget(RecordKey::Receipt(*mirror));
                self.forget(RecordKey::Selection(*mirror));
                (RecordKey::Using(*mirror), false)
            }
            Body::Receipt(signed) => (RecordKey::Receipt(signed.statement.mirror()), true),
        };
        bug!(one_lease_is_kept_of_a_store => let about = match body {
            Body::Lease { store, .. } => RecordKey::Lease(*store, NodeId([0; 32])),
            _ => about,
        });
        bug!(spared_until_the_restart => if matches!(body, Body::Spared(_)) {
            return self.obsolete.push(*position);
        });
        self.forget(about);
        if stays {
            self.positions.insert(about, *position);
        } else {
            self.obsolete.push(*position);
        }
    }

    /// Takes the positions of the obsolete records, except that of the newest record.
    pub(super) fn take_obsolete(&mut self) -> Vec<u64> {
        let last = self.next.saturating_sub(1);
        let (keep, go) = mem::take(&mut self.obsolete).into_iter().partition(|at| *at == last);
        self.obsolete = keep;
        go
    }

    fn forget(&mut self, about: RecordKey) {
        self.obsolete.extend(self.positions.remove(&about));
    }

    fn forget_leases(&mut self, store: &Hash) {
        let all = RecordKey::Lease(*store, NodeId([0; 32]))
            ..=RecordKey::Lease(*store, NodeId([0xff; 32]));
        let leases: Vec<RecordKey> = self.positions.range(all).map(|(about, _)| *about).collect();
        leases.into_iter().for_each(|about| self.forget(about));
    }
}
