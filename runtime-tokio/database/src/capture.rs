//! Reads a database along while a program writes to it.
//!
//! What is committed is in the log, up to where the log's index says. [`Capture::poll`] reads it from where it stopped, and
//! gives what changed. Meanwhile the log must not begin anew, so the capture holds a reader's lock, one that leaves
//! checkpoints alone; when it may let go, and how it knows afterwards that nothing was missed, is decided by
//! [`quorate_replication::tail`]. Whenever something was missed, all pages are read and compared with their checksums: so
//! after writes while nobody read along, and after another file was put in the database's place, only what
//! differs is a change.
//!
//! The locks are described in `attached`, and commits without checksums in `log`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_replication::Position;
use quorate_replication::tail::{Look, Tail};

use crate::attached::{Attached, Index};
pub use crate::change::Change;
use crate::change::Found;
use crate::error::{Doing, Error};
use crate::folder::Folder;
use crate::gathered::Gathered;
use crate::log::{self, Batch, Evidence, Pending, Place, Source};
use crate::replica::Replica;
use crate::sums::{Pages, Sums, lock_page, page_sum};
use crate::{recovery, survey};

/// A log of fewer frames need not begin anew: SQLite copies it into the database when it has as many.
const LONG: u32 = 1_000;
/// For how long a look waits for a moment at which a long log may begin anew.
const WAIT: Duration = Duration::from_millis(2);
/// How long a commit waits for a program that is in the middle of changing the index.
const PATIENCE: Duration = Duration::from_secs(5);

/// Which commits count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Those that other programs see.
    Committed,
    /// Also one that is written and waits for its sync, which nobody sees yet: for who holds that sync back.
    Written,
}

/// What a capture did, beside reading on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The log began anew, and nothing was missed.
    pub restarts: u64,
    /// All pages were compared, because something may have been missed.
    pub compared: u64,
}

/// A database that is read along. After an error it is opened again, and finds by itself what is missing.
#[derive(Debug)]
pub struct Capture {
    files: Attached,
    /// The end of what was read of a log.
    place: Option<Place>,
    /// If that lies beyond what the index calls committed: the end of what is committed.
    ahead: Option<Place>,
    /// The WAL may have blank frames that were never read, and so have no mark.
    needs_sweep: bool,
    /// Blank frames were read since the index was last synced.
    needs_index_sync: bool,
    tail: Tail,
    sums: Sums,
    txid: u64,
    before: Option<Look>,
    counts: Counts,
    /// Another file with its name is no change of it.
    is_lent: bool,
}

impl Drop for Capture {
    fn drop(&mut self) {
        // Our lock kept the last connection from its final checkpoint. A lent database is taken back as a replica, which does it.
        if !self.is_lent && self.place.is_some_and(|place| place.is_beyond_recovery()) {
            self.files.unlock();
            // After a failure the next capture tries again.
            let _ = recovery::rescue(self.files.path());
        }
    }
}

impl Capture {
    /// Begins to read `path` along. What `folder` does not have yet is added to it: everything, or what differs.
    pub fn open(path: &Path, folder: &Folder) -> Result<Capture, Error> {
        let newest = folder.newest()?;
        recovery::rescue(path)?;
        let mut capture = Capture::attach(path)?;
        let survey = survey::survey(&mut capture.files)?;
        let old = match newest {
            None => None,
            Some(newest) if newest.checksum == survey.sums.total() => Some(survey.sums.clone()),
            Some(_) => match folder.sums() {
                Ok(image) => {
                    Some(image.sums).filter(|_| image.page_size == capture.files.page_size)
                }
                // What cannot be restored is no base: the whole database is taken.
                Err(Error::BadChange { .. } | Error::Differs { .. } | Error::NotKept { .. }) => {
                    None
                }
                Err(error) => return Err(error),
            },
        };
        let known = old.is_some();
        capture.sums = old.unwrap_or_default();
        capture.txid = newest.map_or(0, |newest| newest.txid);
        if let Some(found) = capture.adopt(survey, known)? {
            folder.add(&capture.change(found))?;
        }
        capture.files.free_checkpoints().doing("unlock", path)?;
        Ok(capture)
    }

    /// Gives a copy to a program, which may open it when this returns, and reads along from its last change, `txid`. Should
    /// somebody put another file in its place, that is an error from then on: the program still has the former one.
    pub fn follow(replica: Replica, txid: u64) -> Result<Capture, Error> {
        let (path, sums) = replica.lend()?;
        let mut capture = Capture::attach(&path)?;
        let survey = survey::survey(&mut capture.files)?;
        if survey.sums.total() != sums.total() {
            return Err(Error::Changed(path));
        }
        (capture.sums, capture.txid, capture.is_lent) = (sums, txid, true);
        capture.adopt(survey, true)?;
        capture.files.free_checkpoints().doing("unlock", &path)?;
        Ok(capture)
    }

