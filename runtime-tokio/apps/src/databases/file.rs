//! The thread that owns a database file on this node. The file is either a replica, to which
//! changes are applied, or attached to a program, whose commits are captured from the WAL.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};

use quorate_core::machine::NodeId;
use quorate_core::replication::{ChangeId, Command, History, Position, Record};
use quorate_database::{Capture, Error, Gathered, Pages, Reach, Replica};
use quorate_runtime_tokio::host::edge::Actions;
use quorate_runtime_tokio::host::handle::Handle;
use tokio::sync::watch;
use tracing::warn;

use super::host::{ReplicaCommand, ReplicaEdge, ReplicaMachine};
use super::job::Job;
use super::mark::{self, AppliedMark, UNSYNCED_WARNING, fetched};
use super::{error_text, offline, ownership, quarantine};

mod origin;

/// Interval at which a program's WAL is polled between its fsyncs, so that SQLite can restart the
/// WAL.
const WAL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between fsyncs of applied changes.
const FSYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of a change that is sent in a message, in bytes. For a larger one, replicas compare
/// pages instead.
const MAX_BODY: usize = 2 << 20;

#[allow(clippy::large_enum_variant, reason = "there is only one value per database")]
enum FileMode {
    Nothing,
    Copy(Replica),
    Program(Capture),
}

/// The paths and handles that the file thread uses.
pub(super) struct FileThread {
    pub(super) me: NodeId,
    pub(super) path: PathBuf,
    pub(super) folder: PathBuf,
    pub(super) handle: Handle<ReplicaEdge>,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) waiting: Arc<AtomicUsize>,
    pub(super) found: watch::Sender<FileStatus>,
    /// Minimum number of nodes that store each commit.
    pub(super) copies: usize,
}

/// The status of the database file, published to other tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileStatus {
    /// Whether the initial inspection of the file has finished.
    pub(super) read: bool,
    /// Whether a database exists.
    pub(super) exists: bool,
    /// The reason why the existing file is unusable, or empty.
    pub(super) why: String,
    /// Progress of a page transfer from another replica, or the reason why it fails.
    pub(super) copying: String,
    /// Whether the latest commits returned without waiting for the other replicas.
    pub(super) unsynced_commits: bool,
    /// Whether the file has a manual change, made while the replica was closed, that is not yet
    /// adopted or discarded.
    pub(super) edited: bool,
    /// The most recently quarantined file.
    pub(super) quarantined: Option<PathBuf>,
}

/// The file thread's state.
pub(super) struct FileState {
    thread: FileThread,
    mode: FileMode,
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
    /// Whether the warning about commits that bypass the commit gate has been logged.
    warned: bool,
    polled_at: Instant,
    settled: Instant,
}

type FileResult = Result<(), String>;

/// Returns whether a record is an empty change, which modifies no page. Only valid for records that
/// were not captured from this file. See `ReplicaMachine::stamp`.
fn is_stamp(record: &Record) -> bool {
    matches!(record, Record::Change(change) if change.body.is_empty())
}

impl FileThread {
    /// Runs the file thread: processes jobs until one closes the file.
    pub(super) fn run(self, mark: Option<AppliedMark>, jobs: &Receiver<Job>) -> FileResult {
        let mut state = FileState {
            thread: self,
            mode: FileMode::Nothing,
            own: VecDeque::new(),
            applied: mark.map_or(0, |mark| mark.applied),
            durable: 0,
            dirty: false,
            damaged: false,
            wrote_last: false,
            warned: false,
            polled_at: Instant::now(),
            settled: Instant::now(),
        };
        let quarantined = quarantine::all(&state.thread.path).pop();
        state.thread.found.send_modify(|found| found.quarantined = quarantined);
        let mut first = state.begin(mark, jobs)?;
        state.thread.found.send_modify(|found| found.read = true);
        loop {
            let wait = if let FileMode::Program(_) = state.mode {
                WAL_POLL_INTERVAL
            } else {
                FSYNC_INTERVAL
            };
            let left = wait.saturating_sub(state.polled_at.elapsed());
            match first.take().map_or_else(|| jobs.recv_timeout(left), Ok) {
                Ok(Job::Close { stopped }) => return state.close(stopped),
                Ok(Job::Abort) | Err(RecvTimeoutError::Disconnected) => return state.fsync(),
                Ok(job) => state.handle_job(job)?,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if state.polled_at.elapsed() >= wait {
                state.poll()?;
                state.polled_at = Instant::now();
            }
        }
    }

    fn why_unusable(&self) -> String {
        let why = self.found.borrow().why.clone();
        if why.is_empty() { error_text(Error::Missing(self.path.clone())) } else { why }
    }

    fn set_exists(&self) {
        self.found.send_if_modified(|found| {
            found.why.clear();
            !std::mem::replace(&mut found.exists, true)
        });
    }

    fn position(&self) -> Result<(ChangeId, u64), String> {
        let query = self.handle.query(|machine, edge| (machine.copy.stand(), edge.next));
        self.runtime.block_on(query).map_err(error_text)
    }

    fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&ReplicaMachine) -> T + Send + 'static,
    ) -> Result<T, String> {
        self.runtime.block_on(self.handle.query(|machine, _| query(machine))).map_err(error_text)
    }

    /// Clears the record of a manual change that has been adopted or discarded, or that changed
    /// nothing.
    fn resolve_edit(&self) -> FileResult {
        if self.found.borrow().edited {
            offline::resolve(&self.folder).map_err(error_text)?;
            self.found.send_modify(|found| found.edited = false);
        }
        Ok(())
    }

    fn command(&self, order: ReplicaCommand) -> FileResult {
        self.runtime.block_on(self.handle.command(order)).map_err(error_text)
    }
}

