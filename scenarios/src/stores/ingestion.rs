//! Checks the ingestion of entries: each outcome is justified when it is reported, and every entry
//! gets one.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::dag::SlotName;
use quorate_core::entry::{Entry, Header, Link, Op};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::orphans::Wait;
use quorate_core::store::{Arrival, Outcome, Refusal};

use super::marks::came;
use super::reference::{AppliedEntry, DISTANCE_MAX, OpEffect, PlainEntry, WAIT_MS, Waiting};
use super::store_machine::{Record, StoreMachine};

/// Entries whose sequence number is a multiple of this need their own valid signature.
const SIGNED_EVERY: u64 = 128;

fn is_diverged(out: &[Outcome], at: (NodeId, u64)) -> bool {
    out.iter()
        .any(|it| matches!(it, Outcome::Diverged { author, seq, .. } if (*author, *seq) == at))
}

impl StoreMachine {
    /// Ingests entries from a peer and checks the outcomes.
    pub(super) fn take(&mut self, from: NodeId, entries: &[Arc<PlainEntry>]) {
        let is_new = |plain: &&Arc<PlainEntry>| {
            let ((author, seq), hash) = (plain.at(), plain.entry.hash());
            // An orphan remains one if its author turns out not to be a member.
            let waits = !self.reference.members.contains_key(&author)
                && self.store.orphans().get(&author, seq).is_some_and(|it| it.entry.hash() == hash);
            !waits && self.reference.found(plain.at()).is_none_or(|it| it.entry.hash() != hash)
        };
        let new: Vec<Arc<PlainEntry>> = entries.iter().filter(is_new).cloned().collect();
        for plain in entries {
            let is_held =
                Entry::is_held(plain.entry.bytes(), |author, seq| self.store.hash_at(author, seq));
            assert_eq!(
                is_held,
                !is_new(&plain),
                "`is_held` (left) must match the model (right) for {plain:?}"
            );
        }
        let (authentic, mut out) = (self.authentic(&new), Vec::new());
        let contradicted: Vec<Link> = authentic
            .iter()
            .filter_map(|it| self.reference.found(it.at()))
            .map(|it| it.entry.link())
            .collect();
        let batch = entries
            .iter()
            .map(|plain| Entry::decode(plain.entry.bytes().clone()).expect("an entry"));
        self.store.ingest(
            batch.collect(),
            Arrival { from, now: self.now, wall: self.wall },
            &mut out,
        );
        self.absorb(&out, Some(&authentic), from);
        for plain in &new {
            let is_authentic = authentic.iter().any(|it| Arc::ptr_eq(it, plain));
            self.account_for(plain, is_authentic, from, &out);
        }
        let mut conflicts = SortedMap::new();
        for outcome in &out {
            let Outcome::Conflict { author, seq, theirs } = outcome else { continue };
            assert!(
                conflicts.insert(*author, (*seq, theirs)).is_none(),
                "at most one conflict per author may be reported for a batch: found two"
            );
        }
        for Link { author, seq, hash } in contradicted {
            let stays = self.store.hash_at(&author, seq) == Some(hash)
                && self.reference.members.contains_key(&author);
            let is_told = conflicts.contains_key(&author) || self.seen.members_moved;
            assert!(
                is_told || !stays,
                "an entry that contradicts a stored one must be reported as a conflict: none was for {author:?}"
            );
        }
        for (author, (seq, theirs)) in conflicts {
            if !self.rng.one_in(4) {
                self.assemble((author, seq), theirs);
            }
        }
    }

