//! The listener for etcd clients, a registry in etcd, and `quorate reg import`. All need the feature `etcd`.
#![cfg_attr(not(feature = "etcd"), allow(dead_code, clippy::unused_async, clippy::unused_self))]

use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_control::hosted::Hosted;
use quorate_control::protocol::Failure;
#[cfg(feature = "etcd")]
use quorate_runtime_tokio::task;

use super::cluster::args::Import;

#[cfg(feature = "etcd")]
mod import;
#[cfg(feature = "etcd")]
mod registry;
mod url;

#[cfg(feature = "etcd")]
pub(super) use import::run as import;
#[cfg(feature = "etcd")]
pub(super) use registry::connect;
pub(super) use url::EtcdUrl;

/// The settings of a registry in etcd.
#[derive(Clone, Debug)]
pub(super) struct Registry {
    /// The URL as it was given.
    pub(super) text: String,
    pub(super) url: EtcdUrl,
    pub(super) ca: Option<PathBuf>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    /// A user's name, and the file with its password.
    pub(super) user: Option<(String, PathBuf)>,
}

/// The settings of the listener.
#[derive(Clone, Debug)]
pub(super) struct Listener {
    pub(super) address: String,
    pub(super) url: Option<String>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) client_ca: Option<PathBuf>,
    pub(super) needs_tokens: Option<bool>,
}

/// The running listener, if there is one.
#[derive(Debug, Default)]
pub(super) struct Running {
    #[cfg(feature = "etcd")]
    server: Option<quorate_etcd::Server>,
}

#[cfg(feature = "etcd")]
impl Running {
    pub(super) async fn start(
        listener: Option<Listener>,
        hosted: Hosted,
    ) -> Result<Running, Failure> {
        use quorate_etcd::{Config, Server, TlsFiles};
        let Some(Listener { address, url, certificate, key, client_ca, needs_tokens }) = listener
        else {
            task::spawn(Server::withdraw(hosted.node));
            return Ok(Running::default());
        };
        let tls = TlsFiles { certificate, key, authorities: client_ca };
        Ok(Running {
            server: Some(Server::open(Config { address, url, tls, needs_tokens }, hosted).await?),
        })
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.server.as_ref().map(|server| server.address)
    }

    pub(super) async fn close(self) {
        if let Some(server) = self.server {
            server.close().await;
        }
    }
}

#[cfg(not(feature = "etcd"))]
impl Running {
    pub(super) async fn start(listener: Option<Listener>, _: Hosted) -> Result<Running, Failure> {
        listener.map_or(Ok(Running {}), |_| Err(missing()))
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        None
    }

    pub(super) async fn close(self) {}
}

#[cfg(not(feature = "etcd"))]
pub(super) async fn import(
    _: &std::path::Path,
    _: Import,
    _: &mut super::output::Output,
) -> Result<(), Failure> {
    Err(missing())
}

#[cfg(not(feature = "etcd"))]
pub(super) async fn connect(
    _: &quorate_runtime_tokio::Node,
    _: &std::path::Path,
    _: Registry,
) -> Result<tokio_util::task::AbortOnDropHandle<()>, Failure> {
    Err(missing())
}

#[cfg(not(feature = "etcd"))]
fn missing() -> Failure {
    let message = "this build has no etcd support: build with the feature `etcd`";
    Failure::new(quorate_control::protocol::Code::Usage, message)
}
