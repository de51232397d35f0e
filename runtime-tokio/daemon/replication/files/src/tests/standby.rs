//! What a standby extracts and checks before it takes over.

use std::fs::File;
use std::os::unix::fs::FileExt;

use super::Pair;
use crate::{Archiver, Config, StandbyCheck, extract_on_standby, latest_quarantine};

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
