//! Checks each step of a node against `docs/protocols/node.md` and `checkpoint.md`. Convergence
//! alone cannot reveal these violations, because a later sync repairs any omission.
//!
//! - A node exchanges only handshakes with peers that it has not admitted. Its handshakes carry its
//!   current address. It notifies its host of each peer that connects or disconnects, each
//!   membership change and each truncated chain.
//! - A full node accepts no entries and reports that to its peers. A mirror writes and signs
//!   nothing.
//! - A node never leaves a store that has entries.
//!
//! The submodules check when a node may [write](own_chain) and be [read](catch_up); how it
//! [gossips](news) and [serves](serving) entries, when it [syncs](syncing), and which peers it
//! [disconnects](refusals); which checkpoints it [proposes](proposals) and [signs](signing), how it
//! announces its [base checkpoint](rests), and how it fetches [snapshots]; which [neighbours] it
//! stays connected to; how it uses its [log]; and its status [counters](tally).

mod base_checkpoint;
mod catch_up;
mod context;
mod counters;
mod gossip;
mod log;
mod neighbours;
mod own_chain;
mod proposals;
mod refusals;
mod serving;
mod signing;
mod snapshots;
mod step;
mod syncing;

use quorate_core::entry::Entry;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, NodeId};
use quorate_core::node::{
    Command, Event, JoinError, Message, Node, Notice, Record, SMALL_MESH, SPEAKERS,
};
use quorate_core::{checkpoint, handshake};

use context::{NodeFacts, StepContext};
pub(super) use step::{Cause, Step};

/// The result of checking a step. An error describes the violation.
type Verdict = Result<(), String>;

/// A node's configuration, as far as the checks need it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    /// Whether the node is a mirror.
    pub(crate) is_mirror: bool,
    /// Whether the host suspects that the disk was rolled back.
    pub(crate) suspect: bool,
    /// The number of other members at which a mesh counts as large, and the size of the sample that
    /// then replaces "all members".
    pub(crate) few: (usize, usize),
    /// Whether the record log had a damaged record at startup.
    is_damaged: bool,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup { is_mirror: false, suspect: false, few: (SMALL_MESH, SPEAKERS), is_damaged: false }
    }
}

/// The step checker's state: everything observed about a node since it started.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepChecker {
    pub(crate) setup: Setup,
    /// The first violation found.
    pub(crate) violation: Option<String>,
    /// The peers that the node has reported as connected, and whether each has reported being full.
    pub(crate) open: SortedMap<NodeId, bool>,
    /// Whether the node has ever suspected a disk rollback, after which it admits its known
    /// contacts.
    pub(crate) doubted: bool,
    /// Expected values of the node's status counters.
    pub(crate) tally: counters::ExpectedCounters,
    /// The node's listening address, if it has changed since startup.
    moved: Option<Option<String>>,
    facts: NodeFacts,
    own_chain: own_chain::OwnChain,
    catch_up: catch_up::CatchUp,
    news: gossip::GossipChecker,
    refusals: refusals::Refusals,
    proposals: proposals::Proposals,
    syncing: syncing::Syncing,
    serving: serving::Serving,
    rests: base_checkpoint::BaseCheckpointChecker,
    signing: signing::Signing,
    snapshots: snapshots::Snapshots,
    neighbours: neighbours::Neighbours,
    log: log::Log,
}

impl StepChecker {
    /// Observes a record that the node restores before it starts.
    pub(super) fn restores(&mut self, record: &Record) {
        if let Record::Store(record) = record
            && record.entry().is_some_and(|entry| entry.is_empty())
        {
            self.setup.is_damaged = true;
            self.log.holes.insert(record.position);
        }
    }

    /// Checks a step of `node`. `waits` is the number of writes still unanswered after the step.
    pub(super) fn judge(&mut self, node: &Node, cx: Cx, cause: &Cause, step: &Step, waits: usize) {
        if self.violation.is_none() {
            self.violation = self.verdict(node, cx, cause, step, waits).err();
        }
    }

    fn verdict(
        &mut self,
        node: &Node,
        cx: Cx,
        cause: &Cause,
        step: &Step,
        waits: usize,
    ) -> Verdict {
        let is_heard = cause.peer().is_some_and(|peer| self.open.contains_key(&peer));
        self.judge_links(cx, cause, step)?;
        let now = self.facts.after(node, cause, step);
        let was = std::mem::replace(&mut self.facts, now);
        let (now, open, setup) = (&self.facts, &self.open, self.setup);
        let was = if let Cause::Start = cause { now } else { &was };
        let seen = &StepContext { node, cx, cause, step, is_heard, open, was, now, setup };
        self.doubted |= seen.suspects_rollback();
        self.tally.count(seen)?;
        judge_room(seen)?;
        judge_store(seen)?;
        self.own_chain.judge(seen, waits)?;
        let Some(store) = node.store() else { return Ok(()) };
        self.catch_up.judge(seen)?;
        self.news.judge(seen, store)?;
        self.syncing.judge(seen)?;
        self.serving.judge(seen, store)?;
        self.refusals.judge(seen, store)?;
        self.proposals.judge(seen, store, self.own_chain.is_whole())?;
        self.rests.judge(seen, store)?;
        self.signing.judge(seen, store)?;
        self.snapshots.judge(seen, store)?;
        self.neighbours.judge(seen, store)?;
        self.log.judge(seen, store, self.own_chain.is_whole())
    }

