//! Trials of new versions, rollbacks and rebalancing.

use std::fs;

use serde_json::Value as Json;

use super::Shop;
use crate::cluster::three;
use crate::process::TestNode;

fn version(name: &str) -> String {
    format!("echo {name} >> \"$NOTES\"; exec sleep 1000")
}

/// Returns whether exactly `count` instances exist, all ready and with the current definition.
fn is_settled(shop: &Json, count: usize) -> bool {
    let is_ready =
        |it: &Json| it["state"] == "ready" && it["current"] == true && it["why"].is_null();
    shop["instances"].as_array().is_some_and(|all| all.len() == count && all.iter().all(is_ready))
}

#[tokio::test]
async fn a_failed_canary_is_rolled_back_without_restarting_the_other_instances() {
    let (nodes, shop) = (three(), Shop::new());
    let (node, more) = (&nodes[0], "mode = 'pool'\ncount = 3\nupdate.strategy = 'canary'");
    let apply = |script: &str| node.run(&["app", "apply", &shop.file(script, more)]).ok();
    apply(&version("v1"));
    assert!(node.run(&["app", "rollback", "shop"]).refused(4).contains("no earlier definition"));
    let starts = || fs::read_to_string(shop.notes()).unwrap_or_default().lines().count();
    node.until_shop("it runs", |it| is_settled(it, 3) && starts() == 3).await;
    apply("exit 7");
    node.until_shop("it is back", |it| it["update"] == "rolled_back" && is_settled(it, 3)).await;
    node.until_shop("the canary's node has started it", |_| starts() > 3).await;
    assert_eq!(starts(), 4);
    assert!(node.run(&["doctor"]).ok().contains("rolled back"));
    assert!(node.run(&["app", "rollback", "shop"]).refused(4).contains("already rolled back"));
    assert!(apply(&version("v1")).contains("unchanged") && node.shop()["update"].is_null());
}

#[tokio::test]
async fn an_applied_version_that_fails_is_rolled_back() {
    let (node, shop) = (TestNode::up(), Shop::new());
    node.run(&["cluster", "init"]).ok();
    node.run(&["app", "apply", &shop.file(&version("v1"), "")]).ok();
    node.until_shop("it runs", |it| is_settled(it, 1)).await;

    assert!(node.run(&["app", "apply", &shop.file("exit 7", "")]).ok().contains("is changed"));
    node.until_shop("it is back", |it| it["update"] == "rolled_back" && is_settled(it, 1)).await;
    assert!(node.run(&["app", "show", "shop"]).ok().contains("echo v1"));
}

#[tokio::test]
async fn a_blue_green_version_is_discoverable_only_after_its_trial() {
    let (nodes, shop) = (three(), Shop::new());
    let node = &nodes[0];
    let apply = |name: &str, count: u32, observe: &str| {
        let more = format!(
            "mode = 'pool'\ncount = {count}\nservice.web = {{ port = 80, tags = ['{name}'] }}\n\
             update = {{ strategy = 'blue-green', observe = '{observe}' }}"
        );
        node.run(&["app", "apply", &shop.file(&version(name), &more)])
    };
    let listed = || {
        let found = node.run(&["service", "find", "web", "--all", "--json"]).out;
        ["blue", "green"].map(|tag| found.contains(tag))
    };
    apply("blue", 1, "1h").ok();
    node.until_shop("it runs", |it| is_settled(it, 1)).await;
    assert!(apply("green", 3, "1h").refused(4).contains("one spare eligible node"));
    apply("green", 1, "1h").ok();
    node.until_shop("green waits", |it| it.to_string().contains("1 of 1 new instances")).await;
    assert_eq!(listed(), [true, false]);
    assert!(!node.shop()["moves"].to_string().contains("switchover"), "a trial is no move");
    apply("green", 1, "10s").ok();
    node.until_shop("green serves", |it| is_settled(it, 1) && listed() == [false, true]).await;
    node.run(&["app", "rollback", "shop"]).ok();
    node.until_shop("blue is back", |it| is_settled(it, 1) && listed() == [true, false]).await;
}

#[tokio::test]
async fn rebalancing_returns_a_singleton_to_a_node_after_its_maintenance() {
    let (nodes, shop) = (three(), Shop::new());
    let node: &TestNode = &nodes[0];
    nodes[1..].iter().for_each(|other| drop(node.run(&["node", "cordon", &other.id]).ok()));
    node.run_with(&["app", "apply", "-"], b"name = 'small'\nrun = ['sleep', '1000']").ok();
    node.run(&["app", "apply", &shop.file(&version("v1"), "size = 2")]).ok();
    node.until_shop("it runs", |it| is_settled(it, 1)).await;
    assert!(node.run(&["app", "rebalance"]).ok().contains("nothing to move"));
    node.run(&["node", "uncordon", &nodes[1].id]).ok();
    let is_planned =
        || node.run(&["app", "rebalance", "--dry-run"]).ok().contains("would move shop");
    node.until_shop("a move is possible", |_| is_planned()).await;
    assert!(node.run(&["app", "rebalance"]).ok().contains("moved shop"));
    let is_there = |it: &Json| it["node"] == nodes[1].id && it["state"] == "ready";
    assert!(node.shop()["instances"].as_array().unwrap().iter().any(is_there));
    assert!(node.run(&["app", "rebalance"]).ok().contains("nothing to move"));
}
