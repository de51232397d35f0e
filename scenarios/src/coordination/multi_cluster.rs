//! Uncoordinated operators found clusters, add and remove nodes, dissolve clusters, and force
//! recovery whenever a majority seems lost, while clients write and watch.
//!
//! Properties: each step passes the checks in `told`. Each cluster id has at most one leader. A
//! cluster's members have equal registries at equal revisions, with no write made to a cluster that
//! it does not descend from. Acknowledged writes survive. No node resumes a membership that has
//! ended, however many clusters it has joined since. Clusters may be left without a majority, so no
//! leader is required at the end, but every request is answered and each node's state is what a
//! restart would rebuild.

use bytes::Bytes;
use quorate_core::cluster::{
    ClientRequest, ClusterId, Command, Config, Event, MemberRole, Read, Record, Request, Role,
    SuspensionState,
};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{self, Query, Registry, Reply, Target};
use quorate_sim::{
    Fault, HostCx, Loses, Loss, Plan, Rng, SimTime, Span, System, View, When, marks, ms, secs,
};
use serde::{Deserialize, Serialize};

use super::member::FOUNDERS;
use super::plans::others;
use super::step_checker::to_be_named;
use super::{
    ClusterMemberCommand, ClusterMemberEvent, ClusterNode, coverage, final_state, random_ops,
};

/// An operation of a client or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum MultiClusterOp {
    /// Founds a cluster.
    Found,
    /// Adds a node in a role, with a timeout in milliseconds.
    Add(usize, MemberRole, u16),
    /// Removes a node, with a timeout in milliseconds.
    Remove(usize, u16),
    /// Promotes a learner to voter.
    Promote(usize),
    /// Requests a leadership transfer.
    HandOver,
    /// Dissolves the cluster.
    Dissolve,
    /// Forces recovery, naming all other voters or all but one.
    Recover {
        /// Whether all other voters are named.
        rightly: bool,
    },
    /// Marks the disk as rolled back (`true`) or as trusted.
    Doubt(bool),
    /// Writes three unique keys and reads one.
    Write,
    /// Watches all keys, replacing the node's previous watch.
    Watch,
}

marks! {
    done(MultiClusterOp) in DONE {
        MultiClusterOp::Found => "done: found",
        MultiClusterOp::Add(..) => "done: add",
        MultiClusterOp::Remove(..) => "done: remove",
        MultiClusterOp::Promote(_) => "done: promote",
        MultiClusterOp::HandOver => "done: hand over",
        MultiClusterOp::Dissolve => "done: dissolve",
        MultiClusterOp::Recover { .. } => "done: recover",
        MultiClusterOp::Doubt(_) => "done: doubt",
        MultiClusterOp::Write => "done: write",
        MultiClusterOp::Watch => "done: watch",
    }
}

/// The coverage marks that the scenario must reach.
pub(super) const MARKS: &[&str] = quorate_sim::joined![
    DONE,
    &["elsewhere", "gives up others", "recovered", "left", "is back", "written"]
];

/// The nodes under test.
#[derive(Clone, Debug, Default)]
pub(crate) struct MultiCluster {
    tickets: u64,
    /// The cluster to which each write was sent, by request id, which is also its key.
    asked: SortedMap<u64, ClusterId>,
    /// The node of each unanswered write, by request id.
    open: SortedMap<u64, usize>,
    /// The request id of each acknowledged write, by cluster and revision.
    written: SortedMap<(ClusterId, u64), u64>,
    registries: SortedMap<(ClusterId, u64), Registry>,
    /// Each node's cluster and revision at the last check.
    seen: [Option<(ClusterId, u64)>; NODES],
    /// Whether each node's host considers its disk rolled back.
    doubted: [bool; NODES],
    /// The index at which each node's membership ended in each cluster that it left, regardless of
    /// what its journal still has.
    ended: SortedMap<(usize, ClusterId), u64>,
    /// Each node's cluster and last log index at its latest forced recovery.
    giving_up: [Option<(ClusterId, u64)>; NODES],
}

const NODES: usize = 4;
const ACTIVE_S: u64 = 20;

fn key(ticket: u64) -> Bytes {
    Bytes::copy_from_slice(&ticket.to_be_bytes())
}

/// Returns whether a node's host drops superseded journal records.
fn trims(node: usize) -> bool {
    node.is_multiple_of(2)
}

