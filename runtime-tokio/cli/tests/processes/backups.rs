//! `quorate backup` on real nodes. The drill in `tests/e2e/backup` adds applications, load and S3.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use serde_json::Value as Json;

use crate::http::request;
use crate::process::{PATIENCE, TestNode, packages};

fn json(node: &TestNode, args: &[&str]) -> Json {
    let out = node.run(&[args, &["--json"]].concat()).ok();
    serde_json::from_str(out.lines().last().unwrap()).unwrap()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Starts a node with every kind of data. Returns the node and the content of its blob.
async fn populated() -> (TestNode, String) {
    let (node, large) = (TestNode::up(), packages(4_000));
    assert!(large.len() > 300_000);
    for args in [
        &["put", "colour", "green"][..],
        &["counter", "add", "visits", "-7"],
        &["set", "add", "tags", "a"],
        &["name", &node.id, "alpha"],
        &["store", "create", "old"],
        &["store", "create", "orders"],
        &["cluster", "init"],
        &["reg", "put", "config", "1"],
    ] {
        node.run(args).ok();
    }
    for store in ["old", "orders"] {
        node.until("the store is served", |_| {
            node.run(&["--store", store, "put", "17", store]).code == 0
        })
        .await;
    }
    node.run(&["store", "archive", "old"]).ok();
    node.run(&["--store", "orders", "store", "seal"]).ok();
    node.run_with(&["--store", "orders", "put", "scan", "-"], large.as_bytes()).ok();
    (node, large)
}

#[test]
fn a_large_registry_is_restored_to_a_snapshot_file_with_its_limits() {
    let old = TestNode::up();
    let value = "x".repeat(600_000);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("all.backup");
    old.run(&["cluster", "init"]).ok();
    old.run_with(&["reg", "put", "large", "-"], value.as_bytes()).ok();
    old.run(&["reg", "limits", "--quota", "8GiB"]).ok();
    old.backup(&["create", text(&file)]).ok();

    let mut new = TestNode::new();
    new.start();
    new.backup(&["restore", text(&file)]).ok();
    new.kill();
    new.start();
    assert_eq!(new.run(&["reg", "get", "large"]).ok().trim(), value);
    let usage = json(&new, &["reg", "limits"]);
    assert_eq!(usage["quota_bytes"], 8_u64 << 30);
    assert_eq!(usage["snapshot_files"], 1);
}

#[tokio::test]
async fn everything_comes_back_on_an_empty_node() {
    let (old, large) = populated().await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("all.backup");
    let token = json(&old, &["token", "create", "reader"])["token"].as_str().unwrap().to_owned();
    let created = old.backup(&["create", text(&file), "--json"]).ok();
    let created: Json = serde_json::from_str(&created).unwrap();
    assert_eq!((&created["complete"], &created["blobs"]), (&true.into(), &1.into()), "{created}");
    assert_eq!(old.status()["backup"]["last"]["id"], created["id"]);
    assert!(old.backup(&["restore", text(&file)]).refused(4).contains("in a cluster"));
    let lost = json(&old, &["reg", "put", "after", "the backup"])["revision"].as_u64().unwrap();

    let mut new = TestNode::new();
    new.start_with(&["--http", "127.0.0.1:0"]);
    let whole = fs::read(&file).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    fs::write(&file, damaged).unwrap();
    assert_eq!(new.backup(&["verify", text(&file)]).code, 6);
    assert!(new.backup(&["restore", text(&file)]).refused(6).contains("nothing was changed"));
    assert_eq!(new.run(&["export"]).ok(), "");
    fs::write(&file, whole).unwrap();
    assert!(new.backup(&["create", text(&file)]).refused(4).contains("another mesh"));
    new.backup(&["restore", text(&file)]).ok();

    assert_eq!(new.run(&["export"]).ok(), old.run(&["export"]).ok());
    assert!(new.run(&["--store", "orders", "get", "scan"]).ok() == large);
    assert!(!json(&new, &["--store", "orders", "store", "status"])["sealing"].is_null());
    assert!(new.run(&["store", "list"]).ok().contains("old~archived-"));
    assert_eq!(new.run(&["name"]).ok(), format!("{}  alpha\n", new.id));
    let bearer = format!("Authorization: Bearer {token}");
    assert_eq!(
        request(&new.http(), "GET", "/v1/stores/main/keys/colour", &[&bearer], "").body,
        "green"
    );
    assert_eq!(new.run(&["reg", "get", "config"]).ok(), "1");
    new.run(&["reg", "get", "after"]).refused(3);
    assert!(json(&new, &["reg", "put", "config", "2"])["revision"].as_u64().unwrap() > lost);
    new.run(&["doctor"]).ok();
}

#[tokio::test]
async fn one_store_is_reset_or_copied_alone() {
    let (node, large) = populated().await;
    let directory = tempfile::tempdir().unwrap();
    let location = text(directory.path());
    let token = json(&node, &["token", "create", "leaked"])["id"].as_str().unwrap().to_owned();
    let before = node.run(&["export"]).ok();
    node.backup(&["create", location]).ok();
    for args in [
        &["put", "colour", "red"][..],
        &["put", "zebra", "new"],
        &["set", "add", "tags", "b"],
        &["delete", "visits"],
        &["put", "visits", "text"],
        &["token", "revoke", &token],
        &["--store", "orders", "put", "17", "later"],
    ] {
        node.run(args).ok();
    }
    assert!(node.backup(&["restore", location, "--store", "main"]).refused(4).contains("--yes"));
    assert_eq!(node.run(&["get", "colour"]).ok(), "red");
    node.backup(&["restore", location, "--store", "main", "--yes"]).ok();
    assert_eq!(node.run(&["export"]).ok(), before);
    assert!(!node.run(&["token", "list"]).ok().contains(&token));
    node.backup(&["restore", location, "--store", "orders", "--into", "copy"]).ok();
    node.until("the copy is served", |_| {
        node.run(&["--store", "copy", "get", "scan"]).out == large
    })
    .await;
    assert_eq!(node.run(&["--store", "orders", "get", "17"]).ok(), "later");
    node.backup(&["restore", location, "--store", "nothing"]).refused(3);
}

#[tokio::test]
async fn an_incomplete_backup_is_reported() {
    let (mut node, directory) = (TestNode::new(), tempfile::tempdir().unwrap());
    node.run(&["put", "small", "1"]).ok();
    node.run_with(&["put", "film", "-"], packages(4_000).as_bytes()).ok();
    fs::remove_dir_all(node.data.join("content")).unwrap();
    node.start();
    let created = node.backup(&["create", text(directory.path())]);
    assert!(created.code == 1 && created.err.contains("`film`"), "{created:?}");
    let new = TestNode::up();
    assert!(new.backup(&["restore", text(directory.path())]).refused(4).contains("incomplete"));
    new.backup(&["restore", text(directory.path()), "--allow-incomplete"]).ok();
    assert_eq!(new.run(&["get", "small"]).ok(), "1");
    new.run(&["get", "film"]).refused(3);
}

#[tokio::test]
async fn the_schedule_keeps_the_latest_and_reports_failures() {
    let (mut node, directory) = (TestNode::new(), tempfile::tempdir().unwrap());
    let folder = directory.path().join("backups");
    node.run(&["put", "k", "v"]).ok();
    let passphrase = directory.path().join("passphrase");
    fs::write(&passphrase, "only the node is given this").unwrap();
    fs::write(
        node.data.join("quorate.toml"),
        format!(
            "backup = {folder:?}\nbackup_every = \"1s\"\nbackup_keep = 2\n\
             backup_passphrase_file = {passphrase:?}\n"
        ),
    )
    .unwrap();
    node.start_with(&["--http", "127.0.0.1:0"]);
    let number = |status: &Json| {
        status["backup"]["last"]["id"].as_str().map_or(0, |id| id[..6].parse().unwrap())
    };
    node.until("three backups were made", |status| number(status) >= 3).await;
    assert!(!node.run(&["backup", "list", text(&folder)]).ok().contains("000001-"));
    assert!(
        request(&node.http(), "GET", "/v1/backup/schedule", &[], "").json()["last"].is_object()
    );
    // Replace the directory with a file. Retry, because a backup may recreate the directory in
    // between.
    let blocked =
        |_: &Json| fs::remove_dir_all(&folder).and_then(|()| fs::write(&folder, "")).is_ok();
    node.until("the folder is blocked", blocked).await;
    node.until("a backup has failed", |status| status["backup"]["error"].is_string()).await;
    let doctor = node.run(&["doctor", "--strict"]);
    assert!(doctor.code == 1 && doctor.out.contains("the backup failed"), "{doctor:?}");
    let metrics = request(&node.http(), "GET", "/metrics", &[], "").body;
    assert!(
        metrics.contains("\nquorate_backup_failures_total ")
            && !metrics.contains("\nquorate_backup_failures_total 0")
    );
}

#[test]
fn a_change_that_is_never_answered_has_an_unknown_outcome() {
    let node = TestNode::new();
    let listener = std::os::unix::net::UnixListener::bind(node.data.join("control.sock")).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The node dies after reading the request.
            let _ = std::io::BufRead::read_line(
                &mut std::io::BufReader::new(stream),
                &mut String::new(),
            );
        }
    });
    let outcome = |args: &[&str]| {
        let failure: Json =
            serde_json::from_str(&node.run(&[args, &["--json"]].concat()).err).unwrap();
        failure["outcome"].clone()
    };
    for change in [
        &["remove", &node.id][..],
        &["invite", &node.id],
        &["name", &node.id, "alpha"],
        &["store", "create", "orders"],
        &["store", "seal"],
        &["rollout", "hold"],
        &["mirror", "trust", &node.id],
        &["doctor", "--trust-disk"],
        &["backup", "create"],
    ] {
        assert_eq!(outcome(change), "unknown", "{change:?}");
    }
    for read in [&["get", "k"][..], &["store", "list"], &["doctor"]] {
        assert!(outcome(read).is_null(), "{read:?}");
    }
}

