//! How much a volume's program may store.
//!
//! Images are sparse, so a replica's disk could run out of space below a file system that has plenty.
//! The device could only answer that with an I/O error. The file system therefore offers no more than
//! every replica can hold, and the program gets ENOSPC from it.

use crate::patch::MAX_VOLUME_BYTES;

/// Size of one of ext4's block groups, in bytes.
const GROUP_BYTES: u64 = 128 << 20;
/// Bounds of the space that volumes leave free on a disk, in bytes. The logs and the node need it.
const RESERVE_BYTES: (u64, u64) = (96 << 20, 2 << 30);
/// A file system is at least this much larger than its contents, if it may be. A program can
/// preallocate as much in one call, and takes many seconds to write it.
const HEADROOM_BYTES: u64 = 64 << 30;

/// The space on a replica's disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Space {
    /// The size of the disk.
    pub total: u64,
    /// Its free space.
    pub free: u64,
    /// What the image takes.
    pub image: u64,
    /// What the history takes.
    pub history: u64,
}

impl Space {
    fn reserve(&self) -> u64 {
        (self.total / 20).clamp(RESERVE_BYTES.0, RESERVE_BYTES.1)
    }

    /// Returns the free space beyond the reserve.
    #[must_use]
    pub fn spare(&self) -> u64 {
        self.free.saturating_sub(self.reserve())
    }

    /// Returns the size that the image can reach. The history gives way to it. The result is rounded down
    /// to 7 bits, so that it rarely changes while the volume is written.
    #[must_use]
    pub fn room(&self) -> u64 {
        let room = (self.image + self.history + self.free).saturating_sub(self.reserve());
        let shift = (u64::BITS - room.leading_zeros()).saturating_sub(7);
        (room >> shift << shift).min(MAX_VOLUME_BYTES)
    }
}

/// A mounted file system's figures, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// Its size on the device.
    pub size: u64,
    /// What its files and directories take.
    pub used: u64,
    /// What it has not allocated.
    pub free: u64,
}

impl Usage {
    /// Returns the size to which the file system grows now, if any. `limit` is what it may hold.
    #[must_use]
    pub fn growth(&self, limit: u64) -> Option<u64> {
        let wanted = limit.min(self.used + HEADROOM_BYTES.max(self.used));
        let is_tight = self.used + self.free < wanted;
        let size = size_for(limit.min(2 * wanted));
        (is_tight && size > self.size).then_some(size)
    }

    /// Returns how much of the free space must be withheld from the program.
    #[must_use]
    pub fn withheld(&self, limit: u64) -> u64 {
        (self.used + self.free).saturating_sub(limit).min(self.free)
    }
}

/// Returns the size of a new file system that may hold `limit`.
#[must_use]
pub fn first_size(limit: u64) -> u64 {
    size_for(limit.min(HEADROOM_BYTES))
}

/// Returns a size that leaves `bytes` beside the journal and the inode tables.
#[must_use]
pub fn size_for(bytes: u64) -> u64 {
    (bytes + bytes / 8 + GROUP_BYTES).next_multiple_of(GROUP_BYTES).min(MAX_VOLUME_BYTES)
}

/// Returns whether an operator should be warned that a volume will soon be full.
#[must_use]
pub fn is_nearly_full(used: u64, limit: u64) -> bool {
    used >= limit - limit / 5
}
