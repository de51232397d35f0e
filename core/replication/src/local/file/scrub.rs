//! Compares the pages of an open database with their checksums, so that damage is found while
//! another replica is intact.

use super::origin::lose_if_damaged;
use super::{FileMode, FileResult, Host, ReplicaFile};
use crate::local::disk::{Disk, check_untouched};

impl ReplicaFile {
    /// Verifies a bounded part of the file. See [`Disk::scrub`].
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged, in which case it is repaired once the replica is reopened.
    pub fn scrub(&mut self, host: &mut impl Host, index: u64) -> FileResult<(u64, Option<u64>)> {
        bug!(pages_are_never_scrubbed => return Ok((0, None)));
        match self.mode {
            FileMode::Nothing => return Ok((0, None)),
            FileMode::Copy => check_untouched(host.disk())?,
            FileMode::Program => _ = self.read_unsynced(host)?,
        }
        let scrubbed = host.disk().scrub(index);
        lose_if_damaged(host, scrubbed)
    }

    pub(super) fn scrub_all(&mut self, host: &mut impl Host) -> FileResult {
        let mut next = Some(0);
        while let Some(index) = next {
            (_, next) = self.scrub(host, index)?;
        }
        Ok(())
    }
}
