//! Applications, nodes and zones over HTTP: the routes, who may use them, the metrics and the status view.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::cluster::joined;
use crate::http::{Answer, STRANGER, request};
use crate::process::{TestNode, begin_registry, external_registry, owner_header};

const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];
const SHOP: &str = r#"{ "run": ["sh", "-c", "echo $SECRET; exec sleep 1000"],
                        "env": { "SECRET": "hush" }, "ttl": "2s" }"#;

fn node() -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&HTTP);
    node
}

/// Starts a node for another cluster.
fn separate_node() -> TestNode {
    begin_registry();
    node()
}

/// Starts a cluster of one node, on which `shop` is ready.
async fn single() -> TestNode {
    let node = node();
    node.run(&["cluster", "init"]).ok();
    assert_eq!(request(&node.http(), "PUT", "/v1/apps/shop", &[], SHOP).json()["done"], "defined");
    until(&node, "/v1/apps/shop", "\"kind\":\"start\"").await;
    node
}

fn send(node: &TestNode, method: &str, path: &str) -> Answer {
    request(&node.http(), method, path, &[], "")
}

/// Polls `path` until its body contains `text`.
async fn until(node: &TestNode, path: &str, text: &str) -> Answer {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let answer = send(node, "GET", path);
        if answer.body.contains(text) {
            return answer;
        }
        assert!(Instant::now() < deadline, "no `{text}` in {}\n{}", answer.body, node.log());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn printed(node: &TestNode, args: &[&str]) -> Json {
    serde_json::from_str(&node.run(&[args, &["--json"]].concat()).ok()).unwrap()
}

#[tokio::test]
async fn the_routes_do_what_the_commands_do() {
    let node = single().await;
    let put = |path: &str, body: &str| request(&node.http(), "PUT", path, &[], body);
    assert_eq!(send(&node, "GET", "/v1/apps").json(), json!([printed(&node, &["app", "list"])]));
    assert_eq!(send(&node, "GET", "/v1/nodes").json(), json!([printed(&node, &["node", "list"])]));
    let shown = send(&node, "GET", "/v1/apps/shop/definition").body;
    assert_eq!(put("/v1/apps/shop", &shown).json()["done"], "unchanged");
    let file = node.run(&["app", "show", "shop"]).ok();
    assert!(node.run_with(&["app", "apply", "-"], file.as_bytes()).ok().contains("unchanged"));
    assert_eq!(put("/v1/apps/other", &shown).status, 400);
    for wrong in ["", "{}", r#"{ "run": ["sh"], "colour": 1 }"#] {
        assert_eq!(put("/v1/apps/shop", wrong).status, 400, "{wrong}");
    }
    assert_eq!(until(&node, "/v1/apps/shop/logs?lines=1", "hush").await.body, "hush\n");
    let mut stream = TcpStream::connect(node.http()).unwrap();
    let owner = owner_header(&node.http());
    write!(stream, "GET /v1/apps/shop/logs/watch HTTP/1.1\r\nHost: node\r\n{owner}\r\n").unwrap();
    let event =
        BufReader::new(stream).lines().map(Result::unwrap).find(|it| it.starts_with("data:"));
    assert!(event.unwrap().contains("hush"));

    let cordoned = |verb| send(&node, "POST", &format!("/v1/nodes/{}/{verb}", node.id)).json();
    assert_eq!(cordoned("cordon")["cordoned"], true);
    assert_eq!(cordoned("uncordon")["cordoned"], false);
    let transferred = send(&node, "POST", &format!("/v1/nodes/{}/transfer-leader", node.id));
    if external_registry().is_none() {
        assert_eq!(transferred.json()["leader"], node.id.as_str());
    }
    for (verb, state) in [("stop", "stopped"), ("start", "ready")] {
        assert_eq!(send(&node, "POST", &format!("/v1/apps/shop/{verb}")).status, 200);
        until(&node, "/metrics", &format!("quorate_app_state{{app=\"shop\",state=\"{state}\"}} 1"))
            .await;
    }
    assert_eq!(send(&node, "DELETE", "/v1/apps/shop").json()["done"], "removed");
    assert_eq!(send(&node, "GET", "/v1/apps/shop").status, 404);
    assert!(!send(&node, "GET", "/metrics").body.contains("shop"));
}

#[tokio::test]
async fn a_token_reads_only_the_status_and_a_stranger_nothing() {
    let node = single().await;
    let bearer = |args: &[&str]| {
        format!(
            "Authorization: Bearer {}",
            node.run(&[&["token", "create"], args].concat()).ok().trim()
        )
    };
    let (full, narrow) = (bearer(&["full"]), bearer(&["narrow", "--prefix", "a/"]));
    let document = send(&node, "GET", "/v1/openapi.json").json();
    let mut readable = Vec::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        if !["/v1/apps", "/v1/nodes", "/v1/zones"].iter().any(|start| path.starts_with(start)) {
            continue;
        }
        let path = path.replace("{name}", "shop").replace("{node}", &node.id);
        for method in operations.as_object().unwrap().keys().map(|method| method.to_uppercase()) {
            let status = |header| request(&node.http(), &method, &path, &[header], "").status;
            let refused = [STRANGER, &narrow].map(status);
            assert_eq!(refused, [401, 403], "{method} {path}");
            readable.extend((status(&full) != 403).then(|| format!("{method} {path}")));
        }
    }
    readable.sort();
    let status = [
        "apps",
        "apps/shop",
        "apps/shop/owner",
        "apps/shop/placement",
        "apps/shop/traffic",
        "apps/shop/urls",
        "apps/shop/usage",
        "nodes",
        "zones",
        "zones/shop",
    ];
    assert_eq!(readable, status.map(|path| format!("GET /v1/{path}")));
    for path in ["/console/status", "/metrics", "/v1/apps"] {
        let body = |header| request(&node.http(), "GET", path, &[header], "").body;
        assert!(body(&full).contains("shop") && !body(&full).contains("hush"), "{path}");
        for header in [STRANGER, &narrow, "Authorization: Bearer wrong"] {
            assert!(!body(header).contains("shop"), "{path} with {header}");
        }
    }
    let metrics = request(&node.http(), "GET", "/metrics", &[STRANGER], "").body;
    assert!(metrics.contains("\nquorate_app_metrics_withheld 1\n"));
}

