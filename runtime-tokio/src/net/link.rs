//! A link: one connection to one peer, with a writer task and a reader task that communicate with
//! the host.
//!
//! The host never waits for a peer. Outgoing frames go into a queue that is bounded in bytes, and a
//! peer whose queue overflows is disconnected. The total of all queues is bounded too. Incoming
//! messages wait, decoded, in the host's inbox. While the inbox is full the reader stops reading,
//! and TCP slows the sender. Any failure closes the link with a single [`CloseReason`], which is
//! counted and logged, and does not affect other links.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Machine, NodeId, Time};
use quorate_mesh::dial::Target;
use quorate_mesh::queues::{BatchInfo, Outgoing, SendQueues, cost_bytes};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info};

use crate::net::Liveness;
use crate::net::closing::CloseCounters;
pub use crate::net::closing::CloseReason;
use crate::net::frame::{Codec, FrameError, FrameReader, HEADER_BYTES};
use crate::net::metrics::Offence;
use crate::net::mux::{Priority, Stream};
use crate::net::traffic::Tally;
use crate::task;

/// Default limit on the bytes of frames queued for one peer. A link's memory use is at most this
/// plus [`MAX_FRAME_BYTES`](crate::net::frame::MAX_FRAME_BYTES) for each of two partly read frames.
pub const LINK_QUEUE_BYTES: usize = 8 << 20;

/// Limit on the bytes queued for all peers together, as a number of full link queues. Beyond it,
/// the peer with the most queued bytes is disconnected.
pub const FULL_LINKS: usize = 32;

/// Maximum capacity of the write buffer that is retained between batches, in bytes.
const RETAINED_BUFFER_BYTES: usize = 128 << 10;

/// Maximum number of arrivals queued for the host, from all peers together.
pub(crate) const INBOX_ARRIVALS: usize = 1024;

/// Maximum bytes of frames queued for the host, from all peers together. Blocked readers are served
/// in FIFO order.
pub(crate) const INBOX_BYTES: usize = 32 << 20;

/// Minimum interval between progress notifications to the host while a large frame is arriving.
const PART_INTERVAL: Duration = Duration::from_secs(1);

/// Time allowed for a link to flush its queue during a graceful close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// An empty frame, which serves as a keepalive.
pub(crate) const EMPTY_FRAME: Bytes = Bytes::from_static(&[0; HEADER_BYTES]);

/// An authenticated stream.
pub(crate) struct Connected<S> {
    pub(crate) peer: NodeId,
    pub(crate) stream: Stream<S>,
    pub(crate) addr: String,
    /// The remote `ip:port`. Unlike `addr`, it is never a host name.
    pub(crate) at: String,
    /// The dialled target, or `None` for an inbound connection.
    pub(crate) dialled: Option<Target>,
}

/// A failed dial.
pub(crate) struct DialFailure {
    pub(crate) target: Target,
    pub(crate) reason: CloseReason,
    /// A human-readable description of `reason`.
    pub(crate) error: String,
}

/// An input to the host from its connections.
pub(crate) enum Arrival<S, M: Machine> {
    Connected(Box<Connected<S>>),
    Refused(DialFailure),
    Message {
        link: u64,
        peer: NodeId,
        message: M::Message,
        annotation: Bytes,
        _room: OwnedSemaphorePermit,
    },
    /// More bytes of a still incomplete message have arrived.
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

/// The sending side of the host's queue of arrivals. Sending waits while the queue is full.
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

    /// Notifies the host that part of a message has arrived. The notification is dropped if the
    /// inbox is full.
    fn notify_progress(&self, link: u64, peer: NodeId) {
        let _ = self.arrivals.try_send(Arrival::Part { link, peer });
    }

    /// Queues an arrival. Returns false if the host has stopped.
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
    queue: mpsc::UnboundedSender<Outgoing>,
    state: Arc<LinkState>,
}

/// State shared between the host and a link's tasks.
#[derive(Debug)]
struct LinkState {
    queued_bytes: AtomicUsize,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    tally: Tally,
    stop: CancellationToken,
    /// Why the host closed the link. Unset while the link is open, and when the whole host shuts
    /// down.
    stopped: OnceLock<CloseReason>,
}

/// The link's send queue is full.
#[derive(Debug)]
pub(crate) struct Overflow;

