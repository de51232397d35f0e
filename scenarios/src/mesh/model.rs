//! What a store must read as, worked out from what was asked for: the rules of `docs/protocols/merge.md`, one after
//! the other, over the list of all writes. It knows nothing of entries, operations, slots and indexes, and so does
//! not make their mistakes. It is slow, and asked when a run has ended.
//!
//! - A write replaces what its author wrote to the key before, and what it had seen there. An addition replaces
//!   no other author's additions.
//! - Of the writes that count and that none which counts has replaced, the latest is read; a deletion is read only
//!   where nothing else is left.
//! - A counter is the sum of what each author has added since it was deleted as far as that one knew.
//! - A write of several changes reads the store as it was before. What it puts onto a counter or adds to it builds
//!   on each other, and of what it does to one thing the last counts.

mod draft;
pub(super) mod members;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::machine::NodeId;
use quorate_core::store::{Change, WriteError};

use draft::Draft;
use members::{Member, Outside, Said, What};

/// A write that took place, as an outsider knows it. Authors are numbers, and places in chains count from 1.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    /// Who wrote it, and at which place of its chain.
    pub(crate) author: usize,
    pub(crate) seq: u64,
    pub(crate) clock: Hlc,
    pub(crate) hash: Hash,
    /// Up to which place of each author's chain it had been seen what counts,
    pub(crate) seen: Arc<[u64]>,
    /// but for these places, whose key was not there.
    pub(crate) unread: Arc<BTreeSet<(usize, u64)>>,
    /// and these, of which some changes may have been replaced by what could not be read.
    pub(crate) in_part: Arc<BTreeSet<(usize, u64)>>,
    /// Up to which place of each author's chain it says that it replaces what stands there.
    pub(crate) cites: Arc<[u64]>,
    pub(crate) changes: Vec<Change>,
}

/// What a key reads as.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reads {
    #[default]
    Nothing,
    Register(Bytes),
    Counter(i64),
    Set(BTreeSet<Bytes>),
}

/// The same, and whether writers left it undecided who had not seen each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) reads: Reads,
    pub(crate) conflict: bool,
}

/// What a write changes: the value at a key, or one member of the set there.
type Thing = (Bytes, Option<Bytes>);

/// What a write does to a thing.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Act {
    Put(Bytes),
    Delete,
    /// All that the author has added so far.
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
    act: Act,
}

impl Done {
    fn is_there(&self) -> bool {
        !matches!(self.act, Act::Delete | Act::Leave)
    }

    fn replaces(&self, other: &Done) -> bool {
        if self.author == other.author {
            return self.seq > other.seq;
        }
        let adds = matches!((&self.act, &other.act), (Act::Total(_), Act::Total(_)));
        !adds && other.seq <= self.cites[other.author]
    }
}

/// All that was done.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    names: Vec<NodeId>,
    /// Of these keys nothing is said: liars wrote there.
    unknown: BTreeSet<Bytes>,
    things: BTreeMap<Thing, Vec<Done>>,
    said: Vec<Said>,
}

impl Model {
    pub(crate) fn new(names: Vec<NodeId>, unknown: BTreeSet<Bytes>) -> Model {
        Model { names, unknown, things: BTreeMap::new(), said: Vec::new() }
    }

    /// What was written by `author` from the place `seq` on is lost, and nobody had seen it.
    pub(crate) fn lose(&mut self, author: usize, seq: u64) {
        let stays = |done: &Done| done.author != author || done.seq < seq;
        self.things.values_mut().for_each(|all| all.retain(stays));
        self.said.retain(|said| said.author != author || said.seq < seq);
    }

