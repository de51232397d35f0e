//! Nodes' keys on real processes: rotation under load and under kills, and recovery from a theft.

mod protection;

use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value as Json, json};

use crate::cluster::three;
use crate::mirror::{serve, use_mirror};
use crate::process::{TestNode, quorate};
use crate::stores::{until, until_done};
use crate::upgrade::document;

fn keys(node: &TestNode) -> Json {
    document(node, &["key", "status"])
}

/// Waits until `observer` sees `field` of the key of `node` as `wanted`.
async fn until_key(observer: &TestNode, node: &TestNode, field: &str, wanted: Json) {
    let is_seen = |_: &Json| {
        let keys = keys(observer);
        let mut members = keys["members"].as_array().into_iter().flatten();
        members.any(|member| member["node"] == node.id && member[field] == wanted)
    };
    observer.until(&format!("the key's {field} is {wanted}"), is_seen).await;
}

async fn mesh<const N: usize>() -> [TestNode; N] {
    let nodes = std::array::from_fn(|_| TestNode::up());
    nodes[1..].iter().for_each(|node| nodes[0].admit(node));
    until_linked(&nodes).await;
    nodes
}

async fn until_linked(nodes: &[TestNode]) {
    for node in nodes {
        node.until("all are connected", |status| status["links"] == nodes.len() - 1).await;
        node.synced().await;
    }
}

/// Writes to each kind of store until `stop` is set. Returns the number of rounds.
fn write_until(node: &TestNode, stop: &AtomicBool) -> u64 {
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        node.run(&["counter", "add", "writes", "1"]).ok();
        node.run(&["--store", "orders", "counter", "add", "writes", "1"]).ok();
        node.run(&["reg", "put", &node.id, &rounds.to_string()]).ok();
        rounds += 1;
    }
    rounds
}

/// Sets the flag when dropped, so that a failed test ends its writers.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn every_node_rotates_under_load_and_no_write_fails() {
    let mut nodes = three();
    nodes[0].run(&["store", "create", "orders"]).ok();
    nodes[0].run(&["store", "seal"]).ok();
    let definition = nodes[0].data.with_file_name("shop.toml");
    fs::write(&definition, "name = \"shop\"\nrun = [\"sleep\", \"1000\"]\n").unwrap();
    nodes[0].run(&["app", "apply", definition.to_str().unwrap()]).ok();
    let is_ready = |shop: &Json| shop["ready"] == 1;
    let before = nodes[0].until_shop("it runs", is_ready).await;
    for node in &nodes {
        until(node, &["--store", "orders", "put", &node.id, "before"], "").await;
    }
    until_linked(&nodes).await;

    let stop = AtomicBool::new(false);
    let rounds: u64 = thread::scope(|scope| {
        let writers = nodes.each_ref().map(|node| scope.spawn(|| write_until(node, &stop)));
        let stopping = Stop(&stop);
        for window in ["10m", "0s"] {
            for node in &nodes {
                node.run(&["key", "rotate", "--window", window]).ok();
                (0..3).for_each(|_| drop(node.run(&["sync"])));
            }
        }
        drop(stopping);
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });

    let tokens = |shop: &Json| -> Vec<Json> {
        let instances = shop["instances"].as_array().unwrap().iter();
        // Standbys have no token, and may report later than the primary.
        let holders = instances.filter(|it| !it["token"].is_null());
        holders.map(|it| json!([it["node"], it["token"]])).collect()
    };
    assert_eq!(tokens(&nodes[0].shop()), tokens(&before), "the application failed over");
    nodes[1].kill();
    nodes[1].start();
    for node in &nodes {
        assert_eq!(node.run(&["id"]).ok().trim(), node.id);
        assert_eq!(keys(node)["own"]["rotations"], 2);
        until(node, &["get", "writes"], &rounds.to_string()).await;
        until(node, &["--store", "orders", "get", "writes"], &rounds.to_string()).await;
        until(node, &["reg", "put", "after", "v"], "").await;
        until_done(node, &["doctor"], |done| done.code == 0).await;
    }
    // A newcomer verifies the whole history, and an invitation by a rotated key.
    let newcomer = TestNode::up();
    newcomer.run(&["key", "rotate"]).ok();
    nodes[2].admit(&newcomer);
    until(&newcomer, &["--store", "orders", "get", "writes"], &rounds.to_string()).await;
    until(&newcomer, &["get", "writes"], &rounds.to_string()).await;
    nodes[2].run(&["store", "create", "later"]).ok();
    for (writer, reader) in [(&newcomer, &nodes[0]), (&nodes[2], &newcomer)] {
        until(writer, &["--store", "later", "put", &writer.id, "new"], "").await;
        until(reader, &["--store", "later", "get", &writer.id], "new").await;
    }
}

