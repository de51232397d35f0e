//! Tests of request retries: an answer to one attempt must not apply to another.

use super::*;

/// Returns the first non-`None` result of `of` among the messages in flight from one node to
/// another.
fn sent<T>(net: &Net, from: usize, to: usize, of: impl Fn(&Body) -> Option<T>) -> Option<T> {
    let mut messages = net.in_flight.values().filter(|(a, b, _)| (*a, *b) == (from, to));
    messages.find_map(|(.., message)| of(&message.body))
}

fn requests(body: &Body) -> Option<Body> {
    matches!(body, Body::Requests { .. }).then(|| body.clone())
}

/// Found by the simulator: a "not proposed" answer was duplicated, and the duplicate arrived after
/// the request had been retried. The node withdrew the retry and reported failure at the deadline,
/// while the second attempt was being committed.
#[test]
fn a_rejection_does_not_apply_to_a_later_attempt() {
    let mut net = Net::cluster(3);
    let (leader, follower) = (net.leader(), net.follower());
    let cluster = net.hosts[0].cluster.id().unwrap();
    net.cut.insert((leader, follower));
    let ticket = net.send(follower, 5_000, Request::Change(put("k", "v")));
    let Some(Body::Requests { life, ballot, requests: forwarded }) =
        sent(&net, follower, leader, requests)
    else {
        panic!("the request should be forwarded")
    };
    net.in_flight.retain(|_, (from, ..)| *from != follower);
    let answers = [Answer { serial: forwarded[0].serial, result: None }].into();
    let no = Message { cluster, body: Body::Answers { life, ballot, answers } };
    let from = id(leader);
    net.step(follower, Input::Message { from, message: no.clone() });
    let retried = |net: &Net| net.hosts[follower].cluster.status().counters.retried;
    assert_eq!(retried(&net), 1);
    net.run_ms(RETRY_MS + 1);
    assert!(sent(&net, follower, leader, requests).is_some(), "the request is retried");
    net.step(follower, Input::Message { from, message: no });
    assert_eq!(retried(&net), 1, "the duplicate answer refers to the first attempt");
    net.cut.clear();
    net.run_ms(1_000);
    let answer = net.hosts[follower].answers.get(&ticket);
    assert!(matches!(answer, Some(Ok(Reply::Written { version: 1, .. }))), "{answer:?}");
}

/// A requester that receives "not proposed" must be able to rely on that attempt never being
/// executed.
#[test]
fn a_request_rejected_before_the_leader_is_ready_stays_rejected() {
    let mut net = Net::cluster(3);
    let old = net.leader();
    let cluster = net.hosts[0].cluster.id().unwrap();
    net.crash(old);
    let elected = |net: &Net| {
        let of = |n: &usize| net.hosts[*n].cluster.log().leader();
        (0..3)
            .filter(|n| *n != old)
            .find_map(|n| of(&n).filter(|b| b.node == id(n)).map(|b| (n, b)))
    };
    let (n, ballot) = loop {
        match elected(&net) {
            Some(elected) => break elected,
            None => net.run_ms(1),
        }
    };
    assert_eq!(net.hosts[n].cluster.leads(net.now), None, "the elected node is not serving yet");
    let asking = (0..3).find(|other| ![old, n].contains(other)).unwrap();
    let request = Request::Change(put("k", "v"));
    let forwarded = [Forwarded { serial: 999, timeout_ms: 1_000, request }].into();
    let body = Body::Requests { life: 7, ballot, requests: forwarded };
    let message = Message { cluster, body };
    let from = id(asking);
    net.step(n, Input::Message { from, message: message.clone() });
    let no = |body: &Body| match body {
        Body::Answers { life: 7, answers, .. } => Some(answers[0].result.is_none()),
        _ => None,
    };
    assert_eq!(sent(&net, n, asking, no), Some(true));
    net.run_ms(500);
    assert_eq!(net.leader(), n);
    net.step(n, Input::Message { from, message });
    net.run_ms(500);
    assert_eq!(net.get(n, "k", Read::Linearizable), Ok(None));
}

/// A leader that was paused detects the end of its leadership just as it is about to propose.
#[test]
fn a_request_to_an_expired_leader_is_retried() {
    let mut net = Net::cluster(3);
    let paused = net.leader();
    net.hosts[paused].up = false;
    net.run_ms(1_000);
    net.hosts[paused].up = true;
    let ticket = net.send(paused, 5_000, Request::Change(put("k", "v")));
    assert_ne!(net.leader(), paused);
    net.run_ms(1_000);
    let answer = net.hosts[paused].answers.get(&ticket);
    assert!(matches!(answer, Some(Ok(Reply::Written { version: 1, .. }))), "{answer:?}");
}

#[test]
fn a_request_that_arrives_again_is_counted() {
    let mut net = Net::cluster(3);
    let (leader, follower) = (net.leader(), net.follower());
    let cluster = net.hosts[0].cluster.id().unwrap();
    net.send(follower, 5_000, Request::Change(put("k", "v")));
    let body = sent(&net, follower, leader, requests).expect("the request should be forwarded");
    net.run_ms(1_000);
    let before = net.hosts[leader].cluster.duplicate_requests();
    let lookups = net.hosts[leader].cluster.deduplication_lookups();
    net.step(leader, Input::Message { from: id(follower), message: Message { cluster, body } });
    assert_eq!((before, net.hosts[leader].cluster.duplicate_requests()), (0, 1));
    assert!(lookups > 0 && net.hosts[leader].cluster.deduplication_lookups() == lookups + 1);
}
