//! What nodes announce, and what neighbours say to each other about that.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::hash::Hash;
use quorate_store::identity::{Claim, Identity, Signature, Verify};
use serde::{Deserialize, Serialize};

use crate::contact::Contact;
use crate::handshake::MAX_ADDRESS;

/// A node provides so many contents at most, the latest. Others it tells of when they are sought.
pub const MAX_CONTENTS: usize = 16;
/// It names so many subjects at most,
pub const MAX_SUBJECTS: usize = 16;
/// of so many bytes each.
pub const MAX_SUBJECT_BYTES: usize = 64;
/// One announcement seeks so many contents at most.
pub const MAX_SOUGHT: usize = 8;

/// What is signed begins so, and nothing else that a node signs does.
const FORMAT: &str = "quorate announcement 1";

/// Something that a node can provide.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Topic {
    /// The content with this hash.
    Content(Hash),
    /// Events whose subjects fit this pattern.
    Subject(String),
}

/// What a node says of itself to all.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Announcement {
    /// Which node.
    pub node: NodeId,
    /// The highest of a node's counts.
    pub serial: u64,
    /// Where it listens; empty if nowhere.
    pub address: String,
    /// What it has.
    pub provides: Vec<Topic>,
    /// Contents whose keepers are to say so.
    pub seeks: Vec<Hash>,
    /// The node's, of all this and the mesh.
    pub signature: Signature,
}

impl Announcement {
    /// Where its node is found.
    #[must_use]
    pub fn contact(&self) -> Contact {
        Contact { node: self.node, address: self.address.clone() }
    }

    /// The patterns of the subjects that it names.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        self.provides.iter().filter_map(|topic| match topic {
            Topic::Subject(subject) => Some(&subject[..]),
            Topic::Content(_) => None,
        })
    }

    /// Whether it keeps to all limits, and its node has signed it for this mesh.
    #[must_use]
    pub fn is_sound(&self, network: &Hash, verify: Verify) -> bool {
        let fits = self.address.len() <= MAX_ADDRESS
            && self.provides.len() <= MAX_CONTENTS + MAX_SUBJECTS
            && self.seeks.len() <= MAX_SOUGHT
            && self.subjects().all(|subject| subject.len() <= MAX_SUBJECT_BYTES);
        fits && verify(&[Claim {
            author: &self.node,
            message: &self.signed(network),
            signature: self.signature,
        }])
    }

    /// The same with the signature of `identity`.
    #[must_use]
    pub fn signed_by(self, identity: &Identity, network: &Hash) -> Announcement {
        Announcement { signature: identity.sign(&self.signed(network)), ..self }
    }

    fn signed(&self, network: &Hash) -> Vec<u8> {
        let Announcement { node, serial, address, provides, seeks, .. } = self;
        let all = (FORMAT, network, node, serial, address, provides, seeks);
        postcard::to_allocvec(&all).expect("numbers, text and lists")
    }
}

/// What travels between neighbours.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// A node has said this.
    Told {
        /// What.
        announcement: Arc<Announcement>,
        /// For how long it still counts.
        left_ms: u64,
    },
    /// What the sender holds, as a sum for each bucket of its table.
    Sums(Vec<u64>),
    /// In one of these buckets the sender holds something else.
    Held {
        /// In which.
        bucket: u8,
        /// The nodes, each with the number of its announcement.
        serials: Vec<(NodeId, u64)>,
    },
}
