//! An indexed vector that clones in constant time. See the [parent module](super).

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::CowMap;

/// Number of elements in a full chunk. A push to a shared vector copies at most this many.
const CHUNK: usize = 64;

/// A vector that clones in constant time and copies only the chunks that are modified while shared.
/// Optimized for appending: the last chunk is accessed directly, and any other needs a tree lookup.
///
/// ```
/// # mod quorate_core { pub use quorate_machine::*; }
/// use quorate_core::cow::CowVec;
///
/// let mut log: CowVec<u32> = (0..100).collect();
/// let before = log.clone();
/// log.truncate(98);
/// log.push(7);
/// assert!(log.iter_from(97).eq(&[97, 7]));
/// assert_eq!(before.len(), 100);
/// ```
#[derive(serde::Serialize, serde::Deserialize)]
pub struct CowVec<T> {
    /// The full chunks, keyed by consecutive indexes from zero.
    full: CowMap<usize, Arc<Vec<T>>>,
    /// The last chunk, which is never empty. `None` only if the vector is empty.
    tail: Option<Arc<Vec<T>>>,
}

impl<T> CowVec<T> {
    /// Creates an empty vector without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self { full: CowMap::new(), tail: None }
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.full.len() * CHUNK + self.tail.as_ref().map_or(0, |tail| tail.len())
    }

    /// Returns whether the vector is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.tail.is_none()
    }

    /// Returns the element at `index`.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        let chunk = index / CHUNK;
        let chunk =
            if chunk == self.full.len() { self.tail.as_ref() } else { self.full.get(&chunk) };
        chunk?.get(index % CHUNK)
    }

    /// Returns the last element.
    #[must_use]
    pub fn last(&self) -> Option<&T> {
        self.tail.as_ref()?.last()
    }

    /// Iterates over all elements.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.iter_from(0)
    }

    /// Iterates over the elements from `index` onwards. Yields nothing if `index` is out of bounds.
    pub fn iter_from(&self, index: usize) -> impl DoubleEndedIterator<Item = &T> {
        let first = index / CHUNK;
        let rest = move |number: usize, chunk: &'_ Arc<Vec<T>>| -> usize {
            let skip = index.saturating_sub(number.saturating_mul(CHUNK));
            skip.min(chunk.len())
        };
        let full = self.full.range(first..).map(|(number, chunk)| (*number, chunk));
        let tail = self.tail.as_ref().map(|tail| (self.full.len(), tail));
        full.chain(tail).flat_map(move |(number, chunk)| &chunk[rest(number, chunk)..])
    }
}

impl<T: Clone> CowVec<T> {
    /// Appends `value`.
    pub fn push(&mut self, value: T) {
        let tail = self.tail.get_or_insert_with(|| Arc::new(Vec::new()));
        if tail.len() == CHUNK {
            let full = core::mem::replace(tail, Arc::new(Vec::new()));
            self.full.insert(self.full.len(), full);
        }
        let tail = Arc::make_mut(tail);
        if tail.len() == tail.capacity() {
            // Start with a capacity of one, because many vectors have few elements.
            tail.reserve_exact(tail.len().clamp(1, CHUNK - tail.len()));
        }
        tail.push(value);
    }

    /// Returns a mutable reference to the element at `index`.
    #[must_use]
    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let chunk = index / CHUNK;
        if index >= self.len() {
            return None;
        }
        let chunk =
            if chunk == self.full.len() { self.tail.as_mut() } else { self.full.get_mut(&chunk) };
        Arc::make_mut(chunk?).get_mut(index % CHUNK)
    }

    /// Shortens the vector to `len` elements. Does nothing if it is not longer than that.
    pub fn truncate(&mut self, len: usize) {
        if len >= self.len() {
            return;
        }
        // The number of full chunks to retain, chosen so that the tail is not empty.
        let full = len.saturating_sub(1) / CHUNK;
        while self.full.len() > full {
            self.tail = self.full.remove(&(self.full.len() - 1));
        }
        if len == 0 {
            self.tail = None;
        } else if let Some(tail) = &mut self.tail
            && tail.len() > len - full * CHUNK
        {
            let tail_len = len - full * CHUNK;
            match Arc::get_mut(tail) {
                Some(tail) => tail.truncate(tail_len),
                // The tail is shared, so copy only the retained elements.
                None => *tail = Arc::new(tail[..tail_len].to_vec()),
            }
        }
    }
}

impl<T> Clone for CowVec<T> {
    fn clone(&self) -> Self {
        Self { full: self.full.clone(), tail: self.tail.clone() }
    }
}

impl<T> Default for CowVec<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug> fmt::Debug for CowVec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<T: PartialEq> PartialEq for CowVec<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for CowVec<T> {}

impl<T: Clone> FromIterator<T> for CowVec<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let mut vec = Self::new();
        vec.extend(values);
        vec
    }
}

impl<T: Clone> Extend<T> for CowVec<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, values: I) {
        for value in values {
            self.push(value);
        }
    }
}
