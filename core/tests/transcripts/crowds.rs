//! Large meshes, counted as such from a few members on: neighbours, news by asking, speakers, providers.

use quorate_core::content::{self, shape::Part};
use quorate_core::hash::Hash;
use quorate_core::node::{Command, Message};
use quorate_core::store::Change;
use quorate_core::{cluster, providers};

use crate::nodes::{LONG, Nodes};
use crate::stage::Stage;
use crate::{A, B, C, D};

/// A mesh that is large with four members, of whom two speak for all.
fn crowd(members: usize, nodes: usize) -> Stage<Nodes> {
    Stage::mesh(Nodes { few: Some((2, 2)), ..Nodes::default() }, members, nodes)
}

/// Four members with no links but these, whose looking for further ones is routine.
fn without(links: &[(usize, usize)]) -> Stage<Nodes> {
    let mut stage = crowd(4, 4);
    stage.host.by_hand = true;
    links.iter().for_each(|(a, b)| stage.unlink(*a, *b));
    stage.count(&["Shuffle", "Dial", "Undial"]);
    stage.run_ms(2_000);
    stage
}

#[test]
fn a_mesh_becomes_large_and_small_again() {
    let mut stage = crowd(3, 4);
    stage.follow(&[B]);
    stage.show(&["Shuffled"]);
    stage.say("With a fourth member B's host need not keep dialling each: the overlay says whom.");
    stage.invite(A, D);
    stage.run_ms(4_000);
    stage.say("A neighbour is lost, and dialled for a while.");
    stage.stop(D);
    stage.count(&["Shuffle", "Shuffled"]);
    stage.run_ms(45_000);
    stage.say("It is removed: each is dialled again.");
    stage.change(A, Change::Remove { node: stage.id(D) });
    stage.run_ms(15_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn news_is_asked_for_and_then_pushed() {
    let mut stage = without(&[(A, D), (B, C)]);
    stage.count(&["record", "Written"]);
    stage.say(
        "A ring: A to B and C, and these to D. D hears of A's entry from both, and asks the first.",
    );
    stage.put(A, "n", "1");
    stage.run_ms(1_000);
    stage.say("With the second it asks that one to push, and the third comes unasked.");
    stage.put(A, "n", "2");
    stage.run_ms(1_000);
    stage.put(A, "n", "3");
    stage.run_ms(1_000);
    stage.say("B's pushes are lost. D waits a moment, asks C, and has C push from then on.");
    stage.meddler = |from, _, message| from != B || !matches!(message, Message::News(_));
    stage.put(A, "n", "4");
    stage.run_ms(2_000);
    stage.put(A, "n", "5");
    stage.run_ms(1_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn some_speak_for_all() {
    let mut stage = crowd(4, 4);
    stage.stop(D);
    stage.follow(&[A]);
    stage.say("D is down. After a start A dials whom its overlay draws, and writes once two have answered.");
    stage.start(A);
    stage.put(A, "colour", "green");
    stage.run_ms(1_000);
    stage.say("For a disk that may be old two vouch as well, but only when all has had two minutes to spread.");
    stage.count(&["Shuffle", "Dial", "Undial", "contacts", "Opened"]);
    stage.host.suspect.insert(A);
    stage.start(A);
    stage.run_ms(119_900);
    stage.put(A, "colour", "red");
    stage.put(A, "colour", "red");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn voters_are_always_dialled() {
    let mut stage = crowd(4, 4);
    stage.ask(A, Command::Cluster(cluster::Command::Init { ticket: 1 }));
    stage.run_ms(1_000);
    let request = cluster::Request::Add { node: stage.id(B), seat: cluster::Seat::Voter };
    let asked = cluster::Asked { ticket: 1, timeout_ms: 5_000, request };
    stage.ask(A, Command::Cluster(cluster::Command::Ask(vec![asked])));
    stage.run_ms(2_000);
    stage.follow(&[A]);
    stage.count(&["cluster", "journal"]);
    stage.host.by_hand = true;
    stage.say("A and B are a cluster. A starts again and reaches nobody: it gives up on others for a while, never on B.");
    stage.start(A);
    stage.run_ms(25_000);
    stage.say("Of whom its host knows, the voter is dialled, and another is left to the overlay.");
    stage.ask(A, Command::Meet(stage.contact(B)));
    stage.ask(A, Command::Meet(stage.contact(C)));
    stage.ask(A, Command::Unreachable(stage.id(D)));
    stage.run_ms(2_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn neighbours_come_and_go() {
    let mut stage = crowd(11, 11);
    stage.follow(&[D]);
    let peers = |stage: &mut Stage<Nodes>| {
        let peers: Vec<_> =
            stage.all().filter(|n| stage.are_linked(D, *n)).map(|n| stage.id(n)).collect();
        stage.note(D, "is linked to", &peers);
    };
    stage.count(&["contacts", "gap"]);
    stage.say("Of eleven members, D starts again, and dials eight.");
    stage.start(D);
    stage.run_ms(500);
    peers(&mut stage);
    stage.say("For each further link it asks a neighbour to part, which may not agree.");
    stage.run_ms(6_000);
    peers(&mut stage);
    insta::assert_snapshot!(stage.transcript());
}

fn want(stage: &mut Stage<Nodes>, n: usize) {
    let (content, part) = (Hash::of(LONG), Part::Bytes { first: 0, count: 1 });
    let (bytes, expected) = (LONG.len() as u64, vec![content]);
    let want = content::Command::Want { reader: 1, content, bytes, part, expected };
    stage.ask(n, Command::Content(want));
    stage.ask(n, Command::Content(content::Command::Afar(content)));
}

fn keeps(stage: &mut Stage<Nodes>, n: usize, keeps: bool) {
    stage.ask(n, Command::Content(content::Command::Keeps { content: Hash::of(LONG), keeps }));
}

#[test]
fn a_reader_visits_a_provider() {
    let mut stage = without(&[(A, C), (A, D), (B, D)]);
    stage.say("A row, from A to D. A has put a long value, and announces it.");
    keeps(&mut stage, A, true);
    stage.ask(A, Command::Providers(providers::Command::Provide(Hash::of(LONG))));
    // Until D pauses between its own tries to find neighbours: else it would be dialling A anyway.
    stage.run_ms(56_000);
    stage.say("D's neighbour lacks it. D links up with A, and reads it there.");
    stage.show(&["Dial"]);
    stage.follow(&[D]);
    want(&mut stage, D);
    stage.run_ms(100);
    stage.link(D, A);
    stage.run_ms(1_000);
    stage.say("A has it no more, and says so.");
    stage.count(&["Dial"]);
    stage.follow(&[A, B, C, D]);
    keeps(&mut stage, A, false);
    stage.run_ms(1_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_value_is_sought() {
    let mut stage = without(&[(A, C), (A, D), (B, D)]);
    keeps(&mut stage, A, true);
    stage.say("A row, from A to D. Nobody has announced what D wants, so D seeks it, and A answers after a while.");
    want(&mut stage, D);
    stage.run_ms(2_000);
    stage.say("A cannot be reached. D goes on seeking, and gives up in the end.");
    stage.follow(&[D]);
    stage.run_ms(16_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn announcements_are_compared_refreshed_and_expire() {
    let mut stage = without(&[(A, C), (A, D), (B, D), (B, C), (C, D)]);
    stage.stop(C);
    stage.stop(D);
    let says =
        |subject: &str| Command::Providers(providers::Command::Says(vec![subject.to_owned()]));
    stage.say("A says of which subjects it speaks. What follows too soon waits.");
    stage.ask(A, says("orders"));
    stage.ask(A, says("orders.>"));
    stage.run_ms(1_000);
    stage.say("B starts again, knowing nothing: sums differ, and it is sent what it lacks.");
    stage.start(B);
    stage.count(&["contacts", "gap", "Opened"]);
    stage.link(A, B);
    stage.run_ms(1_000);
    stage.say("A refreshes it.");
    stage.run_ms(240_000);
    stage.say("A dies, and its announcement after ten minutes.");
    stage.stop(A);
    for ms in [590_000, 10_000] {
        stage.run_ms(ms);
        stage.note(B, "holds announcements:", &stage.machine(B).announcements().count());
    }
    insta::assert_snapshot!(stage.transcript());
}
