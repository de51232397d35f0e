//! Copies files into and out of a volume.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::directories::has_files;
use super::{HelperError, Result, failed, mounts, tools};
use crate::kernel;

fn mount_privately(image: &Path, root: &Path) -> Result<()> {
    kernel::keep_mounts_private().map_err(failed("create a mount namespace for", root))?;
    tools::mount(image, root)
}

pub(super) fn check(image: &Path, root: &Path, volumes: &[String]) -> Result<()> {
    tools::check(image)?;
    mount_privately(image, root)?;
    if !volumes.iter().any(|name| root.join(name).is_dir()) {
        return Err(HelperError::NoVolumes(volumes.join("`, `")));
    }
    mounts::unmount(root)
}

/// Returns about how much space a copy of `top` takes. A file with several names counts in shares.
fn measure(top: &Path) -> io::Result<u64> {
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
    from: &Path,
    limit: u64,
    overwrite: bool,
) -> Result<()> {
    let from = &from.canonicalize().map_err(failed("find", from))?;
    let needed = measure(from).map_err(failed("read", from))?;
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
        return Err(HelperError::TooLarge(from.clone(), limit / 1_000_000));
    }
    tools::copy(from, &target)?;
    mounts::unmount(root)
}

pub(super) fn export(
    image: &Path,
    root: &Path,
    volume: &str,
    path: &Path,
    to: &Path,
) -> Result<()> {
    mount_privately(image, root)?;
    let top = root.join(volume);
    let source = top.join(path);
    // The program may have made a link that leads out of the volume.
    let is_inside = |parent: &Path| parent.canonicalize().is_ok_and(|real| real.starts_with(&top));
    let is_found = source.symlink_metadata().is_ok()
        && (source == top
            || source.file_name().is_some() && source.parent().is_some_and(is_inside));
    if !is_found {
        return Err(HelperError::NotFound(volume.to_owned(), path.to_owned()));
    }
    // Joining the components removes a trailing slash, with which a link would be followed.
    let source: std::path::PathBuf = source.components().collect();
    let name = to.file_name().unwrap_or_default().to_string_lossy();
    let draft = to.with_file_name(format!("{name}.partial-{}", std::process::id()));
    if let Err(error) = tools::copy(&source, &draft) {
        // The copy's error is the one to report.
        let _ = fs::remove_dir_all(&draft).or_else(|_| fs::remove_file(&draft));
        return Err(error);
    }
    let parent = to.parent().unwrap_or(to);
    let sync = || kernel::sync_file_system(&File::open(parent)?);
    sync().and_then(|()| fs::rename(&draft, to)).and_then(|()| sync()).map_err(failed("write", to))
}
