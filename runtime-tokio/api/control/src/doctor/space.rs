//! The `disk` check: whether each volume with this node's data accepts writes.

use std::path::PathBuf;

use quorate_runtime_tokio::node::content::shelf::MIN_FREE_BYTES;
use quorate_runtime_tokio::node::data_dir::disk;
use quorate_units::format_size;

use crate::hosted::Hosted;
use crate::protocol::CheckDoc;
use crate::stores::{Store, visit_secondary};
use crate::volumes::find_fault;

/// The folders that may have a volume of their own, apart from those of secondary stores and applications.
const FOLDERS: [&str; 5] = ["content", "journal", "audit", "apps", "mirrored"];

pub(super) async fn examine(hosted: &Hosted) -> Option<CheckDoc> {
    let free = disk(&hosted.data).ok()?.free_bytes?;
    let finding = format!("{} free", format_size(free));
    if free < MIN_FREE_BYTES {
        let finding = format!("{finding}, too little to store blobs: free some space");
        return Some(CheckDoc::warn("disk", finding));
    }
    Some(match find_fault(&hosted.data, folders(hosted).await, true).await {
        Some(problem) => CheckDoc::warn("disk", problem),
        None => CheckDoc::pass("disk", finding),
    })
}

async fn folders(hosted: &Hosted) -> Vec<PathBuf> {
    let mut folders = FOLDERS.map(|name| hosted.data.join(name)).to_vec();
    if let Some(apps) = &hosted.apps {
        folders.extend(apps.data_directories(None).await);
    }
    if hosted.running {
        let content = |store: Store| async move { Ok(store.hosted.data.join("content")) };
        // A store that is not open has a check of its own.
        let stores = visit_secondary(hosted, content).await.unwrap_or_default();
        folders.extend(stores.into_iter().filter_map(|(_, folder)| folder.ok()));
    }
    folders
}
