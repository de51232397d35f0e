//! Compact in-memory storage for slots. A million keys need little more space than their names and
//! chain positions.
//!
//! **Pages.** Slots are packed in name order into pages of about 2 KiB, with prefix-compressed
//! names. A [`CowMap`] finds a page by its first name, and the page is then scanned from the start.
//! That reads contiguous memory, whereas a tree of keys would cause a series of cache misses. A
//! change rewrites the page, so clones retain the old one.
//!
//! ```text
//! slot      shared prefix length | rest of the name, length-prefixed | writes, length-prefixed
//! writes    number of heads | heads | replaced writes
//! write     author * 8 + kind | sequence number | operation index | total (additions only)
//! ```
//!
//! All numbers are varints with seven bits per byte. An [index snapshot](crate::image) stores the
//! same pages, so startup uses them unchanged and decodes them only on access.
//!
//! **Replaced writes**, which only a chain truncation can restore, are stored with the slot's heads
//! while they are few. For a frequently overwritten key they move to an overflow map, so that each
//! write does not copy them.

mod page;
#[cfg(test)]
mod tests;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::{Bound, Deref};

use bytes::Bytes;
use quorate_machine::cow::{CowMap, CowVec, Range};

use super::{SlotName, Write};
use crate::image::Source;
use page::{
    Cell, PagePosition, Rewritten, cell, common_prefix_len, heads, rewritten, slot, split_oversized,
};
pub(super) use page::{add_write, write};

/// Size in bytes above which a page with more than one slot is split.
const PAGE_BYTES: usize = 2048;
quorate_machine::limit!(PAGE_BYTES: usize, 128..=512);
/// Approximate overhead per page in bytes, for its first name and its place in the map.
const PAGE_OVERHEAD_BYTES: usize = 160;
/// Maximum number of a slot's replaced writes that are stored on its page.
const MAX_INLINE_REPLACED: usize = 8;
quorate_machine::limit!(MAX_INLINE_REPLACED: usize, 1..=2);

/// The heads of a slot, with the winner first. The usual case of one head needs no allocation.
#[derive(Clone, Debug, Default)]
pub enum Heads {
    /// The slot has no heads.
    #[default]
    None,
    /// The slot has a single head.
    One(Write),
    /// The slot has several heads from concurrent writers.
    Many(Vec<Write>),
}

impl Deref for Heads {
    type Target = [Write];

    fn deref(&self) -> &[Write] {
        match self {
            Heads::None => &[],
            Heads::One(write) => core::slice::from_ref(write),
            Heads::Many(writes) => writes,
        }
    }
}

impl From<Vec<Write>> for Heads {
    fn from(mut writes: Vec<Write>) -> Heads {
        match writes.len() {
            0 => Heads::None,
            1 => Heads::One(writes.remove(0)),
            _ => Heads::Many(writes),
        }
    }
}

/// A slot: its heads, and the writes that they replaced.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    pub(super) heads: Heads,
    pub(super) past: Vec<Write>,
}

/// Every slot of a store, by name. Clones in constant time.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Slots {
    /// The pages, keyed by their first name. The first page holds all names before the second
    /// page's.
    pages: CowMap<SlotName, Bytes>,
    len: usize,
    /// Approximate memory use in bytes.
    bytes: u64,
    /// The overflow map: replaced writes that do not fit on their slot's page.
    far: CowMap<SlotName, CowVec<Write>>,
}

impl Slots {
    /// Returns the number of slots.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the approximate memory use in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the heads of a slot.
    pub(super) fn heads(&self, name: &[u8]) -> Heads {
        let Some((_, page)) = self.pages.floor(name) else { return Heads::None };
        let spot = PagePosition::find(page, name);
        spot.own().map_or(Heads::None, heads)
    }

    /// Returns all writes to a slot, with the replaced ones before the heads.
    pub(super) fn history(&self, name: &[u8]) -> Vec<Write> {
        let Some((_, page)) = self.pages.floor(name) else { return Vec::new() };
        let near = PagePosition::find(page, name).own().map_or_default(slot);
        self.with_far(name, near)
    }

