//! Unattended joining: `quorate up --bootstrap`, `--join`, and join tokens.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value as Json;
use tokio::net::TcpSocket;

use crate::process::{Done, TestNode, quorate};

/// Three addresses that stay reserved for the test, and a secret.
struct Hosts {
    ports: [TcpSocket; 3],
    home: tempfile::TempDir,
}

impl Hosts {
    fn new() -> Hosts {
        let reserve = |_| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
            socket
        };
        let mut ports = [0, 1, 2].map(reserve);
        // The first one is the founder.
        ports.sort_by_key(|socket| socket.local_addr().unwrap().to_string());
        Hosts { ports, home: tempfile::tempdir().unwrap() }
    }

    fn address(&self, host: usize) -> String {
        self.ports[host].local_addr().unwrap().to_string()
    }

    fn file(&self, secret: &str) -> PathBuf {
        let path = self.home.path().join(&secret[secret.len() - 8..]);
        fs::write(&path, format!("{secret}\n")).unwrap();
        path
    }

    fn start(&self, node: &mut TestNode, host: usize) {
        self.start_with_secret(node, host, "a secret for all hosts");
    }

    fn start_with_secret(&self, node: &mut TestNode, host: usize, secret: &str) {
        let mut list = [0, 1, 2].map(|host| self.address(host));
        list.rotate_left(host);
        let secret = self.file(secret);
        let mut up = quorate(&node.data, &["up", "--json", "--listen", &self.address(host)]);
        up.args(["--bootstrap", "3", "--join", &list.join(","), "--node-name", "db"]);
        up.arg("--secret-file").arg(secret);
        node.start_as(|_| up);
    }

    async fn bootstrap(&self) -> [TestNode; 3] {
        let mut nodes = [(); 3].map(|()| TestNode::new());
        nodes.iter_mut().enumerate().for_each(|(host, node)| self.start(node, host));
        for node in &nodes {
            joined(node).await;
        }
        nodes
    }

    /// Runs a new node that is expected to give up.
    fn refuse(&self, secret: &str) -> Done {
        let (node, file) = (TestNode::new(), self.file(secret));
        let (seed, file) = (self.address(0), file.to_str().unwrap());
        node.run(&["up", "--listen", "127.0.0.1:0", "--join", &seed, "--secret-file", file])
    }
}

async fn joined(node: &TestNode) -> Json {
    node.until("the node has joined", |status| status["joining"].is_null()).await
}

fn cluster(node: &TestNode) -> Json {
    serde_json::from_str(&node.run(&["cluster", "status", "--json"]).ok()).unwrap()
}

/// Waits until the cluster has these numbers of voters and learners.
async fn roles(node: &TestNode, expected: [usize; 2]) {
    let count = |role| {
        let cluster = cluster(node);
        cluster["members"].as_array().unwrap().iter().filter(|it| it["seat"] == role).count()
    };
    node.until("the members have their roles", |_| ["voter", "learner"].map(count) == expected)
        .await;
}

#[tokio::test]
async fn the_same_command_forms_one_cluster_and_changes_nothing_later() {
    let (hosts, mut nodes) = (Hosts::new(), [(); 3].map(|()| TestNode::new()));
    hosts.start(&mut nodes[2], 2);
    hosts.start(&mut nodes[0], 0);
    let missing = format!("{} is unavailable", hosts.address(1));
    assert!(nodes[0].run(&["put", "early", "1"]).refused(5).contains(&missing));
    assert!(nodes[0].run(&["cluster", "init"]).refused(5).contains(&missing));
    assert!(nodes[0].run(&["doctor"]).out.contains(&missing));
    hosts.start(&mut nodes[1], 1);
    roles_when_joined(&nodes).await;
    nodes[0].synced().await;
    let names = nodes[0].run(&["name"]).ok();
    assert_eq!(names.matches("  db").count(), 3, "{names}");

    let state = |node: &TestNode| {
        let status = node.status();
        (status["store"].clone(), status["entries"].clone(), cluster(node)["cluster"].clone())
    };
    let before = state(&nodes[0]);
    for (host, node) in nodes.iter_mut().enumerate() {
        node.kill();
        hosts.start(node, host);
    }
    roles_when_joined(&nodes).await;
    nodes[0].synced().await;
    assert!(nodes.iter().all(|node| state(node) == before));
}

async fn roles_when_joined(nodes: &[TestNode]) {
    for node in nodes {
        joined(node).await;
        roles(node, [3, 0]).await;
    }
}

