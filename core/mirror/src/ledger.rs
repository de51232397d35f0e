//! Which records are still needed: of several about one thing the last, and of what is gone none.
//!
//! The very last record stays whatever it says: after a restart it tells where the next one goes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use quorate_machine::NodeId;
use quorate_store::hash::Hash;

use super::message::{Body, Record};

/// What a record is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum About {
    Clock,
    Store(Hash),
    Lease(Hash, NodeId),
    Leaving(Hash),
    Trust(NodeId),
    Eviction(u64),
    Using(NodeId),
    Receipt(NodeId),
}

/// Where the records are that are needed.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    next: u64,
    places: BTreeMap<About, u64>,
    doomed: Vec<u64>,
}

impl Ledger {
    /// Where the next record goes.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// How many records are needed.
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    /// Takes note of a record, new or restored.
    pub(super) fn note(&mut self, record: &Record) {
        let Record { position, body, .. } = record;
        self.next = position + 1;
        let (about, stays) = match body {
            Body::Clock => (About::Clock, true),
            Body::Store { founding, .. } => (About::Store(founding.store()), true),
            Body::Lease { store, .. } if bug!(one_lease_is_kept_of_a_store) => {
                (About::Lease(*store, NodeId([0; 32])), true)
            }
            Body::Lease { store, owner, .. } => (About::Lease(*store, *owner), true),
            Body::Leaving { store, .. } => (About::Leaving(*store), true),
            Body::Spared(store) => (About::Leaving(*store), false),
            Body::Gone(store) => {
                self.forget_leases(store);
                self.forget(About::Store(*store));
                (About::Leaving(*store), false)
            }
            Body::Trusted { node, .. } => (About::Trust(*node), true),
            Body::Distrusted(node) => (About::Trust(*node), false),
            Body::Evicted(eviction) => (About::Eviction(eviction.serial), true),
            Body::Forgotten(serial) => (About::Eviction(*serial), false),
            Body::Using(using) => (About::Using(using.mirror), true),
            Body::Unused(mirror) => {
                self.forget(About::Receipt(*mirror));
                (About::Using(*mirror), false)
            }
            Body::Receipt(signed) => (About::Receipt(signed.statement.mirror()), true),
        };
        if !(matches!(body, Body::Spared(_)) && bug!(spared_until_the_restart)) {
            self.forget(about);
        }
        if stays {
            self.places.insert(about, *position);
        } else {
            self.doomed.push(*position);
        }
    }

    /// The records that can go now, but for the last.
    pub(super) fn take_doomed(&mut self) -> Vec<u64> {
        let last = self.next.saturating_sub(1);
        let (keep, go) = mem::take(&mut self.doomed).into_iter().partition(|at| *at == last);
        self.doomed = keep;
        go
    }

    fn forget(&mut self, about: About) {
        self.doomed.extend(self.places.remove(&about));
    }

    fn forget_leases(&mut self, store: &Hash) {
        let all = About::Lease(*store, NodeId([0; 32]))..=About::Lease(*store, NodeId([0xff; 32]));
        let leases: Vec<About> = self.places.range(all).map(|(about, _)| *about).collect();
        leases.into_iter().for_each(|about| self.forget(about));
    }
}
