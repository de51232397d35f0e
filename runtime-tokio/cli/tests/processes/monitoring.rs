//! Observability: the console, metrics, health endpoints and logs.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::http::{Answer, STRANGER, request};
use crate::process::TestNode;
use crate::stores::until;

fn place(args: &[&str]) -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&[&["--http", "127.0.0.1:0"], args].concat());
    node
}

fn get(node: &TestNode, path: &str, headers: &[&str]) -> Answer {
    request(&node.http(), "GET", path, headers, "")
}

/// Returns the part of `text` between `before` and `after`.
fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let (_, rest) = text.split_once(before).unwrap_or_else(|| panic!("`{before}` in {text}"));
    rest.split_once(after).unwrap().0
}

#[test]
fn the_root_serves_the_console_with_its_icon() {
    let node = place(&[]);
    let page = get(&node, "/?prefix=x", &[]);
    assert_eq!(page.header("content-type"), Some("text/html; charset=utf-8"));
    assert_eq!(page.body, get(&node, "/console", &[]).body);
    let icon = get(&node, between(&page.body, "rel=\"icon\" href=\".", "\""), &[]);
    assert_eq!((icon.status, icon.header("content-type")), (200, Some("image/svg+xml")));
}

#[test]
fn the_console_is_served_to_anyone_and_learns_what_its_user_may_do() {
    let node = place(&[]);
    for (path, root) in [("/", "."), ("/console", "."), ("/console/", "..")] {
        let shell = get(&node, path, &[STRANGER]);
        assert!(shell.header("content-security-policy").unwrap().starts_with("default-src 'self'"));
        let script = between(&shell.body, " src=\"", "\"").strip_prefix(root).unwrap();
        let script = get(&node, script, &[STRANGER]);
        assert_eq!(script.header("content-type"), Some("text/javascript; charset=utf-8"));
    }
    assert_eq!(get(&node, "/console/another-version/main.js", &[]).status, 404);

    let session = |headers: &[&str]| {
        serde_json::from_str::<Json>(&get(&node, "/console/session", headers).body).unwrap()
    };
    let token = node.run(&["token", "create", "ops", "--read-only"]).ok();
    let bearer = format!("Authorization: Bearer {}", token.trim());
    assert_eq!(session(&[]), json!({ "owner": true, "writes": true, "token": null, "dev": false }));
    assert_eq!(
        session(&[&bearer]),
        json!({ "owner": false, "writes": false, "token": "ops", "dev": false })
    );
    assert_eq!(session(&[STRANGER])["status"], 401);
}

#[test]
fn the_status_view_needs_a_token_for_the_whole_store() {
    let node = place(&[]);
    assert_eq!(get(&node, "/console/status", &[STRANGER]).status, 401);
    let token = |args: &[&str]| {
        let made = node.run(&[&["token", "create", "ops", "--read-only"], args].concat()).ok();
        format!("Authorization: Bearer {}", made.trim())
    };
    let status = get(&node, "/console/status", &[&token(&[])]).json();
    assert!(status["checks"].as_array().unwrap().iter().any(|it| it["check"] == "membership"));
    assert_eq!(get(&node, "/console/status", &[&token(&["--prefix", "a/"])]).status, 403);
}

#[tokio::test]
async fn the_status_view_lists_the_conflicts_that_its_caller_may_read() {
    let (ada, mut ben) = (place(&[]), TestNode::up());
    ada.admit(&ben);
    ada.run(&["store", "create", "orders"]).ok();
    ada.run(&["--store", "orders", "put", "motd", "from both"]).ok();
    until(&ben, &["--store", "orders", "get", "motd"], "from both").await;
    for store in ["main", "orders"] {
        list_and_resolve_a_conflict(&ada, &mut ben, store).await;
    }
}

