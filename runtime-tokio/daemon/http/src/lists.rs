//! Responses that are an array of all replies. A long one is sent as the client reads it, so that it
//! never has to fit in memory.

use std::io;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use quorate_control::access::budget::Reservation;
use quorate_control::declaration::Request;
use quorate_control::execute::{Executing, execute};
use quorate_control::operations::node::Doctor;
use quorate_control::protocol::Reply;
use tokio::sync::mpsc;

use super::ApiState;
use super::problem::Problem;

/// A response is streamed once it exceeds this many bytes. A later failure can only cut it off.
const CHUNK_BYTES: usize = 256 << 10;
/// The copies of an element between the registry and the socket.
const COPIES: usize = 5;

struct Elements {
    work: Option<Executing>,
    replies: mpsc::Receiver<Reply>,
    /// Whether failing checks are the content, and not an error of the request.
    is_report: bool,
    count: usize,
    has_ended: bool,
    reservation: Reservation,
}

/// Executes `request`, and responds with its replies.
pub(super) async fn respond(state: &ApiState, request: Request) -> Result<Response, Problem> {
    let (sender, replies) = mpsc::channel(1);
    let mut elements = Elements {
        is_report: request.get::<Doctor>().is_some(),
        work: Some(execute(Arc::clone(&state.handles), request, sender)),
        replies,
        count: 0,
        has_ended: false,
        reservation: Reservation::new(true),
    };
    let first = elements.next_chunk(b"[").await?;
    let body = if elements.has_ended { first.into() } else { elements.stream_after(first) };
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

impl Elements {
    fn stream_after(self, first: Bytes) -> Body {
        let rest = stream::try_unfold(self, |mut elements| async move {
            if elements.has_ended {
                return Ok(None);
            }
            let chunk = elements.next_chunk(b"").await;
            let chunk = chunk.map_err(|problem| io::Error::other(format!("{problem:?}")))?;
            Ok::<_, io::Error>(Some((chunk, elements)))
        });
        Body::from_stream(stream::iter([Ok(first)]).chain(rest))
    }

    async fn next_chunk(&mut self, start: &[u8]) -> Result<Bytes, Problem> {
        let mut chunk = start.to_vec();
        let mut reserved = 0;
        while chunk.len() < CHUNK_BYTES && !self.has_ended {
            match self.next_reply().await {
                Some(Reply::Failure(failure)) if !self.is_report || self.count == 0 => {
                    return Err(failure.into());
                }
                Some(Reply::End | Reply::Failure(_)) | None => {
                    chunk.push(b']');
                    self.has_ended = true;
                }
                Some(reply) => {
                    chunk.extend((self.count > 0).then_some(b','));
                    self.count += 1;
                    let document = reply.document().expect("a list has only documents");
                    serde_json::to_writer(&mut chunk, &document).expect("a Vec can grow");
                    reserved = reserved.max(COPIES * chunk.len());
                    self.reservation.resize(reserved)?;
                }
            }
        }
        Ok(chunk.into())
    }

    async fn next_reply(&mut self) -> Option<Reply> {
        if let Some(work) = &mut self.work {
            tokio::select! {
                biased;
                reply = self.replies.recv() => return reply,
                () = work => self.work = None,
            }
        }
        self.replies.recv().await
    }
}
