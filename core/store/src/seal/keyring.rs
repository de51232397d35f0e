//! The keys of a store as far as this node has them, and who was given which.
//!
//! Who was given a key is public, and asked for two reasons that differ in whom they trust. *Who lacks
//! it?* looks at statements that count alone: what a removed author handed out above its end is not
//! served to everybody. *Who may have it?* looks at all that were ever seen: a key that somebody was given
//! once is known to it for good.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::num::NonZeroU32;

use quorate_machine::NodeId;

use super::{Key, Place, Plain, Wrap, wraps};
use crate::entry::{Entry, Newcomers, Op};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::{Identity, is_key};
use crate::membership::Membership;

/// An epoch's number on this node: dense, local, never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochNo(NonZeroU32);

impl EpochNo {
    /// It as a number, from one.
    #[must_use]
    pub fn get(self) -> u32 {
        self.0.get()
    }

    /// What has this number; `None` for zero.
    #[must_use]
    pub fn numbered(number: u32) -> Option<EpochNo> {
        NonZeroU32::new(number).map(EpochNo)
    }
}

/// What an entry says of an epoch's key.
#[derive(Clone, Copy, Debug)]
pub struct Statement<'a> {
    /// The epoch.
    pub epoch: Hash,
    /// Whether it begins, and what new members may read then.
    pub begins: Option<Newcomers>,
    /// Its key, wrapped for members.
    pub members: &'a [u8],
    /// Earlier keys, wrapped with its own.
    pub earlier: &'a [u8],
}

/// The same of an entry that is not at hand.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// What it says.
    #[must_use]
    pub fn statement(&self) -> Statement<'_> {
        let Stated { epoch, begins, members, earlier } = self;
        Statement { epoch: *epoch, begins: *begins, members, earlier }
    }
}

/// The epoch under which to seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Its number here.
    pub epoch: EpochNo,
    /// What new members may read.
    pub newcomers: Newcomers,
    /// Whether somebody may have its key who is no member: then it is not written under any more.
    pub is_spent: bool,
}

/// A key that members lack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handout {
    /// Which.
    pub epoch: EpochNo,
    /// Who lacks it.
    pub members: Vec<NodeId>,
}

/// The keys of a store. See [sealing](super).
#[derive(Clone, Debug, Default)]
pub struct Keyring {
    /// Whose keys these are; nobody's, and empty, for who only holds the store.
    me: Option<Identity>,
    numbers: BTreeMap<Hash, EpochNo>,
    epochs: Vec<Epoch>,
}

#[derive(Clone, Debug, Default)]
struct Epoch {
    name: Hash,
    key: Option<Key>,
    /// Whether an entry is sealed under it.
    is_used: bool,
    said: Vec<Said>,
}

/// A statement, without what has been read of it.
#[derive(Clone, Debug)]
struct Said {
    author: NodeId,
    seq: u64,
    /// The number of the operation.
    op: u16,
    at: Hlc,
    begins: Option<Newcomers>,
    members: Vec<NodeId>,
    /// Earlier keys that wait for this epoch's.
    links: Vec<Wrap>,
    /// Earlier epochs whose keys were found to be here indeed.
    earlier: Vec<EpochNo>,
    /// Whether it stands in another story of its chain than the one that a checkpoint has settled.
    is_gone: bool,
}

impl Keyring {
    /// The keys that `me` will be given.
    #[must_use]
    pub fn new(me: Identity) -> Keyring {
        Keyring { me: Some(me), ..Keyring::default() }
    }

