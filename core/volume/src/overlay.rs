//! The replica's current contents: the image, under the changes since the last checkpoint.

use alloc::borrow::Cow;
use alloc::sync::Arc;

use bytes::Bytes;

use crate::batch::{Batch, DirtyLeaf};
use crate::disk::{Disk, Error};
use crate::patch::Patch;
use crate::tree::{Leaf, Totals, leaf_of};

/// A checkpoint writes only what is in `frozen`, and that is never read from the disk meanwhile. So
/// the two need no lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Overlay {
    pub(crate) totals: Totals,
    pub(crate) active: Batch,
    /// The batch of the checkpoint in progress.
    pub(crate) frozen: Option<Arc<Batch>>,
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
    pub(crate) fn leaf(
        &mut self,
        disk: &mut dyn Disk,
        number: u32,
    ) -> Result<Cow<'_, Leaf>, Error> {
        if self.dirty(number).next().is_none() {
            let (leaf, is_damaged) = Leaf::load(disk, number, self.totals.get(number))?;
            if !is_damaged {
                return Ok(Cow::Owned(leaf));
            }
            self.repaired_leaves += 1;
            self.active.add_leaf(number, leaf);
        }
        Ok(Cow::Borrowed(&self.dirty(number).next().expect("the leaf is in memory").sums))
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
            let leaf = self.leaf(disk, number)?.into_owned();
            // Loading a damaged leaf has added it.
            if !self.active.leaves.contains_key(&number) {
                self.active.add_leaf(number, leaf);
            }
        }

        let previous = self.active.put(number, block, sum, data);
        self.totals.set(number, self.totals.get(number).wrapping_sub(previous).wrapping_add(sum));
        Ok(())
    }

    pub(crate) fn apply(&mut self, disk: &mut dyn Disk, patch: &Patch) -> Result<(), Error> {
        patch.blocks().try_for_each(|(block, sum, data)| self.put(disk, block, sum, data))
    }

    /// Hands the changes so far to a checkpoint.
    pub(crate) fn freeze(&mut self) -> Arc<Batch> {
        assert!(self.frozen.is_none(), "checkpoints do not overlap");
        Arc::clone(self.frozen.insert(Arc::new(core::mem::take(&mut self.active))))
    }
}
