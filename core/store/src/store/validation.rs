//! Validation and application of authentic entries. Each is applied, buffered as an orphan, or
//! rejected. Entries that it unblocks are processed iteratively, never recursively.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{NodeId, Time, WallTime};

use super::{Outcome, Refusal, Store};
use crate::entry::{Entry, Link, Op};
use crate::hash::Hash;
use crate::membership::{Act, Noted};
use crate::orphans::{Admission, MAX_DISTANCE, Orphan, Wait};
use crate::seal::Plain;
use crate::sigchain::{AuthorNo, ChainPosition, MAX_PROOF_RUN, Meta};

/// An authentic entry that is being processed. `position` is its log position, if it has already
/// been stored.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Incoming {
    pub(super) entry: Entry,
    pub(super) from: NodeId,
    pub(super) since: Time,
    pub(super) position: Option<u64>,
    /// See [`Orphan::sheltered`].
    pub(super) sheltered: bool,
    /// Whether the entry has waited long enough, and is applied even if an entry that it cites is
    /// missing.
    pub(super) waived: bool,
}

impl Store {
    /// Returns whether this exact entry is stored, either applied or as an orphan.
    #[must_use]
    pub fn has(&self, entry: &Entry) -> bool {
        let Link { author, seq, hash } = entry.link();
        let stored = self.chains.of(&author).and_then(|chain| chain.get(seq));
        stored.is_some_and(|meta| meta.hash == hash)
            || self.orphans.get(&author, seq).is_some_and(|orphan| orphan.entry.hash() == hash)
    }

    /// Returns whether a different entry is stored with the same author and sequence number.
    pub(super) fn contradicts(&self, entry: &Entry) -> bool {
        let Link { author, seq, hash } = entry.link();
        let stored = self.chains.of(&author).and_then(|chain| chain.get(seq));
        let stored = stored.is_some_and(|meta| meta.hash != hash);
        let waiting = self.orphans.get(&author, seq);
        (stored || waiting.is_some_and(|orphan| orphan.entry.hash() != hash))
            && self.membership.author(&author).is_some()
    }

    /// Returns the signed headers of the branch that starts with `first`, following hash links
    /// through `after` and the orphans.
    pub(super) fn branch_headers(&self, first: &Entry, after: &[Entry]) -> Vec<Bytes> {
        let mut last = first.link();
        let mut run = alloc::vec![first.head()];
        let waiting = self.orphans.of(last.author, last.seq + 1).map(|orphan| &orphan.entry);
        for entry in after.iter().chain(waiting).take(2 * MAX_PROOF_RUN) {
            let header = entry.header();
            let follows =
                (header.author, header.seq, header.prev) == (last.author, last.seq + 1, last.hash);
            if follows && run.len() < MAX_PROOF_RUN {
                last = entry.link();
                run.push(entry.head());
            }
        }
        run
    }

    /// Applies, buffers or rejects each queued entry, and then the orphans that it releases.
    pub(super) fn process_queue(
        &mut self,
        mut queue: VecDeque<Incoming>,
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) {
        while let Some(incoming) = queue.pop_front() {
            let link = incoming.entry.link();
            let waived = incoming.waived;
            match self.validate(&incoming, wall, out) {
                Verdict::Refuse(Refusal::NotAMember | Refusal::Closed) if incoming.sheltered => {
                    self.strays.push(incoming);
                }
                Verdict::Refuse(reason) => {
                    out.push(Outcome::Refused { link, from: incoming.from, reason });
                    out.extend(incoming.position.map(Outcome::Forgotten));
                }
                Verdict::Drop => out.extend(incoming.position.map(Outcome::Forgotten)),
                Verdict::Keep(wait) => self.buffer_orphan(incoming, wait, out),
                Verdict::Apply(parents) => {
                    let noted = self.apply(incoming, parents, out);
                    while let Some(orphan) = self.orphans.released(link.author, link.seq) {
                        let waived = waived && orphan.entry.header().author == link.author;
                        queue.push_back(Incoming { waived, ..Incoming::again(orphan) });
                        bug!(only_one_orphan_released => break);
                    }
                    self.apply_membership_effects(noted, &mut queue, out);
                }
            }
        }
    }

