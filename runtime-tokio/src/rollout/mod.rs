//! Rollouts on a node: the state machine of [`quorate_quorum`] on a host, and the tasks that
//! perform its I/O.
//!
//! The state machine decides which votes are valid, when they form a signature quorum, and which
//! node's turn it is, and it ensures that no action runs twice. The modules around it are:
//!
//! - [`settings`]: the file that defines the network, the maintainers and the action to run.
//! - [`host`]: persists the machine's records and dispatches its events.
//! - [`store`] and [`relay`]: the transports. The node's own store holds votes and reports, and
//!   Nostr relays deliver and accept them. `backlog` tracks whether the transports have delivered
//!   their backlog.
//! - [`keys`]: the maintainers' keys, and the keys that nodes use with Nostr relays.
//! - `executor`: fetches, runs and rolls back releases, using [`artifact`], `http` and [`command`].
//!
//! **A separate host.** The state machine is not part of [`quorate_node`]. It shares only the
//! key with the node, exchanges no peer messages, and receives votes from the store through the
//! same interface as from a Nostr relay. It therefore runs on its own instance of the generic host,
//! with a record log in its own directory. Production runs exactly the code that the simulated
//! fleet exercises, and corruption in one log does not affect the other. The cost is a second file,
//! and that votes are stored twice.
//!
//! ```text
//! DATA/rollout/log.redb       the state machine's durable records
//! DATA/rollout/spare/         a second copy of that log
//! DATA/rollout/artifacts/     fetched artifacts (see artifact)
//! DATA/rollout/previous/      the file that was installed before
//! DATA/rollout/certificates/  the certificate that authorized the last action
//! DATA/rollout/output/        the output of that action's command
//! ```

pub mod artifact;
mod attributes;
mod backlog;
pub mod command;
mod executor;
pub mod host;
pub mod keys;
mod publisher;
pub mod relay;
mod relays;
pub mod settings;
pub mod store;

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_quorum::nostr;
use quorate_quorum::report::Publication;
use quorate_quorum::signal::ProposalId;
use quorate_quorum::{Command, Config, Quorum};
use quorate_store::identity::{self, Identity};
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::{Instrument, info_span, warn};

use crate::disk::storage::{Corrupted, Probe, Storage, StorageError};
use crate::host::handle::{Handle, Stopped};
use crate::host::{HostError, Running, Settings as Limits, Setup, Starting};
use crate::net::TokioNet;
use crate::net::shared_listener::Rooms;
use crate::net::tls::TlsError;
use crate::node::Node;
use crate::task;

use artifact::{ArtifactError, Depot};
use backlog::{BacklogTracker, Transport};
use executor::Executor;
use host::{RolloutCodec, RolloutDelegate, RolloutEvent, RolloutReceivers};
use publisher::publish_to_store;
use relay::{Pool, RelayStatus};
use relays::{MAX_INCOMING, Relays, followed};
use settings::Settings;
use store::{CatchUp, StoreTransport};

/// Name of the rollout directory inside a node's data directory.
pub const DIR: &str = "rollout";

/// A handle to a node's rollout component. Clones refer to the same component.
#[derive(Clone, Debug)]
pub struct Rollout {
    handle: Handle<RolloutDelegate>,
    happenings: broadcast::Sender<RolloutEvent>,
    settings: Arc<Settings>,
    dir: PathBuf,
    /// The pool of Nostr relay connections, which its task owns.
    pool: Weak<Pool>,
    /// The record log and its spare.
    pub(crate) probes: Vec<Probe>,
}

/// The running tasks of the rollout component. Dropping this value stops them asynchronously;
/// [`stop`](Self::stop) waits for them.
#[derive(Debug)]
pub struct RunningRollout {
    running: Running<RolloutDelegate>,
    handle: Handle<RolloutDelegate>,
    tasks: TaskTracker,
    stopping: CancellationToken,
    stop: DropGuard,
}

