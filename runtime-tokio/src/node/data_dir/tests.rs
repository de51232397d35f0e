use std::io::Write;

use super::*;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

fn new_data_dir() -> (tempfile::TempDir, PathBuf, [u8; 32]) {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("a/b");
    let seed = DataDir::open(&path, true).unwrap().seed;
    (temp, path, seed)
}

#[test]
fn a_new_directory_is_private_and_keeps_its_key() {
    let (_temp, path, seed) = new_data_dir();
    assert_eq!((mode(&path), mode(&path.join(IDENTITY_FILE))), (0o700, 0o600));
    let again = DataDir::open(&path, false).unwrap();
    assert_eq!((again.seed, again.suspect), (seed, false));
    let id = node_id(&path).unwrap();
    assert_eq!(id, quorate_store::identity::Identity::from_seed(seed).id());
}

#[test]
fn a_directory_that_holds_other_things_keeps_its_permissions() {
    let temp = tempfile::tempdir().unwrap();
    let (shared, empty) = (temp.path().join("shared"), temp.path().join("empty"));
    for path in [&shared, &empty] {
        fs::create_dir(path).unwrap();
        restrict(path, 0o755).unwrap();
    }
    fs::write(shared.join("other"), b"").unwrap();
    for (path, expected) in [(&shared, 0o755), (&empty, 0o700)] {
        drop(DataDir::open(path, true).unwrap());
        assert_eq!(mode(path), expected);
        assert_eq!(mode(&path.join(FILE_NAME)), 0o600);
    }
}

#[test]
fn two_directories_have_two_keys() {
    assert_ne!(new_data_dir().2, new_data_dir().2);
}

#[test]
fn nothing_is_created_without_the_create_flag() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("none");
    assert!(matches!(DataDir::open(&path, false), Err(DataDirError::Missing(_))));
    assert!(!path.exists());
}

#[test]
fn an_exposed_key_is_refused() {
    let (_temp, path, _) = new_data_dir();
    let key = path.join(IDENTITY_FILE);
    fs::set_permissions(&key, Permissions::from_mode(0o640)).unwrap();
    let refused = DataDir::open(&path, true).unwrap_err();
    assert!(matches!(refused, DataDirError::Exposed { mode: 0o640, .. }), "{refused}");
}

#[test]
fn an_emptied_log_does_not_pass_for_a_new_one() {
    let (_temp, path, _) = new_data_dir();
    fs::write(path.join(FILE_NAME), "").unwrap();
    let opened = DataDir::open(&path, false);
    assert!(matches!(opened, Err(DataDirError::Storage(StorageError::Damaged(_)))));
}

#[test]
fn a_short_key_is_refused() {
    let (_temp, path, _) = new_data_dir();
    fs::write(path.join(IDENTITY_FILE), b"short").unwrap();
    let refused = DataDir::open(&path, true).unwrap_err();
    assert!(matches!(refused, DataDirError::NotAKey { bytes: 5, .. }), "{refused}");
}

#[test]
fn a_copied_log_is_suspect_until_it_is_trusted() {
    let (temp, path, _) = new_data_dir();
    let copy = temp.path().join("copy");
    fs::create_dir(&copy).unwrap();
    for name in [IDENTITY_FILE, INSTANCE_FILE, FILE_NAME] {
        fs::copy(path.join(name), copy.join(name)).unwrap();
    }
    assert!(DataDir::open(&copy, false).unwrap().suspect);
    trust_log(&copy).unwrap();
    assert!(!DataDir::open(&copy, false).unwrap().suspect);
}

#[test]
fn a_copy_that_is_written_over_the_log_is_suspect() {
    let (temp, path, _) = new_data_dir();
    let copy = temp.path().join("copy");
    let names = [IDENTITY_FILE, INSTANCE_FILE, FILE_NAME];
    for action in [|path: &Path| drop(DataDir::open(path, false).unwrap()), outdate_copies] {
        fs::create_dir(&copy).unwrap();
        for name in names {
            fs::copy(path.join(name), copy.join(name)).unwrap();
        }
        action(&path);
        assert!(
            !DataDir::open(&path, false).unwrap().suspect,
            "the original directory should not be suspect"
        );
        // Overwrite in place, as `cp` does: the files keep their inodes but get the old contents.
        for name in names {
            let mut file = File::create(path.join(name)).unwrap();
            file.write_all(&fs::read(copy.join(name)).unwrap()).unwrap();
        }
        assert!(DataDir::open(&path, false).unwrap().suspect);
        trust_log(&path).unwrap();
        fs::remove_dir_all(&copy).unwrap();
    }
}

