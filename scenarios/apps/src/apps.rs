//! Applications on the nodes of a cluster ([`quorate_core::apps`]), as a [`System`] for the
//! simulator.
//!
//! Each node runs the production state machine and a simulated host that performs its effects
//! ([`host`]). The registry is the real one, without the consensus log; it can become unreachable
//! for one node or for all. Programs take time to start and stop, some exit immediately, and some
//! ignore signals. Each program has a watchdog, which outlives its node.
//!
//! Properties checked after every step:
//!
//! - While clock drift stays within its bound, a singleton never has two instances, despite
//!   partitions, crashes and pauses. No two nodes have its virtual IP, and no node takes an IP that
//!   another machine claims.
//! - Instances are discoverable and receive calls exactly while they are serving ([`services`]).
//! - Once a pool has a ready instance, it has one for as long as its nodes are alive, even during a
//!   move, drain or update.
//! - A ring partition never has two owners ([`ring`]).
//! - Failovers and manual moves complete promptly ([`placement`]).
//! - A crashing program is not restarted endlessly, and optional moves are rate-limited.
//! - A program starts under its lock's fencing token. A healthy instance is not stopped or moved
//!   without a reason.
//!
//! At the end, every application runs its latest build exactly where the registry places it, and
//! nothing else runs.

pub(crate) mod activation;
pub(crate) mod health;
mod host;
mod kind;
mod marks;
mod member;
mod operations;
pub(crate) mod pairs;
mod partition_data;
pub(crate) mod placement;
mod plans;
mod quiescence;
mod registry;
pub(crate) mod ring;
pub(crate) mod services;
pub(crate) mod stacks;
pub(crate) mod updates;
mod virtual_ip;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::definition::address::Address;
use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::lifecycle::agent::{Command, Event, Office};
use quorate_core::apps::record::{Card, Key, State, encode};
use quorate_core::apps::ring::Partition;
use quorate_core::apps::service::Service;
use quorate_core::apps::values::{Id, Mode, Name, Span};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Time};
use quorate_sim::{HostCx, Loss, SimTime, System, View, ms};

use health::HealthState;
use host::Host;
use kind::Requirements;
use kind::{HealthBehaviour, Kind};
use member::{Member, MemberEvent};
use operations::{Act, BadVersion, Flaw, Outlet};
pub(crate) use plans::SCENARIOS;
use quiescence::Quiescence;
use registry::SimRegistry as Registry;
use ring::Rings;
use services::Services;
use virtual_ip::{AssignedIp, VirtualIpState};

/// TTL of a singleton's lock.
const TTL_MS: u64 = 3_000;
/// Time that a program is given to exit.
const STOP_MS: u64 = 800;
/// Deadline for a fixed and restarted program to become ready.
const RECOVERY_US: u64 = 8_000_000;

/// A simulated program that is running or about to start.
#[derive(Clone, Debug)]
struct Program {
    node: usize,
    app: Name,
    from: SimTime,
    /// When the program becomes ready.
    ready: Option<SimTime>,
    /// When the program exits.
    ends: Option<SimTime>,
    /// When the watchdog kills the program, by its node's clock.
    until: Option<Time>,
    /// Id of the step that started the program.
    run: u64,
    health: HealthState,
    /// The version of a stack's services, once they have started.
    services: String,
    /// The ring partitions that the program owns, each with its release time once a release is
    /// requested.
    owns: SortedMap<Partition, Option<SimTime>>,
}

