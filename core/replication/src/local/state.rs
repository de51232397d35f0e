//! The state files of a replica, and the order in which they are written.

use alloc::boxed::Box;
use alloc::string::String;

use super::disk::{AppliedMark, Disk, OfflineChange, Probe, State, StateFile, has, identify};
use super::log::ReplicaLog;
use super::machine::ReplicaMachine;
use super::offline;
use crate::{Config, History, InSync, Record, ReplicaState, Replication};
use quorate_machine::{Machine, NodeId};

/// The state files that survive a reset of the replica.
const SURVIVE_RESET: [StateFile; 6] = [
    StateFile::Reset,
    StateFile::Promised,
    StateFile::BeforeLoss,
    StateFile::Recovered,
    StateFile::Offline,
    StateFile::Lent,
];

/// The state in which a replica starts after its log has been discarded.
#[derive(Clone, Debug)]
pub(super) enum Reset {
    /// The replica is lost. Contains its previous history, if known.
    Lost(Option<History>),
    /// The replica resumes the history that it had before it was lost.
    Recovered(History),
}

/// Arranges for the replica's log to be discarded when it is next opened. The replica keeps
/// rejecting tokens below `promised`.
pub(super) fn reset(disk: &mut impl Disk, promised: u64, reset: Reset) -> Result<(), String> {
    disk.remove(StateFile::Recovered)?;
    match reset {
        Reset::Lost(None) => disk.remove(StateFile::BeforeLoss)?,
        Reset::Lost(Some(history)) => disk.write(State::BeforeLoss(history))?,
        Reset::Recovered(history) => disk.write(State::Recovered(history))?,
    }
    disk.write(State::Reset(promised))
}

/// Performs a pending [`reset`]. Returns the lowest fencing token that the replica accepts, if it
/// has ever been reset.
fn finish_reset(disk: &mut impl Disk) -> Result<Option<u64>, String> {
    if has(disk, StateFile::Reset)? {
        disk.discard_log(&SURVIVE_RESET)?;
    }
    let Some(State::Promised(token)) = disk.read(StateFile::Promised)? else { return Ok(None) };
    Ok(Some(token))
}

/// Returns the history that a lost replica had.
pub(super) fn history_before_loss(disk: &impl Disk) -> Result<Option<History>, String> {
    let Some(State::BeforeLoss(it)) = disk.read(StateFile::BeforeLoss)? else { return Ok(None) };
    Ok(Some(it))
}

/// Marks a replica that has no log as lost. Its disk may have been wiped while it is still in the
/// in-sync set, so a file at the database's path proves nothing. Must be called before the log is
/// opened, which creates it.
///
/// # Errors
///
/// Fails if a state file cannot be read or written.
pub fn distrust_if_new(disk: &mut impl Disk) -> Result<(), String> {
    bug!(wiped_replica_trusts_its_file => return Ok(()));
    if has(disk, Probe::Log)? || has(disk, StateFile::Reset)? {
        return Ok(());
    }
    let promised = finish_reset(disk)?.unwrap_or(0);
    reset(disk, promised, Reset::Lost(None))
}

/// Marks a replica whose log is damaged as lost, so that it is rebuilt from another one. Must be
/// called before [`load`].
///
/// # Errors
///
/// Fails if a state file cannot be read or written.
pub fn discard_damaged_log(disk: &mut impl Disk) -> Result<(), String> {
    bug!(damaged_log_is_never_rebuilt => return Err("the log is damaged".into()));
    if has(disk, StateFile::Reset)? {
        return Ok(());
    }
    let promised = finish_reset(disk)?.unwrap_or(0);
    reset(disk, promised, Reset::Lost(None))
}

