//! Store encryption ("sealing"): only members can read a store's contents, but anyone can verify
//! its entries.
//!
//! An entry's header, signature and chain position stay in plaintext. Only the operations are
//! hidden: an entry of an encrypted store has one [`Op::Sealed`], which holds the padded and
//! encrypted encoding of the others. A node that holds chains without being a member, in particular
//! a mirror, can therefore verify, count and sync entries and prove forks as usual, but cannot read
//! them.
//!
//! **Epochs.** All members share one key at a time. The lifetime of a key is an *epoch*, identified
//! by the key's hash. Two members that rotate concurrently therefore create two distinct epochs,
//! and a recipient can check that it got the right key. [`Op::Keys`] starts an epoch or distributes
//! its key. The key is wrapped for each member with a pairwise secret: X25519 between the Ed25519
//! keys that are their IDs (the birational map of RFC 7748, section 4.1, as age and libsodium use
//! it). No additional keys have to be published, and the recipient need not be online.
//!
//! **One rule rotates keys**: *a writer encrypts with the newest epoch if it has that key and no
//! non-member has it, and otherwise starts a new epoch in the same entry.* A removal is an entry
//! too, so it carries the new key. So does the first write after a member leaves, or after a
//! partition in which one side gave a key to a member that the other side removed. Keys never
//! rotate without a write, and a writer never has to wait for a key.
//!
//! **Missing keys are visible**, because the entries record which member was given which key. A
//! member that notices that another is missing a key sends it after a random delay, unless a third
//! member has done so first ([`Keyring::lacking`]).
//!
//! **Nonces.** A ciphertext's nonce is a keyed hash of its position and its plaintext. A node that
//! was restored from a backup and signs a different entry at the same position therefore uses a
//! different nonce. The nonce repeats only for the same plaintext, which reveals nothing new. See
//! Rogaway and Shrimpton, *Deterministic Authenticated-Encryption*, 2006: "nonce-reuse misuse
//! resistance" by a *synthetic initialization vector*. The position is authenticated as associated
//! data, so a ciphertext is invalid in any other store, chain or position.
//!
//! `docs/protocols/sealing.md` lists the information that encryption does not hide.
//!
//! **An entry may arrive before its key.** Mirrors, and members that lack the key, must store every
//! entry: holding one back would leave a gap that sync could not close.

mod keyring;

use alloc::vec::Vec;
use core::fmt;

use chacha20poly1305::aead::{AeadInOut, KeyInit};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use quorate_machine::NodeId;
use zeroize::Zeroize;

use crate::entry::{Entry, EntryError, Header, MAX_BODY_BYTES, Op, check_ops};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::Identity;

pub use crate::entry::{MAX_EARLIER, MAX_HANDOUTS, MAX_WRAPS, NONCE_BYTES, WRAP_BYTES};
pub use keyring::{CurrentEpoch, EpochNo, Handout, Keyring, Stated, Statement};

/// Minimum length of a ciphertext, in bytes. Most writes are shorter, and are padded to this
/// length.
pub const MIN_TEXT_BYTES: usize = 128;
/// Maximum length of a ciphertext, in bytes. It leaves room in the entry for starting a new epoch.
pub const MAX_TEXT_BYTES: usize = MAX_BODY_BYTES - 12 * 1024;
/// Length of the authentication tag, in bytes.
const TAG_BYTES: usize = 16;

/// A wrapped key: the ID of its recipient or of its epoch, followed by the masked key.
pub type Wrap = [u8; WRAP_BYTES];

/// The position of an encrypted entry. Its ciphertext can be decrypted only at this position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryPosition {
    /// The store's ID.
    pub store: Hash,
    /// The entry's author.
    pub author: NodeId,
    /// The entry's sequence number.
    pub seq: u64,
}

impl EntryPosition {
    /// Returns the position of `entry`.
    #[must_use]
    pub fn of(entry: &Entry) -> EntryPosition {
        let Header { store, author, seq, .. } = *entry.header();
        EntryPosition { store, author, seq }
    }

