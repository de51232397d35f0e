//! Follows ext4's journal, so that it need not be stored.
//!
//! With `data=journal` the kernel writes everything twice: to the journal, and later to its place. The journal
//! only makes a transaction atomic, and a change of a volume is atomic anyway. So the device reads each
//! transaction, and puts its blocks in their places with one change. The stored journal stays empty, and the
//! kernel's second write changes nothing.
//!
//! Invariant: outside the journal, the volume has what a real disk would have after a recovery.

mod reader;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use crate::disk::Error;
use crate::ext4::jbd2::{self, Kind, Ring};
use crate::ext4::{Extents, Superblock};
use reader::Reader;
pub(crate) use reader::Update;

/// What becomes of a block that is written.
#[derive(Clone, Debug)]
pub(crate) enum Route {
    /// It is stored.
    Plain,
    /// It is stored, and is answered once it is durable.
    Durable,
    /// It is the journal's superblock, and is stored with these blocks that were held. The flag is set if it
    /// must be durable.
    Tail(Vec<(u32, Bytes)>, bool),
    /// It is the file system's superblock. The kernel records an inconsistency there, without the journal, and
    /// writes nothing after that. So it is [durable](Route::Durable) if it has changed.
    First,
    /// A transaction in the journal has it too. If it differs from that, it must be [held](Journal::hold).
    Repeated,
    /// It belongs to a transaction that is not complete. The flag is set for its commit block.
    Incomplete(bool),
    /// It completes a transaction.
    Complete,
}

#[derive(Clone, Debug, Default)]
enum Phase {
    /// The journal is empty, or nothing has been written to it yet.
    #[default]
    Idle,
    /// Its superblock tells where the first transaction will be. A repair writes the same before it replays
    /// the journal, so only a write to the ring shows that this has nothing else.
    Announced(Ring),
    Followed(Reader),
    /// It has a format that cannot be followed. It is stored as it is written, and any write may be the last
    /// of a transaction.
    Stored,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    /// The last superblock that was read or written.
    superblock: Option<Superblock>,
    phase: Phase,
    /// What has been read of the transaction that is not committed yet.
    pub(crate) updates: Vec<Update>,
    /// How many of those wait in their slots. Invariant: at most `updates.len()`.
    pub(crate) ahead: usize,
    /// The blocks that a recovery would overwrite, each with the last transaction that has it.
    live: BTreeMap<u32, u32>,
    /// What the kernel has written over them. A page may change while it is on its way, and then has a part of
    /// a later transaction. Invariant: each is in `live`.
    held: BTreeMap<u32, Bytes>,
}

impl Journal {
    /// Takes note of the device's first block.
    pub(crate) fn on_first_block(&mut self, data: &[u8]) {
        // The journal does not move while it is in use.
        if !matches!(self.phase, Phase::Followed(_)) {
            self.superblock = Superblock::read(data);
        }
    }

    fn extents(&self) -> Option<Extents> {
        self.superblock?.journal
    }

    /// Returns whether the kernel must write this block whole, because it is in the journal that is followed.
    pub(crate) fn is_followed(&self, block: u32) -> bool {
        matches!(self.phase, Phase::Announced(_) | Phase::Followed(_))
            && self.extents().and_then(|it| it.position_of(block)) > Some(0)
    }

    /// Returns the blocks of the journal after its superblock.
    pub(crate) fn ring(&self) -> Vec<Range<u32>> {
        self.extents().map_or_default(|it| it.ranges_from(1))
    }

    /// Decides about the next block that is written.
    pub(crate) fn route(&mut self, block: u32, data: &[u8]) -> Result<Route, Error> {
        if block == 0 {
            self.on_first_block(data);
        }
        let Some(superblock) = self.superblock else { return Ok(Route::Plain) };
        let Some(extents) = superblock.journal.filter(|_| !matches!(self.phase, Phase::Stored))
        else {
            return Ok(Route::Durable);
        };

        match extents.position_of(block) {
            Some(0) => {
                // Otherwise it only has to precede later writes, which all do in a volume.
                let ring = Ring::read(data, extents.blocks());
                Ok(Route::Tail(self.on_superblock(ring), ring.is_none_or(|it| it.has_error)))
            }
            Some(position) => self.on_ring(extents, (position, block), data),
            None if block == 0 => Ok(Route::First),
            None if self.live.contains_key(&block) => Ok(Route::Repeated),
            None => Ok(Route::Plain),
        }
    }

    /// Handles a write of the journal's superblock. Returns the held blocks that no recovery would overwrite now.
    fn on_superblock(&mut self, ring: Option<Ring>) -> Vec<(u32, Bytes)> {
        match (ring, &self.phase) {
            (Some(Ring { tail: (_, oldest), .. }), Phase::Followed(_)) => {
                // The numbers wrap around.
                self.live.retain(|_, number| number.wrapping_sub(oldest).cast_signed() >= 0);
            }
            _ => {
                self.phase = ring.map_or(Phase::Idle, Phase::Announced);
                (self.updates, self.ahead) = (Vec::new(), 0);
                self.live.clear();
            }
        }

        bug!(held_blocks_are_forgotten => self.held.retain(|block, _| self.live.contains_key(block)));
        self.held.extract_if(.., |block, _| !self.live.contains_key(block)).collect()
    }

    fn on_ring(&mut self, extents: Extents, at: (u32, u32), data: &[u8]) -> Result<Route, Error> {
        if let Phase::Announced(ring) = self.phase {
            self.phase = Phase::Followed(Reader::new(extents, ring));
        }
        let Phase::Followed(reader) = &mut self.phase else {
            self.phase = Phase::Stored;
            return Ok(Route::Durable);
        };

        let number = reader.number;
        if !reader.push(at, data, &mut self.updates)? {
            return Ok(Route::Incomplete(
                jbd2::header(data).is_some_and(|it| it.0 == Kind::Commit),
            ));
        }

        for Update { place, .. } in &self.updates {
            self.live.insert(*place, number);
            self.held.remove(place);
        }
        Ok(Route::Complete)
    }

    /// Records what the kernel has written over a [repeated](Route::Repeated) block, if that differs.
    pub(crate) fn hold(&mut self, block: u32, data: Option<&[u8]>) {
        assert!(self.live.contains_key(&block), "only a block that the journal has is held");
        match data {
            Some(data) => _ = self.held.insert(block, Bytes::copy_from_slice(data)),
            None => _ = self.held.remove(&block),
        }
    }

    /// Returns what a read of this block must yield instead of the stored contents.
    pub(crate) fn held(&self, block: u32) -> Option<&Bytes> {
        self.held.get(&block)
    }

    /// Handles a discard. The file system has no more use for what the journal has of these blocks.
    pub(crate) fn forget(&mut self, blocks: &Range<u32>) {
        self.live.extract_if(blocks.clone(), |_, _| true).for_each(drop);
        self.held.extract_if(blocks.clone(), |_, _| true).for_each(drop);
    }
}
