//! An unmodified program with an SQLite database fails over to another node without losing
//! acknowledged commits.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::cluster::three;
use crate::process::{Done, TestNode};

pub(crate) mod damage;
mod defaults;
mod lifecycle;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Python program that records the rows that it finds at startup, then each row whose commit is
/// acknowledged.
const SHOP: &str = r#"
import os, sqlite3, sys
notes = os.open(sys.argv[2], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=20)
found = [number for number, in database.execute("SELECT number FROM t ORDER BY number")]
os.write(notes, f"found {os.environ['QUORATE_NODE']} {' '.join(map(str, found))}\n".encode())
number = max(found, default=0)
while True:
    number += 1
    database.execute("INSERT INTO t VALUES (?, ?)", (number, "x" * (number * 37 % 5000)))
    os.write(notes, f"told {number}\n".encode())
"#;

pub(crate) const TABLE: &str = "import sqlite3, sys
sqlite3.connect(sys.argv[1]).execute('CREATE TABLE t (number INTEGER PRIMARY KEY, text TEXT)')";
pub(crate) const WAL: &str = "import sqlite3, sys
sqlite3.connect(sys.argv[1]).execute('PRAGMA journal_mode=WAL')";

const ROWS: &str = "import sqlite3, sys
database = sqlite3.connect(sys.argv[1])
database.executemany('INSERT INTO t VALUES (?, ?)', ((number, 'x' * 2000) for number in range(1, 201)))
database.commit()";

const CHANGE: &str = "import sqlite3, sys
sqlite3.connect(sys.argv[1], isolation_level=None).execute('DELETE FROM t')";

