//! Ed25519 signing at half the usual cost, for keys that are not secret.
//!
//! Real signing must run in constant time, so it adds 64 points, each selected by a constant-time
//! lookup. A simulation has no secrets. With `[d 256^i]B` in a table for every digit d at every
//! position i, any multiple of the base point B is a sum of 32 points (Brickell, Gordon, McCurley,
//! Wilson, "Fast exponentiation with precomputation", 1992). Digits range from -127 to 128, which
//! halves the table, because negating a point is free.
//!
//! The signatures are bit-identical to real ones, because Ed25519 is deterministic.

use std::sync::LazyLock;

use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::{Scalar, clamp_integer};
use curve25519_dalek::traits::Identity as _;
use quorate_core::identity::Signature;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use sha2::{Digest, Sha512};

/// Number of base-256 digits of a scalar.
const PLACES: usize = 32;
/// The largest digit, and so the number of multiples stored per position.
const DIGIT_MAX: usize = 128;
/// Number of expanded keys cached before the cache is cleared.
const KEYS_MAX: usize = 1 << 12;

/// The base point's multiples, 640 KiB, which all threads share.
static BASE: LazyLock<Multiples> = LazyLock::new(|| Multiples::of(ED25519_BASEPOINT_POINT));

/// A signer with a cache of expanded keys.
pub(crate) struct Signer {
    keys: SortedMap<[u8; 32], Key>,
}

/// The key expanded from a seed.
#[derive(Clone, Copy)]
struct Key {
    secret: Scalar,
    prefix: [u8; 32],
    public: [u8; 32],
}

impl Signer {
    pub(crate) const fn new() -> Signer {
        Signer { keys: SortedMap::new() }
    }

    /// Returns the signature of `message` by the key with this `seed`, and the public key.
    pub(crate) fn sign(&mut self, seed: &[u8; 32], message: &[u8]) -> (Signature, NodeId) {
        let Key { secret, prefix, public } = self.key(seed);
        let nonce = hash(&[&prefix, message]);
        let r = BASE.times(&nonce).compress().to_bytes();
        let s = nonce + hash(&[&r, &public, message]) * secret;
        let mut signature = [0; Signature::BYTES];
        signature[..32].copy_from_slice(&r);
        signature[32..].copy_from_slice(s.as_bytes());
        (Signature::from_bytes(&signature), NodeId(public))
    }

    fn key(&mut self, seed: &[u8; 32]) -> Key {
        if self.keys.len() >= KEYS_MAX {
            self.keys.clear();
        }
        *self.keys.entry(*seed).or_insert_with(|| {
            let expanded: [u8; 64] = Sha512::digest(seed).into();
            let (mut secret, mut prefix) = ([0; 32], [0; 32]);
            secret.copy_from_slice(&expanded[..32]);
            prefix.copy_from_slice(&expanded[32..]);
            let secret = Scalar::from_bytes_mod_order(clamp_integer(secret));
            Key { secret, prefix, public: BASE.times(&secret).compress().to_bytes() }
        })
    }
}

fn hash(parts: &[&[u8]]) -> Scalar {
    let mut hasher = Sha512::new();
    parts.iter().for_each(|part| hasher.update(part));
    Scalar::from_bytes_mod_order_wide(&hasher.finalize().into())
}

/// A point's multiples for every digit at every position.
struct Multiples(Vec<EdwardsPoint>);

impl Multiples {
    fn of(point: EdwardsPoint) -> Multiples {
        let mut all = Vec::with_capacity(PLACES * DIGIT_MAX);
        let mut unit = point;
        for _ in 0..PLACES {
            let mut multiple = unit;
            for _ in 1..DIGIT_MAX {
                all.push(multiple);
                multiple += unit;
            }
            all.push(multiple);
            unit = multiple + multiple;
        }
        Multiples(all)
    }

    /// Multiplies the point by `scalar`.
    fn times(&self, scalar: &Scalar) -> EdwardsPoint {
        let mut sum = EdwardsPoint::identity();
        for (digit, multiples) in digits(scalar).into_iter().zip(self.0.chunks(DIGIT_MAX)) {
            match digit {
                0 => {}
                1.. => sum += &multiples[usize::from(digit.unsigned_abs()) - 1],
                _ => sum -= &multiples[usize::from(digit.unsigned_abs()) - 1],
            }
        }
        sum
    }
}

/// The digits of `scalar`, the lowest first, each from `1 - DIGIT_MAX` to `DIGIT_MAX`.
fn digits(scalar: &Scalar) -> [i16; PLACES] {
    let mut carry = 0;
    // A scalar has 253 bits: nothing is carried out of the last byte.
    scalar.as_bytes().map(|byte| {
        let digit = i16::from(byte) + carry;
        carry = i16::from(digit > DIGIT_MAX as i16);
        digit - carry * 2 * DIGIT_MAX as i16
    })
}
