//! The owner of a database file. The file is either a replica, to which changes are applied, or
//! attached to a program, whose commits are captured from the WAL.

use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::disk::{Disk, DiskError, Probe, ReplicaError, check_untouched, has};
use super::log::ReplicaLog;
use super::machine::{ReplicaCommand, ReplicaMachine};
use super::offline;
use super::operation::{FileJob, Step, Wait};
use super::record::{AppliedMark, Phase, ReplicaRecord};
use super::status::{FileStatus, Recovery};
use crate::{ChangeId, Position, Record};
use loss::mark_lost;

mod adoption;
mod loss;
mod origin;
mod program;
mod scrub;
mod transfer;

pub use scrub::MAX_BLOCKING_VERIFY_BYTES;

/// Interval at which a program's WAL is polled between its fsyncs, so that SQLite can restart the
/// WAL, in microseconds.
const WAL_POLL_INTERVAL_US: u64 = 10_000;
/// Interval between fsyncs of applied changes, in microseconds.
const FSYNC_INTERVAL_US: u64 = 1_000_000;

/// A notification from a [`ReplicaFile`] to its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice<Name> {
    /// The file's status has changed.
    Status(FileStatus),
    /// A database that diverged from the other replicas was quarantined under this name.
    Quarantined(Name),
    /// A commit has bypassed the commit gate, for the first time since the replica was opened.
    UnsyncedCommits,
    /// The file no longer needs the records before this position. See [`ReplicaLog::trim`].
    Applied(u64),
}

/// The environment of a [`ReplicaFile`]: its disk and its state machine.
pub trait Host<E: DiskError = String> {
    /// The disk's type.
    type Disk: Disk<E>;

    /// Returns the disk.
    fn disk(&mut self) -> &mut Self::Disk;

    /// Evaluates `query` after all earlier commands, and returns once every record persisted by
    /// then is durable.
    ///
    /// # Errors
    ///
    /// Fails if the state machine has stopped.
    fn query<T: Send + 'static>(
        &mut self,
        query: impl FnOnce(&ReplicaMachine, &ReplicaLog) -> T + Send + 'static,
    ) -> Result<T, E>;

    /// Submits a command to the state machine.
    ///
    /// # Errors
    ///
    /// Fails if the state machine has stopped.
    fn command(&mut self, command: ReplicaCommand) -> Result<(), E>;

    /// Handles a notification.
    fn notify(&mut self, notice: Notice<<Self::Disk as Disk<E>>::Name>);

    /// Reports that the database is damaged or missing. Its repair has begun.
    fn on_damage(&mut self, _what: &str) {}
}

/// Who has the database file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileMode {
    /// There is no usable file.
    Nothing,
    /// The file is a replica, and locked.
    Copy,
    /// The file is attached to a program.
    Program,
}

/// The state of an open replica's file. Unless stated otherwise, an error from a method means that
/// the replica has failed and must be reopened.
#[derive(Clone, Debug)]
pub struct ReplicaFile {
    me: NodeId,
    /// Minimum number of nodes that store each commit.
    copies: usize,
    mode: FileMode,
    status: FileStatus,
    /// Changes that were captured from the file and whose records have not come back from the log
    /// yet.
    own: VecDeque<Position>,
    /// All records before this log position are applied to the file.
    applied: u64,
    /// All records before this log position are known to be in the log.
    durable: u64,
    dirty: bool,
    /// Whether a page has failed its checksum.
    damaged: bool,
    /// Whether the last change was made by a program on this node.
    wrote_last: bool,
    /// Whether [`Notice::UnsyncedCommits`] has been sent.
    warned: bool,
    /// The last transaction when commits were last seen to bypass the commit gate, or zero.
    unsynced_txid: u64,
    /// Where the verification continues that a takeover or a restart did not wait for.
    unverified: Option<u64>,
    trimmed_at: Time,
}

/// Returns whether a record is an empty change, which modifies no page. Only valid for records that
/// were not captured from this file. See `ReplicaMachine::stamp`.
fn is_stamp(record: &Record) -> bool {
    matches!(record, Record::Change(change) if change.body.is_empty())
}

/// Reports a newly quarantined database, and deletes the oldest ones.
fn report_quarantined<H: Host<E>, E: DiskError>(host: &mut H, name: <H::Disk as Disk<E>>::Name) {
    host.disk().prune_quarantined();
    host.notify(Notice::Quarantined(name));
}

