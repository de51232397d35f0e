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

use std::io;
use std::path::{Path, PathBuf};

use quorate_core::apps::zone::standby::LocalFile;
use quorate_core::replication::local::{Disk, StandbyDisk, StandbyFile};
use quorate_platform::fs;

use crate::databases::disk::DatabaseDisk;
use crate::databases::error_text;

/// An open standby replica of one database. See the [module documentation](self).
#[derive(Debug)]
pub(super) struct OpenStandby {
    pub(super) disk: DatabaseDisk,
    pub(super) file: StandbyFile,
}

impl OpenStandby {
    /// Returns the file's checksum, and its position if it is a replica.
    pub(super) fn state(&self) -> LocalFile {
        LocalFile { changes: self.file.changes(), checksum: self.disk.checksum() }
    }
}

/// Returns the directory of this zone's own replica of the same database.
pub(super) fn own_folder(standby: &DatabaseDisk) -> PathBuf {
    let database = standby.folder.file_name().expect("the directory has the database's name");
    parent(&standby.folder).with_file_name("database").join(database)
}

fn parent(folder: &Path) -> &Path {
    folder.parent().expect("the directory is in an application's")
}

fn sync_parent(folder: &Path) -> io::Result<()> {
    fs::open(parent(folder))?.sync_all()
}

/// Durably removes a directory with its contents, if it exists.
pub(super) fn remove_folder(folder: &Path) -> Result<(), String> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(folder)).map_err(error_text),
    }
}

impl StandbyDisk for DatabaseDisk {
    fn is_standby(&self) -> bool {
        self.folder.is_dir()
    }

    fn mark_standby(&mut self) -> Result<(), String> {
        fs::create_dir_all(&self.folder).map_err(error_text)?;
        // The application's directory and its marker may be new too.
        self.folder.ancestors().take(3).try_for_each(sync_parent).map_err(error_text)
    }

    fn unmark_standby(&mut self) -> Result<(), String> {
        remove_folder(&self.folder)
    }

    fn discard_own_replica(&mut self) -> Result<(), String> {
        remove_folder(&own_folder(self))
    }
}
