//! How a blob is divided into parts, and how each part is verified.
//!
//! ```text
//! the blob's hash
//! └ blocks     16 MiB each; their hashes form one list of at most 512 KiB
//!   └ groups   16 KiB each; the group hashes of a block form one list of at most 32 KiB
//!     └ bytes
//! ```
//!
//! All three levels are nodes of [BLAKE3's tree](quorate_store::tree). A blob's hash is therefore
//! the plain hash of its bytes, as `b3sum` prints it, and each list is verified against its parent
//! hash. Reading one byte of a one-gigabyte blob fetches 2 KiB of block hashes, 32 KiB of group
//! hashes and 16 KiB of data.

use alloc::vec::Vec;

use quorate_store::hash::Hash;
use quorate_store::tree;
use serde::{Deserialize, Serialize};

pub use quorate_store::reference::{GROUP_BYTES, MAX_CONTENT_BYTES};

/// Maximum number of groups in a block.
pub const BLOCK_GROUPS: u32 = 1_024;
/// Maximum number of groups in one request.
pub const RUN_GROUPS: u32 = 4;
/// Length of a hash in bytes.
const HASH_BYTES: usize = 32;

/// A part of a blob: the unit of transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// The list of all block hashes.
    Blocks,
    /// The list of group hashes of the block with this index.
    Groups(u32),
    /// The data of a run of consecutive groups.
    Bytes {
        /// The index of the first group.
        first: u32,
        /// The number of groups, at most [`RUN_GROUPS`].
        count: u32,
    },
}

/// The division of a blob into blocks and groups, which depends only on its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Shape {
    bytes: u64,
}

impl Shape {
    /// Returns the layout of a blob that is `bytes` long.
    ///
    /// # Panics
    ///
    /// If `bytes` is zero or exceeds [`MAX_CONTENT_BYTES`].
    #[must_use]
    pub fn new(bytes: u64) -> Shape {
        assert!((1..=MAX_CONTENT_BYTES).contains(&bytes), "invalid blob length: {bytes} bytes");
        Shape { bytes }
    }

    /// Returns the blob's length in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of groups in the blob.
    #[must_use]
    pub fn groups(&self) -> u32 {
        self.bytes.div_ceil(GROUP_BYTES) as u32
    }

    /// Returns the number of blocks in the blob.
    #[must_use]
    pub fn blocks(&self) -> u32 {
        self.groups().div_ceil(BLOCK_GROUPS)
    }

    /// Returns the range of group indexes in a block.
    #[must_use]
    pub fn groups_of(&self, block: u32) -> core::ops::Range<u32> {
        let first = block.saturating_mul(BLOCK_GROUPS);
        first.min(self.groups())..first.saturating_add(BLOCK_GROUPS).min(self.groups())
    }

    /// Returns a part's length in bytes, or `None` if the blob has no such part.
    #[must_use]
    pub fn length(&self, part: Part) -> Option<usize> {
        match part {
            Part::Blocks => Some(self.blocks() as usize * HASH_BYTES),
            Part::Groups(block) => {
                let groups = self.groups_of(block).len();
                (groups > 0).then_some(groups * HASH_BYTES)
            }
            Part::Bytes { first, count } => {
                let end = first.checked_add(count).filter(|end| *end <= self.groups())?;
                let (from, to) = (u64::from(first) * GROUP_BYTES, u64::from(end) * GROUP_BYTES);
                let is_one = (1..=RUN_GROUPS).contains(&count);
                is_one.then(|| (to.min(self.bytes) - from) as usize)
            }
        }
    }

    /// Returns the hash of one group's bytes.
    #[must_use]
    pub fn group(&self, group: u32, bytes: &[u8]) -> Hash {
        match self.groups() {
            1 => Hash::of(bytes),
            _ => tree::above(bytes, u64::from(group) * GROUP_BYTES),
        }
    }

