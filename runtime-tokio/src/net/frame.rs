//! Stream framing, and the codec that converts a state machine's messages and records to bytes.
//!
//! A frame is a little-endian `u32` length followed by that number of bytes, at most
//! [`MAX_FRAME_BYTES`]. An empty frame is a keepalive. A frame's buffer grows with the bytes
//! received rather than with the claimed length. Each frame has its own buffer, so a message that
//! retains a slice keeps only that frame in memory.
//!
//! If both ends support it, a large frame is sent in *fragments*, between which whole frames may pass.
//! The highest bit of a length marks a fragment, and the next bit the last one.

use std::time::Duration;
use std::{io, mem};

use bytes::{Buf, Bytes, BytesMut};
use quorate_machine::Machine;
#[doc(inline)]
pub use quorate_mesh::queues::HEADER_BYTES;
use quorate_mesh::queues::{FRAGMENT, LAST_FRAGMENT};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::time::timeout;

use crate::net::class::Class;

/// Maximum length of a frame, and therefore of an encoded message, in bytes.
pub const MAX_FRAME_BYTES: usize = 4 << 20;

/// Maximum buffer space, in bytes, reserved for a frame beyond the bytes received so far.
const GROW_BYTES: usize = 64 << 10;

/// Size of the stream's read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// A durability class. It selects the file to which a record is written, and the records for which
/// an effect must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// The record log in [`storage`](crate::disk::storage). Effects in this lane wait for both the record
    /// log and the journal.
    Store,
    /// The [`journal`](crate::disk::journal). Effects in this lane wait only for the journal and may
    /// overtake effects in the store lane, so they must reveal only state that is in the journal.
    Journal,
}

/// A pair of positions: one in the record log and one in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LanePositions {
    pub(crate) store: u64,
    pub(crate) journal: u64,
}

impl LanePositions {
    pub(crate) fn of(self, lane: Lane) -> u64 {
        match lane {
            Lane::Store => self.store,
            Lane::Journal => self.journal,
        }
    }

    /// Returns whether an effect in `lane` that was emitted at the positions `stamp` may be
    /// released, given that all records below `self` are durable.
    pub(crate) fn releases(self, stamp: LanePositions, lane: Lane) -> bool {
        let journal = stamp.journal <= self.journal;
        journal && (lane == Lane::Journal || stamp.store <= self.store)
    }
}

/// Converts a state machine's messages and records to and from bytes. Decoding must handle any
/// input that a peer could send: it must return an error rather than panic, and allocate at most a
/// small multiple of the input size.
pub trait Codec<M: Machine>: Clone + Send + Sync + 'static {
    /// Appends the encoded `message` to `out`.
    fn encode_message(&self, message: &M::Message, out: &mut Vec<u8>);
    /// Decodes a message from a frame received from a peer.
    fn decode_message(&self, bytes: Bytes) -> Result<M::Message, WireError>;
    /// Like [`decode_message`](Self::decode_message), and also returns the annotation that the
    /// peer's observer has appended to the message, or nothing. By default none is accepted.
    fn decode_annotated(&self, bytes: Bytes) -> Result<(M::Message, Bytes), WireError> {
        Ok((self.decode_message(bytes)?, Bytes::new()))
    }
    /// Appends the encoded `record` to `out`.
    fn encode_record(&self, record: &M::Record, out: &mut Vec<u8>);
    /// Decodes a record that this node wrote to `lane`.
    fn decode_record(&self, lane: Lane, bytes: Bytes) -> Result<M::Record, WireError>;
    /// Returns the lane to which `record` is written. On restore, each lane's records are replayed
    /// in order, starting with the store lane.
    fn record_lane(&self, record: &M::Record) -> Lane {
        let _ = record;
        Lane::Store
    }
    /// Returns the priority class of `message`. Messages of different classes may be reordered.
    fn message_class(&self, message: &M::Message) -> Class {
        let _ = message;
        Class::default()
    }
    /// Returns whether `message` may also overtake those of [`Class::Control`]. Such messages must be few
    /// and small.
    fn is_urgent(&self, message: &M::Message) -> bool {
        let _ = message;
        false
    }
    /// Returns the lane that must be durable before `message` is sent, if it waits for durability.
    fn message_lane(&self, message: &M::Message) -> Lane {
        let _ = message;
        Lane::Store
    }
    /// Returns the lane that must be durable before `event` is delivered, if it waits for
    /// durability.
    fn event_lane(&self, event: &M::Event) -> Lane {
        let _ = event;
        Lane::Store
    }
    /// Returns a placeholder to replay instead of the corrupt record at `position` of the record
    /// log, or `None` if the state machine cannot tolerate its loss. With `None`, the host
    /// truncates the log there if no intact record follows, and otherwise refuses to start.
    fn damaged_record(&self, position: u64) -> Option<M::Record> {
        let _ = position;
        None
    }
}

