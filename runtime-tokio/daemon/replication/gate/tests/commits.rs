//! Tests that an unmodified SQLite program has no commit acknowledged before it is in a backup.
#![cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use quorate_database::{Capture, Folder, Reach, To};
use quorate_gate::{CommitGate, Databases, Flush, Gate, Held};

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

/// A program behind a gate whose barrier the test operates. It runs each line of its input on a new
/// thread, and then prints `done`.
struct Obedient {
    child: Child,
    lines: io::Lines<BufReader<std::process::ChildStdout>>,
    /// Has a message when a barrier has begun.
    barriers: Receiver<Sender<io::Result<()>>>,
    flushes: Receiver<Flush>,
}

impl Obedient {
    fn start(database: &Path) -> Obedient {
        let script = "import os, signal, socket, sqlite3, subprocess, sys, threading
signal.alarm(60)
os.chdir(os.path.dirname(sys.argv[1]))
def insert(number): sqlite3.connect('main.db', isolation_level=None).execute(f'INSERT INTO t VALUES ({number})')
def run(line):
    try: exec(line, globals())
    except sqlite3.Error as error: os.write(1, f'{error}\\n'.encode())
    else: os.write(1, b'done\\n')
other = sqlite3.connect('main.db')
other.execute('SELECT * FROM t').fetchall()
for line in sys.stdin: threading.Thread(target=run, args=[line]).start()";
        let mut command = python(database, script);
        let databases = Databases::open(&[database.to_owned()]).unwrap();
        let start = || command.stdin(Stdio::piped()).spawn().unwrap();
        let (mut gate, mut child) = CommitGate::around(databases, start).unwrap();
        let (begin, barriers) = channel();
        gate.set_barrier(move || {
            let (end, outcome) = channel();
            begin.send(end).map_err(|_| io::ErrorKind::BrokenPipe)?;
            outcome.recv().map_err(io::Error::other)?
        });
        let (report, flushes) = channel();
        thread::spawn(move || {
            while let Ok(Some(commit)) = gate.next() {
                commit.flush().into_iter().for_each(|it| drop(report.send(it.clone())));
                commit.go_on();
            }
        });
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Obedient { child, lines, barriers, flushes }
    }

