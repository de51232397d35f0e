//! A node's subsystems, and the order in which they start and stop.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_app_host::events::Events;
use quorate_app_host::guard::OWN;
use quorate_app_host::instances::Instances;
use quorate_app_host::logs::Logs;
use quorate_app_host::secrets::{Needs, Secrets};
use quorate_app_host::services::{RunningServices, Services};
use quorate_app_host::{Host, RunningApps};
use quorate_control::backup_state::Backups;
use quorate_control::failures::{data_dir_failure, store_failure};
use quorate_control::handles::{EtcdStats, NodeHandles, Provers};
use quorate_control::joining::{self, Joining};
use quorate_control::owner::Owner;
use quorate_control::protocol::{Code, Failure};
use quorate_control::scrub::{self, Scrubber};
use quorate_control::server::Server;
use quorate_control::{address, audit, backup};
use quorate_http::Door;
use quorate_runtime_tokio::mirror::bucket::ObjectStore;
use quorate_runtime_tokio::mirror::{self, Mirror, RunningMirror};
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::node::data_dir::{DataDir, distrust_log, outdate_copies};
use quorate_runtime_tokio::node::recorder::RecorderSettings;
use quorate_runtime_tokio::node::stores::{self, RunningStores, Stores};
use quorate_runtime_tokio::node::{Options, Progress, RunningNode};
use quorate_runtime_tokio::rollout::{self, Rollout, RunningRollout};
use quorate_runtime_tokio::{Node, task};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::failures::{
    at, host_failure, mirror_failure, restart_if_it_repairs, rollout_failure, scrubber_failure,
    stores_failure,
};
use super::stopping::{StopSignals, hand_over, stop_apps, wait_for_shutdown};
use crate::cli::discovery::Discovery;
use crate::cli::secondary::serve_secondary_stores;
use crate::cli::settings::Settings;
use crate::cli::{deletion, restart, service};

/// Interval between progress reports while the record log is read.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which to poll whether reading the record log has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The inputs needed to start a node.
pub(super) struct StartConfig<'a> {
    pub(super) opened: DataDir,
    pub(super) options: Options,
    pub(super) recorder: Option<RecorderSettings>,
    pub(super) settings: Option<rollout::settings::Settings>,
    pub(super) bucket: Option<Arc<dyn ObjectStore>>,
    pub(super) set: &'a Settings,
}

/// A running node with all of its subsystems.
pub(super) struct Daemon {
    pub(super) node: Node,
    running: RunningNode,
    rollout: Option<(Rollout, RunningRollout)>,
    mirror: Mirror,
    mirroring: RunningMirror,
    stores: Stores,
    storing: RunningStores,
    apps: Option<RunningApps>,
    logs: Logs,
    instances: Instances,
    /// Shares the secrets with the other nodes.
    _secrets: AbortOnDropHandle<()>,
    services: Services,
    serving: RunningServices,
    events: Events,
    backups: Backups,
    scrubber: Scrubber,
    pub(super) joining: Joining,
    pub(super) owner: Owner,
    provers: Provers,
    etcd: Arc<EtcdStats>,
    /// The client of a registry in etcd.
    _registry: Option<AbortOnDropHandle<()>>,
    /// Keeps the reserve stocked.
    _reserve: Option<AbortOnDropHandle<()>>,
}

