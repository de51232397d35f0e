//! The `AsyncRead` and `AsyncWrite` handle for one stream of a multiplexed connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};

use quorate_machine::NodeId;
use quorate_mesh::mux::{Class, Read, StreamId};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Connection, lock};
use crate::net::traffic::Tally;

/// One stream of a multiplexed connection.
pub(crate) struct MuxStream {
    line: Connection,
    id: StreamId,
    class: Priority,
    /// During a flush, the number of the batch that contains the stream's last bytes.
    sent_with: Option<u64>,
}

/// The priority class for subsequent writes to a stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Priority(Arc<AtomicU8>);

impl Priority {
    pub(crate) fn set(&self, class: Class) {
        self.0.store(class as u8, Ordering::Relaxed);
    }

    fn get(&self) -> Class {
        Class::ALL[usize::from(self.0.load(Ordering::Relaxed))]
    }
}

impl MuxStream {
    pub(super) fn new(line: Connection, id: StreamId) -> MuxStream {
        MuxStream { line, id, class: Priority::default(), sent_with: None }
    }

    /// Returns the peer's counters. Call this only for an admitted peer, since it starts tracking
    /// the peer.
    pub(super) fn tally(&self) -> Tally {
        let table = self.line.0.table.upgrade();
        table.map_or_default(|table| table.tallies.of(self.line.0.ends.peer))
    }

    pub(super) fn is_paced(&self) -> bool {
        self.line.0.is_paced
    }

    pub(super) fn relay(&self) -> Option<NodeId> {
        self.line.0.ends.relay
    }

    pub(crate) fn urgency(&self) -> Priority {
        self.class.clone()
    }

    /// Polls until everything written to the stream has been written to the connection.
    fn poll_sent(&mut self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let mut state = lock(&self.line.0.state);
        if state.over {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if !state.mux.is_sent(self.id) {
            state.writers.insert(self.id, cx.waker().clone());
            return Poll::Pending;
        }
        let with = *self.sent_with.get_or_insert(state.gathered);
        if state.written < with {
            state.flushing.push(cx.waker().clone());
            return Poll::Pending;
        }
        self.sent_with = None;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for MuxStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.line.state();
        match state.mux.read(self.id, out.initialize_unfilled()) {
            Read::Bytes(count) => {
                let has_more = !state.mux.is_silent();
                drop(state);
                out.advance(count);
                if has_more {
                    self.line.0.writable.notify_one();
                }
                Poll::Ready(Ok(()))
            }
            Read::End => Poll::Ready(Ok(())),
            Read::Reset => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            Read::Wait if state.over => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
            Read::Wait => {
                state.readers.insert(self.id, cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl AsyncWrite for MuxStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.sent_with = None;
        let mut state = self.line.state();
        if state.over {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        match state.mux.write(self.id, self.class.get(), bytes) {
            Err(_) => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            Ok(0) if !bytes.is_empty() => {
                state.writers.insert(self.id, cx.waker().clone());
                Poll::Pending
            }
            Ok(count) => {
                let was_kept = state.is_confirmed();
                drop(state);
                if !was_kept {
                    self.line.confirm();
                }
                self.line.0.writable.notify_one();
                Poll::Ready(Ok(count))
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_sent(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.line.state().mux.end(self.id);
        self.line.0.writable.notify_one();
        self.poll_sent(cx)
    }
}

impl Drop for MuxStream {
    fn drop(&mut self) {
        self.line.state().leave(self.id);
        self.line.0.writable.notify_one();
    }
}
