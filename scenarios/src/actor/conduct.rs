//! What a node may do in one step, and what it must: by `docs/protocols/node.md` and `checkpoint.md`. Stores that end equal show
//! none of it, for whatever is left undone a later sync makes up for.
//!
//! - It says nothing but greetings to whom it has not let in, and takes nothing from them. It greets with the address that it has
//!   now, and tells its host of each peer that comes or goes, of each change of the members, and of each chain that is cut.
//! - While it has no room it takes no entry, and its peers are told so. One that only keeps a store writes and signs nothing.
//! - It leaves no store that holds entries.
//!
//! Each module says the rest of one matter: when it may [write](own_chain) and be [read](catch_up); how it [passes on](news) and
//! [serves](serving) entries, when it [syncs](syncing), and whom it [shows the door](refusals); what it [proposes](proposals) to
//! settle, when it [signs](signing), what it says that it [rests] on, and how it comes by [snapshots]; whom it
//! [stays linked to](neighbours); what it asks of its [log], and what its status [counts](tally).

mod catch_up;
mod log;
mod neighbours;
mod news;
mod own_chain;
mod proposals;
mod refusals;
mod rests;
mod seen;
mod serving;
mod signing;
mod snapshots;
mod step;
mod syncing;
mod tally;

use std::collections::BTreeMap;

use quorate_core::entry::Entry;
use quorate_core::machine::{Cx, NodeId};
use quorate_core::node::{
    Command, Event, JoinError, Message, Node, Notice, Record, SMALL_MESH, SPEAKERS,
};
use quorate_core::{checkpoint, handshake};

use seen::{Facts, Seen};
pub(super) use step::{Cause, Step};

/// What is wrong with a step, if anything is.
type Verdict = Result<(), String>;

/// How a node was set up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    /// Whether it only keeps its store for others.
    pub(crate) keeps: bool,
    /// Whether its host takes the disk for an old copy.
    pub(crate) suspect: bool,
    /// From how many other members on some speak for all, and how many.
    pub(crate) few: (usize, usize),
    /// Whether a record of its log was damaged when it started.
    is_damaged: bool,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup { keeps: false, suspect: false, few: (SMALL_MESH, SPEAKERS), is_damaged: false }
    }
}

/// What an outsider knows of a node since its start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conduct {
    pub(crate) setup: Setup,
    /// What it has done wrong first.
    pub(crate) wrong: Option<String>,
    /// The peers that it has said to be open, and whether each has said that it is full.
    pub(crate) open: BTreeMap<NodeId, bool>,
    /// Whether it has ever doubted its disk, and then let in whom it had met.
    pub(crate) doubted: bool,
    /// What its status has to count.
    pub(crate) tally: tally::Tally,
    /// Where it listens, once that has changed.
    moved: Option<Option<String>>,
    facts: Facts,
    own_chain: own_chain::OwnChain,
    catch_up: catch_up::CatchUp,
    news: news::Spreading,
    refusals: refusals::Refusals,
    proposals: proposals::Proposals,
    syncing: syncing::Syncing,
    serving: serving::Serving,
    rests: rests::Rests,
    signing: signing::Signing,
    snapshots: snapshots::Snapshots,
    neighbours: neighbours::Neighbours,
    log: log::Log,
}

impl Conduct {
    /// The node reads a record before its start.
    pub(super) fn restores(&mut self, record: &Record) {
        if let Record::Store(record) = record
            && record.entry().is_some_and(|entry| entry.is_empty())
        {
            self.setup.is_damaged = true;
            self.log.holes.insert(record.position);
        }
    }

    /// `node` has made a step, after which so many writes wait.
    pub(super) fn judge(&mut self, node: &Node, cx: Cx, cause: &Cause, step: &Step, waits: usize) {
        if self.wrong.is_none() {
            self.wrong = self.verdict(node, cx, cause, step, waits).err();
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
        let seen = &Seen { node, cx, cause, step, is_heard, open, was, now, setup };
        self.doubted |= seen.doubts();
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
            return Err(format!("listens to {from:?}, whom it has not let in"));
        }
        for notice in step.notices() {
            match notice {
                Notice::Opened(peer) if self.open.insert(*peer, false).is_some() => {
                    return Err(format!("says twice that {peer:?} is there"));
                }
                Notice::Closed(peer) if self.open.remove(peer).is_none() => {
                    return Err(format!("says that {peer:?} is gone, who was not there"));
                }
                _ => {}
            }
        }
        let has_gone = |to: &NodeId| step.has(&Notice::Closed(*to));
        let may = |to: &NodeId| *to == cx.me || self.open.contains_key(to) || has_gone(to);
        if let Some(to) = step.talks_to.iter().find(|to| !may(to)) {
            return Err(format!("talks to {to:?}, whom it has not let in"));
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
                return Err(format!("has moved, and greets with {:?}", introduction.address));
            }
        }
        Ok(())
    }
}

fn judge_room(seen: &Seen<'_>) -> Verdict {
    let (was_full, is_full) = (seen.was.room.is_some(), seen.now.room.is_some());
    let brings = seen.told().is_some_and(|(_, message)| message.brings_entries());
    if is_full && brings && !seen.step.stored.is_empty() {
        return Err("has no room, and takes entries".to_owned());
    }
    if was_full || is_full {
        let is_owed = |peer: &&NodeId| was_full != is_full || !seen.stays(peer);
        let is_told = |peer: &NodeId| seen.sent_to(*peer).any(|it| *it == Message::Full(is_full));
        if let Some(peer) = seen.open.keys().filter(is_owed).find(|peer| !is_told(peer)) {
            return Err(format!("does not tell {peer:?} whether it has room"));
        }
    }
    if seen.setup.keeps {
        let (me, step) = (seen.cx.me, seen.step);
        let mut entries = step.stored.iter().filter_map(|it| Entry::decode(it.clone()).ok());
        let signs = |(_, message): &(NodeId, Message)| match message {
            Message::Checkpoint(checkpoint::Message::Signed { by, .. }) => *by == me,
            _ => false,
        };
        if entries.any(|entry| entry.header().author == me) || step.sent.iter().any(signs) {
            return Err("only keeps its store, and signs something".to_owned());
        }
    }
    Ok(())
}

/// Which store it is, who belongs to it, and where chains end.
fn judge_store(seen: &Seen<'_>) -> Verdict {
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
        if !seen.step.told.contains(&Event::Joined { ticket: *ticket, result })
            || now.store != belongs_to
        {
            return Err(format!("is given a ticket, of which was to come {result:?}"));
        }
    } else if was.store.is_some() && was.store != now.store {
        return Err("leaves its store unasked".to_owned());
    }
    if !seen.has_moved() || was.store != now.store {
        return Ok(());
    }
    if was.members != now.members && !seen.step.has(&Notice::Members) {
        return Err("does not say that the members have changed".to_owned());
    }
    for (author, chain) in &now.chains {
        let notice = Notice::Cut { author: *author, cut: chain.cut };
        if was.chains.get(author).is_some_and(|it| it.cut != chain.cut) && !seen.step.has(&notice) {
            return Err(format!("does not say {notice:?}"));
        }
    }
    Ok(())
}
