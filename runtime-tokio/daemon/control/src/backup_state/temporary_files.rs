//! Ties a restore's temporary files, which are not encrypted, to the life of its command.
//!
//! The command creates an empty file or directory, and asks the node to hold it for as long as a
//! connection stays open. A file is unlinked at once, so that nothing is left even if both die. A
//! directory, whose databases need names, is removed when the connection closes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tracing::warn;

use crate::protocol::Failure;

/// The name prefix of the temporary files that backups and restores create in the data directory.
pub const TEMPORARY: &str = "backup-tmp-";

/// Maximum number of files that are held at a time.
const MAX_HELD: usize = 64;

/// The unlinked files of a node, by their former paths. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldFiles(Arc<Mutex<BTreeMap<PathBuf, File>>>);

/// Discards a file or a directory when it is dropped.
#[derive(Debug)]
pub struct Held {
    path: PathBuf,
    files: HeldFiles,
}

/// Returns the path of a temporary file of the data directory.
fn path_of(data: &Path, name: &str) -> Result<PathBuf, Failure> {
    match name.starts_with(TEMPORARY) && !name.contains('/') {
        true => Ok(data.join(name)),
        false => Err(Failure::usage(format!("`{name}` is not a staged backup"))),
    }
}

fn at(path: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| Failure::storage(format!("{}: {error}", path.display()))
}

fn open_and_unlink(path: &Path) -> Result<File, Failure> {
    let file = File::open(path).map_err(at(path))?;
    fs::remove_file(path).map_err(at(path))?;
    Ok(file)
}

impl HeldFiles {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, File>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hold(&self, data: &Path, name: &str) -> Result<Held, Failure> {
        let path = path_of(data, name)?;
        if !path.symlink_metadata().map_err(at(&path))?.is_dir() {
            let mut files = self.lock();
            if files.len() >= MAX_HELD {
                return Err(Failure::refused(
                    "too many restores are in progress: wait for them to finish",
                ));
            }
            files.insert(path.clone(), open_and_unlink(&path)?);
        }
        Ok(Held { path, files: self.clone() })
    }

    /// Returns a staged file. The command of an earlier version has not had it held.
    pub(crate) fn take(&self, data: &Path, name: &str) -> Result<File, Failure> {
        let path = path_of(data, name)?;
        let held = self.lock().remove(&path);
        held.map_or_else(|| open_and_unlink(&path), Ok)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.files.lock().remove(&self.path);
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                warn!(path = %self.path.display(), %error, "cannot remove a restore's files");
            }
            _ => {}
        }
    }
}
