//! Reconciles a mirror's stores on disk with the control plane's accounting, and reports their
//! actual sizes back to it.
//!
//! ```text
//! DATA/mirrored/STORE/founding     the store's genesis record; written first
//! DATA/mirrored/STORE/log.redb     the record log of the store's node
//! DATA/mirrored/STORE/log.damaged  a corrupt record log; the store is refetched from its members
//! DATA/mirrored/STORE.leaving/     a retired store; deleted when the grace period ends
//! ```
//!
//! A crash can happen between an accounting record and the action that it calls for, so the
//! reconciler scans the directory at startup. It reports stores that the accounting does not know,
//! and deletes unknown retired stores, whose deletion was interrupted. Afterwards it measures a
//! store whenever it grows, and also checks a few stores at a time in rotation.
//!
//! An open store costs a node, a file and memory. Beyond the first few, a store is *dormant* until a
//! peer or an owner asks for it, and again once nobody has been connected for a while.
//!
//! Each store is an ordinary node so that mirroring needs no sync protocol of its own, and so that
//! deleting a store frees its space at once.

mod open;
mod repair;
mod survey;

use std::fs;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_machine::sorted::SortedMap;
use quorate_store::hash::Hash;

use quorate_mirror::{Command, Event};
use quorate_node::{Contact, Node as Machine};
use quorate_store::store::Founding;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, error, info, warn};

use super::blobs::MirroredBlobs;
use super::bucket::Bucket;
use super::host::{DesiredState, DesiredStates, MirrorDelegate};
use super::listing;
use super::quota::{MirrorDisk, StoreQuota, size_at};
use crate::disk::storage::StorageError;
use crate::disk::{damage, files};
use crate::host::HostError;
use crate::host::handle::{Handle, Stopped};
use crate::net::shared_listener::Rooms;
use crate::net::streams::Streams;
use crate::net::{Net, TokioNet};
use crate::node::address::Addresses;
use crate::node::keys::SharedKeys;
use crate::node::{Node, NodeError, RunningNode};
use crate::task;
pub(crate) use repair::Maintenance;
pub(super) use repair::MaintenanceRequest;
pub(super) use survey::check_bucket;

/// Name of the directory of mirrored stores inside a mirror's data directory.
pub const DIR: &str = "mirrored";
const FOUNDING_FILE: &str = "founding";
const LEAVING: &str = "leaving";
/// Interval between periodic checks of stores, regardless of whether they have grown.
const CRAWL_EVERY: Duration = Duration::from_secs(1);
/// Number of stores examined in each periodic check.
const CRAWL_BATCH: usize = 16;
/// Number of stores that stay open although nobody uses them. Those dial their members.
const ALWAYS_OPEN: usize = 32;
/// Time without a connected peer after which a store beyond the always-open ones is closed.
const IDLE_TIME: Duration = Duration::from_secs(120);
/// Maximum number of requests about blobs that are being read or answered.
const MAX_BLOB_REQUESTS: usize = 1_024;
/// Pause between two store removals, as a multiple of the time that the first one took. Closing a
/// log and deleting files competes with readers for disk and CPU, and removals are not urgent.
const REMOVAL_PAUSE_FACTOR: u32 = 50;
/// Maximum pause between two store removals.
const MAX_REMOVAL_PAUSE: Duration = Duration::from_millis(200);

/// Resources shared by the nodes of all mirrored stores.
#[derive(Clone, Debug)]
pub(super) struct MirrorContext {
    pub(super) rooms: Rooms<<TokioNet as Net>::Stream>,
    pub(super) streams: Streams,
    pub(super) keys: Arc<SharedKeys>,
    pub(super) bucket: Option<Arc<Bucket>>,
    pub(super) addresses: Arc<Addresses>,
    /// The directory that contains all mirrored stores.
    pub(super) dir: PathBuf,
}

/// The parameters for opening a mirrored store.
#[derive(Clone, Debug)]
struct OpenParams {
    founding: Founding,
    /// Addresses of the store's members. They are needed because an empty log contains none.
    contacts: Vec<Contact>,
    wall: Arc<StoreQuota>,
}

/// A store that could not be opened because the disk was full or failed.
#[derive(Debug)]
struct FailedStore {
    plan: OpenParams,
    /// Number of failed attempts to open it.
    tries: u32,
    again: Instant,
}

/// The handles of an open store. It is not closed for idleness while another task has them.
#[derive(Debug)]
pub(super) struct OpenStore {
    pub(super) node: Node,
    pub(super) blobs: Arc<MirroredBlobs>,
}