    fn bytes(&self) -> [u8; 72] {
        let mut bytes = [0; 72];
        bytes[..32].copy_from_slice(&self.store.0);
        bytes[32..64].copy_from_slice(&self.author.0);
        bytes[64..].copy_from_slice(&self.seq.to_le_bytes());
        bytes
    }
}

/// A store's encryption key for one epoch. It is never displayed, and is zeroed when dropped. Only
/// the flight recorder serializes it.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Key([u8; 32]);

impl Key {
    /// Derives a new key from the author's secret key and the position and time at which the epoch
    /// starts. A step's 64 bits of entropy would be too few for a key. Deriving it is safe, because
    /// anyone with the author's secret could unwrap the key anyway.
    #[must_use]
    pub fn new(author: &Identity, position: &EntryPosition, at: Hlc) -> Key {
        let begins = [&position.bytes()[..], &at.0.to_le_bytes()].concat();
        Key(author.derive("quorate 2026 store key", &begins))
    }

    /// Returns the ID of this key's epoch.
    #[must_use]
    pub fn epoch(&self) -> Hash {
        Hash(blake3::derive_key("quorate 2026 store epoch", &self.0))
    }

    /// Encrypts `ops` for the entry at `position`. Returns the nonce and the ciphertext.
    ///
    /// # Errors
    ///
    /// If the operations exceed a limit.
    pub fn seal(
        &self,
        position: &EntryPosition,
        ops: &[Op<'_>],
    ) -> Result<([u8; NONCE_BYTES], Vec<u8>), EntryError> {
        check_ops(ops)?;
        let mut text = postcard::to_vec(ops).map_err(|_| EntryError::BodyTooLong)?;
        if text.len() + TAG_BYTES > MAX_TEXT_BYTES {
            return Err(EntryError::BodyTooLong);
        }
        text.resize(padded(text.len()), 0);
        let position = position.bytes();
        let mut hasher =
            blake3::Hasher::new_keyed(&blake3::derive_key("quorate 2026 store nonce", &self.0));
        hasher.update(&position).update(&text);
        let mut nonce = [0; NONCE_BYTES];
        hasher.finalize_xof().fill(&mut nonce);
        let sealed = self.cipher().encrypt_in_place(&XNonce::from(nonce), &position, &mut text);
        sealed.map_err(|_| EntryError::BodyTooLong)?;
        Ok((nonce, text))
    }

    /// Decrypts the output of [`Key::seal`]. Returns `None` if the key, position or ciphertext does
    /// not match.
    #[must_use]
    pub fn open(
        &self,
        position: &EntryPosition,
        nonce: &[u8; NONCE_BYTES],
        text: &[u8],
    ) -> Option<Plain> {
        let mut text = text.to_vec();
        let nonce = XNonce::from(*nonce);
        self.cipher().decrypt_in_place(&nonce, &position.bytes(), &mut text).ok()?;
        Some(Plain(text))
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new((&self.0).into())
    }

    /// Wraps this key from `author` for `member`. Returns `None` if `member` is not a valid public
    /// key.
    #[must_use]
    pub fn wrap(&self, author: &Identity, member: &NodeId) -> Option<Wrap> {
        let mask = mask_between(author, member, (author.id(), *member), &self.epoch())?;
        Some(record(&member.0, &self.masked(&mask)))
    }

    /// Unwraps the key that `author` wrapped for `member`. Returns `None` if the result is not the
    /// key of `epoch`.
    #[must_use]
    pub fn from_wrap(member: &Identity, author: &NodeId, epoch: &Hash, wrap: &Wrap) -> Option<Key> {
        let mask = mask_between(member, author, (*author, member.id()), epoch)?;
        Key::unmasked(&mask, epoch, wrap)
    }

    /// Wraps the key of an `earlier` epoch with this key, so that any holder of this key can unwrap
    /// it.
    #[must_use]
    pub fn link(&self, earlier: &Key) -> Wrap {
        let epoch = earlier.epoch();
        record(&epoch.0, &earlier.masked(&self.mask_of(&epoch)))
    }

    /// Unwraps the earlier key from the output of [`Key::link`]. Returns `None` if the result does
    /// not match its epoch.
    #[must_use]
    pub fn follow(&self, link: &Wrap) -> Option<Key> {
        let (epoch, _) = parts(link);
        Key::unmasked(&self.mask_of(&Hash(epoch)), &Hash(epoch), link)
    }

    fn mask_of(&self, earlier: &Hash) -> [u8; 32] {
        let material = [self.0, earlier.0].concat();
        blake3::derive_key("quorate 2026 earlier store key", &material)
    }

    /// XORs the key with a mask. Each mask is derived from the key's hash, so it is used for only
    /// one key and needs no nonce. No authentication tag is needed either, because the hash
    /// verifies the unmasked key.
    fn masked(&self, mask: &[u8; 32]) -> [u8; 32] {
        core::array::from_fn(|n| self.0[n] ^ mask[n])
    }

    fn unmasked(mask: &[u8; 32], epoch: &Hash, wrap: &Wrap) -> Option<Key> {
        let key = Key(Key(parts(wrap).1).masked(mask));
        (key.epoch() == *epoch).then_some(key)
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.epoch()).finish()
    }
}

