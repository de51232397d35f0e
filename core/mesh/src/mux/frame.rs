//! Frame encoding and protocol violations of a multiplexed connection.

use alloc::vec::Vec;
use core::fmt;

use super::StreamId;

pub(super) const OPEN: u8 = 0;
/// Frame kind for data of the most urgent class. The kinds for the other classes follow it.
pub(super) const DATA: u8 = 1;
/// Frame kind for data of the least urgent class.
pub(super) const DATA_LAST: u8 = 3;
pub(super) const CREDIT: u8 = 4;
pub(super) const END: u8 = 5;
pub(super) const RESET: u8 = 6;
pub(super) const ALIVE: u8 = 7;
pub(super) const BLOCKED: u8 = 8;
pub(super) const MARK: u8 = 9;
pub(super) const ECHO: u8 = 10;

/// A protocol violation by the peer, after which the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// The peer sent a frame of an unknown kind.
    Unknown(u8),
    /// The peer used a stream that was never opened, or opened one with an invalid id.
    Stray(StreamId),
    /// The peer wrote beyond its credit, or after the end of the stream.
    Beyond(StreamId),
    /// The peer provokes more replies than it reads.
    Deaf,
    /// The unread data of all streams exceeds the connection's limit.
    Flood,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Unknown(kind) => write!(f, "the peer sent a frame of unknown kind {kind}"),
            Violation::Stray(stream) => {
                write!(
                    f,
                    "the peer sent a frame for stream {stream}, which was not opened or was opened out of order"
                )
            }
            Violation::Beyond(stream) => {
                write!(
                    f,
                    "the peer sent data on stream {stream} beyond its credit or after its end"
                )
            }
            Violation::Deaf => f.write_str("the peer sends frames without reading the replies"),
            Violation::Flood => {
                f.write_str("the peer sent more unread data than the connection allows")
            }
        }
    }
}

impl core::error::Error for Violation {}

/// Appends a frame's kind and stream id.
pub(super) fn head(out: &mut Vec<u8>, kind: u8, id: StreamId) {
    out.push(kind);
    out.extend_from_slice(&id.to_le_bytes());
}

/// Returns the length of a frame of this kind, excluding any stream data.
pub(super) fn length(kind: u8) -> Result<usize, Violation> {
    match kind {
        ALIVE | MARK | ECHO => Ok(1),
        OPEN | END | RESET | BLOCKED => Ok(5),
        DATA..=DATA_LAST => Ok(7),
        CREDIT => Ok(13),
        unknown => Err(Violation::Unknown(unknown)),
    }
}
