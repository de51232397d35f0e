//! A hand-written header decoder. It is on the hot path, since most entries arrive more than once.
//! Postcard would read hashes byte by byte, and would have to re-encode the header to check that it
//! is canonical.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::{EntryError, FORMAT, Header, Link, MAX_PARENTS, MAX_SEQ};
use crate::hash::Hash;
use crate::hlc::Hlc;

impl Header {
    /// Decodes a canonical postcard header from the start of `bytes`. Returns it and the remaining
    /// bytes.
    pub(super) fn read(bytes: &[u8]) -> Option<(Header, &[u8])> {
        let mut from = Reader(bytes);
        let format = from.array()?;
        let (store, author) = (Hash(from.array()?), NodeId(from.array()?));
        let (seq, prev) = (from.integer()?, Hash(from.array()?));
        let count = usize::try_from(from.integer()?).ok().filter(|count| *count <= MAX_PARENTS)?;
        let mut parents = Vec::with_capacity(count);
        for _ in 0..count {
            let author = NodeId(from.array()?);
            parents.push(Link { author, seq: from.integer()?, hash: Hash(from.array()?) });
        }
        let hlc = Hlc(from.integer()?);
        let body_bytes = u32::try_from(from.integer()?).ok()?;
        let body = Hash(from.array()?);
        let header = Header { format, store, author, seq, prev, parents, hlc, body_bytes, body };
        Some((header, from.0))
    }

    /// Checks that the header's fields are valid and within the limits.
    pub(super) fn check(&self) -> Result<(), EntryError> {
        if self.format != FORMAT {
            return Err(EntryError::UnknownFormat);
        }
        let ascending = self.parents.windows(2).all(|pair| pair[0].author < pair[1].author);
        let foreign = self.parents.iter().all(|parent| parent.author != self.author);
        let has_place = |seq: u64| (1..=MAX_SEQ).contains(&seq);
        let fine = has_place(self.seq)
            && (self.seq == 1) == (self.prev == Hash::ZERO)
            && self.parents.len() <= MAX_PARENTS
            && self.parents.iter().all(|parent| has_place(parent.seq))
            && ascending
            && foreign;
        if fine { Ok(()) } else { Err(EntryError::Malformed) }
    }
}

/// A reader over the remaining input.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    /// Reads a varint (seven bits per byte, least significant first), which must be in its shortest
    /// form.
    pub(super) fn integer(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.array()?;
            let bits = u64::from(byte & 0x7f);
            value |= bits << shift;
            if byte & 0x80 == 0 {
                let shortest = byte != 0 || shift == 0;
                return (shortest && value >> shift == bits).then_some(value);
            }
        }
        None
    }

    /// Reads a zigzag-encoded signed varint.
    pub(super) fn signed(&mut self) -> Option<i64> {
        let value = self.integer()?;
        Some((value >> 1 ^ (value & 1).wrapping_neg()) as i64)
    }

    /// Reads a length-prefixed byte string.
    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = usize::try_from(self.integer()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes a header with postcard, accepting only its canonical encoding.
    fn by_postcard(bytes: &[u8]) -> Option<(Header, &[u8])> {
        let (header, rest) = postcard::take_from_bytes::<Header>(bytes).ok()?;
        let written = postcard::to_vec(&header).ok()?;
        let fits = header.parents.len() <= MAX_PARENTS;
        (fits && bytes.strip_prefix(&written[..]) == Some(rest)).then_some((header, rest))
    }

    fn integers() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64u32).prop_map(|(value, shift)| value >> shift)
    }

    proptest! {
        #[test]
        fn a_header_is_read_as_postcard_reads_it(
            (seq, hlc, body_bytes) in (integers(), integers(), any::<u32>()),
            places in proptest::collection::vec(integers(), 0..=MAX_PARENTS + 1),
            (at, byte) in (any::<prop::sample::Index>(), any::<u8>()),
        ) {
            let link = |seq| Link { author: NodeId([3; 32]), seq, hash: Hash([4; 32]) };
            let header = Header {
                format: FORMAT,
                store: Hash([1; 32]),
                author: NodeId([2; 32]),
                seq,
                prev: Hash([5; 32]),
                parents: places.into_iter().map(link).collect(),
                hlc: Hlc(hlc),
                body_bytes,
                body: Hash([6; 32]),
            };
            let mut bytes = postcard::to_vec(&header).unwrap();
            bytes.extend_from_slice(b"rest");
            prop_assert_eq!(Header::read(&bytes), by_postcard(&bytes));
            // Corrupt one byte. A varint byte can change the lengths, while most other bytes belong
            // to hashes.
            let at = at.index(bytes.len());
            bytes[at] = byte;
            prop_assert_eq!(Header::read(&bytes), by_postcard(&bytes));
            bytes.truncate(at);
            prop_assert_eq!(Header::read(&bytes), by_postcard(&bytes));
        }

        #[test]
        fn an_integer_is_read_as_postcard_reads_it(bytes in proptest::collection::vec(
            prop_oneof![Just(0u8), Just(0x80u8), Just(0xffu8), Just(1u8), Just(2u8), Just(0x7fu8), any::<u8>()],
            0..12,
        )) {
            let canonical = postcard::take_from_bytes::<u64>(&bytes).ok().filter(|(value, rest)| {
                let written = postcard::to_vec(value).unwrap();
                bytes.strip_prefix(&written[..]) == Some(*rest)
            });
            let mut reader = Reader(&bytes);
            let read = reader.integer().map(|value| (value, reader.0));
            prop_assert_eq!(read, canonical);
        }
    }
}
