//! Reads and changes the state of a registry that is [not whole](quorate_etcd_admin::incomplete).

use std::time::Duration;

use bytes::Bytes;
use quorate_core::registry::{Query, Reply};
use quorate_etcd_admin::Record;
use quorate_etcd_admin::incomplete::{self, Incomplete, KEYS, Mark, Step};
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, Item, Read, Refusal, RegistrySnapshot, WriteOptions,
};

use crate::handles::NodeHandles;
use crate::protocol::cluster::ReadDoc;
use crate::protocol::{CheckDoc, Failure};
use crate::token::is_reserved;

/// Time for which `doctor` waits for the leader to confirm that the registry is incomplete.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

fn of_items(items: &[Option<Item>; 2]) -> Option<Incomplete> {
    Incomplete::of(items.each_ref().map(|item| item.as_ref().map(|item| &item.value[..])))
}

/// Returns why a copy of the registry is not whole.
#[must_use]
pub fn of_snapshot(state: &RegistrySnapshot) -> Option<Incomplete> {
    of_items(&KEYS.map(|key| match state.registry().query(&Query::Get { key: key.into() }) {
        Ok(Reply::Value { item, .. }) => item,
        _ => None,
    }))
}

async fn items(cluster: &Cluster, read: Read) -> Result<[Option<Item>; 2], ClusterError> {
    let [condition, mark] = KEYS;
    Ok([cluster.get(condition, read).await?.1, cluster.get(mark, read).await?.1])
}

/// Returns why the cluster's registry is not whole.
pub(crate) async fn latest(cluster: &Cluster) -> Result<Option<Incomplete>, ClusterError> {
    match cluster.is_external() {
        true => Ok(None),
        false => Ok(of_items(&items(cluster, Read::Linearizable).await?)),
    }
}

/// Like [`latest`], but asks the leader only if this node's copy is marked or unavailable. After a
/// restart, that copy may be an early state of a registry that has long been whole.
async fn known(cluster: &Cluster) -> Result<Option<Incomplete>, ClusterError> {
    if cluster.is_external() {
        return Ok(None);
    }
    match items(cluster, Read::Local).await {
        Ok(items) if of_items(&items).is_none() => Ok(None),
        _ => latest(cluster).await,
    }
}

/// Refuses to list users' keys from `first` on while some are missing. A local read promises nothing
/// about what the copy lacks, and lets the operator see what has arrived.
pub(super) async fn check_listable(
    cluster: &Cluster,
    first: &[u8],
    read: ReadDoc,
    failed: impl FnOnce(ClusterError) -> Failure,
) -> Result<(), Failure> {
    if read == ReadDoc::Local || is_reserved(first) {
        return Ok(());
    }
    match known(cluster).await.map_err(failed)?.filter(|state| state.lacks_keys()) {
        Some(state) => Err(Failure::refused(format!("{state}. `--local` lists what has arrived"))),
        None => Ok(()),
    }
}

/// The `registry` check of `doctor`. Other checks report a leader that cannot be asked.
pub(crate) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let cluster = handles.node.cluster().with_timeout(CONFIRM_TIMEOUT);
    let local = of_items(&items(&cluster, Read::Local).await.ok()?);
    let state = latest(local.map(|_| &cluster)?).await.ok()??;
    Some(match state.lacks_keys() {
        true => CheckDoc::fail("registry", state.to_string()),
        false => CheckDoc::warn("registry", state.to_string()),
    })
}

/// Returns `mark` as an item of a cluster that is founded at `revision`.
pub(crate) fn first_item(mark: Mark, revision: u64) -> Item {
    Item {
        key: Bytes::from(Mark::KEY),
        value: mark.encode().into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: None,
    }
}

/// Records a step of the import `id`, or refuses it. Returns the revision of its mark before that step.
pub(crate) async fn advance(
    cluster: &Cluster,
    (id, step): (u64, Step),
    failed: impl Fn(ClusterError) -> Failure,
) -> Result<u64, Failure> {
    let items = items(cluster, Read::Linearizable).await.map_err(&failed)?;
    let state = of_items(&items);
    let next = incomplete::advance(state, id, step);
    let next = next.map_err(|why| Failure::refused(why.to_string()))?;
    let revision = items[1].as_ref().map_or(0, |mark| mark.mod_revision);
    let options = WriteOptions { previous: Some(revision), ..WriteOptions::default() };
    let written = match next {
        _ if next.map(Incomplete::Marked) == state => Ok(()),
        Some(mark) => cluster.put(Mark::KEY, mark.encode(), options).await.map(drop),
        None => cluster.delete(Mark::KEY, options).await.map(drop),
    };
    match written {
        Ok(()) => Ok(revision),
        Err(ClusterError::Refused(Error::Refused(Refusal::StaleRevision { .. }))) => {
            Err(Failure::refused(incomplete::Refusal::Superseded.to_string()))
        }
        Err(error) => Err(failed(error)),
    }
}