#[tokio::test]
async fn rebuilt_machines_wait_for_the_survivor_instead_of_founding_again() {
    let hosts = Hosts::new();
    let [first, second, mut survivor] = hosts.bootstrap().await;
    survivor.synced().await;
    let mesh = survivor.status()["store"].clone();
    survivor.kill();
    let lost = [first.id.clone(), second.id.clone()];
    drop((first, second));
    let mut rebuilt = [TestNode::new(), TestNode::new()];
    rebuilt.iter_mut().enumerate().for_each(|(host, node)| hosts.start(node, host));
    let is_waiting = |status: &Json| status["joining"].to_string().contains("is waiting too");
    rebuilt[0].until("the two have met", is_waiting).await;
    rebuilt[0].run(&["reg", "put", "key", "value"]).refused(5);
    hosts.start(&mut survivor, 2);

    // The survivor cannot tell whether the others have removed somebody, so it admits nobody yet.
    let is_told = |status: &Json| status["joining"].to_string().contains("cluster recover");
    rebuilt[0].until("it learns why it waits", is_told).await;
    assert_ne!(rebuilt[0].status()["store"], mesh);

    let recover = ["cluster", "recover", "--without", &lost[0], "--without", &lost[1]];
    survivor.until("it has recovered", |_| survivor.run(&recover).code == 0).await;
    for node in &rebuilt {
        node.until("it is in the old mesh", |status| status["store"] == mesh).await;
    }
}

#[tokio::test]
async fn a_join_token_is_reusable_until_it_expires_or_is_revoked() {
    let hosts = Hosts::new();
    let nodes = hosts.bootstrap().await;
    let create = |args: &[&str]| {
        nodes[0].run(&[&["join-token", "create"], args].concat()).ok().trim().to_owned()
    };
    let (expired, token) = (create(&["--expires", "1s"]), create(&[]));
    let (seed, file) = (hosts.address(0), hosts.file(&token));
    let mut later = [TestNode::new(), TestNode::new()];
    for node in &mut later {
        node.start_with(&["--join", &seed, "--secret-file", file.to_str().unwrap()]);
        joined(node).await;
    }
    roles(&nodes[0], [3, 2]).await;
    assert!(!nodes[0].run(&["export", ".quorate/"]).ok().contains(&token[4..]));

    nodes[0].run(&["join-token", "revoke", &token]).ok();
    nodes[0]
        .until("it has expired", |_| nodes[0].run(&["join-token", "list"]).ok().contains("expired"))
        .await;
    let refusals = [&token, &expired, "not the right secret"].map(|secret| {
        let done = hosts.refuse(secret);
        assert_eq!(done.code, 4, "{done:?}");
        done.err.lines().last().unwrap().to_owned()
    });
    assert!(refusals[0].contains("wrong, expired or revoked"), "{refusals:?}");
    assert!(refusals.iter().all(|refusal| *refusal == refusals[0]));
    assert_eq!(nodes[0].status()["members"].as_array().unwrap().len(), 5);

    // A member restarts without its token, and a removed one is not added again.
    nodes[0].run(&["cluster", "remove", &later[0].id]).ok();
    later[0].kill();
    fs::remove_file(&file).unwrap();
    let args =
        ["up", "--listen", "127.0.0.1:0", "--join", &seed, "--secret-file", file.to_str().unwrap()];
    let new = TestNode::new().run(&args);
    assert!(new.code == 2 && new.err.contains("does not exist"), "{new:?}");

    // A node with data is refused before the mesh admits it.
    let secret = hosts.file(&create(&[]));
    let used = TestNode::new();
    used.run(&["put", "colour", "green"]).ok();
    let refusal = used.run(&[&args[..6], &[secret.to_str().unwrap()]].concat());
    assert!(refusal.code == 4 && refusal.err.contains("a store with data"), "{refusal:?}");
    assert_eq!(nodes[0].status()["members"].as_array().unwrap().len(), 5);

    later[0].start_with(&["--join", &seed, "--secret-file", file.to_str().unwrap()]);
    assert!(later[0].status()["joining"].is_null());
    roles(&nodes[0], [3, 1]).await;
}

#[tokio::test]
async fn a_removed_machine_returns_only_with_a_new_join_token() {
    let hosts = Hosts::new();
    let [founder, _second, mut third] = hosts.bootstrap().await;
    roles(&founder, [3, 0]).await;
    let create =
        || founder.run(&["join-token", "create", "--role", "voter"]).ok().trim().to_owned();
    let earlier = create();
    third.kill();
    founder.until("it is removed", |_| founder.run(&["remove", &third.id]).code == 0).await;

    for secret in ["a secret for all hosts", earlier.as_str()] {
        let done = hosts.refuse(secret);
        assert!(done.code == 4 && done.err.contains("a member was removed"), "{done:?}");
    }
    assert!(founder.run(&["join-token", "list"]).ok().contains("expired"));

    let mut rebuilt = TestNode::new();
    hosts.start_with_secret(&mut rebuilt, 2, &create());
    joined(&rebuilt).await;
    roles(&founder, [3, 0]).await;
}

