//! Copy-on-write collections, which let the simulator fork a running cluster in microseconds.
//!
//! The simulator clones whole nodes to save a run, branch it, and explore alternative executions. A
//! production node takes consistent snapshots of its indexes in the same way. A machine's large
//! collections must therefore clone in constant time and copy only the parts that are modified
//! afterwards. `imbl` has such collections but needs `std`. This crate is `no_std`, so it
//! implements the two collections that the machines use.
//!
//! **The method** is path copying (Driscoll, Sarnak, Sleator and Tarjan, "Making Data Structures
//! Persistent", 1989): "whenever we modify a node, we copy it, and we copy its ancestors".
//! Reference counts show when the copy is unnecessary: an unshared node is modified in place
//! (`Arc::make_mut`). A collection that was never cloned copies nothing.
//!
//! [`CowMap`] is a B+-tree rather than a hash trie, because machines depend on its iteration order.
//! Its nodes are vectors whose capacity stays close to their length, since indexes can reach a
//! million keys. A full node is split on the way down, so an insertion needs one descent and can
//! return a reference into the leaf. The last node of a level is split at its end instead of its
//! middle, so ascending insertions produce full nodes.
//!
//! **Removal is relaxed.** Empty nodes are dropped. A sparse node is merged with a neighbour if
//! both fit in one node with room to spare, and is otherwise left unchanged. Entries are never
//! redistributed between neighbours. This does not affect ordering, the equal depth of all leaves,
//! or searches, but no minimum density is guaranteed. Sen and Tarjan, "Deletion without rebalancing
//! in B+-trees", 2014, show why that does little harm in practice.
//!
//! [`CowVec`] stores its last chunk separately, and the full chunks before it in a [`CowMap`].
//!
//! **Serialization** preserves the tree's shape, which [`CowMap::floor_until`] exposes, so that a
//! replayed machine behaves exactly like the recorded one. It is not a stable format, and
//! deserialization does not validate the tree.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::fmt;
use core::ops::{Bound, RangeBounds};

pub use differences::Differences;
pub use range::Range;
pub use vec::CowVec;

mod differences;
mod range;
mod vec;

/// Maximum number of entries in a leaf, and of children in a branch.
///
/// A smaller value copies less when a shared node is modified. A larger one makes the tree denser
/// and shallower.
const FANOUT: usize = 32;
crate::limit!(FANOUT: usize, 4..=12);

/// A node with fewer entries than this after a removal tries to merge with a neighbour. A merged
/// node must have this many free slots, so that it is not split again immediately.
fn sparse() -> usize {
    FANOUT::get().div_ceil(4)
}

/// An ordered map that clones in constant time and copies only the nodes that are modified while
/// shared.
///
/// ```
/// # mod quorate_core { pub use quorate_machine::*; }
/// use quorate_core::cow::CowMap;
///
/// let mut map: CowMap<u32, &str> = [(1, "one"), (3, "three")].into_iter().collect();
/// let before = map.clone();
/// *map.get_or_insert_with(2, || "?") = "two";
/// assert!(map.range(2..).map(|(key, _)| *key).eq([2, 3]));
/// assert_eq!(before.get(&2), None);
/// ```
#[derive(serde::Serialize, serde::Deserialize)]
pub struct CowMap<K, V> {
    root: Option<Arc<Node<K, V>>>,
    len: usize,
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
enum Node<K, V> {
    /// Entries in ascending key order. Never empty.
    Leaf(Vec<(K, V)>),
    /// Children in ascending order. Never empty. All leaves below them have the same depth.
    Branch(Vec<Child<K, V>>),
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Child<K, V> {
    /// A lower bound of the keys in `node`, greater than every key in earlier children. Unused in a
    /// first child, which holds all keys below the second child's bound.
    low: K,
    node: Arc<Node<K, V>>,
    /// The number of entries below `node`, so that a range is counted without visiting its leaves.
    count: usize,
}

impl<K: Clone, V> Child<K, V> {
    fn new(low: K, node: impl Into<Arc<Node<K, V>>>) -> Self {
        let node = node.into();
        let count = match &*node {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.iter().map(|child| child.count).sum(),
        };
        Self { low, node, count }
    }

    /// Creates a leaf from `entries`, which must not be empty.
    fn leaf(entries: Vec<(K, V)>) -> Self {
        Self::new(entries[0].0.clone(), Node::Leaf(entries))
    }
}

impl<K, V> CowMap<K, V> {
    /// Creates an empty map without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self { root: None, len: 0 }
    }