/// Applies one record, and returns the checksum that the database must have afterwards.
fn apply<E: DiskError>(host: &mut impl Host<E>, record: &Record, intact: bool) -> Result<u64, E> {
    if intact && let Some(name) = quarantine_if_diverged(host.disk(), record)? {
        report_quarantined(host, name);
    }
    write_pages(host.disk(), record)
}

/// Quarantines a copy of the file if the record overwrites changes that no other replica has.
pub(super) fn quarantine_if_diverged<D: Disk<E>, E: DiskError>(
    disk: &mut D,
    record: &Record,
) -> Result<Option<D::Name>, E> {
    let Record::Replaced { change, aside: true, .. } = record else { return Ok(None) };
    let differs = disk.checksum() != change.stand.position.checksum && disk.page_size() > 0;
    differs.then(|| disk.quarantine_copy()).transpose()
}

/// Writes a record's pages, and returns the checksum that the database must have afterwards.
pub(super) fn write_pages<E: DiskError>(
    disk: &mut impl Disk<E>,
    record: &Record,
) -> Result<u64, E> {
    match record {
        Record::Change(change) if is_stamp(record) => Ok(change.stand.position.checksum),
        Record::Change(change) => disk.apply(&change.body).map(|()| change.stand.position.checksum),
        Record::Replaced { change, .. } => {
            let checksum = change.stand.position.checksum;
            disk.apply_fetched(checksum).map(|_| checksum)
        }
        Record::Promised(_) | Record::Kept(_) | Record::Lost => Ok(disk.checksum()),
    }
}

impl ReplicaFile {
    /// Returns the state of a file that is not open yet. Call [`start`](Self::start) next.
    #[must_use]
    pub fn new<E: DiskError>(me: NodeId, copies: usize, disk: &impl Disk<E>) -> ReplicaFile {
        ReplicaFile {
            me,
            copies,
            mode: FileMode::Nothing,
            // `start` asks again, and fails if the answer is still unknown.
            status: FileStatus { edited: offline::is_edited(disk), ..FileStatus::default() },
            own: VecDeque::new(),
            applied: 0,
            durable: 0,
            dirty: false,
            damaged: false,
            wrote_last: false,
            warned: false,
            unsynced_txid: 0,
            unverified: None,
            trimmed_at: Time::ZERO,
        }
    }

    /// Returns the current user of the file.
    #[must_use]
    pub fn mode(&self) -> FileMode {
        self.mode
    }

    /// Returns the file's status.
    #[must_use]
    pub fn status(&self) -> &FileStatus {
        &self.status
    }

