//! A whole node. Like the daemon, it executes the events of the production machines: it routes
//! cluster calls, runs programs, opens databases, and sends requests to other zones.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_core::apps::values::Name;
use quorate_core::apps::zone::Followed;
use quorate_core::client::{Call, Response, TIMEOUT_MS};
use quorate_core::cluster::{self, ClientRequest, Cluster, WatchUpdate};
use quorate_core::log::Timing;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{
    Cx, Effects, Events, Input, Lift, Machine, NodeId, Time, WallTime, earliest,
};
use quorate_core::registry::Level;
use quorate_core::supervisor::zones::promotion::Options;
use quorate_core::supervisor::{Command, Config, Event, Output, Promotion, Supervisor};
use quorate_sim::Rng;

use super::disk::FileFault;
use super::replica::{DatabaseCommand, DatabaseEvent, SimulatedDatabase};
use super::sites::Sites;
use crate::server::Server;

mod faults;
mod interface;
mod programs;
mod requests;
mod restore;
mod saves;
mod stores;
mod tasks;

use faults::{Cut, Hang};
pub(super) use interface::{NodeCommand, NodeEvent, NodeMessage, NodeRecord};
use programs::Process;
use requests::Outgoing;
use restore::{RESTORE, Restore};
use tasks::Gathering;

/// Slower than the default, because heartbeats would dominate the cost of a run.
const TIMING: Timing = Timing { heartbeat_us: 120_000, election_us: 600_000 };
/// Flags that distinguish the tickets of a promotion and of the operator from the supervisor's.
const PROMOTION: u64 = 1 << 63;
const OPERATOR: u64 = 1 << 62;
/// The bits of a promotion's ticket above this many identify the promotion.
const PROMOTION_BITS: u32 = 32;
/// Maximum number of times that timers fire in one step.
const MAX_TICKS: usize = 16;
/// The label of the applications in a node's durable report.
pub(super) const APPLICATIONS: &str = "the applications";

type Fx<'a> = &'a mut dyn Effects<Node>;

/// An event of a child machine that has yet to be executed.
#[derive(Clone, Debug)]
enum Work {
    Cluster(cluster::Event),
    Supervisor(Event),
    Promotion(u64, Event),
    Database(usize, DatabaseEvent),
    /// The singleton's watchdog may have something to do.
    Watchdog,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    sites: Arc<Sites>,
    /// The context and the random numbers of the current step.
    cx: Cx,
    rng: Rng,
    work: VecDeque<Work>,
    /// Unused if there are stores: their node then contains the cluster.
    cluster: Cluster,
    pub(super) stores: Option<Box<Server>>,
    /// `None` once the node has shut down.
    supervisor: Option<Supervisor>,
    promotion: Option<(u64, Promotion)>,
    restore: Option<Box<Restore>>,
    has_power: bool,
    cut: Cut,
    hang: Option<Hang>,
    has_slow_disk: bool,
    /// The result of `next_deadline` after the last step.
    deadline: Option<Time>,
    pub(super) databases: Vec<SimulatedDatabase>,
    /// What has happened to the files while the node was down.
    offline_faults: Vec<(usize, FileFault)>,
    saved_report: Option<Box<Followed>>,
    processes: SortedMap<Name, Process>,
    /// The rows that the singleton's last run has left only on this node.
    unsaved: VecDeque<u32>,
    /// Until when the cluster's messages to this node are lost.
    congested_until: Time,
    /// The singleton's deadline, while this node holds its lock.
    lock: Option<Time>,
    zone_lease: Option<Time>,
    links: BTreeSet<NodeId>,
    outgoing: SortedMap<u64, Outgoing>,
    /// The sender and its id for each request that is being served.
    incoming: SortedMap<u64, (NodeId, u64)>,
    tasks: SortedMap<u64, Gathering>,
    /// The nodes' answers about a version to fetch, and when each arrives.
    stages: SortedMap<u64, (Time, Result<Output, String>)>,
    last_id: u64,
}

