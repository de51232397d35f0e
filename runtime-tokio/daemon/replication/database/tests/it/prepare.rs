//! Tests databases that are new, or that use a rollback journal.

use std::fs;

use quorate_database::{Replica, create_empty, goes_on_from};

use crate::program::Fixture;

const TABLE: &str = "CREATE TABLE t (number INTEGER PRIMARY KEY, text TEXT)";

#[test]
fn a_new_database_is_in_wal_mode_and_replaces_nothing() {
    let fixture = Fixture::new();
    create_empty(&fixture.database).unwrap();
    let mut program = fixture.program();
    assert_eq!(program.sql("PRAGMA integrity_check"), "ok");
    assert_eq!(program.sql("PRAGMA journal_mode"), "wal");
    program.sql(TABLE);
    program.write(1, 3);
    drop(program);
    drop(Replica::take(&fixture.database).unwrap());
    create_empty(&fixture.database).unwrap();
    assert_eq!(fixture.program().sql("SELECT count(*) FROM t"), "3");
}

#[test]
fn a_rollback_journal_is_replaced_by_a_wal_even_under_an_idle_connection() {
    for mode in ["DELETE", "TRUNCATE", "PERSIST"] {
        let fixture = Fixture::new();
        let mut program = fixture.program();
        program.sql(&format!("PRAGMA journal_mode={mode}"));
        program.sql(TABLE);
        program.write(1, 3);
        let older = fs::read(&fixture.database).unwrap();
        let checksum = Replica::take(&fixture.database).unwrap().unwrap().checksum();
        program.write(4, 1);
        assert_eq!(program.sql("PRAGMA journal_mode"), "wal");
        assert_eq!(program.sql("PRAGMA integrity_check"), "ok");
        assert_eq!(program.sql("SELECT count(*) FROM t"), "4");
        drop(program);
        fs::write(&fixture.database, older).unwrap();
        assert!(!goes_on_from(&fixture.database, &[checksum]).unwrap(), "a backup is not trusted");
    }
}

#[test]
fn a_database_with_an_unfinished_transaction_is_left_alone() {
    let (fixture, crashed) = (Fixture::new(), Fixture::new());
    let mut program = fixture.program();
    for statement in [TABLE, "PRAGMA cache_size=2", "BEGIN"] {
        program.sql(statement);
    }
    program.sql("INSERT INTO t VALUES (1, zeroblob(500000))");
    for name in ["main.db", "main.db-journal"] {
        fs::copy(fixture.directory.path().join(name), crashed.directory.path().join(name)).unwrap();
    }
    let refusal = Replica::take(&crashed.database).unwrap_err().to_string();
    assert!(refusal.contains("unfinished transaction"), "{refusal}");
    assert_eq!(crashed.program().sql("PRAGMA quick_check"), "ok");
    drop(Replica::take(&crashed.database).unwrap());
    assert_eq!(crashed.program().sql("SELECT count(*) FROM t"), "0");
}
