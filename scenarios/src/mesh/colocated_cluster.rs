//! A cluster that runs on the mesh's nodes, as in production: both share one state machine, disk
//! and link. The cluster receives only from peers that the mesh has admitted, and its records are
//! interleaved with the store's.
//!
//! Clients write unique values and read them. After each step:
//!
//! - At most one node leads, each judged by its own clock.
//! - All nodes apply the same change at each revision.
//! - Acknowledged writes are applied, and writes reported as failed are not.
//! - A read sees every write acknowledged before it.
//!
//! At the end there is one leader, and all nodes have the same registry.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::cluster::{
    self, ClientRequest, Error, MemberRole, Read, Request, SuspensionState,
};
use quorate_core::log::Timing;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Command, Record};
use quorate_core::registry::{self, Query, Reply};
use quorate_sim::{HostCx, Log, System as _, View, ms};
use serde::{Deserialize, Serialize};

use super::{Actor, ActorCommand, Mesh};
use crate::coordination::{CommittedHistory, key};

/// How long a client waits for an answer, in milliseconds.
const TIMEOUT_MS: u64 = 2_000;
/// Delay before a failed request to add a node is retried.
const AGAIN_US: u64 = ms(200);

/// A client request to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClusterCall {
    /// Writes a key.
    Put(u8),
    /// Reads a key linearizably.
    Get(u8),
    /// Transfers leadership.
    HandOver,
    /// Repairs a voter that is barred from voting, by removing it and adding it again.
    LookAfter(usize),
}

/// A request that is waiting for its response.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    Init,
    Seat(usize),
    Put {
        key: u8,
        value: u64,
    },
    /// A read; `least` is the highest revision acknowledged when it was issued.
    Get {
        key: u8,
        least: u64,
    },
    Other,
}

/// The cluster's state, as an outside observer knows it.
#[derive(Clone, Debug)]
pub(super) struct MeshCluster {
    founded: bool,
    seated: BTreeSet<usize>,
    tickets: u64,
    awaited: SortedMap<u64, (usize, Awaited)>,
    values: u64,
    /// The highest acknowledged revision.
    acknowledged: u64,
    failed: Vec<(u8, u64)>,
    /// Acknowledged writes not yet observed in a registry. A removed leader responds in the same
    /// step in which it leaves and discards its state.
    done: Vec<(u8, u64, u64)>,
    truth: CommittedHistory,
    /// The revision that each node has applied.
    seen: Vec<u64>,
    /// For each node, the log position before which all cluster records have been deleted.
    dropped: Vec<u64>,
    /// Nodes whose removal from the cluster was requested, and whose registry may therefore reset.
    leaves: BTreeSet<usize>,
}

/// Returns the cluster configuration of a node.
pub(super) fn config(node: usize) -> cluster::Config {
    cluster::Config {
        timing: Timing { heartbeat_us: 30_000, election_us: 300_000 },
        priority: node as u8 * 40,
        compact_entries: 60,
        keep_entries: 15,
    }
}

impl MeshCluster {
    pub(super) fn new(nodes: usize) -> MeshCluster {
        MeshCluster {
            founded: false,
            seated: BTreeSet::from([0]),
            tickets: 0,
            awaited: SortedMap::new(),
            values: 0,
            acknowledged: 0,
            failed: Vec::new(),
            done: Vec::new(),
            truth: CommittedHistory::default(),
            seen: vec![0; nodes],
            dropped: vec![0; nodes],
            leaves: BTreeSet::new(),
        }
    }

    /// Forgets the pending requests of a crashed node.
    pub(super) fn crashed(&mut self, node: usize) {
        self.seen[node] = 0;
        self.awaited.retain(|_, (at, _)| *at != node);
    }

    fn ask(
        &mut self,
        after_us: u64,
        awaited: Awaited,
        request: Request,
        cx: &mut HostCx<'_, Mesh>,
    ) {
        self.tickets += 1;
        let (ticket, timeout_ms) = (self.tickets, TIMEOUT_MS);
        let command = cluster::Command::Ask(vec![ClientRequest { ticket, timeout_ms, request }]);
        if cx.command_after(after_us, ActorCommand::Node(Command::Cluster(command))) {
            self.awaited.insert(ticket, (cx.node(), awaited));
        }
    }

