//! The test program whose database is captured: Python's `sqlite3`, which is unaware of the
//! capture.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use std::{io, thread};

use quorate_database::{Folder, To};
use tempfile::TempDir;

/// A timeout that is long enough for any step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A database, and a folder for its changes.
pub(crate) struct Fixture {
    pub(crate) directory: TempDir,
    pub(crate) database: PathBuf,
    pub(crate) folder: Folder,
}

impl Fixture {
    pub(crate) fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let database = directory.path().join("main.db");
        let folder = Folder::open(&directory.path().join("backup")).unwrap();
        Fixture { directory, database, folder }
    }

    /// Creates the fixture, and a program that has initialized the database.
    pub(crate) fn with_program() -> (Fixture, Program) {
        let fixture = Fixture::new();
        let mut program = fixture.program();
        assert_eq!(program.sql("PRAGMA journal_mode=WAL"), "wal");
        program.sql("CREATE TABLE t (number INTEGER PRIMARY KEY, text TEXT)");
        (fixture, program)
    }

    /// Starts a program.
    pub(crate) fn program(&self) -> Program {
        Program::start(&self.database)
    }

    /// Restores the state `to` from the folder, and returns a summary of its rows.
    pub(crate) fn restored(&self, to: To) -> String {
        let path = self.directory.path().join("restored.db");
        self.folder.restore(to, &path).unwrap();
        let summary = Program::start(&path).summary();
        for end in ["", "-wal", "-shm"] {
            let _ = std::fs::remove_file(format!("{}{end}", path.display()));
        }
        summary
    }
}

/// A running program. It is killed when it is dropped, as by `kill -9`.
pub(crate) struct Program {
    child: Child,
    input: Option<ChildStdin>,
    answers: Receiver<String>,
}

impl Program {
    pub(crate) fn start(database: &Path) -> Program {
        Program::with_lock_timeout(database, "30")
    }

    /// Starts a program with a lock timeout of `timeout` seconds.
    pub(crate) fn with_lock_timeout(database: &Path, timeout: &str) -> Program {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/program.py");
        let mut child = Command::new("python3")
            .arg(script)
            .arg(database)
            .arg(timeout)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (sender, answers) = channel();
        let output = io::BufReader::new(child.stdout.take().unwrap());
        thread::spawn(move || {
            let lines = io::BufRead::lines(output).map_while(Result::ok);
            lines.take_while(|line| sender.send(line.clone()).is_ok()).for_each(drop);
        });
        let mut program = Program { input: child.stdin.take(), child, answers };
        // These tests do not need the program's commits to be durable.
        program.sql("PRAGMA synchronous=OFF");
        program
    }

    /// Sends a command without waiting for its result.
    pub(crate) fn begin(&mut self, line: &str) {
        writeln!(self.input.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Returns the program's next line of output, if one is available.
    pub(crate) fn try_answer(&mut self) -> Option<String> {
        self.answers.recv_timeout(Duration::from_millis(1)).ok()
    }

    /// Waits for the program's next line of output.
    pub(crate) fn answer(&mut self) -> String {
        self.answers.recv_timeout(TIMEOUT).unwrap()
    }

    pub(crate) fn sql(&mut self, sql: &str) -> String {
        self.begin(sql);
        self.answer()
    }

    /// Inserts rows, with one commit per row.
    pub(crate) fn write(&mut self, first: u64, count: u64) {
        self.begin(&format!("write {first} {count}"));
        (first..first + count).for_each(|number| assert_eq!(self.answer(), number.to_string()));
    }

    /// Runs SQLite's integrity check, and returns the row count and the column sums.
    pub(crate) fn summary(&mut self) -> String {
        assert_eq!(self.sql("PRAGMA integrity_check"), "ok");
        self.sql("SELECT count(*), coalesce(sum(number), 0), coalesce(sum(length(text)), 0) FROM t")
    }

    /// Lets the program exit normally, closing its connection.
    pub(crate) fn quit(mut self) {
        drop(self.input.take());
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
