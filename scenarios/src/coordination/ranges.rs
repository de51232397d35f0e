//! Clients send [every kind of request](workload) and watch ranges, on a cluster that keeps its
//! snapshots in files. One node joins late. File jobs are delayed, reordered and fail.
//!
//! Properties: the history is linearizable in the order of revisions. That is, every result equals
//! that of a sequential store, and no request is ordered before one that finished before it began.
//! A watch that moves between nodes reports every change once and in order, and its progress never
//! overtakes a change. From level 4 only a change takes a revision, and a read still follows every
//! applied entry. An election has one leader. Only compacted revisions are refused. A node can always load its snapshot,
//! also after a forced recovery, and in the end has no files beyond it and the next one.

use bytes::Bytes;
use quorate_app_scenarios::server::durable_report;
use quorate_core::cluster::files::FileJob;
use quorate_core::cluster::{
    ClientRequest, Cluster, Command, Config, Event, GENERATION, MemberRole, Read, Record, Request,
    Role,
};
use quorate_core::log::{Payload, Timing};
use quorate_core::machine::Machine;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::kv::{self, Keys, Select, Update, Watch, Watches};
use quorate_core::registry::{self, Act, Item, Level, Proposal, Query, Registry, Reply};
use quorate_sim::{
    Fault, HostCx, Loss, Plan, Rng, SimTime, System, View, ms, require, secs, violated,
};
use serde::{Deserialize, Serialize};

use crate::scenario::{Named, scenarios};

pub(crate) mod alone;
mod model;
pub(super) mod process;
mod watchers;
mod workload;

use model::{Model, Part, Verdict};
use process::{Disk, HostCommand, PIECE_BYTES, Process};
use workload::{Client, ELECTION};

pub(crate) static SCENARIOS: [Named; 2] = scenarios! { "cluster", Ranges;
    cluster_ranges "ranges, transactions and watches are linearizable while snapshot files are written and transferred"
        ["keys deleted", "range cut off", "command refused", "keys imported", "past revision read", "read compacted", "watch event", "watch progress", "election won", "increment written", "restarted from files", "disk full", "revision skipped"];
    cluster_files_recovery "a cluster with snapshot files is recovered by force, restarts and gains a member"
        ["recovered", "restarted from files"];
};

const NODES: usize = 4;
const LATE: usize = NODES - 1;

/// An operation of a client or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Founds the cluster, raises its level, or adds a missing node.
    Grow,
    Write,
    /// Reads linearizably, and from the node's copy at some revision.
    Read,
    /// Resumes the watch on this node.
    Watch,
    /// Forces recovery with this node alone.
    Recover,
}

/// The client that watches.
#[derive(Clone, Debug)]
struct Watcher {
    node: usize,
    keys: Keys,
    /// The first revision that it has not seen.
    next: u64,
}

/// A command in the log.
#[derive(Clone, Debug)]
struct Logged {
    ticket: u64,
    /// The revisions before and after it.
    before: u64,
    after: u64,
    verdict: Verdict,
}

/// The cluster under test.
#[derive(Clone, Debug)]
pub(crate) struct Ranges {
    seats: [MemberRole; NODES],
    /// The last node is not added before this time.
    late: SimTime,
    disks: [Disk; NODES],
    /// One file job in this many is slow, and one in that many finds the disk full.
    slow_every: u64,
    full_every: u64,
    /// The registry that each node has published.
    copies: [Option<Registry>; NODES],
    model: Model,
    /// The number of ordinary keys.
    keys: u64,
    /// The feature level to which the cluster is raised.
    level: Level,
    /// The commands by ticket, those not yet in the log, and the others.
    commands: SortedMap<u64, kv::Command>,
    unlogged: Vec<u64>,
    logged: Vec<Logged>,
    /// A forced recovery may lose writes, so the model ends with it.
    is_recovered: bool,
    /// The highest revision that any client has seen, and what that was when each request began.
    seen: u64,
    floors: Vec<u64>,
    /// For each request for the index, the last entry that any node had applied when it began.
    applied_before: SortedMap<u64, u64>,
    watcher: Watcher,
}

