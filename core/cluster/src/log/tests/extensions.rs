//! Tests of adaptive timing, repair and flow control on a single replica.

use super::*;

const LONG_US: u64 = 2_000_000;

fn adaptive(reserved_us: u64) -> TestNode {
    let mut log = Log::new(TIMING, u8::MAX);
    log.adapt(TimingBounds::default());
    log.set_reserved_us(reserved_us);
    TestNode::of(log, Members::of([ME, B, C]))
}

fn grants_pre_vote(one: &mut TestNode) -> bool {
    let replies = one.receive(C, Message::Ask { ballot: ballot(9, C) });
    matches!(replies[..], [Message::Answer { granted: true, .. }])
}

#[test]
fn a_voter_stays_bound_for_as_long_as_it_said_even_after_a_restart() {
    let mut one = adaptive(0);
    let led = ballot(3, B);
    let beat = append(&one, led, Position::ZERO, Page::EMPTY, 0);
    one.receive(B, beat.clone());
    let bind = |timeout_us| -> Message {
        Extension::Bind { ballot: led, sent: Time::ZERO, timeout_us, round_trip_us: None }.into()
    };
    let replies = one.receive(B, bind(LONG_US));
    let [Message::Extension(bound)] = &replies[..] else { panic!("{replies:?}") };
    assert!(matches!(**bound, Extension::Bound { bound_us: LONG_US, .. }), "{bound:?}");
    // Neither a shorter timeout nor an append takes the statement back.
    one.receive(B, bind(TIMING.election_us));
    one.receive(B, beat);
    let mut restarted = adaptive(one.log.reserved_us());
    for node in [&mut one, &mut restarted] {
        node.wait_us(LONG_US - 1);
        assert!(!grants_pre_vote(node));
        node.now = node.now.after_us(LONG_US);
        assert!(grants_pre_vote(node));
    }
}

#[test]
fn a_voter_is_bound_before_the_first_append_of_the_leader_that_it_elected() {
    let mut one = adaptive(0);
    one.now = one.now.after_us(LONG_US);
    let ballot = ballot(3, B);
    let bind = Extension::Bind { ballot, sent: one.now, timeout_us: LONG_US, round_trip_us: None };
    assert_eq!(one.receive(B, bind.clone().into()), []);
    let last = Box::new(Position::ZERO);
    one.receive(B, Message::Prepare { ballot, last, commit: 0, released: None });
    assert_eq!(one.receive(B, bind.into()).len(), 1);
    one.wait_us(LONG_US - 1);
    assert!(!grants_pre_vote(&mut one));
}

#[test]
fn a_leader_counts_only_the_time_that_a_voter_has_stated() {
    let mut one = adaptive(0);
    one.campaign();
    one.acknowledge(B);
    let (ballot, sent) = (one.log.promised(), one.now);
    one.receive(C, Extension::Probe { sent, needed_us: LONG_US }.into());
    one.acknowledge(B);
    assert_eq!(one.log.timing().election_us, LONG_US);
    assert_eq!(one.log.leads(sent.after_us(TIMING.lease_us() + 1)), None);
    let bound =
        Extension::Bound { ballot, sent, bound_us: 1_000_000, needed_us: 0, is_repairing: false };
    one.receive(B, bound.into());
    assert_eq!(one.log.leads(sent.after_us(900_000)), Some(ballot));
    assert_eq!(one.log.leads(sent.after_us(900_001)), None);
}

#[test]
fn a_leader_keeps_its_lease_while_its_heartbeats_wait_behind_a_large_entry() {
    let mut one = adaptive(0);
    one.campaign();
    one.acknowledge(B);
    for _ in 0..500 {
        one.wait_us(10_000);
        for message in one.take_sent(B) {
            let Message::Extension(extension) = message else { continue };
            if let Extension::Bind { ballot, sent, timeout_us: bound_us, .. } = *extension {
                let bound =
                    Extension::Bound { ballot, sent, bound_us, needed_us: 0, is_repairing: false };
                one.receive(B, bound.into());
            }
        }
        assert!(one.log.leads(one.now).is_some());
    }
}

#[test]
fn a_voter_that_lost_entries_promises_only_to_a_log_that_has_them() {
    let floor = Position { ballot: ballot(1, B), index: 4 };
    for (index, promises) in [(3, false), (4, true)] {
        let mut one = TestNode::new();
        one.log.begin_repair(Repair::LostRecords, floor);
        one.wait_us(10 * TIMING.election_us);
        assert_eq!(one.sent, [], "it does not campaign");
        let last = Box::new(Position { index, ..floor });
        let prepare = Message::Prepare { ballot: ballot(2, C), last, commit: 0, released: None };
        assert_eq!(matches!(one.receive(C, prepare)[..], [Message::Promise { .. }]), promises);
    }
}

#[test]
fn an_unknown_floor_is_the_end_of_the_leaders_log() {
    let led = ballot(1, B);
    let mut one = TestNode::new();
    one.log.begin_repair(Repair::LostRecords, Position::end_of(led));
    let first = append(&one, led, Position::ZERO, entries(led, 2), 2);
    let replies = one.receive(B, first);
    let Some(Message::Extension(survey)) = replies.last() else { panic!("{replies:?}") };
    let Extension::Survey { nonce } = **survey else { panic!("{survey:?}") };
    let surveyed = |nonce, index| -> Message {
        let last = Position { ballot: led, index };
        let leader = Some(LeaderView { last, members: Members::default(), since: 0 });
        Extension::Surveyed { nonce, promised: led, leader }.into()
    };
    one.receive(B, surveyed(nonce ^ 1, 2));
    one.receive(B, surveyed(nonce, 3));
    assert_eq!(one.log.repair(), Some(Repair::LostRecords));
    let rest = append(&one, led, Position { ballot: led, index: 2 }, entries(led, 1), 2);
    one.receive(B, rest);
    assert_eq!(one.log.repair(), None);
}

#[test]
fn an_election_that_depends_on_a_torn_tail_needs_one_more_voter() {
    let ballot = ballot(1, ME);
    let torn = Extension::TornPromise { ballot, last: Position::ZERO, after: 0, tail: Page::EMPTY };
    for third in [torn.clone(), Extension::Abstain { ballot }] {
        let mut one = TestNode::new();
        assert_eq!(one.prepare(), ballot);
        one.receive(B, torn.clone().into());
        assert_eq!(one.log.leader(), None);
        one.receive(C, third.into());
        assert_eq!(one.log.leader(), Some(ballot));
    }
}

#[test]
fn rejections_of_earlier_messages_do_not_repeat_the_entries_in_flight() {
    let mut one = TestNode::leading();
    one.command(Command::Propose { ticket: 1, data: vec![Bytes::from(vec![0; 50_000]); 100] });
    let (ballot, sent) = (one.log.promised(), one.now);
    one.wait_us(1);
    let mut reject = || -> usize {
        let replies = one.receive(C, Message::Appended { ballot, matched: Err(0), sent });
        let count = |reply: &Message| match reply {
            Message::Append { entries, .. } => entries.len(),
            _ => 0,
        };
        replies.iter().map(count).sum()
    };
    assert_eq!(reject(), 4, "the no-op and as many entries as fill the first window");
    assert_eq!(reject(), 0);
}
