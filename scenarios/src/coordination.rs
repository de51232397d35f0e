//! A cluster with its clients, lock holders and watchers, as a [`System`] for the simulator.
//!
//! The system records requests, replies and the contents of the nodes' registries (`truth`), and
//! checks these properties after every step:
//!
//! - While clock drift is within the bound, a lock never has two holders that each consider their
//!   lease valid. A valid holder's lease and lock are in every registry that has applied the grant.
//! - Fencing tokens increase with each grant. A fenced write comes from the holder, and an external
//!   store that rejects old tokens never rejects a valid holder.
//! - All nodes apply the same changes at each revision, and no acknowledged write is lost.
//! - Replies, watch updates and stored state match a model of the registry applied to the committed
//!   log (`agreed`).
//! - Every request is answered once, by its deadline (`member`), and events keep each host up to
//!   date with its node's state (`told`).
//! - A watcher receives each change once and in order, or is notified of compaction.
//! - A lease that is not renewed expires on time, not counting time without a leader.
//!
//! If the only faults are crashes and partitions, progress must also be prompt (`soon`). At the end
//! there is one leader, every contender has held its lock, all nodes are equal, each node's state
//! is exactly what a restart would rebuild (`final_state`), and both checkers find the client history
//! linearizable.

mod checks;
mod client;
mod cluster_op;
mod committed_log;
mod contender;
mod coverage;
mod dispatch;
mod external_store;
mod final_state;
pub(crate) mod forced_recovery;
pub(crate) mod hazards;
mod history;
pub(crate) mod holders;
mod hosts;
mod keys;
pub(crate) mod lifecycle;
mod limits;
mod liveness;
mod member;
mod model;
mod multi_cluster;
mod pairs;
pub(crate) mod plans;
mod random_ops;
pub(crate) mod ranges;
pub(crate) mod requests;
pub(crate) mod restore;
mod state;
mod step_checker;
pub(crate) mod upgrade;
mod watcher;

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_core::cluster::{self, Command, Event, MemberRole, Role};
use quorate_core::log::Timing;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{Query, Reply};
use quorate_sim::{HostCx, Loss, Rng, SimTime, System, View, ms};

use crate::crashing::{self, Crashes, RECOVERY_US};

use checks::{all_equal, check_single_holder, contenders, have_left, leaders};
use client::Client;
pub use cluster_op::ClusterOp;
use committed_log::{CommittedLog, SentRequest};
pub use contender::CampaignSpec;
use contender::Contender;
use external_store::ExternalStore;
pub(crate) use history::CommittedHistory;
pub(crate) use keys::key;
use liveness::Liveness;
use member::INIT;
pub use member::{ClusterMemberCommand, ClusterMemberEvent, ClusterNode};
use watcher::RegistryWatcher;

/// The purpose of a pending request.
#[derive(Clone, Debug)]
enum RequestPurpose {
    /// A client call that is recorded in the history.
    Call(client::PendingCall),
    /// A request to add an initial member, retried until it succeeds.
    Seat(usize),
    /// The listing from which a watcher restarts after compaction.
    List(usize),
    Other,
}

/// A pending request, with its node and send time.
#[derive(Clone, Debug)]
struct PendingClusterRequest {
    node: usize,
    at: SimTime,
    awaited: RequestPurpose,
    asking: SentRequest,
}