    /// Returns the entries of this store that are validly signed, or hash-linked from an authentic
    /// successor with a later timestamp.
    fn authentic(&self, batch: &[Arc<PlainEntry>]) -> Vec<Arc<PlainEntry>> {
        let (mut next, mut authentic) = (SortedMap::<NodeId, &Arc<PlainEntry>>::new(), Vec::new());
        for plain in batch.iter().rev() {
            let Header { author, seq, hlc, store, .. } = *plain.header();
            let waits = self.store.orphans().get(&author, seq + 1).map(|it| it.entry.header());
            let successor =
                next.get(&author).map(|it| it.header()).filter(|it| it.seq == seq + 1).or(waits);
            let is_named =
                successor.is_some_and(|it| it.prev == plain.entry.hash() && it.hlc > hlc);
            if plain.is_signed || (is_named && !seq.is_multiple_of(SIGNED_EVERY)) {
                next.insert(author, plain);
                authentic.extend((store == self.store.id()).then(|| Arc::clone(plain)));
            }
        }
        authentic
    }

    /// Checks that a new entry was stored or got a reason why not, and that its missing
    /// dependencies are requested.
    fn account_for(&self, plain: &PlainEntry, is_authentic: bool, peer: NodeId, out: &[Outcome]) {
        let (header, own, reference) = (plain.header(), plain.entry.link(), &self.reference);
        let is_refused = |why: Option<Refusal>| {
            out.iter().any(|it| matches!(it, Outcome::Refused { link, reason, from } if *link == own && *from == peer && why.is_none_or(|why| why == *reason)))
        };
        if !is_authentic {
            let why = if header.store == self.store.id() {
                Refusal::NotAuthentic
            } else {
                Refusal::WrongStore
            };
            return assert!(
                is_refused(Some(why)),
                "an inauthentic or foreign entry must be refused: {plain:?} was not refused as {why:?}"
            );
        }
        if out.iter().any(|it| matches!(it, Outcome::Stored { entry, .. } if entry.link() == own)) {
            let is_asked = |of: NodeId, until: u64| {
                out.iter().any(|it| matches!(it, Outcome::Missing { author, to, shown_by, .. } if (*author, *to, *shown_by) == (of, until, peer)))
            };
            let lacks = match self.store.orphans().get(&own.author, own.seq).map(|it| it.wait) {
                Some(Wait::Place(of, seq)) if seq > reference.top(of) => Some((of, seq)),
                Some(Wait::Place(of, seq)) => {
                    return assert!(
                        is_diverged(out, (of, seq)),
                        "a dependency that contradicts a stored entry must be reported as a \
                         divergence: that of {plain:?} was not"
                    );
                }
                _ => None,
            };
            let is_asked = lacks.is_none_or(|(of, seq)| {
                seq > reference.top(of) + DISTANCE_MAX || is_asked(of, seq)
            });
            return assert!(
                is_asked,
                "an orphan's missing dependency must be requested: {lacks:?}, needed by {plain:?}, was not"
            );
        }
        let is_contested = out.iter().any(|it| match it {
            Outcome::Conflict { author, seq, .. } => {
                *author == own.author
                    && (*seq == own.seq
                        || reference.found(plain.at()).is_some()
                        || !reference.is_active(author))
            }
            Outcome::Diverged { author, seq, .. } => (*author, *seq + 1) == plain.at(),
            _ => false,
        });
        let is_known = own.seq <= reference.mark(own.author) || self.store.has(&plain.entry);
        let waited = out.iter().any(|it| matches!(it, Outcome::Forgotten(_)));
        assert!(
            is_refused(None) || is_contested || is_known || waited,
            "every new entry must get an outcome: {plain:?} got none"
        );
    }

    /// Calls [`absorb`](Self::absorb) for outcomes that no peer caused.
    pub(super) fn absorb_own(&mut self, out: &[Outcome], written: &[Arc<PlainEntry>]) {
        self.absorb(out, Some(written), self.reference.me);
    }

