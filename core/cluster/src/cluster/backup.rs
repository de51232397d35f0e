//! Exporting the registry for a backup, and founding a new cluster from one.
//!
//! A restored cluster has a new, unrelated id, so it never disturbs a surviving original. It keeps the keys with their
//! revisions. It drops leases, the keys attached to them, locks and the history: their holders and watchers belonged
//! to the old cluster.
//!
//! **Atomicity.** A restore writes three records: [`Record::Joined`] with [`UNFINISHED`], the snapshot, and `Joined`
//! with the first revision. The last one is the commit point. A node that starts without it leaves the cluster again.
//! A registry beyond the limits of feature level 1 is first written to a snapshot file, which a start deletes unless
//! those records list it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::{Input, Machine, WallTime};

use super::message::{ClusterId, Error, Event, InitialContents, InitialState, Record, State};
use super::{Cluster, GENERATION, Step};
use crate::log::{self, Ballot, Checkpoint, Log, Members, Position, Repair, Snapshot};
pub use crate::registry::kv::MAX_REVISION;
use crate::registry::{Item, Level, Registry};

/// The rate at which [`short_first_revision`] grows, and the time from which it counts: 2020.
const REVISIONS_PER_MS: u64 = 100;
const EPOCH_MS: u64 = 1_577_836_800_000;

/// Sentinel join index that marks a restore as not yet committed.
const UNFINISHED: u64 = u64::MAX;

/// The revision at which a cluster starts that is restored at `now` from a backup taken at `taken`, at `revision`.
///
/// No cluster commits a million entries a second, so the lost one has not passed `revision` plus the microseconds
/// since the backup. The Unix time in microseconds keeps repeated restores of one backup in order. Two
/// [`GENERATION`]s on top cover a `cluster recover` that the backup does not know of, and clock errors of days.
///
/// A backup knows nothing of clusters that were restored later and then recovered or backed up in turn. With several
/// backups at hand, use the highest result of all of them, whichever is restored.
///
/// Returns `None` if the result would leave less than a generation below [`MAX_REVISION`]: a clock is far off.
#[must_use]
pub fn first_revision_after_restore(revision: u64, taken: WallTime, now: WallTime) -> Option<u64> {
    let elapsed_us = now.0.saturating_sub(taken.0).checked_mul(1_000)?;
    // A new machine's clock may not be set yet.
    let now_us = now.max(taken).0.checked_mul(1_000)?;
    let first = now_us.max(revision.checked_add(elapsed_us)?).checked_add(2 * GENERATION)?;
    (first <= MAX_REVISION - GENERATION).then_some(first)
}

/// Like [`first_revision_after_restore`], but with 14 digits until about 2050, which is all that Lua's
/// JSON encoder keeps. It assumes that no cluster averages 100,000 entries a second.
///
/// It is lower than what earlier versions chose, so it is not for a backup that they may have restored.
#[must_use]
pub fn short_first_revision(revision: u64, taken: WallTime, now: WallTime) -> Option<u64> {
    let elapsed = now.0.saturating_sub(taken.0).checked_mul(REVISIONS_PER_MS)?;
    let by_clock = now.max(taken).0.saturating_sub(EPOCH_MS).checked_mul(REVISIONS_PER_MS)?;
    let first = by_clock.max(revision.checked_add(elapsed)?).checked_add(2 * GENERATION)?;
    (first <= MAX_REVISION - GENERATION).then_some(first)
}

/// The reason why a set of items cannot become the registry of a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct InvalidState(&'static str);

impl fmt::Display for InvalidState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the keys are not a valid registry: {}", self.0)
    }
}

impl core::error::Error for InvalidState {}

impl InitialState {
    /// Validates and encodes `items` as the registry at `revision`. Items that are attached to a lease are dropped.
    /// Takes time in proportion to their size, so a host calls it off the machine's thread.
    ///
    /// # Errors
    ///
    /// `revision` is out of range or below that of an item, a key occurs twice, or a limit is exceeded.
    pub fn new(
        items: impl IntoIterator<Item = Item>,
        revision: u64,
    ) -> Result<InitialState, InvalidState> {
        let registry = initial_registry(items, revision)?;
        let contents = match registry.level() < Level::V3 {
            true => InitialContents::Encoded(registry.encode()),
            false => InitialContents::Large(Box::new(State(registry))),
        };
        Ok(InitialState { revision, contents })
    }

    /// Like [`new`](Self::new), but at the latest feature level, so that raising it takes no revision.
    ///
    /// # Errors
    ///
    /// As for `new`.
    #[doc(hidden)]
    pub fn at_latest_level(
        items: impl IntoIterator<Item = Item>,
        revision: u64,
    ) -> Result<InitialState, InvalidState> {
        let registry = initial_registry(items, revision)?.at_latest_level();
        Ok(InitialState { revision, contents: InitialContents::Encoded(registry.encode()) })
    }
}

