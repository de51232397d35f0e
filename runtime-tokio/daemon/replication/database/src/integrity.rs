//! Finds corrupt pages, with SQLite's own check.

use std::path::Path;

use rusqlite::{Connection, ErrorCode, OpenFlags};

/// Returns the first structural defect of the database at `path`, if it has one.
///
/// The file must have no WAL and no writer. What depends on the application's extensions,
/// such as virtual tables and constraints, is not checked.
#[must_use]
pub fn find_corruption(path: &Path) -> Option<String> {
    match quick_check(&quorate_platform::fs::canonicalize(path).ok()?) {
        // Only findings about pages have this heading.
        Ok(report) => {
            let defects = report.strip_prefix("*** in database main ***")?;
            defects.trim().lines().next().map(ToOwned::to_owned)
        }
        Err(error) => {
            let code = error.sqlite_error_code()?;
            matches!(code, ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
                .then(|| error.to_string())
        }
    }
}

fn quick_check(path: &Path) -> rusqlite::Result<String> {
    // `immutable` keeps SQLite from locking the file and from creating a WAL beside it.
    let bytes = path.as_os_str().as_encoded_bytes().iter();
    let escaped: String = bytes.map(|byte| format!("%{byte:02X}")).collect();
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NOFOLLOW;
    let connection = Connection::open_with_flags(format!("file:{escaped}?immutable=1"), flags)?;
    // The quick check compares no keys, so any collation will do.
    connection.collation_needed(|connection, name| connection.create_collation(name, str::cmp))?;
    connection.pragma_update(None, "ignore_check_constraints", true)?;
    connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn zeroed_pages_are_found_despite_unknown_collations() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a b?c%.db");
        let connection = Connection::open(&path).unwrap();
        connection.create_collation("own", |left, right| right.cmp(left)).unwrap();
        let rows = "create table t(v text collate own unique); pragma journal_mode = wal;
            with recursive n(i) as (select 1 union all select i + 1 from n where i < 200)
            insert into t select hex(randomblob(300)) from n";
        connection.execute_batch(rows).unwrap();
        drop(connection);
        assert_eq!(find_corruption(&path), None);
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        file.write_all_at(&[0; 4096], 10 * 4096).unwrap();
        assert!(find_corruption(&path).is_some());
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
