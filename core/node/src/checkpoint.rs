//! Checkpoint agreement: a proposal is gossiped, signed by the members, and then applied as the
//! base checkpoint. A node that is behind gets a snapshot.
//!
//! A certificate is self-contained, so any message may be lost, duplicated or delayed. A proposal
//! that still needs signatures is rebroadcast periodically. A stable checkpoint is sent to each
//! peer until the peer reports the same base checkpoint.
//!
//! **In a large mesh** no node is connected to all others, so a missing connection does not mean
//! that a member is absent. The first proposal therefore excludes no member, and serves as a roll
//! call: the proposal and the signatures are gossiped, and a signature proves that its member is
//! present. After [`ROLL_MS`] the proposer proposes again, excluding the members that have not
//! signed and have not written for too long.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time, WallTime, earliest};
use quorate_store::checkpoint::{
    self, Certificate, Checkpoint, Electorate, MAX_MARKS, Mark, Pending, PruneError, RETRY_MS,
    SNAPSHOT_ROUNDS, Snapshot, SnapshotError, covers, root,
};
use quorate_store::hash::Hash;
use quorate_store::hlc::MAX_DRIFT_MS;
use quorate_store::identity::Signature;
use quorate_store::store::{Readers, Store};

use super::restore::BaseRestore;
use super::retained_lists::RetainedLists;
use super::{Disconnect, Event, Message, Node, Notice, Plan, Step, WriteFence};

/// How long the members of a large mesh have to sign a checkpoint before they may be excluded as
/// absent, in milliseconds.
const ROLL_MS: u64 = 30_000;
/// The retry interval of a proposal grows by `RETRY_MS` for every this many chains that it covers.
const MARKS_PER_RETRY_STEP: u64 = 1_024;

/// A node's checkpoint state.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Checkpoints {
    /// The proposal that is collecting signatures.
    pub(super) pending: Option<Pending>,
    /// The chain heights of this node's latest proposal since startup.
    proposed: Option<Vec<Mark>>,
    /// The pending roll call in a large mesh: when to propose again, the cut-off time of the
    /// entries to cover, and the inactivity in milliseconds after which a member that has not
    /// signed is excluded.
    roll: Option<(Time, Option<WallTime>, u64)>,
    /// The snapshot being downloaded.
    pub(super) snapshot: Option<Snapshot>,
    /// The peers with an unanswered request for a snapshot page.
    pub(super) asked: BTreeSet<NodeId>,
    /// Whether a peer in `asked` got another request, for the current snapshot. A page does not
    /// identify its request, so replies may then be confused.
    pub(super) replies_ambiguous: bool,
    /// The base checkpoint found in the record log, until all its retained entries have been
    /// restored.
    pub(super) reading: Option<BaseRestore>,
    /// Whether some retained entries of the base checkpoint are lost. The node then acts as if it
    /// had no base checkpoint, regardless of the store's state.
    pub(super) retained_missing: bool,
    /// Whether the pending proposal must be evaluated again.
    pub(super) needs_evaluation: bool,
    /// The base checkpoint that each open peer has reported.
    pub(super) peers: SortedMap<NodeId, Hash>,
    /// The base checkpoint whose certificates were last sent in full to each open peer.
    pub(super) base_sent: SortedMap<NodeId, Hash>,
    /// The retained entries of each checkpoint, if the store's base consists of several.
    pub(super) retained_lists: RetainedLists,
}

/// The status of a checkpoint that this node proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// The node's base checkpoint covers the proposal.
    Settled,
    /// These members have not yet signed the proposal, or a concurrent one that replaced it.
    Open(Vec<NodeId>),
    /// No proposal is pending, and the base checkpoint does not cover this one.
    Dropped,
}

