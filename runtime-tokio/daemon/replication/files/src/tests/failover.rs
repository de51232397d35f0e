//! What the next node finds after a failover, and what is left out.

use std::fs::File;
use std::os::unix::fs::FileExt;

use quorate_replication::files::capture::Scope;

use super::Pair;
use crate::archive::CHUNK_BYTES;
use crate::{Archiver, Draft, create_archive};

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
