//! A database's copies: commits, the set of those that count, taking over. `2:5` is the fifth change, made under token 2.

use quorate_core::identity::Identity;
use quorate_core::replication::{
    Change, Command, Config, Event, Message, Position, Registered, Replication,
};

use crate::stage::{Host, LATENCY_MS, Stage};
use crate::{A, B, C};

/// The registry, and who does not reach it.
struct Copies {
    config: Config,
    registered: Registered,
    cut_off: Option<usize>,
}

impl Host for Copies {
    type Machine = Replication;

    fn machine(&self, _: usize, _: &[Identity]) -> Replication {
        Replication::new(self.config)
    }

    fn serve(stage: &mut Stage<Copies>, n: usize, event: Event) {
        match event {
            Event::Write { revision, in_sync } if stage.host.cut_off != Some(n) => {
                if stage.host.registered.revision == revision {
                    stage.host.registered =
                        Registered { revision: revision + 1, in_sync: Some(in_sync) };
                }
                stage.all().for_each(|n| look(stage, n));
            }
            Event::Fetch { ticket, from } => {
                let from = stage.seat_of(from);
                stage.later(5 * LATENCY_MS, move |stage| {
                    let found = stage.are_linked(n, from).then(|| {
                        let history = stage.machine(from).history().clone();
                        (Change { stand: history.stand(), body: "pages".into() }, history)
                    });
                    stage.answer(n, 0, Command::Fetched { ticket, found });
                });
            }
            _ => {}
        }
    }

    fn command(brief: &mut crate::brief::Brief, command: &Command) -> String {
        match command {
            Command::Registered(registered) => format!("hears revision {}", registered.revision),
            Command::Changed { position, .. } => format!("commits {}", position.txid),
            Command::Fetched { found: Some(_), .. } => "has fetched".to_owned(),
            other => brief.of(other),
        }
    }
}

/// A node hears what the registry says.
fn look(stage: &mut Stage<Copies>, n: usize) {
    if stage.host.cut_off != Some(n) {
        stage.answer(n, 2 * LATENCY_MS, Command::Registered(stage.host.registered.clone()));
    }
}

fn commit(stage: &mut Stage<Copies>, n: usize) {
    let txid = stage.machine(n).stand().position.txid + 1;
    // What two programs write under one number differs.
    let position = Position { txid, checksum: txid * 10 + n as u64 };
    stage.ask(n, Command::Changed { position, body: "page".into() });
}

fn copies(config: Config, count: usize) -> Stage<Copies> {
    let host = Copies { config, registered: Registered::default(), cut_off: None };
    let mut stage = Stage::new(host, count);
    stage.link_all();
    stage
}

/// A leads under token 1, all count, and have one commit.
fn in_sync(config: Config, count: usize) -> Stage<Copies> {
    let mut stage = copies(config, count);
    stage.ask(A, Command::Lead(1));
    stage.run_ms(4_000);
    commit(&mut stage, A);
    stage.run_ms(100);
    stage
}

fn restart(stage: &mut Stage<Copies>, n: usize) {
    stage.start(n);
    look(stage, n);
    stage.link_all();
}

