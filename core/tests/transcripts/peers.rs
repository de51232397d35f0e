//! What a node makes of its peers' silence, clocks and addresses, and what it tells those who watch.

use quorate_core::node::{Command, Message};
use quorate_core::store::Change;
use quorate_core::watch::Pattern;

use crate::stage::Stage;
use crate::{A, B, C};

#[test]
fn a_peer_is_suspected_dies_and_is_back() {
    let mut stage = Stage::of(2);
    stage.follow(&[A]);
    stage.show(&["Ping"]);
    stage.say("A asks about every second.");
    stage.run_ms(3_000);
    stage.say("B falls silent, and is suspected.");
    stage.meddler = |from, _, _| from != B;
    stage.run_ms(4_000);
    stage.say("It is heard again in time.");
    stage.meddler = |_, _, _| true;
    stage.run_ms(3_000);
    stage.say("While parts of a long message come from it, it lives.");
    stage.meddler = |from, _, _| from != B;
    for _ in 0..3 {
        stage.run_ms(1_000);
        stage.ask(A, Command::Hears(stage.id(B)));
    }
    stage.say("Then nothing comes any more.");
    stage.run_ms(9_000);
    stage.say("It is back, on a new link.");
    stage.meddler = |_, _, _| true;
    stage.show(&["hello", "welcome", "offer", "same", "InSync"]);
    stage.link(A, B);
    stage.run_ms(2_000);
    stage.say("On the next link it does not answer the greeting.");
    stage.unlink(A, B);
    stage.meddler = |from, _, _| from != B;
    stage.link(A, B);
    stage.run_ms(40_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_sync_is_not_answered() {
    let mut stage = Stage::of(2);
    stage.follow(&[A]);
    stage.show(&["offer", "same", "InSync"]);
    stage.say("Peers sync now and then, and when they are told to.");
    stage.ask(A, Command::Sync(Some(stage.id(B))));
    stage.run_ms(70_000);
    stage.say("B's part in that is lost. A tries again, ever later.");
    stage.meddler = |from, _, message| from != B || !matches!(message, Message::Sync(_));
    stage.ask(A, Command::Sync(None));
    stage.run_ms(60_000);
    stage.say("It passes again.");
    stage.meddler = |_, _, _| true;
    stage.run_ms(30_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_gap_is_not_filled() {
    let mut stage = Stage::of(3);
    stage.meddler = |_, _, _| false;
    stage.put(A, "colour", "green");
    stage.meddler = |from, _, message| from != A || !matches!(message, Message::Transfer(_));
    stage.unlink(A, C);
    stage.say(
        "B has missed an entry, as the next one shows. A's pages are lost, and C has nothing.",
    );
    stage.put(A, "colour", "red");
    stage.run_ms(20_000);
    stage.say("They pass again.");
    stage.meddler = |_, _, _| true;
    stage.run_ms(45_000);
    stage.read(C, "colour");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn an_entry_from_the_future_waits() {
    let mut stage = Stage::of(2);
    stage.say("A's clock jumps ahead by a little more than is borne. Its entry waits at B until its time is near.");
    stage.seats[A].ahead_ms = quorate_core::hlc::MAX_DRIFT_MS + 2_500;
    stage.put(A, "colour", "green");
    stage.read(B, "colour");
    stage.run_ms(10_000);
    stage.read(B, "colour");
    stage.say("By now A has seen B's clock, and does not write.");
    stage.put(A, "colour", "red");
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn addresses_are_kept_and_forgotten() {
    let mut stage = Stage::of(3);
    stage.host.by_hand = true;
    stage.say("B listens elsewhere. The others write that down, and forget where it was.");
    stage.ask(B, Command::Address(Some("b:2".to_owned())));
    stage.run_ms(100);
    stage.say("A is to keep no link to C, also after a start.");
    stage.ask(A, Command::Part(stage.id(C)));
    stage.start(A);
    stage.say(
        "Its host knows where C is. What is dialled is written down only once it has answered.",
    );
    stage.ask(A, Command::Meet(stage.contact(C)));
    stage.link(A, C);
    stage.run_ms(100);
    stage.say("A ticket to the same mesh is of no use.");
    stage.join(A, C);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_watch_tells_what_is_and_what_changes() {
    let mut stage = Stage::of(2);
    stage.put(A, "a/colour", "green");
    stage.put(A, "b/shape", "round");
    stage.follow(&[B]);
    stage.say("B watches a prefix, and a key that is not there.");
    stage.ask(B, Command::Watch { watch: 1, pattern: Pattern::Prefix("a/".into()) });
    stage.ask(B, Command::Watch { watch: 2, pattern: Pattern::Key("b/size".into()) });
    stage.say("Each hears of its own keys, whoever writes them and whatever they hold.");
    stage.put(A, "b/shape", "square");
    stage.put(B, "b/size", "large");
    stage.change(A, Change::Add { key: "a/visits".into(), delta: 3 });
    stage.change(A, Change::SetAdd { key: "a/tags".into(), member: "new".into() });
    stage.change(A, Change::Delete { key: "a/colour".into() });
    stage.run_ms(100);
    stage.say("Two write at once.");
    stage.change(A, Change::Put { key: "b/size".into(), value: "small".into() });
    stage.put(B, "b/size", "huge");
    stage.say("One reader begins again, and the other leaves.");
    stage.ask(B, Command::Resync(1));
    stage.ask(B, Command::Unwatch(2));
    stage.put(A, "b/size", "tiny");
    stage
        .say("A reader that takes nothing is told a window of updates, and more as it takes them.");
    stage.count(&["Watched", "record"]);
    let add = |n: usize| Change::Add { key: format!("a/{n}").into(), delta: 1 };
    stage.answer(A, 0, Command::Write { ticket: 1, changes: (0..256).map(add).collect() });
    stage.run_ms(100);
    stage.show(&["Watched"]);
    stage.ask(B, Command::Taken { watch: 1, count: 2 });
    insta::assert_snapshot!(stage.transcript());
}
