//! A cluster as the runtime hosts it, with seals, snapshot files and adaptive timing, under damage
//! at rest, hung disks, long distances and thin links. A learner joins after the faults have ended.
//!
//! Properties: a committed entry never changes, and every leader has it. No two nodes lead at once.
//! A node never goes back on a promise. Over a connection that loses nothing, no entry is sent again
//! and again. In the end every node has every acknowledged write and takes part, without an
//! operator, and one leader stays in office.

use bytes::Bytes;
use quorate_core::cluster::files::verify_blocks;
use quorate_core::cluster::{
    ClientRequest, Cluster, Command, Config, Event, MemberRole, Record, Request, Role,
};
use quorate_core::log::{Ballot, Repair, TimingBounds};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{self, Level, Query, Reply};
use quorate_sim::{
    Damage, Fault, HostCx, Loses, Loss, Plan, Rng, SimTime, Span, Swarm, System, View, When,
    mismatch, ms, secs,
};
use serde::{Deserialize, Serialize};

use crate::scenario::{Named, scenarios};

mod process;
mod storage;

use process::{HostCommand, HostEvent, PIECE_BYTES, Process};
use storage::{Failures, Storage};

pub(crate) static SCENARIOS: [Named; 4] = scenarios! { "cluster", Hazards;
    cluster_damage "one member's journal and snapshot files are damaged again and again, and disks hang"
        ["repairing", "torn tail", "journal rewritten", "snapshot rewritten", "returned unattended"];
    cluster_distances "round trips take up to 600 ms, links have a bandwidth, and disks hang"
        ["timeout raised"];
    cluster_mixed_damage "power losses tear the journals of members whose peers run an earlier version" ["torn tail"];
    cluster_timeouts "members have different timing bounds, or fixed timing like earlier versions"
        ["timeout raised"];
};

const NODES: usize = 4;
const LEARNER: usize = NODES - 1;
const KEYS: u64 = 40;
/// How long the last leader must stay in office.
const STABLE_US: u64 = secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Writes a value of this many bytes.
    Write(u16),
    Damage(Damage),
    /// Verifies the node's files.
    Scrub,
}

/// The cluster under test.
#[derive(Clone, Debug)]
pub(crate) struct Hazards {
    seats: [MemberRole; NODES],
    /// Each node's timing bounds, or `None` for an earlier version.
    bounds: [Option<TimingBounds>; NODES],
    is_lossless: bool,
    failures: Failures,
    storage: [Storage; NODES],
    /// Whether every voter has committed the full membership, so that the data has several copies.
    is_redundant: bool,
    /// The ballot of each committed entry that was seen, and how far each node was compared.
    committed: SortedMap<u64, Ballot>,
    compared: [u64; NODES],
    tickets: u64,
    /// The revision of the last acknowledged write to each key.
    acknowledged: SortedMap<u64, u64>,
    /// The latest leader, and when it was first seen.
    office: (Ballot, SimTime),
}

fn command(cx: &mut HostCx<'_, Hazards>, command: Command) {
    cx.command(HostCommand::Cluster(command));
}

fn key(ticket: u64) -> Bytes {
    (ticket % KEYS).to_string().into()
}

impl Hazards {
    fn new() -> Hazards {
        Hazards {
            seats: [MemberRole::Voter, MemberRole::Voter, MemberRole::Voter, MemberRole::Learner],
            bounds: [Some(TimingBounds::default()); NODES],
            is_lossless: false,
            failures: Failures::PowerLosses,
            storage: Default::default(),
            is_redundant: false,
            committed: SortedMap::new(),
            compared: [0; NODES],
            tickets: 0,
            acknowledged: SortedMap::new(),
            office: (Ballot::ZERO, SimTime::ZERO),
        }
    }

    fn ask(&mut self, request: impl FnOnce(u64) -> Request, cx: &mut HostCx<'_, Self>) {
        self.tickets += 1;
        let (ticket, request) = (self.tickets, request(self.tickets));
        command(cx, Command::Ask(vec![ClientRequest { ticket, timeout_ms: 3_000, request }]));
    }

    fn is_seated(&self, node: usize, cluster: &Cluster) -> bool {
        let (members, id) = (cluster.log().settled_members(), self.id(node));
        members.voters.contains(&id) || node == LEARNER && members.has(&id)
    }

