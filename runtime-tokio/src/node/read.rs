//! Reading a key's current value and its history.
//!
//! The in-memory index records which entry wrote each key, and the entry's position in the record
//! log, from which a register's value is read. A read works on a snapshot of the index, which is
//! returned once everything in it is durable. Taking one is cheap because the index is
//! copy-on-write. A listing of a million keys is therefore consistent and blocks no other
//! operation.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_machine::{NodeId, WallTime};
use quorate_node::Node as Machine;
use quorate_store::dag::{Dag, Kind, SlotName, Write};
use quorate_store::entry::{Entry, Op};
use quorate_store::hash::Hash;
use quorate_store::seal::{Keyring, Plain};
use quorate_store::sigchain::{Chains, Meta};
use quorate_store::store::Store;
use quorate_store::value::{Found, read, standing};
use tokio::sync::oneshot;

use super::delegate::entry_of;
use super::{Node, NodeError};

/// Key prefix for the points at which removed members' chains end in secondary stores. Several
/// nodes write such a key concurrently and the lowest value wins, so these keys are not reported as
/// conflicts.
pub(crate) const ENDS: &str = ".quorate/ends/";
/// Takes the place of a store's ID below [`ENDS`] for the times after which keys were stolen.
pub(crate) const THEFTS: &str = "since";

/// Maximum number of keys or entries whose bodies are read from the record log in one batch.
const PAGE: usize = 256;
/// Maximum size of the values in a page of several items, in bytes.
const PAGE_BYTES: usize = 1 << 20;

/// A value of any of the store's types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A register's bytes.
    Register(Bytes),
    /// A counter's total.
    Counter(i64),
    /// A set's members, in order.
    Set(Vec<Vec<u8>>),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Register(value) => f.write_str(&String::from_utf8_lossy(value)),
            Value::Counter(value) => write!(f, "{value}"),
            Value::Set(members) => {
                for (n, member) in members.iter().enumerate() {
                    let comma = if n > 0 { ", " } else { "" };
                    write!(f, "{comma}{}", String::from_utf8_lossy(member))?;
                }
                Ok(())
            }
        }
    }
}

/// A key and its current value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Vec<u8>,
    /// The current value. In a conflict, this is the winning value.
    pub value: Value,
    /// Whether the key has conflicting concurrent writes. A new write resolves the conflict.
    pub conflict: bool,
}

/// One write to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The node that wrote the entry.
    pub author: NodeId,
    /// The entry's sequence number in the author's chain.
    pub seq: u64,
    /// The entry's hash.
    pub hash: Hash,
    /// The time of the write, by the author's clock.
    pub written: WallTime,
    /// The change that the write made.
    pub change: VersionChange,
    /// Whether the write is a head, which means that no later write has replaced it.
    pub head: bool,
    /// Whether the write takes effect. False for an entry above the point at which a removed or
    /// forked author's chain was truncated.
    pub counts: bool,
}

/// The change made by one write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VersionChange {
    /// Set the register.
    Put(Bytes),
    /// Deleted the value.
    Delete,
    /// Added to the counter.
    Add(i64),
    /// Added a member to the set.
    SetAdd(Vec<u8>),
    /// Removed a member from the set.
    SetRemove(Vec<u8>),
}

/// The state of a key, without its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyState {
    /// Hashes of the key's heads: the entries whose writes to it, including deletions, have not
    /// been replaced. An entry that wrote several members of a set appears once for each. The heads
    /// change whenever the value does.
    pub heads: Vec<Hash>,
    /// Whether the key has a value.
    pub holds: bool,
    /// Whether the key is absent or a register, so that a put would replace it entirely.
    pub is_plain: bool,
}

impl KeyState {
    fn at(dag: &Dag, chains: &Chains, key: &[u8]) -> KeyState {
        let found = read(dag, key).found;
        let is_plain = matches!(found, Found::Nothing | Found::Register(_));
        KeyState { heads: standing(dag, chains, key), holds: found != Found::Nothing, is_plain }
    }
}

/// A point-in-time view of the store's index.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(super) node: Node,
    pub(super) dag: Dag,
    pub(super) chains: Arc<Chains>,
    pub(super) keyring: Arc<Keyring>,
}

