//! Mirroring on a node: holding stores for other owners, and having its own store held by mirrors.
//!
//! The state machine in [`quorate_mirror`] is the control plane (the "reception"). It decides
//! which owners may have a store mirrored, for how long, and which stores to evict. The modules
//! around it are:
//!
//! - [`host`]: persists its records and dispatches its events.
//! - [`reconciler`]: runs the mirrored stores. Each is an ordinary node with its own host and record
//!   log, and shares the node's listener (see [`shared_listener`](crate::net::shared_listener)).
//! - `quota`: enforces each store's disk quota.
//! - `owner`: reports the state of this node's own stores to the control plane.
//! - `listing`: members tell a mirror which blobs to keep. `blobs`: the mirror fetches and serves them.
//! - [`bucket`]: keeps the stores in an object store. `sharing`: the trust and the leases there.
//! - `backup`: copies all of it to a folder.
//!
//! ```text
//! DATA/reception/log.redb    leases, trusted owners, evictions, mirrors in use
//! DATA/reception/spare/      a second copy of that log
//! DATA/reception/tokens      issued tokens, and the owners whose tokens were revoked
//! DATA/mirrored/             the mirrored stores (see keeper)
//! ```

mod backup;
mod blobs;
pub mod bucket;
pub mod host;
mod listing;
mod owner;
mod quota;
pub mod reconciler;
mod sharing;
mod tokens;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_machine::{NodeId, WallTime};
use quorate_mirror::accounting::Terms;
use quorate_mirror::statement::{Signed, Statement, Token};
use quorate_mirror::tokens::Tokens;
use quorate_mirror::{AUDIT_EVERY_MS, Command, Config, Event, Mirror as Machine};
use quorate_store::hash::Hash;
use quorate_store::identity::verify;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::{Instrument, info_span};

use crate::disk::damage::{Finding, Repair};
use crate::disk::storage::{FILE_NAME, Probe, Storage, StorageError};
use crate::host::handle::{Handle, Stopped};
use crate::host::{HostError, Running, Settings, Setup, Starting};
use crate::net::shared_listener::Rooms;
use crate::net::streams::Streams;
use crate::net::tls::TlsError;
use crate::net::{Net, TokioNet};
use crate::node::Node;
use crate::node::stores::Stores;
use crate::task;
pub use backup::{Backup, BackupError};
pub use blobs::BlobStatus;
use bucket::{Bucket, BucketStatus, ObjectStore};

use host::{DelegateReceivers, MirrorCodec, MirrorDelegate, ROOM};
use owner::Owner;
use quota::MirrorDisk;
pub(crate) use reconciler::Maintenance;
use reconciler::{MaintenanceRequest, MirrorContext, MirrorReconciler, OpenStore, SurveyError};
use sharing::Sharing;
pub use tokens::TokenError;
use tokens::TokenList;

/// Name of the control plane's directory inside a node's data directory.
pub const DIR: &str = "reception";
/// Capacity of the queue of requests to describe or read mirrored stores.
const MAX_REQUESTS: usize = 256;

/// A handle to a node's mirroring component. Clones refer to the same component.
#[derive(Clone, Debug)]
pub struct Mirror {
    handle: Handle<MirrorDelegate>,
    happened: Arc<Notify>,
    node: Node,
    owner: Arc<Owner>,
    bucket: Option<Arc<Bucket>>,
    tokens: Arc<TokenList>,
    /// The control plane's log and its spare.
    pub(crate) probes: Vec<Probe>,
    maintenance: mpsc::Sender<MaintenanceRequest>,
    /// The path of [`backup::ORIGIN_FILE`], locked while a backup runs.
    backup_origin: Arc<tokio::sync::Mutex<PathBuf>>,
}

/// The running tasks of the mirroring component. Dropping this value stops them asynchronously;
/// [`stop`](Self::stop) waits for them.
#[derive(Debug)]
pub struct RunningMirror {
    running: Running<MirrorDelegate>,
    tasks: TaskTracker,
    stop: DropGuard,
}

/// Why a node's mirroring component failed to start.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    /// The control plane's storage cannot be used.
    #[error("{dir}: {error}")]
    Storage {
        /// The control plane's directory.
        dir: PathBuf,
        /// The underlying error.
        error: StorageError,
    },
    /// The mirrored stores on disk could not be scanned.
    #[error(transparent)]
    Survey(#[from] SurveyError),
    /// The node's key cannot be used for TLS.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The host failed.
    #[error(transparent)]
    Host(#[from] HostError),
}

/// The node on which the mirroring component runs.
#[derive(Debug)]
pub struct Host<'a> {
    /// A handle to the node.
    pub node: Node,
    /// The node's data directory.
    pub data: &'a Path,
    /// Unused: the keys are those of `node`.
    pub seed: [u8; 32],
    /// The endpoints that share the node's listener.
    pub rooms: Rooms<<TokioNet as Net>::Stream>,
}

