//! Checks writes against the reference model. A write is refused for one of the model's reasons, or
//! produces the predicted entry: its operations, dependencies, timestamp, encryption key and key
//! recipients.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::entry::{Entry, Link, MAX_HANDOUTS, Newcomers, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::seal::Plain;
use quorate_core::store::{Change, Outcome};

use super::marks::{asked, refused};
use super::reference::draft::{Encryption, EntryDraft};
use super::reference::keys::{KeyGrant, opened};
use super::reference::{OpEffect, PlainEntry, ReferenceAction, Slot};
use super::store_machine::StoreMachine;

/// Minimum length of a ciphertext after padding, in bytes.
const PADDED_BYTES: usize = 128;

impl StoreMachine {
    pub(super) fn write(&mut self, changes: &[Change]) {
        self.judge();
        self.reached.extend(changes.iter().map(asked));
        let mut out = Vec::new();
        let result = self.store.write(&self.identity, changes, self.wall, &mut out);
        let draft = EntryDraft::new(&self.reference, &self.seen.heads, changes, self.wall);
        let sample = &changes[..changes.len().min(4)];
        if let Err(error) = result {
            assert!(
                draft.refused.contains(&error),
                "a write may be refused only for a reason that the model has: found {error:?}, \
                 expected one of {:?}, for the changes {sample:?}",
                draft.refused
            );
            assert!(out.is_empty(), "a refused write must have no effect: it produced outcomes");
            self.reached.insert(refused(&error));
            // A write that turns out too large has already consumed a timestamp.
            self.reference.clock =
                self.reference.clock.max(self.store.clock().last().min(self.next_clock()));
            return;
        }
        assert!(
            draft.refused.is_empty(),
            "an invalid write must be refused: expected one of {:?}, but {sample:?} was accepted",
            draft.refused
        );
        let plain = self.written(&out);
        assert_eq!(
            result,
            Ok(plain.entry.link()),
            "a write must report the entry that it has stored"
        );
        self.judge_deeds(&plain, &draft);
        self.judge_cover(&plain, &draft);
        self.judge_citations(&plain, &draft.writes);
        self.absorb_own(&out, &[plain]);
    }

    fn next_clock(&self) -> Hlc {
        Hlc((self.wall.0 << 16).max(self.reference.clock.0 + 1))
    }

    /// Checks and returns the entry that this node has just written.
    fn written(&self, out: &[Outcome]) -> Arc<PlainEntry> {
        let Some(Outcome::Stored { entry, .. }) = out.first() else {
            panic!("an accepted write must be stored: its first outcome is not `Stored`")
        };
        assert_eq!(
            Entry::decode(entry.bytes().clone()).as_ref(),
            Ok(entry),
            "a written entry must decode (left) to itself (right)"
        );
        assert!(self.store.is_signed(entry), "a written entry must have its author's signature");
        assert_eq!(
            entry.header().hlc,
            self.next_clock(),
            "a write's timestamp (left) must match the model (right)"
        );
        let plain = self.store.keyring().open(entry);
        PlainEntry::new(entry.clone(), &plain.as_ref().map_or_default(Plain::ops), true)
    }

    fn judge_deeds(&self, plain: &PlainEntry, draft: &EntryDraft<'_>) {
        let (mut writes, mut stated) = (SortedMap::new(), Vec::new());
        for deed in &plain.deeds {
            match deed {
                OpEffect::Writes(slot, act) => drop(writes.insert(slot, act)),
                OpEffect::States(act) => stated.push(*act),
                OpEffect::Gives(_) | OpEffect::Seals(_) => {}
            }
        }
        assert_eq!(
            writes,
            draft.writes.iter().map(|(slot, act)| (slot, act)).collect::<SortedMap<_, _>>(),
            "an entry's writes (left) must match the model (right)"
        );
        assert_eq!(
            stated, draft.stated,
            "an entry's membership changes (left) must match the model (right)"
        );
        for op in plain.entry.ops() {
            match op {
                Op::Remove { node, height, hash } => {
                    assert_eq!(
                        Some(hash),
                        self.reference.hash((node, height)),
                        "a removal must cite the chain that the remover has"
                    );
                }
                Op::Sealed { text, .. } => {
                    assert!(
                        text.len() >= PADDED_BYTES,
                        "a ciphertext must be padded to the minimum length: this one is shorter"
                    );
                }
                Op::Invite { .. } | Op::Mirror { .. } | Op::Keys { .. } => {}
                _ => assert_eq!(
                    draft.under,
                    Encryption::Nothing,
                    "an encrypted store must not write plaintext operations: this entry has one"
                ),
            }
        }
    }

