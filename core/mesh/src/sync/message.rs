//! The messages of a sync session and their compact encoding.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::frontier::Tip;
use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

use crate::iblt::{Cell, Id};

/// Maximum number of tips in one message.
pub const MAX_TIPS_PER_MESSAGE: usize = 4_096;
quorate_machine::limit!(pub MAX_TIPS_PER_MESSAGE: usize, 1..=4);

/// Maximum number of cells in one message.
pub const MAX_CELLS_PER_MESSAGE: u32 = 8_192;
quorate_machine::limit!(pub MAX_CELLS_PER_MESSAGE: u32, 16..=64);

/// Maximum number of ids in one message.
pub const MAX_IDS_PER_MESSAGE: usize = 16_384;
quorate_machine::limit!(pub MAX_IDS_PER_MESSAGE: usize, 1..=4);

/// Approximate size of a tip on the wire, in bytes: 32 for the author, 16 for the hash, and 1 to 9
/// for the height. Used to choose between sending tips and sending cells.
pub const TIP_BYTES: u64 = 52;

/// A random value that is generated for each session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Nonce(pub [u8; 8]);

/// One message of a session. The two sides strictly alternate, so `turn` identifies duplicated,
/// delayed and reordered messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The session id, chosen by the initiator.
    pub session: Nonce,
    /// 0 for the offer and its answer, 1 for the next request and its answer, and so on.
    pub turn: u32,
    /// The payload.
    pub body: Body,
}

/// The payload of a sync message. The first five variants are the initiator's requests, and the
/// others are the responder's answers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// Opens a session with a summary of the initiator's frontier.
    Offer {
        /// The frontier's digest.
        digest: Hash,
        /// The number of chains in the frontier.
        chains: u64,
    },
    /// Requests more cells, because those received cannot be decoded yet.
    More {
        /// The initiator's estimate of the number of additional cells needed.
        cells: u32,
    },
    /// Requests the next page of the responder's tips instead of cells.
    Fetch,
    /// A page of the initiator's frontier, answering [`Body::Ask`].
    Tell {
        /// The consecutive tips that follow the previous page, in ascending order of author.
        tips: Vec<WireTip>,
        /// Whether this is the last page.
        last: bool,
    },
    /// One page of the differences between the two frontiers. The ids follow after all tips have
    /// been sent.
    Differ {
        /// The initiator's tips of the differing chains, in ascending order of author. After a
        /// [`Body::Whole`], absent tips are included.
        tips: Vec<WireTip>,
        /// The ids of tips that only the responder has. The initiator knows nothing else about
        /// them.
        unknown: Vec<Id>,
        /// Whether this is the last page.
        last: bool,
    },
    /// The digests are equal.
    Same,
    /// The next batch of cells over the responder's tips.
    Cells {
        /// The responder's contribution to the session key.
        nonce: Nonce,
        /// The number of chains in the responder's frontier.
        chains: u64,
        /// The cells that follow those already sent.
        cells: Vec<Cell>,
    },
    /// A page of the responder's frontier.
    Whole {
        /// The consecutive tips that follow the previous page, in ascending order of author.
        tips: Vec<WireTip>,
        /// Whether this is the last page.
        last: bool,
    },
    /// Requests the initiator's whole frontier, because it is small.
    Ask,
    /// Answers a page of [`Body::Differ`] or [`Body::Tell`] with those of its chains in which the
    /// responder is missing entries or cannot tell. Empty after a [`Body::Whole`].
    Wants {
        /// The responder's tips of those chains, in ascending order of index.
        wants: Vec<Want>,
    },
}

impl Body {
    /// Returns whether this is one of the initiator's requests.
    #[must_use]
    pub fn is_request(&self) -> bool {
        match self {
            Body::Offer { .. }
            | Body::More { .. }
            | Body::Fetch
            | Body::Tell { .. }
            | Body::Differ { .. } => true,
            Body::Same
            | Body::Cells { .. }
            | Body::Whole { .. }
            | Body::Ask
            | Body::Wants { .. } => false,
        }
    }