    fn seat(&mut self, after_us: u64, node: usize, cx: &mut HostCx<'_, Mesh>, mesh: &Mesh) {
        let add = Request::Add { node: mesh.id(node), seat: MemberRole::Voter };
        self.ask(after_us, Awaited::Seat(node), add, cx);
    }

    /// Checks the revisions that a node has applied since the last call.
    fn learn(&mut self, node: usize, view: &View<'_, Mesh>) -> Result<(), String> {
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let registry = actor.node.cluster().registry();
        let (mut seen, revision) = (self.seen[node], registry.revision());
        if revision < seen {
            if !self.leaves.contains(&node) {
                return Err(format!(
                    "a registry's revision must never decrease: node {node} went from {seen} to {revision}"
                ));
            }
            (self.seen[node], seen) = (0, 0);
        }
        if revision > seen {
            self.seen[node] = revision;
            self.truth.learn(registry, seen).map_err(|reason| format!("node {node}: {reason}"))?;
        }
        for (key, value, revision) in self.done.extract_if(.., |done| done.2 <= revision) {
            let at = self.truth.written(key, value).map(|item| item.mod_revision);
            if at != Some(revision) {
                return Err(format!(
                    "a write must be applied at its acknowledged revision: for k{key} = {value}, \
                     expected revision {revision}, found {at:?}"
                ));
            }
        }
        Ok(())
    }

    fn answered(
        &mut self,
        awaited: Awaited,
        result: &Result<Reply, Error>,
        cx: &HostCx<'_, Mesh>,
    ) -> Result<(), String> {
        match (awaited, result) {
            (Awaited::Put { key, value }, Ok(Reply::Written { revision, .. })) => {
                self.done.push((key, value, *revision));
                self.acknowledged = self.acknowledged.max(*revision);
                cx.mark("registry written");
            }
            (Awaited::Put { .. }, Err(Error::Unknown(_))) => cx.mark("unknown"),
            (Awaited::Put { key, value }, Err(_)) => self.failed.push((key, value)),
            (Awaited::Get { key: of, least }, Ok(Reply::Value { revision, item })) => {
                let expected = self.truth.at(&key(of), *revision);
                if *revision < least || expected != item.as_ref() {
                    return Err(format!(
                        "a read must return the latest acknowledged write: for k{of}, expected \
                         {expected:?} at revision {least} or later, found {item:?} at revision \
                         {revision}"
                    ));
                }
                cx.mark("registry read");
            }
            _ => {}
        }
        Ok(())
    }
}

impl Mesh {
    /// Records that a node removed from the mesh also leaves the cluster.
    pub(super) fn leaves_cluster(&mut self, node: usize) {
        if let Some(colocated) = &mut self.beside {
            colocated.leaves.insert(node);
        }
    }

    /// Issues a client request at the current node.
    pub(super) fn call(&mut self, call: ClusterCall, cx: &mut HostCx<'_, Self>) {
        let Some(colocated) = &mut self.beside else { return };
        match call {
            ClusterCall::Put(of) => {
                colocated.values += 1;
                let value = colocated.values;
                let (lease, previous, fence) = (None, None, None);
                let (key, bytes) = (key(of), Bytes::from(value.to_string()));
                let put = registry::Command::Put { key, value: bytes, lease, previous, fence };
                colocated.ask(0, Awaited::Put { key: of, value }, Request::Change(put), cx);
            }
            ClusterCall::Get(of) => {
                let (query, read) = (Query::Get { key: key(of) }, Read::Linearizable);
                let awaited = Awaited::Get { key: of, least: colocated.acknowledged };
                colocated.ask(0, awaited, Request::Query { query, read }, cx);
            }
            ClusterCall::HandOver => {
                colocated.ask(0, Awaited::Other, Request::HandOver { to: None }, cx);
            }
            ClusterCall::LookAfter(old) => {
                let view = cx.view();
                let suspension = view.machine(old).and_then(|it| it.node.cluster().stands_aside());
                let node = view.id(old);
                let request = match suspension {
                    Some(SuspensionState::Member) => {
                        colocated.leaves.insert(old);
                        Request::Remove { node }
                    }
                    Some(SuspensionState::Removed) => {
                        Request::Add { node, seat: MemberRole::Voter }
                    }
                    Some(SuspensionState::Unheard) | None => return,
                };
                colocated.ask(0, Awaited::Other, request, cx);
            }
        }
    }

