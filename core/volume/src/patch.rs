//! Blocks, their checksums, and the one format in which they are logged, sent and saved.

use alloc::vec::Vec;

use bytes::Bytes;

/// Size of a block, in bytes.
pub const BLOCK_BYTES: usize = 4_096;
/// Size of the device, in bytes. Block numbers have 32 bits, and ext4 stores no larger file.
pub const MAX_VOLUME_BYTES: u64 = (1 << 44) - (1 << 30);

pub(crate) static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
/// Size of a patch's number of blocks, in bytes.
pub(crate) const COUNT_BYTES: usize = 4;
/// Size of a block's number and checksum, in bytes.
pub(crate) const ENTRY_BYTES: usize = 12;

/// Returns the checksum of `data` at the block with this number. It is zero for zeros only, so that a
/// hole needs none.
///
/// Replicas skip the blocks whose checksums are equal. The hash is cryptographic, because the contents
/// may come from anyone who can upload a file.
#[must_use]
pub fn checksum(block: u32, data: &[u8]) -> u64 {
    assert_eq!(data.len(), BLOCK_BYTES, "a checksum covers one block");
    if data == ZEROS {
        return 0;
    }
    let mut key = [0; 32];
    key[..4].copy_from_slice(&block.to_le_bytes());
    let hash = blake3::keyed_hash(&key, data);
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")).max(1)
}

pub(crate) fn offset_of(block: u32) -> u64 {
    u64::from(block) * BLOCK_BYTES as u64
}

/// New contents for some blocks: their count, the number and checksum of each, and the data of those
/// that are not zeros.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Patch(Bytes);

impl Patch {
    /// Encodes blocks that are given by number, checksum and data.
    pub(crate) fn new<'a>(blocks: impl Iterator<Item = (u32, u64, &'a [u8])> + Clone) -> Patch {
        Patch(encode(blocks, &[]))
    }

    /// Returns the patch that `bytes` encode, unless they are malformed.
    #[must_use]
    pub fn decode(bytes: Bytes) -> Option<Patch> {
        let head = bytes.get(..head_bytes(&bytes)?)?;
        let is_in_range = entries(head).all(|(block, _)| offset_of(block) < MAX_VOLUME_BYTES);
        (is_in_range && bytes.len() == head.len() + data_bytes(head)).then_some(Patch(bytes))
    }

    /// Returns the encoding.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the encoding without the data.
    pub(crate) fn head(&self) -> &[u8] {
        &self.0[..head_bytes(&self.0).expect("a patch has a count")]
    }

    /// Returns the number, checksum and data of each block. Zeros have no data.
    pub fn blocks(&self) -> impl Iterator<Item = (u32, u64, Bytes)> {
        let mut end = self.head().len();
        entries(self.head()).map(move |(block, sum)| {
            let start = end;
            end += if sum == 0 { 0 } else { BLOCK_BYTES };
            (block, sum, self.0.slice(start..end))
        })
    }

    /// Returns the blocks whose data does not match their checksum.
    pub fn damaged(&self) -> impl Iterator<Item = u32> {
        let is_damaged =
            |(block, sum, data): &(u32, u64, Bytes)| *sum != 0 && checksum(*block, data) != *sum;
        self.blocks().filter(is_damaged).map(|(block, ..)| block)
    }
}

/// Encodes a patch of blocks that are given by number, checksum and data, and appends `trailer`.
pub(crate) fn encode<'a>(
    blocks: impl Iterator<Item = (u32, u64, &'a [u8])> + Clone,
    trailer: &[u8],
) -> Bytes {
    let count = blocks.clone().count();
    let stored = blocks.clone().filter(|(_, sum, _)| *sum != 0);
    let size = COUNT_BYTES + count * ENTRY_BYTES + stored.clone().count() * BLOCK_BYTES;

    let mut bytes = Vec::with_capacity(size + trailer.len());
    bytes.extend_from_slice(&(count as u32).to_le_bytes());
    for (block, sum, _) in blocks {
        bytes.extend_from_slice(&block.to_le_bytes());
        bytes.extend_from_slice(&sum.to_le_bytes());
    }
    stored.for_each(|(_, _, data)| bytes.extend_from_slice(data));
    assert_eq!(bytes.len(), size, "a patch has whole blocks");

    bytes.extend_from_slice(trailer);
    bytes.into()
}

/// Returns the size of the patch with which `bytes` begin, if they have all of it.
pub(crate) fn size(bytes: &[u8]) -> Option<usize> {
    let head = bytes.get(..head_bytes(bytes)?)?;
    Some(head.len() + data_bytes(head)).filter(|size| *size <= bytes.len())
}

/// Returns the size of the count and the entries of the patch that begins with `start`.
pub(crate) fn head_bytes(start: &[u8]) -> Option<usize> {
    let count = u32::from_le_bytes(*start.first_chunk()?) as usize;
    count.checked_mul(ENTRY_BYTES)?.checked_add(COUNT_BYTES)
}

/// Returns the size of the data that follows a patch's `head`.
pub(crate) fn data_bytes(head: &[u8]) -> usize {
    entries(head).filter(|(_, sum)| *sum != 0).count() * BLOCK_BYTES
}

/// Returns the numbers and checksums in a patch's `head`.
pub(crate) fn entries(head: &[u8]) -> impl Iterator<Item = (u32, u64)> {
    head[COUNT_BYTES..].as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| {
        let [a, b, c, d, sum @ ..] = *entry;
        (u32::from_le_bytes([a, b, c, d]), u64::from_le_bytes(sum))
    })
}
