//! What only the scenarios of single replicas observe of a replica, or ask of it. They step the machine
//! afterwards, so that it persists and sends what these calls have left.

use quorate_core::replication::local::{FileStatus, ReplicaFile, ReplicaMachine};

use super::SimulatedDatabase;
use crate::node::disk::pages::Pages;
use crate::node::disk::{LAST_PART, SimulatedDisk};

/// What has happened since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    /// Quarantined files that were reported to the operator.
    pub(crate) quarantines: u64,
    /// Warnings about commits that bypass the commit gate.
    pub(crate) warnings: u64,
    /// Comparisons of pages with another replica.
    pub(crate) transfers: u64,
    /// Reads of the whole file for which an operation has waited.
    pub(crate) blocking_reads: u64,
}

impl SimulatedDatabase {
    pub(crate) fn files(&self) -> &SimulatedDisk {
        &self.disk
    }

    pub(crate) fn files_mut(&mut self) -> &mut SimulatedDisk {
        &mut self.disk
    }

    pub(crate) fn machine(&self) -> Option<&ReplicaMachine> {
        self.open.as_ref().map(|open| &open.machine)
    }

    pub(crate) fn file_status(&self) -> Option<&FileStatus> {
        self.open.as_ref().map(|open| &open.file_status)
    }

    /// Returns whether the replica is open, and its file has no work left.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.jobs.is_empty() && !open.is_blocked)
    }

    fn with_file<T>(&mut self, job: impl FnOnce(&mut ReplicaFile, &mut Self) -> T) -> T {
        let mut file = self.replica().file.take().expect("jobs do not nest");
        let result = job(&mut file, self);
        self.replica().file = Some(file);
        result
    }

    /// Reads the open replica for a backup.
    pub(crate) fn back_up(&mut self, is_alone: bool) -> Result<Pages, String> {
        self.with_file(|file, host| file.snapshot(host, is_alone, |disk, _| disk.read_pages()))
    }

    /// Reads the open replica for another one.
    pub(crate) fn serve(&mut self) -> Result<Pages, String> {
        let served = self.with_file(|file, host| file.complete(host, |disk, _| disk.read_pages()));
        served.map(|(pages, _)| pages)
    }

    /// Verifies the pages of the open replica.
    pub(crate) fn scrub(&mut self) {
        if let Err(why) = self.with_file(|file, host| file.scrub(host, LAST_PART)) {
            self.on_closed(Err(why));
        }
    }

    /// Acts on a scrub that has found the open replica's log damaged.
    pub(crate) fn discard_log(&mut self) {
        let discarded = self.with_file(|file, host| file.discard_log(host));
        self.on_closed(discarded.and(Err("the log is damaged".to_owned())));
    }
}
