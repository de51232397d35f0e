//! Unattended joining, as a [`System`] for the simulator.
//!
//! Machines start in any order, crash, are partitioned, and are replaced by empty ones at the same
//! address. The mesh and the cluster are reduced to the id of their founder.
//!
//! - No two machines are ever in different meshes.
//! - Once the faults end, every machine is in the mesh, and in the cluster if that still exists.
//! - Seeds become voters, and other machines learners.
//! - No mesh is created if the seed lists differ, or if the founder has an existing member's address.

use quorate_core::bootstrap::{
    Action, Joiner, OBJECTION_INTERVAL_MS, Refusal, Request, Response, Stage,
};
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time};
use quorate_sim::{Fault, HostCx, Plan, Rng, SimTime, System, View, ensure, ms};
use serde::{Deserialize, Serialize};

use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 3] = scenarios! { "bootstrap", Bootstraps;
    bootstrap "machines with the same command start in any order, under all faults" [FOUNDED, ENROLLED];
    bootstrap_mistaken "one seed has another list, or a lone founder has the address of a cluster's member" [];
    bootstrap_replaced "seeds are replaced by empty machines during and after the bootstrap" [FOUNDED, ENROLLED, REPLACED];
};

const FOUNDED: &str = "founded a mesh";
const ENROLLED: &str = "enrolled in the cluster";
const REPLACED: &str = "replaced a machine";

/// An operator's action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Replaces the machine by one with an empty disk and a new key.
    Replace,
    /// An existing cluster reports that one of its members has the machine's address.
    Object,
}

/// A machine's durable state.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Disk {
    key: NodeId,
    stage: Stage,
    /// The key of the mesh's founder.
    mesh: Option<NodeId>,
    /// Whether the node votes, if it is in the cluster.
    voter: Option<bool>,
}

/// `connection` identifies the requesting process and its attempt.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Packet {
    Request { connection: (u64, u64), request: Request },
    Response { connection: (u64, u64), key: NodeId, response: Response<NodeId>, voter: bool },
}

/// A machine that runs `quorate up --bootstrap`.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    seeds: Vec<(String, NodeId)>,
    disk: Disk,
    joiner: Option<Joiner<NodeId>>,
    process: u64,
}

impl Server {
    fn start(&mut self, cx: Cx) {
        let addresses: Vec<String> = self.seeds.iter().map(|seed| seed.0.clone()).collect();
        let joiner = Joiner::new(self.disk.key, &addresses, true, self.disk.stage, cx.now);
        self.joiner.insert(joiner).await_objections();
        self.process = cx.entropy;
    }

    /// Performs the joiner's actions. `voter` is the role that the latest response granted.
    fn act(&mut self, cx: Cx, voter: bool, fx: &mut dyn Effects<Server>) {
        let Some(joiner) = &mut self.joiner else { return };
        while let Some(action) = joiner.poll(cx.now) {
            let disk = self.disk;
            self.disk = match action {
                Action::Send { address, attempt, request } => {
                    let seed = self.seeds.iter().find(|seed| seed.0 == address).expect("a seed");
                    if seed.1 == cx.me {
                        let ignored = Response::Unavailable(String::new());
                        joiner.on_response(attempt, Some(disk.key), ignored, cx.now);
                    } else {
                        let connection = (self.process, attempt);
                        fx.send(seed.1, Packet::Request { connection, request });
                    }
                    continue;
                }
                Action::Found => {
                    fx.emit(FOUNDED);
                    Disk { stage: Stage::Done, mesh: Some(disk.key), voter: Some(true), ..disk }
                }
                Action::Join(mesh) => Disk { stage: Stage::Enrolling, mesh: Some(mesh), ..disk },
                Action::Finish => {
                    fx.emit(ENROLLED);
                    Disk { stage: Stage::Done, voter: Some(voter), ..disk }
                }
                Action::GiveUp(Refusal::AddressTaken) => return,
                Action::GiveUp(why) => panic!("a node with the right secret gave up: {why}"),
            };
            fx.persist(self.disk);
            joiner.on_stored(self.disk.stage, cx.now);
        }
    }
}

impl Machine for Server {
    type Message = Packet;
    type Record = Disk;
    type Command = Op;
    type Event = &'static str;

    fn restore(&mut self, disk: Disk) {
        self.disk = disk;
    }

    fn handle(&mut self, cx: Cx, input: Input<Server>, fx: &mut dyn Effects<Server>) {
        let mut granted_vote = false;
        match (input, &mut self.joiner) {
            (Input::Command(Op::Object), Some(joiner)) => joiner.on_objection(cx.now),
            (Input::Start, _) => self.start(cx),
            (Input::Command(Op::Replace), _) => {
                let mut key = cx.me;
                key.0[24..].copy_from_slice(&cx.entropy.to_le_bytes());
                self.disk = Disk { key, stage: Stage::Alone, mesh: None, voter: None };
                fx.persist(self.disk);
                fx.emit(REPLACED);
                self.start(cx);
            }
            (Input::Message { from, message }, Some(joiner)) => match message {
                Packet::Request { connection, request } => {
                    let Disk { key, mesh, voter, .. } = self.disk;
                    let response =
                        joiner.on_request(request, cx.now).unwrap_or_else(|| match request {
                            Request::Enroll { .. } if voter.is_some() => Response::Enrolled,
                            Request::Enroll { .. } => Response::NoCluster,
                            _ => Response::Ticket(mesh.expect("only a member admits nodes")),
                        });
                    let voter = request == Request::Enroll { voter: true };
                    fx.send(from, Packet::Response { connection, key, response, voter });
                }
                Packet::Response { connection: (process, attempt), key, response, voter } => {
                    if process == self.process {
                        joiner.on_response(attempt, Some(key), response, cx.now);
                        granted_vote = voter;
                    }
                }
            },
            _ => {}
        }
        self.act(cx, granted_vote, fx);
    }

