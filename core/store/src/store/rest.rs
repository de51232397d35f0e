//! The store at a checkpoint: what it would settle, what of it lasts, and how the store comes to rest on it.
//!
//! The protocol's story is in [`crate::checkpoint`]. There is one way to come to rest, whoever takes it: a
//! node that held everything, one that was sent a snapshot, one that reads its log again. What lasts
//! takes the place of all that was held up to the marks, and what is held above them stays.
//!
//! Two stable checkpoints, of which neither covers the other, are rare: it takes two halves of a mesh that
//! each believe the other absent. They are merged then, as replicated sets are.

mod sealed;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::cow::CowMap;
use quorate_machine::{NodeId, WallTime};

use super::settle::Incoming;
use super::{Outcome, Store};
use crate::checkpoint::{self, Certificate, Effect, Mark, Retained, covers};
use crate::hash::Hash;
use crate::membership::Act;
use crate::sigchain::{AuthorNo, Chain, Meta, Settled};

pub use sealed::Readers;

/// What a store rests on.
#[derive(Clone, Debug, Default)]
pub struct Rest {
    /// The stable checkpoints, none of which covers another: one, but for rare cases.
    pub certificates: Vec<Certificate>,
    /// Up to where they settle each chain together.
    pub marks: Vec<Mark>,
}

impl Rest {
    /// Rests on `certificate` as well, or instead.
    pub fn add(&mut self, certificate: Certificate) {
        let marks = &certificate.checkpoint.marks;
        self.certificates.retain(|known| !covers(marks, &known.checkpoint.marks));
        self.certificates.push(certificate);
        // Of those that stay, as after a restart: one that goes may have told another story of a chain.
        let all = self.certificates.iter().map(|one| &one.checkpoint.marks);
        self.marks = all.fold(Vec::new(), |all, marks| checkpoint::together(&all, marks));
    }

    /// The checkpoint, if it is one.
    #[must_use]
    pub fn single(&self) -> Option<&Certificate> {
        if let [certificate] = &self.certificates[..] { Some(certificate) } else { None }
    }
}

impl Store {
    /// What it rests on.
    #[must_use]
    pub fn rest(&self) -> &Rest {
        &self.rest
    }

    /// When the checkpoint was made that it rests on, if that passed `node` over for its absence.
    #[must_use]
    pub fn passed_over(&self, node: &NodeId) -> Option<WallTime> {
        let checkpoints = self.rest.certificates.iter().map(|one| &one.checkpoint);
        checkpoints.filter(|one| one.absent.contains(node)).map(|one| one.at).max()
    }

    /// Whether the place `seq` of `author`'s chain is settled.
    #[must_use]
    pub fn is_settled(&self, author: &NodeId, seq: u64) -> bool {
        self.chains.of(author).is_some_and(|chain| seq <= chain.mark())
    }

    /// Up to where a checkpoint could settle each chain now: all that is held and counts, but for entries
    /// that cite what is not there, and those that cite these. What an entry replaces must be settled with
    /// it, or it would go on replacing where it was kept, and no more where it was forgotten. So must its author's
    /// invitation, or a snapshot would show entries of a stranger.
    #[must_use]
    pub fn marks(&self) -> Vec<Mark> {
        self.marks_until(None)
    }

    /// The same of what was written until then, if that is given.
    #[must_use]
    pub fn marks_until(&self, until: Option<WallTime>) -> Vec<Mark> {
        let height = |chain: &Chain| match until {
            Some(until) => chain.height_at(until).max(chain.mark()),
            None => chain.height(),
        };
        let mut heights: Vec<u64> = self.chains.iter().map(height).collect();
        let invitations = self.open_invitations();
        while self.lower(&mut heights, &invitations) {}
        let marks = self.chains.by_author().filter_map(|chain| {
            let height = heights[self.chains.find(&chain.author())?.0 as usize];
            let (hash, hlc) = (chain.hash_at(height)?, chain.hlc_at(height)?);
            Some(Mark { author: chain.author(), height, hash, hlc })
        });
        marks.collect()
    }

