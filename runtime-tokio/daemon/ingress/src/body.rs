//! The body of a response, which is streamed.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{HeaderName, HeaderValue};
use quorate_core::machine::NodeId;
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::access::Visit;
use crate::routes::{Connection, Use};

type Polled = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

pub(crate) struct ResponseBody {
    source: Source,
    /// The node of the instance that has answered.
    pub(crate) instance: Option<NodeId>,
    /// It is logged when the body is dropped.
    pub(crate) visit: Option<Visit>,
}

enum Source {
    Relayed(Relayed),
    /// The ingress's own text.
    Own(Bytes),
    Ended,
}

/// How the end of a response is recognised, and what happens to it when its instance stops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It has a length or chunks, so a client notices if it is cut.
    Framed,
    /// Only the end of the connection marks its end. That may come from a stop after this `drain`.
    Unframed(Duration),
    /// A stream of events, which would delay a stop until its timeout. It is ended, and clients reconnect.
    Endless,
    /// A call of gRPC. If it is cut, it gets a status on which clients try again.
    Grpc,
}

/// A program's response. Its connection is kept for another request once it has ended.
struct Relayed {
    body: Incoming,
    connection: Option<Connection>,
    used: Use,
    kind: Kind,
    has_ended: bool,
    /// Ends the response early.
    cut: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl ResponseBody {
    pub(crate) fn own(text: String) -> ResponseBody {
        ResponseBody { source: Source::Own(text.into()), instance: None, visit: None }
    }

    pub(crate) fn empty(instance: NodeId) -> ResponseBody {
        ResponseBody { source: Source::Ended, instance: Some(instance), visit: None }
    }

    pub(crate) fn relayed(
        body: Incoming,
        connection: Connection,
        used: Use,
        kind: Kind,
    ) -> ResponseBody {
        let cut = match kind {
            Kind::Endless => Some(&used.0.withdrawn),
            Kind::Grpc => Some(&used.0.lost),
            Kind::Framed | Kind::Unframed(_) => None,
        };
        let cut = cut.map(|token| Box::pin(token.clone().cancelled_owned()));
        let instance = Some(used.0.node);
        let relayed =
            Relayed { body, connection: Some(connection), used, kind, has_ended: false, cut };
        ResponseBody { source: Source::Relayed(relayed), instance, visit: None }
    }
}

/// Why a response is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the program's response has broken off: {0}")]
    Connection(#[from] hyper::Error),
    #[error("the program was stopped before it had finished its response")]
    Stopped,
}

impl Relayed {
    fn poll(&mut self, cx: &mut Context<'_>) -> Polled {
        let frame = Pin::new(&mut self.body).poll_frame(cx).map_err(BodyError::from);
        self.has_ended = match &frame {
            Poll::Ready(Some(Ok(frame))) => frame.is_trailers(),
            other => matches!(other, Poll::Ready(None)),
        };
        let is_cut = frame.is_pending()
            && self.cut.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_ready());
        match (self.kind, &frame) {
            (Kind::Endless, _) if is_cut => Poll::Ready(None),
            (Kind::Grpc, _) if is_cut => Poll::Ready(Some(Ok(unavailable()))),
            (Kind::Grpc, Poll::Ready(Some(Err(_)))) => Poll::Ready(Some(Ok(unavailable()))),
            (Kind::Unframed(drain), Poll::Ready(None)) if self.used.0.has_drained_for(drain) => {
                Poll::Ready(Some(Err(BodyError::Stopped)))
            }
            _ => frame,
        }
    }
}

fn unavailable() -> Frame<Bytes> {
    let trailers = [("grpc-status", "14"), ("grpc-message", "the instance has stopped")];
    let header = |(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
    Frame::trailers(trailers.into_iter().map(header).collect::<HeaderMap>())
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let ResponseBody { source, visit, .. } = self.get_mut();
        let (frame, is_last) = match source {
            Source::Relayed(relayed) => {
                let frame = ready!(relayed.poll(cx));
                let has_more = matches!(&frame, Some(Ok(frame)) if frame.is_data());
                (frame, !has_more || relayed.body.is_end_stream())
            }
            Source::Own(text) => (Some(Ok(Frame::data(std::mem::take(text)))), true),
            Source::Ended => (None, true),
        };
        if let Some(visit) = visit {
            visit.on_frame(frame.as_ref(), is_last);
        }
        if is_last {
            *source = Source::Ended;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Relayed(relayed) => relayed.body.is_end_stream(),
            Source::Own(_) => false,
            Source::Ended => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Relayed(relayed) => relayed.body.size_hint(),
            Source::Own(text) => SizeHint::with_exact(text.len() as u64),
            Source::Ended => SizeHint::with_exact(0),
        }
    }
}

impl Drop for Relayed {
    fn drop(&mut self) {
        if let Some(connection) =
            self.connection.take().filter(|_| self.has_ended || self.body.is_end_stream())
        {
            self.used.0.keep(connection);
        }
    }
}