#[tokio::test]
async fn a_rotation_survives_a_kill_at_any_moment() {
    let [ada, mut ben] = mesh().await;
    ada.run(&["store", "create", "orders"]).ok();
    for round in 0..12 {
        let mut rotate = quorate(&ben.data, &["key", "rotate", "--window", "0s"]);
        let mut rotating = rotate.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        (0..round * 3).for_each(|_| drop(ben.status()));
        ben.kill();
        rotating.wait().unwrap();
        ben.start();
        let value = round.to_string();
        for store in ["main", "orders"] {
            until(&ben, &["--store", store, "put", "round", &value], "").await;
            until(&ada, &["--store", store, "get", "round"], &value).await;
        }
        until_key(&ada, &ben, "key", keys(&ben)["own"]["key"].clone()).await;
    }
    assert_ne!(keys(&ben)["own"]["rotations"], 0, "every kill came before the rotation");
}

#[tokio::test]
async fn a_thief_is_locked_out_and_the_owner_returns_with_a_new_key() {
    let [ada, mut ben, cai] = mesh().await;
    ada.run(&["store", "create", "orders"]).ok();
    until(&ben, &["--store", "orders", "put", "kept", "ben"], "").await;
    ben.run(&["put", "kept", "ben"]).ok();
    until(&ada, &["get", "kept"], "ben").await;
    until(&ada, &["--store", "orders", "get", "kept"], "ben").await;
    assert_eq!(ben.terminate(), 0);
    let mut thief = ben.copy();

    let refusal = cai.run(&["key", "revoke", &ben.id]).refused(4);
    assert!(refusal.contains("nearer the founder"), "{refusal}");
    assert!(ada.run(&["key", "revoke", &ben.id]).ok().contains("revoked the key"));
    until_key(&cai, &ben, "state", json!("revoked")).await;
    thief.run(&["doctor", "--trust-disk"]);
    thief.run(&["put", "kept", "thief"]).ok();
    thief.start();
    ada.until("the thief is refused", |_| keys(&ada)["refused"] != 0).await;
    // A rotation by the thief does not help it.
    thief.run(&["key", "rotate", "--window", "0s"]);
    thief.run(&["put", "kept", "thief again"]);

    ben.start();
    let rotated = document(&ben, &["key", "rotate", "--window", "0s"]);
    let request = rotated["own"]["request"].as_str().unwrap_or_else(|| panic!("{rotated}"));
    assert!(ada.run(&["key", "approve", request]).ok().contains("approved"));
    for store in ["main", "orders"] {
        until(&ben, &["--store", store, "put", "back", "ben"], "").await;
        for node in [&ada, &cai] {
            until(node, &["--store", store, "get", "back"], "ben").await;
            assert_eq!(node.run(&["--store", store, "get", "kept"]).ok(), "ben");
        }
    }
    thief.run(&["get", "back"]).refused(3);
}

#[tokio::test]
async fn a_majority_revokes_the_founders_key_and_approves_the_next() {
    let [founder, ben, cai, dee] = mesh().await;
    assert!(ben.run(&["key", "revoke", &founder.id]).ok().contains("voted"));
    cai.synced().await;
    until_key(&dee, &founder, "state", json!("active")).await;
    cai.run(&["key", "revoke", &founder.id]).ok();
    until_key(&dee, &founder, "state", json!("revoked")).await;

    let rotated = document(&founder, &["key", "rotate", "--window", "0s"]);
    let request = rotated["own"]["request"].as_str().unwrap_or_else(|| panic!("{rotated}"));
    for voter in [&ben, &dee] {
        voter.run(&["key", "approve", request]).ok();
    }
    until(&founder, &["put", "back", "founder"], "").await;
    until(&cai, &["get", "back"], "founder").await;
}