    /// Where those were invited of whom nothing is settled yet; chains go by their numbers.
    fn open_invitations(&self) -> BTreeMap<usize, (usize, u64)> {
        let mut invitations = BTreeMap::new();
        bug!(guests_are_settled_before_their_invitation => return invitations);
        for ((by, seq, _), act) in self.membership.acts() {
            if let Act::Invite(guest) = act
                && self.membership.get(&guest).is_some_and(|it| it.depth > 0 && it.invited_by == by)
                && let (Some(guest), Some(by)) = (self.chains.find(&guest), self.chains.find(&by))
                && self.chains.chain(guest).mark() == 0
            {
                invitations.entry(guest.0 as usize).or_insert((by.0 as usize, seq));
            }
        }
        invitations
    }

    /// Lowers `heights` to below the entries that cite what lies above them, or whose invitation does; whether there were any.
    fn lower(&self, heights: &mut [u64], invitations: &BTreeMap<usize, (usize, u64)>) -> bool {
        let mut lowered = false;
        for (at, chain) in self.chains.iter().enumerate() {
            let open = |seq: &u64| {
                let parents = chain.get(*seq).map_or(&[][..], |meta| meta.parents());
                parents.iter().any(|parent| {
                    // What lies above a cut has no effect, so neither has citing it.
                    self.chains.counts(*parent) && parent.seq > heights[parent.author.0 as usize]
                })
            };
            let is_early = invitations.get(&at).is_some_and(|(by, seq)| *seq > heights[*by]);
            if let Some(seq) = (chain.mark() + 1..=heights[at]).find(|seq| is_early || open(seq)) {
                heights[at] = seq - 1;
                lowered = true;
            }
        }
        lowered
    }

    /// Whether all that `marks` settle is held here, or was.
    #[must_use]
    pub fn holds(&self, marks: &[Mark]) -> bool {
        let held = |mark: &Mark, chain: &Chain| {
            chain.hash_at(mark.height) == Some(mark.hash) || mark.height < chain.mark()
        };
        marks.iter().all(|mark| self.chains.of(&mark.author).is_some_and(|chain| held(mark, chain)))
    }

    /// Whether this node can sign a checkpoint with these marks: it holds all that they settle, nothing of it
    /// was cut off here, and nothing that is settled would be open again.
    #[must_use]
    pub fn vouches_for(&self, marks: &[Mark]) -> bool {
        let counts = |mark: &Mark| self.tip(&mark.author).height >= mark.height;
        let counts = |mark: &Mark| counts(mark) || bug!(cut_off_entries_are_signed_for);
        self.holds(marks) && marks.iter().all(counts) && covers(marks, &self.rest.marks)
    }

    /// What lasts of the entries up to `marks`, all of which are held, and were [read](Store::readers_of): else
    /// only what lasts at the marks that this store rests on can be told.
    #[must_use]
    pub fn lasting(&self, marks: &[Mark]) -> Vec<Retained> {
        let mut heights = alloc::vec![(0, 0); self.chains.iter().count()];
        for (at, mark) in marks.iter().enumerate() {
            if let Some(number) = self.chains.find(&mark.author) {
                heights[number.0 as usize] = (at as u32, mark.height);
            }
        }
        let mut effects: Vec<(u32, u64, u16, Effect)> = Vec::new();
        let up_to = |author: AuthorNo| heights[author.0 as usize].1;
        self.dag.standing_at(up_to, &self.chains, |name, write| {
            let (author, _) = heights[write.place.author.0 as usize];
            effects.push((author, write.place.seq, write.op, Effect::Stands(name.clone(), write)));
        });
        let stated = self.stated_up_to(marks).into_iter();
        effects.extend(stated.map(|(at, seq, op, act)| (at, seq, op, Effect::States(act))));
        for (author, seq, op, effect) in self.lasting_sealed(marks) {
            if let Ok(at) = marks.binary_search_by(|mark| mark.author.cmp(&author)) {
                effects.push((at as u32, seq, op, effect));
            }
        }
        self.gathered(marks, effects)
    }

