//! The file of a database on this node, and the thread that has it: as a copy that changes are applied to, or lent to a
//! program and read along.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};

use quorate_core::machine::NodeId;
use quorate_core::replication::{Command, History, Position, Record, Stand};
use quorate_database::{Capture, Error, Gathered, Pages, Reach, Replica};
use quorate_runtime_tokio::edge::Actions;
use quorate_runtime_tokio::handle::Handle;
use tokio::sync::watch;
use tracing::warn;

use super::host::{CopyEdge, Lending, Order};
use super::job::Job;
use super::mark::{self, ESCAPES, Mark, fetched};
use super::{aside, offline, ownership, said};

mod origin;

/// How often the log of a program is looked at beside its syncs, so that it may begin anew.
const LOOK: Duration = Duration::from_millis(10);
/// How often the disk is told to keep what was applied.
const SETTLE: Duration = Duration::from_secs(1);
/// A larger change is not sent as a message: copies compare pages.
const MAX_BODY: usize = 2 << 20;

#[allow(clippy::large_enum_variant, reason = "there is one for each database")]
enum Has {
    Nothing,
    Copy(Replica),
    Program(Capture),
}

/// What the thread needs.
pub(super) struct Keeper {
    pub(super) me: NodeId,
    pub(super) path: PathBuf,
    pub(super) folder: PathBuf,
    pub(super) handle: Handle<CopyEdge>,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) waiting: Arc<AtomicUsize>,
    pub(super) found: watch::Sender<Found>,
    /// On so many nodes each commit is.
    pub(super) copies: usize,
}

/// What others have to know of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// What there is, is known.
    pub(super) read: bool,
    /// There is a database.
    pub(super) there: bool,
    /// Why what is there cannot be used.
    pub(super) why: String,
    /// How another copy's pages come here, or why they do not.
    pub(super) copying: String,
    /// Who made the last commits did not wait for other copies.
    pub(super) escapes: bool,
    /// The file was changed by hand while the replica was closed, and that is not settled yet.
    pub(super) edited: bool,
    /// What was set aside last.
    pub(super) aside: Option<PathBuf>,
}

/// The thread's state.
pub(super) struct Keeping {
    keeper: Keeper,
    has: Has,
    /// Changes that were found in the file, whose records are still to come.
    own: VecDeque<Position>,
    /// The file has all records before this one,
    applied: u64,
    /// and these are known to be in the log.
    durable: u64,
    unsettled: bool,
    /// A page was found that is not what was written.
    damaged: bool,
    /// The last change was made by a program on this node.
    wrote_last: bool,
    /// It was said that the program does not wait for other copies.
    warned: bool,
    looked: Instant,
    settled: Instant,
}

type Done = Result<(), String>;

/// Whether a record that was not found in the file changes no page. See `Lending::stamp`.
fn is_stamp(record: &Record) -> bool {
    matches!(record, Record::Change(change) if change.body.is_empty())
}

