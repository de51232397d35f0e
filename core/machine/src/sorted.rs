//! An ordered map and set with the interface of the standard B-trees, but much less code to compile.
//!
//! Each combination of key and value types instantiates about sixty large functions of `BTreeMap`,
//! and the protocols have hundreds of such tables. Here the entries are in a vector of short sorted
//! vectors, so a lookup is two binary searches and a change moves part of one short vector.
//!
//! `Debug`, `Hash` and the serialized form equal those of the standard collections. Public types
//! use the standard ones, and large tables that are cloned use [`CowMap`](crate::cow::CowMap).
//!
//! In a single sorted vector an insertion would take linear time. The cost of this module is a
//! second ordered map beside the standard one.

mod entry;
mod iter;
mod set;
#[cfg(test)]
mod tests;
mod traits;

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::mem;
use core::ops::{Bound, RangeBounds};

pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use iter::{IntoIter, Iter, IterMut, Keys, Range, Values, ValuesMut};
pub use set::SortedSet;

/// The most entries in a chunk. Tests use few, so that small maps have many chunks.
const MAX_CHUNK: usize = if cfg!(test) { 4 } else { 128 };

/// An ordered map. Its methods behave like those of `BTreeMap`.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// All entries in ascending order. No chunk is empty.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The position of an entry. The position after the last one is index 0 of the chunk after the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    chunk: usize,
    index: usize,
}

