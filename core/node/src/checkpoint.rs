//! Checkpoints: a proposal goes round, is signed, and is rested on; who is behind gets a snapshot.
//!
//! Nothing here is agreed on twice: a certificate stands by itself, so every message may be lost, repeated
//! or late. What waits for signatures is told again now and then; what is stable is told to each peer
//! until that says it rests on the same.
//!
//! **In a large mesh** nobody is linked to all, so that a member is not linked here says little about it. There the first
//! proposal passes over nobody. It goes from peer to peer, and so do the signatures: who signs is there. After
//! [`ROLL_MS`] the proposer proposes anew, without those who have neither signed nor written for too long.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time, WallTime, earliest};
use quorate_mesh::handshake::feature;
use quorate_store::checkpoint::{
    self, Certificate, Checkpoint, Electorate, MAX_MARKS, MAX_MARKS_AT_FIRST, Mark, Pending,
    PruneError, RETRY_MS, SNAPSHOT_ROUNDS, Snapshot, SnapshotError, covers, root,
};
use quorate_store::hash::Hash;
use quorate_store::hlc::MAX_DRIFT_MS;
use quorate_store::identity::Signature;
use quorate_store::store::Readers;

use super::parts::Parts;
use super::restore::RestRead;
use super::{Disconnect, Event, Guard, Message, Node, Notice, Plan, Step};

/// How long the members of a large mesh have to sign before those who have not may be passed over, in milliseconds.
const ROLL_MS: u64 = 30_000;
/// A checkpoint of so many chains is told again half as often as one of none, and so on.
const MARKS_A_RETRY: u64 = 1_024;

/// What a node does about checkpoints.
#[derive(Clone, Debug, Default)]
pub(super) struct Checkpoints {
    /// What waits for signatures.
    pub(super) pending: Option<Pending>,
    /// Up to where this node last proposed to settle each chain, since its start.
    proposed: Option<Vec<Mark>>,
    /// When it proposes anew without those who have not signed by then, and have been silent for so many milliseconds; and
    /// what that settles.
    roll: Option<(Time, Option<WallTime>, u64)>,
    /// What is on its way here.
    pub(super) snapshot: Option<Snapshot>,
    /// Who has been asked for a page, and has sent none since.
    pub(super) asked: BTreeSet<NodeId>,
    /// Whether one of these was asked again for what is on its way. A page does not say which question it answers.
    pub(super) mixed: bool,
    /// What the log said this node rests on, until all of that has been read.
    pub(super) reading: Option<RestRead>,
    /// Whether some of what lasts is lost: no checkpoint is rested on then, whatever the store says.
    pub(super) lacking: bool,
    /// Whether there is something new to be judged.
    pub(super) stirred: bool,
    /// What each open peer says that it rests on.
    pub(super) peers: BTreeMap<NodeId, Hash>,
    /// What each open peer was last told that this node rests on, by all of its certificates.
    pub(super) told: BTreeMap<NodeId, Hash>,
    /// What each of several checkpoints lists on which the store rests.
    pub(super) parts: Parts,
}

/// How it stands with a checkpoint that this node has proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// This node rests on it, or on more.
    Settled,
    /// These members have yet to confirm it, or another that was proposed at once and took its place.
    Open(Vec<NodeId>),
    /// Nothing waits for being confirmed any more, and not all of it is settled.
    Dropped,
}

impl Node {
    /// How it stands with what this node proposed last.
    #[must_use]
    pub fn proposal(&self) -> Proposal {
        let (Some(store), Some(proposed)) = (&self.store, &self.checkpoints.proposed) else {
            return Proposal::Dropped;
        };
        if covers(&store.rest().marks, proposed) {
            return Proposal::Settled;
        }
        let Some(pending) = &self.checkpoints.pending else { return Proposal::Dropped };
        let certificate = &pending.certificate;
        Proposal::Open(match &pending.electorate {
            Some(electorate) => certificate.missing(electorate),
            // It is another's, of which something is still on its way here.
            None => {
                let members = store.membership();
                let signed =
                    |node: &NodeId| certificate.signatures.iter().any(|(by, _)| by == node);
                let active =
                    members.iter().map(|(node, _)| *node).filter(|it| members.is_active(it));
                active.filter(|node| !signed(node)).collect()
            }
        })
    }