#[tokio::test]
async fn a_lease_outlasts_rotations_of_the_owner_and_the_mirror() {
    let (mut owner, mut mirror, mut newcomer) = (TestNode::up(), TestNode::new(), TestNode::new());
    serve(&mut mirror, &[]);
    use_mirror(&owner, &mirror);
    for (round, node) in [&owner, &mirror, &owner, &mirror].into_iter().enumerate() {
        node.run(&["key", "rotate", "--window", "0s"]).ok();
        owner.run(&["put", "round", &round.to_string()]).ok();
        until(&owner, &["sync", &mirror.id], "in sync").await;
        until(&owner, &["mirror", "renew"], "").await;
        until(&owner, &["mirror", "audit"], "last audit: passed").await;
    }
    let ticket = owner.run(&["invite", &newcomer.id]).ok();
    until(&owner, &["sync", &mirror.id], "in sync").await;
    assert_eq!(owner.terminate(), 0);
    mirror.kill();
    serve(&mut mirror, &[]);
    newcomer.start();
    newcomer.run(&["join", ticket.trim()]).ok();
    until(&newcomer, &["get", "round"], "3").await;
}

#[tokio::test]
async fn commands_accept_an_id_as_did_key() {
    let (ada, ben) = (TestNode::up(), TestNode::up());
    let did = ben.run(&["id", "--did"]).ok();
    assert!(did.starts_with("did:key:z6Mk"), "{did}");
    assert_eq!(ada.run(&["id", did.trim()]).ok().trim(), ben.id);
    let ticket = ada.run(&["invite", did.trim()]).ok();
    ben.run(&["join", ticket.trim()]).ok();
    ada.run(&["name", did.trim(), "ben"]).ok();
    ada.run(&["key", "revoke", did.trim()]).ok();
    // This is a secp256k1 key.
    let other = ada.run(&["id", "did:key:zQ3shokFTS3brHcDQrn82RUDfCZESWL1ZdCEJwekUDPQiYBme"]);
    assert!(other.code == 2 && other.err.contains("Ed25519"), "{other:?}");
}

#[tokio::test]
async fn a_revocation_since_a_time_covers_secondary_stores() {
    let [server, laptop] = mesh().await;
    server.run(&["store", "create", "orders"]).ok();
    let in_orders =
        |node: &TestNode, args: &[&str]| node.run(&[&["--store", "orders"], args].concat());
    server
        .until("it is written", |_| in_orders(&server, &["put", "price", "good"]).code == 0)
        .await;
    laptop.until("it has arrived", |_| in_orders(&laptop, &["get", "price"]).out == "good").await;
    laptop.until("it is changed", |_| in_orders(&laptop, &["put", "price", "bad"]).code == 0).await;
    server.until("that has arrived", |_| in_orders(&server, &["get", "price"]).out == "bad").await;
    server.run(&["key", "revoke", &laptop.id, "--since", "1h"]).ok();
    server.until("it is undone", |_| in_orders(&server, &["get", "price"]).out == "good").await;
}

#[tokio::test]
async fn a_token_stays_revoked_when_its_revocation_is_discarded() {
    let [server, laptop] = mesh().await;
    server.run(&["store", "create", "orders"]).ok();
    let token = |node: &TestNode, store: &str, args: &[&str]| {
        node.run(&[&["--store", store, "token"], args].concat())
    };
    let has_it =
        |node: &TestNode, store: &str| token(node, store, &["list"]).out.contains("leaked");
    for store in ["main", "orders"] {
        server.until("it is open", |_| token(&server, store, &["list"]).code == 0).await;
        let whole = token(&server, store, &["create", "leaked"]).ok();
        laptop.until("it has arrived", |_| has_it(&laptop, store)).await;
        // As from a file with Windows line endings.
        token(&laptop, store, &["revoke", &format!("{}\r\n", whole.trim())]).ok();
        server.until("it is revoked", |_| !has_it(&server, store)).await;
        laptop.run(&["--store", store, "put", "price", "bad"]).ok();
        until(&server, &["--store", store, "get", "price"], "bad").await;
    }
    server.run(&["key", "revoke", &laptop.id, "--since", "1h"]).ok();
    for store in ["main", "orders"] {
        let is_undone = || server.run(&["--store", store, "get", "price"]).code == 3;
        server.until("its writes are discarded", |_| is_undone()).await;
        assert!(!has_it(&server, store), "{store}");
    }
}
