//! Zones: switchover, manual failover and automatic failover of an application between two
//! clusters.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value as Json;

use crate::databases::damage::{NEEDLE, damage_needle};
use crate::databases::{TABLE, WAL, definition, python, until};
use crate::process::{TestNode, founder};

const TIMEOUT: Duration = Duration::from_secs(120);

const NUMBERS: &str = "import sqlite3, sys
print(*(row for row, in sqlite3.connect(sys.argv[1]).execute('SELECT number FROM t')))";

/// Starts a two-node cluster.
fn zone() -> [TestNode; 2] {
    let nodes = [founder(), TestNode::up()];
    nodes[0].run(&["cluster", "init"]).ok();
    nodes[0].admit(&nodes[1]);
    nodes[0].run(&["cluster", "add", &nodes[1].id]).ok();
    nodes
}

/// Starts a primary zone (nodes 0 and 1) whose program is committing, and a standby zone (nodes 2
/// and 3).
async fn followed(home: &Path) -> [TestNode; 4] {
    let ([ada, ben], [cai, dee]) = (zone(), zone());
    let files = ada.data.join("apps/shop/files");
    fs::create_dir_all(&files).unwrap();
    python(TABLE, &files.join("main.db"));
    python(WAL, &files.join("main.db"));
    ada.run(&["app", "apply", &definition(home, 2)]).ok();
    let nodes = [ada, ben, cai, dee];
    until(&home.join("notes"), &nodes, "it commits", |notes| notes.acknowledged.len() > 20).await;
    let ticket = nodes[0].run(&["zone", "invite", "shop"]).ok();
    nodes[2].run(&["zone", "follow", ticket.trim()]).ok();
    until_copied(&nodes[2], &nodes).await;
    nodes
}

/// Returns the output of `zone status` on a node.
fn zone_status(node: &TestNode) -> Json {
    let output = node.run(&["zone", "status", "shop", "--json"]);
    serde_json::from_str(&output.out).unwrap_or_default()
}