/// A mirrored store that is open and being served.
#[derive(Debug)]
struct ServedStore {
    plan: OpenParams,
    node: Node,
    running: RunningNode,
    /// The limit last sent to the store's node. `Some` means that the store is full, and gives the
    /// maximum size of a snapshot in bytes.
    room: Option<u64>,
    /// Whether reopening the store's log would shrink it.
    loose: Arc<AtomicBool>,
    /// The store's disk usage as last counted against the mirror's quota, in bytes.
    reported_bytes: u64,
    open: Arc<OpenStore>,
    /// The number of entries applied and parts of blobs served at the last check.
    activity: Option<u64>,
    /// The number of reads of entries and of blobs at the last check.
    reads: u64,
    /// When a peer was last connected, or the bucket was last behind.
    busy_at: Instant,
    /// Whether the bucket is missing some of the log.
    is_uploading: Arc<AtomicBool>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

/// The reconciler of a mirror's stores.
#[derive(Debug)]
pub(super) struct MirrorReconciler {
    context: MirrorContext,
    disk: Arc<MirrorDisk>,
    accounting: Handle<MirrorDelegate>,
    wishes: Arc<DesiredStates>,
    served: SortedMap<Hash, ServedStore>,
    /// Stores that are opened on demand.
    dormant: SortedMap<Hash, OpenParams>,
    /// Deletions from the bucket that are in progress.
    purges: SortedMap<Hash, AbortOnDropHandle<()>>,
    /// Stores that failed to open and will be retried.
    closed: SortedMap<Hash, FailedStore>,
    /// The last store examined by the periodic check.
    crawled: Option<Hash>,
    /// Earliest time for the next store removal.
    next_removal: Instant,
}

impl MirrorReconciler {
    pub(super) fn new(
        context: MirrorContext,
        disk: Arc<MirrorDisk>,
        accounting: Handle<MirrorDelegate>,
        desired_states: Arc<DesiredStates>,
    ) -> MirrorReconciler {
        let (served, closed) = (SortedMap::new(), SortedMap::new());
        MirrorReconciler {
            context,
            disk,
            accounting,
            wishes: desired_states,
            served,
            closed,
            dormant: SortedMap::new(),
            purges: SortedMap::new(),
            crawled: None,
            next_removal: Instant::now(),
        }
    }

    /// Applies desired states and answers requests until `stop` is cancelled.
    pub(super) async fn serve(
        mut self,
        stop: CancellationToken,
        mut requests: mpsc::Receiver<Event>,
        mut maintenance: mpsc::Receiver<MaintenanceRequest>,
    ) {
        let mut crawl = interval(CRAWL_EVERY);
        crawl.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (disk, desired_states) = (Arc::clone(&self.disk), Arc::clone(&self.wishes));
        let mut connections = self.context.rooms.doors.open_fallback();
        let mut streams = self.context.streams.listen(listing::ROOM);
        let (mut blob_requests, mut answers) = (JoinSet::new(), JoinSet::new());
        loop {
            // The select is unbiased, so a busy source cannot starve the others.
            let done = tokio::select! {
                () = stop.cancelled() => break,
                grown = disk.grown() => self.measure(grown.into_iter().collect()).await,
                (store, wish) = desired_states.next(self.next_removal) => {
                    self.apply(store, wish).await;
                    Ok(())
                }
                Some(connected) = connections.recv() => {
                    self.on_connection(connected).await;
                    Ok(())
                }
                Some((peer, mut stream)) = streams.next(), if blob_requests.len() + answers.len() < MAX_BLOB_REQUESTS => {
                    blob_requests.spawn(task::boxed(tokio::time::timeout(listing::TIMEOUT, async move {
                        let (store, request) = listing::receive(&mut stream).await.ok()?;
                        Some((peer, store, request, stream))
                    })));
                    Ok(())
                }
                Some(request) = blob_requests.join_next() => {
                    if let Ok(Ok(Some(request))) = request {
                        self.on_blob_request(request, &mut answers).await;
                    }
                    Ok(())
                }
                Some(_) = answers.join_next() => Ok(()),
                Some(question) = requests.recv() => self.answer(question).await,
                Some(request) = maintenance.recv() => {
                    self.maintain(request).await;
                    Ok(())
                }
                _ = crawl.tick() => self.crawl().await,
            };
            if done.is_err() {
                break;
            }
        }
        if let Some(bucket) = &self.context.bucket {
            bucket.drain().await;
        }
        for (store, served) in std::mem::take(&mut self.served) {
            close(store, served.running).await;
        }
    }

