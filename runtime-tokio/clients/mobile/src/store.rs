//! The exported store: reads, writes and watches.

use std::sync::Arc;

use quorate_core::entry::{MAX_KEY_BYTES, Newcomers};
use quorate_core::store;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::read::{self, Keys, Snapshot};

use crate::blobs::{self, Source};
use crate::config::absolute_path;
use crate::demand::Mode;
use crate::engine::Engine;
use crate::error::{QuorateError, Result};
use crate::executor::{cancellable, to_completion};
use crate::owner::Owner;
use crate::types::{Change, Item, Page, StoreStatus, Version, WriteState, is_reserved};
use crate::watch::Watch;
use crate::writes::{self, check_key};

/// Maximum number of items that one call returns.
const MAX_ITEMS: u32 = 1_000;

/// A replicated key-value store. Reads and writes are local, and work offline. A write is durable
/// when it returns; if its caller is cancelled, it still completes.
#[derive(Debug, uniffi::Object)]
pub(crate) struct Store {
    pub(crate) owner: Arc<Owner>,
    pub(crate) name: String,
}

#[uniffi::export]
impl Store {
    /// Returns the store's name.
    pub(crate) fn name(&self) -> String {
        self.name.clone()
    }

    /// Returns the key's value of any type, without downloading a blob.
    pub(crate) async fn get(&self, key: String) -> Result<Option<Item>> {
        let (engine, name) = self.parts();
        cancellable(async move { Ok(get(&engine, &name, key).await?.map(Item::from)) }).await
    }

    /// Returns the key's bytes, up to 64 MiB. Downloads a blob that is not on this device.
    pub(crate) async fn get_bytes(&self, key: String) -> Result<Option<Vec<u8>>> {
        self.get_range(key, 0, u64::MAX).await
    }

    /// Returns part of the key's bytes. The result is shorter if the value ends first.
    pub(crate) async fn get_range(
        &self,
        key: String,
        offset: u64,
        length: u64,
    ) -> Result<Option<Vec<u8>>> {
        let (engine, name) = self.parts();
        cancellable(async move {
            let Some(item) = get(&engine, &name, key).await? else { return Ok(None) };
            let range = offset..offset.saturating_add(length);
            Source::new(&engine, &name, item)?.read(range).await.map(Some)
        })
        .await
    }

    /// Atomically replaces the file at `path` with the key's bytes. Returns false if the key has no
    /// value.
    pub(crate) async fn get_file(&self, key: String, path: String) -> Result<bool> {
        let ((engine, name), path) = (self.parts(), absolute_path(&path)?);
        cancellable(async move {
            let Some(item) = get(&engine, &name, key).await? else { return Ok(false) };
            Source::new(&engine, &name, item)?.save(&path).await.map(|()| true)
        })
        .await
    }

    /// Lists up to `limit` keys with `prefix` in key order. `after` is the previous page's `next`.
    #[uniffi::method(default(prefix = "", after = None, limit = 100))]
    pub(crate) async fn list(
        &self,
        prefix: String,
        after: Option<Vec<u8>>,
        limit: u32,
    ) -> Result<Page> {
        let ((engine, name), limit) = (self.parts(), check_limit(limit)?);
        check_prefix(&prefix)?;
        if after.as_ref().is_some_and(|after| !after.starts_with(prefix.as_bytes())) {
            let message = "the cursor is from a listing with another prefix";
            return Err(QuorateError::InvalidArgument(message.to_owned()));
        }
        let keys = Keys { prefix: prefix.into(), ..Keys::default() };
        let list = move |snapshot| list(snapshot, keys.clone(), after.clone(), limit);
        cancellable(async move { read(&engine, &name, list).await }).await
    }

    /// Returns up to `limit` keys that have concurrent writes.
    #[uniffi::method(default(limit = 100))]
    pub(crate) async fn conflicts(&self, limit: u32) -> Result<Vec<Item>> {
        let ((engine, name), limit) = (self.parts(), check_limit(limit)?);
        let conflicts = move |snapshot: Snapshot| async move { snapshot.conflicts(limit).await };
        let items = cancellable(async move { read(&engine, &name, conflicts).await }).await?;
        Ok(items.into_iter().filter(|item| !is_reserved(&item.key)).map(Item::from).collect())
    }

