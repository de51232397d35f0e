//! A primary ships two databases while they change, its requests fail, it restarts, and its location is emptied.
//!
//! - Each snapshot with its increments restores to a state that the databases had, and no row in it
//!   refers to a file that it lacks.
//! - The location has every commit up to the time that the primary reports.
//! - Once the faults and the commits stop, a restore has every commit, and no warning remains.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::DerefMut;

use quorate_core::apps::definition::snapshots::{Snapshots, Stored, restore_base};
use quorate_core::apps::values::{Name, Span};
use quorate_core::apps::zone::proof::Positions;
use quorate_core::client::Connection;
use quorate_core::procedures::backup::shipping::{
    Change, Increment, Primary, Shared, Snapshot, Warning, ship_increments, take_snapshots,
};
use quorate_sim::Rng;
use serde_json::json;

use super::world::{Tasks, World, parse, pause};
use crate::fuzz::Mark;

/// The databases in the order in which they are copied. A row may refer to any earlier file.
const DATABASES: [&str; 2] = ["rows", "files"];
const ROWS: usize = 0;
const FILES: usize = 1;

/// For each page, the number of the commit that last wrote it. Commits are numbered from 1.
type Pages = [u16; 4];
type State = [Pages; 2];

fn name(database: usize) -> Name {
    parse(json!(DATABASES[database]))
}

fn index(name: &str) -> usize {
    DATABASES.iter().position(|it| *it == name).expect("the database is defined")
}

fn last_commit(pages: Pages) -> usize {
    pages.into_iter().max().unwrap_or(0).into()
}

struct Commit {
    database: usize,
    at_ms: u64,
    result: Pages,
}

/// A snapshot at the location, with its increments.
struct Chain {
    created_ms: u64,
    state: State,
    increments: BTreeMap<u64, Increment>,
    is_deleted: bool,
}

impl Chain {
    fn restore(&self) -> State {
        let mut state = self.state;
        let increments = (1..).map_while(|number| self.increments.get(&number));
        for (name, change) in increments.flat_map(|it| &it.changes) {
            for page in change.chunks(3) {
                state[index(name)][usize::from(page[0])] = u16::from_le_bytes([page[1], page[2]]);
            }
        }
        state
    }
}

struct Site<'a> {
    world: &'a World,
    mark: Mark<'a>,
    settings: Snapshots,
    shared: RefCell<Shared<Site<'a>>>,
    state: Cell<State>,
    commits: RefCell<Vec<Commit>>,
    is_copying: Cell<bool>,
    chains: RefCell<Vec<Chain>>,
    /// The uploads that have timed out, and will still arrive: the chain, the number and the increment.
    late: RefCell<Vec<(usize, u64, Increment)>>,
}

impl Site<'_> {
    async fn request(&self) -> Result<(), &'static str> {
        pause().await;
        if self.world.fails() { Err("timed out") } else { Ok(()) }
    }
}

