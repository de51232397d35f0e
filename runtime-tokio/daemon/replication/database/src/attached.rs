//! The files of a database that programs are using, and the locks that keep its WAL readable.
//!
//! We hold the locks of a long-lived SQLite connection:
//!
//! | lock | held | purpose |
//! |---|---|---|
//! | `SHARED` on the database | always | the last connection to close does not remove the WAL |
//! | `IN_USE` | while the index is valid | the next connection does not rebuild the index, which would discard the checkpoint state |
//! | one of `SLOTS` | while the WAL may have unread frames | the WAL does not restart. In a lent database, checkpoints also stop at the unread frames |
//! | `FILE_READER` | instead of a slot, once all frames are read and checkpointed | the WAL can restart, but only once |
//!
//! While the index is invalid we hold none of its locks, because SQLite 3.31 needs all slots to
//! rebuild it.

use std::io::{self, Seek};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_platform::fs::{self, File, OpenOptions, Permissions};
use quorate_replication::tail::WalIndexState;

use crate::checksum::{Sums, is_blank, page_sum};
use crate::error::{Error, IoContext};
use crate::header::DatabaseHeader;
use crate::image::file_page;
use crate::index;
use crate::locks::{self, LockOp, lock};
use crate::log::{self, Evidence, Pending, Source, WalPosition};
use crate::open_file::{Opened, sidecar, with_suffix};

/// Number of attempts to take a lock that programs hold only briefly.
const TRIES: u32 = 100;

/// The state of the WAL index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Index {
    /// No program has the database open, and the next one rebuilds the index from the WAL.
    Unused,
    /// A program is writing or rebuilding the index.
    Changing,
    Valid(WalIndexState, Evidence),
}

/// A database's open files and the locks held on them.
#[derive(Debug)]
pub(crate) struct Attached {
    path: PathBuf,
    log_path: PathBuf,
    index_path: PathBuf,
    pub(crate) database: Opened,
    pub(crate) log: Option<Opened>,
    pub(crate) index: Option<Opened>,
    pub(crate) page_size: u32,
    /// Whether a replica handed the database to a program. Removing or replacing any of its files
    /// is then an error rather than a change.
    pub(crate) is_lent: bool,
    /// The reader slot that is locked.
    slot: Option<i64>,
    /// The read mark that we gave that slot, if any.
    read_mark: Option<u32>,
    /// Whether the checkpoint lock is held, so that no WAL checkpoint can run until the next poll.
    pub(crate) checkpoints_blocked: bool,
    /// Whether `IN_USE` is held.
    is_joined: bool,
    /// Whether `FILE_READER` is held.
    is_parked: bool,
    /// Whether the index was created after we attached, so that it cannot be left over from a power
    /// failure.
    is_recent: bool,
    /// The database file's modification time, recorded while no lock kept the WAL from restarting.
    unguarded: Option<SystemTime>,
    /// The WAL's identity and its number of committed frames when frames were marked during a write
    /// transaction.
    marked_during: Option<(u64, u32)>,
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.unlock();
    }
}

impl Attached {
    /// Opens the files and takes the shared lock, without reading the WAL.
    pub(crate) fn to(path: &Path) -> Result<Attached, Error> {
        let database = Opened::open(path, false).doing("open", path)?;
        let database = database.ok_or_else(|| Error::Missing(path.to_owned()))?;
        // Check the header before locking, because the lock would block a program that is about to
        // change the journal mode.
        DatabaseHeader::read(&database.file, path)?;
        if !lock(&database.file, LockOp::Share, &locks::SHARED).doing("lock", path)? {
            let what = "a program has an exclusive lock on it, as with `PRAGMA locking_mode=EXCLUSIVE`, or is closing it";
            return Err(Error::Locked { path: path.to_owned(), what });
        }
        let page_size = DatabaseHeader::read(&database.file, path)?.page_size;
        let [log_path, index_path] = ["-wal", "-shm"].map(|end| sidecar(path, end));
        Ok(Attached {
            path: path.to_owned(),
            log: None,
            index: Opened::open(&index_path, true).doing("open", &index_path)?,
            log_path,
            index_path,
            database,
            page_size,
            is_lent: false,
            slot: None,
            read_mark: None,
            checkpoints_blocked: false,
            is_joined: false,
            is_parked: false,
            is_recent: false,
            unguarded: None,
            marked_during: None,
        })
    }

