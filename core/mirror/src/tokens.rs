//! The mirror tokens that a mirror has issued, and the owners whose tokens it has revoked.
//!
//! A token is valid by its signature, whether or not it is on this list. The list exists for the
//! operator and for revocation: after a revocation, an owner is admitted only by a token that was
//! issued later. Revocation therefore also covers tokens that were issued before the list existed.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use super::statement::{Signed, Token};

/// Maximum number of listed tokens, and of owners whose tokens are revoked.
pub const MAX_TOKENS: usize = 10_000;

/// A mirror's issued and revoked tokens. See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tokens {
    given: SortedMap<NodeId, Vec<Signed>>,
    taken_back: BTreeSet<NodeId>,
}

impl Tokens {
    /// Returns the issued tokens that are still valid, ordered by owner.
    pub fn iter(&self, now: WallTime) -> impl Iterator<Item = &Token> {
        let tokens = self.given.values().flatten().filter_map(Signed::token);
        tokens.filter(move |token| token.until > now)
    }

    /// Returns whether `owner` may have a valid token. Not every issued token is listed.
    #[must_use]
    pub fn may_have(&self, owner: &NodeId) -> bool {
        !self.taken_back.contains(owner) || self.given.contains_key(owner)
    }

    /// Records a newly issued token and drops expired ones. Returns `false` if the list is full.
    pub fn give(&mut self, signed: Signed, now: WallTime) -> bool {
        let is_good = |signed: &Signed| signed.token().is_some_and(|token| token.until > now);
        self.given.values_mut().for_each(|tokens| tokens.retain(is_good));
        self.given.retain(|_, tokens| !tokens.is_empty());
        let Some(owner) = signed.token().map(|token| token.owner) else { return false };
        let fits = self.given.values().map(Vec::len).sum::<usize>() < MAX_TOKENS;
        if fits {
            bug!(a_new_token_revives_the_old => self.taken_back.retain(|node| *node != owner));
            self.given.entry(owner).or_default().push(signed);
        }
        fits
    }

    /// Revokes all tokens issued to `owner` so far. Returns `false` if too many owners are already
    /// revoked.
    pub fn take_back(&mut self, owner: NodeId) -> bool {
        let fits = self.taken_back.len() < MAX_TOKENS || self.taken_back.contains(&owner);
        if fits {
            self.given.remove(&owner);
            self.taken_back.insert(owner);
        }
        fits
    }

    /// Returns whether a token of `owner`, whose signature has been verified, is not revoked.
    #[must_use]
    pub fn count(&self, owner: &NodeId, signed: &Signed) -> bool {
        !self.taken_back.contains(owner) || self.lists(owner, signed)
    }

    /// Returns whether this token of `owner` is on the list.
    #[must_use]
    pub fn lists(&self, owner: &NodeId, signed: &Signed) -> bool {
        self.given.get(owner).is_some_and(|tokens| tokens.contains(signed))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;

    use quorate_store::identity::Identity;

    use super::super::statement::Statement;
    use super::*;

    #[test]
    fn a_token_issued_after_a_revocation_is_valid() {
        let (mirror, owner) = (Identity::from_seed([1; 32]), NodeId([2; 32]));
        let token = |until| {
            let (mirror_id, address, until) = (mirror.id(), String::new(), WallTime(until));
            let token = Token { mirror: mirror_id, address, owner, quota_bytes: None, until };
            Signed::sign(&mirror, Statement::Token(token))
        };
        let (unlisted, first, second) = (token(10), token(20), token(30));
        let mut tokens = Tokens::default();
        assert!(tokens.give(first.clone(), WallTime(1)));
        assert!(tokens.count(&owner, &unlisted) && tokens.count(&owner, &first));
        assert!(tokens.take_back(owner) && !tokens.may_have(&owner));
        assert!(!tokens.count(&owner, &unlisted) && !tokens.count(&owner, &first));
        assert!(tokens.give(second.clone(), WallTime(2)) && tokens.may_have(&owner));
        assert!(tokens.count(&owner, &second) && !tokens.count(&owner, &first));
        let until = |now| tokens.iter(WallTime(now)).map(|token| token.until.0).collect::<Vec<_>>();
        assert_eq!((until(3), until(30)), (vec![30], vec![]));
    }
}
