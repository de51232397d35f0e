//! An entry: one signed change at one position of an author's chain.
//!
//! ```text
//! header    format  store  author  seq  prev  parents  hlc  body length  body hash
//! signature Ed25519 over the header
//! body      the operations, which apply together or not at all
//! ```
//!
//! `hash = BLAKE3(header, signature)`. The header commits to the body, so the hash covers the whole
//! entry, including the signature. One verified tip therefore authenticates the entire hash-linked
//! chain before it. Because the header holds the body's hash, a chain can be checked, and a fork
//! proven, from headers alone.
//!
//! The encoding is postcard's, determined by the order of the fields. It is canonical: only the
//! shortest form of each integer is accepted, so an entry has exactly one encoding.
//!
//! `seq` runs from 1 to at most [`MAX_SEQ`]. `prev` is the hash of the entry at `seq - 1`, or zero
//! for the first entry. `parents` cites the entries of *other* authors that this entry has seen and
//! replaces (the heads of the keys that it writes). Only each author's latest such entry is cited.
//! Earlier ones are implied, as are the author's own entries.

mod header;
mod limits;
mod ops;

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::{Claim, Identity, Signature, Verify};
use crate::keys::KeyChain;

pub use limits::{
    MAX_BODY_BYTES, MAX_EARLIER, MAX_ENTRY_BYTES, MAX_HANDOUTS, MAX_HEADER_BYTES, MAX_KEY_BYTES,
    MAX_OPS, MAX_PARENTS, MAX_SEQ, MAX_WRAPS, NONCE_BYTES, SIGNED_EVERY, WRAP_BYTES,
};

/// The format tag that starts an entry's header. It also separates entry signatures from all other
/// signatures.
pub const FORMAT: [u8; 4] = *b"QE01";
/// A reference to an entry: its author, sequence number and hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    /// The entry's author.
    pub author: NodeId,
    /// The entry's sequence number, starting at 1.
    pub seq: u64,
    /// The entry's hash.
    pub hash: Hash,
}

/// The signed part of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Header {
    /// The format tag, always [`FORMAT`].
    pub format: [u8; 4],
    /// The ID of the store that the entry belongs to.
    pub store: Hash,
    /// The node that wrote the entry.
    pub author: NodeId,
    /// The entry's sequence number in its author's chain, starting at 1.
    pub seq: u64,
    /// The hash of the author's previous entry, or zero for the first.
    pub prev: Hash,
    /// The entries of other authors that this entry has seen and replaces: one per author, in
    /// ascending order of authors.
    pub parents: Vec<Link>,
    /// The entry's timestamp, from the author's hybrid logical clock.
    pub hlc: Hlc,
    /// The body's length, in bytes.
    pub body_bytes: u32,
    /// The body's BLAKE3 hash.
    pub body: Hash,
}