    /// When node 0 starts, creates the cluster or adds the missing members.
    pub(super) fn add_all_voters(&mut self, cx: &mut HostCx<'_, Self>) {
        let Some(mut colocated) = self.beside.take() else { return };
        if cx.node() == 0 && !colocated.founded {
            colocated.awaited.insert(0, (0, Awaited::Init));
            cx.command(ActorCommand::Node(Command::Cluster(cluster::Command::Init { ticket: 0 })));
        } else if cx.node() == 0 {
            let seated = colocated.seated.clone();
            let missing = (0..self.nodes).filter(|node| !seated.contains(node));
            missing.for_each(|node| colocated.seat(0, node, cx, self));
        }
        self.beside = Some(colocated);
    }

    /// Handles an event from the node's cluster.
    pub(super) fn on_cluster_event(&mut self, event: cluster::Event, cx: &mut HostCx<'_, Self>) {
        let node = cx.node();
        let Some(mut colocated) = self.beside.take() else { return };
        if let Err(reason) = colocated.learn(node, &cx.view()) {
            cx.fail(reason);
        }
        match event {
            cluster::Event::Answer { ticket, result } => match colocated.awaited.remove(&ticket) {
                None => cx.fail("every response must match a pending request: this one has none"),
                Some((_, Awaited::Init)) => {
                    colocated.founded = true;
                    (1..self.nodes).for_each(|node| colocated.seat(0, node, cx, self));
                }
                Some((_, Awaited::Seat(node))) if result.is_ok() => {
                    colocated.seated.insert(node);
                }
                Some((_, Awaited::Seat(node))) => colocated.seat(AGAIN_US, node, cx, self),
                Some((_, awaited)) => {
                    if let Err(reason) = colocated.answered(awaited, &result, cx) {
                        cx.fail(reason);
                    }
                }
            },
            cluster::Event::Encode { ticket, state } => {
                let data = state.encode();
                let after_us = cx.rng().below(ms(300));
                let encoded = cluster::Command::Encoded { ticket, data };
                cx.command_after(after_us, ActorCommand::Node(Command::Cluster(encoded)));
            }
            cluster::Event::Covered => {
                cx.mark("covered");
                colocated.dropped[node] = drop_records(colocated.dropped[node], cx);
            }
            cluster::Event::Stopped(_) => cx.mark("stopped"),
            cluster::Event::StandsAside => cx.mark("barred from voting"),
            cluster::Event::TakesPart => cx.mark("voting again"),
            cluster::Event::Halted(error) => {
                cx.fail(format!("a snapshot cannot be read: {error}"));
            }
            _ => {}
        }
        self.beside = Some(colocated);
    }

    /// Checks that a node stops voting when a peer returns one of its own entries: its disk,
    /// including its promises, was rolled back.
    pub(super) fn given_back(&self, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        let votes = |actor: &Actor| actor.node.cluster().stands_aside().is_none();
        if self.beside.is_some() && view.machine(cx.node()).is_some_and(votes) {
            cx.fail("a node whose disk was rolled back must stop voting: it still votes, although it may have lost promises");
        }
    }

