//! The file archive, format 1. See `docs/protocols/files.md`.
//!
//! Chunks are committed ahead of the entries that refer to them, and deleted afterwards, so that
//! transactions stay small enough to be replicated as messages.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_replication::files::startup::{next_generation, restored_generation};
use quorate_replication::files::{self, Chunk, Entry, Tree};
use rusqlite::{Connection, OpenFlags, Params, Row, params};

use crate::error::{Error, failed};

/// The size of every chunk but a file's last, in bytes.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
/// Size from which a transaction is committed if it need not be atomic, in bytes.
const BATCH_BYTES: usize = 1_250 << 10;
/// The same for a draft, whose commits only pace its writes.
const DRAFT_BATCH_BYTES: usize = 8 << 20;
/// Estimated size of a row in addition to its data, in bytes.
const ROW_BYTES: usize = 128;
/// Maximum number of chunks that one transaction deletes.
const SWEEP_CHUNKS: usize = 64;
const APPLICATION_ID: i32 = i32::from_be_bytes(*b"QrFA");
const FORMAT: i32 = 1;
const SCHEMA: &str = "
    CREATE TABLE state (generation INTEGER NOT NULL, importer TEXT);
    INSERT INTO state VALUES (random(), NULL);
    CREATE TABLE entries (path BLOB PRIMARY KEY, entry BLOB NOT NULL) WITHOUT ROWID;
    CREATE TABLE hashes (id INTEGER PRIMARY KEY, hash BLOB NOT NULL);
    CREATE TABLE chunks (id INTEGER PRIMARY KEY, data BLOB NOT NULL);";

#[derive(Debug)]
pub(crate) struct Archive {
    path: PathBuf,
    connection: Connection,
    /// Each chunk's row and reference count. An index on disk would change a random page per chunk.
    chunks: BTreeMap<Chunk, (i64, u64)>,
    /// Chunks that may have no references.
    garbage: Vec<Chunk>,
    uncommitted_bytes: usize,
    batch_bytes: usize,
    /// The last confirmed generation, if this node has written it.
    pub(crate) own_generation: Option<i64>,
}

fn encode(entry: &Entry) -> Vec<u8> {
    postcard::to_vec(entry).expect("an entry can be encoded")
}

/// Returns the URI with which SQLite reads a file without locks and without a WAL.
fn unlocked_uri(path: &Path) -> PathBuf {
    let bytes = path.as_os_str().as_encoded_bytes();
    let escaped: String = bytes.iter().map(|byte| format!("%{byte:02x}")).collect();
    format!("file:{escaped}?immutable=1").into()
}

/// Returns the size of the pages that an archive uses, or 0 if it cannot be read. The caller must not
/// have it open in SQLite, whose locks would be released.
#[must_use]
pub fn used_bytes(path: &Path) -> u64 {
    let mut header = [0; 40];
    let read = quorate_platform::fs::open(path).and_then(|it| it.read_exact_at(&mut header, 0));
    let number = |at: usize| u32::from_be_bytes([0, 1, 2, 3].map(|byte| header[at + byte]));
    let (page_bytes, pages, free_pages) = (number(16) >> 16, number(28), number(36));
    read.map_or(0, |()| u64::from(page_bytes) * u64::from(pages.saturating_sub(free_pages)))
}

/// Returns the number of entries in a standby's archive, or `None` if it cannot be read just now. The
/// caller must not have it open in SQLite.
#[must_use]
pub fn count_entries(path: &Path) -> Option<u64> {
    let archive = Archive::open_replica(path).ok()?;
    let count: i64 = archive.row("SELECT count(*) FROM entries", [], |row| row.get(0)).ok()?;
    count.try_into().ok()
}

/// Returns whether the database at `path` is a file archive. The caller must not have it open in SQLite.
///
/// # Errors
///
/// Fails if its header cannot be read.
pub fn is_archive(path: &Path) -> std::io::Result<bool> {
    let mut id = [0; 4];
    quorate_platform::fs::open(path)?.read_exact_at(&mut id, 68)?;
    Ok(i32::from_be_bytes(id) == APPLICATION_ID)
}

/// Marks a copy of an archive that is about to replace the current one, so that the next start extracts
/// it on any node.
///
/// # Errors
///
/// Fails if the copy cannot be written.
pub fn mark_restored(path: &Path) -> std::io::Result<()> {
    let mark = || {
        let archive = Archive::open(path)?;
        let generation = restored_generation(archive.state()?.0);
        archive.batch(&format!("UPDATE state SET generation = {generation}"))?;
        // Only the file itself is installed.
        archive.batch("PRAGMA wal_checkpoint(TRUNCATE)")
    };
    mark().map_err(std::io::Error::other)
}

