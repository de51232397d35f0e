//! Zones of supervisors, and the clock that drives them. A drill changes the world, and then lets time pass.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use quorate_core::apps::values::Name;
use quorate_core::apps::zone::ZoneId;
use quorate_core::cluster::{ClientRequest, ClusterId};
use quorate_core::machine::{Cx, Events, Input, Machine, NodeId, Time, WallTime};
use quorate_core::supervisor::zones::promotion::{Options, Outcome};
use quorate_core::supervisor::{Command, Config, Event, Notice, Promotion, Supervisor};
use quorate_sim::{Rng, ensure, violated};

mod cluster;
mod ledger;
mod programs;
mod replicas;
mod requests;
mod standby;
mod tasks;

pub(super) use cluster::Fate;
use cluster::{Membership, Site};
pub(super) use ledger::Ledger;
pub(super) use programs::{BROKEN, Programs};
pub(super) use replicas::{Disk, Replica, ownership};
use requests::{Link, Remote};
pub(super) use tasks::{Probe, Tasks};

/// The result of a drill, or of one of its steps: the report of a violated promise.
pub(super) type Checked<T = ()> = Result<T, String>;

/// The flag of a promotion's tickets. The bits from 32 on tell a node's promotions apart.
pub(super) const PROMOTION: u64 = 1 << 63;
/// The wall clock at the start of a run, in milliseconds.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// More steps than this at one instant are a busy loop.
const MAX_STEPS_AT_ONCE: u32 = 20_000;
/// The number of journal lines in the report of a failure.
const REPORTED_LINES: usize = 16;

pub(super) fn name(text: &str) -> Name {
    text.parse().expect("a valid name")
}

pub(super) fn id(node: usize) -> NodeId {
    NodeId([node as u8 + 1; 32])
}

pub(super) fn index(id: NodeId) -> usize {
    usize::from(id.0[0]) - 1
}

pub(super) fn zone_id(zone: usize) -> ZoneId {
    ZoneId([zone as u8 + 1; 16])
}

/// Something that happens on a node later, unless the node crashes first.
#[derive(Clone, Debug)]
enum Action {
    /// Passes a command to the owner of the ticket, which is 0 for the supervisor.
    Tell(u64, Command),
    /// The cluster executes the waiting requests, and a new one that times out at this time.
    Execute(Option<(ClientRequest, Time)>),
    /// The task with this ticket ends, if it can.
    Attempt(u64),
    Remote(Remote),
    /// The programs commit and the replicas exchange their changes.
    Work,
    /// The replicas act on what they have been told.
    Maintain,
    /// The program that this run has started exits, for this reason.
    Exit(Name, u64, &'static str),
    Watchdog(Name),
    /// This database's replica publishes its report under this key, unless it has been closed.
    Report(Name, String, Vec<u8>),
}

/// What a node costs its cluster, its disks and the other zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cost {
    Write,
    Read,
    Renewal,
    Watch,
    Wakeup,
    Probe,
    Sample,
    Poll,
    Greeting,
    Vote,
    Import,
    Heartbeat,
    Fetch,
    Save,
    Other,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) zone: usize,
    supervisor: Option<Supervisor>,
    promotion: Option<(u64, Promotion)>,
    /// When the supervisor or the promotion is next due.
    due: Option<Time>,
    /// Increases with each start and each end of the process.
    life: u64,
    booted: Time,
    paused_until: Time,
    /// Whether the process has ended, but its machine still refuses connections.
    pub(super) is_shut_down: bool,
    pub(super) cannot_replicate: bool,
    /// By how many milliseconds the wall clock has been set back.
    pub(super) set_back_ms: u64,
    pub(super) membership: Membership,
    pub(super) link: Link,
    pub(super) disk: Disk,
    pub(super) replicas: BTreeMap<Name, Replica>,
    pub(super) programs: Programs,
    pub(super) tasks: Tasks,
    pub(super) zone_lease: Option<Time>,
    pub(super) outcome: Option<Outcome>,
    pub(super) published: BTreeSet<u64>,
    pub(super) costs: BTreeMap<Cost, u64>,
}

impl Node {
    pub(super) fn is_up(&self) -> bool {
        self.supervisor.is_some()
    }

    pub(super) fn supervisor(&self) -> &Supervisor {
        self.supervisor.as_ref().expect("the node is up")
    }

