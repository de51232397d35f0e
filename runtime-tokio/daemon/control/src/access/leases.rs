//! Looks up what the policy needs to know about a lease.

use std::sync::Arc;

use quorate_access::{Lease, RESERVED};
use quorate_core::registry::{Level, Registry, Reply};
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, List, Query, Read, Refusal, RegistrySnapshot, Replica, kv,
};

use super::{Caller, Denial, Permission, Resource};
use crate::cluster::LEASES;

impl Caller {
    /// Checks that the caller may renew or revoke a lease, or attach something to it. A listener that
    /// has a `replica` passes it.
    pub async fn authorize_lease(
        &self,
        cluster: &Cluster,
        replica: Option<&Replica>,
        id: u64,
    ) -> Result<Result<(), Denial>, ClusterError> {
        let mut lease = Lease::default();
        lease.is_chosen = id >= kv::CHOSEN_LEASES;
        match (self.lease_owner(), lease.is_chosen) {
            _ if self.is_owner() => {}
            _ if self.rights().is_some_and(|rights| !rights.is_root) => {
                let state = read(cluster, replica).await?;
                lease.attached = attached_in(state.registry(), id);
                lease.attached.extend(state.registry().lease_keys(id).map(|key| key.to_vec()));
            }
            // Quorate chooses no ids for its own leases.
            (None, true) => {}
            (Some(_), false) => {
                let (_, note) = cluster.get(format!("{LEASES}{id}"), Read::Linearizable).await?;
                lease.granted_to = note.map(|item| item.value.to_vec());
            }
            (None, false) => match attached(cluster, replica, id).await {
                Err(error) if has_no_replica(cluster, &error) => {
                    lease.attached = search_reserved(cluster, id).await?;
                }
                found => lease.attached = found?,
            },
            (Some(_), true) => lease.attached = attached(cluster, replica, id).await?,
        }
        Ok(self.authorize(Permission::Write, &[Resource::Lease(&lease)]))
    }
}

/// A witness, a cluster below feature level 3 and a registry in etcd have none.
fn has_no_replica(cluster: &Cluster, error: &ClusterError) -> bool {
    cluster.is_external()
        || matches!(
            error,
            ClusterError::Refused(Error::WrongSeat(_) | Error::Refused(Refusal::Undecodable))
        )
}

/// Returns whether `key` is reserved, and is not the record of a lease's owner.
fn is_internal(key: &[u8]) -> bool {
    key.starts_with(RESERVED) && !key.starts_with(LEASES.as_bytes())
}

async fn attached(
    cluster: &Cluster,
    replica: Option<&Replica>,
    id: u64,
) -> Result<Vec<Vec<u8>>, ClusterError> {
    Ok(attached_in(read(cluster, replica).await?.registry(), id))
}

async fn read(
    cluster: &Cluster,
    replica: Option<&Replica>,
) -> Result<Arc<RegistrySnapshot>, ClusterError> {
    let state = match replica {
        Some(replica) => replica.read_at_any_level(Read::Linearizable).await?,
        None => cluster.replica().await?.read_at_any_level(Read::Linearizable).await?,
    };
    if state.registry().level() < Level::V3 {
        return Err(Error::Refused(Refusal::Undecodable).into());
    }
    Ok(state)
}

fn attached_in(registry: &Registry, id: u64) -> Vec<Vec<u8>> {
    let Ok(Reply::Lease { lease, .. }) = registry.query(&Query::Lease { lease: id }) else {
        return Vec::new();
    };
    // The keys are sorted, so all have a prefix if the first and the last do.
    let mut keys = registry.lease_keys(id).filter(|key| !key.starts_with(LEASES.as_bytes()));
    let ends = [keys.next(), keys.next_back()];
    let internal = keys.take_while(|key| &key[..] < RESERVED || key.starts_with(RESERVED));
    let internal = internal.filter(|key| is_internal(key)).take(1);
    ends.into_iter().flatten().chain(internal).chain(&lease.names).map(|it| it.to_vec()).collect()
}

/// Returns a reserved key or lock name of a lease, if it has one.
async fn search_reserved(cluster: &Cluster, id: u64) -> Result<Vec<Vec<u8>>, ClusterError> {
    for lock in cluster.names(RESERVED, Read::Linearizable).await? {
        let holders = lock.holder.iter().map(|it| it.lease);
        if holders.chain(lock.queue.iter().map(|it| it.lease)).any(|lease| lease == id) {
            return Ok(vec![lock.name.to_vec()]);
        }
    }
    let mut list = List { prefix: RESERVED.into(), keys_only: true, ..List::default() };
    loop {
        let page = cluster.list(list.clone(), Read::Linearizable).await?;
        let found = page.items.iter().find(|it| it.lease == Some(id) && is_internal(&it.key));
        list.after = page.items.last().map(|it| it.key.clone()).filter(|_| page.more);
        if found.is_some() || list.after.is_none() {
            return Ok(found.iter().map(|it| it.key.to_vec()).collect());
        }
    }
}
