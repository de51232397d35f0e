//! Backups and prunes that share a repository, as a [`System`] for the simulator.
//!
//! Node 0 is the storage. The others make backups, apply their retention and prune. They are paused
//! for minutes and killed at any step, and their requests are lost, repeated and delayed for minutes.
//!
//! - A backup that has succeeded is whole, until retention deletes it.
//! - Retention never deletes the last complete backup of a series that has succeeded.
//! - No backup waits for a prune, unless that is of an earlier version.
//! - Without pauses and delays, every backup succeeds, whatever runs beside it or was killed.
//! - After the faults, a backup succeeds, and its prune leaves no unused chunk.

mod client;
mod job;
mod storage;

use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Effects, Input, Machine, Never, NodeId, Time};
use quorate_core::repository::{Pruned, Stop};
use quorate_sim::{Fault, HostCx, Plan, Rng, SimTime, Span, System, View, ensure, secs};
use serde::{Deserialize, Serialize};

use crate::scenario::{Named, scenarios};

use client::Client;
use job::Report;
use storage::{Manifest, Message, Storage};

pub(crate) static SCENARIOS: [Named; 2] = scenarios! { "repository", Backups;
    backup_pauses "backups and prunes are paused and killed at any step, and their requests arrive minutes late"
        ["committed", "withdrawn", "split", "unsettled", "pruned"];
    backup_crowd "backups and prunes overlap and are killed; no backup fails" ["committed", "busy", "pruned"];
};

const STORAGE: NodeId = NodeId([0; 32]);
const NODES: usize = 5;
const ACTIVE_S: u64 = 3_000;
/// By then every pause has ended, every request has arrived, and every lock has expired.
const QUIET_S: u64 = ACTIVE_S + 2_500;

/// An operation at a node. One that is busy ignores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Makes a backup, applies its retention, and prunes.
    Backup(Order),
    /// Only prunes.
    Prune { is_unlucky: bool },
    /// Leaves the lock of a prune that was killed at once.
    StaleLock,
}

/// What to back up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Order {
    /// Each bit stands for a chunk.
    contents: u8,
    series: u8,
    is_complete: bool,
    keep: u8,
    /// Whether it suffers pauses and delays.
    is_unlucky: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Party {
    Storage(Storage),
    Client(Box<Client>),
}

impl Machine for Party {
    type Message = Message;
    type Record = Never;
    type Command = Op;
    type Event = Report;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Party>, fx: &mut dyn Effects<Party>) {
        let rng = &mut Rng::new(cx.entropy);
        match self {
            Party::Storage(storage) => {
                if let Input::Message { from, message: Message::Call(call) } = input {
                    storage.receive(cx, from, call);
                }
                storage.serve(cx, rng, &mut |to, reply| fx.send_now(to, reply));
            }
            Party::Client(client) => {
                match input {
                    Input::Command(op) => client.start(op, cx.now, rng),
                    Input::Message { message: Message::Reply { id, reply }, .. } => {
                        client.receive(id, reply, cx.now, rng);
                    }
                    _ => {}
                }
                client.tick(cx.now, rng);
                client.outbox.drain(..).for_each(|call| fx.send_now(STORAGE, Message::Call(call)));
                client.reports.drain(..).for_each(|report| fx.emit_now(report));
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self {
            Party::Storage(storage) => storage.deadline(),
            Party::Client(client) => client.deadline(),
        }
    }
}

/// A repository under test.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backups {
    has_pauses: bool,
    /// The backups that have succeeded, by id.
    committed: SortedMap<String, Manifest>,
    /// The ids that a retention has decided to delete.
    expired: SortedSet<String>,
    /// Whether the backup after the faults has begun, and has yet to prune.
    is_last_running: bool,
}

fn storage<'a>(view: &View<'a, Backups>) -> Option<&'a Storage> {
    match view.machine(0)? {
        Party::Storage(storage) => Some(storage),
        Party::Client(_) => None,
    }
}

impl Backups {
    fn kept(&self) -> impl Iterator<Item = (&String, &Manifest)> {
        self.committed.iter().filter(|(id, _)| !self.expired.contains(*id))
    }

    fn check_retention(&self) -> Result<(), String> {
        self.committed.iter().filter(|(_, it)| it.is_complete).try_for_each(|(id, manifest)| {
            ensure(
                self.kept().any(|(_, it)| it.series == manifest.series && it.is_complete),
                "retention must keep a complete backup that has succeeded",
                format_args!("{id}, or a later one of its series"),
                "none",
            )
        })
    }

