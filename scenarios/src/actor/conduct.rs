//! What a node may do in one step, by `docs/protocols/node.md` and `checkpoint.md`. Stores that end equal show none of it.
//!
//! - It says nothing but greetings to whom it has not let in, greets with the address that it has now, and tells its host
//!   of each peer that comes or goes, and of each change of the members.
//! - While it has no room it takes no entry, and its peers are told so. One that only keeps a store writes and signs nothing.
//! - After a start a write waits for whoever is there and has not answered, for ten seconds at most; for a disk that is suspect
//!   not at all.
//! - It does not tell an author that it has no later entry of theirs while one waits here.
//! - Reads wait for a mirror after a start and after a long cut, and never else.
//! - What it [proposes to settle](proposals) is what was asked for.

mod proposals;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::entry::Entry;
use quorate_core::machine::{Cx, Input, NodeId, Time};
use quorate_core::membership::State;
use quorate_core::node::{
    Command, Event, LONG_CUT_MS, Message, Node, Notice, OWN_TIP_WAIT_MAX_MS, Record,
};
use quorate_core::{checkpoint, gap, handshake};

use proposals::Proposals;

/// What an outsider knows of a node since its start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conduct {
    /// Whether it only keeps its store for others.
    pub(crate) keeps: bool,
    /// What it has done wrong first.
    pub(crate) wrong: Option<String>,
    /// The peers that it has said to be open, and whether each has said that it is full.
    pub(crate) open: BTreeMap<NodeId, bool>,
    /// Whether it has ever doubted its disk, and then let in whom it had met.
    pub(crate) doubted: bool,
    /// Where it listens, once that has changed.
    moved: Option<Option<String>>,
    is_full: bool,
    /// By then it has answered the writes that wait for its own tip.
    answers_by: Option<Time>,
    /// Until it may write after its start: who has said that it holds no more of its chain.
    vouched: Option<BTreeSet<NodeId>>,
    /// How long its log was, and who belonged then.
    members: (u64, Vec<(NodeId, State, Option<u64>)>),
    /// Since when it has been without a mirror.
    cut_since: Option<Time>,
    proposals: Proposals,
}

/// Why a node makes a step.
#[derive(Debug)]
pub(super) enum Cause {
    Start,
    Tick,
    Asked(Command),
    Entries,
    /// An author asks for its own chain from there on.
    OwnTip(NodeId, u64),
    /// A peer holds no more of this author's chain.
    NotHeld(NodeId, NodeId),
    Full(NodeId, bool),
    Other,
}

/// What it does in one, as far as that is judged.
#[derive(Debug, Default)]
pub(super) struct Step {
    /// Whom it has told more than a greeting.
    talks_to: Vec<NodeId>,
    pub(super) sent: Vec<(NodeId, Message)>,
    pub(super) told: Vec<Event>,
    stored: Vec<Bytes>,
}

impl Cause {
    pub(super) fn of(input: &Input<Node>) -> Cause {
        match input {
            Input::Start => Cause::Start,
            Input::Tick => Cause::Tick,
            Input::Command(Command::Write { .. } | Command::Bodies { .. }) | Input::Link { .. } => {
                Cause::Other
            }
            Input::Command(command) => Cause::Asked(command.clone()),
            Input::Message { from, message } => match message {
                Message::News(_) | Message::Transfer(_) => Cause::Entries,
                Message::Full(full) => Cause::Full(*from, *full),
                Message::Gap(gap::Message::Want { author, from: seq, .. }) if author == from => {
                    Cause::OwnTip(*author, *seq)
                }
                Message::Gap(gap::Message::NotHeld { author, .. }) => {
                    Cause::NotHeld(*from, *author)
                }
                _ => Cause::Other,
            },
        }
    }
}

