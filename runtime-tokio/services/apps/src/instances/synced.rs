//! A connection to a program whose output is held back until its volumes are replicated.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use quorate_replica_host::databases::errors::VolumeError;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of bytes that wait for one sync. A long response needs a sync for each such part.
const MAX_HELD_BYTES: usize = 4 << 20;
/// Size of one read from the program, in bytes.
const READ_BYTES: usize = 16 << 10;

type Sync = Pin<Box<dyn Future<Output = Result<(), VolumeError>> + Send>>;

pub(super) struct Synced<S> {
    program: S,
    begin_sync: Box<dyn Fn() -> Sync + Send>,
    held: BytesMut,
    /// How the program's output has ended, after `held`. Some protocols acknowledge by closing.
    end: Option<io::Result<()>>,
    /// The sync that `held` and `end` wait for.
    sync: Option<Sync>,
}

impl<S: AsyncRead + Unpin> Synced<S> {
    pub(super) fn new<F>(program: S, begin_sync: impl Fn() -> F + Send + 'static) -> Synced<S>
    where
        F: Future<Output = Result<(), VolumeError>> + Send + 'static,
    {
        let begin_sync = Box::new(move || Box::pin(begin_sync()) as Sync);
        Synced { program, begin_sync, held: BytesMut::new(), end: None, sync: None }
    }

    /// Takes all that the program has sent so far.
    fn receive(&mut self, cx: &mut Context<'_>) {
        // An idle connection keeps no buffer.
        self.held = BytesMut::new();
        let mut piece = [std::mem::MaybeUninit::uninit(); READ_BYTES];
        while self.end.is_none() && self.held.len() < MAX_HELD_BYTES {
            let mut piece = ReadBuf::uninit(&mut piece);
            match Pin::new(&mut self.program).poll_read(cx, &mut piece) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) if !piece.filled().is_empty() => {
                    self.held.extend_from_slice(piece.filled());
                }
                Poll::Ready(end) => self.end = Some(end),
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Synced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.held.is_empty() && self.end.is_none() {
            self.receive(cx);
            if self.held.is_empty() && self.end.is_none() {
                return Poll::Pending;
            }
            self.sync = Some((self.begin_sync)());
        }
        if let Some(sync) = &mut self.sync {
            let synced = ready!(sync.as_mut().poll(cx));
            self.sync = None;
            if let Err(error) = synced {
                self.held.clear();
                self.end = Some(Err(io::Error::other(error)));
            }
        }
        if self.held.is_empty() {
            // An error never turns into an orderly end.
            let end = self.end.as_ref().and_then(|end| end.as_ref().err());
            return Poll::Ready(
                end.map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error.to_string()))),
            );
        }
        let count = self.held.len().min(out.remaining());
        out.put_slice(&self.held[..count]);
        self.held.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Synced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.program).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.program).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.program).poll_shutdown(cx)
    }
}
