//! The registry over HTTP: keys, transactions and locks. Leases outlast every test, so nothing
//! depends on timing.

use std::thread;

use serde_json::{Value as Json, json};

use crate::http::{Answer, request};
use crate::process::TestNode;

const KEYS: &str = "/v1/registry/keys";
const LEASE: &str = "{\"ttl_ms\": 600000}";

/// Starts a single-node cluster that serves HTTP.
fn place() -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    node.run(&["cluster", "init"]).ok();
    node
}

fn number(answer: &Answer, name: &str) -> u64 {
    answer.json()[name].as_u64().unwrap_or_else(|| panic!("`{name}` in {answer:?}"))
}

#[test]
fn keys_have_revisions_that_conditions_name() {
    let node = place();
    let http = node.http();
    let send = |method: &str, path: &str, headers: &[&str], body: &str| {
        request(&http, method, &format!("/v1/registry/{path}"), headers, body)
    };
    let put = send("PUT", "keys/a/b", &["If-None-Match: *"], "<b>");
    assert_eq!(put.status, 200, "{put:?}");
    assert_eq!(send("PUT", "keys/a/b", &["If-None-Match: *"], "2").status, 412);
    let got = send("GET", "keys/a/b", &[], "");
    let tag = format!("\"{}\"", number(&put, "revision"));
    assert_eq!((&got.body[..], got.header("etag")), ("<b>", Some(&tag[..])));
    assert_eq!(send("GET", "keys/a/b", &[&format!("If-None-Match: {tag}")], "").status, 304);
    assert_eq!(send("PUT", "keys/a/b", &[&format!("If-Match: {tag}")], "2").status, 200);
    let stale = send("DELETE", "keys/a/b", &[&format!("If-Match: {tag}")], "");
    assert_eq!((stale.status, &stale.json()["code"]), (412, &json!("stale")));
    assert_eq!(send("GET", "keys/a/b", &[&format!("If-Match: {tag}")], "").status, 412);
    assert_eq!(send("PUT", "keys/any", &["If-Match: *"], "1").status, 412);
    let first = number(&send("PUT", "keys/any", &[], "1"), "revision");
    let listed = format!("If-Match: {tag}, \"{first}\"");
    assert_eq!([(); 2].map(|()| send("PUT", "keys/any", &[&listed], "2").status), [200, 412]);
    assert_eq!(send("DELETE", "keys/any", &["If-Match: *"], "").status, 200);
    assert_eq!(
        send("GET", "key?key=a/b&read=local", &["Accept: application/json"], "").json()["version"],
        2
    );

    let txn = json!({
        "compare": [{ "key": "c", "subject": { "mod_revision": 0 }, "relation": "=" }],
        "then": [{ "put": { "key": "c", "value": "1" } }],
        "otherwise": [{ "get": { "key": "c" } }],
    });
    let txn = |wanted| {
        let done = send("POST", "txn", &[], &txn.to_string()).json();
        assert_eq!(done["held"], wanted, "{done}");
        done
    };
    txn(true);
    assert_eq!(txn(false)["outcomes"][0]["got"]["value"], "1");
    let page = send("GET", "keys?limit=1&keys_only=true", &[], "").json();
    assert_eq!((&page["items"][0]["key"], &page["next"]), (&json!("a/b"), &json!("a/b")));
    let page = send("GET", "keys?after=a/b", &[], "").json();
    assert_eq!((&page["items"][0]["value"], &page["next"]), (&json!("1"), &Json::Null));
    assert_eq!(send("DELETE", "keys/a/b", &[], "").status, 200);
    assert_eq!(send("DELETE", "keys/a/b", &[], "").status, 404);
}

