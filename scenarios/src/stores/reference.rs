//! A reference model of a store: a list of entries from which every answer is recomputed on demand.
//!
//! The model is given the entries that the store applied, and checks that they were allowed. Heads,
//! [members] and [keys] are functions of that list, as specified by `merge.md`, `membership.md`,
//! `sealing.md` and `checkpoint.md` in `docs/protocols`.

pub(super) mod checkpoints;
pub(super) mod draft;
pub(super) mod keys;
pub(super) mod members;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::checkpoint::Mark;
use quorate_core::entry::{Entry, Header, Link, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::membership::{self, Member};
use quorate_core::store::Refusal;
use quorate_core::value::Type;

use keys::KeyGrant;

/// The documented limits, deliberately independent of the implementation's constants.
pub(super) const DRIFT_MS: u64 = 300_000;
pub(super) const WAIT_MS: u64 = 600_000;
pub(super) const DISTANCE_MAX: u64 = 16_384;

/// The value at a key, or one member of the set there.
pub(super) type Slot = (Bytes, Option<Bytes>);
/// An author and a sequence number.
pub(super) type At = (NodeId, u64);

/// The effect of a write on a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReferenceAction {
    Put(Bytes),
    Delete,
    /// The sum of the author's additions so far.
    Total(i64),
    Join,
    Leave,
}

/// The effect of an operation.
#[derive(Clone, Debug)]
pub(super) enum OpEffect {
    Writes(Slot, ReferenceAction),
    States(membership::Act),
    Gives(KeyGrant),
    /// The following operations are encrypted with this epoch's key.
    Seals(Hash),
}

/// An entry with its plaintext operations, which only its author may know.
pub(super) struct PlainEntry {
    pub(super) entry: Entry,
    /// The effects by operation number, the encrypted ones last.
    pub(super) deeds: Vec<OpEffect>,
    pub(super) is_signed: bool,
}

impl PlainEntry {
    pub(super) fn new(entry: Entry, sealed: &[Op<'_>], is_signed: bool) -> Arc<PlainEntry> {
        let own = Bytes::copy_from_slice;
        let deed = |op: &Op<'_>| match *op {
            Op::Put { key, value } => {
                OpEffect::Writes((own(key), None), ReferenceAction::Put(own(value)))
            }
            Op::Delete { key } => OpEffect::Writes((own(key), None), ReferenceAction::Delete),
            Op::Add { key, total, .. } => {
                OpEffect::Writes((own(key), None), ReferenceAction::Total(total))
            }
            Op::SetAdd { key, member } => {
                OpEffect::Writes((own(key), Some(own(member))), ReferenceAction::Join)
            }
            Op::SetRemove { key, member } => {
                OpEffect::Writes((own(key), Some(own(member))), ReferenceAction::Leave)
            }
            Op::Invite { node } => OpEffect::States(membership::Act::Invite(node)),
            Op::Mirror { node } => OpEffect::States(membership::Act::Mirror(node)),
            Op::Remove { node, height, .. } => {
                OpEffect::States(membership::Act::Remove { node, height })
            }
            Op::Keys { epoch, begins, members, earlier } => {
                OpEffect::Gives(KeyGrant::new(&entry, (epoch, begins), members, earlier))
            }
            Op::Sealed { epoch, .. } => OpEffect::Seals(epoch),
            Op::NewKey { .. } | Op::Revoke { .. } => {
                unreachable!("only the scenario `key_rotation` changes keys")
            }
        };
        let mut deeds: Vec<OpEffect> = entry.ops().iter().map(&deed).collect();
        deeds.extend(sealed.iter().map(&deed));
        Arc::new(PlainEntry { entry, deeds, is_signed })
    }

    pub(super) fn header(&self) -> &Header {
        self.entry.header()
    }

    pub(super) fn at(&self) -> At {
        (self.header().author, self.header().seq)
    }

    /// Returns the key epoch under which the entry is encrypted, if any.
    pub(super) fn epoch(&self) -> Option<Hash> {
        self.deeds
            .iter()
            .find_map(|deed| if let OpEffect::Seals(epoch) = deed { Some(*epoch) } else { None })
    }
}

