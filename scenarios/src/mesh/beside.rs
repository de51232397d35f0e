//! A cluster beside a mesh, as production has them: one machine, one disk and one link for both. A node's
//! cluster hears of those alone whom its mesh has let in, and its records stand between the store's.
//!
//! Its clients are simple: they write values that are never written twice, and read. From what they were
//! answered and what the nodes' registries say, it knows what must hold after every step: one leads at most, each by
//! its own clock; what one node has applied at a revision every other has; what was acknowledged is there, what was
//! said to have failed is not, and a read sees what was acknowledged before it. In the end one leads, and all have
//! the same registry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::cluster::{self, Asked, Error, Read, Request, Seat, Standing};
use quorate_core::log::Timing;
use quorate_core::node::{Command, Record};
use quorate_core::registry::{self, Query, Reply};
use quorate_sim::{HostCx, Log, System as _, View, ms};
use serde::{Deserialize, Serialize};

use super::{Actor, Ask, Mesh};
use crate::coordination::{Truth, key};

/// How long a client waits for an answer, in milliseconds.
const TIMEOUT_MS: u64 = 2_000;
/// How long after an error a node is added again.
const AGAIN_US: u64 = ms(200);

/// What a client asks of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Call {
    /// Writes a key.
    Put(u8),
    /// Reads a key as it is now.
    Get(u8),
    /// Hands the lead over.
    HandOver,
    /// Looks after a node that stands aside: has it removed, and then added again.
    LookAfter(usize),
}

/// What waits for an answer.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    Init,
    Seat(usize),
    Put {
        key: u8,
        value: u64,
    },
    /// What had been acknowledged when it was asked.
    Get {
        key: u8,
        least: u64,
    },
    Other,
}

/// The cluster, as an outsider knows it.
#[derive(Clone, Debug)]
pub(super) struct Beside {
    founded: bool,
    seated: BTreeSet<usize>,
    tickets: u64,
    awaited: BTreeMap<u64, (usize, Awaited)>,
    values: u64,
    /// Up to where a write was acknowledged.
    acknowledged: u64,
    failed: Vec<(u8, u64)>,
    /// Writes that were answered, and have not been seen yet: a leader that was removed answers in the step in
    /// which it leaves, and forgets.
    done: Vec<(u8, u64, u64)>,
    truth: Truth,
    /// What each node has applied.
    seen: Vec<u64>,
    /// Before which place each node's log holds nothing of the cluster's any more.
    dropped: Vec<u64>,
    /// Who was to leave the cluster, and may begin anew.
    leaves: BTreeSet<usize>,
}

/// How a node's part in the cluster is set up.
pub(super) fn config(node: usize) -> cluster::Config {
    cluster::Config {
        timing: Timing { heartbeat_us: 30_000, election_us: 300_000 },
        priority: node as u8 * 40,
        compact_entries: 60,
        keep_entries: 15,
    }
}

impl Beside {
    pub(super) fn new(nodes: usize) -> Beside {
        Beside {
            founded: false,
            seated: BTreeSet::from([0]),
            tickets: 0,
            awaited: BTreeMap::new(),
            values: 0,
            acknowledged: 0,
            failed: Vec::new(),
            done: Vec::new(),
            truth: Truth::default(),
            seen: vec![0; nodes],
            dropped: vec![0; nodes],
            leaves: BTreeSet::new(),
        }
    }