#[tokio::test]
async fn a_backup_that_drops_the_registry_is_incomplete() {
    let (node, directory) = (TestNode::up(), tempfile::tempdir().unwrap());
    let folder = format!("{}/", text(directory.path()));
    node.run(&["cluster", "init"]).ok();
    node.backup(&["create", &folder]).ok();
    node.run(&["cluster", "dissolve"]).ok();
    let done = node.backup(&["create", &folder, "--keep", "1"]);
    assert!(done.code == 1 && done.err.contains("the registry"), "{done:?}");
    assert_eq!(node.backup(&["list", &folder, "--json"]).ok().lines().count(), 2);
}

#[tokio::test]
async fn a_counter_is_reset_however_far_it_has_moved() {
    let (node, directory) = (TestNode::up(), tempfile::tempdir().unwrap());
    let file = directory.path().join("backup");
    node.run(&["counter", "add", "c", "-5000000000000000000"]).ok();
    node.backup(&["create", text(&file)]).ok();
    for _ in 0..2 {
        node.run(&["counter", "add", "c", "5000000000000000000"]).ok();
    }
    node.backup(&["restore", text(&file), "--store", "main", "--yes"]).ok();
    assert_eq!(node.run(&["get", "c"]).ok().trim(), "-5000000000000000000");
}

