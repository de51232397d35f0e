//! The ingress: accepts HTTP, HTTPS and TCP for applications, and forwards to wherever they run.
//!
//! [`quorate_core::apps::routing`] decides which instances get requests, and `ingress` beside it when a request may be sent
//! again. `routes` follows the registry, `listener` accepts connections, `forward` delivers a request, and
//! `certificates` provides the certificates, which `acme` orders.
//!
//! **A move loses no request.** When an instance reports that it is stopping, every ingress stops sending to
//! it and closes its connections as their responses end. The instance's node waits for that before it stops
//! the program. New requests are held until another instance is ready.
#![deny(missing_docs)]

mod acme;
mod body;
mod certificates;
mod forward;
mod headers;
mod listener;
mod pem;
mod respond;
mod routes;
mod tcp;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use quorate_app_host::instances::Instances;
use quorate_core::apps::record::View;
use quorate_core::apps::record::deployment::IngressNode;
use quorate_runtime_tokio::{Node, task};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::info;

use certificates::Certificates;
use routes::Routes;

/// How long the requests in progress delay the node's shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of an ingress.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Config {
    /// The address for HTTP.
    pub http: Option<String>,
    /// The address for HTTPS.
    pub https: Option<String>,
    /// The load balancers whose `X-Forwarded-*` headers are believed.
    pub proxies: Vec<IpNet>,
    /// The URL of the ACME server's directory.
    pub acme_directory: String,
    /// A PEM file with the authorities of the ACME server's own certificate.
    pub acme_ca: Option<PathBuf>,
    /// The address at which the certificate authority can reach the operator.
    pub acme_email: Option<String>,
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
    /// TLS is not available.
    #[error("the ingress cannot use TLS: {0}")]
    Tls(#[from] rustls::Error),
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => ". A port below 1024 needs root or CAP_NET_BIND_SERVICE",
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
    proxies: Vec<IpNet>,
    https_port: Option<u16>,
    /// The limits on clients' connections, and on requests that wait for an instance.
    connections: Arc<Semaphore>,
    held: Semaphore,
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
    /// Opens the listeners.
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
            proxies: config.proxies,
            https_port: https.map(|address| address.port()),
            connections: Arc::new(Semaphore::new(listener::max_connections())),
            held: Semaphore::new(forward::MAX_HELD),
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
        let ip = http.or(https).map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
        let own = Arc::clone(&shared);
        let background = task::spawn(async move {
            let view = watch::Sender::new(View::default());
            let orders = async {
                match own.https_port {
                    Some(_) => certificates::maintain(&own, view.subscribe(), acme).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = own.instances.follow(&view) => {}
                () = routes::maintain(&own, view.subscribe()) => {}
                () = tcp::maintain(&own, ip, record) => {}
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
    }
}

async fn bind(address: Option<&str>) -> Result<Option<(TcpListener, SocketAddr)>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let failed = |error| StartError::Listen(address.to_owned(), error);
    let socket = match (TcpListener::bind(address).await, address.strip_prefix("[::]:")) {
        // The machine may have no IPv6.
        (Err(error), Some(port)) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind(format!("0.0.0.0:{port}")).await
        }
        (bound, _) => bound,
    };
    let socket = socket.map_err(failed)?;
    let local = socket.local_addr().map_err(failed)?;
    Ok(Some((socket, local)))
}

/// Locks state that stays valid if a holder panics.
fn lock<T>(shared: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
