//! A whole backup is restored into a running cluster, again and again on any node, while nodes crash, pause and
//! are lost, the restored applications write, and someone deploys one of their names.

use std::cell::{Cell, RefCell};

use quorate_core::apps::definition::snapshots::Stored;
use quorate_core::apps::record::deployment::restoring_key;
use quorate_core::apps::record::{App, Key};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::restore::choice;
use quorate_core::procedures::restore::empty_cluster::{self, Obstacle, SavedCluster, Source};
use quorate_core::procedures::restore::new_app::{
    Arrival, Fetched, Provenance, SavedApps, arrival_key,
};
use quorate_core::procedures::restore::saved_app::SavedDatabases;
use quorate_core::registry::{Command, Reply};
use quorate_sim::{Rng, require};
use serde_json::json;

use super::world::{Tasks, World, node, parse, pause};
use crate::fuzz::Mark;

pub(super) const MARKS: &[&str] = &["came back", "sent elsewhere", "name taken"];
const NODES: usize = 3;
const APPS: [&str; 2] = ["blog", "shop"];
const STEPS: usize = 700;
const STEP_MS: u64 = 100;
/// The lost cluster's highest fencing token is below this.
const FIRST_REVISION: u64 = 1 << 40;

/// An application's data, or a key of the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Data {
    Missing,
    Restored,
    /// A restored application has written to it since.
    Live,
    /// It belongs to an application that was deployed here.
    Foreign,
}

#[derive(Debug)]
struct Failed;

struct Site<'a> {
    world: &'a World,
    data: RefCell<[Data; 2]>,
    key: Cell<Data>,
    is_marked: Cell<bool>,
    has_backups: Cell<bool>,
    lost: Cell<Option<usize>>,
}

struct Files<'a>(&'a Site<'a>, usize);

fn app(name: &str, program: &str) -> App {
    let database = json!({ "main": { "path": "main.db" } });
    parse(
        json!({ "build": 1, "definition": { "name": name, "run": [program], "database": database } }),
    )
}

fn name(index: usize) -> Name {
    APPS[index].parse().expect("it is a valid name")
}

impl Site<'_> {
    async fn step(&self) -> Result<(), Failed> {
        pause().await;
        if self.world.fails() { Err(Failed) } else { Ok(()) }
    }

    /// Lets time pass, and each application that may run write.
    fn run_programs(&self) {
        let world = self.world;
        world.advance(STEP_MS);
        for (index, data) in self.data.borrow_mut().iter_mut().enumerate() {
            let Some(record) = world.get(Key::App(name(index)).text()) else { continue };
            let may_run = || serde_json::from_slice::<App>(&record).is_ok_and(|it| it.runs());
            let runs = *data != Data::Live
                && world.get(restoring_key(&name(index))).is_none()
                && may_run();
            match *data {
                Data::Foreign => {
                    world.ensure(runs, "a restore leaves a deployed application alone");
                }
                Data::Missing => world.ensure(!runs, "no application starts without its data"),
                Data::Restored if runs => {
                    world.ensure(
                        self.key.get() != Data::Missing,
                        "the keys precede the applications",
                    );
                    let granted = world.apply(Command::Grant { ttl_ms: 10_000, node: node(0) });
                    let is_above = matches!(granted, Ok(Reply::Granted { lease, .. }) if lease > FIRST_REVISION);
                    world.ensure(is_above, "fencing tokens continue above the lost cluster's");
                    *data = Data::Live;
                    self.key.set(Data::Live);
                }
                Data::Restored | Data::Live => {}
            }
        }
    }

    fn deploy(&self, index: usize) {
        let key = Key::App(name(index)).text();
        if self.world.get(key.clone()).is_none() {
            self.world.put(key, &app(APPS[index], "/own"));
            self.data.borrow_mut()[index] = Data::Foreign;
        }
    }

    /// Runs the command on a node. Returns whether the cluster counted as empty.
    async fn restore(&self, at: usize, mark: Mark<'_>) -> bool {
        match empty_cluster::restore(&self.world.registry(at), &self).await {
            Err(Obstacle::HasApp(_)) => return false,
            Err(Obstacle::ContinuesOn(_)) => mark("sent elsewhere"),
            _ => {}
        }
        true
    }
}