#[tokio::test]
async fn a_lock_passes_on_with_a_higher_token_that_shuts_out_the_old_one() {
    let node = place();
    let http = node.http();
    let send = |method: &str, path: &str, body: &str| {
        request(&http, method, &format!("/v1/registry/{path}"), &[], body)
    };
    let [first, second] = [(); 2].map(|()| number(&send("POST", "leases", LEASE), "lease"));
    let campaign =
        |lease: u64, wait_ms: u64| format!("{{\"lease\":{lease},\"wait_ms\":{wait_ms}}}");
    let old = number(&send("POST", "names/a/job", &campaign(first, 0)), "token");
    let in_vain = send("POST", "names/a/job", &campaign(second, 0));
    assert_eq!((in_vain.status, &in_vain.json()["code"]), (504, &json!("timed_out")));
    let lock = send("GET", "names/a/job", "").json();
    assert_eq!((&lock["holder"]["lease"], &lock["waiting"]), (&json!(first), &json!(1)));
    assert_eq!(send("PUT", &format!("keys/x?fence=a/job:{old}"), "by the first").status, 200);

    // A waiting request is granted the lock as soon as it is released.
    let waiting = {
        let (http, body) = (http.clone(), campaign(second, 600_000));
        thread::spawn(move || request(&http, "POST", "/v1/registry/names/a/job", &[], &body))
    };
    let watched = |status: &Json| status["watches"].as_u64() > Some(0);
    while !watched(&serde_json::from_str(&node.run(&["cluster", "status", "--json"]).ok()).unwrap())
    {
        tokio::task::yield_now().await;
    }
    assert_eq!(send("DELETE", &format!("name?name=a/job&token={old}"), "").status, 200);
    let new = number(&waiting.join().unwrap(), "token");
    assert!(new > old);
    let late = send("PUT", &format!("keys/x?fence=a/job:{old}"), "too late");
    assert_eq!((late.status, &late.json()["code"]), (409, &json!("old_token")));
    assert_eq!(send("GET", "keys/x", "").body, "by the first");

    assert_eq!(number(&send("POST", &format!("leases/{second}"), ""), "ttl_ms"), 600_000);
    assert_eq!(send("DELETE", &format!("leases/{second}"), "").status, 200);
    assert_eq!(send("GET", "names/a/job", "").status, 404);
    assert_eq!(send("POST", &format!("leases/{second}"), "").status, 404);
}

#[test]
fn a_prefix_token_cannot_use_the_leases_of_other_clients() {
    let node = place();
    let http = node.http();
    let token = node.run(&["token", "create", "a", "--prefix", "a/"]).ok();
    let bearer = format!("Authorization: Bearer {}", token.trim());
    let send = |method: &str, path: &str, body: &str| {
        request(&http, method, &format!("/v1/registry/{path}"), &[&bearer], body)
    };
    let others = number(&request(&http, "POST", "/v1/registry/leases", &[], LEASE), "lease");
    let own = number(&send("POST", "leases", LEASE), "lease");
    let campaign = |lease: u64| format!("{{\"lease\":{lease}}}");
    assert_eq!(send("POST", "names/a/job", &campaign(own)).status, 200);
    assert_eq!(send("POST", "names/b/job", &campaign(own)).status, 403);
    for (method, path, body) in [
        ("POST", format!("leases/{others}"), String::new()),
        ("DELETE", format!("leases/{others}"), String::new()),
        ("POST", "names/a/other".to_owned(), campaign(others)),
        ("PUT", format!("keys/a/1?lease={others}"), "1".to_owned()),
    ] {
        assert_eq!(send(method, &path, &body).status, 404, "{method} {path}");
    }
    assert_eq!(send("PUT", &format!("keys/a/1?lease={own}"), "1").status, 200);
    let beyond =
        json!({ "then": [{ "put": { "key": "a/2", "value": "" } }, { "get": { "key": "b" } }] });
    assert_eq!(send("POST", "txn", &beyond.to_string()).status, 403);
    // The key that records the lease's owner is hidden, and is deleted with the lease.
    let keys = |query: &str| {
        let page = request(&http, "GET", &format!("{KEYS}{query}"), &[], "").json();
        page["items"].as_array().unwrap().iter().map(|item| item["key"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(keys(""), ["a/1"]);
    assert_eq!(keys("?prefix=.quorate/leases/"), [format!(".quorate/leases/{own}")]);
    assert_eq!(send("DELETE", &format!("leases/{own}"), "").status, 200);
    assert!(keys("").is_empty() && keys("?prefix=.quorate/leases/").is_empty());
}
