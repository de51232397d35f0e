//! Invitation tickets of every size, as users copy them. Each must be encoded as
//! `docs/protocols/membership.md` specifies, parse regardless of case and whitespace, and be
//! rejected when damaged.

use bytes::Bytes;
use quorate_core::contact::Contact;
use quorate_core::handshake::MAX_ADDRESS;
use quorate_core::invitation::{Invitation, MAX_INVITATION_BYTES};
use quorate_core::store::Founding;
use quorate_core::ticket::{MAX_TICKET_CONTACTS, Ticket, TicketError};
use quorate_sim::marks;

use super::environment::{BenchEnv, address, name};

const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
const PREFIX: &str = "quorate1";

marks! {
    read(Result<Ticket, TicketError>) in MARKS {
        Ok(_) => "a ticket",
        Err(TicketError::NotATicket) => "not a ticket",
        Err(TicketError::Damaged) => "a damaged ticket",
        Err(TicketError::Newer { .. }) => "a newer ticket",
    }
}

pub(super) fn act(env: &mut BenchEnv) {
    let count = env.of(&[0, 1, 2, MAX_TICKET_CONTACTS, MAX_TICKET_CONTACTS + 1]) as u64;
    let contacts = (0..count).map(|n| Contact { node: name(n), address: address(env) }).collect();
    let entry = Bytes::from(vec![3; env.of(&[1, 2, 3, 200, MAX_INVITATION_BYTES - 4])]);
    let invitation = Invitation::new(vec![entry; env.below(3) as usize]);
    let founding = Founding { founder: name(env.below(999)), nonce: [env.below(256) as u8; 16] };
    let mut ticket = Ticket { founding, contacts, invitation };
    let text = ticket.to_string();
    ticket.contacts.truncate(MAX_TICKET_CONTACTS);
    let expected = written(encoded(&ticket));
    assert!(
        text == expected,
        "{}",
        quorate_sim::mismatch(
            "an invitation ticket must have the documented encoding",
            &expected,
            &text
        )
    );

    let mut typed = String::new();
    for letter in text.chars() {
        typed.extend(env.one_in(9).then(|| env.of(&[' ', '\n', '\t', '\r', '\u{a0}'])));
        typed.push(if env.one_in(3) { letter.to_ascii_uppercase() } else { letter });
    }
    let version = 2 + env.below(8) as u32;
    let others = [
        (typed, Ok(ticket.clone())),
        (text.replacen('1', &version.to_string(), 1), Err(TicketError::Newer { version })),
        (text.replacen('1', "x", 1), Err(TicketError::NotATicket)),
        (text[1..].to_owned(), Err(TicketError::NotATicket)),
    ];
    let damaged = damaged(env, &ticket, &text).map(|text| (text, Err(TicketError::Damaged)));
    for (text, should) in others.into_iter().chain(damaged) {
        assert_eq!(
            text.parse::<Ticket>(),
            should,
            "an invitation ticket must be parsed or rejected as documented: {text:?}"
        );
        env.mark(read(&should));
    }
}

fn damaged(env: &mut BenchEnv, ticket: &Ticket, text: &str) -> [String; 8] {
    let anywhere = PREFIX.len() + env.below((text.len() - PREFIX.len()) as u64) as usize;
    let at = env.of(&[anywhere, anywhere, text.len() - 1]);
    let other = env.any(LETTERS.iter().chain(b"018-").filter(|it| **it != text.as_bytes()[at]));
    let mistyped =
        format!("{}{}{}", &text[..at], char::from(*other.unwrap_or(&b'-')), &text[at + 1..]);
    let with = |count, bytes| {
        let contacts = vec![Contact { node: name(1), address: "a".repeat(bytes) }; count];
        written(encoded(&Ticket { contacts, ..ticket.clone() }))
    };
    let long = (ticket.founding, &ticket.contacts, vec![vec![3_u8; MAX_INVITATION_BYTES - 3]]);
    [
        mistyped,
        text[..at].to_owned(),
        text[..PREFIX.len() - env.below(2) as usize].to_owned(),
        format!("{text}a"),
        written([encoded(ticket), vec![0]].concat()),
        with(MAX_TICKET_CONTACTS + 1, 1),
        with(1, MAX_ADDRESS + 1),
        written(encoded(&long)),
    ]
}

fn encoded(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("a test value must be serializable")
}

/// Appends the checksum and encodes the bytes in base32.
fn written(mut bytes: Vec<u8>) -> String {
    let sum = blake3::derive_key("quorate 2026 ticket checksum", &bytes);
    bytes.extend(&sum[..4]);
    let bit = |at: usize| bytes.get(at / 8).map_or(0, |byte| usize::from(byte >> (7 - at % 8) & 1));
    let letter = |n: usize| LETTERS[(5 * n..5 * n + 5).fold(0, |sum, at| 2 * sum + bit(at))];
    PREFIX.chars().chain((0..(8 * bytes.len()).div_ceil(5)).map(letter).map(char::from)).collect()
}
