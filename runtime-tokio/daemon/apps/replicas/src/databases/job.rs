//! Requests to the thread that owns a database file.

use std::path::PathBuf;

use quorate_core::replication::local::{FileJob, Step};
use quorate_core::replication::{History, Record};
use quorate_database::{Gathered, Pages};
use tokio::sync::oneshot;

use super::errors::Result;

pub(super) type Reply<T> = oneshot::Sender<Result<T>>;

/// A request to the file thread.
#[derive(Debug)]
pub(super) enum Job {
    /// Apply a record that is in the log, or is about to be. `redo` is set if it is replayed at
    /// startup.
    Record { position: u64, record: Box<Record>, redo: bool },
    /// Execute a step of an operation, and return the next one.
    Step(FileJob, Reply<Step>),
    /// Return the page checksums, in order to fetch changes. Fails while a program has the file.
    Pages(Reply<Pages>),
    /// Return the page checksums, even while a program has the file.
    Sums(Reply<Pages>),
    /// Replace the database with this file. No program may be using it.
    Put(PathBuf, Reply<()>),
    /// Bring the pages gathered for another replica up to date, and return the history that they
    /// lead to.
    Complete(Gathered, Reply<(Gathered, History)>),
    /// Bring the pages gathered for a backup up to date. `alone` is set if no other node is in the
    /// in-sync set.
    Snapshot { gathered: Gathered, alone: bool, reply: Reply<Gathered> },
    /// Verify a part of the files. See [`Disk::scrub`](quorate_core::replication::local::Disk::scrub).
    Scrub(u64, Reply<(u64, Option<u64>)>),
    /// Fail, so that the replica is reopened with a new log.
    DiscardLog,
    /// Close the file cleanly and exit. `stopped` is set if the application was stopped or removed.
    Close { stopped: bool },
    /// Exit, because the replica has failed.
    Abort,
}
