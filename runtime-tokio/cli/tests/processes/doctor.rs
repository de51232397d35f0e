//! Behaviour that monitoring relies on: `doctor` fails and explains each problem, and commands wait
//! for a node that is starting.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::Value as Json;

use crate::process::conditions::cluster_of;
use crate::process::{TestNode, heeding, packages, quorate};

/// C source of a preload library that advances the real-time clock by `AHEAD` seconds.
#[cfg(target_os = "linux")]
const CLOCK: &str = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += atol(getenv("AHEAD"));
    return result;
}
"#;

#[test]
fn doctor_fails_if_the_node_has_died() {
    let mut node = TestNode::new();
    node.run(&["doctor"]).ok();
    node.start();
    node.run(&["doctor"]).ok();
    node.kill();
    let output = node.run(&["doctor"]);
    assert!(output.code == 5 && output.err.contains("is not running"), "{output:?}");
    // `--trust-disk` succeeds without a running node, because it is used before a start.
    node.run(&["doctor", "--trust-disk"]).ok();
    node.start();
    node.run(&["doctor"]).ok();
}

#[cfg(target_os = "linux")]
#[test]
fn one_write_under_a_wrong_date_is_explained() {
    use std::process::Command;

    use crate::process::{Done, asked};

    let node = TestNode::new();
    let (source, library) = (node.data.with_extension("c"), node.data.with_extension("so"));
    std::fs::write(&source, CLOCK).unwrap();
    let made =
        Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status();
    if !made.is_ok_and(|status| status.success()) {
        return crate::not_run::needs("a C compiler");
    }
    // The binary in `QUORATE` may be static, and would then load no library.
    let mut early = asked(heeding(env!("CARGO_BIN_EXE_quorate")), &node.data, &["put", "k", "1"]);
    early.env("LD_PRELOAD", &library).env("AHEAD", "31536000");
    Done::of(&early.output().unwrap()).ok();
    node.run(&["put", "k", "2"]).refused(4);
    let output = node.run(&["doctor"]);
    assert!(output.code == 1 && output.out.contains("writes are refused until 20"), "{output:?}");
    assert!(output.out.contains("!!  writes") && node.status()["writable"] == false, "{output:?}");
    assert!(output.out.contains("quorate export"), "what helps: {output:?}");
}

#[test]
fn commands_wait_for_a_node_that_starts() {
    let node = TestNode::new();
    for _ in 0..3 {
        node.run_with(&["import", "-"], packages(10_000).as_bytes()).ok();
    }
    let mut up = quorate(&node.data, &["up", "--listen", "127.0.0.1:0"]);
    let mut up = up.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(up.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.next().unwrap().contains("start"), "the first line must report the startup");
    let sync = node.run(&["sync"]);
    let second = node.run(&["up", "--listen", "127.0.0.1:0"]);
    let status = node.run(&["status", "--json"]);
    up.kill().unwrap();
    up.wait().unwrap();
    assert!(sync.code == 5 && sync.err.contains("no other node is connected"), "{sync:?}");
    assert!(second.code == 4 && second.err.contains("in use"), "{second:?}");
    assert!(status.ok().contains("\"running\":true"));
}

#[tokio::test]
async fn every_view_names_a_dead_voter_in_the_same_words_and_clears_it() {
    let mut nodes = cluster_of(3);
    let has_verdict =
        |verdict: &'static str| move |status: &Json| status["health"]["verdict"] == verdict;
    nodes[0].until("the cluster is healthy", has_verdict("healthy")).await;
    let dead = nodes[2].id.clone();
    nodes[2].kill();
    let is_missed =
        |status: &Json| has_verdict("failing")(status) && status["health"]["quorum"]["up"] == 2;
    let health = nodes[0].until("a voter is missed", is_missed).await["health"].take();
    let problems = health["problems"].as_array().unwrap();
    let quorum = problems.iter().find(|check| check["check"] == "quorum").unwrap();
    for (command, code) in [("status", 0), ("doctor", 1)] {
        let ran = nodes[0].run(&[command]);
        assert_eq!(ran.code, code, "{command}");
        assert!(ran.out.contains(quorum["finding"].as_str().unwrap()), "{}", ran.out);
    }
    for command in [&["status"][..], &["peers"], &["cluster", "members"]] {
        let text = nodes[0].run(command).ok();
        let mut rows = text.lines().filter(|line| !line.contains("voters"));
        assert!(
            rows.any(|row| row.contains(&dead[..10]) && row.contains(" unreachable")),
            "{text}"
        );
    }
    assert!(
        nodes[0].run(&["node", "status", &dead[..8]]).ok().contains("state        unreachable")
    );
    nodes[0].run(&["node", "status", "nobody"]).refused(3);
    nodes[2].start();
    nodes[0].until("the voter is back", has_verdict("healthy")).await;
}

#[test]
fn a_guessed_command_works_or_names_the_right_one() {
    let node = TestNode::new();
    let version = heeding(env!("CARGO_BIN_EXE_quorate")).arg("version").output().unwrap();
    assert!(version.stdout.starts_with(b"quorate 0."), "{version:?}");
    for (guess, advice) in [("log", "quorate logs"), ("kv", "quorate reg"), ("snapshot", "backup")]
    {
        let done = node.run(&[guess]);
        assert!(done.code == 2 && done.err.contains(advice), "{done:?}");
    }
}

#[test]
fn a_copy_does_not_start_while_its_original_runs() {
    let mut original = TestNode::new();
    original.start();
    let copy = TestNode::new();
    for file in ["identity.key", "address"] {
        std::fs::create_dir_all(&copy.data).unwrap();
        std::fs::copy(original.data.join(file), copy.data.join(file)).unwrap();
    }
    let up = ["up", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    assert!(copy.run(&up).refused(4).contains("is a copy of the node that is running"));
}

#[test]
fn a_copy_stops_when_its_original_starts() {
    let mut original = TestNode::new();
    original.start();
    original.terminate();
    let mut copy = original.copy();
    copy.start();
    original.start();
    assert_eq!(copy.ended(), 4, "{}", copy.log());
    copy.run(&["up", "--listen", "127.0.0.1:0"]).refused(4);
    original.run(&["put", "key", "value"]).ok();
}

#[tokio::test]
async fn a_copy_that_has_never_run_does_not_join_beside_its_original() {
    let founder = TestNode::up();
    let mut original = TestNode::new();
    let mut copy = original.copy();
    original.start();
    copy.start();
    founder.admit(&original);
    original.synced().await;
    founder.synced().await;
    let ticket = founder.run(&["invite", &copy.id]).ok();
    copy.run(&["join", ticket.trim()]).refused(4);
}

#[test]
fn a_backup_schedule_is_healthy_while_the_node_has_no_data() {
    let mut node = TestNode::new();
    let folder = format!("{}/", node.data.with_extension("backups").display());
    node.start_with(&["--backup", &folder]);
    let report = node.run(&["doctor"]).out;
    assert!(report.contains("the schedule starts once this node has data"), "{report}");
}

#[tokio::test]
async fn the_verdict_names_another_member_whose_backups_fail() {
    let mut nodes = crate::cluster::three();
    let blocked = nodes[2].data.with_extension("file");
    std::fs::write(&blocked, "").unwrap();
    nodes[2].terminate();
    nodes[2].start_with(&["--backup", blocked.join("backups").to_str().unwrap()]);
    let names_it = |status: &Json| status["health"].to_string().contains("reports `backups: ");
    nodes[0].until("it reports the other node", names_it).await;
}