impl StartConfig<'_> {
    /// Starts the node and its subsystems. Once the record log has been read, aborts `leaving`, so
    /// that a stop signal causes a graceful shutdown rather than an immediate exit.
    pub(super) async fn start(
        self,
        data: &Path,
        progress: Progress,
        leaving: &JoinHandle<()>,
        url: oneshot::Receiver<String>,
    ) -> Result<Daemon, Failure> {
        let StartConfig { opened, options, recorder, settings, bucket, set } = self;
        let (seed, old_copy) = (opened.seed, opened.old_journal.is_copy());
        let rooms = options.rooms.clone();
        let telling = background(report_startup_progress(progress.clone()));
        let started = Node::start_recording(opened, options, progress, recorder).await;
        drop(telling);
        let (node, running) = started.map_err(|error| store_failure(data, error))?;
        leaving.abort();
        let registry = configure(&node, data, set).await?;
        let rollout = match settings {
            Some(settings) => {
                let host = rollout::Host { node: node.clone(), data, seed, old_copy };
                let started = Rollout::start(settings, host).await;
                Some(started.map_err(|error| rollout_failure(&error))?)
            }
            None => None,
        };
        let host = stores::Host { node: node.clone(), data, rooms: rooms.clone() };
        let started = Stores::start(host).await;
        let (stores, storing) = started.map_err(|error| stores_failure(&error))?;
        let host = mirror::Host { node: node.clone(), data, seed, rooms: rooms.clone() };
        let priority = set.mirror_read_priority;
        let started = Mirror::start_with_read_priority(set.mirror, bucket, priority, host).await;
        let (mirror, mirroring) = started.map_err(|error| mirror_failure(&error))?;
        mirror.include(stores.clone());
        let reserve = node.keep_reserve(data).await;
        let noted = address::write(data, node.address());
        noted.map_err(|error| at(data, Code::Storage, &error))?;
        if node.was_suspect() {
            distrust_log(data).map_err(|error| data_dir_failure(&error))?;
        }
        let streams = Streams::new(node.tls_identity(), rooms.clone());
        let events = Events::start(node.clone(), streams.clone());
        let backups = Backups::open(data, set.backup.clone(), streams.clone());
        let joining = joining::open(&node, data, set.join.clone(), streams.clone()).await?;
        let logs = Logs::start(node.clone(), streams.clone(), data);
        let host = || Host { node: node.clone(), data, seed, rooms, guard: OWN.into() };
        let apps = set.apps.then(|| host().start_with_url(async { url.await.ok() })).transpose();
        let apps = apps.map_err(|error| Failure::failed(error.to_string()))?;
        let (services, serving) = Services::start(node.clone(), data);
        let has_encrypted_backups = set.backup.as_ref().is_some_and(|it| it.passphrase.is_some());
        let needs_secrets =
            Needs::of(set.apps || has_encrypted_backups, set.discovery.ingress.is_some());
        let running_apps = apps.as_ref().map(RunningApps::handle);
        Ok(Daemon {
            instances: Instances::start(node.clone(), streams.clone(), running_apps),
            _secrets: background(Secrets::new(&node).share(needs_secrets)),
            owner: Owner::open(node.clone(), data),
            node,
            running,
            rollout,
            mirror,
            mirroring,
            stores,
            storing,
            apps,
            logs,
            services: services.with_streams(streams),
            serving,
            events,
            backups,
            scrubber: Scrubber::open(data, set.scrub),
            joining,
            provers: Provers::default(),
            etcd: Arc::default(),
            _registry: registry,
            _reserve: reserve,
        })
    }
}

/// Starts a task that ends when its handle is dropped.
fn background<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(task::spawn(work))
}

/// Applies the settings that a running node takes. Returns the client of a registry in etcd, if it has one.
async fn configure(
    node: &Node,
    data: &Path,
    set: &Settings,
) -> Result<Option<AbortOnDropHandle<()>>, Failure> {
    let registry = match set.registry.clone() {
        Some(registry) => Some(crate::cli::etcd::connect(node, data, registry).await?),
        None => None,
    };
    let bounded = node.cluster().set_timing_bounds(set.timing).await;
    bounded.map_err(|error| Failure::failed(error.to_string()))?;
    if let Some(ttl) = set.provider_ttl {
        node.set_provider_ttl(ttl).await?;
    }
    Ok(registry)
}

impl Daemon {
    /// Starts the work that a node does for its cluster. It ends when the result is dropped.
    fn start_duties(&self, data: &Path, discovery: &Discovery) -> impl Sized + use<> {
        let ingress = discovery.ingress_address();
        (
            background(backup::serve(self.handles(data))),
            background(quorate_control::serve_health(self.handles(data))),
            background(quorate_control::serve_restores(self.handles(data))),
            background(quorate_control::notifier::serve(self.handles(data))),
            background(quorate_control::dns::serve(self.handles(data), ingress)),
        )
    }

