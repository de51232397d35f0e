//! Database replication that is transparent to the program, as a [`System`] for the simulator.
//!
//! Each commit has a number, and a database is the list of its commits. The registry is a single
//! value, which a node can reach while it can reach a majority; writes may be delayed and responses
//! lost. The holder of the database's lock is never notified that it has lost the lock, and must
//! detect that itself.
//!
//! - A starting program has every commit that was ever acknowledged.
//! - Every member of the in-sync set has every acknowledged commit, so that it can take over alone.
//! - Every commit that a superseded primary acknowledges is also on the new primary.
//! - A commit that no other replica has is never overwritten without being quarantined.
//!
//! At the end, one program writes, all replicas are in sync and idle, and replaying each replica's
//! log reproduces its state.

mod coverage;
mod operations;
mod plans;
mod replica_node;
mod wal;

use bytes::Bytes;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Machine, NodeId};
use quorate_core::replication::{
    Change, ChangeId, Command, Config, Event, InSync, Position, Record, Registered, Replication,
};
use quorate_sim::{HostCx, Loss, Ratio, Rng, SimTime, Span, System, View, ms};

pub use operations::Act;
use operations::OperationState;
pub(crate) use plans::SCENARIOS;
use replica_node::{ReplicaNode, ReplicaNodeEvent};
pub(crate) use wal::LOGS;
pub use wal::{Logs, Move};

/// TTL of the database's lock.
const LEASE_US: u64 = ms(1_000);

/// The database file on a node's disk, as distinct from the replica's log.
#[derive(Clone, Debug, Default)]
struct File {
    commits: Vec<u64>,
    /// Number of commits that are fsynced and survive a crash.
    synced: usize,
    /// Whether the file was last written by a program, not by replication.
    is_written: bool,
    /// Fencing token of the running program, if any.
    program: Option<u64>,
    /// The txid whose acknowledgement the program awaits, and when the wait began.
    waits: Option<(u64, SimTime)>,
}

/// The database replicas under test.
#[derive(Clone, Debug)]
pub struct Databases {
    nodes: usize,
    /// The replication settings.
    pub config: Config,
    /// Mean interval between commits, in microseconds.
    pub every_us: u64,
    /// Whether the registry runs on other machines, so that every node always reaches it.
    pub registry_elsewhere: bool,
    /// Deadline for acknowledging each commit, in microseconds.
    pub prompt_us: Option<u64>,
    /// Whether a node may find its database file corrupted after a restart.
    pub damages: bool,
    /// The node whose replica is lost. At most one is lost at a time, because a commit may be on
    /// only two.
    lost: Option<usize>,
    /// State of operations other than commits, in scenarios that have them.
    operated: Option<OperationState>,
    registry: Registered,
    /// Writes that are in flight to the registry.
    late: Vec<(SimTime, u64, InSync)>,
    /// The lock's holder and expiry time.
    lease: Option<(usize, SimTime)>,
    token: u64,
    files: Vec<File>,
    commits: u64,
    acknowledged: SortedSet<u64>,
    /// The newest program's token, and the commits that it found at startup.
    newest: (u64, SortedSet<u64>),
}