#[tokio::test]
async fn the_cluster_removes_a_lost_founder_and_those_that_it_invited() {
    let hosts = Hosts::new();
    let [mut founder, mut second, mut third] = hosts.bootstrap().await;
    roles(&second, [3, 0]).await;
    // The invitation travels through the store, and may arrive after the change of voters.
    second.until("it knows the third", |it| it["members"].to_string().contains(&third.id)).await;
    second.run(&["remove", &third.id]).refused(4);
    founder.kill();
    let has_removed = |status: &Json, id: &str| {
        let mut members = status["members"].as_array().unwrap().iter();
        members.any(|member| member["node"] == id && member["state"] == "removed")
    };
    third.kill();
    // Without a quorum there is no decision.
    assert_ne!(second.run(&["remove", &founder.id]).code, 0);
    hosts.start(&mut third, 2);
    second.until("it is removed", |_| second.run(&["remove", &founder.id]).code == 0).await;
    third.until("it knows", |status| has_removed(status, &founder.id)).await;
    for value in ["old", "new"] {
        second.run(&["put", "k", value]).ok();
    }
    second
        .until("it prunes without the founder", |_| second.run(&["store", "prune"]).code == 0)
        .await;
    // A member without a name can be removed too.
    second.run(&["name", &third.id, "third"]).ok();
    second.run(&["name", &third.id, "--remove"]).ok();
    second.run(&["key", "revoke", &third.id]).ok();
    second.kill();
    hosts.start(&mut second, 1);
    let status = second.status();
    assert!(has_removed(&status, &founder.id) && has_removed(&status, &third.id), "{status}");
    second.until("it writes", |_| second.run(&["put", "k", "v"]).code == 0).await;
}

#[tokio::test]
async fn every_encrypted_store_changes_its_key_once_a_host_knows_that_the_founder_is_removed() {
    let hosts = Hosts::new();
    let [mut founder, second, third] = hosts.bootstrap().await;
    roles(&second, [3, 0]).await;
    founder.run(&["store", "create", "orders"]).ok();
    let stores = ["main", "orders"];
    let run = |node: &TestNode, store: &str, args: &[&str]| {
        node.run(&[&["--json", "--store", store], args].concat())
    };
    for store in stores {
        run(&founder, store, &["store", "seal"]).ok();
        run(&founder, store, &["put", "before", "1"]).ok();
        for node in [&second, &third] {
            node.until("it can read", |_| run(node, store, &["get", "before"]).code == 0).await;
        }
    }
    founder.kill();
    second.until("it is removed", |_| second.run(&["remove", &founder.id]).code == 0).await;
    for store in stores {
        let has_new_key = |_: &Json| {
            let status = run(&third, store, &["store", "status"]).ok();
            let status: Json = serde_json::from_str(&status).unwrap();
            run(&third, store, &["put", "after", "1"]).code == 0
                && status["sealing"]["epochs"].as_u64() > Some(1)
        };
        third.until("it writes under a new key", has_new_key).await;
        second.until("it can read", |_| run(&second, store, &["get", "after"]).code == 0).await;
    }
}

#[tokio::test]
async fn doctor_reports_a_host_that_is_in_another_mesh() {
    let (hosts, mut nodes) = (Hosts::new(), [(); 2].map(|()| TestNode::new()));
    for (host, node) in nodes.iter_mut().enumerate() {
        node.start();
        node.run(&["cluster", "init"]).ok();
        node.kill();
        hosts.start(node, host);
    }
    let warning = format!("not members of this node's mesh: {}", hosts.address(1));
    nodes[0].until("doctor warns", |_| nodes[0].run(&["doctor"]).out.contains(&warning)).await;
}

#[test]
fn settings_that_cannot_form_a_cluster_are_refused() {
    let (hosts, node) = (Hosts::new(), TestNode::new());
    let (good, short) = (hosts.file("long enough to be a secret"), hosts.file("password"));
    let (good, short) = (good.to_str().unwrap(), short.to_str().unwrap());
    for (args, cause) in [
        (&["--bootstrap", "3", "--join", "a,b,a", "--secret-file", good][..], "but 2 are given"),
        (&["--join", "a,b"], "needs --secret-file"),
        (&["--join", "a", "--secret-file", short], "at least 16"),
    ] {
        assert!(node.run(&[&["config", "show"], args].concat()).refused(2).contains(cause));
    }
}

#[tokio::test]
async fn doctor_advises_passing_on_the_names_of_a_restored_backup() {
    let (hosts, old) = (Hosts::new(), TestNode::up());
    let (lost, file) = (TestNode::new(), hosts.home.path().join("backup"));
    old.run(&["invite", &lost.id]).ok();
    old.run(&["name", &old.id, "first"]).ok();
    old.run(&["name", &lost.id, "db"]).ok();
    old.backup(&["create", file.to_str().unwrap()]).ok();
    let mut nodes = [(); 3].map(|()| TestNode::new());
    nodes[0].start();
    nodes[0].backup(&["restore", file.to_str().unwrap()]).ok();
    assert_eq!(nodes[0].terminate(), 0);
    nodes.iter_mut().enumerate().for_each(|(host, node)| hosts.start(node, host));
    joined(&nodes[1]).await;
    let given = format!("db-{}", &nodes[1].id[..4]);
    let advice = format!("`quorate name {given} db`");
    nodes[1].synced().await;
    assert!(nodes[0].run(&["doctor"]).out.contains(&advice));
    nodes[0].run(&["name", &given, "db"]).ok();
    assert!(!nodes[0].run(&["doctor"]).out.contains("restored backup"));
}
