//! Clients' connections, within limits on their number and on the time that they may be silent.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use nix::sys::resource::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use tracing::warn;

use crate::Shared;

/// Maximum number of clients' connections, if the limit on open files allows it.
const MAX_CONNECTIONS: u64 = 16_384;
/// How long a request or a WebSocket may go without a byte in either direction.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Size of one read ahead, in bytes.
const READ_AHEAD_BYTES: usize = 2 << 10;

/// A connection to a local program takes another descriptor, and the node needs the rest.
pub(crate) fn max_connections() -> usize {
    let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(1_024, |(soft, _)| soft);
    MAX_CONNECTIONS.min(files / 6) as usize
}

/// A client's connection. It counts towards the limit after an upgrade too, and fails once it is silent for too long.
pub(crate) struct Accepted {
    pub(crate) stream: TcpStream,
    /// What has been read ahead, and is returned by the next reads.
    pub(crate) unread: BytesMut,
    shared: Arc<Shared>,
    _permit: OwnedSemaphorePermit,
    /// The number of reads and writes that have completed.
    pub(crate) progress: Arc<AtomicU64>,
    /// That number when the timer for silence was last set.
    seen_progress: u64,
    silence: Pin<Box<tokio::time::Sleep>>,
}

impl Accepted {
    /// Adds to `unread`. Fails at the end of the stream.
    pub(crate) async fn read_ahead(&mut self) -> io::Result<()> {
        self.unread.reserve(READ_AHEAD_BYTES);
        match self.stream.read_buf(&mut self.unread).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    fn watch<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let progress = self.progress.fetch_add(polled.is_ready().into(), Ordering::Relaxed);
        while polled.is_pending() && self.silence.as_mut().poll(cx).is_ready() {
            if std::mem::replace(&mut self.seen_progress, progress) == progress {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.silence.set(sleep(SILENCE_TIMEOUT));
        }
        polled
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        self.shared.instances.traffic.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let count = self.unread.len().min(out.remaining());
            out.put_slice(&self.unread[..count]);
            self.unread.advance(count);
            return Poll::Ready(Ok(()));
        }
        let polled = Pin::new(&mut self.stream).poll_read(cx, out);
        self.watch(cx, polled)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Returns the next connection for which there is room, or `None` once the ingress is closing.
pub(crate) async fn accept(
    shared: &Arc<Shared>,
    socket: &TcpListener,
) -> Option<(Accepted, SocketAddr)> {
    let traffic = &shared.instances.traffic;
    loop {
        let accepted = shared.closing.run_until_cancelled(socket.accept()).await?;
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "the ingress cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&shared.connections).try_acquire_owned() else {
            if traffic.refused.fetch_add(1, Ordering::Relaxed).wrapping_add(1).is_power_of_two() {
                warn!(
                    limit = max_connections(),
                    "the ingress has too many connections, and refuses new ones"
                );
            }
            continue;
        };
        // This fails only if the client has already hung up.
        if stream.set_nodelay(true).is_ok() {
            traffic.connections.fetch_add(1, Ordering::Relaxed);
            let silence = Box::pin(sleep(SILENCE_TIMEOUT));
            let shared = Arc::clone(shared);
            return Some((
                Accepted {
                    stream,
                    unread: BytesMut::new(),
                    shared,
                    _permit: permit,
                    progress: Arc::default(),
                    seen_progress: 0,
                    silence,
                },
                from,
            ));
        }
    }
}
