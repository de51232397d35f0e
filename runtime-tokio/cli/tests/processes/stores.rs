//! Secondary stores: declared once, replicated to every member, with separate data and the mesh's
//! membership.

mod recovery;

use std::fs;
use std::time::{Duration, Instant};

use crate::http::request;
use crate::process::{Done, TestNode};

/// Timeout for a polled condition, generous for busy machines.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command until it prints `wanted`.
pub(crate) async fn until(node: &TestNode, args: &[&str], wanted: &str) {
    until_done(node, args, |done| done.code == 0 && done.out.contains(wanted)).await;
}

pub(crate) async fn until_done(node: &TestNode, args: &[&str], wanted: impl Fn(&Done) -> bool) {
    let started_at = Instant::now();
    loop {
        let done = node.run(args);
        if wanted(&done) {
            return;
        }
        assert!(started_at.elapsed() < TIMEOUT, "{args:?} still ends with {done:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_secondary_store_replicates_to_every_member_independently() {
    let (mut ada, mut ben) = (TestNode::up(), TestNode::up());
    ada.run(&["store", "create", "orders"]).ok();
    ada.run(&["--store", "orders", "put", "17", "paid"]).ok();
    ada.run(&["put", "17", "main"]).ok();
    // Ben learns of the first store on joining, and of the second after a restart.
    ada.admit(&ben);
    until(&ben, &["--store", "orders", "get", "17"], "paid").await;
    until(&ben, &["get", "17"], "main").await;
    ben.kill();
    ada.run(&["store", "create", "stock"]).ok();
    ada.run(&["--store", "stock", "counter", "add", "apples", "5"]).ok();
    ben.start();
    until(&ben, &["--store", "stock", "get", "apples"], "5").await;
    until(&ben, &["--store", "stock", "counter", "add", "apples", "2"], "").await;
    until(&ada, &["--store", "stock", "get", "apples"], "7").await;
    ada.run(&["--store", "stock", "get", "17"]).refused(3);

    // Commands can open a secondary store without a running node.
    ada.terminate();
    assert_eq!(ada.run(&["--store", "stock", "get", "apples"]).ok(), "7\n");
    ada.start();
    ada.run(&["store", "archive", "orders"]).ok();
    until_done(&ben, &["--store", "orders", "get", "17"], |done| done.code == 3).await;
    until(&ben, &["store", "list"], "archived").await;
    let archived = fs::read_dir(ben.data.join("stores")).unwrap();
    let names = archived.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let archived = names.into_iter().find(|name| name.starts_with("orders~archived")).unwrap();
    assert_eq!(ben.run(&["--store", &archived, "get", "17"]).ok(), "paid");
    assert!(ben.run(&["--store", &archived, "put", "17", "late"]).refused(4).contains("archived"));
    ada.run(&["store", "create", "orders"]).ok();
    ada.run(&["--store", "orders", "get", "17"]).refused(3);
}

#[tokio::test]
async fn in_sync_means_all_stores_and_a_damaged_one_is_fetched_or_reported() {
    let (ada, mut ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    ada.run(&["store", "create", "big"]).ok();
    until(&ben, &["--store", "big", "put", "first", "1"], "").await;
    ben.run(&["store", "create", "own", "--for", &ben.id]).ok();
    ben.terminate();
    ben.run_with(&["--store", "big", "import", "-", "--value", "n"], rows(5_000).as_bytes()).ok();
    ben.start();
    until(&ben, &["sync"], "in sync").await;
    ben.kill();
    assert_eq!(ada.run(&["--store", "big", "list"]).ok().lines().count(), 5_001);
    for store in ["big", "own"] {
        std::fs::write(ben.data.join("stores").join(store).join("log.redb"), "no log").unwrap();
    }
    ben.start();
    until(&ben, &["--store", "big", "put", "first", "2"], "").await;
    assert_eq!(ben.run(&["--store", "big", "list"]).ok().lines().count(), 5_001);
    assert!(ben.run(&["doctor"]).out.contains("cannot be opened on this node: own"));
    assert_ne!(ben.run(&["doctor"]).code, 0);
}

fn rows(count: usize) -> String {
    (0..count).map(|n| format!("{{\"key\":\"k{n}\",\"n\":{n}}}\n")).collect()
}

#[tokio::test]
async fn a_removed_member_cannot_write_to_a_store_that_it_created() {
    let (mut ada, ben, cai) = (TestNode::new(), TestNode::up(), TestNode::up());
    ada.start_with(&["--http", "127.0.0.1:0"]);
    ada.admit(&ben);
    ada.admit(&cai);
    until(&ben, &["store", "create", "plans"], "").await;
    ben.run(&["--store", "plans", "put", "k", "before"]).ok();
    for other in [&ada, &cai] {
        until(other, &["--store", "plans", "get", "k"], "before").await;
        until(other, &["--store", "plans", "put", "mine", &other.id], "").await;
    }
    ada.run(&["remove", &ben.id]).ok();
    for other in [&ada, &cai] {
        until_done(other, &["--json", "--store", "plans", "status"], |done| {
            let status: serde_json::Value = serde_json::from_str(&done.out).unwrap();
            let members = status["members"].as_array().unwrap().iter();
            let mut removed = members.filter(|member| member["state"] == "removed");
            removed.any(|member| member["node"] == ben.id.as_str())
        })
        .await;
        other.run(&["--store", "plans", "put", "k", "after"]).ok();
    }
    // Both nodes may have recorded where Ben's chain ends, which is not shown as a conflict.
    let conflicts = &request(&ada.http(), "GET", "/console/status", &[], "").json()["conflicts"];
    assert_eq!([&conflicts["main"]["count"], &conflicts["plans"]["count"]], [0, 0]);
    // The removed node refuses writes, because no member would accept them.
    until_done(&ben, &["--store", "plans", "put", "k", "mine alone"], |done| done.code == 4).await;
}

#[tokio::test]
async fn a_restricted_store_is_hidden_from_other_members() {
    let (ada, ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    ada.run(&["store", "create", "secrets", "--for", &ada.id]).ok();
    ada.run(&["store", "create", "shared"]).ok();
    ada.run(&["--store", "secrets", "put", "k", "v"]).ok();
    until(&ben, &["store", "list"], "shared").await;
    assert!(!ben.run(&["store", "list"]).ok().contains("secrets"));
    ben.run(&["--store", "secrets", "get", "k"]).refused(3);
    for bad in ["main", "a/b", "..", "Ü", ""] {
        ada.run(&["store", "create", bad]).refused(2);
    }
    ada.run(&["store", "create", "shared"]).refused(4);
    ada.run(&["store", "create", "typo", "--for", &"0".repeat(64)]).refused(3);
    assert!(ada.run(&["store", "archive", "main"]).refused(4).contains("main store"));
    ada.run(&["--store", "shared", "invite", &ben.id]).refused(2);
}

#[tokio::test]
async fn a_store_is_served_over_http_with_tokens_of_its_own() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    node.run(&["store", "create", "orders"]).ok();
    let send = |method: &str, path: &str, headers: &[&str], body: &str| {
        request(&node.http(), method, path, headers, body)
    };
    assert_eq!(send("PUT", "/v1/stores/orders/keys/a/b", &[], "hello").status, 200);
    assert_eq!(send("GET", "/v1/stores/orders/keys/a/b", &[], "").body, "hello");
    assert_eq!(send("GET", "/v1/stores/main/keys/a/b", &[], "").status, 404);
    assert_eq!(send("GET", "/v1/stores/none/keys/a/b", &[], "").status, 404);
    let stores = send("GET", "/v1/stores", &[], "").json();
    assert_eq!(stores["stores"].as_array().unwrap().len(), 2);
    let token = node.run(&["--store", "orders", "token", "create", "shop"]).ok();
    let bearer = format!("Authorization: Bearer {}", token.trim());
    let status =
        |store: &str| send("GET", &format!("/v1/stores/{store}/keys/a/b"), &[&bearer], "").status;
    assert_eq!((status("orders"), status("main")), (200, 401));
    node.run(&["store", "archive", "orders"]).ok();
    // The store is closed asynchronously.
    while send("GET", "/v1/stores/orders/keys/a/b", &[], "").status == 200 {}
    let archived = send("GET", "/v1/stores/orders/keys/a/b", &[], "");
    assert_eq!(archived.status, 410);
    assert!(archived.body.contains("`quorate --store orders~archived-"), "{}", archived.body);
}
