//! Finds damaged snapshot files, and has them replaced.
//!
//! The registry in memory is right, so the remedy is a new base file. The host reports what its
//! scrubber finds. A node also verifies each file that a peer starts to download, because the peer
//! could only fail to load it and try again.

use alloc::vec::Vec;

use super::{FileName, Job, run};
use crate::cluster::{Cluster, Step};

impl Cluster {
    /// Returns the name and the length in bytes of each file of the latest snapshot.
    #[must_use]
    pub fn snapshot_file_lengths(&self) -> Vec<(FileName, u64)> {
        let files = self.manifest().into_iter().flat_map(|manifest| manifest.files);
        files.map(|file| (file.name, file.bytes)).collect()
    }

    fn snapshot_file_length(&self, name: FileName) -> Option<u64> {
        let files = self.manifest()?.files;
        files.iter().find(|file| file.name == name).map(|file| file.bytes)
    }

    /// Returns whether the snapshot that the log is about to restore could not be loaded.
    pub(in crate::cluster) fn is_snapshot_lost(&self) -> bool {
        let is_unloaded = self.files.as_ref().is_some_and(|files| files.loaded.is_none());
        is_unloaded && self.id.is_some() && !self.log.is_started() && self.manifest().is_some()
    }

    /// Returns whether the latest snapshot has a file that is known to be damaged.
    pub(in crate::cluster) fn is_snapshot_damaged(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.damaged.is_some())
    }

    pub(super) fn verify_file(&mut self, step: &mut Step<'_>, name: FileName) {
        let (Some(bytes), Some(files)) = (self.snapshot_file_length(name), &mut self.files) else {
            return;
        };
        if files.damaged.is_none() && files.verifying.insert(name) {
            run(step, Job::Verify { name, bytes });
        }
    }

    pub(super) fn on_file_verified(&mut self, name: FileName, is_intact: bool) {
        self.files.iter_mut().for_each(|files| _ = files.verifying.remove(&name));
        if !is_intact {
            self.on_file_damaged(name);
        }
    }

    /// Schedules a new base if the latest snapshot has this file.
    pub(in crate::cluster) fn on_file_damaged(&mut self, name: FileName) {
        bug!(damaged_snapshot_is_served => return);
        let is_listed = self.snapshot_file_length(name).is_some();
        if let Some(files) = self.files.as_mut().filter(|it| is_listed && it.damaged.is_none()) {
            // A compaction in progress may build on the file.
            (files.damaged, files.swept_at, self.compacting) = (Some(name), None, None);
        }
    }

    /// Notes that the damaged file is no longer part of the snapshot, if so.
    pub(super) fn forget_replaced_damage(&mut self) {
        let Some(name) = self.files.as_ref().and_then(|files| files.damaged) else { return };
        if self.snapshot_file_length(name).is_none() {
            self.files.iter_mut().for_each(|files| files.damaged = None);
            self.resilience.rewrites += 1;
        }
    }
}
