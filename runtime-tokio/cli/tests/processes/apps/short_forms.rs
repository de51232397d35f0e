//! Applications and the top-level commands: those that take one from the working directory, and those for keys.

use super::commands::alone;
use super::*;
use crate::process::Done;

/// Runs a command in the directory that has the definition of `shop`.
fn run_beside(shop: &Shop, node: &TestNode, args: &[&str]) -> Done {
    Done::of(&quorate(&node.data, args).current_dir(shop.home.path()).output().unwrap())
}

#[tokio::test]
async fn everyday_commands_take_the_application_from_the_directory() {
    let (node, shop) = (alone(), Shop::new());
    let run = |args: &[&str]| run_beside(&shop, &node, args);
    for version in ["one", "two"] {
        shop.file(&format!("echo version {version}; exec sleep 1000"), "");
        run(&["deploy"]).ok();
    }

    node.until_shop("it has printed", |_| run(&["logs"]).out.contains("version two")).await;
    assert_eq!(run(&["logs"]).ok(), node.run(&["app", "logs", "shop"]).ok());
    let done = run(&["exec", "--", "sh", "-c", "echo $QUORATE_APP; exit 7"]);
    assert_eq!((done.code, &done.out[..]), (7, "shop\n"));
    let restored = run(&["restore", "--at", "1s"]).err;
    assert_eq!(restored, node.run(&["app", "restore", "shop", "--at", "1s"]).err);

    run(&["rollback", "--wait"]).ok();
    assert!(node.run(&["app", "show", "shop"]).ok().contains("version one"));
    run(&["rollback", "2", "--wait"]).ok();
    assert!(node.run(&["app", "show", "shop"]).ok().contains("version two"));
}

#[tokio::test]
async fn a_directory_with_no_application_or_with_several_needs_the_name() {
    let (node, shop) = (alone(), Shop::new());
    let run = |args: &[&str]| run_beside(&shop, &node, args);
    let staging = fs::read_to_string(shop.file("exec sleep 1000", "")).unwrap();
    assert!(run(&["logs"]).refused(2).contains("no application was deployed from this directory"));

    let staging = staging.replace("name = \"shop\"", "name = \"staging\"");
    fs::write(shop.home.path().join("staging.toml"), staging).unwrap();
    run(&["app", "apply", "shop.toml"]).ok();
    run(&["app", "apply", "staging.toml"]).ok();
    node.until_shop("both run", |it| it["state"] == "ready" && run(&["logs", "staging"]).code == 0)
        .await;
    let refusal = run(&["restore", "--at", "1s", "--yes"]).refused(2);
    assert!(refusal.contains("(shop, staging)"), "{refusal}");
}

#[tokio::test]
async fn a_command_for_keys_points_to_the_one_for_the_application() {
    let (node, shop) = (alone(), Shop::new());
    node.run(&["app", "apply", &shop.file("exec sleep 1000", "")]).ok();
    node.until_shop("it runs", |it| it["state"] == "ready").await;
    // These are for the main store under any condition.
    let run = |command: &str, word: &str| node.run(&["--store", "main", command, word]);
    for (command, code, counterpart) in [
        ("get", 3, "show"),
        ("history", 3, "history"),
        ("delete", 3, "remove"),
        ("remove", 3, "remove"),
        ("list", 0, "status"),
        ("export", 0, "export"),
    ] {
        let advice = format!("use `quorate app {counterpart} shop`");
        let advises = |done: Done| done.code == code && done.err.contains(&advice);
        node.until_shop(&advice, |_| advises(run(command, "shop"))).await;
    }
    assert!(run("get", "other").refused(3).contains("not found"));

    node.run(&["--store", "main", "put", "shop", "open"]).ok();
    for command in ["get", "list", "delete"] {
        let done = run(command, "shop");
        assert!(done.code == 0 && done.err.is_empty(), "{done:?}");
    }
    assert_eq!(node.shop()["state"], "ready");
}
