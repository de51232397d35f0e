//! Serves a client's connection in HTTP/1.1.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};

use crate::Shared;
use crate::body::ResponseBody;
use crate::headers::{Client, MAX_HEADER_BYTES, MAX_HEADERS};
use crate::respond::respond;
use crate::upload::{MAX_INTERIM, RequestBody};

/// How long a connection may wait for its next request. Load balancers reuse theirs for a minute.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// An encoded interim response, and a sender that is dropped once it is written.
type Interim = (Bytes, oneshot::Sender<()>);

pub(crate) async fn serve(
    shared: Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    client: Client,
) -> hyper::Result<()> {
    let (outbox, queued) = mpsc::channel(1);
    let stream = TokioIo::new(WithInterim { stream, queued, current: None });
    let service =
        service_fn(|request| exchange(Arc::clone(&shared), client, request, outbox.clone()));
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).title_case_headers(true);
    builder.max_buf_size(MAX_HEADER_BYTES as usize).max_headers(MAX_HEADERS);
    builder.max_header_size(MAX_HEADER_BYTES as usize).preserve_header_case(true);
    let mut connection = pin!(builder.serve_connection(stream, service).with_upgrades());
    if let Some(ended) = shared.closing.run_until_cancelled(&mut connection).await {
        return ended;
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}

async fn exchange(
    shared: Arc<Shared>,
    client: Client,
    request: Request<Incoming>,
    outbox: mpsc::Sender<Interim>,
) -> Result<Response<ResponseBody>, Infallible> {
    // HTTP/1.0 has no interim responses.
    let takes_interim = request.version() == Version::HTTP_11;
    let (interim, mut arrived) = mpsc::channel(MAX_INTERIM);
    let mut responding = pin!(respond(&shared, client, request.map(RequestBody::Http1), interim));
    loop {
        tokio::select! {
            biased;
            Some(head) = arrived.recv(), if takes_interim => {
                let (written, is_written) = oneshot::channel();
                // Both fail only when the connection has ended, or the response is written.
                let _ = outbox.send((encode(&head), written)).await;
                let _ = is_written.await;
            }
            response = &mut responding => return Ok(response),
        }
    }
}

fn encode(head: &Response<()>) -> Bytes {
    let reason = head.status().canonical_reason().unwrap_or_default();
    let mut bytes = format!("HTTP/1.1 {} {reason}\r\n", head.status().as_str()).into_bytes();
    for (name, value) in head.headers() {
        bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    bytes.extend(b"\r\n");
    bytes.into()
}

/// Writes interim responses such as 103, which hyper's server cannot send.
///
/// One is begun only in a flush. hyper has then written all that it has, so an earlier response is complete.
struct WithInterim<S> {
    stream: S,
    queued: mpsc::Receiver<Interim>,
    current: Option<Interim>,
}

impl<S: AsyncWrite + Unpin> WithInterim<S> {
    fn poll_current(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some((bytes, _)) = &mut self.current {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => bytes.advance(count),
            }
            self.current.take_if(|(bytes, _)| bytes.is_empty());
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WithInterim<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WithInterim<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_current(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.current.is_none() {
            self.current = self.queued.try_recv().ok();
        }
        ready!(self.poll_current(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
