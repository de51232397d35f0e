//! The HTTP listener. Accepts connections, and enforces limits on them before a request reaches the
//! router.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1::{self, Parts};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::{Layer, Service, ServiceExt, service_fn};
use tower_http::cors::CorsLayer;
use tracing::{Instrument, Span, debug, info, warn};

use super::access::ConnectionInfo;
use super::console::Root;
use super::cors::Origins;
use super::half_close::{HangupStream, Waiting};
use super::problem::Problem;
use super::store_routers::StoreRouters;
use super::tls::{Certificate, Tls};
use super::{ApiState, consul, router};
use quorate_control::access::connections::{Connection, Connections};
use quorate_control::access::log_handshake_failure;
use quorate_control::handles::NodeHandles;
use quorate_control::owner::Owner;
use quorate_control::protocol::{Code, Failure};
use quorate_runtime_tokio::net::with_backlog;
use quorate_runtime_tokio::task;

/// Timeout for receiving a request's headers, and for an idle connection between requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Time in which the requests in progress may finish when the listener closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum length of a request's path and query, in bytes. Enough for two fully percent-encoded
/// keys of 4,096 bytes.
const MAX_ADDRESS_BYTES: usize = 32 << 10;
/// Maximum total size of a request's headers, in bytes.
const MAX_HEADERS_BYTES: usize = 16 << 10;
/// Maximum number of bytes read for a request line and its headers. A longer request receives an
/// error response without a body.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// The configuration of an HTTP listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    pub address: String,
    /// Whether the address was configured explicitly. If not, the node runs without HTTP when the
    /// address is in use.
    pub asked_for: bool,
    /// The TLS certificate, if connections are encrypted.
    pub certificate: Option<Certificate>,
}

