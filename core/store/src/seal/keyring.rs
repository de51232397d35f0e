//! The keyring: the store keys that this node has, and the record of which member was given which
//! key.
//!
//! Key distribution is public, and two different questions are asked of it. *Which members are
//! missing a key?* considers only valid statements, because a removed author's entries above its
//! cut are not served to all members. *Which nodes may have a key?* considers every statement ever
//! seen, because a key cannot be taken back.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::num::NonZeroU32;

use quorate_machine::NodeId;
use quorate_machine::sorted::{SortedMap, SortedSet};

use super::{EntryPosition, Key, Plain, Wrap, wraps};
use crate::entry::{Entry, Newcomers, Op};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::{Identity, is_key};
use crate::membership::Membership;

/// An epoch's local number on this node. Numbers are dense and are never sent to peers.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct EpochNo(NonZeroU32);

impl EpochNo {
    /// Returns the number, which starts at one.
    #[must_use]
    pub fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns the epoch number `number`, or `None` for zero.
    #[must_use]
    pub fn numbered(number: u32) -> Option<EpochNo> {
        NonZeroU32::new(number).map(EpochNo)
    }
}

/// A key statement in an entry, which starts an epoch or distributes its key.
#[derive(Clone, Copy, Debug)]
pub struct Statement<'a> {
    /// The epoch's ID.
    pub epoch: Hash,
    /// `Some` if the statement starts the epoch. The value is the read policy for new members.
    pub begins: Option<Newcomers>,
    /// The epoch's key, wrapped for each recipient.
    pub members: &'a [u8],
    /// Earlier keys, wrapped with this epoch's key.
    pub earlier: &'a [u8],
}

/// An owned [`Statement`], for use when its entry is not in memory.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Stated {
    epoch: Hash,
    begins: Option<Newcomers>,
    members: Vec<u8>,
    earlier: Vec<u8>,
}

impl From<Statement<'_>> for Stated {
    fn from(statement: Statement<'_>) -> Stated {
        let Statement { epoch, begins, members, earlier } = statement;
        Stated { epoch, begins, members: members.to_vec(), earlier: earlier.to_vec() }
    }
}

impl Stated {
    /// Borrows this as a [`Statement`].
    #[must_use]
    pub fn statement(&self) -> Statement<'_> {
        let Stated { epoch, begins, members, earlier } = self;
        Statement { epoch: *epoch, begins: *begins, members, earlier }
    }
}

/// The current key epoch, which new writes use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CurrentEpoch {
    /// The epoch's local number.
    pub epoch: EpochNo,
    /// The read policy for new members.
    pub newcomers: Newcomers,
    /// Whether a non-member may have the epoch's key. If so, the next write must rotate the key.
    pub is_spent: bool,
}

/// A key that must be distributed to members that are missing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handout {
    /// The key's epoch.
    pub epoch: EpochNo,
    /// The members that are missing the key.
    pub members: Vec<NodeId>,
}

/// The keys of an encrypted store. See the [parent module](super).
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Keyring {
    /// The identity that unwraps keys. `None` for a node that only holds the store, and never gets
    /// a key.
    me: Option<Identity>,
    numbers: SortedMap<Hash, EpochNo>,
    epochs: Vec<Epoch>,
}

#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
struct Epoch {
    name: Hash,
    key: Option<Key>,
    /// Whether any entry is encrypted with this epoch's key.
    is_used: bool,
    recorded: Vec<RecordedStatement>,
}

/// A recorded key statement, without the wrapped keys that have been processed.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct RecordedStatement {
    author: NodeId,
    seq: u64,
    /// The index of the operation within its entry.
    op: u16,
    at: Hlc,
    begins: Option<Newcomers>,
    members: Vec<NodeId>,
    /// Wrapped earlier keys that cannot be unwrapped until this epoch's key arrives.
    #[serde(with = "wrap_list")]
    links: Vec<Wrap>,
    /// The earlier epochs whose keys were successfully unwrapped from this statement.
    earlier: Vec<EpochNo>,
    /// Whether the statement is on a branch of its chain that a checkpoint has discarded.
    is_gone: bool,
}

