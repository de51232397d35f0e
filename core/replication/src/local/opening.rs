//! Decides how a closed replica is opened, from its record and from what its directory looks like.
//!
//! [`open`] is a pure function, and its test tries every kind of input. It runs before the log is replayed,
//! because it decides whether the log counts at all. [`prepare`] gathers its inputs and stores its result.
//! Whether the file then matches the log is for [`ReplicaFile`](super::ReplicaFile) to find out.

use alloc::boxed::Box;

use quorate_machine::{Machine, NodeId};

use super::disk::{Disk, DiskError};
use super::log::ReplicaLog;
use super::machine::ReplicaMachine;
use super::offline::{FileFacts, change_since};
use super::record::{AppliedMark, LogStart, OfflineChange, Phase, ReplicaRecord, Seal, Stored};
use crate::{Config, InSync, Record, ReplicaState, Replication};

#[cfg(test)]
mod tests;

/// What a host has found when it has read a replica's whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LogCondition {
    /// There is no log.
    Missing,
    /// A part of it fails its checksum.
    Damaged,
    /// It is intact, and this is its highest fencing token.
    Intact(u64),
}

/// What only the host can know about a replica that is about to be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Circumstances {
    /// The condition of its log.
    pub log: LogCondition,
    /// Set if the data directory may be an old copy: this node, and the in-sync set. The set must be from a
    /// linearizable read, because this node's registry may be as old as the database.
    pub copied: Option<(NodeId, InSync)>,
    /// Whether the application has no in-sync set of its own, so that the recorded location can only be
    /// that of a removed application with the same name.
    pub is_new_application: bool,
    /// Whether missing parent directories are created. Outside the data directory, a path may be mistyped, or
    /// on a volume that is not mounted yet.
    pub creates_directories: bool,
}

impl Circumstances {
    /// Returns those of an ordinary replica inside the data directory.
    #[must_use]
    pub fn new(log: LogCondition) -> Circumstances {
        Circumstances { log, copied: None, is_new_application: false, creates_directories: true }
    }
}

/// The inputs of [`open`], besides the record.
#[derive(Clone, Debug)]
struct Observed {
    circumstances: Circumstances,
    /// Whether the database has another path than the record's location.
    has_moved: bool,
    file: FileFacts,
    /// The file's checksum, if the record has a seal for this file.
    checksum: Option<u64>,
}

/// Why a replica has lost its log when it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Loss {
    /// Its record is missing or damaged.
    Record,
    /// Its log is missing or damaged.
    Log,
    /// Its directory is a copy, which may lack commits that the replica has acknowledged since.
    OldCopy,
}

/// What happens to a replica next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "one value exists for a moment")]
enum Opening {
    /// The file does not match its seal, and no other replica can repair it. Only an operator can help.
    Refused(Seal),
    /// The replica continues with this record. Its log is discarded first if the phase says so.
    Continues {
        record: ReplicaRecord,
        /// Whether the file must not be used while the replica is lost, even if there is no other.
        has_damaged_file: bool,
        loss: Option<Loss>,
    },
}

fn open(stored: Stored<ReplicaRecord>, seen: &Observed) -> Opening {
    let Circumstances { log, copied, is_new_application, .. } = &seen.circumstances;
    let promised = if let LogCondition::Intact(token) = *log { token } else { 0 };
    let mut loss = None;

    // Without its record, a log cannot be replayed. Without either, the disk may have been wiped while the
    // replica is still in the in-sync set, so a file at the database's path proves nothing.
    let is_new = stored == Stored::Missing && *log == LogCondition::Missing;
    let mut record = stored.intact().unwrap_or_else(|| {
        loss = (!is_new).then_some(Loss::Record);
        ReplicaRecord { promised, ..ReplicaRecord::lost() }
    });
    bug!(wiped_replica_trusts_its_file => if is_new { record.start = LogStart::Empty });

    if let Some(seal) = record.seal.take()
        && seen.checksum.is_some_and(|checksum| checksum != seal.checksum)
    {
        return Opening::Refused(seal);
    }

    if copied.as_ref().is_some_and(|(me, set)| is_outdated(&record, promised, *me, set)) {
        // This also drops the history of an earlier reset, with which the file would be trusted again.
        record.reset(promised, None);
        loss = loss.or(Some(Loss::OldCopy));
    }
    let has_log = matches!(log, LogCondition::Intact(_));
    if !has_log && record.phase != Phase::Resetting {
        record.reset(promised, None);
        loss = Some(Loss::Log);
    }

    // The verdict is stored now, because the file's metadata changes as soon as the replica writes to it.
    if let Phase::Closed(mark, closed) = record.phase {
        record.phase = Phase::Following(mark);
        let change = change_since(&closed, &seen.file);
        record.change = change.or(record.change);
        if let Some(OfflineChange::Edited { .. }) = change {
            record.phase = Phase::IN_USE;
            // The verdict applies to this file, and not to one that replaces it before it is adopted.
            record.lent = seen.file.fingerprint;
        }
    }

    let has_moved = seen.has_moved && !is_new_application;
    if seen.has_moved && *is_new_application {
        record.location = None;
    }
    let has_damaged_file = is_unusable(&record, has_moved, &seen.file);
    Opening::Continues { record, has_damaged_file, loss }
}

