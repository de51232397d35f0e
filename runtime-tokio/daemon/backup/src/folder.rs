//! A repository in a folder: one file per object, readable only by its owner.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;

use crate::error::Error;
use crate::layout::{BACKUPS, CHUNKS, LOCKS, Object};

/// The prefix of files that are not yet renamed into place.
const TEMPORARY: &str = ".quorate-tmp-";
/// A temporary file older than this is assumed to be left over from a killed process.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
pub(crate) struct Folder {
    root: PathBuf,
}

impl Folder {
    pub(crate) fn new(root: PathBuf) -> Folder {
        Folder { root }
    }

    /// Creates the directories, and removes abandoned temporary files.
    pub(crate) fn prepare(&self) -> Result<(), Error> {
        let prepare = || {
            for directory in [CHUNKS, BACKUPS, LOCKS] {
                create_directories(&self.root.join(directory))?;
            }
            for entry in fs::read_dir(&self.root)? {
                let entry = entry?;
                let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
                if entry.file_name().to_string_lossy().starts_with(TEMPORARY)
                    && age().is_some_and(|age| age > ABANDONED_AFTER)
                {
                    // Another writer may have removed it first.
                    let _ = fs::remove_file(entry.path());
                }
            }
            Ok(())
        };
        prepare().map_err(Error::at(&self.root))
    }

    pub(crate) fn create(&self, directory: &str) -> Result<(), Error> {
        let path = self.root.join(directory);
        create_directories(&path).map_err(Error::at(&path))
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let path = self.root.join(name);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::at(&path)(error)),
        }
    }

    pub(crate) fn put(&self, name: &str, object: &[u8]) -> Result<(), Error> {
        let put = || {
            let mut file = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(&self.root)?;
            file.as_file_mut().write_all(object)?;
            file.as_file().sync_all()?;
            file.persist(self.root.join(name))?;
            Ok(())
        };
        put().map_err(Error::at(&self.root))
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.root.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::at(&path)(error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn list(&self, directory: &str) -> Result<Vec<Object>, Error> {
        let path = self.root.join(directory);
        let list = || {
            let mut objects = Vec::new();
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                let metadata = match entry.metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    metadata => metadata?,
                };
                let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                objects.push(Object {
                    name: entry.file_name().to_string_lossy().into_owned(),
                    bytes: metadata.len(),
                    modified_ms: modified.as_millis() as u64,
                });
            }
            io::Result::Ok(objects)
        };
        match list() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            objects => objects.map_err(Error::at(&path)),
        }
    }

    pub(crate) fn sync(&self, directory: &str) -> Result<(), Error> {
        let path = self.root.join(directory);
        sync_directory(&path).map_err(Error::at(&path))
    }
}

/// Creates a directory and its parents durably.
pub(crate) fn create_directories(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    create_directories(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync_directory(parent)
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        // SMB and some FUSE file systems cannot fsync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}
