//! Operator actions on a replicated database: mistakes, migrations, lost disks and restores. Every
//! resulting state is recoverable.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use tempfile::TempDir;

use super::{TIMEOUT, all_replicas_in_sync, aside, is_closed, python};
use crate::cluster::three;
use crate::process::TestNode;

/// Python program that records the rows that it finds at each start.
const READER: &str = r#"
import os, sqlite3, sys, time
database = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"])
rows = [str(row) for row, in database.execute("SELECT x FROM t ORDER BY x")]
with open(sys.argv[1] + ".new", "w") as seen:
    seen.write(",".join(rows))
os.rename(sys.argv[1] + ".new", sys.argv[1])
time.sleep(600)
"#;

fn sql(path: &Path, statements: &str) {
    let script = "import sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=60)
database.executescript(sys.argv[2])
database.close()";
    let ran = Command::new("python3").args(["-c", script]).arg(path).arg(statements).status();
    assert!(ran.unwrap().success());
}

/// Creates a database with one row. Uses a rename, because a node may open the file immediately.
fn create(path: &Path, row: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let new = path.with_extension("new");
    sql(&new, &format!("PRAGMA journal_mode=WAL; CREATE TABLE t(x); INSERT INTO t VALUES ({row})"));
    fs::rename(new, path).unwrap();
}

struct ShopCluster {
    places: [TestNode; 3],
    home: TempDir,
}

impl ShopCluster {
    fn new() -> ShopCluster {
        ShopCluster { places: three(), home: tempfile::tempdir().unwrap() }
    }

    /// Starts the application from a database on the first node that contains the row 1.
    async fn started() -> ShopCluster {
        let shop = ShopCluster::new();
        create(&shop.file(0), 1);
        shop.apply("main.db");
        shop.starts_with("1").await;
        shop
    }

    fn file(&self, node: usize) -> PathBuf {
        self.places[node].data.join("apps/shop/files/main.db")
    }

    fn apply(&self, path: &str) {
        let (seen, file) = (self.home.path().join("seen"), self.home.path().join("shop.toml"));
        let run = json!(["python3", "-c", READER, seen]);
        let text = format!(
            "name = \"shop\"\nrun = {run}\nttl = \"10s\"\nstop_within = \"1s\"\ndatabase.main = {{ path = \"{path}\" }}\n"
        );
        fs::write(&file, text).unwrap();
        let given_up = ["--without", "main.db,mian.db"];
        self.places[0]
            .run(&[&["app", "apply", file.to_str().unwrap()], &given_up[..]].concat())
            .ok();
    }

    fn restore(&self, node: usize, from: &Path) {
        let from = from.to_str().unwrap();
        self.places[node].run(&["app", "restore", "shop", "--from", from, "--yes"]).ok();
    }

