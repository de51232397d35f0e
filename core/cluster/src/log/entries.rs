//! The in-memory log: the entries after the latest snapshot, stored in the pages in which they
//! arrived.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::entry::{Ballot, Entry, Members, Payload, Position};
use super::page::Page;

/// Maximum number of entries in one message.
pub const MAX_ENTRIES_PER_MESSAGE: usize = 4_096;
quorate_machine::limit!(pub MAX_ENTRIES_PER_MESSAGE: usize, 1..=8);
/// Maximum total payload of one message, in bytes, unless a single entry is larger.
pub const MAX_BYTES_PER_MESSAGE: usize = 1 << 20;
quorate_machine::limit!(pub MAX_BYTES_PER_MESSAGE: usize, 256..=4_096);

/// Approximate size of an encoded entry without its payload, in bytes.
const ENTRY_BYTES: u64 = 40;

/// A page with fewer entries than this is merged with the following pages before it is sent.
const MIN_PAGE_ENTRIES: usize = 128;
quorate_machine::limit!(MIN_PAGE_ENTRIES: usize, 1..=8);

/// The log entries that follow the latest snapshot.
#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct Entries {
    /// The position of the snapshot.
    base: Position,
    /// Invariant: this is the position of the last entry, or `base` if there are no entries.
    last: Position,
    /// The entries in order, in non-empty pages.
    ///
    /// Invariant: they follow `base` without a gap, and their ballots never decrease.
    pages: VecDeque<StoredPage>,
    /// Memberships with the index at which each took effect: first that of the snapshot, then every
    /// change in the entries.
    ///
    /// Invariant: the first index is that of `base`, and none is beyond `last`.
    members: Vec<(u64, Members)>,
    /// Incremented whenever the latest membership may have changed. Starts at 1.
    version: u64,
    /// Upper bound on the index of the last entry without a payload.
    ///
    /// Invariant: `blank <= last.index`.
    blank: Option<u64>,
}

#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
struct StoredPage {
    /// The index of the page's first entry.
    first: u64,
    /// The total payload size of the page, in bytes.
    weight: usize,
    page: Page,
}

impl StoredPage {
    fn new(first: u64, page: Page) -> StoredPage {
        let weight = page.iter().map(|entry| entry.payload.weight()).sum();
        StoredPage { first, weight, page }
    }

    fn last(&self) -> Position {
        let last = self.page.last().map_or(Ballot::ZERO, |entry| entry.ballot);
        Position { ballot: last, index: self.first + self.page.len() as u64 - 1 }
    }
}

impl Entries {
    pub(super) fn new(members: Members) -> Entries {
        Entries::after(Position::ZERO, members)
    }

    /// Creates an empty log that follows a snapshot at `base`.
    pub(super) fn after(base: Position, members: Members) -> Entries {
        let members = [(base.index, members)].into();
        Entries { base, last: base, pages: VecDeque::new(), members, version: 1, blank: None }
    }

    pub(super) fn base(&self) -> Position {
        self.base
    }

    #[inline]
    pub(super) fn last_index(&self) -> u64 {
        self.last.index
    }

    #[inline]
    pub(super) fn last(&self) -> Position {
        self.last
    }

    /// Returns the number of the page that contains `index`, if the entry is in memory.
    #[inline]
    fn find(&self, index: u64) -> Option<usize> {
        if index <= self.base.index || index > self.last.index {
            return None;
        }
        // Most lookups are near the end, so use a galloping search from there.
        let mut low = 0;
        let mut high = self.pages.len();
        let mut step = 1;
        while high > step {
            if self.pages[high - step].first <= index {
                low = high - step;
                break;
            }
            high -= step;
            step *= 2;
        }

        while high - low > 1 {
            let middle = low + (high - low) / 2;
            match self.pages[middle].first <= index {
                true => low = middle,
                false => high = middle,
            }
        }
        Some(low)
    }

    /// Returns the ballot at `index`, if that is the snapshot's index or an entry in memory.
    #[inline]
    pub(super) fn ballot(&self, index: u64) -> Option<Ballot> {
        if index == self.last.index {
            return Some(self.last.ballot);
        }
        if index == self.base.index {
            return Some(self.base.ballot);
        }
        self.get(index).map(|entry| entry.ballot)
    }

