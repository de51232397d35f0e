//! The messages, commands and events of a [lightweight node](super::Member).

use postcard::serialized_size;
use quorate_core::gossip::{Word, tree};
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::{detector, gap, overlay, providers};

/// Assumed size of an entry, corresponding to a 16-byte key and a 100-byte value.
pub(super) const ENTRY_BYTES: u64 = 328;
/// Overhead per message: TLS record, stream frame, length and kind.
const WRAPPING_BYTES: u64 = 22 + 7 + 4 + 1;

/// How a node answers requests for entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ServePolicy {
    /// Sends all requested entries that it has.
    #[default]
    All,
    /// Sends only the first requested entry.
    One,
    /// Sends nothing.
    Nothing,
    /// Sends all requested entries but pushes none. Announces entries immediately, except to its
    /// tree children.
    Unpushed,
}

/// A message between lightweight nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberMessage {
    /// An overlay message.
    Overlay(overlay::Message),
    /// An IHAVE.
    Word(Word),
    /// A broadcast tree message.
    Tree(tree::Message),
    /// A numbered flood, which every node forwards immediately to all neighbours. It gives the
    /// minimum latency.
    Flood(u32),
    /// A gap-filling message.
    Gap(gap::Message),
    /// A range of an author's entries, by first and last sequence number.
    Entries(NodeId, u64, u64),
    /// The sender's version vector.
    Heights(Vec<(NodeId, u64)>),
    /// A failure detector message.
    Detector(detector::Message),
    /// A provider protocol message.
    Providers(providers::Message),
}

impl MemberMessage {
    /// Returns the message's size on the wire, if it is part of gossip.
    pub(super) fn spreading_bytes(&self) -> Option<u64> {
        let bytes = match self {
            MemberMessage::Entries(_, first, last) => 1 + (last + 1 - first) * (2 + ENTRY_BYTES),
            MemberMessage::Word(ihave) => serialized_size(ihave).ok()? as u64,
            MemberMessage::Tree(message) => serialized_size(message).ok()? as u64,
            MemberMessage::Gap(message) => serialized_size(message).ok()? as u64,
            _ => return None,
        };
        Some(WRAPPING_BYTES + bytes)
    }
}

/// A command to a lightweight node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberCommand {
    /// Writes an entry.
    Write,
    /// Starts a flood.
    Flood,
    /// Drops this many of every thousand gossip messages from now on.
    Lose(u16),
    /// A command to the overlay.
    Overlay(overlay::Command),
    /// Sends this message to all neighbours, whether or not it is truthful.
    Say(MemberMessage),
    /// Sets how the node answers requests for entries.
    Give(ServePolicy),
    /// Stores (`true`) or deletes a blob.
    Keep(Hash, bool),
    /// A command to the provider state machine.
    Providers(providers::Command),
}

/// An event of a lightweight node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberEvent {
    /// The host should connect to this peer.
    Dial(NodeId),
    /// The host should disconnect from this peer.
    Release(NodeId),
    /// New entries are stored: their author, first and last sequence number, and the peer that
    /// delivered them.
    Held(NodeId, (u64, u64), NodeId),
    /// The latest flood has arrived.
    Flooded,
    /// The failure detector considers this peer suspect or dead.
    Silent(NodeId, detector::Status),
    /// Another node seeks a blob that this node has.
    Sought(Hash),
}
