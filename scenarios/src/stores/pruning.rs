//! Checks checkpoints: what they may cover and retain, which members must and may sign, and the
//! store's state after pruning.

use std::sync::Arc;

use quorate_core::checkpoint::{
    self, Certificate, Checkpoint, Electorate, Mark, Retained, Snapshot, SnapshotError,
};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::store::Readers;
use quorate_sim::{Rng, View};

use super::Stores;
use super::marks::unfit;
use super::observed::Stable;
use super::reference::AppliedEntry;
use super::reference::checkpoints::{Lasting, Marks, can_spare, covers, height};
use super::store_machine::{Record, StoreMachine};
use crate::memo::remembered;

fn by_author(marks: &[Mark]) -> Marks {
    marks.iter().map(|mark| (mark.author, *mark)).collect()
}

fn listed(marks: &[Mark], retained: &[Retained]) -> Lasting {
    let ops = |one: &Retained| one.effects.iter().map(|(op, _)| *op).collect();
    retained.iter().map(|one| ((marks[one.author as usize].author, one.seq), ops(one))).collect()
}

/// Checks that a signature is valid for only one checkpoint and signer, and counts once.
fn try_forgeries(certificate: &Certificate) {
    let (good, marks) = (&certificate.signatures, &certificate.checkpoint.marks);
    let mut other = certificate.clone();
    other.checkpoint.absent.push(NodeId([0xff; 32]));
    assert_ne!(
        other.checkpoint.digest(),
        certificate.checkpoint.digest(),
        "a checkpoint's digest must cover the absent members"
    );
    other.checkpoint.marks.push(marks[marks.len() - 1]);
    assert!(
        !other.checkpoint.is_well_formed(),
        "a checkpoint that lists a chain twice must be malformed"
    );
    if let [first, .., last] = good[..] {
        let checkpoint = certificate.checkpoint.clone();
        let twice = Certificate { checkpoint, signatures: vec![first, first] };
        let swapped = Certificate { signatures: vec![first, (last.0, first.1)], ..twice.clone() };
        assert!(
            !twice.is_signed(remembered),
            "a certificate with a duplicate signature must be rejected"
        );
        assert!(
            !swapped.is_signed_beside(good, remembered),
            "a signature attributed to another member must be rejected"
        );
    }
}

impl StoreMachine {
    /// Returns whether this node has decrypted all entries up to `marks`.
    fn reads(&self, marks: &[Mark]) -> bool {
        let (reference, heights) = (&self.reference, by_author(marks));
        let unread = reference
            .held
            .iter()
            .filter(|((by, seq), applied)| !applied.is_read && *seq <= height(&heights, *by));
        let unread: SortedSet<_> =
            unread.filter_map(|(_, applied)| applied.known.epoch()).collect();
        let others =
            unread.iter().map(|epoch| reference.may_have(*epoch)).reduce(|all, have| &all & &have);
        assert_eq!(
            self.store.readers_of(marks),
            others.map_or(Readers::This, Readers::Others),
            "the nodes that can decrypt a checkpoint (left) must match the model (right)"
        );
        unread.is_empty()
    }

    /// Returns whether the store has all entries up to `marks`, and whether it would sign a
    /// checkpoint for them.
    fn vouches(&self, marks: &[Mark]) -> (bool, bool) {
        let reference = &self.reference;
        let holds = marks.iter().all(|it| {
            it.height < reference.mark(it.author)
                || reference.hash((it.author, it.height)) == Some(it.hash)
        });
        let counts = marks.iter().all(|it| it.height <= reference.height(it.author));
        let vouches = holds && counts && covers(&by_author(marks), &reference.marks);
        assert_eq!(
            (self.store.holds(marks), self.store.vouches_for(marks)),
            (holds, vouches),
            "the store (left) must match the model (right) in (has the entries, would sign)"
        );
        (holds, vouches)
    }

    /// Returns the entries that a checkpoint at `marks` retains. All covered entries must be stored
    /// and decrypted.
    fn lasting(&self, marks: &[Mark]) -> Vec<Retained> {
        let (retained, heights) = (self.store.lasting(marks), by_author(marks));
        let lasting = self.reference.lasting(&heights);
        let (found, property) =
            (listed(marks, &retained), "a checkpoint must retain the model's operations");
        assert!(found == lasting, "{}", quorate_sim::mismatch(property, &lasting, &found));
        let pruned = self
            .reference
            .held
            .iter()
            .filter(|(at, _)| at.1 <= height(&heights, at.0) && !lasting.contains_key(at));
        let pruned: Vec<u64> =
            pruned.map(|(_, applied)| applied.known.entry.bytes().len() as u64).collect();
        assert_eq!(
            self.store.replaced_until(marks),
            (pruned.len() as u64, pruned.iter().sum()),
            "the (entries, bytes) that pruning would remove (left) must match the model (right)"
        );
        retained
    }

