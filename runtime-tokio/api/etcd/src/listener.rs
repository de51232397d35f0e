//! Accepts connections, and serves HTTP/2 or HTTP/1.1 on each.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use quorate_control::access::connections::Connections;
use quorate_control::access::log_handshake_failure;
use quorate_control::hosted::Hosted;
use quorate_control::protocol::{Code, Failure};
use quorate_core::apps::service::host_of;
use quorate_runtime_tokio::task;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::access::Client;
use crate::authority::Masked;
use crate::backend::Backend;
use crate::tls::{ServerTls, TlsFiles};
use crate::{cluster, routes};

/// Maximum number of connections that wait to be accepted. After a failover all clients connect at once.
const BACKLOG: u32 = 4_096;

/// Maximum number of calls in progress on one connection.
const MAX_STREAMS: u32 = 16_384;

/// Maximum size of the unsent part of one response, in bytes, apart from its last message.
const SEND_BUFFER_BYTES: usize = 128 << 10;

/// Time for a connection's first bytes and for its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time without traffic after which a connection is probed, or closed if it has no call in HTTP/1.1.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

#[cfg(not(madsim))]
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(4);

/// Time in which the calls in progress may finish when the listener closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of a listener for etcd clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// The address to listen on.
    pub address: String,
    /// The advertised client URL. By default it has the node's advertised host.
    pub url: Option<String>,
    /// The certificates. Without one of its own the listener does not use TLS.
    pub tls: TlsFiles,
    /// Whether clients need an access token. `None` means no, but only on a loopback address or
    /// with client certificates.
    pub needs_tokens: Option<bool>,
}

/// A running listener and its connections.
#[derive(Debug)]
pub struct Server {
    /// The address that the listener is bound to.
    pub address: SocketAddr,
    stop: CancellationToken,
    tasks: TaskTracker,
}

async fn bind(address: &str) -> std::io::Result<TcpListener> {
    let mut result = Err(std::io::ErrorKind::AddrNotAvailable.into());
    for address in tokio::net::lookup_host(address).await? {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        result = result.or_else(|_| {
            let socket = socket?;
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            socket.listen(BACKLOG)
        });
    }
    result
}

impl Server {
    /// Starts serving etcd clients from the registry of `hosted`.
    ///
    /// # Errors
    ///
    /// The settings are unsafe or unusable, or the address cannot be bound.
    pub async fn open(config: Config, hosted: Hosted) -> Result<Server, Failure> {
        let Config { address, url, tls, needs_tokens } = config;
        let usage = |message: &str| Failure::new(Code::Usage, format!("etcd: {message}"));
        if tls.certificate.is_none() && tls != TlsFiles::default() {
            return Err(usage("`etcd_certificate` is missing, so nothing would be encrypted"));
        }
        let checks_certificates = tls.authorities.is_some();
        let tls = tls
            .certificate
            .is_some()
            .then(|| ServerTls::new(tls))
            .transpose()
            .map_err(|why| usage(&why))?;
        let unbound = |error| {
            Failure::new(
                Code::Listen,
                format!("cannot listen for etcd clients on {address}: {error}"),
            )
        };
        let listener = bind(&address).await.map_err(unbound)?;
        let address = listener.local_addr().map_err(unbound)?;
        if needs_tokens.is_none() && !checks_certificates && !address.ip().is_loopback() {
            return Err(usage(
                "anyone who reaches this address could change the registry: set `etcd_client_ca`, or set `etcd_auth` to `token` or `none`",
            ));
        }
        let url = url.unwrap_or_else(|| default_url(address, tls.is_some(), hosted.node.address()));
        let _ = hosted.etcd.url.set(url.clone());
        let backend = Backend::new(hosted, needs_tokens == Some(true)).await;
        let backend = backend.map_err(|error| Failure::new(Code::Failed, error.to_string()))?;
        let (stop, tasks) = (backend.stop.clone(), TaskTracker::new());
        tasks.spawn(task::boxed(
            stop.clone().run_until_cancelled_owned(Arc::clone(&backend).follow_registry()),
        ));
        tasks.spawn(task::boxed(
            stop.clone().run_until_cancelled_owned(Arc::clone(&backend).follow_leader()),
        ));
        tasks.spawn(task::boxed(
            stop.clone().run_until_cancelled_owned(cluster::advertise(Arc::clone(&backend), url)),
        ));
        tasks.spawn(task::boxed(accept_all(listener, tls, backend, stop.clone(), tasks.clone())));
        Ok(Server { address, stop, tasks })
    }

