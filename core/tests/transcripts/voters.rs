//! A cluster without a store, with its journal and timing: lagging followers, roles, leases and
//! watches.

use quorate_core::cluster::{
    Body, ClientRequest, Cluster, Command, Config, Event, MemberRole, Message, Read, Record,
    Request,
};
use quorate_core::identity::Identity;
use quorate_core::log;
use quorate_core::registry::{self, Query, Target};

use crate::brief::Brief;
use crate::stage::{Host, Stage};
use crate::{A, B, C, D};

struct Voters(Config);

impl Host for Voters {
    type Machine = Cluster;

    fn machine(&self, _: usize, _: &[Identity]) -> Cluster {
        Cluster::new(self.0).rising_on_request()
    }

    fn serve(stage: &mut Stage<Voters>, n: usize, event: Event) {
        if let Event::Encode { ticket, state } = event {
            stage.answer(n, 1, Command::Encoded { ticket, data: state.encode() });
        }
    }

    fn message(brief: &mut Brief, message: &Message) -> String {
        match &message.body {
            Body::Log(log::Message::Appended { matched: Ok(to), .. }) => format!("Matched {to}"),
            Body::Log(log::Message::Appended { matched: Err(at), .. }) => {
                format!("Refuses: try {at}")
            }
            Body::Log(log::Message::Durable { index, .. }) => format!("Durable {index}"),
            body => match brief.words.cluster(body) {
                Some(line) => line.trim_start_matches("log: ").to_owned(),
                None => "Heartbeat".to_owned(),
            },
        }
    }

    fn record(brief: &mut Brief, record: &Record) -> String {
        match record {
            Record::Log(log::Record::Entries { from, entries }) => {
                format!("entries from {from} {}", brief.words.entries_of(entries))
            }
            Record::Log(log::Record::Snapshot(_)) => "a snapshot".to_owned(),
            Record::Log(record) => brief.of(record),
            other => brief.of(other),
        }
    }

    fn command(brief: &mut Brief, command: &Command) -> String {
        match command {
            Command::Ask(all) => {
                format!("receives the request `{}`", brief.words.request(&all[0].request))
            }
            Command::Encoded { .. } => "has encoded".to_owned(),
            other => brief.of(other),
        }
    }

    fn event(brief: &mut Brief, event: &Event) -> String {
        brief.of(event).replace("ticket 1, result ", "")
    }
}

fn ask(stage: &mut Stage<Voters>, n: usize, request: Request, ms: u64) {
    stage.ask(n, Command::Ask(vec![ClientRequest { ticket: 1, timeout_ms: 2_000, request }]));
    stage.run_ms(ms);
}

fn put(stage: &mut Stage<Voters>, n: usize, value: &'static str, lease: Option<u64>) {
    let (key, value) = ("colour".into(), value.into());
    let put = registry::Command::Put { key, value, lease, previous: None, fence: None };
    ask(stage, n, Request::Change(put), 100);
}

fn get(stage: &mut Stage<Voters>, n: usize, read: Read) {
    ask(stage, n, Request::Query { query: Query::Get { key: "colour".into() }, read }, 100);
}

fn add(stage: &mut Stage<Voters>, n: usize, seat: MemberRole) {
    ask(stage, A, Request::Add { node: stage.id(n), seat }, 1_000);
}

/// Creates `nodes` fully connected nodes, of which the first `voters` form a cluster with A as its
/// leader.
fn cluster(config: Config, voters: usize, nodes: usize) -> Stage<Voters> {
    let mut stage = Stage::new(Voters(config), nodes);
    stage.count(&["Heartbeat", "Matched", "Durable"]);
    stage.link_all();
    stage.ask(A, Command::Init { ticket: 1 });
    stage.run_ms(1_000);
    (1..voters).for_each(|n| add(&mut stage, n, MemberRole::Voter));
    stage
}