    /// Proposes a checkpoint. The members that can sign it do; the others are marked absent, if
    /// they are few enough.
    pub(super) fn propose(&self, rng: &mut Rng, view: &View<'_, Stores>) -> Option<Stable> {
        let clocks: Vec<WallTime> =
            self.reference.held.values().map(|it| it.known.header().hlc.wall()).collect();
        let until = rng.pick(&clocks).copied().filter(|_| rng.one_in(3));
        let (marks, heights) = (self.store.marks_until(until), self.reference.settles(until));
        assert_eq!(
            marks,
            heights.values().copied().collect::<Vec<_>>(),
            "the version vector that can be pruned until {until:?} (left) must match the model (right)"
        );
        let vouch: Vec<NodeId> = view
            .machines()
            .filter(|(_, it)| it.vouches(&marks).1)
            .map(|(_, it)| it.reference.me)
            .collect();
        if !self.reads(&marks)
            || !vouch.contains(&self.reference.me)
            || covers(&self.reference.marks, &heights)
        {
            return None;
        }
        let (retained, lives) = (self.lasting(&marks), self.reference.electorate(&heights));
        let electorate = Electorate::of(self.reference.founder, &marks, &retained);
        for electorate in [
            &electorate,
            &Electorate::of(self.reference.founder, &marks, &self.store.stated(&marks)),
        ] {
            assert!(
                electorate.iter().eq(lives.keys()),
                "a checkpoint's required signers must match the model: expected {lives:?}, found {electorate:?}"
            );
            let some: Vec<NodeId> = lives.keys().copied().filter(|_| rng.one_in(2)).collect();
            assert_eq!(
                electorate.can_spare(&some),
                can_spare(&lives, &some),
                "whether {some:?} may be absent (left) must match the model (right), among the members {lives:?}"
            );
        }
        // Some members sign without checking, which produces concurrent checkpoints.
        let absent: Vec<NodeId> =
            lives.keys().copied().filter(|node| !vouch.contains(node) && rng.one_in(2)).collect();
        let (root, entries) = (checkpoint::root(&retained), retained.len() as u64);
        let bytes = retained.iter().map(|one| u64::from(one.meta.bytes)).sum();
        let lasting = listed(&marks, &retained);
        let checkpoint = Checkpoint {
            store: self.store.id(),
            at: self.wall,
            marks,
            absent,
            entries,
            bytes,
            root,
        };
        let is_stable = can_spare(&lives, &checkpoint.absent);
        let certificate = self.signed(checkpoint, &electorate);
        assert_eq!(
            certificate.is_stable(&electorate),
            is_stable,
            "whether a checkpoint is stable (left) must match the model (right)"
        );
        view.mark(if is_stable { "a checkpoint is stable" } else { "too many are absent" });
        let entries =
            lasting.into_iter().map(|(at, ops)| (Arc::clone(&self.reference.held[&at].known), ops));
        is_stable.then(|| Stable { certificate, entries: entries.collect() })
    }

    /// Collects the signatures of all members that are not absent, and checks that the checkpoint
    /// is not stable before the last.
    fn signed(&self, checkpoint: Checkpoint, electorate: &Electorate) -> Certificate {
        assert!(checkpoint.is_well_formed(), "a proposed checkpoint must be well formed");
        let (digest, absent) = (checkpoint.digest(), checkpoint.absent.clone());
        let mut certificate = Certificate { checkpoint, signatures: Vec::new() };
        let all = self.habits.identities.iter().filter(|it| !absent.contains(&it.id()));
        let (members, strangers): (Vec<_>, Vec<_>) =
            all.partition(|it| electorate.contains(&it.id()));
        for identity in strangers.into_iter().take(1).chain(members) {
            let lacks = certificate.missing(electorate).contains(&identity.id());
            assert_eq!(
                lacks,
                electorate.contains(&identity.id()),
                "a certificate must list exactly the unsigned members as missing"
            );
            assert!(
                !lacks || !certificate.is_stable(electorate),
                "a checkpoint must not be stable without a required signature: it is without that of {identity:?}"
            );
            let signature = checkpoint::sign(identity, &digest);
            assert!(
                certificate.add(identity.id(), signature)
                    && !certificate.add(identity.id(), signature),
                "a signature must count once"
            );
        }
        assert!(
            certificate.is_signed(remembered),
            "a certificate with valid signatures must verify"
        );
        try_forgeries(&certificate);
        certificate
    }

