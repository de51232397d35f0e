//! Stream multiplexing: all traffic between two nodes shares one authenticated connection, and no
//! slow or busy stream blocks the others.
//!
//! **Flow control.** A connection delivers frames in order. If the receiver had to consume them in
//! that order, one unread stream would block all others. If it buffered everything, the sender
//! could exhaust its memory. Each end therefore grants *credit* per stream, as in HTTP/2 and QUIC.
//! Credit is an absolute stream offset rather than an amount, so it cannot be lost or counted
//! twice. It is granted for bytes that have been *read*, so an unread stream stops after
//! [`FIRST_BYTES`], or after its current window if that has grown.
//!
//! **Window size.** A sender that runs out of credit reports that it is blocked. If the receiver is
//! keeping up, and the link is fast or then falls idle, the window is too small and doubles. It grows
//! up to [`MOST_BYTES`], as long as the total stays within [`ALL_BYTES`]. One busy stream can thus
//! saturate a high-latency connection, while a thousand idle streams cost almost nothing.
//!
//! **Pacing.** If both ends are [paced](Mux::paced), the data in flight on the whole connection is
//! also limited, to little more than the link carries in a round trip.
//!
//! **Scheduling.** Streams of one [`Class`] are served round-robin, [`TURN_BYTES`] at a time, so
//! two busy streams get equal shares regardless of their write sizes. Control traffic takes
//! precedence over updates, and updates over bulk data. The priorities are weights in start-time
//! fair queueing (Goyal, Vin and Cheng, 1996). A class that was idle goes first, and a class that
//! is always busy cannot starve the others, so both ends still receive credit while both are
//! writing.
//!
//! **Frames** are little-endian. Stream ids increase, and are odd for streams opened by the
//! dialling end:
//!
//! ```text
//! 0 | stream u32                        open: a new stream
//! 1 | stream u32 | length u16 | bytes   control data, within the credit; 2 is updates, 3 is bulk
//! 4 | stream u32 | offset u64           credit: the receiver may write up to this offset
//! 5 | stream u32                        end: the sender writes no more
//! 6 | stream u32                        reset: the sender neither reads nor writes the stream
//! 7                                     keep-alive
//! 8 | stream u32                        blocked: the sender has data but no credit
//! 9                                     mark: only on a paced connection
//! 10                                    echo: the oldest unanswered mark has arrived
//! ```
//!
//! [`Mux`] does no I/O. The connection's owner passes it received bytes ([`Mux::receive`]) and
//! writes the bytes that it [gathers](Mux::gather). The closest relative is Yamux, which has fixed
//! windows and no priority classes.

use alloc::vec::Vec;
use core::ops::Bound;

use quorate_machine::Time;
use quorate_machine::sorted::{SortedMap, SortedSet};

use frame::{ALIVE, BLOCKED, CREDIT, DATA, END, MARK, OPEN, RESET, head};
use pacing::Pacing;
use shares::Shares;
use stream::{SendState, Stream};

pub use frame::Violation;

mod frame;
mod growth;
mod pacing;
mod receiving;
mod shares;
mod stream;
#[cfg(test)]
mod tests;
pub mod upload;

/// Initial window of a stream: the number of bytes that may be written before any are read.
pub const FIRST_BYTES: u64 = 64 << 10;
/// Maximum window of one stream, in bytes. It fills 100 Mbit/s at a round trip of over 200 ms.
pub const MOST_BYTES: u64 = 4 << 20;
quorate_machine::limit!(pub MOST_BYTES: u64, 65_536..=262_144);
/// Maximum total by which the windows of a connection's streams may exceed their initial size, in
/// bytes.
pub const ALL_BYTES: u64 = 16 << 20;
/// Maximum total of unread bytes on a connection. A peer that fills the initial windows of
/// thousands of unread streams is disconnected.
pub const MOST_UNREAD_BYTES: u64 = 96 << 20;
/// Size of a stream's send buffer, in bytes. It is small so that urgent data does not queue behind
/// much other data.
pub const WAITING_BYTES: usize = 16 << 10;
quorate_machine::limit!(pub WAITING_BYTES: usize, 1_024..=8_192);
/// Maximum number of bytes that one stream sends before the next stream is served.
pub const TURN_BYTES: usize = 4 << 10;
/// Approximate number of bytes gathered into one batch.
pub const BATCH_BYTES: usize = 16 << 10;
/// Maximum number of streams that the peer may have open.
pub const MAX_STREAMS: usize = 8_192;
/// Maximum size of the queued stream-management frames, in bytes. A peer that provokes more replies
/// without reading them is disconnected.
pub const MAX_NOTES_BYTES: usize = 256 << 10;

