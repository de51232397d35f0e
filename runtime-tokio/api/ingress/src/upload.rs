//! The body of a request, which is streamed.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use quorate_runtime_tokio::task;
use tokio::time::timeout;

/// How long the rest of a body is discarded after an early response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);

/// A client's body, or `None` if it has none or it has ended. What the program does not read is discarded,
/// because many clients lose the response if their upload is reset.
#[derive(Debug, Default)]
pub(crate) struct Upload(Option<Incoming>);

impl Upload {
    pub(crate) fn new(body: Incoming) -> Upload {
        Upload(Some(body).filter(|body| !body.is_end_stream()))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        self.0.take_if(|_| !matches!(frame, Some(Ok(_))));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // The runtime drops its tasks when it ends.
        let is_running = tokio::runtime::Handle::try_current().is_ok();
        if let Some(mut body) = self.0.take().filter(|body| is_running && !body.is_end_stream()) {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            task::spawn(timeout(LINGER_TIMEOUT, discard));
        }
    }
}
