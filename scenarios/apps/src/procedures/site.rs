//! Three nodes with replicas of one application, and supervisors that keep the promises of their own
//! scenarios: a program starts under the lock, from the in-sync replicas, and not while a restore's mark exists.

use std::collections::BTreeSet;

use quorate_core::apps::record::deployment::restoring_key;
use quorate_core::apps::record::{App, Key, Synced};
use quorate_core::apps::values::{Id, Name};
use quorate_core::registry::Command;
use quorate_core::replication::local::may_restore;
use serde_json::json;

use super::world::{World, node, parse};

pub(super) const NODES: usize = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Replica {
    /// The number of the restore from which its contents descend, or zero.
    pub(super) origin: u32,
    /// Whether a file was installed in it, which counts only if the in-sync set has no other member.
    pub(super) is_lost: bool,
    pub(super) swap: Swap,
}

/// The restore that waits for the program's next start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Swap {
    #[default]
    None,
    Staged,
    Requested {
        origin: u32,
        token: Option<u64>,
        planned_under: u64,
    },
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// A supervisor, which has prepared this many databases for this build.
    Starting {
        build: u64,
        prepared: usize,
    },
    Running {
        build: u64,
    },
    Restore,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub(super) node: usize,
    pub(super) token: u64,
    pub(super) holder: Holder,
    lease: u64,
}

pub(super) struct Site {
    pub(super) name: Name,
    pub(super) databases: Vec<Name>,
    /// By node and database.
    pub(super) replicas: Vec<Vec<Replica>>,
    pub(super) lock: Option<Lock>,
    /// The latest restore that has reported success.
    pub(super) confirmed: u32,
}

impl Site {
    pub(super) fn new(world: &World, has_files: bool) -> Site {
        let files = Vec::from_iter(has_files.then_some("uploads"));
        let database = json!({ "main": { "path": "main.db" } });
        let definition =
            json!({ "name": "shop", "run": ["/a"], "database": database, "files": files });
        let app: App = parse(json!({ "build": 1, "definition": definition }));
        let name = app.definition.name.clone();
        let databases = Vec::from_iter(app.definition.database.keys().cloned());
        world.put(Key::App(name.clone()).text(), &app);
        let replicas = vec![vec![Replica::default(); databases.len()]; NODES];
        let site = Site { name, databases, replicas, lock: None, confirmed: 0 };
        (0..NODES).for_each(|at| world.put(Key::Up(node(at)).text(), &0));
        (0..site.databases.len())
            .for_each(|it| site.write_set(world, it, 0, 0, (0..NODES).collect()));
        site
    }

    pub(super) fn index(&self, database: &Name) -> usize {
        self.databases.iter().position(|it| it == database).expect("it is defined")
    }

    pub(super) fn app(&self, world: &World) -> App {
        let record = world.get(Key::App(self.name.clone()).text()).expect("it is never removed");
        serde_json::from_slice(&record).expect("the record is valid")
    }

    fn set_key(&self, database: usize) -> String {
        Key::Database(self.name.clone(), self.databases[database].clone()).text()
    }

    pub(super) fn in_sync(&self, world: &World, database: usize) -> BTreeSet<usize> {
        let record = world.get(self.set_key(database)).expect("the set is never deleted");
        let set: Synced = serde_json::from_slice(&record).expect("the record is valid");
        (0..NODES).filter(|at| set.members.contains(&Id(node(*at)))).collect()
    }

    fn write_set(
        &self,
        world: &World,
        database: usize,
        primary: usize,
        token: u64,
        members: BTreeSet<usize>,
    ) {
        let members = members.into_iter().map(|at| Id(node(at))).collect();
        world.put(self.set_key(database), &Synced::new(token, Id(node(primary)), members));
    }

    pub(super) fn may_lead(&self, world: &World, at: usize) -> bool {
        (0..self.databases.len()).all(|database| {
            let set = self.in_sync(world, database);
            set.contains(&at) && (!self.replicas[at][database].is_lost || set.len() == 1)
        })
    }

    pub(super) fn take_lock(&mut self, world: &World, at: usize, holder: Holder) -> u64 {
        let (lease, token) = world.lock(&Key::App(self.name.clone()).text(), at);
        self.lock = Some(Lock { node: at, token, holder, lease });
        token
    }

