//! The primitive operations on a database file and its replica's directory. The decisions are made in
//! [`quorate_core::replication::local`].

use std::io::{self, BufReader};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_core::replication::Position;
use quorate_core::replication::local::{
    Disk, FileError, FileErrorKind, Fingerprint, Probe, Reach, ReplicaRecord, Stored,
};
use quorate_database::{
    Capture, Captured, Error, Gathered, Pages, PartialChecksum, Replica, checksum_after,
    evict_part, find_corruption,
};
use quorate_platform::fs;
use quorate_runtime_tokio::disk::storage::{FILE_NAME, Storage};

use super::damage::{DamageReporter, is_damage};
use super::errors::{DatabaseError, Result};
use super::{mark, migrate, ownership, quarantine, record, staged};

/// Maximum size of a change that is sent in a message, in bytes. For a larger one, replicas compare
/// pages instead.
const MAX_BODY: usize = 2 << 20;
/// Offsets of the change counter and the schema cookie in a database's header.
const COUNTERS: [u64; 2] = [24, 40];

/// A database file and its replica's directory. Dropping it releases the file's locks.
#[derive(Debug)]
pub(crate) struct DatabaseDisk {
    pub(crate) folder: PathBuf,
    pub(crate) path: PathBuf,
    /// The open file, while no program has it.
    replica: Option<Replica>,
    /// The open file, while a program has it. `follow` turns `replica` into this.
    capture: Option<Capture>,
    /// The file's metadata after it was opened, or after the last applied change.
    written: Option<Stamp>,
    /// Whether changes were applied since the last fsync.
    is_dirty: bool,
    /// The last captured state, from when a program's file is released until it is taken.
    released: Option<Captured>,
    /// The record as this disk has last written or checked it. Later damage to its file changes nothing.
    /// Invariant: `None` from the start of a write until that has succeeded.
    record: Option<ReplicaRecord>,
    /// Whether this disk has removed the state files.
    is_migrated: bool,
    /// Whether an error has shown that a retry would fail too. Invariant: it is never cleared.
    has_found_damage: bool,
}

/// A file's inode number, size and modification time.
type Stamp = (u64, u64, i64, i64);

