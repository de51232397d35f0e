//! The content that there is. It is the same in every run, and made once.

use std::sync::LazyLock;

use bytes::Bytes;
use quorate_core::content::MAX_FETCHES;
use quorate_core::content::shape::{BLOCK_GROUPS, GROUP_BYTES, Part, Shape};
use quorate_core::hash::Hash;

/// So many are read in all scenarios. The last of them has more groups than can be wanted at a time.
pub(super) const USUAL: usize = 4;
/// That which is longer than a block.
pub(super) const LONG: usize = USUAL;
/// Short ones follow it, more than can be fetched at a time.
pub(super) const ALL: usize = LONG + 1 + MAX_FETCHES + 2;
pub(super) const BLOCK_BYTES: u64 = BLOCK_GROUPS as u64 * GROUP_BYTES;

/// Some bytes, and what is known of their parts.
#[derive(Debug)]
pub(super) struct Material {
    pub(super) hash: Hash,
    pub(super) shape: Shape,
    pub(super) bytes: Bytes,
    pub(super) groups: Vec<Hash>,
}

pub(super) fn material(content: usize) -> &'static Material {
    static FIRST: LazyLock<[Material; USUAL]> = LazyLock::new(|| {
        [1, GROUP_BYTES, 3 * GROUP_BYTES + 7, 90 * GROUP_BYTES - 1].map(Material::new)
    });
    static FURTHER: LazyLock<Vec<Material>> = LazyLock::new(|| {
        let lengths = [BLOCK_BYTES + 5 * GROUP_BYTES + 1].into_iter().chain(2..);
        lengths.take(ALL - USUAL).map(Material::new).collect()
    });
    FIRST.get(content).unwrap_or_else(|| &FURTHER[content - USUAL])
}

impl Material {
    fn new(length: u64) -> Material {
        let bytes: Vec<u8> = (0..length).map(|at| (at ^ at >> 8 ^ length) as u8).collect();
        let shape = Shape::new(length);
        let groups = (0..).zip(bytes.chunks(GROUP_BYTES as usize));
        let groups = groups.map(|(at, group)| shape.group(at, group)).collect();
        Material { hash: Hash::of(&bytes), shape, bytes: bytes.into(), groups }
    }

    pub(super) fn part(&self, part: Part) -> Bytes {
        let length = self.shape.length(part).expect("nobody asks for more than there is");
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
