//! Unit tests of a single log replica: its replies, their timing, and its limits.
//!
//! Scenarios test whole clusters, in which nodes compensate for each other's mistakes. These tests
//! catch a node that acts a microsecond early or late, or sends one request too many.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::{Recorded, WallTime};

use super::*;

const TIMING: Timing = Timing { heartbeat_us: 20_000, election_us: 300_000 };
const ME: NodeId = NodeId([1; 32]);
const B: NodeId = NodeId([2; 32]);
const C: NodeId = NodeId([3; 32]);

/// A single node with an instant disk. Messages to itself are delivered immediately.
struct TestNode {
    log: Log,
    now: Time,
    to_itself: VecDeque<Message>,
    sent: Vec<(NodeId, Message)>,
    events: Vec<Event>,
    records: Vec<Record>,
}

impl TestNode {
    /// Creates one of three voters, with an empty log.
    fn new() -> TestNode {
        TestNode::among([ME, B, C])
    }

    fn among(voters: impl IntoIterator<Item = NodeId>) -> TestNode {
        TestNode::of(Log::new(TIMING, u8::MAX), Members::of(voters))
    }

    fn of(log: Log, members: Members) -> TestNode {
        let now = Time::ZERO.after_ms(1_000);
        let (to_itself, sent) = (VecDeque::new(), Vec::new());
        let mut one =
            TestNode { log, now, to_itself, sent, events: Vec::new(), records: Vec::new() };
        one.handle(Input::Start);
        one.handle(Input::Command(Command::Found(members)));
        one
    }

    fn handle(&mut self, input: Input<Log>) {
        let cx = Cx { me: ME, now: self.now, wall: WallTime::ZERO, entropy: 7 };
        let out = Recorded::step(&mut self.log, cx, input);
        self.log.check();
        self.records.extend(out.records);
        self.events.extend(out.events);
        for (to, message) in out.sent {
            match to == ME {
                true => self.to_itself.push_back(message),
                false => self.sent.push((to, message)),
            }
        }
        while let Some(message) = self.to_itself.pop_front() {
            self.handle(Input::Message { from: ME, message });
        }
    }

    fn command(&mut self, command: Command) {
        self.handle(Input::Command(command));
    }

    /// Delivers a message from `from` and returns the node's replies to it.
    fn receive(&mut self, from: NodeId, message: Message) -> Vec<Message> {
        self.sent.clear();
        self.handle(Input::Message { from, message });
        self.take_sent(from)
    }

    /// Removes and returns the messages that the node has sent to `to`.
    fn take_sent(&mut self, to: NodeId) -> Vec<Message> {
        self.sent.extract_if(.., |(other, _)| *other == to).map(|(_, message)| message).collect()
    }

    /// Advances time, firing every timer that falls due.
    fn wait_us(&mut self, us: u64) {
        let until = self.now.after_us(us);
        while let Some(due) = self.log.deadline().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            self.handle(Input::Tick);
            assert!(
                self.log.deadline().is_none_or(|next| next > self.now),
                "the deadline did not advance after a tick"
            );
        }
        self.now = until;
    }

    /// Creates a leader that was elected with B's promise and whose first append B has
    /// acknowledged.
    fn leading() -> TestNode {
        let mut one = TestNode::new();
        one.campaign();
        one.acknowledge(B);
        assert_eq!(one.log.leads(one.now).map(|ballot| ballot.node), Some(ME));
        (one.events, one.sent) = (Vec::new(), Vec::new());
        one
    }

    /// Runs a pre-vote that B and C grant, so that the node sends `Prepare`. Returns its ballot.
    fn prepare(&mut self) -> Ballot {
        let due = self.log.deadline().expect("an election timer is set");
        self.wait_us(due.since_us(self.now));
        let Some((_, Message::Ask { ballot })) = self.sent.last() else {
            panic!("the node should start with a pre-vote")
        };
        let (ballot, promised) = (*ballot, Ballot::ZERO);
        for from in [B, C] {
            self.receive(from, Message::Answer { ballot, granted: true, promised });
        }
        assert_eq!(self.log.promised(), ballot);
        ballot
    }

    /// Campaigns and delivers B's promise.
    fn campaign(&mut self) {
        let (ballot, last) = (self.prepare(), Box::new(Position::ZERO));
        let message = Message::Promise { ballot, last, after: 0, tail: Page::EMPTY };
        self.handle(Input::Message { from: B, message });
    }

    /// Delivers an acknowledgement from `from` for the whole log.
    fn acknowledge(&mut self, from: NodeId) {
        let (ballot, matched, sent) = (self.log.promised(), Ok(self.log.last().index), self.now);
        self.handle(Input::Message { from, message: Message::Appended { ballot, matched, sent } });
    }
}

