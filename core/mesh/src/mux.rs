//! Many streams on one connection: what two nodes say to each other shares one authenticated connection, and nobody who
//! is slow, greedy or busy holds up the rest.
//!
//! **Intuition.** A connection is a line on which one frame follows the other. If whoever receives had to take them all in
//! that order, one stream that nobody reads would stop all others; if it put aside whatever comes, its memory would be at
//! the sender's mercy. So each end says for each stream how far the other may write: *credit*, as in HTTP/2 and QUIC.
//! Credit is a place in the stream, not an amount, so none is lost or counted twice. It is given for what was *read*, and
//! so a stream that is not read stops by itself, after [`FIRST_BYTES`] or what it had earned.
//!
//! **How much.** Whoever is held up by its credit says so. If what it wrote is read as it comes, the line is longer than the
//! credit: the stream gets twice as much from then on, up to [`MOST_BYTES`] and as long as all together have no more than
//! [`ALL_BYTES`]. So one busy stream fills a long line, and a thousand quiet ones cost next to nothing. No clock is needed for
//! that.
//!
//! **Who goes first.** Streams take turns, a [`TURN_BYTES`] each, so two that are busy have the same share however they cut
//! what they write. What is urgent goes before what is new, and that before what comes by the page ([`Class`]): as weights,
//! by start-time fair queueing (Goyal, Vin and Cheng, 1996). A class that was quiet goes first, and one that never stops
//! leaves the others their part: if both ends are busy writing, each must still hear that it may go on.
//!
//! **What is said** (little endian; numbers are odd for streams that the dialling end has opened, and rise):
//!
//! ```text
//! 0 | stream u32                        open: it is there
//! 1 | stream u32 | length u16 | bytes   data of the class control, within the credit; 2 of updates, 3 in bulk
//! 4 | stream u32 | place u64            credit: write up to there
//! 5 | stream u32                        end: I write no more
//! 6 | stream u32                        reset: I neither read nor write it
//! 7                                     alive
//! 8 | stream u32                        held up: I would write more than I may
//! ```
//!
//! A plain value: whoever has the connection tells it what has come ([`Mux::receive`]) and writes what it
//! [gathers](Mux::gather). Yamux is the nearest relative; it has fixed windows, and no classes.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::Bound;

use frame::{ALIVE, CREDIT, DATA, DATA_LAST, END, HELD_UP, OPEN, RESET, head, length};
use shares::Shares;
use stream::{Out, Stream};

pub use frame::Violation;

mod frame;
mod shares;
mod stream;
#[cfg(test)]
mod tests;
pub mod upload;

/// What a stream may write before anybody has read of it.
pub const FIRST_BYTES: u64 = 64 << 10;
/// What may be unread of one stream at most.
pub const MOST_BYTES: u64 = 1 << 20;
/// What all streams of a connection may have unread, beyond the first bytes of each.
pub const ALL_BYTES: u64 = 16 << 20;
/// What may be unread of all together: an end that uses the first bytes of thousands of streams for what nobody reads loses
/// the connection.
pub const MOST_UNREAD_BYTES: u64 = 96 << 20;
/// Of what is written to a stream, so much waits here. More is not taken: what is urgent would wait behind it.
pub const WAITING_BYTES: usize = 16 << 10;
/// So much of a stream leaves at once while others wait.
pub const TURN_BYTES: usize = 4 << 10;
/// So much is gathered at once.
pub const BATCH_BYTES: usize = 16 << 10;
/// Streams that the other end may have open.
pub const MAX_STREAMS: usize = 8_192;
/// What may wait to be said about streams. An end that asks for more, and reads no answers, loses the connection.
pub const MAX_NOTES_BYTES: usize = 256 << 10;

/// How urgent what is written is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Class {
    /// Who is there, who leads, what a majority decides: small, and waited for.
    Control,
    /// What is new, questions and answers.
    #[default]
    Updates,
    /// What comes by the page.
    Bulk,
}

impl Class {
    /// All of them, the most urgent first.
    pub const ALL: [Class; 3] = [Class::Control, Class::Updates, Class::Bulk];

