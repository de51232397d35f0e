//! The paths that an archiver works on.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access, geteuid};
use quorate_replication::files::patterns;
use serde::{Deserialize, Serialize};

/// The suffixes of the files that SQLite and the node keep next to a database.
const SIDECARS: [&str; 4] = ["", "-wal", "-shm", "-journal"];
/// The beginnings of the suffixes of the node's own copies of a database, from `data-directory.toml`.
const COPIES: &[&str] = &[".aside-", ".before-migration", ".log-of-before", ".restoring"];

/// Maximum number of entries among which a foreign directory is searched for.
const MAX_EXAMINED: usize = 100_000;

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
    /// Databases and directories that are left alone. A relative path is a pattern of `exclude`,
    /// without a leading `/`.
    pub excluded: Vec<PathBuf>,
    /// The directory for this node's own records and for quarantined files.
    pub state: PathBuf,
    /// This node's ID.
    pub node: String,
    /// Whether owners are stored by ID instead of by name, as a container needs.
    pub numeric_owners: bool,
}

fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_encoded_bytes()
}

impl Config {
    pub(crate) fn excludes(&self, path: &Path) -> bool {
        let is_beside = |rest: &[u8]| {
            SIDECARS.iter().any(|it| rest == it.as_bytes())
                || COPIES.iter().any(|it| rest.starts_with(it.as_bytes()))
        };
        let matches = |pattern: &Path, (name, directory): &(String, PathBuf)| {
            let inside = path.strip_prefix(directory);
            inside.is_ok_and(|it| patterns::excludes(bytes(pattern), name.as_bytes(), bytes(it)))
        };
        self.excluded.iter().any(|excluded| match excluded.is_absolute() {
            true => bytes(path).strip_prefix(bytes(excluded)).is_some_and(is_beside),
            false => self.directories.iter().any(|directory| matches(excluded, directory)),
        })
    }

    /// Resolves symbolic links in the paths, so that they can be compared.
    pub(crate) fn resolved(&self) -> Config {
        let mut config = self.clone();
        let directories = config.directories.iter_mut().map(|(_, path)| path);
        for path in directories.chain(config.excluded.iter_mut().filter(|it| it.is_absolute())) {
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

    /// Returns a subdirectory in which the node's user could not replace files, such as one that root
    /// has created. Only the first entries are examined.
    #[must_use]
    pub fn find_foreign_directory(&self) -> Option<PathBuf> {
        let user = Some(geteuid()).filter(|it| !it.is_root())?;
        let config = self.resolved();
        let mut left: Vec<PathBuf> = config.directories.iter().map(|(_, it)| it.clone()).collect();
        let mut budget = MAX_EXAMINED;
        while let Some(directory) = left.pop() {
            let is_foreign = directory.metadata().is_ok_and(|it| it.uid() != user.as_raw());
            if is_foreign && access(&directory, AccessFlags::W_OK).is_err() {
                return Some(directory);
            }
            let entries = fs::read_dir(directory).into_iter().flatten().flatten().take(budget);
            for entry in entries {
                budget -= 1;
                let is_directory = entry.file_type().is_ok_and(|it| it.is_dir());
                if is_directory && entry.file_name() != "lost+found" {
                    left.extend(Some(entry.path()).filter(|it| !config.excludes(it)));
                }
            }
        }
        None
    }

    /// Returns a directory with files that the program has created beside the replicated ones, in the
    /// node's data directory. The paths must be resolved.
    pub(crate) fn find_stray_directory(&self) -> Option<PathBuf> {
        let base = self.state.join("files").canonicalize().ok()?;
        let directories = self.directories.iter().map(|(_, path)| path);
        let known = directories.chain(&self.excluded).chain([&self.archive]);
        let known: Vec<&Path> = known.filter_map(|it| it.strip_prefix(&base).ok()).collect();
        let is_stray = |entry: &fs::DirEntry| {
            let name = entry.file_name();
            entry.file_type().is_ok_and(|kind| kind.is_dir())
                && !name.as_encoded_bytes().starts_with(b".")
                && !known.iter().any(|it| it.starts_with(&name) || it.as_os_str().is_empty())
                && !self.excludes(&entry.path())
                && fs::read_dir(entry.path()).is_ok_and(|mut inside| inside.next().is_some())
        };
        fs::read_dir(&base).ok()?.flatten().find(is_stray).map(|entry| entry.path())
    }

    pub(crate) fn has_files_in(&self, directory: &Path) -> bool {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter(|it| !self.excludes(&it.path())).any(|it| {
            !it.file_type().is_ok_and(|kind| kind.is_dir()) || self.has_files_in(&it.path())
        })
    }
}
