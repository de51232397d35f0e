//! Tests against a third-party Nostr relay in a separate process, selected by `QUORATE_RELAY`.

mod support;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_core::identity::Identity;
use quorate_core::quorum::nostr::Event;
use quorate_core::quorum::report::{Report, Status};
use quorate_core::quorum::signal::Signal;
use quorate_runtime_tokio::rollout::relay::{Outcome, Pool};
use support::*;
use tokio::net::TcpStream;

struct Relay {
    child: Child,
    url: String,
    _home: tempfile::TempDir,
}

impl Drop for Relay {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts the relay that `QUORATE_RELAY` names. With `demands`, it requires authentication if it
/// supports that.
async fn start(demands: bool) -> Relay {
    let home = tempfile::tempdir().unwrap();
    match &*std::env::var("QUORATE_RELAY").expect("QUORATE_RELAY names a relay") {
        "nostr-rs-relay" => {
            let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            let config = format!(
                "[info]\nrelay_url = \"ws://127.0.0.1:{port}/\"\n[network]\nport = {port}\n\
                 address = \"127.0.0.1\"\n[authorization]\nnip42_auth = {demands}\n"
            );
            let file = home.path().join("config.toml");
            std::fs::write(&file, config).unwrap();
            let mut command = Command::new("nostr-rs-relay");
            command.arg("--config").arg(file).arg("--db").arg(home.path());
            let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
            let until = Instant::now() + LONG;
            while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
                assert!(Instant::now() < until, "it does not listen");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Relay { child, url: format!("ws://127.0.0.1:{port}"), _home: home }
        }
        _ => {
            let mut command = Command::new("node");
            command.arg("nostr-relay.cjs").stdout(Stdio::piped());
            if demands {
                command.env("DEMAND_AUTH", "1");
            }
            let mut child = command.spawn().unwrap();
            let mut port = String::new();
            BufReader::new(child.stdout.take().unwrap()).read_line(&mut port).unwrap();
            Relay { child, url: format!("ws://127.0.0.1:{}", port.trim()), _home: home }
        }
    }
}

async fn publish(pool: &Pool, event: &Event) {
    let outcome = pool.publish(event).await.remove(0).outcome;
    assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
}

#[tokio::test]
#[ignore = "needs a relay; `cargo xtask test relays` runs it"]
async fn the_newest_signals_reach_the_machine_and_make_a_quorum() {
    let relay = start(false).await;
    let publisher = publisher(&[&relay.url], None);
    let (old, new) = (release("1.0.0", 7), release("2.0.0", 8));
    for maintainer in 1..=3 {
        publish(&publisher, &signal(maintainer, &old, now_s() - 100)).await;
        publish(&publisher, &signal(maintainer, &new, now_s())).await;
        // A superseded vote, which relays may or may not accept.
        publisher.publish(&signal(maintainer, &old, now_s() - 50)).await;
    }
    let (pool, mut events) = pool(settings(&[&relay.url], keys(1..=5)));
    assert_eq!(Node::start().fetches(&mut events).await, new);
    let status = &pool.status()[0];
    assert!(status.error.is_none() && status.denied.is_none(), "{status:?}");
}

#[tokio::test]
#[ignore = "needs a relay; `cargo xtask test relays` runs it"]
async fn within_one_second_the_lowest_id_that_the_relay_forwards_wins() {
    let relay = start(false).await;
    let publisher = publisher(&[&relay.url], None);
    let (pool, mut events) = pool(settings(&[&relay.url], keys(1..=5)));
    let mut node = Node::start();
    let now = now_s();
    let mut both = [signal(1, &release("1.0.0", 7), now), signal(1, &release("1.0.0", 8), now)];
    both.sort_by_key(|event| event.id);
    // Publish the event with the higher id first, so that the relay has to replace it.
    publish(&publisher, &both[1]).await;
    assert_eq!(node.take(next(&mut events).await), []);
    let winner = match publisher.publish(&both[0]).await.remove(0).outcome {
        // nostr-rs-relay 0.8 keeps the first event of a second, contrary to NIP-01.
        Outcome::Accepted(message) if message.starts_with("duplicate:") => &both[1],
        Outcome::Accepted(_) => {
            node.take(next(&mut events).await);
            &both[0]
        }
        outcome => panic!("{outcome:?}"),
    };
    let stands = Signal::parse(winner).unwrap().proposal.artifact;
    for maintainer in [2, 3] {
        let signal = signal(maintainer, &release("1.0.0", stands.0[0]), now);
        publish(&publisher, &signal).await;
    }
    assert_eq!(node.fetches(&mut events).await.artifact, stands);
    pool.shutdown().await;
}

#[tokio::test]
#[ignore = "needs a relay; `cargo xtask test relays` runs it"]
async fn more_reports_than_it_shows_at_once_are_all_read() {
    let relay = start(false).await;
    let publisher = publisher(&[&relay.url], None);
    let (author, begin) = (key(1).public(), now_s() - 10_000);
    let mut expected = BTreeSet::new();
    for n in 0..230_u64 {
        let node = Identity::from_seed([u8::try_from(n).unwrap(); 32]);
        let report = Report::new(&release("1.0.0", 7), node.id(), Status::Success, begin + n / 4);
        let event = key(9).sign(report.sign(&node).draft(&author));
        publish(&publisher, &event).await;
        expected.insert(event.id);
    }
    let (_pool, mut events) = pool(settings(&[&relay.url], keys(1..=5)));
    let mut read = BTreeSet::new();
    while read.len() < expected.len() {
        read.insert(next_id(&mut events).await);
    }
    assert!(read == expected, "others than were published");
}

#[tokio::test]
#[ignore = "needs a relay; `cargo xtask test relays` runs it"]
async fn authentication_is_demanded_and_given() {
    let relay = start(true).await;
    let event = signal(1, &release("1.0.0", 7), now_s());
    publish(&publisher(&[&relay.url], Some(key(1))), &event).await;
    let (_pool, mut events) = pool(settings(&[&relay.url], keys(1..=5)));
    assert_eq!(next_id(&mut events).await, event.id);
}
