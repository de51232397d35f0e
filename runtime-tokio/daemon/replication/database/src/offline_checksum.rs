//! Computes the checksum of a database that nobody has open, one bounded part at a time.

use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_platform::fs;

use crate::checksum::{SET, VERIFY_BYTES, lock_page, page_sum};
use crate::error::{Error, IoContext};
use crate::header::DatabaseHeader;

/// The checksum of a database's first pages. The default covers none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartialChecksum {
    /// The number of pages that it covers.
    pub pages: u32,
    /// The sum of those pages.
    pub sum: u64,
}

impl PartialChecksum {
    /// Adds the next pages of the database at `path`, without locking it. Returns the number of bytes
    /// read, which is 0 at its end.
    pub fn advance(&mut self, path: &Path) -> Result<u64, Error> {
        let file = fs::open(path).doing("open", path)?;
        let page_size = DatabaseHeader::read(&file, path)?.page_size;
        let pages = (file.metadata().doing("read", path)?.len() / u64::from(page_size)) as u32;
        let last = pages.min(self.pages.saturating_add(VERIFY_BYTES / page_size)).max(self.pages);
        let mut data = vec![0; page_size as usize];
        for number in (self.pages + 1..=last).filter(|number| *number != lock_page(page_size)) {
            let offset = u64::from(number - 1) * u64::from(page_size);
            file.read_exact_at(&mut data, offset).doing("read", path)?;
            self.sum ^= page_sum(number, &data);
        }
        let added = last - std::mem::replace(&mut self.pages, last);
        Ok(u64::from(added) * u64::from(page_size))
    }

    /// Returns the database's checksum, once all of its pages have been added.
    #[must_use]
    pub fn total(self) -> u64 {
        self.sum | SET
    }
}