/// A simulated cluster that runs applications.
#[derive(Clone, Debug)]
pub(crate) struct Apps {
    nodes: usize,
    kinds: Vec<Kind>,
    names: Vec<Name>,
    /// Whether clock drift stays within its bound.
    bounded_drift: bool,
    /// Whether to check that a pool always has a ready instance once it has had one.
    checks_pool_available: bool,
    /// Whether to check that all singletons have left a node by the time its drain ends.
    checks_drain: bool,
    /// Placement constraints of each application; empty if there are none.
    constraints: Vec<Requirements>,
    /// The operator's settings for each node.
    cards: SortedMap<usize, Card>,
    /// Whether nothing obstructs manual moves, so that their deadlines can be checked.
    checks_moves: bool,
    /// Target node and deadline of each pending manual move.
    moves: SortedMap<u8, (usize, SimTime)>,
    /// Pools whose instances have all been ready at the same time.
    fully_ready: SortedSet<usize>,
    /// Maximum downtime of an application that has been ready once.
    downtime_max_us: Option<u64>,
    /// Minimum number of program starts by the end of the run.
    starts_min: Option<u32>,
    /// Maximum number of program starts, if limited.
    starts_max: Option<u32>,
    /// Time from which there is no reason to start a program, until the end of the run.
    settled: Option<SimTime>,
    /// Earliest time at which an optional move may happen.
    window: Option<SimTime>,
    /// Maximum number of instances that may move to a node within half a rebalancing pause after
    /// its restart.
    arrivals_max: Option<usize>,
    registry: Registry,
    outage: bool,
    /// Whether writes of placement tables are occasionally lost, as during a leader election.
    loses_tables: bool,
    /// Whether a node's view of the registry can be staler than a lease TTL.
    is_unsteady: bool,
    cut: SortedSet<usize>,
    flaws: SortedMap<(usize, Name), Flaw>,
    bad_versions: SortedMap<Name, BadVersion>,
    /// Whether the operator drains each node that gives up on an application.
    drains_failed_nodes: bool,
    /// Builds that have failed on some node.
    failed_builds: SortedSet<(Name, u64)>,
    interface_faults: SortedMap<usize, Outlet>,
    hosts: Vec<Host>,
    programs: Vec<Program>,
    /// The virtual IPs that are assigned to the nodes' interfaces.
    assigned_ips: Vec<AssignedIp>,
    /// Applications whose virtual IP is in use by a machine outside the cluster.
    squatted: SortedSet<Name>,
    virtual_ips: Vec<SortedMap<Name, VirtualIpState>>,
    /// The node to which clients resolve each virtual IP.
    announced: SortedMap<Name, usize>,
    starts: u32,
    /// When each application last had a ready instance.
    served: SortedMap<Name, SimTime>,
    /// When each application was fixed, until all its instances are ready.
    fixed_at: SortedMap<Name, SimTime>,
    /// When each node last restarted, and how many programs have started on it since.
    restarts: SortedMap<usize, (SimTime, usize)>,
    rings: Rings,
    services: Services,
    /// Whether to check that the registry stops changing at the end of the run.
    checks_quiescence: bool,
    quiescence: Quiescence,
}

impl Apps {
    pub(crate) fn new(nodes: usize, kinds: &[Kind]) -> Apps {
        Apps {
            nodes,
            kinds: kinds.to_vec(),
            names: (0..kinds.len() as u8).map(Apps::name).collect(),
            bounded_drift: true,
            checks_pool_available: false,
            checks_drain: false,
            constraints: Vec::new(),
            cards: SortedMap::new(),
            checks_moves: false,
            moves: SortedMap::new(),
            fully_ready: SortedSet::new(),
            downtime_max_us: None,
            starts_min: None,
            starts_max: None,
            settled: None,
            window: None,
            arrivals_max: None,
            registry: Registry::default(),
            outage: false,
            loses_tables: false,
            is_unsteady: false,
            cut: SortedSet::new(),
            flaws: SortedMap::new(),
            bad_versions: SortedMap::new(),
            drains_failed_nodes: false,
            failed_builds: SortedSet::new(),
            interface_faults: SortedMap::new(),
            hosts: (0..nodes).map(|_| Host::default()).collect(),
            programs: Vec::new(),
            assigned_ips: Vec::new(),
            squatted: SortedSet::new(),
            virtual_ips: vec![SortedMap::new(); nodes],
            announced: SortedMap::new(),
            starts: 0,
            served: SortedMap::new(),
            fixed_at: SortedMap::new(),
            restarts: SortedMap::new(),
            rings: Rings::default(),
            services: Services::default(),
            checks_quiescence: false,
            quiescence: Quiescence::default(),
        }
    }