fn initial_registry(
    items: impl IntoIterator<Item = Item>,
    revision: u64,
) -> Result<Registry, InvalidState> {
    if !(1..MAX_REVISION).contains(&revision) {
        return Err(InvalidState("the first revision must be between 1 and 2^53"));
    }
    Registry::from_items(items, revision).map_err(InvalidState)
}

impl State {
    /// Builds a registry at `revision` from the `items` that have no lease.
    ///
    /// # Errors
    ///
    /// `revision` is below that of an item, a key occurs twice, or a limit is exceeded.
    pub fn from_items(
        items: impl IntoIterator<Item = Item>,
        revision: u64,
    ) -> Result<State, InvalidState> {
        Registry::from_items(items, revision).map(State).map_err(InvalidState)
    }

    /// The revision of this copy.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.revision()
    }

    /// The number of keys, and the bytes of keys, names and values.
    #[must_use]
    pub fn size(&self) -> (usize, u64) {
        self.0.size()
    }

    /// Every key with its value, in key order.
    pub fn items(&self) -> impl Iterator<Item = Item> {
        self.0.items()
    }
}

impl Cluster {
    /// Returns a copy-on-write copy of the registry as this node has applied it.
    ///
    /// # Errors
    ///
    /// Fails if this node is in no cluster, is suspended or halted, or stores no data.
    pub fn export(&self) -> Result<State, Error> {
        self.check_has_data()?;
        Ok(State(self.registry.clone()))
    }

    /// Returns the registry with all entries of this node's log applied, committed or not. Without
    /// a quorum a node cannot learn the commit index, and after a restart it has applied nothing
    /// beyond its last snapshot.
    ///
    /// # Errors
    ///
    /// As for [`export`](Self::export). Also [`Error::Halted`] if this version cannot apply one of
    /// the entries.
    pub fn export_uncommitted(&self) -> Result<State, Error> {
        self.check_has_data()?;
        self.registry_with_uncommitted().map(State)
    }

    pub(super) fn check_has_data(&self) -> Result<(), Error> {
        match () {
            () if self.suspension.is_some() => Err(Error::OldCopy),
            () if self.halted.is_some() => Err(Error::Halted),
            () if self.id.is_none() => Err(Error::NoCluster),
            () if self.log.repair() == Some(Repair::LostRecords) => {
                Err(Error::Unavailable(self.reach()))
            }
            () if !self.stores_data() => Err(Error::WrongSeat(self.me)),
            // This node was just added, and its empty registry would be mistaken for the cluster's.
            () if self.log.members().voters.is_empty() => Err(Error::Unavailable(self.reach())),
            () => Ok(()),
        }
    }

    /// Creates a single-node cluster with `state` as its registry.
    pub(super) fn create_from_backup(
        &mut self,
        step: &mut Step<'_>,
        ticket: u64,
        state: InitialState,
    ) {
        if let Some(id) = self.id {
            return step.emit_now(Event::Answer { ticket, result: Err(Error::InCluster(id)) });
        }
        let data = match state.contents {
            InitialContents::Encoded(data) => data,
            InitialContents::Large(state) if self.files.is_none() => state.encode(),
            InitialContents::Large(state) => return self.write_initial_file(step, ticket, *state),
        };
        self.create_from_snapshot(step, ticket, state.revision, data);
    }

    pub(super) fn create_from_snapshot(
        &mut self,
        step: &mut Step<'_>,
        ticket: u64,
        revision: u64,
        data: Bytes,
    ) {
        let cluster = ClusterId::random(&step.cx);
        step.fx.persist(Record::Joined { cluster, since: UNFINISHED });
        self.enter(cluster, revision);
        let record = initial_snapshot(step, revision, data);
        step.fx.persist(Record::Log(record.clone()));
        self.log = Log::new(self.config.timing, self.config.priority);
        self.log.restore(record);
        self.init_request = Some(ticket);
        self.write_after_snapshot(step);
        self.drive_log(step, Input::Start);
        step.fx.emit(Event::Joined(cluster));
    }

    /// Rolls back a restore that a crash interrupted before its commit point.
    pub(super) fn roll_back_restore(&mut self, step: &mut Step<'_>) {
        if self.id.is_some() && self.since == UNFINISHED {
            self.leave(step, 0);
        }
    }
}

fn initial_snapshot(step: &Step<'_>, index: u64, data: Bytes) -> log::Record {
    let (promised, members) = (Ballot { number: 1, node: step.cx.me }, Members::of([step.cx.me]));
    let snapshot = Snapshot { at: Position { ballot: promised, index }, members, data };
    log::Record::Snapshot(Box::new(Checkpoint { snapshot, promised, tail: Vec::new() }))
}