    /// Checks outcomes in order and applies them to the log and the model. `offered` is `None`
    /// during log replay.
    pub(super) fn absorb(
        &mut self,
        out: &[Outcome],
        offered: Option<&[Arc<PlainEntry>]>,
        peer: NodeId,
    ) {
        let mut waived = SortedSet::new();
        let authentic =
            |link: Link| offered.into_iter().flatten().find(|it| it.entry.link() == link);
        for outcome in out {
            self.reached.insert(came(outcome));
            self.seen.is_stale = true;
            match outcome {
                Outcome::Stored { position, entry } => {
                    let plain = Arc::clone(
                        authentic(entry.link()).expect("only authentic entries may be stored"),
                    );
                    assert_eq!(
                        self.reference.refusal(entry.header()),
                        None,
                        "an invalid entry must not be stored: {entry:?} was (left: the reason to refuse it)"
                    );
                    self.place(*position, Record::Entry(Arc::clone(&plain)));
                    self.reference.waiting.insert(
                        *position,
                        Waiting { known: plain, from: peer, since: self.now, is_sheltered: false },
                    );
                }
                Outcome::Applied { entry, from } => {
                    self.applied(entry, *from, waived.contains(&entry.header().author));
                    self.judge_removals(entry, out);
                }
                Outcome::Changed(names) => {
                    self.seen.changed.extend(
                        names.iter().map(|it| Bytes::from(SlotName::parts(it.as_bytes()).0)),
                    );
                }
                Outcome::Missing { author, from, to, .. } => {
                    self.judge_missing(*author, (*from, *to), offered.is_none());
                }
                Outcome::Released(_) if offered.is_some() => drop(self.note(Record::Released)),
                Outcome::Waived(link) => {
                    waived.insert(link.author);
                    if offered.is_some() {
                        let waiting = self
                            .reference
                            .waiting
                            .values()
                            .find(|it| it.known.entry.link() == *link);
                        assert!(
                            waiting.is_some_and(|it| self.is_overdue(it)),
                            "a dependency may be waived only after its timeout: {link:?} has not waited long enough"
                        );
                        self.note(Record::Waived(*link));
                    }
                }
                Outcome::Refused { link, reason, .. } => {
                    self.judge_refusal(*link, *reason, authentic(*link));
                }
                Outcome::Forked { position, proof, .. } if offered.is_some() => {
                    self.place(*position, Record::Proof(proof.clone()));
                }
                Outcome::Cut { author, cut } => drop(self.seen.cuts.insert(*author, *cut)),
                Outcome::Parked(link) => self.seen.parked.push(*link),
                Outcome::Members => self.seen.members_moved = true,
                Outcome::Forgotten(position) => self.forget(*position),
                Outcome::Released(_)
                | Outcome::Conflict { .. }
                | Outcome::Diverged { .. }
                | Outcome::Forked { .. } => {}
            }
        }
    }

    /// Checks that a requested range belongs to a member, starts after its tip, and is within the
    /// orphan distance unless the log needs it.
    fn judge_missing(&self, author: NodeId, (from, to): (u64, u64), is_read_again: bool) {
        let (reference, top) = (&self.reference, self.reference.top(author));
        assert!(
            reference.members.contains_key(&author),
            "only members' entries may be requested: {author:?} is not a member"
        );
        let mut waiting = reference.waiting.values();
        let is_logged = waiting.any(|it| it.is_sheltered && it.known.at() == (author, to + 1));
        let is_near = is_read_again || is_logged || to <= top + DISTANCE_MAX;
        assert!(
            from == top + 1 && from <= to && is_near,
            "a requested range must start after the tip and stay within the orphan distance: \
             entries {from} to {to} of {author:?} are requested, with the tip at {top}"
        );
    }

    fn judge_refusal(&self, link: Link, reason: Refusal, authentic: Option<&Arc<PlainEntry>>) {
        if matches!(reason, Refusal::WrongStore | Refusal::NotAuthentic) {
            return assert!(
                authentic.is_none_or(|it| !it.is_signed),
                "a validly signed entry of this store must not be refused as inauthentic or \
                 foreign: {link:?} was refused as {reason:?}"
            );
        }
        let mut waiting = self.reference.waiting.values().map(|it| &it.known);
        let plain = authentic.or_else(|| waiting.find(|it| it.entry.link() == link));
        let plain = plain
            .expect("only authentic entries may be refused for other reasons than authenticity");
        assert_eq!(
            self.reference.refusal(plain.header()),
            Some(reason),
            "the model's reason (left) to refuse {plain:?} must match the store's (right)"
        );
    }

