//! Service discovery on every node: by DNS, Consul's API, HTTP and a Prometheus file.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, Question, RCODE, TYPE};

use crate::http::request;
use crate::process::conditions::any_port;
use crate::process::{TestNode, external_registry};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a three-node cluster with all discovery interfaces enabled.
fn three() -> [TestNode; 3] {
    let nodes = [(); 3].map(|()| {
        let mut node = TestNode::new();
        let file = node.data.join("targets.json");
        let listen = ["--dns", "--consul", "--http"].map(|what| [what, "127.0.0.1:0"]).concat();
        node.start_with(&[&listen[..], &["--file-sd", file.to_str().unwrap()]].concat());
        node
    });
    let [ada, ben, cai] = &nodes;
    ada.run(&["cluster", "init"]).ok();
    for other in [ben, cai] {
        ada.admit(other);
        ada.run(&["cluster", "add", &other.id]).ok();
    }
    nodes
}

impl TestNode {
    /// Queries the node's DNS server. Returns the records as text, or the error code.
    fn dns(&self, name: &str, kind: TYPE) -> Result<Vec<String>, RCODE> {
        let mut query = Packet::new_query(7);
        let name = Name::new(name).unwrap();
        query.questions.push(Question::new(name, kind.into(), CLASS::IN.into(), false));
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.send_to(&query.build_bytes_vec().unwrap(), self.told("dns")).unwrap();
        let mut bytes = [0; 1_500];
        let length = socket.recv(&mut bytes).unwrap();
        let response = Packet::parse(&bytes[..length]).unwrap();
        let record = |record: &simple_dns::ResourceRecord<'_>| match &record.rdata {
            RData::A(a) => std::net::Ipv4Addr::from_bits(a.address).to_string(),
            RData::AAAA(a) => std::net::Ipv6Addr::from_bits(a.address).to_string(),
            RData::SRV(srv) => srv.port.to_string(),
            other => format!("{other:?}"),
        };
        match response.rcode() {
            RCODE::NoError => Ok(response.answers.iter().map(record).collect()),
            why => Err(why),
        }
    }

    fn consul(&self, path: &str) -> (u64, Json) {
        let answer = request(&self.told("consul"), "GET", path, &[], "");
        assert_eq!(answer.status, 200, "{answer:?}");
        (answer.header("x-consul-index").unwrap().parse().unwrap(), answer.json())
    }

    fn targets(&self) -> Json {
        let text = fs::read_to_string(self.data.join("targets.json")).unwrap_or_default();
        serde_json::from_str(&text).unwrap_or_default()
    }
}

async fn until(what: &str, wanted: impl Fn() -> bool) {
    let until = Instant::now() + TIMEOUT;
    loop {
        let began = Instant::now();
        if wanted() {
            return;
        }
        assert!(Instant::now() < until, "never: {what}");
        tokio::time::sleep(crate::process::pause_after(began)).await;
    }
}

