//! Applications with real programs: failover when a node is killed or hangs, at most one instance
//! of a singleton, and explanations for applications that do not run.

mod commands;
mod confinement;
mod deploys;
mod federation;
mod files;
mod history;
mod partition_data;
mod settings;
mod short_forms;
mod supervision;
mod updates;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::cluster::three;
use crate::process::{TestNode, external_registry, pause_after, quorate};

const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Script that records its node, fencing token and pid, and whether the previous instance is still
/// running.
const WORK: &str = r#"
old=$(tail -n 1 "$NOTES" 2>/dev/null | cut -d ' ' -f 3)
[ -n "$old" ] && grep -qs 'State:.[^Z]' "/proc/$old/status" && echo two >> "$NOTES.two"
echo "$QUORATE_NODE" "${QUORATE_TOKEN:-0}" $$ >> "$NOTES"
echo "hello from $QUORATE_APP"
sleep 1000 & wait
"#;

/// Temporary directory for the definition of the application `shop` and the records that its
/// instances write.
struct Shop {
    home: tempfile::TempDir,
}

impl Shop {
    fn new() -> Shop {
        Shop { home: tempfile::tempdir().unwrap() }
    }

    fn notes(&self) -> PathBuf {
        self.home.path().join("notes")
    }

    /// Writes a definition of `shop` that runs `script`, with the extra lines `more`. Returns its
    /// path.
    fn file(&self, script: &str, more: &str) -> String {
        let (file, notes) = (self.home.path().join("shop.toml"), json!(self.notes()));
        let text = format!(
            "name = \"shop\"\nrun = [\"sh\", \"-c\", {}]\nenv = {{ NOTES = {notes} }}\n{more}\n",
            json!(script)
        );
        fs::write(&file, text).unwrap();
        file.to_str().unwrap().to_owned()
    }

    /// Returns the node, fencing token and pid of every instance so far. Panics if two overlapped.
    fn runs(&self) -> Vec<(String, u64, i32)> {
        assert!(!self.notes().with_extension("two").exists(), "two ran at once");
        let notes = fs::read_to_string(self.notes()).unwrap_or_default();
        let run = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            (words[0].to_owned(), words[1].parse().unwrap(), words[2].parse().unwrap())
        };
        notes.lines().map(run).collect()
    }
}

impl TestNode {
    /// Returns the status of the application `shop`. Uses the control socket directly so that
    /// polling is cheap.
    pub(crate) fn shop(&self) -> Json {
        let query = || {
            let mut socket = UnixStream::connect(self.data.join("control.sock"))?;
            let request = json!({ "request": "app", "timeout_ms": 1_000, "ask": { "status": { "name": "shop" } } });
            writeln!(socket, "{request}")?;
            let mut line = String::new();
            BufReader::new(socket).read_line(&mut line)?;
            Ok::<Json, std::io::Error>(serde_json::from_str(&line)?)
        };
        query().unwrap_or_default()
    }

    pub(crate) async fn until_shop(&self, what: &str, wanted: impl Fn(&Json) -> bool) -> Json {
        let until = Instant::now() + TIMEOUT;
        loop {
            let began = Instant::now();
            let shop = self.shop();
            if wanted(&shop) {
                return shop;
            }
            assert!(
                Instant::now() < until,
                "timed out waiting until {what}; last status: {shop:#}\n{}",
                self.log()
            );
            tokio::time::sleep(POLL_INTERVAL.max(pause_after(began))).await;
        }
    }

    /// Waits until the application is ready on a node that is not in `others`. Returns that node
    /// and the fencing token.
    async fn until_ready_beside(&self, shop: &Shop, others: &[&str]) -> (String, u64) {
        let ready = |status: &Json| {
            let instances = status["instances"].as_array()?;
            let ready = instances.iter().find(|one| one["state"] == "ready")?;
            let (node, token) = (ready["node"].as_str()?.to_owned(), ready["token"].as_u64()?);
            let has_begun = shop.runs().iter().any(|run| (&run.0, run.1) == (&node, token));
            (has_begun && !others.contains(&&node[..])).then_some((node, token))
        };
        let status = self.until_shop("ready elsewhere", |status| ready(status).is_some()).await;
        ready(&status).unwrap()
    }
}