    async fn until(&self, what: &str, is_so: impl Fn() -> bool) {
        let until = Instant::now() + TIMEOUT;
        while !is_so() {
            let status = || self.places[1].run(&["app", "status", "shop"]);
            assert!(
                Instant::now() < until,
                "never: {what}\n{:?}\n{}",
                status(),
                self.places[1].log()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits for the next start, asserts that it found `rows`, and waits until all replicas are in
    /// sync.
    async fn starts_with(&self, rows: &str) -> Json {
        let seen = self.home.path().join("seen");
        self.until(&format!("it starts with {rows}"), || seen.exists()).await;
        assert_eq!(fs::read_to_string(&seen).unwrap(), rows);
        fs::remove_file(seen).unwrap();
        let is_settled = |shop: &Json| shop["state"] == "ready" && all_replicas_in_sync(shop);
        self.places[0].until_shop("all replicas are in sync", is_settled).await
    }

    /// Stops or removes the application, and waits until all nodes have closed the database.
    async fn end(&self, subcommand: &str) {
        self.places[0].run(&["app", subcommand, "shop"]).ok();
        self.until("the replicas are closed", || self.places.iter().all(is_closed)).await;
    }

    /// Waits until the status gives the reason `why`, and asserts that the suggested fix contains
    /// `help`.
    async fn waits(&self, node: usize, why: &str, help: &str) -> Json {
        let has_reason = |shop: &Json| shop["why"].as_str().is_some_and(|text| text.contains(why));
        let shop = self.places[node].until_shop(why, has_reason).await;
        assert!(shop["help"].as_str().unwrap().contains(help), "{shop:#}");
        assert!(!self.home.path().join("seen").exists(), "the program has started");
        shop
    }
}

#[tokio::test]
async fn a_mistyped_path_and_lost_files_have_a_way_out() {
    let shop = ShopCluster::started().await;
    shop.apply("mian.db");
    let status = shop.waits(0, "no longer exists on any node", "correct `path`").await;
    let copies = status["databases"][0]["copies"].as_array().unwrap();
    assert!(copies.iter().all(|copy| copy["state"] == "behind"), "{status:#}");
    shop.apply("main.db");
    assert_eq!(aside(&shop.starts_with("1").await), None);

    shop.end("stop").await;
    (0..3).for_each(|node| fs::remove_file(shop.file(node)).unwrap());
    shop.places[0].run(&["app", "start", "shop"]).ok();
    shop.waits(0, "no longer exists on any node", "app restore shop --from").await;
    let backup = shop.home.path().join("backup.db");
    create(&backup, 2);
    shop.restore(2, &backup);
    shop.starts_with("2").await;

    // Starting over under the same name needs no command.
    shop.end("remove").await;
    (0..3).for_each(|node| fs::remove_file(shop.file(node)).unwrap());
    create(&shop.file(1), 3);
    shop.apply("main.db");
    shop.starts_with("3").await;
}

#[tokio::test]
async fn a_change_while_the_application_is_stopped_is_never_discarded() {
    let shop = ShopCluster::started().await;
    let start = || drop(shop.places[0].run(&["app", "start", "shop"]).ok());
    // Change the database on a node that was not the primary.
    shop.end("stop").await;
    sql(&shop.file(2), "INSERT INTO t VALUES (2)");
    start();
    assert_eq!(aside(&shop.starts_with("1,2").await), None);

    shop.end("stop").await;
    let other = shop.home.path().join("other.db");
    create(&other, 7);
    fs::copy(&other, shop.file(1)).unwrap();
    start();
    shop.waits(0, "was replaced by another file", "app restore shop --from").await;
    fs::remove_file(shop.file(1)).unwrap();
    shop.starts_with("1,2").await;

    shop.end("stop").await;
    sql(&shop.file(0), "INSERT INTO t VALUES (3)");
    sql(&shop.file(1), "INSERT INTO t VALUES (4)");
    start();
    shop.waits(0, "was changed on several nodes", "app restore shop --from").await;
    shop.restore(1, &shop.file(1));
    shop.starts_with("1,2,4").await;
}

/// The node answers the watchdog in the same way whether its replica is deposed or lost. A loss can be arranged
/// while the lease still runs, so that the program lives to see the answer.
#[tokio::test]
async fn a_commit_that_its_replica_cannot_replicate_fails() {
    const WRITER: &str = r#"
import os, pathlib, signal, sqlite3, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
home = pathlib.Path(sys.argv[1])
database = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
(home / "seen").write_text("1")
while not (home / "go").exists():
    time.sleep(0.02)
try:
    database.execute("INSERT INTO t VALUES (2)")
    (home / "acknowledged").touch()
except sqlite3.Error:
    (home / "refused").touch()
time.sleep(600)
"#;
    let shop = ShopCluster::new();
    let home = shop.home.path();
    create(&shop.file(0), 1);
    let run = json!(["python3", "-c", WRITER, home]);
    let settings = "ttl = \"60s\"\nstop_within = \"60s\"\ndatabase.main.path = \"main.db\"";
    fs::write(home.join("shop.toml"), format!("name = \"shop\"\nrun = {run}\n{settings}")).unwrap();
    shop.places[0].run(&["app", "apply", home.join("shop.toml").to_str().unwrap()]).ok();
    shop.places[0]
        .until_shop("it is in sync", |it| it["state"] == "ready" && all_replicas_in_sync(it))
        .await;
    let standbys = shop.places[1..].iter().map(|it| it.pid().to_string());
    assert!(Command::new("kill").arg("-STOP").args(standbys).status().unwrap().success());
    fs::write(home.join("go"), "").unwrap();
    let wal = shop.file(0).with_extension("db-wal");
    let length = || fs::metadata(&wal).map_or(0, |it| it.len());
    shop.until("the commit is in the gate", || length() > 4_096).await;
    fs::remove_file(&wal).unwrap();
    let has = |name| home.join(name).exists();
    shop.until("it has ended", || has("acknowledged") || has("refused")).await;
    assert!(has("refused"), "a commit that only the primary had was acknowledged");
}

#[tokio::test]
async fn a_declared_migration_is_verified_and_undone_if_it_fails() {
    let shop = ShopCluster::started().await;
    let migrate = |node: usize, statements: &str, then: &str| {
        let script = format!(
            "import os, sqlite3, sys; path = os.environ['QUORATE_DATABASE_MAIN']
database = sqlite3.connect(path); database.executescript(sys.stdin.read()); database.close(); {then}"
        );
        let words = ["app", "migrate", "shop", "--", "python3", "-c", &script];
        shop.places[node].run_with(&words, statements.as_bytes())
    };
    assert!(migrate(0, "", "").err.contains("app stop shop"));
    shop.end("stop").await;
    assert!(migrate(1, "", "").err.contains("which has its latest commits"));
    assert_eq!(migrate(0, "", "sys.exit(3)").code, 3);
    let beside = fs::read_dir(shop.file(0).parent().unwrap()).unwrap().flatten();
    assert!(!beside.map(|it| it.file_name()).any(|it| it.to_string_lossy().contains(".aside-")));
    assert_eq!(migrate(0, "DELETE FROM t", "sys.exit(3)").code, 3);
    assert!(migrate(0, "", "os.remove(path)").err.contains("missing or corrupt"));
    // Without the declaration, a new file in its place would need the operator's choice.
    let replace = "import shutil; os.rename(shutil.copy(path, path + '.new'), path)";
    migrate(0, "INSERT INTO t VALUES (2)", replace).ok();
    migrate(0, "INSERT INTO t VALUES (3)", "").ok();
    // No other node may start without the migration.
    let set = shop.places[0].run(&["reg", "get", ".quorate/app/shop/db/main"]).out;
    assert_eq!(serde_json::from_str::<Json>(&set).unwrap()["members"], json!([shop.places[0].id]));
    shop.places[0].run(&["app", "start", "shop"]).ok();
    shop.starts_with("1,2,3").await;

    shop.end("stop").await;
    let file = fs::File::options().write(true).open(shop.file(0)).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"rot", 5_000).unwrap();
    file.set_modified(modified).unwrap();
    assert!(migrate(0, "INSERT INTO t VALUES (4)", "").err.contains("is damaged"));
}

#[tokio::test]
async fn a_migration_whose_node_is_lost_is_undone_by_a_restore_elsewhere() {
    let mut shop = ShopCluster::started().await;
    shop.end("stop").await;
    let stopped = Instant::now();
    shop.places[0].run(&["app", "migrate", "shop", "--", "true"]).ok();
    shop.places[0].kill();
    let other = &shop.places[1];
    other.until_shop("there is a majority", |it| it["state"] == "stopped").await;
    let ago = format!("{}ms", stopped.elapsed().as_millis());
    other.run(&["app", "restore", "shop", "--at", &ago, "--yes"]).ok();
    other.run(&["app", "start", "shop"]).ok();
    let seen = shop.home.path().join("seen");
    shop.until("it starts", || seen.exists()).await;
    assert_eq!(fs::read_to_string(seen).unwrap(), "1");
}

#[tokio::test]
async fn the_state_before_a_change_by_hand_stays_in_the_history() {
    let shop = ShopCluster::started().await;
    let run = |statement: &str| {
        let script = format!(
            "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript('{statement}')"
        );
        assert!(
            Command::new("python3")
                .args(["-c", &script])
                .arg(shop.file(0))
                .status()
                .unwrap()
                .success()
        );
    };
    // The next periodic restore point is seconds away.
    run("INSERT INTO t VALUES (2)");
    shop.end("stop").await;
    let stopped = Instant::now();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    run("DELETE FROM t WHERE rowid > 1");
    shop.places[0].run(&["app", "start", "shop"]).ok();
    shop.starts_with("1").await;
    shop.end("stop").await;
    let ago = format!("{}ms", stopped.elapsed().as_millis());
    shop.places[0].run(&["app", "restore", "shop", "--at", &ago, "--yes"]).ok();
    shop.places[0].run(&["app", "start", "shop"]).ok();
    shop.starts_with("1,2").await;
}

#[tokio::test]
async fn a_node_whose_directory_was_emptied_does_not_lead_with_another_file() {
    let mut shop = ShopCluster::started().await;
    // Only the first node may run it, and it returns with a new database.
    shop.end("stop").await;
    for other in &shop.places[1..] {
        shop.places[0].run(&["node", "cordon", &other.id]).ok();
    }
    shop.places[0].kill();
    fs::remove_dir_all(shop.places[0].data.join("apps/shop")).unwrap();
    create(&shop.file(0), 9);
    shop.places[2].kill();
    shop.places[0].start();
    shop.places[1].until_shop("there is a majority", |it| it["state"] == "stopped").await;
    shop.places[1].run(&["app", "start", "shop"]).ok();
    let seen = shop.home.path().join("seen");
    shop.until("it starts", || seen.exists()).await;
    assert_eq!(fs::read_to_string(seen).unwrap(), "1");
}

#[tokio::test]
async fn a_restore_needs_no_running_program_and_replicas_keep_owner_and_mode() {
    let shop = ShopCluster::new();
    // No database is created while a member that may have one is down.
    let mut absent = TestNode::up();
    shop.places[0].admit(&absent);
    shop.places[0].run(&["cluster", "add", &absent.id]).ok();
    shop.places[0].run(&["node", "cordon", &absent.id]).ok();
    absent.terminate();
    shop.apply("data/main.db");
    shop.waits(0, "does not exist", "PRAGMA journal_mode=WAL").await;
    let is_explained = |shop: &Json| shop["databases"].to_string().contains("may have it");
    shop.places[0].until_shop("the status names that member", is_explained).await;
    let file = |node: usize| shop.places[node].data.join("apps/shop/files/data/main.db");
    let directory = |node: usize| file(node).parent().unwrap().to_owned();
    assert!(directory(0).is_dir() || directory(1).is_dir() || directory(2).is_dir());

    // The backup's last commit is in its WAL, and its path is a symlink.
    let (backup, latest) = (shop.home.path().join("monday.db"), shop.home.path().join("latest.db"));
    create(&backup, 1);
    let crash = "import os, sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.execute('INSERT INTO t VALUES (2)')
os._exit(0)";
    python(crash, &backup);
    symlink(&backup, &latest).unwrap();
    shop.restore(1, &latest);
    shop.starts_with("1,2").await;

    // Only root can change a file's owner.
    let user = fs::metadata(&backup).unwrap().uid();
    let user = if user == 0 { 65_534 } else { user };
    for (path, mode) in [(file(1), 0o660), (directory(1), 0o770)] {
        chown(&path, Some(user), None).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    let of = |path: PathBuf| fs::metadata(path).map(|it| (it.uid(), it.mode() & 0o777)).unwrap();
    let has = |node| (of(file(node)), of(directory(node))) == ((user, 0o660), (user, 0o770));
    shop.until("replicas have owner and mode", || (0..3).all(has)).await;

    // The commit is too large for a message, so replicas compare pages. They are behind, not
    // diverged.
    sql(&file(1), "CREATE TABLE large AS SELECT zeroblob(3000000)");
    let is_copied = |node| fs::metadata(file(node)).unwrap().len() > 3_000_000;
    shop.until("it is copied", || is_copied(0) && is_copied(2)).await;
    for node in 0..3 {
        let mut names = fs::read_dir(directory(node)).unwrap().map(|it| it.unwrap().file_name());
        assert!(!names.any(|name| name.to_string_lossy().contains("aside")));
    }

    shop.end("stop").await;
    create(&backup.with_file_name("tuesday.db"), 5);
    shop.restore(2, &backup.with_file_name("tuesday.db"));
    assert!(has(2) && shop.places[0].shop()["state"] == "stopped");
    shop.places[0].run(&["app", "start", "shop"]).ok();
    shop.starts_with("5").await;
    assert!((0..3).all(has));
}