/// The range of keys to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// List only keys with this prefix.
    pub prefix: Vec<u8>,
    /// The inclusive lower bound.
    pub from: Option<Vec<u8>>,
    /// The exclusive upper bound.
    pub to: Option<Vec<u8>>,
}

/// The components of a snapshot. All are cheap to clone.
type Parts = (Dag, Chains, Arc<Keyring>);

fn parts(machine: &Machine) -> Parts {
    let parts =
        |store: &Store| (store.dag().clone(), store.chains().clone(), Arc::clone(store.keyring()));
    machine.store().map_or_default(parts)
}

impl Node {
    /// Returns the value of `key`, or `None` if it has none. Shows only durable state.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Item>, NodeError> {
        loop {
            match self.snapshot().await?.get(key).await {
                Err(NodeError::Forgotten) => {}
                found => return found,
            }
        }
    }

    /// Returns a snapshot of the current index once it is durable. After startup, first waits until
    /// the node has [caught up](Node::caught_up).
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn snapshot(&self) -> Result<Snapshot, NodeError> {
        self.caught_up().await?;
        self.snapshot_at_once().await
    }

    /// Like [`snapshot`](Self::snapshot), but does not wait for the node to catch up.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn snapshot_at_once(&self) -> Result<Snapshot, NodeError> {
        let parts = self.handle.query(|machine, _| parts(machine)).await?;
        Ok(self.snapshot_of(parts))
    }

    /// Returns a snapshot of the in-memory index without waiting for the latest writes to be
    /// durable. Use it to check the preconditions of a write, and never for a response: clients
    /// must not see state that a crash can undo.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn peek(&self) -> Result<Snapshot, NodeError> {
        self.caught_up().await?;
        let parts = self.handle.peek(parts).await?;
        Ok(self.snapshot_of(parts))
    }

    /// Returns the in-memory state of `key`, as [`peek`](Self::peek) would show it. This is
    /// cheaper, because a snapshot forces the next write to copy the parts of the index that it
    /// changes.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn stands_at(&self, key: &[u8]) -> Result<KeyState, NodeError> {
        self.caught_up().await?;
        let key = key.to_vec();
        let read = move |machine: &Machine| {
            let key_state = |store: &Store| KeyState::at(store.dag(), store.chains(), &key);
            machine.store().map_or_default(key_state)
        };
        Ok(self.handle.peek(read).await?)
    }

    /// Returns a counter that increases with every change to the store, before the change is
    /// acknowledged.
    #[must_use]
    pub fn moves(&self) -> u64 {
        *self.about.moves.borrow()
    }

    fn snapshot_of(&self, parts: Parts) -> Snapshot {
        let (dag, chains, keyring) = parts;
        Snapshot { node: self.clone(), dag, chains: Arc::new(chains), keyring }
    }

    /// Reads the entries at `positions` of the record log.
    pub(super) async fn load(&self, positions: Vec<u64>) -> Result<Vec<Entry>, NodeError> {
        let found = self.bodies(positions).await?.into_iter();
        let read =
            |(position, bytes)| Entry::decode(bytes).map_err(|_| NodeError::Damaged { position });
        found.map(read).collect()
    }

    /// Like `load`, for stored entries whose hashes are known. This is cheaper, because it relies
    /// on the log's checksums instead of rehashing.
    pub(super) async fn recall(
        &self,
        locations: Vec<(u64, Hash)>,
    ) -> Result<Vec<Entry>, NodeError> {
        let found = self.bodies(locations.iter().map(|(position, _)| *position).collect()).await?;
        let read = |((position, bytes), (_, hash))| {
            Entry::recalled(bytes, hash).ok_or(NodeError::Damaged { position })
        };
        found.into_iter().zip(locations).map(read).collect()
    }

    async fn bodies(&self, positions: Vec<u64>) -> Result<Vec<(u64, Bytes)>, NodeError> {
        let (sender, receiver) = oneshot::channel();
        let to_load = positions.clone();
        self.handle
            .with_delegate(move |_, actions| {
                actions.load(to_load, |found| drop(sender.send(found)));
            })
            .await?;
        let found = receiver.await.map_err(|_| NodeError::Stopped)?;
        let read = |(position, found): (u64, Option<Bytes>)| {
            let entry = entry_of(found.ok_or(NodeError::Forgotten)?);
            Ok((position, entry.ok_or(NodeError::Damaged { position })?))
        };
        positions.into_iter().zip(found).map(read).collect()
    }

    /// Reads the value of the register `key` from the entry at `position`.
    pub(super) async fn register(&self, key: &[u8], position: u64) -> Result<Value, NodeError> {
        let keyring = |store: &Store| Arc::clone(store.keyring());
        let keyring = self.handle.query(move |machine, _| machine.store().map(keyring)).await?;
        let entries = self.load(vec![position]).await?;
        let value =
            entries.first().and_then(|entry| value_of(entry, &keyring.unwrap_or_default(), key));
        value.ok_or(NodeError::Damaged { position })
    }
}

