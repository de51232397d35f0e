//! The blocks that Linux writes for a small ext4 journal. They are encoded here, apart from the code that reads them.

use quorate_volume::{BLOCK_BYTES, LEAF_BLOCKS};

pub(crate) const MAGIC: [u8; 4] = [0xc0, 0x3b, 0x39, 0x98];
/// The first block of each of the journal's two extents, which are in different leaves.
const STARTS: [u32; 2] = [LEAF_BLOCKS + 100, 100];
const EXTENT_BLOCKS: u32 = 20;
pub(crate) const JOURNAL_BLOCKS: u32 = 2 * EXTENT_BLOCKS;

/// Returns the block of the device at a position in the journal.
pub(crate) fn block_at(position: u32) -> u32 {
    STARTS[(position / EXTENT_BLOCKS) as usize] + position % EXTENT_BLOCKS
}

pub(crate) fn is_in_ring(block: u32) -> bool {
    (1..JOURNAL_BLOCKS).any(|position| block_at(position) == block)
}

/// Returns whether a block is a superblock, or in the journal.
pub(crate) fn is_own(block: u32) -> bool {
    block == 0 || block == block_at(0) || is_in_ring(block)
}

fn block(fields: impl IntoIterator<Item = (usize, [u8; 4])>) -> Vec<u8> {
    let mut block = vec![0; BLOCK_BYTES];
    fields.into_iter().for_each(|(at, bytes)| block[at..at + 4].copy_from_slice(&bytes));
    block
}

fn own_block(kind: u32, number: u32, fields: &[(usize, u32)]) -> Vec<u8> {
    let words = [(4, kind), (8, number)].into_iter().chain(fields.iter().copied());
    block(words.map(|(at, word)| (at, word.to_be_bytes())).chain([(0, MAGIC)]))
}

pub(crate) fn file_system_superblock() -> Vec<u8> {
    let tree =
        [0x2_f30a, 4, 0, 0, EXTENT_BLOCKS, STARTS[0], EXTENT_BLOCKS, EXTENT_BLOCKS, STARTS[1]];
    let tree = (0x10c..).step_by(4).zip(tree);
    let fields = [(0x04, 1_000), (0x18, 2), (0x38, 0xef53), (0x64, 0x400)].into_iter().chain(tree);
    block(fields.map(|(at, word): (usize, u32)| (1_024 + at, word.to_le_bytes())))
}

/// `start` and `number` are those of the oldest transaction.
pub(crate) fn superblock(start: u32, number: u32, features: u32) -> Vec<u8> {
    let layout = [(0x0c, BLOCK_BYTES as u32), (0x10, JOURNAL_BLOCKS), (0x14, 1)];
    own_block(4, 0, &[&layout[..], &[(0x18, number), (0x1c, start), (0x28, features)]].concat())
}

/// Each tag is a block's place, and whether it is escaped. Only the first has a UUID.
pub(crate) fn descriptor(number: u32, tags: &[(u32, bool)]) -> Vec<u8> {
    let mut fields = Vec::new();
    for (index, (place, is_escaped)) in tags.iter().enumerate() {
        let at = 12 + 16 * (index + usize::from(index > 0));
        let flags = u32::from(*is_escaped) + 2 * u32::from(index > 0);
        fields.extend([(at, *place), (at + 4, flags + 8 * u32::from(index + 1 == tags.len()))]);
    }
    own_block(1, number, &fields)
}

pub(crate) fn revoke(number: u32) -> Vec<u8> {
    own_block(5, number, &[(12, 16)])
}

pub(crate) fn commit(number: u32) -> Vec<u8> {
    own_block(2, number, &[])
}
