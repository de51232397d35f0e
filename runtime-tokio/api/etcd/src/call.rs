//! One call: its sender, and its requests in either encoding.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use quorate_runtime_tokio::node::cluster::kv::MAX_VALUE_BYTES;
use serde_json::Value;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use crate::access::Access;
use crate::backend::Backend;
use crate::codec::RawCodec;
use crate::errors;
use crate::reply::{Format, Message, Reply};

/// Maximum size of a write, as in etcd, in bytes.
pub(crate) const MAX_REQUEST_BYTES: usize = MAX_VALUE_BYTES;

/// Maximum size of a message that is read at all. JSON may have twice as many bytes.
const MAX_MESSAGE_BYTES: usize = MAX_REQUEST_BYTES + (512 << 10);

/// Time within which the request of a unary call must arrive.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Call {
    pub(crate) backend: Arc<Backend>,
    pub(crate) access: Access,
    pub(crate) format: Format,
    /// Whether the client would rather have an error than wait for a leader.
    pub(crate) requires_leader: bool,
    pub(crate) requests: Requests,
}

/// The messages that a client sends.
pub(crate) enum Requests {
    Grpc(Box<Streaming<bytes::Bytes>>),
    /// The body until it has ended, and its bytes that are not parsed yet.
    Json(Option<Incoming>, Vec<u8>),
}

fn exceeds_limit(bytes: impl std::fmt::Display) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {MAX_MESSAGE_BYTES})"
    ))
}

impl Requests {
    pub(crate) fn new(format: Format, body: Incoming) -> Requests {
        match format {
            Format::Grpc => Requests::Grpc(Box::new(Streaming::new_request(
                RawCodec,
                body,
                None,
                Some(MAX_MESSAGE_BYTES),
            ))),
            Format::Json => Requests::Json(Some(body), Vec::new()),
        }
    }

    /// Returns the next message, or `None` once the client has sent all. Cancel safe.
    pub(crate) async fn next<M: Message>(&mut self) -> Result<Option<M>, Status> {
        match self {
            Requests::Grpc(messages) => {
                let bytes = messages.message().await.map_err(|status| match status.code() {
                    Code::OutOfRange => exceeds_limit(
                        status
                            .message()
                            .split(' ')
                            .find(|it| it.parse::<u64>().is_ok())
                            .unwrap_or("more"),
                    ),
                    _ => status,
                })?;
                let decoded = bytes.map(M::decode).transpose();
                decoded.map_err(|error| {
                    Status::internal(format!("grpc: error unmarshalling request: {error}"))
                })
            }
            Requests::Json(body, buffer) => {
                let mistyped = || {
                    Status::invalid_argument("a field has the wrong type, or is not valid base64")
                };
                next_document(body, buffer)
                    .await?
                    .map(|it| M::read(it, &[]).ok_or_else(mistyped))
                    .transpose()
            }
        }
    }
}

async fn next_document(
    body: &mut Option<Incoming>,
    buffer: &mut Vec<u8>,
) -> Result<Option<Value>, Status> {
    loop {
        // Parsing a long document again for each of its chunks would take quadratic time.
        if body.is_none() || buffer.trim_ascii_end().ends_with(b"}") {
            let mut documents = serde_json::Deserializer::from_slice(buffer).into_iter::<Value>();
            match documents.next() {
                Some(Ok(document)) => {
                    let length = documents.byte_offset();
                    buffer.drain(..length);
                    return Ok(Some(document));
                }
                Some(Err(error)) if !error.is_eof() || body.is_none() => {
                    return Err(Status::invalid_argument(format!("invalid JSON: {error}")));
                }
                _ => {}
            }
        }
        let Some(open) = body else { return Ok(None) };
        match poll_fn(|cx| Pin::new(&mut *open).poll_frame(cx)).await {
            Some(Ok(frame)) => buffer.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(error)) => return Err(Status::cancelled(error.to_string())),
            None => *body = None,
        }
        if buffer.len() > 2 * MAX_MESSAGE_BYTES {
            return Err(exceeds_limit(buffer.len()));
        }
    }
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

/// Returns the error for a stream that requires a leader, once there has been none for a while.
pub(crate) async fn leader_lost(backend: &Backend, is_required: bool) -> Status {
    if !is_required {
        std::future::pending::<()>().await;
    }
    drop(backend.is_leaderless.subscribe().wait_for(|it| *it).await);
    errors::no_leader()
}
