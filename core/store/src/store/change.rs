//! The changes that a client can request of a store, and the errors that a write can return.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::entry::{EntryError, Newcomers};
use crate::hash::Hash;
use crate::value::Type;

/// A change requested by a client. The changes of one write are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Sets the register at a key. If the key holds a counter and the value is an integer, adds the
    /// difference instead, so that concurrent additions are preserved.
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Deletes the value at a key, whatever its type.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Adds to the counter at a key. A new counter starts at zero.
    Add {
        /// The key.
        key: Bytes,
        /// The amount to add, which may be negative.
        delta: i64,
    },
    /// Adds a member to the set at a key.
    SetAdd {
        /// The set's key.
        key: Bytes,
        /// The member.
        member: Bytes,
    },
    /// Removes a member from the set at a key.
    SetRemove {
        /// The set's key.
        key: Bytes,
        /// The member.
        member: Bytes,
    },
    /// Admits a node to the mesh.
    Invite {
        /// The node to admit.
        node: NodeId,
    },
    /// Removes a node from the mesh, which invalidates its later entries. A node removes itself to
    /// leave.
    Remove {
        /// The node to remove.
        node: NodeId,
    },
    /// Admits a node as a mirror, which stores and serves entries but cannot write. A later
    /// invitation makes it a full member.
    Mirror {
        /// The mirror's ID.
        node: NodeId,
    },
    /// Encrypts the store, so that only members can read later writes. If it is already encrypted,
    /// rotates the key and sets the read policy.
    Seal {
        /// The read policy for new members.
        newcomers: Newcomers,
    },
    /// Rotates the key of an encrypted store.
    RotateKey,
    /// A precondition that changes nothing. The whole write fails with [`WriteError::NotFound`]
    /// unless the key's current heads are exactly these. This prevents overwriting a value that the
    /// client has not seen.
    Expect {
        /// The key.
        key: Bytes,
        /// The entry hashes of the expected heads, in any order.
        heads: Vec<Hash>,
    },
    /// Rotates this node's own key, or approves another member's new key. An approval has no effect
    /// unless this node [has a say](crate::membership::Membership::has_say_on_keys).
    NewKey {
        /// The key that is replaced.
        replaces: NodeId,
        /// The node's encoded [`KeyChain`](crate::keys::KeyChain), which ends with the new key.
        chain: Bytes,
    },
    /// Revokes another member's key, under the same condition.
    Revoke {
        /// The revoked key.
        key: NodeId,
        /// The last valid sequence number of its chain.
        height: u64,
    },
}

impl Change {
    /// Returns the key that this change modifies, if any.
    pub(super) fn key(&self) -> Option<&Bytes> {
        match self {
            Change::Put { key, .. }
            | Change::Delete { key }
            | Change::Add { key, .. }
            | Change::SetAdd { key, .. }
            | Change::SetRemove { key, .. } => Some(key),
            Change::Invite { .. }
            | Change::Remove { .. }
            | Change::Mirror { .. }
            | Change::Seal { .. }
            | Change::RotateKey
            | Change::Expect { .. }
            | Change::NewKey { .. }
            | Change::Revoke { .. } => None,
        }
    }
}

/// The reason why a write was rejected. The store is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WriteError {
    /// This node is not a member of the store's mesh, or does not know yet that it is.
    NotAMember,
    /// This node was removed from the mesh.
    Removed,
    /// This node has no usable key: it signed two entries with the same sequence number, or its key
    /// was revoked or replaced by one that it does not have.
    Forked,
    /// The key holds a value of a different type.
    WrongType {
        /// The key.
        key: Bytes,
        /// The type of the current value.
        holds: Type,
        /// The type that the change requires.
        wanted: Type,
    },
    /// The key has no value.
    NotFound {
        /// The key.
        key: Bytes,
    },
    /// A limit was exceeded.
    TooMuch(TooMuch),
    /// The counter would leave the range of a 64-bit integer.
    Overflow {
        /// The key.
        key: Bytes,
    },
    /// The node is or was a member. A removed node can rejoin only with a new key.
    AlreadyInvited(NodeId),
    /// This node may not remove that member. A member can be removed only by itself or by a member
    /// closer to the founder.
    MayNotRemove(NodeId),
    /// The node is checking with its peers that it has its own latest entries. The write can be
    /// retried.
    CatchingUp,
    /// The node's queue of waiting writes is full. The write can be retried.
    Busy,
    /// This node's clock is, or once was, so far ahead that all other nodes would park its entries.
    ClockAhead {
        /// How far the wall clock is ahead of the peers' clocks, or the node's last entry is ahead
        /// of its wall clock, in milliseconds.
        ahead_ms: u64,
    },
    /// This node is a mirror of the store.
    Mirror,
    /// That node was removed, and this node cannot readmit it as a mirror.
    RemovedForGood(NodeId),
    /// The store is not encrypted, so it has no key.
    NotSealed,
    /// The node has not decrypted all of its own earlier entries yet, and they may have added to
    /// the counter.
    Unread {
        /// The counter's key.
        key: Bytes,
    },
    /// The set has no such member.
    NotInSet {
        /// The set's key.
        key: Bytes,
        /// The missing member.
        member: Bytes,
    },
    /// One of this node's own entries was lost locally, and later ones are waiting for it.
    Lost {
        /// The lost entry's sequence number.
        seq: u64,
        /// The number of entries waiting for it.
        waiting: u64,
    },
}

