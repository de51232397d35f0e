//! Reading: what stands at a key, and what stood there before.
//!
//! The index in memory knows which entry wrote what, and where in the log the entry is; a register's
//! value is read from there. A read takes a snapshot of the index, which costs nothing since it is
//! copy-on-write, after everything in it has become durable, and works on that: a list of a million
//! keys is consistent, and holds up nobody.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::dag::{Dag, Kind, SlotName, Write};
use quorate_core::entry::{Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::node::Node as Machine;
use quorate_core::seal::{Keyring, Plain};
use quorate_core::sigchain::{Chains, Meta};
use quorate_core::store::Store;
use quorate_core::value::{Found, read, standing};
use tokio::sync::oneshot;

use super::edge::entry_of;
use super::{Node, NodeError};

/// Where the chains of removed members end in further stores. Several write such a key at once, and the lowest value counts:
/// that is no conflict for anybody to settle.
pub(crate) const ENDS: &str = ".quorate/ends/";

/// The most keys, or entries, whose bodies are read from the log at once.
const PAGE: usize = 256;

/// A value, of any type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A register's.
    Register(Bytes),
    /// A counter's.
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

/// A key and what stands there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Vec<u8>,
    /// What stands there; of a conflict, the winner.
    pub value: Value,
    /// Whether concurrent writers left it undecided: a write settles it.
    pub conflict: bool,
}

/// One write to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// Who wrote it.
    pub author: NodeId,
    /// The entry's place in the author's chain.
    pub seq: u64,
    /// The entry's hash.
    pub hash: Hash,
    /// When it was written, by the author's clock.
    pub written: WallTime,
    /// What it did.
    pub change: VersionChange,
    /// Whether nothing has replaced it.
    pub head: bool,
    /// Whether it has an effect: not what a removed or forked author wrote above its end.
    pub counts: bool,
}

/// What one write did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VersionChange {
    /// Set the register.
    Put(Bytes),
    /// Removed what stood there.
    Delete,
    /// Added to the counter.
    Add(i64),
    /// Put a member into the set.
    SetAdd(Vec<u8>),
    /// Took a member out of the set.
    SetRemove(Vec<u8>),
}

/// What stands at a key, without its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stands {
    /// The entries whose writes to the key nothing has replaced, a deletion among them; one that wrote several members
    /// of a set stands there for each. They are others whenever the value is.
    pub heads: Vec<Hash>,
    /// Whether that is anything.
    pub holds: bool,
    /// Whether a register would replace all of it: nothing stands there, or a register.
    pub is_plain: bool,
}

impl Stands {
    fn at(dag: &Dag, chains: &Chains, key: &[u8]) -> Stands {
        let found = read(dag, key).found;
        let is_plain = matches!(found, Found::Nothing | Found::Register(_));
        Stands { heads: standing(dag, chains, key), holds: found != Found::Nothing, is_plain }
    }
}

/// The index as it was at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(super) node: Node,
    pub(super) dag: Dag,
    pub(super) chains: Arc<Chains>,
    pub(super) keyring: Arc<Keyring>,
}

/// Which keys to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// Those that start so.
    pub prefix: Vec<u8>,
    /// From this one on.
    pub from: Option<Vec<u8>>,
    /// Up to this one, which is not among them.
    pub to: Option<Vec<u8>>,
}

/// What a snapshot is made of. All of it is cloned in no time.
type Parts = (Dag, Chains, Arc<Keyring>);

fn parts(machine: &Machine) -> Parts {
    let parts =
        |store: &Store| (store.dag().clone(), store.chains().clone(), Arc::clone(store.keyring()));
    machine.store().map(parts).unwrap_or_default()
}