    /// Builds a map from entries in ascending key order. Needs no search per entry, and produces
    /// full nodes.
    #[must_use]
    pub fn from_ascending(entries: impl IntoIterator<Item = (K, V)>) -> Self
    where
        K: Ord + Clone,
    {
        let mut level: Vec<Child<K, V>> = Vec::new();
        let (mut leaf, mut len) = (Vec::new(), 0);
        for entry in entries {
            debug_assert!(
                leaf.last().is_none_or(|(last, _)| *last < entry.0),
                "keys must be in ascending order"
            );
            if leaf.is_empty() {
                leaf.reserve_exact(FANOUT::get());
            }
            leaf.push(entry);
            len += 1;
            if leaf.len() == FANOUT::get() {
                level.push(Child::leaf(core::mem::take(&mut leaf)));
            }
        }
        if !leaf.is_empty() {
            leaf.shrink_to_fit();
            level.push(Child::leaf(leaf));
        }
        while level.len() > 1 {
            let mut children = level.into_iter();
            level = Vec::new();
            loop {
                let branch: Vec<Child<K, V>> = children.by_ref().take(FANOUT::get()).collect();
                let Some(low) = branch.first().map(|first| first.low.clone()) else { break };
                level.push(Child::new(low, Node::Branch(branch)));
            }
        }
        Self { root: level.pop().map(|root| root.node), len }
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over all entries in ascending key order.
    #[must_use]
    pub fn iter(&self) -> Range<'_, K, V> {
        let mut range = Range { front: [].iter(), rest: VecDeque::new(), back: [].iter() };
        match self.root.as_deref() {
            None => {}
            Some(Node::Leaf(entries)) => range.front = entries.iter(),
            Some(Node::Branch(children)) => range.rest.push_back(children),
        }
        range
    }

    /// Iterates over all keys in ascending order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over all values in key order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the entry with the smallest key.
    #[must_use]
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(entries) => return entries.first().map(|(key, value)| (key, value)),
                Node::Branch(children) => node = &children.first()?.node,
            }
        }
    }

    /// Returns the entry with the greatest key.
    #[must_use]
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.root.as_deref()?.last().map(|(key, value)| (key, value))
    }

    /// Returns the value at `key`.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.root.as_deref()?.get(key)
    }

    /// Returns the entry with the greatest key that is less than or equal to `key`.
    #[must_use]
    pub fn floor<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.floor_until(key).map(|(found, value, _)| (found, value))
    }

    /// Like [`CowMap::floor`], but also returns an exclusive upper bound: all keys from `key` up to
    /// that bound have the same floor. The bound is `None` if that holds for all greater keys.
    #[must_use]
    pub fn floor_until<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V, Option<&K>)>
    where
        K: Borrow<Q>,
    {
        let (mut node, mut before, mut until) = (self.root.as_deref()?, None, None);
        loop {
            match node {
                Node::Leaf(entries) => {
                    let after = entries.partition_point(|(other, _)| other.borrow() <= key);
                    until = entries.get(after).map(|(next, _)| next).or(until);
                    let found = after.checked_sub(1).map(|at| &entries[at]);
                    // Removing a leaf's first entries does not change its lower bound, so the floor
                    // may be in the previous leaf.
                    let found = found.or_else(|| before.and_then(Node::last));
                    return found.map(|(key, value)| (key, value, until));
                }
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    until = children.get(at + 1).map(|next| &next.low).or(until);
                    before = at.checked_sub(1).map(|at| &*children[at].node).or(before);
                    node = &children[at].node;
                }
            }
        }
    }

    /// Returns whether the map has an entry at `key`.
    #[must_use]
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Iterates over the entries in `range`, in ascending order. A range that ends before it starts
    /// is empty.
    #[must_use]
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let mut left = self.from(range.start_bound());
        left.trim(range.end_bound());
        left
    }

    /// Iterates over the entries from `start` onwards.
    fn from<Q: Ord + ?Sized>(&self, start: Bound<&Q>) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (Bound::Included(key) | Bound::Excluded(key)) = start else {
            return self.iter();
        };
        let mut range = Range { front: [].iter(), rest: VecDeque::new(), back: [].iter() };
        let Some(mut node) = self.root.as_deref() else {
            return range;
        };
        loop {
            match node {
                Node::Leaf(entries) => {
                    let at = match (find(entries, key), start) {
                        (Ok(at), Bound::Excluded(_)) => at + 1,
                        (Ok(at) | Err(at), _) => at,
                    };
                    range.front = entries[at..].iter();
                    return range;
                }
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    range.rest.push_front(&children[at + 1..]);
                    node = &children[at].node;
                }
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    /// Returns a mutable reference to the value at `key`. Copies nothing if the key is absent.
    #[must_use]
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut node = self.root.as_mut()?;
        let mut found = false;
        loop {
            found = found || probe_if_shared(node, key)?;
            match Arc::make_mut(node) {
                Node::Leaf(entries) => {
                    let at = find(entries, key).ok()?;
                    return Some(&mut entries[at].1);
                }
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    node = &mut children[at].node;
                }
            }
        }
    }

    /// Inserts `value` at `key` and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (entries, at) = leaf_for(&mut self.root, &key);
        match at {
            Ok(at) => Some(core::mem::replace(&mut entries[at].1, value)),
            Err(at) => {
                make_room(entries);
                entries.insert(at, (key, value));
                self.len += 1;
                None
            }
        }
    }

    /// Returns a mutable reference to the value at `key`, first inserting the result of `value` if
    /// the key is absent. Needs only one descent.
    pub fn get_or_insert_with(&mut self, key: K, value: impl FnOnce() -> V) -> &mut V {
        let (entries, at) = leaf_for(&mut self.root, &key);
        let at = at.unwrap_or_else(|at| {
            make_room(entries);
            entries.insert(at, (key, value()));
            self.len += 1;
            at
        });
        &mut entries[at].1
    }

    /// Removes and returns the value at `key`. Copies nothing if the key is absent.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let root = self.root.as_mut()?;
        let value = remove_from(root, key, false)?;
        self.len -= 1;
        while let Node::Branch(children) = &**root
            && let [only] = &children[..]
        {
            *root = Arc::clone(&only.node);
        }
        if self.len == 0 {
            self.root = None;
        }
        Some(value)
    }

    /// Removes the entries that `keep` rejects. A subtree without rejected entries is neither
    /// copied nor modified, unless a sparse neighbour is merged into it.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        let rejected: Vec<K> = self
            .iter()
            .filter(|(key, value)| !keep(key, value))
            .map(|(key, _)| key.clone())
            .collect();
        for key in &rejected {
            self.remove(key);
        }
    }
}

