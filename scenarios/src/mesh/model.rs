//! A reference model of a store's contents. It applies the rules of `docs/protocols/merge.md`
//! directly to the list of all writes. It has no entries, operations, slots or indexes, so it does
//! not share their bugs. It is slow, and runs only at the end.
//!
//! - A write replaces its author's earlier writes to the key, and those that the author had seen. A
//!   counter addition does not replace other authors' additions.
//! - Of the valid writes that no valid write has replaced, the latest is read. A deletion wins only
//!   if nothing else remains.
//! - A counter is the sum of each author's additions since the last deletion that the author knew
//!   of.
//! - A write of several changes reads the state from before the write. Its changes to one counter
//!   accumulate; otherwise the last change to an item wins.

mod draft;
pub(super) mod members;

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::store::{Change, WriteError};

use draft::Draft;
use members::{ModelMember, Outside, Said, What};

/// An accepted write, as an outside observer knows it. Authors are node numbers, and sequence
/// numbers start at 1.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    /// The author (`author`) and the write's sequence number (`seq`).
    pub(crate) author: usize,
    pub(crate) seq: u64,
    pub(crate) clock: Hlc,
    pub(crate) hash: Hash,
    /// The version vector of valid entries that the author had seen.
    pub(crate) seen: Arc<[u64]>,
    /// The seen entries that the author could not decrypt, as author and sequence number.
    pub(crate) unread: Arc<SortedSet<(usize, u64)>>,
    /// For each author, the sequence number up to which this write's author had pruned.
    pub(crate) pruned: Arc<[u64]>,
    /// For each author, the sequence number up to which this write claims to replace earlier
    /// writes.
    pub(crate) cites: Arc<[u64]>,
    pub(crate) changes: Vec<Change>,
}

/// The value of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reads {
    #[default]
    Nothing,
    Register(Bytes),
    Counter(i64),
    Set(SortedSet<Bytes>),
}

/// The value of a key, and whether concurrent writes left a conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) reads: Reads,
    pub(crate) conflict: bool,
}

/// The target of a change: the value at a key, or one member of the set at that key.
type Thing = (Bytes, Option<Bytes>);

/// What a node knows when it writes: the `seen`, `unread` and `pruned` of [`Written`].
type Sight<'a> = (&'a [u64], &'a SortedSet<(usize, u64)>, &'a [u64]);

/// The effect of a write on one target.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ModelAction {
    Put(Bytes),
    Delete,
    /// The sum of the author's additions so far.
    Total(i64),
    Join,
    Leave,
}

#[derive(Clone, Debug)]
struct Done {
    author: usize,
    seq: u64,
    clock: Hlc,
    hash: Hash,
    cites: Arc<[u64]>,
    act: ModelAction,
}

impl Done {
    fn is_there(&self) -> bool {
        !matches!(self.act, ModelAction::Delete | ModelAction::Leave)
    }

    fn replaces(&self, other: &Done) -> bool {
        if self.author == other.author {
            return self.seq > other.seq;
        }
        let adds =
            matches!((&self.act, &other.act), (ModelAction::Total(_), ModelAction::Total(_)));
        !adds && other.seq <= self.cites[other.author]
    }
}

/// The model's state: all accepted writes.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    names: Vec<NodeId>,
    /// Keys that malicious nodes wrote, which the model does not predict.
    unknown: SortedSet<Bytes>,
    things: SortedMap<Thing, Vec<Done>>,
    said: Vec<Said>,
}

impl Model {
    pub(crate) fn new(names: Vec<NodeId>, unknown: SortedSet<Bytes>) -> Model {
        Model { names, unknown, things: SortedMap::new(), said: Vec::new() }
    }

    /// Discards the writes of `author` from sequence number `seq` on, which were lost before any
    /// peer saw them.
    pub(crate) fn lose(&mut self, author: usize, seq: u64) {
        let stays = |done: &Done| done.author != author || done.seq < seq;
        self.things.values_mut().for_each(|all| all.retain(stays));
        self.said.retain(|change| change.author != author || change.seq < seq);
    }

    /// Records the next write, in the order of execution.
    ///
    /// # Errors
    ///
    /// If the write should have been refused, or does not replace a write that its author had seen.
    pub(crate) fn write(&mut self, written: &Written) -> Result<(), String> {
        let sight = (&*written.seen, &*written.unread, &*written.pruned);
        let draft = self.draft(written.author, sight, &written.changes);
        if let Some(why) = draft.refused.first() {
            return Err(format!(
                "an invalid write must be refused: {:?} was accepted, expected the error {why:?}",
                written.changes
            ));
        }
        let unseen = draft.replaced.iter().find(|(author, seq)| written.cites[**author] < **seq);
        if let Some((author, seq)) = unseen {
            let Written { author: by, seq: at, .. } = written;
            return Err(format!(
                "a write must replace the writes that its author had seen: entry {at} of node \
                 {by} does not replace entry {seq} of node {author}"
            ));
        }
        let Written { author, seq, clock, hash, cites, seen, changes, .. } = written;
        for (node, what) in changes.iter().filter_map(statement) {
            let Some(of) = self.number(&node) else { continue };
            let what = if let What::Remove(_) = what { What::Remove(seen[of]) } else { what };
            self.said.push(Said { author: *author, seq: *seq, of, what });
        }
        for (thing, act) in draft.acts {
            let done = self.things.entry(thing).or_default();
            let (author, seq, clock, hash) = (*author, *seq, *clock, *hash);
            done.push(Done { author, seq, clock, hash, cites: Arc::clone(cites), act });
        }
        Ok(())
    }

