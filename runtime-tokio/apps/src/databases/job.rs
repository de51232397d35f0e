//! What is asked of the thread that has a database's file.

use std::path::PathBuf;

use quorate_core::replication::{History, Record, Stand};
use quorate_database::{Gathered, Pages};
use tokio::sync::oneshot;

pub(super) type Reply<T> = oneshot::Sender<Result<T, String>>;

/// What is asked of the thread.
#[derive(Debug)]
pub(super) enum Job {
    /// The log has this, or will soon; `redo` if that is known from before.
    Record { position: u64, record: Box<Record>, redo: bool },
    /// Have all up to here.
    CatchUp(Stand, Reply<()>),
    /// Give the file to a program.
    Lend(Stand, Reply<()>),
    /// A program waits for a sync of its log: up to which change must it be durable?
    Sync(Reply<u64>),
    /// No program has it any more.
    Back(Reply<()>),
    /// What are its pages? Of a copy, for who would have it changed.
    Pages(Reply<Pages>),
    /// The same, whoever has it.
    Sums(Reply<Pages>),
    /// Put this file in its place, while no program has it.
    Put(PathBuf, Reply<()>),
    /// Complete what was gathered for another copy, and say what it leads to.
    Complete(Gathered, Reply<(Gathered, History)>),
    /// Complete what was gathered for a backup. `alone` if no other node is in the in-sync set.
    Snapshot { gathered: Gathered, alone: bool, reply: Reply<Gathered> },
    /// Leave the file in order, and end. `stopped` if the application was stopped or removed.
    Close { stopped: bool },
    /// End: the replica has failed.
    Abort,
}
