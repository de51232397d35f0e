//! One end of a connection. Like a real host, it reads and writes a stream only when notified that
//! it can.

use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Effects, NodeId, Time};
use quorate_core::mux::{Carried, Change, Class, FIRST_BYTES, Mux, Read, StreamId, TURN_BYTES};

use super::{HEAD_BYTES, StreamEvent, StreamMessage, TrafficKind, Wire};

/// Maximum network overhead per message, in bytes. Ignoring it would overfill the link and build a
/// queue.
const PACKET_BYTES: u64 = 64;
/// Cost per byte of each class. While all classes wait, 16 control bytes and 4 update bytes are
/// sent per bulk byte.
const WEIGHTS: [u64; 3] = [1, 4, 16];

#[derive(Clone, Debug)]
pub(in crate::streams) struct MuxConnection {
    pub(in crate::streams) number: u64,
    pub(in crate::streams) mux: Mux,
    /// The time by which the last batch has been sent.
    pub(in crate::streams) free_at: Time,
    /// Total traffic counters.
    pub(in crate::streams) carried: Carried,
    writing: SortedMap<StreamId, Writer>,
    reading: SortedMap<StreamId, StreamReader>,
    /// Lengths of the completely read bulk transfers, by message number.
    pages: SortedMap<u64, u64>,
    /// For each waiting class, the weighted number of bytes by which each other class is ahead of
    /// it.
    ahead: [[u64; 3]; 3],
}

#[derive(Clone, Debug)]
struct Writer {
    say: StreamMessage,
    at: u64,
    /// Whether the writer is waiting for the stream to become writable.
    waits: bool,
}

#[derive(Clone, Debug, Default)]
struct StreamReader {
    head: Vec<u8>,
    at: u64,
}

