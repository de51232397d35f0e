//! A program's connection to its database. It is in a real child process, because SQLite's locks
//! do not work within one. The simulation waits for each answer, so it stays deterministic.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use rusqlite::{Connection as Database, OpenFlags};

/// The first argument of the child process.
pub const ARGUMENT: &str = "--sqlite";

pub struct Connection(Child);

impl Connection {
    pub fn open(path: &str) -> Connection {
        let mut child = Command::new("/proc/self/exe");
        child.args([ARGUMENT, path]).stdin(Stdio::piped()).stdout(Stdio::piped());
        Connection(child.spawn().expect("the SQLite process starts"))
    }

    /// Runs a statement, and returns the integers in its first column.
    pub fn query(&mut self, sql: &str) -> Result<Vec<i64>, String> {
        let mut answer = String::new();
        writeln!(self.0.stdin.as_mut().expect("piped"), "{sql}").expect("the SQLite process runs");
        BufReader::new(self.0.stdout.as_mut().expect("piped"))
            .read_line(&mut answer)
            .expect("it answers");
        serde_json::from_str(&answer).expect("the answer is a result")
    }

    /// Closes the database in order. Dropping the connection is a crash.
    pub fn close(mut self) {
        self.0.wait().expect("the SQLite process ends with its input");
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The child process.
pub fn serve(path: &str) {
    let database = Database::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE);
    // The other side of any lock is suspended, so waiting would not help.
    let database = database
        .and_then(|database| database.busy_timeout(std::time::Duration::ZERO).map(|()| database));
    for sql in std::real::io::stdin().lines().map_while(Result::ok) {
        let rows = database.as_ref().map_err(ToString::to_string).and_then(|database| {
            let rows = || database.prepare(&sql)?.query_map([], |row| row.get(0))?.collect();
            let rows: rusqlite::Result<Vec<i64>> = rows();
            rows.map_err(|error| error.to_string())
        });
        println!("{}", serde_json::to_string(&rows).expect("integers serialise"));
    }
}

/// Creates a database without orders, which `origin` identifies.
pub fn create(path: &str, origin: i64) {
    let schema = format!(
        "PRAGMA journal_mode=WAL; CREATE TABLE orders (id INTEGER PRIMARY KEY); PRAGMA user_version={origin}"
    );
    Database::open(path)
        .and_then(|database| database.execute_batch(&schema))
        .expect("a new database");
}
