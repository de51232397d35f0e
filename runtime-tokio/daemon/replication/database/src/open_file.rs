//! An open file that detects when its path has been replaced, and the names of a database's sidecar
//! files.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_platform::fs::{self, File, Metadata, OpenOptions};

use crate::error::{Error, IoContext};
use crate::locks::{self, LockOp, lock};

/// An open file with its device and inode numbers.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) file: File,
    id: (u64, u64),
}

fn id(of: &Metadata) -> (u64, u64) {
    (of.dev(), of.ino())
}

impl Opened {
    /// Opens the file at `path`, or returns `None` if it does not exist. Exclusive locks require
    /// `writable`.
    pub(crate) fn open(path: &Path, writable: bool) -> io::Result<Option<Opened>> {
        match fs::open_with(OpenOptions::new().read(true).write(writable), path) {
            Ok(file) => {
                let id = id(&file.metadata()?);
                Ok(Some(Opened { file, id }))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the file at `path`, unless that same file is already open. Returns whether `opened`
    /// changed.
    pub(crate) fn renew(
        opened: &mut Option<Opened>,
        path: &Path,
        writable: bool,
    ) -> io::Result<bool> {
        let current_id = match fs::metadata(path) {
            Ok(metadata) => Some(id(&metadata)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let is_another = current_id != opened.as_ref().map(|opened| opened.id);
        if is_another {
            *opened = Opened::open(path, writable)?;
        }
        Ok(is_another)
    }

    /// Returns whether `path` now refers to another file, or to none.
    pub(crate) fn was_replaced(&self, path: &Path) -> io::Result<bool> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(id(&metadata) != self.id),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// Opens a database and locks it exclusively.
pub(crate) fn open_exclusive(path: &Path) -> Result<Option<File>, Error> {
    let Some(Opened { file, .. }) = Opened::open(path, true).doing("open", path)? else {
        return Ok(None);
    };
    if !lock(&file, LockOp::Own, &locks::ALL).doing("lock", path)? {
        let what = match locks::is_a_copy(&file, &locks::ALL).doing("lock", path)? {
            true => {
                "another node on this machine has its replica there: each node needs its own \
                 file, for example with a relative `path`"
            }
            false => "a program has it open",
        };
        return Err(Error::Locked { path: path.to_owned(), what });
    }
    Ok(Some(file))
}

/// Appends a suffix to a path, as SQLite does to name a database's sidecar files.
pub(crate) fn with_suffix(path: &Path, end: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(end);
    PathBuf::from(name)
}

/// Returns the path of a database's `-wal` or `-shm` file. SQLite resolves symbolic links, and puts
/// both next to the real file.
pub(crate) fn sidecar(database: &Path, end: &str) -> PathBuf {
    with_suffix(fs::canonicalize(database).as_deref().unwrap_or(database), end)
}
