//! Nostr relays that withhold, repeat, reorder or forge votes, or send garbage, cannot affect a
//! rollout and are reported.

mod support;

use std::time::Duration;

use quorate_core::quorum::nostr::Event;
use quorate_runtime_tokio::rollout::relay::{Fault, Outcome, Pool, Settings};
use support::fake::{Fake, Script};
use support::*;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

/// Returns the current votes of three maintainers, and one superseded vote.
fn signals() -> (Vec<Event>, Event) {
    let (new, old) = (release("2.0.0", 8), release("1.0.0", 7));
    let now = (1..=3).map(|n| signal(n, &new, now_s())).collect();
    (now, signal(1, &old, now_s() - 100))
}

fn json(events: &[&Event]) -> Vec<String> {
    events.iter().map(|event| event.to_json()).collect()
}

async fn fake(signals: Vec<String>) -> Fake {
    Fake::start(Script { signals, names_end: true, ..Script::default() }).await
}

fn faults(pool: &Pool, relay: usize) -> Vec<Fault> {
    pool.status()[relay].disagreements.iter().map(|it| it.fault).collect()
}

/// Polls until the pool satisfies `seen`.
async fn until(pool: &Pool, seen: impl Fn(&Pool) -> bool) {
    let seen = async {
        while !seen(pool) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LONG, seen).await.expect("the pool sees it");
}

#[tokio::test]
async fn one_good_relay_makes_up_for_all_bad_ones() {
    let (now, old) = signals();
    let forged = Event { pubkey: key(4).public(), ..signal(9, &release("9.0.0", 9), now_s()) };
    let mut altered = signal(5, &release("2.0.0", 8), now_s());
    altered.tags[3][1] = "09".repeat(32);
    let withholds = fake(vec![]).await;
    let shows_old = fake(json(&[&old])).await;
    let shows_both = fake(json(&[&now[0], &old, &now[0], &old])).await;
    let forges = fake(json(&[&forged, &altered, &forged])).await;
    let (_good, url) = relay(builder()).await;
    let publisher = publisher(&[&url], None);
    for event in &now {
        publisher.publish(event).await;
    }
    let urls = [&withholds.url, &shows_old.url, &shows_both.url, &forges.url, &url];
    let urls: Vec<&str> = urls.iter().map(|url| url.as_str()).collect();
    let (pool, mut events) = pool(settings(&urls, keys(1..=5)));
    let mut node = Node::start();
    assert_eq!(node.fetches(&mut events).await, release("2.0.0", 8));
    // The remaining events must not change the decision.
    let all_forged =
        |pool: &Pool| pool.status()[3].refused.iter().map(|(_, n)| *n).sum::<u64>() == 3;
    let seen = |pool: &Pool| {
        faults(pool, 2) == [Fault::ShowsSeveral] && faults(pool, 3).len() == 2 && all_forged(pool)
    };
    let (mut rest, end) = (Vec::new(), until(&pool, seen));
    tokio::pin!(end);
    loop {
        tokio::select! {
            () = &mut end => break,
            event = events.recv() => rest.extend(node.take(event.expect("the pool lives"))),
        }
    }
    assert_eq!(rest, [], "unexpected rollout events");
    let four_and_five = [Fault::Forges, Fault::Forges];
    assert_eq!(faults(&pool, 3), four_and_five);
    assert_eq!(faults(&pool, 4), [], "the honest relay must have no faults");
    let refused = pool.status()[3].refused.clone();
    assert_eq!(refused, [("forged signal", 3)]);
}

#[tokio::test]
async fn garbage_is_counted_and_does_not_close_the_connection() {
    let (now, _) = signals();
    let giant = format!(r#"["EVENT","q1",{{"content":"{}"}}]"#, "x".repeat(100_000));
    let raw = vec![
        Message::text("hello"),
        Message::binary(vec![0xff; 10]),
        Message::text(giant),
        Message::Ping(bytes::Bytes::from_static(b"there?")),
        Message::text(r#"["EVENT","q1",{"kind":1}]"#),
        Message::text(format!(r#"["NOTICE","{}"]"#, "\\u0000é".repeat(5_000))),
        Message::text("[".repeat(100_000)),
    ];
    let signals = json(&[&now[0]]);
    let bad = Fake::start(Script { signals, raw, names_end: false }).await;
    let (pool, mut events) = pool(settings(&[&bad.url], keys(1..=5)));
    assert_eq!(&next(&mut events).await.event[..], br#"{"kind":1}"#, "the machine refuses it");
    assert_eq!(next(&mut events).await.event, now[0].to_json().as_bytes());
    let status = &pool.status()[0];
    assert_eq!(status.refused, [("not the protocol", 3), ("giant message", 1)]);
    assert!(status.notice.as_ref().unwrap().len() <= 200);
    assert!(status.connected_since.is_some());
}

#[tokio::test]
async fn a_message_without_end_ends_the_connection_and_not_the_node() {
    let (now, _) = signals();
    let raw = vec![Message::text("x".repeat(3 * 1024 * 1024))];
    let giant = Fake::start(Script { raw, ..Script::default() }).await;
    let good = fake(json(&[&now[0], &now[1], &now[2]])).await;
    let (pool, mut events) = pool(settings(&[&giant.url, &good.url], keys(1..=5)));
    assert_eq!(Node::start().fetches(&mut events).await, release("2.0.0", 8));
    until(&pool, |pool| pool.status()[0].error.is_some()).await;
    let error = pool.status()[0].error.clone().unwrap();
    assert!(error.contains("too long"), "{error}");
}

#[tokio::test]
async fn a_slow_reader_makes_relays_wait_and_nothing_is_lost() {
    let all: Vec<Event> = (0..200).map(|n| signal(1, &release("1.0.0", 7), now_s() - n)).collect();
    let all: Vec<String> = all.iter().map(Event::to_json).collect();
    let relay = fake(all.clone()).await;
    let (sender, mut events) = tokio::sync::mpsc::channel(1);
    let pool = Pool::start(settings(&[&relay.url], keys(1..=1)), sender).unwrap();
    assert_eq!(next(&mut events).await.event, all[0].as_bytes());
    // The pool is blocked on its full channel, but publishing must still finish.
    let published = pool.publish(&signal(2, &release("1.0.0", 7), now_s())).await;
    assert_eq!(published[0].outcome, Outcome::NoAnswer);
    for expected in &all[1..] {
        assert_eq!(next(&mut events).await.event, expected.as_bytes());
    }
}

#[tokio::test]
async fn a_check_asks_for_everything_again() {
    let (now, _) = signals();
    let mut relay = fake(json(&[&now[0]])).await;
    let often = Duration::from_secs(1);
    let (_pool, mut events) =
        pool(Settings { check_every: often, ..settings(&[&relay.url], keys(1..=5)) });
    for _ in 0..3 {
        assert_eq!(next(&mut events).await.event, now[0].to_json().as_bytes());
    }
    let mut asked = Vec::new();
    while asked.len() < 3 {
        let said = timeout(LONG, relay.said.recv()).await.unwrap().unwrap();
        if said.contains("33321]") {
            asked.push(said);
        }
    }
    assert!(asked.windows(2).all(|two| two[0] != two[1]), "each under a name of its own");
}
