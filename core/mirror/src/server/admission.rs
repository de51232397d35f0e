//! Decides which owners a mirror admits: members, trusted nodes, and those with a token.

use quorate_machine::NodeId;

use super::{Entitled, Server};
use crate::StepContext;
use crate::accounting::Refusal;
use crate::statement::Signed;
use crate::tokens::Tokens;

impl Server {
    /// Returns whether `peer` is a mesh member, is trusted, or has a lease.
    pub(super) fn knows(&self, peer: &NodeId) -> bool {
        self.members.contains(peer)
            || self.accounting.trusted().contains_key(peer)
            || self.shared.contains_key(peer)
            || self.accounting.account(peer).is_some()
    }

    /// Checks that `owner` is admitted, and returns the quota that its token grants, if any.
    pub(super) fn authorize(
        &self,
        step: &StepContext<'_>,
        owner: &NodeId,
        token: Option<&Signed>,
    ) -> Result<Option<u64>, Refusal> {
        let trusted = self.members.contains(owner) || self.accounting.trusted().contains_key(owner);
        let by_token = token.map(|signed| granted_by(step, &self.tokens, owner, signed));
        match by_token.unwrap_or(Err(Refusal::NotTrusted)) {
            // A trusted owner is admitted even with an invalid or expired token.
            Err(_) if trusted => Ok(None),
            Err(reason) => self.shared.get(owner).map(|(_, it)| it.quota_bytes).ok_or(reason),
            granted => granted,
        }
    }

    /// Returns the grounds on which `owner` would be granted a lease, if any. An owner that has a
    /// store here without being trusted was admitted by a token.
    pub(crate) fn lets_in(&self, owner: &NodeId) -> Option<Entitled> {
        if self.members.contains(owner) {
            return Some(Entitled::Member);
        }
        if self.accounting.trusted().contains_key(owner) || self.shared.contains_key(owner) {
            return Some(Entitled::Trusted);
        }
        self.tokens.may_have(owner).then_some(Entitled::Token)
    }
}

/// Validates a token for `owner`, and returns the quota that it grants, if any.
fn granted_by(
    step: &StepContext<'_>,
    tokens: &Tokens,
    owner: &NodeId,
    signed: &Signed,
) -> Result<Option<u64>, Refusal> {
    let mine = |of: &&crate::statement::Token| of.mirror == step.cx.me && of.owner == *owner;
    let token = signed.token().filter(mine).ok_or(Refusal::TokenInvalid)?;
    bug!(anybody_signs_tokens => return Ok(token.quota_bytes));
    // A thief could sign tokens with an old key, so those count only if this mirror issued them.
    let keys = step.config.identity.key_chain();
    let previous = keys.previous().filter(|(_, until)| step.cx.wall < *until).map(|(key, _)| key);
    let mut keys = [keys.newest()].into_iter().chain(previous);
    if !keys.any(|key| signed.is_signed_by(&key, step.config.verify))
        && !tokens.lists(owner, signed)
    {
        return Err(Refusal::TokenInvalid);
    }
    let expired = token.until <= step.cx.wall || !tokens.count(owner, signed);
    if expired { Err(Refusal::TokenExpired) } else { Ok(token.quota_bytes) }
}
