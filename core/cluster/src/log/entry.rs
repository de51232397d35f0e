//! What the log holds: entries, each at a position and under a leader's ballot, and who takes part.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use core::cmp::Ordering;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

/// Who leads, and since when: no two nodes ever have the same one, and each leader's is higher than
/// all before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// One more than any that the node had heard of.
    pub number: u64,
    /// Whose it is.
    pub node: NodeId,
}

impl Ballot {
    /// Before the first.
    pub const ZERO: Ballot = Ballot { number: 0, node: NodeId([0; 32]) };
}

/// By number, then by node.
impl Ord for Ballot {
    #[inline]
    fn cmp(&self, other: &Ballot) -> Ordering {
        // Under one leader all are the same, and to see that takes no call.
        match self == other {
            true => Ordering::Equal,
            false => self.number.cmp(&other.number).then_with(|| self.node.cmp(&other.node)),
        }
    }
}

impl PartialOrd for Ballot {
    #[inline]
    fn partial_cmp(&self, other: &Ballot) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A place in a log and the ballot of the entry there. The greater of two last positions belongs to
/// the log that may hold more of what was committed: the later ballot, then the longer log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The ballot under which the entry was proposed.
    pub ballot: Ballot,
    /// From 1.
    pub index: u64,
}

impl Position {
    /// Before the first entry.
    pub const ZERO: Position = Position { ballot: Ballot::ZERO, index: 0 };
}

/// What the log holds at one index.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// Under which it was proposed.
    pub ballot: Ballot,
    /// What is in it.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Payload {
    /// Nothing: a new leader's first entry.
    Noop,
    /// The state machine's.
    Data(Bytes),
    /// From here on these are the members.
    Members(Box<Members>),
    /// What a witness keeps instead of data.
    Blank,
    /// From here on the state machine runs at this feature level. Witnesses keep it too. Versions without feature
    /// levels cannot decode it, which keeps them from holding any later entry.
    Level(u8),
}

impl Payload {
    /// How much of a message it takes, in bytes.
    pub(super) fn weight(&self) -> usize {
        match self {
            Payload::Noop | Payload::Blank | Payload::Level(_) => 0,
            Payload::Data(data) => data.len(),
            Payload::Members(members) => 33 * (members.voters.len() + members.learners.len()),
        }
    }
}

/// Who takes part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Members {
    /// Who votes.
    pub voters: BTreeSet<NodeId>,
    /// Those of the voters that keep no data, and so never lead.
    pub witnesses: BTreeSet<NodeId>,
    /// Who gets the log and does not vote.
    pub learners: BTreeSet<NodeId>,
}

impl Members {
    /// Voters that all keep data.
    #[must_use]
    pub fn of(voters: impl IntoIterator<Item = NodeId>) -> Members {
        Members { voters: voters.into_iter().collect(), ..Members::default() }
    }

    /// How many voters decide.
    #[must_use]
    pub fn quorum(&self) -> usize {
        bug!(half_is_a_quorum => return self.voters.len().div_ceil(2));
        self.voters.len() / 2 + 1
    }

    /// Whether the node may lead.
    #[must_use]
    pub fn leads(&self, node: &NodeId) -> bool {
        self.voters.contains(node) && !self.witnesses.contains(node)
    }

    /// Whether the node gets the log.
    #[must_use]
    pub fn has(&self, node: &NodeId) -> bool {
        self.voters.contains(node) || self.learners.contains(node)
    }

    /// Everyone who gets the log.
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Whether quorums of the one and of the other always share a voter, whichever they are: at most
    /// one voter comes or goes.
    #[must_use]
    pub fn one_step_from(&self, other: &Members) -> bool {
        self.voters.symmetric_difference(&other.voters).count() <= 1
    }

    /// Whether it makes sense by itself.
    #[must_use]
    pub fn valid(&self) -> bool {
        !self.voters.is_empty()
            && self.witnesses.is_subset(&self.voters)
            && self.witnesses.len() < self.voters.len()
            && self.learners.is_disjoint(&self.voters)
            && self.voters.len() + self.learners.len() <= super::MAX_MEMBERS
    }
}
