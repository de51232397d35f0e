//! Node-level procedures and reports cover every store: restores, `--trust-disk`, `sync`, leaving, `doctor`, `/readyz`.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{until, until_done};
use crate::disk::with_file_size_limit;
use crate::http::request;
use crate::process::{TestNode, packages};

const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];

fn orders<'a>(args: &[&'a str]) -> Vec<&'a str> {
    [&["--store", "orders"], args].concat()
}

/// Two running members. The first has founded the store `orders`, in which `k` is `old`.
async fn pair() -> (TestNode, TestNode) {
    let (ada, ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    ada.run(&["store", "create", "orders"]).ok();
    ada.run(&orders(&["put", "k", "old"])).ok();
    until(&ben, &orders(&["get", "k"]), "old").await;
    ada.synced().await;
    (ada, ben)
}

fn shell(script: &str, data: &Path) {
    let status =
        Command::new("sh").args(["-ec", script]).current_dir(data.parent().unwrap()).status();
    assert!(status.unwrap().success(), "{script}");
}

/// Takes a disk image of a stopped node: links keep the inodes, and a copy keeps the bytes.
fn take_image(node: &TestNode) {
    shell("cp -a data bytes; cp -al data inodes", &node.data);
}

fn roll_back(node: &TestNode) {
    let script = r#"(cd bytes; find . -type f | while read -r f; do cat "$f" >"../inodes/$f"; done)
        rm -r data; mv inodes data"#;
    shell(script, &node.data);
}

/// Stops both nodes, and rolls back the disk of `ada` to before it wrote `new`.
async fn lose_a_write(ada: &mut TestNode, ben: &mut TestNode) {
    ada.terminate();
    take_image(ada);
    ada.start();
    until(ada, &orders(&["put", "k", "new"]), "").await;
    until(ben, &orders(&["get", "k"]), "new").await;
    ada.terminate();
    ben.terminate();
    roll_back(ada);
}

fn readiness(node: &TestNode, query: &str) -> (u16, String) {
    let answer = request(&node.http(), "GET", &format!("/readyz{query}"), &[], "");
    (answer.status, answer.body)
}

fn metrics(node: &TestNode) -> String {
    request(&node.http(), "GET", "/metrics", &[], "").body
}

#[tokio::test]
async fn a_founder_restored_from_its_key_gets_its_store_back() {
    let (mut ada, ben) = pair().await;
    ada.terminate();
    shell("mv data lost; mkdir -m 700 data; mv lost/identity.key data", &ada.data);
    ada.start();
    ben.admit(&ada);
    until(&ada, &orders(&["get", "k"]), "old").await;
    until(&ada, &orders(&["put", "k", "new"]), "").await;
    until(&ben, &orders(&["get", "k"]), "new").await;
    ada.until("the restore is over", |_| !ada.data.join("restored").exists()).await;
    ben.run(&["doctor"]).ok();
}

#[tokio::test]
async fn a_store_does_not_read_as_empty_after_the_loss_of_all_stores() {
    let (mut ada, mut ben) = pair().await;
    ada.terminate();
    ben.terminate();
    fs::remove_dir_all(ben.data.join("stores")).unwrap();
    ben.start();
    until_done(&ben, &orders(&["list"]), |done| done.code == 6).await;
    ada.start();
    until(&ben, &orders(&["get", "k"]), "old").await;
    until(&ben, &orders(&["put", "k", "new"]), "").await;
}

#[tokio::test]
async fn deleting_the_instance_file_protects_every_store() {
    let (mut ada, mut ben) = pair().await;
    lose_a_write(&mut ada, &mut ben).await;
    fs::remove_file(ada.data.join("instance")).unwrap();
    assert!(ada.run(&orders(&["put", "k", "fork"])).refused(4).contains("old backup"));
    ada.start_with(&HTTP);
    ada.run(&orders(&["put", "k", "fork"])).refused(4);
    let (status, text) = readiness(&ada, "");
    assert!(status == 503 && text.contains("2 of 2 stores (restored"), "{text}");
    assert_eq!(readiness(&ada, "?exclude=writes").0, 200);
    ben.start();
    until(&ada, &orders(&["get", "k"]), "new").await;
    until(&ada, &orders(&["put", "k", "newer"]), "").await;
    ada.until("it is ready", |_| readiness(&ada, "").0 == 200).await;
}

#[tokio::test]
async fn a_rollback_found_in_one_store_stops_writes_in_the_others() {
    let (mut ada, mut ben) = pair().await;
    ada.run(&["store", "create", "private", "--for", &ada.id]).ok();
    lose_a_write(&mut ada, &mut ben).await;
    ben.start();
    ada.start();
    until(&ada, &orders(&["get", "k"]), "new").await;
    until_done(&ada, &["--store", "private", "put", "k", "v"], |done| done.code == 4).await;
}

#[tokio::test]
async fn a_forked_secondary_store_fails_every_report_until_it_is_archived() {
    let (mut ada, mut ben) = pair().await;
    lose_a_write(&mut ada, &mut ben).await;
    ada.run(&orders(&["put", "k", "fork"])).ok();
    ben.start();
    ada.start_with(&HTTP);
    ada.until("the fork is reported", |_| readiness(&ada, "").1.contains("forked")).await;
    assert!(metrics(&ada).contains("quorate_writes_refused{store=\"orders\"} 1\n"));
    until_done(&ben, &["doctor"], |done| done.code == 1 && done.out.contains("orders: forks"))
        .await;
    ada.terminate();
    let doctor = ada.run(&["doctor"]);
    assert!(
        doctor.code == 1 && doctor.out.contains("orders: writes: this node has forked"),
        "{doctor:?}"
    );
    assert!(ada.status()["stores"][0]["write_refusal"].is_string());
    ada.start_with(&HTTP);
    until(&ben, &["store", "archive", "orders"], "").await;
    ada.until("it is ready", |_| readiness(&ada, "").0 == 200).await;
}

#[test]
fn trusting_the_disk_covers_every_store_whether_the_node_runs_or_not() {
    let mut node = TestNode::up();
    node.run(&["store", "create", "orders"]).ok();
    node.run(&orders(&["put", "k", "old"])).ok();
    node.terminate();
    for runs in [false, true] {
        let mut copy = node.copy();
        if runs {
            // Simulate a copy tool that follows symlinks.
            shell("mv data original; cp -rL original data; chmod -R go= data", &copy.data);
            copy.start();
        }
        copy.run(&["doctor", "--trust-disk"]).ok();
        if runs {
            copy.kill();
        }
        copy.run(&orders(&["put", "k", "new"])).ok();
        assert!(copy.data.join("stores/orders").is_symlink());
    }
}

#[tokio::test]
async fn trusting_the_disk_leaves_out_a_store_that_has_not_come_back() {
    let (mut ada, mut ben) = pair().await;
    ben.terminate();
    ada.terminate();
    fs::remove_dir_all(ada.data.join("stores")).unwrap();
    assert!(ada.run(&["doctor"]).out.contains("its directory is missing"));
    ada.start();
    let doctor = ada.run(&["doctor", "--trust-disk"]);
    assert!(doctor.code == 1 && doctor.out.contains("orders was not trusted"), "{doctor:?}");
    ben.start();
    until(&ada, &orders(&["put", "other", "v"]), "").await;
    assert_eq!(ada.run(&orders(&["get", "k"])).ok(), "old");
}

#[tokio::test]
async fn a_node_leaves_only_after_its_writes_to_every_store_are_elsewhere() {
    let (ada, mut ben) = pair().await;
    ben.terminate();
    ben.run(&orders(&["put", "k", "last"])).ok();
    let leave = ["remove", &ben.id.clone(), "--leave"].map(str::to_owned);
    assert!(ben.run(&leave).refused(4).contains("`orders`"));
    ben.start();
    ben.until("it has left", |_| ben.run(&leave).code == 0).await;
    until(&ada, &orders(&["status"]), "removed").await;
    assert_eq!(ada.run(&orders(&["get", "k"])).ok(), "last");
}

#[tokio::test]
async fn sync_fails_while_a_store_reaches_none_of_its_members() {
    let ((ada, _ben), away) = (pair().await, TestNode::new());
    ada.run(&["invite", &away.id]).ok();
    ada.run(&["store", "create", "plans", "--for", &away.id]).ok();
    assert!(ada.run(&["sync", "--wait", "2"]).refused(5).contains("`plans` is not synced"));
}

#[tokio::test]
async fn a_secondary_store_whose_disk_fails_is_reported() {
    let mut node = TestNode::new();
    node.start_as(|mut up| {
        up.args(HTTP);
        with_file_size_limit(up, 6 << 20)
    });
    node.run(&["store", "create", "orders"]).ok();
    assert_eq!(readiness(&node, "").0, 200);
    assert_ne!(node.run_with(&orders(&["import", "-"]), packages(30_000).as_bytes()).code, 0);
    node.until("it is not ready", |_| readiness(&node, "").0 == 503).await;
    assert_eq!(node.run(&["doctor"]).code, 1);
    node.run(&["put", "k", "v"]).ok();
}

#[tokio::test]
async fn a_mirror_is_ready_although_it_takes_no_writes() {
    let (ada, mut mirror) = (TestNode::up(), TestNode::new());
    ada.run(&["store", "create", "orders"]).ok();
    mirror.start_with(&HTTP);
    let ticket = ada.run(&["invite", "--mirror", &mirror.id, "--plaintext"]).ok();
    mirror.run(&["join", ticket.trim()]).ok();
    mirror.until("it is a mirror", |status| status["standing"] == "mirror").await;
    assert_eq!(readiness(&mirror, "").0, 200);
    until(&mirror, &["doctor", "--strict"], "is a mirror").await;
}

#[tokio::test]
async fn a_store_whose_directory_is_lost_does_not_read_as_empty() {
    let (mut ada, mut ben) = pair().await;
    ben.terminate();
    ada.terminate();
    fs::remove_dir_all(ada.data.join("stores/orders").canonicalize().unwrap()).unwrap();
    ada.start();
    ada.until("the store is incomplete", |_| ada.run(&orders(&["list"])).code == 6).await;
    ada.run(&orders(&["proof", "get", "k"])).refused(6);
    ben.start();
    until(&ada, &orders(&["put", "other", "v"]), "").await;
    assert_eq!(ada.run(&orders(&["get", "k"])).ok(), "old");
}
