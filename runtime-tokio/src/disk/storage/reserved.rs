//! A record log's file that can be written on a full disk, if it may use the node's [`reserve`].

use std::fs::File;
use std::path::{Path, PathBuf};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use super::file::pass_on_locks;
use crate::disk::reserve::{self, MAX_AHEAD_BYTES, Purpose, Reserve};

#[derive(Debug)]
pub(super) struct Reserved {
    backend: FileBackend,
    log: PathBuf,
}

impl Reserved {
    /// Wraps `file`, whose path is or will be `log`.
    pub(super) fn new(file: File, log: &Path) -> Reserved {
        Reserved { backend: FileBackend::new(file), log: log.to_owned() }
    }
}

impl StorageBackend for Reserved {
    pass_on_locks!(backend);

    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let Some(reserve) = Reserve::of(&self.log) else { return self.backend.set_len(len) };

        // Truncating frees the blocks that are allocated ahead. To redb, a file that stays longer looks
        // as after a crash before this call.
        let is_truncated = (len..=MAX_AHEAD_BYTES).contains(&self.backend.len()?);
        if is_truncated && reserve.level().is_ok_and(|it| it.refuses_data()) {
            return Ok(());
        }
        self.backend.set_len(len)?;
        reserve::allocate_ahead(&self.log);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(reserve::retry(&self.log, Purpose::Store, || Ok(self.backend.write(offset, data)?))?)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }
}