    fn pruned(&mut self, result: &Result<Pruned, Stop>, cx: &mut HostCx<'_, Self>) {
        cx.mark(match result {
            Ok(Pruned::All) => "pruned",
            Ok(_) => "busy",
            Err(_) => "a prune failed",
        });
        if std::mem::take(&mut self.is_last_running)
            && let Some(hash) = storage(&cx.view()).and_then(Storage::unused)
        {
            cx.fail(format!("the last prune must leave no unused chunk: {hash} after {result:?}"));
        }
    }
}

impl System for Backups {
    type Machine = Party;
    type Op = Op;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, node: usize) -> Party {
        if node == 0 { Party::Storage(Storage::default()) } else { Party::Client(Box::default()) }
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Op)> {
        let mut ops = Vec::new();
        let mut at = SimTime::secs(5);
        while at < active {
            let is_unlucky = self.has_pauses && !rng.one_in(3);
            let order = Order {
                contents: (1 << rng.below(6)) | (1 << rng.below(6)),
                series: u8::from(rng.one_in(4)),
                is_complete: !rng.one_in(6),
                keep: 1 + u8::from(rng.one_in(4)),
                is_unlucky,
            };
            let op = match rng.below(40) {
                0 if self.has_pauses => Op::StaleLock,
                0..10 => Op::Prune { is_unlucky },
                _ => Op::Backup(order),
            };
            let node = 1 + rng.below(NODES as u64 - 1) as usize;
            ops.push((at, node, op));
            let gap_s = rng.any(&[15, 30, 150]);
            at = at.after_us(rng.below(secs(gap_s)));
        }
        let last = Order { contents: 63, series: 0, is_complete: true, keep: 1, is_unlucky: false };
        ops.push((SimTime::secs(QUIET_S), 1, Op::Backup(last)));
        ops
    }

    fn op(&mut self, _: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        self.is_last_running = cx.command(op) && cx.now() >= SimTime::secs(QUIET_S);
    }

    fn event(&mut self, _: usize, report: Report, cx: &mut HostCx<'_, Self>) {
        let is_calm = !self.has_pauses || self.is_last_running;
        match report {
            Report::Committed(id, manifest) => {
                cx.mark("committed");
                self.committed.insert(id, manifest);
            }
            Report::Expired(ids) => {
                self.expired.extend(ids);
                self.check_retention().unwrap_or_else(|report| cx.fail(report));
            }
            Report::Failed(stop) if is_calm => {
                cx.fail(format!("a backup without pauses must succeed: it ended with {stop:?}"));
            }
            Report::Failed(_) => cx.mark("a backup failed"),
            Report::Pruned(result) => self.pruned(&result, cx),
            Report::Reached(mark) => cx.mark(mark),
        }
    }

    fn leave_out(&mut self, node: usize) -> bool {
        node != 0
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        match view.machine(node) {
            Some(Party::Storage(storage)) => storage.describe(),
            Some(Party::Client(client)) => vec![("job", client.describe())],
            None => Vec::new(),
        }
    }

    fn invariant(&mut self, _: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(storage) = storage(view) else { return Ok(()) };
        self.kept().try_for_each(|(id, manifest)| {
            let missing = storage.missing(id, manifest);
            ensure(
                missing.is_none(),
                "a backup that has succeeded must be whole",
                format_args!("all of {id}"),
                format_args!("{} is missing", missing.unwrap_or_default()),
            )
        })
    }

    fn converged(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        ensure(!self.is_last_running, "the last backup and its prune must end", "idle", "running")
    }
}

/// The storage itself never fails, so the faults are not left to the plan's swarm.
fn drawn(seed: u64, has_pauses: bool) -> (Backups, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "backups", 0);
    let mut plan = Plan::calm(SimTime::secs(ACTIVE_S));
    plan.swarm.network.latency_us = Span::new(100, 5_000);
    plan.settle_us = secs(600);
    plan.poll_us = secs(10);
    for _ in 0..rng.below(100) {
        let node = 1 + rng.below(NODES as u64 - 1) as usize;
        let fault = match has_pauses && rng.one_in(3) {
            true => Fault::Pause { node, lasts_us: rng.below(secs(300)) },
            false => Fault::crash(node).lasting(secs(2)),
        };
        plan = plan.fault(SimTime(rng.below(secs(ACTIVE_S))), fault);
    }
    (Backups { has_pauses, ..Backups::default() }, plan)
}

fn backup_pauses(seed: u64) -> (Backups, Plan<Op>) {
    drawn(seed, true)
}

fn backup_crowd(seed: u64) -> (Backups, Plan<Op>) {
    drawn(seed, false)
}
