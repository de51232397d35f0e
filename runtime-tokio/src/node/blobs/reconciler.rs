//! Automatic replication and garbage collection of the blobs that a node's store refers to.
//!
//! **Fetching.** A missing blob is fetched if it is the value of a key or one side of a conflict. A
//! few are fetched at a time, as long as the total size of all blobs is within the configured
//! limit. A blob that does not fit is fetched on demand when it is read, and is not stored. A blob
//! written on this node is always stored, since no other node may have it yet.
//!
//! **Garbage collection.** A [`Collector`] decides which blobs are deleted.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_content::Command as Tell;
use quorate_content::layout::Shape;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_node::blob_collector::{Collector, sees_all_references};
use quorate_node::{Command, Node as Machine};
use quorate_store::hash::Hash;
use quorate_store::reference::Reference;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info, warn};

use super::blocking;
use super::fetching::BlobFetch;
use crate::clock::Clock;
use crate::host::handle::Handle;
use crate::host::random::random_u64;
use crate::node::content::blob_store::{BlobStore, PartialBlob};
use crate::node::content::{BlobRetention, ContentError};
use crate::node::{Node, NodeDelegate, NodeError};
use crate::task;

/// Maximum number of concurrent blob fetches.
const MAX_FETCHES: usize = 3;
/// Minimum interval between scans of the store, which batches consecutive changes.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between scans while the store is unchanged, to retry blobs that peers may have by now.
const RESCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Initial delay before retrying a failed fetch. It doubles with each failure.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// Maximum delay before retrying a failed fetch.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Approximate number of nodes in a large mesh that search beyond their neighbours at a time. The
/// others get the blob from these; otherwise thousands of nodes would dial its author.
const SCOUTS: u64 = 32;
/// Which retries may search beyond the neighbours: the first `.0` retries, and then one in every
/// `.1`. Such a search involves all nodes.
const SCOUTING: (u32, u32) = (6, 60);

/// Notifies the state machine whether it can serve a blob.
pub(crate) async fn set_served(handle: &Handle<NodeDelegate>, content: Hash, keeps: bool) {
    // Ignore the error: a stopped node serves nothing.
    let _ = handle.command(Command::Content(Tell::Keeps { content, keeps })).await;
}

/// Reconciles the local blob store with the blobs that the store refers to.
struct BlobReconciler {
    node: Node,
    handle: Handle<NodeDelegate>,
    blob_store: Arc<BlobStore>,
    retention: BlobRetention,
    fetches: JoinSet<(Hash, Result<(), ContentError>)>,
    under_way: SortedMap<Hash, tokio::task::AbortHandle>,
    /// The blobs that the last scan has selected, and whether to search beyond the neighbours for each.
    queue: VecDeque<(Hash, Shape, bool)>,
    /// Failed fetches: the time of the next retry, and the number of attempts so far.
    retries: SortedMap<Hash, (Instant, u32)>,
    /// Blobs whose last fetch failed on a local disk error. Peers may still have them.
    unstored: SortedSet<Hash>,
    collector: Collector,
    clock: Clock,
    reported_full: bool,
}

/// Fetches and garbage-collects a store's blobs until its node stops.
pub(crate) async fn reconcile_blobs(
    node: Node,
    blob_store: Arc<BlobStore>,
    retention: BlobRetention,
    mut moves: watch::Receiver<u64>,
) {
    let handle = node.handle.clone();
    let linger_us = u64::try_from(retention.linger.as_micros()).unwrap_or(u64::MAX);
    let mut reconciler = BlobReconciler {
        node,
        handle,
        blob_store,
        retention,
        fetches: JoinSet::new(),
        under_way: SortedMap::new(),
        queue: VecDeque::new(),
        retries: SortedMap::new(),
        unstored: SortedSet::new(),
        collector: Collector::new(linger_us),
        clock: Clock::start(),
        reported_full: false,
    };
    for content in reconciler.blob_store.kept().into_keys() {
        set_served(&reconciler.handle, content, true).await;
    }
    loop {
        let started_at = Instant::now();
        let has_any = match reconciler.scan().await {
            Ok(has_any) => has_any,
            Err(NodeError::Stopped) => return,
            Err(error) => {
                // The store was pruned during the scan, or is corrupt. The next scan will show
                // which.
                debug!(%error, "cannot list the blobs that the store refers to");
                true
            }
        };
        // A scan is slow if many keys have blobs, so pause in proportion to its duration.
        let pause = MIN_SCAN_INTERVAL.max(started_at.elapsed() * 20);
        if reconciler.fetch_until(Instant::now() + pause).await {
            continue;
        }
        tokio::select! {
            moved = moves.changed() => if moved.is_err() { return },
            Some(ended) = reconciler.fetches.join_next(), if !reconciler.fetches.is_empty() => {
                reconciler.ended(ended.ok()).await;
            }
            () = sleep(RESCAN_INTERVAL), if has_any => {}
        }
    }
}

