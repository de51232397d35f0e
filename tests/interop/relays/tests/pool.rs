//! The relay pool, tested against a third-party relay implementation.

mod support;

use std::collections::BTreeSet;
use std::sync::Arc;

use nostr_relay_builder::builder::{RelayBuilderNip42, RelayBuilderNip42Mode};
use nostr_relay_builder::prelude::{MemoryDatabase, MemoryDatabaseOptions};
use quorate_core::identity::Identity;
use quorate_core::quorum::report::{Report, Status};
use quorate_runtime_tokio::rollout::relay::{Outcome, Pool, Settings};
use support::*;

fn outcomes(published: &[quorate_runtime_tokio::rollout::relay::Published]) -> Vec<Outcome> {
    published.iter().map(|it| it.outcome.clone()).collect()
}

async fn publish(pool: &Pool, event: &quorate_core::quorum::nostr::Event) {
    let outcomes = outcomes(&pool.publish(event).await);
    assert!(outcomes.iter().all(|it| matches!(it, Outcome::Accepted(_))), "{outcomes:?}");
}

fn accepted() -> Outcome {
    Outcome::Accepted(String::new())
}

#[tokio::test]
async fn three_signals_of_five_on_two_relays_are_a_quorum() {
    let (one, two) = (relay(builder()).await, relay(builder()).await);
    // Votes are published before and after the node subscribes, to one relay, the other, or both.
    let (left, right) = (publisher(&[&one.1], None), publisher(&[&two.1], None));
    publish(&left, &signal(1, &release("1.0.0", 7), now_s())).await;
    let (pool, mut events) = pool(settings(&[&one.1, &two.1], keys(1..=5)));
    let mut node = Node::start();
    assert_eq!(node.take(next(&mut events).await), []);
    let both = publisher(&[&one.1, &two.1], None);
    publish(&both, &signal(2, &release("1.0.0", 7), now_s())).await;
    publish(&right, &signal(3, &release("v1.0.0", 7), now_s())).await;
    assert_eq!(node.fetches(&mut events).await, release("1.0.0", 7));
    let status = pool.status();
    assert!(
        status.iter().all(|it| it.connected_since.is_some() && it.error.is_none()),
        "{status:?}"
    );
    assert!(status.iter().all(|it| it.refused.is_empty()), "{status:?}");
    pool.shutdown().await;
    while events.recv().await.is_some() {}
    assert!(events.is_closed(), "nothing outlives the pool");
}

#[tokio::test]
async fn a_relay_that_demands_authentication_gets_it() {
    let nip42 = |mode| builder().nip42(RelayBuilderNip42 { mode });
    let (_writes, url) = relay(nip42(RelayBuilderNip42Mode::Write)).await;
    let event = signal(1, &release("1.0.0", 7), now_s());
    let without = publisher(&[&url], None).publish(&event).await;
    let why = "the relay requires authentication, but no key is set";
    assert_eq!(outcomes(&without), [Outcome::Refused(why.into())]);
    let with = publisher(&[&url], Some(key(1)));
    assert_eq!(outcomes(&with.publish(&event).await), [accepted()]);
    let again = outcomes(&with.publish(&event).await);
    assert!(
        matches!(&again[..], [Outcome::Accepted(why)] if why.contains("duplicate")),
        "{again:?}"
    );
    // Two concurrent publications each handle an authentication challenge.
    let (a, b) =
        (signal(2, &release("1.0.0", 7), now_s()), signal(3, &release("1.0.0", 7), now_s()));
    let with = publisher(&[&url], Some(key(1)));
    let (a, b) = tokio::join!(with.publish(&a), with.publish(&b));
    assert_eq!((outcomes(&a), outcomes(&b)), (vec![accepted()], vec![accepted()]));
    // A relay may also require authentication for reading.
    let (_reads, url) = relay(nip42(RelayBuilderNip42Mode::Both)).await;
    publish(&publisher(&[&url], Some(key(1))), &event).await;
    let (_pool, mut events) =
        pool(Settings { key: Some(key(9)), ..settings(&[&url], keys(1..=5)) });
    assert_eq!(next_id(&mut events).await, event.id);
}

