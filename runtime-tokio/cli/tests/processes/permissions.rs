//! Write-only tokens, cross-origin requests, batches, and the confirmation of destructive routes.

use crate::http::{STRANGER, request};
use crate::process::TestNode;

const KEYS: &str = "/v1/stores/main/keys";
const BATCH: &str = "/v1/stores/main/batch";

fn start(options: &[&str]) -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&[&["--http", "127.0.0.1:0"], options].concat());
    node
}

fn bearer(node: &TestNode, options: &[&str]) -> String {
    let token = node.run(&[&["token", "create", "test"], options].concat()).ok();
    format!("Authorization: Bearer {}", token.trim())
}

#[test]
fn a_write_only_token_learns_no_value() {
    let node = start(&[]);
    node.run(&["cluster", "init"]).ok();
    node.run(&["put", "a", "hush"]).ok();
    node.run(&["reg", "put", "a", "hush"]).ok();
    node.run(&["counter", "add", "n", "4711"]).ok();
    let token = bearer(&node, &["--write-only"]);
    let send = |method, path: &str, body| request(&node.http(), method, path, &[&token], body);
    let document = send("GET", "/v1/openapi.json", "").json();
    for (path, operations) in document["paths"].as_object().unwrap() {
        if !operations["get"]["security"].is_null() {
            let path = path.replace("{store}", "main").replace(['{', '}'], "");
            assert_eq!(send("GET", &path, "").status, 403, "{path}");
        }
    }
    for txn in [
        r#"{"then": [{"get": {"key": "a"}}]}"#,
        r#"{"compare": [{"key": "a", "subject": {"value": "i"}, "relation": "<"}]}"#,
    ] {
        assert_eq!(send("POST", "/v1/registry/txn", txn).status, 403, "{txn}");
    }
    let counted = send("POST", "/v1/stores/main/counters/n", r#"{"add": 1}"#);
    assert_eq!((counted.status, &counted.body[..]), (204, ""));
    assert_eq!(send("PUT", &format!("{KEYS}/b"), "21").status, 200);
    assert_eq!(send("GET", "/console/status", "").status, 403);
    assert_eq!(node.run(&["get", "n"]).ok().trim(), "4712");
}

#[test]
fn a_listed_origin_needs_a_token() {
    let node = start(&["--http-origin", "https://app.example/"]);
    node.run(&["store", "create", "other"]).ok();
    let (token, listed) = (bearer(&node, &[]), "Origin: https://app.example");
    let send = |method, path, headers: &[&str]| {
        let response = request(&node.http(), method, path, headers, "");
        (response.status, response.header("access-control-allow-origin").is_some())
    };
    let preflight = "Access-Control-Request-Method: PUT";
    assert_eq!(send("OPTIONS", "/v1/stores/other/keys/a", &[listed, preflight]), (200, true));
    assert!(!send("OPTIONS", KEYS, &["Origin: https://app.example.evil", preflight]).1);
    assert_eq!(send("GET", KEYS, &[listed, &token]), (200, true));
    assert_eq!(send("GET", KEYS, &[listed, STRANGER]), (401, true));
    assert_eq!(send("GET", "/v1/stores/none/keys", &[listed, &token]), (404, true));
}

#[test]
fn a_batch_is_all_or_nothing() {
    let node = start(&[]);
    node.run(&["batch", "put a/1 'two words'", "counter add a/n 2", "set add a/s x"]).ok();
    let before = node.run(&["export"]).ok();
    assert!(before.contains("two words") && before.lines().count() == 3, "{before}");
    node.run(&["batch", "put a/1 changed", "set add a/n x"]).refused(4);
    assert!(node.run(&["batch", "put a/1 changed", "put a/2"]).refused(2).contains("change 2"));
    let token = bearer(&node, &["--prefix", "a/"]);
    let send = |key: &str| {
        let changes = format!(
            r#"{{"changes": [{{"delete": {{"key": "a/1"}}}}, {{"put": {{"key": "{key}", "value": ""}}}}]}}"#
        );
        request(&node.http(), "POST", BATCH, &[&token], &changes).status
    };
    assert_eq!(send("b/2"), 403);
    assert_eq!(node.run(&["export"]).ok(), before);
    assert_eq!(send("a/2"), 200);
    node.run(&["get", "a/1"]).refused(3);
    node.run(&["get", "a/2"]).ok();
}

#[test]
fn a_destructive_route_needs_confirmation() {
    let node = start(&[]);
    let send = |method, path| request(&node.http(), method, path, &[], "");
    assert_eq!(send("POST", "/v1/cluster").status, 200);
    assert_eq!(send("DELETE", "/v1/cluster").status, 409);
    assert!(send("GET", "/v1/cluster").json()["cluster"].is_string());
    assert_eq!(send("DELETE", "/v1/cluster?yes=true").status, 200);
    assert_eq!(send("POST", "/v1/cluster").status, 200);
}

#[test]
fn a_mirror_starts_from_its_settings_file() {
    let mut node = TestNode::new();
    std::fs::write(node.data.join("quorate.toml"), "mirror = true\nmirror_quota = '70MB'").unwrap();
    node.start();
    assert!(node.run(&["mirror", "status", "--json"]).ok().contains(r#""quota_bytes":70000000"#));
}