impl BlobReconciler {
    /// Works through the queue until `end`. Returns whether a fetch has ended meanwhile.
    async fn fetch_until(&mut self, end: Instant) -> bool {
        let mut has_ended = false;
        loop {
            tokio::select! {
                () = sleep_until(end) => return has_ended,
                Some(ended) = self.fetches.join_next() => self.ended(ended.ok()).await,
            }
            has_ended = true;
            self.start_queued();
        }
    }

    fn start_queued(&mut self) {
        while self.under_way.len() < MAX_FETCHES
            && let Some((content, shape, afar)) = self.queue.pop_front()
        {
            let handle = self.handle.clone();
            let blob_store = Arc::clone(&self.blob_store);
            let fetch =
                async move { (content, fetch(handle, blob_store, (content, shape), afar).await) };
            self.under_way.insert(content, self.fetches.spawn(task::boxed(fetch)));
        }
    }

    /// Scans the store's references, starts fetching missing blobs, and deletes unneeded ones.
    /// Returns false if there are neither references nor blobs.
    async fn scan(&mut self) -> Result<bool, NodeError> {
        self.queue.clear();
        let refers =
            |machine: &Machine| machine.store().is_some_and(|store| store.dag().has_references());
        if !self.handle.peek(refers).await? && self.blob_store.is_empty() {
            self.blob_store.set_missing(0, SortedSet::new());
            return Ok(false);
        }
        while let Some(ended) = self.fetches.try_join_next() {
            self.ended(ended.ok()).await;
        }
        // The order matters: a new blob is pinned until its entry is visible in a snapshot.
        let unpinned = self.blob_store.unpinned();
        let whole = self.handle.query(|machine, _| sees_all_references(machine)).await?;
        let snapshot = self.node.snapshot().await?;
        let wanted = snapshot.references().await?;
        self.under_way.retain(|content, fetch| {
            let stays = wanted.contains_key(content);
            if !stays {
                fetch.abort();
            }
            stays
        });
        if whole {
            self.collect(unpinned, &wanted).await;
        }
        let members = |machine: &Machine| {
            machine.store().map_or(0, |store| store.membership().iter().count())
        };
        let members = self.handle.peek(members).await?;
        self.begin(wanted, members as u64);
        Ok(true)
    }

    /// Deletes the blobs that have been unreferenced for long enough.
    async fn collect(&mut self, unpinned: Vec<Hash>, wanted: &BTreeMap<Hash, Reference>) {
        let is_referenced = |content: &Hash| wanted.contains_key(content);
        for content in self.collector.collect(self.clock.now(), unpinned, is_referenced) {
            set_served(&self.handle, content, false).await;
            let blob_store = Arc::clone(&self.blob_store);
            match blocking(move || blob_store.collect(&content)).await {
                Ok(true) => info!(%content, "deleted an unreferenced blob"),
                Ok(false) => set_served(&self.handle, content, true).await,
                Err(error) => warn!(%content, %error, "cannot delete a blob"),
            }
        }
        let (blob_store, wanted) =
            (Arc::clone(&self.blob_store), wanted.keys().copied().collect::<SortedSet<Hash>>());
        let removed = blocking(move || blob_store.remove_parts(|content| wanted.contains(content)));
        if let Err(error) = removed.await {
            warn!(%error, "cannot delete partial blob downloads");
        }
    }

