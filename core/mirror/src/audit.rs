//! Audits: a mirror proves that it still stores the entries that its receipt covers.
//!
//! **A challenge** consists of a nonce and of chain positions sampled at random from those that a
//! receipt covers. For each position, the response contains the entry's signed header, one 1 KiB
//! chunk of its body chosen by the nonce, and the path from that chunk to the root of the BLAKE3
//! tree. The header commits to the root, and the auditor has the chain and knows the header's hash.
//! A mirror therefore cannot retain the headers and discard the bodies, and the auditor does not
//! need to read any body.
//!
//! If a mirror has lost a fraction *p* of the entries, one challenge of [`PLACES`] positions misses
//! the loss with probability (1 - p)^[`PLACES`]. For a loss of one tenth, that is 43 in 100 for one
//! challenge and 2 in 10,000 for ten.
//!
//! **Five outcomes** are distinguished, as by Storj's satellites, because each calls for a
//! different response: *passed*, *failed*, *offline* (not connected, so nothing is known about the
//! data), *contained* (connected but not responding) and *unknown* (the auditor does not have the
//! data to compare with). A mirror whose connection breaks before it responds is only ever
//! *contained*, because the network may be at fault. A mirror could avoid ever failing by ignoring
//! the challenges that it cannot answer, so the same challenge is repeated before any new one, and
//! after [`MAX_TRIES`] attempts the mirror has failed. The same applies to a mirror that reports an
//! entry as missing: it may have legitimately pruned the entry under a
//! [checkpoint](quorate_store::checkpoint) that the auditor has not received yet. Before each
//! attempt the auditor looks the positions up again, and omits those that it has pruned too.

use alloc::vec::Vec;

use blake3::Hasher;
use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_store::entry::{Entry, MAX_BODY_BYTES, SignedHeader};
use quorate_store::hash::Hash;
use quorate_store::identity::Signature;
use quorate_store::tree::{self, CHUNK_BYTES, left_bytes};
use serde::{Deserialize, Serialize};

/// Maximum number of chain positions in one challenge.
pub const PLACES: usize = 8;
/// Timeout for the response to a challenge, in milliseconds.
pub const ANSWER_MS: u64 = 30_000;
/// Number of unanswered attempts of one challenge after which a connected mirror fails the audit.
pub const MAX_TRIES: u32 = 3;

/// The position of an entry in an author's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EntryPosition {
    /// The chain's author.
    pub author: NodeId,
    /// The entry's sequence number, starting at 1.
    pub seq: u64,
}

/// The outcome of an audit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Verdict {
    /// The mirror proved that it stores every challenged entry.
    Passed,
    /// The mirror sent an invalid proof, or sent no complete proof in [`MAX_TRIES`] attempts.
    Failed,
    /// The mirror was not connected.
    Offline,
    /// The mirror did not respond in time or reported missing entries. The same challenge will be
    /// repeated.
    Contained,
    /// The auditor had no entries to compare with, or the mirror's receipt no longer applies.
    Unknown,
}

/// A proof that a mirror stores an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proof {
    /// The entry's header and signature.
    pub head: Bytes,
    /// The challenged chunk of the entry's body.
    pub chunk: Bytes,
    /// The Merkle path: the sibling hashes from the chunk up to the root.
    pub path: Vec<Hash>,
}

impl Proof {
    /// Builds the proof of `entry` for a challenge with `nonce`.
    #[must_use]
    pub fn of(entry: &Entry, nonce: u64) -> Proof {
        let head = entry.head();
        let body = &entry.bytes()[head.len()..];
        let (mut from, mut to) = (0, body.len());
        let wanted = chunk_of(nonce, &entry.hash(), body.len()) * CHUNK_BYTES;
        let mut path = Vec::new();
        while to - from > CHUNK_BYTES {
            let middle = from + left_bytes(to - from);
            if wanted < middle {
                path.push(tree::above(&body[middle..to], middle as u64));
                to = middle;
            } else {
                path.push(tree::above(&body[from..middle], from as u64));
                from = middle;
            }
        }
        path.reverse();
        Proof { head, chunk: entry.bytes().slice_ref(&body[from..to]), path }
    }