/// The limit that a write exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TooMuch {
    /// The size of one write.
    Bytes,
    /// The number of operations in one write.
    Ops,
    /// The length of a key or a member.
    Key,
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |key: &Bytes| alloc::string::String::from_utf8_lossy(key).into_owned();
        match self {
            WriteError::NotAMember => {
                f.write_str("this node is not a member yet: join with a ticket and let it sync")
            }
            WriteError::Removed => f.write_str("this node was removed from the mesh"),
            WriteError::Forked => f.write_str(
                "this node's key can no longer write: it was revoked or replaced, or it signed two \
                 different entries with the same sequence number, which can happen after restoring \
                 a backup: run `quorate key rotate`, and have another member approve the new key",
            ),
            WriteError::Mirror => {
                f.write_str("this node is a mirror: it holds the store but cannot write to it")
            }
            WriteError::RemovedForGood(node) => write!(
                f,
                "{} was removed from the store: a mirror can be readmitted only by the member \
                 that removed it or by one nearer the founder; a former member needs a new key",
                node.short()
            ),
            WriteError::WrongType { key, holds, wanted } => {
                write!(f, "`{}` holds a {holds}, not a {wanted}: delete it first", text(key))
            }
            WriteError::NotFound { key } => write!(f, "key `{}` not found", text(key)),
            WriteError::NotInSet { key, member } => {
                write!(f, "`{}` is not in the set at `{}`", text(member), text(key))
            }
            WriteError::TooMuch(TooMuch::Bytes) => fmt::Display::fmt(&EntryError::BodyTooLong, f),
            WriteError::TooMuch(TooMuch::Ops) => fmt::Display::fmt(&EntryError::OpCount, f),
            WriteError::TooMuch(TooMuch::Key) => fmt::Display::fmt(&EntryError::KeyLength, f),
            WriteError::Overflow { key } => {
                write!(f, "the counter at `{}` would overflow", text(key))
            }
            WriteError::NotSealed => f.write_str(
                "the store is not encrypted, or this node's signer cannot decrypt: it has no key",
            ),
            WriteError::Unread { key } => write!(
                f,
                "this node cannot yet decrypt its own earlier entries, which may have added to \
                 `{}`: try again after another member has sent it the key",
                text(key)
            ),
            WriteError::AlreadyInvited(node) => {
                write!(f, "{node} is or was a member; a removed node can rejoin only with a new key")
            }
            WriteError::MayNotRemove(node) => {
                write!(f, "{node} can be removed only by a member nearer the founder, or by itself")
            }
            WriteError::CatchingUp => {
                f.write_str("the node is still checking with its peers that it has its own latest entries: try again")
            }
            WriteError::Lost { seq, waiting } => write!(
                f,
                "this node has lost its own entry {seq}, and {waiting} intact entries are waiting \
                 for it: the node can write again once a member has sent it"
            ),
            WriteError::Busy => f.write_str("too many writes are waiting: try again"),
            WriteError::ClockAhead { ahead_ms } => write!(
                f,
                "this machine's clock is, or its latest entry was, {} s ahead of the other nodes, \
                 which would delay the write: correct the clock, or wait",
                ahead_ms / 1000
            ),
        }
    }
}

impl core::error::Error for WriteError {}

impl From<EntryError> for WriteError {
    fn from(error: EntryError) -> WriteError {
        WriteError::TooMuch(match error {
            EntryError::OpCount => TooMuch::Ops,
            EntryError::KeyLength => TooMuch::Key,
            _ => TooMuch::Bytes,
        })
    }
}