    /// What a byte counts: while all wait, sixteen of control and four of updates go for each of bulk.
    const fn weight(self) -> u64 {
        match self {
            Class::Control => 1,
            Class::Updates => 4,
            Class::Bulk => 16,
        }
    }
}

/// The number of a stream.
pub type StreamId = u32;

/// What came of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// So many bytes.
    Bytes(usize),
    /// Nothing is there yet.
    Wait,
    /// All that was written has been read.
    End,
    /// The other end has given the stream up.
    Reset,
}

/// What has changed for whoever has a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// The other end has opened it.
    Opened(StreamId),
    /// There is something to read, if only its end.
    Readable(StreamId),
    /// There may be room to write, or nobody reads it any more.
    Writable(StreamId),
}

/// One end of a connection with many streams.
#[derive(Clone, Debug)]
pub struct Mux {
    streams: BTreeMap<StreamId, Stream>,
    /// The next stream of our own.
    next: StreamId,
    /// The last that the other end has opened, and how many of its own are there.
    heard: StreamId,
    theirs: usize,
    /// Credit of all streams beyond their first.
    granted_bytes: u64,
    /// What has come of all streams and was not read.
    unread_bytes: u64,
    /// What is to be said about streams, in its order.
    notes: Vec<u8>,
    /// Streams with credit to give.
    credits: BTreeSet<StreamId>,
    lanes: [Lane; 3],
    shares: Shares,
    /// A frame that has come in part.
    partial: Vec<u8>,
    /// Bytes that are still to come of a stream, which may be gone.
    coming: Option<(StreamId, usize)>,
    changes: Vec<Change>,
    carried: Carried,
}

/// Bytes of streams, by their [class](Class::ALL).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Carried {
    /// What has left.
    pub sent: [u64; 3],
    /// What has come.
    pub received: [u64; 3],
    /// Streams that the other end has opened beyond [`MAX_STREAMS`].
    pub refused: u64,
}

/// The streams of a class that have something to write, and may.
#[derive(Clone, Debug, Default)]
struct Lane {
    ready: BTreeSet<StreamId>,
    last: StreamId,
}

impl Mux {
    /// The end that has `dialled`, or the other.
    #[must_use]
    pub fn new(dialled: bool) -> Mux {
        Mux {
            streams: BTreeMap::new(),
            next: if dialled { 1 } else { 2 },
            heard: 0,
            theirs: 0,
            granted_bytes: 0,
            unread_bytes: 0,
            notes: Vec::new(),
            credits: BTreeSet::new(),
            lanes: Default::default(),
            shares: Shares::default(),
            partial: Vec::new(),
            coming: None,
            changes: Vec::new(),
            carried: Carried::default(),
        }
    }

    /// Opens a stream; `None` where the connection has had as many as it can count.
    pub fn open(&mut self) -> Option<StreamId> {
        let id = self.next;
        self.next = id.checked_add(2)?;
        self.note(OPEN, id);
        self.streams.insert(id, Stream::new());
        Some(id)
    }

    /// Takes as much of `bytes` as there is room for.
    ///
    /// # Errors
    ///
    /// Nobody reads the stream any more, or it was said to [end](Self::end).
    pub fn write(&mut self, id: StreamId, class: Class, bytes: &[u8]) -> Result<usize, Gone> {
        let stream = self.streams.get_mut(&id).ok_or(Gone)?;
        if stream.reset || stream.out != Out::Open {
            return Err(Gone);
        }
        let taken = bytes.len().min(WAITING_BYTES - stream.to_send.len());
        stream.to_send.extend(&bytes[..taken]);
        // What waits already comes first, and is in a hurry now too; what comes later is not.
        if taken > 0 {
            stream.hurries_to[class as usize] = stream.sent + stream.to_send.len() as u64;
        }
        self.weigh(id);
        Ok(taken)
    }

    /// Whether all that was written has been gathered.
    #[must_use]
    pub fn is_sent(&self, id: StreamId) -> bool {
        let sent = |stream: &Stream| stream.to_send.is_empty() && stream.out != Out::Ending;
        self.streams.get(&id).is_none_or(|stream| stream.reset || sent(stream))
    }

