//! The blobs of one mirrored store: fetches those that its [inventory](quorate_mirror::inventory)
//! lists as far as the quota allows, moves them to the bucket if there is one, and serves them.
//!
//! ```text
//! STORE/inventory    the listed blobs; written before any of them is fetched
//! STORE/blob-bytes   their total size, so that startup need not list them
//! STORE/content/     the blobs that are on this disk
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use quorate_content::Command as Content;
use quorate_content::layout::{Part, Shape};
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_mirror::Command;
use quorate_mirror::inventory::{Inventory, Item, Update};
use quorate_node::Command as NodeCommand;
use quorate_node::blob_collector::Collector;
use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::bucket::blobs::BlockCache;
use super::bucket::{Behind, Bucket, Reply, decode, encode};
use super::host::MirrorDelegate;
use crate::clock::Clock;
use crate::disk::damage::is_unreadable;
use crate::disk::files;
use crate::host::handle::Handle;
use crate::node::Node;
use crate::node::blobs::reconciler::{fetch, set_served};
use crate::node::content::ContentError;
use crate::node::content::blob_store::{BlobStore, read_for_peer};
use crate::task;

const INVENTORY_FILE: &str = "inventory";
const BYTES_FILE: &str = "blob-bytes";
/// Time for which an unlisted blob is kept, in case a member lists it again.
const LINGER: Duration = Duration::from_secs(60);
/// Maximum number of concurrent fetches.
const MAX_FETCHES: usize = 8;
/// Maximum number of blobs in one round of fetches, and their size in bytes. A larger blob has a round
/// of its own. With a bucket, this is also how much of the disk a store's blobs take.
const ROUND: (usize, u64) = (512, 256 << 20);
/// Delay before work that has failed, or did not fit, is tried again.
const RETRY: Duration = Duration::from_secs(5);
/// Interval between listings of the bucket, which other mirrors change too.
const LISTING_INTERVAL: Duration = Duration::from_secs(600);
/// Time without reads after which the cached blocks are dropped.
const CACHE_TIME: Duration = Duration::from_secs(10);

/// How many of a store's blobs a mirror has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BlobStatus {
    /// The number of blobs that the members have listed.
    pub listed: u64,
    /// The number of those that the mirror has.
    pub stored: u64,
    /// Their size, in bytes.
    pub bytes: u64,
    /// Whether the quota is too small for the others.
    pub is_full: bool,
}

/// The result of reading a part of a blob.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ReadOutcome {
    Part(Bytes),
    /// The mirror does not claim to have the blob.
    NotStored,
    /// The part is missing or corrupt.
    Lost,
    /// The bucket cannot be reached.
    Unavailable,
}

#[derive(Debug, Default)]
struct State {
    inventory: Inventory,
    /// Whether the inventory is known to list every needed blob. It does not after its file was lost.
    is_complete: bool,
    /// The length of each blob in the bucket.
    remote: BTreeMap<Hash, u64>,
    /// The blobs with a lost part. Their other parts are served until they are fetched again.
    damaged: SortedSet<Hash>,
    is_full: bool,
}

/// The blobs of one open mirrored store.
#[derive(Debug)]
pub(super) struct MirroredBlobs {
    store: Hash,
    dir: PathBuf,
    node: Node,
    blob_store: Arc<BlobStore>,
    bucket: Option<Arc<Bucket>>,
    state: Mutex<State>,
    cache: tokio::sync::Mutex<BlockCache>,
    changed: Notify,
    /// The number of parts that peers have read.
    pub(super) reads: AtomicU64,
}

/// Returns the size of the blobs of the store in `dir`, in bytes.
pub(super) fn stored_bytes(dir: &Path) -> u64 {
    fs::read(dir.join(BYTES_FILE)).ok().and_then(decode).unwrap_or(0)
}

/// Returns which of this module's files in `dir` are damaged.
pub(super) fn damaged_files(dir: &Path) -> Vec<PathBuf> {
    let is_damaged = |file: &PathBuf| match fs::read(file) {
        // Only the checksum matters, so none of the value is decoded.
        Ok(bytes) => decode::<()>(bytes).is_none(),
        Err(error) => is_unreadable(&error),
    };
    [INVENTORY_FILE, BYTES_FILE].map(|name| dir.join(name)).into_iter().filter(is_damaged).collect()
}

