use std::os::unix::fs::FileExt;

use super::probe::Rewrite;
use super::*;

const RECORDS: u64 = 600;

fn body(position: u64) -> Bytes {
    // Some records take a page of their own.
    let repeats = if position.is_multiple_of(100) { 300 } else { 20 };
    format!("record-{position:05};").repeat(repeats).into()
}

fn fill(storage: &Storage) {
    let records: Vec<_> = (0..RECORDS).map(|position| (position, body(position))).collect();
    records.chunks(20).for_each(|batch| storage.append(batch).unwrap());
    storage.settle(usize::MAX).unwrap();
}

/// Flips a bit in every copy of the record at `position` in the log's file.
fn flip(folder: &Path, position: u64) {
    let (path, body) = (folder.join(FILE_NAME), body(position));
    let (bytes, file) = (fs::read(&path).unwrap(), File::options().write(true).open(path).unwrap());
    let mut at = 0;
    while at < bytes.len() {
        let is_here = bytes[at] == b'r' && bytes[at..].starts_with(&body);
        if is_here {
            file.write_all_at(b"s", at as u64).unwrap();
        }
        at += if is_here { body.len() } else { 1 };
    }
}

fn problems(verify: impl Fn(u64) -> Verified) -> (usize, usize) {
    let (mut next, mut steps, mut problems) = (Some(0), 0, 0);
    while let Some(first) = next {
        let verified = verify(first);
        assert!(verified.next.is_none_or(|next| next > first), "each step makes progress");
        (next, steps) = (verified.next, steps + 1);
        problems += usize::from(verified.problem.is_some());
    }
    (steps, problems)
}

#[test]
fn damage_below_the_cache_is_found_and_repaired_from_it() {
    let folder = tempfile::tempdir().unwrap();
    let storage = Storage::open(folder.path()).unwrap();
    fill(&storage);
    let probe = storage.probe().unwrap();
    let verify = |first| probe.verify(first, 1).unwrap();
    let (steps, found) = problems(verify);
    assert!(steps > 1 && found == 0, "{steps} steps, {found} problems");
    assert!(probe.still_reads(0, None));
    flip(folder.path(), 333);
    assert_eq!(problems(verify).1, 1);
    assert!(probe.still_reads(0, None) && !storage.is_loose());

    probe.request_rewrite();
    assert!(storage.is_loose());
    storage.compact().unwrap();
    assert_eq!((probe.rewrite(), problems(verify).1), (Rewrite::Done, 0));
    for position in RECORDS..RECORDS + 3 {
        storage.append(&[(position, body(position))]).unwrap();
        storage.settle(usize::MAX).unwrap();
        assert_eq!(problems(verify).1, 0, "the new WAL is in order");
    }
    fs::remove_file(folder.path().join("log.wal")).unwrap();
    assert_eq!(problems(verify).1, 1);
    drop(storage);
    assert_eq!(problems(|first| verify_closed(folder.path(), first, 1).unwrap()).1, 0);
}

#[test]
fn salvage_loses_only_what_the_damaged_page_held_and_invents_nothing() {
    let folder = tempfile::tempdir().unwrap();
    fill(&Storage::open(folder.path()).unwrap());
    let path = folder.path().join(FILE_NAME);
    let (bytes, file) = (fs::read(&path).unwrap(), File::options().write(true).open(path).unwrap());
    let salvaged = || {
        let mut count = 0;
        salvage(folder.path(), &mut |position, record| {
            assert_eq!(record, body(position));
            count += 1;
        });
        count
    };
    assert_eq!(salvaged(), RECORDS);
    for page in (0..bytes.len()).step_by(4096).filter(|page| bytes[*page] != 0).step_by(5) {
        let at = page + 40 + page / 4096 % 200;
        file.write_all_at(&[bytes[at] ^ 4], at as u64).unwrap();
        let (left, verified) = (salvaged(), verify_closed(folder.path(), 0, u64::MAX).unwrap());
        assert!(left == RECORDS || verified.problem.is_some(), "the loss at {at} is unnoticed");
        assert!(left == 0 || left >= RECORDS - 20, "{left} records are left after a flip at {at}");
        file.write_all_at(&bytes[at..=at], at as u64).unwrap();
    }
}

#[test]
fn either_copy_restores_the_other() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("reception");
    fill(&Storage::open_with_spare(&folder).unwrap());
    let damages: [fn(&Path); 3] = [
        |folder| flip(folder, 7),
        |folder| fs::remove_file(folder.join(FILE_NAME)).unwrap(),
        |folder| fs::write(folder.join(FILE_NAME), "no log").unwrap(),
    ];
    for damage in damages {
        for copy in [folder.clone(), folder.join("spare")] {
            damage(&copy);
            let storage = Storage::open_with_spare(&folder).unwrap();
            assert_eq!(storage.next_position(), RECORDS);
            assert_eq!(storage.read(&[7]).unwrap(), [Some(Ok(body(7)))]);
        }
    }
    flip(&folder, 7);
    flip(&folder.join("spare"), 8);
    assert!(Storage::open_with_spare(&folder).unwrap_err().is_damage());
}

#[test]
fn a_log_that_is_being_created_is_not_discarded() {
    let dir = tempfile::tempdir().unwrap();
    let _storage = Storage::open(dir.path()).unwrap();
    // redb writes the signature last.
    let file = File::options().read(true).write(true).open(dir.path().join(FILE_NAME)).unwrap();
    file.write_all_at(&[0; MAGIC.len()], 0).unwrap();

    discard_half_made(dir.path()).unwrap();
    assert!(file.metadata().unwrap().len() > 0);
}
