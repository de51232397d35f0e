//! `quorate deploy`, and the history that it leaves. `tests/e2e/deploys` has it under load and faults.

use std::fs;

use serde_json::Value as Json;

use super::Shop;
use crate::cluster::three;

#[tokio::test]
async fn a_broken_version_is_undone_and_a_pool_migrates_once() {
    let nodes = three();
    let shop = Shop::new();
    let node = &nodes[0];
    let pool = "mode = 'pool'\ncount = 2\nrelease = ['sh', '-c', 'echo migrated >> $NOTES']";
    let deploy = |script: &str, more: &[&str]| {
        node.run(&[&["deploy", &shop.file(script, pool)], more].concat())
    };
    let history = || {
        let text = node.run(&["app", "history", "shop", "--json"]).ok();
        let history: Json = serde_json::from_str(&text).unwrap();
        let phase = |it: &Json| it["phase"].as_str().unwrap().to_owned();
        history["deploys"].as_array().unwrap().iter().map(phase).collect::<Vec<_>>()
    };
    let working = "echo serving; exec sleep 1000";
    assert!(deploy(working, &["--dry-run"]).ok().contains("+ count = 2"));
    node.run(&["app", "history", "shop"]).refused(3);
    let output = deploy(working, &[]).ok();
    assert!(
        output.contains("serving\n") && output.ends_with("deploy 1 of shop is ready\n"),
        "{output}"
    );
    assert_eq!(fs::read_to_string(shop.notes()).unwrap(), "migrated\n");
    assert_eq!(node.shop()["ready"], 2);

    let failed = deploy("echo no such table; exit 7", &[]);
    assert_eq!(failed.code, 1);
    for text in ["  | no such table", "exited with code 7", "Deploy 1 is serving", "has run"] {
        assert!(failed.err.contains(text), "{}", failed.err);
    }
    assert_eq!(history(), ["failed", "ready"]);
    // The operator may have undone the migration of a version that was rolled back.
    assert_eq!(deploy("echo no such table; exit 7", &[]).code, 1);
    assert_eq!(fs::read_to_string(shop.notes()).unwrap(), "migrated\n".repeat(3));
    assert!(node.run(&["app", "rollback", "shop", "2"]).refused(4).contains("never ready"));
    assert!(deploy(working, &[]).ok().contains("unchanged"));
    assert!(node.shop()["update"].is_null());

    assert_eq!(node.run(&["app", "apply", "--wait", &shop.file("exit 8", pool)]).code, 1);
    assert!(node.run(&["app", "show", "shop"]).ok().contains(working));
}