impl Snapshot {
    /// Returns the value of `key`, or `None` if it has none.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Item>, NodeError> {
        let one = [(key, read(&self.dag, key))];
        Ok(self.items(one.into_iter().collect()).await?.pop())
    }

    /// Returns the state of `key`, without reading from disk.
    #[must_use]
    pub fn stands_at(&self, key: &[u8]) -> KeyState {
        KeyState::at(&self.dag, &self.chains, key)
    }

    /// Returns the hashes of the heads of `key`: the entries whose writes to it, including
    /// deletions, have not been replaced. An entry that wrote several members of a set appears once
    /// for each. The heads change whenever the value does. Does not read from disk.
    #[must_use]
    pub fn head_hashes(&self, key: &[u8]) -> Vec<Hash> {
        standing(&self.dag, &self.chains, key)
    }

    /// Returns the next page of items in the range `keys` after the key `after`, up to a few
    /// hundred, and fewer if they are large. An empty page marks the end.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn page(&self, keys: &Keys, after: Option<&[u8]>) -> Result<Vec<Item>, NodeError> {
        Ok(self.rows_within(self.reads(keys, after, PAGE), PAGE_BYTES).await?.into_items())
    }

    /// Returns up to `limit` keys that have conflicting concurrent writes, in key order.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn conflicts(&self, limit: usize) -> Result<Vec<Item>, NodeError> {
        let read = |name: &SlotName| {
            let (key, _) = SlotName::parts(name.as_bytes());
            let reading = read(&self.dag, &key);
            (key, reading)
        };
        let all = self.dag.undecided().filter(|name| !name.as_bytes().starts_with(ENDS.as_bytes()));
        self.items(all.take(limit).map(read).collect()).await
    }

    /// Returns the most recent `limit` writes to `key`, oldest first.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn history(&self, key: &[u8], limit: usize) -> Result<Vec<Version>, NodeError> {
        self.versions(key, limit, |_| true).await
    }

    /// Returns the heads of `key` (the writes that no later write has replaced), with the winner
    /// first.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the requested data is corrupt on disk.
    pub async fn heads(&self, key: &[u8]) -> Result<Vec<Version>, NodeError> {
        let mut heads = self.versions(key, usize::MAX, |head| head).await?;
        let slots = self.slots(key);
        let rank = |version: &Version| {
            let heads = slots.iter().flat_map(|slot| self.dag.heads(slot).to_vec());
            heads.map(|head| self.meta(&head).hash).position(|hash| hash == version.hash)
        };
        heads.sort_by_key(rank);
        Ok(heads)
    }

    async fn versions(
        &self,
        key: &[u8],
        limit: usize,
        wanted: impl Fn(bool) -> bool,
    ) -> Result<Vec<Version>, NodeError> {
        let mut writes: Vec<(Write, SlotName, bool)> = Vec::new();
        for slot in self.slots(key) {
            let heads = self.dag.heads(&slot);
            for write in self.dag.history(&slot) {
                let head = heads.contains(&write);
                if wanted(head) {
                    writes.push((write, slot.clone(), head));
                }
            }
        }
        let rank = |write: &Write| (self.meta(write).hlc, self.author(write));
        writes.sort_by_cached_key(|(write, ..)| rank(write));
        writes.drain(..writes.len().saturating_sub(limit));
        let mut versions = Vec::with_capacity(writes.len());
        for page in writes.chunks(PAGE) {
            let positions = page.iter().map(|(write, ..)| self.meta(write).position).collect();
            let entries = self.node.load(positions).await?;
            for ((write, slot, head), entry) in page.iter().zip(&entries) {
                versions.push(self.version(write, slot, *head, entry)?);
            }
        }
        // An entry's author is a key, which after a rotation is no longer the node's ID.
        let keys: Vec<NodeId> = versions.iter().map(|version| version.author).collect();
        let nodes = self.node.handle.peek(move |machine| {
            let node_of =
                |key| machine.store().map_or(key, |store| store.membership().node_of(&key));
            keys.into_iter().map(node_of).collect::<Vec<NodeId>>()
        });
        versions.iter_mut().zip(nodes.await?).for_each(|(version, node)| version.author = node);
        Ok(versions)
    }

    fn version(
        &self,
        write: &Write,
        slot: &SlotName,
        head: bool,
        entry: &Entry,
    ) -> Result<Version, NodeError> {
        let (key, member) = SlotName::parts(slot.as_bytes());
        let meta = self.meta(write);
        let position = meta.position;
        let change = change_of(entry, &self.keyring, write.kind, &key, member);
        Ok(Version {
            author: self.author(write),
            seq: write.place.seq,
            hash: meta.hash,
            written: meta.hlc.wall(),
            change: change.ok_or(NodeError::Damaged { position })?,
            head,
            counts: self.chains.counts(write.place),
        })
    }

    /// Returns the index slots of `key`: the slot of its value, then those of its set members.
    fn slots(&self, key: &[u8]) -> Vec<SlotName> {
        let from = SlotName::value(key);
        let slots = self.dag.slots_from(from.as_bytes());
        let own = slots.take_while(|(name, _)| SlotName::parts(name).0 == key);
        own.map(|(name, _)| match SlotName::parts(&name).1 {
            None => SlotName::value(key),
            Some(member) => SlotName::member(key, member),
        })
        .collect()
    }

    pub(super) fn meta(&self, write: &Write) -> &Meta {
        self.chains.meta(write.place).expect("the entry of a write is stored")
    }

    fn author(&self, write: &Write) -> NodeId {
        self.chains.chain(write.place.author).author()
    }
}