    fn with_far(&self, name: &[u8], near: Slot) -> Vec<Write> {
        let far = self.far.get(name).into_iter().flat_map(CowVec::iter).copied();
        far.chain(near.past).chain(near.heads.iter().copied()).collect()
    }

    /// Modifies a slot, creating it if needed. `change` sees only the most recent replaced writes,
    /// and may append to them.
    pub(super) fn change<T>(&mut self, name: &SlotName, change: impl FnOnce(&mut Slot) -> T) -> T {
        let found = self.pages.floor(name.as_bytes());
        let page = found.map_or(&[][..], |(_, page)| page);
        let spot = PagePosition::find(page, name.as_bytes());
        let mut slot = spot.own().map_or_default(slot);
        let done = change(&mut slot);
        let far = if slot.past.len() > MAX_INLINE_REPLACED::get() {
            core::mem::take(&mut slot.past)
        } else {
            Vec::new()
        };
        let is_new = spot.own().is_none();
        let (page, next) = spot.with_slot(name.as_bytes(), &slot);
        let added =
            page.len() + next.as_ref().map_or(0, |(_, next)| next.len() + PAGE_OVERHEAD_BYTES);
        self.bytes =
            self.bytes + (added + far.len() * size_of::<Write>()) as u64 - spot.page.len() as u64;
        let low = found.map_or_else(|| SlotName::encoded(&[]), |(low, _)| low.clone());
        self.pages.insert(low, page);
        if let Some((low, page)) = next {
            self.pages.insert(low, page);
        }
        self.len += usize::from(is_new);
        self.put_far(name, far);
        done
    }

    fn put_far(&mut self, name: &SlotName, far: Vec<Write>) {
        if !far.is_empty() {
            self.far.get_or_insert_with(name.clone(), CowVec::new).extend(far);
        }
    }

    /// Modifies many slots, rewriting each page only once. The names must be sorted and may repeat.
    pub(super) fn change_all<T>(
        &mut self,
        all: &[(SlotName, T)],
        mut change: impl FnMut(&mut Slot, &(SlotName, T)),
    ) {
        let mut rest = all;
        while let Some((first, _)) = rest.first() {
            let found = self.pages.floor_until(first.as_bytes());
            let until = found.and_then(|(.., until)| until);
            let is_there = |(name, _): &&(SlotName, T)| until.is_none_or(|until| name < until);
            let (here, after) = rest.split_at(rest.iter().take_while(is_there).count());
            rest = after;
            if let [one] = here {
                self.change(first, |slot| change(slot, one));
                continue;
            }
            let page = found.map_or(&[][..], |(_, page, _)| page);
            let low = found.map_or_else(|| SlotName::encoded(&[]), |(low, ..)| low.clone());
            let before = page.len();
            let Rewritten { page, new, far, fresh } = rewritten(page, here, &mut change);
            self.len += new;
            self.bytes -= before as u64;
            for (name, far) in far {
                self.bytes += (far.len() * size_of::<Write>()) as u64;
                self.put_far(name, far);
            }
            let mut low = Some(low);
            split_oversized(page, fresh, |name, page| {
                let besides = if low.is_some() { 0 } else { PAGE_OVERHEAD_BYTES };
                self.bytes += (page.len() + besides) as u64;
                self.pages.insert(low.take().unwrap_or(name), page.into_boxed_slice().into());
            });
        }
    }