    fn name(app: u8) -> Name {
        format!("app-{app}").parse().expect("a name")
    }

    fn kind(&self, name: &Name) -> Kind {
        self.kinds[self
            .names
            .iter()
            .position(|candidate| candidate == name)
            .expect("every application name must come from `name`")]
    }

    fn definition(&self, app: u8) -> Definition {
        let Kind { pool, ring, address, service, after, pulse, database, .. } =
            self.kinds[usize::from(app)];
        let mut definition = Definition::new(Apps::name(app), vec!["/bin/program".to_owned()]);
        (definition.ttl, definition.stop_within) = (Span(TTL_MS), Span(STOP_MS));
        definition.start_within = Span(3_000);
        if database {
            let main = Database { path: "main.db".to_owned(), copies: 2, keep: Span(0) };
            definition.database.insert(definition.name.clone(), main);
            (definition.ttl, definition.start_within) = (Span(TTL_MS + 1_000), Span(2_800));
        }
        if let Some(Requirements { place, size }) = self.constraints.get(usize::from(app)) {
            (definition.place, definition.size) = (place.clone(), *size);
        }
        if pool.is_some() {
            (definition.mode, definition.count) = (Mode::Pool, pool);
        }
        if address {
            let ip = format!("10.0.0.{app}").parse().expect("an address");
            definition.address = vec![Address { ip, interface: "eth0".to_owned() }];
        }
        definition.after = after.iter().copied().map(Apps::name).collect();
        if pulse != HealthBehaviour::None {
            definition.check = health::CHECK;
            definition.check.failures -= u32::from(pulse == HealthBehaviour::Stops);
        }
        if service {
            let (tags, meta) = (BTreeSet::new(), BTreeMap::new());
            let offers = Service { port: 80, tags, meta, address: None };
            definition.service.insert(definition.name.clone(), offers);
        }
        if ring.is_some() {
            (definition.mode, definition.partitions) = (Mode::Ring, ring);
            definition.partition_data.clone_from(&self.rings.directories.settings);
        }
        if self.kinds[usize::from(app)].stack {
            stacks::make_stack(&mut definition, 0, None);
        }
        definition
    }

    fn reaches(&self, node: usize) -> bool {
        !self.outage && !self.cut.contains(&node)
    }

    /// Removes the programs that have exited or been killed by their watchdog.
    fn reap(&mut self, view: &View<'_, Apps>) {
        let now = view.now();
        self.programs.retain(|program| {
            let killed = program.until.is_some_and(|until| view.monotonic(program.node) >= until);
            if killed && program.ends.is_none_or(|ends| ends > now) {
                view.mark("program killed by its watchdog");
            }
            !killed && program.ends.is_none_or(|ends| ends > now)
        });
    }

    /// Returns the running instances of `app`.
    fn alive<'a>(&'a self, app: &'a Name, now: SimTime) -> impl Iterator<Item = &'a Program> {
        self.programs.iter().filter(move |program| program.app == *app && program.from <= now)
    }
}

