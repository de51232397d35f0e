//! A file that is opened once, and noticed when another one has taken its name; and how those beside it are called.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// An open file, and which one it is.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) file: File,
    id: (u64, u64),
}

fn id(of: &Metadata) -> (u64, u64) {
    (of.dev(), of.ino())
}

impl Opened {
    /// Opens the file of this name; `None` if there is none. Locks that nobody else may have need `writable`.
    pub(crate) fn open(path: &Path, writable: bool) -> io::Result<Option<Opened>> {
        match OpenOptions::new().read(true).write(writable).open(path) {
            Ok(file) => {
                let id = id(&file.metadata()?);
                Ok(Some(Opened { file, id }))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the file of this name, unless it is open already. Whether it is another one now.
    pub(crate) fn renew(
        opened: &mut Option<Opened>,
        path: &Path,
        writable: bool,
    ) -> io::Result<bool> {
        let there = match fs::metadata(path) {
            Ok(metadata) => Some(id(&metadata)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let is_another = there != opened.as_ref().map(|opened| opened.id);
        if is_another {
            *opened = Opened::open(path, writable)?;
        }
        Ok(is_another)
    }

    /// Whether the name stands for another file now, or for none.
    pub(crate) fn was_replaced(&self, path: &Path) -> io::Result<bool> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(id(&metadata) != self.id),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// The path with something behind its name, as SQLite names what belongs to a database.
pub(crate) fn beside(path: &Path, end: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(end);
    PathBuf::from(name)
}

/// The path of a database's `-wal` or `-shm`. SQLite resolves symbolic links, and keeps both beside the real file.
pub(crate) fn sidecar(database: &Path, end: &str) -> PathBuf {
    beside(fs::canonicalize(database).as_deref().unwrap_or(database), end)
}
