//! Large meshes, with the threshold lowered to a few members: neighbours, lazy push, member
//! sampling, and providers.

use quorate_core::content::{self, layout::Part};
use quorate_core::hash::Hash;
use quorate_core::node::{Command, Message};
use quorate_core::store::Change;
use quorate_core::{cluster, providers};

use crate::nodes::{BLOB, Nodes};
use crate::stage::Stage;
use crate::{A, B, C, D};

/// Returns a mesh that counts as large from four members, with a sample size of two.
fn large_mesh(members: usize, nodes: usize) -> Stage<Nodes> {
    Stage::mesh(Nodes { few: Some((2, 2)), ..Nodes::default() }, members, nodes)
}

/// Returns a large mesh of four members without the given links. Their attempts to find more
/// neighbours are only counted, not shown.
fn without(links: &[(usize, usize)]) -> Stage<Nodes> {
    let mut stage = large_mesh(4, 4);
    stage.host.manual_links = true;
    links.iter().for_each(|(a, b)| stage.unlink(*a, *b));
    stage.count(&["Shuffle", "Dial", "Undial"]);
    stage.run_ms(2_000);
    stage
}

#[test]
fn a_mesh_becomes_large_and_small_again() {
    let mut stage = large_mesh(3, 4);
    stage.follow(&[B]);
    stage.show(&["Shuffled"]);
    stage.say(
        "With a fourth member the mesh is large. B's host stops dialling every member, and the \
         overlay selects the neighbours.",
    );
    stage.invite(A, D);
    stage.run_ms(4_000);
    stage.say("A neighbour goes down, and is redialled for a while.");
    stage.stop(D);
    stage.count(&["Shuffle", "Shuffled"]);
    stage.run_ms(45_000);
    stage.say("That member is removed. The mesh is small again, so every member is dialled.");
    stage.change(A, Change::Remove { node: stage.id(D) });
    stage.run_ms(15_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn news_is_asked_for_and_then_pushed() {
    let mut stage = without(&[(A, D), (B, C)]);
    stage.count(&["record", "Written"]);
    stage.say(
        "A ring: A is linked to B and C, and both to D. Both announce A's entry to D, which \
         requests it from the first.",
    );
    stage.put(A, "n", "1");
    stage.run_ms(1_000);
    stage.say(
        "With the second entry D asks that peer to push, and the third arrives without a request.",
    );
    stage.put(A, "n", "2");
    stage.run_ms(1_000);
    stage.put(A, "n", "3");
    stage.run_ms(1_000);
    stage.say("B's pushes are lost. After a short wait D requests the entry from C, and asks C to push from then on.");
    stage.message_hook = |from, _, message| from != B || !matches!(message, Message::News(_));
    stage.put(A, "n", "4");
    stage.run_ms(2_000);
    stage.put(A, "n", "5");
    stage.run_ms(1_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn some_speak_for_all() {
    let mut stage = large_mesh(4, 4);
    stage.stop(D);
    stage.follow(&[A]);
    stage.say("D is down. After a restart A dials the peers that its overlay selects, and writes once two have replied.");
    stage.start(A);
    stage.put(A, "colour", "green");
    stage.run_ms(1_000);
    stage.say("Two members can also vouch for a suspect disk, but only after two minutes of propagation time.");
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
    let mut stage = large_mesh(4, 4);
    stage.ask(A, Command::Cluster(cluster::Command::Init { ticket: 1 }));
    stage.run_ms(1_000);
    let request = cluster::Request::Add { node: stage.id(B), seat: cluster::MemberRole::Voter };
    let client_request = cluster::ClientRequest { ticket: 1, timeout_ms: 5_000, request };
    stage.ask(A, Command::Cluster(cluster::Command::Ask(vec![client_request])));
    stage.run_ms(2_000);
    stage.follow(&[A]);
    stage.count(&["cluster", "journal"]);
    stage.host.manual_links = true;
    stage.say("A and B form a cluster. A restarts and reaches no peer. It backs off from the others, but always dials B.");
    stage.start(A);
    stage.run_ms(25_000);
    stage.say("The host supplies two addresses. The voter is dialled, and the other member is left to the overlay.");
    stage.ask(A, Command::Meet(stage.contact(B)));
    stage.ask(A, Command::Meet(stage.contact(C)));
    stage.ask(A, Command::Unreachable(stage.id(D)));
    stage.run_ms(2_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn the_leader_dials_a_newcomer_that_is_no_neighbour() {
    let mut stage = without(&[(A, D)]);
    stage.ask(A, Command::Cluster(cluster::Command::Init { ticket: 1 }));
    stage.run_ms(1_000);
    stage.follow(&[A]);
    stage.count(&["cluster", "journal"]);
    stage.show(&["Dial"]);
    stage.say("A leads, and is asked to add D. It refuses, but dials D for the next attempt.");
    let request = cluster::Request::Add { node: stage.id(D), seat: cluster::MemberRole::Learner };
    let client_request = cluster::ClientRequest { ticket: 2, timeout_ms: 5_000, request };
    stage.ask(A, Command::Cluster(cluster::Command::Ask(vec![client_request])));
    stage.run_ms(100);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_newcomer_whose_address_the_leader_lacks_is_asked_to_dial() {
    let newcomer = 4;
    let mut stage = large_mesh(4, 5);
    stage.host.manual_links = true;
    stage.count(&["Shuffle", "Shuffled", "Dial", "Undial", "contacts", "cluster", "journal"]);
    stage.message_hook = |_, _, message| !matches!(message, Message::Overlay(_));
    stage.ask(A, Command::Cluster(cluster::Command::Init { ticket: 1 }));
    stage.invite(B, newcomer);
    stage.run_ms(100);
    stage.link(newcomer, B);
    stage.run_ms(1_000);
    let id = stage.id(newcomer);
    assert!(stage.machine(A).contacts().all(|contact| contact.node != id));
    stage.show(&["Dial"]);
    stage.say("E joined through B. A leads, and is asked to add it. The request to dial reaches E through B.");
    let request = cluster::Request::Add { node: id, seat: cluster::MemberRole::Learner };
    let client_request = cluster::ClientRequest { ticket: 2, timeout_ms: 5_000, request };
    stage.ask(A, Command::Cluster(cluster::Command::Ask(vec![client_request])));
    stage.run_ms(100);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn neighbours_come_and_go() {
    let mut stage = large_mesh(11, 11);
    stage.follow(&[D]);
    let peers = |stage: &mut Stage<Nodes>| {
        let peers: Vec<_> =
            stage.all().filter(|n| stage.are_linked(D, *n)).map(|n| stage.id(n)).collect();
        stage.note(D, "is linked to", &peers);
    };
    stage.count(&["contacts", "gap"]);
    stage.say("In a mesh of eleven members, D restarts and dials eight.");
    stage.start(D);
    stage.run_ms(500);
    peers(&mut stage);
    stage.say("For each additional link D asks a neighbour to disconnect, which the neighbour may refuse.");
    stage.run_ms(6_000);
    peers(&mut stage);
    insta::assert_snapshot!(stage.transcript());
}

fn want(stage: &mut Stage<Nodes>, n: usize) {
    let (content, part) = (Hash::of(BLOB), Part::Bytes { first: 0, count: 1 });
    let (bytes, expected) = (BLOB.len() as u64, vec![content]);
    let want = content::Command::Want { reader: 1, content, bytes, part, expected };
    stage.ask(n, Command::Content(want));
    stage.ask(n, Command::Content(content::Command::Afar(content)));
}

fn keeps(stage: &mut Stage<Nodes>, n: usize, keeps: bool) {
    stage.ask(n, Command::Content(content::Command::Keeps { content: Hash::of(BLOB), keeps }));
}

#[test]
fn a_reader_visits_a_provider() {
    let mut stage = without(&[(A, C), (A, D), (B, D)]);
    stage.say("The nodes form a line from A to D. A has stored a blob, and announces it.");
    keeps(&mut stage, A, true);
    stage.ask(A, Command::Providers(providers::Command::Provide(Hash::of(BLOB))));
    // Wait until D backs off from looking for neighbours. Otherwise it would dial A anyway.
    stage.run_ms(56_000);
    stage.say("D's neighbour does not have the blob. D connects to A and fetches it there.");
    stage.show(&["Dial"]);
    stage.follow(&[D]);
    want(&mut stage, D);
    stage.run_ms(100);
    stage.link(D, A);
    stage.run_ms(1_000);
    stage.say("A deletes the blob, and withdraws its announcement.");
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
    stage.say(
        "The nodes form a line from A to D. The blob that D needs was not announced, so D queries \
         the mesh, and A replies after a delay.",
    );
    want(&mut stage, D);
    stage.run_ms(2_000);
    stage.say("A is unreachable. D keeps searching, and eventually gives up.");
    stage.follow(&[D]);
    stage.run_ms(16_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn announcements_are_compared_refreshed_and_expire() {
    let mut stage = without(&[(A, C), (A, D), (B, D), (B, C), (C, D)]);
    stage.stop(C);
    stage.stop(D);
    let announce =
        |subject: &str| Command::Providers(providers::Command::Says(vec![subject.to_owned()]));
    stage.say("A announces the subjects that it publishes. A second announcement right after the first is delayed.");
    stage.ask(A, announce("orders"));
    stage.ask(A, announce("orders.>"));
    stage.run_ms(1_000);
    stage.say("B restarts without any announcements. The checksums differ, so it is sent the missing ones.");
    stage.start(B);
    stage.count(&["contacts", "gap", "Opened"]);
    stage.link(A, B);
    stage.run_ms(1_000);
    stage.say("A refreshes its announcement.");
    stage.run_ms(240_000);
    stage.say("A dies, and its announcement expires after ten minutes.");
    stage.stop(A);
    for ms in [590_000, 10_000] {
        stage.run_ms(ms);
        stage.note(B, "holds announcements:", &stage.machine(B).announcements().count());
    }
    insta::assert_snapshot!(stage.transcript());
}
