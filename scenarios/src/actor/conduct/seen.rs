//! What a judge has before it: a step, and how things stood before and after.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::checkpoint::Mark;
use quorate_core::hash::Hash;
use quorate_core::machine::{Cx, Machine as _, NodeId, Time};
use quorate_core::membership::State;
use quorate_core::node::{Command, Message, Node, Notice};

use super::{Cause, Setup, Step, Verdict};

/// How things stand between two steps.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) held: Arc<Held>,
    /// Whether it reads entries whose key came late.
    pub(super) opens: bool,
    pub(super) awaits_snapshot: bool,
    /// Where it has no room for entries: how much for a snapshot, in bytes.
    pub(super) room: Option<u64>,
}

/// What its store holds. That changes only with a record or a pruning.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) store: Option<Hash>,
    pub(super) entries: u64,
    pub(super) chains: BTreeMap<NodeId, Extent>,
    pub(super) members: Vec<(NodeId, State, Option<u64>)>,
    /// The other members, and the mirrors.
    pub(super) others: Vec<NodeId>,
    /// Whether the node is a member or a mirror; whether it is or was.
    pub(super) belongs: bool,
    pub(super) is_known: bool,
    /// What it rests on, and how it names that: by zero, if something of it is lost.
    pub(super) marks: Vec<Mark>,
    pub(super) rests_on: Hash,
}

/// How far a chain is held, how far it counts, and where it is cut.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extent {
    pub(super) held: u64,
    pub(super) height: u64,
    pub(super) cut: Option<u64>,
}

impl Facts {
    /// How they stand after a step.
    pub(super) fn after(&self, node: &Node, cause: &Cause, step: &Step) -> Facts {
        let has_moved = step.records > 0 || step.prunes() || matches!(cause, Cause::Start);
        let held = if has_moved { Arc::new(Held::of(node)) } else { Arc::clone(&self.held) };
        let room = if let Cause::Asked(Command::Full(room)) = cause { *room } else { self.room };
        Facts { held, opens: node.is_opening(), awaits_snapshot: node.awaits_snapshot(), room }
    }
}

impl Held {
    fn of(node: &Node) -> Held {
        let Some(store) = node.store() else { return Held::default() };
        let (me, members) = (node.id(), store.membership());
        let chains = store.chains().iter().map(|chain| {
            (
                chain.author(),
                Extent { held: chain.held(), height: chain.height(), cut: chain.cut() },
            )
        });
        let others = members.iter().filter(|(id, it)| **id != me && it.may_hold());
        Held {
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

    /// Whether something is lost of what it rests on.
    pub(super) fn lacks(&self) -> bool {
        self.rests_on == Hash::ZERO && !self.marks.is_empty()
    }
}

/// A step, with all that is known around it.
pub(super) struct Seen<'a> {
    pub(super) node: &'a Node,
    pub(super) cx: Cx,
    pub(super) cause: &'a Cause,
    pub(super) step: &'a Step,
    /// Whether the cause is the word of a peer that was open.
    pub(super) is_heard: bool,
    /// Who is open after it.
    pub(super) open: &'a BTreeMap<NodeId, bool>,
    pub(super) was: &'a Facts,
    pub(super) now: &'a Facts,
    pub(super) setup: Setup,
}

impl Seen<'_> {
    /// What an open peer has said.
    pub(super) fn told(&self) -> Option<(NodeId, &Message)> {
        match self.cause {
            Cause::Told(from, message) if self.is_heard => Some((*from, message)),
            _ => None,
        }
    }

    pub(super) fn is_tick(&self) -> bool {
        matches!(self.cause, Cause::Tick)
    }

    /// Whether the store may hold something else than before.
    pub(super) fn has_moved(&self) -> bool {
        !Arc::ptr_eq(&self.was.held, &self.now.held)
    }

    pub(super) fn is_large(&self, facts: &Facts) -> bool {
        facts.held.others.len() > self.setup.few.0
    }

    /// Whether it is told that its disk may be an old copy, or finds that.
    pub(super) fn doubts(&self) -> bool {
        matches!(self.cause, Cause::Asked(Command::SuspectDisk))
            || self.step.notices().any(|it| matches!(it, Notice::GivenBack(_)))
    }

    /// Whether `peer` was open all through the step.
    pub(super) fn stays(&self, peer: &NodeId) -> bool {
        self.open.contains_key(peer) && !self.step.has(&Notice::Opened(*peer))
    }

    pub(super) fn staying(&self) -> impl Iterator<Item = NodeId> {
        self.open.keys().copied().filter(|peer| self.stays(peer))
    }

    /// Those that have come, and are still there.
    pub(super) fn come(&self) -> impl Iterator<Item = NodeId> {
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

    /// Who was open when a step began in which nobody comes.
    pub(super) fn there(&self) -> impl Iterator<Item = NodeId> {
        self.staying().chain(self.gone())
    }

    pub(super) fn sent_to(&self, peer: NodeId) -> impl Iterator<Item = &Message> {
        self.step.sent.iter().filter(move |(to, _)| *to == peer).map(|(_, message)| message)
    }

    /// It has its host wake it no later than `at`: other timers hide one that is not set, as long as there are peers.
    pub(super) fn wakes_by(&self, at: Time, what: &str) -> Verdict {
        if self.node.deadline().is_some_and(|deadline| deadline <= at.max(self.cx.now)) {
            return Ok(());
        }
        Err(format!("is not woken in time {what}"))
    }
}
