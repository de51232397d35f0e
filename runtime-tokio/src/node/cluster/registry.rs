//! The registry's keys, leases and locks.

use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::registry::{Command as Change, Reply};

use super::{
    Cluster, ClusterError, ClusterWatch, Compare, Error, Fence, Holder, Item, NameView, Op,
    Outcome, Query, Read, Refusal, Request, Target, millis,
};

/// Page size for listing all locks or leases.
const PAGE: u32 = 256;

/// The preconditions of a write, and the lease to attach to its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// The lease to attach: the key is deleted when the lease ends. Ignored for a delete.
    pub lease: Option<u64>,
    /// The required revision of the key's last change, or 0 if the key must not exist.
    pub previous: Option<u64>,
    /// The fencing token of a lock that the writer must still hold.
    pub fence: Option<Fence>,
}

/// The result of a successful put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The key's new revision.
    pub revision: u64,
    /// Number of times that the key has been written since it was created.
    pub version: u64,
}

/// The result of a successful delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The registry revision as of which the key is absent.
    pub revision: u64,
    /// Whether the key existed.
    pub existed: bool,
}

/// A transaction: runs `then` if all comparisons in `compare` are true, and `otherwise` if not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// The conditions to evaluate.
    pub compare: Vec<Compare>,
    /// The operations to run if all conditions are true.
    pub then: Vec<Op>,
    /// The operations to run if any condition is false.
    pub otherwise: Vec<Op>,
    /// The fencing token of a lock that the writer must still hold.
    pub fence: Option<Fence>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnDone {
    /// The registry revision after the transaction.
    pub revision: u64,
    /// Whether all comparisons succeeded.
    pub held: bool,
    /// The result of each operation that ran.
    pub outcomes: Vec<Outcome>,
}

/// Options for listing keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    /// List only keys with this prefix.
    pub prefix: Bytes,
    /// List only keys after this one.
    pub after: Option<Bytes>,
    /// Maximum number of keys to return. 0 means as many as fit in a page.
    pub limit: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// The registry revision at which the page was read.
    pub revision: u64,
    /// The items, in order.
    pub items: Vec<T>,
    /// Whether more items follow the last one.
    pub more: bool,
}

/// The result of renewing a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The lease's time to live, counted from the leader's next log entry.
    pub ttl: Duration,
    /// Fencing tokens of the locks that the lease's holder has been asked to release.
    pub stepping_down: Vec<u64>,
}

/// The result of a holder releasing or losing a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteppedDown {
    /// The fencing token of the grant that ended.
    pub token: u64,
    /// The lock's new holder, if any.
    pub next: Option<Holder>,
}

