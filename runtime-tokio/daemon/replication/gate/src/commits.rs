//! Recognizes SQLite's commits among a program's system calls, whatever its `synchronous` setting.
//!
//! SQLite commits by writing frames to the WAL, optionally fsyncing it, and then publishing the
//! frames in shared memory. The last write is therefore the last call that always happens, that
//! precedes the commit's visibility, and whose failure SQLite reports. A call is blocked before it
//! is executed, so the gate writes the same bytes itself. The host can then capture the commit,
//! and the program's own write changes nothing.
//!
//! | blocked call | the gate | why |
//! |---|---|---|
//! | write of a commit frame's page, after its header | writes it, fsyncs the WAL | it completes the commit before SQLite 3.55 |
//! | write of a commit frame's header, after its page | the same | it does so from 3.55, and in any version if a transaction has overwritten its own frames, whose checksums are then added last |
//! | write of the first frame's page | fsyncs the WAL, without the host | under an old header, a partly overwritten WAL would be replayed |
//! | `ftruncate` of the database | fsyncs the database | it ends each complete checkpoint, after which the WAL may be overwritten |
//! | any other fsync of the WAL | | the gate may have been unable to inspect the writes |
//!
//! With these fsyncs, the local files survive a power failure as with `synchronous=FULL`. They must:
//! the node counts as a replica that has every acknowledged commit.
//!
//! A frame without a checksum does not show whether it is complete, or to which transaction it belongs.
//! So the gate withholds such a commit frame until it has written its page, and erases it if
//! another transaction begins in its place.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc;
use quorate_platform::fs::{self, File, Metadata};

use crate::barrier::{Barrier, Queue, Step, Waiting};
use crate::commit::{Approval, Commit, Syncer};
use crate::system::{Arrival, Call, Gate, Held};
use crate::wal::{self, FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES};
use crate::{Flush, Waits, undeclared, untracked};

/// A file's device and inode numbers.
type FileId = (u64, u64);

fn id(file: &Metadata) -> FileId {
    (file.dev(), file.ino())
}

/// An open file. Keeping it open prevents the reuse of its inode number.
#[derive(Debug)]
struct Opened {
    file: Arc<File>,
    id: FileId,
}

impl Opened {
    fn new(file: File) -> io::Result<Opened> {
        Ok(Opened { id: id(&file.metadata()?), file: Arc::new(file) })
    }
}

/// A database whose commits are blocked.
#[derive(Debug)]
struct Database {
    main: Opened,
    page_size: u32,
    wal_path: PathBuf,
    /// The WAL that the program last used, even if it has been deleted since.
    wal: Option<Opened>,
    /// The thread of the last blocked commit, and the WAL's header at that time.
    last_commit: Option<(u32, [u8; HEADER_BYTES])>,
    /// The offset of the last commit frame that was written without a checksum.
    blank_commit: Option<u64>,
    syncer: Syncer,
}

impl Database {
    fn open(path: &Path) -> io::Result<Database> {
        // SQLite follows a symbolic link to the database and puts the WAL next to its target.
        let path = fs::canonicalize(path)?;
        let main = Opened::new(fs::open(&path)?)?;
        let mut wal_path = path.into_os_string();
        wal_path.push("-wal");
        Ok(Database {
            page_size: wal::page_size(&main.file)?,
            main,
            wal_path: wal_path.into(),
            wal: None,
            last_commit: None,
            blank_commit: None,
            syncer: Syncer::start()?,
        })
    }

    fn wal_if(&self, file: &Metadata) -> Option<&Arc<File>> {
        self.wal.as_ref().filter(|wal| wal.id == id(file)).map(|wal| &wal.file)
    }