async fn list_and_resolve_a_conflict(ada: &TestNode, ben: &mut TestNode, store: &str) {
    let counted = |number: u32| format!("quorate_conflicts{{store=\"{store}\"}} {number}\n");
    ben.synced().await;
    ben.terminate();
    ben.run(&["--store", store, "put", "motd", "from ben"]).ok();
    ada.run(&["--store", store, "put", "motd", "from ada"]).ok();
    ben.start();
    until(ada, &["--store", store, "heads", "motd"], "from ben").await;
    assert!(get(ada, "/metrics", &[]).body.contains(&counted(1)));
    let conflicts =
        |path: &str, headers: &[&str]| get(ada, path, headers).json()["conflicts"][store].clone();
    let listed = json!({ "count": 1, "keys": ["motd"] });
    assert_eq!(conflicts("/console/status", &[]), listed);
    if store != "main" {
        let bearer = |store: &str| {
            let token = ada.run(&["--store", store, "token", "create", "ops"]).ok();
            format!("Authorization: Bearer {}", token.trim())
        };
        let own = bearer(store);
        let of_main = bearer("main");
        let path = format!("/stores/{store}/console/status");
        assert_eq!(conflicts(&path, &[&own]), listed);
        assert_eq!(conflicts("/console/status", &[&of_main]), json!({ "count": 1, "keys": null }));
        assert_eq!(get(ada, "/console/status", &[&own]).status, 401, "it is for that store alone");
        assert_eq!(get(ada, &path, &[&of_main]).status, 401);
    }
    let key = format!("/v1/stores/{store}/key?key=motd");
    let seen = format!("If-Match: {}", get(ada, &key, &[]).header("etag").unwrap());
    assert_eq!(request(&ada.http(), "PUT", &key, &[&seen], "from ada").status, 200);
    // A second submission from a stale page is rejected.
    assert_eq!(request(&ada.http(), "PUT", &key, &[&seen], "from ben").status, 412);
    assert!(get(ada, "/metrics", &[]).body.contains(&counted(0)));
    assert_eq!(conflicts("/console/status", &[]), json!({ "count": 0, "keys": [] }));
}

