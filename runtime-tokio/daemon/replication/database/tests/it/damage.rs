//! Damage to a database that a replica has lent to a program, and transfers in several parts.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_database::{Capture, Draft, Error, Gathered, Reach, Replica};

use crate::program::{Fixture, Program};

/// Returns a followed database whose 200 rows are all in the database file.
fn lent() -> (Fixture, Capture, Program) {
    let (fixture, mut program) = Fixture::with_program();
    program.write(1, 200);
    program.sql("CREATE TABLE other AS SELECT 1 AS number, 'a needle' AS text");
    program.quit();
    let mut capture =
        Capture::follow(Replica::take(&fixture.database).unwrap().unwrap(), 1).unwrap();
    let mut program = fixture.program();
    program.write(201, 1);
    catch_up(&mut capture).unwrap();
    (fixture, capture, program)
}

fn catch_up(capture: &mut Capture) -> Result<(), Error> {
    while capture.poll(Reach::Committed)?.is_some() {}
    Ok(())
}

fn verify(capture: &mut Capture) -> Result<(), Error> {
    let mut next = Some(0);
    while let Some(index) = next {
        (_, next) = capture.verify_part(index)?;
    }
    Ok(())
}

fn overwrite(path: &Path, at: usize, bytes: &[u8]) {
    File::options().write(true).open(path).unwrap().write_all_at(bytes, at as u64).unwrap();
}

fn damage_row(path: &Path) {
    let at = std::fs::read(path).unwrap().windows(6).position(|it| it == b"needle").unwrap();
    overwrite(path, at, b"N");
}

#[test]
fn a_damaged_page_is_found_and_no_commit_on_top_of_it_is_captured() {
    let (fixture, mut capture, mut program) = lent();
    verify(&mut capture).unwrap();
    damage_row(&fixture.database);
    assert!(matches!(verify(&mut capture), Err(Error::Changed(_))));
    program.write(202, 1);
    catch_up(&mut capture).unwrap();
    program.sql("UPDATE other SET number = 2");
    assert!(matches!(catch_up(&mut capture), Err(Error::Changed(_))));
}

#[test]
fn a_page_that_a_partial_checkpoint_has_skipped_is_no_damage() {
    let (fixture, mut capture, mut program) = lent();
    program.sql("UPDATE other SET number = 2");
    catch_up(&mut capture).unwrap();
    let mut reader = fixture.program();
    reader.sql("BEGIN");
    reader.sql("SELECT * FROM other");
    program.sql("UPDATE other SET number = 3");
    program.sql("PRAGMA wal_checkpoint(PASSIVE)");
    verify(&mut capture).unwrap();
    catch_up(&mut capture).unwrap();
    verify(&mut capture).unwrap();
}

#[test]
fn a_checkpoint_does_not_hide_the_damage_that_a_vacuum_has_copied() {
    let (fixture, mut capture, mut program) = lent();
    damage_row(&fixture.database);
    program.sql("VACUUM");
    program.sql("PRAGMA wal_checkpoint(PASSIVE)");
    assert!(matches!(catch_up(&mut capture), Err(Error::Changed(_))));
}

#[test]
fn no_commit_is_captured_that_a_damaged_wal_index_has_misled() {
    // With enough rows, the last frame is in the index's second block.
    for (rows, in_hash_table) in [(1, false), (1, true), (200_000, false)] {
        let (fixture, mut capture, mut program) = lent();
        program.sql("PRAGMA wal_autocheckpoint = 0");
        program.sql(&format!("INSERT INTO other VALUES (2, zeroblob({rows} * 100))"));
        catch_up(&mut capture).unwrap();
        verify(&mut capture).unwrap();
        let index = fixture.database.with_extension("db-shm");
        let bytes = std::fs::read(&index).unwrap();
        let last = u32::from_ne_bytes(bytes[16..20].try_into().unwrap()) as usize + 33;
        assert_eq!(last / 4_096, usize::from(rows > 1));
        let at = last / 4_096 * 32_768 + last % 4_096 * 4;
        match in_hash_table {
            true => overwrite(&index, 16_384, &[0; 16_384]),
            false => overwrite(&index, at, &[bytes[at] ^ 128]),
        }
        assert!(matches!(verify(&mut capture), Err(Error::Changed(_))), "{rows} {in_hash_table}");
        if rows == 1 {
            program.sql("UPDATE other SET number = 3");
            assert!(matches!(catch_up(&mut capture), Err(Error::Changed(_))), "{in_hash_table}");
        }
    }
}