    /// Founds the cluster, raises its level, or adds a missing node. Repeats until all are members.
    fn grow(&mut self, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        let Some(Process { cluster, .. }) = view.machine(cx.node()) else { return };
        let Some(missing) = (0..NODES).find(|node| !self.is_seated(*node, cluster)) else { return };
        // Each request restarts the leader's check of the voters, which takes a round trip.
        let is_joining = cluster.registry().aspirants().contains(&self.id(missing));
        let is_waiting = is_joining || self.is_redundant && view.healed().is_none();
        let add = Request::Add { node: self.id(missing), seat: self.seats[missing] };
        if cluster.id().is_none() && !self.is_redundant {
            command(cx, Command::Init { ticket: 0 });
        } else if cluster.levels().cluster < Level::V3.number() {
            self.ask(|_| Request::Upgrade { level: Level::V3.number() }, cx);
        } else if !is_waiting && (missing != LEARNER || view.healed().is_some()) {
            self.ask(|_| add, cx);
        }
        cx.command_after(ms(300), HostCommand::Wake);
    }

    fn scrub(&mut self, cx: &mut HostCx<'_, Self>) {
        let node = cx.node();
        let Some(Process { cluster, .. }) = cx.view().machine(node) else { return };
        for (name, bytes) in cluster.snapshot_file_lengths() {
            if verify_blocks(&mut self.storage[node].files, name, 0..bytes, bytes).is_none() {
                cx.mark("snapshot rewritten");
                command(cx, Command::RewriteSnapshot(name));
            }
        }
        if self.storage[node].journal_damage.is_some() {
            cx.mark("journal rewritten");
            command(cx, Command::RewriteJournal);
        }
    }

    fn on_event(&mut self, event: Event, cx: &mut HostCx<'_, Self>) {
        let node = cx.node();
        match event {
            Event::FileJob(job) => {
                let delay_us = cx.rng().below(ms(20));
                let done = job.run(&mut self.storage[node].files);
                cx.command_after(delay_us, HostCommand::Cluster(done));
            }
            Event::Encode { ticket, state } => {
                command(cx, Command::Encoded { ticket, data: state.encode() });
            }
            Event::Covered => {
                let begins = |at: &u64| cx.read(*at).is_some_and(Record::begins);
                let last = (0..cx.view().durable(node)).rev().find(begins).unwrap_or(0);
                let covered: Vec<u64> = (0..last).filter(|at| cx.read(*at).is_some()).collect();
                covered.into_iter().for_each(|at| cx.forget(at));
                self.storage[node].journal_damage = None;
            }
            Event::Halted(_) | Event::Unsupported(_) => {
                cx.fail(format!("a member with intact peers must not halt: found {event:?}"));
            }
            Event::TakesPart => {
                cx.mark("returned unattended");
                self.storage[node].is_suspect = false;
            }
            Event::Answer { ticket, result: Ok(Reply::Written { revision, .. }) } => {
                let known = self.acknowledged.entry(ticket % KEYS).or_default();
                *known = revision.max(*known);
            }
            _ => {}
        }
    }

    /// Compares the node's newly committed entries with those of the others.
    fn check_committed(&mut self, node: usize, cluster: &Cluster) -> Result<(), String> {
        let log = cluster.log();
        for index in self.compared[node].max(log.base().index) + 1..=log.commit() {
            let Some(entry) = log.get(index) else { continue };
            let known = *self.committed.entry(index).or_insert(entry.ballot);
            if known != entry.ballot {
                let rule = format!("the committed entry {index} must never change");
                return Err(mismatch(&rule, &known, &entry.ballot));
            }
        }
        self.compared[node] = log.commit();
        Ok(())
    }

    fn check_leader(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let leads = |node: usize| view.machine(node)?.cluster.leads(view.monotonic(node));
        let (Some(ballot), Some(Process { cluster, .. })) = (leads(node), view.machine(node))
        else {
            return Ok(());
        };
        if let Some(other) = (0..NODES).find(|other| *other != node && leads(*other).is_some()) {
            return Err(format!("leases must not overlap: nodes {node} and {other} both lead"));
        }
        let committed = self.committed.last_key_value().map_or(0, |(index, _)| *index);
        if cluster.log().last().index < committed {
            return Err(format!("a leader must have every committed entry: it lacks {committed}"));
        }
        if self.office.0 != ballot {
            self.office = (ballot, view.now());
        }
        Ok(())
    }

