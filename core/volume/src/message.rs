//! The messages between the replicas of a volume.

use alloc::collections::BTreeMap;

use bytes::Bytes;
use quorate_replication::History;
use serde::{Deserialize, Serialize};

/// A message between replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Message {
    /// A message of the replication protocol.
    Replication(quorate_replication::Message),
    /// A request within the transfer that has this ID.
    Request(u64, Request),
    /// The response to such a request.
    Response(u64, Response),
    /// Asks for the contents of a damaged block, given by its number and checksum.
    Want(u32, u64),
    /// The contents of the block with this number.
    Have(u32, Bytes),
    /// The size that the sender's image can reach, in bytes. See [`capacity`](crate::capacity).
    Room(u64),
    /// An offer of space, and what the sender has withheld. A node of 0.3.0 is never sent one.
    Promise(crate::promise::Note),
}

/// A request of a replica that is catching up. It descends the source's tree wherever that differs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Opens a view of the source's current state.
    Open,
    /// Asks for the totals of the leaves in a group.
    Totals(u32),
    /// Asks for the blocks of a leaf that do not have these checksums.
    Blocks(u32, Bytes),
    /// Closes the view.
    Close,
}

/// The source's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Response {
    /// The history of the view, and the total of each of its groups.
    Opened(History, BTreeMap<u32, u64>),
    /// A group, and the total of each of its leaves.
    Totals(u32, BTreeMap<u32, u64>),
    /// A leaf, and an encoded [`Patch`](crate::Patch).
    Blocks(u32, Bytes),
    /// The source has no such view, or cannot read it.
    Failed,
}
