//! The ingress: accepts HTTP, HTTPS and TCP for applications, and forwards to wherever they run.
//!
//! [`quorate_core::apps::routing`] decides which instances get requests, and `ingress` beside it when a request may be sent
//! again. `routes` follows the registry, `listener` accepts connections, `http1` and `http2` read their requests,
//! `respond` routes each, `forward` delivers it, and `access` records it. `certificates` provides the certificates,
//! which `acme` orders.
//!
//! **A move loses no request.** When an instance reports that it is stopping, every ingress stops sending to
//! it and closes its connections as their responses end. The instance's node waits for that before it stops
//! the program. New requests are held until another instance is ready.
#![deny(missing_docs)]

#[cfg(madsim)]
extern crate quorate_madsim_tokio as hyper_util;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

mod access;
mod acme;
mod body;
mod certificates;
mod connections;
mod forward;
mod headers;
mod http1;
mod http2;
mod listener;
mod masking;
mod pem;
mod proxy_protocol;
mod records;
mod respond;
mod routes;
mod tcp;
mod upload;
mod websocket;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ipnet::IpNet;
use quorate_app_host::instances::Instances;
use quorate_core::apps::record::deployment::IngressNode;
use quorate_core::apps::record::{APPS, View};
use quorate_runtime_tokio::node::cluster::{ClusterError, Error, Read};
use quorate_runtime_tokio::{Node, task};
use tokio::net::{TcpSocket, lookup_host};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::{debug, info};

use certificates::Certificates;
use headers::Trust;
use routes::Routes;

/// How long the requests in progress delay the node's shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between the attempts of a starting ingress to reach a quorum.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);

/// The settings of an ingress.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Config {
    /// The address for HTTP.
    pub http: Option<String>,
    /// The address for HTTPS.
    pub https: Option<String>,
    /// The load balancers whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    pub proxies: Vec<IpNet>,
    /// Their other headers that reach the program, in lower case.
    pub proxy_headers: Vec<String>,
    /// The load balancers that begin each connection with a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
    /// The directory of the access logs. Without it, none are kept.
    pub access_logs: Option<PathBuf>,
    /// The URL of the ACME server's directory.
    pub acme_directory: String,
    /// A PEM file with the authorities of the ACME server's own certificate.
    pub acme_ca: Option<PathBuf>,
    /// The address at which the certificate authority can reach the operator.
    pub acme_email: Option<String>,
    /// The key ID of an external account binding, and the file with its HMAC key.
    pub acme_binding: Option<(String, PathBuf)>,
}

/// Why an ingress cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// An address cannot be used.
    #[error("the ingress cannot listen on {0}: {1}{advice}", advice = advice(.1))]
    Listen(String, io::Error),
    /// The authorities of the ACME server cannot be read.
    #[error("acme_ca: {0} has no certificate in PEM: {1}")]
    Authority(PathBuf, String),
    /// The key of the external account binding cannot be read.
    #[error("acme_eab_key_file: {0} has no HMAC key in base64url: {1}")]
    Binding(PathBuf, String),
    /// TLS is not available.
    #[error("the ingress cannot use TLS: {0}")]
    Tls(#[from] rustls::Error),
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            ". A port below 1024 needs root or CAP_NET_BIND_SERVICE, which the sandbox of quorate.service \
             withholds: use the unit quorate-apps"
        }
        io::ErrorKind::AddrInUse => ". Stop the other server, or choose another address",
        _ => "",
    }
}

/// What all connections share.
#[derive(Debug)]
struct Shared {
    node: Node,
    instances: Instances,
    routes: watch::Sender<Routes>,
    certificates: Arc<Certificates>,
    trust: Trust,
    proxy_protocol: Vec<IpNet>,
    access_logs: Option<PathBuf>,
    /// The number of requests that have been logged.
    logged: AtomicU64,
    https_port: Option<u16>,
    /// The limits on clients' connections, and on requests that wait for an instance.
    connections: Arc<Semaphore>,
    held: Semaphore,
    /// Cancelled once the routes, and the certificates, have been read from the registry.
    has_routes: CancellationToken,
    has_certificates: CancellationToken,
    closing: CancellationToken,
    tasks: TaskTracker,
}

/// A running ingress.
#[derive(Debug)]
#[non_exhaustive]
pub struct Ingress {
    /// The address of its HTTP listener.
    pub http: Option<SocketAddr>,
    /// The address of its HTTPS listener.
    pub https: Option<SocketAddr>,
    shared: Arc<Shared>,
    _background: AbortOnDropHandle<()>,
}

