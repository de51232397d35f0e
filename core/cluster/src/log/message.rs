//! The consensus log's peer messages and journal records.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::Time;
use serde::{Deserialize, Serialize};

use super::entry::{Ballot, Members, Position};
use super::page::Page;

/// A position encoded relative to the ballot of the message that contains it. The position's ballot
/// is usually the same and is then omitted, because node ids make up most of a small message, which
/// is copied and sent for every entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RelativePosition {
    /// The log index, starting at 1.
    pub index: u64,
    /// The position's ballot, if it differs from the message's.
    other: Option<Box<Ballot>>,
}

impl RelativePosition {
    /// Encodes a position for a message that carries `ballot`.
    #[inline]
    #[must_use]
    pub fn new(Position { ballot: own, index }: Position, ballot: Ballot) -> RelativePosition {
        RelativePosition { index, other: if own == ballot { None } else { Some(Box::new(own)) } }
    }

    /// Decodes the position, given the `ballot` of its message.
    #[inline]
    #[must_use]
    pub fn position(&self, ballot: Ballot) -> Position {
        let ballot = self.other.as_ref().map_or(ballot, |other| **other);
        Position { ballot, index: self.index }
    }
}

/// The state at a log position, which replaces all entries up to that position.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Snapshot {
    /// The position of the last entry that the snapshot covers.
    pub at: Position,
    /// The membership at that position.
    pub members: Members,
    /// The encoded state of the state machine.
    pub data: Bytes,
}

/// A chunk of a snapshot in transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Piece {
    /// The snapshot's position, which identifies it.
    pub at: Position,
    /// The membership at that position.
    pub members: Members,
    /// The offset of this chunk, in bytes.
    pub offset: u64,
    /// The size of the whole snapshot, in bytes.
    pub total: u64,
    /// The chunk's bytes.
    pub data: Bytes,
}

/// A message between the replicas of the consensus log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Pre-vote request: queries whether the receiver would promise a ballot.
    Ask {
        /// The ballot with which the sender would campaign.
        ballot: Ballot,
    },
    /// Pre-vote reply. It is not a promise.
    Answer {
        /// The ballot from the request.
        ballot: Ballot,
        /// Whether the sender would promise that ballot.
        granted: bool,
        /// The highest ballot that the sender has promised.
        promised: Ballot,
    },
    /// A candidate's request for a promise (Paxos phase 1a).
    Prepare {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The last position of the candidate's log.
        last: Box<Position>,
        /// The candidate's commit index.
        commit: u64,
        /// The ballot of the leader that transferred leadership to the candidate, if any.
        released: Option<Box<Ballot>>,
    },
    /// A voter's promise to reject all lower ballots (Paxos phase 1b).
    Promise {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The last position of the voter's log.
        last: Box<Position>,
        /// The index that precedes the first entry of [`tail`](Self::Promise::tail).
        after: u64,
        /// As many of the entries that the candidate is missing as fit in the message.
        tail: Page,
    },
    /// Rejects a ballot, because the sender has promised a higher one or is in contact with a
    /// leader.
    Refuse {
        /// The rejected ballot.
        ballot: Ballot,
        /// The highest ballot that the sender has promised.
        promised: Ballot,
    },
    /// A candidate's request for more of a voter's log, or for its snapshot if those entries have
    /// been compacted.
    Fetch {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The index after which entries are requested.
        after: u64,
    },
    /// The reply to `Fetch`, with more of the voter's log.
    Tail {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The index that precedes the first entry.
        after: u64,
        /// The entries, in log order.
        entries: Page,
    },
    /// Entries from the leader, or a heartbeat if there are none (Raft's AppendEntries).
    Append {
        /// The leader's ballot.
        ballot: Ballot,
        /// The position that must precede the first entry in the follower's log.
        after: RelativePosition,
        /// The entries, in log order.
        entries: Page,
        /// The leader's commit index.
        commit: u64,
        /// The send time on the leader's clock, echoed in the reply. Without entries, zero means
        /// that no reply is needed.
        sent: Time,
    },
    /// A follower's reply to `Append`.
    Appended {
        /// The leader's ballot.
        ballot: Ballot,
        /// `Ok` has the index up to which the follower's durable log matches the leader's. `Err`
        /// has the index after which the leader should resend.
        matched: Result<u64, u64>,
        /// The send time from the append.
        sent: Time,
    },
    /// Sent by the leader to itself, to signal that its own entries have become durable.
    Durable {
        /// The leader's ballot.
        ballot: Ballot,
        /// The index up to which the leader's log is durable.
        index: u64,
    },
    /// A chunk of a snapshot.
    Chunk {
        /// The ballot of the leader or candidate.
        ballot: Ballot,
        /// The chunk, with the identity of its snapshot.
        piece: Box<Piece>,
    },
    /// Requests the next chunk of a snapshot.
    Pull {
        /// The ballot of the leader or candidate.
        ballot: Ballot,
        /// The snapshot's position.
        at: Box<Position>,
        /// The offset of the requested chunk, in bytes.
        offset: u64,
    },
    /// The leader has stepped down, so its followers need not wait for the election timeout.
    Released {
        /// The former leader's ballot.
        ballot: Ballot,
    },
    /// The leader has stepped down in favour of the receiver, which should campaign immediately.
    TakeOver {
        /// The former leader's ballot.
        ballot: Ballot,
    },
    /// A message that earlier versions cannot decode.
    Extension(Box<Extension>),
}