    /// Applies a checkpoint: from the store's own entries if they yield the same root, otherwise
    /// from the snapshot.
    pub(super) fn rest(&mut self, stable: &Stable) {
        self.judge();
        let Checkpoint { marks, root, .. } = &stable.certificate.checkpoint;
        let (theirs, own) = (by_author(marks), self.reference.marks.clone());
        if covers(&own, &theirs) {
            return;
        }
        let finds = self.vouches(marks).0
            && covers(&theirs, &own)
            && self.reads(marks)
            && checkpoint::root(&self.lasting(marks)) == *root;
        let is_alone = finds && !self.rng.one_in(4);
        let mut staged = Vec::new();
        let mut surviving = Vec::new();
        for (plain, ops) in &stable.entries {
            let ((author, seq), hash) = (plain.at(), plain.entry.hash());
            let position = self.store.position_of(&author, seq, &hash).unwrap_or_else(|| {
                staged.push(self.note(Record::Entry(Arc::clone(plain))));
                staged[staged.len() - 1]
            });
            surviving.push(AppliedEntry {
                known: Arc::clone(plain),
                position,
                lasting: Some(ops.clone()),
                is_read: true,
            });
        }
        let retained =
            if is_alone { None } else { Some(self.snapshot(&stable.certificate, &surviving)) };
        self.reached.insert(match (is_alone, covers(&theirs, &own)) {
            (true, _) => "applies a checkpoint from its own entries",
            (false, true) => "applies a checkpoint from a snapshot",
            (false, false) => "has two base checkpoints",
        });
        let surviving =
            if covers(&theirs, &own) { surviving } else { self.merged(&theirs, surviving) };
        let stay = own.values().filter(|_| !covers(&theirs, &own));
        let mut together: Vec<Mark> = stay.chain(theirs.values()).copied().collect();
        together.sort_by_key(|mark| (mark.height, mark.hash));
        for position in
            staged.into_iter().filter(|at| surviving.iter().all(|applied| applied.position != *at))
        {
            self.log.remove(&position);
        }
        self.reference.rest(by_author(&together), surviving);
        let mut out = Vec::new();
        self.store.rest_on(stable.certificate.clone(), retained, self.wall, &mut out);
        self.image = None;
        self.absorb_own(&out, &[]);
        assert_eq!(
            by_author(&self.store.rest().marks),
            self.reference.marks,
            "the base checkpoint's version vector (left) must match the model (right)"
        );
        self.check_bases(&stable.certificate.checkpoint);
        self.judge_pages();
    }

    /// Checks the base checkpoints after this one has been applied.
    fn check_bases(&self, Checkpoint { marks, absent, at, .. }: &Checkpoint) {
        let bases = &self.store.rest().certificates;
        let covered =
            bases.iter().filter(|it| covers(&by_author(marks), &by_author(&it.checkpoint.marks)));
        assert_eq!(
            covered.count(),
            1,
            "a checkpoint must replace the base checkpoints that it covers: an older one remains"
        );
        assert!(
            absent.iter().all(|node| self.store.passed_over(node) >= Some(*at)),
            "every member that a checkpoint marks absent must be reported as such: one is not"
        );
        let is_there = |node: &&NodeId| bases.iter().all(|it| !it.checkpoint.absent.contains(node));
        assert!(
            self.habits.ids.iter().filter(is_there).all(|it| self.store.passed_over(it).is_none()),
            "a member that no checkpoint marks absent must not be reported as such"
        );
    }

