//! Founds a cluster with its first records, and loads the snapshot that it starts from.
//!
//! The cluster is created together with a record that it is loading, and no member serves clients
//! until that is cleared. After a crash the founder loads the snapshot again from its beginning.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::try_join_all;
use quorate_control::protocol::Failure;
use quorate_core::cluster::short_first_revision;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::condition::Condition;
use quorate_etcd_admin::users::Users;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::{Cluster, Item, KvError, Refusal, kv};
use tokio::task::spawn_blocking;
use tonic::Status;
use tracing::info;

use crate::errors::{is_unknown_lease, status};
use crate::kv::{blocking, lease_id};
use crate::records;
use crate::snapshot::read::{Location, SnapshotFile};

/// Maximum size of one write, in bytes, unless a single key is larger.
const BATCH_BYTES: usize = 1 << 20;
/// The size of a key in a write, apart from its contents.
const KEY_BYTES: usize = 64;
/// Number of leases that are granted at once.
const LEASE_BATCH: usize = 256;

pub(crate) async fn open(path: PathBuf) -> Result<SnapshotFile, Failure> {
    let opened = spawn_blocking(move || SnapshotFile::open(&path)).await;
    opened.map_err(|error| Failure::failed(error.to_string()))?
}

/// Creates a cluster that has `records`, and whose revisions are above those of `snapshot`.
pub(crate) async fn found(
    node: &Node,
    mut records: Vec<(String, Vec<u8>)>,
    snapshot: Option<PathBuf>,
) -> Result<(), Failure> {
    let failed =
        |why: &dyn std::fmt::Display| Failure::failed(format!("cannot found a cluster: {why}"));
    let mut revision = 1;
    if let Some(path) = snapshot {
        let snapshot = open(path).await?;
        let condition = Condition::loading(snapshot.hash, node.id());
        records.push((Condition::KEY.into(), condition.encode()));
        revision = short_first_revision(snapshot.revision, snapshot.saved_at, wall()).ok_or_else(
            || failed(&"no revisions are left above the snapshot's: check the clock"),
        )?;
    }
    let items = records.into_iter().map(|(key, value)| Item {
        key: key.into(),
        value: value.into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: None,
    });
    let founded = node.cluster().found_at_latest_level(items.collect(), revision).await;
    founded.map(drop).map_err(|error| failed(&error))
}

/// Copies a snapshot into the registry, and lets the members serve clients. It can be repeated.
pub(crate) async fn load(node: &Node, snapshot: Arc<SnapshotFile>) -> Result<(), Status> {
    let cluster = &node.cluster();
    let needed = snapshot.bytes + snapshot.bytes / 4;
    if needed > kv::Quota::default().bytes {
        let raise =
            kv::Command::SetQuota { bytes: Some(needed), history_bytes: None, history_ms: None };
        cluster.execute(raise).await.map_err(status)?;
    }
    let mut by_lease = BTreeMap::<i64, Vec<Location>>::new();
    for location in &snapshot.keys {
        by_lease.entry(location.lease).or_default().push(*location);
    }
    import(cluster, &snapshot, &by_lease.remove(&0).unwrap_or_default()).await?;
    // No client can renew a lease yet, so those that expire soonest come last.
    let mut leases: Vec<(&i64, &u64)> = snapshot.leases.iter().collect();
    leases.sort_by_key(|(_, ttl_ms)| std::cmp::Reverse(**ttl_ms));
    for leases in leases.chunks(LEASE_BATCH) {
        try_join_all(leases.iter().map(|(id, ttl_ms)| grant(node, **id, **ttl_ms))).await?;
        let keys = leases.iter().filter_map(|(id, _)| by_lease.remove(id)).flatten();
        import(cluster, &snapshot, &Vec::from_iter(keys)).await?;
    }
    let set_users = |users: &mut Users| {
        users.clone_from(&snapshot.users);
        Ok(())
    };
    records::update(cluster, set_users).await?;
    let finish = |condition: &mut Condition| {
        condition.finish_loading();
        Ok(())
    };
    records::update(cluster, finish).await?;
    let SnapshotFile { keys, leases, revision, .. } = &*snapshot;
    info!(keys = keys.len(), leases = leases.len(), revision, "loaded the snapshot");
    Ok(())
}

async fn grant(node: &Node, id: i64, ttl_ms: u64) -> Result<(), Status> {
    let lease = lease_id(id);
    let grant = kv::Command::Grant { lease, ttl_ms, node: node.id() };
    match node.cluster().execute(grant).await {
        // An earlier attempt has granted it.
        Err(KvError::Refused(kv::Error::LeaseExists)) => {
            match node.cluster().keep_alive(lease).await {
                Err(error) if is_unknown_lease(&error) => Err(expired()),
                renewed => renewed.map(drop).map_err(status),
            }
        }
        granted => granted.map(drop).map_err(status),
    }
}

/// The whole load is repeated after an error with this code.
fn expired() -> Status {
    Status::unavailable("quorate: a lease has expired before its keys were loaded")
}

async fn import(
    cluster: &Cluster,
    snapshot: &Arc<SnapshotFile>,
    mut keys: &[Location],
) -> Result<(), Status> {
    while !keys.is_empty() {
        let mut bytes = 0;
        let fitting = keys.iter().take_while(|key| {
            bytes += KEY_BYTES + key.length;
            bytes <= BATCH_BYTES
        });
        let batch = keys.split_off(..fitting.count().max(1)).unwrap_or_default().to_vec();
        let snapshot = Arc::clone(snapshot);
        let read = blocking(move || snapshot.items(&batch)).await?;
        let items = read.map_err(|why| Status::data_loss(why.message))?;
        match cluster.execute(kv::Command::Import { items, deleted: Vec::new() }).await {
            Err(KvError::Refused(kv::Error::Refused(Refusal::UnknownLease))) => {
                return Err(expired());
            }
            imported => drop(imported.map_err(status)?),
        }
    }
    Ok(())
}