async fn until_zone(
    node: &TestNode,
    all: &[TestNode],
    what: &str,
    wanted: impl Fn(&Json) -> bool,
) -> Json {
    let until = Instant::now() + TIMEOUT;
    loop {
        let status = zone_status(node);
        if wanted(&status) {
            return status;
        }
        if Instant::now() > until {
            let logs: Vec<String> = all.iter().map(TestNode::log).collect();
            panic!(
                "timed out waiting until {what}; last status: {status:#}\n{}",
                logs.join("\n---\n")
            );
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until both nodes of a standby zone have a complete replica.
async fn until_copied(node: &TestNode, all: &[TestNode]) -> Json {
    let is_copied = |zone: &Json| {
        let copies = zone["copies"].as_array().cloned().unwrap_or_default();
        copies.len() == 2 && copies.iter().all(|copy| copy["whole"] == true)
    };
    until_zone(node, all, "it is copied", is_copied).await
}

/// Returns the node and the rows found at each start of the program.
fn begun(notes: &Path) -> Vec<(String, BTreeSet<u64>)> {
    let text = fs::read_to_string(notes).unwrap_or_default();
    let found = text.lines().filter_map(|line| line.strip_prefix("found "));
    let one = |line: &str| {
        let (node, rows) = line.split_once(' ').unwrap_or((line, ""));
        (node.to_owned(), rows.split(' ').filter_map(|row| row.parse().ok()).collect())
    };
    found.map(one).collect()
}

#[tokio::test]
async fn a_switchover_between_zones_and_back_loses_nothing() {
    let home = tempfile::tempdir().unwrap();
    let (mut nodes, notes) = (followed(home.path()).await, home.path().join("notes"));
    let stderr = nodes[2].run(&["zone", "promote", "shop"]).refused(4);
    assert!(stderr.contains("nothing is lost"), "{stderr}");
    for (to, from) in [(2, 0), (0, 2)] {
        assert!(
            nodes[to]
                .run(&["zone", "promote", "shop", "--lossless"])
                .ok()
                .contains("this zone is now the primary")
        );
        let ids = [&nodes[to].id, &nodes[to + 1].id];
        // `until` asserts that each start found all acknowledged rows.
        let started = until(&notes, &nodes, "the program starts in the other zone", |notes| {
            notes.begun.last().is_some_and(|node| ids.contains(&node))
        });
        let before = started.await.acknowledged.len();
        until(&notes, &nodes, "it commits there", |notes| notes.acknowledged.len() > before + 20)
            .await;
        let zone = until_copied(&nodes[from], &nodes).await;
        assert_eq!(zone["state"], "follows", "{zone}");
        assert!(
            zone["copies"].as_array().unwrap().iter().all(|copy| copy["aside"].is_null()),
            "{zone}"
        );
    }
    assert!(nodes[0].run(&["zone", "promote", "shop", "--yes"]).refused(4).contains("already"));
    let status = nodes[2].run(&["app", "status", "shop"]).ok();
    assert!(status.contains("another zone"), "{status}");

    // A standby replica is locked until the application is removed, and then becomes an ordinary
    // file.
    let file = nodes[2].data.join("apps/shop/files/main.db");
    let is_locked = || {
        let read = Command::new("python3").args(["-c", NUMBERS]).arg(&file).output().unwrap();
        !read.status.success()
    };
    assert!(is_locked(), "a standby replica must be locked");
    nodes[2].run(&["app", "remove", "shop"]).ok();
    let until = Instant::now() + TIMEOUT;
    while is_locked() {
        assert!(Instant::now() < until, "the replica was not unlocked; {}", nodes[2].log());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    nodes[2].kill();
    nodes[3].kill();
    crate::stores::until_done(&nodes[0], &["doctor"], |it| it.out.contains("cannot rely")).await;
    nodes[0].run(&["zone", "part", "shop"]).ok();
    assert!(
        nodes[0]
            .run(&["zone", "status", "shop"])
            .refused(4)
            .contains("not replicated to any other zone")
    );
}

#[tokio::test]
async fn a_returning_zone_becomes_a_standby_and_quarantines_its_database() {
    let home = tempfile::tempdir().unwrap();
    let (mut nodes, notes) = (followed(home.path()).await, home.path().join("notes"));
    // Suspend the standby zone before killing the primary zone, so that it misses some commits.
    for member in &nodes[2..] {
        signal("-STOP", member);
    }
    let before = fs::read_to_string(&notes).unwrap().lines().count();
    while fs::read_to_string(&notes).unwrap().lines().count() < before + 50 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    nodes[0].kill();
    nodes[1].kill();
    for member in &nodes[2..] {
        signal("-CONT", member);
    }
    let is_silent = |zone: &Json| {
        let copies = zone["copies"].as_array().cloned().unwrap_or_default();
        copies.len() == 2
            && copies.iter().all(|copy| copy["whole"] == true && copy["silent_ms"].is_u64())
    };
    until_zone(&nodes[2], &nodes, "the owner is silent", is_silent).await;
    let stderr = nodes[2].run(&["zone", "promote", "shop"]).refused(4);
    assert!(
        stderr.contains("unreachable since") && stderr.contains("are lost to the program"),
        "{stderr}"
    );
    let stderr = nodes[2].run(&["zone", "promote", "shop", "--lossless"]).refused(4);
    assert!(stderr.contains("nothing was changed"), "{stderr}");
    let first = begun(&notes).len();
    nodes[2].run(&["zone", "promote", "shop", "--yes"]).ok();
    let until_begun = async {
        let until = Instant::now() + TIMEOUT;
        while begun(&notes).len() == first {
            assert!(
                Instant::now() < until,
                "the program did not start in the promoted zone; {}",
                nodes[2].log()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    until_begun.await;
    let (node, rows) = begun(&notes).pop().unwrap();
    assert!(node == nodes[2].id || node == nodes[3].id);

    // The former primary zone restarts, and learns of the promotion before it starts the program.
    nodes[0].start();
    nodes[1].start();
    let zone = until_copied(&nodes[0], &nodes).await;
    assert_eq!((&zone["state"], &zone["epoch"]), (&"follows".into(), &2.into()), "{zone}");
    let quarantined: Vec<String> = zone["copies"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|copy| copy["aside"].as_str().map(ToOwned::to_owned))
        .collect();
    assert!(!quarantined.is_empty(), "unreplicated commits must be quarantined: {zone}");
    let saved_rows = python(NUMBERS, Path::new(&quarantined[0]));
    let saved_rows: BTreeSet<u64> =
        saved_rows.split_whitespace().filter_map(|row| row.parse().ok()).collect();
    assert!(
        saved_rows.len() > rows.len() && saved_rows.is_superset(&rows),
        "{} and {}",
        saved_rows.len(),
        rows.len()
    );
    let old = |(node, _): &(String, BTreeSet<u64>)| [&nodes[0].id, &nodes[1].id].contains(&node);
    assert!(!begun(&notes)[first..].iter().any(old), "it has not begun there");
    // The application runs in only one zone.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let ready = |member: &TestNode| member.shop()["ready"].as_u64();
    assert_eq!((ready(&nodes[0]), ready(&nodes[2])), (Some(0), Some(1)));
}

#[tokio::test]
async fn a_clean_shutdown_replicates_every_commit_to_the_standby_zone() {
    let home = tempfile::tempdir().unwrap();
    let (mut nodes, notes) = ([founder(), founder()], home.path().join("notes"));
    nodes.iter().for_each(|node| drop(node.run(&["cluster", "init"]).ok()));
    let files = nodes[0].data.join("apps/shop/files");
    fs::create_dir_all(&files).unwrap();
    python(TABLE, &files.join("main.db"));
    python(WAL, &files.join("main.db"));
    fs::set_permissions(files.join("main.db"), fs::Permissions::from_mode(0o640)).unwrap();
    nodes[0].run(&["app", "apply", &definition(home.path(), 1)]).ok();
    until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > 20).await;
    let ticket = nodes[0].run(&["zone", "invite", "shop"]).ok();
    nodes[1].run(&["zone", "follow", ticket.trim()]).ok();
    let is_whole = |zone: &Json| zone["copies"][0]["whole"] == true;
    until_zone(&nodes[1], &nodes, "it is copied", is_whole).await;

    let copy = nodes[1].data.join("apps/shop/files/main.db");
    let has_mode = |_: &Json| fs::metadata(&copy).unwrap().permissions().mode() & 0o777 == 0o640;
    until_zone(&nodes[1], &nodes, "the copy has the mode of the original", has_mode).await;

    // An operator stops the application. The primary zone is still reachable and hands it over.
    nodes[0].run(&["app", "stop", "shop"]).ok();
    let reports_stop = |zone: &Json| {
        let why = zone["copies"][0]["why"].as_str().unwrap_or_default();
        why.contains("stopped it there") && zone["copies"][0]["silent_ms"].is_null()
    };
    until_zone(&nodes[1], &nodes, "the status reports the stopped application", reports_stop).await;
    assert!(nodes[1].run(&["app", "stop", "shop"]).refused(4).contains("runs in another zone"));
    nodes[1].run(&["zone", "promote", "shop", "--yes"]).ok();
    let started_on = |node: &TestNode| {
        let id = node.id.clone();
        move |notes: &crate::databases::Notes| notes.begun.last() == Some(&id)
    };
    let acked =
        until(&notes, &nodes, "the program starts in the promoted zone", started_on(&nodes[1]))
            .await
            .acknowledged
            .len();
    until(&notes, &nodes, "it commits there", |notes| notes.acknowledged.len() > acked + 20).await;
    until_zone(&nodes[0], &nodes, "it is copied back", is_whole).await;

    // Shut down the whole primary zone. `until` asserts that no commit is lost.
    assert_eq!(nodes[1].terminate(), 0);
    let has_left = |zone: &Json| zone["copies"][0]["left_ms"].is_u64();
    until_zone(&nodes[0], &nodes, "the status reports the clean shutdown", has_left).await;
    let stderr = nodes[0].run(&["zone", "promote", "shop"]).refused(4);
    assert!(stderr.contains("shut down cleanly"), "{stderr}");
    let stderr = nodes[0].run(&["zone", "promote", "shop", "--lossless"]).refused(4);
    assert!(stderr.contains("cannot prove that it has not run since"), "{stderr}");

    // The standby restarts while the primary zone is down. Its file is still a replica, and is not
    // reported as current.
    assert_eq!(nodes[0].terminate(), 0);
    nodes[0].start();
    let zone = until_zone(&nodes[0], &nodes, "it has its copy again", has_left).await;
    assert_eq!(
        (&zone["copies"][0]["whole"], &zone["copies"][0]["current"]),
        (&true.into(), &false.into())
    );
    let doctor = nodes[0].run(&["doctor"]).out;
    assert!(
        doctor.contains("the primary zone has not responded")
            && doctor.contains("zone promote shop"),
        "{doctor}"
    );
    nodes[0].run(&["zone", "promote", "shop", "--yes"]).ok();
    until(&notes, &nodes, "the program makes progress", started_on(&nodes[0])).await;
}

/// Starts three zones of one node: the primary, a standby, and one that can become the witness with the
/// returned ticket.
async fn three_sites(home: &Path) -> ([TestNode; 3], String) {
    let nodes = [founder(), founder(), founder()];
    nodes.iter().for_each(|member| drop(member.run(&["cluster", "init"]).ok()));
    let files = nodes[0].data.join("apps/shop/files");
    fs::create_dir_all(&files).unwrap();
    for script in [TABLE, NEEDLE, WAL] {
        python(script, &files.join("main.db"));
    }
    nodes[0].run(&["app", "apply", &definition(home, 1)]).ok();
    until(&home.join("notes"), &nodes, "it commits", |notes| notes.acknowledged.len() > 20).await;
    let ticket = nodes[0].run(&["zone", "invite", "shop"]).ok();
    nodes[1].run(&["zone", "follow", ticket.trim()]).ok();
    (nodes, ticket)
}

fn may_stand(zone: &Json) -> bool {
    zone["copies"][0]["whole"] == true && zone["witness"]["watches"] == true
}

#[tokio::test]
async fn a_primary_zone_whose_only_replica_is_damaged_fails_over() {
    let home = tempfile::tempdir().unwrap();
    let (nodes, ticket) = three_sites(home.path()).await;
    nodes[2].run(&["zone", "witness", ticket.trim(), "--ttl", "8s", "--lag", "5m"]).ok();
    until_zone(&nodes[1], &nodes, "it is copied, and watched over", may_stand).await;
    damage_needle(&nodes[0]);
    nodes[0].run(&["scrub"]);
    until_zone(&nodes[1], &nodes, "it has taken over", |zone| zone["state"] == "owns").await;
    nodes[1].until_shop("it runs there", |shop| shop["ready"] == 1).await;
    let served = fs::read(nodes[1].data.join("apps/shop/files/main.db")).unwrap();
    assert!(served.windows(8).any(|it| it == b"a needle"), "the damage was replicated");
}

#[tokio::test]
async fn a_witness_fails_over_automatically_without_split_brain() {
    let home = tempfile::tempdir().unwrap();
    let notes = home.path().join("notes");
    let (mut nodes, ticket) = three_sites(home.path()).await;
    let witness =
        |ttl| nodes[2].run(&["zone", "witness", ticket.trim(), "--ttl", ttl, "--lag", "5m"]);
    assert!(witness("1s").refused(2).contains("5s to 1h"));
    assert!(witness("8s").ok().contains("has a witness"));
    assert!(nodes[2].run(&["zone", "promote", "shop"]).refused(4).contains("only the witness"));
    assert!(nodes[2].run(&["app", "restart", "shop"]).refused(4).contains("only the witness"));
    assert!(!nodes[2].data.join("apps/shop/files").exists(), "a witness copies nothing");
    until_zone(&nodes[1], &nodes, "it is copied, and watched over", may_stand).await;

    // The isolated primary zone stops its program when its lease expires. Only a manual promotion
    // could restart it.
    nodes[1..].iter().for_each(|member| signal("-STOP", member));
    let has_none = |zone: &Json| zone["witness"]["lease_ms"] == 0;
    until_zone(&nodes[0], &nodes, "its lease is over", has_none).await;
    nodes[0].until_shop("it has ended", |shop| shop["ready"] == 0).await;
    assert!(nodes[0].run(&["zone", "promote", "shop"]).refused(4).contains("without them"));
    nodes[0].kill();
    nodes[1..].iter().for_each(|member| signal("-CONT", member));

    let first = begun(&notes).len();
    let owns =
        |zone: &Json| zone["state"] == "owns" && zone["witness"]["lease_ms"].as_u64() > Some(0);
    assert_eq!(until_zone(&nodes[1], &nodes, "it has taken over", owns).await["epoch"], 2);
    nodes[1].until_shop("it runs there", |shop| shop["ready"] == 1).await;

    nodes[0].start();
    let zone = until_zone(&nodes[0], &nodes, "the old place follows", may_stand).await;
    assert_eq!(zone["state"], "follows", "{zone}");
    assert!(begun(&notes)[first..].iter().all(|(node, _)| *node == nodes[1].id));

    // After the witness removes the application, the primary zone no longer needs its lease.
    nodes[2].run(&["app", "remove", "shop"]).ok();
    until_zone(&nodes[1], &nodes, "the primary zone needs no lease", |zone| {
        zone["state"] == "owns" && zone["witness"].is_null()
    })
    .await;
}

#[tokio::test]
async fn a_primary_zone_without_a_quorum_confirms_nothing() {
    let home = tempfile::tempdir().unwrap();
    let mut nodes = followed(home.path()).await;
    // The remaining node has the database open and still answers the standby zone.
    nodes[1].kill();
    let is_silent = |zone: &Json| {
        let copies = zone["copies"].as_array().cloned().unwrap_or_default();
        let is_refused = |copy: &Json| {
            let why = copy["why"].as_str().unwrap_or_default();
            copy["silent_ms"].is_u64() && copy["current"] == false && why.contains("no quorum")
        };
        copies.len() == 2 && copies.iter().all(is_refused)
    };
    let zone = until_zone(&nodes[2], &nodes, "the owner counts as silent", is_silent).await;
    assert!(zone["warning"].as_str().unwrap().contains("zone promote shop"), "{zone}");
    let stderr = nodes[2].run(&["zone", "promote", "shop", "--lossless"]).refused(4);
    assert!(stderr.contains("nothing was changed"), "{stderr}");
}

#[tokio::test]
async fn an_application_without_a_database_moves_and_is_not_taken_back_unproven() {
    let home = tempfile::tempdir().unwrap();
    let nodes = [founder(), founder()];
    nodes.iter().for_each(|node| drop(node.run(&["cluster", "init"]).ok()));
    let file = home.path().join("shop.toml");
    fs::write(&file, "name = \"shop\"\nrun = [\"sleep\", \"600\"]\n").unwrap();
    nodes[0].run(&["app", "apply", file.to_str().unwrap()]).ok();
    let ticket = nodes[0].run(&["zone", "invite", "shop"]).ok();
    nodes[1].run(&["zone", "follow", ticket.trim()]).ok();
    let is_current =
        |zone: &Json| zone["state"] == "follows" && zone["copies"][0]["current"] == true;
    // Each promotion immediately follows the previous one, possibly before the former primary zone
    // has learned of it.
    for (to, epoch) in [(1, 2), (0, 3), (1, 4)] {
        let promote = || nodes[to].run(&["zone", "promote", "shop", "--lossless"]);
        if promote().code != 0 {
            until_zone(&nodes[to], &nodes, "it follows", is_current).await;
            promote().ok();
        }
        let zone = zone_status(&nodes[to]);
        assert_eq!((&zone["state"], &zone["epoch"]), (&"owns".into(), &epoch.into()), "{zone}");
        let entry = nodes[to].run(&["reg", "get", ".quorate/app/shop"]).ok();
        let entry: Json = serde_json::from_str(&entry).unwrap();
        assert_eq!(entry["zone"]["evidence"]["proven"]["epoch"], epoch, "{entry}");
    }
    nodes[1].until_shop("it runs there", |shop| shop["ready"] == 1).await;
}

fn signal(name: &str, node: &TestNode) {
    let pid = node.pid().to_string();
    assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
}
