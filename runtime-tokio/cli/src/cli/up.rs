//! `quorate up`: runs a node until it receives a stop signal. Also implements `quorate mirror
//! serve`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use quorate_app_host::events::Events;
use quorate_app_host::guard::OWN;
use quorate_app_host::instances::Instances;
use quorate_app_host::logs::Logs;
use quorate_app_host::secrets::{Needs, Secrets};
use quorate_app_host::services::{RunningServices, Services};
use quorate_app_host::{Host, RunningApps};
use quorate_platform::sys;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::disk::open_files;
use quorate_runtime_tokio::host::HostError;
use quorate_runtime_tokio::mirror::bucket::ObjectStore;
use quorate_runtime_tokio::mirror::{self, Mirror, MirrorError, RunningMirror};
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::task;

use quorate_runtime_tokio::node::cluster::Role;
use quorate_runtime_tokio::node::content::BlobRetention;
use quorate_runtime_tokio::node::data_dir::node_id;
use quorate_runtime_tokio::node::data_dir::{
    DataDir, awaits_rebuild, distrust_log, outdate_copies, trust_once_whole,
};
use quorate_runtime_tokio::node::recorder::RecorderSettings;
use quorate_runtime_tokio::node::stores::{self, RunningStores, Stores, StoresError};
use quorate_runtime_tokio::node::{Options, Progress, RunningNode};
use quorate_runtime_tokio::rollout::{self, Rollout, RolloutError, RunningRollout};
use tokio::signal::unix::Signal as Stream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::deletion;
use super::discovery::Discovery;
use super::input::path_of;
use super::log;
use super::output::Output;
use super::print;
use super::reload::Reload;
use super::restart;
use super::secondary::serve_secondary_stores;
use super::service;
use super::settings::Settings;
use super::settings::flags::Up;
use super::settings::values::OFF;
use super::signals::{listen, listen_unless_ignored, next};
use super::traces;
use quorate_control::address;
use quorate_control::audit;
use quorate_control::backup;
use quorate_control::backup_state::Backups;
use quorate_control::failures::{data_dir_failure, host_code, store_failure};
use quorate_control::hosted::{EtcdStats, Hosted, Provers};
use quorate_control::joining::{self, Joining};
use quorate_control::owner::{Owner, sign_in_link};
use quorate_control::protocol::{Code, Failure};
use quorate_control::scrub::{self, Scrubber};
use quorate_control::server::Server;
use quorate_control::session::open_to_run;
use quorate_http::{Certificate, Door, Listen};

