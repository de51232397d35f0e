//! Replies in either encoding. A reply is produced only as fast as the client reads it.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use quorate_control::access::budget::hold;
use serde_json::json;
use tonic::{Code, Status};

use crate::access::Client;
use crate::errors;
use crate::json::Json;

/// A message with both encodings.
pub(crate) trait Message: prost::Message + Json + 'static {}

impl<M: prost::Message + Json + 'static> Message for M {}

/// The encoding of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc,
    Json,
}

/// Returns the start of a gRPC message of `length` bytes.
pub(crate) fn grpc_prefix(length: usize, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(5 + capacity);
    bytes.push(0);
    bytes.extend((length as u32).to_be_bytes());
    bytes
}

impl Format {
    fn encode(self, message: &impl Message, (before, after): (&str, &str)) -> Bytes {
        if self == Format::Json {
            let mut text = before.to_owned();
            message.write(&[], &mut text);
            return (text + after).into();
        }
        let length = message.encoded_len();
        let mut bytes = grpc_prefix(length, length);
        message.encode(&mut bytes).expect("a Vec can grow");
        bytes.into()
    }

    /// Encodes the only message of a reply.
    pub(crate) fn unary(self, message: &impl Message) -> Reply {
        Reply::Whole(self.encode(message, ("", "")))
    }

    /// Encodes one message of a stream. In JSON it is one line, and one HTTP chunk.
    pub(crate) fn streamed(self, message: &impl Message) -> Bytes {
        self.encode(message, ("{\"result\":", "}\n"))
    }

    pub(crate) fn respond(self, result: Result<Reply, Status>) -> Response<ReplyBody> {
        let (reply, code) = match (result, self) {
            (Ok(reply), _) => (reply, StatusCode::OK),
            (Err(status), Format::Grpc) => return status.into_http(),
            (Err(status), Format::Json) => {
                let text = status.message();
                let document =
                    json!({ "error": text, "code": status.code() as i32, "message": text });
                (Reply::Whole(document.to_string().into()), http_status(status.code()))
            }
        };
        let mut response = Response::new(ReplyBody { reply: Some(reply), format: Some(self) });
        let kind = if self == Format::Grpc { "application/grpc" } else { "application/json" };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        *response.status_mut() = code;
        response
    }

    /// Returns the last frame of a reply, if it needs one.
    fn end(self, status: &Status) -> Option<Frame<Bytes>> {
        if self == Format::Grpc {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).ok()?;
            return Some(Frame::trailers(trailers));
        }
        if status.code() == Code::Ok {
            return None;
        }
        let (code, http) = (status.code() as i32, http_status(status.code()));
        let error = json!({
            "code": code, "grpc_code": code, "http_code": http.as_u16(),
            "http_status": http.canonical_reason(), "message": status.message(),
        });
        Some(Frame::data(format!("{{\"error\":{error}}}\n").into()))
    }
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded => StatusCode::REQUEST_TIMEOUT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The encoded bytes of a successful reply.
pub(crate) enum Reply {
    Whole(Bytes),
    /// Ends at the first error.
    Chunks(BoxStream<'static, Result<Bytes, Status>>),
}

impl Reply {
    /// Counts each message against the memory budget until `client` has read it.
    pub(crate) fn held(self, client: Arc<Client>) -> Result<Reply, Status> {
        let held = move |bytes| hold(bytes, Some(&client.place)).map_err(errors::response_dropped);
        match self {
            Reply::Whole(bytes) => held(bytes).map(Reply::Whole),
            Reply::Chunks(chunks) => Ok(Reply::Chunks(chunks.map(move |it| held(it?)).boxed())),
        }
    }
}

/// The body of a response: a reply, and then the call's status. The default is empty.
#[derive(Default)]
pub(crate) struct ReplyBody {
    reply: Option<Reply>,
    /// `None` once the status has been sent.
    format: Option<Format>,
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let next = match &mut self.reply {
            Some(Reply::Chunks(chunks)) => ready!(chunks.poll_next_unpin(cx)),
            whole => match whole.take() {
                Some(Reply::Whole(bytes)) => Some(Ok(bytes)),
                _ => None,
            },
        };
        let status = match next {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.reply = None;
        Poll::Ready(self.format.take().and_then(|format| format.end(&status)).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.format.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match (&self.reply, self.format) {
            (Some(Reply::Whole(bytes)), Some(Format::Json)) => {
                SizeHint::with_exact(bytes.len() as u64)
            }
            _ => SizeHint::default(),
        }
    }
}
