//! Applications on the nodes of a cluster ([`quorate_core::apps`]), as a [`System`] for the simulator.
//!
//! Each node runs the machine that production runs, and a host that does what it asks ([`host`]). The registry is the
//! real one, without the log below it: it is there, or for a while it is not, for one node or for all. Programs take their
//! time to start and to stop, some die at once, some do not heed a signal; each has a guard, which outlives its node.
//!
//! What must hold after every step:
//!
//! - of a singleton there are never two programs, whatever is cut off, dies or is paused, while clocks keep to the bound;
//!   nor are there two nodes with its address, nor does one take an address that another machine says it has;
//! - programs are found and called while they do their work, and only then ([`services`]);
//! - a pool whose nodes live always has a program that is ready, once it had one: while one is moved, drained or replaced,
//!   too;
//! - of a ring's partition there are never two owners ([`ring`]);
//! - whatever a machine has done, another one does soon, and what somebody moves is soon there ([`places`]);
//! - a program that starts and dies is not started without end, and what would only be better elsewhere moves at a pace.
//!
//! Each step of a machine is also judged by two references: [`conduct`] for what it does and reports, [`tables`] for where it
//! has things run.
//!
//! In the end every application runs just where the registry says, by its latest build, and nothing else does.

pub(crate) mod activation;
mod acts;
mod address;
mod conduct;
mod host;
pub(crate) mod ill;
mod kind;
mod marks;
mod member;
pub(crate) mod pairs;
pub(crate) mod places;
mod plans;
mod registry;
pub(crate) mod ring;
pub(crate) mod services;
mod still;
mod tables;
pub(crate) mod updates;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::address::Address;
use quorate_core::apps::agent::{Command, Event, Office};
use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::record::{Card, Key, State, encode};
use quorate_core::apps::ring::Partition;
use quorate_core::apps::service::Service;
use quorate_core::apps::words::{Id, Mode, Name, Span};
use quorate_core::machine::{Cx, Time};
use quorate_sim::{HostCx, Loss, SimTime, System, View, ms};

use acts::{Act, BadVersion, Flaw, Outlet};
use address::{Held, Lent};
pub(crate) use conduct::Conduct;
use host::Host;
use ill::Answers;
use kind::Wants;
use kind::{Kind, Pulse};
use member::{Member, Told};
pub(crate) use plans::SCENARIOS;
use registry::Records as Registry;
use ring::Rings;
use services::Services;
use still::Still;

/// How long a singleton's name is kept.
const TTL_MS: u64 = 3_000;
/// How long programs may take to end.
const STOP_MS: u64 = 800;
/// So soon a program runs that was mended and started anew.
const MENDED_US: u64 = 8_000_000;

/// A program that runs, or is about to.
#[derive(Clone, Debug)]
struct Program {
    node: usize,
    app: Name,
    from: SimTime,
    /// When it does its work.
    ready: Option<SimTime>,
    /// When it ends.
    ends: Option<SimTime>,
    /// When its guard ends it, by its node's clock.
    until: Option<Time>,
    /// What started it.
    run: u64,
    asked: Answers,
    /// The partitions of a ring that it works on, and until when it does, once it is to let one go.
    owns: BTreeMap<Partition, Option<SimTime>>,
}

/// The applications of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Apps {
    nodes: usize,
    kinds: Vec<Kind>,
    names: Vec<Name>,
    /// Whether clocks keep to the bound.
    true_clocks: bool,
    /// Once a pool has a program that is ready it always has one.
    keeps: bool,
    /// A node is drained for long enough that singletons have left it.
    leaves: bool,
    /// What each application wants of its nodes, if any does.
    wants: Vec<Wants>,
    /// What people say of each node.
    cards: BTreeMap<usize, Card>,
    /// Nothing is in the way of what somebody moves.
    follows: bool,
    /// Where applications are to be, and by when.
    moves: BTreeMap<u8, (usize, SimTime)>,
    /// Pools all of whose programs were ready once.
    whole: BTreeSet<usize>,
    /// Once it was ready no application is away for longer.
    away_max_us: Option<u64>,
    /// So many programs are started at least, in the end.
    starts_min: Option<u32>,
    /// So many programs at most are started, if that matters.
    starts_max: Option<u32>,
    /// Nothing moves for its own good before this time.
    window: Option<SimTime>,
    /// So many programs at most come to a node within half a pause after it has come back.
    arrivals_max: Option<usize>,
    registry: Registry,
    outage: bool,
    /// Whether now and then a table is not written, as when the cluster has no leader for a moment.
    loses_tables: bool,
    /// What nodes know may be older than a lease.
    is_unsteady: bool,
    cut: BTreeSet<usize>,
    flaws: BTreeMap<(usize, Name), Flaw>,
    bad_versions: BTreeMap<Name, BadVersion>,
    /// Whether somebody drains each node that gives an application up.
    drains_failed_nodes: bool,
    /// Builds that have failed on some node.
    failed_builds: BTreeSet<(Name, u64)>,
    outlets: BTreeMap<usize, Outlet>,
    hosts: Vec<Host>,
    programs: Vec<Program>,
    /// The addresses that nodes have, and what each does about those of its programs.
    lent: Vec<Lent>,
    /// Applications whose address a machine beside the cluster has.
    squatted: BTreeSet<Name>,
    held: Vec<BTreeMap<Name, Held>>,
    /// Where clients believe that each address is.
    announced: BTreeMap<Name, usize>,
    starts: u32,
    /// When each application had a program last that was ready.
    served: BTreeMap<Name, SimTime>,
    /// Since when programs are mended of which not all have been ready since.
    mended: BTreeMap<Name, SimTime>,
    /// When each node last came back, and what has begun there since.
    back: BTreeMap<usize, (SimTime, usize)>,
    rings: Rings,
    services: Services,
    /// In the end the registry stays as it is.
    rests: bool,
    still: Still,
}

