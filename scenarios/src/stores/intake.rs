//! What becomes of entries: each outcome has its reason at the moment when it is told, and no entry is without one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::dag::SlotName;
use quorate_core::entry::{Entry, Header, Link, Op};
use quorate_core::machine::NodeId;
use quorate_core::orphans::Wait;
use quorate_core::store::{Arrival, Outcome, Refusal};

use super::draw::Dice;
use super::keeper::{Keeper, Record};
use super::marks::came;
use super::reference::{DISTANCE_MAX, Deed, Held, Known, WAIT_MS, Waiting};

/// Entries at multiples of this need a signature of their own.
const SIGNED_EVERY: u64 = 128;

fn is_diverged(out: &[Outcome], at: (NodeId, u64)) -> bool {
    out.iter()
        .any(|it| matches!(it, Outcome::Diverged { author, seq, .. } if (*author, *seq) == at))
}

impl Keeper {
    /// Takes entries from a peer.
    pub(super) fn take(&mut self, from: NodeId, entries: &[Arc<Known>]) {
        let is_new = |known: &&Arc<Known>| {
            let ((author, seq), hash) = (known.at(), known.entry.hash());
            // What waited when its author turned out to be no member waits on.
            let waits = !self.reference.members.contains_key(&author)
                && self.store.orphans().get(&author, seq).is_some_and(|it| it.entry.hash() == hash);
            !waits && self.reference.found(known.at()).is_none_or(|it| it.entry.hash() != hash)
        };
        let new: Vec<Arc<Known>> = entries.iter().filter(is_new).cloned().collect();
        for known in entries {
            let is_held =
                Entry::is_held(known.entry.bytes(), |author, seq| self.store.hash_at(author, seq));
            assert_eq!(is_held, !is_new(&known), "whether {known:?} is held");
        }
        let (authentic, mut out) = (self.authentic(&new), Vec::new());
        let contradicted: Vec<Link> = authentic
            .iter()
            .filter_map(|it| self.reference.found(it.at()))
            .map(|it| it.entry.link())
            .collect();
        let batch = entries
            .iter()
            .map(|known| Entry::decode(known.entry.bytes().clone()).expect("an entry"));
        self.store.ingest(
            batch.collect(),
            Arrival { from, now: self.now, wall: self.wall },
            &mut out,
        );
        self.absorb(&out, Some(&authentic), from);
        for known in &new {
            let is_authentic = authentic.iter().any(|it| Arc::ptr_eq(it, known));
            self.account_for(known, is_authentic, from, &out);
        }
        let mut conflicts = BTreeMap::new();
        for outcome in &out {
            let Outcome::Conflict { author, seq, theirs } = outcome else { continue };
            assert!(
                conflicts.insert(*author, (*seq, theirs)).is_none(),
                "one conflict of an author is told"
            );
        }
        for Link { author, seq, hash } in contradicted {
            let stays = self.store.hash_at(&author, seq) == Some(hash)
                && self.reference.members.contains_key(&author);
            let is_told = conflicts.contains_key(&author) || self.seen.members_moved;
            assert!(is_told || !stays, "another story of {author:?} is not told");
        }
        for (author, (seq, theirs)) in conflicts {
            if !self.rng.one_in(4) {
                self.assemble((author, seq), theirs);
            }
        }
    }

    /// Those of this store that are signed, or named by an authentic successor with a later clock.
    fn authentic(&self, batch: &[Arc<Known>]) -> Vec<Arc<Known>> {
        let (mut next, mut authentic) = (BTreeMap::<NodeId, &Arc<Known>>::new(), Vec::new());
        for known in batch.iter().rev() {
            let Header { author, seq, hlc, store, .. } = *known.header();
            let waits = self.store.orphans().get(&author, seq + 1).map(|it| it.entry.header());
            let successor =
                next.get(&author).map(|it| it.header()).filter(|it| it.seq == seq + 1).or(waits);
            let is_named =
                successor.is_some_and(|it| it.prev == known.entry.hash() && it.hlc > hlc);
            if known.is_signed || (is_named && !seq.is_multiple_of(SIGNED_EVERY)) {
                next.insert(author, known);
                authentic.extend((store == self.store.id()).then(|| Arc::clone(known)));
            }
        }
        authentic
    }

