//! Access tokens: creation, scopes, and validity on every member.

use crate::http::{Answer, request};
use crate::process::TestNode;

const KEYS: &str = "/v1/stores/main/keys";

/// Starts a node that serves HTTP, with verbose logging.
fn place() -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0", "-vv"]);
    node
}

fn token(node: &TestNode, args: &[&str]) -> String {
    node.run(&[&["token", "create"], args].concat()).ok().trim().to_owned()
}

fn ask(node: &TestNode, token: &str, method: &str, path: &str, body: &str) -> Answer {
    let bearer = format!("Authorization: Bearer {token}");
    let answer = request(&node.http(), method, path, &[&bearer], body);
    assert!(!answer.body.contains(token), "a token in an answer: {answer:?}");
    answer
}

#[test]
fn a_token_is_limited_to_its_scope() {
    let node = place();
    for key in ["a/1", "a/2", "b/1"] {
        node.run(&["put", key, key]).ok();
    }
    let part = token(&node, &["part", "--prefix", "a/"]);
    let reader = token(&node, &["reader", "--read-only"]);
    let status = |token: &str, method: &str, path: &str| {
        ask(&node, token, method, &format!("/v1/stores/main/{path}"), "new").status
    };
    let listed = |token: &str, query: &str| {
        let page = ask(&node, token, "GET", &format!("{KEYS}{query}"), "").json();
        let items = page["items"].as_array().unwrap().iter();
        items.map(|item| item["key"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(status(&part, "GET", "keys/a/1"), 200);
    assert_eq!(status(&part, "PUT", "keys/a/3"), 200);
    for beyond in ["keys/b/1", "keys/a", "key?key=b/1", "key?key_hex=622f31"] {
        for method in ["GET", "PUT", "DELETE"] {
            assert_eq!(status(&part, method, beyond), 403, "{method} {beyond}");
        }
    }
    assert_eq!(status(&reader, "GET", "keys/b/1"), 200);
    assert_eq!(status(&reader, "PUT", "keys/b/1"), 403);
    assert_eq!(status(&reader, "DELETE", "keys/b/1"), 403);
    assert_eq!(listed(&part, ""), ["a/1", "a/2", "a/3"]);
    assert_eq!(listed(&part, "?prefix=a/2"), ["a/2"]);
    assert_eq!(status(&part, "GET", "keys?prefix=b"), 403);
    // Only the node's own user can read the token records.
    let whole = token(&node, &["whole"]);
    assert_eq!(listed(&whole, ""), ["a/1", "a/2", "a/3", "b/1"]);
    for hidden in ["keys?prefix=.quorate/", "keys/.quorate/tokens/x", "key?key=.quorate/tokens/x"] {
        assert_eq!(status(&whole, "GET", hidden), 403, "{hidden}");
    }
    assert_eq!(status(&whole, "PUT", "keys/.quorate/tokens/x"), 403);
    assert_eq!(node.run(&["list"]).ok().lines().count(), 4);
    assert_eq!(node.run(&["list", ".quorate/"]).ok().lines().count(), 3);
    let own = request(&node.http(), "GET", &format!("{KEYS}?prefix=.quorate/"), &[], "");
    assert_eq!(own.json()["items"].as_array().unwrap().len(), 3);
    assert!([part, reader, whole].iter().all(|token| !own.body.contains(token)), "only hashes");
}

#[test]
fn invalid_tokens_are_rejected_with_a_reason() {
    let node = place();
    let good = token(&node, &["good"]);
    let why = |token: &str| {
        let answer = ask(&node, token, "GET", KEYS, "");
        assert_eq!(answer.status, 401, "{answer:?}");
        assert!(answer.header("www-authenticate").unwrap().contains("invalid_token"));
        answer.json()["detail"].as_str().unwrap().to_owned()
    };
    assert_eq!(ask(&node, &good, "GET", KEYS, "").status, 200);
    let by_name = ["Host: db1.example", &format!("Authorization: Bearer {good}")];
    assert_eq!(request(&node.http(), "GET", KEYS, &by_name, "").status, 200);
    assert!(why("letmein").contains("malformed or incomplete"));
    let (id, secret) = good[4..].split_once('_').unwrap();
    let wrong: String = secret.chars().rev().collect();
    assert!(why(&format!("qrt_{id}_{wrong}")).contains("the secret does not match"));
    assert!(why(&format!("qrt_00000000_{secret}")).contains("does not know the token"));
    assert!(why(&token(&node, &["short", "--expires", "1ms"])).contains("expired on"));
    // A liveness probe with an invalid token must not cause a restart.
    assert_eq!(ask(&node, "letmein", "GET", "/livez", "").status, 200);

    let in_url = format!("{KEYS}?token={good}");
    let spoilt = request(&node.http(), "GET", &in_url, &[], "");
    assert_eq!(spoilt.status, 400);
    assert!(spoilt.body.contains("no longer secret") && !spoilt.body.contains(secret));
    node.run(&["token", "revoke", id]).ok();
    assert!(why(&good).contains("revoked"));
    node.run(&["token", "revoke", id]).refused(3);
    assert!(!node.log().contains(secret), "a token in the log");
}

#[test]
fn a_token_is_rate_limited() {
    let node = place();
    let slow = token(&node, &["slow", "--rate", "2/h"]);
    let statuses = [(); 3].map(|()| ask(&node, &slow, "GET", KEYS, "").status);
    assert_eq!(statuses, [200, 200, 429]);
    let refused = ask(&node, &slow, "GET", KEYS, "");
    let wait_s: u64 = refused.header("retry-after").unwrap().parse().unwrap();
    assert!((1..=1_800).contains(&wait_s), "{refused:?}");
    assert_eq!(node.run(&["token", "create", "x", "--rate", "often"]).code, 2);
}

#[tokio::test]
async fn every_member_takes_a_token_until_it_is_revoked() {
    let (ada, mut ben) = (place(), TestNode::new());
    ben.start_with(&["--http", "127.0.0.1:0"]);
    ada.admit(&ben);
    let shared = token(&ada, &["shared"]);
    ben.synced().await;
    assert_eq!(ask(&ben, &shared, "PUT", "/v1/stores/main/keys/a", "1").status, 200);
    let listed = ben.run(&["token", "list", "--json"]).ok();
    assert!(listed.contains("\"name\":\"shared\"") && !listed.contains(&shared));
    ben.run(&["token", "revoke", &shared]).ok();
    ada.synced().await;
    assert_eq!(ask(&ada, &shared, "GET", KEYS, "").status, 401);
    assert!(ada.run(&["token", "list"]).ok().contains("no tokens"));
}

#[tokio::test]
async fn an_admin_token_administers_only_its_own_node_and_is_audited_by_name() {
    let [ada, ben] = [place(), place()];
    ada.admit(&ben);
    let tokens = "/v1/stores/main/tokens";
    let admin = token(&ada, &["alice", "--admin"]);
    let id = admin.split('_').nth(1).unwrap();
    let bearer = format!("Authorization: Bearer {admin}");
    let headers = [bearer.as_str(), "Content-Type: application/json"];
    let created = request(&ada.http(), "POST", tokens, &headers, r#"{"name":"made"}"#);
    assert_eq!(created.status, 200, "{created:?}");
    let audit = ada.run(&["audit"]).ok();
    assert!(audit.lines().any(|it| it.contains("made") && it.contains(" alice")), "{audit}");
    assert_eq!(ask(&ada, &token(&ada, &["plain"]), "GET", tokens, "").status, 403);

    ben.synced().await;
    let refused = ask(&ben, &admin, "GET", tokens, "");
    assert!(refused.body.contains("only on the node that created it"), "{refused:?}");
    ben.run(&["token", "revoke", id]).ok();
    ben.synced().await;
    assert_eq!(ask(&ada, &admin, "GET", tokens, "").status, 401);

    let outdated = token(&ada, &["bob", "--admin"]);
    ada.run(&["key", "rotate"]).ok();
    assert_eq!(ask(&ada, &outdated, "GET", tokens, "").status, 401);
    token(&ada, &["carol", "--admin"]);
    let listed = ada.run(&["token", "list"]).ok();
    let invalid: Vec<&str> = listed.lines().filter(|it| it.contains("invalid here")).collect();
    assert!(matches!(invalid[..], [only] if only.contains(" bob ")), "{listed}");
}
