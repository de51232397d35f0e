//! The state of one multiplexed stream: its buffers and its flow-control offsets in both
//! directions.

use alloc::collections::VecDeque;

use super::growth::Burst;
use super::{Class, FIRST_BYTES};

#[derive(Clone, Debug, Default)]
pub(super) struct Stream {
    pub(super) class: Class,
    /// For each class, the stream offset up to which data must be sent with at least that priority.
    pub(super) priority_until: [u64; 3],
    pub(super) to_send: VecDeque<u8>,
    pub(super) sent: u64,
    /// The offset up to which the peer allows this end to write.
    pub(super) credit: u64,
    /// The value of `credit` when this end last reported being blocked.
    pub(super) blocked_at: u64,
    pub(super) out: SendState,
    pub(super) to_read: VecDeque<u8>,
    pub(super) received: u64,
    /// The offset up to which this end allows the peer to write.
    pub(super) granted: u64,
    pub(super) window: u64,
    /// Whether the peer has reported being blocked, and the report has not been acted on because
    /// too much was still unread.
    pub(super) peer_blocked: bool,
    pub(super) burst: Burst,
    pub(super) ended: bool,
    pub(super) reset: bool,
    /// Whether the local handle has been released.
    pub(super) left: bool,
}

/// The state of a stream's sending half.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SendState {
    #[default]
    Open,
    /// The stream ends once its buffer has been sent.
    Ending,
    Ended,
}

impl Stream {
    pub(super) fn new() -> Stream {
        Stream {
            credit: FIRST_BYTES,
            granted: FIRST_BYTES,
            window: FIRST_BYTES,
            ..Stream::default()
        }
    }

    pub(super) fn read(&self) -> u64 {
        self.received - self.to_read.len() as u64
    }

    /// Returns the class of the next bytes to send, and how many bytes have that class.
    pub(super) fn next(&self) -> (Class, u64) {
        let hurries = |class: &Class| self.priority_until[*class as usize] > self.sent;
        let class = Class::ALL.into_iter().find(hurries).unwrap_or(self.class);
        bug!(hurry_never_ends => return (class.min(self.class), u64::MAX));
        (class, self.priority_until[class as usize].saturating_sub(self.sent))
    }

    pub(super) fn may_send(&self) -> usize {
        let credit = usize::try_from(self.credit - self.sent).unwrap_or(usize::MAX);
        credit.min(self.to_send.len())
    }
}
