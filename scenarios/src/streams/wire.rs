//! One end of the lines between nodes that write and read streams: the machine under test, with as little as possible
//! around it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_core::mux::upload::Upload;
use quorate_core::mux::{Change, Class, FIRST_BYTES, Mux, Read, StreamId};
use serde::{Deserialize, Serialize};

/// What is said.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Speech {
    /// Short, and waited for.
    Vote,
    /// What is new.
    News,
    /// Much, twice at the same time.
    Pages,
    /// What is not read once it has begun.
    Unread,
}

impl Speech {
    const ALL: [Speech; 4] = [Speech::Vote, Speech::News, Speech::Pages, Speech::Unread];

    fn class(self) -> Class {
        match self {
            Speech::Vote => Class::Control,
            Speech::News | Speech::Unread => Class::Updates,
            Speech::Pages => Class::Bulk,
        }
    }
}

/// What the network adds to a message, at most: a wire that is told to take more than it can would queue.
const PACKET_BYTES: u64 = 64;

/// So much stands at the beginning of each stream: what it is, and its number.
pub(super) const HEAD_BYTES: u64 = 9;

/// So far may what was sent be ahead of an upload limit: what is made up for, and two turns.
const AHEAD_US: u64 = 40_000;

/// What is to be said on a stream of its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Say {
    pub(super) to: NodeId,
    pub(super) speech: Speech,
    pub(super) number: u64,
    pub(super) bytes: u64,
}

impl Say {
    fn byte(&self, at: u64) -> u8 {
        match at {
            0 => self.speech as u8,
            1..HEAD_BYTES => (self.number >> (8 * (at - 1))) as u8,
            _ => (at ^ at >> 8 ^ self.number) as u8,
        }
    }
}

/// What a node notices.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Heard {
    /// All of what had this number; how many bytes there were.
    All(u64, u64),
    /// There is another line, and what was on the last one is lost.
    Lost,
    /// Something else than what was written.
    Wrong(u64),
}

/// A node at the end of some lines.
#[derive(Clone, Debug)]
pub struct Wire {
    /// What a line takes, to each side.
    pub(super) bytes_per_ms: u64,
    /// What the node may send to all together, and how that is kept.
    limit: Option<Limit>,
    lines: BTreeMap<NodeId, Line>,
    /// Numbers the lines.
    count: u64,
}

#[derive(Clone, Debug)]
struct Limit {
    upload: Upload,
    bytes_per_s: u64,
    /// How far what was sent is ahead of that, and when that was so.
    ahead_us: u64,
    at: Time,
    /// When it was last looked who may send.
    now: Time,
}

#[derive(Clone, Debug)]
struct Line {
    number: u64,
    mux: Mux,
    /// When what was sent last has left.
    free_at: Time,
    writing: BTreeMap<StreamId, (Say, u64)>,
    reading: BTreeMap<StreamId, Vec<u8>>,
    read: BTreeMap<StreamId, u64>,
}

impl Wire {
    pub(super) fn new(bytes_per_ms: u64, upload_bytes_per_s: Option<u64>) -> Wire {
        let limit = |bytes_per_s| Limit {
            upload: Upload::new(bytes_per_s),
            bytes_per_s,
            ahead_us: 0,
            at: Time::ZERO,
            now: Time::ZERO,
        };
        let limit = upload_bytes_per_s.map(limit);
        Wire { bytes_per_ms, limit, lines: BTreeMap::new(), count: 0 }
    }

    /// How much of what has this number was read so far.
    pub(super) fn read_of(&self, number: u64) -> u64 {
        self.lines.values().map(|line| line.read_of(number)).max().unwrap_or(0)
    }

    fn send(&mut self, now: Time, fx: &mut dyn Effects<Wire>) {
        let Wire { bytes_per_ms, limit, lines, .. } = self;
        let Some(limit) = limit else {
            for (peer, line) in lines.iter_mut().filter(|(_, line)| line.free_at <= now) {
                let mut batch = Vec::new();
                line.mux.gather(&mut batch);
                line.send(*peer, batch, (now, *bytes_per_ms), fx);
            }
            return;
        };
        limit.now = now;
        loop {
            for (peer, line) in lines.iter() {
                // One that is busy leaves its part to the others.
                let is_free = line.free_at <= now;
                let waits = line.mux.waits().map(|waits| waits && is_free);
                limit.upload.ask((*peer, line.number), waits);
            }
            let Some(turn) = limit.upload.next(now) else { return };
            let peer = turn.line.0;
            let Some(line) = lines.get_mut(&peer) else { return };
            let mut batch = Vec::new();
            line.mux.gather_of(turn.class, turn.bytes, &mut batch);
            limit.upload.wrote(batch.len() as u64, now);
            limit.sent(batch.len() as u64, now);
            line.send(peer, batch, (now, *bytes_per_ms), fx);
        }
    }
}

impl Limit {
    /// Looks whether the limit is kept, by another way than the machine does.
    fn sent(&mut self, bytes: u64, now: Time) {
        let left_us = self.ahead_us.saturating_sub(now.since_us(self.at));
        self.ahead_us = left_us + bytes * 1_000_000 / self.bytes_per_s;
        self.at = now;
        assert!(self.ahead_us <= AHEAD_US, "{} us ahead of the upload limit", self.ahead_us);
    }
}