    /// Looks up many names, which must be sorted. Calls `visit` with each name's heads, and with
    /// whether the next stored name shares all but its last byte.
    pub(super) fn lookup_sorted<'n>(
        &self,
        names: impl IntoIterator<Item = &'n [u8]>,
        mut visit: impl FnMut(Heads, bool),
    ) {
        let (mut page, mut until, mut is_begun): (&[u8], _, _) = (&[], None, false);
        let (mut at, mut shared, mut before) = (0, 0, &[][..]);
        for name in names {
            if is_begun && until.is_none_or(|until: &SlotName| name < until.as_bytes()) {
                shared = common_prefix_len(before, name).min(shared);
            } else {
                let found = self.pages.floor_until(name);
                (page, until) = found.map_or((&[][..], None), |(_, page, until)| (page, until));
                // If no page was found for this name, search again for the next.
                (at, shared, is_begun) = (0, 0, found.is_some());
            }
            let spot = PagePosition::find_from(page, (at, shared), name);
            (at, shared, before) = (spot.at, spot.shared, name);
            visit(spot.heads(), spot.next_shares_prefix(name, name.len() - 1, until));
        }
    }

    /// Replaces a slot, including all its replaced writes.
    pub(super) fn set(&mut self, name: &SlotName, slot: Slot) {
        let far = self.far.remove(name.as_bytes()).map_or(0, |far| far.len());
        self.bytes -= (far * size_of::<Write>()) as u64;
        self.change(name, |current| *current = slot);
    }

    /// Returns a cursor over the slots from `from` onwards.
    pub(super) fn from(&self, from: &[u8]) -> Cursor<'_> {
        let Some((low, page)) = self.pages.floor(from) else { return Cursor::default() };
        let spot = PagePosition::find(page, from);
        // The next name's shared prefix is at most as long as that of `from`, so `from` can supply
        // it.
        let name = from[..spot.shared].to_vec();
        let rest = RemainingPages::After(self, low);
        let mut cursor = Cursor { cells: Source::new(&page[spot.at..]), rest, name, writes: None };
        cursor.advance();
        cursor
    }

    /// Returns a cursor over all slots.
    pub(super) fn iter(&self) -> Cursor<'_> {
        self.from(&[])
    }

    /// Returns all writes to the slot at `cursor`.
    pub(super) fn history_at(&self, cursor: &Cursor<'_>) -> Vec<Write> {
        let near = cursor.writes.map_or_default(slot);
        if self.far.is_empty() {
            return near.past.into_iter().chain(near.heads.iter().copied()).collect();
        }
        self.with_far(&cursor.name, near)
    }

    /// Iterates in order over the slots whose heads differ from those in `before`, an earlier
    /// clone, with the old and new heads. Scans only the pages written since the clone.
    pub(super) fn differences<'a>(
        &'a self,
        before: &'a Slots,
    ) -> impl Iterator<Item = (Vec<u8>, Heads, Heads)> + 'a {
        let (mut old, mut here) = (VecDeque::new(), VecDeque::new());
        for (_, before, now) in self.pages.differences(&before.pages) {
            if before.zip(now).is_some_and(|(one, other)| core::ptr::eq(&**one, &**other)) {
                continue;
            }
            old.extend(before);
            here.extend(now);
        }
        let (mut old, mut here) = (Cursor::over(old), Cursor::over(here));
        core::iter::from_fn(move || {
            loop {
                let order = match (old.name(), here.name()) {
                    (None, None) => return None,
                    (Some(one), Some(other)) => one.cmp(other),
                    (Some(_), None) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                };
                let name = if order.is_le() { old.name() } else { here.name() };
                let name = name.unwrap_or_default().to_vec();
                let one = if order.is_le() { old.take_heads() } else { Heads::None };
                let other = if order.is_ge() { here.take_heads() } else { Heads::None };
                if *one != *other {
                    return Some((name, one, other));
                }
            }
        })
    }

    /// Iterates over the pages in order.
    pub(super) fn pages(&self) -> impl Iterator<Item = &Bytes> {
        self.pages.values()
    }

    /// Returns the overflow map of replaced writes.
    pub(super) fn far(&self) -> &CowMap<SlotName, CowVec<Write>> {
        &self.far
    }

    /// Builds the slots from their pages, the slot count `len`, and the overflow map. Returns
    /// `None` if a page's first slot is malformed or the pages are out of order.
    pub(super) fn of_pages(
        pages: Vec<Bytes>,
        len: usize,
        far: CowMap<SlotName, CowVec<Write>>,
    ) -> Option<Slots> {
        let mut named = Vec::with_capacity(pages.len());
        let mut bytes =
            far.values().map(|far| far.len() * size_of::<Write>()).sum::<usize>() as u64;
        for page in pages {
            bytes += (page.len() + PAGE_OVERHEAD_BYTES) as u64;
            let first = cell(&mut Source::new(&page)).filter(|cell| cell.shared == 0)?;
            let low = if named.is_empty() { &[] } else { first.rest };
            named.push((SlotName::encoded(low), page));
        }
        let ascend = named.is_sorted_by(|(one, _), (other, _)| one < other);
        ascend.then(|| Slots { pages: CowMap::from_ascending(named), len, bytes, far })
    }
}

