//! One connection to one peer: a task that writes, a task that reads, and the host between them.
//!
//! The host never waits for a peer. What it sends goes into a queue bounded by bytes, and a peer
//! that lets it overflow loses its link; all queues together have a bound, too. What it receives waits, decoded, in the host's inbox:
//! while that is full the reader does not read, and TCP slows the sender. Whatever goes wrong ends
//! the link with one [`CloseReason`], counted and logged, and touches no other.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::machine::{Machine, NodeId, Time};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info};

use crate::class::{Class, Gathered, Waiting, cost_bytes};
pub use crate::closing::CloseReason;
use crate::closing::Closings;
use crate::dial::Target;
use crate::frame::{Codec, FrameError, FrameReader, HEADER_BYTES};
use crate::metrics::Offence;
use crate::mux::{Stream, Urgency};
use crate::net::Pulse;
use crate::tally::Tally;

/// Bytes of frames that may wait for one peer, unless the settings say otherwise. With a frame
/// half read, a link takes this and [`MAX_FRAME_BYTES`](crate::frame::MAX_FRAME_BYTES) at most.
pub const LINK_QUEUE_BYTES: usize = 8 << 20;

/// As much may wait for all peers together as for so many whose queues are full; past that, the one for whom most
/// waits loses its link.
pub const FULL_LINKS: usize = 32;

/// A batch of frames that was longer gives its memory back.
const KEPT_BYTES: usize = 128 << 10;

/// Arrivals that may wait for the host, of all peers together.
pub(crate) const INBOX_ARRIVALS: usize = 1024;

/// Bytes of frames that may wait for the host, of all peers together; waiting readers take turns.
pub(crate) const INBOX_BYTES: usize = 32 << 20;

/// Parts of a long frame are told to the host this much apart at least.
const PART_INTERVAL: Duration = Duration::from_secs(1);

/// How long a link that is closed in order may take to deliver what is in its queue.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A frame of nothing: alive.
pub(crate) const EMPTY_FRAME: Bytes = Bytes::from_static(&[0; HEADER_BYTES]);

/// An authenticated stream.
pub(crate) struct Connected<S> {
    pub(crate) peer: NodeId,
    pub(crate) stream: Stream<S>,
    pub(crate) addr: String,
    /// The same as `ip:port`, where `addr` may be a name.
    pub(crate) at: String,
    /// What this host dialled, if it did.
    pub(crate) dialled: Option<Target>,
}

/// An address that was dialled in vain.
pub(crate) struct Refused {
    pub(crate) target: Target,
    pub(crate) reason: CloseReason,
    /// The same for people.
    pub(crate) error: String,
}

/// What reaches the host from its connections.
pub(crate) enum Arrival<S, M: Machine> {
    Connected(Box<Connected<S>>),
    Refused(Refused),
    Message {
        link: u64,
        peer: NodeId,
        message: M::Message,
        _room: OwnedSemaphorePermit,
    },
    /// More has arrived of a message that is not whole yet.
    Part {
        link: u64,
        peer: NodeId,
    },
    Closed {
        link: u64,
        peer: NodeId,
        reason: CloseReason,
    },
}

/// Where arrivals go. Sending waits for room.
pub(crate) struct Inbox<S, M: Machine> {
    arrivals: mpsc::Sender<Arrival<S, M>>,
    room: Arc<Semaphore>,
}

impl<S, M: Machine> Clone for Inbox<S, M> {
    fn clone(&self) -> Self {
        Self { arrivals: self.arrivals.clone(), room: Arc::clone(&self.room) }
    }
}

impl<S, M: Machine> Inbox<S, M> {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Arrival<S, M>>) {
        let (arrivals, receiver) = mpsc::channel(INBOX_ARRIVALS);
        (Self { arrivals, room: Arc::new(Semaphore::new(INBOX_BYTES)) }, receiver)
    }

    /// Says that a part of a message has arrived, unless the host has no time to hear it.
    fn tell_part(&self, link: u64, peer: NodeId) {
        let _ = self.arrivals.try_send(Arrival::Part { link, peer });
    }

    /// False once the host is gone.
    pub(crate) async fn put(&self, arrival: Arrival<S, M>) -> bool {
        self.arrivals.send(arrival).await.is_ok()
    }
}

