//! Retention runs after each snapshot, while two nodes take turns as the primary and an operator adds
//! snapshots. Requests are slow or fail, nodes crash, and snapshots lose chunks or cannot be read.
//!
//! - No deletion reduces the commits that can be restored.
//! - A restore has the increment that the primary has just stored.
//! - The lookup of the newest data finds the most commits, and fails if the last snapshot is unreadable.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use quorate_core::apps::definition::snapshots::{Snapshots, Stored, restore_base};
use quorate_core::procedures::backup::location::{
    Location, Newest, describe_chains, find_newest, prune,
};
use quorate_core::repository::Standing;
use quorate_sim::Rng;

use super::world::{Tasks, World, pause};
use crate::fuzz::Mark;

/// The tasks of the operator count as this node's. The others can be the primary.
const OPERATOR: usize = 2;

#[derive(Clone)]
struct Manifest {
    stored: Stored,
    commits: u64,
    is_whole: bool,
}

#[derive(Clone, Copy)]
struct Increment {
    at_ms: u64,
    commits: u64,
}

#[derive(Default)]
struct Site {
    commits: Cell<u64>,
    /// The number of times that a node has become the primary.
    term: Cell<u64>,
    last_id: Cell<u64>,
    manifests: RefCell<BTreeMap<String, Manifest>>,
    increments: RefCell<BTreeMap<String, Vec<Increment>>>,
    /// A snapshot whose manifest cannot be read for now.
    unreadable: RefCell<Option<String>>,
}

impl Site {
    /// Returns the number of commits in a snapshot and its increments.
    fn commits_of(&self, id: &str) -> u64 {
        let last = self.increments.borrow().get(id).and_then(|all| all.last().copied());
        last.map_or(self.manifests.borrow()[id].commits, |it| it.commits)
    }

    fn most_restorable(&self) -> Option<u64> {
        let all = self.manifests.borrow();
        all.values().filter(|it| it.is_whole).map(|it| self.commits_of(&it.stored.id)).max()
    }
}

#[derive(Clone, Copy)]
struct Client<'a> {
    world: &'a World,
    site: &'a Site,
    mark: Mark<'a>,
    /// Whether it makes a check, whose requests neither wait nor fail.
    is_instant: bool,
}

impl Location for Client<'_> {
    type Error = ();
    type Manifest = Manifest;
    type Deleted = ();

    fn summary(manifest: &Manifest) -> Stored {
        manifest.stored.clone()
    }

    async fn list(&self) -> Result<(Vec<Manifest>, Vec<String>), ()> {
        self.request().await?;
        let mut all = self.site.manifests.borrow().clone();
        let damaged = self.site.unreadable.borrow().clone().filter(|id| all.remove(id).is_some());
        Ok((all.into_values().collect(), damaged.into_iter().collect()))
    }

    async fn last_increments(&self) -> Result<BTreeMap<String, u64>, ()> {
        self.request().await?;
        let all = self.site.increments.borrow();
        Ok(all.iter().map(|(id, increments)| (id.clone(), increments.len() as u64)).collect())
    }

    async fn increment_ms(&self, id: &str, number: u64) -> Result<Option<u64>, ()> {
        self.request().await?;
        let all = self.site.increments.borrow();
        Ok(all.get(id).and_then(|it| it.get(number as usize - 1)).map(|it| it.at_ms))
    }

    async fn standings(&self, all: &[Manifest], _: &Manifest) -> Result<Vec<Standing>, ()> {
        self.request().await?;
        Ok(all.iter().map(|it| Standing { is_whole: it.is_whole, is_replaced: true }).collect())
    }

    async fn delete_increments(&self, ids: &[String]) -> Result<(), ()> {
        self.request().await?;
        self.checked(|| self.site.increments.borrow_mut().retain(|id, _| !ids.contains(id)));
        Ok(())
    }

    async fn delete(&self, ids: Vec<String>) -> Result<(), ()> {
        self.delete_increments(&ids).await?;
        self.request().await?;
        (self.mark)("snapshot deleted");
        self.checked(|| self.site.manifests.borrow_mut().retain(|id, _| !ids.contains(id)));
        Ok(())
    }
}

