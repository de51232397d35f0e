//! Tests that a program's commits can be restored, whatever it does with its WAL.

use std::fs;

use quorate_database::{Capture, To};

use crate::program::Fixture;

/// Returns the sizes of the folder's single-change files, in order.
fn changes(fixture: &Fixture) -> Vec<u64> {
    let entries = fs::read_dir(fixture.folder.path().join("ltx/0")).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap()).collect();
    files.sort_by_key(fs::DirEntry::file_name);
    files.iter().map(|file| file.metadata().unwrap().len()).collect()
}

#[test]
fn each_commit_can_be_restored() {
    let (fixture, mut program) = Fixture::with_program();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let empty = capture.position().txid;
    assert_eq!(capture.save(&fixture.folder).unwrap(), None);
    for number in 1..=5 {
        program.write(number, 1);
        let position = capture.save(&fixture.folder).unwrap().expect("a commit");
        assert_eq!((position.txid, position), (empty + number, capture.position()));
    }
    // An uncommitted transaction produces no change.
    program.sql("BEGIN IMMEDIATE");
    program.sql("DELETE FROM t");
    assert_eq!(capture.save(&fixture.folder).unwrap(), None);
    program.sql("ROLLBACK");
    assert_eq!(capture.save(&fixture.folder).unwrap(), None);
    assert_eq!(fixture.restored(To::Newest), program.summary());
    assert!(fixture.restored(To::Txid(empty + 2)).starts_with("2 3 "));
    assert!(fixture.restored(To::Txid(empty)).starts_with("0 0 "));
    assert_eq!(capture.counts(), Default::default());
}

#[test]
fn the_wal_restarts_once_read_without_missing_commits() {
    let (fixture, mut program) = Fixture::with_program();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let log = fixture.database.with_extension("db-wal");
    let mut longest = 0;
    for round in 0..4 {
        // This exceeds the 1,000 frames after which SQLite checkpoints the WAL.
        program.write(1 + round * 600, 1);
        capture.save(&fixture.folder).unwrap().expect("a commit");
        program.write(2 + round * 600, 599);
        longest = longest.max(fs::metadata(&log).unwrap().len());
        capture.save(&fixture.folder).unwrap().expect("commits");
    }
    program.write(2_401, 1);
    capture.save(&fixture.folder).unwrap().expect("a commit");
    assert_eq!((capture.counts().restarts, capture.counts().compared), (4, 0));
    assert!(longest < 12_000_000, "the WAL grew to {longest} bytes");
    assert_eq!(fixture.restored(To::Newest), program.summary());
}

#[test]
fn a_truncating_checkpoint_is_not_blocked() {
    let (fixture, mut program) = Fixture::with_program();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    for round in 0..3 {
        program.write(1 + round * 10, 10);
        program.begin("PRAGMA wal_checkpoint(TRUNCATE)");
        let answer = loop {
            capture.save(&fixture.folder).unwrap();
            if let Some(answer) = program.try_answer() {
                break answer;
            }
        };
        assert_eq!(answer, "0 0 0", "busy flag, frames in the WAL, frames checkpointed");
    }
    program.write(31, 1);
    capture.save(&fixture.folder).unwrap();
    assert_eq!(capture.counts().compared, 0);
    assert_eq!(fixture.restored(To::Newest), program.summary());
}

#[test]
fn writers_are_killed_at_any_moment() {
    let (fixture, mut first) = Fixture::with_program();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let mut writers = [fixture.program(), fixture.program()];
    let mut acked = 0_u64;
    for round in 0..4_u64 {
        for (at, writer) in writers.iter_mut().enumerate() {
            writer.begin(&format!("write {} 60", 1 + 1_000 * (2 * round + at as u64)));
        }
        let (dies, lives) = (round as usize % 2, (round as usize + 1) % 2);
        // The writer has some commits acknowledged, and is killed in the middle of another.
        for _ in 0..3 + round {
            (0..7).for_each(|_| drop(writers[dies].answer()));
            acked += 7;
            capture.save(&fixture.folder).unwrap();
        }
        writers[dies] = fixture.program();
        (0..60).for_each(|_| drop(writers[lives].answer()));
        acked += 60;
    }
    drop(writers);
    // After the second poll, the capture holds no lock that other processes need.
    capture.save(&fixture.folder).unwrap();
    capture.save(&fixture.folder).unwrap();
    let summary = first.summary();
    let rows: u64 = summary.split(' ').next().unwrap().parse().unwrap();
    assert!(rows >= acked, "{rows} rows exist, but {acked} were acknowledged");
    assert_eq!(fixture.restored(To::Newest), summary);
    // The last program that has the database open is killed too. Its WAL is read without it.
    first.write(900_000, 3);
    drop(first);
    capture.save(&fixture.folder).unwrap().expect("three commits");
    assert_eq!(fixture.restored(To::Newest), fixture.program().summary());
}

#[test]
fn uncaptured_writes_are_detected_and_saved_incrementally() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 500);
    drop(Capture::open(&fixture.database, &fixture.folder).unwrap());
    program.write(501, 2);
    program.quit();
    assert!(!fixture.database.with_extension("db-wal").exists(), "the WAL was removed on close");
    let mut program = fixture.program();
    program.write(503, 1);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    assert_eq!(capture.position().txid, 2);
    assert_eq!(fixture.restored(To::Newest), program.summary());
    program.write(504, 1);
    capture.save(&fixture.folder).unwrap().expect("a commit");
    let [whole, missed, ..] = changes(&fixture)[..] else {
        panic!("expected at least two changes")
    };
    assert!(missed * 10 < whole, "{missed} bytes for three rows, {whole} for all");
    // Without new commits, no file is added.
    drop(capture);
    drop(Capture::open(&fixture.database, &fixture.folder).unwrap());
    assert_eq!(changes(&fixture).len(), 3);
}

#[test]
fn replacement_by_an_older_file_is_detected() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 200);
    program.quit();
    let older = fixture.directory.path().join("older.db");
    fs::copy(&fixture.database, &older).unwrap();
    let mut program = fixture.program();
    program.write(201, 5);
    program.quit();
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    assert!(fixture.restored(To::Newest).starts_with("205 "));
    fs::rename(&older, &fixture.database).unwrap();
    let position = capture.save(&fixture.folder).unwrap().expect("a change for the replaced file");
    assert!(fixture.restored(To::Newest).starts_with("200 "));
    assert!(fixture.restored(To::Txid(position.txid - 1)).starts_with("205 "));
    assert!(changes(&fixture)[1] * 5 < changes(&fixture)[0]);
    let mut program = fixture.program();
    program.write(201, 1);
    capture.save(&fixture.folder).unwrap().expect("a commit");
    assert_eq!(fixture.restored(To::Newest), program.summary());
}

#[test]
fn a_vacuum_is_followed() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 400);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    program.sql("DELETE FROM t WHERE number % 4 > 0");
    capture.save(&fixture.folder).unwrap().expect("a commit");
    let before: u64 = program.sql("PRAGMA page_count").parse().unwrap();
    program.sql("VACUUM");
    capture.save(&fixture.folder).unwrap().expect("a commit");
    assert!(program.sql("PRAGMA page_count").parse::<u64>().unwrap() * 2 < before);
    assert_eq!(fixture.restored(To::Newest), program.summary());
    program.write(1_000, 100);
    capture.save(&fixture.folder).unwrap().expect("commits");
    assert_eq!(fixture.restored(To::Newest), program.summary());
    assert_eq!(capture.counts().compared, 0);
}