    /// Completes what was gathered for another copy: it leads to what was read last.
    pub fn complete(&self, gathered: &mut Gathered) -> io::Result<()> {
        let mut logged = BTreeMap::new();
        if let (Some(log), Some(place)) = (&self.files.log, &self.place)
            && let Some(start) = log::start(&log.file)?.filter(|start| start.log == place.log)
        {
            let mut batch = Batch::new(start);
            log::gather(&log.file, &mut batch, Some(place.frame), Evidence::up_to(place.frame))?;
            logged = batch.pages;
        }
        let page = |number: u32, data: &mut Vec<u8>| {
            let source = logged.get(&number).map_or(&Source::File, |(_, source)| source);
            // If the WAL has restarted meanwhile, the page is in the file.
            let read = self.files.page(&self.sums, number, source, data);
            read.or_else(|_| self.files.page(&self.sums, number, &Source::File, data))
        };
        gathered.complete((self.files.page_size, &self.sums), self.txid, page)
    }

    /// Opens the files, and looks at nothing yet.
    fn attach(path: &Path) -> Result<Capture, Error> {
        Ok(Capture {
            files: Attached::to(path)?,
            place: None,
            ahead: None,
            needs_sweep: false,
            needs_index_sync: false,
            tail: Tail::default(),
            sums: Sums::default(),
            txid: 0,
            before: None,
            counts: Counts::default(),
            is_lent: false,
        })
    }

    /// What the pages of the database are, as they were read last.
    #[must_use]
    pub fn pages(&self) -> Pages {
        Pages { size: self.files.page_size, sums: self.sums.all().to_vec() }
    }

