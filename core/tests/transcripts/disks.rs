//! Starts: on a good disk, an old one and a damaged one; and what a node waits for before it writes or is read.

use quorate_core::node::{Command, Message};
use quorate_core::store::Change;

use crate::nodes::Nodes;
use crate::stage::Stage;
use crate::{A, B, C};

#[test]
fn a_start_learns_its_own_tip() {
    let mut stage = Stage::of(3);
    stage.put(A, "colour", "green");
    stage.follow(&[A]);
    stage.say(
        "A starts again. A write waits until all have said that they hold no more of its chain.",
    );
    stage.start(A);
    stage.put(A, "colour", "red");
    stage.run_ms(1_000);
    stage.say("With C down, it waits for two seconds.");
    stage.stop(C);
    stage.start(A);
    stage.put(A, "colour", "blue");
    stage.run_ms(3_000);
    stage.say("For B, which is there and does not say, it waits for ten.");
    stage.meddler = |from, _, message| from != B || !matches!(message, Message::Gap(_));
    stage.start(A);
    stage.put(A, "colour", "white");
    stage.run_ms(11_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn an_old_disk_is_found_out() {
    let mut stage = Stage::of(3);
    let backup = stage.seats[A].disk.clone();
    stage.put(A, "colour", "green");
    stage.stop(C);
    stage.stop(A);
    stage.seats[A].disk = backup;
    stage.say("A starts on a backup, and does not know. B gives it back an entry of its own: the write is refused.");
    stage.start(A);
    stage.put(A, "colour", "red");
    stage.run_ms(12_000);
    stage.say("No time helps: C may hold more.");
    stage.put(A, "colour", "red");
    stage.prune(A, None, true);
    stage.say("C comes, and does not.");
    stage.follow(&[A]);
    stage.start(C);
    stage.run_ms(3_000);
    stage.put(A, "colour", "red");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_suspected_disk_is_trusted_by_hand() {
    let mut stage = Stage::of(3);
    stage.stop(C);
    stage.follow(&[A]);
    stage.say("A's host suspects the disk. B vouches for it, but C is gone.");
    stage.host.suspect.insert(A);
    stage.start(A);
    stage.run_ms(12_000);
    stage.put(A, "colour", "green");
    stage.say("The operator knows that C will not be back.");
    stage.ask(A, Command::TrustDisk);
    stage.put(A, "colour", "green");
    stage.say("Suspicion may also come while it runs.");
    stage.ask(A, Command::SuspectDisk);
    stage.put(A, "colour", "red");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_damaged_record_is_fetched_again() {
    let mut stage = Stage::of(3);
    stage.isolate(C);
    stage.put(A, "colour", "green");
    stage.run_ms(2_000);
    stage.damage(B);
    stage.say("B's record of an entry is damaged. That shows when C is to be sent it, and it is not served.");
    stage.link(B, C);
    stage.run_ms(500);
    stage.say("B starts again. It writes nothing until it has the entry back and has heard all; then the hole is forgotten.");
    stage.follow(&[B]);
    stage.start(B);
    stage.put(B, "shape", "round");
    stage.run_ms(3_000);
    stage.put(B, "shape", "round");
    stage.read(B, "colour");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn damage_to_what_lasts_takes_a_snapshot() {
    let mut stage = Stage::of(2);
    stage.put(A, "colour", "green");
    stage.put(A, "colour", "red");
    stage.prune(A, None, true);
    stage.run_ms(2_000);
    stage.damage(B);
    stage.say("What B has lost is settled, so no sync brings it: B says that it rests on nothing.");
    stage.start(B);
    stage.run_ms(3_000);
    stage.read(B, "colour");
    stage.put(B, "shape", "round");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn reads_wait_for_a_mirror() {
    let mut stage = Stage::mesh(Nodes::default(), 2, 3);
    stage.change(A, Change::Mirror { node: stage.id(C) });
    stage.join(C, A);
    stage.run_ms(3_000);
    stage.stop(B);
    stage.put(A, "colour", "green");
    stage.stop(A);
    stage.follow(&[B]);
    stage.say(
        "A wrote while B was down, and is down now. B's reads wait for what the mirror C holds.",
    );
    stage.start(B);
    stage.run_ms(3_000);
    stage.say("They wait for two seconds if the mirror is not reached, and no longer once the host gives it up.");
    stage.host.by_hand = true;
    stage.start(B);
    stage.run_ms(3_000);
    stage.start(B);
    stage.ask(B, Command::Unreachable(stage.id(C)));
    stage.say("They wait again when it is back after a minute; for five seconds, if it does not tell what it holds.");
    stage.run_ms(60_000);
    stage.meddler = |from, _, message| from != C || !matches!(message, Message::Sync(_));
    stage.link(B, C);
    stage.run_ms(12_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_full_disk_takes_nothing() {
    let mut stage = Stage::of(2);
    stage.say("B has no room. It says so, and neither keeps nor acknowledges what comes.");
    stage.ask(B, Command::Full(Some(0)));
    stage.run_ms(100);
    stage.put(A, "colour", "green");
    stage.ask(B, Command::Sync(None));
    stage.run_ms(40_000);
    stage.say("It has room again. The entry comes with the first sync after A has given up the page that is under way.");
    stage.ask(B, Command::Full(None));
    stage.run_ms(45_000);
    stage.read(B, "colour");
    insta::assert_snapshot!(stage.transcript());
}
