//! A group of voters and their consensus log, as a [`System`] for the simulator.
//!
//! The system keeps one canonical sequence of committed entries, which every node must match
//! permanently. From it and the clients' operations, it checks these properties after every step:
//!
//! - No two nodes lead at the same time, each by its own clock.
//! - A committed entry never changes, on any node, after any crash.
//! - A read that begins after a write was acknowledged sees that write.
//!
//! At the end there is one leader, and every member has all committed entries and no state beyond
//! its journal: see `final_state.rs`.
//!
//! `step_checker.rs` has the rules that each voter must follow in each step.

pub(crate) mod coverage;
mod final_state;
mod operation;
pub(crate) mod pairs;
mod step_checker;
mod voter;

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_core::log::{
    Ballot, Command, Entry, Event, Log, Members, Outcome, Payload, Position, Record, Timing,
};
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::{HostCx, Loss, Rng, SimTime, System, View, ensure, require, secs};

use crate::crashing::{self, Crashes, RECOVERY_US};

use crate::describe::{names, short};
use crate::idle::IdleCheck;
pub(crate) use final_state::same_log;
pub use operation::Act;
use voter::Voter;

/// Voters under test.
#[derive(Clone, Debug)]
pub struct Voters {
    nodes: usize,
    /// The number of nodes that vote initially.
    pub voting: usize,
    /// The nodes that store no data.
    pub witnesses: Vec<usize>,
    /// Heartbeat and election timeouts.
    pub timing: Timing,
    /// The size of a snapshot, in bytes.
    pub state_bytes: usize,
    /// Number of random operations.
    pub ops: u32,
    /// Whether clock drift stays within the bound, so that two leaders are a failure.
    pub true_clocks: bool,
    /// Whether no process is ever paused or slow, so that two hosts that both believe that their
    /// node leads are a failure.
    pub prompt: bool,
    /// A time at which there must be a leader that commits, despite partitions.
    pub must_lead_at: Option<SimTime>,
    /// Times at which a node other than the given one must lead.
    pub must_lead_elsewhere: Vec<(SimTime, usize)>,
    /// The maximum interval between application heartbeats, in microseconds, if they are required.
    pub alive_within_us: Option<u64>,
    /// The time from which no ballot may change.
    pub steady: Option<SimTime>,
    /// Whether the group must be idle at the end, apart from heartbeats.
    pub rests: bool,
    quiet: IdleCheck,
    /// The highest ballot at the `steady` time.
    ballot: Option<Ballot>,
    canonical: Vec<Entry>,
    /// The time of the first proposal since the last commit.
    proposed_at: Option<SimTime>,
    /// The highest index of an acknowledged write.
    acknowledged: u64,
    /// Uncommitted writes, by index, with their ballot and node.
    waiting: SortedMap<u64, Vec<(Ballot, usize)>>,
    /// The highest acknowledged index when each read began.
    reads: SortedMap<u64, u64>,
    /// Unanswered leadership transfers, as (source, target).
    transfers: SortedMap<u64, (usize, usize)>,
    applied: Vec<u64>,
    /// The number of records that each node's journal has dropped.
    dropped: Vec<u64>,
    /// The ballot in which each host believes that its node leads.
    believes: Vec<Option<Ballot>>,
    tickets: u64,
    /// Nodes that never start.
    absent: BTreeSet<usize>,
}

impl Voters {
    /// Creates a group of `nodes` voters.
    #[must_use]
    pub fn new(nodes: usize) -> Voters {
        Voters {
            nodes,
            voting: nodes,
            witnesses: Vec::new(),
            timing: Timing { heartbeat_us: 20_000, election_us: 300_000 },
            state_bytes: 1_000,
            ops: 100,
            true_clocks: true,
            prompt: true,
            must_lead_at: None,
            must_lead_elsewhere: Vec::new(),
            alive_within_us: None,
            steady: None,
            rests: false,
            quiet: IdleCheck::default(),
            ballot: None,
            canonical: Vec::new(),
            proposed_at: None,
            acknowledged: 0,
            waiting: SortedMap::new(),
            reads: SortedMap::new(),
            transfers: SortedMap::new(),
            applied: vec![0; nodes],
            dropped: vec![0; nodes],
            believes: vec![None; nodes],
            tickets: 0,
            absent: BTreeSet::new(),
        }
    }

    fn members(&self, nodes: &[usize]) -> Members {
        let mut members = Members::of(nodes.iter().map(|node| self.id(*node)));
        let witnesses = self.witnesses.iter().filter(|node| nodes.contains(node));
        members.witnesses = witnesses.map(|node| self.id(*node)).collect();
        members
    }