    /// Returns the index in the node's log of the store record at `position`.
    pub(super) fn log_index(&self, position: u64, log: &Log<Record>) -> Option<u64> {
        // After an fsync that lied, the last record may be lost and its position reused.
        let last = log.len().checked_sub(1).and_then(|at| log.get(at));
        let has_moved = matches!(last, Some(Record::Store(it)) if it.position + 1 < log.len());
        let own = self.beside.is_none().then_some(position);
        if own.is_some() && !has_moved {
            return own;
        }
        let is = |record: &Record| matches!(record, Record::Store(it) if it.position == position);
        (position..log.len()).find(|at| log.get(*at).is_some_and(is)).or(own)
    }

    /// Checks the cluster's invariants after a step of `node`.
    pub(super) fn check_cluster(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(colocated) = &mut self.beside else { return Ok(()) };
        colocated.learn(node, view)?;
        match &leaders(view)[..] {
            [] | [_] => Ok(()),
            many => Err(format!("at most one node may lead at a time: nodes {many:?} all lead")),
        }
    }

    /// Checks the cluster after all faults have ended.
    pub(super) fn check_cluster_in_the_end(&self, view: &View<'_, Self>) -> Result<(), String> {
        let Some(colocated) = &self.beside else { return Ok(()) };
        let [leader] = leaders(view)[..] else {
            return Err("a healed cluster must have exactly one leader: it does not".to_owned());
        };
        let nodes = self.honest(view);
        if !colocated.founded || nodes.iter().any(|node| !colocated.seated.contains(node)) {
            return Err(
                "every honest node must end as a cluster member: at least one was never added"
                    .to_owned(),
            );
        }
        let counts = |node: &usize| {
            let leader = view.machine(leader);
            leader.is_some_and(|actor| actor.node.cluster().counts(&self.id(*node)))
        };
        if let Some(node) =
            self.expect.cut.iter().find(|node| !nodes.contains(node) && counts(node))
        {
            return Err(format!(
                "a node removed from the mesh must lose its vote in the cluster: node {node} still has one"
            ));
        }
        if let Some((key, value, revision)) = colocated.done.first() {
            return Err(format!(
                "an acknowledged write must be applied: no node has k{key} = {value} at revision {revision}"
            ));
        }
        let registry = |node: usize| Some(view.machine(node)?.node.cluster().registry());
        if let Some(node) = nodes.iter().find(|node| registry(**node) != registry(leader)) {
            return Err(format!(
                "all registries must converge: that of node {node} differs from the leader's"
            ));
        }
        let done = |(key, value): &&(u8, u64)| colocated.truth.written(*key, *value).is_some();
        if let Some((key, value)) = colocated.failed.iter().find(done) {
            return Err(format!(
                "a write reported as failed must not be applied: k{key} = {value} was"
            ));
        }
        let lookup = |item: &registry::Item| {
            let found = registry(leader)?.query(&Query::Get { key: item.key.clone() });
            match found {
                Ok(Reply::Value { item, .. }) => item,
                _ => None,
            }
        };
        match colocated.truth.items().into_iter().find(|item| lookup(item).as_ref() != Some(item)) {
            Some(lost) => Err(format!(
                "an applied write must not be lost: the leader's registry is missing {lost:?}"
            )),
            None => Ok(()),
        }
    }
}

/// Deletes the cluster records before the last durable one that holds the full state, as a journal
/// does. Returns that record's index.
fn drop_records(from: u64, cx: &mut HostCx<'_, Mesh>) -> u64 {
    let of_cluster = |at: u64| match cx.read(at) {
        Some(Record::Cluster(record)) => Some(record.begins()),
        _ => None,
    };
    let durable = cx.view().durable(cx.node());
    let Some(last) = (from..durable).rev().find(|at| of_cluster(*at) == Some(true)) else {
        return from;
    };
    let old: Vec<u64> = (from..last).filter(|at| of_cluster(*at).is_some()).collect();
    old.into_iter().for_each(|at| cx.forget(at));
    last
}

/// Returns the nodes that believe that they lead, each by its own clock.
fn leaders(view: &View<'_, Mesh>) -> Vec<usize> {
    let leads = |node: usize| view.machine(node)?.node.cluster().leads(view.monotonic(node));
    (0..view.nodes()).filter(|node| leads(*node).is_some()).collect()
}