/// Marks a replica in a copied data directory as lost if it may be missing acknowledged commits,
/// and returns whether it did. `promised` is the highest fencing token in its log, and `set` must be
/// from a linearizable read. Must be called before [`load`].
///
/// # Errors
///
/// Fails if a state file cannot be read or written.
pub fn discard_if_outdated(
    disk: &mut impl Disk,
    me: NodeId,
    promised: u64,
    set: Option<&InSync>,
) -> Result<bool, String> {
    // Without another in-sync replica, there is nothing to rebuild it from.
    let Some(set) = set.filter(|set| !set.members.iter().eq([&me])) else { return Ok(false) };
    // A token is used only once, so nothing is acknowledged under it after its program has stopped.
    if let Some(State::Closed(closed)) = disk.read(StateFile::Closed)?
        && (closed.stopped || set.primary == me)
        && promised >= set.token
    {
        return Ok(false);
    }
    // With either history, the replica would be trusted again.
    disk.remove(StateFile::Recovered)?;
    disk.remove(StateFile::BeforeLoss)?;
    discard_damaged_log(disk).map(|()| true)
}

/// Returns whether a lost replica's file must not be used, even if there is no other replica. That is
/// so if it is the file that the program had, and therefore damaged, or if `path` has changed.
fn is_damaged(disk: &impl Disk) -> Result<bool, String> {
    if has(disk, Probe::OtherPath)? {
        // The exception is a file that `clear_damage` has accepted: it has a history, but no `Lent`.
        return Ok(!has(disk, StateFile::BeforeLoss)? || has(disk, StateFile::Lent)?);
    }
    let Some(State::Lent(lent)) = disk.read(StateFile::Lent)? else { return Ok(false) };
    Ok(has(disk, StateFile::BeforeLoss)?
        && disk.read(StateFile::Offline)? != Some(State::Offline(OfflineChange::Replaced))
        && identify(disk)?.is_some_and(|now| now.identity == lent.identity))
}

/// Records that the file differs from the log for another reason than damage.
pub(super) fn clear_damage(disk: &mut impl Disk) -> Result<(), String> {
    disk.remove(StateFile::Lent)?;
    disk.sync_directory()
}

/// A replica before its log is replayed into `machine` and `log`.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The state machine.
    pub machine: ReplicaMachine,
    /// The log's bookkeeping.
    pub log: ReplicaLog,
    /// The file's state after its last fsync, or `None` if a program wrote last.
    pub mark: Option<AppliedMark>,
}

/// Prepares a replica for opening, after [`distrust_if_new`]. Its log must be closed.
///
/// Parent directories are created only if the database `is_in_data_directory`. Any other path may
/// be mistyped, or on a volume that is not mounted yet.
///
/// # Errors
///
/// Fails if a state file cannot be read or written.
pub fn load(
    disk: &mut impl Disk,
    config: Config,
    is_in_data_directory: bool,
) -> Result<Loaded, String> {
    let mut copy = Replication::new(config);
    if let Some(promised) = finish_reset(disk)? {
        if let Some(State::Recovered(history)) = disk.read(StateFile::Recovered)? {
            copy.restore(Record::Kept(Box::new(ReplicaState { promised, history })));
        } else {
            copy.restore(Record::Promised(promised));
            // Replaying the log overrides this if the replica has since received another replica's
            // state.
            copy.restore(Record::Lost);
        }
    }
    if is_in_data_directory {
        disk.create_directories()?;
    }
    offline::inspect(disk)?;
    copy.has_damaged_file = is_damaged(disk)?;
    let mark = AppliedMark::read(disk)?;
    let log = ReplicaLog::new(mark.map_or(0, |mark| mark.applied), copy.stand().position);
    Ok(Loaded { machine: ReplicaMachine::new(copy, mark.is_none()), log, mark })
}

/// Replaces a closed replica's database with the file `prepared`, under the lock's fencing token.
/// The replica counts as lost until the registry lists it as the only member of the in-sync set.
///
/// # Errors
///
/// Fails if a file cannot be written.
pub fn install<D: Disk>(disk: &mut D, prepared: &D::Name, token: u64) -> Result<(), String> {
    reset(disk, token, Reset::Lost(None))?;
    offline::resolve(disk)?;
    disk.replace(prepared)?;
    disk.prune_quarantined();
    disk.apply_ownership();
    Ok(())
}