/// Maximum time that a stopping leader waits to transfer cluster leadership.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between progress reports while the record log is read, or the applications stop.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which to poll whether reading the record log has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the node.
pub(super) async fn run(data: &Path, up: Up, output: &mut Output) -> Result<(), Failure> {
    // Every peer connection and command needs a file descriptor, and the usual soft limit of 1,024
    // exists only for programs that use `select`.
    if let Err(error) = open_files::raise() {
        warn!(%error, "cannot raise the limit on open files");
    }
    let mut signals = StopSignals::listen()?;
    let reload = Reload::listen()?;
    let leaving = task::spawn(exit_on_signal(StopSignals::listen()?));
    // Validate the settings before starting anything, so that errors are reported immediately.
    let set = Settings::of(data, &up)?;
    let settings = set.rollout.as_deref().map(read_rollout).transpose()?;
    check_files(data, &up, &set)?;
    let is_etcd = up.member.is_some();
    let bucket = set.mirror.and(set.mirror_bucket.as_deref());
    let bucket = bucket.map(super::bucket::open).transpose()?;
    let opened = open_to_run(data).await?;
    scrub::prepare(data);
    let me = node_id(data).map_err(|error| data_dir_failure(&error))?;
    log::set_node_id(me);
    address::check_original_is_gone(data, me).await?;
    let original = address::read(data).filter(|_| opened.suspect);
    let flush_traces = traces::start(me);
    settings.iter().try_for_each(|of| of.fit(me)).map_err(|error| rollout_failure(&error))?;
    let progress = Progress::default();
    let server = Server::open(data, progress.clone());
    let server = server.map_err(|error| at(data, Code::Failed, &error))?;
    let options = Options {
        advertise: set.advertise.clone(),
        peers: set.peers.clone(),
        keep_history: set.prune,
        keeping: BlobRetention { limit_bytes: set.long_values, ..BlobRetention::default() },
        ..Options::listening(set.listen.clone())
    };
    set.upload.into_iter().for_each(|bytes_per_s| options.rooms.limit_upload(bytes_per_s));
    let recorder = set.flight_recorder.map(|limit| RecorderSettings::new(data, limit));
    let parts = StartConfig { opened, options, recorder, settings, bucket, set: &set };
    let scheme = if set.certificate.is_some() { "https" } else { "http" };
    quorate_app_host::remove_leftover_secrets(data);
    let started = async {
        let (url, for_apps) = oneshot::channel();
        let whole = parts.start(data, progress, &leaving, for_apps).await?;
        server.serve(whole.hosted(data));
        let listener = start_http(&set, whole.hosted(data)).await?;
        drop(listener.as_ref().map(|it| url.send(it.url.clone())));
        let discovery = Discovery::open(&set.discovery, whole.hosted(data)).await?;
        Ok::<_, Failure>((whole, listener, discovery))
    };
    let (whole, listener, discovery) = match started.await {
        Ok(started) => started,
        Err(failure) => {
            server.end(Some(failure.clone())).await;
            return Err(restart_if_it_repairs(data, failure));
        }
    };
    let node = whole.node.clone();
    if let Some(reload) = reload {
        task::spawn(reload.follow((data.to_owned(), up), set.clone(), node.clone()));
    }
    task::spawn(trust_once_whole(node.clone(), data.to_owned()));
    task::spawn(save_address_changes(node.clone(), data.to_owned()));
    // Like etcd, a member is ready only once its cluster is.
    if !is_etcd {
        let http = listener.as_ref().map(|listener| (scheme, listener.address));
        announce(&whole, data, (http, &discovery), output).await;
    }
    let fronts = (server, listener, discovery);
    let result = whole.serve(data, set.audit_keep, original, &mut signals, fronts).await;
    if result.as_ref().is_err_and(restart::is_wanted) && !signals.was_received().await {
        return result;
    }
    flush_traces.await;
    result.map_err(restart::cancel)
}

/// Checks the files that the settings name, and logs which of etcd's flags are ignored.
fn check_files(data: &Path, up: &Up, set: &Settings) -> Result<(), Failure> {
    up.member.iter().flat_map(|member| &member.notes).for_each(|note| warn!("{note}"));
    set.certificate.iter().try_for_each(Certificate::check)?;
    set.discovery.etcd.iter().try_for_each(|options| super::etcd::verify_snapshot(options, data))
}

/// Tells the service manager and the user that the node is ready.
async fn announce(
    whole: &Daemon,
    data: &Path,
    listeners: (Option<(&str, SocketAddr)>, &Discovery),
    output: &mut Output,
) {
    service::ready();
    if let Err(failure) = banner(whole, data, listeners, output).await {
        // Keep running even if stdout is unusable, because other nodes depend on this one.
        warn!(%failure, "cannot print the startup banner");
    }
}

/// Makes the node start again after `failure`, if that rebuilds its damaged log.
fn restart_if_it_repairs(data: &Path, failure: Failure) -> Failure {
    if awaits_rebuild(data) { restart::after(failure) } else { failure }
}

/// Reads and validates the rollout settings file.
fn read_rollout(path: &Path) -> Result<rollout::settings::Settings, Failure> {
    let wrong = |error: &dyn std::error::Error| Failure::usage(error.to_string());
    let settings =
        rollout::settings::Settings::read(path_of(path)).map_err(|error| wrong(&error))?;
    if let Some(key) = &settings.key {
        key.read().map_err(|error| wrong(&error))?;
    }
    Ok(settings)
}

