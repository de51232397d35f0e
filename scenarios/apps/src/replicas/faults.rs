//! Ordinary operations, which power cuts and I/O errors interrupt. No file is damaged, so no replica may
//! be declared lost.

use quorate_core::replication::local::{Disk, Operation, ReportFlags};
use quorate_sim::{ensure, require};

use super::program::{LIMIT_MS, ORIGIN};
use super::world::World;
use super::{OperationResult, Outcome};
use crate::node::disk::FileFault;
use crate::node::disk::pages::Pages;
use crate::node::replica::DatabaseCommand;

/// Opens replicas without files, and starts the program where its database appears.
pub(super) fn first_start(world: &mut World) -> Outcome {
    let first = world.any_node();
    let other = world.any_node();
    let stale = (other != first && world.rng.one_in(3)).then(|| world.foreign());
    for node in world.all() {
        world.open(node);
    }
    world.run_until(LIMIT_MS, |it| it.all().all(|node| it.is_at_rest(node)));
    let it = &world.nodes[first];
    let absent = ReportFlags { absent: true, ..ReportFlags::default() };
    require("a replica reports that it has no file", &Some(absent), &it.report)?;
    let status = it.status.as_ref().map(|it| (it.exists, it.may_lead, it.has_in_sync_set));
    require("no program starts without a database", &Some((false, false, Some(false))), &status)?;
    let disk = it.database.files();
    let promise = "directories are created only inside the data directory";
    require(promise, &!disk.setting.is_outside, &disk.details.has_made_directories)?;

    world.inject(first, FileFault::Replace(Pages::new(ORIGIN)));
    if let Some(stale) = &stale {
        world.on_disk(other, |disk| disk.fill_quarantine());
        world.inject(other, FileFault::Replace(stale.clone()));
    }
    let exists = |it: &World| it.nodes[first].status.as_ref().is_some_and(|it| it.exists);
    ensure(world.run_until(1_500, exists), "a new file is noticed in a second", "that", "later")?;
    if world.rng.one_in(2) {
        world.disturb(other, 24);
    }
    let worked = world.start(first)?.and_then(|()| world.work(3));
    world.expect(worked)?;
    if world.is_disturbed {
        world.recover(first)?;
    }
    // The first rows are on a page that no later commit rewrites.
    while world.acknowledged.len() < 6 {
        world.commit()?;
    }
    world.settle()?;
    let promise = "the first start declares no replica damaged";
    ensure(!world.nodes.iter().any(|it| it.alarms.damaged), promise, "none", "one")?;
    stale.map_or(Ok(()), |stale| world.check_quarantined(other, &stale))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    Commits,
    /// The program is killed in a commit, and is restarted under the same token.
    Restart,
    Switchover,
    /// The node's replica is closed while the program commits.
    Reopening,
    /// The primary is cut off with a commit, and another node takes over.
    Failover,
    Restore,
    Blackout,
}

pub(super) fn incident(world: &mut World) -> Outcome {
    use Activity::{Blackout, Commits, Failover, Reopening, Restart, Restore, Switchover};
    world.begin();
    let activity = world
        .rng
        .any(&[Commits, Commits, Restart, Switchover, Reopening, Failover, Restore, Blackout]);
    let node = world.any_node();
    world.tell((activity, node));
    let victim = world.any_node();
    if activity != Restore {
        world.disturb(victim, 24);
    }
    let done = match activity {
        Restart => restart(world)?,
        Switchover => switchover(world, node)?,
        Reopening if node != world.primary => reopening(world, node),
        Failover if node != world.primary && world.nodes.len() == 3 => failover(world, node)?,
        Restore => return restore(world),
        Blackout => blackout(world),
        Commits | Reopening | Failover => world.work(12),
    };
    world.expect(done)?;
    if world.is_disturbed {
        world.recover(victim)?;
    } else {
        world.settle()?;
        if activity == Commits {
            world.check_idle()?;
        }
        let quarantines: u64 = world.nodes.iter().map(|it| it.database.counters.quarantines).sum();
        let promise = "only a replica that has diverged is quarantined";
        ensure(
            quarantines == 0 || matches!(activity, Failover | Switchover),
            promise,
            "no file",
            quarantines,
        )?;
    }
    world.all().try_for_each(|node| world.check_quiet(node))
}