    fn update<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        change: impl FnOnce(&mut FileStatus),
    ) {
        let before = self.status.clone();
        change(&mut self.status);
        if self.status != before {
            host.notify(Notice::Status(self.status.clone()));
        }
    }

    fn set_exists<E: DiskError>(&mut self, host: &mut impl Host<E>) {
        self.update(host, |status| {
            status.exists = true;
            status.why.clear();
        });
    }

    /// Clears the record of a manual change that has been adopted or discarded, or that changed
    /// nothing.
    fn resolve_edit<E: DiskError>(&mut self, host: &mut impl Host<E>) -> Result<(), E> {
        if self.status.edited {
            ReplicaRecord::update(host.disk(), |it| it.change = None)?;
            self.update(host, |status| status.edited = false);
        }
        Ok(())
    }

    /// Opens the file and replays `redo`: the records that were queued while the log was replayed,
    /// which may have been applied only partly. After a recovery, the replica must be opened again.
    ///
    /// # Errors
    ///
    /// Fails if the file is in use or unreadable, or is not the one that the log describes.
    pub fn start<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        mut mark: Option<AppliedMark>,
        redo: impl Iterator<Item = (u64, Record)>,
    ) -> Result<Option<Recovery>, E> {
        let record = ReplicaRecord::read(host.disk())?;
        self.update(host, |status| status.edited = record.change.is_some());

        let mut redo = redo.peekable();
        let is_absent = record.phase == Phase::Absent;
        bug!(first_state_is_lost_in_a_crash => let is_absent = false);
        if let Some(&(position, Record::Replaced { .. })) = redo.peek().filter(|_| is_absent) {
            mark = Some(make_room(host, position)?);
            host.command(ReplicaCommand::Back)?;
        }

        let recovery = match mark {
            Some(mark) => match self.open_replica(host, mark, redo) {
                Err(why) if host.disk().has_found_damage() => {
                    return Err(mark_lost(host)?.because(&why).into());
                }
                opened => opened?,
            },
            None => self.open_left_by_program(host, redo.last())?,
        };

        if recovery.is_none() {
            self.update(host, |status| status.read = true);
        }
        Ok(recovery)
    }

    fn open_replica<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        mark: AppliedMark,
        redo: impl Iterator<Item = (u64, Record)>,
    ) -> Result<Option<Recovery>, E> {
        // Opening a missing database would create an empty file.
        if mark.page_size > 0 && !has(host.disk(), Probe::Database)? {
            return Err(mark_lost(host)?.into());
        }

        host.disk().open(mark.page_size)?;
        self.applied = mark.applied;

        let mut expected = mark.checksum;
        let mut fetched = Vec::new();
        for (position, record) in redo {
            // If the file differs from its expected state, it was already quarantined before the
            // restart.
            let intact = expected == host.disk().checksum();
            expected = apply(host, &record, intact)?;
            self.applied = position + 1;
            self.dirty = true;
            fetched.extend(matches!(record, Record::Replaced { .. }).then_some(expected));
        }

        if expected != 0 && expected != host.disk().checksum() {
            return Err(mark_lost(host)?.into());
        }
        if expected != 0 {
            // Earlier versions logged a loss before they recorded it, and could crash in between.
            if host.query(|machine, _| machine.copy.stand() == ChangeId::default())? {
                return loss::reset(host, None).map(|()| Some(Recovery::InterruptedReset));
            }
            loss::check_log(host, self.applied)?;
        }

        self.mode = FileMode::Copy;
        self.set_exists(host);
        self.fsync(host)?;
        for checksum in fetched {
            // A leftover file does no harm.
            let _ = host.disk().remove_fetched(checksum);
        }

        self.resolve_if_unchanged(host)?;
        self.reject_stray_wal(host).map(|()| None)
    }

    /// Executes a step of an operation, and returns the next one.
    ///
    /// # Errors
    ///
    /// Fails if the replica has failed. The operation ends with the same error.
    pub fn run<E: DiskError>(&mut self, host: &mut impl Host<E>, job: FileJob) -> Result<Step, E> {
        Ok(match job {
            FileJob::Verify(token) => self.verify(host).map(|()| Step::take_over(token))?,
            FileJob::CatchUp(change_id) => match self.has_all(host, change_id) {
                Ok(()) => Step::Restore,
                Err(error) => Step::Done(Err(error.to_string())),
            },
            FileJob::Attach(change_id) => Step::Done(Ok(self.attach(host, change_id)?)),
            FileJob::Commit => Step::Wait(Wait::Commit(self.on_wal_fsync(host)?)),
            FileJob::Flush => Step::Wait(Wait::Flush(self.capture_written(host)?)),
            FileJob::Detach => Step::Done(Ok(self.detach(host)?)),
        })
    }

    /// Applies a record that is in the log at `position`, or is about to be.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, or has the wrong checksum afterwards.
    pub fn record<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        position: u64,
        record: &Record,
    ) -> Result<(), E> {
        let (Record::Change(change) | Record::Replaced { change, .. }) = record else {
            return Ok(());
        };

        let to = change.stand.position;
        let is_own = self.own.pop_front_if(|own| *own == to).is_some();
        if is_own || is_stamp(record) {
            self.applied = self.applied.max(position + 1);
            return Ok(());
        }

        // The file must never be ahead of the log. The query waits until the record is durable.
        if position >= self.durable {
            self.durable = host.query(|_, log| log.next)?;
        }

        // If a step below fails, the file stays unusable until the replica is reopened.
        match core::mem::replace(&mut self.mode, FileMode::Nothing) {
            FileMode::Copy => {
                let checked = check_untouched(host.disk());
                bug!(own_write_hides_an_outside_one => let checked = Ok::<(), E>(()));
                checked?;
            }
            FileMode::Nothing => make_room(host, position).and_then(|_| host.disk().open(0))?,
            FileMode::Program => {
                return Err(ReplicaError::ChangeWhileAttached.into());
            }
        }

        let before = host.disk().checksum();
        let sum = apply(host, record, true)?;
        self.wrote_last &= sum == before;
        if sum != host.disk().checksum() {
            return Err(ReplicaError::WrongChecksum(host.disk().path(), to.txid).into());
        }

        self.mode = FileMode::Copy;
        self.applied = position + 1;
        self.dirty = true;
        if let Record::Replaced { .. } = record {
            self.fsync(host)?;
            // A leftover file does no harm.
            let _ = host.disk().remove_fetched(to.checksum);
            host.disk().apply_ownership();
            self.resolve_edit(host)?;
        }
        self.set_exists(host);
        Ok(())
    }

    fn has_all<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        change_id: ChangeId,
    ) -> Result<(), E> {
        let disk = host.disk();
        match self.mode {
            FileMode::Program => Ok(()),
            FileMode::Nothing => Err(ReplicaError::Missing(disk.path()).into()),
            FileMode::Copy if disk.checksum() == change_id.position.checksum => self.fsync(host),
            FileMode::Copy => {
                Err(ReplicaError::WrongChecksum(disk.path(), change_id.position.txid).into())
            }
        }
    }

    /// Closes the file cleanly and records its fingerprint. `stopped` is set if the application was
    /// stopped or removed.
    ///
    /// # Errors
    ///
    /// Fails if the file is still in use, or cannot be written.
    pub fn close<E: DiskError>(&mut self, host: &mut impl Host<E>, stopped: bool) -> Result<(), E> {
        self.detach(host)?;
        self.fsync(host)?;
        if self.mode != FileMode::Copy {
            return Ok(());
        }

        let checksum = host.disk().checksum();
        offline::record_closed(host.disk(), checksum, (stopped, self.wrote_last))
    }

    /// Returns the interval between calls of [`tick`](Self::tick), in microseconds.
    #[must_use]
    pub fn poll_interval_us(&self) -> u64 {
        let is_busy = self.mode == FileMode::Program || self.unverified.is_some();
        if is_busy { WAL_POLL_INTERVAL_US } else { FSYNC_INTERVAL_US }
    }

    /// Performs the periodic work. After a recovery, the replica must be opened again.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or written, or another process has changed it.
    pub fn tick<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        now: Time,
    ) -> Result<Option<Recovery>, E> {
        if let Some(index) = self.unverified {
            (_, self.unverified) = self.scrub(host, index)?;
        }

        match self.mode {
            FileMode::Program => {
                self.read_unsynced(host)?;
                if core::mem::take(&mut self.damaged) {
                    // The page may only have changed while it was read.
                    self.scrub_all(host)?;
                }

                if now.since_us(self.trimmed_at) >= FSYNC_INTERVAL_US {
                    self.trimmed_at = now;
                    self.track_unsynced(host)?;
                    // The program's file is authoritative, so no record needs to be replayed into
                    // it.
                    host.notify(Notice::Applied(u64::MAX));
                }
            }
            FileMode::Copy if self.unverified.is_none() => self.fsync(host)?,
            FileMode::Copy if now.since_us(self.trimmed_at) < FSYNC_INTERVAL_US => {}
            FileMode::Copy => {
                self.trimmed_at = now;
                self.fsync(host)?;
            }
            FileMode::Nothing => return self.adopt_new_file(host),
        }
        Ok(None)
    }

    /// Fsyncs the applied changes, so that their records can be deleted from the log.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, or another process has changed it.
    pub fn fsync<E: DiskError>(&mut self, host: &mut impl Host<E>) -> Result<(), E> {
        if self.mode != FileMode::Copy {
            return Ok(());
        }

        let disk = host.disk();
        if self.damaged {
            return Err(ReplicaError::Touched(disk.path()).into());
        }
        check_untouched(disk)?;

        if core::mem::take(&mut self.dirty) {
            // The mark must not be ahead of the file, nor the log be trimmed ahead of the mark.
            disk.fsync()?;
            AppliedMark::of(disk, self.applied).store(disk)?;
            host.notify(Notice::Applied(self.applied));
        }
        Ok(())
    }
}

/// Clears the database's path for an empty replica, to which the record at `position` will be applied.
fn make_room<E: DiskError>(host: &mut impl Host<E>, position: u64) -> Result<AppliedMark, E> {
    if let Some(name) = host.disk().quarantine_existing()? {
        report_quarantined(host, name);
    }

    let disk = host.disk();
    let mark = AppliedMark { applied: position, page_size: 0, checksum: 0 };
    bug!(partial_file_has_no_mark => return ReplicaRecord::update(disk, |it| it.phase = Phase::IN_USE).map(|()| mark));
    // Write the mark first, so that after a crash the partial file is not mistaken for a program's.
    mark.store(disk)?;
    disk.create_directories().map(|()| mark)
}
