//! One page of slots: searching it for a name, and rewriting it when slots change.

use alloc::vec::Vec;
use core::cmp::Ordering;

use bytes::Bytes;

use super::{Heads, MAX_INLINE_REPLACED, PAGE_BYTES, Slot};
use crate::dag::{Kind, SlotName, Write};
use crate::image::{Source, add_number};
use crate::sigchain::{AuthorNo, ChainPosition};

/// A slot as it is encoded on a page.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell<'a> {
    /// The length of the prefix that the name shares with the previous name.
    pub(super) shared: usize,
    pub(super) rest: &'a [u8],
    pub(super) writes: &'a [u8],
}

pub(super) fn cell<'a>(from: &mut Source<'a>) -> Option<Cell<'a>> {
    let shared = usize::try_from(from.number()?).ok()?;
    Some(Cell { shared, rest: from.counted()?, writes: from.counted()? })
}

pub(super) fn add_cell(out: &mut Vec<u8>, Cell { shared, rest, writes }: Cell<'_>) {
    add_number(out, shared as u64);
    for bytes in [rest, writes] {
        add_number(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

/// The position of a name on a page, or its insertion point.
#[derive(Debug)]
pub(super) struct PagePosition<'a> {
    pub(super) page: &'a [u8],
    pub(super) at: usize,
    /// The length of the prefix that the name shares with the previous name on the page.
    pub(super) shared: usize,
    /// The cell at this position: the name's own, or the next one if the name is absent.
    pub(super) there: Option<Cell<'a>>,
    pub(super) is_own: bool,
    /// The offset at which that cell ends.
    pub(super) end: usize,
}

impl<'a> PagePosition<'a> {
    /// Searches a page for `name`. Comparing the shared prefix lengths usually decides the order,
    /// without comparing any bytes.
    pub(super) fn find(page: &'a [u8], name: &[u8]) -> PagePosition<'a> {
        PagePosition::find_from(page, (0, 0), name)
    }

    /// Like `find`, but resumes at offset `at`. All earlier names must sort before `name`, and the
    /// last of them shares `shared` bytes with it.
    pub(super) fn find_from(
        page: &'a [u8],
        (at, mut shared): (usize, usize),
        name: &[u8],
    ) -> PagePosition<'a> {
        let mut from = Source::new(&page[at..]);
        while !from.is_at_end() {
            let at = page.len() - from.left();
            let found = cell(&mut from).expect("slot pages are well formed");
            let order = match found.shared.cmp(&shared) {
                // This name equals the previous one at the byte where that differs from `name`, so
                // it also sorts first.
                Ordering::Greater => Ordering::Less,
                Ordering::Less => Ordering::Greater,
                Ordering::Equal => {
                    let more = common_prefix_len(found.rest, &name[shared..]);
                    let order = found.rest[more..].cmp(&name[shared + more..]);
                    if order.is_lt() {
                        shared += more;
                    }
                    order
                }
            };
            if order.is_ge() {
                let end = page.len() - from.left();
                return PagePosition {
                    page,
                    at,
                    shared,
                    there: Some(found),
                    is_own: order.is_eq(),
                    end,
                };
            }
        }
        let end = page.len();
        PagePosition { page, at: end, shared, there: None, is_own: false, end }
    }

    /// Returns the encoded writes of the slot, if the name was found.
    pub(super) fn own(&self) -> Option<&'a [u8]> {
        self.there.filter(|_| self.is_own).map(|cell| cell.writes)
    }

    /// Returns the heads of the slot, if the name was found.
    pub(super) fn heads(&self) -> Heads {
        self.own().map_or(Heads::None, heads)
    }

    /// Returns whether the next stored name after `name` shares its first `stem` bytes. `self` must
    /// be the position of `name`, and `until` the first name of the next page, if any.
    pub(super) fn next_shares_prefix(
        &self,
        name: &[u8],
        stem: usize,
        until: Option<&SlotName>,
    ) -> bool {
        let next = match self.there {
            Some(next) if !self.is_own => Some(next),
            _ => cell(&mut Source::new(&self.page[self.end..])),
        };
        let common = match next {
            Some(next) => next.shared + common_prefix_len(next.rest, &name[next.shared..]),
            None => until.map_or(0, |until| common_prefix_len(until.as_bytes(), name)),
        };
        common >= stem
    }

    /// Returns the page with `slot` written at this position, and a second page if it had to be
    /// split.
    pub(super) fn with_slot(&self, name: &[u8], slot: &Slot) -> (Bytes, Option<(SlotName, Bytes)>) {
        let writes = encoded(slot);
        let more = name.len() - self.shared + writes.len() + 3 * size_of::<u32>();
        let mut page = Vec::with_capacity(self.page.len() + more);
        page.extend_from_slice(&self.page[..self.at]);
        add_cell(
            &mut page,
            Cell { shared: self.shared, rest: &name[self.shared..], writes: &writes },
        );
        let end = page.len();
        if let Some(next) = self.there.filter(|_| !self.is_own) {
            let more = common_prefix_len(next.rest, &name[next.shared..]);
            let (shared, rest) = (next.shared + more, &next.rest[more..]);
            add_cell(&mut page, Cell { shared, rest, ..next });
        }
        page.extend_from_slice(&self.page[self.end..]);
        if page.len() <= PAGE_BYTES::get() {
            return (page.into_boxed_slice().into(), None);
        }
        // Choose the split point so that ascending insertions, even into several ranges at once,
        // produce full pages.
        let target = match self.at {
            at if at < PAGE_BYTES::get() / 4 * 3 => page.len() / 2,
            at if end == page.len() || end > PAGE_BYTES::get() => at,
            _ => end,
        };
        let next = split(&mut page, target);
        let next = next.map(|(name, next)| (name, next.into_boxed_slice().into()));
        (page.into_boxed_slice().into(), next)
    }
}

/// The result of changing many slots on one page.
pub(super) struct Rewritten<'n> {
    /// The new page, which may be far larger than the page size.
    pub(super) page: Vec<u8>,
    /// The number of slots added.
    pub(super) new: usize,
    /// The replaced writes that must move to the overflow map.
    pub(super) far: Vec<(&'n SlotName, Vec<Write>)>,
    /// The byte range of the changed slots, if they are contiguous.
    pub(super) fresh: Option<core::ops::Range<usize>>,
}

/// Applies `change` to the slots with these names, all of which belong on `page`.
pub(super) fn rewritten<'n, T>(
    page: &[u8],
    changes: &'n [(SlotName, T)],
    change: &mut impl FnMut(&mut Slot, &'n (SlotName, T)),
) -> Rewritten<'n> {
    let mut out = Vec::with_capacity(page.len() + 32 * changes.len());
    let (mut new, mut far, mut fresh) = (0, Vec::new(), None::<core::ops::Range<usize>>);
    // `done` is the number of bytes of `page` consumed, and `before` the last name written. `next`
    // is the following slot, whose shared prefix must be recomputed against `before`.
    let (mut done, mut before, mut next) = (0, &[][..], None::<(Cell<'_>, usize)>);
    let (mut at, mut shared, mut is_one) = (0, 0, true);
    for same in changes.chunk_by(|(one, _), (other, _)| one == other) {
        let name = same[0].0.as_bytes();
        let common = common_prefix_len(before, name);
        let spot = PagePosition::find_from(page, (at, common.min(shared)), name);
        (at, shared) = (spot.at, spot.shared);
        let mut with_last = common;
        if spot.at > done {
            add_next(&mut out, before, &mut next, &mut done);
            out.extend_from_slice(&page[done..spot.at]);
            (done, with_last) = (spot.at, spot.shared);
            is_one &= fresh.is_none();
        }
        let mut slot = spot.own().map_or_default(slot);
        same.iter().for_each(|one| change(&mut slot, one));
        if slot.past.len() > MAX_INLINE_REPLACED::get() {
            far.push((&same[0].0, core::mem::take(&mut slot.past)));
        }
        let start = out.len();
        let writes = encoded(&slot);
        add_cell(&mut out, Cell { shared: with_last, rest: &name[with_last..], writes: &writes });
        fresh = Some(fresh.map_or(start, |fresh| fresh.start)..out.len());
        (next, before) = (None, name);
        if spot.is_own {
            done = spot.end;
        } else {
            next = spot.there.map(|found| (found, spot.end));
            new += 1;
        }
    }
    add_next(&mut out, before, &mut next, &mut done);
    out.extend_from_slice(&page[done..]);
    Rewritten { page: out, new, far, fresh: fresh.filter(|_| is_one) }
}

/// Appends the pending slot `next`, if any, with its prefix recomputed against the name `before`.
/// Advances `done` past it.
pub(super) fn add_next(
    out: &mut Vec<u8>,
    before: &[u8],
    next: &mut Option<(Cell<'_>, usize)>,
    done: &mut usize,
) {
    let Some((next, end)) = next.take() else { return };
    let more = common_prefix_len(next.rest, &before[next.shared..]);
    add_cell(out, Cell { shared: next.shared + more, rest: &next.rest[more..], ..next });
    *done = end;
}

/// Splits an oversized page into as many pages as needed. If the changed range `fresh` looks like
/// an append, the pages before its end are filled completely, because later insertions will
/// probably follow it.
pub(super) fn split_oversized(
    mut page: Vec<u8>,
    fresh: Option<core::ops::Range<usize>>,
    mut each: impl FnMut(SlotName, Vec<u8>),
) {
    let goes_on = |fresh: &core::ops::Range<usize>| {
        fresh.start >= PAGE_BYTES::get() / 4 * 3 || fresh.len() > PAGE_BYTES::get()
    };
    let end = fresh.filter(goes_on).map(|fresh| fresh.end);
    let after = match end {
        Some(end) if page.len() > PAGE_BYTES::get() && end < page.len() => split(&mut page, end),
        _ => None,
    };
    let parts = [
        Some((SlotName::encoded(&[]), page, end.is_some())),
        after.map(|(name, page)| (name, page, false)),
    ];
    for (mut name, mut page, is_full) in parts.into_iter().flatten() {
        while page.len() > PAGE_BYTES::get() {
            let count = page.len().div_ceil(PAGE_BYTES::get());
            let most = if is_full { PAGE_BYTES::get() } else { page.len() / count };
            let end = last_within(&page, most);
            let Some((next_name, next)) = split(&mut page, end) else { break };
            each(core::mem::replace(&mut name, next_name), core::mem::replace(&mut page, next));
        }
        each(name, page);
    }
}

/// Returns the end offset of the last slot within the first `most` bytes, or of the first slot if
/// that is longer.
pub(super) fn last_within(page: &[u8], most: usize) -> usize {
    let (mut from, mut last) = (Source::new(page), 0);
    while cell(&mut from).is_some() {
        let end = page.len() - from.left();
        if end > most && last > 0 {
            break;
        }
        last = end;
    }
    last
}

/// Moves the slots from offset `target` onwards, or at least the last slot, to a new page. Returns
/// that page and its first name, or `None` if there is only one slot.
pub(super) fn split(page: &mut Vec<u8>, target: usize) -> Option<(SlotName, Vec<u8>)> {
    let (mut from, mut name) = (Source::new(page), Vec::new());
    loop {
        let at = page.len() - from.left();
        let Cell { shared, rest, writes } = cell(&mut from)?;
        name.truncate(shared);
        name.extend_from_slice(rest);
        if at > 0 && (at >= target || from.is_at_end()) {
            let mut next = Vec::with_capacity(name.len() + page.len() - at);
            add_cell(&mut next, Cell { shared: 0, rest: &name, writes });
            next.extend_from_slice(&page[page.len() - from.left()..]);
            page.truncate(at);
            return Some((SlotName::encoded(&name), next));
        }
    }
}

/// Returns the length of the common prefix.
pub(super) fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

pub(super) fn encoded(slot: &Slot) -> Vec<u8> {
    let count = slot.heads.len() + slot.past.len();
    let mut out = Vec::with_capacity(1 + 12 * count);
    add_number(&mut out, slot.heads.len() as u64);
    slot.heads.iter().chain(&slot.past).for_each(|write| add_write(&mut out, write));
    out
}

pub(in crate::dag) fn add_write(out: &mut Vec<u8>, write: &Write) {
    let Write { place: ChainPosition { author, seq }, op, kind, total } = *write;
    add_number(out, u64::from(author.0) << 3 | kind as u64);
    add_number(out, seq);
    add_number(out, op.into());
    if kind == Kind::Add {
        add_number(out, (total << 1 ^ total >> 63) as u64);
    }
}

pub(in crate::dag) fn write(from: &mut Source<'_>) -> Option<Write> {
    let (who, seq) = (from.number()?, from.number()?);
    let op = u16::try_from(from.number()?).ok()?;
    let kinds = [Kind::Put, Kind::Delete, Kind::Add, Kind::SetAdd, Kind::SetRemove, Kind::Refer];
    let kind = *kinds.get((who & 7) as usize)?;
    let total = if kind == Kind::Add { from.step(0)? as i64 } else { 0 };
    Some(Write {
        place: ChainPosition { author: AuthorNo((who >> 3) as u32), seq },
        op,
        kind,
        total,
    })
}

pub(super) fn heads(writes: &[u8]) -> Heads {
    read_heads(&mut Source::new(writes)).expect("slot pages are well formed")
}

pub(super) fn read_heads(from: &mut Source<'_>) -> Option<Heads> {
    Some(match from.number()? {
        0 => Heads::None,
        1 => Heads::One(write(from)?),
        count => Heads::Many((0..count).map(|_| write(from)).collect::<Option<_>>()?),
    })
}

pub(super) fn slot(writes: &[u8]) -> Slot {
    let mut from = Source::new(writes);
    let heads = read_heads(&mut from).expect("slot pages are well formed");
    let past = core::iter::from_fn(|| if from.is_at_end() { None } else { write(&mut from) });
    Slot { heads, past: past.collect() }
}
