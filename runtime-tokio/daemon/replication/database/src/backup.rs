//! Prepares a backup file of a database for use by a program.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::SystemTime;

use quorate_platform::fs::{self, File};

use crate::copy::checkpoint_wal;
use crate::error::{Error, IoContext};
use crate::header::DatabaseHeader;
use crate::integrity::find_corruption;
use crate::locks;
use crate::open_file::with_suffix;
use crate::writeback;

/// Offset of the two header bytes that give the journal mode. Both are 2 in WAL mode, and 1
/// otherwise.
const MODES: u64 = 18;

/// Copies the database `from`, including the commits in its WAL, to `to`. An existing file at `to`
/// is overwritten, and no file is left there if the database is unusable. The copy is in WAL mode.
pub fn copy_backup(from: &Path, to: &Path) -> Result<(), Error> {
    let copied = copy(from, to);
    if copied.is_err() {
        for end in ["", "-wal", "-shm"] {
            let _ = fs::remove_file(with_suffix(to, end));
        }
    }
    copied
}

fn copy(from: &Path, to: &Path) -> Result<(), Error> {
    let damaged = |what: &str| Error::Damaged { path: from.to_owned(), what: what.to_owned() };
    // SQLite keeps the WAL and the journal beside the target of a symbolic link.
    let real = match fs::canonicalize(from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Error::Missing(from.to_owned()));
        }
        real => real.doing("open", from)?,
    };
    let before = file_versions(&real);
    let file = fs::open(&real).doing("open", from)?;
    if locks::is_held(&file, &locks::ALL).doing("inspect", from)? {
        return Err(Error::Locked { path: from.to_owned(), what: "a program has it open" });
    }
    if fs::has_contents(with_suffix(&real, "-journal")).doing("inspect", from)? {
        return Err(damaged("its -journal file shows an unfinished transaction"));
    }
    let copy = put(&file, to).doing("write", to)?;
    // The newest commits are in the WAL, and its index may be the only evidence of some of them.
    for end in ["-wal", "-shm"] {
        let (sidecar, to) = (with_suffix(&real, end), with_suffix(to, end));
        match fs::open(&sidecar) {
            Ok(file) => drop(put(&file, &to).doing("write", &to)?),
            // A file left by an earlier attempt would be mistaken for part of this database.
            Err(error) if error.kind() == io::ErrorKind::NotFound => drop(fs::remove_file(to)),
            Err(error) => return Err(error).doing("open", &sidecar),
        }
    }
    if file_versions(&real) != before {
        return Err(Error::Locked {
            path: from.to_owned(),
            what: "it changed while it was being copied",
        });
    }
    let mut modes = [0; 2];
    if copy.read_exact_at(&mut modes, MODES).is_ok() && modes == [1, 1] {
        // This is what `PRAGMA journal_mode=WAL` does.
        copy.write_all_at(&[2, 2], MODES).doing("write", to)?;
    }
    let header = DatabaseHeader::read(&copy, to).map_err(|error| match error {
        Error::NotADatabase(_) | Error::NotWal(_) => Error::NotADatabase(from.to_owned()),
        Error::Missing(_) => Error::Missing(from.to_owned()),
        other => other,
    })?;
    checkpoint_wal(&copy, to, header).doing("checkpoint the WAL into", to)?;
    let length = copy.metadata().doing("read", to)?.len();
    let header = DatabaseHeader::read(&copy, to)?;
    if header.is_truncated(length) {
        return Err(Error::truncated(from));
    }
    find_corruption(to).map_or(Ok(()), |defect| {
        Err(damaged(&format!(
            "SQLite finds it corrupt ({defect}); `sqlite3 .recover` may salvage it"
        )))
    })
}

/// Returns the length and modification time of a database and of its WAL.
fn file_versions(path: &Path) -> [Option<(u64, SystemTime)>; 2] {
    ["", "-wal"].map(|end| {
        let file = fs::metadata(with_suffix(path, end)).ok()?;
        Some((file.len(), file.modified().ok()?))
    })
}

fn put(from: &File, to: &Path) -> io::Result<File> {
    // Remove any existing file first, so that a symbolic link is not followed.
    let _ = fs::remove_file(to);
    writeback::copy(from, fs::create_new(to)?)
}
