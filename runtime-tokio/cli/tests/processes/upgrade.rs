//! The cluster's feature level, and rolling upgrades from a version that has none.

use std::env;
use std::process::Command;

use serde_json::{Value as Json, json};

use crate::process::{TestNode, quorate, words};

/// The JSON document that a command prints, whatever its exit code.
pub(crate) fn document(node: &TestNode, args: &[&str]) -> Json {
    let done = node.run(&[args, &["--json"]].concat());
    let text = if done.out.is_empty() { &done.err } else { &done.out };
    serde_json::from_str(text).unwrap_or_else(|_| panic!("one document: {done:?}"))
}

async fn until_level(node: &TestNode, level: u8) {
    let reached = |_: &Json| document(node, &["cluster", "status"])["feature_level"] == level;
    node.until("the feature level is reached", reached).await;
}

async fn upgrade(node: &TestNode) {
    node.until("the upgrade succeeds", |_| node.run(&["cluster", "upgrade"]).code == 0).await;
}

#[tokio::test]
async fn the_level_is_raised_on_request_once_every_member_is_reachable() {
    let mut nodes = [TestNode::up(), TestNode::up(), TestNode::up()];
    nodes[0].run(&["cluster", "init"]).ok();
    for (node, seat) in nodes[1..].iter().zip(["--witness", "--learner"]) {
        nodes[0].admit(node);
        nodes[0].run(&["cluster", "add", &node.id, seat]).ok();
    }
    let status = document(&nodes[0], &["cluster", "status"]);
    assert_eq!((&status["feature_level"], &status["supported_level"]), (&json!(1), &json!(4)));
    assert!(nodes[0].run(&["cluster", "status"]).ok().contains("quorate cluster upgrade"));

    nodes[2].kill();
    let [leader, _, learner] = &nodes;
    let is_away = |member: &Json| member["node"] == learner.id && member["reachable"] == false;
    let noticed = |_: &Json| {
        let status = document(leader, &["cluster", "status"]);
        status["members"].as_array().is_some_and(|members| members.iter().any(is_away))
    };
    leader.until("the learner is missed", noticed).await;
    let named =
        |_: &Json| document(leader, &["cluster", "upgrade"])["unreachable"] == json!([learner.id]);
    leader.until("the learner is named", named).await;
    assert_eq!(document(leader, &["cluster", "status"])["feature_level"], 1);

    nodes[2].start();
    upgrade(&nodes[1]).await;
    for node in &mut nodes {
        until_level(node, 4).await;
        node.kill();
        node.start();
        until_level(node, 4).await;
    }
    assert!(nodes[0].run(&["cluster", "upgrade"]).ok().contains("already"));
}

/// The same command, run by the binary that `QUORATE_OLD` names.
fn with_old_binary(command: &Command) -> Command {
    let mut old = Command::new(env::var_os("QUORATE_OLD").expect("QUORATE_OLD names a binary"));
    old.args(&words(command)[1..]);
    old.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    old
}

pub(crate) fn restart(node: &mut TestNode, old: bool) {
    node.terminate();
    node.start_as(|up| if old { with_old_binary(&up) } else { up });
}

async fn write(node: &TestNode, key: &str) {
    node.until("a write succeeds", |_| node.run(&["reg", "put", key, "v"]).code == 0).await;
}

#[tokio::test]
#[ignore = "needs a release without feature levels: QUORATE_OLD=path/to/quorate"]
async fn a_rolling_upgrade_can_be_rolled_back_until_the_level_is_raised() {
    let mut nodes = [TestNode::up(), TestNode::up(), TestNode::up(), TestNode::up()];
    nodes[1..].iter().for_each(|node| nodes[0].admit(node));
    nodes[1..].iter_mut().for_each(|node| restart(node, true));
    nodes[0].run(&["cluster", "init"]).ok();
    for node in &nodes[1..3] {
        nodes[0].run(&["cluster", "add", &node.id]).ok();
    }
    let refusal = document(&nodes[0], &["cluster", "upgrade"]);
    assert_eq!(refusal["outdated"].as_array().map(Vec::len), Some(2), "{refusal}");

    for (round, old) in [false, true, false].into_iter().enumerate() {
        for (n, node) in nodes.iter_mut().enumerate().take(3) {
            restart(node, old);
            write(node, &format!("{round}/{n}")).await;
        }
    }
    upgrade(&nodes[1]).await;
    let refused = |_: &Json| {
        let refusal = document(&nodes[0], &["cluster", "add", &nodes[3].id]);
        refusal["outdated"] == json!([nodes[3].id])
    };
    nodes[0].until("the old node is refused by name", refused).await;

    until_level(&nodes[2], 4).await;
    nodes[2].terminate();
    let up = quorate(&nodes[2].data, &["up", "--listen", "127.0.0.1:0"]);
    let ended = with_old_binary(&up).output().unwrap();
    assert!(String::from_utf8_lossy(&ended.stderr).contains("another version"), "{ended:?}");
    nodes[2].start();
    restart(&mut nodes[3], false);
    nodes[0].run(&["cluster", "add", &nodes[3].id]).ok();
    for node in &nodes {
        write(node, "last").await;
        assert_eq!(node.run(&["reg", "get", "1/2"]).ok(), "v");
    }
}

#[test]
fn a_new_cluster_raises_its_level_for_a_large_value_but_not_for_a_mistake() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["cluster", "init"]).ok();
    let level = || {
        let status = node.run(&["cluster", "status", "--json"]).ok();
        serde_json::from_str::<Json>(&status).unwrap()["feature_level"].as_u64()
    };
    assert_ne!(node.run(&["reg", "lease", "grant", "--ttl", "1ms"]).code, 0);
    assert_eq!(level(), Some(1));
    node.run_with(&["reg", "put", "large", "-"], &vec![b'x'; 600_000]).ok();
    assert_eq!(level(), Some(4));
}
