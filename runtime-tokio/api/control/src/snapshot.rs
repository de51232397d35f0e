//! Saves and loads store snapshots, one part at a time.

use quorate_core::checkpoint::{LoadError, Part};

use super::failures::node_failure;
use super::handles::{Hosted, Replies, send};
use super::protocol::snapshot::{SnapshotAnswer, SnapshotAsk};
use super::protocol::{Blob, Failure, Reply};

pub(super) async fn answer(
    hosted: &Hosted,
    request: SnapshotAsk,
    replies: &Replies,
) -> Result<(), Failure> {
    match request {
        SnapshotAsk::Save => save(hosted, replies).await,
        SnapshotAsk::Load { part } => {
            let part: Result<Part, _> = postcard::from_bytes(&part.0);
            let part = part.map_err(|_| node_failure(LoadError::Damaged.into()))?;
            let (entries, of) = hosted.node.load_part(part).await?;
            send(replies, Reply::Snapshot(SnapshotAnswer::Taken { entries, of })).await
        }
        SnapshotAsk::End => {
            hosted.node.load_part(Part::End).await?;
            Ok(())
        }
    }
}

async fn save(hosted: &Hosted, replies: &Replies) -> Result<(), Failure> {
    let mut saving = hosted.node.save().await?.ok_or_else(|| {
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