    fn judge_links(&mut self, cx: Cx, cause: &Cause, step: &Step) -> Verdict {
        if let Cause::Told(from, message) = cause
            && !matches!(message, Message::Handshake(_))
            && !self.open.contains_key(from)
            && step.records > 0
        {
            return Err(format!(
                "a node must ignore peers that it has not admitted: it stored records sent by {from:?}"
            ));
        }
        for notice in step.notices() {
            match notice {
                Notice::Opened(peer) if self.open.insert(*peer, false).is_some() => {
                    return Err(format!(
                        "a node must report each connection once: it reported {peer:?} as connected twice"
                    ));
                }
                Notice::Closed(peer) if self.open.remove(peer).is_none() => {
                    return Err(format!(
                        "a node must report only connected peers as disconnected: {peer:?} was not connected"
                    ));
                }
                _ => {}
            }
        }
        let has_gone = |to: &NodeId| step.has(&Notice::Closed(*to));
        let may = |to: &NodeId| *to == cx.me || self.open.contains_key(to) || has_gone(to);
        if let Some(to) = step.talks_to.iter().find(|to| !may(to)) {
            return Err(format!(
                "a node must send only handshakes to peers that it has not admitted: it sent another message to {to:?}"
            ));
        }
        match cause {
            Cause::Asked(Command::Address(address)) => self.moved = Some(address.clone()),
            Cause::Told(peer, Message::Full(full)) => {
                self.open.entry(*peer).and_modify(|it| *it = *full);
            }
            _ => {}
        }
        for (_, message) in &step.sent {
            if let Message::Handshake(
                handshake::Message::Hello { introduction, .. }
                | handshake::Message::Welcome { introduction, .. },
            ) = message
                && self.moved.as_ref().is_some_and(|now| *now != introduction.address)
            {
                return Err(format!(
                    "a handshake must carry the node's current address: it carries the outdated address {:?}",
                    introduction.address
                ));
            }
        }
        Ok(())
    }
}

fn judge_room(seen: &StepContext<'_>) -> Verdict {
    let (was_full, is_full) = (seen.was.room.is_some(), seen.now.room.is_some());
    let brings = seen.received().is_some_and(|(_, message)| message.brings_entries());
    if is_full && brings && !seen.step.stored.is_empty() {
        return Err("a full node must not accept entries: it stored entries from a peer".to_owned());
    }
    if was_full || is_full {
        let is_owed = |peer: &&NodeId| was_full != is_full || !seen.stays(peer);
        let is_told = |peer: &NodeId| seen.sent_to(*peer).any(|it| *it == Message::Full(is_full));
        if let Some(peer) = seen.open.keys().filter(is_owed).find(|peer| !is_told(peer)) {
            return Err(format!(
                "a node must report to its peers whether it is full: it sent no `Full` message to {peer:?}"
            ));
        }
    }
    if seen.setup.is_mirror {
        let (me, step) = (seen.cx.me, seen.step);
        let mut entries = step.stored.iter().filter_map(|it| Entry::decode(it.clone()).ok());
        let signs = |(_, message): &(NodeId, Message)| match message {
            Message::Checkpoint(checkpoint::Message::Signed { by, .. }) => *by == me,
            _ => false,
        };
        if entries.any(|entry| entry.header().author == me) || step.sent.iter().any(signs) {
            return Err(
                "a mirror must not sign anything: it signed an entry or a checkpoint".to_owned()
            );
        }
    }
    Ok(())
}

/// Checks joins, and the notices about membership changes and truncated chains.
fn judge_store(seen: &StepContext<'_>) -> Verdict {
    let (was, now) = (&*seen.was.held, &*seen.now.held);
    if let Cause::Asked(Command::Join { ticket, founding, .. }) = seen.cause {
        let result = match was.store {
            Some(id) if id == founding.store() && was.is_known => Err(JoinError::AlreadyJoined),
            Some(id) if id != founding.store() && was.entries > 0 => {
                Err(JoinError::HasEntries { entries: was.entries })
            }
            _ => Ok(founding.store()),
        };
        let belongs_to = result.ok().or(was.store);
        if !seen.step.events.contains(&Event::Joined { ticket: *ticket, result })
            || now.store != belongs_to
        {
            return Err(format!(
                "a join must succeed unless the node already has this store or entries of \
                 another: expected {result:?}, but the node answered or acted differently"
            ));
        }
    } else if was.store.is_some() && was.store != now.store {
        return Err(
            "a node must change its store only on a join command: it left its store without one"
                .to_owned(),
        );
    }
    if !seen.store_changed() || was.store != now.store {
        return Ok(());
    }
    if was.members != now.members && !seen.step.has(&Notice::Members) {
        return Err("a node must notify its host of membership changes: the members changed without a notice".to_owned());
    }
    for (author, chain) in &now.chains {
        let notice = Notice::Cut { author: *author, cut: chain.cut };
        if was.chains.get(author).is_some_and(|it| it.cut != chain.cut) && !seen.step.has(&notice) {
            return Err(format!(
                "a node must notify its host when a chain is truncated: expected {notice:?}, found no such notice"
            ));
        }
    }
    Ok(())
}
