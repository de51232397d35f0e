//! Keeps the kernel's queue of unsent bytes short on a slow link.
//!
//! A write checks `TCP_NOTSENT_LOWAT` only when it starts a new segment, and a segment takes up to
//! 64 KiB. At a few hundred kbit/s, a lease renewal would wait seconds behind it. Polling the socket
//! does respect the limit, but would cost a fast link a wake-up per batch.

use std::any::Any;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsStream;

/// A link counts as slow once a flush has taken this long.
const SLOW_FLUSH: Duration = Duration::from_millis(20);
/// For how long it then counts as slow.
const SLOW_FOR: Duration = Duration::from_secs(30);

/// A connection whose flush, while its link is slow, also waits until the kernel has sent most of
/// the data.
pub(super) struct Drained<S> {
    stream: TlsStream<S>,
    blocked_at: Option<Instant>,
    slow_until: Option<Instant>,
}

impl<S> Drained<S> {
    pub(super) fn new(stream: TlsStream<S>) -> Drained<S> {
        Drained { stream, blocked_at: None, slow_until: None }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + 'static> Drained<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.slow_until.take_if(|until| *until <= Instant::now());
        // A relayed or simulated stream has no socket.
        let socket: &dyn Any = self.stream.get_ref().0;
        match socket.downcast_ref::<TcpStream>() {
            Some(socket) if self.slow_until.is_some() => poll_sent(socket, cx),
            _ => Poll::Ready(Ok(())),
        }
    }
}

fn poll_sent(socket: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    let check = || {
        let mut polled = [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)];
        match poll(&mut polled, PollTimeout::ZERO) {
            Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
            // The next write meets whatever is wrong with the socket.
            _ => Ok(()),
        }
    };
    loop {
        ready!(socket.poll_write_ready(cx))?;
        if socket.try_io(Interest::WRITABLE, check).is_ok() {
            return Poll::Ready(Ok(()));
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Drained<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + 'static> AsyncWrite for Drained<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let drained = self.poll_drain(cx);
        if drained.is_pending() {
            self.blocked_at.get_or_insert_with(Instant::now);
        } else if self.blocked_at.take().is_some_and(|at| at.elapsed() >= SLOW_FLUSH) {
            self.slow_until = Some(Instant::now() + SLOW_FOR);
        }
        drained
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