fn stamp(path: &Path) -> Option<Stamp> {
    let file = fs::metadata(path).ok()?;
    Some((file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}

fn fingerprint(path: &Path) -> io::Result<Fingerprint> {
    let file = fs::open(path)?;
    let metadata = file.metadata()?;

    let nanos = |time: io::Result<SystemTime>| {
        let since = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        since.map_or(0, |since| since.as_nanos() as u64)
    };
    let counter = |at| {
        let mut bytes = [0; 4];
        match file.read_exact_at(&mut bytes, at) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            read => read.map(|()| u32::from_be_bytes(bytes)),
        }
    };

    Ok(Fingerprint {
        identity: (metadata.ino(), nanos(metadata.created())),
        version: (metadata.len(), nanos(metadata.modified())),
        counters: [counter(COUNTERS[0])?, counter(COUNTERS[1])?],
    })
}

fn classify(error: &Error, path: &Path) -> FileError {
    let kind = match error {
        Error::Locked { .. } => FileErrorKind::Locked,
        Error::Io { error, path, .. } if is_damage(error, path) => FileErrorKind::Damaged,
        Error::Io { .. } => FileErrorKind::Io,
        Error::NotADatabase(_) => FileErrorKind::NotADatabase,
        Error::Damaged { .. } => FileErrorKind::Damaged,
        Error::Changed(_) => FileErrorKind::Changed,
        Error::Replaced(file) if file != path => FileErrorKind::WalReplaced,
        _ => FileErrorKind::Other,
    };
    FileError { kind, message: error.to_string() }
}

fn classify_io(error: &io::Error, path: &Path) -> FileError {
    let kind = match error.kind() {
        _ if is_damage(error, path) => FileErrorKind::Damaged,
        io::ErrorKind::NotFound => FileErrorKind::Missing,
        io::ErrorKind::InvalidData => FileErrorKind::Changed,
        _ => FileErrorKind::Io,
    };
    FileError { kind, message: error.to_string() }
}

impl DatabaseDisk {
    pub(crate) fn new(folder: &Path, path: &Path) -> DatabaseDisk {
        let folder = folder.to_owned();
        let path = path.to_owned();
        DatabaseDisk {
            folder,
            path,
            replica: None,
            capture: None,
            written: None,
            is_dirty: false,
            released: None,
            record: None,
            is_migrated: false,
            has_found_damage: false,
        }
    }

    /// Rewrites the record's file if it is damaged, or has yet to replace the state files. Returns `false` if
    /// the record is lost.
    pub(crate) fn check_record(&mut self, damage: &DamageReporter) -> Result<bool> {
        let Stored::Intact(expected) = self.read_record()? else { return Ok(false) };
        let path = self.folder.join(record::FILE);
        let stored = mark::read_bytes(&path)?;
        let is_migration = stored == Stored::Missing && self.record.is_none();
        let is_intact = stored == Stored::Intact(record::encode(&expected)?.into());
        if !is_intact {
            self.write_record(&expected)?;
        }
        if !is_intact && !is_migration {
            damage.rewritten(&path);
        }
        self.record = Some(expected);
        Ok(true)
    }

    /// Drops the pages that a scrub reads next from the page cache, so that it reads the disk.
    pub(crate) fn evict(&self, index: u64) {
        let captured = || self.capture.as_ref().map(Capture::page_size);
        if let Some(page_size) = self.replica.as_ref().map(Replica::page_size).or_else(captured) {
            evict_part(&self.path, index * u64::from(page_size));
        }
    }

    /// Returns the error, and notes whether a retry would fail too.
    fn note_damage(&mut self, error: Error) -> DatabaseError {
        self.has_found_damage |= matches!(error, Error::BadChange { .. })
            || classify(&error, &self.path).kind == FileErrorKind::Damaged;
        error.into()
    }

    /// Applies the segments that were received ahead of a fetched change.
    fn apply_staged(&mut self) -> Result<()> {
        let path = staged::path(&self.folder);
        let failed = |error| Error::Io { doing: "read", path: path.clone(), error };
        let mut file = match fs::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => BufReader::new(file.map_err(|error| self.note_damage(failed(error)))?),
        };
        let mut segment = Vec::new();
        while staged::read_segment(&mut file, &mut segment)
            .map_err(|error| self.note_damage(failed(error)))?
        {
            self.write_pages(&segment[..])?;
        }
        Ok(())
    }

    /// Keeps a file that was taken from a program. Returns whether there is one.
    fn adopt(&mut self, taken: Result<Option<Replica>, Error>) -> Result<bool, FileError> {
        let failed = |error| classify(&error, &self.path);
        self.replica = taken.map_err(failed)?;
        if let (Some(captured), Some(replica)) = (self.released.take(), &mut self.replica) {
            replica.clear_unwritten_pages(&captured.pages()).map_err(failed)?;
        }
        Ok(self.replica.is_some())
    }

    fn replica(&self) -> &Replica {
        self.replica.as_ref().expect("the file is open as a replica")
    }

    fn replica_mut(&mut self) -> &mut Replica {
        self.replica.as_mut().expect("the file is open as a replica")
    }

    /// Applies a change to the replica, and returns the number of its last transaction.
    fn write_pages(&mut self, change: impl io::Read) -> Result<u64> {
        let header = self.replica_mut().apply(change).map_err(|error| self.note_damage(error))?;
        self.written = stamp(&self.path);
        self.is_dirty = true;
        Ok(header.last)
    }

    fn look_up(&self, probe: Probe) -> io::Result<bool> {
        let modified = |path: &Path| fs::lookup(path)?.map(|it| it.modified()).transpose();
        Ok(match probe {
            Probe::Log => fs::has_contents(self.folder.join(FILE_NAME))?,
            Probe::Database => fs::lookup(&self.path)?.is_some(),
            Probe::Wal => fs::has_contents(self.beside("-wal"))?,
            Probe::Sentinel => fs::lookup(self.beside("-shm"))?.is_some_and(|it| it.len() == 0),
            Probe::WriteAfterClose => {
                let directory = self.path.parent().unwrap_or(&self.path);
                fs::lookup(self.beside("-wal"))?.is_none()
                    && modified(&self.path)? > modified(directory)?
            }
        })
    }

    fn sync_directory(&self) -> Result<()> {
        Ok(fs::open(&self.folder).and_then(|folder| folder.sync_all())?)
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        quarantine::with_suffix(&self.path, suffix)
    }

    /// Returns the checksums of the pages. A closed file has none.
    pub(crate) fn pages(&self) -> Pages {
        let captured = || self.capture.as_ref().map(Capture::pages);
        self.replica.as_ref().map(Replica::pages).or_else(captured).unwrap_or_default()
    }

    /// Updates the gathered pages to the open file's state, which has the transaction ID `txid`.
    pub(super) fn fill(&self, mut gathered: Gathered, txid: u64) -> Result<Gathered, FileError> {
        let filled = match &self.capture {
            Some(capture) => capture.complete(&mut gathered),
            None => self.replica().complete(&mut gathered, txid),
        };
        filled.map(|()| gathered).map_err(|error| classify_io(&error, &self.path))
    }
}

