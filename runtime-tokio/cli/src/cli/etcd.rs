//! The listener for etcd clients, etcd's command line, a registry in etcd, and `quorate reg import`. All
//! need the feature `etcd`.
#![cfg_attr(not(feature = "etcd"), allow(dead_code, clippy::unused_async, clippy::unused_self))]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_control::handles::NodeHandles;
use quorate_control::joining::JoinConfig;
use quorate_control::protocol::Failure;
#[cfg(feature = "etcd")]
use quorate_runtime_tokio::task;

use super::cluster::args::Import;

#[cfg(feature = "etcd")]
mod import;
#[cfg(feature = "etcd")]
mod registry;
#[cfg(feature = "etcd")]
mod server;
mod url;

#[cfg(feature = "etcd")]
pub(super) use import::run as import;
#[cfg(feature = "etcd")]
pub(super) use registry::connect;
pub(super) use url::EtcdUrl;
#[cfg(feature = "etcd")]
pub(super) use {quorate_etcd::Options, server::USED as FLAGS, server::read};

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
    pub(super) addresses: Vec<String>,
    /// The address for metrics and health checks.
    pub(super) monitoring: Option<String>,
    pub(super) snapshot: Option<PathBuf>,
    pub(super) url: Option<String>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) client_ca: Option<PathBuf>,
    pub(super) needs_tokens: Option<bool>,
}

/// What etcd's command line asks for.
pub(super) enum Invocation {
    /// The help or the version.
    Print(String),
    Run(Box<Member>),
}

/// The settings of a node that was started with etcd's flags.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) data: PathBuf,
    pub(super) listen: String,
    pub(super) advertise: String,
    /// Whether joining needs a peer certificate.
    pub(super) has_certificate: bool,
    pub(super) max_election_timeout: std::time::Duration,
    pub(super) log_level: tracing::level_filters::LevelFilter,
    pub(super) logs_json: bool,
    /// The files that get a copy of the log.
    pub(super) log_files: Vec<PathBuf>,
    /// The lines to log about its flags.
    pub(super) notes: Vec<String>,
    pub(super) options: Options,
    pub(super) join: JoinConfig,
}

/// Refuses a data directory that etcd has written, before anything in it is changed.
pub(super) fn refuse_etcds_data(data: &Path) -> Result<(), Failure> {
    let has_node = data.join(quorate_runtime_tokio::node::data_dir::IDENTITY_FILE).exists();
    // Only etcd's own user can look into `member`.
    let is_etcds = |it: &Path| {
        let may_exist = |own: &&str| it.join(own).try_exists().unwrap_or(true);
        it.join("member").is_dir() && ["member/snap/db", "member/wal"].iter().any(may_exist)
    };
    // The packages of Debian and Fedora keep the data one level below `/var/lib/etcd`.
    let below =
        ["default", "default.etcd"].into_iter().filter(|_| !has_node).map(|it| data.join(it));
    let is_closed =
        |it: &Path| it != data && it.is_dir() && it.join("member").try_exists().is_err();
    let Some(data) = below.chain([data.to_path_buf()]).find(|it| is_etcds(it) || is_closed(it))
    else {
        return Ok(());
    };
    if has_node {
        let message = format!(
            "{} has a Quorate node, and also etcd's directory `member`, so etcd has been started there. \
             Stop it, check that no client has written to it, and move `member` away",
            data.display()
        );
        return Err(Failure::refused(message));
    }
    let message = format!(
        "{} is a data directory of etcd, and was not changed. To migrate, run `etcdctl snapshot \
         save FILE` while etcd runs, and start each member with an empty data directory and \
         `--initial-snapshot FILE`. That flag also replaces `etcdutl snapshot restore`",
        data.display()
    );
    Err(Failure::refused(message))
}

/// The running listener, if there is one.
#[derive(Debug, Default)]
pub(super) struct Running {
    #[cfg(feature = "etcd")]
    server: Option<quorate_etcd::Server>,
}

#[cfg(feature = "etcd")]
impl From<Listener> for Options {
    fn from(listener: Listener) -> Options {
        use quorate_etcd::{Endpoint, TlsFiles};
        let Listener { addresses, monitoring, certificate, key, client_ca, .. } = listener;
        let clients =
            addresses.into_iter().map(|it| Endpoint::for_clients(it, certificate.is_some()));
        let mut options = Options::default();
        options.endpoints =
            clients.chain(monitoring.map(|it| Endpoint::for_monitoring(it, false))).collect();
        options.urls.extend(listener.url);
        options.tls = TlsFiles { certificate, key, authorities: client_ca };
        options.needs_tokens = listener.needs_tokens;
        options.snapshot = listener.snapshot;
        options
    }
}

/// Verifies the snapshot of a node that does not exist yet, so that a damaged one changes nothing.
#[cfg(feature = "etcd")]
pub(super) fn verify_snapshot(options: &Options, data: &Path) -> Result<(), Failure> {
    let is_new = quorate_runtime_tokio::node::data_dir::node_id(data).is_err();
    options.snapshot.as_deref().filter(|_| is_new).map_or(Ok(()), quorate_etcd::verify_snapshot)
}

#[cfg(feature = "etcd")]
impl Running {
    pub(super) async fn start(
        options: Option<Options>,
        handles: NodeHandles,
    ) -> Result<Running, Failure> {
        use quorate_etcd::Server;
        let Some(options) = options else {
            task::spawn(Server::withdraw(handles.node));
            return Ok(Running::default());
        };
        Ok(Running { server: Some(Server::open_with(options, handles).await?) })
    }

    /// Calls `on_ready` once clients are served. Returns when the node has to stop.
    pub(super) async fn run(&self, on_ready: &(dyn Fn() + Sync)) -> Result<(), Failure> {
        match &self.server {
            Some(server) => server.run(on_ready).await,
            None => std::future::pending().await,
        }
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
pub(super) type Options = Listener;

#[cfg(not(feature = "etcd"))]
pub(super) const FLAGS: &str = "";

#[cfg(not(feature = "etcd"))]
pub(super) fn read(_: &[std::ffi::OsString], _: Option<&Path>) -> Result<Invocation, Failure> {
    Err(missing())
}

#[cfg(not(feature = "etcd"))]
pub(super) fn verify_snapshot(_: &Options, _: &Path) -> Result<(), Failure> {
    Err(missing())
}

#[cfg(not(feature = "etcd"))]
impl Running {
    pub(super) async fn start(
        options: Option<Options>,
        _: NodeHandles,
    ) -> Result<Running, Failure> {
        options.map_or(Ok(Running {}), |_| Err(missing()))
    }

    pub(super) async fn run(&self, _: &(dyn Fn() + Sync)) -> Result<(), Failure> {
        std::future::pending().await
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        None
    }

    pub(super) async fn close(self) {}
}

#[cfg(not(feature = "etcd"))]
pub(super) async fn import(
    _: &Path,
    _: Import,
    _: &mut super::output::Output,
) -> Result<(), Failure> {
    Err(missing())
}

#[cfg(not(feature = "etcd"))]
pub(super) async fn connect(
    _: &quorate_runtime_tokio::Node,
    _: &Path,
    _: Registry,
) -> Result<tokio_util::task::AbortOnDropHandle<()>, Failure> {
    Err(missing())
}

#[cfg(not(feature = "etcd"))]
fn missing() -> Failure {
    let message = "this build has no etcd support: build with the feature `etcd`";
    Failure::usage(message)
}
