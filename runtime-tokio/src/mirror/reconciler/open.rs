//! Opens a mirrored store: on demand, and from the bucket if its log is not on this disk.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_node::{Command, Node as Machine};
use quorate_store::hash::Hash;
use quorate_store::membership::State;
use quorate_store::store::Founding;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, error, warn};

use super::{
    FailedStore, KeepError, MirrorContext, MirrorReconciler, OpenParams, OpenStore, ServedStore,
};
use crate::disk::damage::{Finding, Repair};
use crate::disk::open_files;
use crate::disk::storage::FILE_NAME;
use crate::mirror::blobs::{MirroredBlobs, has_inventory, restore_inventory};
use crate::mirror::bucket::Bucket;
use crate::mirror::listing::{self, Request};
use crate::mirror::quota::has_log;
use crate::net::TokioNet;
use crate::net::link::Connected;
use crate::net::streams::Stream;
use crate::node::content::blob_store::{BlobStore, parse_hash};
use crate::node::data_dir::rebuild::FETCHING;
use crate::node::mirrored::{MirroredStoreSetup, endpoint_of};
use crate::node::{Node, NodeError};
use crate::task;

/// Initial delay before retrying a store that failed to open. It doubles with each failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of times that the retry delay doubles.
const MAX_DOUBLINGS: u32 = 6;
/// Minimum interval between two uploads of a store's new entries.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between checks that the bucket still has an open store's log.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

impl MirrorReconciler {
    /// Opens a store if it is dormant, or its opening is still pending.
    pub(super) async fn wake(&mut self, store: &Hash) {
        if let Some(desired) = self.wishes.take(store) {
            self.apply(*store, desired).await;
        }
        if !self.dormant.contains_key(store) {
            return;
        }
        if open_files::are_scarce() {
            return warn!(%store, "cannot open a store: this process is close to its limit on open files");
        }
        if let Some(plan) = self.dormant.remove(store) {
            self.open(plan, 0).await;
        }
    }

    /// Handles a connection to an endpoint that is not open, which may be a dormant store's.
    pub(super) async fn on_connection(&mut self, mut connected: Connected<TcpStream>) {
        let endpoint = std::mem::replace(&mut connected.addr, connected.at.clone());
        let Some(first) = parse_hash(&format!("{endpoint:0<64}")) else { return };
        let next = self.dormant.range(first..).next().map(|(store, _)| *store);
        if let Some(store) = next.filter(|store| endpoint_of(store) == endpoint) {
            self.wake(&store).await;
        }
        let endpoints = self.context.rooms.doors.clone();
        task::spawn(async move { endpoints.enter_only(&endpoint, connected).await });
    }

    /// Answers a request about a store's blobs in `answers`, if the peer is a member of that store.
    pub(super) async fn on_blob_request(
        &mut self,
        (peer, store, request, stream): (NodeId, Hash, Request, Stream),
        answers: &mut JoinSet<()>,
    ) {
        self.wake(&store).await;
        let Some(served) = self.served.get(&store) else { return };
        let (node, blobs) = (served.node.clone(), Arc::clone(&served.open.blobs));
        answers.spawn(task::boxed(async move {
            let is_member =
                move |it: &Machine| it.store().is_some_and(|it| it.membership().is_active(&peer));
            if node.query(is_member).await.unwrap_or(false) {
                let _ = timeout(listing::TIMEOUT, listing::answer(&blobs, request, stream)).await;
            }
        }));
    }

    /// Opens a store, and schedules a retry if that fails. A corrupt log is quarantined and
    /// rebuilt, since the store's members can supply the data again.
    pub(super) async fn open(&mut self, plan: OpenParams, tries: u32) {
        let store = plan.founding.store();
        let dir = self.store_dir(&store);
        // With a bucket, a missing log is downloaded.
        if self.context.bucket.is_none() && !has_log(&dir) && has_inventory(&dir) {
            Finding::new(&dir.join(FILE_NAME), "it was deleted", Repair::Pending, FETCHING)
                .report();
            if let Err(error) = self.replace_log(&plan).await {
                warn!(%store, %error, "cannot mark a store's log as incomplete");
            }
        }
        let mut started = self.start_node(plan.clone()).await;
        if let Err(error) = &started
            && error.is_damage()
        {
            let file = dir.join(FILE_NAME);
            Finding::new(&file, &error.to_string(), Repair::Pending, FETCHING).report();
            started = match self.replace_log(&plan).await {
                Ok(()) => self.start_node(plan.clone()).await,
                failed => failed,
            };
        }
        if let Err(error) = started {
            let pause = RETRY_DELAY * (1 << tries.min(MAX_DOUBLINGS));
            error!(%store, %error, ?pause, "cannot open a store; will retry");
            let (tries, again) = (tries + 1, Instant::now() + pause);
            self.closed.insert(store, FailedStore { plan, tries, again });
        }
    }