impl Step {
    pub(super) fn sends(&mut self, to: NodeId, message: &Message) {
        // A cluster speaks to its own members, and leaves it to the host whether they are there.
        if !matches!(message, Message::Handshake(_) | Message::Cluster(_)) {
            self.talks_to.push(to);
        }
        if let Message::Handshake(_)
        | Message::Full(_)
        | Message::Gap(gap::Message::NotHeld { .. })
        | Message::Checkpoint(
            checkpoint::Message::Proposed(_) | checkpoint::Message::Signed { .. },
        ) = message
        {
            self.sent.push((to, message.clone()));
        }
    }

    pub(super) fn tells(&mut self, event: &Event) {
        if let Event::Notice(_) | Event::Pruning { .. } | Event::Joined { .. } = event {
            self.told.push(event.clone());
        }
    }

    pub(super) fn stores(&mut self, record: &Record) {
        self.stored.extend(record.entry());
    }

    fn notices(&self) -> impl Iterator<Item = &Notice> {
        self.told.iter().filter_map(|it| if let Event::Notice(it) = it { Some(it) } else { None })
    }
}

impl Conduct {
    /// `node` has made a step, after which so many writes wait.
    pub(super) fn judge(&mut self, node: &Node, cx: Cx, cause: &Cause, step: &Step, waits: usize) {
        let judged = self
            .judge_links(cx, cause, step)
            .and_then(|()| self.judge_room(cx, cause, step))
            .and_then(|()| self.judge_own_chain(node, cx, cause, step, waits))
            .and_then(|()| self.judge_members(node, cause, step))
            .and_then(|()| self.judge_reads(node, cx, cause, step))
            .and_then(|()| self.proposals.judge(node, cx, cause, step, &self.open));
        self.wrong = self.wrong.take().or(judged.err());
    }

