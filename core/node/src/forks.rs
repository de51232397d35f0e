//! Fork handling: detecting divergent versions of a chain, bisecting to find the fork, and
//! gossiping the fork proof.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_mesh::bisect::{self, Answer};
use quorate_store::entry::{Entry, SignedHeader};
use quorate_store::sigchain::{Fork, ForkProof, MAX_PROOF_RUN};

use super::{Disconnect, MAX_STORIES, Message, Node, Notice, ReadPurpose, Step};

impl Node {
    /// Starts a search for the fork, because peer `with` has a different version of `author`'s
    /// chain at `seq`. Returns whether a request was sent.
    pub(super) fn start_fork_search(
        &mut self,
        step: &mut Step<'_>,
        author: NodeId,
        seq: u64,
        with: NodeId,
    ) -> bool {
        let chain = self.store.as_ref().and_then(|store| store.chains().of(&author));
        let chain = chain.filter(|chain| self.peers.open.contains_key(&with) && chain.counts(seq));
        let points = chain.map_or_default(|chain| bisect::begin(chain, seq));
        let asks = !points.is_empty();
        if asks {
            step.fx.send(with, Message::Hunt(bisect::Message::Points { author, points }));
        }
        asks
    }

    pub(super) fn on_hunt(&mut self, step: &mut Step<'_>, from: NodeId, message: bisect::Message) {
        let Some(store) = &self.store else { return };
        match message {
            bisect::Message::Points { author, points } => {
                let Some(chain) = store.chains().of(&author) else { return };
                match bisect::answer(chain, &points) {
                    Answer::Nothing => {}
                    Answer::Points(points) => {
                        let closer = bisect::Message::Points { author, points };
                        step.fx.send(from, Message::Hunt(closer));
                    }
                    // Limit concurrent branch reads, which are expensive to serve and cheap to
                    // request.
                    Answer::Found(_) if !self.may_read_branch_for(from) => {}
                    Answer::Found(seq) => {
                        let positions = store.story_positions(&author, seq);
                        self.read(step, positions, ReadPurpose::Story { peer: from, author, seq });
                    }
                }
            }
            bisect::Message::Story { author, seq, headers } => {
                if headers.len() > MAX_PROOF_RUN {
                    return self.disconnect(step, from, Disconnect::Malformed);
                }
                let starts = headers.first().cloned().map(SignedHeader::decode);
                let names = |header: &SignedHeader| (header.header.author, header.header.seq);
                if starts.is_some_and(|header| header.is_ok_and(|h| names(&h) == (author, seq))) {
                    self.on_conflicting_branch(step, author, seq, headers);
                }
            }
        }
    }

    fn may_read_branch_for(&self, to: NodeId) -> bool {
        let stories = self.reads.in_progress.values().filter_map(|(_, reading)| match reading {
            ReadPurpose::Story { peer, .. } => Some(*peer),
            ReadPurpose::Page { .. }
            | ReadPurpose::News { .. }
            | ReadPurpose::Proof { .. }
            | ReadPurpose::Snapshot { .. }
            | ReadPurpose::Sealed
            | ReadPurpose::Abandoned => None,
        });
        let mut reading_for = stories.collect::<Vec<NodeId>>().into_iter();
        reading_for.len() < MAX_STORIES && reading_for.all(|peer| peer != to)
    }

    /// Sends the signed headers of the local branch of a fork, starting at `seq`.
    pub(super) fn send_branch(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        author: NodeId,
        seq: u64,
        ours: &[Entry],
    ) {
        let headers = signed_headers(ours, &author, seq);
        if !headers.is_empty() && self.peers.open.contains_key(&peer) {
            let story = bisect::Message::Story { author, seq, headers };
            step.fx.send(peer, Message::Hunt(story));
        }
    }

    /// Handles a conflicting branch that starts at `seq`, by reading the local branch to build a
    /// proof. A read costs more than a claim, so the branch's signature is verified first: only the
    /// author can have created two branches.
    pub(super) fn on_conflicting_branch(
        &mut self,
        step: &mut Step<'_>,
        author: NodeId,
        seq: u64,
        theirs: Vec<Bytes>,
    ) {
        let Some(store) = &self.store else { return };
        let proven = store.forks().get(&author).is_some_and(|of| of.fork.seq <= seq);
        let of_author = |reading: &ReadPurpose| matches!(reading, ReadPurpose::Proof { author: of, .. } if *of == author);
        if self.reads.in_progress.values().any(|(_, reading)| of_author(reading)) {
            return;
        }
        let side = ForkProof::side(&theirs, store.id(), self.config.verify);
        let other = side.is_ok_and(|first| store.hash_at(&author, seq) != Some(first.hash));
        if !other {
            return;
        }
        let positions = store.story_positions(&author, seq);
        if !proven && !positions.is_empty() {
            self.read(step, positions, ReadPurpose::Proof { author, theirs });
        }
    }

    /// Builds a fork proof from the local branch and the peer's branch, and applies it if it is
    /// valid.
    pub(super) fn assemble_proof(
        &mut self,
        step: &mut Step<'_>,
        author: NodeId,
        theirs: &[Bytes],
        ours: &[Entry],
    ) {
        let starts = theirs.first().cloned().and_then(|first| SignedHeader::decode(first).ok());
        let Some(seq) = starts.map(|first| first.header.seq) else { return };
        let ours = signed_headers(ours, &author, seq);
        let proof = ForkProof::assemble(&ours, theirs, self.config.verify);
        proof.into_iter().for_each(|proof| self.take_proof(step, None, proof));
    }

    /// Applies a fork proof that was received from a peer or built locally.
    pub(super) fn take_proof(
        &mut self,
        step: &mut Step<'_>,
        from: Option<NodeId>,
        proof: ForkProof,
    ) {
        let Some(store) = &mut self.store else { return };
        let mut outcomes = Vec::new();
        let proven = store.prove(proof, step.cx.wall, &mut outcomes);
        let me = self.id();
        self.apply_outcomes(step, outcomes, from.unwrap_or(me));
        if let (Err(_), Some(peer)) = (proven, from) {
            self.disconnect(step, peer, Disconnect::Malformed);
        }
    }

    /// Handles a newly proven fork: sends the proof to every peer except its source.
    pub(super) fn on_fork_proven(
        &mut self,
        step: &mut Step<'_>,
        fork: Fork,
        proof: &ForkProof,
        from: NodeId,
    ) {
        // A fork of a key that stays replaced says nothing about this node's disk.
        let is_in_use = self.store.as_ref().is_some_and(|store| store.own_key() == fork.author);
        if is_in_use && self.config.identity.key(&fork.author).is_some() {
            // This node has overwritten entries that it had lost, or two processes share its key.
            self.stop_voting(step);
        }
        for peer in self.peers.open.keys().filter(|peer| **peer != from) {
            step.fx.send(*peer, Message::Proof(proof.clone()));
        }
        step.notice(Notice::Forked(fork));
    }
}

/// Returns the signed headers of `author`'s consecutive entries from `seq` onwards, stopping at the
/// first gap.
fn signed_headers(entries: &[Entry], author: &NodeId, seq: u64) -> Vec<Bytes> {
    let expected = (seq..).map(|seq| (*author, seq));
    let position_of = |entry: &Entry| (entry.header().author, entry.header().seq);
    let run = entries.iter().zip(expected).take_while(|(entry, at)| position_of(entry) == *at);
    run.map(|(entry, _)| entry.head()).collect()
}
