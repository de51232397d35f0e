//! An operator restores an application again and again: while it runs, while it is stopped, and from a backup.

use std::cell::{Cell, RefCell};

use quorate_core::apps::record::{App, Key};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::lifecycle::{self, Action};
use quorate_core::procedures::restore::offline::{self, LockedReplica};
use quorate_core::procedures::restore::saved_app::{self, SavedDatabases};
use quorate_core::procedures::restore::{History, Replicas, SwapError, Target, plan};
use quorate_core::procedures::{Error, ShortIds};
use quorate_core::registry::Fence;
use quorate_sim::Rng;

use super::site::{Holder, NODES, Replica, Site, Swap};
use super::world::{Tasks, World, pause};
use crate::fuzz::Mark;

pub(super) const MARKS: &[&str] = &["restored", "left unfinished"];
const STEPS: usize = 1_500;
const STEP_MS: u64 = 500;

/// The failure of a step of the host.
#[derive(Debug)]
struct Failed;

/// One restore, as the host of its procedures.
struct Restore<'a> {
    world: &'a World,
    site: &'a RefCell<Site>,
    node: usize,
    number: u32,
    /// The fencing token of the program when the restore was planned.
    planned_under: Cell<u64>,
}

/// A staged database. Dropping it lets the program start.
struct Staged<'a>(&'a RefCell<Site>, usize, usize);

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        let swap = &mut self.0.borrow_mut().replicas[self.1][self.2].swap;
        if *swap == Swap::Staged {
            *swap = Swap::None;
        }
    }
}

impl Restore<'_> {
    async fn step(&self) -> Result<(), Failed> {
        pause().await;
        if self.world.fails() { Err(Failed) } else { Ok(()) }
    }

    fn set_swap(&self, database: usize, swap: Swap) -> Swap {
        std::mem::replace(&mut self.site.borrow_mut().replicas[self.node][database].swap, swap)
    }

    async fn run(&self, database: Option<&Name>, is_confirmed: bool) -> Result<(), Error<Failed>> {
        let registry = self.world.registry(self.node);
        let name = self.site.borrow().name.clone();
        let at_ms = database.is_none().then(|| self.world.now_ms.get() - 60_000);
        let plan = plan(&registry, self, &name, database, at_ms).await?;
        self.planned_under.set(plan.token.unwrap_or(0));
        if !is_confirmed {
            return Ok(());
        }
        plan.stage(self).await?.perform(&registry, self).await
    }

    async fn run_from_backup(&self) -> Result<(), Error<Failed>> {
        let app = self.site.borrow().app(self.world);
        saved_app::replace(&self.world.registry(self.node), self, &app, Some(&app), None).await
    }

    async fn report(&self, is_from_backup: bool, mark: Mark<'_>) {
        let result =
            if is_from_backup { self.run_from_backup().await } else { self.run(None, true).await };
        match result {
            Ok(()) => {
                mark("restored");
                self.site.borrow_mut().confirmed = self.number;
            }
            Err(Error::Unfinished(_)) => mark("left unfinished"),
            Err(Error::Refused(why)) => {
                let message = why.describe(&self.site.borrow().name, &ShortIds);
                self.world.ensure(
                    message.contains("`shop`") || message.contains(" shop"),
                    "a refusal names the application",
                );
            }
            Err(Error::Registry(_) | Error::Host(Failed)) => {}
        }
    }
}

impl History for Restore<'_> {
    type Error = Failed;

    async fn restore_point(
        &self,
        _: &App,
        _: &Name,
        at_ms: Option<u64>,
        _: Vec<NodeId>,
    ) -> Result<Option<u64>, Failed> {
        self.step().await.map(|()| at_ms)
    }
}

impl<'a> Replicas for Restore<'a> {
    type Error = Failed;
    type Staged = Staged<'a>;
    type Swap = usize;

    async fn stage(&self, target: &Target) -> Result<Staged<'a>, Failed> {
        let database = self.site.borrow().index(&target.database);
        self.set_swap(database, Swap::Staged);
        let staged = Staged(self.site, self.node, database);
        self.step().await.map(|()| staged)
    }

    fn request(&self, staged: Staged<'a>, token: Option<u64>) -> usize {
        let planned_under = self.planned_under.get();
        self.set_swap(staged.2, Swap::Requested { origin: self.number, token, planned_under });
        staged.2
    }

    async fn swapped(&self, database: usize, timeout_ms: u64) -> Result<(), SwapError<Failed>> {
        let until_ms = self.world.now_ms.get() + timeout_ms;
        let waits = || {
            matches!(self.site.borrow().replicas[self.node][database].swap, Swap::Requested { .. })
        };
        while waits() && self.world.now_ms.get() < until_ms {
            pause().await;
        }
        match self.set_swap(database, Swap::None) {
            Swap::Done => {
                self.step().await.map_err(|error| SwapError { error, is_unchanged: false })
            }
            _ => Err(SwapError { error: Failed, is_unchanged: true }),
        }
    }

    async fn replicated(&self, database: &Name) -> Result<(), Failed> {
        loop {
            pause().await;
            let site = self.site.borrow();
            let database = site.index(database);
            site.primary().filter(|it| it.token == self.planned_under.get()).ok_or(Failed)?;
            let has_it = |at: &usize| site.replicas[*at][database].origin == self.number;
            if site.in_sync(self.world, database).iter().all(has_it) {
                return Ok(());
            }
        }
    }

    async fn replace_offline(&self, target: &Target, timeout_ms: u64) -> Result<(), Failed> {
        let until_ms = self.world.now_ms.get() + timeout_ms;
        while self.site.borrow().lock.is_some() {
            if self.world.now_ms.get() >= until_ms {
                return Err(Failed);
            }
            pause().await;
        }
        let token = self.site.borrow_mut().take_lock(self.world, self.node, Holder::Restore);
        let name = self.site.borrow().name.clone();
        let mut locked =
            Locked { restore: self, database: self.site.borrow().index(&target.database), token };
        let registry = self.world.registry(self.node);
        let replaced = offline::replace(&registry, &name, &target.database, &mut locked).await;
        if locked.held_lock().is_some() {
            self.site.borrow_mut().free_lock(self.world);
        }
        replaced.map_err(|_| Failed)
    }
}