impl MultiCluster {
    fn ask(&mut self, timeout_ms: u16, request: Request, cx: &mut HostCx<'_, Self>) {
        self.tickets += 1;
        let client_request =
            ClientRequest { ticket: self.tickets, timeout_ms: timeout_ms.into(), request };
        cx.command(ClusterMemberCommand::Cluster(Command::Ask(vec![client_request])));
    }

    fn write(&mut self, id: Option<ClusterId>, cx: &mut HostCx<'_, Self>) {
        for _ in 0..3 {
            let (ticket, value) = (self.tickets + 1, Bytes::new());
            let (key, lease, previous, fence) = (key(ticket), None, None, None);
            self.asked.extend(id.map(|id| (ticket, id)));
            self.open.insert(ticket, cx.node());
            let put = registry::Command::Put { key, value, lease, previous, fence };
            self.ask(4_000, Request::Change(put), cx);
        }
        let query = Query::Get { key: key(self.tickets) };
        self.ask(4_000, Request::Query { query, read: Read::Linearizable }, cx);
    }

    /// Records the index at which a node's membership ended, from its journal.
    fn leaves(&mut self, id: ClusterId, cx: &HostCx<'_, Self>) {
        let at = cx.view().log(cx.node()).iter().filter_map(|(_, record)| match *record {
            Record::Left { cluster, at } if cluster == id => Some(at),
            _ => None,
        });
        self.ended.extend(at.min().map(|at| ((cx.node(), id), at)));
    }

    /// Checks that a node that joins does not resume a membership that has ended.
    fn joins(&mut self, id: ClusterId, cx: &mut HostCx<'_, Self>) {
        let node = cx.node();
        // A paused node may receive these writes only now, in its new cluster.
        for (ticket, _) in self.open.extract_if(|_, at| *at == node) {
            self.asked.remove(&ticket);
        }
        if let Some((lost, at)) = self.giving_up[node].take().filter(|it| id.succeeds(&it.0)) {
            cx.mark("recovered");
            self.ended.insert((node, lost), at);
        }
        let Some(at) = self.ended.get(&(node, id)) else { return };
        cx.mark("is back");
        let since = cx.view().log(node).iter().filter_map(|(_, record)| match *record {
            Record::Joined { cluster, since } if cluster == id => Some(since),
            _ => None,
        });
        if let Some(since) = since.max().filter(|since| since <= at) {
            cx.fail(format!(
                "a node must never resume a membership that has ended: it rejoined {id:?} as of \
                 index {since}, but its membership ended at index {at}"
            ));
        }
    }

    /// Checks that a registry has its cluster's committed state and no write of an unrelated
    /// cluster.
    fn agrees(&mut self, id: ClusterId, registry: &Registry) -> Result<(), String> {
        let at = (id, registry.revision());
        if let Some(recorded) = self.registries.get(&at) {
            return if recorded == registry {
                Ok(())
            } else {
                Err(format!(
                    "registries must be equal at the same revision: two differ at (cluster, revision) {at:?}"
                ))
            };
        }
        self.registries.insert(at, registry.clone());
        let tickets = registry.items().filter_map(|item| item.key[..].try_into().ok());
        let tickets: Vec<u64> = tickets.map(u64::from_be_bytes).collect();
        let foreign = |to: &ClusterId| *to != id && !id.succeeds(to);
        if let Some(ticket) = tickets.iter().find(|it| self.asked.get(it).is_some_and(foreign)) {
            return Err(format!(
                "a cluster must not contain writes to an unrelated cluster: {id:?} has the key of request {ticket}"
            ));
        }
        match self.written.range((id, 0)..=at).find(|(_, it)| tickets.binary_search(it).is_err()) {
            Some(lost) => Err(format!(
                "an acknowledged write must not be lost: the key of ((cluster, revision), request id) {lost:?} is missing"
            )),
            None => Ok(()),
        }
    }
}

