//! Delivers a request to an instance, and holds it while there is none.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::upgrade::{self, OnUpgrade};
use hyper::{Method, Request, Response, StatusCode, Version, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_app_host::instances::tunnel::{Duplex, Guard};
use quorate_app_host::instances::{Instances, Refusal};
use quorate_core::apps::definition::ingress::{Delivery, Destination};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::task;
use tokio::io::copy_bidirectional;
use tokio::sync::{SemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use crate::body::{Kind, ResponseBody};
use crate::routes::{Backend, Connection, Purpose, Route, Routes, Sender, Use};
use crate::upload::{Upload, UploadError};
use crate::{Shared, headers, websocket};

/// Maximum number of requests that a node holds.
pub(crate) const MAX_HELD: usize = 10_000;
/// Interval between attempts while the routes do not change.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a request tries another instance if a node has not accepted its connection.
const SLOW_CONNECT: Duration = Duration::from_secs(1);
/// Interval between probes of an instance whose node does not answer.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for sending the response that switches the protocol.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a request has no response from the program.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Undelivered {
    #[error("The application is not available. The request was not processed.")]
    Unavailable,
    #[error("Too many requests are waiting for the application. This one was not processed.")]
    Overloaded,
    #[error("The application did not respond. It may have processed the request.")]
    Lost,
    #[error("The application's response is not valid HTTP/1.1: {0}.")]
    Invalid(hyper::Error),
    #[error("The application's response has a transfer coding other than chunked.")]
    UnknownCoding,
    #[error("The request's body is incomplete.")]
    Abandoned,
}

impl Undelivered {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Undelivered::Abandoned => StatusCode::BAD_REQUEST,
            Undelivered::Unavailable | Undelivered::Overloaded => StatusCode::SERVICE_UNAVAILABLE,
            Undelivered::Lost | Undelivered::Invalid(_) | Undelivered::UnknownCoding => {
                StatusCode::BAD_GATEWAY
            }
        }
    }
}

/// Counts something in a gauge while it exists.
pub(crate) struct Counted<'a>(&'a AtomicU64);

impl<'a> Counted<'a> {
    pub(crate) fn new(gauge: &'a AtomicU64) -> Counted<'a> {
        gauge.fetch_add(1, Ordering::Relaxed);
        Counted(gauge)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The search for an instance that takes one request or connection.
pub(crate) struct Search<'a> {
    shared: &'a Shared,
    route: &'a Route,
    destination: &'a Destination,
    routes: watch::Receiver<Routes>,
    /// The end of the hold, once it has begun.
    deadline: Option<Instant>,
    /// The nodes that were tried, the latest last.
    tried: Vec<NodeId>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        shared: &'a Shared,
        route: &'a Route,
        destination: &'a Destination,
    ) -> Search<'a> {
        Search {
            shared,
            route,
            destination,
            routes: shared.routes.subscribe(),
            deadline: None,
            tried: Vec::new(),
        }
    }

    /// Returns the instance to try next. Waits if there is none, or if all have been tried.
    pub(crate) async fn next(&mut self) -> Result<Use, Undelivered> {
        let mut held = None::<(SemaphorePermit<'_>, Counted<'_>)>;
        loop {
            let route = self.routes.borrow_and_update().apps.get(&self.route.app).cloned();
            let route = route.ok_or(Undelivered::Unavailable)?;
            let chosen = route.choose(&self.tried);
            if let Some(chosen) =
                chosen.filter(|it| held.is_some() || !self.tried.contains(&it.0.node))
            {
                self.tried.retain(|node| *node != chosen.0.node);
                self.tried.push(chosen.0.node);
                return Ok(chosen);
            }
            let now = Instant::now();
            let deadline = *self.deadline.get_or_insert(now + route.hold);
            if now >= deadline || route.hold.is_zero() {
                return Err(Undelivered::Unavailable);
            }
            if held.is_none() {
                let permit = self.shared.held.try_acquire().map_err(|_| Undelivered::Overloaded)?;
                held = Some((permit, Counted::new(&self.route.traffic.held)));
            }
            let _ = timeout_at(deadline.min(now + RETRY_INTERVAL), self.routes.changed()).await;
        }
    }