/// Serializes wrapped keys as one byte string, because serde has no arrays of their length.
mod wrap_list {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Vec, Wrap, wraps};

    pub(super) fn serialize<S: Serializer>(list: &[Wrap], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(list.as_flattened())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Wrap>, D::Error> {
        Ok(wraps(&bytes::Bytes::deserialize(from)?).copied().collect())
    }
}

impl Keyring {
    /// Creates an empty keyring that unwraps the keys addressed to `me`.
    #[must_use]
    pub fn new(me: Identity) -> Keyring {
        Keyring { me: Some(me), ..Keyring::default() }
    }

    pub(crate) fn identity_mut(&mut self) -> Option<&mut Identity> {
        self.me.as_mut()
    }

    pub(crate) fn has_secret(&self, key: &NodeId) -> bool {
        self.me.as_ref().is_some_and(|me| me.key(key).is_some())
    }

    /// Returns whether no epoch is known, which means that the store is not known to be encrypted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.epochs.is_empty()
    }

    /// Returns the local number of `epoch`, assigning one if needed.
    pub fn number(&mut self, epoch: Hash) -> EpochNo {
        if let Some(no) = self.find(&epoch) {
            return no;
        }
        self.epochs.push(Epoch { name: epoch, ..Epoch::default() });
        let no = u32::try_from(self.epochs.len()).ok().and_then(NonZeroU32::new);
        let no = EpochNo(no.expect("fewer than 2^32 epochs"));
        self.numbers.insert(epoch, no);
        no
    }

    /// Returns the local number of `epoch`, if it has one.
    #[must_use]
    pub fn find(&self, epoch: &Hash) -> Option<EpochNo> {
        self.numbers.get(epoch).copied()
    }

    /// Returns the ID of the epoch with the local number `no`.
    #[must_use]
    pub fn name(&self, no: EpochNo) -> Hash {
        self.epoch(no).name
    }

    /// Returns the key of an epoch, if this node has it.
    #[must_use]
    pub fn key(&self, no: EpochNo) -> Option<&Key> {
        self.epoch(no).key.as_ref()
    }

    /// Decrypts the encrypted operations of `entry`, if it has any and this node has the key.
    #[must_use]
    pub fn open(&self, entry: &Entry) -> Option<Plain> {
        if self.is_empty() {
            return None;
        }
        entry.ops().iter().find_map(|op| match op {
            Op::Sealed { epoch, nonce, text } => {
                self.key(self.find(epoch)?)?.open(&EntryPosition::of(entry), nonce, text)
            }
            _ => None,
        })
    }

    /// Returns the number of known epochs, and the number of those whose key this node has.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let with_key = self.epochs.iter().filter(|epoch| epoch.key.is_some());
        (self.epochs.len(), with_key.count())
    }

    /// Records that an entry is encrypted with this epoch's key.
    pub fn used(&mut self, no: EpochNo) {
        self.epoch_mut(no).is_used = true;
    }

    /// Returns whether [`Keyring::used`] was called for this epoch.
    #[must_use]
    pub fn is_used(&self, no: EpochNo) -> bool {
        self.epoch(no).is_used
    }

    /// Records the key statement in operation `op` of the entry at `position`. Returns the epochs
    /// whose keys this node learned from it.
    pub fn note(
        &mut self,
        (position, op): (&EntryPosition, u16),
        at: Hlc,
        statement: Statement<'_>,
    ) -> Vec<EpochNo> {
        let no = self.number(statement.epoch);
        let key = self.unwrap_own_key(no, &position.author, &statement);
        let recorded = RecordedStatement {
            author: position.author,
            seq: position.seq,
            op,
            at,
            begins: statement.begins,
            members: wraps(statement.members).map(name).collect(),
            links: wraps(statement.earlier).copied().collect(),
            earlier: Vec::new(),
            is_gone: false,
        };
        let existing =
            self.epoch_mut(no).recorded.iter_mut().find(|existing| existing.is(&recorded));
        match existing {
            Some(existing) => existing.is_gone = false,
            None => self.epoch_mut(no).recorded.push(recorded),
        }
        let mut learnt = Vec::new();
        let mut found: Vec<(EpochNo, Key)> = key.map(|key| (no, key)).into_iter().collect();
        found.extend(self.unwrap_earlier_keys(no));
        while let Some((no, key)) = found.pop() {
            if self.key(no).is_none() {
                self.epoch_mut(no).key = Some(key);
                learnt.push(no);
                bug!(earlier_keys_open_no_further =>
                    if self.name(no) != statement.epoch { continue });
                found.extend(self.unwrap_earlier_keys(no));
            }
        }
        learnt
    }

    /// Iterates over all epochs in order of their numbers, each with whether an entry is encrypted
    /// with its key.
    pub fn epochs(&self) -> impl Iterator<Item = (Hash, bool)> {
        self.epochs.iter().map(|epoch| (epoch.name, epoch.is_used))
    }

    /// Iterates over the key statements, as author, sequence number and operation index.
    pub fn statements(&self) -> impl Iterator<Item = (NodeId, u64, u16)> {
        let recorded = self.epochs.iter().flat_map(|epoch| &epoch.recorded);
        recorded.filter(|recorded| !recorded.is_gone).map(RecordedStatement::at)
    }

    /// Applies a checkpoint: only the statements accepted by `stays` remain valid.
    pub fn rest_on(&mut self, stays: impl Fn(&(NodeId, u64, u16)) -> bool) {
        for recorded in self.epochs.iter_mut().flat_map(|epoch| &mut epoch.recorded) {
            recorded.is_gone = !stays(&recorded.at());
        }
    }

    /// Returns the nodes that were given the keys of all these epochs.
    #[must_use]
    pub fn readers(&self, epochs: &BTreeSet<EpochNo>) -> BTreeSet<NodeId> {
        let have = epochs.iter().map(|no| self.may_have(*no));
        have.reduce(|all, have| &all & &have).unwrap_or_default()
    }

    /// Unwraps the key that a statement holds for this node, unless the node already has it.
    fn unwrap_own_key(
        &self,
        no: EpochNo,
        author: &NodeId,
        statement: &Statement<'_>,
    ) -> Option<Key> {
        let me = self.me.as_ref().filter(|_| self.key(no).is_none())?;
        let (me, own) = wraps(statement.members).find_map(|it| Some((me.key(&name(it))?, it)))?;
        Key::from_wrap(me, author, &statement.epoch, own)
    }

    /// Unwraps the pending earlier keys that are wrapped with this epoch's key, if this node has
    /// that key.
    fn unwrap_earlier_keys(&mut self, no: EpochNo) -> Vec<(EpochNo, Key)> {
        let Some(key) = self.key(no).cloned() else { return Vec::new() };
        let mut found = Vec::new();
        for n in 0..self.epoch(no).recorded.len() {
            let links = core::mem::take(&mut self.epoch_mut(no).recorded[n].links);
            for earlier in links.iter().filter_map(|link| key.follow(link)) {
                let of = self.number(earlier.epoch());
                self.epoch_mut(no).recorded[n].earlier.push(of);
                found.push((of, earlier));
            }
        }
        found
    }

    /// Returns the current epoch: of those started by a valid entry, the one with the highest start
    /// timestamp, and then the highest author. Returns `None` if the store is not encrypted.
    #[must_use]
    pub fn standing(&self, members: &Membership) -> Option<CurrentEpoch> {
        let started = self.numbers.values().filter_map(|no| Some((self.begun(*no, members)?, *no)));
        // Two epochs started by the same entry are ordered by their IDs, which is the iteration
        // order.
        let ((.., newcomers), epoch) = started.max_by_key(|((at, author, _), _)| (*at, *author))?;
        let is_exposed = |key: &NodeId| {
            bug!(replaced_keys_get_store_keys => return !members.is_active(&members.node_of(key)));
            !members.is_current(key)
        };
        let is_spent = self.may_have(epoch).iter().any(is_exposed);
        Some(CurrentEpoch { epoch, newcomers, is_spent })
    }

    /// Returns all nodes that may have the key of the current epoch.
    #[must_use]
    pub fn newest_readers(&self, members: &Membership) -> BTreeSet<NodeId> {
        self.standing(members).map_or_default(|current| self.may_have(current.epoch))
    }

    /// Returns the timestamp, author and read policy of the first valid statement that starts an
    /// epoch.
    fn begun(&self, no: EpochNo, members: &Membership) -> Option<(Hlc, NodeId, Newcomers)> {
        let recorded = self.epoch(no).recorded.iter().filter(|recorded| recorded.counts(members));
        recorded.filter_map(|recorded| Some((recorded.at, recorded.author, recorded.begins?))).min()
    }

    /// Returns all nodes that were ever given an epoch's key, or a later key that unwraps it.
    fn may_have(&self, no: EpochNo) -> BTreeSet<NodeId> {
        let mut later: SortedMap<EpochNo, Vec<EpochNo>> = SortedMap::new();
        for no in self.numbers.values() {
            for recorded in &self.epoch(*no).recorded {
                // Links that this node cannot unwrap are unverified, but count as well.
                let named = recorded.links.iter().filter_map(|link| self.find(&Hash(name(link).0)));
                for earlier in recorded.earlier.iter().copied().chain(named) {
                    later.entry(earlier).or_default().push(*no);
                }
            }
        }
        let (mut next, mut have) = (alloc::vec![no], BTreeSet::new());
        while let Some(no) = next.pop() {
            for recorded in &self.epoch(no).recorded {
                bug!(handed_out_keys_are_not_spent => if recorded.begins.is_none() { continue });
                have.insert(recorded.author);
                have.extend(&recorded.members);
            }
            next.extend(later.remove(&no).unwrap_or_default());
        }
        have
    }

    /// Returns the keys that this node has and that some of `recipients` should have but do not, newest
    /// first. Depending on the policy, a member should have all keys, or those of the epochs since
    /// it was first given a key.
    #[must_use]
    pub fn lacking(&self, members: &Membership, recipients: &[NodeId]) -> Vec<Handout> {
        let Some(current) = self.standing(members) else { return Vec::new() };
        let since = match current.newcomers {
            Newcomers::ReadAll => SortedMap::new(),
            Newcomers::ReadFromNow => self.first_given(members),
        };
        let may_read = |node: &NodeId, no: EpochNo, at: Hlc| {
            let may_read = current.newcomers == Newcomers::ReadAll
                || no == current.epoch
                || since.get(&members.node_of(node)).is_some_and(|since| *since <= at);
            may_read && is_key(node)
        };
        // A member is missing an epoch's key if it was not given that key or a later key that
        // unwraps it. Links point to earlier epochs, so process the newest first.
        let recipients: BTreeSet<NodeId> = recipients.iter().copied().collect();
        let mut without: SortedMap<EpochNo, BTreeSet<NodeId>> = SortedMap::new();
        let mut handouts = Vec::new();
        for (at, no) in self.known(members) {
            let matters = self.is_used(no) || no == current.epoch;
            let mut lacks = without.remove(&no).unwrap_or_else(|| recipients.clone());
            let recorded =
                self.epoch(no).recorded.iter().filter(|recorded| recorded.counts(members));
            let recorded: Vec<&RecordedStatement> = recorded.collect();
            for node in recorded
                .iter()
                .flat_map(|recorded| recorded.members.iter().chain([&recorded.author]))
            {
                lacks.remove(node);
            }
            let (given, lacks): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
                lacks.into_iter().partition(|node| matters && may_read(node, no, at));
            if !given.is_empty() {
                handouts.push(Handout { epoch: no, members: given.into_iter().collect() });
            }
            for earlier in recorded.iter().flat_map(|recorded| &recorded.earlier) {
                let others = without.get(earlier).unwrap_or(&recipients);
                let both = others.intersection(&lacks).copied().collect();
                without.insert(*earlier, both);
            }
        }
        handouts
    }

    /// Returns the epochs whose keys this node has, with their start timestamps, newest first.
    fn known(&self, members: &Membership) -> Vec<(Hlc, EpochNo)> {
        let first = |no: EpochNo| {
            let earliest = self.epoch(no).recorded.iter().map(|earliest| earliest.at).min();
            self.begun(no, members).map(|(at, ..)| at).or(earliest).unwrap_or_default()
        };
        let epochs = self.numbers.values().copied().filter(|no| self.key(*no).is_some());
        let mut epochs: Vec<(Hlc, EpochNo)> = epochs.map(|no| (first(no), no)).collect();
        epochs.sort_by_key(|epochs| core::cmp::Reverse(*epochs));
        epochs
    }

    /// Returns when each member first received or distributed a key, which is the start of its read
    /// access. That carries over to the member's later keys.
    fn first_given(&self, members: &Membership) -> SortedMap<NodeId, Hlc> {
        let mut since: SortedMap<NodeId, Hlc> = SortedMap::new();
        let recorded = self.epochs.iter().flat_map(|epoch| &epoch.recorded);
        for recorded in recorded.filter(|recorded| recorded.counts(members)) {
            for node in recorded.members.iter().chain([&recorded.author]) {
                let first = since.entry(members.node_of(node)).or_insert(recorded.at);
                *first = recorded.at.min(*first);
            }
        }
        since
    }

    /// Returns the keys to wrap with a new epoch's key, so that its holders can read the whole
    /// history. These are the newest of this node's keys that none of its other keys unwraps.
    #[must_use]
    pub fn ends(&self, members: &Membership) -> Vec<&Key> {
        let epochs = self.known(members);
        let recorded = epochs.iter().flat_map(|(_, no)| &self.epoch(*no).recorded);
        let opened: SortedSet<EpochNo> =
            recorded.flat_map(|recorded| recorded.earlier.iter().copied()).collect();
        let ends = epochs.iter().filter(|(_, no)| !opened.contains(no));
        ends.filter_map(|(_, no)| self.key(*no)).take(super::MAX_EARLIER).collect()
    }

    fn epoch(&self, no: EpochNo) -> &Epoch {
        &self.epochs[no.0.get() as usize - 1]
    }

    fn epoch_mut(&mut self, no: EpochNo) -> &mut Epoch {
        &mut self.epochs[no.0.get() as usize - 1]
    }
}

impl RecordedStatement {
    fn at(&self) -> (NodeId, u64, u16) {
        (self.author, self.seq, self.op)
    }

    /// Returns whether `other` is the same statement. Two branches of a fork may have different
    /// statements at the same position.
    fn is(&self, other: &RecordedStatement) -> bool {
        let rest = |of: &RecordedStatement| (of.at, of.begins);
        self.at() == other.at() && rest(self) == rest(other) && self.members == other.members
    }

    fn counts(&self, members: &Membership) -> bool {
        let author = members.author(&self.author).filter(|_| !self.is_gone);
        author.is_some_and(|author| author.limit.is_none_or(|limit| self.seq <= limit))
    }
}

/// Returns the ID in a wrapped key: its recipient's, or its epoch's.
fn name(wrap: &Wrap) -> NodeId {
    NodeId(super::parts(wrap).0)
}
