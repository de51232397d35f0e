//! Pruning: a proposal goes round and is signed, history is forgotten, and who is behind gets a snapshot.

use quorate_core::checkpoint::{self, Page, Part};
use quorate_core::node::{Command, Message};
use quorate_core::store::Change;

use crate::nodes::Nodes;
use crate::stage::Stage;
use crate::{A, B, C, D};

/// Members with a history of which one write lasts, and nodes that are none yet.
fn history(members: usize, nodes: usize) -> Stage<Nodes> {
    let mut stage = Stage::mesh(Nodes::default(), members, nodes);
    stage.put(A, "colour", "green");
    stage.put(B, "colour", "red");
    stage.put(A, "shape", "round");
    stage.change(A, Change::Delete { key: "shape".into() });
    stage.run_ms(2_000);
    stage
}

/// A and B have pruned, and invited C.
fn pruned() -> Stage<Nodes> {
    let mut stage = history(2, 3);
    stage.change(A, Change::Invite { node: stage.id(C) });
    stage.run_ms(100);
    stage.prune(A, Some(0), true);
    stage.run_ms(2_000);
    stage
}

fn is_page(message: &Message) -> bool {
    matches!(message, Message::Checkpoint(checkpoint::Message::Page(_)))
}

#[test]
fn a_history_is_pruned() {
    let mut stage = history(3, 3);
    stage.say("A value was written over and another deleted. A only asks what pruning would do.");
    stage.prune(A, None, false);
    stage.run_ms(100);
    stage.say(
        "Now it proposes. Who has all signatures replaces its first record, and only then forgets.",
    );
    stage.prune(A, None, true);
    stage.note(A, "finds its proposal", &stage.machine(A).proposal());
    stage.run_ms(2_000);
    stage.note(A, "finds its proposal", &stage.machine(A).proposal());
    stage.say("There is nothing more to settle.");
    stage.prune(B, None, true);
    stage.say("B starts again on what is left, and reads the same.");
    stage.start(B);
    stage.run_ms(3_000);
    stage.read(B, "colour");
    stage.read(B, "shape");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_member_does_not_sign() {
    let mut stage = history(3, 3);
    stage.say("C is down. The proposal is told again and again, and nothing is forgotten.");
    stage.stop(C);
    stage.prune(A, None, true);
    stage.run_ms(41_000);
    stage.note(A, "finds its proposal", &stage.machine(A).proposal());
    stage.say("C comes back, hears of it at once, and signs.");
    stage.start(C);
    stage.run_ms(3_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn an_absent_member_is_passed_over() {
    let mut stage = history(3, 3);
    stage.isolate(C);
    stage.put(C, "size", "large");
    stage.put(A, "colour", "blue");
    stage.put(A, "colour", "white");
    stage.run_ms(2_000);
    stage.say("C is cut off, and has written meanwhile. It cannot pass over the two others.");
    stage.prune(C, Some(1_000), true);
    stage.say("They can pass over C, once it has been silent for long enough.");
    stage.prune(A, Some(3_600_000), false);
    stage.prune(A, Some(1_000), true);
    stage.run_ms(2_000);
    stage.say("C lacks what is forgotten. It gets the snapshot, and keeps its own write.");
    stage.link(C, B);
    stage.run_ms(3_000);
    stage.read(C, "colour");
    stage.read(A, "size");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn two_propose_at_once() {
    let mut stage = history(3, 3);
    stage.say("A and B propose within a moment. The later proposal takes the place of the other.");
    stage.prune(A, None, true);
    stage.run_ms(5);
    stage.prune(B, None, true);
    stage.run_ms(2_000);
    stage.note(A, "finds its proposal", &stage.machine(A).proposal());
    stage.put(A, "colour", "blue");
    stage.say("The next time B's signature is not B's when it reaches A, which shows B the door and has it from C.");
    stage.meddler = |from, to, message| {
        if let Message::Checkpoint(checkpoint::Message::Signed { by, signature, .. }) = message
            && (from, to) == (B, A)
        {
            *signature = quorate_core::identity::Identity::from_seed([9; 32]).sign(&by.0);
        }
        true
    };
    stage.prune(A, None, true);
    stage.run_ms(2_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_newcomer_gets_a_snapshot() {
    let mut stage = pruned();
    stage.put(A, "size", "large");
    stage.say(
        "A and B have pruned, and A has written since. C joins: it gets what lasts, then the rest.",
    );
    stage.join(C, A);
    stage.run_ms(3_000);
    stage.read(C, "colour");
    stage.say("C starts again on that.");
    stage.host.by_hand = true;
    stage.start(C);
    stage.read(C, "colour");
    stage.read(C, "size");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_false_snapshot_is_refused() {
    let mut stage = pruned();
    stage.follow(&[C]);
    stage
        .say("C joins. In A's page nothing lasts of the last entry: C forgets it all, and asks B.");
    stage.meddler = |from, _, message| {
        if let Message::Checkpoint(checkpoint::Message::Page(page)) = message
            && from == A
        {
            page.entries.last_mut().expect("something lasts").1.clear();
        }
        true
    };
    stage.join(C, A);
    stage.run_ms(3_000);
    stage.read(C, "colour");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_snapshot_does_not_come() {
    let mut stage = pruned();
    stage.follow(&[C]);
    stage.say("C joins, and every page is lost. It asks each peer twice, and then begins anew.");
    stage.meddler = |_, _, message| !is_page(message);
    stage.join(C, A);
    stage.run_ms(1_000);
    stage.count(&["Rests"]);
    stage.run_ms(80_000);
    stage.say("Pages pass again. The link to who was asked breaks: the other is asked at once.");
    stage.meddler = |_, _, _| true;
    stage.unlink(C, A);
    stage.run_ms(1_000);
    stage.read(C, "colour");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_snapshot_comes_by_hand() {
    let mut stage = pruned();
    let store = stage.machine(A).store().expect("it has a store");
    let certificate = store.rest().single().expect("it has pruned").clone();
    let entry = |position| stage.entry(A, position).expect("it lasts");
    let entries: Vec<_> =
        store.retained(None).map(|(at, _, ops)| (entry(at), ops.to_vec())).collect();
    let root = certificate.checkpoint.root;
    let page = |from, to| Part::Page(Page { root, entries: entries[from..to].to_vec() });
    let load = |stage: &mut Stage<Nodes>, part| stage.ask(C, Command::Load { ticket: 1, part });
    stage.host.by_hand = true;
    stage.say("C has a snapshot in a file. It has to join first, and to begin at the beginning.");
    load(&mut stage, Part::Of(certificate.clone()));
    stage.join(C, A);
    load(&mut stage, page(0, 1));
    stage.say("One file at a time. What was begun is forgotten if no more comes.");
    load(&mut stage, Part::Of(certificate.clone()));
    load(&mut stage, Part::Of(certificate.clone()));
    load(&mut stage, page(0, 1));
    stage.run_ms(21_000);
    stage.say("So it is after a crash.");
    load(&mut stage, Part::Of(certificate.clone()));
    load(&mut stage, page(0, 1));
    stage.start(C);
    stage.say("The whole of it is taken up, once.");
    load(&mut stage, Part::Of(certificate.clone()));
    load(&mut stage, page(0, 1));
    load(&mut stage, page(1, entries.len()));
    load(&mut stage, Part::End);
    load(&mut stage, Part::Of(certificate));
    stage.read(C, "colour");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn history_is_forgotten_by_itself() {
    let mut stage = history(2, 2);
    stage.say("A keeps history for 16 s, and looks every eighth of that.");
    stage.ask(A, Command::KeepHistory(Some(16_000)));
    stage.run_ms(20_000);
    stage.say("A write that replaces nothing is no reason to prune.");
    stage.put(A, "size", "large");
    stage.run_ms(20_000);
    stage.say("One that does is, once it is old enough.");
    stage.put(A, "size", "small");
    stage.run_ms(20_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_large_mesh_calls_the_roll() {
    let mut stage = Stage::mesh(Nodes { few: Some((2, 2)), ..Nodes::default() }, 4, 4);
    stage.put(A, "colour", "green");
    stage.put(A, "colour", "red");
    stage.host.by_hand = true;
    stage.stop(D);
    stage.unlink(A, C);
    stage.run_ms(2_000);
    stage.count(&["Shuffle", "Dial", "Undial"]);
    stage.say("D is down, and A has no link to C. The first proposal passes over nobody: who signs is there.");
    stage.prune(A, Some(1_000), true);
    stage.run_ms(29_000);
    stage.say("Then A proposes anew, without D.");
    stage.run_ms(3_000);
    insta::assert_snapshot!(stage.transcript());
}