/// Leaves a commit in the WAL for which the program has not called fsync, and returns its row.
fn kill_in_commit(world: &mut World) -> u32 {
    let row = world.next_row();
    if world.database(world.primary).is_attached() {
        world.act(world.primary, |it| it.files_mut().program_writes(row));
    }
    world.command(world.primary, DatabaseCommand::ProgramExited);
    row
}

fn restart(world: &mut World) -> Outcome<OperationResult> {
    let row = kill_in_commit(world);
    let primary = world.primary;
    let flushed = world.perform(primary, Operation::Flush);
    if flushed.is_err() {
        return Ok(flushed);
    }
    if !world.is_disturbed {
        let position = |node| world.database(node).machine().map(|it| it.replication().stand());
        let copies = world.all().filter(|node| position(*node) == position(primary)).count();
        let is_flushed = position(primary).map(|it| it.position.checksum)
            == Some(world.contents(primary).checksum());
        let promise = "a flush replicates what a killed program has left";
        ensure(is_flushed && copies == world.nodes.len(), promise, row, "a replica without it")?;
    }
    let restarted = world.restart(primary)?.and_then(|()| world.work(2));
    check_reads(world, primary)?;
    Ok(restarted)
}

/// Checks that the time until a program starts does not depend on the size of a large database.
fn check_reads(world: &World, node: usize) -> Outcome {
    let reads = world.database(node).counters.blocking_reads;
    let is_deferred = world.medium.is_large && !world.is_single();
    let promise = "exactly the large databases with another replica are verified in the background";
    ensure(world.is_disturbed || (reads == 0) == is_deferred, promise, is_deferred, reads)
}

fn switchover(world: &mut World, node: usize) -> Outcome<OperationResult> {
    let old = world.primary;
    let worked = world.work(4);
    if !world.is_disturbed {
        world.await_members();
    }
    let stopped = if world.rng.one_in(2) {
        kill_in_commit(world);
        world.perform(old, Operation::Detach)
    } else {
        world.stop()
    };
    if worked.is_err() || stopped.is_err() {
        return Ok(worked.and(stopped));
    }
    check_reads(world, old)?;
    let position = world.database(old).machine().map(|it| it.replication().stand().position);
    let promise = "a file that is taken back has no commit that its log lacks";
    require(promise, &Some(world.contents(old).checksum()), &position.map(|it| it.checksum))?;
    // A supervisor also detaches a file that no program had.
    let detached = world.perform(node, Operation::Detach);
    let started = world.start(node)?.and(detached).and_then(|()| world.work(2));
    check_reads(world, node)?;
    Ok(started)
}

fn reopening(world: &mut World, node: usize) -> Outcome {
    world.work(4)?;
    // A commit is in flight while the replica closes.
    let row = world.next_row();
    world.submit(world.primary, |ticket| DatabaseCommand::Write { ticket, row });
    world.close(node, false);
    if !world.is_disturbed {
        let is_closed = world.database(node).is_closed_cleanly();
        ensure(is_closed, "a replica closes cleanly", "a record of that", "none")?;
        world.wait_ms(20);
        let is_acknowledged = world.result == Some(Ok(())) && world.nodes.len() == 2;
        let has_row = world.database(node).rows().contains(&row);
        ensure(
            has_row || !is_acknowledged,
            "a closed file has what it has acknowledged",
            row,
            "not",
        )?;
    }
    if world.nodes.len() == 3 {
        world.work(6)?;
    }
    world.open(node);
    world.work(2)
}

