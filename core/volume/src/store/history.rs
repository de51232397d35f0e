//! Records restore points, and removes those that the [retention](crate::retention) no longer wants.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::Time;

use super::Store;
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, Error, File};
use crate::job::Point;
use crate::patch::Patch;
use crate::retention::{Retention, Surplus};
use crate::undo::{Head, Header, START, Writer};

/// Amount that one step of a merge or a scrub reads, in bytes. Checkpoints wait for it.
const STEP_BYTES: u64 = 8 << 20;
quorate_machine::limit!(STEP_BYTES: u64, 1..=16_384);

/// The removal of a restore point, whose blocks the one before it needs.
#[derive(Clone, Debug)]
pub(super) struct Merge {
    pub(super) into: Writer,
    pub(super) from: u64,
    /// The offset of the next record of `from`.
    offset: u64,
}

impl Store {
    /// Returns the restore points, the oldest first.
    pub fn points(&self) -> impl Iterator<Item = Point> {
        let point = |(number, header): (&u64, &Header)| Point {
            number: *number,
            at_ms: header.at_ms,
            root: header.root,
        };
        self.points.iter().map(point)
    }

    /// Returns the size of the undo files, in bytes.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        self.points.values().map(|header| header.end).sum()
    }

    pub(super) fn load_history(&mut self, disk: &mut dyn Disk) -> Result<(), Error> {
        let files = disk.undo_files()?;
        self.last_point = files.last().copied().unwrap_or(0);
        for point in files {
            match Header::read(disk, point)? {
                Some(header) => drop(self.points.insert(point, header)),
                // Either its creation was interrupted, and it has nothing, or it is damaged, and
                // opening an earlier point fails.
                None => disk.remove(File::Undo(point))?,
            }
        }

        let Some((point, header)) = self.points.last_key_value() else { return Ok(()) };
        // After a crash of the process, the header may only be in the page cache.
        disk.sync(File::Undo(*point))?;
        match Writer::open(disk, *point, header) {
            Err(Error::Damaged(_)) => self.drop_points_up_to(disk, u64::MAX),
            opened => opened.map(|writer| self.writer = Some(writer)),
        }
    }

    /// Returns a restore point of the checkpointed state, and records one if there is none.
    pub(super) fn mark(&mut self, disk: &mut dyn Disk, now_ms: u64) -> Result<Point, Error> {
        let root = self.checkpoint.root;
        let is_unchanged = |header: &Header| header.end == START && header.root == root;
        let newest = self.points.values().next_back();
        if !self.checkpoint.is_replacing && !newest.is_some_and(is_unchanged) {
            // The time keeps the numbers increasing after all points have been removed.
            self.last_point = now_ms.max(self.last_point + 1);
            let header = Header { at_ms: now_ms, root, end: START };
            header.write(disk, self.last_point)?;
            self.writer = Some(Writer::open(disk, self.last_point, &header)?);
            self.points.insert(self.last_point, header);
        }
        Ok(self.points().last().expect("a replacement keeps its restore point"))
    }

    /// Removes a restore point and all earlier ones.
    pub(super) fn drop_points_up_to(
        &mut self,
        disk: &mut dyn Disk,
        last: u64,
    ) -> Result<(), Error> {
        self.merge.take_if(|merge| merge.into.point <= last);
        self.writer.take_if(|writer| writer.point <= last);
        while let Some(oldest) = self.points.first_entry().filter(|oldest| *oldest.key() <= last) {
            disk.remove(File::Undo(oldest.remove_entry().0))?;
        }
        Ok(())
    }

    /// Removes the oldest restore points of a replica that is not open, until its history has at most
    /// `budget` bytes. That needs no free space, unlike opening it. Returns whether it has removed any.
    pub fn shorten_closed(disk: &mut dyn Disk, budget: u64) -> Result<bool, Error> {
        // After a crash of the process, what is read here may only be in the page cache.
        disk.sync(File::Checkpoint)?;
        let mut points = disk.undo_files()?;
        let sizes = points.iter().map(|point| disk.size(File::Undo(*point)));
        let sizes: Vec<u64> = sizes.collect::<Result<_, _>>()?;
        // Recovery returns an interrupted replacement to the newest point.
        if Checkpoint::read(disk)?.is_none_or(|it| it.is_replacing) {
            points.pop();
        }

        let total: u64 = sizes.iter().sum();
        let mut left = total;
        for (point, bytes) in points.into_iter().zip(sizes) {
            if left <= budget {
                break;
            }
            disk.remove(File::Undo(point))?;
            left -= bytes;
        }
        Ok(left < total)
    }

    /// Returns the oldest restore point that a view or a replacement needs.
    fn oldest_in_use(&self) -> u64 {
        let newest = self.replaced_point();
        bug!(replacement_loses_its_point => let newest = None);
        self.views.values().map(|view| view.point).chain(newest).min().unwrap_or(u64::MAX)
    }

    /// Does a bounded part of the work that `retention` calls for. Returns whether more remains.
    pub fn maintain(
        &mut self,
        disk: &mut dyn Disk,
        now: Time,
        retention: &Retention,
    ) -> Result<bool, Error> {
        self.expire_transfers(now);

        let in_use = self.oldest_in_use();
        let points: Vec<Point> = self.points().collect();
        let sizes: Vec<u64> = self.points.values().map(|header| header.end).collect();
        self.needs_space = retention.needs_space(self.history_bytes());

        let merged = match retention.surplus(&points, &sizes) {
            Some(Surplus::Oldest(oldest)) if oldest < in_use => {
                return self.drop_points_up_to(disk, oldest).map(|()| true);
            }
            _ if self.merge.as_ref().is_some_and(|merge| merge.from < in_use) => {
                self.merge_step(disk)
            }
            Some(Surplus::Between { earlier, point }) if point < in_use && self.merge.is_none() => {
                // After a crash of the process, an earlier attempt's header may only be in the page cache.
                // This attempt would then have nothing to commit before it removes the source.
                disk.sync(File::Undo(earlier))?;
                let into = Writer::open(disk, earlier, &self.points[&earlier]);
                into.map(|into| self.merge = Some(Merge { into, from: point, offset: START }))
            }
            _ if self.needs_space => return self.relieve(disk),
            _ => return Ok(false),
        };

        // A merge that cannot finish costs the older history, and leaves the replica usable.
        match merged {
            Err(Error::Damaged(File::Undo(point)) | Error::Full(File::Undo(point))) => {
                self.merge = None;
                self.drop_points_up_to(disk, point.min(in_use - 1)).map(|()| true)
            }
            merged => merged.map(|()| true),
        }
    }

    fn merge_step(&mut self, disk: &mut dyn Disk) -> Result<(), Error> {
        let merge = self.merge.as_mut().expect("a merge is in progress");
        let end = self.points[&merge.from].end;
        let pause = end.min(merge.offset + STEP_BYTES::get());

        while merge.offset < pause {
            let head = Head::read(disk, merge.from, merge.offset)?;
            merge.offset = head.end();

            let is_needed = |block: u32| {
                bug!(merge_keeps_later_blocks => return true);
                !merge.into.has(block)
            };
            if head.blocks().any(|(block, ..)| is_needed(block)) {
                let patch = head.patch(disk)?;
                let needed: Vec<(u32, u64, Bytes)> =
                    patch.blocks().filter(|(block, ..)| is_needed(*block)).collect();
                let blocks = needed.iter().map(|(block, sum, data)| (*block, *sum, &data[..]));
                merge.into.append(disk, &Patch::new(blocks))?;
            }
        }

        // The copies are durable before the file that they came from is removed.
        merge.into.commit(disk, self.points.get_mut(&merge.into.point).expect("it has a point"))?;
        if let Some(Merge { from, .. }) = self.merge.take_if(|merge| merge.offset >= end) {
            self.points.remove(&from);
            disk.remove(File::Undo(from))?;
        }
        Ok(())
    }

    /// Verifies a part of the history, from a point's number and an offset on. Returns the number of
    /// bytes read, and where to continue.
    ///
    /// # Errors
    ///
    /// [`Error::Damaged`] for an undo file. The points that need it are removed, unless they are in use.
    pub fn scrub_history(
        &mut self,
        disk: &mut dyn Disk,
        (from, offset): (u64, u64),
    ) -> Result<(u64, Option<(u64, u64)>), Error> {
        let Some((&point, &header)) = self.points.range(from..).next() else {
            return Ok((0, None));
        };

        let start = if point == from { offset.max(START) } else { START };
        match verify(disk, point, &header, start) {
            Ok(end) if end < header.end => Ok((end - start, Some((point, end)))),
            Ok(end) => Ok((end - start, Some((point + 1, START)))),
            Err(error @ Error::Damaged(_)) if point < self.oldest_in_use() => {
                self.drop_points_up_to(disk, point).and(Err(error))
            }
            Err(error) => Err(error),
        }
    }
}

/// Verifies some records from `start` on, and returns where they end.
fn verify(disk: &mut dyn Disk, point: u64, header: &Header, start: u64) -> Result<u64, Error> {
    let mut offset = start;
    while offset < header.end.min(start + STEP_BYTES::get()) {
        let head = Head::read(disk, point, offset)?;
        if head.patch(disk)?.damaged().next().is_some() {
            return Err(Error::Damaged(File::Undo(point)));
        }
        offset = head.end();
    }
    Ok(offset)
}