#[tokio::test]
async fn restarts_and_failing_health_checks_are_exported_and_shown_first() {
    let node = single().await;
    let apply = |name: &str, definition: Json| {
        let path = format!("/v1/apps/{name}");
        assert_eq!(request(&node.http(), "PUT", &path, &[], &definition.to_string()).status, 200);
    };
    apply("worker", json!({ "run": ["false"] }));
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let ready = format!("tcp:{}", listener.local_addr().unwrap().port());
    let check = json!({ "every": "200ms", "failures": 1_000 });
    apply("web", json!({ "run": ["sleep", "1000"], "ready": ready, "check": check }));
    until(&node, "/metrics", "quorate_app_instances_ready{app=\"web\"} 1\n").await;
    drop(listener);
    until(&node, "/metrics", &format!("check_failing{{app=\"web\",node=\"{}\"}} 1\n", node.id))
        .await;
    until(&node, "/metrics", "quorate_app_restarts_total{app=\"worker\"} 5\n").await;
    let apps = &send(&node, "GET", "/console/status").json()["apps"];
    assert_eq!([0, 1, 2].map(|at| &apps[at]["app"]["name"]), ["worker", "web", "shop"], "{apps}");
    assert!(apps[0]["restarts"].as_u64() >= Some(5), "{apps}");
}