/// Appends the postcard encoding of `value` to `out`. Nearly all codecs use this.
///
/// # Panics
///
/// Panics if serialization fails, which does not happen with a derived `Serialize`.
pub fn encode(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_extend(value, out).expect("serializing to a Vec cannot fail");
}

/// Decodes a postcard value that occupies all of `bytes`.
///
/// # Errors
///
/// Fails if the bytes are not a valid encoding, or if there are trailing bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(WireError(format!("{} trailing bytes", rest.len()))),
        Err(error) => Err(WireError(error.to_string())),
    }
}

/// An error decoding a message or a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid encoding: {0}")]
pub struct WireError(pub String);

/// An error reading or building a frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame is longer than [`MAX_FRAME_BYTES`].
    #[error("a frame of {bytes} bytes is over the limit of {MAX_FRAME_BYTES}")]
    Oversized {
        /// The frame's actual or claimed length, in bytes.
        bytes: usize,
    },
    /// The stream ended inside a frame.
    #[error("the stream ended inside a frame")]
    Truncated,
    /// No data arrived within the idle timeout.
    #[error("no data received within the idle timeout")]
    Idle,
    /// The stream failed with an I/O error.
    #[error("the stream failed: {0}")]
    Io(#[from] io::Error),
}

/// Builds a frame whose body is the bytes that `encode` appends.
pub fn seal(encode: impl FnOnce(&mut Vec<u8>)) -> Result<Bytes, FrameError> {
    let mut out = vec![0; HEADER_BYTES];
    encode(&mut out);
    let bytes = out.len() - HEADER_BYTES;
    if bytes > MAX_FRAME_BYTES {
        return Err(FrameError::Oversized { bytes });
    }
    out[..HEADER_BYTES].copy_from_slice(&(bytes as u32).to_le_bytes());
    Ok(out.into())
}

/// Reads consecutive frames from a stream.
#[derive(Debug)]
pub struct FrameReader<R> {
    stream: BufReader<R>,
    idle: Duration,
    /// The fragments of an incomplete frame.
    fragments: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader for `stream`, which must be positioned at the start of a frame. Reads fail
    /// if no data arrives for `idle`.
    pub fn new(stream: R, idle: Duration) -> Self {
        Self {
            stream: BufReader::with_capacity(READ_BUFFER_BYTES, stream),
            idle,
            fragments: BytesMut::new(),
        }
    }

