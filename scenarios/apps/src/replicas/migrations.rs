//! An operator restores and migrates a stopped application's database, with and without `app migrate`, while
//! scrubs seal it. Then it may be damaged.

use quorate_core::replication::InSync;
use quorate_core::replication::local::{self, AtRest, Disk, Unfit};
use quorate_sim::{ensure, require};

use super::Outcome;
use super::closed::{Ending, end};
use super::verdict::Verdict;
use super::world::{World, id};
use crate::node::disk::FileFault;
use crate::node::disk::pages::{PAGES, Pages};

/// What vouches for the file's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    Log,
    Seal,
    /// It was changed by hand, and no scrub has read it since.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    ByHand,
    Scrub,
    Migration,
    FailedMigration,
}

/// The database of the stopped application, as its operator knows it.
struct Stopped {
    node: usize,
    contents: Pages,
    proof: Proof,
    is_restored: bool,
}

pub(super) fn incident(world: &mut World) -> Outcome {
    world.begin();
    let node = world.any_node();
    end(world, node, Ending::Stopped)?;
    let old = world.contents(node);
    world.on_disk(node, |disk| disk.fill_quarantine());
    let mut stopped =
        Stopped { node, contents: old.clone(), proof: Proof::Log, is_restored: false };
    if world.rng.one_in(3) {
        stopped.install(world)?;
    }
    let mut last = Step::Migration;
    for _ in 0..world.rng.below(5) {
        let mut step = world.rng.any(&[Step::ByHand, Step::Migration, Step::FailedMigration]);
        if stopped.proof == Proof::Nothing && !world.rng.one_in(3) {
            step = Step::Scrub;
        } else if last == Step::Scrub && world.rng.one_in(2) {
            step = Step::FailedMigration;
        }
        last = step;
        world.tell(step);
        stopped.take(world, step)?;
        stopped.check(world)?;
    }
    let verdict = stopped.finish(world)?;
    let is_kept = verdict == stopped.verdict();
    if is_kept {
        world.acknowledged = stopped.contents.rows();
    }
    world.judge(node, verdict)?;
    if !is_kept && stopped.is_restored || world.is_over {
        world.is_over = true;
        return Ok(());
    }
    if verdict == Verdict::Refused {
        world.discard_file(node);
    } else if is_kept {
        world.check_quiet(node)?;
    }
    if world.is_over {
        return Ok(());
    }
    world.recover(node)?;
    if stopped.is_restored {
        let others = world.all().filter(|other| *other != node);
        others.into_iter().try_for_each(|other| world.check_quarantined(other, &old))?;
    }
    world.check_others_quiet(node)
}

impl Stopped {
    /// Restores another database, and makes the node the only member of the in-sync set.
    fn install(&mut self, world: &mut World) -> Outcome {
        world.tell("install");
        let node = self.node;
        let old = self.contents.clone();
        if world.rng.one_in(3) {
            // The restore is the operator's choice between this file and the other replicas.
            world.inject(node, FileFault::Overwrite(old.with_row(u32::MAX - 1)));
            world.judge(node, Verdict::Unknown { is_edited: true })?;
            world.close(node, true);
            world.begin();
            world.is_over = false;
        }
        let new = world.foreign();
        world.token += 1;
        let token = world.token;
        let location = world.rng.any(&["a", "d"]);
        world.configure(node, |it| it.location = Some(location));
        world.disturb(node, 5);
        while world.act(node, |it| local::install(it.files_mut(), &new, token)) != Some(Ok(())) {
            world.calm();
        }
        world.calm();
        world.register(InSync { token, primary: id(node), members: [id(node)].into() });
        let database = world.database(node);
        let is_kept = database.quarantined_rows().any(|rows| old.rows().is_subset(&rows));
        ensure(is_kept, "a restore quarantines the old database", "that", "no such file")?;
        let disk = database.files();
        let promise = "a restore leaves the program's user a file, and few quarantined ones";
        ensure(!disk.details.has_wrong_owner && disk.is_pruned(), promise, "that", "otherwise")?;
        *self = Stopped { node, contents: new, proof: Proof::Seal, is_restored: true };
        self.check(world)
    }