    fn begin(&mut self, line: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    fn result(&mut self) -> String {
        self.lines.next().expect("the program hangs").unwrap()
    }

    /// Runs a line to its end, and lets every barrier pass meanwhile.
    fn run(&mut self, line: &str) {
        self.waits_in(line);
    }

    /// Like `run`, and returns whether there was a barrier.
    fn waits_in(&mut self, line: &str) -> bool {
        self.begin(line);
        let Obedient { lines, barriers, .. } = self;
        let mut has_waited = false;
        thread::scope(|scope| {
            let result = scope.spawn(|| lines.next().unwrap().unwrap());
            while !result.is_finished() {
                for end in barriers.try_iter() {
                    has_waited = true;
                    end.send(Ok(())).unwrap();
                }
                thread::yield_now();
            }
            assert_eq!(result.join().unwrap(), "done");
        });
        has_waited
    }
}

impl Drop for Obedient {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

#[test]
fn only_a_commit_waits_for_the_barrier() {
    let setup = fixture();
    let mut program = Obedient::start(&setup.database);
    program.run("insert(1)");
    program.begin("insert(2)");
    let end = program.barriers.recv().unwrap();
    for line in [
        "a, b = socket.socketpair(); os.write(a.fileno(), bytes(4096)); os.write(a.fileno(), b'x' * 24)",
        "log = os.open('log', os.O_WRONLY | os.O_CREAT); os.write(log, bytes(4096)); os.ftruncate(log, 1)",
        "assert sqlite3.connect('main.db').execute('SELECT * FROM t').fetchall() == [(1,)]",
    ] {
        program.begin(line);
        assert_eq!(program.result(), "done");
    }
    end.send(Err(io::ErrorKind::Other.into())).unwrap();
    assert_eq!(program.result(), "disk I/O error");
    drop(program);
    assert_eq!(rows(&setup.database), 1);
}

/// Keeps the WAL's last frame as `header` and `page`, and its offset as `at`.
const LAST_FRAME: &str = "wal = os.open('main.db-wal', os.O_RDWR); at = os.fstat(wal).st_size - 4120; \
    header = os.pread(wal, 24, at); page = os.pread(wal, 4096, at + 24)";

/// The two orders of SQLite's versions, over what an earlier frame may have left.
#[test]
fn a_commit_waits_in_the_second_write_of_its_last_frame() {
    let setup = fixture();
    let mut program = Obedient::start(&setup.database);
    program.run("insert(1)");
    program.run(LAST_FRAME);
    let header = "os.pwrite(wal, header, at)";
    let page = "os.pwrite(wal, page, at + 24)";
    let nothing = "bytes(24)";
    let before_a_restart = "header[:8] + b'old salt' + header[16:]";
    let blank = "header[:8] + bytes(16)";
    for leftover in [nothing, before_a_restart, blank] {
        for [first, second] in [[header, page], [page, header]] {
            program.run(&format!("os.pwrite(wal, {leftover} + b'x' * 4096, at)"));
            assert!(!program.waits_in(first), "{first} over {leftover}");
            assert!(program.waits_in(second), "{second} over {leftover}");
        }
    }
}

#[test]
fn an_undeclared_commit_is_reported_in_the_second_write_of_its_last_frame() {
    let setup = fixture();
    let mut program = Obedient::start(&setup.database);
    program.run("insert(1)");
    program.run(LAST_FRAME);
    program.run("open('other.db-wal', 'wb').write(open('main.db-wal', 'rb').read())");
    program.run("wal = os.open('other.db-wal', os.O_RDWR)");
    let header = "os.pwrite(wal, header, at)";
    let page = "os.pwrite(wal, page, at + 24)";
    for [first, second] in [[header, page], [page, header]] {
        program.run("os.pwrite(wal, header[:8] + b'old salt' + header[16:] + b'x' * 4096, at)");
        for (write, commits) in [(first, 0), (second, 1)] {
            program.run(write);
            let reported = program.flushes.try_iter().filter(|it| matches!(it, Flush::Commit(_)));
            assert_eq!(reported.count(), commits, "{write}");
        }
    }
}

/// Starts a program that has the write lock, with helpers that write the `n`th frame after the last
/// commit. Its headers have no checksum, as in a transaction that has overwritten its own frames.
fn in_a_transaction(setup: &Fixture) -> (Obedient, Capture) {
    let mut program = Obedient::start(&setup.database);
    program.run("insert(1)");
    program.run(LAST_FRAME);
    let capture = Capture::open(&setup.database, &setup.folder).unwrap();
    for line in [
        "db = sqlite3.connect('main.db', check_same_thread=False); db.execute('BEGIN IMMEDIATE')",
        "def put_header(n, is_commit): \
         assert os.pwrite(wal, header[:8 if is_commit else 4].ljust(24, b'\\0'), at + 4120 * n) == 24",
        "def put_page(n, byte): os.pwrite(wal, byte * 4096, at + 4120 * n + 24)",
    ] {
        program.run(line);
    }
    (program, capture)
}

/// A capture may run at any time, for example because a checkpoint is blocked.
#[test]
fn a_commit_without_a_checksum_is_not_captured_before_its_page() {
    let setup = fixture();
    let (mut program, mut capture) = in_a_transaction(&setup);
    assert!(!program.waits_in("put_page(1, b'x'); put_header(1, True)"));
    assert!(capture.poll(Reach::Written).unwrap().is_none(), "a stale page was captured");
    assert!(program.waits_in("put_page(1, b'y')"));
    assert!(capture.poll(Reach::Written).unwrap().is_some());
}

#[test]
fn an_abandoned_commit_without_a_checksum_does_not_end_the_next_transaction() {
    let header_first = "put_header(2, True); put_page(2, b'x')";
    let page_first = "put_page(2, b'x'); put_header(2, True)";
    for last_frame in [header_first, page_first] {
        let setup = fixture();
        let (mut program, mut capture) = in_a_transaction(&setup);
        program.run("put_header(1, False); put_page(1, b'x')");
        program.run(last_frame);
        // The writer dies, and the next one spills pages over its frames.
        for spill in ["put_page(1, b'y'); put_header(1, False)", "put_page(2, b'y')"] {
            assert!(!program.waits_in(spill), "{spill} after {last_frame}");
            let is_captured = capture.poll(Reach::Written).unwrap().is_some();
            assert!(!is_captured, "{spill} after {last_frame} was captured as a commit");
        }
    }
}

#[test]
fn a_writer_that_is_killed_in_the_barrier_does_not_overwrite_the_next() {
    let setup = fixture();
    let mut program = Obedient::start(&setup.database);
    program.run("insert(1)");
    program.run(
        r#"doomed = subprocess.Popen([sys.executable, '-c', "import sqlite3; input(); sqlite3.connect('main.db', isolation_level=None).execute('INSERT INTO t VALUES (2)')"], stdin=-1)"#,
    );
    program.begin("os.write(doomed.stdin.fileno(), b'\\n')");
    assert_eq!(program.result(), "done");
    let end = program.barriers.recv().unwrap();
    // The next writer's frames spill into the WAL, where the first one's commit would have been.
    program.begin(
        "doomed.kill(); doomed.wait(); db = sqlite3.connect('main.db', isolation_level=None, check_same_thread=False); \
         db.execute('PRAGMA cache_size=1'); db.execute('BEGIN'); \
         db.executemany('INSERT INTO t VALUES (?)', [[it] for it in range(10, 20_010)])",
    );
    assert_eq!(program.result(), "done");
    let wal = || fs::read(setup.database.with_extension("db-wal")).unwrap();
    let before = wal();
    end.send(Ok(())).unwrap();
    program.begin("os.fsync(os.open('main.db-wal', os.O_RDONLY))");
    program.barriers.recv().unwrap().send(Ok(())).unwrap();
    assert_eq!(program.result(), "done");
    assert!(wal() == before, "the WAL has changed");
    program.run("db.execute('COMMIT')");
    drop(program);
    assert_eq!(rows(&setup.database), 20_001);
}

#[test]
fn opening_a_file_for_synchronous_writes_is_reported() {
    let setup = fixture();
    let home = setup.directory.path().canonicalize().unwrap();
    let mut program = Obedient::start(&setup.database);
    program.run(
        "os.mkdir('d'); os.open('plain', os.O_WRONLY | os.O_CREAT); os.open('plain', os.O_DSYNC)",
    );
    for (arguments, path) in [
        ("'d/../meta', os.O_DSYNC | write", "meta"),
        ("os.path.abspath('d/journal'), os.O_SYNC | write", "d/journal"),
        ("'index', os.O_DSYNC | write, dir_fd=os.open('d', os.O_RDONLY)", "d/index"),
    ] {
        program.run(&format!("write = os.O_RDWR | os.O_CREAT; os.open({arguments})"));
        let path = home.join(path);
        let parent = path.parent().unwrap().metadata().unwrap();
        let expected = Flush::Untracked {
            access: quorate_gate::Access::SynchronousWrite,
            directory: (parent.dev(), parent.ino()),
            path,
        };
        assert_eq!(program.flushes.recv().unwrap(), expected);
    }
}
