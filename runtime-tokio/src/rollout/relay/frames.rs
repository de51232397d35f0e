//! The messages between Nostr relays and clients (NIP-01, NIP-42): JSON arrays in WebSocket text
//! messages.
//!
//! An event stays in its original text form. This module parses only the fields needed for routing;
//! the state machine validates the rest.

use quorate_quorum::nostr::{Draft, Event, EventId, PublicKey, SecretKey};
use quorate_quorum::{report, signal};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// The kind of the event with which a client authenticates (NIP-42).
pub(super) const AUTH_KIND: u32 = 22_242;
/// Number of events requested per query. Relays cap their responses, often at this number.
pub(super) const PAGE: usize = 100;
/// Maximum number of values in one filter. The network's relays reject filters with more.
pub(super) const MAX_VALUES: usize = 10;
/// Maximum bytes retained of a relay's human-readable message.
const MAX_TEXT_BYTES: usize = 200;
/// Maximum length of a challenge that this client signs, in bytes.
pub(super) const MAX_CHALLENGE_BYTES: usize = 1_024;

/// A message from a relay.
#[derive(Debug)]
pub(super) enum RelayMessage<'a> {
    /// `EVENT`: an event for a subscription.
    Event { subscription: String, event: &'a str },
    /// `EOSE`: all stored events of a subscription have been sent.
    End { subscription: String },
    /// `CLOSED`: the relay ended a subscription.
    Closed { subscription: String, why: String },
    /// `OK`: the relay accepted or rejected a published event.
    Taken { id: EventId, taken: bool, why: String },
    /// `AUTH`: a challenge to sign for authentication.
    Challenge(String),
    /// `NOTICE`: a human-readable message.
    Notice(String),
    /// An unknown message type, which NIP-01 allows.
    Other,
}

/// The fields of an event that are needed to route it.
#[derive(Deserialize)]
pub(super) struct Head {
    pub(super) id: EventId,
    pub(super) pubkey: PublicKey,
    pub(super) created_at: u64,
    pub(super) kind: u32,
}

/// Parses a message from a relay. Returns `None` if it is malformed.
pub(super) fn read(text: &str) -> Option<RelayMessage<'_>> {
    let parts: Vec<&RawValue> = serde_json::from_str(text).ok()?;
    let string_at =
        |at: usize| -> Option<String> { serde_json::from_str(parts.get(at)?.get()).ok() };
    let why = |at: usize| string_at(at).as_deref().map_or_default(sanitize);
    Some(match string_at(0)?.as_str() {
        "EVENT" => RelayMessage::Event { subscription: string_at(1)?, event: parts.get(2)?.get() },
        "EOSE" => RelayMessage::End { subscription: string_at(1)? },
        "CLOSED" => RelayMessage::Closed { subscription: string_at(1)?, why: why(2) },
        "OK" => {
            let taken = serde_json::from_str(parts.get(2)?.get()).ok()?;
            RelayMessage::Taken { id: EventId::from_hex(&string_at(1)?)?, taken, why: why(3) }
        }
        "AUTH" => RelayMessage::Challenge(string_at(1)?),
        "NOTICE" => RelayMessage::Notice(sanitize(&string_at(1)?)),
        _ => RelayMessage::Other,
    })
}

/// Parses the routing fields of an event. Returns `None` if the text is not an event.
pub(super) fn head(event: &str) -> Option<Head> {
    serde_json::from_str(event).ok()
}

/// Sanitizes a relay's message for display: truncates it and replaces control characters.
pub(super) fn sanitize(text: &str) -> String {
    let mut sanitized = String::new();
    for char in text.chars().map(|char| if char.is_control() { ' ' } else { char }) {
        if sanitized.len() + char.len_utf8() > MAX_TEXT_BYTES {
            break;
        }
        sanitized.push(char);
    }
    sanitized
}

/// Builds a request for the votes of `authors`.
pub(super) fn request_signals(subscription: &str, authors: &[PublicKey]) -> String {
    let filter =
        |authors| json!({ "kinds": [signal::KIND], "#d": [signal::ADDRESS], "authors": authors });
    request(subscription, authors.chunks(MAX_VALUES).map(filter))
}

/// Builds a `REQ` for events that match any of `filters`.
fn request(subscription: &str, filters: impl Iterator<Item = Value>) -> String {
    let words = ["REQ".into(), subscription.into()];
    Value::Array(words.into_iter().chain(filters).collect()).to_string()
}