    /// Computes a block's hash from its group hashes.
    #[must_use]
    pub fn block(&self, groups: &[Hash]) -> Hash {
        tree::join_all(groups, self.blocks() == 1)
    }

    /// Returns whether `bytes` is the valid data of `part`. `expected` holds the parent hashes: the
    /// blob's hash for the block list, the block's hash for a group list, and one hash per group
    /// for data.
    #[must_use]
    pub fn shows(&self, part: Part, expected: &[Hash], bytes: &[u8]) -> bool {
        if self.length(part) != Some(bytes.len()) {
            return false;
        }
        match part {
            Part::Blocks => *expected == [tree::join_all(&hashes(bytes), true)],
            Part::Groups(_) => *expected == [self.block(&hashes(bytes))],
            Part::Bytes { first, .. } => {
                let groups = (first..).zip(bytes.chunks(GROUP_BYTES as usize));
                groups.map(|(group, bytes)| self.group(group, bytes)).eq(expected.iter().copied())
            }
        }
    }
}

/// Splits an encoded hash list into hashes.
#[must_use]
pub fn hashes(list: &[u8]) -> Vec<Hash> {
    list.as_chunks::<HASH_BYTES>().0.iter().copied().map(Hash).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computes the root hash and each block's group hashes, as a provider stores them.
    fn lists(shape: &Shape, bytes: &[u8]) -> (Hash, Vec<Vec<Hash>>) {
        let groups = (0..).zip(bytes.chunks(GROUP_BYTES as usize));
        let groups: Vec<Hash> = groups.map(|(at, group)| shape.group(at, group)).collect();
        let blocks: Vec<Vec<Hash>> =
            groups.chunks(BLOCK_GROUPS as usize).map(<[Hash]>::to_vec).collect();
        let above: Vec<Hash> = blocks.iter().map(|groups| shape.block(groups)).collect();
        (tree::join_all(&above, true), blocks)
    }

    fn encoded(hashes: &[Hash]) -> Vec<u8> {
        hashes.iter().flat_map(|hash| hash.0).collect()
    }

    #[test]
    fn every_part_is_verified_by_its_parent_hash() {
        let bytes: Vec<u8> = (0..40_000_000u32).map(|at| (at ^ at >> 8) as u8).collect();
        for length in [1, 16_384, 16_385, 1 << 24, (1 << 24) + 1, 40_000_000] {
            let (content, shape) = (&bytes[..length], Shape::new(length as u64));
            let (root, blocks) = lists(&shape, content);
            assert_eq!(root, Hash::of(content), "a blob's hash equals the hash of its bytes");
            let above: Vec<Hash> = blocks.iter().map(|groups| shape.block(groups)).collect();
            assert!(shape.shows(Part::Blocks, &[root], &encoded(&above)));
            let last = shape.blocks() - 1;
            let groups = &blocks[last as usize];
            assert!(shape.shows(Part::Groups(last), &[above[last as usize]], &encoded(groups)));
            let run = Part::Bytes { first: shape.groups() - 1, count: 1 };
            let part = &content[length - shape.length(run).unwrap()..];
            let expected = [*groups.last().unwrap()];
            assert!(shape.shows(run, &expected, part));
            let mut other = part.to_vec();
            other[0] ^= 1;
            assert!(!shape.shows(run, &expected, &other));
            assert!(!shape.shows(run, &[root, root], part));
        }
    }

    #[test]
    fn there_are_no_parts_beyond_the_end() {
        let shape = Shape::new(5 * GROUP_BYTES);
        assert_eq!(shape.length(Part::Bytes { first: 3, count: 2 }), Some(32_768));
        for none in [(3, 3), (5, 1), (0, 0), (0, 5), (u32::MAX, 1), (1, u32::MAX)] {
            let (first, count) = none;
            assert_eq!(shape.length(Part::Bytes { first, count }), None, "{none:?}");
        }
        assert_eq!(shape.length(Part::Groups(1)), None);
        assert_eq!(shape.length(Part::Groups(u32::MAX)), None);
    }
}
