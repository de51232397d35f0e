//! Tests of announcing and finding providers.

use alloc::vec;

use quorate_machine::{Recorded, WallTime};
use quorate_store::identity::verify;

use super::*;

const NETWORK: Hash = Hash([9; 32]);
const FILM: Hash = Hash([7; 32]);

fn identity(n: u8) -> Identity {
    Identity::from_seed([n; 32])
}

/// A node that is linked to nodes 1, 2 and 3.
struct Node(NodeId, Providers);

impl Node {
    fn new(n: u8) -> Node {
        let mut node = Node(identity(n).id(), Providers::new(identity(n), verify));
        node.step(0, Input::Command(Command::Place(NETWORK, Some("here:1".into()))));
        for peer in (1..=3).filter(|peer| *peer != n) {
            node.step(0, Input::Link { peer: identity(peer).id(), up: true });
        }
        node
    }

    fn step(&mut self, ms: u64, input: Input<Providers>) -> Recorded<Providers> {
        let cx = Cx { me: self.0, now: Time::ZERO.after_ms(ms), wall: WallTime(0), entropy: 0 };
        let out = Recorded::step(&mut self.1, cx, input);
        assert_eq!(out.emitted_now, 0, "provider events must wait for fsync");
        self.1.check();
        out
    }

    fn receive(&mut self, ms: u64, message: Message) -> Recorded<Providers> {
        self.step(ms, Input::Message { from: identity(1).id(), message })
    }
}

fn announced(serial: u64, provides: Vec<Topic>) -> Announcement {
    let (node, signature) = (identity(1).id(), identity(1).sign(b""));
    Announcement { node, serial, address: "there:1".into(), provides, seeks: vec![], signature }
}

fn signed_message(announcement: Announcement, network: &Hash) -> Message {
    let announcement = Arc::new(announcement.signed_by(&identity(1), network));
    Message::Told { announcement, left_ms: u64::MAX }
}

#[test]
fn an_announcement_is_relayed_once_and_its_ttl_is_capped() {
    let mut ben = Node::new(2);
    let message = signed_message(announced(1, vec![Topic::Content(FILM)]), &NETWORK);
    let Recorded { sent, events, .. } = ben.receive(0, message.clone());
    let contact = Contact { node: identity(1).id(), address: "there:1".into() };
    assert_eq!(events, [Event::Provided(FILM, contact.clone())]);
    assert!(
        matches!(sent[..], [(to, Message::Told { left_ms, .. })] if to == identity(3).id() && left_ms < LIFE_MS)
    );
    assert!(ben.receive(1_000, message).sent.is_empty());
    assert_eq!(ben.1.of(FILM).collect::<Vec<_>>(), [contact]);
    ben.step(LIFE_MS, Input::Tick);
    assert_eq!((ben.1.of(FILM).count(), ben.1.deadline()), (0, None));
}

#[test]
fn foreign_or_oversized_announcements_are_not_relayed() {
    let mut ben = Node::new(2);
    let long = Topic::Subject("x".repeat(MAX_SUBJECT_BYTES + 1));
    let many = vec![Topic::Content(FILM); MAX_CONTENTS + MAX_SUBJECTS + 1];
    for (provides, network) in [(vec![], Hash::ZERO), (vec![long], NETWORK), (many, NETWORK)] {
        assert!(ben.receive(0, signed_message(announced(1, provides), &network)).sent.is_empty());
    }
    assert_eq!((ben.1.refused(), ben.1.announcements().count()), (3, 0));
}

#[test]
fn a_bucket_is_sent_once_and_only_after_a_comparison() {
    let mut ben = Node::new(2);
    ben.step(0, Input::Command(Command::Provide(FILM)));
    let lacks_all = |ben: &mut Node| -> usize {
        (0..=u8::MAX)
            .map(|bucket| ben.receive(1, Message::Held { bucket, serials: vec![] }).sent.len())
            .sum()
    };
    assert_eq!(lacks_all(&mut ben), 0);
    ben.step(1, Input::Link { peer: identity(1).id(), up: true });
    assert_eq!((lacks_all(&mut ben), lacks_all(&mut ben)), (1, 0));
}