/// Checks that `key` is below a shared node, to avoid copying the node needlessly. Returns `None`
/// if the key is absent, and `Some(false)` if the node is unshared and no search was needed.
fn probe_if_shared<K: Borrow<Q>, V, Q: Ord + ?Sized>(
    node: &Arc<Node<K, V>>,
    key: &Q,
) -> Option<bool> {
    let shared = Arc::strong_count(node) > 1;
    if shared {
        node.get(key)?;
    }
    Some(shared)
}

/// Returns the index of `key` in a leaf (`Ok`), or its insertion point (`Err`).
fn find<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// Returns the index of the child whose range covers `key`.
fn child_of<K: Borrow<Q>, V, Q: Ord + ?Sized>(children: &[Child<K, V>], key: &Q) -> usize {
    children[1..].partition_point(|child| child.low.borrow() <= key)
}

/// Returns the leaf for `key`, unshared, and the key's index in it (`Ok`) or its insertion point
/// (`Err`). In the second case the leaf has room for the key, and the caller must insert it.
fn leaf_for<'a, K: Ord + Clone, V: Clone>(
    root: &'a mut Option<Arc<Node<K, V>>>,
    key: &K,
) -> (&'a mut Vec<(K, V)>, Result<usize, usize>) {
    let root = root.get_or_insert_with(|| Arc::new(Node::Leaf(Vec::new())));
    if root.needs_split_for(key) {
        // The tree grows at the root, which keeps all leaves at the same depth. The first child's
        // bound is never read, so any key will do.
        let child = Child::new(key.clone(), Arc::clone(root));
        *root = Arc::new(Node::Branch(Vec::from([child])));
    }
    descend(root, key, true)
}

fn descend<'a, K: Ord + Clone, V: Clone>(
    node: &'a mut Arc<Node<K, V>>,
    key: &K,
    mut last_of_level: bool,
) -> (&'a mut Vec<(K, V)>, Result<usize, usize>) {
    let children = match Arc::make_mut(node) {
        Node::Leaf(entries) => {
            let at = find(entries, key);
            return (entries, at);
        }
        Node::Branch(children) => children,
    };
    let mut at = child_of(children, key);
    last_of_level &= at + 1 == children.len();
    if children[at].node.needs_split_for(key) {
        let right = split(&mut children[at].node, key, last_of_level);
        children[at].count -= right.count;
        make_room(children);
        at += 1;
        let goes_right = right.low <= *key;
        children.insert(at, right);
        if !goes_right {
            at -= 1;
            last_of_level = false;
        }
    }
    let Child { node, count, .. } = &mut children[at];
    let (entries, at) = descend(node, key, last_of_level);
    *count += usize::from(at.is_err());
    (entries, at)
}