/// The inputs needed to start a node.
struct StartConfig<'a> {
    opened: DataDir,
    options: Options,
    recorder: Option<RecorderSettings>,
    settings: Option<rollout::settings::Settings>,
    bucket: Option<Arc<dyn ObjectStore>>,
    set: &'a Settings,
}

/// A running node with all of its subsystems.
struct Daemon {
    node: Node,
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
    joining: Joining,
    owner: Owner,
    provers: Provers,
    etcd: Arc<EtcdStats>,
    /// The client of a registry in etcd.
    _registry: Option<AbortOnDropHandle<()>>,
}

impl StartConfig<'_> {
    /// Starts the node and its subsystems. Once the record log has been read, aborts `leaving`, so
    /// that a stop signal causes a graceful shutdown rather than an immediate exit.
    async fn start(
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
        Some(registry) => Some(super::etcd::connect(node, data, registry).await?),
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
    /// Serves until a stop signal or a fatal error, then shuts the subsystems down in order.
    async fn serve(
        self,
        data: &Path,
        audit_keep: Duration,
        original: Option<String>,
        signals: &mut StopSignals,
        (server, listener, discovery): (Server, Option<Door>, Discovery),
    ) -> Result<(), Failure> {
        let backing_up = background(backup::serve(self.hosted(data)));
        let auditing = background(audit::serve(self.hosted(data), audit_keep));
        let reporting = background(quorate_control::serve_health(self.hosted(data)));
        let restoring = background(quorate_control::serve_restores(self.hosted(data)));
        let _tracing_moves = self.apps.as_ref().map(|apps| {
            let moves = self.logs.moves().clone();
            background(apps.handle().trace_moves(moves))
        });
        let mut scrubbing = background(scrub::serve(self.hosted(data)));
        let joining = joining::run(self.hosted(data), self.joining.clone());
        let duplicated = address::watch_for_original(self.hosted(data), original);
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
        drop((backing_up, scrubbing, reporting, restoring));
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
    fn hosted(&self, data: &Path) -> Hosted {
        Hosted {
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

/// Saves the advertised address whenever it changes, for invitation tickets that are created while
/// the node is not running.
async fn save_address_changes(node: Node, data: PathBuf) {
    let mut advertised = node.address();
    loop {
        advertised = node.address_other_than(advertised).await;
        if let Err(error) = address::write(&data, advertised) {
            warn!(%error, "cannot save this node's new address");
        }
    }
}

/// The signals that stop a node.
struct StopSignals {
    interrupt: Stream,
    terminate: Stream,
    /// SIGHUP: the terminal was closed.
    hang_up: Option<Stream>,
    is_received: bool,
}

impl StopSignals {
    fn listen() -> Result<StopSignals, Failure> {
        let failed = |error: std::io::Error| Failure::failed(error.to_string());
        Ok(StopSignals {
            is_received: false,
            interrupt: listen(Signal::SIGINT).map_err(failed)?,
            terminate: listen(Signal::SIGTERM).map_err(failed)?,
            hang_up: match service::is_managed() {
                // Under a service manager, SIGHUP reloads the settings instead.
                true => None,
                false => listen_unless_ignored(Signal::SIGHUP).map_err(failed)?,
            },
        })
    }

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => info!("interrupted: stopping"),
            _ = self.terminate.recv() => info!("terminated: stopping"),
            () = next(&mut self.hang_up) => info!("hung up: stopping"),
        }
        self.is_received = true;
    }

    async fn was_received(&mut self) -> bool {
        self.is_received || timeout(Duration::ZERO, self.recv()).await.is_ok()
    }
}

/// Exits immediately on a stop signal during startup. Reading a large record log blocks the node's
/// thread, and until it is read the node has acknowledged nothing, so no graceful shutdown is
/// needed.
async fn exit_on_signal(mut signals: StopSignals) {
    signals.recv().await;
    sys::exit(0);
}

/// Waits for a stop signal, or until the node, its rollout task or its mirror task ends. Returns
/// the node if the caller still has to stop it.
async fn wait_for_shutdown(
    data: &Path,
    stop: impl Future<Output = ()>,
    mut running: RunningNode,
    rollout: Option<&mut RunningRollout>,
    mirroring: &mut RunningMirror,
) -> Result<Option<RunningNode>, Failure> {
    let rollout_stopped = async {
        match rollout {
            Some(rollout) => rollout.stopped().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        ended = running.stopped() => {
            return match ended {
                Ok(()) => Ok(None),
                Err(error) => Err(restart_if_it_repairs(data, store_failure(data, error.into()))),
            };
        }
        ended = rollout_stopped => {
            if let Err(error) = ended {
                return Err(spared_log_failure(&error));
            }
        }
        ended = mirroring.stopped() => {
            if let Err(error) = ended {
                return Err(spared_log_failure(&error));
            }
        }
        () = stop => {}
    }
    Ok(Some(running))
}

/// Stops the programs, and waits until their data is replicated. Another signal ends the wait.
async fn stop_apps(apps: RunningApps, signals: &mut StopSignals) {
    let handle = apps.handle();
    let has_failed = !signals.is_received;
    let report = async {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            let mut own = Vec::new();
            for (name, report) in handle.here() {
                let Some(details) = report.details.filter(|it| !it.stop.is_empty()) else {
                    continue;
                };
                // A node that stops because of its own failure must let another take over.
                if has_failed && details.is_stop_blocked {
                    handle.force_stop();
                }
                own.push(format!("{name}: {}", details.stop));
            }
            let status = match own.is_empty() {
                true => {
                    "waiting for programs to exit, here or on nodes that need its replicas".into()
                }
                false => own.join("; "),
            };
            service::still_stopping(&status);
            info!("stopping: {status}. Another signal forces the stop, and may lose data");
        }
    };
    let force = async {
        // One request often arrives twice, from a terminal or a service manager and from a wrapper.
        let ignored_until = Instant::now() + PROGRESS_INTERVAL;
        signals.recv().await;
        while Instant::now() < ignored_until {
            signals.recv().await;
        }
        warn!("forcing the stop: data that is not replicated yet may be lost");
        handle.force_stop();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = apps.stop() => {}
        () = report => {}
        () = force => {}
    }
}

/// Transfers cluster leadership if this node is the leader, so that the cluster does not have to
/// wait for an election timeout.
async fn hand_over(node: &Node) {
    let cluster = node.cluster().with_timeout(LEADERSHIP_TRANSFER_TIMEOUT);
    let leads = cluster.status().await.is_ok_and(|status| status.role == Role::Leader);
    if leads && let Err(error) = cluster.hand_over(None).await {
        debug!(%error, "cannot transfer cluster leadership");
    }
}

/// Prints the startup banner: the node's id and addresses, and how to add a machine.
async fn banner(
    Daemon { node, joining, owner, .. }: &Daemon,
    data: &Path,
    (http, discovery): (Option<(&str, SocketAddr)>, &Discovery),
    output: &mut Output,
) -> Result<(), Failure> {
    // The quick status omits the digest, which would require reading every key.
    let status = node.quick_status().await?;
    let store = status.founding.map(|founding| founding.store().to_string());
    let (listens, address) = (node.listens().unwrap_or("-"), node.address().unwrap_or("-"));
    if output.is_json() {
        let mut document = serde_json::json!({
            "node": node.id().to_string(),
            "data": data.display().to_string(),
            "listens": listens,
            "address": address,
            "http": http.map(|(_, http)| http.to_string()),
            "store": store,
            "entries": status.node.held,
        });
        for (name, address) in discovery.addresses() {
            document[name] = address.map(|address| address.to_string()).into();
        }
        return output.raw(format!("{document}\n").as_bytes());
    }
    let suffix = if listens == address { String::new() } else { format!(", advertises {address}") };
    let members = status.members.iter().filter(|member| member.node != node.id()).count();
    let mut text = format!(
        "node     {}\ndata     {}\nlistens  {listens}{suffix}\nstore    {}, {} entries\n",
        node.id(),
        data.display(),
        store.unwrap_or_default(),
        status.node.held,
    );
    if let Some((scheme, http)) = http {
        text.push_str(&format!("http     {scheme}://{http}\n"));
        // Anything but a terminal may be a log that others read.
        let console = match output.is_terminal() {
            true => owner.create_code(None).map(|(url, code)| sign_in_link(&url, &code))?,
            false => "`quorate console` signs you in".to_owned(),
        };
        text.push_str(&format!("console  {console}\n"));
    }
    for (name, address) in discovery.addresses() {
        if let Some(address) = address {
            text.push_str(&format!("{name:<8} {address}\n"));
        }
    }
    let awaits: Vec<String> = status.node.awaits.iter().map(ToString::to_string).collect();
    if !awaits.is_empty() {
        text.push_str(&format!("reads    {}\n", print::awaits(&awaits)));
    }
    if joining.is_alone() {
        text.push_str("\nJoining the hosts of --join; `quorate status` shows the progress.\n");
    } else if members == 0 {
        text.push_str(
            "\nTo add a machine: `quorate id` there, `quorate invite ID` here, `quorate join TICKET` \
             there.\nStop with Ctrl-C.\n",
        );
    }
    output.raw(text.as_bytes())
}

fn host_failure(error: &HostError) -> Failure {
    Failure::new(host_code(error), error.to_string())
}

/// Like [`host_failure`], for a host whose log is restored from its spare at startup.
fn spared_log_failure(error: &HostError) -> Failure {
    match error {
        HostError::Storage(cause) if cause.is_damage() => restart::after(host_failure(error)),
        _ => host_failure(error),
    }
}

/// Returns why the node stops after its scrubber has, which names a `file` unless it has panicked.
fn scrubber_failure(data: &Path, file: Option<String>) -> Failure {
    let Some(file) = file else { return Failure::failed("the scrubber has panicked") };
    let message = format!("{} is damaged, and is repaired at startup", data.join(file).display());
    restart::after(Failure::storage(message))
}

fn stores_failure(error: &StoresError) -> Failure {
    Failure::storage(error.to_string())
}

fn mirror_failure(error: &MirrorError) -> Failure {
    let code = match error {
        MirrorError::Storage { .. } | MirrorError::Survey(_) => Code::Storage,
        MirrorError::Tls(_) => Code::Failed,
        MirrorError::Host(error) => host_code(error),
    };
    Failure::new(code, error.to_string())
}

fn rollout_failure(error: &RolloutError) -> Failure {
    let code = match error {
        RolloutError::OtherNode { .. }
        | RolloutError::NotListed(_)
        | RolloutError::Relays(_)
        | RolloutError::Key(_) => Code::Usage,
        RolloutError::Tls(_) => Code::Failed,
        RolloutError::Damaged { .. } | RolloutError::Storage { .. } | RolloutError::Artifact(_) => {
            Code::Storage
        }
        RolloutError::Host(error) => host_code(error),
    };
    Failure::new(code, error.to_string())
}

fn at(data: &Path, code: Code, error: &std::io::Error) -> Failure {
    Failure::new(code, format!("{}: {error}", data.display()))
}

/// Starts the HTTP API for `hosted`, unless it is turned off.
async fn start_http(settings: &Settings, hosted: Hosted) -> Result<Option<Door>, Failure> {
    if settings.http == OFF {
        return Ok(None);
    }
    let (address, asked_for) = (settings.http.clone(), settings.http_is_explicit);
    let certificate = settings.certificate.clone();
    let listen = Listen { address, asked_for, certificate };
    Door::open(listen, &settings.http_origins, hosted).await
}