    /// Removes this node's client URL from the registry, if an earlier run advertised one.
    pub async fn withdraw(node: quorate_runtime_tokio::Node) {
        if let Err(error) = cluster::withdraw(node.cluster(), node.id()).await {
            debug!(%error, "cannot check whether this node is listed for etcd clients");
        }
    }

    /// Closes the listener, and each connection once its calls have been answered.
    pub async fn close(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

fn default_url(address: SocketAddr, is_secure: bool, advertised: Option<&str>) -> String {
    let (scheme, port) = (if is_secure { "https" } else { "http" }, address.port());
    match advertised.map(host_of).filter(|_| address.ip().is_unspecified()) {
        Some(host) if host.contains(':') && !host.starts_with('[') => {
            format!("{scheme}://[{host}]:{port}")
        }
        Some(host) => format!("{scheme}://{host}:{port}"),
        None => format!("{scheme}://{address}"),
    }
}

async fn accept_all(
    listener: TcpListener,
    mut tls: Option<ServerTls>,
    backend: Arc<Backend>,
    stop: CancellationToken,
    tasks: TaskTracker,
) {
    let room = Connections::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept an etcd client");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(here) = stream.local_addr() else { continue };
        let client = Arc::new(Client::new(peer, here, room.admit()));
        let stats = Arc::clone(&backend.hosted.etcd);
        stats.connections.fetch_add(1, Ordering::Relaxed);
        let acceptor = tls.as_mut().map(ServerTls::acceptor);
        let served = serve(stream, acceptor, Arc::clone(&backend), Arc::clone(&client));
        tasks.spawn(task::boxed(async move {
            if let Some(Err(error)) = client.place.run(served).await {
                debug!(%peer, %error, "an etcd client's connection failed");
            }
            stats.connections.fetch_sub(1, Ordering::Relaxed);
        }));
        tokio::task::yield_now().await;
    }
}

const STOPPING: &str = "the node is stopping";

type Served = Result<(), Box<dyn std::error::Error + Send + Sync>>;

async fn serve(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    backend: Arc<Backend>,
    client: Arc<Client>,
) -> Served {
    stream.set_nodelay(true)?;
    // A watch of a quiet key sends nothing that would reveal that its client is gone.
    #[cfg(not(madsim))]
    socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    let readable = backend.stop.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, stream.readable()));
    readable.await.ok_or(STOPPING)???;
    let Some(tls) = tls else { return serve_calls(stream, backend, client).await };
    let peer = stream.peer_addr()?;
    let accepted = backend.stop.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)));
    let accepted = accepted.await.ok_or(STOPPING)??;
    let stream = accepted.inspect_err(|error| log_handshake_failure(peer, error))?;
    serve_calls(stream, backend, client).await
}

async fn serve_calls(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    backend: Arc<Backend>,
    client: Arc<Client>,
) -> Served {
    let stop = backend.stop.clone();
    let service = service_fn(move |request| {
        let response = routes::respond(Arc::clone(&backend), Arc::clone(&client), request);
        response.map(Ok::<_, Infallible>).boxed()
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(SEND_BUFFER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(IDLE_TIMEOUT)
        .max_concurrent_streams(MAX_STREAMS)
        // Clients cancel many calls at once, and are otherwise taken for attackers.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_send_buf_size(SEND_BUFFER_BYTES);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(Masked::new(stream)), service));
    tokio::select! {
        biased;
        served = connection.as_mut() => return served,
        () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    timeout(CLOSE_TIMEOUT, connection).await?
}