impl Client<'_> {
    async fn request(&self) -> Result<(), ()> {
        if self.is_instant {
            return Ok(());
        }
        for _ in 0..=if self.world.one_in(6) { self.world.below(60) } else { 0 } {
            pause().await;
        }
        if self.world.fails() { Err(()) } else { Ok(()) }
    }

    fn checked(&self, delete: impl FnOnce()) {
        let before = self.site.most_restorable();
        delete();
        self.world.ensure(
            self.site.most_restorable() == before,
            "retention deletes nothing that the newest restorable state needs",
        );
    }

    async fn store_snapshot(&self, is_scheduled: bool) -> Result<Stored, ()> {
        let Client { world, site, .. } = self;
        let created_ms = world.now_ms.get();
        let commits = site.commits.get();
        self.request().await?;
        site.last_id.set(site.last_id.get() + 1);
        let id = format!("{:06}", site.last_id.get());
        let stored =
            Stored { id, created_ms, is_scheduled, is_complete: true, ..Stored::default() };
        let is_whole = !world.fails();
        let manifest = Manifest { stored: stored.clone(), commits, is_whole };
        site.manifests.borrow_mut().insert(stored.id.clone(), manifest);
        pause().await;
        if is_whole { Ok(stored) } else { Err(()) }
    }

    async fn add_manual_snapshot(self) {
        if let Ok(stored) = self.store_snapshot(false).await {
            let _ = prune(&self, &Snapshots::default(), &stored).await;
        }
    }

    /// A primary that is deposed still finishes the step that it has begun.
    async fn act_as_primary(self, term: u64) {
        let Client { world, site, .. } = self;
        while site.term.get() == term {
            let Ok(stored) = self.store_snapshot(true).await else { continue };
            if world.one_in(2) {
                let _ = prune(&self, &Snapshots::default(), &stored).await;
            }
            while site.term.get() == term && !world.one_in(5) {
                site.commits.set(site.commits.get() + 1);
                let increment =
                    Increment { at_ms: world.now_ms.get(), commits: site.commits.get() };
                if self.request().await.is_err() {
                    break;
                }
                site.increments.borrow_mut().entry(stored.id.clone()).or_default().push(increment);
                if site.term.get() == term {
                    self.check_restore(increment.commits);
                }
                pause().await;
            }
        }
    }

    fn check_restore(&self, shipped: u64) {
        if self.site.unreadable.borrow().is_some() {
            return;
        }
        let client = Client { is_instant: true, ..*self };
        let manifests: Vec<Manifest> = self.site.manifests.borrow().values().cloned().collect();
        let chains = self.world.run(describe_chains(&client, &manifests)).unwrap_or_default();
        let all: Vec<Stored> = chains.into_iter().map(|(stored, _)| stored).collect();
        let base = all.last().and_then(|last| restore_base(&all, &last.id));
        self.world.ensure(
            base.is_some_and(|at| self.site.commits_of(&all[at].id) >= shipped),
            "a restore has the increment that the primary has just stored",
        );
    }

    fn check_lookup(&self) {
        let Client { world, site, .. } = self;
        let found = world.run(find_newest(&Client { is_instant: true, ..*self }));
        let Some(id) = site.unreadable.borrow().clone() else {
            let commits = match found {
                Ok(Newest::In(stored)) => Some(site.commits_of(&stored.id)),
                _ => None,
            };
            let is_newest = commits >= site.most_restorable();
            return world.ensure(is_newest, "the newest data has the latest commits");
        };
        let is_last = site.manifests.borrow().keys().next_back() == Some(&id);
        world.ensure(
            !is_last || found == Ok(Newest::Damaged(id)),
            "an unreadable last snapshot is reported, and not passed over",
        );
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let site = &Site::default();
    let client = Client { world, site, mark, is_instant: false };
    let mut tasks = Tasks::default();
    for _ in 0..3_000 {
        world.advance(1_000);
        tasks.step(world);
        let node = world.below(OPERATOR + 1);
        if world.one_in(500) {
            tasks.crash(node);
        } else if node == OPERATOR && !tasks.runs_on(node) && world.one_in(10) {
            tasks.spawn(node, client.add_manual_snapshot());
        } else if node != OPERATOR && !tasks.runs_on(node) && world.one_in(80) {
            site.term.set(site.term.get() + 1);
            tasks.spawn(node, client.act_as_primary(site.term.get()));
        }
        if world.one_in(50) {
            let last = site.manifests.borrow().keys().next_back().cloned();
            site.unreadable.replace(last.filter(|_| world.fails()));
            client.check_lookup();
        }
    }
    world.result()
}
