//! A cluster is backed up under load and restored on two other machines that crash at any point.
//! The original keeps running, and one of its nodes may be partitioned and recovered by force.
//!
//! Properties: a restored node has all keys of the backup with their revisions, or is in no
//! cluster. Every revision of the restored cluster exceeds every revision of the original and of
//! its recovery. A watch from a revision of the original is answered as compacted. At the end both
//! machines are equal voters of the restored cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::cluster::{
    ClientRequest, Cluster, Command, Config, Event, GENERATION, InitialState, MemberRole, Request,
    WatchUpdate, first_revision_after_restore,
};
use quorate_core::log::Timing;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::registry::{self, Item, Query, Reply, Target};
use quorate_sim::{
    Fault, HostCx, Loses, Loss, Plan, Rng, SimTime, Span, System, View, When, ensure, ms, secs,
};
use serde::{Deserialize, Serialize};

use super::ranges::process::{Disk, HostCommand, Process};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "cluster", Restore;
    cluster_restore "a backup is restored on machines that crash, while the original cluster still runs"
        ["restored", "restore rolled back", "original recovered", "compacted"];
};

/// The node on which the backup is restored. Lower nodes form the original cluster, and the next is
/// added to the restored one.
const TARGET: usize = 3;

/// An operation of a client or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Writes a new key.
    Write,
    /// Founds or restores the node's cluster, or adds a missing node.
    Grow,
    /// Exports the state in the node's log.
    Backup,
    /// Forces recovery, if the node has lost its majority.
    Recover,
    /// Resumes a watch from the last revision that the original acknowledged.
    Watch,
}

#[derive(Clone, Debug)]
struct Backup {
    items: Vec<Item>,
    revision: u64,
    taken: WallTime,
}

/// The two clusters under test.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restore {
    disks: [Disk; TARGET + 2],
    /// Whether the backup has a key that is too long for the first feature level.
    is_large: bool,
    /// Whether the new cluster starts at the latest level, as it does from etcd's snapshots.
    is_latest: bool,
    tickets: u64,
    writes: SortedMap<u64, Bytes>,
    /// The keys that the restored cluster has acknowledged.
    acknowledged: SortedSet<Bytes>,
    backup: Option<Backup>,
    /// Whether the restore has been acknowledged.
    done: bool,
    /// The highest revision of the original or its recovery, and the lowest of the restored cluster.
    highest: u64,
    lowest: Option<u64>,
}

/// Request id of the restore command. `OTHER` is used for founding and recovery.
const RESTORE: u64 = u64::MAX;
const OTHER: u64 = 0;

fn command(cx: &mut HostCx<'_, Restore>, command: Command) {
    cx.command(HostCommand::Cluster(command));
}

fn cluster<'a>(view: &View<'a, Restore>, node: usize) -> Option<&'a Cluster> {
    view.machine(node).map(|it| &it.cluster)
}

impl Restore {
    fn ask(&mut self, request: Request, cx: &mut HostCx<'_, Self>) {
        self.tickets += 1;
        command(
            cx,
            Command::Ask(vec![ClientRequest { ticket: self.tickets, timeout_ms: 1_500, request }]),
        );
    }

    fn grow(&mut self, node: usize, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        let view = cx.view();
        let Some(cluster) = cluster(&view, node) else { return Ok(()) };
        let mut peers = if node < TARGET { 0..TARGET } else { TARGET..self.nodes() };
        if cluster.id().is_some() {
            let voters = &cluster.log().members().voters;
            if let Some(peer) = peers.find(|peer| !voters.contains(&view.id(*peer))) {
                let add = Request::Add { node: view.id(peer), seat: MemberRole::Voter };
                self.ask(add, cx);
            }
        } else if node < TARGET {
            command(cx, Command::Init { ticket: OTHER });
        } else if let Some(Backup { items, revision, taken }) = self.backup.clone() {
            let first = first_revision_after_restore(revision, taken, view.wall(node));
            let first = first.ok_or("a restore must get a first revision")?;
            let build =
                if self.is_latest { InitialState::at_latest_level } else { InitialState::new };
            let twice = [&items[..], &items[..]].concat();
            for (items, first) in [(items.clone(), 0), (items.clone(), 1), (twice, first)] {
                let is_refused = items.is_empty() || build(items, first).is_err();
                ensure(is_refused, "an inconsistent backup is refused", "an error", "a registry")?;
            }
            let state = build(items, first);
            let state = state.map_err(|error| error.to_string())?;
            // An impatient operator gives the command twice.
            for state in vec![state; cx.rng().any(&[1, 2])] {
                command(cx, Command::Restore { ticket: RESTORE, state });
            }
        }
        Ok(())
    }

