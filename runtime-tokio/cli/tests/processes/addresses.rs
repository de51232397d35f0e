//! Virtual IP failover among three machines on a switch. Each machine is a network namespace, so
//! these tests need root. The ignored ones fail the machine with the virtual IP 20 times, or
//! `QUORATE_FAILOVERS` times, and print the outage durations, also those of `keepalived`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;

use crate::cluster::joined;
use crate::machines::Lan;
use crate::network::may_unshare;
use crate::process::TestNode;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const ADDRESS: &str = "10.77.0.100";

/// Python server that replies to each connection with its node id.
const SERVER: &str = r#"
import os, socket, sys
server = socket.create_server(("::", 8080), family=socket.AF_INET6, dualstack_ipv6=True)
me = os.environ.get("QUORATE_NODE") or sys.argv[1]
while True:
    client, _ = server.accept()
    try: client.sendall(me.encode())
    except OSError: pass
    client.close()
"#;

/// Python client that connects in a loop and prints the time and sender of each reply.
const CLIENT: &str = r#"
import socket, sys, time
while True:
    try:
        with socket.create_connection((sys.argv[1], 8080), timeout=0.1) as server:
            server.settimeout(0.5)
            who = server.recv(100).decode()
        if who: print(f"{time.time():.3f} {who}", flush=True)
    except OSError: pass
    time.sleep(0.02)
"#;

