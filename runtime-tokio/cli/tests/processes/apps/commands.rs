//! The commands in a definition: health checks, hooks and custom backends.

use std::fs;

use serde_json::{Value as Json, json};

use super::{Shop, WORK};
use crate::cluster::three;
use crate::process::TestNode;
use crate::process::conditions::cluster_of;

fn sh(script: &str) -> Json {
    json!(["sh", "-c", script])
}

pub(super) fn alone() -> TestNode {
    cluster_of(1).remove(0)
}

pub(super) async fn until_reported(node: &TestNode, text: &str) {
    node.until_shop(text, |shop| shop.to_string().contains(text)).await;
}

#[tokio::test]
async fn a_named_check_restarts_the_program_unless_its_dependency_fails() {
    let (node, shop) = (alone(), Shop::new());
    let check = |name: &str, more: &str| {
        let run = sh(&format!("! cat \"$NOTES.{name}\""));
        format!("health.{name} = {{ run = {run}, every = '200ms', within = '1m', {more} }}\n")
    };
    let [db, web] = ["db", "web"].map(|name| shop.notes().with_extension(name));
    fs::write(&web, "warming up").unwrap();
    let checks = check("db", "failures = 0") + &check("web", "after = ['db']");
    node.run(&["app", "apply", &shop.file(WORK, &format!("ttl = '30s'\n{checks}"))]).ok();
    until_reported(&node, "`web` fails: it exited with code 1: warming up").await;
    assert_eq!(node.shop()["state"], "starting");
    fs::rename(&web, &db).unwrap();
    until_reported(&node, "`db` fails").await;
    fs::write(&web, "broken").unwrap();
    until_reported(&node, "?????").await;
    assert!(node.run(&["doctor"]).ok().contains("`db` fails") && shop.runs().len() == 1);
    fs::remove_file(&db).unwrap();
    until_reported(&node, "`web` failed 3 times in a row").await;
}

#[tokio::test]
async fn a_hook_that_hangs_refuses_a_move_but_not_a_failover() {
    let (mut nodes, shop) = (three(), Shop::new());
    let (busy, log) = (shop.notes().with_extension("busy"), shop.notes().with_extension("log"));
    let hooks = format!(
        "hooks = {{ before_move = {}, after_move = {1}, misplaced = {1}, within = '3s' }}",
        sh(
            "test ! -e \"$NOTES.busy\" || timeout 99 sh -c 'echo $$ >> $NOTES.busy; exec sleep 99'; test ! -e $NOTES.busy"
        ),
        sh("echo \"$QUORATE_FROM>$QUORATE_TO$QUORATE_REASON\" >> \"$NOTES.log\""),
    );
    let logged = |text: &str| fs::read_to_string(&log).unwrap_or_default().contains(text);
    fs::write(&busy, "").unwrap();
    nodes[0].run(&["app", "apply", &shop.file(WORK, &hooks)]).ok();
    let (first, _) = nodes[0].until_ready_beside(&shop, &[]).await;
    nodes.sort_by_key(|node| node.id != first);
    let [old, new, other] = &mut nodes;
    old.until_shop("the move is accepted", |_| {
        old.run(&["app", "move", "shop", &new.id]).code == 0
    })
    .await;
    until_reported(old, "did not finish within 3s").await;
    assert_eq!(shop.runs().len(), 1);
    let child = fs::read_to_string(&busy).unwrap().lines().next().unwrap().to_owned();
    let is_gone =
        |_: &Json| fs::read(format!("/proc/{child}/cmdline")).unwrap_or_default().is_empty();
    old.until_shop("its child in another process group is killed", is_gone).await;
    fs::remove_file(&busy).unwrap();
    old.until_shop("it has moved", |_| logged(&format!("{first}>{}", new.id))).await;

    fs::write(&busy, "").unwrap();
    let pinned = format!("{hooks}\nplace.nodes = ['{}']", other.id);
    old.run(&["app", "apply", &shop.file(WORK, &pinned)]).ok();
    old.until_shop("it is misplaced", |_| logged(&format!("{}>", new.id))).await;
    until_reported(old, "has refused the move").await;
    new.kill();
    old.until_shop("it has failed over", |_| logged(&format!("{}>{}", new.id, other.id))).await;
}

#[tokio::test]
async fn a_failed_hook_is_retried_after_a_stop_and_a_start() {
    let mut nodes = three();
    let shop = Shop::new();
    let hooks = format!("hooks.after_move = {}", sh("rm \"$NOTES.pending\""));
    nodes[0].run(&["app", "apply", &shop.file(WORK, &hooks)]).ok();
    let (first, _) = nodes[0].until_ready_beside(&shop, &[]).await;
    nodes.sort_by_key(|node| node.id != first);
    let [old, new, _] = &nodes;
    let is_accepted = |_: &Json| old.run(&["app", "move", "shop", &new.id]).code == 0;
    old.until_shop("the move is accepted", is_accepted).await;
    until_reported(old, "is retried").await;
    old.run(&["app", "stop", "shop"]).ok();
    old.until_shop("it has stopped", |it| it["state"] == "stopped").await;
    let pending = shop.notes().with_extension("pending");
    fs::write(&pending, "").unwrap();
    old.run(&["app", "start", "shop"]).ok();
    old.until_shop("the hook has run", |_| !pending.exists()).await;
}

#[tokio::test]
async fn fsyncs_outside_empty_directories_are_reported() {
    let node = alone();
    let shop = Shop::new();
    let program = "while echo >> \"$NOTES.data\"; do sync \"$NOTES.data\"; sleep 0.1; done";
    let settings = "files = ['data']\ndatabase.file-archive = { path = 'archive.db', copies = 1 }";
    node.run(&["app", "apply", &shop.file(program, settings)]).ok();
    until_reported(&node, "directories are empty").await;
}

#[tokio::test]
async fn a_custom_backend_is_restarted_and_is_stopped_without_its_node() {
    let (mut node, shop) = (alone(), Shop::new());
    let (file, running) = (shop.home.path().join("shop.toml"), shop.notes());
    let path = json!(running);
    let text = format!(
        "name = 'shop'\ncheck.every = '200ms'\n\
         backend = {{ start = ['touch', {path}], stop = ['rm', {path}], status = ['test', '-e', {path}] }}"
    );
    fs::write(&file, text).unwrap();
    fs::write(&running, "").unwrap();
    node.run(&["app", "apply", file.to_str().unwrap()]).ok();
    until_reported(&node, "could run twice").await;
    node.run(&["app", "stop", "shop"]).ok();
    node.until_shop("it has stopped", |it| it["state"] == "stopped").await;
    fs::remove_file(&running).expect("what Quorate has not started, it does not stop");
    node.run(&["app", "restart", "shop"]).ok();
    node.until_shop("it runs", |it| it["state"] == "ready").await;
    fs::remove_file(&running).unwrap();
    until_reported(&node, "restarted after a failure: `backend.status` reports").await;
    assert!(running.exists());
    node.kill();
    node.until_shop("the watchdog has stopped it", |_| !running.exists()).await;
}