    fn back_up(&mut self, node: usize, view: &View<'_, Self>) {
        let exported = cluster(view, node).and_then(|cluster| cluster.export_uncommitted().ok());
        let Some(state) = exported.filter(|_| self.backup.is_none()) else { return };
        let mut items: Vec<Item> = state.items().collect();
        assert_eq!(state.size().0, items.len(), "a backup reports its number of keys");
        let key = vec![b'k'; registry::MAX_KEY_BYTES + 1].into();
        items.extend(items.first().filter(|_| self.is_large).map(|it| Item { key, ..it.clone() }));
        self.backup = Some(Backup { items, revision: state.revision(), taken: view.wall(node) });
    }

    /// Checks a node of the restored cluster.
    fn check_restored(&mut self, node: usize, cluster: &Cluster) -> Result<(), &'static str> {
        let revision = cluster.registry().revision();
        if node == TARGET && cluster.id().is_none() && self.done {
            return Err("an acknowledged restore must survive crashes: the node is in no cluster");
        }
        if cluster.id().is_none() || node != TARGET && revision == 0 {
            return Ok(());
        }
        self.lowest = Some(self.lowest.map_or(revision, |lowest| lowest.min(revision)));
        let has = |item: &Item| {
            let found = cluster.registry().query(&Query::Get { key: item.key.clone() });
            matches!(found, Ok(Reply::Value { item: Some(found), .. }) if found == *item)
        };
        let whole = self.backup.as_ref().is_some_and(|backup| backup.items.iter().all(has));
        (whole && revision > 0)
            .then_some(())
            .ok_or("a restored node must have every key of the backup with its revisions: some are missing or differ")
    }
}

impl System for Restore {
    type Machine = Process;
    type Op = Op;

    fn nodes(&self) -> usize {
        TARGET + 2
    }

    fn boot(&self, node: usize) -> Process {
        let timing = Timing { heartbeat_us: 60_000, election_us: 300_000 };
        let config = Config { timing, priority: 0, compact_entries: 20, keep_entries: 5 };
        Process {
            cluster: Cluster::new(config).rising_on_request(),
            disk: self.disks[node].clone(),
        }
    }

