//! Signed roots and proofs: the commands, the HTTP API and the JavaScript verifier.

use std::path::Path;
use std::process::Command;

use quorate_core::hash::Hash;
use serde_json::{Value as Json, json};

use crate::http::request;
use crate::process::{Done, TestNode};

static BLOB: [u8; 300_000] = [b'x'; 300_000];

fn run(node: &TestNode, line: &str) -> Done {
    node.run(&line.split(' ').collect::<Vec<_>>())
}

fn document(node: &TestNode, line: &str) -> Json {
    serde_json::from_str(&run(node, &format!("{line} --json")).ok()).unwrap()
}

/// Verifies `proof` with the store and signing key in `root` as the trusted ones.
fn verify(node: &TestNode, proof: &str, root: &Json, options: &str) -> Done {
    let [store, signer] = ["store", "signing_key"].map(|field| root[field].as_str().unwrap());
    let line = format!("proof verify - --json --store-id {store} --signer {signer} {options}");
    node.run_with(&line.split(' ').collect::<Vec<_>>(), proof.as_bytes())
}

fn items(verified: Done) -> Json {
    serde_json::from_str::<Json>(&verified.ok()).unwrap()["items"].take()
}

/// Returns two synced nodes that have a value of each type. The second serves HTTP.
async fn mesh() -> (TestNode, TestNode) {
    let (ada, mut ben) = (TestNode::up(), TestNode::new());
    ben.start_with(&["--http", "127.0.0.1:0"]);
    ada.admit(&ben);
    for line in
        ["put colour green", "counter add count -3", "set add guests ben", "set add guests ada"]
    {
        run(&ada, line).ok();
    }
    ada.run_with(&["put", "big", "-"], &BLOB).ok();
    ben.synced().await;
    (ada, ben)
}

#[tokio::test]
async fn an_untrusted_node_serves_proofs_that_a_trusted_one_has_signed() {
    let (ada, ben) = mesh().await;
    let root = document(&ada, "proof root");
    let unsigned = run(&ben, "proof get colour").ok();
    assert!(verify(&ben, &unsigned, &root, "--key colour").refused(4).contains("only 0 of"));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, root.to_string()).unwrap();
    let with_root = format!("--key colour --root {}", file.path().display());
    assert_eq!(items(verify(&ben, &unsigned, &root, &with_root))[0]["value"], "green");

    assert_eq!(document(&ada, "proof publish")["root"], root["root"]);
    ben.synced().await;
    let listing = run(&ben, "proof list").ok();
    let blob = json!({ "hash": Hash::of(&BLOB).to_string(), "length": BLOB.len(), "key": null });
    let expected = json!([
        { "key": "big", "type": "blob", "value": blob },
        { "key": "colour", "type": "register", "value": "green" },
        { "key": "count", "type": "counter", "value": -3 },
        { "key": "guests", "type": "set", "value": ["ada", "ben"] },
    ]);
    let second = document(&ben, "proof root")["signing_key"].take();
    let both = format!("--prefix= --threshold 2 --signer {}", second.as_str().unwrap());
    assert_eq!(items(verify(&ben, &listing, &root, &both)), expected);
    let absent = run(&ben, "proof get cold").ok();
    assert_eq!(items(verify(&ben, &absent, &root, "--key cold")), json!([]));
    verify(&ben, &absent, &root, "--key colour").refused(4);
    verify(&ben, &absent, &root, "--key cold --max-age 0s").refused(4);
    run(&ben, "proof get .quorate/names/x").refused(2);

    run(&ben, "put colour red").ok();
    let changed = run(&ben, "proof get colour").ok();
    verify(&ben, &changed, &root, "--key colour").refused(4);
    assert!(verify(&ben, &changed, &root, &with_root).refused(4).contains("another state"));
}

#[tokio::test]
async fn http_needs_a_token_for_the_whole_store_and_shows_a_tree_only_once_it_exists() {
    let (_ada, ben) = mesh().await;
    let http = ben.http();
    let get = |path: &str, headers: &[&str]| request(&http, "GET", path, headers, "");
    let shown = || {
        let status = run(&ben, "status").ok().contains("\nproofs ");
        let metrics = get("/metrics", &[]).body.contains("quorate_proof_tree_keys");
        [status, metrics, get("/v1/stores/main/status", &[]).body.contains("proof_tree")]
    };
    assert_eq!(shown(), [false; 3]);
    let root = get("/v1/stores/main/root", &[]).json();
    assert_eq!(shown(), [true; 3]);
    for (options, status) in
        [("a --read-only", 200), ("b --prefix co", 403), ("c --write-only", 403)]
    {
        let token = run(&ben, &format!("token create {options}")).ok();
        let header = format!("Authorization: Bearer {}", token.trim());
        for path in ["root", "proofs/colour", "proof?key=colour", "proofs?prefix=co"] {
            assert_eq!(
                get(&format!("/v1/stores/main/{path}"), &[&header]).status,
                status,
                "{path}"
            );
        }
        assert_eq!(request(&http, "POST", "/v1/stores/main/root", &[&header], "").status, 403);
    }
    let proof = get("/v1/stores/main/proofs/count", &[]).body;
    assert_eq!(items(verify(&ben, &proof, &root, "--key count"))[0]["value"], -3);
}

