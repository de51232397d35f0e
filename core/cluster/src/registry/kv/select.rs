//! Reads a range of keys at a retained revision.

use alloc::vec::{IntoIter, Vec};
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Bound;

use bytes::Bytes;

use super::{Error, Keys, Select, SortBy};
use crate::registry::command::ranges::Span;
use crate::registry::keys::Value;
use crate::registry::{Change, Item, Registry};

/// Number of items that a [`Selection`] reads at a time.
const BATCH: usize = 256;
quorate_machine::limit!(BATCH: usize, 1..=4);

impl Select {
    /// Selects all of `keys` at the newest revision, in ascending order.
    #[must_use]
    pub fn new(keys: Keys) -> Select {
        let (created, modified, sort_by) = (0..=u64::MAX, 0..=u64::MAX, SortBy::Key);
        Select { keys, revision: None, limit: None, sort_by, descending: false, created, modified }
    }

    fn compare(&self, a: &Item, b: &Item) -> Ordering {
        let ordering = match self.sort_by {
            SortBy::Key => a.key.cmp(&b.key),
            SortBy::Version => a.version.cmp(&b.version),
            SortBy::Created => a.create_revision.cmp(&b.create_revision),
            SortBy::Modified => a.mod_revision.cmp(&b.mod_revision),
            SortBy::Value => a.value.cmp(&b.value),
        };
        if self.descending { ordering.reverse() } else { ordering }.then_with(|| a.key.cmp(&b.key))
    }
}

/// A valid read with the state that it is to see. [`run`](Self::run) may take time in proportion to
/// the range, so call it off the machine's thread.
#[derive(Clone, PartialEq, Eq)]
pub struct PendingRead {
    registry: Registry,
    select: Select,
    /// Whether the registry is in the middle of an entry, whose changes are not in its history yet.
    is_mid_entry: bool,
}

/// The items that a read has selected. Iterating takes constant memory unless they are sorted by
/// something other than the key. A clone iterates again from the same position.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The number of keys in the range, regardless of the limit and the filters.
    pub count: u64,
    /// Whether the limit has cut off some items.
    pub more: bool,
    read: PendingRead,
    batch: IntoIter<Item>,
    /// The key after which the next batch starts, if there may be one.
    resume_after: Option<Bytes>,
    remaining: usize,
}

impl Registry {
    /// Prepares a read of a range.
    ///
    /// # Errors
    ///
    /// The revision is compacted or does not exist yet.
    pub fn select(&self, select: Select) -> Result<PendingRead, Error> {
        select.revision.map_or(Ok(()), |revision| self.check_revision(revision))?;
        Ok(self.pending_read(select, false))
    }

    pub(super) fn pending_read(&self, mut select: Select, is_mid_entry: bool) -> PendingRead {
        select.revision.take_if(|revision| *revision == self.revision);
        PendingRead { registry: self.clone(), select, is_mid_entry }
    }

    /// Iterates over the keys in `span` as they were at `revision`, or as they are now.
    pub(super) fn scan(
        &self,
        span: Span,
        revision: Option<u64>,
        descending: bool,
    ) -> impl Iterator<Item = (&Bytes, &Value)> {
        bug!(past_reads_miss_the_next_change => let revision = revision.map(|at| at + 1));
        let mut superseded = revision.map(|_| self.versions.superseded.range(versions_of(&span)));
        let mut changed = core::iter::from_fn(move || advance(superseded.as_mut()?, descending))
            .filter(move |((_, at), _)| Some(*at) > revision)
            .peekable();
        let mut keys = self.keys.range(span);
        let mut keys = core::iter::from_fn(move || advance(&mut keys, descending)).peekable();
        core::iter::from_fn(move || {
            loop {
                let next = keys.peek().map(|(key, _)| *key).into_iter();
                let next = next.chain(changed.peek().map(|((key, _), _)| key));
                let key = if descending { next.max() } else { next.min() }?;
                let mut value = keys.next_if(|(other, _)| *other == key).map(|(_, value)| value);
                let changes =
                    core::iter::from_fn(|| changed.next_if(|((other, _), _)| other == key));
                if let Some((_, before)) = changes.min_by_key(|((_, at), _)| *at) {
                    value = before.as_ref();
                }
                if let Some(value) = value {
                    return Some((key, value));
                }
            }
        })
    }
}

fn advance<I: DoubleEndedIterator>(iterator: &mut I, descending: bool) -> Option<I::Item> {
    if descending { iterator.next_back() } else { iterator.next() }
}

type VersionBound = Bound<(Bytes, u64)>;

/// Returns the bounds of the superseded values of the keys in a span.
fn versions_of((start, end): &Span) -> (VersionBound, VersionBound) {
    let revision = |is_after: bool| if is_after { u64::MAX } else { 0 };
    let first = revision(matches!(start, Bound::Excluded(_)));
    let last = revision(matches!(end, Bound::Included(_)));
    (start.clone().map(|key| (key, first)), end.clone().map(|key| (key, last)))
}

