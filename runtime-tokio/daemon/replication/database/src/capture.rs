//! Captures a database's commits while a program writes to it.
//!
//! Commits are in the WAL, up to the frame given by the WAL index. [`Capture::poll`] reads on from
//! where it stopped, and returns the changed pages. The WAL must not restart in the meantime, so
//! the capture holds a reader lock, which does not keep WAL checkpoints from what it has read.
//! [`quorate_replication::tail`] decides when the lock may be released, and how to verify
//! afterwards that nothing was missed.
//!
//! Whenever commits were missed, all pages are read and compared with their checksums. So after
//! writes that no capture observed, or after the file was replaced, the change contains only the
//! pages that differ. The exception is a file that a replica has lent: see `verify`.
//!
//! `attached` describes the locks, and `log` describes commits without checksums.
//!
//! SQLite's hooks are no alternative, because they work only in the connection that writes. A FUSE
//! file system would slow down all of the program's I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_replication::Position;
use quorate_replication::tail::{Tail, WalIndexState};

use crate::attached::{Attached, Index};
pub use crate::change::Change;
use crate::change::ChangedPages;
use crate::checksum::{Captured, Pages, Sums, lock_page, page_sum};
use crate::error::{Error, IoContext};
use crate::folder::Folder;
use crate::log::{self, Batch, Evidence, Pending, Source, WalPosition};
use crate::page_diff::Gathered;
use crate::replica::Replica;
use crate::{recovery, survey};

mod verify;

/// Number of frames from which the capture tries to let the WAL restart. It is SQLite's default
/// threshold for a WAL checkpoint.
const RESTART_THRESHOLD_FRAMES: u32 = 1_000;
/// Maximum time that a poll waits for a chance to let a long WAL restart.
const RESTART_WAIT: Duration = Duration::from_millis(2);
/// Maximum time that a commit waits for a program that is in the middle of changing the WAL index.
const INDEX_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects the commits that a poll includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Only the commits that are visible to other programs.
    Committed,
    /// Also a commit that is written but not yet visible, because it is waiting at the commit
    /// gate. For the caller that is blocking it.
    Written,
}

/// Counters of notable events in a capture.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of WAL restarts across which nothing was missed.
    pub restarts: u64,
    /// Number of times that all pages were compared because commits may have been missed.
    pub compared: u64,
}

/// Captures the commits to a database. After an error, open a new capture, which detects what was
/// missed.
#[derive(Debug)]
pub struct Capture {
    files: Attached,
    /// The position up to which the WAL has been read.
    wal_position: Option<WalPosition>,
    /// The end of the committed frames, if `wal_position` is beyond what the index reports as committed.
    ahead: Option<WalPosition>,
    /// The last frame of each page in the WAL, up to `wal_position`.
    logged: BTreeMap<u32, u32>,
    /// The pages that belong to the database although no commit has written them.
    unwritten: BTreeSet<u32>,
    /// The position up to which the current pass has verified the WAL.
    verified: Option<WalPosition>,
    /// Whether the WAL may have blank frames that were never read, and so have no mark.
    needs_sweep: bool,
    /// Whether blank frames were read since the index was last fsynced.
    needs_index_sync: bool,
    /// Whether the last commit was found only after it had become visible.
    was_ungated: bool,
    tail: Tail,
    sums: Sums,
    txid: u64,
    before: Option<WalIndexState>,
    counts: Counts,
}

impl Drop for Capture {
    fn drop(&mut self) {
        // Our lock prevented the last connection's final WAL checkpoint. A database from a replica
        // is checkpointed when the replica takes it back.
        if !self.files.is_lent
            && self.wal_position.is_some_and(|position| position.is_beyond_recovery())
        {
            self.files.unlock();
            // If this fails, the next capture tries again.
            let _ = recovery::rescue(self.files.path());
        }
    }
}

impl Capture {
    /// Starts capturing the database at `path`. First brings `folder` up to date, by adding either
    /// the whole database or the pages that differ.
    pub fn open(path: &Path, folder: &Folder) -> Result<Capture, Error> {
        let newest = folder.newest()?;
        recovery::rescue(path)?;
        let mut capture = Capture::attach(path)?;
        let survey = survey::survey(&mut capture.files)?;
        let old = match newest {
            None => None,
            Some(newest) if newest.checksum == survey.sums.total() => Some(survey.sums.clone()),
            Some(_) => match folder.sums() {
                Ok(image) => (image.page_size == capture.files.page_size).then_some(image.sums),
                // A state that cannot be restored is unusable as a base, so save the whole
                // database.
                Err(Error::BadChange { .. } | Error::Differs { .. } | Error::NotKept { .. }) => {
                    None
                }
                Err(error) => return Err(error),
            },
        };
        let has_sums = old.is_some();
        capture.sums = old.unwrap_or_default();
        capture.txid = newest.map_or(0, |newest| newest.txid);
        if let Some(found) = capture.adopt(survey, has_sums)? {
            folder.add(&capture.change(found))?;
        }
        capture.files.free_checkpoints().doing("unlock", path)?;
        Ok(capture)
    }

