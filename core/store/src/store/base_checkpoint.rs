//! The store's base checkpoint: choosing a checkpoint's marks, computing its retained entries, and
//! applying it.
//!
//! [`crate::checkpoint`] describes the protocol. The same code applies a checkpoint on a node that
//! has all entries, on one that received a snapshot, and on one that replays its log. The retained
//! entries replace everything up to the marks, and entries above the marks are preserved.
//!
//! Two stable checkpoints of which neither covers the other are rare. They require two halves of a
//! mesh that each consider the other absent. They are then merged like replicated sets.

mod sealed;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::cow::CowMap;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, WallTime};

use super::validation::Incoming;
use super::{Outcome, Store};
use crate::checkpoint::{self, Certificate, Effect, Mark, Retained, covers};
use crate::hash::Hash;
use crate::membership::{Act, Member, Membership};
use crate::sigchain::{AuthorNo, Chain, Meta, Settled};

pub use sealed::Readers;

/// A store's base checkpoint, below which history has been pruned.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct BaseCheckpoint {
    /// The stable checkpoints that form the base. None covers another, and there is rarely more
    /// than one.
    pub certificates: Vec<Certificate>,
    /// The combined marks of those checkpoints.
    pub marks: Vec<Mark>,
}

impl BaseCheckpoint {
    /// Adds `certificate` to the base, replacing the checkpoints that it covers.
    pub fn add(&mut self, certificate: Certificate) {
        let marks = &certificate.checkpoint.marks;
        self.certificates.retain(|other| !covers(marks, &other.checkpoint.marks));
        self.certificates.push(certificate);
        // Recompute from the remaining checkpoints, as a restart would. A dropped one may have had
        // a different branch of a chain.
        let all = self.certificates.iter().map(|one| &one.checkpoint.marks);
        self.marks = all.fold(Vec::new(), |all, marks| checkpoint::together(&all, marks));
    }

    /// Returns the checkpoint's certificate, if the base consists of exactly one.
    #[must_use]
    pub fn single(&self) -> Option<&Certificate> {
        if let [certificate] = &self.certificates[..] { Some(certificate) } else { None }
    }
}

impl Store {
    /// Returns the store's base checkpoint.
    #[must_use]
    pub fn rest(&self) -> &BaseCheckpoint {
        &self.rest
    }

    /// Returns the time of the base checkpoint, if it lists `node` as absent.
    #[must_use]
    pub fn passed_over(&self, node: &NodeId) -> Option<WallTime> {
        let checkpoints = self.rest.certificates.iter().map(|one| &one.checkpoint);
        let lists =
            |absent: &[NodeId]| self.membership.keys_of(node).any(|it| absent.contains(&it));
        checkpoints.filter(|one| lists(&one.absent)).map(|one| one.at).max()
    }

    /// Returns whether the base checkpoint covers entry `seq` of `author`'s chain.
    #[must_use]
    pub fn is_settled(&self, author: &NodeId, seq: u64) -> bool {
        self.chains.of(author).is_some_and(|chain| seq <= chain.mark())
    }

    /// Returns the highest marks that a checkpoint could have now. They cover all valid stored
    /// entries, except those that directly or indirectly cite a missing entry. An entry must be
    /// covered together with the writes that it replaces. Otherwise it would still replace them on
    /// nodes that retain it, but not on nodes that pruned it. Its author's invitation must be
    /// covered too, or a snapshot would contain entries by a non-member.
    #[must_use]
    pub fn marks(&self) -> Vec<Mark> {
        self.marks_until(None)
    }

    /// Like [`Store::marks`], but covers only the entries written up to `until`, if that is given.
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

