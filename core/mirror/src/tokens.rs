//! The tokens that a mirror has given, and whose it has taken back.
//!
//! A token is good by its signature, whether it is on this list or not. The list is there for the mirror's operator,
//! and for taking back: whose tokens were taken back gets in by one that was given since, and by no other. So even
//! those count no more that were given before there was a list.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use super::statement::{Signed, Token};

/// The most tokens that are listed, and owners whose tokens were taken back.
pub const MAX_TOKENS: usize = 10_000;

/// See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tokens {
    given: BTreeMap<NodeId, Vec<Signed>>,
    taken_back: BTreeSet<NodeId>,
}

impl Tokens {
    /// Those that were given and are still good, by owner.
    pub fn iter(&self, now: WallTime) -> impl Iterator<Item = &Token> {
        let tokens = self.given.values().flatten().filter_map(Signed::token);
        tokens.filter(move |token| token.until > now)
    }

    /// Whether `owner` may have a token that counts. Not every one that was given is listed.
    #[must_use]
    pub fn may_have(&self, owner: &NodeId) -> bool {
        !self.taken_back.contains(owner) || self.given.contains_key(owner)
    }

    /// Notes a token that is given now, and forgets those that have expired. `false` if there are too many.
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

    /// None that `owner` has been given until now counts any more. `false` if there are too many such owners.
    pub fn take_back(&mut self, owner: NodeId) -> bool {
        let fits = self.taken_back.len() < MAX_TOKENS || self.taken_back.contains(&owner);
        if fits {
            self.given.remove(&owner);
            self.taken_back.insert(owner);
        }
        fits
    }

    /// Whether a token that is signed, and is this owner's, still counts.
    #[must_use]
    pub fn count(&self, owner: &NodeId, signed: &Signed) -> bool {
        let given = || self.given.get(owner).is_some_and(|tokens| tokens.contains(signed));
        !self.taken_back.contains(owner) || given() || bug!(tokens_are_for_ever)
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
    fn who_has_lost_its_tokens_gets_in_by_a_later_one() {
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
