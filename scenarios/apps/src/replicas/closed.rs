//! What happens to the files of a replica after its application was stopped, its node was shut down, or
//! its power was cut.

use quorate_core::replication::local::{self, AtRest, Unfit};
use quorate_sim::{ensure, require};

use super::Outcome;
use super::program::{LIMIT_MS, ORIGIN};
use super::verdict::Verdict;
use super::world::World;
use crate::node::disk::FileFault;
use crate::node::disk::pages::{PAGES, Pages};
use crate::node::replica::DatabaseCommand;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Stopped,
    Shutdown,
    PowerCut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tampering {
    Nothing,
    /// The file is moved to another disk, or to another path.
    Moved,
    /// Another process has the file open for a while.
    Locked,
    /// The program outlives its node, and commits.
    Survived,
    Deleted,
    Corrupted,
    Emptied,
    /// `cp` or `mv` puts another database there.
    Replaced,
    /// After such a `cp`, SQLite opens the file.
    Disguised,
    /// The file lacks its last commit.
    Undone,
    /// The definition has a new path, where there is an older file.
    OtherPath,
    StrayWal,
    Migrated,
    LogDamaged,
    LogReverted,
    RecordDamaged,
    /// The node starts from a disk image.
    Image,
    Wiped,
}

const TAMPERINGS: [Tampering; 18] = [
    Tampering::Nothing,
    Tampering::Moved,
    Tampering::Locked,
    Tampering::Survived,
    Tampering::Deleted,
    Tampering::Corrupted,
    Tampering::Emptied,
    Tampering::Replaced,
    Tampering::Disguised,
    Tampering::Undone,
    Tampering::OtherPath,
    Tampering::StrayWal,
    Tampering::Migrated,
    Tampering::LogDamaged,
    Tampering::LogReverted,
    Tampering::RecordDamaged,
    Tampering::Image,
    Tampering::Wiped,
];

/// The replica that is tampered with.
#[derive(Clone, Copy, Debug)]
struct Victim {
    node: usize,
    ending: Ending,
    was_primary: bool,
}

/// Closes a replica in one of three ways. No later commit is acknowledged.
pub(super) fn end(world: &mut World, node: usize, ending: Ending) -> Outcome {
    world.work(4)?;
    world.await_members();
    world.nodes[node].is_wanted = false;
    if ending == Ending::PowerCut {
        world.cut(node);
        return if node == world.primary { Ok(()) } else { world.stop() };
    }
    // Closing a replica also takes its file back.
    match world.rng.one_in(2) {
        true => world.stop()?,
        false => world.command(world.primary, DatabaseCommand::ProgramExited),
    }
    for other in world.all().filter(|it| *it == node || ending == Ending::Stopped) {
        world.close(other, ending == Ending::Stopped);
    }
    world.check_complete("a closed file has every acknowledged row", &world.contents(node))
}

pub(super) fn incident(world: &mut World) -> Outcome {
    world.begin();
    let node = world.any_node();
    if node == world.primary && world.rng.one_in(3) {
        // A former primary must not count as the last writer.
        world.recover(node + 1)?;
        world.begin();
    }
    let ending = world.rng.any(&[Ending::Stopped, Ending::Shutdown, Ending::PowerCut]);
    let victim = Victim { node, ending, was_primary: node == world.primary };
    let tampering = world.rng.any(&TAMPERINGS);
    world.tell((victim, tampering));
    end(world, node, ending)?;
    let token = world.token;
    let before = world.contents(node);
    let (tampering, verdict) = match tamper(world, victim, tampering)? {
        Some(verdict) => (tampering, verdict),
        None => (Tampering::Nothing, Verdict::Intact),
    };
    let after = world.contents(node);
    let has_wal = world.database(node).files().has_wal();
    check_scrub(world, victim, tampering, &before)?;
    if tampering == Tampering::Image && verdict == Verdict::Intact {
        // The image counts as outdated once the replica has begun to open it.
        world.judge_undisturbed(node, verdict)?;
    } else {
        world.judge(node, verdict)?;
    }
    check_alarms(world, node, tampering, verdict, token)?;
    if tampering == Tampering::Nothing && ending != Ending::PowerCut && !world.is_disturbed {
        let has_sentinel = world.database(node).files().has_sentinel();
        ensure(!has_sentinel, "an open replica has no sentinel", "none", "one")?;
    }
    if has_wal && tampering == Tampering::Corrupted && verdict != Verdict::IntactOrLost {
        let has_last =
            before.rows().last().is_some_and(|row| world.database(node).rows().contains(row));
        let promise = "a WAL is applied to a doubtful file only if there is no other replica";
        require(promise, &world.is_single(), &has_last)?;
    }
    if tampering == Tampering::Deleted && world.is_complete(&before) && world.rng.one_in(2) {
        world.is_over = false;
        if world.is_single() {
            // The takeover that it was asked for has begun a new history.
            world.txid = 0;
        }
        world.inject(node, FileFault::Replace(before));
        world.disturb(node, 8);
        let is_back =
            |it: &World| it.is_at_rest(node) && it.nodes[node].report.is_some_and(|it| !it.lost);
        world.run_until(LIMIT_MS, is_back);
        world.calm();
        world.check_verdict(node, Verdict::Intact)?;
    }
    if world.is_over {
        return Ok(());
    }
    world.recover(node)?;
    if matches!(tampering, Tampering::Migrated | Tampering::Replaced) && !world.is_single() {
        let is_unique = !after.rows().is_subset(&world.acknowledged);
        if is_unique && ending != Ending::PowerCut && !after.is_corrupt() {
            world.check_quarantined(node, &after)?;
        }
    }
    world.check_others_quiet(node)
}