    /// Proposes to settle all that is held here, or says what that would do.
    pub(super) fn prune(
        &mut self,
        step: &mut Step<'_>,
        ticket: u64,
        (until, absent_after_ms): (Option<WallTime>, Option<u64>),
        propose: bool,
    ) {
        let by_roll = self.is_large() && !bug!(links_tell_who_is_there);
        let roll = absent_after_ms.filter(|_| by_roll);
        let absent_after_ms = if roll.is_some() { None } else { absent_after_ms };
        let result = self.plan(step, until, absent_after_ms);
        let result = result.map(|(certificate, electorate, plan)| {
            if propose {
                let roll = roll.map(|ms| (step.cx.now.after_ms(ROLL_MS), until, ms));
                self.checkpoints.roll = roll;
                self.propose(step, certificate, electorate);
            }
            plan
        });
        step.fx.emit(Event::Pruning { ticket, result });
    }

    pub(super) fn propose(
        &mut self,
        step: &mut Step<'_>,
        certificate: Certificate,
        electorate: Electorate,
    ) {
        self.checkpoints.proposed = Some(certificate.checkpoint.marks.clone());
        self.take_pending(step, certificate, Some(electorate), None);
    }

    /// Whoever is there had the time to sign: the others are passed over, if they are few enough.
    fn call_the_roll(&mut self, step: &mut Step<'_>) {
        let Some((_, until, after_ms)) = self.checkpoints.roll.take() else { return };
        let until = until.filter(|_| !bug!(roll_call_forgets_the_age));
        if self.checkpoints.pending.is_some()
            && let Ok((certificate, electorate, _)) = self.plan(step, until, Some(after_ms))
        {
            self.propose(step, certificate, electorate);
        }
    }

    /// What settles all that is held here, or what was written until then.
    pub(super) fn plan(
        &self,
        step: &Step<'_>,
        until: Option<WallTime>,
        absent_after_ms: Option<u64>,
    ) -> Result<(Certificate, Electorate, Plan), PruneError> {
        let (Some(store), true) = (&self.store, self.is_member()) else {
            return Err(PruneError::NotAMember);
        };
        if self.own.guard != Guard::Whole || self.checkpoints.lacking {
            return Err(PruneError::CatchingUp);
        }
        let marks = store.marks_until(until);
        if marks.is_empty() || marks == store.rest().marks && store.rest().single().is_some() {
            return Err(PruneError::NothingNew);
        }
        if marks.len() > MAX_MARKS {
            return Err(PruneError::TooManyChains);
        }
        if self.is_opening() {
            return Err(PruneError::Opening);
        }
        if store.readers_of(&marks) != Readers::This {
            return Err(PruneError::Sealed);
        }
        let retained = store.lasting(&marks);
        let electorate = Electorate::of(store.founding().founder, &marks, &retained);
        let absent = self.absent(&electorate, absent_after_ms, step.cx.wall);
        let before =
            self.checkpoints.pending.as_ref().map_or(0, |p| p.certificate.checkpoint.at.0 + 1);
        let checkpoint = Checkpoint {
            store: store.id(),
            at: WallTime(step.cx.wall.0.max(before)),
            absent,
            entries: retained.len() as u64,
            bytes: retained.iter().map(|one| u64::from(one.meta.bytes)).sum(),
            root: root(&retained),
            marks,
        };
        let mut certificate = Certificate { checkpoint, signatures: Vec::new() };
        let digest = certificate.checkpoint.digest();
        certificate.add(self.id(), checkpoint::sign(&self.config.identity, &digest));
        let checkpoint = &certificate.checkpoint;
        if !electorate.can_spare(&checkpoint.absent) {
            return Err(PruneError::TooManyAbsent);
        }
        let settles: u64 = checkpoint.marks.iter().map(|mark| mark.height).sum();
        // A chain that has nothing old enough has no mark, and stays whole.
        let written: u64 = store.chains().iter().map(|chain| chain.held()).sum();
        let mut after = written - settles;
        bug!(young_chains_count_as_forgotten => {
            let young = |author| checkpoint.marks.iter().all(|mark| mark.author != author);
            let young = store.chains().iter().filter(|chain| young(chain.author()));
            after -= young.map(|chain| chain.held()).sum::<u64>();
        });
        let plan = Plan {
            settles,
            entries: (checkpoint.entries + after, store.held()),
            bytes: checkpoint.bytes,
            absent: checkpoint.absent.clone(),
            missing: certificate.missing(&electorate),
        };
        Ok((certificate, electorate, plan))
    }