    pub(super) fn has_timers(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn cost(&self, cost: Cost) -> u64 {
        self.costs.get(&cost).copied().unwrap_or(0)
    }

    fn charge(&mut self, cost: Cost) {
        *self.costs.entry(cost).or_default() += 1;
    }

    /// Converts a reading of this node's monotonic clock to the world's time.
    fn global(&self, local: Time) -> Time {
        Time(local.0.saturating_add(self.booted.0))
    }
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) now: Time,
    pub(super) rng: Rng,
    /// The singleton that the drills are about.
    pub(super) app: Name,
    pub(super) sites: Vec<Site>,
    pub(super) nodes: Vec<Node>,
    pub(super) ledger: Ledger,
    /// The notices that no drill has accounted for yet.
    pub(super) notices: Vec<Notice>,
    /// When a node last went down, or a message between zones was lost.
    pub(super) last_loss: Option<Time>,
    /// The pending actions, each with its node and that node's life.
    agenda: BTreeMap<(Time, u64), (usize, u64, Action)>,
    serial: u64,
    steps_at_once: u32,
    journal: Vec<(Time, usize, String)>,
    violation: Option<String>,
}

impl World {
    pub(super) fn new(rng: Rng) -> World {
        World {
            now: Time::ZERO,
            nodes: Vec::new(),
            sites: Vec::new(),
            rng,
            app: name("shop"),
            ledger: Ledger::default(),
            notices: Vec::new(),
            last_loss: None,
            agenda: BTreeMap::new(),
            serial: 0,
            steps_at_once: 0,
            journal: Vec::new(),
            violation: None,
        }
    }

    /// Adds a cluster without applications, and returns its number. Nodes are numbered zone by zone.
    pub(super) fn add_zone(&mut self, size: usize) -> usize {
        let zone = self.sites.len();
        self.sites.push(Site::default());
        for _ in 0..size {
            let membership = Membership::new(&mut self.rng);
            self.nodes.push(Node { zone, membership, ..Node::default() });
        }
        self.members(zone).into_iter().for_each(|node| self.boot(node));
        zone
    }

    /// Adds a node to the only zone, and tells all of its nodes how many they are.
    pub(super) fn join(&mut self) -> usize {
        let membership = Membership::new(&mut self.rng);
        self.nodes.push(Node { membership, ..Node::default() });
        let size = self.nodes.len();
        self.boot(size - 1);
        (0..size).for_each(|node| self.tell(node, Command::ClusterSize(size)));
        size - 1
    }