impl Apps {
    pub(crate) fn new(nodes: usize, kinds: &[Kind]) -> Apps {
        Apps {
            nodes,
            kinds: kinds.to_vec(),
            names: (0..kinds.len() as u8).map(Apps::name).collect(),
            true_clocks: true,
            keeps: false,
            leaves: false,
            wants: Vec::new(),
            cards: BTreeMap::new(),
            follows: false,
            moves: BTreeMap::new(),
            whole: BTreeSet::new(),
            away_max_us: None,
            starts_min: None,
            starts_max: None,
            window: None,
            arrivals_max: None,
            registry: Registry::default(),
            outage: false,
            loses_tables: false,
            is_unsteady: false,
            cut: BTreeSet::new(),
            flaws: BTreeMap::new(),
            bad_versions: BTreeMap::new(),
            drains_failed_nodes: false,
            failed_builds: BTreeSet::new(),
            outlets: BTreeMap::new(),
            hosts: (0..nodes).map(|_| Host::default()).collect(),
            programs: Vec::new(),
            lent: Vec::new(),
            squatted: BTreeSet::new(),
            held: vec![BTreeMap::new(); nodes],
            announced: BTreeMap::new(),
            starts: 0,
            served: BTreeMap::new(),
            mended: BTreeMap::new(),
            back: BTreeMap::new(),
            rings: Rings::default(),
            services: Services::default(),
            rests: false,
            still: Still::default(),
        }
    }

    fn name(app: u8) -> Name {
        format!("app-{app}").parse().expect("a name")
    }

    fn kind(&self, name: &Name) -> Kind {
        self.kinds[self.names.iter().position(|known| known == name).expect("made by `name`")]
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
        if let Some(Wants { place, size }) = self.wants.get(usize::from(app)) {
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
        if pulse != Pulse::None {
            definition.check = ill::CHECK;
            definition.check.failures -= u32::from(pulse == Pulse::Stops);
        }
        if service {
            let (tags, meta) = (BTreeSet::new(), BTreeMap::new());
            let offers = Service { port: 80, tags, meta, address: None };
            definition.service.insert(definition.name.clone(), offers);
        }
        if ring.is_some() {
            (definition.mode, definition.partitions) = (Mode::Ring, ring);
        }
        definition
    }

    fn reaches(&self, node: usize) -> bool {
        !self.outage && !self.cut.contains(&node)
    }

    /// Ends the programs whose time has come.
    fn reap(&mut self, view: &View<'_, Apps>) {
        let now = view.now();
        self.programs.retain(|program| {
            let killed = program.until.is_some_and(|until| view.monotonic(program.node) >= until);
            if killed && program.ends.is_none_or(|ends| ends > now) {
                view.mark("ended by its guard");
            }
            !killed && program.ends.is_none_or(|ends| ends > now)
        });
    }

    /// Those of an application that run now.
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
        if let Err(reason) = self.moved_as_few(cx.now()) {
            return cx.fail(reason);
        }
        if let Err(reason) = self.moved_as_told(cx.now()).and(self.is_awaited(&cx.view())) {
            return cx.fail(reason);
        }
        if let Act::Mend(app) = act {
            self.mended.insert(Apps::name(app), cx.now());
        }
        if let Act::Die(app) = act {
            let app = Apps::name(app);
            if self.kill(node, &app, cx) {
                self.mended.insert(app, cx.now());
                cx.mark("died once");
            }
        }
        if let Act::Move(app, to) = act {
            self.is_to_move(app, to, cx.now());
            cx.mark("was moved");
        }
        if let Act::Drain(drained, false) = act
            && self.leaves
        {
            let is_left = |it: &&Program| it.node == drained && self.kind(&it.app).is_single();
            if let Some(Program { app, .. }) = self.programs.iter().find(is_left) {
                return cx.fail(format!("{app} has not left node {drained}, which was drained"));
            }
        }
        cx.mark(marks::done(&act));
        self.act(node, act, cx);
    }

    fn commanded(command: &Command, view: &View<'_, Self>) {
        view.mark(marks::told(command));
    }

