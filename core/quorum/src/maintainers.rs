//! The maintainers: whose votes count, how many form a quorum, and how both change.
//!
//! The operator configures the first set, and each later set is authorized by its predecessor. A
//! [`Succession`] is signed by a quorum of the old set, which alone can transfer its authority, and
//! by a quorum of the new set, which proves that it has its keys. (TUF's root role works the same
//! way: "signed by both the old and the new".) Each set names its predecessor by hash, so a
//! succession is valid at only one point in the sequence and cannot be replayed at another.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

use super::nostr::{Draft, Event, PublicKey, Verify};

/// The Nostr event kind with which a maintainer signs a succession.
pub const KIND: u32 = 33_322;
/// The `d` tag of every succession event.
pub const ADDRESS: &str = "quorate-maintainers";
/// Maximum number of maintainers of a network.
pub const MAX_MAINTAINERS: usize = 64;

/// A set of maintainers, with the number of them that forms a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Maintainers {
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>"))]
    keys: BTreeSet<PublicKey>,
    threshold: u32,
    sequence: u64,
    #[cfg_attr(feature = "schema", schemars(with = "[u8; 32]"))]
    previous: Hash,
}

/// The reason why a set of maintainers is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadMaintainers {
    /// The set is empty, or larger than [`MAX_MAINTAINERS`].
    #[error("there are {0} maintainers, but there must be 1 to {MAX_MAINTAINERS}")]
    Number(usize),
    /// The threshold is zero, or larger than the set.
    #[error("the quorum is {0}, but must be from 1 to the number of maintainers")]
    Threshold(u32),
}

impl Maintainers {
    /// Creates the initial set of maintainers.
    ///
    /// # Errors
    /// The set is empty or too large, or the threshold is zero or larger than the set.
    pub fn new(
        keys: impl IntoIterator<Item = PublicKey>,
        threshold: u32,
    ) -> Result<Maintainers, BadMaintainers> {
        let keys = keys.into_iter().collect();
        Maintainers { keys, threshold, sequence: 0, previous: Hash::ZERO }.checked()
    }

    /// Creates the successor of this set.
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub fn next(
        &self,
        keys: impl IntoIterator<Item = PublicKey>,
        threshold: u32,
    ) -> Result<Maintainers, BadMaintainers> {
        let (sequence, previous) = (self.sequence + 1, self.hash());
        let keys = keys.into_iter().collect();
        Maintainers { keys, threshold, sequence, previous }.checked()
    }

    fn checked(self) -> Result<Maintainers, BadMaintainers> {
        if self.keys.is_empty() || self.keys.len() > MAX_MAINTAINERS {
            return Err(BadMaintainers::Number(self.keys.len()));
        }
        if self.threshold == 0 || self.threshold as usize > self.keys.len() {
            return Err(BadMaintainers::Threshold(self.threshold));
        }
        Ok(self)
    }

    /// Returns the maintainers' public keys.
    #[must_use]
    pub fn keys(&self) -> &BTreeSet<PublicKey> {
        &self.keys
    }

    /// Returns the number of maintainers that form a quorum.
    #[must_use]
    pub fn threshold(&self) -> u32 {
        self.threshold
    }

    /// Returns the number of successions that led to this set.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns the hash that identifies this set and, through it, all its predecessors.
    #[must_use]
    pub fn hash(&self) -> Hash {
        let bytes = postcard::to_vec(self).expect("serializing to a Vec cannot fail");
        Hash(blake3::derive_key("quorate 2026 rollout maintainers", &bytes))
    }

    /// Returns whether this set names `current` as its predecessor.
    pub(super) fn is_after(&self, current: &Maintainers) -> bool {
        self.sequence == current.sequence + 1 && self.previous == current.hash()
    }

    /// Returns whether `signers` includes a quorum of the maintainers.
    #[must_use]
    pub fn is_quorum(&self, signers: &BTreeSet<PublicKey>) -> bool {
        let count = self.keys.intersection(signers).count();
        bug!(one_short_of_a_quorum => let count = count + 1);
        count >= self.threshold as usize
    }

    /// Returns the event that a maintainer signs to approve this set as the successor in `network`.
    #[must_use]
    pub fn draft(&self, network: &str, created_at: u64) -> Draft {
        let tag = |name: &str, value: String| [name.to_owned(), value].to_vec();
        let tags = [
            tag("d", ADDRESS.to_owned()),
            tag("network", network.to_owned()),
            tag("maintainers", self.hash().to_string()),
        ];
        let content = alloc::format!("maintainers of {network}, set {}", self.sequence);
        Draft { created_at, kind: KIND, tags: tags.to_vec(), content }
    }
}

