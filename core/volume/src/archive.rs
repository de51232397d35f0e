//! The form in which backups have a volume: only its blocks that are not zeros.
//!
//! An archive is [`MAGIC`] and a sequence of frames. Each frame is a length of four bytes and a
//! [`Patch`], or else a zero length and the root of the checksums so far. An increment is more frames, so
//! appending it to an archive gives the archive of the later state.

use alloc::vec::Vec;

use crate::patch::{BLOCK_BYTES, COUNT_BYTES, ENTRY_BYTES, Patch};
use crate::tree::LEAF_BLOCKS;

/// The first bytes of an archive.
pub const MAGIC: &[u8; 16] = b"quorate volume 1";
/// Size of a frame's length, in bytes.
pub const LENGTH_BYTES: usize = 4;
/// Size of the frame that has a root, in bytes.
pub const END_BYTES: usize = LENGTH_BYTES + 8;
/// Maximum size of a frame's patch, in bytes.
pub const MAX_PATCH_BYTES: usize = COUNT_BYTES + LEAF_BLOCKS as usize * (ENTRY_BYTES + BLOCK_BYTES);

/// Returns the size of the frame for blocks with these numbers and checksums.
#[must_use]
pub fn frame_bytes(blocks: &[(u32, u64)]) -> u64 {
    let stored = blocks.iter().filter(|(_, sum)| *sum != 0).count();
    (LENGTH_BYTES + COUNT_BYTES + blocks.len() * ENTRY_BYTES + stored * BLOCK_BYTES) as u64
}

/// Returns the frame of a patch.
#[must_use]
pub fn frame(patch: &Patch) -> Vec<u8> {
    [&(patch.bytes().len() as u32).to_le_bytes()[..], patch.bytes()].concat()
}

/// Returns the frame that ends a state with this root.
#[must_use]
pub fn end(root: u64) -> Vec<u8> {
    [&[0; LENGTH_BYTES][..], &root.to_le_bytes()].concat()
}
