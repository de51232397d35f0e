//! Ordered iteration over a map. See the [parent module](super).

use alloc::collections::VecDeque;
use core::borrow::Borrow;
use core::fmt;
use core::iter::FusedIterator;
use core::ops::Bound;
use core::slice;

use super::{Child, Node, child_of, find};

/// A double-ended iterator over the entries of a [`CowMap`](super::CowMap), in key order.
pub struct Range<'a, K, V> {
    /// The remaining entries of the front leaf.
    pub(super) front: slice::Iter<'a, (K, V)>,
    /// Subtrees between the two leaves, in order.
    pub(super) rest: VecDeque<&'a [Child<K, V>]>,
    /// The remaining entries of the back leaf.
    pub(super) back: slice::Iter<'a, (K, V)>,
}

impl<K, V> Range<'_, K, V> {
    /// Drops the entries beyond `end`. Must be called before any iteration from the back.
    pub(super) fn trim<Q: Ord + ?Sized>(&mut self, end: Bound<&Q>)
    where
        K: Borrow<Q>,
    {
        let (Bound::Included(key) | Bound::Excluded(key)) = end else {
            return;
        };
        let within = |entries: &[(K, V)]| match (find(entries, key), end) {
            (Ok(at), Bound::Included(_)) => at + 1,
            (Ok(at) | Err(at), _) => at,
        };
        while let Some(children) = self.rest.pop_back() {
            if children.is_empty() {
                continue;
            }
            // A first child's bound may be invalid, so descend into the child instead of trusting
            // it.
            let last = child_of(children, key);
            self.rest.push_back(&children[..last]);
            match &*children[last].node {
                Node::Leaf(entries) => {
                    self.back = entries[..within(entries)].iter();
                    if !self.back.as_slice().is_empty() {
                        return;
                    }
                }
                Node::Branch(children) => self.rest.push_back(children),
            }
        }
        let entries = self.front.as_slice();
        self.front = entries[..within(entries)].iter();
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.front.next() {
                return Some((key, value));
            }
            let Some(children) = self.rest.pop_front() else {
                return self.back.next().map(|(key, value)| (key, value));
            };
            let Some((first, others)) = children.split_first() else {
                continue;
            };
            self.rest.push_front(others);
            match &*first.node {
                Node::Leaf(entries) => self.front = entries.iter(),
                Node::Branch(children) => self.rest.push_front(children),
            }
        }
    }

    /// Takes logarithmic time.
    fn count(self) -> usize {
        let between: usize = self.rest.into_iter().flatten().map(|child| child.count).sum();
        self.front.len() + between + self.back.len()
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.back.next_back() {
                return Some((key, value));
            }
            let Some(children) = self.rest.pop_back() else {
                return self.front.next_back().map(|(key, value)| (key, value));
            };
            let Some((last, others)) = children.split_last() else {
                continue;
            };
            self.rest.push_back(others);
            match &*last.node {
                Node::Leaf(entries) => self.back = entries.iter(),
                Node::Branch(children) => self.rest.push_back(children),
            }
        }
    }
}

impl<K, V> FusedIterator for Range<'_, K, V> {}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self { front: self.front.clone(), rest: self.rest.clone(), back: self.back.clone() }
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Range<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.clone()).finish()
    }
}