impl SavedDatabases for Files<'_> {
    type Error = Failed;

    async fn restore(&self, _: &Name, is_confirmed: bool) -> Result<(), Failed> {
        let Files(site, index) = *self;
        site.step().await?;
        if is_confirmed {
            let before = std::mem::replace(&mut site.data.borrow_mut()[index], Data::Restored);
            let is_unused = matches!(before, Data::Missing | Data::Restored);
            site.world
                .ensure(is_unused, "a restore never replaces data that a program has written");
        }
        site.step().await
    }
}

impl<'a> SavedApps for &'a Site<'a> {
    type Error = Failed;
    type Databases = Files<'a>;

    async fn is_member(&self, other: NodeId) -> Result<bool, Failed> {
        Ok(self.lost.get().map(node) != Some(other))
    }

    async fn record(&self, name: &Name) -> Result<App, Failed> {
        self.step().await.map(|()| app(name.as_str(), "/saved"))
    }

    async fn fetch(&self, app: &App) -> Result<Fetched<Files<'a>>, Failed> {
        self.step().await?;
        let index = usize::from(app.definition.name == name(1));
        let provenance = Some(Provenance { mesh: "old".into(), until_ms: 7 });
        Ok(Fetched { databases: Files(self, index), provenance, hold: None })
    }
}

