//! Database replication: commits, the in-sync set, and failover. `2:5` is the fifth change, made
//! under token 2.

use quorate_core::identity::Identity;
use quorate_core::replication::{
    Change, Command, Config, Event, Message, Position, Registered, Replication,
};

use crate::stage::{Host, LATENCY_MS, Stage};
use crate::{A, B, C};

/// A mock registry, and the node that is partitioned from it.
struct ReplicaHost {
    config: Config,
    registered: Registered,
    cut_off: Option<usize>,
}

impl Host for ReplicaHost {
    type Machine = Replication;

    fn machine(&self, _: usize, _: &[Identity]) -> Replication {
        Replication::new(self.config)
    }

    fn serve(stage: &mut Stage<ReplicaHost>, n: usize, event: Event) {
        match event {
            Event::Write { revision, in_sync } if stage.host.cut_off != Some(n) => {
                if stage.host.registered.revision == revision {
                    stage.host.registered = Registered {
                        revision: revision + 1,
                        in_sync: Some(in_sync),
                        max_copies: None,
                    };
                }
                stage.all().for_each(|n| deliver_registry(stage, n));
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
            Command::Registered(registered) => format!("receives revision {}", registered.revision),
            Command::Changed { position, .. } => format!("commits {}", position.txid),
            Command::Fetched { found: Some(_), .. } => "has fetched".to_owned(),
            other => brief.of(other),
        }
    }
}

/// Delivers the registry's current state to a node, unless it is partitioned.
fn deliver_registry(stage: &mut Stage<ReplicaHost>, n: usize) {
    if stage.host.cut_off != Some(n) {
        stage.answer(n, 2 * LATENCY_MS, Command::Registered(stage.host.registered.clone()));
    }
}

fn commit(stage: &mut Stage<ReplicaHost>, n: usize) {
    let txid = stage.machine(n).stand().position.txid + 1;
    // Different nodes' commits with the same txid have different checksums.
    let position = Position { txid, checksum: txid * 10 + n as u64 };
    stage.ask(n, Command::Changed { position, body: "page".into() });
}

fn copies(config: Config, count: usize) -> Stage<ReplicaHost> {
    let host = ReplicaHost { config, registered: Registered::default(), cut_off: None };
    let mut stage = Stage::new(host, count);
    stage.link_all();
    stage
}

/// Returns a stage on which A is the primary under token 1, and all replicas are in sync after one
/// commit.
fn in_sync(config: Config, count: usize) -> Stage<ReplicaHost> {
    let mut stage = copies(config, count);
    stage.ask(A, Command::Lead(1));
    stage.run_ms(4_000);
    commit(&mut stage, A);
    stage.run_ms(100);
    stage
}

fn restart(stage: &mut Stage<ReplicaHost>, n: usize) {
    stage.start(n);
    deliver_registry(stage, n);
    stage.link_all();
}

#[test]
fn the_first_primary_finds_copies() {
    let mut stage = copies(Config::default(), 3);
    stage.isolate(A);
    stage.say(
        "Two replicas are required. A is the first primary and is alone, so its commit waits.",
    );
    stage.ask(A, Command::Lead(1));
    stage.run_ms(100);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.say("B is needed, and joins the in-sync set as soon as it has caught up.");
    stage.link(A, B);
    stage.run_ms(1_000);
    stage.say("C is not needed, and must stay caught up for a while first.");
    stage.link(A, C);
    stage.run_ms(4_000);
    stage.say("A commit is durable when all in-sync replicas have it.");
    commit(&mut stage, A);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.note(A, "has its replicas at", &stage.machine(A).copies());
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_lagging_copy_is_left_out_and_comes_back() {
    let mut stage = in_sync(Config::default(), 3);
    stage.say(
        "C receives nothing. The commit is durable once the registry has removed C from the in-sync set.",
    );
    stage.message_hook = |_, to, _| to != C;
    commit(&mut stage, A);
    stage.run_ms(700);
    stage.say("C could not take over now.");
    stage.note(C, "may lead:", &stage.machine(C).may_lead(stage.id(C), true));
    stage.say("C receives messages again, catches up, and rejoins the in-sync set after a while.");
    commit(&mut stage, A);
    stage.message_hook = |_, _, _| true;
    stage.run_ms(4_000);
    stage.say(
        "Neither B nor C responds. One replica is too few, so the in-sync set is unchanged and the commit waits.",
    );
    stage.message_hook = |from, _, _| from == A;
    stage.follow(&[A]);
    commit(&mut stage, A);
    stage.run_ms(900);
    stage.say(
        "B responds again, but the registry is unreachable for a while. A cannot shrink the in-sync set without it.",
    );
    stage.message_hook = |from, _, _| from != C;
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
    stage.say("B dies. The configuration lets A continue alone.");
    stage.stop(B);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    commit(&mut stage, A);
    stage.say("B restarts. It is missing commits, and cannot become the primary.");
    stage.start(B);
    deliver_registry(&mut stage, B);
    stage.run_ms(100);
    stage.ask(B, Command::Lead(2));
    stage.say(
        "A restarts too. A token cannot be reused, and the commits that B is missing are no longer in A's memory.",
    );
    stage.start(A);
    deliver_registry(&mut stage, A);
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
    stage.say("One commit reaches only C, and another reaches no replica. Then A is partitioned from all nodes.");
    stage.unlink(A, B);
    commit(&mut stage, A);
    stage.run_ms(50);
    stage.isolate(A);
    stage.host.cut_off = Some(A);
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.say(
        "B acquires the lock. It waits only briefly for A, and fetches C's additional commit.",
    );
    stage.ask(B, Command::Lead(2));
    stage.run_ms(500);
    commit(&mut stage, B);
    stage.run_ms(100);
    stage.say("A returns, and still considers itself the primary. The data that only A had is quarantined.");
    stage.host.cut_off = None;
    stage.link(A, B);
    stage.run_ms(4_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn taking_over_is_hindered() {
    let mut stage = in_sync(Config::default(), 3);
    stage.say("A planned switchover from A: all replicas reply, so there is no wait.");
    stage.ask(A, Command::Resign);
    stage.ask(B, Command::Lead(2));
    stage.run_ms(100);
    stage.say("C acquires the lock but cannot reach the registry. It retries until it learns of a higher token.");
    stage.host.cut_off = Some(C);
    stage.ask(C, Command::Lead(3));
    stage.run_ms(1_500);
    stage.ask(A, Command::Lead(4));
    stage.run_ms(100);
    stage.host.cut_off = None;
    deliver_registry(&mut stage, C);
    stage.say(
        "A dies after a commit that only C has, and C dies while B fetches it. The commit was \
         never acknowledged, and is dropped.",
    );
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
    stage.say("B's file is overwritten. B remembers that across a restart, refuses incremental changes, and gets a full copy.");
    stage.ask(B, Command::Lost);
    restart(&mut stage, B);
    stage.run_ms(200);
    commit(&mut stage, A);
    stage.run_ms(200);
    stage.say(
        "The primary's file is overwritten. It steps down, and can lead again only with B's data.",
    );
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
    stage.say("A change is lost, and the next one is refused because of the gap. Both are resent.");
    stage.message_hook = |_, _, _| false;
    commit(&mut stage, A);
    stage.run_ms(50);
    stage.message_hook = |_, _, _| true;
    commit(&mut stage, A);
    stage.run_ms(1_000);
    stage.say("A program writes to the replica B. On a new link, A retries each step of the resync until B responds.");
    commit(&mut stage, B);
    stage.message_hook = |_, _, _| false;
    stage.unlink(A, B);
    stage.link(A, B);
    stage.run_ms(500);
    stage.message_hook = |_, _, message| !matches!(message, Message::Fetch { .. });
    stage.run_ms(1_000);
    stage.note(A, "has ready replicas:", &stage.machine(A).ready_copies());
    stage.message_hook = |_, _, _| true;
    stage.run_ms(1_000);
    stage.note(A, "has ready replicas:", &stage.machine(A).ready_copies());
    insta::assert_snapshot!(stage.transcript());
}
