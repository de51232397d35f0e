//! The statements that mirrors sign: receipts, notices and tokens.
//!
//! A receipt states what a mirror stores for an owner and for how much longer. A notice states that
//! a store was evicted. A token admits an owner. Each statement names both parties, so that it
//! cannot be presented for another. The signature covers the canonical encoding, with a domain
//! separation prefix.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use quorate_machine::{NodeId, WallTime};
use quorate_mesh::handshake::MAX_ADDRESS;
use quorate_mesh::ticket::{self, TicketError};
use quorate_store::entry::Link;
use quorate_store::hash::Hash;
use quorate_store::identity::{Claim, Identity, Signature, Verify};
use serde::{Deserialize, Serialize};

use super::accounting::Reason;

/// The domain separation prefix of a signed statement.
const FORMAT: &[u8] = b"quorate mirror statement 1";
/// The prefix of a token's text form.
const PREFIX: &str = "quorate-mirror1";
/// Maximum number of chains in a receipt. If a store has more, the first ones in author order are
/// listed.
pub const MAX_TIPS: usize = 1024;

/// A mirror's receipt for the entries that it stores for an owner.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Receipt {
    /// The mirror that issued the receipt.
    pub mirror: NodeId,
    /// The owner to which the receipt was issued.
    pub owner: NodeId,
    /// The store's ID.
    pub store: Hash,
    /// The serial number of the request that this receipt answers.
    pub serial: u64,
    /// The tip of each chain that the mirror stores, for at most [`MAX_TIPS`] chains.
    pub tips: Vec<Link>,
    /// The number of entries that the mirror stores.
    pub entries: u64,
    /// The store's size on the mirror's disk, in bytes.
    pub bytes: u64,
    /// The remaining duration of the lease, in milliseconds.
    pub lease_ms: u64,
    /// The time of issue by the mirror's wall clock, for display only.
    pub at: WallTime,
}

/// A mirror's notice that it has evicted a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notice {
    /// The mirror that issued the notice.
    pub mirror: NodeId,
    /// The affected owner.
    pub owner: NodeId,
    /// The ID of the evicted store.
    pub store: Hash,
    /// The notice's serial number, which is unique for this mirror.
    pub serial: u64,
    /// The reason for the eviction.
    pub reason: Reason,
    /// The store's size, in bytes.
    pub bytes: u64,
    /// The time of the eviction by the mirror's wall clock, for display only.
    pub at: WallTime,
}

/// A mirror token, which admits an owner to a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Token {
    /// The mirror that issued the token.
    pub mirror: NodeId,
    /// The mirror's address.
    pub address: String,
    /// The only owner that can use the token.
    pub owner: NodeId,
    /// The owner's quota in bytes, or `None` for the default.
    pub quota_bytes: Option<u64>,
    /// When the token expires, by the mirror's wall clock.
    pub until: WallTime,
}

/// A statement that a mirror signs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Statement {
    /// A receipt for stored entries.
    Receipt(Receipt),
    /// An eviction notice.
    Notice(Notice),
    /// A mirror token, which admits an owner.
    Token(Token),
}

impl Statement {
    /// Returns the mirror that makes the statement.
    #[must_use]
    pub fn mirror(&self) -> NodeId {
        match self {
            Statement::Receipt(receipt) => receipt.mirror,
            Statement::Notice(notice) => notice.mirror,
            Statement::Token(token) => token.mirror,
        }
    }

    fn signed_bytes(&self) -> Vec<u8> {
        let mut bytes = FORMAT.to_vec();
        postcard::to_extend(self, &mut bytes).expect("serializing to a Vec cannot fail");
        bytes
    }
}

/// A statement and its mirror's signature.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Signed {
    /// The signed statement.
    pub statement: Statement,
    /// The signature of the mirror that the statement names.
    pub signature: Signature,
}

impl Signed {
    /// Signs a statement.
    #[must_use]
    pub fn sign(identity: &Identity, statement: Statement) -> Signed {
        let signature = identity.sign(&statement.signed_bytes());
        Signed { statement, signature }
    }

    /// Returns whether the signature is valid for the mirror that the statement names.
    #[must_use]
    pub fn is_signed(&self, verify: Verify) -> bool {
        self.is_signed_by(&self.statement.mirror(), verify)
    }

    /// Returns whether the signature is valid for the key `author`.
    #[must_use]
    pub fn is_signed_by(&self, author: &NodeId, verify: Verify) -> bool {
        let message = self.statement.signed_bytes();
        verify(&[Claim { author, message: &message, signature: self.signature }])
    }

    /// Returns the token, if the statement is one.
    #[must_use]
    pub fn token(&self) -> Option<&Token> {
        match &self.statement {
            Statement::Token(token) => Some(token),
            _ => None,
        }
    }
}

/// Formats a token as one line of text, encoded like a [ticket].
impl fmt::Display for Signed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = postcard::to_vec(self).map_err(|_| fmt::Error)?;
        write!(f, "{PREFIX}{}", ticket::to_text(bytes))
    }
}

impl FromStr for Signed {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Signed, TicketError> {
        let text = ticket::letters(text);
        let rest = text.strip_prefix(PREFIX).ok_or(TicketError::NotATicket)?;
        let bytes = ticket::from_text(rest).ok_or(TicketError::Damaged)?;
        match postcard::take_from_bytes::<Signed>(&bytes) {
            Ok((signed, [])) if signed.token().is_some_and(|t| t.address.len() <= MAX_ADDRESS) => {
                Ok(signed)
            }
            _ => Err(TicketError::Damaged),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use quorate_store::identity::verify;

    #[test]
    fn a_token_is_read_back_and_a_changed_one_is_not_signed() {
        let mirror = Identity::from_seed([1; 32]);
        let token = Token {
            mirror: mirror.id(),
            address: "192.0.2.7:4470".into(),
            owner: NodeId([2; 32]),
            quota_bytes: Some(7),
            until: WallTime(9),
        };
        let mut signed = Signed::sign(&mirror, Statement::Token(token.clone()));
        assert!(signed.is_signed(verify));
        let text = signed.to_string();
        assert_eq!(text.parse(), Ok(signed.clone()));
        assert_eq!(text.to_uppercase().parse(), Ok(signed.clone()));
        assert_eq!(text[..60].parse::<Signed>(), Err(TicketError::Damaged));
        assert_eq!("quorate1abc".parse::<Signed>(), Err(TicketError::NotATicket));
        signed.statement = Statement::Token(Token { quota_bytes: None, ..token });
        assert!(!signed.is_signed(verify));
    }
}