impl Primary for Site<'_> {
    type Error = &'static str;
    type Replicas = ();
    type Baseline = Pages;
    type Receipt = (usize, bool);
    type Writer = usize;

    fn settings(&self) -> &Snapshots {
        &self.settings
    }

    fn shared(&self) -> impl DerefMut<Target = Shared<Self>> {
        self.shared.borrow_mut()
    }

    fn monotonic_ms(&self) -> u64 {
        self.world.now_ms.get()
    }

    fn wall_ms(&self) -> u64 {
        self.world.now_ms.get()
    }

    async fn sleep(&self, ms: u64) {
        self.world.registry(0).cluster().sleep(ms).await;
    }

    fn last_scrub_ms(&self) -> Option<u64> {
        None
    }

    fn warn(&self, _: Warning<'_>) {}

    fn replicas(&self) {}

    async fn positions(&self, (): &()) -> Option<Positions> {
        let mut positions = Positions::new();
        for database in [ROWS, FILES] {
            positions.insert(name(database), (last_commit(self.state.get()[database]) as u64, 0));
            self.request().await.ok()?;
        }
        Some(positions)
    }

    async fn change(
        &self,
        (): &(),
        name: &Name,
        since: Pages,
        _: u64,
    ) -> Result<Change<Pages>, &'static str> {
        self.request().await?;
        if self.world.fails() {
            return Ok(if self.world.one_in(4) { Change::Unavailable } else { Change::Closed });
        }
        let now = self.state.get()[index(name.as_str())];
        let mut change = Vec::new();
        for page in (0..now.len()).filter(|page| now[*page] != since[*page]) {
            change.push(page as u8);
            change.extend(now[page].to_le_bytes());
        }
        Ok(Change::Pages(change.into(), now))
    }

    async fn store_snapshot(&self) -> Result<Snapshot<Self>, &'static str> {
        self.request().await?;
        let created_ms = self.wall_ms();
        let mut state = State::default();
        self.is_copying.set(true);
        self.sleep(self.world.below(800) as u64).await;
        for database in [ROWS, FILES] {
            pause().await;
            state[database] = self.state.get()[database];
        }
        self.is_copying.set(false);
        let id = self.chains.borrow().len();
        let chain = Chain { created_ms, state, increments: BTreeMap::new(), is_deleted: false };
        self.chains.borrow_mut().push(chain);
        self.request().await?;
        let is_local = !self.world.fails();
        let baselines = is_local.then(|| [ROWS, FILES].map(|it| (name(it), state[it])).to_vec());
        let is_complete = !self.world.fails();
        Ok(Snapshot { receipt: (id, is_complete), created_ms, bytes: 16, is_complete, baselines })
    }

    async fn prune(&self, (_, is_complete): (usize, bool)) -> Option<String> {
        pause().await;
        (!is_complete).then(|| "the snapshot is incomplete".to_owned())
    }

    async fn append_to(&self, (id, _): &(usize, bool)) -> Result<usize, &'static str> {
        self.request().await.map(|()| *id)
    }

    async fn exists(&self, id: &usize, _: u64) -> Result<bool, &'static str> {
        self.request().await?;
        Ok(!self.chains.borrow()[*id].is_deleted)
    }

    async fn put(
        &self,
        id: &usize,
        number: u64,
        increment: &Increment,
    ) -> Result<(), &'static str> {
        if let Err(error) = self.request().await {
            (self.mark)("upload failed");
            if self.world.one_in(2) {
                self.late.borrow_mut().push((*id, number, increment.clone()));
            }
            return Err(error);
        }
        (self.mark)("shipped");
        self.chains.borrow_mut()[*id].increments.insert(number, increment.clone());
        self.request().await
    }
}