    fn take(&mut self, world: &mut World, step: Step) -> Outcome {
        let row = world.next_row();
        let before = self.contents.clone();
        let node = self.node;
        if step == Step::Scrub {
            return self.scrub(world);
        }
        if step == Step::ByHand {
            world.on_disk(node, |disk| disk.commit_offline(row));
            self.contents = before.with_row(row);
            self.proof = Proof::Nothing;
            return Ok(());
        }
        let begun = world.on_disk(node, local::begin_migration)?;
        let refusal = (self.proof == Proof::Nothing).then_some(&Unfit::Edited);
        require("a file is migrated if it can be verified", &refusal, &begun.as_ref().err())?;
        let Ok(migration) = begun else { return Ok(()) };
        world.on_disk(node, |disk| disk.commit_offline(row));
        if step == Step::FailedMigration {
            world.on_disk(node, |disk| disk.copy_ownership(&before))?;
            world.on_disk(node, |disk| local::undo_migration(disk, migration, &before))?;
            let is_pruned = world.database(node).files().is_pruned();
            return ensure(is_pruned, "few quarantined files are retained", "four", "more");
        }
        self.contents = before.with_row(row);
        // A command may also write a new file, and rename it.
        if world.rng.one_in(2) {
            world.inject(node, FileFault::Replace(self.contents.clone()));
        }
        self.proof = Proof::Seal;
        world.on_disk(node, |disk| local::finish_migration(disk, migration))
    }

    fn scrub(&mut self, world: &mut World) -> Outcome {
        let AtRest::Migrated(file) = local::at_rest(world.database(self.node).files())? else {
            return Ok(());
        };
        let checksum = self.contents.checksum();
        if world.rng.one_in(3) {
            // The file changes while it is read, so the checksum is outdated.
            self.take(world, Step::ByHand)?;
        } else {
            self.proof = Proof::Seal;
        }
        world.on_disk(self.node, |disk| local::seal_migration(disk, file, checksum))
    }

    /// Checks the file, and what a scrub compares it with.
    fn check(&self, world: &World) -> Outcome {
        require(
            "a file has the successful migrations",
            &self.contents,
            &world.contents(self.node),
        )?;
        let disk = world.database(self.node).files();
        let checksum = self.contents.checksum();
        let found = local::at_rest(disk)?;
        let is_right = match (self.proof, found) {
            (Proof::Log, AtRest::Unchanged(expected)) => expected == checksum,
            (Proof::Seal, AtRest::Sealed(seal)) => {
                seal.checksum == checksum && seal.is_migration != self.is_restored
            }
            (Proof::Nothing, AtRest::Migrated(file)) => Ok(file) == disk.fingerprint(),
            _ => false,
        };
        let promise = "a scrub knows the checksum of every file that was not changed by hand";
        ensure(is_right, promise, format_args!("{:?}", self.proof), format_args!("{found:?}"))?;
        let promise = "a sealed file counts as edited, and an unchanged one does not";
        let is_edited = local::is_edited(disk);
        let is_right = self.proof == Proof::Nothing || is_edited == (self.proof == Proof::Seal);
        ensure(is_right, promise, !is_edited, is_edited)
    }

    /// Returns the verdict on the file as the operator has left it.
    fn verdict(&self) -> Verdict {
        match self.proof {
            _ if self.is_restored => Verdict::Unknown { is_edited: false },
            Proof::Log => Verdict::Intact,
            Proof::Seal | Proof::Nothing => Verdict::Migrated,
        }
    }

    /// Possibly ends with a mishap, and returns the verdict.
    fn finish(&self, world: &mut World) -> Outcome<Verdict> {
        let node = self.node;
        let row = world.next_row();
        let mishap =
            world.rng.any(&["none", "none", "none", "damage", "deletion", "copy", "crash"]);
        world.tell(mishap);
        Ok(match (mishap, self.proof) {
            ("damage", Proof::Seal) => {
                world.inject(node, FileFault::Corrupt(PAGES - 1));
                Verdict::Refused
            }
            (_, _) if self.is_restored => self.verdict(),
            ("damage", proof) if !world.medium.has_bad_sectors => {
                world.inject(node, FileFault::Corrupt(PAGES - 1));
                Verdict::Damaged { is_edited: proof == Proof::Nothing }
            }
            ("deletion", _) => {
                world.inject(node, FileFault::Delete);
                Verdict::Absent
            }
            ("copy", _) => {
                let foreign = world.foreign();
                world.inject(node, FileFault::Replace(foreign));
                Verdict::Unknown { is_edited: true }
            }
            ("crash", Proof::Log) => {
                world.on_disk(node, local::begin_migration)?.map_err(|unfit| unfit.to_string())?;
                if world.rng.one_in(3) {
                    return Ok(Verdict::Intact);
                }
                world.on_disk(node, |disk| disk.commit_offline(row));
                Verdict::Unknown { is_edited: true }
            }
            _ => self.verdict(),
        })
    }
}
