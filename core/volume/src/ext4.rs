//! The parts of ext4's format on which decisions about a volume depend.

pub(crate) mod jbd2;

use alloc::vec::Vec;
use core::ops::Range;

use crate::patch::{BLOCK_BYTES, MAX_VOLUME_BYTES};

/// Offset of the superblock in the device's first block, in bytes.
pub(crate) const OFFSET: usize = 1_024;
const MAGIC: u32 = 0xef53;
const STATE_HAS_ERRORS: u32 = 2;
const FEATURE_RECOVER: u32 = 4;
const FEATURE_64BIT: u32 = 0x80;
const FEATURE_ENCRYPTION: u32 = 0x1_0000;
const FEATURE_METADATA_CHECKSUMS: u32 = 0x400;
/// Offset of the superblock's copy of the extent tree of the journal.
const JOURNAL_TREE: usize = 0x10c;
const EXTENT_MAGIC: u32 = 0xf30a;
/// Maximum number of extents in a tree of one level.
const MAX_EXTENTS: usize = 4;

/// Where the blocks of a journal are. A *position* counts them from its own superblock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extents {
    /// The first block and the length of each. Those that are not used are empty.
    runs: [(u32, u32); MAX_EXTENTS],
}

impl Extents {
    /// Reads the journal's extent tree, unless it has several levels or a hole, or ends beyond `blocks`.
    fn read(word: impl Fn(usize) -> Option<u32>, blocks: u64) -> Option<Extents> {
        let header = word(JOURNAL_TREE)?;
        let (count, depth) = (header as usize >> 16, word(JOURNAL_TREE + 4)? >> 16);
        if header & 0xffff != EXTENT_MAGIC || depth != 0 || !(1..=MAX_EXTENTS).contains(&count) {
            return None;
        }

        let mut extents = Extents::default();
        for number in 0..count {
            let at = JOURNAL_TREE + 12 * (number + 1);
            let (position, length_and_high, start) = (word(at)?, word(at + 4)?, word(at + 8)?);
            let end = start.checked_add(length_and_high)?;
            if position != extents.blocks() || length_and_high >> 16 != 0 || u64::from(end) > blocks
            {
                return None;
            }
            extents.runs[number] = (start, length_and_high);
        }
        Some(extents)
    }

    pub(crate) fn blocks(&self) -> u32 {
        self.runs.iter().map(|(_, length)| length).sum()
    }

    pub(crate) fn position_of(&self, block: u32) -> Option<u32> {
        let mut before = 0;
        for (start, length) in self.runs {
            if (start..start + length).contains(&block) {
                return Some(before + block - start);
            }
            before += length;
        }
        None
    }

    /// Returns the blocks from `position` on.
    pub(crate) fn ranges_from(&self, mut position: u32) -> Vec<Range<u32>> {
        let mut rest = |(start, length): (u32, u32)| {
            let skipped = position.min(length);
            position -= skipped;
            start + skipped..start + length
        };
        self.runs.map(&mut rest).into_iter().filter(|range| !range.is_empty()).collect()
    }
}

/// An ext4 file system's superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Superblock {
    /// The size of the file system, in bytes.
    pub bytes: u64,
    /// The unit in which it allocates space, in bytes.
    pub cluster_bytes: u64,
    /// Whether the kernel has found an inconsistency, which `e2fsck` must repair.
    pub has_errors: bool,
    /// Whether it was not unmounted. The discards of the space that it had freed last are then lost.
    pub is_unclean: bool,
    /// Where the journal is, if it has every write, the volume's blocks, and the format that [`jbd2`] reads.
    pub(crate) journal: Option<Extents>,
}

impl Superblock {
    /// Reads the superblock in the first block of a device, if it has one that fits a volume.
    #[must_use]
    pub fn read(block: &[u8]) -> Option<Superblock> {
        let word = |at: usize| Some(u32::from_le_bytes(*block.get(OFFSET + at..)?.first_chunk()?));
        let magic_and_state = word(0x38)?;
        let high = if word(0x60)? & FEATURE_64BIT == 0 { 0 } else { word(0x150)? };
        let blocks = u64::from(high) << 32 | u64::from(word(0x04)?);
        let block_bytes = 1_024_u64.checked_shl(word(0x18)?)?;
        let bytes = blocks.checked_mul(block_bytes)?;

        // With checksums in the file system, the kernel always writes the journal's third kind of tags.
        let is_known =
            block_bytes == BLOCK_BYTES as u64 && word(0x64)? & FEATURE_METADATA_CHECKSUMS != 0;
        // The data of an encrypted file bypasses the journal, so a commit is not all that an fsync waits for.
        let has_all_writes = word(0x60)? & FEATURE_ENCRYPTION == 0;
        let journal = Extents::read(word, blocks).filter(|_| is_known && has_all_writes);
        let cluster_bytes = 1_024_u64.checked_shl(word(0x1c)?)?.max(block_bytes);

        let has_errors = (magic_and_state >> 16) & STATE_HAS_ERRORS != 0;
        let is_valid = magic_and_state & 0xffff == MAGIC && bytes <= MAX_VOLUME_BYTES;
        let is_unclean = word(0x60)? & FEATURE_RECOVER != 0;
        is_valid.then_some(Superblock { bytes, cluster_bytes, has_errors, is_unclean, journal })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the journal of a file system of 384 MiB, with these words as its extent tree.
    fn journal(block_shift: u32, tree: &[u32]) -> Option<Extents> {
        superblock(&[(0x18, block_shift)], tree).journal
    }

    fn superblock(others: &[(usize, u32)], tree: &[u32]) -> Superblock {
        let mut block = [0; 4_096];
        let fields = [(0x04, 98_304), (0x18, 2), (0x38, MAGIC), (0x64, 0x46b)];
        let tree = tree.iter().enumerate().map(|(at, word)| (JOURNAL_TREE + 4 * at, *word));
        for (at, word) in fields.into_iter().chain(others.iter().copied()).chain(tree) {
            block[OFFSET + at..][..4].copy_from_slice(&word.to_le_bytes());
        }
        Superblock::read(&block).expect("it is a superblock")
    }

    #[test]
    fn positions_follow_the_extents() {
        let split = journal(2, &[0x2_f30a, 4, 0, 0, 10, 500, 10, 5, 100]).unwrap();
        assert_eq!(split.blocks(), 15);
        let positions = [500, 509, 510, 100, 104, 105].map(|block| split.position_of(block));
        assert_eq!(positions, [Some(0), Some(9), None, Some(10), Some(14), None]);
        assert_eq!(split.ranges_from(1), [501..510, 100..105]);
        assert_eq!(split.ranges_from(12).pop(), Some(102..105));
    }

    #[test]
    fn other_layouts_have_no_known_journal() {
        assert!(journal(2, &[0x1_f30a, 4, 0, 0, 10, 500]).is_some());
        assert_eq!(journal(0, &[0x1_f30a, 4, 0, 0, 10, 500]), None, "blocks of 1 KiB");
        assert_eq!(journal(2, &[0x1_f30a, 0x1_0004, 0, 0, 500, 0]), None, "two levels");
        assert_eq!(journal(2, &[0x2_f30a, 4, 0, 0, 10, 500, 11, 5, 100]), None, "a hole");
        assert_eq!(journal(2, &[0x1_f30a, 4, 0, 0, 10, 98_300]), None, "beyond the end");
        assert_eq!(journal(2, &[]), None);
        let encrypted = superblock(&[(0x60, FEATURE_ENCRYPTION)], &[0x1_f30a, 4, 0, 0, 10, 500]);
        assert_eq!(encrypted.journal, None);
    }
}