#[tokio::test]
async fn an_application_is_found_wherever_it_runs_and_as_long_as_it_does() {
    let mut nodes = three();
    let file = nodes[0].data.join("shop.toml");
    let define = |member: &TestNode, tag: &str| {
        let text = format!(
            "name = \"shop\"\nttl = \"3s\"\nrun = [\"sleep\", \"1000\"]\n\
             service.web = {{ port = 8080, tags = [\"{tag}\"], meta = {{ colour = \"grün\" }} }}\n"
        );
        fs::write(&file, text).unwrap();
        member.run(&["app", "apply", file.to_str().unwrap()]).ok();
    };
    define(&nodes[0], "old");
    let ip = any_port().parse::<SocketAddr>().unwrap().ip();
    let kind = if ip.is_ipv4() { TYPE::A } else { TYPE::AAAA };
    let target = SocketAddr::new(ip, 8080).to_string();
    for member in &nodes {
        until("a port by DNS", || {
            member.dns("_web._tcp.service.quorate", TYPE::SRV) == Ok(vec!["8080".into()])
        })
        .await;
        assert_eq!(member.dns("old.web.service.consul", kind), Ok(vec![ip.to_string()]));
        until("a target", || member.targets()[0]["targets"] == json!([target])).await;
    }
    let found = |member: &TestNode| member.consul("/v1/catalog/service/web");
    let (index, all) = found(&nodes[1]);
    assert_eq!(
        (&all[0]["ServicePort"], &all[0]["ServiceMeta"]["colour"]),
        (&json!(8080), &json!("grün"))
    );

    // A blocking query sees a change of tags, which does not restart the program.
    let started = || {
        let instances = nodes[0].shop()["instances"].as_array().cloned().unwrap_or_default();
        let ready = instances.into_iter().find(|one| one["state"] == "ready");
        ready.map(|one| (one["node"].clone(), one["since_ms"].clone()))
    };
    until("it is ready", || started().is_some()).await;
    let before = started();
    thread::scope(|scope| {
        let waits = scope.spawn(|| {
            let mut seen = index;
            loop {
                let path = format!("/v1/health/service/web?index={seen}&wait=60s");
                let (later, entries) = nodes[2].consul(&path);
                assert!(later > seen);
                if entries[0]["Service"]["Tags"] == json!(["new"]) {
                    return entries;
                }
                seen = later;
            }
        });
        define(&nodes[0], "new");
        assert_eq!(waits.join().unwrap()[0]["Checks"][0]["Status"], "passing");
    });
    assert_eq!(started(), before);

    // After a failover, the service is found on the new node.
    let node = |member: &TestNode| found(member).1[0]["ID"].as_str().map(ToOwned::to_owned);
    let first = node(&nodes[0]).unwrap();
    nodes.sort_by_key(|member| member.id != first);
    nodes[0].kill();
    until("it is found elsewhere", || node(&nodes[1]).is_some_and(|node| node != first)).await;
    nodes[1].run(&["app", "stop", "shop"]).ok();
    for member in &nodes[1..] {
        until("nobody finds it", || {
            member.dns("web.service.quorate", TYPE::A) == Err(RCODE::NameError)
        })
        .await;
        until("no target", || member.targets() == json!([])).await;
    }
    // A restarted node catches up.
    nodes[0].start_with(&["--dns", "127.0.0.1:0"]);
    until("the same", || nodes[0].dns("web.service.quorate", TYPE::A) == Err(RCODE::NameError))
        .await;
    assert_eq!(nodes[0].dns("example.org", TYPE::A), Err(RCODE::Refused));
}

#[tokio::test]
async fn answers_are_marked_as_stale_without_a_leader() {
    if external_registry().is_some() {
        return;
    }
    let [ada, mut ben, mut cai] = three();
    ada.run(&["service", "register", "db", "--port", "5432", "--ttl", "1h"]).ok();
    let answers =
        || [&["service", "find", "db"][..], &["service", "list"]].map(|it| ada.run(it).out);
    until("it is found", || answers().iter().all(|it| it.contains("db") || it.contains("5432")))
        .await;
    until("it is current", || answers().iter().all(|it| !it.contains("stale"))).await;
    ben.kill();
    cai.kill();
    until("it is stale", || answers().iter().all(|it| it.contains("may be stale"))).await;
}

#[tokio::test]
async fn a_registered_instance_is_discovered() {
    let [mut ada, ben, cai] = three();
    let program = TcpListener::bind(any_port()).unwrap();
    let port = program.local_addr().unwrap().port().to_string();
    let register =
        ["service", "register", "db", "--port", &port, "--id", "db-1", "--tag", "a\"b\n"];
    ada.run(&register).ok();
    let state = |node: &TestNode| {
        let stdout = node.run(&["service", "find", "db", "--all", "--json"]).out;
        serde_json::from_str::<Json>(&stdout).unwrap_or_default()["state"].clone()
    };
    until("all find it", || [&ada, &ben, &cai].iter().all(|node| state(node) == "passing")).await;
    until("the tag is preserved", || {
        ben.targets()[0]["labels"]["__meta_quorate_tags"] == ",a\"b\n,"
    })
    .await;
    assert!(ben.run(&register).refused(4).contains("choose another id"));
    assert!(
        ben.run(&["service", "deregister", "db", "db-1"])
            .refused(4)
            .contains("deregister it on that node")
    );
    assert!(
        ben.run(&["reg", "delete", ".quorate/service/db/db-1"])
            .refused(4)
            .contains("quorate service")
    );

    // Health checks resume after a restart, and a failing instance is not returned.
    assert_eq!(ada.terminate(), 0);
    until("it is away", || state(&ben).is_null()).await;
    ada.start();
    until("it is found again", || state(&ben) == "passing").await;
    drop(program);
    until("it is ill", || state(&ben) == "critical").await;
    assert_eq!(ben.dns("db.service.quorate", TYPE::A), Ok(Vec::new()));
    ben.run(&["service", "find", "db"]).refused(3);
    ada.run(&["service", "deregister", "db", "db-1"]).ok();
    until("it is gone", || ben.dns("db.service.quorate", TYPE::A) == Err(RCODE::NameError)).await;

    // A TTL registration expires after the most recently given TTL.
    let far = ["service", "register", "far", "--port", "9", "--address", "db.example.org"];
    let register_far = |more: &[&str]| cai.run(&[&far, more].concat());
    assert!(register_far(&["--ttl", "1h"]).ok().contains("db-example-org-9"));
    until("it is found", || cai.run(&["service", "list"]).ok().starts_with("far ")).await;
    register_far(&["--ttl", "1s"]).ok();
    let list = || cai.run(&["service", "list"]).ok();
    until("the registration expires", || list().starts_with("there are no")).await;
    assert_eq!(register_far(&["--ttl", "1s", "--check", "tcp:9"]).code, 2);
}