    /// Hands a replica's file to a program, which may open it once this returns, and captures the
    /// commits after the replica's last change `txid`. From then on, replacing the file, its WAL
    /// or its WAL index is an error, because the program still has the old one open.
    pub fn follow(replica: Replica, txid: u64) -> Result<Capture, Error> {
        let (path, sums, verified) = replica.into_unlocked()?;
        let mut capture = Capture::attach(&path)?;
        let survey = match survey::of_verified(&mut capture.files, &sums, verified)? {
            Some(survey) => survey,
            None => survey::survey(&mut capture.files)?,
        };
        if survey.sums.total() != sums.total() {
            return Err(Error::Changed(path));
        }
        (capture.sums, capture.txid, capture.files.is_lent) = (sums, txid, true);
        capture.adopt(survey, true)?;
        capture.files.free_checkpoints().doing("unlock", &path)?;
        Ok(capture)
    }

    /// Updates the pages gathered for another replica to the state that was last captured.
    pub fn complete(&self, gathered: &mut Gathered) -> io::Result<()> {
        let page = |number: u32, data: &mut Vec<u8>| self.read_page(number, 0, data);
        gathered.complete((self.files.page_size, &self.sums), self.txid, page)
    }

    /// Opens the files, without reading the WAL.
    fn attach(path: &Path) -> Result<Capture, Error> {
        Ok(Capture {
            files: Attached::to(path)?,
            wal_position: None,
            ahead: None,
            logged: BTreeMap::new(),
            unwritten: BTreeSet::new(),
            verified: None,
            needs_sweep: false,
            needs_index_sync: false,
            was_ungated: false,
            tail: Tail::default(),
            sums: Sums::default(),
            txid: 0,
            before: None,
            counts: Counts::default(),
        })
    }

    /// Returns the checksums of the database's pages as of the last poll.
    #[must_use]
    pub fn pages(&self) -> Pages {
        Pages { size: self.files.page_size, sums: self.sums.all().to_vec() }
    }

    /// Returns the state as of the last poll, for [`Replica::take_captured`].
    #[must_use]
    pub fn captured(&self) -> Captured {
        let recent = self.logged.keys().chain(&self.unwritten).copied().collect();
        Captured { page_size: self.files.page_size, sums: self.sums.clone(), recent }
    }

