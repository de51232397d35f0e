//! A log with a spare copy in its subdirectory `spare`, for state that no other node has.
//!
//! Each change goes to the log and then to the spare before it is acknowledged, so either is
//! complete by itself. Earlier versions write only the log, which is then ahead.

use std::path::Path;

use super::probe::Probe;
use super::salvage::{Replacement, preserve};
use super::{FILE_NAME, Storage, StorageError, catch_corruption, io_error};
use crate::disk::damage::{self, Finding, Repair};

/// Name of the spare's directory.
const DIR: &str = "spare";

/// An intact log, with the number of its records.
struct Intact {
    storage: Storage,
    records: usize,
}

impl Intact {
    fn open(folder: &Path) -> Result<Intact, StorageError> {
        let storage = Storage::open(folder)?;
        let count =
            || storage.records()?.try_fold(0, |count, record| Ok(record?.1.map(|_| count + 1)?));
        let records = catch_corruption(count)?;
        storage.verify_start(u64::MAX)?;
        Ok(Intact { storage, records })
    }

    fn state(&self) -> (u64, usize) {
        (self.storage.next_position(), self.records)
    }

    /// Replaces the log in `folder` with a copy of this one. `problem` describes its damage, if any.
    fn copy_to(&self, folder: &Path, problem: Option<String>) -> Result<Storage, StorageError> {
        let mut copy = Replacement::begin(folder, true)?;
        for record in self.storage.records()? {
            let (position, bytes) = record?;
            copy.push(position, bytes?);
        }
        let retire = |folder: &Path| if problem.is_some() { preserve(folder) } else { Ok(()) };
        copy.install(self.storage.next_position(), retire)?;
        if let Some(problem) = problem {
            let remedy = "restored from its other copy on this disk";
            Finding::new(&folder.join(FILE_NAME), &problem, Repair::Done, remedy).report();
        }
        Storage::open(folder)
    }
}

impl Storage {
    /// Opens the log in `folder` and its spare, and replaces either with the other if it is damaged
    /// or behind. Fails with the log's error if neither is intact.
    pub(crate) fn open_with_spare(folder: &Path) -> Result<Storage, StorageError> {
        let spare_folder = folder.join(DIR);
        let log = match Intact::open(folder) {
            Err(error) if !error.is_unusable() => return Err(error),
            log => log,
        };
        let has_spare = spare_folder.join(FILE_NAME).symlink_metadata().is_ok();
        let spare = match has_spare.then(|| Intact::open(&spare_folder)) {
            Some(Err(error)) if !error.is_unusable() => return Err(error),
            spare => spare,
        };
        let (mut log, spare) = match (log, spare) {
            (Ok(log), Some(Ok(spare))) if log.state() == spare.state() => {
                (log.storage, spare.storage)
            }
            (Ok(log), Some(Ok(spare))) if log.state().0 < spare.state().0 => {
                drop(log);
                let problem = "it is missing, or is an older copy".to_owned();
                (spare.copy_to(folder, Some(problem))?, spare.storage)
            }
            (Err(error), Some(Ok(spare))) => {
                (spare.copy_to(folder, Some(error.problem()))?, spare.storage)
            }
            (Ok(log), spare) => {
                // A spare that is only behind is the result of a crash, or of an earlier version.
                let problem = spare.and_then(Result::err).map(|error| error.problem());
                let spare = log.copy_to(&spare_folder, problem)?;
                (log.storage, spare)
            }
            (Err(error), _) => return Err(error),
        };
        log.spare = Some(Box::new(spare));
        Ok(log)
    }

    /// Moves the closed log in `folder` and its spare aside, so that both start empty.
    pub(crate) fn discard_with_spare(folder: &Path) -> Result<(), StorageError> {
        for folder in [&folder.join(DIR), folder].into_iter().filter(|folder| folder.is_dir()) {
            preserve(folder)?;
            damage::set_aside(&folder.join(FILE_NAME)).map_err(io_error)?;
        }
        Ok(())
    }

    /// Returns the probes of this log and of its spare.
    pub(crate) fn probes(&self) -> Vec<Probe> {
        self.probe()
            .into_iter()
            .chain(self.spare.as_ref().and_then(|spare| spare.probe()))
            .collect()
    }
}