impl Databases {
    /// Creates a system of `nodes` nodes, each with one replica.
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
            acknowledged: SortedSet::new(),
            newest: (0, SortedSet::new()),
        }
    }

    /// Records the coverage mark of an operation that took effect.
    fn was_done(act: &Act, cx: &HostCx<'_, Self>) {
        cx.mark(coverage::done(act));
    }

    fn reaches_registry(&self, node: usize, view: &View<'_, Databases>) -> bool {
        let both = |peer: &usize| {
            *peer == node || view.running(*peer) && view.open(node, *peer) && view.open(*peer, node)
        };
        self.registry_elsewhere || 2 * (0..self.nodes).filter(both).count() > self.nodes
    }

    /// Applies the writes that have reached the registry by now.
    fn apply_due_writes(&mut self, cx: &mut HostCx<'_, Databases>) {
        let now = cx.now();
        let late = std::mem::take(&mut self.late);
        let (due, late) = late.into_iter().partition(|(at, ..)| *at <= now);
        self.late = late;
        for (_, revision, in_sync) in due {
            if revision != self.registry.revision {
                continue;
            }
            if let (Some(commit), Some(old)) = (self.acknowledged.last(), &self.registry.in_sync) {
                self.check_in_sync(*commit, &mut in_sync.members.difference(&old.members), cx);
            }
            let before = self.registry.in_sync.replace(in_sync);
            self.registry.revision += 1;
            let members =
                |in_sync: &Option<InSync>| in_sync.as_ref().map_or(0, |all| all.members.len());
            if members(&before) > members(&self.registry.in_sync) {
                cx.mark("replica removed from the in-sync set");
            }
        }
    }

    /// Checks that `members` have an acknowledged commit. Scenarios that damage or overwrite files
    /// are exempt, because the in-sync set learns of that only later.
    fn check_in_sync(
        &self,
        commit: u64,
        members: &mut dyn Iterator<Item = &NodeId>,
        cx: &mut HostCx<'_, Databases>,
    ) {
        if self.damages || self.operated.is_some() {
            return;
        }
        let view = cx.view();
        let mut nodes = members.filter_map(|member| view.index(*member));
        if let Some(node) = nodes.find(|node| !has_commit(&view, *node, commit)) {
            cx.fail(format!("an in-sync replica must have every acknowledged commit: node {node} is missing commit {commit}"));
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

    /// Lets `node` acquire or renew the lock, and delivers the registry's value to it.
    fn campaign(&mut self, node: usize, cx: &mut HostCx<'_, Databases>) {
        self.check_file(node, cx);
        if !self.reaches_registry(node, &cx.view()) {
            return;
        }
        let now = cx.now();
        let is_free = self.lease.is_none_or(|(holder, until)| holder == node || until <= now);
        // A node that does not hold the lock receives the value eventually.
        if (is_free || cx.rng().chance(Ratio::new(1, 4))) && self.should_deliver(node) {
            cx.command(Command::Registered(self.registry.clone()));
            // Also deliver a delayed duplicate, which may be stale when it arrives.
            if cx.rng().chance(Ratio::new(1, 4)) {
                let late_us = cx.rng().below(ms(1_500));
                cx.command_after(late_us, Command::Registered(self.registry.clone()));
            }
        }
        // The first program starts on the first node.
        if !is_free || self.token == 0 && node > 0 {
            return;
        }
        let holds = self.lease.is_some_and(|(holder, _)| holder == node);
        self.lease = Some((node, now.after_us(LEASE_US)));
        let promised = cx
            .view()
            .machine(node)
            .map(|replica| (replica.copy.is_leading(), replica.copy.promised()));
        if holds && promised.is_some_and(|(leads, promised)| leads && promised == self.token) {
            return;
        }
        self.token += u64::from(!holds);
        cx.command(Command::Lead(self.token));
    }

    /// Starts the program on `node`, and checks the main property: it has every acknowledged
    /// commit.
    fn start(&mut self, node: usize, change_id: ChangeId, cx: &mut HostCx<'_, Databases>) {
        let view = cx.view();
        let commits = content(log_of(&view, node));
        let present: SortedSet<u64> = commits.iter().copied().collect();
        let Some(token) = view.machine(node).and_then(|replica| replica.copy.writes_under()) else {
            return;
        };
        let lost = self.acknowledged.difference(&present).next();
        match lost {
            // The node was paused and has been superseded, so it will acknowledge nothing.
            _ if token < self.newest.0 => cx.mark("stale primary resumed"),
            Some(lost) => {
                return cx.fail(format!(
                    "a new primary must have every acknowledged commit: node {node} takes over without commit {lost}"
                ));
            }
            None => self.newest = (token, present),
        }
        cx.mark(if change_id == ChangeId::default() { "started" } else { "failed over" });
        let synced = commits.len();
        self.files[node] =
            File { commits, synced, is_written: true, program: Some(token), waits: None };
    }

    /// Acknowledges the pending commit to the program, and checks that it is sufficiently
    /// replicated.
    fn acknowledge(&mut self, node: usize, txid: u64, cx: &mut HostCx<'_, Databases>) {
        let file = &mut self.files[node];
        let Some((_, since)) = file.waits.take_if(|(awaited, _)| *awaited <= txid) else { return };
        file.synced = file.commits.len();
        let (commit, token) = (
            *file.commits.last().expect("an acknowledged change must have a commit"),
            file.program.unwrap_or(0),
        );
        if token < self.newest.0 && !self.newest.1.contains(&commit) {
            return cx.fail(format!(
                "a superseded primary may acknowledge only commits that the new primary has: node \
                 {node} acknowledged commit {commit}, which is missing there"
            ));
        }
        let view = cx.view();
        // A replica that has just been lost may have acknowledged the commit before.
        let may_have = |copy: &usize| {
            self.lost.or(self.operated.as_ref().and_then(|it| it.damaged)) == Some(*copy)
                || view
                    .machine(*copy)
                    .is_none_or(|replica| replica.copy.stand().position.txid >= txid)
        };
        let copies = (0..self.nodes).filter(may_have).count();
        if copies < self.config.copies && !self.config.alone {
            return cx.fail(format!(
                "a commit must reach the configured number of replicas before it is acknowledged: \
                 commit {commit} is on only {copies}"
            ));
        }
        if let Some(set) = self.registry.in_sync.as_ref().filter(|set| set.token == token) {
            self.check_in_sync(
                commit,
                &mut set.members.iter().filter(|it| **it != set.primary),
                cx,
            );
        }
        self.acknowledged.insert(commit);
        cx.mark("acknowledged");
        let took_us = cx.now().0 - since.0;
        if self.prompt_us.is_some_and(|most| took_us > most) {
            cx.fail(format!("a commit must be acknowledged within the scenario's deadline: commit {commit} took {took_us} µs"));
        }
    }

    fn replaced(
        &mut self,
        node: usize,
        to: ChangeId,
        quarantined: bool,
        cx: &mut HostCx<'_, Databases>,
    ) {
        self.files[node].is_written = false;
        self.lost.take_if(|lost| *lost == node);
        let view = cx.view();
        let is_it = |record: &Record| matches!(record, Record::Replaced { change, .. } if change.stand == to);
        let log: Vec<&Record> = log_of(&view, node).collect();
        let Some(at) = log.iter().rposition(|record| is_it(record)) else { return };
        let (before, after) =
            (content(log[..at].iter().copied()), content(log[..=at].iter().copied()));
        if let Some(commit) = before.iter().find(|commit| !after.contains(commit)) {
            if !quarantined {
                return cx.fail(format!(
                    "a diverged database must be quarantined before it is replaced: node {node} \
                     overwrote commit {commit}"
                ));
            }
            cx.mark("database quarantined");
        }
    }
}

/// Delivers the state of the peer `from` to this node, or a failure if it is unavailable.
fn fetch(ticket: u64, from: usize, cx: &mut HostCx<'_, Databases>) {
    let node = cx.node();
    let takes_us = cx.rng().within(Span::new(ms(1), ms(100)));
    let fails = cx.rng().chance(Ratio::new(1, 10));
    let view = cx.view();
    let open = view.open(node, from) && view.open(from, node) && !fails;
    let found = view.machine(from).filter(|_| open).map(|replica| {
        let history = replica.copy.history().clone();
        let body = encode(&content(log_of(&view, from)));
        (Change { stand: history.stand(), body }, history)
    });
    cx.mark(if found.is_some() { "pages compared" } else { "no peer to compare pages with" });
    cx.command_after(takes_us, Command::Fetched { ticket, found });
}

fn log_of<'a>(
    view: &View<'a, Databases>,
    node: usize,
) -> impl Iterator<Item = &'a Record> + use<'a> {
    view.log(node).iter().map(|(_, record)| record)
}