impl fmt::Debug for PlainEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry.fmt(f)
    }
}

impl std::hash::Hash for PlainEntry {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write(&self.entry.hash().0);
    }
}

/// An applied entry.
#[derive(Clone, Debug)]
pub(super) struct AppliedEntry {
    pub(super) known: Arc<PlainEntry>,
    pub(super) position: u64,
    /// The retained operations, if a checkpoint covers the entry.
    pub(super) lasting: Option<Vec<u16>>,
    pub(super) is_read: bool,
}

impl AppliedEntry {
    pub(super) fn deeds(&self) -> impl Iterator<Item = (u16, &OpEffect)> {
        let lasts = |op: &u16| self.lasting.as_ref().is_none_or(|ops| ops.contains(op));
        (0..).zip(&self.known.deeds).filter(move |(op, _)| lasts(op))
    }

    /// Returns the entry's dependencies. A checkpointed entry has none, because the writes that it
    /// replaced are pruned.
    pub(super) fn cites(&self) -> &[Link] {
        if self.lasting.is_some() { &[] } else { &self.known.header().parents }
    }
}

/// An entry that is logged but not applied.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    pub(super) known: Arc<PlainEntry>,
    /// The peer that sent the entry (`from`), and when (`since`).
    pub(super) from: NodeId,
    pub(super) since: Time,
    /// Whether the entry is exempt from eviction because it comes from a log that is being replayed
    /// or is damaged.
    pub(super) is_sheltered: bool,
}

/// A write that nothing has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) link: Link,
    pub(super) op: u16,
    pub(super) clock: Hlc,
    pub(super) act: ReferenceAction,
}

impl Head {
    pub(super) fn is_there(&self) -> bool {
        !matches!(self.act, ReferenceAction::Delete | ReferenceAction::Leave)
    }

    pub(super) fn total(&self) -> Option<i128> {
        if let ReferenceAction::Total(total) = self.act { Some(total.into()) } else { None }
    }
}

/// The heads of each slot, the winning one first.
#[derive(Clone, Debug, Default)]
pub(super) struct Heads(pub(super) SortedMap<Slot, Vec<Head>>);

impl Heads {
    pub(super) fn at(&self, key: &Bytes) -> impl Iterator<Item = (&Slot, &Vec<Head>)> {
        self.0.range((key.clone(), None)..).take_while(move |((of, _), _)| of == key)
    }

    /// Returns the heads of the value at `key`, excluding deletions.
    pub(super) fn value(&self, key: &Bytes) -> Vec<&Head> {
        self.0.get(&(key.clone(), None)).into_iter().flatten().filter(|it| it.is_there()).collect()
    }

    /// Returns the members of the set at `key`, even if another type hides it.
    pub(super) fn members(&self, key: &Bytes) -> Vec<Bytes> {
        let live = self.at(key).filter(|(_, heads)| heads.iter().any(Head::is_there));
        live.filter_map(|((_, member), _)| member.clone()).collect()
    }

    pub(super) fn kind(&self, key: &Bytes) -> Option<Type> {
        match self.value(key).first().map(|winner| &winner.act) {
            Some(ReferenceAction::Put(_)) => Some(Type::Register),
            Some(_) => Some(Type::Counter),
            None => (!self.members(key).is_empty()).then_some(Type::Set),
        }
    }

    /// Returns the sorted entry hashes of all heads at `key`.
    pub(super) fn head_hashes(&self, key: &Bytes) -> Vec<Hash> {
        let mut all: Vec<Hash> =
            self.at(key).flat_map(|(_, heads)| heads).map(|it| it.link.hash).collect();
        all.sort_unstable();
        all
    }

    pub(super) fn keys(&self) -> SortedSet<Bytes> {
        self.0.keys().map(|(key, _)| key.clone()).collect()
    }