/// Like [`Lift`], for one of several databases.
struct DatabaseEffects<'a> {
    index: usize,
    fx: Fx<'a>,
    work: &'a mut VecDeque<Work>,
}

impl Effects<SimulatedDatabase> for DatabaseEffects<'_> {
    fn persist(&mut self, record: <SimulatedDatabase as Machine>::Record) {
        self.fx.persist(NodeRecord::Database(self.index, record));
    }

    fn send(&mut self, to: NodeId, message: <SimulatedDatabase as Machine>::Message) {
        self.fx.send(to, NodeMessage::Database(self.index, message));
    }

    fn send_now(&mut self, to: NodeId, message: <SimulatedDatabase as Machine>::Message) {
        self.fx.send_now(to, NodeMessage::Database(self.index, message));
    }

    fn emit(&mut self, event: DatabaseEvent) {
        self.emit_now(event);
    }

    fn emit_now(&mut self, event: DatabaseEvent) {
        self.work.push_back(Work::Database(self.index, event));
    }
}

impl Node {
    pub(super) fn durable_report(&self) -> Vec<(&'static str, String)> {
        let Some(supervisor) = &self.supervisor else { return Vec::new() };
        let apps = supervisor.view().apps().map(|(name, it)| (name, it.build, it.stopped));
        let mut report = crate::server::durable_report(self.cluster());
        // The operator starts a stopped application, and may do so during the restart.
        if supervisor.view().apps().all(|(_, it)| !it.stopped) {
            report.push((APPLICATIONS, format!("{:?}", apps.collect::<Vec<_>>())));
        }
        report
    }

