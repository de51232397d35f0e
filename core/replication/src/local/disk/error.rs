//! Why an operation on a replica's files has failed.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt;

use crate::local::status::Recovery;

/// The cause of a [`FileError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileErrorKind {
    /// The file does not exist.
    Missing,
    /// Another process has the file open.
    Locked,
    /// An I/O operation failed.
    Io,
    /// The file is not a database.
    NotADatabase,
    /// The database or its WAL is corrupt or unreadable.
    Damaged,
    /// A page differs from what was last written to it.
    Changed,
    /// The WAL or its index was removed or replaced while a program had it open.
    WalReplaced,
    /// Any other cause.
    Other,
}

/// An error from a [`Disk`](super::Disk) whose cause affects what happens next.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FileError {
    /// The cause.
    pub kind: FileErrorKind,
    /// The message for the operator.
    pub message: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl core::error::Error for FileError {}

impl From<FileError> for String {
    fn from(error: FileError) -> String {
        error.message
    }
}

/// The error type of a [`Disk`](super::Disk) and its [`Host`](crate::local::Host). The functions over them return it too,
/// so it must be able to hold their own failures. `String` is the default.
pub trait DiskError: From<ReplicaError> + From<FileError> + fmt::Display {}

impl<E: From<ReplicaError> + From<FileError> + fmt::Display> DiskError for E {}

/// A failure that this module finds itself, as opposed to one that the disk reports. The first field of each
/// variant is the database's path, unless it says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The file does not exist or is empty.
    Missing(String),
    /// There is no usable file, for the reason that [`FileStatus::why`](crate::local::FileStatus::why) gives.
    Unusable(String),
    /// Another process has written to the open file.
    Touched(String),
    /// The file has the wrong checksum after the change with this transaction ID.
    WrongChecksum(String, u64),
    /// The file has this defect in its structure.
    Corrupt(String, String),
    /// The file had a WAL that was not its own.
    StrayWal(String),
    /// The replica's record is damaged.
    RecordDamaged(String),
    /// The file has disappeared, and the replica is now marked as lost.
    Vanished(String),
    /// The file has changed or is damaged, and the replica is now marked as lost.
    Changed(String),
    /// The replica is now marked as lost, with what revealed it.
    LostBecause(Box<ReplicaError>, String),
    /// A capture has found this damage, and the replica is now marked as lost.
    CaptureFailed(FileError),
    /// A capture has found this damage, and marking the replica as lost has failed with this message.
    NotMarkedLost(FileError, String),
    /// The replica was marked as lost earlier, and has not been reopened yet.
    Resetting(String),
    /// The replica may lack commits, so its pages cannot be used.
    Untrusted(String),
    /// The replica has not failed, but the operation cannot outlast its reopening.
    Reopening(String, Recovery),
    /// A program has the file.
    Attached,
    /// No program has the file.
    NotAttached,
    /// Another replica's change arrived while a program had the file.
    ChangeWhileAttached,
    /// The file is behind the log.
    JustChanged,
    /// A restore needs an existing database.
    NothingToReplace,
    /// A page of a standby replica has failed its checksum.
    StandbyDamaged(String),
    /// A standby replica has the wrong checksum after a change.
    StandbyDiffers(String),
}

impl ReplicaError {
    pub(in crate::local) fn because(self, cause: &impl fmt::Display) -> ReplicaError {
        ReplicaError::LostBecause(Box::new(self), cause.to_string())
    }
}

impl fmt::Display for ReplicaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(path) => write!(f, "{path} does not exist or is empty"),
            Self::Unusable(reason) => f.write_str(reason),
            Self::Touched(path) => {
                write!(f, "another process has written to {path}, so it will be read again")
            }
            Self::WrongChecksum(path, txid) => {
                write!(f, "{path} has the wrong checksum after change {txid}")
            }
            Self::Corrupt(path, defect) => write!(f, "{path} is damaged ({defect})"),
            Self::StrayWal(path) => {
                write!(f, "{path} had a foreign `-wal` file, which was renamed")
            }
            Self::RecordDamaged(path) => write!(f, "the record of the replica {path} is damaged"),
            Self::Vanished(path) => write!(f, "{path} does not exist"),
            Self::Changed(path) => write!(
                f,
                "{path} was changed from outside or is damaged, and is compared with the other replicas"
            ),
            Self::LostBecause(loss, cause) => write!(f, "{loss} ({cause})"),
            Self::CaptureFailed(damage) => write!(
                f,
                "{damage}; if another process, such as `sqlite3`, has just committed to it, that commit is lost: repeat it"
            ),
            Self::NotMarkedLost(damage, failure) => write!(f, "{damage}; {failure}"),
            Self::Resetting(path) => write!(f, "{path} is lost, and will be reopened"),
            Self::Untrusted(path) => {
                write!(f, "{path} is not the replicated database on this node")
            }
            Self::Reopening(path, recovery) => write!(f, "{path} {recovery}"),
            Self::Attached => f.write_str("a program is using the database"),
            Self::NotAttached => f.write_str("the database is not attached to a program"),
            Self::ChangeWhileAttached => {
                f.write_str("a change arrived while a program was using the file")
            }
            Self::JustChanged => f.write_str("the database has just changed"),
            Self::NothingToReplace => f.write_str("there is no database to replace yet"),
            Self::StandbyDamaged(path) => write!(f, "{path} is damaged, so it will be read again"),
            Self::StandbyDiffers(path) => {
                write!(f, "{path} does not match the primary zone's database")
            }
        }
    }
}

impl core::error::Error for ReplicaError {}

impl From<ReplicaError> for String {
    fn from(error: ReplicaError) -> String {
        error.to_string()
    }
}