impl System for MultiCluster {
    type Machine = ClusterNode;
    type Op = MultiClusterOp;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, node: usize) -> ClusterNode {
        let (priority, compact_entries, keep_entries) = (node as u8 * 40, 12, 3);
        let config = Config { priority, compact_entries, keep_entries, ..Config::default() };
        ClusterNode::new(config, if self.doubted[node] { u64::MAX } else { 0 })
    }

    fn op(&mut self, node: usize, venture: MultiClusterOp, cx: &mut HostCx<'_, Self>) {
        let Some(ClusterNode { cluster, .. }) = cx.view().machine(node) else { return };
        cx.mark(done(&venture));
        self.tickets += 1;
        let ticket = FOUNDERS + self.tickets;
        let command = match venture {
            MultiClusterOp::Found => Command::Init { ticket },
            MultiClusterOp::Add(other, seat, ms) => {
                return self.ask(ms, Request::Add { node: self.id(other), seat }, cx);
            }
            MultiClusterOp::Remove(other, ms) => {
                return self.ask(ms, Request::Remove { node: self.id(other) }, cx);
            }
            MultiClusterOp::Promote(other) => {
                return self.ask(2_000, Request::Promote { node: self.id(other) }, cx);
            }
            MultiClusterOp::HandOver => return self.ask(1_000, Request::HandOver { to: None }, cx),
            MultiClusterOp::Dissolve => return self.ask(1_000, Request::Dissolve, cx),
            MultiClusterOp::Recover { rightly } => {
                self.giving_up[node] = cluster.id().map(|id| (id, cluster.log().last().index));
                let others = to_be_named(self.id(node), cluster.log()).into_iter();
                Command::Recover { ticket, without: others.skip((!rightly).into()).collect() }
            }
            // A node that is about to be re-added is left to rejoin that way.
            MultiClusterOp::Doubt(false)
                if cluster.stands_aside() == Some(SuspensionState::Removed) =>
            {
                return;
            }
            MultiClusterOp::Doubt(false) => Command::TakePart,
            MultiClusterOp::Doubt(true) => Command::StandAside,
            MultiClusterOp::Write => return self.write(cluster.id(), cx),
            MultiClusterOp::Watch => {
                Command::Watch { watch: 0, target: Target::Prefix(Bytes::new()), from: Some(1) }
            }
        };
        cx.command(ClusterMemberCommand::Cluster(command));
    }

    fn event(&mut self, node: usize, member_event: ClusterMemberEvent, cx: &mut HostCx<'_, Self>) {
        let ClusterMemberEvent::Cluster(event) = member_event else { return };
        cx.mark(coverage::said(&event));
        if let Event::Answer { ticket, .. } = &event {
            self.open.remove(ticket);
        }
        match event {
            Event::Answer { ticket, result: Ok(Reply::Written { revision, .. }) } => {
                cx.mark("written");
                self.written.extend(self.asked.get(&ticket).map(|id| ((*id, revision), ticket)));
            }
            Event::Answer { result: Err(error), .. } => cx.mark(random_ops::error(&error)),
            Event::Encode { ticket, state } => {
                let (data, after_us) = (state.encode(), cx.rng().below(ms(400)));
                cx.command_after(
                    after_us,
                    ClusterMemberCommand::Cluster(Command::Encoded { ticket, data }),
                );
            }
            Event::Joined(id) => self.joins(id, cx),
            Event::Left(id) => self.leaves(id, cx),
            Event::Covered if trims(node) => final_state::trim(cx),
            Event::StandsAside => self.doubted[node] = true,
            Event::TakesPart => self.doubted[node] = false,
            Event::Halted(error) => cx
                .fail(format!("every snapshot must be readable, but decoding one failed: {error}")),
            _ => {}
        }
    }

    fn crashed(&mut self, node: usize, _: Loss, _: &mut HostCx<'_, Self>) {
        self.seen[node] = None;
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(member) = view.machine(node) else { return Vec::new() };
        super::state::lines(&member.cluster)
    }

    fn mentions(&self, venture: &MultiClusterOp) -> Vec<usize> {
        match *venture {
            MultiClusterOp::Add(node, ..)
            | MultiClusterOp::Remove(node, _)
            | MultiClusterOp::Promote(node) => {
                vec![node]
            }
            _ => Vec::new(),
        }
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(ClusterNode { cluster, seen, .. }) = view.machine(node) else { return Ok(()) };
        seen.verdict(node)?;
        let Some(id) = cluster.id() else { return Ok(()) };
        let leads = |(node, it): &(usize, &ClusterNode)| {
            it.cluster.id() == Some(id) && it.cluster.leads(view.monotonic(*node)).is_some()
        };
        if view.machines().filter(leads).count() > 1 {
            return Err(format!("a cluster must have at most one leader: {id:?} has several"));
        }
        let at = Some((id, cluster.registry().revision()));
        let blank = cluster.role() == Role::Witness || cluster.log().is_blank();
        if blank || std::mem::replace(&mut self.seen[node], at) == at {
            return Ok(());
        }
        self.agrees(id, cluster.registry()).map_err(|why| format!("node {node}: {why}"))
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        match view.machines().find(|(_, member)| member.waiting() > 0) {
            Some((node, _)) => Err(format!(
                "every request must be answered by the end: node {node} still has an unanswered request"
            )),
            None => Ok(()),
        }
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let takes_part = |(_, it): &(usize, &ClusterNode)| it.cluster.stands_aside().is_none();
        view.machines().filter(takes_part).try_for_each(|(node, member)| {
            if !trims(node) {
                final_state::check_truncated_journals(node, &self.boot(node), view)?;
            }
            final_state::would_restart(node, &member.cluster, self.boot(node).cluster, view)
        })
    }
}

