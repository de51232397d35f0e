//! A reader's cursor over a blob. It decides which parts to request, and returns the verified bytes
//! in order.
//!
//! Read-ahead is bounded, so a slow reader uses little memory and a fast reader does not have to
//! wait.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_store::hash::Hash;

use super::layout::{BLOCK_GROUPS, GROUP_BYTES, Part, RUN_GROUPS, Shape, hashes};

/// Read-ahead limit: the maximum number of runs (consecutive groups) that are in flight or
/// buffered.
pub const AHEAD: usize = 16;
quorate_machine::limit!(pub AHEAD: usize, 1..=4);

/// A sequential read of a byte range of a blob.
#[derive(Clone, Debug)]
pub struct Reading {
    content: Hash,
    shape: Shape,
    /// The byte range that has not been returned yet.
    left: Range<u64>,
    blocks: Vec<Hash>,
    /// The group hashes of each block that is being read.
    groups: SortedMap<u32, Vec<Hash>>,
    asked: SortedSet<Part>,
    /// Buffered runs, keyed by the index of their first group.
    buffered: SortedMap<u32, Bytes>,
    /// The index of the next group to request.
    next: u32,
}

impl Reading {
    /// Starts a read of `range`, clamped to the blob's length.
    #[must_use]
    pub fn new(content: Hash, shape: Shape, range: Range<u64>) -> Reading {
        let left = range.start.min(shape.bytes())..range.end.min(shape.bytes());
        Reading {
            content,
            shape,
            next: (left.start / GROUP_BYTES) as u32,
            left,
            blocks: if shape.blocks() == 1 { Vec::from([content]) } else { Vec::new() },
            groups: SortedMap::new(),
            asked: SortedSet::new(),
            buffered: SortedMap::new(),
        }
    }

    /// Returns whether the whole range has been returned by [`Reading::take`].
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// Returns the next part to request and the hashes that [verify](Shape::shows) it, or `None` if
    /// nothing more should be requested now.
    pub fn ask(&mut self) -> Option<(Part, Vec<Hash>)> {
        let (part, expected) = self.wanted()?;
        if let Part::Bytes { first, count } = part {
            self.next = first + count;
        }
        self.asked.insert(part);
        Some((part, expected))
    }

    fn wanted(&self) -> Option<(Part, Vec<Hash>)> {
        let end = self.left.end.div_ceil(GROUP_BYTES) as u32;
        if self.next >= end || self.is_done() {
            return None;
        }
        if self.blocks.is_empty() {
            return self.unless_asked(Part::Blocks, self.content);
        }
        let block = self.next / BLOCK_GROUPS;
        let of_block = self.shape.groups_of(block);
        let Some(groups) = self.groups.get(&block) else {
            return self.unless_asked(Part::Groups(block), self.blocks[block as usize]);
        };
        // Prefetch the next block's hash list.
        let soon = block + 1;
        if of_block.end < end && of_block.end - self.next < BLOCK_GROUPS / 4 {
            let list = self.unless_asked(Part::Groups(soon), self.blocks[soon as usize]);
            if list.is_some() && !self.groups.contains_key(&soon) {
                return list;
            }
        }
        let under_way = self.asked.iter().filter(|part| matches!(part, Part::Bytes { .. })).count();
        if under_way + self.buffered.len() >= AHEAD::get() {
            return None;
        }
        // Align runs, so that all readers request the same runs and each is fetched only once.
        let run = RUN_GROUPS - self.next % RUN_GROUPS;
        let count = run.min(of_block.end.min(end) - self.next);
        let from = (self.next - of_block.start) as usize;
        let expected = groups[from..from + count as usize].to_vec();
        Some((Part::Bytes { first: self.next, count }, expected))
    }

    fn unless_asked(&self, part: Part, expected: Hash) -> Option<(Part, Vec<Hash>)> {
        (!self.asked.contains(&part)).then(|| (part, Vec::from([expected])))
    }