    /// Returns the key's current writes, the winner first. There are several in a conflict.
    pub(crate) async fn versions(&self, key: String) -> Result<Vec<Version>> {
        check_key(&key)?;
        let (engine, name) = self.parts();
        let heads = move |snapshot: Snapshot| {
            let key = key.clone();
            async move { snapshot.heads(key.as_bytes()).await }
        };
        let heads = cancellable(async move { read(&engine, &name, heads).await }).await?;
        Ok(heads.into_iter().map(Version::from).collect())
    }

    /// Sets the key's value. A large value becomes a blob.
    pub(crate) async fn put(&self, key: String, value: Vec<u8>) -> Result<()> {
        self.write(vec![Change::Put { key, value }]).await
    }

    /// Sets the key's value to the contents of a file, without loading it into memory.
    pub(crate) async fn put_file(&self, key: String, path: String) -> Result<()> {
        check_key(&key)?;
        let ((engine, name), path) = (self.parts(), absolute_path(&path)?);
        to_completion(async move { blobs::put_file(&engine, &name, key, &path).await }).await
    }

    /// Deletes a value of any type. Returns false if the key had none.
    pub(crate) async fn delete(&self, key: String) -> Result<bool> {
        existed(self.write(vec![Change::Delete { key }]).await)
    }

    /// Adds to a counter, which starts at zero. Concurrent additions all count.
    #[uniffi::method(default(delta = 1))]
    pub(crate) async fn increment(&self, key: String, delta: i64) -> Result<()> {
        self.write(vec![Change::Increment { key, delta }]).await
    }

    /// Adds a member to a set. Concurrent changes to a set are merged.
    pub(crate) async fn add_member(&self, key: String, member: String) -> Result<()> {
        self.write(vec![Change::AddMember { key, member }]).await
    }

    /// Removes a member from a set. Returns false if it was not in the set.
    pub(crate) async fn remove_member(&self, key: String, member: String) -> Result<bool> {
        existed(self.write(vec![Change::RemoveMember { key, member }]).await)
    }

    /// Applies `changes` atomically: every node sees all of them or none.
    pub(crate) async fn write(&self, changes: Vec<Change>) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        self.commit(changes.into_iter().map(writes::convert).collect::<Result<_>>()?).await
    }

    /// Encrypts later writes, so that mirrors cannot read them. If the store is already encrypted,
    /// rotates its key. This does not protect the files on the device, which include the key.
    #[uniffi::method(default(new_members_read_history = true))]
    pub(crate) async fn encrypt(&self, new_members_read_history: bool) -> Result<()> {
        let newcomers =
            if new_members_read_history { Newcomers::ReadAll } else { Newcomers::ReadFromNow };
        self.commit(vec![store::Change::Seal { newcomers }]).await
    }

    /// Watches the keys with `prefix`: delivers their values, or the changes since `bookmark`, and
    /// then every change. With `stayOnline` the node stays connected until the watch is cancelled,
    /// except while it is suspended. Without, the watch reports what local writes and syncs bring.
    #[uniffi::method(default(prefix = "", bookmark = None, stay_online = true))]
    pub(crate) fn watch(
        &self,
        prefix: String,
        bookmark: Option<String>,
        stay_online: bool,
    ) -> Result<Arc<Watch>> {
        self.owner.engine.check(Mode::Local)?;
        check_prefix(&prefix)?;
        let position = bookmark.map(|text| text.parse()).transpose().map_err(|error| {
            QuorateError::InvalidArgument(format!("{error}: pass one from a watch event, or none"))
        })?;
        let (owner, name) = (Arc::clone(&self.owner), self.name.clone());
        Ok(Arc::new(Watch::new(owner, name, prefix, position, stay_online)))
    }

    /// Returns the store's state, without using the network.
    pub(crate) async fn status(&self) -> Result<StoreStatus> {
        let (engine, name) = self.parts();
        cancellable(async move { status(&engine, &name).await }).await
    }
}