#[test]
fn there_are_as_many_series_however_much_is_stored() {
    let node = place(&[]);
    let series = || {
        let text = get(&node, "/metrics", &[]).body;
        let names = text.lines().filter(|line| !line.starts_with('#'));
        names.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect::<BTreeSet<_>>()
    };
    // Only the second scrape includes the metrics of the `/metrics` route itself.
    let (_, before) = (series(), series());
    assert!(before.contains("quorate_entries{store=\"main\"}"), "{before:?}");
    assert!(before.contains("quorate_commit_duration_seconds_count"));
    let route = "quorate_http_request_duration_seconds_bucket{route=\"GET /metrics\",le=\"1.0\"}";
    assert!(before.contains(route), "{before:?}");
    let rows: String = (0..500).map(|n| format!("{{\"key\":\"k{n}\",\"a\":{n}}}\n")).collect();
    node.run_with(&["import", "-"], rows.as_bytes()).ok();
    assert_eq!(series(), before);

    let open = get(&node, "/metrics", &["Accept: application/openmetrics-text;version=1.0.0"]);
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    assert_eq!(open.header("content-type"), Some(kind));
    assert!(open.body.ends_with("\n# EOF\n"));
    let text = get(&node, "/metrics", &[]);
    assert_eq!(text.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
}

#[tokio::test]
async fn peer_traffic_is_reported_by_class_and_rate_limited() {
    let (ada, ben) = (place(&["--upload", "1MB"]), TestNode::up());
    ada.admit(&ben);
    let began = Instant::now();
    ada.run_with(&["put", "long", "-"], &vec![7; 3_000_000]).ok();
    let sent = || {
        let peer: Json = serde_json::from_str(&ada.run(&["peers", "--json"]).ok()).unwrap();
        assert!(peer["carried"]["control"]["bytes_out"].as_u64() > Some(0), "{peer}");
        assert_eq!(peer["carried"]["bulk"]["dropped"], 0);
        peer["carried"]["bulk"]["bytes_out"].as_u64().unwrap()
    };
    while sent() < 3_000_000 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(began.elapsed() > Duration::from_millis(2_900), "{:?}", began.elapsed());
    let table = ada.run(&["peers"]).ok();
    assert!(table.lines().all(|line| line.len() <= 100) && table.contains("99 %"), "{table}");
    let metrics = get(&ada, "/metrics", &[]).body;
    assert!(
        metrics.contains("quorate_connection_bytes_total{class=\"bulk\",direction=\"out\"} 30")
    );
    let peers = &get(&ada, "/console/status", &[]).json()["peers"];
    assert!(peers[0]["carried"]["bulk"]["bytes_out"].as_u64() > Some(0), "{peers}");
    assert!(
        ben.run(&["up", "--upload", "9kB"]).refused(2).contains("the minimum is 10 kB per second")
    );
}

#[test]
fn alerts_and_the_dashboard_use_only_existing_metrics() {
    let node = place(&[]);
    let metrics = get(&node, "/metrics", &[]).body;
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/monitoring");
    for file in ["alerts.yml", "dashboard.json"] {
        let text = std::fs::read_to_string(folder.join(file)).unwrap();
        let words = text.split(|char: char| !(char.is_ascii_alphanumeric() || char == '_'));
        let names: BTreeSet<&str> = words.filter(|word| word.starts_with("quorate_")).collect();
        assert!(names.len() > 5, "{file}");
        for name in names {
            let family = name.trim_end_matches("_bucket").trim_end_matches("_count");
            assert!(metrics.contains(&format!("# TYPE {family} ")), "{name} in {file}");
        }
    }
}

#[test]
fn the_flight_recorder_is_shown_everywhere() {
    let node = place(&["--flight-recorder", "1MB"]);
    std::fs::write(node.data.join("panic.capsule"), "").unwrap();
    let status = node.run(&["status"]).ok();
    assert!(status.contains("debug capture") && status.contains("panic.capsule"), "{status}");
    let metrics = get(&node, "/metrics", &[]).body;
    assert!(metrics.contains("\nquorate_flight_recorder_limit_bytes 1000000\n"));
    assert!(metrics.contains("\nquorate_panic_capsule 1\n"));
    let shown = get(&node, "/v1/stores/main/status", &[]).json();
    assert_eq!(shown["flight_recorder_bytes"], 1_000_000);
    assert!(shown["panic_capsule"].as_str().unwrap().ends_with("panic.capsule"), "{shown}");
}

#[test]
fn json_logs_include_audit_records() {
    let node = place(&["--log", "json"]);
    let guest = TestNode::new();
    node.run(&["invite", &guest.id]).ok();
    let token = node.run(&["token", "create", "two\nlines"]).ok();
    let id = token.split('_').nth(1).unwrap().to_owned();
    let bearer = format!("Authorization: Bearer {}", token.trim());
    let put = request(&node.http(), "PUT", "/v1/stores/main/keys/a", &[&bearer], "1");
    assert_eq!(put.status, 200);
    let log = node.log();
    let lines: Vec<Json> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.iter().all(|line| line["node"] == node.id.as_str()), "{log}");
    let audit = |change: &str| {
        let line = lines.iter().find(|line| line["change"] == change).unwrap_or(&Json::Null);
        assert_eq!((&line["message"], &line["by"]), (&"audit: done".into(), &"command".into()));
        line["whom"].clone()
    };
    assert_eq!(audit("invite"), guest.id.as_str());
    assert_eq!(audit("create token"), format!("{id} two\nlines"));
    let written = lines.iter().find(|line| line["change"] == "write").unwrap();
    assert_eq!((&written["by"], &written["token"]), (&"token".into(), &id.as_str().into()));
    assert_eq!(written["whom"], "putKey a");
    assert!(!log.contains(token.trim()));
    assert_eq!(TestNode::new().run(&["up", "--log", "xml"]).code, 2);
}

/// Liveness must not depend on the quorum: restarting such a node would remove yet another voter.
#[tokio::test]
async fn a_node_without_a_majority_lives_and_is_not_ready() {
    let (ada, mut others) = (place(&[]), [TestNode::up(), TestNode::up()]);
    ada.run(&["cluster", "init"]).ok();
    for other in &others {
        ada.admit(other);
        ada.run(&["cluster", "add", &other.id[..12]]).ok();
    }
    assert_eq!(get(&ada, "/readyz", &[]).status, 200);
    until(&ada, &["doctor", "--strict"], "3 of 3 voters").await;
    others[0].kill();
    until(&ada, &["status"], "2 of 3 voters are reachable").await;
    assert_eq!(ada.run(&["doctor"]).code, 1);
    assert!(
        get(&ada, "/metrics", &[]).body.contains("quorate_check_failed{reason=\"quorum\"} 1\n")
    );
    others[1].kill();
    while get(&ada, "/readyz", &[]).status != 503 {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    assert!(get(&ada, "/readyz?verbose", &[]).body.contains("1 of 3 voters"));
    assert_eq!(get(&ada, "/livez", &[]).status, 200);
}
