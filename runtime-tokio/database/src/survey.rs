//! A look at all pages of a database, as they are at one moment, while a program writes to it.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_replication::tail::{Look, Tail};

use crate::attached::{Attached, Index};
use crate::error::{Doing, Error};
use crate::header::Header;
use crate::image::file_page;
use crate::index;
use crate::log::{self, Batch, Evidence, Place, Source};
use crate::opened::Opened;
use crate::sums::{Sums, lock_page, page_sum};

/// A program may come or go meanwhile, or be about to begin its log anew.
const TRIES: u32 = 1_000;
/// The pause between two tries, in which a program can rebuild the index.
const PAUSE: Duration = Duration::from_millis(2);

/// What was found.
pub(crate) struct Survey {
    pub(crate) sums: Sums,
    /// The pages that are not in the database's file yet.
    pub(crate) pages: BTreeMap<u32, (u64, Source)>,
    pub(crate) tail: Tail,
    pub(crate) place: Option<Place>,
}

/// Reads everything. Checkpoints are kept from running, until whoever captures looks again. Where one runs already, that does no
/// harm while it copies what was committed before: the pages that it writes are read from the log.
pub(crate) fn survey(files: &mut Attached) -> Result<Survey, Error> {
    let path = files.path().to_owned();
    for _ in 0..TRIES {
        files.find()?;
        let still = files.stop_checkpoints().doing("lock", &path)?;
        let before = files.index.is_some();
        let index = files.join().doing("lock", &path)?;
        files.missed_checkpoint().doing("read", &path)?;
        let found = match index {
            Index::Unused => read(files, None)?,
            Index::Changing => None,
            Index::Valid(look, _) => read(files, Some(look))?,
        };
        // A program that has just come has made an index that nobody could lock.
        files.find()?;
        let found = found.filter(|_| files.index.is_some() == before);
        if let Some(found) = found
            && (still || is_unchanged(files, &found.tail).doing("read", &path)?)
        {
            return Ok(found);
        }
        files.free_checkpoints().doing("unlock", &path)?;
        std::thread::park_timeout(PAUSE);
    }
    let what = "its log and the log's index do not fit together".to_owned();
    Err(Error::Damaged { path, what })
}

fn is_unchanged(files: &Attached, tail: &Tail) -> io::Result<bool> {
    let (log, frames) = tail.end();
    let beyond = |index: &Opened| index::is_copied_beyond(&index.file, log, frames);
    Ok(!files.index.as_ref().map_or(Ok(false), beyond)?)
}

fn read(files: &Attached, look: Option<Look>) -> Result<Option<Survey>, Error> {
    let path = files.path();
    let file = &files.database.file;
    let header = Header::read(file, path)?;
    let length = file.metadata().doing("read", path)?.len();
    let logged = read_log(files, look).doing("read the log of", path)?;
    let Some((tail, batch)) = logged else { return Ok(None) };
    let (place, size, pages) = match batch {
        Some(batch) => (Some(batch.end), batch.size, batch.pages),
        None => (None, None, BTreeMap::new()),
    };
    let size = size.unwrap_or_else(|| header.pages(length));
    let (mut sums, mut data) = (Sums::default(), vec![0; files.page_size as usize]);
    sums.resize(size);
    for number in (1..=size).filter(|number| *number != lock_page(files.page_size)) {
        let sum = match pages.get(&number) {
            Some((sum, _)) => *sum,
            None => {
                file_page(file, number, &mut data).doing("read", path)?;
                page_sum(number, &data)
            }
        };
        sums.set(number, sum);
    }
    Ok(Some(Survey { sums, pages, tail, place }))
}

/// What the log has, if anything; `None` while that cannot be said.
fn read_log(files: &Attached, look: Option<Look>) -> io::Result<Option<(Tail, Option<Batch>)>> {
    if let Some(look) = look.filter(|look| look.frames == 0) {
        return Ok(Some((Tail::at(&look), None)));
    }
    let start = match &files.log {
        Some(log) => log::start(&log.file)?.map(|start| (start, &log.file)),
        None => None,
    };
    let Some((start, file)) = start.filter(|(start, _)| start.page_size() == files.page_size)
    else {
        return Ok(look.is_none().then(|| (Tail::default(), None)));
    };
    if look.is_some_and(|look| look.log != start.log) {
        return Ok(None);
    }
    let mut batch = Batch::new(start);
    let to = look.map(|look| look.frames);
    log::gather(file, &mut batch, to, Evidence::up_to(to.unwrap_or(0)))?;
    let frames = batch.end.frame;
    let seen = look.unwrap_or(Look { log: start.log, frames, copied: 0, commits: 0 });
    Ok((seen.frames == frames).then(|| (Tail::at(&seen), Some(batch))))
}
