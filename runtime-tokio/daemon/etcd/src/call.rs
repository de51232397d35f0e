//! One call: its sender, and its requests in either encoding.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::body::{Body, Incoming};
use quorate_control::access::budget::Reservation;
use quorate_runtime_tokio::node::cluster::kv::MAX_VALUE_BYTES;
use tokio::time::timeout;
use tonic::Status;

use crate::access::Access;
use crate::backend::Backend;
use crate::decode::Decoder;
use crate::errors;
use crate::metrics::Metrics;
use crate::options::CALL_BYTES;
use crate::reply::{Format, Message, Reply};

/// Maximum size of a write, as in etcd, in bytes.
pub(crate) const MAX_REQUEST_BYTES: usize = MAX_VALUE_BYTES;

/// Maximum size of a message that is read at all. JSON may have twice as many bytes.
const MAX_MESSAGE_BYTES: usize = MAX_REQUEST_BYTES + (512 << 10);

/// Maximum size of a message from a client that has not authenticated. A login needs less.
const MAX_ANONYMOUS_BYTES: usize = 2 << 10;

/// The copies of a message between the socket and the log.
const COPIES: usize = 4;

/// Time within which the request of a unary call must arrive.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum wait for the request of a call that is refused.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Call {
    pub(crate) backend: Arc<Backend>,
    pub(crate) access: Access,
    pub(crate) format: Format,
    /// Whether the client would rather have an error than wait for a leader.
    pub(crate) requires_leader: bool,
    pub(crate) requests: Requests,
}

/// The messages that a client sends.
pub(crate) struct Requests {
    /// `None` once it has ended.
    body: Option<Incoming>,
    decoder: Decoder,
    /// Covers the bytes that have arrived, and the last message.
    reservation: Reservation,
    metrics: Arc<Metrics>,
}

impl Requests {
    pub(crate) fn new(
        metrics: &Arc<Metrics>,
        format: Format,
        headers: &HeaderMap,
        access: &Access,
        body: Incoming,
    ) -> Result<Requests, Status> {
        let is_gzip = match headers.get("grpc-encoding").map(|it| it.as_bytes()) {
            None | Some(b"identity") => false,
            Some(b"gzip") => true,
            Some(_) => {
                return Err(Status::unimplemented("grpc: only gzip compression is supported"));
            }
        };
        let is_authenticated = !access.caller.is_anonymous();
        let max_bytes = if is_authenticated { MAX_MESSAGE_BYTES } else { MAX_ANONYMOUS_BYTES };
        let mut reservation = Reservation::new(is_authenticated);
        reservation.resize(CALL_BYTES).map_err(errors::overloaded)?;
        Ok(Requests {
            body: Some(body),
            decoder: Decoder::new(format, is_gzip, max_bytes),
            reservation,
            metrics: Arc::clone(metrics),
        })
    }

    /// Returns the next message, or `None` once the client has sent all. Cancel safe.
    pub(crate) async fn next<M: Message>(&mut self) -> Result<Option<M>, Status> {
        loop {
            let encoded = self.decoder.next::<M>()?;
            let decoded_bytes =
                encoded.as_ref().map_or(0, |it| COPIES * it.len() + it.structure_bytes());
            let bytes = CALL_BYTES + 2 * self.decoder.buffered_bytes() + decoded_bytes;
            self.reservation.resize(bytes).map_err(errors::overloaded)?;
            if let Some(encoded) = encoded {
                return encoded.decode().map(Some);
            }
            let Some(body) = &mut self.body else { return self.decoder.finish().map(|()| None) };
            match poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await {
                Some(Ok(frame)) => {
                    let bytes = frame.into_data().unwrap_or_default();
                    self.metrics.received_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                    self.decoder.push(&bytes);
                }
                Some(Err(error)) => return Err(Status::cancelled(error.to_string())),
                None => self.body = None,
            }
        }
    }
}

/// Discards the request of a call that is refused. HTTP/1 closes a connection with an unread
/// request, which the client may already be reusing.
pub(crate) async fn drain(mut body: Incoming) {
    let discard =
        async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {} };
    // The call has its answer already, so a timeout only ends the reading.
    let _ = timeout(DRAIN_TIMEOUT, discard).await;
}

impl Call {
    /// Reads the request of a unary call. In JSON, an empty body is an empty request.
    pub(crate) async fn request<M: Message>(&mut self) -> Result<M, Status> {
        let is_json = self.format == Format::Json;
        let request = timeout(READ_TIMEOUT, self.requests.next()).await;
        let request = request
            .map_err(|_| Status::deadline_exceeded("the request did not arrive in time"))??;
        request
            .or_else(|| is_json.then(M::default))
            .ok_or_else(|| Status::internal("the call has no request"))
    }

    /// Serves a call with one request and one response.
    pub(crate) async fn unary<M: Message, R: Message>(
        mut self,
        handle: impl AsyncFnOnce(&Arc<Backend>, &Access, M) -> Result<R, Status>,
    ) -> Result<Reply, Status> {
        let request = self.request().await?;
        Ok(self.format.unary(&handle(&self.backend, &self.access, request).await?))
    }
}

/// Returns the error that ends a stream: the listener is closing, or the stream requires a leader and
/// there has been none for a while.
pub(crate) async fn interrupted(backend: &Backend, requires_leader: bool) -> Status {
    let mut is_leaderless = backend.is_leaderless.subscribe();
    let leader_lost = async { drop(is_leaderless.wait_for(|it| *it).await) };
    tokio::select! {
        () = backend.closed() => errors::stopped(),
        () = leader_lost, if requires_leader => errors::no_leader(),
    }
}