/// Decrypted operations, followed by their padding.
#[derive(Clone, PartialEq, Eq)]
pub struct Plain(Vec<u8>);

impl Plain {
    /// Decodes the operations. Returns none if they are invalid, because they exceed the limits or
    /// include an operation that must be public.
    #[must_use]
    pub fn ops(&self) -> Vec<Op<'_>> {
        let ops = postcard::take_from_bytes::<Vec<Op<'_>>>(&self.0).map(|(ops, _)| ops);
        let allowed =
            |ops: &Vec<Op<'_>>| check_ops(ops).is_ok() && !ops.iter().any(|op| op.is_public());
        ops.ok().filter(allowed).unwrap_or_default()
    }
}

impl fmt::Debug for Plain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Plain({} bytes)", self.0.len())
    }
}

/// Iterates over the wrapped keys in an operation's byte field.
pub fn wraps(bytes: &[u8]) -> impl Iterator<Item = &Wrap> {
    bytes.as_chunks::<WRAP_BYTES>().0.iter()
}

/// Splits a wrapped key into its ID and the masked key.
fn parts(wrap: &Wrap) -> ([u8; 32], [u8; 32]) {
    (core::array::from_fn(|n| wrap[n]), core::array::from_fn(|n| wrap[32 + n]))
}

fn record(name: &[u8; 32], masked: &[u8; 32]) -> Wrap {
    core::array::from_fn(|n| if n < 32 { name[n] } else { masked[n - 32] })
}

/// Derives the mask that protects the key of `epoch` when `from` sends it to `to`. Either of the
/// two can compute it.
fn mask_between(
    me: &Identity,
    other: &NodeId,
    (from, to): (NodeId, NodeId),
    epoch: &Hash,
) -> Option<[u8; 32]> {
    let material = [from.0, to.0, epoch.0].concat();
    me.derive_shared(other, "quorate 2026 store key for a member", &material)
}