    pub(super) fn new(
        sites: Arc<Sites>,
        node: usize,
        offline_faults: Vec<(usize, FileFault)>,
    ) -> Node {
        let config =
            cluster::Config { timing: TIMING, compact_entries: 128, keep_entries: 16, priority: 0 };
        Node {
            cx: Cx { me: NodeId([0; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 },
            rng: Rng::new(0),
            work: VecDeque::new(),
            cluster: Cluster::new(config),
            stores: stores::server(&sites, node).map(|it| Box::new(it.with_cluster(config))),
            supervisor: None,
            promotion: None,
            restore: None,
            has_power: true,
            cut: Cut::Until(Time::ZERO),
            hang: None,
            has_slow_disk: false,
            deadline: None,
            databases: sites
                .databases
                .iter()
                .map(|_| SimulatedDatabase::new(sites.scrubs, sites.medium))
                .collect(),
            offline_faults,
            saved_report: None,
            processes: SortedMap::new(),
            unsaved: VecDeque::new(),
            congested_until: Time::ZERO,
            lock: None,
            zone_lease: None,
            links: BTreeSet::new(),
            outgoing: SortedMap::new(),
            incoming: SortedMap::new(),
            tasks: SortedMap::new(),
            stages: SortedMap::new(),
            last_id: 0,
            sites,
        }
    }

    pub(super) fn is_promoting(&self) -> bool {
        self.promotion.is_some()
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.supervisor.is_none()
    }

    fn child_cx(&mut self) -> Cx {
        Cx { entropy: self.rng.next_u64(), ..self.cx }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn step_cluster(&mut self, input: Input<Cluster>, fx: Fx<'_>) {
        if self.is_shut_down() {
            return;
        }
        if self.stores.is_some() {
            return self.step_stores(stores::for_cluster(input), fx);
        }
        let cx = self.child_cx();
        let (message, record, event) = (NodeMessage::Cluster, NodeRecord::Cluster, Work::Cluster);
        self.cluster.handle(
            cx,
            input,
            &mut Lift { fx, bus: &mut self.work, message, record, event },
        );
    }

    fn step_supervisor(&mut self, input: Input<Supervisor>) {
        let (cx, mut events) = (self.child_cx(), Events::<Supervisor>::default());
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.handle(cx, input, &mut events);
        }
        self.work.extend(events.0.into_iter().map(Work::Supervisor));
    }

    fn step_promotion(&mut self, input: Input<Promotion>, fx: Fx<'_>) {
        let (cx, mut events) = (self.child_cx(), Events::<Promotion>::default());
        let Some((id, promotion)) = &mut self.promotion else { return };
        promotion.handle(cx, input, &mut events);
        self.work.extend(events.0.into_iter().map(|event| Work::Promotion(*id, event)));
        if let Some(outcome) = promotion.outcome() {
            fx.emit_now(NodeEvent::Promotion(*id, outcome.clone()));
            self.promotion = None;
        }
    }

    fn step_database(&mut self, index: usize, input: Input<SimulatedDatabase>, fx: Fx<'_>) {
        if !self.has_power {
            return;
        }
        if let Some(hang) = &mut self.hang {
            return hang.delay(index, input);
        }
        let cx = self.child_cx();
        let effects = &mut DatabaseEffects { index, fx, work: &mut self.work };
        self.databases[index].handle(cx, input, effects);
        if self.databases[index].has_lost_power() {
            self.lose_power(fx);
        }
    }

    fn tell(&mut self, command: Command) {
        self.step_supervisor(Input::Command(command));
    }

    fn tell_database(&mut self, index: usize, command: DatabaseCommand, fx: Fx<'_>) {
        self.step_database(index, Input::Command(command), fx);
    }

    fn tell_databases(&mut self, command: &DatabaseCommand, fx: Fx<'_>) {
        (0..self.databases.len()).for_each(|index| self.tell_database(index, command.clone(), fx));
    }

    /// Delivers a command to the owner of `ticket`. `command` receives the owner's own ticket.
    fn answer(&mut self, ticket: u64, command: impl FnOnce(u64) -> Command, fx: Fx<'_>) {
        let promotion = self.promotion.as_ref().map(|(id, _)| promotion_ticket(*id, 0));
        if ticket < OPERATOR {
            self.tell(command(ticket));
        } else if let Some(base) = promotion.filter(|base| (base ^ ticket) >> PROMOTION_BITS == 0) {
            self.step_promotion(Input::Command(command(ticket - base)), fx);
        }
    }

    fn start(&mut self, fx: Fx<'_>) {
        for (index, fault) in std::mem::take(&mut self.offline_faults) {
            self.tell_database(index, DatabaseCommand::Fault(fault), fx);
        }
        let is_standby = self.databases.iter().any(SimulatedDatabase::is_standby);
        let standby = is_standby.then(|| self.sites.singleton.clone()).into_iter().collect();
        self.supervisor = Some(Supervisor::new(self.cx.me, Config { replicates: true, standby }));
        self.step_cluster(Input::Start, fx);
        self.step_supervisor(Input::Start);
        self.tell(Command::Membership(self.cluster().id()));
        let peers = self.sites.members(self.sites.zone_of(self.sites.index(self.cx.me)));
        self.tell(Command::Addresses(
            peers.map(|it| (self.sites.id(it), format!("n{it}"))).collect(),
        ));
    }

    fn on_command(&mut self, command: NodeCommand, fx: Fx<'_>) {
        match command {
            NodeCommand::Visit => fx.emit_now(NodeEvent::Visited),
            NodeCommand::Init => {
                let ticket = OPERATOR | self.next_id();
                self.step_cluster(Input::Command(cluster::Command::Init { ticket }), fx);
            }
            NodeCommand::Ask(request) => {
                let ticket = OPERATOR | self.next_id();
                self.call(Call::Ask(ClientRequest { ticket, timeout_ms: TIMEOUT_MS, request }), fx);
            }
            NodeCommand::Promote { .. } if self.is_shut_down() => {}
            NodeCommand::Promote { id, is_confirmed, lossless } => {
                let lease_expired = self.zone_lease.is_some_and(|until| until <= self.cx.now);
                let options = Options { is_confirmed, lossless, can_probe: true, lease_expired };
                let promotion = Promotion::new(self.cx.me, self.sites.singleton.clone(), options);
                self.promotion = Some((id, promotion));
                self.step_promotion(Input::Start, fx);
            }
            NodeCommand::Write { pid, database, row } => self.write(pid, database, row, fx),
            NodeCommand::Crash(pid) => self.crash_process(pid, fx),
            NodeCommand::Interrupt => self.promotion = None,
            NodeCommand::Restore(database, pages) => self.start_restore(database, pages, fx),
            NodeCommand::PrepareRestore(index, pages, token) => {
                self.tell_database(index, DatabaseCommand::PrepareRestore(pages, token), fx);
            }
            NodeCommand::SlowDisk => self.has_slow_disk = true,
            NodeCommand::Damage(index, fault) => self.damage(index, fault, fx),
            NodeCommand::HangDisk(ms) => self.hang_disk(ms),
            NodeCommand::FailPower => self.tell_databases(&DatabaseCommand::FailPower, fx),
            NodeCommand::CutAtHandover(ms) => self.cut = Cut::Armed(ms),
            NodeCommand::Stores(request) => self.step_stores(Input::Command(*request), fx),
            NodeCommand::Shutdown => self.tell(Command::Stop),
        }
    }

    fn on_link(&mut self, peer: NodeId, up: bool, fx: Fx<'_>) {
        if self.sites.zone_of(self.sites.index(peer))
            == self.sites.zone_of(self.sites.index(self.cx.me))
        {
            let level = Level::LATEST.number();
            self.step_cluster(Input::Command(cluster::Command::PeerLevel { peer, level }), fx);
            self.step_cluster(Input::Link { peer, up }, fx);
        }
        for index in 0..self.databases.len() {
            self.step_database(index, Input::Link { peer, up }, fx);
        }
        if up {
            self.links.insert(peer);
        } else {
            self.links.remove(&peer);
        }
    }

    fn call(&mut self, call: Call, fx: Fx<'_>) {
        let command = match call {
            Call::Ask(request) => cluster::Command::Ask(vec![request]),
            Call::Watch { watch, target, from } => cluster::Command::Watch { watch, target, from },
            Call::Unwatch(watch) => cluster::Command::Unwatch(watch),
        };
        self.step_cluster(Input::Command(command), fx);
    }

    fn on_cluster_event(&mut self, event: cluster::Event, fx: Fx<'_>) {
        match event {
            cluster::Event::Answer { ticket, result } if ticket & RESTORE != 0 => {
                self.step_restore(Some(Response::Answer(ticket, result)), fx);
            }
            cluster::Event::Answer { ticket, result } => {
                self.answer(ticket, |own| Command::Response(Response::Answer(own, result)), fx);
            }
            cluster::Event::Watched { watch, update } => {
                if let WatchUpdate::Changed { changes, .. } = &update {
                    fx.emit_now(NodeEvent::Changed(changes.clone()));
                }
                match Response::Watched(watch, update) {
                    response if watch & RESTORE == 0 => self.tell(Command::Response(response)),
                    response => self.step_restore(Some(response), fx),
                }
                self.step_cluster(Input::Command(cluster::Command::Taken { watch, count: 1 }), fx);
            }
            cluster::Event::Encode { ticket, state } => {
                let encoded = cluster::Command::Encoded { ticket, data: state.encode() };
                self.step_cluster(Input::Command(encoded), fx);
            }
            cluster::Event::Joined(_)
            | cluster::Event::Left(_)
            | cluster::Event::LeaderChanged(_)
            | cluster::Event::HealthChanged(_) => {
                self.tell(Command::Membership(self.cluster().id()));
            }
            _ => {}
        }
    }

    fn on_supervisor_event(&mut self, event: Event, fx: Fx<'_>) {
        match event {
            Event::Call(call) => self.call(call, fx),
            Event::Agent(event) => self.on_agent_event(event, fx),
            Event::Deadline(app, until) if app == self.sites.singleton => self.set_deadline(until),
            Event::ZoneLease(_, until) => self.zone_lease = until,
            Event::Open(definition) => {
                for (name, database) in &definition.database {
                    let open = DatabaseCommand::Open { copies: database.copies as usize };
                    self.tell_database(self.sites.database_index(name), open, fx);
                }
            }
            Event::UseVolumes(_) => unreachable!("these programs have no volumes"),
            Event::Close { stopped, .. } => {
                self.tell_databases(&DatabaseCommand::Close { stopped }, fx);
            }
            Event::Context(_, name, context) => {
                let peers = DatabaseCommand::Peers(context.peers);
                self.tell_database(self.sites.database_index(&name), peers, fx);
            }
            Event::Register(_, name, set) => {
                // Another node's program makes these files outdated.
                if set.in_sync.as_ref().is_some_and(|it| it.primary != self.cx.me) {
                    self.unsaved.clear();
                }
                let register = DatabaseCommand::Register(set);
                self.tell_database(self.sites.database_index(&name), register, fx);
            }
            Event::Task { ticket, task, .. } => self.start_task(ticket, task, fx),
            Event::Cancel(ticket) => self.cancel_task(ticket, fx),
            Event::SaveStandby(_, report) => {
                self.save_report(Some(Box::new(report.clone())), fx);
                fx.emit_now(NodeEvent::Followed(Box::new(report)));
            }
            Event::CloseStandby(_) => self.tell_databases(&DatabaseCommand::CloseStandby, fx),
            Event::Reply(id, reply) => self.reply(id, reply, fx),
            Event::Notice(_, notice) => fx.emit_now(NodeEvent::Notice(notice)),
            Event::Stopped => {
                (self.supervisor, self.promotion, self.restore) = (None, None, None);
                self.tell_databases(&DatabaseCommand::Close { stopped: false }, fx);
                self.tell_databases(&DatabaseCommand::CloseStandby, fx);
                self.close_requests(fx);
                fx.emit_now(NodeEvent::ShutDown);
            }
            // Simulated files have no owners, and simulated programs no services. Only the program with
            // data has a watchdog.
            Event::Chown(..) | Event::Published(_) | Event::Deadline(..) => {}
        }
    }

    fn on_promotion_event(&mut self, id: u64, event: Event, fx: Fx<'_>) {
        match event {
            Event::Call(Call::Ask(request)) => {
                let ticket = promotion_ticket(id, request.ticket);
                self.call(Call::Ask(ClientRequest { ticket, ..request }), fx);
            }
            Event::Task { ticket, task, .. } => {
                self.start_task(promotion_ticket(id, ticket), task, fx);
            }
            other => panic!("a promotion only makes calls and sends requests, not {other:?}"),
        }
    }

    fn save_report(&mut self, report: Option<Box<Followed>>, fx: Fx<'_>) {
        self.saved_report.clone_from(&report);
        fx.persist(NodeRecord::Standby(report));
    }

    fn tick(&mut self, fx: Fx<'_>) {
        let now = self.cx.now;
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|at| at <= now);
        if is_due(self.cluster_deadline()) {
            self.step_cluster(Input::Tick, fx);
        }
        if is_due(self.supervisor.as_ref().and_then(Machine::deadline)) {
            self.step_supervisor(Input::Tick);
        }
        if is_due(self.promotion.as_ref().and_then(|(_, it)| it.deadline())) {
            self.step_promotion(Input::Tick, fx);
        }
        if is_due(self.restore.as_ref().and_then(|it| it.port.deadline())) {
            self.step_restore(None, fx);
        }
        self.end_hang_if_due(fx);
        for index in 0..self.databases.len() {
            if is_due(self.databases[index].deadline()) {
                self.step_database(index, Input::Tick, fx);
            }
        }
        self.advance_processes(fx);
        self.finish_stages(fx);
        self.time_out_requests(fx);
    }

    fn next_deadline(&self) -> Option<Time> {
        let machines = self.supervisor.as_ref().and_then(|supervisor| {
            let promotion = self.promotion.as_ref().and_then(|(_, it)| it.deadline());
            let restore = self.restore.as_ref().and_then(|it| it.port.deadline());
            [promotion, restore, self.cluster_deadline()]
                .into_iter()
                .fold(supervisor.deadline(), earliest)
        });
        let databases = self
            .databases
            .iter()
            .map(|it| self.hang.as_ref().map_or_else(|| it.deadline(), |hang| hang.until));
        let processes = self.processes.values().map(Process::deadline);
        let requests = self.outgoing.values().map(|request| Some(request.deadline));
        databases
            .chain(processes)
            .chain(requests)
            .chain(self.stages.values().map(|(at, _)| Some(*at)))
            .fold(machines, earliest)
            .filter(|_| self.has_power)
    }

    fn drain(&mut self, fx: Fx<'_>) {
        while let Some(work) = self.work.pop_front() {
            match work {
                Work::Cluster(event) => self.on_cluster_event(event, fx),
                Work::Supervisor(event) => self.on_supervisor_event(event, fx),
                Work::Promotion(id, event) => self.on_promotion_event(id, event, fx),
                Work::Database(index, event) => self.on_database_event(index, event, fx),
                Work::Watchdog => self.advance_watchdog(fx),
            }
        }
    }
}

fn promotion_ticket(id: u64, ticket: u64) -> u64 {
    PROMOTION | id << PROMOTION_BITS | ticket
}

impl Machine for Node {
    type Message = NodeMessage;
    type Record = NodeRecord;
    type Command = NodeCommand;
    type Event = NodeEvent;