/// The priority class of written data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Class {
    /// Small, latency-sensitive messages: liveness, elections and consensus.
    Control,
    /// New entries, requests and replies.
    #[default]
    Updates,
    /// Large paged transfers.
    Bulk,
}

impl Class {
    /// All classes, in descending priority.
    pub const ALL: [Class; 3] = [Class::Control, Class::Updates, Class::Bulk];

    /// Returns the cost of one byte. Under contention, 16 control bytes and 4 update bytes are sent
    /// for each bulk byte.
    const fn weight(self) -> u64 {
        match self {
            Class::Control => 1,
            Class::Updates => 4,
            Class::Bulk => 16,
        }
    }
}

/// The id of a stream.
pub type StreamId = u32;

/// The result of reading from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// This many bytes were read.
    Bytes(usize),
    /// No data is available yet.
    Wait,
    /// The peer has ended the stream, and all data has been read.
    End,
    /// The peer has reset the stream.
    Reset,
}

/// A readiness notification for a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// The peer has opened the stream.
    Opened(StreamId),
    /// The stream has data to read, or has ended or been reset.
    Readable(StreamId),
    /// The stream may have buffer space again, or has been reset.
    Writable(StreamId),
}

/// One end of a multiplexed connection.
#[derive(Clone, Debug)]
pub struct Mux {
    streams: SortedMap<StreamId, Stream>,
    /// The id of the next locally opened stream.
    next: StreamId,
    /// The id of the last stream that the peer opened. `theirs` counts the peer's streams that
    /// still exist.
    last_remote_id: StreamId,
    theirs: usize,
    /// The total by which all receive windows exceed their initial size.
    granted_bytes: u64,
    /// The total of received but unread bytes.
    unread_bytes: u64,
    /// Encoded stream-management frames that wait to be sent, in order.
    control_frames: Vec<u8>,
    /// Streams for which a credit frame must be sent.
    credits: SortedSet<StreamId>,
    lanes: [ReadyStreams; 3],
    shares: Shares,
    /// A partially received frame header.
    partial: Vec<u8>,
    /// The stream and remaining length of the data frame being received. The stream may no longer
    /// exist.
    incoming_data: Option<(StreamId, usize)>,
    changes: Vec<Change>,
    carried: Carried,
    /// Times that a stream ran out of credit since the last call of [`Mux::stalls`].
    stalls: u64,
    /// The time of the latest [`Mux::set_time`].
    now: Time,
    pacing: Option<Pacing>,
}

/// Traffic counters of a connection, with bytes indexed by [class](Class::ALL).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Carried {
    /// Stream bytes sent, per class.
    pub sent: [u64; 3],
    /// Stream bytes received, per class.
    pub received: [u64; 3],
    /// Streams refused because the peer had exceeded [`MAX_STREAMS`].
    pub refused: u64,
}

/// The streams of one class that have both data and credit.
#[derive(Clone, Debug, Default)]
struct ReadyStreams {
    ready: SortedSet<StreamId>,
    last: StreamId,
}

impl Mux {
    /// Creates one end of a connection. `dialled` is whether this end initiated it.
    #[must_use]
    pub fn new(dialled: bool) -> Mux {
        Mux {
            streams: SortedMap::new(),
            next: if dialled { 1 } else { 2 },
            last_remote_id: 0,
            theirs: 0,
            granted_bytes: 0,
            unread_bytes: 0,
            control_frames: Vec::new(),
            credits: SortedSet::new(),
            lanes: Default::default(),
            shares: Shares::default(),
            partial: Vec::new(),
            incoming_data: None,
            changes: Vec::new(),
            carried: Carried::default(),
            stalls: 0,
            now: Time::ZERO,
            pacing: None,
        }
    }

