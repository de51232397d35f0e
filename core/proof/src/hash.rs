//! The hashes of the tree. The first byte of each input separates the kinds of node.

use alloc::vec::Vec;

use sha2::{Digest, Sha256};

use crate::bits::critical_bit;

/// A SHA-256 hash.
pub type Hash = [u8; 32];

/// The hash of a tree without keys. No input is known to have this hash.
pub(crate) const EMPTY: Hash = [0; 32];

const LEAF: u8 = 0;
const BRANCH: u8 = 1;
pub(crate) const VALUE: u8 = 2;

pub(crate) fn sha256(parts: &[&[u8]]) -> Hash {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize().into()
}

pub(crate) fn leaf(key: &[u8], value_hash: &Hash) -> Hash {
    sha256(&[&[LEAF], value_hash, key])
}

pub(crate) fn branch(bit: u16, left: &Hash, right: &Hash) -> Hash {
    let [high, low] = bit.to_be_bytes();
    sha256(&[&[BRANCH, high, low], left, right])
}

/// Returns the hash of the tree of these keys and value hashes, or `None` unless the keys are
/// strictly ascending. It does not recurse, because a tree can be thousands of levels deep.
pub(crate) fn subtree<'a>(leaves: impl IntoIterator<Item = (&'a [u8], Hash)>) -> Option<Hash> {
    let mut leaves = leaves.into_iter();
    let Some((mut previous, value_hash)) = leaves.next() else { return Some(EMPTY) };
    let mut right = leaf(previous, &value_hash);
    // The branches whose right side is unfinished, each with its bit and its left child.
    let mut open: Vec<(u16, Hash)> = Vec::new();
    for (key, value_hash) in leaves {
        let bit = critical_bit(previous, key).filter(|_| previous < key)?;
        while let Some((deeper, left)) = open.pop_if(|(other, _)| *other > bit) {
            right = branch(deeper, &left, &right);
        }
        open.push((bit, right));
        (previous, right) = (key, leaf(key, &value_hash));
    }
    Some(open.iter().rev().fold(right, |right, (bit, left)| branch(*bit, left, &right)))
}
