//! A standby replica of another zone's database. It is stored at the path where the program expects
//! its database, so that the program can start immediately after a promotion.
//!
//! A state directory marks the file as a standby replica. While that directory exists, neither a
//! program nor any other part of this node opens the file.
//!
//! ```text
//! DATA/apps/NAME/zone/DB/replica          the file's state after the last fully applied change
//! DATA/apps/NAME/zone/DB/fetched-SUM.ltx  a received change, until applied; redone after a crash
//! ```

use std::io;
use std::path::{Path, PathBuf};

use quorate_core::apps::zone::standby::LocalFile;
use quorate_core::replication::local::{Disk, LogCondition, StandbyDisk, StandbyFile, replay_log};
use quorate_platform::fs;
use quorate_runtime_tokio::disk::storage::Storage;
use quorate_runtime_tokio::net::frame::decode;

use crate::databases::disk::DatabaseDisk;
use crate::databases::errors::{DatabaseError, Result};
use crate::databases::log_check::examine;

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
pub(super) fn remove_folder(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(folder)),
    }
}

impl StandbyDisk<DatabaseError> for DatabaseDisk {
    fn probe_standby(&self) -> Result<bool> {
        Ok(fs::lookup(&self.folder)?.is_some_and(|it| it.is_dir()))
    }

    fn mark_standby(&mut self) -> Result<()> {
        fs::create_dir_all(&self.folder)?;
        // The application's directory and its marker may be new too.
        Ok(self.folder.ancestors().take(3).try_for_each(sync_parent)?)
    }

    fn unmark_standby(&mut self) -> Result<()> {
        Ok(remove_folder(&self.folder)?)
    }

    fn replay_own_replica(&mut self) -> Result<()> {
        let mut own = DatabaseDisk::new(&own_folder(self), &self.path);
        if !matches!(examine(&own.folder)?, (LogCondition::Intact(_), _)) {
            return Ok(());
        }
        let storage = Storage::open(&own.folder)?;
        let log = storage.records()?.map(|read| {
            let (position, bytes) = read?;
            let record = bytes.ok().and_then(|bytes| decode(&bytes).ok());
            Ok((position, record.ok_or(DatabaseError::CorruptRecord(position))?))
        });
        replay_log(&mut own, log)
    }

    fn discard_own_replica(&mut self) -> Result<()> {
        Ok(remove_folder(&own_folder(self))?)
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::replication::local::{AppliedMark, ReplicaRecord};
    use quorate_core::replication::{Change, ChangeId, Record};
    use quorate_database::{Replica, create_empty, ltx};
    use quorate_runtime_tokio::net::frame::encode;

    use super::*;

    /// Returns the first page of an empty database with this user version.
    fn page(empty: &[u8], version: u8) -> Vec<u8> {
        let mut page = empty.to_vec();
        page[63] = version;
        page
    }

    fn record(page: &[u8]) -> bytes::Bytes {
        let page_size = page.len() as u32;
        let header = ltx::Header { page_size, pages: 1, first: 2, last: 2, at_ms: 0, checksum: 0 };
        let mut body = ltx::Encoder::new(Vec::new(), header).unwrap();
        body.page(1, page).unwrap();
        let change = Change { stand: ChangeId::default(), body: body.finish().unwrap().into() };
        let mut bytes = Vec::new();
        encode(&Record::Change(change), &mut bytes);
        bytes.into()
    }

    /// Returns the user version of a standby whose own replica had logged version 7 when it crashed.
    fn version_after(meddle: impl Fn(&mut DatabaseDisk)) -> u8 {
        let app = tempfile::tempdir().unwrap();
        let path = app.path().join("main.db");
        let mut standby = DatabaseDisk::new(&app.path().join("zone/main"), &path);
        let mut own = DatabaseDisk::new(&own_folder(&standby), &path);
        create_empty(&path).unwrap();
        let checksum = Replica::take(&path).unwrap().unwrap().checksum();
        let empty = fs::read(&path).unwrap();
        let mark = AppliedMark { applied: 0, page_size: empty.len() as u32, checksum };
        fs::create_dir_all(&own.folder).unwrap();
        own.write_record(&ReplicaRecord::following(mark)).unwrap();
        Storage::open(&own.folder).unwrap().append(&[(0, record(&page(&empty, 7)))]).unwrap();
        meddle(&mut own);
        let file = StandbyFile::open(&mut standby).unwrap();
        assert!(file.changes().is_none() && !own.folder.exists());
        fs::read(&path).unwrap()[63]
    }

    #[test]
    fn a_damaged_replica_is_not_released_to_the_program() {
        for is_damaged in [false, true] {
            let app = tempfile::tempdir().unwrap();
            let path = app.path().join("main.db");
            let mut disk = DatabaseDisk::new(&app.path().join("zone/main"), &path);
            create_empty(&path).unwrap();
            let checksum = Replica::take(&path).unwrap().unwrap().checksum();
            let empty = fs::read(&path).unwrap();
            let mark = AppliedMark { applied: 3, page_size: empty.len() as u32, checksum };
            disk.mark_standby().unwrap();
            disk.write_record(&ReplicaRecord::following(mark)).unwrap();
            let file = StandbyFile::open(&mut disk).unwrap();
            assert_eq!(file.changes(), Some(3));
            if is_damaged {
                let modified = fs::metadata(&path).unwrap().modified().unwrap();
                fs::write(&path, page(&empty, 7)).unwrap();
                fs::open(&path).unwrap().set_modified(modified).unwrap();
            }
            StandbyFile::release(Some(file), &mut disk).unwrap();
            assert_eq!(path.exists(), !is_damaged);
        }
    }

    #[test]
    fn a_standby_keeps_the_commits_that_only_its_own_replicas_log_had() {
        assert_eq!(version_after(|_| {}), 7);
        assert_eq!(version_after(|own| own.write_record(&ReplicaRecord::lost()).unwrap()), 0);
        let damage = |own: &mut DatabaseDisk| {
            Storage::open(&own.folder).unwrap().append(&[(1, vec![0xff].into())]).unwrap();
        };
        assert_eq!(version_after(damage), 0);
    }
}
