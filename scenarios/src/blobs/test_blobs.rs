//! The test blobs. They are the same in every run and are generated once.

use std::sync::LazyLock;

use bytes::Bytes;
use quorate_core::content::MAX_FETCHES;
use quorate_core::content::layout::{BLOCK_GROUPS, GROUP_BYTES, Part, Shape};
use quorate_core::hash::Hash;

/// Number of blobs that all scenarios read. The last has more groups than can be wanted at once.
pub(super) const USUAL: usize = 4;
/// Index of the blob that is longer than a block.
pub(super) const LONG: usize = USUAL;
/// Total number of blobs. After `LONG` come more small blobs than can be fetched at once.
pub(super) const ALL: usize = LONG + 1 + MAX_FETCHES + 2;
pub(super) const BLOCK_BYTES: u64 = BLOCK_GROUPS as u64 * GROUP_BYTES;

/// A blob's bytes and hashes.
#[derive(Debug)]
pub(super) struct TestBlob {
    pub(super) hash: Hash,
    pub(super) shape: Shape,
    pub(super) bytes: Bytes,
    pub(super) groups: Vec<Hash>,
}

pub(super) fn material(content: usize) -> &'static TestBlob {
    static FIRST: LazyLock<[TestBlob; USUAL]> = LazyLock::new(|| {
        [1, GROUP_BYTES, 3 * GROUP_BYTES + 7, 90 * GROUP_BYTES - 1].map(TestBlob::new)
    });
    static FURTHER: LazyLock<Vec<TestBlob>> = LazyLock::new(|| {
        let lengths = [BLOCK_BYTES + 5 * GROUP_BYTES + 1].into_iter().chain(2..);
        lengths.take(ALL - USUAL).map(TestBlob::new).collect()
    });
    FIRST.get(content).unwrap_or_else(|| &FURTHER[content - USUAL])
}

impl TestBlob {
    fn new(length: u64) -> TestBlob {
        let bytes: Vec<u8> = (0..length).map(|at| (at ^ at >> 8 ^ length) as u8).collect();
        let shape = Shape::new(length);
        let groups = (0..).zip(bytes.chunks(GROUP_BYTES as usize));
        let groups = groups.map(|(at, group)| shape.group(at, group)).collect();
        TestBlob { hash: Hash::of(&bytes), shape, bytes: bytes.into(), groups }
    }

    pub(super) fn part(&self, part: Part) -> Bytes {
        let length = self.shape.length(part).expect("requested parts are within the blob");
        let mut blocks = self.groups.chunks(BLOCK_GROUPS as usize);
        match part {
            Part::Blocks => blocks.flat_map(|groups| self.shape.block(groups).0).collect(),
            Part::Groups(block) => {
                blocks.nth(block as usize).into_iter().flatten().flat_map(|hash| hash.0).collect()
            }
            Part::Bytes { first, .. } => {
                let from = first as usize * GROUP_BYTES as usize;
                self.bytes.slice(from..from + length)
            }
        }
    }
}
