//! Tests that a database which cannot be captured or restored is rejected with a helpful message.

use std::fs;

use quorate_database::{Capture, To};

use crate::program::{Fixture, Program};

fn refusal(fixture: &Fixture) -> String {
    Capture::open(&fixture.database, &fixture.folder).unwrap_err().to_string()
}

#[test]
fn only_a_database_in_wal_mode_is_accepted() {
    let fixture = Fixture::new();
    assert!(refusal(&fixture).ends_with("main.db does not exist or is empty"));
    fs::write(&fixture.database, "").unwrap();
    assert!(refusal(&fixture).contains("or is empty"));
    fs::write(&fixture.database, "name,price\n".repeat(30)).unwrap();
    assert!(refusal(&fixture).contains("is not an SQLite database, or it is encrypted"));
    fs::remove_file(&fixture.database).unwrap();
    let mut program = fixture.program();
    program.sql("CREATE TABLE t (number INTEGER PRIMARY KEY, text TEXT)");
    let path = fixture.database.display();
    let expected = format!(
        "{path} is not in WAL mode, so its commits cannot be captured; run `sqlite3 {path} \
         'PRAGMA journal_mode=WAL'` once, while no program has it open"
    );
    assert_eq!(refusal(&fixture), expected);
    assert_eq!(program.sql("PRAGMA journal_mode=WAL"), "wal", "a refusal leaves no lock behind");
    drop(program);
    assert!(Capture::open(&fixture.database, &fixture.folder).is_ok());
}

#[test]
fn nothing_is_overwritten_and_damaged_files_are_named() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 3);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let error = fixture.folder.restore(To::Newest, &fixture.database).unwrap_err().to_string();
    assert!(error.contains("already exists"), "{error}");
    program.write(4, 1);
    capture.save(&fixture.folder).unwrap();
    let change = fixture.folder.path().join("ltx/0/0000000000000002-0000000000000002.ltx");
    let mut bytes = fs::read(&change).unwrap();
    bytes[150] ^= 1;
    fs::write(&change, bytes).unwrap();
    let path = fixture.directory.path().join("before.db");
    let error = fixture.folder.restore(To::Newest, &path).unwrap_err().to_string();
    assert!(error.contains("0002.ltx cannot be used: "), "{error}");
    assert!(!path.exists());
    // Earlier states can still be restored, and the next capture makes the folder restorable again.
    fixture.folder.restore(To::Txid(1), &path).unwrap();
    program.write(5, 1);
    drop(capture);
    drop(Capture::open(&fixture.database, &fixture.folder).unwrap());
    assert_eq!(fixture.restored(To::Newest), Program::start(&fixture.database).summary());
}

#[test]
fn a_truncated_database_does_not_become_the_latest_backup() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 200);
    let complete = program.summary();
    program.quit();
    drop(Capture::open(&fixture.database, &fixture.folder).unwrap());
    fs::File::options().write(true).open(&fixture.database).unwrap().set_len(8_192).unwrap();
    let error = refusal(&fixture);
    assert!(error.contains("is damaged: it is shorter than its header specifies"), "{error}");
    assert_eq!(fixture.restored(To::Newest), complete);
}

#[test]
fn with_commits_in_the_wal_a_truncated_file_is_rejected_only_if_it_loses_data() {
    for is_dropped in [false, true] {
        let (fixture, mut program) = Fixture::with_program();
        program.sql("PRAGMA secure_delete = OFF");
        program.write(1, 3);
        program.sql("PRAGMA wal_checkpoint(TRUNCATE)");
        let length = fs::metadata(&fixture.database).unwrap().len();
        // Its pages fill three trunks of the freelist.
        program.sql("CREATE TABLE large AS SELECT zeroblob(10000000)");
        program.sql("PRAGMA wal_checkpoint(TRUNCATE)");
        if is_dropped {
            program.sql("DROP TABLE large");
        }
        program.write(4, 1);
        assert!(fs::metadata(fixture.database.with_extension("db-wal")).unwrap().len() < 100_000);
        fs::File::options().write(true).open(&fixture.database).unwrap().set_len(length).unwrap();
        if is_dropped {
            drop(Capture::open(&fixture.database, &fixture.folder).unwrap());
            assert_eq!(fixture.restored(To::Newest), program.summary());
        } else {
            assert!(refusal(&fixture).contains("shorter than its header specifies"));
        }
    }
}