#[tokio::test]
async fn a_call_reaches_a_program_and_is_made_again_only_where_that_is_safe() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    node.run(&["cluster", "init"]).ok();
    // The test acts as the service: it records every request and answers every second one.
    let program = TcpListener::bind(any_port()).unwrap();
    let port = program.local_addr().unwrap().port();
    let (sender, received) = std::sync::mpsc::channel();
    thread::spawn(move || {
        for (count, stream) in program.incoming().enumerate() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert!(stream.read_line(&mut head).unwrap() > 0);
            }
            let method = head.split(' ').next().unwrap().to_owned();
            if count % 2 == 1 {
                let answer = "HTTP/1.1 418 Teapot\r\nX-Mine: 1\r\nContent-Security-Policy: x\r\nContent-Length: 3\r\n\r\ntea";
                stream.get_mut().write_all(answer.as_bytes()).unwrap();
            }
            if sender.send((method, head)).is_err() {
                return;
            }
        }
    });
    let file = node.data.join("tea.toml");
    let text =
        format!("name = \"tea\"\nrun = [\"sleep\", \"1000\"]\nservice.tea = {{ port = {port} }}\n");
    fs::write(&file, text).unwrap();
    let call = |method: &str, headers: &[&str]| {
        request(&node.http(), method, "/v1/call/tea/a%2Fb?c=d", headers, "")
    };
    assert_eq!(call("GET", &[]).status, 404);
    node.run(&["app", "apply", file.to_str().unwrap()]).ok();

    // The call waits until an instance is available.
    let answer = call("GET", &["Quorate-Timeout: 60s", "X-Kept: 2"]);
    assert_eq!((answer.status, answer.header("x-mine"), &answer.body[..]), (418, Some("1"), "tea"));
    assert!(answer.header("content-security-policy").unwrap().starts_with("sandbox"));
    let received = || received.recv_timeout(TIMEOUT).unwrap();
    let [first, second] = [received(), received()];
    assert_eq!(first, second, "it was sent again, as it was");
    let head = second.1.to_lowercase();
    assert!(head.starts_with("get /a%2fb?c=d ") && head.contains("x-kept: 2"), "{head}");
    assert!(head.contains("via: ") && !head.contains("quorate-timeout"), "{head}");

    // The retry waits for the backoff.
    let started = Instant::now();
    assert_eq!(call("GET", &["Quorate-Timeout: 60s", "Quorate-Backoff: 400ms..1s"]).status, 418);
    assert!(started.elapsed() >= Duration::from_millis(400));
    assert!([received(), received()].iter().all(|(_, head)| !head.contains("quorate-backoff")));
    assert!(call("GET", &["Quorate-Backoff: 2s..1s"]).body.contains("100ms..2s"));

    // A non-idempotent request is not retried.
    assert_eq!(call("POST", &["Quorate-Timeout: 60s"]).status, 502);
    assert_eq!(received().0, "POST");
    assert_eq!(call("POST", &["Quorate-Timeout: 60s"]).status, 418);
    // The election has no leader, so the call times out.
    assert_eq!(call("GET", &["Quorate-Leader: jobs", "Quorate-Timeout: 100ms"]).status, 504);
    assert!(call("GET", &["Quorate-Key: user-1"]).body.contains("no ring offers"));
    assert_eq!(call("GET", &["Quorate-Key: user-1", "Quorate-Leader: jobs"]).status, 400);

    // In a ring, a call is routed to the key's owner.
    let ring = "import os, socket; s = socket.socket(socket.AF_UNIX); s.connect(os.environ['QUORATE_RING'])\n\
        for line in s.makefile():\n  if line.startswith('release'): s.sendall(f'released {line.split()[1]}\\n'.encode())";
    let run = json!(["python3", "-c", ring]);
    let text = format!(
        "name = \"pots\"\nmode = \"ring\"\nrun = {run}\nservice.pots = {{ port = {port} }}\n"
    );
    fs::write(&file, text).unwrap();
    node.run(&["app", "apply", file.to_str().unwrap()]).ok();
    let keyed = |within| {
        request(&node.http(), "GET", "/v1/call/pots/", &["Quorate-Key: user-1", within], "")
    };
    assert_eq!(keyed("Quorate-Timeout: 60s").status, 418);
}

