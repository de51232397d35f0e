//! Four nodes keep a host name pointing at those that work, while they crash and pause, and requests fail.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;

use quorate_core::apps::record::{App, Key};
use quorate_core::apps::values::Id;
use quorate_core::client::{ClusterError, Connection};
use quorate_core::cluster::Read;
use quorate_core::procedures::dns::{
    Api, Duty, INTERVAL_MS, Lookout, Plan, Presence, Records, Response, Rules, Runner, Site,
    announce, cloudflare, give_addresses, hetzner, host_names, is_public, look_up,
};
use quorate_sim::Rng;
use serde_json::json;

use super::dns_providers::{FLOATING, Kind, NODES, OTHER_NAMES, PRIVATE, Provider, SHOP, address};
use super::world::{Tasks, World, node, parse, pause};
use crate::fuzz::Mark;

const STEP_MS: u64 = 500;
/// The time in which a death is published, and the same after the longest hold and a repetition.
const PROMPTLY_MS: u64 = 60_000;
const EVENTUALLY_MS: u64 = 2_400_000;

/// What is really the case.
struct Facts {
    provider: RefCell<Provider>,
    is_connected: Cell<bool>,
    /// Whether each node has crashed or is paused.
    is_down: [Cell<bool>; NODES],
    removed: Cell<Option<usize>>,
    /// The node that cannot reach the provider.
    blocked: Cell<Option<usize>>,
    /// Whether the next node to change something is paused just before, and the one that was.
    has_trap: Cell<bool>,
    trapped: Cell<Option<usize>>,
    /// The node that stops just after its next change, before it can record that.
    doomed: Cell<Option<usize>>,
    /// How often the name's addresses have changed, and how often a name was resolved.
    changes: Cell<u32>,
    lookups: Cell<u32>,
}

#[derive(Clone, Copy)]
struct Server<'a> {
    world: &'a World,
    facts: &'a Facts,
    index: usize,
}

impl Server<'_> {
    /// Makes one request, which may be lost on its way there or back.
    async fn request<T>(
        &self,
        is_change: bool,
        apply: impl FnOnce(&mut Provider) -> T,
    ) -> Result<T, String> {
        let Server { world, facts, index } = *self;
        if is_change && facts.has_trap.take() {
            facts.trapped.set(Some(index));
            facts.is_down[index].set(true);
        }
        pause().await;
        if world.fails() || facts.blocked.get() == Some(index) {
            return Err("it cannot be reached".into());
        }

        let before = facts.provider.borrow().leads(SHOP);
        let answer = apply(&mut facts.provider.borrow_mut());
        let after = facts.provider.borrow().leads(SHOP);
        facts.changes.update(|count| count + u32::from(before != after));
        world.ensure(!after.is_empty(), "a name never leads nowhere");
        world.ensure(!after.contains(&address(PRIVATE)), "no private address is published");
        let is_untouched = facts.provider.borrow().has_only_its_own_changed();
        world.ensure(is_untouched, "records that are not the cluster's stay as they are");

        if is_change && facts.doomed.get() == Some(index) {
            facts.is_down[index].set(true);
        }
        pause().await;
        if world.fails() { Err("it has not answered".into()) } else { Ok(answer) }
    }

    async fn repeat(self, mut round: impl AsyncFnMut()) {
        loop {
            round().await;
            self.sleep(INTERVAL_MS).await;
        }
    }
}

impl Api for Server<'_> {
    async fn send(&self, path: &str, body: Option<String>) -> Result<Response, String> {
        let body = body.map(|it| serde_json::from_str(&it).expect("the body is JSON"));
        let is_change = body.is_some();
        let answered = self.request(is_change, |it| it.answer(path, &body.unwrap_or_default()));
        answered.await.map(|(status, body)| Response { status, body: body.to_string().into() })
    }

    async fn sleep(&self, ms: u64) {
        self.world.registry(self.index).cluster().sleep(ms).await;
    }
}

impl Site for Server<'_> {
    type Provider = Kind;

    fn addresses(&self) -> Option<Vec<IpAddr>> {
        Some(vec![address(self.index)])
    }

    async fn duty(&self, _: Read) -> Result<Option<Duty<Kind>>, ClusterError> {
        pause().await;
        if self.world.fails() {
            return Err(ClusterError::TimedOut);
        }
        let provider = Some((Rules::default(), self.facts.provider.borrow().kind));
        Ok(self.facts.is_connected.get().then_some(Duty {
            connected_ms: 1,
            provider,
            is_fit: true,
        }))
    }

    async fn publish(&self, kind: &Kind, plan: &Plan) -> Result<Vec<String>, String> {
        let tell = |it: &mut Provider| it.told.clone_from(&plan.addresses);
        let published = match kind {
            Kind::Cloudflare => cloudflare::publish(self, plan).await,
            Kind::Hetzner => hetzner::publish(self, FLOATING, plan).await,
            Kind::Command => return self.request(true, tell).await.map(|()| Vec::new()),
        };
        published.map_err(|error| error.to_string())
    }

    async fn presence(&self, other: Id) -> Presence {
        let index = (0..NODES).find(|it| Id(node(*it)) == other).expect("it is one of the nodes");
        match self.facts.is_down[index].get() {
            _ if self.facts.removed.get() == Some(index) => Presence::Removed,
            true => Presence::Unreachable,
            false => Presence::Up,
        }
    }

    async fn resolve(&self, name: &str) -> Option<Vec<IpAddr>> {
        self.facts.lookups.update(|count| count + 1);
        pause().await;
        Some(self.facts.provider.borrow().leads(name).into_iter().collect())
    }
}

