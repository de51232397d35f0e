//! Watches over HTTP: a disconnected client resumes on any node without gaps or duplicates.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tempfile::TempDir;

use crate::http::request;
use crate::process::{TestNode, owner_header};

/// Number of readers that reconnect repeatedly. `QUORATE_READERS` overrides it.
const READERS: usize = 100;
/// Number of keys written in each of the test's three phases.
const KEYS: usize = 15;
/// Read timeout for an expected event.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server-sent event stream and the id of the last event received.
pub(crate) struct Stream {
    lines: BufReader<TcpStream>,
    pub(crate) id: String,
}

impl Stream {
    /// Opens a stream that resumes after the event `id`. Returns `None` if the node is unreachable.
    pub(crate) fn open(to: &str, path: &str, id: &str) -> Option<Stream> {
        Stream::open_as(&owner_header(to), to, path, id)
    }

    /// Like `open`, with the authorization header `who`.
    fn open_as(who: &str, to: &str, path: &str, id: &str) -> Option<Stream> {
        let mut stream = TcpStream::connect(to).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        // HTTP/1.0 avoids chunked encoding.
        let head = format!("GET {path} HTTP/1.0\r\nHost: {to}\r\nLast-Event-ID: {id}\r\n{who}\r\n");
        stream.write_all(head.as_bytes()).ok()?;
        let mut stream = Stream { lines: BufReader::new(stream), id: id.to_owned() };
        let status = stream.line()?;
        // A proxy returns 502 or 504 if the node is down.
        if status.contains(" 502 ") || status.contains(" 504 ") {
            return None;
        }
        assert!(status.contains(" 200 "), "{status}");
        let mut head = Vec::new();
        while let Some(line) = stream.line().filter(|line| !line.is_empty()) {
            head.push(line.to_lowercase());
        }
        // The response headers must disable caching and buffering in proxies.
        let proxied = head.iter().any(|line| line.starts_with("server: nginx"));
        for header in ["cache-control: no-store", "x-accel-buffering: no"] {
            // nginx consumes `x-accel-buffering` instead of forwarding it.
            let is_expected = !proxied || header.starts_with("cache");
            assert!(!is_expected || head.iter().any(|line| line == header), "{head:?}");
        }
        Some(stream)
    }

    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        match self.lines.read_line(&mut line) {
            Ok(_) => line.strip_suffix('\n').map(|line| line.trim_end().to_owned()),
            Err(error) => {
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "nothing comes");
                None
            }
        }
    }

    /// Returns the next event, or `None` at the end of the stream.
    pub(crate) fn next(&mut self) -> Option<Json> {
        let (mut id, mut data) = (None, None);
        loop {
            let line = self.line()?;
            match line.split_once(": ") {
                Some(("id", text)) => id = Some(text.to_owned()),
                Some(("data", text)) => data = Some(serde_json::from_str(text).unwrap()),
                _ if line.is_empty() => {
                    self.id = id.take().unwrap_or_else(|| self.id.clone());
                    if data.is_some() {
                        return data;
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the name and key of each event before `live`.
    fn up_to_live(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        loop {
            let event = self.next().expect("an event");
            let name = event["event"].as_str().unwrap();
            if name == "live" {
                return events;
            }
            let key = event["key"].as_str().unwrap_or_default();
            events.push(format!("{name} {key}").trim_end().to_owned());
        }
    }
}

/// Starts a mesh of three nodes that serve HTTP.
pub(crate) async fn mesh() -> [TestNode; 3] {
    let nodes = [(); 3].map(|()| {
        let mut node = TestNode::new();
        node.start_with(&["--http", "127.0.0.1:0"]);
        node
    });
    nodes[0].admit(&nodes[1]);
    nodes[0].admit(&nodes[2]);
    for node in &nodes {
        node.synced().await;
    }
    nodes
}

fn put(at: &TestNode, key: &str, value: &str) {
    change_as(&[], at, "PUT", key, value);
}

fn delete(at: &TestNode, key: &str) {
    change_as(&[], at, "DELETE", key, "");
}

fn change_as(who: &[&str], at: &TestNode, method: &str, key: &str, value: &str) {
    let path = format!("/v1/stores/main/keys/{key}");
    let changed = request(&at.http(), method, &path, who, value);
    assert_eq!(changed.status, 200, "{changed:?}");
}

#[tokio::test]
async fn a_watch_resumes_on_another_node() {
    let [ada, ben, _cai] = mesh().await;
    let path = "/v1/stores/main/watch?prefix=k";
    put(&ada, "k1", "1");
    put(&ada, "k2", "1");
    put(&ada, "other", "1");
    let mut stream = Stream::open(&ada.http(), path, "").unwrap();
    let first = stream.next().unwrap();
    let printed =
        json!({ "event": "now", "key": "k1", "type": "register", "value": "1", "conflict": false });
    assert_eq!(first, printed);
    // A reader that disconnects during the initial listing receives the remainder.
    ben.synced().await;
    put(&ben, "k1", "2");
    let mut again = Stream::open(&ben.http(), path, &stream.id).unwrap();
    assert_eq!(again.up_to_live(), ["changed k1", "now k2"]);
    assert_eq!(stream.up_to_live(), ["now k2"]);
    assert_eq!(stream.next().unwrap()["value"], "2");
    put(&ada, "k3", "1");
    assert_eq!(stream.next().unwrap()["key"], "k3");
    let id = stream.id;

    ben.synced().await;
    delete(&ben, "k1");
    put(&ben, "other", "2");
    put(&ben, "k4", "1");
    put(&ben, "k4", "2");
    put(&ada, "k5", "1");
    ben.synced().await;
    let mut stream = Stream::open(&ben.http(), path, &id).unwrap();
    let missed = ["deleted k1", "changed k4", "changed k5"];
    assert_eq!(stream.up_to_live(), missed);
    assert_eq!(Stream::open(&ben.http(), path, &stream.id).unwrap().up_to_live(), [""; 0]);
    // Resuming with a different query causes a reset.
    let all = "/v1/stores/main/watch?key=k4";
    assert_eq!(Stream::open(&ben.http(), all, &id).unwrap().up_to_live(), ["reset", "now k4"]);

    // Pruning discards deletions, so resuming from an older bookmark causes a reset.
    ben.run(&["store", "prune"]).ok();
    let mut late = Stream::open(&ben.http(), path, &id).unwrap();
    assert_eq!(late.up_to_live(), ["reset", "now k2", "now k3", "now k4", "now k5"]);
    // A reader that stayed connected gets no reset.
    delete(&ben, "k2");
    assert_eq!(stream.next().unwrap(), json!({ "event": "deleted", "key": "k2" }));
}

/// Watches until the final key arrives, reconnecting to the next node every few events. Returns the
/// resulting state.
fn read(token: &str, nodes: &[String; 3], number: usize) -> BTreeMap<String, Json> {
    let (mut replica, mut id) = (BTreeMap::new(), String::new());
    for at in number.. {
        let path = "/v1/stores/main/watch?prefix=k";
        let stream = Stream::open_as(token, &nodes[at % 3], path, &id);
        let Some(mut stream) = stream else { continue };
        for _ in 0..=(7 * at + number) % 31 {
            let Some(event) = stream.next() else { break };
            let key = event["key"].as_str().unwrap_or_default().to_owned();
            match event["event"].as_str().unwrap() {
                "live" => {}
                "reset" => replica.clear(),
                "deleted" => {
                    replica.remove(&key);
                }
                _ => {
                    let before = replica.insert(key.clone(), event["value"].clone());
                    assert_ne!(before, Some(event["value"].clone()), "duplicate event for {key}");
                }
            }
            if key == "k~" {
                return replica;
            }
        }
        id = stream.id;
    }
    unreachable!("there is always a next node")
}

/// An nginx reverse proxy with default buffering that closes connections after one idle second.
struct Proxy {
    process: Child,
    /// The proxy's listen address for each node.
    addresses: [String; 3],
    _home: TempDir,
}

impl Proxy {
    fn before(nodes: &[String; 3]) -> Proxy {
        let home = tempfile::tempdir().unwrap();
        // Pick free ports in advance, because nginx cannot report ports that the OS assigns.
        let free = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = free.each_ref().map(|door| door.local_addr().unwrap().to_string());
        let servers: String = addresses
            .iter()
            .zip(nodes)
            .map(|(door, node)| {
                format!("server {{ listen {door}; location / {{ proxy_pass http://{node}; }} }}\n")
            })
            .collect();
        let temp_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {};\n", home.path().join(name).display()));
        let settings = format!(
            "daemon off; worker_rlimit_nofile 20000; pid {0}/pid; error_log {0}/errors;\n\
             events {{ worker_connections 10000; }}\n\
             http {{ access_log off; proxy_read_timeout 1s; {1} {servers} }}\n",
            home.path().display(),
            temp_paths.concat(),
        );
        let file = home.path().join("nginx.conf");
        std::fs::write(&file, settings).unwrap();
        drop(free);
        let process = Command::new("nginx").arg("-c").arg(&file).spawn().expect("nginx runs");
        for door in &addresses {
            while TcpStream::connect(door).is_err() {
                thread::yield_now();
            }
        }
        Proxy { process, addresses, _home: home }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // SIGTERM also stops nginx's workers; SIGKILL would not.
        let killed = Command::new("kill").arg(self.process.id().to_string()).status();
        killed.and_then(|_| self.process.wait()).expect("nginx ends");
    }
}

#[tokio::test]
async fn readers_miss_nothing_through_cuts_a_crash_and_a_pruning() {
    miss_nothing(false).await;
}

#[tokio::test]
#[ignore = "needs nginx; `cargo xtask test deployment` runs it"]
async fn readers_miss_nothing_through_a_proxy_that_buffers_and_cuts() {
    miss_nothing(true).await;
}

#[allow(clippy::disallowed_methods, reason = "how many readers, not what they do")]
async fn miss_nothing(proxied: bool) {
    let readers = std::env::var("QUORATE_READERS").ok();
    let readers = readers.map_or(READERS, |readers| readers.parse().expect("a number"));
    let mut members = mesh().await;
    let nodes = members.each_ref().map(TestNode::http);
    let proxy = proxied.then(|| Proxy::before(&nodes));
    let addresses = proxy.as_ref().map_or_else(|| nodes.clone(), |proxy| proxy.addresses.clone());
    // Readers change nodes, and every node accepts this token.
    let token = members[0].run(&["token", "create", "test"]).ok();
    let token = format!("Authorization: Bearer {}\r\n", token.trim());
    for node in &members {
        node.synced().await;
    }
    let readers: Vec<_> = (0..readers)
        .map(|number| {
            let (token, addresses) = (token.clone(), addresses.clone());
            thread::spawn(move || read(&token, &addresses, number))
        })
        .collect();
    let mut expected = BTreeMap::new();
    for part in 0..3 {
        // The third node is down during the second phase.
        let up = if part == 1 { 2 } else { 3 };
        for n in 0..KEYS {
            let (key, value) = (format!("k{part}-{n}"), format!("{n}"));
            let last = format!("k-last-{}", n % up);
            let change = |method, key: &str, value: &str| {
                change_as(&[token.trim()], &members[n % up], method, key, value);
            };
            change("PUT", &key, &value);
            change("PUT", &last, &key);
            expected.insert(last, json!(key));
            if n % 5 == 0 {
                change("DELETE", &key, "");
            } else {
                expected.insert(key, json!(value));
            }
        }
        match part {
            0 => members[2].kill(),
            1 => members[2].start_with(&["--http", &nodes[2]]),
            _ => {}
        }
        if part > 0 {
            for node in &members {
                node.synced().await;
            }
            members[0].run(&["store", "prune"]).ok();
        }
    }
    put(&members[1], "k~", "");
    expected.insert("k~".to_owned(), json!(""));
    for reader in readers {
        assert_eq!(reader.join().unwrap(), expected);
    }
}

#[tokio::test]
async fn the_registry_is_watched_by_revision() {
    let nodes = mesh().await;
    let [ada, ben, _cai] = &nodes;
    let path = "/v1/registry/watch?prefix=k";
    assert_eq!(request(&ada.http(), "GET", path, &[], "").json()["code"], "refused");
    ada.run(&["cluster", "init"]).ok();
    ada.run(&["cluster", "add", &ben.id]).ok();
    ada.run(&["reg", "put", "k1", "1"]).ok();
    let mut stream = Stream::open(&ada.http(), path, "").unwrap();
    assert_eq!(stream.up_to_live(), ["now k1"]);
    let id = stream.id.clone();
    ada.run(&["reg", "txn", "--then", "put k2 1", "--then", "put k3 1"]).ok();
    assert_eq!(stream.next().unwrap()["key"], "k2");
    // Resume between two changes of the same revision, and before both.
    let mut between = Stream::open(&ben.http(), path, &stream.id).unwrap();
    assert_eq!(between.up_to_live(), [""; 0]);
    assert_eq!(between.next().unwrap()["key"], "k3");
    let mut before = Stream::open(&ben.http(), path, &id).unwrap();
    assert_eq!(before.up_to_live(), [""; 0]);
    let change = before.next().unwrap();
    assert_eq!((&change["event"], &change["key"]), (&json!("put"), &json!("k2")));
    assert_eq!(before.id, change["revision"].to_string());
    // A future revision, for example from a different cluster, causes a reset.
    let mut other = Stream::open(&ben.http(), path, "99999").unwrap();
    assert_eq!(other.up_to_live(), ["reset", "now k1", "now k2", "now k3"]);
}

#[test]
fn a_watch_ends_with_its_token() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    let token = node.run(&["token", "create", "test"]).ok();
    let who = format!("Authorization: Bearer {}\r\n", token.trim());
    let path = "/v1/stores/main/watch?prefix=k";
    let mut stream = Stream::open_as(&who, &node.http(), path, "").unwrap();
    assert_eq!(stream.up_to_live(), [""; 0]);
    node.run(&["token", "revoke", token.trim()]).ok();
    node.run(&["put", "k", "secret"]).ok();
    assert_eq!(stream.next(), None);
}

#[test]
fn a_watch_is_limited_to_the_prefix_of_its_token() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    for key in ["a", "b/1", "b/2"] {
        node.run(&["put", key, "1"]).ok();
    }
    let made = node.run(&["token", "create", "part", "--prefix", "b/"]).ok();
    let token = format!("Authorization: Bearer {}\r\n", made.trim());
    let open = |path: &str| Stream::open_as(&token, &node.http(), path, "").unwrap();
    assert_eq!(open("/v1/stores/main/watch").up_to_live(), ["now b/1", "now b/2"]);
    assert_eq!(open("/v1/stores/main/watch?key=b/2").up_to_live(), ["now b/2"]);
    for query in ["prefix=a", "key=a", "prefix=.quorate/"] {
        let path = format!("/v1/stores/main/watch?{query}");
        assert_eq!(request(&node.http(), "GET", &path, &[token.trim()], "").status, 403);
    }
}

#[test]
fn invalid_watch_requests_are_rejected() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    let send = |path: &str, headers: &[&str]| {
        let answer = request(&node.http(), "GET", path, headers, "");
        (answer.status, answer.json()["detail"].to_string())
    };
    for query in ["prefix=a&key=b", "prefix_hex=0", "perfix=a", "from=3"] {
        let (status, why) = send(&format!("/v1/stores/main/watch?{query}"), &[]);
        assert_eq!(status, 400, "{query}: {why}");
    }
    for path in ["/v1/stores/main/watch", "/v1/registry/watch"] {
        let (status, why) = send(path, &["Last-Event-ID: <b>"]);
        assert!(status == 400 && why.contains("Last-Event-ID"), "{why}");
    }
}