/// The messages of adaptive timing and of repair. They go only to peers that advertise them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Extension {
    /// The leader asks a follower to refuse candidates for its current election timeout.
    Bind {
        /// The leader's ballot.
        ballot: Ballot,
        /// The send time on the leader's clock, echoed in the reply.
        sent: Time,
        /// The leader's election timeout.
        timeout_us: u64,
        /// The leader's longest round trip to a voter.
        round_trip_us: Option<u64>,
    },
    /// The reply to `Bind`.
    Bound {
        /// The leader's ballot.
        ballot: Ballot,
        /// The send time of the request.
        sent: Time,
        /// For how long the sender refuses candidates from the request's arrival, even if it restarts.
        bound_us: u64,
        /// The timeout that the sender's own measurements call for.
        needed_us: u64,
        /// Whether the sender's log may lack entries that it has acknowledged.
        is_repairing: bool,
    },
    /// A candidate measures the round trip.
    Probe {
        /// The send time on the candidate's clock, echoed in the reply.
        sent: Time,
        /// The timeout that the candidate's measurements call for.
        needed_us: u64,
    },
    /// The reply to `Probe`.
    Echo {
        /// The send time of the probe.
        sent: Time,
    },
    /// The sender may have lost records, and asks what they can have been.
    Survey {
        /// A random number, which tells the replies from those to an earlier process.
        nonce: u64,
    },
    /// The reply to `Survey`.
    Surveyed {
        /// The number from the request.
        nonce: u64,
        /// The highest ballot that the sender has promised.
        promised: Ballot,
        /// Set if the sender leads under that ballot.
        leader: Option<LeaderView>,
    },
    /// The reply to `Prepare` of a voter that has lost entries which the candidate may lack.
    Abstain {
        /// The candidate's ballot.
        ballot: Ballot,
    },
    /// Like [`Message::Promise`], from a voter whose journal has a torn tail.
    TornPromise {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The last position of the voter's log.
        last: Position,
        /// The index that precedes the first entry of `tail`.
        after: u64,
        /// Entries that the candidate is missing.
        tail: Page,
    },
}

/// The end of a leader's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaderView {
    pub(crate) last: Position,
    /// The latest membership, and its index.
    pub(crate) members: Members,
    pub(crate) since: u64,
}

impl From<Extension> for Message {
    fn from(extension: Extension) -> Message {
        Message::Extension(Box::new(extension))
    }
}

impl Message {
    /// Returns what to send instead to a peer that does not know [`Extension`]s.
    pub(crate) fn without_extensions(self) -> Option<Message> {
        let Message::Extension(extension) = self else { return Some(self) };
        match *extension {
            Extension::TornPromise { ballot, last, after, tail } => {
                Some(Message::Promise { ballot, last: Box::new(last), after, tail })
            }
            _ => None,
        }
    }

    /// Returns the highest ballot number in the message, which the receiver's next ballot would
    /// have to exceed.
    #[inline]
    pub(super) fn number(&self) -> u64 {
        match self {
            Message::Answer { ballot, promised, .. } | Message::Refuse { ballot, promised } => {
                ballot.number.max(promised.number)
            }
            Message::Ask { ballot }
            | Message::Prepare { ballot, .. }
            | Message::Promise { ballot, .. }
            | Message::Fetch { ballot, .. }
            | Message::Tail { ballot, .. }
            | Message::Append { ballot, .. }
            | Message::Appended { ballot, .. }
            | Message::Durable { ballot, .. }
            | Message::Chunk { ballot, .. }
            | Message::Pull { ballot, .. }
            | Message::Released { ballot }
            | Message::TakeOver { ballot } => ballot.number,
            // An extension never raises the receiver's ballot.
            Message::Extension(_) => 0,
        }
    }
}

/// A journal record of the consensus log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// This node has promised to reject all ballots below this one.
    Promised(Ballot),
    /// Entries that replace the log from index `from` on.
    Entries {
        /// The index of the first entry.
        from: u64,
        /// The entries, in log order.
        entries: Page,
    },
    /// A snapshot together with all other durable state of the log. Once this record is durable,
    /// all earlier journal records may be deleted.
    Snapshot(Box<Checkpoint>),
}

/// All durable state of a log replica, in one record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The state machine's state and the members, up to a position.
    pub snapshot: Snapshot,
    /// The highest promised ballot. Without it, the voter could promise a lower ballot after a
    /// restart.
    pub promised: Ballot,
    /// The entries after the snapshot's position, committed or not.
    pub tail: Vec<Page>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each commit takes two messages per follower, and each message is copied several times.
    #[test]
    fn messages_are_small() {
        assert!(size_of::<Message>() <= 104, "{}", size_of::<Message>());
    }
}