    fn check_caught_up(&self, node: usize, own: &Cluster, leader: &Cluster) -> Result<(), String> {
        let is_same = match own.role() {
            Role::Witness => own.registry().revision() == leader.registry().revision(),
            _ => own.registry() == leader.registry(),
        };
        let takes_part = own.repair().is_none() && own.stands_aside().is_none();
        if is_same && takes_part && self.is_seated(node, leader) {
            return Ok(());
        }
        let expected =
            format!("node {node} takes part at revision {}", leader.registry().revision());
        let (revision, repair, aside) =
            (own.registry().revision(), own.repair(), own.stands_aside());
        let actual = format!("revision {revision}, repair: {repair:?}, suspension: {aside:?}");
        Err(quorate_sim::violated("every node catches up and takes part", expected, actual))
    }
}

impl System for Hazards {
    type Machine = Process;
    type Op = Op;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, node: usize) -> Process {
        let config = Config { compact_entries: 30, keep_entries: 5, ..Config::default() };
        let mut cluster = Cluster::new(config).rising_on_request();
        if self.storage[node].is_suspect {
            cluster.stand_aside();
        }
        let extended =
            (0..NODES).filter(|peer| self.bounds[node].and(self.bounds[*peer]).is_some());
        Process {
            cluster,
            files: self.storage[node].files.clone(),
            seal: self.storage[node].seal(),
            bounds: self.bounds[node],
            extended: extended.map(|peer| self.id(peer)).collect(),
            sent: self.is_lossless.then(SortedMap::new),
        }
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Op)> {
        let max_bytes = if self.is_lossless { 8_000 } else { 30 };
        let write = |_| {
            let (at, node) = (SimTime(rng.below(active.0)), rng.below(LEARNER as u64) as usize);
            (at, node, Op::Write(rng.below(max_bytes) as u16))
        };
        (0..300).map(write).collect()
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        match op {
            Op::Write(bytes) => {
                let value = Bytes::from(vec![7; bytes.into()]);
                let (lease, previous, fence) = (None, None, None);
                let put = |ticket| registry::Command::Put {
                    key: key(ticket),
                    value,
                    lease,
                    previous,
                    fence,
                };
                self.ask(|ticket| Request::Change(put(ticket)), cx);
            }
            Op::Damage(damage) if self.is_redundant => self.storage[node].damage(damage),
            Op::Damage(_) => {}
            Op::Scrub => self.scrub(cx),
        }
    }

    fn event(&mut self, node: usize, event: HostEvent, cx: &mut HostCx<'_, Self>) {
        match event {
            HostEvent::Cluster(event) => self.on_event(event, cx),
            HostEvent::Sealed { seal, promised } => {
                self.storage[node].store_seal(seal, cx.view().durable(node));
                self.storage[node].promised = promised;
            }
            HostEvent::Sealing(seal) => self.storage[node].store_seal_ahead(seal),
            HostEvent::Woken => self.grow(cx),
        }
    }

    fn crashed(&mut self, node: usize, loss: Loss, cx: &mut HostCx<'_, Self>) {
        self.storage[node].crash(loss, self.failures, cx);
        self.compared[node] = 0;
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let Some(Process { cluster, .. }) = cx.view().machine(node) else { return };
        // The machine deletes unlisted files only from its own copy of the disk.
        cluster.clone().attach_snapshot_disk(&mut self.storage[node].files, PIECE_BYTES);
        if node == 0 {
            cx.command(HostCommand::Wake);
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(Process { cluster, .. }) = view.machine(node) else { return Vec::new() };
        let mut lines = super::state::lines(cluster);
        lines.push(("condition", format!("{:?}", cluster.condition())));
        lines
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(Process { cluster, .. }) = view.machine(node) else { return Ok(()) };
        let is_full = |it: &Process| it.cluster.log().settled_members().voters.len() == LEARNER;
        self.is_redundant |= (0..LEARNER).all(|voter| view.machine(voter).is_some_and(is_full));
        let condition = cluster.condition();
        match condition.repair {
            Some(Repair::TornTail) => view.mark("torn tail"),
            Some(_) => view.mark("repairing"),
            None if condition.election_timeout_us > TimingBounds::MIN_US => {
                view.mark("timeout raised");
            }
            None => {}
        }
        let (promised, found) = (self.storage[node].promised, cluster.log().promised());
        if found < promised && cluster.stands_aside().is_none() {
            return Err(mismatch("a node must keep its promise", &promised, &found));
        }
        self.check_committed(node, cluster)?;
        self.check_leader(node, view)
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let leads =
            |(node, it): &(usize, &Process)| it.cluster.leads(view.monotonic(*node)).is_some();
        let (_, leader) = view.machines().find(leads).ok_or("there must be a leader")?;
        for node in 0..NODES {
            let own = view.machine(node).ok_or("every node must run")?;
            self.check_caught_up(node, &own.cluster, &leader.cluster)?;
            let timeout_us = own.cluster.condition().election_timeout_us;
            let allowed = own.bounds.map(|it| it.min_election_us()..=it.max_election_us());
            if allowed.as_ref().is_some_and(|it| !it.contains(&timeout_us)) {
                let promise = "the election timeout stays within its settings";
                return Err(quorate_sim::violated(promise, format!("{allowed:?}"), timeout_us));
            }
        }
        if view.now() < self.office.1.after_us(STABLE_US) {
            return Err(format!("a leader must stay in office: the last is {:?}", self.office));
        }
        let stored = leader.cluster.registry().items().find(|it| it.key == "0");
        quorate_sim::require(
            "a node's log has what it serves",
            &stored,
            &leader.cluster.logged_item("0"),
        )?;
        self.acknowledged.iter().try_for_each(|(ticket, revision)| {
            match leader.cluster.local(&Query::Get { key: key(*ticket) }) {
                Ok(Reply::Value { item: Some(item), .. }) if item.mod_revision >= *revision => {
                    Ok(())
                }
                found => Err(format!("the write at {revision} must not be lost: found {found:?}")),
            }
        })
    }
}