    /// Returns the keys whose live heads differ from those in `other`.
    pub(super) fn differences(&self, other: &Heads) -> SortedSet<Bytes> {
        let live_ids = |of: &Heads, slot: &Slot| -> Vec<(Hash, u16)> {
            let heads = of.0.get(slot).into_iter().flatten().filter(|it| it.is_there());
            heads.map(|it| (it.link.hash, it.op)).collect()
        };
        let slots = self.0.keys().chain(other.0.keys());
        let moved = slots.filter(|slot| self.0.get(*slot) != other.0.get(*slot));
        moved
            .filter(|slot| live_ids(self, slot) != live_ids(other, slot))
            .map(|(key, _)| key.clone())
            .collect()
    }
}

/// The model of one node's store.
#[derive(Clone, Debug)]
pub(super) struct StoreReference {
    pub(super) me: NodeId,
    pub(super) founder: NodeId,
    pub(super) held: SortedMap<At, AppliedEntry>,
    /// The orphans, by log position.
    pub(super) waiting: SortedMap<u64, Waiting>,
    pub(super) marks: SortedMap<NodeId, Mark>,
    pub(super) forks: BTreeMap<NodeId, u64>,
    pub(super) expelled: BTreeMap<NodeId, u64>,
    pub(super) members: SortedMap<NodeId, Member>,
    /// All key distributions seen (`gifts`), and the epochs in which an entry was encrypted
    /// (`used`).
    pub(super) gifts: Vec<KeyGrant>,
    pub(super) used: SortedSet<Hash>,
    /// Number of entries applied.
    pub(super) applied: u64,
    pub(super) clock: Hlc,
}

impl StoreReference {
    pub(super) fn new(me: NodeId, founder: NodeId) -> StoreReference {
        let mut new = StoreReference {
            me,
            founder,
            held: SortedMap::new(),
            waiting: SortedMap::new(),
            marks: SortedMap::new(),
            forks: BTreeMap::new(),
            expelled: BTreeMap::new(),
            members: SortedMap::new(),
            gifts: Vec::new(),
            used: SortedSet::new(),
            applied: 0,
            clock: Hlc::ZERO,
        };
        new.count_members();
        new
    }

    pub(super) fn chain(
        &self,
        author: NodeId,
    ) -> impl DoubleEndedIterator<Item = (u64, &AppliedEntry)> {
        self.held.range((author, 0)..=(author, u64::MAX)).map(|((_, seq), applied)| (*seq, applied))
    }

    pub(super) fn mark(&self, author: NodeId) -> u64 {
        self.marks.get(&author).map_or(0, |mark| mark.height)
    }

    /// Returns the highest stored sequence number of `author`.
    pub(super) fn top(&self, author: NodeId) -> u64 {
        self.chain(author).next_back().map_or(0, |(seq, _)| seq).max(self.mark(author))
    }

    /// Returns the highest sequence number of `author` that can be valid.
    pub(super) fn end(&self, author: NodeId) -> u64 {
        self.members.get(&author).map_or(0, |member| member.limit.unwrap_or(u64::MAX))
    }

    pub(super) fn height(&self, author: NodeId) -> u64 {
        self.top(author).min(self.end(author))
    }

    /// Returns the hash and timestamp of an entry.
    pub(super) fn stamp(&self, (author, seq): At) -> Option<(Hash, Hlc)> {
        let mark = self.marks.get(&author).filter(|mark| mark.height == seq);
        let stored =
            self.held.get(&(author, seq)).map(|it| (it.known.entry.hash(), it.known.header().hlc));
        let first = (seq == 0).then_some((Hash::ZERO, Hlc::ZERO));
        first.or(mark.map(|mark| (mark.hash, mark.hlc))).or(stored)
    }

    pub(super) fn hash(&self, at: At) -> Option<Hash> {
        self.stamp(at).map(|(hash, _)| hash)
    }

    /// Returns the applied entry or orphan with this author and sequence number.
    pub(super) fn found(&self, at: At) -> Option<&Arc<PlainEntry>> {
        let mut waiting = self.waiting.values().filter(|it| !self.is_stray(it)).map(|it| &it.known);
        self.held
            .get(&at)
            .map(|applied| &applied.known)
            .or_else(|| waiting.find(|it| it.at() == at))
    }

