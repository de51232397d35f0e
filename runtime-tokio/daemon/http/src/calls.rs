//! Proxies calls between programs through any node: to any instance of a service, to the leader, or
//! to the owner of a key.
//!
//! [`Caller`](quorate_core::apps::service::call) chooses the target, enforces the deadline and
//! decides whether to retry on another instance. Responses, including errors, are passed through
//! unchanged. Requests with idempotent methods (RFC 9110, 9.2.2) may be executed twice. Each call
//! uses its own connection.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri, Version, header,
};
use bytes::Bytes;
use futures_util::stream;
use hyper::client::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use quorate_app_host::registry::Registry;
use quorate_app_host::relay;
use quorate_app_host::services::prometheus::host_and_port;
use quorate_app_host::services::{Known, Services};
use quorate_core::apps::record::APPS;
use quorate_core::apps::ring::{Partition, partition};
use quorate_core::apps::service::Instance;
use quorate_core::apps::service::backoff::Backoff;
use quorate_core::apps::service::call::{
    AttemptOutcome, Call as Open, Caller, Next, Target, Then, Whom,
};
use quorate_core::apps::service::catalog::{Catalog, Filter};
use quorate_core::apps::values::{Mode, Name};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::clock::Clock;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_runtime_tokio::task;
use quorate_runtime_tokio::trace::{self, SpanKind};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::debug;

use crate::measure::traces;
use crate::problem::Problem;

/// Hop-by-hop headers (RFC 9110, 7.6.1), which are removed in both directions.
const HOP_BY_HOP: [HeaderName; 9] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
];
/// Request headers that are addressed to this node.
const FOR_THE_NODE: [HeaderName; 3] = [header::EXPECT, header::HOST, header::AUTHORIZATION];

/// Maximum number of headers in a response, as in the ingress.
const MAX_HEADERS: usize = 1_000;

/// What an instance has sent: a response, or bytes that are not one.
type Answer = Result<Response<Body>, hyper::Error>;

/// A request to be proxied to a service.
#[derive(Clone, Debug)]
pub struct Call {
    /// The target service.
    pub service: Name,
    /// The lock or singleton whose holder must receive the call. If `None`, any instance may
    /// receive it.
    pub leader: Option<String>,
    /// Maximum time until the response begins.
    pub within: Duration,
    /// The request to send. Its URI is a path. A [`Backoff`] among its extensions sets the pauses
    /// between retries.
    pub request: Request<Bytes>,
}

/// The reason why a call received no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// No application known to this node offers the service.
    Unknown(Name),
    /// No instance responded before the deadline. Contains the error of the last attempt.
    Late(Name, String),
    /// The connection failed after the request was sent, so its outcome is unknown. The call is not
    /// retried.
    Broken(Name, String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Unknown(service) => write!(
                f,
                "no application offers `{service}`. Calls reach only applications (`quorate app list`), not instances \
                 added with `quorate service register`"
            ),
            CallError::Late(service, why) => {
                write!(f, "`{service}` did not respond in time: {why}")
            }
            CallError::Broken(service, why) => {
                write!(
                    f,
                    "`{service}` may or may not have processed the request, which is not retried: {why}"
                )
            }
        }
    }
}

impl std::error::Error for CallError {}

/// A reverse proxy that sends calls to service instances.
#[derive(Debug)]
pub struct Calls {
    node: Node,
    known: Known,
    clock: Clock,
    caller: Mutex<Caller>,
    zones: Option<Services>,
}

impl Calls {
    /// Creates a proxy that finds instances in this node's service catalogue.
    #[must_use]
    pub fn new(node: Node, catalog: Known) -> Calls {
        Calls { node, known: catalog, clock: Clock::start(), caller: Mutex::default(), zones: None }
    }

    /// Lets the proxy call the instances that are imported from other zones.
    #[must_use]
    pub fn with_zones(self, services: Services) -> Calls {
        Calls { zones: Some(services), ..self }
    }

