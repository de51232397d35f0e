//! The body of a request, which is streamed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, Response, StatusCode, header};
use quorate_runtime_tokio::task;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::headers;

/// How long the rest of a body is discarded after an early response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a program may take to answer `Expect: 100-continue`. Some never do.
const CONSENT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of a request's interim responses that wait for the client. Further ones are dropped.
pub(crate) const MAX_INTERIM: usize = 8;

/// Takes a program's interim responses, such as 103, to the client.
pub(crate) type InterimSender = mpsc::Sender<Box<Response<()>>>;

/// Why a client's body has broken off.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    #[error(transparent)]
    Http1(#[from] hyper::Error),
    #[error(transparent)]
    Http2(#[from] h2::Error),
}

/// A body as it arrives from a client.
pub(crate) enum RequestBody {
    Http1(Incoming),
    Http2(h2::RecvStream),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        let stream = match self.get_mut() {
            RequestBody::Http1(body) => {
                return Pin::new(body).poll_frame(cx).map_err(UploadError::from);
            }
            RequestBody::Http2(stream) => stream,
        };
        if let Some(data) = ready!(stream.poll_data(cx)).transpose()? {
            stream.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        Poll::Ready(ready!(stream.poll_trailers(cx))?.map(|it| Ok(Frame::trailers(it))))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Http1(body) => body.is_end_stream(),
            RequestBody::Http2(stream) => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Http1(body) => body.size_hint(),
            RequestBody::Http2(_) => SizeHint::default(),
        }
    }
}

/// A client's body. What the program does not read is discarded, because many clients lose the response
/// if their upload is reset.
#[derive(Default)]
pub(crate) struct Upload {
    /// `None` if there is none, or it has ended.
    body: Option<RequestBody>,
    /// Ends when the program asks for the body. The first read tells the client to send it.
    consent: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl Upload {
    pub(crate) fn wrap(request: Request<RequestBody>, interim: InterimSender) -> Request<Upload> {
        let mut request = request.map(|body| Upload {
            body: Some(body).filter(|it| !it.is_end_stream()),
            consent: None,
        });
        let expectation = request.headers().get(header::EXPECT);
        let is_expected =
            expectation.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let answered = is_expected.then(|| Arc::new(Notify::new()));
        if let Some(answered) = answered.clone() {
            let consent = async move { drop(timeout(CONSENT_TIMEOUT, answered.notified()).await) };
            request.body_mut().consent = Some(Box::pin(consent));
        }
        hyper::ext::on_informational(&mut request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                return answered.iter().for_each(|it| it.notify_one());
            }
            let mut head = Response::new(());
            *head.status_mut() = response.status();
            head.headers_mut().clone_from(response.headers());
            headers::remove_hop_by_hop(head.headers_mut());
            head.headers_mut().remove(header::CONTENT_LENGTH);
            // It is only a hint, so a client that is slow or has HTTP/1.0 can do without.
            let _ = interim.try_send(Box::new(head));
        });
        request
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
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
