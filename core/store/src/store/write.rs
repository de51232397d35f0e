//! The write path: validates a client's changes and turns them into one signed entry.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{NodeId, Time, WallTime};

use super::change::{Change, TooMuch, WriteError};
use super::validation::Incoming;
use super::{Outcome, Store};
use crate::dag::{Kind, SlotName, Write, slot_of};
use crate::entry::{Draft, Entry, Link, MAX_BODY_BYTES, MAX_OPS, Op};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::Identity;
use crate::membership::State;
use crate::orphans::Wait;
use crate::seal;
use crate::value::{Found, Type, kind, kinds, members, read, standing};

/// A set member to remove: the index of the change that removes it, the set's key, and the member.
type MemberRemoval = (usize, Bytes, Box<[u8]>);

impl Store {
    /// Writes `changes` as one entry by this node, and applies it. The write may be acknowledged
    /// once the records in `out` are durable.
    ///
    /// # Errors
    ///
    /// If the write is rejected. The store is then unchanged.
    pub fn write(
        &mut self,
        identity: &Identity,
        changes: &[Change],
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) -> Result<Link, WriteError> {
        let identity = self.writer(identity, wall)?;
        let author = identity.id();
        let (holds, again) = self.types_and_repeated_keys(changes);
        let members = self.expand(&author, changes, &holds)?;
        let ops = self.ops(author, changes, (&holds, &again), &members)?;
        let mut parents = self.parents(author, &ops);
        let (store, seq) = (self.id, self.tip(&author).height + 1);
        let at = self.clock.tick(wall);
        let cover = self.build_envelope(
            identity,
            changes,
            &ops,
            (seal::EntryPosition { store, author, seq }, at),
        )?;
        if cover.as_ref().is_some_and(|cover| cover.has_keys()) {
            parents.extend(self.removals(author));
        }
        match &cover {
            Some(cover) => self.append(identity, &cover.wrap_ops(&ops), (parents, at), wall, out),
            None => self.append(identity, &ops, (parents, at), wall, out),
        }
    }