fn command(cx: &mut HostCx<'_, Ranges>, command: Command) {
    cx.command(HostCommand::Cluster(command));
}

impl Ranges {
    fn ask(&mut self, request: Request, cx: &mut HostCx<'_, Self>) {
        let ticket = self.floors.len() as u64;
        self.floors.push(self.seen);
        command(cx, Command::Ask(vec![ClientRequest { ticket, timeout_ms: 1_500, request }]));
    }

    fn client(&self) -> Client {
        Client { keys: self.keys, seen: self.seen, last_key: 0 }
    }

    /// Returns the nodes that the operator wants in the cluster.
    fn wanted(&self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(|node| !self.is_recovered || [0, LATE].contains(node))
    }

    fn has_joined(&self, node: usize, cluster: &Cluster) -> bool {
        let (members, id) = (cluster.log().members(), self.id(node));
        members.voters.contains(&id) || self.seats[node] == MemberRole::Learner && members.has(&id)
    }

    fn grow(&mut self, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        let Some(Process { cluster, .. }) = view.machine(cx.node()) else { return };
        let is_due = |node: &usize| *node != LATE || view.now() >= self.late;
        let missing = self.wanted().filter(is_due).find(|node| !self.has_joined(*node, cluster));
        if cluster.id().is_none() {
            command(cx, Command::Init { ticket: 0 });
        } else if cluster.registry().level() < Level::V3 {
            self.ask(Request::Upgrade { level: Level::V3.number() }, cx);
        } else if let Some(node) = missing {
            self.ask(Request::Add { node: self.id(node), seat: self.seats[node] }, cx);
        } else if cluster.registry().level() < self.level {
            self.ask(Request::Upgrade { level: self.level.number() }, cx);
        }
    }

    /// Applies the node's newly committed entries to the model.
    fn learn(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(Process { cluster, .. }) = view.machine(node) else { return Ok(()) };
        let registry = cluster.registry();
        if registry.index() >= GENERATION {
            view.mark("recovered");
            self.is_recovered = true;
            let promise = "a recovered cluster never repeats a revision of the lost one";
            return require(promise, &GENERATION, &registry.revision().min(GENERATION));
        }
        while !self.is_recovered && self.model.index < registry.index() {
            let entry = cluster.log().get(self.model.index + 1);
            let payload = &entry.ok_or("the first node to apply an entry must have it")?.payload;
            self.learn_entry(payload)?;
        }
        if self.model.index == registry.index() {
            if registry.revision() < registry.index() {
                view.mark("revision skipped");
            }
            // A witness gets no commands, even before its log says that it is one.
            let is_witness = self.seats[node] == MemberRole::Witness;
            let actual = if is_witness { self.model.revision } else { registry.revision() };
            require("only a change takes a revision", &self.model.revision, &actual)?;
        }
        Ok(())
    }

    fn learn_entry(&mut self, payload: &Payload) -> Result<(), String> {
        let before = self.model.revision;
        if let Payload::Data(data) = payload
            && let Ok(Proposal { act: Act::Command(registry::Command::Kv(command)), .. }) =
                postcard::from_bytes(data)
        {
            let at = self.unlogged.iter().position(|it| self.commands[it] == *command);
            let at = at.ok_or_else(|| {
                let actual = format!("entry {} repeats it", self.model.index + 1);
                violated("a request takes effect at most once", "one log entry", actual)
            })?;
            let ticket = self.unlogged.remove(at);
            let verdict = self.model.apply(&command);
            self.logged.push(Logged { ticket, before, after: self.model.revision, verdict });
        } else {
            self.model.pass();
            self.model.is_dense |=
                matches!(*payload, Payload::Level(level) if level >= Level::V4.number());
        }
        Ok(())
    }

