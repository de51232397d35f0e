//! A rolling upgrade: an old version founds a cluster, its nodes are upgraded one by one, and an
//! operator keeps trying to add a node.
//!
//! Properties: a leader proposes a new level only if every member has advertised support, and then
//! adds no node that has not. No node halts. Every member keeps the level through restarts and
//! snapshots. At the end all nodes run the new version at the new level, which nobody has asked
//! for, with every acknowledged write.

mod process;

use bytes::Bytes;
use quorate_core::cluster::{
    ClientRequest, Command, Config, Error, Event, MemberRole, Record, Request, Role,
};
use quorate_core::log::{Payload, Timing};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::registry::{self, Level};
use quorate_sim::{Fault, HostCx, Plan, Rng, SimTime, Span, System, View, ms, secs};
use serde::{Deserialize, Serialize};

use crate::scenario::{Named, scenarios};
use process::Process;

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "cluster", Upgrade;
    cluster_upgrade "nodes are upgraded one by one, and the feature level rises by itself"
        ["upgraded leader waits", "old node refused"];
};

/// Three voters, a witness or learner, and one node that is added late.
const NODES: usize = 5;
const LATE: usize = NODES - 1;

/// An operation of a client or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Writes a new key.
    Write,
    /// Founds the cluster, or adds the next node that is missing.
    Grow,
    /// Installs the new binary, with effect from the next start.
    Install,
}

/// The cluster under test.
#[derive(Clone, Debug)]
pub(crate) struct Upgrade {
    /// Which nodes have the old binary installed.
    old: [bool; NODES],
    seats: [MemberRole; NODES],
    /// The level that the new version supports.
    target: Level,
    /// The last node is not added before this time.
    late: SimTime,
    tickets: u64,
    requests: SortedMap<u64, Request>,
    acknowledged: SortedSet<Bytes>,
    /// Whether a leader has proposed the new level, and the index at which that was committed.
    proposed: bool,
    raised_at: Option<u64>,
}

impl Upgrade {
    fn ask(&mut self, request: Request, cx: &mut HostCx<'_, Self>) {
        self.tickets += 1;
        self.requests.insert(self.tickets, request.clone());
        cx.command(Command::Ask(vec![ClientRequest {
            ticket: self.tickets,
            timeout_ms: 1_500,
            request,
        }]));
    }

    fn grow(&mut self, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        let Some(Process { cluster, .. }) = view.machine(cx.node()) else { return };
        if cluster.id().is_none() {
            if cx.node() == 0 {
                cx.command(Command::Init { ticket: 0 });
            }
            return;
        }
        let (members, due) =
            (cluster.log().members(), if view.now() < self.late { LATE } else { NODES });
        let is_missing = |node: &usize| match self.seats[*node] {
            MemberRole::Learner => !members.has(&view.id(*node)),
            MemberRole::Voter | MemberRole::Witness => !members.voters.contains(&view.id(*node)),
        };
        if let Some(node) = (0..due).find(is_missing) {
            let add = Request::Add { node: view.id(node), seat: self.seats[node] };
            self.ask(add, cx);
        }
    }

    /// Drops the records that the last durable snapshot covers.
    fn trim(cx: &mut HostCx<'_, Self>) {
        let begins = |at: &u64| cx.read(*at).is_some_and(Record::begins);
        let last = (0..cx.view().durable(cx.node())).rev().find(begins).unwrap_or(0);
        let covered: Vec<u64> = (0..last).filter(|at| cx.read(*at).is_some()).collect();
        covered.into_iter().for_each(|at| cx.forget(at));
        let view = cx.view();
        let raised = view.machine(cx.node()).is_some_and(|it| it.cluster.levels().cluster > 1);
        if raised && !view.log(cx.node()).iter().any(|(_, it)| matches!(it, Record::Level(_))) {
            cx.fail("a raised feature level must be recorded after each snapshot, but this journal lacks it");
        }
    }

    fn check_level(&mut self, process: &Process) -> Result<(), &'static str> {
        let (cluster, applied) = (&process.cluster, process.cluster.registry().index());
        if self.proposed && self.raised_at.is_none() {
            let raises = |index: &u64| {
                cluster.log().get(*index).is_some_and(|it| matches!(it.payload, Payload::Level(_)))
            };
            self.raised_at = (cluster.log().base().index..=applied).find(raises);
        }
        let level = cluster.levels().cluster;
        match self.raised_at {
            None if level > 1 => Err(
                "the feature level may rise only through a committed entry, but it rose without one",
            ),
            Some(index) if applied >= index => {
                let is_retained =
                    level == self.target.number() && cluster.registry().level() == self.target;
                is_retained
                    .then_some(())
                    .ok_or("a node must retain a raised feature level: it is at another one")
            }
            None | Some(_) => Ok(()),
        }
    }
}