#[tokio::test]
async fn a_restored_application_does_not_take_another_ones_database() {
    let (node, directory) = (TestNode::up(), tempfile::tempdir().unwrap());
    let (file, database) = (directory.path().join("backup"), directory.path().join("shared.db"));
    let create =
        "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('pragma journal_mode=wal')";
    assert!(
        Command::new("python3").args(["-c", create]).arg(&database).status().unwrap().success()
    );
    let apply = |name: &str| {
        let definition = format!(
            "name = {name:?}\nrun = ['sleep', '3600']\n\
             database.main = {{ path = {database:?}, copies = 1 }}"
        );
        node.run_with(&["app", "apply", "-"], definition.as_bytes()).ok();
    };
    node.run(&["cluster", "init"]).ok();
    apply("old");
    let has_database = |_: &Json| {
        let created = node.backup(&["create", text(&file), "--json"]);
        created.code == 0 && created.out.contains("old/main")
    };
    node.until("the backup has the database", has_database).await;
    node.run(&["app", "remove", "old"]).ok();
    apply("new");
    let refused = node.backup(&["restore", text(&file), "--app", "old", "--yes"]).refused(4);
    assert!(refused.contains("`new`"), "{refused}");
}

#[tokio::test]
async fn an_application_does_not_start_after_an_interrupted_restore() {
    let (mut node, directory) = (TestNode::up(), tempfile::tempdir().unwrap());
    let (file, files) = (directory.path().join("backup"), node.data.join("apps/shop/files"));
    std::fs::create_dir_all(&files).unwrap();
    let mut definition = "name = 'shop'\nrun = ['sleep', '3600']\n".to_owned();
    // Each database after the first lengthens the time in which the kill interrupts the restore.
    for name in ["a", "b", "c", "d"] {
        crate::databases::python(crate::databases::WAL, &files.join(name));
        definition += &format!("database.{name} = {{ path = '{name}', copies = 1 }}\n");
    }
    node.run(&["cluster", "init"]).ok();
    node.run_with(&["app", "apply", "-"], definition.as_bytes()).ok();
    node.until_shop("it runs", |shop| shop["state"] == "ready").await;
    node.backup(&["create", text(&file)]).ok();
    let args = ["restore", text(&file), "--app", "shop", "--yes"];
    let has_begun = || {
        let mut all = std::fs::read_dir(&files).unwrap().flatten();
        all.any(|file| file.file_name().to_string_lossy().starts_with("a.aside-"))
    };
    let mut restore = node.backup_command(&args).spawn().unwrap();
    while !has_begun() && restore.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    node.kill();
    restore.wait().unwrap();
    node.start();
    let is_marked = |shop: &Json| shop["warnings"].to_string().contains("restore is unfinished");
    let is_complete = files
        .read_dir()
        .unwrap()
        .flatten()
        .any(|file| file.file_name().to_string_lossy().starts_with("d.aside-"));
    if !is_complete {
        node.until_shop("the status warns", is_marked).await;
        assert!(
            node.run(&["app", "start", "shop"])
                .refused(4)
                .contains("backup restore LOCATION --app")
        );
    }
    // The interrupted restore holds the application's lock until its lease expires.
    node.until("the restore succeeds", |_| node.backup(&args).code == 0).await;
    node.until_shop("it runs again", |shop| shop["state"] == "ready" && !is_marked(shop)).await;
}