impl FileState {
    /// Opens the file and replays the records that may have been applied only partly. Returns the
    /// first job that is not such a record.
    fn begin(
        &mut self,
        mark: Option<AppliedMark>,
        jobs: &Receiver<Job>,
    ) -> Result<Option<Job>, String> {
        // Opening a missing database would create an empty file.
        if mark.is_some_and(|mark| mark.page_size > 0) && !self.thread.path.exists() {
            return Err(self.mark_lost()?);
        }
        let mut replica = match mark {
            Some(mark) => {
                Some(Replica::open(&self.thread.path, mark.page_size).map_err(error_text)?)
            }
            None => None,
        };
        let mut expected = mark.map(|mark| mark.checksum);
        let first = loop {
            match jobs.try_recv() {
                Ok(Job::Record { position, record, redo: true }) => {
                    self.waiting(&record);
                    // A file that a program wrote last already contains everything in the log.
                    if let Some(replica) = &mut replica {
                        // If the file differs from its expected state, it was already quarantined
                        // before the restart.
                        let intact = expected == Some(replica.checksum());
                        expected = Some(self.apply(replica, &record, intact)?);
                        self.applied = position + 1;
                        self.dirty = true;
                    }
                }
                Ok(job) => break Some(job),
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => break None,
            }
        };
        match replica {
            Some(replica) if expected.is_some_and(|sum| sum != 0 && sum != replica.checksum()) => {
                Err(self.mark_lost()?)
            }
            Some(replica) => {
                self.mode = FileMode::Copy(replica);
                self.thread.set_exists();
                self.fsync()?;
                self.resolve_if_unchanged()?;
                Ok(first)
            }
            None if self.was_left_by_program()? => self.adopt_file().map(|()| first),
            None => {
                self.move_stale_wal()?;
                Err(self.mark_lost()?)
            }
        }
    }

    fn waiting(&self, record: &Record) {
        if let Record::Change(change) | Record::Replaced { change, .. } = record {
            self.thread.waiting.fetch_sub(change.body.len(), Ordering::Relaxed);
        }
    }

    fn handle_job(&mut self, job: Job) -> FileResult {
        match job {
            Job::Record { position, record, .. } => {
                self.waiting(&record);
                return self.record(position, &record);
            }
            Job::Verify(reply) => {
                let verified = self.verify();
                let _ = reply.send(verified.clone());
                return verified;
            }
            Job::CatchUp(change_id, reply) => {
                let _ = reply.send(self.has_all(change_id));
            }
            Job::Lend(change_id, reply) => {
                let result = self.attach(change_id);
                let _ = reply.send(result.clone());
                return result;
            }
            Job::Sync(reply) => {
                let txid = self.on_wal_fsync();
                let _ = reply.send(txid.clone());
                return txid.map(drop);
            }
            Job::Flush(reply) => {
                let txid = match self.mode {
                    FileMode::Program(_) => self.capture_commits(Reach::Written),
                    FileMode::Nothing | FileMode::Copy(_) => Ok(0),
                };
                let _ = reply.send(txid.clone());
                return txid.map(drop);
            }
            Job::Back(reply) => {
                let back = self.detach();
                let _ = reply.send(back.clone());
                return back;
            }
            Job::Pages(reply) => {
                let pages = match &self.mode {
                    FileMode::Nothing => Ok(Pages::default()),
                    FileMode::Copy(replica) => Ok(replica.pages()),
                    FileMode::Program(_) => Err("a program is using the database".to_owned()),
                };
                let _ = reply.send(pages);
            }
            Job::Sums(reply) => {
                let _ = reply.send(Ok(match &self.mode {
                    FileMode::Nothing => Pages::default(),
                    FileMode::Copy(replica) => replica.pages(),
                    FileMode::Program(capture) => capture.pages(),
                }));
            }
            Job::Put(other, reply) => {
                let put = self.put(&other);
                let _ = reply.send(put.clone().and_then(|done| done));
                return put.map(drop);
            }
            Job::Complete(gathered, reply) => {
                let _ = reply.send(self.complete(gathered));
            }
            Job::Snapshot { gathered, alone, reply } => {
                let _ = reply.send(self.snapshot(gathered, alone));
            }
            Job::Close { .. } | Job::Abort => unreachable!("the thread's loop handles these jobs"),
        }
        Ok(())
    }