    /// Whether every list is within its limit.
    pub(super) fn is_bounded(&self) -> bool {
        match self {
            Body::Tell { tips, .. } | Body::Whole { tips, .. } => {
                tips.len() <= MAX_TIPS_PER_MESSAGE::get()
            }
            Body::Differ { tips, unknown, .. } => {
                tips.len() <= MAX_TIPS_PER_MESSAGE::get()
                    && unknown.len() <= MAX_IDS_PER_MESSAGE::get()
            }
            Body::Cells { cells, .. } => cells.len() <= MAX_CELLS_PER_MESSAGE::get() as usize,
            Body::Wants { wants } => wants.len() <= MAX_TIPS_PER_MESSAGE::get(),
            Body::Offer { .. } | Body::More { .. } | Body::Fetch | Body::Same | Body::Ask => true,
        }
    }
}

/// A tip as sent in sync messages. The hash is truncated to 16 bytes, which is enough to detect a
/// fork but not to prove one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "(NodeId, u64, [u8; 16])", into = "(NodeId, u64, [u8; 16])")]
pub struct WireTip {
    /// The chain's author. It is not validated, so it may be unknown to this node.
    pub author: NodeId,
    /// The number of entries that the peer has, below 2^63.
    pub height: u64,
    /// The first 16 bytes of the hash at `height`.
    pub prefix: [u8; 16],
    /// Whether the peer considers the chain permanently truncated at this height.
    pub closed: bool,
}

impl WireTip {
    /// Converts a tip to its wire form.
    #[must_use]
    pub fn of(tip: &Tip) -> WireTip {
        let Tip { author, height, hash, closed } = *tip;
        WireTip { author, height, prefix: hash.prefix(), closed }
    }

    /// Returns whether this is the wire form of `tip`.
    #[must_use]
    pub fn matches(&self, tip: &Tip) -> bool {
        *self == WireTip::of(tip)
    }

    /// Returns `None` if the tip means that the peer has nothing of the chain.
    pub(super) fn present(self) -> Option<WireTip> {
        (self.height > 0 || self.closed).then_some(self)
    }
}

/// The responder's tip of a chain for which it wants entries: a [`WireTip`] with an index instead
/// of the author.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "(u32, u64, [u8; 16])", into = "(u32, u64, [u8; 16])")]
pub struct Want {
    /// The chain's index on the page being answered.
    pub index: u32,
    /// The number of entries that the responder has.
    pub height: u64,
    /// The first 16 bytes of the hash at `height`.
    pub prefix: [u8; 16],
    /// Whether the responder considers the chain permanently truncated at this height.
    pub closed: bool,
}

// On the wire, `closed` is the lowest bit of the height, which saves one byte per tip.

const MAX_HEIGHT: u64 = u64::MAX >> 1;

fn pack(height: u64, closed: bool) -> u64 {
    height.min(MAX_HEIGHT) << 1 | u64::from(closed)
}

impl From<(NodeId, u64, [u8; 16])> for WireTip {
    fn from((author, packed, prefix): (NodeId, u64, [u8; 16])) -> WireTip {
        WireTip { author, height: packed >> 1, prefix, closed: packed & 1 == 1 }
    }
}

impl From<WireTip> for (NodeId, u64, [u8; 16]) {
    fn from(tip: WireTip) -> Self {
        (tip.author, pack(tip.height, tip.closed), tip.prefix)
    }
}

impl From<(u32, u64, [u8; 16])> for Want {
    fn from((index, packed, prefix): (u32, u64, [u8; 16])) -> Want {
        Want { index, height: packed >> 1, prefix, closed: packed & 1 == 1 }
    }
}

impl From<Want> for (u32, u64, [u8; 16]) {
    fn from(want: Want) -> Self {
        (want.index, pack(want.height, want.closed), want.prefix)
    }
}