    fn applied(&mut self, entry: &Entry, from: NodeId, is_waived: bool) {
        let (header, reference) = (entry.header(), &mut self.reference);
        let waiting =
            reference.waiting.iter().find(|(_, it)| it.known.entry.hash() == entry.hash());
        let (position, plain) = waiting
            .map(|(at, it)| (*at, Arc::clone(&it.known)))
            .expect("an entry must be stored before it is applied");
        assert_eq!(
            reference.refusal(header),
            None,
            "an invalid entry must not be applied: {entry:?} was (left: the reason to refuse it)"
        );
        let follows = header.seq == reference.top(header.author) + 1 && !reference.diverges(header);
        assert!(follows, "an applied entry must extend its chain's tip: {entry:?} does not");
        assert!(
            is_waived || header.parents.iter().all(|it| reference.is_met(it)),
            "an entry must be applied after its dependencies: {entry:?} was applied before them"
        );
        assert!(
            !reference.is_parked(header, self.wall),
            "a future-dated entry must not be applied: {entry:?} was"
        );
        let states = plain.deeds.iter().any(|deed| matches!(deed, OpEffect::States(_)));
        assert_eq!(
            reference.waiting.remove(&position).map(|it| it.from),
            Some(from),
            "the peer that sent an entry (left) must be reported as its source (right)"
        );
        reference.applied += 1;
        reference.clock = reference.clock.max(header.hlc);
        reference.hold(AppliedEntry { known: plain, position, lasting: None, is_read: true });
        if states {
            reference.count_members();
        }
    }

    /// Checks that a removal that refers to another branch than the stored one reports a
    /// divergence.
    fn judge_removals(&self, entry: &Entry, out: &[Outcome]) {
        for op in entry.ops() {
            let Op::Remove { node, height, hash } = op else { continue };
            let differs =
                height > 0 && self.reference.hash((node, height)).is_some_and(|it| it != hash);
            assert!(
                !differs || is_diverged(out, (node, height)),
                "a removal that contradicts a stored entry must be reported as a divergence: none was for {node:?}"
            );
        }
    }

    fn is_overdue(&self, waiting: &Waiting) -> bool {
        waiting.since.after_ms(WAIT_MS) <= self.now
    }

    /// Deletes a record, and checks the reason if it was an orphan. That applied entries stay in
    /// the log is checked after each step.
    pub(super) fn forget(&mut self, position: u64) {
        self.log.remove(&position);
        let Some(waiting) = self.reference.waiting.remove(&position) else { return };
        let (header, reference) = (waiting.known.header(), &self.reference);
        let is_moot = header.seq <= reference.top(header.author)
            || reference.found(waiting.known.at()).is_some();
        let is_wrong = reference.refusal(header).is_some() || reference.diverges(header);
        let is_hopeless = reference.lacks_before(header) || reference.is_parked(header, self.wall);
        let is_up = is_hopeless && !waiting.is_sheltered && self.is_overdue(&waiting);
        self.reached.extend(is_up.then_some("an orphan expires"));
        assert!(
            is_moot || is_wrong || is_up,
            "an orphan may be dropped only if it is redundant, invalid or expired: {:?} is none of these",
            waiting.known
        );
    }

