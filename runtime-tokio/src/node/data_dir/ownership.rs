//! Refuses a data directory with files of another user, as after one start with `sudo`. They would
//! otherwise pass for damage, and be replaced.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access, geteuid};

use super::{DataDirError, io_at};

/// The files and directories that a node writes, besides those of its log.
const WRITTEN: [&str; 11] = [
    "audit",
    "content",
    "damaged",
    "instance",
    "journal",
    "journal.seal",
    "mirrored",
    "reception",
    "rollout",
    "sources",
    "spare",
];
/// The directory of the secondary stores, each of which is like a data directory.
const STORES: &str = "stores";
/// The directories with many files, or with files that are no longer used.
const NOT_ENTERED: [&str; 4] = ["artifacts", "content", "damaged", "previous"];

pub(super) fn check(data: &Path) -> Result<(), DataDirError> {
    let is_written = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        WRITTEN.contains(&&*name) || name == STORES || name.starts_with("log.")
    };
    let Some(foreign) = entries(data).filter(is_written).find_map(|it| find_foreign(&it)) else {
        return Ok(());
    };
    let advice = format!(
        "it belongs to another user: run `chown -R {} {}` as root",
        geteuid(),
        data.display()
    );
    Err(io_at(&foreign, io::Error::new(io::ErrorKind::PermissionDenied, advice)))
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn find_foreign(path: &Path) -> Option<PathBuf> {
    let found = path.symlink_metadata().ok().filter(|it| !it.is_symlink())?;
    let is_denied =
        || access(path, AccessFlags::R_OK | AccessFlags::W_OK) == Err(nix::Error::EACCES);
    if found.uid() != geteuid().as_raw() && is_denied() {
        return Some(path.to_owned());
    }
    let is_entered = found.is_dir() && !NOT_ENTERED.iter().any(|name| path.ends_with(name));
    let is_used = |it: &PathBuf| !it.ends_with("lost+found");
    is_entered.then(|| entries(path).filter(is_used).find_map(|it| find_foreign(&it)))?
}