/// Why a node's rollout component failed to start.
#[derive(Debug, thiserror::Error)]
pub enum RolloutError {
    /// The settings are for another node.
    #[error("the settings are for the node {wanted}, but this node is {found}")]
    OtherNode {
        /// The node named in the settings.
        wanted: NodeId,
        /// This node's ID.
        found: NodeId,
    },
    /// The settings have a list of nodes that does not include this one.
    #[error("this node, {0}, is not in any of the clusters listed in the settings")]
    NotListed(NodeId),
    /// A record is corrupt, so its contents are unknown.
    #[error(
        "{dir}: {report}; the record may have marked the start of an action, so no action can \
         run: move the directory away to start over, but note that earlier actions may then run \
         again"
    )]
    Damaged {
        /// The rollout directory.
        dir: PathBuf,
        /// The corrupt record.
        report: Corrupted,
    },
    /// The record log cannot be used.
    #[error("{dir}: {error}")]
    Storage {
        /// The rollout directory.
        dir: PathBuf,
        /// The underlying error.
        error: StorageError,
    },
    /// The directories for artifacts cannot be created.
    #[error(transparent)]
    Artifact(#[from] ArtifactError),
    /// The key that identifies this node to Nostr relays cannot be read.
    #[error(transparent)]
    Key(#[from] settings::SettingsError),
    /// The settings for the Nostr relays are invalid.
    #[error(transparent)]
    Relays(#[from] relay::SettingsError),
    /// The node's key cannot be used for TLS.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The host failed.
    #[error(transparent)]
    Host(#[from] HostError),
}

impl From<Stopped> for RolloutError {
    fn from(_: Stopped) -> RolloutError {
        RolloutError::Host(HostError::Panicked("the host stopped during startup".to_owned()))
    }
}

/// The node on which the rollout component runs.
#[derive(Debug)]
pub struct Host<'a> {
    /// A handle to the node.
    pub node: Node,
    /// The node's data directory.
    pub data: &'a Path,
    /// The node's secret key seed.
    pub seed: [u8; 32],
    /// Whether the directory may be an old copy that is missing records of actions that have run.
    /// If so, rollouts are paused until the operator resumes them.
    pub old_copy: bool,
}

impl Rollout {
    /// Starts the rollout component, which restores its state and continues from there.
    ///
    /// # Errors
    ///
    /// Fails if the settings do not apply to this node, or on a disk error.
    pub fn start(
        settings: Settings,
        host: Host<'_>,
    ) -> Starting<'_, (Rollout, RunningRollout), RolloutError> {
        Box::pin(Rollout::begin(settings, host))
    }

    async fn begin(
        settings: Settings,
        host: Host<'_>,
    ) -> Result<(Rollout, RunningRollout), RolloutError> {
        let Host { node, data, seed, old_copy } = host;
        let (me, settings, dir) = (node.id(), Arc::new(settings), data.join(DIR));
        settings.fit(me)?;
        let key = match &settings.key {
            Some(file) => file.read()?,
            // An external signer reveals no seed.
            None if seed == [0; 32] => {
                keys::of_node(&node.identity().derive("quorate 2026 relay key", &[]))
            }
            None => keys::of_node(&seed),
        };
        let storage = open(&dir)?;
        let probes = storage.probes();
        let depot = &settings.artifact;
        let depot = Depot::open(&dir, depot.place.clone(), depot.max_bytes)?;
        let (delegate, ends) = RolloutDelegate::new();
        let setup = Setup {
            machine: Quorum::new(config(&settings, node.identity())),
            delegate,
            net: TokioNet,
            rooms: Rooms::default(),
            codec: RolloutCodec,
            identity: node.tls_identity(),
            storage,
            journal: None,
            settings: Limits::default(),
        };
        let running = crate::host::start(setup).instrument(info_span!("rollout")).await?;
        let handle = running.handle();
        if old_copy {
            warn!(
                "the data directory is an old copy and may be missing records of actions that ran \
                 here: rollouts are paused until `quorate rollout resume`"
            );
            handle.command(Command::Hold).await?;
        }
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let RolloutReceivers { jobs, reports, happenings, ask_again } = ends;
        let executor = Executor {
            me,
            settings: Arc::clone(&settings),
            depot,
            dir: dir.clone(),
            handle: handle.clone(),
            stop: stop.clone(),
        };
        let carriers =
            TransportSetup { node, key, settings: &settings, handle: &handle, stop: &stop };
        let pool = carriers.start(&tasks, reports, ask_again).await?;
        tasks.spawn(task::boxed(executor.serve(jobs)));
        let rollout = Rollout { handle: handle.clone(), happenings, settings, dir, pool, probes };
        let stopping = stop.clone();
        Ok((rollout, RunningRollout { running, handle, tasks, stopping, stop: stop.drop_guard() }))
    }

    /// Returns the rollout settings.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the path of the file with the output of a proposal's command. Only the most recent
    /// output is retained.
    #[must_use]
    pub fn output_of(&self, id: ProposalId) -> PathBuf {
        executor::output_of(&self.dir, id)
    }

    /// Runs `read` on the state machine, and returns the result once the state that it saw is
    /// durable. `read` must not block.
    ///
    /// # Errors
    ///
    /// Returns [`Stopped`] if the component has stopped.
    pub async fn look<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Quorum) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.handle.query(|machine, _| read(machine)).await
    }

    /// Sends an operator command to the state machine, such as pausing, resuming, or marking a node
    /// as away.
    ///
    /// # Errors
    ///
    /// Returns [`Stopped`] if the component has stopped.
    pub async fn command(&self, command: Command) -> Result<(), Stopped> {
        self.handle.command(command).await
    }

    /// Returns the status of each Nostr relay, in the order of the settings.
    #[must_use]
    pub fn relays(&self) -> Vec<RelayStatus> {
        self.pool.upgrade().map_or(Vec::new(), |pool| pool.status())
    }

    /// Subscribes to rollout events from now on.
    #[must_use]
    pub fn follow(&self) -> broadcast::Receiver<RolloutEvent> {
        self.happenings.subscribe()
    }
}