    /// Like [`new`](Self::new), for a connection on which both ends limit their data in flight. It needs
    /// the [time](Self::set_time), and a [timer](Self::wait_us).
    #[must_use]
    pub fn paced(dialled: bool) -> Mux {
        Mux { pacing: Some(Pacing::new()), ..Mux::new(dialled) }
    }

    /// Opens a stream. Returns `None` if the connection has run out of stream ids.
    pub fn open(&mut self) -> Option<StreamId> {
        let id = self.next;
        self.next = id.checked_add(2)?;
        self.queue_frame(OPEN, id);
        self.streams.insert(id, Stream::new());
        Some(id)
    }

    /// Buffers as much of `bytes` as fits, and returns the number of bytes accepted.
    ///
    /// # Errors
    ///
    /// The stream has been reset, or has been closed with [`end`](Self::end).
    pub fn write(&mut self, id: StreamId, class: Class, bytes: &[u8]) -> Result<usize, Gone> {
        let stream = self.streams.get_mut(&id).ok_or(Gone)?;
        if stream.reset || stream.out != SendState::Open {
            return Err(Gone);
        }
        let taken = bytes.len().min(WAITING_BYTES::get() - stream.to_send.len());
        stream.to_send.extend(&bytes[..taken]);
        // Bytes buffered earlier must be sent first, so they inherit this priority. Later bytes do
        // not.
        if taken > 0 {
            stream.priority_until[class as usize] = stream.sent + stream.to_send.len() as u64;
        }
        self.update_readiness(id);
        Ok(taken)
    }

    /// Returns whether everything written to the stream has been gathered.
    #[must_use]
    pub fn is_sent(&self, id: StreamId) -> bool {
        let sent = |stream: &Stream| stream.to_send.is_empty() && stream.out != SendState::Ending;
        self.streams.get(&id).is_none_or(|stream| stream.reset || sent(stream))
    }