/// A running HTTP listener and its connections.
#[derive(Debug)]
pub struct Door {
    /// The address that the listener is bound to.
    pub address: SocketAddr,
    /// The URL at which this machine reaches it.
    pub url: String,
    /// Set for the listener that the owner's clients find by themselves.
    owner: Option<Owner>,
    stopping: CancellationToken,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Door {
    /// Starts serving the HTTP API for `handles`, also to the pages of `origins`. Returns `None` if
    /// the address cannot be bound and was not configured explicitly.
    pub async fn open(
        listen: Listen,
        origins: &Origins,
        handles: NodeHandles,
    ) -> Result<Option<Door>, Failure> {
        let (branches, cors) = (Arc::new(StoreRouters::new(&handles)), origins.layer());
        let owner = handles.owner.clone();
        let api = ApiState::new(handles);
        let stopping = api.stopping.clone();
        let routers = Routers { first: router::router(api), branches, tls: None, cors };
        let door = Door::open_for(listen, routers, owner).await?;
        Ok(door.map(|door| Door { stopping, ..door }))
    }

    /// Starts serving the Consul-compatible API for the service catalogue of `handles`.
    pub async fn open_for_consul(
        address: String,
        handles: NodeHandles,
    ) -> Result<Option<Door>, Failure> {
        let listen = Listen { address, asked_for: true, certificate: None };
        let (first, branches) = (consul::router(ApiState::new(handles)), Arc::default());
        Door::open_for(listen, Routers { first, branches, tls: None, cors: None }, None).await
    }

    async fn open_for(
        listen: Listen,
        routers: Routers,
        owner: Option<Owner>,
    ) -> Result<Option<Door>, Failure> {
        let Listen { address, asked_for, certificate } = listen;
        let tls = certificate.map(Tls::new).transpose()?.map(Arc::new);
        let listener = match TcpListener::bind(&address).await.and_then(with_backlog) {
            Ok(listener) => listener,
            Err(error) if asked_for => {
                let message = format!("cannot listen for HTTP on {address}: {error}");
                return Err(Failure::new(Code::Listen, message));
            }
            Err(error) => {
                info!(address, %error, "HTTP is disabled because the default address is unavailable; choose another with `--http ADDR`");
                return Ok(None);
            }
        };
        let address =
            listener.local_addr().map_err(|error| Failure::new(Code::Listen, error.to_string()))?;

        // Before the first response, so that a client that is refused finds the new token.
        let url = local_url(if tls.is_some() { "https" } else { "http" }, address);
        if let Some(Err(failure)) = owner.as_ref().map(|owner| owner.listen(url.clone())) {
            warn!(%failure, "the owner's clients will not find a token");
        }

        let server = Door {
            address,
            url,
            owner,
            stopping: CancellationToken::new(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        let routers = Routers { tls, ..routers };
        server.tasks.spawn(task::boxed(accept_all(
            listener,
            routers,
            server.stop.clone(),
            server.tasks.clone(),
        )));
        Ok(Some(server))
    }

    /// Makes `/readyz` fail, so that load balancers stop sending requests before [`close`](Self::close).
    pub fn announce_shutdown(&self) {
        self.stopping.cancel();
    }

    /// Stops accepting connections, ends streams and waits, and lets other requests finish.
    pub async fn close(self) {
        self.owner.iter().for_each(Owner::stop);
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Returns a URL of the listener at `address` that no other process of this machine can have.
fn local_url(scheme: &str, mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        let is_v6_only = address.is_ipv6()
            && std::fs::read("/proc/sys/net/ipv6/bindv6only").is_ok_and(|it| it.starts_with(b"1"));
        address.set_ip(match is_v6_only {
            true => IpAddr::V6(Ipv6Addr::LOCALHOST),
            false => IpAddr::V4(Ipv4Addr::LOCALHOST),
        });
    }
    format!("{scheme}://{address}")
}

/// The router for the node and its main store, the routers for secondary stores, and the listener's
/// TLS and CORS settings.
#[derive(Clone)]
struct Routers {
    first: Router,
    branches: Arc<StoreRouters>,
    tls: Option<Arc<Tls>>,
    cors: Option<Arc<CorsLayer>>,
}

async fn accept_all(
    listener: TcpListener,
    routers: Routers,
    stop: CancellationToken,
    tasks: TaskTracker,
) {
    let room = Connections::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let place = Arc::new(room.admit());
        let (routers, stop) = (routers.clone(), stop.clone());
        tasks.spawn(task::boxed(async move {
            let served = serve(stream, peer, Arc::clone(&place), routers, &stop);
            let overdue = async {
                stop.cancelled().await;
                tokio::time::sleep(CLOSE_TIMEOUT).await;
            };
            tokio::select! {
                _ = place.run(served) => {}
                () = overdue => debug!(%peer, "aborted an HTTP request, because the node stops"),
            }
        }));
        tokio::task::yield_now().await;
    }
}

/// Serves one connection until it closes.
async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    place: Arc<Connection>,
    routers: Routers,
    stop: &CancellationToken,
) {
    let Ok(here) = stream.local_addr() else { return };
    let _ = stream.set_nodelay(true);
    let ends = ConnectionInfo { peer, here, secure: routers.tls.is_some(), place: Some(place) };
    let Some(tls) = &routers.tls else {
        return serve_requests(stream, ends, routers, stop.clone()).await;
    };
    match timeout(HEAD_TIMEOUT, tls.acceptor().accept(stream)).await {
        Ok(Ok(stream)) => serve_requests(stream, ends, routers, stop.clone()).await,
        Ok(Err(error)) => log_handshake_failure(peer, &error),
        Err(_) => debug!(%peer, "TLS handshake timed out"),
    }
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ends: ConnectionInfo,
    Routers { first: router, branches, cors, .. }: Routers,
    stop: CancellationToken,
) {
    let (stream, waiting) = (HangupStream::new(stream), Waiting::default());
    let is_waiting = waiting.clone();
    let answer =
        hyper::service::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            let mut request = request.map(Body::new);
            let (router, branches) = (router.clone(), Arc::clone(&branches));
            request.extensions_mut().insert(ends.clone());
            let waiting = is_waiting.clone();
            waiting.set(false);
            request.extensions_mut().insert(waiting.clone());
            let cors = cors.clone().filter(|_| request.headers().contains_key(header::ORIGIN));
            async move {
                let respond =
                    move |request| respond(router.clone(), Arc::clone(&branches), request);
                let answer = match cors {
                    Some(cors) => {
                        Box::pin(cors.layer(service_fn(respond)).oneshot(request)).await?
                    }
                    None => respond(request).await?,
                };
                let kind = answer.headers().get(header::CONTENT_TYPE);
                waiting.set(
                    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream")),
                );
                Ok::<_, Infallible>(answer)
            }
        });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES)
        .half_close(true)
        .serve_connection(TokioIo::new(stream.clone()), answer);
    let ended = tokio::select! {
        biased;
        ended = &mut connection => ended,
        () = stream.abandoned(&waiting) => return,
        () = stop.cancelled() => {
            std::pin::Pin::new(&mut connection).graceful_shutdown();
            if !waiting.get() && let Err(error) = connection.await {
                debug!(%error, "an HTTP connection closed early");
            }
            return;
        }
    };
    let Parts { io, read_buf, .. } = connection.into_parts();
    if let Err(error) = ended {
        debug!(%error, "an HTTP connection closed early");
        if error.is_timeout() {
            // An idle connection has no pending request, so close it without a response.
            if read_buf.is_empty() {
                return;
            }
            let _ = io.into_inner().write_all(&header_timeout().to_raw_response()).await;
        }
    }
    stop.run_until_cancelled(stream.close()).await;
}