    fn restore(&mut self, record: NodeRecord) {
        match record {
            NodeRecord::Cluster(record) => self.cluster.restore(record),
            NodeRecord::Database(index, record) => self.databases[index].restore(record),
            NodeRecord::Standby(report) => self.saved_report = report,
            NodeRecord::Stores(record) => {
                self.stores.as_mut().expect("the node has stores").restore(*record);
            }
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        if !self.has_power {
            return;
        }
        (self.cx, self.rng) = (cx, Rng::new(cx.entropy));
        // The watchdog has acted on time, even if the node was paused.
        self.run_watchdog(fx);
        let is_tick = matches!(input, Input::Tick);
        match input {
            Input::Start => self.start(fx),
            Input::Command(command) => self.on_command(command, fx),
            Input::Link { peer, up } => self.on_link(peer, up, fx),
            Input::Message { from, message } => match message {
                NodeMessage::Cluster(_) if cx.now < self.congested_until => {}
                NodeMessage::Cluster(message) => {
                    self.step_cluster(Input::Message { from, message }, fx);
                }
                NodeMessage::Stores(packet) => {
                    self.step_stores(Input::Message { from, message: *packet }, fx);
                }
                NodeMessage::Database(index, message) => {
                    self.step_database(index, Input::Message { from, message }, fx);
                }
                NodeMessage::Request(..) | NodeMessage::Reply(..) if self.is_cut_off() => {}
                NodeMessage::Request(id, request) => self.on_request(from, id, request, fx),
                NodeMessage::Reply(id, reply) => self.on_reply(id, reply, fx),
            },
            Input::Tick => self.tick(fx),
        }
        self.drain(fx);
        self.deadline = self.next_deadline();
        // One machine's tick can make another one due.
        for _ in 0..MAX_TICKS {
            if !is_tick || self.deadline.is_none_or(|at| at > cx.now) {
                break;
            }
            self.run_watchdog(fx);
            self.tick(fx);
            self.drain(fx);
            self.deadline = self.next_deadline();
        }
        if is_tick {
            self.check_hooks();
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    fn check(&self) {
        self.cluster().check_cheap();
        self.databases.iter().for_each(Machine::check);
    }
}
