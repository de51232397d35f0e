//! Tests of a folder's compaction and retention.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_database::{Capture, Error, Reach, Retention, To};

use crate::program::Fixture;

const MINUTE_MS: u64 = 60_000;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

#[test]
fn the_state_before_a_release_is_not_merged_away() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 1);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let begin = now_ms() / MINUTE_MS * MINUTE_MS + MINUTE_MS;
    for row in 2..=5 {
        program.write(row, 1);
        let change = capture.poll(Reach::Committed).unwrap().expect("a commit");
        fixture.folder.add_at(&change, begin + row * 1_000).unwrap();
    }
    let release = begin + 3_500;
    fixture.folder.tidy_around(&Retention::default(), begin + 60 * MINUTE_MS, release).unwrap();
    assert!(fixture.restored(To::Moment(release)).starts_with("3 "));
}

#[test]
fn old_minutes_are_merged_into_hours() {
    const HOUR_MS: u64 = 60 * MINUTE_MS;
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 1);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    // Six rows in each of three hours.
    let begin = now_ms() / HOUR_MS * HOUR_MS + HOUR_MS;
    let at = |row: u64| begin + (row - 2) * 10 * MINUTE_MS;
    for row in 2..=19 {
        program.write(row, 1);
        let change = capture.poll(Reach::Committed).unwrap().expect("a commit");
        fixture.folder.add_at(&change, at(row)).unwrap();
    }
    assert_eq!(fixture.folder.hourly_until_ms().unwrap(), 0);
    fixture.folder.merge_hours(begin + 2 * HOUR_MS + 30 * MINUTE_MS, &[at(10)]).unwrap();
    let states: Vec<u64> = fixture.folder.states().unwrap().iter().map(|it| it.0).collect();
    assert_eq!(states, [1, 7, 10, 13, 14, 15, 16, 17, 18, 19]);
    assert_eq!(fixture.folder.hourly_until_ms().unwrap(), at(13));
    for (requested, restored) in [(9, "7 "), (10, "10 "), (12, "10 "), (15, "15 ")] {
        assert!(fixture.restored(To::Moment(at(requested))).starts_with(restored), "{requested}");
    }
}

#[test]
fn any_moment_within_the_retention_can_be_restored() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 1);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    // Write a row every twenty seconds for twenty minutes, starting after the initial snapshot.
    let begin = now_ms() / MINUTE_MS * MINUTE_MS + MINUTE_MS;
    let at = |row: u64| begin + row * 20_000;
    let retention = Retention {
        single: Duration::from_secs(300),
        snapshots: Duration::from_secs(360),
        keep: Duration::from_secs(600),
    };
    for row in 2..=60 {
        program.write(row, 1);
        let change = capture.poll(Reach::Committed).unwrap().expect("a commit");
        fixture.folder.add_at(&change, at(row)).unwrap();
        fixture.folder.tidy_at(&retention, at(row)).unwrap();
    }
    assert!(fixture.restored(To::Newest).starts_with("60 "));
    // Each change of the last five minutes can be restored, and each whole minute of the last ten.
    let path = fixture.directory.path().join("then.db");
    let count = |at_ms: u64| {
        let position = fixture.folder.restore(To::Moment(at_ms), &path).unwrap();
        fs::remove_file(&path).unwrap();
        // The first change had one row, and each later one has one more.
        position.txid
    };
    for row in 47..=60 {
        assert_eq!(count(at(row) + 5), row);
    }
    for row in (33..47).step_by(3) {
        let minute = at(row) / MINUTE_MS * MINUTE_MS;
        let restored = count(minute);
        assert!(
            restored <= row && at(restored + 1) >= minute,
            "{restored} rows at {minute}, before row {row}"
        );
    }
    let error = fixture.folder.restore(To::Moment(begin), &path).unwrap_err();
    assert!(matches!(error, Error::NotKept { from: Some(_), .. }), "{error}");
    assert!(!path.exists());
    let files: usize = [0, 1, 9]
        .map(|level| fixture.folder.path().join(format!("ltx/{level}")).read_dir().unwrap().count())
        .iter()
        .sum();
    assert!(files < 40, "{files} files for 60 changes");
}

#[test]
fn a_later_change_with_an_earlier_time_is_not_restored() {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 1);
    let mut capture = Capture::open(&fixture.database, &fixture.folder).unwrap();
    let begin = now_ms();
    // The clock is stepped back before the third row, and a snapshot gets that time too.
    for (row, at_ms) in [(2, begin + 2 * MINUTE_MS), (3, begin - 60 * MINUTE_MS)] {
        program.write(row, 1);
        let change = capture.poll(Reach::Committed).unwrap().expect("a commit");
        fixture.folder.add_at(&change, at_ms).unwrap();
    }
    let retention = Retention { snapshots: Duration::ZERO, ..Retention::default() };
    fixture.folder.tidy_at(&retention, begin + 3 * MINUTE_MS).unwrap();
    assert!(fixture.restored(To::Moment(begin + MINUTE_MS)).starts_with("1 "));
}