/// Passes a request to the router of the store that it addresses.
async fn respond(
    main: Router,
    branches: Arc<StoreRouters>,
    mut request: hyper::Request<Body>,
) -> Result<Response, Infallible> {
    if let Err(problem) = check_size_limits(&request) {
        return Ok(problem.into_response());
    }
    let (mut router, span) = match branches.route(request.uri()).await {
        Ok(Some((router, uri, span))) => {
            let root = Root::of(request.uri().path());
            request.extensions_mut().insert(root);
            *request.uri_mut() = uri;
            (router, span)
        }
        Ok(None) => (main, Span::none()),
        Err(problem) => return Ok(problem.into_response()),
    };
    router.call(request).instrument(span).await
}

/// Checks a request's URI and headers against the size limits.
fn check_size_limits(request: &hyper::Request<Body>) -> Result<(), Problem> {
    let address = request.uri().path_and_query().map_or(0, |address| address.as_str().len());
    if address > MAX_ADDRESS_BYTES {
        let message = format!(
            "the URL is {address} bytes long, and the limit is {MAX_ADDRESS_BYTES}: send values in the request body"
        );
        return Err(Problem::new(StatusCode::URI_TOO_LONG, Code::Usage, message));
    }
    let headers = request.headers().iter();
    let bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
    if bytes > MAX_HEADERS_BYTES {
        let message =
            format!("the headers total {bytes} bytes, and the limit is {MAX_HEADERS_BYTES}");
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        return Err(Problem::new(status, Code::Usage, message));
    }
    Ok(())
}

/// Returns the error for a client that starts a request and does not finish its headers in time.
fn header_timeout() -> Problem {
    let message =
        format!("the request headers were not received within {} s", HEAD_TIMEOUT.as_secs());
    Problem::new(StatusCode::REQUEST_TIMEOUT, Code::Usage, message)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    /// Sends `request` without closing the connection, and returns the whole response.
    async fn answer_to(request: &[u8]) -> String {
        exchange(request, false).await
    }

    /// `/wait` answers after a minute and is cancelled by a hang-up; other paths answer after a second.
    async fn exchange(bytes: &[u8], half_close: bool) -> String {
        exchange_until(bytes, half_close, CancellationToken::new()).await
    }

    async fn exchange_until(bytes: &[u8], half_close: bool, stop: CancellationToken) -> String {
        let (mut client, server) = duplex(1 << 20);
        let here = SocketAddr::from(([127, 0, 0, 1], 1));
        let first = Router::new().fallback(|request: axum::extract::Request| async move {
            let waits = request.uri() == "/wait";
            request.extensions().get::<Waiting>().unwrap().set(waits);
            tokio::time::sleep(Duration::from_secs(if waits { 60 } else { 1 })).await;
            "here"
        });
        let routers = Routers { first, branches: Arc::default(), tls: None, cors: None };
        tokio::spawn(serve_requests(
            server,
            ConnectionInfo { peer: here, here, secure: false, place: None },
            routers,
            stop,
        ));
        client.write_all(bytes).await.unwrap();
        if half_close {
            client.shutdown().await.unwrap();
        }
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test(start_paused = true)]
    async fn an_unfinished_request_gets_a_408() {
        let half = answer_to(b"GET / HTTP/1.1\r\nHost: a\r\n").await;
        assert!(half.starts_with("HTTP/1.1 408 Request Timeout\r\n"), "{half}");
        assert!(half.contains("application/problem+json") && half.ends_with('}'), "{half}");
        let second = answer_to(b"GET / HTTP/1.1\r\nHost: a\r\n\r\nGET").await;
        assert!(second.starts_with("HTTP/1.1 200") && second.contains("HTTP/1.1 408"), "{second}");
        assert_eq!(answer_to(b"").await, "", "an idle connection is closed without a response");
    }

    #[tokio::test(start_paused = true)]
    async fn a_half_close_cancels_only_a_request_that_waits() {
        let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
        let answers = async |request: String, half_close| {
            exchange(request.as_bytes(), half_close).await.matches("HTTP/1.1 200").count()
        };
        assert_eq!(answers(get("/") + &get("/"), true).await, 2);
        assert_eq!(answers(get("/wait"), true).await, 0);
        assert_eq!(answers(get("/wait") + &get("/"), false).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn closing_the_listener_cancels_only_a_request_that_waits() {
        for (path, is_answered) in [("/", true), ("/wait", false)] {
            let stop = CancellationToken::new();
            let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
            let close = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                stop.cancel();
            };
            let (answer, ()) =
                tokio::join!(exchange_until(request.as_bytes(), false, stop.clone()), close);
            assert_eq!(answer.ends_with("here"), is_answered, "{path}: {answer}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_headers_are_refused_with_a_message() {
        let long = "x".repeat(40_000);
        let address =
            answer_to(format!("GET /{long} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).await;
        assert!(address.starts_with("HTTP/1.1 414") && address.contains("40001"), "{address}");
        let headers = answer_to(format!("GET / HTTP/1.1\r\nHost: {long}\r\n\r\n").as_bytes()).await;
        assert!(headers.starts_with("HTTP/1.1 431") && headers.contains("40004"), "{headers}");
    }
}
