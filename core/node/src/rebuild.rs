//! Rebuilds the damaged log of a store that other nodes have too.
//!
//! The new log has every record that is still intact, so that a write which has reached no peer
//! survives damage elsewhere in the file. It also has a placeholder for what is lost. The state
//! machine treats that like any corrupt record: it fetches what is missing, and writes nothing until
//! every member has confirmed its chain.

use alloc::vec::Vec;
use core::mem::take;

use quorate_machine::WallTime;
use quorate_store::store::Founding;

use crate::{Body, Contact, StoreRecord};

/// What the new log has so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unidentified,
    /// The record that identifies the store.
    Identified,
    /// Also the placeholder. It must precede the first loss, because the machine deletes what looks
    /// obsolete in a log that it takes for whole.
    Marked,
    /// Nothing, because the checkpoint on which the records rest is lost.
    Abandoned,
}

/// Selects the records of the new log from the intact ones of the old log.
#[derive(Debug)]
pub struct Builder {
    founding: Founding,
    may_be_pruned: bool,
    stage: Stage,
    /// The position after the new log's last record.
    next: u64,
    /// The new records that the host has yet to receive.
    inserted: Vec<StoreRecord>,
}

impl Builder {
    /// Begins a log of the store `founding`. One that `may_be_pruned` may start from a checkpoint,
    /// without which its entries are of no use.
    #[must_use]
    pub fn new(founding: Founding, may_be_pruned: bool) -> Builder {
        let stage = Stage::Unidentified;
        Builder { founding, may_be_pruned, stage, next: 0, inserted: Vec::new() }
    }

    /// Takes the next intact record. Returns `None` if it is left out, and otherwise the records to
    /// write before it. `decode` is called only until the store is identified.
    pub fn add(
        &mut self,
        position: u64,
        decode: impl FnOnce() -> Option<Body>,
    ) -> Option<Vec<StoreRecord>> {
        if self.stage == Stage::Unidentified {
            match decode()? {
                Body::Founding { founding, .. } if founding == self.founding => {}
                Body::Rest(rest) if rest.founding == self.founding => {}
                Body::Entry(_) if !self.may_be_pruned && position > 0 => self.identify(),
                Body::Entry(_) | Body::Lasting(_) => self.stage = Stage::Abandoned,
                // These belong to the empty store that the node had before it joined.
                _ => return None,
            }
            if self.stage == Stage::Unidentified {
                self.stage = Stage::Identified;
                self.next = position;
            }
        }
        if self.stage == Stage::Abandoned {
            return None;
        }
        if position > self.next {
            self.mark();
        }
        self.next = position + 1;
        Some(take(&mut self.inserted))
    }

    /// Returns the records that end the log, and the position after them. The old log had `reached`
    /// that position, and `contacts` are the members from which the rest is fetched.
    #[must_use]
    pub fn finish(mut self, reached: u64, contacts: &[Contact]) -> (Vec<StoreRecord>, u64) {
        if matches!(self.stage, Stage::Unidentified | Stage::Abandoned) {
            self.identify();
        }
        self.mark();
        self.next = self.next.max(reached);
        for contact in contacts {
            self.insert(Body::Contact(contact.clone()));
        }
        // The last record is never deleted, so it must not be the placeholder. This one does nothing.
        self.insert(Body::Released);
        (self.inserted, self.next)
    }

    fn identify(&mut self) {
        self.insert(Body::Founding { founding: self.founding, contacts: Vec::new() });
        self.stage = Stage::Identified;
    }

    fn mark(&mut self) {
        if self.stage == Stage::Identified {
            self.insert(Body::Damaged);
            self.stage = Stage::Marked;
        }
    }

    fn insert(&mut self, body: Body) {
        self.inserted.push(StoreRecord { position: self.next, wall: WallTime::ZERO, body });
        self.next += 1;
    }
}
