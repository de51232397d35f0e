//! Computes the exact effects of a list of changes, or all reasons to refuse it.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::entry::Newcomers;
use quorate_core::hash::Hash;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::{self, State};
use quorate_core::store::{Change, TooMuch, WriteError};
use quorate_core::value::Type;

use super::{DRIFT_MS, Head, Heads, ReferenceAction, Slot, StoreReference};

/// The limits of `docs/protocols/entry.md`. `SEALING_BYTES` is the overhead of encryption,
/// including the tag.
pub(in crate::stores) const OPS_MAX: usize = 1024;
pub(in crate::stores) const KEY_MAX_BYTES: usize = 1024;
pub(in crate::stores) const BODY_MAX_BYTES: usize = 256 << 10;
pub(in crate::stores) const SEALING_BYTES: usize = (12 << 10) + 16;

/// The key with which a write is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stores) enum Encryption {
    Nothing,
    Known(Hash),
    New(Newcomers),
}

/// The evaluated effects of a list of changes.
#[derive(Debug)]
pub(in crate::stores) struct EntryDraft<'a> {
    reference: &'a StoreReference,
    heads: &'a Heads,
    pub(in crate::stores) writes: Vec<(Slot, ReferenceAction)>,
    pub(in crate::stores) stated: Vec<membership::Act>,
    pub(in crate::stores) under: Encryption,
    /// The nodes that the write invites (`guests`), and the other members that it removes (`gone`).
    pub(in crate::stores) guests: BTreeSet<NodeId>,
    pub(in crate::stores) gone: BTreeSet<NodeId>,
    pub(in crate::stores) refused: Vec<WriteError>,
}

impl StoreReference {
    /// Returns the reason why this node cannot write at all now, if any.
    pub(in crate::stores) fn write_blocker(&self, wall: WallTime) -> Option<WriteError> {
        let own = || self.waiting.values().filter(|it| it.known.header().author == self.me);
        let ahead_ms = self.clock.wall().0.saturating_sub(wall.0);
        match (self.members.get(&self.me).map(|me| me.state), own().min_by_key(|it| it.known.at()))
        {
            (None, _) => Some(WriteError::NotAMember),
            (Some(State::Removed), _) => Some(WriteError::Removed),
            (Some(State::Forked), _) => Some(WriteError::Forked),
            (Some(State::Mirror), _) => Some(WriteError::Mirror),
            (_, Some(first)) if first.is_sheltered && self.lacks_before(first.known.header()) => {
                Some(WriteError::Lost { seq: self.top(self.me) + 1, waiting: own().count() as u64 })
            }
            (_, Some(_)) => Some(WriteError::CatchingUp),
            (_, None) => (ahead_ms > DRIFT_MS).then_some(WriteError::ClockAhead { ahead_ms }),
        }
    }
}

