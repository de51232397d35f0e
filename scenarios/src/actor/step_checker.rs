//! Checks the rules of `docs/protocols/node.md` and `checkpoint.md` whose violation a later sync
//! would hide.
//!
//! - No effect that a crash could invalidate is released before fsync.
//! - A mirror signs nothing.
//! - A checkpoint covers no entry within the retention time, and marks no connected peer as absent.
//! - A damaged log gets no index snapshot.
//! - A full node stores nothing that peers send. Otherwise, in a small mesh, it forwards a new entry.
//! - A node with a suspect disk writes only after every member and mirror has answered.

use quorate_core::checkpoint::{self, Certificate};
use quorate_core::entry::Entry;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Effect, Input, NodeId, WallTime};
use quorate_core::node::{Command, Event, Message, Node, Notice, Record};
use quorate_sim::{ensure, require};

/// What has been observed of a node since it started.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepChecker {
    pub(super) is_mirror: bool,
    /// The first violation found.
    pub(crate) violation: Option<String>,
    /// The peers that the node has reported as connected, and whether each has reported being full.
    pub(crate) open: SortedMap<NodeId, bool>,
    /// Whether the node has ever suspected a disk rollback, after which it admits its known
    /// contacts.
    pub(crate) doubted: bool,
    /// Whether it has refused writes ever since its host doubted its disk.
    pub(crate) is_fenced: bool,
    /// The peers that have been connected at some time.
    met: SortedSet<NodeId>,
    is_damaged: bool,
    is_full: bool,
    /// Whether the current step handles entries from a peer.
    receives: bool,
    /// The peer that pushes entries in this step, and the total height of the chains before.
    push: Option<(NodeId, u64)>,
    /// The latest timestamp that the request of this step may prune.
    requested: WallTime,
    retention_ms: Option<u64>,
    /// The latest timestamp that a request or the retention time has allowed to be pruned.
    prunable: WallTime,
    /// Whether the current step can only propose checkpoints, and not relay them.
    is_local: bool,
}

impl StepChecker {
    /// Observes a record that the node restores before it starts.
    pub(super) fn restores(&mut self, record: &Record) {
        self.is_damaged |= record.entry().is_some_and(|entry| entry.is_empty());
    }

    /// Observes an input before the node handles it.
    pub(super) fn on_input(&mut self, cx: Cx, input: &Input<Node>, node: &Node) {
        let ago = |ms: u64| WallTime(cx.wall.0.saturating_sub(ms));
        self.is_local = matches!(input, Input::Tick | Input::Command(Command::Prune { .. }));
        self.receives = matches!(input, Input::Message { message, .. } if message.brings_entries());
        match input {
            Input::Command(Command::SuspectDisk) => (self.doubted, self.is_fenced) = (true, true),
            Input::Command(Command::TrustDisk) => self.is_fenced = false,
            Input::Command(Command::Full(room)) => self.is_full = room.is_some(),
            Input::Message { from, message: Message::News(_) } if !node.is_large() => {
                self.push = Some((*from, total_height(node)));
            }
            Input::Command(Command::KeepHistory(ms)) => self.retention_ms = *ms,
            Input::Command(Command::Prune { older_than_ms, propose, .. }) => {
                self.requested = older_than_ms.map_or(WallTime(u64::MAX), ago);
                if *propose {
                    self.prunable = self.prunable.max(self.requested);
                }
            }
            Input::Message { from, message: Message::Full(full) } => {
                self.open.entry(*from).and_modify(|is_full| *is_full = *full);
            }
            _ => {}
        }
        self.prunable = self.prunable.max(self.retention_ms.map_or(WallTime::ZERO, ago));
    }

    /// Checks the effects of a step.
    pub(super) fn after_step(&mut self, cx: Cx, effects: &[Effect<Node>], node: &Node) {
        if let Err(violation) = self.check(cx, effects, node) {
            self.violation.get_or_insert(violation);
        }
    }

