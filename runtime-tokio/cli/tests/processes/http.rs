//! The HTTP API.

mod consul;
mod owner;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use serde_json::Value as Json;

use crate::process::{TestNode, owner_header};

/// Among the headers of a [`request`], keeps it from having a token.
pub(crate) const STRANGER: &str = "X-Stranger: yes";

/// Starts a node that serves HTTP.
fn place() -> TestNode {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    node
}

/// An HTTP response. `head` is lowercased.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub(crate) fn json(&self) -> Json {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("a document: {self:?}"))
    }
}

/// Sends one request on a new connection, as the node's owner unless `headers` name another sender.
pub(crate) fn request(to: &str, method: &str, path: &str, headers: &[&str], body: &str) -> Answer {
    let mut stream = TcpStream::connect(to).unwrap();
    let mut head = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        head.push_str(&format!("Host: {to}\r\n"));
    }
    let senders = [STRANGER, "Authorization:", "X-Consul-Token:"];
    if !headers.iter().any(|header| senders.iter().any(|it| header.starts_with(it))) {
        head.push_str(&owner_header(to));
    }
    headers.iter().for_each(|header| head.push_str(&format!("{header}\r\n")));
    write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap();
    Answer { status, head: head.to_lowercase(), body: body.to_owned() }
}

#[test]
#[cfg(target_os = "linux")]
fn clients_that_connect_at_once_wait_in_the_queue_of_a_busy_node() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "--dns", "--etcd"].map(|flag| [flag, "127.0.0.1:0"]).concat());
    let signal = |name: &str| {
        let mut kill = std::process::Command::new("kill");
        assert!(kill.args([name, &node.pid().to_string()]).status().unwrap().success());
    };
    let addresses = [node.http(), node.told("dns"), node.told("etcd")];
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    let clients = allowed.trim().parse().unwrap_or(128).min(300);
    signal("-STOP");
    let connects = |address: &String| {
        let address = address.parse().unwrap();
        let limit = std::time::Duration::from_secs(20);
        (0..clients).all(|_| TcpStream::connect_timeout(&address, limit).is_ok())
    };
    let connected = addresses.each_ref().map(connects);
    signal("-CONT");
    assert_eq!(connected, [true; 3]);
}

#[test]
fn a_key_is_put_read_listed_and_deleted() {
    let node = place();
    let http = node.http();
    let send = |method: &str, path: &str, headers: &[&str], body: &str| {
        request(&http, method, path, headers, body)
    };
    // Keys that need escaping in a path, or that proxies would normalize.
    let keys = [("a/b%20c", "a/b c"), ("a//b", "a//b"), ("%C3%BC/..", "ü/.."), ("%3Cb%3E", "<b>")];
    for (path, key) in keys {
        let path = format!("/v1/stores/main/keys/{path}");
        assert_eq!(send("GET", &path, &[], "").status, 404);
        let put = send("PUT", &path, &["If-None-Match: *"], "<script>1</script>");
        assert_eq!(put.status, 200, "{put:?}");
        assert_eq!(node.run(&["get", key]).ok(), "<script>1</script>");
        let got = send("GET", &path, &[], "");
        assert_eq!(got.body, "<script>1</script>");
        assert_eq!(got.header("content-type"), Some("text/plain; charset=utf-8"));
        let tag = got.header("etag").unwrap().to_owned();
        assert_eq!(send("GET", &path, &[&format!("If-None-Match: {tag}")], "").status, 304);
        assert_eq!(send("PUT", &path, &["If-None-Match: *"], "2").json()["code"], "stale");
        // A compressing proxy turns the ETag into a weak one.
        let if_match = format!("If-Match: W/{tag}");
        assert_eq!(send("PUT", &path, &[&if_match], "2").status, 200);
        assert_eq!(send("PUT", &path, &[&if_match], "3").status, 412);
    }
    let page = send("GET", "/v1/stores/main/keys?prefix=a&limit=1", &[], "").json();
    assert_eq!((&page["items"][0]["key"], &page["next"]), (&"a//b".into(), &"a//b".into()));
    let page = send("GET", "/v1/stores/main/keys?prefix=a&after=a//b", &[], "").json();
    assert_eq!((&page["items"][0]["key"], &page["next"]), (&"a/b c".into(), &Json::Null));
    assert_eq!(send("DELETE", "/v1/stores/main/key?key=a//b", &[], "").status, 200);
    assert_eq!(node.run(&["get", "a//b"]).code, 3);
}

#[test]
fn parts_of_different_values_are_never_mixed() {
    let node = place();
    let send = |method: &str, headers: &[&str], body: &str| {
        request(&node.http(), method, "/v1/stores/main/keys/film", headers, body)
    };
    let same = format!("If-Match: {}", send("PUT", &[], "0123456789").header("etag").unwrap());
    assert_eq!(send("PUT", &["Content-Range: bytes 6-9/10"], "6789").status, 400);
    assert_eq!(send("PUT", &["Content-Encoding: gzip"], "zipped").status, 415);
    let part = send("GET", &[&same, "Range: bytes=0-3"], "");
    assert_eq!((part.status, &part.body[..], part.header("vary")), (206, "0123", Some("accept")));
    assert_eq!(send("PUT", &[], "abcdefghij").status, 200);
    assert_eq!(send("GET", &[&same, "Range: bytes=4-"], "").status, 412);
}