    /// Returns whether `error` is a valid reason to refuse these changes.
    pub(crate) fn refuses(
        &self,
        author: usize,
        sight: Sight<'_>,
        changes: &[Change],
        error: &WriteError,
    ) -> bool {
        let draft = self.draft(author, sight, changes);
        let is_known =
            |change: &Change| key_of(change).is_none_or(|key| !self.unknown.contains(key));
        let why = Why::of(error).filter(|_| changes.iter().all(is_known));
        why.is_none_or(|why| draft.refused.contains(&why) || draft.doubtful.contains(&why))
    }

    fn draft(&self, author: usize, (seen, unread, pruned): Sight<'_>, changes: &[Change]) -> Draft {
        let sees = |by: usize, seq: u64| seq <= seen[by] && !unread.contains(&(by, seq));
        let before = Seen { model: self, counts: &sees, pruned };
        let is_known =
            |change: &&Change| key_of(change).is_none_or(|key| !self.unknown.contains(key));
        let changes: Vec<Change> = changes.iter().filter(is_known).cloned().collect();
        let mut draft = Draft::new(author, &before, &changes);
        if self.unknown.is_empty() {
            // Entries that the author has seen are valid for it, wherever their chains are
            // truncated later.
            let outside = Outside { settled: seen.to_vec(), ..Outside::default() };
            let members = self.members(&sees, &outside);
            let whys = changes.iter().filter_map(statement).filter_map(|(node, what)| {
                let of = self.number(&node)?;
                members::refuses(author, what, of, &members)
            });
            draft.refused.extend(whys);
            // Whether a mirror can be readmitted depends on which other members removed it.
            // Membership is compared at the end instead.
            let admits = changes.iter().any(|change| matches!(change, Change::Mirror { .. }));
            draft.doubtful.extend(admits.then_some(Why::RemovedForGood));
        } else if changes.iter().any(|change| statement(change).is_some()) {
            // The membership changes of malicious nodes are unknown.
            draft.doubtful.extend([Why::AlreadyInvited, Why::MayNotRemove, Why::RemovedForGood]);
        }
        draft
    }

    /// Returns the membership that results from the entries for which `counts` is true.
    pub(crate) fn members(
        &self,
        counts: &dyn Fn(usize, u64) -> bool,
        outside: &Outside,
    ) -> SortedMap<usize, ModelMember> {
        members::members(&self.said, counts, outside)
    }

    fn number(&self, node: &NodeId) -> Option<usize> {
        self.names.iter().position(|name| name == node)
    }

    /// Returns a view of the writes for which `counts` is true.
    pub(crate) fn seen<'a>(&'a self, counts: &'a dyn Fn(usize, u64) -> bool) -> Seen<'a> {
        Seen { model: self, counts, pruned: &[] }
    }
}

/// A view of the store in which only some writes are visible.
#[derive(Clone, Copy)]
pub(crate) struct Seen<'a> {
    model: &'a Model,
    counts: &'a dyn Fn(usize, u64) -> bool,
    /// For each author, the sequence number up to which replaced changes are deleted.
    pruned: &'a [u64],
}

