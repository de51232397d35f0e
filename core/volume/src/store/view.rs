//! Reads the state at a restore point, concurrently with writes to the image.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::{Store, read_patch};
use crate::disk::{Disk, Error, File};
use crate::patch::{Patch, offset_of};
use crate::tree::{Leaf, Totals, children, differences, leaf_of};
use crate::undo::{self, Head};

/// Who has opened a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reader {
    Host(u64),
    Peer(NodeId),
}

#[derive(Clone, Debug)]
pub(super) struct View {
    pub(super) point: u64,
    pub(super) totals: Totals,
    /// For each leaf that has changed since, its undo records by file and offset, the oldest first.
    records: BTreeMap<u32, Vec<(u64, u64)>>,
}

/// The blocks of a leaf that are in undo files, with the file and the offset of each.
pub(super) type Places = BTreeMap<u32, (File, u64)>;

impl View {
    pub(super) fn add(&mut self, leaf: u32, point: u64, offset: u64) {
        self.records.entry(leaf).or_default().push((point, offset));
    }
}

impl Store {
    /// Opens a view of a restore point under the ID `id`. The point is kept until the view is closed,
    /// unless the disk needs its space. Reading the view then fails with [`Error::GaveWay`].
    ///
    /// # Errors
    ///
    /// [`Error::NoPoint`], or [`Error::Damaged`] for an undo file. Neither affects the replica.
    pub fn open_view(&mut self, disk: &mut dyn Disk, id: u64, point: u64) -> Result<(), Error> {
        self.open_reader(disk, Reader::Host(id), point)
    }

    /// Closes a view from [`open_view`](Self::open_view) or [`Replica::snapshot`](crate::Replica::snapshot).
    pub fn close_view(&mut self, id: u64) {
        self.views.remove(&Reader::Host(id));
    }

    /// Returns the root of a view's checksums.
    pub fn root(&self, id: u64) -> Result<u64, Error> {
        Ok(self.host_view(id)?.totals.root())
    }

    /// Returns the leaves in which a view differs from the view `base`, or else from zeros.
    pub fn changed_leaves(&self, id: u64, base: Option<u64>) -> Result<Vec<u32>, Error> {
        let empty = Totals::default();
        let base = base.map_or(Ok(&empty), |base| self.host_view(base).map(|view| &view.totals))?;
        Ok(differences(base.all(), self.host_view(id)?.totals.all()))
    }

    /// Returns the blocks of a leaf in which a view differs from `base`, each with its checksum.
    pub fn changed_blocks(
        &self,
        disk: &mut dyn Disk,
        id: u64,
        base: Option<u64>,
        leaf: u32,
    ) -> Result<Vec<(u32, u64)>, Error> {
        let base = match base {
            Some(base) => self.resolve(disk, self.host_view(base)?, leaf)?.0,
            None => Leaf::default(),
        };
        let (sums, _) = self.resolve(disk, self.host_view(id)?, leaf)?;
        let changed = children(leaf).filter(|block| sums.get(*block) != base.get(*block));
        Ok(changed.map(|block| (block, sums.get(block))).collect())
    }

    /// Reads and verifies blocks of a view. They must be in one leaf.
    ///
    /// # Errors
    ///
    /// [`Error::Damaged`] names the file that has a damaged block.
    pub fn read_view(&self, disk: &mut dyn Disk, id: u64, blocks: &[u32]) -> Result<Patch, Error> {
        let leaf = blocks.first().copied().map_or(0, leaf_of);
        assert!(blocks.iter().all(|block| leaf_of(*block) == leaf), "the blocks are in one leaf");
        let (sums, places) = self.resolve(disk, self.host_view(id)?, leaf)?;
        let patch = read_patch(disk, &sums, blocks, |block| locate(&places, block))?;
        let damaged = patch.damaged().next();
        damaged.map_or(Ok(patch), |block| Err(Error::Damaged(locate(&places, block).0)))
    }

    pub(super) fn host_view(&self, id: u64) -> Result<&View, Error> {
        self.views.get(&Reader::Host(id)).ok_or(Error::GaveWay)
    }

    pub(super) fn open_reader(
        &mut self,
        disk: &mut dyn Disk,
        reader: Reader,
        point: u64,
    ) -> Result<(), Error> {
        let root = self.points.get(&point).ok_or(Error::NoPoint(point))?.root;
        let mut view = View { point, totals: self.totals.clone(), records: BTreeMap::new() };
        for (number, header) in self.points.range(point..) {
            undo::scan(disk, *number, header, |_, offset, head| {
                view.add(head.leaf(), *number, offset);
                Ok(())
            })?;
        }

        // If an undo file is missing or incomplete, the view does not reach the point's root.
        let mut totals = self.totals.clone();
        for leaf in view.records.keys() {
            totals.set(*leaf, self.resolve(disk, &view, *leaf)?.0.total());
        }
        if totals.root() != root {
            return Err(Error::Damaged(File::Undo(point)));
        }

        self.views.insert(reader, View { totals, ..view });
        Ok(())
    }

    /// Returns a view's checksums for a leaf, and where the blocks are that the image no longer has.
    pub(super) fn resolve(
        &self,
        disk: &mut dyn Disk,
        view: &View,
        leaf: u32,
    ) -> Result<(Leaf, Places), Error> {
        let mut sums = self.leaf(disk, leaf)?;
        let mut places = Places::new();
        // The oldest record of a block has its contents at the view's point.
        for (point, offset) in view.records.get(&leaf).into_iter().flatten().rev() {
            for (block, sum, at) in Head::read(disk, *point, *offset)?.blocks() {
                sums.set(block, sum);
                places.insert(block, (File::Undo(*point), at));
            }
        }
        Ok((sums, places))
    }

    /// Returns the blocks of a leaf in which a view differs from `base`, without verifying them.
    pub(super) fn difference(
        &self,
        disk: &mut dyn Disk,
        view: &View,
        leaf: u32,
        base: &Leaf,
    ) -> Result<Patch, Error> {
        let (sums, places) = self.resolve(disk, view, leaf)?;
        let changed = children(leaf).filter(|block| sums.get(*block) != base.get(*block));
        read_patch(disk, &sums, &changed.collect::<Vec<_>>(), |block| locate(&places, block))
    }
}

fn locate(places: &Places, block: u32) -> (File, u64) {
    places.get(&block).copied().unwrap_or((File::Image, offset_of(block)))
}
