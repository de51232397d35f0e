use bytes::Bytes;
use quorate_cluster::cluster::{ClusterId, Forwarded, Request};
use quorate_cluster::log::{Ballot, Position, RelativePosition};
use quorate_cluster::registry::{Act, Proposal};
use quorate_machine::WallTime;
use quorate_store::hash::Hash;

use super::*;
use crate::trace::testing::Collector;

const FOLLOWER: NodeId = NodeId([1; 32]);
const LEADER: NodeId = NodeId([2; 32]);
const BALLOT: Ballot = Ballot { number: 3, node: LEADER };
const ORIGIN: Origin = Origin { life: 7, serial: 9 };

fn step(traces: &mut Traces, me: NodeId, now_ms: u64, input: &Input<Node>, annotation: &[u8]) {
    let cx = Cx { me, now: Time::ZERO.after_ms(now_ms), wall: WallTime::ZERO, entropy: 0 };
    traces.before_step(cx, input, annotation);
}

/// Returns the traces of the node `me`, to which `peer` has advertised `features`.
fn node(collector: &'static Collector, me: NodeId, peer: NodeId, features: u64) -> Traces {
    let introduction = handshake::Introduction {
        version: 1,
        min_version: 1,
        features,
        network: Hash::ZERO,
        session: 1,
        address: None,
        extension: Vec::new(),
    };
    let message = Message::Handshake(handshake::Message::Hello { nonce: 1, introduction });
    let mut traces = Traces::new(Tracer(collector));
    step(&mut traces, me, 0, &Input::Message { from: peer, message }, &[]);
    traces
}

fn message(body: Body) -> Message {
    Message::Cluster(cluster::Message { cluster: ClusterId([0; 16]), body })
}

fn forwarded() -> Message {
    let request = Forwarded { serial: ORIGIN.serial, timeout_ms: 1, request: Request::Dissolve };
    message(Body::Requests { life: ORIGIN.life, ballot: BALLOT, requests: vec![request] })
}

fn entries(ballot: Ballot) -> Page {
    let mut data = Vec::new();
    encode(&Proposal { at_ms: 300, origin: ORIGIN, act: Act::Aspire { node: LEADER } }, &mut data);
    let payloads = [Payload::Noop, Payload::Data(Bytes::from(data))];
    payloads.into_iter().map(|payload| log::Entry { ballot, payload }).collect()
}

fn append(ballot: Ballot) -> Message {
    let after = RelativePosition::new(Position { ballot, index: 4 }, ballot);
    let (entries, sent) = (entries(ballot), Time::ZERO);
    message(Body::Log(log::Message::Append { ballot, after, entries, commit: 4, sent }))
}

fn annotation(traces: &mut Traces, to: NodeId, message: &Message) -> Vec<u8> {
    let mut out = Vec::new();
    traces.annotate(to, message, &mut out);
    out
}

fn begin_request(traces: &mut Traces) {
    let span = traces.tracer.request(None, "request").unwrap();
    traces.requests.insert(1, (span.context(), Some(ORIGIN)));
    traces.remember(Subject::Request(ORIGIN), span.context(), None);
}