    /// Connects to an instance. See [`Purpose`] for `is_read_only`.
    pub(crate) async fn connect(
        &self,
        backend: &Arc<Backend>,
        is_read_only: bool,
    ) -> Option<(Box<dyn Duplex>, Guard)> {
        let instances = &self.shared.instances;
        let connect =
            instances.connect_to(backend.node, &self.route.app, self.destination, is_read_only);
        let mut connect = pin!(backend.withdrawn.run_until_cancelled(connect));
        let connected = match timeout(SLOW_CONNECT, &mut connect).await {
            Ok(connected) => connected?,
            Err(_) if self.suspect(backend) && self.route.has_alternatives() => {
                return None;
            }
            Err(_) => connect.await?,
        };
        if let Err(Refusal::Unreachable(_)) = connected {
            self.suspect(backend);
        }
        let log = |error: &Refusal| debug!(app = %self.route.app, node = %backend.node.short(), %error, "cannot connect");
        connected.inspect_err(log).ok()
    }

    /// Makes requests avoid an instance until its node answers. Returns false if they already do.
    fn suspect(&self, backend: &Arc<Backend>) -> bool {
        let is_new = !backend.is_unreachable.swap(true, Ordering::Relaxed);
        if is_new {
            let instances = self.shared.instances.clone();
            let probe = await_return(
                instances,
                self.route.app.clone(),
                Arc::clone(backend),
                self.destination.clone(),
            );
            task::spawn(self.shared.closing.clone().run_until_cancelled_owned(probe));
        }
        is_new
    }

    async fn open(&self, backend: &Arc<Backend>, purpose: Purpose) -> Option<Connection> {
        let (stream, guard) = self.connect(backend, purpose.is_read_only).await?;
        if purpose.is_http2 {
            let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
            let (sender, connection) = handshake.await.ok()?;
            task::spawn(drive(connection, guard));
            return Some(Connection { sender: Sender::Http2(sender), purpose });
        }
        let mut builder = http1::Builder::new();
        builder
            .title_case_headers(true)
            .preserve_header_case(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .max_headers(headers::MAX_HEADERS);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.ok()?;
        task::spawn(drive(connection.with_upgrades(), guard));
        Some(Connection { sender: Sender::Http1(sender), purpose })
    }
}

async fn drive(connection: impl Future<Output = hyper::Result<()>>, _guard: Guard) {
    // A request in progress gets the same error.
    let _ = connection.await;
}

/// Probes an unreachable instance, so that no request has to wait for it while others can answer.
async fn await_return(instances: Instances, app: Name, backend: Arc<Backend>, to: Destination) {
    let probe = async {
        while let Err(Refusal::Unreachable(_)) =
            instances.connect_to(backend.node, &app, &to, false).await
        {
            sleep(PROBE_INTERVAL).await;
        }
    };
    backend.withdrawn.run_until_cancelled(probe).await;
    backend.is_unreachable.store(false, Ordering::Relaxed);
}

/// Sends a request whose headers are prepared. `upgrade` is the client's side if it has asked for one.
pub(crate) async fn forward(
    shared: &Arc<Shared>,
    route: &Route,
    destination: &Destination,
    mut request: Request<Upload>,
    upgrade: Option<OnUpgrade>,
) -> Result<Response<ResponseBody>, Undelivered> {
    let has_body = !request.body().is_end_stream();
    let mut delivery = Delivery::new(request.method().as_str(), has_body);
    let is_get = request.method() == Method::GET;
    let is_read_only = route.separates_reads && delivery.is_safe() && upgrade.is_none();
    let is_http2 = request.version() == Version::HTTP_2;
    let purpose = Purpose { destination: destination.clone(), is_http2, is_read_only };
    // Without either header, hyper drops the body of a GET.
    if has_body && !is_http2 && !request.headers().contains_key(header::CONTENT_LENGTH) {
        let chunked = header::HeaderValue::from_static("chunked");
        request.headers_mut().insert(header::TRANSFER_ENCODING, chunked);
    }
    // HTTP/2 needs no length for an empty body, but some servers refuse a POST without one.
    if !has_body && [Method::POST, Method::PUT, Method::PATCH].contains(request.method()) {
        let length = request.headers_mut().entry(header::CONTENT_LENGTH);
        length.or_insert(header::HeaderValue::from_static("0"));
    }
    let mut search = Search::new(shared, route, destination);
    loop {
        let used = search.next().await?;
        let backend = &used.0;
        let max_idle =
            Duration::from_millis(delivery.max_idle_ms(backend.node == shared.node.id()));
        let connection = match backend.reuse(max_idle, &purpose) {
            Some(connection) => Some(connection),
            None => search.open(backend, purpose.clone()).await,
        };
        let Some(mut connection) = connection else { continue };
        let copy = delivery.is_repeatable().then(|| copy_of(&request));
        let sent = backend.lost.run_until_cancelled(connection.sender.send(request)).await;
        let unsent = match sent {
            Some(Ok(response)) if headers::has_unknown_coding(response.headers()) => {
                return Err(Undelivered::UnknownCoding);
            }
            Some(Ok(response)) => {
                return Ok(relay(shared, route, response, (connection, used), upgrade, is_get));
            }
            Some(Err(error)) if error.error().is_parse() => {
                return Err(Undelivered::Invalid(error.into_error()));
            }
            Some(Err(error)) if is_from_client(error.error()) => {
                return Err(Undelivered::Abandoned);
            }
            Some(Err(mut error)) => {
                debug!(app = %route.app, error = %error.error(), "a request has no response");
                error.take_message()
            }
            None => None,
        };
        request =
            unsent.or_else(|| copy.filter(|_| delivery.on_lost())).ok_or(Undelivered::Lost)?;
    }
}

/// Returns whether sending a request has failed because its body did not arrive.
fn is_from_client(error: &hyper::Error) -> bool {
    error.is_user() && std::error::Error::source(error).is_some_and(|it| it.is::<UploadError>())
}

fn copy_of(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::default());
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    *copy.version_mut() = request.version();
    copy.headers_mut().clone_from(request.headers());
    copy.extensions_mut().clone_from(request.extensions());
    copy
}

