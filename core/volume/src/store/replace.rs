//! Replaces the image's contents atomically.
//!
//! A replacement begins at a restore point, and overwrites the image in place. Until the log adopts
//! the result, the replica's state is still that point's: views show it, and rolling back returns to it.

use alloc::collections::BTreeMap;

use super::{Store, sync_image};
use crate::batch::{Batch, DirtyLeaf};
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, Error, File};
use crate::job::{Report, Source, Spare};
use crate::patch::{BLOCK_BYTES, Patch};
use crate::tree::{Leaf, children, differences};
use crate::undo;

/// Weight from which a replacement writes what it has collected, in bytes.
pub(super) const BATCH_BYTES: usize = 16 << 20;
quorate_machine::limit!(pub(super) BATCH_BYTES: usize, 1..=32_768);

impl Store {
    pub(super) fn begin_replacing(
        &mut self,
        disk: &mut dyn Disk,
        now_ms: u64,
    ) -> Result<(), Error> {
        if self.checkpoint.is_replacing {
            return Ok(());
        }

        // Recovery needs the point and the flag to be durable before the image changes.
        self.mark(disk, now_ms)?;
        self.checkpoint.is_replacing = true;
        bug!(replacement_is_not_recorded => return Ok(()));
        self.checkpoint.write(disk)
    }

    /// Adds a patch for the leaf `number` to `batch`, and writes that if it is large enough.
    pub(super) fn collect(
        &mut self,
        disk: &mut dyn Disk,
        batch: &mut Batch,
        number: u32,
        patch: &Patch,
    ) -> Result<(), Error> {
        batch.add_leaf(number, self.leaf(disk, number)?);
        patch.blocks().for_each(|(block, sum, data)| _ = batch.put(number, block, sum, data));
        if batch.weight < BATCH_BYTES::get() {
            return Ok(());
        }

        self.apply(disk, &core::mem::take(batch))?;
        // One fsync at the end could keep the disk from the other replicas on it for minutes.
        sync_image(disk)
    }

    /// Replaces the contents from this node. A source that cannot be read, or does not fit, leaves
    /// the replica usable.
    pub(super) fn load(
        &mut self,
        disk: &mut dyn Disk,
        id: u64,
        source: Source,
        standby: Option<Spare>,
    ) -> Result<Report, Error> {
        let mut batch = Batch::default();
        let collected = self.make_room_to_load(disk, source, standby).and_then(|()| match source {
            Source::View(view) => self.collect_view(disk, &mut batch, view),
            Source::Seed => self.collect_seed(disk, &mut batch),
        });
        if let Err(
            error @ (Error::GaveWay
            | Error::NoRoom { .. }
            | Error::NoRoomOnStandby { .. }
            | Error::Damaged(File::Undo(_))
            | Error::Io(File::Seed, _)),
        ) = collected
        {
            return Ok(Report::Replaced(id, Err(error)));
        }
        collected?;

        self.apply(disk, &batch)?;
        sync_image(disk)?;
        Ok(Report::Replaced(id, Ok((self.totals.clone(), None))))
    }

    fn collect_view(
        &mut self,
        disk: &mut dyn Disk,
        batch: &mut Batch,
        id: u64,
    ) -> Result<(), Error> {
        for number in differences(self.totals.all(), self.host_view(id)?.totals.all()) {
            let current = self.leaf(disk, number)?;
            let view = self.host_view(id)?;
            let patch = self.difference(disk, view, number, &current)?;
            if patch.damaged().next().is_some() {
                return Err(Error::Damaged(File::Undo(view.point)));
            }
            self.collect(disk, batch, number, &patch)?;
        }
        Ok(())
    }

    fn collect_seed(&mut self, disk: &mut dyn Disk, batch: &mut Batch) -> Result<(), Error> {
        for number in self.leaves_with_seed(disk)? {
            let (sums, data) = Leaf::hash(disk, File::Seed, number)?;
            // The seed may be meant to repair the image, so the stored checksums are not enough.
            let (actual, _) = Leaf::hash(disk, File::Image, number)?;
            let stored = self.leaf(disk, number)?;

            let blocks = children(number).zip(data.chunks(BLOCK_BYTES));
            let blocks = blocks.map(|(block, data)| (block, sums.get(block), data));
            let differs = |(block, sum, _): &(u32, u64, &[u8])| {
                *sum != stored.get(*block) || *sum != actual.get(*block)
            };
            self.collect(disk, batch, number, &Patch::new(blocks.filter(differs)))?;
        }
        Ok(())
    }

    /// Writes back every block that the replacement may have changed. After a power failure, the
    /// checksums do not tell which ones it has.
    pub(crate) fn undo_replacement(&mut self, disk: &mut dyn Disk) -> Result<(), Error> {
        let Some((&point, &header)) = self.points.last_key_value() else { return Ok(()) };
        undo::scan(disk, point, &header, |disk, _, head| {
            let number = head.leaf();
            let mut leaf = DirtyLeaf { sums: Leaf::read(disk, number)?, blocks: BTreeMap::new() };
            for (block, sum, data) in head.patch(disk)?.blocks() {
                leaf.sums.set(block, sum);
                leaf.blocks.insert(block, data);
            }
            self.write_leaf(disk, number, &leaf)
        })
    }

    pub(super) fn roll_back(&mut self, disk: &mut dyn Disk) -> Result<(), Error> {
        self.undo_replacement(disk)?;
        // Recovery finds out whether only checksums are damaged.
        if self.totals.root() != self.checkpoint.root {
            return Err(Error::Damaged(File::Checksums));
        }
        self.commit(disk, Checkpoint { is_replacing: false, ..self.checkpoint.clone() })
    }
}
