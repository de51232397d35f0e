//! Fuzz targets for all decoders of untrusted input from peers, disks and users.
//!
//! Each target takes arbitrary bytes and returns whether they were accepted. The decoder must not
//! panic, and the target asserts its guarantees for accepted input.

use std::time::Duration;

use crate::control;
use bytes::Bytes;
use quorate_core::cluster;
use quorate_core::entry::{Entry, SignedHeader};
use quorate_core::hash::Hash;
use quorate_core::identity::verify;
use quorate_core::mirror::{self, statement::Signed};
use quorate_core::node::Node;
use quorate_core::quorum::nostr;
use quorate_core::quorum::report::SignedReport;
use quorate_core::quorum::signal::{self, Signal};
use quorate_core::registry::{Act, Command, Origin, Proposal, Registry};
use quorate_core::sigchain::{ForkProof, MAX_PROOF_RUN};
use quorate_core::ticket::Ticket;
use quorate_runtime_tokio::mirror::host::MirrorCodec;
use quorate_runtime_tokio::net::frame::{
    Codec, FrameReader, HEADER_BYTES, Lane, MAX_FRAME_BYTES, seal,
};
use quorate_runtime_tokio::node::NodeCodec;

/// A decoder under test.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The target's name, which is also the name of its seed directory.
    pub name: &'static str,
    /// Runs the decoder and returns whether it accepted the bytes.
    pub run: fn(&[u8]) -> bool,
    /// Whether the input is signed or checksummed, so that any modification must be rejected.
    pub authentic: bool,
}

/// All decoder targets.
pub const TARGETS: &[Target] = &[
    Target { name: "entry", run: entry, authentic: true },
    Target { name: "header", run: header, authentic: true },
    Target { name: "proof", run: proof, authentic: true },
    Target { name: "message", run: message, authentic: false },
    Target { name: "record", run: record, authentic: false },
    Target { name: "journal", run: journal, authentic: false },
    Target { name: "cluster", run: cluster, authentic: false },
    Target { name: "snapshot", run: snapshot, authentic: false },
    Target { name: "ticket", run: ticket, authentic: true },
    Target { name: "reception", run: reception, authentic: false },
    Target { name: "token", run: token, authentic: true },
    Target { name: "frames", run: frames, authentic: false },
    Target { name: "carried", run: carried, authentic: false },
    Target { name: "control", run: control::lines, authentic: false },
];

/// Accepts an entry with a valid signature by its author.
#[must_use]
pub fn entry(bytes: &[u8]) -> bool {
    let Ok(entry) = Entry::decode(Bytes::copy_from_slice(bytes)) else { return false };
    assert_eq!(entry.bytes(), bytes, "an entry has one encoding");
    assert!(!entry.ops().is_empty(), "an entry does something");
    let head = SignedHeader::decode(entry.head()).expect("an entry's head is a signed header");
    assert_eq!((&head.header, head.hash), (entry.header(), entry.hash()));
    let signed = entry.is_signed(verify);
    assert_eq!(head.is_signed(verify), signed);
    signed
}

/// Accepts a header with a valid signature by its author.
#[must_use]
pub fn header(bytes: &[u8]) -> bool {
    let decoded = SignedHeader::decode(Bytes::copy_from_slice(bytes));
    decoded.is_ok_and(|header| {
        assert_eq!(header.hash, Hash::of(bytes), "the hash covers header and signature");
        header.is_signed(verify)
    })
}

/// Accepts a fork proof that is valid for the store that it names.
#[must_use]
pub fn proof(bytes: &[u8]) -> bool {
    let Ok((proof, [])) = postcard::take_from_bytes::<ForkProof>(bytes) else { return false };
    let first = proof.left.first().cloned().map(SignedHeader::decode);
    let store = first.and_then(Result::ok).map_or(Hash::ZERO, |first| first.header.store);
    let checked = proof.check(store, verify);
    if let Ok(fork) = checked {
        assert!(fork.hashes.0 < fork.hashes.1, "two entries, the lower first");
        assert!(proof.left.len() <= MAX_PROOF_RUN && proof.right.len() <= MAX_PROOF_RUN);
    }
    checked.is_ok()
}

/// Accepts a message between nodes.
#[must_use]
pub fn message(bytes: &[u8]) -> bool {
    let Ok(message) = NodeCodec.decode_message(Bytes::copy_from_slice(bytes)) else { return false };
    let mut again = Vec::new();
    Codec::<Node>::encode_message(&NodeCodec, &message, &mut again);
    assert_eq!(NodeCodec.decode_message(again.into()), Ok(message), "the message must round-trip");
    true
}

/// Accepts a record of the record log.
#[must_use]
pub fn record(bytes: &[u8]) -> bool {
    record_in(Lane::Store, bytes)
}

/// Accepts a record of the consensus journal.
#[must_use]
pub fn journal(bytes: &[u8]) -> bool {
    record_in(Lane::Journal, bytes)
}

fn record_in(lane: Lane, bytes: &[u8]) -> bool {
    let Ok(record) = NodeCodec.decode_record(lane, Bytes::copy_from_slice(bytes)) else {
        return false;
    };
    assert_eq!(Codec::<Node>::record_lane(&NodeCodec, &record), lane, "it goes where it was");
    let mut again = Vec::new();
    Codec::<Node>::encode_record(&NodeCodec, &record, &mut again);
    assert_eq!(
        NodeCodec.decode_record(lane, again.into()),
        Ok(record),
        "the record must round-trip"
    );
    true
}