#[tokio::test]
async fn a_failing_check_withdraws_only_its_service_and_restarts_nothing() {
    let node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    let flag = node.data.join("healthy");
    let run = json!(["test", "-e", flag]);
    let file = node.data.join("shop.toml");
    let text = format!(
        "name = \"shop\"\nrun = [\"sleep\", \"1000\"]\n\
         service.web = {{ port = 8080 }}\nservice.admin = {{ port = 9090 }}\n\
         health.flag = {{ run = {run}, every = \"100ms\", failures = 2, services = [\"admin\"] }}\n"
    );
    fs::write(&file, text).unwrap();
    node.run(&["app", "apply", file.to_str().unwrap()]).ok();
    let is_found = |service| node.run(&["service", "find", service]).code == 0;
    let instance = || node.shop()["instances"][0].clone();

    // The program is ready although the check has never passed.
    until("it is ready", || instance()["state"] == "ready" && is_found("web")).await;
    let since = instance()["since_ms"].clone();
    assert!(!is_found("admin"));
    fs::write(&flag, "").unwrap();
    until("the service is found", || is_found("admin")).await;
    fs::remove_file(&flag).unwrap();
    until("it is withdrawn", || !is_found("admin")).await;
    let all = node.run(&["service", "find", "admin", "--all"]).ok();
    assert!(all.contains("critical") && all.contains("`flag` fails"), "{all}");
    assert!(is_found("web"));
    fs::write(&flag, "").unwrap();
    until("it returns", || is_found("admin")).await;
    let after = instance();
    assert_eq!((&after["since_ms"], &after["failures"]), (&since, &json!(0)), "{after}");
}

#[test]
fn services_are_found_and_registered_over_http() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0", "--consul", "127.0.0.1:0"]);
    let http = node.http();
    let send = |method: &str, path: &str, token: &str, body: &str| {
        let bearer = format!("Authorization: Bearer {token}");
        let headers = if token.is_empty() { vec![] } else { vec![&bearer[..]] };
        request(&http, method, &format!("/v1/services{path}"), &headers, body)
    };
    if external_registry().is_none() {
        assert_eq!(send("GET", "", "", "").json()["code"], "refused");
    }
    node.run(&["cluster", "init"]).ok();
    assert_eq!(send("GET", "", "", "").json(), json!({ "services": [] }));
    let one = "/web/instances/one";
    let put = send(
        "PUT",
        one,
        "",
        r#"{ "port": 80, "ttl": "1m", "tags": ["<b>", "2"], "address": "192.0.2.7" }"#,
    );
    assert_eq!((put.status, put.json()["done"].as_str()), (200, Some("registered")));
    let found = send("GET", "/web/instances?tag=2&tag=%3Cb%3E", "", "").json();
    assert_eq!(found["instances"][0]["address"], "192.0.2.7");
    assert_eq!(send("GET", "/web/instances?tag=3", "", "").json(), json!({ "instances": [] }));
    assert_eq!(
        send("GET", "/prometheus?service=web", "", "").json()[0]["targets"],
        json!(["192.0.2.7:80"])
    );
    assert_eq!(send("PUT", "/web/instances/Two", "", r#"{ "port": 80 }"#).status, 400);

    // A token restricted to a prefix has no access, and a read-only token cannot write.
    let token = |more: &[&str]| {
        let made = node.run(&[&["token", "create", "x", "--json"], more].concat()).ok();
        serde_json::from_str::<Json>(&made).unwrap()["token"].as_str().unwrap().to_owned()
    };
    let (some, reads, all) = (token(&["--prefix", "a"]), token(&["--read-only"]), token(&[]));
    assert_eq!(
        [&some, &reads, &all].map(|token| send("GET", "", token, "").status),
        [403, 200, 200]
    );
    assert_eq!(
        [&some, &reads, &all].map(|token| send("DELETE", one, token, "").status),
        [403, 403, 200]
    );
    let asks = r#"{ "port": 80, "check": "http://127.0.0.1:80/" }"#;
    assert!(send("PUT", one, &all, asks).body.contains("tcp:PORT"));
    let consul = |token: &str| {
        let token = format!("X-Consul-Token: {token}");
        request(&node.told("consul"), "GET", "/v1/catalog/services", &[&token], "").status
    };
    assert_eq!([&some, &reads].map(|token| consul(token)), [403, 200]);
}