/// Returns the slot name at which to resume a scan of the range `keys` after the key `after`.
pub(super) fn start_after(keys: &Keys, after: Option<&[u8]>) -> Vec<u8> {
    match after {
        // A key's slots continue with 00 01 or 00 02, and the next key's slots sort above 00 03.
        Some(after) => [&SlotName::prefix(after)[..], &[0, 3]].concat(),
        None => {
            let from = keys.from.as_deref().unwrap_or_default();
            SlotName::prefix(from.max(&keys.prefix[..])).into_vec()
        }
    }
}

/// Returns the value that the last put to `key` in `entry` writes.
fn value_of(entry: &Entry, keyring: &Keyring, key: &[u8]) -> Option<Value> {
    match change_of(entry, keyring, Kind::Put, key, None)? {
        VersionChange::Put(value) => Some(Value::Register(value)),
        _ => None,
    }
}

/// Returns the change that the last operation of type `kind` in `entry` makes to `key`, or to
/// `member` of the set at `key`. Decrypts the entry if necessary.
fn change_of(
    entry: &Entry,
    keyring: &Keyring,
    kind: Kind,
    key: &[u8],
    member: Option<&[u8]>,
) -> Option<VersionChange> {
    let plain = keyring.open(entry);
    let hidden = plain.as_ref().map_or_default(Plain::ops);
    let bytes = |value: &[u8]| match plain {
        None => entry.bytes().slice_ref(value),
        Some(_) => Bytes::copy_from_slice(value),
    };
    entry.ops().iter().chain(&hidden).rev().find_map(|op| match (op, kind) {
        (Op::Put { key: of, value }, Kind::Put | Kind::Refer) if *of == key => {
            Some(VersionChange::Put(bytes(value)))
        }
        (Op::Delete { key: of }, Kind::Delete) if *of == key => Some(VersionChange::Delete),
        (Op::Add { key: of, delta, .. }, Kind::Add) if *of == key => {
            Some(VersionChange::Add(*delta))
        }
        (Op::SetAdd { key: of, member: m }, Kind::SetAdd) if *of == key && Some(*m) == member => {
            Some(VersionChange::SetAdd(m.to_vec()))
        }
        (Op::SetRemove { key: of, member: m }, Kind::SetRemove)
            if *of == key && Some(*m) == member =>
        {
            Some(VersionChange::SetRemove(m.to_vec()))
        }
        _ => None,
    })
}
