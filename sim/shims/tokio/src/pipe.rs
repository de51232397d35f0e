//! A connected socket: two bounded, ordered byte queues with latency.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};

use crate::links;
use crate::time::{Sleep, sleep_until};

/// A writer waits while this many bytes are unread.
const BUFFER_BYTES: usize = 256 << 10;

/// Largest one-way latency between machines.
const MAX_LATENCY_US: u64 = 4_000;

#[derive(Debug, Default)]
struct Pipe {
    /// Segments and their arrival times.
    segments: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
    writer_closed: bool,
    reader_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug)]
pub struct Stream {
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
    timer: Option<Sleep>,
}

fn lock(pipe: &Mutex<Pipe>) -> MutexGuard<'_, Pipe> {
    pipe.lock().expect("no task panics while it holds a pipe")
}

impl Stream {
    pub(crate) fn pair(a: SocketAddr, b: SocketAddr) -> (Stream, Stream) {
        let (there, back) = (Arc::<Mutex<Pipe>>::default(), Arc::<Mutex<Pipe>>::default());
        let (incoming, outgoing) = (Arc::clone(&back), Arc::clone(&there));
        (
            Stream { local: a, peer: b, incoming, outgoing, timer: None },
            Stream { local: b, peer: a, incoming: there, outgoing: back, timer: None },
        )
    }

    /// Returns two sockets on one machine.
    pub(crate) fn local_pair() -> (Stream, Stream) {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        Stream::pair(address, address)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.peer)
    }

    pub fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    pub fn into_split(self) -> (ReadHalf<Stream>, WriteHalf<Stream>) {
        tokio::io::split(self)
    }

    /// Like tokio's, this may return before a read would.
    pub async fn readable(&self) -> io::Result<()> {
        self.peek(&mut []).await.map(drop)
    }

    /// Shows the next segment, even if it is still on its way.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        std::future::poll_fn(|cx| {
            let mut pipe = lock(&self.incoming);
            pipe.reader = Some(cx.waker().clone());
            match pipe.segments.front() {
                Some((_, segment)) => Poll::Ready(io::Read::read(&mut &segment[..], buffer)),
                None if pipe.writer_closed => Poll::Ready(Ok(0)),
                None => Poll::Pending,
            }
        })
        .await
    }

    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut pipe = lock(&self.outgoing);
        // Behind a blocked link, the writer cannot know that the reader has closed the socket.
        let is_reset = || !links::is_blocked(self.peer.ip(), self.local.ip(), Waker::noop());
        if pipe.writer_closed || (pipe.reader_closed && is_reset()) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let length = bytes.len().min(BUFFER_BYTES - pipe.bytes);
        if length == 0 {
            return if bytes.is_empty() { Ok(0) } else { Err(io::ErrorKind::WouldBlock.into()) };
        }
        let is_local = self.local.ip() == self.peer.ip();
        let latency = if is_local { 0 } else { madsim::rand::random::<u64>() % MAX_LATENCY_US };
        let arrival = Instant::now() + Duration::from_micros(latency);
        pipe.segments.push_back((arrival, bytes[..length].to_vec()));
        pipe.bytes += length;
        pipe.reader.take().into_iter().for_each(Waker::wake);
        Ok(length)
    }

    fn close_outgoing(&self) {
        let mut pipe = lock(&self.outgoing);
        pipe.writer_closed = true;
        pipe.reader.take().into_iter().for_each(Waker::wake);
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if links::is_blocked(this.peer.ip(), this.local.ip(), cx.waker()) {
            return Poll::Pending;
        }
        let mut guard = lock(&this.incoming);
        let pipe = &mut *guard;
        let Some((arrival, segment)) = pipe.segments.front_mut() else {
            pipe.reader = Some(cx.waker().clone());
            return if pipe.writer_closed { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        if *arrival > Instant::now() {
            ready!(Pin::new(this.timer.get_or_insert_with(|| sleep_until(*arrival))).poll(cx));
        }
        this.timer = None;
        let length = segment.len().min(buffer.remaining());
        buffer.put_slice(segment.drain(..length).as_slice());
        if segment.is_empty() {
            pipe.segments.pop_front();
        }
        pipe.bytes -= length;
        pipe.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                links::is_blocked(self.peer.ip(), self.local.ip(), cx.waker());
                lock(&self.outgoing).writer = Some(cx.waker().clone());
                Poll::Pending
            }
            written => Poll::Ready(written),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close_outgoing();
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close_outgoing();
        let mut pipe = lock(&self.incoming);
        pipe.reader_closed = true;
        pipe.writer.take().into_iter().for_each(Waker::wake);
    }
}