#[test]
fn the_latest_contents_are_provided_for_an_hour() {
    let mut ben = Node::new(2);
    for n in 0..=MAX_CONTENTS as u8 {
        ben.step(u64::from(n) * PACE_MS, Input::Command(Command::Provide(Hash([n; 32]))));
    }
    assert_eq!([0, 1].map(|n| ben.1.of(Hash([n; 32])).count()), [0, 1]);
    while let Some(at) = ben.1.deadline() {
        assert!(at.0 / 1_000 < PROVIDE_MS + REFRESH_MS + 2 * LIFE_MS, "the timers eventually stop");
        ben.step(at.0 / 1_000, Input::Tick);
    }
    assert_eq!(ben.1.announcements().count(), 0);
}

#[test]
fn changes_refreshes_and_expiries_are_counted() {
    let mut ben = Node::new(2);
    let message = signed_message(announced(1, vec![Topic::Content(FILM)]), &NETWORK);
    ben.receive(0, message.clone());
    ben.receive(0, message);
    ben.step(0, Input::Command(Command::Provide(FILM)));
    for ms in [REFRESH_MS, 2 * REFRESH_MS, LIFE_MS] {
        ben.step(ms, Input::Tick);
    }
    assert_eq!(ben.1.counters(), Counters { published: 1, refreshed: 2, received: 1, expired: 1 });
}

/// Returns the last announcement that a step has sent.
fn last_announcement(out: Recorded<Providers>) -> Option<Message> {
    let messages = out.sent.into_iter().map(|(_, message)| message);
    messages.rev().find(|message| matches!(message, Message::Told { .. }))
}

#[test]
fn a_rotation_replaces_the_announcements_of_the_old_key() {
    let (mut ann, mut ben) = (Node::new(1), Node::new(2));
    ann.step(0, Input::Command(Command::Provide(FILM)));
    let stolen = signed_message(announced(u64::MAX, vec![Topic::Content(Hash::ZERO)]), &NETWORK);
    ben.receive(0, stolen.clone());
    ann.1.identity_mut().update(&identity(1).rotate(identity(8), WallTime(0)).unwrap());
    for node in [&mut ann, &mut ben] {
        node.1.set_keys([(identity(1).id(), identity(8).id())].into());
    }
    ben.receive(1, stolen);
    assert_eq!(ben.1.of(Hash::ZERO).count(), 0, "the old key announces nothing");
    let renewed =
        last_announcement(ann.step(PACE_MS, Input::Tick)).expect("the node announces again");
    ben.receive(PACE_MS, renewed);
    assert_eq!(ben.1.of(FILM).count(), 1);
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(24))]

    #[test]
    fn an_announcement_is_refreshed_in_time_and_expires_with_its_ttl(
        ttl_ms in 0..2 * LIFE_MS,
        has_rotated: bool,
    ) {
        let (mut ann, mut ben) = (Node::new(1), Node::new(2));
        let life_ms = ttl_ms.max(*LIFE_RANGE_MS.start());
        if has_rotated {
            ann.1.identity_mut().update(&identity(1).rotate(identity(8), WallTime(0)).unwrap());
        }
        let key = ann.1.identity_mut().newest().id();
        for node in [&mut ann, &mut ben] {
            node.step(0, Input::Command(Command::Ttl(ttl_ms)));
            node.1.set_keys([(identity(1).id(), key)].into());
        }
        let first = ann.step(0, Input::Command(Command::Provide(FILM)));
        ben.receive(0, last_announcement(first).unwrap());
        let (mut now_ms, mut told_ms) = (0, 0);
        while now_ms < 2 * life_ms {
            now_ms = ann.1.deadline().unwrap().0.div_ceil(1_000);
            ben.step(now_ms, Input::Tick);
            assert_eq!(ben.1.of(FILM).count(), 1, "at {now_ms} ms");
            if let Some(message) = last_announcement(ann.step(now_ms, Input::Tick)) {
                ben.receive(now_ms, message);
                told_ms = now_ms;
            }
        }
        ben.step(told_ms + life_ms, Input::Tick);
        assert_eq!(ben.1.of(FILM).count(), 0);
    }
}
