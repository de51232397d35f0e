//! Mirroring on a node: holding stores for other owners, and having its own store held by mirrors.
//!
//! The state machine in [`quorate_core::mirror`] is the control plane (the "reception"). It decides
//! which owners may have a store mirrored, for how long, and which stores to evict. The modules
//! around it are:
//!
//! - [`host`]: persists its records and dispatches its events.
//! - [`keeper`]: runs the mirrored stores. Each is an ordinary node with its own host and record
//!   log, and shares the node's listener (see [`rooms`](crate::net::rooms)).
//! - `wall`: enforces each store's disk quota.
//! - `own`: reports the state of this node's own store to the control plane.
//!
//! ```text
//! DATA/reception/log.redb    leases, trusted owners, evictions, mirrors in use
//! DATA/reception/tokens      issued tokens, and the owners whose tokens were revoked
//! DATA/mirrored/             the mirrored stores (see keeper)
//! ```

pub mod host;
pub mod keeper;
mod own;
mod tokens;
mod wall;

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::mirror::books::Terms;
use quorate_core::mirror::statement::{Signed, Statement, Token};
use quorate_core::mirror::tokens::Tokens;
use quorate_core::mirror::{AUDIT_EVERY_MS, Command, Config, Event, Mirror as Machine};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::{Instrument, info_span};

use crate::disk::storage::{Storage, StorageError};
use crate::host::handle::{Handle, Stopped};
use crate::host::{HostError, Running, Settings, Setup, Starting};
use crate::net::rooms::Rooms;
use crate::net::tls::{Identity as TlsIdentity, TlsError};
use crate::net::{Net, TokioNet};
use crate::node::Node;
use crate::node::address::Addresses;

use host::{EdgeReceivers, MirrorCodec, MirrorEdge, ROOM};
use keeper::{MirrorContext, MirrorReconciler, SurveyError};
use own::UsedMirrors;
pub use tokens::TokenError;
use tokens::TokenList;
use wall::MirrorDisk;

/// Name of the control plane's directory inside a node's data directory.
pub const DIR: &str = "reception";
/// Capacity of the queue of requests to describe or read mirrored stores.
const MAX_REQUESTS: usize = 256;

/// A handle to a node's mirroring component. Clones refer to the same component.
#[derive(Clone, Debug)]
pub struct Mirror {
    handle: Handle<MirrorEdge>,
    happened: Arc<Notify>,
    seed: [u8; 32],
    addresses: Arc<Addresses>,
    tokens: Arc<TokenList>,
}

/// The running tasks of the mirroring component. Dropping this value stops them asynchronously;
/// [`stop`](Self::stop) waits for them.
#[derive(Debug)]
pub struct RunningMirror {
    running: Running<MirrorEdge>,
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
    /// The node's secret key seed.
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
        Box::pin(Mirror::begin(terms, host))
    }

    async fn begin(
        terms: Option<Terms>,
        host: Host<'_>,
    ) -> Result<(Mirror, RunningMirror), MirrorError> {
        let Host { node, data, seed, rooms } = host;
        let (edge, EdgeReceivers { wishes, mut questions, happened }) = MirrorEdge::new();
        let config = Config {
            identity: Identity::from_seed(seed),
            verify,
            terms,
            audit_every_ms: AUDIT_EVERY_MS,
        };
        let setup = Setup {
            machine: Machine::new(config),
            edge,
            net: TokioNet,
            rooms: rooms.clone(),
            codec: MirrorCodec,
            identity: TlsIdentity::from_seed(&seed)?,
            storage: open(&data.join(DIR))?,
            journal: None,
            settings: Settings { room: terms.map(|_| ROOM.to_owned()), ..Settings::default() },
        };
        let running = crate::host::start(setup).instrument(info_span!("reception")).await?;
        let handle = running.handle();
        let dir = data.join(DIR);
        let unread =
            |error| MirrorError::Storage { dir: dir.clone(), error: StorageError::Io(error) };
        let list = Arc::new(TokenList::open(&dir).map_err(unread)?);
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let addresses = node.addresses();
        let (sender, receiver) = mpsc::channel(MAX_REQUESTS);
        if let Some(terms) = terms {
            // Load the tokens before any owner is admitted. Admission starts only after the disk
            // scan.
            handle.command(Command::Tokens(list.get().await)).await.map_err(SurveyError::from)?;
            let dir = data.join(keeper::DIR);
            let disk = MirrorDisk::new(terms.quota_bytes, dir.clone());
            let context = MirrorContext { rooms, seed, addresses: Arc::clone(&addresses), dir };
            let reconciler = MirrorReconciler::new(context, disk, handle.clone(), wishes);
            reconciler.survey().await?;
            tasks
                .spawn(reconciler.serve(stop.clone(), receiver).instrument(info_span!("mirrored")));
        }
        let (wanted, books, until) = (UsedMirrors::default(), handle.clone(), stop.clone());
        tasks.spawn(own::watch(node.clone(), wanted.clone(), books.clone(), stop.clone()));
        tasks.spawn(async move {
            let answer = async {
                while let Some(question) = questions.recv().await {
                    let done = match question {
                        Event::Describe { .. } | Event::Read { .. } => {
                            sender.send(question).await.map_err(|_| Stopped)
                        }
                        own => own::answer(&node, &wanted, &books, own).await,
                    };
                    if done.is_err() {
                        return;
                    }
                }
            };
            until.run_until_cancelled(answer).await;
        });
        let mirror = Mirror { handle, happened, seed, addresses, tokens: list };
        Ok((mirror, RunningMirror { running, tasks, stop: stop.drop_guard() }))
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
        self.handle.command(command).await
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
        Ok(Some(signed))
    }

    /// Revokes all tokens issued to `owner` so far. The owner's stores remain until their leases
    /// expire.
    ///
    /// # Errors
    ///
    /// Fails if too many owners have revoked tokens, or if the list cannot be written.
    pub async fn take_tokens_back(&self, owner: NodeId) -> Result<(), TokenError> {
        self.tokens.change(&self.handle, |tokens| tokens.take_back(owner)).await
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
        let identity = Identity::from_seed(self.seed);
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        let until = WallTime(crate::host::wall().0.saturating_add(lifetime_ms));
        let (mirror, address) = (identity.id(), self.addresses.now()?.to_owned());
        let token = Token { mirror, address, owner, quota_bytes, until };
        Some(Signed::sign(&identity, Statement::Token(token)))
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

fn open(dir: &Path) -> Result<Storage, MirrorError> {
    let failed = |error| MirrorError::Storage { dir: dir.to_owned(), error };
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| failed(StorageError::Io(error)))?;
    Storage::open(dir).map_err(failed)
}
