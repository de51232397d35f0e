//! Tests of the point-in-time history, and of recognizing a replaced database file.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_database::{
    Capture, Error, Gathered, Past, Reach, Replica, To, checksum_after, copy_backup, goes_on_from,
};

use crate::program::{Fixture, Program};

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(now.as_millis()).unwrap()
}

fn record_state(past: &mut Past, database: &Path, capture: &mut Capture) {
    while capture.poll(Reach::Committed).unwrap().is_some() {}
    let scratch = tempfile::tempfile().unwrap();
    let mut gathered =
        Gathered::among(database, past.pages(), Some(&capture.pages()), scratch).unwrap();
    capture.complete(&mut gathered).unwrap();
    past.add(gathered).unwrap();
}

#[test]
fn each_recorded_state_can_be_restored() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 300);
    program.quit();
    let replica = Replica::take(&fixture.database).unwrap().unwrap();
    let mut capture = Capture::follow(replica, 1).unwrap();
    let mut program = fixture.program();
    let mut past = Past::open(fixture.folder.clone()).unwrap();
    let mut times = Vec::new();
    for round in 1..=3 {
        record_state(&mut past, &fixture.database, &mut capture);
        // A poll without changes adds no state.
        record_state(&mut past, &fixture.database, &mut capture);
        times.push(now_ms());
        // Wait, so that the next writes have a later timestamp.
        while now_ms() == times[times.len() - 1] {}
        program.write(300 + 10 * round, 5);
        past = if round == 2 { Past::open(fixture.folder.clone()).unwrap() } else { past };
    }
    let files = fs::read_dir(fixture.folder.path().join("ltx/0")).unwrap();
    let bytes: Vec<u64> = files.map(|file| file.unwrap().metadata().unwrap().len()).collect();
    assert_eq!(bytes.len(), 3);
    let whole = *bytes.iter().max().unwrap();
    assert_eq!(bytes.iter().filter(|bytes| **bytes * 5 < whole).count(), 2, "{bytes:?}");
    for (at, rows) in times.iter().zip(["300 ", "305 ", "310 "]) {
        assert!(fixture.restored(To::Moment(*at)).starts_with(rows));
        assert!(fixture.folder.kept_at(*at).unwrap() <= *at);
    }
    let first = fixture.folder.earliest().unwrap().unwrap();
    assert!(first <= times[0] && fixture.folder.kept_at(first - 1).is_err());
}

#[test]
fn a_programs_file_is_distinguished_from_a_replacement() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 100);
    program.quit();
    let older = fixture.directory.path().join("older.db");
    fs::copy(&fixture.database, &older).unwrap();
    let mut program = fixture.program();
    program.write(101, 200);
    program.quit();
    let replica = Replica::take(&fixture.database).unwrap().unwrap();
    let mut capture = Capture::follow(replica, 1).unwrap();
    let mut program = fixture.program();
    program.write(301, 20);
    while capture.poll(Reach::Committed).unwrap().is_some() {}
    let checksums = [capture.position().checksum];
    drop(capture);
    assert!(
        goes_on_from(&fixture.database, &checksums).is_err(),
        "the check fails while a program has the database open"
    );
    // The program commits once more and is killed. The commit was not captured, but the file is
    // still the program's.
    program.write(321, 1);
    drop(program);
    assert!(goes_on_from(&fixture.database, &checksums).unwrap());
    assert!(!goes_on_from(&fixture.database, &[checksums[0] ^ 1]).unwrap());
    fs::copy(&older, &fixture.database).unwrap();
    assert!(
        !goes_on_from(&fixture.database, &checksums).unwrap(),
        "the WAL belongs to another database"
    );
}

#[test]
fn the_checksum_after_a_recovery_is_known_in_advance() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 1);
    drop(program);
    let before = Replica::take(&fixture.database).unwrap().unwrap().checksum();
    let mut program = fixture.program();
    program.write(2, 1);
    drop(program);
    let predicted = checksum_after(&fixture.database, &[before]).unwrap();
    let after = Replica::take(&fixture.database).unwrap().unwrap().checksum();
    assert_ne!(before, after);
    assert_eq!(predicted, Some(after));
    assert_eq!(checksum_after(&fixture.database, &[before]).unwrap(), None);
}

#[test]
fn replacing_a_programs_file_is_an_error() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 5);
    program.quit();
    let other = fixture.directory.path().join("other.db");
    fs::copy(&fixture.database, &other).unwrap();
    let replica = Replica::take(&fixture.database).unwrap().unwrap();
    let mut capture = Capture::follow(replica, 1).unwrap();
    let mut program = fixture.program();
    program.write(6, 1);
    assert!(capture.poll(Reach::Committed).unwrap().is_some());
    fs::rename(&other, &fixture.database).unwrap();
    assert!(matches!(capture.poll(Reach::Committed), Err(Error::Replaced(_))));
}

#[test]
fn deleting_a_programs_wal_is_an_error_and_loses_no_commit() {
    for deleted in [&["-wal"][..], &["-shm"], &["-wal", "-shm"]] {
        let (fixture, mut program) = Fixture::with_program();
        program.write(1, 5);
        program.quit();
        let replica = Replica::take(&fixture.database).unwrap().unwrap();
        let mut capture = Capture::follow(replica, 1).unwrap();
        let mut program = fixture.program();
        program.write(6, 3);
        assert!(capture.poll(Reach::Committed).unwrap().is_some());
        for end in deleted {
            fs::remove_file(format!("{}{end}", fixture.database.display())).unwrap();
        }
        assert!(matches!(capture.poll(Reach::Committed), Err(Error::Replaced(_))), "{deleted:?}");
        drop((program, capture));
        assert!(Program::start(&fixture.database).summary().starts_with("8 "), "{deleted:?}");
    }
}

#[test]
fn any_kind_of_backup_can_be_prepared() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 50);
    let ready = fixture.directory.path().join("ready.db");
    let error = copy_backup(&fixture.database, &ready).unwrap_err();
    assert!(matches!(error, Error::Locked { .. }) && !ready.exists(), "{error}");
    // A backup with a WAL, as after a crash.
    drop(program);
    copy_backup(&fixture.database, &ready).unwrap();
    assert!(Program::start(&ready).summary().starts_with("50 "));
    // A backup in rollback journal mode.
    let mut program = fixture.program();
    assert_eq!(program.sql("PRAGMA journal_mode=DELETE"), "delete");
    program.quit();
    copy_backup(&fixture.database, &ready).unwrap();
    assert!(Replica::take(&ready).unwrap().is_some());
    assert!(Program::start(&ready).summary().starts_with("50 "));
    let whole = fs::read(&fixture.database).unwrap();
    for (bytes, why) in [(&whole[..8_192], "shorter"), (&b"no database"[..], "not an SQLite")] {
        fs::write(&fixture.database, bytes).unwrap();
        let error = copy_backup(&fixture.database, &ready).unwrap_err().to_string();
        assert!(error.contains(why) && !ready.exists(), "{error}");
    }
}
