//! The `disk` check: whether each volume with this node's data accepts writes.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_runtime_tokio::disk::damage::is_unreadable;
use quorate_runtime_tokio::node::content::shelf::MIN_FREE_BYTES;
use quorate_runtime_tokio::node::data_dir::disk;
use quorate_units::format_size;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::hosted::{Hosted, blocking};
use crate::protocol::CheckDoc;
use crate::stores::{Store, visit_secondary};

/// The folders that may have a volume of their own, apart from those of secondary stores and applications.
const FOLDERS: [&str; 5] = ["content", "journal", "audit", "apps", "mirrored"];

/// Time within which the volumes must respond.
const PATIENCE: Duration = Duration::from_secs(3);

/// Keeps a hung volume from blocking one more thread with each check.
static TURN: Mutex<()> = Mutex::const_new(());

pub(super) async fn examine(hosted: &Hosted) -> Option<CheckDoc> {
    let free = disk(&hosted.data).ok()?.free_bytes?;
    let finding = format!("{} free", format_size(free));
    if free < MIN_FREE_BYTES {
        let finding = format!("{finding}, too little to store blobs: free some space");
        return Some(CheckDoc::warn("disk", finding));
    }
    let folders = folders(hosted).await;
    let data = hosted.data.clone();
    let look = async {
        let turn = TURN.lock().await;
        blocking(move || {
            let _turn = turn;
            Ok(folders.iter().find_map(|folder| problem(folder, &data)))
        })
        .await
    };
    Some(match timeout(PATIENCE, look).await {
        Ok(Ok(None)) => CheckDoc::pass("disk", finding),
        Ok(Ok(Some(problem))) => CheckDoc::warn("disk", problem),
        _ => CheckDoc::warn(
            "disk",
            "a volume of this node does not respond: check its mounts and devices",
        ),
    })
}

async fn folders(hosted: &Hosted) -> Vec<PathBuf> {
    let mut folders = FOLDERS.map(|name| hosted.data.join(name)).to_vec();
    if let Some(apps) = &hosted.apps {
        folders.extend(apps.data_directories().await);
    }
    if hosted.running {
        let content = |store: Store| async move { Ok(store.hosted.data.join("content")) };
        // A store that is not open has a check of its own.
        let stores = visit_secondary(hosted, content).await.unwrap_or_default();
        folders.extend(stores.into_iter().filter_map(|(_, folder)| folder.ok()));
    }
    folders
}

fn problem(folder: &Path, data: &Path) -> Option<String> {
    // A file system that has shut down still lists what it has cached.
    let synced = File::open(folder.join(".")).and_then(|it| {
        let is_apart = it.metadata()?.dev() != data.metadata()?.dev();
        if is_apart { it.sync_data() } else { Ok(()) }
    });
    let is_failure =
        |it: &io::Error| is_unreadable(it) && it.kind() != io::ErrorKind::PermissionDenied;
    if let Some(error) = synced.err().filter(is_failure) {
        return Some(format!(
            "the volume of {} has failed ({error}): check the device",
            folder.display()
        ));
    }
    let volume = disk(folder).ok()?;
    if volume.is_read_only {
        return Some(format!("the volume of {} is read-only: check the device", folder.display()));
    }
    let free = format_size(volume.free_bytes.filter(|free| *free < MIN_FREE_BYTES)?);
    Some(format!(
        "the volume of {} has only {free} free, so writes to it may fail: keep {} free",
        folder.display(),
        format_size(MIN_FREE_BYTES)
    ))
}