    /// Serves until a stop signal or a fatal error, then shuts the subsystems down in order.
    pub(super) async fn serve(
        self,
        data: &Path,
        audit_keep: Duration,
        original: Option<String>,
        signals: &mut StopSignals,
        (server, listener, discovery): (Server, Option<Door>, Discovery),
    ) -> Result<(), Failure> {
        let duties = self.start_duties(data, &discovery);
        let auditing = background(audit::serve(self.handles(data), audit_keep));
        let _tracing_moves = self.apps.as_ref().map(|apps| {
            let moves = self.logs.moves().clone();
            background(apps.handle().trace_moves(moves))
        });
        let mut scrubbing = background(scrub::serve(self.handles(data)));
        let joining = joining::run(self.handles(data), self.joining.clone());
        let duplicated = address::watch_for_original(self.handles(data), original);
        let Daemon { running, mut rollout, mut mirroring, storing, stores, node, .. } = self;
        let Daemon { apps, serving, events, provers, scrubber, .. } = self;
        let closed = tokio_util::sync::CancellationToken::new();
        let secondaries = task::spawn(serve_secondary_stores(stores, provers, closed.clone()));
        let (rolling, mut fatal) = (rollout.as_mut().map(|(_, running)| running), None);
        let stop = async {
            tokio::select! {
                () = signals.recv() => {}
                failure = joining => fatal = Some(failure),
                failure = duplicated => fatal = Some(failure),
                ended = discovery.etcd.run(&service::ready) => fatal = ended.err(),
                failure = deletion::watch(data) => fatal = Some(restart_if_it_repairs(data, failure)),
                file = &mut scrubbing => fatal = Some(scrubber_failure(data, file.ok())),
            }
        };
        let result = wait_for_shutdown(data, stop, running, rolling, &mut mirroring).await;
        if !result.as_ref().err().or(fatal.as_ref()).is_some_and(restart::is_wanted) {
            service::stopping();
        }
        listener.iter().for_each(Door::announce_shutdown);
        drop((duties, scrubbing));
        // Stop applications first, so that they fail over to other nodes without delay.
        if let Some(apps) = apps {
            stop_apps(apps, signals).await;
        }
        events.leave().await;
        serving.stop().await;
        if let Ok(Some(_)) = &result {
            hand_over(&node).await;
        }
        if let Some((_, running)) = &rollout {
            running.is_to_stop();
        }
        if let Some(listener) = listener {
            listener.close().await;
        }
        discovery.close().await;
        server.stop(result.as_ref().err().cloned()).await;
        drop(auditing);
        scrubber.save();
        let mirrored = mirroring.stop().await.map_err(|error| host_failure(&error));
        storing.stop().await;
        // All secondary stores are closed, so this task closes their sockets and exits.
        closed.cancel();
        let _ = secondaries.await;
        // Stop rollouts before the node, because they record the outcome of an interrupted action
        // in its store.
        let through = match rollout {
            Some((_, running)) => running.stop().await.map_err(|error| host_failure(&error)),
            None => Ok(()),
        };
        let through = fatal.map_or(through, Err);
        match result? {
            Some(running) => {
                outdate_copies(data);
                let stopped = running.stop().await.map_err(|error| host_failure(&error));
                through.and(stopped).and(mirrored)
            }
            None => through.and(mirrored),
        }
    }

    /// Returns the handles that the control socket and the HTTP API need to serve requests.
    pub(super) fn handles(&self, data: &Path) -> NodeHandles {
        NodeHandles {
            node: self.node.clone(),
            data: data.to_owned(),
            running: true,
            rollout: self.rollout.as_ref().map(|(rollout, _)| rollout.clone()),
            mirror: Some(self.mirror.clone()),
            apps: self.apps.as_ref().map(RunningApps::handle),
            logs: Some(self.logs.clone()),
            instances: Some(self.instances.clone()),
            stores: Some(self.stores.clone()),
            services: Some(self.services.clone()),
            events: Some(self.events.clone()),
            backups: Some(self.backups.clone()),
            scrubber: Some(self.scrubber.clone()),
            joining: Some(self.joining.clone()),
            owner: Some(self.owner.clone()),
            first: None,
            closed: None,
            provers: self.provers.clone(),
            etcd: Arc::clone(&self.etcd),
        }
    }
}

/// Reports startup progress to the service manager and the log while the record log is being read.
async fn report_startup_progress(progress: Progress) {
    while progress.percent() == 0 {
        sleep(POLL_INTERVAL).await;
    }
    loop {
        service::starting(progress.percent());
        info!("starting: {} % of the log has been read", progress.percent());
        sleep(PROGRESS_INTERVAL).await;
    }
}
