//! A [`ReplicaRecord`] as the separate state files of versions 0.1 and 0.2.
//!
//! Reading them is how a directory of those versions is migrated. Writing them serves a [`Disk`] that was
//! implemented for those versions, and so has no place for the record.

use alloc::vec::Vec;

use super::{Disk, DiskError, State, StateFile};
use crate::local::record::{LogStart, Phase, ReplicaRecord, Stored, Uncaptured};

/// The state files that [`Disk::discard_log`] keeps.
pub(in crate::local) const SURVIVE_RESET: [StateFile; 6] = [
    StateFile::Reset,
    StateFile::Promised,
    StateFile::BeforeLoss,
    StateFile::Recovered,
    StateFile::Offline,
    StateFile::Lent,
];

/// The order in which the files that a record no longer has are removed, after all writes. Every prefix of
/// those steps leaves a state that is safe to open.
const REMOVALS: [StateFile; 6] = [
    StateFile::Unsynced,
    StateFile::Applied,
    StateFile::Closed,
    StateFile::Unlogged,
    StateFile::Offline,
    StateFile::Lent,
];

impl StateFile {
    /// All state files.
    pub const ALL: [StateFile; 10] = [
        StateFile::Applied,
        StateFile::Unsynced,
        StateFile::Reset,
        StateFile::Promised,
        StateFile::BeforeLoss,
        StateFile::Recovered,
        StateFile::Closed,
        StateFile::Lent,
        StateFile::Offline,
        StateFile::Unlogged,
    ];
}

/// Assembles the record from a disk's state files. It is missing if there is none of them.
///
/// # Errors
///
/// Fails if one cannot be read.
pub fn read_state_files<E: DiskError>(
    disk: &(impl Disk<E> + ?Sized),
) -> Result<Stored<ReplicaRecord>, E> {
    let states = StateFile::ALL.into_iter().filter_map(|file| disk.read(file).transpose());
    let states: Vec<State> = states.collect::<Result<_, _>>()?;
    if states.is_empty() {
        return Ok(Stored::Missing);
    }
    let mut record = ReplicaRecord { start: LogStart::Empty, ..ReplicaRecord::lost() };
    let mut uncaptured = Uncaptured::default();
    let mut mark = None;
    let mut closed = None;
    let mut reset = None;
    let mut promised = None;
    let mut recovered = None;
    for state in states {
        match state {
            State::Applied(it) => mark = Some(it),
            State::Unsynced => uncaptured.is_unbounded = true,
            State::Reset(token) => reset = Some(token),
            State::Promised(token) => promised = Some(token),
            State::BeforeLoss(history) => record.before_loss = Some(history),
            State::Recovered(history) => recovered = Some(history),
            State::Closed(it) => closed = Some(it),
            State::Lent(file) => record.lent = Some(file),
            State::Offline(change) => record.change = Some(change),
            State::Unlogged { from, to } => uncaptured.found = Some((from, to)),
        }
    }
    if let Some(token) = reset.max(promised) {
        record.promised = token;
        record.start = recovered.map_or(LogStart::Lost, LogStart::Recovered);
    }
    record.phase = match (reset, mark, closed) {
        (Some(_), ..) => Phase::Resetting,
        (None, Some(mark), Some(closed)) => Phase::Closed(mark, closed),
        (None, Some(mark), None) => Phase::Following(mark),
        // A migration that was found has its verdict stored before the mark is removed.
        (None, None, _) => Phase::InUse(uncaptured),
    };
    Ok(Stored::Intact(record))
}

/// Returns the state files of a record in the order in which they are written. The file that sets the phase
/// comes last, so that the others are in place when it takes effect.
fn states_of(record: &ReplicaRecord) -> Vec<State> {
    let mut states = Vec::from_iter(record.before_loss.clone().map(State::BeforeLoss));
    if let LogStart::Recovered(history) = &record.start {
        states.push(State::Recovered(history.clone()));
    }
    states.extend(record.lent.map(State::Lent));
    states.extend(record.change.map(State::Offline));
    if record.start != LogStart::Empty && record.phase != Phase::Resetting {
        states.push(State::Promised(record.promised));
    }
    match record.phase {
        Phase::Resetting => states.push(State::Reset(record.promised)),
        Phase::Absent => {}
        Phase::InUse(Uncaptured { is_unbounded, found }) => {
            states.extend(found.map(|(from, to)| State::Unlogged { from, to }));
            states.extend(is_unbounded.then_some(State::Unsynced));
        }
        Phase::Following(mark) => states.push(State::Applied(mark)),
        Phase::Closed(mark, closed) => states.extend([State::Applied(mark), State::Closed(closed)]),
    }
    states
}

/// Stores a record in a disk's state files, without its location and its seal.
///
/// # Errors
///
/// Fails if one cannot be read or written.
pub fn write_state_files<E: DiskError>(
    disk: &mut (impl Disk<E> + ?Sized),
    record: &ReplicaRecord,
) -> Result<(), E> {
    let states = states_of(record);
    let is_gone = |file: &StateFile| states.iter().all(|it| it.file() != *file);
    // With either history, a reset would make the replica trusted again.
    for file in [StateFile::Recovered, StateFile::BeforeLoss].into_iter().filter(is_gone) {
        disk.remove(file)?;
    }
    for state in &states {
        if disk.read(state.file())?.as_ref() != Some(state) {
            disk.write(state.clone())?;
        }
    }
    for file in REMOVALS.into_iter().filter(is_gone) {
        if disk.probe(file.into())? {
            disk.remove(file)?;
            disk.sync_directory()?;
        }
    }
    disk.sync_directory()
}
