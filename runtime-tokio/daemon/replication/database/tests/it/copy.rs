//! Tests that a copy is usable by a program, even after a power failure.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use quorate_database::{Capture, Copy, Error, To};

use crate::program::{Fixture, Program};

#[test]
fn a_power_cut_while_changes_are_applied_does_no_harm() {
    let (fixture, mut program) = Fixture::with_program();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let path = fixture.directory.path().join("copy.db");
    let mut copy = Copy::open(&path, &fixture.folder).unwrap();
    let mut seed = 1_u64;
    for round in 0..8 {
        copy.settle().unwrap();
        let before = fs::read(&path).unwrap();
        for row in 0..4 {
            program.write(1 + round * 10 + row, 1);
            if row == 2 {
                program.sql("DELETE FROM t WHERE number % 3 = 0");
            }
            capture.save(&fixture.folder).unwrap().expect("a commit");
            assert_eq!(copy.catch_up().unwrap(), capture.position());
        }
        drop(copy);
        // Simulate a power failure: only some of the pages written since the last fsync survive,
        // and perhaps not the new length.
        let after = fs::read(&path).unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        for (at, page) in before.chunks(4_096).enumerate() {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            if seed >> 62 > 1 && at * 4_096 < after.len() {
                file.write_all_at(page, at as u64 * 4_096).unwrap();
            }
        }
        if round % 2 == 0 {
            file.set_len(before.len() as u64).unwrap();
        }
        copy = Copy::open(&path, &fixture.folder).unwrap();
        assert_eq!(copy.position(), capture.position());
    }
    copy.release().unwrap();
    assert_eq!(Program::start(&path).summary(), program.summary());
}

#[test]
fn a_copy_adopts_a_programs_wal_and_is_released_again() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 20);
    let capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let error = Copy::open(&fixture.database, &fixture.folder).unwrap_err();
    assert!(matches!(error, Error::Locked { .. }), "{error}");
    drop(capture);
    program.write(21, 5);
    // The program is killed, and its last commits are only in the WAL.
    drop(program);
    let copy = Copy::open(&fixture.database, &fixture.folder).unwrap();
    assert!(!fixture.database.with_extension("db-wal").exists());
    assert!(fixture.restored(To::Newest).starts_with("25 "));
    let mut other = Program::with_lock_timeout(&fixture.database, "0");
    assert_eq!(other.sql("SELECT 1 FROM t"), "error: database is locked");
    let position = copy.release().unwrap();
    let mut program = fixture.program();
    assert!(program.summary().starts_with("25 "));
    // Nothing has changed since.
    drop(program);
    assert_eq!(Copy::open(&fixture.database, &fixture.folder).unwrap().position(), position);
}

#[test]
fn an_outdated_file_catches_up() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 5);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let older = fixture.directory.path().join("older.db");
    fixture.folder.restore(To::Newest, &older).unwrap();
    program.write(6, 5);
    let newest = capture.save(&fixture.folder).unwrap().expect("commits");
    assert_eq!(Copy::open(&older, &fixture.folder).unwrap().position(), newest);
}
