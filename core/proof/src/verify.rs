//! The verifier. It needs no clock, network or node.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::error::Error;
use crate::proof::{Item, Proof, Query, Terminal};
use crate::root::{PublicKey, Root, RootSignature, SignedRoot};

/// How far a signature's time may be ahead of the verifier's clock, if there is a maximum age.
pub const MAX_CLOCK_SKEW_MS: u64 = 5 * 60_000;

/// What a verifier trusts. None of it may come from the node that serves the proof.
#[derive(Clone, Copy, Debug)]
pub struct Trust<'a> {
    store: [u8; 32],
    signers: &'a [PublicKey],
    threshold: usize,
    /// The earliest and latest time of a signature that counts.
    window_ms: (u64, u64),
    roots: &'a [SignedRoot],
}

/// The contents of a valid proof.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    /// All keys that match the query, in ascending order. Empty if the key is absent.
    pub items: Vec<Item>,
    /// The state in which that is true.
    pub root: Root,
    /// The latest signature of each trusted signer that counted, newest first.
    pub signatures: Vec<RootSignature>,
}

impl<'a> Trust<'a> {
    /// Trusts any state of `store`, of any age, that one of `signers` has signed.
    #[must_use]
    pub fn new(store: [u8; 32], signers: &'a [PublicKey]) -> Trust<'a> {
        Trust { store, signers, threshold: 1, window_ms: (0, u64::MAX), roots: &[] }
    }

    /// Requires signatures by this many distinct trusted keys.
    #[must_use]
    pub fn with_threshold(self, threshold: usize) -> Trust<'a> {
        Trust { threshold, ..self }
    }

    /// Counts only signatures made at most `max_age_ms` before `now_ms`, a Unix time.
    #[must_use]
    pub fn with_max_age(self, max_age_ms: u64, now_ms: u64) -> Trust<'a> {
        let latest = now_ms.saturating_add(MAX_CLOCK_SKEW_MS);
        Trust { window_ms: (now_ms.saturating_sub(max_age_ms), latest), ..self }
    }

    /// Requires the proof to be of the same state as each of these separately obtained roots, and
    /// counts their signatures too.
    #[must_use]
    pub fn with_roots(self, roots: &'a [SignedRoot]) -> Trust<'a> {
        Trust { roots, ..self }
    }

    /// Returns the signatures that count, if there are enough.
    fn check(&self, signed: &SignedRoot) -> Result<Vec<RootSignature>, Error> {
        if self.roots.iter().any(|other| other.root != signed.root) {
            return Err(Error::RootMismatch);
        }
        let roots = self.roots.iter().chain([signed]);
        let mut all: Vec<_> = roots.flat_map(|root| &root.signatures).copied().collect();
        // Untrusted signatures are verified too, so that no byte of a proof can change unnoticed.
        if !all.iter().all(|signature| signature.is_valid_for(&signed.root)) {
            return Err(Error::BadSignature);
        }
        all.retain(|signature| self.signers.contains(&signature.signer));
        let signers = all.iter().map(|it| it.signer).collect::<BTreeSet<_>>().len();
        if signers < self.threshold {
            return Err(Error::Untrusted { signers, required: self.threshold });
        }
        all.sort_by_key(|signature| core::cmp::Reverse(signature.time_ms));
        let (window, mut seen) = (self.window_ms.0..=self.window_ms.1, BTreeSet::new());
        all.retain(|it| window.contains(&it.time_ms) && seen.insert(it.signer));
        if all.len() < self.threshold { Err(Error::Expired) } else { Ok(all) }
    }
}

/// Verifies that the encoded `proof` answers `query` in a state that `trust` accepts.
///
/// # Errors
///
/// Returns the first reason found for refusing the proof.
pub fn verify(proof: &[u8], query: &Query, trust: &Trust<'_>) -> Result<Verified, Error> {
    if !(1..=trust.signers.iter().collect::<BTreeSet<_>>().len()).contains(&trust.threshold) {
        return Err(Error::InvalidThreshold);
    }
    query.validate()?;
    let proof = Proof::decode(proof)?;
    if proof.query != *query {
        return Err(Error::WrongQuery);
    }
    if proof.root.root.store != trust.store {
        return Err(Error::WrongStore);
    }
    proof.check_path()?;
    let signatures = trust.check(&proof.root)?;
    let items = match proof.terminal {
        Terminal::Items(items) => items,
        Terminal::Neighbour { .. } => Vec::new(),
    };
    Ok(Verified { items, root: proof.root.root, signatures })
}
