//! A cluster loses its majority, and an operator forces recovery on a survivor. The other nodes
//! have crashed, or were only partitioned and are still committing. All of them return.
//!
//! Properties: each cluster id has at most one leader. Every revision, and so every fencing token,
//! of the new cluster exceeds all that the old one ever issues. An acknowledged write in the
//! survivor's log is in its registry. No watch resumes in the new cluster from a revision of the
//! old one. At the end all nodes are equal members of one cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::cluster::{
    ClientRequest, Cluster, ClusterId, Command, Config, Error, Event, MemberRole, Request,
};
use quorate_core::log::{Payload, Timing};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, Time};
use quorate_core::registry::{self, Query, Reply};
use quorate_sim::{Fault, HostCx, Loses, Loss, Plan, Rng, SimTime, System, View, When, ms, secs};
use serde::{Deserialize, Serialize};

use super::multi_cluster::{self, MultiCluster, cluster_several};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 2] = {
    let [lost] = scenarios! { "cluster", ForcedRecovery;
        cluster_lost "a majority crashes or is partitioned, one node is recovered by force, and the majority returns" ["recovered", "old cluster still committing", "left"];
    };
    let [several] = scenarios! { "cluster", MultiCluster;
        cluster_several "uncoordinated operators found, grow, shrink, dissolve and forcibly recover clusters" [];
    };
    [lost, several.reaching(multi_cluster::MARKS)]
};

/// An operation of a client or an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum RecoveryOp {
    /// Writes a unique key.
    Write,
    /// Takes the operator's next step: founds the cluster, forces recovery, or adds a node that is
    /// in no cluster.
    LookAfter,
}

/// The purpose of a pending request.
#[derive(Clone, Debug)]
enum RecoveryRequest {
    Write(Bytes),
    Other,
}

/// The cluster under test.
#[derive(Clone, Debug)]
pub(crate) struct ForcedRecovery {
    nodes: usize,
    /// The time by which all nodes should be members. Recovery is attempted only later.
    formed_at: SimTime,
    tickets: u64,
    awaited: SortedMap<u64, (usize, RecoveryRequest)>,
    /// The acknowledged keys, by cluster id and revision.
    written: SortedMap<ClusterId, SortedMap<u64, Bytes>>,
    /// When each node last knew of a leader or started, by its own clock.
    led: Vec<Time>,
    /// The keys that must survive the pending forced recovery.
    held: SortedSet<Bytes>,
    /// The keys that the cluster must have at the end.
    kept: SortedSet<Bytes>,
}

impl ForcedRecovery {
    fn ask(&mut self, request: Request, awaited: RecoveryRequest, cx: &mut HostCx<'_, Self>) {
        self.tickets += 1;
        let (ticket, timeout_ms) = (self.tickets, 1_500);
        if cx.command(Command::Ask(vec![ClientRequest { ticket, timeout_ms, request }])) {
            self.awaited.insert(ticket, (cx.node(), awaited));
        }
    }

    fn write(&mut self, cx: &mut HostCx<'_, Self>) {
        let key = Bytes::from(format!("key {};", self.tickets));
        let (lease, previous, fence) = (None, None, None);
        let value = Bytes::new();
        let put = registry::Command::Put { key: key.clone(), value, lease, previous, fence };
        self.ask(Request::Change(put), RecoveryRequest::Write(key), cx);
    }

    fn look_after(&mut self, cx: &mut HostCx<'_, Self>) {
        let (view, node) = (cx.view(), cx.node());
        let Some(cluster) = view.machine(node) else { return };
        if cluster.id().is_none() {
            // Only node 0 founds a cluster. The others are added.
            if self.written.is_empty() && node == 0 {
                self.tickets += 1;
                cx.command(Command::Init { ticket: self.tickets });
                self.awaited.insert(self.tickets, (node, RecoveryRequest::Other));
            }
            return;
        }
        let voters = cluster.log().members().voters.iter().copied();
        let without: BTreeSet<NodeId> = voters.filter(|voter| *voter != view.id(node)).collect();
        if view.now() > self.formed_at && cluster.is_lost(&without).is_ok() {
            self.held = self.held(cluster);
            self.tickets += 1;
            self.awaited.insert(self.tickets, (node, RecoveryRequest::Other));
            cx.command(Command::Recover { ticket: self.tickets, without });
            return;
        }
        let outside = |(_, other): &(usize, &Cluster)| other.id().is_none();
        let other = view.machines().find(outside).map(|(other, _)| view.id(other));
        if let Some(node) = other {
            self.ask(Request::Add { node, seat: MemberRole::Voter }, RecoveryRequest::Other, cx);
        }
    }

