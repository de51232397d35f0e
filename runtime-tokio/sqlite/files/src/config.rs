//! The paths that an archiver works on.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The suffixes of the files that SQLite and the node keep next to a database.
const SIDECARS: [&str; 6] = ["-wal", "-shm", "-journal", ".aside-", ".restoring", ".log-of-before"];

/// Receives the current activity and the number of further bytes that it has processed. An error
/// cancels the work.
pub type Progress<'a> = &'a mut dyn FnMut(&'static str, usize) -> Result<(), String>;

/// An application's replicated directories on this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Config {
    /// Each directory as the definition names it, and its absolute path.
    pub directories: Vec<(String, PathBuf)>,
    /// The file archive.
    pub archive: PathBuf,
    /// Databases and directories that are left alone.
    pub excluded: Vec<PathBuf>,
    /// The directory for this node's own records and for quarantined files.
    pub state: PathBuf,
    /// This node's ID.
    pub node: String,
    /// Whether owners are stored by ID instead of by name, as a container needs.
    pub numeric_owners: bool,
}

impl Config {
    pub(crate) fn excludes(&self, path: &Path) -> bool {
        let path = path.as_os_str().as_encoded_bytes();
        let mut suffixes = self
            .excluded
            .iter()
            .filter_map(|it| path.strip_prefix(it.as_os_str().as_encoded_bytes()));
        suffixes.any(|rest| {
            rest.is_empty() || SIDECARS.iter().any(|it| rest.starts_with(it.as_bytes()))
        })
    }

    /// Resolves symbolic links in the paths, so that they can be compared.
    pub(crate) fn resolved(&self) -> Config {
        let mut config = self.clone();
        let directories = config.directories.iter_mut().map(|(_, path)| path);
        for path in directories.chain(&mut config.excluded) {
            *path = path.canonicalize().unwrap_or_else(|_| path.clone());
        }
        config
    }

    /// Returns whether any of the directories has a file to replicate.
    #[must_use]
    pub fn has_files(&self) -> bool {
        let config = self.resolved();
        config.directories.iter().any(|(_, path)| config.has_files_in(path))
    }

    pub(crate) fn has_files_in(&self, directory: &Path) -> bool {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter(|it| !self.excludes(&it.path())).any(|it| {
            !it.file_type().is_ok_and(|kind| kind.is_dir()) || self.has_files_in(&it.path())
        })
    }
}