    /// Nothing more is written.
    pub fn end(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id)
            && stream.out == Out::Open
        {
            stream.out = Out::Ending;
            self.finish(id);
        }
    }

    /// Reads into `out`.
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

    /// Whoever had the stream has left. What was written before its [`end`](Self::end) still goes.
    pub fn leave(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.left = true;
        self.unread_bytes -= core::mem::take(&mut stream.to_read).len() as u64;
        let is_unsent = bug!(who_leaves_takes_back_the_rest) && stream.out == Out::Ending;
        if stream.reset || stream.out == Out::Open || is_unsent {
            self.forget(id);
        } else {
            self.finish(id);
        }
    }

    /// Whether there is nothing to [gather](Self::gather).
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.notes.is_empty() && self.credits.is_empty() && self.next_class().is_none()
    }

    /// What has come of a stream and was not read yet.
    #[must_use]
    pub fn unread_bytes(&self, id: StreamId) -> u64 {
        self.streams.get(&id).map_or(0, |stream| stream.to_read.len() as u64)
    }

    /// The same of all streams.
    #[must_use]
    pub fn all_unread_bytes(&self) -> u64 {
        self.unread_bytes
    }

    /// Streams that are there.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Asserts that the books agree.
    pub fn check(&self) {
        let all = |of: fn(&Stream) -> u64| self.streams.values().map(of).sum::<u64>();
        assert_eq!(self.granted_bytes, all(|it| it.window - FIRST_BYTES), "credit is left over");
        assert_eq!(self.unread_bytes, all(|it| it.to_read.len() as u64), "bytes are miscounted");
        let theirs = self.streams.keys().filter(|id| *id % 2 != self.next % 2);
        assert_eq!(self.theirs, theirs.count(), "streams are miscounted");
    }

    /// What was carried since this was last asked.
    pub fn carried(&mut self) -> Carried {
        core::mem::take(&mut self.carried)
    }

    /// What has changed since this was last asked.
    pub fn changes(&mut self) -> Vec<Change> {
        core::mem::take(&mut self.changes)
    }

    /// Says that this end is there, though it has nothing to say.
    pub fn keep_alive(&mut self) {
        self.notes.push(ALIVE);
    }

    /// Of which [classes](Class::ALL) there is something to gather. What is said about streams is urgent.
    #[must_use]
    pub fn waits(&self) -> [bool; 3] {
        let [control, updates, bulk] = self.lanes.each_ref().map(|lane| !lane.ready.is_empty());
        [control || !self.notes.is_empty() || !self.credits.is_empty(), updates, bulk]
    }

    /// Appends what leaves next to `batch`: nothing where there is nothing to say.
    pub fn gather(&mut self, batch: &mut Vec<u8>) {
        self.gather_notes(batch);
        let most = batch.len() + BATCH_BYTES;
        while batch.len() < most
            && let Some(class) = self.next_class()
        {
            self.send(class, TURN_BYTES, batch);
        }
    }

    /// The same, but of streams only what is of this class, and about so many bytes.
    pub fn gather_of(&mut self, class: Class, bytes: usize, batch: &mut Vec<u8>) {
        self.gather_notes(batch);
        let most = batch.len() + bytes;
        while batch.len() < most && !self.lanes[class as usize].ready.is_empty() {
            self.send(class, TURN_BYTES.min(most - batch.len()), batch);
        }
    }

    /// What is said about streams goes first: what they say may need it.
    fn gather_notes(&mut self, batch: &mut Vec<u8>) {
        batch.append(&mut self.notes);
        for id in core::mem::take(&mut self.credits) {
            if let Some(stream) = self.streams.get(&id) {
                head(batch, CREDIT, id);
                batch.extend_from_slice(&stream.granted.to_le_bytes());
            }
        }
    }

    /// Takes in what has come.
    ///
    /// # Errors
    ///
    /// The other end does not keep the rules: the connection is to be closed.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        while !bytes.is_empty() {
            if let Some((id, left)) = self.coming.take() {
                let (now, rest) = bytes.split_at(left.min(bytes.len()));
                self.data(id, now)?;
                self.coming = Some((id, left - now.len())).filter(|(_, left)| *left > 0);
                bytes = rest;
                continue;
            }
            let length = length(*self.partial.first().unwrap_or(&bytes[0]))?;
            let lacking = length - self.partial.len();
            let (now, rest) = bytes.split_at(lacking.min(bytes.len()));
            self.partial.extend_from_slice(now);
            bytes = rest;
            if self.partial.len() == length {
                let frame = core::mem::take(&mut self.partial);
                self.hear(&frame)?;
                self.partial = frame;
                self.partial.clear();
            }
        }
        if self.notes.len() > MAX_NOTES_BYTES { Err(Violation::Deaf) } else { Ok(()) }
    }

    fn hear(&mut self, frame: &[u8]) -> Result<(), Violation> {
        let Some((kind, rest)) = frame.split_first() else { return Ok(()) };
        let Some((id, rest)) = rest.split_first_chunk() else { return Ok(()) };
        let id = StreamId::from_le_bytes(*id);
        if *kind == OPEN {
            return self.opened(id);
        }
        if !self.was_there(id) {
            return Err(Violation::Stray(id));
        }
        match *kind {
            DATA..=DATA_LAST => {
                let length = rest.first_chunk().map_or(0, |length| u16::from_le_bytes(*length));
                self.carried.received[usize::from(*kind - DATA)] += u64::from(length);
                self.coming = Some((id, usize::from(length))).filter(|(_, left)| *left > 0);
            }
            CREDIT => {
                if let (Some(stream), Some(place)) = (self.streams.get_mut(&id), rest.first_chunk())
                {
                    // It may not be taken back.
                    stream.credit = stream.credit.max(u64::from_le_bytes(*place));
                    self.weigh(id);
                }
            }
            HELD_UP => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.holds_up = true;
                    self.grant(id);
                }
            }
            END => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.ended = true;
                    self.changes.push(Change::Readable(id));
                    self.finish(id);
                }
            }
            _ => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    (stream.reset, stream.to_send) = (true, VecDeque::new());
                    let left = stream.left;
                    self.weigh(id);
                    self.changes.push(Change::Readable(id));
                    if !bug!(resets_wake_no_writer) {
                        self.changes.push(Change::Writable(id));
                    }
                    if left {
                        self.forget(id);
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether a stream of this number was ever opened.
    fn was_there(&self, id: StreamId) -> bool {
        if id % 2 == self.next % 2 { id < self.next } else { id <= self.heard }
    }

    fn opened(&mut self, id: StreamId) -> Result<(), Violation> {
        if id % 2 == self.next % 2 || id <= self.heard {
            return Err(Violation::Stray(id));
        }
        self.heard = id;
        if self.theirs >= MAX_STREAMS {
            self.carried.refused += 1;
            self.note(RESET, id);
            return Ok(());
        }
        self.theirs += 1;
        self.streams.insert(id, Stream::new());
        self.changes.push(Change::Opened(id));
        Ok(())
    }

    fn data(&mut self, id: StreamId, bytes: &[u8]) -> Result<(), Violation> {
        bug!(late_data_breaks_the_connection => if !self.streams.contains_key(&id) {
            return Err(Violation::Stray(id));
        });
        // One that is gone here may not know it yet.
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        stream.came += bytes.len() as u64;
        if stream.came > stream.granted || stream.ended {
            return Err(Violation::Beyond(id));
        }
        if stream.left {
            return Ok(());
        }
        stream.to_read.extend(bytes);
        self.unread_bytes += bytes.len() as u64;
        bug!(credit_for_what_has_come => {
            stream.granted = stream.came + stream.window;
            self.credits.insert(id);
        });
        self.changes.push(Change::Readable(id));
        if self.unread_bytes > MOST_UNREAD_BYTES { Err(Violation::Flood) } else { Ok(()) }
    }

    /// Lets the other end write on, once half of what it may has been read.
    fn grant(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let ahead = stream.granted - stream.read();
        let is_slow = stream.to_read.len() as u64 > stream.window / 2;
        let is_due = ahead <= stream.window / 2 || stream.holds_up && !is_slow;
        if stream.ended || stream.reset || !is_due {
            return;
        }
        bug!(credit_is_not_renewed => return);
        let fits = self.granted_bytes + stream.window <= ALL_BYTES && stream.window < MOST_BYTES;
        if core::mem::take(&mut stream.holds_up) && fits && !bug!(window_stays_small) {
            self.granted_bytes += stream.window;
            stream.window *= 2;
        }
        stream.granted = stream.granted.max(stream.read() + stream.window);
        self.credits.insert(id);
    }

    /// Says that nothing more comes of a stream, if that is so, and forgets it once both ends have said so or nobody is here
    /// who would read the rest.
    fn finish(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let is_sent = stream.to_send.is_empty() || bug!(end_overtakes_the_rest);
        if stream.out == Out::Ending && is_sent && !stream.reset {
            stream.out = Out::Ended;
            self.note(END, id);
        }
        let Some(stream) = self.streams.get(&id) else { return };
        if stream.left && stream.out == Out::Ended {
            self.forget(id);
        }
    }

    /// Takes a stream out, and tells the other end unless it knows.
    fn forget(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(&id) else { return };
        if !bug!(gone_streams_keep_their_credit) {
            self.granted_bytes -= stream.window - FIRST_BYTES;
        }
        self.credits.remove(&id);
        self.lanes[stream.class as usize].ready.remove(&id);
        self.theirs -= usize::from(id % 2 != self.next % 2);
        let is_over = stream.ended || bug!(ended_streams_are_left_in_silence);
        let both_know = stream.reset || is_over && stream.out == Out::Ended;
        if !both_know {
            self.note(RESET, id);
        }
    }

    fn note(&mut self, kind: u8, id: StreamId) {
        head(&mut self.notes, kind, id);
    }

    /// Puts a stream among those that may send, or takes it out.
    fn weigh(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let (class, _) = stream.next();
        if class != stream.class {
            self.lanes[stream.class as usize].ready.remove(&id);
            stream.class = class;
        }
        let lane = &mut self.lanes[class as usize];
        if stream.may_send() == 0 {
            lane.ready.remove(&id);
            if !stream.to_send.is_empty() && stream.held_up_at < stream.credit {
                stream.held_up_at = stream.credit;
                self.note(HELD_UP, id);
            }
            return;
        }
        if lane.ready.is_empty() {
            self.shares.wake(stream.class);
        }
        lane.ready.insert(id);
    }

    fn next_class(&self) -> Option<Class> {
        self.shares.next(|class| !self.lanes[class as usize].ready.is_empty())
    }

    /// Appends a turn of the next stream of this class, which has so many bytes at most.
    fn send(&mut self, class: Class, most: usize, batch: &mut Vec<u8>) {
        let lane = &mut self.lanes[class as usize];
        let last = if bug!(one_stream_until_it_is_done) { 0 } else { lane.last };
        let after = lane.ready.range((Bound::Excluded(last), Bound::Unbounded)).next();
        let Some(id) = after.or(lane.ready.first()).copied() else { return };
        lane.last = id;
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let of_class = usize::try_from(stream.next().1).unwrap_or(most);
        let count = stream.may_send().min(most).min(of_class);
        self.shares.went(class, count as u64);
        self.carried.sent[class as usize] += count as u64;
        head(batch, DATA + class as u8, id);
        batch.extend_from_slice(&u16::try_from(count).expect("a turn is shorter").to_le_bytes());
        let (one, other) = stream.to_send.as_slices();
        let first = count.min(one.len());
        batch.extend_from_slice(&one[..first]);
        batch.extend_from_slice(&other[..count - first]);
        stream.to_send.drain(..count);
        stream.sent += count as u64;
        if stream.to_send.is_empty() {
            stream.to_send.shrink_to(0);
        }
        self.changes.push(Change::Writable(id));
        self.weigh(id);
        self.finish(id);
    }
}

/// Nobody reads the stream any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;