impl Node {
    /// What stands at `key`; `None` for nothing. Shows only what is durable.
    ///
    /// # Errors
    ///
    /// Where the node has stopped, or what is asked for is damaged on the disk.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Item>, NodeError> {
        loop {
            match self.snapshot().await?.get(key).await {
                Err(NodeError::Forgotten) => {}
                found => return found,
            }
        }
    }

    /// The index as it is now, once it is durable; after a start, once the node has
    /// [caught up](Node::caught_up).
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn snapshot(&self) -> Result<Snapshot, NodeError> {
        self.caught_up().await?;
        self.snapshot_at_once().await
    }

    /// The same, whether the node has caught up or not.
    ///
    /// # Errors
    ///
    /// As there.
    pub async fn snapshot_at_once(&self) -> Result<Snapshot, NodeError> {
        let parts = self.handle.query(|machine, _| parts(machine)).await?;
        Ok(self.snapshot_of(parts))
    }

    /// The index as it is in memory, at once: what was written last may not be durable yet. For conditions that a write
    /// depends on, and never for an answer: nobody may be told of what a crash takes back.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn peek(&self) -> Result<Snapshot, NodeError> {
        self.caught_up().await?;
        let parts = self.handle.peek(parts).await?;
        Ok(self.snapshot_of(parts))
    }

    /// What stands at `key` in memory, as [`peek`](Self::peek) shows it, for less: a snapshot has the next write copy
    /// what it changes.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn stands_at(&self, key: &[u8]) -> Result<Stands, NodeError> {
        self.caught_up().await?;
        let key = key.to_vec();
        let look = move |machine: &Machine| {
            let stands = |store: &Store| Stands::at(store.dag(), store.chains(), &key);
            machine.store().map(stands).unwrap_or_default()
        };
        Ok(self.handle.peek(look).await?)
    }

    /// Rises with every change of the store, before anybody is told that it is done.
    #[must_use]
    pub fn moves(&self) -> u64 {
        *self.about.moves.borrow()
    }

    fn snapshot_of(&self, parts: Parts) -> Snapshot {
        let (dag, chains, keyring) = parts;
        Snapshot { node: self.clone(), dag, chains: Arc::new(chains), keyring }
    }

    /// The entries at `positions` of the log.
    pub(super) async fn load(&self, positions: Vec<u64>) -> Result<Vec<Entry>, NodeError> {
        let found = self.bodies(positions).await?.into_iter();
        #[allow(clippy::result_large_err, reason = "it says all that is known, and is rare")]
        let read =
            |(position, bytes)| Entry::decode(bytes).map_err(|_| NodeError::Damaged { position });
        found.map(read).collect()
    }

    /// The same of entries that are held, each with its hash: for less, since the log's checksums vouch for them.
    pub(super) async fn recall(&self, held: Vec<(u64, Hash)>) -> Result<Vec<Entry>, NodeError> {
        let found = self.bodies(held.iter().map(|(position, _)| *position).collect()).await?;
        #[allow(clippy::result_large_err, reason = "it says all that is known, and is rare")]
        let read = |((position, bytes), (_, hash))| {
            Entry::recalled(bytes, hash).ok_or(NodeError::Damaged { position })
        };
        found.into_iter().zip(held).map(read).collect()
    }

    async fn bodies(&self, positions: Vec<u64>) -> Result<Vec<(u64, Bytes)>, NodeError> {
        let (give, take) = oneshot::channel();
        let asked = positions.clone();
        self.handle
            .with_edge(move |_, actions| actions.load(asked, |found| drop(give.send(found))))
            .await?;
        let found = take.await.map_err(|_| NodeError::Stopped)?;
        #[allow(clippy::result_large_err, reason = "it says all that is known, and is rare")]
        let read = |(position, found): (u64, Option<Bytes>)| {
            let entry = entry_of(found.ok_or(NodeError::Forgotten)?);
            Ok((position, entry.ok_or(NodeError::Damaged { position })?))
        };
        positions.into_iter().zip(found).map(read).collect()
    }

    /// The value of the register `key` in the entry at `position`.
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
    /// What stands at `key`; `None` for nothing.
    ///
    /// # Errors
    ///
    /// Where the node has stopped, or what is asked for is damaged on the disk.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Item>, NodeError> {
        let one = [(key, read(&self.dag, key))];
        Ok(self.items(one.into_iter().collect()).await?.pop())
    }

    /// What stands at `key`. Reads nothing from the disk.
    #[must_use]
    pub fn stands_at(&self, key: &[u8]) -> Stands {
        Stands::at(&self.dag, &self.chains, key)
    }

    /// The entries whose writes to `key` nothing has replaced, a deletion among them; one that wrote several members of
    /// a set stands there for each. They are others whenever the value is. Reads nothing from the disk.
    #[must_use]
    pub fn head_hashes(&self, key: &[u8]) -> Vec<Hash> {
        standing(&self.dag, &self.chains, key)
    }

    /// The next keys of `keys` after `after`, some hundreds at most, with what stands there; empty at
    /// the end.
    ///
    /// # Errors
    ///
    /// Where the node has stopped, or what is asked for is damaged on the disk.
    pub async fn page(&self, keys: &Keys, after: Option<&[u8]>) -> Result<Vec<Item>, NodeError> {
        self.items(self.reads(keys, after, PAGE)).await
    }

    /// Keys at which concurrent writers left several values, in order; at most `limit` of them.
    ///
    /// # Errors
    ///
    /// Where the node has stopped, or what is asked for is damaged on the disk.
    pub async fn conflicts(&self, limit: usize) -> Result<Vec<Item>, NodeError> {
        let read = |name: &SlotName| {
            let (key, _) = SlotName::parts(name.as_bytes());
            let reading = read(&self.dag, &key);
            (key, reading)
        };
        let all = self.dag.undecided().filter(|name| !name.as_bytes().starts_with(ENDS.as_bytes()));
        self.items(all.take(limit).map(read).collect()).await
    }

    /// Every write to `key`, the latest last; at most `limit` of the latest.
    ///
    /// # Errors
    ///
    /// Where the node has stopped, or what is asked for is damaged on the disk.
    pub async fn history(&self, key: &[u8], limit: usize) -> Result<Vec<Version>, NodeError> {
        self.versions(key, limit, |_| true).await
    }

    /// The writes to `key` that nothing has replaced, the winner first.
    ///
    /// # Errors
    ///
    /// Where the node has stopped, or what is asked for is damaged on the disk.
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
        Ok(versions)
    }

    #[allow(clippy::result_large_err, reason = "it says all that is known, and is rare")]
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

    /// The slots of `key`: its value's, then its members'.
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
        self.chains.meta(write.place).expect("a write's entry is held")
    }

    fn author(&self, write: &Write) -> NodeId {
        self.chains.chain(write.place.author).author()
    }
}

