//! A backup copies databases from replicas that refuse, fail in the middle, end early or are corrupt.
//!
//! - Each part has exactly the bytes of one replica's copy of its database.
//! - A complete backup has an intact part for each database that has ever been used.
//! - A database that a replica delivers is in the backup.

use std::cell::RefCell;

use bytes::Bytes;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::backup::parts::{
    Export, Message, Offer, PartWriter, Receiver, Source,
};
use quorate_sim::Rng;
use serde_json::json;

use super::world::{World, node, parse};
use crate::fuzz::Mark;

const DATABASES: [&str; 3] = ["first", "second", "third"];

/// A copy that a replica has taken. No two have the same bytes.
struct Original {
    database: usize,
    bytes: Bytes,
    is_corrupt: bool,
}

struct Replicas<'a> {
    world: &'a World,
    database: usize,
    /// A node that never fails.
    reliable: Option<NodeId>,
    originals: &'a RefCell<Vec<Original>>,
    messages: &'a RefCell<Vec<Message<usize>>>,
}

impl Export for Replicas<'_> {
    type Error = &'static str;
    type Contents = usize;
    type Baseline = ();
    /// The unread bytes, and whether reading them can fail.
    type Transfer = (Bytes, bool);

    async fn open(&self, node: NodeId) -> Result<(Offer<usize, ()>, (Bytes, bool)), &'static str> {
        let Replicas { world, database, .. } = *self;
        let can_fail = self.reliable != Some(node);
        if can_fail && world.one_in(2) {
            return Err("it has no open replica");
        }
        let mut originals = self.originals.borrow_mut();
        let number = originals.len() as u8;
        let bytes: Bytes = (0..=world.below(4) as u8).flat_map(|page| [number, page]).collect();
        let is_corrupt = world.one_in(10);
        originals.push(Original { database, bytes: bytes.clone(), is_corrupt });
        let corruption = is_corrupt.then(|| "a page is never used".to_owned());
        let offer =
            Offer { bytes: bytes.len() as u64, contents: database, corruption, baseline: None };
        Ok((offer, (bytes, can_fail)))
    }

    async fn read(
        &self,
        (unread, can_fail): &mut (Bytes, bool),
        _: u64,
    ) -> Result<Option<Bytes>, &'static str> {
        if *can_fail && self.world.one_in(3) {
            return if self.world.one_in(2) { Ok(None) } else { Err("the connection was reset") };
        }
        Ok((!unread.is_empty()).then(|| unread.split_to(1 + self.world.below(unread.len()))))
    }

    async fn send(&self, message: Message<usize>) -> Result<(), &'static str> {
        self.messages.borrow_mut().push(message);
        Ok(())
    }

    async fn sleep(&self, ms: u64) {
        self.world.advance(ms);
    }
}

#[derive(Default)]
struct Backup {
    current: Vec<u8>,
    /// Each part's database and bytes.
    parts: Vec<(usize, Vec<u8>)>,
}

impl PartWriter for Backup {
    type Error = String;
    type Contents = usize;

    async fn write(&mut self, piece: &[u8]) -> Result<(), String> {
        self.current.extend(piece);
        Ok(())
    }

    async fn discard_part(&mut self) -> Result<(), String> {
        self.current.clear();
        Ok(())
    }

    async fn finish_part(&mut self, database: usize) -> Result<(), String> {
        self.parts.push((database, std::mem::take(&mut self.current)));
        Ok(())
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let app: &Name = &parse(json!("shop"));
    let originals = &RefCell::default();
    let messages = &RefCell::default();
    let has_run = DATABASES.map(|_| !world.one_in(5));
    let reliable = DATABASES.map(|_| world.one_in(2).then(|| node(world.below(3))));
    for (database, name) in DATABASES.into_iter().enumerate() {
        let source = Source {
            app,
            name: &parse(json!(name)),
            nodes: (0..3).map(node).collect(),
            has_primary: world.one_in(2),
            has_run: has_run[database],
        };
        let reliable = reliable[database];
        let replicas = Replicas { world, database, reliable, originals, messages };
        world.run(source.copy_or_report(&replicas))?;
    }
    let mut backup = Backup::default();
    let mut receiver = Receiver::default();
    for message in messages.take() {
        world.run(receiver.receive(&mut backup, message))?;
    }
    let is_complete = world.run(receiver.end_export(&mut backup, None))?.is_empty();
    mark(if is_complete { "complete" } else { "incomplete" });
    let originals = originals.take();
    for (database, bytes) in &backup.parts {
        let original = originals.iter().find(|it| it.database == *database && it.bytes == *bytes);
        world.ensure(original.is_some(), "a part has exactly one replica's bytes");
        let is_corrupt = original.is_some_and(|it| it.is_corrupt);
        world.ensure(!is_complete || !is_corrupt, "a complete backup has no corrupt database");
    }
    for database in 0..DATABASES.len() {
        let parts = backup.parts.iter().filter(|(of, _)| *of == database).count();
        world.ensure(parts <= 1, "a backup has each database at most once");
        world.ensure(
            parts > 0 || !is_complete || !has_run[database],
            "a complete backup has every database that has been used",
        );
        world.ensure(
            parts > 0 || reliable[database].is_none(),
            "a backup has each database that a replica delivers",
        );
    }
    world.result()
}