    /// How many entries would be forgotten if all rested on `marks`, all of which are held and were read; and how many bytes
    /// those have.
    #[must_use]
    pub fn replaced_until(&self, marks: &[Mark]) -> (u64, u64) {
        let up_to = |author: &NodeId| checkpoint::height(marks, author);
        let heights: Vec<u64> = self.chains.iter().map(|chain| up_to(&chain.author())).collect();
        let (mut lasting, mut last) = (BTreeSet::new(), None);
        let height = |author: AuthorNo| heights[author.0 as usize];
        self.dag.standing_at(height, &self.chains, |_, write| {
            // What was written together lies side by side.
            if last.replace(write.place) != Some(write.place) {
                lasting.insert((write.place.author.0 as usize, write.place.seq));
            }
        });
        let number = |author: &NodeId| self.chains.find(author).map(|number| number.0 as usize);
        let stated = self.stated_up_to(marks).into_iter();
        let stated = stated.map(|(at, seq, ..)| (marks[at as usize].author, seq));
        let sealed = self.lasting_sealed(marks).into_iter().map(|(author, seq, ..)| (author, seq));
        lasting.extend(stated.chain(sealed).filter_map(|(by, seq)| Some((number(&by)?, seq))));
        let all = self.chains.iter().enumerate().flat_map(|(author, chain)| {
            let height = heights[author];
            let held = chain.held_from(1).take_while(move |(seq, _)| *seq <= height);
            held.map(move |(seq, meta)| ((author, seq), u64::from(meta.bytes)))
        });
        let gone = all.filter(|(place, _)| !lasting.contains(place));
        gone.fold((0, 0), |(entries, bytes), (_, more)| (entries + 1, bytes + more))
    }

    /// What was stated about members up to `marks`, all of which are held.
    #[must_use]
    pub fn stated(&self, marks: &[Mark]) -> Vec<Retained> {
        let stated = self.stated_up_to(marks).into_iter();
        let effects = stated.map(|(at, seq, op, act)| (at, seq, op, Effect::States(act)));
        self.gathered(marks, effects.collect())
    }

    fn stated_up_to(&self, marks: &[Mark]) -> Vec<(u32, u64, u16, Act)> {
        let stated = self.membership.acts().filter_map(|((author, seq, op), act)| {
            let at = marks.binary_search_by(|mark| mark.author.cmp(&author)).ok()?;
            (seq <= marks[at].height).then_some((at as u32, seq, op, act))
        });
        stated.collect()
    }

    /// Puts together what lasts of each entry.
    fn gathered(&self, marks: &[Mark], mut effects: Vec<(u32, u64, u16, Effect)>) -> Vec<Retained> {
        // Of an entry that has not been read something may be known all the same: that goes first.
        effects.sort_unstable_by_key(|(author, seq, op, effect)| {
            (*author, *seq, *op, matches!(effect, Effect::Hidden(_)))
        });
        effects.dedup_by_key(|(author, seq, op, _)| (*author, *seq, *op));
        let mut lasting: Vec<Retained> = Vec::new();
        for (author, seq, op, effect) in effects {
            match lasting.last_mut() {
                Some(last) if (last.author, last.seq) == (author, seq) => {
                    last.effects.push((op, effect));
                }
                _ => {
                    let chain = self.chains.of(&marks[author as usize].author);
                    let meta = chain.and_then(|chain| chain.get(seq)).expect("what lasts is held");
                    let effects = alloc::vec![(op, effect)];
                    lasting.push(Retained { author, seq, meta: meta.settled(), effects });
                }
            }
        }
        lasting
    }

    /// Whether `retained` leaves out something that is known here to have been stated up to `marks` about
    /// members. That lasts always, so then somebody signed in the place of others.
    #[must_use]
    pub fn omits_members(&self, marks: &[Mark], retained: &[Retained]) -> bool {
        let stated: BTreeMap<_, _> = checkpoint::acts(marks, retained).collect();
        self.membership.acts().any(|(at, act)| {
            let (author, seq, _) = at;
            let chain = self.chains.of(&author);
            let at_mark = marks.binary_search_by(|mark| mark.author.cmp(&author));
            let mark = at_mark.ok().map(|at| &marks[at]).filter(|mark| seq <= mark.height);
            // Of a chain that tells another story there, nothing is known.
            let same = mark.is_some_and(|mark| {
                let hash = chain.and_then(|chain| chain.hash_at(mark.height));
                hash.is_none_or(|hash| hash == mark.hash)
            });
            same && stated.get(&at) != Some(&act)
        })
    }

