//! What makes a node stop, and the steps of its stop that take time.

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use quorate_app_host::RunningApps;
use quorate_control::failures::store_failure;
use quorate_control::protocol::Failure;
use quorate_platform::sys;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::mirror::RunningMirror;
use quorate_runtime_tokio::node::RunningNode;
use quorate_runtime_tokio::node::cluster::Role;
use quorate_runtime_tokio::rollout::RunningRollout;
use tokio::signal::unix::Signal as Stream;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::failures::{restart_if_it_repairs, spared_log_failure};
use crate::cli::service;
use crate::cli::signals::{listen, listen_unless_ignored, next};

/// Maximum time that a stopping leader waits to transfer cluster leadership.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between progress reports while the applications stop.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The signals that stop a node.
pub(super) struct StopSignals {
    interrupt: Stream,
    terminate: Stream,
    /// SIGHUP: the terminal was closed.
    hang_up: Option<Stream>,
    is_received: bool,
}

impl StopSignals {
    pub(super) fn listen() -> Result<StopSignals, Failure> {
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

    pub(super) async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => info!("interrupted: stopping"),
            _ = self.terminate.recv() => info!("terminated: stopping"),
            () = next(&mut self.hang_up) => info!("hung up: stopping"),
        }
        self.is_received = true;
    }

    pub(super) async fn was_received(&mut self) -> bool {
        self.is_received || timeout(Duration::ZERO, self.recv()).await.is_ok()
    }
}

/// Exits immediately on a stop signal during startup. Reading a large record log blocks the node's
/// thread, and until it is read the node has acknowledged nothing, so no graceful shutdown is
/// needed.
pub(super) async fn exit_on_signal(mut signals: StopSignals) {
    signals.recv().await;
    sys::exit(0);
}

/// Waits for a stop signal, or until the node, its rollout task or its mirror task ends. Returns
/// the node if the caller still has to stop it.
pub(super) async fn wait_for_shutdown(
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
pub(super) async fn stop_apps(apps: RunningApps, signals: &mut StopSignals) {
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
pub(super) async fn hand_over(node: &Node) {
    let cluster = node.cluster().with_timeout(LEADERSHIP_TRANSFER_TIMEOUT);
    let leads = cluster.status().await.is_ok_and(|status| status.role == Role::Leader);
    if leads && let Err(error) = cluster.hand_over(None).await {
        debug!(%error, "cannot transfer cluster leadership");
    }
}