#[tokio::test]
async fn a_running_application_never_sees_a_part_of_a_restore() {
    let mut node = TestNode::up();
    let files = node.data.join("apps/shop/files");
    std::fs::create_dir_all(&files).unwrap();
    let starts = node.data.join("starts");
    let mut definition = format!(
        "name = 'shop'\nrun = ['sh', '-c', 'echo >>{}; exec sleep 3600']\nfiles = ['uploads']\n",
        text(&starts)
    );
    let names = ["a", "b", "c", "d"];
    for name in names {
        crate::databases::python(crate::databases::WAL, &files.join(name));
        definition += &format!("database.{name} = {{ path = '{name}', copies = 1 }}\n");
    }
    node.run(&["cluster", "init"]).ok();
    node.run_with(&["app", "apply", "-"], definition.as_bytes()).ok();
    node.until_shop("it runs", |shop| shop["state"] == "ready").await;
    let restore = ["app", "restore", "shop", "--at", "1s", "--yes"];
    let is_replaced = |name: &str| {
        let mut all = std::fs::read_dir(&files).unwrap().flatten();
        all.any(|file| file.file_name().to_string_lossy().starts_with(&format!("{name}.aside-")))
    };
    let until = Instant::now() + 2 * PATIENCE;
    // The command is refused until every database has its first restore point.
    while !is_replaced("a") {
        assert!(Instant::now() < until, "no restore has begun");
        let mut command = crate::process::quorate(&node.data, &restore).spawn().unwrap();
        while !is_replaced("a") && command.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        if is_replaced("a") {
            node.kill();
        }
        command.wait().unwrap();
    }
    let is_complete = is_replaced("d");
    node.start();
    if !is_complete {
        let is_marked =
            |shop: &Json| shop["warnings"].to_string().contains("restore is unfinished");
        node.until_shop("it waits", |shop| is_marked(shop) && shop["state"] == "starting").await;
        assert_eq!(std::fs::read(&starts).unwrap().len(), 1, "it started from mixed databases");
    }
    // The command is refused while the node takes the application's lock again.
    while !crate::process::quorate(&node.data, &restore).status().unwrap().success() {
        assert!(Instant::now() < until, "the restore cannot be repeated");
    }
    node.until_shop("it runs again", |shop| shop["state"] == "ready").await;
    assert!(names.into_iter().all(is_replaced));
}
