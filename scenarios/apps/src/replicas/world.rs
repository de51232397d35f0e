//! Runs a few replicas until a condition holds, so that an incident can be written as a sequence of steps.
//! The network and the registry answer at once.

use std::collections::{BTreeSet, VecDeque};

use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Effect, Input, Machine, NodeId, Time, WallTime, earliest};
use quorate_core::replication::local::{ReportFlags, Status};
use quorate_core::replication::{InSync, Registered};
use quorate_sim::Rng;

use crate::node::disk::{DiskRecord, FileFault, Medium, Setting, SimulatedDisk};
use crate::node::replica::{DatabaseCommand, DatabaseEvent, DatabaseMessage, SimulatedDatabase};

pub(super) const POWER_CUT: &str = "power cut between two writes";
/// Maximum duration of an fsync, in microseconds.
const FSYNC_US: u64 = 3_000;
/// Maximum number of steps in a case. More than that is a livelock.
const MAX_STEPS: u64 = 200_000;

pub(super) fn id(node: usize) -> NodeId {
    NodeId([node as u8; 32])
}

/// What a node has reported since the incident began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Alarms {
    pub(super) damaged: bool,
    pub(super) lost: bool,
    pub(super) failed: bool,
    pub(super) refused: bool,
}

pub(super) struct Node {
    pub(super) database: SimulatedDatabase,
    /// What a power cut leaves at least.
    pub(super) durable: SimulatedDatabase,
    unsynced: Vec<DiskRecord>,
    /// Messages that wait for those writes.
    held: Vec<(NodeId, DatabaseMessage)>,
    sync_at: Option<Time>,
    /// The power fails after this many more writes.
    cut_after: Option<u64>,
    /// Whether the replica is opened again after a power cut.
    pub(super) is_wanted: bool,
    is_connected: bool,
    pub(super) status: Option<Status>,
    pub(super) report: Option<ReportFlags>,
    pub(super) alarms: Alarms,
    pub(super) boots: u64,
    pub(super) writes: u64,
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) nodes: Vec<Node>,
    pub(super) medium: Medium,
    pub(super) registry: Registered,
    pub(super) now: Time,
    inputs: VecDeque<(usize, Input<SimulatedDatabase>)>,
    steps: u64,
    /// The ticket of the last request, and its result once that has arrived.
    pub(super) ticket: u64,
    pub(super) result: Option<Result<(), String>>,
    pub(super) token: u64,
    /// The node on which the program runs, or ran last.
    pub(super) primary: usize,
    pub(super) last_row: u32,
    pub(super) acknowledged: SortedSet<u32>,
    /// The number of the last acknowledged change.
    pub(super) txid: u64,
    /// Whether a power cut or an I/O error was planned for this incident.
    pub(super) is_disturbed: bool,
    pub(super) has_io_errors: bool,
    /// Whether only an operator could continue.
    pub(super) is_over: bool,
    pub(super) story: Vec<String>,
    pub(super) marks: BTreeSet<&'static str>,
}

impl World {
    pub(super) fn new(mut rng: Rng) -> World {
        let medium = Medium {
            is_large: rng.one_in(4),
            has_bad_sectors: rng.one_in(5),
            lags: rng.one_in(3),
            has_metadata: true,
            has_large_commits: false,
        };
        // The saved seeds depend on this draw.
        let _ = rng.one_in(6);
        let setting =
            Setting { location: Some("a"), is_outside: rng.one_in(2), is_new_application: false };
        let mut blank = SimulatedDatabase::new(false, medium);
        blank.files_mut().setting = setting;
        let node = |_| Node {
            database: blank.clone(),
            durable: blank.clone(),
            unsynced: Vec::new(),
            held: Vec::new(),
            sync_at: None,
            cut_after: None,
            is_wanted: false,
            is_connected: true,
            status: None,
            report: None,
            alarms: Alarms::default(),
            boots: 0,
            writes: 0,
        };
        let count = rng.any(&[1, 2, 2, 3]);
        let mut world = World {
            rng,
            nodes: (0..count).map(node).collect(),
            medium,
            registry: Registered::default(),
            now: Time::ZERO,
            inputs: VecDeque::new(),
            steps: 0,
            ticket: 0,
            result: None,
            token: 0,
            primary: 0,
            last_row: 0,
            txid: 0,
            acknowledged: SortedSet::new(),
            is_disturbed: false,
            has_io_errors: false,
            is_over: false,
            story: vec![format!("{count} nodes, {medium:?}")],
            marks: BTreeSet::new(),
        };
        world.all().for_each(|node| world.boot(node));
        world
    }

