//! A write is refused for a reason that the reference has, or is the entry that the reference says: what it does, what it
//! cites, its clock, under which key it is sealed and who is given that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::entry::{Entry, Link, MAX_HANDOUTS, Newcomers, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::machine::NodeId;
use quorate_core::seal::Plain;
use quorate_core::store::{Change, Outcome};

use super::keeper::Keeper;
use super::marks::{asked, refused};
use super::reference::draft::{Draft, Under};
use super::reference::keys::{Gift, opened};
use super::reference::{Act, Deed, Known, Slot};

/// What is sealed is padded to so many bytes.
const PADDED_BYTES: usize = 128;

impl Keeper {
    pub(super) fn write(&mut self, changes: &[Change]) {
        self.judge();
        self.reached.extend(changes.iter().map(asked));
        let mut out = Vec::new();
        let result = self.store.write(&self.identity, changes, self.wall, &mut out);
        let draft = Draft::new(&self.reference, &self.seen.heads, changes, self.wall);
        let shown = &changes[..changes.len().min(4)];
        if let Err(error) = result {
            assert!(
                draft.refused.contains(&error),
                "refused as {error:?}, not {:?}: {shown:?}",
                draft.refused
            );
            assert!(out.is_empty(), "a refused write changes something");
            self.reached.insert(refused(&error));
            // What turns out too long has had a timestamp.
            self.reference.clock =
                self.reference.clock.max(self.store.clock().last().min(self.next_clock()));
            return;
        }
        assert!(draft.refused.is_empty(), "not refused as {:?}: {shown:?}", draft.refused);
        let known = self.written(&out);
        assert_eq!(result, Ok(known.entry.link()));
        self.judge_deeds(&known, &draft);
        self.judge_cover(&known, &draft);
        self.judge_citations(&known, &draft.writes);
        self.absorb_own(&out, &[known]);
    }

    fn next_clock(&self) -> Hlc {
        Hlc((self.wall.0 << 16).max(self.reference.clock.0 + 1))
    }

    /// The entry that this node has just written.
    fn written(&self, out: &[Outcome]) -> Arc<Known> {
        let Some(Outcome::Stored { entry, .. }) = out.first() else {
            panic!("a write is not stored")
        };
        assert_eq!(
            Entry::decode(entry.bytes().clone()).as_ref(),
            Ok(entry),
            "others read what was written"
        );
        assert!(self.store.is_signed(entry));
        assert_eq!(entry.header().hlc, self.next_clock(), "the clock of a write");
        let plain = self.store.keyring().open(entry);
        Known::new(entry.clone(), &plain.as_ref().map(Plain::ops).unwrap_or_default(), true)
    }

    fn judge_deeds(&self, known: &Known, draft: &Draft<'_>) {
        let (mut writes, mut stated) = (BTreeMap::new(), Vec::new());
        for deed in &known.deeds {
            match deed {
                Deed::Writes(slot, act) => drop(writes.insert(slot, act)),
                Deed::States(act) => stated.push(*act),
                Deed::Gives(_) | Deed::Seals(_) => {}
            }
        }
        assert_eq!(
            writes,
            draft.writes.iter().map(|(slot, act)| (slot, act)).collect::<BTreeMap<_, _>>(),
            "what is written"
        );
        assert_eq!(stated, draft.stated, "what is stated");
        for op in known.entry.ops() {
            match op {
                Op::Remove { node, height, hash } => {
                    assert_eq!(Some(hash), self.reference.hash((node, height)));
                }
                Op::Sealed { text, .. } => {
                    assert!(text.len() >= PADDED_BYTES, "a short text is not padded");
                }
                Op::Invite { .. } | Op::Mirror { .. } | Op::Keys { .. } => {}
                _ => assert_eq!(draft.under, Under::Nothing, "something is written in the clear"),
            }
        }
    }