    /// Returns the nodes that consider themselves leader, each by its own clock.
    pub fn leaders(view: &View<'_, Voters>) -> Vec<(usize, Ballot)> {
        let leads = |(node, log): (usize, &Voter)| Some((node, log.leads(view.monotonic(node))?));
        view.machines().filter_map(leads).collect()
    }

    /// Drops a journal's records before its last durable snapshot.
    fn drop_records(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let durable = cx.view().durable(node);
        let snapshot = |position: &u64| matches!(cx.read(*position), Some(Record::Snapshot(_)));
        if let Some(last) = (self.dropped[node]..durable).rev().find(snapshot) {
            (self.dropped[node]..last).for_each(|position| cx.forget(position));
            self.dropped[node] = last;
        }
    }

    /// Records the conditions that the reply to a command must satisfy.
    fn awaits(&mut self, node: usize, command: &Command, cx: &HostCx<'_, Self>) {
        match *command {
            Command::Read { ticket, by_lease } => {
                // With clocks beyond the bound, a read by lease may be stale.
                let least = if by_lease && !self.true_clocks { 0 } else { self.acknowledged };
                self.reads.insert(ticket, least);
            }
            Command::Transfer { ticket, to } => {
                self.transfers.extend(cx.view().index(to).map(|to| (ticket, (node, to))));
            }
            _ => {}
        }
    }

    fn transferred(&mut self, ticket: u64, outcome: Outcome, cx: &mut HostCx<'_, Self>) {
        let Some((_, to)) = self.transfers.remove(&ticket) else {
            return cx.fail(format!(
                "a leadership transfer must be answered once: request {ticket} was answered twice"
            ));
        };
        if let Outcome::Done(ballot) = outcome
            && ballot.node != self.id(to)
        {
            cx.fail(format!("a successful transfer must elect the named node: expected node {to}, found ballot {ballot:?}"));
        }
    }

    /// Checks a node's committed entries against the canonical sequence.
    fn committed(&mut self, node: usize, from: u64, entries: &[Entry], cx: &mut HostCx<'_, Self>) {
        let witness = self.witnesses.contains(&node);
        for (index, entry) in (from..).zip(entries) {
            let at = index as usize - 1;
            match self.canonical.get(at) {
                None if at == self.canonical.len() && entry.payload != Payload::Blank => {
                    self.canonical.push(entry.clone());
                    self.proposed_at = None;
                }
                None if witness => continue,
                None => return cx.fail(format!("entries must be committed in order: index {index} was reported before a lower one")),
                Some(recorded) => {
                    let same = recorded == entry
                        || (witness
                            && entry.payload == Payload::Blank
                            && recorded.ballot == entry.ballot);
                    if !same {
                        let (was, is) = (brief(recorded, cx), brief(entry, cx));
                        return cx.fail(format!("a committed entry must never change: at index {index} expected {was}, found {is}"));
                    }
                }
            }
            self.applied[node] = self.applied[node].max(index);
            if matches!(entry.payload, Payload::Members(_)) {
                cx.mark("members changed");
            }
            for (ballot, writer) in self.waiting.remove(&index).unwrap_or_default() {
                if ballot == entry.ballot && writer == node {
                    self.acknowledged = self.acknowledged.max(index);
                    cx.mark("write acknowledged");
                } else if ballot == entry.ballot {
                    self.waiting.entry(index).or_default().push((ballot, writer));
                }
            }
        }
    }
}

