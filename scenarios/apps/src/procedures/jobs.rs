//! The instances of a pool share a job that is due every minute.

use std::cell::RefCell;
use std::collections::BTreeSet;

use quorate_core::apps::definition::jobs::{History, Job, Outcome};
use quorate_core::apps::record::deployment::job_key;
use quorate_core::apps::record::{App, Key};
use quorate_core::apps::values::{Id, Name};
use quorate_core::client::ClusterError;
use quorate_core::procedures::jobs::{Worker, schedule};
use quorate_sim::Rng;
use serde_json::json;

use super::world::{Tasks, World, node, parse, pause};
use crate::fuzz::Mark;

const NODES: usize = 3;
const MINUTE_MS: u64 = 60_000;
const STEP_MS: u64 = 500;

struct Instance<'a> {
    world: &'a World,
    job: &'a Job,
    key: &'a str,
    node: usize,
    /// The occurrences that have started, on any node.
    started: &'a RefCell<BTreeSet<u64>>,
}

impl Instance<'_> {
    fn history(&self) -> History {
        let record = self.world.get(self.key.to_owned());
        record.map_or_default(|it| serde_json::from_slice(&it).expect("the record is valid"))
    }
}

impl Worker for Instance<'_> {
    fn job(&self) -> Job {
        self.job.clone()
    }

    fn offsets(&self, _: &Job) -> Option<impl Fn(i64) -> i64> {
        Some(|_| 0)
    }

    async fn execute(&self, _: &Job) -> (Outcome, Option<i32>) {
        let own = self.history().runs.into_iter().rfind(|run| run.node == Id(node(self.node)));
        let is_new = own.is_some_and(|run| self.started.borrow_mut().insert(run.due_ms));
        self.world
            .ensure(is_new, "each occurrence starts at most once, on the node that has claimed it");
        pause().await;
        (Outcome::Succeeded, Some(0))
    }

    fn on_error(&self, _: &ClusterError) {}
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let job = json!({ "report": { "schedule": "* * * * *", "run": ["/report"] } });
    let definition =
        json!({ "name": "shop", "run": ["/a"], "mode": "pool", "size": NODES, "job": job });
    let app: App = parse(json!({ "build": 1, "definition": definition }));
    let name = &app.definition.name;
    let (job_name, job): (&Name, _) = app.definition.job.first_key_value().expect("it has a job");
    world.put(Key::App(name.clone()).text(), &app);
    for at in 0..NODES {
        let report =
            json!({ "state": "ready", "build": 1, "failures": 0, "since_ms": 0, "why": "" });
        world.put(Key::Report(name.clone(), node(at)).text(), &report);
    }
    let key = &job_key(name, job_name);
    let started = &RefCell::default();
    let instance = |node| Instance { world, job, key, node, started };
    let run = async |node| match schedule(&world.registry(node), &instance(node), name, job_name)
        .await {};
    let mut tasks = Tasks::default();
    (0..NODES).for_each(|node| tasks.spawn(node, run(node)));
    for minute in 0..12 {
        let has_faults = minute < 8;
        if !has_faults {
            world.failure_period.set(0);
        }
        for _ in 0..MINUTE_MS / STEP_MS {
            world.advance(STEP_MS);
            tasks.step(world);
            if has_faults && world.one_in(40) {
                let node = world.below(NODES);
                tasks.crash(node);
                tasks.spawn(node, run(node));
            }
        }
    }
    mark("ran");
    let last_ms = world.now_ms.get() - MINUTE_MS;
    let succeeded = instance(0)
        .history()
        .runs
        .iter()
        .any(|it| it.due_ms == last_ms && it.outcome == Outcome::Succeeded);
    world.ensure(
        started.borrow().contains(&last_ms) && succeeded,
        "without faults, each occurrence runs and is recorded",
    );
    world.result()
}