    /// Validates an authentic entry and decides how to handle it.
    fn validate(&self, incoming: &Incoming, wall: WallTime, out: &mut Vec<Outcome>) -> Verdict {
        let header = incoming.entry.header();
        let author = header.author;
        if header.store != self.id {
            return Verdict::Refuse(Refusal::WrongStore);
        }
        let Some(member) = self.membership.author(&author) else {
            return Verdict::Refuse(Refusal::NotAMember);
        };
        if member.limit.is_some_and(|limit| header.seq > limit) {
            return Verdict::Refuse(Refusal::Closed);
        }
        // The sequence number is already taken, by a duplicate or by a conflicting entry.
        let chain = self.chains.of(&author);
        let is_duplicate = chain.is_some_and(|chain| chain.get(header.seq).is_some())
            || self.orphans.get(&author, header.seq).is_some();
        bug!(duplicate_applied_twice => let is_duplicate = false);
        if is_duplicate {
            return Verdict::Drop;
        }
        if self.is_settled(&author, header.seq) {
            return Verdict::Drop;
        }
        let height = chain.map_or(0, |chain| chain.held());
        let before = header.seq - 1;
        let shown_by = incoming.from;
        if before.saturating_sub(height) > MAX_DISTANCE && !incoming.sheltered {
            return Verdict::Refuse(Refusal::NoRoom);
        }
        if before > height {
            out.push(Outcome::Missing { author, from: height + 1, to: before, shown_by });
            return Verdict::Keep(Wait::Place(author, before));
        }
        let prev = chain.and_then(|chain| chain.hash_at(before)).unwrap_or(Hash::ZERO);
        if prev != header.prev {
            out.push(Outcome::Diverged { author, seq: before, with: shown_by });
            return Verdict::Drop;
        }
        if chain.and_then(|chain| chain.hlc_at(before)).is_some_and(|hlc| header.hlc <= hlc) {
            return Verdict::Refuse(Refusal::ClockOrder);
        }
        let unmet = header.parents.iter().find(|parent| !self.is_met(parent));
        if let Some(missing) = unmet.filter(|_| !incoming.waived) {
            let Link { author, seq: to, .. } = *missing;
            let height = self.chains.of(&author).map_or(0, |chain| chain.held());
            out.push(if height < to {
                // Request no more than the orphan buffer would accept, however high the cited
                // sequence number is.
                let (from, to) = (height + 1, to.min(height + MAX_DISTANCE));
                Outcome::Missing { author, from, to, shown_by }
            } else {
                Outcome::Diverged { author, seq: to, with: shown_by }
            });
            return Verdict::Keep(Wait::Place(author, to));
        }
        // Never park this node's own entries, because its next write would then fork its chain.
        if header.hlc.is_future(wall) && !self.is_own(&author) {
            out.push(Outcome::Parked(incoming.entry.link()));
            return Verdict::Keep(Wait::Clock);
        }
        Verdict::Apply(header.parents.clone())
    }

    /// Returns whether a citation of `parent` is satisfied: the entry is present, or it is above a
    /// cut and has no effect.
    fn is_met(&self, parent: &Link) -> bool {
        // A non-member's entries have no effect. If the author becomes a member later, its chain is
        // handled as overtaken.
        let Some(member) = self.membership.author(&parent.author) else {
            bug!(citations_of_strangers_are_waited_for => return false);
            return true;
        };
        if member.limit.is_some_and(|limit| parent.seq > limit) {
            return true;
        }
        let chain = self.chains.of(&parent.author);
        // A checkpointed entry is either retained or superseded, so there is nothing to wait for.
        chain.is_some_and(|chain| parent.seq <= chain.mark())
            || chain.and_then(|chain| chain.hash_at(parent.seq)) == Some(parent.hash)
    }

