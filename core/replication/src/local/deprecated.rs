//! The steps in which a host opened a replica before [`prepare`] took them all at once.

use quorate_machine::NodeId;

use super::disk::{Disk, DiskError, Probe, ReplicaError, has};
use super::opening::{Circumstances, Loaded, LogCondition, Prepared, is_outdated, prepare};
use super::record::{Phase, ReplicaRecord};
use crate::{Config, InSync};

fn give_up_log<E: DiskError>(disk: &mut impl Disk<E>) -> Result<(), E> {
    let mut record = ReplicaRecord::read_or_lost(disk)?;
    if record.phase != Phase::Resetting {
        record.reset(0, None);
    }
    disk.write_record(&record)
}

/// Marks a replica that has no log as lost. Must be called before the log is opened, which creates it.
///
/// # Errors
///
/// Fails if the record cannot be read or written.
#[deprecated(note = "use `prepare`")]
pub fn distrust_if_new<E: DiskError>(disk: &mut impl Disk<E>) -> Result<(), E> {
    if has(disk, Probe::Log)? { Ok(()) } else { give_up_log(disk) }
}

/// Marks a replica whose log is damaged as lost. Must be called before [`load`].
///
/// # Errors
///
/// Fails if the record cannot be read or written.
#[deprecated(note = "use `prepare`")]
pub fn discard_damaged_log<E: DiskError>(disk: &mut impl Disk<E>) -> Result<(), E> {
    give_up_log(disk)
}

/// Marks a replica in a copied data directory as lost if it may be missing acknowledged commits, and returns
/// whether it did. `promised` is the highest fencing token in its log, and `set` must be from a linearizable
/// read. Must be called before [`load`].
///
/// # Errors
///
/// Fails if the record cannot be read or written.
#[deprecated(note = "use `prepare`")]
pub fn discard_if_outdated<E: DiskError>(
    disk: &mut impl Disk<E>,
    me: NodeId,
    promised: u64,
    set: Option<&InSync>,
) -> Result<bool, E> {
    let mut record = ReplicaRecord::read_or_lost(disk)?;
    if !set.is_some_and(|set| is_outdated(&record, promised, me, set)) {
        return Ok(false);
    }
    record.reset(promised, None);
    disk.write_record(&record).map(|()| true)
}

/// Prepares a replica for opening, after [`distrust_if_new`]. Its log must be closed. Parent directories are
/// created only if the database `is_in_data_directory`.
///
/// # Errors
///
/// Fails if the replica's files cannot be examined or written.
#[deprecated(note = "use `prepare`")]
pub fn load<E: DiskError>(
    disk: &mut impl Disk<E>,
    config: Config,
    is_in_data_directory: bool,
) -> Result<Loaded, E> {
    let mut circumstances = Circumstances::new(LogCondition::Intact(0));
    circumstances.creates_directories = is_in_data_directory;
    match prepare(disk, config, circumstances)? {
        Prepared::Ready(loaded, _) => Ok(*loaded),
        Prepared::Refused(_) => Err(ReplicaError::DamagedAfterRestore(disk.path()).into()),
    }
}

/// Compares a closed replica's file with its state at the close, and records the verdict.
///
/// # Errors
///
/// Fails if the replica's files cannot be examined or written.
#[deprecated(note = "use `prepare`")]
#[expect(deprecated, reason = "it is a part of that function")]
pub fn inspect<E: DiskError>(disk: &mut impl Disk<E>) -> Result<(), E> {
    match ReplicaRecord::read_or_lost(disk)?.phase {
        Phase::Closed(..) => load(disk, Config::default(), false).map(drop),
        _ => Ok(()),
    }
}