/// Returns the padded length for `len` bytes, using Padmé (Nikitin, Barman, Lueks, Underwood,
/// Hubaux, Ford, *Reducing Metadata Leakage from Encrypted Files and Communication with PURBs*,
/// 2019, section 4). The padded length has only as many significant bits as its exponent has. It
/// leaks "O(log log M) bits", and the overhead is at most 12 %.
fn padded(len: usize) -> usize {
    let len = len.max(MIN_TEXT_BYTES - TAG_BYTES);
    let exponent = len.ilog2();
    let free = exponent - (exponent.ilog2() + 1);
    let step = (1 << free) - 1;
    ((len + step) & !step).min(MAX_TEXT_BYTES - TAG_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn identity(n: u8) -> Identity {
        Identity::from_seed([n; 32])
    }

    fn place(seq: u64) -> EntryPosition {
        EntryPosition { store: Hash([1; 32]), author: identity(1).id(), seq }
    }

    fn key(n: u64) -> Key {
        Key::new(&identity(1), &place(n), Hlc(n))
    }

    #[test]
    fn a_ciphertext_decrypts_only_at_its_position() {
        let ops = [Op::Put { key: b"colour", value: b"green" }];
        let (nonce, text) = key(1).seal(&place(7), &ops).unwrap();
        assert!(!text.windows(5).any(|part| part == b"green"));
        assert_eq!(key(1).open(&place(7), &nonce, &text).unwrap().ops(), ops);
        let elsewhere = [
            place(8),
            EntryPosition { author: identity(2).id(), ..place(7) },
            EntryPosition { store: Hash([2; 32]), ..place(7) },
        ];
        for position in elsewhere {
            assert_eq!(key(1).open(&position, &nonce, &text), None);
        }
        assert_eq!(key(2).open(&place(7), &nonce, &text), None);
    }

    #[test]
    fn a_different_plaintext_at_the_same_position_has_a_different_nonce() {
        let seal = |value| key(1).seal(&place(7), &[Op::Put { key: b"k", value }]).unwrap();
        assert_ne!(
            seal(b"one").0,
            seal(b"two").0,
            "a restored backup may write a different entry at the same position"
        );
        assert_eq!(seal(b"one"), seal(b"one"), "the same plaintext gives the same ciphertext");
    }

    #[test]
    fn public_operations_are_ignored_in_a_ciphertext() {
        let node = identity(3).id();
        let (nonce, text) = key(1).seal(&place(7), &[Op::Invite { node }]).unwrap();
        assert_eq!(key(1).open(&place(7), &nonce, &text).unwrap().ops(), []);
    }

    #[test]
    fn a_key_is_unwrapped_by_its_member_alone() {
        let (author, member, other) = (identity(1), identity(2), identity(3));
        let (epoch, wrap) = (key(1).epoch(), key(1).wrap(&author, &member.id()).unwrap());
        assert_eq!(Key::from_wrap(&member, &author.id(), &epoch, &wrap), Some(key(1)));
        assert_eq!(Key::from_wrap(&other, &author.id(), &epoch, &wrap), None);
        assert_eq!(Key::from_wrap(&member, &author.id(), &key(2).epoch(), &wrap), None);
        let own = key(1).wrap(&author, &author.id()).unwrap();
        assert_eq!(Key::from_wrap(&author, &author.id(), &epoch, &own), Some(key(1)));
        assert_eq!(key(1).wrap(&author, &NodeId([0; 32])), None, "a weak key is refused");
    }

    #[test]
    fn a_later_key_opens_an_earlier_one() {
        let link = key(2).link(&key(1));
        assert_eq!(key(2).follow(&link), Some(key(1)));
        assert_eq!(key(3).follow(&link), None);
    }

    #[test]
    fn debug_shows_no_secret() {
        let secret = key(1).0;
        let first = alloc::format!("{}, {}", secret[0], secret[1]);
        let hex = alloc::format!("{:02x}{:02x}{:02x}", secret[0], secret[1], secret[2]);
        let output = alloc::format!("{:?}", key(1));
        assert!(!output.contains(&first) && !output.contains(&hex), "{output}");
    }

    proptest! {
        #[test]
        fn padding_costs_little_and_leaves_few_lengths(len in 1usize..MAX_TEXT_BYTES - TAG_BYTES) {
            let padded_len = padded(len);
            prop_assert!(padded_len >= len && padded_len <= MAX_TEXT_BYTES - TAG_BYTES);
            prop_assert!(padded_len <= (len + len / 8 + 1).max(MIN_TEXT_BYTES));
            prop_assert_eq!(padded(padded_len), padded_len);
        }

        #[test]
        fn garbage_never_panics(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(key(1).open(&place(1), &[0; NONCE_BYTES], &text), None);
            prop_assert!(Plain(text).ops().len() <= crate::entry::MAX_OPS);
        }
    }
}