#[test]
fn a_lagging_follower_is_caught_up() {
    let mut stage = cluster(Config::default(), 3, 3);
    stage.say("C misses an entry. It rejects the next one, and is sent both.");
    stage.message_hook = |_, to, _| to != C;
    put(&mut stage, A, "green", None);
    stage.message_hook = |_, _, _| true;
    put(&mut stage, A, "red", None);
    stage.run_ms(500);
    stage.say("A is partitioned with an entry that no other node has. It steps down, and another leader is elected.");
    stage.isolate(A);
    put(&mut stage, A, "white", None);
    stage.run_ms(800);
    put(&mut stage, B, "blue", None);
    stage.say("A returns, and its entry is overwritten. A then knows that the request had no effect, and retries it.");
    stage.link_all();
    stage.run_ms(1_500);
    get(&mut stage, A, Read::Local);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_follower_is_sent_a_snapshot() {
    let config = Config { compact_entries: 8, keep_entries: 1, ..Config::default() };
    let mut stage = cluster(config, 3, 3);
    stage.ask(C, Command::Watch { watch: 1, target: Target::Key("colour".into()), from: None });
    stage.isolate(C);
    stage.count(&["append", "entries", "Answer"]);
    stage.say("While C is disconnected, the others write enough to compact their journals.");
    for value in ["1", "2", "3", "4", "5", "6", "7", "8", "9", "10"] {
        put(&mut stage, A, value, None);
    }
    stage.show(&["append", "entries", "Answer"]);
    stage.say(
        "The entries that C is missing are no longer in any log. The snapshot includes the latest \
         changes, so C's watch misses none.",
    );
    stage.link_all();
    stage.run_ms(1_000);
    stage.say("C restarts from the snapshot.");
    stage.start(C);
    stage.link_all();
    stage.run_ms(1_000);
    get(&mut stage, C, Read::Local);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_lease_expires_under_a_watch() {
    let mut stage = cluster(Config::default(), 2, 2);
    stage.say("B starts a watch, and writes a key with a lease.");
    let watch = |watch, from| Command::Watch { watch, target: Target::Prefix("col".into()), from };
    stage.ask(B, watch(1, None));
    let grant = registry::Command::Grant { ttl_ms: 1_000, node: stage.id(B) };
    ask(&mut stage, B, Request::Change(grant), 100);
    let lease = stage.machine(A).registry().revision();
    put(&mut stage, B, "green", Some(lease));
    stage.say("B renews the lease once. Then it expires, and the key is deleted.");
    stage.run_ms(300);
    ask(&mut stage, B, Request::KeepAlive { lease }, 2_000);
    ask(&mut stage, B, Request::KeepAlive { lease }, 100);
    stage.say("A watch can start at a past revision. A cancelled watch gets no updates.");
    stage.ask(B, Command::Unwatch(1));
    stage.ask(B, watch(2, Some(lease)));
    put(&mut stage, A, "red", None);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_learner_and_a_witness() {
    let mut stage = cluster(Config::default(), 2, 4);
    let (c, d) = (stage.id(C), stage.id(D));
    put(&mut stage, A, "green", None);
    stage.count(&["entries"]);
    stage.say("C is added as a witness: it votes, and is sent no data.");
    add(&mut stage, C, MemberRole::Witness);
    get(&mut stage, C, Read::Local);
    stage.ask(C, Command::Watch { watch: 1, target: Target::Key("colour".into()), from: None });
    stage.say("D is added as a learner: it stores the data, but does not vote.");
    add(&mut stage, D, MemberRole::Learner);
    get(&mut stage, D, Read::Local);
    stage.say("Neither can become the leader, or change its role by being added again.");
    ask(&mut stage, A, Request::HandOver { to: Some(c) }, 100);
    ask(&mut stage, A, Request::HandOver { to: Some(d) }, 100);
    add(&mut stage, C, MemberRole::Voter);
    stage.say("A dies. B is elected with the witness's vote, and promotes the learner.");
    stage.stop(A);
    stage.run_ms(1_000);
    ask(&mut stage, B, Request::Promote { node: d }, 500);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_majority_is_lost() {
    let mut stage = cluster(Config::default(), 3, 3);
    put(&mut stage, A, "green", None);
    stage.say("The leader serves a lease read without contacting other voters.");
    get(&mut stage, A, Read::ByLease);
    get(&mut stage, A, Read::Linearizable);
    let recover = |stage: &mut Stage<Voters>, without: &[usize]| {
        let without = without.iter().map(|n| stage.id(*n)).collect();
        stage.ask(C, Command::Recover { ticket: 1, without });
        stage.run_ms(100);
    };
    stage.say("Recovery is refused while the cluster is healthy.");
    recover(&mut stage, &[A, B]);
    stage.say("A and B are permanently lost. A write at C times out.");
    stage.stop(A);
    stage.stop(B);
    stage.run_ms(3_000);
    put(&mut stage, C, "red", None);
    get(&mut stage, C, Read::Local);
    stage.count(&["pre-vote"]);
    stage.run_ms(30_000);
    stage.say("The operator names all lost voters, and C continues alone. Finally the cluster is dissolved.");
    recover(&mut stage, &[A]);
    recover(&mut stage, &[A, B]);
    stage.run_ms(2_000);
    get(&mut stage, C, Read::Linearizable);
    let node = stage.id(C);
    ask(&mut stage, C, Request::Remove { node }, 100);
    ask(&mut stage, C, Request::Dissolve, 100);
    get(&mut stage, C, Read::Local);
    insta::assert_snapshot!(stage.transcript());
}
