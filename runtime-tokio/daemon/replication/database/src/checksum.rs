//! A checksum over all pages of a database that is cheap to update as pages change.
//!
//! As in LTX, each page has a CRC-64 of its number and contents, and the database's checksum is the
//! XOR of them all. Two databases with the same checksum have the same pages, except with
//! probability 2^-63. The checksum does not protect against deliberate forgery.

use std::ops::RangeInclusive;

use crc_fast::{CrcAlgorithm, Digest};

/// The range of SQLite's page sizes, in bytes.
pub(crate) const PAGE_SIZES: RangeInclusive<u32> = 512..=65_536;

/// Number of bytes that one step of a verification reads.
pub(crate) const VERIFY_BYTES: u32 = 1 << 20;

pub(crate) fn new_digest() -> Digest {
    Digest::new(CrcAlgorithm::Crc64GoIso)
}

/// The highest bit is set in every checksum, so that zero can mean no checksum.
pub(crate) const SET: u64 = 1 << 63;

/// Returns the number of the lock-byte page, which contains no data and is always skipped.
pub(crate) const fn lock_page(page_size: u32) -> u32 {
    0x4000_0000 / page_size + 1
}

/// Computes the checksum of a page.
pub(crate) fn page_sum(number: u32, data: &[u8]) -> u64 {
    let mut digest = new_digest();
    digest.update(&number.to_be_bytes());
    digest.update(data);
    digest.finalize() | SET
}

/// Returns whether `sum` belongs to a page of zeros. That includes a free page that SQLite has never
/// written, for which the file may hold older contents.
pub(crate) fn is_blank(number: u32, sum: u64, page_size: u32) -> bool {
    sum == page_sum(number, &vec![0; page_size as usize])
}

/// The checksums of all pages. They take eight bytes each, or two megabytes per gigabyte of
/// database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sums {
    pages: Vec<u64>,
    total: u64,
}

impl Sums {
    /// Returns the number of pages.
    pub(crate) fn len(&self) -> u32 {
        self.pages.len() as u32
    }

    /// Returns the checksum of each page.
    pub(crate) fn all(&self) -> &[u64] {
        &self.pages
    }

    /// Returns the checksum over all pages.
    pub(crate) fn total(&self) -> u64 {
        self.total | SET
    }

    /// Returns a page's checksum, or zero if the page does not exist or was never written.
    pub(crate) fn get(&self, number: u32) -> u64 {
        let index = (number as usize).checked_sub(1);
        index.and_then(|index| self.pages.get(index)).copied().unwrap_or(0)
    }

    /// Sets a page's checksum. Returns whether it changed.
    pub(crate) fn set(&mut self, number: u32, sum: u64) -> bool {
        assert!(number > 0, "page numbers start at 1");
        if self.len() < number {
            self.pages.resize(number as usize, 0);
        }
        let slot = &mut self.pages[number as usize - 1];
        let before = std::mem::replace(slot, sum);
        self.total ^= before ^ sum;
        before != sum
    }

    /// Truncates or extends the list to `pages` pages.
    pub(crate) fn resize(&mut self, pages: u32) {
        for removed in self.pages.drain((pages as usize).min(self.pages.len())..) {
            self.total ^= removed;
        }
        self.pages.resize(pages as usize, 0);
    }
}

/// The page size and page checksums of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pages {
    /// The page size in bytes, or zero if there is no database.
    pub size: u32,
    /// The checksum of each page.
    pub sums: Vec<u64>,
}

/// What a capture knew about its database when it ended.
#[derive(Clone, Debug)]
pub struct Captured {
    pub(crate) page_size: u32,
    pub(crate) sums: Sums,
    /// The pages that the database file itself may not have had yet.
    pub(crate) recent: Vec<u32>,
}

impl Captured {
    /// Returns the checksums of the pages.
    #[must_use]
    pub fn pages(&self) -> Pages {
        Pages { size: self.page_size, sums: self.sums.all().to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_depends_only_on_the_pages() {
        let page = |number: u32, fill: u8| page_sum(number, &[fill; 512]);
        let mut sums = Sums::default();
        assert_eq!(sums.total(), SET);
        assert!(sums.set(2, page(2, 7)) && sums.set(1, page(1, 7)));
        let two = sums.total();
        assert!(!sums.set(1, page(1, 7)));
        assert!(sums.set(3, page(3, 1)) && sums.set(1, page(1, 9)));
        assert_ne!(sums.total(), two);
        sums.resize(2);
        assert!(sums.set(1, page(1, 7)));
        assert_eq!((sums.total(), sums.len()), (two, 2));
    }

    #[test]
    fn the_checksum_matches_ltx() {
        // "123456789" under CRC-64/GO-ISO.
        let mut digest = new_digest();
        digest.update(b"123456789");
        assert_eq!(digest.finalize(), 0xb909_56c7_75a4_1001);
        assert_eq!([lock_page(4_096), lock_page(65_536)], [262_145, 16_385]);
    }
}
