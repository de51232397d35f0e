//! A crit-bit Merkle tree. Its hash depends only on its keys and values, not on the order of the
//! changes or on how leaves are grouped in memory.
//!
//! Changes only invalidate hashes, so a batch hashes each affected node once. Nothing recurses,
//! because keys can be chosen to make the tree thousands of levels deep.

mod bucket;

use alloc::vec;
use alloc::vec::Vec;

use crate::bits::{bit_at, critical_bit};
use crate::hash::{self, Hash};
use crate::proof::{Query, Step, Terminal};
use crate::wire::MAX_KEY_BYTES;
use bucket::{Bucket, LEAF_OVERHEAD};

/// Maximum number of leaves in a bucket. Larger buckets save memory but take longer to hash.
const MAX_BUCKET_LEAVES: usize = 16;
/// The index of the root node.
const ROOT: usize = 0;

/// A map from keys to the hashes of their values.
#[derive(Clone, Debug)]
pub struct Tree {
    nodes: Vec<Node>,
    /// The indexes of unused nodes.
    free: Vec<usize>,
    keys: u64,
    leaf_bytes: usize,
    /// The branches above the bucket that was last located. It is a field to reuse the allocation.
    trail: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// `None` if the subtree has changed since it was hashed.
    hash: Option<Hash>,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    Branch { bit: u16, children: [usize; 2] },
    Bucket(Bucket),
}

impl Default for Kind {
    fn default() -> Kind {
        Kind::Bucket(Bucket::default())
    }
}

impl Default for Tree {
    fn default() -> Tree {
        let nodes = vec![Node::default()];
        Tree { nodes, free: Vec::new(), keys: 0, leaf_bytes: 0, trail: Vec::new() }
    }
}

impl Tree {
    /// Returns the number of keys.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the memory in use after [`hash`](Self::hash), without the allocator's overhead.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        (self.leaf_bytes + self.nodes.capacity() * size_of::<Node>()) as u64
    }

    /// Sets the value of `key`.
    ///
    /// # Panics
    ///
    /// Panics if the key is longer than [`MAX_KEY_BYTES`].
    pub fn insert(&mut self, key: &[u8], value_hash: &Hash) {
        assert!(key.len() <= MAX_KEY_BYTES, "the key is too long");
        let mut index = self.locate(key);
        // The key may diverge from the bucket's keys above the bucket, in a bit that no branch tests.
        if let Some(bit) = self.bucket(index).first_key().and_then(|it| critical_bit(key, it)) {
            let depth = self.trail.partition_point(|above| self.branch(*above).0 < bit);
            if let Some(&below) = self.trail.get(depth) {
                let moved = core::mem::take(&mut self.nodes[below].kind);
                let moved = self.allocate(moved);
                index = self.allocate(Kind::default());
                let children = if bit_at(key, bit) { [moved, index] } else { [index, moved] };
                self.nodes[below].kind = Kind::Branch { bit, children };
            }
        }
        if self.bucket(index).insert(key, value_hash) {
            self.keys += 1;
            self.leaf_bytes += key.len() + LEAF_OVERHEAD;
        }
        if self.bucket(index).count() > MAX_BUCKET_LEAVES {
            let (bit, sides) = self.bucket(index).split();
            let children = sides.map(|side| self.allocate(Kind::Bucket(side)));
            self.nodes[index].kind = Kind::Branch { bit, children };
        }
    }

    /// Removes `key`, if it is present.
    pub fn remove(&mut self, key: &[u8]) {
        let index = self.locate(key);
        if !self.bucket(index).remove(key) {
            return;
        }
        self.keys -= 1;
        self.leaf_bytes -= key.len() + LEAF_OVERHEAD;
        let Some(&parent) = self.trail.last() else { return };
        let (_, children @ [left, right]) = self.branch(parent);
        let is_empty = self.bucket(index).count() == 0;
        let replacement = match (&self.nodes[left].kind, &self.nodes[right].kind) {
            (Kind::Bucket(a), Kind::Bucket(b))
                if a.count() + b.count() <= MAX_BUCKET_LEAVES / 2 =>
            {
                Kind::Bucket(Bucket::join(a, b))
            }
            _ if is_empty => {
                core::mem::take(&mut self.nodes[if index == left { right } else { left }].kind)
            }
            _ => return,
        };
        self.nodes[parent].kind = replacement;
        for child in children {
            self.nodes[child] = Node::default();
            self.free.push(child);
        }
    }

    /// Returns the root hash, after hashing whatever has changed.
    pub fn hash(&mut self) -> Hash {
        let mut pending = vec![ROOT];
        while let Some(&index) = pending.last() {
            let node = &mut self.nodes[index];
            match &mut node.kind {
                _ if node.hash.is_some() => drop(pending.pop()),
                Kind::Bucket(bucket) => node.hash = Some(bucket.finish()),
                &mut Kind::Branch { bit, children } => {
                    match children.map(|child| self.nodes[child].hash) {
                        [Some(left), Some(right)] => {
                            self.nodes[index].hash = Some(hash::branch(bit, &left, &right));
                        }
                        _ => pending.extend(children),
                    }
                }
            }
        }
        self.nodes[ROOT].hash.expect("the root was just hashed")
    }

    /// Returns the path of the proof for `query`, and its terminal if no key matches. Otherwise the
    /// caller supplies the matching items, because the tree does not store values.
    pub fn prove(&mut self, query: &Query) -> (Vec<Step>, Option<Terminal>) {
        self.hash();
        let (mut index, mut path) = (ROOT, Vec::new());
        let leaf = loop {
            match &self.nodes[index].kind {
                Kind::Bucket(bucket) => break bucket.descend(query.bytes(), &mut path),
                &Kind::Branch { bit, children } => {
                    let side = usize::from(bit_at(query.bytes(), bit));
                    let sibling = self.nodes[children[1 - side]].hash.expect("the tree is hashed");
                    path.push(Step { bit, sibling });
                    index = children[side];
                }
            }
        };
        let terminal = match leaf {
            None => Some(Terminal::Items(Vec::new())),
            Some((key, _)) if query.matches(key) => {
                path.retain(|step| query.determines(step.bit));
                None
            }
            Some((key, value_hash)) => Some(Terminal::Neighbour { key: key.to_vec(), value_hash }),
        };
        (path, terminal)
    }

    /// Follows the bits of `key` to a bucket, and invalidates the hashes on the way.
    fn locate(&mut self, key: &[u8]) -> usize {
        self.trail.clear();
        let mut index = ROOT;
        loop {
            let node = &mut self.nodes[index];
            node.hash = None;
            let Kind::Branch { bit, children } = node.kind else { return index };
            self.trail.push(index);
            index = children[usize::from(bit_at(key, bit))];
        }
    }

    fn allocate(&mut self, kind: Kind) -> usize {
        let index = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        });
        self.nodes[index].kind = kind;
        index
    }

    fn bucket(&mut self, index: usize) -> &mut Bucket {
        let Kind::Bucket(bucket) = &mut self.nodes[index].kind else { panic!("not a bucket") };
        bucket
    }

    fn branch(&self, index: usize) -> (u16, [usize; 2]) {
        let Kind::Branch { bit, children } = self.nodes[index].kind else { panic!("not a branch") };
        (bit, children)
    }
}