#[test]
fn a_forwarded_request_is_one_trace() {
    let collector = Collector::new();
    let mut follower = node(collector, FOLLOWER, LEADER, feature::TRACE_CONTEXT);
    let mut leader = node(collector, LEADER, FOLLOWER, feature::TRACE_CONTEXT);
    begin_request(&mut follower);
    // A request that is resent gets no second span.
    for _ in 0..2 {
        let contexts = annotation(&mut follower, LEADER, &forwarded());
        let input = Input::Message { from: FOLLOWER, message: forwarded() };
        step(&mut leader, LEADER, 1, &input, &contexts);
    }
    leader.trace_proposals(5, &entries(BALLOT));
    assert_eq!(leader.commits.iter().map(|(index, _)| *index).collect::<Vec<_>>(), [6]);
    let later = append(Ballot { number: 4, ..BALLOT });
    assert!(annotation(&mut leader, FOLLOWER, &later).is_empty(), "another entry has that index");

    let contexts = annotation(&mut leader, FOLLOWER, &append(BALLOT));
    let input = Input::Message { from: LEADER, message: append(BALLOT) };
    step(&mut follower, FOLLOWER, 2, &input, &contexts);
    let [(_, context)] = follower.of_log_entries(5, &entries(BALLOT))[..] else {
        panic!("one entry should be traced")
    };
    follower.await_sync(Lane::Journal, 20, context);
    follower.synced(Lane::Store, 21, Duration::ZERO, Duration::ZERO);
    follower.synced(Lane::Journal, 20, Duration::ZERO, Duration::ZERO);
    assert_eq!(collector.paths(), ["request"], "the entry is not durable yet");
    follower.synced(Lane::Journal, 21, Duration::ZERO, Duration::ZERO);

    leader.on_cluster_event(&cluster::Event::Stopped(BALLOT));
    let answers = vec![cluster::Answer { serial: ORIGIN.serial, result: None }];
    let answers = message(Body::Answers { life: ORIGIN.life, ballot: BALLOT, answers });
    assert!(annotation(&mut leader, FOLLOWER, &answers).is_empty());
    let result = Err(cluster::Error::Busy);
    follower.on_cluster_event(&cluster::Event::Answer { ticket: 1, result });
    assert_eq!(
        collector.paths(),
        [
            "request",
            "request > forward",
            "request > forward > serve > commit > persist",
            "request > forward > serve > commit > persist > fsync",
            "request > forward > serve > commit: leadership lost",
            "request > forward > serve: not the leader",
        ]
    );
}

#[test]
fn only_a_peer_that_has_asked_on_this_link_gets_annotations() {
    let mut traces = node(Collector::new(), FOLLOWER, LEADER, feature::ALL);
    begin_request(&mut traces);
    assert!(annotation(&mut traces, LEADER, &forwarded()).is_empty());

    let mut traces = node(Collector::new(), FOLLOWER, LEADER, feature::TRACE_CONTEXT);
    begin_request(&mut traces);
    assert!(!annotation(&mut traces, LEADER, &forwarded()).is_empty());
    traces.on_link_change(LEADER);
    assert!(annotation(&mut traces, LEADER, &forwarded()).is_empty());
}

#[test]
fn contexts_are_bounded_and_expire() {
    let collector = Collector::new();
    let mut traces = node(collector, FOLLOWER, LEADER, feature::TRACE_CONTEXT);
    let context = SpanContext { trace_id: [1; 16], span_id: [1; 8] };
    for seq in 0..2 * MAX_TRACED as u64 {
        traces.remember(Subject::StoreEntry { author: LEADER, seq }, context, None);
    }
    assert_eq!((traces.subjects.len(), traces.expiry.len()), (MAX_TRACED, MAX_TRACED));
    begin_request(&mut traces);
    annotation(&mut traces, LEADER, &forwarded());
    step(&mut traces, FOLLOWER, RETENTION_MS, &Input::Tick, &[]);
    assert!(traces.subjects.is_empty() && traces.expiry.is_empty());
    assert_eq!(collector.paths(), ["request", "request > forward: no answer observed"]);
}

#[test]
fn an_undecodable_annotation_is_ignored() {
    let mut traces = node(Collector::new(), LEADER, FOLLOWER, feature::TRACE_CONTEXT);
    let input = Input::Message { from: FOLLOWER, message: forwarded() };
    step(&mut traces, LEADER, 1, &input, &[0xff; 40]);
    assert!(traces.subjects.is_empty());
}

#[test]
fn only_the_winner_traces_an_election() {
    let collector = Collector::new();
    for me in [FOLLOWER, LEADER] {
        let mut traces = node(collector, me, NodeId([3; 32]), 0);
        traces.on_cluster_event(&cluster::Event::LeaderChanged(None));
        traces.on_cluster_event(&cluster::Event::LeaderChanged(Some(BALLOT)));
    }
    assert_eq!(collector.paths(), ["elect leader"]);
}
