//! A connection to a program whose output is held back until what it has written is replicated.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Program;
use super::replies::NotReplicated;

/// Maximum number of bytes that are held. A long response needs a sync for each such amount.
const MAX_HELD_BYTES: usize = 4 << 20;
/// Maximum number of parts that wait at once. Headers and a body often arrive apart, and then share a sync.
const MAX_PARTS: usize = 8;
/// Size of one read from the program, in bytes.
const READ_BYTES: usize = 16 << 10;

type Sync = Pin<Box<dyn Future<Output = Result<(), NotReplicated>> + Send>>;

/// What the program had sent at one time. The last part may be empty, and stand for the end.
struct Part {
    bytes: BytesMut,
    /// The sync that it still waits for.
    sync: Option<Sync>,
}

pub(crate) struct Synced<S> {
    program: S,
    begin_sync: Box<dyn Fn() -> Sync + Send>,
    held: VecDeque<Part>,
    /// How the program's output has ended, after `held`. Some protocols acknowledge by closing.
    end: Option<io::Result<()>>,
}

impl<S: AsyncRead + Unpin> Synced<S> {
    pub(crate) fn new(stream: S, program: Program) -> Synced<S> {
        Synced::with(stream, Box::new(move || Box::pin(program.clone().replicated())))
    }

    fn with(program: S, begin_sync: Box<dyn Fn() -> Sync + Send>) -> Synced<S> {
        Synced { program, begin_sync, held: VecDeque::new(), end: None }
    }

    /// Takes all that the program has sent so far.
    fn receive(&mut self, cx: &mut Context<'_>) {
        if self.end.is_some() || self.held.len() == MAX_PARTS {
            return;
        }
        let earlier: usize = self.held.iter().map(|it| it.bytes.len()).sum();
        let mut bytes = BytesMut::new();
        let mut piece = [std::mem::MaybeUninit::uninit(); READ_BYTES];
        while self.end.is_none() && earlier + bytes.len() < MAX_HELD_BYTES {
            let mut piece = ReadBuf::uninit(&mut piece);
            match Pin::new(&mut self.program).poll_read(cx, &mut piece) {
                Poll::Pending => break,
                Poll::Ready(Ok(())) if !piece.filled().is_empty() => {
                    bytes.extend_from_slice(piece.filled());
                }
                Poll::Ready(end) => self.end = Some(end),
            }
        }
        if !bytes.is_empty() || self.end.is_some() {
            self.held.push_back(Part { bytes, sync: Some((self.begin_sync)()) });
        }
    }

    /// Polls every sync, since one begins only then. After a failure, only the parts before it leave.
    fn poll_syncs(&mut self, cx: &mut Context<'_>) {
        for (at, part) in self.held.iter_mut().enumerate() {
            match part.sync.as_mut().map(|it| it.as_mut().poll(cx)) {
                Some(Poll::Ready(Ok(()))) => part.sync = None,
                Some(Poll::Ready(Err(error))) => {
                    self.end = Some(Err(io::Error::other(error)));
                    return self.held.truncate(at);
                }
                Some(Poll::Pending) | None => {}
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
        // Receiving while a part leaves would split a long response into many small ones.
        if self.held.front().is_none_or(|it| it.sync.is_some()) {
            self.receive(cx);
            self.poll_syncs(cx);
        }
        match self.held.front_mut() {
            Some(Part { sync: Some(_), .. }) => return Poll::Pending,
            Some(Part { bytes, .. }) if !bytes.is_empty() => {
                let count = bytes.len().min(out.remaining());
                out.put_slice(&bytes[..count]);
                bytes.advance(count);
                self.held.pop_front_if(|it| it.bytes.is_empty());
                return Poll::Ready(Ok(()));
            }
            _ => {}
        }
        match &self.end {
            None => Poll::Pending,
            Some(Ok(())) => Poll::Ready(Ok(())),
            // An error never turns into an orderly end.
            Some(Err(error)) => Poll::Ready(Err(io::Error::new(error.kind(), error.to_string()))),
        }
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

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::task::Waker;

    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
    use tokio::sync::oneshot;

    use super::*;

    /// Returns the program's end, the held end, and a handle for each sync that has begun.
    fn connection() -> (DuplexStream, Synced<DuplexStream>, mpsc::Receiver<oneshot::Sender<()>>) {
        let (program, node) = duplex(1_024);
        let (begun, syncs) = mpsc::channel();
        let begin = move || -> Sync {
            let (finish, finished) = oneshot::channel();
            begun.send(finish).unwrap();
            Box::pin(async { finished.await.map_err(|_| NotReplicated::Files) })
        };
        (program, Synced::with(node, Box::new(begin)), syncs)
    }

    /// Returns `None` while the read waits.
    fn read(held: &mut Synced<DuplexStream>) -> Option<Result<String, ()>> {
        let mut buffer = [0; 64];
        let mut out = ReadBuf::new(&mut buffer);
        let polled = Pin::new(held).poll_read(&mut Context::from_waker(Waker::noop()), &mut out);
        let Poll::Ready(result) = polled else { return None };
        Some(result.map(|()| String::from_utf8_lossy(out.filled()).into_owned()).map_err(drop))
    }

    #[tokio::test]
    async fn each_part_and_the_end_wait_for_a_sync_that_began_after_them() {
        let (mut program, mut held, syncs) = connection();
        for part in ["head", "body"] {
            program.write_all(part.as_bytes()).await.unwrap();
            assert_eq!(read(&mut held), None);
        }
        drop(program);
        assert_eq!(read(&mut held), None);

        let syncs: Vec<_> = syncs.try_iter().collect();
        assert_eq!(syncs.len(), 3, "they wait at the same time");
        for (sync, expected) in syncs.into_iter().zip(["head", "body", ""]) {
            assert_eq!(read(&mut held), None);
            sync.send(()).unwrap();
            assert_eq!(read(&mut held), Some(Ok(expected.to_owned())));
        }
    }

    #[tokio::test]
    async fn a_failed_sync_drops_its_part_and_ends_in_an_error() {
        let (mut program, mut held, syncs) = connection();
        for part in ["kept", "lost"] {
            program.write_all(part.as_bytes()).await.unwrap();
            assert_eq!(read(&mut held), None);
        }
        drop(program);
        syncs.recv().unwrap().send(()).unwrap();
        drop(syncs.recv().unwrap());
        assert_eq!(read(&mut held), Some(Ok("kept".to_owned())));
        assert_eq!([read(&mut held), read(&mut held)], [Some(Err(())), Some(Err(()))]);
    }
}
