//! Tests of SQLite's special cases: blank frames, short-lived connections, preallocated files and
//! symbolic links.

use std::fs;

use quorate_database::{Capture, Reach, Replica, To, goes_on_from};

use crate::program::{Fixture, Program};

/// Commits one row after a `ROLLBACK TO` of spilled pages. SQLite before 3.50.2 writes it in blank frames.
fn commit_after_rollback(program: &mut Program, number: u64) {
    let numbers =
        "WITH RECURSIVE n(i) AS (SELECT 1000 UNION ALL SELECT i + 1 FROM n WHERE i < 1300)";
    for sql in [
        "PRAGMA cache_size=5",
        "BEGIN",
        "SAVEPOINT bulk",
        &format!("{numbers} INSERT INTO t SELECT i, hex(randomblob(500)) FROM n"),
        "UPDATE t SET text = hex(randomblob(500)) WHERE number BETWEEN 1100 AND 1250",
        "ROLLBACK TO bulk",
        &format!("INSERT INTO t VALUES ({number}, 'paid')"),
        "COMMIT",
    ] {
        assert_eq!(program.sql(sql), "");
    }
}

/// Creates a database whose program was killed after a commit with blank frames and an ordinary
/// one. Also returns its summary and its page checksum.
fn crashed() -> (Fixture, String, u64) {
    let (fixture, program) = Fixture::with_program();
    program.quit();
    let mut capture =
        Capture::follow(Replica::take(&fixture.database).unwrap().unwrap(), 1).unwrap();
    let mut program = fixture.program();
    commit_after_rollback(&mut program, 1);
    program.write(2, 1);
    while capture.poll(Reach::Committed).unwrap().is_some() {}
    let (summary, checksum) = (program.summary(), capture.position().checksum);
    drop(program);
    (fixture, summary, checksum)
}

#[test]
fn a_commit_after_a_partial_rollback_survives_the_program_and_the_capture() {
    let (fixture, mut program) = Fixture::with_program();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    commit_after_rollback(&mut program, 1);
    capture.save(&fixture.folder).unwrap().expect("a commit");
    program.quit();
    assert_eq!(fixture.restored(To::Newest), "1 1 4");
    assert_eq!(fixture.program().summary(), "1 1 4");
    drop(capture);
    assert_eq!(fixture.program().summary(), "1 1 4");
}

#[test]
fn a_commit_after_a_partial_rollback_survives_a_crash() {
    let (fixture, summary, checksum) = crashed();
    assert!(goes_on_from(&fixture.database, &[checksum]).unwrap());
    assert_eq!(Replica::take(&fixture.database).unwrap().unwrap().checksum(), checksum);
    assert_eq!(fixture.program().summary(), summary);
}

#[test]
fn a_database_that_cannot_recover_a_replicated_commit_does_not_count() {
    let (fixture, _, checksum) = crashed();
    // As after a power failure: the index never reached the disk.
    fs::remove_file(fixture.database.with_extension("db-shm")).unwrap();
    let before = fixture.directory.path().join("before.db");
    fs::copy(&fixture.database, &before).unwrap();
    let checksums = [Replica::take(&before).unwrap().unwrap().checksum(), checksum];
    let counts = goes_on_from(&fixture.database, &checksums).unwrap();
    assert_eq!(counts, Replica::take(&fixture.database).unwrap().unwrap().checksum() == checksum);
}

#[test]
fn a_wal_header_that_is_rewritten_with_the_same_salts_is_read_again() {
    let (fixture, mut first) = Fixture::with_program();
    let mut second = fixture.program();
    // Each connection writes its own count of restarts into the header.
    assert_eq!(second.summary(), "0 0 0");
    assert_eq!(second.sql("PRAGMA wal_checkpoint(TRUNCATE)"), "0 0 0");
    (0..2).for_each(|_| assert_eq!(first.sql("PRAGMA wal_checkpoint(TRUNCATE)"), "0 0 0"));
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    for sql in
        ["PRAGMA cache_size=5", "BEGIN", "INSERT INTO t VALUES (1, randomblob(200000))", "ROLLBACK"]
    {
        assert_eq!(first.sql(sql), "");
    }
    assert_eq!(capture.save(&fixture.folder).unwrap(), None);
    second.write(2, 1);
    capture.save(&fixture.folder).unwrap().expect("a commit");
    assert_eq!(capture.counts().compared, 0, "behind a gate, the commit would have been missed");
}

#[test]
fn the_wal_restarts_with_a_connection_for_each_request_and_pauses_between() {
    let (fixture, mut program) = Fixture::with_program();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    for number in 1..=30 {
        program.sql("PRAGMA wal_autocheckpoint=20");
        program.write(number, 1);
        assert_eq!(program.sql("reconnect"), "");
        for _ in 0..3 {
            capture.save(&fixture.folder).unwrap();
        }
    }
    let length = fs::metadata(fixture.database.with_extension("db-wal")).unwrap().len();
    assert!(length < 30 * 4_096, "the WAL has {length} bytes");
    assert_eq!(capture.counts().compared, 0);
    assert_eq!(fixture.restored(To::Newest), program.summary());
}

#[test]
fn a_file_that_is_longer_than_its_header_says_is_the_same_database() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 10);
    program.quit();
    let checksum = Replica::take(&fixture.database).unwrap().unwrap().checksum();
    fs::File::options()
        .write(true)
        .open(&fixture.database)
        .unwrap()
        .set_len((1 << 20) + 7)
        .unwrap();
    assert!(goes_on_from(&fixture.database, &[checksum]).unwrap());
    let capture = Capture::follow(Replica::take(&fixture.database).unwrap().unwrap(), 1).unwrap();
    assert_eq!(capture.position().checksum, checksum);
}

#[test]
fn a_database_behind_a_symbolic_link_is_followed() {
    let (fixture, mut program) = Fixture::with_program();
    let link = fixture.directory.path().join("link.db");
    std::os::unix::fs::symlink(&fixture.database, &link).unwrap();
    let mut capture = Capture::open(&link, &fixture.folder).unwrap();
    program.write(1, 3);
    capture.save(&fixture.folder).unwrap().expect("commits");
    assert_eq!(fixture.restored(To::Newest), program.summary());
    let checksum = capture.position().checksum;
    drop((program, capture));
    assert_eq!(Replica::take(&link).unwrap().unwrap().checksum(), checksum);
}