impl PendingRead {
    /// Returns whether the read is of one key, and so takes no noticeable time.
    #[must_use]
    pub fn is_single_key(&self) -> bool {
        matches!(self.select.keys, Keys::One(_))
    }

    /// Counts and selects the items.
    #[must_use]
    pub fn run(self) -> Selection {
        let Select { keys, revision, limit, sort_by, .. } = &self.select;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let (count, mut items, mut resume_after);
        if let Keys::One(key) = keys {
            let registry = &self.registry;
            let value = revision.map_or(registry.keys.get(key), |at| registry.value_at(key, at));
            let value = value.filter(|_| keys.contains(key));
            items = Vec::from_iter(value.filter(|it| self.admits(it)).map(|it| it.item(key)));
            (count, resume_after) = (usize::from(value.is_some()), None);
        } else if *sort_by == SortBy::Key {
            items = self.batch(None);
            (count, resume_after) =
                (self.count(), items.get(BATCH::get() - 1).map(|it| it.key.clone()));
        } else {
            (count, items, resume_after) = (self.count(), self.sorted(limit), None);
        }
        let more = items.len() > limit
            || (resume_after.is_some() && count > limit && self.matches(None).nth(limit).is_some());
        if items.len() > limit {
            items.truncate(limit);
            resume_after = None;
        }
        let (count, batch) = (count as u64, items.into_iter());
        Selection { count, more, read: self, batch, resume_after, remaining: limit }
    }

    fn admits(&self, value: &Value) -> bool {
        self.select.created.contains(&value.create_revision)
            && self.select.modified.contains(&value.mod_revision)
    }

    /// Iterates in key order over the keys that pass the filters and follow `after`.
    fn matches<'a>(
        &'a self,
        after: Option<&'a Bytes>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Value)> {
        let Select { ref keys, revision, descending, .. } = self.select;
        let mut spans = keys.spans();
        let remainder = move |(start, end): Span| match (after, &start, &end) {
            (Some(after), Bound::Included(first), _) if !descending && after >= first => {
                (Bound::Excluded(after.clone()), end)
            }
            (Some(after), _, Bound::Excluded(last)) if descending && after >= last => (start, end),
            (Some(after), ..) if descending => (start, Bound::Excluded(after.clone())),
            _ => (start, end),
        };
        core::iter::from_fn(move || advance(&mut spans, descending))
            .flat_map(move |span| self.registry.scan(remainder(span), revision, descending))
            .filter(|(_, value)| self.admits(value))
    }

    fn batch(&self, after: Option<&Bytes>) -> Vec<Item> {
        self.matches(after).take(BATCH::get()).map(|(key, value)| value.item(key)).collect()
    }

    /// Returns at least the first `limit + 1` items in order, with memory in proportion to that.
    fn sorted(&self, limit: usize) -> Vec<Item> {
        let (mut items, wanted) = (Vec::new(), limit.saturating_add(1));
        for (key, value) in self.matches(None) {
            items.push(value.item(key));
            if items.len() > wanted.saturating_mul(2).max(BATCH::get()) {
                items.select_nth_unstable_by(wanted, |a, b| self.select.compare(a, b));
                items.truncate(wanted);
            }
        }
        items.sort_unstable_by(|a, b| self.select.compare(a, b));
        items
    }

    fn count(&self) -> usize {
        let (registry, keys) = (&self.registry, &self.select.keys);
        let current: usize = keys.spans().map(|span| registry.keys.range(span).count()).sum();
        let Some(revision) = self.select.revision else { return current };
        // Undo the creations and deletions since then, unless reading the range is less work.
        let superseded =
            |span: Span| registry.versions.superseded.range(versions_of(&span)).count();
        let scan_cost = current + keys.spans().map(superseded).sum::<usize>();
        let is_recent = !self.is_mid_entry && registry.revision - revision < scan_cost as u64;
        match registry.history.since(revision + 1) {
            Ok(later) if is_recent => {
                let undo = |change: &Change| match change {
                    Change::Put(item) if item.version == 1 && keys.contains(&item.key) => -1,
                    Change::Deleted { key } if keys.contains(key) => 1,
                    _ => 0,
                };
                current.saturating_add_signed(later.flat_map(|(_, it)| it).map(undo).sum())
            }
            _ => keys.spans().map(|span| registry.scan(span, Some(revision), false).count()).sum(),
        }
    }
}

impl Iterator for Selection {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        if self.batch.len() == 0 {
            let batch = self.read.batch(Some(&self.resume_after.take()?));
            self.resume_after = batch.get(BATCH::get() - 1).map(|item| item.key.clone());
            self.batch = batch.into_iter();
        }
        self.batch.next()
    }
}

impl fmt::Debug for PendingRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PendingRead").field(&self.registry.revision).field(&self.select).finish()
    }
}

/// Hashes only the registry's revision, not its contents.
impl Hash for PendingRead {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.registry.revision, &self.select).hash(hasher);
    }
}