fn ballot(number: u64, node: NodeId) -> Ballot {
    Ballot { number, node }
}

/// Returns `count` one-byte entries with this ballot.
fn entries(ballot: Ballot, count: u8) -> Page {
    let data = |n: u8| Payload::Data(Bytes::from(vec![n]));
    (0..count).map(|n| Entry { ballot, payload: data(n) }).collect()
}

/// Builds an append with ballot `of` and the node's current time as its send time.
fn append(one: &TestNode, of: Ballot, after: Position, entries: Page, commit: u64) -> Message {
    Message::Append {
        ballot: of,
        after: RelativePosition::new(after, of),
        entries,
        commit,
        sent: one.now,
    }
}

#[test]
fn a_silent_follower_is_shown_a_committed_entry_of_the_leaders_ballot() {
    let mut one = TestNode::leading();
    for _ in 0..30 {
        one.wait_us(100_000);
        one.acknowledge(B);
    }
    let Some(Message::Append { ballot, after, commit, .. }) = one.take_sent(C).pop() else {
        panic!("the leader should send heartbeats")
    };
    assert!(after.position(ballot).ballot == ballot && after.index <= commit);
}

#[test]
fn a_voter_refuses_candidates_during_the_leaders_lease() {
    let led = ballot(3, B);
    for restarted in [true, false] {
        let mut one = TestNode::new();
        if !restarted {
            let beat = append(&one, led, Position::ZERO, Page::EMPTY, 0);
            one.receive(B, beat);
        }
        let (pre_voted, prepared) = (ballot(4, C), ballot(5, C));
        let pre_vote =
            |one: &mut TestNode| match &one.receive(C, Message::Ask { ballot: pre_voted })[..] {
                [Message::Answer { granted, ballot, .. }] if *ballot == pre_voted => *granted,
                other => panic!("{other:?}"),
            };
        let prepare = |one: &mut TestNode, ballot, from| {
            let last = Box::new(Position::ZERO);
            let prepare = Message::Prepare { ballot, last, commit: 0, released: None };
            matches!(one.receive(from, prepare)[..], [Message::Promise { .. }])
        };
        one.now = one.now.after_us(TIMING.election_us - 1);
        assert!(!pre_vote(&mut one) && !prepare(&mut one, prepared, C));
        one.now = one.now.after_us(1);
        assert!(pre_vote(&mut one) && pre_vote(&mut one), "a pre-vote is not a promise");
        assert!(!prepare(&mut one, prepared, B), "the ballot belongs to another node");
        assert!(prepare(&mut one, prepared, C));
        assert!(
            !prepare(&mut one, prepared, C) && !pre_vote(&mut one),
            "a ballot is promised once, and no lower one after it"
        );
        assert!(
            prepare(&mut one, ballot(5, NodeId([4; 32])), NodeId([4; 32])),
            "the node id breaks the tie between equal numbers"
        );
    }
}

#[test]
fn a_release_ends_leader_stickiness() {
    let led = ballot(3, B);
    let candidate = |one: &mut TestNode, released: Option<Ballot>| {
        let (ballot, last) = (ballot(4, C), Box::new(Position::ZERO));
        let released = released.map(Box::new);
        let replies = one.receive(C, Message::Prepare { ballot, last, commit: 0, released });
        matches!(replies[..], [Message::Promise { .. }])
    };
    let follower = || {
        let mut one = TestNode::new();
        let beat = append(&one, led, Position::ZERO, Page::EMPTY, 0);
        one.receive(B, beat);
        assert_eq!(one.log.leader(), Some(led));
        one
    };
    assert!(!candidate(&mut follower(), None));
    assert!(
        !candidate(&mut follower(), Some(ballot(2, B))),
        "the release is for an earlier ballot"
    );
    assert!(candidate(&mut follower(), Some(led)));
    let mut one = follower();
    one.receive(C, Message::Released { ballot: led });
    assert!(one.log.leader().is_some(), "only the leader can release its voters");
    one.receive(B, Message::Released { ballot: led });
    assert_eq!(one.log.leader(), None);
    let soon = one.log.deadline().map(|due| due.since_us(one.now));
    assert!(
        soon.is_some_and(|us| us < TIMING.election_us),
        "a released voter campaigns after only its jitter"
    );
    assert!(candidate(&mut one, None));
}

