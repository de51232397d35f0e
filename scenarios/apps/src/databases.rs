//! Copies of a database whose program knows nothing of them, as a [`System`] for the simulator.
//!
//! Each commit has a number, and a database is the list of its commits. The registry is one value that a node reaches while it
//! reaches a majority; writes to it may be late, and answers may be lost. Whoever holds the database's name is never
//! told that it holds it no more: it has to find out.
//!
//! - A program that starts has every commit that was ever acknowledged, whatever happened before.
//! - What an overtaken primary acknowledges is at the new one, too.
//! - No commit is overwritten that nobody else has, unless it was set aside.
//!
//! In the end one program writes, all copies are in sync, none waits for anything, and each is what its log makes of a new one.
//! Each step of each copy is judged by the [reference](mod@reference).

mod acts;
pub(crate) mod alone;
mod keeper;
mod kinds;
mod log;
mod plans;
mod reference;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::machine::Machine;
use quorate_core::replication::{
    Change, Command, Config, Event, InSync, Position, Record, Registered, Replication, Stand,
};
use quorate_sim::{HostCx, Loss, Ratio, Rng, SimTime, Span, System, View, ms};

pub use acts::Act;
use acts::Operated;
use keeper::{Keeper, Said};
pub(crate) use log::LOGS;
pub use log::{Logs, Move};
pub(crate) use plans::SCENARIOS;

/// For how long a name is held without a word from its holder.
const LEASE_US: u64 = ms(1_000);

/// A database as a node's disk has it, apart from the copy's own log.
#[derive(Clone, Debug, Default)]
struct File {
    commits: Vec<u64>,
    /// So many of them survive a crash.
    synced: usize,
    /// Whether a program wrote to it last.
    is_written: bool,
    /// Under which token a program runs.
    program: Option<u64>,
    /// The change that it waits for, and since when.
    waits: Option<(u64, SimTime)>,
}

/// Copies under test.
#[derive(Clone, Debug)]
pub struct Databases {
    nodes: usize,
    /// What the owner wants.
    pub config: Config,
    /// Programs commit so often, on average.
    pub every_us: u64,
    /// Whether the registry is on other machines, so that each node reaches it.
    pub registry_elsewhere: bool,
    /// Within which time each commit must be acknowledged.
    pub prompt_us: Option<u64>,
    /// Whether a node that was down may find its file damaged.
    pub damages: bool,
    /// Whose copy is lost. There is one at a time, for commits are on two.
    lost: Option<usize>,
    /// What has come of acts other than commits, where there are such.
    operated: Option<Operated>,
    registry: Registered,
    /// Writes that are still on their way there.
    late: Vec<(SimTime, u64, InSync)>,
    /// Who holds the name, and until when.
    lease: Option<(usize, SimTime)>,
    token: u64,
    files: Vec<File>,
    commits: u64,
    acknowledged: BTreeSet<u64>,
    /// What the newest program found when it started.
    newest: (u64, BTreeSet<u64>),
}

impl Databases {
    /// So many nodes with a copy each.
    #[must_use]
    pub fn new(nodes: usize) -> Databases {
        Databases {
            nodes,
            config: Config::default(),
            every_us: ms(50),
            registry_elsewhere: false,
            prompt_us: None,
            damages: false,
            lost: None,
            operated: None,
            registry: Registered::default(),
            late: Vec::new(),
            lease: None,
            token: 0,
            files: vec![File::default(); nodes],
            commits: 0,
            acknowledged: BTreeSet::new(),
            newest: (0, BTreeSet::new()),
        }
    }

    /// Only an act that applies counts as tried.
    fn was_done(act: &Act, cx: &HostCx<'_, Self>) {
        cx.mark(kinds::done(act));
    }

    fn reaches_registry(&self, node: usize, view: &View<'_, Databases>) -> bool {
        let both = |peer: &usize| {
            *peer == node || view.running(*peer) && view.open(node, *peer) && view.open(*peer, node)
        };
        self.registry_elsewhere || 2 * (0..self.nodes).filter(both).count() > self.nodes
    }

    /// Writes what has arrived at the registry by now.
    fn settle_registry(&mut self, cx: &HostCx<'_, Databases>) {
        let now = cx.now();
        let late = std::mem::take(&mut self.late);
        let (due, late) = late.into_iter().partition(|(at, ..)| *at <= now);
        self.late = late;
        for (_, revision, in_sync) in due {
            if revision != self.registry.revision {
                continue;
            }
            let before = self.registry.in_sync.replace(in_sync);
            self.registry.revision += 1;
            let members =
                |in_sync: &Option<InSync>| in_sync.as_ref().map_or(0, |all| all.members.len());
            if members(&before) > members(&self.registry.in_sync) {
                cx.mark("left out");
            }
        }
    }

