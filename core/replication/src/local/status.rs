//! What a replica reports to its supervisor and to other nodes.

use alloc::string::String;
use core::fmt;

use super::progress::{LeadOutcome, ReplicaProgress};
use crate::InSync;

/// The status of the database file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FileStatus {
    /// Whether the initial inspection of the file has finished.
    pub read: bool,
    /// Whether a database exists.
    pub exists: bool,
    /// The reason why the existing file is unusable, or empty.
    pub why: String,
    /// Whether the latest commits returned without waiting for the other replicas.
    pub unsynced_commits: bool,
    /// Whether the file has a manual change, made while the replica was closed, that is not yet
    /// adopted or discarded.
    pub edited: bool,
}

/// The status of an open replica. No field changes with each commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Status {
    /// Increases each time the replica is opened. A new value means that it failed or was closed.
    pub opening: u64,
    /// See [`FileStatus::exists`].
    pub exists: bool,
    /// See [`FileStatus::edited`].
    pub edited: bool,
    /// See [`Replication::may_lead`](crate::Replication::may_lead).
    pub may_lead: bool,
    /// Whether the replica is intact, or has no other member to be compared with.
    pub is_trusted: bool,
    /// Whether the registry has an in-sync set. `None` until the registry has been read.
    pub has_in_sync_set: Option<bool>,
    /// Whether this replica was deposed since its last takeover.
    pub is_deposed: bool,
    /// The latest request to write the in-sync set: its serial number within this opening, the
    /// expected revision, and the set.
    pub write: Option<(u64, u64, InSync)>,
}

impl Status {
    /// Computes the status of an open replica.
    #[must_use]
    pub fn of(opening: u64, progress: &ReplicaProgress, file: &FileStatus) -> Status {
        let machine = progress.machine;
        Status {
            opening,
            exists: file.exists,
            edited: file.edited,
            may_lead: match file.exists {
                true => machine.may_lead_with_file,
                false => machine.may_lead_without_file,
            },
            is_trusted: machine.is_trusted,
            has_in_sync_set: machine.has_in_sync_set,
            is_deposed: progress.lead == Some(LeadOutcome::Deposed),
            write: progress.write.clone().map(|(revision, set)| (progress.writes, revision, set)),
        }
    }
}

/// The flags in a replica's report on which other nodes base their decisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReportFlags {
    /// The file has not been read yet.
    pub reading: bool,
    /// See [`FileStatus::edited`].
    pub edited: bool,
    /// The replica is in the in-sync set, but does not have the replicated database.
    pub lost: bool,
    /// There is no file.
    pub absent: bool,
    /// The replica has failed, and will be reopened.
    pub failed: bool,
}

impl ReportFlags {
    /// Computes the flags of an open replica. `is_member` is set if it is in the in-sync set.
    #[must_use]
    pub fn of(file: &FileStatus, is_member: bool, is_trusted: bool) -> ReportFlags {
        ReportFlags {
            reading: !file.read,
            edited: file.edited,
            lost: file.read && is_member && !(file.exists && is_trusted),
            absent: file.read && !file.exists && file.why.is_empty(),
            failed: false,
        }
    }
}

/// Why a replica that has not failed must be opened again. The host does so at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Recovery {
    /// The file of a lost replica is back unchanged, so the replica resumes its history.
    FileIsBack,
    /// The file of a lost replica has every commit and a further one, so it does not count as damaged.
    FileIsComplete,
    /// A crash had interrupted the reset of the replica, which is now complete.
    InterruptedReset,
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Recovery::FileIsBack => "is back and will be reopened",
            Recovery::FileIsComplete => "has every commit, and will be reopened",
            Recovery::InterruptedReset => {
                "was missing or damaged before a crash, and will be reopened"
            }
        })
    }
}