    /// Returns whether this is a valid proof of the entry with this hash, for a challenge with
    /// `nonce`.
    #[must_use]
    pub fn shows(&self, hash: &Hash, nonce: u64) -> bool {
        let Ok(signed) = SignedHeader::decode(self.head.clone()) else { return false };
        let length = signed.header.body_bytes as usize;
        if signed.hash != *hash || length > MAX_BODY_BYTES {
            return false;
        }
        let wanted = chunk_of(nonce, &signed.hash, length) * CHUNK_BYTES;
        self.root(wanted, length) == Some(signed.header.body)
    }

    /// Computes the Merkle root from the chunk at offset `wanted` and the path, for a body of
    /// `length` bytes.
    fn root(&self, wanted: usize, length: usize) -> Option<Hash> {
        // Find the direction taken at each level, from the root down.
        let (mut from, mut to, mut lefts) = (0, length, Vec::new());
        while to - from > CHUNK_BYTES {
            let middle = from + left_bytes(to - from);
            lefts.push(wanted < middle);
            if wanted < middle { to = middle } else { from = middle }
        }
        if self.chunk.len() != to - from || self.path.len() != lefts.len() {
            return None;
        }
        if self.path.is_empty() {
            return Some(Hash::of(&self.chunk));
        }
        let mut node = tree::above(&self.chunk, from as u64);
        // The last step produces the root, which is hashed differently.
        let mut steps = lefts.iter().rev().zip(&self.path).peekable();
        while let Some((left, sibling)) = steps.next() {
            let (one, other) = if *left { (&node, sibling) } else { (sibling, &node) };
            node = tree::join(one, other, steps.peek().is_none());
        }
        Some(node)
    }

    /// Approximate maximum size of a proof, in bytes.
    pub const MAX_BYTES: usize =
        quorate_store::entry::MAX_HEADER_BYTES + Signature::BYTES + CHUNK_BYTES + 16 * 32;
}

/// Returns the index of the body chunk to prove. It is derived from the nonce, so the mirror cannot
/// choose it.
fn chunk_of(nonce: u64, entry: &Hash, length: usize) -> usize {
    let mut hasher = Hasher::new_derive_key("quorate 2026 audit chunk");
    hasher.update(&nonce.to_le_bytes()).update(&entry.0);
    let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
    u32::from_le_bytes([a, b, c, d]) as usize % length.div_ceil(CHUNK_BYTES).max(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_store::entry::{Draft, Op};
    use quorate_store::hlc::Hlc;
    use quorate_store::identity::Identity;

    fn entry(value_bytes: usize) -> Entry {
        let value = alloc::vec![7; value_bytes];
        let ops = [Op::Put { key: b"key", value: &value }];
        let (store, hlc) = (Hash::of(b"store"), Hlc::default());
        let draft = Draft { store, seq: 1, prev: Hash::ZERO, parents: Vec::new(), hlc, ops: &ops };
        Entry::sign(&Identity::from_seed([1; 32]), draft).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_chunk_leads_to_the_root_and_nothing_else_does(
            bytes in prop_oneof![0usize..5_000, 250_000usize..262_000],
            nonce: u64,
            flip: prop::sample::Index,
        ) {
            let entry = entry(bytes);
            let proof = Proof::of(&entry, nonce);
            prop_assert!(proof.shows(&entry.hash(), nonce));
            prop_assert!(!proof.shows(&Hash::of(b"another"), nonce));
            let mut chunk = proof.chunk.to_vec();
            let at = flip.index(chunk.len());
            chunk[at] ^= 1;
            let other = Proof { chunk: chunk.into(), ..proof.clone() };
            prop_assert!(!other.shows(&entry.hash(), nonce));
            if !proof.path.is_empty() {
                let mut path = proof.path.clone();
                path[0].0[0] ^= 1;
                let (other, none) = (Proof { path, ..proof.clone() }, Vec::new());
                prop_assert!(!other.shows(&entry.hash(), nonce));
                let without = Proof { path: none, ..proof };
                prop_assert!(!without.shows(&entry.hash(), nonce));
            }
        }
    }
}