/// A cluster under test.
#[derive(Clone, Debug)]
pub struct Coordination {
    nodes: usize,
    /// The initial members other than node 0, with their roles.
    pub seats: Vec<(usize, MemberRole)>,
    /// Heartbeat and election timeouts of the consensus log.
    pub timing: Timing,
    /// Number of entries after which a snapshot is taken.
    pub compact_entries: u64,
    /// Number of random client operations.
    pub ops: u32,
    /// Whether clock drift stays within the bound, so that two lock holders are a failure.
    pub clocks_within_bound: bool,
    /// Whether losing a lease is a failure, because the plan has no fault that could cause it.
    pub leases_must_survive: bool,
    /// Whether leases must expire on time, because no fault delays the leader.
    pub prompt: bool,
    /// Requests sent from this time on must succeed, because any fault ends before their timeouts.
    pub quiet: Option<SimTime>,
    /// Times at which there must be a leader despite partitions.
    pub must_lead_at: Vec<SimTime>,
    /// Whether the partitions at the `must_lead_at` times are one-way or partial, so that they
    /// can separate the only two voters.
    pub is_one_way: bool,
    /// A node that was last added as a learner, and so must not end as a voter.
    pub learns: Option<usize>,
    /// Whether operators try to dissolve the cluster (`true`) or to remove all members (`false`).
    /// `None` until the first attempt.
    dissolves: Option<bool>,
    /// State of the bounded-time liveness checks, if the only faults are crashes and partitions.
    soon: Option<Liveness>,
    /// Whether journals drop the records that a snapshot covers.
    trims: bool,
    /// If set, the seed that selects the limit checks run on a clone of a node at the end.
    limits: Option<u64>,
    /// Nodes that may be outside the cluster at the end.
    pub leaves: BTreeSet<usize>,
    wishes: Vec<Vec<CampaignSpec>>,
    founded: bool,
    seated: BTreeSet<usize>,
    finishing: bool,
    tickets: u64,
    /// Pending requests, by request id.
    awaited: SortedMap<u64, PendingClusterRequest>,
    client: Client,
    /// The leases granted to clients.
    leases: Vec<u64>,
    /// Nodes that have been removed from the mesh.
    expelled: BTreeSet<NodeId>,
    watchers: Vec<RegistryWatcher>,
    truth: CommittedHistory,
    agreed: CommittedLog,
    outside: ExternalStore,
    /// The last revision that each node was seen to apply.
    seen: Vec<u64>,
    /// For each node, the number of records that its host knows were durable. A node that restores
    /// fewer has a rolled-back disk.
    known: Vec<u64>,
    /// The committed revision at which each node was last suspended.
    suspended_at: Vec<u64>,
    /// Total microseconds with a leader, the time of the last update, and whether there was a
    /// leader then.
    led: (u64, SimTime, bool),
    /// When each lease was last in use, in microseconds of time with a leader.
    used: SortedMap<u64, u64>,
}

impl Coordination {
    /// Makes `node` a witness.
    #[must_use]
    pub fn with_witness(mut self, node: usize) -> Coordination {
        self.seats[node - 1].1 = MemberRole::Witness;
        self
    }

    /// Creates a cluster of `nodes` voters.
    #[must_use]
    pub fn new(nodes: usize) -> Coordination {
        Coordination {
            nodes,
            seats: (1..nodes).map(|node| (node, MemberRole::Voter)).collect(),
            timing: Timing { heartbeat_us: 30_000, election_us: 300_000 },
            compact_entries: 60,
            ops: 80,
            clocks_within_bound: true,
            leases_must_survive: false,
            prompt: false,
            quiet: None,
            must_lead_at: Vec::new(),
            is_one_way: false,
            learns: None,
            dissolves: None,
            soon: None,
            trims: false,
            limits: None,
            leaves: BTreeSet::new(),
            wishes: vec![Vec::new(); nodes],
            founded: false,
            seated: BTreeSet::new(),
            finishing: false,
            tickets: INIT,
            awaited: SortedMap::new(),
            client: Client::default(),
            leases: Vec::new(),
            expelled: BTreeSet::new(),
            watchers: Vec::new(),
            truth: CommittedHistory::default(),
            agreed: CommittedLog::default(),
            outside: ExternalStore::default(),
            seen: vec![0; nodes],
            known: vec![0; nodes],
            suspended_at: vec![0; nodes],
            led: (0, SimTime::ZERO, false),
            used: SortedMap::new(),
        }
    }
}

impl System for Coordination {
    type Machine = ClusterNode;
    type Op = ClusterOp;

