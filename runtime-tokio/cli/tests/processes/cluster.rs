//! A cluster of three real processes: the registry, locks and elections under node kills, and
//! errors without a quorum.

use std::io::{BufRead, BufReader, Lines, Read};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Stdio};

use crate::process::conditions::cluster_of;
use crate::process::{Done, TestNode, external_registry, quorate};
use crate::stores::until_done;
use serde_json::{Value as Json, json};

/// Script that prints its lock name, fencing token and lease, then runs until stdin closes. A
/// background child keeps stdout open, so EOF proves that the child was killed too.
const WORK: &str = "sleep 1000 & echo $QUORATE_NAME $QUORATE_TOKEN $QUORATE_LEASE; cat";

/// Lease TTL: short enough to wait for its expiry, long enough that no holder loses it on a busy
/// machine.
const TTL: &str = "3s";

/// Starts three nodes that form one mesh and one cluster.
pub(crate) fn three() -> [TestNode; 3] {
    cluster_of(3).try_into().unwrap()
}

/// Joins three running nodes into one mesh and one cluster.
pub(crate) fn joined([ada, ben, cai]: [TestNode; 3]) -> [TestNode; 3] {
    ada.admit(&ben);
    ada.admit(&cai);
    let made = ada.json(&["cluster", "init"]);
    assert!(made["cluster"].is_string(), "{made}");
    for other in [&ben, &cai] {
        if external_registry().is_some() {
            ada.run(&["cluster", "add", &other.id]).ok();
            continue;
        }
        let seated = ada.json(&["cluster", "add", &other.id[..12]]);
        assert_eq!((&seated["node"], &seated["seat"]), (&json!(other.id), &json!("voter")));
    }
    [ada, ben, cai]
}

impl TestNode {
    /// Runs a command with `--json` and returns its output.
    pub(crate) fn json(&self, args: &[&str]) -> Json {
        let stdout = self.run(&[args, &["--json"]].concat()).ok();
        serde_json::from_str(&stdout).expect("one document")
    }

    fn put(&self, key: &str, value: &str) -> u64 {
        self.json(&["reg", "put", key, value])["revision"].as_u64().unwrap()
    }

    /// Runs a command with `--json`, expects exit code `code`, and returns the error.
    fn refusal(&self, args: &[&str], code: i32) -> Json {
        let stderr = self.run(&[args, &["--json"]].concat()).refused(code);
        serde_json::from_str(&stderr).expect("one document")
    }
}

/// A rolling restart as in the guide: each node restarts once the previous one is healthy.
#[tokio::test]
async fn a_cluster_whose_nodes_are_restarted_in_turn_serves_all_the_time() {
    let mut nodes = three();
    for round in 0..3 {
        leader_first(&mut nodes).await;
        assert_eq!(nodes[0].terminate(), 0);
        // Leadership has already been transferred.
        nodes[1].put("k", &round.to_string());
        nodes[0].start();
        nodes[0].until("it is well", |_| nodes[0].run(&["doctor"]).code == 0).await;
    }
    assert_eq!(nodes[0].run(&["reg", "get", "k"]).ok(), "2");
}