    fn event(&mut self, node: usize, told: Told, cx: &mut HostCx<'_, Self>) {
        self.reap(&cx.view());
        match told {
            Told::Beat => {
                self.beat(node, cx);
                self.write_slowly(node, cx);
                self.call(node, cx);
                self.ask(node, cx);
            }
            Told::Agent(event) => {
                cx.mark(marks::asked(&event));
                self.asked(node, event, cx);
            }
            Told::Wrong(wrong) => cx.fail(wrong),
        }
    }

    fn crashed(&mut self, node: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        self.hosts[node] = Host::default();
        self.held[node].clear();
        let now = cx.now();
        self.rings.silenced(node, now);
        self.forget_calls(node, now);
        // Each guard hears that its node is gone, and tells the program to end.
        for program in self.programs.iter_mut().filter(|program| program.node == node) {
            let ends = now.after_us(ms(cx.rng().below(STOP_MS)));
            program.ends = Some(program.ends.map_or(ends, |known| known.min(ends)));
        }
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.forget_addresses(node);
        self.is_back(node);
        if cx.view().deaths(node) > 0 {
            self.back.insert(node, (cx.now(), 0));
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
        let known: Vec<String> =
            member.agent.view().apps().map(|(name, _)| name.to_string()).collect();
        vec![
            ("registry", reaches.to_owned()),
            ("applications", known.join(", ")),
            ("programs", programs.join(", ")),
        ]
    }

    fn invariant(&mut self, _: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.reap(view);
        let now = view.now();
        for app in 0..self.kinds.len() {
            let name = self.names[app].clone();
            let alive: Vec<usize> = self.alive(&name, now).map(|program| program.node).collect();
            if self.kinds[app].is_single() && self.true_clocks && alive.len() > 1 {
                return Err(format!("{name} is a singleton, and runs on {alive:?}"));
            }
            let has = self.who_has(&name, view);
            if self.true_clocks && has.len() > 1 {
                return Err(format!("{has:?} have the address of {name}"));
            }
            if let Some(partitions) = self.kinds[app].ring {
                self.one_owner_each(&name, partitions, now)?;
            }
            let ready = |program: &Program| program.ready.is_some_and(|ready| ready <= now);
            let count = self.alive(&name, now).filter(|program| ready(program)).count();
            let serves = count > 0;
            self.one_at_a_time(app, count)?;
            if let Some(since) = self.mended.get(&name).filter(|it| now.0 - it.0 > MENDED_US) {
                return Err(format!("{name} is well since {since}, and does not run"));
            }
            if count >= self.kinds[app].pool.map_or(1, |wanted| wanted as usize) {
                self.mended.remove(&name);
            }
            if serves {
                self.served.insert(name, now);
            } else if self.keeps
                && self.kinds[app].pool.is_some()
                && self.served.contains_key(&name)
            {
                return Err(format!("{name} had a program that is ready, and has none"));
            } else if let Some(last) = self.served.get(&name)
                && self.away_max_us.is_some_and(|most| now.0 - last.0 > most)
            {
                return Err(format!("{name} does its work nowhere since {last:?}"));
            }
        }
        if self.starts_max.is_some_and(|most| self.starts > most) {
            return Err(format!("programs were started {} times", self.starts));
        }
        self.survives_bad_versions()
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let now = view.now();
        let records = self.records();
        self.nothing_is_left(&records, now)?;
        let index = |id: &Id| view.index(id.0).expect("a node");
        // Whatever was in the way of what programs want is gone again.
        let is_free = self.wants.is_empty() || self.is_unsteady;
        for (name, app) in records.apps() {
            let mut runs: Vec<usize> = self.alive(name, now).map(|program| program.node).collect();
            runs.sort_unstable();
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
                return Err(format!("{name} is to run on {wanted:?}, and {free} nodes are free"));
            }
            // Where no node may have a pool any more, what is left of it runs on.
            let is_left = wanted.is_empty() && app.definition.mode == Mode::Pool && !app.stopped;
            if !dies && runs != wanted && !is_left {
                return Err(format!("{name} runs on {runs:?}, and is to run on {wanted:?}"));
            }
            if self.kind(name).address && self.who_has(name, view) != wanted {
                return Err(format!(
                    "{:?} have its address: {name} runs on {runs:?}",
                    self.who_has(name, view)
                ));
            }
            if self.kind(name).address && self.announced.get(name) != wanted.first() {
                return Err(format!("clients look for {name} at {:?}", self.announced.get(name)));
            }
            if !dies && free > 0 && wanted.iter().any(drained) && is_free {
                return Err(format!("{name} runs on a drained node"));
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
                return Err(format!("{name} is not as it should be: {report:?}"));
            }
            if let Some(table) = records.placed(name).filter(|_| !app.stopped) {
                self.owned_as_planned(name, table, view)?;
            }
        }
        if !self.wants.is_empty() && !self.is_unsteady {
            self.placed_as_wanted(&records, view)?;
        }
        self.moved_as_told(now)?;
        if self.starts_min.is_some_and(|least| self.starts < least) {
            return Err(format!("programs were started {} times only", self.starts));
        }
        self.found_as_it_is(view)?;
        if self.rests { self.still.look(now, self.registry.changed()) } else { Ok(()) }
    }
}