#[test]
fn the_lease_counts_from_the_send_time_of_an_acknowledged_append() {
    let mut one = TestNode::leading();
    let (ballot, sent) = (one.log.promised(), one.now);
    let lease_us = TIMING.lease_us();
    one.wait_us(lease_us);
    assert_eq!(one.log.leads(one.now), Some(ballot));
    assert_eq!(one.log.leads(one.now.after_us(1)), None);
    assert!(one.events.is_empty());
    one.sent.clear();
    one.wait_us(1);
    assert_eq!(one.events, [Event::Stopped(ballot)]);
    assert_eq!(
        [one.take_sent(B), one.take_sent(C)],
        [(); 2].map(|()| vec![Message::Released { ballot }])
    );
    assert_eq!(one.log.leader(), None);
    // A late acknowledgement does not restore leadership, and one with a future send time is
    // ignored.
    let late = Message::Appended { ballot, matched: Ok(1), sent };
    one.receive(B, late);
    assert_eq!(one.log.leads(one.now), None);
    let mut one = TestNode::leading();
    let (ballot, until) = (one.log.promised(), one.now.after_us(lease_us));
    let sent = one.now.after_us(1);
    one.receive(B, Message::Appended { ballot, matched: Ok(1), sent });
    assert_eq!(one.log.leads(until.after_us(1)), None);
    one.wait_us(1);
    one.acknowledge(B);
    assert_eq!(one.log.leads(until.after_us(1)), Some(ballot));
}

#[test]
fn a_leader_sends_heartbeats_and_resends_only_lost_entries() {
    let mut one = TestNode::leading();
    one.command(Command::Propose { ticket: 1, data: vec![Bytes::from_static(b"a")] });
    let count = |one: &mut TestNode, to| {
        let messages = one.take_sent(to).into_iter();
        let entries = messages.map(|message| match message {
            Message::Append { entries, .. } => entries.len(),
            other => panic!("{other:?}"),
        });
        entries.collect::<Vec<usize>>()
    };
    assert_eq!(count(&mut one, B), [1]);
    one.sent.clear();
    // While B is silent, the entry may be queued. It is lost once B answers a later heartbeat.
    for beat in 1..=9 {
        one.wait_us(TIMING.heartbeat_us);
        let expected = if beat == 7 { vec![0, 1] } else { vec![0] };
        assert_eq!(count(&mut one, B), expected, "at heartbeat {beat}");
        if beat == 6 {
            let ballot = one.log.promised();
            one.receive(B, Message::Appended { ballot, matched: Ok(1), sent: one.now });
        }
        one.acknowledge(C);
        one.sent.clear();
    }
    one.acknowledge(B);
    one.sent.clear();
    one.wait_us(4 * TIMING.heartbeat_us);
    assert_eq!(count(&mut one, B), [0; 4], "B has all entries");
}

#[test]
fn entries_on_a_quorum_are_committed_and_emitted_once() {
    let mut one = TestNode::among([ME, B, C, NodeId([4; 32]), NodeId([5; 32])]);
    one.campaign();
    assert!(one.log.leader().is_none(), "two of five voters are no quorum");
    let (of, last) = (one.log.promised(), Box::new(Position::ZERO));
    one.receive(C, Message::Promise { ballot: of, last, after: 0, tail: Page::EMPTY });
    assert_eq!(one.log.leader(), Some(of));
    one.acknowledge(B);
    assert_eq!((one.log.commit(), one.log.leads(one.now)), (0, None));
    one.acknowledge(C);
    assert_eq!((one.log.commit(), one.log.leads(one.now)), (1, Some(of)));
    one.command(Command::Propose { ticket: 1, data: vec![Bytes::new(), Bytes::new()] });
    one.events.clear();
    one.acknowledge(B);
    one.receive(C, Message::Appended { ballot: of, matched: Ok(2), sent: one.now });
    assert_eq!(one.log.commit(), 2);
    one.acknowledge(C);
    one.acknowledge(C);
    let committed = one.events.iter().filter_map(|event| match event {
        Event::Committed { from, entries } => Some((*from, entries.len())),
        _ => None,
    });
    assert_eq!(committed.collect::<Vec<_>>(), [(2, 1), (3, 1)]);
    assert_eq!([one.log.matched(&B), one.log.matched(&C)], [Some(3); 2]);
    // A follower that has restarted with a shorter log lowers its match index.
    one.receive(C, Message::Appended { ballot: of, matched: Err(1), sent: one.now });
    assert_eq!(one.log.matched(&C), Some(1));
}

