//! Transcripts of one node in a rollout: the votes that it receives, its requests to the host, and
//! its records.

use std::collections::BTreeMap;

use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{Cx, Input, Machine, Recorded, Time, WallTime};
use quorate_core::quorum::nostr::{self, SecretKey};
use quorate_core::quorum::report::{Report, Status};
use quorate_core::quorum::signal::{Action, Artifact, Proposal, Signal, Version};
use quorate_core::quorum::waves::Policy;
use quorate_core::quorum::{
    Command, Config, Event, Maintainers, Outcome, Quorum, Record, Refusal, RunError,
};

/// The wall-clock time at the start, in seconds.
const START_S: u64 = 1_800_000_000;
pub(crate) const MAINTAINERS: [&str; 5] = ["Ada", "Bob", "Cyd", "Dan", "Eve"];

/// A node, its host, and the transcript.
struct TestNode {
    config: Config,
    quorum: Quorum,
    log: Vec<Record>,
    now: Time,
    lines: Vec<String>,
}

fn node(n: u8) -> Identity {
    Identity::from_seed([n; 32])
}

pub(crate) fn key(name: &str) -> SecretKey {
    let n = MAINTAINERS.iter().position(|other| *other == name).expect("a maintainer");
    SecretKey::from_bytes(&[n as u8 + 1; 32]).expect("a key")
}

pub(crate) fn release(version: &str, hash: u8) -> Proposal {
    Proposal {
        action: Action::Upgrade,
        network: "hqz".to_owned(),
        version: Version::parse(version).expect("a version"),
        artifact: Artifact([hash; 32]),
        genesis: None,
        rollback_of: None,
    }
}

impl TestNode {
    fn new(nodes: impl IntoIterator<Item = u8>) -> TestNode {
        let keys = MAINTAINERS.map(|name| key(name).public());
        let config = Config {
            identity: node(1),
            network: "hqz".to_owned(),
            maintainers: Maintainers::new(keys, 3).expect("three of five"),
            nodes: nodes.into_iter().map(|n| (node(n).id(), 0)).collect::<BTreeMap<_, _>>(),
            policy: Policy { until_percent: vec![50, 100], ..Policy::default() },
            installed: Some((Version::parse("0.9.0").expect("a version"), Artifact([9; 32]))),
            lifetime_s: 30 * 86_400,
            frozen_after_s: 60 * 86_400,
            timeout_us: 600_000_000,
            verify,
            verify_maintainer: nostr::verify,
        };
        let quorum = Quorum::new(config.clone());
        let mut fixture =
            TestNode { config, quorum, log: Vec::new(), now: Time::ZERO, lines: Vec::new() };
        fixture.step(Input::Start);
        fixture.step(Input::Command(Command::HeardOut));
        fixture
    }

    fn say(&mut self, line: &str) {
        self.lines.push(format!("\n{line}"));
    }

    fn step(&mut self, input: Input<Quorum>) {
        self.now = self.now.after_ms(1_000);
        let wall = WallTime(START_S * 1_000 + self.now.0 / 1_000);
        let before: Vec<u64> =
            Refusal::ALL.iter().map(|why| self.quorum.refusals().get(*why)).collect();
        let cx = Cx { me: node(1).id(), now: self.now, wall, entropy: 0 };
        let out = Recorded::step(&mut self.quorum, cx, input);
        self.quorum.check();
        for (why, before) in Refusal::ALL.iter().zip(before) {
            if self.quorum.refusals().get(*why) > before {
                self.lines.push(format!("         refused: {why}"));
            }
        }
        for record in &out.records {
            self.lines.push(format!("  saves  {}", format_record(record)));
        }
        for event in &out.events {
            self.lines.push(format!("  asks   {}", format_event(event)));
        }
        self.log.extend(out.records);
    }