#[test]
fn a_conditional_increment_returns_the_new_number() {
    let node = place();
    let add = |headers: &[&str]| {
        request(&node.http(), "POST", "/v1/stores/main/counters/n", headers, r#"{"add": 1}"#)
    };
    let same = format!("If-Match: {}", add(&[]).header("etag").unwrap());
    assert_eq!(add(&[&same]).body, "2");
    assert_eq!(add(&[&same]).status, 412);
}

#[test]
fn a_client_that_has_stopped_sending_is_answered() {
    let node = place();
    let mut stream = TcpStream::connect(node.http()).unwrap();
    let head = "PUT /v1/stores/main/keys/a HTTP/1.1\r\nHost: 127.0.0.1\r\n";
    let head = format!("{head}{}", owner_header(&node.http()));
    write!(stream, "{head}Content-Length: 1\r\n\r\n1").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

/// A concurrent write from another node changes the ETag.
#[tokio::test]
async fn a_conditional_write_fails_after_a_concurrent_write() {
    let nodes = [place(), place()];
    nodes[0].admit(&nodes[1]);
    nodes[1].synced().await;
    let put = |at: usize, key: usize, value: &str, headers: &[&str]| {
        let path = format!("/v1/stores/main/keys/k{key}");
        request(&nodes[at].http(), "PUT", &path, headers, value)
    };
    // Write all keys first, because syncing is slow.
    let write = |key| {
        std::thread::scope(|scope| {
            scope.spawn(|| assert_eq!(put(1, key, "other", &[]).status, 200));
            put(0, key, "mine", &[])
        })
    };
    let firsts: Vec<Answer> = (0..20).map(write).collect();
    for node in &nodes {
        node.synced().await;
    }
    let mut unseen = 0;
    for (key, first) in firsts.iter().enumerate() {
        let path = format!("/v1/stores/main/keys/k{key}");
        let now = request(&nodes[0].http(), "GET", &path, &[], "");
        let seen = now.body == "mine" && now.header("quorate-conflict") == Some("false");
        let if_match = format!("If-Match: {}", first.header("etag").unwrap());
        assert_eq!(
            put(0, key, "again", &[&if_match]).status,
            if seen { 200 } else { 412 },
            "{now:?}"
        );
        unseen += usize::from(!seen);
    }
    assert!(unseen > 0, "nothing was written at the same time");
}

#[test]
fn non_utf8_keys_require_hex_encoding() {
    let node = place();
    let put = |query: &str| {
        let path = format!("/v1/stores/main/key?{query}");
        request(&node.http(), "PUT", &path, &[], "1")
    };
    assert_eq!(put("key_hex=ff").status, 200);
    let refused = put("key=%FF");
    assert_eq!(refused.status, 400);
    assert!(refused.body.contains("key_hex"), "{refused:?}");
    assert_eq!(put("key=.quorate/x").status, 409);
    let wrong = request(&node.http(), "PUT", "/v1/stores/main/keys/a%zz", &[], "1");
    assert!(wrong.status == 400 && wrong.body.contains("%25"), "{wrong:?}");
}

#[test]
fn a_body_that_is_too_large_is_refused_before_it_comes() {
    let node = place();
    let mut stream = TcpStream::connect(node.http()).unwrap();
    let head = "PUT /v1/stores/main/keys/a HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n";
    let head = format!("{head}{}", owner_header(&node.http()));
    write!(stream, "{head}Expect: 100-continue\r\nContent-Length: 999999999999\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 413") && answer.contains("999999999999"), "{answer}");
}

#[test]
fn the_pages_of_other_sites_cannot_read_the_metrics() {
    let node = place();
    let http = node.http();
    let status = |header: &str| request(&http, "GET", "/metrics", &[STRANGER, header], "").status;
    assert_eq!(status(&format!("Origin: http://{http}")), 200);
    assert_eq!(status("Host: quorate.example"), 421, "DNS rebinding");
    assert_eq!(status("Origin: http://quorate.example"), 403, "a page from elsewhere");
    let elsewhere = [STRANGER, "Host: quorate.example"];
    assert_eq!(request(&http, "GET", "/livez", &elsewhere, "").status, 200);
    let page = request(&http, "GET", "/", &elsewhere, "");
    assert!(
        page.status == 200 && page.body.contains("main.js"),
        "the console must load, to offer its sign-in form"
    );
    assert!(!page.body.contains(&node.id[..10]), "and nothing else: {page:?}");
}

#[test]
fn the_page_has_only_relative_links() {
    let node = place();
    node.run(&["store", "create", "orders"]).ok();
    for (path, root) in [("/", "./"), ("/stores/orders", "../"), ("/stores/orders/", "../../")] {
        let page = request(&node.http(), "GET", path, &[], "").body;
        assert!(page.contains(&format!("src=\"{root}console/")), "{path}: {page}");
        for attribute in ["href", "src", "action"] {
            assert!(!page.contains(&format!("{attribute}=\"/")), "{path}: {page}");
        }
    }
}