    /// Applies a record from the log to the file.
    fn record(&mut self, position: u64, record: &Record) -> FileResult {
        let (Record::Change(change) | Record::Replaced { change, .. }) = record else {
            return Ok(());
        };
        let is_own = self.own.pop_front_if(|own| *own == change.stand.position).is_some();
        if is_own || is_stamp(record) {
            self.applied = self.applied.max(position + 1);
            return Ok(());
        }
        if position >= self.durable {
            self.durable = self.thread.position()?.1;
        }
        let mut replica = match std::mem::replace(&mut self.mode, FileMode::Nothing) {
            FileMode::Copy(replica) => replica,
            FileMode::Nothing => {
                if let Some(quarantined) =
                    quarantine::quarantine_existing(&self.thread.path).map_err(error_text)?
                {
                    self.report_quarantined(quarantined);
                }
                // Write the mark first, so that after a crash the partial file is not mistaken for
                // a program's.
                self.mark(position, 0, 0)?;
                ownership::create_directories(&self.thread.folder, &self.thread.path)
                    .map_err(error_text)?;
                Replica::open(&self.thread.path, 0).map_err(error_text)?
            }
            FileMode::Program(_) => {
                return Err("a change arrived while a program was using the file".to_owned());
            }
        };
        let before = replica.checksum();
        let sum = self.apply(&mut replica, record, true)?;
        self.wrote_last &= sum == before;
        if sum != replica.checksum() {
            let txid = change.stand.position.txid;
            return Err(error_text(Error::Differs { path: self.thread.path.clone(), txid }));
        }
        (self.mode, self.applied, self.dirty) = (FileMode::Copy(replica), position + 1, true);
        if let Record::Replaced { .. } = record {
            self.fsync()?;
            let _ = fs::remove_file(fetched(&self.thread.folder, change.stand.position));
            ownership::apply_remembered(&self.thread.folder, &self.thread.path);
            self.thread.resolve_edit()?;
        }
        self.thread.set_exists();
        Ok(())
    }

    /// Applies one record, and returns the checksum that the database must have afterwards.
    fn apply(&self, replica: &mut Replica, record: &Record, intact: bool) -> Result<u64, String> {
        match record {
            Record::Change(change) if is_stamp(record) => Ok(change.stand.position.checksum),
            Record::Change(change) => {
                replica.apply(&change.body[..]).map_err(error_text)?;
                Ok(change.stand.position.checksum)
            }
            Record::Replaced { change, aside, .. } => {
                let alike = replica.checksum() == change.stand.position.checksum;
                if *aside && intact && !alike && replica.page_size() > 0 {
                    let name = quarantine::name(&self.thread.path, replica.checksum());
                    replica.set_aside(&name).map_err(error_text)?;
                    self.report_quarantined(name);
                }
                let to = change.stand.position;
                let file = File::open(fetched(&self.thread.folder, to)).map_err(error_text)?;
                replica.apply(BufReader::new(file)).map_err(error_text)?;
                Ok(to.checksum)
            }
            Record::Promised(_) | Record::Kept(_) | Record::Lost => Ok(replica.checksum()),
        }
    }

    /// Logs and reports a newly quarantined database, and deletes the oldest ones.
    fn report_quarantined(&self, file: PathBuf) {
        warn!(file = %file.display(), "quarantined a database that diverged from the other replicas");
        quarantine::prune(&self.thread.path);
        self.thread.found.send_modify(|found| found.quarantined = Some(file));
    }

    fn verify(&mut self) -> FileResult {
        let FileMode::Copy(replica) = &mut self.mode else { return Ok(()) };
        match replica.verify() {
            Err(Error::Changed(_)) => Err(self.mark_lost()?),
            verified => verified.map_err(error_text),
        }
    }

