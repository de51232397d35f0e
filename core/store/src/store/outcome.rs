//! What becomes of the entries that a store is given.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::dag::SlotName;
use crate::entry::{Entry, Link};
use crate::sigchain::{Fork, ForkProof};

/// The reason why an entry was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// The entry belongs to another store.
    WrongStore,
    /// The entry has neither a valid signature nor an authentic successor.
    NotAuthentic,
    /// The entry's author is not known to be a member.
    NotAMember,
    /// The entry is above the point at which its author was removed or forked.
    Closed,
    /// The entry's timestamp is not later than its predecessor's.
    ClockOrder,
    /// The entry is an orphan, and the orphan buffer has no room for it.
    NoRoom,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::WrongStore => "of another store",
            Refusal::NotAuthentic => "not signed by their author",
            Refusal::NotAMember => "their author is not a member",
            Refusal::Closed => "their author was removed, or forked, before them",
            Refusal::ClockOrder => "their clock runs backwards",
            Refusal::NoRoom => "no room to let them wait",
        })
    }
}

/// One result of passing entries to a store. Outcomes are reported in the order in which they
/// occur.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// A new entry has been assigned a log position. The caller must persist it there immediately.
    Stored {
        /// The log position of the entry's record.
        position: u64,
        /// The entry.
        entry: Entry,
    },
    /// An entry was applied.
    Applied {
        /// The entry.
        entry: Entry,
        /// The peer that sent the entry, or this node for a local write.
        from: NodeId,
    },
    /// The heads of these slots changed.
    Changed(Vec<SlotName>),
    /// An entry is waiting for this missing range of a chain.
    Missing {
        /// The chain's author.
        author: NodeId,
        /// The first missing sequence number.
        from: u64,
        /// The last missing sequence number.
        to: u64,
        /// The peer that sent the waiting entry, and should therefore have the range.
        shown_by: NodeId,
    },
    /// An entry was parked, because its timestamp is in the future.
    Parked(Link),
    /// Parked entries were released at this wall-clock time. The caller must persist that.
    Released(WallTime),
    /// An entry waited too long for an entry that it cites, and is applied without it. The caller
    /// must persist that.
    Waived(Link),
    /// An entry was rejected.
    Refused {
        /// The rejected entry.
        link: Link,
        /// The peer that sent the entry.
        from: NodeId,
        /// The reason for the rejection.
        reason: Refusal,
    },
    /// A received entry differs from the stored one with the same author and sequence number. A
    /// fork proof can be built from `theirs` and the stored entries.
    Conflict {
        /// The chain's author.
        author: NodeId,
        /// The sequence number of the conflict.
        seq: u64,
        /// The other branch, as signed headers starting at `seq`.
        theirs: Vec<Bytes>,
    },
    /// An authentic entry contradicts the stored chain of `author` at or below `seq`. The caller
    /// should search for the fork.
    Diverged {
        /// The chain's author.
        author: NodeId,
        /// A sequence number at which the two branches are known to differ.
        seq: u64,
        /// The peer that sent the entry, and therefore has the other branch.
        with: NodeId,
    },
    /// A fork was proven. The caller must persist and gossip the proof.
    Forked {
        /// The proven fork.
        fork: Fork,
        /// The position of the proof's record in the log.
        position: u64,
        /// The proof.
        proof: ForkProof,
    },
    /// A chain's cut was set, moved or lifted.
    Cut {
        /// The chain's author.
        author: NodeId,
        /// The last valid sequence number, or `None` if the chain is no longer cut.
        cut: Option<u64>,
    },
    /// The set of members, or a member's state, has changed.
    Members,
    /// The record at this log position is obsolete and may be deleted.
    Forgotten(u64),
}
