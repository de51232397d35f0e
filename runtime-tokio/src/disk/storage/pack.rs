//! LZ4 compression of large records, where it saves enough to reduce disk usage and write volume.
//!
//! ```text
//! 80 00 "lz4" | uncompressed length, little-endian u32 | an LZ4 block
//! ```
//!
//! Ordinary records never have this prefix: each starts with a varint, and `80 00` is a
//! non-canonical encoding. A record that does have it is always compressed, whatever the resulting
//! size, so that it reads back correctly. Records are compressed once, before the disk write, and
//! stay compressed in the WAL, in the database, and in memory between the two.

use bytes::Bytes;
use lz4_flex::block::{compress_into, decompress, get_maximum_output_size};

const MARK: &[u8] = b"\x80\0lz4";
const HEAD_BYTES: usize = MARK.len() + size_of::<u32>();

/// Minimum size of a record to compress, in bytes. A smaller one takes only part of a page anyway.
const MIN_COMPRESSED_BYTES: usize = 4096;

/// Returns the stored form of a record, which is compressed if `may` allows that and it is
/// worthwhile.
pub(super) fn pack(record: &Bytes, may: bool) -> Bytes {
    let must = record.starts_with(MARK);
    if (record.len() < MIN_COMPRESSED_BYTES || !may) && !must {
        return record.clone();
    }
    let Ok(length) = u32::try_from(record.len()) else { return record.clone() };
    let mut packed = vec![0; HEAD_BYTES + get_maximum_output_size(record.len())];
    packed[..MARK.len()].copy_from_slice(MARK);
    packed[MARK.len()..HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
    let Ok(bytes) = compress_into(record, &mut packed[HEAD_BYTES..]) else { return record.clone() };
    // Encrypted or already compressed data gains little, and would cost a decompression on every
    // read.
    if !must && HEAD_BYTES + bytes > record.len() / 4 * 3 {
        return record.clone();
    }
    packed.truncate(HEAD_BYTES + bytes);
    packed.into_boxed_slice().into()
}

/// Returns whether a stored record is compressed.
pub(super) fn is_packed(stored: &[u8]) -> bool {
    stored.starts_with(MARK)
}

/// Returns the original record for its stored form, or `None` if that is invalid.
pub(super) fn unpack(stored: &[u8]) -> Option<Bytes> {
    let Some(packed) = stored.strip_prefix(MARK) else {
        return Some(Bytes::copy_from_slice(stored));
    };
    let (length, packed) = packed.split_first_chunk()?;
    decompress(packed, u32::from_le_bytes(*length) as usize).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_record_round_trips() {
        let long = b"{\"path\":\"/srv/data\"}".repeat(1_000);
        let step = |n: &u64| Some(n.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1));
        let numbers = std::iter::successors(Some(1_u64), step);
        let noise: Vec<u8> = numbers.take(9_000).map(|n| (n >> 56) as u8).collect();
        for (record, is_less) in [
            (&b""[..], false),
            (b"short", false),
            (&long, true),
            (&noise, false),
            (MARK, false),
            (&[MARK, &noise].concat(), false),
        ] {
            let stored = pack(&Bytes::copy_from_slice(record), true);
            assert_eq!(unpack(&stored).as_deref(), Some(record));
            assert_eq!(stored.len() < record.len() / 2, is_less);
            assert_eq!(is_packed(&stored), is_less || record.starts_with(MARK));
        }
        let stored = pack(&long.clone().into(), true);
        assert_eq!(unpack(&stored[..stored.len() / 2]), None);
        assert_eq!(pack(&long.clone().into(), false), long);
    }
}
