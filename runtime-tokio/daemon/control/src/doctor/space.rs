//! The `disk` check: whether each volume with this node's data accepts writes.

use quorate_runtime_tokio::disk::reserve::Reserve;
use quorate_runtime_tokio::node::content::blob_store::MIN_FREE_BYTES;
use quorate_runtime_tokio::node::data_dir::disk;
use quorate_units::format_size;

use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::volumes::{find_fault, folders};

pub(super) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let free = disk(&handles.data).ok()?.free_bytes?;
    let finding = format!("{} free", format_size(free));
    let reserved = match Reserve::in_directory(&handles.data).bytes() {
        0 => String::new(),
        bytes => format!(" ({} more is reserved for the node's own logs)", format_size(bytes)),
    };
    if free < MIN_FREE_BYTES {
        let finding = format!("{finding}{reserved}, too little to store blobs: free some space");
        return Some(CheckDoc::warn("disk", finding));
    }
    Some(match find_fault(&handles.data, folders(handles).await, true).await {
        Some(problem) => CheckDoc::warn("disk", problem),
        None => CheckDoc::pass("disk", finding + &reserved),
    })
}
