//! Finds the volumes apart from the data directory's own that hang, have failed or are full.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_platform::fs::write_through;
use quorate_runtime_tokio::disk::damage::is_unreadable;
use quorate_runtime_tokio::node::content::blob_store::MIN_FREE_BYTES;
use quorate_runtime_tokio::node::data_dir::disk;
use quorate_units::format_size;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::handles::{NodeHandles, blocking};
use crate::stores::{Store, visit_secondary};

/// The folders that may have a volume of their own, apart from those of secondary stores and applications.
const FOLDERS: [&str; 5] = ["content", "journal", "audit", "apps", "mirrored"];

/// Time within which the volumes must complete a write.
const PATIENCE: Duration = Duration::from_secs(2);

/// Keeps a hung volume from blocking one more thread with each check.
static TURN: Semaphore = Semaphore::const_new(1);
/// The folder that the holder of the turn is at.
static CURRENT: Mutex<PathBuf> = Mutex::new(PathBuf::new());

/// Returns the folders with the node's data that may have a volume of their own.
pub(crate) async fn folders(handles: &NodeHandles) -> Vec<PathBuf> {
    let mut folders = FOLDERS.map(|name| handles.data.join(name)).to_vec();
    if let Some(apps) = &handles.apps {
        folders.extend(apps.data_directories(None).await);
    }
    if handles.running {
        let content = |store: Store| async move { Ok(store.handles.data.join("content")) };
        // A store that is not open has a check of its own.
        let stores = visit_secondary(handles, content).await.unwrap_or_default();
        folders.extend(stores.into_iter().filter_map(|(_, folder)| folder.ok()));
    }
    folders
}

/// Describes the first fault of the volumes of `folders`. Little space is one if the caller `needs_space`.
pub(crate) async fn find_fault(
    data: &Path,
    folders: Vec<PathBuf>,
    needs_space: bool,
) -> Option<String> {
    // Simulated nodes share one process, and one volume.
    if cfg!(madsim) {
        return None;
    }
    let current = || CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    let mut seen = BTreeSet::from_iter(volume_of(data));
    let look = async {
        let turn = TURN.acquire().await;
        let check = move |folder: PathBuf| {
            current().clone_from(&folder);
            let is_new = volume_of(&folder).is_none_or(|it| seen.insert(it));
            is_new.then(|| fault(&folder, needs_space))?
        };
        blocking(move || {
            let _turn = turn;
            Ok(folders.into_iter().find_map(check).map(|fault| (current().clone(), fault)))
        })
        .await
    };
    let (folder, fault) = match timeout(PATIENCE, look).await {
        Ok(Ok(found)) => found?,
        _ => (current().clone(), "hangs or is overloaded: check the device".to_owned()),
    };
    Some(format!("the volume of {} {fault}", folder.display()))
}

/// Returns a folder's device, and whether it is read-only: one device can be mounted in both ways.
fn volume_of(folder: &Path) -> Option<(u64, bool)> {
    Some((folder.metadata().ok()?.dev(), disk(folder).ok()?.is_read_only))
}

fn fault(folder: &Path, needs_space: bool) -> Option<String> {
    // A file system that has shut down still lists what it has cached.
    let is_failure =
        |it: &io::Error| is_unreadable(it) && it.kind() != io::ErrorKind::PermissionDenied;
    if let Some(error) = write_through(folder).err().filter(is_failure) {
        return Some(format!("has failed ({error}): check the device"));
    }
    let volume = disk(folder).ok()?;
    if volume.is_read_only {
        return Some("is read-only: check the device".to_owned());
    }
    let free = format_size(volume.free_bytes.filter(|it| needs_space && *it < MIN_FREE_BYTES)?);
    let least = format_size(MIN_FREE_BYTES);
    Some(format!("has only {free} free, so writes to it may fail: keep {least} free"))
}
