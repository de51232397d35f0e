//! Compares the pages of an open database with their checksums, so that damage is found while
//! another replica is intact.
//!
//! A difference that no commit explains is damage, even on the primary. Adopting it as a change
//! would overwrite the intact replicas.

use alloc::string::ToString;

use super::loss::lose_if_damaged;
use super::{FileMode, Host, ReplicaFile};
use crate::local::disk::{Disk, DiskError, Probe, ReplicaError, check_untouched, has};

/// Maximum size of a database that is verified before its program starts, in bytes. Reading a larger
/// one would make a switchover's duration depend on its size.
pub const MAX_BLOCKING_VERIFY_BYTES: u64 = 64 << 20;

impl ReplicaFile {
    /// Starts verifying a large file in the background, and returns whether it did. The in-sync set
    /// never shrinks below `copies`, so it still has another replica if this one proves damaged.
    pub(super) fn defer_verification<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<bool, E> {
        let is_deferred = host.disk().length() > MAX_BLOCKING_VERIFY_BYTES
            && host.query(|it, _| it.copy.required_copies() > 1)?;
        // Starting again would keep a program that restarts often from ever being verified.
        self.unverified = is_deferred.then_some(self.unverified.unwrap_or(0));
        Ok(is_deferred)
    }

    /// Verifies a replica before a takeover.
    pub(super) fn verify<E: DiskError>(&mut self, host: &mut impl Host<E>) -> Result<(), E> {
        if self.mode != FileMode::Copy {
            return Ok(());
        }
        // The open file may be intact, but no longer at the database's path.
        check_untouched(host.disk())?;
        if self.defer_verification(host)? {
            host.disk().skip_verification();
            return Ok(());
        }
        let verified = host.disk().verify();
        lose_if_damaged(host, verified)
    }

    /// Verifies a bounded part of the file. See [`Disk::scrub`].
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged, in which case it is repaired once the replica is reopened.
    pub fn scrub<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        index: u64,
    ) -> Result<(u64, Option<u64>), E> {
        bug!(pages_are_never_scrubbed => return Ok((0, None)));
        match self.mode {
            FileMode::Nothing => return Ok((0, None)),
            FileMode::Copy => check_untouched(host.disk())?,
            FileMode::Program => _ = self.read_unsynced(host)?,
        }
        self.reject_stray_wal(host)?;
        let scrubbed = host.disk().scrub(index);
        lose_if_damaged(host, scrubbed)
    }

    /// Moves a WAL away from a replica, which has none of its own. SQLite would apply it to the file.
    pub(super) fn reject_stray_wal<E: DiskError>(&self, host: &mut impl Host<E>) -> Result<(), E> {
        if self.mode != FileMode::Copy || self.status.edited || !has(host.disk(), Probe::Wal)? {
            return Ok(());
        }
        host.disk().move_wal()?;
        let error = ReplicaError::StrayWal(host.disk().path());
        host.on_damage(&error.to_string());
        Err(error.into())
    }

    pub(super) fn scrub_all<E: DiskError>(&mut self, host: &mut impl Host<E>) -> Result<(), E> {
        let mut next = Some(0);
        while let Some(index) = next {
            (_, next) = self.scrub(host, index)?;
        }
        Ok(())
    }
}