    /// Takes note of the next write, in the order in which they took place.
    ///
    /// # Errors
    ///
    /// Where it should have been refused, or does not replace what its author had seen.
    pub(crate) fn write(&mut self, written: &Written) -> Result<(), String> {
        let draft = self.draft(written.author, &written.seen, &written.unread, &written.changes);
        if let Some(why) = draft.refused.first() {
            return Err(format!("{:?} should have been refused: {why:?}", written.changes));
        }
        let mut replaced =
            draft.replaced.iter().filter(|(by, seq)| !written.in_part.contains(&(**by, **seq)));
        let unseen = replaced.find(|(author, seq)| written.cites[**author] < **seq);
        if let Some((author, seq)) = unseen {
            let Written { author: by, seq: at, .. } = written;
            return Err(format!(
                "entry {at} of {by} leaves entry {seq} of {author}, which it had seen"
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

    /// Whether `error` is a reason for not making these changes.
    pub(crate) fn refuses(
        &self,
        author: usize,
        (seen, unread): (&[u64], &BTreeSet<(usize, u64)>),
        changes: &[Change],
        error: &WriteError,
    ) -> bool {
        let draft = self.draft(author, seen, unread, changes);
        let known = |change: &Change| key_of(change).is_none_or(|key| !self.unknown.contains(key));
        let why = Why::of(error).filter(|_| changes.iter().all(known));
        why.is_none_or(|why| draft.refused.contains(&why) || draft.doubtful.contains(&why))
    }

    fn draft(
        &self,
        author: usize,
        seen: &[u64],
        unread: &BTreeSet<(usize, u64)>,
        changes: &[Change],
    ) -> Draft {
        let sees = |by: usize, seq: u64| seq <= seen[by] && !unread.contains(&(by, seq));
        let before = Seen { model: self, counts: &sees };
        let known = |change: &&Change| key_of(change).is_none_or(|key| !self.unknown.contains(key));
        let changes: Vec<Change> = changes.iter().filter(known).cloned().collect();
        let mut draft = Draft::new(author, &before, &changes);
        if self.unknown.is_empty() {
            // What one has seen of others counts, wherever they end.
            let outside = Outside { settled: seen.to_vec(), ..Outside::default() };
            let members = self.members(&sees, &outside);
            let whys = changes.iter().filter_map(statement).filter_map(|(node, what)| {
                let of = self.number(&node)?;
                members::refuses(author, what, of, &members)
            });
            draft.refused.extend(whys);
            // Whether a mirror comes back depends on who else has removed it: who belongs is compared in the end.
            let admits = changes.iter().any(|change| matches!(change, Change::Mirror { .. }));
            draft.doubtful.extend(admits.then_some(Why::RemovedForGood));
        } else if changes.iter().any(|change| statement(change).is_some()) {
            // What a liar has said of members nobody knows.
            draft.doubtful.extend([Why::AlreadyInvited, Why::MayNotRemove, Why::RemovedForGood]);
        }
        draft
    }

    /// Who belongs to the store, of what was said up to where `counts` says.
    pub(crate) fn members(
        &self,
        counts: &dyn Fn(usize, u64) -> bool,
        outside: &Outside,
    ) -> BTreeMap<usize, Member> {
        members::members(&self.said, counts, outside)
    }

    fn number(&self, node: &NodeId) -> Option<usize> {
        self.names.iter().position(|name| name == node)
    }

    /// What there is where `counts` says which writes do.
    pub(crate) fn seen<'a>(&'a self, counts: &'a dyn Fn(usize, u64) -> bool) -> Seen<'a> {
        Seen { model: self, counts }
    }
}

/// The store as one sees it for whom only some writes count.
#[derive(Clone, Copy)]
pub(crate) struct Seen<'a> {
    model: &'a Model,
    counts: &'a dyn Fn(usize, u64) -> bool,
}

impl<'a> Seen<'a> {
    /// What stands at a thing, the latest first.
    fn standing(&self, thing: &Thing) -> Vec<&'a Done> {
        let all = self.model.things.get(thing).into_iter().flatten();
        let all: Vec<&Done> = all.filter(|done| (self.counts)(done.author, done.seq)).collect();
        let replaced = |old: &Done| all.iter().any(|new| new.replaces(old));
        let mut standing: Vec<&Done> = all.iter().copied().filter(|old| !replaced(old)).collect();
        let name = |done: &Done| self.model.names[done.author];
        standing.sort_by_key(|done| Reverse((done.is_there(), done.clock, name(done))));
        standing
    }

    /// The members of the set at `key`, whether it is what is read there or not.
    fn members(&self, key: &Bytes) -> BTreeSet<Bytes> {
        let things = self.model.things.range((key.clone(), Some(Bytes::new()))..);
        let of_key = things.take_while(|((of, _), _)| of == key);
        let there = of_key.filter(|(thing, _)| self.standing(thing).iter().any(|it| it.is_there()));
        there.filter_map(|((_, member), _)| member.clone()).collect()
    }

    /// What stands at `key`, whatever its type.
    fn standing_at(&self, key: &Bytes) -> Vec<&'a Done> {
        let things = self.model.things.range((key.clone(), None)..);
        let of_key = things.take_while(|((of, _), _)| of == key);
        of_key.flat_map(|(thing, _)| self.standing(thing)).collect()
    }

    /// What `key` reads as.
    pub(crate) fn read(&self, key: &Bytes) -> Reading {
        let (standing, members) = (self.standing(&(key.clone(), None)), self.members(key));
        let there: Vec<&Act> =
            standing.iter().filter(|it| it.is_there()).map(|it| &it.act).collect();
        let total = |act: &&Act| {
            if let Act::Total(total) = act { Some(i128::from(*total)) } else { None }
        };
        let adds = there.iter().filter_map(total);
        let undecided = there.len() > 1 && adds.clone().count() < there.len();
        let reads = match there.first() {
            Some(Act::Put(value)) => Reads::Register(value.clone()),
            Some(_) => Reads::Counter(clamped(adds.sum())),
            None if members.is_empty() => Reads::Nothing,
            None => return Reading { reads: Reads::Set(members), conflict: false },
        };
        Reading { reads, conflict: undecided || !members.is_empty() }
    }

    /// Every key at which something is read.
    pub(crate) fn all(&self) -> BTreeMap<Bytes, Reading> {
        let keys: BTreeSet<&Bytes> = self.model.things.keys().map(|(key, _)| key).collect();
        let all = keys.into_iter().map(|key| (key.clone(), self.read(key)));
        all.filter(|(_, reading)| reading.reads != Reads::Nothing).collect()
    }
}

/// Where a change writes, or looks.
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
        | Change::RotateKey => None,
    }
}

/// What a change says of a node.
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
        | Change::RotateKey => None,
    }
}

fn clamped(sum: i128) -> i64 {
    i64::try_from(sum).unwrap_or(if sum > 0 { i64::MAX } else { i64::MIN })
}

/// Why a write is refused whose author may write, in the words of the documentation.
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
    /// `None` for a reason that does not lie in what was asked for.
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