    /// Checks that a request is ordered at or after all that had finished when it began.
    fn finish(&mut self, ticket: u64, revision: u64) -> Result<(), String> {
        self.seen = self.seen.max(revision);
        let floor = self.floors[ticket as usize];
        require(
            "a request must follow those that finished before it",
            &floor.max(revision),
            &revision,
        )
    }

    fn check_write(
        &mut self,
        ticket: u64,
        result: Result<kv::Reply, kv::Error>,
        cx: &HostCx<'_, Self>,
    ) -> Result<(), String> {
        // The log does not say which of two equal commands an entry is.
        let command = &self.commands[&ticket];
        let mut entries = self.logged.iter().filter(|it| self.commands[&it.ticket] == *command);
        let promise = "a request's result is that of a sequential store";
        let kv::Reply { revision, outcomes, .. } = match result {
            Ok(reply) => reply,
            Err(_) if entries.any(|it| it.verdict.is_err()) => {
                cx.mark("command refused");
                return Ok(());
            }
            Err(why) => return Err(violated(promise, "it succeeds", format!("refused: {why}"))),
        };
        let actual: Vec<Part> = outcomes.into_iter().map(Part::from).collect();
        let entries = entries.filter(|it| it.after == revision);
        let entry = entries.max_by_key(|it| it.verdict.as_ref() == Ok(&actual));
        let before = entry.map_or(0, |it| it.before);
        let verdict = entry.map(|it| it.verdict.as_ref());
        let expected = verdict.unwrap_or(Err(&"it is not in the log")).map_err(|why| {
            violated(promise, format!("it is refused, because {why}"), "it succeeded")
        })?;
        require(promise, expected, &actual)?;
        cx.mark(match actual.last() {
            Some(Part::Deleted(1.., _)) => "keys deleted",
            Some(Part::Read { more: true, .. }) => "range cut off",
            _ if matches!(command, kv::Command::Import { .. }) => "keys imported",
            _ => "command executed",
        });
        self.finish(ticket, before)?;
        self.seen = self.seen.max(revision);
        Ok(())
    }

    fn check_read(&self, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        let copy = self.copies[cx.node()].as_ref().filter(|it| it.level() >= Level::V3);
        let Some(copy) = copy.filter(|_| !self.is_recovered) else { return Ok(()) };
        self.check_election(copy, cx)?;
        let at = copy.revision().saturating_sub(cx.rng().below(60) >> cx.rng().below(3));
        let select = Select { revision: Some(at), ..self.client().any(cx.rng()) };
        let Ok(read) = copy.select(select.clone()) else {
            cx.mark("read compacted");
            return self.check_compacted(at);
        };
        cx.mark("past revision read");
        let actual = Part::from(kv::Outcome::Select(Box::new(read)));
        require("a range is that of a sequential store", &self.model.read_at(&select, at), &actual)
    }

    /// Of the keys that existed a little earlier, only the oldest one that still exists may lead.
    fn check_election(&self, copy: &Registry, cx: &HostCx<'_, Self>) -> Result<(), String> {
        let [earlier, now] = [20, 0].map(|age| {
            self.model.items(&Keys::candidates(ELECTION), copy.revision().saturating_sub(age))
        });
        let oldest = now.iter().min_by_key(|item| item.create_revision);
        earlier.iter().try_for_each(|Item { key, create_revision, .. }| {
            let leads = copy.rank(ELECTION, key, *create_revision) == kv::Rank::First;
            if leads {
                cx.mark("election won");
            }
            let exists =
                now.iter().any(|it| it.key == *key && it.create_revision == *create_revision);
            let is_oldest =
                exists && oldest.is_some_and(|it| it.create_revision == *create_revision);
            let [expected, actual] = [is_oldest, leads].map(|it| it.then_some(key));
            require("only the oldest candidate leads an election", &expected, &actual)
        })
    }

