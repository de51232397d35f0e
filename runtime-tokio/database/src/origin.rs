//! Whether a database that nobody has watched for a while goes on from where it was known to be.
//!
//! A program that dies leaves its last commits in the log, and somebody may have put another file in the database's place since: a
//! backup, most likely. What is there then is no work of the program, and the log that it has left belongs to another database:
//! put into this one, it would ruin it.
//!
//! So the log is followed commit by commit. One of the states on that way has to be a known one; otherwise it is another file.
//!
//! Nor does the database go on from there if recovery would stop short of a known state. After a power failure that can happen to
//! commits with blank frames (see `log`), and the other replicas have them.

use std::path::Path;

use crate::error::{Doing, Error};
use crate::header::Header;
use crate::image::Image;
use crate::locks;
use crate::log::{self, Evidence, Frame};
use crate::recovery::LeftLog;
use crate::replica::own;
use crate::sums::{lock_page, page_sum};

/// Whether the database at `path`, with what its log has, was in one of the `known` states: these are checksums over all pages.
/// Nothing is changed, and all of it is read. Nobody can open it meanwhile.
pub fn goes_on_from(path: &Path, known: &[u64]) -> Result<bool, Error> {
    let file = own(path)?.ok_or_else(|| Error::Missing(path.to_owned()))?;
    let mut image = Image::new(Some(file));
    let found = follow(&mut image, path, known);
    image.file.iter().for_each(locks::free);
    found
}

fn follow(image: &mut Image, path: &Path, known: &[u64]) -> Result<bool, Error> {
    let Some(file) = &image.file else { return Ok(false) };
    let header = Header::read(file, path)?;
    let (page_size, pages) =
        (header.page_size, header.pages(file.metadata().doing("read", path)?.len()));
    image.read(page_size, pages).doing("read", path)?;
    let sums = &mut image.sums;
    let mut found = known.contains(&sums.total());
    let left = LeftLog::open(path, page_size).doing("read the log of", path)?;
    let Some(left) = left.filter(LeftLog::applies) else { return Ok(found) };
    let mut recovered = 0;
    let walked = log::walk(&left.file, left.start, None, left.evidence, |frame| {
        recovered = if frame.size > 0 { frame.end.frame } else { recovered };
    });
    walked.doing("read the log of", path)?;
    let (mut open, empty) = (Vec::new(), vec![0; page_size as usize]);
    // Any frame may be tried here: a known checksum vouches for the result.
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
        if known.contains(&sums.total()) {
            found = end.frame <= recovered;
        }
    });
    walked.doing("read the log of", path)?;
    Ok(found)
}
