//! The registry of a backup, split into users' keys and Quorate's own records.

use quorate_backup::{Contents, Error, Origin, Part, Repository};
use quorate_core::apps::record::{APPS, NODES, View};
use quorate_core::cluster::{first_revision_after_restore, short_first_revision};
use quorate_core::machine::{WallTime, bug};
use quorate_core::procedures::dns;
use quorate_core::registry::kv::{Command, Quota};
use quorate_etcd_admin::Record;
use quorate_etcd_admin::condition::Condition;
use quorate_etcd_admin::incomplete::{Incomplete, KEYS, Mark};
use quorate_runtime_tokio::node::cluster::Item;

use super::records::read_items;
use super::support::{Source, malformed, refused};
use crate::date::now_ms;
use crate::handles::NodeHandles;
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

/// Gives the cluster the `saved` limits.
pub(super) async fn set_limits(handles: &NodeHandles, saved: Option<Quota>) -> Result<(), Failure> {
    bug!(restore_forgets_the_limits => return Ok(()));
    let Some(quota) = saved.filter(|it| *it != Quota::default()) else { return Ok(()) };
    let command = Command::SetQuota {
        bytes: Some(quota.bytes),
        history_bytes: Some(quota.history_bytes),
        history_ms: Some(quota.history_ms),
    };
    let set = handles.node.cluster().execute(command).await;
    set.map(drop)
        .map_err(|error| refused(format!("the registry's limits could not be set: {error}")))
}

#[derive(Default)]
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
            ![APPS, NODES, dns::PREFIX].iter().any(|own| item.key.starts_with(own.as_bytes()))
        });
        if let Some(name) = view.unread().next() {
            return Err(refused(format!(
                "a newer version defined the application `{name}`: upgrade this node"
            )));
        }
        let incomplete = take_marks(&mut items)?;
        Ok(Some(SavedRegistry { incomplete, level, quota, revision, items, secrets, view }))
    }

    /// Returns the revision, at least `min_revision`, from which a cluster continues that is restored from this one.
    pub(super) fn first_revision(
        &self,
        origin: &Origin,
        min_revision: u64,
    ) -> Result<u64, Failure> {
        let level = self.level;
        // An earlier version may already have restored a backup of its own, with longer revisions.
        bug!(restored_revisions_are_long => let level = None::<u8>);
        let first =
            if level.is_some() { short_first_revision } else { first_revision_after_restore };
        let revision = first(self.revision, WallTime(origin.created_ms), WallTime(now_ms()));
        let revision = revision
            .ok_or_else(|| refused("this machine's clock is far in the future: correct it"))?;
        Ok(revision.max(min_revision))
    }

    /// Returns the value of one of Quorate's own keys, other than those of applications and nodes.
    pub(super) fn value(&self, key: &str) -> Option<&[u8]> {
        self.items.iter().find(|item| item.key == key).map(|item| &item.value[..])
    }
}
