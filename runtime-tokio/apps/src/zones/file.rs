//! A standby replica of another zone's database. It is stored at the path where the program expects
//! its database, so that the program can start immediately after a promotion.
//!
//! A state directory marks the file as a standby replica. While that directory exists, neither a
//! program nor any other part of this node opens the file.
//!
//! ```text
//! DATA/apps/NAME/zone/DB/applied          the file's state after the last fully applied change
//! DATA/apps/NAME/zone/DB/fetched-SUM.ltx  a received change, until applied; redone after a crash
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use quorate_core::apps::zone::standby::LocalFile;
use quorate_core::replication::Position;
use quorate_core::replication::local::{self, Disk};
use quorate_database::Pages;
use tracing::warn;

use crate::databases::disk::DatabaseDisk;

/// A standby replica of one database. See the [module documentation](self).
#[derive(Debug)]
pub(super) struct StandbyFile {
    disk: DatabaseDisk,
    file: local::StandbyFile,
}

impl StandbyFile {
    /// Opens the file at `path`, which no other process may be using.
    pub(super) fn open(folder: PathBuf, path: &Path) -> Result<StandbyFile, String> {
        fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        let mut disk = DatabaseDisk::new(&folder, path);
        let file = local::StandbyFile::open(&mut disk)?;
        Ok(StandbyFile { disk, file })
    }

    /// Returns the file's checksum, and its position if it is a replica.
    pub(super) fn state(&self) -> LocalFile {
        LocalFile { changes: self.file.changes(), checksum: self.checksum() }
    }

    /// Whether the last writer was a program of this zone or an operator.
    pub(super) fn is_own(&self) -> bool {
        self.file.is_own()
    }

    /// Returns the paths of the state directory and of the database file.
    pub(super) fn paths(&self) -> (&Path, &Path) {
        (&self.disk.folder, &self.disk.path)
    }

    pub(super) fn checksum(&self) -> u64 {
        self.disk.checksum()
    }

    /// Whether the file has not been deleted, replaced or written to by another program.
    pub(super) fn is_untouched(&self) -> bool {
        self.disk.is_untouched()
    }

    pub(super) fn pages(&self) -> Pages {
        self.disk.pages()
    }

    /// Saves a quarantined copy of the file before the primary zone's state overwrites it. Returns
    /// the copy's path.
    pub(super) fn quarantine(&mut self) -> Result<PathBuf, String> {
        let name = local::StandbyFile::quarantine(&mut self.disk)?;
        let (file, path) = (name.display(), self.disk.path.display());
        warn!(%file, "another zone has taken over {path} without the latest commits made here: the local database was quarantined");
        Ok(name)
    }

    /// Applies the received change that leads to position `to`.
    pub(super) fn apply(&mut self, to: Position) -> Result<(), String> {
        self.file.apply(&mut self.disk, to)
    }
}