    /// The members that are not there and have not been heard of for so long.
    fn absent(
        &self,
        electorate: &Electorate,
        after_ms: Option<u64>,
        wall: WallTime,
    ) -> Vec<NodeId> {
        let (Some(after_ms), Some(store)) = (after_ms, &self.store) else { return Vec::new() };
        let (me, seen) = (self.id(), store.last_seen());
        // Who has signed what was proposed is there, be it linked here or not.
        let called = self.checkpoints.pending.as_ref().filter(|_| self.is_large());
        let signed =
            |node: &NodeId| called.is_some_and(|pending| pending.certificate.has_signed(node));
        let silent = |node: &&NodeId| {
            let last = seen.get(*node).map_or(0, |at| at.0);
            **node != me
                && !signed(node)
                && !self.peers.open.contains_key(*node)
                && (last.saturating_add(after_ms) <= wall.0 || bug!(short_absence_is_enough))
        };
        electorate.iter().filter(silent).copied().collect()
    }

    /// Takes up a proposal, own or a peer's, in place of an earlier one, and passes it on.
    fn take_pending(
        &mut self,
        step: &mut Step<'_>,
        certificate: Certificate,
        electorate: Option<Electorate>,
        from: Option<NodeId>,
    ) {
        let digest = certificate.checkpoint.digest();
        let again = step.cx.now.after_ms(retry_ms(&certificate));
        self.tell_others(step, from, &checkpoint::Message::Proposed(certificate.clone()));
        let (found, contradicted) = (electorate.is_some(), false);
        let pending = Pending { certificate, digest, electorate, found, contradicted, again };
        self.checkpoints.pending = Some(pending);
        self.checkpoints.stirred = true;
    }

    pub(super) fn tell_others(
        &self,
        step: &mut Step<'_>,
        but: Option<NodeId>,
        message: &checkpoint::Message,
    ) {
        for peer in self.peers.open.keys().filter(|peer| Some(**peer) != but) {
            self.tell_of_checkpoint(step, *peer, message.clone());
        }
    }

    /// Tells a peer, unless that would take the message for malformed.
    pub(super) fn tell_of_checkpoint(
        &self,
        step: &mut Step<'_>,
        peer: NodeId,
        message: checkpoint::Message,
    ) {
        if let checkpoint::Message::Proposed(it) | checkpoint::Message::Stable(it) = &message
            && it.checkpoint.marks.len().max(it.signatures.len()) > MAX_MARKS_AT_FIRST
            && !self.children.handshake.knows(peer, feature::LARGE_CHECKPOINTS)
        {
            return;
        }
        step.fx.send(peer, Message::Checkpoint(message));
    }

    pub(super) fn told_of_checkpoint(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        message: checkpoint::Message,
    ) {
        match message {
            checkpoint::Message::Proposed(certificate) => self.proposed(step, from, certificate),
            checkpoint::Message::Signed { checkpoint, by, signature } => {
                self.signed(step, from, &checkpoint, (by, signature));
            }
            checkpoint::Message::Stable(certificate) => self.stable(step, from, certificate),
            checkpoint::Message::Rests(on) => {
                self.checkpoints.peers.insert(from, on);
                if on != self.rests_on() {
                    self.say_rest(step, from);
                }
            }
            checkpoint::Message::Want { root, after } => {
                self.serve_snapshot(step, from, root, after);
            }
            checkpoint::Message::Page(page) => self.take_page(step, from, page),
        }
    }

    /// Whether a certificate from a peer is one at all; a peer that sends another is shown the door.
    pub(super) fn is_certificate(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        it: &Certificate,
    ) -> bool {
        let Some(store) = &self.store else { return false };
        let pending = self.checkpoints.pending.as_ref().map(|pending| &pending.certificate);
        let same = pending.filter(|pending| pending.checkpoint == it.checkpoint);
        let known = same.map_or(&[][..], |pending| &pending.signatures);
        let good = same == Some(it)
            || (it.checkpoint.is_well_formed()
                && it.checkpoint.store == store.id()
                && it.signatures.len() <= MAX_MARKS
                && it.is_signed_beside(known, self.config.verify));
        if !good {
            self.disconnect(step, from, Disconnect::Malformed);
        }
        good
    }

