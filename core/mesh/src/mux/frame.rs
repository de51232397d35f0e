//! Frame encoding and protocol violations of a multiplexed connection.

use alloc::vec::Vec;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The peer sent a frame of an unknown kind.
    #[error("the peer sent a frame of unknown kind {0}")]
    Unknown(u8),
    /// The peer used a stream that was never opened, or opened one with an invalid id.
    #[error(
        "the peer sent a frame for stream {0}, which was not opened or was opened out of order"
    )]
    Stray(StreamId),
    /// The peer wrote beyond its credit, or after the end of the stream.
    #[error("the peer sent data on stream {0} beyond its credit or after its end")]
    Beyond(StreamId),
    /// The peer provokes more replies than it reads.
    #[error("the peer sends frames without reading the replies")]
    Deaf,
    /// The unread data of all streams exceeds the connection's limit.
    #[error("the peer sent more unread data than the connection allows")]
    Flood,
}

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
