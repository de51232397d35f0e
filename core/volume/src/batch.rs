//! The blocks that the next checkpoint writes to the image.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::disk::{Disk, Error, File};
use crate::patch::{BLOCK_BYTES, offset_of};
use crate::tree::{Leaf, leaf_of};

/// What a discarded block adds to a batch's weight. It has no data, but the history may have to save
/// what it replaces.
pub(crate) const DISCARD_WEIGHT: usize = BLOCK_BYTES / 4;

/// Maximum number of blocks in one call to the disk. A larger buffer would leave the processor's cache, and
/// be mapped anew for each leaf.
const RUN_BLOCKS: usize = 64;
quorate_machine::limit!(RUN_BLOCKS: usize, 1..=4);

/// A leaf with its new checksums, and the data of its changed blocks. Zeros have no data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DirtyLeaf {
    pub(crate) sums: Leaf,
    pub(crate) blocks: BTreeMap<u32, Bytes>,
}

/// Changes that the image does not have yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) leaves: BTreeMap<u32, DirtyLeaf>,
    /// A measure of its memory and of the work to write it, in bytes.
    pub(crate) weight: usize,
    /// The number of its blocks that repair damaged ones. The log does not have those.
    pub(crate) repairs: u64,
}

impl Batch {
    /// Adds a leaf without changes.
    pub(crate) fn add_leaf(&mut self, number: u32, sums: Leaf) {
        let earlier = self.leaves.insert(number, DirtyLeaf { sums, blocks: BTreeMap::new() });
        assert!(earlier.is_none(), "a leaf is added once");
        self.weight += BLOCK_BYTES;
    }

    /// Changes a block of a leaf that has been added, and returns its previous checksum.
    pub(crate) fn put(&mut self, number: u32, block: u32, sum: u64, data: Bytes) -> u64 {
        let leaf = self.leaves.get_mut(&number).expect("the leaf has been added");
        let previous = leaf.sums.get(block);
        let bytes = data.len();
        leaf.sums.set(block, sum);
        let is_new = leaf.blocks.insert(block, data).is_none();
        self.weight += bytes.max(if is_new { DISCARD_WEIGHT } else { 0 });
        previous
    }

    /// Returns a block's data, if it has changed.
    pub(crate) fn block(&self, block: u32) -> Option<&Bytes> {
        self.leaves.get(&leaf_of(block))?.blocks.get(&block)
    }
}

impl DirtyLeaf {
    /// Writes the blocks and the checksums, with one call for each run of data or of zeros.
    pub(crate) fn write(&self, disk: &mut dyn Disk, number: u32) -> Result<(), Error> {
        let blocks: Vec<(&u32, &Bytes)> = self.blocks.iter().collect();
        let continues = |(left, before): &(&u32, &Bytes), (right, after): &(&u32, &Bytes)| {
            **left + 1 == **right && before.is_empty() == after.is_empty()
        };
        let mut buffer = Vec::new();
        for run in blocks.chunk_by(continues).flat_map(|run| run.chunks(RUN_BLOCKS::get())) {
            let start = offset_of(*run[0].0);
            buffer.clear();
            run.iter().for_each(|(_, data)| buffer.extend_from_slice(data));
            if !buffer.is_empty() {
                disk.write(File::Image, start, &buffer)?;
            } else {
                bug!(discards_keep_their_data => continue);
                disk.punch(start..start + (run.len() * BLOCK_BYTES) as u64)?;
            }
        }
        self.sums.write(disk, number)
    }
}
