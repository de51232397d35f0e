//! Notices that a running program's database is moved, replaced or overwritten, as by its own restore.
//! The node undoes that, so the files must not move on either.

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use quorate_platform::fs::{self, File};

use crate::error::Error;
use crate::root::stamp;

/// The offset of a database's write version, and its value in WAL mode.
const WRITE_VERSION: (usize, u8) = (18, 2);

#[derive(Debug)]
pub(crate) struct Watched {
    path: PathBuf,
    id: (u64, u64),
    /// `None` for the archive, because closing it would release this process's locks.
    file: Option<File>,
    index: Option<File>,
    /// The checkpoints, and then the header, as of the last check.
    last: Option<(Option<Checkpoints>, [u8; 100])>,
}

/// The salts of the WAL, and the number of its frames that are checkpointed.
type Checkpoints = [[u8; 4]; 3];

impl Watched {
    /// Returns `None` unless `path` names a file.
    pub(crate) fn new(path: &Path, is_archive: bool) -> Option<Watched> {
        let found = path.metadata().ok().filter(|it| it.is_file() && path.is_absolute())?;
        let file = if is_archive { None } else { fs::open(path).ok() };
        let id = stamp(&found).file;
        let mut watched = Watched { path: path.to_owned(), id, file, index: None, last: None };
        watched.is_overwritten();
        Some(watched)
    }

    pub(crate) fn check(&mut self) -> Result<(), Error> {
        let is_replaced = match self.path.metadata() {
            Ok(file) => stamp(&file).file != self.id,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if !is_replaced && !self.is_overwritten() {
            return Ok(());
        }
        Err(Error::DatabaseReplaced(self.path.clone()))
    }

    /// Only a checkpoint changes the header. The WAL may hide any other write from the program.
    fn is_overwritten(&mut self) -> bool {
        let checkpoints = self.checkpoints();
        let mut header = [0; 100];
        if self.file.as_ref().is_none_or(|it| it.read_exact_at(&mut header, 0).is_err()) {
            return false;
        }
        let Some((earlier, old)) = self.last.replace((checkpoints, header)) else { return false };
        let (at, wal) = WRITE_VERSION;
        let has_left_wal = old[at] == wal && header[at] != wal;
        has_left_wal || header != old && earlier.is_some() && earlier == self.checkpoints()
    }

    /// Returns `None` without a WAL index, and during a checkpoint.
    fn checkpoints(&mut self) -> Option<Checkpoints> {
        if self.index.is_none() && self.file.is_some() {
            let mut path = self.path.clone().into_os_string();
            path.push("-shm");
            self.index = fs::open(path).ok();
        }
        let index = self.index.as_ref()?;
        let mut bytes = [0; 132];
        index.read_exact_at(&mut bytes, 0).ok()?;
        if index.metadata().ok()?.nlink() == 0 {
            self.index = None;
            return None;
        }
        let word = |offset: usize| bytes.as_chunks::<4>().0[offset / 4];
        let [frames, copied, attempted] = [16, 96, 128].map(word);
        // An empty WAL has no salts of its own.
        (frames != [0; 4] && copied == attempted).then(|| [word(32), word(36), copied])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_told_from_a_copy() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("main.db");
        let program = rusqlite::Connection::open(&path).unwrap();
        program.execute_batch("PRAGMA journal_mode = WAL").unwrap();
        let backup = fs::read(&path).unwrap();
        let mut watched = Watched::new(&path, false).unwrap();
        for (table, mode) in ["PASSIVE", "TRUNCATE", "TRUNCATE", "FULL"].iter().enumerate() {
            let sql = format!("CREATE TABLE t{table} (x); PRAGMA wal_checkpoint({mode})");
            program.execute_batch(&sql).unwrap();
            watched.check().unwrap();
        }
        fs::write(&path, backup).unwrap();
        assert!(watched.check().is_err());
    }
}