    /// Closes the stream for writing. Buffered data is still sent.
    pub fn end(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id)
            && stream.out == SendState::Open
        {
            stream.out = SendState::Ending;
            self.finish(id);
        }
    }

    /// Reads from the stream into `out`.
    pub fn read(&mut self, id: StreamId, out: &mut [u8]) -> Read {
        let Some(stream) = self.streams.get_mut(&id) else { return Read::Reset };
        bug!(reset_overtakes_what_has_come => if stream.reset { return Read::Reset });
        if stream.to_read.is_empty() {
            return match stream {
                Stream { ended: true, .. } => Read::End,
                Stream { reset: true, .. } => Read::Reset,
                _ => Read::Wait,
            };
        }
        let count = out.len().min(stream.to_read.len());
        let (one, other) = stream.to_read.as_slices();
        let first = count.min(one.len());
        out[..first].copy_from_slice(&one[..first]);
        out[first..count].copy_from_slice(&other[..count - first]);
        stream.to_read.drain(..count);
        self.unread_bytes -= count as u64;
        if stream.to_read.is_empty() {
            stream.to_read.shrink_to(0);
        }
        self.grant(id);
        Read::Bytes(count)
    }

    /// Releases the local handle of a stream. If [`end`](Self::end) was called, buffered data is
    /// still sent. Otherwise the stream is reset.
    pub fn leave(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.left = true;
        self.unread_bytes -= core::mem::take(&mut stream.to_read).len() as u64;
        bug!(who_leaves_takes_back_the_rest => if stream.out == SendState::Ending {
            return self.remove_stream(id);
        });
        if stream.reset || stream.out == SendState::Open {
            self.remove_stream(id);
        } else {
            self.finish(id);
        }
    }

    /// Returns whether there is nothing to [gather](Self::gather).
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.control_frames.is_empty() && self.credits.is_empty() && self.next_class().is_none()
    }

    /// Returns the time after which pacing releases more data even if nothing arrives, in microseconds.
    #[must_use]
    pub fn wait_us(&self) -> Option<u64> {
        let has_data = self.lanes.iter().any(|lane| !lane.ready.is_empty());
        self.pacing.as_ref().filter(|_| has_data)?.wait_us(self.now)
    }

    /// Returns the number of received but unread bytes of a stream.
    #[must_use]
    pub fn unread_bytes(&self, id: StreamId) -> u64 {
        self.streams.get(&id).map_or(0, |stream| stream.to_read.len() as u64)
    }

    /// Returns the number of received but unread bytes of all streams.
    #[must_use]
    pub fn all_unread_bytes(&self) -> u64 {
        self.unread_bytes
    }

    /// Returns the number of existing streams.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Iterates over the sizes of the streams' receive windows, in bytes.
    pub fn windows(&self) -> impl Iterator<Item = u64> {
        self.streams.values().map(|stream| stream.window)
    }

    /// Returns how often a stream has had data but no credit since the previous call.
    pub fn stalls(&mut self) -> u64 {
        core::mem::take(&mut self.stalls)
    }

    /// Asserts that the totals match the per-stream state.
    pub fn check(&self) {
        let all = |of: fn(&Stream) -> u64| self.streams.values().map(of).sum::<u64>();
        assert_eq!(
            self.granted_bytes,
            all(|it| it.window - FIRST_BYTES),
            "the total credit does not match the streams' windows"
        );
        assert_eq!(
            self.unread_bytes,
            all(|it| it.to_read.len() as u64),
            "the count of unread bytes is wrong"
        );
        let theirs = self.streams.keys().filter(|id| *id % 2 != self.next % 2);
        assert_eq!(self.theirs, theirs.count(), "the count of the peer's streams is wrong");
    }

    /// Returns the traffic counters since the previous call, and resets them.
    pub fn carried(&mut self) -> Carried {
        core::mem::take(&mut self.carried)
    }

    /// Returns the readiness notifications since the previous call.
    pub fn changes(&mut self) -> Vec<Change> {
        core::mem::take(&mut self.changes)
    }

    /// Queues a keep-alive frame.
    pub fn keep_alive(&mut self) {
        self.control_frames.push(ALIVE);
    }

    /// Returns, for each [class](Class::ALL), whether there is something to gather.
    /// Stream-management frames count as control traffic.
    #[must_use]
    pub fn waits(&self) -> [bool; 3] {
        let [control, updates, bulk] = Class::ALL.map(|class| self.is_ready(class));
        [control || !self.control_frames.is_empty() || !self.credits.is_empty(), updates, bulk]
    }

    /// Appends the next frames to send to `batch`, if there are any.
    pub fn gather(&mut self, batch: &mut Vec<u8>) {
        self.gather_control_frames(batch);
        let most = batch.len() + BATCH_BYTES;
        while batch.len() < most
            && let Some(class) = self.next_class()
        {
            self.send(class, TURN_BYTES, batch);
        }
    }

    /// Like [`gather`](Self::gather), but takes stream data only from `class`, and only about
    /// `bytes` bytes.
    pub fn gather_of(&mut self, class: Class, bytes: usize, batch: &mut Vec<u8>) {
        self.gather_control_frames(batch);
        let most = batch.len() + bytes;
        while batch.len() < most && self.is_ready(class) {
            self.send(class, TURN_BYTES.min(most - batch.len()), batch);
        }
    }

    /// Appends the stream-management frames. They go first, because data frames may depend on them.
    fn gather_control_frames(&mut self, batch: &mut Vec<u8>) {
        batch.append(&mut self.control_frames);
        for id in core::mem::take(&mut self.credits) {
            if let Some(stream) = self.streams.get(&id) {
                head(batch, CREDIT, id);
                batch.extend_from_slice(&stream.granted.to_le_bytes());
            }
        }
    }

    /// Sets the time at which the next bytes arrive or are gathered. Without it, every link counts as fast.
    pub fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    /// Grants more credit once half of the window has been read, and grows the window if the peer
    /// is blocked.
    fn grant(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let ahead = stream.granted - stream.read();
        let is_slow = stream.to_read.len() as u64 > stream.window / 2;
        let is_due = ahead <= stream.window / 2 || stream.peer_blocked && !is_slow;
        if stream.ended || stream.reset || !is_due {
            return;
        }
        bug!(credit_is_not_renewed => return);
        let fits =
            self.granted_bytes + stream.window <= ALL_BYTES && stream.window < MOST_BYTES::get();
        if core::mem::take(&mut stream.peer_blocked) && fits {
            self.granted_bytes += stream.window;
            stream.window *= 2;
        }
        stream.granted = stream.granted.max(stream.read() + stream.window);
        self.credits.insert(id);
    }

    /// Sends the end frame once an ending stream's buffer is empty, and removes the stream if its
    /// local handle has also been released.
    fn finish(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if stream.out == SendState::Ending && stream.to_send.is_empty() && !stream.reset {
            stream.out = SendState::Ended;
            self.queue_frame(END, id);
        }
        let Some(stream) = self.streams.get(&id) else { return };
        if stream.left && stream.out == SendState::Ended {
            self.remove_stream(id);
        }
    }

    /// Removes a stream, and sends a reset unless the peer already knows that it is closed.
    fn remove_stream(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(&id) else { return };
        self.granted_bytes -= stream.window - FIRST_BYTES;
        self.credits.remove(&id);
        self.lanes[stream.class as usize].ready.remove(&id);
        self.theirs -= usize::from(id % 2 != self.next % 2);
        let both_know = stream.reset || stream.ended && stream.out == SendState::Ended;
        if !both_know {
            self.queue_frame(RESET, id);
        }
    }

    fn queue_frame(&mut self, kind: u8, id: StreamId) {
        head(&mut self.control_frames, kind, id);
    }

    /// Updates whether a stream is ready to send and in which class, and reports to the peer if it
    /// is blocked.
    fn update_readiness(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let (class, _) = stream.next();
        if class != stream.class {
            self.lanes[stream.class as usize].ready.remove(&id);
            stream.class = class;
        }
        let lane = &mut self.lanes[class as usize];
        if stream.may_send() == 0 {
            lane.ready.remove(&id);
            if !stream.to_send.is_empty() && stream.blocked_at < stream.credit {
                stream.blocked_at = stream.credit;
                self.stalls += 1;
                self.queue_frame(BLOCKED, id);
            }
            return;
        }
        if lane.ready.is_empty() {
            self.shares.wake(stream.class);
        }
        lane.ready.insert(id);
    }

    fn room(&self, class: Class) -> usize {
        self.pacing.as_ref().map_or(usize::MAX, |pacing| pacing.room(class, self.now))
    }

    fn is_ready(&self, class: Class) -> bool {
        !self.lanes[class as usize].ready.is_empty() && self.room(class) > 0
    }

    fn next_class(&self) -> Option<Class> {
        self.shares.next(|class| self.is_ready(class))
    }

    /// Appends one data frame of at most `most` bytes from the next ready stream of `class`.
    fn send(&mut self, class: Class, most: usize, batch: &mut Vec<u8>) {
        let most = most.min(self.room(class));
        let lane = &mut self.lanes[class as usize];
        bug!(one_stream_until_it_is_done => lane.last = 0);
        let after = lane.ready.range((Bound::Excluded(lane.last), Bound::Unbounded)).next();
        let Some(id) = after.or(lane.ready.first()).copied() else { return };
        lane.last = id;
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let of_class = usize::try_from(stream.next().1).unwrap_or(most);
        let count = stream.may_send().min(most).min(of_class);
        self.shares.charge(class, count as u64);
        self.carried.sent[class as usize] += count as u64;
        head(batch, DATA + class as u8, id);
        batch.extend_from_slice(
            &u16::try_from(count).expect("TURN_BYTES fits in a u16").to_le_bytes(),
        );
        let (one, other) = stream.to_send.as_slices();
        let first = count.min(one.len());
        batch.extend_from_slice(&one[..first]);
        batch.extend_from_slice(&other[..count - first]);
        if self.pacing.as_mut().is_some_and(|pacing| pacing.on_sent(count as u64, self.now)) {
            batch.push(MARK);
        }
        stream.to_send.drain(..count);
        stream.sent += count as u64;
        if stream.to_send.is_empty() {
            stream.to_send.shrink_to(0);
        }
        self.changes.push(Change::Writable(id));
        self.update_readiness(id);
        self.finish(id);
    }
}

/// The error from writing to a stream that is closed or has been reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;