impl Line {
    fn read_of(&self, number: u64) -> u64 {
        let found = self.reading.iter().find(|(_, head)| said(head).1 == number);
        found.and_then(|(id, _)| self.read.get(id)).copied().unwrap_or(0)
    }

    fn write(&mut self) {
        let mux = &mut self.mux;
        self.writing.retain(|id, (say, at)| {
            while *at < say.bytes {
                // As nodes do it, what it is goes first.
                let (most, class) = match *at {
                    0..HEAD_BYTES => (HEAD_BYTES, Class::Control),
                    at => (at + 4_000, say.speech.class()),
                };
                let next: Vec<u8> = (*at..say.bytes.min(most)).map(|at| say.byte(at)).collect();
                match mux.write(*id, class, &next) {
                    Ok(0) => return true,
                    Ok(count) => *at += count as u64,
                    Err(_) => return false,
                }
            }
            mux.end(*id);
            mux.leave(*id);
            false
        });
    }

    fn read(&mut self, me: NodeId, fx: &mut dyn Effects<Wire>) {
        let mux = &mut self.mux;
        for change in mux.changes() {
            let (Change::Opened(id) | Change::Readable(id)) = change else { continue };
            let (head, read) =
                (self.reading.entry(id).or_default(), self.read.entry(id).or_default());
            let mut some = [0; 4_096];
            loop {
                if head.first() == Some(&(Speech::Unread as u8)) {
                    break;
                }
                let most = if head.len() < HEAD_BYTES as usize { 1 } else { some.len() };
                match mux.read(id, &mut some[..most]) {
                    Read::Bytes(count) => {
                        if head.len() < HEAD_BYTES as usize {
                            head.push(some[0]);
                        } else {
                            let (speech, number) = said(head);
                            let say = Say { to: me, speech, number, bytes: 0 };
                            let right =
                                |(n, byte): (usize, &u8)| *byte == say.byte(*read + n as u64);
                            if !some[..count].iter().enumerate().all(right) {
                                fx.emit(Heard::Wrong(number));
                            }
                        }
                        *read += count as u64;
                    }
                    Read::End => {
                        fx.emit(Heard::All(said(head).1, *read));
                        mux.leave(id);
                        break;
                    }
                    Read::Wait | Read::Reset => break,
                }
            }
        }
    }

    fn send(
        &mut self,
        peer: NodeId,
        batch: Vec<u8>,
        (now, bytes_per_ms): (Time, u64),
        fx: &mut dyn Effects<Wire>,
    ) {
        if !batch.is_empty() {
            let bytes = batch.len() as u64 + PACKET_BYTES;
            self.free_at = now.after_us(1 + bytes * 1_000 / bytes_per_ms);
            fx.send_now(peer, batch.into());
        }
    }
}

/// What the beginning of a stream says of it: what it is, and its number.
fn said(head: &[u8]) -> (Speech, u64) {
    let speech = head.first().and_then(|speech| Speech::ALL.get(usize::from(*speech)));
    let number = head.iter().skip(1).rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
    (speech.copied().unwrap_or(Speech::News), number)
}

impl Machine for Wire {
    type Message = Bytes;
    type Record = ();
    type Command = Say;
    type Event = Heard;

    fn restore(&mut self, (): ()) {}

    fn handle(&mut self, cx: Cx, input: Input<Wire>, fx: &mut dyn Effects<Wire>) {
        match input {
            Input::Link { peer, up } => {
                if let Some(line) = self.lines.remove(&peer)
                    && let Some(limit) = &mut self.limit
                {
                    limit.upload.leave((peer, line.number));
                }
                if up {
                    self.count += 1;
                    let line = Line {
                        number: self.count,
                        mux: Mux::new(cx.me < peer),
                        free_at: Time::ZERO,
                        writing: BTreeMap::new(),
                        reading: BTreeMap::new(),
                        read: BTreeMap::new(),
                    };
                    self.lines.insert(peer, line);
                }
                fx.emit(Heard::Lost);
            }
            Input::Message { from, message } => {
                if let Some(line) = self.lines.get_mut(&from) {
                    line.mux.receive(&message).expect("both keep the rules");
                }
            }
            Input::Command(say) => {
                if let Some(line) = self.lines.get_mut(&say.to)
                    && let Some(id) = line.mux.open()
                {
                    line.writing.insert(id, (say, 0));
                }
            }
            Input::Start | Input::Tick => {}
        }
        for line in self.lines.values_mut() {
            line.read(cx.me, fx);
            line.write();
        }
        self.send(cx.now, fx);
        self.lines.values_mut().for_each(Line::write);
    }

    fn deadline(&self) -> Option<Time> {
        let waits = self.lines.values().filter(|line| !line.mux.is_silent());
        let Some(limit) = &self.limit else { return waits.map(|line| line.free_at).min() };
        // Lines that were free have asked, and wait for their turn.
        let busy = waits.map(|line| line.free_at).filter(|free_at| *free_at > limit.now).min();
        earliest(limit.upload.deadline(), busy)
    }

    fn check(&self) {
        for line in self.lines.values() {
            line.mux.check();
            for (id, head) in &line.reading {
                let unread = line.mux.unread_bytes(*id);
                let is_unread = head.first() == Some(&(Speech::Unread as u8));
                assert!(!is_unread || unread <= FIRST_BYTES, "{unread} bytes that nobody reads");
            }
        }
    }
}