    fn check_compacted(&self, revision: u64) -> Result<(), String> {
        if revision < self.model.compacted {
            return Ok(());
        }
        let expected = format!("revisions from {} can be read", self.model.compacted);
        Err(violated(
            "only a compacted revision is refused",
            expected,
            format!("{revision} cannot"),
        ))
    }

    /// Reads the watch from its node's copy, which may be behind the watcher.
    fn check_watch(&mut self, cx: &HostCx<'_, Self>) -> Result<(), String> {
        let Watcher { node, keys, next } = self.watcher.clone();
        let copy = self.copies[node].as_ref().filter(|it| it.level() >= Level::V3);
        let Some(copy) = copy.filter(|_| !self.is_recovered) else { return Ok(()) };
        let mut watches = Watches::default();
        watches.advance(copy);
        let watch = Watch { from: Some(next), previous: true, ..Watch::new(keys.clone()) };
        if watches.add(0, 0, watch).is_err() {
            self.watcher.next = copy.oldest();
            return self.check_compacted(next);
        }
        watches.request_progress(0);
        let mut expected = self.model.changes(&keys, next);
        while let Some(update) = watches.next(0) {
            match update {
                Update::Events { events, .. } => events.into_iter().try_for_each(|it| {
                    cx.mark("watch event");
                    let found = Some((it.revision, it.key, it.item, it.previous));
                    require("a watch must report each change in order", &expected.next(), &found)
                })?,
                Update::Progress { revision, .. } => {
                    cx.mark("watch progress");
                    let skipped = expected.next().filter(|change| change.0 <= revision);
                    require("progress must not overtake a change", &None, &skipped)?;
                    require("progress must not go back", &next.max(revision + 1), &(revision + 1))?;
                    self.watcher.next = revision + 1;
                }
                other => return Err(format!("a retained watch must not end: found {other:?}")),
            }
        }
        Ok(())
    }

    fn run_job(&mut self, job: Box<FileJob>, cx: &mut HostCx<'_, Self>) {
        let is_slow = cx.rng().one_in(self.slow_every);
        let is_faulty = cx.view().healed().is_none();
        let delay_us = cx.rng().below(if is_slow && is_faulty { ms(800) } else { ms(10) });
        if cx.rng().below(2) == 0 {
            cx.command_after(delay_us, HostCommand::Requeue(job));
            return;
        }
        let disk = &mut self.disks[cx.node()];
        disk.is_full = is_faulty && cx.rng().one_in(self.full_every);
        if disk.is_full {
            cx.mark("disk full");
        }
        let files = disk.file_count();
        cx.command_after(delay_us, HostCommand::Cluster(job.run(disk)));
        if disk.file_count() < files && !self.could_restart(cx) {
            cx.fail("a file must not be deleted while the durable journal lists it");
        }
    }

    /// Returns whether the node would find its snapshot's files after a crash at this moment.
    fn could_restart(&self, cx: &HostCx<'_, Self>) -> bool {
        let Process { mut cluster, mut disk } = self.boot(cx.node());
        let durable = (0..cx.view().durable(cx.node())).filter_map(|at| cx.read(at));
        durable.for_each(|record| cluster.restore(record.clone()));
        disk.has_failed_a_read = false;
        cluster.attach_snapshot_disk(&mut disk, PIECE_BYTES);
        !disk.has_failed_a_read
    }

