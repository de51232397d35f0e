//! Accepts connections, and serves HTTP/2 or HTTP/1.1 on each.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use quorate_control::access::connections::Connections;
use quorate_control::access::log_handshake_failure;
use quorate_control::handles::NodeHandles;
use quorate_control::protocol::{Code, Failure};
use quorate_core::apps::service::host_of;
use quorate_runtime_tokio::net::with_backlog;
use quorate_runtime_tokio::task;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::access::Client;
use crate::authority::Masked;
use crate::backend::Backend;
use crate::options::{Config, Endpoint, Options, usage};
use crate::tls::{Acceptor, ServerTls, TlsFiles, common_name};
use crate::{cors, lifecycle, periodic, probes, routes};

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

/// The running listeners and their connections.
pub struct Server {
    /// The address that the first listener for clients is bound to.
    pub address: SocketAddr,
    backend: Arc<Backend>,
    tasks: TaskTracker,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Server").field(&self.address).finish()
    }
}

/// A bound endpoint.
struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<ServerTls>,
    /// Whether its address was given with both schemes.
    is_tls_optional: bool,
    serves_clients: bool,
}

async fn bind_all(options: &Options) -> Result<Vec<Listener>, Failure> {
    let files = &options.tls;
    let wants_tls =
        *files != TlsFiles::default() || options.endpoints.iter().any(|it| it.is_secure);
    if files.certificate.is_none() && wants_tls {
        return Err(usage("`etcd_certificate` is missing, so nothing would be encrypted"));
    }
    let tls = wants_tls.then(|| ServerTls::new(files.clone(), options.tls_policy.clone()));
    let tls = tls.transpose().map_err(|why| usage(&why.to_string()))?;
    let mut listeners = Vec::new();
    for &Endpoint { ref address, is_secure, serves_clients } in &options.endpoints {
        let is_tls_optional = options.endpoints.iter().any(|it| {
            (&it.address, it.serves_clients) == (address, serves_clients)
                && it.is_secure != is_secure
        });
        if is_tls_optional && !is_secure {
            continue;
        }
        let unbound = |error| {
            let message = format!("cannot listen for etcd clients on {address}: {error}");
            Failure::new(Code::Listen, message)
        };
        let socket = TcpListener::bind(address).await.and_then(with_backlog).map_err(unbound)?;
        let address = socket.local_addr().map_err(unbound)?;
        let tls = tls.clone().filter(|_| is_secure);
        listeners.push(Listener { socket, address, tls, is_tls_optional, serves_clients });
    }
    Ok(listeners)
}

impl Server {
    /// Starts serving etcd clients from the registry of `handles`.
    ///
    /// # Errors
    ///
    /// The settings are unusable, or the address cannot be bound.
    pub async fn open(config: Config, handles: NodeHandles) -> Result<Server, Failure> {
        Server::open_with(config.into(), handles).await
    }

    /// Like [`open`](Self::open). The caller must also call [`run`](Self::run).
    #[doc(hidden)]
    pub async fn open_with(mut options: Options, handles: NodeHandles) -> Result<Server, Failure> {
        let listeners = bind_all(&options).await?;
        let first = listeners.iter().find(|listener| listener.serves_clients);
        let first = first.ok_or_else(|| usage("no address is for clients"))?;
        let address = first.address;
        if options.urls.is_empty() {
            options.urls.push(default_url(address, first.tls.is_some(), handles.node.address()));
        }
        let _ = handles.etcd.url.set(options.urls[0].clone());
        handles.etcd.flag_sets_quota.store(options.quota_bytes.is_some(), Ordering::Relaxed);
        handles.etcd.flag_sets_history_age.store(options.retention.is_some(), Ordering::Relaxed);
        let backend = Backend::new(handles, options).await;
        let backend = backend.map_err(|error| Failure::failed(error.to_string()))?;
        let tasks = TaskTracker::new();
        let own = || Arc::clone(&backend);
        let background = [
            own().follow_registry().boxed(),
            own().follow_leader().boxed(),
            periodic::run(own()).boxed(),
        ];
        for work in background {
            tasks.spawn(task::boxed(backend.stop.clone().run_until_cancelled_owned(work)));
        }
        let clients = Connections::new();
        // Clients cannot take the places of the probes.
        let monitors = Connections::new();
        for listener in listeners {
            let room = Arc::clone(if listener.serves_clients { &clients } else { &monitors });
            tasks.spawn(task::boxed(accept_all(listener, room, own(), tasks.clone())));
        }
        Ok(Server { address, backend, tasks })
    }

    /// Loads the initial snapshot, and calls `on_ready` once clients are served. Returns when the
    /// node has to stop: without an error if it has been removed from its cluster.
    #[doc(hidden)]
    pub fn run<'a>(
        &'a self,
        on_ready: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<(), Failure>> {
        lifecycle::run(&self.backend, on_ready).boxed()
    }