impl StreamReader {
    /// Returns the message's kind and number, from the stream's header.
    fn said(&self) -> (Option<TrafficKind>, u64) {
        let speech =
            self.head.first().and_then(|speech| TrafficKind::ALL.get(usize::from(*speech)));
        let bytes = self.head.iter().skip(1).rev();
        (speech.copied(), bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

impl MuxConnection {
    pub(in crate::streams) fn new(number: u64, mux: Mux) -> MuxConnection {
        MuxConnection {
            number,
            mux,
            free_at: Time::ZERO,
            carried: Carried::default(),
            writing: SortedMap::new(),
            reading: SortedMap::new(),
            pages: SortedMap::new(),
            ahead: [[0; 3]; 3],
        }
    }

    pub(in crate::streams) fn read_of(&self, number: u64) -> u64 {
        let reading = self.reading.values().find(|it| it.said().1 == number);
        reading.map(|it| it.at).or(self.pages.get(&number).copied()).unwrap_or(0)
    }

    /// Returns whether only deliberately unread streams remain.
    pub(in crate::streams) fn is_tidy(&self) -> bool {
        let written = self.writing.values().map(|it| Some(it.say.speech));
        let left = written.chain(self.reading.values().map(|it| it.said().0));
        left.clone().all(|it| it == Some(TrafficKind::Unread)) && left.count() == self.mux.streams()
    }

    pub(in crate::streams) fn say(&mut self, message: StreamMessage) {
        let id = self.mux.open().expect("stream ids are not exhausted");
        self.writing.insert(id, Writer { say: message, at: 0, waits: false });
    }

    /// Reads and writes the streams that have changed.
    pub(in crate::streams) fn serve(&mut self, me: NodeId, fx: &mut dyn Effects<Wire>) {
        for change in self.mux.changes() {
            match change {
                Change::Opened(id) => {
                    assert!(
                        self.reading.insert(id, StreamReader::default()).is_none(),
                        "a stream must be opened only once"
                    );
                }
                Change::Readable(id) => self.read(id, me, fx),
                Change::Writable(id) => {
                    self.writing.get_mut(&id).into_iter().for_each(|it| it.waits = false);
                }
            }
        }
        let MuxConnection { mux, writing, reading, .. } = self;
        writing.retain(|id, writer| {
            let StreamMessage { speech, number, bytes, .. } = writer.say;
            while !writer.waits && writer.at < bytes {
                // As in a real node, the header is sent first, as control traffic.
                let (most, class) = match writer.at {
                    0..HEAD_BYTES => (HEAD_BYTES, Class::Control),
                    at => (at + 4_000, speech.class()),
                };
                let next: Vec<u8> =
                    (writer.at..bytes.min(most)).map(|at| writer.say.byte(at)).collect();
                let Ok(count) = mux.write(*id, class, &next) else {
                    fx.emit(StreamEvent::Gone(number));
                    mux.leave(*id);
                    return false;
                };
                assert!(
                    !mux.is_sent(*id),
                    "a stream must not count as sent directly after a write: it does"
                );
                (writer.at, writer.waits) = (writer.at + count as u64, count == 0);
            }
            if writer.waits {
                return true;
            }
            if speech != TrafficKind::Dropped {
                mux.end(*id);
                assert!(
                    mux.write(*id, Class::Control, &[0]).is_err(),
                    "a write after the end of a stream must fail: it succeeded"
                );
            }
            match speech {
                TrafficKind::Question => drop(reading.insert(*id, StreamReader::default())),
                _ => mux.leave(*id),
            }
            false
        });
    }

    fn read(&mut self, id: StreamId, me: NodeId, fx: &mut dyn Effects<Wire>) {
        let Some(reader) = self.reading.get_mut(&id) else { return };
        let mut some = [0; 4_096];
        loop {
            let (speech, number) = reader.said();
            match speech {
                // The writer is blocked by now. Some readers end their own side before abandoning
                // the stream.
                Some(TrafficKind::Spurned)
                    if reader.at + self.mux.unread_bytes(id) == FIRST_BYTES =>
                {
                    if number % 2 == 0 {
                        self.mux.end(id);
                    }
                    break;
                }
                Some(TrafficKind::Unread | TrafficKind::Spurned) => return,
                _ => {}
            }
            let most = if reader.at < HEAD_BYTES { 1 } else { some.len() };
            let message = StreamMessage {
                to: me,
                speech: speech.unwrap_or(TrafficKind::News),
                number,
                bytes: reader.at,
            };
            match self.mux.read(id, &mut some[..most]) {
                Read::Bytes(count) => {
                    if reader.at < HEAD_BYTES {
                        reader.head.push(some[0]);
                    } else if !(reader.at..)
                        .zip(&some[..count])
                        .all(|(at, it)| *it == message.byte(at))
                    {
                        fx.emit(StreamEvent::Wrong(number));
                    }
                    reader.at += count as u64;
                }
                Read::Wait => return,
                Read::End if speech == Some(TrafficKind::Question) => {
                    let message = StreamMessage { speech: TrafficKind::Answer, ..message };
                    self.writing.insert(id, Writer { say: message, at: 0, waits: false });
                    return drop(self.reading.remove(&id));
                }
                Read::End if speech != Some(TrafficKind::Dropped) => {
                    assert!(
                        self.mux.is_sent(id),
                        "a request must count as sent once its response has arrived: it does not"
                    );
                    self.pages.extend(
                        (speech == Some(TrafficKind::Pages)).then_some((number, reader.at)),
                    );
                    break fx.emit(StreamEvent::All(number, reader.at));
                }
                // The writer may have abandoned the stream before even its header was sent.
                Read::Reset if speech.is_none_or(|it| it == TrafficKind::Dropped) => {
                    break fx.emit(StreamEvent::Cut);
                }
                Read::End | Read::Reset => break fx.emit(StreamEvent::Wrong(number)),
            }
        }
        self.mux.leave(id);
        self.reading.remove(&id);
    }

    /// Returns the next batch when there is no upload limit, and checks that each waiting class
    /// gets its share.
    pub(in crate::streams) fn gather(&mut self) -> Vec<u8> {
        let (mut batch, waited) = (Vec::new(), self.mux.waits());
        self.count();
        self.mux.gather(&mut batch);
        let (sent, waits) = (self.count(), self.mux.waits());
        // Control is not checked, because it also waits for stream-management frames. Votes have a
        // deadline instead.
        for class in [Class::Updates, Class::Bulk].map(|class| class as usize) {
            for (other, ahead) in self.ahead[class].iter_mut().enumerate() {
                if !(waited[class] && waits[class]) {
                    *ahead = 0;
                    continue;
                }
                *ahead = (*ahead + sent[other] * WEIGHTS[other])
                    .saturating_sub(sent[class] * WEIGHTS[class]);
                let most = (WEIGHTS[class] + 2 * WEIGHTS[other]) * TURN_BYTES as u64;
                assert!(
                    *ahead <= most,
                    "a waiting traffic class must get its share: class {class} is starved by \
                     class {other} (0: control, 1: updates, 2: bulk)"
                );
                // A class may have been idle briefly while a stream's header was being sent.
                if sent[Class::Control as usize] > 0 {
                    *ahead = 0;
                }
            }
        }
        batch
    }

    /// Accumulates the traffic since the last call, and returns the bytes sent per class.
    pub(in crate::streams) fn count(&mut self) -> [u64; 3] {
        let Carried { sent, received, refused } = self.mux.carried();
        for class in Class::ALL.map(|class| class as usize) {
            self.carried.sent[class] += sent[class];
            self.carried.received[class] += received[class];
        }
        assert_eq!(refused, 0, "no stream may be refused below the limit (left: streams refused)");
        sent
    }

    pub(in crate::streams) fn send(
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

    pub(in crate::streams) fn check(&self) {
        self.mux.check();
        let mut all = 0;
        for id in self.reading.keys() {
            let unread = self.mux.unread_bytes(*id);
            assert!(
                unread <= FIRST_BYTES,
                "an unread stream must buffer at most its initial window: it buffers {unread} bytes"
            );
            all += unread;
        }
        assert_eq!(
            all,
            self.mux.all_unread_bytes(),
            "abandoned streams must buffer nothing: the bytes of open streams (left) must equal the total (right)"
        );
    }
}
