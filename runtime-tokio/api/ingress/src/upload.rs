//! The body of a request, which is streamed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, StatusCode, header};
use quorate_runtime_tokio::task;
use tokio::sync::Notify;
use tokio::time::timeout;

/// How long the rest of a body is discarded after an early response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a program may take to answer `Expect: 100-continue`. Some never do.
const CONSENT_TIMEOUT: Duration = Duration::from_millis(500);

/// A client's body. What the program does not read is discarded, because many clients lose the response
/// if their upload is reset.
#[derive(Default)]
pub(crate) struct Upload {
    /// `None` if there is none, or it has ended.
    body: Option<Incoming>,
    /// Ends when the program asks for the body. The first read tells the client to send it.
    consent: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl Upload {
    pub(crate) fn wrap(request: Request<Incoming>) -> Request<Upload> {
        let mut request = request.map(|body| Upload {
            body: Some(body).filter(|it| !it.is_end_stream()),
            consent: None,
        });
        let expectation = request.headers().get(header::EXPECT);
        if expectation.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
            let answered = Arc::new(Notify::new());
            let sender = Arc::clone(&answered);
            hyper::ext::on_informational(&mut request, move |response| {
                if response.status() == StatusCode::CONTINUE {
                    sender.notify_one();
                }
            });
            let consent = async move { drop(timeout(CONSENT_TIMEOUT, answered.notified()).await) };
            request.body_mut().consent = Some(Box::pin(consent));
        }
        request
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if let Some(consent) = &mut self.consent {
            ready!(consent.as_mut().poll(cx));
            self.consent = None;
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        self.body.take_if(|_| !matches!(frame, Some(Ok(_))));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // The runtime drops its tasks when it ends.
        let is_running = tokio::runtime::Handle::try_current().is_ok();
        let is_arriving = is_running && self.consent.is_none();
        if let Some(mut body) = self.body.take().filter(|body| is_arriving && !body.is_end_stream())
        {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            task::spawn(timeout(LINGER_TIMEOUT, discard));
        }
    }
}