    /// The properties learn every change from the registries' histories.
    const FIXED_LIMITS: &[&str] = &["MAX_HISTORY", "MAX_HISTORY_BYTES"];

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, node: usize) -> ClusterNode {
        let config = cluster::Config {
            timing: self.timing,
            priority: node as u8 * 40,
            compact_entries: self.compact_entries,
            keep_entries: self.compact_entries / 4,
        };
        // A trimmed journal has fewer records without having been rolled back.
        let suspect = self.known[node] == u64::MAX;
        ClusterNode::new(config, if self.trims && !suspect { 0 } else { self.known[node] })
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, ClusterOp)> {
        let mut ops: Vec<(SimTime, usize, ClusterOp)> = (0..self.ops)
            .map(|_| {
                let at = SimTime(1_500_000 + rng.below(active.0 - 1_500_000));
                (at, rng.below(self.nodes as u64) as usize, client::draw(rng))
            })
            .collect();
        // Each node that is running then gives its contenders one last round.
        for node in 0..self.nodes {
            ops.push((SimTime(active.0 + 400_000), node, ClusterOp::Finish));
        }
        ops
    }

    fn op(&mut self, node: usize, errand: ClusterOp, cx: &mut HostCx<'_, Self>) {
        cx.mark(coverage::done(&errand));
        self.run(node, errand, cx);
    }

    fn commanded(input: &ClusterMemberCommand, view: &View<'_, Self>) {
        if let ClusterMemberCommand::Cluster(command) = input {
            view.mark(coverage::asked(command));
        }
    }

    fn event(&mut self, node: usize, member_event: ClusterMemberEvent, cx: &mut HostCx<'_, Self>) {
        if let Err(reason) = self.learn(node, &cx.view()) {
            return cx.fail(reason);
        }
        if let ClusterMemberEvent::Cluster(event) = &member_event {
            cx.mark(coverage::said(event));
        }
        match member_event {
            ClusterMemberEvent::Contender(contender_event) => self.said(contender_event, cx),
            ClusterMemberEvent::Cluster(event) => match &event {
                Event::Answer { ticket, .. } if *ticket >= member::FIRST_CONTENDER_ID => {
                    cx.command(ClusterMemberCommand::Heard(event));
                }
                Event::Watched { watch, .. } if *watch >= member::FIRST_CONTENDER_ID => {
                    cx.command(ClusterMemberCommand::Heard(event));
                }
                Event::Answer { ticket, result } => self.answered(*ticket, result.clone(), cx),
                Event::Watched { watch, update } => self.watched(*watch, update, cx),
                Event::Covered if self.trims => final_state::trim(cx),
                Event::Halted(error) => cx.fail(format!(
                    "every snapshot must be readable, but decoding one failed: {error}"
                )),
                Event::Unsupported(reason) => cx.fail(format!(
                    "a node must not halt when all nodes run one version, but one halted: {reason}"
                )),
                Event::TakesPart => self.takes_part(node, cx),
                Event::Encode { ticket, state } => {
                    let (ticket, data) = (*ticket, state.encode());
                    let late = cx.rng().below(4) == 0;
                    let after_us = cx.rng().below(if late { ms(1_500) } else { ms(20) });
                    cx.command_after(
                        after_us,
                        ClusterMemberCommand::Cluster(Command::Encoded { ticket, data }),
                    );
                }
                // The step checker verifies these events when they are emitted.
                Event::Covered
                | Event::Leading(_)
                | Event::Stopped(_)
                | Event::Joined(_)
                | Event::Left(_)
                | Event::LeaderChanged(_)
                | Event::HealthChanged(_)
                | Event::LinkNeeded(_)
                | Event::FileJob(_)
                | Event::Applied(_)
                | Event::Executed { .. } => {}
                Event::StandsAside => self.known[node] = u64::MAX,
            },
        }
    }

    fn crashed(&mut self, node: usize, loss: Loss, cx: &mut HostCx<'_, Self>) {
        if loss.torn.is_some() {
            cx.mark("torn tail cut");
        }
        crashing::mark(loss, cx);
        self.seen[node] = 0;
        self.known[node] = self.known[node].max(loss.survived);
        for (_, waiting) in self.awaited.extract_if(|_, waiting| waiting.node == node) {
            self.agreed.left_open(waiting.asking);
            if let RequestPurpose::Call(open) = waiting.awaited {
                self.client.left_open(open);
            }
        }
        for watcher in self.watchers.iter_mut().filter(|watcher| watcher.node == node) {
            (watcher.watch, watcher.untaken) = (None, 0);
        }
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        if cx.view().machine(node).is_some_and(ClusterNode::is_old) {
            cx.mark("barred from voting");
            self.suspended_at[node] = self.truth.upto;
        }
        if node == 0 && !self.founded {
            cx.command(dispatch::found());
        } else if node == 0 {
            let missing = (0..self.seats.len()).filter(|n| !self.seated.contains(n));
            missing.collect::<Vec<_>>().into_iter().for_each(|n| self.seat(cx, 0, n));
        }
        if !self.expelled.is_empty() {
            cx.command(ClusterMemberCommand::Cluster(Command::Expel(self.expelled.clone())));
        }
        for spec in self.wishes[node].clone() {
            cx.command(ClusterMemberCommand::Campaign(spec));
        }
        if self.finishing {
            cx.command(ClusterMemberCommand::Finish);
        }
        let watching = self.watchers.iter().enumerate().filter(|(_, one)| one.node == node);
        let watching: Vec<usize> = watching.map(|(n, _)| n).collect();
        watching.into_iter().for_each(|n| self.watch(n, cx));
    }

    fn mentions(&self, errand: &ClusterOp) -> Vec<usize> {
        match errand {
            ClusterOp::StepDown { to, .. } | ClusterOp::HandOver(to) | ClusterOp::Expel(to) => {
                to.iter().copied().collect()
            }
            ClusterOp::Add { node, .. }
            | ClusterOp::Promote(node)
            | ClusterOp::Remove(node)
            | ClusterOp::Reseat(node)
            | ClusterOp::Readmit(node) => vec![*node],
            _ => Vec::new(),
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        state::state(node, view)
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.check_steps(node, view)?;
        self.learn(node, view)?;
        self.lead(view)?;
        self.late(view)?;
        self.heard(view)?;
        for (_, contender) in contenders(view).filter(|(of, _)| *of == node) {
            if let Some(lease) = contender.lease() {
                self.used.insert(lease, self.led.0);
            }
        }
        // Passing time can end a hold but not start one, so only this node's contenders can have
        // become a second holder.
        let holds = |(of, one): (usize, &Contender)| {
            of == node && one.holds(view.monotonic(node)).is_some()
        };
        if self.clocks_within_bound && contenders(view).any(holds) {
            check_single_holder(view)?;
        }
        self.outside.arrive(view, self.clocks_within_bound)
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let leaders = leaders(view);
        let [leader] = leaders[..] else {
            return Err(format!(
                "exactly one node must lead at the end: found leaders {leaders:?}"
            ));
        };
        if self.seated.len() < self.seats.len() {
            return Err("every initial member must have been added to the cluster by the end, but some were not".to_owned());
        }
        let log = view
            .machine(leader)
            .ok_or("the leader must be running at the end, but it is down")?
            .cluster
            .log();
        let member = |node: usize| log.members().all().any(|id| id == view.id(node));
        let waits = |(node, one): &(usize, &Contender)| !one.done() && member(*node);
        if let Some((node, contender)) = contenders(view).find(waits) {
            let waiting = view.machine(node).map_or(0, ClusterNode::waiting);
            return Err(format!(
                "every contender must finish by the end: one on node {node} is in stage {:?}, \
                 with {waiting} requests unanswered",
                contender.stage()
            ));
        }
        if let Some((node, _)) = view.machines().find(|(_, member)| member.waiting() > 0) {
            return Err(format!(
                "every request must be answered by the end: node {node} still has an unanswered request"
            ));
        }
        if let Some(node) =
            self.learns.filter(|node| log.members().voters.contains(&view.id(*node)))
        {
            return Err(format!("a node added as a learner must not vote: node {node} is a voter"));
        }
        all_equal(leader, view)?;
        have_left(leader, view)?;
        for watcher in self.watchers.iter().filter(|watcher| member(watcher.node)) {
            if let Some(missed) = watcher.missed(&self.truth, self.truth.upto) {
                return Err(format!(
                    "a watcher must receive every change: the watcher on node {} missed revision {missed}",
                    watcher.node
                ));
            }
        }
        Ok(())
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let leader = leaders(view).first().copied().ok_or("the cluster has no leader")?;
        let registry = view
            .machine(leader)
            .ok_or("the leader must be running at the end, but it is down")?
            .cluster
            .registry();
        for item in self.truth.items() {
            let query = Query::Get { key: item.key.clone() };
            let found = registry.query(&query);
            let same =
                matches!(&found, Ok(Reply::Value { item: Some(found), .. }) if found == item);
            if !same {
                return Err(format!(
                    "the leader's final registry must contain every committed key: expected {item:?}, found {found:?}"
                ));
            }
        }
        registry.check();
        self.agreed.finished()?;
        for (node, member) in view.machines() {
            if member.cluster.role() == Role::Leader {
                self.agreed.compare(&member.cluster)?;
            }
            if final_state::rests(leader, node, view) {
                self.at_rest(node, view)?;
            }
            let follows = member.cluster.role() == Role::Follower
                && member.cluster.stands_aside().is_none()
                && final_state::rests(leader, node, view);
            if let Some(seed) = self.limits.take_if(|_| follows) {
                let tried = limits::try_out(seed, node, &member.cluster, view);
                tried.map_err(|why| format!("limit check on a clone of node {node}: {why}"))?;
            }
        }
        let checked = self.client.check(&self.truth, view);
        checked.map_err(|reason| {
            format!(
                "{reason}\nCommitted history of the keys, as (value, version): {}",
                Client::format_history(&self.truth)
            )
        })
    }
}

impl Crashes for Coordination {
    fn brace(&mut self, active: SimTime) -> Vec<Range<SimTime>> {
        // A crashed node loses its leases.
        self.leases_must_survive = false;
        // A request to a node that crashes may never be executed.
        self.learns = None;
        let mut calm: Vec<_> = self.must_lead_at.iter().copied().map(crashing::before).collect();
        if let Some(quiet) = &mut self.quiet {
            let last = SimTime(active.0 / 2);
            *quiet = last.after_us(RECOVERY_US).max(*quiet);
            calm.push(last..active);
        }
        calm
    }
}
