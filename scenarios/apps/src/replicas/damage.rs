//! What happens to the files of an open replica, and how it finds out.

use quorate_core::replication::local::Operation;
use quorate_sim::{ensure, require};

use super::Outcome;
use super::program::{LIMIT_MS, ORIGIN};
use super::verdict::Verdict;
use super::world::World;
use crate::node::disk::FileFault;
use crate::node::disk::pages::{PAGES, Pages};
use crate::node::replica::DatabaseCommand;

/// The occasions on which a corrupt page is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    Scrub,
    Backup,
    Peer,
    /// The program starts on the node, or starts again.
    Start,
    /// The page is damaged after the takeover has verified it.
    Attachment,
    /// The program stops.
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Corrupted(Reader),
    Overwritten,
    Deleted,
    StrayWal,
    Log,
    WrittenByHand,
}

pub(super) fn incident(world: &mut World) -> Outcome {
    use Damage::{Corrupted, Deleted, Log, Overwritten, StrayWal, WrittenByHand};
    world.begin();
    let readers = [
        Reader::Scrub,
        Reader::Backup,
        Reader::Peer,
        Reader::Start,
        Reader::Attachment,
        Reader::Stop,
    ];
    let corrupted = Corrupted(world.rng.any(&readers));
    let all = [
        corrupted,
        corrupted,
        corrupted,
        Overwritten,
        Deleted,
        StrayWal,
        Log,
        WrittenByHand,
        WrittenByHand,
    ];
    let damage = world.rng.any(&all);
    let node = if damage == WrittenByHand { world.primary } else { world.any_node() };
    world.tell((damage, node));
    if world.medium.is_large {
        // The verification after the last takeover must not be what finds the damage.
        world.wait_ms(3_000);
    }
    match damage {
        Corrupted(reader) => corrupt(world, node, reader)?,
        Overwritten | Deleted if node != world.primary => {
            overwrite(world, node, damage == Deleted)?;
        }
        StrayWal if node != world.primary => stray_wal(world, node)?,
        Log => damage_log(world, node)?,
        WrittenByHand => write_by_hand(world)?,
        Overwritten | Deleted | StrayWal => return back_up(world, node),
    }
    if world.is_over {
        return Ok(());
    }
    world.recover(node)?;
    world.check_others_quiet(node)
}

/// Waits for a replica that has just been touched to fail within `limit_ms`, and checks its verdict afterwards.
fn await_failure(world: &mut World, node: usize, limit_ms: u64, verdict: Verdict) -> Outcome {
    let has_failed = world.run_until(limit_ms, |it| it.nodes[node].alarms.failed);
    ensure(
        has_failed,
        "a replica notices damage",
        format_args!("{limit_ms} ms"),
        "later or never",
    )?;
    world.connect(node, false);
    let _ = world.stop();
    world.judge(node, verdict)?;
    let is_reported = world.is_disturbed || world.nodes[node].alarms.damaged;
    ensure(is_reported || verdict == Verdict::Intact, "damage is reported", "a report", "none")
}

fn corrupt(world: &mut World, node: usize, reader: Reader) -> Outcome {
    if reader == Reader::Attachment {
        world.stop()?;
        world.token += 1;
        world.primary = node;
        world.perform(node, Operation::Lead(world.token))?;
    }
    // A later commit may rewrite any page but this one.
    world.inject(node, FileFault::Corrupt(PAGES - 1));
    let is_deferred = world.medium.is_large && !world.is_single();
    let was_primary = node == world.primary;
    match reader {
        Reader::Backup | Reader::Peer => {
            let read = world.act(node, |it| {
                if reader == Reader::Peer { it.serve() } else { it.back_up(false) }
            });
            ensure(
                matches!(read, Some(Err(_))),
                "a corrupt page is not copied",
                "an error",
                "pages",
            )?;
        }
        Reader::Start => {
            match was_primary {
                true => world.command(node, DatabaseCommand::ProgramExited),
                false => world.stop()?,
            }
            world.token += u64::from(!was_primary);
            let before = world.registry.clone();
            let started = world.prepare(node);
            let promise = "a program starts with a corrupt page only if its database is large";
            ensure(is_deferred || started.is_err(), promise, "a failure", "a start")?;
            let promise = "a corrupt replica does not take the in-sync set over";
            ensure(is_deferred || world.registry == before, promise, "no write", "one")?;
        }
        Reader::Attachment => {
            let attached = world.perform(node, Operation::Attach(world.token));
            let promise = "a program starts with a corrupt page only if its database is large";
            ensure(is_deferred || attached.is_err(), promise, "a failure", "a start")?;
        }
        Reader::Stop if was_primary => drop(world.stop()),
        Reader::Scrub | Reader::Stop => drop(world.act(node, |it| it.scrub())),
    }
    await_failure(world, node, 4_000, Verdict::Damaged { is_edited: false })
}

