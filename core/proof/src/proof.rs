//! A proof, its encoding, and the check of its contents against its root.

use alloc::vec::Vec;

use crate::bits::{bit_at, is_within};
use crate::error::Error;
use crate::hash::{self, Hash};
use crate::root::SignedRoot;
use crate::value::Value;
use crate::wire::{MAX_KEY_BYTES, Reader, write_key, write_length};

/// Maximum length of an encoded proof, in bytes.
pub const MAX_PROOF_BYTES: usize = 8 << 20;
/// Keys with this prefix are outside the tree, so publishing a root does not change it.
pub const RESERVED_PREFIX: &[u8] = b".quorate/";

const MAGIC: &[u8] = b"QSP1";
const KEY: u8 = 0;
const PREFIX: u8 = 1;
const ITEMS: u8 = 0;
const NEIGHBOUR: u8 = 1;

/// The question that a proof answers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Query {
    /// The value of this key, or its absence.
    Key(Vec<u8>),
    /// All keys with this prefix, and their values.
    Prefix(Vec<u8>),
}

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Value,
}

/// One branch on the path from the root. The query's own bit selects the side, so a prover cannot
/// lead the verifier into another part of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The index of the bit that the branch tests.
    pub bit: u16,
    /// The hash of the other side.
    pub sibling: Hash,
}

/// The subtree at the end of the path.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Terminal {
    /// All keys that match the query, in ascending order. Empty only if the tree is.
    Items(Vec<Item>),
    /// A leaf that does not match the query, which shows that no leaf does.
    Neighbour {
        /// The leaf's key.
        key: Vec<u8>,
        /// The hash of the leaf's value.
        value_hash: Hash,
    },
}

/// An unverified proof. Use [`verify`](crate::verify()) to read one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The state that the proof is about.
    pub root: SignedRoot,
    /// The question.
    pub query: Query,
    /// The branches from the root down to the terminal.
    pub path: Vec<Step>,
    /// The answer.
    pub terminal: Terminal,
}

impl Query {
    /// Returns the key or the prefix.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        let (Query::Key(bytes) | Query::Prefix(bytes)) = self;
        bytes
    }

    /// Returns whether `key` belongs in the answer.
    #[must_use]
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Query::Key(wanted) => key == wanted,
            Query::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    /// Checks that the tree can answer the query.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InvalidQuery`] if it is too long, or names reserved keys, which would appear
    /// to be absent.
    pub fn validate(&self) -> Result<(), Error> {
        let bytes = self.bytes();
        let is_valid = bytes.len() <= MAX_KEY_BYTES && !bytes.starts_with(RESERVED_PREFIX);
        if is_valid { Ok(()) } else { Err(Error::InvalidQuery) }
    }

    /// Returns whether all matching keys are on the same side of a branch that tests `bit`.
    pub(crate) fn determines(&self, bit: u16) -> bool {
        match self {
            Query::Key(_) => true,
            Query::Prefix(prefix) => is_within(prefix, bit),
        }
    }
}

impl Proof {
    /// Checks that the terminal is the complete answer to the query in the tree of the proof's root.
    /// This says nothing about who signed the root.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InvalidQuery`] or [`Error::HashMismatch`].
    pub fn check_path(&self) -> Result<(), Error> {
        self.query.validate()?;
        let climb =
            |below: Hash, Step { bit, sibling }: &Step| match bit_at(self.query.bytes(), *bit) {
                false => hash::branch(*bit, &below, sibling),
                true => hash::branch(*bit, sibling, &below),
            };
        let terminal = self.terminal_hash().ok_or(Error::HashMismatch)?;
        let top = self.path.iter().rev().fold(terminal, climb);
        if top == self.root.root.hash { Ok(()) } else { Err(Error::HashMismatch) }
    }

    /// Returns `None` if the terminal is not an answer to the query.
    fn terminal_hash(&self) -> Option<Hash> {
        if !self.path.is_sorted_by(|above, below| above.bit < below.bit) {
            return None;
        }
        match &self.terminal {
            Terminal::Neighbour { key, value_hash } => {
                (!self.query.matches(key)).then(|| hash::leaf(key, value_hash))
            }
            Terminal::Items(items) if items.is_empty() => {
                self.path.is_empty().then_some(hash::EMPTY)
            }
            Terminal::Items(items) => {
                // A branch below the prefix could hide matching keys in its sibling.
                let is_complete = self.path.iter().all(|step| self.query.determines(step.bit));
                if !is_complete || !items.iter().all(|item| self.query.matches(&item.key)) {
                    return None;
                }
                hash::subtree(items.iter().map(|item| (&item.key[..], item.value.hash())))
            }
        }
    }

    /// Returns the binary encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        self.root.write(&mut out);
        out.push(if matches!(self.query, Query::Key(_)) { KEY } else { PREFIX });
        write_key(&mut out, self.query.bytes());
        write_length(&mut out, self.path.len());
        for Step { bit, sibling } in &self.path {
            out.extend_from_slice(&bit.to_be_bytes());
            out.extend_from_slice(sibling);
        }
        match &self.terminal {
            Terminal::Items(items) => {
                out.push(ITEMS);
                write_length(&mut out, items.len());
                for Item { key, value } in items {
                    write_key(&mut out, key);
                    value.write(&mut out);
                }
            }
            Terminal::Neighbour { key, value_hash } => {
                out.push(NEIGHBOUR);
                write_key(&mut out, key);
                out.extend_from_slice(value_hash);
            }
        }
        out
    }

    /// Parses the binary encoding.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Malformed`] for any other input.
    pub fn decode(bytes: &[u8]) -> Result<Proof, Error> {
        if bytes.len() > MAX_PROOF_BYTES {
            return Err(Error::Malformed);
        }
        Reader::read_all(bytes, MAGIC, |reader| {
            let root = SignedRoot::read(reader)?;
            let query = match reader.u8()? {
                KEY => Query::Key(reader.key()?),
                PREFIX => Query::Prefix(reader.key()?),
                _ => return Err(Error::Malformed),
            };
            let path = reader.list(|it| Ok(Step { bit: it.u16()?, sibling: it.array()? }))?;
            let terminal = match reader.u8()? {
                ITEMS => Terminal::Items(
                    reader.list(|it| Ok(Item { key: it.key()?, value: Value::read(it)? }))?,
                ),
                NEIGHBOUR => {
                    Terminal::Neighbour { key: reader.key()?, value_hash: reader.array()? }
                }
                _ => return Err(Error::Malformed),
            };
            Ok(Proof { root, query, path, terminal })
        })
    }
}
