//! Memoizes signatures, their verification and key pairs. All simulated nodes verify the same
//! signatures, and every seed uses the same keys. These are pure functions, so the cache changes
//! only how long a run takes.
//!
//! Signatures made by simulated nodes are reported as valid without verification. A sample of them
//! is still verified [in batches](check_what_was_signed), when a batch is full and at the end of a
//! passing run. All other signatures are verified immediately.

use std::cell::RefCell;

use quorate_core::identity::{Claim, Identity, Signature, verify};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::quorum::nostr::{self, Draft, Event, EventId, PublicKey, SecretKey};

use crate::signer::Signer;

/// Number of results that a thread caches before clearing the cache.
const MAX_REMEMBERED: usize = 1 << 17;
/// One in this many signatures of simulated nodes is verified, which is thousands per scenario
/// test.
const CHECKED_EVERY: u64 = 16;
/// Maximum size of a verification batch.
const MAX_UNCHECKED: usize = 128;
/// Number of verification results that a thread caches with their messages: about 10 MiB.
const MAX_CLAIMS: usize = 1 << 15;

thread_local! {
    static IDENTITIES: RefCell<SortedMap<[u8; 32], Identity>> = const { RefCell::new(SortedMap::new()) };
    static SIGNER: RefCell<Signer> = const { RefCell::new(Signer::new()) };
    static UNCHECKED: RefCell<Vec<(Signature, SignedMessage)>> = const { RefCell::new(Vec::new()) };
    static CLAIMS: RefCell<SortedMap<u64, (Signature, SignedMessage, bool)>> =
        const { RefCell::new(SortedMap::new()) };
    static REMEMBERED: RefCell<SortedMap<[u8; 32], bool>> = const { RefCell::new(SortedMap::new()) };
    static FORGED: RefCell<SortedMap<(PublicKey, EventId), Event>> =
        const { RefCell::new(SortedMap::new()) };
}

/// The claimed author of a signature, and the signed message.
#[derive(Clone, PartialEq, Eq)]
struct SignedMessage {
    author: NodeId,
    message: Box<[u8]>,
}

/// Returns the identity for `seed`. It is cached because deriving a public key is slow.
pub(crate) fn remembered_identity(seed: [u8; 32]) -> Identity {
    IDENTITIES.with_borrow_mut(|remembered| {
        if remembered.len() >= MAX_REMEMBERED {
            remembered.clear();
        }
        remembered
            .entry(seed)
            .or_insert_with(|| Identity::from_seed(seed).signing_with(sign))
            .clone()
    })
}

/// Signs with Ed25519, and caches the signature as valid.
fn sign(seed: &[u8; 32], message: &[u8]) -> Signature {
    let (signature, author) = SIGNER.with_borrow_mut(|signer| signer.sign(seed, message));
    remember(&Claim { author: &author, message, signature }, true);
    if !number(&signature).is_multiple_of(CHECKED_EVERY) {
        return signature;
    }
    let unchecked = UNCHECKED.with_borrow_mut(|unchecked| {
        unchecked.push((signature, SignedMessage { author, message: message.into() }));
        unchecked.len()
    });
    if unchecked >= MAX_UNCHECKED {
        check_what_was_signed();
    }
    signature
}

/// Verifies the signatures sampled since the last call.
///
/// # Panics
/// If one of the signatures is invalid.
pub(crate) fn check_what_was_signed() {
    let unchecked = UNCHECKED.take();
    let claims: Vec<Claim<'_>> = unchecked
        .iter()
        .map(|(signature, SignedMessage { author, message })| Claim {
            author,
            message,
            signature: *signature,
        })
        .collect();
    assert!(
        verify(&claims),
        "signatures of simulated nodes must be valid: one failed verification"
    );
}

/// A cached version of [`verify`].
pub(crate) fn remembered(claims: &[Claim<'_>]) -> bool {
    claims.iter().all(|claim| {
        let cached = CLAIMS.with_borrow(|claims| {
            let (signature, signed, good) = claims.get(&number(&claim.signature))?;
            let same = *signature == claim.signature && signed.author == *claim.author;
            (same && *signed.message == *claim.message).then_some(*good)
        });
        cached.unwrap_or_else(|| {
            let good = verify(&[*claim]);
            remember(claim, good);
            good
        })
    })
}

/// Caches the result for a signature, replacing any earlier claim about it.
fn remember(claim: &Claim<'_>, good: bool) {
    let signed = SignedMessage { author: *claim.author, message: claim.message.into() };
    CLAIMS.with_borrow_mut(|claims| {
        if claims.len() >= MAX_CLAIMS {
            claims.clear();
        }
        claims.insert(number(&claim.signature), (claim.signature, signed, good));
    });
}

/// Returns the first eight bytes of a signature, which are effectively random and rarely collide.
fn number(signature: &Signature) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = signature.to_bytes();
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// A cached version of [`nostr::verify`].
pub(crate) fn remembered_maintainer(
    author: &PublicKey,
    id: &EventId,
    signature: &nostr::Signature,
) -> bool {
    let mut hasher = blake3::Hasher::new_derive_key("maintainers' signatures");
    hasher.update(&author.0);
    hasher.update(&id.0);
    hasher.update(&signature.0);
    recall(*hasher.finalize().as_bytes(), || nostr::verify(author, id, signature))
}

/// Returns the forgery of event `of`, signed by `forger`. It is cached because a malicious
/// transport forges every response.
pub(crate) fn remembered_forgery(
    forger: &SecretKey,
    of: &EventId,
    draft: impl FnOnce() -> Draft,
) -> Event {
    FORGED.with_borrow_mut(|forged| {
        if forged.len() >= MAX_REMEMBERED {
            forged.clear();
        }
        forged.entry((forger.public(), *of)).or_insert_with(|| forger.sign(draft())).clone()
    })
}

fn recall(key: [u8; 32], check: impl FnOnce() -> bool) -> bool {
    REMEMBERED.with_borrow_mut(|remembered| {
        if remembered.len() >= MAX_REMEMBERED {
            remembered.clear();
        }
        *remembered.entry(key).or_insert_with(check)
    })
}
