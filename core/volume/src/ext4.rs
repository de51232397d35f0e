//! The parts of ext4's format on which decisions about a volume depend.

use crate::patch::MAX_VOLUME_BYTES;

/// Offset of the superblock in the device's first block, in bytes.
const OFFSET: usize = 1_024;
const MAGIC: u32 = 0xef53;
const STATE_HAS_ERRORS: u32 = 2;
const FEATURE_RECOVER: u32 = 4;
const FEATURE_64BIT: u32 = 0x80;
/// The first bytes of each of the journal's own blocks, such as a commit block.
const JOURNAL_MAGIC: [u8; 4] = [0xc0, 0x3b, 0x39, 0x98];
/// An image that was made elsewhere may have blocks of this many bytes.
const SMALLEST_BLOCK: u64 = 1_024;

/// Returns whether a write at `offset` may commit a transaction of the journal, or record an error.
///
/// With `data=journal`, nothing else makes data durable. An fsync goes on to write the same data to its
/// place, and flushes again. That flush only orders writes, as a volume does anyway, so it need not wait.
/// The kernel records an inconsistency in the superblock, and writes nothing after that.
#[must_use]
pub fn may_commit(offset: u64, data: &[u8]) -> bool {
    offset <= OFFSET as u64
        || !offset.is_multiple_of(SMALLEST_BLOCK)
        || data.chunks(SMALLEST_BLOCK as usize).any(|block| block.starts_with(&JOURNAL_MAGIC))
}

/// An ext4 file system's superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Superblock {
    /// The size of the file system, in bytes.
    pub bytes: u64,
    /// Whether the kernel has found an inconsistency, which `e2fsck` must repair.
    pub has_errors: bool,
    /// Whether it was not unmounted. The discards of the space that it had freed last are then lost.
    pub is_unclean: bool,
}

impl Superblock {
    /// Reads the superblock in the first block of a device, if it has one that fits a volume.
    #[must_use]
    pub fn read(block: &[u8]) -> Option<Superblock> {
        let word = |at: usize| Some(u32::from_le_bytes(*block.get(OFFSET + at..)?.first_chunk()?));
        let magic_and_state = word(0x38)?;
        let high = if word(0x60)? & FEATURE_64BIT == 0 { 0 } else { word(0x150)? };
        let blocks = u64::from(high) << 32 | u64::from(word(0x04)?);
        let bytes = blocks.checked_mul(1_024_u64.checked_shl(word(0x18)?)?)?;
        let has_errors = (magic_and_state >> 16) & STATE_HAS_ERRORS != 0;
        let is_valid = magic_and_state & 0xffff == MAGIC && bytes <= MAX_VOLUME_BYTES;
        let is_unclean = word(0x60)? & FEATURE_RECOVER != 0;
        is_valid.then_some(Superblock { bytes, has_errors, is_unclean })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_waits_for_the_journal_and_the_superblock_but_not_for_data() {
        let mut block = [7; 4_096];
        assert!(!may_commit(4_096, &block));
        assert!(may_commit(0, &block));
        assert!(may_commit(1_024, &block[..1_024]));
        block[..4].copy_from_slice(&JOURNAL_MAGIC);
        assert!(may_commit(4_096, &block));
    }
}
