//! The body of a response, which is streamed.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::routes::{Connection, Use};

#[derive(Debug)]
pub(crate) enum ResponseBody {
    Relayed(Relayed),
    /// The ingress's own text, until it is sent.
    Own(Option<Bytes>),
}

/// A program's response. Its connection is kept for another request once it has ended.
#[derive(Debug)]
pub(crate) struct Relayed {
    body: Incoming,
    connection: Option<Connection>,
    used: Use,
    has_ended: bool,
    /// The application's `drain`, if only the end of the connection marks the end of the body.
    drain: Option<Duration>,
    /// Ends a stream of events, which would otherwise delay a stop until its timeout. Clients reconnect.
    withdrawn: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Relayed {
    pub(crate) fn new(
        body: Incoming,
        connection: Connection,
        used: Use,
        is_endless: bool,
        drain: Option<Duration>,
    ) -> Relayed {
        let withdrawn = is_endless.then(|| Box::pin(used.0.withdrawn.clone().cancelled_owned()));
        Relayed { body, connection: Some(connection), used, has_ended: false, drain, withdrawn }
    }
}

/// Why a response is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error(transparent)]
    Connection(#[from] hyper::Error),
    #[error("the program was stopped before it had finished its response")]
    Stopped,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let relayed = match self.get_mut() {
            ResponseBody::Relayed(relayed) => relayed,
            ResponseBody::Own(text) => {
                return Poll::Ready(text.take().map(|text| Ok(Frame::data(text))));
            }
        };
        let frame = Pin::new(&mut relayed.body).poll_frame(cx);
        relayed.has_ended = matches!(frame, Poll::Ready(None));
        if frame.is_pending()
            && relayed.withdrawn.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_ready())
        {
            return Poll::Ready(None);
        }
        if relayed.has_ended && relayed.drain.is_some_and(|it| relayed.used.0.has_drained_for(it)) {
            return Poll::Ready(Some(Err(BodyError::Stopped)));
        }
        frame.map_err(BodyError::from)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ResponseBody::Relayed(relayed) => relayed.body.is_end_stream(),
            ResponseBody::Own(text) => text.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ResponseBody::Relayed(relayed) => relayed.body.size_hint(),
            ResponseBody::Own(text) => {
                SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64)
            }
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