    fn judge_cover(&self, known: &Known, draft: &Draft<'_>) {
        let (reference, gifts) = (&self.reference, gifts(known));
        let epoch = match draft.under {
            Under::Nothing => {
                return assert!(gifts.is_empty() && known.epoch().is_none(), "a write is sealed");
            }
            Under::Known(epoch) => {
                self.judge_handouts(&gifts, &draft.guests);
                epoch
            }
            Under::New(newcomers) => {
                let [gift] = gifts[..] else {
                    panic!("{} keys where one epoch begins", gifts.len())
                };
                let staying = reference
                    .members
                    .keys()
                    .filter(|it| reference.is_active(it) && !draft.gone.contains(it));
                let readers: BTreeSet<NodeId> = staying.chain(&draft.guests).copied().collect();
                assert_eq!(
                    (gift.begins, &gift.to),
                    (Some(newcomers), &readers),
                    "how an epoch begins, and for whom"
                );
                assert!(
                    reference.gifts.iter().all(|it| it.epoch != gift.epoch),
                    "a key is used again"
                );
                let past = if newcomers == Newcomers::ReadAll {
                    reference.keys()
                } else {
                    BTreeSet::new()
                };
                assert_eq!(
                    opened(gift.opens.iter().copied().collect(), reference.gifts.iter()),
                    past,
                    "what a new key opens"
                );
                gift.epoch
            }
        };
        assert_eq!(
            known.epoch(),
            (!draft.writes.is_empty()).then_some(epoch),
            "under which key it is sealed"
        );
    }

    /// Keys are given to those alone who should have them, and all of them if there is room.
    fn judge_handouts(&self, gifts: &[&Gift], whom: &BTreeSet<NodeId>) {
        assert!(
            gifts.iter().all(|gift| gift.begins.is_none() && gift.to.is_subset(whom)),
            "{gifts:?} for {whom:?}"
        );
        for node in whom {
            let given: BTreeSet<Hash> =
                gifts.iter().filter(|gift| gift.to.contains(node)).map(|gift| gift.epoch).collect();
            let owed = self.reference.owed(node);
            assert!(given.is_subset(&owed), "{node:?} is given {given:?}, and lacks {owed:?}");
            let has = opened(given, self.reference.gifts.iter());
            assert!(
                gifts.len() == MAX_HANDOUTS || owed.is_subset(&has),
                "{node:?} is left without {owed:?}"
            );
        }
    }

    /// It cites the last of each author that it replaces; and with a key, the removals that are not settled.
    fn judge_citations(&self, known: &Known, writes: &[(Slot, Act)]) {
        let (reference, mut cited) = (&self.reference, Vec::new());
        for (slot, act) in writes {
            let heads = self.seen.heads.0.get(slot).into_iter().flatten();
            cited.extend(
                heads
                    .filter(|it| !matches!(act, Act::Total(_)) || it.total().is_none())
                    .map(|it| it.link),
            );
        }
        if !gifts(known).is_empty() {
            let removals = reference
                .stated()
                .into_iter()
                .filter(|it| it.removes().is_some() && it.seq > reference.mark(it.by));
            cited.extend(removals.map(|it| reference.held[&(it.by, it.seq)].known.entry.link()));
        }
        cited.sort_unstable();
        let last: BTreeMap<NodeId, Link> = cited
            .into_iter()
            .filter(|it| it.author != reference.me)
            .map(|it| (it.author, it))
            .collect();
        assert_eq!(
            known.header().parents,
            last.into_values().collect::<Vec<_>>(),
            "what a write cites"
        );
    }

    pub(super) fn hand_out(&mut self) {
        self.judge();
        let (reference, mut out) = (&self.reference, Vec::new());
        let readers: BTreeSet<NodeId> =
            reference.members.keys().copied().filter(|it| reference.is_active(it)).collect();
        let is_owed = readers.iter().any(|node| !reference.owed(node).is_empty());
        let silence = reference.silence(self.wall).filter(|_| is_owed);
        assert_eq!(
            self.store.hand_out(&self.identity, self.wall, &mut out).err(),
            silence,
            "why no key is handed out"
        );
        assert_eq!(!out.is_empty(), is_owed && silence.is_none(), "whether a key is handed out");
        if !out.is_empty() {
            self.reached.insert("a key is handed out");
            let known = self.written(&out);
            self.judge_handouts(&gifts(&known), &readers);
            self.judge_citations(&known, &[]);
            self.absorb_own(&out, &[known]);
        }
    }
}

fn gifts(known: &Known) -> Vec<&Gift> {
    known
        .deeds
        .iter()
        .filter_map(|deed| if let Deed::Gives(gift) = deed { Some(gift) } else { None })
        .collect()
}