impl<'a> Seen<'a> {
    /// Returns the heads of a target, the winning one first.
    fn standing(&self, thing: &Thing) -> Vec<&'a Done> {
        let written = self.model.things.get(thing).map_or(&[][..], Vec::as_slice);
        let is_covered = |done: &Done| self.pruned.get(done.author) >= Some(&done.seq);
        // Pruning deletes a replaced change even where the entry that replaced it is not visible.
        let is_pruned = |old: &Done| {
            is_covered(old) && written.iter().any(|new| is_covered(new) && new.replaces(old))
        };
        let is_visible = |done: &&Done| (self.counts)(done.author, done.seq) && !is_pruned(done);
        let all: Vec<&Done> = written.iter().filter(is_visible).collect();
        let replaced = |old: &Done| all.iter().any(|new| new.replaces(old));
        let mut heads: Vec<&Done> = all.iter().copied().filter(|old| !replaced(old)).collect();
        let name = |done: &Done| self.model.names[done.author];
        heads.sort_by_key(|done| Reverse((done.is_there(), done.clock, name(done))));
        heads
    }

    /// Returns the members of the set at `key`, even if the key reads as another type.
    fn members(&self, key: &Bytes) -> SortedSet<Bytes> {
        let things = self.model.things.range((key.clone(), Some(Bytes::new()))..);
        let of_key = things.take_while(|((of, _), _)| of == key);
        let live = of_key.filter(|(thing, _)| self.standing(thing).iter().any(|it| it.is_there()));
        live.filter_map(|((_, member), _)| member.clone()).collect()
    }

    /// Returns all heads at `key`, of any type.
    fn standing_at(&self, key: &Bytes) -> Vec<&'a Done> {
        let things = self.model.things.range((key.clone(), None)..);
        let of_key = things.take_while(|((of, _), _)| of == key);
        of_key.flat_map(|(thing, _)| self.standing(thing)).collect()
    }

    /// Returns the value of `key`.
    pub(crate) fn read(&self, key: &Bytes) -> Reading {
        let (heads, members) = (self.standing(&(key.clone(), None)), self.members(key));
        let live: Vec<&ModelAction> =
            heads.iter().filter(|it| it.is_there()).map(|it| &it.act).collect();
        let total = |act: &&ModelAction| {
            if let ModelAction::Total(total) = act { Some(i128::from(*total)) } else { None }
        };
        let adds = live.iter().filter_map(total);
        let undecided = live.len() > 1 && adds.clone().count() < live.len();
        let reads = match live.first() {
            Some(ModelAction::Put(value)) => Reads::Register(value.clone()),
            Some(_) => Reads::Counter(clamped(adds.sum())),
            None if members.is_empty() => Reads::Nothing,
            None => return Reading { reads: Reads::Set(members), conflict: false },
        };
        Reading { reads, conflict: undecided || !members.is_empty() }
    }

    /// Returns all keys that have a value.
    pub(crate) fn all(&self) -> SortedMap<Bytes, Reading> {
        let keys: SortedSet<&Bytes> = self.model.things.keys().map(|(key, _)| key).collect();
        let all = keys.into_iter().map(|key| (key.clone(), self.read(key)));
        all.filter(|(_, reading)| reading.reads != Reads::Nothing).collect()
    }
}

/// Returns the key that a change writes or tests.
pub(crate) fn key_of(change: &Change) -> Option<&Bytes> {
    match change {
        Change::Put { key, .. }
        | Change::Delete { key }
        | Change::Add { key, .. }
        | Change::SetAdd { key, .. }
        | Change::SetRemove { key, .. }
        | Change::Expect { key, .. } => Some(key),
        Change::Invite { .. }
        | Change::Remove { .. }
        | Change::Mirror { .. }
        | Change::Seal { .. }
        | Change::RotateKey
        | Change::NewKey { .. }
        | Change::Revoke { .. } => None,
    }
}

/// Returns the membership change that `change` makes, if any.
fn statement(change: &Change) -> Option<(NodeId, What)> {
    match change {
        Change::Invite { node } => Some((*node, What::Invite)),
        Change::Mirror { node } => Some((*node, What::Mirror)),
        Change::Remove { node } => Some((*node, What::Remove(0))),
        Change::Put { .. }
        | Change::Delete { .. }
        | Change::Add { .. }
        | Change::SetAdd { .. }
        | Change::SetRemove { .. }
        | Change::Expect { .. }
        | Change::Seal { .. }
        | Change::RotateKey
        | Change::NewKey { .. }
        | Change::Revoke { .. } => None,
    }
}

fn clamped(sum: i128) -> i64 {
    i64::try_from(sum).unwrap_or(if sum > 0 { i64::MAX } else { i64::MIN })
}

/// A documented reason to refuse a write of an author that may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Why {
    NotFound,
    NotInSet,
    WrongType,
    Overflow,
    TooMuch,
    AlreadyInvited,
    MayNotRemove,
    RemovedForGood,
}

impl Why {
    /// Converts an error. Returns `None` if it does not depend on the requested changes.
    fn of(error: &WriteError) -> Option<Why> {
        Some(match error {
            WriteError::NotFound { .. } => Why::NotFound,
            WriteError::NotInSet { .. } => Why::NotInSet,
            WriteError::WrongType { .. } => Why::WrongType,
            WriteError::Overflow { .. } => Why::Overflow,
            WriteError::TooMuch(_) => Why::TooMuch,
            WriteError::AlreadyInvited(_) => Why::AlreadyInvited,
            WriteError::MayNotRemove(_) => Why::MayNotRemove,
            WriteError::RemovedForGood(_) => Why::RemovedForGood,
            WriteError::NotAMember
            | WriteError::Removed
            | WriteError::Forked
            | WriteError::CatchingUp
            | WriteError::Busy
            | WriteError::ClockAhead { .. }
            | WriteError::Mirror
            | WriteError::NotSealed
            | WriteError::Unread { .. }
            | WriteError::Lost { .. } => return None,
        })
    }
}