/// Returns whether a replica in a copied directory may lack acknowledged commits, and can be rebuilt.
fn is_outdated(record: &ReplicaRecord, promised: u64, me: NodeId, set: &InSync) -> bool {
    bug!(copied_replica_is_trusted => return false);
    // A token is used only once, so nothing is acknowledged under it after its program has stopped.
    let is_final = matches!(record.phase, Phase::Closed(_, it) if it.stopped || set.primary == me);
    let is_current = is_final && promised >= set.token;
    !is_current && !set.members.iter().eq([&me])
}

/// Returns whether a lost replica's file must not be used even if there is no other replica.
fn is_unusable(record: &ReplicaRecord, has_moved: bool, file: &FileFacts) -> bool {
    if has_moved {
        // A file at a new path may be an older copy. Only one that was found to continue the replica's
        // history is accepted, which is recorded by keeping that history and forgetting the lent file.
        return record.before_loss.is_none() || record.lent.is_some();
    }
    // The replica was lost although it still has the program's file, so that file is damaged. If an operator
    // has overwritten it instead, the operator decides.
    let is_lent = record.lent.zip(file.fingerprint).is_some_and(|(a, b)| a.identity == b.identity);
    is_lent && record.before_loss.is_some() && record.change != Some(OfflineChange::Replaced)
}

/// A replica before its log is replayed into `machine` and `log`.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The state machine.
    pub machine: ReplicaMachine,
    /// The log's bookkeeping.
    pub log: ReplicaLog,
    /// The file's state after its last fsync, or `None` if a program wrote last.
    pub mark: Option<AppliedMark>,
}

/// The result of [`prepare`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Prepared {
    /// The log can be replayed. If the replica has just lost it, the cause is given for the operator.
    Ready(Box<Loaded>, Option<Loss>),
    /// The file was damaged after it had got this seal. Nothing has been changed.
    Refused(Seal),
}

/// Prepares a replica for opening. Its log must be closed, and must not have been created by that check.
///
/// # Errors
///
/// Fails if the replica's files cannot be examined or written.
pub fn prepare<E: DiskError>(
    disk: &mut impl Disk<E>,
    config: Config,
    circumstances: Circumstances,
) -> Result<Prepared, E> {
    bug!(damaged_log_is_never_rebuilt => if circumstances.log == LogCondition::Damaged {
        return Err(super::disk::ReplicaError::Unusable("the log is damaged".into()).into());
    });

    let stored = disk.read_record()?;
    let before = stored.clone().intact();
    let creates_directories = circumstances.creates_directories;
    let seen = observe(disk, before.as_ref(), circumstances)?;
    let (mut record, has_damaged_file, loss) = match open(stored, &seen) {
        Opening::Refused(seal) => return Ok(Prepared::Refused(seal)),
        Opening::Continues { record, has_damaged_file, loss } => (record, has_damaged_file, loss),
    };

    if before.as_ref() != Some(&record) {
        disk.write_record(&record)?;
    }

    // The phase is stored before the log is touched and left after, so an interruption repeats this.
    if record.phase == Phase::Resetting {
        disk.discard_log()?;
        record.phase = Phase::IN_USE;
        disk.write_record(&record)?;
    }

    if seen.file.has_sentinel {
        disk.remove_sentinel()?;
    }
    if creates_directories {
        disk.create_directories()?;
    }

    Ok(Prepared::Ready(Box::new(Loaded::new(record, config, has_damaged_file)), loss))
}

fn observe<E: DiskError>(
    disk: &impl Disk<E>,
    record: Option<&ReplicaRecord>,
    circumstances: Circumstances,
) -> Result<Observed, E> {
    let mut seen =
        Observed { circumstances, has_moved: false, file: FileFacts::default(), checksum: None };
    let Some(record) = record else { return Ok(seen) };

    seen.has_moved =
        record.location.as_ref().zip(disk.location()).is_some_and(|(then, now)| *then != now);

    // Otherwise a file that cannot be examined must not keep another replica's from replacing it.
    let was_lost = record.lent.is_some() && record.before_loss.is_some();
    if matches!(record.phase, Phase::Closed(..)) || record.seal.is_some() || was_lost {
        seen.file = FileFacts::of(disk)?;
    }

    if record.seal.is_some_and(|seal| seen.file.fingerprint == Some(seal.file)) {
        seen.checksum = disk.checksum_at_rest()?;
    }
    Ok(seen)
}

impl Loaded {
    fn new(record: ReplicaRecord, config: Config, has_damaged_file: bool) -> Loaded {
        let ReplicaRecord { phase, promised, start, .. } = record;
        let mut copy = Replication { has_damaged_file, ..Replication::new(config) };
        match start {
            LogStart::Empty => {}
            LogStart::Lost => {
                copy.restore(Record::Promised(promised));
                // Replaying the log overrides this if the replica has since received another's state.
                copy.restore(Record::Lost);
            }
            LogStart::Recovered(history) => {
                copy.restore(Record::Kept(Box::new(ReplicaState { promised, history })));
            }
        }

        let mark = phase.mark();
        let log = ReplicaLog::new(mark.map_or(0, |mark| mark.applied), copy.stand().position);
        Loaded { machine: ReplicaMachine::new(copy, mark.is_none()), log, mark }
    }
}