    /// Selects the instances in the zone whose ID begins with `name`, or in this one for `local`.
    pub(crate) async fn zone(&self, name: Option<&str>) -> Result<Whom, Problem> {
        let name = match name {
            None => return Ok(Whom::Anybody),
            Some("local") => return Ok(Whom::InZone(None)),
            Some(name) => name.trim_start_matches("zone-"),
        };
        let view = Registry::new(self.node.cluster()).heard().await.unwrap_or_default();
        let records = view.apps().filter_map(|(_, app)| app.zone.as_ref());
        let zones = records
            .flat_map(|it| it.peers().map(|(id, _)| (*id, Some(*id))).chain([(it.own, None)]));
        let mut found: BTreeMap<_, _> =
            zones.filter(|(id, _)| id.to_string().starts_with(name)).collect();
        if found.len() > 1 {
            return Err(Problem::usage(format!(
                "`{name}` matches several zones: use a complete ID from `quorate zone status --json`"
            )));
        }
        found.pop_first().map(|(_, zone)| Whom::InZone(zone)).ok_or_else(|| {
            Problem::usage(format!(
                "`{name}` does not identify a zone: use `local`, or an ID from `quorate zone status`"
            ))
        })
    }

    /// Calls a service, and returns the response as soon as its headers arrive.
    ///
    /// # Errors
    ///
    /// Fails if no instance responds.
    pub async fn call(&self, call: Call) -> Result<Response<Body>, CallError> {
        self.forward(None, Whom::Anybody, call, &mut false).await
    }

    /// Calls the instance that owns `key` in the ring that offers the service. [`Call::leader`] is
    /// ignored.
    ///
    /// # Errors
    ///
    /// Fails if no ring offers the service, or if no instance responds.
    pub async fn call_owner(&self, key: &[u8], call: Call) -> Result<Response<Body>, CallError> {
        self.forward(Some(key), Whom::Anybody, call, &mut false).await
    }

    /// Returns the ring that offers `service`, and the partition that contains `key`.
    async fn partition_of(
        &self,
        service: &Name,
        key: &[u8],
    ) -> Result<(Name, Partition), CallError> {
        let view = Registry::new(self.node.cluster()).heard().await;
        let found = view.ok().and_then(|view| {
            let mut rings = view.apps().filter(|(_, app)| app.definition.mode == Mode::Ring);
            let (ring, app) =
                rings.find(|(_, app)| app.definition.service.contains_key(service))?;
            Some((ring.clone(), partition(key, app.definition.partitions())))
        });
        found.ok_or_else(|| CallError::Unknown(service.clone()))
    }