    /// Accepts a part that was requested and has been verified.
    pub fn put(&mut self, part: Part, bytes: Bytes) {
        if !self.asked.remove(&part) {
            return;
        }
        match part {
            Part::Blocks => self.blocks = hashes(&bytes),
            Part::Groups(block) => {
                self.groups.insert(block, hashes(&bytes));
            }
            Part::Bytes { first, .. } => {
                self.buffered.insert(first, bytes);
            }
        }
    }

    /// Returns the group hashes of the block that contains byte `at`. The result is empty unless
    /// that block is being read or was the last one taken.
    #[must_use]
    pub fn groups_at(&self, at: u64) -> &[Hash] {
        let block = (at / GROUP_BYTES) as u32 / BLOCK_GROUPS;
        self.groups.get(&block).map_or(&[], Vec::as_slice)
    }

    /// Returns the offset and data of the next run, or `None` if it has not arrived. Runs consist
    /// of whole groups, so the first and last run may extend beyond the requested range.
    pub fn take(&mut self) -> Option<(u64, Bytes)> {
        let first = *self.buffered.first_key_value()?.0;
        let at = u64::from(first) * GROUP_BYTES;
        if at > self.left.start {
            return None;
        }
        let block = (self.left.start / GROUP_BYTES) as u32 / BLOCK_GROUPS;
        self.groups = self.groups.split_off(&block);
        let bytes = self.buffered.remove(&first)?;
        self.left.start = (at + bytes.len() as u64).min(self.left.end);
        Some((at, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `range` of `content`, answering either the oldest or the newest request first. Returns
    /// the data and the number of bytes fetched.
    fn read(content: &[u8], range: Range<u64>, latest_first: bool) -> (Vec<u8>, usize) {
        let shape = Shape::new(content.len() as u64);
        let groups = (0..).zip(content.chunks(GROUP_BYTES as usize));
        let groups: Vec<Hash> = groups.map(|(at, group)| shape.group(at, group)).collect();
        let blocks: Vec<Hash> =
            groups.chunks(BLOCK_GROUPS as usize).map(|groups| shape.block(groups)).collect();
        let list = |hashes: &[Hash]| hashes.iter().flat_map(|hash| hash.0).collect::<Vec<u8>>();
        let mut reading = Reading::new(Hash::of(content), shape, range);
        let (mut pending, mut all, mut fetched) = (Vec::new(), Vec::new(), 0);
        let wanted = reading.left.clone();
        while !reading.is_done() {
            while let Some(question) = reading.ask() {
                pending.push(question);
            }
            let at = if latest_first { pending.len() - 1 } else { 0 };
            let (part, expected) = pending.remove(at);
            let bytes = match part {
                Part::Blocks => list(&blocks),
                Part::Groups(block) => {
                    let of = shape.groups_of(block);
                    list(&groups[of.start as usize..of.end as usize])
                }
                Part::Bytes { first, .. } => {
                    let from = first as usize * GROUP_BYTES as usize;
                    content[from..from + shape.length(part).unwrap()].to_vec()
                }
            };
            assert!(shape.shows(part, &expected, &bytes), "{part:?}");
            fetched += bytes.len();
            reading.put(part, bytes.into());
            while let Some((at, bytes)) = reading.take() {
                let before = wanted.start.saturating_sub(at) as usize;
                let end = bytes.len().min((wanted.end - at) as usize);
                all.extend_from_slice(&bytes[before..end]);
            }
        }
        assert!(pending.is_empty() && reading.ask().is_none());
        (all, fetched)
    }

    #[test]
    fn a_range_is_read_in_order_when_parts_arrive_out_of_order() {
        let content: Vec<u8> = (0..34_000_000u32).map(|at| (at ^ at >> 8) as u8).collect();
        for range in [0..0, 0..1, 5..34_000_000, 16_777_000..16_778_000, 33_999_999..34_000_000] {
            for latest_first in [false, true] {
                let (read, fetched) = read(&content, range.clone(), latest_first);
                let wanted = &content[range.start as usize..range.end as usize];
                assert!(read == wanted, "{range:?}");
                assert!(
                    fetched <= wanted.len() + 200_000,
                    "reading {range:?} fetched {fetched} bytes"
                );
            }
        }
        assert_eq!(read(&content[..100], 90..1_000, false).0, content[90..100]);
    }
}