fn signal(node: &TestNode, signal: &str) {
    let pid = node.pid().to_string();
    assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
}

fn is_running(process: i32) -> bool {
    Command::new("kill").args(["-0", &process.to_string()]).output().unwrap().status.success()
}

#[tokio::test]
async fn a_singleton_fails_over_when_its_node_is_killed_or_hangs() {
    let (mut nodes, shop) = (three(), Shop::new());
    let file = shop.file(WORK, "ttl = \"3s\"");
    assert!(nodes[0].run(&["app", "apply", &file]).ok().contains("shop is defined"));
    let (first, token) = nodes[0].until_ready_beside(&shop, &[]).await;
    nodes.sort_by_key(|node| node.id != first);
    let [killed, ben, cai] = &mut nodes;
    killed.kill();
    let (second, later) = ben.until_ready_beside(&shop, &[&first]).await;
    assert!(later > token);
    let is_down = |shop: &Json| shop["down"] == json!([first]);
    ben.until_shop("the dead node is listed", is_down).await;
    let listed = ben.run(&["node", "list"]).ok();
    let dead = listed.lines().find(|line| line.starts_with(&first[..10]));
    assert!(dead.is_some_and(|line| line.contains("unreachable")), "{listed}");
    let (hung, cai) = if second == ben.id { (&*ben, &*cai) } else { (&*cai, &*ben) };
    // Restart the killed node, so that the next failure leaves a quorum.
    killed.start();
    let all = |shop: &Json| shop["instances"].as_array().is_some_and(|all| all.len() == 3);
    cai.until_shop("all take part", all).await;
    // The program must be stopped even though its node is suspended.
    signal(hung, "-STOP");
    let (third, last) = cai.until_ready_beside(&shop, &[&second]).await;
    assert!(third != second && last > later);
    signal(hung, "-CONT");
    let runs = shop.runs();
    assert!(runs.is_sorted_by_key(|(_, token, _)| *token), "tokens rise: {runs:?}");

    // An operator moves the application, and later stops it.
    cai.until_shop("all take part again", all).await;
    hung.run(&["app", "move", "shop", &hung.id]).ok();
    let is_on_hung = |shop: &Json| {
        let instances = shop["instances"].as_array().cloned().unwrap_or_default();
        instances.iter().any(|one| one["state"] == "ready" && one["node"] == json!(hung.id))
    };
    cai.until_shop("moved", is_on_hung).await;
    let explained = cai.run(&["app", "explain", "shop"]).ok();
    assert!(explained.contains("an operator moved the application there"), "{explained}");
    let has_logged =
        |_: &Json| hung.run(&["app", "logs", "shop"]).out.ends_with("hello from shop\n");
    cai.until_shop("it says hello", has_logged).await;
    let elsewhere = cai.run(&["app", "logs", "shop", "--on", &hung.id, "--lines", "1"]);
    assert_eq!((&elsewhere.out[..], elsewhere.code), ("hello from shop\n", 0), "{elsewhere:?}");
    assert_eq!(cai.run(&["app", "logs", "shop", "--lines", "1"]).out, elsewhere.out);
    // Once `node drain` returns, no instance runs on the node.
    let is_on_hung = |process: &(String, u64, i32)| process.0 == hung.id && is_running(process.2);
    cai.until_shop("it has begun there", |_| shop.runs().iter().any(is_on_hung)).await;
    assert!(cai.run(&["node", "drain", &hung.id]).ok().contains("drained"));
    assert!(!shop.runs().iter().any(is_on_hung));
    cai.run(&["app", "stop", "shop"]).ok();
    cai.until_shop("stopped", |shop| shop["state"] == "stopped").await;
    assert!(shop.runs().iter().all(|(_, _, process)| !is_running(*process)));
    assert!(cai.run(&["app", "status"]).ok().contains("quorate app start shop"));
    cai.run(&["app", "remove", "shop"]).ok();
    cai.run(&["app", "status", "shop"]).refused(3);
}