    /// Checks that every orphan has a reason to wait, is in the log, and has a timely expiry.
    pub(super) fn judge_waiting(&self) {
        let (reference, orphans) = (&self.reference, self.store.orphans());
        for (position, waiting) in &reference.waiting {
            let (plain, header) = (&waiting.known, waiting.known.header());
            let orphan =
                orphans.get(&header.author, header.seq).filter(|it| it.position == *position);
            let Some(orphan) = orphan else {
                assert!(
                    reference.is_stray(waiting),
                    "every logged entry must be applied or an orphan: {plain:?} is neither"
                );
                continue;
            };
            // Orphans are not released when an author turns out not to be a member.
            let is_stranger = |node: &NodeId| !reference.members.contains_key(node);
            let is_right = match orphan.wait {
                Wait::Clock => {
                    reference.is_parked(header, self.wall)
                        && self.seen.parked.contains(&plain.entry.link())
                }
                Wait::Place(of, seq) if of == header.author => {
                    seq + 1 == header.seq && reference.lacks_before(header)
                }
                Wait::Place(of, seq) => header.parents.iter().any(|it| {
                    (it.author, it.seq) == (of, seq) && (is_stranger(&of) || !reference.is_met(it))
                }),
            };
            assert!(
                is_right,
                "an orphan must wait only for an unmet condition: {plain:?} waits for {:?}",
                orphan.wait
            );
            assert!(
                is_stranger(&header.author) || header.seq <= reference.end(header.author),
                "orphans above a truncation point must be dropped: {plain:?} remains"
            );
            if !waiting.is_sheltered
                || matches!(orphan.wait, Wait::Place(of, _) if of != header.author)
            {
                let is_soon =
                    orphans.expires_at().is_some_and(|at| at <= waiting.since.after_ms(WAIT_MS));
                assert!(
                    is_soon,
                    "an orphan's timeout must be scheduled in time: for {plain:?} the next expiry is {:?}",
                    orphans.expires_at()
                );
            }
        }
        assert!(
            orphans.positions().all(|at| reference.waiting.contains_key(&at)),
            "an orphan whose record was deleted must be dropped: one remains"
        );
        let parked = orphans.positions().filter(|at| {
            let (author, seq) = self.entry(*at).at();
            orphans.get(&author, seq).is_some_and(|it| it.wait == Wait::Clock)
        });
        assert_eq!(
            orphans.parked(),
            parked.count(),
            "the count of parked entries (left) must match the parked orphans (right)"
        );
        let own =
            reference.waiting.values().any(|it| it.is_sheltered && it.known.at().0 == reference.me);
        assert_eq!(
            self.store.shelters_own(),
            own,
            "`shelters_own` (left) must match the model (right)"
        );
    }

    pub(super) fn unpark(&mut self) {
        let mut out = Vec::new();
        self.store.unpark(self.wall, &mut out);
        self.absorb_own(&out, &[]);
    }

    pub(super) fn expire(&mut self) {
        let mut out = Vec::new();
        self.store.expire(self.now, self.wall, &mut out);
        self.absorb_own(&out, &[]);
    }

    /// Expels a member at a lower sequence number than before, as a removal in the main store
    /// would.
    pub(super) fn expel(&mut self) {
        let node = self.rng.any(&self.habits.ids);
        let height = (self.reference.top(node) + 1).saturating_sub(self.rng.below(4));
        if self.reference.expelled.get(&node).is_none_or(|before| height < *before) {
            self.note(Record::Expelled(node, height));
            self.reference.expelled.insert(node, height);
            self.reference.count_members();
            let mut out = Vec::new();
            self.store.expel(node, height, self.wall, &mut out);
            self.absorb_own(&out, &[]);
        }
    }

    /// Decrypts one page of entries that arrived before their key.
    pub(super) fn open(&mut self) {
        let mut positions = self.store.next_to_open();
        self.reached.extend((!positions.is_empty()).then_some("an entry is decrypted late"));
        assert!(
            !positions.is_empty() || !self.store.is_opening(),
            "a store with nothing left to decrypt must stop decrypting: it reports that it continues"
        );
        // Passing an entry that is already decrypted, or cannot be, must be harmless.
        let applied: Vec<u64> =
            self.reference.held.values().map(|applied| applied.position).collect();
        positions.extend(self.rng.pick(&applied));
        let entries: Vec<Entry> =
            positions.iter().map(|at| self.entry(*at).entry.clone()).collect();
        let mut out = Vec::new();
        self.store.open(&entries, &mut out);
        self.absorb_own(&out, &[]);
        self.seen.is_stale = true;
    }
}
