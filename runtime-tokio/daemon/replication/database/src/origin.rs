//! Checks whether a database that was not being captured for a while descends from its last known
//! state.
//!
//! A program that crashes leaves its last commits in the WAL. Since then the database file may have
//! been replaced, most likely with a backup. The file is then not the program's work, and the
//! leftover WAL belongs to a different database: checkpointing it would corrupt the file.
//!
//! So the WAL is replayed commit by commit. One of the intermediate states must be a known one;
//! otherwise the file is a different one.
//!
//! The check also fails if recovery would stop before a known state. After a power failure that can
//! happen to commits with blank frames (see `log`), which the other replicas still have.

use std::path::Path;

use crate::checksum::{lock_page, page_sum};
use crate::error::{Error, IoContext};
use crate::header::DatabaseHeader;
use crate::image::Image;
use crate::locks;
use crate::log::{self, Evidence, Frame};
use crate::open_file::open_exclusive;
use crate::recovery::LeftoverWal;

/// Returns whether the database at `path`, including its WAL, passed through one of the `checksums`
/// states, given as checksums over all pages. Reads the whole database without changing it, and
/// locks out other processes meanwhile.
pub fn goes_on_from(path: &Path, checksums: &[u64]) -> Result<bool, Error> {
    Ok(checksum_after(path, checksums)?.is_some())
}

/// Like [`goes_on_from`], but returns the checksum that the database has once its WAL is recovered.
/// Returns `None` if it passed through none of the states.
pub fn checksum_after(path: &Path, checksums: &[u64]) -> Result<Option<u64>, Error> {
    let file = open_exclusive(path)?.ok_or_else(|| Error::Missing(path.to_owned()))?;
    let mut image = Image::new(Some(file));
    let found = follow(&mut image, path, checksums);
    image.file.iter().for_each(locks::free);
    found
}

fn follow(image: &mut Image, path: &Path, checksums: &[u64]) -> Result<Option<u64>, Error> {
    let Some(file) = &image.file else { return Ok(None) };
    let header = match DatabaseHeader::read(file, path) {
        // A program cannot leave WAL mode, so this is another file.
        Err(Error::NotWal(_)) => return Ok(None),
        header => header?,
    };
    let (page_size, pages) =
        (header.page_size, header.pages(file.metadata().doing("read", path)?.len()));
    image.read(page_size, pages).doing("read", path)?;
    let sums = &mut image.sums;
    let mut last = sums.total();
    let mut found = checksums.contains(&last);
    let left = LeftoverWal::open(path, page_size).doing("read the WAL of", path)?;
    let Some(left) = left.filter(LeftoverWal::applies) else { return Ok(found.then_some(last)) };
    let mut recovered = 0;
    let walked = log::walk(&left.file, left.start, None, left.evidence, |frame| {
        recovered = if frame.size > 0 { frame.end.frame } else { recovered };
    });
    walked.doing("read the WAL of", path)?;
    let (mut open, empty) = (Vec::new(), vec![0; page_size as usize]);
    // Accept any frame here, because a known checksum validates the result.
    let walked = log::walk(&left.file, left.start, None, Evidence::up_to(u32::MAX), |frame| {
        let Frame { end, page, data, size, .. } = frame;
        open.push((page, page_sum(page, data)));
        if size == 0 {
            return;
        }
        // A page may belong to the database without ever having been written.
        for number in (sums.len() + 1..=size).filter(|number| *number != lock_page(page_size)) {
            sums.set(number, page_sum(number, &empty));
        }
        for (page, sum) in open.drain(..) {
            if page <= size && page != lock_page(page_size) {
                sums.set(page, sum);
            }
        }
        sums.resize(size);
        if end.frame <= recovered {
            last = sums.total();
        }
        if checksums.contains(&sums.total()) {
            found = end.frame <= recovered;
        }
    });
    walked.doing("read the WAL of", path)?;
    Ok(found.then_some(last))
}