    /// A new entry was stored, or it is said why not; what it lacks is asked for.
    fn account_for(&self, known: &Known, is_authentic: bool, peer: NodeId, out: &[Outcome]) {
        let (header, own, reference) = (known.header(), known.entry.link(), &self.reference);
        let is_refused = |why: Option<Refusal>| {
            out.iter().any(|it| matches!(it, Outcome::Refused { link, reason, from } if *link == own && *from == peer && why.is_none_or(|why| why == *reason)))
        };
        if !is_authentic {
            let why = if header.store == self.store.id() {
                Refusal::NotAuthentic
            } else {
                Refusal::WrongStore
            };
            return assert!(is_refused(Some(why)), "{known:?} is not refused as {why:?}");
        }
        if out.iter().any(|it| matches!(it, Outcome::Stored { entry, .. } if entry.link() == own)) {
            let is_asked = |of: NodeId, until: u64| {
                out.iter().any(|it| matches!(it, Outcome::Missing { author, to, shown_by, .. } if (*author, *to, *shown_by) == (of, until, peer)))
            };
            let lacks = match self.store.orphans().get(&own.author, own.seq).map(|it| it.wait) {
                Some(Wait::Place(of, seq)) if seq > reference.top(of) => Some((of, seq)),
                Some(Wait::Place(of, seq)) => {
                    return assert!(is_diverged(out, (of, seq)), "{known:?} shows a fork");
                }
                _ => None,
            };
            let is_asked = lacks.is_none_or(|(of, seq)| {
                seq > reference.top(of) + DISTANCE_MAX || is_asked(of, seq)
            });
            return assert!(is_asked, "nobody is asked for {lacks:?}, for which {known:?} waits");
        }
        let is_contested = out.iter().any(|it| match it {
            Outcome::Conflict { author, seq, .. } => {
                *author == own.author
                    && (*seq == own.seq
                        || reference.found(known.at()).is_some()
                        || !reference.is_active(author))
            }
            Outcome::Diverged { author, seq, .. } => (*author, *seq + 1) == known.at(),
            _ => false,
        });
        let is_known = own.seq <= reference.mark(own.author) || self.store.has(&known.entry);
        let waited = out.iter().any(|it| matches!(it, Outcome::Forgotten(_)));
        assert!(
            is_refused(None) || is_contested || is_known || waited,
            "nothing is said of {known:?}"
        );
    }

    /// The same as [`absorb`](Self::absorb) of what no peer has brought about.
    pub(super) fn absorb_own(&mut self, out: &[Outcome], written: &[Arc<Known>]) {
        self.absorb(out, Some(written), self.reference.me);
    }

