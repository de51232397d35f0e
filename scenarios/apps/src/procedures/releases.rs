//! The instances of a new version run its release command, while they crash and the command fails.

use std::cell::Cell;

use quorate_core::apps::definition::release::undo::Companion;
use quorate_core::apps::record::{App, Key};
use quorate_core::client::ClusterError;
use quorate_core::procedures::lifecycle::{self, Action};
use quorate_core::procedures::release::{Failure, HeldProgram, Release};
use quorate_sim::Rng;
use serde_json::json;

use super::world::{Tasks, World, parse, pause};
use crate::fuzz::Mark;

const NODES: usize = 3;
/// The exit code of a command that was stopped by SIGTERM.
const INTERRUPTED: i32 = 143;

/// What has happened to the data, and what the procedures have reported.
#[derive(Default)]
struct Data {
    is_migrated_on_primary: Cell<bool>,
    is_migrated_on_replicas: Cell<bool>,
    has_restore_point: Cell<bool>,
    /// The node that holds the lock of a pool's release.
    lock: Cell<Option<usize>>,
    /// The node on which the command is running.
    command: Cell<Option<usize>>,
    has_started: Cell<bool>,
    awaits_operator: Cell<bool>,
}

struct Instance<'a> {
    world: &'a World,
    data: &'a Data,
    node: usize,
    has_database: bool,
    token: u64,
}

impl HeldProgram for Instance<'_> {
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
        pause().await;
        self.data.has_restore_point.set(true);
        Ok(())
    }

    async fn run_release(&self) -> Result<(i32, i32), ClusterError> {
        let Instance { world, data, .. } = self;
        world.ensure(data.has_restore_point.get(), "a restore point precedes a release command");
        world.ensure(!data.has_started.get(), "a release that has succeeded is not repeated");
        world
            .ensure(!data.awaits_operator.get(), "a release that has failed waits for an operator");
        let other = data.command.replace(Some(self.node));
        world.ensure(other.is_none(), "one node at a time runs a release command");
        for _ in 0..3 {
            pause().await;
        }
        data.command.set(None);
        let has_faults = world.failure_period.get() > 0;
        let code = if has_faults { [0, 0, 1, INTERRUPTED][world.below(4)] } else { 0 };
        data.is_migrated_on_primary.set(code == 0);
        // A pool migrates a database that is not its own.
        data.is_migrated_on_replicas.set(code == 0 && !self.has_database);
        Ok((code, code))
    }

    async fn replicate(&self) -> Result<(), ClusterError> {
        pause().await;
        self.data.is_migrated_on_replicas.set(self.data.is_migrated_on_primary.get());
        Ok(())
    }

    async fn while_locked<T>(
        &self,
        _: String,
        work: impl Future<Output = Result<T, ClusterError>>,
    ) -> Result<T, ClusterError> {
        while self.data.lock.get().is_some() {
            pause().await;
        }
        self.data.lock.set(Some(self.node));
        let result = work.await;
        self.data.lock.set(None);
        result
    }
}

impl Instance<'_> {
    async fn start(self, app: &App, mark: Mark<'_>) {
        let Instance { world, data, .. } = self;
        let registry = world.registry(self.node);
        match Release::of(&registry, &app.definition).run(&self, Some(1)).await {
            Ok(None) => {
                mark("released");
                world.ensure(
                    data.is_migrated_on_primary.get(),
                    "no program starts on data without its release",
                );
                data.has_started.set(true);
            }
            Ok(Some(Failure::Now(1))) => {
                mark("failed");
                data.awaits_operator.set(true);
            }
            Ok(Some(_)) | Err(_) => {}
        }
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let has_database = rng.one_in(2);
    let mut definition = json!({ "name": "shop", "run": ["/a"], "release": ["/migrate"] });
    match has_database {
        true => definition["database"] = json!({ "main": { "path": "main.db" } }),
        false => definition["mode"] = json!("pool"),
    }
    let app: &App = &parse(json!({ "build": 0, "definition": definition }));
    let name = &app.definition.name;
    world.put(Key::App(name.clone()).text(), app);
    let data = &Data::default();
    // The primaries take turns here. `procedure_undos` has those that overlap.
    let (_, token) = world.lock(&Key::App(name.clone()).text(), 0);
    let instance = |node| Instance { world, data, node, has_database, token };
    let restart = || {
        data.awaits_operator.set(false);
        drop(world.run(lifecycle::perform::<_, ()>(&world.registry(0), name, Action::Restart)));
    };
    let mut tasks = Tasks::default();
    for _ in 0..400 {
        tasks.step(world);
        let node = world.below(NODES);
        if world.one_in(60) {
            tasks.crash(node);
            for held in [&data.lock, &data.command] {
                held.set(held.get().filter(|it| *it != node));
            }
        } else if tasks.is_empty() && world.one_in(3) {
            restart();
        } else if world.one_in(4) && (tasks.is_empty() || !has_database && !tasks.runs_on(node)) {
            // The next primary has only what was replicated.
            if has_database {
                data.is_migrated_on_primary.set(data.is_migrated_on_replicas.get());
            }
            tasks.spawn(node, instance(node).start(app, mark));
        }
    }
    drop(tasks);
    data.lock.set(None);
    data.command.set(None);
    world.failure_period.set(0);
    restart();
    world.run(instance(0).start(app, mark));
    world.ensure(data.has_started.get(), "without faults, the program starts after a restart");
    world.result()
}