/// Returns whether a member has ever listed the blobs of the store in `dir`, which then had a log.
pub(super) fn has_inventory(dir: &Path) -> bool {
    dir.join(INVENTORY_FILE).exists()
}

/// Saves an inventory that was restored from the bucket.
pub(super) fn restore_inventory(dir: &Path, items: &[Item]) -> io::Result<()> {
    files::replace(&dir.join(INVENTORY_FILE), |_| Ok(encode(&items)))
}

impl MirroredBlobs {
    /// Loads the inventory, and tells `node` which blobs it can serve.
    pub(super) async fn open(
        (store, dir): (Hash, PathBuf),
        node: Node,
        blob_store: Arc<BlobStore>,
        bucket: Option<Arc<Bucket>>,
    ) -> Arc<MirroredBlobs> {
        let items: Option<Vec<Item>> = fs::read(dir.join(INVENTORY_FILE)).ok().and_then(decode);
        let mut state = State { is_complete: items.is_some(), ..State::default() };
        state.inventory.apply(&Update { add: items.unwrap_or_default(), remove: Vec::new() });
        // Offer the listed blobs before the bucket has been listed, since a reader may be waiting.
        state.remote = if bucket.is_some() { state.inventory.blobs() } else { BTreeMap::new() };
        for content in blob_store.kept().keys().chain(state.remote.keys()) {
            set_served(&node.handle, *content, true).await;
        }
        let (state, (cache, changed, reads)) = (Mutex::new(state), Default::default());
        Arc::new(MirroredBlobs {
            store,
            dir,
            node,
            blob_store,
            bucket,
            state,
            cache,
            changed,
            reads,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `read` on the inventory.
    pub(super) fn inventory<T>(&self, read: impl FnOnce(&Inventory) -> T) -> T {
        read(&self.state().inventory)
    }

    /// Applies a member's update. `is_last` says that the inventory now has all of its references.
    pub(super) fn update(&self, update: &Update, is_last: bool) {
        let mut state = self.state();
        state.inventory.apply(update);
        state.is_complete |= is_last;
        self.changed.notify_one();
    }

    pub(super) fn status(&self) -> BlobStatus {
        let (stored, listed) = (self.stored(), self.inventory(Inventory::blobs));
        let held = listed.keys().filter_map(|content| stored.get(content));
        let (stored, bytes, is_full) =
            (held.clone().count() as u64, held.sum(), self.state().is_full);
        BlobStatus { listed: listed.len() as u64, stored, bytes, is_full }
    }

    /// Returns the length of each intact blob on this disk or in the bucket.
    pub(super) fn stored(&self) -> BTreeMap<Hash, u64> {
        let (state, mut all) = (self.state(), self.blob_store.kept());
        all.extend(&state.remote);
        all.retain(|content, _| !state.damaged.contains(content));
        all
    }

    pub(super) async fn read(&self, content: Hash, part: Part) -> ReadOutcome {
        let remote = self.state().remote.get(&content).map(|bytes| Shape::new(*bytes));
        let is_local = self.blob_store.has(&content);
        let bytes = self.inventory(|it| it.length(&content));
        if bytes.and_then(|bytes| Shape::new(bytes).length(part)).is_none() {
            return ReadOutcome::NotStored;
        }
        if is_local {
            let blob_store = Arc::clone(&self.blob_store);
            if let Ok(Some(bytes)) =
                spawn_blocking(move || read_for_peer(&blob_store, &content, part)).await
            {
                return ReadOutcome::Part(bytes);
            }
        }
        // The blob may have moved to the bucket meanwhile.
        let remote =
            remote.or_else(|| self.state().remote.get(&content).map(|bytes| Shape::new(*bytes)));
        if let (Some(bucket), Some(shape)) =
            (&self.bucket, remote.filter(|it| it.length(part).is_some()))
        {
            let cache = &mut *self.cache.lock().await;
            match bucket.read_blob(cache, (&self.store, &content, shape), part).await {
                Ok(Some(bytes)) => return ReadOutcome::Part(bytes),
                Ok(None) => {}
                Err(_) => return ReadOutcome::Unavailable,
            }
        } else if !is_local {
            return ReadOutcome::NotStored;
        }
        self.fetch_again(content);
        ReadOutcome::Lost
    }

    /// Has a damaged blob replaced.
    pub(super) fn fetch_again(&self, content: Hash) {
        self.state().damaged.insert(content);
        self.changed.notify_one();
    }

    /// Answers the reads of peers until the future is dropped.
    pub(super) fn serve_reads(self: Arc<MirroredBlobs>) -> impl Future<Output = ()> {
        let mut reads = self.blob_store.take_over_reads();
        async move {
            let mut next = reads.recv().await;
            while let Some((peer, content, part)) = next {
                self.reads.fetch_add(1, Ordering::Relaxed);
                let bytes = match self.read(content, part).await {
                    ReadOutcome::Part(bytes) => Some(bytes),
                    _ => None,
                };
                let answer = NodeCommand::Content(Content::Read { peer, content, part, bytes });
                if self.node.command(answer).await.is_err() {
                    return;
                }
                next = match timeout(CACHE_TIME, reads.recv()).await {
                    Ok(next) => next,
                    Err(_) => {
                        *self.cache.lock().await = BlockCache::default();
                        reads.recv().await
                    }
                };
            }
        }
    }

    /// Makes the stored blobs follow the inventory, until the future is dropped.
    pub(super) async fn reconcile(self: Arc<MirroredBlobs>, accounting: Handle<MirrorDelegate>) {
        let mut task = Reconciler {
            saved: self
                .dir
                .join(INVENTORY_FILE)
                .exists()
                .then(|| self.inventory(Inventory::digest)),
            charged: stored_bytes(&self.dir),
            blobs: self,
            accounting,
            uploaded: None,
            has_merged: false,
            listed_at: None,
            behind: None,
            attempts: SortedMap::new(),
            collector: Collector::new(LINGER.as_micros() as u64),
            clock: Clock::start(),
        };
        loop {
            let started_at = Instant::now();
            let pause = task.round().await.unwrap_or_else(|error| {
                debug!(store = %task.blobs.store, %error, "cannot update a store's blobs; will retry");
                RETRY
            });
            // A round reads the whole inventory, so leave most of the time to other work.
            sleep((started_at.elapsed() / 4).min(RETRY)).await;
            let _ = timeout(pause, task.blobs.changed.notified()).await;
        }
    }
}

/// The state of [`MirroredBlobs::reconcile`].
struct Reconciler {
    blobs: Arc<MirroredBlobs>,
    accounting: Handle<MirrorDelegate>,
    /// The digests of the inventory on disk and in the bucket.
    saved: Option<Hash>,
    uploaded: Option<Hash>,
    /// Whether the inventory has the items that the bucket had when the store was opened.
    has_merged: bool,
    listed_at: Option<Instant>,
    /// The size in the file `blob-bytes`.
    charged: u64,
    behind: Option<Behind>,
    /// The number of failed fetches of each missing blob. They go last, so they block no others.
    attempts: SortedMap<Hash, u32>,
    collector: Collector,
    clock: Clock,
}

impl Reconciler {
    /// Saves the inventory, and fetches, uploads and deletes blobs. Returns when to do so again.
    async fn round(&mut self) -> io::Result<Duration> {
        let (listed, in_bucket) = self.save_inventory().await?;
        let in_bucket = match in_bucket {
            Ok(()) => self.move_to_bucket(&listed).await,
            failed => failed,
        };
        if in_bucket.is_ok() {
            self.behind = None;
            self.collect(&listed).await?;
        }
        let has_fetched = self.fetch(&listed).await?;
        let stored = self.blobs.stored();
        self.charge(self.charged_bytes(&listed), false).await?;
        in_bucket?;
        let is_done = listed.keys().all(|content| stored.contains_key(content));
        let has_garbage = self
            .blobs
            .blob_store
            .kept()
            .keys()
            .chain(stored.keys())
            .any(|it| !listed.contains_key(it));
        Ok(match (has_fetched, is_done && !has_garbage) {
            (true, _) => Duration::ZERO,
            (false, false) => RETRY,
            (false, true) => LISTING_INTERVAL,
        })
    }

    /// Writes the inventory to the disk and the bucket. Returns its blobs, and the bucket's result.
    async fn save_inventory(&mut self) -> io::Result<(BTreeMap<Hash, u64>, io::Result<()>)> {
        let blobs = Arc::clone(&self.blobs);
        let merged = self.merge_uploaded().await;
        let is_complete = blobs.state().is_complete;
        let (digest, listed) = blobs.inventory(|it| (it.digest(), it.blobs()));
        let needs_upload = blobs.bucket.is_some() && self.uploaded != Some(digest);
        if !is_complete || (self.saved == Some(digest) && !needs_upload) {
            return Ok((listed, Ok(())));
        }
        let (digest, listed, encoded) =
            blobs.inventory(|it| (it.digest(), it.blobs(), encode(it.items())));
        if self.saved != Some(digest) {
            let (file, encoded) = (blobs.dir.join(INVENTORY_FILE), encoded.clone());
            spawn_blocking(move || files::replace(&file, |_| Ok(encoded)))
                .await
                .map_err(io::Error::other)??;
            self.saved = Some(digest);
        }
        let Some(bucket) = &blobs.bucket else { return Ok((listed, Ok(()))) };
        self.behind.get_or_insert_with(|| bucket.fall_behind());
        let uploaded = match merged {
            Ok(()) => bucket.put_inventory(&blobs.store, encoded).await,
            failed => failed,
        };
        // Another mirror may have uploaded the new blobs.
        (self.uploaded, self.listed_at) = (uploaded.is_ok().then_some(digest), None);
        Ok((listed, uploaded))
    }

    /// A disk that was rolled back lacks later items, and only a member may remove those.
    async fn merge_uploaded(&mut self) -> io::Result<()> {
        if let Some(bucket) = self.blobs.bucket.as_ref().filter(|_| !self.has_merged) {
            let add = bucket.own_inventory(&self.blobs.store).await?;
            self.blobs.state().inventory.apply(&Update { add, remove: Vec::new() });
            self.has_merged = true;
        }
        Ok(())
    }

    /// Learns which blobs the bucket has, uploads the others that are on this disk, and frees it.
    async fn move_to_bucket(&mut self, listed: &BTreeMap<Hash, u64>) -> io::Result<()> {
        let blobs = Arc::clone(&self.blobs);
        let Some(bucket) = &blobs.bucket else { return Ok(()) };
        if self.listed_at.is_none_or(|at| at.elapsed() >= LISTING_INTERVAL) {
            let mut remote = bucket.blobs(&blobs.store).await?;
            let before = blobs.state().remote.clone();
            remote
                .retain(|content, _| listed.contains_key(content) || before.contains_key(content));
            for content in before.keys().chain(remote.keys()).filter(|it| !blobs.blob_store.has(it))
            {
                set_served(&blobs.node.handle, *content, remote.contains_key(content)).await;
            }
            (blobs.state().remote, self.listed_at) = (remote, Some(Instant::now()));
        }
        for (content, bytes) in
            blobs.blob_store.kept().into_iter().filter(|(it, _)| listed.contains_key(it))
        {
            self.behind.get_or_insert_with(|| bucket.fall_behind());
            let blob_store = Arc::clone(&blobs.blob_store);
            let blob = spawn_blocking(move || blob_store.find(&content))
                .await
                .map_err(io::Error::other)?;
            let uploaded = match blob {
                Ok(Some(blob)) => {
                    let read = |part| -> Reply<'_, Bytes> {
                        let blob = Arc::clone(&blob);
                        let read = spawn_blocking(move || blob.read(part));
                        Box::pin(async { read.await.map_err(io::Error::other)? })
                    };
                    bucket.upload_blob((&blobs.store, &content, blob.shape()), &read).await
                }
                other => other.map(drop),
            };
            match uploaded {
                Ok(()) => drop(blobs.state().remote.insert(content, bytes)),
                Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                Err(error) => warn!(%content, %error, "a blob is corrupt: fetching it again"),
            }
            blobs.blob_store.remove(&content)?;
        }
        Ok(())
    }

    /// Deletes the blobs that have not been listed for a while.
    async fn collect(&mut self, listed: &BTreeMap<Hash, u64>) -> io::Result<()> {
        let blobs = Arc::clone(&self.blobs);
        if !blobs.state().is_complete {
            return Ok(());
        }
        let mut all = blobs.blob_store.kept();
        all.extend(&blobs.state().remote);
        let is_listed = |content: &Hash| listed.contains_key(content);
        let garbage =
            self.collector.collect(self.clock.now(), all.keys().copied().collect(), is_listed);
        let bucket = blobs.bucket.as_ref().filter(|_| !garbage.is_empty());
        let shared = match bucket {
            Some(bucket) => Some((bucket, bucket.blobs_of_others(&blobs.store).await?)),
            None => None,
        };
        for content in garbage {
            set_served(&blobs.node.handle, content, false).await;
            if let Some((bucket, _)) = shared.as_ref().filter(|(_, it)| it.may_delete(&content)) {
                bucket.delete_blob(&blobs.store, &content, all[&content]).await?;
            }
            blobs.blob_store.remove(&content)?;
            let mut state = blobs.state();
            state.remote.remove(&content);
            state.damaged.remove(&content);
        }
        blobs.blob_store.remove_parts(is_listed)
    }

    /// Fetches some missing blobs that fit, the smallest first. Returns whether it got any.
    async fn fetch(&mut self, listed: &BTreeMap<Hash, u64>) -> io::Result<bool> {
        let (blobs, stored) = (Arc::clone(&self.blobs), self.blobs.stored());
        self.attempts
            .retain(|content, _| listed.contains_key(content) && !stored.contains_key(content));
        let missing = listed.iter().filter(|(content, _)| !stored.contains_key(content));
        let mut missing: Vec<_> =
            missing.map(|(it, bytes)| (self.attempts.get(it).copied(), *bytes, *it)).collect();
        missing.sort_unstable();
        let (charged, mut round_bytes, mut is_full) = (self.charged_bytes(listed), 0, false);
        let (mut fetches, mut has_fetched) = (JoinSet::new(), false);
        let has_peers = blobs.node.has_open_peer().await.map_err(io::Error::other)?;
        for (_, bytes, content) in missing.into_iter().take(if has_peers { ROUND.0 } else { 0 }) {
            if round_bytes > 0 && round_bytes + bytes > ROUND.1 {
                break;
            }
            let is_charged = blobs.state().damaged.contains(&content);
            if !is_charged && !self.charge(charged + round_bytes + bytes, true).await? {
                is_full = true;
                continue;
            }
            round_bytes += bytes;
            if fetches.len() >= MAX_FETCHES {
                has_fetched |= self.finish(fetches.join_next().await.and_then(Result::ok)).await;
            }
            let (handle, blob_store) = (blobs.node.handle.clone(), Arc::clone(&blobs.blob_store));
            fetches.spawn(task::boxed(async move {
                (content, fetch(handle, blob_store, (content, Shape::new(bytes)), false).await)
            }));
        }
        if has_peers {
            blobs.state().is_full = is_full;
        }
        while let Some(ended) = fetches.join_next().await {
            has_fetched |= self.finish(ended.ok()).await;
        }
        Ok(has_fetched)
    }

    /// Handles the end of a fetch. Returns whether it succeeded.
    async fn finish(&mut self, ended: Option<(Hash, Result<(), ContentError>)>) -> bool {
        let Some((content, result)) = ended else { return false };
        if let Err(error) = result {
            debug!(%content, %error, "cannot fetch a blob yet; will retry");
            *self.attempts.entry(content).or_default() += 1;
            return false;
        }
        self.blobs.state().damaged.remove(&content);
        if let Some(bucket) = &self.blobs.bucket {
            self.behind.get_or_insert_with(|| bucket.fall_behind());
        }
        set_served(&self.blobs.node.handle, content, true).await;
        true
    }

    /// Returns the size of the blobs on this disk, and of the listed ones in the bucket.
    fn charged_bytes(&self, listed: &BTreeMap<Hash, u64>) -> u64 {
        let mut all = self.blobs.blob_store.kept();
        all.extend(self.blobs.state().remote.iter().filter(|(it, _)| listed.contains_key(it)));
        all.values().sum()
    }

    /// Reports the size of the blobs to the accounting, or requests it. Returns whether it was granted.
    async fn charge(&mut self, bytes: u64, is_request: bool) -> io::Result<bool> {
        let store = self.blobs.store;
        self.accounting
            .command(Command::Blobs { store, bytes, is_request })
            .await
            .map_err(io::Error::other)?;
        if !is_request && bytes != self.charged {
            files::replace(&self.blobs.dir.join(BYTES_FILE), |_| Ok(encode(&bytes)))?;
            self.charged = bytes;
        }
        let granted = self.accounting.query(move |mirror, _| mirror.blob_bytes(&store)).await;
        Ok(granted.map_err(io::Error::other)? == bytes)
    }
}
