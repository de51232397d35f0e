//! The iterators of a [`SortedMap`].

use alloc::vec::{self, Vec};
use core::iter::{Flatten, Map};
use core::slice;

use super::{Position, START, SortedMap};

pub type IntoIter<K, V> = Flatten<vec::IntoIter<Vec<(K, V)>>>;
pub type IterMut<'a, K, V> =
    Map<Flatten<slice::IterMut<'a, Vec<(K, V)>>>, fn(&'a mut (K, V)) -> (&'a K, &'a mut V)>;
pub type ValuesMut<'a, K, V> =
    Map<Flatten<slice::IterMut<'a, Vec<(K, V)>>>, fn(&'a mut (K, V)) -> &'a mut V>;

/// The entries from `front` up to, but excluding, `back`.
#[derive(Debug)]
pub struct Range<'a, K, V> {
    map: &'a SortedMap<K, V>,
    front: Position,
    back: Position,
}

impl<'a, K, V> Range<'a, K, V> {
    pub(super) fn new(map: &'a SortedMap<K, V>, front: Position, back: Position) -> Self {
        Range { map, front, back: back.max(front) }
    }
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Range { ..*self }
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front == self.back {
            return None;
        }
        let entry = self.map.at(self.front);
        self.front = self.map.after(self.front);
        Some(entry)
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front == self.back {
            return None;
        }
        self.back = self.map.before(self.back);
        Some(self.map.at(self.back))
    }
}

/// Declares an iterator over a whole map, whose length is therefore known.
macro_rules! whole_iterator {
    ($name:ident, $method:ident, $item:ty, $entry:pat => $selected:expr) => {
        #[derive(Debug)]
        pub struct $name<'a, K, V> {
            range: Range<'a, K, V>,
            remaining: usize,
        }

        impl<K, V> SortedMap<K, V> {
            pub fn $method(&self) -> $name<'_, K, V> {
                $name { range: Range::new(self, START, self.end()), remaining: self.len }
            }
        }

        impl<K, V> Clone for $name<'_, K, V> {
            fn clone(&self) -> Self {
                $name { range: self.range.clone(), remaining: self.remaining }
            }
        }

        impl<'a, K, V> Iterator for $name<'a, K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                let $entry = self.range.next()?;
                self.remaining -= 1;
                Some($selected)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.remaining, Some(self.remaining))
            }
        }

        impl<'a, K, V> DoubleEndedIterator for $name<'a, K, V> {
            fn next_back(&mut self) -> Option<$item> {
                let $entry = self.range.next_back()?;
                self.remaining -= 1;
                Some($selected)
            }
        }

        impl<K, V> ExactSizeIterator for $name<'_, K, V> {}
    };
}

whole_iterator!(Iter, iter, (&'a K, &'a V), entry => entry);
whole_iterator!(Keys, keys, &'a K, (key, _) => key);
whole_iterator!(Values, values, &'a V, (_, value) => value);

impl<K, V> SortedMap<K, V> {
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        self.chunks.iter_mut().flatten().map(|(key, value)| (key, value))
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        self.chunks.iter_mut().flatten().map(|(_, value)| value)
    }

    pub fn into_keys(self) -> impl DoubleEndedIterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub fn into_values(self) -> impl DoubleEndedIterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        self.chunks.into_iter().flatten()
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> IterMut<'a, K, V> {
        self.iter_mut()
    }
}