    /// Releases all locks permanently.
    pub(crate) fn unlock(&self) {
        for opened in self.index.iter().chain([&self.database]) {
            locks::free(&opened.file);
        }
    }

    /// Opens the WAL and its index if they have appeared or been replaced.
    pub(crate) fn open_sidecars(&mut self) -> Result<(), Error> {
        if self.is_lent {
            self.check_sidecars()?;
        }
        // A lent file that is deleted just after that check stays open, so the next check reports it.
        let renew = |opened: &mut Option<Opened>, path: &Path, writable| {
            if self.is_lent && opened.is_some() {
                return Ok(false);
            }
            Opened::renew(opened, path, writable).doing("open", path)
        };
        renew(&mut self.log, &self.log_path, false)?;
        if renew(&mut self.index, &self.index_path, true)? {
            (self.slot, self.checkpoints_blocked, self.is_joined, self.is_parked) =
                (None, false, false, false);
            self.is_recent = true;
        }
        Ok(())
    }

    /// Fails if the WAL or its index was removed. SQLite never does that under our `SHARED` lock, and
    /// the remaining files may look like a valid database without the latest commits.
    fn check_sidecars(&self) -> Result<(), Error> {
        for (opened, path) in [(&self.log, &self.log_path), (&self.index, &self.index_path)] {
            if let Some(opened) = opened
                && opened.was_replaced(path).doing("inspect", path)?
            {
                // Other replicas, if there are any, also have the commits.
                let _ = self.restore_wal();
                return Err(Error::Replaced(path.clone()));
            }
        }
        Ok(())
    }

    /// Recreates a deleted WAL from our open descriptor, unless a connection has started a new one.
    fn restore_wal(&self) -> io::Result<()> {
        let is_deleted = fs::lookup(&self.log_path)?.is_none();
        let Some(Opened { file, .. }) = self.log.as_ref().filter(|_| is_deleted) else {
            return Ok(());
        };
        let temporary = with_suffix(&self.log_path, ".tmp");
        // What cannot be removed makes the creation fail.
        let _ = fs::remove_file(&temporary);
        let write = |mut deleted: &File| {
            let mut copy = fs::create_new(&temporary)?;
            let original = deleted.metadata()?;
            copy.set_permissions(Permissions::from_mode(original.mode() & 0o777))?;
            if copy.metadata()?.uid() == 0 {
                fchown(&copy, Some(original.uid()), Some(original.gid()))?;
            }
            deleted.rewind()?;
            io::copy(&mut deleted, &mut copy)?;
            copy.sync_all()?;
            fs::hard_link(&temporary, &self.log_path)
        };
        write(file).and(fs::remove_file(&temporary))
    }

    /// Reads the index. If it is valid, takes the locks that keep the WAL from restarting. If not,
    /// programs remain free to rebuild it.
    pub(crate) fn join(&mut self) -> io::Result<Index> {
        let Some(Opened { file, .. }) = &self.index else { return Ok(Index::Unused) };
        if !self.is_joined {
            let is_in_use = index::is_in_use(file)?;
            let is_valid = (is_in_use || self.is_recent) && index::read_state(file)?.is_some();
            if !is_valid {
                return Ok(if is_in_use { Index::Changing } else { Index::Unused });
            }
            if !lock(file, LockOp::Share, &locks::IN_USE)? {
                return Ok(Index::Changing);
            }
            self.is_joined = true;
        }
        self.pin_wal()?;
        // If no slot could be locked, the WAL is restarting right now.
        let (Some(Opened { file, .. }), Some(_)) = (&self.index, self.slot) else {
            return Ok(Index::Changing);
        };
        // Test the lock before reading the header, because a writer publishes its commit and then
        // unlocks.
        let is_writing = locks::is_held(file, &locks::WRITE)?;
        let Some((state, mut evidence)) = index::header(file)? else {
            if !is_writing && !locks::is_held(file, &locks::WRITE)? {
                self.leave()?;
            }
            return Ok(Index::Changing);
        };
        self.marked_during = self.marked_during.filter(|_| is_writing);
        evidence.pending = Some(match is_writing {
            false => Pending::Nothing,
            true if self.marked_during == Some((state.log, state.frames)) => Pending::All,
            true => Pending::Unmarked,
        });
        Ok(Index::Valid(state, evidence))
    }