    /// A peer tells of a checkpoint that waits for signatures.
    fn proposed(&mut self, step: &mut Step<'_>, from: NodeId, certificate: Certificate) {
        if !self.is_certificate(step, from, &certificate) {
            return;
        }
        let Some(store) = &self.store else { return };
        let checkpoint = &certificate.checkpoint;
        let rest = &store.rest().marks;
        if covers(rest, &checkpoint.marks) || !covers(&checkpoint.marks, rest) {
            return self.say_rest_once(step, from);
        }
        // Who waits for what lies in the future would wait for nothing else.
        if checkpoint.at.0 > step.cx.wall.0.saturating_add(MAX_DRIFT_MS) {
            return;
        }
        let digest = checkpoint.digest();
        let rank = (checkpoint.at, digest);
        match &self.checkpoints.pending {
            Some(known) if known.digest == digest => {
                for signature in certificate.signatures {
                    self.add_signature(step, Some(from), signature);
                }
            }
            // One that was contradicted gives way to a later one alone, too: two of them would take each
            // other's place all over the mesh, for ever.
            Some(known) if (known.certificate.checkpoint.at, known.digest) > rank => {
                if !known.contradicted {
                    let newer = checkpoint::Message::Proposed(known.certificate.clone());
                    self.tell_of_checkpoint(step, from, newer);
                }
            }
            _ => self.take_pending(step, certificate, None, Some(from)),
        }
    }

    /// A peer tells of a signature.
    fn signed(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        checkpoint: &Hash,
        signature: (NodeId, Signature),
    ) {
        let Some(pending) = &self.checkpoints.pending else { return };
        if pending.digest != *checkpoint {
            return;
        }
        let known = pending.certificate.has_signed(&signature.0);
        if known || checkpoint::is_signed_by(checkpoint, &signature, self.config.verify) {
            self.add_signature(step, Some(from), signature);
        } else {
            self.disconnect(step, from, Disconnect::Malformed);
        }
    }

    /// Adds a valid signature to what waits for them, and passes it on if it is new.
    fn add_signature(
        &mut self,
        step: &mut Step<'_>,
        from: Option<NodeId>,
        (by, signature): (NodeId, Signature),
    ) {
        let Some(pending) = &mut self.checkpoints.pending else { return };
        if pending.certificate.signatures.len() < MAX_MARKS
            && pending.certificate.add(by, signature)
        {
            let checkpoint = pending.digest;
            // Of thousands of signatures only those that may complete it are worth a look at all of it.
            let enough = |who| pending.certificate.has_enough_signatures(who);
            self.checkpoints.stirred |= pending.electorate.as_ref().is_none_or(enough);
            let signed = checkpoint::Message::Signed { checkpoint, by, signature };
            self.tell_others(step, from, &signed);
        }
    }

    /// Something was applied, or cut: perhaps a checkpoint can be signed now.
    pub(super) fn stir_checkpoint(&mut self) {
        self.checkpoints.stirred |= self.checkpoints.pending.is_some();
    }

    /// Sealed entries have been read: perhaps this node can tell now what lasts.
    pub(super) fn look_again(&mut self) {
        let pending = self.checkpoints.pending.as_mut().filter(|pending| !pending.found);
        pending.into_iter().for_each(|pending| pending.electorate = None);
        self.stir_checkpoint();
    }