    /// Makes a call, and sets `delivered` once some instance may have received it.
    pub(crate) async fn forward(
        &self,
        key: Option<&[u8]>,
        among: Whom,
        call: Call,
        delivered: &mut bool,
    ) -> Result<Response<Body>, CallError> {
        let ring_partition = match key {
            Some(key) => Some(self.partition_of(&call.service, key).await?),
            None => None,
        };
        let Call { service, leader, within, request } = call;
        let until = Instant::now() + within;
        if !self.is_offered(&service).await {
            return Err(CallError::Unknown(service));
        }
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let ends = self.clock.now().after_ms(within_ms);
        let backoff = request.extensions().get::<Backoff>().copied().unwrap_or_default();
        let mut open =
            Open::new(service.clone(), ends, is_idempotent(request.method())).with_backoff(backoff);
        let mut attempted = false;
        loop {
            let recipient = match (&ring_partition, &leader) {
                (Some((ring, partition)), _) => {
                    timeout_at(until, self.owner(ring, *partition)).await
                }
                (None, Some(name)) => timeout_at(until, self.holder(name)).await,
                (None, None) => Ok(among),
            };
            let recipient = recipient.unwrap_or(Whom::Nobody);
            let target = match self.next(&mut open, recipient) {
                Next::Ask(target) => target,
                Next::Wait => {
                    sleep(Duration::from_millis(open.pause_ms())).await;
                    continue;
                }
                Next::Late(why) if attempted => return Err(CallError::Late(service, why)),
                Next::Late(why) => {
                    let name = leader.as_deref().filter(|_| ring_partition.is_none());
                    return Err(CallError::Late(
                        service,
                        no_target(recipient, name).unwrap_or(why),
                    ));
                }
            };
            attempted = true;
            let (answer, came) = match self.traced_attempt(&service, &target, &request, until).await
            {
                Ok(answer) => (Some(answer), AttemptOutcome::Answer),
                Err(came) => (None, came),
            };
            *delivered |= !matches!(came, AttemptOutcome::Unreached(_));
            if let AttemptOutcome::Unreached(why) | AttemptOutcome::Broken(why) = &came {
                debug!(%service, instance = target.id, why, "a call failed");
            }
            // The caller's clock may be slightly behind the timer.
            let now = if Instant::now() < until { self.clock.now() } else { ends };
            let then = self.caller().heard(now, &mut open, &target.id, came);
            match (answer, then) {
                (Some(answer), _) => {
                    return answer.map_err(|error| {
                        CallError::Broken(
                            service,
                            format!("its response is not valid HTTP: {error}"),
                        )
                    });
                }
                (None, Then::Late(why)) => return Err(CallError::Late(service, why)),
                (None, Then::Broken(why)) => return Err(CallError::Broken(service, why)),
                (None, Then::GoOn | Then::Answered) => {}
            }
        }
    }

    /// Makes an attempt in a span of its own, which becomes the parent of the program's spans.
    async fn traced_attempt(
        &self,
        service: &Name,
        target: &Target,
        request: &Request<Bytes>,
        until: Instant,
    ) -> Result<Answer, AttemptOutcome> {
        let Some(span) = trace::child("call") else {
            return self.attempt(service, target, request, until).await;
        };
        let span = span
            .named(format!("call {service}"))
            .kind(SpanKind::Client)
            .text("server.address", &target.address)
            .number("server.port", target.port.into());
        let mut request = request.clone();
        traces::propagate(&span, request.headers_mut());
        let result = Box::pin(self.attempt(service, target, &request, until)).await;
        match &result {
            Ok(Ok(response)) => traces::end(span, response.status()),
            Ok(Err(_)) => span.error(Some("invalid response")).end(),
            Err(AttemptOutcome::Unreached(_)) => span.error(Some("unreachable")).end(),
            Err(_) => span.error(Some("no response")).end(),
        }
        result
    }

    /// Sends a request on a new connection.
    async fn attempt(
        &self,
        service: &Name,
        target: &Target,
        request: &Request<Bytes>,
        until: Instant,
    ) -> Result<Answer, AttemptOutcome> {
        let address = host_and_port(&target.address, target.port);
        let instance =
            self.known.borrow().as_ref().and_then(|it| it.get(service, &target.id).cloned());
        let connect = async {
            let instance = instance.ok_or("the instance has stopped")?;
            if let Some(origin) = &instance.origin {
                let zones = self.zones.as_ref().ok_or("the instance is in another zone")?;
                return Ok(Box::new(zones.connect(service, instance.node, origin).await?)
                    as Box<dyn Connection>);
            }
            let stream = relay::connect(&address).await.map_err(|error| error.to_string())?;
            let _ = stream.set_nodelay(true);
            Ok::<_, String>(Box::new(stream))
        };
        let silent = || format!("{address} did not respond");
        let stream =
            timeout_at(until, connect).await.map_err(|_| AttemptOutcome::Unreached(silent()))?;
        let stream =
            stream.map_err(|why| AttemptOutcome::Unreached(format!("{address}: {why}")))?;
        timeout_at(until, send(stream, &address, request))
            .await
            .map_err(|_| AttemptOutcome::Broken(silent()))?
    }

