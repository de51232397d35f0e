//! A node that writes and reads streams on its connections: the machine under test with a minimal
//! host.

mod connection;

use bytes::Bytes;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_core::mux::upload::Upload;
use quorate_core::mux::{Class, Mux};
use serde::{Deserialize, Serialize};

use connection::MuxConnection;

/// A kind of test message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TrafficKind {
    /// A small, urgent message.
    Vote,
    /// An update.
    News,
    /// Two simultaneous bulk transfers.
    Pages,
    /// A message whose reader stops after the header.
    Unread,
    /// A message whose reader abandons the stream while the writer is blocked.
    Spurned,
    /// A message whose writer abandons the stream without ending it.
    Dropped,
    /// A request that is answered on the same stream.
    Question,
    /// The response to a request, of the same length.
    Answer,
    /// Sends nothing, and tries protocol violations on a clone instead.
    Rude,
}

impl TrafficKind {
    pub(super) const ALL: [TrafficKind; 8] = [
        TrafficKind::Vote,
        TrafficKind::News,
        TrafficKind::Pages,
        TrafficKind::Unread,
        TrafficKind::Spurned,
        TrafficKind::Dropped,
        TrafficKind::Question,
        TrafficKind::Answer,
    ];

    pub(super) fn class(self) -> Class {
        match self {
            TrafficKind::Vote | TrafficKind::Rude => Class::Control,
            TrafficKind::News
            | TrafficKind::Unread
            | TrafficKind::Dropped
            | TrafficKind::Question
            | TrafficKind::Answer => Class::Updates,
            TrafficKind::Pages | TrafficKind::Spurned => Class::Bulk,
        }
    }
}

/// Size of the header of each stream, in bytes: the message's kind and number.
pub(super) const HEAD_BYTES: u64 = 9;

/// How far sending may run ahead of the upload limit, in microseconds: the catch-up allowance plus
/// two turns.
const AHEAD_US: u64 = 40_000;

/// A message to send on its own stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StreamMessage {
    pub(super) to: NodeId,
    pub(super) speech: TrafficKind,
    pub(super) number: u64,
    pub(super) bytes: u64,
}

impl StreamMessage {
    pub(super) fn byte(&self, at: u64) -> u8 {
        match at {
            0 => self.speech as u8,
            1..HEAD_BYTES => (self.number >> (8 * (at - 1))) as u8,
            _ => (at ^ at >> 8 ^ self.number) as u8,
        }
    }
}

/// An event that a node observes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StreamEvent {
    /// The message with this number arrived completely, with this many bytes.
    All(u64, u64),
    /// The connection changed, and messages on the old one are lost.
    Lost,
    /// The message with this number differs from what was written.
    Wrong(u64),
    /// The reader abandoned the message with this number.
    Gone(u64),
    /// A writer abandoned its stream without ending it.
    Cut,
}

/// A node with its connections.
#[derive(Clone, Debug)]
pub struct Wire {
    /// Bandwidth of a connection in each direction.
    pub(super) bytes_per_ms: u64,
    /// The node's total upload limit and its state.
    is_paced: bool,
    /// The time of the latest input.
    now: Time,
    limit: Option<Limit>,
    pub(super) lines: SortedMap<NodeId, MuxConnection>,
    /// The number of the latest connection.
    count: u64,
}

#[derive(Clone, Debug)]
struct Limit {
    upload: Upload,
    bytes_per_s: u64,
    /// How far sending is ahead of the limit (`ahead_us`), as of time `at`.
    ahead_us: u64,
    at: Time,
}

impl Wire {
    pub(super) fn new(bytes_per_ms: u64, upload_bytes_per_s: Option<u64>, is_paced: bool) -> Wire {
        let limit = |bytes_per_s| Limit {
            upload: Upload::new(bytes_per_s),
            bytes_per_s,
            ahead_us: 0,
            at: Time::ZERO,
        };
        let limit = upload_bytes_per_s.map(limit);
        Wire { bytes_per_ms, is_paced, now: Time::ZERO, limit, lines: SortedMap::new(), count: 0 }
    }

    /// Returns the number of bytes read so far of the message with this number.
    pub(super) fn read_of(&self, number: u64) -> u64 {
        self.lines.values().map(|line| line.read_of(number)).max().unwrap_or(0)
    }

