//! Tests of replicas without a folder, which catch up by transferring the differing pages.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_database::{Capture, Error, Gathered, Pages, Reach, Replica};

use crate::program::{Fixture, Program};

/// Gathers the pages in which the database currently differs from `copy`.
fn gather(database: &Path, copy: &Replica) -> Gathered {
    Gathered::begin(database, copy.pages(), tempfile::tempfile().unwrap()).unwrap()
}

#[test]
fn a_replica_catches_up_by_differing_pages_and_is_usable() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 200);
    // The program is killed, with much of its data only in the WAL.
    drop(program);
    let first = Replica::take(&fixture.database).unwrap().unwrap();
    let path = fixture.directory.path().join("copy.db");
    let mut copy = Replica::open(&path, 0).unwrap();
    let mut whole = gather(&fixture.database, &copy);
    first.complete(&mut whole, 1).unwrap();
    let whole = whole.write(Vec::new()).unwrap();
    copy.apply(&whole[..]).unwrap();
    assert_eq!(copy.checksum(), first.checksum());

    let mut capture = Capture::follow(first, 1).unwrap();
    let mut program = fixture.program();
    program.write(201, 2);
    while capture.poll(Reach::Committed).unwrap().is_some() {}
    // The program keeps writing, so the gathered pages become outdated.
    let mut less = gather(&fixture.database, &copy);
    program.write(300, 2);
    while capture.poll(Reach::Committed).unwrap().is_some() {}
    capture.complete(&mut less).unwrap();
    program.write(400, 2);
    let less = less.write(Vec::new()).unwrap();
    assert!(less.len() < whole.len() / 2, "{} of {} bytes", less.len(), whole.len());
    copy.apply(&less[..]).unwrap();
    assert_eq!(copy.checksum(), capture.position().checksum);
    while capture.poll(Reach::Committed).unwrap().is_some() {}
    let mut rest = gather(&fixture.database, &copy);
    capture.complete(&mut rest).unwrap();
    copy.apply(&rest.write(Vec::new()).unwrap()[..]).unwrap();

    let mut other = Program::with_lock_timeout(&path, "0");
    assert_eq!(other.sql("SELECT 1 FROM t"), "error: database is locked");
    let _capture = Capture::follow(copy, 2).unwrap();
    assert_eq!(Program::start(&path).summary(), program.summary());
}

#[test]
fn an_externally_modified_replica_is_detected_and_rejected() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 200);
    drop(program);
    let mut copy = Replica::take(&fixture.database).unwrap().unwrap();
    copy.settle().unwrap();
    assert!(copy.is_untouched());
    let file = File::options().write(true).open(&fixture.database).unwrap();
    file.write_all_at(&[0; 4_096], 4_096).unwrap();
    assert!(!copy.is_untouched());
    let scratch = tempfile::tempfile().unwrap();
    let mut gathered = Gathered::begin(&fixture.database, Pages::default(), scratch).unwrap();
    assert!(copy.complete(&mut gathered, 1).is_err(), "damaged pages are never sent");
    assert!(matches!(Capture::follow(copy, 1), Err(Error::Changed(_))));
}

#[test]
fn a_truncated_database_is_rejected() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 200);
    drop(program);
    drop(Replica::take(&fixture.database).unwrap().unwrap());
    File::options().write(true).open(&fixture.database).unwrap().set_len(4_096).unwrap();
    assert!(matches!(Replica::take(&fixture.database), Err(Error::Damaged { .. })));
}
