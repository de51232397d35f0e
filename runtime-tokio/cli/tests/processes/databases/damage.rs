//! Damage to an application's files is repaired from another node, and never spreads.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;
use tempfile::TempDir;

use super::{ROWS, TABLE, WAL, all_replicas_in_sync, definition, python, read, until};
use crate::cluster::three;
use crate::process::TestNode;
use crate::process::conditions::cluster_of;

/// A row that the program never touches.
pub(crate) const NEEDLE: &str = "import sqlite3, sys
sqlite3.connect(sys.argv[1]).execute('CREATE TABLE other AS SELECT \\'a \\' || \\'needle\\'')";

fn database(node: &TestNode) -> PathBuf {
    node.data.join("apps/shop/files/main.db")
}

/// Changes bytes as a disk would, without changing the modification time.
fn rot(path: &Path, at: usize, bytes: &[u8]) {
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(bytes, at as u64).unwrap();
    file.set_modified(modified).unwrap();
}

fn find_needle(node: &TestNode) -> Option<usize> {
    fs::read(database(node)).ok()?.windows(8).position(|it| it == b"a needle")
}

/// Damages the row that [`NEEDLE`] wrote.
pub(crate) fn damage_needle(node: &TestNode) {
    rot(&database(node), find_needle(node).unwrap(), b"c");
}

/// Starts the program on the first node, and returns the directory with its notes.
async fn deploy(nodes: &[TestNode], copies: u32) -> TempDir {
    deploy_with(nodes, copies, "").await
}

/// Like [`deploy`], and first runs `more` on the database.
async fn deploy_with(nodes: &[TestNode], copies: u32, more: &str) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir_all(database(&nodes[0]).parent().unwrap()).unwrap();
    for script in [TABLE, NEEDLE, ROWS, more, WAL] {
        python(script, &database(&nodes[0]));
    }
    // A long TTL prevents a failover on a busy machine.
    let file = definition(home.path(), copies);
    let patient = fs::read_to_string(&file).unwrap().replace("ttl = \"2s\"", "ttl = \"30s\"");
    fs::write(&file, patient).unwrap();
    nodes[0].run(&["app", "apply", &file]).ok();
    until(&home.path().join("notes"), nodes, "it commits", |it| it.acknowledged.len() > 30).await;
    home
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn a_flipped_bit_on_the_primary_is_repaired_at_a_switchover() {
    let nodes = three();
    let home = deploy(&nodes, 2).await;
    nodes[0].until_shop("all replicas are in sync", all_replicas_in_sync).await;
    rot(&database(&nodes[0]), find_needle(&nodes[0]).unwrap(), b"c");
    nodes[0].run(&["app", "move", "shop", &nodes[1].id]).ok();
    let is_moved = |notes: &super::Notes| notes.begun.last() == Some(&nodes[1].id);
    until(&home.path().join("notes"), &nodes, "it moves", is_moved).await;
    let is_repaired = |shop: &Json| {
        all_replicas_in_sync(shop) && nodes.iter().all(|node| find_needle(node).is_some())
    };
    nodes[1].until_shop("every replica has the intact row", is_repaired).await;
}

/// Such a file is verified after a switchover instead of during it.
#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn flipped_bits_in_a_large_database_are_repaired_after_a_switchover() {
    let nodes = three();
    let grow = "import sqlite3, sys