    async fn apply(&mut self, store: Hash, desired: DesiredState) {
        let done = match desired {
            DesiredState::Keep { founding, contacts, limit_bytes } => {
                self.keep(founding, contacts, limit_bytes).await
            }
            DesiredState::Limit(limit_bytes) => {
                if let Some(plan) =
                    self.served.get(&store).map(|it| &it.plan).or(self.dormant.get(&store))
                {
                    plan.wall.set_limit(limit_bytes);
                }
                return self.enforce_quota(&store).await;
            }
            DesiredState::Retire | DesiredState::Remove => {
                let started_at = Instant::now();
                self.stop(&store).await;
                if desired == DesiredState::Remove {
                    self.purge(store);
                }
                let (store_dir, retired_dir) = (self.store_dir(&store), self.retired_dir(&store));
                let done = in_thread(move || match desired {
                    DesiredState::Retire if store_dir.try_exists()? => {
                        rename(&store_dir, &retired_dir)
                    }
                    DesiredState::Retire => Ok(()),
                    _ => remove(&store_dir, &retired_dir),
                });
                let done = done.await;
                self.next_removal = Instant::now()
                    + MAX_REMOVAL_PAUSE.min(started_at.elapsed() * REMOVAL_PAUSE_FACTOR);
                done
            }
        };
        if let Err(error) = done {
            error!(%store, %error, "cannot apply a change to a mirrored store");
        }
    }

    /// Deletes a store from the bucket in the background, retrying until that succeeds.
    fn purge(&mut self, store: Hash) {
        let Some(bucket) = self.context.bucket.clone() else { return };
        self.purges.retain(|_, purge| !purge.is_finished());
        let purge = async move {
            while bucket.remove(&store).await.is_err() {
                tokio::time::sleep(IDLE_TIME).await;
            }
        };
        self.purges.insert(store, AbortOnDropHandle::new(task::spawn(purge)));
    }

    /// Starts storing and serving a store, or updates its contacts and limit if it is already open.
    async fn keep(
        &mut self,
        founding: Founding,
        contacts: Vec<Contact>,
        limit_bytes: u64,
    ) -> Result<(), KeepError> {
        let store = founding.store();
        self.revive(&store).await;
        if let Some(served) = self.served.get_mut(&store) {
            served.plan.wall.set_limit(limit_bytes);
            served.plan.contacts.clone_from(&contacts);
            let node = served.node.clone();
            self.update_owners(store, &node).await?;
            node.connect_to(contacts).await?;
            self.enforce_quota(&store).await;
            return Ok(());
        }
        self.closed.remove(&store);
        self.purges.remove(&store);
        let (store_dir, retired_dir) = (self.store_dir(&store), self.retired_dir(&store));
        if founding_at(&store_dir).is_none() {
            in_thread(move || prepare(&store_dir, &retired_dir, &founding)).await?;
        }
        let wall = StoreQuota::new(store, &self.disk, limit_bytes);
        wall.refresh(&self.store_dir(&store));
        self.dormant.insert(store, OpenParams { founding, contacts, wall });
        // With a bucket, opening a store may mean downloading it.
        let is_local =
            self.context.bucket.is_none() || super::quota::has_log(&self.store_dir(&store));
        if self.served.len() + self.closed.len() < ALWAYS_OPEN
            && is_local
            && let Some(plan) = self.dormant.remove(&store)
        {
            self.open(plan, 0).await;
        }
        Ok(())
    }

    async fn stop(&mut self, store: &Hash) {
        self.closed.remove(store);
        self.dormant.remove(store);
        if let Some(served) = self.served.remove(store) {
            close(*store, served.running).await;
        }
    }

    /// Makes a store refuse new entries while it is full, and accept them again when there is
    /// space.
    async fn enforce_quota(&mut self, store: &Hash) {
        let store_dir = self.store_dir(store);
        let Some(served) = self.served.get_mut(store) else { return };
        let wall = &served.plan.wall;
        wall.refresh(&store_dir);
        let full = wall.is_near_limit();
        if !full {
            wall.set_full(false);
        }
        let room = full.then(|| wall.room_once_full());
        if served.room.is_some() != full {
            info!(%store, full, "a store became full or is no longer full");
        } else if !differs(served.room, room) {
            return;
        }
        served.room = room;
        // Entries that the node accepted before this notice still have to be written. If they
        // exceed the quota, the failure must not be mistaken for an oversized snapshot, which would
        // prevent further snapshot attempts. So mark the quota as full only after a query, which
        // returns once those entries are durable. If the node has stopped, the next check reopens
        // it.
        let result = served.node.set_full(room).await;
        if full && result.is_ok() && served.node.base_checkpoint().await.is_ok() {
            wall.set_full(true);
        }
    }

