//! The image, its checksums and its history.
//!
//! Before a block of the image is overwritten for the first time since the newest restore point, its
//! contents are saved in that point's undo file. That one mechanism serves restores, consistent reads
//! beside a running program, and replacing the image atomically.

mod history;
mod replace;
mod room;
mod transfer;
mod view;

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::batch::{Batch, DirtyLeaf};
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, Error, File};
use crate::job::{Done, Job, Origin, Report, Snapshot, Work};
use crate::patch::{BLOCK_BYTES, Patch, offset_of};
use crate::tree::{Leaf, Totals};
use crate::undo::{Header, Writer};
use crate::{ext4, log};
use history::Merge;
use transfer::{Incoming, Outgoing};
use view::{Reader, View};

/// The files of a replica other than its log. See the [crate's documentation](crate).
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) checkpoint: Checkpoint,
    /// The index of the image as it is, also in the middle of a replacement.
    pub(crate) totals: Totals,
    /// The restore points by number. A state needs its own undo file and all later ones.
    points: BTreeMap<u64, Header>,
    /// Invariant: it writes to the newest point.
    writer: Option<Writer>,
    /// Invariant: no point has a higher number.
    last_point: u64,
    /// Invariant: both of its points exist, and the one that it removes is not the newest.
    merge: Option<Merge>,
    /// Invariant: the point of each exists.
    views: BTreeMap<Reader, View>,
    /// Invariant: each of these peers has a view.
    outgoing: BTreeMap<NodeId, Outgoing>,
    incoming: Option<Incoming>,
    /// Whether the history had to give way for space when it was last maintained.
    needs_space: bool,
}

impl Store {
    /// Opens the files without verifying the image.
    pub(crate) fn open(disk: &mut dyn Disk, checkpoint: Checkpoint) -> Result<Store, Error> {
        let mut store = Store {
            checkpoint,
            totals: Totals::read(disk)?,
            points: BTreeMap::new(),
            writer: None,
            last_point: 0,
            merge: None,
            views: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            incoming: None,
            needs_space: false,
        };
        store.load_history(disk)?;
        Ok(store)
    }

    /// Runs a job, and returns what the replica must learn.
    pub fn run(&mut self, disk: &mut dyn Disk, Job(work): Job) -> Result<Vec<Done>, Error> {
        let mut reports = Vec::new();
        match work {
            Work::Checkpoint(batch, checkpoint) => {
                // A block in the image whose change the log has lost could not be told from damage.
                log::sync_before(disk, checkpoint.generation)?;
                self.apply(disk, &batch)?;
                assert_eq!(
                    self.totals.root(),
                    checkpoint.root,
                    "the image has the replica's state"
                );
                self.commit(disk, *checkpoint)?;
                reports.push(Report::Checkpointed);
            }
            Work::Snapshot(snapshot, now_ms) => {
                let point = self.mark(disk, now_ms)?;
                reports.push(match snapshot {
                    Snapshot::Host(id) => {
                        self.open_reader(disk, Reader::Host(id), point.number)?;
                        Report::Snapshot(id, point)
                    }
                    Snapshot::Peer(peer, id, history) => {
                        self.begin_sending(disk, peer, id, point.number, history)?
                    }
                });
            }
            Work::Replace(id, origin, now_ms) => {
                self.begin_replacing(disk, now_ms)?;
                reports.push(match origin {
                    Origin::Peer(peer, is_outdated) => self.begin_receiving(peer, id, is_outdated),
                    Origin::Local(source, standby) => self.load(disk, id, source, standby)?,
                });
            }
            Work::Abandon => self.abandon(disk, &mut reports)?,
            Work::RollBack => {
                self.roll_back(disk)?;
                reports.push(Report::RolledBack(self.totals.clone()));
            }
            Work::Request(peer, id, request) => {
                self.serve(disk, peer, id, request, &mut reports)?;
            }
            Work::Response(peer, id, response) => {
                self.receive(disk, peer, id, response, &mut reports)?;
            }
            Work::Disconnected(peer) => self.end_sending(peer),
        }

        if quorate_machine::invariant::IS_CHECKED {
            self.check_invariants();
        }
        Ok(reports.into_iter().map(Done).collect())
    }

    /// Asserts what holds between jobs.
    fn check_invariants(&self) {
        let newest = self.points.keys().next_back().copied();
        invariant!(newest <= Some(self.last_point), "the number of a point is not used again");
        invariant!(
            self.writer.as_ref().is_none_or(|writer| Some(writer.point) == newest),
            "overwritten blocks are saved for the newest point"
        );

        let exists = |point: u64| self.points.contains_key(&point);
        if let Some(Merge { into, from, .. }) = &self.merge {
            invariant!(exists(into.point) && exists(*from), "a merge has both of its points");
            invariant!(
                into.point < *from && Some(*from) < newest,
                "a merge removes an inner point"
            );
        }

        invariant!(self.views.values().all(|view| exists(view.point)), "a view keeps its point");
        invariant!(
            self.outgoing.keys().all(|peer| self.views.contains_key(&Reader::Peer(*peer))),
            "a transfer keeps its view"
        );
    }