impl Disk<DatabaseError> for DatabaseDisk {
    type Name = PathBuf;

    fn probe(&self, probe: Probe) -> Result<bool, FileError> {
        let failed =
            |error: io::Error| FileError { kind: FileErrorKind::Io, message: error.to_string() };
        self.look_up(probe).map_err(failed)
    }

    fn read_record(&self) -> Result<Stored<ReplicaRecord>> {
        match &self.record {
            Some(record) => Ok(Stored::Intact(record.clone())),
            None => Ok(record::read(&self.folder)?),
        }
    }

    fn write_record(&mut self, record: &ReplicaRecord) -> Result<()> {
        // After a failure, only the file shows which record is current.
        self.record = None;
        let contents = record::encode(record)?;
        mark::replace(&self.folder, record::FILE, &contents)?;
        if !self.is_migrated {
            migrate::remove_state_files(&self.folder)?;
            self.sync_directory()?;
            self.is_migrated = true;
        }
        self.record = Some(record.clone());
        Ok(())
    }

    fn discard_log(&mut self) -> Result<()> {
        for file in fs::read_dir(&self.folder)? {
            let file = file?;
            if [record::FILE, mark::OWNERSHIP, mark::CREATED]
                .iter()
                .all(|it| file.file_name() != *it)
            {
                mark::remove(&file.path())?;
            }
        }
        Storage::open(&self.folder)?;
        self.sync_directory()
    }

    fn path(&self) -> String {
        self.path.display().to_string()
    }

    fn location(&self) -> Option<String> {
        let application = self.folder.ancestors().nth(2);
        let relative = application.and_then(|it| self.path.strip_prefix(it).ok());
        Some(relative.unwrap_or(&self.path).display().to_string())
    }

    fn fingerprint(&self) -> Result<Fingerprint, FileError> {
        fingerprint(&self.path).map_err(|error| classify_io(&error, &self.path))
    }

    fn goes_on_from(&self, checksums: &[u64]) -> Result<Option<u64>, FileError> {
        checksum_after(&self.path, checksums).map_err(|error| classify(&error, &self.path))
    }

    fn checksum_at_rest(&self) -> Result<Option<u64>, FileError> {
        let mut partial = PartialChecksum::default();
        while partial.advance(&self.path).map_err(|error| classify(&error, &self.path))? > 0 {}
        Ok(Some(partial.total()))
    }