    fn write(&mut self, revision: u64, in_sync: InSync, cx: &mut HostCx<'_, Databases>) {
        let is_deaf = self.operated.as_ref().is_some_and(|it| cx.now() < it.deaf_until);
        if is_deaf || !self.reaches_registry(cx.node(), &cx.view()) {
            return;
        }
        let late = self.prompt_us.is_none() && cx.rng().chance(Ratio::new(1, 8));
        let takes_us = if late { ms(2_000) } else { ms(20) };
        let at = cx.now().after_us(cx.rng().below(takes_us));
        self.late.push((at, revision, in_sync));
    }

    /// A node would have the name, or keep it; and hears what the registry says.
    fn campaign(&mut self, node: usize, cx: &mut HostCx<'_, Databases>) {
        self.look_after(node, cx);
        if !self.reaches_registry(node, &cx.view()) {
            return;
        }
        let now = cx.now();
        let is_free = self.lease.is_none_or(|(holder, until)| holder == node || until <= now);
        // Who holds nothing hears the news sooner or later.
        if (is_free || cx.rng().chance(Ratio::new(1, 4))) && self.is_news(node) {
            cx.command(Command::Registered(self.registry.clone()));
            // It may have been told of that before, and hear it only now.
            if cx.rng().chance(Ratio::new(1, 4)) {
                let late_us = cx.rng().below(ms(1_500));
                cx.command_after(late_us, Command::Registered(self.registry.clone()));
            }
        }
        // The first program is started at the first node.
        if !is_free || self.token == 0 && node > 0 {
            return;
        }
        let holds = self.lease.is_some_and(|(holder, _)| holder == node);
        self.lease = Some((node, now.after_us(LEASE_US)));
        let promised = cx
            .view()
            .machine(node)
            .map(|keeper| (keeper.copy.is_leading(), keeper.copy.promised()));
        if holds && promised.is_some_and(|(leads, promised)| leads && promised == self.token) {
            return;
        }
        self.token += u64::from(!holds);
        cx.command(Command::Lead(self.token));
    }

    /// A program starts: the one moment that everything is for.
    fn start(&mut self, node: usize, stand: Stand, cx: &mut HostCx<'_, Databases>) {
        let view = cx.view();
        let commits = content(log_of(&view, node));
        let there: BTreeSet<u64> = commits.iter().copied().collect();
        let Some(token) = view.machine(node).and_then(|keeper| keeper.copy.writes_under()) else {
            return;
        };
        let lost = self.acknowledged.difference(&there).next();
        match lost {
            // It has slept since it asked, and will acknowledge nothing.
            _ if token < self.newest.0 => cx.mark("woke too late"),
            Some(lost) => {
                return cx.fail(format!(
                    "commit {lost} was acknowledged, and node {node} takes over without it"
                ));
            }
            None => self.newest = (token, there),
        }
        cx.mark(if stand == Stand::default() { "started" } else { "taken over" });
        let synced = commits.len();
        self.files[node] =
            File { commits, synced, is_written: true, program: Some(token), waits: None };
    }

    /// The program hears that it has committed.
    fn acknowledge(&mut self, node: usize, txid: u64, cx: &mut HostCx<'_, Databases>) {
        let file = &mut self.files[node];
        let Some((_, since)) = file.waits.take_if(|(awaited, _)| *awaited <= txid) else { return };
        file.synced = file.commits.len();
        let (commit, token) =
            (*file.commits.last().expect("it has committed"), file.program.unwrap_or(0));
        if token < self.newest.0 && !self.newest.1.contains(&commit) {
            return cx.fail(format!(
                "node {node} acknowledges {commit}, and another has taken over without it"
            ));
        }
        let view = cx.view();
        // One that has just lost its copy had said that it has the commit.
        let may_have = |copy: &usize| {
            self.lost.or(self.operated.as_ref().and_then(|it| it.damaged)) == Some(*copy)
                || view
                    .machine(*copy)
                    .is_none_or(|keeper| keeper.copy.stand().position.txid >= txid)
        };
        let copies = (0..self.nodes).filter(may_have).count();
        if copies < self.config.copies && !self.config.alone {
            return cx.fail(format!("commit {commit} is acknowledged with {copies} copies"));
        }
        self.acknowledged.insert(commit);
        cx.mark("acknowledged");
        let took_us = cx.now().0 - since.0;
        if self.prompt_us.is_some_and(|most| took_us > most) {
            cx.fail(format!("commit {commit} took {took_us} us"));
        }
    }

