//! The flight recorder of real nodes: capsules replay to the same state, and hold no private key.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use quorate_capsule::{Capsule, Header, Observed, Verdict, catch};
use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;
use serde_json::Value as Json;
use sha2::{Digest, Sha512};

use crate::cluster::joined;
use crate::process::TestNode;

fn recording(limit: &str) -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&["--flight-recorder", limit]);
    node
}

fn seed(node: &TestNode) -> [u8; 32] {
    fs::read(node.data.join("identity.key")).unwrap().try_into().unwrap()
}

fn leader(node: &TestNode) -> Option<String> {
    let status: Json =
        serde_json::from_str(&node.run(&["cluster", "status", "--json"]).out).ok()?;
    status["leader"].as_str().map(str::to_owned)
}

/// Captures a capsule, and asserts that it is private, has none of the node's long-term secrets,
/// and replays to the same state. Returns its header and the text of the replay's cluster events.
fn capture_and_replay(node: &TestNode, all: &[TestNode]) -> (Header, String) {
    let file = node.data.with_file_name("test.capsule");
    node.run(&["debug", "capture", file.to_str().unwrap()]).ok();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let bytes = fs::read(&file).unwrap();

    let contains = |part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    let (identity, expanded) = (Identity::from_seed(seed(node)), Sha512::digest(seed(node)));
    assert!(contains(&identity.id().0), "the search finds keys");
    assert!(!contains(&seed(node)), "the private key");
    // Clamping changes the scalar's first and last byte.
    assert!(!contains(&expanded[1..31]) && !contains(&expanded[32..]), "the expanded key");
    for peer in all {
        let peer: NodeId = Identity::from_seed(seed(peer)).id();
        assert!(!contains(&identity.agree(&peer).unwrap()), "a secret that unwraps future keys");
    }

    replay(bytes)
}

fn replay(bytes: Vec<u8>) -> (Header, String) {
    let capsule = Capsule::read(bytes).unwrap();
    let header = capsule.header().clone();
    let (mut player, mut events) = (quorate_capsule::open(capsule).unwrap(), String::new());
    while player.verdict().is_none() {
        player.step(catch, &mut |_, observed| {
            if let Observed::Emitted(event) = observed {
                events += &format!("{event:?}\n");
            }
        });
    }
    assert_eq!((player.finish(), player.steps()), (Verdict::Same, header.steps));
    (header, events)
}

/// Kills the leader, and returns the indexes of the new leader and of the other survivor.
async fn fail_over(nodes: &mut [TestNode; 3]) -> (usize, usize) {
    let index = |nodes: &[TestNode], id: Option<String>| {
        nodes.iter().position(|node| Some(&node.id) == id.as_ref())
    };
    let old = index(nodes, leader(&nodes[0])).expect("the cluster has a leader");
    nodes[old].kill();
    let survivor = &nodes[(old + 1) % 3];
    survivor.until("it commits again", |_| survivor.run(&["reg", "put", "k", "2"]).code == 0).await;
    let new = index(nodes, leader(survivor)).expect("the cluster has a new leader");
    (new, 3 - old - new)
}

#[tokio::test]
async fn a_failover_replays_to_the_same_state() {
    let mut nodes = joined([recording("64MB"), recording("64MB"), recording("64MB")]);
    // Creating, wrapping and unwrapping store keys all use the private key.
    nodes[0].run(&["store", "seal"]).ok();
    nodes[0].synced().await;
    for node in &nodes {
        node.run(&["put", &node.id, "secret"]).ok();
    }
    nodes[1].run(&["store", "rotate-key"]).ok();
    nodes[1].run(&["reg", "put", "k", "1"]).ok();
    let (new, follower) = fail_over(&mut nodes).await;

    let (header, events) = capture_and_replay(&nodes[new], &nodes);
    assert_eq!(header.discarded, 0);
    assert!(events.contains("Cluster(Leading("), "the replay wins the election");
    capture_and_replay(&nodes[follower], &nodes);
    assert!(nodes[new].run(&["doctor"]).out.contains("recording up to 64.0 MB"));
    assert!(nodes[new].log().contains("capture capsule"), "a capture is audited");
}

#[tokio::test]
async fn a_rotated_window_replays_with_an_encrypted_store() {
    let mut nodes = joined([recording("400kB"), recording("400kB"), recording("400kB")]);
    nodes[0].run(&["store", "seal"]).ok();
    nodes[0].synced().await;
    let value = "v".repeat(60_000);
    for round in 0..10 {
        let (node, key) = (&nodes[round % 3], format!("key-{}", round % 4));
        node.run(&["put", &key, &value]).ok();
        node.run(&["reg", "put", &key, &value]).ok();
    }
    nodes[0].synced().await;
    nodes[0].run(&["store", "prune"]).ok();
    let (new, follower) = fail_over(&mut nodes).await;
    nodes[follower].run(&["store", "rotate-key"]).ok();
    nodes[follower].synced().await;
    nodes[new].run(&["put", "after", "the failover"]).ok();

    for node in [new, follower] {
        let (header, _) = capture_and_replay(&nodes[node], &nodes);
        assert!(header.discarded > 0, "{header:?}");
    }
    // After a restart, the first state is the one restored from the disk.
    nodes[new].kill();
    nodes[new].start_with(&["--flight-recorder", "400kB"]);
    nodes[new].synced().await;
    capture_and_replay(&nodes[new], &nodes);
}

#[test]
fn the_recorder_is_off_unless_configured() {
    let mut node = TestNode::up();
    let file = node.data.with_file_name("test.capsule");
    let capture = ["debug", "capture", file.to_str().unwrap()];
    assert!(node.run(&capture).refused(4).contains("--flight-recorder"));
    assert!(!file.exists() && !node.run(&["doctor"]).out.contains("recording"));
    assert_eq!(node.terminate(), 0);
    node.run(&capture).refused(5);
    assert!(node.run(&["up", "--flight-recorder", "1kB"]).refused(2).contains("at least 100kB"));

    fs::write(node.data.join("quorate.toml"), "flight_recorder = \"1MB\"\n").unwrap();
    node.start();
    node.run(&capture).ok();
    fs::copy(&file, node.data.join("panic.capsule")).unwrap();
    assert!(node.run(&["doctor"]).out.contains("panic.capsule"));
}

#[tokio::test]
async fn key_rotations_replay_to_the_same_state() {
    let mut nodes = joined([recording("64MB"), recording("64MB"), recording("64MB")]);
    nodes[0].run(&["store", "seal"]).ok();
    for node in &nodes {
        node.synced().await;
        node.run(&["key", "rotate"]).ok();
        node.run(&["put", &node.id, "secret"]).ok();
    }
    nodes[1].kill();
    nodes[1].start_with(&["--flight-recorder", "64MB"]);
    nodes[1].synced().await;
    for node in &nodes[..2] {
        let file = node.data.with_file_name("test.capsule");
        node.run(&["debug", "capture", file.to_str().unwrap()]).ok();
        let (bytes, keys) =
            (fs::read(&file).unwrap(), fs::read(node.data.join("identity.key")).unwrap());
        // The file ends with the newest seed, a timestamp of six bytes and a checksum.
        let seed = &keys[keys.len() - 42..][..32];
        let newest = Identity::from_seed(seed.try_into().unwrap()).id().to_string();
        assert_eq!(node.status()["key"]["key"], newest);
        assert!(!bytes.windows(32).any(|window| window == seed));
        replay(bytes);
    }
}
