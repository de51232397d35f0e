//! Decodes the peer's frames, and applies them to the streams.

use alloc::collections::VecDeque;

use super::frame::{ALIVE, BLOCKED, CREDIT, DATA, DATA_LAST, ECHO, END, MARK, OPEN, RESET, length};
use super::stream::Stream;
use super::{Change, MAX_NOTES_BYTES, MAX_STREAMS, MOST_UNREAD_BYTES, Mux, StreamId, Violation};

impl Mux {
    /// Processes bytes received from the connection.
    ///
    /// # Errors
    ///
    /// The peer has violated the protocol, and the connection must be closed.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        while !bytes.is_empty() {
            if let Some((id, left)) = self.incoming_data.take() {
                let (now, rest) = bytes.split_at(left.min(bytes.len()));
                self.on_data(id, now)?;
                self.incoming_data = Some((id, left - now.len())).filter(|(_, left)| *left > 0);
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
                self.on_frame(&frame)?;
                self.partial = frame;
                self.partial.clear();
            }
        }
        if self.control_frames.len() > MAX_NOTES_BYTES { Err(Violation::Deaf) } else { Ok(()) }
    }

    fn on_frame(&mut self, frame: &[u8]) -> Result<(), Violation> {
        let Some((kind, rest)) = frame.split_first() else { return Ok(()) };
        let Some((id, rest)) = rest.split_first_chunk() else { return self.on_signal(*kind) };
        let id = StreamId::from_le_bytes(*id);
        if *kind == OPEN {
            return self.on_open(id);
        }
        if !self.was_opened(id) {
            return Err(Violation::Stray(id));
        }
        match *kind {
            DATA..=DATA_LAST => {
                let length = rest.first_chunk().map_or(0, |length| u16::from_le_bytes(*length));
                self.carried.received[usize::from(*kind - DATA)] += u64::from(length);
                self.incoming_data = Some((id, usize::from(length))).filter(|(_, left)| *left > 0);
            }
            CREDIT => {
                if let (Some(stream), Some(limit)) = (self.streams.get_mut(&id), rest.first_chunk())
                {
                    // Credit never decreases.
                    stream.credit = stream.credit.max(u64::from_le_bytes(*limit));
                    self.update_readiness(id);
                }
            }
            BLOCKED => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    // A paced sender keeps the link's queue short by itself.
                    stream.peer_blocked |=
                        self.pacing.is_some() || stream.burst.on_blocked(self.now, stream.window);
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
                    self.update_readiness(id);
                    self.changes.push(Change::Readable(id));
                    self.changes.push(Change::Writable(id));
                    if left {
                        self.remove_stream(id);
                    }
                }
            }
        }
        Ok(())
    }

    /// Handles a frame that concerns no stream.
    fn on_signal(&mut self, kind: u8) -> Result<(), Violation> {
        let is_expected = match (kind, &mut self.pacing) {
            (MARK, Some(_)) => {
                self.control_frames.push(ECHO);
                true
            }
            (ECHO, Some(pacing)) => pacing.on_echo(self.now),
            _ => kind == ALIVE,
        };
        if is_expected { Ok(()) } else { Err(Violation::Unknown(kind)) }
    }

    /// Returns whether a stream with this id was ever opened.
    fn was_opened(&self, id: StreamId) -> bool {
        if id % 2 == self.next % 2 { id < self.next } else { id <= self.last_remote_id }
    }

    fn on_open(&mut self, id: StreamId) -> Result<(), Violation> {
        if id % 2 == self.next % 2 || id <= self.last_remote_id {
            return Err(Violation::Stray(id));
        }
        self.last_remote_id = id;
        if self.theirs >= MAX_STREAMS {
            self.carried.refused += 1;
            self.queue_frame(RESET, id);
            return Ok(());
        }
        self.theirs += 1;
        self.streams.insert(id, Stream::new());
        self.changes.push(Change::Opened(id));
        Ok(())
    }

    fn on_data(&mut self, id: StreamId, bytes: &[u8]) -> Result<(), Violation> {
        bug!(late_data_breaks_the_connection => if !self.streams.contains_key(&id) {
            return Err(Violation::Stray(id));
        });
        // The peer may not know yet that the stream has been closed here.
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        stream.received += bytes.len() as u64;
        if stream.received > stream.granted || stream.ended {
            return Err(Violation::Beyond(id));
        }
        if stream.left {
            return Ok(());
        }
        stream.peer_blocked |= stream.burst.on_data(self.now, bytes.len() as u64);
        stream.to_read.extend(bytes);
        self.unread_bytes += bytes.len() as u64;
        bug!(credit_for_what_has_come => {
            stream.granted = stream.received + stream.window;
            self.credits.insert(id);
        });
        self.changes.push(Change::Readable(id));
        if self.unread_bytes > MOST_UNREAD_BYTES { Err(Violation::Flood) } else { Ok(()) }
    }
}
