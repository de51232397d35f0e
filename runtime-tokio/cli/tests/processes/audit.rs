//! The replicated audit log.

use serde_json::Value as Json;

use crate::cluster::three;
use crate::http::request;
use crate::process::TestNode;
use crate::stores::{until, until_done};

fn records(node: &TestNode, filters: &[&str]) -> Vec<Json> {
    let lines = node.run(&[&["audit", "--json"], filters].concat()).ok();
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn records_survive_their_node_and_contain_no_secret() {
    let mut nodes = three();
    let token = nodes[0].run(&["token", "create", "sensor"]).ok();
    nodes[0].run(&["invite", token.trim()]).refused(2);
    for node in &nodes[1..] {
        until(node, &["audit", "--failed"], "invite [redacted]").await;
    }
    let elections = records(&nodes[1], &["--action", "elect"]).len();
    let status: Json =
        serde_json::from_str(&nodes[1].run(&["cluster", "status", "--json"]).ok()).unwrap();
    let first = nodes[0].id.clone();
    nodes.sort_by_key(|node| status["leader"] != node.id);
    nodes[0].kill();
    until_done(&nodes[1], &["audit", "--action", "elect"], |it| it.out.lines().count() > elections)
        .await;
    let [created] = &records(&nodes[1], &["--action", "create token", "--node", &first])[..] else {
        panic!("the token has one record");
    };
    assert!(created["subject"].as_str().unwrap().ends_with("sensor"), "{created}");
    assert!(created["actor"].as_str().unwrap().starts_with("uid "), "{created}");
    assert_eq!((&created["source"], &created["outcome"]), (&"command".into(), &"succeeded".into()));
    assert_eq!(records(&nodes[1], &["--action", "make cluster"]).len(), 1);
    assert!(!nodes[1].run(&["audit", "--json"]).ok().contains(&token.trim()[13..]));
}

#[test]
fn a_record_has_the_request_id_and_returns_from_a_backup() {
    let (mut node, mut new) = (TestNode::new(), TestNode::new());
    node.run(&["token", "create", "offline"]).ok();
    node.start_with(&["--http", "127.0.0.1:0"]);
    let made = request(&node.http(), "POST", "/v1/cluster", &["X-Request-Id: change-17"], "");
    assert_eq!(made.header("x-request-id"), Some("change-17"));
    let found = request(&node.http(), "GET", "/v1/audit?request_id=change-17", &[], "").json();
    assert_eq!((found.as_array().unwrap().len(), &found[0]["action"]), (1, &"make cluster".into()));
    assert_eq!(records(&node, &["--limit", "1"]).len(), 1);

    let backup = tempfile::tempdir().unwrap();
    let location = backup.path().to_str().unwrap();
    node.backup(&["create", location]).ok();
    new.start();
    new.backup(&["restore", location]).ok();
    assert_eq!(records(&new, &["--subject", "offline", "--node", &node.id]).len(), 1);
}

#[tokio::test]
async fn expired_days_are_deleted_and_a_torn_line_is_skipped() {
    let mut node = TestNode::new();
    node.run(&["token", "create", "first"]).ok();
    let today = std::fs::read_dir(node.data.join("audit")).unwrap().next().unwrap().unwrap().path();
    let old = node.data.join("audit/2020-01-01.jsonl");
    // The retention counts from the third newest day.
    let newer =
        ["2021-01-01", "2021-01-02"].map(|day| node.data.join(format!("audit/{day}.jsonl")));
    newer.iter().chain([&old]).for_each(|file| _ = std::fs::copy(&today, file).unwrap());
    std::fs::write(&today, std::fs::read_to_string(&today).unwrap() + r#"{"id":"00"#).unwrap();
    node.start();
    node.run(&["token", "create", "second"]).ok();
    until_done(&node, &["audit"], |_| !old.exists()).await;
    newer.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    assert_eq!(records(&node, &["--action", "create token"]).len(), 2);
}

#[test]
fn denials_are_recorded_once_and_rejected_words_are_abbreviated() {
    let (mut node, secret) = (TestNode::new(), "5e".repeat(32));
    node.start_with(&["--http", "127.0.0.1:0"]);
    let token = node.run(&["token", "create", "probe", "--prefix", "mine/"]).ok();
    let bearer = format!("Authorization: Bearer {}", token.trim());
    for (method, path) in [("POST", "/v1/cluster"), ("PUT", "/v1/stores/main/keys/other")].repeat(2)
    {
        assert_eq!(request(&node.http(), method, path, &[&bearer], "").status, 403);
    }
    let denied = records(&node, &["--failed", "--actor", &format!("token {}", &token[4..12])]);
    let subjects: Vec<_> = denied.iter().map(|it| it["subject"].as_str().unwrap()).collect();
    assert_eq!(subjects, ["initCluster", "putKey"]);

    for command in [["token", "revoke"], ["cluster", "add"], ["node", "cordon"]] {
        node.run(&[command[0], command[1], &secret]);
    }
    let all = node.run(&["audit", "--json"]).ok();
    assert!(all.contains("5e5e5e5e5e…") && !all.contains(&secret), "{all}");
}

#[test]
fn a_record_names_its_store_and_its_join_token() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["store", "create", "orders"]).ok();
    node.run(&["--store", "orders", "token", "create", "shop"]).ok();
    assert_eq!(records(&node, &["--subject", "shop in store orders"]).len(), 1);
    let created = node.run(&["--json", "join-token", "create"]).ok();
    let created: Json = serde_json::from_str(&created).unwrap();
    assert_eq!(records(&node, &["--subject", created["id"].as_str().unwrap()]).len(), 1);
}

#[tokio::test]
async fn a_lost_file_is_reported_whether_the_node_runs_or_not() {
    let mut node = TestNode::up();
    for (count, is_stopped) in [(1, false), (2, true)] {
        for _ in 0..4 {
            node.run(&["scrub"]).ok();
        }
        if is_stopped {
            node.terminate();
        }
        let folder = node.data.join("audit");
        std::fs::rename(folder, node.data.with_extension(format!("lost-{count}"))).unwrap();
        if is_stopped {
            node.start();
        }
        until(&node, &["audit", "--action", "repair damage"], "deleted or truncated").await;
    }
}