impl Archive {
    fn connect(path: &Path, is_replica: bool) -> Result<Archive, Error> {
        // The program may be able to write to the archive's directory.
        let real = match quorate_platform::fs::canonicalize(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => path.to_owned(),
            real => real.map_err(failed("open", path))?,
        };
        let (name, flags) = match is_replica {
            true => {
                (unlocked_uri(&real), OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI)
            }
            false => (real, OpenFlags::default()),
        };
        let flags = flags | OpenFlags::SQLITE_OPEN_NOFOLLOW;
        let connection = Connection::open_with_flags(name, flags)
            .map_err(|error| Error::Open(path.to_owned(), error))?;
        Ok(Archive {
            path: path.to_owned(),
            connection,
            chunks: BTreeMap::new(),
            garbage: Vec::new(),
            uncommitted_bytes: 0,
            batch_bytes: BATCH_BYTES,
            own_generation: None,
        })
    }

    /// Opens a replica of the archive for reading, without its locks. Changes arrive meanwhile, so any
    /// read may fail, and the entries may be from different commits. Chunks are verified as always.
    pub(crate) fn open_replica(path: &Path) -> Result<Archive, Error> {
        let archive = Archive::connect(path, true)?;
        let header = "SELECT * FROM pragma_application_id, pragma_user_version";
        match archive.row(header, [], |row| <(i32, i32)>::try_from(row))? {
            (APPLICATION_ID, FORMAT) => Ok(archive),
            _ => Err(Error::OtherFormat(archive.path)),
        }
    }

    /// Opens the archive, and creates its tables if the database is empty.
    pub(crate) fn open(path: &Path) -> Result<Archive, Error> {
        let archive = Archive::connect(path, false)?;
        archive.connection.busy_timeout(Duration::from_secs(30)).map_err(|it| archive.error(it))?;
        // The commit gate fsyncs each commit. Spilling would write frames twice.
        archive.batch("PRAGMA page_size = 8192; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA cache_spill = OFF")?;
        let header = "SELECT *, (SELECT count(*) FROM sqlite_master) FROM pragma_application_id, pragma_user_version";
        match archive.row(header, [], |row| <(i32, i32, i64)>::try_from(row))? {
            (APPLICATION_ID, FORMAT, _) => {}
            (APPLICATION_ID, ..) => return Err(Error::NewerFormat(archive.path)),
            (_, _, 0) => archive.batch(&format!(
                "BEGIN; PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {FORMAT}; {SCHEMA} COMMIT"
            ))?,
            _ => return Err(archive.damaged("it is another kind of database")),
        }
        Ok(archive)
    }

    /// Opens a new archive without a journal. After an error or a crash it must be deleted.
    pub(crate) fn open_draft(path: &Path) -> Result<Archive, Error> {
        let archive = Archive::open(path)?;
        archive.batch("PRAGMA journal_mode = OFF; PRAGMA cache_spill = ON")?;
        Ok(Archive { batch_bytes: DRAFT_BATCH_BYTES, ..archive })
    }

    fn error(&self, error: rusqlite::Error) -> Error {
        Error::Sqlite(self.path.clone(), error)
    }

    fn damaged(&self, defect: &'static str) -> Error {
        Error::Damaged(self.path.clone(), defect)
    }

    fn batch(&self, sql: &str) -> Result<(), Error> {
        self.connection.execute_batch(sql).map_err(|it| self.error(it))
    }