    /// Returns the image's checksums for a leaf, and repairs them if they are damaged.
    fn leaf(&self, disk: &mut dyn Disk, number: u32) -> Result<Leaf, Error> {
        let (leaf, is_damaged) = Leaf::load(disk, number, self.totals.get(number))?;
        if is_damaged {
            leaf.write(disk, number)?;
        }
        Ok(leaf)
    }

    /// Writes a batch to the image. The history and its views give way if the disk is full.
    pub(crate) fn apply(&mut self, disk: &mut dyn Disk, batch: &Batch) -> Result<(), Error> {
        let written = self.save(disk, batch).and_then(|()| self.write(disk, batch));
        match written {
            Err(Error::Full(_)) if !self.checkpoint.is_replacing && !self.points.is_empty() => {
                self.give_way_up_to(disk, u64::MAX)?;
                self.write(disk, batch)
            }
            written => written,
        }
    }

    /// Durably saves the blocks that `batch` is the first to change since the newest restore point.
    fn save(&mut self, disk: &mut dyn Disk, batch: &Batch) -> Result<(), Error> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        for (number, dirty) in &batch.leaves {
            if dirty.blocks.keys().all(|block| writer.has(*block)) {
                continue;
            }

            // An interrupted checkpoint may have torn the leaf, but only at blocks that it had saved.
            let found = Leaf::find(disk, *number, self.totals.get(*number))?;
            let old = found.map_or_else(|| Leaf::read(disk, *number), |(leaf, _)| Ok(leaf))?;
            let is_due =
                |block: &u32| !writer.has(*block) && old.get(*block) != dirty.sums.get(*block);
            let blocks: Vec<u32> = dirty.blocks.keys().copied().filter(is_due).collect();
            if blocks.is_empty() {
                continue;
            }

            let patch = read_patch(disk, &old, &blocks, |block| (File::Image, offset_of(block)))?;
            let offset = writer.append(disk, &patch)?;
            self.views.values_mut().for_each(|view| view.add(*number, writer.point, offset));
        }

        writer.commit(disk, self.points.get_mut(&writer.point).expect("the writer has a point"))
    }

    fn write(&mut self, disk: &mut dyn Disk, batch: &Batch) -> Result<(), Error> {
        batch.leaves.iter().try_for_each(|(number, dirty)| self.write_leaf(disk, *number, dirty))
    }

    fn write_leaf(
        &mut self,
        disk: &mut dyn Disk,
        number: u32,
        leaf: &DirtyLeaf,
    ) -> Result<(), Error> {
        leaf.write(disk, number)?;
        self.totals.set(number, leaf.sums.total());

        // The kernel mounts no image that is shorter than its file system.
        let superblock = leaf.blocks.get(&0).and_then(|block| ext4::Superblock::read(block));
        match superblock {
            Some(found) if found.bytes > disk.size(File::Image)? => {
                disk.resize(File::Image, found.bytes)
            }
            _ => Ok(()),
        }
    }

    /// Makes the image durable, and then records that it has the state of `checkpoint`.
    pub(crate) fn commit(
        &mut self,
        disk: &mut dyn Disk,
        checkpoint: Checkpoint,
    ) -> Result<(), Error> {
        bug!(checkpoint_precedes_the_image => return self.write_checkpoint(disk, checkpoint));
        sync_image(disk)?;
        self.write_checkpoint(disk, checkpoint)
    }

    fn write_checkpoint(
        &mut self,
        disk: &mut dyn Disk,
        checkpoint: Checkpoint,
    ) -> Result<(), Error> {
        self.checkpoint = Checkpoint { image_bytes: disk.size(File::Image)?, ..checkpoint };
        self.checkpoint.write(disk)
    }
}

fn sync_image(disk: &mut dyn Disk) -> Result<(), Error> {
    [File::Image, File::Checksums, File::Index].into_iter().try_for_each(|file| disk.sync(file))
}

/// Reads `blocks` of a leaf with the checksums `sums`, without verifying them. `locate` gives the file
/// and the offset of each.
fn read_patch(
    disk: &mut dyn Disk,
    sums: &Leaf,
    blocks: &[u32],
    locate: impl Fn(u32) -> (File, u64),
) -> Result<Patch, Error> {
    let stored = blocks.iter().filter(|block| sums.get(**block) != 0);
    let places: Vec<(File, u64)> = stored.map(|block| locate(*block)).collect();

    let mut data = vec![0; places.len() * BLOCK_BYTES];
    let mut start = 0;
    for run in places.chunk_by(|left, right| (left.0, left.1 + BLOCK_BYTES as u64) == *right) {
        let end = start + run.len() * BLOCK_BYTES;
        disk.read(run[0].0, run[0].1, &mut data[start..end])?;
        start = end;
    }

    let mut pieces = data.chunks(BLOCK_BYTES);
    Ok(Patch::new(blocks.iter().map(move |block| match sums.get(*block) {
        0 => (*block, 0, &[][..]),
        sum => (*block, sum, pieces.next().expect("each stored block was read")),
    })))
}
