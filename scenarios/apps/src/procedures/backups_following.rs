//! Three nodes take turns at the cluster's backup, while they crash and pause, and the location fails.

use std::cell::{Cell, RefCell};

use quorate_core::apps::record::deployment::restoring_key;
use quorate_core::apps::record::{App, Key, Synced};
use quorate_core::apps::values::{Id, Name};
use quorate_core::client::{ClusterError, Connection};
use quorate_core::cluster::Read;
use quorate_core::procedures::backup::coverage::{self, Coverage, Progress, Schedule, Standing};
use quorate_core::procedures::backup::duty::{self, Duty};
use quorate_core::procedures::backup::following::{self, Source, Version};
use quorate_core::procedures::backup::plan::{self, Plan};
use quorate_core::procedures::secrets;
use quorate_sim::Rng;
use serde_json::json;

use super::world::{Tasks, World, node, parse, pause};
use crate::fuzz::Mark;

const NODES: usize = 3;
const MESH: &str = "mesh";
const STEP_MS: u64 = 250;
/// The time after which the lock of a silent node passes on.
const LOCK_TTL_MS: u64 = 15_000;
/// The time in which a change is backed up once the faults have stopped: a retry, and the pace.
const PATIENCE_MS: u64 = 150_000;

/// The number of urgent and of gradual changes.
type Counts = [usize; 2];

#[derive(Default)]
struct Facts {
    /// The times of the urgent and of the gradual changes.
    changes: RefCell<[Vec<u64>; 2]>,
    /// What each backup has, in the order of their ids.
    stored: RefCell<Vec<Counts>>,
    /// The number of the first backup that the location still has.
    first_kept: Cell<usize>,
    is_down: Cell<bool>,
    /// The node that is in the middle of a backup.
    writing: Cell<Option<usize>>,
    progress: [RefCell<Progress>; NODES],
}

impl Facts {
    fn counts_before(&self, at_ms: u64) -> Counts {
        self.changes.borrow().each_ref().map(|times| times.iter().filter(|it| **it < at_ms).count())
    }
}

struct Server<'a> {
    world: &'a World,
    facts: &'a Facts,
    index: usize,
}

impl Server<'_> {
    async fn reach(&self) -> Result<(), &'static str> {
        pause().await;
        if self.facts.is_down.get() || self.world.fails() { Err("it answers 503") } else { Ok(()) }
    }

    async fn report(self, plan: &Plan) {
        let registry = self.world.registry(self.index);
        loop {
            let progress = self.facts.progress[self.index].borrow().clone();
            let is_recorded = coverage::record(&registry, plan, None, &progress).await.is_ok();
            self.sleep(if is_recorded { 5_000 } else { 2_000 }).await;
        }
    }
}

impl Source for Server<'_> {
    type Error = &'static str;
    type Receipt = usize;

    fn monotonic_ms(&self) -> u64 {
        self.world.now_ms.get() - self.index as u64 * 86_400_000
    }

    fn wall_ms(&self) -> u64 {
        self.world.now_ms.get()
    }

    async fn sleep(&self, ms: u64) {
        self.world.registry(self.index).cluster().sleep(ms).await;
    }

    fn publish(&self, progress: Progress) {
        if let Some(at_ms) = progress.current_ms {
            let due = self.facts.counts_before(at_ms);
            let is_stored =
                self.facts.stored.borrow().iter().any(|it| it[0] >= due[0] && it[1] >= due[1]);
            self.world
                .ensure(is_stored, "a backup has every change before the time that is reported");
        }
        self.facts.progress[self.index].replace(progress);
    }

    async fn urgent(&self) -> Result<Version, ClusterError> {
        following::definitions(self.world.registry(self.index).cluster()).await
    }

    async fn gradual(&self) -> Option<Version> {
        pause().await;
        let writes = self.facts.counts_before(u64::MAX)[1];
        Some(following::contents(self.world.items().into_iter(), &writes.to_le_bytes()))
    }

    async fn store(&self) -> Result<(usize, Option<String>), &'static str> {
        self.reach().await?;
        let counts = self.facts.counts_before(u64::MAX);
        self.facts.writing.set(Some(self.index));
        self.sleep(self.world.below(4_000) as u64).await;
        self.facts.writing.set(None);

        self.reach().await?;
        self.facts.stored.borrow_mut().push(counts);
        let id = self.facts.stored.borrow().len() - 1;
        self.reach().await.map(|()| (id, None))
    }

    async fn prune(&self, _: &usize) -> Option<String> {
        self.reach().await.err().map(str::to_owned)
    }

    async fn is_latest(&self, id: &usize) -> Result<bool, &'static str> {
        self.reach().await?;
        Ok(*id >= self.facts.first_kept.get() && id + 1 == self.facts.stored.borrow().len())
    }
}

#[derive(Default)]
struct Machine<'a> {
    follower: Tasks<'a>,
    reporter: Tasks<'a>,
    /// The time until which it is down or paused.
    until_ms: u64,
}