    /// Starts fetching missing blobs, smallest first so that as many as possible fit.
    fn begin(&mut self, wanted: BTreeMap<Hash, Reference>, members: u64) {
        let stored = self.blob_store.kept();
        // A blob that no peer has may have been written again on this node.
        self.retries
            .retain(|content, _| wanted.contains_key(content) && !stored.contains_key(content));
        let lacking = wanted.keys().filter(|content| !stored.contains_key(content)).count();
        self.unstored.retain(|content| self.retries.contains_key(content));
        let unavailable = self.retries.keys().filter(|content| !self.unstored.contains(content));
        self.blob_store.set_missing(lacking, unavailable.copied().collect());
        let fetched = self.under_way.keys().filter_map(|content| wanted.get(content));
        let mut taken = stored.values().sum::<u64>() + fetched.map(|one| one.bytes).sum::<u64>();
        let lacking = wanted.into_values().filter(|one| {
            !stored.contains_key(&one.content) && !self.under_way.contains_key(&one.content)
        });
        let mut lacking: Vec<Reference> = lacking.collect();
        lacking.sort_unstable_by_key(|one| (one.bytes, one.content));
        let now = Instant::now();
        for Reference { content, bytes, .. } in lacking {
            if self.retries.get(&content).is_some_and(|(at, _)| *at > now) {
                continue;
            }
            taken += bytes;
            let is_full = taken > self.retention.limit_bytes;
            if is_full && !self.reported_full {
                let limit_bytes = self.retention.limit_bytes;
                info!(
                    limit_bytes,
                    "the blob storage limit is reached: further blobs are fetched only when they are read"
                );
            }
            self.reported_full = is_full;
            if is_full {
                break;
            }
            let tries = self.retries.get(&content).map_or(0, |(_, tries)| *tries);
            let is_due = tries > 0 && (tries <= SCOUTING.0 || tries.is_multiple_of(SCOUTING.1));
            let afar = is_due && random_u64() % members.max(1) < SCOUTS;
            self.queue.push_back((content, Shape::new(bytes), afar));
        }
        self.start_queued();
    }

    /// Handles a finished fetch. `ended` is `None` if the fetch was aborted.
    async fn ended(&mut self, ended: Option<(Hash, Result<(), ContentError>)>) {
        let Some((content, fetched)) = ended else { return };
        self.under_way.remove(&content);
        match fetched {
            Err(ContentError::Disk(_) | ContentError::Full) => self.unstored.insert(content),
            _ => self.unstored.remove(&content),
        };
        match fetched {
            Ok(()) => {
                self.retries.remove(&content);
                set_served(&self.handle, content, true).await;
                debug!(%content, "fetched a blob");
            }
            Err(error) => {
                let before = self.retries.get(&content).map_or(0, |(_, tries)| *tries);
                let pause = (FIRST_PAUSE * (1 << before.min(8))).min(LONGEST_PAUSE);
                if before == 0 || matches!(error, ContentError::Disk(_)) {
                    info!(%content, %error, "cannot fetch a blob yet; will retry");
                }
                self.retries.insert(content, (Instant::now() + pause, before + 1));
            }
        }
    }
}

/// A guard that pauses a blob's download when the fetch is dropped.
struct PauseOnDrop(Arc<PartialBlob>);

impl Drop for PauseOnDrop {
    fn drop(&mut self) {
        self.0.pause();
    }
}

/// Fetches a whole blob into the blob store.
pub(crate) async fn fetch(
    handle: Handle<NodeDelegate>,
    blob_store: Arc<BlobStore>,
    (content, shape): (Hash, Shape),
    afar: bool,
) -> Result<(), ContentError> {
    let growing =
        PauseOnDrop(blocking(move || PartialBlob::begin(blob_store, content, shape)).await?);
    let before = Some(Arc::clone(&growing.0));
    let mut fetching = BlobFetch::begin(handle, (content, shape), 0..shape.bytes(), before, None)
        .await?
        .wide_search(afar);
    while let Some((at, bytes)) = fetching.next().await? {
        let (growing, groups) = (Arc::clone(&growing.0), fetching.groups_at(at).to_vec());
        blocking(move || growing.write(at, &bytes, &groups)).await?;
    }
    let whole = Arc::clone(&growing.0);
    blocking(move || whole.finish()).await
}