    fn replaced(&mut self, node: usize, to: Stand, aside: bool, cx: &mut HostCx<'_, Databases>) {
        self.files[node].is_written = false;
        self.lost.take_if(|lost| *lost == node);
        let view = cx.view();
        let is_it = |record: &Record| matches!(record, Record::Replaced { change, .. } if change.stand == to);
        let log: Vec<&Record> = log_of(&view, node).collect();
        let Some(at) = log.iter().rposition(|record| is_it(record)) else { return };
        let (before, after) =
            (content(log[..at].iter().copied()), content(log[..=at].iter().copied()));
        if let Some(commit) = before.iter().find(|commit| !after.contains(commit)) {
            if !aside {
                return cx.fail(format!(
                    "commit {commit} is overwritten at node {node}, and kept nowhere"
                ));
            }
            cx.mark("set aside");
        }
    }
}

/// Sends the peer's state, if it is to be had.
fn fetch(ticket: u64, from: usize, cx: &mut HostCx<'_, Databases>) {
    let node = cx.node();
    let takes_us = cx.rng().within(Span::new(ms(1), ms(100)));
    let fails = cx.rng().chance(Ratio::new(1, 10));
    let view = cx.view();
    let open = view.open(node, from) && view.open(from, node) && !fails;
    let found = view.machine(from).filter(|_| open).map(|keeper| {
        let history = keeper.copy.history().clone();
        let body = encode(&content(log_of(&view, from)));
        (Change { stand: history.stand(), body }, history)
    });
    cx.mark(if found.is_some() { "pages compared" } else { "nobody to compare with" });
    cx.command_after(takes_us, Command::Fetched { ticket, found });
}

fn log_of<'a>(
    view: &View<'a, Databases>,
    node: usize,
) -> impl Iterator<Item = &'a Record> + use<'a> {
    view.log(node).iter().map(|(_, record)| record)
}

/// The commits that a log of changes comes to.
fn content<'a>(log: impl Iterator<Item = &'a Record>) -> Vec<u64> {
    let mut commits = Vec::new();
    for record in log {
        match record {
            Record::Change(change) => commits.extend(decode(&change.body)),
            Record::Replaced { change, .. } => commits = decode(&change.body).collect(),
            Record::Lost => commits.clear(),
            // The first of the two records that say so; the power may have failed before the second.
            Record::Kept(kept) if kept.history.stand() == Stand::default() => commits.clear(),
            Record::Promised(_) | Record::Kept(_) => {}
        }
    }
    commits
}

fn encode(commits: &[u64]) -> Bytes {
    commits.iter().flat_map(|commit| commit.to_le_bytes()).collect::<Vec<u8>>().into()
}

fn decode(body: &[u8]) -> impl Iterator<Item = u64> {
    body.chunks_exact(8)
        .map(|bytes| u64::from_le_bytes(bytes.try_into().expect("eight bytes")))
        // What follows only makes it long.
        .take_while(|commit| *commit > 0)
}

/// Where a database stands after these commits: the same ones give the same checksum.
fn position(txid: u64, commits: &[u64]) -> Position {
    let mix =
        |sum: u64, commit: &u64| (sum ^ commit).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    Position { txid, checksum: commits.iter().fold(0xcbf2_9ce4_8422_2325, mix) }
}

