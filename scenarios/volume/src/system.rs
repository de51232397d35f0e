//! The state of a simulated cluster, and its hooks.

use quorate_replication::Config;
use quorate_sim::{HostCx, Loss, Rng, SimTime, System, View};
use serde::{Deserialize, Serialize};

use crate::jbd2;
use crate::model::{Model, StateId};
use crate::relay::{Event, Relay};
use crate::state::{Kernel, Node, Registry};

pub(crate) type Host<'a> = HostCx<'a, Volumes>;

/// An operation of a program or an operator, or a fault of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Act {
    /// The program, wherever it runs, makes a few requests.
    Work,
    /// Opens a view of the current state, or verifies and closes the one that is open.
    Snapshot,
    /// Verifies a restore point.
    ReadHistory,
    /// The primary, wherever it is, goes back to a restore point.
    Restore,
    /// Closes the replica in order, and releases the lock.
    Close,
    /// The process is killed after this many writes and fsyncs.
    Kill(u32),
    /// The power fails after this many.
    PowerCut(u32),
    /// The disk is full for this many milliseconds.
    Fill(u64),
    /// The disk has little space for this many milliseconds.
    Squeeze(u64),
    /// Flips a bit on the node with the bad disk.
    Flip,
    /// Deletes one of its files while it is down.
    Delete,
}

#[derive(Clone, Debug)]
pub(crate) struct Volumes {
    pub(crate) config: Config,
    /// The mean interval between [`Act::Work`], in microseconds.
    pub(crate) every_us: u64,
    /// The longest time that a job of a store takes, in microseconds.
    pub(crate) job_us: u64,
    pub(crate) keep_ms: u64,
    /// The one node whose disk damages data. A write may be on only two.
    pub(crate) bad_disk: Option<usize>,
    /// Whether the program writes through a journal.
    pub(crate) has_journal: bool,
    /// The node that passes for one of 0.3.0, if it does.
    pub(crate) old_node: Option<usize>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) registry: Registry,
    pub(crate) model: Model,
    /// The token of the newest program, and the state with which it has started.
    pub(crate) newest: (u64, StateId),
    pub(crate) stamps: u32,
}

impl Volumes {
    pub(crate) fn new(nodes: usize) -> Volumes {
        Volumes {
            config: Config::default(),
            every_us: 100_000,
            job_us: 50_000,
            keep_ms: 0,
            bad_disk: None,
            has_journal: false,
            old_node: None,
            nodes: vec![Node::default(); nodes],
            registry: Registry::default(),
            model: Model::default(),
            newest: (0, 0),
            stamps: 0,
        }
    }
}

impl System for Volumes {
    type Machine = Relay;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.nodes.len()
    }

    fn boot(&self, _: usize) -> Relay {
        Relay
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Act)> {
        let mut times: Vec<u64> =
            (0..active.0 / self.every_us).map(|_| rng.below(active.0)).collect();
        times.sort_unstable();
        let everywhere = |at| (0..self.nodes.len()).map(move |node| (SimTime(at), node, Act::Work));
        times.into_iter().flat_map(everywhere).collect()
    }

    fn op(&mut self, node: usize, act: Act, cx: &mut Host<'_>) {
        if !cx.view().running(node) {
            return;
        }
        match act {
            Act::Work => self.plan_requests(cx),
            Act::Snapshot => self.snapshot(cx),
            Act::ReadHistory => self.read_history(cx),
            Act::Restore => drop(self.restore(cx)),
            Act::Close => self.nodes[node].open.iter_mut().for_each(|open| open.is_closing = true),
            Act::Kill(after) => self.light_fuse(after, false, cx),
            Act::PowerCut(after) => self.light_fuse(after, true, cx),
            Act::Fill(ms) => self.nodes[node].full_until = cx.now().after_us(ms * 1_000),
            Act::Squeeze(ms) => self.squeeze(ms, cx),
            Act::Flip => self.flip(cx),
            Act::Delete => self.delete(cx),
        }
        self.turn(cx);
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut Host<'_>) {
        self.on_event(event, cx);
        self.turn(cx);
    }

    fn crashed(&mut self, node: usize, _: Loss, cx: &mut Host<'_>) {
        self.interrupt_job(cx);
        self.nodes[node].open = None;
        self.nodes[node].disk.lose_power(cx.rng());
    }

    fn restarted(&mut self, _: usize, cx: &mut Host<'_>) {
        self.reopen(0, cx);
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let programs = self.nodes.iter().filter_map(|node| node.open.as_ref()?.program.as_ref());
        let [program] = programs.collect::<Vec<_>>()[..] else {
            return Err("exactly one program must end up running".to_owned());
        };
        if !program.is_idle() || program.state != self.model.flushed {
            return Err("every request must eventually complete".to_owned());
        }
        if self.registry.members().count() < self.nodes.len() {
            return Err("all replicas must end up in the in-sync set".to_owned());
        }
        let contents = &self.model.states[program.state].contents;
        let had_one_copy = |block| {
            self.bad_disk.is_some() && self.model.was_overwritten_in_vain(program.state, block)
        };
        // A commit leaves the stored journal empty.
        let is_ignored = |block| {
            let is_empty = |kernel: &Kernel| kernel.has_committed && jbd2::is_in_ring(block);
            program.kernel.as_ref().is_some_and(|kernel| jbd2::is_own(block) && !is_empty(kernel))
        };
        let mut nodes = self.nodes.iter().enumerate();
        nodes.try_for_each(|(number, node)| {
            node.check_image(number, (contents, &is_ignored), &had_one_copy, view)
        })
    }

    fn describe(&self, node: usize, _: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(open) = &self.nodes[node].open else { return Vec::new() };
        let copy = open.replica.machine().replication();
        vec![
            ("program", copy.writes_under().map_or("none".to_owned(), |it| format!("token {it}"))),
            ("last change", open.replica.position().txid.to_string()),
            ("catching up", open.replica.is_catching_up().to_string()),
            ("restore points", open.store.points().count().to_string()),
        ]
    }
}