/// One operation of an entry. An entry's operations are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op<'a> {
    /// Sets the register at `key`.
    Put {
        /// The key.
        key: &'a [u8],
        /// The new value.
        value: &'a [u8],
    },
    /// Deletes the value at `key`.
    Delete {
        /// The key.
        key: &'a [u8],
    },
    /// Adds to the counter at `key`.
    Add {
        /// The key.
        key: &'a [u8],
        /// The amount to add.
        delta: i64,
        /// The sum of this author's additions since the counter was last deleted, including this
        /// one. The author's latest addition thus supersedes its earlier ones.
        total: i64,
    },
    /// Adds `member` to the set at `key`.
    SetAdd {
        /// The set's key.
        key: &'a [u8],
        /// The member.
        member: &'a [u8],
    },
    /// Removes `member` from the set at `key`. Cancels only the additions that the author has seen.
    SetRemove {
        /// The set's key.
        key: &'a [u8],
        /// The member.
        member: &'a [u8],
    },
    /// Admits `node` to the mesh.
    Invite {
        /// The invited node.
        node: NodeId,
    },
    /// Removes `node` from the mesh. Its entries above `height` have no effect.
    Remove {
        /// The removed node.
        node: NodeId,
        /// The last valid sequence number of its chain.
        height: u64,
        /// The hash of the entry at `height`, or zero if `height` is zero.
        hash: Hash,
    },
    /// Admits `node` as a mirror, which may store and serve entries but not write any.
    Mirror {
        /// The mirror.
        node: NodeId,
    },
    /// Distributes the key of an encrypted store's epoch. See [`crate::seal`].
    Keys {
        /// The epoch's ID, which is the hash of its key.
        epoch: Hash,
        /// `Some` if this operation starts the epoch, so that later writes use its key. The value
        /// is the read policy for new members.
        begins: Option<Newcomers>,
        /// Pairs of a member's ID and the key wrapped for that member.
        members: &'a [u8],
        /// Pairs of an earlier epoch's ID and its key, wrapped with this epoch's key.
        earlier: &'a [u8],
    },
    /// Encrypted operations, which only members can read. They are encoded, padded and then
    /// encrypted. An entry has at most one of these.
    Sealed {
        /// The epoch whose key encrypts the operations.
        epoch: Hash,
        /// The cipher's nonce.
        nonce: [u8; NONCE_BYTES],
        /// The ciphertext of the operations.
        text: &'a [u8],
    },
    /// Gives a node a new key. If the author is the replaced key, this entry ends its chain.
    /// Otherwise the author approves the new key. See [`crate::membership`].
    NewKey {
        /// The key that is replaced.
        replaces: NodeId,
        /// The node's encoded [`KeyChain`], which ends with the new key.
        chain: &'a [u8],
    },
    /// Revokes a key. Its entries above `height` have no effect.
    Revoke {
        /// The revoked key.
        key: NodeId,
        /// The last valid sequence number of its chain.
        height: u64,
    },
}

/// The policy for what a new member of an encrypted store may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Newcomers {
    /// A new member can read the entire history.
    ReadAll,
    /// A new member can read only the entries written after its invitation.
    ReadFromNow,
}

impl Op<'_> {
    /// Returns whether the operation stays in plaintext even in an encrypted store. All nodes must
    /// be able to read membership changes and key distributions.
    #[must_use]
    pub fn is_public(&self) -> bool {
        match self {
            Op::Invite { .. }
            | Op::Remove { .. }
            | Op::Mirror { .. }
            | Op::Keys { .. }
            | Op::Sealed { .. }
            | Op::NewKey { .. }
            | Op::Revoke { .. } => true,
            Op::Put { .. }
            | Op::Delete { .. }
            | Op::Add { .. }
            | Op::SetAdd { .. }
            | Op::SetRemove { .. } => false,
        }
    }
}

/// An entry that has passed structural validation: limits, canonical encoding and body hash. Its
/// chain checks the signature, since a hash link from an authentic successor authenticates it as
/// well.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    bytes: Bytes,
    header: Header,
    header_bytes: u32,
    hash: Hash,
}

impl Entry {
    /// Encodes and signs an entry. Cites only the latest of each author's `parents`, and at most
    /// [`MAX_PARENTS`].
    ///
    /// # Errors
    ///
    /// If the operations exceed a limit.
    pub fn sign(identity: &Identity, draft: Draft<'_>) -> Result<Entry, EntryError> {
        let Draft { store, seq, prev, mut parents, hlc, ops } = draft;
        check_ops(ops)?;
        let body = ops::write(ops);
        if body.len() > MAX_BODY_BYTES {
            return Err(EntryError::BodyTooLong);
        }
        parents.sort_unstable_by(|a, b| (a.author, b.seq).cmp(&(b.author, a.seq)));
        parents.dedup_by_key(|parent| parent.author);
        parents.truncate(MAX_PARENTS);
        let header = Header {
            format: FORMAT,
            store,
            author: identity.id(),
            seq,
            prev,
            parents,
            hlc,
            body_bytes: body.len() as u32,
            body: Hash::of(&body),
        };
        let mut bytes = postcard::to_vec(&header).map_err(|_| EntryError::Malformed)?;
        let header_bytes = bytes.len() as u32;
        let signature = identity.sign(&bytes);
        bytes.extend_from_slice(&signature.to_bytes());
        let hash = Hash::of(&bytes);
        bytes.extend_from_slice(&body);
        Ok(Entry { bytes: bytes.into(), header, header_bytes, hash })
    }