    #[inline]
    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        let StoredPage { first, page, .. } = &self.pages[self.find(index)?];
        page.get((index - first) as usize)
    }

    /// Returns whether this log contains `position`.
    #[inline]
    pub(super) fn holds(&self, position: Position) -> bool {
        // Entries covered by a snapshot are committed, so they are the same on all nodes.
        position.index < self.base.index || self.ballot(position.index) == Some(position.ballot)
    }

    /// The members as of the last entry.
    #[inline]
    pub(super) fn members(&self) -> &Members {
        &self.members[self.members.len() - 1].1
    }

    /// Returns a counter that changes whenever [`members`](Self::members) may have changed.
    #[inline]
    pub(super) fn members_version(&self) -> u64 {
        self.version
    }

    /// Discards all entries and restarts the log after a snapshot at `base`.
    pub(super) fn reset(&mut self, base: Position, members: Members) {
        *self = Entries { version: self.version + 1, ..Entries::after(base, members) };
    }

    /// Returns whether some entries may have no payload.
    #[inline]
    pub(super) fn may_be_blank(&self) -> bool {
        self.blank.is_some()
    }

    /// Returns the index of the latest membership change.
    #[inline]
    pub(super) fn members_since(&self) -> u64 {
        self.members[self.members.len() - 1].0
    }

    /// The members as of an index.
    pub(super) fn members_at(&self, index: u64) -> &Members {
        let found = self.members.iter().rev().find(|(since, _)| *since <= index);
        found.map_or(&self.members[0].1, |(_, members)| members)
    }

    /// Appends a page.
    pub(super) fn push(&mut self, page: Page) {
        if page.is_empty() {
            return;
        }

        let first = self.last.index + 1;
        let mut weight = 0;
        for (index, entry) in (first..).zip(&page) {
            weight += entry.payload.weight();
            if entry.payload == Payload::Blank {
                self.blank = Some(index);
            }
            if let Payload::Members(members) = &entry.payload {
                self.members.push((index, Members::clone(members)));
                self.version += 1;
            }
        }

        let stored = StoredPage { first, weight, page };
        self.last = stored.last();
        self.pages.push_back(stored);
    }

    /// Removes the entries after `index`.
    pub(super) fn truncate(&mut self, index: u64) {
        if index >= self.last.index {
            return;
        }

        while let Some(stored) = self.pages.back()
            && stored.first > index
        {
            self.pages.pop_back();
        }
        if let Some(stored) = self.pages.back_mut() {
            let keep = (index + 1 - stored.first) as usize;
            *stored = StoredPage::new(stored.first, stored.page.slice(0, keep));
        }

        self.last = self.pages.back().map_or(self.base, StoredPage::last);
        self.members.retain(|(since, _)| *since <= index.max(self.base.index));
        self.blank = self.blank.map(|last| last.min(index));
        self.version += 1;
    }

    /// Removes the entries up to and including `index`, which a snapshot covers.
    pub(super) fn compact(&mut self, index: u64) {
        let Some(ballot) = self.ballot(index) else { return };
        let members = self.members_at(index).clone();

        while let Some(stored) = self.pages.front()
            && stored.last().index <= index
        {
            self.pages.pop_front();
        }
        if let Some(stored) = self.pages.front_mut()
            && stored.first <= index
        {
            let drop = (index + 1 - stored.first) as usize;
            *stored = StoredPage::new(index + 1, stored.page.clone().after(drop));
        }

        self.base = Position { ballot, index };
        self.blank = self.blank.filter(|last| *last > index);
        self.members.retain(|(since, _)| *since > index);
        self.members.insert(0, (index, members));
    }

    /// Returns the entries after `index`, up to `last` or the end of their page.
    pub(super) fn run(&self, index: u64, last: u64) -> Page {
        let Some(at) = self.find(index + 1) else { return Page::EMPTY };
        let StoredPage { first, page, .. } = &self.pages[at];
        page.slice((index + 1 - first) as usize, (last + 1 - first) as usize)
    }

    /// Returns the rest of the page after `index`, if it can be sent without copying.
    #[inline]
    pub(super) fn whole_page(&self, index: u64) -> Option<Page> {
        let at = self.find(index + 1)?;
        let StoredPage { first, weight, page } = &self.pages[at];
        let skip = (index + 1 - first) as usize;
        let fits =
            page.len() <= MAX_ENTRIES_PER_MESSAGE::get() && *weight <= MAX_BYTES_PER_MESSAGE::get();
        let enough = at + 1 == self.pages.len() || page.len() - skip >= MIN_PAGE_ENTRIES::get();
        (fits && enough).then(|| page.clone().after(skip))
    }

    /// Returns whether the pages with the entries after `index` have at least `bytes` when encoded.
    pub(super) fn fills(&self, index: u64, bytes: u64) -> bool {
        let mut size = 0;
        self.pages.range(self.find(index + 1).unwrap_or(self.pages.len())..).any(|stored| {
            size += stored.weight as u64 + ENTRY_BYTES * stored.page.len() as u64;
            size >= bytes
        })
    }

    /// Returns the entries from after `index` up to `last`, or the fewest of them that have
    /// `bytes` when encoded. Also returns their size.
    pub(super) fn batch(&self, index: u64, last: u64, blank: bool, bytes: u64) -> (Page, u64) {
        let page = self.page(index, blank, MAX_BYTES_PER_MESSAGE::get().min(2 * bytes as usize));
        let mut size = 0;
        let mut count = 0;
        for entry in page.iter().take((last - index) as usize) {
            if size >= bytes {
                break;
            }
            size += ENTRY_BYTES + entry.payload.weight() as u64;
            count += 1;
        }
        (page.slice(0, count), size)
    }

    /// Returns as many entries after `index` as fit in one message, but copies only up to
    /// `max_bytes` of payload. With `blank`, their data payloads are omitted.
    fn page(&self, index: u64, blank: bool, max_bytes: usize) -> Page {
        if let Some(page) = self.whole_page(index).filter(|_| !blank) {
            return page;
        }

        let Some(at) = self.find(index + 1) else { return Page::EMPTY };
        let StoredPage { first, page, .. } = &self.pages[at];
        let skip = (index + 1 - first) as usize;

        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.payload.weight();
            bytes <= max_bytes || bytes == entry.payload.weight()
        };
        let more = self.pages.range(at + 1..).flat_map(|stored| stored.page.iter());
        let entries = page[skip..].iter().chain(more).take(MAX_ENTRIES_PER_MESSAGE::get());
        let entries = entries.take_while(fits).cloned();

        if !blank {
            return entries.collect::<Vec<Entry>>().into();
        }
        let hidden = |entry: Entry| match entry.payload {
            Payload::Data(_) => Entry { payload: Payload::Blank, ..entry },
            _ => entry,
        };
        entries.map(hidden).collect::<Vec<Entry>>().into()
    }

    /// Returns all pages.
    pub(super) fn pages(&self) -> Vec<Page> {
        self.pages.iter().map(|stored| stored.page.clone()).collect()
    }

    /// Returns the number of entries after the snapshot.
    pub(super) fn len(&self) -> usize {
        (self.last.index - self.base.index) as usize
    }

    /// Asserts the invariants of the fields.
    pub(super) fn check(&self) {
        quorate_machine::invariant!(
            self.pages.front().is_none_or(|stored| stored.first - 1 == self.base.index),
            "the first entry does not follow the snapshot"
        );
        quorate_machine::invariant!(
            self.pages.back().map_or(self.base, StoredPage::last) == self.last,
            "the last position is not that of the last entry"
        );
        quorate_machine::invariant!(
            self.members[0].0 == self.base.index && self.members_since() <= self.last.index,
            "a membership took effect outside the log"
        );
        quorate_machine::invariant!(
            self.blank <= Some(self.last.index),
            "a blank entry is beyond the log's end"
        );

        // Only the last page is checked, because earlier pages were checked when they were last.
        let sound = |stored: &StoredPage, before: Option<&StoredPage>| {
            let follows = before.is_none_or(|before| {
                let Position { ballot, index } = before.last();
                index + 1 == stored.first && ballot <= stored.page[0].ballot
            });
            follows && stored.page.is_sorted_by_key(|entry| entry.ballot)
        };
        let mut pages = self.pages.iter().rev();
        quorate_machine::invariant!(
            pages.next().is_none_or(|last| sound(last, pages.next())),
            "log pages are not contiguous, or ballots decrease along the log"
        );
    }
}

#[cfg(test)]
mod tests;
