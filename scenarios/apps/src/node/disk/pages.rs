//! A small page database: a header page, and pages that hold rows.

use std::sync::Arc;

use quorate_core::machine::sorted::{SortedMap, SortedSet};

/// Number of pages in a database, including the header.
pub(crate) const PAGES: usize = 8;
/// The contents of a corrupt page. No row may have this ID.
const GARBAGE: u32 = u32::MAX;

/// The header holds the database's origin and its number of commits. Other pages hold row IDs.
pub(crate) type Page = Arc<[u32]>;
/// Changed pages, by index.
pub(crate) type Delta = SortedMap<usize, Page>;
/// The checksum of each page.
pub(crate) type Sums = [u64; PAGES];

fn mix(sum: u64, word: u64) -> u64 {
    (sum ^ word).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

pub(crate) fn page_sum(page: &[u32]) -> u64 {
    page.iter().fold(0, |sum, word| mix(sum, u64::from(*word)))
}

/// Returns the checksum over all pages, which is never zero.
pub(crate) fn total(sums: &Sums) -> u64 {
    sums.iter().copied().fold(0, mix) | 1 << 63
}

/// Returns the index of the page that holds a row. Only the first rows are on the last page, so no
/// later commit repairs it by chance.
fn page_of(row: u32) -> usize {
    if row <= 4 { PAGES - 1 } else { 1 + row as usize % (PAGES - 2) }
}

/// The contents of a database file. The default is an empty file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Pages(pub(super) [Page; PAGES]);

impl Pages {
    /// Returns a database without rows. Databases with different origins never have equal contents.
    pub(crate) fn new(origin: u32) -> Pages {
        let mut pages = Pages::default();
        pages.0[0] = [origin, 0].into();
        pages
    }

    pub(crate) fn rows(&self) -> SortedSet<u32> {
        let words = self.0[1..].iter().flat_map(|page| page.iter());
        words.copied().filter(|row| *row != GARBAGE).collect()
    }

    pub(crate) fn is_corrupt(&self) -> bool {
        self.0.iter().any(|page| page.contains(&GARBAGE))
    }

    /// Returns whether the pages are intact and belong together: the header counts the rows.
    pub(crate) fn is_consistent(&self) -> bool {
        !self.is_corrupt() && self.has_header() && self.0[0][1] as usize == self.rows().len()
    }

    pub(crate) fn checksum(&self) -> u64 {
        total(&self.sums())
    }

    pub(super) fn sums(&self) -> Sums {
        self.0.each_ref().map(|page| page_sum(page))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(|page| page.is_empty())
    }

    pub(super) fn has_header(&self) -> bool {
        self.0[0].len() == 2
    }

    pub(super) fn with(&self, delta: &Delta) -> Pages {
        Pages(std::array::from_fn(|index| delta.get(&index).unwrap_or(&self.0[index]).clone()))
    }

    /// Returns the database after a commit that inserts this row.
    pub(crate) fn with_row(&self, row: u32) -> Pages {
        self.with(&self.insert(row).unwrap_or_default())
    }

    pub(super) fn corrupt(&mut self, index: usize) {
        self.0[index % PAGES] = [GARBAGE].into();
    }

    /// Returns the database as it was before its last commit, unless it is empty or inconsistent.
    pub(super) fn before_last_commit(&self) -> Option<Pages> {
        let last = self.rows().pop_last().filter(|_| self.is_consistent())?;
        let (header, index) = (&self.0[0], page_of(last));
        let rows = self.0[index].iter().copied().filter(|row| *row != last).collect();
        Some(self.with(&Delta::from([(0, [header[0], header[1] - 1].into()), (index, rows)])))
    }

    /// Returns the commit that inserts a row, or `None` if it would read a corrupt page.
    pub(super) fn insert(&self, row: u32) -> Option<Delta> {
        let index = page_of(row);
        let (&[origin, commits], page) = (&*self.0[0], &self.0[index]) else { return None };
        let rows = page.iter().copied().chain([row]).collect();
        let delta = Delta::from([(0, [origin, commits + 1].into()), (index, rows)]);
        (!page.contains(&GARBAGE)).then_some(delta)
    }
}

/// Encodes the body of a change: the index, length and words of each page.
pub(super) fn encode(delta: &Delta) -> Vec<u8> {
    let mut words = Vec::new();
    for (index, page) in delta {
        words.extend([*index as u32, page.len() as u32]);
        words.extend(page.iter());
    }
    words.into_iter().flat_map(u32::to_le_bytes).collect()
}

pub(super) fn decode(body: &[u8]) -> Delta {
    let mut words = body.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word));
    let mut delta = Delta::new();
    while let (Some(index), Some(length)) = (words.next(), words.next()) {
        delta.insert(index as usize, words.by_ref().take(length as usize).collect());
    }
    delta
}