impl Lan {
    /// Waits for the first reply after `since` from a node that matches `wanted`. Returns its time
    /// and the node.
    async fn answers_after(&self, since: f64, wanted: impl Fn(&str) -> bool) -> (f64, String) {
        let until = SystemTime::now() + TIMEOUT;
        loop {
            let text = fs::read_to_string(self.file("answers")).unwrap();
            let mut answers = text.lines().filter_map(|line| line.split_once(' '));
            let answer =
                answers.find(|(at, who)| at.parse::<f64>().unwrap() > since && wanted(who));
            if let Some((at, who)) = answer {
                return (at.parse().unwrap(), who.to_owned());
            }
            assert!(SystemTime::now() < until, "timed out waiting for a reply from the virtual IP");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asserts, from the kernels' timestamped address events, that no two machines ever had the
    /// virtual IP at once.
    fn assert_exclusive_address(&self) {
        let mut all = Vec::new();
        for machine in 1..4 {
            let changes = fs::read_to_string(self.file(&format!("changes-{machine}"))).unwrap();
            let about = changes.lines().filter(|line| line.contains(&format!(" {ADDRESS}/")));
            all.extend(about.map(|line| {
                (line.split(']').next().unwrap().to_owned(), machine, !line.contains("Deleted"))
            }));
        }
        all.sort();
        let mut have = BTreeSet::new();
        for (at, machine, has) in &all {
            if *has {
                have.insert(machine)
            } else {
                have.remove(machine)
            };
            assert!(have.len() <= 1, "{have:?} have the address at {at}: {all:#?}");
        }
        assert!(!all.is_empty(), "somebody had it");
    }
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

fn definition(home: &Path, interface: &str) -> String {
    let (script, file) = (home.join("server.py"), home.join("shop.toml"));
    fs::write(&script, SERVER).unwrap();
    let run = json!(["python3", script]);
    let text = format!(
        "name = \"shop\"\nrun = {run}\nready = \"tcp:8080\"\nttl = \"3s\"\naddress = [\n  {{ ip = \"{ADDRESS}\", interface = \
         \"{interface}\" }},\n  {{ ip = \"fd77::100/128\", interface = \"{interface}\" }},\n]\n"
    );
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Starts a three-node cluster that runs the server. Returns the nodes and the index of the one
/// with the virtual IP.
async fn serving(lan: &mut Lan) -> ([TestNode; 3], usize) {
    let mut nodes = [TestNode::new(), TestNode::new(), TestNode::new()];
    for (at, node) in nodes.iter_mut().enumerate() {
        lan.start_node(at + 1, node);
    }
    let nodes = joined(nodes);
    nodes[0].run(&["app", "apply", &definition(lan.home.path(), "eth0")]).ok();
    lan.spawn_on(0, "answers", &["python3", "-c", CLIENT, ADDRESS]);
    let (_, who) = lan.answers_after(0.0, |_| true).await;
    let holder = nodes.iter().position(|node| node.id == who).unwrap();
    (nodes, holder)
}

#[tokio::test]
async fn an_address_moves_with_its_program_and_is_never_at_two_machines() {
    if !may_unshare() {
        return;
    }
    let mut lan = Lan::new();
    let (mut nodes, first) = serving(&mut lan).await;
    // The node restores a virtual IP that was removed manually.
    let began = now();
    lan.run_script(first + 1, &format!("ip addr del {ADDRESS}/32 dev eth0"));
    let (_, who) = lan.answers_after(began + 0.1, |_| true).await;
    assert_eq!(who, nodes[first].id);
    // The IPv6 virtual IP works too.
    let script = "import socket; print(socket.create_connection(('fd77::100', 8080), 20).recv(100).decode())";
    let answer = lan.at(0, &["python3", "-c", script]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&answer.stdout).trim(), nodes[first].id, "{answer:?}");

    // Kill every process on the machine that could remove the virtual IP.
    let began = now();
    lan.kill_all(first + 1);
    let before = nodes[first].id.clone();
    let (_, who) = lan.answers_after(began, |who| who != before).await;
    let second = nodes.iter().position(|node| node.id == who).unwrap();
    lan.start_node(first + 1, &mut nodes[first]);
    let all =
        |shop: &serde_json::Value| shop["instances"].as_array().is_some_and(|all| all.len() == 3);
    nodes[second].until_shop("all take part again", all).await;

    // Disconnect the machine with the virtual IP, then reconnect it.
    let began = now();
    lan.disconnect(second + 1);
    let (_, third) = lan.answers_after(began, |other| other != who).await;
    let began = now();
    lan.reconnect(second + 1);
    nodes[second].until_shop("it is back", all).await;
    lan.answers_after(began, |who| who == third).await;
    lan.assert_exclusive_address();
}

#[tokio::test]
async fn an_address_that_goes_leaves_the_others_of_its_subnet() {
    if !may_unshare() {
        return;
    }
    let (lan, mut node) = (Lan::new(), TestNode::new());
    lan.run_script(
        1,
        "for of in all eth0; do echo 0 > /proc/sys/net/ipv4/conf/$of/promote_secondaries; done",
    );
    lan.start_node(1, &mut node);
    node.run(&["cluster", "init"]).ok();
    let file = "name = \"shop\"\nrun = [\"sleep\", \"1000\"]\naddress = { ip = \"10.78.0.100/24\", interface = \"eth0\" }";
    node.run_with(&["app", "apply", "-"], file.as_bytes()).ok();
    node.until_shop("ready", |shop| shop["state"] == "ready").await;
    lan.run_script(1, "ip addr add 10.78.0.5/24 dev eth0");
    node.run(&["app", "remove", "shop"]).ok();
    let left = lan.at(1, &["ip", "addr", "show", "dev", "eth0"]).output().unwrap();
    let left = String::from_utf8_lossy(&left.stdout);
    assert!(left.contains("10.78.0.5/") && !left.contains("10.78.0.100/"), "{left}");
}

#[tokio::test]
async fn an_address_that_cannot_be_had_says_why_and_what_helps() {
    if !may_unshare() {
        return;
    }
    let (lan, mut node) = (Lan::new(), TestNode::new());
    lan.start_node(1, &mut node);
    node.run(&["cluster", "init"]).ok();
    let contains =
        |what: &'static str| move |shop: &serde_json::Value| shop.to_string().contains(what);
    node.run(&["app", "apply", &definition(lan.home.path(), "eth7")]).ok();
    node.until_shop(
        "no such interface",
        contains("there is no such interface on this machine: `ip link`"),
    )
    .await;

    lan.run_script(2, &format!("ip addr add {ADDRESS}/32 dev eth0"));
    let good = definition(lan.home.path(), "eth0");
    node.run(&["app", "apply", &good]).ok();
    node.until_shop("another has it", contains("in use by another machine, with hardware address"))
        .await;
    lan.run_script(2, &format!("ip addr del {ADDRESS}/32 dev eth0"));
    node.run(&["app", "restart", "shop"]).ok();
    node.until_shop("the other machine has released the address", |shop| shop["state"] == "ready")
        .await;

    node.run(&["app", "stop", "shop"]).ok();
    node.until_shop("stopped", |shop| shop["state"] == "stopped").await;
    lan.run_script(1, &format!("ip addr add {ADDRESS}/32 dev eth0"));
    node.run(&["app", "start", "shop"]).ok();
    node.until_shop("its own", contains("already assigned to this machine")).await;
    let own = lan.at(1, &["ip", "addr", "show", "dev", "eth0"]).output().unwrap();
    assert!(String::from_utf8_lossy(&own.stdout).contains(ADDRESS), "it is left alone: {own:?}");
    lan.run_script(1, &format!("ip addr del {ADDRESS}/32 dev eth0"));

    assert_eq!(node.terminate(), 0);
    node.start_as(|up| {
        let mut without = lan.at(1, &["setpriv", "--bounding-set", "-net_admin,-net_raw"]);
        without
            .arg(up.get_program())
            .args(up.get_args())
            .envs(up.get_envs().filter_map(|(name, value)| Some((name, value?))));
        without
    });
    node.run(&["app", "restart", "shop"]).ok();
    node.until_shop("it may not", contains("this node is not permitted to change addresses")).await;
}

/// Prints the outage durations of all failovers, in milliseconds, with percentiles.
fn print_outages(who: &str, mut took_ms: Vec<u64>) {
    took_ms.sort_unstable();
    let at = |percent: usize| took_ms[(took_ms.len() * percent / 100).min(took_ms.len() - 1)];
    println!("{who}: {} times, p50 {} ms, p99 {} ms, {took_ms:?}", took_ms.len(), at(50), at(99));
}

/// Returns the number of failovers to measure, from `QUORATE_FAILOVERS`.
fn failovers() -> usize {
    std::env::var("QUORATE_FAILOVERS").ok().and_then(|times| times.parse().ok()).unwrap_or(20)
}

fn took_ms(from: f64, to: f64) -> u64 {
    ((to - from) * 1_000.0) as u64
}

#[tokio::test]
#[ignore = "a measurement"]
async fn how_long_nobody_answers_when_the_machine_with_the_address_dies() {
    if !may_unshare() {
        return;
    }
    let mut lan = Lan::new();
    let (mut nodes, _) = serving(&mut lan).await;
    let mut took = Vec::new();
    for round in 0..failovers() {
        let (_, id) = lan.answers_after(now(), |_| true).await;
        let holder = nodes.iter().position(|node| node.id == id).unwrap();
        // Rotate through three faults: a dead machine (disconnected and killed), killed processes,
        // and a pulled cable.
        let (cut, killed) = [(true, true), (false, true), (true, false)][round % 3];
        let died = now();
        if cut {
            lan.disconnect(holder + 1);
        }
        if killed {
            lan.kill_all(holder + 1);
        }
        let (at, next) = lan.answers_after(died, |who| who != id).await;
        took.push((round % 3, took_ms(died, at)));
        if cut {
            lan.reconnect(holder + 1);
        }
        if killed {
            lan.start_node(holder + 1, &mut nodes[holder]);
        }
        let all = |shop: &serde_json::Value| {
            let instances = shop["instances"].as_array().cloned().unwrap_or_default();
            let standbys = instances.iter().filter(|one| one["state"] == "standing_by").count();
            shop["state"] == "ready" && standbys == 2
        };
        let next = nodes.iter().find(|node| node.id == next).unwrap();
        next.until_shop("all take part again", all).await;
    }
    lan.assert_exclusive_address();
    for (kind, what) in ["dead machine", "killed processes", "pulled cable"].into_iter().enumerate()
    {
        let of = took.iter().filter(|(of, _)| *of == kind).map(|(_, ms)| *ms).collect::<Vec<_>>();
        if !of.is_empty() {
            print_outages(what, of);
        }
    }
}

#[tokio::test]
#[ignore = "a measurement"]
async fn how_long_nobody_answers_with_keepalived() {
    if Command::new("keepalived").arg("--version").output().is_err() {
        return crate::not_run::needs("`keepalived`");
    }
    if !may_unshare() {
        return;
    }
    let mut lan = Lan::new();
    let serves = |lan: &mut Lan, machine: usize| {
        let file = lan.file(&format!("keepalived-{machine}"));
        let text = format!(
            "vrrp_instance shop {{\n interface eth0\n state BACKUP\n nopreempt\n virtual_router_id 7\n priority {}\n advert_int 1\n \
             virtual_ipaddress {{\n {ADDRESS}/32\n }}\n}}\n",
            100 + machine
        );
        fs::write(&file, text).unwrap();
        let pid = |kind: &str| lan.file(&format!("pid-{kind}-{machine}")).display().to_string();
        let (file, all) = (file.display().to_string(), [pid("all"), pid("vrrp"), pid("check")]);
        let keepalived =
            ["keepalived", "-n", "-P", "-f", &file, "-p", &all[0], "-r", &all[1], "-c", &all[2]];
        lan.spawn_on(machine, "keepalived", &keepalived);
        lan.spawn_on(machine, "server", &["python3", "-c", SERVER, &machine.to_string()]);
    };
    (1..4).for_each(|machine| serves(&mut lan, machine));
    lan.spawn_on(0, "answers", &["python3", "-c", CLIENT, ADDRESS]);
    let mut took = Vec::new();
    for _ in 0..failovers() {
        // Let the keepalived instances converge.
        tokio::time::sleep(Duration::from_secs(8)).await;
        let (_, holder) = lan.answers_after(now(), |_| true).await;
        let machine: usize = holder.parse().unwrap();
        let died = now();
        lan.disconnect(machine);
        lan.kill_all(machine);
        let (at, _) = lan.answers_after(died, |who| who != holder).await;
        took.push(took_ms(died, at));
        // A killed keepalived does not remove its address.
        lan.run_script(machine, &format!("ip addr del {ADDRESS}/32 dev eth0 || true"));
        lan.reconnect(machine);
        serves(&mut lan, machine);
    }
    print_outages("keepalived, dead machine", took);
}
