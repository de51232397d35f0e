//! Programs as they come: with any `synchronous` setting, and without a prepared database.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::sleep;

use super::{SHOP, TABLE, all_replicas_in_sync, definition, python, read, until};
use crate::cluster::three;
use crate::process::TestNode;

/// Applies the usual program, which first runs `sql` and creates its table. `more` is added to its
/// definition.
fn apply(node: &TestNode, home: &Path, (copies, ttl): (u32, &str), sql: &str, more: &str) {
    let file = definition(home, copies);
    let table = "CREATE TABLE IF NOT EXISTS t (number INTEGER PRIMARY KEY, text TEXT)";
    let setup = format!("database.executescript('{sql}; {table}')\nfound = [");
    fs::write(home.join("shop.py"), SHOP.replace("found = [", &setup)).unwrap();
    let text = fs::read_to_string(&file).unwrap().replace("\"2s\"", &format!("\"{ttl}\""));
    fs::write(&file, text + more).unwrap();
    node.run(&["app", "apply", &file]).ok();
}

/// Waits until the program commits with all replicas, and kills those. Returns the primary's index.
async fn cut_off_the_primary(nodes: &mut [TestNode], notes: &Path) -> usize {
    until(notes, nodes, "it commits", |notes| notes.acknowledged.len() > 30).await;
    nodes[0].until_shop("all replicas are in sync", all_replicas_in_sync).await;
    let holder = read(notes).begun.pop().unwrap();
    nodes.iter_mut().filter(|node| node.id != holder).for_each(TestNode::kill);
    nodes.iter().position(|node| node.id == holder).unwrap()
}

#[tokio::test]
async fn a_primary_that_is_cut_off_acknowledges_nothing_even_without_fsyncs() {
    for synchronous in ["NORMAL", "OFF"] {
        let (mut nodes, home) = (three(), tempfile::tempdir().unwrap());
        let notes = home.path().join("notes");
        // No node has a database.
        apply(&nodes[0], home.path(), (2, "3s"), &format!("PRAGMA synchronous={synchronous}"), "");
        let primary = cut_off_the_primary(&mut nodes, &notes).await;
        sleep(Duration::from_millis(500)).await;
        nodes[primary].kill();
        let before = read(&notes).begun.len();
        (0..3).filter(|at| *at != primary).for_each(|at| nodes[at].start());
        // `until` asserts that each start found all acknowledged rows.
        until(&notes, &nodes, "it fails over", |notes| notes.begun.len() > before).await;
    }
}

#[tokio::test]
async fn with_max_lag_a_primary_that_is_cut_off_continues_only_for_that_long() {
    let (mut nodes, home) = (three(), tempfile::tempdir().unwrap());
    let notes = home.path().join("notes");
    apply(&nodes[0], home.path(), (2, "60s"), "SELECT 1", "max_lag = '2s'");
    cut_off_the_primary(&mut nodes, &notes).await;
    let mut counts = vec![read(&notes).acknowledged.len()];
    for _ in 0..2 {
        sleep(Duration::from_secs(3)).await;
        counts.push(read(&notes).acknowledged.len());
    }
    assert!(counts[1] > counts[0] + 1 && counts[2] == counts[1], "{counts:?}");
}

#[tokio::test]
async fn a_rollback_journal_is_replaced_and_a_program_that_insists_on_one_is_explained() {
    let (nodes, home) = ([TestNode::up()], tempfile::tempdir().unwrap());
    let (node, notes) = (&nodes[0], home.path().join("notes"));
    node.run(&["cluster", "init"]).ok();
    let database = node.data.join("apps/shop/files/main.db");
    fs::create_dir_all(database.parent().unwrap()).unwrap();
    python(TABLE, &database);
    apply(node, home.path(), (1, "30s"), "PRAGMA synchronous=NORMAL", "");
    until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > 30).await;
    let has_warning = |shop: &Json| shop["databases"].to_string().contains("did not wait");
    assert!(!has_warning(&node.shop()), "{}", node.shop());

    for pragma in ["journal_mode=DELETE", "locking_mode=EXCLUSIVE"] {
        node.run(&["app", "remove", "shop"]).ok();
        let starts = read(&notes).begun.len();
        apply(
            node,
            home.path(),
            (1, "30s"),
            &format!("PRAGMA busy_timeout=0; PRAGMA {pragma}"),
            "",
        );
        let is_explained = |shop: &Json| shop.to_string().contains("stays in WAL mode");
        node.until_shop("the refusal is explained", is_explained).await;
        assert_eq!(read(&notes).begun.len(), starts);
    }
}

#[tokio::test]
async fn a_missing_directory_is_not_created_and_a_manual_change_causes_a_warning() {
    let (node, home) = (TestNode::up(), tempfile::tempdir().unwrap());
    node.run(&["cluster", "init"]).ok();
    let (file, database) = (home.path().join("shop.toml"), home.path().join("volume/main.db"));
    let main = format!("database.main = {{ path = '{}', copies = 1 }}", database.display());
    fs::write(&file, format!("name = 'shop'\nrun = ['sleep', '600']\nttl = '30s'\n{main}"))
        .unwrap();
    node.run(&["app", "apply", file.to_str().unwrap()]).ok();
    let contains = |what: &'static str| move |shop: &Json| shop.to_string().contains(what);
    node.until_shop("it waits", contains("its directory does not exist either")).await;
    fs::create_dir(database.parent().unwrap()).unwrap();
    node.until_shop("it runs", |shop| shop["state"] == "ready").await;
    python(TABLE, &database);
    node.until_shop("it warns", contains("the writer did not wait")).await;
}