struct Run<'a> {
    world: &'a World,
    facts: &'a Facts,
    plan: &'a Plan,
    machines: [Machine<'a>; NODES],
    holder: usize,
    renewed_ms: u64,
}

impl Run<'_> {
    fn step(&mut self) {
        let Run { world, facts, plan, .. } = *self;
        world.advance(STEP_MS);
        let now_ms = world.now_ms.get();
        let holder = &self.machines[self.holder];
        if now_ms >= holder.until_ms && !holder.follower.is_empty() {
            self.renewed_ms = now_ms;
        } else if now_ms >= holder.until_ms || now_ms >= self.renewed_ms + LOCK_TTL_MS {
            let mut next = (1..=NODES).map(|it| (self.holder + it) % NODES);
            if let Some(index) = next.find(|it| now_ms >= self.machines[*it].until_ms) {
                facts.progress[index].take();
                let mut machine = Machine::default();
                let server = move || Server { world, facts, index };
                machine.follower.spawn(index, async move { following::follow(&server()).await });
                machine.reporter.spawn(index, server().report(plan));
                (self.machines[index], self.holder, self.renewed_ms) = (machine, index, now_ms);
            }
        }

        for (index, machine) in self.machines.iter_mut().enumerate() {
            if now_ms < machine.until_ms {
                continue;
            }
            for _ in 0..4 + world.below(8) {
                machine.follower.step(world);
                machine.reporter.step(world);
            }
            // A node that was paused goes on for a moment before it notices.
            if index != self.holder && world.one_in(4) {
                *machine = Machine::default();
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    fn change(&self, kind: usize) {
        let now_ms = self.world.now_ms.get();
        self.facts.changes.borrow_mut()[kind].push(now_ms);
        if kind == 0 {
            self.world.put(secrets::key("password"), &now_ms);
        }
    }

    /// Makes a change, and often another one in the middle of its backup, together with a fault.
    fn disturb(&mut self) {
        let Run { world, facts, .. } = *self;
        self.change(usize::from(world.one_in(4)));
        for _ in 0..40 {
            self.step();
            if facts.writing.get().is_some() {
                break;
            }
        }
        self.change(world.below(2));

        let until_ms = world.now_ms.get() + world.below(60_000) as u64;
        match world.below(6) {
            0 => self.machines[self.holder] = Machine { until_ms, ..Machine::default() },
            1 | 2 => self.machines[self.holder].until_ms = until_ms,
            3 => facts.first_kept.set(facts.stored.borrow().len()),
            4 => facts.is_down.set(true),
            _ => {}
        }
        self.pass(world.below(60_000) as u64);
        facts.is_down.set(false);
    }

    fn standing(&self) -> Standing {
        assess(self.world, &[]).parts[0].standing
    }

    fn expect_current(&mut self) {
        let Run { world, facts, .. } = *self;
        self.pass(PATIENCE_MS);
        let latest = facts.stored.borrow()[facts.first_kept.get()..].last().copied();
        world.ensure(
            latest == Some(facts.counts_before(u64::MAX)),
            "the latest backup has every change",
        );
        world
            .ensure(self.standing() == Standing::Current, "a backup that has caught up is current");
    }
}

fn assess(world: &World, members: &[usize]) -> Coverage {
    let members: Vec<_> = members.iter().map(|it| node(*it)).collect();
    let found = world.run(coverage::assess(&world.registry(0), MESH, &members, Read::Linearizable));
    found.expect("a read without faults succeeds")
}

/// Answers as two operators do at once. Returns the plan that is in force.
fn answer(world: &World, location: Option<&str>) -> Plan {
    let registry = world.registry(0);
    let cluster = registry.cluster();
    let revision = world.run(plan::revision(cluster)).expect("a read without faults succeeds");
    let next = Plan::after(None, MESH.into(), location.map(Into::into), world.now_ms.get());
    let stored = [(); 2].map(|()| world.run(plan::replace(cluster, &next, None, revision)).ok());
    world.ensure(stored == [Some(true), Some(false)], "of two answers at once, one is refused");
    next
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let failure_period = world.failure_period.replace(0);
    let (facts, plan) = (&Facts::default(), &answer(world, Some("s3://bucket/prod")));
    let mut run =
        Run { world, facts, plan, machines: Default::default(), holder: 0, renewed_ms: 0 };

    for _ in 0..3 {
        world.failure_period.set(failure_period * 10);
        run.disturb();
        world.failure_period.set(0);
        run.expect_current();
    }
    let count = facts.stored.borrow().len();
    run.pass(90_000);
    world.ensure(facts.stored.borrow().len() == count, "without a change there is no new backup");

    let is_outage = world.one_in(2);
    if is_outage {
        facts.is_down.set(true);
    } else {
        let until_ms = world.now_ms.get() + 120_000;
        run.machines = [(); NODES].map(|()| Machine { until_ms, ..Machine::default() });
    }
    run.pass(110_000);
    let lapse = if is_outage { Standing::Lapsed } else { Standing::Abandoned };
    world.ensure(run.standing() == lapse, "a lapse is reported");
    facts.is_down.set(false);
    run.change(0);
    run.expect_current();

    mark("caught up");
    world.result()
}

/// An application's data is first unprotected, then in a schedule that ends with its node, and then covered.
pub(super) fn check_applications(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    world.failure_period.set(0);
    world.ensure(duty::falls_to_all(&world.view()), "without applications, any node takes backups");
    let name = define_stopped(world);
    world.ensure(
        assess(world, &[]).unprotected == [name.clone()],
        "data without a backup is reported",
    );

    let (mesh, location) = (MESH.to_owned(), "/backups/".to_owned());
    let last_ms = world.now_ms.get();
    let own = Schedule { mesh, node: Id(node(2)), location, every_ms: 60_000, last_ms };
    let announced = world.run(coverage::announce(world.registry(2).cluster(), Some(&own)));
    let found = assess(world, &[0, 1, 2]);
    let is_covered = announced.is_ok() && found.unprotected.is_empty() && found.ended.is_empty();
    world.ensure(is_covered, "a node's schedule counts as a backup");
    let has_left = world.one_in(2);
    world.advance(if has_left { 0 } else { 7_200_000 });
    let members: &[usize] = if has_left { &[0, 1] } else { &[0, 1, 2] };
    world.ensure(assess(world, members).ended == [own], "a schedule does not end silently");
    answer(world, None);
    let found = assess(world, members);
    world.ensure(
        found.ended.is_empty() && found.unprotected.is_empty(),
        "an answer ends the question",
    );

    check_own_snapshots(world);
    check_stopped(world, &name, &answer(world, Some("s3://bucket/prod")));
    world.result()
}

/// The primary has moved to a server that lacks the credentials of the definition's location.
fn check_own_snapshots(world: &World) {
    let definition = json!({
        "name": "wiki",
        "run": ["wiki"],
        "database": {"main": {"path": "main.db"}},
        "snapshots": {"to": "/snapshots"},
    });
    let name: Name = parse(json!("wiki"));
    world.put(Key::App(name.clone()).text(), &json!({"definition": definition, "build": 1}));
    let ready = json!({"state": "ready", "build": 1, "since_ms": world.now_ms.get()});
    world.put(Key::Report(name.clone(), node(1)).text(), &ready);

    let has_problem = world.one_in(2);
    let report = json!({"why": if has_problem { "no credentials" } else { "" }});
    world.put(Key::Copy(name.clone(), parse(json!("main")), node(1)).text(), &report);
    world.advance(600_000);
    let is_reported = assess(world, &[]).stalled == [name];
    world.ensure(
        is_reported == has_problem,
        "snapshots that fail are a lapse, and a slow first one is none",
    );
}

fn define_stopped(world: &World) -> Name {
    let definition =
        json!({"name": "shop", "run": ["shop"], "database": {"main": {"path": "main.db"}}});
    let app: App = parse(json!({"definition": definition, "build": 1, "stopped": true}));
    let name = app.definition.name.clone();
    world.put(Key::App(name.clone()).text(), &app);
    set_in_sync(world, &name, 1);
    name
}

fn set_in_sync(world: &World, name: &Name, token: u64) {
    let synced = Synced::new(token, Id(node(1)), [1, 2].map(|it| Id(node(it))).into());
    world.put(Key::Database(name.clone(), parse(json!("main"))).text(), &synced);
}

fn check_stopped(world: &World, name: &Name, plan: &Plan) {
    let up: Vec<usize> = (0..NODES).filter(|_| !world.one_in(3)).collect();
    up.iter().for_each(|it| world.put(Key::Up(node(*it)).text(), &json!({})));
    let view = world.view();
    let duties = (0..NODES).filter_map(|it| Some((it, duty::of(&view, name, node(it), false)?)));
    let expected = up.iter().find(|it| **it > 0).map(|it| (*it, Duty::Stopped));
    world.ensure(
        duties.eq(expected),
        "one running node that is in sync backs up a stopped application",
    );

    let registry = world.registry(0);
    let version = || world.run(following::stopped_data(registry.cluster(), name)).ok();
    let before = version();
    set_in_sync(world, name, 2);
    world.ensure(version() != before, "restored data counts as a change");
    world.put(restoring_key(name), &"");
    let standing = assess(world, &[]).parts[1].standing;
    world.ensure(standing == Standing::Withheld, "half restored data is not backed up");
    world.delete(restoring_key(name));

    let progress = Progress { current_ms: Some(world.now_ms.get()), error: None };
    let recorded = world.run(coverage::record(&registry, plan, Some(name), &progress));
    let is_current = recorded.is_ok() && assess(world, &[]).parts[1].standing == Standing::Current;
    world.ensure(is_current, "every node sees an application's progress");
    world.delete(Key::App(name.clone()).text());
    let forgotten = world.run(coverage::forget_removed(&registry));
    define_stopped(world);
    let is_new = forgotten.is_ok() && assess(world, &[]).parts[1].progress.current_ms.is_none();
    world.ensure(is_new, "a new application does not inherit a backup by its name");
}