    fn send(&mut self, now: Time, fx: &mut dyn Effects<Wire>) {
        let Wire { bytes_per_ms, limit, lines, .. } = self;
        let Some(limit) = limit else {
            for (peer, line) in lines.iter_mut().filter(|(_, line)| line.free_at <= now) {
                let batch = line.gather();
                line.send(*peer, batch, (now, *bytes_per_ms), fx);
            }
            return;
        };
        loop {
            for (peer, line) in lines.iter() {
                // A busy connection yields its share to the others.
                let is_free = line.free_at <= now;
                let waits = line.mux.waits().map(|waits| waits && is_free);
                limit.upload.request((*peer, line.number), waits);
            }
            let Some(slot) = limit.upload.next(now) else { return };
            let peer = slot.connection.0;
            let Some(line) = lines.get_mut(&peer) else { return };
            let mut batch = Vec::new();
            line.mux.gather_of(slot.class, slot.bytes, &mut batch);
            limit.upload.wrote(batch.len() as u64, now);
            limit.sent(batch.len() as u64, now);
            line.send(peer, batch, (now, *bytes_per_ms), fx);
        }
    }
}

impl Limit {
    /// Checks the upload limit, independently of the machine's own accounting.
    fn sent(&mut self, bytes: u64, now: Time) {
        let left_us = self.ahead_us.saturating_sub(now.since_us(self.at));
        self.ahead_us = left_us + bytes * 1_000_000 / self.bytes_per_s;
        self.at = now;
        assert!(
            self.ahead_us <= AHEAD_US,
            "sending must stay within the upload limit: it is {} us ahead",
            self.ahead_us
        );
    }
}

impl Machine for Wire {
    type Message = Bytes;
    type Record = ();
    type Command = StreamMessage;
    type Event = StreamEvent;

    fn restore(&mut self, (): ()) {}

    fn handle(&mut self, cx: Cx, input: Input<Wire>, fx: &mut dyn Effects<Wire>) {
        self.now = cx.now;
        if self.is_paced {
            self.lines.values_mut().for_each(|line| line.mux.set_time(cx.now));
        }
        match input {
            Input::Link { peer, up } => {
                if let Some(line) = self.lines.remove(&peer)
                    && let Some(limit) = &mut self.limit
                {
                    limit.upload.remove((peer, line.number));
                }
                if up {
                    self.count += 1;
                    let make = if self.is_paced { Mux::paced } else { Mux::new };
                    self.lines.insert(peer, MuxConnection::new(self.count, make(cx.me < peer)));
                }
                fx.emit(StreamEvent::Lost);
            }
            Input::Message { from, message } => {
                if let Some(line) = self.lines.get_mut(&from) {
                    // Delivers the message in arbitrary pieces, the first bytes often one at a
                    // time.
                    let cut = |bits: u64, most: usize| (bits % (most as u64 + 1)) as usize;
                    let (first, rest) = message.split_at(cut(cx.entropy, message.len().min(24)));
                    let (second, last) = rest.split_at(cut(cx.entropy >> 32, rest.len()));
                    for piece in first.chunks(1).chain([second, last]) {
                        line.mux
                            .receive(piece)
                            .expect("frames from a correct peer must be accepted");
                    }
                }
            }
            Input::Command(outgoing) => {
                if let Some(line) = self.lines.get_mut(&outgoing.to) {
                    if outgoing.speech == TrafficKind::Question {
                        line.mux.keep_alive();
                    }
                    line.say(outgoing);
                }
            }
            Input::Start | Input::Tick => {}
        }
        self.lines.values_mut().for_each(|line| line.serve(cx.me, fx));
        self.send(cx.now, fx);
        for line in self.lines.values_mut() {
            line.serve(cx.me, fx);
            line.count();
        }
    }

    fn deadline(&self) -> Option<Time> {
        let waits = self.lines.values().filter(|line| !line.mux.is_silent());
        let pauses = self.lines.values().filter_map(|line| line.mux.wait_us().filter(|us| *us > 0));
        let resumes = pauses.min().map(|us| self.now.after_us(us));
        let Some(limit) = &self.limit else {
            return earliest(resumes, waits.map(|line| line.free_at).min());
        };
        // Idle connections have already requested a slot.
        let busy = waits.map(|line| line.free_at).filter(|free_at| *free_at > self.now).min();
        earliest(limit.upload.deadline(), earliest(resumes, busy))
    }

    fn check(&self) {
        self.lines.values().for_each(MuxConnection::check);
    }
}
