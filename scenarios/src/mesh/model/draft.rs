//! Evaluates a list of changes against one node's view of the store: their effects, or the reasons
//! to refuse them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::entry::{MAX_BODY_BYTES, MAX_KEY_BYTES, MAX_OPS};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::store::Change;

use super::{Done, ModelAction, Reads, Seen, Thing, Why};

/// Upper bounds on an entry's overhead, in bytes: per change (`CHANGE_BYTES`), and for a key of an
/// encrypted store (`SEALED_BYTES`).
const CHANGE_BYTES: usize = 32;
const SEALED_BYTES: usize = 12 * 1024;

/// The evaluated effects of a list of changes.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// The last effect on each target.
    pub(super) acts: SortedMap<Thing, ModelAction>,
    /// For each author, the highest sequence number that the write replaces.
    pub(super) replaced: SortedMap<usize, u64>,
    /// Reasons for which the write must be refused.
    pub(super) refused: SortedSet<Why>,
    /// Reasons for which the write may be refused.
    pub(super) doubtful: SortedSet<Why>,
    author: usize,
    /// Cache of each key's value before the write.
    before: SortedMap<Bytes, Arc<Reads>>,
}

impl Draft {
    pub(super) fn new(author: usize, before: &Seen<'_>, changes: &[Change]) -> Draft {
        let mut draft = Draft { author, ..Draft::default() };
        for change in changes {
            if let Err(why) = draft.change(before, change) {
                draft.refused.insert(why);
            }
        }
        draft.measure(changes);
        for (thing, act) in &draft.acts {
            let adds = matches!(act, ModelAction::Total(_));
            let stays = |done: &Done| adds && matches!(done.act, ModelAction::Total(_));
            let heads = before.standing(thing).into_iter().filter(|done| done.is_there());
            for done in heads.filter(|done| !stays(done)) {
                let up_to = draft.replaced.entry(done.author).or_default();
                *up_to = done.seq.max(*up_to);
            }
        }
        draft.replaced.remove(&author);
        draft
    }

    fn read(&mut self, before: &Seen<'_>, key: &Bytes) -> Arc<Reads> {
        let read = || Arc::new(before.read(key).reads);
        self.before.entry(key.clone()).or_insert_with(read).clone()
    }

    fn change(&mut self, before: &Seen<'_>, change: &Change) -> Result<(), Why> {
        match change {
            Change::Put { key, value } => self.put(before, key, value),
            Change::Delete { key } => self.delete(before, key),
            Change::Add { key, delta } => match &*self.read(before, key) {
                Reads::Nothing | Reads::Counter(_) => {
                    self.add(before, key, |_, total| total + i128::from(*delta))
                }
                Reads::Register(_) | Reads::Set(_) => Err(Why::WrongType),
            },
            Change::SetAdd { key, member } => match &*self.read(before, key) {
                Reads::Nothing | Reads::Set(_) => {
                    self.acts.insert((key.clone(), Some(member.clone())), ModelAction::Join);
                    Ok(())
                }
                Reads::Register(_) | Reads::Counter(_) => Err(Why::WrongType),
            },
            Change::SetRemove { key, member } => match &*self.read(before, key) {
                Reads::Nothing => Err(Why::NotFound),
                Reads::Set(members) if members.contains(member) => {
                    self.leave(key, [member.clone()].into());
                    Ok(())
                }
                Reads::Set(_) => Err(Why::NotInSet),
                Reads::Register(_) | Reads::Counter(_) => Err(Why::WrongType),
            },
            Change::Expect { key, heads } => self.expect(before, key, heads),
            Change::Invite { .. }
            | Change::Remove { .. }
            | Change::Mirror { .. }
            | Change::Seal { .. }
            | Change::RotateKey
            | Change::NewKey { .. }
            | Change::Revoke { .. } => Ok(()),
        }
    }

    /// Refuses the write unless the heads of `key` are `heads`. A deletion remains a head until it
    /// is pruned, so `heads` may or may not include it.
    fn expect(&mut self, before: &Seen<'_>, key: &Bytes, heads: &[Hash]) -> Result<(), Why> {
        let current = before.standing_at(key);
        let hashes =
            |done: &[&Done]| -> SortedSet<Hash> { done.iter().map(|it| it.hash).collect() };
        let expected: SortedSet<Hash> = heads.iter().copied().collect();
        let live: Vec<&Done> = current.iter().copied().filter(|done| done.is_there()).collect();
        if expected != hashes(&current) || live.len() < current.len() {
            self.doubtful.insert(Why::NotFound);
        }
        if hashes(&live).is_subset(&expected) { Ok(()) } else { Err(Why::NotFound) }
    }

