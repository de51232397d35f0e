//! Requests for single keys and for prefixes.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::{Error, Read, Request};
use quorate_cluster::registry::{Command, Fence, Item, MAX_OPS, Op, Query, Refusal, Reply};

type Result<T> = core::result::Result<T, ClusterError>;

/// When a write takes effect.
#[derive(Debug)]
pub(crate) enum Condition {
    Always,
    /// The key was last written at this revision, which is zero if it does not exist.
    Revision(u64),
    /// The lock is still held under this fencing token.
    Fence(Fence),
    /// Both of these.
    FencedRevision(u64, Fence),
}

impl Condition {
    fn split(self) -> (Option<u64>, Option<Fence>) {
        match self {
            Condition::Always => (None, None),
            Condition::Revision(previous) => (Some(previous), None),
            Condition::Fence(fence) => (None, Some(fence)),
            Condition::FencedRevision(previous, fence) => (Some(previous), Some(fence)),
        }
    }
}

/// The result of a put.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    pub(crate) revision: u64,
    pub(crate) is_new_key: bool,
}

/// Returns the key's current revision, if `error` says that a compare-and-swap has expected another.
pub(crate) fn conflict(error: &ClusterError) -> Option<u64> {
    match error {
        ClusterError::Refused(Error::Refused(Refusal::StaleRevision { current })) => Some(*current),
        _ => None,
    }
}

pub(crate) trait Keys: Connection {
    /// Returns the registry's revision, and the key's item.
    async fn get_key(&self, key: &str, read: Read) -> Result<(u64, Option<Item>)> {
        let query = Query::Get { key: String::from(key).into() };
        match self.request(Request::Query { query, read }).await? {
            Reply::Value { revision, item } => Ok((revision, item)),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Returns the revision of the first page, and the items of all pages.
    async fn list_keys(&self, prefix: &str, read: Read) -> Result<(u64, Vec<Item>)> {
        let mut first = None;
        let mut all: Vec<Item> = Vec::new();
        loop {
            let prefix = String::from(prefix).into();
            let after = all.last().map(|item| item.key.clone());
            let query = Query::List { prefix, after, limit: u32::MAX, keys_only: false };
            let reply = self.request(Request::Query { query, read }).await?;
            let Reply::Items { revision, items, more } = reply else {
                return Err(ClusterError::BadReply);
            };
            let first = *first.get_or_insert(revision);
            let is_last = !more || items.is_empty();
            all.extend(items);
            if is_last {
                return Ok((first, all));
            }
        }
    }

    async fn put_key(&self, key: &str, value: Vec<u8>, condition: Condition) -> Result<Written> {
        let (previous, fence) = condition.split();
        let key = String::from(key).into();
        let put = Command::Put { key, value: value.into(), lease: None, previous, fence };
        match self.request(Request::Change(put)).await? {
            Reply::Written { revision, version } => {
                Ok(Written { revision, is_new_key: version == 1 })
            }
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Returns whether the key existed.
    async fn delete_key(&self, key: &str, condition: Condition) -> Result<bool> {
        let (previous, fence) = condition.split();
        let delete = Command::Delete { key: String::from(key).into(), previous, fence };
        match self.request(Request::Change(delete)).await? {
            Reply::Deleted { existed, .. } => Ok(existed),
            _ => Err(ClusterError::BadReply),
        }
    }

    async fn delete_keys(&self, prefix: &str) -> Result<()> {
        let (_, items) = self.list_keys(prefix, Read::Linearizable).await?;
        for batch in items.chunks(MAX_OPS) {
            let then = batch.iter().map(|item| Op::Delete { key: item.key.clone() }).collect();
            let txn =
                Command::Txn { compare: Vec::new(), then, otherwise: Vec::new(), fence: None };
            self.request(Request::Change(txn)).await?;
        }
        Ok(())
    }
}

impl<C: Connection> Keys for C {}