    /// Returns the positions of the statements that admit each author that the base checkpoint does
    /// not cover yet. Chains are identified by author number.
    fn open_invitations(&self) -> SortedMap<usize, Vec<(usize, u64)>> {
        let (members, mut invited) = (&self.membership, SortedMap::new());
        for ((by, seq, _), act) in members.acts() {
            let is_inviter = |it: &Member| it.depth > 0 && it.invited_by == members.node_of(&by);
            if let Act::Invite(guest) = act
                && members.get(&guest).is_some_and(is_inviter)
                && self.chains.of(&by).is_some_and(|chain| chain.counts(seq))
            {
                invited.entry(guest).or_insert((by, seq));
            }
        }
        let number = |author: &NodeId| self.chains.find(author).map(|number| number.0 as usize);
        let open = self.chains.iter().enumerate().filter(|(_, chain)| chain.mark() == 0);
        let admissions = |author: NodeId| {
            let node = members.node_of(&author);
            let introduction = (node != author).then(|| members.introduction(&author)).flatten();
            let all = invited.get(&node).copied().into_iter().chain(introduction);
            all.filter_map(|(by, seq)| Some((number(&by)?, seq))).collect()
        };
        open.map(|(at, chain)| (at, admissions(chain.author()))).collect()
    }

    /// Lowers `heights` to exclude the entries whose citations, or whose author's invitation, lie
    /// above `heights`. Returns whether any height changed.
    fn lower(
        &self,
        heights: &mut [u64],
        invitations: &SortedMap<usize, Vec<(usize, u64)>>,
    ) -> bool {
        let mut lowered = false;
        for (at, chain) in self.chains.iter().enumerate() {
            let open = |seq: &u64| {
                let parents = chain.get(*seq).map_or(&[][..], |meta| meta.parents());
                parents.iter().any(|parent| {
                    // Ignore citations of entries above a cut, which have no effect.
                    self.chains.counts(*parent) && parent.seq > heights[parent.author.0 as usize]
                })
            };
            let mut admissions = invitations.get(&at).into_iter().flatten();
            let is_early = admissions.any(|(by, seq)| *seq > heights[*by]);
            if let Some(seq) = (chain.mark() + 1..=heights[at]).find(|seq| is_early || open(seq)) {
                heights[at] = seq - 1;
                lowered = true;
            }
        }
        lowered
    }

    /// Returns whether this node has, or has already pruned, all entries that `marks` cover.
    #[must_use]
    pub fn holds(&self, marks: &[Mark]) -> bool {
        let has_mark = |mark: &Mark, chain: &Chain| {
            chain.hash_at(mark.height) == Some(mark.hash) || mark.height < chain.mark()
        };
        marks
            .iter()
            .all(|mark| self.chains.of(&mark.author).is_some_and(|chain| has_mark(mark, chain)))
    }

    /// Returns whether this node can sign a checkpoint with these marks: it has all covered
    /// entries, none of them is cut off here, and the marks cover the current base.
    #[must_use]
    pub fn vouches_for(&self, marks: &[Mark]) -> bool {
        let counts = |mark: &Mark| self.tip(&mark.author).height >= mark.height;
        self.holds(marks) && marks.iter().all(counts) && covers(marks, &self.rest.marks)
    }