    /// Comes to rest on a stable checkpoint. `retained` is what lasts of it, if that came from elsewhere;
    /// else all of it is held here. Whatever is held above it stays, first of all what nobody else has.
    pub fn rest_on(
        &mut self,
        certificate: Certificate,
        retained: Option<Vec<Retained>>,
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) {
        let others = &certificate.checkpoint.marks;
        let retained = retained.map(|mut retained| {
            self.recall(others, &mut retained);
            retained
        });
        let retained = match retained {
            None => self.lasting(&checkpoint::together(&self.rest.marks, others)),
            Some(retained) if covers(others, &self.rest.marks) => retained,
            Some(retained) => {
                let mine = (&self.rest.marks[..], self.lasting(&self.rest.marks));
                checkpoint::merge(mine, (others, retained))
            }
        };
        Arc::make_mut(&mut self.rest).add(certificate);
        self.settle_on(retained, wall, out);
    }

    /// What it rests on was read from its log, with what lasts of that.
    pub fn restore_rest(
        &mut self,
        certificates: Vec<Certificate>,
        retained: Vec<Retained>,
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) {
        self.applied += retained.len() as u64;
        let rest = Arc::make_mut(&mut self.rest);
        certificates.into_iter().for_each(|certificate| rest.add(certificate));
        self.settle_on(retained, wall, out);
    }

    /// Puts `retained` in the place of all that is held up to the marks.
    fn settle_on(&mut self, retained: Vec<Retained>, wall: WallTime, out: &mut Vec<Outcome>) {
        let rest = Arc::clone(&self.rest);
        let marks = &rest.marks;
        let numbers: Vec<AuthorNo> = marks.iter().map(|mark| self.number(mark.author)).collect();
        let acts: Vec<_> = checkpoint::acts(marks, &retained).collect();
        let (unread, keys) =
            (self.take_sealed(marks, &retained), checkpoint::keys(marks, &retained));
        let mut entries: Vec<CowMap<u64, _>> = alloc::vec![CowMap::new(); marks.len()];
        let mut standing = Vec::new();
        for (n, one) in retained.into_iter().enumerate() {
            let at = one.author as usize;
            standing.extend(checkpoint::renumbered(&one, numbers[at]));
            let ops = one.effects.iter().map(|(op, _)| *op).collect();
            let mut meta = one.meta;
            meta.sealed = unread.get(&n).copied();
            entries[at].insert(one.seq, (meta, ops));
        }
        for ((mark, number), retained) in marks.iter().zip(&numbers).zip(entries) {
            let Mark { height, hash, hlc, .. } = *mark;
            if !bug!(checkpoints_leave_the_clock_behind) {
                self.clock.observe(hlc);
            }
            let settled = Settled { height, hash, hlc, retained };
            let gone = self.chains.chain_mut(*number).rest_on(settled);
            out.extend(gone.into_iter().map(Outcome::Forgotten));
            self.moved_tips.insert(mark.author);
        }
        self.rest_sealed(&keys);
        let chains = &self.chains;
        let stays =
            |author: &NodeId, seq: u64| chains.of(author).is_some_and(|chain| above(chain, seq));
        let membership = Arc::make_mut(&mut self.membership);
        membership.rest_on(checkpoint::settled(marks), acts.into_iter(), stays);
        let mut moved = membership.evaluate();
        moved.extend(marks.iter().map(|mark| mark.author));
        // Where chains are cut decides which writes count: first those, then the slots.
        for author in &moved {
            let number = self.number(*author);
            let cut = self.cut_of(author);
            if self.chains.set_cut(number, cut) {
                out.push(Outcome::Cut { author: *author, cut });
            }
        }
        let chains = &self.chains;
        let settled = |place: crate::sigchain::Place| !above(chains.chain(place.author), place.seq);
        let mut changed = self.dag.rest_on(settled, standing, chains);
        bug!(snapshots_are_not_watched => changed.clear());
        out.extend((!changed.is_empty()).then_some(Outcome::Changed(changed)));
        out.push(Outcome::Members);
        let mut queue: VecDeque<Incoming> = core::mem::take(&mut self.strays).into();
        moved.sort_unstable();
        moved.dedup();
        for author in moved {
            self.moved_tips.insert(author);
            self.release_settled(author, &mut queue, out);
            self.release_above(author, &mut queue, out);
        }
        self.settle(queue, wall, out);
    }