    /// Returns whether `file` is the WAL, and opens it if it is a new one.
    fn has_wal(&mut self, file: &Metadata) -> io::Result<bool> {
        if self.wal_if(file).is_some() {
            return Ok(true);
        }
        match fs::metadata(&self.wal_path) {
            Ok(wal) if id(&wal) == id(file) => {}
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => return Ok(false),
        }
        // The program may have fewer privileges, so it must not be able to redirect our writes.
        let wal = fs::open_no_follow(File::options().read(true).write(true), &self.wal_path)?;
        let wal = Opened::new(wal)?;
        if wal.id != id(file) {
            return Err(io::Error::other("the WAL was replaced"));
        }
        // With `synchronous=OFF`, nothing else makes a new WAL's name durable.
        self.wal_path.parent().map(|directory| fs::open(directory)?.sync_all()).transpose()?;
        (self.wal, self.last_commit) = (Some(wal), None);
        Ok(true)
    }

    /// Returns whether writing the page below `header`, which is at `offset`, completes a commit.
    fn awaits_page(&self, wal: &File, header: FrameHeader, offset: u64) -> io::Result<bool> {
        if header.is_blank_commit() {
            return Ok(self.blank_commit == Some(offset));
        }
        Ok(header.is_commit() && header.is_current(wal)?)
    }

    /// Erases a blank commit frame after `offset`, where `held` is about to write a page. That write
    /// belongs to a later transaction, whose frames would otherwise seem to end in the commit.
    fn erase_abandoned_commit(&mut self, held: &Held, wal: &File, offset: u64) -> io::Result<()> {
        let Some(later) = self.blank_commit.filter(|later| *later > offset) else { return Ok(()) };
        if FrameHeader::read(wal, self.page_size, later)?.is_some_and(|it| it.is_blank_commit()) {
            // If the WAL has restarted, its old frames must stay whole until the new header is durable.
            wal.sync_data()?;
            held.check_is_blocked()?;
            wal.write_all_at(&FrameHeader::default().0, later)?;
        }
        self.blank_commit = None;
        Ok(())
    }

    /// Returns whether an fsync of the WAL by `thread` has nothing to do, because it follows a
    /// commit that the gate has fsynced.
    fn is_synced(&mut self, thread: u32) -> bool {
        let header = self.wal.as_ref().and_then(|wal| wal::read(&wal.file, 0).ok()?);
        self.last_commit.take().is_some_and(|last| Some(last) == header.map(|it| (thread, it)))
    }
}

/// What happens to a blocked call.
enum Verdict {
    /// It proceeds.
    Pass,
    /// It returns this value without being executed.
    Skip(usize),
    /// It waits for the host to save this database's commits, and for this file to be fsynced.
    Hold(usize, Arc<File>),
    /// It is an fsync, and waits for the host to save the commits of these databases, and other files.
    HoldFsync(Range<usize>, Option<Flush>),
    /// It waits for the barrier and for an fsync of this file, and then takes the step.
    Wait(Option<Arc<File>>, Step),
}

/// A gate that blocks the commits to some SQLite databases in WAL mode.
#[derive(Debug)]
pub struct CommitGate {
    gate: Gate,
    databases: Vec<Database>,
    /// The remaining commits of a call that may belong to several databases.
    ready: VecDeque<Commit>,
    barrier: Option<Barrier>,
    /// The calls that wait for the barrier, once there has been one.
    queue: Option<Queue>,
    waits: Option<Waits>,
}

/// The databases for a [`CommitGate`].
#[derive(Debug)]
pub struct Databases(Vec<Database>);

impl Databases {
    /// Opens the databases. The calling process must not use them through SQLite, whose locks
    /// would be released when they are closed.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, or is not an SQLite database.
    pub fn open(paths: &[PathBuf]) -> io::Result<Databases> {
        let open = |path: &PathBuf| {
            Database::open(path).map_err(|error| {
                io::Error::new(error.kind(), format!("cannot open {}: {error}", path.display()))
            })
        };
        paths.iter().map(open).collect::<io::Result<_>>().map(Databases)
    }

    pub(crate) fn page_sizes(&self) -> Vec<u32> {
        let distinct: BTreeSet<u32> = self.0.iter().map(|it| it.page_size).collect();
        distinct.into_iter().collect()
    }
}

