//! A standby replica of another zone's database. It has no log: each change is stored as fetched
//! pages, applied, and applied again after a crash.

use alloc::format;
use alloc::string::String;

use super::disk::{AppliedMark, Disk};
use crate::Position;

/// The state of an open standby replica. Its [`Disk`] has a state directory of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyFile {
    changes: u64,
    is_own: bool,
}

impl StandbyFile {
    /// Opens the file, which no other process may be using, and completes a partly applied change.
    ///
    /// # Errors
    ///
    /// Fails if the file is in use, or cannot be read or written.
    pub fn open(disk: &mut impl Disk) -> Result<StandbyFile, String> {
        let Some(mark) = AppliedMark::read(disk)?.filter(|_| disk.exists()) else {
            if let Some(pending) = disk.fetched()? {
                disk.remove_fetched(pending)?;
            }
            let is_own = disk.take()?;
            if !is_own {
                disk.open(0)?;
            }
            return Ok(StandbyFile { changes: 0, is_own });
        };
        disk.open(mark.page_size)?;
        let mut file = StandbyFile { changes: mark.applied, is_own: false };
        match disk.fetched()? {
            Some(pending) => file.put(disk, pending)?,
            // Pages that another process has written are detected with the next change.
            None => file.is_own = mark.checksum != disk.checksum(),
        }
        Ok(file)
    }

    /// Returns whether the last writer was a program of this zone or an operator.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.is_own
    }

    /// Returns the number of the primary's last change that the file has, if it is a replica.
    #[must_use]
    pub fn changes(&self) -> Option<u64> {
        (!self.is_own && self.changes > 0).then_some(self.changes)
    }

    /// Saves a quarantined copy of the file before the primary zone's state overwrites it.
    ///
    /// # Errors
    ///
    /// Fails if the copy cannot be written.
    pub fn quarantine<D: Disk>(disk: &mut D) -> Result<D::Name, String> {
        let name = disk.quarantine_copy()?;
        disk.prune_quarantined();
        Ok(name)
    }

    /// Applies the fetched pages that lead to position `to`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, or has another checksum afterwards. It must then be
    /// opened again.
    pub fn apply(&mut self, disk: &mut impl Disk, to: Position) -> Result<(), String> {
        if self.is_own || self.changes == 0 {
            // Mark the file as a replica first, so that the change is applied again after a crash.
            AppliedMark::write(disk, self.changes)?;
        }
        self.put(disk, to.checksum)?;
        match disk.checksum() == to.checksum {
            true => Ok(()),
            false => Err(format!("{} does not match the primary zone's database", disk.path())),
        }
    }

    fn put(&mut self, disk: &mut impl Disk, checksum: u64) -> Result<(), String> {
        let last = disk.apply_fetched(checksum)?;
        disk.fsync()?;
        (self.changes, self.is_own) = (last, false);
        AppliedMark::write(disk, self.changes)?;
        disk.remove_fetched(checksum)
    }
}