    /// Releases the locks of an index whose writer died while it changed the header.
    fn leave(&mut self) -> io::Result<()> {
        self.unguarded = self.unguarded.or(Some(self.database.file.metadata()?.modified()?));
        self.index.iter().for_each(|index| locks::free(&index.file));
        (self.slot, self.checkpoints_blocked, self.is_joined, self.is_parked) =
            (None, false, false, false);
        Ok(())
    }

    /// Returns whether a WAL checkpoint ran since the previous call while nothing kept the WAL from
    /// restarting.
    pub(crate) fn missed_checkpoint(&mut self) -> io::Result<bool> {
        if self.is_joined && self.unguarded.is_none() {
            return Ok(false);
        }
        let modified = self.database.file.metadata()?.modified()?;
        let before = std::mem::replace(&mut self.unguarded, (!self.is_joined).then_some(modified));
        Ok(before.is_some_and(|before| before != modified))
    }

    /// Returns whether the database file may contain more than the first `frames` frames of the WAL
    /// `log`.
    pub(crate) fn may_have_checkpointed(&self, log: u64, frames: u32) -> io::Result<bool> {
        match &self.index {
            Some(index) if self.is_joined => index::is_copied_beyond(&index.file, log, frames),
            _ => self.index_path.try_exists(),
        }
    }

    /// Returns whether another process holds the checkpoint lock.
    pub(crate) fn is_checkpointing(&self) -> io::Result<bool> {
        self.index
            .as_ref()
            .map_or(Ok(false), |index| locks::is_held(&index.file, &locks::CHECKPOINT))
    }

    /// Reads the index without changing any locks.
    pub(crate) fn read_index(&self) -> io::Result<Option<WalIndexState>> {
        self.index.as_ref().map_or(Ok(None), |index| index::read_state(&index.file))
    }

