//! Tests reads of any range of a blob of any length up to the maximum, with parts that arrive in
//! any order and are consumed at any pace. Also tests the verification of slightly corrupted parts.
//!
//! A `Reading` verifies nothing itself, so the hashes here are just numbers and the data is zeros.

use bytes::Bytes;
use quorate_core::content::layout::{
    BLOCK_GROUPS, GROUP_BYTES, MAX_CONTENT_BYTES, Part, RUN_GROUPS, Shape,
};
use quorate_core::content::reading::{AHEAD, Reading};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::{SortedMap, SortedSet};

use crate::blobs::test_blobs::{BLOCK_BYTES, LONG, material};
use crate::random_input::RandomInput;

const RUN_BYTES: u64 = RUN_GROUPS as u64 * GROUP_BYTES;
const CONTENT: Hash = Hash([7; 32]);

/// A read under test, with its expected progress.
struct ReadModel {
    reading: Reading,
    bytes: u64,
    /// The groups not yet requested (`unasked`), and the next group to consume (`untaken`).
    unasked: std::ops::Range<u32>,
    untaken: u32,
    under_way: Vec<Part>,
    /// The hash lists requested, and whether each has arrived.
    lists: SortedMap<Part, bool>,
    runs: SortedSet<u32>,
}

pub(super) fn run(draws: &mut RandomInput) {
    for _ in 0..8 {
        let unit = draws.of(&[1, GROUP_BYTES, 40 * RUN_BYTES, BLOCK_BYTES, BLOCK_BYTES]);
        let usual = near(unit, 3, draws).max(1);
        let bytes = if draws.one_in(40) { MAX_CONTENT_BYTES } else { usual };
        let from =
            near(unit, bytes / unit, draws).saturating_sub(draws.of(&[0, 0, 70 * RUN_BYTES]));
        let most = draws.of(&[2, 2, 300, 300, 2_200]);
        let to = from + near(GROUP_BYTES, most, draws);
        has_parts(bytes, draws);
        read(bytes, from..to, draws);
    }
    (0..16).for_each(|_| is_checked(draws));
}

/// Returns a number near a multiple of `unit`, at most `most` units.
fn near(unit: u64, most: u64, draws: &mut RandomInput) -> u64 {
    let whole = unit * draws.rng.below(most + 1);
    (whole + draws.of(&[0, 1, 1, 2, 5 * GROUP_BYTES])).saturating_sub(1)
}

fn block_hash(block: u32) -> Hash {
    let mut hash = [1; 32];
    hash[..4].copy_from_slice(&block.to_le_bytes());
    Hash(hash)
}

fn group_hash(group: u32) -> Hash {
    let mut hash = block_hash(group);
    hash.0[31] = 2;
    hash
}

fn group_hashes(block: u32, bytes: u64) -> impl Iterator<Item = Hash> {
    let end = bytes.div_ceil(GROUP_BYTES) as u32;
    (block * BLOCK_GROUPS..end).take(BLOCK_GROUPS as usize).map(group_hash)
}

/// Checks that a blob has parts of the right length up to its end, and none beyond.
fn has_parts(bytes: u64, draws: &mut RandomInput) {
    let (groups, blocks) = (bytes.div_ceil(GROUP_BYTES), bytes.div_ceil(BLOCK_BYTES));
    let shape = Shape::new(bytes);
    assert_eq!(
        shape.length(Part::Blocks),
        Some(32 * blocks as usize),
        "a blob's list of blocks must have one hash for each block"
    );
    for block in [0, blocks as u32 - 1, blocks as u32, u32::MAX] {
        let due = (u64::from(block) < blocks).then(|| 32 * group_hashes(block, bytes).count());
        assert_eq!(
            shape.length(Part::Groups(block)),
            due,
            "wrong length of the hash list for block {block} of a blob of {bytes} bytes (left: found, right: expected)"
        );
    }
    for count in (0..=RUN_GROUPS + 1).chain([u32::MAX]) {
        let last = (groups as u32).saturating_sub(draws.below(6) as u32);
        for first in [0, last, u32::MAX] {
            let (from, to) = (u64::from(first), u64::from(first) + u64::from(count));
            let is_one = (1..=RUN_GROUPS).contains(&count) && to <= groups;
            let due = is_one.then(|| (bytes.min(to * GROUP_BYTES) - from * GROUP_BYTES) as usize);
            assert_eq!(
                shape.length(Part::Bytes { first, count }),
                due,
                "wrong byte length of {count} groups from group {first} (left: found, right: expected)"
            );
        }
    }
}