impl CommitGate {
    pub(crate) fn new(gate: Gate, Databases(databases): Databases) -> CommitGate {
        CommitGate {
            gate,
            databases,
            ready: VecDeque::new(),
            barrier: None,
            queue: None,
            waits: None,
        }
    }

    /// Adds the time for which this gate blocks calls to `waits`.
    pub fn count_waits(&mut self, waits: Waits) {
        self.waits = Some(waits);
    }

    /// Calls `barrier` before each commit is completed in the WAL, where a recovery would find it.
    /// An error fails the commit. It runs on another thread, and other calls do not wait for it.
    pub fn set_barrier(&mut self, barrier: impl Fn() -> io::Result<()> + Send + Sync + 'static) {
        self.barrier = Some(Barrier(Arc::new(barrier)));
    }

    /// Puts the calling thread behind the gate, together with all threads and processes that it
    /// starts from now on. Their writes can block until another thread calls [`next`](Self::next).
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not allow the filter.
    pub fn before_this_thread(databases: Databases) -> io::Result<CommitGate> {
        Ok(CommitGate::new(Gate::for_pages(&databases.page_sizes())?, databases))
    }

    /// Runs `start` on a new thread. All processes that it starts are behind the gate. So is the
    /// thread itself, which therefore must not write or fsync.
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not allow the filter.
    pub fn around<T: Send>(
        databases: Databases,
        start: impl FnOnce() -> T + Send,
    ) -> io::Result<(CommitGate, T)> {
        std::thread::scope(|scope| {
            let behind = scope.spawn(|| Ok((CommitGate::before_this_thread(databases)?, start())));
            behind.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Waits for the next commit, and lets unrelated calls proceed meanwhile. Returns `None` once
    /// every process behind the gate has exited. The calling thread must not be behind the gate.
    ///
    /// # Errors
    ///
    /// Fails if the listener fails.
    #[expect(clippy::should_implement_trait, reason = "named like `Gate::next`")]
    pub fn next(&mut self) -> io::Result<Option<Commit>> {
        while self.ready.is_empty() {
            match self.gate.next_or(self.queue.as_ref().map(Queue::bell))? {
                Arrival::End => return Ok(None),
                Arrival::Call(mut held) => {
                    held.wait = self.waits.as_ref().map(Waits::begin);
                    let verdict = self.judge(&held);
                    self.carry_out(held, verdict);
                }
                Arrival::Bell => {
                    let passed = self.queue.as_ref().map(Queue::take_passed).transpose()?;
                    for Waiting { held, step, .. } in passed.unwrap_or_default() {
                        let verdict = self.take_step(&held, step);
                        self.carry_out(held, verdict);
                    }
                }
            }
        }
        Ok(self.ready.pop_front())
    }

    fn carry_out(&mut self, held: Held, verdict: io::Result<Verdict>) {
        let thread = held.thread();
        let commit = |database, approval| Commit { database, thread, flush: None, approval };
        match verdict {
            Err(error) => held.fail(&error),
            Ok(Verdict::Pass) => held.go_on(),
            Ok(Verdict::Skip(result)) => held.succeed(result),
            Ok(Verdict::Hold(at, file)) => {
                let approval = Approval::new(held);
                self.databases[at].syncer.sync(&file, approval.another());
                self.ready.push_back(commit(Some(at), approval));
            }
            Ok(Verdict::HoldFsync(mut databases, flush)) => {
                let approval = Approval::new(held);
                let last = if flush.is_none() { databases.next() } else { None };
                self.ready.extend(databases.map(|at| commit(Some(at), approval.another())));
                self.ready.push_back(Commit { flush, ..commit(last, approval) });
            }
            Ok(Verdict::Wait(unsynced, step)) => match self.queue() {
                Ok(Some(queue)) => queue.push(Waiting { held, unsynced, step }),
                Ok(None) => {
                    let synced = unsynced.map_or(Ok(()), |file| file.sync_data());
                    let verdict = synced.and_then(|()| self.take_step(&held, step));
                    self.carry_out(held, verdict);
                }
                Err(error) => held.fail(&error),
            },
        }
    }

    /// Returns `None` if there is no barrier.
    fn queue(&mut self) -> io::Result<Option<&Queue>> {
        if self.queue.is_none() {
            self.queue = self.barrier.clone().map(Queue::start).transpose()?;
        }
        Ok(self.queue.as_ref())
    }

    fn take_step(&mut self, held: &Held, step: Step) -> io::Result<Verdict> {
        match step {
            Step::Pass => Ok(Verdict::Pass),
            Step::Fsync(databases, flush) => Ok(Verdict::HoldFsync(databases, flush)),
            Step::Write { at, wal, data, offset, withheld } => {
                // A blocked writer still has the WAL's lock. If it is killed right after this check,
                // the next writer's frames wait for this thread, so ours cannot overwrite them.
                held.check_is_blocked()?;
                wal.write_all_at(&data, offset)?;
                withheld.map(|frame_at| wal::release(&wal, frame_at)).transpose()?;
                let header = wal::read(&wal, 0)?;
                self.databases[at].last_commit = header.map(|header| (held.thread(), header));
                Ok(Verdict::Hold(at, wal))
            }
        }
    }

    fn judge(&mut self, held: &Held) -> io::Result<Verdict> {
        let verdict = match held.call() {
            Call::Fsync => Ok(match self.on_fsync(held) {
                // This may be the only sign of a commit whose writes could not be inspected.
                Verdict::HoldFsync(databases, flush) if !databases.is_empty() => {
                    Verdict::Wait(None, Step::Fsync(databases, flush))
                }
                verdict => verdict,
            }),
            Call::Msync | Call::Sync if self.barrier.is_none() => Ok(Verdict::Pass),
            Call::DurableWrite | Call::Open(_) | Call::Map | Call::SetAttribute { .. } => {
                let flush = self.barrier.as_ref().and_then(|_| untracked::describe(held));
                Ok(flush.map_or(Verdict::Pass, |it| Verdict::HoldFsync(0..0, Some(it))))
            }
            Call::Msync => Ok(Verdict::HoldFsync(0..0, held.mapped_flush())),
            Call::Sync => Ok(Verdict::HoldFsync(0..0, Some(Flush::Everything))),
            Call::Truncate => Ok(self.on_truncate(held)),
            Call::Write { length: FRAME_HEADER_BYTES } => self.on_frame_header(held),
            Call::Write { length } => self.on_page(held, length),
        };
        match verdict {
            // The process may not be inspected, so only its fsyncs can be blocked.
            Err(error)
                if error.kind() == io::ErrorKind::PermissionDenied && !held.is_readable() =>
            {
                let is_its = |last: &mut (u32, _)| last.0 == held.thread();
                for database in &mut self.databases {
                    database.last_commit.take_if(is_its);
                }
                Ok(Verdict::Pass)
            }
            verdict => verdict,
        }
    }

    /// Returns the database whose WAL `file` is, and that WAL.
    fn find_wal(&mut self, file: &Metadata) -> io::Result<Option<(usize, Arc<File>)>> {
        for (at, database) in self.databases.iter_mut().enumerate() {
            if file.is_file() && database.has_wal(file)? {
                return Ok(database.wal_if(file).map(|wal| (at, Arc::clone(wal))));
            }
        }
        Ok(None)
    }

    /// An fsync passes only if its file is certainly no WAL. A deleted file may have been one.
    fn on_fsync(&mut self, held: &Held) -> Verdict {
        let found = held.file().and_then(|file| Ok((self.find_wal(&file)?, file)));
        match found {
            Ok((Some((at, _)), _)) if self.databases[at].is_synced(held.thread()) => {
                Verdict::Skip(0)
            }
            Ok((Some((at, _)), _)) => Verdict::HoldFsync(at..at + 1, None),
            Ok((None, file)) if file.nlink() > 0 => {
                Verdict::HoldFsync(0..0, Some(held.flush_of(&file)))
            }
            Ok(_) => Verdict::HoldFsync(0..self.databases.len(), None),
            Err(_) => {
                let flush = self.barrier.as_ref().map(|_| Flush::Everything);
                Verdict::HoldFsync(0..self.databases.len(), flush)
            }
        }
    }

    fn on_truncate(&self, held: &Held) -> Verdict {
        let file = held.file().ok().as_ref().map(id);
        match self.databases.iter().position(|it| Some(it.main.id) == file) {
            Some(at) => Verdict::Hold(at, Arc::clone(&self.databases[at].main.file)),
            None => Verdict::Pass,
        }
    }

    fn on_frame_header(&mut self, held: &Held) -> io::Result<Verdict> {
        let mut header = FrameHeader::default();
        match held.read_data(&mut header.0) {
            // SQLite's buffer is on its stack. The kernel decides about other memory.
            Err(error) if error.raw_os_error() == Some(libc::EFAULT) => return Ok(Verdict::Pass),
            Ok(()) if !header.is_commit() => return Ok(Verdict::Pass),
            read => read?,
        }
        let Some(file) = held.open_file()? else { return Ok(Verdict::Pass) };
        let Some((at, wal)) = self.find_wal(&file)? else {
            let is_deleted_wal = |it: &Database| held.is_deleted_file(&it.wal_path);
            if file.nlink() == 0 && self.databases.iter().any(is_deleted_wal) {
                return Err(io::Error::other("the WAL was deleted"));
            }
            return self.on_other_file(held, &file, FRAME_HEADER_BYTES);
        };
        let offset = held.offset()?;
        let database = &mut self.databases[at];
        if header.is_blank() && wal::is_frame_start(database.page_size, offset) {
            held.check_is_blocked()?;
            header.withhold(&wal, offset)?;
            database.blank_commit = Some(offset);
            // After a `write` the file's position should have advanced, but SQLite seeks before each.
            return Ok(Verdict::Skip(FRAME_HEADER_BYTES));
        }
        if !header.completes_commit(&wal, database.page_size, offset)? {
            return Ok(Verdict::Pass);
        }
        let data = header.0.to_vec();
        Ok(Verdict::Wait(None, Step::Write { at, wal, data, offset, withheld: None }))
    }

    fn on_page(&mut self, held: &Held, length: usize) -> io::Result<Verdict> {
        let Some(file) = held.open_file()? else { return Ok(Verdict::Pass) };
        let Some((at, wal)) = self.find_wal(&file)? else {
            return self.on_other_file(held, &file, length);
        };
        let database = &mut self.databases[at];
        let offset = held.offset()?;
        database.erase_abandoned_commit(held, &wal, offset)?;
        let is_first = offset == (HEADER_BYTES + FRAME_HEADER_BYTES) as u64;
        let unsynced = is_first.then(|| Arc::clone(&wal));
        let frame_at = offset.saturating_sub(FRAME_HEADER_BYTES as u64);
        let header = FrameHeader::read(&wal, database.page_size, frame_at)?.unwrap_or_default();
        if length != database.page_size as usize || !database.awaits_page(&wal, header, frame_at)? {
            return Ok(if is_first { Verdict::Wait(unsynced, Step::Pass) } else { Verdict::Pass });
        }
        let mut data = vec![0; length];
        held.read_data(&mut data)?;
        let withheld = header.is_withheld().then_some(frame_at);
        Ok(Verdict::Wait(unsynced, Step::Write { at, wal, data, offset, withheld }))
    }

    /// Only a program with replicated directories has a barrier.
    fn on_other_file(&self, held: &Held, file: &Metadata, length: usize) -> io::Result<Verdict> {
        if self.barrier.is_none() || !file.is_file() {
            return Ok(Verdict::Pass);
        }
        let wal = undeclared::complete_commit(held, length)?;
        Ok(wal.map_or(Verdict::Pass, |it| Verdict::HoldFsync(0..0, Some(Flush::Commit(it)))))
    }
}