#[tokio::test]
async fn a_replaced_signal_stays_replaced_whatever_is_sent_later() {
    let (_relay, url) = relay(builder()).await;
    let publisher = publisher(&[&url], None);
    let (old, new) = (release("1.0.0", 7), release("2.0.0", 8));
    for maintainer in 1..=3 {
        publish(&publisher, &signal(maintainer, &new, now_s())).await;
    }
    let replayed = publisher.publish(&signal(1, &old, now_s() - 1_000)).await;
    assert!(matches!(outcomes(&replayed)[..], [Outcome::Refused(_)]), "{replayed:?}");
    let (_pool, mut events) = pool(settings(&[&url], keys(1..=5)));
    assert_eq!(Node::start().fetches(&mut events).await, new);
}

#[tokio::test]
async fn more_reports_than_a_relay_shows_at_once_are_all_read() {
    let (_relay, url) = relay(builder()).await;
    let publisher = publisher(&[&url], None);
    let (author, begin) = (key(1).public(), now_s() - 10_000);
    let mut expected = BTreeSet::new();
    for n in 0..230_u64 {
        let node = Identity::from_seed([u8::try_from(n).unwrap(); 32]);
        let proposal = release("1.0.0", 7);
        let report = Report::new(&proposal, node.id(), Status::Success, begin + n / 4);
        let event = key(9).sign(report.sign(&node).draft(&author));
        publish(&publisher, &event).await;
        expected.insert(event.id);
    }
    let (pool, mut events) = pool(settings(&[&url], keys(1..=5)));
    let mut read = BTreeSet::new();
    while read.len() < expected.len() {
        read.insert(next_id(&mut events).await);
    }
    assert!(read == expected, "others than were published");
    assert!(pool.status()[0].pages >= 3, "{:?}", pool.status());
    // A node can request all reports again.
    pool.reports_again();
    for _ in 0..expected.len() {
        next(&mut events).await;
    }
}

#[tokio::test]
async fn the_pool_reconnects_after_a_relay_restarts() {
    let options = MemoryDatabaseOptions { events: true, max_events: None };
    let kept = Arc::new(MemoryDatabase::with_opts(options));
    let (first, url) = relay(builder().database(Arc::clone(&kept))).await;
    let (pool, mut events) = pool(settings(&[&url], keys(1..=5)));
    let one = signal(1, &release("1.0.0", 7), now_s());
    publish(&publisher(&[&url], None), &one).await;
    assert_eq!(next_id(&mut events).await, one.id);
    let port = url.trim_end_matches('/').rsplit(':').next().unwrap().parse().unwrap();
    first.shutdown();
    // Publish while the relay restarts: the pool waits for it.
    let two = signal(2, &release("1.0.0", 7), now_s());
    let (published, second) = tokio::join!(pool.publish(&two), async {
        loop {
            let again = nostr_relay_builder::LocalRelay::new(
                builder().port(port).database(Arc::clone(&kept)),
            );
            // The old relay's port is free once its task has ended.
            match again.run().await {
                Ok(()) => return again,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    });
    assert_eq!(outcomes(&published), [accepted()]);
    let mut heard = BTreeSet::new();
    while heard.len() < 2 {
        heard.insert(next_id(&mut events).await);
    }
    assert_eq!(heard, BTreeSet::from([one.id, two.id]));
    assert!(pool.status()[0].error.is_some(), "the status must show the connection error");
    drop(second);
}

#[tokio::test]
async fn an_unreachable_relay_is_reported() {
    let closed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let (_relay, url) = relay(builder()).await;
    let publisher = publisher(&[&format!("ws://{closed}"), &url], None);
    let published = publisher.publish(&signal(1, &release("1.0.0", 7), now_s())).await;
    let [Outcome::Unreachable(why), Outcome::Accepted(_)] = &outcomes(&published)[..] else {
        panic!("{published:?}");
    };
    assert!(why.contains("refused"), "{why}");
}
