//! A full scan of a database's pages at one consistent state, while a program writes to it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use quorate_replication::tail::{Tail, WalIndexState};

use crate::attached::{Attached, Index};
use crate::checksum::{Sums, lock_page, page_sum};
use crate::error::{Error, IoContext};
use crate::freelist;
use crate::header::DatabaseHeader;
use crate::image::file_page;
use crate::index;
use crate::log::{self, Batch, Evidence, Source, WalPosition};
use crate::open_file::Opened;
use crate::replica::{FileStamp, file_stamp};

/// Maximum number of scan attempts. One fails if a program opens or closes the database, or is
/// about to restart the WAL.
const TRIES: u32 = 1_000;
/// Delay between two attempts, in which a program can rebuild the index.
const PAUSE: Duration = Duration::from_millis(2);

/// The result of a full scan.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) sums: Sums,
    /// The pages that are still only in the WAL.
    pub(crate) pages: BTreeMap<u32, (u64, Source)>,
    /// The frame of each of those pages.
    pub(crate) frames: BTreeMap<u32, u32>,
    pub(crate) tail: Tail,
    pub(crate) place: Option<WalPosition>,
    /// The index, if a program uses it, and the number of commits in the WAL.
    pub(crate) state: Option<WalIndexState>,
    pub(crate) commits: u32,
    /// Whether the file was written since the last poll, while the WAL was free to restart.
    pub(crate) missed_checkpoint: bool,
    /// Whether the end of the file is missing.
    is_truncated: bool,
}

/// Reads all pages, and blocks WAL checkpoints until the capture's next poll. A checkpoint that is
/// already running is harmless as long as it copies only earlier commits, because those pages are
/// read from the WAL.
pub(crate) fn survey(files: &mut Attached) -> Result<Survey, Error> {
    let path = files.path().to_owned();
    let mut missed_checkpoint = false;
    for _ in 0..TRIES {
        files.open_sidecars()?;
        let still = files.stop_checkpoints().doing("lock", &path)?;
        let before = files.index.is_some();
        let index = files.join().doing("lock", &path)?;
        missed_checkpoint |= files.missed_checkpoint().doing("read", &path)?;
        let found = match index {
            Index::Unused => read(files, None)?,
            Index::Changing => None,
            Index::Valid(state, _) => read(files, Some(state))?,
        };
        // A program may have just opened the database and created an index that we had not locked.
        files.open_sidecars()?;
        let found = found.filter(|_| files.index.is_some() == before);
        if let Some(found) = found
            && (still || is_unchanged(files, &found.tail).doing("read", &path)?)
        {
            if found.is_truncated {
                return Err(Error::truncated(&path));
            }
            return Ok(Survey { missed_checkpoint, ..found });
        }
        files.free_checkpoints().doing("unlock", &path)?;
        std::thread::park_timeout(PAUSE);
    }
    let what = "its WAL and WAL index are inconsistent".to_owned();
    Err(Error::Damaged { path, what })
}

/// Returns the result of a scan without reading the pages, if the file still has the stamp with
/// which `sums` were `verified` and no program has opened it.
pub(crate) fn of_verified(
    files: &mut Attached,
    sums: &Sums,
    verified: Option<FileStamp>,
) -> Result<Option<Survey>, Error> {
    let path = files.path().to_owned();
    files.missed_checkpoint().doing("read", &path)?;
    let stamp = file_stamp(&files.database.file.metadata().doing("inspect", &path)?);
    files.open_sidecars()?;
    let is_unchanged = verified == Some(stamp) && files.log.is_none() && files.index.is_none();
    Ok(is_unchanged.then(|| Survey { sums: sums.clone(), ..Survey::default() }))
}

fn is_unchanged(files: &Attached, tail: &Tail) -> io::Result<bool> {
    let (log, frames) = tail.end();
    let beyond = |index: &Opened| index::is_copied_beyond(&index.file, log, frames);
    Ok(!files.index.as_ref().map_or(Ok(false), beyond)?)
}