/// Writes a definition of the program into `home`, with `copies` replicas per commit. Returns its
/// path.
pub(crate) fn definition(home: &Path, copies: u32) -> String {
    let (notes, script) = (home.join("notes"), home.join("shop.py"));
    fs::write(&script, SHOP).unwrap();
    let (script, notes) = (script.display(), notes.display());
    let run = json!(format!("exec python3 {script} \"$QUORATE_DATABASE_MAIN\" {notes}"));
    let text = format!(
        "name = \"shop\"\nrun = [\"sh\", \"-c\", {run}]\nttl = \"2s\"\nstop_within = \"1s\"\n\
         database.main = {{ path = \"main.db\", copies = {copies} }}\n"
    );
    let file = home.join("shop.toml");
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

pub(crate) fn python(script: &str, database: &Path) -> String {
    let output = Command::new("python3").args(["-c", script]).arg(database).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns whether a node's replica has released the database cleanly.
fn is_closed(node: &TestNode) -> bool {
    let record = std::fs::read_to_string(node.data.join("apps/shop/database/main/replica"));
    record.is_ok_and(|it| it.contains(r#""phase":{"closed""#))
}

/// Returns whether all three replicas are in sync.
fn all_replicas_in_sync(shop: &Json) -> bool {
    let copies = shop["databases"][0]["copies"].as_array().cloned().unwrap_or_default();
    copies.len() == 3 && copies.iter().all(|copy| copy["state"] != "behind")
}

/// Returns the path of a quarantined database, if any.
fn aside(shop: &Json) -> Option<&str> {
    let copies = shop["databases"][0]["copies"].as_array()?;
    copies.iter().find_map(|copy| copy["aside"].as_str())
}

/// The programs' records: the nodes on which they started, in order, and the acknowledged rows.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    pub(crate) begun: Vec<String>,
    pub(crate) acknowledged: BTreeSet<u64>,
}

fn read(notes: &Path) -> Notes {
    let mut read = Notes::default();
    let text = fs::read_to_string(notes).unwrap_or_default();
    for line in text.lines() {
        let mut words = line.split(' ');
        match words.next() {
            Some("found") => {
                read.begun.push(words.next().unwrap().to_owned());
                let found: BTreeSet<u64> = words.filter_map(|word| word.parse().ok()).collect();
                let lost: Vec<&u64> = read.acknowledged.difference(&found).collect();
                assert!(lost.is_empty(), "these were acknowledged, and are lost: {lost:?}");
            }
            _ => read.acknowledged.extend(words.next().and_then(|word| word.parse::<u64>().ok())),
        }
    }
    read
}

pub(crate) async fn until(
    notes: &Path,
    nodes: &[TestNode],
    what: &str,
    wanted: impl Fn(&Notes) -> bool,
) -> Notes {
    let until = Instant::now() + TIMEOUT;
    loop {
        let read = read(notes);
        if wanted(&read) {
            return read;
        }
        if Instant::now() > until {
            let logs: Vec<String> = nodes.iter().map(TestNode::log).collect();
            let progress = (read.begun, read.acknowledged.len());
            panic!("never: {what}; {progress:?}\n{}", logs.join("\n---\n"));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn failover_preserves_every_acknowledged_commit() {
    let (mut nodes, home) = (three(), tempfile::tempdir().unwrap());
    let notes = home.path().join("notes");
    // Initially only one node has the database.
    let files = nodes[1].data.join("apps/shop/files");
    fs::create_dir_all(&files).unwrap();
    python(TABLE, &files.join("main.db"));
    python(WAL, &files.join("main.db"));
    nodes[0].run(&["app", "apply", &definition(home.path(), 2)]).ok();
    let first = until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > 30).await;
    // Check only the first start: on a busy machine, a lease may expire and cause a failover.
    assert_eq!(first.begun.first(), Some(&nodes[1].id), "it begins where the database is");

    let mut before = first.begun.len();
    for _ in 0..2 {
        let holder = read(&notes).begun.last().unwrap().clone();
        let at = nodes.iter().position(|node| node.id == holder).unwrap();
        nodes[at].kill();
        let next = until(&notes, &nodes, "the program fails over", |notes| {
            notes.begun.len() > before && notes.begun.last() != Some(&holder)
        });
        before = next.await.begun.len();
        let acked = read(&notes).acknowledged.len();
        until(&notes, &nodes, "it commits there", |notes| notes.acknowledged.len() > acked + 30)
            .await;
        nodes[at].start();
    }

    // A switchover does not wait for a lease to expire.
    let holder = read(&notes).begun.last().unwrap().clone();
    nodes[0].until_shop("all have copies again", all_replicas_in_sync).await;
    let next = nodes.iter().find(|node| node.id != holder).unwrap();
    nodes[0].run(&["app", "move", "shop", &next.id]).ok();
    until(&notes, &nodes, "moved", |notes| notes.begun.last() == Some(&next.id)).await;

    // A replica that was modified externally is quarantined and restored from the others.
    let holder = next.id.clone();
    let at = nodes.iter().position(|node| node.id != holder).unwrap();
    nodes[at].kill();
    let files = nodes[at].data.join("apps/shop/files");
    python(CHANGE, &files.join("main.db"));
    nodes[at].start();
    let is_kept = |file: fs::DirEntry| file.file_name().to_string_lossy().contains(".aside-");
    let has_quarantined = |_: &Json| fs::read_dir(&files).unwrap().flatten().any(is_kept);
    nodes[at].until_shop("the modified replica is quarantined", has_quarantined).await;
    nodes[at].until_shop("it has all again", all_replicas_in_sync).await;
}

/// The primary dies and only the corrupt replica may take over, so it must be repaired from the
/// third replica.
#[tokio::test]
async fn a_corrupt_replica_is_repaired_before_it_takes_over() {
    let (mut nodes, home) = (three(), tempfile::tempdir().unwrap());
    let notes = home.path().join("notes");
    let file = |node: &TestNode| node.data.join("apps/shop/files/main.db");
    fs::create_dir_all(file(&nodes[0]).parent().unwrap()).unwrap();
    python(TABLE, &file(&nodes[0]));
    python(WAL, &file(&nodes[0]));
    nodes[0].run(&["app", "apply", &definition(home.path(), 2)]).ok();
    until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > 60).await;
    nodes[0].until_shop("all have copies", all_replicas_in_sync).await;

    let holder = read(&notes).begun.last().unwrap().clone();
    let holder = nodes.iter().position(|node| node.id == holder).unwrap();
    let (next, other) = ((holder + 1) % 3, (holder + 2) % 3);
    let damaged = File::options().write(true).open(file(&nodes[next])).unwrap();
    damaged.write_all_at(&[0; 10 * 4_096], 5 * 4_096).unwrap();
    let acked = read(&notes).acknowledged.len();
    until(&notes, &nodes, "the program makes progress", |notes| {
        notes.acknowledged.len() > acked + 10
    })
    .await;
    let is_repaired = |shop: &Json| {
        let mut entries = fs::read_dir(file(&nodes[next]).parent().unwrap()).unwrap().flatten();
        let is_kept = |file: fs::DirEntry| file.file_name().to_string_lossy().contains(".aside-");
        let is_noticed = entries.any(is_kept);
        // A write at the same moment as the replica's own shows only at the next scrub.
        if !is_noticed {
            damaged.write_all_at(&[0; 4_096], 5 * 4_096).unwrap();
        }
        is_noticed && all_replicas_in_sync(shop)
    };
    nodes[holder].until_shop("the corrupt file is quarantined and copied again", is_repaired).await;
    // On a busy machine, the lease may have ended meanwhile.
    nodes[holder].run(&["app", "move", "shop", &nodes[holder].id, "--wait"]).ok();
    nodes[holder].until_shop("all have copies after that", all_replicas_in_sync).await;
    nodes[holder].run(&["node", "cordon", &nodes[other].id]).ok();
    nodes[holder].kill();
    let id = nodes[next].id.clone();
    until(&notes, &nodes, "taken over", |notes| notes.begun.last() == Some(&id)).await;
    let acked = read(&notes).acknowledged.len();
    until(&notes, &nodes, "it commits there", |notes| notes.acknowledged.len() > acked + 10).await;
    nodes[holder].start();
    nodes[next].until_shop("all have copies again", all_replicas_in_sync).await;
}

/// The corruption changes no timestamp, so only reading the file reveals it.
#[tokio::test]
async fn corrupt_replicas_do_not_evict_the_only_intact_one() {
    let (mut nodes, home) = (three(), tempfile::tempdir().unwrap());
    let file = |node: &TestNode| node.data.join("apps/shop/files/main.db");
    fs::create_dir_all(file(&nodes[0]).parent().unwrap()).unwrap();
    for script in [TABLE, ROWS, WAL] {
        python(script, &file(&nodes[0]));
    }
    let definition = home.path().join("shop.toml");
    let text = "name = 'shop'\nrun = ['sleep', '600']\nttl = '5s'\ndatabase.main.path = 'main.db'";
    fs::write(&definition, text).unwrap();
    nodes[0].run(&["app", "apply", definition.to_str().unwrap()]).ok();
    let is_ready = |shop: &Json| shop["state"] == "ready" && all_replicas_in_sync(shop);
    nodes[0].until_shop("all replicas are in sync", is_ready).await;
    let length = |node: &TestNode| fs::metadata(file(node)).map_or(0, |file| file.len());
    let is_applied = |_: &Json| nodes.iter().all(|node| length(node) == length(&nodes[0]));
    nodes[0].until_shop("the replicas have applied the pages", is_applied).await;
    for node in &nodes[1..] {
        let damaged = File::options().write(true).open(file(node)).unwrap();
        let modified = damaged.metadata().unwrap().modified().unwrap();
        damaged.write_all_at(b"rot", 50 * 4_096 + 3_000).unwrap();
        damaged.set_modified(modified).unwrap();
    }
    nodes[0].kill();
    let is_detected = |node: &TestNode| node.log().contains("a database replica has failed");
    nodes[1].until_shop("both detect the damage", |_| nodes[1..].iter().all(is_detected)).await;
    nodes[0].start();
    nodes[0].until_shop("it runs again", is_ready).await;
}

/// After the primary is killed, its file is normally the newest. Here it is overwritten with an
/// older one.
#[tokio::test]
async fn overwriting_the_primary_with_an_older_file_loses_no_commit() {
    let (mut nodes, home) = (three(), tempfile::tempdir().unwrap());
    let notes = home.path().join("notes");
    let file = |node: &TestNode| node.data.join("apps/shop/files/main.db");
    fs::create_dir_all(file(&nodes[0]).parent().unwrap()).unwrap();
    python(TABLE, &file(&nodes[0]));
    python(WAL, &file(&nodes[0]));
    let older = home.path().join("older.db");
    fs::copy(file(&nodes[0]), &older).unwrap();
    // These rows are in the database file, not in its WAL.
    python(ROWS, &file(&nodes[0]));
    fs::write(&notes, (1..=200).map(|row| format!("told {row}\n")).collect::<String>()).unwrap();
    nodes[0].run(&["app", "apply", &definition(home.path(), 2)]).ok();
    until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > 230).await;
    // Prevent a failover.
    for other in [&nodes[1], &nodes[2]] {
        nodes[0].run(&["node", "cordon", &other.id]).ok();
    }
    let before = read(&notes).begun.len();
    nodes[0].kill();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    fs::copy(&older, file(&nodes[0])).unwrap();
    nodes[0].start();
    until(&notes, &nodes, "it begins again", |notes| notes.begun.len() > before).await;
    let acked = read(&notes).acknowledged.len();
    until(&notes, &nodes, "it commits there", |notes| notes.acknowledged.len() > acked + 10).await;
    let has_quarantined = |shop: &Json| shop.to_string().contains("main.db.aside-");
    nodes[0].until_shop("the older file is quarantined", has_quarantined).await;
}

#[tokio::test]
async fn deleting_the_wal_of_a_running_program_loses_no_commit() {
    let (nodes, home) = (three(), tempfile::tempdir().unwrap());
    let notes = home.path().join("notes");
    let file = |node: &TestNode, end| node.data.join(format!("apps/shop/files/main.db{end}"));
    fs::create_dir_all(file(&nodes[0], "").parent().unwrap()).unwrap();
    python(TABLE, &file(&nodes[0], ""));
    python(WAL, &file(&nodes[0], ""));
    nodes[0].run(&["app", "apply", &definition(home.path(), 2)]).ok();
    for deleted in [&["-wal", "-shm"][..], &["-wal"], &["-shm"]] {
        nodes[0].until_shop("all replicas are in sync", all_replicas_in_sync).await;
        let count = read(&notes).acknowledged.len();
        let before =
            until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > count + 30)
                .await;
        let primary = nodes.iter().find(|node| Some(&node.id) == before.begun.last()).unwrap();
        for end in deleted {
            fs::remove_file(file(primary, end)).unwrap();
        }
        // `until` asserts that each start found all acknowledged rows.
        until(&notes, &nodes, "it restarts", |notes| notes.begun.len() > before.begun.len()).await;
    }
}

/// Returns the rows that the program found at its last start, and the number of starts.
fn found(notes: &Path) -> (Vec<u64>, usize) {
    let text = fs::read_to_string(notes).unwrap();
    let starts: Vec<&str> = text.lines().filter(|line| line.starts_with("found")).collect();
    let rows = starts.last().into_iter().flat_map(|line| line.split(' ').skip(2));
    (rows.filter_map(|row| row.parse().ok()).collect(), starts.len())
}

async fn until_begun(notes: &Path, times: usize) -> Vec<u64> {
    let until = Instant::now() + TIMEOUT;
    while found(notes).1 < times {
        assert!(Instant::now() < until, "it does not begin again");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    found(notes).0
}

#[tokio::test]
async fn a_restore_reaches_all_replicas_and_can_be_undone() {
    let (nodes, home) = (three(), tempfile::tempdir().unwrap());
    let notes = home.path().join("notes");
    let files = nodes[0].data.join("apps/shop/files");
    fs::create_dir_all(&files).unwrap();
    python(TABLE, &files.join("main.db"));
    python(WAL, &files.join("main.db"));
    // A long TTL prevents a failover on a busy machine.
    let file = definition(home.path(), 2);
    let patient = fs::read_to_string(&file).unwrap().replace("ttl = \"2s\"", "ttl = \"30s\"");
    fs::write(&file, patient).unwrap();
    nodes[0].run(&["app", "apply", &file]).ok();
    until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > 60).await;
    let restore =
        |at: usize, more: &[&str]| nodes[at].run(&[&["app", "restore", "shop"], more].concat());
    let restored = |at: usize, more: &[&str]| {
        let done = restore(at, more);
        let logs = || nodes.iter().map(TestNode::log).collect::<Vec<_>>().join("\n---\n");
        let status = || nodes[at].run(&["app", "status", "shop"]);
        assert!(done.out.contains("shop is restored"), "{done:?}\n{:?}\n{}", status(), logs());
        assert_eq!(
            done.err.contains("the restored state is from 20"),
            more[0] == "--at",
            "{done:?}"
        );
    };
    assert!(restore(1, &["--from", &file]).refused(4).contains("runs on"));
    assert!(restore(1, &["--at", "2020-02-02 20:20"]).refused(3).contains("its history starts at"));
    assert!(restore(0, &["--at", "2020-02-02 20:20"]).refused(3).contains("its history starts at"));
    assert!(restore(0, &["--at", "2020-02-31 20:20"]).code == 2);
    assert!(restore(0, &["--from", "/no/such/file"]).refused(3).contains("No such file"));
    assert!(
        restore(0, &["--at", "0s"])
            .refused(4)
            .contains("Everything committed since then will no longer be visible")
    );
    assert_eq!(found(&notes).1, 1, "nothing was done yet");

    // On a slow machine, the history may reach the present while the command starts.
    let moment = Instant::now();
    let earlier = read(&notes).acknowledged.len();
    until(&notes, &nodes, "it commits more", |notes| notes.acknowledged.len() > earlier + 60).await;
    let acked = read(&notes).acknowledged.len() as u64;
    // A standby forwards the restore to the primary.
    restored(1, &["--at", &format!("{}s", moment.elapsed().as_secs()), "--yes"]);
    let rows = until_begun(&notes, 2).await;
    assert!((rows.len() as u64) < acked, "{rows:?}");
    // Replicas report periodically, so the status may still predate the restore.
    let is_restored = |shop: &Json| {
        shop["state"] == "ready" && all_replicas_in_sync(shop) && aside(shop).is_some()
    };
    let shop = nodes[0].until_shop("all have copies again", is_restored).await;
    nodes[0].run(&["app", "move", "shop", &nodes[1].id]).ok();
    let found_rows = until_begun(&notes, 3).await;
    assert!(found_rows.starts_with(&rows) && found_rows.is_sorted(), "{found_rows:?}");

    // The database from before the restore is quarantined and can itself be restored.
    let before = aside(&shop).unwrap();
    restored(1, &["--from", before, "--yes"]);
    assert!(until_begun(&notes, 4).await.len() as u64 >= acked);
}

#[tokio::test]
async fn a_failover_does_not_undo_a_restore_that_has_succeeded() {
    const PADDING: &str = "CREATE TABLE padding AS SELECT randomblob(8000000)";
    let (mut nodes, home) = (three(), tempfile::tempdir().unwrap());
    let (notes, backup) = (home.path().join("notes"), home.path().join("backup.db"));
    let files = nodes[0].data.join("apps/shop/files");
    fs::create_dir_all(&files).unwrap();
    for file in [&files.join("main.db"), &backup] {
        python(TABLE, file);
        python(WAL, file);
    }
    // The replicas need a moment to copy this.
    python(&WAL.replace("PRAGMA journal_mode=WAL", PADDING), &backup);
    nodes[0].run(&["app", "apply", &definition(home.path(), 2)]).ok();
    until(&notes, &nodes, "it commits", |notes| notes.acknowledged.len() > 3).await;
    nodes[0].until_shop("all have copies", all_replicas_in_sync).await;
    let restore = ["app", "restore", "shop", "--from", backup.to_str().unwrap(), "--yes"];
    // Only the primary can restore, and on a busy machine it may change between two attempts.
    let deadline = Instant::now() + TIMEOUT;
    while let Done { code: 1.., err, .. } = nodes[0].run(&restore) {
        assert!(Instant::now() < deadline, "no node restores the database: {err}");
        nodes.rotate_left(1);
    }
    nodes[0].kill();
    let runs_elsewhere = |shop: &Json| {
        let mut instances = shop["instances"].as_array().into_iter().flatten();
        instances.any(|it| it["state"] == "ready" && it["node"] != nodes[0].id.as_str())
    };
    nodes[1].until_shop("it fails over", runs_elsewhere).await;
    let has_padding = |node: &TestNode| {
        let size = |end| fs::metadata(node.data.join(format!("apps/shop/files/main.db{end}")));
        ["", "-wal"].into_iter().flat_map(size).any(|file| file.len() > 8_000_000)
    };
    assert!(nodes[1..].iter().any(has_padding));
}

#[tokio::test]
async fn database_problems_are_reported_and_block_the_start() {
    let (nodes, home) = ([TestNode::up()], tempfile::tempdir().unwrap());
    let (node, notes) = (&nodes[0], home.path().join("notes"));
    node.run(&["cluster", "init"]).ok();
    let files = node.data.join("apps/shop/files");
    fs::create_dir_all(&files).unwrap();
    let (database, proper) = (files.join("main.db"), home.path().join("proper.db"));
    fs::write(&database, "name,price\n".repeat(30)).unwrap();
    node.run(&["app", "apply", &definition(home.path(), 2)]).ok();
    let contains = |what: &'static str| move |shop: &Json| shop.to_string().contains(what);
    node.until_shop("it is no database", contains("is not an SQLite database")).await;
    assert!(node.run(&["app", "status", "shop"]).refused(1).contains("needs attention"));
    assert!(read(&notes).acknowledged.is_empty());
    python(TABLE, &proper);
    fs::rename(proper, database).unwrap();
    until(&notes, &nodes, "one node is enough", |notes| notes.acknowledged.len() > 3).await;
}
