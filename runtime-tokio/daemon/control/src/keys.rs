//! Checks nodes' keys for `doctor`, and converts their text and their errors.

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::keys::file::KeyFileError;

use super::date::now_ms;
use super::failures::node_failure;
use super::handles::NodeHandles;
use super::ids::full_id;
pub use super::key_status::{annotate, status};
use super::protocol::{CheckDoc, Failure};
use super::stores::{Store, visit_all};

/// How long `doctor` reports a refused key, in milliseconds.
const RECENT_MS: u64 = 600_000;

/// Parses a node id in hexadecimal or as a `did:key`.
///
/// # Errors
///
/// Fails if the text is neither.
pub fn parse_node_id(text: &str) -> Result<NodeId, Failure> {
    full_id(text)
}

/// Returns the names of the stores in which this node does not write with `key`.
pub(crate) async fn pending_stores(
    handles: &NodeHandles,
    key: NodeId,
) -> Result<Vec<String>, Failure> {
    let current =
        |store: Store| async move { store.handles.node.current_key().await.map_err(node_failure) };
    let all = visit_all(handles, current).await?.into_iter();
    Ok(all
        .filter(|(_, current)| !matches!(current, Ok(Some(it)) if *it == key))
        .map(|(name, _)| name)
        .collect())
}

/// Returns the findings of `doctor` about keys. There are none until a key is rotated or revoked.
pub(super) async fn examine(handles: &NodeHandles) -> Result<Vec<CheckDoc>, Failure> {
    if handles.first.is_some() {
        return Ok(Vec::new());
    }
    let (status, me) = (handles.node.key_status().await?, handles.node.id());
    let (mut checks, newest) = (Vec::new(), status.own.newest());
    let current = status.members.get(&me).map(|(_, key)| key);
    if current.is_some_and(|current| status.own.keys().all(|key| key != current.key)) {
        let finding = "the mesh knows this node by a key that is not in its identity.key: put back the newest \
                       copy of that file. If someone else has rotated the key, revoke it on another member";
        checks.push(CheckDoc::fail("key", finding.to_owned()));
    } else if status.own.generation() > 0 && current.is_some() {
        let pending = pending_stores(handles, newest).await?;
        checks.push(match pending.is_empty() {
            true => {
                CheckDoc::new("key", true, format!("all stores use the key {}", newest.short()))
            }
            false => CheckDoc::warn(
                "key",
                format!("the newest key is not in use yet in: {}", pending.join(", ")),
            ),
        });
    }
    for (node, _) in status.members.iter().filter(|(node, (_, key))| key.revoked && **node != me) {
        let node = node.short();
        checks.push(CheckDoc::warn(
            "key",
            format!("the key of {node} is revoked: approve a new one, or remove the node"),
        ));
    }
    if let Some((node, _)) = status.last_refused.filter(|(_, at)| at.0 + RECENT_MS > now_ms()) {
        let finding = format!(
            "someone has tried to connect as {} with a replaced or revoked key: an old copy of that node, or a thief",
            node.short()
        );
        checks.push(CheckDoc::warn("key", finding));
    }
    Ok(checks)
}

/// Converts an error of the key file.
#[must_use]
pub fn file_failure(error: &KeyFileError) -> Failure {
    match error {
        KeyFileError::Io(error) => Failure::storage(format!("cannot change the key file: {error}")),
        KeyFileError::WrongCode | KeyFileError::Corrupt(_) => Failure::usage(error.to_string()),
        _ => Failure::refused(error.to_string()),
    }
}