    fn move_wal(&mut self) -> Result<()> {
        match fs::rename(self.beside("-wal"), self.beside(".log-of-before")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let _ = fs::remove_file(self.beside("-shm"));
        Ok(())
    }

    fn create_sentinel(&mut self) -> Result<()> {
        self.remove_sentinel()?;
        let sentinel = self.beside("-shm");
        fs::create_new(&sentinel)?;
        // Any user who may write to the database must be able to write to this file too.
        self.copy_ownership(&sentinel)
    }

    fn remove_sentinel(&mut self) -> Result<()> {
        Ok(mark::remove(&self.beside("-shm"))?)
    }

    fn create_directories(&mut self) -> Result<()> {
        Ok(ownership::create_directories(&self.folder, &self.path)?)
    }

    fn apply_ownership(&mut self) {
        ownership::apply_remembered(&self.folder, &self.path);
    }

    fn copy_ownership(&mut self, to: &PathBuf) -> Result<()> {
        Ok(ownership::copy(&self.path, to)?)
    }

    fn open(&mut self, page_size: u32) -> Result<()> {
        let replica = Replica::open(&self.path, page_size);
        self.replica = Some(replica.map_err(|error| self.note_damage(error))?);
        self.written = stamp(&self.path);
        Ok(())
    }

    fn take(&mut self) -> Result<bool, FileError> {
        self.adopt(Replica::take(&self.path))
    }

    fn take_captured(&mut self) -> Result<bool, FileError> {
        let Some(captured) = &self.released else { return self.take() };
        self.adopt(Replica::take_captured(&self.path, captured))
    }

    fn release(&mut self) {
        self.released = self.capture.as_ref().map(Capture::captured);
        self.replica = None;
        self.capture = None;
        self.written = None;
        self.is_dirty = false;
    }

    fn checksum(&self) -> u64 {
        self.replica().checksum()
    }

    fn page_size(&self) -> u32 {
        self.replica().page_size()
    }

    fn is_untouched(&self) -> bool {
        // The replica knows only the metadata after its last fsync.
        (self.is_dirty || self.replica().is_untouched())
            && self.written.is_none_or(|written| stamp(&self.path) == Some(written))
    }

    fn verify(&mut self) -> Result<(), FileError> {
        self.replica_mut().verify().map_err(|error| classify(&error, &self.path))
    }

    fn length(&self) -> u64 {
        stamp(&self.path).map_or(0, |(_, length, ..)| length)
    }

    fn skip_verification(&mut self) {
        self.replica_mut().skip_verification();
    }

    fn find_corruption(&self) -> Option<String> {
        find_corruption(&self.path)
    }

    fn scrub(&mut self, index: u64) -> Result<(u64, Option<u64>), FileError> {
        let verified = match &mut self.capture {
            Some(capture) => capture.verify_part(index),
            None => self.replica().verify_part(index),
        };
        verified.map_err(|error| classify(&error, &self.path))
    }

    fn has_found_damage(&self) -> bool {
        self.has_found_damage
    }

    fn apply(&mut self, body: &[u8]) -> Result<()> {
        self.write_pages(body).map(drop)
    }

    fn fsync(&mut self) -> Result<()> {
        self.is_dirty = false;
        Ok(self.replica_mut().settle()?)
    }

    fn fetched(&self) -> Result<Option<u64>> {
        Ok(mark::any_fetched(&self.folder)?)
    }

    fn apply_fetched(&mut self, checksum: u64) -> Result<u64> {
        let path = mark::fetched(&self.folder, checksum);
        let file = fs::open(&path).map_err(|error| {
            self.has_found_damage |=
                error.kind() == io::ErrorKind::NotFound || is_damage(&error, &path);
            DatabaseError::File("open", path, error)
        })?;
        self.apply_staged()?;
        self.write_pages(BufReader::new(file))
    }

    fn remove_fetched(&mut self, checksum: u64) -> Result<()> {
        let files = [mark::fetched(&self.folder, checksum), staged::path(&self.folder)];
        Ok(files.iter().try_for_each(|file| mark::remove(file))?)
    }

    fn follow(&mut self, txid: u64) -> Result<(), FileError> {
        let replica = self.replica.take().expect("the file is open as a replica");
        let capture = Capture::follow(replica, txid);
        self.capture = Some(capture.map_err(|error| classify(&error, &self.path))?);
        Ok(())
    }

    fn capture(&mut self, reach: Reach) -> Result<Option<(Position, Bytes)>, FileError> {
        let reach = match reach {
            Reach::Committed => quorate_database::Reach::Committed,
            Reach::Written => quorate_database::Reach::Written,
        };

        let capture = self.capture.as_mut().expect("the file is followed");
        let change = capture.poll(reach).map_err(|error| classify(&error, &self.path))?;
        let Some(change) = change else { return Ok(None) };

        let position = change.position();
        let mut body = Vec::new();
        if change.bytes() <= MAX_BODY {
            let written = change.write(quorate_runtime_tokio::host::wall().0, body);
            body = written.map_err(|error| FileError {
                kind: FileErrorKind::Other,
                message: error.to_string(),
            })?;
        }
        Ok(Some((position, body.into())))
    }

    fn captured(&self) -> Position {
        self.capture.as_ref().expect("the file is followed").position()
    }

    fn fsync_wal(&mut self) -> Result<()> {
        match fs::open(self.beside("-wal")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            wal => Ok(wal.and_then(|wal| wal.sync_data())?),
        }
    }

    fn quarantine_copy(&mut self) -> Result<PathBuf> {
        let name = quarantine::name(&self.path, self.checksum());
        self.replica().set_aside(&name)?;
        Ok(name)
    }

    fn quarantine_existing(&mut self) -> Result<Option<PathBuf>> {
        Ok(quarantine::quarantine_existing(&self.path)?)
    }

    fn replace(&mut self, new: &PathBuf) -> Result<Option<PathBuf>> {
        Ok(quarantine::replace(&self.path, new)?)
    }

    fn prune_quarantined(&mut self) {
        quarantine::prune(&self.path);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests;
