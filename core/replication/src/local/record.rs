//! The one record in which a replica keeps what it knows about its file and its log.
//!
//! The record is replaced as a whole, so a crash leaves the state before a step or the state after
//! it, and never a mixture. Its phase says who may have written to the file last:
//!
//! | from | to | when |
//! |---|---|---|
//! | any | `Resetting` | the file or the log is damaged, or the database is restored |
//! | `Resetting` | `InUse` | the log has been discarded |
//! | `InUse` | `Following`, `Absent` | the replica has taken the file, or found none |
//! | `Absent` | `Following` | a file has appeared, or another replica's state has arrived |
//! | `Following` | `InUse`, `Closed` | a program gets the file, or the replica closes |
//! | `Closed` | `Following`, `InUse` | the replica opens, and the file is unchanged, or migrated |

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::History;

/// Everything that a replica stores besides its log and its database.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaRecord {
    /// Who may have written to the file last.
    pub phase: Phase,
    /// The lowest fencing token that the replica accepts. The log may have a higher one.
    pub promised: u64,
    /// The state onto which the log is replayed.
    pub start: LogStart,
    /// The history that the replica had when it was last lost, in case its file comes back.
    pub before_loss: Option<History>,
    /// The file as it was last given to a program, or found migrated. If a lost replica still has this
    /// file, then the file is damaged, and not merely another one.
    pub lent: Option<Fingerprint>,
    /// How the file was changed while the replica was closed, until that is adopted or discarded.
    pub change: Option<OfflineChange>,
    /// The [`location`](super::Disk::location) at which the file was last restored or given to a program.
    pub location: Option<String>,
    /// The checksum of a file whose contents are in no log yet.
    pub seal: Option<Seal>,
}

/// Who may have written to a replica's file last, which decides how the file is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Phase {
    /// The log no longer describes the file, and is discarded when the replica is next opened.
    Resetting,
    /// Nobody: there was no usable file. Another replica's state may be in the log, and still wait for one.
    Absent,
    /// A program or an operator. The file may have commits that the log lacks.
    InUse(Uncaptured),
    /// The replica itself. The file is at this mark, apart from records that can be applied again.
    Following(AppliedMark),
    /// Like `Following`, but the replica has released the file, so an operator may have changed it.
    Closed(AppliedMark, Closed),
}

/// What is known about the commits that a file in use has, and the log does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Uncaptured {
    /// Whether there may be any number of them, because commits bypass the commit gate.
    pub is_unbounded: bool,
    /// The checksums before and after those that were found in the WAL, which a checkpoint destroys.
    pub found: Option<(u64, u64)>,
}

/// The state of a replica before the first record of its log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogStart {
    /// It has no changes. Only logs of version 0.1 begin in this way.
    Empty,
    /// It is lost, until the log has another replica's state.
    Lost,
    /// It has the history that it had before it was lost, because its file has come back.
    Recovered(History),
}

/// The checksum of a file that was restored or migrated while its replica was closed. Without it,
/// damage before the next opening would pass for the new contents, and reach every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Seal {
    /// The seal is void once the file has another fingerprint, as after a further migration.
    pub file: Fingerprint,
    /// The checksum over all pages.
    pub checksum: u64,
    /// Whether the other replicas have the database as it was before.
    #[serde(default)]
    pub is_migration: bool,
}

/// The state of a replica's file after its last fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppliedMark {
    /// All records before this log position are applied. For a standby replica, the number of its
    /// last change.
    pub applied: u64,
    /// The page size in bytes, or zero before the first change.
    pub page_size: u32,
    /// The checksum over all pages.
    pub checksum: u64,
}

/// Identifies a file and its version without reading its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fingerprint {
    /// Inode number and creation time. A new file often reuses the inode number of a deleted one.
    pub identity: (u64, u64),
    /// Length and modification time.
    pub version: (u64, u64),
    /// The change counter and the schema cookie, which SQLite only ever increments.
    pub counters: [u32; 2],
}

/// The state of the database file when its replica closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Closed {
    pub(super) file: Fingerprint,
    pub(super) checksum: u64,
    /// Whether the application was stopped or removed, so that no other node takes over the
    /// database.
    pub(super) stopped: bool,
    /// Whether this node's program was the last writer.
    pub(super) primary: bool,
}

/// What happened to a database while its replica was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OfflineChange {
    /// SQLite has committed to the database.
    Edited {
        /// The checksum of the state that the commits build on; `None` if the program itself never
        /// closed the file.
        base: Option<u64>,
    },
    /// The database was overwritten or replaced.
    Replaced,
}

/// The result of reading something that has a checksum.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_enums, reason = "there is no fourth outcome")]
pub enum Stored<T> {
    /// It does not exist.
    Missing,
    /// It fails its checksum.
    Damaged,
    /// It is as it was written.
    Intact(T),
}

impl<T> Stored<T> {
    /// Returns the value, if it is intact.
    pub fn intact(self) -> Option<T> {
        match self {
            Stored::Intact(value) => Some(value),
            Stored::Missing | Stored::Damaged => None,
        }
    }
}

impl Phase {
    /// A file that is in use, and has no uncaptured commits yet.
    pub(super) const IN_USE: Phase = Phase::InUse(Uncaptured { is_unbounded: false, found: None });

    /// Returns the file's state after its last fsync, unless someone else may be writing to it.
    #[must_use]
    pub fn mark(self) -> Option<AppliedMark> {
        match self {
            Phase::Following(mark) | Phase::Closed(mark, _) => Some(mark),
            Phase::Resetting | Phase::Absent | Phase::InUse(_) => None,
        }
    }

    pub(super) fn uncaptured(self) -> Uncaptured {
        if let Phase::InUse(uncaptured) = self { uncaptured } else { Uncaptured::default() }
    }
}

impl ReplicaRecord {
    /// Returns the record of a replica that knows nothing: it is lost, and any log is discarded.
    #[must_use]
    pub fn lost() -> ReplicaRecord {
        ReplicaRecord {
            phase: Phase::Resetting,
            promised: 0,
            start: LogStart::Lost,
            before_loss: None,
            lent: None,
            change: None,
            location: None,
            seal: None,
        }
    }

    /// Returns the record of a standby replica, which has no log.
    #[must_use]
    pub fn following(mark: AppliedMark) -> ReplicaRecord {
        ReplicaRecord { phase: Phase::Following(mark), ..ReplicaRecord::lost() }
    }

    /// Has the log discarded, so that the replica is lost. `history` is what it had until then, if that can
    /// be relied on.
    pub(super) fn reset(&mut self, promised: u64, history: Option<History>) {
        self.phase = Phase::Resetting;
        self.promised = self.promised.max(promised);
        self.start = LogStart::Lost;
        self.before_loss = history;
    }
}