    /// Decodes an entry and validates its structure.
    ///
    /// # Errors
    ///
    /// If the bytes are not the canonical encoding of an entry within the limits.
    pub fn decode(bytes: Bytes) -> Result<Entry, EntryError> {
        if bytes.len() > MAX_ENTRY_BYTES {
            return Err(EntryError::TooLong);
        }
        let (header, rest) = Header::read(&bytes).ok_or(EntryError::Malformed)?;
        header.check()?;
        let header_bytes = bytes.len() - rest.len();
        let body = rest.get(Signature::BYTES..).ok_or(EntryError::Malformed)?;
        if body.len() != header.body_bytes as usize || Hash::of(body) != header.body {
            return Err(EntryError::WrongBody);
        }
        check_ops(&ops::read(body).ok_or(EntryError::Malformed)?)?;
        let hash = Hash::of(&bytes[..header_bytes + Signature::BYTES]);
        Ok(Entry { header_bytes: header_bytes as u32, header, hash, bytes })
    }

    /// Rebuilds a previously validated entry with the known `hash`, without validating it again.
    /// The bytes must come from a source that detects corruption, such as a log with checksums.
    /// Returns `None` if they cannot be parsed.
    #[must_use]
    pub fn recalled(bytes: Bytes, hash: Hash) -> Option<Entry> {
        let (header, rest) = Header::read(&bytes)?;
        let header_bytes = (bytes.len() - rest.len()) as u32;
        let is_whole = rest.len() == Signature::BYTES + header.body_bytes as usize;
        is_whole.then_some(Entry { bytes, header, header_bytes, hash })
    }

    /// Returns whether `bytes` is a duplicate of a stored entry, at a third of the cost of decoding
    /// it. Most entries arrive once from each of several peers. `stored` returns the stored hash for
    /// an author and sequence number. Only the header and signature are hashed, which identifies
    /// the entry. The body is not checked.
    #[must_use]
    pub fn is_held(bytes: &[u8], stored: impl FnOnce(&NodeId, u64) -> Option<Hash>) -> bool {
        let Some((header, rest)) = Header::read(bytes) else { return false };
        let head = bytes.get(..bytes.len() - rest.len() + Signature::BYTES);
        let stored = stored(&header.author, header.seq);
        stored.is_some() && stored == head.map(Hash::of)
    }

    /// Returns the entry's header, which is the signed part.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the entry's hash, which covers the header and its signature.
    #[must_use]
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// Returns the encoded entry.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns a reference to this entry: its author, sequence number and hash.
    #[must_use]
    pub fn link(&self) -> Link {
        Link { author: self.header.author, seq: self.header.seq, hash: self.hash }
    }

    /// Returns the encoded header and signature, which is all that a fork proof needs of an entry.
    #[must_use]
    pub fn head(&self) -> Bytes {
        self.bytes.slice(..self.header_bytes as usize + Signature::BYTES)
    }