    fn put(&mut self, before: &Seen<'_>, key: &Bytes, value: &Bytes) -> Result<(), Why> {
        let thing = (key.clone(), None);
        let reads = self.read(before, key);
        let is_counter = match self.acts.get(&thing) {
            Some(act) => matches!(act, ModelAction::Total(_)),
            None if matches!(*reads, Reads::Set(_)) => return Err(Why::WrongType),
            None => matches!(*reads, Reads::Counter(_)),
        };
        if is_counter {
            let text = std::str::from_utf8(value).map_err(|_| Why::WrongType)?;
            let number: i64 = text.trim_ascii().parse().map_err(|_| Why::WrongType)?;
            self.add(before, key, |others, _| i128::from(number) - others)?;
        } else {
            self.acts.insert(thing, ModelAction::Put(value.clone()));
        }
        // The write resolves a type conflict by removing the set members at the key.
        if matches!(*reads, Reads::Register(_) | Reads::Counter(_)) {
            self.leave(key, before.members(key));
        }
        Ok(())
    }

    fn delete(&mut self, before: &Seen<'_>, key: &Bytes) -> Result<(), Why> {
        match &*self.read(before, key) {
            Reads::Nothing => return Err(Why::NotFound),
            Reads::Set(_) => {}
            Reads::Register(_) | Reads::Counter(_) => {
                self.acts.insert((key.clone(), None), ModelAction::Delete);
            }
        }
        self.leave(key, before.members(key));
        Ok(())
    }

    fn leave(&mut self, key: &Bytes, members: SortedSet<Bytes>) {
        let leave = |member| ((key.clone(), Some(member)), ModelAction::Leave);
        self.acts.extend(members.into_iter().map(leave));
    }

    /// Sets the author's total for a counter to `to(others' total, own total)`.
    fn add(
        &mut self,
        before: &Seen<'_>,
        key: &Bytes,
        to: impl Fn(i128, i128) -> i128,
    ) -> Result<(), Why> {
        let thing = (key.clone(), None);
        let (mut others, mut own): (i128, i128) = (0, 0);
        if matches!(*self.read(before, key), Reads::Counter(_)) {
            for done in before.standing(&thing) {
                let ModelAction::Total(total) = done.act else { continue };
                *(if done.author == self.author { &mut own } else { &mut others }) +=
                    i128::from(total);
            }
        }
        let before = own;
        match self.acts.get(&thing) {
            Some(ModelAction::Total(total)) => own = i128::from(*total),
            // The counter restarts from zero, so the others' additions are offset.
            Some(_) => own = -others,
            None => {}
        }
        let to = to(others, own);
        if i64::try_from(to - own).is_err() || i64::try_from(to - before).is_err() {
            self.doubtful.insert(Why::Overflow);
        }
        let total = i64::try_from(to).map_err(|_| Why::Overflow)?;
        self.acts.insert(thing, ModelAction::Total(total));
        Ok(())
    }

    /// Refuses a write that exceeds an entry's limits. A write near a limit may also be refused,
    /// because of framing and key overhead.
    fn measure(&mut self, changes: &[Change]) {
        let (mut bytes, mut are_parts) = (0, true);
        for change in changes {
            let (key, rest, is_part_too) = match change {
                Change::Put { key, value } => (key, value.clone(), true),
                Change::SetAdd { key, member } | Change::SetRemove { key, member } => {
                    (key, member.clone(), is_part(member))
                }
                Change::Delete { key } | Change::Add { key, .. } => (key, Bytes::new(), true),
                Change::Expect { .. }
                | Change::Invite { .. }
                | Change::Remove { .. }
                | Change::Mirror { .. }
                | Change::Seal { .. }
                | Change::RotateKey
                | Change::NewKey { .. }
                | Change::Revoke { .. } => continue,
            };
            are_parts &= is_part(key) && is_part_too;
            bytes += key.len() + rest.len();
        }
        let leaves = self.acts.values().filter(|act| **act == ModelAction::Leave).count();
        if !are_parts || bytes > MAX_BODY_BYTES || changes.len() > MAX_OPS {
            self.refused.insert(Why::TooMuch);
        }
        let frames = (changes.len() + leaves) * CHANGE_BYTES + SEALED_BYTES;
        if bytes + frames > MAX_BODY_BYTES || changes.len() + leaves > MAX_OPS {
            self.doubtful.insert(Why::TooMuch);
        }
    }
}

fn is_part(part: &Bytes) -> bool {
    (1..=MAX_KEY_BYTES).contains(&part.len())
}
