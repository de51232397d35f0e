//! The last capture of a stop, and changes that are made while the program is stopped.

use super::Pair;
use crate::{Archiver, Config, mark_restored};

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