    fn judge_links(&mut self, cx: Cx, cause: &Cause, step: &Step) -> Result<(), String> {
        let mut closed = BTreeSet::new();
        for notice in step.notices() {
            match notice {
                Notice::Opened(peer) if self.open.insert(*peer, false).is_some() => {
                    return Err(format!("says twice that {peer:?} is there"));
                }
                Notice::Closed(peer) if self.open.remove(peer).is_none() => {
                    return Err(format!("says that {peer:?} is gone, who was not there"));
                }
                Notice::Closed(peer) => drop(closed.insert(*peer)),
                _ => {}
            }
        }
        let may = |to: &NodeId| *to == cx.me || self.open.contains_key(to) || closed.contains(to);
        if let Some(to) = step.talks_to.iter().find(|to| !may(to)) {
            return Err(format!("talks to {to:?}, whom it has not let in"));
        }
        if let Cause::Asked(Command::Address(address)) = cause {
            self.moved = Some(address.clone());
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

    fn judge_room(&mut self, cx: Cx, cause: &Cause, step: &Step) -> Result<(), String> {
        let was_full = self.is_full;
        match cause {
            Cause::Asked(Command::Full(room)) => self.is_full = room.is_some(),
            Cause::Full(peer, full) => drop(self.open.entry(*peer).and_modify(|it| *it = *full)),
            Cause::Entries if self.is_full && !step.stored.is_empty() => {
                return Err("has no room, and takes entries".to_owned());
            }
            _ => {}
        }
        if was_full || self.is_full {
            let is_new = |peer: &NodeId| step.notices().any(|it| *it == Notice::Opened(*peer));
            let is_owed = |peer: &&NodeId| was_full != self.is_full || is_new(peer);
            let is_told = |peer: &NodeId| step.sent.contains(&(*peer, Message::Full(self.is_full)));
            if let Some(peer) = self.open.keys().filter(is_owed).find(|peer| !is_told(peer)) {
                return Err(format!("does not tell {peer:?} whether it has room"));
            }
        }
        if self.keeps {
            let mut entries = step.stored.iter().filter_map(|it| Entry::decode(it.clone()).ok());
            let signs = |(_, message): &(NodeId, Message)| match message {
                Message::Checkpoint(checkpoint::Message::Signed { by, .. }) => *by == cx.me,
                _ => false,
            };
            if entries.any(|entry| entry.header().author == cx.me) || step.sent.iter().any(signs) {
                return Err("only keeps its store, and signs something".to_owned());
            }
        }
        Ok(())
    }

    fn judge_own_chain(
        &mut self,
        node: &Node,
        cx: Cx,
        cause: &Cause,
        step: &Step,
        waits: usize,
    ) -> Result<(), String> {
        let doubts = matches!(cause, Cause::Asked(Command::SuspectDisk))
            || step.notices().any(|it| matches!(it, Notice::GivenBack(_)));
        self.doubted |= doubts;
        if doubts && (waits > 0 || node.status().writable) {
            return Err("doubts its disk, and does not refuse to write".to_owned());
        }
        let Some(store) = node.store() else { return Ok(()) };
        match cause {
            Cause::Start if store.membership().get(&cx.me).is_some() => {
                self.answers_by = Some(cx.now.after_ms(OWN_TIP_WAIT_MAX_MS));
                self.vouched = Some(BTreeSet::new());
            }
            Cause::NotHeld(peer, author) if *author == cx.me => {
                self.vouched.iter_mut().for_each(|vouched| _ = vouched.insert(*peer));
            }
            Cause::Tick if waits > 0 && self.answers_by.is_some_and(|by| by <= cx.now) => {
                return Err("lets a write wait for longer than a start takes".to_owned());
            }
            Cause::OwnTip(author, seq) if store.orphans().of(*author, *seq).next().is_some() => {
                let none = Message::Gap(gap::Message::NotHeld { author: *author, from: *seq });
                if step.sent.contains(&(*author, none)) {
                    return Err(format!("vouches for {author:?}, whose later entry waits here"));
                }
            }
            _ => {}
        }
        let Some(vouched) = self.vouched.take_if(|_| node.status().writable) else { return Ok(()) };
        let is_early = matches!(cause, Cause::Tick) && Some(cx.now) < self.answers_by;
        match self.open.keys().find(|peer| is_early && !vouched.contains(*peer)) {
            Some(peer) => Err(format!("writes, and {peer:?} is there and has not answered")),
            None => Ok(()),
        }
    }

    fn judge_members(&mut self, node: &Node, cause: &Cause, step: &Step) -> Result<(), String> {
        let Some(store) = node.store().filter(|_| node.next_record() != self.members.0) else {
            return Ok(());
        };
        let members = || store.membership().iter().map(|(id, it)| (*id, it.state, it.limit));
        self.members.0 = node.next_record();
        if members().eq(self.members.1.iter().copied()) {
            return Ok(());
        }
        self.members.1 = members().collect();
        let begins =
            matches!(cause, Cause::Start | Cause::Asked(Command::Join { .. } | Command::Found));
        if begins || step.notices().any(|it| *it == Notice::Members) {
            return Ok(());
        }
        Err("does not say that the members have changed".to_owned())
    }

    fn judge_reads(
        &mut self,
        node: &Node,
        cx: Cx,
        cause: &Cause,
        step: &Step,
    ) -> Result<(), String> {
        let is_mirror = |peer: &NodeId| {
            let member = node.store().and_then(|store| store.membership().get(peer));
            member.is_some_and(|member| member.state == State::Mirror)
        };
        if let Cause::Start = cause {
            self.cut_since = Some(cx.now);
            return Ok(());
        }
        let mut must_wait = false;
        for notice in step.notices() {
            match notice {
                Notice::Opened(peer) if is_mirror(peer) => {
                    let since = self.cut_since.take();
                    must_wait |= since.is_some_and(|it| it.after_ms(LONG_CUT_MS) <= cx.now);
                }
                Notice::Closed(peer) if is_mirror(peer) && !self.open.keys().any(is_mirror) => {
                    self.cut_since = Some(cx.now);
                }
                _ => {}
            }
        }
        let waits = step.notices().any(|it| *it == Notice::CatchingUp(true));
        if waits == (must_wait && !self.keeps) {
            return Ok(());
        }
        Err(format!("has reads wait: {waits}; a mirror is back after a long cut: {must_wait}"))
    }
}