    /// Drops what waits at places that are settled, and lets go what waited for a place that is here now.
    fn release_settled(
        &mut self,
        author: NodeId,
        queue: &mut VecDeque<Incoming>,
        out: &mut Vec<Outcome>,
    ) {
        let (mark, held) =
            self.chains.of(&author).map_or((0, 0), |chain| (chain.mark(), chain.held()));
        let waiting = self.orphans.of(author, 0).map(|orphan| orphan.entry.header().seq);
        for seq in waiting.take_while(|seq| *seq <= mark).collect::<Vec<u64>>() {
            let orphan = self.orphans.remove(author, seq);
            out.extend(orphan.map(|orphan| Outcome::Forgotten(orphan.position)));
        }
        bug!(snapshots_leave_orphans_waiting => return);
        while let Some(orphan) = self.orphans.released_up_to(author, held) {
            queue.push_back(Incoming::again(orphan));
        }
    }

    /// The entries that last of the checkpoint it rests on, after the one at `after` (the number of its
    /// author's mark, and its place): their log positions, lengths and lasting operations.
    pub fn retained(
        &self,
        after: Option<(u32, u64)>,
    ) -> impl Iterator<Item = (u64, usize, &[u16])> {
        self.settled(after).map(|(_, meta, ops)| (meta.position, meta.bytes as usize, ops))
    }

    /// The same entries, with the places by which they are ordered.
    pub fn settled(
        &self,
        after: Option<(u32, u64)>,
    ) -> impl Iterator<Item = ((u32, u64), &Meta, &[u16])> {
        let (first, place) = after.unwrap_or((0, 0));
        self.rest.marks.iter().enumerate().skip(first as usize).flat_map(move |(at, mark)| {
            let from = if at == first as usize { place.saturating_add(1) } else { 0 };
            let settled = self.chains.of(&mark.author).and_then(Chain::settled);
            settled.into_iter().flat_map(move |settled| {
                let entries = settled.retained.range(from..);
                entries.map(move |(seq, (meta, ops))| ((at as u32, *seq), meta, &ops[..]))
            })
        })
    }

    /// The log position of the entry with this hash, if it is held and was applied.
    #[must_use]
    pub fn position_of(&self, author: &NodeId, seq: u64, hash: &Hash) -> Option<u64> {
        let meta = self.chains.of(author)?.get(seq)?;
        (meta.hash == *hash).then_some(meta.position)
    }

    /// When each member was last heard of, by its latest entry, or by the one that invited it.
    #[must_use]
    pub fn last_seen(&self) -> BTreeMap<NodeId, WallTime> {
        let mut seen: BTreeMap<NodeId, WallTime> = BTreeMap::new();
        let mut note = |node: NodeId, at: Option<crate::hlc::Hlc>| {
            let at = at.unwrap_or_default().wall();
            seen.entry(node).and_modify(|seen| *seen = at.max(*seen)).or_insert(at);
        };
        for ((author, seq, _), act) in self.membership.acts() {
            if let crate::membership::Act::Invite(node) = act
                && !bug!(silent_guests_count_as_absent)
            {
                note(node, self.chains.of(&author).and_then(|chain| chain.hlc_at(seq)));
            }
        }
        for chain in self.chains.iter() {
            note(chain.author(), chain.hlc_at(chain.height()));
        }
        seen
    }
}

/// Whether the entry at `seq` is held above what is settled.
fn above(chain: &Chain, seq: u64) -> bool {
    seq > chain.mark() && chain.get(seq).is_some()
}
