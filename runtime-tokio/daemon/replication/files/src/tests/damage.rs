//! Damage is repaired, and is never replicated as if it were a write.

use std::fs::File;

use quorate_replication::files::capture::Scope;

use super::Pair;
use crate::StandbyCheck;

/// Changes `name` through a name that is not watched, which is as silent as damage.
const DAMAGE: &str =
    "ln $name ../other; echo evil > ../other; touch -d 2001-01-01 ../other; rm ../other";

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