impl System for Apps {
    type Machine = Member;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, _: usize) -> Member {
        Member::default()
    }

    fn op(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        if let Err(reason) = self.check_minimal_moves(cx.now()) {
            return cx.fail(reason);
        }
        if let Err(reason) = self.check_moves(cx.now()).and(self.check_window_explained(&cx.view()))
        {
            return cx.fail(reason);
        }
        if let Act::Mend(app) = act {
            self.fixed_at.insert(Apps::name(app), cx.now());
        }
        if let Act::Die(app) = act {
            let app = Apps::name(app);
            if self.kill(node, &app, cx) {
                self.fixed_at.insert(app, cx.now());
                cx.mark("program crashed once");
            }
        }
        if let Act::Move(app, to) = act {
            self.is_to_move(app, to, cx.now());
            cx.mark("application moved manually");
        }
        if let Act::Drain(drained, false) = act
            && self.checks_drain
        {
            let is_left = |it: &&Program| it.node == drained && self.kind(&it.app).is_single();
            if let Some(Program { app, .. }) = self.programs.iter().find(is_left) {
                return cx.fail(format!(
                    "a singleton must leave a drained node: {app} still runs on node {drained}"
                ));
            }
        }
        cx.mark(marks::done(&act));
        self.act(node, act, cx);
    }

    fn commanded(command: &Command, view: &View<'_, Self>) {
        view.mark(marks::told(command));
    }

    fn event(&mut self, node: usize, output: MemberEvent, cx: &mut HostCx<'_, Self>) {
        self.reap(&cx.view());
        match output {
            MemberEvent::Beat => {
                self.beat(node, cx);
                self.write_slowly(node, cx);
                self.call(node, cx);
                self.run_health_checks(node, cx);
                self.judge_trials(cx);
            }
            MemberEvent::Agent(event) => {
                cx.mark(marks::asked(&event));
                self.perform(node, event, cx);
            }
        }
    }

    fn crashed(&mut self, node: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        self.hosts[node] = Host::default();
        self.virtual_ips[node].clear();
        let now = cx.now();
        self.rings.on_crash(node, now);
        self.forget_calls(node, now);
        // Each watchdog notices that its node has died, and signals its program to exit.
        for program in self.programs.iter_mut().filter(|program| program.node == node) {
            let ends = now.after_us(ms(cx.rng().below(STOP_MS)));
            program.ends = Some(program.ends.map_or(ends, |previous| previous.min(ends)));
        }
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.forget_addresses(node);
        self.is_back(node);
        if cx.view().deaths(node) > 0 {
            self.restarts.insert(node, (cx.now(), 0));
        }
    }

    fn mentions(&self, act: &Act) -> Vec<usize> {
        match act {
            Act::Move(_, node) | Act::Drain(node, _) | Act::Cordon(node, _) => vec![*node],
            _ => Vec::new(),
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let here = self.programs.iter().filter(|program| program.node == node);
        let programs: Vec<String> = here.map(|program| program.app.to_string()).collect();
        let reaches = if self.reaches(node) { "reached" } else { "out of reach" };
        let Some(member) = view.machine(node) else { return Vec::new() };
        let names: Vec<String> =
            member.agent.view().apps().map(|(name, _)| name.to_string()).collect();
        vec![
            ("registry", reaches.to_owned()),
            ("applications", names.join(", ")),
            ("programs", programs.join(", ")),
        ]
    }

    fn invariant(&mut self, _: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.reap(view);
        let now = view.now();
        for app in 0..self.kinds.len() {
            let name = self.names[app].clone();
            let alive: Vec<usize> = self.alive(&name, now).map(|program| program.node).collect();
            if self.kinds[app].is_single() && self.bounded_drift && alive.len() > 1 {
                return Err(format!(
                    "a singleton must have at most one instance: {name} runs on nodes {alive:?}"
                ));
            }
            let has = self.nodes_with_ip(&name, view);
            if self.bounded_drift && has.len() > 1 {
                return Err(format!(
                    "at most one node may have a virtual IP: nodes {has:?} have that of {name}"
                ));
            }
            if let Some(partitions) = self.kinds[app].ring {
                self.one_owner_each(&name, partitions, now)?;
            }
            let ready = |program: &Program| program.ready.is_some_and(|ready| ready <= now);
            let count = self.alive(&name, now).filter(|program| ready(program)).count();
            let serves = count > 0;
            self.one_at_a_time(app, count)?;
            if let Some(since) = self.fixed_at.get(&name).filter(|it| now.0 - it.0 > RECOVERY_US) {
                return Err(format!(
                    "a fixed application must become ready in time: {name} was fixed at {since} and is not ready"
                ));
            }
            if count >= self.kinds[app].pool.map_or(1, |wanted| wanted as usize) {
                self.fixed_at.remove(&name);
            }
            if serves {
                self.served.insert(name, now);
            } else if self.checks_pool_available
                && self.kinds[app].pool.is_some()
                && self.served.contains_key(&name)
            {
                return Err(format!(
                    "a pool must keep at least one ready instance: {name} has none"
                ));
            } else if let Some(last) = self.served.get(&name)
                && self.downtime_max_us.is_some_and(|most| now.0 - last.0 > most)
            {
                return Err(format!(
                    "downtime must stay within the scenario's limit: {name} has had no ready instance since {last:?}"
                ));
            }
        }
        if self.starts_max.is_some_and(|most| self.starts > most) {
            return Err(format!(
                "program starts must stay within the scenario's limit: found {} starts",
                self.starts
            ));
        }
        self.survives_bad_versions()
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let now = view.now();
        let records = self.records();
        self.nothing_is_left(&records, now)?;
        let index = |id: &Id| view.index(id.0).expect("a node");
        // No placement constraint restricts the choice of nodes any longer.
        let is_free = self.constraints.is_empty() || self.is_unsteady;
        for (name, app) in records.apps() {
            let mut runs: Vec<usize> = self.alive(name, now).map(|program| program.node).collect();
            runs.sort_unstable();
            self.check_services(&app.definition, now)?;
            let dies = self.kind(name).dies;
            let mut wanted: Vec<usize> = records.table(name).iter().map(index).collect();
            if app.definition.mode == Mode::Singleton {
                wanted.truncate(1);
            }
            wanted.sort_unstable();
            let drained =
                |node: &usize| records.card(view.id(*node)).is_some_and(|card| card.draining);
            let free = (0..self.nodes).filter(|node| !drained(node)).count();
            let most = app.definition.instances().min(free);
            if !app.stopped && !dies && wanted.len() < most && is_free {
                return Err(format!(
                    "an application must be fully placed if nodes are available: {name} is placed \
                     on nodes {wanted:?}, with {free} nodes available"
                ));
            }
            // A pool with no eligible node keeps its remaining instances.
            let is_left = wanted.is_empty() && app.definition.mode == Mode::Pool && !app.stopped;
            if !dies && runs != wanted && !is_left {
                return Err(format!(
                    "instances must run where they are placed: expected {name} on nodes {wanted:?}, found it on {runs:?}"
                ));
            }
            if self.kind(name).address && self.nodes_with_ip(name, view) != wanted {
                return Err(format!(
                    "a virtual IP must be on its instance's node: nodes {:?} have the IP, but {name} runs on {runs:?}",
                    self.nodes_with_ip(name, view)
                ));
            }
            if self.kind(name).address && self.announced.get(name) != wanted.first() {
                return Err(format!(
                    "clients must resolve a virtual IP to its instance's node: they resolve that of {name} to node {:?}",
                    self.announced.get(name)
                ));
            }
            if !dies && free > 0 && wanted.iter().any(drained) && is_free {
                return Err(format!("a drained node must run no instance: {name} runs on one"));
            }
            // An update stays paused if its build has failed and no node is left to try it.
            let is_paused = app.definition.mode != Mode::Singleton
                && self.failed_builds.contains(&(name.clone(), app.build))
                && records.reports(name).all(|(_, report)| report.build != app.build);
            let mut reports = records.reports(name);
            let old = |report: &&quorate_core::apps::record::Report| {
                report.state != State::StandingBy
                    && report.state != State::Failed
                    && (report.build != app.build && !is_paused || report.state != State::Ready)
            };
            if let Some((_, report)) = reports.find(|(_, report)| !dies && old(report)) {
                return Err(format!(
                    "every instance must end up ready on the latest build: {name} reports {report:?}"
                ));
            }
            if let Some(table) = records.placed(name).filter(|_| !app.stopped) {
                self.owned_as_planned(name, table, view)?;
            }
        }
        if !self.constraints.is_empty() && !self.is_unsteady {
            self.check_placement(&records, view)?;
        }
        self.check_moves(now)?;
        if self.starts_min.is_some_and(|least| self.starts < least) {
            return Err(format!(
                "the scenario must reach its minimum number of program starts: found only {}",
                self.starts
            ));
        }
        self.check_catalogues(view)?;
        if self.checks_quiescence {
            self.quiescence.check(now, self.registry.changed())
        } else {
            Ok(())
        }
    }
}
