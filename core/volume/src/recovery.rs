//! Opens a replica: completes or undoes what a crash has interrupted, and decides whether its contents
//! still count.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry as Slot;
use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::{Cx, Machine};
use quorate_replication::local::ReplicaMachine;
use quorate_replication::{Config, History, InSync, Record, ReplicaState};

use crate::batch::{Batch, DirtyLeaf};
use crate::body::{Body, Move};
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, Error, File};
use crate::log::{self, Entry, Log};
use crate::patch::{BLOCK_BYTES, checksum};
use crate::replica::Replica;
use crate::store::Store;
use crate::tree::{Leaf, Totals, leaf_of};

/// How to open a replica.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The replication settings.
    pub config: Config,
    /// If the directory may be an old copy, such as a restored snapshot of the machine: the current
    /// in-sync set.
    pub old_copy: Option<InSync>,
}

impl Options {
    /// Returns the options for a replica whose directory is the node's own.
    #[must_use]
    pub fn new(config: Config) -> Options {
        Options { config, old_copy: None }
    }
}

/// A recovered replica.
#[derive(Debug)]
#[non_exhaustive]
pub struct Opened {
    /// The part that handles messages and requests.
    pub replica: Replica,
    /// The part that runs its jobs.
    pub store: Store,
    /// A file that was found damaged. Unless the replica is lost, it has been repaired.
    pub damaged: Option<File>,
}

/// Recovers the replica on `disk`, or creates one. A new replica is lost, because the in-sync set may
/// list it from before its files were deleted.
pub fn open(disk: &mut dyn Disk, cx: Cx, options: &Options) -> Result<Opened, Error> {
    // After a crash of the process, what is read here may only be in the page cache.
    disk.sync(File::Checkpoint)?;
    let found = Checkpoint::read(disk)?;
    let mut damaged = (found.is_none() && disk.size(File::Image)? > 0).then_some(File::Checkpoint);

    let mut entries = vec![];
    // A random start keeps a program from forging entries in the data that an earlier generation leaves.
    let mut generation = 1 + (cx.entropy >> 2);
    if let Some(found) = &found {
        let replay = log::replay(disk, found.generation, found.chain)?;
        entries = replay.entries;
        generation = replay.next_generation;
        damaged = replay.damaged;
    }

    // Decide from the records whether the contents still count.
    let mut before = found.unwrap_or_default();
    let mut machine = restore(options.config, &before.replica, &entries);
    let mut is_lost = machine.replication().is_lost() || damaged.is_some();
    let mut replica = ReplicaState {
        promised: machine.replication().promised(),
        history: machine.replication().own_history().clone(),
    };
    bug!(logged_promise_is_forgotten => replica.promised = before.replica.promised);
    is_lost |= options.old_copy.as_ref().is_some_and(|set| {
        // Nothing is acknowledged under a token after its primary has closed.
        let is_last = before.is_closed && set.primary == cx.me && replica.promised >= set.token;
        !is_last && !set.members.iter().eq([&cx.me])
    });

    // The log keeps this entry until the new checkpoint is durable, so a crash only repeats the work.
    if entries.iter().any(Entry::discards_image) {
        discard_contents(disk)?;
        entries.clear();
        before = Checkpoint::default();
    }

    let mut store = Store::open(disk, before.clone())?;
    let is_short = disk.size(File::Image)? < before.image_bytes;
    undo_if_interrupted(disk, &mut store, &entries)?;

    let batch = redo(disk, &entries)?;
    store.apply(disk, &batch)?;

    // Verify the result against the root that the records promise.
    let expected = match machine.replication().is_lost() {
        true => before.root,
        false => replica.history.stand().position.checksum,
    };
    // A damaged log may have lost changes that an interrupted checkpoint has written in part.
    let is_suspect = is_short || damaged.is_some();
    if let Some(file) = repair_tree(disk, &mut store.totals, expected, is_suspect)? {
        damaged = damaged.or(Some(file));
        is_lost |= store.totals.root() != expected;
    }

    if is_lost {
        replica.history = History::default();
    }
    machine = restore(options.config, &replica, &[]);

    // The new checkpoint is durable before the old log is given up.
    let root = store.totals.root();
    store.commit(disk, Checkpoint { generation, replica, root, ..Checkpoint::default() })?;
    let log = Log::create(disk, generation)?;
    Ok(Opened { replica: Replica::new(machine, log, store.totals.clone()), store, damaged })
}

fn discard_contents(disk: &mut dyn Disk) -> Result<(), Error> {
    for point in disk.undo_files()? {
        disk.remove(File::Undo(point))?;
    }
    [File::Index, File::Checksums, File::Image].into_iter().try_for_each(|it| disk.resize(it, 0))
}

/// Rolls back a replacement that the log has not adopted.
fn undo_if_interrupted(
    disk: &mut dyn Disk,
    store: &mut Store,
    entries: &[Entry],
) -> Result<(), Error> {
    let is_adopted = entries.iter().any(|entry| entry.adopts_image);
    let is_interrupted = store.checkpoint.is_replacing && !is_adopted;
    bug!(adopted_image_is_rolled_back => let is_interrupted = store.checkpoint.is_replacing);
    if !is_interrupted {
        return Ok(());
    }

    match store.undo_replacement(disk) {
        // The checksums show later what that has done to the image.
        Err(Error::Damaged(_)) => Ok(()),
        undone => undone,
    }
}

fn restore(config: Config, state: &ReplicaState, entries: &[Entry]) -> ReplicaMachine {
    let mut machine = ReplicaMachine::of_volume(config);
    machine.restore(Record::Kept(Box::new(state.clone())));
    entries.iter().for_each(|entry| machine.restore(entry.record.clone()));
    machine
}

/// Collects the logged changes. The leaves are not verified, because an interrupted checkpoint may have
/// torn them. It has done so only at blocks that are written again.
fn redo(disk: &mut dyn Disk, entries: &[Entry]) -> Result<Batch, Error> {
    let mut batch = Batch::default();
    for entry in entries {
        let Record::Change(change) = &entry.record else { continue };
        let Some(body) = Body::decode(change.body.clone()) else { continue };

        // If an earlier entry with a source is missing, the root will show that.
        let moved = |it: &Move| Some((it.to, it.sum, batch.block(it.from)?.clone()));
        let moved: Vec<_> = body.moves().iter().filter_map(moved).collect();

        for (block, sum, data) in moved.into_iter().chain(body.patch.blocks()) {
            let number = leaf_of(block);
            if let Slot::Vacant(slot) = batch.leaves.entry(number) {
                slot.insert(DirtyLeaf { sums: Leaf::read(disk, number)?, blocks: BTreeMap::new() });
            }
            batch.put(number, block, sum, data);
        }
    }
    Ok(batch)
}

/// Makes the tree describe the image, from as little as suffices to reach the root `expected`. Returns
/// the file that was damaged, if any.
fn repair_tree(
    disk: &mut dyn Disk,
    totals: &mut Totals,
    expected: u64,
    is_suspect: bool,
) -> Result<Option<File>, Error> {
    // Mounting the image by hand changes its first block.
    let mut first = [0; BLOCK_BYTES];
    disk.read(File::Image, 0, &mut first)?;
    if !is_suspect && checksum(0, &first) == Leaf::read(disk, 0)?.get(0) {
        if totals.root() == expected {
            return Ok(None);
        }
        *totals = Totals::from_leaves(disk)?;
        if totals.root() == expected {
            return Ok(Some(File::Index));
        }
    }

    *totals = Totals::from_image(disk)?;
    Ok(Some(if totals.root() == expected { File::Checksums } else { File::Image }))
}