    /// Ends the lease of the lock's holder, and with it its program and its report.
    pub(super) fn free_lock(&mut self, world: &World) {
        if let Some(lock) = self.lock.take() {
            world.apply(Command::Revoke { lease: lock.lease }).expect("the lease exists");
            world.delete(Key::Report(self.name.clone(), node(lock.node)).text());
        }
    }

    /// Returns the lock if a supervisor holds it.
    pub(super) fn primary(&self) -> Option<Lock> {
        self.lock.filter(|it| it.holder != Holder::Restore)
    }

    pub(super) fn crash(&mut self, world: &World, at: usize) {
        self.replicas[at].iter_mut().for_each(|it| it.swap = Swap::None);
        if self.lock.is_some_and(|it| it.node == at) {
            self.free_lock(world);
        }
    }

    /// Copies one of the primary's databases to a node, which joins the in-sync set.
    pub(super) fn replicate(&mut self, world: &World, to: usize, database: usize) {
        let Some(primary) = self.primary() else { return };
        let origin = self.replicas[primary.node][database].origin;
        let replica = &mut self.replicas[to][database];
        replica.origin = origin;
        replica.is_lost = false;
        let mut members = self.in_sync(world, database);
        if members.insert(to) {
            self.write_set(world, database, primary.node, primary.token, members);
        }
    }

    /// Takes one step of the supervisor on node `at`.
    pub(super) fn supervise(&mut self, world: &World, at: usize) {
        let app = self.app(world);
        let starting = Holder::Starting { build: app.build, prepared: 0 };
        let Some(lock) = self.lock else {
            if !app.stopped && self.may_lead(world, at) {
                self.take_over(world, at, starting);
            }
            return;
        };
        let holder = match lock.holder {
            Holder::Restore => return,
            _ if lock.node != at => return,
            _ if app.stopped => return self.free_lock(world),
            Holder::Starting { build, .. } | Holder::Running { build } if build != app.build => {
                starting
            }
            Holder::Starting { build, prepared } if prepared < self.databases.len() => {
                let is_ready = self.swap(world, lock, prepared);
                Holder::Starting { build, prepared: prepared + usize::from(is_ready) }
            }
            Holder::Starting { .. } if world.get(restoring_key(&self.name)).is_some() => return,
            Holder::Starting { build, .. } => {
                let origins = BTreeSet::from_iter(self.replicas[at].iter().map(|it| it.origin));
                world.ensure(
                    origins.len() == 1,
                    "no program starts on a mix of restored and other databases",
                );
                let is_recent = origins.iter().all(|it| *it >= self.confirmed);
                world.ensure(is_recent, "no failover undoes a restore that has succeeded");
                Holder::Running { build }
            }
            running @ Holder::Running { .. } => running,
        };
        let is_member = (0..self.databases.len()).all(|it| self.in_sync(world, it).contains(&at));
        world.ensure(is_member, "the node that holds the lock stays in every in-sync set");
        self.lock = Some(Lock { holder, ..lock });
    }

    fn take_over(&mut self, world: &World, at: usize, holder: Holder) {
        let token = self.take_lock(world, at, holder);
        for database in 0..self.databases.len() {
            self.replicas[at][database].is_lost = false;
            let mut members = self.in_sync(world, database);
            members.retain(|it| !self.replicas[*it][database].is_lost);
            self.write_set(world, database, at, token, members);
        }
        let report = json!({ "state": "starting", "build": 1, "token": token, "failures": 0, "since_ms": 0, "why": "" });
        world.put(Key::Report(self.name.clone(), node(at)).text(), &report);
    }

    /// Applies a database's pending restore. Returns `false` while that is only staged.
    fn swap(&mut self, world: &World, lock: Lock, database: usize) -> bool {
        let replica = &mut self.replicas[lock.node][database];
        match replica.swap {
            Swap::Staged => return false,
            Swap::Requested { origin, token, planned_under }
                if may_restore(token, Some(lock.token)) =>
            {
                world.ensure(
                    planned_under == lock.token,
                    "a restore discards no commit of a later primary",
                );
                *replica = Replica { origin, is_lost: false, swap: Swap::Done };
            }
            Swap::Requested { .. } => replica.swap = Swap::None,
            Swap::None | Swap::Done => {}
        }
        true
    }
}
