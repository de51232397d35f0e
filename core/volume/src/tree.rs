//! The tree of checksums. A *leaf* has those of 512 consecutive blocks, and the *index* has the total of
//! each leaf. The total of the index is the *root*, which is the checksum of a replication position.
//!
//! A parent is the sum of its children, so a write updates the root without reading its siblings.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::disk::{Disk, Error, File};
use crate::patch::{BLOCK_BYTES, checksum, offset_of};

/// Number of blocks in a leaf, and of leaves in a group.
pub const LEAF_BLOCKS: u32 = 512;
/// Size of the data under one leaf, in bytes.
pub(crate) const LEAF_SPAN: u64 = LEAF_BLOCKS as u64 * BLOCK_BYTES as u64;
const SUM_BYTES: usize = 8;

pub(crate) fn leaf_of(block: u32) -> u32 {
    block / LEAF_BLOCKS
}

/// Returns the blocks of a leaf, or the leaves of a group.
pub(crate) fn children(parent: u32) -> RangeInclusive<u32> {
    let first = parent.wrapping_mul(LEAF_BLOCKS);
    first..=first + (LEAF_BLOCKS - 1)
}

/// The checksums of one leaf, as they are on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leaf(Box<[u8; BLOCK_BYTES]>);

impl Default for Leaf {
    fn default() -> Leaf {
        Leaf(Box::new([0; BLOCK_BYTES]))
    }
}

impl Leaf {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Leaf> {
        match bytes.is_empty() {
            true => Some(Leaf::default()),
            false => Some(Leaf(Box::new(bytes.try_into().ok()?))),
        }
    }

    pub(crate) fn encode(&self) -> &[u8] {
        if self.total() == 0 { &[] } else { &self.0[..] }
    }

    pub(crate) fn get(&self, block: u32) -> u64 {
        u64::from_le_bytes(self.0.as_chunks().0[(block % LEAF_BLOCKS) as usize])
    }

    pub(crate) fn set(&mut self, block: u32, sum: u64) {
        self.0.as_chunks_mut().0[(block % LEAF_BLOCKS) as usize] = sum.to_le_bytes();
    }

    pub(crate) fn total(&self) -> u64 {
        let sums = self.0.as_chunks::<SUM_BYTES>().0;
        sums.iter().fold(0, |total, sum| total.wrapping_add(u64::from_le_bytes(*sum)))
    }

    /// Reads a leaf without verifying it.
    pub(crate) fn read(disk: &mut dyn Disk, number: u32) -> Result<Leaf, Error> {
        let mut leaf = Leaf::default();
        disk.read(File::Checksums, offset_of(number), &mut leaf.0[..])?;
        Ok(leaf)
    }

    /// Writes a leaf and its entry in the index.
    pub(crate) fn write(&self, disk: &mut dyn Disk, number: u32) -> Result<(), Error> {
        disk.write(File::Checksums, offset_of(number), &self.0[..])?;
        disk.write(File::Index, u64::from(number) * SUM_BYTES as u64, &self.total().to_le_bytes())
    }

    /// Computes a leaf from the blocks of `file`, and returns those too.
    pub(crate) fn hash(
        disk: &mut dyn Disk,
        file: File,
        number: u32,
    ) -> Result<(Leaf, Vec<u8>), Error> {
        let mut data = vec![0; LEAF_SPAN as usize];
        disk.read(file, u64::from(number) * LEAF_SPAN, &mut data)?;
        let mut leaf = Leaf::default();
        for (block, data) in children(number).zip(data.chunks(BLOCK_BYTES)) {
            leaf.set(block, checksum(block, data));
        }
        Ok((leaf, data))
    }

    /// Returns the image's leaf that has this `total`, or `None` if neither the stored checksums nor
    /// the blocks yield it. The flag is set if the stored ones are damaged.
    pub(crate) fn find(
        disk: &mut dyn Disk,
        number: u32,
        total: u64,
    ) -> Result<Option<(Leaf, bool)>, Error> {
        if total == 0 {
            return Ok(Some((Leaf::default(), false)));
        }
        let stored = Leaf::read(disk, number)?;
        bug!(leaves_are_not_verified => return Ok(Some((stored, false))));
        if stored.total() == total {
            return Ok(Some((stored, false)));
        }
        let (hashed, _) = Leaf::hash(disk, File::Image, number)?;
        Ok((hashed.total() == total).then_some((hashed, true)))
    }

