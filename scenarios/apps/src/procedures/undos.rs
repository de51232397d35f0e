//! Release commands fail and are undone, while nodes crash or lose the lock, and clients and an operator write.

use std::cell::{Cell, RefCell};

use quorate_core::apps::definition::release::Releases;
use quorate_core::apps::definition::release::undo::{Attempt, Companion, FEATURE, Stage};
use quorate_core::apps::deploy::Origin;
use quorate_core::apps::deploy::request::Request;
use quorate_core::apps::record::deployment::release_key;
use quorate_core::apps::record::{App, Key, features_key};
use quorate_core::apps::values::{Id, Name};
use quorate_core::client::ClusterError;
use quorate_core::procedures::lifecycle::{self, Action};
use quorate_core::procedures::release::{HeldProgram, Release};
use quorate_core::procedures::start;
use quorate_core::procedures::undo::{self, Parts};
use quorate_core::registry::Command;
use quorate_sim::Rng;
use serde_json::json;

use super::world::{Tasks, World, node, parse, pause};
use crate::fuzz::Mark;

pub(super) const MARKS: &[&str] = &["undone", "undone after a failover", "kept"];
const NODES: usize = 3;
const STEPS: usize = 1_500;
const STEP_MS: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    /// A client or the operator was told that it has succeeded.
    Acknowledged(u64),
    /// The attempt that began at this time has made it.
    Migration(u64),
}

#[derive(Clone, Default)]
struct Replica {
    writes: Vec<Write>,
    history: Vec<(u64, Vec<Write>)>,
}

#[derive(Clone, Copy)]
struct Lock {
    node: usize,
    lease: u64,
    token: u64,
}

struct Site<'a> {
    world: &'a World,
    name: Name,
    parts: Vec<Name>,
    /// By node and part. All are in sync, so they have every acknowledged write.
    replicas: RefCell<Vec<Vec<Replica>>>,
    lock: Cell<Option<Lock>>,
    acknowledged: Cell<u64>,
    /// The attempts that the registry has called undone.
    undone: RefCell<Vec<u64>>,
}

fn version(number: u64, build: u64) -> App {
    let release = Vec::from_iter((number > 0).then_some("/migrate"));
    let definition = json!({
        "name": "blog", "run": [format!("/blog-{number}")], "release": release,
        "database": { "main": { "path": "main.db" } }, "files": ["uploads"],
    });
    parse(json!({ "build": build, "definition": definition }))
}

impl<'a> Site<'a> {
    fn new(world: &'a World) -> Site<'a> {
        let app = version(0, 0);
        let name = app.definition.name.clone();
        let parts = Vec::from_iter(app.definition.database.keys().cloned());
        world.put(Key::App(name.clone()).text(), &app);
        let members = Vec::from_iter((0..NODES).map(|at| Id(node(at))));
        for Id(member) in &members {
            world.put(Key::Up(*member).text(), &0);
            world.put(features_key(*member), &[FEATURE]);
        }
        for part in &parts {
            let set = json!({ "token": 0, "primary": members[0], "members": members });
            world.put(Key::Database(name.clone(), part.clone()).text(), &set);
        }
        Site {
            world,
            name,
            replicas: RefCell::new(vec![vec![Replica::default(); parts.len()]; NODES]),
            parts,
            lock: Cell::new(None),
            acknowledged: Cell::new(0),
            undone: RefCell::default(),
        }
    }

    fn app(&self) -> App {
        let record =
            self.world.get(Key::App(self.name.clone()).text()).expect("it is never removed");
        serde_json::from_slice(&record).expect("the record is valid")
    }

    fn attempt(&self) -> Option<Attempt> {
        let record = self.world.get(release_key(&self.name))?;
        serde_json::from_slice::<Releases>(&record).expect("the record is valid").attempt
    }

    fn free_lock(&self) {
        if let Some(Lock { lease, .. }) = self.lock.take() {
            self.world.apply(Command::Revoke { lease }).expect("the lease exists");
        }
    }

    fn copy(&self, from: usize, to: usize, part: usize) {
        let mut replicas = self.replicas.borrow_mut();
        replicas[to][part].writes = replicas[from][part].writes.clone();
    }

    fn acknowledge_write(&self, primary: usize) {
        let number = self.acknowledged.replace(self.acknowledged.get() + 1);
        for part in 0..self.parts.len() {
            self.replicas.borrow_mut()[primary][part].writes.push(Write::Acknowledged(number));
            (0..NODES).for_each(|to| self.copy(primary, to, part));
        }
    }

    fn record(&self, at: usize, part: usize) {
        let replica = &mut self.replicas.borrow_mut()[at][part];
        // The history has a resolution of one millisecond.
        self.world.advance(1);
        replica.history.push((self.world.now_ms.get(), replica.writes.clone()));
    }

    /// Checks the data on which a program starts.
    fn check(&self, at: usize) {
        for Replica { writes, .. } in &self.replicas.borrow()[at] {
            let count = writes.iter().filter(|it| matches!(it, Write::Acknowledged(_))).count();
            self.world.ensure(
                count as u64 == self.acknowledged.get(),
                "no undo discards an acknowledged write",
            );
            let is_gone = |began_ms: &u64| !writes.contains(&Write::Migration(*began_ms));
            let are_gone = self.undone.borrow().iter().all(is_gone);
            self.world
                .ensure(are_gone, "no program sees a change of a release that counts as undone");
        }
    }
}

/// One node, as the host of the procedures. It may have lost the lock without knowing.
struct Host<'a> {
    site: &'a Site<'a>,
    node: usize,
    token: u64,
}