    fn caller(&self) -> MutexGuard<'_, Caller> {
        self.caller.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next(&self, open: &mut Open, recipient: Whom) -> Next {
        let (catalog, now) = (self.known.borrow(), self.clock.now());
        // A node that was removed from its cluster has no catalogue.
        let none = Catalog::default();
        self.caller().next(now, open, catalog.as_ref().unwrap_or(&none), recipient)
    }

    /// Returns whether an application has an instance of the service, or is defined to offer it.
    /// The definition counts because a singleton has no instance while it moves, and calls should
    /// wait for it.
    async fn is_offered(&self, service: &Name) -> bool {
        let filter = Filter::of(service.clone());
        let runs =
            |catalog: &Catalog| catalog.find(&filter).any(|found| found.instance.app.is_some());
        if self.known.borrow().as_ref().is_some_and(runs) {
            return true;
        }
        let view = Registry::new(self.node.cluster()).heard().await;
        view.is_ok_and(|view| {
            view.apps().any(|(_, app)| {
                let is_shared = app.zone.is_some()
                    && app.definition.zones.iter().any(|it| it.services.contains(service));
                is_shared || !app.stopped && app.definition.service.contains_key(service)
            })
        })
    }

    /// Returns the current owner of a partition. Looked up again for each attempt, so that a call
    /// follows its key.
    async fn owner(&self, ring: &Name, partition: Partition) -> Whom {
        match Registry::new(self.node.cluster()).owner(ring, partition).await {
            Ok((Some((owner, _)), _)) => Whom::On(owner.node.0),
            _ => Whom::Nobody,
        }
    }

    /// Returns the node that holds the lock `name`, or else the node that runs the singleton of
    /// that name, in this zone or another.
    async fn holder(&self, name: &str) -> Whom {
        for name in [name.to_owned(), format!("{APPS}{name}")] {
            if let Ok(Some(view)) = self.node.cluster().name(name, Read::Local).await
                && let Some(holder) = view.holder
            {
                return Whom::On(holder.node);
            }
        }
        let Ok(name) = name.parse() else { return Whom::Nobody };
        let filter = Filter::default();
        let is_imported = |it: &Instance| it.origin.is_some() && it.app.as_ref() == Some(&name);
        let node = self
            .known
            .borrow()
            .as_ref()
            .and_then(|it| Some(it.find_where(&filter, is_imported).next()?.instance.node));
        node.map_or(Whom::Nobody, |node| Whom::On(node.0))
    }
}

trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

async fn send(
    stream: Box<dyn Connection>,
    address: &str,
    request: &Request<Bytes>,
) -> Result<Answer, AttemptOutcome> {
    let unreached = |why: &dyn fmt::Display| AttemptOutcome::Unreached(format!("{address}: {why}"));
    let mut builder = Builder::new();
    builder
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .max_headers(MAX_HEADERS);
    let (mut connection, driven) =
        builder.handshake(TokioIo::new(stream)).await.map_err(|error| unreached(&error))?;
    // The task ends when the response body has been read or dropped.
    drop(task::spawn(async move {
        if let Err(error) = driven.await {
            debug!(%error, "the connection of a proxied call closed early");
        }
    }));
    let forwarded = forwarded_request(address, request).map_err(|error| unreached(&error))?;
    let mut answer = match connection.send_request(forwarded).await {
        Ok(answer) => answer.map(Body::new),
        // A retry would get the same, and open the breaker of an instance that serves other paths.
        Err(error) if error.is_parse() => return Ok(Err(error)),
        Err(error) => return Err(AttemptOutcome::Broken(format!("{address}: {error}"))),
    };
    remove_hop_by_hop(answer.headers_mut());
    // The program takes the instance's address for its own name.
    let location = answer.headers().get(header::LOCATION).and_then(|it| it.to_str().ok());
    let path = location.and_then(|it| it.strip_prefix("http://")?.strip_prefix(address));
    if let Some(path) = path.filter(|it| it.starts_with('/')).and_then(|it| it.parse().ok()) {
        answer.headers_mut().insert(header::LOCATION, path);
    }
    *answer.version_mut() = Version::HTTP_11;
    if request.method() == Method::HEAD {
        // A body of unknown size, or the server would add `Content-Length: 0` where the program sent no length.
        *answer.body_mut() = Body::from_stream(stream::empty::<std::io::Result<Bytes>>());
    }
    Ok(Ok(answer))
}