fn read(bytes: u64, range: std::ops::Range<u64>, draws: &mut RandomInput) {
    let (from, to) = (range.start.min(bytes), range.end.min(bytes));
    let first = (from / GROUP_BYTES) as u32;
    let end = if from < to { to.div_ceil(GROUP_BYTES) as u32 } else { first };
    let mut way = ReadModel {
        reading: Reading::new(CONTENT, Shape::new(bytes), range),
        bytes,
        unasked: first..end,
        untaken: first,
        under_way: Vec::new(),
        lists: SortedMap::new(),
        runs: SortedSet::new(),
    };
    let pace = [0; 3].map(|_| draws.of(&[1, 2, 6]));
    while way.untaken < end {
        assert!(!way.reading.is_done(), "a read must not be done while groups remain: it is");
        (0..draws.below(pace[0] + 1)).for_each(|_| way.ask(draws));
        (0..draws.below(pace[1] + 1)).for_each(|_| way.put(draws));
        (0..draws.below(pace[2] + 1)).for_each(|_| way.take(draws));
    }
    assert!(
        way.reading.is_done() && way.reading.ask().is_none(),
        "a read must be done at the end of its range: it continues"
    );
}

impl ReadModel {
    /// Returns the part that must be requested next: the hash lists for the next run, the next
    /// block's list from the last quarter of a block on, or a run within the read-ahead window.
    fn due(&self) -> Option<Part> {
        let first = self.unasked.clone().next()?;
        let block = first / BLOCK_GROUPS;
        let above = (self.bytes > BLOCK_BYTES).then_some(Part::Blocks).into_iter();
        if let Some(list) =
            above.chain([Part::Groups(block)]).find(|it| self.lists.get(it) != Some(&true))
        {
            return Some(list).filter(|it| !self.lists.contains_key(it));
        }
        let (next, next_begins) = (Part::Groups(block + 1), (block + 1) * BLOCK_GROUPS);
        let is_near = next_begins < self.unasked.end && next_begins - first < BLOCK_GROUPS / 4;
        if is_near && !self.lists.contains_key(&next) {
            return Some(next);
        }
        let count = (first + 1).next_multiple_of(RUN_GROUPS).min(self.unasked.end) - first;
        (self.runs.len() < AHEAD::get()).then_some(Part::Bytes { first, count })
    }

    fn ask(&mut self, draws: &mut RandomInput) {
        let due = self.due().map(|part| match part {
            Part::Groups(block) if self.bytes > BLOCK_BYTES => (part, vec![block_hash(block)]),
            Part::Blocks | Part::Groups(_) => (part, vec![CONTENT]),
            Part::Bytes { first, count } => {
                (part, (first..first + count).map(group_hash).collect())
            }
        });
        assert_eq!(
            self.reading.ask(),
            due,
            "a read's next request (left) must match the model (right)"
        );
        let Some((part, _)) = due else { return };
        self.under_way.push(part);
        let is_ahead = part == Part::Groups(self.unasked.start / BLOCK_GROUPS + 1);
        draws.mark("the next hash list is prefetched", is_ahead);
        if let Part::Bytes { first, count } = part {
            self.runs.insert(first);
            self.unasked.start += count;
        } else {
            self.lists.insert(part, false);
        }
    }