    /// What was asked at the node is not answered any more.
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
        let ask = cluster::Command::Ask(vec![Asked { ticket, timeout_ms, request }]);
        if cx.command_after(after_us, Ask::Node(Command::Cluster(ask))) {
            self.awaited.insert(ticket, (cx.node(), awaited));
        }
    }

    fn seat(&mut self, after_us: u64, node: usize, cx: &mut HostCx<'_, Mesh>, mesh: &Mesh) {
        let add = Request::Add { node: mesh.id(node), seat: Seat::Voter };
        self.ask(after_us, Awaited::Seat(node), add, cx);
    }

    /// A node's registry has come farther.
    fn learn(&mut self, node: usize, view: &View<'_, Mesh>) -> Result<(), String> {
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let registry = actor.node.cluster().registry();
        let (mut seen, revision) = (self.seen[node], registry.revision());
        if revision < seen {
            if !self.leaves.contains(&node) {
                return Err(format!("node {node} went from revision {seen} back to {revision}"));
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
                return Err(format!("k{key} becomes {value} at {at:?}, not at {revision}"));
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
                let known = self.truth.at(&key(of), *revision);
                if *revision < least || known != item.as_ref() {
                    return Err(format!(
                        "k{of} at {revision} was read as {item:?}, it was {known:?}; {least} had \
                         been acknowledged"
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
    /// Who is removed from the mesh is no member of the cluster any more either.
    pub(super) fn leaves_cluster(&mut self, node: usize) {
        if let Some(beside) = &mut self.beside {
            beside.leaves.insert(node);
        }
    }

    /// A client does something at a node.
    pub(super) fn call(&mut self, call: Call, cx: &mut HostCx<'_, Self>) {
        let Some(beside) = &mut self.beside else { return };
        match call {
            Call::Put(of) => {
                beside.values += 1;
                let value = beside.values;
                let (lease, previous, fence) = (None, None, None);
                let (key, bytes) = (key(of), Bytes::from(value.to_string()));
                let put = registry::Command::Put { key, value: bytes, lease, previous, fence };
                beside.ask(0, Awaited::Put { key: of, value }, Request::Change(put), cx);
            }
            Call::Get(of) => {
                let (query, read) = (Query::Get { key: key(of) }, Read::Linearizable);
                let awaited = Awaited::Get { key: of, least: beside.acknowledged };
                beside.ask(0, awaited, Request::Query { query, read }, cx);
            }
            Call::HandOver => {
                beside.ask(0, Awaited::Other, Request::HandOver { to: None }, cx);
            }
            Call::LookAfter(old) => {
                let view = cx.view();
                let stands = view.machine(old).and_then(|it| it.node.cluster().stands_aside());
                let node = view.id(old);
                let request = match stands {
                    Some(Standing::Member) => {
                        beside.leaves.insert(old);
                        Request::Remove { node }
                    }
                    Some(Standing::Removed) => Request::Add { node, seat: Seat::Voter },
                    Some(Standing::Unheard) | None => return,
                };
                beside.ask(0, Awaited::Other, request, cx);
            }
        }
    }

    /// Makes the cluster, or has whoever is missing added: all by node 0, which has just started.
    pub(super) fn seat_all(&mut self, cx: &mut HostCx<'_, Self>) {
        let Some(mut beside) = self.beside.take() else { return };
        if cx.node() == 0 && !beside.founded {
            beside.awaited.insert(0, (0, Awaited::Init));
            cx.command(Ask::Node(Command::Cluster(cluster::Command::Init { ticket: 0 })));
        } else if cx.node() == 0 {
            let seated = beside.seated.clone();
            let missing = (0..self.nodes).filter(|node| !seated.contains(node));
            missing.for_each(|node| beside.seat(0, node, cx, self));
        }
        self.beside = Some(beside);
    }

    /// What the node's cluster tells.
    pub(super) fn heard(&mut self, event: cluster::Event, cx: &mut HostCx<'_, Self>) {
        let node = cx.node();
        let Some(mut beside) = self.beside.take() else { return };
        if let Err(reason) = beside.learn(node, &cx.view()) {
            cx.fail(reason);
        }
        match event {
            cluster::Event::Answer { ticket, result } => match beside.awaited.remove(&ticket) {
                None => cx.fail("an answer to what was not asked"),
                Some((_, Awaited::Init)) => {
                    beside.founded = true;
                    (1..self.nodes).for_each(|node| beside.seat(0, node, cx, self));
                }
                Some((_, Awaited::Seat(node))) if result.is_ok() => {
                    beside.seated.insert(node);
                }
                Some((_, Awaited::Seat(node))) => beside.seat(AGAIN_US, node, cx, self),
                Some((_, awaited)) => {
                    if let Err(reason) = beside.answered(awaited, &result, cx) {
                        cx.fail(reason);
                    }
                }
            },
            cluster::Event::Encode { ticket, state } => {
                let data = state.encode();
                let after_us = cx.rng().below(ms(300));
                let encoded = cluster::Command::Encoded { ticket, data };
                cx.command_after(after_us, Ask::Node(Command::Cluster(encoded)));
            }
            cluster::Event::Covered => {
                cx.mark("covered");
                beside.dropped[node] = drop_records(beside.dropped[node], cx);
            }
            cluster::Event::Stopped(_) => cx.mark("stopped"),
            cluster::Event::StandsAside => cx.mark("stands aside"),
            cluster::Event::TakesPart => cx.mark("takes part again"),
            cluster::Event::Halted(error) => {
                cx.fail(format!("a snapshot cannot be read: {error}"));
            }
            _ => {}
        }
        self.beside = Some(beside);
    }

    /// A node has been given back what it had written itself: its disk is an old copy, of its promises too.
    pub(super) fn given_back(&self, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        let votes = |actor: &Actor| actor.node.cluster().stands_aside().is_none();
        if self.beside.is_some() && view.machine(cx.node()).is_some_and(votes) {
            cx.fail("it votes on, and has forgotten what it promised");
        }
    }

    /// Where in the node's log the record stands that has this place in its store.
    pub(super) fn place(&self, position: u64, log: &Log<Record>) -> Option<u64> {
        // After a sync that lied the last record may be gone, and its place is given out again.
        let last = log.len().checked_sub(1).and_then(|at| log.get(at));
        let has_moved = matches!(last, Some(Record::Store(it)) if it.position + 1 < log.len());
        let own = self.beside.is_none().then_some(position);
        if own.is_some() && !has_moved {
            return own;
        }
        let is = |record: &Record| matches!(record, Record::Store(it) if it.position == position);
        (position..log.len()).find(|at| log.get(*at).is_some_and(is)).or(own)
    }

    /// What must hold after every step of `node`.
    pub(super) fn check_cluster(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(beside) = &mut self.beside else { return Ok(()) };
        beside.learn(node, view)?;
        match &leaders(view)[..] {
            [] | [_] => Ok(()),
            many => Err(format!("{many:?} lead")),
        }
    }

    /// What must hold when all is healed.
    pub(super) fn check_cluster_in_the_end(&self, view: &View<'_, Self>) -> Result<(), String> {
        let Some(beside) = &self.beside else { return Ok(()) };
        let [leader] = leaders(view)[..] else { return Err("not one leads".to_owned()) };
        let nodes = self.honest(view);
        if !beside.founded || nodes.iter().any(|node| !beside.seated.contains(node)) {
            return Err("not every node is a member of the cluster".to_owned());
        }
        let counts = |node: &usize| {
            let leader = view.machine(leader);
            leader.is_some_and(|actor| actor.node.cluster().counts(&self.id(*node)))
        };
        if let Some(node) =
            self.expect.cut.iter().find(|node| !nodes.contains(node) && counts(node))
        {
            return Err(format!("node {node} was removed from the mesh, and votes in the cluster"));
        }
        if let Some((key, value, revision)) = beside.done.first() {
            return Err(format!("k{key} became {value} at {revision}, which nobody has"));
        }
        let registry = |node: usize| Some(view.machine(node)?.node.cluster().registry());
        if let Some(node) = nodes.iter().find(|node| registry(**node) != registry(leader)) {
            return Err(format!("node {node} has another registry than the leader"));
        }
        let done = |(key, value): &&(u8, u64)| beside.truth.written(*key, *value).is_some();
        if let Some((key, value)) = beside.failed.iter().find(done) {
            return Err(format!("that k{key} becomes {value} was said to have failed, and it did"));
        }
        let held = |item: &registry::Item| {
            let found = registry(leader)?.query(&Query::Get { key: item.key.clone() });
            match found {
                Ok(Reply::Value { item, .. }) => item,
                _ => None,
            }
        };
        match beside.truth.items().into_iter().find(|item| held(item).as_ref() != Some(item)) {
            Some(lost) => Err(format!("{lost:?} was there, and is not")),
            None => Ok(()),
        }
    }
}

/// Drops what the cluster kept before its last record that is durable and holds all, as a journal does;
/// where that stands.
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

/// Who leads the cluster, each by its own clock.
fn leaders(view: &View<'_, Mesh>) -> Vec<usize> {
    let leads = |node: usize| view.machine(node)?.node.cluster().leads(view.monotonic(node));
    (0..view.nodes()).filter(|node| leads(*node).is_some()).collect()
}