    /// Allows the WAL to restart once, provided that the index still equals `state`. Returns whether
    /// it does.
    pub(crate) fn park(&mut self, state: WalIndexState) -> io::Result<bool> {
        let Some(Opened { file, .. }) = &self.index else { return Ok(false) };
        if !lock(file, LockOp::Share, &locks::FILE_READER)? {
            return Ok(false);
        }
        self.is_parked = true;
        let is_unchanged = index::read_state(file)? == Some(state);
        if is_unchanged {
            self.free_slot()?;
        } else {
            self.pin_wal()?;
        }
        Ok(is_unchanged)
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// Marks blank frames of the WAL that contains `position`. Returns `false` if that is not safe,
    /// because the WAL could restart meanwhile.
    pub(crate) fn mark(&mut self, position: &WalPosition, frames: &[u32]) -> io::Result<bool> {
        if frames.is_empty() {
            return Ok(true);
        }
        let (Some(index), Some(_)) = (&self.index, self.slot) else { return Ok(false) };
        let file = fs::open_with(OpenOptions::new().read(true).write(true), &self.log_path)?;
        if log::start(&file)?.is_none_or(|start| start.log != position.log) {
            return Ok(false);
        }
        log::mark(&file, position, frames)?;
        let state = index::read_state(&index.file)?;
        self.marked_during = state.map(|state| (state.log, state.frames));
        Ok(true)
    }

    /// Keeps the WAL from restarting by locking a reader slot, preferably one that does not block
    /// WAL checkpoints.
    pub(crate) fn pin_wal(&mut self) -> io::Result<()> {
        // Connections lock a slot exclusively for a moment to move its mark, and all of them to restart the WAL.
        for _ in 0..TRIES {
            self.take_slot()?;
            if let (Some(_), Some(index)) = (self.slot, &self.index) {
                if std::mem::take(&mut self.is_parked) {
                    lock(&index.file, LockOp::Free, &locks::FILE_READER)?;
                }
                break;
            }
            std::thread::yield_now();
        }
        Ok(())
    }

    fn take_slot(&mut self) -> io::Result<()> {
        let Some(Opened { file, .. }) = &self.index else { return Ok(()) };
        if let Some(slot) = self.slot
            && (self.read_mark.is_some() || index::is_unused(file, slot)?)
        {
            return Ok(());
        }
        self.read_mark = None;
        let others = locks::SLOTS.into_iter().filter(|slot| Some(*slot) != self.slot);
        let mut any = self.slot;
        for slot in others {
            if !lock(file, LockOp::Share, &(slot..slot + 1))? {
                continue;
            }
            let better = index::is_unused(file, slot)?;
            if better || any.is_none() {
                let before = any.replace(slot);
                before
                    .map_or(Ok(true), |before| lock(file, LockOp::Free, &(before..before + 1)))?;
            } else {
                lock(file, LockOp::Free, &(slot..slot + 1))?;
            }
            if better {
                break;
            }
        }
        self.slot = any;
        Ok(())
    }

    /// Lets checkpoints copy the frames up to `last`, or all of them. Like any reader, it keeps its
    /// old read mark while other readers hold every slot.
    pub(crate) fn limit_checkpoints(&mut self, last: Option<u32>) -> io::Result<()> {
        let (Some(Opened { file, .. }), Some(held)) = (&self.index, self.slot) else {
            return Ok(());
        };
        if self.read_mark == last {
            return Ok(());
        }
        for slot in locks::SLOTS {
            if !lock(file, LockOp::Own, &(slot..slot + 1))? {
                continue;
            }
            index::set_read_mark(file, slot, last.unwrap_or(index::UNUSED))?;
            lock(file, LockOp::Share, &(slot..slot + 1))?;
            if slot != held {
                lock(file, LockOp::Free, &(held..held + 1))?;
            }
            self.slot = Some(slot);
            self.read_mark = last;
            break;
        }
        Ok(())
    }

    pub(crate) fn free_slot(&mut self) -> io::Result<()> {
        if let (Some(slot), Some(index)) = (self.slot.take(), &self.index) {
            lock(&index.file, LockOp::Free, &(slot..slot + 1))?;
        }
        Ok(())
    }

    /// Prevents WAL checkpoints until the next poll. Returns `false` if one is running. The wait
    /// for it is short, because a program may be blocked in the middle of a checkpoint until this
    /// poll ends.
    pub(crate) fn stop_checkpoints(&mut self) -> io::Result<bool> {
        let Some(Opened { file, .. }) = &self.index else { return Ok(true) };
        for _ in 0..TRIES {
            if lock(file, LockOp::Own, &locks::CHECKPOINT)? {
                self.checkpoints_blocked = true;
                return Ok(true);
            }
            std::thread::yield_now();
        }
        Ok(false)
    }

    pub(crate) fn free_checkpoints(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.checkpoints_blocked)
            && let Some(index) = &self.index
        {
            lock(&index.file, LockOp::Free, &locks::CHECKPOINT)?;
        }
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads a page and verifies it against its recorded checksum.
    pub(crate) fn page(
        &self,
        sums: &Sums,
        number: u32,
        source: &Source,
        data: &mut Vec<u8>,
    ) -> io::Result<()> {
        data.resize(self.page_size as usize, 0);
        match (source, &self.log) {
            (Source::Held(bytes), _) => data.copy_from_slice(bytes),
            (Source::Frame(frame), Some(log)) => log::page(&log.file, *frame, data)?,
            _ => file_page(&self.database.file, number, data)?,
        }
        if page_sum(number, data) == sums.get(number) {
            return Ok(());
        }
        if is_blank(number, sums.get(number), self.page_size) {
            data.fill(0);
            return Ok(());
        }
        let what = format!("page {number} of the database changed while it was being read");
        Err(io::Error::new(io::ErrorKind::InvalidData, what))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// A capture that forgot the WAL would find no commits, so the gate would let them all proceed.
    #[test]
    fn a_wal_that_is_deleted_at_any_moment_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("main.db");
        let mut header = b"SQLite format 3\0\x10\0\x02\x02".to_vec();
        header.resize(4_096, 0);
        fs::write(&path, header).unwrap();
        for end in ["-wal", "-shm"].repeat(100) {
            let deleted = sidecar(&path, end);
            fs::write(&deleted, []).unwrap();
            let mut files = Attached::to(&path).unwrap();
            files.is_lent = true;
            files.open_sidecars().unwrap();
            std::thread::scope(|scope| {
                let deletion = scope.spawn(|| fs::remove_file(&deleted).unwrap());
                while !deletion.is_finished() && files.open_sidecars().is_ok() {}
            });
            // The first report restores a WAL as another file, so it is reported again.
            assert!(matches!(files.open_sidecars(), Err(Error::Replaced(_))), "{end}");
        }
    }
}