/// The parameters for starting the transports.
struct TransportSetup<'a> {
    node: Node,
    key: nostr::SecretKey,
    settings: &'a Settings,
    handle: &'a Handle<RolloutDelegate>,
    stop: &'a CancellationToken,
}

impl TransportSetup<'_> {
    /// Starts all configured transports. Returns the pool of Nostr relays, if any are configured.
    async fn start(
        self,
        tasks: &TaskTracker,
        reports: watch::Receiver<Option<Publication>>,
        ask_again: watch::Receiver<u64>,
    ) -> Result<Weak<Pool>, RolloutError> {
        let TransportSetup { node, key, settings, handle, stop } = self;
        let mut weak = Weak::new();
        let by =
            [(settings.store, Transport::Store), (!settings.relays.is_empty(), Transport::Relays)];
        let by = by.into_iter().filter_map(|(carries, by)| carries.then_some(by));
        let backlog = BacklogTracker::of(handle.clone(), by);
        if !settings.relays.is_empty() {
            let (sender, incoming) = mpsc::channel(MAX_INCOMING);
            let follow = followed(handle).await?;
            let pool = pool_settings(settings, follow, key.clone());
            let pool = Arc::new(Pool::start(pool, sender)?);
            weak = Arc::downgrade(&pool);
            let relays = Relays {
                pool,
                incoming,
                key: key.clone(),
                reports: reports.clone(),
                ask_again: ask_again.clone(),
                handle: handle.clone(),
                backlog: backlog.clone(),
                stop: stop.clone(),
            };
            tasks.spawn(task::boxed(relays.serve()));
        }
        if settings.store {
            tasks.spawn(task::boxed(publish_to_store(node.clone(), key, reports, stop.clone())));
            let store = StoreTransport {
                node,
                network: settings.network.clone(),
                handle: handle.clone(),
                backlog,
                catch_up: CatchUp::begin(),
                check_every: settings.check_every,
                ask_again,
                stop: stop.clone(),
            };
            tasks.spawn(task::boxed(store.serve()));
        }
        Ok(weak)
    }
}

