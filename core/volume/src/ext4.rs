//! The fields of an ext4 superblock on which decisions about a volume depend.

use crate::patch::MAX_VOLUME_BYTES;

/// Offset of the superblock in the device's first block, in bytes.
const OFFSET: usize = 1_024;
const MAGIC: u32 = 0xef53;
const STATE_HAS_ERRORS: u32 = 2;
const FEATURE_64BIT: u32 = 0x80;

/// An ext4 file system's superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Superblock {
    /// The size of the file system, in bytes.
    pub bytes: u64,
    /// Whether the kernel has found an inconsistency, which `e2fsck` must repair.
    pub has_errors: bool,
}

impl Superblock {
    /// Reads the superblock in the first block of a device, if it has one that fits a volume.
    #[must_use]
    pub fn read(block: &[u8]) -> Option<Superblock> {
        let word = |at: usize| Some(u32::from_le_bytes(*block.get(OFFSET + at..)?.first_chunk()?));
        let magic_and_state = word(0x38)?;
        let high = if word(0x60)? & FEATURE_64BIT == 0 { 0 } else { word(0x150)? };
        let blocks = u64::from(high) << 32 | u64::from(word(0x04)?);
        let bytes = blocks.checked_mul(1_024_u64.checked_shl(word(0x18)?)?)?;
        let has_errors = (magic_and_state >> 16) & STATE_HAS_ERRORS != 0;
        let is_valid = magic_and_state & 0xffff == MAGIC && bytes <= MAX_VOLUME_BYTES;
        is_valid.then_some(Superblock { bytes, has_errors })
    }
}
