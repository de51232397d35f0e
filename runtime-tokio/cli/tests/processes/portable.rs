//! The portable variant, which macOS uses, forced on Linux.

use std::fs;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quorate_platform::PORTABLE;
use quorate_platform::process::{is_running, parent};
use serde_json::json;

use crate::cluster::joined;
use crate::process::TestNode;

/// Limit for each condition. It only matters when a test fails.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Records its own process ID and that of a child that ignores SIGTERM.
const PROGRAM: &str = r#"(trap '' TERM; exec sleep 1000) & echo $$ $! >> "$NOTES"; wait"#;
/// Each feature that needs Linux, with the lines of a definition that uses it.
const LINUX_ONLY: [(&str, &str); 4] = [
    ("a replicated database", "run = ['true']\ndatabase.main.path = 'main.db'"),
    ("a virtual IP", "run = ['true']\naddress = { ip = '192.0.2.99/32', interface = 'none0' }"),
    ("a systemd unit", "unit = 'quorate-test-none.service'"),
    ("a container", "image = 'localhost/quorate-test-none'"),
];

fn portable(args: &[&str]) -> TestNode {
    let mut node = TestNode::new();
    node.start_as(|mut up| {
        up.env(PORTABLE, "1").args(args);
        up
    });
    node
}

/// Writes a definition of `shop` with these lines, and returns its path.
fn definition(node: &TestNode, lines: &str) -> String {
    let file = node.data.with_file_name("shop.toml");
    fs::write(&file, format!("name = 'shop'\n{lines}\n")).unwrap();
    file.to_str().unwrap().to_owned()
}

async fn until(what: &str, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a node that runs `PROGRAM`. Also returns the process IDs of the program and its child.
async fn running() -> (TestNode, [i32; 2]) {
    let node = portable(&[]);
    let notes = node.data.with_file_name("notes");
    let (run, env) = (json!(["sh", "-c", PROGRAM]), json!(notes));
    let lines = format!("run = {run}\nenv = {{ NOTES = {env} }}\nstop_within = '1s'");
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &definition(&node, &lines)]).ok();
    let read = || fs::read_to_string(&notes).unwrap_or_default();
    until("the program starts", || read().ends_with('\n')).await;
    let ids: Vec<i32> = read().split_whitespace().map(|id| id.parse().unwrap()).collect();
    assert!(is_running(ids[0]) && is_running(ids[1]));
    (node, [ids[0], ids[1]])
}

async fn until_ended(processes: [i32; 2]) {
    until("the program and its child end", || !processes.into_iter().any(is_running)).await;
}

fn signal(process: i32, signal: Signal) {
    kill(Pid::from_raw(process), signal).unwrap();
}

#[tokio::test]
async fn a_killed_nodes_program_ends_with_its_children() {
    let (mut node, processes) = running().await;
    node.kill();
    until_ended(processes).await;
}

#[tokio::test]
async fn a_killed_watchdogs_program_ends_with_its_children() {
    let (mut node, processes) = running().await;
    signal(parent(processes[0]).unwrap(), Signal::SIGKILL);
    until_ended(processes).await;
    assert_eq!(node.terminate(), 0);
}

#[tokio::test]
async fn a_program_ends_if_the_node_and_both_watchdogs_are_killed() {
    let (mut node, processes) = running().await;
    let watchdog = parent(processes[0]).unwrap();
    let backup = parent(watchdog).unwrap();
    // Stop the node first, so that it cannot react.
    signal(node.pid().cast_signed(), Signal::SIGSTOP);
    signal(backup, Signal::SIGKILL);
    signal(watchdog, Signal::SIGKILL);
    node.kill();
    until_ended(processes).await;
}

#[test]
fn what_needs_linux_is_refused_when_it_is_applied() {
    let node = portable(&[]);
    node.run(&["cluster", "init"]).ok();
    for (feature, lines) in LINUX_ONLY {
        let sentence = node.run(&["app", "apply", &definition(&node, lines)]).refused(4);
        assert!(sentence.contains(&format!("{feature} needs Linux")), "{sentence}");
    }
}

#[tokio::test]
async fn what_a_linux_node_has_applied_is_refused_in_the_status() {
    // The Linux node only accepts the definition. It runs no applications.
    let mut linux = TestNode::new();
    linux.start_as(|mut up| {
        up.env_remove("QUORATE_APPS").env_remove(PORTABLE);
        up
    });
    let [linux, _second, _third] = joined([linux, portable(&[]), portable(&[])]);
    for (feature, lines) in LINUX_ONLY {
        linux.run(&["app", "apply", &definition(&linux, lines)]).ok();
        let sentence = format!("{feature} needs Linux");
        linux.until_shop(&sentence, |shop| shop.to_string().contains(&sentence)).await;
        linux.run(&["app", "remove", "shop"]).ok();
    }
}
