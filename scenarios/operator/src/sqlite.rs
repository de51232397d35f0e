//! A program's connection to its database, in a [`Helper`].

use rusqlite::{Connection as Database, OpenFlags};

use crate::helper::{Helper, answer, receive};

/// The first argument of the child process.
pub const ARGUMENT: &str = "--sqlite";

pub struct Connection(Helper);

impl Connection {
    pub fn open(path: &str) -> Connection {
        Connection(Helper::start([ARGUMENT, path]))
    }

    /// Runs a statement, and returns the integers in its first column.
    pub fn query(&mut self, sql: &str) -> Result<Vec<i64>, String> {
        self.0.ask(&sql)
    }

    /// Closes the database in order. Dropping the connection is a crash.
    pub fn close(self) {
        self.0.finish();
    }
}

/// The child process.
pub fn serve(path: &str) {
    let database = Database::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE);
    // The other side of any lock is suspended, so waiting would not help.
    let database = database
        .and_then(|database| database.busy_timeout(std::time::Duration::ZERO).map(|()| database));
    while let Some(sql) = receive::<String>() {
        answer(&database.as_ref().map_err(ToString::to_string).and_then(|database| {
            let rows = || database.prepare(&sql)?.query_map([], |row| row.get(0))?.collect();
            let rows: rusqlite::Result<Vec<i64>> = rows();
            rows.map_err(|error| error.to_string())
        }));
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
