//! Keeps damaged files for inspection, and passes reports of damage on to the scrubber.
//!
//! ```text
//! DATA/damaged/PATH.NUMBER    a damaged file, with `_` for each `/` of its path
//! DATA/damaged/NUMBER.report  a report that the scrubber has not taken yet
//! ```
//!
//! Reports are files because a repair may happen in any command, long before a node runs.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::disk::files;

/// Name of the directory of damaged files inside a node's data directory.
pub const DIR: &str = "damaged";
const REPORT: &str = "report";
/// The directories that contain a directory for each store.
const STORE_PARENTS: [&str; 2] = ["stores", "mirrored"];
/// The directories in which a log or a blob may be, inside those of a node or a store.
const SUBDIRECTORIES: [&str; 5] = ["audit", "content", "reception", "rollout", "spare"];

/// How far the repair of a file has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repair {
    /// The file is intact again.
    Done,
    /// The node is fetching what it has lost.
    Pending,
    /// No intact copy is within reach.
    Impossible,
}

/// A damaged file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// The file's path.
    pub file: PathBuf,
    /// What is wrong with it.
    pub problem: String,
    /// How far its repair has come.
    pub repair: Repair,
    /// What the node has done about it, or what the operator must do.
    pub remedy: String,
}

impl Finding {
    /// Describes the damage of `file`.
    #[must_use]
    pub fn new(file: &Path, problem: &str, repair: Repair, remedy: &str) -> Finding {
        let problem = problem.to_owned();
        Finding { file: file.to_owned(), problem, repair, remedy: remedy.to_owned() }
    }

    /// Logs this finding, and leaves it for [`take_reports`].
    pub fn report(mut self) {
        warn!(file = %self.file.display(), problem = self.problem, "damaged file: {}", self.remedy);
        let (home, relative) = locate(&self.file);
        self.file = relative;
        let saved = directory_in(&home).and_then(|dir| {
            let name = format!("{:016x}.{REPORT}", getrandom::u64().map_err(|_| Errno::EIO)?);
            files::replace(&dir.join(name), |_| Ok(files::with_checksum(&self)))
        });
        if let Err(error) = saved {
            warn!(%error, "cannot save a report of damage: `quorate doctor` will not show it");
        }
    }
}

/// Removes and returns the reports in the data directory `home`.
#[must_use]
pub fn take_reports(home: &Path) -> Vec<Finding> {
    let paths = fs::read_dir(home.join(DIR)).into_iter().flatten().flatten().map(|it| it.path());
    let take = |path: PathBuf| {
        let bytes = fs::read(&path).ok()?;
        files::remove(&path).ok()?;
        let finding: Finding = files::checked(&bytes)?;
        Some(Finding { file: home.join(&finding.file), ..finding })
    };
    paths.filter(|path| path.extension().is_some_and(|it| it == REPORT)).filter_map(take).collect()
}

/// Returns whether `error` is a permanent failure to read a file's contents.
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, IsADirectory, PermissionDenied, UnexpectedEof};
    /// What Linux's file systems return for their own damaged structures: `EUCLEAN`.
    const UNCLEAN: i32 = 117;
    let codes = [Errno::EIO as i32, Errno::ELOOP as i32, Errno::EBADMSG as i32, UNCLEAN];
    matches!(error.kind(), InvalidData | UnexpectedEof | PermissionDenied | IsADirectory)
        || error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Moves whatever is at `path` aside if it cannot be opened as a file. Returns whether it did.
pub fn clear_obstacle(path: &Path) -> io::Result<bool> {
    match File::open(path).and_then(|file| file.metadata()) {
        Ok(found) if found.is_file() => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if !is_unreadable(&error) => Err(error),
        _ => {
            fs::rename(path, aside(path, fs::symlink_metadata(path)?.ino())?)?;
            files::sync_parent_dir(path).map(|()| true)
        }
    }
}

/// Keeps the file at `path`, if there is one, so that the caller can remove it or rename another
/// over it. Doing so twice keeps one file.
pub fn preserve(path: &Path) -> io::Result<()> {
    if clear_obstacle(path)? || !path.try_exists()? {
        return Ok(());
    }
    let kept = aside(path, fs::metadata(path)?.ino())?;
    if !kept.try_exists()? {
        fs::hard_link(path, &kept).or_else(|_| fs::copy(path, &kept).map(drop))?;
    }
    files::sync_parent_dir(&kept)
}

/// Keeps a copy of the file at `path`, which the caller then changes in place. `number`
/// distinguishes copies of the same file.
pub fn preserve_copy(path: &Path, number: u64) -> io::Result<()> {
    let kept = aside(path, number)?;
    fs::copy(path, &kept)?;
    File::open(&kept)?.sync_all()?;
    files::sync_parent_dir(&kept)
}

/// Moves the file at `path` aside, if there is one.
pub fn set_aside(path: &Path) -> io::Result<()> {
    preserve(path)?;
    files::remove(path)?;
    files::sync_parent_dir(path)
}

fn aside(path: &Path, number: u64) -> io::Result<PathBuf> {
    let (home, relative) = locate(path);
    let name = relative.to_string_lossy().replace('/', "_");
    Ok(directory_in(&home)?.join(format!("{name}.{number}")))
}

fn directory_in(home: &Path) -> io::Result<PathBuf> {
    let dir = home.join(DIR);
    match DirBuilder::new().mode(0o700).create(&dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(dir),
        made => made.and_then(|()| files::sync_dir(home)).map(|()| dir),
    }
}

/// Splits the path of one of a node's files into its data directory and the rest.
fn locate(file: &Path) -> (PathBuf, PathBuf) {
    let parent = file.parent().unwrap_or(Path::new("."));
    // A secondary store may have been opened through the link with its name.
    let parent = parent.canonicalize().unwrap_or_else(|_| parent.to_owned());
    let is_one_of = |dir: &Path, names: &[&str]| names.iter().any(|name| dir.ends_with(name));
    let is_inner = |dir: &&Path| {
        let is_store = dir.parent().is_some_and(|above| is_one_of(above, &STORE_PARENTS));
        // A data directory may itself have any of these names. Only a store's key is a link.
        let has_key = dir.join("identity.key").symlink_metadata().is_ok_and(|key| key.is_file());
        !has_key && (is_store || is_one_of(dir, &STORE_PARENTS) || is_one_of(dir, &SUBDIRECTORIES))
    };
    let home = parent.ancestors().find(|dir| !is_inner(dir)).unwrap_or(&parent);
    let relative = parent.strip_prefix(home).unwrap_or(Path::new(""));
    (home.to_owned(), relative.join(file.file_name().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_and_reports_of_every_store_go_to_the_data_directory() {
        let home = tempfile::tempdir().unwrap();
        let content = home.path().join("stores/.id/content");
        fs::create_dir_all(content.join("obstacle")).unwrap();
        fs::write(content.join("blob"), "bytes").unwrap();
        for name in ["blob", "blob", "obstacle", "missing"] {
            preserve(&content.join(name)).unwrap();
        }
        assert!(content.join("blob").exists() && !content.join("obstacle").exists());
        assert_eq!(fs::read_dir(home.path().join(DIR)).unwrap().count(), 2);

        let finding = Finding::new(&content.join("blob"), "flipped", Repair::Done, "fetched");
        finding.clone().report();
        assert_eq!(take_reports(home.path()), [finding]);
        assert_eq!(take_reports(home.path()), []);
    }
}