impl<'a> SavedCluster for &'a Site<'a> {
    fn source(&self) -> Source {
        Source { mesh: "old".into(), created_ms: 5, at_ms: None }
    }

    fn first_revision(&self) -> u64 {
        FIRST_REVISION
    }

    fn apps(&self) -> Vec<Name> {
        (0..APPS.len()).map(name).collect()
    }

    async fn check_no_keys(&self) -> Result<(), Failed> {
        self.step().await
    }

    async fn write_contents(&self) -> Result<(), Failed> {
        self.is_marked.set(true);
        self.step().await?;
        let before = self.key.replace(Data::Restored);
        self.world.ensure(before != Data::Live, "a restore never resets a key that is in use");
        self.step().await
    }

    async fn unmark(&self) -> Result<(), Failed> {
        self.step().await.map(|()| self.is_marked.set(false))
    }

    async fn continue_backups(&self) -> Result<(), Failed> {
        let is_whole = self.key.get() != Data::Missing && !self.is_marked.get();
        self.world.ensure(is_whole, "backups continue only once the stores and keys are back");
        self.step().await.map(|()| self.has_backups.set(true))
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    world.failure_period.set(rng.any(&[0, 60, 200]));
    let site = &Site {
        world,
        data: RefCell::new([Data::Missing; 2]),
        key: Cell::new(Data::Missing),
        is_marked: Cell::new(false),
        has_backups: Cell::new(false),
        lost: Cell::new(None),
    };
    let deploy_at = rng.below(2 * STEPS as u64) as usize / rng.any(&[1, 4]);

    let mut nodes: [Tasks<'_>; NODES] = Default::default();
    let mut paused_until = [0; NODES];
    for step in 0..STEPS {
        let at = world.below(NODES);
        if step == deploy_at {
            site.deploy(world.below(APPS.len()));
        }
        if site.lost.get() == Some(at) || paused_until[at] > step {
            continue;
        }
        match world.below(100) {
            0 => nodes[at].crash(at),
            1 | 2 => paused_until[at] = step + world.below(STEPS / 2),
            3 if site.lost.get().is_none() && world.one_in(4) => {
                nodes[at].crash(at);
                site.lost.set(Some(at));
            }
            4..30 if nodes[at].is_empty() => {
                nodes[at].spawn(at, async move { _ = site.restore(at, mark).await });
            }
            _ => (0..3).for_each(|_| nodes[at].step(world)),
        }
        site.run_programs();
    }

    world.failure_period.set(0);
    for tasks in &mut nodes {
        while !tasks.is_empty() {
            tasks.step(world);
            site.run_programs();
        }
    }
    check_completion(site, mark);
    world.result()
}

/// Without faults, running the command on each node that is left brings everything back.
fn check_completion(site: &Site<'_>, mark: Mark<'_>) {
    let world = site.world;
    for at in (0..NODES).filter(|at| site.lost.get() != Some(*at)) {
        if !world.run(site.restore(at, mark)) {
            let is_untouched = site.key.get() == Data::Missing && !site.is_marked.get();
            return world.ensure(is_untouched, "a cluster that is refused is unchanged");
        }
        site.run_programs();
    }

    world.ensure(site.has_backups.get() && !site.is_marked.get(), "a repeated restore finishes");
    for (index, data) in site.data.borrow().iter().enumerate() {
        if *data == Data::Foreign {
            mark("name taken");
            continue;
        }
        let record = world.get(arrival_key(&name(index))).unwrap_or_default();
        let arrival = serde_json::from_slice::<Arrival>(&record).unwrap_or_default();
        let is_back = *data == Data::Live && arrival.is_finished && arrival.data.is_some();
        world.ensure(is_back, "every application runs, and its record says where its data is from");
        mark("came back");
    }
}

/// Meshes write to one location, each from when it was restored until it is lost.
pub(super) fn check_choice(rng: &mut Rng) -> Result<(), String> {
    let (mut backups, mut snapshots, mut lives) = (Vec::new(), Vec::new(), Vec::new());
    let mut born_ms = 0;
    for mesh in 0..=rng.below(3) {
        born_ms += 1 + rng.below(100);
        let died_ms = born_ms + 20 + rng.below(100);
        let stored = |created_ms, shipped_ms| Stored {
            id: format!("{created_ms:06}-{mesh}"),
            mesh: mesh.to_string(),
            created_ms,
            shipped_ms,
            is_complete: true,
            ..Stored::default()
        };
        // Only the data shows how long a cluster has lived.
        backups.extend([stored(born_ms, None), stored(born_ms + 5, None)]);
        snapshots
            .extend([stored(born_ms + 1, Some(born_ms + 10)), stored(born_ms + 10, Some(died_ms))]);
        lives.push((born_ms, died_ms));
    }
    backups.sort_by(|a, b| a.id.cmp(&b.id));
    snapshots.sort_by(|a, b| a.id.cmp(&b.id));

    let at_ms = rng.one_in(2).then(|| rng.below(300));
    let until_ms = at_ms.unwrap_or(u64::MAX);
    lives.retain(|(born_ms, _)| *born_ms <= until_ms);
    let Some(chosen) = choice::cluster_backup(&backups, &snapshots, at_ms, false) else {
        return require("a location with an earlier backup has one to restore", &0, &lives.len());
    };
    let backup = &backups[chosen.backup];
    let mesh: usize = backup.mesh.parse().expect("it is a number");
    require("no backup is from after the requested time", &true, &(backup.created_ms <= until_ms))?;

    let (born_ms, _) = lives[mesh];
    let mut others = lives.iter().enumerate().filter(|(other, _)| *other != mesh);
    let has_rival = others.clone().any(|(_, (_, died_ms))| *died_ms >= born_ms);
    let was_writing = |(_, (other_ms, died_ms)): (usize, &(u64, u64))| {
        *died_ms >= born_ms && other_ms + 10 <= until_ms
    };
    if others.any(was_writing) || !has_rival {
        let promise = "the operator is asked exactly if two clusters have lived at once";
        require(promise, &has_rival, &chosen.rival.is_some())?;
    }

    let found = choice::snapshot(&snapshots, &backup.mesh, at_ms).map(|at| &snapshots[at]);
    let expected = [born_ms + 10, born_ms + 1].into_iter().find(|ms| *ms <= until_ms);
    let promise = "the data is the chosen cluster's newest up to the requested time";
    require(
        promise,
        &expected.map(|ms| (&backup.mesh, ms)),
        &found.map(|it| (&it.mesh, it.created_ms)),
    )
}
