//! Refuses to write an application's snapshot to a mount point whose disk is not mounted.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_core::apps::values::Name;
use quorate_core::machine::bug;

use super::support::at;
use crate::backup_state::write_json;
use crate::protocol::{Code, Failure};

/// The file in an application's directory with the path and the inode number of the folder that got
/// its last snapshot. A device number can change at a reboot.
const FILE: &str = "snapshots.json";

fn identify(folder: &Path) -> Result<(PathBuf, u64), Failure> {
    Ok((folder.to_owned(), folder.metadata().map_err(at(folder))?.ino()))
}

fn file(data: &Path, app: &Name) -> PathBuf {
    data.join(quorate_app_host::DIR).join(app.as_str()).join(FILE)
}

fn has_snapshots(app: &Name, folder: &Path) -> Result<bool, Failure> {
    // A write that an unmount has interrupted may leave empty directories.
    let manifests = folder.join(app.as_str()).join("backups");
    match manifests.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        entries => Ok(entries.map_err(at(&manifests))?.next().is_some()),
    }
}

/// Fails if the folder was replaced since the last snapshot, and has no snapshots of the application.
pub(super) fn check(data: &Path, app: &Name, folder: &Path) -> Result<(), Failure> {
    let file = file(data, app);
    let last = match std::fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.map_err(at(&file))?),
    };
    // A damaged file is written again after this snapshot.
    let last = last.and_then(|json| serde_json::from_slice::<(PathBuf, u64)>(&json).ok());
    let (path, inode) = identify(folder)?;
    let is_replaced = last.is_some_and(|last| last.0 == path && last.1 != inode);
    bug!(snapshots_go_to_an_empty_mount_point => return Ok(()));
    if !is_replaced || has_snapshots(app, folder)? {
        return Ok(());
    }
    let message = format!(
        "{} has none of the earlier snapshots: mount its disk. If they were deleted on purpose, \
         start again with `quorate app snapshot create {app}`",
        folder.display()
    );
    Err(Failure::new(Code::Storage, message))
}

/// Records the folder that has just got a snapshot, if this node has a directory for the application.
pub(super) fn remember(data: &Path, app: &Name, folder: &Path) -> Result<(), Failure> {
    let file = file(data, app);
    let identity = identify(folder)?;
    // The disk may have been unmounted since.
    if !has_snapshots(app, folder)? {
        return Ok(());
    }
    match write_json(&file, &identity) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(at(&file)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_empty_folder_in_place_of_the_last_one_is_refused() {
        let data = tempfile::tempdir().unwrap();
        let data = data.path();
        let app = "shop".parse().unwrap();
        let folder = data.join("mnt");
        fs::create_dir_all(data.join("apps/shop")).unwrap();
        fs::create_dir(&folder).unwrap();
        check(data, &app, &folder).unwrap();
        fs::create_dir_all(folder.join("shop/backups/1")).unwrap();
        remember(data, &app, &folder).unwrap();
        check(data, &app, &folder).unwrap();
        fs::rename(&folder, data.join("disk")).unwrap();
        // A snapshot that was in progress ends, and the next one begins.
        fs::create_dir_all(folder.join("shop/backups")).unwrap();
        remember(data, &app, &folder).unwrap();
        assert!(check(data, &app, &folder).unwrap_err().message.contains("mount its disk"));
        fs::create_dir(folder.join("shop/backups/1")).unwrap();
        check(data, &app, &folder).unwrap();
    }
}
