//! The parts of ext4's format on which decisions about a volume depend.

use core::ops::Range;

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
/// Offset of the superblock's copy of the extent tree of the journal.
const JOURNAL_TREE: usize = 0x10c;
const EXTENT_MAGIC: u32 = 0xf30a;
/// The types of the journal's blocks that begin a transaction, and of the one that ends it.
const DESCRIPTOR_BLOCK: u32 = 1;
const REVOKE_BLOCK: u32 = 5;
const COMMIT_BLOCK: u32 = 2;

/// Follows the writes to a device, to tell which of them must be durable before they are answered.
#[derive(Clone, Copy, Debug, Default)]
pub struct Journal {
    /// The last superblock that was read or written. Without one, the journal may be anywhere.
    pub superblock: Option<Superblock>,
    /// The number of the last transaction whose commit block was written.
    committed: Option<u32>,
    /// Whether a later transaction has begun. Its commit block will make its other blocks durable.
    is_open: bool,
}

impl Journal {
    /// Returns whether the next write, at `offset`, may complete a transaction, or record an error.
    ///
    /// With `data=journal`, nothing else makes data durable. An fsync goes on to write the same data to its
    /// place. That write only has to precede later ones, as it does in a volume anyway, so it need not wait.
    /// The kernel records an inconsistency in the superblock, and writes nothing after that.
    #[must_use]
    pub fn may_commit(&mut self, offset: u64, data: &[u8]) -> bool {
        let (start, end) = self.superblock.and_then(|it| it.journal).unwrap_or((0, u64::MAX));
        let is_inside = offset < end && offset + data.len() as u64 > start;
        let mut may_commit = offset <= OFFSET as u64 || !offset.is_multiple_of(SMALLEST_BLOCK);

        for (kind, number) in data.chunks(SMALLEST_BLOCK as usize).filter_map(journal_header) {
            match kind {
                // A file may contain such blocks. But a foreign image's superblock may also be wrong.
                _ if !is_inside => may_commit = true,
                DESCRIPTOR_BLOCK | REVOKE_BLOCK => self.is_open = self.committed != Some(number),
                COMMIT_BLOCK => {
                    (self.committed, self.is_open) = (Some(number), false);
                    may_commit = true;
                }
                _ => may_commit = true,
            }
        }

        // A block that has been overtaken by its commit block completes the transaction itself.
        may_commit || is_inside && !self.is_open
    }
}

/// Returns the type and the transaction of one of the journal's own blocks.
fn journal_header(block: &[u8]) -> Option<(u32, u32)> {
    let fields = block.strip_prefix(&JOURNAL_MAGIC)?;
    let word = |at: usize| Some(u32::from_be_bytes(*fields.get(at..)?.first_chunk()?));
    Some((word(0)?, word(4)?))
}

/// Returns a range of blocks that contains the journal, unless its extent tree has several levels.
fn journal_blocks(word: impl Fn(usize) -> Option<u32>) -> Option<Range<u64>> {
    let header = word(JOURNAL_TREE)?;
    let (extents, depth) = (header as usize >> 16, word(JOURNAL_TREE + 4)? >> 16);
    if header & 0xffff != EXTENT_MAGIC || depth != 0 || extents > 4 {
        return None;
    }

    let mut all: Option<Range<u64>> = None;
    for at in (1..=extents).map(|number| JOURNAL_TREE + 12 * number) {
        let length_and_high = u64::from(word(at + 4)?);
        let start = (length_and_high >> 16) << 32 | u64::from(word(at + 8)?);
        let end = start + (length_and_high & 0xffff);
        all = Some(all.map_or(start..end, |all| all.start.min(start)..all.end.max(end)));
    }
    all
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
    /// The offsets between which the journal lies, if the superblock tells.
    journal: Option<(u64, u64)>,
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
        let journal = journal_blocks(word)
            .filter(|it| it.end <= blocks)
            .map(|it| (it.start * block_bytes, it.end * block_bytes));
        let has_errors = (magic_and_state >> 16) & STATE_HAS_ERRORS != 0;
        let is_valid = magic_and_state & 0xffff == MAGIC && bytes <= MAX_VOLUME_BYTES;
        let is_unclean = word(0x60)? & FEATURE_RECOVER != 0;
        is_valid.then_some(Superblock { bytes, has_errors, is_unclean, journal })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the superblock of 384 MiB, with these words as the journal's extent tree.
    fn superblock(tree: &[u32]) -> Option<Superblock> {
        let mut block = [0; 4_096];
        let tree = tree.iter().enumerate().map(|(at, word)| (JOURNAL_TREE + 4 * at, *word));
        for (at, word) in [(0x04, 98_304), (0x18, 2), (0x38, MAGIC)].into_iter().chain(tree) {
            block[OFFSET + at..][..4].copy_from_slice(&word.to_le_bytes());
        }
        Superblock::read(&block)
    }

    const START: u64 = 0x1_0000 * 4_096;
    const DATA: [u8; 4_096] = [7; 4_096];

    fn journal() -> Journal {
        let superblock = superblock(&[0x1_f30a, 4, 0, 0, 0x4000, 0x1_0000]);
        Journal { superblock, ..Journal::default() }
    }

    fn own(kind: u32, number: u32) -> [u8; 4_096] {
        let mut block = [0; 4_096];
        let header = [JOURNAL_MAGIC, kind.to_be_bytes(), number.to_be_bytes()];
        block[..12].copy_from_slice(header.as_flattened());
        block
    }

    #[test]
    fn a_transaction_waits_once_and_data_in_its_place_never() {
        let mut journal = journal();
        for number in 1..3 {
            assert!(!journal.may_commit(START + 4_096, &own(DESCRIPTOR_BLOCK, number)));
            assert!(!journal.may_commit(START + 8_192, &DATA));
            assert!(journal.may_commit(0, &DATA));
            assert!(journal.may_commit(1_024, &DATA[..1_024]));
            assert!(journal.may_commit(START, &own(4, 0)), "the journal's superblock");
            assert!(journal.may_commit(START + 12_288, &own(COMMIT_BLOCK, number)));
            assert!(!journal.may_commit(START - 4_096, &DATA));
            assert!(!journal.may_commit(START + 0x4000 * 4_096, &DATA));
        }
    }

    #[test]
    fn the_blocks_that_follow_their_commit_block_wait_too() {
        let mut journal = journal();
        assert!(journal.may_commit(START + 12_288, &own(COMMIT_BLOCK, 1)));
        assert!(journal.may_commit(START + 4_096, &own(DESCRIPTOR_BLOCK, 1)));
        assert!(journal.may_commit(4_096, &own(DESCRIPTOR_BLOCK, 2)), "a file's contents");
        assert!(journal.may_commit(START + 8_192, &DATA));
    }

    #[test]
    fn a_write_waits_wherever_the_journal_may_be() {
        let split = superblock(&[0x2_f30a, 4, 0, 0, 10, 500, 10, 10, 100]);
        assert_eq!(split.unwrap().journal, Some((100 * 4_096, 510 * 4_096)));
        let deep = superblock(&[0x1_f30a, 0x1_0004, 0, 0, 500, 0]);
        for superblock in [None, superblock(&[]), deep] {
            assert!(Journal { superblock, ..Journal::default() }.may_commit(4_096, &DATA));
        }
    }
}