    fn check(&mut self, cx: Cx, effects: &[Effect<Node>], node: &Node) -> Result<(), String> {
        for effect in effects {
            if is_released_early(effect) {
                return Err(format!(
                    "effects that depend on stored state must wait for fsync: {effect:?} did not"
                ));
            }
            match effect {
                Effect::Emit { event: Event::Notice(notice), .. } => self.on_notice(notice),
                Effect::Emit { event: Event::Pruning { result: Ok(plan), .. }, .. } => {
                    let chains = node.store().into_iter().flat_map(|store| store.chains().iter());
                    let entries = chains.flat_map(|chain| chain.held_from(chain.mark() + 1));
                    let young = entries.filter(|(_, it)| it.hlc.wall() > self.requested).count();
                    let promise = "a pruning plan counts the entries that are too young to prune";
                    ensure(plan.entries.0 >= young as u64, promise, young, plan.entries.0)?;
                }
                Effect::Persist(record) if self.is_full && self.receives => {
                    require("a full node stores no entry from a peer", &None, &record.entry())?;
                }
                Effect::Persist(record) if self.is_mirror => {
                    let entry = record.entry().and_then(|it| Entry::decode(it).ok());
                    let own = entry.filter(|it| it.header().author == cx.me).map(|it| it.link());
                    require("a mirror writes no entry", &None, &own)?;
                }
                Effect::Send { message: Message::Checkpoint(message), .. } => match message {
                    checkpoint::Message::Signed { by, .. } if self.is_mirror && *by == cx.me => {
                        return Err("a mirror must sign nothing: it signed a checkpoint".to_owned());
                    }
                    checkpoint::Message::Proposed(it) => self.check_proposal(cx, it, node)?,
                    _ => {}
                },
                _ => {}
            }
        }
        if self.is_damaged && node.image().is_some() {
            return Err("a damaged log must get no index snapshot: the node offers one".to_owned());
        }
        self.check_forwarding(effects, node)?;
        self.check_fence(node)
    }

    fn check_forwarding(&mut self, effects: &[Effect<Node>], node: &Node) -> Result<(), String> {
        let Some((from, before)) = self.push.take() else { return Ok(()) };
        let is_sent = |peer: &NodeId| {
            let is_push = |it: &Effect<Node>| matches!(it, Effect::Send { to, message: Message::News(_), .. } if to == peer);
            effects.iter().any(is_push)
        };
        let is_due = total_height(node) == before + 1 && !node.is_large();
        let mut peers = self.open.iter().filter(|(peer, is_full)| **peer != from && !**is_full);
        let skipped =
            peers.find(|(peer, _)| is_due && self.open.contains_key(&from) && !is_sent(peer));
        require("a new entry is forwarded to the other peers of a small mesh", &None, &skipped)
    }

    fn check_fence(&mut self, node: &Node) -> Result<(), String> {
        if !self.is_fenced || !node.status().writable {
            return Ok(());
        }
        self.is_fenced = false;
        let store = node.store().filter(|_| !node.is_large());
        let members = store.into_iter().flat_map(|store| store.membership().iter());
        let mut others = members.filter(|(id, it)| it.may_hold() && **id != node.id());
        let unheard = others.find(|(id, _)| !self.met.contains(*id)).map(|(id, _)| id);
        require("a suspect disk is confirmed by every member and mirror", &None, &unheard)
    }

    fn on_notice(&mut self, notice: &Notice) {
        match notice {
            Notice::Opened(peer) => {
                self.open.insert(*peer, false);
                self.met.insert(*peer);
            }
            Notice::Closed(peer) => drop(self.open.remove(peer)),
            Notice::GivenBack(_) => self.doubted = true,
            Notice::Damaged(_) => self.is_damaged = true,
            _ => {}
        }
    }

    /// Checks a proposal that the node makes in this step. It also resends earlier ones.
    fn check_proposal(&self, cx: Cx, proposal: &Certificate, node: &Node) -> Result<(), String> {
        let checkpoint = &proposal.checkpoint;
        let is_own = matches!(proposal.signatures[..], [(by, _)] if by == cx.me);
        let is_new = is_own && self.is_local && checkpoint.at == cx.wall;
        let Some(store) = node.store().filter(|_| is_new) else { return Ok(()) };
        let mut marks = checkpoint.marks.iter().filter(|it| it.hlc.wall() > self.prunable);
        let young = marks.find(|it| !store.is_settled(&it.author, it.height));
        require("a checkpoint covers no entry within the retention time", &None, &young)?;
        let connected = checkpoint.absent.iter().find(|it| self.open.contains_key(*it));
        require("a checkpoint marks no connected member as absent", &None, &connected)
    }
}

fn total_height(node: &Node) -> u64 {
    node.store().map_or(0, |store| store.chains().iter().map(|chain| chain.height()).sum())
}

fn is_released_early(effect: &Effect<Node>) -> bool {
    match effect {
        Effect::Send { message, waits: false, .. } => match message {
            Message::Checkpoint(it) => !matches!(it, checkpoint::Message::Want { .. }),
            Message::News(_)
            | Message::Transfer(_)
            | Message::Proof(_)
            | Message::Hunt(_)
            | Message::Word(_)
            | Message::Tree(_) => true,
            _ => false,
        },
        Effect::Emit { event: Event::Cluster(event), waits: false } => !event.at_once(),
        Effect::Emit { event, waits: false } => !matches!(event, Event::Content(_)),
        _ => false,
    }
}