    fn on_event(&mut self, event: Event, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        let node = cx.node();
        self.learn(node, &cx.view())?;
        match event {
            Event::FileJob(job) => self.run_job(job, cx),
            Event::Applied(state) => {
                self.copies[node] = state.map(|state| state.registry().clone());
                if node == self.watcher.node && cx.rng().below(4) == 0 {
                    self.check_watch(cx)?;
                }
            }
            Event::Encode { ticket, state } => {
                command(cx, Command::Encoded { ticket, data: state.encode() });
            }
            Event::Covered => {
                let begins = |at: &u64| cx.read(*at).is_some_and(Record::begins);
                let last = (0..cx.view().durable(node)).rev().find(begins).unwrap_or(0);
                let covered: Vec<u64> = (0..last).filter(|at| cx.read(*at).is_some()).collect();
                covered.into_iter().for_each(|at| cx.forget(at));
            }
            Event::Halted(_) | Event::Unsupported(_) => {
                return Err(format!("a node must be able to load its snapshot: found {event:?}"));
            }
            _ if self.is_recovered => {}
            Event::Executed { ticket, result } => self.check_write(ticket, *result, cx)?,
            Event::Answer { ticket, result: Ok(Reply::Value { revision, .. }) } => {
                self.finish(ticket, revision)?;
                self.check_read(cx)?;
            }
            Event::Answer { ticket, result: Ok(Reply::Done { revision: index }) } => {
                let floor = self.applied_before.get(&ticket).copied().unwrap_or(0);
                require("a read must follow every applied entry", &floor.max(index), &index)?;
            }
            _ => {}
        }
        Ok(())
    }
}

impl System for Ranges {
    type Machine = Process;
    type Op = Op;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, node: usize) -> Process {
        let timing = Timing { heartbeat_us: 60_000, election_us: 300_000 };
        let config = Config { timing, priority: 0, compact_entries: 12, keep_entries: 3 };
        Process {
            cluster: Cluster::new(config).rising_on_request(),
            disk: self.disks[node].clone(),
        }
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        match op {
            Op::Grow => self.grow(cx),
            Op::Write => {
                let (ticket, command) = (self.floors.len() as u64, self.client().command(cx.rng()));
                self.commands.insert(ticket, command.clone());
                self.unlogged.push(ticket);
                self.ask(Request::Change(registry::Command::Kv(Box::new(command))), cx);
            }
            Op::Read => {
                let query = Query::Get { key: Bytes::new() };
                self.ask(Request::Query { query, read: Read::Linearizable }, cx);
                if self.model.is_dense {
                    self.applied_before.insert(self.floors.len() as u64, self.model.index);
                    self.ask(Request::Query { query: Query::Index, read: Read::Linearizable }, cx);
                }
            }
            Op::Watch => {
                self.watcher.node = node;
                self.check_watch(cx).unwrap_or_else(|why| cx.fail(why));
            }
            Op::Recover => {
                let without = (1..LATE).map(|other| self.id(other)).collect();
                command(cx, Command::Recover { ticket: 0, without });
            }
        }
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        self.on_event(event, cx).unwrap_or_else(|why| cx.fail(why));
    }

    fn crashed(&mut self, node: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        self.disks[node].crash(cx.rng());
        self.copies[node] = None;
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let Some(Process { cluster, .. }) = cx.view().machine(node) else { return };
        if cluster.snapshot_files().0 > 0 {
            cx.mark("restarted from files");
        }
        // The machine deletes unlisted files only from its own copy of the disk.
        cluster.clone().attach_snapshot_disk(&mut self.disks[node], PIECE_BYTES);
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        view.machine(node).map_or(Vec::new(), |process| super::state::lines(&process.cluster))
    }

    fn durable_report(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let process = view.machine(node).filter(|_| self.wanted().any(|wanted| wanted == node));
        process.map_or(Vec::new(), |process| durable_report(&process.cluster))
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        if view.machine(node).is_some_and(|it| it.cluster.snapshot_files().0 > 1) {
            view.mark("increment written");
        }
        self.learn(node, view)
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let cluster = |node| view.machine(node).map(|it| &it.cluster).ok_or("a node is down");
        let first = cluster(0)?;
        for node in self.wanted() {
            let (own, stored) = (cluster(node)?, self.disks[node].file_count());
            let is_same = match own.role() {
                Role::Witness => own.registry().index() == first.registry().index(),
                _ => own.registry() == first.registry(),
            };
            if !is_same || !self.has_joined(node, first) {
                return Err(format!("every node must join and catch up: node {node} has not"));
            }
            if stored > own.snapshot_files().0 + 1 {
                return Err(format!("unused files must be deleted: node {node} has {stored}"));
            }
            let entries = own.registry().index() - own.log().base().index;
            // With small limits this log counts as large, so its compaction waits for the member's turn
            // on the log clock, which stops while the cluster is idle.
            let is_short = entries <= 100 || view.has_small_limits();
            quorate_sim::ensure(is_short, "a long log is compacted", "at most 100", entries)?;
        }
        let expected = self.model.items(&Keys::prefix(""), u64::MAX);
        let found = first.registry().items().collect();
        require("the keys must be the sequential store's", &expected, &found)
            .or_else(|why| if self.is_recovered { Ok(()) } else { Err(why) })
    }
}

