//! Applications on three nodes, with A deciding the placement. Each report, table and ring order is
//! a write to the registry.

mod registry;

use quorate_core::apps::activation::Step;
use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::lifecycle::agent::{Command, Office};
use quorate_core::apps::record::{App, Card, Key, Moved, encode};
use quorate_core::apps::ring::{RingInput, protocol::FromProgram};
use quorate_core::apps::values::{Id, Mode, Name, Span};

use crate::stage::Stage;
use crate::{A, B, C};
use registry::Registry;

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

fn app(text: &str, mode: Mode, count: Option<u32>) -> App {
    let partitions = (mode == Mode::Ring).then_some(2);
    let plain = Definition::new(name(text), vec!["/bin/true".to_owned()]);
    let definition = Definition { mode, count, partitions, ..plain };
    App { definition, build: 1, stopped: false, moved: None, zone: None }
}

fn nodes(count: usize) -> Stage<Registry> {
    let mut stage = Stage::new(Registry::default(), count);
    stage.ask(A, Command::Placer(Some(1)));
    stage
}

fn define(stage: &mut Stage<Registry>, app: &App, ms: u64) {
    stage.write_key(&Key::App(app.definition.name.clone()), Some(encode(app)));
    stage.run_ms(ms);
}

/// Returns a stage on which the application has run long enough that it may be moved.
fn running(app: &App, count: usize) -> Stage<Registry> {
    let mut stage = nodes(count);
    define(&mut stage, app, 120_000);
    stage
}

fn drain(stage: &mut Stage<Registry>, n: usize, draining: bool, ms: u64) {
    stage.write_key(&Key::Card(stage.id(n)), Some(encode(&Card { draining, ..Card::default() })));
    stage.run_ms(ms);
}

fn breaks(stage: &mut Stage<Registry>, n: usize, ms: u64) {
    let (run, why) = (stage.host.programs[&n], "exit 1".to_owned());
    stage.ask(n, Command::Broke { app: name("shop"), run, why });
    stage.run_ms(ms);
}