fn plan(seed: u64) -> Plan<Op> {
    let plan = Plan { poll_us: ms(100), ..Plan::new(SimTime::secs(15)) };
    plan.with_hung_disks(seed, LEARNER, Span::new(secs(2), secs(20)), Span::new(ms(100), secs(4)))
}

fn cluster_damage(seed: u64) -> (Hazards, Plan<Op>) {
    let mut rng = Rng::stream(seed, "hazards", 0);
    let mut hazards = Hazards::new();
    let victim = rng.below(LEARNER as u64) as usize;
    // Beside a witness, the other voter may be the only one with an entry's data.
    if victim > 0 && rng.below(4) == 0 {
        hazards.seats[victim] = MemberRole::Witness;
    }
    if rng.below(4) == 0 {
        hazards.failures = Failures::Rollbacks;
    }
    let mut plan = plan(seed).with_damage(seed, &[victim], Span::new(ms(100), secs(1)), Op::Damage);
    for _ in 0..10 * rng.below(2) {
        let at = SimTime(rng.below(plan.active.0));
        plan = plan.op(at, victim, Op::Scrub);
    }
    // A restart or a compaction repairs most damage. The last is still there for the learner.
    let last = SimTime(plan.active.0 - 1);
    (hazards, plan.op(last, victim, Op::Damage(Damage::draw(&mut rng))))
}

fn cluster_distances(seed: u64) -> (Hazards, Plan<Op>) {
    let plan = Plan { swarm: Swarm::lossless(200), ..plan(seed) };
    (Hazards { is_lossless: true, ..Hazards::new() }, plan.with_distances(seed, NODES, ms(600)))
}

fn cluster_mixed_damage(seed: u64) -> (Hazards, Plan<Op>) {
    let mut hazards = Hazards::new();
    hazards.bounds[seed as usize % LEARNER] = None;
    let mut plan = cluster_timeouts(seed).1;
    for second in 5..15 {
        let when = When::Unsynced { within_us: ms(500) };
        let crash = Fault::Crash {
            node: second as usize % LEARNER,
            when,
            loses: Loses::Drawn,
            down_us: ms(100),
        };
        plan = plan.fault(SimTime::secs(second), crash);
    }
    (hazards, plan)
}

fn cluster_timeouts(seed: u64) -> (Hazards, Plan<Op>) {
    let mut rng = Rng::stream(seed, "hazards", 0);
    let long = TimingBounds::new(secs(2), secs(3));
    let short = TimingBounds::new(TimingBounds::MIN_US, TimingBounds::MIN_US);
    let choices = [None, short, Some(TimingBounds::default()), long, long, long];
    let bounds = [(); NODES].map(|()| choices[rng.below(choices.len() as u64) as usize]);
    let mut plan = plan(seed);
    // Fixed timing needs a local network.
    plan.swarm.network.latency_us = Span::new(100, ms(30));
    (Hazards { bounds, failures: Failures::Kills, ..Hazards::new() }, plan)
}