    fn signs(&mut self, name: &str, what: &Proposal, at_s: u64) {
        let hash = &what.artifact.to_string()[..4];
        let back =
            what.rollback_of.as_ref().map_or(String::new(), |of| format!(", rolling back {of}"));
        let of = if what.network == "hqz" { "" } else { " of another network" };
        self.lines
            .push(format!("{name} signs {} ({hash}){of}{back}, as of {at_s} s", what.version));
        let event = key(name).sign(Signal::draft(what, START_S + at_s, None));
        self.step(Input::Command(Command::Carried(event.to_json().into())));
    }

    fn host(&mut self, line: &str, command: Command) {
        self.lines.push(format!("host: {line}"));
        self.step(Input::Command(command));
    }

    fn fetched(&mut self, what: &Proposal, hash: u8) {
        let result = Ok(Artifact([hash; 32]));
        let line = format!("fetched, its hash is {hash:02x}{hash:02x}");
        self.host(&line, Command::Fetched { proposal: what.id(), result });
    }

    fn ran(&mut self, line: &str, what: &Proposal, result: Result<(), RunError>) {
        self.host(line, Command::Ran { proposal: what.id(), result });
    }

    fn reports(&mut self, n: u8, what: &Proposal, status: Status) {
        self.lines.push(format!("node {n} reports {}", format_status(&status)));
        let signed = Report::new(what, node(n).id(), status, START_S).sign(&node(n));
        self.step(Input::Command(Command::Reported(signed)));
        self.lines.push("a moment later".to_owned());
        self.step(Input::Tick);
    }

    fn dies(&mut self) {
        self.lines.push("the node dies, and starts again".to_owned());
        self.quorum = Quorum::new(self.config.clone());
        self.log.iter().cloned().for_each(|record| self.quorum.restore(record));
        self.step(Input::Start);
        self.step(Input::Command(Command::HeardOut));
    }

    fn transcript(self) -> String {
        self.lines.into_iter().map(|line| line + "\n").collect()
    }
}

fn format_status(status: &Status) -> String {
    match status {
        Status::Success => "success".to_owned(),
        Status::Failure(why) => format!("failure: {why}"),
    }
}

fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::WrongHash(hash) => format!("wrong hash {}", &hash.to_string()[..4]),
        other => format!("{other:?}"),
    }
}

pub(crate) fn format_record(record: &Record) -> String {
    match record {
        Record::Began(_) => "its start time".to_owned(),
        Record::Signal(_) => "the vote".to_owned(),
        Record::Quorum(certificate) => format!("a certificate of {}", certificate.signals.len()),
        Record::Begun(_) => "that the run begins".to_owned(),
        Record::Ended { outcome: result, .. } => format!("that it ended: {}", outcome(result)),
        Record::IsBack(_) => "that the previous artifact is restored".to_owned(),
        Record::Halted { .. } => "that it is halted".to_owned(),
        other => format!("{other:?}"),
    }
}

pub(crate) fn format_event(event: &Event) -> String {
    match event {
        Event::Quorum(proposal, _) => {
            format!("nothing; {} has a signature quorum", proposal.version)
        }
        Event::Conflict(_, version) => format!("nothing; the quorums for {version} conflict"),
        Event::Fetch(proposal) => format!("to fetch {}", &proposal.artifact.to_string()[..4]),
        Event::Run { proposal, certificate, .. } => {
            format!("to run {}, on {} signatures", proposal.version, certificate.signals.len())
        }
        Event::PutBack { artifact, .. } => {
            let hash =
                artifact.map_or("nothing".to_owned(), |hash| hash.to_string()[..4].to_owned());
            format!("to restore {hash}")
        }
        Event::Publish(publication) => {
            format!("to publish {}", format_status(&publication.signed.report.status))
        }
        Event::StandsStill(_) => "nothing; the rollout is stalled".to_owned(),
        Event::Ended(_, result) => format!("nothing; it ended: {}", outcome(result)),
        Event::Halted(_) => "nothing; the rollout is halted".to_owned(),
        other => format!("{other:?}"),
    }
}