#[tokio::test]
async fn a_node_runs_applications_only_if_enabled() {
    let (mut node, shop) = (TestNode::new(), Shop::new());
    node.start_as(|mut up| {
        up.env_remove("QUORATE_APPS");
        up
    });
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &shop.file(WORK, "")]).ok();
    let status = node.until_shop("it has no place", |shop| shop["state"] == "unplaced").await;
    assert!(status["help"].as_str().unwrap().contains("quorate up --apps"), "{status}");
    assert!(shop.runs().is_empty());
    node.terminate();
    node.start();
    node.until_shop("it runs", |shop| shop["state"] == "ready").await;

    // A node that runs no applications can still read their logs.
    let mut reader = TestNode::new();
    reader.start_as(|mut up| {
        up.env_remove("QUORATE_APPS");
        up
    });
    node.admit(&reader);
    node.run(&["cluster", "add", &reader.id]).ok();
    let reads = |_: &Json| reader.run(&["app", "logs", "shop"]).out.ends_with("hello from shop\n");
    node.until_shop("it is read elsewhere", reads).await;
    let mut follows = quorate(&reader.data, &["app", "logs", "shop", "--follow", "--lines", "1"]);
    let mut follows = follows.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follows.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "hello from shop");
    node.run(&["app", "restart", "shop"]).ok();
    assert_eq!(lines.next().unwrap().unwrap(), "hello from shop");
    follows.kill().unwrap();
    follows.wait().unwrap();
    node.run(&["app", "stop", "shop"]).ok();
    node.until_shop("it is stopped", |shop| shop["state"] == "stopped").await;
    assert!(reader.run(&["app", "logs", "shop"]).ok().ends_with("hello from shop\n"));
}

#[tokio::test]
async fn a_node_that_leaves_the_cluster_ends_its_programs_and_a_pool_becomes_no_singleton() {
    let ([ada, mut ben, cai], shop) = (three(), Shop::new());
    let work = r#"echo "$QUORATE_NODE" 0 $$ >> "$NOTES"; sleep 1000 & wait"#;
    let file = shop.file(work, "mode = \"pool\"\ncount = 3");
    ada.run(&["app", "apply", &file]).ok();
    ada.until_shop("three are ready", |shop| shop["ready"] == 3).await;
    let file = shop.file(work, "");
    assert!(ada.run(&["app", "apply", &file]).refused(4).contains("was a pool"));
    let process_on_cai =
        |(node, _, process): (String, u64, i32)| (node == cai.id).then_some(process);
    let process = shop.runs().into_iter().find_map(process_on_cai).unwrap();
    ada.run(&["cluster", "remove", &cai.id]).ok();
    ada.until_shop("its program is gone", |_| !is_running(process)).await;

    // Without a quorum, the status still shows the local instances.
    ben.kill();
    let alone = ada.run(&["app", "status"]);
    assert!(alone.code == 5 && alone.out.contains("ready since"), "{alone:?}");
    assert!(alone.out.contains("showing this node only"), "{alone:?}");
}

fn needs_ssd(shop: &Shop) -> String {
    shop.file(WORK, "place = { need = [\"disk=ssd\"] }")
}

#[tokio::test]
async fn a_node_with_a_failed_application_shuts_down_cleanly() {
    let (mut node, shop) = (TestNode::up(), Shop::new());
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &shop.file("exit 7", "")]).ok();
    node.until_shop("given up", |shop| shop["state"] == "failed").await;
    assert_eq!(node.terminate(), 0);
}

