//! Takes a replica out of service when its file no longer matches its log, and puts it back.
//!
//! Either changes the state from which the log is replayed, so the replica must then be opened again.

use alloc::string::ToString;

use super::{Host, Recovery, ReplicaFile};
use crate::local::disk::{Disk, DiskError, FileError, FileErrorKind, Probe, ReplicaError, has};
use crate::local::machine::ReplicaCommand;
use crate::local::record::{LogStart, ReplicaRecord};

/// Ends an operation that cannot outlast the reopening of its replica.
pub(super) fn fail_on<E: DiskError>(
    recovery: Option<Recovery>,
    disk: &impl Disk<E>,
) -> Result<(), E> {
    recovery.map_or(Ok(()), |recovery| Err(ReplicaError::Reopening(disk.path(), recovery).into()))
}

/// Marks the replica as lost because its file has changed or disappeared, and returns the error.
///
/// This node cannot become the primary until the file has been compared with another in-sync
/// replica, if there is one. The file stays in place until then, and is then quarantined. The
/// replica keeps rejecting old fencing tokens.
pub(super) fn mark_lost<E: DiskError>(host: &mut impl Host<E>) -> Result<ReplicaError, E> {
    reset(host, None)?;
    let path = host.disk().path();
    let loss = match has(host.disk(), Probe::Database) {
        Ok(false) => ReplicaError::Vanished(path),
        _ => ReplicaError::Changed(path),
    };
    host.on_damage(&loss.to_string());
    Ok(loss)
}

/// Passes the result of reading the file on, and marks the replica as lost if that found damage.
pub(super) fn lose_if_damaged<T, E: DiskError>(
    host: &mut impl Host<E>,
    result: Result<T, FileError>,
) -> Result<T, E> {
    match result {
        Err(FileError { kind: FileErrorKind::Changed | FileErrorKind::Damaged, .. }) => {
            Err(mark_lost(host)?.into())
        }
        other => Ok(other?),
    }
}

/// Marks the replica as lost unless the records before `applied` lead to the open file.
pub(super) fn check_log<E: DiskError>(host: &mut impl Host<E>, applied: u64) -> Result<(), E> {
    bug!(older_log_is_trusted => return Ok(()));
    let checksum = host.disk().checksum();
    match host.query(move |_, log| log.leads_to(applied, checksum))? {
        true => Ok(()),
        false => Err(mark_lost(host)?.into()),
    }
}

/// Takes the replica out of service, and has its log discarded when it is next opened. It is then lost,
/// unless the file has the `checksum` at which its last intact history ends.
pub(super) fn reset<E: DiskError>(host: &mut impl Host<E>, checksum: Option<u64>) -> Result<(), E> {
    // The history must be final before it is saved, or the replica could acknowledge a change after it.
    host.command(ReplicaCommand::Freeze)?;
    let (promised, intact) = host.query(|machine, _| {
        let intact = (!machine.copy.is_lost()).then(|| machine.copy.history().clone());
        (machine.copy.promised(), intact)
    })?;

    let mut record = ReplicaRecord::read(host.disk())?;
    let history = intact.or(record.before_loss.take());
    let resumed = history.clone().filter(|it| Some(it.stand().position.checksum) == checksum);
    record.reset(promised, history);
    if let Some(history) = resumed {
        record.start = LogStart::Recovered(history);
        record.change = None;
    }
    host.disk().write_record(&record)?;

    // The record has decided. This only tells the primary, and the operations that wait.
    host.command(ReplicaCommand::Lose)
}

impl ReplicaFile {
    /// Arranges for a log that a scrub has found damaged to be discarded. The replica must then be
    /// reopened, and resumes its history if its file is intact.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or the record cannot be written.
    pub fn discard_log<E: DiskError>(&mut self, host: &mut impl Host<E>) -> Result<(), E> {
        self.capture_written(host)?;
        reset(host, None)
    }
}