sqlite3.connect(sys.argv[1]).execute('CREATE TABLE large AS SELECT zeroblob(70000000)')";
    let home = deploy_with(&nodes, 2, grow).await;
    let notes = home.path().join("notes");
    let is_repaired = |shop: &Json| {
        all_replicas_in_sync(shop) && nodes.iter().all(|node| find_needle(node).is_some())
    };
    // First the old primary is damaged, and then the new one.
    for (damaged, target) in [(0, 1), (2, 2)] {
        nodes[0].until_shop("every replica has the intact row", is_repaired).await;
        rot(&database(&nodes[damaged]), find_needle(&nodes[damaged]).unwrap(), b"c");
        let starts = read(&notes).begun.len();
        nodes[0].run(&["app", "move", "shop", &nodes[target].id]);
        until(&notes, &nodes, "it starts again", |it| it.begun.len() > starts).await;
    }
    nodes[0].until_shop("every replica has the intact row", is_repaired).await;
    let before = read(&notes).acknowledged.len();
    until(&notes, &nodes, "it commits", |it| it.acknowledged.len() > before + 5).await;
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn a_damaged_log_and_a_damaged_record_are_rebuilt() {
    let mut nodes = three();
    let home = deploy(&nodes, 2).await;
    let folder = nodes[2].data.join("apps/shop/database/main");
    // The record has two copies, of which the shorter damage reaches one.
    for (name, length) in [("log.redb", 64), ("replica", 64), ("replica", 4_096)] {
        nodes[0].until_shop("all replicas are in sync", all_replicas_in_sync).await;
        nodes[0].until_shop("the file exists", |_| folder.join(name).exists()).await;
        nodes[2].kill();
        nodes[0].until_shop("the replica is behind", |shop| !all_replicas_in_sync(shop)).await;
        rot(&folder.join(name), 0, &vec![0xff; length]);
        nodes[2].start();
        let path = folder.join(name).display().to_string();
        let is_reported =
            |line: &str| line.contains("found a damaged file") && line.contains(&path);
        nodes[0].until_shop("it is reported", |_| nodes[2].log().lines().any(is_reported)).await;
    }
    nodes[0].until_shop("all replicas are in sync", all_replicas_in_sync).await;
    nodes[0].run(&["app", "move", "shop", &nodes[2].id]).ok();
    let is_moved = |notes: &super::Notes| notes.begun.last() == Some(&nodes[2].id);
    until(&home.path().join("notes"), &nodes, "it moves", is_moved).await;
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn the_only_copy_is_not_used_once_it_is_damaged() {
    let mut nodes = [TestNode::up()];
    nodes[0].run(&["cluster", "init"]).ok();
    let home = deploy(&nodes, 1).await;
    nodes[0].run(&["app", "stop", "shop"]).ok();
    nodes[0].until_shop("it has stopped", |shop| shop["state"] == "stopped").await;
    nodes[0].kill();
    damage_needle(&nodes[0]);
    nodes[0].start();
    nodes[0].until_shop("the node is back", |shop| shop["state"] == "stopped").await;
    nodes[0].run(&["app", "start", "shop"]);
    let names_backup = |shop: &Json| shop.to_string().contains("app restore shop --at TIME");
    nodes[0].until_shop("the status names a backup", names_backup).await;
    assert_eq!(read(&home.path().join("notes")).begun.len(), 1);
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn a_backup_of_a_damaged_last_replica_is_incomplete() {
    let nodes = cluster_of(1);
    let home = deploy(&nodes, 1).await;
    damage_needle(&nodes[0]);
    let backup = home.path().join("damaged.backup");
    let done = nodes[0].backup(&["create", backup.to_str().unwrap()]);
    assert!(done.code == 1 && done.out.contains("MISSING"), "{done:?}");
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn a_restored_file_is_not_used_once_it_is_damaged() {
    let nodes = cluster_of(1);
    let home = deploy(&nodes, 1).await;
    let node = &nodes[0];
    node.run(&["app", "stop", "shop"]).ok();
    node.until_shop("it has stopped", |shop| shop["state"] == "stopped" && super::is_closed(node))
        .await;
    let copy = home.path().join("copy.db");
    fs::copy(database(node), &copy).unwrap();
    let restore = ["app", "restore", "shop", "--yes", "--from", copy.to_str().unwrap()];
    node.run(&restore).ok();
    node.run(&["scrub"]).ok();
    damage_needle(node);
    node.run(&["app", "start", "shop"]);
    node.until_shop("it is refused", |shop| shop.to_string().contains("had been restored")).await;
    node.run(&restore).ok();
    node.until_shop("it runs", |shop| shop["state"] == "ready").await;
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn the_loss_of_the_newest_history_is_found() {
    let nodes = cluster_of(1);
    let _home = deploy(&nodes, 1).await;
    let past = nodes[0].data.join("apps/shop/past/main");
    let timeline = || fs::read_to_string(past.join("timeline")).unwrap_or_default();
    nodes[0].until_shop("a state is recorded", |_| timeline().contains("from_ms")).await;
    nodes[0].run(&["app", "stop", "shop"]).ok();
    nodes[0].until_shop("it has stopped", |shop| shop["state"] == "stopped").await;
    fs::remove_dir_all(past.join("ltx")).unwrap();
    let is_found = |_: &Json| nodes[0].run(&["scrub"]).out.contains("newest changes are missing");
    nodes[0].until_shop("a scrub finds it", is_found).await;
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn damage_after_a_scrubbed_migration_reaches_no_other_replica() {
    let nodes = three();
    let _home = deploy(&nodes, 2).await;
    let node = &nodes[0];
    node.until_shop("all replicas are in sync", all_replicas_in_sync).await;
    node.run(&["app", "stop", "shop"]).ok();
    let state = |node: &TestNode| node.data.join("apps/shop/database/main");
    let are_closed = |_: &Json| nodes.iter().all(super::is_closed);
    node.until_shop("the replicas are closed", are_closed).await;
    python(
        "import sqlite3, sys\nsqlite3.connect(sys.argv[1]).execute('CREATE TABLE new (x)')",
        &database(node),
    );
    node.run(&["scrub"]).ok();
    damage_needle(node);
    assert_eq!(node.run(&["scrub"]).code, 6);
    fs::remove_dir_all(state(&nodes[2])).unwrap();
    assert_eq!(nodes[2].run(&["scrub"]).code, 6, "a replica without its state is damaged");
    node.run(&["app", "start", "shop"]);
    node.until_shop("it is refused", |shop| shop.to_string().contains("had been migrated")).await;
    fs::remove_file(database(node)).unwrap();
    let is_repaired = |shop: &Json| {
        let is_intact = |it: &TestNode| find_needle(it).is_some() && it.run(&["scrub"]).code == 0;
        all_replicas_in_sync(shop) && nodes.iter().all(is_intact)
    };
    node.until_shop("every replica has the intact row", is_repaired).await;
}

#[tokio::test]
#[ignore = "slow: runs in the nightly tier"]
async fn a_damaged_artifact_is_extracted_again_for_its_program() {
    let nodes = cluster_of(1);
    let home = tempfile::tempdir().unwrap();
    let starts = home.path().join("starts");
    let file = home.path().join("shop.toml");
    fs::create_dir(home.path().join("build")).unwrap();
    fs::write(home.path().join("build/price"), "100\n").unwrap();
    let run = format!("['/bin/sh', '-c', 'cat price >> {}; exec sleep 600']", starts.display());
    fs::write(&file, format!("name = 'shop'\nartifact = './build'\nttl = '30s'\nrun = {run}"))
        .unwrap();
    nodes[0].run(&["app", "apply", file.to_str().unwrap()]).ok();
    let seen = || fs::read_to_string(&starts).unwrap_or_default();
    nodes[0].until_shop("it runs", |_| seen() == "100\n").await;
    let all = fs::read_dir(nodes[0].data.join("apps/shop/artifacts")).unwrap();
    let price = all.map(|it| it.unwrap().path().join("price")).find(|it| it.exists());
    rot(&price.unwrap(), 0, b"0");
    assert!(nodes[0].run(&["scrub"]).out.contains("/price"));
    nodes[0].until_shop("it restarts with the intact file", |_| seen() == "100\n100\n").await;
    nodes[0].run(&["scrub"]).ok();
}