#[test]
fn a_follower_accepts_matching_appends_and_reports_where_to_resend() {
    let (first, second) = (ballot(1, B), ballot(2, C));
    let at = |ballot, index| Position { ballot, index };
    let matched = |one: &mut TestNode, from, of, after, entries, commit| {
        let append = append(one, of, after, entries, commit);
        match &one.receive(from, append)[..] {
            [Message::Appended { matched, sent, ballot }] if *ballot == of => {
                assert_eq!(*sent, one.now);
                *matched
            }
            other => panic!("{other:?}"),
        }
    };
    let mut one = TestNode::new();
    assert_eq!(matched(&mut one, B, first, Position::ZERO, entries(first, 4), 2), Ok(4));
    assert_eq!((one.log.last(), one.log.commit()), (at(first, 4), 2));
    assert_eq!(
        matched(&mut one, B, first, at(first, 6), Page::EMPTY, 2),
        Err(4),
        "the follower's log is too short"
    );
    assert_eq!(matched(&mut one, B, first, at(first, 1), entries(first, 2), 4), Ok(3));
    assert_eq!(one.log.last().index, 4, "matching entries are retained");
    assert_eq!(one.log.commit(), 3, "the commit index stops at the last matched entry");
    assert_eq!(matched(&mut one, B, first, Position::ZERO, entries(first, 1), 3), Ok(1), "again");
    one.now = one.now.after_us(TIMING.election_us);
    assert_eq!(matched(&mut one, C, second, at(second, 4), entries(second, 1), 4), Err(3));
    assert_eq!(matched(&mut one, C, second, at(first, 3), entries(second, 2), 4), Ok(5));
    assert_eq!((one.log.last(), one.log.commit()), (at(second, 5), 4));
    let refused = append(&one, first, at(first, 4), Page::EMPTY, 4);
    assert_eq!(one.receive(B, refused), [Message::Refuse { ballot: first, promised: second }]);
    let lie = append(&one, second, at(second, 5), entries(ballot(9, C), 1), 5);
    assert_eq!(one.receive(C, lie), [], "entries with a ballot above the leader's are ignored");
    assert_eq!(one.log.last().index, 5);
}

#[test]
fn an_implausibly_high_ballot_is_ignored() {
    for (number, heeded) in [(MAX_BALLOT_JUMP, true), (MAX_BALLOT_JUMP + 1, false)] {
        let mut one = TestNode::new();
        let beat = append(&one, ballot(number, B), Position::ZERO, Page::EMPTY, 0);
        assert_eq!(one.receive(B, beat).len(), usize::from(heeded));
        assert_eq!(one.log.promised().number, if heeded { number } else { 0 });
    }
}

#[test]
fn lease_reads_are_immediate_and_quorum_reads_need_a_later_round() {
    let mut one = TestNode::leading();
    let read = |one: &mut TestNode, ticket, by_lease| {
        one.events.clear();
        one.command(Command::Read { ticket, by_lease });
        one.events.clone()
    };
    let readable = |ticket| Event::Readable { ticket, index: 1 };
    assert_eq!(read(&mut one, 1, true), [readable(1)]);
    let before = one.now;
    one.wait_us(10);
    assert_eq!(read(&mut one, 2, false), []);
    assert_eq!(one.take_sent(B).len(), 1, "the first read triggers a heartbeat");
    assert_eq!(read(&mut one, 3, false), []);
    assert_eq!(one.take_sent(B).len(), 0, "both reads share one round");
    let ballot = one.log.promised();
    one.receive(B, Message::Appended { ballot, matched: Ok(1), sent: before });
    assert_eq!(one.events, []);
    one.acknowledge(B);
    assert_eq!(one.events, [readable(2), readable(3)]);
    one.wait_us(1);
    for ticket in 0..MAX_READS as u64 {
        assert_eq!(read(&mut one, ticket, false), []);
    }
    let refusal = Refusal::Busy;
    assert_eq!(read(&mut one, 9, false), [Event::Refused { ticket: 9, refusal }]);
    one.wait_us(TIMING.lease_us() + 1);
    let no_leader = Refusal::NotLeader { leader: None };
    let refused = one
        .events
        .iter()
        .filter(|event| matches!(event, Event::Refused { refusal, .. } if *refusal == no_leader));
    assert_eq!(refused.count(), MAX_READS, "pending reads are rejected when leadership ends");
}