impl System for Databases {
    type Machine = Keeper;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, _: usize) -> Keeper {
        Keeper::new(self.config)
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Act)> {
        let count = active.0 / self.every_us;
        let mut times: Vec<u64> = (0..count).map(|_| rng.below(active.0)).collect();
        times.sort_unstable();
        let everywhere = |at| (0..self.nodes).map(move |node| (SimTime(at), node, Act::Write));
        times.into_iter().flat_map(everywhere).collect()
    }

    fn op(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        self.act(node, act, cx);
    }

    fn commanded(command: &Command, view: &View<'_, Self>) {
        view.mark(kinds::asked(command));
    }

    fn event(&mut self, node: usize, said: Said, cx: &mut HostCx<'_, Self>) {
        self.settle_registry(cx);
        let event = match said {
            Said::Campaign => return self.campaign(node, cx),
            Said::Resigned => {
                (self.files[node].program, self.files[node].waits) = (None, None);
                return;
            }
            Said::Copy(event) => event,
        };
        cx.mark(kinds::said(&event));
        match event {
            Event::Write { revision, in_sync } => self.write(revision, in_sync, cx),
            Event::Fetch { ticket, from } => {
                let from = cx.view().index(from).expect("a node that is there");
                if !self.is_found_damaged(ticket, from, cx) {
                    fetch(ticket, from, cx);
                }
            }
            Event::Ready(stand) => self.start(node, stand, cx),
            Event::Durable(txid) => self.acknowledge(node, txid, cx),
            Event::CannotLead { .. } => drop(self.lease.take_if(|(holder, _)| *holder == node)),
            Event::Deposed(_) => {
                (self.files[node].program, self.files[node].waits) = (None, None);
            }
            Event::Short { .. } => {}
            Event::Replaced { to, aside, .. } => self.replaced(node, to, aside, cx),
        }
    }

    fn crashed(&mut self, node: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        let file = &mut self.files[node];
        (file.program, file.waits) = (None, None);
        let unsynced = (file.commits.len() - file.synced) as u64;
        file.commits.truncate(file.synced + cx.rng().below(unsynced + 1) as usize);
    }

    /// What a program has left is compared with the copy's log, as its host does.
    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        if let Some(operated) = &mut self.operated {
            operated.told.remove(&node);
        }
        self.look_after(node, cx);
        if self.damages && self.lost.is_none() && cx.view().deaths(node) > 0 {
            cx.mark("damaged");
            (self.lost, self.files[node]) = (Some(node), File::default());
            cx.command(Command::Lost);
            return;
        }
        let view = cx.view();
        let logged = content(log_of(&view, node));
        let Some(last) = view.machine(node).map(|keeper| keeper.copy.stand().position.txid) else {
            return;
        };
        let file = &mut self.files[node];
        let more = file.commits.strip_prefix(&logged[..]).filter(|more| !more.is_empty());
        if let Some(more) = more.filter(|_| file.is_written) {
            cx.mark("found in the file");
            let (position, body) = (position(last + 1, &file.commits), encode(more));
            cx.command(Command::Changed { position, body });
        }
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let writers: Vec<usize> = view
            .machines()
            .filter(|(_, keeper)| keeper.copy.writes_under().is_some())
            .map(|(node, _)| node)
            .collect();
        let [writer] = writers[..] else { return Err(format!("programs write at {writers:?}")) };
        if let Some((txid, _)) = self.files[writer].waits {
            return Err(format!("change {txid} waits"));
        }
        let in_sync = self.registry.in_sync.as_ref().map_or(0, |in_sync| in_sync.members.len());
        if in_sync < self.nodes {
            return Err(format!("{in_sync} copies are in sync"));
        }
        let copies = view.machine(writer).map_or(0, |keeper| keeper.copy.ready_copies());
        if copies < self.config.copies {
            return Err(format!("with {copies} copies no program would begin"));
        }
        let waits = |(node, keeper): (usize, &Keeper)| Some((node, keeper.copy.waits_for()?));
        if let Some((node, what)) = view.machines().find_map(waits) {
            return Err(format!("node {node} waits for {what}"));
        }
        let stand = |node: usize| view.machine(node).map(|keeper| keeper.copy.stand().position);
        match (0..self.nodes).find(|node| stand(*node) != stand(writer)) {
            Some(node) => Err(format!(
                "node {node} is at {:?}, and {writer} at {:?}",
                stand(node),
                stand(writer)
            )),
            None => Ok(()),
        }
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        for node in 0..self.nodes {
            let there: BTreeSet<u64> = content(log_of(view, node)).into_iter().collect();
            if let Some(lost) = self.acknowledged.difference(&there).next() {
                return Err(format!("commit {lost} was acknowledged, and is not at node {node}"));
            }
        }
        for (node, Keeper { copy, .. }) in view.machines() {
            let mut again = Replication::new(self.config);
            log_of(view, node).for_each(|record| again.restore(record.clone()));
            if (again.promised(), again.own_history()) != (copy.promised(), copy.own_history()) {
                return Err(format!("node {node} would be another copy if it started again"));
            }
        }
        Ok(())
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(Keeper { copy, .. }) = view.machine(node) else { return Vec::new() };
        let Stand { token, position } = copy.stand();
        let number = |id| view.index(id).map_or_else(String::new, |node| node.to_string());
        let members = copy.registered().in_sync.iter().flat_map(|in_sync| &in_sync.members);
        let copies = copy.copies().into_iter().map(|(id, txid)| format!("{}:{txid}", number(id)));
        vec![
            (
                "program",
                copy.writes_under()
                    .map_or_else(|| "none".to_owned(), |token| format!("under {token}")),
            ),
            ("last change", format!("{}, under {token}", position.txid)),
            ("refuses below", copy.promised().to_string()),
            ("in sync", members.map(|id| number(*id)).collect::<Vec<_>>().join(" ")),
            ("copies", copies.collect::<Vec<_>>().join(" ")),
        ]
    }
}
