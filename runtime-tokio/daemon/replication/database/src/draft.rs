//! Sends most of a large difference ahead of the change that completes it.
//!
//! A *draft* is a series of small changes, its *segments*, that lead to no consistent state. The
//! receiver stores them, and applies them just before the final change. So a transfer starts at
//! once, needs no space on the sender, and resumes after its last segment.

use std::io::{self, Read};
use std::path::Path;

use quorate_platform::fs::{self, File};

use crate::checksum::{Pages, lock_page, page_sum};
use crate::image::file_page;
use crate::ltx::{Decoder, Encoder, Header, Packing};

/// Size of the pages in one segment, in bytes.
const SEGMENT_BYTES: usize = 1 << 20;

/// Reads the pages that another replica lacks from a database that is in use.
#[derive(Debug)]
pub struct Draft {
    file: File,
    theirs: Pages,
    now: Pages,
    /// The number of pages that were examined.
    done: u32,
}

impl Draft {
    /// Starts with the checksums of the other replica, and the recent ones of the file at `path`.
    pub fn new(path: &Path, theirs: Pages, now: Pages) -> io::Result<Draft> {
        Ok(Draft { file: fs::open(path)?, theirs, now, done: 0 })
    }

    /// Returns the next segment. Pages that no longer match their checksums are left out.
    pub fn segment(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (page_size, pages) = (self.now.size, self.now.sums.len() as u32);
        let header = Header { page_size, pages, first: 2, last: 2, at_ms: 0, checksum: 0 };
        let mut encoder = Encoder::with(Vec::new(), header, Packing::Blocks)?;
        let mut data = vec![0; page_size as usize];
        let mut bytes = 0;
        while self.done < pages && bytes < SEGMENT_BYTES {
            let (index, number) = (self.done as usize, self.done + 1);
            self.done = number;
            if number == lock_page(page_size) || self.theirs.has_page_of(&self.now, index) {
                continue;
            }
            file_page(&self.file, number, &mut data)?;
            if page_sum(number, &data) == self.now.sums[index] {
                encoder.page(number, &data)?;
                self.theirs.reshape(&header);
                self.theirs.sums[index] = self.now.sums[index];
                bytes += data.len();
            }
        }
        (bytes > 0).then(|| encoder.finish()).transpose()
    }

    /// Returns the checksums that the other replica has after the segments so far.
    #[must_use]
    pub fn into_theirs(self) -> Pages {
        self.theirs
    }
}

impl Pages {
    fn has_page_of(&self, other: &Pages, index: usize) -> bool {
        self.size == other.size && self.sums.get(index) == other.sums.get(index)
    }

    /// Returns the size of the pages of `other` that this database lacks, in bytes.
    #[must_use]
    pub fn lacks(&self, other: &Pages) -> u64 {
        let pages = (0..other.sums.len()).filter(|index| !self.has_page_of(other, *index));
        pages.count() as u64 * u64::from(other.size)
    }

    fn reshape(&mut self, header: &Header) {
        if std::mem::replace(&mut self.size, header.page_size) != header.page_size {
            self.sums.clear();
        }
        self.sums.resize(header.pages as usize, 0);
    }

    /// Updates the checksums as applying `change` to the database would. A damaged change has no
    /// effect.
    pub fn apply(&mut self, change: impl Read) -> io::Result<()> {
        let mut change = Decoder::new(change)?;
        let mut data = Vec::new();
        let mut changed = Vec::new();
        while let Some(number) = change.page(&mut data)? {
            changed.push((number as usize - 1, page_sum(number, &data)));
        }
        self.reshape(&change.header());
        for (index, sum) in changed {
            self.sums[index] = sum;
        }
        Ok(())
    }
}