    fn row<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        let row = self.connection.prepare_cached(sql).and_then(|mut it| it.query_row(params, read));
        row.map_err(|it| self.error(it))
    }

    fn rows<T>(
        &self,
        sql: &str,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, Error> {
        let rows =
            self.connection.prepare(sql).and_then(|mut it| it.query_map([], read)?.collect());
        rows.map_err(|it| self.error(it))
    }

    fn write(&mut self, sql: &str, params: impl Params, bytes: usize) -> Result<(), Error> {
        if self.uncommitted_bytes == 0 {
            self.batch("BEGIN IMMEDIATE")?;
        }
        self.uncommitted_bytes += ROW_BYTES + bytes;
        let written = self.connection.prepare_cached(sql).and_then(|mut it| it.execute(params));
        written.map(drop).map_err(|it| self.error(it))
    }

    /// Commits the open transaction if it has at least this many bytes.
    pub(crate) fn commit(&mut self, least_bytes: usize) -> Result<(), Error> {
        if self.uncommitted_bytes >= least_bytes.max(1) {
            let generation = match self.own_generation {
                Some(last) => next_generation(last),
                None => self.row("SELECT random()", [], |row| row.get(0))?,
            };
            self.write("UPDATE state SET generation = ?", [generation], 0)?;
            self.batch("COMMIT")?;
            self.own_generation = Some(generation);
            self.uncommitted_bytes = 0;
        }
        Ok(())
    }

    /// Returns a number that changes with each commit, and the node that has files to import.
    pub(crate) fn state(&self) -> Result<(i64, Option<String>), Error> {
        self.row("SELECT * FROM state", [], |row| row.try_into())
    }

    pub(crate) fn set_importer(&mut self, node: Option<&str>) -> Result<(), Error> {
        if self.state()?.1.as_deref() != node {
            self.write("UPDATE state SET importer = ?", [node], 0)?;
        }
        self.commit(0)
    }

    /// Ends any import, and changes the generation, so that no other node takes its directories for current.
    pub(crate) fn claim(&mut self) -> Result<(), Error> {
        self.write("UPDATE state SET importer = NULL", [], 0)?;
        self.commit(0)
    }

    /// Reads all entries. Must be called before anything is stored.
    pub(crate) fn load(&mut self) -> Result<Tree, Error> {
        let chunks =
            self.rows("SELECT hash, id FROM hashes", |row| Ok((row.get(0)?, (row.get(1)?, 0))))?;
        self.chunks = chunks.into_iter().collect();
        let decode = |row: &Row<'_>| {
            Ok(Some(row.get(0)?).zip(postcard::from_bytes(row.get_ref(1)?.as_blob()?).ok()))
        };
        let tree: Option<Tree> = self.rows("SELECT * FROM entries", decode)?.into_iter().collect();
        let tree = tree.ok_or_else(|| self.damaged("an entry is damaged"))?;
        for chunk in tree.values().flat_map(Entry::chunks) {
            let Some((_, references)) = self.chunks.get_mut(chunk) else {
                return Err(self.damaged("a part of a file is missing"));
            };
            *references += 1;
        }
        self.garbage.extend(self.chunks.iter().filter(|(_, it)| it.1 == 0).map(|(chunk, _)| chunk));
        Ok(tree)
    }

    pub(crate) fn store(&mut self, chunk: Chunk, data: &[u8]) -> Result<(), Error> {
        if self.chunks.contains_key(&chunk) {
            return Ok(());
        }
        self.write("INSERT INTO hashes (hash) VALUES (?)", [chunk], 0)?;
        let id = self.connection.last_insert_rowid();
        self.write("INSERT INTO chunks VALUES (?, ?)", params![id, data], data.len())?;
        self.chunks.insert(chunk, (id, 0));
        self.garbage.push(chunk);
        self.commit(self.batch_bytes)
    }

    pub(crate) fn read(&self, chunk: &Chunk) -> Result<Vec<u8>, Error> {
        let data: Vec<u8> =
            self.row("SELECT data FROM chunks WHERE id = ?", [self.chunks[chunk].0], |row| {
                row.get(0)
            })?;
        if blake3::hash(&data) == *chunk {
            Ok(data)
        } else {
            Err(self.damaged("a part of a file is damaged"))
        }
    }

    /// Applies changes to the archive and to `tree`. A directory is written after its contents, so
    /// that an interrupted import is recognised.
    pub(crate) fn publish(
        &mut self,
        tree: &mut Tree,
        changes: BTreeMap<files::Path, Option<Entry>>,
        is_atomic: bool,
    ) -> Result<(), Error> {
        for (path, new) in changes.into_iter().rev() {
            let old = tree.remove(&path);
            match new.as_ref().map(encode) {
                encoded if encoded == old.as_ref().map(encode) => {}
                Some(entry) => self.write(
                    "REPLACE INTO entries VALUES (?, ?)",
                    [&path, &entry],
                    2 * (path.len() + entry.len()),
                )?,
                None => self.write("DELETE FROM entries WHERE path = ?", [&path], path.len())?,
            }
            let [added, removed] =
                [&new, &old].map(|it| it.as_ref().map_or(&[][..], Entry::chunks));
            let common = added.iter().zip(removed).take_while(|(new, old)| new == old).count();
            for (chunks, difference) in [(added, 1), (removed, -1)] {
                for chunk in &chunks[common..] {
                    let (_, references) =
                        self.chunks.get_mut(chunk).expect("an entry's chunks are stored");
                    *references = references.strict_add_signed(difference);
                    self.garbage.extend((*references == 0).then_some(chunk));
                }
            }
            tree.extend(new.map(|entry| (path, entry)));
            self.commit(if is_atomic { usize::MAX } else { BATCH_BYTES })?;
        }
        self.commit(0)
    }

    /// Deletes some of the chunks that no entry refers to. Returns whether more may be left.
    pub(crate) fn sweep(&mut self) -> Result<bool, Error> {
        let mut deleted = 0;
        while deleted < SWEEP_CHUNKS
            && let Some(chunk) = self.garbage.pop()
        {
            if let Some(&(id, 0)) = self.chunks.get(&chunk) {
                self.chunks.remove(&chunk);
                self.write("DELETE FROM hashes WHERE id = ?", [id], 0)?;
                self.write("DELETE FROM chunks WHERE id = ?", [id], 0)?;
                deleted += 1;
            }
        }
        self.commit(0).map(|()| !self.garbage.is_empty())
    }
}