impl Keeper {
    /// Keeps the file until it is told to close it.
    pub(super) fn run(self, mark: Option<Mark>, jobs: &Receiver<Job>) -> Done {
        let mut keeping = Keeping {
            keeper: self,
            has: Has::Nothing,
            own: VecDeque::new(),
            applied: mark.map_or(0, |mark| mark.applied),
            durable: 0,
            unsettled: false,
            damaged: false,
            wrote_last: false,
            warned: false,
            looked: Instant::now(),
            settled: Instant::now(),
        };
        let aside = aside::all(&keeping.keeper.path).pop();
        keeping.keeper.found.send_modify(|found| found.aside = aside);
        let mut first = keeping.begin(mark, jobs)?;
        keeping.keeper.found.send_modify(|found| found.read = true);
        loop {
            let wait = if let Has::Program(_) = keeping.has { LOOK } else { SETTLE };
            let left = wait.saturating_sub(keeping.looked.elapsed());
            match first.take().map_or_else(|| jobs.recv_timeout(left), Ok) {
                Ok(Job::Close { stopped }) => return keeping.close(stopped),
                Ok(Job::Abort) | Err(RecvTimeoutError::Disconnected) => return keeping.settle(),
                Ok(job) => keeping.take(job)?,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if keeping.looked.elapsed() >= wait {
                keeping.look()?;
                keeping.looked = Instant::now();
            }
        }
    }

    fn why_unusable(&self) -> String {
        let why = self.found.borrow().why.clone();
        if why.is_empty() { said(Error::Missing(self.path.clone())) } else { why }
    }

    fn is_there(&self) {
        self.found.send_if_modified(|found| {
            found.why.clear();
            !std::mem::replace(&mut found.there, true)
        });
    }

    fn stand(&self) -> Result<(Stand, u64), String> {
        let look = self.handle.query(|machine, edge| (machine.copy.stand(), edge.next));
        self.runtime.block_on(look).map_err(said)
    }

    fn query<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Lending) -> T + Send + 'static,
    ) -> Result<T, String> {
        self.runtime.block_on(self.handle.query(|machine, _| look(machine))).map_err(said)
    }

    /// A change made by hand has been adopted or discarded, or has turned out to be none.
    fn resolve_edit(&self) -> Done {
        if self.found.borrow().edited {
            offline::resolve(&self.folder).map_err(said)?;
            self.found.send_modify(|found| found.edited = false);
        }
        Ok(())
    }

    fn order(&self, order: Order) -> Done {
        self.runtime.block_on(self.handle.command(order)).map_err(said)
    }
}

impl Keeping {
    /// Finds what there is, and applies again what may be there in part. The first job that is another one is returned.
    fn begin(&mut self, mark: Option<Mark>, jobs: &Receiver<Job>) -> Result<Option<Job>, String> {
        // Opening it would create an empty file.
        if mark.is_some_and(|mark| mark.page_size > 0) && !self.keeper.path.exists() {
            return Err(self.begin_anew()?);
        }
        let mut replica = match mark {
            Some(mark) => Some(Replica::open(&self.keeper.path, mark.page_size).map_err(said)?),
            None => None,
        };
        let mut expected = mark.map(|mark| mark.checksum);
        let first = loop {
            match jobs.try_recv() {
                Ok(Job::Record { position, record, redo: true }) => {
                    self.waiting(&record);
                    // What a program wrote last has all that the log has.
                    if let Some(replica) = &mut replica {
                        // What is not as it was before has been set aside already.
                        let intact = expected == Some(replica.checksum());
                        expected = Some(self.apply(replica, &record, intact)?);
                        self.applied = position + 1;
                        self.unsettled = true;
                    }
                }
                Ok(job) => break Some(job),
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => break None,
            }
        };
        match replica {
            Some(replica) if expected.is_some_and(|sum| sum != 0 && sum != replica.checksum()) => {
                Err(self.begin_anew()?)
            }
            Some(replica) => {
                self.has = Has::Copy(replica);
                self.keeper.is_there();
                self.settle()?;
                self.resolve_if_unchanged()?;
                Ok(first)
            }
            None if self.is_the_programs()? => self.take_back().map(|()| first),
            None => {
                self.keep_its_log_apart()?;
                Err(self.begin_anew()?)
            }
        }
    }

    fn waiting(&self, record: &Record) {
        if let Record::Change(change) | Record::Replaced { change, .. } = record {
            self.keeper.waiting.fetch_sub(change.body.len(), Ordering::Relaxed);
        }
    }