    fn judge_cover(&self, plain: &PlainEntry, draft: &EntryDraft<'_>) {
        let (reference, gifts) = (&self.reference, gifts(plain));
        let epoch = match draft.under {
            Encryption::Nothing => {
                return assert!(
                    gifts.is_empty() && plain.epoch().is_none(),
                    "an unencrypted store must not encrypt or distribute keys: this entry does"
                );
            }
            Encryption::Known(epoch) => {
                self.judge_handouts(&gifts, &draft.guests);
                epoch
            }
            Encryption::New(newcomers) => {
                let [gift] = gifts[..] else {
                    panic!(
                        "an entry that starts a key epoch must distribute exactly one key: found {}",
                        gifts.len()
                    )
                };
                let staying = reference
                    .members
                    .keys()
                    .filter(|it| reference.is_active(it) && !draft.gone.contains(it));
                let readers: BTreeSet<NodeId> = staying.chain(&draft.guests).copied().collect();
                assert_eq!(
                    (gift.begins, &gift.to),
                    (Some(newcomers), &readers),
                    "a new epoch's (policy, recipients) (left) must match the model (right)"
                );
                assert!(
                    reference.gifts.iter().all(|it| it.epoch != gift.epoch),
                    "a new epoch must have a new key: an earlier one was reused"
                );
                let past = if newcomers == Newcomers::ReadAll {
                    reference.keys()
                } else {
                    SortedSet::new()
                };
                assert_eq!(
                    opened(gift.opens.iter().copied().collect(), reference.gifts.iter()),
                    past,
                    "the earlier epochs that a new key unlocks (left) must match the model (right)"
                );
                gift.epoch
            }
        };
        assert_eq!(
            plain.epoch(),
            (!draft.writes.is_empty()).then_some(epoch),
            "the epoch that encrypts a write (left) must match the model (right)"
        );
    }

    /// Checks that keys go only to nodes that need them, and that all needed keys are sent if the
    /// entry has space.
    fn judge_handouts(&self, gifts: &[&KeyGrant], recipients: &BTreeSet<NodeId>) {
        assert!(
            gifts.iter().all(|gift| gift.begins.is_none() && gift.to.is_subset(recipients)),
            "existing keys may go only to the expected members: expected recipients within {recipients:?}, found {gifts:?}"
        );
        for node in recipients {
            let given: SortedSet<Hash> =
                gifts.iter().filter(|gift| gift.to.contains(node)).map(|gift| gift.epoch).collect();
            let owed = self.reference.owed(node);
            assert!(
                given.is_subset(&owed),
                "a member may get only keys that it needs: {node:?} got {given:?}, and needs {owed:?}"
            );
            let has = opened(given, self.reference.gifts.iter());
            assert!(
                gifts.len() == MAX_HANDOUTS || owed.is_subset(&has),
                "a member must get all keys that it needs: {node:?} did not get all of {owed:?}"
            );
        }
    }

    /// Checks that an entry depends on the latest write of each author that it replaces and, if it
    /// distributes a key, on all removals above the base checkpoint.
    fn judge_citations(&self, plain: &PlainEntry, writes: &[(Slot, ReferenceAction)]) {
        let (reference, mut cited) = (&self.reference, Vec::new());
        for (slot, act) in writes {
            let heads = self.seen.heads.0.get(slot).into_iter().flatten();
            cited.extend(
                heads
                    .filter(|it| !matches!(act, ReferenceAction::Total(_)) || it.total().is_none())
                    .map(|it| it.link),
            );
        }
        if !gifts(plain).is_empty() {
            let removals = reference
                .stated()
                .into_iter()
                .filter(|it| it.removes().is_some() && it.seq > reference.mark(it.by));
            cited.extend(removals.map(|it| reference.held[&(it.by, it.seq)].known.entry.link()));
        }
        cited.sort_unstable();
        let last: SortedMap<NodeId, Link> = cited
            .into_iter()
            .filter(|it| it.author != reference.me)
            .map(|it| (it.author, it))
            .collect();
        assert_eq!(
            plain.header().parents,
            last.into_values().collect::<Vec<_>>(),
            "an entry's dependencies (left) must match the model (right)"
        );
    }

    pub(super) fn hand_out(&mut self) {
        self.judge();
        let (reference, mut out) = (&self.reference, Vec::new());
        let readers: BTreeSet<NodeId> =
            reference.members.keys().copied().filter(|it| reference.is_active(it)).collect();
        let is_owed = readers.iter().any(|node| !reference.owed(node).is_empty());
        let silence = reference.write_blocker(self.wall).filter(|_| is_owed);
        assert_eq!(
            self.store.hand_out(&self.identity, self.wall, &mut out).err(),
            silence,
            "the error of a key distribution (left) must match the model (right)"
        );
        assert_eq!(
            !out.is_empty(),
            is_owed && silence.is_none(),
            "keys must be distributed (left) exactly when a member needs one and the node can write (right)"
        );
        if !out.is_empty() {
            self.reached.insert("a key is handed out");
            let plain = self.written(&out);
            self.judge_handouts(&gifts(&plain), &readers);
            self.judge_citations(&plain, &[]);
            self.absorb_own(&out, &[plain]);
        }
    }
}

fn gifts(plain: &PlainEntry) -> Vec<&KeyGrant> {
    plain
        .deeds
        .iter()
        .filter_map(|deed| if let OpEffect::Gives(gift) = deed { Some(gift) } else { None })
        .collect()
}