    /// Reopens a full store from which many records were pruned. That compacts its log, which may
    /// free enough space.
    async fn shrink(&mut self, store: &Hash) {
        let is_loose =
            |served: &ServedStore| served.room.is_some() && served.loose.load(Ordering::Relaxed);
        if !self.served.get(store).is_some_and(is_loose) {
            return;
        }
        let Some(ServedStore { plan, running, .. }) = self.served.remove(store) else { return };
        info!(%store, "much of a full store was pruned: compacting its record log");
        close(*store, running).await;
        self.open(plan, 0).await;
    }

    /// Measures these stores and reports their sizes to the accounting.
    async fn measure(&mut self, stores: Vec<Hash>) -> Result<(), Stopped> {
        for store in stores {
            self.revive(&store).await;
            self.shrink(&store).await;
            let store_dir = self.store_dir(&store);
            let Some(served) = self.served.get_mut(&store) else { continue };
            served.plan.wall.refresh(&store_dir);
            let Ok(bytes) = size_at(&store_dir) else { continue };
            let bytes = served.plan.wall.charged(bytes);
            let active = served.was_used().await;
            if served.was_read().await {
                self.accounting.command(Command::Served(store)).await?;
            }
            if served.reported_bytes != bytes || active {
                served.reported_bytes = bytes;
                self.accounting.command(Command::Measured { store, bytes, active }).await?;
            }
            self.enforce_quota(&store).await;
        }
        Ok(())
    }

    /// Reopens a store whose node stopped because it hit its quota.
    async fn revive(&mut self, store: &Hash) {
        if !self.served.get(store).is_some_and(|served| served.node.has_stopped()) {
            return;
        }
        let Some(ServedStore { plan, mut running, .. }) = self.served.remove(store) else { return };
        if let Err(error) = running.stopped().await {
            warn!(%store, %error, "a store's node has stopped; it accepts no new entries until there is space");
        }
        drop(running);
        plan.wall.set_full(true);
        self.open(plan, 0).await;
    }

    /// Retries one store that failed to open, and measures the next few stores in rotation.
    async fn crawl(&mut self) -> Result<(), Stopped> {
        let now = Instant::now();
        let due = self.closed.iter().find(|(_, closed)| closed.again <= now);
        if let Some(store) = due.map(|(store, _)| *store)
            && let Some(FailedStore { plan, tries, .. }) = self.closed.remove(&store)
        {
            self.open(plan, tries).await;
        }
        let from = self.crawled.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.served.range((from, Bound::Unbounded)).map(|(store, _)| *store);
        let next: Vec<Hash> = next.take(CRAWL_BATCH).collect();
        self.crawled = next.last().copied().filter(|_| next.len() == CRAWL_BATCH);
        self.measure(next.clone()).await?;
        for store in next {
            // A lease or a membership may have ended.
            if let Some(served) = self.served.get(&store)
                && let Err(error) = self.update_owners(store, &served.node).await
            {
                debug!(%store, %error, "cannot update a store's owners; will retry");
            }
            let is_idle =
                self.served.get(&store).is_some_and(|it| it.busy_at.elapsed() >= IDLE_TIME);
            if is_idle
                && self.served.len() > ALWAYS_OPEN
                && let Some(ServedStore { plan, running, .. }) = self.served.remove(&store)
            {
                close(store, running).await;
                self.dormant.insert(store, plan);
            }
        }
        Ok(())
    }

    async fn answer(&mut self, question: Event) -> Result<(), Stopped> {
        if let Event::Describe { store, .. } | Event::Read { store, .. } = question {
            self.wake(&store).await;
        }
        let command = match question {
            Event::Describe { ticket, owner, store } => {
                let Some(served) = self.served.get(&store) else { return Ok(()) };
                let Ok((tips, entries)) = served.node.tips(owner).await else { return Ok(()) };
                Command::Described { ticket, tips, entries }
            }
            Event::Read { ticket, owner, store, places } => {
                let Some(served) = self.served.get(&store) else { return Ok(()) };
                let read = served.node.entries_at(places, owner).await;
                let Ok(entries) = read else { return Ok(()) };
                Command::Entries { ticket, entries }
            }
            _ => return Ok(()),
        };
        self.accounting.command(command).await
    }