const START: Position = Position { chunk: 0, index: 0 };

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        SortedMap { chunks: Vec::new(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.first()?.first()?;
        Some((key, value))
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.last()?.last()?;
        Some((key, value))
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(START)) }
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(self.before(self.end()))) }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let mut cursor = START;
        while self.extract_next(&mut cursor, &mut |key, value| !keep(key, value)).is_some() {}
    }

    fn end(&self) -> Position {
        Position { chunk: self.chunks.len(), index: 0 }
    }

    fn after(&self, at: Position) -> Position {
        self.normalized(Position { chunk: at.chunk, index: at.index + 1 })
    }

    fn before(&self, at: Position) -> Position {
        match at.index {
            0 => Position { chunk: at.chunk - 1, index: self.chunks[at.chunk - 1].len() - 1 },
            _ => Position { chunk: at.chunk, index: at.index - 1 },
        }
    }

    /// Moves a position at the end of a chunk to the start of the next.
    fn normalized(&self, at: Position) -> Position {
        if at.chunk < self.chunks.len() && at.index == self.chunks[at.chunk].len() {
            return Position { chunk: at.chunk + 1, index: 0 };
        }
        at
    }

    fn at(&self, at: Position) -> (&K, &V) {
        let (key, value) = &self.chunks[at.chunk][at.index];
        (key, value)
    }

    fn value_mut(&mut self, at: Position) -> &mut V {
        &mut self.chunks[at.chunk][at.index].1
    }

    /// Inserts an entry before `at`, and returns its position.
    fn insert_at(&mut self, mut at: Position, key: K, value: V) -> Position {
        if at.chunk == self.chunks.len() {
            // Ascending keys fill their chunks completely.
            if at.chunk == 0 || self.chunks[at.chunk - 1].len() == MAX_CHUNK {
                self.chunks.push(Vec::new());
            } else {
                at.chunk -= 1;
                at.index = self.chunks[at.chunk].len();
            }
        } else if self.chunks[at.chunk].len() == MAX_CHUNK {
            let upper = self.chunks[at.chunk].split_off(MAX_CHUNK / 2);
            self.chunks.insert(at.chunk + 1, upper);
            if at.index > MAX_CHUNK / 2 {
                at.chunk += 1;
                at.index -= MAX_CHUNK / 2;
            }
        }
        self.chunks[at.chunk].insert(at.index, (key, value));
        self.len += 1;
        at
    }

    fn remove_at(&mut self, at: Position) -> (K, V) {
        let chunk = &mut self.chunks[at.chunk];
        let entry = chunk.remove(at.index);
        if chunk.is_empty() {
            self.chunks.remove(at.chunk);
        } else if chunk.len() * 8 <= chunk.capacity() {
            // Chunks are never merged, so this bounds the memory of a thinned map.
            chunk.shrink_to(chunk.len() * 2);
        }
        self.len -= 1;
        entry
    }

    /// Removes the first matching entry at or after `cursor`, and leaves the cursor at its
    /// successor. The predicate is dynamic, so that a type's callers share this code.
    fn extract_next(
        &mut self,
        cursor: &mut Position,
        matches: &mut dyn FnMut(&K, &mut V) -> bool,
    ) -> Option<(K, V)> {
        while cursor.chunk < self.chunks.len() {
            let (key, value) = &mut self.chunks[cursor.chunk][cursor.index];
            if matches(key, value) {
                let entry = self.remove_at(*cursor);
                *cursor = self.normalized(*cursor);
                return Some(entry);
            }
            *cursor = self.after(*cursor);
        }
        None
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Returns the position of `key`, or else the position of the first greater key.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let is_below = |entry: &(K, V)| entry.0.borrow() < key;
        let chunk = self.chunks.partition_point(|chunk| is_below(&chunk[chunk.len() - 1]));
        let Some(entries) = self.chunks.get(chunk) else {
            return Err(self.end());
        };
        let at = Position { chunk, index: entries.partition_point(is_below) };
        if entries[at.index].0.borrow() == key { Ok(at) } else { Err(at) }
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(self.get_key_value(key)?.1)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        Some(self.at(self.search(key).ok()?))
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(self.value_mut(self.search(key).ok()?))
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(at) => Some(mem::replace(self.value_mut(at), value)),
            Err(at) => {
                self.insert_at(at, key, value);
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_entry(key)?.1)
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_at(self.search(key).ok()?))
    }

    /// Unlike `BTreeMap`, returns nothing for a range that ends before it starts.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        Range::new(self, self.start_of(range.start_bound()), self.end_of(range.end_bound()))
    }

    /// Removes and yields the matching entries as the iterator advances.
    pub fn extract_if(
        &mut self,
        mut matches: impl FnMut(&K, &mut V) -> bool,
    ) -> impl Iterator<Item = (K, V)> {
        let mut cursor = START;
        core::iter::from_fn(move || self.extract_next(&mut cursor, &mut matches))
    }

    /// Removes and returns the entries from `key` on.
    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        let at = self.start_of(Bound::Included(key));
        let mut upper = Self::new();
        if at.index == 0 {
            upper.chunks = self.chunks.split_off(at.chunk);
        } else {
            upper.chunks = self.chunks.split_off(at.chunk + 1);
            upper.chunks.insert(0, self.chunks[at.chunk].split_off(at.index));
        }
        upper.len = upper.chunks.iter().map(Vec::len).sum();
        self.len -= upper.len;
        upper
    }

    pub fn append(&mut self, other: &mut Self) {
        self.extend(mem::take(other));
    }

    fn start_of<Q: Ord + ?Sized>(&self, bound: Bound<&Q>) -> Position
    where
        K: Borrow<Q>,
    {
        let (Bound::Included(key) | Bound::Excluded(key)) = bound else {
            return START;
        };
        match (self.search(key), bound) {
            (Ok(at), Bound::Excluded(_)) => self.after(at),
            (Ok(at) | Err(at), _) => at,
        }
    }

    fn end_of<Q: Ord + ?Sized>(&self, bound: Bound<&Q>) -> Position
    where
        K: Borrow<Q>,
    {
        match bound {
            Bound::Included(key) => self.start_of(Bound::Excluded(key)),
            Bound::Excluded(key) => self.start_of(Bound::Included(key)),
            Bound::Unbounded => self.end(),
        }
    }
}