    /// Returns the keys acknowledged in this node's cluster that are in its log or registry.
    fn held(&self, cluster: &Cluster) -> SortedSet<Bytes> {
        let written = cluster.id().and_then(|id| self.written.get(&id));
        let in_log = |index: u64, key: &Bytes| match cluster.log().get(index).map(|it| &it.payload)
        {
            Some(Payload::Data(data)) => data.windows(key.len()).any(|part| part == key),
            _ => holds(cluster, key),
        };
        let written = written.into_iter().flatten();
        let retained = written.filter(|(index, key)| in_log(**index, key));
        retained.map(|(_, key)| key.clone()).collect()
    }

    fn answered(
        &mut self,
        awaited: RecoveryRequest,
        result: Result<Reply, Error>,
        cx: &HostCx<'_, Self>,
    ) {
        let view = cx.view();
        let Some(cluster) = view.machine(cx.node()) else { return };
        if let (RecoveryRequest::Write(key), Ok(Reply::Written { revision, .. })) =
            (awaited, result)
        {
            let Some(id) = cluster.id() else { return };
            if self.written.keys().any(|other| other.succeeds(&id)) {
                cx.mark("old cluster still committing");
            } else {
                self.kept.insert(key.clone());
            }
            self.written.entry(id).or_default().insert(revision, key);
        }
    }

    /// Checks that forced recovery requires three seconds without a leader, and that all other
    /// voters are named.
    fn is_lost_rightly(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let (Some(cluster), now) = (view.machine(node), view.monotonic(node)) else {
            return Ok(());
        };
        let other = cluster.log().leader().is_some_and(|leader| leader.node != view.id(node));
        if other || cluster.leads(now).is_some() {
            self.led[node] = now;
        }
        let mut without = cluster.log().members().voters.clone();
        without.remove(&view.id(node));
        if cluster.is_lost(&without).is_ok() && now < self.led[node].after_us(secs(3)) {
            return Err(format!(
                "forced recovery must require 3 s without a leader: node {node} would allow it sooner"
            ));
        }
        if without.pop_first().is_some() && cluster.is_lost(&without).is_ok() {
            return Err(format!(
                "forced recovery must require all other voters to be named: node {node} would allow it with one omitted"
            ));
        }
        Ok(())
    }

    /// Checks that a watch cannot resume after the last write of a lost cluster.
    fn ends_old_watches(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(cluster) = view.machine(node).filter(|it| it.registry().revision() > 0) else {
            return Ok(());
        };
        let lost =
            self.written.iter().filter(|(old, _)| cluster.id().is_some_and(|id| id.succeeds(old)));
        match lost.filter_map(|(_, written)| written.keys().next_back()).max() {
            Some(seen) if cluster.registry().changes(seen + 1).is_ok() => Err(format!(
                "a watch must not resume across a forced recovery: node {node} would resume after \
                 revision {seen} of the lost cluster"
            )),
            _ => Ok(()),
        }
    }

    /// Records a forced recovery when a node first appears in the new cluster. Writes that the
    /// survivor did not have are lost from then on.
    fn goes_on(&mut self, node: usize, view: &View<'_, Self>) {
        if let Some(id) = view.machine(node).and_then(Cluster::id)
            && !self.written.contains_key(&id)
            && self.written.keys().any(|lost| id.succeeds(lost))
        {
            view.mark("recovered");
            self.written.insert(id, SortedMap::new());
            self.kept = std::mem::take(&mut self.held);
        }
    }
}

fn holds(cluster: &Cluster, key: &Bytes) -> bool {
    let found = cluster.registry().query(&Query::Get { key: key.clone() });
    matches!(found, Ok(Reply::Value { item: Some(_), .. }))
}

/// Returns each node that considers itself leader by its own clock, with its cluster.
fn leaders(view: &View<'_, ForcedRecovery>) -> Vec<(ClusterId, usize)> {
    let leads = |(node, cluster): (usize, &Cluster)| {
        cluster.leads(view.monotonic(node)).and_then(|_| Some((cluster.id()?, node)))
    };
    view.machines().filter_map(leads).collect()
}

