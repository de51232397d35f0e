//! Sealed stores: who is given which key, and what is read when one comes late.

use quorate_core::entry::Newcomers;
use quorate_core::node::Command;
use quorate_core::store::Change;
use quorate_core::watch::Pattern;

use crate::nodes::Nodes;
use crate::stage::Stage;
use crate::{A, B, C};

fn sealed(members: usize, newcomers: Newcomers) -> Stage<Nodes> {
    let mut stage = Stage::mesh(Nodes::default(), members, 3);
    stage.change(A, Change::Seal { newcomers });
    stage.put(A, "colour", "green");
    stage.run_ms(2_000);
    stage
}

/// A watch shows what a node can read, and from when on.
fn watch(stage: &mut Stage<Nodes>, n: usize) {
    stage.ask(n, Command::Watch { watch: 1, pattern: Pattern::Prefix("".into()) });
}

#[test]
fn a_store_is_sealed_and_its_key_changed() {
    let mut stage = Stage::mesh(Nodes::default(), 2, 3);
    stage.say("A seals the store. B has the key by the same entry, and writes with it.");
    stage.change(A, Change::Seal { newcomers: Newcomers::ReadAll });
    stage.run_ms(100);
    stage.put(B, "colour", "green");
    stage.say("B changes the key. The new one opens the old.");
    stage.change(B, Change::RotateKey);
    stage.run_ms(1_000);
    stage.say("A newcomer gets the newest with its invitation, and reads everything.");
    stage.follow(&[A, C]);
    stage.invite(A, C);
    watch(&mut stage, C);
    stage.run_ms(3_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_newcomer_reads_from_now_on() {
    let mut stage = sealed(2, Newcomers::ReadFromNow);
    stage.follow(&[A, C]);
    stage.say(
        "The invitation begins a key that opens none before: C holds `colour`, and cannot read it.",
    );
    stage.invite(A, C);
    watch(&mut stage, C);
    stage.run_ms(3_000);
    stage.put(A, "shape", "round");
    stage.say("It cannot tell what lasts, so it cannot propose. It signs once a reader has, and is sent the list.");
    stage.prune(C, None, true);
    stage.prune(A, None, true);
    stage.run_ms(2_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_removal_changes_the_key() {
    let mut stage = sealed(3, Newcomers::ReadAll);
    stage.say("A removes C, which hears of it and is shown the door.");
    stage.change(A, Change::Remove { node: stage.id(C) });
    stage.run_ms(1_000);
    stage.say("What is written next is under a key that C was not given.");
    stage.put(B, "colour", "red");
    stage.put(A, "shape", "round");
    stage.put(C, "colour", "black");
    stage.run_ms(1_000);
    stage.say("After a start nobody dials C.");
    stage.host.by_hand = true;
    stage.start(B);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_key_comes_late() {
    let mut stage = sealed(2, Newcomers::ReadAll);
    stage.unlink(A, B);
    stage.host.by_hand = true;
    stage.invite(A, C);
    stage.link(A, C);
    stage.run_ms(3_000);
    watch(&mut stage, C);
    stage.say("B is cut off, and has not heard that A invited C. It changes the key, and writes.");
    stage.change(B, Change::RotateKey);
    stage.put(B, "shape", "round");
    stage.say("B is back. Somebody sees that C lacks the key and hands it out; C reads what it holds already.");
    stage.link(A, B);
    for n in [B, C] {
        stage.run_ms(50);
        stage.ask(n, Command::Sync(None));
    }
    stage.run_ms(4_000);
    insta::assert_snapshot!(stage.transcript());
}