impl Mirror {
    /// Starts the mirroring component. The node resumes using the mirrors that it used before. If
    /// `terms` is given, it also acts as a mirror for other owners.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn start(
        terms: Option<Terms>,
        host: Host<'_>,
    ) -> Starting<'_, (Mirror, RunningMirror), MirrorError> {
        Mirror::start_with_bucket(terms, None, host)
    }

    /// Like [`start`](Mirror::start), for a mirror that keeps its stores in `bucket`. Its disk then
    /// holds only a copy of their entries, and is refilled from the bucket if it is lost.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the disk has no records and the bucket cannot be read.
    pub fn start_with_bucket(
        terms: Option<Terms>,
        bucket: Option<Arc<dyn ObjectStore>>,
        host: Host<'_>,
    ) -> Starting<'_, (Mirror, RunningMirror), MirrorError> {
        Mirror::start_with_read_priority(terms, bucket, 0, host)
    }

    /// Like [`start_with_bucket`](Mirror::start_with_bucket), for a mirror on which reads raise a
    /// store's priority up to `read_priority`.
    #[doc(hidden)]
    pub fn start_with_read_priority(
        terms: Option<Terms>,
        bucket: Option<Arc<dyn ObjectStore>>,
        read_priority: u8,
        host: Host<'_>,
    ) -> Starting<'_, (Mirror, RunningMirror), MirrorError> {
        Box::pin(Mirror::begin(terms, bucket, read_priority, host))
    }

    async fn begin(
        terms: Option<Terms>,
        bucket: Option<Arc<dyn ObjectStore>>,
        read_priority: u8,
        host: Host<'_>,
    ) -> Result<(Mirror, RunningMirror), MirrorError> {
        let Host { node, data, rooms, .. } = host;
        let (identity, keys, dir) = (node.tls_identity(), node.shared_keys(), data.join(DIR));
        let (delegate, DelegateReceivers { wishes, questions, happened }) =
            MirrorDelegate::new(Arc::clone(identity.peer_keys()));
        let storage = open(&dir)?;
        let probes = storage.probes();
        let setup = Setup {
            machine: machine(&node, terms).with_read_priority(read_priority),
            delegate,
            net: TokioNet,
            rooms: rooms.clone(),
            codec: MirrorCodec,
            identity: identity.clone(),
            storage,
            journal: None,
            settings: Settings { room: terms.map(|_| ROOM.to_owned()), ..Settings::default() },
        };
        let running = crate::host::start(setup).instrument(info_span!("reception")).await?;
        let handle = running.handle();
        let tokens = open_tokens(&dir)?;
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let bucket =
            bucket.filter(|_| terms.is_some()).map(|objects| Bucket::new(objects, node.id()));
        let (sender, receiver) = mpsc::channel(MAX_REQUESTS);
        let (maintenance, repairs) = mpsc::channel(1);
        let streams = Streams::new(identity, rooms.clone());
        if let Some(terms) = terms {
            // Load the tokens before any owner is admitted. Admission starts only after the disk
            // scan.
            handle.command(Command::Tokens(tokens.get().await)).await.map_err(SurveyError::from)?;
            let dir = data.join(reconciler::DIR);
            let unusable = |error| SurveyError::Io { dir: dir.clone(), error };
            reconciler::check_bucket(&dir, bucket.as_deref()).await.map_err(unusable)?;
            if let Some(bucket) = &bucket {
                sharing::take_over(bucket, &handle, &tokens).await.map_err(unusable)?;
                let sharing = Sharing::new(Arc::clone(bucket), handle.clone());
                tasks.spawn(task::boxed(sharing.run(Arc::clone(&happened), stop.clone())));
            }
            let disk = MirrorDisk::new(terms.quota_bytes, dir.clone());
            let context = MirrorContext {
                rooms,
                streams: streams.clone(),
                keys,
                addresses: node.addresses(),
                dir,
                bucket: bucket.clone(),
            };
            let reconciler = MirrorReconciler::new(context, disk, handle.clone(), wishes);
            reconciler.survey().await?;
            let serving = reconciler.serve(stop.clone(), receiver, repairs);
            tasks.spawn(serving.instrument(info_span!("mirrored")));
        }
        let owner = Owner::new(node.clone(), handle.clone(), streams);
        let backup_origin = Arc::new(dir.join(backup::ORIGIN_FILE).into());
        let mirror = Mirror {
            handle,
            happened,
            node,
            owner,
            bucket,
            tokens,
            probes,
            maintenance,
            backup_origin,
        };
        tasks.spawn(task::boxed(mirror.clone().run(questions, sender, stop.clone())));
        Ok((mirror, RunningMirror { running, tasks, stop: stop.drop_guard() }))
    }

    async fn run(
        self,
        questions: mpsc::Receiver<Event>,
        keeper: mpsc::Sender<Event>,
        stop: CancellationToken,
    ) {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = self.owner.watch() => {}
            _ = self.owner.inherit_mirrors() => {}
            _ = self.dispatch(questions, keeper) => {}
            _ = self.follow_keys() => {}
        }
        // The stores' watchers end only when their last handle is dropped.
        self.owner.stores.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Passes the control plane's requests to the mirrored stores or to the owner's side.
    async fn dispatch(
        &self,
        mut questions: mpsc::Receiver<Event>,
        keeper: mpsc::Sender<Event>,
    ) -> Result<(), Stopped> {
        let mut audits = JoinSet::new();
        while let Some(question) = questions.recv().await {
            match question {
                Event::Describe { .. } | Event::Read { .. } => {
                    keeper.send(question).await.map_err(|_| Stopped)?;
                }
                own => self.owner.answer(own, &mut audits).await,
            }
        }
        Ok(())
    }

    async fn follow_keys(&self) -> Result<(), Stopped> {
        let mut rotations = self.node.shared_keys().subscribe();
        loop {
            self.handle.command(Command::Keys(self.node.identity())).await?;
            rotations.changed().await.map_err(|_| Stopped)?;
        }
    }

    /// Does `work` on a store that this node mirrors, and returns its node if it is open.
    pub(crate) async fn maintain(&self, store: Hash, work: Maintenance) -> Option<Node> {
        Some(self.maintain_open(store, work).await?.node.clone())
    }

    async fn maintain_open(&self, store: Hash, work: Maintenance) -> Option<Arc<OpenStore>> {
        let (sender, receiver) = oneshot::channel();
        self.maintenance.send((store, work, sender)).await.ok()?;
        receiver.await.ok()?
    }

    /// Lets mirrors keep this node's secondary stores too. [`Command::Select`] chooses which.
    pub fn include(&self, stores: Stores) {
        *self.owner.stores.lock().unwrap_or_else(PoisonError::into_inner) = Some(stores);
        self.owner.changed.notify_one();
    }

    /// Returns what each mirror last said about the blobs of each of this node's stores, by store
    /// and mirror.
    #[must_use]
    pub fn blobs(&self) -> BTreeMap<(Hash, NodeId), BlobStatus> {
        self.owner.blobs.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the state of this mirror's bucket, if it has one.
    #[must_use]
    pub fn bucket(&self) -> Option<BucketStatus> {
        self.bucket.as_ref().map(|bucket| bucket.status())
    }

    /// Runs `read` on the control plane's state machine, and returns the result once the state that
    /// it saw is durable. `read` must not block.
    ///
    /// # Errors
    ///
    /// Returns [`Stopped`] if the component has stopped.
    pub async fn look<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.handle.query(|machine, _| read(machine)).await
    }

    /// Waits until `read` returns `Some`, for at most `limit`. Returns `None` on timeout.
    ///
    /// # Errors
    ///
    /// Returns [`Stopped`] if the component has stopped.
    pub async fn until<T: Send + 'static>(
        &self,
        limit: Duration,
        read: impl Fn(&Machine) -> Option<T> + Clone + Send + 'static,
    ) -> Result<Option<T>, Stopped> {
        let until = Instant::now() + limit;
        loop {
            let mut rung = std::pin::pin!(self.happened.notified());
            rung.as_mut().enable();
            let found = self.look(read.clone()).await?;
            let left = until.saturating_duration_since(Instant::now());
            if found.is_some() || timeout(left, rung).await.is_err() {
                return Ok(found);
            }
        }
    }

    /// Sends an operator command to the control plane. It is applied and durable before any later
    /// query returns.
    ///
    /// # Errors
    ///
    /// Returns [`Stopped`] if the component has stopped.
    pub async fn command(&self, command: Command) -> Result<(), Stopped> {
        self.handle.command(command).await?;
        self.owner.changed.notify_one();
        self.happened.notify_waiters();
        Ok(())
    }

    /// Like [`token`](Self::token), but also records the token in the token list, so that it is
    /// valid even if earlier tokens of `owner` were revoked.
    ///
    /// # Errors
    ///
    /// Fails if the list is full or cannot be written.
    pub async fn give_token(
        &self,
        owner: NodeId,
        quota_bytes: Option<u64>,
        lifetime: Duration,
    ) -> Result<Option<Signed>, TokenError> {
        let Some(signed) = self.token(owner, quota_bytes, lifetime) else { return Ok(None) };
        let add_token = |tokens: &mut Tokens| tokens.give(signed.clone(), crate::host::wall());
        self.tokens.change(&self.handle, add_token).await?;
        self.happened.notify_waiters();
        Ok(Some(signed))
    }

    /// Revokes all tokens issued to `owner` so far. The owner's stores remain until their leases
    /// expire.
    ///
    /// # Errors
    ///
    /// Fails if too many owners have revoked tokens, or if the list cannot be written.
    pub async fn take_tokens_back(&self, owner: NodeId) -> Result<(), TokenError> {
        self.tokens.change(&self.handle, |tokens| tokens.take_back(owner)).await?;
        self.happened.notify_waiters();
        Ok(())
    }

    /// Returns the issued tokens that are still valid.
    pub async fn tokens(&self) -> Vec<Token> {
        self.tokens.get().await.iter(crate::host::wall()).cloned().collect()
    }

    /// Signs a mirror token that lets `owner` mirror a store here, valid for `lifetime` from now.
    /// Returns `None` if this node is not listening.
    #[must_use]
    pub fn token(
        &self,
        owner: NodeId,
        quota_bytes: Option<u64>,
        lifetime: Duration,
    ) -> Option<Signed> {
        let identity = self.node.identity();
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        let until = WallTime(crate::host::wall().0.saturating_add(lifetime_ms));
        let (mirror, address) = (identity.id(), self.node.address()?.to_owned());
        let token = Token { mirror, address, owner, quota_bytes, until };
        Some(Signed::sign(identity.newest(), Statement::Token(token)))
    }
}

