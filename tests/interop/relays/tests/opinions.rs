//! Cross-checks event ids, signatures and key encodings against the widely used `nostr` crate.

mod support;

use nostr::prelude::{
    Event, EventBuilder, FinalizeEvent, FromBech32, Keys, Kind, PublicKey, SecretKey, Tag,
    Timestamp, ToBech32,
};
use quorate_core::quorum::nostr as ours;
use quorate_core::quorum::signal::Signal;
use quorate_runtime_tokio::rollout::keys as our_keys;
use support::*;

/// Strings that have more than one JSON encoding.
const ODD: &[&str] =
    &["", "plain", "\"\\/\u{8}\u{c}\n\r\t", "\u{7f}\u{80}é🦀\u{2028}", "</script>"];

#[test]
fn the_nostr_crate_verifies_our_events() {
    for (n, text) in (1..).zip(ODD) {
        let draft = ours::Draft {
            created_at: 1_700_000_000 + u64::from(n),
            kind: 33_321,
            tags: vec![vec!["d".into(), "hyperqube".into()], vec!["x".into(), (*text).into()]],
            content: (*text).into(),
        };
        let event = key(n).sign(draft);
        let theirs = Event::from_json(event.to_json()).unwrap();
        theirs.verify().unwrap();
        assert_eq!(theirs.id.to_hex(), event.id.to_string());
        assert_eq!(theirs.pubkey.to_hex(), key(n).public().to_string());
    }
}

#[test]
fn we_verify_events_of_the_nostr_crate() {
    let keys = Keys::new(SecretKey::from_slice(&[3; 32]).unwrap());
    for text in ODD {
        let event = EventBuilder::new(Kind::Custom(3_333), *text)
            .tag(Tag::parse(["a", text, ""]).unwrap())
            .custom_created_at(Timestamp::from_secs(1_700_000_000))
            .finalize(&keys)
            .unwrap();
        let ours = ours::Event::from_json(event.as_json().as_bytes()).unwrap();
        assert_eq!(ours.check(ours::verify), Ok(()), "{text:?}");
        assert_eq!(ours.pubkey, key(3).public());
    }
}

#[test]
fn a_signal_has_the_tags_that_it_reads() {
    let event = signal(1, &release("v1.2.0", 7), 1_700_000_000);
    let theirs = Event::from_json(event.to_json()).unwrap();
    assert!(theirs.kind.is_addressable());
    assert_eq!(theirs.tags.identifier().as_deref(), Some("hyperqube"));
    let again = ours::Event::from_json(theirs.as_json().as_bytes()).unwrap();
    assert_eq!(Signal::parse(&again).unwrap().proposal, release("1.2.0", 7));
}

#[test]
fn keys_are_written_alike() {
    for n in 1..=50 {
        let (ours, theirs) = (key(n), Keys::new(SecretKey::from_slice(&[n; 32]).unwrap()));
        assert_eq!(our_keys::nsec(&ours), theirs.secret_key().to_bech32().unwrap());
        assert_eq!(our_keys::npub(&ours.public()), theirs.public_key().to_bech32().unwrap());
        let read = our_keys::parse_secret(&theirs.secret_key().to_bech32().unwrap()).unwrap();
        assert_eq!(read.public(), ours.public());
        assert_eq!(
            PublicKey::from_bech32(&our_keys::npub(&ours.public())).unwrap(),
            theirs.public_key()
        );
    }
}