fn read(files: &Attached, state: Option<WalIndexState>) -> Result<Option<Survey>, Error> {
    let path = files.path();
    let file = &files.database.file;
    let header = DatabaseHeader::read(file, path)?;
    let length = file.metadata().doing("read", path)?.len();
    let logged = read_log(files, state).doing("read the WAL of", path)?;
    let Some((tail, batch)) = logged else { return Ok(None) };
    let logged_size = batch.as_ref().and_then(|it| it.size);
    let size = logged_size.unwrap_or_else(|| header.pages(length));
    let logged =
        batch.map_or_else(Survey::default, |Batch { end, pages, frames, commits, .. }| Survey {
            pages,
            frames,
            commits,
            place: Some(end),
            ..Survey::default()
        });
    let (mut sums, mut data) = (Sums::default(), vec![0; files.page_size as usize]);
    sums.resize(size);
    for number in (1..=size).filter(|number| *number != lock_page(files.page_size)) {
        let sum = match logged.pages.get(&number) {
            Some((sum, _)) => *sum,
            None => {
                file_page(file, number, &mut data).doing("read", path)?;
                page_sum(number, &data)
            }
        };
        sums.set(number, sum);
    }
    let survey = Survey { sums, tail, state, ..logged };
    let is_truncated = match logged_size {
        None => header.is_truncated(length),
        // The header proves nothing here, because a partial checkpoint writes it first.
        Some(_) => match has_missing_pages(files, &survey, length) {
            // A checkpoint has overwritten a page meanwhile.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(None),
            result => result.doing("read", path)?,
        },
    };
    Ok(Some(Survey { is_truncated, ..survey }))
}

/// Returns whether a page in use is neither in the WAL nor in the file of `length` bytes. A leaf of
/// the freelist may be in neither, because SQLite never reads its contents.
fn has_missing_pages(files: &Attached, survey: &Survey, length: u64) -> io::Result<bool> {
    let size = survey.sums.len();
    let file_pages = u32::try_from(length / u64::from(files.page_size)).unwrap_or(u32::MAX);
    let mut missing: BTreeSet<u32> = (file_pages..size)
        .map(|index| index + 1)
        .filter(|number| *number != lock_page(files.page_size))
        .filter(|number| !survey.pages.contains_key(number))
        .collect();
    if missing.is_empty() {
        return Ok(false);
    }
    let read = |number, data: &mut Vec<u8>| {
        let source = survey.pages.get(&number).map_or(&Source::File, |(_, source)| source);
        files.page(&survey.sums, number, source, data)
    };
    freelist::for_each_leaf(size, read, |leaf| {
        missing.remove(&leaf);
    })?;
    Ok(!missing.is_empty())
}

/// Reads the WAL's commits, if it has any. Returns `None` while the WAL and its index disagree.
fn read_log(
    files: &Attached,
    state: Option<WalIndexState>,
) -> io::Result<Option<(Tail, Option<Batch>)>> {
    if let Some(state) = state.filter(|state| state.frames == 0) {
        return Ok(Some((Tail::at(&state), None)));
    }
    let start = match &files.log {
        Some(log) => log::start(&log.file)?.map(|start| (start, &log.file)),
        None => None,
    };
    let Some((start, file)) = start.filter(|(start, _)| start.page_size() == files.page_size)
    else {
        return Ok(state.is_none().then(|| (Tail::default(), None)));
    };
    if state.is_some_and(|state| state.log != start.log) {
        return Ok(None);
    }
    let mut batch = Batch::new(start);
    let to = state.map(|state| state.frames);
    log::gather(file, &mut batch, to, Evidence::up_to(to.unwrap_or(0)))?;
    let frames = batch.end.frame;
    let seen = state.unwrap_or(WalIndexState { log: start.log, frames, copied: 0, commits: 0 });
    Ok((seen.frames == frames).then(|| (Tail::at(&seen), Some(batch))))
}
