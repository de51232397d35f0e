//! What happens when one side of a connection stops sending.
//!
//! A client may shut down its sending side after the request and still read the response (RFC 9112, 9.6), so end of input
//! does not cancel an ordinary request. It does cancel one that waits indefinitely, such as a watch or a campaign for a
//! lock: there it is the only sign that the client has died.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;

/// Maximum time spent discarding input after the last response.
const LINGER: Duration = Duration::from_secs(10);

/// Whether the current request of a connection is cancelled when its client stops sending. Set it only from the
/// connection's own task, after the request body was read.
#[derive(Clone, Debug, Default)]
pub(super) struct Waiting(Arc<AtomicBool>);

impl Waiting {
    pub(super) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, is_waiting: bool) {
        self.0.store(is_waiting, Ordering::Relaxed);
    }
}

/// A stream that the HTTP server uses while the same task watches it for end of input.
#[derive(Debug)]
pub(super) struct HangupStream<S>(Arc<Mutex<Inner<S>>>);

#[derive(Debug)]
struct Inner<S> {
    stream: S,
    /// The first byte of a pipelined request, read while looking for end of input.
    ahead: Option<u8>,
}

impl<S> Clone for HangupStream<S> {
    fn clone(&self) -> Self {
        HangupStream(Arc::clone(&self.0))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> HangupStream<S> {
    pub(super) fn new(stream: S) -> Self {
        HangupStream(Arc::new(Mutex::new(Inner { stream, ahead: None })))
    }

    /// Completes when the client stops sending during a request that is `waiting`. Poll it after the connection.
    pub(super) async fn abandoned(&self, waiting: &Waiting) {
        poll_fn(|cx| {
            if !waiting.get() {
                return Poll::Pending;
            }
            let mut inner = self.lock();
            if inner.ahead.is_some() {
                return Poll::Pending;
            }
            let mut byte = [0];
            let mut buffer = ReadBuf::new(&mut byte);
            let read = ready!(Pin::new(&mut inner.stream).poll_read(cx, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(());
            }
            inner.ahead = Some(byte[0]);
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    /// Closes the connection in stages. Closing with unread input sends a reset, which can destroy the response to a
    /// refused upload before the client reads it.
    pub(super) async fn close(mut self) {
        let drain = async {
            self.shutdown().await?;
            tokio::io::copy(&mut self, &mut tokio::io::sink()).await
        };
        let _ = timeout(LINGER, drain).await;
    }

    fn lock(&self) -> MutexGuard<'_, Inner<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for HangupStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        if let Some(byte) = inner.ahead.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut inner.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for HangupStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.lock().stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.lock().stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_shutdown(cx)
    }
}
