//! The files in a volume: their owner, and copying them in and out.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use super::{HelperError, Owner, Result, failed, mounts, tools};
use crate::kernel;

pub(super) fn has_files(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
}

/// Creates a directory and its missing parents, which a program's user can pass whatever the umask.
pub(super) fn create(directory: &Path) -> Result<()> {
    let missing: Vec<&Path> = directory.ancestors().take_while(|path| !path.exists()).collect();
    quorate_platform::fs::create_dir_all(directory).map_err(failed("create", directory))?;
    for path in missing {
        let opened = quorate_platform::fs::set_permissions(path, Permissions::from_mode(0o755));
        opened.map_err(failed("create", path))?;
    }
    Ok(())
}

/// Gives the files of a volume's previous owner to `owner`. A user often has another number on each
/// machine, and a file system stores only the numbers.
pub(super) fn give(root: &Path, name: &str, owner: Owner) -> Result<()> {
    let directory = root.join(name);
    let top = directory.metadata().map_err(failed("examine", &directory))?;
    // It lists the owners among which the files are spread, until all have the new one.
    let record = root.join(format!(".{name}.owners"));
    let recorded = fs::read(&record).ok().and_then(|text| serde_json::from_slice(&text).ok());
    let mut previous: Vec<Owner> = recorded.unwrap_or_default();
    if previous.is_empty() && top.uid() == owner.0 {
        return Ok(());
    }
    if top.uid() == 0 && !has_files(&directory) {
        // PostgreSQL refuses a directory that others can read.
        let closed = fs::set_permissions(&directory, Permissions::from_mode(0o700));
        closed.map_err(failed("change the mode of", &directory))?;
    }
    previous.extend([(top.uid(), top.gid()), owner]);
    let draft = record.with_extension("draft");
    let write = || {
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(&previous)?)?;
        file.sync_all()?;
        fs::rename(&draft, &record)
    };
    write().map_err(failed("write", &record))?;
    change_owners(&directory, &previous, owner)
        .map_err(failed("change the owner of", &directory))?;
    fs::remove_file(&record).map_err(failed("remove", &record))
}

/// No program runs meanwhile, so nothing can swap a directory for a link.
fn change_owners(top: &Path, previous: &[Owner], (uid, gid): Owner) -> io::Result<()> {
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        let found = path.symlink_metadata()?;
        let user = previous.iter().any(|it| it.0 == found.uid()).then_some(uid);
        let group = previous.iter().any(|it| it.1 == found.gid()).then_some(gid);
        if user.is_some_and(|it| it != found.uid()) || group.is_some_and(|it| it != found.gid()) {
            lchown(&path, user, group)?;
        }
        if found.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}

fn mount_privately(image: &Path, root: &Path) -> Result<()> {
    kernel::keep_mounts_private().map_err(failed("create a mount namespace for", root))?;
    tools::mount(image, root)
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