/// The host's end of a link.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: u64,
    pub(crate) dialler: NodeId,
    pub(crate) addr: String,
    pub(crate) relay: Option<NodeId>,
    pub(crate) since: Time,
    queue: mpsc::UnboundedSender<(Class, Bytes)>,
    state: Arc<State>,
}

/// What the host and the link's tasks share.
#[derive(Debug)]
struct State {
    queued_bytes: AtomicUsize,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    tally: Tally,
    stop: CancellationToken,
    /// Why the host stopped it; unset while it has not, or where the whole host is going.
    stopped: OnceLock<CloseReason>,
}

/// The queue of a link is full.
#[derive(Debug)]
pub(crate) struct Overflow;

impl Link {
    /// A link that stops with `stop` or by [`close`](Self::close), and what its task runs on.
    pub(crate) fn new<S>(
        id: u64,
        (dialler, since): (NodeId, Time),
        connected: Connected<S>,
        stop: CancellationToken,
    ) -> (Self, LinkTask<S>) {
        let (queue, frames) = mpsc::unbounded_channel();
        let state = Arc::new(State {
            queued_bytes: AtomicUsize::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            tally: connected.stream.tally(),
            stop,
            stopped: OnceLock::new(),
        });
        let Connected { peer, stream, addr, .. } = connected;
        let relay = stream.relay();
        let task = LinkTask { id, peer, stream, frames, state: Arc::clone(&state) };
        (Self { id, dialler, addr, relay, since, queue, state }, task)
    }

    /// Queues a frame, never waiting. On a link that is closing the frame is lost.
    pub(crate) fn send(
        &self,
        (class, frame): (Class, Bytes),
        limit_bytes: usize,
    ) -> Result<(), Overflow> {
        let cost = cost_bytes(&frame);
        // Only this task adds, so the sum cannot pass the limit between the two.
        if self.queued_bytes() + cost > limit_bytes {
            self.state.tally.dropped(class.into(), 1);
            return Err(Overflow);
        }
        self.state.queued_bytes.fetch_add(cost, Ordering::Relaxed);
        let _ = self.queue.send((class, frame));
        Ok(())
    }

    /// Ends the link. The first reason counts.
    pub(crate) fn close(&self, reason: CloseReason) {
        let _ = self.state.stopped.set(reason);
        self.state.stop.cancel();
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.state.queued_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of frames in and out so far.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        let State { bytes_in, bytes_out, .. } = &*self.state;
        (bytes_in.load(Ordering::Relaxed), bytes_out.load(Ordering::Relaxed))
    }
}

/// Whether, of two connections with `peer` that both ends already keep, the one just accepted takes
/// the place of the `old` one.
///
/// A node keeps what it dialled only while it has no link to that peer. So a second connection from
/// the same side means that side lost the first; and two from opposite sides crossed on their way,
/// which both ends settle alike, without asking: the one dialled by the smaller id stays.
pub(crate) fn accepted_wins(old_dialler: NodeId, me: NodeId, peer: NodeId) -> bool {
    old_dialler == peer || peer < me
}

/// The peer for whom most waits, if more than `limit_bytes` wait for all together.
pub(crate) fn gives_way(links: &BTreeMap<NodeId, Link>, limit_bytes: usize) -> Option<NodeId> {
    let waits: usize = links.values().map(Link::queued_bytes).sum();
    let most = links.iter().max_by_key(|(_, link)| link.queued_bytes());
    most.filter(|_| waits > limit_bytes).map(|(peer, _)| *peer)
}

