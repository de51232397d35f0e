//! Saves and loads store snapshots, one part at a time.

use quorate_core::checkpoint::{LoadError, Part};

use super::failures::node_failure;
use super::handles::{NodeHandles, Replies, send};
use super::protocol::snapshot::{SnapshotAnswer, SnapshotRequest};
use super::protocol::{Blob, Failure, Reply};

pub(super) async fn answer(
    handles: &NodeHandles,
    request: SnapshotRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    match request {
        SnapshotRequest::Save => save(handles, replies).await,
        SnapshotRequest::Load { part } => {
            let part: Result<Part, _> = postcard::from_bytes(&part.0);
            let part = part.map_err(|_| node_failure(LoadError::Damaged.into()))?;
            let (entries, of) = handles.node.load_part(part).await?;
            send(replies, Reply::Snapshot(SnapshotAnswer::Taken { entries, of })).await
        }
        SnapshotRequest::End => {
            handles.node.load_part(Part::End).await?;
            Ok(())
        }
    }
}

async fn save(handles: &NodeHandles, replies: &Replies) -> Result<(), Failure> {
    let mut saving = handles.node.save().await?.ok_or_else(|| {
        let message = "the store has no checkpoint to save: `quorate store prune` creates one";
        Failure::not_found(message)
    })?;
    let of = saving.certificate().checkpoint.entries;
    while let Some(part) = saving.next().await? {
        let part = postcard::to_vec(&part);
        let part = part.map_err(|error| Failure::failed(error.to_string()))?;
        send(replies, Reply::Snapshot(SnapshotAnswer::Part { part: Blob(part), of })).await?;
    }
    Ok(())
}