    /// Starts the node of a store.
    async fn start_node(&mut self, plan: OpenParams) -> Result<(), KeepError> {
        let (founding, wall) = (plan.founding, Arc::clone(&plan.wall));
        let store = founding.store();
        self.restore(&store).await?;
        let (store_dir, quota) = (self.store_dir(&store), Arc::clone(&wall));
        let open = move || (quota.open(&store_dir), BlobStore::open(&store_dir));
        let (storage, blob_store) = spawn_blocking(open).await.map_err(io::Error::other)?;
        let (storage, blob_store) = (storage?, blob_store?);
        let (loose, blob_store) = (storage.compactable_flag(), Arc::new(blob_store));
        let MirrorContext { rooms, keys, addresses: listener, bucket, .. } = self.context.clone();
        let setup = MirroredStoreSetup {
            net: TokioNet,
            rooms,
            keys,
            blob_store: Arc::clone(&blob_store),
            storage,
            listener,
            founding,
        };
        let (node, running) = Node::start_mirrored(setup).await?;
        let blobs = MirroredBlobs::open(
            (store, self.store_dir(&store)),
            node.clone(),
            blob_store,
            bucket.clone(),
        )
        .await;
        let is_uploading = Arc::<AtomicBool>::default();
        let mut tasks = vec![
            task::spawn(Arc::clone(&blobs).serve_reads()),
            task::spawn(Arc::clone(&blobs).reconcile(self.accounting.clone())),
        ];
        let uploads =
            bucket.map(|it| upload(it, node.clone(), founding, Arc::clone(&is_uploading)));
        tasks.extend(uploads.map(tokio::spawn));
        let _tasks = tasks.into_iter().map(AbortOnDropHandle::new).collect();
        wall.refresh(&self.store_dir(&store));
        let room = wall.room_bytes();
        node.set_full(room).await?;
        self.update_owners(store, &node).await?;
        node.connect_to(plan.contacts.clone()).await?;
        let (reported_bytes, activity, busy_at) = (0, None, Instant::now());
        let served = ServedStore {
            plan,
            open: Arc::new(OpenStore { node: node.clone(), blobs }),
            node,
            running,
            room,
            loose,
            reported_bytes,
            activity,
            reads: 0,
            busy_at,
            is_uploading,
            _tasks,
        };
        self.served.insert(store, served);
        Ok(())
    }

    /// Passes a store's lease holders to its node, and reports the removed ones and the remaining
    /// members to the accounting.
    pub(super) async fn update_owners(&self, store: Hash, node: &Node) -> Result<(), NodeError> {
        let read = self.accounting.query(move |mirror, _| {
            let mirrored = mirror.accounting().and_then(|accounting| accounting.get(&store));
            let all = mirrored.into_iter().flat_map(|it| it.leases.keys().copied());
            (mirror.admitted_owners(&store), all.collect::<Vec<NodeId>>())
        });
        let (admitted, all) = read.await?;
        node.command(Command::Owners(admitted)).await?;
        let report = move |it: &Machine| {
            let owners = all.into_iter().filter(|owner| it.excludes(owner)).collect();
            let members = it.store().into_iter().flat_map(|store| store.membership().iter());
            let active = members.filter(|(_, member)| member.state == State::Active);
            let members = active.map(|(node, _)| *node).collect();
            quorate_mirror::Command::Excluded { store, owners, members }
        };
        Ok(self.accounting.command(node.query(report).await?).await?)
    }

    /// Restores a store's log and inventory from the bucket, if there is one and the log is missing.
    async fn restore(&self, store: &Hash) -> io::Result<()> {
        let dir = self.store_dir(store);
        let Some(bucket) = self.context.bucket.as_ref().filter(|_| !has_log(&dir)) else {
            return Ok(());
        };
        // The inventory goes first, because the log marks the restore as complete.
        let mut items = Vec::new();
        for mirror in bucket.mirrors(store).await? {
            items.extend(bucket.inventory(store, &mirror).await?.unwrap_or_default());
        }
        if !items.is_empty() {
            restore_inventory(&dir, &items)?;
        }
        bucket.restore(store, &dir).await
    }
}

/// Uploads the log of `node` whenever it changes.
async fn upload(
    bucket: Arc<Bucket>,
    node: Node,
    founding: Founding,
    is_uploading: Arc<AtomicBool>,
) {
    let (mut changes, mut head) = (node.changes(), None);
    let mut recheck_at = Instant::now() + RECHECK_INTERVAL;
    loop {
        let behind = bucket.fall_behind();
        is_uploading.store(true, Ordering::Relaxed);
        sleep(UPLOAD_INTERVAL).await;
        changes.mark_unchanged();
        while let Err(error) = bucket.upload_log(&node, founding, &mut head).await {
            debug!(store = %founding.store(), %error, "cannot upload a store's entries; will retry");
            sleep(UPLOAD_INTERVAL).await;
        }
        if !changes.has_changed().unwrap_or(false) {
            drop(behind);
            is_uploading.store(false, Ordering::Relaxed);
        }
        let changed = timeout_at(recheck_at, changes.changed()).await;
        if changed.is_ok_and(|it| it.is_err()) {
            return;
        }
        if recheck_at <= Instant::now() {
            (head, recheck_at) = (None, Instant::now() + RECHECK_INTERVAL);
        }
    }
}