#[tokio::test]
async fn status_explains_why_an_application_is_not_running() {
    let (node, shop) = (TestNode::up(), Shop::new());
    let file = shop.file("echo no such luck >&2; exit 7", "");
    _ = external_registry().is_none().then(|| node.run(&["app", "apply", &file]).refused(4));
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &file]).ok();
    let given_up = node.until_shop("given up", |shop| shop["state"] == "failed").await;
    let why = given_up["why"].as_str().unwrap();
    assert!(why.contains("code 7: no such luck"), "{why}");
    assert!(given_up["help"].as_str().unwrap().contains("quorate app restart shop"), "{given_up}");
    node.run(&["app", "list"]).ok();
    assert!(node.run(&["app", "status"]).refused(1).contains("needs attention"));
    let doctor = node.run(&["doctor"]);
    assert!(doctor.code == 1 && doctor.out.contains("no such luck"), "{doctor:?}");
    node.run(&["name", &node.id, "ada"]).ok();
    assert!(node.run(&["app", "status"]).out.contains("it failed repeatedly on ada"));
    assert_eq!(node.run(&["app", "logs", "shop", "--lines", "0"]).ok(), "");
    let times = node.run(&["app", "logs", "shop", "--lines", "1", "--times"]).ok();
    assert!(times.starts_with("20") && times.ends_with("Z  no such luck\n"), "{times}");

    // A new definition resets the failure count.
    node.run(&["app", "apply", &needs_ssd(&shop)]).ok();
    let unplaced = node.until_shop("without a place", |shop| shop["state"] == "unplaced").await;
    assert!(
        unplaced["why"].as_str().unwrap().contains("does not have the label `disk=ssd`"),
        "{unplaced}"
    );
    let lost = "ab".repeat(32);
    let nodes = shop.file(WORK, &format!("place = {{ nodes = [\"{lost}\"] }}"));
    node.run(&["app", "apply", &nodes]).ok();
    let away = |shop: &Json| {
        shop["why"]
            .as_str()
            .is_some_and(|why| why.contains("are unreachable") && why.contains("abababab"))
    };
    node.until_shop("who may run it is named", away).await;

    // Dependencies declared with `after`.
    let waits = shop.file(WORK, "after = [\"db\"]\nready = \"tcp:1\"\nstart_within = \"1ms\"");
    assert!(node.run(&["app", "apply", &waits]).err.contains("not defined yet: `db`"));
    let unknown = |shop: &Json| {
        shop["why"].as_str().is_some_and(|why| why.contains("no application has that name"))
    };
    node.until_shop("the undefined dependency is reported", unknown).await;
    let db = shop.home.path().join("db.toml");
    fs::write(&db, "name = \"db\"\nrun = [\"sleep\", \"1000\"]\nafter = [\"shop\"]\n").unwrap();
    let circle = node.run(&["app", "apply", db.to_str().unwrap()]).refused(4);
    assert!(circle.contains("`db` waits for `shop` waits for `db`"), "{circle}");
    fs::write(&db, "name = \"db\"\nrun = [\"sleep\", \"1000\"]\n").unwrap();
    node.run(&["app", "apply", db.to_str().unwrap()]).ok();
    let slow = "waiting for readiness took longer than 1ms (`ready = \"tcp:1\"`)";
    let late = |shop: &Json| shop["why"].as_str().is_some_and(|why| why.contains(slow));
    node.until_shop("the slow step is reported", late).await;
    node.run(&["app", "remove", "db"]).ok();

    node.run(&["app", "apply", &needs_ssd(&shop)]).ok();
    node.run(&["node", "label", &node.id, "disk=ssd"]).ok();
    node.until_shop("ready", |shop| shop["state"] == "ready").await;
    assert!(node.run(&["node", "list"]).ok().contains("disk=ssd"));
    let window = |hours| node.run(&["node", "window", &node.id, hours]);
    assert!(window("sat,sun 22:00-06:00").ok().contains("sat,sun 22:00-06:00 UTC"));
    assert!(window("tonight").err.contains("a window looks like"));
    assert!(!node.run(&["node", "window", &node.id]).ok().contains("UTC"));
    assert!(node.run(&["app", "stop", "shop"]).err.is_empty());
    assert!(node.run(&["app", "restart", "shop"]).err.contains("was stopped and is now starting"));
    let address = shop.file(WORK, "address = { ip = \"10.0.0.1\" }");
    assert!(node.run(&["app", "apply", &address]).refused(2).contains("missing key `interface`"));
}

#[tokio::test]
async fn registry_commands_cannot_change_an_applications_keys() {
    let (node, shop) = (TestNode::up(), Shop::new());
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &shop.file(WORK, "")]).ok();
    for args in [
        &["reg", "put", ".quorate/app/shop", "x"][..],
        &["reg", "put", ".quorate/x", "x"],
        &["reg", "delete", ".quorate/app/shop"],
        &["lock", ".quorate/app/shop", "--", "true"],
        &["stepdown", ".quorate/placer"],
    ] {
        assert!(node.run(args).refused(4).contains("quorate app"), "{args:?}");
    }
    assert_eq!(node.run(&["reg", "list"]).ok(), "");
}

/// Script that starts a child outside its process group and is slow to exit.
const PARENT: &str = r#"
trap 'sleep 0.3; exit' TERM
setsid sleep 1000 &
echo "$QUORATE_NODE" "$!" $$ >> "$NOTES"
while :; do sleep 0.05; done
"#;