fn failover(world: &mut World, node: usize) -> Outcome<OperationResult> {
    let old = world.primary;
    world.act(old, |it| it.files_mut().fill_quarantine());
    world.connect(old, false);
    let row = world.next_row();
    let has_commit = world.rng.one_in(2);
    world.result = None;
    if has_commit && world.database(old).is_attached() {
        world.submit(old, |ticket| DatabaseCommand::Write { ticket, row });
    }
    world.wait_ms(600);
    let promise = "a commit waits for another replica";
    ensure(world.result != Some(Ok(())), promise, "no answer", "success")?;
    let diverged = world.contents(old);
    let started = world.start(node)?.and_then(|()| world.work(3));
    if !world.is_disturbed {
        let is_deposed = world.nodes[old].status.as_ref().is_some_and(|it| it.is_deposed);
        ensure(is_deposed, "a primary learns that it is deposed", "that status", "another")?;
        for operation in [Operation::Commit, Operation::Lead(world.token - 1)] {
            let refusal = world.perform(old, operation).err().unwrap_or_default();
            let promise = "a deposed primary refuses at once";
            ensure(refusal.contains("taken over"), promise, "that", refusal)?;
        }
        world.perform(old, Operation::Flush)?;
        world.perform(old, Operation::AwaitCopies(world.token - 1))?;
    }
    // The program may outlive the partition. Its file must stay as it is until then.
    world.connect(old, true);
    world.wait_ms(1_200);
    if !world.is_disturbed {
        require("no change reaches a file that a program has", &diverged, &world.contents(old))?;
    }
    world.command(old, DatabaseCommand::ProgramExited);
    let detached = world.perform(old, Operation::Detach);
    if !world.is_disturbed {
        let attached = world.perform(old, Operation::Attach(world.token - 1));
        ensure(attached.is_err(), "only the primary starts a program", "a refusal", "a start")?;
        world.settle()?;
        if has_commit {
            world.check_quarantined(old, &diverged)?;
        }
    } else if started.is_ok() {
        let was_logged = world.database(old).rows().contains(&row) && world.nodes[old].boots == 1;
        world.wait_ms(3_000);
        world.calm();
        world.command(old, DatabaseCommand::ProgramExited);
        let _ = world.perform(old, Operation::Detach);
        world.recover(node)?;
        if was_logged && !world.acknowledged.contains(&row) {
            world.check_quarantined(old, &diverged)?;
        }
    } else {
        world.calm();
        let _ = world.perform(old, Operation::Detach);
    }
    Ok(started.and(detached))
}

/// Replaces the database of a running program. A restore that was requested under an earlier token is dropped.
fn restore(world: &mut World) -> Outcome {
    let primary = world.primary;
    let old = world.contents(primary);
    let new = world.foreign();
    let with_leftovers = |world: &World| {
        world.nodes.iter().filter(|it| it.database.files().fetched() != Ok(None)).count()
    };
    let before = with_leftovers(world);
    let is_current = !world.rng.one_in(4);
    let token = world.token - u64::from(!is_current);
    world.command(primary, DatabaseCommand::PrepareRestore(new.clone(), token));
    world.command(primary, DatabaseCommand::ProgramExited);
    world.on_disk(primary, |disk| disk.fill_quarantine());
    let victim = world.any_node();
    world.disturb(victim, 12);
    let started = world.prepare(primary);
    let is_started = world.expect(started)?;
    if is_started && !world.has_io_errors {
        let expected = if is_current { &new } else { &old };
        require("a restore applies under its own token", expected, &world.contents(primary))?;
    }
    if !(is_started && world.commit().is_ok()) {
        // Either database may be left, but not a mixture.
        world.acknowledged.clear();
    }
    world.recover(primary)?;
    let rows = world.acknowledged.clone();
    let is_restored = new.rows().is_subset(&rows);
    let promise = "an interrupted restore leaves one of the two databases";
    ensure(is_restored || old.rows().is_subset(&rows), promise, "that", format_args!("{rows:?}"))?;
    if is_restored {
        world.check_quarantined(primary, &old)?;
    }
    if world.is_disturbed {
        return world.check_others_quiet(primary);
    }
    let after = with_leftovers(world);
    let promise = "fetched pages are removed once they are applied";
    ensure(after <= before || world.medium.lags, promise, before, after)?;
    world.all().try_for_each(|node| world.check_quiet(node))
}

/// Cuts the power of all nodes in the middle of a commit, when files may be far behind their logs.
fn blackout(world: &mut World) -> Outcome {
    let worked = world.work(12);
    let row = world.next_row();
    if world.database(world.primary).is_attached() {
        world.submit(world.primary, |ticket| DatabaseCommand::Write { ticket, row });
    }
    let pause_ms = world.rng.below(8) << (8 * world.rng.below(2));
    world.wait_ms(pause_ms);
    world.is_disturbed = true;
    world.all().for_each(|node| world.cut(node));
    worked
}