/// A cursor over slots in name order, positioned at a slot or at the end.
#[derive(Clone, Debug, Default)]
pub struct Cursor<'a> {
    /// The unread part of the current page.
    cells: Source<'a>,
    rest: RemainingPages<'a>,
    name: Vec<u8>,
    /// The current slot's encoded writes, or `None` at the end.
    writes: Option<&'a [u8]>,
}

/// The pages after a cursor's current page.
#[derive(Clone, Debug)]
enum RemainingPages<'a> {
    /// The pages after the one with this first name. They are looked up lazily, because most
    /// cursors never need them.
    After(&'a Slots, &'a SlotName),
    Found(Range<'a, SlotName, Bytes>),
    Listed(VecDeque<&'a Bytes>),
}

impl Default for RemainingPages<'_> {
    fn default() -> Self {
        RemainingPages::Listed(VecDeque::new())
    }
}

impl<'a> RemainingPages<'a> {
    fn next(&mut self) -> Option<&'a Bytes> {
        if let RemainingPages::After(slots, low) = self {
            let after = (Bound::Excluded(low.as_bytes()), Bound::Unbounded);
            *self = RemainingPages::Found(slots.pages.range::<[u8]>(after));
        }
        match self {
            RemainingPages::Found(pages) => pages.next().map(|(_, page)| page),
            RemainingPages::Listed(pages) => pages.pop_front(),
            RemainingPages::After(..) => unreachable!("the pages were looked up above"),
        }
    }
}

impl<'a> Cursor<'a> {
    fn over(pages: VecDeque<&'a Bytes>) -> Cursor<'a> {
        let mut cursor = Cursor { rest: RemainingPages::Listed(pages), ..Cursor::default() };
        cursor.advance();
        cursor
    }

    /// Returns the current slot's encoded name, or `None` at the end.
    #[must_use]
    pub fn name(&self) -> Option<&[u8]> {
        self.writes.map(|_| &self.name[..])
    }

    /// Returns the current slot's heads, with the winner first.
    #[must_use]
    pub fn heads(&self) -> Heads {
        self.writes.map_or(Heads::None, heads)
    }

    /// Moves to the next slot.
    pub fn advance(&mut self) {
        while self.cells.is_at_end() {
            let Some(page) = self.rest.next() else {
                self.writes = None;
                return;
            };
            self.cells = Source::new(page);
        }
        let Cell { shared, rest, writes } =
            cell(&mut self.cells).expect("slot pages are well formed");
        self.name.truncate(shared);
        self.name.extend_from_slice(rest);
        self.writes = Some(writes);
    }

    /// Returns the current slot's heads and moves to the next slot.
    fn take_heads(&mut self) -> Heads {
        let heads = self.heads();
        self.advance();
        heads
    }
}

impl Iterator for Cursor<'_> {
    type Item = (Vec<u8>, Heads);

    fn next(&mut self) -> Option<(Vec<u8>, Heads)> {
        let name = self.name()?.to_vec();
        Some((name, self.take_heads()))
    }
}
