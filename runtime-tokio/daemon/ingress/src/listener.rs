//! Accepts connections for HTTP and HTTPS, and finds out who the client is and which protocol it speaks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime_tokio::net::BACKLOG;
use quorate_runtime_tokio::task;
use rustls::ServerConfig;
use tokio::net::TcpSocket;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tracing::{debug, error};

use crate::certificates::Resolver;
use crate::connections::{Accepted, accept};
use crate::headers::Client;
use crate::{Shared, http1, http2, proxy_protocol};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first bytes from a client that speaks HTTP/2 without TLS.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

type Stream = Either<Box<TlsStream<Accepted>>, Accepted>;

pub(crate) fn tls(shared: &Shared) -> Result<Arc<ServerConfig>, rustls::Error> {
    let provider = Arc::new(quorate_runtime_tokio::net::tls::crypto_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let resolver = Resolver { certificates: Arc::clone(&shared.certificates), address: None };
    let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

pub(crate) async fn serve_http(
    shared: Arc<Shared>,
    socket: TcpSocket,
    tls: Option<Arc<ServerConfig>>,
) {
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
    tls: Option<Arc<ServerConfig>>,
) -> io::Result<()> {
    let progress = Arc::clone(&stream.progress);
    let opened = shared.closing.run_until_cancelled(open(&shared, stream, from, tls)).await;
    match opened.transpose()? {
        Some((stream, client, true)) => {
            http2::serve(shared, stream, client, &progress).await.map_err(io::Error::other)
        }
        Some((stream, client, false)) => {
            http1::serve(shared, stream, client).await.map_err(io::Error::other)
        }
        None => Ok(()),
    }
}

/// Reads what precedes the first request. Also returns whether the client speaks HTTP/2.
async fn open(
    shared: &Shared,
    mut stream: Accepted,
    from: SocketAddr,
    tls: Option<Arc<ServerConfig>>,
) -> io::Result<(Stream, Client, bool)> {
    let mut client = Client { ip: from.ip().to_canonical(), is_tls: false };
    let mut address = stream.stream.local_addr()?.ip().to_canonical();
    // Browsers connect ahead of their requests.
    timeout(http1::IDLE_TIMEOUT, stream.read_ahead()).await??;
    if client.is_among(&shared.proxy_protocol) {
        let origin =
            timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read(&mut stream, client.ip)).await??;
        client.ip = origin.client.unwrap_or(client.ip);
        client.is_tls = origin.is_tls;
        address = origin.server.unwrap_or(address);
    }
    let Some(tls) = tls else {
        while stream.unread.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(&stream.unread)
        {
            timeout(http1::IDLE_TIMEOUT, stream.read_ahead()).await??;
        }
        let is_http2 = stream.unread.starts_with(HTTP2_PREFACE);
        return Ok((Either::Right(stream), client, is_http2));
    };
    let mut config = ServerConfig::clone(&tls);
    let certificates = Arc::clone(&shared.certificates);
    config.cert_resolver = Arc::new(Resolver { certificates, address: Some(address) });
    let handshake = TlsAcceptor::from(Arc::new(config)).accept(stream);
    let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    client.is_tls = true;
    Ok((Either::Left(Box::new(stream)), client, is_http2))
}