    /// Decodes the entry's operations.
    #[must_use]
    pub fn ops(&self) -> Vec<Op<'_>> {
        let body = &self.bytes[self.header_bytes as usize + Signature::BYTES..];
        // This cannot fail, because the body was validated when the entry was created.
        ops::read(body).unwrap_or_default()
    }

    /// Returns the entry's signature claim, for verification.
    ///
    /// # Panics
    ///
    /// Never, because every signed or decoded entry has a signature.
    #[must_use]
    pub fn claim(&self) -> Claim<'_> {
        let (message, rest) = self.bytes.split_at(self.header_bytes as usize);
        claim(&self.header.author, message, rest)
    }

    /// Returns whether the author's signature on this entry is valid.
    #[must_use]
    pub fn is_signed(&self, verify: Verify) -> bool {
        verify(&[self.claim()])
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}#{} {:?}", self.header.author, self.header.seq, self.hash)
    }
}

/// The inputs for creating an entry.
#[derive(Clone, Debug)]
pub struct Draft<'a> {
    /// The ID of the store that the entry belongs to.
    pub store: Hash,
    /// The entry's sequence number in its author's chain.
    pub seq: u64,
    /// The hash of the author's previous entry.
    pub prev: Hash,
    /// The entries of other authors that the entry replaces.
    pub parents: Vec<Link>,
    /// The entry's timestamp.
    pub hlc: Hlc,
    /// The entry's operations.
    pub ops: &'a [Op<'a>],
}

/// A header with its signature, without its body: enough to check a chain or to prove a fork.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedHeader {
    /// The signed part.
    pub header: Header,
    /// The hash of the entry.
    pub hash: Hash,
    bytes: Bytes,
}

impl SignedHeader {
    /// Decodes the output of [`Entry::head`].
    ///
    /// # Errors
    ///
    /// If the bytes are not the canonical encoding of a signed header within the limits.
    pub fn decode(bytes: Bytes) -> Result<SignedHeader, EntryError> {
        if bytes.len() > MAX_HEADER_BYTES + Signature::BYTES {
            return Err(EntryError::TooLong);
        }
        let (header, rest) = Header::read(&bytes).ok_or(EntryError::Malformed)?;
        if rest.len() != Signature::BYTES {
            return Err(EntryError::Malformed);
        }
        header.check()?;
        Ok(SignedHeader { header, hash: Hash::of(&bytes), bytes })
    }

    /// Returns whether the author's signature on this header is valid.
    #[must_use]
    pub fn is_signed(&self, verify: Verify) -> bool {
        let (message, rest) = self.bytes.split_at(self.bytes.len() - Signature::BYTES);
        verify(&[claim(&self.header.author, message, rest)])
    }
}

/// The reason why an entry cannot be decoded or created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum EntryError {
    /// The bytes are not the canonical encoding of an entry.
    #[error("not a well-formed entry")]
    Malformed,
    /// The format tag is not [`FORMAT`]. The bytes are from a newer version, or are not an entry.
    #[error("an entry of an unknown format")]
    UnknownFormat,
    /// The entry is longer than [`MAX_ENTRY_BYTES`].
    #[error("an entry longer than {MAX_ENTRY_BYTES} bytes")]
    TooLong,
    /// The body does not match the length or hash in the header.
    #[error("an entry whose body does not match its signed header")]
    WrongBody,
    /// The operations take more than [`MAX_BODY_BYTES`].
    #[error("a write is limited to {MAX_BODY_BYTES} bytes: split it")]
    BodyTooLong,
    /// There are no operations, or more than [`MAX_OPS`].
    #[error("a write must have 1 to {MAX_OPS} operations: split it")]
    OpCount,
    /// A key or a member is empty or longer than [`MAX_KEY_BYTES`].
    #[error("a key must have 1 to {MAX_KEY_BYTES} bytes")]
    KeyLength,
}

/// Builds the claim that `author` signed `message`, with the signature at the start of `rest`.
fn claim<'a>(author: &'a NodeId, message: &'a [u8], rest: &[u8]) -> Claim<'a> {
    let signature =
        rest.first_chunk::<{ Signature::BYTES }>().expect("a signature follows the header");
    Claim { author, message, signature: Signature::from_bytes(signature) }
}