/// Returns the commits that result from replaying a replica's log.
fn content<'a>(log: impl Iterator<Item = &'a Record>) -> Vec<u64> {
    let mut commits = Vec::new();
    for record in log {
        match record {
            Record::Change(change) => commits.extend(decode(&change.body)),
            Record::Replaced { change, .. } => commits = decode(&change.body).collect(),
            Record::Lost => commits.clear(),
            // The first of the two records that mark a reset. A power failure may have lost the
            // second.
            Record::Kept(stored) if stored.history.stand() == ChangeId::default() => {
                commits.clear();
            }
            Record::Promised(_) | Record::Kept(_) => {}
        }
    }
    commits
}

/// Returns whether a replica's log has `commit`. Recent commits are found quickly.
fn has_commit(view: &View<'_, Databases>, node: usize, commit: u64) -> bool {
    let log = view.log(node);
    for record in (0..log.len()).rev().filter_map(|position| log.get(position)) {
        match record {
            Record::Change(change) if decode(&change.body).any(|it| it == commit) => return true,
            Record::Replaced { change, .. } => return decode(&change.body).any(|it| it == commit),
            _ => {}
        }
    }
    false
}

fn encode(commits: &[u64]) -> Bytes {
    commits.iter().flat_map(|commit| commit.to_le_bytes()).collect::<Vec<u8>>().into()
}