/// Accepts a message between cluster members.
#[must_use]
pub fn cluster(bytes: &[u8]) -> bool {
    let Ok((message, [])) = postcard::take_from_bytes::<cluster::Message>(bytes) else {
        return false;
    };
    let again = postcard::to_vec(&message).expect("writing to a Vec cannot fail");
    assert_eq!(postcard::from_bytes(&again), Ok(message), "the message must round-trip");
    true
}

/// Accepts a registry snapshot, as sent by a leader.
#[must_use]
pub fn snapshot(bytes: &[u8]) -> bool {
    let Ok(registry) = Registry::decode(bytes) else { return false };
    registry.check();
    let again = Registry::decode(&registry.encode());
    assert_eq!(again.as_ref(), Ok(&registry), "the snapshot must round-trip");
    // Applying further proposals to an accepted snapshot must not panic.
    let mut registry = registry;
    let (Some(index), at_ms) = (registry.index().checked_add(1), registry.clock_ms()) else {
        return true;
    };
    let key = Bytes::from_static(b"k");
    let put =
        Command::Put { key: key.clone(), value: key, lease: None, previous: None, fence: None };
    let (origin, act) = (Origin::default(), Act::Command(put));
    let _ = registry.apply(index, &Proposal { at_ms, origin, act });
    let last = Proposal { at_ms: u64::MAX, origin, act: Act::Beat { renewals: Vec::new() } };
    let _ = index.checked_add(1).map(|index| registry.apply(index, &last));
    registry.check();
    true
}

/// Accepts an invitation ticket in text form.
#[must_use]
pub fn ticket(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let Ok(ticket) = text.parse::<Ticket>() else { return false };
    assert_eq!(ticket.to_string().parse(), Ok(ticket), "a ticket that is passed on is the same");
    true
}

/// Accepts a message between a mirror and an owner.
#[must_use]
pub fn reception(bytes: &[u8]) -> bool {
    let Ok(message) = MirrorCodec.decode_message(Bytes::copy_from_slice(bytes)) else {
        return false;
    };
    if let mirror::Message::Shown { nonce, proofs } = &message {
        let shows = |proof: &mirror::audit::Proof| proof.shows(&Hash::ZERO, *nonce);
        assert!(!proofs.iter().flatten().any(shows), "no entry has that hash");
    }
    let mut again = Vec::new();
    MirrorCodec.encode_message(&message, &mut again);
    assert_eq!(
        MirrorCodec.decode_message(again.into()),
        Ok(message),
        "the message must round-trip"
    );
    true
}

/// Accepts a mirror token in text form with a valid signature.
#[must_use]
pub fn token(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let Ok(token) = text.parse::<Signed>() else { return false };
    assert_eq!(token.to_string().parse().as_ref(), Ok(&token), "the value must round-trip");
    token.is_signed(verify)
}

/// Accepts an event from a rollout transport: a vote signed by any key, or a report.
#[must_use]
pub fn carried(bytes: &[u8]) -> bool {
    let Ok(event) = nostr::Event::from_json(bytes) else { return false };
    let again = nostr::Event::from_json(event.to_json().as_bytes());
    assert_eq!(again.as_ref(), Ok(&event), "the value must round-trip");
    if event.kind != signal::KIND {
        return SignedReport::parse(&event).is_ok();
    }
    let Ok(said) = Signal::parse(&event) else { return false };
    let Signal { proposal, created_at, expires_at, .. } = &said;
    let draft = Signal::draft(proposal, *created_at, *expires_at);
    let key = nostr::SecretKey::from_bytes(&[1; 32]).expect("a key");
    let repeated = Signal::parse(&key.sign(draft)).expect("a parsed vote must re-encode");
    assert_eq!(repeated.proposal.id(), proposal.id(), "a proposal has one form");
    event.check(nostr::verify).is_ok()
}

/// Accepts a stream of complete frames.
#[must_use]
pub fn frames(bytes: &[u8]) -> bool {
    // Nothing blocks here, but the reader's timeout needs a runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime in this thread").block_on(async {
        let mut frames = FrameReader::new(bytes, Duration::from_secs(60));
        let mut read = 0;
        let mut has_fragments = false;
        loop {
            has_fragments |= bytes.get(read + HEADER_BYTES - 1).is_some_and(|top| *top >= 0x80);
            match frames.next().await {
                // A frame can be split in many ways, so only its size can be checked.
                Ok(Some(frame)) if has_fragments => assert!(frame.len() <= MAX_FRAME_BYTES),
                Ok(None) if has_fragments => return true,
                Ok(Some(frame)) => {
                    assert!(frame.len() <= MAX_FRAME_BYTES);
                    let sealed = seal(|out| out.extend_from_slice(&frame)).expect("within bounds");
                    assert_eq!(sealed, bytes[read..read + HEADER_BYTES + frame.len()]);
                    read += sealed.len();
                }
                Ok(None) => break,
                Err(_) => return false,
            }
        }
        assert_eq!(read, bytes.len(), "nothing is left out");
        true
    })
}
