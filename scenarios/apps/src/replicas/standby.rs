//! A replica's zone becomes a standby, follows another zone's database, and is promoted again.
//!
//! - The standby begins with every row that its replica has acknowledged, and quarantines them before it
//!   overwrites them, if the other zone may lack them.
//! - It reports a change only if its file is exactly that state, and keeps it across power cuts.
//! - It notices damage, and never releases a damaged file as the zone's database.

use quorate_core::replication::local::{Disk, StandbyFile};
use quorate_sim::{ensure, require};

use super::Outcome;
use super::closed::{Ending, end};
use super::world::World;
use crate::node::disk::pages::{PAGES, Pages};
use crate::node::disk::{FileFault, LAST_PART, Owner, SimulatedDisk};

struct Standby {
    node: usize,
    file: Option<StandbyFile>,
    /// The primary zone's database after each change. The first is never sent.
    states: Vec<Pages>,
    /// The last change that the file is known to have, unless it was damaged since.
    applied: Option<u64>,
    /// The zone's own rows, until they are quarantined or given up.
    own: Option<Pages>,
    /// Whether the primary zone may lack them.
    is_lost: bool,
}

pub(super) fn incident(world: &mut World) -> Outcome {
    world.begin();
    let node = world.any_node();
    let ending = world.rng.any(&[Ending::Stopped, Ending::PowerCut, Ending::PowerCut]);
    if world.nodes.len() == 3 && node != world.primary && world.rng.one_in(2) {
        diverge(world, node)?;
    }
    end(world, node, ending)?;
    let complete = world.contents(world.primary);
    world.all().for_each(|other| world.close(other, true));
    world.on_disk(node, |disk| disk.fill_quarantine());
    let states = vec![world.foreign()];
    let is_lost = !world.rng.one_in(3);
    let own = Some(complete);
    let mut standby = Standby { node, file: None, states, applied: None, own, is_lost };
    let fault = match world.rng.below(8) {
        0 => Some(FileFault::Delete),
        1 => Some(FileFault::Corrupt(0)),
        2 => Some(FileFault::Corrupt(PAGES - 1)),
        _ => None,
    };
    world.tell((node, ending, &fault));
    if let Some(fault) = fault {
        let is_deleted = fault == FileFault::Delete;
        world.inject(node, fault);
        standby.own = None;
        standby.open(world)?;
        let rows = world.database(node).rows();
        ensure(
            !is_deleted || rows.is_empty(),
            "a log is not replayed without its file",
            0,
            rows.len(),
        )?;
    }
    standby.open(world)?;
    if let Some(own) = &standby.own {
        require("a standby begins with every acknowledged row", own, &world.contents(node))?;
    }
    let has_log = world.on_disk(node, |disk| {
        disk.owner = Owner::Replica;
        let has_log = disk.has_log();
        disk.owner = Owner::Standby;
        has_log
    });
    ensure(!has_log, "a standby has no log that could be replayed again", "none", "one")?;
    for _ in 0..2 + world.rng.below(10) {
        match world.rng.below(6) {
            0 => standby.damage(world)?,
            1 => standby.restart(world)?,
            _ => standby.follow(world)?,
        }
    }
    standby.release(world)
}

/// Leaves a replica with another's state in its log, which its file may still lack.
fn diverge(world: &mut World, node: usize) -> Outcome {
    world.close(node, false);
    world.work(3)?;
    world.stop()?;
    let primary = world.primary;
    world.close(primary, false);
    world.recover(primary)
}

impl Standby {
    /// Runs a step that may be disturbed. Returns `None` if it was, and the standby is closed.
    fn attempt<T>(
        &mut self,
        world: &mut World,
        step: impl FnOnce(&mut Option<StandbyFile>, &mut SimulatedDisk) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        world.is_disturbed = false;
        world.disturb(self.node, 8);
        let result = world.act(self.node, |it| {
            it.files_mut().owner = Owner::Standby;
            step(&mut self.file, it.files_mut())
        });
        world.calm();
        match result {
            Some(Ok(value)) => return Ok(Some(value)),
            Some(Err(why)) => drop(world.expect(Err(why))?),
            None => {}
        }
        self.close(world);
        Ok(None)
    }

    fn close(&mut self, world: &mut World) {
        self.file = None;
        world.on_disk(self.node, Disk::release);
    }

    /// Opens the standby if it is closed, and checks what it reports.
    fn open(&mut self, world: &mut World) -> Outcome {
        while self.file.is_none() {
            self.file = self.attempt(world, |_, disk| StandbyFile::open(disk))?;
        }
        let changes = self.file.as_ref().and_then(StandbyFile::changes);
        let promise = "a standby keeps what it has applied";
        ensure(
            changes >= self.applied,
            promise,
            format_args!("{:?}", self.applied),
            format_args!("{changes:?}"),
        )?;
        let disk = world.database(self.node).files();
        ensure(disk.is_standby(), "a standby is marked as one", "a mark", "none")?;
        let Some(changes) = changes else { return Ok(()) };
        self.applied = Some(changes);
        let promise = "a standby has the state that it reports";
        require(promise, &self.states.get(changes as usize), &disk.contents().as_ref())
    }