/// Checks that the operations are within the limits.
pub(crate) fn check_ops(ops: &[Op<'_>]) -> Result<(), EntryError> {
    if ops.is_empty() || ops.len() > MAX_OPS {
        return Err(EntryError::OpCount);
    }
    let fits = |key: &[u8]| (1..=MAX_KEY_BYTES).contains(&key.len());
    let fine = ops.iter().all(|op| match op {
        Op::Put { key, .. } | Op::Delete { key } | Op::Add { key, .. } => fits(key),
        Op::SetAdd { key, member } | Op::SetRemove { key, member } => fits(key) && fits(member),
        _ => true,
    });
    let within = ops.iter().all(|op| match op {
        Op::Remove { height, .. } | Op::Revoke { height, .. } => *height <= MAX_SEQ,
        Op::Keys { members, earlier, .. } => {
            members.len().is_multiple_of(WRAP_BYTES)
                && earlier.len().is_multiple_of(WRAP_BYTES)
                && members.len() <= MAX_WRAPS * WRAP_BYTES
                && earlier.len() <= MAX_EARLIER * WRAP_BYTES
        }
        _ => true,
    });
    let count = |is: fn(&Op<'_>) -> bool| ops.iter().filter(|op| is(op)).count();
    let within = within
        && count(|op| matches!(op, Op::Sealed { .. })) <= 1
        && count(|op| matches!(op, Op::Keys { .. })) <= MAX_HANDOUTS
        && count(|op| matches!(op, Op::NewKey { .. })) <= 1
        && ops.iter().all(|op| match op {
            Op::NewKey { chain, .. } => KeyChain::decode(chain).is_some(),
            _ => true,
        });
    match (fine, within) {
        (true, true) => Ok(()),
        (false, _) => Err(EntryError::KeyLength),
        (true, false) => Err(EntryError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::verify;
    use proptest::prelude::*;

    fn entry() -> Entry {
        let ops = [
            Op::Put { key: b"colour", value: b"green" },
            Op::Add { key: b"visits", delta: -2, total: 40 },
            Op::SetAdd { key: b"tags", member: b"new" },
        ];
        let parent = Link { author: NodeId([9; 32]), seq: 300, hash: Hash([8; 32]) };
        let draft = Draft {
            store: Hash([1; 32]),
            seq: 2,
            prev: Hash([2; 32]),
            parents: alloc::vec![parent],
            hlc: Hlc(77 << 16),
            ops: &ops,
        };
        Entry::sign(&Identity::from_seed([3; 32]), draft).unwrap()
    }

    #[test]
    fn a_signed_entry_round_trips() {
        let written = entry();
        let read = Entry::decode(written.bytes().clone()).unwrap();
        assert_eq!(read, written);
        assert!(read.is_signed(verify));
        assert_eq!(read.ops().len(), 3);
        let head = SignedHeader::decode(read.head()).unwrap();
        assert!(head.is_signed(verify));
        assert_eq!(head.hash, read.hash());
    }

    #[test]
    fn the_encoding_is_fixed() {
        // A change to this snapshot is a format change, which invalidates every existing signature
        // and hash.
        let hash = alloc::format!("{} {} bytes", entry().hash(), entry().bytes().len());
        insta::assert_snapshot!(hash);
    }

    #[test]
    fn a_sequence_number_out_of_range_is_refused() {
        let decode = |seq: u64, cited: u64| {
            let parent = Link { author: NodeId([9; 32]), seq: cited, hash: Hash([8; 32]) };
            let (store, prev, hlc) = (Hash::ZERO, Hash([2; 32]), Hlc(1));
            let (parents, ops) = (alloc::vec![parent], [Op::Delete { key: b"k" }]);
            let draft = Draft { store, seq, prev, parents, hlc, ops: &ops };
            Entry::decode(Entry::sign(&Identity::from_seed([3; 32]), draft)?.bytes().clone())
        };
        assert!(decode(MAX_SEQ, MAX_SEQ).is_ok());
        assert_eq!(decode(MAX_SEQ + 1, 1), Err(EntryError::Malformed));
        assert_eq!(decode(2, u64::MAX), Err(EntryError::Malformed));
        assert_eq!(decode(2, 0), Err(EntryError::Malformed));
    }

    #[test]
    fn parents_exclude_the_author_and_only_the_first_entry_has_no_prev() {
        let me = Identity::from_seed([3; 32]);
        let decode = |seq, prev, cited: &[NodeId]| {
            let link = |author: &NodeId| Link { author: *author, seq: 1, hash: Hash([8; 32]) };
            let (parents, ops) = (cited.iter().map(link).collect(), [Op::Delete { key: b"k" }]);
            let draft = Draft { store: Hash::ZERO, seq, prev, parents, hlc: Hlc(1), ops: &ops };
            Entry::decode(Entry::sign(&me, draft)?.bytes().clone()).map(drop)
        };
        let (some, a, b) = (Hash([2; 32]), NodeId([4; 32]), NodeId([5; 32]));
        assert_eq!(decode(2, some, &[a, b]), Ok(()));
        assert_eq!(decode(1, Hash::ZERO, &[]), Ok(()));
        for (seq, prev, cited) in [(2, some, &[me.id()][..]), (1, some, &[]), (2, Hash::ZERO, &[])]
        {
            assert_eq!(decode(seq, prev, cited), Err(EntryError::Malformed), "{seq} {cited:?}");
        }
    }

    #[test]
    fn a_non_canonical_integer_is_refused() {
        let bytes = entry().bytes().to_vec();
        let at = 4 + 32 + 32; // the sequence number, 2
        let mut long = bytes.clone();
        long.splice(at..=at, [0x82, 0x00]);
        assert_eq!(Entry::decode(long.into()), Err(EntryError::Malformed));
        assert!(Entry::decode(bytes.into()).is_ok());
    }

    #[test]
    fn limits_hold_when_writing() {
        let identity = Identity::from_seed([3; 32]);
        let sign = |ops: &[Op<'_>]| {
            let (prev, hlc, parents) = (Hash::ZERO, Hlc(1), Vec::new());
            Entry::sign(&identity, Draft { store: Hash::ZERO, seq: 1, prev, parents, hlc, ops })
        };
        let big = alloc::vec![0; MAX_BODY_BYTES];
        assert_eq!(sign(&[]), Err(EntryError::OpCount));
        assert_eq!(sign(&[Op::Delete { key: b"" }]), Err(EntryError::KeyLength));
        assert_eq!(sign(&[Op::Put { key: b"k", value: &big }]), Err(EntryError::BodyTooLong));
        let fits = &big[..MAX_BODY_BYTES - 16];
        let entry = sign(&[Op::Put { key: b"k", value: fits }]).unwrap();
        assert!(Entry::decode(entry.bytes().clone()).is_ok());
    }

    proptest! {
        #[test]
        fn a_truncated_entry_is_an_error(cut in 0usize..400) {
            let bytes = entry().bytes().clone();
            prop_assume!(cut < bytes.len());
            prop_assert!(Entry::decode(bytes.slice(..cut)).is_err());
        }

        #[test]
        fn a_flipped_bit_is_an_error_or_a_bad_signature(bit in 0usize..4000) {
            let mut bytes = entry().bytes().to_vec();
            prop_assume!(bit / 8 < bytes.len());
            bytes[bit / 8] ^= 1 << (bit % 8);
            let accepted = Entry::decode(bytes.into()).is_ok_and(|entry| entry.is_signed(verify));
            prop_assert!(!accepted);
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            let _ = SignedHeader::decode(bytes.clone().into());
            prop_assert!(Entry::decode(bytes.into()).is_err());
        }
    }
}