    /// Removes this node's client URL from the registry, if an earlier run advertised one.
    pub async fn withdraw(node: quorate_runtime_tokio::Node) {
        if let Err(error) = periodic::withdraw(node.cluster(), node.id()).await {
            debug!(%error, "cannot check whether this node is listed for etcd clients");
        }
    }

    /// Closes the listener, and each connection once its calls have been answered.
    pub async fn close(self) {
        self.backend.stop.cancel();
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
    Listener { socket, mut tls, is_tls_optional, serves_clients, .. }: Listener,
    room: Arc<Connections>,
    backend: Arc<Backend>,
    tasks: TaskTracker,
) {
    let mut is_open = backend.is_open.subscribe();
    let mut accept = async || {
        let accepted = socket.accept().await;
        // A client whose connection is not answered keeps using the other members.
        drop(is_open.wait_for(|is_open| *is_open || !serves_clients).await);
        accepted
    };
    while let Some(accepted) = backend.stop.run_until_cancelled(accept()).await {
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept an etcd client");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let client = Arc::new(Client::new(peer, room.admit()));
        let stats = Arc::clone(&backend.handles.etcd);
        stats.connections.fetch_add(serves_clients.into(), Ordering::Relaxed);
        let acceptor = tls.as_mut().map(ServerTls::acceptor);
        let served = serve(
            stream,
            acceptor,
            is_tls_optional,
            Arc::clone(&backend),
            Arc::clone(&client),
            serves_clients,
        );
        tasks.spawn(task::boxed(async move {
            if let Some(Err(error)) = client.place.run(served).await {
                debug!(%peer, %error, "an etcd client's connection failed");
            }
            stats.connections.fetch_sub(serves_clients.into(), Ordering::Relaxed);
        }));
        tokio::task::yield_now().await;
    }
}

const STOPPING: &str = "the node is stopping";

type Served = Result<(), Box<dyn std::error::Error + Send + Sync>>;

async fn serve(
    stream: TcpStream,
    mut tls: Option<Acceptor>,
    is_tls_optional: bool,
    backend: Arc<Backend>,
    client: Arc<Client>,
    serves_clients: bool,
) -> Served {
    stream.set_nodelay(true)?;
    // A watch of a quiet key sends nothing that would reveal that its client is gone.
    #[cfg(not(madsim))]
    socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    let readable = backend.stop.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, stream.readable()));
    readable.await.ok_or(STOPPING)???;
    if is_tls_optional && !begins_handshake(&stream).await? {
        tls = None;
    }
    let Some(tls) = tls else { return serve_calls(stream, backend, client, serves_clients).await };
    let peer = stream.peer_addr()?;
    let accepted = backend.stop.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)));
    let accepted = accepted.await.ok_or(STOPPING)??;
    let stream = accepted.inspect_err(|error| log_handshake_failure(peer, error))?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    if let Some(certificate) = certificate.filter(|_| backend.options.certificates_name_users) {
        client.certified_name.get_or_init(|| common_name(certificate).unwrap_or_default());
    }
    serve_calls(stream, backend, client, serves_clients).await
}

async fn begins_handshake(stream: &TcpStream) -> std::io::Result<bool> {
    /// The type of TLS's first record.
    const HANDSHAKE: u8 = 22;
    let mut first = [0];
    timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await??;
    Ok(first == [HANDSHAKE])
}

async fn serve_calls(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    backend: Arc<Backend>,
    client: Arc<Client>,
    serves_clients: bool,
) -> Served {
    let max_streams = backend.options.max_streams.unwrap_or(MAX_STREAMS).clamp(1, MAX_STREAMS);
    let service = service_fn(|request: Request<Incoming>| {
        let backend = Arc::clone(&backend);
        if !serves_clients {
            return async move { Ok(probes::respond(&backend, request.uri()).await) }.boxed();
        }
        let client = Arc::clone(&client);
        match backend.options.permitted_origin(request.headers()) {
            Some(origin) => cors::respond(backend, client, request, origin).map(Ok).boxed(),
            None => routes::respond(backend, client, request).map(Ok::<_, Infallible>).boxed(),
        }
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
        .max_concurrent_streams(max_streams)
        // Clients cancel many calls at once, and are otherwise taken for attackers.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_send_buf_size(SEND_BUFFER_BYTES);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(Masked::new(stream)), service));
    tokio::select! {
        biased;
        served = connection.as_mut() => return served,
        () = backend.stop.cancelled() => {}
        () = backend.closed(), if serves_clients => {}
    }
    connection.as_mut().graceful_shutdown();
    timeout(CLOSE_TIMEOUT, connection.boxed()).await?
}
