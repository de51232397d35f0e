//! Checks fork proofs: only two branches make a proof, and the store retains the lowest proof for
//! each member.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::entry::{Header, SignedHeader};
use quorate_core::machine::NodeId;
use quorate_core::sigchain::{ForkProof, ProofError};
use quorate_core::store::Outcome;

use super::marks::unproven;
use super::reference::PlainEntry;
use super::store_machine::StoreMachine;
use crate::memo::remembered;

impl StoreMachine {
    /// Builds a proof from the stored branch and `theirs`, and checks that invalid variants are
    /// rejected.
    pub(super) fn assemble(&mut self, (author, seq): (NodeId, u64), theirs: &[Bytes]) {
        let own: Vec<Arc<PlainEntry>> = self
            .store
            .story_positions(&author, seq)
            .into_iter()
            .map(|at| Arc::clone(self.entry(at)))
            .collect();
        let Some(found) = self.reference.found((author, seq)) else { return };
        assert!(
            own.first().is_some_and(|it| Arc::ptr_eq(it, found)),
            "a branch of a fork must start with the stored entry at the fork point: it does not"
        );
        let heads: Vec<Bytes> = own.iter().map(|it| it.entry.head()).collect();
        let proof = ForkProof::assemble(&heads, theirs, remembered);
        let Some(proof) = proof.filter(|proof| proof.check(self.store.id(), remembered).is_ok())
        else {
            let is_signed =
                SignedHeader::decode(theirs[0].clone()).is_ok_and(|it| it.is_signed(remembered));
            return assert!(
                !is_signed || !found.is_signed,
                "two signed entries with one sequence number must yield a fork proof: they did not"
            );
        };
        let (left, right) = (proof.left.clone(), proof.right.clone());
        let mut unsigned = right[0].to_vec();
        *unsigned.last_mut().expect("a signature") ^= 1;
        let next = own
            .get(1)
            .filter(|it| it.is_signed)
            .map(|it| (vec![it.entry.head()], ProofError::DifferentPlaces));
        let wrong = [
            (left.clone(), ProofError::OneEntry),
            (Vec::new(), ProofError::Malformed),
            ([&right[..], &right[..]].concat(), ProofError::NotLinked),
            (vec![unsigned.into()], ProofError::NotSigned),
        ];
        for (right, error) in wrong.into_iter().chain(next) {
            self.reached.insert(unproven(&error));
            assert_eq!(
                self.store.prove(
                    ForkProof { left: left.clone(), right },
                    self.wall,
                    &mut Vec::new()
                ),
                Err(error),
                "an invalid fork proof must be refused for its defect"
            );
        }
        self.prove(proof);
    }

    /// Records a fork in the model, and returns whether it is new: the lowest of a member, or of an
    /// author that was a member when the proof was logged.
    pub(super) fn expect_fork(&mut self, proof: &ForkProof, is_logged: bool) -> bool {
        let Header { author, seq, .. } =
            SignedHeader::decode(proof.left[0].clone()).expect("a header").header;
        let is_new = (is_logged || self.reference.members.contains_key(&author))
            && self.reference.forks.get(&author).is_none_or(|recorded| seq < *recorded);
        if is_new {
            self.reference.forks.insert(author, seq);
            self.reference.count_members();
        }
        is_new
    }

    pub(super) fn prove(&mut self, proof: ForkProof) {
        let (is_new, mut out) = (self.expect_fork(&proof, false), Vec::new());
        let before: Vec<u64> = self.store.forks().values().map(|it| it.position).collect();
        assert_eq!(
            self.store.prove(proof, self.wall, &mut out),
            Ok(()),
            "a valid fork proof must be accepted"
        );
        assert_eq!(
            out.iter().any(|it| matches!(it, Outcome::Forked { .. })),
            is_new,
            "a fork must be reported (left) exactly when its proof is new (right)"
        );
        self.absorb_own(&out, &[]);
        let stays = |at: &u64| self.store.forks().values().any(|it| it.position == *at);
        assert!(
            before.iter().all(|at| stays(at) == self.log.contains_key(at)),
            "the log must retain exactly the current fork proof of each author: it does not"
        );
    }
}