impl System for Voters {
    type Machine = Voter;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, node: usize) -> Voter {
        let priority = node as u8 * 40;
        let log = Log::new(self.timing, priority);
        let log = match self.alive_within_us {
            Some(within_us) => log.watched(within_us),
            None => log,
        };
        Voter::new(log, self.timing.election_us)
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Act)> {
        let act = |rng: &mut Rng| match rng.below(10) {
            0..5 => Act::Write,
            5 | 6 => Act::Read { by_lease: true },
            7 | 8 => Act::Read { by_lease: false },
            _ => Act::Compact,
        };
        (0..self.ops)
            .flat_map(|_| {
                let at = SimTime(rng.below(active.0));
                let act = act(rng);
                (0..self.nodes).map(move |node| (at, node, act.clone()))
            })
            .collect()
    }

    fn op(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        cx.mark(coverage::done(&act));
        self.tickets += 1;
        if let Some(command) = self.command(act, cx) {
            self.awaits(node, &command, cx);
            cx.command(command);
        }
    }

    fn commanded(command: &Command, view: &View<'_, Self>) {
        view.mark(coverage::asked(command));
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        cx.mark(coverage::said(&event));
        match event {
            Event::Committed { from, entries } => self.committed(node, from, &entries, cx),
            Event::Proposed { first, .. } => {
                self.proposed_at.get_or_insert(cx.now());
                self.waiting.entry(first.index).or_default().push((first.ballot, node));
            }
            Event::Readable { ticket, index } => {
                let least = self.reads.remove(&ticket).unwrap_or(0);

                if index < least {
                    cx.fail(format!("a read must see every acknowledged write: expected index {least} or later, found {index}"));
                }
            }
            Event::Leading(ballot) => self.believes[node] = Some(ballot),
            Event::Stopped(_) => {
                self.believes[node] = None;
                let view = cx.view();
                if view.durable(node) < view.log(node).len() {
                    cx.mark("reported before fsync");
                }
            }
            Event::Following(_) => {}
            Event::Restore(snapshot) => {
                let covered = self.canonical.iter().take(snapshot.at.index as usize);
                let members = covered.rev().find_map(|entry| match &entry.payload {
                    Payload::Members(members) => Some(&**members),
                    _ => None,
                });
                if members.is_some_and(|members| *members != snapshot.members) {
                    let named = names(&snapshot.members, &cx.view());
                    cx.fail(format!("a snapshot must have the membership committed at its index: the one at index {} has {named}", snapshot.at.index));
                }
                if snapshot.at.index > 0 && snapshot.data != self.state(snapshot.at.index) {
                    cx.fail(format!(
                        "a snapshot must contain the state at its index: the one at index {} has different data",
                        snapshot.at.index
                    ));
                }
                if snapshot.at.index > self.applied[node] {
                    cx.mark("snapshot taken");
                }
                self.applied[node] = self.applied[node].max(snapshot.at.index);
            }
            Event::Transferred { ticket, outcome } => self.transferred(ticket, outcome, cx),
            Event::Refused { ticket, .. } => {
                self.transfers.remove(&ticket);
                cx.mark("refused");
            }
        }
    }

    fn crashed(&mut self, node: usize, loss: Loss, cx: &mut HostCx<'_, Self>) {
        if loss.torn.is_some() {
            cx.mark("torn tail cut");
        }
        crashing::mark(loss, cx);
        self.applied[node] = 0;
        self.believes[node] = None;
        self.transfers.retain(|_, (requester, _)| *requester != node);
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let fresh = cx.view().machine(node).is_some_and(|log| log.members().voters.is_empty());
        if fresh {
            let voters: Vec<usize> = (0..self.voting).collect();
            cx.command(Command::Found(self.members(&voters)));
        }
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let verdict = view.machine(node).map_or(Ok(()), Voter::verdict);
        verdict.map_err(|why| format!("node {node}: {why}"))?;
        let leaders = Self::leaders(view);
        if leaders.len() > 1 {
            if self.true_clocks {
                return Err(format!(
                    "at most one node may lead at a time: found leaders {leaders:?}"
                ));
            }
            view.mark("two lead");
        }
        if self.prompt && self.true_clocks && self.believes.iter().flatten().count() > 1 {
            return Err(format!(
                "at most one host may believe that its node leads: found ballots by node {:?}",
                self.believes
            ));
        }
        if self.must_lead_at.is_some_and(|at| at <= view.now()) {
            self.must_lead_at = None;
            ensure(!leaders.is_empty(), "a connected quorum elects a leader", "one", "none")?;
            let stalled = self.proposed_at.filter(|at| at.after_us(secs(1)) < view.now());
            require("a connected quorum commits a proposal within a second", &None, &stalled)?;
        }
        let due = |(at, _): &(SimTime, usize)| *at <= view.now();
        if let Some((_, but)) = self.must_lead_elsewhere.pop_if(|next| due(next))
            && !leaders.iter().any(|(node, _)| *node != but)
        {
            return Err(format!(
                "a node other than node {but} must lead by now: found leaders {leaders:?}"
            ));
        }
        if self.steady.is_some_and(|since| since <= view.now()) && view.healed().is_none() {
            let highest = view.machines().map(|(_, log)| log.promised()).max();
            let ballot = *self.ballot.get_or_insert(highest.unwrap_or(Ballot::ZERO));
            if highest > Some(ballot) {
                return Err(format!(
                    "a stable group must hold no election: the ballot rose from {ballot:?} to {highest:?}"
                ));
            }
        }
        Ok(())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let leaders = Self::leaders(view);
        let [(leader, _)] = leaders[..] else {
            return Err(format!(
                "exactly one node must lead at the end: found leaders {leaders:?}"
            ));
        };
        if let Some((ticket, (node, to))) = self.transfers.first_key_value() {
            return Err(format!(
                "every leadership transfer must be answered: request {ticket} from node {node} to node {to} was not"
            ));
        }
        if let Some((node, _)) = view.machines().find(|(_, voter)| voter.has_pending_read()) {
            return Err(format!(
                "every read must be answered by the end: node {node} has one pending"
            ));
        }
        let Some(log) = view.machine(leader) else {
            return Err("the leader must be running at the end, but it is down".to_owned());
        };
        for id in log.members().all() {
            let Some(node) = view.index(id).filter(|node| !self.absent.contains(node)) else {
                continue;
            };
            let Some(member) = view.machine(node) else {
                return Err(format!(
                    "every member must be running at the end: node {node} is down"
                ));
            };
            if member.commit() != log.last().index || member.last() != log.last() {
                return Err(format!(
                    "every member must commit the leader's whole log: node {node} has commit \
                     index {}, and the leader's log ends at {:?}",
                    member.commit(),
                    log.last()
                ));
            }
            if member.members() != log.members() {
                return Err(format!(
                    "every member must have the leader's membership: node {node} has a different one"
                ));
            }
        }
        if !self.rests {
            return Ok(());
        }
        // Each heartbeat is one message to every other node and one reply.
        let beats = secs(1) / self.timing.heartbeat_us;
        self.quiet.check(view, beats * 2 * self.nodes as u64)
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        (0..self.nodes).try_for_each(|node| self.at_rest(node, view))
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(log) = view.machine(node) else { return Vec::new() };
        let short = |ballot: Ballot| short(ballot, view);
        let Position { ballot, index } = log.last();
        let (written, durable) = (view.log(node).len(), view.durable(node));
        let leads = log.leads(view.monotonic(node)).map_or_else(|| "no".to_owned(), short);
        vec![
            ("leads", leads),
            ("leader", log.leader().map_or_else(|| "none known".to_owned(), short)),
            ("promised", short(log.promised())),
            ("last", format!("{index}, of {}", short(ballot))),
            ("commit", log.commit().to_string()),
            ("log", format!("{durable} of {written} records durable")),
            ("members", names(log.members(), view)),
        ]
    }

    /// Omits a node, unless the initial voters would lose their quorum or that node may be required
    /// to lead.
    fn leave_out(&mut self, node: usize) -> bool {
        let absent = self.absent.iter().chain([&node]).filter(|node| **node < self.voting).count();
        if absent > (self.voting - 1) / 2 || self.must_lead_at.is_some() {
            return false;
        }
        self.absent.insert(node);
        true
    }

    fn mentions(&self, act: &Act) -> Vec<usize> {
        match act {
            Act::Transfer(node) | Act::HandOverTo(node) | Act::Teach(node) => vec![*node],
            Act::Change(nodes) | Act::Leap(nodes) => nodes.clone(),
            _ => Vec::new(),
        }
    }

    fn simpler(&self, act: &Act) -> Vec<Act> {
        match act {
            Act::Change(wanted) if wanted.len() > 1 => (0..wanted.len())
                .map(|at| {
                    let mut fewer = wanted.clone();
                    fewer.remove(at);
                    Act::Change(fewer)
                })
                .collect(),
            Act::Big(count) if *count > 1 => vec![Act::Big(count - 1)],
            Act::Read { by_lease: true } => vec![Act::Read { by_lease: false }],
            _ => Vec::new(),
        }
    }
}