    fn deadline(&self) -> Option<Time> {
        self.joiner.as_ref()?.deadline()
    }
}

/// The machines under test. The first `seeds` of them are in the seed list.
#[derive(Clone, Debug)]
pub(crate) struct Bootstraps {
    nodes: usize,
    seeds: usize,
    is_mistaken: bool,
}

impl System for Bootstraps {
    type Machine = Server;
    type Op = Op;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, node: usize) -> Server {
        // The founder is the last seed, so that the others send their first request before they have
        // found their own address.
        let address = |seed: usize| (format!("host{}", self.seeds - seed), self.id(seed));
        let mut seeds: Vec<_> = (0..self.seeds).map(address).collect();
        seeds.rotate_left(node % self.seeds);
        if self.is_mistaken && node == 0 {
            seeds[0].0.push_str(".example");
        }
        let disk = Disk { key: self.id(node), stage: Stage::Alone, mesh: None, voter: None };
        Server { seeds, disk, joiner: None, process: 0 }
    }

    fn op(&mut self, _: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        cx.command(op);
    }

    fn event(&mut self, _: usize, event: &'static str, cx: &mut HostCx<'_, Self>) {
        cx.mark(event);
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let disk = view.machine(node).map(|server| ("disk", format!("{:?}", server.disk)));
        disk.into_iter().collect()
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(Disk { mesh: Some(mesh), voter, .. }) = view.machine(node).map(|it| it.disk)
        else {
            return Ok(());
        };
        ensure(!self.is_mistaken, "a mistaken bootstrap founds nothing", "no mesh", "a mesh")?;
        let is_apart = |server: &Server| server.disk.mesh.is_some_and(|other| other != mesh);
        if let Some((other, _)) = view.machines().find(|(_, server)| is_apart(server)) {
            return Err(format!(
                "all nodes must form one mesh, but nodes {node} and {other} are in different meshes"
            ));
        }
        match voter {
            Some(voter) if voter != (node < self.seeds) => Err(format!(
                "exactly the seeds must become voters, but node {node} of {} seeds became a {}",
                self.seeds,
                if voter { "voter" } else { "learner" }
            )),
            _ => Ok(()),
        }
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        // The cluster is lost if all its members were replaced.
        let has_cluster = view.machines().any(|(_, server)| server.disk.voter.is_some());
        let goal = if has_cluster { Stage::Done } else { Stage::Enrolling };
        let goal = if self.is_mistaken { Stage::Alone } else { goal };
        let stage = |node| view.machine(node).map(|server| server.disk.stage);
        match (0..self.nodes).find(|node| stage(*node) != Some(goal)) {
            None => Ok(()),
            Some(node) => Err(format!(
                "every node must finish joining: expected node {node} at {goal:?}, found {:?}",
                stage(node)
            )),
        }
    }
}

/// A plan in which each machine starts at a time of its own.
fn staggered(rng: &mut Rng, nodes: usize) -> Plan<Op> {
    let mut plan = Plan::new(SimTime::secs(40));
    plan.settle_us *= 3;
    let spread_ms = [1, 300, 15_000][rng.below(3) as usize];
    for node in 0..nodes {
        plan = plan.fault(SimTime::ms(0), Fault::crash(node).lasting(ms(1 + rng.below(spread_ms))));
    }
    plan
}

fn bootstrap(seed: u64) -> (Bootstraps, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "bootstrap", 0);
    let seeds = 1 + rng.below(5) as usize;
    let nodes = seeds + 1 + rng.below(2) as usize;
    (Bootstraps { nodes, seeds, is_mistaken: false }, staggered(rng, nodes))
}

/// All machines are seeds here: one that is not would outlive the replacement of all seeds.
fn bootstrap_replaced(seed: u64) -> (Bootstraps, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "bootstrap", 0);
    let nodes = 2 + rng.below(3) as usize;
    let (mut plan, mut at_ms) = (staggered(rng, nodes), 0);
    while at_ms < 35_000 {
        plan = plan.op(SimTime::ms(at_ms), rng.below(nodes as u64) as usize, Op::Replace);
        let gap_ms = [20, 300, 3_000][rng.below(3) as usize];
        at_ms += 1 + rng.below(gap_ms);
    }
    (Bootstraps { nodes, seeds: nodes, is_mistaken: false }, plan)
}

fn bootstrap_mistaken(seed: u64) -> (Bootstraps, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "bootstrap", 0);
    let nodes = 1 + seed as usize % 3;
    let plan = if nodes == 1 { Plan::calm(SimTime::secs(40)) } else { staggered(rng, nodes) };
    let objection = SimTime::ms(100 + rng.below(3 * OBJECTION_INTERVAL_MS));
    (Bootstraps { nodes, seeds: nodes, is_mistaken: true }, plan.op(objection, 0, Op::Object))
}
