//! The format of ext4's journal. Its numbers are big-endian.
//!
//! After its superblock, the journal is a ring. A transaction in it is descriptors, each followed by the blocks
//! that its tags name, and then a commit block.

use alloc::vec::Vec;

use crate::patch::BLOCK_BYTES;

/// The first bytes of each of the journal's own blocks.
pub(crate) const MAGIC: [u8; 4] = [0xc0, 0x3b, 0x39, 0x98];
const HEADER_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
const UUID_BYTES: usize = 16;
/// Size of the checksum at the end of a descriptor, in bytes.
const TAIL_BYTES: usize = 4;

const TAG_IS_ESCAPED: u32 = 1;
const TAG_HAS_NO_UUID: u32 = 2;
const TAG_IS_LAST: u32 = 8;

/// The third kind of checksums, which fixes the size of a tag.
const REQUIRED_FEATURES: u32 = 0x10;
/// Revoke blocks, block numbers of 64 bits, and commit blocks that do not wait.
const OPTIONAL_FEATURES: u32 = 0x07;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Descriptor,
    Commit,
    Superblock,
    Revoke,
    Other,
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Returns the kind and the transaction of one of the journal's own blocks.
pub(crate) fn header(block: &[u8]) -> Option<(Kind, u32)> {
    let kind = match word(block.strip_prefix(&MAGIC)?, 0)? {
        1 => Kind::Descriptor,
        2 => Kind::Commit,
        4 => Kind::Superblock,
        5 => Kind::Revoke,
        _ => Kind::Other,
    };
    Some((kind, word(block, 8)?))
}

/// What the journal's superblock says about a ring that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ring {
    /// Its first position.
    pub(crate) first: u32,
    /// The position and the number of the oldest transaction that a recovery would replay.
    pub(crate) tail: (u32, u32),
    /// Whether the kernel has recorded an error, so that the next mount repairs the file system.
    pub(crate) has_error: bool,
}

impl Ring {
    /// Reads the superblock of a journal with this many `blocks`, unless that is empty or has another format.
    pub(crate) fn read(block: &[u8], blocks: u32) -> Option<Ring> {
        let is_known = header(block)?.0 == Kind::Superblock
            && word(block, 0x0c)? == BLOCK_BYTES as u32
            && word(block, 0x10)? == blocks
            && word(block, 0x28)? & !OPTIONAL_FEATURES == REQUIRED_FEATURES;
        let (first, number, start) = (word(block, 0x14)?, word(block, 0x18)?, word(block, 0x1c)?);
        let is_used = first > 0 && (first..blocks).contains(&start);
        let has_error = word(block, 0x20)? != 0;
        (is_known && is_used).then_some(Ring { first, tail: (start, number), has_error })
    }
}

/// Describes a block that follows a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag {
    /// The block of the device to which it belongs.
    pub(crate) place: u64,
    /// Whether it begins with [`MAGIC`], for which the journal has zeros.
    pub(crate) is_escaped: bool,
}

/// Returns the tags of a descriptor, unless none of them is marked as the last.
pub(crate) fn tags(descriptor: &[u8]) -> Option<Vec<Tag>> {
    let mut rest = descriptor.get(HEADER_BYTES..BLOCK_BYTES - TAIL_BYTES)?;
    let mut tags = Vec::new();
    loop {
        let (tag, later) = rest.split_at_checked(TAG_BYTES)?;
        let (low, flags, high) = (word(tag, 0)?, word(tag, 4)?, word(tag, 8)?);
        let place = u64::from(high) << 32 | u64::from(low);
        tags.push(Tag { place, is_escaped: flags & TAG_IS_ESCAPED != 0 });

        if flags & TAG_IS_LAST != 0 {
            return Some(tags);
        }
        rest = later.get(if flags & TAG_HAS_NO_UUID == 0 { UUID_BYTES } else { 0 }..)?;
    }
}