#[test]
fn uncommitted_entries_are_limited() {
    let mut one = TestNode::leading();
    let propose = |one: &mut TestNode, count| {
        one.events.clear();
        one.command(Command::Propose { ticket: 1, data: vec![Bytes::new(); count as usize] });
        matches!(one.events[..], [Event::Proposed { .. }])
    };
    assert!(!propose(&mut one, 0) && !propose(&mut one, MAX_UNCOMMITTED + 1));
    assert!(propose(&mut one, MAX_UNCOMMITTED - 1) && propose(&mut one, 1));
    assert!(!propose(&mut one, 1));
    one.receive(B, Message::Appended { ballot: one.log.promised(), matched: Ok(2), sent: one.now });
    assert!(propose(&mut one, 1) && !propose(&mut one, 1));
}

#[test]
fn a_transfer_completes_on_catch_up_or_times_out_after_half_a_lease() {
    let transferred = |outcome| Event::Transferred { ticket: 7, outcome };
    let mut one = TestNode::leading();
    let of = one.log.promised();
    one.command(Command::Transfer { ticket: 1, to: ME });
    one.command(Command::Transfer { ticket: 2, to: NodeId([9; 32]) });
    let refused = |ticket| Event::Refused { ticket, refusal: Refusal::CannotLead };
    assert_eq!(one.events, [refused(1), refused(2)]);
    one.events.clear();
    one.command(Command::Transfer { ticket: 7, to: C });
    one.command(Command::Propose { ticket: 3, data: vec![Bytes::new()] });
    assert!(
        matches!(one.events[..], [Event::Refused { ticket: 3, .. }]),
        "proposals are rejected during a transfer"
    );
    one.events.clear();
    one.wait_us(TIMING.lease_us() / 2 - 1);
    assert_eq!(one.events, []);
    one.wait_us(1);
    assert_eq!(one.events, [transferred(Outcome::Kept)]);
    assert_eq!(one.log.leads(one.now), Some(of));
    one.command(Command::Transfer { ticket: 7, to: C });
    one.events.clear();
    one.sent.clear();
    one.acknowledge(C);
    assert_eq!(one.take_sent(C), [Message::TakeOver { ballot: of }]);
    assert_eq!(one.events, [Event::Stopped(of)]);
    one.wait_us(2 * TIMING.election_us - 1);
    assert_eq!(one.events, [Event::Stopped(of)]);
    one.wait_us(1);
    assert_eq!(one.events[1..], [transferred(Outcome::Nobody)]);
}

#[test]
fn a_successor_named_by_its_leader_campaigns_immediately() {
    let led = ballot(3, B);
    for (from, of, takes) in [(C, led, false), (B, ballot(2, B), false), (B, led, true)] {
        let mut one = TestNode::new();
        let beat = append(&one, led, Position::ZERO, Page::EMPTY, 0);
        one.receive(B, beat);
        one.receive(from, Message::TakeOver { ballot: of });
        assert_eq!(one.log.promised() == ballot(4, ME), takes);
    }
}

#[test]
fn a_node_without_application_heartbeats_neither_leads_nor_campaigns() {
    let log = Log::new(TIMING, u8::MAX).watched(100_000);
    let mut one = TestNode::of(log, Members::of([ME]));
    one.wait_us(1_000_000);
    assert_eq!(one.log.leader(), None);
    one.command(Command::Alive);
    while one.log.leads(one.now).is_none() {
        one.wait_us(50_000);
        one.command(Command::Alive);
    }
    one.wait_us(99_999);
    assert!(one.log.leads(one.now).is_some());
    one.wait_us(1);
    assert!(one.log.leads(one.now).is_none());
}

