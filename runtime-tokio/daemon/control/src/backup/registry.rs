//! The registry of a backup, split into users' keys and Quorate's own records.

use quorate_backup::{Contents, Error, Part, Repository};
use quorate_core::apps::record::{APPS, NODES, View};
use quorate_core::registry::kv::Quota;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::condition::Condition;
use quorate_etcd_admin::incomplete::{Incomplete, KEYS, Mark};
use quorate_runtime_tokio::node::cluster::Item;

use super::records::read_items;
use super::support::{Source, malformed, refused};
use crate::protocol::Failure;

/// The key under which a backup has the cluster's feature level, as one byte, and then its limits as
/// JSON. Earlier versions did not record them.
pub(super) const LEVEL_KEY: &str = ".quorate/backup/level";

/// Returns whether a registry part has [`LEVEL_KEY`]. That record is the last, and shorter than a chunk.
pub(super) async fn has_level(repository: &Repository, part: &Part) -> Result<bool, Error> {
    let mut tail = part.clone();
    tail.chunks.drain(..part.chunks.len().saturating_sub(2));
    let mut reader = repository.read(&tail);
    let mut bytes = Vec::new();
    for _ in &tail.chunks {
        bytes.extend(reader.next().await?.unwrap_or_default());
    }
    Ok(bytes.windows(LEVEL_KEY.len()).rev().any(|it| it == LEVEL_KEY.as_bytes()))
}

/// Describes what a backup of an incomplete registry lacks.
pub(super) fn lacking(state: Incomplete) -> String {
    format!("part of the registry (at that time, {})", state.cause())
}

/// Returns why the saved registry is not whole, and removes the marks, which name writers that are gone.
fn take_marks(items: &mut Vec<Item>) -> Result<Option<Incomplete>, Failure> {
    let value = |key: &str| items.iter().find(|item| item.key == key).map(|item| &item.value[..]);
    let state = Incomplete::of(KEYS.map(value));
    if state == Some(Incomplete::Unreadable) {
        return Err(refused("a newer version wrote the backup's registry: upgrade this node"));
    }
    let is_loading = state == Some(Incomplete::Loading);
    items.retain(|item| item.key != Mark::KEY && !(is_loading && item.key == Condition::KEY));
    Ok(state)
}

pub(super) struct SavedRegistry {
    /// Why the registry is incomplete. Manifests of earlier versions do not record this.
    pub(super) incomplete: Option<Incomplete>,
    /// The cluster's feature level. A snapshot of one application has none.
    pub(super) level: Option<u8>,
    pub(super) quota: Option<Quota>,
    pub(super) revision: u64,
    /// The user keys, which are restored unchanged.
    pub(super) items: Vec<Item>,
    /// The values of the secrets, which must not reach the registry as they are.
    pub(super) secrets: Vec<Item>,
    /// Applications and nodes. Placement, replication state and ring tables describe the old nodes, and are dropped.
    pub(super) view: View,
}

impl SavedRegistry {
    /// Reads the registry from a backup. Returns `None` if the backed-up node was not in a cluster.
    pub(super) async fn read(source: &Source<'_>) -> Result<Option<SavedRegistry>, Failure> {
        let found = source.manifest.parts.iter().find_map(|part| match part.contents {
            Contents::Registry { revision } => Some((part, revision)),
            _ => None,
        });
        let Some((part, revision)) = found else { return Ok(None) };
        let (mut items, mut view) = (read_items(&source.read_all(part).await?)?, View::default());
        let level = items.extract_if(.., |item| item.key == LEVEL_KEY).last();
        let quota = level.as_ref().and_then(|item| item.value.get(1..)).filter(|it| !it.is_empty());
        let quota =
            quota.map(serde_json::from_slice).transpose().map_err(|_| malformed(LEVEL_KEY))?;
        let level = level.and_then(|item| item.value.first().copied());
        let is_secret = |item: &mut Item| item.key.starts_with(super::secrets::SAVED.as_bytes());
        let secrets = items.extract_if(.., is_secret).collect();
        items.retain(|item| {
            view.take(&item.key, Some(&item.value));
            ![APPS, NODES].iter().any(|own| item.key.starts_with(own.as_bytes()))
        });
        if let Some(name) = view.unread().next() {
            return Err(refused(format!(
                "a newer version defined the application `{name}`: upgrade this node"
            )));
        }
        let incomplete = take_marks(&mut items)?;
        Ok(Some(SavedRegistry { incomplete, level, quota, revision, items, secrets, view }))
    }
}
