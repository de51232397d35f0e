//! Reloads the settings on SIGHUP, but only under a service manager. At a terminal, SIGHUP means
//! that the terminal was closed.

use std::path::PathBuf;

use nix::sys::signal::Signal;
use quorate_runtime_tokio::Node;
use tokio::signal::unix::Signal as Stream;
use tracing::{info, warn};

use super::service;
use super::settings::Settings;
use super::settings::flags::Up;
use super::signals::listen;
use quorate_control::protocol::Failure;

/// The SIGHUP listener that triggers a reload.
pub(super) struct Reload(Stream);

impl Reload {
    /// Listens for SIGHUP if the node runs under a service manager. Returns `None` otherwise.
    pub(super) fn listen() -> Result<Option<Reload>, Failure> {
        let hangup = service::is_managed().then(|| listen(Signal::SIGHUP)).transpose();
        let hangup = hangup.map_err(|error| Failure::failed(error.to_string()))?;
        Ok(hangup.map(Reload))
    }

    /// Reloads the settings on each SIGHUP. Invalid settings are logged and ignored.
    pub(super) async fn follow(mut self, (data, up): (PathBuf, Up), mut set: Settings, node: Node) {
        while self.0.recv().await.is_some() {
            let now = match Settings::of(&data, &up) {
                Ok(now) => now,
                Err(failure) => {
                    warn!(%failure, "cannot reload the settings; keeping the previous ones");
                    continue;
                }
            };
            for name in now.changed_since(&set) {
                match name {
                    "peers" => info!("`peers` changed; connecting to the new peers"),
                    name => {
                        warn!(
                            "`{name}` changed in the settings; the change takes effect after a restart"
                        );
                    }
                }
            }
            for peer in now.peers.iter().filter(|peer| !set.peers.contains(peer)) {
                if node.keep_link(peer.clone()).await.is_err() {
                    return;
                }
            }
            info!("reloaded the settings");
            set = now;
        }
    }
}
