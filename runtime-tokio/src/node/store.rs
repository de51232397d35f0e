//! The application-facing interface of a store, as two traits: [`UseStore`] for reading and writing
//! data, and [`SyncStore`] for controlling which machines share it. Code that depends only on the
//! first can be tested with an in-memory map, and cannot change the membership.
//!
//! ```
//! use quorate_runtime_tokio::node::NodeError;
//! use quorate_runtime_tokio::node::store::UseStore;
//!
//! async fn greet(store: &impl UseStore, name: &str) -> Result<(), NodeError> {
//!     store.add(b"greetings", 1).await?;
//!     store.put(format!("greeted/{name}").as_bytes(), b"hello").await
//! }
//! ```

use std::time::Duration;

use quorate_machine::NodeId;
use quorate_mesh::ticket::Ticket;
use quorate_store::watch::Pattern;

use crate::node::read::{Item, Keys};
use crate::node::watch::Watcher;
use crate::node::{Node, NodeError, Synced};

/// Reads and writes a store, without exposing entries, signatures or peers. A write is durable when
/// its method returns.
pub trait UseStore: Send + Sync {
    /// Returns the value of `key`, or `None` if it has none.
    fn get(&self, key: &[u8]) -> impl Future<Output = Result<Option<Item>, NodeError>> + Send;

    /// Returns the next page of the range `keys`, in key order. `after` is the last key of the
    /// previous page.
    fn page(
        &self,
        keys: &Keys,
        after: Option<&[u8]>,
    ) -> impl Future<Output = Result<Vec<Item>, NodeError>> + Send;

    /// Sets the register at `key`.
    fn put(&self, key: &[u8], value: &[u8]) -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Deletes the value at `key`.
    fn delete(&self, key: &[u8]) -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Adds to the counter at `key`.
    fn add(&self, key: &[u8], delta: i64) -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Adds a member to the set at `key`.
    fn insert(
        &self,
        key: &[u8],
        member: &[u8],
    ) -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Removes a member from the set at `key`.
    fn take(&self, key: &[u8], member: &[u8])
    -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Watches the keys that match `pattern`: yields their current values, and then every change.
    fn watch(&self, pattern: Pattern) -> impl Future<Output = Result<Watcher, NodeError>> + Send;
}

/// Controls which nodes share a store, and when they sync.
pub trait SyncStore: Send + Sync {
    /// Admits a node and returns its invitation ticket.
    fn invite(&self, node: NodeId) -> impl Future<Output = Result<Ticket, NodeError>> + Send;

    /// Joins the store that an invitation ticket refers to.
    fn join(&self, ticket: Ticket) -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Removes a node, so that its later writes have no effect.
    fn remove(&self, node: NodeId) -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Syncs with `peer`, or with all connected peers if it is `None`.
    fn sync(
        &self,
        peer: Option<NodeId>,
        limit: Duration,
    ) -> impl Future<Output = Result<Vec<Synced>, NodeError>> + Send;
}

impl UseStore for Node {
    async fn get(&self, key: &[u8]) -> Result<Option<Item>, NodeError> {
        Node::get(self, key).await
    }

    async fn page(&self, keys: &Keys, after: Option<&[u8]>) -> Result<Vec<Item>, NodeError> {
        self.snapshot().await?.page(keys, after).await
    }

    async fn put(&self, key: &[u8], value: &[u8]) -> Result<(), NodeError> {
        Node::put(self, key, value).await.map(drop)
    }

    async fn delete(&self, key: &[u8]) -> Result<(), NodeError> {
        Node::delete(self, key).await.map(drop)
    }

    async fn add(&self, key: &[u8], delta: i64) -> Result<(), NodeError> {
        Node::add(self, key, delta).await.map(drop)
    }

    async fn insert(&self, key: &[u8], member: &[u8]) -> Result<(), NodeError> {
        self.set_add(key, member).await.map(drop)
    }

    async fn take(&self, key: &[u8], member: &[u8]) -> Result<(), NodeError> {
        self.set_remove(key, member).await.map(drop)
    }

    async fn watch(&self, pattern: Pattern) -> Result<Watcher, NodeError> {
        Node::watch(self, pattern).await
    }
}

impl SyncStore for Node {
    async fn invite(&self, node: NodeId) -> Result<Ticket, NodeError> {
        Node::invite(self, node).await
    }

    async fn join(&self, ticket: Ticket) -> Result<(), NodeError> {
        Node::join(self, ticket).await.map(drop)
    }

    async fn remove(&self, node: NodeId) -> Result<(), NodeError> {
        Node::remove(self, node).await.map(drop)
    }

    async fn sync(&self, peer: Option<NodeId>, limit: Duration) -> Result<Vec<Synced>, NodeError> {
        Node::sync(self, peer, limit).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use quorate_machine::sorted::SortedMap;

    use super::*;
    use crate::node::read::Value;

    /// An in-memory store, such as an application's tests would use instead of a node.
    #[derive(Debug, Default)]
    struct InMemory(Mutex<SortedMap<Vec<u8>, Vec<u8>>>);

    impl UseStore for InMemory {
        async fn get(&self, key: &[u8]) -> Result<Option<Item>, NodeError> {
            let value = self.0.lock().unwrap().get(key).cloned();
            let item = |value: Vec<u8>| Item {
                key: key.to_vec(),
                value: Value::Register(value.into()),
                conflict: false,
            };
            Ok(value.map(item))
        }

        async fn page(&self, _: &Keys, _: Option<&[u8]>) -> Result<Vec<Item>, NodeError> {
            Err(NodeError::Stopped)
        }

        async fn put(&self, key: &[u8], value: &[u8]) -> Result<(), NodeError> {
            self.0.lock().unwrap().insert(key.to_vec(), value.to_vec());
            Ok(())
        }

        async fn delete(&self, key: &[u8]) -> Result<(), NodeError> {
            self.0.lock().unwrap().remove(key);
            Ok(())
        }

        async fn add(&self, _: &[u8], _: i64) -> Result<(), NodeError> {
            Err(NodeError::Stopped)
        }

        async fn insert(&self, _: &[u8], _: &[u8]) -> Result<(), NodeError> {
            Err(NodeError::Stopped)
        }

        async fn take(&self, _: &[u8], _: &[u8]) -> Result<(), NodeError> {
            Err(NodeError::Stopped)
        }

        async fn watch(&self, _: Pattern) -> Result<Watcher, NodeError> {
            Err(NodeError::Stopped)
        }
    }

    /// Example application code that does not depend on a node.
    async fn rename(store: &impl UseStore, from: &[u8], to: &[u8]) -> Result<bool, NodeError> {
        let Some(Item { value: Value::Register(value), .. }) = store.get(from).await? else {
            return Ok(false);
        };
        store.put(to, &value).await?;
        store.delete(from).await?;
        Ok(true)
    }

    #[tokio::test]
    async fn application_code_runs_on_a_node_and_on_a_map() {
        async fn tried(store: &impl UseStore) {
            assert!(!rename(store, b"a", b"b").await.unwrap());
            store.put(b"a", b"1").await.unwrap();
            assert!(rename(store, b"a", b"b").await.unwrap());
            assert_eq!(store.get(b"a").await.unwrap(), None);
            assert_eq!(store.get(b"b").await.unwrap().unwrap().value.to_string(), "1");
        }
        tried(&InMemory::default()).await;
        let home = tempfile::tempdir().unwrap();
        let data = crate::node::data_dir::DataDir::open(home.path(), true).unwrap();
        let (node, running) = Node::start(data, crate::node::Options::offline()).await.unwrap();
        tried(&node).await;
        running.stop().await.unwrap();
    }
}
