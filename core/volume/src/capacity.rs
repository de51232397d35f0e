//! How much a volume's program may store.
//!
//! Images are sparse, so a replica's disk could run out of space below a file system that has plenty.
//! The device could only answer that with an I/O error. The file system therefore offers no more than
//! every replica's [account](crate::account) does, and the program gets ENOSPC from it.
//!
//! The file system is as large as the disk below it, and withholds what the replicas lack. So it never
//! has to grow while it is mounted, and its free space means what it would on that disk.

use crate::patch::MAX_VOLUME_BYTES;

/// Size of one of ext4's block groups, in bytes.
const GROUP_BYTES: u64 = 128 << 20;
/// Bounds of the size of its journal, in bytes.
const JOURNAL_BYTES: (u64, u64) = (16 << 20, 64 << 20);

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
    /// Returns the size of a new file system on this disk. `size` is the definition's limit.
    #[must_use]
    pub fn file_system_bytes(&self, size: Option<u64>) -> u64 {
        size_for(self.total.min(size.unwrap_or(u64::MAX)))
    }

    /// Returns the size to which a file system of `current` bytes grows before it is mounted, if it is
    /// too small to hold `limit`.
    #[must_use]
    pub fn growth(&self, current: u64, size: Option<u64>, limit: u64) -> Option<u64> {
        (size_for(limit) > current).then(|| self.file_system_bytes(size).max(size_for(limit)))
    }

    /// Returns whether the program must be restarted for that growth. Growing a mounted file system needs a
    /// capability that many nodes lack, and a restart is worth it only when writes would soon fail.
    #[must_use]
    pub fn needs_restart(&self, current: u64, usage: Usage, size: Option<u64>, limit: u64) -> bool {
        is_nearly_full(usage.used, usage.capacity()) && self.growth(current, size, limit).is_some()
    }
}

/// A mounted file system's figures, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// What its files and directories take.
    pub used: u64,
    /// What it has not allocated.
    pub free: u64,
}

impl Usage {
    /// Returns what it can hold.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.used + self.free
    }

    /// Returns how much of the free space must be withheld from the program.
    #[must_use]
    pub fn withheld(&self, limit: u64) -> u64 {
        self.capacity().saturating_sub(limit).min(self.free)
    }
}

/// Returns a size that leaves `bytes` beside the journal and the inode tables.
fn size_for(bytes: u64) -> u64 {
    (bytes + bytes / 8 + GROUP_BYTES).next_multiple_of(GROUP_BYTES).min(MAX_VOLUME_BYTES)
}

/// Returns the size of the journal of a file system that was created to hold `bytes`.
pub(crate) fn journal_bytes(bytes: u64) -> u64 {
    (size_for(bytes) / 64).clamp(JOURNAL_BYTES.0, JOURNAL_BYTES.1)
}

/// Returns whether an operator should be warned that a volume will soon be full.
#[must_use]
pub fn is_nearly_full(used: u64, limit: u64) -> bool {
    used >= limit - limit / 5
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    #[test]
    fn a_file_system_grows_only_for_a_larger_disk_or_size() {
        let disk = Space { total: 100 * GB, free: 10 * GB, ..Space::default() };
        let first = disk.file_system_bytes(None);
        assert_eq!(Space { free: 100 * GB, ..disk }.growth(first, None, 100 * GB), None);
        let larger = Space { total: 400 * GB, free: 300 * GB, ..disk };
        assert!(larger.growth(first, None, 300 * GB).unwrap() > 400 * GB);
        let small = disk.file_system_bytes(Some(GB));
        assert!((GB..2 * GB).contains(&small));
        assert_eq!(disk.growth(small, Some(GB), GB), None);
        assert!(disk.growth(small, Some(5 * GB), 5 * GB).unwrap() > 5 * GB);
    }

    #[test]
    fn a_program_is_restarted_once_and_only_for_space_that_it_needs() {
        let disk = Space { total: 10 * GB, ..Space::default() };
        let first = disk.file_system_bytes(None);
        let [half, full] = [5, 9].map(|it| Usage { used: it * GB, free: (10 - it) * GB });
        assert!(!disk.needs_restart(first, full, None, disk.total));

        let larger = Space { total: 100 * GB, ..disk };
        assert!(!larger.needs_restart(first, half, None, 90 * GB));
        assert!(larger.needs_restart(first, full, None, 90 * GB));
        let grown = larger.growth(first, None, 90 * GB).unwrap();
        assert!(!larger.needs_restart(grown, full, None, larger.total));
    }
}