    fn buffer_orphan(&mut self, incoming: Incoming, wait: Wait, out: &mut Vec<Outcome>) {
        let Incoming { entry, from, since, position, sheltered, .. } = incoming;
        let link = entry.link();
        let height = self.chains.of(&link.author).map_or(0, |chain| chain.height());
        let is_stored = position.is_some();
        let position = position.unwrap_or(self.next_position);
        let orphan = Orphan { entry: entry.clone(), position, from, since, wait, sheltered };
        match self.orphans.keep(orphan, height) {
            Admission::Yes(dropped) => {
                if !is_stored {
                    self.next_position += 1;
                    out.push(Outcome::Stored { position, entry });
                }
                out.extend(dropped.into_iter().map(Outcome::Forgotten));
            }
            Admission::No => {
                out.push(Outcome::Refused { link, from, reason: Refusal::NoRoom });
                out.extend(is_stored.then_some(Outcome::Forgotten(position)));
            }
        }
    }

    /// Applies an entry. Returns the effects of its membership statements, which the caller must
    /// propagate.
    pub(super) fn apply(
        &mut self,
        incoming: Incoming,
        parents: Vec<Link>,
        out: &mut Vec<Outcome>,
    ) -> Vec<Noted> {
        let Incoming { entry, from, position, .. } = incoming;
        let Link { author, seq, .. } = entry.link();
        let number = self.number(author);
        let parents: Vec<ChainPosition> = parents
            .into_iter()
            .map(|parent| ChainPosition { author: self.number(parent.author), seq: parent.seq })
            .collect();
        parents.iter().for_each(|parent| self.chains.cite(*parent));
        let is_stored = position.is_some();
        let position = position.unwrap_or_else(|| self.take_position());
        let ops = entry.ops();
        let (plain, sealed) = self.unseal(&entry, &ops);
        let mut meta = Meta::new(&entry, position, parents.clone());
        meta.sealed = sealed;
        self.chains.chain_mut(number).push(&entry, meta);
        self.clock.observe(entry.header().hlc);
        self.moved_tips.insert(author);
        self.applied += 1;
        if !is_stored {
            out.push(Outcome::Stored { position, entry: entry.clone() });
        }
        let mut members = Vec::new();
        let chain_pos = ChainPosition { author: number, seq };
        let hidden = plain.as_ref().map_or_default(Plain::ops);
        let changed = self.dag.apply(chain_pos, &parents, ops.iter().chain(&hidden), &self.chains);
        out.extend((!changed.is_empty()).then_some(Outcome::Changed(changed)));
        for (at, op) in ops.iter().chain(&hidden).enumerate() {
            let Some(act) = Act::of(op) else { continue };
            if let Op::Remove { node, height, hash } = op {
                let own_hash = self.chains.of(node).and_then(|chain| chain.hash_at(*height));
                if *height > 0 && own_hash.is_some_and(|own_hash| own_hash != *hash) {
                    // The removal names a different branch of that chain than the one stored here.
                    out.push(Outcome::Diverged { author: *node, seq: *height, with: from });
                }
            }
            let membership = Arc::make_mut(&mut self.membership);
            members.push(membership.note(author, seq, at as u16, act));
        }
        out.push(Outcome::Applied { entry, from });
        members
    }

    /// Propagates the membership changes caused by an entry's statements.
    pub(super) fn apply_membership_effects(
        &mut self,
        noted: Vec<Noted>,
        queue: &mut VecDeque<Incoming>,
        out: &mut Vec<Outcome>,
    ) {
        let moved = |noted: &Noted| match noted {
            Noted::Moved(node) => Some(*node),
            Noted::Nothing | Noted::Recount => None,
        };
        self.members_moved(noted.iter().filter_map(moved).collect(), queue, out);
        if noted.contains(&Noted::Recount) {
            self.recount_members(queue, out);
        }
    }

    /// Recomputes the membership and moves the chains' cuts to match.
    pub(super) fn recount_members(
        &mut self,
        queue: &mut VecDeque<Incoming>,
        out: &mut Vec<Outcome>,
    ) {
        let moved = Arc::make_mut(&mut self.membership).evaluate();
        self.members_moved(moved, queue, out);
    }