impl<K, V> Node<K, V> {
    fn last(&self) -> Option<&(K, V)> {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(entries) => return entries.last(),
                Node::Branch(children) => node = &children.last()?.node,
            }
        }
    }

    fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(entries) => return Some(&entries[find(entries, key).ok()?].1),
                Node::Branch(children) => node = &children[child_of(children, key)].node,
            }
        }
    }

    fn len(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.len(),
        }
    }

    /// Returns whether this node must be split before `key` is inserted below it.
    fn needs_split_for(&self, key: &K) -> bool
    where
        K: Ord,
    {
        match self {
            Node::Leaf(entries) => entries.len() >= FANOUT::get() && find(entries, key).is_err(),
            Node::Branch(children) => children.len() >= FANOUT::get(),
        }
    }
}

/// Moves the upper part of a full node into a new right sibling. If `key` is greater than all keys
/// in the map, a leaf is split at its end, and the new leaf is empty until `key` is inserted.
fn split<K: Ord + Clone, V: Clone>(
    node: &mut Arc<Node<K, V>>,
    key: &K,
    last_of_level: bool,
) -> Child<K, V> {
    match Arc::make_mut(node) {
        Node::Leaf(entries) => {
            let ascending = last_of_level && entries.last().is_some_and(|(last, _)| last < key);
            if ascending {
                return Child::new(key.clone(), Node::Leaf(Vec::new()));
            }
            let right = entries.split_off(FANOUT::get() / 2);
            entries.shrink_to_fit();
            Child::leaf(right)
        }
        Node::Branch(children) => {
            let ascending = last_of_level && child_of(children, key) + 1 == children.len();
            let right =
                children.split_off(if ascending { FANOUT::get() - 1 } else { FANOUT::get() / 2 });
            children.shrink_to_fit();
            Child::new(right[0].low.clone(), Node::Branch(right))
        }
    }
}

/// Reserves room for one more item, growing in steps that leave at most [`sparse`] slots unused.
fn make_room<T>(items: &mut Vec<T>) {
    if items.len() == items.capacity() {
        items.reserve_exact(items.len().clamp(1, sparse()));
    }
}

fn remove_from<K: Ord + Clone + Borrow<Q>, V: Clone, Q: Ord + ?Sized>(
    node: &mut Arc<Node<K, V>>,
    key: &Q,
    found: bool,
) -> Option<V> {
    let found = found || probe_if_shared(node, key)?;
    match Arc::make_mut(node) {
        Node::Leaf(entries) => {
            let at = find(entries, key).ok()?;
            Some(entries.remove(at).1)
        }
        Node::Branch(children) => {
            let at = child_of(children, key);
            let value = remove_from(&mut children[at].node, key, found)?;
            children[at].count -= 1;
            rebalance(children, at);
            Some(value)
        }
    }
}

/// Repairs child `at` after a removal: drops it if it is empty, and tries to merge it if it is
/// sparse.
fn rebalance<K: Ord + Clone, V: Clone>(children: &mut Vec<Child<K, V>>, at: usize) {
    let len = children[at].node.len();
    if len == 0 {
        children.remove(at);
    } else if len < sparse() {
        let pairs = [at.checked_sub(1), Some(at)].into_iter().flatten();
        let fits = |left: &usize| {
            let pair = children.get(*left..*left + 2);
            pair.is_some_and(|pair| {
                pair[0].node.len() + pair[1].node.len() <= FANOUT::get() - sparse()
            })
        };
        if let Some(left) = pairs.into_iter().find(fits) {
            merge(children, left);
        }
    }
}

/// Merges child `left` with its right neighbour.
fn merge<K: Ord + Clone, V: Clone>(children: &mut Vec<Child<K, V>>, left: usize) {
    let right = children.remove(left + 1);
    children[left].count += right.count;
    match (Arc::make_mut(&mut children[left].node), Arc::unwrap_or_clone(right.node)) {
        (Node::Leaf(entries), Node::Leaf(more)) => {
            entries.reserve_exact(more.len());
            entries.extend(more);
        }
        (Node::Branch(children), Node::Branch(mut more)) => {
            // This was a first child, whose bound was unused. From now on the bound must be valid.
            more[0].low = right.low;
            children.reserve_exact(more.len());
            children.append(&mut more);
        }
        (Node::Leaf(_), Node::Branch(_)) | (Node::Branch(_), Node::Leaf(_)) => {
            unreachable!("all leaves have the same depth")
        }
    }
}

impl<K, V> Clone for CowMap<K, V> {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), len: self.len }
    }
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for CowMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for CowMap<K, V> {}

impl<'a, K, V> IntoIterator for &'a CowMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Range<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for CowMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for CowMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

#[cfg(test)]
mod tests;