    fn put(&mut self, draws: &mut RandomInput) {
        static ZEROS: [u8; RUN_BYTES as usize] = [0; RUN_BYTES as usize];
        if self.under_way.is_empty() {
            return;
        }
        let part = self.under_way.remove(draws.below(self.under_way.len()));
        let list =
            |all: Vec<Hash>| Bytes::from(all.iter().map(|it| it.0).collect::<Vec<_>>().concat());
        let bytes = match part {
            Part::Blocks => {
                list((0..self.bytes.div_ceil(BLOCK_BYTES) as u32).map(block_hash).collect())
            }
            Part::Groups(block) => list(group_hashes(block, self.bytes).collect()),
            Part::Bytes { first, count } => {
                let end = self.bytes.min(u64::from(first + count) * GROUP_BYTES);
                Bytes::from_static(&ZEROS[..(end - u64::from(first) * GROUP_BYTES) as usize])
            }
        };
        self.lists.entry(part).and_modify(|is_here| *is_here = true);
        self.reading.put(part, bytes);
        // A duplicate part must be ignored.
        self.reading.put(part, Bytes::new());
    }

    fn take(&mut self, draws: &mut RandomInput) {
        let is_next = |it: &Part| matches!(it, Part::Bytes { first, .. } if *first == self.untaken);
        let is_here = self.runs.contains(&self.untaken) && !self.under_way.iter().any(is_next);
        let taken = self.reading.take().map(|(at, bytes)| at..at + bytes.len() as u64);
        if !is_here {
            return assert_eq!(
                taken, None,
                "a read must deliver bytes in order: it delivered some before their predecessors"
            );
        }
        let (block, at) = (self.untaken / BLOCK_GROUPS, u64::from(self.untaken) * GROUP_BYTES);
        self.runs.remove(&self.untaken);
        self.untaken = self.runs.first().copied().unwrap_or(self.unasked.start);
        assert_eq!(
            taken,
            Some(at..self.bytes.min(u64::from(self.untaken) * GROUP_BYTES)),
            "a read must hand over its bytes in order, without a gap"
        );
        if self.untaken.is_multiple_of(BLOCK_GROUPS) || draws.one_in(30) {
            let is_right =
                self.reading.groups_at(at).iter().copied().eq(group_hashes(block, self.bytes));
            assert!(
                is_right,
                "a read must have the hashes of the bytes that it has just delivered: it does not"
            );
            let is_kept = block > 0 && !self.reading.groups_at(at - BLOCK_BYTES).is_empty();
            assert!(!is_kept, "a read must drop the hashes of finished blocks: it retains them");
        }
    }
}

/// Checks that a part verifies against its parent hashes, and fails if either is altered.
fn is_checked(draws: &mut RandomInput) {
    let it = material(draws.below(LONG + 1));
    let (shape, groups) = (it.shape, it.groups.len());
    let count = 1 + draws.below(groups.min(RUN_GROUPS as usize));
    let any = draws.below(groups - count + 1);
    let (first, block) = (draws.of(&[any, groups - count]), draws.below(shape.blocks() as usize));
    let (part, mut above) = match draws.below(4) {
        0 if shape.blocks() > 1 => (Part::Blocks, vec![it.hash]),
        1 if shape.blocks() > 1 => {
            let of = it
                .groups
                .chunks(BLOCK_GROUPS as usize)
                .nth(block)
                .expect("the block index is in range");
            (Part::Groups(block as u32), vec![shape.block(of)])
        }
        0 | 1 => (Part::Groups(0), vec![it.hash]),
        _ => {
            let part = Part::Bytes { first: first as u32, count: count as u32 };
            (part, it.groups[first..first + count].to_vec())
        }
    };
    let mut bytes = it.part(part).to_vec();
    assert!(
        shape.shows(part, &above, &bytes),
        "an intact part must pass verification: {part:?} failed"
    );
    let (at, hash) = (draws.below(bytes.len()), draws.below(above.len()));
    match draws.below(6) {
        0 => above[hash].0[at % 32] ^= 1,
        1 => drop(above.pop()),
        2 => bytes.truncate(at / GROUP_BYTES as usize * GROUP_BYTES as usize),
        3 => bytes.push(0),
        _ => bytes[at] ^= 1,
    }
    assert!(
        !shape.shows(part, &above, &bytes),
        "a corrupted part must fail verification: {part:?} passed"
    );
}
