//! Takes a replica out of service when its file no longer matches its log, and puts it back.
//!
//! Either changes the state from which the log is replayed, so the replica must then be opened again.

use alloc::format;
use alloc::string::String;
use core::fmt;

use super::{FileResult, Host, ReplicaFile};
use crate::local::disk::{Disk, FileError, FileErrorKind, Probe, has};
use crate::local::machine::ReplicaCommand;
use crate::local::record::{LogStart, ReplicaRecord};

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

/// Ends an operation that cannot outlast the reopening of its replica.
pub(super) fn fail_on(recovery: Option<Recovery>, disk: &impl Disk) -> FileResult {
    recovery.map_or(Ok(()), |recovery| Err(format!("{} {recovery}", disk.path())))
}

/// Marks the replica as lost because its file has changed or disappeared, and returns the error
/// message.
///
/// This node cannot become the primary until the file has been compared with another in-sync
/// replica, if there is one. The file stays in place until then, and is then quarantined. The
/// replica keeps rejecting old fencing tokens.
pub(super) fn mark_lost(host: &mut impl Host) -> FileResult<String> {
    reset(host, None)?;
    let path = host.disk().path();
    let message = match has(host.disk(), Probe::Database) {
        Ok(false) => format!("{path} does not exist"),
        _ => format!(
            "{path} was changed from outside or is damaged, and is compared with the other replicas"
        ),
    };
    host.on_damage(&message);
    Ok(message)
}

/// Passes the result of reading the file on, and marks the replica as lost if that found damage.
pub(super) fn lose_if_damaged<T>(
    host: &mut impl Host,
    result: Result<T, FileError>,
) -> FileResult<T> {
    match result {
        Err(FileError { kind: FileErrorKind::Changed | FileErrorKind::Damaged, .. }) => {
            Err(mark_lost(host)?)
        }
        other => Ok(other?),
    }
}

/// Marks the replica as lost unless the records before `applied` lead to the open file.
pub(super) fn check_log(host: &mut impl Host, applied: u64) -> FileResult {
    bug!(older_log_is_trusted => return Ok(()));
    let checksum = host.disk().checksum();
    match host.query(move |_, log| log.leads_to(applied, checksum))? {
        true => Ok(()),
        false => Err(mark_lost(host)?),
    }
}

/// Takes the replica out of service, and has its log discarded when it is next opened. It is then lost,
/// unless the file has the `checksum` at which its last intact history ends.
pub(super) fn reset(host: &mut impl Host, checksum: Option<u64>) -> FileResult {
    // The history must be final before it is saved, or the replica could acknowledge a change after it.
    host.command(ReplicaCommand::Freeze)?;
    let (promised, intact) = host.query(|it, _| {
        (it.copy.promised(), (!it.copy.is_lost()).then(|| it.copy.history().clone()))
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
    pub fn discard_log(&mut self, host: &mut impl Host) -> FileResult {
        self.capture_written(host)?;
        reset(host, None)
    }
}
