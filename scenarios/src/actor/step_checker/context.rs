//! The input of each check: a step, and the node's state before and after it.

use std::sync::Arc;

use quorate_core::checkpoint::Mark;
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Machine as _, NodeId, Time};
use quorate_core::membership::State;
use quorate_core::node::{Command, Message, Node, Notice};

use super::{Cause, Setup, Step, Verdict};

/// A node's state between two steps.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeFacts {
    pub(super) held: Arc<StoreSummary>,
    /// Whether the node is decrypting entries whose key arrived late.
    pub(super) opens: bool,
    pub(super) awaits_snapshot: bool,
    /// If the node is full, the space left for a snapshot, in bytes.
    pub(super) room: Option<u64>,
}

/// A summary of the node's store. It changes only when a record is written or history is pruned.
#[derive(Debug, Default)]
pub(super) struct StoreSummary {
    pub(super) store: Option<Hash>,
    pub(super) entries: u64,
    pub(super) chains: SortedMap<NodeId, Extent>,
    pub(super) members: Vec<(NodeId, State, Option<u64>)>,
    /// The other members and mirrors.
    pub(super) others: Vec<NodeId>,
    /// Whether the node is a member or mirror now (`belongs`), and whether it ever was
    /// (`is_known`).
    pub(super) belongs: bool,
    pub(super) is_known: bool,
    /// The base checkpoint's version vector and hash. The hash is zero if entries of the checkpoint
    /// are lost.
    pub(super) marks: Vec<Mark>,
    pub(super) rests_on: Hash,
}

/// A chain's highest stored sequence number, highest valid sequence number, and truncation point.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extent {
    pub(super) held: u64,
    pub(super) height: u64,
    pub(super) cut: Option<u64>,
}

impl NodeFacts {
    /// Returns the node's state after a step.
    pub(super) fn after(&self, node: &Node, cause: &Cause, step: &Step) -> NodeFacts {
        let has_moved = step.records > 0 || step.prunes() || matches!(cause, Cause::Start);
        let summary =
            if has_moved { Arc::new(StoreSummary::of(node)) } else { Arc::clone(&self.held) };
        let room = if let Cause::Asked(Command::Full(room)) = cause { *room } else { self.room };
        NodeFacts {
            held: summary,
            opens: node.is_opening(),
            awaits_snapshot: node.awaits_snapshot(),
            room,
        }
    }
}

impl StoreSummary {
    fn of(node: &Node) -> StoreSummary {
        let Some(store) = node.store() else { return StoreSummary::default() };
        let (me, members) = (node.id(), store.membership());
        let chains = store.chains().iter().map(|chain| {
            (
                chain.author(),
                Extent { held: chain.held(), height: chain.height(), cut: chain.cut() },
            )
        });
        let others = members.iter().filter(|(id, it)| **id != me && it.may_hold());
        StoreSummary {
            store: Some(store.id()),
            entries: store.held(),
            chains: chains.collect(),
            members: members.iter().map(|(id, it)| (*id, it.state, it.limit)).collect(),
            others: others.map(|(id, _)| *id).collect(),
            belongs: members.may_hold(&me),
            is_known: members.get(&me).is_some(),
            marks: store.rest().marks.clone(),
            rests_on: node.rests_on(),
        }
    }

    pub(super) fn chain(&self, author: &NodeId) -> Extent {
        self.chains.get(author).copied().unwrap_or_default()
    }

    pub(super) fn is_mirror(&self, node: &NodeId) -> bool {
        self.members.iter().any(|(id, state, _)| id == node && *state == State::Mirror)
    }

    /// Returns whether entries of the base checkpoint are lost.
    pub(super) fn has_lost_entries(&self) -> bool {
        self.rests_on == Hash::ZERO && !self.marks.is_empty()
    }
}

/// A step with its context.
pub(super) struct StepContext<'a> {
    pub(super) node: &'a Node,
    pub(super) cx: Cx,
    pub(super) cause: &'a Cause,
    pub(super) step: &'a Step,
    /// Whether the cause is a message from a connected peer.
    pub(super) is_heard: bool,
    /// The peers that are connected after the step.
    pub(super) open: &'a SortedMap<NodeId, bool>,
    pub(super) was: &'a NodeFacts,
    pub(super) now: &'a NodeFacts,
    pub(super) setup: Setup,
}

impl StepContext<'_> {
    /// Returns the message that caused the step, if it came from a connected peer.
    pub(super) fn received(&self) -> Option<(NodeId, &Message)> {
        match self.cause {
            Cause::Told(from, message) if self.is_heard => Some((*from, message)),
            _ => None,
        }
    }

    pub(super) fn is_tick(&self) -> bool {
        matches!(self.cause, Cause::Tick)
    }

    /// Returns whether the store may have changed in this step.
    pub(super) fn store_changed(&self) -> bool {
        !Arc::ptr_eq(&self.was.held, &self.now.held)
    }

    pub(super) fn is_large(&self, facts: &NodeFacts) -> bool {
        facts.held.others.len() > self.setup.few.0
    }

    /// Returns whether the node is warned of a disk rollback in this step, or detects one.
    pub(super) fn suspects_rollback(&self) -> bool {
        matches!(self.cause, Cause::Asked(Command::SuspectDisk))
            || self.step.notices().any(|it| matches!(it, Notice::GivenBack(_)))
    }

    /// Returns whether `peer` was connected throughout the step.
    pub(super) fn stays(&self, peer: &NodeId) -> bool {
        self.open.contains_key(peer) && !self.step.has(&Notice::Opened(*peer))
    }

    pub(super) fn staying(&self) -> impl Iterator<Item = NodeId> {
        self.open.keys().copied().filter(|peer| self.stays(peer))
    }

    /// Returns the peers that connected in this step and are still connected.
    pub(super) fn newly_connected(&self) -> impl Iterator<Item = NodeId> {
        self.step.notices().filter_map(|notice| match notice {
            Notice::Opened(peer) if self.open.contains_key(peer) => Some(*peer),
            _ => None,
        })
    }

    pub(super) fn gone(&self) -> impl Iterator<Item = NodeId> {
        self.step
            .notices()
            .filter_map(|it| if let Notice::Closed(it) = it { Some(*it) } else { None })
    }

    /// Returns the peers that were connected at the start of a step in which none connects.
    pub(super) fn previously_connected(&self) -> impl Iterator<Item = NodeId> {
        self.staying().chain(self.gone())
    }

    pub(super) fn sent_to(&self, peer: NodeId) -> impl Iterator<Item = &Message> {
        self.step.sent.iter().filter(move |(to, _)| *to == peer).map(|(_, message)| message)
    }

    /// Checks that the node's timer fires no later than `at`. The deadline is checked directly
    /// because, while there are peers, other timers would hide a missing one.
    pub(super) fn wakes_by(&self, at: Time, what: &str) -> Verdict {
        if self.node.deadline().is_some_and(|deadline| deadline <= at.max(self.cx.now)) {
            return Ok(());
        }
        Err(format!("a node must set a timer {what}: its deadline is missing or too late"))
    }
}