    /// Returns whether an entry above a truncation point remains only because the log was damaged.
    pub(super) fn is_stray(&self, waiting: &Waiting) -> bool {
        waiting.is_sheltered && waiting.known.header().seq > self.end(waiting.known.header().author)
    }

    /// Returns the reason to refuse an authentic entry, if any.
    pub(super) fn refusal(&self, header: &Header) -> Option<Refusal> {
        let Header { author, seq, prev, hlc, .. } = *header;
        let is_early = |(hash, before): (Hash, Hlc)| seq > 1 && hash == prev && hlc <= before;
        if !self.members.contains_key(&author) {
            Some(Refusal::NotAMember)
        } else if seq > self.end(author) {
            Some(Refusal::Closed)
        } else if seq > self.height(author) + DISTANCE_MAX {
            Some(Refusal::NoRoom)
        } else {
            self.stamp((author, seq - 1)).is_some_and(is_early).then_some(Refusal::ClockOrder)
        }
    }

    pub(super) fn lacks_before(&self, header: &Header) -> bool {
        header.seq > self.top(header.author) + 1
    }

    /// Returns whether the entry's predecessor differs from the stored one.
    pub(super) fn diverges(&self, header: &Header) -> bool {
        self.hash((header.author, header.seq - 1)).is_some_and(|hash| hash != header.prev)
    }

    /// Returns whether a dependency is satisfied: stored, checkpointed or above a truncation point.
    pub(super) fn is_met(&self, &Link { author, seq, hash }: &Link) -> bool {
        seq > self.end(author) || seq <= self.mark(author) || self.hash((author, seq)) == Some(hash)
    }

    pub(super) fn is_parked(&self, header: &Header, wall: WallTime) -> bool {
        header.author != self.me && header.hlc.wall().0 > wall.0 + DRIFT_MS
    }

    /// Adds an applied entry, or the part of one that a checkpoint retains.
    pub(super) fn hold(&mut self, applied: AppliedEntry) {
        for (_, deed) in applied.deeds() {
            match deed {
                OpEffect::Gives(gift) if !self.gifts.contains(gift) => {
                    self.gifts.push(gift.clone());
                }
                OpEffect::Seals(_) | OpEffect::Writes(..) => {
                    self.used.extend(applied.known.epoch());
                }
                OpEffect::Gives(_) | OpEffect::States(_) => {}
            }
        }
        self.held.insert(applied.known.at(), applied);
    }

    /// Returns the valid writes that no valid write has replaced, where each chain is valid `up_to`
    /// a sequence number.
    pub(super) fn heads(&self, up_to: impl Fn(NodeId) -> u64) -> Heads {
        let mut writes: SortedMap<&Slot, Vec<(Head, &[Link])>> = SortedMap::new();
        for (_, applied) in
            self.held.iter().filter(|((by, seq), it)| it.is_read && *seq <= up_to(*by))
        {
            let (link, clock) = (applied.known.entry.link(), applied.known.header().hlc);
            for (op, deed) in applied.deeds() {
                let OpEffect::Writes(slot, act) = deed else { continue };
                writes
                    .entry(slot)
                    .or_default()
                    .push((Head { link, op, clock, act: act.clone() }, applied.cites()));
            }
        }
        let replaces = |(new, cites): &(Head, &[Link]), old: &Head| {
            let Link { author, seq, .. } = old.link;
            let both_add = new.total().is_some() && old.total().is_some();
            (new.link.author == author && (new.link.seq, new.op) > (seq, old.op))
                || (!both_add && cites.iter().any(|it| it.author == author && it.seq >= seq))
        };
        let mut heads = Heads::default();
        for (slot, all) in writes {
            let stays = |old: &&Head| !all.iter().rev().any(|new| replaces(new, old));
            let mut current: Vec<Head> =
                all.iter().map(|(head, _)| head).filter(stays).cloned().collect();
            current.sort_by_key(|it| Reverse((it.is_there(), it.clock, it.link.author)));
            heads.0.extend((!current.is_empty()).then(|| (slot.clone(), current)));
        }
        heads
    }
}