/// A link's own end: the stream and what is to be written to it.
pub(crate) struct LinkTask<S> {
    id: u64,
    peer: NodeId,
    stream: Stream<S>,
    frames: mpsc::UnboundedReceiver<(Class, Bytes)>,
    state: Arc<State>,
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> LinkTask<S> {
    /// Writes and reads until the link ends; tells the host.
    pub(crate) async fn run<M, C>(
        self,
        codec: C,
        inbox: Inbox<S, M>,
        closings: Arc<Closings>,
        pulse: Pulse,
    ) where
        M: Machine<Message: Send> + 'static,
        C: Codec<M>,
    {
        let Self { id, peer, stream, mut frames, state } = self;
        let mut waiting = Waiting::default();
        let urgency = stream.urgency();
        let (read, write) = tokio::io::split(stream);
        let reader = Reader {
            link: id,
            peer,
            frames: FrameReader::new(read, pulse.idle),
            state: Arc::clone(&state),
            codec,
            inbox: inbox.clone(),
        };
        let reader = state.stop.clone().run_until_cancelled_owned(reader.run());
        let mut reader = tokio::spawn(reader.in_current_span());
        let queues = (&mut frames, &mut waiting);
        let mut writer = Box::pin(write_frames((write, urgency), queues, &state, pulse.keepalive));
        let stopped = || state.stopped.get().copied().unwrap_or(CloseReason::Shutdown);
        let reason = tokio::select! {
            biased;
            () = state.stop.cancelled() => {
                // A slow receiver would only use up the time.
                if stopped() != CloseReason::SlowReceiver {
                    let _ = timeout(CLOSE_TIMEOUT, &mut writer).await;
                }
                stopped()
            }
            ended = &mut reader => match ended {
                Ok(reason) => reason.unwrap_or_else(stopped),
                Err(panic) => {
                    tracing::error!(peer = %peer.short(), %panic, "decoding panicked");
                    CloseReason::Undecodable
                }
            },
            () = &mut writer => CloseReason::Failed,
        };
        drop(writer);
        frames.close();
        while let Ok((class, frame)) = frames.try_recv() {
            waiting.push(class, frame);
        }
        for (class, left) in waiting.count() {
            state.tally.dropped(class, left as u64);
        }
        // The reader ends with the token; the host learns of the end after all that was read.
        state.stop.cancel();
        if !reader.is_finished() {
            let _ = reader.await;
        }
        closings.count(reason);
        match reason {
            CloseReason::SlowReceiver => state.tally.offended(peer, Offence::ReadsTooLittle, 1),
            CloseReason::Oversized | CloseReason::Undecodable => {
                state.tally.offended(peer, Offence::BreaksRules, 1);
            }
            _ => {}
        }
        info!(peer = %peer.short(), link = id, %reason, "link closed");
        inbox.put(Arrival::Closed { link: id, peer, reason }).await;
    }
}

struct Reader<R, S, M: Machine, C> {
    link: u64,
    peer: NodeId,
    frames: FrameReader<R>,
    state: Arc<State>,
    codec: C,
    inbox: Inbox<S, M>,
}

impl<R: AsyncRead + Unpin, S, M: Machine, C: Codec<M>> Reader<R, S, M, C> {
    async fn run(mut self) -> CloseReason {
        let Self { link, peer, .. } = self;
        let mut told = Instant::now();
        loop {
            let part = || {
                if told.elapsed() >= PART_INTERVAL {
                    told = Instant::now();
                    self.inbox.tell_part(link, peer);
                }
            };
            let frame = match self.frames.next_in_parts(part).await {
                Ok(Some(frame)) => frame,
                Ok(None) => return CloseReason::PeerClosed,
                Err(error) => {
                    debug!(peer = %self.peer.short(), %error, "no frame");
                    return match error {
                        FrameError::Oversized { .. } => CloseReason::Oversized,
                        FrameError::Truncated => CloseReason::Truncated,
                        FrameError::Idle => CloseReason::Idle,
                        FrameError::Io(_) => CloseReason::Failed,
                    };
                }
            };
            let bytes = (HEADER_BYTES + frame.len()) as u64;
            self.state.bytes_in.fetch_add(bytes, Ordering::Relaxed);
            if frame.is_empty() {
                continue;
            }
            let room = cost_bytes(&frame) as u32;
            let message = match self.codec.decode_message(frame) {
                Ok(message) => message,
                Err(error) => {
                    debug!(peer = %self.peer.short(), %error, "no message");
                    return CloseReason::Undecodable;
                }
            };
            let Ok(_room) = Arc::clone(&self.inbox.room).acquire_many_owned(room).await else {
                return CloseReason::Shutdown;
            };
            if !self.inbox.put(Arrival::Message { link, peer, message, _room }).await {
                return CloseReason::Shutdown;
            }
        }
    }
}

/// Writes what is queued until the link is stopped and the queue is empty, or the stream fails.
async fn write_frames<W: AsyncWrite>(
    (mut stream, urgency): (WriteHalf<W>, Option<Urgency>),
    (frames, waiting): (&mut mpsc::UnboundedReceiver<(Class, Bytes)>, &mut Waiting),
    state: &State,
    keepalive: Duration,
) {
    let mut batch = Vec::new();
    loop {
        while let Ok((class, frame)) = frames.try_recv() {
            waiting.push(class, frame);
        }
        batch.clear();
        let mut gathered = Gathered { cost: 0, control_bytes: 0, update_bytes: 0 };
        if waiting.is_empty() {
            let next = tokio::select! {
                biased;
                () = state.stop.cancelled(), if !frames.is_closed() => {
                    frames.close();
                    continue;
                }
                next = timeout(keepalive, frames.recv()) => next,
            };
            match next {
                Err(_) => {
                    batch.extend_from_slice(&EMPTY_FRAME);
                    gathered.control_bytes = batch.len();
                }
                Ok(None) => break,
                Ok(Some((class, frame))) => {
                    waiting.push(class, frame);
                    continue;
                }
            }
        } else {
            gathered = waiting.gather(&mut batch);
        }
        let written = async {
            match &urgency {
                Some(urgency) => {
                    for (class, part) in gathered.parts(&batch) {
                        urgency.set(class);
                        stream.write_all(part).await?;
                    }
                }
                None => stream.write_all(&batch).await?,
            }
            stream.flush().await
        };
        if let Err(error) = written.await {
            debug!(%error, "cannot write");
            return;
        }
        state.queued_bytes.fetch_sub(gathered.cost, Ordering::Relaxed);
        state.bytes_out.fetch_add(batch.len() as u64, Ordering::Relaxed);
        // One large frame must not keep its memory for the link's life.
        batch.shrink_to(KEPT_BYTES);
    }
    let _ = stream.shutdown().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crossing_connections_leave_the_smaller_ids() {
        let (small, large) = (NodeId([1; 32]), NodeId([2; 32]));
        // Each keeps the one it dialled, then accepts the other's.
        assert!(accepted_wins(large, large, small), "the larger gives way");
        assert!(!accepted_wins(small, small, large), "the smaller does not");
    }

    #[test]
    fn a_dialler_that_comes_again_has_lost_the_first() {
        let (small, large) = (NodeId([1; 32]), NodeId([2; 32]));
        assert!(accepted_wins(small, large, small));
        assert!(accepted_wins(large, small, large));
    }

    #[test]
    fn where_too_much_waits_for_all_the_slowest_gives_way() {
        let link = |n: u8| {
            let state = State {
                queued_bytes: AtomicUsize::new(0),
                bytes_in: AtomicU64::new(0),
                bytes_out: AtomicU64::new(0),
                tally: Tally::default(),
                stop: CancellationToken::new(),
                stopped: OnceLock::new(),
            };
            let (queue, frames) = mpsc::unbounded_channel();
            let (dialler, since, addr, relay) = (NodeId([n; 32]), Time::ZERO, String::new(), None);
            let state = Arc::new(state);
            let link = Link { id: n.into(), dialler, addr, relay, since, queue, state };
            (dialler, link, frames)
        };
        let all: Vec<_> = (1..=40).map(link).collect();
        let (mut links, mut frames) = (BTreeMap::new(), Vec::new());
        for (peer, link, queue) in all {
            links.insert(peer, link);
            frames.push(queue);
        }
        let frame = Bytes::from(vec![0; 936]);
        let frame = (Class::Updates, frame);
        links.values().for_each(|link| link.send(frame.clone(), 2_000).unwrap());
        assert_eq!(gives_way(&links, 40_000), None, "as much as may be");
        let slow = NodeId([7; 32]);
        links[&slow].send(frame.clone(), 2_000).unwrap();
        assert!(links[&slow].send(frame, 2_000).is_err(), "its own queue is full");
        assert_eq!(gives_way(&links, 40_000), Some(slow));
    }

    #[test]
    fn reasons_have_names_of_their_own() {
        let names: std::collections::BTreeSet<_> =
            CloseReason::ALL.iter().map(|reason| reason.as_str()).collect();
        assert_eq!(names.len(), CloseReason::ALL.len());
    }
}