impl RunningMirror {
    /// Waits until the component stops on its own, which happens only after an error. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped it.
    pub async fn stopped(&mut self) -> Result<(), HostError> {
        self.running.stopped().await
    }

    /// Gracefully stops the component and the nodes of all mirrored stores.
    ///
    /// # Errors
    ///
    /// Fails if the record log failed.
    pub async fn stop(self) -> Result<(), HostError> {
        let RunningMirror { running, tasks, stop } = self;
        drop(stop);
        tasks.close();
        tasks.wait().await;
        running.stop().await
    }
}

fn machine(node: &Node, terms: Option<Terms>) -> Machine {
    Machine::new(Config {
        identity: node.identity(),
        verify,
        terms,
        audit_every_ms: AUDIT_EVERY_MS,
    })
}

fn open_tokens(dir: &Path) -> Result<Arc<TokenList>, MirrorError> {
    let unread =
        |error| MirrorError::Storage { dir: dir.to_owned(), error: StorageError::Io(error) };
    TokenList::open(dir).map(Arc::new).map_err(unread)
}

fn open(dir: &Path) -> Result<Storage, MirrorError> {
    let failed = |error| MirrorError::Storage { dir: dir.to_owned(), error };
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| failed(StorageError::Io(error)))?;
    match Storage::open_with_spare(dir) {
        // The stores do not depend on it, and a mirror finds those that it holds on its disk.
        Err(error) if error.is_unusable() => {
            Storage::discard_with_spare(dir).map_err(failed)?;
            let remedy = "it has no intact copy, and starts empty: repeat any `quorate mirror use` \
                          and `quorate mirror trust` on this node";
            Finding::new(&dir.join(FILE_NAME), &error.problem(), Repair::Done, remedy).report();
            Storage::open_with_spare(dir).map_err(failed)
        }
        opened => opened.map_err(failed),
    }
}

/// Returns the address of `store` at the mirror that listens at `mirror`.
#[doc(hidden)]
#[must_use]
pub fn replica_address(mirror: &str, store: &quorate_store::hash::Hash) -> String {
    format!("{mirror}/{}", crate::node::mirrored::endpoint_of(store))
}
