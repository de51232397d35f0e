//! The primary loses power at some stage of a commit, and often again while it recovers. Its file is intact
//! each time, and must be trusted without the help of another replica.

use super::Outcome;
use super::verdict::Verdict;
use super::world::World;
use crate::node::replica::DatabaseCommand;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The commit is in the WAL, and the replica has not seen it.
    Written,
    /// It is in the log, and waits for the other replicas for this many milliseconds, while the log is trimmed.
    Waiting(u64),
    /// The program is killed and restarted, and its next commit waits too.
    Restarted,
}

pub(super) fn incident(world: &mut World) -> Outcome {
    world.begin();
    let node = world.primary;
    let stages = [
        Stage::Written,
        Stage::Waiting(2),
        Stage::Waiting(1_300),
        Stage::Waiting(1_300),
        Stage::Restarted,
    ];
    let stage = world.rng.any(&stages);
    world.tell(stage);
    world.connect(node, false);
    let has_large_commits = world.rng.one_in(2);
    world.on_disk(node, |disk| disk.medium.has_large_commits = has_large_commits);
    match stage {
        Stage::Written => {
            let row = world.next_row();
            world.on_disk(node, |disk| disk.program_writes(row).then(|| disk.sync_file()));
        }
        Stage::Waiting(ms) => write(world, ms),
        Stage::Restarted => {
            write(world, 300);
            world.command(node, DatabaseCommand::ProgramExited);
            world.restart(node)??;
            write(world, 300);
        }
    }
    world.nodes[node].is_wanted = false;
    world.cut(node);
    world.disturb(node, 5);
    world.judge_undisturbed(node, Verdict::Intact)?;
    let next = world.any_node();
    world.recover(next)?;
    world.all().try_for_each(|node| world.check_quiet(node))
}

fn write(world: &mut World, wait_ms: u64) {
    let row = world.next_row();
    world.submit(world.primary, |ticket| DatabaseCommand::Write { ticket, row });
    world.wait_ms(wait_ms);
    if world.result == Some(Ok(())) {
        world.acknowledged.insert(row);
    }
}
