//! Decides what a mirror replaces and deletes in its bucket, which other mirrors may share.

use quorate_machine::sorted::SortedSet;
use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

use crate::inventory::Item;

/// A log is uploaded again once it has more than this many segments, and one more for each of this
/// many bytes.
const SMALL_SEGMENTS: (usize, u64) = (64, 256 << 10);

/// The extent of a mirrored store's record log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogExtent {
    /// The position of the next record.
    pub next: u64,
    /// The store's base checkpoint. Pruning replaces and deletes records.
    pub base: Hash,
    /// The total length of all chains, which pruning does not reduce.
    pub written: u64,
}

/// A log as it is in the bucket.
#[derive(Clone, Copy, Debug)]
pub struct UploadedLog {
    /// Its extent.
    pub extent: LogExtent,
    /// The hash of its last record.
    pub last: Hash,
    /// The number of its segments.
    pub segments: usize,
    /// Their total size in bytes.
    pub bytes: u64,
}

/// How to bring the log in the bucket up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upload {
    /// The bucket has every record, or more entries than this disk.
    Skip,
    /// Add the new records as segments.
    Append,
    /// Upload the whole log, and then delete the old segments.
    Replace,
}

impl UploadedLog {
    /// Compares this copy with the `local` log. `local_last` is the hash of the local record at the
    /// position of this copy's last one, if there is such a record.
    #[must_use]
    pub fn plan(&self, local: LogExtent, local_last: Option<Hash>) -> Upload {
        let is_prefix = local_last == Some(self.last) && local.base == self.extent.base;
        let max_segments = SMALL_SEGMENTS.0 + (self.bytes / SMALL_SEGMENTS.1) as usize;
        match is_prefix {
            true if local.next == self.extent.next => Upload::Skip,
            true if self.segments <= max_segments => Upload::Append,
            // This disk was rolled back or damaged. Keep the better copy until it has caught up.
            false if local.written < self.extent.written => Upload::Skip,
            _ => Upload::Replace,
        }
    }
}

/// The blobs of one store that the bucket's other mirrors keep.
#[derive(Clone, Debug, Default)]
pub struct SharedBlobs {
    listed: SortedSet<Hash>,
    has_unreadable: bool,
}

impl SharedBlobs {
    /// Adds another mirror's inventory, or `None` if it is missing or damaged.
    pub fn add(&mut self, inventory: Option<&[Item]>) {
        self.has_unreadable |= inventory.is_none();
        self.listed.extend(inventory.into_iter().flatten().map(|item| item.content));
    }

    /// Returns whether a blob that this mirror no longer needs may be deleted. An unreadable
    /// inventory could list any blob.
    #[must_use]
    pub fn may_delete(&self, content: &Hash) -> bool {
        !self.has_unreadable && !self.listed.contains(content)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    /// A log of records, each of which holds one entry, and the number of entries pruned before it.
    #[derive(Clone, Debug, Default)]
    struct Log {
        records: Vec<Hash>,
        pruned: u64,
    }

    impl Log {
        fn extent(&self) -> LogExtent {
            let next = self.pruned + self.records.len() as u64;
            LogExtent { next, base: Hash::of(&self.pruned.to_le_bytes()), written: next }
        }

        fn at(&self, position: u64) -> Option<Hash> {
            self.records.get(position.checked_sub(self.pruned)? as usize).copied()
        }
    }

    proptest! {
        /// The disk gains records, is pruned, and is rolled back and then written differently.
        #[test]
        fn the_bucket_never_loses_entries_and_catches_up(
            steps in prop::collection::vec((0..10_u8, any::<usize>()), 1..400),
        ) {
            let (mut disk, mut bucket, mut segments) = (Log::default(), Log::default(), 0);
            for (number, (step, at)) in steps.into_iter().enumerate() {
                let at = at % (disk.records.len() + 1);
                match step {
                    0 => disk.records.truncate(at),
                    1 => disk.pruned += disk.records.drain(..at).count() as u64,
                    _ => disk.records.push(Hash::of(&number.to_le_bytes())),
                }
                let (extent, last) = (bucket.extent(), bucket.records.last().copied());
                let uploaded = UploadedLog { extent, last: last.unwrap_or_default(), segments, bytes: 0 };
                match uploaded.plan(disk.extent(), disk.at(extent.next.saturating_sub(1))) {
                    Upload::Skip => {}
                    Upload::Append => {
                        bucket.records.extend((extent.next..).map_while(|at| disk.at(at)));
                        segments += 1;
                    }
                    Upload::Replace => (bucket, segments) = (disk.clone(), 1),
                }
                prop_assert!(bucket.extent().written >= extent.written);
                prop_assert!(segments <= SMALL_SEGMENTS.0 + 1);
                if disk.extent().written >= extent.written {
                    prop_assert_eq!((&bucket.records, bucket.pruned), (&disk.records, disk.pruned));
                }
            }
        }
    }
}