    fn store_dir(&self, store: &Hash) -> PathBuf {
        self.context.dir.join(store.to_string())
    }

    fn retired_dir(&self, store: &Hash) -> PathBuf {
        self.store_dir(store).with_extension(LEAVING)
    }
}

impl ServedStore {
    /// Returns whether members have fetched entries or blobs since the last call.
    async fn was_read(&mut self) -> bool {
        let Ok(of_log) = self.node.query(Machine::log_reads).await else { return false };
        let reads = of_log + self.open.blobs.reads.load(Ordering::Relaxed);
        std::mem::replace(&mut self.reads, reads) < reads
    }

    /// Returns whether members have written or read since the last call. A mere connection is no
    /// use: an owner has one to each of its stores.
    async fn was_used(&mut self) -> bool {
        let read = |machine: &Machine| {
            let peers = machine.peers();
            let applied = machine.store().map_or(0, |store| store.applied());
            (applied, peers.iter().any(|it| it.open), peers.iter().any(|it| it.backlog > 0))
        };
        let (applied, has_peer, is_sending) = self.node.query(read).await.unwrap_or_default();
        let is_shared = Arc::strong_count(&self.open) > 1;
        if has_peer || is_shared || self.is_uploading.load(Ordering::Relaxed) {
            self.busy_at = Instant::now();
        }
        let activity = applied + self.open.blobs.reads.load(Ordering::Relaxed);
        self.activity.replace(activity).is_some_and(|before| before != activity) || is_sending
    }
}

/// Returns whether the space available to a full store has changed enough to notify its node.
fn differs(reported: Option<u64>, now: Option<u64>) -> bool {
    let (reported, now) = (reported.unwrap_or(0), now.unwrap_or(0));
    reported.abs_diff(now) > reported.max(now) / 2
}

/// Why the mirrored stores on disk could not be scanned.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// A file system operation failed.
    #[error("{dir}: {error}")]
    Io {
        /// The directory of the mirrored stores.
        dir: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The mirror's control plane has stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// Why a mirrored store could not be opened or changed.
#[derive(Debug, thiserror::Error)]
enum KeepError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl KeepError {
    /// Returns whether the log is corrupt, so that a retry cannot succeed.
    fn is_damage(&self) -> bool {
        let (KeepError::Storage(error)
        | KeepError::Node(NodeError::Host(HostError::Storage(error)))) = self
        else {
            return false;
        };
        error.is_unusable()
    }
}

async fn close(store: Hash, running: RunningNode) {
    if let Err(error) = running.stop().await {
        warn!(%store, %error, "a store's node did not shut down cleanly");
    }
}

async fn in_thread(
    work: impl FnOnce() -> io::Result<()> + Send + 'static,
) -> Result<(), KeepError> {
    let done = spawn_blocking(work).await;
    Ok(done.map_err(|error| io::Error::other(error.to_string()))??)
}

/// Reads the genesis record of the store in the directory `path`, if it contains one that matches
/// its name.
fn founding_at(path: &Path) -> Option<Founding> {
    let bytes = fs::read(path.join(FOUNDING_FILE)).ok()?;
    let founding: Founding = postcard::from_bytes(&bytes).ok()?;
    let name = path.file_stem()?.to_str()?;
    (founding.store().to_string() == name).then_some(founding)
}

/// Creates a store's directory, or restores the retired one.
fn prepare(store_dir: &Path, retired_dir: &Path, founding: &Founding) -> io::Result<()> {
    if !store_dir.try_exists()? && retired_dir.try_exists()? {
        return rename(retired_dir, store_dir);
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(store_dir)?;
    let file = store_dir.join(FOUNDING_FILE);
    if founding_at(store_dir).is_none() {
        damage::preserve(&file)?;
        // Write atomically and durably, so that the file is complete if it exists.
        files::replace(&file, |_| postcard::to_vec(founding).map_err(io::Error::other))?;
        files::sync_parent_dir(store_dir)?;
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    files::sync_parent_dir(to)
}

/// Deletes a store's directory. It is first renamed as retired, so that an interrupted deletion is
/// recognized at startup.
fn remove(store_dir: &Path, retired_dir: &Path) -> io::Result<()> {
    if store_dir.try_exists()? && !retired_dir.try_exists()? {
        rename(store_dir, retired_dir)?;
    }
    match fs::remove_dir_all(retired_dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => files::sync_parent_dir(retired_dir),
    }
}