impl Crashes for Voters {
    fn brace(&mut self, active: SimTime) -> Vec<Range<SimTime>> {
        let elsewhere = self.must_lead_elsewhere.iter().map(|(at, _)| *at);
        let mut calm: Vec<_> =
            self.must_lead_at.into_iter().chain(elsewhere).map(crashing::before).collect();
        // While one of two data voters is down, a witness cannot supply the entries that the other
        // has missed.
        if !self.witnesses.is_empty() {
            calm.extend(self.must_lead_at.map(|at| SimTime::ZERO..at));
        }
        if let Some(steady) = &mut self.steady {
            let last = SimTime(active.0 / 2);
            *steady = last.after_us(RECOVERY_US).max(*steady);
            calm.push(last..active);
        }
        calm
    }
}

/// Describes an entry briefly, because its data may be long.
fn brief(entry: &Entry, cx: &HostCx<'_, Voters>) -> String {
    let what = match &entry.payload {
        Payload::Data(data) => {
            let begin = data.iter().take(12).map(|byte| char::from(*byte)).collect::<String>();
            format!("`{}`", begin.trim_end())
        }
        Payload::Members(members) => format!("members {}", names(members, &cx.view())),
        Payload::Noop => "nothing".to_owned(),
        Payload::Blank => "blank".to_owned(),
        Payload::Level(level) => format!("level {level}"),
    };
    format!("{what} of ballot {}", short(entry.ballot, &cx.view()))
}