impl SavedDatabases for Restore<'_> {
    type Error = Failed;

    async fn restore(&self, database: &Name, is_confirmed: bool) -> Result<(), Failed> {
        self.run(Some(database), is_confirmed).await.map_err(|_| Failed)
    }
}

struct Locked<'a> {
    restore: &'a Restore<'a>,
    database: usize,
    token: u64,
}

impl LockedReplica for Locked<'_> {
    type Error = Failed;
    type Prepared = ();

    fn held_lock(&self) -> Option<Fence> {
        let site = self.restore.site.borrow();
        let name = Key::App(site.name.clone()).text().into();
        site.lock.filter(|it| it.token == self.token).map(|it| Fence { name, token: it.token })
    }

    async fn prepare(&mut self) -> Result<(), Failed> {
        self.restore.step().await
    }

    fn discard(&mut self, (): ()) {}

    async fn install(&mut self, (): (), _: u64) -> Result<(), Failed> {
        let Restore { world, site, node, number, .. } = self.restore;
        world.ensure(self.held_lock().is_some(), "only the holder of the lock installs a file");
        site.borrow_mut().replicas[*node][self.database] =
            Replica { origin: *number, is_lost: true, swap: Swap::None };
        self.restore.step().await
    }
}

/// Takes one step of a task, a supervisor or a replica.
fn step(world: &World, site: &RefCell<Site>, tasks: &mut Tasks<'_>) {
    world.advance(STEP_MS);
    tasks.step(world);
    let mut site = site.borrow_mut();
    let database = world.below(site.databases.len());
    match world.below(6) {
        0 => site.replicate(world, world.below(NODES), database),
        1..=4 => site.supervise(world, world.below(NODES)),
        _ => {}
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let site = &RefCell::new(Site::new(world, !rng.one_in(3)));
    let name = &site.borrow().name.clone();
    let restore = |node, number| Restore { world, site, node, number, planned_under: Cell::new(0) };
    let operate = async |action| {
        drop(lifecycle::perform::<_, Failed>(&world.registry(0), name, action).await);
    };
    let outgrow = async || {
        drop(lifecycle::restart_if_running::<_, Failed>(&world.registry(0), name).await);
    };
    let fault_period = rng.any(&[15, 60, 300]);
    let mut tasks = Tasks::default();
    let mut number = 0;
    for _ in 0..STEPS {
        step(world, site, &mut tasks);
        let node = world.below(NODES);
        if world.one_in(fault_period) {
            site.borrow_mut().free_lock(world);
        } else if world.one_in(fault_period * 3) {
            tasks.crash(node);
            site.borrow_mut().crash(world, node);
        } else if world.one_in(150) {
            tasks.spawn(NODES, operate(rng.any(&[Action::Start, Action::Restart, Action::Stop])));
        } else if world.one_in(500) {
            tasks.spawn(NODES, outgrow());
        } else if world.one_in(5) && !(0..NODES).any(|it| tasks.runs_on(it)) {
            number += 1;
            tasks.spawn(
                node,
                async move { restore(node, number).report(world.one_in(8), mark).await },
            );
        }
    }
    // Whatever the faults have left, stopping the application and restoring it once more makes it run.
    drop(tasks);
    (0..NODES).for_each(|node| site.borrow_mut().crash(world, node));
    world.failure_period.set(0);
    world.run(operate(Action::Stop));
    for node in 0..NODES {
        if site.borrow().confirmed <= number {
            world.run(restore(node, number + 1).report(true, mark));
        }
    }
    world.ensure(
        site.borrow().confirmed > number,
        "without faults, a restore succeeds on some node",
    );
    world.run(operate(Action::Start));
    (0..NODES * 8).for_each(|turn| site.borrow_mut().supervise(world, turn % NODES));
    let runs = site.borrow().lock.is_some_and(|it| matches!(it.holder, Holder::Running { .. }));
    world.ensure(runs, "the program starts after a restore that has succeeded");
    world.result()
}