impl Site<'_> {
    fn commit(&self) {
        let database = self.world.below(DATABASES.len());
        let mut commits = self.commits.borrow_mut();
        let mut state = self.state.get();
        state[database][self.world.below(4)] = commits.len() as u16 + 1;
        self.state.set(state);
        commits.push(Commit { database, at_ms: self.wall_ms(), result: state[database] });
    }

    fn deliver_late_uploads(&self) {
        for (id, number, increment) in self.late.take() {
            self.chains.borrow_mut()[id].increments.insert(number, increment);
        }
    }

    /// Returns the index of the first commit to `database` that `state` lacks.
    fn first_missing(&self, state: State, database: usize) -> Option<usize> {
        let commits = self.commits.borrow();
        (last_commit(state[database])..commits.len()).find(|at| commits[*at].database == database)
    }

    fn has_commits_before(&self, state: State, ms: u64) -> bool {
        let mut missing = [ROWS, FILES].into_iter().filter_map(|it| self.first_missing(state, it));
        missing.all(|at| self.commits.borrow()[at].at_ms >= ms)
    }

    /// Returns what a restore without an id yields.
    fn restore(&self) -> Option<State> {
        let chains = self.chains.borrow();
        let kept: Vec<&Chain> = chains.iter().filter(|it| !it.is_deleted).collect();
        let summary = |(id, chain): (usize, &&Chain)| Stored {
            id: id.to_string(),
            created_ms: chain.created_ms,
            shipped_ms: chain.increments.values().next_back().map(|it| it.at_ms),
            ..Stored::default()
        };
        let all: Vec<Stored> = kept.iter().enumerate().map(summary).collect();
        Some(kept[restore_base(&all, &all.last()?.id)?].restore())
    }

    fn check_states(&self) {
        for state in self.chains.borrow().iter().map(Chain::restore) {
            let existed = |pages: Pages| {
                let at = last_commit(pages).checked_sub(1);
                at.is_none_or(|at| self.commits.borrow()[at].result == pages)
            };
            self.world.ensure(
                state.into_iter().all(existed),
                "a snapshot with its increments restores to a state that the databases had",
            );
            self.world.ensure(
                self.first_missing(state, FILES).is_none_or(|at| at >= last_commit(state[ROWS])),
                "a restore has every file that its rows refer to",
            );
        }
    }

    /// `used` is the number of snapshots that the primary has reported.
    fn check_report(&self, current_ms: u64, used: usize) {
        let chains = self.chains.borrow();
        if chains.iter().any(|it| it.is_deleted) {
            return;
        }
        let is_current = |state| self.has_commits_before(state, current_ms);
        self.world.ensure(
            chains.iter().rev().map(Chain::restore).any(is_current),
            "the location has every commit up to the reported time",
        );
        // A snapshot that is not in use yet may be chosen, although it is slightly behind.
        self.world.ensure(
            used < chains.len() || self.restore().is_some_and(is_current),
            "a restore has every commit up to the reported time",
        );
    }
}

fn restart<'a>(site: &'a Site<'_>, tasks: &mut Tasks<'a>) {
    tasks.crash(0);
    site.shared.take();
    tasks.spawn(0, take_snapshots(site));
    tasks.spawn(0, ship_increments(site));
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let (every_ms, ship_ms) = rng.any(&[
        (2_000, 200),
        (2_000, 200),
        (2_000, 1_000),
        (20_000, 0),
        (3_600_000, 200),
        (3_600_000, 1_000),
    ]);
    let mut settings = Snapshots::default();
    settings.every = Span(every_ms);
    settings.ship = Span(ship_ms);
    let site = &Site {
        world,
        mark,
        settings,
        shared: RefCell::default(),
        state: Cell::default(),
        commits: RefCell::default(),
        is_copying: Cell::new(false),
        chains: RefCell::default(),
        late: RefCell::default(),
    };
    let commit_period = rng.any(&[3, 60, 300]);
    let has_faults = world.failure_period.get() > 0;
    let mut used = 0;
    let mut tasks = Tasks::default();
    restart(site, &mut tasks);
    for _ in 0..3_000 {
        world.advance(10);
        tasks.step(world);
        // The commits that race with a snapshot are the hard ones.
        if world.one_in(if site.is_copying.get() { commit_period.min(8) } else { commit_period }) {
            site.commit();
        }
        if world.one_in(100) {
            site.deliver_late_uploads();
        }
        if has_faults && world.one_in(2_000) {
            restart(site, &mut tasks);
        }
        if has_faults && world.one_in(8_000) {
            site.chains.borrow_mut().iter_mut().for_each(|it| it.is_deleted = true);
        }
        let report = site.shared().take_report();
        used += usize::from(report.is_new);
        if let Some(current_ms) = report.current_ms.filter(|_| world.one_in(8)) {
            site.check_states();
            site.check_report(current_ms, used);
        }
    }
    world.failure_period.set(0);
    // An emptied location is noticed within a minute.
    for _ in 0..1_500 {
        world.advance(100);
        tasks.step(world);
    }
    site.deliver_late_uploads();
    site.check_states();
    let is_latest = site.restore() == Some(site.state.get());
    world.ensure(is_latest, "without faults, a restore has every commit");
    let warning = site.shared().take_report().warning;
    world.ensure(warning.is_none(), "without faults, no warning about snapshots remains");
    world.result()
}
