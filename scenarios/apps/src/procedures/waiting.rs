//! A restore point and a reply each wait for proof that the data is where they say.

use std::cell::Cell;

use quorate_core::apps::record::Synced;
use quorate_core::apps::values::Id;
use quorate_core::procedures::barrier::{self, FileSystem};
use quorate_core::procedures::history::current_position;
use quorate_sim::Rng;

use super::world::{Tasks, World, node, pause};
use crate::fuzz::Mark;

const KEY: &str = ".quorate/app/shop/db/main";

/// A replica leaves and rejoins the in-sync set, and never learns that it has left.
pub(super) fn check_history(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let acknowledged = &Cell::new(0_u64);
    let received = &Cell::new(0_u64);
    let record = async || {
        let needed = acknowledged.get();
        let position = || async {
            pause().await;
            Some(received.get())
        };
        if let Some(position) = current_position(world.registry(1).cluster(), KEY, position).await {
            mark("recorded");
            world.ensure(
                position >= needed,
                "a restore point has every commit from before its time",
            );
        }
    };
    let mut tasks = Tasks::default();
    let mut is_member = false;
    for step in 0..200 {
        if step == 0 || world.one_in(10) {
            is_member = !is_member;
            let members = (0..=usize::from(is_member)).map(|at| Id(node(at))).collect();
            world.put(KEY.into(), &Synced::new(1, Id(node(0)), members));
        }
        acknowledged.set(acknowledged.get() + 1);
        if is_member {
            received.set(acknowledged.get());
        }
        if tasks.is_empty() {
            tasks.spawn(1, record());
        }
        tasks.step(world);
    }
    world.result()
}

/// A program that answers each of its writes. They are numbered from 1.
#[derive(Default)]
struct Writes {
    written: Cell<u64>,
    /// The last one whose reply the barrier has taken.
    taken: Cell<u64>,
    durable: Cell<u64>,
    answered: Cell<u64>,
}

struct Volume<'a>(&'a World, &'a Writes);

impl FileSystem for Volume<'_> {
    type Error = ();
    type Reply = u64;

    async fn take_replies(&mut self) -> Vec<u64> {
        pause().await;
        let Writes { written, taken, .. } = self.1;
        (taken.replace(written.get()) + 1..=written.get()).collect()
    }

    async fn sync(&mut self) -> Result<(), ()> {
        let covered = self.1.written.get();
        pause().await;
        if self.0.fails() {
            return Err(());
        }
        self.1.durable.set(covered);
        Ok(())
    }

    fn release(&mut self, write: u64) {
        self.0
            .ensure(write <= self.1.durable.get(), "a reply leaves only when its write is durable");
        self.1.answered.set(self.1.answered.get() + 1);
    }
}

pub(super) fn check_replies(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    let writes = &Writes::default();
    let mut tasks = Tasks::default();
    tasks.spawn(0, async { barrier::serve(&mut Volume(world, writes)).await });
    for step in 0..40 {
        writes.written.set(writes.written.get() + u64::from(step < 30 && world.one_in(2)));
        tasks.step(world);
    }
    let has_failed = tasks.is_empty();
    world.ensure(
        has_failed || writes.answered == writes.written,
        "every reply leaves, unless a sync fails",
    );
    world.result()
}
