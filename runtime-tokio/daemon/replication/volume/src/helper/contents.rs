//! Copies files into and out of a volume.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{env, process};

use quorate_platform::fs::Entry;
use rustix::fs::{Mode, OFlags};

use super::directories::{self, has_files};
use super::{HelperError, Result, failed, mounts, tools};
use crate::kernel;

fn mount_privately(image: &Path, root: &Path) -> Result<()> {
    kernel::keep_mounts_private().map_err(failed("create a mount namespace for", root))?;
    tools::mount(image, root)
}

pub(super) fn check(image: &Path, root: &Path, volumes: &[String]) -> Result<()> {
    tools::check(image)?;
    mount_privately(image, root)?;
    let found = volumes.iter().map(|name| directories::find(root, name));
    if found.collect::<Result<Vec<_>>>()?.iter().all(Option::is_none) {
        return Err(HelperError::NoVolumes(volumes.join("`, `")));
    }
    mounts::unmount(root)
}

/// Returns about how much space a copy of `top` takes. A file with several names counts in shares.
fn measure(top: &Path) -> io::Result<u64> {
    if !top.is_dir() {
        return Ok(top.symlink_metadata()?.len());
    }
    let mut pending = vec![top.to_owned()];
    let mut bytes = 0;
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let found = entry.metadata()?;
            bytes += found.blocks() * 512 / if found.is_dir() { 1 } else { found.nlink().max(1) };
            pending.extend(found.is_dir().then(|| entry.path()));
        }
    }
    Ok(bytes)
}

pub(super) fn import(
    image: &Path,
    root: &Path,
    volume: &str,
    parts: &BTreeMap<PathBuf, PathBuf>,
    limit: u64,
    overwrite: bool,
) -> Result<()> {
    let mut sizes = Vec::new();
    for from in parts.values() {
        sizes.push((measure(&enter(from)?).map_err(failed("read", from))?, from));
    }
    let needed: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();

    mount_privately(image, root)?;
    let target = root.join(volume);
    if has_files(&target) && !overwrite {
        return Err(HelperError::NotEmpty(volume.to_owned()));
    }
    match fs::remove_dir_all(&target) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(failed("empty", &target)(error));
        }
        _ => {}
    }

    // Freed blocks count only once the journal has that.
    let directory = File::open(root).map_err(failed("open", root))?;
    kernel::sync_file_system(&directory).map_err(failed("sync", root))?;
    drop(directory);
    let status =
        rustix::fs::statvfs(root).map_err(|error| failed("examine", root)(error.into()))?;
    if (status.f_blocks - status.f_bfree) * status.f_frsize + needed > limit {
        let largest = sizes.into_iter().max().map(|(_, from)| from.clone());
        return Err(HelperError::TooLarge(largest.unwrap_or_default(), limit / 1_000_000));
    }

    for (inside, from) in parts {
        let to: PathBuf = target.components().chain(inside.components()).collect();
        let parent = to.parent().unwrap_or(root);
        fs::create_dir_all(parent).map_err(failed("create", parent))?;
        tools::copy(&enter(from)?, &to)?;
    }

    mounts::unmount(root)
}

/// Changes to the directory `from`, or to that of the file `from`, and returns the relative path. A
/// program's user may have put a link on the way, to files that it may not read.
fn enter(from: &Path) -> Result<PathBuf> {
    let file = from.file_name().filter(|_| from.is_file());
    let directory = file.and(from.parent()).unwrap_or(from);
    let entered = Entry::inside(directory).and_then(|it| env::set_current_dir(it.path()));
    entered.map_err(failed("enter", from))?;
    Ok(file.map_or(".".into(), PathBuf::from))
}

pub(super) fn export(
    image: &Path,
    root: &Path,
    volume: &str,
    path: &Path,
    to: &Path,
) -> Result<()> {
    mount_privately(image, root)?;

    let not_found = || HelperError::NotFound(volume.to_owned(), path.to_owned());
    let top = directories::find(root, volume)?.ok_or_else(not_found)?;
    let source = top.join(path);
    // The program may have made a link that leads out of the volume.
    let is_inside = |parent: &Path| parent.canonicalize().is_ok_and(|real| real.starts_with(&top));
    let is_found = source.symlink_metadata().is_ok()
        && (source == top
            || source.file_name().is_some() && source.parent().is_some_and(is_inside));
    if !is_found {
        return Err(not_found());
    }

    // Joining the components removes a trailing slash, with which a link would be followed.
    let source: PathBuf = source.components().collect();

    // A program's user may control the directory of `to`.
    let target = Entry::of(to).map_err(failed("write", to))?;
    let name = to.file_name().unwrap_or_default().to_string_lossy();
    let draft = target.path().with_file_name(format!("{name}.partial-{}", process::id()));
    enter_new(&draft).map_err(failed("write", to))?;

    let copy = Path::new("copy");
    let publish = || {
        // In the volume, the application's private directory has kept other users from these files.
        if copy.symlink_metadata()?.is_dir() {
            fs::set_permissions(copy, Permissions::from_mode(0o700))?;
        }
        let directory = File::open(".")?;
        kernel::sync_file_system(&directory)?;
        fs::rename(copy, target.path())?;
        kernel::sync_file_system(&directory)
    };

    let copied = tools::copy(&source, copy).and_then(|()| publish().map_err(failed("write", to)));
    // The copy's error is the one to report.
    let _ = fs::remove_dir_all(copy).or_else(|_| fs::remove_file(copy));
    let _ = fs::remove_dir(&draft);
    copied
}

/// Creates a directory in which no other user can put a link, and makes it the working directory.
fn enter_new(directory: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(directory)?;
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = File::from(rustix::fs::open(directory, flags, Mode::empty())?);
    rustix::process::fchdir(&opened)?;
    // Some file systems have the same owner for all files, so it is compared with that of a new one.
    let probe = File::create_new("probe")?.metadata();
    fs::remove_file("probe")?;
    let is_own = probe?.uid() == opened.metadata()?.uid() && !has_files(".".as_ref());
    is_own.then_some(()).ok_or_else(|| io::Error::other("another user has replaced its draft"))
}