#[test]
fn a_damaged_wal_is_found_even_in_an_outdated_frame() {
    for at in [20, 32 + 24 + 2_000] {
        let (fixture, mut capture, mut program) = lent();
        program.write(202, 400);
        program.sql("UPDATE t SET text = 'short' WHERE number > 190");
        catch_up(&mut capture).unwrap();
        verify(&mut capture).unwrap();
        overwrite(&fixture.database.with_extension("db-wal"), at, b"rot");
        assert!(matches!(verify(&mut capture), Err(Error::Changed(_))), "at {at}");
    }
}

#[test]
fn a_write_to_a_file_that_no_program_has_opened_is_not_a_commit() {
    let (fixture, capture, program) = lent();
    program.quit();
    drop(capture);
    let mut capture =
        Capture::follow(Replica::take(&fixture.database).unwrap().unwrap(), 2).unwrap();
    catch_up(&mut capture).unwrap();
    damage_row(&fixture.database);
    File::open(&fixture.database).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert!(matches!(catch_up(&mut capture), Err(Error::Changed(_))));
}

#[test]
fn a_truncated_file_is_not_taken_for_a_missed_checkpoint() {
    for has_later_commit in [false, true] {
        let (fixture, capture, program) = lent();
        program.quit();
        drop(capture);
        let mut capture =
            Capture::follow(Replica::take(&fixture.database).unwrap().unwrap(), 2).unwrap();
        let captured = capture.pages();
        let mut program = fixture.program();
        program.write(202, 1);
        program.sql("PRAGMA wal_checkpoint(TRUNCATE)");
        if has_later_commit {
            program.write(203, 1);
        }
        let file = File::options().write(true).open(&fixture.database).unwrap();
        file.set_len(8_192).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        let result = catch_up(&mut capture);
        assert!(matches!(result, Err(Error::Damaged { .. })), "{result:?}");
        assert!(capture.pages() == captured);
    }
}

#[test]
fn concurrent_commits_and_checkpoints_are_never_taken_for_damage() {
    let (fixture, mut capture, mut program) = lent();
    program.sql("PRAGMA wal_autocheckpoint=20");
    let statements = [
        "DELETE FROM t WHERE number % 3 = 0",
        "VACUUM",
        "PRAGMA wal_checkpoint(TRUNCATE)",
        "UPDATE t SET text = text || 'more'",
        "DELETE FROM t WHERE number > 50",
        "VACUUM",
    ];
    for (round, statement) in (1..).zip(statements.repeat(3)) {
        program.begin(&format!("write {} 100", round * 1_000));
        program.begin(statement);
        let mut answers = 0;
        while answers < 101 {
            catch_up(&mut capture).unwrap();
            verify(&mut capture).unwrap();
            answers += std::iter::from_fn(|| program.try_answer()).take(7).count();
        }
    }
    drop(program);
    catch_up(&mut capture).unwrap();
    let captured = capture.pages();
    drop(capture);
    let mut replica = Replica::take(&fixture.database).unwrap().unwrap();
    replica.clear_unwritten_pages(&captured).unwrap();
    assert!(replica.pages() == captured);
}

#[test]
fn an_interrupted_draft_is_resumed_and_completed() {
    let (fixture, mut capture, mut program) = lent();
    program.sql("CREATE TABLE large AS SELECT randomblob(3500000)");
    // The capture's read mark stops a WAL checkpoint at the first unread frame.
    catch_up(&mut capture).unwrap();
    program.sql("PRAGMA wal_checkpoint");
    catch_up(&mut capture).unwrap();
    let mut copy = Replica::open(&fixture.directory.path().join("copy.db"), 0).unwrap();
    let draft = |theirs, capture: &Capture| Draft::new(&fixture.database, theirs, capture.pages());
    let mut first = draft(copy.pages(), &capture).unwrap();
    let mut segments = vec![first.segment().unwrap().unwrap(), first.segment().unwrap().unwrap()];

    let mut theirs = copy.pages();
    segments.iter().for_each(|segment| theirs.apply(&segment[..]).unwrap());
    assert!(theirs == first.into_theirs());
    assert!(theirs.apply(&segments[0][..1_000]).is_err());
    program.write(300, 50);
    catch_up(&mut capture).unwrap();
    let mut second = draft(theirs, &capture).unwrap();
    segments.extend(std::iter::from_fn(|| second.segment().unwrap()));
    program.sql("DELETE FROM t WHERE number < 20");
    catch_up(&mut capture).unwrap();
    let scratch = tempfile::tempfile().unwrap();
    let mut rest = Gathered::begin(&fixture.database, second.into_theirs(), scratch).unwrap();
    capture.complete(&mut rest).unwrap();
    segments.push(rest.write(Vec::new()).unwrap());

    assert!(segments.iter().map(Vec::len).sum::<usize>() < 3_900_000, "pages are sent once");
    segments.iter().for_each(|segment| _ = copy.apply(&segment[..]).unwrap());
    assert_eq!(copy.checksum(), capture.position().checksum);
    copy.verify().unwrap();
}