    /// Returns the next frame's body, or `None` if the stream ends between two frames. Not cancel
    /// safe: dropping the future can lose part of a frame.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.next_in_parts(|| {}).await
    }

    /// Like [`next`](Self::next), but calls `part` each time more bytes of a still incomplete frame
    /// arrive.
    pub async fn next_in_parts(
        &mut self,
        mut part: impl FnMut(),
    ) -> Result<Option<Bytes>, FrameError> {
        loop {
            let mut header = BytesMut::with_capacity(HEADER_BYTES);
            if !self.fill(&mut header, HEADER_BYTES, &mut part).await? {
                let is_between_frames = header.is_empty() && self.fragments.is_empty();
                return if is_between_frames { Ok(None) } else { Err(FrameError::Truncated) };
            }
            let header = header.get_u32_le();
            let flags = if header & FRAGMENT == 0 { 0 } else { header & LAST_FRAGMENT };
            let mut body =
                if flags == 0 { BytesMut::new() } else { mem::take(&mut self.fragments) };
            let bytes = body.len() + (header ^ flags) as usize;
            if bytes > MAX_FRAME_BYTES {
                return Err(FrameError::Oversized { bytes });
            }
            if !self.fill(&mut body, bytes, &mut part).await? {
                return Err(FrameError::Truncated);
            }
            if flags != FRAGMENT {
                return Ok(Some(body.freeze()));
            }
            self.fragments = body;
            part();
        }
    }

    /// Reads until `buffer` contains `len` bytes. Returns false if the stream ends first.
    async fn fill(
        &mut self,
        buffer: &mut BytesMut,
        len: usize,
        part: &mut impl FnMut(),
    ) -> Result<bool, FrameError> {
        while buffer.len() < len {
            let missing = len - buffer.len();
            buffer.reserve(missing.min(GROW_BYTES));
            let mut rest = (&mut self.stream).take(missing as u64);
            let read = timeout(self.idle, rest.read_buf(buffer)).await;
            if read.map_err(|_| FrameError::Idle)?? == 0 {
                return Ok(false);
            }
            if buffer.len() < len {
                part();
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use quorate_mesh::queues::{Outgoing, SendQueues, append_fragment, cost_bytes};

    use super::*;

    const IDLE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn frames_pass_whole() {
        let mut wire = Vec::new();
        for body in [&b""[..], b"one", &[7; 200_000]] {
            wire.extend_from_slice(&seal(|out| out.extend_from_slice(body)).unwrap());
        }
        let mut frames = FrameReader::new(&wire[..], IDLE);
        assert_eq!(frames.next().await.unwrap().unwrap(), &b""[..]);
        assert_eq!(frames.next().await.unwrap().unwrap(), &b"one"[..]);
        assert_eq!(frames.next().await.unwrap().unwrap(), &[7; 200_000][..]);
        assert!(frames.next().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn small_frames_pass_a_large_one_that_has_begun() {
        let frame = |letter, bytes| seal(|out| out.resize(HEADER_BYTES + bytes, letter)).unwrap();
        for (class, expected) in [(Class::Control, b"ulc"), (Class::Bulk, b"ucl")] {
            let mut waiting = SendQueues::new(true);
            let mut wire = Vec::new();
            waiting.push(Outgoing::new(class, frame(b'l', 100_000)));
            let mut cost = waiting.gather(&mut wire).cost;
            waiting.push(Outgoing::new(Class::Control, frame(b'c', 1)));
            waiting.push(Outgoing {
                class: Class::Control,
                is_urgent: true,
                frame: frame(b'u', 1),
            });
            while !waiting.is_empty() {
                let mut batch = Vec::new();
                cost += waiting.gather(&mut batch).cost;
                wire.extend(batch);
            }
            assert_eq!(cost, 100_002 + 3 * cost_bytes(&frame(0, 0)));
            let mut frames = FrameReader::new(&wire[..], Duration::MAX);
            for letter in *expected {
                let bytes = if letter == b'l' { 100_000 } else { 1 };
                assert_eq!(frames.next().await.unwrap().unwrap(), vec![letter; bytes]);
            }
        }
    }

    #[tokio::test]
    async fn progress_is_reported_only_for_large_frames() {
        let mut wire = seal(|out| out.extend_from_slice(b"short")).unwrap().to_vec();
        wire.extend_from_slice(&seal(|out| out.resize(500_000, 7)).unwrap());
        let (mut frames, mut parts) = (FrameReader::new(&wire[..], IDLE), 0);
        frames.next_in_parts(|| parts += 1).await.unwrap();
        assert_eq!(parts, 0);
        frames.next_in_parts(|| parts += 1).await.unwrap();
        assert!(parts > 0);
    }

    #[tokio::test]
    async fn every_cut_inside_a_frame_is_truncation() {
        let wire = seal(|out| out.extend_from_slice(b"body")).unwrap();
        for len in 1..wire.len() {
            let cut = FrameReader::new(&wire[..len], IDLE).next().await;
            assert!(matches!(cut, Err(FrameError::Truncated)), "cut at {len}: {cut:?}");
        }
    }

    #[tokio::test]
    async fn fragments_have_the_limits_of_a_frame() {
        let mut wire = Vec::new();
        append_fragment(&vec![0; MAX_FRAME_BYTES], false, &mut wire);
        let cut = FrameReader::new(&wire[..], IDLE).next().await;
        assert!(matches!(cut, Err(FrameError::Truncated)));
        append_fragment(&[0], true, &mut wire);
        let refused = FrameReader::new(&wire[..], IDLE).next().await;
        assert!(matches!(refused, Err(FrameError::Oversized { .. })));
    }

    #[tokio::test]
    async fn an_oversized_frame_is_refused_by_its_header() {
        let header = (MAX_FRAME_BYTES as u32 + 1).to_le_bytes();
        let refused = FrameReader::new(&header[..], IDLE).next().await;
        assert!(matches!(refused, Err(FrameError::Oversized { bytes }) if bytes > MAX_FRAME_BYTES));
        let own = seal(|out| out.resize(HEADER_BYTES + MAX_FRAME_BYTES + 1, 0));
        assert!(matches!(own, Err(FrameError::Oversized { .. })));
    }
}
