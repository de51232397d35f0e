//! A large mesh of real nodes: each node has only a few connections, and entries still reach all
//! nodes. To choose the size and print resource usage, run `QUORATE_NODES=90 cargo test -p quorate
//! --test processes -- large:: --ignored --nocapture`.

use std::fs;
use std::time::Instant;

use quorate_core::overlay::MAX_LINKS;
use serde_json::Value as Json;

use crate::process::TestNode;
use crate::subjects::{listen, next_event, publish};

pub(crate) fn links(status: &Json) -> usize {
    status["links"].as_u64().expect("a number") as usize
}

/// Returns a node's resident memory in kilobytes and its number of open files.
pub(crate) fn resource_usage(node: &TestNode) -> (usize, usize) {
    let of = |what: &str| format!("/proc/{}/{what}", node.pid());
    let status = fs::read_to_string(of("status")).expect("it runs");
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = memory.and_then(|text| text.split_whitespace().next()?.parse().ok());
    (kilobytes.expect("a number"), fs::read_dir(of("fd")).expect("it runs").count())
}

/// Waits until all of `others` have the same digest as `writer`. Returns the elapsed milliseconds.
pub(crate) async fn wait_for_propagation(writer: &TestNode, others: &[TestNode]) -> u128 {
    let digest = writer.status()["digest"].clone();
    let written = Instant::now();
    for node in others {
        node.until("the entry", |status| status["digest"] == digest).await;
    }
    written.elapsed().as_millis()
}

/// Checks that blobs and events reach nodes that are not neighbours of their source.
async fn strangers_find_each_other(all: &mut [TestNode]) {
    let (source, others) = all.split_first_mut().expect("there are some");
    let film = "x".repeat(3_000_000);
    source.run_with(&["put", "film", "-"], film.as_bytes()).ok();
    wait_for_propagation(source, others).await;
    let strangers = |source: &TestNode| -> Vec<&TestNode> {
        let peers = source.run(&["peers", "--json"]).ok();
        let peers: Vec<Json> =
            peers.lines().map(|peer| serde_json::from_str(peer).unwrap()).collect();
        let is_linked = |node: &TestNode| {
            peers.iter().any(|peer| peer["node"] == node.id[..] && peer["state"] == "open")
        };
        assert!(others.iter().any(is_linked), "{peers:?}");
        others.iter().filter(|node| !is_linked(node)).collect()
    };
    let far = strangers(source);
    assert!(far[0].run(&["get", "film"]).ok() == film);

    // The subscriptions start before the source has published anything.
    let mut ears: Vec<_> =
        far[1..4].iter().map(|node| listen(node, "/v1/events?subject=orders.*")).collect();
    (1..=3).for_each(|number| drop(publish(source, "orders.created", &number.to_string())));
    for ear in &mut ears {
        assert_eq!(
            [(); 3].map(|()| next_event(ear)),
            [1, 2, 3].map(|number| format!("orders.created {number}"))
        );
    }
    let mut later = listen(far[4], "/v1/events?subject=orders.%3E");
    publish(source, "orders.ended", "4");
    assert_eq!(next_event(&mut later), "orders.ended 4");

    // A graceful shutdown delivers the last event, even on a new subject. After a restart, the
    // source announces its blobs only on demand.
    let mut last = listen(far[5], "/v1/events?subject=bye");
    publish(source, "hello", "");
    publish(source, "bye", "5");
    assert_eq!(source.terminate(), 0);
    assert_eq!(next_event(&mut last), "bye 5");
    source.start_with(&["--long-values", "0"]);
    source.until("links", |status| links(status) > 3).await;
    assert!(strangers(source).last().expect("some").run(&["get", "film"]).ok() == film);

    // A node that retains blobs fetches them even though none of its neighbours has them.
    let provider = others.last_mut().expect("some");
    assert_eq!(provider.terminate(), 0);
    provider.start();
    provider.until("it keeps it", |status| status["long_values"]["here"] == 1).await;
}

#[tokio::test]
#[ignore = "takes minutes of a processor; `cargo xtask test large-mesh` runs it"]
async fn more_nodes_than_are_linked_to_all_hear_of_everything_though_a_tenth_is_killed() {
    let count = std::env::var("QUORATE_NODES").ok();
    let count = count.map_or(36, |count| count.parse().expect("QUORATE_NODES is a number"));
    let up = || {
        let mut node = TestNode::new();
        // Only the writer of a blob retains it.
        node.start_with(&["--long-values", "0", "--http", "127.0.0.1:0"]);
        node
    };
    let (ada, mut others) = (up(), (1..count).map(|_| up()).collect::<Vec<TestNode>>());
    others.iter().for_each(|other| ada.admit(other));
    wait_for_propagation(&ada, &others).await;
    for node in others.iter().chain([&ada]) {
        node.until("few links", |status| (1..=MAX_LINKS).contains(&links(status))).await;
    }
    ada.run(&["put", "colour", "green"]).ok();
    let (all, needed) =
        (wait_for_propagation(&ada, &others).await, others.iter().map(resource_usage));
    let (memory, files) = needed.fold((0, 0), |most, one| (most.0.max(one.0), most.1.max(one.1)));

    // Repeated writes by Ada build a gossip tree.
    let grown = |node: &TestNode| {
        ada.run(&["put", "colour", "green"]).ok();
        node.run(&["peers"]).ok().contains("pushes entries of")
    };
    for node in &others[..5] {
        node.until("a parent", |_| grown(node)).await;
    }
    wait_for_propagation(&ada, &others).await;

    strangers_find_each_other(&mut others).await;

    // Each store has its own overlay.
    ada.run(&["store", "create", "orders"]).ok();
    ada.synced().await;

    let killed = others.split_off(others.len() - count / 10);
    killed.into_iter().for_each(|mut node| node.kill());
    others[0].run(&["put", "colour", "blue"]).ok();
    let rest = wait_for_propagation(&others[0], &others).await;
    println!(
        "{count} nodes of {memory} kB and {files} open files at most: an entry was seen at all after {all} ms, and after a \
         tenth was killed after {rest} ms"
    );
    others[0].run(&["doctor"]).ok();
}
