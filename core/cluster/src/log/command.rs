//! What a log is asked by its parent, and what it tells.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;

use super::Page;
use super::entry::{Ballot, Members, Position};
use super::message::Snapshot;

/// What the parent asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Appends these, if this node leads: the event tells the index of the first.
    Propose {
        /// Comes back.
        ticket: u64,
        /// One entry each.
        data: Vec<Bytes>,
    },
    /// From which index on a read that begins now sees every write that was acknowledged before.
    Read {
        /// Comes back.
        ticket: u64,
        /// Whether the leader's clock is to be trusted; else a quorum is asked.
        by_lease: bool,
    },
    /// Who takes part from now on, if this node leads.
    Change {
        /// Comes back.
        ticket: u64,
        /// At most one voter more or less than now.
        members: Members,
    },
    /// Hands the lead over, to this voter or to the one that is least behind.
    HandOver {
        /// To whom.
        to: Option<NodeId>,
    },
    /// Hands the lead over to this voter and to no other; an event tells what became of it.
    Transfer {
        /// Comes back.
        ticket: u64,
        /// To whom.
        to: NodeId,
    },
    /// Leads no more, if it does, and follows nobody until it hears a leader.
    Retire,
    /// The application lives: see [`Log::watched`](super::Log::watched).
    Alive,
    /// The state machine's state as of `index`, in place of the entries up to there.
    Compact {
        /// Applied so far.
        index: u64,
        /// The state.
        data: Bytes,
    },
    /// Begins to vote, as one of these, on a node that has no log yet.
    Found(Members),
    /// Appends [`Payload::Level`](super::Payload::Level), if this node leads. Answered like a proposal.
    Raise {
        /// Returned with the answer.
        ticket: u64,
        /// The new feature level.
        level: u8,
    },
}

/// Why a command was not carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// Somebody else leads, or nobody.
    NotLeader {
        /// Who does, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// Too much waits already.
    Busy,
    /// The node that was named is no voter with data, or is this one, or a transfer is under way.
    CannotLead,
    /// The change is not one step, or another one is under way, or it makes no sense.
    BadChange,
}

/// What became of a [`Command::Transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The node that was named leads.
    Done(Ballot),
    /// It did not catch up in time: this node leads on.
    Kept,
    /// Another node leads.
    Elsewhere(Ballot),
    /// This node has stopped, and hears of no leader. Somebody may lead elsewhere.
    Nobody,
}

/// What the parent is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// This node leads: it knows all that was committed, and a quorum answers it.
    Leading(Ballot),
    /// This node has stopped to lead.
    Stopped(Ballot),
    /// Somebody else leads.
    Following(Ballot),
    /// What was proposed will be at these indices, if it is committed; the ballot tells.
    Proposed {
        /// As given.
        ticket: u64,
        /// Of the first, and under which ballot.
        first: Position,
    },
    /// A read may look at the state as of this index.
    Readable {
        /// As given.
        ticket: u64,
        /// At least this must be applied.
        index: u64,
    },
    /// What became of a transfer.
    Transferred {
        /// As given.
        ticket: u64,
        /// Who leads.
        outcome: Outcome,
    },
    /// A command was not carried out.
    Refused {
        /// As given.
        ticket: u64,
        /// Why.
        refusal: Refusal,
    },
    /// These are committed, and follow those before.
    Committed {
        /// Of the first.
        from: u64,
        /// In order.
        entries: Page,
    },
    /// The state as of a snapshot takes the place of the state machine's.
    Restore(Box<Snapshot>),
}

impl Event {
    /// Whether it overtakes the disk: that a lead is over must be known before another begins, also
    /// where a write hangs. That it begins is told the same way, so that the two never change places;
    /// it reveals a ballot that a quorum has promised durably, this node among them, and nothing
    /// else. A parent passes these on by [`Effects::emit_now`](quorate_machine::Effects::emit_now), and all others by
    /// [`Effects::emit`](quorate_machine::Effects::emit).
    #[must_use]
    pub fn at_once(&self) -> bool {
        matches!(self, Event::Leading(_) | Event::Stopped(_))
    }
}