/// Builds a request for the newest reports on the votes of `authors`, between `since` and `until`
/// inclusive.
pub(super) fn request_reports(
    subscription: &str,
    authors: &[PublicKey],
    since: u64,
    until: Option<u64>,
) -> String {
    let address = |author: &PublicKey| format!("{}:{author}:{}", signal::KIND, signal::ADDRESS);
    let filter = |authors: &[PublicKey]| {
        let about: Vec<String> = authors.iter().map(address).collect();
        let mut filter =
            json!({ "kinds": [report::KIND], "#a": about, "since": since, "limit": PAGE });
        if let Some(until) = until {
            filter["until"] = until.into();
        }
        filter
    };
    request(subscription, authors.chunks(MAX_VALUES).map(filter))
}

/// Builds the message that closes a subscription.
pub(super) fn close(subscription: &str) -> String {
    json!(["CLOSE", subscription]).to_string()
}

/// Builds the message that publishes an event.
pub(super) fn publish(event: &Event) -> String {
    format!("[\"EVENT\",{}]", event.to_json())
}

/// Builds the authentication message for the relay at `url`. Also returns the ID of its event.
pub(super) fn authenticate(
    key: &SecretKey,
    url: &str,
    challenge: &str,
    now_s: u64,
) -> (EventId, String) {
    let tag = |name: &str, value: &str| vec![name.to_owned(), value.to_owned()];
    let event = key.sign(Draft {
        created_at: now_s,
        kind: AUTH_KIND,
        tags: vec![tag("relay", url), tag("challenge", challenge)],
        content: String::new(),
    });
    (event.id, format!("[\"AUTH\",{}]", event.to_json()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_messages_are_parsed() {
        let id = "ab".repeat(32);
        let event = r#"{"id" : "x", "odd":[1, 2]}"#;
        let text = format!(r#"[ "EVENT", "s1", {event} ]"#);
        assert!(matches!(read(&text), Some(RelayMessage::Event { subscription, event: it })
            if subscription == "s1" && it == event));
        let text = format!(r#"["OK","{id}",false,"blocked:\u0007 {}"]"#, "é".repeat(200));
        let Some(RelayMessage::Taken { taken: false, why, .. }) = read(&text) else {
            panic!("{text}")
        };
        assert!(why.starts_with("blocked:  é") && why.len() <= MAX_TEXT_BYTES, "{why}");
        assert!(
            matches!(read(r#"["CLOSED","s1"]"#), Some(RelayMessage::Closed { why, .. }) if why.is_empty())
        );
        assert!(matches!(read(r#"["COUNT","s1",{}]"#), Some(RelayMessage::Other)));
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for text in [
            "",
            "{}",
            "[]",
            "[1]",
            "null",
            r#"["EVENT"]"#,
            r#"["EVENT","s1"]"#,
            r#"["EVENT",1,{}]"#,
            r#"["EOSE"]"#,
            r#"["OK","abcd",true,""]"#,
            r#"["OK",1]"#,
            r#"["AUTH",{}]"#,
            r#"["OK","abababababababababababababababababababababababababababababababab","yes"]"#,
            r#"["EVENT","s1",{}"#,
        ] {
            assert!(read(text).is_none(), "{text}");
        }
        assert!(read(&"[".repeat(100_000)).is_none(), "deep nesting");
    }

    #[test]
    fn filters_are_those_that_relays_of_the_network_know() {
        let author = PublicKey([0xab; 32]);
        let hex = "ab".repeat(32);
        let expected =
            format!(r##"["REQ","s1",{{"#d":["hyperqube"],"authors":["{hex}"],"kinds":[33321]}}]"##);
        assert_eq!(request_signals("s1", &[author]), expected);
        let expected = format!(
            r##"["REQ","p2",{{"#a":["33321:{hex}:hyperqube"],"kinds":[3333],"limit":100,"since":5,"##
        );
        assert_eq!(request_reports("p2", &[author], 5, Some(9)), expected + r#""until":9}]"#);
        let many: Vec<PublicKey> = (0..23).map(|n| PublicKey([n; 32])).collect();
        for (expected, tag) in
            [(request_signals("s", &many), "authors"), (request_reports("p", &many, 5, None), "#a")]
        {
            let expected: Vec<Value> = serde_json::from_str(&expected).unwrap();
            let counts: Vec<usize> =
                expected[2..].iter().map(|filter| filter[tag].as_array().unwrap().len()).collect();
            assert_eq!(counts, [10, 10, 3], "each filter should stay within the relays' limit");
        }
    }
}
