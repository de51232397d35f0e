//! Server-sent events: writing streaming responses, and parsing the target of a watch.
//!
//! A client that stops reading costs only a few queued events, which count against the memory budget.
//! After a timeout, or when the budget is used up, the stream is closed, and the client can resume
//! from its last event id.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream::poll_fn;
use quorate_core::watch::Pattern;
use quorate_runtime_tokio::task;
use serde::Deserialize;
use serde_json::{Value as Document, json};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::ApiState;
use super::access::Caller;
use super::extract::{QueryParams, bytes};
use super::problem::Problem;
use quorate_control::access::budget::{Reservation, UNCOUNTED_RESPONSE_BYTES};
use quorate_control::declaration::Request;
use quorate_control::execute::execute;
use quorate_control::protocol::Reply;
use quorate_control::token::is_listed;

/// Interval between keep-alive comments on an idle stream, which proxies would otherwise close.
pub(super) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum number of events queued for a connection, and of the replies that are to become events.
pub(super) const QUEUE: usize = 1;
/// The copies of an event that wait for a client, including the replies behind it.
const COPIES: usize = 2;
/// Time after which a client that is not reading is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The header that disables response buffering in proxies, so that each event is forwarded
/// immediately.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The target of a watch: a key or a prefix, limited to what the caller may access.
#[derive(Clone, Debug)]
pub(super) struct WatchTarget {
    pub(super) pattern: Pattern,
    pub(super) caller: Caller,
}

#[derive(Deserialize)]
struct WatchQuery {
    prefix: Option<String>,
    prefix_hex: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for WatchTarget {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<WatchTarget, Problem> {
        let QueryParams(named) =
            QueryParams::<WatchQuery>::from_request_parts(parts, state).await?;
        let Ok(caller) = Caller::from_request_parts(parts, state).await;
        let prefix = bytes("prefix", named.prefix, named.prefix_hex)?;
        let pattern = match (bytes("key", named.key, named.key_hex)?, prefix) {
            (Some(_), Some(_)) => {
                return Err(Problem::usage("specify either a key or a prefix to watch, not both"));
            }
            (Some(key), None) => {
                caller.check_key(&key)?;
                Pattern::Key(key.into())
            }
            (None, prefix) => Pattern::Prefix(caller.narrowed(prefix.unwrap_or_default())?.into()),
        };
        Ok(WatchTarget { pattern, caller })
    }
}

impl WatchTarget {
    /// Returns whether this key is included in the watch.
    pub(super) fn shows(&self, key: &[u8]) -> bool {
        is_listed(key, self.pattern.prefix())
    }
}

/// Returns the client's `Last-Event-ID`, if it sent one. An empty value, which browsers send when
/// they have no id, counts as absent.
pub(super) fn last_id(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(id) = headers.get(LAST_EVENT_ID) else { return Ok(None) };
    let id = id.to_str().map_err(|_| unknown_id())?;
    Ok(Some(id).filter(|id| !id.is_empty()))
}

pub(super) fn unknown_id() -> Problem {
    Problem::usage(
        "`Last-Event-ID` is not an event id from this endpoint: omit it to start from the beginning",
    )
}

/// The sending side of one client's event stream.
#[derive(Debug)]
pub(super) struct Events {
    give: mpsc::Sender<(Event, Option<Reservation>)>,
    api: ApiState,
    caller: Caller,
}

/// The error returned when the client is no longer reading the stream.
#[derive(Debug)]
pub(super) struct Disconnected;

impl Events {
    /// Opens an event stream. Returns its sender and the HTTP response that carries it.
    pub(super) fn open(state: ApiState, caller: Caller) -> (Events, Response) {
        let (sender, mut receiver) = mpsc::channel(QUEUE);
        // The connection asks for the next event when it has sent the last one.
        let mut sending = None;
        let events = poll_fn(move |cx| {
            drop(sending.take());
            receiver.poll_recv(cx).map(|queued| {
                let (event, reservation) = queued?;
                sending = reservation;
                Some(Ok::<_, Infallible>(event))
            })
        });
        let mut response = Sse::new(events).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(BUFFERING, HeaderValue::from_static("no"));
        (Events { give: sender, api: state, caller }, response)
    }

    /// Executes a request and streams its replies, until one is not an event. The client then starts
    /// over. A failure before the first reply becomes an error response.
    pub(super) async fn relay(
        state: ApiState,
        caller: Caller,
        request: Request,
        is_event: fn(&Reply) -> bool,
    ) -> Result<Response, Problem> {
        let (sender, mut replies) = mpsc::channel(QUEUE);
        let work = task::spawn(execute(Arc::clone(&state.handles), request, sender));
        let work = AbortOnDropHandle::new(work);
        let mut next = match replies.recv().await {
            Some(Reply::Failure(failure)) => return Err(failure.into()),
            first => first,
        };
        let (mut events, response) = Events::open(state, caller);
        drop(task::spawn(async move {
            let _work = work;
            while let Some(reply) = next.filter(is_event) {
                events.send_reply(&reply, None).await?;
                next = loop {
                    tokio::select! {
                        () = events.closed() => return Err(Disconnected),
                        next = replies.recv() => break next,
                        () = sleep(KEEP_ALIVE_INTERVAL) => events.keep_alive(None).await?,
                    }
                };
            }
            Ok(())
        }));
        Ok(response)
    }

    /// Sends a reply as an event, in the form that `--json` prints, with the id from which the
    /// client can resume.
    pub(super) async fn send_reply(
        &mut self,
        reply: &Reply,
        id: Option<String>,
    ) -> Result<(), Disconnected> {
        let text = reply.document().expect("only documents become events").to_string();
        let reserve = || Reservation::for_response(COPIES * text.len(), self.caller.connection());
        let reservation = (text.len() > UNCOUNTED_RESPONSE_BYTES).then(reserve).transpose();
        let reservation = reservation.map_err(|exhausted| {
            debug!(%exhausted, "closed an event stream");
            Disconnected
        })?;
        self.send(Event::default().data(text), id, reservation).await
    }

    /// Sends a `reset` event: the missed changes are unknown, and a full listing follows.
    pub(super) async fn reset(&mut self, id: Option<String>) -> Result<(), Disconnected> {
        let document: Document = json!({ "event": "reset" });
        self.send(Event::default().data(document.to_string()), id, None).await
    }

    /// Sends a keep-alive comment, with the client's current resume id.
    pub(super) async fn keep_alive(&mut self, id: Option<String>) -> Result<(), Disconnected> {
        self.send(Event::default().comment(""), id, None).await
    }

    /// Waits until the client disconnects, or its token ends.
    pub(super) async fn closed(&self) {
        // Either result ends the stream, and the client's next request gets the reason.
        let _ = self.caller.while_valid(&self.api, self.give.closed()).await;
    }

    async fn send(
        &mut self,
        event: Event,
        id: Option<String>,
        reservation: Option<Reservation>,
    ) -> Result<(), Disconnected> {
        // End the stream if the caller's token has been revoked or has expired.
        self.caller.revalidate(&self.api).await.map_err(|_| Disconnected)?;
        let event = match id {
            Some(id) => event.id(id),
            None => event,
        };
        match timeout(STALL_TIMEOUT, self.give.send((event, reservation))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Disconnected),
        }
    }
}