#[tokio::test]
async fn leadership_is_transferred_from_any_node_and_only_to_a_running_voter() {
    let mut nodes = three();
    leader_first(&mut nodes).await;
    let lease = nodes[0].json(&["reg", "lease", "grant", "--ttl", "10m"])["lease"].to_string();
    nodes[0].run(&["reg", "put", "k", "v", "--lease", &lease]).ok();
    let transferred = nodes[1].json(&["cluster", "transfer-leader", &nodes[2].id]);
    assert_eq!(transferred["leader"], json!(nodes[2].id));
    assert_eq!(nodes[2].json(&["cluster", "status"])["role"], "leader");
    assert_eq!(nodes[0].run(&["reg", "get", "k"]).ok(), "v");
    let again = nodes[0].run(&["cluster", "transfer-leader", &nodes[2].id]).ok();
    assert!(again.contains("already the leader"), "{again}");
    let any = nodes[2].json(&["cluster", "transfer-leader"]);
    assert_ne!(any["leader"], any["previous_leader"]);

    leader_first(&mut nodes).await;
    nodes[2].kill();
    nodes[1].refusal(&["cluster", "transfer-leader", &nodes[2].id, "--timeout", "2s"], 5);
    nodes[1].put("k", "after");

    let learner = TestNode::up();
    nodes[0].admit(&learner);
    nodes[0].run(&["cluster", "add", "--learner", &learner.id]).ok();
    let refused = nodes[0].run(&["cluster", "transfer-leader", &learner.id]).refused(4);
    assert!(refused.contains("only a voter can lead"), "{refused}");
}

/// Waits until the cluster has a leader and moves that node to index 0.
async fn leader_first(nodes: &mut [TestNode; 3]) {
    while external_registry().is_none() {
        let status = nodes[0].json(&["cluster", "status"]);
        if let Some(at) = nodes.iter().position(|node| status["leader"] == json!(node.id)) {
            nodes.swap(0, at);
            return;
        }
        tokio::task::yield_now().await;
    }
}

/// A `quorate` command that runs in the background.
struct BackgroundCommand {
    child: Child,
    input: Option<ChildStdin>,
    lines: Lines<BufReader<ChildStdout>>,
    errors: BufReader<ChildStderr>,
}