    /// Where the database stood at the last look.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { txid: self.txid, checksum: self.sums.total() }
    }

    fn change(&self, found: Found) -> Change<'_> {
        Change { files: &self.files, sums: &self.sums, position: self.position(), found }
    }

    /// What it did so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// What was committed since the last look; `None` if that was all. It is to be written down before the next look, and
    /// that should come within a second or so: until then a lock may be held that a program needs to begin.
    pub fn poll(&mut self, reach: Reach) -> Result<Option<Change<'_>>, Error> {
        let found = self.read_on(reach)?;
        Ok(found.map(|found| self.change(found)))
    }

    /// Looks, and adds what there is to `folder`.
    pub fn save(&mut self, folder: &Folder) -> Result<Option<Position>, Error> {
        self.poll(Reach::Committed)?.map(|change| folder.add(&change)).transpose()
    }

    fn read_on(&mut self, reach: Reach) -> Result<Option<Found>, Error> {
        let path = self.files.path().to_owned();
        let mut deadline = None;
        loop {
            let found = match self.read_once(reach, &path)? {
                Read::Nothing => return Ok(None),
                Read::Batch(batch) => return Ok(self.take(batch)),
                Read::Replaced if self.is_lent => return Err(Error::Replaced(path)),
                Read::Replaced => self.open_anew()?,
                Read::Unsure => {
                    self.counts.compared += 1;
                    let survey = survey::survey(&mut self.files)?;
                    self.adopt(survey, true)?
                }
                Read::Later => None,
            };
            // A survey stops at the last published commit. For a caller that holds a sync, `None` must mean that nothing is pending.
            if found.is_some() || reach == Reach::Committed {
                return Ok(found);
            }
            if *deadline.get_or_insert_with(|| Instant::now() + PATIENCE) < Instant::now() {
                return Err(Error::Locked {
                    path,
                    what: "its WAL index does not become consistent",
                });
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }

    fn read_once(&mut self, reach: Reach, path: &Path) -> Result<Read, Error> {
        if self.files.database.was_replaced(path).doing("look at", path)? {
            return Ok(Read::Replaced);
        }
        self.files.find()?;
        let is_idle = reach == Reach::Committed && self.files.is_parked();
        if is_idle && self.files.look().doing("read", path)? == self.before {
            return Ok(Read::Nothing);
        }
        // First the lock that keeps the log, then the one that keeps it from being copied.
        let index = self.files.join().doing("lock", path)?;
        self.files.free_checkpoints().doing("unlock", path)?;
        let (look, evidence) = match index {
            Index::Unused => (None, Evidence::default()),
            Index::Changing => return Ok(Read::Later),
            Index::Valid(look, evidence) => (Some(look), evidence),
        };
        if self.files.missed_checkpoint().doing("read", path)? {
            return Ok(Read::Unsure);
        }
        if self.files.log.is_none()
            && evidence.pending.is_some_and(|pending| pending != Pending::Nothing)
        {
            // It may have been created just now.
            self.files.find()?;
            if self.files.log.is_none() {
                let what = "its -wal file was removed while a program writes to it".to_owned();
                return Err(Error::Damaged { path: path.to_owned(), what });
            }
        }
        let read = self.read_log(reach, look, evidence).doing("read the log of", path)?;
        let needs_log = matches!(&read, Read::Batch(batch) if !batch.is_held());
        if let Some(look) = look.filter(|_| !needs_log && !matches!(read, Read::Unsure)) {
            self.give_way(reach, look).doing("unlock", path)?;
        }
        Ok(read)
    }

    fn read_log(
        &mut self,
        reach: Reach,
        look: Option<Look>,
        evidence: Evidence,
    ) -> io::Result<Read> {
        let start = match &self.files.log {
            Some(log) => log::start(&log.file)?,
            None => None,
        };
        // The first commit to an empty WAL may choose new salts, which the index has only once that commit is published.
        let is_unpublished = |start: &Place, look: Look| {
            reach == Reach::Written && look.frames == 0 && !log::is_superseded(start.log, look.log)
        };
        let known = start.filter(|start| {
            look.is_none_or(|look| look.log == start.log || is_unpublished(start, look))
        });
        let (Some(start), Some(log)) = (known, &self.files.log) else {
            // Without a log nothing was committed. The one that the index speaks of may be about to begin.
            let is_empty = look.is_none_or(|look| look.frames == 0 && self.tail.read(&look, 0));
            return Ok(if is_empty { Read::Nothing } else { Read::Unsure });
        };
        // Until a WAL has a commit, another connection can rewrite its header with the same salts and another checksum.
        let read =
            self.place.filter(|place| place.log == start.log && place.frame > 0).unwrap_or(start);
        let committed = look.map_or(u32::MAX, |look| look.frames);
        let to = look.is_some().then_some(committed).filter(|_| reach == Reach::Committed);
        if let Some(base) = self.ahead {
            // Nothing was published since. If the pending commit has failed, the next one takes it back.
            let is_unchanged = |look: Look| match base.log == start.log {
                true => look.frames == base.frame,
                false => look.frames == 0 && self.tail.read(&look, 0),
            };
            if reach == Reach::Committed && look.is_some_and(is_unchanged) {
                return Ok(Read::Nothing);
            }
            if base.log != start.log || !log::still_has(&log.file, base, read, evidence)? {
                // A commit that was read has failed, and another one has taken its place.
                return Ok(Read::Unsure);
            }
        } else if committed < read.frame {
            // The index was rebuilt, and lacks commits that were read.
            return Ok(Read::Unsure);
        }
        if committed < read.frame {
            return Ok(Read::Nothing);
        }
        // The commits of a log that began anew are counted from its beginning.
        let anew = !self.tail.is_of(start.log);
        let mut batch = Batch::new(if anew { start } else { read });
        log::gather(&log.file, &mut batch, to, evidence)?;
        let end = batch.end.frame;
        let seen = look.unwrap_or(Look { log: start.log, frames: end, copied: 0, commits: 0 });
        if end < seen.frames || !self.tail.read(&seen, batch.commits) {
            return Ok(Read::Unsure);
        }
        self.counts.restarts += u64::from(anew && self.tail.is_of(start.log));
        self.ahead = (end > seen.frames).then_some(batch.published);
        if !self.secure_blank_frames(&mut batch, evidence.committed)? {
            return Ok(Read::Unsure);
        }
        if look.is_some() && reach == Reach::Committed {
            self.let_go(&mut batch, seen)?;
        }
        self.place = Some(batch.end);
        Ok(Read::Batch(batch))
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
            // After a power failure the index is the only evidence that they were committed.
            index.file.sync_data()?;
            self.needs_index_sync = false;
        }
        Ok(true)
    }

    /// Lets a long log begin anew, if all of it was read and is in the database. While programs write all the time there are
    /// moments when that is so, each after a checkpoint. The next commit then begins the log anew, unless it had begun
    /// itself before: then another moment is waited for.
    fn let_go(&mut self, batch: &mut Batch, look: Look) -> io::Result<()> {
        if look.frames < LONG || self.before == Some(look) {
            return Ok(());
        }
        let begun = Instant::now();
        while begun.elapsed() < WAIT {
            let now = self.files.look()?.filter(|now| now.log == look.log);
            let (Some(now), Some(log)) = (now, &self.files.log) else { return Ok(()) };
            log::gather(&log.file, batch, Some(now.frames), Evidence::up_to(now.frames))?;
            let read = batch.end.frame == now.frames && self.tail.read(&now, 0);
            self.needs_sweep |= !batch.unmarked.is_empty();
            if !read || !batch.is_held() || self.needs_sweep {
                return Ok(());
            }
            if self.tail.may_begin_anew(&now) && self.files.park(now)? {
                while self.files.look()? == Some(now) {
                    if begun.elapsed() >= WAIT {
                        return Ok(());
                    }
                    std::hint::spin_loop();
                }
                self.files.hold()?;
            }
            std::hint::spin_loop();
        }
        Ok(())
    }

    /// Lets the WAL restart if nothing in it is needed any more.
    fn give_way(&mut self, reach: Reach, look: Look) -> io::Result<()> {
        self.before = Some(look);
        if self.needs_sweep && look.frames > 0 {
            return Ok(());
        }
        match reach {
            // The sync that the caller holds is a checkpoint's, and so will be that of any later checkpoint: no frame is copied
            // unread. A busy writer restarts the WAL right after this one, long before the next poll.
            Reach::Written if self.ahead.is_none() && self.files.is_checkpointing()? => {
                self.files.free_slot()
            }
            Reach::Committed if self.tail.may_begin_anew(&look) => {
                // A checkpoint in RESTART or TRUNCATE mode waits for our slot even if the WAL is empty.
                if look.frames > 0 && self.ahead.is_none() || self.files.is_checkpointing()? {
                    self.files.park(look)?;
                }
                Ok(())
            }
            Reach::Written | Reach::Committed => Ok(()),
        }
    }

    /// What a batch of commits comes to.
    fn take(&mut self, batch: Batch) -> Option<Found> {
        let size = batch.size?;
        let mut pages = batch.pages;
        // A page may belong to the database without ever having been written.
        for number in self.sums.len() + 1..=size {
            pages.entry(number).or_insert_with(|| {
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

    /// Takes the database for what was found in all of its pages. What changed is what differs from the sums so far, if
    /// those are `known`, or everything.
    fn adopt(&mut self, survey: survey::Survey, known: bool) -> Result<Option<Found>, Error> {
        let survey::Survey { sums, mut pages, tail, place } = survey;
        let differs = |number: &u32| !known || self.sums.get(*number) != sums.get(*number);
        let mut changed: Vec<(u32, Source)> = (1..=sums.len())
            .filter(|number| *number != lock_page(self.files.page_size) && differs(number))
            .map(|number| {
                (number, pages.remove(&number).map_or(Source::File, |(_, source)| source))
            })
            .collect();
        let resized = self.sums.len() != sums.len();
        (self.sums, self.tail, self.place, self.ahead) = (sums, tail, place, None);
        (self.needs_sweep, self.before) = (true, None);
        if changed.len() * self.files.page_size as usize <= log::HELD_BYTES {
            self.take_up(&mut changed).doing("read", self.files.path())?;
        }
        Ok(self.found(changed, resized, !known))
    }

    /// Reads the pages at once, so that checkpoints may go on.
    fn take_up(&mut self, changed: &mut [(u32, Source)]) -> io::Result<()> {
        for (number, source) in changed {
            let mut data = Vec::new();
            self.files.page(&self.sums, *number, source, &mut data)?;
            *source = Source::Held(data);
        }
        self.files.free_checkpoints()
    }

    fn found(&mut self, changed: Vec<(u32, Source)>, resized: bool, whole: bool) -> Option<Found> {
        if changed.is_empty() && !resized && !whole {
            return None;
        }
        self.txid += 1;
        Some(Found { first: if whole { 1 } else { self.txid }, changed })
    }

    /// Another file has the database's name.
    fn open_anew(&mut self) -> Result<Option<Found>, Error> {
        let mut anew = Capture::attach(self.files.path())?;
        let known = anew.files.page_size == self.files.page_size;
        let (sums, txid, counts) = (std::mem::take(&mut self.sums), self.txid, self.counts);
        (anew.sums, anew.txid, anew.counts) = (sums, txid, counts);
        *self = anew;
        self.counts.compared += 1;
        let survey = survey::survey(&mut self.files)?;
        self.adopt(survey, known)
    }
}

enum Read {
    Nothing,
    Batch(Batch),
    /// Something may have been missed.
    Unsure,
    /// A program is changing the index.
    Later,
    /// Another file has the database's name.
    Replaced,
}