#[tokio::test]
async fn every_node_shows_the_same_moves_even_after_its_restart() {
    let mut nodes = joined([node(), node(), node()]);
    request(&nodes[0].http(), "PUT", "/v1/apps/shop", &[], SHOP);
    let first =
        until(&nodes[0], "/v1/apps/shop", "\"moves\"").await.json()["moves"][0]["to"].clone();
    nodes.sort_by_key(|node| first != node.id);
    let [ada, ben, cai] = &mut nodes;
    until(ada, "/metrics", &format!("instance_standby{{app=\"shop\",node=\"{}\"}} 1", ben.id))
        .await;
    assert_eq!(send(cai, "POST", &format!("/v1/apps/shop/move?node={}", ben.id)).status, 200);
    until(cai, "/metrics", "quorate_app_switchovers_total{app=\"shop\"} 1\n").await;
    ben.kill();
    until(cai, "/metrics", "quorate_app_failovers_total{app=\"shop\"} 1\n").await;
    let moves = until(cai, "/v1/apps/shop", "failover").await.json()["moves"].clone();
    let kinds: Vec<_> = moves.as_array().unwrap().iter().map(|it| &it["kind"]).collect();
    assert_eq!(kinds, ["start", "switchover", "failover"]);
    assert!(moves[2]["from"] == ben.id && moves[2]["duration_ms"].as_u64() >= Some(2_000));
    ben.start_with(&HTTP);
    for node in [&*ada, ben] {
        until(node, "/v1/apps/shop", &format!("\"moves\":{moves}")).await;
    }
    assert_eq!(send(ben, "GET", "/console/status").json()["moves"][0]["event"], moves[2]);
    let status = ben.run(&["app", "status", "shop"]).out;
    assert!(status.contains(&format!("failover from {}", &ben.id[..10])), "{status}");

    let host = moves[2]["to"].as_str().unwrap();
    assert_eq!(send(ben, "POST", &format!("/v1/nodes/{host}/drain")).json()["apps"], json!([]));
    until(ben, "/metrics", &format!("quorate_app_node_draining{{node=\"{host}\"}} 1\n")).await;
}

#[tokio::test]
async fn a_promotion_needs_a_confirmation() {
    let (primary, standby) = (node(), separate_node());
    let home = tempfile::tempdir().unwrap();
    let files = primary.data.join("apps/shop/files");
    std::fs::create_dir_all(&files).unwrap();
    for script in [crate::databases::TABLE, crate::databases::WAL] {
        crate::databases::python(script, &files.join("main.db"));
    }
    for node in [&primary, &standby] {
        node.run(&["cluster", "init"]).ok();
    }
    primary.run(&["app", "apply", &crate::databases::definition(home.path(), 1)]).ok();
    until(&primary, "/metrics", "replicas_in_sync{app=\"shop\",database=\"main\"} 1\n").await;
    let ticket = primary.run(&["zone", "invite", "shop"]).ok();
    standby.run(&["zone", "follow", ticket.trim()]).ok();
    until(&standby, "/metrics", "quorate_zone_lag_seconds{app=\"shop\"}").await;
    let refused = send(&standby, "POST", "/v1/zones/shop/promote");
    assert_eq!((refused.status, &refused.json()["preview"]["how"]), (409, &json!("moved")));
    assert_eq!(send(&standby, "GET", "/v1/zones").json()[0]["state"], "follows");
    let promoted = send(&standby, "POST", "/v1/zones/shop/promote?lossless=true");
    assert_eq!(promoted.json()["done"], "promoted", "{promoted:?}");
    until(&standby, "/metrics", "quorate_zone_primary{app=\"shop\"} 1\n").await;
}

#[tokio::test]
async fn app_init_writes_a_definition_that_applies() {
    let node = node();
    node.run(&["cluster", "init"]).ok();
    let file = node.data.with_file_name("shop.toml");
    let file = file.to_str().unwrap();
    let init = ["app", "init", "shop", "--output", file, "--", "sleep", "1000"];
    node.run(&init).ok();
    assert!(node.run(&init).refused(4).contains("already exists"));
    node.run(&["app", "apply", file]).ok();
    until(&node, "/metrics", "quorate_app_instances_ready{app=\"shop\"} 1\n").await;
}
