//! Restores a state machine by replaying its persisted records in order: first the record log, then
//! the journal.

use quorate_machine::Machine;
use tracing::{debug, error, warn};

use crate::disk::journal::Journal;
use crate::disk::storage::{Checked, Corrupted, Storage, StorageError, catch_corruption};
use crate::host::delegate::Delegate;
use crate::host::handle::HostError;
use crate::host::image::{self, IndexSnapshots};
use crate::net::frame::{Codec, Lane};

/// Replays into `machine` every record that the index snapshot does not cover, and reports each to
/// `delegate`.
pub(crate) fn restore<E: Delegate, C: Codec<E::Machine>>(
    storage: &Storage,
    journal: Option<&Journal>,
    codec: &C,
    machine: &mut E::Machine,
    delegate: &mut E,
) -> Result<IndexSnapshots, HostError> {
    let mut read = None;
    catch_corruption(|| match replay_log(storage, codec, machine, delegate) {
        Err(HostError::Storage(error)) => Err(error),
        other => {
            read = Some(other);
            Ok(())
        }
    })?;
    let images = read.transpose()?.unwrap_or_default();
    let log = storage.next_position();
    if let Some(read) = delegate.next_position(machine).filter(|read| *read != log) {
        return Err(StorageError::Misplaced { log, read }.into());
    }
    journal.map_or(Ok(()), |journal| replay_journal(journal, codec, machine, delegate))?;
    delegate.restored(machine);
    Ok(images)
}

/// Loads the index snapshot into the machine, if there is a usable one. Returns the position at
/// which to resume replay, and the snapshot's size in bytes.
fn resume<E: Delegate, C: Codec<E::Machine>>(
    storage: &Storage,
    codec: &C,
    machine: &mut E::Machine,
    delegate: &mut E,
) -> Option<(u64, u64)> {
    let image = image::read(storage)?;
    let recall = |positions: &[u64]| {
        let record = |found: Option<Checked>| match found {
            Some(found) => codec.decode_record(Lane::Store, found.ok()?).ok().map(Some),
            None => Some(None),
        };
        // If a record is corrupt, fall back to replaying the whole log, which reports the
        // corruption.
        storage.read(positions).ok()?.into_iter().map(record).collect::<Option<Vec<_>>>()
    };
    let mut recall = |positions: &[u64]| recall(positions).unwrap_or_default();
    let next = delegate.resume(machine, &image, &mut recall)?;
    debug!(next, "loaded the index snapshot; replaying the log from this position");
    Some((next, image.len() as u64))
}

/// Replays the record log, using the codec's placeholder for a corrupt record. Truncates a corrupt
/// tail for which there are no placeholders.
fn replay_log<E: Delegate, C: Codec<E::Machine>>(
    storage: &Storage,
    codec: &C,
    machine: &mut E::Machine,
    delegate: &mut E,
) -> Result<IndexSnapshots, HostError> {
    let (first, image_bytes) = resume(storage, codec, machine, delegate).unwrap_or_default();
    let (mut tail, mut end): (Vec<Corrupted>, u64) = (Vec::new(), first);
    let mut read_bytes = 0;
    for entry in storage.records_from(first)? {
        match entry? {
            (position, Err(report)) => match codec.damaged_record(position) {
                Some(record) if tail.is_empty() => {
                    error!(%report, "found a corrupt record");
                    delegate.corrupted(report);
                    machine.restore(record);
                    end = position + 1;
                }
                _ => tail.push(report),
            },
            (position, Ok(bytes)) => {
                if let Some(&report) = tail.first() {
                    return Err(StorageError::Corrupted(report).into());
                }
                read_bytes += bytes.len() as u64;
                let record = codec.decode_record(Lane::Store, bytes);
                let record = record.map_err(|error| HostError::Undecodable { position, error })?;
                delegate.record(Lane::Store, position, &record);
                machine.restore(record);
                end = position + 1;
            }
        }
    }
    if !tail.is_empty() {
        storage.cut(end)?;
    }
    for report in tail {
        error!(%report, "truncated the corrupt tail of the record log");
        delegate.corrupted(report);
    }
    Ok(IndexSnapshots::of(storage, image_bytes, read_bytes))
}

/// Replays all records of the journal, after those of the record log.
fn replay_journal<E: Delegate, C: Codec<E::Machine>>(
    journal: &Journal,
    codec: &C,
    machine: &mut E::Machine,
    delegate: &mut E,
) -> Result<(), HostError> {
    for entry in journal.records() {
        let (position, bytes) = entry?;
        let record = codec.decode_record(Lane::Journal, bytes);
        let record = record.map_err(|error| HostError::Undecodable { position, error })?;
        delegate.record(Lane::Journal, position, &record);
        machine.restore(record);
    }
    if let Some(cut) = journal.cut() {
        warn!(%cut, "truncated the invalid end of the journal");
    }
    Ok(())
}
