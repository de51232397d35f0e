//! The replica's current contents: the image, under the changes since the last checkpoint.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::batch::{Batch, DirtyLeaf};
use crate::body::{Body, Move, Part};
use crate::disk::{Disk, Error, File};
use crate::patch::{BLOCK_BYTES, checksum, offset_of};
use crate::tree::{Leaf, Totals, leaf_of};

/// A checkpoint writes only what is in `frozen`, and that is never read from the disk meanwhile. So
/// the two need no lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Overlay {
    pub(crate) totals: Totals,
    pub(crate) active: Batch,
    /// The batch of the checkpoint in progress.
    pub(crate) frozen: Option<Arc<Batch>>,
    /// Whether the last change was sent ahead of a commit.
    pub(crate) is_in_transaction: bool,
    /// The last leaf that was read from the disk. Invariant: it is used only while its total is the index's.
    recent: Option<(u32, u64, Leaf)>,
    /// The number of damaged leaves that were computed again.
    pub(crate) repaired_leaves: u64,
}

impl Overlay {
    pub(crate) fn new(totals: Totals) -> Overlay {
        Overlay { totals, ..Overlay::default() }
    }

    /// Returns the versions of a leaf that are in memory, the newest first.
    fn dirty(&self, number: u32) -> impl Iterator<Item = &DirtyLeaf> {
        let frozen = self.frozen.as_deref();
        bug!(reads_skip_the_frozen_batch => let frozen = None);
        [&self.active].into_iter().chain(frozen).filter_map(move |batch| batch.leaves.get(&number))
    }

    /// Returns the current checksums of a leaf.
    pub(crate) fn leaf(&mut self, disk: &mut dyn Disk, number: u32) -> Result<&Leaf, Error> {
        let total = self.totals.get(number);
        let is_recent = self.recent.as_ref().is_some_and(|it| (it.0, it.1) == (number, total));
        if !is_recent && self.dirty(number).next().is_none() {
            match Leaf::load(disk, number, total)? {
                (leaf, false) => self.recent = Some((number, total, leaf)),
                (leaf, true) => {
                    self.repaired_leaves += 1;
                    self.active.add_leaf(number, leaf);
                }
            }
        }

        let dirty = self.dirty(number).next().map(|it| &it.sums);
        Ok(dirty.or(self.recent.as_ref().map(|it| &it.2)).expect("the leaf is in memory"))
    }

    /// Returns the current checksum of a block.
    pub(crate) fn sum(&mut self, disk: &mut dyn Disk, block: u32) -> Result<u64, Error> {
        Ok(self.leaf(disk, leaf_of(block))?.get(block))
    }

    /// Returns a block's data if it is in memory.
    pub(crate) fn block(&self, block: u32) -> Option<&Bytes> {
        self.dirty(leaf_of(block)).find_map(|leaf| leaf.blocks.get(&block))
    }

    pub(crate) fn put(
        &mut self,
        disk: &mut dyn Disk,
        block: u32,
        sum: u64,
        data: Bytes,
    ) -> Result<(), Error> {
        let number = leaf_of(block);
        if !self.active.leaves.contains_key(&number) {
            let leaf = self.leaf(disk, number)?.clone();
            // Loading a damaged leaf has added it.
            if !self.active.leaves.contains_key(&number) {
                self.active.add_leaf(number, leaf);
            }
        }

        let previous = self.active.put(number, block, sum, data);
        self.totals.set(number, self.totals.get(number).wrapping_sub(previous).wrapping_add(sum));
        Ok(())
    }

    /// Applies a change, unless a block that it moves is damaged. Returns its body for the log, if that differs.
    ///
    /// A recovery finds a moved block only if the log has it. The image's copy is no use to it, because an
    /// interrupted checkpoint may have discarded that. So the other moves are logged with their data.
    pub(crate) fn apply(
        &mut self,
        disk: &mut dyn Disk,
        body: &Body,
    ) -> Result<Option<Bytes>, Error> {
        let mut blocks: Vec<(u32, u64, Bytes)> = body.patch.blocks().collect();
        let written = blocks.len();
        let mut logged = Vec::new();
        for it in body.moves() {
            let Some(data) = self.source(disk, it)? else { return Ok(None) };
            let is_logged = self.active.repairs == 0 && self.active.block(it.from).is_some();
            bug!(move_from_the_image_is_logged => let is_logged = true);
            match is_logged {
                true => logged.push((*it, data)),
                false => blocks.push((it.to, it.sum, data)),
            }
        }

        let entry = (blocks.len() > written).then(|| {
            let part = Part::Last(logged.iter().map(|(it, _)| *it).collect());
            Body::encode(blocks.iter().map(|it| (it.0, it.1, &it.2[..])), Some(&part))
        });

        for (it, data) in logged {
            self.put(disk, it.to, it.sum, data)?;
            // It shares the memory of its source.
            self.active.weight -= BLOCK_BYTES;
        }
        blocks.into_iter().try_for_each(|(block, sum, data)| self.put(disk, block, sum, data))?;
        self.is_in_transaction = body.part == Some(Part::Ahead);
        Ok(entry)
    }

    /// Returns the data of a block that is moved, if it is intact.
    fn source(&self, disk: &mut dyn Disk, it: &Move) -> Result<Option<Bytes>, Error> {
        if let Some(data) = self.block(it.from) {
            return Ok(Some(data.clone()).filter(|data| !data.is_empty()));
        }

        let mut data = vec![0; BLOCK_BYTES];
        disk.read(File::Image, offset_of(it.from), &mut data)?;
        bug!(moved_blocks_are_not_verified => return Ok(Some(data.into())));
        Ok((checksum(it.to, &data) == it.sum).then(|| data.into()))
    }

    /// Hands the changes so far to a checkpoint.
    pub(crate) fn freeze(&mut self) -> Arc<Batch> {
        assert!(self.frozen.is_none(), "checkpoints do not overlap");
        Arc::clone(self.frozen.insert(Arc::new(core::mem::take(&mut self.active))))
    }
}