/// Explains why a call for a specific instance found no target.
fn no_target(recipient: Whom, name: Option<&str>) -> Option<String> {
    Some(match (recipient, name) {
        (Whom::Anybody, _) => return None,
        (Whom::InZone(_), _) => "no healthy instance is known in that zone".to_owned(),
        (Whom::Nobody, Some(name)) => {
            format!("`{name}` is neither a held lock nor a running singleton")
        }
        (Whom::Nobody, None) => "no node owns the key at the moment".to_owned(),
        (Whom::On(node), _) => {
            format!("the call is for node {}, which has no healthy instance", node.short())
        }
    })
}

/// Builds the request that is forwarded to the program.
fn forwarded_request(
    address: &str,
    request: &Request<Bytes>,
) -> Result<Request<Body>, axum::http::Error> {
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let mut forwarded = Request::builder().method(request.method()).uri(path.parse::<Uri>()?);
    if let Some(headers) = forwarded.headers_mut() {
        headers.clone_from(request.headers());
        remove_hop_by_hop(headers);
        for name in &FOR_THE_NODE {
            headers.remove(name);
        }
        // Strict servers answer 411 to a POST without a length, even an empty one.
        let has_body = [Method::POST, Method::PUT, Method::PATCH].contains(request.method());
        if has_body || headers.contains_key(header::CONTENT_LENGTH) {
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from(request.body().len()));
        }
        headers.insert(header::HOST, HeaderValue::try_from(address)?);
        // Mark the request as proxied, so that the target, especially another node, does not
        // mistake it for one from the node's owner.
        headers.append(header::VIA, HeaderValue::from_static("1.1 quorate"));
    }
    forwarded.body(Body::from(request.body().clone()))
}

/// Removes the hop-by-hop headers: the standard ones, and those listed in the `Connection` header.
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    // With a transfer coding the length is not that of the content (RFC 9112, 6.3).
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    for name in named.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}

fn is_idempotent(method: &Method) -> bool {
    method.is_safe() || [Method::PUT, Method::DELETE].contains(method)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn an_unusual_response_is_passed_on_and_an_invalid_one_is_not_retried() {
        let many = "a: b\r\n".repeat(200);
        for (headers, is_valid) in
            [(&many[..], true), ("a: b\r\n c\r\n", true), ("a b: c\r\n", false)]
        {
            let (near, mut far) = tokio::io::duplex(1 << 16);
            let request = Request::default();
            let respond = async {
                far.read_u8().await.unwrap();
                let response = format!("HTTP/1.1 204 No Content\r\n{headers}\r\n");
                far.write_all(response.as_bytes()).await.unwrap();
            };
            let (sent, ()) = tokio::join!(send(Box::new(near), "a:1", &request), respond);
            assert_eq!(sent.expect("the instance has answered").is_ok(), is_valid, "{headers}");
        }
    }

    #[test]
    fn hop_by_hop_headers_are_not_forwarded() {
        let request = Request::builder()
            .method("PUT")
            .uri("/a%20b?c=d")
            .header("authorization", "Bearer qrt_1")
            .header("connection", "close, x-hop")
            .header("keep-alive", "timeout=5")
            .header("x-hop", "1")
            .header("x-kept", "2");
        let request = request.body(Bytes::from_static(b"x")).unwrap();
        let forwarded = forwarded_request("127.0.0.1:80", &request).unwrap();
        assert_eq!(forwarded.uri(), "/a%20b?c=d");
        let mut names: Vec<&str> = forwarded.headers().keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["content-length", "host", "via", "x-kept"]);
        assert!(is_idempotent(&Method::PUT) && !is_idempotent(&Method::POST));
    }
}