#[tokio::test]
async fn nothing_is_left_of_a_program_whose_guard_is_killed_or_that_is_removed() {
    let (mut node, shop) = (TestNode::up(), Shop::new());
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &shop.file(PARENT, "")]).ok();
    let mut runs = 0;
    let parent = |process: &str| {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
        stat.rsplit(')').next().unwrap().split(' ').nth(2).unwrap().to_owned()
    };
    for (kill_node, both) in [(false, false), (true, false), (false, true), (true, true)] {
        let has_started = |_: &Json| shop.runs().len() > runs;
        node.until_shop("it runs", has_started).await;
        let (_, child, program) = shop.runs().pop().unwrap();
        let guard = parent(&program.to_string());
        // Without permission to create cgroups, the node cannot clean up after both watchdog
        // processes are killed.
        let both = both && node.data.join("apps/shop/group").exists();
        let guards = if both { vec![parent(&guard), guard] } else { vec![guard] };
        if kill_node {
            node.kill();
        }
        assert!(Command::new("kill").arg("-9").args(guards).status().unwrap().success());
        if kill_node {
            node.start();
        }
        runs = shop.runs().len();
        let have_exited =
            |_: &Json| !is_running(program) && !is_running(i32::try_from(child).unwrap());
        node.until_shop("neither it nor its child is left", have_exited).await;
    }
    node.until_shop("it runs again", |_: &Json| shop.runs().len() > runs).await;
    let (_, child, program) = shop.runs().pop().unwrap();
    node.run(&["app", "remove", "shop"]).ok();
    assert!(!is_running(program) && !is_running(i32::try_from(child).unwrap()));
}

#[tokio::test]
async fn a_program_that_fails_to_start_is_never_ready() {
    let (node, shop) = (TestNode::up(), Shop::new());
    node.run(&["cluster", "init"]).ok();
    let file = shop.file("", "");
    let text = "name = \"shop\"\nrun = [\"/no/such/program\"]\n";
    fs::write(&file, text).unwrap();
    node.run(&["app", "apply", &file]).ok();
    let contains = |what: &'static str| move |shop: &Json| shop.to_string().contains(what);
    node.until_shop("no such file", contains("cannot run `/no/such/program`")).await;

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    // It outlives a few readiness checks. On a busy machine, a real server would fail to bind too late.
    let script = "sleep 0.2; echo Address already in use >&2; exit 1";
    node.run(&["app", "apply", &shop.file(script, &format!("ready = \"tcp:{port}\""))]).ok();
    node.until_shop("its port is taken", contains("Address already in use")).await;
    assert!(!node.log().contains("state=Ready"), "{}", node.log());
    assert!(node.log().contains("state=Starting"), "{}", node.log());
}

/// Pool program that reports readiness through `NOTIFY_SOCKET`.
const NOTIFIES: &str = r#"
import os, socket, sys, time
path = os.environ["NOTIFY_SOCKET"]
assert "QUORATE_TOKEN" not in os.environ
time.sleep(0.2)
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"STATUS=well\nREADY=1", path)
time.sleep(1000)
"#;

#[tokio::test]
async fn programs_stop_and_restart_with_their_node() {
    let (mut node, shop) = (TestNode::up(), Shop::new());
    node.run(&["cluster", "init"]).ok();
    let script = shop.home.path().join("notifies.py");
    fs::write(&script, NOTIFIES).unwrap();
    let script = format!("echo 0 0 $$ >> $NOTES; exec python3 {}", script.display());
    let file = shop.file(&script, "mode = \"pool\"\ncount = 2\nready = \"notify\"");
    node.run(&["app", "apply", &file]).ok();
    let partly = node.until_shop("ready", |shop| shop["ready"] == 1).await;
    assert_eq!((&partly["state"], &partly["wanted"]), (&json!("partly"), &json!(2)));
    assert_eq!(node.terminate(), 0);
    let runs = shop.runs();
    assert!(!is_running(runs[0].2), "it ended with its node");
    node.start();
    node.until_shop("ready again", |shop| shop["ready"] == 1).await;
    assert_eq!(shop.runs().len(), 2);
}