impl Link {
    /// Creates a link and the state for its task. The link ends when `stop` is cancelled or
    /// [`close`](Self::close) is called.
    pub(crate) fn new<S>(
        id: u64,
        (dialler, since): (NodeId, Time),
        connected: Connected<S>,
        stop: CancellationToken,
    ) -> (Self, LinkTask<S>) {
        let (queue, frames) = mpsc::unbounded_channel();
        let state = Arc::new(LinkState {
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

    /// Queues a frame without blocking. The frame is dropped if the link is closing.
    pub(crate) fn send(&self, outgoing: Outgoing, limit_bytes: usize) -> Result<(), Overflow> {
        let cost = cost_bytes(&outgoing.frame);
        // Only this task adds to the counter, so it cannot exceed the limit between the check and
        // the addition.
        if self.queued_bytes() + cost > limit_bytes {
            self.state.tally.dropped(outgoing.class.into(), 1);
            return Err(Overflow);
        }
        self.state.queued_bytes.fetch_add(cost, Ordering::Relaxed);
        let _ = self.queue.send(outgoing);
        Ok(())
    }

    /// Closes the link. If called repeatedly, the first reason is the one recorded.
    pub(crate) fn close(&self, reason: CloseReason) {
        let _ = self.state.stopped.set(reason);
        self.state.stop.cancel();
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.state.queued_bytes.load(Ordering::Relaxed)
    }

    /// Returns the total bytes of frames received and sent.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        let LinkState { bytes_in, bytes_out, .. } = &*self.state;
        (bytes_in.load(Ordering::Relaxed), bytes_out.load(Ordering::Relaxed))
    }
}

/// Returns whether a newly accepted connection from `peer` replaces the existing one, which
/// `old_dialler` dialled. Both connections have already been confirmed.
///
/// A node confirms an outbound connection only while it has no link to that peer. A second
/// connection from the same side therefore means that this side has lost the first. Connections
/// from opposite sides were dialled simultaneously, and both ends apply the same tie-break without
/// negotiation: the connection dialled by the smaller ID wins.
pub(crate) fn accepted_wins(old_dialler: NodeId, me: NodeId, peer: NodeId) -> bool {
    old_dialler == peer || peer < me
}

/// Returns the peer with the most queued bytes, if the total for all peers exceeds `limit_bytes`.
pub(crate) fn peer_to_evict(links: &SortedMap<NodeId, Link>, limit_bytes: usize) -> Option<NodeId> {
    let waits: usize = links.values().map(Link::queued_bytes).sum();
    let most = links.iter().max_by_key(|(_, link)| link.queued_bytes());
    most.filter(|_| waits > limit_bytes).map(|(peer, _)| *peer)
}

/// The task's side of a link: the stream and its queue of outgoing frames.
pub(crate) struct LinkTask<S> {
    id: u64,
    peer: NodeId,
    stream: Stream<S>,
    frames: mpsc::UnboundedReceiver<Outgoing>,
    state: Arc<LinkState>,
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> LinkTask<S> {
    /// Reads and writes until the link ends, then notifies the host.
    pub(crate) async fn run<M, C>(
        self,
        codec: C,
        inbox: Inbox<S, M>,
        closings: Arc<CloseCounters>,
        pulse: Liveness,
    ) where
        M: Machine<Message: Send> + 'static,
        C: Codec<M>,
    {
        let Self { id, peer, stream, mut frames, state } = self;
        let mut waiting = SendQueues::new(stream.is_paced());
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
        let mut reader = task::spawn(reader.in_current_span());
        let queues = (&mut frames, &mut waiting);
        let mut writer = Box::pin(write_frames((write, urgency), queues, &state, pulse.keepalive));
        let stopped = || state.stopped.get().copied().unwrap_or(CloseReason::Shutdown);
        let reason = tokio::select! {
            biased;
            () = state.stop.cancelled() => {
                // Do not flush to a slow receiver: it would only run into the timeout.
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
        while let Ok(outgoing) = frames.try_recv() {
            waiting.push(outgoing);
        }
        for (class, left) in waiting.count() {
            state.tally.dropped(class, left as u64);
        }
        // Stop the reader first, so that the host sees the close after all messages that were read.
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
    state: Arc<LinkState>,
    codec: C,
    inbox: Inbox<S, M>,
}

impl<R: AsyncRead + Unpin, S, M: Machine, C: Codec<M>> Reader<R, S, M, C> {
    async fn run(mut self) -> CloseReason {
        let Self { link, peer, .. } = self;
        let mut notified_at = Instant::now();
        loop {
            let part = || {
                if notified_at.elapsed() >= PART_INTERVAL {
                    notified_at = Instant::now();
                    self.inbox.notify_progress(link, peer);
                }
            };
            let frame = match self.frames.next_in_parts(part).await {
                Ok(Some(frame)) => frame,
                Ok(None) => return CloseReason::PeerClosed,
                Err(error) => {
                    debug!(peer = %self.peer.short(), %error, "cannot read a frame");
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
            let (message, annotation) = match self.codec.decode_annotated(frame) {
                Ok(decoded) => decoded,
                Err(error) => {
                    debug!(peer = %self.peer.short(), %error, "cannot decode a message");
                    return CloseReason::Undecodable;
                }
            };
            let Ok(_room) = Arc::clone(&self.inbox.room).acquire_many_owned(room).await else {
                return CloseReason::Shutdown;
            };
            if !self.inbox.put(Arrival::Message { link, peer, message, annotation, _room }).await {
                return CloseReason::Shutdown;
            }
        }
    }
}

/// Writes queued frames until the link is stopped and its queue is empty, or until the stream
/// fails.
async fn write_frames<W: AsyncWrite>(
    (mut stream, urgency): (WriteHalf<W>, Option<Priority>),
    (frames, waiting): (&mut mpsc::UnboundedReceiver<Outgoing>, &mut SendQueues),
    state: &LinkState,
    keepalive: Duration,
) {
    let mut batch = Vec::new();
    let mut last_class = None;
    loop {
        while let Ok(outgoing) = frames.try_recv() {
            waiting.push(outgoing);
        }
        batch.clear();
        let mut gathered = BatchInfo::default();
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
                    gathered.bytes[0] = batch.len();
                }
                Ok(None) => break,
                Ok(Some(outgoing)) => {
                    waiting.push(outgoing);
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
                        // Buffered bytes would inherit the higher class, and be counted in it.
                        if last_class.replace(class) > Some(class) {
                            stream.flush().await?;
                        }
                        urgency.set(class);
                        stream.write_all(part).await?;
                    }
                }
                None => stream.write_all(&batch).await?,
            }
            if waiting.is_between_rounds() { stream.flush().await } else { Ok(()) }
        };
        if let Err(error) = written.await {
            debug!(%error, "cannot write");
            return;
        }
        state.queued_bytes.fetch_sub(gathered.cost, Ordering::Relaxed);
        state.bytes_out.fetch_add(batch.len() as u64, Ordering::Relaxed);
        // Do not retain the memory of one large frame for the lifetime of the link.
        batch.shrink_to(RETAINED_BUFFER_BYTES);
    }
    let _ = stream.shutdown().await;
}

#[cfg(test)]
mod tests {

    use quorate_machine::sorted::SortedSet;

    use super::*;

    #[test]
    fn simultaneous_dials_keep_the_connection_of_the_smaller_id() {
        let (small, large) = (NodeId([1; 32]), NodeId([2; 32]));
        // Each node confirms the connection that it dialled, then accepts the other node's.
        assert!(
            accepted_wins(large, large, small),
            "the node with the larger ID should drop its connection"
        );
        assert!(
            !accepted_wins(small, small, large),
            "the node with the smaller ID should keep its connection"
        );
    }

    #[test]
    fn a_second_connection_from_the_same_dialler_replaces_the_first() {
        let (small, large) = (NodeId([1; 32]), NodeId([2; 32]));
        assert!(accepted_wins(small, large, small));
        assert!(accepted_wins(large, small, large));
    }

    #[test]
    fn the_slowest_peer_is_evicted_when_the_total_limit_is_exceeded() {
        let link = |n: u8| {
            let state = LinkState {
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
        let (mut links, mut frames) = (SortedMap::new(), Vec::new());
        for (peer, link, queue) in all {
            links.insert(peer, link);
            frames.push(queue);
        }
        let frame = Bytes::from(vec![0; 936]);
        let frame = Outgoing::new(crate::net::class::Class::Updates, frame);
        links.values().for_each(|link| link.send(frame.clone(), 2_000).unwrap());
        assert_eq!(peer_to_evict(&links, 40_000), None, "the total is exactly at the limit");
        let slow = NodeId([7; 32]);
        links[&slow].send(frame.clone(), 2_000).unwrap();
        assert!(links[&slow].send(frame, 2_000).is_err(), "the link's own queue should be full");
        assert_eq!(peer_to_evict(&links, 40_000), Some(slow));
    }

    #[test]
    fn close_reasons_have_unique_names() {
        let names: SortedSet<_> = CloseReason::ALL.iter().map(|reason| reason.as_str()).collect();
        assert_eq!(names.len(), CloseReason::ALL.len());
    }
}
