//! Invitation tickets: everything that a node needs to join a mesh, as one line of text.
//!
//! ```text
//! quorate1 base32(postcard(founding, contacts, invitation) checksum)
//! ```
//!
//! A ticket identifies the store by its genesis record, to which the store id commits. It also
//! lists some members with their addresses, which the new node trusts until it has read the
//! membership from the store. The ticket itself grants no access. Access comes from the
//! [invitation](quorate_store::invitation), an entry in the store, which the ticket includes for
//! members that have not received it yet. A ticket is therefore not a secret, and a leaked ticket
//! is useless to others.
//!
//! The text is designed to survive being read aloud, wrapped by a mail program, or typed. It is
//! lowercase base32 (RFC 4648, without padding), and is parsed ignoring case and whitespace. It
//! ends with the first four bytes of a BLAKE3 hash, which detect typing errors. The digit in the
//! prefix is the format version.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use data_encoding::BASE32_NOPAD_NOCASE;
use quorate_store::invitation::Invitation;
use quorate_store::store::Founding;
use serde::{Deserialize, Serialize};

use crate::contact::Contact;
use crate::handshake::MAX_ADDRESS;

/// The prefix of every ticket, before the version digit.
const PREFIX: &str = "quorate";
/// The only format version that is written and read.
const VERSION: u32 = 1;
/// Maximum number of contacts in a ticket.
pub const MAX_TICKET_CONTACTS: usize = 8;
/// Maximum length of a ticket's text, in bytes.
pub const MAX_TICKET_BYTES: usize = 8192;
const CHECKSUM_BYTES: usize = 4;

/// The information that a node needs to join a mesh. See the [module](self).
///
/// ```
/// # mod quorate_core { pub use quorate_machine as machine; pub use quorate_mesh::{*, contact as node}; pub use quorate_store::*; }
/// use quorate_core::invitation::Invitation;
/// use quorate_core::machine::NodeId;
/// use quorate_core::node::Contact;
/// use quorate_core::store::Founding;
/// use quorate_core::ticket::{Ticket, TicketError};
///
/// let founding = Founding { founder: NodeId([1; 32]), nonce: [2; 16] };
/// let contact = Contact { node: NodeId([1; 32]), address: "192.0.2.7:4470".into() };
/// let ticket = Ticket { founding, contacts: vec![contact], invitation: Invitation::default() };
/// let text = ticket.to_string();
/// assert!(text.starts_with("quorate1"));
/// assert_eq!(text.parse(), Ok(ticket));
/// assert_eq!("hello".parse::<Ticket>(), Err(TicketError::NotATicket));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ticket {
    /// The store's genesis record.
    pub founding: Founding,
    /// Members and their addresses. Only the first [`MAX_TICKET_CONTACTS`] are written.
    pub contacts: Vec<Contact>,
    /// The invitation that admits the node for which the ticket was created.
    pub invitation: Invitation,
}

/// The reason why a text cannot be parsed as a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum TicketError {
    /// The text does not start with the ticket prefix.
    #[error("this is not a ticket: a ticket begins with `{PREFIX}{VERSION}`")]
    NotATicket,
    /// The text has the ticket prefix, but is incomplete or mistyped.
    #[error("the ticket is incomplete or mistyped: copy all of it again")]
    Damaged,
    /// The ticket's format is newer than this program supports.
    #[error(
        "the ticket has format {version}, but this program reads only format {VERSION}: update the program"
    )]
    Newer {
        /// The ticket's format version.
        version: u32,
    },
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let contacts = self.contacts.iter().take(MAX_TICKET_CONTACTS).cloned().collect();
        let written = Ticket { contacts, ..self.clone() };
        let bytes = postcard::to_vec(&written).map_err(|_| fmt::Error)?;
        write!(f, "{PREFIX}{VERSION}{}", to_text(bytes))
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Ticket, TicketError> {
        let text = letters(text);
        let rest = text.strip_prefix(PREFIX).ok_or(TicketError::NotATicket)?;
        // The base32 alphabet includes digits from 2 on, so only version 1 is unambiguously
        // separated from the body. A later format with a longer version number would need its own
        // separator.
        match rest.bytes().next() {
            None => return Err(TicketError::Damaged),
            Some(b'1') => {}
            Some(digit @ b'2'..=b'9') => {
                return Err(TicketError::Newer { version: u32::from(digit - b'0') });
            }
            Some(_) => return Err(TicketError::NotATicket),
        }
        if text.len() > MAX_TICKET_BYTES {
            return Err(TicketError::Damaged);
        }
        let body = from_text(&rest[1..]).ok_or(TicketError::Damaged)?;
        match postcard::take_from_bytes::<Ticket>(&body) {
            Ok((ticket, [])) if ticket.is_within_bounds() => Ok(ticket),
            _ => Err(TicketError::Damaged),
        }
    }
}