    fn has_all(&mut self, change_id: ChangeId) -> FileResult {
        let checksum = match &self.mode {
            FileMode::Copy(replica) => replica.checksum(),
            FileMode::Program(_) => return Ok(()),
            FileMode::Nothing => return Err(error_text(Error::Missing(self.thread.path.clone()))),
        };
        if checksum != change_id.position.checksum {
            let (path, txid) = (self.thread.path.clone(), change_id.position.txid);
            return Err(error_text(Error::Differs { path, txid }));
        }
        self.fsync()
    }

    /// Hands the file to a program and starts capturing its commits.
    fn attach(&mut self, change_id: ChangeId) -> FileResult {
        self.has_all(change_id)?;
        if let FileMode::Program(_) = &self.mode {
            // The program is being restarted and the file is still attached.
            return Ok(());
        }
        let FileMode::Copy(replica) = std::mem::replace(&mut self.mode, FileMode::Nothing) else {
            unreachable!("`has_all` succeeded, so a replica is open")
        };
        let capture = match Capture::follow(replica, change_id.position.txid) {
            Err(Error::Changed(_)) => return Err(self.mark_lost()?),
            capture => capture.map_err(error_text)?,
        };
        offline::record_attached(&self.thread.folder, &self.thread.path).map_err(error_text)?;
        // Remove the mark only now: a file that was changed externally must not be mistaken for a
        // program's.
        AppliedMark::remove(&self.thread.folder).map_err(error_text)?;
        (self.mode, self.wrote_last) = (FileMode::Program(capture), true);
        self.thread.resolve_edit()?;
        self.thread.found.send_modify(|found| found.unsynced_commits = false);
        Ok(())
    }

    /// Passes the program's new commits to the state machine. Returns the last transaction ID.
    fn capture_commits(&mut self, reach: Reach) -> Result<u64, String> {
        let FileMode::Program(capture) = &mut self.mode else {
            return Err("the database is not attached to a program".to_owned());
        };
        loop {
            let change = match capture.poll(reach) {
                Ok(Some(change)) => change,
                Ok(None) => return Ok(capture.position().txid),
                Err(error) => return Err(self.on_capture_error(&error)),
            };
            let position = change.position();
            let mut body = Vec::new();
            if change.bytes() <= MAX_BODY {
                let at = quorate_runtime_tokio::host::wall().0;
                body = change.write(at, body).map_err(error_text)?;
            }
            self.own.push_back(position);
            let body = body.into();
            self.thread.command(ReplicaCommand::Copy(Command::Changed { position, body }))?;
        }
    }

    /// Returns the message for a failed capture. A file whose WAL was deleted or damaged may be
    /// missing acknowledged commits, so it must be compared with the other replicas.
    fn on_capture_error(&self, error: &Error) -> String {
        let has_lost_wal = match error {
            Error::Replaced(path) => *path != self.thread.path,
            other => matches!(other, Error::Damaged { .. }),
        };
        if has_lost_wal && let Err(failure) = self.mark_lost() {
            return format!("{error}; {failure}");
        }
        error.to_string()
    }

    /// Captures the commit for which a program is blocked in an fsync. Returns its transaction ID.
    fn on_wal_fsync(&mut self) -> Result<u64, String> {
        // A program that does not fsync each commit fsyncs them later, when it closes the database.
        let before = self.read_unsynced()?;
        let after = self.capture_commits(Reach::Written)?;
        if after > before {
            self.thread.found.send_if_modified(|found| std::mem::take(&mut found.unsynced_commits));
        }
        Ok(after)
    }

    /// Captures commits that became visible without passing the commit gate, and records that such
    /// commits exist. Returns the last transaction ID.
    fn read_unsynced(&mut self) -> Result<u64, String> {
        let before = match &self.mode {
            FileMode::Program(capture) => capture.position().txid,
            FileMode::Nothing | FileMode::Copy(_) => 0,
        };
        let after = self.capture_commits(Reach::Committed)?;
        let escapes =
            |found: &mut FileStatus| !std::mem::replace(&mut found.unsynced_commits, true);
        if after > before && self.thread.found.send_if_modified(escapes) {
            mark::note_unsynced(&self.thread.folder).map_err(error_text)?;
            if !std::mem::replace(&mut self.warned, true) {
                let file = self.thread.path.display();
                warn!(%file, "{UNSYNCED_WARNING}");
            }
        }
        Ok(after)
    }

    /// Takes the file back after the program has exited, and resigns as the primary.
    fn detach(&mut self) -> FileResult {
        let was_lent = matches!(self.mode, FileMode::Program(_));
        if was_lent {
            self.capture_commits(Reach::Committed)?;
        }
        self.thread.command(ReplicaCommand::Copy(Command::Resign))?;
        if was_lent { self.back_to_replica() } else { Ok(()) }
    }

