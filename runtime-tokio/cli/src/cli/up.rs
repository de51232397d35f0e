//! `quorate up`: runs a node until it receives a stop signal. Also implements `quorate mirror
//! serve`.

mod banner;
mod daemon;
mod failures;
mod stopping;

use std::path::{Path, PathBuf};

use quorate_control::address;
use quorate_control::failures::data_dir_failure;
use quorate_control::handles::NodeHandles;
use quorate_control::protocol::{Code, Failure};
use quorate_control::scrub;
use quorate_control::server::Server;
use quorate_control::session::open_to_run;
use quorate_http::{Certificate, Door, Listen};
use quorate_runtime_tokio::disk::open_files;
use quorate_runtime_tokio::node::content::BlobRetention;
use quorate_runtime_tokio::node::data_dir::{node_id, trust_once_whole};
use quorate_runtime_tokio::node::recorder::RecorderSettings;
use quorate_runtime_tokio::node::{Options, Progress};
use quorate_runtime_tokio::{Node, rollout, task};
use tokio::sync::oneshot;
use tracing::warn;

use super::discovery::Discovery;
use super::input::path_of;
use super::output::Output;
use super::reload::Reload;
use super::settings::Settings;
use super::settings::flags::Up;
use super::settings::values::OFF;
use super::{log, restart, traces};
use banner::announce;
use daemon::StartConfig;
use failures::{at, restart_if_it_repairs, rollout_failure};
use stopping::{StopSignals, exit_on_signal};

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
        server.serve(whole.handles(data));
        let listener = start_http(&set, whole.handles(data)).await?;
        drop(listener.as_ref().map(|it| url.send(it.url.clone())));
        let discovery = Discovery::open(&set.discovery, whole.handles(data)).await?;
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

/// Starts the HTTP API for `handles`, unless it is turned off.
async fn start_http(settings: &Settings, handles: NodeHandles) -> Result<Option<Door>, Failure> {
    if settings.http == OFF {
        return Ok(None);
    }
    let (address, asked_for) = (settings.http.clone(), settings.http_is_explicit);
    let certificate = settings.certificate.clone();
    let listen = Listen { address, asked_for, certificate };
    Door::open(listen, &settings.http_origins, handles).await
}