    pub(super) fn members(&self, zone: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].zone == zone).collect()
    }

    pub(super) fn wall_ms(&self) -> u64 {
        EPOCH_MS + self.now.0 / 1_000
    }

    pub(super) fn boot(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let standby = host.disk.is_marked.then(|| self.app.clone()).into_iter().collect();
        let config = Config { replicates: !host.cannot_replicate, standby };
        host.supervisor = Some(Supervisor::new(id(node), config));
        host.life += 1;
        host.booted = self.now;
        host.is_shut_down = false;
        let peers = self.members(self.nodes[node].zone).into_iter();
        self.tell(node, Command::Addresses(peers.map(|it| (id(it), format!("n{it}"))).collect()));
        self.announce_membership(node);
        self.schedule(0, node, Action::Work);
    }

    pub(super) fn announce_membership(&mut self, node: usize) {
        let cluster = ClusterId(zone_id(self.nodes[node].zone).0);
        let is_member = !self.nodes[node].membership.is_removed;
        self.tell(node, Command::Membership(is_member.then_some(cluster)));
    }

    pub(super) fn crash(&mut self, node: usize) {
        self.note(node, "down");
        self.last_loss = Some(self.now);
        let host = &mut self.nodes[node];
        host.supervisor = None;
        host.promotion = None;
        host.due = None;
        host.life += 1;
        host.zone_lease = None;
        host.membership.disconnect();
        host.link.incoming.clear();
        host.replicas.clear();
        host.disk.standby = None;
        host.programs.clear();
        host.tasks.running.clear();
    }

    /// Suspends the node, but not the watchdogs of its programs.
    pub(super) fn pause(&mut self, node: usize, ms: u64) {
        self.nodes[node].paused_until = self.now.after_ms(ms);
    }

    pub(super) fn tell(&mut self, node: usize, command: Command) {
        self.schedule(0, node, Action::Tell(0, command));
    }

    pub(super) fn start_promotion(&mut self, node: usize, options: Options) {
        self.note(node, format!("{options:?}"));
        self.serial += 1;
        let promotion = Promotion::new(id(node), self.app.clone(), options);
        self.nodes[node].promotion = Some((PROMOTION | self.serial << 32, promotion));
        self.nodes[node].outcome = None;
        self.step_promotion(node, Input::Start);
    }

    pub(super) fn interrupt_promotion(&mut self, node: usize) {
        self.nodes[node].promotion = None;
    }

    /// Lets time pass until `is_reached`, for at most `ms`. Returns whether it was.
    pub(super) fn run(&mut self, ms: u64, is_reached: &dyn Fn(&World) -> bool) -> Checked<bool> {
        let end = self.now.after_ms(ms);
        loop {
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
            if is_reached(self) {
                return Ok(true);
            }
            if !self.step(end) {
                self.now = end;
                return Ok(is_reached(self));
            }
        }
    }

    /// Adds the last events to the report of a failure.
    pub(super) fn explain(&self, mut report: String) -> String {
        let _ = write!(report, "\nat {} ms, after:", self.now.0 / 1_000);
        for (at, node, text) in &self.journal[self.journal.len().saturating_sub(REPORTED_LINES)..] {
            let _ = write!(report, "\n  {} ms, node {node}: {text}", at.0 / 1_000);
        }
        report
    }

    fn note(&mut self, node: usize, text: impl Into<String>) {
        self.journal.push((self.now, node, text.into()));
    }

    /// Checks a promise that holds at all times.
    fn demand(&mut self, node: usize, holds: bool, promise: &str) {
        if !holds && self.violation.is_none() {
            self.violation = Some(violated(promise, "it holds", format!("node {node} breaks it")));
        }
    }

    fn schedule(&mut self, after_ms: u64, node: usize, action: Action) {
        self.schedule_at(self.now.after_ms(after_ms), node, action);
    }

    fn schedule_at(&mut self, at: Time, node: usize, action: Action) {
        self.serial += 1;
        self.agenda.insert((at.max(self.now), self.serial), (node, self.nodes[node].life, action));
    }

    /// Performs the next step, unless that is after `end`.
    fn step(&mut self, end: Time) -> bool {
        let action = self.agenda.first_key_value().map(|((at, _), _)| *at);
        let timers = self.nodes.iter().enumerate();
        let timer =
            timers.filter_map(|(node, it)| Some((it.due?.max(it.paused_until), node))).min();
        let sites = self.sites.iter().enumerate();
        let expiry = sites.filter_map(|(zone, it)| Some((it.next_expiry()?, zone))).min();
        let times = [action, timer.map(|(at, _)| at), expiry.map(|(at, _)| at)];
        let Some(next) = times.into_iter().flatten().min().filter(|at| *at <= end) else {
            return false;
        };
        self.steps_at_once = if next > self.now { 0 } else { self.steps_at_once + 1 };
        let promise = "a timer that has fired is not due again at once";
        self.violation = self.violation.take().or_else(|| {
            ensure(self.steps_at_once < MAX_STEPS_AT_ONCE, promise, "progress", "a busy loop").err()
        });
        self.now = self.now.max(next);
        match (timer, expiry) {
            (Some((at, node)), _) if at == next => self.tick(node),
            (_, Some((at, zone))) if at == next => self.expire_leases(zone),
            _ => self.perform_next(),
        }
        true
    }

    fn perform_next(&mut self) {
        let Some((_, (node, life, action))) = self.agenda.pop_first() else { return };
        let host = &self.nodes[node];
        if host.life != life || !host.is_up() {
            return;
        }
        if self.now < host.paused_until && !matches!(action, Action::Watchdog(_)) {
            return self.schedule_at(host.paused_until, node, action);
        }
        match action {
            Action::Tell(ticket, command) if ticket < PROMOTION => {
                self.step_supervisor(node, Input::Command(command));
            }
            Action::Tell(ticket, command) => {
                if host.promotion.as_ref().is_some_and(|(base, _)| base >> 32 == ticket >> 32) {
                    self.step_promotion(node, Input::Command(command));
                }
            }
            Action::Execute(new) => self.execute(node, new),
            Action::Attempt(ticket) => self.attempt(node, ticket),
            Action::Remote(remote) => self.on_remote(node, remote),
            Action::Work => self.work(node),
            Action::Maintain => self.maintain(node),
            Action::Exit(app, run, why) => self.exit(node, &app, run, why),
            Action::Watchdog(app) => self.run_watchdog(node, &app),
            Action::Report(database, key, report) => {
                if host.replicas.contains_key(&database) {
                    self.step_supervisor(node, Input::Command(Command::Publish(key, Some(report))));
                }
            }
        }
    }

    /// Passes a command to the owner of `ticket`. `command` receives the owner's own ticket.
    fn answer(&mut self, ms: u64, node: usize, ticket: u64, command: impl FnOnce(u64) -> Command) {
        let own = if ticket < PROMOTION { ticket } else { u64::from(ticket as u32) };
        self.schedule(ms, node, Action::Tell(ticket, command(own)));
    }

    fn cx(&mut self, node: usize) -> Cx {
        let now = Time(self.now.since_us(self.nodes[node].booted));
        let wall = WallTime(self.wall_ms() - self.nodes[node].set_back_ms);
        Cx { me: id(node), now, wall, entropy: self.rng.next_u64() }
    }

    fn tick(&mut self, node: usize) {
        self.nodes[node].charge(Cost::Wakeup);
        self.step_promotion(node, Input::Tick);
        self.step_supervisor(node, Input::Tick);
    }

    fn update_timer(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let promotion = host.promotion.as_ref().and_then(|(_, it)| it.deadline());
        let supervisor = host.supervisor.as_ref().and_then(Machine::deadline);
        host.due = promotion.into_iter().chain(supervisor).min().map(|at| host.global(at));
    }

    fn step_supervisor(&mut self, node: usize, input: Input<Supervisor>) {
        let cx = self.cx(node);
        let mut events = Events::<Supervisor>::default();
        let Some(supervisor) = &mut self.nodes[node].supervisor else { return };
        supervisor.handle(cx, input, &mut events);
        self.update_timer(node);
        events.0.into_iter().for_each(|event| self.on_event(node, 0, event));
    }

    fn step_promotion(&mut self, node: usize, input: Input<Promotion>) {
        let cx = self.cx(node);
        let mut events = Events::<Promotion>::default();
        let Some((base, promotion)) = &mut self.nodes[node].promotion else { return };
        promotion.handle(cx, input, &mut events);
        let base = *base;
        if let Some(outcome) = promotion.outcome().cloned() {
            self.note(node, format!("{:.60}", format!("{outcome:?}")));
            self.nodes[node].outcome = Some(outcome);
            self.nodes[node].promotion = None;
        }
        self.update_timer(node);
        events.0.into_iter().for_each(|event| self.on_event(node, base, event));
    }

    /// `base` is added to the event's ticket.
    fn on_event(&mut self, node: usize, base: u64, event: Event) {
        match event {
            Event::Call(call) => self.call(node, base, call),
            Event::Agent(event) => self.on_agent_event(node, event),
            Event::Deadline(app, until) => self.set_deadline(node, app, until),
            Event::ZoneLease(_, until) => {
                let until = until.map(|at| self.nodes[node].global(at));
                let previous = std::mem::replace(&mut self.nodes[node].zone_lease, until);
                self.demand(
                    node,
                    previous != until,
                    "only a change of the zone's lease is reported",
                );
            }
            Event::Open(definition) => self.open(node, &definition),
            Event::Close { stopped, .. } => self.close(node, stopped),
            Event::Context(_, database, context) => self.set_context(node, &database, context),
            Event::Register(_, database, set) => self.register(node, &database, set),
            Event::UseVolumes(_) => self.nodes[node].disk.has_volumes = true,
            Event::Task { ticket, task, .. } => self.start_task(node, base | ticket, task),
            Event::Cancel(ticket) => drop(self.nodes[node].tasks.running.remove(&ticket)),
            Event::SaveStandby(_, report) => self.save_report(node, report),
            Event::Chown(_, owners) => self.nodes[node].disk.owners = owners,
            Event::CloseStandby(_) => self.nodes[node].disk.standby = None,
            Event::Reply(id, reply) => self.reply(node, id, reply),
            Event::Published(id) => {
                let is_new = self.nodes[node].published.insert(id);
                self.demand(node, is_new, "a wait for a publication is answered once");
            }
            Event::Notice(_, notice) => {
                self.note(node, notice.to_string());
                self.notices.push(notice);
            }
            Event::Stopped => {
                let has_programs = !self.nodes[node].programs.running.is_empty();
                self.demand(node, !has_programs, "a node shuts down after its programs");
                self.close_connections(node);
                self.crash(node);
                self.nodes[node].is_shut_down = true;
            }
        }
    }
}
