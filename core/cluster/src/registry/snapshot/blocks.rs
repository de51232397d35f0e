//! The framing of level 3 snapshots: records in checksummed blocks, so that neither writing nor
//! reading one holds more than a block in memory.
//!
//! ```text
//! length u32 | CRC-32 u32 | postcard records        integers are little-endian
//! ```

use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::SnapshotError;

/// Length of a block's header, in bytes.
pub(crate) const HEADER_BYTES: usize = 8;

/// A block ends with the record that takes it to this length, in bytes.
const BLOCK_BYTES: usize = 1 << 20;
quorate_machine::limit!(BLOCK_BYTES: usize, 16..=1_024);

/// Takes a block, and returns `None` to stop the writer.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Option<()>;

pub(crate) struct BlockWriter<'a> {
    block: Vec<u8>,
    sink: Sink<'a>,
}

impl BlockWriter<'_> {
    /// Passes the blocks of the records that `write` adds to `sink`.
    pub(crate) fn run(
        sink: Sink<'_>,
        write: impl FnOnce(&mut BlockWriter<'_>) -> Option<()>,
    ) -> Option<()> {
        let mut writer = BlockWriter { block: [0; HEADER_BYTES].into(), sink };
        write(&mut writer)?;
        writer.flush()
    }

    /// Appends the blocks of the records that `write` adds to `out`.
    pub(crate) fn append_to(
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut BlockWriter<'_>) -> Option<()>,
    ) {
        let mut sink = |block: &[u8]| {
            out.extend_from_slice(block);
            Some(())
        };
        BlockWriter::run(&mut sink, write).expect("a record is shorter than 4 GiB");
    }

    pub(crate) fn record(&mut self, record: &impl Serialize) -> Option<()> {
        postcard::to_extend(record, &mut self.block).ok()?;
        if self.block.len() >= BLOCK_BYTES::get() { self.flush() } else { Some(()) }
    }

    fn flush(&mut self) -> Option<()> {
        let (header, body) = self.block.split_at_mut(HEADER_BYTES);
        if !body.is_empty() {
            header[..4].copy_from_slice(&u32::try_from(body.len()).ok()?.to_le_bytes());
            header[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
            (self.sink)(&self.block)?;
            self.block.truncate(HEADER_BYTES);
        }
        Some(())
    }
}

/// Returns the length of the block that starts with `header`, including the header.
pub(crate) fn length(header: &[u8]) -> Result<usize, SnapshotError> {
    let length = header.first_chunk().ok_or(SnapshotError::Malformed)?;
    (u32::from_le_bytes(*length) as usize).checked_add(HEADER_BYTES).ok_or(SnapshotError::Malformed)
}

/// Returns whether a block matches its checksum.
pub(crate) fn is_intact(block: &[u8]) -> bool {
    block
        .split_at_checked(HEADER_BYTES)
        .is_some_and(|(header, body)| header[4..] == crc32fast::hash(body).to_le_bytes())
}

/// Verifies some whole blocks, and passes their records to `load`.
pub(crate) fn read<T: DeserializeOwned>(
    mut blocks: &[u8],
    mut load: impl FnMut(T) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    while !blocks.is_empty() {
        let block = blocks.split_off(..length(blocks)?).ok_or(SnapshotError::Malformed)?;
        let (header, mut body) = block.split_at(HEADER_BYTES);
        if header[4..] != crc32fast::hash(body).to_le_bytes() {
            return Err(SnapshotError::Malformed);
        }
        while !body.is_empty() {
            let (record, rest) =
                postcard::take_from_bytes(body).map_err(|_| SnapshotError::Malformed)?;
            load(record)?;
            body = rest;
        }
    }
    Ok(())
}