impl System for ForcedRecovery {
    type Machine = Cluster;
    type Op = RecoveryOp;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, node: usize) -> Cluster {
        Cluster::new(Config {
            timing: Timing { heartbeat_us: 30_000, election_us: 300_000 },
            priority: node as u8 * 40,
            compact_entries: 40,
            keep_entries: 10,
        })
        .rising_on_request()
    }

    fn op(&mut self, _: usize, deed: RecoveryOp, cx: &mut HostCx<'_, Self>) {
        match deed {
            RecoveryOp::Write => self.write(cx),
            RecoveryOp::LookAfter => self.look_after(cx),
        }
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        match event {
            Event::Answer { ticket, result } => {
                if let Some((_, awaited)) = self.awaited.remove(&ticket) {
                    self.answered(awaited, result, cx);
                }
            }
            Event::Encode { ticket, state } => {
                cx.command_after(ms(5), Command::Encoded { ticket, data: state.encode() });
            }
            Event::Left(_) => cx.mark("left"),
            Event::Halted(error) => cx
                .fail(format!("every snapshot must be readable, but decoding one failed: {error}")),
            _ => {}
        }
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.led[node] = cx.view().monotonic(node);
    }

    fn crashed(&mut self, node: usize, _: Loss, _: &mut HostCx<'_, Self>) {
        self.awaited.retain(|_, (at, _)| *at != node);
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        view.machine(node).map_or(Vec::new(), super::state::lines)
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.goes_on(node, view);
        self.is_lost_rightly(node, view)?;
        self.ends_old_watches(node, view)?;
        let leaders = leaders(view);
        let clusters: SortedSet<ClusterId> = leaders.iter().map(|(id, _)| *id).collect();
        if clusters.len() < leaders.len() {
            return Err(format!(
                "a cluster must have at most one leader: found (cluster, node) {leaders:?}"
            ));
        }
        let edges =
            |of: &SortedMap<u64, Bytes>| Some((*of.keys().next()?, *of.keys().next_back()?));
        for (new, written) in &self.written {
            for (old, before) in self.written.iter().filter(|(old, _)| new.succeeds(old)) {
                if let (Some((first, _)), Some((_, last))) = (edges(written), edges(before))
                    && first <= last
                {
                    return Err(format!(
                        "a recovered cluster's revisions must exceed the lost cluster's: {new:?} \
                         issued revision {first}, and {old:?} issued revision {last}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let [(id, leader)] = leaders(view)[..] else {
            return Err("exactly one node must lead at the end: found none or several".to_owned());
        };
        let first =
            view.machine(leader).ok_or("the leader must be running at the end, but it is down")?;
        if first.log().members().voters.len() < self.nodes {
            return Err("every node must be a voter at the end: some are not".to_owned());
        }
        let same =
            |cluster: &Cluster| cluster.id() == Some(id) && cluster.registry() == first.registry();
        if let Some((node, cluster)) = view.machines().find(|(_, cluster)| !same(cluster)) {
            return Err(format!(
                "every node must end with the leader's cluster and registry: node {node}, in cluster {:?}, differs",
                cluster.id()
            ));
        }
        match self.kept.iter().find(|key| !holds(first, key)) {
            Some(lost) => {
                Err(format!("an acknowledged write must not be lost: key {lost:?} is missing"))
            }
            None => Ok(()),
        }
    }
}

/// When the majority is lost, in milliseconds. The cluster has formed by then.
const LOST_MS: u64 = 6_000;

fn cluster_lost(seed: u64) -> (ForcedRecovery, Plan<RecoveryOp>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let mut rng = Rng::stream(seed, "lost", 0);
    let mut plan = Plan::calm(SimTime::secs(22));
    plan.poll_us = ms(50);
    plan.swarm.sync_us = quorate_sim::Span::new(1_000, 40_000);
    for when in (500..LOST_MS - 500).step_by(300) {
        plan = plan.op(SimTime::ms(when), 0, RecoveryOp::LookAfter);
    }
    let survivor = rng.below(nodes as u64) as usize;
    let others: Vec<usize> = (0..nodes).filter(|node| *node != survivor).collect();
    let away_us = secs(7) + rng.below(secs(6));
    let when = SimTime::ms(LOST_MS + rng.below(200));
    // A crashed majority stops committing, but a partitioned one continues.
    plan = match rng.below(2) {
        0 => others.iter().fold(plan, |plan, node| {
            let after_us = rng.below(ms(30));
            plan.fault(when.after_us(after_us), Fault::crash(*node).lasting(away_us))
        }),
        _ => plan.fault(when, Fault::split(&[survivor], &others).lasting(away_us)),
    };
    // These late writes may be acknowledged before the survivor learns that they are committed.
    for node in (0..nodes).chain(0..nodes) {
        plan = plan.op(SimTime(when.0 - rng.below(ms(40))), node, RecoveryOp::Write);
    }
    for _ in 0..120 {
        let when = SimTime(ms(2_000) + rng.below(secs(20)));
        plan = plan.op(when, rng.below(nodes as u64) as usize, RecoveryOp::Write);
    }
    // The operator keeps acting until all nodes are members again. The survivor may crash at any
    // point.
    for when in (LOST_MS + 1_000..60_000).step_by(400) {
        plan = plan.op(SimTime::ms(when), survivor, RecoveryOp::LookAfter);
    }
    for _ in 0..rng.below(4) {
        let within = When::Unsynced { within_us: ms(1_500) };
        let down_us = ms(5 + rng.below(500));
        let crash = Fault::Crash { node: survivor, when: within, loses: Loses::Drawn, down_us };
        plan = plan.fault(SimTime::ms(LOST_MS + 3_000 + rng.below(3_000)), crash);
    }
    let lost = ForcedRecovery {
        nodes,
        formed_at: SimTime::ms(LOST_MS),
        tickets: 0,
        led: vec![Time::ZERO; nodes],
        awaited: SortedMap::new(),
        written: SortedMap::new(),
        held: SortedSet::new(),
        kept: SortedSet::new(),
    };
    (lost, plan)
}