    fn restart(&mut self, world: &mut World) -> Outcome {
        self.file = None;
        world.cut(self.node);
        self.open(world)
    }

    fn follow(&mut self, world: &mut World) -> Outcome {
        let mut next = self.states.last().cloned().unwrap_or_default();
        for _ in 0..=world.rng.below(3) {
            next = next.with_row(world.next_row());
        }
        self.states.push(next.clone());
        let txid = self.states.len() as u64 - 1;
        let is_lost = self.is_lost;
        let abandons = world.rng.one_in(5);
        let reads_pages = world.rng.one_in(2);
        let is_replica = self.file.as_ref().is_some_and(|it| it.changes().is_some());
        world.tell(("follow", is_lost, abandons));
        let quarantined = self.attempt(world, |file, disk| {
            let file = file.as_mut().ok_or("the standby is open")?;
            file.inspect(disk, reads_pages)?;
            let to = disk.fetch_from(&next, txid);
            if abandons { Ok(None) } else { file.apply(disk, to, is_lost) }
        })?;
        let disk = world.database(self.node).files();
        if let Some(quarantined) = quarantined.filter(|_| !abandons) {
            self.applied = Some(txid);
            let is_needless = quarantined.is_some() && (is_replica || !is_lost);
            ensure(!is_needless, "only the zone's own rows are quarantined", "none", "a file")?;
            let is_tidy = disk.fetched() == Ok(None) && (quarantined.is_none() || disk.is_pruned());
            ensure(is_tidy, "a standby removes the files that it no longer needs", "that", "not")?;
        }
        if let Some(own) = self.own.take_if(|own| disk.contents().as_ref() != Some(own)) {
            let is_kept = disk.quarantined().any(|it| *it == own);
            let promise = "rows that the primary zone may lack are quarantined";
            ensure(is_kept || !is_lost, promise, format_args!("{own:?}"), "no such file")?;
        }
        self.open(world)
    }

    /// Damages the file, and returns whether its metadata shows that.
    fn spoil(&mut self, world: &mut World) -> bool {
        let fault = match world.rng.below(4) {
            0 => FileFault::Delete,
            1 => FileFault::Overwrite(world.foreign()),
            _ => FileFault::Corrupt(1 + world.rng.below(PAGES as u64 - 1) as usize),
        };
        world.tell(&fault);
        let is_visible = !matches!(fault, FileFault::Corrupt(_));
        world.inject(self.node, fault);
        self.applied = None;
        is_visible
    }

    fn damage(&mut self, world: &mut World) -> Outcome {
        if self.applied.is_none() {
            return Ok(());
        }
        let is_visible = self.spoil(world);
        let mut file = self.file.take().ok_or("the standby is open")?;
        let way = world.rng.below(3);
        let last = self.states.last().cloned().unwrap_or_default();
        let found = world.on_disk(self.node, |disk| match way {
            0 if is_visible => {
                let to = disk.fetch_from(&last, 0);
                let applied = file.apply(disk, to, false).map(drop);
                disk.remove_fetched(to.checksum).and(applied)
            }
            1 if !is_visible => {
                file.scrub(disk, LAST_PART).map_or_else(|_| file.inspect(disk, false), |_| Ok(()))
            }
            _ => file.inspect(disk, !is_visible),
        });
        ensure(found.is_err(), "a standby notices damage", "an error", "none")?;
        self.close(world);
        self.open(world)
    }

    fn release(&mut self, world: &mut World) -> Outcome {
        let node = self.node;
        let expected = world.contents(node);
        let is_replica = self.applied.is_some();
        let is_spoiled = is_replica && world.rng.one_in(3);
        if is_spoiled {
            world.inject(node, FileFault::Corrupt(PAGES - 1));
        }
        if world.rng.one_in(2) {
            self.close(world);
        }
        world.tell(("release", is_spoiled));
        while self.attempt(world, |file, disk| StandbyFile::release(file.take(), disk))?.is_none() {
        }
        let disk = world.database(node).files();
        ensure(!disk.is_standby(), "a released file is no standby", "no mark", "one")?;
        let found = world.contents(node);
        if is_spoiled {
            ensure(
                !found.is_corrupt(),
                "a damaged standby is not released",
                "no file",
                "that one",
            )?;
        } else if is_replica || self.own.is_some() {
            require("a released file has all that the standby had", &expected, &found)?;
        }
        // Releasing it again changes nothing, and the file is not locked.
        world.on_disk(node, |disk| StandbyFile::release(None, disk))?;
        let is_free = world.on_disk(node, |disk| disk.take().is_ok());
        let is_same = world.contents(node) == found;
        ensure(
            is_same && (is_free || found.is_corrupt()),
            "a released file can be opened",
            "that",
            "not",
        )
    }
}