    fn take(&mut self, job: Job) -> Done {
        match job {
            Job::Record { position, record, .. } => {
                self.waiting(&record);
                return self.record(position, &record);
            }
            Job::CatchUp(stand, reply) => {
                let _ = reply.send(self.has_all(stand));
            }
            Job::Lend(stand, reply) => {
                let lent = self.lend(stand);
                let _ = reply.send(lent.clone());
                return lent;
            }
            Job::Sync(reply) => {
                // A program that does not sync its commits syncs them afterwards, when it closes the database.
                let before = self.read_unsynced();
                let read = before.clone().and_then(|_| self.read_along(Reach::Written));
                let before = before.unwrap_or_default();
                if read.as_ref().is_ok_and(|after| *after > before) {
                    let escapes = |found: &mut Found| std::mem::replace(&mut found.escapes, false);
                    self.keeper.found.send_if_modified(escapes);
                }
                let _ = reply.send(read.clone());
                return read.map(drop);
            }
            Job::Back(reply) => {
                let back = self.back();
                let _ = reply.send(back.clone());
                return back;
            }
            Job::Pages(reply) => {
                let pages = match &self.has {
                    Has::Nothing => Ok(Pages::default()),
                    Has::Copy(replica) => Ok(replica.pages()),
                    Has::Program(_) => Err("a program has it".to_owned()),
                };
                let _ = reply.send(pages);
            }
            Job::Sums(reply) => {
                let _ = reply.send(Ok(match &self.has {
                    Has::Nothing => Pages::default(),
                    Has::Copy(replica) => replica.pages(),
                    Has::Program(capture) => capture.pages(),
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
            Job::Close { .. } | Job::Abort => unreachable!("they end the thread"),
        }
        Ok(())
    }

    /// Applies what the log has.
    fn record(&mut self, position: u64, record: &Record) -> Done {
        let (Record::Change(change) | Record::Replaced { change, .. }) = record else {
            return Ok(());
        };
        let is_own = self.own.pop_front_if(|own| *own == change.stand.position).is_some();
        if is_own || is_stamp(record) {
            self.applied = self.applied.max(position + 1);
            return Ok(());
        }
        if position >= self.durable {
            self.durable = self.keeper.stand()?.1;
        }
        let mut replica = match std::mem::replace(&mut self.has, Has::Nothing) {
            Has::Copy(replica) => replica,
            Has::Nothing => {
                if let Some(aside) = aside::make_way(&self.keeper.path).map_err(said)? {
                    self.was_set_aside(aside);
                }
                // Should this be cut off, nobody takes what is there for a program's.
                self.mark(position, 0, 0)?;
                ownership::create_directories(&self.keeper.folder, &self.keeper.path)
                    .map_err(said)?;
                Replica::open(&self.keeper.path, 0).map_err(said)?
            }
            Has::Program(_) => return Err("a change came while a program had the file".to_owned()),
        };
        let before = replica.checksum();
        let sum = self.apply(&mut replica, record, true)?;
        self.wrote_last &= sum == before;
        if sum != replica.checksum() {
            let txid = change.stand.position.txid;
            return Err(said(Error::Differs { path: self.keeper.path.clone(), txid }));
        }
        (self.has, self.applied, self.unsettled) = (Has::Copy(replica), position + 1, true);
        if let Record::Replaced { .. } = record {
            self.settle()?;
            let _ = fs::remove_file(fetched(&self.keeper.folder, change.stand.position));
            ownership::apply_remembered(&self.keeper.folder, &self.keeper.path);
            self.keeper.resolve_edit()?;
        }
        self.keeper.is_there();
        Ok(())
    }

    /// Applies one record. What the database must come to then.
    fn apply(&self, replica: &mut Replica, record: &Record, intact: bool) -> Result<u64, String> {
        match record {
            Record::Change(change) if is_stamp(record) => Ok(change.stand.position.checksum),
            Record::Change(change) => {
                replica.apply(&change.body[..]).map_err(said)?;
                Ok(change.stand.position.checksum)
            }
            Record::Replaced { change, aside, .. } => {
                let alike = replica.checksum() == change.stand.position.checksum;
                if *aside && intact && !alike && replica.page_size() > 0 {
                    let name = aside::name(&self.keeper.path, replica.checksum());
                    replica.set_aside(&name).map_err(said)?;
                    self.was_set_aside(name);
                }
                let to = change.stand.position;
                let file = File::open(fetched(&self.keeper.folder, to)).map_err(said)?;
                replica.apply(BufReader::new(file)).map_err(said)?;
                Ok(to.checksum)
            }
            Record::Promised(_) | Record::Kept(_) | Record::Lost => Ok(replica.checksum()),
        }
    }

    /// Tells of a database that was kept because it differed.
    fn was_set_aside(&self, file: PathBuf) {
        warn!(file = %file.display(), "a database that differs from the other copies is set aside");
        aside::keep_few(&self.keeper.path);
        self.keeper.found.send_modify(|found| found.aside = Some(file));
    }

    fn has_all(&mut self, stand: Stand) -> Done {
        let checksum = match &self.has {
            Has::Copy(replica) => replica.checksum(),
            Has::Program(_) => return Ok(()),
            Has::Nothing => return Err(said(Error::Missing(self.keeper.path.clone()))),
        };
        if checksum != stand.position.checksum {
            let (path, txid) = (self.keeper.path.clone(), stand.position.txid);
            return Err(said(Error::Differs { path, txid }));
        }
        self.settle()
    }

    /// Gives the file to a program.
    fn lend(&mut self, stand: Stand) -> Done {
        self.has_all(stand)?;
        if let Has::Program(_) = &self.has {
            // It had it before, and is started again.
            return Ok(());
        }
        let Has::Copy(replica) = std::mem::replace(&mut self.has, Has::Nothing) else {
            unreachable!("it has all")
        };
        let capture = match Capture::follow(replica, stand.position.txid) {
            Err(Error::Changed(_)) => return Err(self.begin_anew()?),
            capture => capture.map_err(said)?,
        };
        offline::lend(&self.keeper.folder, &self.keeper.path).map_err(said)?;
        // Not before: where the file is not what was written to it, nobody may take that for a program's work.
        Mark::remove(&self.keeper.folder).map_err(said)?;
        (self.has, self.wrote_last) = (Has::Program(capture), true);
        self.keeper.resolve_edit()?;
        self.keeper.found.send_modify(|found| found.escapes = false);
        Ok(())
    }

    /// Tells of what a program has committed. The last change.
    fn read_along(&mut self, reach: Reach) -> Result<u64, String> {
        let Has::Program(capture) = &mut self.has else {
            return Err("the database is not a program's".to_owned());
        };
        while let Some(change) = capture.poll(reach).map_err(said)? {
            let position = change.position();
            let mut body = Vec::new();
            if change.bytes() <= MAX_BODY {
                let at = quorate_runtime_tokio::host::wall().0;
                body = change.write(at, body).map_err(said)?;
            }
            self.own.push_back(position);
            let body = body.into();
            self.keeper.order(Order::Copy(Command::Changed { position, body }))?;
        }
        Ok(capture.position().txid)
    }

    /// Tells of commits that anybody can see though no sync was held for them, and notes that there are such. The last change.
    fn read_unsynced(&mut self) -> Result<u64, String> {
        let before = match &self.has {
            Has::Program(capture) => capture.position().txid,
            Has::Nothing | Has::Copy(_) => 0,
        };
        let after = self.read_along(Reach::Committed)?;
        let escapes = |found: &mut Found| !std::mem::replace(&mut found.escapes, true);
        if after > before && self.keeper.found.send_if_modified(escapes) {
            mark::note_unsynced(&self.keeper.folder).map_err(said)?;
            if !std::mem::replace(&mut self.warned, true) {
                let file = self.keeper.path.display();
                warn!(%file, "{ESCAPES}");
            }
        }
        Ok(after)
    }

    /// The program has ended, and this node does not lead any more.
    fn back(&mut self) -> Done {
        let was_lent = matches!(self.has, Has::Program(_));
        if was_lent {
            self.read_along(Reach::Committed)?;
        }
        self.keeper.order(Order::Copy(Command::Resign))?;
        if was_lent { self.back_to_copy() } else { Ok(()) }
    }

    /// Leaves the file in order, and records what it is.
    fn close(&mut self, stopped: bool) -> Done {
        self.back()?;
        self.settle()?;
        let Has::Copy(replica) = &self.has else { return Ok(()) };
        let how = (stopped, self.wrote_last);
        let Keeper { folder, path, .. } = &self.keeper;
        offline::close(folder, path, replica.checksum(), how).map_err(said)
    }

    /// Completes what was gathered for another copy.
    fn complete(&mut self, gathered: Gathered) -> Result<(Gathered, History), String> {
        if let Has::Program(_) = &self.has {
            self.read_along(Reach::Written)?;
        }
        let me = self.keeper.me;
        let trusted = move |it: &Lending| it.is_trusted(me).then(|| it.copy.own_history().clone());
        let history = self.keeper.query(trusted)?.ok_or_else(|| self.is_lost())?;
        let position = history.stand().position;
        let is_current = match &self.has {
            Has::Copy(replica) => replica.checksum() == position.checksum,
            Has::Program(capture) => capture.position() == position,
            Has::Nothing => false,
        };
        if !is_current {
            return Err("it has just changed".to_owned());
        }
        Ok((self.fill(gathered, position.txid)?, history))
    }

    /// Completes what was gathered for a backup, with all changes that came before this job.
    fn snapshot(&mut self, gathered: Gathered, alone: bool) -> Result<Gathered, String> {
        if let Has::Program(_) = &self.has {
            self.read_along(Reach::Written)?;
        }
        if !alone && self.keeper.query(|machine| machine.copy.is_lost())? {
            return Err(self.is_lost());
        }
        self.fill(gathered, 1)
    }

    fn is_lost(&self) -> String {
        format!("{} is not the replicated database on this node", self.keeper.path.display())
    }

    /// Makes what was gathered the file's current state, which is numbered `txid`.
    fn fill(&mut self, mut gathered: Gathered, txid: u64) -> Result<Gathered, String> {
        let completed = match &self.has {
            Has::Copy(replica) => replica.complete(&mut gathered, txid),
            Has::Program(capture) => capture.complete(&mut gathered),
            Has::Nothing => return Err(self.keeper.why_unusable()),
        };
        self.damaged |=
            matches!(&completed, Err(error) if error.kind() == io::ErrorKind::InvalidData);
        completed.map(|()| gathered).map_err(said)
    }

    /// What there is to do now and then.
    fn look(&mut self) -> Done {
        match &self.has {
            Has::Program(_) => {
                self.read_unsynced()?;
                if self.settled.elapsed() >= SETTLE {
                    self.settled = Instant::now();
                    // Its file is what counts.
                    self.settled(u64::MAX);
                }
                Ok(())
            }
            Has::Copy(_) => self.settle(),
            // Somebody may have made it.
            Has::Nothing => self.take_back(),
        }
    }

    /// Has the disk keep what was applied, so that the log needs it no more.
    fn settle(&mut self) -> Done {
        let Has::Copy(replica) = &mut self.has else { return Ok(()) };
        if self.damaged || !self.unsettled && !replica.is_untouched() {
            // Opened anew, all of it is read and compared.
            let path = self.keeper.path.display();
            return Err(format!("somebody else has written to {path}, so it is read anew"));
        }
        if std::mem::take(&mut self.unsettled) {
            replica.settle().map_err(said)?;
            let (page_size, checksum) = (replica.page_size(), replica.checksum());
            self.mark(self.applied, page_size, checksum)?;
            self.settled(self.applied);
        }
        Ok(())
    }

    /// Records before this one are needed no more for the file.
    fn settled(&self, applied: u64) {
        let forget = move |edge: &mut CopyEdge, actions: &mut Actions<'_, Lending>| {
            edge.settled(applied, actions);
        };
        // The host may be gone already.
        let _ = self.keeper.runtime.block_on(self.keeper.handle.tell_edge(forget));
    }

    fn mark(&self, applied: u64, page_size: u32, checksum: u64) -> Done {
        Mark { applied, page_size, checksum }.write(&self.keeper.folder).map_err(said)
    }
}