#[test]
fn snapshot_chunks_are_accepted_in_order() {
    let led = ballot(3, B);
    let at = Position { ballot: led, index: 5 };
    let piece = |offset, total, data: &'static [u8]| {
        let (members, data) = (Members::of([ME, B, C]), Bytes::from_static(data));
        Message::Chunk { ballot: led, piece: Box::new(Piece { at, members, offset, total, data }) }
    };
    let pull = |offset| vec![Message::Pull { ballot: led, at: Box::new(at), offset }];
    let mut one = TestNode::new();
    assert_eq!(one.receive(B, piece(0, 4, b"ab")), [], "there is no leader yet");
    let beat = append(&one, led, Position::ZERO, Page::EMPTY, 0);
    one.receive(B, beat);
    assert_eq!(one.receive(C, piece(0, 4, b"ab")), [], "C is not the leader");
    assert_eq!(one.receive(B, piece(0, MAX_SNAPSHOT + 1, b"ab")), []);
    assert_eq!(one.receive(B, piece(0, 4, b"ab")), pull(2));
    assert_eq!(one.receive(B, piece(0, 4, b"ab")), [], "the chunk is a duplicate");
    assert_eq!(one.receive(B, piece(3, 4, b"d")), []);
    // The node requests a lost chunk again after the election timeout.
    for (us, asks) in [(TIMING.election_us, false), (1, true), (1, false)] {
        one.now = one.now.after_us(us);
        let beat = append(&one, led, Position::ZERO, Page::EMPTY, 0);
        assert_eq!(one.receive(B, beat).len(), 1 + usize::from(asks), "after {us}");
    }
    one.events.clear();
    assert_eq!(one.receive(B, piece(2, 4, b"cd")), []);
    let [Event::Restore(snapshot)] = &one.events[..] else { panic!("{:?}", one.events) };
    assert_eq!((snapshot.at, &snapshot.data[..]), (at, &b"abcd"[..]));
    assert_eq!((one.log.base(), one.log.commit()), (at, 5));
    one.log.check_at_rest();
    assert_eq!(one.receive(B, piece(0, 4, b"ab")), [], "the snapshot is already installed");
}

#[test]
fn a_follower_behind_the_snapshot_is_sent_each_chunk_once() {
    let mut one = TestNode::leading();
    one.command(Command::Propose { ticket: 1, data: vec![Bytes::from_static(b"x"); 3] });
    one.acknowledge(B);
    let data = Bytes::from(vec![5; MAX_CHUNK + 1]);
    one.command(Command::Compact { index: 5, data: data.clone() });
    assert_eq!(one.log.base().index, 0, "index 5 is not committed");
    one.command(Command::Compact { index: 3, data });
    assert_eq!((one.log.base().index, one.log.last().index), (3, 4));
    let ballot = one.log.promised();
    let lacks = |one: &TestNode| Message::Appended { ballot, matched: Err(0), sent: one.now };
    let pieces = |messages: Vec<Message>| -> Vec<(u64, usize)> {
        let pieces = messages.into_iter().filter_map(|message| match message {
            Message::Chunk { piece, .. } => Some((piece.offset, piece.data.len())),
            _ => None,
        });
        pieces.collect()
    };
    let message = lacks(&one);
    assert_eq!(pieces(one.receive(C, message)), [(0, MAX_CHUNK)]);
    let message = lacks(&one);
    assert_eq!(pieces(one.receive(C, message)), [], "the follower must pull the remaining chunks");
    let (at, offset) = (Box::new(one.log.base()), MAX_CHUNK as u64);
    let message = Message::Pull { ballot, at, offset };
    assert_eq!(pieces(one.receive(C, message)), [(offset, 1)]);
}

#[test]
fn membership_changes_by_one_voter_after_the_previous_change_commits() {
    let mut one = TestNode::leading();
    let change = |one: &mut TestNode, voters: &[NodeId]| {
        one.events.clear();
        let members = Members::of(voters.iter().copied());
        one.command(Command::Change { ticket: 1, members });
        matches!(one.events[..], [Event::Proposed { .. }])
    };
    let (d, e) = (NodeId([4; 32]), NodeId([5; 32]));
    assert!(!change(&mut one, &[ME, B, C, d, e]) && !change(&mut one, &[]));
    assert!(change(&mut one, &[ME, B, C, d]));
    assert!(one.log.members().has(&d) && !one.log.settled_members().has(&d));
    assert!(!change(&mut one, &[ME, B, C]));
    one.acknowledge(B);
    assert!(!one.log.settled_members().has(&d), "two of four are no quorum");
    one.acknowledge(d);
    assert!(one.log.settled_members().has(&d));
    assert!(change(&mut one, &[ME, B, C]));
}

