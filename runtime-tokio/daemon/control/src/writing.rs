//! Checks changes to the keys of a store, and applies them.

use bytes::Bytes;
use quorate_core::entry::{Link, MAX_BODY_BYTES, MAX_OPS};
use quorate_core::hash::Hash;
use quorate_core::machine::bug;
use quorate_core::store::{Change, WriteError};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::content::Reference;
use quorate_runtime_tokio::node::content::blob_store::Pin;
use quorate_runtime_tokio::node::read::Value;

use super::failures::write_failure;
use super::handles::NodeHandles;
use super::import::missing_values;
use super::protocol::{Failure, WrittenDoc};
use super::token::{is_reserved, reserved};

/// Writes `changes` for a caller that bypasses [`crate::execute`]. If `expected` is given, the write succeeds only if
/// that key still has those heads.
pub async fn change(
    handles: &NodeHandles,
    changes: Vec<Change>,
    expected: Option<(&[u8], &[Hash])>,
) -> Result<WrittenDoc, Failure> {
    check_writable(handles)?;
    let expected = expected.map(|(key, heads)| Change::Expect {
        key: Bytes::copy_from_slice(key),
        heads: heads.to_vec(),
    });
    write(handles, expected.into_iter().chain(changes).collect()).await
}

pub(super) fn check_writable(handles: &NodeHandles) -> Result<(), Failure> {
    check_has_joined(handles)?;
    check_not_closed(handles)
}

pub(super) fn check_has_joined(handles: &NodeHandles) -> Result<(), Failure> {
    let Some(joining) = handles.joining.as_ref().filter(|it| it.is_alone()) else { return Ok(()) };
    let progress = joining.progress().unwrap_or_default();
    Err(Failure::unreachable(format!("this node has not joined its mesh yet. It is {progress}")))
}

pub(super) fn check_not_closed(handles: &NodeHandles) -> Result<(), Failure> {
    match &handles.closed {
        Some(why) => Err(Failure::refused(format!("{why}: it is read-only"))),
        None => Ok(()),
    }
}

/// Writes `changes` to a store that is known to be open.
pub(super) async fn write(
    handles: &NodeHandles,
    changes: Vec<Change>,
) -> Result<WrittenDoc, Failure> {
    let key = |change: &Change| match change {
        Change::Put { key, .. } | Change::Add { key, .. } | Change::SetAdd { key, .. } => {
            Some(key.clone())
        }
        _ => None,
    };
    if changes.is_empty() {
        return Err(Failure::usage("there is nothing to write: give at least one change"));
    }
    // Deletions are exempt, so that stray reserved keys can be cleaned up.
    if let Some(key) = changes.iter().filter_map(key).find(|key| is_reserved(key)) {
        return Err(reserved(&key));
    }
    let _pins = check_references(&handles.node, &changes).await?;
    let link = match &changes[..] {
        [Change::Delete { key }] => delete(&handles.node, key.clone()).await,
        _ => handles.node.write(changes).await,
    };
    let Link { author, seq, hash } = link.map_err(|error| write_failure(handles, error))?;
    let reaches_nobody = handles.node.is_said_to_be_removed().await.unwrap_or(false);
    Ok(WrittenDoc { author: author.to_string(), seq, hash: hash.to_string(), reaches_nobody })
}

/// Refuses the text of a blob's reference, unless the store has that blob. It could never be read.
async fn check_references(node: &Node, changes: &[Change]) -> Result<Vec<Pin>, Failure> {
    bug!(reference_text_is_stored => return Ok(Vec::new()));
    let reference = |change: &Change| match change {
        Change::Put { key, value } if Reference::read(value).is_some() => {
            Some((key.clone(), Value::Register(value.clone())))
        }
        _ => None,
    };
    let rows: Vec<_> = changes.iter().filter_map(reference).collect();
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let (missing, pins) = Box::pin(missing_values(node, &rows)).await?;
    if missing.is_empty() {
        return Ok(pins);
    }
    let message = "the value refers to a blob that no connected member of this store has: copy the blob's \
                   contents instead, as `quorate get` prints them without --json";
    Err(Failure::refused(message))
}

/// Deletes `key`. A set too large to delete in one entry is deleted in several; if that is
/// interrupted, it can safely be repeated.
async fn delete(node: &Node, key: Bytes) -> Result<Link, NodeError> {
    let whole = node.delete(&key).await;
    if !matches!(whole, Err(NodeError::Write(WriteError::TooMuch(_)))) {
        return whole;
    }
    let Some(Value::Set(members)) = node.snapshot().await?.get(&key).await?.map(|item| item.value)
    else {
        return whole;
    };
    let longest = members.iter().map(Vec::len).max().unwrap_or(0);
    // Allow 16 bytes of overhead per operation.
    let piece = MAX_OPS.min(MAX_BODY_BYTES / (key.len() + longest + 16));
    let mut removed = whole;
    for members in members.chunks(piece) {
        let remove = |member: &Vec<u8>| Change::SetRemove {
            key: key.clone(),
            member: member.clone().into(),
        };
        removed = Ok(node.write(members.iter().map(remove).collect()).await?);
    }
    removed
}
