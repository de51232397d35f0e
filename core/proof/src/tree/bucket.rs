//! A small subtree, stored as its leaves in one allocation. Its branches are recomputed on demand.

use alloc::vec::Vec;
use core::ops::Range;

use crate::bits::{bit_at, critical_bit};
use crate::hash::{self, Hash};
use crate::proof::Step;
use crate::wire::write_key;

/// The bytes of a leaf besides its key: the key's length and the value's hash.
pub(super) const LEAF_OVERHEAD: usize = 2 + 32;

/// A key and the hash of its value.
pub(super) type Leaf<'a> = (&'a [u8], Hash);

/// Leaves in ascending key order.
#[derive(Clone, Debug, Default)]
pub(super) struct Bucket {
    packed: Vec<u8>,
    count: usize,
}

impl Bucket {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns the key of the leaf at the offset `start`.
    fn key_at(&self, start: usize) -> &[u8] {
        let length = (self.packed[start] as usize) << 8 | self.packed[start + 1] as usize;
        &self.packed[start + 2..start + 2 + length]
    }

    pub(super) fn first_key(&self) -> Option<&[u8]> {
        (self.count > 0).then(|| self.key_at(0))
    }

    fn leaves(&self) -> impl Iterator<Item = Leaf<'_>> {
        let mut end = 0;
        (0..self.count).map(move |_| {
            let key = self.key_at(end);
            end += key.len() + LEAF_OVERHEAD;
            (key, *self.packed[..end].last_chunk().expect("a leaf ends with a hash"))
        })
    }

    /// Returns the bytes of the leaf of `key`, or the empty range at which it belongs.
    fn find(&self, key: &[u8]) -> Range<usize> {
        let mut start = 0;
        while start < self.packed.len() {
            let other = self.key_at(start);
            let end = start + other.len() + LEAF_OVERHEAD;
            if other >= key {
                return start..if other == key { end } else { start };
            }
            start = end;
        }
        start..start
    }

    /// Sets the value of `key`, and returns whether the key is new.
    pub(super) fn insert(&mut self, key: &[u8], value_hash: &Hash) -> bool {
        let range = self.find(key);
        if !range.is_empty() {
            self.packed[range.end - value_hash.len()..range.end].copy_from_slice(value_hash);
            return false;
        }
        write_key(&mut self.packed, key);
        self.packed.extend_from_slice(value_hash);
        self.packed[range.start..].rotate_right(key.len() + LEAF_OVERHEAD);
        self.count += 1;
        true
    }

    /// Removes `key`, and returns whether it was present.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        let range = self.find(key);
        let is_present = !range.is_empty();
        self.packed.drain(range);
        self.count -= usize::from(is_present);
        is_present
    }

    /// Returns the bit of the topmost branch and its two sides. There must be two leaves or more.
    pub(super) fn split(&self) -> (u16, [Bucket; 2]) {
        let leaves: Vec<_> = self.leaves().collect();
        let (bit, [left, right]) = top_branch(&leaves).expect("the bucket has two leaves");
        let middle = left.iter().map(|(key, _)| key.len() + LEAF_OVERHEAD).sum();
        let (low, high) = self.packed.split_at(middle);
        let side = |packed: &[u8], count| Bucket { packed: packed.to_vec(), count };
        (bit, [side(low, left.len()), side(high, right.len())])
    }

    /// Joins the two sides of a branch.
    pub(super) fn join(left: &Bucket, right: &Bucket) -> Bucket {
        let packed = [&left.packed[..], &right.packed[..]].concat();
        Bucket { packed, count: left.count + right.count }
    }

    /// Returns the subtree's hash. Also frees spare capacity, since a batch of changes has ended.
    pub(super) fn finish(&mut self) -> Hash {
        self.packed.shrink_to_fit();
        hash_of(self.leaves())
    }

    /// Follows the bits of `key` to a leaf, and appends the branches on the way to `path`.
    pub(super) fn descend(&self, key: &[u8], path: &mut Vec<Step>) -> Option<Leaf<'_>> {
        let leaves: Vec<_> = self.leaves().collect();
        let mut remaining = &leaves[..];
        while let Some((bit, sides)) = top_branch(remaining) {
            let side = usize::from(bit_at(key, bit));
            path.push(Step { bit, sibling: hash_of(sides[1 - side].iter().copied()) });
            remaining = sides[side];
        }
        remaining.first().copied()
    }
}

fn hash_of<'a>(leaves: impl Iterator<Item = Leaf<'a>>) -> Hash {
    hash::subtree(leaves).expect("a bucket is sorted")
}

fn top_branch<'a, 'k>(leaves: &'a [Leaf<'k>]) -> Option<(u16, [&'a [Leaf<'k>]; 2])> {
    let bit = critical_bit(leaves.first()?.0, leaves.last()?.0)?;
    let (left, right) = leaves.split_at(leaves.partition_point(|(key, _)| !bit_at(key, bit)));
    Some((bit, [left, right]))
}