fn relay(
    shared: &Arc<Shared>,
    route: &Route,
    mut response: Response<Incoming>,
    (connection, used): (Connection, Use),
    client: Option<OnUpgrade>,
    is_get: bool,
) -> Response<ResponseBody> {
    let kind = kind_of(&response, route, is_get);
    let status = response.status();
    headers::settle_length(status, response.headers_mut());
    headers::remove_hop_by_hop(response.headers_mut());
    // A client with HTTP/1.1 keeps its connection, even if the program speaks HTTP/1.0.
    *response.version_mut() = Version::HTTP_11;
    if let Some(client) = client.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
        let protocol = response.headers().get(header::UPGRADE);
        let is_websocket =
            protocol.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let program = upgrade::on(&mut response);
        let body = ResponseBody::empty(used.0.node);
        shared.tasks.spawn(task::boxed(splice(
            Arc::clone(shared),
            client,
            program,
            used,
            is_websocket,
        )));
        return response.map(|_| body);
    }
    response.map(|body| ResponseBody::relayed(body, connection, used, kind))
}

fn kind_of(response: &Response<Incoming>, route: &Route, is_get: bool) -> Kind {
    let headers = response.headers();
    let content = headers.get(header::CONTENT_TYPE);
    let is_events = content.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"));
    let has_length = response.body().size_hint().exact().is_some();
    if response.version() == Version::HTTP_2 {
        if headers::is_grpc(headers) { Kind::Grpc } else { Kind::Framed }
    } else if is_events && is_get {
        // Events that answer a POST come to an end, and their client cannot reconnect.
        Kind::Endless
    } else if has_length || headers.contains_key(header::TRANSFER_ENCODING) {
        Kind::Framed
    } else {
        Kind::Unframed(route.drain)
    }
}

/// Joins the two sides of an upgraded connection, until the instance or this node stops.
async fn splice(
    shared: Arc<Shared>,
    client: OnUpgrade,
    program: OnUpgrade,
    used: Use,
    is_websocket: bool,
) {
    let Ok(Ok((client, program))) =
        timeout(UPGRADE_TIMEOUT, async { tokio::try_join!(client, program) }).await
    else {
        return;
    };
    let mut client = TokioIo::new(client);
    let mut program = TokioIo::new(program);
    let stop = || async {
        shared.closing.run_until_cancelled(used.0.withdrawn.cancelled()).await;
    };
    let ended = match is_websocket {
        true => websocket::relay(client, program, stop).await,
        false => tokio::select! {
            copied = copy_bidirectional(&mut client, &mut program) => copied.map(drop),
            () = stop() => Ok(()),
        },
    };
    if let Err(error) = ended {
        debug!(%error, "an upgraded connection has broken off");
    }
}