#[tokio::test]
async fn a_secondary_store_can_be_encrypted_pruned_and_stopped() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    run(&node, "store create vault").ok();
    run(&node, "--store vault proof root").ok();
    for line in ["store seal", "put gone 1", "put pin 1", "put pin 2", "proof root", "delete gone"]
    {
        run(&node, &format!("--store vault {line}")).ok();
    }
    node.run_with(&["--store", "vault", "put", "big", "-"], &BLOB).ok();
    run(&node, "--store vault store prune").ok();
    let http = node.http();
    let root = request(&http, "GET", "/v1/stores/vault/root", &[], "").json();
    assert_eq!(document(&node, "--store vault status")["proof_tree"]["root"], root["root"]);
    let metrics = request(&http, "GET", "/metrics", &[], "").body;
    assert!(metrics.contains("quorate_proof_tree_keys{store=\"vault\"} 2"));
    assert!(node.status()["proof_tree"].is_null());
    node.terminate();
    assert_eq!(document(&node, "--store vault proof root")["root"], root["root"]);
    let listing = run(&node, "--store vault proof list").ok();
    let listed = items(verify(&node, &listing, &root, "--prefix="));
    assert!(listed[0]["value"]["key"].is_string() && listed[1]["value"] == "2", "{listed}");
    verify(&node, &listing, &document(&node, "proof root"), "--prefix=").refused(4);
}

#[tokio::test]
async fn a_node_that_cannot_decrypt_everything_proves_nothing() {
    let (ada, ben) = (TestNode::up(), TestNode::up());
    run(&ada, "store seal --newcomers-read from-now").ok();
    run(&ada, "put secret 1").ok();
    ada.admit(&ben);
    ben.synced().await;
    assert!(run(&ben, "proof get secret").refused(4).contains("encryption keys"));
}

#[tokio::test]
async fn a_removal_takes_the_ignored_writes_out_of_the_tree() {
    let (mut ada, mut ben) = mesh().await;
    let mut cleo = TestNode::up();
    ada.admit(&cleo);
    cleo.synced().await;
    ben.synced().await;
    ada.terminate();
    run(&ada, &format!("remove {}", cleo.id)).ok();
    let root = document(&ada, "proof root");
    run(&cleo, "put colour red").ok();
    ben.until("the write arrives", |_| run(&ben, "get colour").out == "red").await;
    assert_ne!(document(&ben, "proof root")["root"], root["root"]);
    cleo.kill();
    ada.start();
    ben.until("the write is undone", |_| run(&ben, "get colour").out == "green").await;
    assert_eq!(document(&ben, "proof root")["root"], root["root"]);
    ben.terminate();
}

#[tokio::test]
async fn a_fork_takes_both_branches_out_of_the_tree() {
    let (mut ada, ben) = mesh().await;
    let root = document(&ben, "proof root");
    ada.terminate();
    let mut twin = ada.copy();
    run(&twin, "doctor --trust-disk");
    run(&twin, "put colour blue").ok();
    run(&ada, "put colour red").ok();
    ada.start();
    ben.until("the write arrives", |_| run(&ben, "get colour").out == "red").await;
    assert_ne!(document(&ben, "proof root")["root"], root["root"]);
    ada.kill();
    twin.start();
    ben.until("the fork is found", |status| status["forks"] != json!([])).await;
    assert_eq!(document(&ben, "proof root")["root"], root["root"]);
}

#[tokio::test]
async fn javascript_verifies_what_an_untrusted_node_serves() {
    if Command::new("node").arg("--version").output().is_err() {
        return crate::not_run::needs("`node`");
    }
    let (ada, ben) = mesh().await;
    let root = document(&ada, "proof publish");
    ben.synced().await;
    let test = Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients/javascript/test-proofs.js");
    let arguments = [format!("http://{}", ben.http()), root.to_string()];
    let mut node = Command::new("node");
    node.env("QUORATE_DATA", &ben.data).arg(test).args(arguments);
    Done::of(&node.output().unwrap()).ok();
}