    /// Returns the current type at each change's key, and the sorted keys that more than one change
    /// names.
    fn types_and_repeated_keys<'a>(
        &self,
        changes: &'a [Change],
    ) -> (Vec<Option<Type>>, Vec<&'a [u8]>) {
        let keys =
            changes.iter().enumerate().filter_map(|(at, change)| Some((&change.key()?[..], at)));
        let mut indexed: Vec<(&[u8], usize)> = keys.collect();
        indexed.sort_unstable();
        let keys: Vec<&[u8]> = indexed.iter().map(|(key, _)| *key).collect();
        let mut holds = alloc::vec![None; changes.len()];
        for ((_, at), kind) in indexed.iter().zip(kinds(&self.dag, &keys)) {
            holds[*at] = kind;
        }
        let mut again: Vec<&[u8]> =
            keys.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        again.dedup();
        (holds, again)
    }

    /// Checks that this node may write now, and returns the key of `identity` to sign with.
    pub(super) fn writer<'a>(
        &self,
        identity: &'a Identity,
        wall: WallTime,
    ) -> Result<&'a Identity, WriteError> {
        self.may_write(&identity.id(), wall)?;
        identity.key(&self.membership.current_key(&identity.id())).ok_or(WriteError::Forked)
    }

    /// Checks that `author`, which is this node, may write now.
    ///
    /// # Errors
    ///
    /// If any write would be rejected, regardless of its contents.
    pub fn may_write(&self, author: &NodeId, wall: WallTime) -> Result<(), WriteError> {
        let member = self.membership.get(author).ok_or(WriteError::NotAMember)?;
        match member.state {
            State::Active => {}
            State::Removed => return Err(WriteError::Removed),
            State::Forked => return Err(WriteError::Forked),
            State::Mirror => return Err(WriteError::Mirror),
        }
        let key = self.membership.current_key(author);
        if key != *author && !self.is_own(&key) {
            return Err(WriteError::Forked);
        }
        if self.orphans.of(key, 0).next().is_some() {
            // Some of this node's own entries are orphans, so the next sequence number is already
            // taken.
            return Err(self.catching_up());
        }
        if self.clock.last().is_future(wall) {
            // The wall clock was once ahead and has been corrected. Every peer would park this
            // entry.
            let ahead_ms = self.clock.last().wall().0 - wall.0;
            return Err(WriteError::ClockAhead { ahead_ms });
        }
        Ok(())
    }

    /// Returns the error for a write while this node may be missing entries of its own.
    #[must_use]
    pub fn catching_up(&self) -> WriteError {
        self.lost().unwrap_or(WriteError::CatchingUp)
    }

    /// Returns an error if one of this node's own entries was in a damaged record and intact later
    /// ones are waiting for it.
    #[must_use]
    pub fn lost(&self) -> Option<WriteError> {
        let key = self.own_key();
        let first = self.orphans.of(key, 0).next()?;
        let waits_for_own = matches!(first.wait, Wait::Place(author, _) if author == key);
        let seq = self.chains.of(&key).map_or(0, |chain| chain.held()) + 1;
        let waiting = self.orphans.of(key, 0).count() as u64;
        (first.sheltered && waits_for_own).then_some(WriteError::Lost { seq, waiting })
    }

    /// Signs `ops` as this node's next entry, and applies it.
    pub(super) fn append(
        &mut self,
        identity: &Identity,
        ops: &[Op<'_>],
        (parents, hlc): (Vec<Link>, Hlc),
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) -> Result<Link, WriteError> {
        let author = identity.id();
        let tip = self.tip(&author);
        let (store, seq, prev) = (self.id, tip.height + 1, tip.hash);
        let entry = Entry::sign(identity, Draft { store, seq, prev, parents, hlc, ops })?;
        let link = entry.link();
        let parents = entry.header().parents.clone();
        let incoming = Incoming::new(entry, author, Time::ZERO);
        let mut queue = alloc::collections::VecDeque::new();
        let noted = self.apply(incoming, parents, out);
        self.apply_membership_effects(noted, &mut queue, out);
        while let Some(orphan) = self.orphans.released(author, seq) {
            queue.push_back(Incoming::again(orphan));
        }
        self.process_queue(queue, wall, out);
        Ok(link)
    }

    /// Checks the preconditions of `changes`, and returns the set members that they remove
    /// implicitly. These are the members of deleted sets, and of sets hidden by a register or
    /// counter that is deleted or overwritten, which resolves that conflict. `holds` is the current
    /// type at each change's key.
    fn expand(
        &self,
        author: &NodeId,
        changes: &[Change],
        holds: &[Option<Type>],
    ) -> Result<Vec<MemberRemoval>, WriteError> {
        let mut removed = Vec::new();
        for ((at, change), holds) in changes.iter().enumerate().zip(holds) {
            let mut remove = |key: &Bytes, members: Vec<Vec<u8>>| {
                removed.extend(members.into_iter().map(|member| (at, key.clone(), member.into())));
            };
            match change {
                Change::Delete { key } => match read(&self.dag, key).found {
                    Found::Nothing => return Err(WriteError::NotFound { key: key.clone() }),
                    Found::Set(members) => remove(key, members),
                    Found::Register(_) | Found::Counter(_) => {
                        remove(key, self.hidden_members(key, *holds, 0));
                    }
                },
                Change::Put { key, value } => {
                    remove(key, self.hidden_members(key, *holds, value.len()));
                }
                Change::Expect { key, heads } => {
                    let mut found = standing(&self.dag, &self.chains, key);
                    let mut heads = heads.clone();
                    found.sort_unstable();
                    heads.sort_unstable();
                    bug!(expected_among_others => {
                        let among = heads.iter().all(|head| found.contains(head));
                        if among && !heads.is_empty() { found.clone_from(&heads) }
                    });
                    if found != heads {
                        return Err(WriteError::NotFound { key: key.clone() });
                    }
                }
                Change::Invite { node } if self.membership.was_invited(node) => {
                    return Err(WriteError::AlreadyInvited(*node));
                }
                Change::Mirror { node } if self.membership.may_hold(node) => {
                    return Err(WriteError::AlreadyInvited(*node));
                }
                Change::Mirror { node }
                    if self.membership.get(node).is_some()
                        && !self.membership.may_readmit(author, node) =>
                {
                    return Err(WriteError::RemovedForGood(*node));
                }
                Change::Remove { node } if !self.membership.may_remove(author, node) => {
                    return Err(WriteError::MayNotRemove(*node));
                }
                _ => {}
            }
            if changes.len() + removed.len() > 2 * MAX_OPS {
                return Err(WriteError::TooMuch(TooMuch::Ops));
            }
        }
        Ok(removed)
    }

    /// Returns the set members at `key` that a register or counter hides. Returns none if they and
    /// the new value of `value_bytes` bytes would fill more than half an entry. The write then
    /// succeeds, but the conflict remains.
    fn hidden_members(&self, key: &Bytes, holds: Option<Type>, value_bytes: usize) -> Vec<Vec<u8>> {
        if !matches!(holds, Some(Type::Register | Type::Counter)) {
            return Vec::new();
        }
        let members = members(&self.dag, key);
        let bytes: usize = members.iter().map(|member| key.len() + member.len()).sum();
        if members.len() > MAX_OPS / 2 || bytes + value_bytes > MAX_BODY_BYTES / 2 {
            return Vec::new();
        }
        members
    }

    /// Translates `changes` into operations, in order. `holds` is the current type at each change's
    /// key, `again` lists the keys that more than one change names, and `members` lists the set
    /// members to remove implicitly.
    fn ops<'a>(
        &self,
        author: NodeId,
        changes: &'a [Change],
        (holds, again): (&[Option<Type>], &[&[u8]]),
        members: &'a [MemberRemoval],
    ) -> Result<Vec<Op<'a>>, WriteError> {
        let mut ops: Vec<Op<'a>> = Vec::with_capacity(changes.len() + members.len());
        let mut members = members.iter().peekable();
        for ((at, change), holds) in changes.iter().enumerate().zip(holds) {
            while let Some((_, key, member)) = members.next_if(|(by, ..)| *by == at) {
                ops.push(Op::SetRemove { key, member });
            }
            // Only a change to a repeated key needs to consider the earlier operations.
            let is_again = change.key().is_some_and(|key| again.binary_search(&&key[..]).is_ok());
            let earlier = if is_again { ops.len() } else { 0 };
            if let Change::Add { key, delta } = change
                && is_emptied(key, &ops[..earlier])
                && !self.has_unread_of_its_own()
            {
                self.expect(key, Type::Counter)?;
                // Only an entry's last operation on a key takes effect, so replace the delete and
                // the addition with one operation that sets the counter.
                ops.retain(|op| !is_of_value(key, op));
                ops.push(self.counter_at(author, key, *delta, &ops)?);
                continue;
            }
            ops.push(match change {
                Change::Put { key, value } => match kind_after(*holds, key, &ops[..earlier]) {
                    Some(Type::Counter) => self.set_counter(author, key, value, &ops[..earlier])?,
                    Some(holds @ Type::Set) => {
                        let wanted = Type::Register;
                        return Err(WriteError::WrongType { key: key.clone(), holds, wanted });
                    }
                    Some(Type::Register) | None => Op::Put { key, value },
                },
                // A set is deleted by removing its members.
                Change::Delete { .. } if *holds == Some(Type::Set) => continue,
                Change::Delete { key } => Op::Delete { key },
                Change::Add { key, .. } if self.has_unread_of_its_own() => {
                    return Err(WriteError::Unread { key: key.clone() });
                }
                Change::Add { key, delta } => {
                    self.expect(key, Type::Counter)?;
                    let total = self.own_total(author, key, &ops[..earlier]).checked_add(*delta);
                    let total = total.ok_or(WriteError::Overflow { key: key.clone() })?;
                    Op::Add { key, delta: *delta, total }
                }
                Change::SetAdd { key, member } => {
                    self.expect(key, Type::Set)?;
                    Op::SetAdd { key, member }
                }
                Change::SetRemove { key, member } => {
                    self.expect(key, Type::Set)?;
                    let heads = self.dag.heads(&SlotName::member(key, member));
                    if !heads.iter().any(|head| head.kind == Kind::SetAdd) {
                        let (key, member) = (key.clone(), member.clone());
                        return Err(match kind(&self.dag, &key) {
                            Some(_) => WriteError::NotInSet { key, member },
                            None => WriteError::NotFound { key },
                        });
                    }
                    Op::SetRemove { key, member }
                }
                Change::Invite { node } => Op::Invite { node: *node },
                Change::Mirror { node } => Op::Mirror { node: *node },
                // Key operations are added when the entry is encrypted, and preconditions were
                // checked earlier.
                Change::Seal { .. } | Change::RotateKey | Change::Expect { .. } => continue,
                Change::NewKey { replaces, chain } => Op::NewKey { replaces: *replaces, chain },
                Change::Revoke { key, height } => Op::Revoke { key: *key, height: *height },
                Change::Remove { node } => {
                    ops.extend(self.removal(author, node));
                    continue;
                }
            });
        }
        Ok(ops)
    }

    /// Returns the operations that remove `node`. They end the chain of each of its keys, or that of
    /// `author` if the node leaves.
    fn removal<'a>(&self, author: NodeId, node: &NodeId) -> impl Iterator<Item = Op<'a>> {
        let leaves = self.membership.node_of(&author) == *node;
        self.membership.keys_of(node).filter(move |key| !leaves || *key == author).map(|node| {
            let chain = self.chains.of(&node);
            let height = chain.map_or(0, |chain| chain.height());
            let hash = chain.and_then(|chain| chain.hash_at(height));
            Op::Remove { node, height, hash: hash.unwrap_or(Hash::ZERO) }
        })
    }

    /// Fails if `key` holds a type other than `wanted`.
    fn expect(&self, key: &Bytes, wanted: Type) -> Result<(), WriteError> {
        match kind(&self.dag, key) {
            Some(holds) if holds != wanted => {
                Err(WriteError::WrongType { key: key.clone(), holds, wanted })
            }
            _ => Ok(()),
        }
    }

    /// Returns the addition that sets the counter at `key` to the decimal number in `value`.
    fn set_counter<'a>(
        &self,
        author: NodeId,
        key: &'a Bytes,
        value: &[u8],
        earlier: &[Op<'_>],
    ) -> Result<Op<'a>, WriteError> {
        if self.has_unread_of_its_own() {
            return Err(WriteError::Unread { key: key.clone() });
        }
        let text = core::str::from_utf8(value).ok();
        let number = text.and_then(|text| text.trim_ascii().parse().ok());
        let number: i64 = number.ok_or_else(|| {
            let (holds, wanted) = (Type::Counter, Type::Register);
            WriteError::WrongType { key: key.clone(), holds, wanted }
        })?;
        self.counter_at(author, key, number, earlier)
    }

    /// Returns the addition that sets the counter at `key` to `number`.
    fn counter_at<'a>(
        &self,
        author: NodeId,
        key: &'a Bytes,
        number: i64,
        earlier: &[Op<'_>],
    ) -> Result<Op<'a>, WriteError> {
        let total = i128::from(self.own_total(author, key, earlier));
        let delta = i128::from(number) - (self.others_total(author, key) + total);
        bug!(counter_is_set_beside_its_own => let delta = delta + total);
        let fits = i64::try_from(delta).ok().zip(i64::try_from(total + delta).ok());
        let (delta, total) = fits.ok_or_else(|| WriteError::Overflow { key: key.clone() })?;
        Ok(Op::Add { key, delta, total })
    }

    /// Returns the sum of all other authors' additions to the counter at `key`.
    fn others_total(&self, author: NodeId, key: &[u8]) -> i128 {
        if kind(&self.dag, key) != Some(Type::Counter) {
            return 0;
        }
        let heads = self.dag.heads(&SlotName::value(key));
        let others =
            heads.iter().filter(|head| head.kind == Kind::Add && !self.is_by(head, author));
        others.map(|head| i128::from(head.total)).sum()
    }

    /// Returns the sum of `author`'s additions to the counter at `key`, including earlier
    /// operations of the same write. It is zero if the counter reads as deleted.
    fn own_total(&self, author: NodeId, key: &[u8], earlier: &[Op<'_>]) -> i64 {
        bug!(counter_adds_from_zero => return 0);
        let in_this_write = earlier.iter().rev().find_map(|op| match op {
            Op::Add { key: of, total, .. } if *of == key => Some(*total),
            Op::Delete { key: of } if *of == key => Some(0),
            _ => None,
        });
        bug!(last_addition_alone_counts => let in_this_write = None);
        let heads = self.dag.heads(&SlotName::value(key));
        let counts = heads.first().is_some_and(|winner| winner.kind == Kind::Add);
        let own = heads.iter().find(|head| self.is_by(head, author) && head.kind == Kind::Add);
        in_this_write.or_else(|| own.filter(|_| counts).map(|head| head.total)).unwrap_or(0)
    }

    /// Returns the other authors' heads that `ops` replace. A counter addition does not replace
    /// other additions, since each holds only its own author's total.
    fn parents(&self, author: NodeId, ops: &[Op<'_>]) -> Vec<Link> {
        let mut parents = Vec::new();
        let is_addition = |op: &&Op<'_>| matches!(op, Op::Add { .. });
        for adds in [false, true] {
            let some = ops.iter().filter(|op| is_addition(op) == adds);
            let mut slots: Vec<SlotName> = some.filter_map(slot_of).collect();
            slots.sort_unstable();
            self.dag.heads_of(&slots, |heads| {
                bug!(only_the_winner_is_cited =>
                    let heads = heads[..heads.len().min(1)].to_vec().into());
                let others = heads.iter().filter(|head| !self.is_by(head, author));
                let replaced = others.filter(|head| !adds || head.kind != Kind::Add);
                parents.extend(replaced.map(|head| self.link(head)));
            });
        }
        parents
    }

    fn is_by(&self, head: &Write, author: NodeId) -> bool {
        self.chains.chain(head.place.author).author() == author
    }
}

/// Returns the type at `key` after the `earlier` operations of the same write, given that it was
/// `holds` before. A set that those operations delete still counts as a set.
fn kind_after(holds: Option<Type>, key: &[u8], earlier: &[Op<'_>]) -> Option<Type> {
    bug!(number_replaces_counter => return holds.filter(|kind| *kind == Type::Set));
    let in_this_write = earlier.iter().rev().find_map(|op| match op {
        Op::Add { key: of, .. } if *of == key => Some(Some(Type::Counter)),
        Op::Put { key: of, .. } if *of == key => Some(Some(Type::Register)),
        Op::Delete { key: of } if *of == key => Some(None),
        _ => None,
    });
    in_this_write.unwrap_or(holds)
}

/// Returns whether an operation overwrites or deletes the value at `key`.
fn empties(key: &[u8], op: &Op<'_>) -> bool {
    matches!(op, Op::Put { key: of, .. } | Op::Delete { key: of } if *of == key)
}

/// Returns whether the write's last operation on `key` so far overwrites or deletes its value.
fn is_emptied(key: &[u8], earlier: &[Op<'_>]) -> bool {
    let last = earlier.iter().rev().find(|op| is_of_value(key, op));
    last.is_some_and(|op| empties(key, op))
}

/// Returns whether an operation targets the register or counter at `key`, as opposed to a set
/// member.
fn is_of_value(key: &[u8], op: &Op<'_>) -> bool {
    matches!(op, Op::Put { key: of, .. } | Op::Delete { key: of } | Op::Add { key: of, .. } if *of == key)
}
