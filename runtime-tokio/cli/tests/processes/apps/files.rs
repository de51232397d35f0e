//! Replicated directories and snapshots.

use std::fs;
use std::time::UNIX_EPOCH;

use serde_json::Value as Json;

use super::Shop;
use super::commands::{alone, until_reported};
use crate::cluster::three;
use crate::databases::python;
use crate::process::TestNode;

/// Checks that each row has its file, and then stores uploads until the file `pause` exists.
const UPLOADS: &str = r#"exec python3 -c '
import os, pathlib, sqlite3, time
notes, files = open(os.environ["NOTES"], "a", 1), pathlib.Path(os.environ["QUORATE_FILES_1"])
db = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
db.executescript("PRAGMA synchronous=OFF; CREATE TABLE IF NOT EXISTS t(n)")
path, text = lambda n: files / str(n // 5) / str(n), lambda n: f"{n} " * (n * 7919 % 60000)
n = 0
for n, in db.execute("SELECT n FROM t"):
    if not path(n).exists() or path(n).read_text() != text(n): notes.write(f"missing {n}\n")
notes.write(f"found {n}\n")
while not time.sleep(0.03):
    if os.path.exists(notes.name + ".pause"): continue
    n += 1
    (files / "draft").write_text(text(n))
    path(n).parent.mkdir(exist_ok=True)
    (files / "draft").rename(path(n))
    db.execute("INSERT INTO t VALUES (?)", [n])
    notes.write(f"stored {n}\n")
'"#;

impl Shop {
    /// Returns the number of starts and of acknowledged uploads. Panics if one was lost.
    fn uploads(&self) -> (usize, u64) {
        let (mut starts, mut stored) = (0, 0);
        for line in fs::read_to_string(self.notes()).unwrap_or_default().lines() {
            match line.split_once(' ').map(|(what, n)| (what, n.parse().unwrap())) {
                Some(("stored", n)) => stored = n,
                Some(("found", n)) if n >= stored => starts += 1,
                _ => panic!("{line}, after {stored} uploads"),
            }
        }
        (starts, stored)
    }

    async fn until_more(&self, node: &TestNode) {
        let before = self.uploads().1;
        node.until_shop("it stores uploads", |_| self.uploads().1 > before + 12).await;
    }
}

#[tokio::test]
async fn no_row_refers_to_a_missing_file_after_a_failover() {
    let (mut nodes, shop) = (three(), Shop::new());
    let logo = |node: &TestNode| node.data.join("apps/shop/files/data/logo");
    fs::create_dir_all(logo(&nodes[2]).parent().unwrap()).unwrap();
    fs::write(logo(&nodes[2]), "from before").unwrap();
    let more = "ttl = '3s'\nfiles = ['data']\ndatabase.main.path = 'data/main.db'";
    nodes[0].run(&["app", "apply", &shop.file(UPLOADS, more)]).ok();
    shop.until_more(&nodes[0]).await;
    for _ in 0..3 {
        let is_whole =
            |it: &Json| it["state"] == "ready" && it.to_string().matches("in_sync").count() == 4;
        let status = nodes[0].until_shop("all are in sync", is_whole).await;
        let ready =
            status["instances"].as_array().unwrap().iter().find(|it| it["state"] == "ready");
        nodes.sort_by_key(|node| ready.unwrap()["node"] != node.id);
        assert_eq!(fs::read_to_string(logo(&nodes[0])).unwrap(), "from before");
        nodes[0].kill();
        shop.until_more(&nodes[1]).await;
        nodes[0].start();
    }
}

#[tokio::test]
async fn files_return_from_the_history_and_from_a_snapshot() {
    let (mut node, shop) = (alone(), Shop::new());
    let at = |name: &str| shop.home.path().join(name).to_str().unwrap().to_owned();
    let more = format!(
        "files = ['data']\ndatabase.main = {{ path = 'main.db', copies = 1 }}\nsnapshots = {{ to = '{}', every = '2s' }}",
        at("shared")
    );
    node.run(&["app", "apply", &shop.file(UPLOADS, &more)]).ok();
    until_reported(&node, "create or mount it").await;
    shop.until_more(&node).await;
    fs::write(at("notes.pause"), "").unwrap();
    fs::create_dir(at("shared")).unwrap();
    until_reported(&node, "snapshot_ms").await;
    // Both histories then have the final state.
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    let id = node.run(&["app", "snapshot", "create", "shop", "--json"]).ok();
    let id = serde_json::from_str::<Json>(&id).unwrap()["id"].as_str().unwrap().to_owned();
    let listed = node.run(&["app", "snapshot", "list", "shop"]).ok();
    assert!(
        listed.contains(&id) && listed.lines().count() < 8,
        "idle data is not saved again: {listed}"
    );
    for (file, options) in [(at("now.db"), &[][..]), (at("then.db"), &["--id", &id])] {
        let export =
            || node.run(&[&["app", "snapshot", "export", "shop", &file], options].concat());
        export().ok();
        assert!(export().refused(4).contains("already exists"));
        let count = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).execute('SELECT max(n) FROM t').fetchone())";
        assert_eq!(python(count, file.as_ref()).trim(), shop.uploads().1.to_string());
    }

    fs::remove_dir_all(node.data.join("apps/shop/files/data/1")).unwrap();
    let starts = shop.uploads().0;
    node.run(&["app", "restore", "shop", "--at", "5s", "--yes"]).ok();
    node.until_shop("it has checked its files", |_| shop.uploads().0 > starts).await;
    node.kill();
    let new = alone();
    fs::remove_file(at("notes.pause")).unwrap();
    new.run(&["backup", "restore", &at("shared/shop"), "--app", "shop", "--id", &id]).ok();
    shop.until_more(&new).await;
}