    /// Like [`find`](Self::find), but gives the replica up if there is no such leaf.
    pub(crate) fn load(
        disk: &mut dyn Disk,
        number: u32,
        total: u64,
    ) -> Result<(Leaf, bool), Error> {
        if let Some(found) = Leaf::find(disk, number, total)? {
            return Ok(found);
        }
        // Without its index, the next recovery examines the whole image.
        disk.resize(File::Index, 0)?;
        Err(Error::Damaged(File::Checksums))
    }
}

/// The index in memory: the total of each leaf that is not empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Totals {
    leaves: BTreeMap<u32, u64>,
    root: u64,
}

impl Totals {
    pub(crate) fn root(&self) -> u64 {
        self.root
    }

    pub(crate) fn get(&self, leaf: u32) -> u64 {
        self.leaves.get(&leaf).copied().unwrap_or(0)
    }

    pub(crate) fn set(&mut self, leaf: u32, total: u64) {
        let old = match total {
            0 => self.leaves.remove(&leaf),
            _ => self.leaves.insert(leaf, total),
        };
        self.root = self.root.wrapping_sub(old.unwrap_or(0)).wrapping_add(total);
    }

    /// Returns the first leaf from `leaf` on that is not empty.
    pub(crate) fn next(&self, leaf: u32) -> Option<u32> {
        self.leaves.range(leaf..).next().map(|(leaf, _)| *leaf)
    }

    pub(crate) fn all(&self) -> &BTreeMap<u32, u64> {
        &self.leaves
    }

    pub(crate) fn in_group(&self, group: u32) -> BTreeMap<u32, u64> {
        self.leaves.range(children(group)).map(|(leaf, total)| (*leaf, *total)).collect()
    }

    /// Returns the total of each group that is not empty.
    pub(crate) fn groups(&self) -> BTreeMap<u32, u64> {
        let mut groups = BTreeMap::<u32, u64>::new();
        for (leaf, total) in &self.leaves {
            let group = groups.entry(leaf / LEAF_BLOCKS).or_default();
            *group = group.wrapping_add(*total);
        }
        groups
    }

    /// Reads the index without verifying it.
    pub(crate) fn read(disk: &mut dyn Disk) -> Result<Totals, Error> {
        let mut totals = Totals::default();
        for_each_part(disk, File::Index, BLOCK_BYTES as u64, |disk, group| {
            let mut page = Leaf::default();
            disk.read(File::Index, offset_of(group), &mut page.0[..])?;
            children(group).for_each(|leaf| totals.set(leaf, page.get(leaf)));
            Ok(())
        })?;
        Ok(totals)
    }

    /// Writes the index again, from the stored leaves.
    pub(crate) fn from_leaves(disk: &mut dyn Disk) -> Result<Totals, Error> {
        let mut totals = Totals::default();
        disk.resize(File::Index, 0)?;
        for_each_part(disk, File::Checksums, BLOCK_BYTES as u64, |disk, number| {
            let leaf = Leaf::read(disk, number)?;
            totals.set(number, leaf.total());
            leaf.write(disk, number)
        })?;
        Ok(totals)
    }

    /// Writes the whole tree again, from the image.
    pub(crate) fn from_image(disk: &mut dyn Disk) -> Result<Totals, Error> {
        let mut totals = Totals::default();
        disk.resize(File::Index, 0)?;
        disk.resize(File::Checksums, 0)?;
        for_each_part(disk, File::Image, LEAF_SPAN, |disk, number| {
            let (leaf, _) = Leaf::hash(disk, File::Image, number)?;
            totals.set(number, leaf.total());
            leaf.write(disk, number)
        })?;
        Ok(totals)
    }
}

/// Calls `visit` with the number of each part of `file` that is not a hole.
pub(crate) fn for_each_part(
    disk: &mut dyn Disk,
    file: File,
    part_bytes: u64,
    mut visit: impl FnMut(&mut dyn Disk, u32) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut offset = 0;
    while let Some(found) = disk.next_data(file, offset)? {
        let number = found / part_bytes;
        visit(disk, u32::try_from(number).map_err(|_| Error::Damaged(file))?)?;
        offset = (number + 1) * part_bytes;
    }
    Ok(())
}

/// Returns the keys at which two levels of trees differ.
pub(crate) fn differences(ours: &BTreeMap<u32, u64>, theirs: &BTreeMap<u32, u64>) -> Vec<u32> {
    let changed = theirs.iter().filter(|(key, total)| ours.get(*key) != Some(*total));
    let mut keys: Vec<u32> = changed.map(|(key, _)| *key).collect();
    bug!(emptied_leaves_are_not_compared => return keys);
    keys.extend(ours.keys().filter(|key| !theirs.contains_key(*key)));
    keys.sort_unstable();
    keys
}
