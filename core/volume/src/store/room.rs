//! Makes room on the disk: the history gives way, then its readers, and a replacement that does not fit
//! stops before it has filled the disk.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Store;
use super::replace::BATCH_BYTES;
use super::view::Reader;
use crate::batch::DISCARD_WEIGHT;
use crate::disk::{Disk, Error, File};
use crate::job::{Source, Spare};
use crate::patch::BLOCK_BYTES;
use crate::tree::{LEAF_BLOCKS, LEAF_SPAN, Leaf, children, differences, for_each_part};

/// The free space that a replacement leaves for the logs on its disk, in bytes.
const FLOOR_BYTES: u64 = 16 << 20;
quorate_machine::limit!(FLOOR_BYTES: u64, 0..=16_384);
/// Views and replacements may take this much of whatever is free, in bytes. Otherwise a disk that
/// something else has nearly filled would allow no backup and no catching up at all.
const GRACE_BYTES: u64 = 8 << 20;
quorate_machine::limit!(GRACE_BYTES: u64, 0..=16_384);

/// Returns the space that this many blocks take, with their checksums and their entries in an undo file.
fn space_of(blocks: u64) -> u64 {
    blocks * (BLOCK_BYTES + BLOCK_BYTES / 128) as u64
}

/// The blocks that a replacement changes. What it overwrites moves to the history, so only the new
/// contents take more space.
#[derive(Default)]
struct Changes {
    written: u64,
    discarded: u64,
}

impl Changes {
    fn add(&mut self, leaf: u32, old: &Leaf, new: &Leaf) {
        for block in children(leaf).filter(|block| old.get(*block) != new.get(*block)) {
            match new.get(block) {
                0 => self.discarded += 1,
                _ => self.written += 1,
            }
        }
    }

    fn bytes(&self) -> u64 {
        // The discarded blocks of one batch are saved before they are freed.
        let in_batch = (BATCH_BYTES::get() / DISCARD_WEIGHT) as u64 + u64::from(LEAF_BLOCKS);
        space_of(self.written + self.discarded.min(in_batch))
    }
}

impl Store {
    /// Removes a restore point and all earlier ones, and closes their views.
    pub(super) fn give_way_up_to(&mut self, disk: &mut dyn Disk, last: u64) -> Result<(), Error> {
        self.views.retain(|_, view| view.point > last);
        self.outgoing.retain(|peer, _| self.views.contains_key(&Reader::Peer(*peer)));
        self.drop_points_up_to(disk, last)
    }

    /// Removes the oldest restore point although it may be read. Returns whether it has.
    pub(super) fn relieve(&mut self, disk: &mut dyn Disk) -> Result<bool, Error> {
        let is_worth_it = self.history_bytes() > GRACE_BYTES::get().min(disk.free()?);
        let may_go = |point: &u64| is_worth_it && Some(*point) != self.replaced_point();
        match self.points.keys().next().copied().filter(may_go) {
            Some(oldest) => self.give_way_up_to(disk, oldest).map(|()| true),
            None => Ok(false),
        }
    }

    /// Returns the restore point that has the replica's state during a replacement.
    pub(super) fn replaced_point(&self) -> Option<u64> {
        self.points.keys().next_back().copied().filter(|_| self.checkpoint.is_replacing)
    }

    /// Returns the size of the old contents that a replacement has saved so far.
    fn replaced_bytes(&self) -> u64 {
        self.replaced_point().map_or(0, |point| self.points[&point].end)
    }