impl RunningRollout {
    /// Waits until the component stops on its own, which happens only after an error. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped it.
    pub async fn stopped(&mut self) -> Result<(), HostError> {
        self.running.stopped().await
    }

    /// Signals that shutdown has begun: no new action starts, and a running action that fails from
    /// now on counts as interrupted. Call this as soon as the process receives a stop signal, since
    /// the action's process may receive it too.
    pub fn is_to_stop(&self) {
        self.stopping.cancel();
    }

    /// Shuts the component down gracefully. A running action gets a grace period and is then
    /// terminated. Its outcome is durable when this returns.
    ///
    /// # Errors
    ///
    /// Fails if the record log failed.
    pub async fn stop(self) -> Result<(), HostError> {
        let RunningRollout { running, handle, tasks, stop, .. } = self;
        drop(stop);
        tasks.close();
        tasks.wait().await;
        // Ensure that the tasks' last commands are processed before the host stops taking input.
        let _ = handle.query(|_, _| ()).await;
        running.stop().await
    }
}

impl Settings {
    /// Checks that these settings apply to the node `me`.
    ///
    /// # Errors
    ///
    /// Fails if they name another node, or have a list of nodes that does not include this one.
    pub fn fit(&self, me: NodeId) -> Result<(), RolloutError> {
        if let Some(wanted) = self.node.filter(|wanted| *wanted != me) {
            return Err(RolloutError::OtherNode { wanted, found: me });
        }
        if !self.nodes.is_empty() && !self.nodes.contains_key(&me) {
            return Err(RolloutError::NotListed(me));
        }
        Ok(())
    }
}

fn pool_settings(
    settings: &Settings,
    follow: Vec<nostr::PublicKey>,
    key: nostr::SecretKey,
) -> relay::Settings {
    relay::Settings {
        relays: settings.relays.clone(),
        follow,
        key: Some(key),
        check_every: settings.check_every,
        reports_for_s: settings.lifetime.as_secs(),
    }
}

fn config(settings: &Settings, identity: Identity) -> Config {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    Config {
        identity,
        network: settings.network.clone(),
        maintainers: settings.maintainers.clone(),
        nodes: settings.nodes.clone(),
        policy: settings.policy.clone(),
        installed: settings.installed.clone(),
        lifetime_s: settings.lifetime.as_secs(),
        frozen_after_s: settings.frozen_after.as_secs(),
        timeout_us: micros(settings.action.timeout),
        verify: identity::verify,
        verify_maintainer: nostr::verify,
    }
}

/// Opens the record log. Fails if neither it nor its spare is intact, since a lost record may have marked the start of an
/// action.
fn open(dir: &Path) -> Result<Storage, RolloutError> {
    let failed = |error| RolloutError::Storage { dir: dir.to_owned(), error };
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| failed(StorageError::Io(error)))?;
    let storage = Storage::open_with_spare(dir).map_err(|error| match error {
        StorageError::Corrupted(report) => RolloutError::Damaged { dir: dir.to_owned(), report },
        other => failed(other),
    })?;
    // A log that was deleted with its spare opens as a new one.
    if storage.next_position() == 0 && executor::has_begun_an_action(dir) {
        let lost = "the log and its spare are lost, so no action can run: move the directory away to \
                    start over, but note that earlier actions may then run again";
        return Err(failed(StorageError::Io(std::io::Error::other(lost))));
    }
    Ok(storage)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::open;

    #[test]
    fn an_empty_log_is_refused_once_an_action_has_run() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        drop(open(dir.path()).unwrap());
        fs::create_dir(dir.path().join("certificates")).unwrap();
        fs::remove_file(dir.path().join("log.redb")).unwrap();
        fs::remove_dir_all(dir.path().join("spare")).unwrap();
        // The first attempt creates a log, which the second must not trust.
        for _ in 0..2 {
            assert!(open(dir.path()).unwrap_err().to_string().contains("are lost"));
        }
    }
}