impl Host<'_> {
    /// A step that only the primary can take.
    async fn step(&self) -> Result<(), ClusterError> {
        pause().await;
        let leads = self.site.lock.get().is_some_and(|it| it.token == self.token);
        if leads && !self.site.world.fails() { Ok(()) } else { Err(ClusterError::Stopped) }
    }

    fn index(&self, part: &Name) -> usize {
        self.site.parts.iter().position(|it| it == part).expect("it is defined")
    }

    async fn run(&self, mark: Mark<'_>) -> Result<(), ClusterError> {
        let Host { site, node: at, token } = *self;
        let registry = site.world.registry(at);
        let open = site.attempt().filter(Attempt::is_open);
        match undo::settle(&registry, self, &site.name, token).await? {
            Some(Stage::Undone) => {
                let is_own = open.is_some_and(|it| it.point_ms(node(at)) == Some(it.began_ms));
                mark(if is_own { "undone" } else { "undone after a failover" });
            }
            Some(_) => mark("kept"),
            None => {}
        }
        let App { definition, .. } = site.app();
        if !definition.release.is_empty()
            && Release::of(&registry, &definition).run(self, None).await?.is_some()
        {
            return Ok(());
        }
        for _ in 0..site.world.below(40) {
            self.step().await?;
            site.check(at);
            site.acknowledge_write(at);
        }
        Ok(())
    }
}

impl Parts for Host<'_> {
    type Error = ClusterError;
    type Staged = (usize, Vec<Write>);

    fn names(&self) -> Vec<Name> {
        self.site.parts.clone()
    }

    async fn record_restore_point(&self) -> Result<(), ClusterError> {
        for part in 0..self.site.parts.len() {
            pause().await;
            self.site.record(self.node, part);
        }
        Ok(())
    }

    async fn stage(&self, part: &Name, at_ms: u64) -> Result<Self::Staged, String> {
        pause().await;
        let part = self.index(part);
        let replicas = self.site.replicas.borrow();
        let point = replicas[self.node][part].history.iter().rfind(|(ms, _)| *ms <= at_ms);
        let point = point.filter(|_| !self.site.world.fails()).ok_or("it is damaged")?;
        Ok((part, point.1.clone()))
    }

    async fn swap(&self, (part, writes): Self::Staged, _: u64) -> Result<(), ClusterError> {
        self.step().await?;
        self.site.replicas.borrow_mut()[self.node][part].writes = writes;
        Ok(())
    }

    async fn replicated(&self, part: &Name) -> Result<(), ClusterError> {
        for to in 0..NODES {
            self.step().await?;
            self.site.copy(self.node, to, self.index(part));
        }
        Ok(())
    }
}