#[tokio::test]
async fn shipped_increments_restore_the_last_upload_when_every_machine_is_gone() {
    let (mut node, shop) = (alone(), Shop::new());
    let at = |name: &str| shop.home.path().join(name).to_str().unwrap().to_owned();
    fs::create_dir(at("shared")).unwrap();
    let more = format!(
        "files = ['data']\ndatabase.main = {{ path = 'main.db', copies = 1 }}\nsnapshots = {{ to = '{}', ship = '100ms' }}",
        at("shared")
    );
    node.run(&["app", "apply", &shop.file(UPLOADS, &more)]).ok();
    until_reported(&node, "snapshot_ms").await;
    shop.until_more(&node).await;
    // A later snapshot does not hide the increments of the scheduled one.
    node.run(&["app", "snapshot", "create", "shop"]).ok();
    shop.until_more(&node).await;
    shop.until_more(&node).await;
    fs::write(at("notes.pause"), "").unwrap();
    // The program may be in the middle of an upload.
    let mut stored = 0;
    while std::mem::replace(&mut stored, shop.uploads().1) != stored {
        let shipped = |status: &Json| status["databases"][0]["snapshot_ms"].as_u64().unwrap_or(0);
        let since_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        node.until_shop("it has shipped everything", |it| shipped(it) > since_ms).await;
    }
    node.kill();

    let (new, location) = (alone(), at("shared/shop"));
    let listed = new.run(&["backup", "list", &location]).ok();
    assert!(listed.lines().count() == 2 && listed.contains("increments up to"), "{listed}");
    new.run(&["backup", "verify", &location]).ok();
    let first = fs::read_dir(at("shared/shop/increments")).unwrap().map(|it| it.unwrap().path());
    let first = first.min().unwrap();
    fs::rename(&first, at("increment")).unwrap();
    let restore = || new.run(&["backup", "restore", &location, "--app", "shop"]);
    assert!(restore().refused(4).contains("is missing"));
    let from_manual =
        ["backup", "restore", &location, "--app", "shop", "--id", "2", "--increments"];
    assert!(new.run(&from_manual).refused(4).contains("is missing"));
    fs::rename(at("increment"), &first).unwrap();
    fs::remove_file(at("notes.pause")).unwrap();
    restore().ok();
    shop.until_more(&new).await;
}

#[tokio::test]
async fn a_program_stays_on_its_node_when_files_and_databases_are_added_or_removed() {
    let (nodes, shop) = (three(), Shop::new());
    let script = r#"d="$QUORATE_DATA/apps/shop/files/data"; mkdir -p "$d"; mktemp -p "$d"
        ls "$d" | wc -l >> "$NOTES"; exec sleep 1000"#;
    let counts = || fs::read_to_string(shop.notes()).unwrap_or_default();
    let changes = ["", "files = ['data']", "", "files = ['data']", "database.a.path = 'a.db'"];
    for (starts, more) in (1..).zip(changes) {
        let more = format!("ttl = '20s'\ndatabase.main.path = 'main.db'\n{more}");
        nodes[0].run(&["app", "apply", "--without", "data", &shop.file(script, &more)]).ok();
        let has_started =
            |it: &Json| counts().lines().count() >= starts && it["warnings"].is_null();
        nodes[0].until_shop(&more, has_started).await;
    }
    assert_eq!(counts(), "1\n2\n3\n4\n5\n");
}

/// Has no database. It appends to a large log that stays open, and publishes each file through a link.
const JOURNAL: &str = r#"exec python3 -c '
import os, time
notes = open(os.environ["NOTES"], "a", 1)
os.chdir(os.environ["QUORATE_FILES_1"])
log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
base = 5 << 20
if os.fstat(log).st_size < base: os.write(log, bytes(base))
n = os.fstat(log).st_size - base
if n and open(f"file-{n}").read() != str(n): notes.write(f"missing {n}\n")
if os.path.exists("scratch.tmp") and open("scratch.tmp").read() != os.environ["QUORATE_NODE"]: notes.write(f"replicated {n}\n")
open("scratch.tmp", "w").write(os.environ["QUORATE_NODE"])
notes.write(f"found {n}\n")
while not time.sleep(0.02):
    n += 1
    for name in "draft", f"file-{n}":
        if os.path.exists(name): os.remove(name)
    with open("draft", "w") as draft:
        os.link("draft", f"file-{n}")
        os.remove("draft")
        draft.write(str(n))
    os.write(log, b"x")
    os.fdatasync(log)
    notes.write(f"stored {n}\n")
