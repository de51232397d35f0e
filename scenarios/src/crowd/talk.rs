//! What a [light node](super::Member) says to others, is asked, and tells.

use postcard::experimental::serialized_size;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::spread::{Word, tree};
use quorate_core::{detector, gap, overlay, providers};

/// An entry is taken to be so long, as with a key of 16 bytes and a value of 100.
pub(super) const ENTRY_BYTES: u64 = 328;
/// Around a message: the record of TLS, the frame of its stream, its own length and kind.
const WRAPPING_BYTES: u64 = 22 + 7 + 4 + 1;

/// What it sends to who asks for entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Gives {
    /// All that it holds of them.
    #[default]
    All,
    /// The first of them.
    One,
    /// None.
    Nothing,
    /// All, but it pushes none: it tells of them at once, and to some not at all.
    Unpushed,
}

/// What travels.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Talk {
    /// Whom do you know?
    Overlay(overlay::Message),
    /// What is there.
    Word(Word),
    /// Who pushes whose entries.
    Tree(tree::Message),
    /// What everybody passes on to all at once, by its number: nothing is quicker.
    Flood(u32),
    /// What is wanted.
    Gap(gap::Message),
    /// An author's entries, from one place to another.
    Entries(NodeId, u64, u64),
    /// All that the sender holds.
    Heights(Vec<(NodeId, u64)>),
    /// Are you there?
    Detector(detector::Message),
    /// Who has what.
    Providers(providers::Message),
}

impl Talk {
    /// How long it is on the line, if it is there to spread entries.
    pub(super) fn spreading_bytes(&self) -> Option<u64> {
        let bytes = match self {
            Talk::Entries(_, first, last) => 1 + (last + 1 - first) * (2 + ENTRY_BYTES),
            Talk::Word(word) => serialized_size(word).ok()? as u64,
            Talk::Tree(message) => serialized_size(message).ok()? as u64,
            Talk::Gap(message) => serialized_size(message).ok()? as u64,
            _ => return None,
        };
        Some(WRAPPING_BYTES + bytes)
    }
}

/// What one is asked.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Ask {
    /// Write an entry.
    Write,
    /// Begin a flood.
    Flood,
    /// From now on lose so many of a thousand messages that spread entries.
    Lose(u16),
    /// For the overlay.
    Overlay(overlay::Command),
    /// Say this to all neighbours, true or not.
    Say(Talk),
    /// From now on send this to who asks for entries.
    Give(Gives),
    /// It has this content, or not any more.
    Keep(Hash, bool),
    /// For what it announces.
    Providers(providers::Command),
}

/// What one tells.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Told {
    /// Link up with this one.
    Dial(NodeId),
    /// End the link to this one.
    Release(NodeId),
    /// An author's entries are here from one place to another, and this one has brought them.
    Held(NodeId, (u64, u64), NodeId),
    /// The last flood has come.
    Flooded,
    /// This one has been silent for so long that it may be dead; or it is.
    Silent(NodeId, detector::Status),
    /// Somebody seeks what it has.
    Sought(Hash),
}
