//! What the real file system shows of changes to a closed database.

use quorate_core::machine::NodeId;
use quorate_core::replication::local::{
    AppliedMark, AtRest, Circumstances, LogCondition, OfflineChange as Change, at_rest, is_edited,
    note_stop_after_failure, prepare, record_closed,
};
use quorate_core::replication::{Config, InSync, Registered};

use super::*;

fn closed(folder: &Path, flags: (bool, bool)) -> DatabaseDisk {
    let mut disk = DatabaseDisk::new(folder, &folder.join("main.db"));
    fs::write(&disk.path, [5; 199]).unwrap();
    let mark = AppliedMark { applied: 1, page_size: 512, checksum: 7 };
    disk.write_record(&ReplicaRecord::following(mark)).unwrap();
    record_closed(&mut disk, 7, flags).unwrap();
    disk
}

/// Returns the verdict after `meddle` has modified the closed database.
fn verdict(flags: (bool, bool), meddle: impl Fn(&Path)) -> Option<Change> {
    let folder = tempfile::tempdir().unwrap();
    let disk = &mut closed(folder.path(), flags);
    meddle(&disk.path);
    let is_verified = at_rest(disk).unwrap() == AtRest::Unchanged(7);
    prepare(disk, Config::default(), Circumstances::new(LogCondition::Intact(0))).unwrap();
    let change = disk.read_record().unwrap().intact().unwrap().change?;
    assert!(!is_verified || change == Change::Replaced, "a migration is no damage");
    Some(change)
}

#[test]
fn a_file_that_something_other_than_sqlite_has_written_is_verified() {
    let folder = tempfile::tempdir().unwrap();
    let disk = closed(folder.path(), (true, true));
    fs::write(&disk.path, [6; 200]).unwrap();
    assert_eq!(at_rest(&disk).unwrap(), AtRest::Unchanged(7));
}

/// A link to itself cannot be examined, even by root.
#[test]
fn a_log_that_cannot_be_examined_does_not_count_as_missing() {
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(FILE_NAME, folder.path().join(FILE_NAME)).unwrap();
    let refusal = crate::databases::log_check::examine(folder.path()).unwrap_err().to_string();
    assert!(refusal.contains("cannot examine") && refusal.contains(FILE_NAME), "{refusal}");
}

#[test]
fn a_database_that_cannot_be_examined_is_not_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let (path, new) = (folder.path().join("main.db"), folder.path().join("new.db"));
    std::os::unix::fs::symlink("main.db", &path).unwrap();
    fs::write(&new, [5; 199]).unwrap();
    let disk = &mut DatabaseDisk::new(folder.path(), &path);
    assert!(disk.quarantine_existing().unwrap_err().to_string().contains("cannot examine"));
    assert!(disk.replace(&new).unwrap_err().to_string().contains("cannot examine"));
    assert!(path.is_symlink());
}

#[test]
fn only_the_last_primary_counts_as_edited_after_a_failure() {
    let (me, other) = (NodeId([1; 32]), NodeId([2; 32]));
    for primary in [None, Some(other), Some(me)] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("main.db");
        let disk = &mut DatabaseDisk::new(folder.path(), &path);
        prepare(disk, Config::default(), Circumstances::new(LogCondition::Missing)).unwrap();
        fs::write(&path, [5; 199]).unwrap();
        let set = |primary| InSync { token: 1, primary, members: [me, other].into() };
        let registered = Registered { revision: 1, in_sync: primary.map(set), max_copies: None };
        note_stop_after_failure(disk, me, Some(&registered)).unwrap();
        assert_eq!(is_edited(disk), primary == Some(me), "{primary:?}");
    }
}

#[test]
fn only_commits_by_sqlite_to_the_same_file_are_edits() {
    let (stopped, edited) = ((true, false), Some(Change::Edited { base: Some(7) }));
    let open = |path: &Path| fs::remove_file(quarantine::with_suffix(path, "-shm")).unwrap();
    let write = |path: &Path, byte| fs::write(path, [byte; 200]).unwrap();
    let commit = |path: &Path| {
        write(path, 6);
        open(path);
    };
    // `cp` after a migration, and `cp -p`.
    for seconds in [u32::MAX, 1] {
        let overwrite = |path: &Path| {
            commit(path);
            let time = UNIX_EPOCH + std::time::Duration::from_secs(seconds.into());
            fs::open(path).unwrap().set_modified(time).unwrap();
        };
        assert_eq!(verdict(stopped, overwrite), Some(Change::Replaced));
    }
    assert_eq!(verdict(stopped, |_| {}), None);
    assert_eq!(verdict(stopped, open), None);
    assert_eq!(verdict(stopped, |path| fs::remove_file(path).unwrap()), None);
    assert_eq!(verdict(stopped, commit), edited);
    let emptied_and_migrated = |path: &Path| {
        fs::write(path, [6; 44]).unwrap();
        open(path);
    };
    assert_eq!(verdict(stopped, emptied_and_migrated), Some(Change::Replaced));
    let crash = |path: &Path| {
        write(&quarantine::with_suffix(path, "-shm"), 1);
        write(&quarantine::with_suffix(path, "-wal"), 1);
    };
    assert_eq!(verdict(stopped, crash), edited);

    assert_eq!(verdict(stopped, |path| write(path, 6)), Some(Change::Replaced));
    let older = |path: &Path| {
        open(path);
        write(path, 4);
    };
    assert_eq!(verdict(stopped, older), Some(Change::Replaced));
    let moved = |path: &Path| {
        open(path);
        write(&quarantine::with_suffix(path, ".new"), 6);
        fs::rename(quarantine::with_suffix(path, ".new"), path).unwrap();
    };
    assert_eq!(verdict(stopped, moved), Some(Change::Replaced));

    // Only the node was stopped, so the application may have failed over.
    assert_eq!(verdict((false, true), commit), edited);
    assert_eq!(verdict((false, false), commit), None);
    assert_eq!(verdict((false, true), moved), None);
}