#[test]
fn a_singleton_comes_up_and_is_stopped() {
    let mut stage = nodes(3);
    let mut shop = app("shop", Mode::Singleton, None);
    let database = Database { path: "/shop.db".to_owned(), copies: 2, keep: Span(0) };
    shop.definition.database.insert(name("main"), database);
    stage.say(
        "A singleton with a database is defined. The first node in its table starts it, and the \
         others then become standbys.",
    );
    define(&mut stage, &shop, 60_000);
    stage.say("A new build is deployed immediately, under the same fencing token.");
    shop.build = 2;
    stage.count(&["Do"]);
    define(&mut stage, &shop, 1_000);
    stage.say("The application is stopped, and then removed.");
    shop.stopped = true;
    define(&mut stage, &shop, 1_000);
    stage.write_key(&Key::App(name("shop")), None);
    stage.run_ms(1_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn an_application_waits_for_another() {
    let mut stage = nodes(1);
    let mut shop = app("shop", Mode::Singleton, None);
    shop.definition.after = vec![name("db")];
    stage.say("The shop acquires its lock, and waits for a dependency that is not defined yet.");
    define(&mut stage, &shop, 60_000);
    stage.say("The dependency starts, and then the shop does.");
    define(&mut stage, &app("db", Mode::Pool, Some(1)), 1_000);
    stage.say("The node shuts down, and stops the applications in order.");
    stage.ask(A, Command::Stop);
    stage.run_ms(1_000);
    stage.note(A, "is idle:", &stage.machine(A).is_idle());
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn the_late_exit_of_a_stopped_program_is_no_failure() {
    let mut shop = app("shop", Mode::Singleton, None);
    let mut stage = running(&shop, 1);
    let (run, why) = (stage.host.programs[&A], "a late exit".to_owned());
    // The missing dependency holds the next activation back before it starts its program.
    (shop.build, shop.definition.after) = (2, vec![name("db")]);
    define(&mut stage, &shop, 1_000);
    stage.ask(A, Command::Broke { app: name("shop"), run, why: why.clone() });
    define(&mut stage, &app("db", Mode::Pool, Some(1)), 1_000);
    assert!(!format!("{:?}", stage.machine(A)).contains(&why), "{}", stage.transcript());
}

#[test]
fn a_singleton_is_moved_and_drained() {
    let mut shop = app("shop", Mode::Singleton, None);
    let mut stage = running(&shop, 3);
    stage.say(
        "An operator moves the singleton from A to C. A releases it once C is first in the queue.",
    );
    shop.moved = Some(Moved { to: Id(stage.id(C)), at: 1 });
    define(&mut stage, &shop, 30_000);
    stage.say("C is drained.");
    drain(&mut stage, C, true, 30_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_lease_ends_and_a_machine_dies() {
    let mut stage = running(&app("shop", Mode::Singleton, None), 3);
    let news = |news| Command::Office { app: name("shop"), news };
    stage.say("A's lease is not renewed, and its program ignores the signal. The program is killed before the lease expires.");
    stage.host.hangs = Some((A, Step::Start));
    stage.ask(A, news(Office::Ending { within_ms: 800 }));
    stage.run_ms(30_000);
    stage.host.hangs = None;
    stage.say("B, which has taken over, dies. The next candidate in the queue starts on its own.");
    stage.die(B);
    stage.run_ms(30_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_program_fails_and_is_given_up() {
    let mut stage = running(&app("shop", Mode::Singleton, None), 2);
    stage.say("The program exits unexpectedly, and is restarted almost immediately.");
    breaks(&mut stage, A, 1_000);
    stage.say(
        "Health checks fail. Two failures are tolerated, but three in a row count as a crash.",
    );
    for is_well in [false, false, true, false, false, false] {
        let answer = if is_well { Ok(()) } else { Err("no answer".to_owned()) };
        stage.ask(A, Command::Asked { app: name("shop"), run: stage.host.programs[&A], answer });
    }
    stage.say(
        "Now the program fails to start. The backoff doubles until A gives up, and B takes over.",
    );
    stage.host.fails = Some((A, Step::Start));
    stage.run_ms(30_000);
    stage.say(
        "B dies. After its cooldown A tries once more, and its next cooldown is twice as long.",
    );
    stage.die(B);
    stage.run_ms(160_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_program_is_never_ready() {
    let mut stage = nodes(1);
    let mut shop = app("shop", Mode::Pool, Some(1));
    stage.say("The program does not become ready before its timeout.");
    stage.host.hangs = Some((A, Step::Ready));
    define(&mut stage, &shop, 70_000);
    stage.say("A new build starts immediately, with its failure count reset.");
    stage.host.hangs = None;
    shop.build = 2;
    define(&mut stage, &shop, 1_000);
    stage.say("Failures accumulate until the program has been healthy for half a minute.");
    stage.count(&["Do", "Undo"]);
    for ms in [1_000, 31_000, 1_000] {
        breaks(&mut stage, A, ms);
    }
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_pool_is_renewed_one_by_one() {
    let mut shop = app("shop", Mode::Pool, Some(2));
    let mut stage = running(&shop, 3);
    stage.say("A pool of two gets a new build. Each instance waits until the previous one is stable on that build.");
    shop.build = 2;
    define(&mut stage, &shop, 12_000);
    stage.say("B is drained, and keeps running until C is ready.");
    drain(&mut stage, B, true, 30_000);
    stage.say("The next build fails on A, so C keeps running the previous one.");
    stage.host.fails = Some((A, Step::Ready));
    shop.build = 3;
    define(&mut stage, &shop, 700);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_ring_hands_over() {
    let mut stage = nodes(2);
    stage.say("A ring of two partitions starts on two nodes. Each node acquires its partition.");
    define(&mut stage, &app("shop", Mode::Ring, None), 120_000);
    stage.say("B's program saves a note on where a partition's data is.");
    let message = FromProgram::Note { partition: 1, word: "here".to_owned() };
    let news = RingInput::Said { run: stage.host.programs[&B], said: message };
    stage.ask(B, Command::Ring { app: name("shop"), news });
    stage.run_ms(1_000);
    stage.say(
        "B is drained. Its program releases the partition, with a final note for the next owner.",
    );
    drain(&mut stage, B, true, 30_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_ring_loses_a_node() {
    let mut shop = app("shop", Mode::Ring, None);
    shop.definition.stop_within = Span(10_000);
    let mut stage = running(&shop, 2);
    stage.say("B dies. A acquires its partition, and the registry's first reply is lost.");
    stage.host.loses_an_answer = true;
    stage.die(B);
    stage.run_ms(5_000);
    stage.say(
        "B returns and is assigned a partition. A's program does not release it, and is stopped.",
    );
    stage.host.refuses_release = true;
    stage.count(&["Do", "Report"]);
    stage.start(B);
    stage.load(B);
    stage.run_ms(60_000);
    insta::assert_snapshot!(stage.transcript());
}