impl System for Upgrade {
    type Machine = Process;
    type Op = Op;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, node: usize) -> Process {
        let timing = Timing { heartbeat_us: 60_000, election_us: 300_000 };
        let config = Config { timing, priority: 0, compact_entries: 20, keep_entries: 5 };
        Process::new(config, if self.old[node] { Level::V1 } else { self.target })
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        match op {
            Op::Write => {
                let (key, value) = (self.tickets.to_string().into(), Bytes::new());
                let (lease, previous, fence) = (None, None, None);
                let put = registry::Command::Put { key, value, lease, previous, fence };
                self.ask(Request::Change(put), cx);
            }
            Op::Grow => self.grow(cx),
            Op::Install => self.old[node] = false,
        }
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        match event {
            Event::Answer { ticket, result } => match (self.requests.remove(&ticket), result) {
                (Some(Request::Change(registry::Command::Put { key, .. })), Ok(_)) => {
                    self.acknowledged.insert(key);
                }
                (Some(Request::Add { .. }), Err(Error::WrongSeat(_))) => {
                    cx.mark("old node refused");
                }
                _ => {}
            },
            Event::Encode { ticket, state } => {
                cx.command_after(ms(5), Command::Encoded { ticket, data: state.encode() });
            }
            Event::Covered => Upgrade::trim(cx),
            Event::Halted(_) | Event::Unsupported(_) => {
                cx.fail(format!("no node may halt during an upgrade: found {event:?}"));
            }
            _ => {}
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        view.machine(node).map_or(Vec::new(), |process| super::state::lines(&process.cluster))
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(process) = view.machine(node) else { return Ok(()) };
        self.proposed |= process.proposed_a_level;
        let levels = process.cluster.levels();
        if process.cluster.role() == Role::Leader && !self.proposed && levels.supported > 1 {
            view.mark("upgraded leader waits");
        }
        let verdict = process.violation.map_or_else(|| self.check_level(process), Err);
        verdict.map_err(|why| format!("node {node}: {why}"))
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let first = view
            .machine(0)
            .ok_or("node 0 must be running at the end, but it is down")?
            .cluster
            .registry();
        for (node, Process { cluster, .. }) in view.machines() {
            let same = match cluster.role() {
                Role::Witness => cluster.registry().index() == first.index(),
                _ => cluster.registry() == first,
            };
            if !same || cluster.levels().cluster != self.target.number() {
                return Err(format!(
                    "every node must end caught up and at the raised feature level: node {node} is not"
                ));
            }
        }
        let keys: SortedSet<Bytes> = first.items().map(|item| item.key).collect();
        match self.acknowledged.difference(&keys).next() {
            Some(lost) => {
                Err(format!("an acknowledged write must not be lost: key {lost:?} is missing"))
            }
            None => Ok(()),
        }
    }
}

fn cluster_upgrade(seed: u64) -> (Upgrade, Plan<Op>) {
    let mut rng = Rng::stream(seed, "upgrade", 0);
    let mut plan = Plan::calm(SimTime::secs(18));
    (plan.poll_us, plan.swarm.sync_us) = (ms(50), Span::new(500, ms(20)));
    let any = |rng: &mut Rng, nodes: usize| rng.below(nodes as u64) as usize;
    // A cluster that the new version founds would start at the new level.
    let old = std::array::from_fn(|node| node == 0 || rng.below(3) > 0);
    for node in 0..NODES {
        let when = SimTime(secs(3) + rng.below(secs(if node == LATE { 12 } else { 4 })));
        let restart = Fault::crash(node).lasting(ms(20 + rng.below(600)));
        plan = plan.op(when, node, Op::Install).fault(when.after_us(1), restart);
    }
    for when in (300..26_000).step_by(300) {
        let node = if when < 3_000 { 0 } else { any(&mut rng, 3) };
        plan = plan.op(SimTime::ms(when), node, Op::Grow);
    }
    for _ in 0..100 {
        plan = plan.op(SimTime(secs(1) + rng.below(secs(17))), any(&mut rng, NODES), Op::Write);
    }
    let extra = if seed.is_multiple_of(2) { MemberRole::Witness } else { MemberRole::Learner };
    let last = [MemberRole::Voter, MemberRole::Witness, MemberRole::Learner][any(&mut rng, 3)];
    let upgrade = Upgrade {
        old,
        seats: [MemberRole::Voter, MemberRole::Voter, MemberRole::Voter, extra, last],
        target: [Level::V2, Level::V3, Level::V4, Level::V2][(seed / 2 % 4) as usize],
        late: SimTime(secs(7) + rng.below(secs(6))),
        tickets: 0,
        requests: SortedMap::new(),
        acknowledged: SortedSet::new(),
        proposed: false,
        raised_at: None,
    };
    (upgrade, plan)
}