fn decode(body: &[u8]) -> impl Iterator<Item = u64> {
    body.as_chunks::<8>()
        .0
        .iter()
        .map(|bytes| u64::from_le_bytes(*bytes))
        // The remaining bytes are padding.
        .take_while(|commit| *commit > 0)
}

/// Returns the position after `commits`. Equal lists of commits have equal checksums.
fn position(txid: u64, commits: &[u64]) -> Position {
    let mix =
        |sum: u64, commit: &u64| (sum ^ commit).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    Position { txid, checksum: commits.iter().fold(0xcbf2_9ce4_8422_2325, mix) }
}

impl System for Databases {
    type Machine = ReplicaNode;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, _: usize) -> ReplicaNode {
        ReplicaNode::new(self.config)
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
        view.mark(coverage::asked(command));
    }

    fn event(&mut self, node: usize, output: ReplicaNodeEvent, cx: &mut HostCx<'_, Self>) {
        self.apply_due_writes(cx);
        let event = match output {
            ReplicaNodeEvent::Campaign => return self.campaign(node, cx),
            ReplicaNodeEvent::Resigned => {
                (self.files[node].program, self.files[node].waits) = (None, None);
                return;
            }
            ReplicaNodeEvent::Copy(event) => event,
        };
        cx.mark(coverage::said(&event));
        match event {
            Event::Write { revision, in_sync } => self.write(revision, in_sync, cx),
            Event::Fetch { ticket, from } => {
                let from = cx.view().index(from).expect("a fetch must name an existing node");
                if !self.is_found_damaged(ticket, from, cx) {
                    fetch(ticket, from, cx);
                }
            }
            Event::Ready(change_id) => self.start(node, change_id, cx),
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

    /// Compares the database file with the replica's log after a restart, as the production host
    /// does.
    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        if let Some(operated) = &mut self.operated {
            operated.delivered.remove(&node);
        }
        self.check_file(node, cx);
        if self.damages && self.lost.is_none() && cx.view().deaths(node) > 0 {
            cx.mark("damaged");
            (self.lost, self.files[node]) = (Some(node), File::default());
            cx.command(Command::Lost);
            return;
        }
        let view = cx.view();
        let logged = content(log_of(&view, node));
        let Some(last) = view.machine(node).map(|replica| replica.copy.stand().position.txid)
        else {
            return;
        };
        let file = &mut self.files[node];
        let more = file.commits.strip_prefix(&logged[..]).filter(|more| !more.is_empty());
        if let Some(more) = more.filter(|_| file.is_written) {
            cx.mark("unlogged commits recovered from the file");
            let (position, body) = (position(last + 1, &file.commits), encode(more));
            cx.command(Command::Changed { position, body });
        }
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let writers: Vec<usize> = view
            .machines()
            .filter(|(_, replica)| replica.copy.writes_under().is_some())
            .map(|(node, _)| node)
            .collect();
        let [writer] = writers[..] else {
            return Err(format!(
                "exactly one node must end up as the primary: found nodes {writers:?}"
            ));
        };
        if let Some((txid, _)) = self.files[writer].waits {
            return Err(format!(
                "every commit must eventually be acknowledged: txid {txid} is still waiting"
            ));
        }
        let in_sync = self.registry.in_sync.as_ref().map_or(0, |in_sync| in_sync.members.len());
        if in_sync < self.nodes {
            return Err(format!(
                "all replicas must end up in the in-sync set: found only {in_sync}"
            ));
        }
        let copies = view.machine(writer).map_or(0, |replica| replica.copy.ready_copies());
        if copies < self.config.copies {
            return Err(format!(
                "enough replicas must end up ready for a program to start: found only {copies}"
            ));
        }
        let waits =
            |(node, replica): (usize, &ReplicaNode)| Some((node, replica.copy.waits_for()?));
        if let Some((node, what)) = view.machines().find_map(waits) {
            return Err(format!(
                "every replica must end up idle: node {node} still waits for {what}"
            ));
        }
        let position_of =
            |node: usize| view.machine(node).map(|replica| replica.copy.stand().position);
        match (0..self.nodes).find(|node| position_of(*node) != position_of(writer)) {
            Some(node) => Err(format!(
                "all replicas must converge: node {node} is at {:?}, but the primary, node {writer}, is at {:?}",
                position_of(node),
                position_of(writer)
            )),
            None => Ok(()),
        }
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        for node in 0..self.nodes {
            let present: SortedSet<u64> = content(log_of(view, node)).into_iter().collect();
            if let Some(lost) = self.acknowledged.difference(&present).next() {
                return Err(format!(
                    "every replica must end up with every acknowledged commit: node {node} is missing commit {lost}"
                ));
            }
        }
        for (node, ReplicaNode { copy, .. }) in view.machines() {
            let mut again = Replication::new(self.config);
            log_of(view, node).for_each(|record| again.restore(record.clone()));
            if (again.promised(), again.own_history()) != (copy.promised(), copy.own_history()) {
                return Err(format!(
                    "replaying a replica's log must reproduce its promised token and history: node {node} differs"
                ));
            }
        }
        Ok(())
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(ReplicaNode { copy, .. }) = view.machine(node) else { return Vec::new() };
        let ChangeId { token, position } = copy.stand();
        let number = |id| view.index(id).map_or_else(String::new, |node| node.to_string());
        let members = copy.registered().in_sync.iter().flat_map(|in_sync| &in_sync.members);
        let copies = copy.copies().into_iter().map(|(id, txid)| format!("{}:{txid}", number(id)));
        vec![
            (
                "program",
                copy.writes_under()
                    .map_or_else(|| "none".to_owned(), |token| format!("token {token}")),
            ),
            ("last change", format!("{}, token {token}", position.txid)),
            ("rejects tokens below", copy.promised().to_string()),
            ("in sync", members.map(|id| number(*id)).collect::<Vec<_>>().join(" ")),
            ("copies", copies.collect::<Vec<_>>().join(" ")),
        ]
    }
}
