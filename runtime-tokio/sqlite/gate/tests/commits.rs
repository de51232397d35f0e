//! Tests that an unmodified SQLite program has no commit acknowledged before it is in a backup.
#![cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use quorate_database::{Capture, Folder, Reach, To};
use quorate_gate::{Gate, Held};

/// A script that commits one row at a time and prints each row's number.
const WRITER: &str = "
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=20)
for number in range(int(sys.argv[2]), 1_000_000):
    try:
        database.execute('INSERT INTO t VALUES (?)', (number,))
    except sqlite3.Error as error:
        print(error, flush=True)
        break
    print(number, flush=True)
";

fn python(database: &Path, script: &str) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(database).stdout(Stdio::piped());
    command
}

fn rows(database: &Path) -> u64 {
    let count = "import sqlite3, sys; d = sqlite3.connect(sys.argv[1])
print(d.execute('PRAGMA integrity_check').fetchone()[0], d.execute('SELECT count(*) FROM t').fetchone()[0])";
    let output = python(database, count).stderr(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let rows = text.trim().strip_prefix("ok ").and_then(|rows| rows.parse().ok());
    rows.unwrap_or_else(|| panic!("{text}{}", String::from_utf8_lossy(&output.stderr)))
}

struct Fixture {
    directory: tempfile::TempDir,
    database: PathBuf,
    folder: Folder,
}

fn fixture() -> Fixture {
    let directory = tempfile::tempdir().unwrap();
    let database = directory.path().join("main.db");
    let made = "import sqlite3, sys; d = sqlite3.connect(sys.argv[1])
d.execute('PRAGMA journal_mode=WAL'); d.execute('CREATE TABLE t (number INTEGER PRIMARY KEY)')";
    assert!(python(&database, made).status().unwrap().success());
    let folder = Folder::open(&directory.path().join("backup")).unwrap();
    Fixture { directory, database, folder }
}

/// Starts the writer behind a gate. Also returns a channel with its output lines.
fn writer(database: &Path, first: usize) -> (Gate, Child, Receiver<String>) {
    let start = || python(database, WRITER).arg(first.to_string()).spawn().unwrap();
    let (gate, child) = Gate::around(start).unwrap();
    let mut child = child;
    let (sender, lines) = channel();
    let output = BufReader::new(child.stdout.take().unwrap());
    thread::spawn(move || {
        output.lines().map_while(Result::ok).all(|line| sender.send(line).is_ok())
    });
    (gate, child, lines)
}

fn is_wal(held: &Held, database: &Path) -> bool {
    let log = fs::metadata(database.with_extension("db-wal"));
    held.file().is_ok_and(|file| log.is_ok_and(|log| log.ino() == file.ino()))
}

#[test]
fn every_acknowledged_commit_is_in_the_backup() {
    let setup = fixture();
    let mut acknowledged = 0;
    // The first fsyncs are of the empty WAL and of its directory.
    for (round, last) in [3, 4, 9].into_iter().enumerate() {
        let mut capture = Capture::open(&setup.database, &setup.folder).unwrap();
        let (gate, mut child, lines) = writer(&setup.database, 1 + 1_000 * round);
        let mut syncs = 0;
        while let Some(held) = gate.next().unwrap() {
            // Every earlier commit was acknowledged before this fsync. Now simulate the loss of
            // both machines.
            if syncs == last {
                child.kill().unwrap();
                break;
            }
            if is_wal(&held, &setup.database) {
                while let Some(change) = capture.poll(Reach::Written).unwrap() {
                    setup.folder.add(&change).unwrap();
                }
            }
            held.go_on();
            syncs += 1;
        }
        drop(gate);
        child.wait().unwrap();
        acknowledged += lines.iter().filter(|line| line.parse::<u64>().is_ok()).count();
        let copy = setup.directory.path().join(format!("copy-{round}.db"));
        setup.folder.restore(To::Newest, &copy).unwrap();
        let row_count = rows(&copy);
        assert!(
            row_count >= acknowledged as u64,
            "{row_count} rows exist, but {acknowledged} were acknowledged"
        );
        assert_eq!(capture.counts().compared, 0);
    }
    assert!(acknowledged > 6, "only {acknowledged} commits were acknowledged");
}

#[test]
fn a_blocked_commit_is_invisible_and_a_refused_one_fails() {
    let setup = fixture();
    let (gate, mut child, lines) = writer(&setup.database, 1);
    let mut syncs = 0;
    while let Some(held) = gate.next().unwrap() {
        syncs += 1;
        if syncs <= 4 {
            held.go_on();
            continue;
        }
        // Check only once, because the program fsyncs again when it closes the database.
        if syncs == 5 {
            let before = rows(&setup.database);
            assert!(before > 0 && lines.try_iter().count() as u64 <= before);
            assert_eq!(rows(&setup.database), before, "the blocked commit stays invisible");
        }
        held.refuse();
    }
    assert!(child.wait().unwrap().success());
    assert_eq!(lines.iter().last().unwrap(), "disk I/O error");
}

/// A commit fails after it was saved, and other commits follow. The saved commit must be reverted.
#[test]
fn a_commit_that_failed_does_not_stay_in_the_backup() {
    let setup = fixture();
    let mut capture = Capture::open(&setup.database, &setup.folder).unwrap();
    let save = |capture: &mut Capture| {
        while let Some(change) = capture.poll(Reach::Written).unwrap() {
            setup.folder.add(&change).unwrap();
        }
    };
    // Keep another connection open, so that SQLite does not recover the WAL.
    let waits = "import sqlite3, sys; d = sqlite3.connect(sys.argv[1]); d.execute('SELECT * FROM t').fetchall(); sys.stdin.read()";
    let mut other = python(&setup.database, waits).stdin(Stdio::piped()).spawn().unwrap();
    let (gate, mut child, lines) = writer(&setup.database, 1);
    let mut syncs = 0;
    while let Some(held) = gate.next().unwrap() {
        save(&mut capture);
        syncs += 1;
        if syncs < 6 { held.go_on() } else { held.refuse() }
    }
    child.wait().unwrap();
    let acknowledged = lines.iter().filter(|line| line.parse::<u64>().is_ok()).count();
    assert!(acknowledged > 0);
    let insert = "import sqlite3, sys; d = sqlite3.connect(sys.argv[1], isolation_level=None)
d.execute('INSERT INTO t VALUES (5000)'); d.execute('INSERT INTO t VALUES (5001)')";
    assert!(python(&setup.database, insert).status().unwrap().success());
    save(&mut capture);
    let copy = setup.directory.path().join("copy.db");
    setup.folder.restore(To::Newest, &copy).unwrap();
    assert_eq!(rows(&copy), rows(&setup.database));
    drop(other.stdin.take());
    other.wait().unwrap();
}