impl Ticket {
    fn is_within_bounds(&self) -> bool {
        self.contacts.len() <= MAX_TICKET_CONTACTS
            && self.invitation.is_within_bounds()
            && self.contacts.iter().all(|contact| contact.address.len() <= MAX_ADDRESS)
    }
}

/// Normalizes typed text to lowercase without whitespace. Reads at most one character more than
/// [`MAX_TICKET_BYTES`].
#[must_use]
pub fn letters(text: &str) -> String {
    let letters = text.chars().take(MAX_TICKET_BYTES + 1).filter(|c| !c.is_whitespace());
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// Encodes `bytes` and their checksum as base32 text.
#[must_use]
pub fn to_text(mut bytes: Vec<u8>) -> String {
    bytes.extend_from_slice(&checksum(&bytes));
    encode(&bytes)
}

/// Decodes text from [`to_text`]. Returns `None` if it is malformed or its checksum is wrong.
#[must_use]
pub fn from_text(text: &str) -> Option<Vec<u8>> {
    let mut bytes = decode(text)?;
    let sum = bytes.split_off(bytes.len().checked_sub(CHECKSUM_BYTES)?);
    (sum == checksum(&bytes)).then_some(bytes)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 ticket checksum");
    hasher.update(bytes);
    let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
    [a, b, c, d]
}

fn encode(bytes: &[u8]) -> String {
    BASE32_NOPAD_NOCASE.encode(bytes).to_ascii_lowercase()
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE32_NOPAD_NOCASE.decode(text.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::prelude::*;
    use quorate_machine::NodeId;

    const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

    fn ticket(contacts: usize) -> Ticket {
        let contact = |n: usize| Contact {
            node: NodeId([n as u8; 32]),
            address: alloc::format!("node{n}.example:4470"),
        };
        let founding = Founding { founder: NodeId([7; 32]), nonce: [9; 16] };
        let contacts = (0..contacts).map(contact).collect();
        Ticket { founding, contacts, invitation: Invitation::default() }
    }

    #[test]
    fn the_text_is_fixed() {
        insta::assert_snapshot!(ticket(1).to_string());
    }

    #[test]
    fn case_and_spaces_do_not_matter() {
        let text = ticket(2).to_string().to_uppercase();
        let (start, end) = text.split_at(40);
        assert_eq!(alloc::format!(" {start}\n  {end}\n").parse(), Ok(ticket(2)));
    }

    #[test]
    fn invalid_and_newer_tickets_are_distinguished() {
        let parse = |text: &str| text.parse::<Ticket>();
        assert_eq!(parse(""), Err(TicketError::NotATicket));
        assert_eq!(parse("quorum1abc"), Err(TicketError::NotATicket));
        assert_eq!(parse("quorate"), Err(TicketError::Damaged));
        assert_eq!(parse("quorate1"), Err(TicketError::Damaged));
        assert_eq!(parse("quorate2whatever"), Err(TicketError::Newer { version: 2 }));
        let long = alloc::format!("quorate1{}", "a".repeat(1 << 20));
        assert_eq!(parse(&long), Err(TicketError::Damaged));
    }

    #[test]
    fn no_more_contacts_are_written_than_are_read() {
        let text = ticket(MAX_TICKET_CONTACTS + 5).to_string();
        assert_eq!(text.parse(), Ok(ticket(MAX_TICKET_CONTACTS)));
    }

    proptest! {
        #[test]
        fn base32_is_read_back(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            prop_assert_eq!(decode(&encode(&bytes)), Some(bytes));
        }

        #[test]
        fn a_truncated_ticket_is_an_error(cut in 0usize..200) {
            let text = ticket(1).to_string();
            prop_assume!(cut < text.len());
            prop_assert!(text[..cut].parse::<Ticket>().is_err());
        }

        #[test]
        fn a_flipped_bit_is_an_error(bit in 0usize..1600) {
            let mut bytes = decode(&ticket(1).to_string()[8..]).unwrap();
            prop_assume!(bit / 8 < bytes.len());
            bytes[bit / 8] ^= 1 << (bit % 8);
            let text = alloc::format!("quorate1{}", encode(&bytes));
            prop_assert_eq!(text.parse::<Ticket>(), Err(TicketError::Damaged));
        }

        #[test]
        fn one_wrong_letter_is_an_error(at in 8usize..200, to in 0usize..32) {
            let mut text = ticket(1).to_string().into_bytes();
            prop_assume!(at < text.len() && text[at] != ALPHABET[to]);
            text[at] = ALPHABET[to];
            let text = String::from_utf8(text).unwrap();
            prop_assert_eq!(text.parse::<Ticket>(), Err(TicketError::Damaged));
        }

        #[test]
        fn garbage_never_panics(text in "\\PC{0,80}", body in proptest::collection::vec(any::<u8>(), 0..80)) {
            prop_assert!(text.parse::<Ticket>().is_err());
            let mut bytes = body.clone();
            bytes.extend_from_slice(&checksum(&body));
            let _ = alloc::format!("quorate1{}", encode(&bytes)).parse::<Ticket>();
        }
    }
}