impl Ingress {
    /// Takes the addresses. They refuse connections until the node knows the applications, so that
    /// clients try another node.
    pub async fn start(
        config: Config,
        node: Node,
        instances: Instances,
    ) -> Result<Ingress, StartError> {
        let (plain, http) = bind(config.http.as_deref()).await?.unzip();
        let (secure, https) = bind(config.https.as_deref()).await?.unzip();
        let acme = acme::Client::new(&config, &node)?;
        let shared = Arc::new(Shared {
            node,
            instances,
            routes: watch::Sender::default(),
            certificates: Arc::default(),
            trust: Trust { proxies: config.proxies, headers: config.proxy_headers },
            proxy_protocol: config.proxy_protocol,
            access_logs: config.access_logs,
            logged: AtomicU64::new(0),
            https_port: https.map(|address| address.port()),
            connections: Arc::new(Semaphore::new(connections::max_connections())),
            held: Semaphore::new(forward::MAX_HELD),
            has_routes: CancellationToken::new(),
            has_certificates: CancellationToken::new(),
            closing: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        let secure =
            secure.zip(Some(listener::tls(&shared)?)).map(|(socket, tls)| (socket, Some(tls)));
        for (socket, tls) in plain.map(|socket| (socket, None)).into_iter().chain(secure) {
            shared.tasks.spawn(task::boxed(listener::serve_http(Arc::clone(&shared), socket, tls)));
        }
        let mut record = IngressNode::default();
        record.http = http.map(|address| address.port());
        record.https = shared.https_port;
        record.has_routes = true;
        record.acme_directory = config.acme_directory;
        let ip: std::net::IpAddr =
            http.or(https).map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
        record.is_on_loopback = ip == Ipv4Addr::LOCALHOST || ip.is_unspecified();
        let own = Arc::clone(&shared);
        let background = task::spawn(async move {
            catch_up(&own.node).await;
            let view = watch::Sender::new(View::default());
            let changes = view.subscribe();
            let orders = async {
                match own.https_port {
                    Some(_) => certificates::maintain(&own, changes, acme).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = own.instances.follow(&view) => {}
                () = routes::maintain(&own, view.subscribe()) => {}
                () = tcp::maintain(&own, ip, record) => {}
                () = tcp::forget_removed(&own, view.subscribe()) => {}
                () = records::maintain(&own) => {}
                () = orders => {}
            }
        });
        Ok(Ingress { http, https, shared, _background: AbortOnDropHandle::new(background) })
    }

    /// Stops accepting connections, and lets the requests in progress finish.
    pub async fn close(self) {
        self.shared.closing.cancel();
        self.shared.tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, self.shared.tasks.wait()).await.is_err() {
            info!(open = self.shared.tasks.len(), "stopping the ingress with open connections");
        }
        if timeout(SHUTDOWN_TIMEOUT, records::write_logs(&self.shared)).await.is_err() {
            info!("stopping the ingress before its access logs are written");
        }
    }
}

/// Waits until this node's registry is current. After a restart it lacks the entries that a leader has
/// yet to confirm, and their host names would seem not to exist.
async fn catch_up(node: &Node) {
    loop {
        match node.cluster().get(APPS, Read::Linearizable).await {
            Ok(_) | Err(ClusterError::Stopped | ClusterError::Refused(Error::NoCluster)) => return,
            Err(error) => debug!(%error, "the ingress waits for the registry"),
        }
        sleep(CATCH_UP_INTERVAL).await;
    }
}

async fn bind(address: Option<&str>) -> Result<Option<(TcpSocket, SocketAddr)>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let failed = |error| StartError::Listen(address.to_owned(), error);
    let socket = match (reserve(address).await, address.strip_prefix("[::]:")) {
        // The machine may have no IPv6.
        (Err(error), Some(port)) if error.kind() != io::ErrorKind::AddrInUse => {
            reserve(&format!("0.0.0.0:{port}")).await
        }
        (bound, _) => bound,
    };
    let socket = socket.map_err(failed)?;
    let local = socket.local_addr().map_err(failed)?;
    Ok(Some((socket, local)))
}

/// Binds a socket that does not listen yet.
async fn reserve(address: &str) -> io::Result<TcpSocket> {
    let address = lookup_host(address).await?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address).map(|()| socket)
}

/// Locks state that stays valid if a holder panics.
fn lock<T>(shared: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