#[test]
fn three_of_five_sign_a_release() {
    let mut fixture = TestNode::new([]);
    let (v1, other, v2) = (release("v1.0.0", 0x11), release("1.0.0", 0xff), release("2.0.0", 0x22));
    fixture.say("Two votes for one artifact, and one for another of the same version. They are counted separately.");
    fixture.signs("Ada", &v1, 1);
    fixture.signs("Bob", &v1, 2);
    fixture.signs("Cyd", &other, 3);
    fixture.say("Cyd changes her vote. The newer one replaces the older.");
    fixture.signs("Cyd", &release("1.0.0", 0x11), 5);
    fixture.fetched(&v1, 0x11);
    fixture.ran("the run succeeded", &v1, Ok(()));
    fixture.say("Votes that are outdated, duplicated, for another network or far in the future change nothing.");
    fixture.signs("Cyd", &other, 3);
    fixture.signs("Ada", &v1, 1);
    fixture.signs("Ada", &Proposal { network: "other".to_owned(), ..v2.clone() }, 6);
    fixture.signs("Ada", &v2, 86_400);
    fixture.signs("Dan", &v1, 7);
    fixture.say("The next release's download has the wrong hash. It fails on this node, once.");
    for (name, at) in [("Ada", 10), ("Bob", 11), ("Eve", 12)] {
        fixture.signs(name, &v2, at);
    }
    fixture.fetched(&v2, 0x33);
    fixture.signs("Dan", &v2, 13);
    insta::assert_snapshot!(fixture.transcript());
}

#[test]
fn a_run_is_interrupted() {
    let mut fixture = TestNode::new([]);
    let v1 = release("1.0.0", 0x11);
    for (name, at) in [("Ada", 1), ("Bob", 2), ("Cyd", 3)] {
        fixture.signs(name, &v1, at);
    }
    fixture.fetched(&v1, 0x11);
    fixture.say("After a crash the run's progress is unknown, so it is not retried.");
    fixture.dies();
    fixture.host("the previous artifact is restored", Command::IsBack(v1.id()));
    fixture.say("A crash does not block the artifact: under a new version it is fetched again. A fixed release then replaces it.");
    for (name, at) in [("Ada", 4), ("Bob", 5), ("Cyd", 6)] {
        fixture.signs(name, &release("1.0.1", 0x11), at);
    }
    let fixed = release("1.0.2", 0x12);
    for (name, at) in [("Ada", 7), ("Bob", 8), ("Cyd", 9)] {
        fixture.signs(name, &fixed, at);
    }
    fixture.fetched(&fixed, 0x12);
    fixture.ran("the run failed", &fixed, Err(RunError::Failed("exit 1".to_owned())));
    fixture.say("The node crashes before the previous artifact is restored, and requests the restore again.");
    fixture.dies();
    fixture.host("the previous artifact is restored", Command::IsBack(fixed.id()));
    insta::assert_snapshot!(fixture.transcript());
}

#[test]
fn a_node_waits_for_its_wave() {
    let v1 = release("1.0.0", 0x11);
    let mut fixture = TestNode::new(1..=4);
    fixture.say("Four nodes upgrade one at a time, and this node is not the first.");
    for (name, at) in [("Ada", 1), ("Bob", 2), ("Cyd", 3)] {
        fixture.signs(name, &v1, at);
    }
    for n in 2..=4 {
        fixture.reports(n, &v1, Status::Success);
    }
    fixture.fetched(&v1, 0x11);
    fixture.ran("the run succeeded", &v1, Ok(()));
    insta::assert_snapshot!(fixture.transcript());
}

#[test]
fn too_many_nodes_fail() {
    let v1 = release("1.0.0", 0x11);
    let mut fixture = TestNode::new(1..=4);
    for (name, at) in [("Ada", 1), ("Bob", 2), ("Cyd", 3)] {
        fixture.signs(name, &v1, at);
    }
    fixture.say("One failure is tolerated.");
    for n in 2..=4 {
        fixture.reports(n, &v1, Status::Failure("exit 1".to_owned()));
    }
    fixture.say(
        "The operator resumes the rollout, but the wave before this node's is still unhealthy.",
    );
    fixture.host("the operator resumes", Command::Resume);
    insta::assert_snapshot!(fixture.transcript());
}