    /// Makes room for `bytes` more of a replacement, at the cost of restore points before `kept`. If
    /// those are not enough, it removes none.
    fn make_room(&mut self, disk: &mut dyn Disk, bytes: u64, kept: u64) -> Result<(), Error> {
        let is_small = self.replaced_bytes() + bytes <= GRACE_BYTES::get();
        let needed = if is_small { bytes } else { bytes + FLOOR_BYTES::get() };
        let kept = self.replaced_point().map_or(kept, |point| point.min(kept));

        // The sizes are added up, because some file systems report freed space late.
        let mut free = disk.free()?;
        let mut last = None;
        for (point, header) in self.points.range(..kept) {
            if free >= needed {
                break;
            }
            free += header.end;
            last = Some(*point);
        }

        if free < needed {
            return Err(Error::NoRoom { needed, free });
        }
        last.map_or(Ok(()), |last| self.give_way_up_to(disk, last))
    }

    /// Makes room for this many received blocks. The old contents of a replica that `is_outdated` are not
    /// worth the node's reserve.
    pub(super) fn make_room_to_receive(
        &mut self,
        disk: &mut dyn Disk,
        blocks: usize,
        is_outdated: bool,
    ) -> Result<(), Error> {
        let bytes = space_of(blocks as u64);
        let saved = self.replaced_bytes();
        let has_only_old_contents = self.points.len() == 1 && self.checkpoint.root != 0;

        if is_outdated && self.needs_space && has_only_old_contents && saved > GRACE_BYTES::get() {
            let free = disk.free()?;
            return Err(Error::NoRoom { needed: free.saturating_add(bytes), free });
        }
        self.make_room(disk, bytes, u64::MAX)
    }

    /// Makes room for all of a replacement from this node before it changes anything. The old contents
    /// may be the only ones, so they are never given up for it.
    pub(super) fn make_room_to_load(
        &mut self,
        disk: &mut dyn Disk,
        source: Source,
        standby: Option<Spare>,
    ) -> Result<(), Error> {
        let (changes, kept) = match source {
            Source::View(id) => (self.changes_to_view(disk, id)?, self.host_view(id)?.point),
            Source::Seed => (self.changes_to_seed(disk, standby)?, u64::MAX),
        };

        // A member keeps its old contents too, and writes would wait for it for ever.
        let needed = changes.bytes();
        if let Some(Spare { node, .. }) = standby.filter(|spare| spare.bytes < needed) {
            return Err(Error::NoRoomOnStandby { node, needed: needed + FLOOR_BYTES::get() });
        }
        self.make_room(disk, needed, kept)
    }

    fn changes_to_view(&self, disk: &mut dyn Disk, id: u64) -> Result<Changes, Error> {
        let view = self.host_view(id)?;
        let mut changes = Changes::default();
        for leaf in differences(self.totals.all(), view.totals.all()) {
            let (new, _) = self.resolve(disk, view, leaf)?;
            changes.add(leaf, &self.leaf(disk, leaf)?, &new);
        }
        Ok(changes)
    }

    fn changes_to_seed(
        &self,
        disk: &mut dyn Disk,
        standby: Option<Spare>,
    ) -> Result<Changes, Error> {
        let leaves = self.leaves_with_seed(disk)?;

        // Hashing takes long, and is not needed if the disk has room even though everything differs.
        let most = Changes { written: leaves.len() as u64 * u64::from(LEAF_BLOCKS), discarded: 0 };
        let free = disk.free()?.min(standby.map_or(u64::MAX, |spare| spare.bytes));
        if most.bytes() + FLOOR_BYTES::get() <= free {
            return Ok(most);
        }

        let mut changes = Changes::default();
        for leaf in leaves {
            let (new, _) = Leaf::hash(disk, File::Seed, leaf)?;
            changes.add(leaf, &self.leaf(disk, leaf)?, &new);
        }
        Ok(changes)
    }

    /// Returns the leaves in which the image or the seed has data, in ascending order.
    pub(super) fn leaves_with_seed(&self, disk: &mut dyn Disk) -> Result<Vec<u32>, Error> {
        let mut leaves: BTreeSet<u32> = self.totals.all().keys().copied().collect();
        for_each_part(disk, File::Seed, LEAF_SPAN, |_, number| {
            leaves.insert(number);
            Ok(())
        })?;
        Ok(leaves.into_iter().collect())
    }
}
