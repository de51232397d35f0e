//! Finds out what [`local::prepare`] must know before a replica is opened, and reports what that decides.

use std::sync::Arc;

use quorate_core::apps::record::{Key, Synced};
use quorate_core::replication::local::{self, Circumstances, Disk, Loaded, Loss, Prepared};
use quorate_core::replication::{Config, InSync};
use quorate_core::supervisor::registry::{in_sync, is_left_over};
use quorate_platform::fs;
use quorate_runtime_tokio::disk::storage::FILE_NAME;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_runtime_tokio::node::data_dir::OLD_REPLICA_FILE;
use tracing::warn;

use super::damage::{broken_seal, remedy};
use super::errors::{DatabaseError, Result};
use super::log_check::{self, open_log};
use super::{DatabaseSpec, NodeContext, blocking, check_path, mark, record};

pub(super) async fn load(context: &NodeContext, spec: &Arc<DatabaseSpec>) -> Result<Loaded> {
    let DatabaseSpec { app, folder, path, copies, .. } = &**spec;
    check_path(&context.folder, path)?;
    if path.is_symlink() {
        // SQLite would put its WAL next to the link's target.
        return Err(DatabaseError::Symlink(path.clone()));
    }

    let (log, log_damage) = open_log(folder, log_check::examine).await?;
    let mut disk = spec.disk();
    let damage = spec.damage(context);
    let look = move || {
        // Opening rewrites the record, which would hide the damage to one of its copies.
        disk.check_record(&damage)?;
        let is_copy = fs::lookup(disk.folder.join(OLD_REPLICA_FILE))?.is_some();
        let recorded = disk.read_record()?.intact().and_then(|it| it.location);
        let has_moved = recorded.is_some_and(|it| Some(it) != disk.location());
        Ok((disk, is_copy, has_moved))
    };
    let (mut disk, is_copy, has_moved) = blocking(look).await?;

    // Most replicas open without the registry.
    let mut circumstances = Circumstances::new(log);
    if is_copy {
        circumstances.copied =
            current_set(context, spec).await?.map(|set| (context.node.id(), set));
    }
    circumstances.is_new_application = has_moved && is_new_application(context, spec).await?;
    circumstances.creates_directories = path.starts_with(&context.folder);

    let config = Config { copies: *copies, ..Config::default() };
    let prepare = move || {
        let prepared = local::prepare(&mut disk, config, circumstances)?;
        if is_copy && matches!(prepared, Prepared::Ready(..)) {
            mark::remove(&disk.folder.join(OLD_REPLICA_FILE))?;
        }
        Ok(prepared)
    };
    let (loaded, loss) = match blocking(prepare).await? {
        Prepared::Ready(loaded, loss) => (loaded, loss),
        Prepared::Refused(seal) => {
            let what = broken_seal(seal);
            let remedy = remedy(what, app).unwrap_or_default();
            return Err(DatabaseError::BrokenSeal { path: path.clone(), what, remedy });
        }
        other => unreachable!("{other:?} is of a later version of `core`"),
    };

    let damage = spec.damage(context);
    match loss {
        Some(Loss::Record) => damage.found(&folder.join(record::FILE), "it is missing or damaged"),
        Some(Loss::OldCopy) => {
            warn!(database = %path.display(), "the replica may be an old copy, and is compared with the others");
        }
        _ => {}
    }
    if let Some(what) = log_damage.filter(|_| loss.is_some()) {
        damage.found(&folder.join(FILE_NAME), &what);
    }
    Ok(*loaded)
}

/// Returns the in-sync set. This node's own replica of the registry may be as old as the database.
pub(super) async fn current_set(
    NodeContext { node, .. }: &NodeContext,
    spec: &DatabaseSpec,
) -> Result<Option<InSync>> {
    let read = node.cluster().get(spec.key(), Read::Linearizable).await;
    let (_, item) = read.map_err(DatabaseError::MayBeOldCopy)?;
    let synced = item.map(|item| serde_json::from_slice(&item.value)).transpose();
    Ok(synced?.map(in_sync))
}

/// Returns the number of replicas that a commit needs, as far as this node knows.
pub(super) async fn required_copies(
    NodeContext { node, .. }: &NodeContext,
    spec: &DatabaseSpec,
) -> usize {
    let item = node.cluster().get(spec.key(), Read::Local).await.ok().and_then(|(_, item)| item);
    let limit = item.and_then(|it| serde_json::from_slice::<Synced>(&it.value).ok()?.max_copies);
    limit.map_or(spec.copies, |it| spec.copies.min(it as usize))
}

/// See [`Circumstances::is_new_application`].
async fn is_new_application(
    NodeContext { node, .. }: &NodeContext,
    spec: &DatabaseSpec,
) -> Result<bool> {
    let cluster = node.cluster();
    let key = Key::App(spec.app.clone()).text();
    let (_, app) = cluster.get(key, Read::Local).await?;
    let (_, set) = cluster.get(spec.key(), Read::Local).await?;
    Ok(app.is_some_and(|app| set.is_none_or(|set| is_left_over(&set, app.create_revision))))
}
