//! Prepares a database for replication: creates an empty one, or switches one to WAL mode.

use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use quorate_platform::fs::{self, File, OpenOptions};

use crate::error::{Error, IoContext};
use crate::folder::sync_parent;
use crate::header::{DatabaseHeader, MAGIC};
use crate::locks;
use crate::open_file::{open_exclusive, sidecar};

/// SQLite's default page size.
const PAGE_BYTES: u16 = 4_096;
/// Offsets in a database's header: the two bytes that are 2 in WAL mode and 1 otherwise, the change
/// counter, and the change counter for which the page count is valid.
const MODES: usize = 18;
const COUNTER: usize = 24;
const VALID_FOR: usize = 92;

/// Creates a database without tables in WAL mode, unless the file exists and is not empty.
pub fn create_empty(path: &Path) -> Result<(), Error> {
    if fs::has_contents(sidecar(path, "-wal")).doing("create", path)? {
        let what = "only its -wal file is left".to_owned();
        return Err(Error::Damaged { path: path.to_owned(), what });
    }
    let mut options = OpenOptions::new();
    drop(fs::open_with(options.append(true).create(true).mode(0o600), path).doing("create", path)?);
    let file = open_exclusive(path)?.ok_or_else(|| Error::Missing(path.to_owned()))?;
    let write = || {
        if file.metadata()?.len() == 0 {
            file.write_all_at(&empty_page(), 0)?;
        }
        file.sync_all()?;
        sync_parent(path)
    };
    let written = write().doing("create", path);
    locks::free(&file);
    written
}

/// Returns the page that `PRAGMA journal_mode=WAL` writes to a new database.
fn empty_page() -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES.into()];
    let mut put = |at: usize, bytes: &[u8]| page[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, MAGIC);
    put(16, &PAGE_BYTES.to_be_bytes());
    // After the modes: no reserved bytes, and the fixed payload fractions.
    put(MODES, &[2, 2, 0, 64, 32, 32]);
    // The change counters and the number of pages.
    for at in [COUNTER, 28, VALID_FOR] {
        put(at, &1_u32.to_be_bytes());
    }
    // The schema table: a leaf without cells, whose content starts at the end of the page.
    put(100, &[13, 0, 0, 0, 0]);
    put(105, &PAGE_BYTES.to_be_bytes());
    page
}

/// Reads the header of a database that the caller has locked exclusively. If the database uses a
/// rollback journal, first switches it to WAL mode.
pub(crate) fn header_in_wal_mode(file: &File, path: &Path) -> Result<DatabaseHeader, Error> {
    let refused = match DatabaseHeader::read(file, path) {
        Err(refused @ Error::NotWal(_)) => refused,
        read => return read,
    };
    let mut header = [0; 100];
    file.read_exact_at(&mut header, 0).doing("read", path)?;
    if header[MODES..MODES + 2] != [1, 1] {
        return Err(refused);
    }
    if has_hot_journal(path).doing("read the journal of", path)? {
        let what = "its -journal file has an unfinished transaction; open it once with `sqlite3`, and \
                    run `PRAGMA quick_check` to roll that back";
        return Err(Error::Locked { path: path.to_owned(), what });
    }
    header[MODES..MODES + 2].fill(2);
    // An idle connection holds no lock in this mode. The counter makes it read the header again.
    let counter = [0, 1, 2, 3].map(|byte| header[COUNTER + byte]);
    let next = u32::from_be_bytes(counter).wrapping_add(1).to_be_bytes();
    for at in [COUNTER, VALID_FOR] {
        if header[at..at + 4] == counter {
            header[at..at + 4].copy_from_slice(&next);
        }
    }
    // The header is within one sector, so this write is atomic.
    file.write_all_at(&header, 0).and_then(|()| file.sync_all()).doing("write", path)?;
    DatabaseHeader::read(file, path)
}

/// Returns whether a writer has left a journal that must be rolled back. A finished one is deleted,
/// truncated or zeroed.
fn has_hot_journal(path: &Path) -> io::Result<bool> {
    let mut first = [0];
    match fs::open(sidecar(path, "-journal")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        journal => Ok(journal?.read(&mut first)? == 1 && first != [0]),
    }
}