/// A change of maintainers: the next set, with signatures from both the old and the new set.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Succession {
    /// The new set of maintainers.
    pub next: Maintainers,
    /// The signed events, each made from [`Maintainers::draft`].
    pub signatures: Vec<Event>,
}

impl Succession {
    /// Returns whether this is a valid succession of `current`.
    #[must_use]
    pub fn follows(&self, current: &Maintainers, network: &str, verify: Verify) -> bool {
        let Succession { next, signatures } = self;
        if !next.is_after(current)
            || next.clone().checked().is_err()
            || signatures.len() > 2 * MAX_MAINTAINERS
        {
            return false;
        }
        let hash = next.hash().to_string();
        let signs = |event: &&Event| {
            event.kind == KIND
                && event.tag("network") == Ok(network)
                && event.tag("maintainers") == Ok(&hash)
                && event.check(verify).is_ok()
        };
        let signers = signatures.iter().filter(signs).map(|event| event.pubkey).collect();
        current.is_quorum(&signers) && next.is_quorum(&signers)
    }

    /// Returns a human-readable explanation of why this is not a valid succession of `current`.
    /// Only [`follows`](Self::follows) decides validity.
    #[must_use]
    pub fn lacks(&self, current: &Maintainers, network: &str, verify: Verify) -> String {
        let Succession { next, signatures } = self;
        if !next.is_after(current) {
            let (sequence, now) = (next.sequence, current.sequence);
            return alloc::format!("set {sequence} is not the successor of this node's set {now}");
        }
        let signed = signatures
            .iter()
            .filter(|event| event.tag("network") == Ok(network) && event.check(verify).is_ok());
        let signers: BTreeSet<PublicKey> = signed.map(|event| event.pubkey).collect();
        let (old, new) =
            (current.keys.intersection(&signers).count(), next.keys.intersection(&signers).count());
        alloc::format!(
            "signed by {old} of the old maintainers ({} needed) and {new} of the new ({} needed)",
            current.threshold,
            next.threshold
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nostr::{SecretKey, verify};

    fn key(n: u8) -> SecretKey {
        SecretKey::from_bytes(&[n; 32]).unwrap()
    }

    fn set(from: u8, to: u8) -> Vec<PublicKey> {
        (from..=to).map(|n| key(n).public()).collect()
    }

    fn signed(next: &Maintainers, by: &[u8]) -> Succession {
        let signatures = by.iter().map(|n| key(*n).sign(next.draft("net", 7))).collect();
        Succession { next: next.clone(), signatures }
    }

    #[test]
    fn both_quorums_must_sign() {
        let old = Maintainers::new(set(1, 3), 2).unwrap();
        let next = old.next(set(3, 6), 3).unwrap();
        let follows = |by: &[u8]| signed(&next, by).follows(&old, "net", verify);
        assert!(follows(&[1, 3, 4, 5]));
        assert!(!follows(&[1, 2, 3]), "only maintainer 3 of the new set signed");
        assert!(!follows(&[3, 4, 5, 6]), "only maintainer 3 of the old set signed");
        assert!(!follows(&[1, 1, 4, 5, 6]), "a repeated signature counts once");
        assert!(!signed(&next, &[1, 3, 4, 5]).follows(&old, "other", verify));
        assert!(
            !signed(&next, &[1, 3, 4, 5]).follows(&next, "net", verify),
            "a set does not succeed itself"
        );
        let weak = Maintainers { threshold: 0, ..next.clone() };
        assert!(!signed(&weak, &[1, 2, 3, 4, 5, 6]).follows(&old, "net", verify));
    }

    #[test]
    fn a_signature_under_the_wrong_key_does_not_count() {
        let old = Maintainers::new(set(1, 3), 2).unwrap();
        let next = old.next(set(3, 6), 3).unwrap();
        let mut forged = signed(&next, &[1, 3, 4, 5]);
        forged.signatures[3].pubkey = key(6).public();
        assert!(!forged.follows(&old, "net", verify));
        let lacks = "signed by 2 of the old maintainers (2 needed) and 2 of the new (3 needed)";
        assert_eq!(forged.lacks(&old, "net", verify), lacks);
    }

    #[test]
    fn impossible_sets_are_refused() {
        assert_eq!(Maintainers::new([], 1), Err(BadMaintainers::Number(0)));
        assert_eq!(Maintainers::new(set(1, 3), 4), Err(BadMaintainers::Threshold(4)));
        assert_eq!(Maintainers::new(set(1, 3), 0), Err(BadMaintainers::Threshold(0)));
    }
}