fn with_workload(seed: u64, mut plan: Plan<Op>, late: SimTime) -> (Ranges, Plan<Op>) {
    let mut rng = Rng::stream(seed, "ranges", 0);
    plan.poll_us = ms(50);
    for when in (100..14_000).step_by(200).chain((14_000..40_000).step_by(2_000)) {
        plan = plan.op(SimTime::ms(when), 0, Op::Grow);
    }
    for _ in 0..500 {
        let op = match rng.below(50) {
            0..4 => Op::Watch,
            4..18 => Op::Read,
            _ => Op::Write,
        };
        let (when, node) = (SimTime(rng.below(plan.active.0)), rng.below(NODES as u64) as usize);
        plan = plan.op(when, node, op);
    }
    let third = if seed.is_multiple_of(2) { MemberRole::Voter } else { MemberRole::Witness };
    let last = [MemberRole::Voter, MemberRole::Learner, MemberRole::Witness]
        [rng.below(2 + u64::from(third == MemberRole::Voter)) as usize];
    let keys = 4 << rng.below(5);
    let watched = Client { keys, seen: 0, last_key: 0 }.any(&mut rng);
    let ranges = Ranges {
        seats: [MemberRole::Voter, MemberRole::Voter, third, last],
        late,
        disks: Default::default(),
        slow_every: rng.any(&[4, 20]),
        full_every: rng.any(&[6, 25]),
        copies: Default::default(),
        model: Model::default(),
        keys,
        level: [Level::V3, Level::V3, Level::V4, Level::V5][(seed % 4) as usize],
        commands: SortedMap::new(),
        unlogged: Vec::new(),
        logged: Vec::new(),
        is_recovered: false,
        seen: 0,
        floors: vec![0],
        applied_before: SortedMap::new(),
        watcher: Watcher { node: 0, keys: watched, next: 1 },
    };
    (ranges, plan)
}

fn cluster_ranges(seed: u64) -> (Ranges, Plan<Op>) {
    with_workload(seed, Plan::new(SimTime::secs(12)), SimTime::secs(6))
}

fn cluster_files_recovery(seed: u64) -> (Ranges, Plan<Op>) {
    let mut rng = Rng::stream(seed, "recovery", 0);
    let mut plan = Plan::calm(SimTime::secs(14))
        .fault(SimTime::secs(4), Fault::split(&[0, LATE], &[1, 2]).lasting(secs(10)))
        .op(SimTime::secs(9), 0, Op::Recover);
    for node in [0, 0, LATE] {
        let when = SimTime(secs(9) + rng.below(if node == 0 { secs(3) } else { ms(800) }));
        plan = plan.fault(when, Fault::crash(node).lasting(ms(10 + rng.below(300))));
    }
    let (mut ranges, plan) = with_workload(seed, plan, SimTime::ms(9_050));
    ranges.seats[LATE] = MemberRole::Voter;
    (ranges, plan)
}