    /// Returns the page size, in bytes.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.files.page_size
    }

    /// Returns the database's position as of the last poll.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { txid: self.txid, checksum: self.sums.total() }
    }

    fn change(&self, found: ChangedPages) -> Change<'_> {
        Change { files: &self.files, sums: &self.sums, position: self.position(), found }
    }

    /// Returns the capture's counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns the commits since the last poll, or `None` if there are none. Write the change out
    /// before the next poll, and poll again within about a second: until then the capture may hold
    /// a lock that a program needs in order to start.
    pub fn poll(&mut self, reach: Reach) -> Result<Option<Change<'_>>, Error> {
        let found = self.read_on(reach)?;
        Ok(found.map(|found| self.change(found)))
    }

    /// Polls once, and adds any change to `folder`.
    pub fn save(&mut self, folder: &Folder) -> Result<Option<Position>, Error> {
        self.poll(Reach::Committed)?.map(|change| folder.add(&change)).transpose()
    }

    fn read_on(&mut self, reach: Reach) -> Result<Option<ChangedPages>, Error> {
        let path = self.files.path().to_owned();
        let mut deadline = None;
        loop {
            let found = match self.read_once(reach, &path)? {
                PollResult::Nothing => return Ok(None),
                PollResult::Batch(batch) => return Ok(self.apply_batch(batch)),
                PollResult::Replaced if self.files.is_lent => return Err(Error::Replaced(path)),
                PollResult::Replaced => self.reopen()?,
                PollResult::Damaged => return Err(Error::Changed(path)),
                cause @ (PollResult::Unsure | PollResult::Written) => {
                    self.counts.compared += 1;
                    let survey = survey::survey(&mut self.files)?;
                    let is_written = matches!(cause, PollResult::Written);
                    if self.files.is_lent
                        && !self.explains(&survey, is_written).doing("read the WAL of", &path)?
                    {
                        return Err(Error::Changed(path));
                    }
                    self.adopt(survey, true)?
                }
                PollResult::Later => None,
            };
            // A full scan stops at the last published commit. For a caller that is blocking a
            // commit, `None` must mean that nothing is pending.
            if found.is_some() || reach == Reach::Committed {
                return Ok(found);
            }
            if *deadline.get_or_insert_with(|| Instant::now() + INDEX_TIMEOUT) < Instant::now() {
                return Err(Error::Locked {
                    path,
                    what: "its WAL index did not become consistent in time",
                });
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }

    fn read_once(&mut self, reach: Reach, path: &Path) -> Result<PollResult, Error> {
        if self.files.database.was_replaced(path).doing("inspect", path)? {
            return Ok(PollResult::Replaced);
        }
        self.files.open_sidecars()?;
        let is_idle = reach == Reach::Committed && self.files.is_parked();
        if is_idle && self.files.read_index().doing("read", path)? == self.before {
            return Ok(PollResult::Nothing);
        }
        // Take the lock that keeps the WAL from restarting before releasing the one that blocks
        // checkpoints.
        let index = self.files.join().doing("lock", path)?;
        self.files.free_checkpoints().doing("unlock", path)?;
        let (state, evidence) = match index {
            Index::Unused => (None, Evidence::default()),
            Index::Changing => return Ok(PollResult::Later),
            Index::Valid(state, evidence) => (Some(state), evidence),
        };
        if self.files.missed_checkpoint().doing("read", path)? {
            return Ok(PollResult::Written);
        }
        if self.files.log.is_none()
            && evidence.pending.is_some_and(|pending| pending != Pending::Nothing)
        {
            // The WAL may have been created just now.
            self.files.open_sidecars()?;
            if self.files.log.is_none() {
                let what = "its -wal file was removed while a program was writing to it".to_owned();
                return Err(Error::Damaged { path: path.to_owned(), what });
            }
        }
        let read = self.read_log(reach, state, evidence).doing("read the WAL of", path)?;
        if matches!(&read, PollResult::Batch(batch) if batch.size.is_some()) {
            self.was_ungated = reach == Reach::Committed;
        }
        if let Some(state) = state.filter(|_| self.files.is_lent) {
            self.files.limit_checkpoints(self.checkpoint_limit(state)).doing("lock", path)?;
        }
        let needs_log = matches!(&read, PollResult::Batch(batch) if !batch.is_buffered());
        if let Some(state) = state.filter(|_| !needs_log && !matches!(read, PollResult::Unsure)) {
            self.allow_restart(reach, state).doing("unlock", path)?;
        }
        Ok(read)
    }

    fn read_log(
        &mut self,
        reach: Reach,
        state: Option<WalIndexState>,
        evidence: Evidence,
    ) -> io::Result<PollResult> {
        let start = match &self.files.log {
            Some(log) => log::start(&log.file)?,
            None => None,
        };
        // The first commit to an empty WAL may choose new salts, which the index has only once that commit is published.
        let is_unpublished = |start: &WalPosition, state: WalIndexState| {
            reach == Reach::Written
                && state.frames == 0
                && !log::is_superseded(start.log, state.log)
        };
        let current = start.filter(|start| {
            state.is_none_or(|state| state.log == start.log || is_unpublished(start, state))
        });
        let (Some(start), Some(log)) = (current, &self.files.log) else {
            // Without a WAL, nothing was committed. The WAL that the index refers to may be about
            // to be started.
            let is_empty = state.is_none_or(|state| state.frames == 0 && self.tail.read(&state, 0));
            return Ok(if is_empty { PollResult::Nothing } else { PollResult::Unsure });
        };
        // Until a WAL has a commit, another connection can rewrite its header with the same salts and another checksum.
        let mut read = self
            .wal_position
            .filter(|position| position.log == start.log && position.frame > 0)
            .unwrap_or(start);
        let committed = state.map_or(u32::MAX, |state| state.frames);
        let to = state.is_some().then_some(committed).filter(|_| reach == Reach::Committed);
        if let Some(base) = self.ahead {
            // Nothing has been published since. If the pending commit failed, the next commit
            // reverts it.
            let is_unchanged = |state: WalIndexState| match base.log == start.log {
                true => state.frames == base.frame,
                false => state.frames == 0 && self.tail.read(&state, 0),
            };
            if reach == Reach::Committed && state.is_some_and(is_unchanged) {
                return Ok(PollResult::Nothing);
            }
            let is_same_wal = base.log == start.log;
            let reread = is_same_wal.then(|| log::reread(&log.file, base, read, evidence));
            // Otherwise a commit that was read has failed and was overwritten by another.
            let Some(end) = reread.transpose()?.flatten() else { return Ok(PollResult::Unsure) };
            read = end;
        } else if committed < read.frame {
            // The index was rebuilt without some commits that were already read.
            return Ok(PollResult::Unsure);
        }
        if committed < read.frame {
            return Ok(PollResult::Nothing);
        }
        // After a restart, the WAL's commits are counted from its start.
        let is_new_wal = !self.tail.is_of(start.log);
        let mut batch = Batch::new(if is_new_wal { start } else { read });
        log::gather(&log.file, &mut batch, to, evidence)?;
        let end = batch.end.frame;
        let seen =
            state.unwrap_or(WalIndexState { log: start.log, frames: end, copied: 0, commits: 0 });
        if end < seen.frames || !self.tail.read(&seen, batch.commits) {
            return Ok(PollResult::Unsure);
        }
        if self.wal_position.is_some_and(|position| position.log != start.log) {
            self.logged.clear();
        }
        if self.builds_on_damage(&batch, seen, read.frame)? {
            return Ok(PollResult::Damaged);
        }
        self.counts.restarts += u64::from(is_new_wal && self.tail.is_of(start.log));
        let ahead = (end > seen.frames).then_some(batch.published);
        let before = std::mem::replace(&mut self.ahead, ahead);
        if !self.secure_blank_frames(&mut batch, evidence.committed)? {
            self.ahead = before;
            return Ok(PollResult::Unsure);
        }
        if state.is_some() && reach == Reach::Committed {
            self.allow_long_wal_restart(&mut batch, seen)?;
        }
        self.wal_position = Some(batch.end);
        self.logged.extend(&batch.frames);
        Ok(PollResult::Batch(batch))
    }

    /// Marks the blank frames that were read. Returns false if the WAL may have restarted while they were read.
    fn secure_blank_frames(&mut self, batch: &mut Batch, committed: u32) -> io::Result<bool> {
        // Until a WAL has a commit its salts can change, whatever lock we hold.
        let sweeps = self.needs_sweep && committed > 0;
        let unmarked = match &self.files.log {
            Some(log) if sweeps => log::unmarked(&log.file, &batch.end)?,
            _ => std::mem::take(&mut batch.unmarked),
        };
        batch.unmarked.clear();
        if !self.files.mark(&batch.end, &unmarked)? {
            return Ok(false);
        }
        self.needs_sweep &= !sweeps;
        self.needs_index_sync |= !unmarked.is_empty();
        if let Some(index) =
            self.files.index.as_ref().filter(|_| self.needs_index_sync && self.ahead.is_none())
        {
            // After a power failure, the index is the only evidence that the blank frames were
            // committed.
            index.file.sync_data()?;
            self.needs_index_sync = false;
        }
        Ok(true)
    }

    /// Lets a long WAL restart once all of it has been read and checkpointed.
    ///
    /// Under continuous writes that is true only briefly, after each checkpoint. The next commit
    /// then restarts the WAL, unless its transaction had already begun, in which case this waits
    /// for another chance.
    fn allow_long_wal_restart(
        &mut self,
        batch: &mut Batch,
        state: WalIndexState,
    ) -> io::Result<()> {
        // The simulated clock does not advance in a busy loop, so this one would never end.
        if cfg!(madsim) || state.frames < RESTART_THRESHOLD_FRAMES || self.before == Some(state) {
            return Ok(());
        }
        let started_at = Instant::now();
        while started_at.elapsed() < RESTART_WAIT {
            let now = self.files.read_index()?.filter(|now| now.log == state.log);
            let (Some(now), Some(log)) = (now, &self.files.log) else { return Ok(()) };
            log::gather(&log.file, batch, Some(now.frames), Evidence::up_to(now.frames))?;
            let read = batch.end.frame == now.frames && self.tail.read(&now, 0);
            self.needs_sweep |= !batch.unmarked.is_empty();
            if !read || !batch.is_buffered() || self.needs_sweep {
                return Ok(());
            }
            if self.tail.may_begin_anew(&now) && self.files.park(now)? {
                while self.files.read_index()? == Some(now) {
                    if started_at.elapsed() >= RESTART_WAIT {
                        return Ok(());
                    }
                    std::hint::spin_loop();
                }
                self.files.pin_wal()?;
            }
            std::hint::spin_loop();
        }
        Ok(())
    }

    /// Lets the WAL restart if none of its frames is still needed.
    fn allow_restart(&mut self, reach: Reach, state: WalIndexState) -> io::Result<()> {
        self.before = Some(state);
        if self.needs_sweep && state.frames > 0 {
            return Ok(());
        }
        match reach {
            // The call that the caller is blocking belongs to a checkpoint, and it will block
            // those of later checkpoints too, so no frame is checkpointed unread. A busy writer
            // restarts the WAL right after this checkpoint, long before the next poll.
            Reach::Written if self.ahead.is_none() && self.files.is_checkpointing()? => {
                self.files.free_slot()
            }
            Reach::Committed if self.tail.may_begin_anew(&state) => {
                // A checkpoint in RESTART or TRUNCATE mode waits for our slot even if the WAL is empty.
                if state.frames > 0 && self.ahead.is_none() || self.files.is_checkpointing()? {
                    self.files.park(state)?;
                }
                Ok(())
            }
            Reach::Written | Reach::Committed => Ok(()),
        }
    }

    /// Applies a batch of commits to the page checksums, and returns the pages that changed.
    fn apply_batch(&mut self, batch: Batch) -> Option<ChangedPages> {
        let size = batch.size?;
        let mut pages = batch.pages;
        pages.keys().for_each(|number| _ = self.unwritten.remove(number));
        // A page may belong to the database without ever having been written.
        for number in self.sums.len() + 1..=size {
            pages.entry(number).or_insert_with(|| {
                self.unwritten.insert(number);
                let data = vec![0; self.files.page_size as usize];
                (page_sum(number, &data), Source::Held(data))
            });
        }
        let resized = size != self.sums.len();
        self.sums.resize(size);
        let mut changed = Vec::new();
        for (number, (sum, source)) in pages {
            if number <= size
                && number != lock_page(self.files.page_size)
                && self.sums.set(number, sum)
            {
                changed.push((number, source));
            }
        }
        self.found(changed, resized, false)
    }

    /// Adopts the state found by a full scan. The change consists of the pages that differ from the
    /// previous checksums if those are `has_sums`, and otherwise of all pages.
    fn adopt(
        &mut self,
        survey: survey::Survey,
        has_sums: bool,
    ) -> Result<Option<ChangedPages>, Error> {
        let survey::Survey { sums, mut pages, frames, tail, place, .. } = survey;
        let differs = |number: &u32| !has_sums || self.sums.get(*number) != sums.get(*number);
        let mut changed: Vec<(u32, Source)> = (1..=sums.len())
            .filter(|number| *number != lock_page(self.files.page_size) && differs(number))
            .map(|number| {
                (number, pages.remove(&number).map_or(Source::File, |(_, source)| source))
            })
            .collect();
        let resized = self.sums.len() != sums.len();
        (self.sums, self.tail, self.wal_position, self.ahead) = (sums, tail, place, None);
        (self.needs_sweep, self.before, self.logged) = (true, None, frames);
        if changed.len() * self.files.page_size as usize <= log::MAX_BUFFERED_BYTES {
            self.load_pages(&mut changed).doing("read", self.files.path())?;
        }
        Ok(self.found(changed, resized, !has_sums))
    }

    /// Reads the changed pages into memory, so that WAL checkpoints can resume.
    fn load_pages(&mut self, changed: &mut [(u32, Source)]) -> io::Result<()> {
        for (number, source) in changed {
            let mut data = Vec::new();
            self.files.page(&self.sums, *number, source, &mut data)?;
            *source = Source::Held(data);
        }
        self.files.free_checkpoints()
    }

    fn found(
        &mut self,
        changed: Vec<(u32, Source)>,
        resized: bool,
        whole: bool,
    ) -> Option<ChangedPages> {
        if changed.is_empty() && !resized && !whole {
            return None;
        }
        self.txid += 1;
        Some(ChangedPages { first: if whole { 1 } else { self.txid }, changed })
    }

    /// Reopens the database after its file was replaced.
    fn reopen(&mut self) -> Result<Option<ChangedPages>, Error> {
        let mut reopened = Capture::attach(self.files.path())?;
        let has_sums = reopened.files.page_size == self.files.page_size;
        let (sums, txid, counts) = (std::mem::take(&mut self.sums), self.txid, self.counts);
        (reopened.sums, reopened.txid, reopened.counts) = (sums, txid, counts);
        *self = reopened;
        self.counts.compared += 1;
        let survey = survey::survey(&mut self.files)?;
        self.adopt(survey, has_sums)
    }
}

enum PollResult {
    Nothing,
    Batch(Batch),
    /// Commits may have been missed.
    Unsure,
    /// The database file was written while the WAL was free to restart.
    Written,
    /// A commit replaces a damaged page.
    Damaged,
    /// A program is changing the index.
    Later,
    /// The database file was replaced.
    Replaced,
}
