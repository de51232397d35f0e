//! Two nodes take turns with one archive.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};
use nix::libc::O_DSYNC;
use quorate_replication::files::capture::Scope;

use crate::archive::CHUNK_BYTES;
use crate::root::stamp;
use crate::{
    Archiver, Config, Draft, StandbyCheck, create_archive, create_directory, extract_on_standby,
    latest_quarantine, mark_restored,
};

/// Tests take turns, because a child that one of them is starting holds the open files of all. That
/// would delay the notification of a close.
static TURN: Mutex<()> = Mutex::new(());

struct Pair(tempfile::TempDir, #[expect(dead_code, reason = "a guard")] MutexGuard<'static, ()>);

impl Pair {
    fn new() -> Pair {
        Pair(tempfile::tempdir().unwrap(), TURN.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn config(&self, node: &str) -> Config {
        let state = self.0.path().join(node);
        create_directory(&state.join("data")).unwrap();
        Config {
            directories: vec![("data".into(), state.join("data"))],
            archive: self.0.path().join("archive.db"),
            excluded: vec![state.join("data/main.db")],
            state,
            node: node.into(),
            numeric_owners: false,
        }
    }

    fn start(&self, node: &str) -> Archiver {
        Archiver::start(&self.config(node), &mut |_, _| Ok(())).unwrap()
    }

    fn sh(&self, node: &str, script: &str) -> String {
        let directory = self.config(node).state.join("data");
        let output =
            Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Runs a program, which commits and then loses its machine.
    fn run(&self, node: &str, script: &str) -> String {
        let mut archiver = self.start(node);
        self.sh(node, script);
        archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
        while archiver.sweep().unwrap() {}
        archiver.warning()
    }

    fn listing(&self, node: &str) -> String {
        self.sh(node, "find . -printf '%p %y %m %l\\n' -type f -printf '%p %n %T@\\n' -exec cksum {} + | sort")
    }
}

#[test]
fn each_kind_of_change_survives_a_failover() {
    let (pair, mut nodes) = (Pair::new(), ["a", "b"]);
    for script in [
        "mkdir -p d/e empty; seq 90000 > d/e/big; : > d.zero; echo > \"$(printf 'a\\377\\nb')\"",
        "ln d/e/big hard; ln -s d/e soft; chmod 751 d; touch -d 1960-01-01 d.zero",
        "echo more >> hard; mv d f; echo new > f/e/new; truncate -s 1M sparse",
        "chmod 555 f/e; rm soft; mkdir soft; echo x > soft/big; rmdir empty; echo file > empty",
        "cp hard copy; mv copy hard; chmod 755 f/e",
        "cd ..; mv data old; mkdir data; mv old/soft data",
    ] {
        assert_eq!(pair.run(nodes[0], script), "");
        pair.start(nodes[1]);
        assert_eq!(pair.listing(nodes[1]), pair.listing(nodes[0]), "{script}");
        nodes.reverse();
    }
}

#[test]
fn unreplicated_files_are_quarantined_and_databases_are_left_alone() {
    let pair = Pair::new();
    pair.sh("a", "echo 1 > old; echo 2 > kept; echo a > main.db-wal");
    create_archive(&pair.config("a")).unwrap();
    let refusal = Archiver::start(&pair.config("b"), &mut |_, _| Ok(())).unwrap_err();
    assert!(refusal.contains("node a has not finished"), "{refusal}");
    assert!(pair.run("a", "ln -s ../quarantine out").contains("leaves the directory"));
    pair.sh("a", "echo 3 > late; : > kept");
    pair.run("b", "rm old; test ! -e main.db-wal");
    pair.start("a");
    assert_eq!(pair.sh("a", "echo * $(cat kept)"), "kept main.db-wal out 2");
    assert_eq!(
        pair.sh("a", "echo $(find ../quarantine -type f -printf '%f\\n' | sort)"),
        "kept late"
    );
}

#[test]
fn a_filled_archive_takes_the_files_as_they_are_at_the_first_start() {
    let pair = Pair::new();
    let config = pair.config("a");
    pair.sh("a", "seq 400000 > big; echo 1 > changed; echo 2 > deleted");
    assert!(Draft::filled(&config, &mut |_, _| Err("cancelled".into())).is_err());
    assert_eq!(pair.sh("a", "ls ../.."), "a");
    Draft::filled(&config, &mut |_, _| Ok(())).unwrap().install(&config).unwrap();
    let size = || config.archive.metadata().unwrap().len();
    let filled = size();
    assert!(Archiver::start(&pair.config("b"), &mut |_, _| Ok(())).is_err());
    pair.sh("a", "echo 3 > changed; rm deleted");
    pair.run("a", "true");
    assert!(size() < filled + CHUNK_BYTES as u64, "the chunks were stored again");
    pair.start("b");
    assert_eq!(pair.listing("b"), pair.listing("a"));
}

#[test]
fn changes_after_a_clean_stop_are_adopted_unless_the_directory_is_empty() {
    let pair = Pair::new();
    pair.run("a", "touch one two");
    for script in ["mv two three", "rm *"] {
        pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
        pair.sh("a", script);
        pair.start("a");
        assert_eq!(pair.sh("a", "echo *"), "one three");
    }
}

#[test]
fn a_scrub_of_a_stopped_application_repairs_damage_and_keeps_edits() {
    let pair = Pair::new();
    pair.sh("a", "echo 1 > damaged; echo 2 > edited; touch -d 2001-01-01 *");
    pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
    pair.sh("a", "echo 7 > damaged; touch -d 2001-01-01 damaged; echo 8 > edited");
    let mut check = StandbyCheck::of_stopped(&pair.config("a")).unwrap().unwrap();
    assert!(check.step(0).unwrap().damaged.unwrap().ends_with("damaged"));
    assert_eq!(check.step(1).unwrap().damaged, None);
    assert_eq!(pair.sh("a", "echo $(cat *)"), "1 8");
    pair.start("a");
    pair.start("b");
    assert_eq!(pair.sh("b", "echo $(cat *)"), "1 8");
}

#[test]
fn the_deletion_of_a_whole_directory_is_reported() {
    let pair = Pair::new();
    pair.run("a", "touch file");
    assert!(pair.run("a", "rm -r ../data").contains("no longer exists"));
}

#[test]
fn changes_on_a_former_primary_are_not_adopted() {
    let pair = Pair::new();
    pair.run("a", "touch one two");
    pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
    pair.start("b");
    pair.sh("a", "rm one");
    pair.start("a");
    assert_eq!(pair.sh("a", "echo *"), "one two");
}

#[test]
fn no_commit_succeeds_after_the_directory_is_linked_elsewhere() {
    let pair = Pair::new();
    pair.sh("a", "touch one; cd ..; mv data old; ln -s old data");
    let mut archiver = pair.start("a");
    pair.sh("a", "cd ..; mkdir new; ln -sfn new data");
    let error = archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap_err();
    assert!(error.contains("linked to another directory"), "{error}");
    drop(archiver);
    pair.start("a");
    assert_eq!(pair.sh("a", "echo *"), "one");
}

#[test]
fn a_file_that_is_damaged_after_a_clean_stop_is_restored() {
    let pair = Pair::new();
    pair.run("a", "seq 90000 > big; ln big hard; seq 9 > short; echo 1 > edited");
    pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
    pair.sh("a", "echo 22 > edited");
    let intact = pair.listing("a");
    let damage = "touch -r big ../time; printf x 1<> big; touch -r ../time big
        touch -r short ../time; truncate -s 3 short; touch -r ../time short";
    pair.sh("a", damage);
    for node in ["a", "b"] {
        pair.start(node);
        assert_eq!(pair.listing(node), intact);
    }
    let quarantined = pair.sh("a", "echo $(find ../quarantine -type f -printf '%f\\n' | sort)");
    assert_eq!(quarantined, "big hard short");
}

#[test]
fn only_a_write_replicates_new_contents() {
    let pair = Pair::new();
    pair.run(
        "a",
        "mkdir d; for name in mode dated moved d/below copied saved; do echo good > $name; done",
    );
    // A write through a name that is not watched is as silent as damage.
    let damage = "for name in mode dated moved d/below; do
        ln $name ../other; touch -r $name ../time; echo evil > ../other; touch -r ../time ../other; rm ../other
    done";
    let mut archiver = pair.start("a");
    for script in [
        damage,
        "chmod 600 mode; touch -c dated; mv moved renamed",
        "mv d e",
        "touch -r copied ../time; echo next > copied; touch -r ../time copied; chmod 600 copied",
        // The new file may get the inode of the old one.
        "touch -r saved ../time; mv saved ../gone; rm ../gone; echo next > t; touch -r ../time t; mv t new",
    ] {
        pair.sh("a", script);
        archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    }
    drop(archiver);
    pair.start("b");
    assert_eq!(
        pair.sh("b", "echo $(cat mode dated renamed e/below copied new)"),
        "good good good good next next"
    );
}

#[test]
fn a_new_hard_link_replicates_a_write_but_no_damage() {
    let pair = Pair::new();
    pair.run("a", "echo good | tee one > two; touch -d 2001-01-01 *");
    let mut archiver = pair.start("a");
    for script in [
        "ln one ../other; echo evil > ../other; touch -d 2001-01-01 ../other; rm ../other",
        "ln one link",
        "ln two first; ln two second; echo next > first; touch -d 2001-01-01 first",
    ] {
        pair.sh("a", script);
        archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    }
    drop(archiver);
    pair.start("b");
    assert_eq!(pair.sh("b", "echo $(cat one link two second)"), "good good next next");
}

fn flush(archiver: &mut Archiver, file: &File) -> usize {
    let mut read = 0;
    archiver.flush(stamp(&file.metadata().unwrap()).file, None);
    let mut count = |_, bytes| {
        read += bytes;
        Ok(())
    };
    archiver.capture(Scope::Closed, &mut count).unwrap();
    read
}

#[test]
fn an_fsync_replicates_an_open_file_and_reads_only_the_end_of_a_log() {
    let pair = Pair::new();
    pair.sh("a", "seq 900000 > log");
    let path = pair.config("a").state.join("data/log");
    let mut archiver = pair.start("a");
    let mut log = File::options().append(true).open(&path).unwrap();
    for _ in 0..3 {
        log.write_all(b"more").unwrap();
        assert!(flush(&mut archiver, &log) <= CHUNK_BYTES);
    }
    // Another writer changes the middle, first while it has the file open and then after closing it.
    for offset in [2 << 20, 3 << 20] {
        let other = File::options().write(true).open(&path).unwrap();
        other.write_all_at(b"changed", offset).unwrap();
        let _open = (offset == 2 << 20).then_some(other);
        log.write_all(b"more").unwrap();
        flush(&mut archiver, &log);
    }
    drop(archiver);
    pair.start("b");
    assert_eq!(pair.listing("b"), pair.listing("a"));
}

#[test]
fn a_write_through_a_name_that_is_gone_is_replicated() {
    let pair = Pair::new();
    let mut archiver = pair.start("a");
    let file = File::create(pair.config("a").state.join("draft")).unwrap();
    for script in
        ["ln ../draft first; rm ../draft", "ln first second; rm first; seq 3000 | xargs touch"]
    {
        pair.sh("a", script);
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    }
    file.write_all_at(b"late", 0).unwrap();
    drop(file);
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    drop(archiver);
    pair.start("b");
    assert_eq!(pair.sh("b", "cat second"), "late");
}

#[test]
fn only_sidecars_and_excluded_entries_are_left_out() {
    let pair = Pair::new();
    let mut config = pair.config("a");
    config.excluded.extend(["*.tmp".into(), "data/cache".into()]);
    pair.sh(
        "a",
        "mkdir -p cache d/cache; touch cache/x d/cache/x d/x.tmp main.db-wal main.db-wallpaper",
    );
    Archiver::start(&config, &mut |_, _| Ok(())).unwrap();
    pair.start("b");
    assert_eq!(pair.sh("b", "echo $(find . -type f | sort)"), "./d/cache/x ./main.db-wallpaper");
}

#[test]
fn files_stay_with_a_database_that_the_program_has_replaced() {
    let pair = Pair::new();
    pair.sh("a", "touch main.db new");
    let mut archiver = pair.start("a");
    pair.sh("a", "mv main.db new ..; touch main.db old");
    let error = archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap_err();
    assert!(error.contains("main.db was moved or replaced"), "{error}");
    drop(archiver);
    pair.start("a");
    assert_eq!(pair.sh("a", "echo *"), "main.db new");
}

#[test]
fn files_that_cannot_be_protected_are_reported() {
    for (contents, flags, warning) in [
        (&b"SQLite format 3\0 and the rest of its header"[..], 0, "not declared"),
        (b"x", O_DSYNC, "O_DSYNC"),
    ] {
        let pair = Pair::new();
        pair.sh("a", "touch file");
        let mut archiver = pair.start("a");
        let path = pair.config("a").state.join("data/file");
        let mut file = File::options().write(true).custom_flags(flags).open(path).unwrap();
        file.write_all(contents).unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
        assert!(archiver.warning().contains(warning), "{}", archiver.warning());
    }
}

#[test]
fn a_strict_capture_fails_before_it_commits_what_a_failover_would_lose() {
    let header = "printf 'SQLite format 3\\0%040d' 0";
    let wal = "printf '\\67\\177\\6\\202\\0\\0\\0\\0\\0\\0\\4\\0%040d' 0";
    for (script, is_refused) in [
        (format!("{header} > cart.db; : > cart.db-journal"), true),
        (format!("{wal} > cart.db-wal"), true),
        (format!("{header} > cart.db"), false),
        ("ln -s /usr/bin/env tool".to_owned(), false),
    ] {
        let pair = Pair::new();
        pair.sh("a", "touch cart.db cart.db-wal");
        let mut archiver =
            Archiver::start_with(&pair.config("a"), true, &mut |_, _| Ok(())).unwrap();
        pair.sh("a", &format!("{script}; echo 1 > receipt"));
        let captured = archiver.capture(Scope::All, &mut |_, _| Ok(()));
        assert_eq!(captured.is_err_and(|it| it.contains("not declared")), is_refused, "{script}");
        drop(archiver);
        Archiver::start_with(&pair.config("b"), true, &mut |_, _| Ok(())).unwrap();
        assert_eq!(pair.config("b").state.join("data/receipt").exists(), !is_refused, "{script}");
    }
}

#[test]
fn no_node_starts_with_a_part_of_data_whose_import_was_refused() {
    let pair = Pair::new();
    let start = |node| Archiver::start_with(&pair.config(node), true, &mut |_, _| Ok(()));
    pair.sh("a", "echo 1 > photo; ln -s /mnt/videos videos");
    assert!(start("a").unwrap_err().contains("videos is a symbolic link"));
    assert!(start("b").unwrap_err().contains("has not finished"));
    pair.sh("a", "rm videos");
    let photo = pair.config("a").state.join("data/photo");
    if rustix::fs::setxattr(&photo, "user.album", b"7", rustix::fs::XattrFlags::empty()).is_err() {
        return crate::not_run::needs("extended attributes in the temporary directory");
    }
    assert!(start("a").unwrap_err().contains("photo has extended attributes"));
    rustix::fs::removexattr(&photo, "user.album").unwrap();
    start("a").unwrap();
}

#[test]
fn a_database_whose_wal_is_excluded_is_reported() {
    for (pattern, is_reported) in [("*-wal", true), ("u.db*", false)] {
        let pair = Pair::new();
        let mut config = pair.config("a");
        config.excluded.push(pattern.into());
        let mut archiver = Archiver::start(&config, &mut |_, _| Ok(())).unwrap();
        pair.sh("a", "echo 1 > u.db; echo 1 > u.db-wal");
        archiver.note_commit(&config.state.join("data/u.db-wal").canonicalize().unwrap());
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
        assert_eq!(archiver.warning().contains("`-wal` file is excluded"), is_reported);
    }
}

/// Enough entries for a standby to extract them.
const MANY_FILES: &str = "mkdir many; cd many; seq 2100 | xargs touch; cd ..";

#[test]
fn a_takeover_extracts_only_what_the_standby_lacks() {
    let pair = Pair::new();
    let standby = pair.config("b");
    pair.run("a", &format!("{MANY_FILES}; seq 90000 > big; echo 1 > small; echo 1 > gone"));
    let interrupt =
        &mut |activity, _| if activity == "extracting" { Err(String::new()) } else { Ok(()) };
    assert!(extract_on_standby(&standby, None, interrupt).is_err());
    let generation = extract_on_standby(&standby, None, &mut |_, _| Ok(())).unwrap();
    assert!(generation.is_some());
    assert_eq!(pair.listing("b"), pair.listing("a"));

    pair.run("a", "echo 22 > small; rm gone");
    let mut extracted = 0;
    let mut count = |activity, bytes| {
        extracted += if activity == "extracting" { bytes } else { 0 };
        Ok(())
    };
    let archiver = Archiver::start(&standby, &mut count).unwrap();
    assert_eq!(extracted, 3);
    assert_eq!(pair.listing("b"), pair.listing("a"));
    assert_eq!(latest_quarantine(&standby.state), None);
    drop(archiver);
}

#[test]
fn a_standby_finds_damage_in_its_extracted_files() {
    let pair = Pair::new();
    let standby = pair.config("b");
    pair.run("a", &format!("{MANY_FILES}; seq 400000 > big; echo 1 > small"));
    extract_on_standby(&standby, None, &mut |_, _| Ok(())).unwrap();
    let pass = || {
        let mut check = StandbyCheck::new(&standby).unwrap().unwrap();
        let mut damaged = Vec::new();
        let mut next = Some(0);
        while let Some(index) = next {
            let verified = check.step(index).unwrap();
            damaged.extend(verified.damaged);
            next = verified.next;
        }
        damaged
    };
    assert!(pass().is_empty());

    let big = standby.state.join("data/big").canonicalize().unwrap();
    File::options().write(true).open(&big).unwrap().write_all_at(b"x", 2_500_000).unwrap();
    assert_eq!(pass(), [big]);
    pair.start("b");
    assert_eq!(pair.listing("b"), pair.listing("a"));
}

#[test]
fn files_that_disappear_while_the_program_is_stopped_are_reported() {
    let pair = Pair::new();
    pair.run("a", "echo 1 > one; echo 2 > two; echo 3 > three; echo 4 > four");
    for (script, expected) in [("mv one 1", ""), ("rm three two", "three (and 1 more) disappeared")]
    {
        pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
        pair.sh("a", script);
        let warning = pair.run("a", "rm -f four");
        assert!(
            warning.contains(expected) && warning.is_empty() == expected.is_empty(),
            "{warning}"
        );
    }
}

#[test]
fn a_standby_leaves_manual_changes_and_shared_directories_alone() {
    let pair = Pair::new();
    pair.run("a", MANY_FILES);
    pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
    pair.sh("a", "echo edited > manual");
    extract_on_standby(&pair.config("a"), None, &mut |_, _| Ok(())).unwrap();
    assert_eq!(pair.sh("a", "cat manual"), "edited");

    let shared = Config { directories: pair.config("a").directories, ..pair.config("b") };
    extract_on_standby(&shared, None, &mut |_, _| Ok(())).unwrap();
    assert_eq!(pair.sh("a", "cat manual"), "edited");
}

#[test]
fn the_files_of_a_subdirectory_that_is_not_mounted_are_restored() {
    let pair = Pair::new();
    pair.run("a", "mkdir media cache; echo 1 > media/photo; touch settings cache/old");
    pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
    pair.sh("a", "rm cache/old");
    pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
    // An unmount leaves another directory at the same path.
    pair.sh("a", "mv media ../volume; mkdir media");
    pair.run("a", "");
    pair.run("b", "");
    assert_eq!(pair.sh("b", "cat media/photo; ls cache"), "1");
}

#[test]
fn an_excluded_file_does_not_keep_its_directory_from_being_replaced() {
    let pair = Pair::new();
    pair.run("a", "mkdir -p plugin/inner; touch plugin/code");
    pair.run("b", "mv plugin other; ln -s other plugin");
    pair.sh("a", "echo 1 > plugin/inner/code.pyc");
    let mut config = pair.config("a");
    config.excluded.push("*.pyc".into());
    Archiver::start(&config, &mut |_, _| Ok(())).unwrap();
    assert_eq!(pair.sh("a", "readlink plugin"), "other");
    assert_eq!(pair.sh("a", "find ../quarantine -name code.pyc -exec cat {} +"), "1");
}

#[test]
fn a_hole_in_a_file_that_is_open_for_appending_is_replicated() {
    let pair = Pair::new();
    pair.sh("a", "head -c 3000000 /dev/urandom > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().append(true).open(path).unwrap();
    for round in 0..3 {
        if round == 2 {
            let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            fallocate(&log, punch, 1 << 20, 1 << 19).unwrap();
        }
        log.write_all(b"x").unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    }
    drop(archiver);
    pair.run("b", "");
    assert_eq!(pair.sh("b", "cksum log"), pair.sh("a", "cksum log"));
}

#[test]
fn a_writer_that_closes_a_log_during_a_capture_is_not_taken_for_an_appender() {
    let pair = Pair::new();
    pair.sh("a", "head -c 500000 /dev/zero | tr '\\0' a > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().append(true).open(&path).unwrap();
    log.write_all(b"x").unwrap();
    // One of these is read between the poll and the log.
    pair.sh("a", "echo > a; echo > z");
    let mut editor = File::options().write(true).open(&path).ok();
    editor.as_ref().unwrap().write_all_at(b"b", 200_000).unwrap();
    let mut close = |_, bytes| {
        editor.take_if(|_| bytes > 0);
        Ok(())
    };
    archiver.capture(Scope::All, &mut close).unwrap();
    archiver.stop(&mut |_, _| Ok(())).unwrap();
    pair.run("b", "");
    assert_eq!(pair.sh("b", "tr -d a < log"), "bx");
}

#[test]
fn damage_in_the_old_part_of_a_file_that_is_appended_to_is_not_replicated() {
    let pair = Pair::new();
    pair.sh("a", "head -c 500000 /dev/zero | tr '\\0' a > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().append(true).open(path).unwrap();
    for round in 0..4 {
        if round == 3 {
            // Nothing shows this write, as nothing shows damage.
            fcntl(&log, FcntlArg::F_SETFL(OFlag::empty())).unwrap();
            log.write_all_at(b"b", 200_000).unwrap();
            fcntl(&log, FcntlArg::F_SETFL(OFlag::O_APPEND)).unwrap();
        }
        log.write_all(b"x").unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    }
    // A reader is no new writer.
    pair.sh("a", "wc log");
    drop(log);
    archiver.stop(&mut |_, _| Ok(())).unwrap();
    pair.run("b", "");
    assert_eq!(pair.sh("b", "tr -d a < log"), "xxxx");
    // Another writer may change any part.
    let mut archiver = pair.start("b");
    let path = pair.config("b").state.join("data/log");
    let mut log = File::options().append(true).open(&path).unwrap();
    for round in 0..4 {
        if round == 3 {
            File::options().write(true).open(&path).unwrap().write_all_at(b"c", 200_000).unwrap();
        }
        log.write_all(b"y").unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    }
    drop(archiver);
    pair.run("c", "");
    assert_eq!(pair.sh("c", "tr -d a < log"), "cxxxxyyyy");
}

#[test]
fn a_directory_beside_the_replicated_ones_is_reported() {
    let pair = Pair::new();
    let mut config = pair.config("a");
    let base = config.state.join("files");
    config.directories = vec![("data".into(), base.join("data"))];
    config.excluded = vec![base.join("db/main.db")];
    create_directory(&base.join("data")).unwrap();
    let archiver = Archiver::start(&config, &mut |_, _| Ok(())).unwrap();
    pair.sh("a", "cd ../files; mkdir db migrations; touch db/main.db data/upload");
    assert_eq!(archiver.warning(), "");
    pair.sh("a", "touch ../files/migrations/1.js");
    assert!(archiver.warning().contains("add `migrations` to `files`"), "{}", archiver.warning());
}

/// Changes `name` through a name that is not watched, which is as silent as damage.
const DAMAGE: &str =
    "ln $name ../other; echo evil > ../other; touch -d 2001-01-01 ../other; rm ../other";

#[test]
fn a_file_that_gives_up_its_name_replicates_no_damage() {
    let pair = Pair::new();
    pair.run("a", "echo good | tee log mail twice edited > photo; touch -d 2001-01-01 *");
    let mut archiver = pair.start("a");
    for script in [
        &format!("for name in log mail twice photo; do {DAMAGE}; done"),
        "mv log log.1; echo next > log",
        "ln mail read; rm mail",
        "ln twice once",
        "rm twice",
        "echo next > edited; touch -d 2001-01-01 edited; ln edited kept; rm edited",
        "mkdir album; mv photo album",
    ] {
        pair.sh("a", script);
        archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    }
    assert!(archiver.warning().contains("album/photo was moved"), "{}", archiver.warning());
    drop(archiver);
    pair.start("b");
    assert_eq!(pair.sh("b", "echo $(cat log.1 read once log kept)"), "good good good next next");
}

#[test]
fn stopping_a_program_for_a_repair_replicates_no_damage() {
    let pair = Pair::new();
    pair.run("a", "echo good | tee index > table; touch -d 2001-01-01 *");
    let mut archiver = pair.start("a");
    // The `chmod` gives the archive the new `ctime`, which real damage leaves alone.
    pair.sh("a", &format!("for name in *; do {DAMAGE}; chmod 600 $name; done"));
    archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    let table = File::options().write(true).open(pair.config("a").state.join("data/table"));
    let found = archiver.verify(0);
    assert!(found.damaged.is_some() && found.also_damaged.len() == 1, "{found:?}");
    drop(table.unwrap());
    archiver.stop(&mut |_, _| Ok(())).unwrap();
    for node in ["a", "b"] {
        pair.start(node);
        assert_eq!(pair.sh(node, "cat index table"), "good\ngood");
    }
}

#[test]
fn a_rotated_directory_replicates_a_write_but_no_damage() {
    let pair = Pair::new();
    pair.run("a", "mkdir d e f; echo good | tee d/x e/x > f/x; touch -d 2001-01-01 */x");
    let mut archiver = pair.start("a");
    for script in [
        &format!("name=d/x; {DAMAGE}"),
        "mv d d.1; mkdir d",
        "mv e e.1; mkdir e; echo next > e.1/x; touch -d 2001-01-01 e.1/x",
        "echo next > f/x; touch -d 2001-01-01 f/x; mv f f.1",
    ] {
        pair.sh("a", script);
        archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    }
    drop(archiver);
    pair.start("b");
    assert_eq!(pair.sh("b", "echo $(cat */x)"), "good next next");
}

/// Starts a process that maps `path`, and keeps no descriptor. Each byte of input is written to the
/// mapping and echoed.
fn map(path: &std::path::Path, protection: u8) -> Child {
    let script = "import ctypes, os, sys
c, protection = ctypes.CDLL(None), int(sys.argv[2])
c.mmap.restype = ctypes.c_void_p
file = os.open(sys.argv[1], os.O_RDWR if protection else os.O_RDONLY)
at = c.mmap(None, ctypes.c_size_t(300_000), protection or 1, 1, file, ctypes.c_long(0))
os.close(file)
while byte := os.read(0, 1):
    if byte != b'-':
        c.mprotect(ctypes.c_void_p(at), ctypes.c_size_t(300_000), 3)
        ctypes.memmove(at + 200_000, byte, 1)
    os.write(1, byte)";
    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(path).arg(protection.to_string());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    tell(&mut child, b'-');
    child
}

fn tell(child: &mut Child, byte: u8) {
    child.stdin.as_mut().unwrap().write_all(&[byte]).unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
}

#[test]
fn a_change_through_a_mapping_of_a_log_is_replicated() {
    // The mapping is writable, can be made so, or never is.
    for protection in [3, 1, 0] {
        let pair = Pair::new();
        pair.sh("a", "head -c 700000 /dev/zero | tr '\\0' a > log");
        let mut archiver = pair.start("a");
        let path = pair.config("a").state.join("data/log");
        let mut mapper = map(&path, protection);
        let mut log = File::options().append(true).open(&path).unwrap();
        for round in 0..4 {
            if round == 3 && protection > 0 {
                tell(&mut mapper, b'm');
            }
            log.write_all(b"a").unwrap();
            assert_eq!(flush(&mut archiver, &log) <= CHUNK_BYTES, protection == 0);
        }
        drop(archiver);
        mapper.wait().unwrap();
        pair.start("b");
        assert_eq!(pair.sh("b", "tr -d a < log"), if protection > 0 { "m" } else { "" });
    }
}

#[test]
fn an_appender_that_could_map_its_file_is_no_proof_of_appends() {
    let pair = Pair::new();
    pair.sh("a", "seq 100000 > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().read(true).append(true).open(path).unwrap();
    for _ in 0..3 {
        log.write_all(b"more").unwrap();
        assert_eq!(flush(&mut archiver, &log) as u64, log.metadata().unwrap().len());
    }
}

#[test]
fn an_fsync_in_a_container_finds_a_mapped_file() {
    let pair = Pair::new();
    pair.sh("a", "mkdir d; head -c 300000 /dev/zero | tr '\\0' a > d/table");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/d/table");
    let mut mapper = map(&path, 3);
    tell(&mut mapper, b'm');
    archiver.flush(stamp(&path.metadata().unwrap()).file, Some("/mnt/volume/d/table".as_ref()));
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    drop(archiver);
    mapper.wait().unwrap();
    pair.start("b");
    assert_eq!(pair.sh("b", "tr -d a < d/table"), "m");
}

#[test]
fn no_warning_hides_another() {
    let pair = Pair::new();
    let data = pair.config("a").state.join("data").canonicalize().unwrap();
    let mut archiver = pair.start("a");
    archiver.check_names(|path| path.ends_with("box7").then(|| format!("{}!", path.display())));
    pair.sh("a", "seq 1100 | xargs touch; mkdir -p z/box7; ln -s /etc out");
    let set = |name: &str, key, value: &[u8]| {
        rustix::fs::setxattr(data.join(name), key, value, rustix::fs::XattrFlags::empty())
    };
    if (1..=1100).any(|name| set(&name.to_string(), "user.tag", b"red").is_err()) {
        return crate::not_run::needs("extended attributes in the temporary directory");
    }
    let entries: [[u32; 2]; 5] = [[0x6_0001, !0], [2, 4321], [4, !0], [0x10, !0], [0x20, !0]];
    let acl = std::iter::once(2).chain(entries.concat()).flat_map(u32::to_le_bytes);
    set("1", "system.posix_acl_access", &acl.collect::<Vec<_>>()).unwrap();
    let directory = stamp(&data.metadata().unwrap()).file;
    let attempt = crate::Attempt::SynchronousWrite;
    assert_eq!(archiver.admits(attempt, directory, "/in/container/1".as_ref()), Some(true));
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    let expected = [
        "out is a symbolic",
        "1 is written with O_SYNC",
        "1 has extended",
        "1 has an ACL",
        "z/box7!",
    ];
    let warnings = archiver.warnings();
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    assert!(warnings.iter().zip(expected).all(|(it, part)| it.contains(part)), "{warnings:#?}");
    pair.sh("a", "rm -r *");
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    // The program may write each of its files so, under a temporary name.
    assert_eq!(archiver.warnings(), warnings[1..2]);
}

#[test]
fn a_large_file_is_reported_once_several_fsyncs_have_read_it_again() {
    let pair = Pair::new();
    pair.sh("a", "truncate -s 33M ring");
    let mut archiver = pair.start("a");
    let ring = File::options().write(true).open(pair.config("a").state.join("data/ring")).unwrap();
    for fsyncs in 1..=3 {
        ring.write_all_at(&[fsyncs], 0).unwrap();
        flush(&mut archiver, &ring);
        assert_eq!(archiver.warning().contains("ring has over 32 MiB"), fsyncs == 3);
    }
    pair.sh("a", "rm ring");
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    assert_eq!(archiver.warning(), "");
}

#[test]
fn a_last_capture_is_complete_only_once_it_has_settled() {
    let pair = Pair::new();
    pair.run("a", "echo 1 > obsolete");
    let archiver = pair.start("a");
    pair.sh("a", "rm obsolete; echo 0 > busy");
    let busy = pair.config("a").state.join("data/busy");
    let mut reads = 0;
    let mut disturb = |_, bytes| {
        reads += usize::from(bytes > 0);
        if bytes > 0 && reads <= 40 {
            std::fs::write(&busy, reads.to_string()).unwrap();
        }
        Ok(())
    };
    archiver.stop(&mut disturb).unwrap();
    pair.start("b");
    assert_eq!(pair.sh("b", "echo * $(cat busy)"), "busy 40");
}

/// Returns a callback that cancels the work after `left` bytes have been replicated.
fn cancel_after(mut left: usize) -> impl FnMut(&'static str, usize) -> Result<(), String> {
    move |activity, bytes| {
        left = left.saturating_sub(if activity == "replicating" { bytes } else { 0 });
        if left == 0 { Err("cancelled".to_owned()) } else { Ok(()) }
    }
}

/// Ends a run on `a` whose last capture is cancelled after some commits.
fn end_unfinished(pair: &Pair, config: &Config) {
    pair.sh("a", "mkdir cache; echo 1 | tee cache/x old > same-time");
    let archiver = Archiver::start(config, &mut |_, _| Ok(())).unwrap();
    pair.sh(
        "a",
        "rm -r cache old; mkdir cache; head -c 6000000 /dev/urandom > dump
        touch -r same-time ../time; echo 2 > same-time; touch -r ../time same-time",
    );
    assert!(archiver.stop(&mut cancel_after(2_000_000)).unwrap_err().contains("cancelled"));
}

#[test]
fn the_next_start_here_finishes_a_last_capture() {
    let pair = Pair::new();
    let mut config = pair.config("a");
    // An empty directory is extracted, which must not affect the other.
    config.directories.push(("empty".into(), config.state.join("empty")));
    end_unfinished(&pair, &config);
    let written = pair.listing("a");
    for bytes in [4_000_000, 1] {
        assert!(Archiver::start(&config, &mut cancel_after(bytes)).is_err());
    }
    assert_eq!(Archiver::start(&config, &mut |_, _| Ok(())).unwrap().warning(), "");
    pair.start("b");
    assert_eq!(pair.listing("b"), written);
}

#[test]
fn a_last_capture_is_not_finished_after_another_node_or_a_restore() {
    for is_restored in [false, true] {
        let pair = Pair::new();
        end_unfinished(&pair, &pair.config("a"));
        match is_restored {
            true => mark_restored(&pair.config("a").archive).unwrap(),
            false => drop(pair.start("b")),
        }
        pair.start("a");
        assert_eq!(pair.sh("a", "echo * $(cat same-time)"), "cache old same-time 1");
        assert_eq!(pair.sh("a", "find ../quarantine -name dump | wc -l"), "1");
    }
}