    /// Closes the file cleanly and records its fingerprint.
    fn close(&mut self, stopped: bool) -> FileResult {
        self.detach()?;
        self.fsync()?;
        let FileMode::Copy(replica) = &self.mode else { return Ok(()) };
        let flags = (stopped, self.wrote_last);
        let FileThread { folder, path, .. } = &self.thread;
        offline::close(folder, path, replica.checksum(), flags).map_err(error_text)
    }

    /// Brings the pages gathered for another replica up to date, and returns them with the history.
    fn complete(&mut self, gathered: Gathered) -> Result<(Gathered, History), String> {
        if let FileMode::Program(_) = &self.mode {
            self.capture_commits(Reach::Written)?;
        }
        let me = self.thread.me;
        let trusted =
            move |it: &ReplicaMachine| it.is_trusted(me).then(|| it.copy.own_history().clone());
        let history = self.thread.query(trusted)?.ok_or_else(|| self.lost_error())?;
        let position = history.stand().position;
        let is_current = match &self.mode {
            FileMode::Copy(replica) => replica.checksum() == position.checksum,
            FileMode::Program(capture) => capture.position() == position,
            FileMode::Nothing => false,
        };
        if !is_current {
            return Err("the database has just changed".to_owned());
        }
        Ok((self.fill(gathered, position.txid)?, history))
    }

    /// Brings the pages gathered for a backup up to date with all changes that preceded this job.
    fn snapshot(&mut self, gathered: Gathered, alone: bool) -> Result<Gathered, String> {
        if let FileMode::Program(_) = &self.mode {
            self.capture_commits(Reach::Written)?;
        }
        if !alone && self.thread.query(|machine| machine.copy.is_lost())? {
            return Err(self.lost_error());
        }
        self.fill(gathered, 1)
    }

    fn lost_error(&self) -> String {
        format!("{} is not the replicated database on this node", self.thread.path.display())
    }

    /// Updates the gathered pages to the file's current state, which has the transaction ID `txid`.
    fn fill(&mut self, mut gathered: Gathered, txid: u64) -> Result<Gathered, String> {
        let completed = match &self.mode {
            FileMode::Copy(replica) => replica.complete(&mut gathered, txid),
            FileMode::Program(capture) => capture.complete(&mut gathered),
            FileMode::Nothing => return Err(self.thread.why_unusable()),
        };
        self.damaged |=
            matches!(&completed, Err(error) if error.kind() == io::ErrorKind::InvalidData);
        completed.map(|()| gathered).map_err(error_text)
    }

    /// Performs the periodic work.
    fn poll(&mut self) -> FileResult {
        match &self.mode {
            FileMode::Program(_) => {
                self.read_unsynced()?;
                if self.settled.elapsed() >= FSYNC_INTERVAL {
                    self.settled = Instant::now();
                    // The program's file is authoritative, so no record needs to be replayed into
                    // it.
                    self.settled(u64::MAX);
                }
                Ok(())
            }
            FileMode::Copy(_) => self.fsync(),
            // The file may have been created in the meantime.
            FileMode::Nothing => self.adopt_file(),
        }
    }

    /// Fsyncs the applied changes, so that their records can be deleted from the log.
    fn fsync(&mut self) -> FileResult {
        let FileMode::Copy(replica) = &mut self.mode else { return Ok(()) };
        if self.damaged || !self.dirty && !replica.is_untouched() {
            // Failing reopens the replica, which reads and compares the whole file.
            let path = self.thread.path.display();
            return Err(format!("another process has written to {path}, so it will be read again"));
        }
        if std::mem::take(&mut self.dirty) {
            replica.settle().map_err(error_text)?;
            let (page_size, checksum) = (replica.page_size(), replica.checksum());
            self.mark(self.applied, page_size, checksum)?;
            self.settled(self.applied);
        }
        Ok(())
    }

    /// Notifies the host that the file no longer needs the records before `applied`.
    fn settled(&self, applied: u64) {
        let forget = move |edge: &mut ReplicaEdge, actions: &mut Actions<'_, ReplicaMachine>| {
            edge.trim_log(applied, actions);
        };
        // The host may already have stopped.
        let _ = self.thread.runtime.block_on(self.thread.handle.tell_edge(forget));
    }

    fn mark(&self, applied: u64, page_size: u32, checksum: u64) -> FileResult {
        AppliedMark { applied, page_size, checksum }.write(&self.thread.folder).map_err(error_text)
    }
}
