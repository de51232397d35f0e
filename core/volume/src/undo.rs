//! An undo file: what the image had at one restore point, in the blocks that changed before the next.
//!
//! A header with the valid length is followed by records. Each is a checksum and a [`Patch`] within one
//! leaf. A file has a block at most once.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::disk::{Disk, Error, File, frame, unframe};
use crate::patch::{self, BLOCK_BYTES, COUNT_BYTES, ENTRY_BYTES, Patch};
use crate::tree::{LEAF_BLOCKS, leaf_of};

/// Offset of the first record, in bytes. The header has one sector, so it is never torn.
pub(crate) const START: u64 = 512;
const CHECKSUM_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// When the image had this state, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The root of its checksums.
    pub(crate) root: u64,
    /// The end of the durable records.
    pub(crate) end: u64,
}

impl Header {
    pub(crate) fn read(disk: &mut dyn Disk, point: u64) -> Result<Option<Header>, Error> {
        let mut bytes = [0; START as usize];
        disk.read(File::Undo(point), 0, &mut bytes)?;
        Ok(unframe(&bytes).and_then(|body| postcard::from_bytes(body).ok()))
    }

    pub(crate) fn write(&self, disk: &mut dyn Disk, point: u64) -> Result<(), Error> {
        disk.write(File::Undo(point), 0, &frame(self))?;
        disk.sync(File::Undo(point))
    }
}

/// A record without its data.
#[derive(Debug)]
pub(crate) struct Head {
    point: u64,
    offset: u64,
    bytes: Vec<u8>,
}

impl Head {
    pub(crate) fn read(disk: &mut dyn Disk, point: u64, offset: u64) -> Result<Head, Error> {
        let file = File::Undo(point);
        let mut start = [0; CHECKSUM_BYTES + COUNT_BYTES];
        disk.read(file, offset, &mut start)?;
        let (stated, count) = start.split_at(CHECKSUM_BYTES);
        let sizes = COUNT_BYTES + ENTRY_BYTES..=COUNT_BYTES + LEAF_BLOCKS as usize * ENTRY_BYTES;
        let size = patch::head_bytes(count).filter(|size| sizes.contains(size));
        let mut bytes = vec![0; size.ok_or(Error::Damaged(file))?];
        disk.read(file, offset + CHECKSUM_BYTES as u64, &mut bytes)?;
        match crc32fast::hash(&bytes).to_le_bytes() == stated {
            true => Ok(Head { point, offset, bytes }),
            false => Err(Error::Damaged(file)),
        }
    }

    pub(crate) fn leaf(&self) -> u32 {
        leaf_of(patch::entries(&self.bytes).next().expect("a record has a block").0)
    }

    /// Returns the number and checksum of each block, and the offset of its data.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = (u32, u64, u64)> {
        let mut end = self.offset + (CHECKSUM_BYTES + self.bytes.len()) as u64;
        patch::entries(&self.bytes).map(move |(block, sum)| {
            let start = end;
            end += if sum == 0 { 0 } else { BLOCK_BYTES as u64 };
            (block, sum, start)
        })
    }

    /// Returns the offset of the next record.
    pub(crate) fn end(&self) -> u64 {
        self.offset + (CHECKSUM_BYTES + self.bytes.len() + patch::data_bytes(&self.bytes)) as u64
    }

    /// Reads the whole record. Its data is not verified.
    pub(crate) fn patch(&self, disk: &mut dyn Disk) -> Result<Patch, Error> {
        let file = File::Undo(self.point);
        let start = self.offset + CHECKSUM_BYTES as u64;
        let mut bytes = vec![0; (self.end() - start) as usize];
        disk.read(file, start, &mut bytes)?;
        Patch::decode(bytes.into()).ok_or(Error::Damaged(file))
    }
}

/// Calls `visit` for each record of a file, with its offset.
pub(crate) fn scan(
    disk: &mut dyn Disk,
    point: u64,
    header: &Header,
    mut visit: impl FnMut(&mut dyn Disk, u64, &Head) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut offset = START;
    while offset < header.end {
        let head = Head::read(disk, point, offset)?;
        visit(disk, offset, &head)?;
        offset = head.end();
    }
    Ok(())
}

/// Appends to an undo file.
#[derive(Clone, Debug)]
pub(crate) struct Writer {
    pub(crate) point: u64,
    end: u64,
    /// A bit for each block that the file has, in words of 64.
    saved: BTreeMap<u32, u64>,
}

impl Writer {
    pub(crate) fn open(disk: &mut dyn Disk, point: u64, header: &Header) -> Result<Writer, Error> {
        let mut writer = Writer { point, end: header.end, saved: BTreeMap::new() };
        scan(disk, point, header, |_, _, head| {
            head.blocks().for_each(|(block, ..)| writer.note(block));
            Ok(())
        })?;
        Ok(writer)
    }

    fn note(&mut self, block: u32) {
        *self.saved.entry(block / u64::BITS).or_default() |= 1 << (block % u64::BITS);
    }

    pub(crate) fn has(&self, block: u32) -> bool {
        self.saved
            .get(&(block / u64::BITS))
            .is_some_and(|word| word >> (block % u64::BITS) & 1 == 1)
    }

    /// Appends a record, and returns its offset. It counts only after [`commit`](Self::commit).
    pub(crate) fn append(&mut self, disk: &mut dyn Disk, patch: &Patch) -> Result<u64, Error> {
        let offset = self.end;
        let file = File::Undo(self.point);
        disk.write(file, offset, &crc32fast::hash(patch.head()).to_le_bytes())?;
        disk.write(file, offset + CHECKSUM_BYTES as u64, patch.bytes())?;
        self.end += (CHECKSUM_BYTES + patch.bytes().len()) as u64;

        for (block, _) in patch::entries(patch.head()) {
            assert!(!self.has(block), "an undo file has a block at most once");
            self.note(block);
        }
        Ok(offset)
    }

    /// Makes the records durable, and then the header that counts them.
    pub(crate) fn commit(&self, disk: &mut dyn Disk, header: &mut Header) -> Result<(), Error> {
        if header.end == self.end {
            return Ok(());
        }
        bug!(undo_header_precedes_its_records => return self.count(disk, header));
        disk.sync(File::Undo(self.point))?;
        self.count(disk, header)
    }

    fn count(&self, disk: &mut dyn Disk, header: &mut Header) -> Result<(), Error> {
        header.end = self.end;
        header.write(disk, self.point)
    }
}