    /// Whether the store was ever sealed, as far as is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.epochs.is_empty()
    }

    /// The number of `epoch`, which is given one if it has none.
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

    /// The number of `epoch`, if it has one.
    #[must_use]
    pub fn find(&self, epoch: &Hash) -> Option<EpochNo> {
        self.numbers.get(epoch).copied()
    }

    /// What is called `no` here.
    #[must_use]
    pub fn name(&self, no: EpochNo) -> Hash {
        self.epoch(no).name
    }

    /// The key of an epoch, if this node has it.
    #[must_use]
    pub fn key(&self, no: EpochNo) -> Option<&Key> {
        self.epoch(no).key.as_ref()
    }

    /// What `entry` has sealed, if it has, and if the key is here.
    #[must_use]
    pub fn open(&self, entry: &Entry) -> Option<Plain> {
        if self.is_empty() {
            return None;
        }
        entry.ops().iter().find_map(|op| match op {
            Op::Sealed { epoch, nonce, text } => {
                self.key(self.find(epoch)?)?.open(&Place::of(entry), nonce, text)
            }
            _ => None,
        })
    }

    /// How many epochs there were, and of how many this node has the key.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let known = self.epochs.iter().filter(|epoch| epoch.key.is_some());
        (self.epochs.len(), known.count())
    }

    /// Takes note that an entry is sealed under an epoch.
    pub fn used(&mut self, no: EpochNo) {
        self.epoch_mut(no).is_used = true;
    }

    /// Whether [`Keyring::used`] was called.
    #[must_use]
    pub fn is_used(&self, no: EpochNo) -> bool {
        self.epoch(no).is_used
    }

    /// Takes note of what operation number `op` of the entry at `place` says, and returns the epochs whose
    /// keys it brought.
    pub fn note(
        &mut self,
        (place, op): (&Place, u16),
        at: Hlc,
        statement: Statement<'_>,
    ) -> Vec<EpochNo> {
        let no = self.number(statement.epoch);
        let key = self.given(no, &place.author, &statement);
        let said = Said {
            author: place.author,
            seq: place.seq,
            op,
            at,
            begins: statement.begins,
            members: wraps(statement.members).map(name).collect(),
            links: wraps(statement.earlier).copied().collect(),
            earlier: Vec::new(),
            is_gone: false,
        };
        let known = self.epoch_mut(no).said.iter_mut().find(|known| known.is(&said));
        match known {
            Some(known) => known.is_gone = false,
            None => self.epoch_mut(no).said.push(said),
        }
        let mut learnt = Vec::new();
        let mut found: Vec<(EpochNo, Key)> = key.map(|key| (no, key)).into_iter().collect();
        found.extend(self.follow(no));
        while let Some((no, key)) = found.pop() {
            if self.key(no).is_none() {
                self.epoch_mut(no).key = Some(key);
                learnt.push(no);
                bug!(earlier_keys_open_no_further => if self.name(no) != statement.epoch { continue });
                found.extend(self.follow(no));
            }
        }
        learnt
    }

    /// Every epoch in the order of the numbers, and whether an entry is sealed under it.
    pub fn epochs(&self) -> impl Iterator<Item = (Hash, bool)> {
        self.epochs.iter().map(|epoch| (epoch.name, epoch.is_used))
    }

    /// Where something is said of keys: the authors, the places and the numbers of the operations.
    pub fn statements(&self) -> impl Iterator<Item = (NodeId, u64, u16)> {
        let said = self.epochs.iter().flat_map(|epoch| &epoch.said);
        said.filter(|said| !said.is_gone).map(Said::at)
    }

    /// Rests on a checkpoint: of what was said, only what `stays` counts.
    pub fn rest_on(&mut self, stays: impl Fn(&(NodeId, u64, u16)) -> bool) {
        for said in self.epochs.iter_mut().flat_map(|epoch| &mut epoch.said) {
            said.is_gone = !stays(&said.at());
        }
    }

    /// Everyone who was given all of these keys.
    #[must_use]
    pub fn readers(&self, epochs: &BTreeSet<EpochNo>) -> BTreeSet<NodeId> {
        let have = epochs.iter().map(|no| self.may_have(*no));
        have.reduce(|all, have| &all & &have).unwrap_or_default()
    }

    /// The key that a statement holds for this node, if it lacks it.
    fn given(&self, no: EpochNo, author: &NodeId, statement: &Statement<'_>) -> Option<Key> {
        let me = self.me.as_ref().filter(|_| self.key(no).is_none())?;
        let own = wraps(statement.members).find(|wrap| name(wrap) == me.id())?;
        Key::from_wrap(me, author, &statement.epoch, own)
    }

    /// The earlier keys that an epoch's key opens, if it is here, and that have not been opened.
    fn follow(&mut self, no: EpochNo) -> Vec<(EpochNo, Key)> {
        let Some(key) = self.key(no).cloned() else { return Vec::new() };
        let mut found = Vec::new();
        for n in 0..self.epoch(no).said.len() {
            let links = core::mem::take(&mut self.epoch_mut(no).said[n].links);
            for earlier in links.iter().filter_map(|link| key.follow(link)) {
                let of = self.number(earlier.epoch());
                self.epoch_mut(no).said[n].earlier.push(of);
                found.push((of, earlier));
            }
        }
        found
    }

    /// The newest epoch: of those that an entry which counts has begun, the one whose beginning has the
    /// highest clock, then author. `None` while the store is not sealed.
    #[must_use]
    pub fn standing(&self, members: &Membership) -> Option<Standing> {
        let begun = self.numbers.values().filter_map(|no| Some((self.begun(*no, members)?, *no)));
        // Two that an author begins in one entry are told apart by their ids: that is the order here.
        let ((.., newcomers), epoch) = begun.max_by_key(|((at, author, _), _)| (*at, *author))?;
        let is_spent = self.may_have(epoch).iter().any(|node| !members.is_active(node));
        Some(Standing { epoch, newcomers, is_spent: is_spent && !bug!(spent_key_used_on) })
    }

    /// Everyone who may have the key of the newest epoch.
    #[must_use]
    pub fn newest_readers(&self, members: &Membership) -> BTreeSet<NodeId> {
        self.standing(members).map(|standing| self.may_have(standing.epoch)).unwrap_or_default()
    }

    /// When, by whom and how an epoch was first begun.
    fn begun(&self, no: EpochNo, members: &Membership) -> Option<(Hlc, NodeId, Newcomers)> {
        let said = self.epoch(no).said.iter().filter(|said| said.counts(members));
        said.filter_map(|said| Some((said.at, said.author, said.begins?))).min()
    }

    /// Everyone who was ever given the key of an epoch, or that of a later one which opens it.
    fn may_have(&self, no: EpochNo) -> BTreeSet<NodeId> {
        let mut later: BTreeMap<EpochNo, Vec<EpochNo>> = BTreeMap::new();
        for no in self.numbers.values() {
            for said in &self.epoch(*no).said {
                // What a key that is not here would open has only been said.
                let named = said.links.iter().filter_map(|link| self.find(&Hash(name(link).0)));
                for earlier in said.earlier.iter().copied().chain(named) {
                    later.entry(earlier).or_default().push(*no);
                }
            }
        }
        let (mut next, mut have) = (alloc::vec![no], BTreeSet::new());
        while let Some(no) = next.pop() {
            for said in &self.epoch(no).said {
                if said.begins.is_none() && bug!(handed_out_keys_are_not_spent) {
                    continue;
                }
                have.insert(said.author);
                have.extend(&said.members);
            }
            next.extend(later.remove(&no).unwrap_or_default());
        }
        have
    }

    /// The keys that some of `whom` lack and should have, among those that this node has; the newest
    /// first. New members may read everything, or what was sealed since they were first given a key.
    #[must_use]
    pub fn lacking(&self, members: &Membership, whom: &[NodeId]) -> Vec<Handout> {
        let Some(standing) = self.standing(members) else { return Vec::new() };
        let since = match standing.newcomers {
            Newcomers::ReadAll => BTreeMap::new(),
            Newcomers::ReadFromNow => self.first_given(members),
        };
        let may_read = |node: &NodeId, no: EpochNo, at: Hlc| {
            let may_read = standing.newcomers == Newcomers::ReadAll
                || no == standing.epoch
                || since.get(node).is_some_and(|since| *since <= at);
            may_read && is_key(node)
        };
        // Who lacks an epoch's key, because nobody gave it to them, and no later key that they have opens
        // it. An epoch's links lead to earlier ones, so the newest is looked at first.
        let whom: BTreeSet<NodeId> = whom.iter().copied().collect();
        let mut without: BTreeMap<EpochNo, BTreeSet<NodeId>> = BTreeMap::new();
        let mut handouts = Vec::new();
        for (at, no) in self.known(members) {
            let matters = self.is_used(no) || no == standing.epoch;
            let mut lacks = without.remove(&no).unwrap_or_else(|| whom.clone());
            let said = self.epoch(no).said.iter().filter(|said| said.counts(members));
            let said: Vec<&Said> = said.collect();
            for node in said.iter().flat_map(|said| said.members.iter().chain([&said.author])) {
                lacks.remove(node);
            }
            let (given, lacks): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
                lacks.into_iter().partition(|node| matters && may_read(node, no, at));
            if !given.is_empty() {
                handouts.push(Handout { epoch: no, members: given.into_iter().collect() });
            }
            for earlier in said.iter().flat_map(|said| &said.earlier) {
                let others = without.get(earlier).unwrap_or(&whom);
                let both = others.intersection(&lacks).copied().collect();
                without.insert(*earlier, both);
            }
        }
        handouts
    }

    /// The epochs whose keys are here, with their beginnings, the newest first.
    fn known(&self, members: &Membership) -> Vec<(Hlc, EpochNo)> {
        let first = |no: EpochNo| {
            let said = self.epoch(no).said.iter().map(|said| said.at).min();
            self.begun(no, members).map(|(at, ..)| at).or(said).unwrap_or_default()
        };
        let known = self.numbers.values().copied().filter(|no| self.key(*no).is_some());
        let mut known: Vec<(Hlc, EpochNo)> = known.map(|no| (first(no), no)).collect();
        known.sort_by_key(|known| core::cmp::Reverse(*known));
        known
    }

    /// Since when each member reads: when it was first given a key, or gave one.
    fn first_given(&self, members: &Membership) -> BTreeMap<NodeId, Hlc> {
        let mut since: BTreeMap<NodeId, Hlc> = BTreeMap::new();
        let said = self.epochs.iter().flat_map(|epoch| &epoch.said);
        for said in said.filter(|said| said.counts(members)) {
            for node in said.members.iter().chain([&said.author]) {
                let first = since.entry(*node).or_insert(said.at);
                *first = said.at.min(*first);
            }
        }
        since
    }

    /// The keys that a new epoch's key is to open, so that who is given it reads on from the beginning:
    /// the newest of those that are here and that no other of them opens.
    #[must_use]
    pub fn ends(&self, members: &Membership) -> Vec<&Key> {
        let known = self.known(members);
        let said = known.iter().flat_map(|(_, no)| &self.epoch(*no).said);
        let opened: BTreeSet<EpochNo> =
            said.flat_map(|said| said.earlier.iter().copied()).collect();
        let ends = known.iter().filter(|(_, no)| !opened.contains(no));
        ends.filter_map(|(_, no)| self.key(*no)).take(super::MAX_EARLIER).collect()
    }

    fn epoch(&self, no: EpochNo) -> &Epoch {
        &self.epochs[no.0.get() as usize - 1]
    }

    fn epoch_mut(&mut self, no: EpochNo) -> &mut Epoch {
        &mut self.epochs[no.0.get() as usize - 1]
    }
}

impl Said {
    fn at(&self) -> (NodeId, u64, u16) {
        (self.author, self.seq, self.op)
    }

    /// Whether it is the same statement. Of two stories of a chain each may have one at the same place.
    fn is(&self, other: &Said) -> bool {
        let rest = |of: &Said| (of.at, of.begins);
        self.at() == other.at() && rest(self) == rest(other) && self.members == other.members
    }

    fn counts(&self, members: &Membership) -> bool {
        let author = members.get(&self.author).filter(|_| !self.is_gone);
        author.is_some_and(|author| author.limit.is_none_or(|limit| self.seq <= limit))
    }
}

/// Whose, or which epoch's, key a wrap holds.
fn name(wrap: &Wrap) -> NodeId {
    NodeId(super::parts(wrap).0)
}