fn check_alarms(
    world: &World,
    node: usize,
    tampering: Tampering,
    verdict: Verdict,
    token: u64,
) -> Outcome {
    use Tampering::{Image, Locked, LogDamaged, LogReverted, StrayWal, Survived, Wiped};
    let alarms = world.nodes[node].alarms;
    let is_intact = matches!(verdict, Verdict::Intact | Verdict::Migrated);
    if is_intact && !matches!(tampering, Locked | Survived | StrayWal) {
        world.check_quiet(node)?;
    } else if !world.is_disturbed && verdict != Verdict::IntactOrLost {
        // A wiped node cannot be told from a new one.
        let is_damaged = !matches!(tampering, Locked | Survived | Wiped);
        require("damage is reported, and nothing else", &is_damaged, &alarms.damaged)?;
    }
    let promised = world.database(node).machine().map_or(0, |it| it.replication().promised());
    let is_forgotten = matches!(tampering, LogDamaged | LogReverted | Image | Wiped);
    let promise = "a lost replica keeps rejecting old tokens";
    ensure(is_forgotten || promised >= token, promise, token, promised)
}

/// Checks what a scrub and `app migrate` make of the closed file.
fn check_scrub(world: &mut World, victim: Victim, tampering: Tampering, before: &Pages) -> Outcome {
    use Tampering::{Corrupted, Deleted, Emptied, Moved, Nothing, Replaced, Undone};
    let is_unedited =
        matches!(tampering, Corrupted | Deleted | Emptied | Moved | Nothing | Replaced | Undone);
    if !is_unedited {
        return Ok(());
    }
    let expected = match victim.ending {
        Ending::PowerCut => AtRest::Unknown,
        Ending::Stopped | Ending::Shutdown => AtRest::Unchanged(before.checksum()),
    };
    let found = local::at_rest(world.database(victim.node).files())?;
    require("a scrub verifies a closed file that SQLite has not written to", &expected, &found)?;
    let expected = match victim.ending {
        Ending::Stopped if matches!(tampering, Nothing | Moved) => return Ok(()),
        Ending::Stopped => Unfit::Damaged,
        Ending::Shutdown | Ending::PowerCut => Unfit::NotClosed,
    };
    let begun = world.on_disk(victim.node, local::begin_migration)?;
    require("only a stopped application's intact file is migrated", &Some(expected), &begun.err())
}

/// Changes the files, and returns what the replica must make of them. Returns `None` if the change does not
/// apply to this replica.
fn tamper(world: &mut World, victim: Victim, tampering: Tampering) -> Outcome<Option<Verdict>> {
    let Victim { node, ending, was_primary } = victim;
    let is_closed = ending != Ending::PowerCut;
    let unknown = Verdict::Unknown { is_edited: false };
    let (fault, verdict) = match tampering {
        Tampering::Moved => {
            let location = world.rng.any(&["a", "b"]);
            world.configure(node, |it| it.location = Some(location));
            (FileFault::Replace(world.contents(node)), Verdict::Intact)
        }
        Tampering::Locked => return hold(world, victim, 0).map(Some),
        Tampering::Survived if was_primary && !is_closed => {
            return hold(world, victim, 3).map(Some);
        }
        Tampering::Deleted => (FileFault::Delete, Verdict::Absent),
        Tampering::Corrupted => {
            let page = world.rng.below(PAGES as u64) as usize;
            let damaged = Verdict::Damaged { is_edited: false };
            // The log or the WAL may have a later version of the page.
            match page {
                _ if !is_closed && page != PAGES - 1 => {
                    (FileFault::Corrupt(page), Verdict::IntactOrLost)
                }
                _ => (FileFault::Corrupt(page), damaged),
            }
        }
        Tampering::Emptied if is_closed || was_primary => {
            (FileFault::Overwrite(Pages::default()), Verdict::Absent)
        }
        Tampering::Undone if !is_closed => (FileFault::UndoCommit, Verdict::IntactOrLost),
        Tampering::Replaced | Tampering::Disguised | Tampering::Undone | Tampering::OtherPath => {
            return Ok(replace(world, victim, tampering));
        }
        Tampering::StrayWal if is_closed || !was_primary => {
            let row = world.next_row();
            world.on_disk(node, |disk| disk.add_wal(row));
            return Ok(Some(Verdict::Intact));
        }
        Tampering::Migrated if is_closed => {
            let row = world.next_row();
            let is_current = ending == Ending::Stopped || was_primary;
            world.acknowledged.extend(is_current.then_some(row));
            (FileFault::Migrate(row), if is_current { Verdict::Migrated } else { unknown })
        }
        Tampering::LogDamaged => (FileFault::DamageLog, unknown),
        Tampering::LogReverted if !world.is_single() => {
            (FileFault::RevertLog, Verdict::IntactOrLost)
        }
        Tampering::RecordDamaged => (FileFault::DamageState(world.rng.below(2) as usize), unknown),
        Tampering::Image if is_closed || !world.is_single() => {
            let set = world.registry.in_sync.clone().ok_or("there is an in-sync set")?;
            // The image is that of the last clean close, if there was one.
            let is_final = ending == Ending::Stopped || is_closed && was_primary;
            world.inject(node, FileFault::RevertDirectory(set));
            let is_edited = local::is_edited(world.database(node).files());
            let verdict = if is_final { Verdict::Intact } else { Verdict::Unknown { is_edited } };
            if !world.contents(node).rows().is_empty() {
                return Ok(Some(verdict));
            }
            (FileFault::Delete, Verdict::Absent)
        }
        Tampering::Wiped => {
            let contents = world.contents(node);
            world.inject(node, FileFault::Wipe);
            (FileFault::Replace(contents), unknown)
        }
        _ => return Ok(None),
    };
    world.inject(node, fault);
    Ok(Some(verdict))
}