    /// Computes the retained entries for `marks`. All covered entries must be stored and
    /// [decrypted](Store::readers_of). Without decryption, the result is correct only for the marks
    /// of the current base.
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
        for (author, seq, op, effect) in self.retained_sealed(marks) {
            if let Ok(at) = marks.binary_search_by(|mark| mark.author.cmp(&author)) {
                effects.push((at as u32, seq, op, effect));
            }
        }
        self.group_by_entry(marks, effects)
    }

    /// Returns the number and total size in bytes of the entries that a checkpoint at `marks` would
    /// prune. All covered entries must be stored and decrypted.
    #[must_use]
    pub fn replaced_until(&self, marks: &[Mark]) -> (u64, u64) {
        let up_to = |author: &NodeId| checkpoint::height(marks, author);
        let heights: Vec<u64> = self.chains.iter().map(|chain| up_to(&chain.author())).collect();
        let (mut lasting, mut last) = (SortedSet::new(), None);
        let height = |author: AuthorNo| heights[author.0 as usize];
        self.dag.standing_at(height, &self.chains, |_, write| {
            // Writes of the same entry tend to be adjacent, so skip repeated insertions.
            if last.replace(write.place) != Some(write.place) {
                lasting.insert((write.place.author.0 as usize, write.place.seq));
            }
        });
        let number = |author: &NodeId| self.chains.find(author).map(|number| number.0 as usize);
        let stated = self.stated_up_to(marks).into_iter();
        let stated = stated.map(|(at, seq, ..)| (marks[at as usize].author, seq));
        let sealed = self.retained_sealed(marks).into_iter().map(|(author, seq, ..)| (author, seq));
        lasting.extend(stated.chain(sealed).filter_map(|(by, seq)| Some((number(&by)?, seq))));
        let all = self.chains.iter().enumerate().flat_map(|(author, chain)| {
            let height = heights[author];
            let metas = chain.held_from(1).take_while(move |(seq, _)| *seq <= height);
            metas.map(move |(seq, meta)| ((author, seq), u64::from(meta.bytes)))
        });
        let replaced = all.filter(|(position, _)| !lasting.contains(position));
        replaced.fold((0, 0), |(entries, bytes), (_, more)| (entries + 1, bytes + more))
    }

    /// Returns the membership statements up to `marks`. All covered entries must be stored.
    #[must_use]
    pub fn stated(&self, marks: &[Mark]) -> Vec<Retained> {
        let stated = self.stated_up_to(marks).into_iter();
        let effects = stated.map(|(at, seq, op, act)| (at, seq, op, Effect::States(act)));
        self.group_by_entry(marks, effects.collect())
    }

    fn stated_up_to(&self, marks: &[Mark]) -> Vec<(u32, u64, u16, Act)> {
        let stated = self.membership.acts().filter_map(|((author, seq, op), act)| {
            let at = marks.binary_search_by(|mark| mark.author.cmp(&author)).ok()?;
            (seq <= marks[at].height).then_some((at as u32, seq, op, act))
        });
        stated.collect()
    }

    /// Groups retained operations by entry.
    fn group_by_entry(
        &self,
        marks: &[Mark],
        mut effects: Vec<(u32, u64, u16, Effect)>,
    ) -> Vec<Retained> {
        // An operation of an undecrypted entry may be known anyway. Sort the known effect first, so
        // that it survives deduplication.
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
                    let meta =
                        chain.and_then(|chain| chain.get(seq)).expect("a retained entry is stored");
                    let effects = alloc::vec![(op, effect)];
                    lasting.push(Retained { author, seq, meta: meta.settled(), effects });
                }
            }
        }
        lasting
    }

    /// Returns whether `retained` omits a membership statement up to `marks` that this node knows.
    /// Such statements are always retained, so an omission means that the checkpoint was signed by
    /// the wrong set of members.
    #[must_use]
    pub fn omits_members(&self, marks: &[Mark], retained: &[Retained]) -> bool {
        !self.omitted_statements(marks, retained).is_empty()
    }

    /// Returns whether a checkpoint must be refused because it [omits](Store::omits_members)
    /// membership statements.
    ///
    /// If this node's copy of a chain ends below the mark, it may be another branch, which the
    /// checkpoint rightly lacks. No fork proof can settle that, because the others have pruned
    /// their branch. The checkpoint is then accepted if a majority has signed it even with the
    /// omitted statements counted.
    #[must_use]
    pub fn distrusts_signers(&self, certificate: &Certificate, retained: &[Retained]) -> bool {
        let marks = &certificate.checkpoint.marks;
        let omitted = self.omitted_statements(marks, retained);
        let is_same_branch =
            |author: &NodeId| self.hash_at(author, checkpoint::height(marks, author)).is_some();
        if omitted.is_empty() || omitted.keys().any(|(author, ..)| is_same_branch(author)) {
            return !omitted.is_empty();
        }
        let mut statements = omitted;
        statements.extend(checkpoint::acts(marks, retained));
        let mut members = Membership::new(self.founding().founder);
        members.rest_on(checkpoint::covered_heights(marks), statements.into_iter(), |_, _| false);
        members.evaluate();
        let active = || members.iter().filter(|(node, _)| members.is_active(node));
        let signed =
            active().filter(|(node, _)| certificate.has_signed(&members.current_key(node)));
        2 * signed.count() <= active().count()
    }

    fn omitted_statements(
        &self,
        marks: &[Mark],
        retained: &[Retained],
    ) -> SortedMap<(NodeId, u64, u16), Act> {
        let stated: SortedMap<_, _> = checkpoint::acts(marks, retained).collect();
        let omitted = self.membership.acts().filter(|(at, act)| {
            let (author, seq, _) = *at;
            let chain = self.chains.of(&author);
            let at_mark = marks.binary_search_by(|mark| mark.author.cmp(&author));
            let mark = at_mark.ok().map(|at| &marks[at]).filter(|mark| seq <= mark.height);
            // Ignore a chain of which this node has a different branch at the mark.
            let same = mark.is_some_and(|mark| {
                let hash = chain.and_then(|chain| chain.hash_at(mark.height));
                hash.is_none_or(|hash| hash == mark.hash)
            });
            same && stated.get(at) != Some(act)
        });
        omitted.collect()
    }

    /// Applies a stable checkpoint. `retained` holds its retained entries if they came in a
    /// snapshot. Otherwise all covered entries must be stored here. Entries above the checkpoint
    /// are preserved, in particular those that no other node has.
    pub fn rest_on(
        &mut self,
        certificate: Certificate,
        retained: Option<Vec<Retained>>,
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) {
        let others = &certificate.checkpoint.marks;
        let retained = retained.map(|mut retained| {
            self.reuse_decrypted(others, &mut retained);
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
        self.install_retained(retained, wall, out);
    }

    /// Restores the base checkpoint and its retained entries from the log.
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
        self.install_retained(retained, wall, out);
    }

    /// Replaces all entries up to the base's marks with `retained`.
    fn install_retained(
        &mut self,
        retained: Vec<Retained>,
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) {
        let rest = Arc::clone(&self.rest);
        let marks = &rest.marks;
        let numbers: Vec<AuthorNo> = marks.iter().map(|mark| self.number(mark.author)).collect();
        let acts: Vec<_> = checkpoint::acts(marks, &retained).collect();
        let (unread, keys) =
            (self.take_sealed(marks, &retained), checkpoint::keys(marks, &retained));
        let mut entries: Vec<CowMap<u64, _>> = alloc::vec![CowMap::new(); marks.len()];
        let mut writes = Vec::new();
        for (n, one) in retained.into_iter().enumerate() {
            let at = one.author as usize;
            writes.extend(checkpoint::renumbered(&one, numbers[at]));
            let ops = one.effects.iter().map(|(op, _)| *op).collect();
            let mut meta = one.meta;
            meta.sealed = unread.get(&n).copied();
            entries[at].insert(one.seq, (meta, ops));
        }
        for ((mark, number), retained) in marks.iter().zip(&numbers).zip(entries) {
            let Mark { height, hash, hlc, .. } = *mark;
            self.clock.observe(hlc);
            let checkpointed = Settled { height, hash, hlc, retained };
            let dropped = self.chains.chain_mut(*number).rest_on(checkpointed);
            out.extend(dropped.into_iter().map(Outcome::Forgotten));
            self.moved_tips.insert(mark.author);
        }
        self.apply_checkpoint_to_keyring(&keys);
        let chains = &self.chains;
        let stays =
            |author: &NodeId, seq: u64| chains.of(author).is_some_and(|chain| above(chain, seq));
        let membership = Arc::make_mut(&mut self.membership);
        membership.rest_on(checkpoint::covered_heights(marks), acts.into_iter(), stays);
        let mut moved = membership.evaluate();
        moved.extend(marks.iter().map(|mark| mark.author));
        // Update the cuts before the slots, because the cuts decide which writes are valid.
        for author in &moved {
            let number = self.number(*author);
            let cut = self.cut_of(author);
            if self.chains.set_cut(number, cut) {
                out.push(Outcome::Cut { author: *author, cut });
            }
        }
        let chains = &self.chains;
        let checkpointed = |position: crate::sigchain::ChainPosition| {
            !above(chains.chain(position.author), position.seq)
        };
        let mut changed = self.dag.rest_on(checkpointed, writes, chains);
        bug!(snapshots_are_not_watched => changed.clear());
        out.extend((!changed.is_empty()).then_some(Outcome::Changed(changed)));
        out.push(Outcome::Members);
        let mut queue: VecDeque<Incoming> = core::mem::take(&mut self.strays).into();
        moved.sort_unstable();
        moved.dedup();
        for author in moved {
            self.moved_tips.insert(author);
            self.release_checkpointed(author, &mut queue, out);
            self.release_above(author, &mut queue, out);
        }
        self.process_queue(queue, wall, out);
    }

    /// Drops `author`'s orphans that the checkpoint covers, and releases the orphans whose
    /// dependency is now present.
    fn release_checkpointed(
        &mut self,
        author: NodeId,
        queue: &mut VecDeque<Incoming>,
        out: &mut Vec<Outcome>,
    ) {
        let (mark, height) =
            self.chains.of(&author).map_or((0, 0), |chain| (chain.mark(), chain.held()));
        let waiting = self.orphans.of(author, 0).map(|orphan| orphan.entry.header().seq);
        for seq in waiting.take_while(|seq| *seq <= mark).collect::<Vec<u64>>() {
            let orphan = self.orphans.remove(author, seq);
            out.extend(orphan.map(|orphan| Outcome::Forgotten(orphan.position)));
        }
        while let Some(orphan) = self.orphans.released_up_to(author, height) {
            queue.push_back(Incoming::again(orphan));
        }
    }

    /// Iterates over the base checkpoint's retained entries, as log position, length and retained
    /// operations. Starts after the entry `after`, given as the index of its author's mark and its
    /// sequence number.
    pub fn retained(
        &self,
        after: Option<(u32, u64)>,
    ) -> impl Iterator<Item = (u64, usize, &[u16])> {
        self.settled(after).map(|(_, meta, ops)| (meta.position, meta.bytes as usize, ops))
    }

    /// Like [`Store::retained`], but yields each entry's sort key (mark index and sequence number)
    /// and metadata.
    pub fn settled(
        &self,
        after: Option<(u32, u64)>,
    ) -> impl Iterator<Item = ((u32, u64), &Meta, &[u16])> {
        let (first, after_seq) = after.unwrap_or((0, 0));
        self.rest.marks.iter().enumerate().skip(first as usize).flat_map(move |(at, mark)| {
            let from = if at == first as usize { after_seq.saturating_add(1) } else { 0 };
            let prefix = self.chains.of(&mark.author).and_then(Chain::settled);
            prefix.into_iter().flat_map(move |prefix| {
                let entries = prefix.retained.range(from..);
                entries.map(move |(seq, (meta, ops))| ((at as u32, *seq), meta, &ops[..]))
            })
        })
    }

    /// Returns the log position of the entry with this hash, if it is stored and has been applied.
    #[must_use]
    pub fn position_of(&self, author: &NodeId, seq: u64, hash: &Hash) -> Option<u64> {
        let meta = self.chains.of(author)?.get(seq)?;
        (meta.hash == *hash).then_some(meta.position)
    }

    /// Returns each member's last activity: the time of its latest entry, or of its invitation if
    /// that is later.
    #[must_use]
    pub fn last_seen(&self) -> BTreeMap<NodeId, WallTime> {
        let mut seen: BTreeMap<NodeId, WallTime> = BTreeMap::new();
        let mut note = |node: NodeId, at: Option<crate::hlc::Hlc>| {
            let at = at.unwrap_or_default().wall();
            seen.entry(node).and_modify(|seen| *seen = at.max(*seen)).or_insert(at);
        };
        for ((author, seq, _), act) in self.membership.acts() {
            if let Act::Invite(node) = act {
                note(node, self.chains.of(&author).and_then(|chain| chain.hlc_at(seq)));
            }
        }
        for chain in self.chains.iter() {
            note(self.membership.node_of(&chain.author()), chain.hlc_at(chain.height()));
        }
        seen
    }
}

/// Returns whether the entry at `seq` is stored and lies above the checkpointed prefix.
fn above(chain: &Chain, seq: u64) -> bool {
    seq > chain.mark() && chain.get(seq).is_some()
}