/// Returns a public server that is neither of these, the one with the floating IP if possible.
fn victim(spared: [usize; 2]) -> usize {
    (0..PRIVATE).find(|it| !spared.contains(it)).expect("there are three")
}

struct Run<'a> {
    world: &'a World,
    facts: &'a Facts,
    nodes: [Tasks<'a>; NODES],
}

impl<'a> Run<'a> {
    fn server(&self, index: usize) -> Server<'a> {
        Server { world: self.world, facts: self.facts, index }
    }

    fn start(&mut self, index: usize) {
        let site = self.server(index);
        let registry = move || site.world.registry(index);
        let (mut runner, mut lookout) = (Runner::default(), Lookout::default());
        let tasks = &mut self.nodes[index];
        tasks.spawn(index, site.repeat(async move || drop(announce(&registry(), &site).await)));
        tasks.spawn(index, site.repeat(async move || runner.round(&registry(), &site).await));
        tasks
            .spawn(index, site.repeat(async move || drop(lookout.round(&registry(), &site).await)));
    }

    fn step(&mut self) {
        self.world.advance(STEP_MS);
        for _ in 0..NODES * 16 {
            let index = self.world.below(NODES);
            if self.facts.is_down[index].get() {
                continue;
            }
            if self.nodes[index].is_empty() {
                self.start(index);
            }
            self.nodes[index].step(self.world);
        }
    }

    fn pass(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    /// Returns whether `holds` has come true in time.
    fn reaches(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        (0..ms / STEP_MS).any(|_| {
            self.step();
            holds(self)
        })
    }

    fn crash(&mut self, index: usize) {
        self.nodes[index].crash(index);
        self.facts.is_down[index].set(true);
    }

    fn resume(&self, index: usize) {
        self.facts.is_down[index].set(false);
    }

    fn leads(&self) -> BTreeSet<IpAddr> {
        self.facts.provider.borrow().leads(SHOP)
    }

    fn is_right(&self) -> bool {
        let up = (0..PRIVATE).filter(|it| !self.facts.is_down[*it].get());
        let up: BTreeSet<IpAddr> = up.map(address).collect();
        match self.facts.provider.borrow().kind {
            Kind::Hetzner => self.leads().is_subset(&up),
            Kind::Cloudflare | Kind::Command => self.leads() == up,
        }
    }

    fn expect(&mut self, ms: u64, property: &str) {
        let is_right = self.reaches(ms, Run::is_right);
        self.world.ensure(is_right, property);
    }

    fn records(&self) -> Records {
        let registry = self.world.registry(0);
        let records = self.world.run(Records::load(registry.cluster(), Read::Linearizable));
        records.expect("a read without faults succeeds")
    }

    fn runner(&self) -> usize {
        let runner = self.records().ledger.runner;
        (0..NODES).find(|index| runner == Some(Id(node(*index)))).unwrap_or(0)
    }

    fn suffer(&mut self, failure_period: u64) {
        let Run { world, facts, .. } = *self;
        world.failure_period.set(failure_period);
        for _ in 0..12 {
            let index = world.below(NODES);
            match world.below(6) {
                0 => self.crash(index),
                1 => facts.is_down[index].set(true),
                2 => facts.has_trap.set(true),
                3 => facts.blocked.set(Some(index)),
                _ => (0..NODES).filter(|_| world.one_in(2)).for_each(|it| self.resume(it)),
            }
            self.pass(world.below(70_000) as u64);
        }

        world.failure_period.set(0);
        facts.has_trap.set(false);
        (0..NODES).for_each(|it| self.resume(it));
        self.crash(world.below(NODES));
        self.pass(PROMPTLY_MS);
        self.expect(EVENTUALLY_MS, "in the end a name leads to the servers that work");
    }

    /// The runner is paused with a plan that is the opposite of the right one by the time it continues.
    fn publish_late(&mut self) {
        let Run { world, facts, .. } = *self;
        let runner = self.runner();
        let first = victim([runner; 2]);
        let second = victim([runner, first]);
        facts.has_trap.set(true);
        self.crash(first);
        self.reaches(PROMPTLY_MS, |it| it.facts.trapped.get().is_some());
        facts.has_trap.set(false);
        self.resume(first);
        self.crash(second);
        self.pass(2 * PROMPTLY_MS);
        self.expect(PROMPTLY_MS, "another node takes over from a paused runner");

        facts.doomed.set(facts.trapped.get().filter(|_| world.one_in(2)));
        self.resume(runner);
        self.pass(20_000);
        if facts.doomed.take().is_some() {
            self.crash(runner);
            self.expect(EVENTUALLY_MS, "what a dead runner has published late is corrected");
        } else {
            let is_corrected = !self.leads().contains(&address(second));
            world.ensure(is_corrected, "what a runner has published late is corrected at once");
        }
    }

    fn flap(&mut self) {
        let index = self.world.below(PRIVATE);
        for _ in 0..12 {
            self.crash(index);
            self.pass(PROMPTLY_MS);
            self.resume(index);
            self.pass(PROMPTLY_MS);
        }
        self.world.ensure(self.facts.changes.get() <= 5, "a server that keeps failing stays out");
        self.expect(EVENTUALLY_MS, "a server that has stopped failing returns");
    }

    fn stumble(&mut self) {
        for index in 0..NODES {
            self.crash(index);
            self.pass(8_000);
            self.resume(index);
            self.pass(20_000);
        }
        self.world.failure_period.set(1);
        self.pass(PROMPTLY_MS);
        self.world.failure_period.set(0);
        self.pass(PROMPTLY_MS);
        let is_calm = self.facts.changes.get() == 0;
        self.world.ensure(is_calm, "restarts and a lost quorum change no record");
    }

    fn lose_a_server(&mut self) {
        let runner = self.runner();
        if self.world.one_in(2) {
            self.crash(runner);
            return self.expect(PROMPTLY_MS, "the runner's own death is published");
        }
        self.facts.blocked.set(Some(runner));
        self.crash(victim([runner; 2]));
        self.expect(2 * PROMPTLY_MS, "another node tries what the runner cannot do");
    }

    /// Without a provider, the owner edits the records.
    fn look_out(&mut self) {
        let Run { world, facts, .. } = *self;
        let expect = |run: &mut Self, wanted: &[IpAddr], property: &str| {
            run.pass(30_000);
            let found = run.records().lookups.remove(&Id(node(1))).unwrap_or_default();
            let of_shop = found.iter().filter(|it| it.name == SHOP).map(|it| &it.address);
            world.ensure(of_shop.eq(wanted), property);
            let (ledger, names) = (run.records().ledger, host_names(&world.view()));
            let fresh = world.run(look_up(&run.server(1), &ledger, &names, &[]));
            world.ensure(fresh == found, "the recorded lookups are current");
        };
        expect(self, &[], "nothing is reported while all servers work");
        world.ensure(facts.lookups.get() == 0, "no name is resolved while all servers work");

        self.crash(0);
        expect(self, &[address(0)], "a name that leads to a dead server is reported");
        facts.removed.set(Some(0));
        expect(self, &[address(0)], "a name that leads to a removed server is reported");
        let given = world.run(give_addresses(&world.registry(1), Id(node(2)), &[address(0)]));
        world.ensure(given.is_ok(), "an address can be given");
        expect(self, &[], "an address that another server has taken over is not reported");
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let kind = [Kind::Cloudflare, Kind::Hetzner, Kind::Command][world.below(3)];
    let facts = &Facts {
        provider: RefCell::new(Provider::new(kind)),
        is_connected: Cell::new(false),
        is_down: Default::default(),
        removed: Cell::new(None),
        blocked: Cell::new(None),
        has_trap: Cell::new(false),
        trapped: Cell::new(None),
        doomed: Cell::new(None),
        changes: Cell::new(0),
        lookups: Cell::new(0),
    };
    let names = [&[SHOP][..], &OTHER_NAMES].concat();
    let http = json!({ "host": names, "port": 81 });
    let definition = json!({ "name": "shop", "run": ["/a"], "http": http });
    let app: App = parse(json!({ "build": 1, "definition": definition }));
    world.put(Key::App(app.definition.name.clone()).text(), &app);

    let failure_period = world.failure_period.replace(0);
    let mut run = Run { world, facts, nodes: Default::default() };
    run.pass(15_000);
    let story = world.below(8);
    if story == 0 {
        run.look_out();
        return world.result();
    }

    let is_reachable = match kind {
        Kind::Cloudflare => world.run(cloudflare::check(&run.server(0))).is_ok(),
        Kind::Hetzner => world.run(hetzner::check(&run.server(0), FLOATING)).is_ok(),
        Kind::Command => true,
    };
    facts.is_connected.set(is_reachable);
    run.pass(30_000);
    let ledger = run.records().ledger;
    let has_all = ledger.published.is_some() && ledger.serving().into_iter().all(is_public);
    world.ensure(has_all && facts.changes.get() == 0, "connecting withdraws no server that works");

    match story {
        1 => run.flap(),
        2 => run.stumble(),
        3 => run.lose_a_server(),
        4 | 5 => run.publish_late(),
        _ => run.suffer(failure_period),
    }
    mark("published");
    world.result()
}
