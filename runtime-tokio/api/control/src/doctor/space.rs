//! The `disk` check: whether each volume of the data directory has room for writes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_runtime_tokio::node::content::shelf::MIN_FREE_BYTES;
use quorate_runtime_tokio::node::data_dir::disk;
use quorate_units::format_size;

use crate::hosted::Hosted;
use crate::protocol::CheckDoc;
use crate::stores::{Store, visit_secondary};

/// The folders that may have a volume of their own, apart from those of secondary stores.
const FOLDERS: [&str; 5] = ["content", "journal", "audit", "apps", "mirrored"];

pub(super) async fn examine(hosted: &Hosted) -> Option<CheckDoc> {
    let free = disk(&hosted.data).ok()?.free_bytes?;
    let finding = format!("{} free", format_size(free));
    if free < MIN_FREE_BYTES {
        let finding = format!("{finding}, too little to store blobs: free some space");
        return Some(CheckDoc::warn("disk", finding));
    }
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    let mut apart = folders(hosted).await;
    apart.retain(|folder| device(folder) != device(&hosted.data));
    Some(match apart.iter().find_map(|folder| problem(folder)) {
        Some(problem) => CheckDoc::warn("disk", problem),
        None => CheckDoc::pass("disk", finding),
    })
}

async fn folders(hosted: &Hosted) -> Vec<PathBuf> {
    let mut folders = FOLDERS.map(|name| hosted.data.join(name)).to_vec();
    if hosted.running {
        let content = |store: Store| async move { Ok(store.hosted.data.join("content")) };
        // A store that is not open has a check of its own.
        let stores = visit_secondary(hosted, content).await.unwrap_or_default();
        folders.extend(stores.into_iter().filter_map(|(_, folder)| folder.ok()));
    }
    folders
}

fn problem(folder: &Path) -> Option<String> {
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