    /// Judges outcomes in their order, and does what they ask for. Nothing is `offered` while the log is read.
    pub(super) fn absorb(&mut self, out: &[Outcome], offered: Option<&[Arc<Known>]>, peer: NodeId) {
        let mut waived = BTreeSet::new();
        let authentic =
            |link: Link| offered.into_iter().flatten().find(|it| it.entry.link() == link);
        for outcome in out {
            self.reached.insert(came(outcome));
            self.seen.is_stale = true;
            match outcome {
                Outcome::Stored { position, entry } => {
                    let known =
                        Arc::clone(authentic(entry.link()).expect("what is stored is authentic"));
                    assert_eq!(self.reference.refusal(entry.header()), None, "{entry:?} is stored");
                    self.place(*position, Record::Entry(Arc::clone(&known)));
                    self.reference.waiting.insert(
                        *position,
                        Waiting { known, from: peer, since: self.now, is_sheltered: false },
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
                            "{link:?} has not waited long enough"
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

    /// What is asked for is a member's, goes on from what is held, and could be kept; all can that a log needs.
    fn judge_missing(&self, author: NodeId, (from, to): (u64, u64), is_read_again: bool) {
        let (reference, top) = (&self.reference, self.reference.top(author));
        assert!(
            reference.members.contains_key(&author),
            "{author:?} is waited for, and has no effect"
        );
        let mut waiting = reference.waiting.values();
        let is_logged = waiting.any(|it| it.is_sheltered && it.known.at() == (author, to + 1));
        let is_near = is_read_again || is_logged || to <= top + DISTANCE_MAX;
        assert!(
            from == top + 1 && from <= to && is_near,
            "{from} to {to} of {author:?} are missed, and {top} held"
        );
    }

    fn judge_refusal(&self, link: Link, reason: Refusal, authentic: Option<&Arc<Known>>) {
        if matches!(reason, Refusal::WrongStore | Refusal::NotAuthentic) {
            return assert!(
                authentic.is_none_or(|it| !it.is_signed),
                "{link:?} is refused as {reason:?}"
            );
        }
        let mut waiting = self.reference.waiting.values().map(|it| &it.known);
        let known = authentic.or_else(|| waiting.find(|it| it.entry.link() == link));
        let known = known.expect("only what is authentic is judged further");
        assert_eq!(self.reference.refusal(known.header()), Some(reason), "{known:?} is refused");
    }

    fn applied(&mut self, entry: &Entry, from: NodeId, is_waived: bool) {
        let (header, reference) = (entry.header(), &mut self.reference);
        let waiting =
            reference.waiting.iter().find(|(_, it)| it.known.entry.hash() == entry.hash());
        let (position, known) = waiting
            .map(|(at, it)| (*at, Arc::clone(&it.known)))
            .expect("what is applied was stored");
        assert_eq!(reference.refusal(header), None, "{entry:?} is applied");
        let follows = header.seq == reference.top(header.author) + 1 && !reference.diverges(header);
        assert!(follows, "{entry:?} does not follow what is held");
        assert!(
            is_waived || header.parents.iter().all(|it| reference.is_met(it)),
            "{entry:?} is applied before what it cites"
        );
        assert!(!reference.is_parked(header, self.wall), "{entry:?} is from the future");
        let states = known.deeds.iter().any(|deed| matches!(deed, Deed::States(_)));
        assert_eq!(
            reference.waiting.remove(&position).map(|it| it.from),
            Some(from),
            "who brought it"
        );
        reference.applied += 1;
        reference.clock = reference.clock.max(header.hlc);
        reference.hold(Held { known, position, lasting: None, is_read: true });
        if states {
            reference.count_members();
        }
    }

    /// A removal that stands on another story than is held shows a fork.
    fn judge_removals(&self, entry: &Entry, out: &[Outcome]) {
        for op in entry.ops() {
            let Op::Remove { node, height, hash } = op else { continue };
            let differs =
                height > 0 && self.reference.hash((node, height)).is_some_and(|it| it != hash);
            assert!(
                !differs || is_diverged(out, (node, height)),
                "nobody looks for a fork of {node:?}"
            );
        }
    }

    fn is_overdue(&self, waiting: &Waiting) -> bool {
        waiting.since.after_ms(WAIT_MS) <= self.now
    }

    /// A record goes. That what is held stays in the log is looked at after each step.
    pub(super) fn forget(&mut self, position: u64) {
        self.log.remove(&position);
        let Some(waiting) = self.reference.waiting.remove(&position) else { return };
        let (header, reference) = (waiting.known.header(), &self.reference);
        let is_moot = header.seq <= reference.top(header.author)
            || reference.found(waiting.known.at()).is_some();
        let is_wrong = reference.refusal(header).is_some() || reference.diverges(header);
        let is_hopeless = reference.lacks_before(header) || reference.is_parked(header, self.wall);
        let is_up = is_hopeless && !waiting.is_sheltered && self.is_overdue(&waiting);
        self.reached.extend(is_up.then_some("an orphan's time is up"));
        assert!(is_moot || is_wrong || is_up, "{:?} is dropped without a reason", waiting.known);
    }

    /// Whatever waits has a reason, is in the log, and will be looked at in time.
    pub(super) fn judge_waiting(&self) {
        let (reference, orphans) = (&self.reference, self.store.orphans());
        for (position, waiting) in &reference.waiting {
            let (known, header) = (&waiting.known, waiting.known.header());
            let orphan =
                orphans.get(&header.author, header.seq).filter(|it| it.position == *position);
            let Some(orphan) = orphan else {
                assert!(
                    reference.is_stray(waiting),
                    "{known:?} is in the log, and neither held nor waiting"
                );
                continue;
            };
            // Nobody is let go because an author turns out to be no member.
            let is_stranger = |node: &NodeId| !reference.members.contains_key(node);
            let is_right = match orphan.wait {
                Wait::Clock => {
                    reference.is_parked(header, self.wall)
                        && self.seen.parked.contains(&known.entry.link())
                }
                Wait::Place(of, seq) if of == header.author => {
                    seq + 1 == header.seq && reference.lacks_before(header)
                }
                Wait::Place(of, seq) => header.parents.iter().any(|it| {
                    (it.author, it.seq) == (of, seq) && (is_stranger(&of) || !reference.is_met(it))
                }),
            };
            assert!(is_right, "{known:?} waits for {:?} without a reason", orphan.wait);
            assert!(
                is_stranger(&header.author) || header.seq <= reference.end(header.author),
                "{known:?} waits above a cut"
            );
            if !waiting.is_sheltered
                || matches!(orphan.wait, Wait::Place(of, _) if of != header.author)
            {
                let is_soon =
                    orphans.expires_at().is_some_and(|at| at <= waiting.since.after_ms(WAIT_MS));
                assert!(is_soon, "{known:?} is looked at too late: {:?}", orphans.expires_at());
            }
        }
        assert!(
            orphans.positions().all(|at| reference.waiting.contains_key(&at)),
            "what was forgotten waits"
        );
        let parked = orphans.positions().filter(|at| {
            let (author, seq) = self.entry(*at).at();
            orphans.get(&author, seq).is_some_and(|it| it.wait == Wait::Clock)
        });
        assert_eq!(orphans.parked(), parked.count(), "how many are parked");
        let own =
            reference.waiting.values().any(|it| it.is_sheltered && it.known.at().0 == reference.me);
        assert_eq!(self.store.shelters_own(), own, "whether entries of its own are sheltered");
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

    /// Ends a chain lower than it has ended so far, as the first store of a mesh does.
    pub(super) fn expel(&mut self) {
        let node = self.rng.among(&self.habits.ids);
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

    /// Reads a page of what was sealed when it came.
    pub(super) fn open(&mut self) {
        let mut positions = self.store.next_to_open();
        self.reached.extend((!positions.is_empty()).then_some("an entry is read late"));
        assert!(
            !positions.is_empty() || !self.store.is_opening(),
            "looking for what is sealed ends"
        );
        // It does no harm to be shown what has been read, or cannot be.
        let held: Vec<u64> = self.reference.held.values().map(|held| held.position).collect();
        positions.extend(self.rng.pick(&held));
        let entries: Vec<Entry> =
            positions.iter().map(|at| self.entry(*at).entry.clone()).collect();
        let mut out = Vec::new();
        self.store.open(&entries, &mut out);
        self.absorb_own(&out, &[]);
        self.seen.is_stale = true;
    }
}