fn venture(rng: &mut Rng) -> MultiClusterOp {
    let other = rng.below(NODES as u64) as usize;
    // Some requests time out before the node that they name can reply.
    let ms = if rng.below(4) == 0 { 1 + rng.below(12) } else { 300 + rng.below(2_000) } as u16;
    match rng.below(40) {
        0 | 1 => MultiClusterOp::Found,
        2..7 => MultiClusterOp::Add(other, MemberRole::Voter, ms),
        7..12 => MultiClusterOp::Add(other, MemberRole::Witness, ms),
        12 | 13 => MultiClusterOp::Add(other, MemberRole::Learner, ms),
        14..21 => MultiClusterOp::Remove(other, ms),
        21 => MultiClusterOp::Promote(other),
        22 => MultiClusterOp::HandOver,
        23 | 24 => MultiClusterOp::Dissolve,
        25..29 => MultiClusterOp::Recover { rightly: rng.below(3) > 0 },
        29 if rng.below(2) == 0 => MultiClusterOp::Doubt(true),
        29..32 => MultiClusterOp::Doubt(false),
        32 => MultiClusterOp::Watch,
        _ => MultiClusterOp::Write,
    }
}

pub(super) fn cluster_several(seed: u64) -> (MultiCluster, Plan<MultiClusterOp>) {
    let mut rng = Rng::stream(seed, "several", 0);
    let active = SimTime::secs(ACTIVE_S);
    let mut plan = if seed % 3 == 2 { Plan::new(active) } else { Plan::calm(active) };
    (plan.poll_us, plan.swarm.sync_us) = (ms(50), Span::new(1_000, 20_000));
    plan = plan.op(SimTime::ms(100), 0, MultiClusterOp::Found);
    let node = |rng: &mut Rng| rng.below(NODES as u64) as usize;
    let when = |rng: &mut Rng| SimTime(rng.within(Span::new(secs(1), active.0)));
    for _ in 0..220 {
        let (at, node, venture) = (when(&mut rng), node(&mut rng), venture(&mut rng));
        plan = plan.op(at, node, venture);
        // While the disk is busy, the records that end one cluster and found the next arrive
        // together.
        if venture == MultiClusterOp::Dissolve && seed % 16 == 11 {
            plan = plan.op(SimTime(at.0 - 100), node, MultiClusterOp::Write);
            plan = plan.op(at.after_us(100), node, MultiClusterOp::Write);
            plan = plan.op(at.after_us(200), node, MultiClusterOp::Found);
        }
    }
    for _ in 0..rng.below(3) {
        let (at, alone) = (when(&mut rng), node(&mut rng));
        let cut = Fault::split(&[alone], &others(NODES, alone));
        plan = plan.fault(at, cut.lasting(secs(4) + rng.below(secs(3))));
        // The node may crash with any prefix of its recovery records durable.
        let (within, down_us) = (When::Unsynced { within_us: ms(100) }, ms(1 + rng.below(300)));
        let crash = Fault::Crash { node: alone, when: within, loses: Loses::Drawn, down_us };
        if rng.below(2) == 0 {
            plan = plan.fault(at.after_us(ms(3_850)), crash);
        }
        plan = plan.op(at.after_us(ms(3_900)), alone, MultiClusterOp::Recover { rightly: true });
    }
    (MultiCluster::default(), plan)
}
