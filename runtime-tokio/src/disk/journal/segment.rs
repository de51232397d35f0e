//! The on-disk format of a journal segment: its header, its records, and their validation.

use bytes::Bytes;

/// Length of a segment's header, in bytes.
pub const HEADER_BYTES: usize = 32;

/// Signature at the start of every segment. The last byte is the format version.
const MAGIC: [u8; 8] = *b"quorJRN\x01";

/// Length of a record's header, which has the fields checksum, length, position and durable.
pub(super) const RECORD_HEADER_BYTES: usize = 24;

/// Alignment of records, in bytes.
const ALIGN: usize = 8;

/// No group has this many records. Without this bound, a search through incompressible data would take
/// some of it for long records, and spend minutes on their checksums.
const MAX_GROUP_RECORDS: u64 = 1 << 32;

/// The valid prefix of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValidPrefix {
    /// Offset of the first byte after the valid prefix, or 0 if the header is invalid.
    pub(super) offset: usize,
    /// Position of the record that is expected at `offset`.
    pub(super) next: u64,
    /// Offset of the last group in the valid prefix. It is 0 for the first group, which includes
    /// the header.
    pub(super) group: usize,
}

/// A decoded record of a segment.
struct Record<'a> {
    position: u64,
    durable: u64,
    bytes: &'a [u8],
    /// Length on disk, including the header and padding.
    length: usize,
}

/// Returns the header of the segment whose first record has the position `first`.
pub(super) fn header(first: u64) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8..16].copy_from_slice(&first.to_le_bytes());
    let sum = crc32fast::hash(&header[..16]);
    header[16..20].copy_from_slice(&sum.to_le_bytes());
    header
}

/// Encodes a record and appends it to `out`.
pub(super) fn encode_record(position: u64, durable: u64, bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(&position.to_le_bytes());
    out.extend_from_slice(&durable.to_le_bytes());
    out.extend_from_slice(bytes);
    let sum = crc32fast::hash(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&sum.to_le_bytes());
    out.resize(start + (out.len() - start).next_multiple_of(ALIGN), 0);
}

/// Decodes the record at the start of `bytes`, if it is valid.
fn decode_record(bytes: &[u8]) -> Option<Record<'_>> {
    let number = |at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let (sum_and_length, position, durable) = (number(0)?, number(8)?, number(16)?);
    let end = RECORD_HEADER_BYTES.checked_add((sum_and_length >> 32) as usize)?;
    // Do the cheap checks first, because recovery calls this at every offset.
    let length = end.next_multiple_of(ALIGN);
    if position.checked_sub(durable)? >= MAX_GROUP_RECORDS || length > bytes.len() {
        return None;
    }
    let sound = crc32fast::hash(&bytes[4..end]) == sum_and_length as u32;
    let bytes = &bytes[RECORD_HEADER_BYTES..end];
    sound.then_some(Record { position, durable, bytes, length })
}

/// Returns the length on disk that a record's `header` claims.
pub(super) fn stored_length(header: &[u8]) -> u64 {
    let length = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    (RECORD_HEADER_BYTES as u64 + u64::from(length)).next_multiple_of(ALIGN as u64)
}

/// Returns whether `bytes` start with an intact record that has this position.
pub(super) fn is_record(bytes: &[u8], position: u64) -> bool {
    decode_record(bytes).is_some_and(|record| record.position == position)
}

/// Finds the valid prefix of the segment whose first record has the position `first`.
pub(super) fn check(bytes: &[u8], first: u64) -> ValidPrefix {
    let mut found = ValidPrefix { offset: 0, next: first, group: 0 };
    if bytes.get(..HEADER_BYTES) != Some(&header(first)) {
        return found;
    }
    found.offset = HEADER_BYTES;
    while let Some(record) = bytes.get(found.offset..).and_then(decode_record)
        && record.position == found.next
    {
        if record.durable == record.position && found.offset > HEADER_BYTES {
            found.group = found.offset;
        }
        found.offset += record.length;
        found.next += 1;
    }
    found
}

/// Returns the records of a segment up to the first invalid one.
pub(super) fn records(bytes: Bytes, first: u64) -> Vec<(u64, Bytes)> {
    let end = check(&bytes, first).offset;
    let (mut offset, mut records) = (HEADER_BYTES.min(end), Vec::new());
    while let Some(record) = decode_record(&bytes[offset..end]) {
        records.push((record.position, bytes.slice_ref(record.bytes)));
        offset += record.length;
    }
    records
}

/// Returns whether `bytes` contains a valid record that was written after the record at `position`
/// became durable. `bytes` must start at an aligned offset.
pub(super) fn shows_durable(bytes: &[u8], position: u64) -> bool {
    let mut at = 0;
    while at < bytes.len() {
        at += match decode_record(&bytes[at..]) {
            Some(record) if record.durable > position => return true,
            Some(record) => record.length,
            None => ALIGN,
        };
    }
    false
}

/// Returns whether `bytes` is all zeros, which means that no record was written there.
pub(super) fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_passes_over_intact_records_and_implausible_headers() {
        let record = |position, durable, bytes: &[u8]| {
            let mut out = Vec::new();
            encode_record(position, durable, bytes, &mut out);
            out
        };
        let later = record(9, 9, b"later");
        assert!(shows_durable(&[&[0xff; 16], &later[..]].concat(), 5));
        assert!(!shows_durable(&record(1, 1, &later), 5), "a value is not a record");
        assert!(!shows_durable(&record(u64::MAX, 9, b""), 5));
    }
}
