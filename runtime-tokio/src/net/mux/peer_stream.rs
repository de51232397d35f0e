//! A byte stream to a peer, whether or not the peer supports multiplexing.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_machine::NodeId;
use quorate_mesh::mux::{Carried, Class};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::{Connections, MuxStream, Priority};
use crate::net::tls::{Expiry, Identity};
use crate::net::traffic::Tally;
use crate::net::upload::UploadHandle;

/// A byte stream to an authenticated node. It is one stream of a shared connection or, if the peer
/// does not support multiplexing, a dedicated connection.
pub struct Stream<S>(Kind<S>);

enum Kind<S> {
    Own(Box<Dedicated<S>>),
    Shared(MuxStream),
}

/// A dedicated connection for one stream. Per-message priorities have no effect on it.
struct Dedicated<S> {
    stream: TlsStream<S>,
    /// `None` once one of the connection's keys has been replaced.
    expiry: Option<Expiry>,
    class: Class,
    peer: NodeId,
    lines: Connections,
    /// The connection's handle in the upload limiter, if there is a limit.
    upload: Option<UploadHandle>,
    /// The peer's counters. Set after this end's first write, so that unknown peers are not
    /// tracked.
    tally: Option<Tally>,
}

impl<S> Stream<S> {
    pub(crate) fn own(
        identity: &Identity,
        stream: TlsStream<S>,
        peer: NodeId,
        lines: Connections,
    ) -> Stream<S> {
        let (class, upload) = (Class::default(), lines.upload_handle(peer));
        Stream(Kind::Own(Box::new(Dedicated {
            expiry: Some(identity.expiry(&stream)),
            stream,
            class,
            peer,
            lines,
            upload,
            tally: None,
        })))
    }

    pub(crate) fn shared(stream: MuxStream) -> Stream<S> {
        Stream(Kind::Shared(stream))
    }

    /// Returns a handle that sets the priority of subsequent writes, or `None` on a dedicated
    /// connection.
    pub(crate) fn urgency(&self) -> Option<Priority> {
        match &self.0 {
            Kind::Own(_) => None,
            Kind::Shared(stream) => Some(stream.urgency()),
        }
    }

    /// Returns the peer's counters. Call this only for an admitted peer, since it starts tracking
    /// the peer.
    pub(crate) fn tally(&self) -> Tally {
        match &self.0 {
            Kind::Own(own) => own.lines.tallies().of(own.peer),
            Kind::Shared(stream) => stream.tally(),
        }
    }

    /// Returns whether the peer supports pacing, and with it fragments of frames.
    pub(crate) fn is_paced(&self) -> bool {
        matches!(&self.0, Kind::Shared(stream) if stream.is_paced())
    }

    /// Returns the relay that forwards this stream, if the two nodes cannot reach each other
    /// directly.
    pub(crate) fn relay(&self) -> Option<NodeId> {
        match &self.0 {
            Kind::Own(_) => None,
            Kind::Shared(stream) => stream.relay(),
        }
    }

    /// Gives the stream bulk priority, so that other traffic between the two nodes goes first. Use
    /// this for large transfers.
    #[must_use]
    pub fn in_bulk(mut self) -> Stream<S> {
        match &mut self.0 {
            Kind::Own(own) => own.class = Class::Bulk,
            Kind::Shared(stream) => stream.urgency().set(Class::Bulk),
        }
        self
    }
}

impl<S> fmt::Debug for Stream<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stream")
    }
}

macro_rules! pass_on {
    ($self:ident, $stream:ident => $call:expr) => {
        match &mut $self.get_mut().0 {
            Kind::Own(own) => {
                let $stream = Pin::new(&mut **own);
                $call
            }
            Kind::Shared(shared) => {
                let $stream = Pin::new(shared);
                $call
            }
        }
    };
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        pass_on!(self, stream => stream.poll_read(cx, out))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        pass_on!(self, stream => stream.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        pass_on!(self, stream => stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        pass_on!(self, stream => stream.poll_shutdown(cx))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Dedicated<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.expiry.take_if(|expiry| expiry.as_mut().poll(cx).is_ready());
        if self.expiry.is_none() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = out.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, out);
        if let Some(tally) = &self.tally {
            let mut carried = Carried::default();
            carried.received[self.class as usize] = (out.filled().len() - before) as u64;
            tally.carried(carried);
        }
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Dedicated<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut most = bytes.len();
        if let Some(upload) = &self.upload {
            let classes = Class::ALL.map(|class| class == self.class);
            most = most.min(ready!(upload.poll_slot(classes, cx)).bytes);
        }
        let written = Pin::new(&mut self.stream).poll_write(cx, &bytes[..most]);
        if let Some(upload) = &self.upload {
            upload.wrote(if let Poll::Ready(Ok(count)) = &written { *count } else { 0 });
        }
        if let Poll::Ready(Ok(count)) = &written {
            let mut carried = Carried::default();
            carried.sent[self.class as usize] = *count as u64;
            let Dedicated { tally, lines, peer, .. } = &mut *self;
            tally.get_or_insert_with(|| lines.tallies().of(*peer)).carried(carried);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
