//! Three simulated databases with an ideal lock and registry. No acknowledged row may be lost.

#[path = "../src/node"]
#[allow(dead_code, unused_imports, reason = "this test uses only part of the interface")]
mod node {
    pub(crate) mod disk;
    pub(crate) mod replica;
}

use std::collections::BTreeSet;

use node::disk::FileFault;
use node::disk::pages::Pages;
use node::replica::{DatabaseCommand as Command, DatabaseEvent as Event, SimulatedDatabase};
use quorate_core::replication::Registered;
use quorate_core::replication::local::Operation;
use quorate_sim::{HostCx, Plan, Rng, SimTime, System, View, ms};
use serde::{Deserialize, Serialize};

/// The last node is a standby replica.
const STANDBY: usize = 3;

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
enum Op {
    Poll,
    Lead,
    Damage(u64),
}

#[derive(Clone, Default)]
struct Cluster {
    registry: Registered,
    token: u64,
    /// The token of each node's program, and the last in-sync set request that was executed.
    tokens: [u64; 3],
    written: [(u64, u64); 3],
    rows: u32,
    acknowledged: BTreeSet<u32>,
    has_database: bool,
}

fn perform(cx: &mut HostCx<'_, Cluster>, token: u64, stage: u64) {
    let operation = match stage {
        0 => Operation::Detach,
        1 => Operation::Lead(token),
        2 => Operation::CatchUp,
        3 => Operation::AwaitCopies(token),
        _ => Operation::Attach(token),
    };
    cx.command(Command::Perform { ticket: token * 8 + stage, operation });
}

impl Cluster {
    fn write(&mut self, token: u64, cx: &mut HostCx<'_, Self>) {
        self.rows += 1;
        cx.command_after(
            ms(50),
            Command::Write { ticket: token << 32 | u64::from(self.rows), row: self.rows },
        );
    }
}

impl System for Cluster {
    type Machine = SimulatedDatabase;
    type Op = Op;

    fn nodes(&self) -> usize {
        4
    }

    fn boot(&self, _: usize) -> SimulatedDatabase {
        SimulatedDatabase::new()
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Op)> {
        let mut at = || SimTime(rng.below(active.0));
        let mut ops: Vec<_> = (0..12).map(|turn| (at(), turn % 3, Op::Lead)).collect();
        ops.push((SimTime::ms(300), 0, Op::Lead));
        ops.extend(
            (0..active.0 / ms(250)).map(|n| (SimTime::ms(250 * n), n as usize % 4, Op::Poll)),
        );
        // Only one node's file is damaged, so that an intact replica remains.
        ops.push((at(), 1, Op::Damage(rng.below(3))));
        ops
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        if node == STANDBY {
            cx.command(Command::OpenStandby { ticket: 0 });
            return;
        }
        (self.tokens[node], self.written[node]) = (0, (0, 0));
        if node == 0 && !std::mem::replace(&mut self.has_database, true) {
            cx.command(Command::Fault(FileFault::Replace(Pages::new(1))));
        }
        cx.command(Command::Peers((0..3).map(|peer| self.id(peer)).collect()));
        cx.command(Command::Register(self.registry.clone()));
        cx.command(Command::Open { copies: 2 });
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        let status = cx.view().machine(node).and_then(|it| it.status().cloned());
        match op {
            Op::Poll if node == STANDBY => {
                let from = self.registry.in_sync.as_ref().map_or(self.id(0), |set| set.primary);
                cx.command(Command::FetchStandby { ticket: 0, from });
            }
            Op::Poll => drop(cx.command(Command::Register(self.registry.clone()))),
            Op::Lead if status.is_some_and(|status| status.may_lead) => {
                self.token += 1;
                self.tokens[node] = self.token;
                cx.command(Command::ProgramExited);
                perform(cx, self.token, 0);
            }
            Op::Damage(kind) if self.registry.in_sync.is_some() && self.tokens[node] == 0 => {
                let faults =
                    [FileFault::Delete, FileFault::Wipe, FileFault::Replace(Pages::new(2))];
                cx.command(Command::Fault(faults[kind as usize].clone()));
            }
            Op::Lead | Op::Damage(_) => {}
        }
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        match event {
            Event::Status(Some(status)) => {
                if let Some((serial, revision, set)) = status.write
                    && std::mem::replace(&mut self.written[node], (status.opening, serial))
                        != (status.opening, serial)
                {
                    if revision == self.registry.revision && set.token == self.token {
                        self.registry = Registered { revision: revision + 1, in_sync: Some(set) };
                    }
                    cx.command_after(ms(2), Command::Register(self.registry.clone()));
                }
            }
            Event::Done { ticket, result: Ok(()) } if ticket / 8 == self.tokens[node] => {
                if ticket % 8 < 4 {
                    return perform(cx, ticket / 8, ticket % 8 + 1);
                }
                let rows = cx.view().machine(node).map(SimulatedDatabase::rows).unwrap_or_default();
                if ticket / 8 == self.token && !self.acknowledged.is_subset(&rows) {
                    cx.fail("a program started without an acknowledged row");
                }
                cx.mark("started");
                self.write(ticket / 8, cx);
            }
            Event::Committed { ticket, ok } => {
                if ok {
                    self.acknowledged.insert(ticket as u32);
                    cx.mark("committed");
                }
                if ticket >> 32 != self.tokens[node] {
                    return;
                }
                if ok && cx.now() < SimTime::secs(15) {
                    return self.write(ticket >> 32, cx);
                }
                self.tokens[node] = 0;
                cx.command(Command::ProgramExited);
                cx.command(Command::Perform { ticket: u64::MAX, operation: Operation::Detach });
            }
            Event::Fetched { result: Ok(to), .. } => {
                cx.mark("standby fetched");
                cx.command(Command::ApplyStandby { ticket: 1, to, is_lost: false });
            }
            Event::Standby { result: Err(why), .. } => cx.fail(why),
            Event::Failed(_) => cx.mark("failed"),
            _ => {}
        }
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let has_all = view.machines().any(|(_, it)| self.acknowledged.is_subset(&it.rows()));
        has_all.then_some(()).ok_or_else(|| "no file has every acknowledged row".to_owned())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let is_late = view.now() > SimTime::secs(20);
        is_late.then_some(()).ok_or_else(|| "the replicas may still be catching up".to_owned())
    }
}

#[test]
fn acknowledged_rows_survive() {
    let scenario = |_| (Cluster::default(), Plan::new(SimTime::secs(15)));
    let mut marks = std::collections::BTreeMap::<_, u64>::new();
    for seed in 0..40 {
        let outcome = quorate_sim::run(&scenario, seed);
        assert!(outcome.result.is_ok(), "seed {seed}: {:?}", outcome.result);
        outcome
            .marks
            .into_iter()
            .for_each(|(mark, count)| *marks.entry(mark).or_default() += count);
    }
    println!("{marks:?}");
    for mark in ["started", "committed", "standby fetched", "failed"] {
        assert!(marks.contains_key(mark), "no seed reached `{mark}`");
    }
}