    fn crashed(&mut self, node: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        self.disks[node].crash(cx.rng());
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        match op {
            Op::Write => {
                let (key, value) =
                    (Bytes::from(self.tickets.to_string()), Bytes::from_static(b"v"));
                self.writes.insert(self.tickets + 1, key.clone());
                let (lease, previous, fence) = (None, None, None);
                self.ask(
                    Request::Change(registry::Command::Put { key, value, lease, previous, fence }),
                    cx,
                );
            }
            Op::Grow => self.grow(node, cx).unwrap_or_else(|why| cx.fail(why)),
            Op::Backup => self.back_up(node, &cx.view()),
            Op::Recover => {
                let others = (0..TARGET).filter(|other| *other != node);
                let without: BTreeSet<NodeId> = others.map(|other| self.id(other)).collect();
                command(cx, Command::Recover { ticket: OTHER, without });
            }
            Op::Watch => {
                self.tickets += 1;
                let (target, from) = (Target::Prefix(Bytes::new()), Some(self.highest + 1));
                command(cx, Command::Watch { watch: self.tickets, target, from });
            }
        }
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        match event {
            Event::Answer { ticket: RESTORE, result: Ok(_) } => {
                cx.mark("restored");
                self.done = true;
            }
            Event::Answer { ticket, result: Ok(_) } if node >= TARGET => {
                self.acknowledged.extend(self.writes.remove(&ticket));
            }
            Event::Watched { update: WatchUpdate::Compacted { .. }, .. } => cx.mark("compacted"),
            Event::Watched { update: WatchUpdate::Changed { .. }, .. } => {
                cx.fail(
                    "a watch from a revision of the original cluster must be answered as \
                     compacted: it received changes from the restored cluster",
                );
            }
            Event::Encode { ticket, state } => {
                cx.command_after(
                    ms(5),
                    HostCommand::Cluster(Command::Encoded { ticket, data: state.encode() }),
                );
            }
            Event::FileJob(job) => {
                self.disks[node].is_full = cx.view().healed().is_none() && cx.rng().one_in(5);
                cx.command_after(ms(5), HostCommand::Cluster(job.run(&mut self.disks[node])));
            }
            Event::Left(_) if node == TARGET => cx.mark("restore rolled back"),
            Event::Halted(_) | Event::Unsupported(_) => {
                cx.fail(format!("a node must not halt during a restore: found {event:?}"));
            }
            _ => {}
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        cluster(view, node).map_or(Vec::new(), super::state::lines)
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(cluster) = cluster(view, node) else { return Ok(()) };
        if node < TARGET {
            self.highest = self.highest.max(cluster.registry().revision());
            if self.highest >= GENERATION {
                view.mark("original recovered");
            }
        } else {
            self.check_restored(node, cluster).map_err(|why| format!("node {node}: {why}"))?;
        }
        match self.lowest.filter(|lowest| *lowest <= self.highest) {
            Some(lowest) => Err(format!(
                "a restored cluster's revisions must exceed the original's: restored at \
                     revision {lowest}, and the original has reached revision {}",
                self.highest
            )),
            None => Ok(()),
        }
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let (Some(first), Some(second)) = (cluster(view, TARGET), cluster(view, TARGET + 1)) else {
            return Err("both restored nodes must be running at the end: one is down".to_owned());
        };
        if first.log().members().voters.len() != 2 || first.registry() != second.registry() {
            return Err("both restored nodes must end as voters with equal registries: the second has not caught up".to_owned());
        }
        let keys: SortedSet<Bytes> = first.registry().items().map(|item| item.key).collect();
        match self.acknowledged.difference(&keys).next() {
            Some(lost) => {
                Err(format!("an acknowledged write must not be lost: key {lost:?} is missing"))
            }
            None => Ok(()),
        }
    }
}

fn cluster_restore(seed: u64) -> (Restore, Plan<Op>) {
    let mut rng = Rng::stream(seed, "restore", 0);
    let mut plan = Plan::calm(SimTime::secs(11));
    (plan.poll_us, plan.swarm.sync_us) = (ms(50), Span::new(1_000, ms(40)));
    for when in (300..3_000).step_by(300) {
        plan = plan.op(SimTime::ms(when), 0, Op::Grow);
    }
    let (source, taken) =
        (rng.below(TARGET as u64) as usize, SimTime(secs(3) + rng.below(secs(1))));
    plan = plan.op(taken, source, Op::Backup).op(SimTime::secs(4), 0, Op::Backup);
    if rng.below(2) == 0 {
        plan = plan.fault(SimTime::secs(4), Fault::split(&[0], &[1, 2]).lasting(secs(6)));
        plan = plan.op(SimTime::secs(9), 0, Op::Recover);
    }
    for when in (5_000..15_000).step_by(400).map(SimTime::ms) {
        plan = plan.op(when, TARGET, Op::Grow);
        // The first attempts to restore are always interrupted.
        let early = when < SimTime::secs(6);
        if early || when < SimTime::secs(8) && rng.below(2) == 0 {
            let node = if early { TARGET } else { TARGET + rng.below(2) as usize };
            let down_us = ms(5 + rng.below(200));
            let unsynced = When::Unsynced { within_us: ms(100) };
            plan = plan.fault(
                SimTime(when.0 - 1),
                Fault::Crash { node, when: unsynced, loses: Loses::Drawn, down_us },
            );
        }
    }
    for _ in 0..100 {
        let (when, node) =
            (SimTime(secs(1) + rng.below(secs(10))), rng.below(TARGET as u64 + 2) as usize);
        let watches = node >= TARGET && rng.below(4) == 0;
        plan = plan.op(when, node, if watches { Op::Watch } else { Op::Write });
    }
    (Restore { is_large: seed % 2 == 1, is_latest: seed % 3 == 2, ..Restore::default() }, plan)
}
