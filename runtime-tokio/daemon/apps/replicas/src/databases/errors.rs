//! Why an operation on a replica has failed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::apps::definition::volumes::NOT_MOUNTED;
use quorate_core::apps::values::Name;
use quorate_core::procedures::{Refusal, ShortIds};
use quorate_core::replication::local::{FileError, ReplicaError};
use quorate_platform::fs::TryLockError;
use quorate_runtime_tokio::disk::storage::StorageError;
use quorate_runtime_tokio::host::handle::{HostError, Stopped};
use quorate_runtime_tokio::node::cluster::ClusterError;
use quorate_volume_host::Failure;
use quorate_volume_host::archive::ArchiveError;
use tokio::sync::oneshot::error::RecvError;
use tokio::task::JoinError;

use super::pending_restore::ReplaceError;

pub(crate) type Result<T, E = DatabaseError> = std::result::Result<T, E>;

/// Why an operation on a database's replica, its history or its standby has failed.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// An operation has ended with this message, which `core` passes on to the supervisor as text.
    #[error("{0}")]
    Operation(String),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Disk(#[from] FileError),
    /// One failure that several callers get.
    #[error(transparent)]
    Shared(#[from] Arc<DatabaseError>),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Lock(#[from] TryLockError),
    #[error(transparent)]
    Sqlite(#[from] quorate_database::Error),
    #[error(transparent)]
    Archive(#[from] quorate_files::Error),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Replace(#[from] ReplaceError),
    #[error(transparent)]
    Log(#[from] StorageError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Stopped(#[from] Stopped),
    #[error(transparent)]
    Registry(#[from] ClusterError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
    #[error(transparent)]
    NoReply(#[from] RecvError),
    #[error("cannot {0} {1}: {2}")]
    File(&'static str, PathBuf, io::Error),

    #[error("{0}: {1}")]
    OwnFile(PathBuf, io::Error),
    #[error("{0} is a symbolic link: set `path` to the file itself")]
    Symlink(PathBuf),
    #[error("{path} is not used, because {what}: {remedy}")]
    BrokenSeal { path: PathBuf, what: &'static str, remedy: String },
    #[error("it may be an old copy, and {0}")]
    MayBeOldCopy(ClusterError),
    #[error("its directory does not exist either")]
    NoDirectory,

    #[error("{0} is not open on this node")]
    NotOpen(PathBuf),
    #[error("its databases are not open on this node")]
    NoneOpen,
    #[error("the standby replica is not open")]
    StandbyNotOpen,
    #[error("its replica was closed")]
    Closed,
    #[error("its replica is still in use")]
    InUse,
    #[error("its replica is being opened or closed: try again")]
    Busy,
    #[error("the database replica has failed")]
    Failed,
    #[error("the database replica has failed: the node's log has the cause")]
    ThreadFailed,
    #[error("the replica's file thread exited unexpectedly")]
    ThreadExited,
    #[error("the replica's host has stopped")]
    HostStopped,
    #[error("changes arrive faster than the disk can apply them")]
    Overrun,
    #[error("the replica's log is damaged, and is rebuilt")]
    LogDiscarded,
    #[error("record {0} is corrupt")]
    CorruptRecord(u64),
    #[error("an increment does not lead to its recorded checksum")]
    WrongIncrement,
    #[error("the log has no file")]
    NoLogFile,
    #[error("cannot read {0}: check its disk")]
    Unreadable(PathBuf),
    #[error("less than {} MiB of the disk would remain free", .reserve_bytes >> 20)]
    NoSpace { reserve_bytes: u64 },

    #[error("this node is no longer in sync")]
    NoLongerInSync,
    #[error("this node has no in-sync replica of `{name}` of `{app}`")]
    NotInSync { app: Name, name: Name },
    #[error("`{0}` belongs to another zone")]
    OtherZone(Name),
    #[error("{0} does not exist on this node")]
    Missing(PathBuf),
    #[error("{0} does not have the checksum of the database")]
    WrongChecksum(PathBuf),

    #[error(
        "`{name}` is unchanged: this node did not get the lock of `{app}` ({error}). If the \
         application has started meanwhile, run the command again on its node"
    )]
    NoLock { app: Name, name: Name, error: Box<ClusterError> },
    #[error("{}", .1.describe(.0, &ShortIds))]
    Refused(Name, Refusal),
    #[error("`{0}` is unchanged: {1}")]
    Unchanged(Name, Box<DatabaseError>),
    #[error("the volumes are unchanged: {0}")]
    VolumesUnchanged(Box<DatabaseError>),
    #[error("the restore of `{0}` is not complete ({1}): run the command again")]
    Unfinished(Name, Box<DatabaseError>),
}

/// For the inputs of `core`, and for released signatures.
impl From<DatabaseError> for String {
    fn from(error: DatabaseError) -> String {
        error.to_string()
    }
}

impl From<DatabaseError> for ReplaceError {
    fn from(error: DatabaseError) -> ReplaceError {
        ReplaceError::Replica(error.into())
    }
}

/// Why an operation on an application's volumes has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VolumeError {
    /// The replica has failed or stopped.
    #[error(transparent)]
    Replica(#[from] Failure),
    /// The replica is not open on this node, for this reason.
    #[error("{0}")]
    NotOpen(String),
    /// A step that volumes share with databases has failed.
    #[error(transparent)]
    Database(Box<DatabaseError>),
    /// A helper process has failed, for this reason.
    #[error("{0}")]
    Helper(String),
    /// The program's user cannot be looked up, for this reason.
    #[error("{0}")]
    Owner(String),
    /// The file system cannot be mounted, so the program does not start.
    #[error("{NOT_MOUNTED}: {0}")]
    NotMounted(Box<VolumeError>),
    /// An action on a file has failed.
    #[error("cannot {0} {1}: {2}")]
    Io(&'static str, PathBuf, io::Error),
    /// A backup or an image cannot be read or written.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The registry cannot be read or written.
    #[error(transparent)]
    Registry(#[from] ClusterError),
    /// This node is not, or no longer, the primary.
    #[error("another node has taken over the volumes")]
    TakenOver,
    /// This node's replica may be missing acknowledged writes.
    #[error(
        "this node has no in-sync replica of the volumes: `quorate app status` names those that do"
    )]
    NotInSync,
    /// The history has no state for the requested time.
    #[error("this node has no state of the volumes for that time")]
    NoState,
    /// The connection to another zone has ended.
    #[error("the connection to the other zone has ended: {0}")]
    Zone(io::Error),
    /// The file system was unmounted while a reply waited for it.
    #[error("the volumes are no longer mounted")]
    Unmounted,
}

impl From<DatabaseError> for VolumeError {
    fn from(error: DatabaseError) -> VolumeError {
        VolumeError::Database(Box::new(error))
    }
}