/// The registry and leases.
impl Cluster {
    /// Reads `key`. Returns the registry revision of the read, and the item if the key exists.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        read: Read,
    ) -> Result<(u64, Option<Item>), ClusterError> {
        match self.query(Query::Get { key: key.into() }, read).await? {
            Reply::Value { revision, item } => Ok((revision, item)),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Lists keys and their values, in key order.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn list(&self, list: List, read: Read) -> Result<Page<Item>, ClusterError> {
        let List { prefix, after, limit, keys_only } = list;
        let limit = if limit == 0 { u32::MAX } else { limit };
        match self.query(Query::List { prefix, after, limit, keys_only }, read).await? {
            Reply::Items { revision, items, more } => Ok(Page { revision, items, more }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Sets the value of `key` if the preconditions in `options` are met.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error: [`Refusal::StaleRevision`] or [`Refusal::StaleToken`] if a
    /// precondition fails.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: WriteOptions,
    ) -> Result<Written, ClusterError> {
        let WriteOptions { lease, previous, fence } = options;
        let (key, value) = (key.into(), value.into());
        match self.change(Change::Put { key, value, lease, previous, fence }).await? {
            Reply::Written { revision, version } => Ok(Written { revision, version }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Deletes `key` if the preconditions in `options` are met.
    ///
    /// # Errors
    ///
    /// See [`put`](Self::put).
    pub async fn delete(
        &self,
        key: impl Into<Bytes>,
        options: WriteOptions,
    ) -> Result<Deleted, ClusterError> {
        let WriteOptions { lease: _, previous, fence } = options;
        match self.change(Change::Delete { key: key.into(), previous, fence }).await? {
            Reply::Deleted { revision, existed } => Ok(Deleted { revision, existed }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Executes a transaction atomically.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn txn(&self, txn: Txn) -> Result<TxnDone, ClusterError> {
        let Txn { compare, then, otherwise, fence } = txn;
        match self.change(Change::Txn { compare, then, otherwise, fence }).await? {
            Reply::Txn { revision, held, outcomes } => Ok(TxnDone { revision, held, outcomes }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Watches `target` for changes, starting at revision `from`, or from now if `from` is `None`.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped. The watch itself reports all
    /// other errors.
    pub async fn watch(
        &self,
        target: Target,
        from: Option<u64>,
    ) -> Result<ClusterWatch, ClusterError> {
        let (watch, updates) = match &self.external {
            Some(external) => external.submit(|requests| {
                let (watch, updates, command) = requests.watch(target, from);
                ((watch, updates), Some(command))
            })?,
            None => {
                self.handle
                    .with_delegate(move |delegate, actions| {
                        delegate.watch_cluster(target, from, actions)
                    })
                    .await?
            }
        };
        Ok(ClusterWatch { cluster: self.clone(), watch, updates, taken: 0 })
    }

    /// Grants a new lease to this node and returns its ID. Renew it at intervals of one third of
    /// `ttl`.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn grant(&self, ttl: Duration) -> Result<u64, ClusterError> {
        match self.change(Change::Grant { ttl_ms: millis(ttl), node: self.me }).await? {
            Reply::Granted { lease, .. } => Ok(lease),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Renews a lease.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error, such as [`Refusal::UnknownLease`] if the lease has ended.
    pub async fn keep_alive(&self, lease: u64) -> Result<Renewed, ClusterError> {
        match self.request(Request::KeepAlive { lease }).await? {
            Reply::Renewed { ttl_ms, stepping_down, .. } => {
                Ok(Renewed { ttl: Duration::from_millis(ttl_ms), stepping_down })
            }
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Revokes a lease, which deletes the keys and releases the locks attached to it.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn revoke(&self, lease: u64) -> Result<(), ClusterError> {
        self.change(Change::Revoke { lease }).await.map(drop)
    }

    /// Returns the holder and the candidates of the lock or election `name`, or `None` if it has
    /// neither.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn name(
        &self,
        name: impl Into<Bytes>,
        read: Read,
    ) -> Result<Option<NameView>, ClusterError> {
        match self.query(Query::Name { name: name.into() }, read).await {
            Ok(Reply::Name { name, .. }) => Ok(Some(name)),
            Ok(_) => Err(ClusterError::BadReply),
            Err(ClusterError::Refused(Error::Refused(Refusal::UnknownName))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists the locks and elections whose names start with `prefix`, with their holders but not
    /// their candidates.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn names(
        &self,
        prefix: impl Into<Bytes>,
        read: Read,
    ) -> Result<Vec<NameView>, ClusterError> {
        let prefix = prefix.into();
        let (mut all, mut after) = (Vec::<NameView>::new(), None);
        loop {
            let query = Query::Names { prefix: prefix.clone(), after: after.take(), limit: PAGE };
            let Reply::Names { names, more, .. } = self.query(query, read).await? else {
                return Err(ClusterError::BadReply);
            };
            all.extend(names);
            after = all.last().map(|last| last.name.clone());
            if !more || after.is_none() {
                return Ok(all);
            }
        }
    }

    pub(in crate::node) async fn change(&self, change: Change) -> Result<Reply, ClusterError> {
        self.request(Request::Change(change)).await
    }

    pub(super) async fn query(&self, query: Query, read: Read) -> Result<Reply, ClusterError> {
        self.request(Request::Query { query, read }).await
    }
}