    /// Merges two concurrent snapshots. Retains what both retain, and what either retains above the
    /// other's version vector. At a fork, the branch with the higher sequence number wins.
    fn merged(&self, theirs: &Marks, more: Vec<AppliedEntry>) -> Vec<AppliedEntry> {
        let own = &self.reference.marks;
        let mut retained: Vec<AppliedEntry> =
            self.reference.held.values().filter(|it| it.lasting.is_some()).cloned().collect();
        for applied in
            retained.iter_mut().filter(|it| it.known.at().1 <= height(theirs, it.known.at().0))
        {
            let (author, _) = applied.known.at();
            let other = more.iter().find(|it| it.known.at() == applied.known.at());
            if let Some(other) =
                other.filter(|it| it.known.entry.hash() != applied.known.entry.hash())
            {
                let [own, theirs] = [own, theirs].map(|it| (it[&author].height, it[&author].hash));
                if theirs > own {
                    *applied = other.clone();
                }
                continue;
            }
            let other = other.and_then(|it| it.lasting.as_ref());
            applied
                .lasting
                .iter_mut()
                .for_each(|ops| ops.retain(|op| other.is_some_and(|other| other.contains(op))));
        }
        retained.retain(|applied| applied.deeds().next().is_some());
        retained
            .extend(more.into_iter().filter(|it| it.known.at().1 > height(own, it.known.at().0)));
        retained
    }

    /// Checks that a corrupted variant of a snapshot is refused, and then loads the real one.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn snapshot(&mut self, certificate: &Certificate, surviving: &[AppliedEntry]) -> Vec<Retained> {
        let founder = self.reference.founder;
        let download = |certificate: &Certificate,
                        surviving: &[AppliedEntry]|
         -> Result<Vec<Retained>, SnapshotError> {
            let mut snapshot = Snapshot::new(certificate.clone(), founder, Time::ZERO);
            for AppliedEntry { known, position, lasting, .. } in surviving {
                snapshot.take(
                    &known.entry,
                    lasting.as_deref().unwrap_or_default(),
                    *position,
                    remembered,
                )?;
            }
            snapshot.check(founder)?;
            assert!(snapshot.is_whole(), "a verified snapshot must be complete");
            Ok(snapshot.into_parts().1)
        };
        if !surviving.is_empty() {
            let (mut other, mut wrong) = (certificate.clone(), surviving.to_vec());
            let at = self.rng.below(wrong.len() as u64) as usize;
            let error = match self.rng.below(8) {
                0 => {
                    wrong.insert(at, surviving[at].clone());
                    SnapshotError::Malformed
                }
                1 => {
                    other.checkpoint.entries -= 1;
                    SnapshotError::TooMuch
                }
                2 => {
                    other.checkpoint.bytes -= 1;
                    SnapshotError::TooMuch
                }
                3 => {
                    other.checkpoint.store.0[0] ^= 1;
                    SnapshotError::Malformed
                }
                4 | 5 if other.signatures.len() > 1 => {
                    other.signatures.clear();
                    SnapshotError::NotStable
                }
                _ => {
                    wrong.remove(at);
                    SnapshotError::WrongRoot
                }
            };
            self.reached.insert(unfit(&error));
            assert_eq!(
                download(&other, &wrong).err(),
                Some(error),
                "a corrupted snapshot must be refused (left: found, right: expected)"
            );
        }
        let (retained, marks) = (
            download(certificate, surviving).expect("an intact snapshot must be accepted"),
            &certificate.checkpoint.marks,
        );
        if marks.iter().all(|it| self.reference.hash((it.author, it.height)) == Some(it.hash))
            && covers(&by_author(marks), &self.reference.marks)
            && self.store.rest().certificates.is_empty()
        {
            assert!(
                !self.store.omits_members(marks, &retained),
                "a complete snapshot must not be reported as omitting members"
            );
            if let Some(at) = retained.iter().rposition(Retained::states) {
                assert!(
                    self.store
                        .omits_members(marks, &[&retained[..at], &retained[at + 1..]].concat()),
                    "a membership entry that is missing from a snapshot must be detected"
                );
            }
        }
        retained
    }

    /// Checks that the store serves its own snapshot in order, from any position.
    fn judge_pages(&mut self) {
        let retained: Vec<&AppliedEntry> =
            self.reference.held.values().filter(|it| it.lasting.is_some()).collect();
        let from = self.rng.below(retained.len() as u64 + 1) as usize;
        let after = from.checked_sub(1).map(|last| retained[last].known.at());
        let after =
            after.map(|(author, seq)| (self.reference.marks.range(..author).count() as u32, seq));
        let served = self.store.retained(after).map(|(position, _, ops)| (position, Some(ops)));
        assert!(
            served.eq(retained[from..].iter().map(|it| (it.position, it.lasting.as_deref()))),
            "a snapshot must be served completely and in order: the entries after {after:?} differ from the model"
        );
    }
}
