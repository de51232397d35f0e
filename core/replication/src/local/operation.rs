//! The operations that a supervisor requests, as sequences of steps that a host executes.
//!
//! An operation is cancelled by not executing its next step.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::string::String;

use super::machine::{ReplicaCommand, ReplicaMachine};
use super::progress::{LeadOutcome, ReplicaProgress};
use crate::{ChangeId, Command, Why};

const TAKEN_OVER: &str = "another node has taken over the database";

/// A request to an open replica. Each ends with a `Result<(), String>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Makes this replica the primary under the lock's fencing token: fences the previous primary
    /// and fetches all changes that other replicas have.
    Lead(u64),
    /// Waits until every change in the log is applied to the file, then performs any pending
    /// restore.
    CatchUp,
    /// Waits until as many replicas are ready as a commit requires, or this one no longer writes
    /// under the token. Otherwise the first commit would wait for them, which takes minutes for a
    /// large database, and programs treat that as a failure.
    AwaitCopies(u64),
    /// Hands the file to the program, and replicates its commits from then on.
    Attach(u64),
    /// Replicates what an exited program wrote last. A program that is killed before its fsync
    /// leaves a commit that recovery will apply, and all replicas should end up equal. Has no
    /// timeout.
    Flush,
    /// Takes the file back after the program has exited, and resigns as the primary.
    Detach,
    /// Waits until the in-sync set has the commits for which the program is blocked in an fsync.
    Commit,
}

/// The next thing that a host must do for an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Evaluate [`Query::answer`] now, and continue with its result once every record persisted so
    /// far is durable.
    Query(Query),
    /// Queue a job behind the records that wait for the file, and continue with the result of
    /// [`ReplicaFile::run`](super::ReplicaFile::run).
    File(FileJob),
    /// Submit a command to the state machine, then continue.
    Command(ReplicaCommand, Box<Step>),
    /// Pause briefly, then continue.
    Sleep(Box<Step>),
    /// End with the first result of [`Wait::poll`].
    Wait(Wait),
    /// Perform the pending restore, if any, with [`ReplicaFile::put`](super::ReplicaFile::put),
    /// unless [`may_restore`] forbids it. The operation then succeeds, whatever the restore's result.
    Restore,
    /// End with this result.
    Done(Result<(), String>),
}

/// A step that reads the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Query {
    /// Does the replica already write under this token?
    IsPrimary(u64),
    /// Which change must the file reach?
    LastChange,
    /// Are enough replicas ready for commits under this token?
    HasCopies(u64),
    /// Has the machine agreed to attach the file?
    IsAttached,
}

/// A step that accesses the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileJob {
    /// Compare every page with its checksum, before a takeover under this token. A large file is
    /// compared afterwards.
    Verify(u64),
    /// Verify that the file has reached this change, and fsync it.
    CatchUp(ChangeId),
    /// Attach the file, which must have reached this change, to a program.
    Attach(ChangeId),
    /// Capture the commits for which the program is blocked in an fsync.
    Commit,
    /// Capture everything that an exited program wrote.
    Flush,
    /// Detach the file from the program.
    Detach,
}

/// A step that waits for the state machine's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Wait {
    /// Until the takeover under this token has an outcome.
    Lead(u64),
    /// Until this transaction is durable. Fails if the replica is no longer the primary.
    Commit(u64),
    /// Until this transaction is durable, or the replica is no longer the primary.
    Flush(u64),
}

/// Returns whether a primary that writes under the fencing token `current` may perform a restore that
/// was requested under `requested`. Under another token, other nodes may have committed since the
/// request, and the restore would discard their commits.
#[must_use]
pub fn may_restore(requested: Option<u64>, current: Option<u64>) -> bool {
    bug!(restore_ignores_its_token => return true);
    requested.is_none() || requested == current
}

impl Operation {
    /// Returns the operation's first step.
    #[must_use]
    pub fn start(self) -> Step {
        match self {
            Operation::Lead(token) => Step::Query(Query::IsPrimary(token)),
            Operation::CatchUp => Step::Query(Query::LastChange),
            Operation::AwaitCopies(token) => Step::Query(Query::HasCopies(token)),
            Operation::Attach(token) => {
                Step::Command(ReplicaCommand::Lend(token), Box::new(Step::Query(Query::IsAttached)))
            }
            Operation::Flush => Step::File(FileJob::Flush),
            Operation::Detach => Step::File(FileJob::Detach),
            Operation::Commit => Step::File(FileJob::Commit),
        }
    }

    /// Returns whether the operation waits for a replica that is being opened, instead of failing.
    #[must_use]
    pub fn waits_until_open(self) -> bool {
        matches!(self, Operation::Lead(_))
    }
}

impl Step {
    /// Returns the steps of a takeover that follow the verification of the file.
    pub(super) fn take_over(token: u64) -> Step {
        let lead = ReplicaCommand::Copy(Command::Lead(token));
        Step::Command(lead, Box::new(Step::Wait(Wait::Lead(token))))
    }
}

impl Query {
    /// Returns the next step.
    #[must_use]
    pub fn answer(self, machine: &ReplicaMachine) -> Step {
        let copy = &machine.copy;
        match self {
            Query::IsPrimary(token) if copy.writes_under() == Some(token) => Step::Done(Ok(())),
            Query::IsPrimary(token) => {
                bug!(takeover_skips_verification => return Step::take_over(token));
                // A takeover removes unreachable members from the in-sync set. If this file turned
                // out to be corrupt afterwards, the only intact replica might be among them.
                Step::File(FileJob::Verify(token))
            }
            Query::LastChange => Step::File(FileJob::CatchUp(copy.stand())),
            Query::HasCopies(token) => {
                if copy.writes_under() != Some(token)
                    || copy.ready_copies() >= copy.required_copies()
                {
                    return Step::Done(Ok(()));
                }
                Step::Sleep(Box::new(Step::Query(self)))
            }
            Query::IsAttached if machine.attached => Step::File(FileJob::Attach(copy.stand())),
            Query::IsAttached => Step::Done(Err(TAKEN_OVER.to_owned())),
        }
    }
}

impl Wait {
    /// Returns the operation's result, or `None` if it must keep waiting.
    #[must_use]
    pub fn poll(self, progress: &ReplicaProgress) -> Option<Result<(), String>> {
        let is_primary = progress.lead == Some(LeadOutcome::Ready);
        match self {
            Wait::Lead(token) if progress.token != Some(token) => None,
            Wait::Lead(_) => Some(match progress.lead? {
                LeadOutcome::Ready => Ok(()),
                LeadOutcome::Cannot(Why::NotInSync) => {
                    Err("the database replica may be missing commits".to_owned())
                }
                LeadOutcome::Cannot(Why::Overtaken) | LeadOutcome::Deposed => {
                    Err(TAKEN_OVER.to_owned())
                }
            }),
            Wait::Commit(_) if !is_primary => Some(Err(TAKEN_OVER.to_owned())),
            Wait::Commit(txid) => {
                bug!(commit_is_released_before_it_is_durable => return Some(Ok(())));
                (progress.durable >= txid).then_some(Ok(()))
            }
            Wait::Flush(txid) => (!is_primary || progress.durable >= txid).then_some(Ok(())),
        }
    }

    /// Returns the operation's error if the replica closes during the wait.
    #[must_use]
    pub fn interrupted(self) -> String {
        match self {
            Wait::Lead(_) | Wait::Flush(_) => "the database replica has failed".to_owned(),
            Wait::Commit(_) => TAKEN_OVER.to_owned(),
        }
    }
}
