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
use crate::json::{Json, write_field};

/// A large message is sent in chunks of about this many bytes.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// A message with both encodings.
pub(crate) trait Message: prost::Message + Json + 'static {}

impl<M: prost::Message + Json + 'static> Message for M {}

/// The encoding of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc,
    Json,
}

/// A repeated field: its number and its name.
#[derive(Clone, Copy)]
pub(crate) struct List(pub(crate) u32, pub(crate) &'static str);

/// The text before and after a message in JSON.
type Envelope = (&'static str, &'static str);

pub(crate) const UNARY: Envelope = ("", "");
pub(crate) const STREAMED: Envelope = ("{\"result\":", "}\n");

/// Returns the start of a gRPC message of `length` bytes.
fn grpc_prefix(length: usize, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(5 + capacity);
    bytes.push(0);
    bytes.extend((length as u32).to_be_bytes());
    bytes
}

impl Format {
    fn encode(self, message: &impl Message, (before, after): Envelope) -> Bytes {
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
        Reply::Whole(self.encode(message, UNARY))
    }

    /// Encodes one message of a stream. In JSON it is one line, and one HTTP chunk.
    pub(crate) fn streamed(self, message: &impl Message) -> Bytes {
        self.encode(message, STREAMED)
    }

    /// Encodes a large message as the client reads it. `head` lacks the field `list`, which has `items`.
    pub(crate) fn in_chunks<H: Message, I: Iterator<Item: Message> + Clone>(
        self,
        head: &H,
        list: List,
        mut items: I,
        (before, after): Envelope,
    ) -> Result<impl Iterator<Item = Bytes> + use<H, I>, Status> {
        // The fields may be in any order, so the items can follow all others.
        let (start, end) = if self == Format::Grpc {
            let item_bytes = |item| prost::encoding::message::encoded_len(list.0, &item);
            let length = head.encoded_len() + items.clone().map(item_bytes).sum::<usize>();
            if length > i32::MAX as usize {
                return Err(Status::resource_exhausted(format!(
                    "grpc: trying to send message larger than max ({length} vs. {})",
                    i32::MAX
                )));
            }
            let mut start = grpc_prefix(length, head.encoded_len());
            head.encode(&mut start).expect("a Vec can grow");
            (start, None)
        } else {
            let mut text = before.to_owned();
            head.write(&[], &mut text);
            text.pop();
            write_field(list.1, &Vec::from_iter(items.next()), &[], &mut text);
            text.pop();
            (text.into_bytes(), Some(format!("]}}{after}").into_bytes()))
        };
        let next = move || Some(self.next_chunk(list, &mut items)).filter(|it| !it.is_empty());
        Ok([start].into_iter().chain(std::iter::from_fn(next)).chain(end).map(Bytes::from))
    }

    fn next_chunk(self, list: List, items: &mut impl Iterator<Item: Message>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut text = String::new();
        while bytes.len() + text.len() < CHUNK_BYTES
            && let Some(item) = items.next()
        {
            if self == Format::Grpc {
                prost::encoding::message::encode(list.0, &item, &mut bytes);
            } else {
                text.push(',');
                item.write(&[], &mut text);
            }
        }
        if self == Format::Grpc { bytes } else { text.into_bytes() }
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
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{Event, KeyValue, WatchResponse};

    #[test]
    fn a_message_in_chunks_equals_the_whole_one() {
        let kv = KeyValue { value: vec![7; CHUNK_BYTES / 3].into(), ..KeyValue::default() };
        let events = vec![Event { kv: Some(kv), ..Event::default() }; 10];
        let head = WatchResponse { watch_id: 1, ..WatchResponse::default() };
        let whole = WatchResponse { events: events.clone(), ..head.clone() };
        for format in [Format::Grpc, Format::Json] {
            let chunks =
                format.in_chunks(&head, List(11, "events"), events.iter().cloned(), STREAMED);
            let chunks: Vec<Bytes> = chunks.unwrap().collect();
            assert!(chunks.iter().all(|it| it.len() < 2 * CHUNK_BYTES));
            assert_eq!(chunks.concat(), format.streamed(&whole));
        }
    }
}