fn overwrite(world: &mut World, node: usize, deletes: bool) -> Outcome {
    let foreign = world.foreign();
    let (fault, verdict) = match world.rng.below(2) {
        _ if deletes => (FileFault::Delete, Verdict::Absent),
        0 => (FileFault::Overwrite(foreign), Verdict::Unknown { is_edited: false }),
        _ => (FileFault::Replace(foreign), Verdict::Unknown { is_edited: false }),
    };
    world.inject(node, fault);
    let mut limit_ms = 1_300;
    match world.rng.below(4) {
        0 => {
            // The replica's own write must not hide the other one.
            let row = world.next_row();
            world.submit(world.primary, |ticket| DatabaseCommand::Write { ticket, row });
            limit_ms = LIMIT_MS;
        }
        1 => {
            world.act(node, |it| it.scrub());
            limit_ms = 20;
        }
        2 => {
            world.stop()?;
            if world.nodes[node].alarms.failed {
                // During a slow stop it has found out by itself, and may have been repaired.
                return Ok(());
            }
            let before = world.registry.clone();
            world.token += 1;
            let led = world.perform(node, Operation::Lead(world.token));
            let promise = "a replica whose file was changed does not take over";
            ensure(led.is_err() && world.registry == before, promise, "a failure", "none")?;
        }
        _ => {}
    }
    world.run_until(limit_ms, |it| it.nodes[node].alarms.failed);
    world.command(world.primary, DatabaseCommand::ProgramExited);
    world.perform(world.primary, Operation::Detach)?;
    await_failure(world, node, 0, verdict)
}

fn stray_wal(world: &mut World, node: usize) -> Outcome {
    let row = world.next_row();
    world.on_disk(node, |disk| disk.add_wal(row));
    world.act(node, |it| it.scrub());
    await_failure(world, node, 20, Verdict::Intact)?;
    let has_row = world.database(node).rows().contains(&row);
    let is_reported = world.nodes[node].alarms.damaged;
    ensure(!has_row && is_reported, "a foreign WAL is removed and reported", "that", has_row)
}

/// A scrub finds the log damaged. The replica resumes its history, since its file is intact.
fn damage_log(world: &mut World, node: usize) -> Outcome {
    world.inject(node, FileFault::DamageLog);
    let is_primary = node == world.primary;
    let row = world.next_row();
    let writes_first = world.rng.one_in(2);
    let write = |world: &mut World| {
        world.on_disk(node, |it| it.program_writes(row).then(|| it.sync_file()))
    };
    if is_primary && writes_first {
        write(world);
    }
    world.act(node, |it| it.discard_log());
    let mut verdict = Verdict::Intact;
    if is_primary && !writes_first {
        // The program commits once more, which does not make its file a damaged one.
        write(world);
        verdict = Verdict::Unknown { is_edited: false };
    }
    await_failure(world, node, 20, verdict).or_else(|why| {
        let is_silent = verdict != Verdict::Intact && why.starts_with("damage is reported");
        if is_silent { Ok(()) } else { Err(why) }
    })
}

/// A backup has what was committed before it, even by hand.
fn back_up(world: &mut World, node: usize) -> Outcome {
    let row = world.next_row();
    world.inject(node, FileFault::WriteByHand(row));
    let serves = world.rng.one_in(2);
    let read = world.act(node, |it| if serves { it.serve() } else { it.back_up(false) });
    require("a copy has every commit", &Some(Ok(world.contents(node))), &read)?;
    world.commit()?;
    world.settle()?;
    world.all().try_for_each(|node| world.check_quiet(node))
}

/// `sqlite3` commits on the primary, and then the power may fail.
fn write_by_hand(world: &mut World) -> Outcome {
    let node = world.primary;
    let is_cut_off = world.rng.one_in(2);
    // Opening it again allows another warning.
    world.stop()?;
    world.close(node, false);
    world.recover(node)?;
    world.connect(node, !is_cut_off);
    let is_unsynced =
        |it: &World| it.database(node).file_status().is_some_and(|it| it.unsynced_commits);
    for _ in 0..2 {
        let row = world.next_row();
        world.inject(node, FileFault::WriteByHand(row));
        world.wait_ms(600);
        ensure(
            is_unsynced(world),
            "a commit that bypasses the gate is reported",
            "that",
            "nothing",
        )?;
        if !is_cut_off && world.rng.one_in(2) {
            world.commit()?;
            ensure(
                !is_unsynced(world),
                "the next ordinary commit ends that report",
                "that",
                "not",
            )?;
        }
    }
    require("the operator is warned once", &1, &world.database(node).counters.warnings)?;
    let is_only_copy = is_unsynced(world) && (is_cut_off || world.is_single());
    if !is_cut_off {
        world.settle()?;
    }
    world.check_idle()?;
    world.acknowledged = world.database(node).rows();
    if world.rng.one_in(4) {
        return Ok(());
    }
    world.nodes[node].is_wanted = false;
    world.cut(node);
    if !is_only_copy {
        // Every commit has reached another replica, so any other contents are damage.
        let older = (1..9).fold(Pages::new(ORIGIN), |it, row| it.with_row(row + 1_000));
        world.on_disk(node, |disk| disk.overwrite_and_open(older, false));
        return world.judge(node, Verdict::Damaged { is_edited: false });
    }
    // The node did not live to capture these.
    let replicated = world.acknowledged.clone();
    for _ in 0..2 {
        let row = world.next_row();
        world.on_disk(node, |disk| disk.commit_offline(row));
        world.acknowledged.insert(row);
    }
    let (fault, verdict) = match world.rng.below(4) {
        0 => (FileFault::Corrupt(PAGES - 1), Verdict::Damaged { is_edited: false }),
        1 => (FileFault::Overwrite(Pages::new(ORIGIN)), Verdict::Damaged { is_edited: false }),
        _ => return world.judge(node, Verdict::Intact),
    };
    world.inject(node, fault);
    world.acknowledged = replicated;
    world.is_over = true;
    world.judge(node, verdict).map(|()| world.is_over = true)
}
