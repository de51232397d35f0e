//! The messages of the [handshake](super), designed to be extended by later versions.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

/// Feature bits: optional capabilities beyond those of a protocol version. A bit is never reused
/// with a different meaning.
pub mod feature {
    /// Bits 0 to 7, 9 to 11 and 13 to 15, which every node has had since version 0.2. Version 0.3 checks
    /// them one by one, so they are still advertised. A peer that lacks one is refused as too old.
    pub const REQUIRED: u64 = 0b1110_1110_1111_1111;
    /// The node's host accepts a trace context after a message in the same frame. Only a host that
    /// records traces advertises it, so it is not part of [`ALL`].
    pub const TRACE_CONTEXT: u64 = 1 << 8;
    /// The node decodes the consensus messages of adaptive timing and of repair. Only a host that
    /// stores the journal's seal advertises it, so it is not part of [`ALL`].
    pub const CLUSTER_EXTENSIONS: u64 = 1 << 12;
    /// The node supports the cluster's feature level 5.
    pub const CLUSTER_LEVEL_5: u64 = 1 << 16;
    /// All features that the state machines support.
    pub const ALL: u64 = REQUIRED | CLUSTER_LEVEL_5;
}

/// The parameters that a node sends about itself in a handshake.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Introduction {
    /// The highest supported protocol version.
    pub version: u16,
    /// The lowest supported protocol version.
    pub min_version: u16,
    /// The supported [`feature`] bits.
    pub features: u64,
    /// The id of the main store of the node's mesh.
    pub network: Hash,
    /// A random session id, specific to this link and this incarnation of the node.
    pub session: u64,
    /// The node's listening address as `host:port`, if it has one. At most
    /// [`MAX_ADDRESS`](super::MAX_ADDRESS) bytes.
    pub address: Option<String>,
    /// An optional [invitation](quorate_store::invitation), followed by anything that later
    /// versions add. At most [`MAX_EXTENSION`](super::MAX_EXTENSION) bytes.
    pub extension: Vec<u8>,
}

/// A handshake message between peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// The challenge: introduces the sender and requests the receiver's introduction.
    Hello {
        /// A random value for this round of Hellos.
        nonce: u64,
        /// The sender's introduction.
        introduction: Introduction,
    },
    /// The response to a Hello: accepts the receiver and introduces the sender.
    Welcome {
        /// The Hello's nonce.
        nonce: u64,
        /// The sender's introduction.
        introduction: Introduction,
    },
    /// The sender refuses the receiver.
    Refuse {
        /// The refused node's session id.
        session: u64,
        /// The reason for the refusal.
        reason: Reason,
    },
}

/// The reason why a peer is refused. It is encoded as a number, so that an older node can decode a
/// newer node's reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "u16", into = "u16")]
pub enum Reason {
    /// The introduction is invalid: it exceeds a limit, or its minimum version is above its
    /// maximum.
    Malformed,
    /// The refused node's highest version is below the refusing node's minimum, or it lacks a
    /// [required feature](feature::REQUIRED).
    TooOld,
    /// The refused node's minimum version is above the refusing node's highest.
    TooNew,
    /// The refused node belongs to another mesh.
    OtherNetwork,
    /// The refused node is not a member of this mesh.
    NotAMember,
    /// The refused node has been removed from this mesh.
    Removed,
    /// The refusing node has reached its peer limit.
    Full,
    /// The refused node sent too many invalid entries, and may reconnect in a minute.
    Misbehaved,
    /// A reason code defined by a later version.
    Unknown(u16),
}

impl From<u16> for Reason {
    fn from(code: u16) -> Self {
        match code {
            1 => Reason::Malformed,
            2 => Reason::TooOld,
            3 => Reason::TooNew,
            4 => Reason::OtherNetwork,
            5 => Reason::NotAMember,
            6 => Reason::Removed,
            7 => Reason::Full,
            8 => Reason::Misbehaved,
            code => Reason::Unknown(code),
        }
    }
}

impl From<Reason> for u16 {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::Malformed => 1,
            Reason::TooOld => 2,
            Reason::TooNew => 3,
            Reason::OtherNetwork => 4,
            Reason::NotAMember => 5,
            Reason::Removed => 6,
            Reason::Full => 7,
            Reason::Misbehaved => 8,
            Reason::Unknown(code) => code,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Malformed => "the introduction is malformed",
            Reason::TooOld => "its protocol is too old: upgrade the refused node",
            Reason::TooNew => "its protocol is too new: upgrade the refusing node",
            Reason::OtherNetwork => "it belongs to another mesh",
            Reason::NotAMember => "it is not a member of this mesh",
            Reason::Removed => "it was removed from this mesh",
            Reason::Full => "the peer limit has been reached",
            Reason::Misbehaved => {
                "it sent too many entries without a valid signature: it may reconnect in a minute"
            }
            Reason::Unknown(code) => return write!(f, "reason {code} of a later version"),
        })
    }
}