    /// Signs what waits for signatures, if this node can, and rests on it, if all have signed; whether
    /// it does.
    pub(super) fn confirm(&mut self, step: &mut Step<'_>) -> bool {
        // Who is reading what was sealed can tell soon what lasts.
        if !self.checkpoints.stirred || self.is_opening() {
            return false;
        }
        self.checkpoints.stirred = false;
        if self.checkpoints.lacking || !self.judge(step) {
            return false;
        }
        let (Some(pending), Some(store)) = (&mut self.checkpoints.pending, &self.store) else {
            return false;
        };
        let checkpoint = &pending.certificate.checkpoint;
        let (me, digest) = (self.config.identity.id(), pending.digest);
        let asked = pending.electorate.as_ref().is_some_and(|who| who.contains(&me)) && !self.keeps;
        let signed = pending.certificate.signatures.iter().any(|(by, _)| *by == me);
        if asked && !signed && store.vouches_for(&checkpoint.marks) {
            let signature = checkpoint::sign(&self.config.identity, &digest);
            self.add_signature(step, None, (me, signature));
        }
        let stable = |pending: &mut Pending| {
            // Who has not found it is told what lasts, by those who have and rest on it.
            let stable = |who| pending.certificate.is_stable(who);
            pending.found && pending.electorate.as_ref().is_some_and(stable)
        };
        let Some(pending) = self.checkpoints.pending.take_if(stable) else { return false };
        self.rest_on(step, pending.certificate, None);
        true
    }

    /// Whether this node holds all that the waiting checkpoint settles, and knows who has to sign it.
    fn judge(&mut self, step: &mut Step<'_>) -> bool {
        let (Some(pending), Some(store)) = (&mut self.checkpoints.pending, &self.store) else {
            return false;
        };
        let checkpoint = &pending.certificate.checkpoint;
        let rest = &store.rest().marks;
        if covers(rest, &checkpoint.marks) || !covers(&checkpoint.marks, rest) {
            // It is done, or nobody who rests on what this node does could tell what lasts of it.
            self.checkpoints.pending = None;
            return false;
        }
        if pending.contradicted || !store.holds(&checkpoint.marks) {
            return false;
        }
        if pending.electorate.is_some() {
            return true;
        }
        let retained = match store.readers_of(&checkpoint.marks) {
            Readers::This => {
                let retained = store.lasting(&checkpoint.marks);
                if root(&retained) != checkpoint.root {
                    pending.contradicted = true;
                    step.fx.emit(Event::Notice(Notice::CheckpointDiffers(pending.digest)));
                    return false;
                }
                pending.found = true;
                retained
            }
            // Who cannot tell what lasts says that it holds all of it, once one has signed who can tell.
            Readers::Others(readers) => {
                let signers = &pending.certificate.signatures;
                if !signers.iter().any(|(by, _)| readers.contains(by)) {
                    return false;
                }
                store.stated(&checkpoint.marks)
            }
        };
        let founder = store.founding().founder;
        pending.electorate = Some(Electorate::of(founder, &checkpoint.marks, &retained));
        true
    }

    /// When something is to be told or asked for again.
    pub(super) fn checkpoint_deadline(&self) -> Option<Time> {
        let pending = self.checkpoints.pending.as_ref().map(|pending| pending.again);
        let pending = earliest(pending, self.checkpoints.roll.map(|(at, ..)| at));
        earliest(pending, self.checkpoints.snapshot.as_ref().map(|snapshot| snapshot.until))
    }

    pub(super) fn checkpoint_tick(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        if self.checkpoints.roll.is_some_and(|(at, ..)| at <= now) {
            self.call_the_roll(step);
        }
        if let Some(pending) = self.checkpoints.pending.as_mut().filter(|it| it.again <= now) {
            pending.again = now.after_ms(retry_ms(&pending.certificate));
            let proposed = checkpoint::Message::Proposed(pending.certificate.clone());
            self.tell_others(step, None, &proposed);
        }
        if let Some(snapshot) = self.checkpoints.snapshot.as_mut().filter(|it| it.until <= now) {
            let (from, error) = (snapshot.from, SnapshotError::Silent);
            snapshot.unanswered += 1;
            let asked = snapshot.unanswered;
            step.notice(Notice::SnapshotRefused { from, error });
            if self.peers.open.is_empty() || asked < SNAPSHOT_ROUNDS * self.peers.open.len() {
                self.ask_another(step);
            } else {
                self.give_up_snapshot(step);
            }
        }
    }
}

/// After how many milliseconds a checkpoint that waits for signatures is told again: the longer it is, the later.
fn retry_ms(certificate: &Certificate) -> u64 {
    RETRY_MS * (1 + certificate.checkpoint.marks.len() as u64 / MARKS_A_RETRY)
}