impl BackgroundCommand {
    fn start(node: &TestNode, args: &[&str]) -> BackgroundCommand {
        let mut command = quorate(&node.data, args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (input, output) = (child.stdin.take(), child.stdout.take().unwrap());
        let errors = BufReader::new(child.stderr.take().unwrap());
        BackgroundCommand { child, input, lines: BufReader::new(output).lines(), errors }
    }

    /// Starts `quorate lock` with [`WORK`] as its command.
    fn lock(node: &TestNode, args: &[&str]) -> BackgroundCommand {
        BackgroundCommand::start(node, &[&["lock"][..], args, &["--", "sh", "-c", WORK]].concat())
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("one more line").unwrap()
    }

    fn document(&mut self) -> Json {
        serde_json::from_str(&self.line()).expect("a document")
    }

    /// Reads the next line from the command's stderr.
    fn stderr_line(&mut self) -> String {
        let mut stderr = String::new();
        self.errors.read_line(&mut stderr).unwrap();
        stderr
    }

    /// Waits until the command has the lock and returns its fencing token.
    fn token(&mut self) -> u64 {
        let line = self.line();
        let words: Vec<&str> = line.split(' ').collect();
        assert_eq!(words.len(), 3, "{line}");
        words[1].parse().unwrap()
    }

    /// Closes stdin and waits for the command to exit. Returns its exit code and stderr.
    fn ended(mut self) -> (i32, String) {
        drop(self.input.take());
        self.stopped()
    }

    /// Waits for the command and all its children to exit without closing stdin. Returns its exit
    /// code and stderr.
    fn stopped(mut self) -> (i32, String) {
        assert_eq!(self.lines.by_ref().count(), 0, "unexpected output");
        let mut stderr = String::new();
        self.errors.read_to_string(&mut stderr).unwrap();
        (self.child.wait().unwrap().code().unwrap_or(-1), stderr)
    }

    fn signal(&self, signal: &str) {
        let pid = self.child.id().to_string();
        assert!(
            std::process::Command::new("kill").args([signal, &pid]).status().unwrap().success()
        );
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn registry_writes_are_visible_everywhere_and_conditions_are_enforced() {
    let [ada, ben, cai] = three();
    let first = ada.put("colour", "green");
    let mut watch = BackgroundCommand::start(&cai, &["reg", "watch", "co", "--json"]);
    let now = watch.document();
    assert_eq!((&now["event"], &now["value"]), (&json!("now"), &json!("green")));
    assert_eq!(watch.document()["event"], "live");

    let read = ben.run(&["reg", "get", "colour"]);
    assert_eq!(
        (&read.out[..], read.err.trim()),
        ("green", &*format!("revision {first}, version 1"))
    );
    let second = ben.json(&["reg", "put", "colour", "red", "--prev-revision", &first.to_string()]);
    let second = second["revision"].as_u64().unwrap();
    assert!(second > first);
    let stale = cai.refusal(&["reg", "put", "colour", "x", "--prev-revision", "1"], 8);
    assert_eq!((&stale["code"], &stale["current"]), (&json!("stale"), &json!(second)));
    let stale = cai.run(&["reg", "put", "colour", "x", "--prev-revision", "0"]).refused(8);
    assert!(stale.contains(&format!("its revision is now {second}")), "{stale}");

    let swapped = cai.json(&["reg", "cas", "colour", "red", "blue"]);
    assert_eq!(swapped["version"], 3);
    let stderr = ada.run(&["reg", "cas", "colour", "red", "pink"]).refused(8);
    assert!(stderr.contains("has a different value: `blue`"), "{stderr}");
    ada.run(&["reg", "cas", "none", "", "x"]).refused(8);

    let txn = [
        "reg",
        "txn",
        "--if",
        "value colour = blue",
        "--then",
        "put size 7",
        "--then",
        "delete colour",
        "--else",
        "get colour",
    ];
    let done = ada.json(&txn);
    assert_eq!(done["held"], true);
    let not_held = ben.run(&txn);
    assert_eq!(not_held.code, 8, "{not_held:?}");
    assert!(not_held.out.contains("conditions failed"), "{not_held:?}");

    let seen: Vec<Json> = std::iter::repeat_with(|| watch.document()).take(3).collect();
    let events: Vec<&Json> = seen.iter().map(|of| &of["event"]).collect();
    assert_eq!(events, ["put", "put", "deleted"]);
    assert_eq!((&seen[0]["revision"], &seen[0]["value"]), (&json!(second), &json!("red")));

    // A watch from an earlier revision replays the history.
    // With etcd, the history begins when the node starts.
    let from = if external_registry().is_some() { first.to_string() } else { "1".into() };
    let mut again = BackgroundCommand::start(
        &ben,
        &["reg", "watch", "--key", "colour", "--json", "--from", &from],
    );
    assert_eq!(again.document()["event"], "live");
    assert_eq!(again.document()["revision"], first);
    ben.run(&["reg", "get", "colour"]).refused(3);
    ben.run(&["reg", "delete", "colour"]).refused(3);
    let listed = cai.run(&["reg", "list"]).ok();
    assert!(listed.contains("size") && listed.lines().count() == 2, "{listed}");

    let lease = ada.json(&["reg", "lease", "grant", "--ttl", "1h"])["lease"].to_string();
    ada.run(&["reg", "put", "here", "ada", "--lease", &lease]).ok();
    ben.run(&["reg", "lease", "keep-alive", &lease]).ok();
    ben.run(&["reg", "lease", "revoke", &lease]).ok();
    cai.run(&["reg", "get", "here"]).refused(3);
    cai.run(&["reg", "lease", "keep-alive", &lease]).refused(3);
    cai.run(&["reg", "put", "k", "v", "--lease", &lease]).refused(3);
}

/// Repeats a command whose short timeout a busy leader may miss, which gives exit code 5.
fn answered(node: &TestNode, args: &[&str]) -> Done {
    (0..200).map(|_| node.run(args)).find(|done| done.code != 5).expect("the leader answers")
}

#[test]
fn a_lock_has_one_holder_and_each_a_higher_token() {
    let [ada, ben, cai] = three();
    let mut first = BackgroundCommand::lock(&ada, &["jobs"]);
    let old = first.token();
    let fence = |token: u64| format!("jobs:{token}");
    ben.run(&["reg", "put", "job", "1", "--fence", &fence(old)]).ok();
    let output = answered(&ben, &["lock", "jobs", "--wait", "300ms", "--", "true"]);
    assert_eq!(output.code, 10, "{output:?}");
    assert!(output.err.contains(&format!("{} holds it, token {old}", &ada.id[..10])), "{output:?}");

    let mut second = BackgroundCommand::lock(&ben, &["jobs"]);
    let (code, output) = first.ended();
    assert_eq!((code, &output[..]), (0, ""));
    let new = second.token();
    assert!(new > old);
    let stale = ada.refusal(&["reg", "put", "job", "2", "--fence", &fence(old)], 11);
    assert_eq!((&stale["code"], &stale["current"]), (&json!("old_token"), &json!(new)));
    let never = ada.run(&["reg", "put", "job", "2", "--fence", &fence(new + 1000)]).refused(11);
    assert!(never.contains("the current holder's token is"), "{never}");
    ada.run(&["reg", "put", "job", "2", "--fence", &fence(new)]).ok();

    // `lock` forwards a signal to its command, exits with the command's status, and releases the
    // lock immediately.
    second.signal("-TERM");
    let (code, output) = second.stopped();
    assert_eq!(code, 128 + 15, "{output}");
    cai.run(&["lock", "jobs", "--wait", "0s", "--", "sh", "-c", "exit 7"]).ended_silently(7);
    let stale = ada.refusal(&["reg", "delete", "job", "--fence", &fence(new)], 11);
    assert_eq!(stale["current"], Json::Null, "no holder");
    let output = cai.run(&["lock", "jobs", "--", "/nonexistent/command"]).refused(3);
    assert!(output.contains("cannot run"), "{output}");
    cai.run(&["stepdown", "jobs"]).refused(3);
    assert_eq!(answered(&cai, &["wait-leader", "jobs", "--timeout", "50ms"]).code, 10);
}

#[tokio::test]
async fn a_leader_whose_node_is_killed_is_followed_by_the_next() {
    let mut nodes = three();
    // The killed node is both the cluster leader and the election's leader.
    leader_first(&mut nodes).await;
    let [ben, cai, ada] = &mut nodes;
    let mut first = BackgroundCommand::start(
        ben,
        &["leader", "boss", "--ttl", TTL, "--value", "at ben", "--run", "sh", "-c", WORK],
    );
    let old = first.token();
    let second = ["leader", "boss", "--ttl", TTL, "--json"];
    let mut second = BackgroundCommand::start(cai, &second);
    assert_eq!(second.document()["event"], "waiting");
    let leader = ada.json(&["wait-leader", "boss"]);
    assert_eq!((&leader["node"], &leader["value"]), (&json!(ben.id), &json!("at ben")));

    ben.kill();
    let (code, stderr) = first.stopped();
    assert_eq!(code, 9, "{stderr}");
    assert!(stderr.contains(&format!("lost `boss` (token {old})")), "{stderr}");
    let holding = second.document();
    assert_eq!(holding["event"], "holding");
    assert!(holding["token"].as_u64().unwrap() > old, "{holding}");
    ada.put("after", "the kill");

    // The killed node restarts, catches up, and campaigns again.
    ben.start();
    assert_eq!(ben.json(&["reg", "get", "after"])["value"], "the kill");
    let mut third =
        BackgroundCommand::start(ben, &["leader", "boss", "--ttl", TTL, "--run", "sh", "-c", WORK]);
    let mut waiting = String::new();
    third.errors.read_line(&mut waiting).unwrap();
    assert!(waiting.contains("waiting for"), "{waiting}");
    let mut fourth =
        BackgroundCommand::start(ada, &["leader", "boss", "--priority", "9", "--json"]);
    assert_eq!(fourth.document()["event"], "waiting");
    let done = ada.json(&["stepdown", "boss", "--to", &ben.id[..12]]);
    assert_eq!(done["next"]["node"], json!(ben.id), "although another has a higher priority");
    let (code, stderr) = second.stopped();
    assert_eq!(code, 9);
    assert!(stderr.contains("\"loss\":\"stepped_down\""), "{stderr}");
    assert!(third.token() > holding["token"].as_u64().unwrap());
    assert_eq!(third.ended().0, 0);
    assert_eq!(fourth.document()["event"], "holding");
    // Without `--run`, `leader` remains the leader until it receives a signal.
    fourth.signal("-INT");
    assert_eq!(fourth.stopped().0, 0);
}

#[tokio::test]
async fn commands_explain_a_lost_quorum_and_a_restart_loses_nothing() {
    let mut nodes = three();
    let revision = nodes[0].put("kept", "for ever");
    let mut holder = BackgroundCommand::lock(&nodes[1], &["once", "--ttl", TTL]);
    let old = holder.token();
    assert_eq!(holder.ended().0, 0);
    let [ada, ben, cai] = &mut nodes;
    ben.kill();
    cai.kill();
    for args in [
        &["reg", "put", "k", "v", "--timeout", "300ms"][..],
        &["reg", "get", "kept", "--timeout", "300ms"],
        &["reg", "list", "--timeout", "300ms"],
        &["stepdown", "once", "--timeout", "300ms"],
        &["wait-leader", "once", "--timeout", "300ms"],
    ] {
        let is_explained = |done: &Done| {
            // On a busy machine, a wait can reach its own deadline before the cluster answers.
            if done.code == 10 {
                return false;
            }
            assert_eq!(done.code, 5, "{done:?}");
            let error: Json = serde_json::from_str(&done.err).expect("one document");
            let other = |id: &String| error["unreachable"].as_array().unwrap().contains(&json!(id));
            assert!(other(&ben.id) && other(&cai.id), "{error}");
            true
        };
        until_done(ada, &[args, &["--json"]].concat(), is_explained).await;
    }
    let stderr = ada.run(&["lock", "once", "--wait", "0s", "--", "true"]).refused(5);
    assert!(stderr.contains(&ben.id[..10]) && stderr.contains(&cai.id[..10]), "{stderr}");
    assert_eq!(ada.run(&["reg", "get", "kept", "--local"]).ok(), "for ever");
    let status = ada.run(&["cluster", "status"]).ok();
    assert_eq!(status.matches("unreachable").count(), 2, "{status}");
    let doctor = ada.run(&["doctor"]);
    assert!(doctor.code == 1 && doctor.out.contains("no quorum"), "{doctor:?}");
    assert!(doctor.out.contains(&ben.id[..10]) && doctor.out.contains(&cai.id[..10]), "{doctor:?}");

    ada.kill();
    for node in &mut nodes {
        node.start();
    }
    for node in &nodes {
        let read = node.json(&["reg", "get", "kept"]);
        assert_eq!((&read["value"], &read["mod_revision"]), (&json!("for ever"), &json!(revision)));
    }
    let mut holder = BackgroundCommand::lock(&nodes[2], &["once"]);
    assert!(holder.token() > old, "tokens rise through a restart of all");
    assert_eq!(holder.ended().0, 0);
}

#[test]
fn a_waiting_candidate_survives_an_outage() {
    let mut node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    let mut first = BackgroundCommand::lock(&node, &["boss", "--ttl", TTL]);
    let old = first.token();
    let mut next = BackgroundCommand::start(&node, &["leader", "boss", "--ttl", TTL, "--json"]);
    assert_eq!(next.document()["event"], "waiting");

    node.kill();
    assert_eq!(first.stopped().0, 9);
    let output = next.stderr_line();
    assert!(output.contains("unreachable") && output.contains("no node is running"), "{output}");
    // A command that starts during the outage also waits, but no longer than `--wait`.
    let mut late =
        BackgroundCommand::start(&node, &["lock", "job", "--wait", "1h", "--", "echo", "done"]);
    assert!(late.stderr_line().starts_with("waiting for `job`: no node is running"));
    node.run(&["lock", "job", "--wait", "0s", "--", "true"]).refused(5);

    node.start();
    // The first holder's lease may survive the restart, so there may be more `waiting` events.
    let mut output = std::iter::repeat_with(|| next.document());
    let holding = output.find(|output| output["event"] != "waiting").unwrap();
    assert_eq!(holding["event"], "holding");
    assert!(holding["token"].as_u64().unwrap() > old, "{holding}");
    assert_eq!(late.line(), "done");
    assert_eq!(late.ended().0, 0);
    next.signal("-INT");
    assert_eq!(next.stopped().0, 0);
}

#[test]
fn a_command_that_ignores_sigterm_is_killed_after_the_grace_period() {
    let node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    let stubborn = ["lock", "l", "--grace", "50ms", "--", "sh", "-c", "trap '' TERM; echo; cat"];
    let mut stubborn = BackgroundCommand::start(&node, &stubborn);
    assert_eq!(stubborn.line(), "");
    stubborn.signal("-TERM");
    assert_eq!(stubborn.stopped().0, 128 + 9);
    node.run(&["lock", "l", "--wait", "0s", "--", "true"]).ended_silently(0);
}

/// The timeout applies to every request, including those with multi-part replies.
#[test]
fn requests_to_a_suspended_node_time_out() {
    let node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    let signal = |signal: &str| {
        let pid = node.pid().to_string();
        let done = std::process::Command::new("kill").args([signal, &pid]).status().unwrap();
        assert!(done.success());
    };
    signal("-STOP");
    let large = vec![b'v'; 512 * 1024];
    let done = node.run_with(&["reg", "put", "k", "-", "--timeout", "100ms"], &large);
    assert!(done.refused(5).contains("did not answer in time"));
    std::thread::scope(|scope| {
        for args in [
            &["reg", "get", "k", "--timeout", "100ms"][..],
            &["reg", "list", "--timeout", "100ms"],
            &["lock", "l", "--wait", "0s", "--", "true"],
        ] {
            scope.spawn(|| {
                let stderr = node.run(args).refused(5);
                assert!(stderr.contains("did not answer in time"), "{stderr}");
            });
        }
    });
    // A write may still be applied when the node resumes, so its outcome is unknown. A read has no
    // outcome.
    let stderr = node.refusal(&["reg", "put", "k", "v", "--timeout", "100ms"], 5);
    assert_eq!(stderr["outcome"], "unknown", "{stderr}");
    let stderr = node.refusal(&["reg", "get", "k", "--timeout", "100ms"], 5);
    assert_eq!(stderr["outcome"], Json::Null, "{stderr}");
    signal("-CONT");
    node.run_with(&["reg", "put", "k", "-"], &large).ok();
    assert_eq!(node.run(&["reg", "get", "k"]).out.len(), large.len());
}

#[test]
fn cluster_commands_explain_their_prerequisites() {
    let mut node = TestNode::new();
    for args in [
        &["cluster", "init"][..],
        &["reg", "get", "k"],
        &["lock", "l", "--wait", "0s", "--", "true"],
    ] {
        let stderr = node.run(args).refused(5);
        assert!(stderr.contains("no node is running"), "{stderr}");
    }
    node.start();
    assert!(node.run(&["cluster", "status"]).ok().contains("none"));
    for args in [&["reg", "get", "k"][..], &["leader", "l"], &["reg", "watch"]] {
        let stderr = node.run(args).refused(4);
        assert!(stderr.contains("cluster init"), "{stderr}");
    }
    node.run(&["cluster", "init"]).ok();
    node.run(&["cluster", "init"]).refused(4);
    node.run(&["cluster", "add", "abc"]).refused(3);
    let stranger = node.run(&["cluster", "add", &"ab".repeat(32)]).refused(4);
    assert!(stranger.contains("not a member of the mesh"), "{stranger}");
    let stranger = TestNode::new();
    node.run(&["cluster", "remove", &stranger.id]).refused(3);
    // A single node is a valid cluster.
    node.run(&["reg", "put", "k", "v"]).ok();
    node.run(&["reg", "put", &"k".repeat(70_000), "v"]).refused(2);
    for bad in [
        &["reg", "txn", "--if", "nonsense"][..],
        &["reg", "put", "k", "v", "--fence", "x"],
        &["lock", "l", "--ttl", "1y", "--", "true"],
        &["lock", "l", "--ttl", "1ms", "--", "true"],
        &["lock", "l"],
        &["reg", "list", "--limit", "0"],
    ] {
        assert_eq!(node.run(bad).code, 2, "{bad:?}");
    }
    let script = b"reg put k w\nreg get k\nlock l -- sh -c 'exit 3'\n";
    let done = node.run_with(&["shell"], script);
    assert_eq!((done.code, done.out.contains('w')), (3, true), "{done:?}");
    let stderr = node.run(&["cluster", "remove", &node.id]).refused(4);
    assert!(stderr.contains("cluster dissolve"), "{stderr}");
    node.run(&["cluster", "dissolve"]).ok();
    assert!(node.run(&["cluster", "status"]).ok().contains("none"));
    node.run(&["cluster", "init"]).ok();
    node.run(&["reg", "get", "k"]).refused(3);
}

#[test]
fn a_copied_directory_does_not_vote_until_it_is_trusted() {
    let mut node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    node.put("k", "1");
    assert_eq!(node.terminate(), 0);
    let mut copy = node.copy();
    copy.start();
    assert_eq!(copy.json(&["cluster", "status"])["role"], "aside");
    let refusal = copy.refusal(&["reg", "put", "k", "2"], 4);
    assert!(refusal.to_string().contains("old_copy"), "{refusal}");
    let doctor = copy.run(&["doctor"]);
    assert!(doctor.code == 1 && doctor.out.contains("cluster remove"), "{doctor:?}");
    // The state persists across a restart.
    assert_eq!(copy.terminate(), 0);
    copy.start();
    let stderr = copy.run(&["reg", "get", "k"]).refused(4);
    assert!(stderr.contains("cluster remove") && stderr.contains("--trust-disk"), "{stderr}");
    copy.run(&["doctor", "--trust-disk"]).ok();
    copy.put("k", "2");
    assert_eq!(copy.terminate(), 0);
    copy.start();
    copy.put("k", "3");
}

#[test]
fn a_command_does_not_outlive_a_killed_lock_holder() {
    use std::io::{BufRead, Read};

    let node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    for signal in ["-KILL", "-ALRM"] {
        // The first line shows that the command and its own child have started.
        let script = "sleep 30 & sleep 0.2; echo started; wait; echo survived";
        let mut holder =
            crate::process::quorate(&node.data, &["lock", &signal[1..], "--", "sh", "-c", script]);
        let mut holder = holder.stdout(std::process::Stdio::piped()).spawn().unwrap();
        let mut output = std::io::BufReader::new(holder.stdout.take().unwrap());
        let mut text = String::new();
        output.read_line(&mut text).unwrap();
        let (pid, since) = (holder.id().to_string(), std::time::Instant::now());
        assert!(
            std::process::Command::new("kill").args([signal, &pid]).status().unwrap().success()
        );
        holder.wait().unwrap();
        // The output ends when all of the command's processes have exited.
        output.read_to_string(&mut text).unwrap();
        assert_eq!(text, "started\n");
        assert!(since.elapsed().as_secs() < 10, "the command outlived the lease");
    }
}