#[tokio::test]
async fn a_drain_that_is_cancelled_fails() {
    let (nodes, shop) = (three(), Shop::new());
    // The program ignores SIGTERM, so the drain waits for `stop_within`.
    let file = shop.file(&format!("trap '' TERM{WORK}"), "stop_within = \"1m\"");
    nodes[0].run(&["app", "apply", &file]).ok();
    let all = |shop: &Json| shop["instances"].as_array().is_some_and(|all| all.len() == 3);
    nodes[0].until_shop("all take part", all).await;
    let (node, _) = nodes[0].until_ready_beside(&shop, &[]).await;
    let mut drain = quorate(&nodes[0].data, &["node", "drain", &node]);
    let drain = drain.stderr(Stdio::piped()).spawn().unwrap();
    nodes[1].until_shop("it is stopping", |shop| shop.to_string().contains("stopping")).await;
    nodes[1].run(&["node", "uncordon", &node]).ok();
    let output = drain.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("was cancelled"), "{output:?}");
}

#[tokio::test]
async fn a_singleton_whose_lease_is_revoked_is_killed_at_once() {
    if external_registry().is_some() {
        return;
    }
    let (nodes, shop) = (three(), Shop::new());
    // A graceful stop would outlast the test. The instances overlap briefly, so `WORK` would object.
    let script =
        r#"trap '' TERM; echo "$QUORATE_NODE" "$QUORATE_TOKEN" $$ >> "$NOTES"; sleep 1000"#;
    let file = shop.file(script, "ttl = \"5m\"\nstop_within = \"2m\"");
    nodes[0].run(&["app", "apply", &file]).ok();
    let (_, token) = nodes[0].until_ready_beside(&shop, &[]).await;
    let first = shop.runs()[0].2;
    let lease = nodes[0].json(&["wait-leader", ".quorate/app/shop"])["lease"].to_string();
    nodes[0].run(&["reg", "lease", "revoke", &lease]).ok();
    let is_replaced = |_: &Json| !is_running(first) && shop.runs().iter().any(|run| run.1 > token);
    nodes[0].until_shop("the first instance is replaced", is_replaced).await;
}

#[tokio::test]
async fn a_command_with_wait_returns_once_the_application_is_ready() {
    let (nodes, shop) = (three(), Shop::new());
    let status = || nodes[0].json(&["app", "status", "shop"]);
    let ready_on = || {
        let status = status();
        let instances = status["instances"].as_array().unwrap();
        let ready = instances.iter().find(|it| it["state"] == "ready" && it["current"] == true);
        ready.map(|it| it["node"].as_str().unwrap().to_owned())
    };
    nodes[0].run(&["app", "apply", &shop.file(WORK, "ttl = \"1m\"")]).ok();
    for node in &nodes {
        let is_up = |shop: &Json| shop.to_string().contains(&node.id);
        nodes[0].until_shop("it takes part", is_up).await;
        nodes[0].run(&["app", "move", "shop", &node.id, "--wait"]).ok();
        assert_eq!(ready_on().as_ref(), Some(&node.id));
    }
    nodes[0].run(&["app", "restart", "shop", "--wait"]).ok();
    assert!(ready_on().is_some());

    nodes[0].run(&["app", "stop", "shop"]).ok();
    let moved = quorate(&nodes[0].data, &["app", "move", "shop", &nodes[0].id, "--wait"]).output();
    assert_eq!(moved.unwrap().status.code(), Some(1), "a stopped application is ready nowhere");
    nodes[0].run(&["app", "start", "shop", "--wait"]).ok();
    assert!(ready_on().is_some());

    // Without an earlier version, a broken one is not rolled back.
    nodes[0].run(&["app", "remove", "shop"]).ok();
    nodes[0].run(&["app", "apply", &shop.file("exit 3", "ready = \"notify\"")]).ok();
    let output = quorate(&nodes[0].data, &["app", "restart", "shop", "--wait"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("failed repeatedly"), "{output:?}");
}

#[tokio::test]
async fn a_drain_warns_of_an_application_that_stays() {
    let (node, shop) = (TestNode::up(), Shop::new());
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &shop.file(WORK, "")]).ok();
    node.until_ready_beside(&shop, &[]).await;
    let note = node.json(&["node", "drain", &node.id])["note"].to_string();
    assert!(note.contains("still runs shop"), "{note}");
}