impl Node {
    /// Returns the status of this node's latest proposal.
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
            Some(electorate) => nodes_of(store, &certificate.missing(electorate)),
            // The proposal is another node's, and some of its entries have not arrived yet.
            None => {
                let members = store.membership();
                let signed =
                    |node: &NodeId| members.keys_of(node).any(|key| certificate.has_signed(&key));
                let active =
                    members.iter().map(|(node, _)| *node).filter(|it| members.is_active(it));
                active.filter(|node| !signed(node)).collect()
            }
        })
    }

    /// Plans a checkpoint of the local entries and reports the plan. Also proposes it if `propose`
    /// is set.
    pub(super) fn prune(
        &mut self,
        step: &mut Step<'_>,
        ticket: u64,
        (until, absent_after_ms): (Option<WallTime>, Option<u64>),
        propose: bool,
    ) {
        let roll = absent_after_ms.filter(|_| self.is_large());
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

    /// Ends the roll call: proposes again without the absent members, if enough members remain.
    fn finish_roll_call(&mut self, step: &mut Step<'_>) {
        let Some((_, until, after_ms)) = self.checkpoints.roll.take() else { return };
        bug!(roll_call_forgets_the_age => let until = None);
        if self.checkpoints.pending.is_some()
            && let Ok((certificate, electorate, _)) = self.plan(step, until, Some(after_ms))
        {
            self.propose(step, certificate, electorate);
        }
    }

    /// Builds and signs a checkpoint of all local entries, or of those written up to `until`.
    pub(super) fn plan(
        &self,
        step: &Step<'_>,
        until: Option<WallTime>,
        absent_after_ms: Option<u64>,
    ) -> Result<(Certificate, Electorate, Plan), PruneError> {
        let (Some(store), true) = (&self.store, self.is_member()) else {
            return Err(PruneError::NotAMember);
        };
        if self.own.fence != WriteFence::Whole || self.checkpoints.retained_missing {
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
        let absent = with_expelled(store, &electorate, absent);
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
        let identity = &self.config.identity;
        let key = identity.keys().find(|key| electorate.contains(&key.id())).unwrap_or(identity);
        certificate.add(key.id(), checkpoint::sign(key, &digest));
        let checkpoint = &certificate.checkpoint;
        if !electorate.can_spare(&checkpoint.absent) {
            return Err(PruneError::TooManyAbsent);
        }
        let settles: u64 = checkpoint.marks.iter().map(|mark| mark.height).sum();
        // A chain with no entry old enough has no mark, and is retained in full.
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
            absent: nodes_of(store, &checkpoint.absent),
            missing: nodes_of(store, &certificate.missing(&electorate)),
        };
        Ok((certificate, electorate, plan))
    }

    /// Returns the members that are not connected and have been inactive for at least `after_ms`.
    fn absent(
        &self,
        electorate: &Electorate,
        after_ms: Option<u64>,
        wall: WallTime,
    ) -> Vec<NodeId> {
        let (Some(after_ms), Some(store)) = (after_ms, &self.store) else { return Vec::new() };
        let (me, seen) = (self.id(), store.last_seen());
        // A member that signed the pending proposal is present, even if it is not connected to this
        // node.
        let proposal = self.checkpoints.pending.as_ref().filter(|_| self.is_large());
        let signed =
            |node: &NodeId| proposal.is_some_and(|pending| pending.certificate.has_signed(node));
        let silent = |key: &&NodeId| {
            let node = store.membership().node_of(key);
            let last = seen.get(&node).map_or(0, |at| at.0);
            node != me
                && !signed(key)
                && !self.peers.open.contains_key(&node)
                && last.saturating_add(after_ms) <= wall.0
        };
        electorate.iter().filter(silent).copied().collect()
    }

    /// Makes a local or received proposal the pending one, replacing any other, and forwards it to
    /// peers.
    fn take_pending(
        &mut self,
        step: &mut Step<'_>,
        certificate: Certificate,
        electorate: Option<Electorate>,
        from: Option<NodeId>,
    ) {
        let digest = certificate.checkpoint.digest();
        let again = step.cx.now.after_ms(retry_ms(&certificate));
        self.broadcast_checkpoint_message(
            step,
            from,
            &checkpoint::Message::Proposed(certificate.clone()),
        );
        let (found, contradicted) = (electorate.is_some(), false);
        let pending = Pending { certificate, digest, electorate, found, contradicted, again };
        self.checkpoints.pending = Some(pending);
        self.checkpoints.needs_evaluation = true;
    }

    pub(super) fn broadcast_checkpoint_message(
        &self,
        step: &mut Step<'_>,
        but: Option<NodeId>,
        message: &checkpoint::Message,
    ) {
        for peer in self.peers.open.keys().filter(|peer| Some(**peer) != but) {
            step.fx.send(*peer, Message::Checkpoint(message.clone()));
        }
    }

    pub(super) fn on_checkpoint_message(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        message: checkpoint::Message,
    ) {
        match message {
            checkpoint::Message::Proposed(certificate) => self.on_proposed(step, from, certificate),
            checkpoint::Message::Signed { checkpoint, by, signature } => {
                self.on_signed(step, from, &checkpoint, (by, signature));
            }
            checkpoint::Message::Stable(certificate) => self.on_stable(step, from, certificate),
            checkpoint::Message::Rests(on) => {
                self.checkpoints.peers.insert(from, on);
                if on != self.rests_on() {
                    self.send_base(step, from);
                }
            }
            checkpoint::Message::Want { root, after } => {
                self.serve_snapshot(step, from, root, after);
            }
            checkpoint::Message::Page(page) => self.on_snapshot_page(step, from, page),
        }
    }

    /// Validates a certificate from a peer. Disconnects the peer and returns `false` if it is
    /// invalid.
    pub(super) fn validate_certificate(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        it: &Certificate,
    ) -> bool {
        let Some(store) = &self.store else { return false };
        let pending = self.checkpoints.pending.as_ref().map(|pending| &pending.certificate);
        let same = pending.filter(|pending| pending.checkpoint == it.checkpoint);
        let verified = same.map_or(&[][..], |pending| &pending.signatures);
        let good = same == Some(it)
            || (it.checkpoint.is_well_formed()
                && it.checkpoint.store == store.id()
                && it.signatures.len() <= MAX_MARKS
                && it.is_signed_beside(verified, self.config.verify));
        if !good {
            self.disconnect(step, from, Disconnect::Malformed);
        }
        good
    }

    /// Handles a checkpoint proposal from a peer.
    fn on_proposed(&mut self, step: &mut Step<'_>, from: NodeId, certificate: Certificate) {
        if !self.validate_certificate(step, from, &certificate) {
            return;
        }
        let Some(store) = &self.store else { return };
        let checkpoint = &certificate.checkpoint;
        let rest = &store.rest().marks;
        if covers(rest, &checkpoint.marks) || !covers(&checkpoint.marks, rest) {
            return self.send_base_once(step, from);
        }
        // Ignore a proposal dated in the future, which would outrank all later proposals.
        if checkpoint.at.0 > step.cx.wall.0.saturating_add(MAX_DRIFT_MS) {
            return;
        }
        let digest = checkpoint.digest();
        let rank = (checkpoint.at, digest);
        match &self.checkpoints.pending {
            Some(current) if current.digest == digest => {
                for signature in certificate.signatures {
                    self.add_signature(step, Some(from), signature);
                }
            }
            // Even a contradicted proposal yields only to a later one. Otherwise two of them would
            // replace each other throughout the mesh forever.
            Some(current) if (current.certificate.checkpoint.at, current.digest) > rank => {
                if !current.contradicted {
                    let newer = checkpoint::Message::Proposed(current.certificate.clone());
                    step.fx.send(from, Message::Checkpoint(newer));
                }
            }
            _ => self.take_pending(step, certificate, None, Some(from)),
        }
    }

    /// Handles a checkpoint signature from a peer.
    fn on_signed(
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
        let has_signed = pending.certificate.has_signed(&signature.0);
        if has_signed || checkpoint::is_signed_by(checkpoint, &signature, self.config.verify) {
            self.add_signature(step, Some(from), signature);
        } else {
            self.disconnect(step, from, Disconnect::Malformed);
        }
    }

    /// Adds a verified signature to the pending proposal, and forwards it if it is new.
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
            // There may be thousands of signatures, so evaluate the proposal only if this one could
            // complete it.
            let enough = |who| pending.certificate.has_enough_signatures(who);
            self.checkpoints.needs_evaluation |= pending.electorate.as_ref().is_none_or(enough);
            let signed = checkpoint::Message::Signed { checkpoint, by, signature };
            self.broadcast_checkpoint_message(step, from, &signed);
        }
    }

    /// Schedules an evaluation of the pending proposal, because entries were applied or a chain was
    /// truncated.
    pub(super) fn schedule_proposal_evaluation(&mut self) {
        self.checkpoints.needs_evaluation |= self.checkpoints.pending.is_some();
    }

    /// Schedules a new evaluation of the pending proposal after entries were decrypted, because
    /// this node may now be able to compute the retained entries.
    pub(super) fn reevaluate_after_decryption(&mut self) {
        let pending = self.checkpoints.pending.as_mut().filter(|pending| !pending.found);
        pending.into_iter().for_each(|pending| pending.electorate = None);
        self.schedule_proposal_evaluation();
    }

    /// Signs the pending proposal if possible, and applies it once it has all required signatures.
    /// Returns whether it was applied.
    pub(super) fn confirm(&mut self, step: &mut Step<'_>) -> bool {
        // Wait for decryption in progress, after which this node can compute the retained entries.
        if !self.checkpoints.needs_evaluation || self.is_opening() {
            return false;
        }
        self.checkpoints.needs_evaluation = false;
        if self.checkpoints.retained_missing || !self.evaluate_proposal(step) {
            return false;
        }
        let (Some(pending), Some(store)) = (&mut self.checkpoints.pending, &self.store) else {
            return false;
        };
        let checkpoint = &pending.certificate.checkpoint;
        let (electorate, digest) = (pending.electorate.as_ref(), pending.digest);
        let is_voter = |key: &NodeId| electorate.is_some_and(|who| who.contains(key));
        let key = self.config.identity.keys().find(|key| is_voter(&key.id()) && !self.mirror_mode);
        if let Some(key) = key.filter(|key| !pending.certificate.has_signed(&key.id()))
            && store.vouches_for(&checkpoint.marks)
        {
            let signed = (key.id(), checkpoint::sign(key, &digest));
            self.add_signature(step, None, signed);
        }
        let stable = |pending: &mut Pending| {
            // A node that could not compute the retained entries itself gets them later from a peer
            // that has applied the checkpoint.
            let stable = |who| pending.certificate.is_stable(who);
            pending.found && pending.electorate.as_ref().is_some_and(stable)
        };
        let Some(pending) = self.checkpoints.pending.take_if(stable) else { return false };
        self.apply_checkpoint(step, pending.certificate, None);
        true
    }

    /// Evaluates the pending proposal. Returns whether this node has all entries that it covers and
    /// knows the required signers.
    fn evaluate_proposal(&mut self, step: &mut Step<'_>) -> bool {
        let (Some(pending), Some(store)) = (&mut self.checkpoints.pending, &self.store) else {
            return false;
        };
        let checkpoint = &pending.certificate.checkpoint;
        let rest = &store.rest().marks;
        if covers(rest, &checkpoint.marks) || !covers(&checkpoint.marks, rest) {
            // The base checkpoint already covers the proposal, or the proposal does not cover the
            // base, in which case its retained entries cannot be computed.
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
                    self.counters.invalid_checkpoints += 1;
                    step.fx.emit(Event::Notice(Notice::CheckpointDiffers(pending.digest)));
                    return false;
                }
                pending.found = true;
                retained
            }
            // A node that cannot decrypt the entries cannot compute the retained set. It signs only
            // to confirm that it has them all, and only after a member that can decrypt them has
            // signed.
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

    /// Returns the time of the next proposal retry, roll call or snapshot timeout.
    pub(super) fn checkpoint_deadline(&self) -> Option<Time> {
        let pending = self.checkpoints.pending.as_ref().map(|pending| pending.again);
        let pending = earliest(pending, self.checkpoints.roll.map(|(at, ..)| at));
        earliest(pending, self.checkpoints.snapshot.as_ref().map(|snapshot| snapshot.until))
    }

    pub(super) fn checkpoint_tick(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        if self.checkpoints.roll.is_some_and(|(at, ..)| at <= now) {
            self.finish_roll_call(step);
        }
        if let Some(pending) = self.checkpoints.pending.as_mut().filter(|it| it.again <= now) {
            pending.again = now.after_ms(retry_ms(&pending.certificate));
            let proposed = checkpoint::Message::Proposed(pending.certificate.clone());
            self.broadcast_checkpoint_message(step, None, &proposed);
        }
        if let Some(snapshot) = self.checkpoints.snapshot.as_mut().filter(|it| it.until <= now) {
            let (from, error) = (snapshot.from, SnapshotError::Silent);
            snapshot.unanswered += 1;
            let unanswered = snapshot.unanswered;
            step.notice(Notice::SnapshotRefused { from, error });
            if self.peers.open.is_empty() || unanswered < SNAPSHOT_ROUNDS * self.peers.open.len() {
                self.retry_snapshot_with_next_peer(step);
            } else {
                self.give_up_snapshot(step);
            }
        }
    }
}

/// Adds the expelled members to the `absent` ones, if they can be spared. No statement removes them from
/// the electorate, and they will never sign.
fn with_expelled(store: &Store, electorate: &Electorate, absent: Vec<NodeId>) -> Vec<NodeId> {
    let is_gone =
        |key: &&NodeId| absent.contains(key) || store.membership().expelled_at(key).is_some();
    let all: Vec<NodeId> = electorate.iter().filter(is_gone).copied().collect();
    if electorate.can_spare(&all) { all } else { absent }
}

/// Returns the nodes that sign with these keys.
fn nodes_of(store: &Store, keys: &[NodeId]) -> Vec<NodeId> {
    keys.iter().map(|key| store.membership().node_of(key)).collect()
}

/// Returns the interval at which a pending proposal is rebroadcast, in milliseconds. Larger
/// checkpoints are sent less often.
fn retry_ms(certificate: &Certificate) -> u64 {
    RETRY_MS * (1 + certificate.checkpoint.marks.len() as u64 / MARKS_PER_RETRY_STEP)
}