#[test]
fn a_candidate_exceeds_every_ballot_it_has_seen() {
    let mut one = TestNode::new();
    let higher = |number| ballot(number, C);
    let due = one.log.deadline().expect("an election timer is set");
    one.wait_us(due.since_us(one.now));
    let Some((_, Message::Ask { ballot })) = one.sent.last().cloned() else {
        panic!("the node should start a pre-vote")
    };
    assert_eq!(ballot.number, 1);
    one.receive(C, Message::Answer { ballot, granted: false, promised: higher(7) });
    let ballot = one.prepare();
    assert_eq!(ballot.number, 8);
    assert!(
        one.records.contains(&Record::Promised(ballot)),
        "the candidate persists its own promise"
    );
    one.receive(C, Message::Refuse { ballot, promised: higher(20) });
    assert_eq!(one.prepare().number, 21);
}

#[test]
fn a_promise_carries_the_entries_after_the_common_prefix() {
    let (first, next) = (ballot(1, B), ballot(2, C));
    let at = |ballot, index| Position { ballot, index };
    for (last, commit, after, count) in [
        (at(first, 3), 1, 3, 1),
        (at(ballot(0, C), 3), 1, 1, 3),
        (Position::ZERO, 0, 0, 4),
        (at(first, 4), 1, 4, 0),
        (at(first, 9), 4, 4, 0),
    ] {
        let mut one = TestNode::new();
        let all = append(&one, first, Position::ZERO, entries(first, 4), 2);
        one.receive(B, all);
        one.now = one.now.after_us(TIMING.election_us);
        let (ballot, last) = (next, Box::new(last));
        let replies = one.receive(C, Message::Prepare { ballot, last, commit, released: None });
        let [Message::Promise { last, after: from, tail, .. }] = &replies[..] else {
            panic!("{replies:?}")
        };
        assert_eq!((**last, *from, tail.len()), (at(first, 4), after, count));
        // The voter sends more of its log on request, but only to the candidate.
        let fetch = Message::Fetch { ballot, after: 1 };
        assert_eq!(one.receive(B, fetch.clone()), []);
        let replies = one.receive(C, fetch);
        assert!(
            matches!(&replies[..], [Message::Tail { after: 1, entries, .. }] if entries.len() == 3)
        );
    }
}

#[test]
fn a_candidate_adopts_all_possibly_committed_entries_before_leading() {
    let first = ballot(1, NodeId([0; 32]));
    let mut one = TestNode::new();
    let of = one.prepare();
    let last = Box::new(Position { ballot: first, index: 4 });
    let of_first = |count| entries(ballot(0, C), count);
    let promise = Message::Promise { ballot: of, last, after: 0, tail: of_first(2) };
    assert_eq!(one.receive(C, promise), [Message::Fetch { ballot: of, after: 2 }]);
    assert_eq!(one.log.leader(), None);
    let tail = |after, entries| Message::Tail { ballot: of, after, entries };
    assert_eq!(
        one.receive(B, tail(2, entries(first, 2))),
        [],
        "the entries were not requested from B"
    );
    assert_eq!(one.receive(C, tail(2, Page::EMPTY)), []);
    assert_eq!(
        one.receive(C, tail(2, entries(ballot(99, C), 2))),
        [],
        "entries with a ballot above the candidate's are ignored"
    );
    assert_eq!((one.log.leader(), one.log.last().index), (None, 2));
    one.receive(C, tail(2, entries(first, 2)));
    assert_eq!((one.log.leader(), one.log.last().index), (Some(of), 5));
    // Entries of earlier leaders are committed only together with the new leader's first entry.
    one.receive(B, Message::Appended { ballot: of, matched: Ok(4), sent: one.now });
    assert_eq!(one.log.commit(), 0);
    one.acknowledge(B);
    assert_eq!(one.log.commit(), 5);
}

mod extensions;