impl<'a> EntryDraft<'a> {
    pub(in crate::stores) fn new(
        reference: &'a StoreReference,
        heads: &'a Heads,
        changes: &[Change],
        wall: WallTime,
    ) -> EntryDraft<'a> {
        let mut draft = EntryDraft {
            reference,
            heads,
            writes: Vec::new(),
            stated: Vec::new(),
            under: Encryption::Nothing,
            guests: BTreeSet::new(),
            gone: BTreeSet::new(),
            refused: reference.write_blocker(wall).into_iter().collect(),
        };
        if draft.refused.is_empty() {
            for change in changes {
                let refused = draft.change(change).err();
                draft.refused.extend(refused);
            }
            draft.seal(changes);
            draft.measure();
        }
        draft
    }

    fn change(&mut self, change: &Change) -> Result<(), WriteError> {
        match change {
            Change::Put { key, value } => self.put(key, value)?,
            Change::Delete { key } => match self.heads.kind(key) {
                None => return Err(WriteError::NotFound { key: key.clone() }),
                Some(Type::Set) => self.leave(key, self.heads.members(key)),
                Some(_) => {
                    self.settle_types(key, 0);
                    self.writes.push(((key.clone(), None), ReferenceAction::Delete));
                }
            },
            Change::Add { key, delta } => self.add(key, *delta)?,
            Change::SetAdd { key, member } => {
                self.wants(key, Type::Set)?;
                self.writes.push(((key.clone(), Some(member.clone())), ReferenceAction::Join));
            }
            Change::SetRemove { key, member } => {
                self.wants(key, Type::Set)?;
                self.heads.kind(key).ok_or(WriteError::NotFound { key: key.clone() })?;
                if !self.heads.members(key).contains(member) {
                    return Err(WriteError::NotInSet { key: key.clone(), member: member.clone() });
                }
                self.leave(key, vec![member.clone()]);
            }
            Change::Expect { key, heads } => {
                let mut heads = heads.clone();
                heads.sort_unstable();
                if heads != self.heads.head_hashes(key) {
                    return Err(WriteError::NotFound { key: key.clone() });
                }
            }
            Change::Invite { node } | Change::Mirror { node } | Change::Remove { node } => {
                self.state(change, *node)?;
            }
            Change::Seal { .. } | Change::RotateKey => {}
            Change::NewKey { .. } | Change::Revoke { .. } => {
                unreachable!("only the scenario `key_rotation` changes keys")
            }
        }
        Ok(())
    }

    fn state(&mut self, change: &Change, node: NodeId) -> Result<(), WriteError> {
        let EntryDraft { reference, .. } = *self;
        let (me, of) = (reference.members[&reference.me], reference.members.get(&node));
        let act = match (change, of.map(|of| of.state)) {
            (Change::Invite { .. }, None | Some(State::Mirror)) => {
                self.guests.insert(node);
                membership::Act::Invite(node)
            }
            (Change::Invite { .. }, _)
            | (Change::Mirror { .. }, Some(State::Active | State::Mirror)) => {
                return Err(WriteError::AlreadyInvited(node));
            }
            (Change::Mirror { .. }, Some(_)) if !reference.may_readmit(node) => {
                return Err(WriteError::RemovedForGood(node));
            }
            (Change::Mirror { .. }, _) => membership::Act::Mirror(node),
            _ if node == reference.me || of.is_some_and(|of| me.depth < of.depth) => {
                self.gone
                    .extend((node != reference.me && reference.is_active(&node)).then_some(node));
                membership::Act::Remove { node, height: reference.height(node) }
            }
            _ => return Err(WriteError::MayNotRemove(node)),
        };
        self.stated.push(act);
        Ok(())
    }

    fn wants(&self, key: &Bytes, wanted: Type) -> Result<(), WriteError> {
        let other = self.heads.kind(key).filter(|holds| *holds != wanted);
        other.map_or(Ok(()), |holds| Err(WriteError::WrongType { key: key.clone(), holds, wanted }))
    }

    /// Returns this write's latest effect on the value at `key`.
    fn so_far(&self, key: &Bytes) -> Option<&ReferenceAction> {
        self.writes
            .iter()
            .rfind(|((of, member), _)| of == key && member.is_none())
            .map(|(_, act)| act)
    }

    fn leave(&mut self, key: &Bytes, members: Vec<Bytes>) {
        self.writes.extend(
            members.into_iter().map(|it| ((key.clone(), Some(it)), ReferenceAction::Leave)),
        );
    }

    /// Removes the set that a register or counter hides, if the removal fits into half an entry.
    fn settle_types(&mut self, key: &Bytes, value_bytes: usize) {
        let members = self.heads.members(key);
        let bytes = value_bytes + members.iter().map(|it| key.len() + it.len()).sum::<usize>();
        if members.len() <= OPS_MAX / 2 && bytes <= BODY_MAX_BYTES / 2 {
            self.leave(key, members);
        }
    }

    fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<(), WriteError> {
        let wrong =
            |holds| WriteError::WrongType { key: key.clone(), holds, wanted: Type::Register };
        let is_counter = match (self.so_far(key), self.heads.kind(key)) {
            (Some(act), _) => matches!(act, ReferenceAction::Total(_)),
            (None, Some(Type::Set)) => return Err(wrong(Type::Set)),
            (None, holds) => holds == Some(Type::Counter),
        };
        self.settle_types(key, value.len());
        if !is_counter {
            self.writes.push(((key.clone(), None), ReferenceAction::Put(value.clone())));
            return Ok(());
        }
        self.has_read_its_own(key)?;
        let number =
            std::str::from_utf8(value).ok().and_then(|text| text.trim().parse::<i64>().ok());
        let number = number.ok_or(wrong(Type::Counter))?;
        self.count(key, |others, _| i128::from(number) - others)
    }

    fn add(&mut self, key: &Bytes, delta: i64) -> Result<(), WriteError> {
        self.has_read_its_own(key)?;
        self.wants(key, Type::Counter)?;
        if matches!(self.so_far(key), Some(ReferenceAction::Put(_) | ReferenceAction::Delete)) {
            self.writes.retain(|((of, member), _)| of != key || member.is_some());
            return self.count(key, |others, _| i128::from(delta) - others);
        }
        self.count(key, |_, own| own + i128::from(delta))
    }

    fn has_read_its_own(&self, key: &Bytes) -> Result<(), WriteError> {
        let is_read = self.reference.chain(self.reference.me).all(|(_, applied)| applied.is_read);
        if is_read { Ok(()) } else { Err(WriteError::Unread { key: key.clone() }) }
    }

    /// Sets this node's total for a counter to `to(others' total, own total)`.
    fn count(&mut self, key: &Bytes, to: impl Fn(i128, i128) -> i128) -> Result<(), WriteError> {
        let is_counter = self.heads.kind(key) == Some(Type::Counter);
        let sum = |own: bool| -> i128 {
            let heads = self.heads.value(key).into_iter().filter(|_| is_counter);
            heads
                .filter(|it| (it.link.author == self.reference.me) == own)
                .filter_map(Head::total)
                .sum()
        };
        let own = if let Some(ReferenceAction::Total(total)) = self.so_far(key) {
            (*total).into()
        } else {
            sum(true)
        };
        let total = to(sum(false), own);
        let total = i64::try_from(total - own).and(i64::try_from(total));
        let total = total.map_err(|_| WriteError::Overflow { key: key.clone() })?;
        self.writes.push(((key.clone(), None), ReferenceAction::Total(total)));
        Ok(())
    }

    /// Chooses the key. A writer uses the newest epoch if it has that key and no non-member may
    /// have it; otherwise it starts a new epoch.
    fn seal(&mut self, changes: &[Change]) {
        let EntryDraft { reference, .. } = *self;
        let requested =
            changes.iter().rfind(|it| matches!(it, Change::Seal { .. } | Change::RotateKey));
        self.under = match (requested, reference.newest()) {
            (Some(Change::Seal { newcomers }), _) => Encryption::New(*newcomers),
            (Some(_), Some((_, newcomers))) => Encryption::New(newcomers),
            (Some(_), None) => return self.refused.push(WriteError::NotSealed),
            (None, Some((epoch, newcomers))) => {
                let closes = newcomers == Newcomers::ReadFromNow && !self.guests.is_empty();
                let is_spent =
                    || reference.may_have(epoch).iter().any(|it| !reference.is_active(it));
                let needs_key = !self.writes.is_empty() || !self.guests.is_empty();
                let lacks = needs_key && (is_spent() || !reference.keys().contains(&epoch));
                if closes || lacks || !self.gone.is_empty() {
                    Encryption::New(newcomers)
                } else {
                    Encryption::Known(epoch)
                }
            }
            (None, None) => Encryption::Nothing,
        };
    }

    /// Checks the size limits. Only registers are measured, because only their writes approach the
    /// byte limit in these scenarios.
    fn measure(&mut self) {
        let counted = |bytes: usize| bytes + (bytes.max(1).ilog2() as usize / 7 + 1);
        let (mut bytes, mut are_keys) = (counted(self.writes.len()) - self.writes.len(), true);
        for ((key, member), act) in &self.writes {
            let is_key = |it: &Bytes| (1..=KEY_MAX_BYTES).contains(&it.len());
            are_keys &= is_key(key) && member.iter().all(is_key);
            bytes += if let ReferenceAction::Put(value) = act {
                1 + counted(key.len()) + counted(value.len())
            } else {
                0
            };
        }
        let (all, is_sealed) =
            (self.writes.len() + self.stated.len(), self.under != Encryption::Nothing);
        let is_empty = all == 0 && !matches!(self.under, Encryption::New(_));
        let too_much = [
            (TooMuch::Ops, is_empty || OPS_MAX < if is_sealed { self.writes.len() } else { all }),
            (TooMuch::Key, !are_keys),
            (TooMuch::Bytes, bytes + usize::from(is_sealed) * SEALING_BYTES > BODY_MAX_BYTES),
        ];
        self.refused.extend(
            too_much.into_iter().filter(|(_, is)| *is).map(|(what, _)| WriteError::TooMuch(what)),
        );
    }
}
