//! Accepts clients' connections, within limits on their number and on the time that they may sit idle.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use nix::sys::resource::{Resource, getrlimit};
use quorate_platform::peer::is_relayed;
use quorate_runtime_tokio::net::BACKLOG;
use quorate_runtime_tokio::task;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tracing::{debug, error, warn};

use crate::Shared;
use crate::headers::Client;
use crate::headers::MAX_HEADERS;
use crate::respond::respond;

/// Maximum number of clients' connections, if the limit on open files allows it.
const MAX_CONNECTIONS: u64 = 16_384;
/// Maximum size of a request's headers, in bytes.
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// Maximum number of concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may wait for its next request. Load balancers reuse theirs for a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// How long a request or a WebSocket may go without a byte in either direction.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection to a local program takes another descriptor, and the node needs the rest.
pub(crate) fn max_connections() -> usize {
    let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(1_024, |(soft, _)| soft);
    MAX_CONNECTIONS.min(files / 6) as usize
}

pub(crate) fn tls(shared: &Shared) -> Result<TlsAcceptor, rustls::Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(shared.certificates.clone());
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}

/// A client's connection. It counts towards the limit after an upgrade too, and fails once it is silent for too long.
pub(crate) struct Accepted {
    stream: TcpStream,
    shared: Arc<Shared>,
    _permit: OwnedSemaphorePermit,
    has_progressed: bool,
    silence: Pin<Box<tokio::time::Sleep>>,
}

impl Accepted {
    fn watch<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.has_progressed |= polled.is_ready();
        while polled.is_pending() && self.silence.as_mut().poll(cx).is_ready() {
            if !std::mem::take(&mut self.has_progressed) {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.silence.set(sleep(SILENCE_TIMEOUT));
        }
        polled
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        self.shared.instances.traffic.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, out);
        self.watch(cx, polled)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Returns the next connection for which there is room, or `None` once the ingress is closing.
pub(crate) async fn accept(
    shared: &Arc<Shared>,
    socket: &TcpListener,
) -> Option<(Accepted, SocketAddr)> {
    let traffic = &shared.instances.traffic;
    loop {
        let accepted = shared.closing.run_until_cancelled(socket.accept()).await?;
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "the ingress cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&shared.connections).try_acquire_owned() else {
            if traffic.refused.fetch_add(1, Ordering::Relaxed).wrapping_add(1).is_power_of_two() {
                warn!(
                    limit = max_connections(),
                    "the ingress has too many connections, and refuses new ones"
                );
            }
            continue;
        };
        // This fails only if the client has already hung up.
        if stream.set_nodelay(true).is_ok() {
            traffic.connections.fetch_add(1, Ordering::Relaxed);
            let silence = Box::pin(sleep(SILENCE_TIMEOUT));
            let shared = Arc::clone(shared);
            return Some((
                Accepted { stream, shared, _permit: permit, has_progressed: false, silence },
                from,
            ));
        }
    }
}

pub(crate) async fn serve_http(shared: Arc<Shared>, socket: TcpSocket, tls: Option<TlsAcceptor>) {
    let loaded = async {
        shared.has_routes.cancelled().await;
        if shared.https_port.is_some() {
            shared.has_certificates.cancelled().await;
        }
    };
    let socket = match shared
        .closing
        .run_until_cancelled(loaded)
        .await
        .map(|()| socket.listen(BACKLOG.into()))
    {
        Some(Ok(socket)) => socket,
        Some(Err(error)) => {
            return error!(%error, "the ingress cannot listen: free its port, and restart the node");
        }
        None => return,
    };
    while let Some((stream, from)) = accept(&shared, &socket).await {
        let serve = serve_connection(Arc::clone(&shared), stream, from, tls.clone());
        shared.tasks.spawn(task::boxed(async move {
            if let Err(error) = serve.await {
                debug!(%from, %error, "a connection to the ingress has failed");
            }
        }));
    }
}

async fn serve_connection(
    shared: Arc<Shared>,
    stream: Accepted,
    from: SocketAddr,
    tls: Option<TlsAcceptor>,
) -> io::Result<()> {
    let here = stream.stream.local_addr()?;
    let has_proxies = !shared.proxies.is_empty();
    let is_tls = tls.is_some();
    // The mark is certain only once a request has arrived.
    let client = LazyLock::new(move || Client {
        ip: from.ip().to_canonical(),
        is_tls,
        is_relayed: has_proxies && is_relayed(from, here),
    });
    let (stream, is_http2) = match tls {
        Some(tls) => {
            let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            (Either::Left(Box::new(stream)), is_http2)
        }
        None => (Either::Right(stream), false),
    };
    let was_used = Arc::new(AtomicBool::new(false));
    let own = (Arc::clone(&shared), Arc::clone(&was_used));
    let service = service_fn(move |request| {
        own.1.store(true, Ordering::Relaxed);
        let shared = Arc::clone(&own.0);
        let client = *client;
        async move { Ok::<_, Infallible>(respond(&shared, client, request).await) }
    });
    let stream = TokioIo::new(stream);
    if !is_http2 {
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).title_case_headers(true);
        builder.max_buf_size(MAX_HEADER_BYTES as usize).max_headers(MAX_HEADERS);
        builder.max_header_size(MAX_HEADER_BYTES as usize).preserve_header_case(true);
        let mut connection = pin!(builder.serve_connection(stream, service).with_upgrades());
        if let Some(ended) = shared.closing.run_until_cancelled(&mut connection).await {
            return ended.map_err(io::Error::other);
        }
        connection.as_mut().graceful_shutdown();
        return connection.await.map_err(io::Error::other);
    }
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEADER_BYTES);
    builder.timer(TokioTimer::new()).keep_alive_interval(IDLE_TIMEOUT);
    let mut connection = pin!(builder.serve_connection(stream, service));
    let idle = async {
        sleep(IDLE_TIMEOUT).await;
        while was_used.swap(false, Ordering::Relaxed) {
            sleep(IDLE_TIMEOUT).await;
        }
    };
    tokio::select! {
        ended = &mut connection => return ended.map_err(io::Error::other),
        () = idle => {}
        () = shared.closing.cancelled() => {}
    }
    // The requests in progress continue.
    connection.as_mut().graceful_shutdown();
    connection.await.map_err(io::Error::other)
}