    pub(super) fn all(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    pub(super) fn is_single(&self) -> bool {
        self.nodes.len() == 1
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.rng.below(self.nodes.len() as u64) as usize
    }

    pub(super) fn database(&self, node: usize) -> &SimulatedDatabase {
        &self.nodes[node].database
    }

    pub(super) fn command(&mut self, node: usize, command: DatabaseCommand) {
        self.step(node, Input::Command(command));
    }

    pub(super) fn open(&mut self, node: usize) {
        self.nodes[node].is_wanted = true;
        self.command(node, DatabaseCommand::Open { copies: self.nodes.len().min(2) });
    }

    /// Calls the replica or its disk between two steps. Returns `None` if the power fails meanwhile.
    pub(super) fn act<T>(
        &mut self,
        node: usize,
        action: impl FnOnce(&mut SimulatedDatabase) -> T,
    ) -> Option<T> {
        let boots = self.nodes[node].boots;
        let result = action(&mut self.nodes[node].database);
        self.command(node, DatabaseCommand::Peers(self.all().map(id).collect()));
        self.sync(node);
        (self.nodes[node].boots == boots).then_some(result)
    }

    /// Like [`act`](Self::act), while no power cut is planned.
    pub(super) fn on_disk<T>(
        &mut self,
        node: usize,
        action: impl FnOnce(&mut SimulatedDisk) -> T,
    ) -> T {
        self.act(node, |it| action(it.files_mut())).expect("the power stays on")
    }

    pub(super) fn inject(&mut self, node: usize, fault: FileFault) {
        self.on_disk(node, |disk| disk.inject(fault));
    }

    pub(super) fn configure(&mut self, node: usize, change: impl Fn(&mut Setting)) {
        let Node { database, durable, .. } = &mut self.nodes[node];
        change(&mut database.files_mut().setting);
        change(&mut durable.files_mut().setting);
    }

    /// Often plans a power cut or a few I/O errors within about `span` writes.
    pub(super) fn disturb(&mut self, node: usize, span: u64) {
        let after = self.rng.below(span);
        match self.rng.below(5) {
            0 | 1 => return,
            2 => {
                let count = 1 + self.rng.below(2) as u8;
                let errors = FileFault::Errors { skipped: 2 * after as u8, count };
                self.nodes[node].database.files_mut().inject(errors);
                self.story.push(format!("I/O errors on {node}"));
                self.has_io_errors = true;
            }
            _ => self.nodes[node].cut_after = Some(after),
        }
        self.is_disturbed = true;
    }

    /// Cancels the disturbances that have not happened yet.
    pub(super) fn calm(&mut self) {
        for node in &mut self.nodes {
            node.cut_after = None;
            node.database.files_mut().inject(FileFault::Errors { skipped: 0, count: 0 });
        }
    }

    pub(super) fn connect(&mut self, node: usize, is_connected: bool) {
        if std::mem::replace(&mut self.nodes[node].is_connected, is_connected) != is_connected {
            self.link(node, is_connected);
        }
    }

    fn link(&mut self, node: usize, up: bool) {
        for other in self.all().filter(|it| *it != node && self.nodes[*it].is_connected) {
            self.inputs.push_back((node, Input::Link { peer: id(other), up }));
            self.inputs.push_back((other, Input::Link { peer: id(node), up }));
        }
    }

    /// Cuts the power, and restarts the node.
    pub(super) fn cut(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        it.unsynced.truncate(self.rng.below(it.unsynced.len() as u64 + 1) as usize);
        it.held.clear();
        it.cut_after = None;
        self.sync(node);
        self.inputs.retain(|(to, _)| *to != node);
        self.story.push(format!("power cut on {node}"));
        self.boot(node);
    }

    fn boot(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        it.database = it.durable.clone();
        it.status = None;
        it.report = None;
        it.boots += 1;
        if it.is_connected {
            self.link(node, true);
        }
        self.step(node, Input::Start);
        self.command(node, DatabaseCommand::Peers(self.all().map(id).collect()));
        self.command(node, DatabaseCommand::Register(self.registry.clone()));
        if self.nodes[node].is_wanted {
            self.open(node);
        }
    }

    pub(super) fn register(&mut self, in_sync: InSync) {
        self.registry = Registered {
            revision: self.registry.revision + 1,
            in_sync: Some(in_sync),
            max_copies: None,
        };
        for node in self.all() {
            let command = DatabaseCommand::Register(self.registry.clone());
            self.inputs.push_back((node, Input::Command(command)));
        }
    }

    fn send(&mut self, from: usize, to: NodeId, message: DatabaseMessage) {
        let to = usize::from(to.0[0]);
        if from == to || self.nodes[from].is_connected && self.nodes[to].is_connected {
            self.inputs.push_back((to, Input::Message { from: id(from), message }));
        }
    }

    fn sync(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        it.sync_at = None;
        it.unsynced.drain(..).for_each(|record| it.durable.restore(record));
        for (to, message) in std::mem::take(&mut it.held) {
            self.send(node, to, message);
        }
    }

    fn step(&mut self, node: usize, input: Input<SimulatedDatabase>) {
        self.steps += 1;
        assert!(self.steps < MAX_STEPS, "the replicas must come to rest: {:?}", self.story);
        let entropy = self.rng.next_u64();
        let cx = Cx { me: id(node), now: self.now, wall: WallTime::ZERO, entropy };
        let mut effects: Vec<Effect<SimulatedDatabase>> = Vec::new();
        self.nodes[node].database.handle(cx, input, &mut effects);
        self.nodes[node].database.check();
        for effect in effects {
            let it = &mut self.nodes[node];
            match effect {
                Effect::Persist(_) if it.cut_after == Some(0) => {
                    self.marks.insert(POWER_CUT);
                    // Half of the time, the cut comes after exactly this many durable writes.
                    if self.rng.one_in(2) {
                        self.sync(node);
                    }
                    return self.cut(node);
                }
                Effect::Persist(record) => {
                    it.cut_after = it.cut_after.map(|left| left - 1);
                    it.unsynced.push(record);
                    it.writes += 1;
                    it.sync_at.get_or_insert(self.now.after_us(entropy % FSYNC_US));
                }
                Effect::Send { to, message, waits: true } if it.sync_at.is_some() => {
                    it.held.push((to, message));
                }
                Effect::Send { to, message, .. } => self.send(node, to, message),
                Effect::Emit { event, .. } => self.on_event(node, event),
                _ => unreachable!("there are no other effects"),
            }
        }
    }

    fn on_event(&mut self, node: usize, event: DatabaseEvent) {
        let it = &mut self.nodes[node];
        match event {
            DatabaseEvent::Status(status) => {
                let write = status.as_ref().and_then(|status| status.write.clone());
                it.status = status;
                if let Some((_, _, set)) = write.filter(|it| it.1 == self.registry.revision) {
                    self.register(set);
                }
            }
            DatabaseEvent::Report(report) => {
                let flags = report.unwrap_or_default();
                assert!(
                    !(flags.reading && (flags.lost || flags.absent)),
                    "a replica must not judge a file that it has not read: {flags:?}"
                );
                it.alarms.lost |= flags.lost;
                it.report = report;
            }
            DatabaseEvent::Done { ticket, result } if ticket == self.ticket => {
                self.result = Some(result);
            }
            DatabaseEvent::Committed { ticket, ok } if ticket == self.ticket => {
                self.result = Some(if ok { Ok(()) } else { Err("the commit failed".to_owned()) });
            }
            DatabaseEvent::Failed(_) => it.alarms.failed = true,
            DatabaseEvent::Damaged => it.alarms.damaged = true,
            DatabaseEvent::Refused => it.alarms.refused = true,
            _ => {}
        }
    }

    /// Returns whether the condition has come to hold within this many milliseconds.
    pub(super) fn run_until(&mut self, limit_ms: u64, condition: impl Fn(&World) -> bool) -> bool {
        let end = self.now.after_ms(limit_ms);
        loop {
            while let Some((node, input)) = self.inputs.pop_front() {
                self.step(node, input);
            }
            if condition(self) {
                return true;
            }
            let due = |node: usize| {
                let it = &self.nodes[node];
                Some((earliest(it.sync_at, it.database.deadline())?, node))
            };
            let Some((at, node)) = self.all().filter_map(due).min().filter(|it| it.0 <= end) else {
                self.now = end;
                return false;
            };
            self.now = self.now.max(at);
            match self.nodes[node].sync_at == Some(at) {
                true => self.sync(node),
                false => self.step(node, Input::Tick),
            }
        }
    }

    pub(super) fn wait_ms(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Returns whether the node has done all its work, and has reported on its file.
    pub(super) fn is_at_rest(&self, node: usize) -> bool {
        let it = &self.nodes[node];
        let has_read = it.report.is_some_and(|it| !it.reading && !it.failed);
        has_read && it.database.is_idle() && it.sync_at.is_none()
    }
}
