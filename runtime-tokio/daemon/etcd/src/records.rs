//! Reads and changes the [records](quorate_etcd_admin) that operators administer.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_core::registry::Reply;
use quorate_etcd_admin::Record;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, Item, Query, Read, Refusal, RegistrySnapshot, WriteOptions,
};
use tonic::Status;

use crate::errors::status;

/// Maximum number of times that a change is repeated because another came first.
const MAX_ATTEMPTS: usize = 64;

/// The last value of a record that was decoded, with its revision.
#[derive(Default)]
pub(crate) struct Cached<T>(Mutex<(u64, Arc<T>)>);

/// Returns a key of this node's copy of the registry, which may be a reserved one.
pub(crate) fn item(state: &RegistrySnapshot, key: impl Into<Bytes>) -> Option<Item> {
    match state.registry().query(&Query::Get { key: key.into() }) {
        Ok(Reply::Value { item, .. }) => item,
        _ => None,
    }
}

pub(crate) fn decode<T: Record>(item: Option<Item>) -> Result<T, Status> {
    item.map_or_else(|| Some(T::default()), |item| T::decode(&item.value)).ok_or_else(|| {
        let key = T::KEY;
        Status::unavailable(format!(
            "quorate: a newer version has written {key}: upgrade this node"
        ))
    })
}

impl<T: Record> Cached<T> {
    /// Returns the record in `state`.
    pub(crate) fn get(&self, state: &RegistrySnapshot) -> Result<Arc<T>, Status> {
        let item = item(state, T::KEY);
        let revision = item.as_ref().map_or(0, |item| item.mod_revision);
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.0 != revision {
            *cached = (revision, Arc::new(decode(item)?));
        }
        Ok(Arc::clone(&cached.1))
    }

    /// Returns the record as it was last read.
    pub(crate) fn last(&self) -> Arc<T> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner).1)
    }
}

/// Applies `change` to the latest value of a record, again if another member has changed it meanwhile.
pub(crate) async fn update<T: Record, R>(
    cluster: &Cluster,
    change: impl Fn(&mut T) -> Result<R, Status>,
) -> Result<R, Status> {
    for _ in 0..MAX_ATTEMPTS {
        let (_, item) = cluster.get(T::KEY, Read::Linearizable).await.map_err(status)?;
        let previous = Some(item.as_ref().map_or(0, |item| item.mod_revision));
        let before: T = decode(item)?;
        let mut after = before.clone();
        let result = change(&mut after)?;
        if after == before {
            return Ok(result);
        }
        let options = WriteOptions { previous, ..WriteOptions::default() };
        match cluster.put(T::KEY, after.encode(), options).await {
            Err(ClusterError::Refused(Error::Refused(Refusal::StaleRevision { .. }))) => {}
            written => return written.map(|_| result).map_err(status),
        }
    }
    Err(status(ClusterError::Refused(Error::Busy)))
}