'"#;

#[tokio::test]
async fn what_a_program_has_fsynced_survives_a_failover() {
    let (mut nodes, shop) = (three(), Shop::new());
    let more = "ttl = '3s'\nfiles = ['data']\nexclude = ['*.tmp']";
    nodes[0].run(&["app", "apply", &shop.file(JOURNAL, more)]).ok();
    shop.until_more(&nodes[0]).await;
    let is_whole =
        |it: &Json| it["state"] == "ready" && it.to_string().matches("in_sync").count() == 2;
    let status = nodes[0].until_shop("all are in sync", is_whole).await;
    let ready = status["instances"].as_array().unwrap().iter().find(|it| it["state"] == "ready");
    nodes.sort_by_key(|node| ready.unwrap()["node"] != node.id);
    nodes[1].until_shop("it could fail over", |_| nodes[1].run(&["app", "check"]).code == 0).await;
    nodes[0].kill();
    shop.until_more(&nodes[1]).await;
    assert!(shop.uploads().0 > 1);
}

#[tokio::test]
async fn a_check_fails_if_a_failover_would() {
    let (nodes, shop) = (three(), Shop::new());
    let more = "hooks.after_move = ['/nonexistent/announce']";
    nodes[0].run(&["app", "apply", &shop.file("sleep 1000", more)]).ok();
    until_reported(&nodes[0], "is missing or not executable").await;
    assert_eq!(nodes[0].run(&["app", "check", "shop"]).code, 1);
}

/// Commits to a database per tenant, which it creates and does not declare.
const TENANTS: &str = r#"exec python3 -c '
import os, sqlite3
notes = open(os.environ["NOTES"], "a", 1)
os.chdir(os.environ["QUORATE_FILES_1"])
tenants = [sqlite3.connect(f"{it}.db", isolation_level=None) for it in range(3)]
for db in tenants:
    db.executescript("""PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL; PRAGMA wal_autocheckpoint=8;
        PRAGMA cache_size=2; CREATE TABLE IF NOT EXISTS t(n, padding)""")
    if db.execute("PRAGMA integrity_check").fetchone() != ("ok",): notes.write("corrupt 0\n")
stored = sorted(n for db in tenants for n, in db.execute("SELECT n FROM t"))
n = len(stored)
notes.write(f"found {n}\n" if stored == list(range(1, n + 1)) else f"gaps {n}\n")
while True:
    n += 1
    tenants[n % 3].execute("INSERT INTO t VALUES (?, randomblob(?))", [n, n % 4 * 9000])
    notes.write(f"stored {n}\n")
'"#;

#[tokio::test]
async fn databases_in_a_replicated_directory_lose_no_commit_in_a_failover() {
    let (mut nodes, shop) = (three(), Shop::new());
    nodes[0].run(&["app", "apply", &shop.file(TENANTS, "ttl = '3s'\nfiles = ['data']")]).ok();
    shop.until_more(&nodes[0]).await;
    let is_whole = |it: &Json| {
        let text = it.to_string();
        it["state"] == "ready" && text.matches("in_sync").count() == 2 && !text.contains("declared")
    };
    let status = nodes[0].until_shop("all are in sync, without a warning", is_whole).await;
    let ready = status["instances"].as_array().unwrap().iter().find(|it| it["state"] == "ready");
    nodes.sort_by_key(|node| ready.unwrap()["node"] != node.id);
    nodes[0].kill();
    nodes[1].until_shop("it has checked its rows", |_| shop.uploads().0 > 1).await;
}

#[tokio::test]
async fn the_status_says_at_once_what_is_not_protected() {
    let (node, shop) = (alone(), Shop::new());
    let script = r#"cd "$QUORATE_FILES_1"; ln -s /etc outside
        echo 1 | dd of=state oflag=dsync; exec sleep 1000"#;
    let more = "files = ['data']\ndatabase.main = { path = 'main.db', copies = 1 }\nmax_lag = '3s'";
    node.run(&["app", "apply", &shop.file(script, more)]).ok();
    // A start has warnings of its own, which pass.
    let has_both = |it: &Json| {
        let warnings = it["warnings"].to_string();
        warnings.contains("outside") && warnings.contains("state was refused writes with O_SYNC")
    };
    let status = node.until_shop("it warns of the link and of the writes", has_both).await;
    let kinds: Vec<_> =
        status["can_lose"].as_array().unwrap().iter().map(|it| &it["kind"]).collect();
    assert_eq!(kinds, ["max_lag", "copies", "copies", "files"]);
    let text = node.run(&["app", "status", "shop"]).ok();
    assert!(text.contains("a failover can lose: the last 3s of acknowledged commits"), "{text}");
}
