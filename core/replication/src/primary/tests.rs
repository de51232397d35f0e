use alloc::collections::VecDeque;
use alloc::vec;

use bytes::Bytes;
use quorate_machine::{Cx, Effect, Input, Machine, WallTime, discard};

use super::*;
use crate::replica::Config;
use crate::{Command, Position, Registered};

const ME: NodeId = NodeId([1; 32]);
const OTHER: NodeId = NodeId([2; 32]);

fn cx(now: Time) -> Cx {
    Cx { me: ME, now, wall: WallTime::ZERO, entropy: 0 }
}

fn primary() -> Replication {
    let mut primary = Replication::new(Config::default());
    let members = BTreeSet::from([ME, OTHER]);
    primary.role = Role::Primary(Primary::new(1, members.clone(), 0));
    primary.peers.insert(OTHER, Peer { acked: Some(0), ..Peer::default() });
    primary.state.promised = 1;
    let in_sync = InSync { token: 1, primary: ME, members };
    primary.registered = Registered { revision: 1, in_sync: Some(in_sync), max_copies: None };
    primary
}

/// A primary and a replica, with an ordered link of limited bandwidth between them.
struct Pair {
    primary: Replication,
    replica: Replication,
    now: Time,
    round_trip_us: u64,
    bytes_per_ms: u64,
    drops_changes: bool,
    /// When the link has sent everything that is queued.
    idle_at: Time,
    /// The messages to the replica, with the times at which their answers arrive.
    queue: VecDeque<(Time, Message)>,
    /// The first change of each message.
    sent: Vec<u64>,
    shortages: usize,
    /// The last in-sync set that the primary has proposed.
    proposed: BTreeSet<NodeId>,
}

impl Pair {
    fn new(round_trip_us: u64, bytes_per_ms: u64) -> Pair {
        Pair {
            primary: primary(),
            replica: Replication::new(Config::default()),
            now: Time::ZERO,
            round_trip_us,
            bytes_per_ms,
            drops_changes: false,
            idle_at: Time::ZERO,
            queue: VecDeque::new(),
            sent: Vec::new(),
            shortages: 0,
            proposed: BTreeSet::new(),
        }
    }

    fn step(&mut self, input: Input<Replication>) {
        let mut effects: Vec<Effect<Replication>> = Vec::new();
        self.primary.handle(cx(self.now), input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send { message, .. } => self.transmit(message),
                Effect::Emit { event: Event::Short { .. }, .. } => self.shortages += 1,
                Effect::Emit { event: Event::Write { in_sync, .. }, .. } => {
                    self.proposed = in_sync.members;
                }
                _ => {}
            }
        }
    }

    fn transmit(&mut self, message: Message) {
        let mut bytes = 0;
        if let Message::Append { after, changes, .. } = &message {
            self.sent.push(after.position.txid + 1);
            bytes = changes.iter().map(|change| change.body.len() as u64).sum();
            if self.drops_changes {
                return;
            }
        }
        self.idle_at = self.idle_at.max(self.now).after_us(bytes * 1_000 / self.bytes_per_ms);
        self.queue.push_back((self.idle_at.after_us(self.round_trip_us), message));
    }

    fn commit(&mut self, bytes: usize) {
        let txid = self.primary.stand().position.txid + 1;
        let (position, body) = (Position { txid, checksum: txid }, Bytes::from(vec![1; bytes]));
        self.step(Input::Command(Command::Changed { position, body }));
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms {
            let now = self.now.after_ms(1);
            self.now = now;
            while let Some((_, message)) = self.queue.pop_front_if(|(at, _)| *at <= now) {
                let mut answers: Vec<Effect<Replication>> = Vec::new();
                self.replica.handle(cx(now), Input::Message { from: ME, message }, &mut answers);
                for answer in answers {
                    if let Effect::Send { message, .. } = answer {
                        self.step(Input::Message { from: OTHER, message });
                    }
                }
            }
            if self.primary.deadline().is_some_and(|due| due <= now) {
                self.step(Input::Tick);
            }
        }
    }
}

