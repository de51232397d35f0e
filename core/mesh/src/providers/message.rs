//! Provider announcements, and the messages by which neighbours exchange them.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::hash::Hash;
use quorate_store::identity::{Claim, Identity, Signature, Verify};
use serde::{Deserialize, Serialize};

use crate::contact::Contact;
use crate::handshake::MAX_ADDRESS;

/// Maximum number of contents in a node's announcement. The most recent are listed, and others are
/// announced only when sought.
pub const MAX_CONTENTS: usize = 16;
/// Maximum number of subjects in an announcement.
pub const MAX_SUBJECTS: usize = 16;
/// Maximum length of an announced subject, in bytes.
pub const MAX_SUBJECT_BYTES: usize = 64;
/// Maximum number of contents that one announcement seeks.
pub const MAX_SOUGHT: usize = 8;

/// Domain separator for announcement signatures. No other signed message starts with it.
const FORMAT: &str = "quorate announcement 1";

/// Something that a node can provide.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Topic {
    /// The content with this hash.
    Content(Hash),
    /// Events whose subjects match this pattern.
    Subject(String),
}

/// A node's signed statement of what it provides and seeks, which is flooded to the whole mesh.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Announcement {
    /// The announcing node.
    pub node: NodeId,
    /// The announcement's serial number. Of a node's announcements, the one with the highest number
    /// is current.
    pub serial: u64,
    /// The node's listening address, or empty if it has none.
    pub address: String,
    /// The contents and subjects that the node provides.
    pub provides: Vec<Topic>,
    /// The contents whose holders are requested to announce them.
    pub seeks: Vec<Hash>,
    /// The node's signature over the other fields and the mesh id.
    pub signature: Signature,
}

impl Announcement {
    /// Returns the announcing node's id and address.
    #[must_use]
    pub fn contact(&self) -> Contact {
        Contact { node: self.node, address: self.address.clone() }
    }

    /// Returns the announced subject patterns.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        self.provides.iter().filter_map(|topic| match topic {
            Topic::Subject(subject) => Some(&subject[..]),
            Topic::Content(_) => None,
        })
    }

    /// Returns whether the announcement is within all limits and is signed by its node for this
    /// mesh.
    #[must_use]
    pub fn is_sound(&self, network: &Hash, verify: Verify) -> bool {
        self.is_sound_with(&self.node, network, verify)
    }

    /// Like [`is_sound`](Self::is_sound), for a node whose current key is `key`.
    pub(super) fn is_sound_with(&self, key: &NodeId, network: &Hash, verify: Verify) -> bool {
        let fits = self.address.len() <= MAX_ADDRESS
            && self.provides.len() <= MAX_CONTENTS + MAX_SUBJECTS
            && self.seeks.len() <= MAX_SOUGHT
            && self.subjects().all(|subject| subject.len() <= MAX_SUBJECT_BYTES);
        fits && verify(&[Claim {
            author: key,
            message: &self.signed(network),
            signature: self.signature,
        }])
    }

    /// Returns the announcement signed by `identity`.
    #[must_use]
    pub fn signed_by(self, identity: &Identity, network: &Hash) -> Announcement {
        Announcement { signature: identity.sign(&self.signed(network)), ..self }
    }

    fn signed(&self, network: &Hash) -> Vec<u8> {
        let Announcement { node, serial, address, provides, seeks, .. } = self;
        let all = (FORMAT, network, node, serial, address, provides, seeks);
        postcard::to_vec(&all).expect("numbers, strings and lists always serialize")
    }
}

/// A provider discovery message between neighbours.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Relays an announcement.
    Told {
        /// The announcement.
        announcement: Arc<Announcement>,
        /// Its remaining TTL, in milliseconds.
        left_ms: u64,
    },
    /// The checksum of each bucket of the sender's table.
    Sums(Vec<u64>),
    /// The sender's contents of a bucket whose checksum differs, so that the receiver can send what
    /// is missing.
    Held {
        /// The bucket's number.
        bucket: u8,
        /// The nodes in the bucket, each with its announcement's serial number.
        serials: Vec<(NodeId, u64)>,
    },
}