#[test]
fn the_first_primary_finds_copies() {
    let mut stage = copies(Config::default(), 3);
    stage.isolate(A);
    stage.say("Two copies are wanted. A is the first to lead, and alone: its commit waits.");
    stage.ask(A, Command::Lead(1));
    stage.run_ms(100);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.say("B is needed, and counts as soon as it has everything.");
    stage.link(A, B);
    stage.run_ms(1_000);
    stage.say("C is not, and has to stay for a while first.");
    stage.link(A, C);
    stage.run_ms(4_000);
    stage.say("A commit is durable when all have it.");
    commit(&mut stage, A);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.note(A, "knows its copies at", &stage.machine(A).copies());
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_lagging_copy_is_left_out_and_comes_back() {
    let mut stage = in_sync(Config::default(), 3);
    stage.say(
        "C hears nothing. The commit is durable once the registry says that C counts no more.",
    );
    stage.meddler = |_, to, _| to != C;
    commit(&mut stage, A);
    stage.run_ms(700);
    stage.say("C could not take over now.");
    stage.note(C, "may lead:", &stage.machine(C).may_lead(stage.id(C), true));
    stage.say("It hears again, is sent what it lacks, and counts after a while.");
    commit(&mut stage, A);
    stage.meddler = |_, _, _| true;
    stage.run_ms(4_000);
    stage.say(
        "Both others are silent. One copy is too few, so the set stays, and the commit waits.",
    );
    stage.meddler = |from, _, _| from == A;
    stage.follow(&[A]);
    commit(&mut stage, A);
    stage.run_ms(900);
    stage.say(
        "B is heard again. The registry is not, for a while: nothing is durable on A's word alone.",
    );
    stage.meddler = |from, _, _| from != C;
    stage.unlink(A, C);
    stage.host.cut_off = Some(A);
    stage.run_ms(2_000);
    stage.host.cut_off = None;
    stage.run_ms(2_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_primary_may_go_on_alone() {
    let mut stage = in_sync(Config { alone: true, ..Config::default() }, 2);
    stage.say("B dies. The owner lets A go on without.");
    stage.stop(B);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    commit(&mut stage, A);
    stage.say("B starts again, lacks commits, and cannot lead.");
    stage.start(B);
    look(&mut stage, B);
    stage.run_ms(100);
    stage.ask(B, Command::Lead(2));
    stage.say(
        "A starts again too. A token is used once; and what B lacks is not in A's memory any more.",
    );
    stage.start(A);
    look(&mut stage, A);
    stage.run_ms(100);
    stage.ask(A, Command::Lead(1));
    stage.ask(A, Command::Lead(3));
    stage.run_ms(100);
    stage.link(A, B);
    stage.run_ms(2_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_copy_takes_over() {
    let mut stage = in_sync(Config::default(), 3);
    stage.say("One commit reaches only C, and another nobody. Then A is cut off from all.");
    stage.unlink(A, B);
    commit(&mut stage, A);
    stage.run_ms(50);
    stage.isolate(A);
    stage.host.cut_off = Some(A);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.say(
        "B wins the name. It waits only a moment for the silent A, and gets what C has beyond it.",
    );
    stage.ask(B, Command::Lead(2));
    stage.run_ms(500);
    commit(&mut stage, B);
    stage.run_ms(100);
    stage.say("A is back, and still believes that it leads. What it alone had is set aside.");
    stage.host.cut_off = None;
    stage.link(A, B);
    stage.run_ms(4_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn taking_over_is_hindered() {
    let mut stage = in_sync(Config::default(), 3);
    stage.say("A hands over in order: all answer, and nobody is waited for.");
    stage.ask(A, Command::Resign);
    stage.ask(B, Command::Lead(2));
    stage.run_ms(100);
    stage.say("C wins the name and does not reach the registry. It asks again, until it hears of a higher token.");
    stage.host.cut_off = Some(C);
    stage.ask(C, Command::Lead(3));
    stage.run_ms(1_500);
    stage.ask(A, Command::Lead(4));
    stage.run_ms(100);
    stage.host.cut_off = None;
    look(&mut stage, C);
    stage.say("A dies after a commit that only C has, and C while B fetches it: it was never acknowledged, and is done without.");
    stage.unlink(A, B);
    commit(&mut stage, A);
    stage.run_ms(30);
    stage.stop(A);
    stage.ask(B, Command::Lead(5));
    stage.run_ms(440);
    stage.stop(C);
    stage.run_ms(1_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_damaged_copy_counts_for_nothing() {
    let mut stage = in_sync(Config::default(), 2);
    stage.say("B's file is overwritten. It remembers that across a start, takes no single change, and gets the whole.");
    stage.ask(B, Command::Lost);
    restart(&mut stage, B);
    stage.run_ms(200);
    commit(&mut stage, A);
    stage.run_ms(200);
    stage.say("The primary's own is. It ends, and leads again only with what B has.");
    stage.ask(A, Command::Lost);
    stage.unlink(A, B);
    stage.note(A, "may lead:", &stage.machine(A).may_lead(stage.id(A), false));
    stage.ask(A, Command::Lead(2));
    stage.run_ms(1_000);
    stage.link(A, B);
    stage.note(A, "may lead:", &stage.machine(A).may_lead(stage.id(A), false));
    stage.ask(A, Command::Lead(3));
    stage.run_ms(1_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn answers_are_lost() {
    let mut stage = in_sync(Config::default(), 2);
    stage.say(
        "A change is lost, and the next one is not taken across the gap. Both are sent again.",
    );
    stage.meddler = |_, _, _| false;
    commit(&mut stage, A);
    stage.run_ms(50);
    stage.meddler = |_, _, _| true;
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.say("A program writes at B without leave. On a new link A asks until B answers, and tells it until it compares.");
    commit(&mut stage, B);
    stage.meddler = |_, _, _| false;
    stage.unlink(A, B);
    stage.link(A, B);
    stage.run_ms(500);
    stage.meddler = |_, _, message| !matches!(message, Message::Fetch { .. });
    stage.run_ms(1_000);
    stage.note(A, "has copies that are ready:", &stage.machine(A).ready_copies());
    stage.meddler = |_, _, _| true;
    stage.run_ms(1_000);
    stage.note(A, "has copies that are ready:", &stage.machine(A).ready_copies());
    insta::assert_snapshot!(stage.transcript());
}
