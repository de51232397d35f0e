//! Consul's API as its clients use it, and calls through a node.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::json;

use super::{Answer, request};
use crate::process::TestNode;

const PATIENCE: Duration = Duration::from_secs(60);

fn cluster() -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0", "--consul", "127.0.0.1:0"]);
    node.run(&["cluster", "init"]).ok();
    node
}

fn get(node: &TestNode, path: &str) -> Answer {
    request(&node.told("consul"), "GET", &format!("/v1/{path}"), &[], "")
}

fn register(node: &TestNode, port: u16) {
    let body = json!({ "port": port, "ttl": "10m", "tags": ["public"] }).to_string();
    let done = request(&node.http(), "PUT", "/v1/services/web/instances/one", &[], &body);
    assert_eq!(done.status, 200, "{done:?}");
}

#[test]
fn a_watch_on_all_checks_sees_an_instance_move() {
    let node = cluster();
    register(&node, 80);
    for path in ["health/service/Web?tag=PUBLIC&index=&wait=1m30s", "health/service/web?consistent"]
    {
        assert_eq!(get(&node, path).json()[0]["Service"]["Port"], 80, "{path}");
    }
    assert_eq!(get(&node, "status/leader").json(), node.listens());
    assert_eq!(get(&node, "catalog/nodes").json()[0]["ID"], node.id);
    assert_eq!(get(&node, "health/state/critical").json(), json!([]));
    assert!(get(&node, "kv/a").body.contains("/v1/registry"));

    let before = get(&node, "health/state/any");
    let path = format!("health/state/any?index={}", before.header("x-consul-index").unwrap());
    let after = thread::scope(|scope| {
        let waiting = scope.spawn(|| get(&node, &path));
        register(&node, 81);
        waiting.join().unwrap()
    });
    assert_ne!(after.json(), before.json(), "Consul's watches skip equal results");
}

#[test]
fn all_services_are_searched_by_tag_and_metadata() {
    let node = cluster();
    for (service, tag, version) in
        [("db", "inside", "7"), ("shop", "public", "7"), ("web", "public", "a and b")]
    {
        let body =
            json!({ "port": 80, "ttl": "10m", "tags": [tag], "meta": { "version": version } });
        let path = format!("/v1/services/{service}/instances/one");
        assert_eq!(request(&node.http(), "PUT", &path, &[], &body.to_string()).status, 200);
    }
    let found = node.run(&["service", "find", "--tag", "public"]).ok();
    let services: Vec<&str> = found.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(services, ["shop", "web"]);
    assert!(node.run(&["service", "find", "--meta", "version=8"]).refused(3).contains("--all"));

    let search = |query: &str| {
        let path = format!("/v1/services/instances?{query}");
        let found = request(&node.http(), "GET", &path, &[], "").json();
        found["instances"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["service"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(search("meta=version=7"), ["db", "shop"]);
    assert_eq!(search("meta=version=7&tag=public"), ["shop"]);
    assert!(search("tag=none").is_empty());

    let filtered = |path: &str, filter: &str| {
        let encoded = filter.bytes().map(|byte| format!("%{byte:02x}")).collect::<Vec<_>>();
        get(&node, &format!("{path}?filter={}", encoded.concat()))
    };
    for (filter, expected) in [
        (r#""public" in ServiceTags and ServiceMeta.version==7"#, json!({ "shop": ["public"] })),
        ("ServiceTags contains `inside`", json!({ "db": ["inside"] })),
        (r#"ServiceMeta["version"] == "a and b""#, json!({ "web": ["public"] })),
    ] {
        assert_eq!(filtered("catalog/services", filter).json(), expected, "{filter}");
    }
    assert_eq!(filtered("health/service/db", "public in Service.Tags").json(), json!([]));
    assert_eq!(
        filtered("health/state/any", "inside in ServiceTags").json()[0]["ServiceName"],
        "db"
    );
    for filter in [
        "a in ServiceTags or b in ServiceTags",
        "a not in ServiceTags",
        "a in ServiceTags and",
        "ServiceMeta.version != 7",
        "ServiceMeta.version = 7",
        "ServiceMeta.version == \"7",
        "ServicePort == 80",
    ] {
        assert_eq!(filtered("catalog/services", filter).status, 400, "{filter}");
    }
    assert_eq!(filtered("catalog/nodes", "a in ServiceTags").status, 400);
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "it polls a real process from a scoped thread")]
async fn a_node_without_a_majority_admits_it() {
    let (node, mut other) = (cluster(), TestNode::up());
    node.admit(&other);
    node.run(&["cluster", "add", &other.id]).ok();
    register(&node, 80);
    assert_eq!(get(&node, "catalog/services").header("x-consul-knownleader"), Some("true"));
    other.kill();
    thread::scope(|scope| {
        let consistent = scope.spawn(|| get(&node, "catalog/services?consistent"));
        let deadline = Instant::now() + PATIENCE;
        let stale = loop {
            let answer = get(&node, "catalog/services");
            if answer.header("x-consul-knownleader") == Some("false") {
                break answer;
            }
            assert!(Instant::now() < deadline, "{answer:?}");
            thread::sleep(Duration::from_millis(50));
        };
        assert_eq!(stale.json(), json!({ "web": ["public"] }));
        assert_ne!(stale.header("x-consul-lastcontact"), Some("0"));
        assert_eq!(consistent.join().unwrap().status, 503);
    });
}

#[test]
fn a_call_keeps_its_framing_and_reports_an_unknown_outcome() {
    let node = cluster();
    let program = TcpListener::bind(crate::process::conditions::any_port()).unwrap();
    let port = program.local_addr().unwrap().port();
    thread::spawn(move || {
        for stream in program.incoming() {
            let (mut stream, mut head) = (BufReader::new(stream.unwrap()), String::new());
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).unwrap() > 0 {}
            let rest = match head.split(' ').nth(1) {
                Some("/sized") => "200 OK\r\nContent-Length: 1234\r\nKeep-Alive: timeout=1",
                Some("/unsized") => "200 OK",
                Some("/strict") if head.contains("content-length: 0") => "204 No Content",
                _ => continue,
            };
            write!(stream.get_mut(), "HTTP/1.0 {rest}\r\n\r\n").unwrap();
        }
    });
    let file = node.data.join("shop.toml");
    let text = format!(
        "name = \"shop\"\nrun = [\"sleep\", \"1000\"]\nservice.cart = {{ port = {port} }}\n"
    );
    fs::write(&file, text).unwrap();
    node.run(&["app", "apply", file.to_str().unwrap()]).ok();
    let call = |method: &str, path: &str| {
        let headers = ["Quorate-Timeout: 60s", "Quorate-Leader: shop"];
        request(&node.http(), method, &format!("/v1/call/{path}"), &headers, "")
    };
    let sized = call("HEAD", "cart/sized");
    assert!(sized.head.starts_with("http/1.1 200"), "{sized:?}");
    assert_eq!((sized.header("content-length"), sized.header("keep-alive")), (Some("1234"), None));
    assert_eq!(call("HEAD", "cart/unsized").header("content-length"), None);
    assert_eq!(call("POST", "cart/strict").status, 204);
    assert_eq!(call("POST", "cart/crash").json()["outcome"], "unknown");

    register(&node, port);
    let registered = call("GET", "web/sized");
    assert!(
        registered.status == 404 && registered.body.contains("service register"),
        "{registered:?}"
    );
}