#[test]
fn lost_changes_are_retransmitted_despite_continuous_commits() {
    let mut pair = Pair { drops_changes: true, ..Pair::new(1_000, 100_000) };
    for _ in 1..=20 {
        pair.commit(6);
        pair.wait(RETRANSMIT_US / 4_000);
    }
    assert!(pair.sent.iter().filter(|first| **first == 1).count() > 2, "{:?}", pair.sent);
}

#[test]
fn a_backlog_fills_a_slow_link_and_is_sent_once() {
    for (megabits, round_trip_ms) in [(5, 1), (5, 500), (20, 200), (100, 50)] {
        let mut pair = Pair::new(round_trip_ms * 1_000, megabits * 125);
        (0..60).for_each(|_| pair.commit(200_000));
        assert!(pair.sent.len() as u64 <= MAX_IN_FLIGHT_BYTES.div_ceil(200_000));
        pair.wait(60 * 200_000 / pair.bytes_per_ms * 11 / 10 + round_trip_ms);
        assert_eq!(pair.sent, Vec::from_iter(1..=60), "{megabits} Mbit/s");
        assert_eq!(pair.replica.stand(), pair.primary.stand(), "{megabits} Mbit/s");
    }
}

#[test]
fn commits_stop_timing_out_on_a_distant_replica() {
    let mut pair = Pair::new(500_000, 100_000);
    // The round trip is learned in the first half.
    for _ in 0..2 {
        (pair.shortages, pair.sent) = (0, Vec::new());
        for _ in 0..15 {
            pair.commit(100);
            pair.wait(600);
        }
    }
    assert_eq!((pair.shortages, pair.sent), (0, Vec::from_iter(16..=30)));
}

#[test]
fn a_replica_joins_under_continuous_commits_only_if_it_keeps_up() {
    for (round_trip_ms, bytes_per_ms, joins) in
        [(500, 1_000, true), (50, 1_000, true), (1, 5, false)]
    {
        let mut pair = Pair::new(round_trip_ms * 1_000, bytes_per_ms);
        pair.primary.config.copies = 1;
        pair.primary.role = Role::Primary(Primary::new(1, BTreeSet::from([ME]), 0));
        for _ in 0..600 {
            pair.commit(200);
            pair.wait(10);
        }
        assert_eq!(pair.proposed.contains(&OTHER), joins, "{round_trip_ms} ms");
    }
}

#[test]
fn a_late_report_does_not_make_a_complete_replica_trail() {
    let mut pair = Pair::new(1_000, 100_000);
    pair.primary.config.copies = 1;
    pair.primary.role = Role::Primary(Primary::new(1, BTreeSet::from([ME]), 0));
    pair.commit(6);
    let late = Message::Stands { token: 1, stand: pair.primary.stand() };
    pair.commit(6);
    pair.wait(10);
    pair.step(Input::Message { from: OTHER, message: late });
    let peer = pair.primary.peers.get(&OTHER).unwrap();
    assert_eq!((peer.acked, peer.trails_since), (Some(2), None));
}

#[test]
fn a_replica_is_not_ready_while_it_fetches_a_full_state() {
    let (mut primary, cx) = (primary(), cx(Time::ZERO));
    assert_eq!(primary.ready_copies(), 2);
    let position = Position { txid: 1, checksum: 7 };
    // The host gives no body for a change that is too large for a message.
    let changed = Command::Changed { position, body: Bytes::new() };
    primary.handle(cx, Input::Command(changed), &mut discard());
    assert_eq!(primary.ready_copies(), 1);
    let message = Message::Stands { token: 1, stand: ChangeId { token: 1, position } };
    primary.handle(cx, Input::Message { from: OTHER, message }, &mut discard());
    assert_eq!(primary.ready_copies(), 2);
}