/// Puts a database that lacks acknowledged rows at the path.
fn replace(world: &mut World, victim: Victim, tampering: Tampering) -> Option<Verdict> {
    let Victim { node, ending, was_primary } = victim;
    let is_edited = ending == Ending::Stopped;
    let older = (1..world.acknowledged.len() as u32)
        .fold(Pages::new(ORIGIN), |it, row| it.with_row(row + 1_000));
    let mut keeps_inode = true;
    match tampering {
        Tampering::Undone => world.inject(node, FileFault::UndoCommit),
        Tampering::Disguised => {
            // Each leaves one trace: an earlier time, an earlier schema, or a fraction of the size.
            let (pages, is_backdated) = match world.rng.below(3) {
                0 => (older, true),
                1 => (world.foreign(), false),
                _ => (Pages::new(ORIGIN + 1), false),
            };
            world.on_disk(node, |disk| disk.overwrite_and_open(pages, is_backdated));
        }
        Tampering::OtherPath if !was_primary => return None,
        Tampering::OtherPath => {
            let is_new = world.rng.one_in(3);
            world.configure(node, |it| {
                it.location = Some(if it.location == Some("c") { "a" } else { "c" });
                it.is_new_application = is_new;
            });
            world.inject(node, FileFault::Replace(older));
            return Some(if is_new {
                Verdict::Unknown { is_edited }
            } else {
                Verdict::Damaged { is_edited }
            });
        }
        _ => {
            keeps_inode = world.rng.one_in(2);
            let fault = if keeps_inode { FileFault::Overwrite } else { FileFault::Replace };
            world.inject(node, fault(older));
            if !world.is_single() && world.rng.one_in(3) {
                // No operator has to decide about a corrupt file.
                world.inject(node, FileFault::Corrupt(PAGES - 1));
                return Some(Verdict::Damaged { is_edited: false });
            }
        }
    }
    // The operator decides about a stopped application's file. Any other change to the program's file is damage.
    let is_damaged = keeps_inode && !is_edited;
    Some(if is_damaged { Verdict::Damaged { is_edited } } else { Verdict::Unknown { is_edited } })
}

/// Lets a process hold the file and commit this many rows, while the replica tries to open and the application
/// is stopped.
fn hold(world: &mut World, victim: Victim, rows: u32) -> Outcome<Verdict> {
    let node = victim.node;
    let is_the_programs = victim.was_primary && victim.ending == Ending::PowerCut;
    world.on_disk(node, |disk| disk.lock());
    for _ in 0..rows {
        let row = world.next_row();
        world.on_disk(node, |disk| disk.program_writes(row).then(|| disk.sync_file()));
        world.acknowledged.insert(row);
    }
    world.open(node);
    let has_failed = world.run_until(LIMIT_MS, |it| it.nodes[node].alarms.failed);
    ensure(has_failed, "a replica does not open a file that is in use", "a failure", "none")?;
    // A program's own file would count as edited even without further commits.
    world.close(node, rows > 0 || !is_the_programs);
    world.on_disk(node, |disk| disk.program_exits());
    let promise = "a file counts as edited if its program has outlived the application";
    require(promise, &(rows > 0), &local::is_edited(world.database(node).files()))?;
    Ok(if rows > 0 { Verdict::Migrated } else { Verdict::Intact })
}
