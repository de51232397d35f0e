//! Reads the transactions in the blocks that the kernel writes to its journal, as a recovery would.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;

use crate::disk::Error;
use crate::ext4::Extents;
use crate::ext4::jbd2::{self, Kind, Ring, Tag};
use crate::patch::{BLOCK_BYTES, MAX_VOLUME_BYTES, checksum};

/// New contents for one block, from a transaction.
#[derive(Clone, Debug)]
pub(crate) struct Update {
    pub(crate) place: u32,
    pub(crate) sum: u64,
    pub(crate) data: Bytes,
    /// The block of the journal in which it may wait for its commit.
    pub(crate) slot: Option<u32>,
}

#[derive(Clone, Debug)]
pub(super) struct Reader {
    extents: Extents,
    first: u32,
    /// The position that is read next. Invariant: it is in the ring.
    next: u32,
    /// The number of the transaction that is being read.
    pub(super) number: u32,
    /// The blocks that have overtaken the next one, by position, each with its number on the device.
    early: BTreeMap<u32, (u32, Bytes)>,
    /// What the last descriptor has announced, and has not been read.
    tags: VecDeque<Tag>,
}

impl Reader {
    /// Begins at the tail of a ring that is still empty.
    pub(super) fn new(extents: Extents, Ring { first, tail: (next, number), .. }: Ring) -> Reader {
        Reader { extents, first, next, number, early: BTreeMap::new(), tags: VecDeque::new() }
    }

    /// Takes the block at `position`, and appends what can be read now to `updates`. Returns whether
    /// that completes the transaction.
    ///
    /// The blocks come in any order: with `journal_async_commit` even the commit block waits for none.
    pub(super) fn push(
        &mut self,
        (position, block): (u32, u32),
        data: &[u8],
        updates: &mut Vec<Update>,
    ) -> Result<bool, Error> {
        self.early.insert(position, (block, Bytes::copy_from_slice(data)));
        bug!(commit_block_completes_a_transaction =>
            if jbd2::header(data) == Some((Kind::Commit, self.number)) { return Ok(true) });

        while let Some((block, data)) = self.early.remove(&self.next) {
            self.next =
                if self.next + 1 < self.extents.blocks() { self.next + 1 } else { self.first };

            if let Some(tag) = self.tags.pop_front() {
                updates.push(self.update(tag, block, data)?);
                continue;
            }

            match jbd2::header(&data).filter(|(_, number)| *number == self.number) {
                Some((Kind::Descriptor, _)) => {
                    self.tags = jbd2::tags(&data).ok_or(Error::Journal)?.into();
                }
                // It only protects writes that bypass the journal, and `data=journal` has none.
                Some((Kind::Revoke, _)) => {}
                // The kernel begins no transaction before this write is answered.
                Some((Kind::Commit, _)) if self.early.is_empty() => {
                    self.number = self.number.wrapping_add(1);
                    return Ok(true);
                }
                _ => return Err(Error::Journal),
            }
        }
        Ok(false)
    }

    fn update(&self, tag: Tag, block: u32, mut data: Bytes) -> Result<Update, Error> {
        let place = tag.place as u32;
        if tag.place >= MAX_VOLUME_BYTES / BLOCK_BYTES as u64
            || self.extents.position_of(place).is_some()
        {
            return Err(Error::Journal);
        }

        let is_escaped = tag.is_escaped;
        bug!(escaped_blocks_stay_escaped => let is_escaped = false);
        if is_escaped {
            data = [&jbd2::MAGIC[..], &data[jbd2::MAGIC.len()..]].concat().into();
        }

        // In the stored journal, a recovery could take a file's block with the magic number for a descriptor.
        let sum = checksum(place, &data);
        let slot = (!is_escaped && sum != 0).then_some(block);
        Ok(Update { place, sum, data, slot })
    }
}