impl HeldProgram for Host<'_> {
    type Error = ClusterError;
    type Exit = i32;

    fn token(&self) -> u64 {
        self.token
    }

    fn companions(&self) -> &[Companion] {
        &[]
    }

    async fn isolate(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    fn has_pending_restore(&self) -> bool {
        false
    }

    async fn record_restore_point(&self) -> Result<(), ClusterError> {
        Parts::record_restore_point(self).await
    }

    async fn run_release(&self) -> Result<(i32, i32), ClusterError> {
        let Host { site, node, .. } = *self;
        for part in 0..site.parts.len() {
            self.step().await?;
            let began_ms = site.attempt().expect("a release is recorded before it runs").began_ms;
            site.replicas.borrow_mut()[node][part].writes.push(Write::Migration(began_ms));
            self.replicated(&site.parts[part]).await?;
        }
        let code = i32::from(!site.world.one_in(4));
        Ok((code, code))
    }

    async fn replicate(&self) -> Result<(), ClusterError> {
        for part in &self.site.parts {
            self.replicated(part).await?;
        }
        Ok(())
    }

    async fn while_locked<T>(
        &self,
        _: String,
        _: impl Future<Output = Result<T, ClusterError>>,
    ) -> Result<T, ClusterError> {
        unreachable!("an application with data has the lock already")
    }
}

/// Stops the application, changes its data by hand, and starts it by a command or a deploy.
fn edit_by_hand(site: &Site<'_>) {
    let Site { world, name, .. } = site;
    let operate = |action| world.run(lifecycle::perform::<_, ()>(&world.registry(0), name, action));
    while operate(Action::Stop).is_err() {}
    site.acknowledge_write(world.below(NODES));
    if world.one_in(2) {
        while operate(Action::Start).is_err() {}
        return;
    }
    let (view, app) = (world.view(), site.app());
    let deploy = Request::new(Origin::default(), 0).enqueue(&view, &app.definition, 0, 0);
    if deploy.expect("nothing else is queued").starts(&view) {
        while world.run(start::admit::<_, ()>(&world.registry(0), name)).is_err() {}
    }
    world.put(Key::App(name.clone()).text(), &App { stopped: false, ..app });
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let site = &Site::new(world);
    let key = Key::App(site.name.clone()).text();
    let fault_period = rng.any(&[40, 150, 1_000]);
    // A standby's tasks have the numbers after those of the nodes.
    let mut tasks = Tasks::default();
    for step in 1..STEPS as u64 {
        world.advance(STEP_MS);
        tasks.step(world);
        let attempt = site.attempt();
        let undone = attempt.iter().filter(|it| it.stage == Stage::Undone).map(|it| it.began_ms);
        let new = Vec::from_iter(undone.filter(|it| site.undone.borrow().last() != Some(it)));
        site.undone.borrow_mut().extend(new);

        let at = world.below(NODES);
        if site.lock.get().is_some_and(|it| !tasks.runs_on(it.node)) || world.one_in(fault_period) {
            site.free_lock();
        } else if world.one_in(fault_period) {
            [at, NODES + at].into_iter().for_each(|it| tasks.crash(it));
        } else if world.one_in(30) {
            site.record(at, world.below(site.parts.len()));
        } else if tasks.is_empty() && world.one_in(8) {
            edit_by_hand(site);
        } else if site.lock.get().is_none() && !tasks.runs_on(at) {
            world.put(key.clone(), &version(step * world.below(2) as u64, step));
            let (lease, token) = world.lock(&key, at);
            site.lock.set(Some(Lock { node: at, lease, token }));
            tasks.spawn(at, async move { drop(Host { site, node: at, token }.run(mark).await) });
        } else if let Some(Attempt { began_ms, .. }) = attempt.filter(|it| it.awaits(node(at)))
            && !tasks.runs_on(NODES + at)
        {
            tasks.spawn(NODES + at, async move {
                let host = Host { site, node: at, token: 0 };
                drop(undo::prepare(&world.registry(at), &host, &site.name, began_ms).await);
            });
        }
    }
    world.result()
}
