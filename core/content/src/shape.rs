//! How content is cut into parts, and how each is checked.
//!
//! ```text
//! the content's hash
//! └ blocks     of 16 MiB: the hash of each, in one list of 512 KiB at most
//!   └ groups   of 16 KiB: the hashes of a block's, in one list of 32 KiB at most
//!     └ bytes
//! ```
//!
//! All three are nodes of [BLAKE3's tree](quorate_store::tree), so the hash of content is that of its bytes, as `b3sum` prints
//! it, and a list is checked by the one hash above it. Whoever reads one byte of a gigabyte fetches 2 KiB, 32 KiB and 16 KiB.

use alloc::vec::Vec;

use quorate_store::hash::Hash;
use quorate_store::tree;
use serde::{Deserialize, Serialize};

pub use quorate_store::reference::{GROUP_BYTES, MAX_CONTENT_BYTES};

/// Groups of a block, at most.
pub const BLOCK_GROUPS: u32 = 1_024;
/// Groups that are asked for at once, at most.
pub const RUN_GROUPS: u32 = 4;
/// Bytes of a hash.
const HASH_BYTES: usize = 32;

/// A part of content, as it travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// The hash of each block.
    Blocks,
    /// The hash of each group of this block.
    Groups(u32),
    /// The bytes of some groups.
    Bytes {
        /// The first.
        first: u32,
        /// How many, up to [`RUN_GROUPS`].
        count: u32,
    },
}

/// Content of so many bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Shape {
    bytes: u64,
}

impl Shape {
    /// Content of `bytes`, from one to [`MAX_CONTENT_BYTES`].
    ///
    /// # Panics
    ///
    /// If there are fewer or more.
    #[must_use]
    pub fn new(bytes: u64) -> Shape {
        assert!((1..=MAX_CONTENT_BYTES).contains(&bytes), "content of {bytes} bytes");
        Shape { bytes }
    }

    /// How many bytes it has.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// How many groups it has.
    #[must_use]
    pub fn groups(&self) -> u32 {
        self.bytes.div_ceil(GROUP_BYTES) as u32
    }

    /// How many blocks it has.
    #[must_use]
    pub fn blocks(&self) -> u32 {
        self.groups().div_ceil(BLOCK_GROUPS)
    }

    /// The groups of a block.
    #[must_use]
    pub fn groups_of(&self, block: u32) -> core::ops::Range<u32> {
        let first = block.saturating_mul(BLOCK_GROUPS);
        first.min(self.groups())..first.saturating_add(BLOCK_GROUPS).min(self.groups())
    }

    /// How many bytes a part takes; `None` if there is no such part.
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

    /// The hash of one group's bytes.
    #[must_use]
    pub fn group(&self, group: u32, bytes: &[u8]) -> Hash {
        match self.groups() {
            1 => Hash::of(bytes),
            _ => tree::above(bytes, u64::from(group) * GROUP_BYTES),
        }
    }

    /// The hash of a block, by those of its groups.
    #[must_use]
    pub fn block(&self, groups: &[Hash]) -> Hash {
        tree::join_all(groups, self.blocks() == 1)
    }

    /// Whether `bytes` are this part of content in which the `expected` hashes stand above it: the content's own above the
    /// list of blocks, a block's above the list of its groups, and one for each group above their bytes.
    #[must_use]
    pub fn shows(&self, part: Part, expected: &[Hash], bytes: &[u8]) -> bool {
        if self.length(part) != Some(bytes.len()) || bug!(any_bytes_will_do) {
            return bug!(any_bytes_will_do);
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

/// The hashes in a list.
#[must_use]
pub fn hashes(list: &[u8]) -> Vec<Hash> {
    let all = list.chunks_exact(HASH_BYTES);
    all.map(|one| Hash(one.try_into().expect("as long as a hash"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lists over some bytes, as whoever keeps them has them.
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
    fn every_part_is_shown_by_what_is_above_it() {
        let bytes: Vec<u8> = (0..40_000_000u32).map(|at| (at ^ at >> 8) as u8).collect();
        for length in [1, 16_384, 16_385, 1 << 24, (1 << 24) + 1, 40_000_000] {
            let (content, shape) = (&bytes[..length], Shape::new(length as u64));
            let (root, blocks) = lists(&shape, content);
            assert_eq!(root, Hash::of(content), "the hash of content is that of its bytes");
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