#[test]
fn compaction_preserves_the_trust_state() {
    let (_temp, path, _) = new_data_dir();
    let reopened = || {
        let opened = DataDir::open(&path, false).unwrap();
        let state = (opened.suspect, opened.old_journal.is_noted());
        (opened, state)
    };
    for _ in 0..2 {
        reopened().0.storage.compact().unwrap();
        assert_eq!(reopened().1, (false, false));
    }
    // Simulate a crash before the rename, and another before the old fingerprint is removed.
    let (log, temp_copy) = (path.join(FILE_NAME), path.join("beside"));
    fs::copy(&log, &temp_copy).unwrap();
    let new = fs::metadata(&temp_copy).unwrap();
    replace_log_file(&path, &new, &|| Err(io::Error::other("the power is gone"))).unwrap_err();
    assert_eq!(reopened().1, (false, false));
    write_instance_for(&path, "", &[&fs::metadata(&log).unwrap(), &new]).unwrap();
    fs::rename(&temp_copy, &log).unwrap();
    assert_eq!(reopened().1, (false, false));
    // An incomplete log stays suspect after compaction, and so does a copied one.
    distrust_log(&path).unwrap();
    reopened().0.storage.compact().unwrap();
    assert_eq!(reopened().1, (true, false));
    fs::copy(&log, &temp_copy).unwrap();
    fs::rename(&temp_copy, &log).unwrap();
    reopened().0.storage.compact().unwrap();
    assert_eq!(reopened().1, (true, true));
}

#[test]
fn an_interrupted_first_start_is_redone() {
    let dir_with_log = |bytes: &[u8]| {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join(FILE_NAME), bytes).unwrap();
        temp
    };
    // These are the states that redb can leave before it writes its magic number, which comes last.
    for half in [&[][..], &[0; 3], &[0; 9], &[0; 1 << 20]] {
        drop(DataDir::open(dir_with_log(half).path(), true).unwrap());
    }
    // A file with unknown contents must never be deleted.
    let other = dir_with_log(b"something else");
    assert!(DataDir::open(other.path(), true).is_err());
    assert_eq!(fs::read(other.path().join(FILE_NAME)).unwrap(), b"something else");
}

#[test]
fn a_copied_journal_stays_old_until_its_owner_trusts_it() {
    let (temp, path, _) = new_data_dir();
    assert!(!DataDir::open(&path, false).unwrap().old_journal.is_noted());
    let copy = temp.path().join("copy");
    fs::create_dir(&copy).unwrap();
    for name in [IDENTITY_FILE, INSTANCE_FILE, FILE_NAME] {
        fs::copy(path.join(name), copy.join(name)).unwrap();
    }
    let is_old = || DataDir::open(&copy, false).unwrap().old_journal.is_noted();
    assert!(is_old());
    let noted = copy.join(OLD_JOURNAL_FILE).exists();
    assert!(noted, "the marker should be on disk for the next startup");
    trust_log(&copy).unwrap();
    assert!(is_old(), "trusting the record log should not imply trusting the journal");
    trust_journal(&copy).unwrap();
    trust_journal(&copy).unwrap();
    assert!(!is_old());
    // A rollback may also be detected while the node is running.
    let mut opened = DataDir::open(&copy, false).unwrap();
    opened.old_journal.note().unwrap();
    drop(opened);
    assert!(is_old());
}

#[test]
fn an_incomplete_log_does_not_make_the_journal_suspect() {
    let (temp, path, _) = new_data_dir();
    distrust_log(&path).unwrap();
    let opened = DataDir::open(&path, false).unwrap();
    assert!(opened.suspect && !opened.old_journal.is_noted());
    drop(opened);
    // Restoring the log creates a different file.
    let temp_copy = temp.path().join("beside");
    fs::copy(path.join(FILE_NAME), &temp_copy).unwrap();
    fs::rename(&temp_copy, path.join(FILE_NAME)).unwrap();
    assert!(DataDir::open(&path, false).unwrap().old_journal.is_noted());
    trust_journal(&path).unwrap();
    // A backup may not include the `instance` file.
    fs::remove_file(path.join(INSTANCE_FILE)).unwrap();
    assert!(DataDir::open(&path, false).unwrap().old_journal.is_noted());
}

#[test]
fn a_key_without_its_log_is_suspect_and_a_log_without_its_key_refused() {
    let (_temp, path, _) = new_data_dir();
    fs::remove_file(path.join(FILE_NAME)).unwrap();
    let opened = DataDir::open(&path, false).unwrap();
    assert!(opened.suspect);
    opened.storage.append(&[(0, "a record".into())]).unwrap();
    drop(opened);
    fs::remove_file(path.join(IDENTITY_FILE)).unwrap();
    assert!(matches!(DataDir::open(&path, true), Err(DataDirError::NoKey(_))));
}

#[test]
fn a_zeroed_instance_file_is_not_taken_for_a_restore() {
    let (_temp, path, _) = new_data_dir();
    fs::create_dir_all(path.join("spare")).unwrap();
    trust_log(&path).unwrap();
    fs::write(path.join(INSTANCE_FILE), [0; 100]).unwrap();
    let opened = DataDir::open(&path, false).unwrap();
    assert!(opened.suspect && !opened.old_journal.is_noted());
}