/// Where the slots of the keys among `keys` begin that come after `after`.
pub(super) fn start_after(keys: &Keys, after: Option<&[u8]>) -> Vec<u8> {
    match after {
        // Slots of a key end in 00 01 or 00 02 …; the next key's lie above 00 03.
        Some(after) => [&SlotName::prefix(after)[..], &[0, 3]].concat(),
        None => {
            let from = keys.from.as_deref().unwrap_or_default();
            SlotName::prefix(from.max(&keys.prefix[..])).into_vec()
        }
    }
}

/// What `entry` sets the register `key` to, by the last of its operations that does.
fn value_of(entry: &Entry, keyring: &Keyring, key: &[u8]) -> Option<Value> {
    match change_of(entry, keyring, Kind::Put, key, None)? {
        VersionChange::Put(value) => Some(Value::Register(value)),
        _ => None,
    }
}

/// What the last operation of this kind in `entry`, sealed or not, does to `key`, or to the `member` of
/// the set there.
fn change_of(
    entry: &Entry,
    keyring: &Keyring,
    kind: Kind,
    key: &[u8],
    member: Option<&[u8]>,
) -> Option<VersionChange> {
    let plain = keyring.open(entry);
    let hidden = plain.as_ref().map(Plain::ops).unwrap_or_default();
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