impl Store {
    fn parts(&self) -> (Arc<Engine>, String) {
        (Arc::clone(&self.owner.engine), self.name.clone())
    }

    async fn commit(&self, changes: Vec<store::Change>) -> Result<()> {
        let (engine, name) = self.parts();
        to_completion(async move { writes::write(&engine, &name, changes).await }).await
    }
}

/// Runs `query` on a snapshot, and again if pruning interferes. Unlike the library's default, it
/// does not wait for a mirror first.
async fn read<T, F: Future<Output = Result<T, NodeError>>>(
    engine: &Arc<Engine>,
    name: &str,
    query: impl Fn(Snapshot) -> F,
) -> Result<T> {
    let session = engine.acquire(Mode::Local).await?;
    let node = session.store(name).await?.node;
    loop {
        match query(node.snapshot_at_once().await?).await {
            Err(NodeError::Forgotten) => {}
            result => return Ok(result?),
        }
    }
}

async fn get(engine: &Arc<Engine>, name: &str, key: String) -> Result<Option<read::Item>> {
    check_key(&key)?;
    let key = key.as_bytes();
    read(engine, name, |snapshot| async move { snapshot.get(key).await }).await
}

async fn list(
    snapshot: Snapshot,
    keys: Keys,
    mut after: Option<Vec<u8>>,
    limit: usize,
) -> Result<Page, NodeError> {
    let mut items = Vec::new();
    // One item beyond the limit shows whether there is another page.
    while items.len() <= limit {
        let page = snapshot.page(&keys, after.as_deref()).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.key.clone());
        items.extend(page.into_iter().filter(|item| !is_reserved(&item.key)));
    }
    let next = (items.len() > limit).then(|| items[limit - 1].key.clone());
    Ok(Page { items: items.into_iter().take(limit).map(Item::from).collect(), next })
}

async fn status(engine: &Arc<Engine>, name: &str) -> Result<StoreStatus> {
    let session = engine.acquire(Mode::Local).await?;
    let node = session.store(name).await?.node;
    let (status, refusal) = (node.quick_status().await?, writes::refusal(&node).await?);
    let peers = node.peers().await?.0.into_iter().filter(|peer| peer.open);
    Ok(StoreStatus {
        write_state: match refusal {
            None => WriteState::Writable,
            Some(QuorateError::NotMember(_)) => WriteState::NotMember,
            Some(QuorateError::WriteFenced(_)) => WriteState::Fenced,
            Some(QuorateError::Revoked(_)) => WriteState::Revoked,
            Some(_) => WriteState::Blocked,
        },
        problem: refusal.map(|error| error.to_string()),
        encrypted: status.node.sealing.is_some(),
        entries: status.node.held,
        unreadable_entries: status.node.sealing.map_or(0, |sealing| sealing.sealed),
        conflicts: status.conflicts as u64,
        connected_peers: peers.map(|peer| peer.node.to_string()).collect(),
    })
}

fn existed(removal: Result<()>) -> Result<bool> {
    match removal {
        Err(QuorateError::KeyNotFound(_)) => Ok(false),
        removal => removal.map(|()| true),
    }
}

fn check_limit(limit: u32) -> Result<usize> {
    if !(1..=MAX_ITEMS).contains(&limit) {
        let message = format!("the limit must be 1 to {MAX_ITEMS}, but is {limit}");
        return Err(QuorateError::InvalidArgument(message));
    }
    Ok(limit as usize)
}

fn check_prefix(prefix: &str) -> Result<()> {
    if prefix.len() > MAX_KEY_BYTES {
        let message = format!("a prefix may have at most {MAX_KEY_BYTES} bytes, like a key");
        return Err(QuorateError::InvalidArgument(message));
    }
    Ok(())
}