    fn members_moved(
        &mut self,
        moved: Vec<NodeId>,
        queue: &mut VecDeque<Incoming>,
        out: &mut Vec<Outcome>,
    ) {
        if !moved.is_empty() {
            self.keys_may_have_moved();
            out.push(Outcome::Members);
            queue.extend(core::mem::take(&mut self.strays));
        }
        for author in moved {
            self.moved_tips.insert(author);
            self.move_cut(author, out);
            self.release_above(author, queue, out);
        }
    }

    /// Moves the cut of `author`'s chain to its membership limit, and undoes or restores the
    /// entries between the old and the new cut.
    fn move_cut(&mut self, author: NodeId, out: &mut Vec<Outcome>) {
        let number = self.number(author);
        let cut = self.cut_of(&author);
        let before = self.chains.chain(number).cut();
        if !self.chains.set_cut(number, cut) {
            return;
        }
        let (before, after) = (before.unwrap_or(u64::MAX), cut.unwrap_or(u64::MAX));
        let seqs = before.min(after).saturating_add(1)..=before.max(after);
        bug!(lifted_cuts_give_nothing_back => if after > before {
            return out.push(Outcome::Cut { author, cut });
        });
        if self.chains.chain(number).held() >= *seqs.start() {
            let changed = self.dag.recount(number, seqs, &self.chains);
            out.extend((!changed.is_empty()).then_some(Outcome::Changed(changed)));
        }
        out.push(Outcome::Cut { author, cut });
    }

    /// Drops `author`'s orphans above its cut, and releases the other orphans that were waiting for
    /// an entry above that cut.
    pub(super) fn release_above(
        &mut self,
        author: NodeId,
        queue: &mut VecDeque<Incoming>,
        out: &mut Vec<Outcome>,
    ) {
        let cut = match self.membership.author(&author) {
            Some(member) => member.limit,
            // A revocation may have cut off the entry that introduced this author.
            None => self.membership.has_key_statements().then_some(0),
        };
        let Some(cut) = cut else { return };
        let above = self.orphans.of(author, cut + 1).map(|orphan| orphan.entry.header().seq);
        for seq in above.collect::<Vec<u64>>() {
            let orphan = self.orphans.remove(author, seq);
            out.extend(orphan.map(|orphan| Outcome::Forgotten(orphan.position)));
        }
        while let Some(orphan) = self.orphans.released_above(author, cut) {
            queue.push_back(Incoming::again(orphan));
        }
    }

    /// Returns the local number of `author`. A newly created chain gets its cut from the
    /// membership.
    pub(super) fn number(&mut self, author: NodeId) -> AuthorNo {
        if let Some(number) = self.chains.find(&author) {
            return number;
        }
        let number = self.chains.number(author);
        self.chains.set_cut(number, self.cut_of(&author));
        number
    }

    /// Returns the cut that the membership requires for `author`'s chain. A non-member's chain is
    /// cut at zero.
    pub(super) fn cut_of(&self, author: &NodeId) -> Option<u64> {
        self.membership.author(author).map_or(Some(0), |member| member.limit)
    }
}

/// The result of validating an entry.
enum Verdict {
    Apply(Vec<Link>),
    Keep(Wait),
    Refuse(Refusal),
    /// Discard the entry. It is already stored, or an outcome has reported the problem.
    Drop,
}

impl Incoming {
    /// Wraps an entry that `from` sent or wrote at the time `since`.
    pub(super) fn new(entry: Entry, from: NodeId, since: Time) -> Incoming {
        Incoming { entry, from, since, position: None, sheltered: false, waived: false }
    }

    /// Wraps an orphan that is being retried.
    pub(super) fn again(orphan: Orphan) -> Incoming {
        let Orphan { entry, position, from, since, sheltered, .. } = orphan;
        let position = Some(position);
        Incoming { position, sheltered, ..Incoming::new(entry, from, since) }
    }
}
