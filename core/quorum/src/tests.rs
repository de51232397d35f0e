//! Tests of a single node with unreliable transports and restarts from disk.

use alloc::vec;

use quorate_machine::{Recorded, WallTime};
use quorate_store::identity::{self, Identity};

use super::nostr::SecretKey;
use super::report::Status;
use super::signal::{Action, Artifact, Genesis, Version};
use super::waves::Policy;
use super::*;

mod limits;
mod refusals;
mod retries;

const T0: u64 = 1_800_000_000;
const NET: &str = "net";

fn key(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32]).unwrap()
}

fn node(n: u8) -> Identity {
    Identity::from_seed([n; 32])
}

fn release(version: &str, hash: u8) -> Proposal {
    Proposal {
        action: Action::Upgrade,
        network: NET.into(),
        version: Version::parse(version).unwrap(),
        artifact: Artifact([hash; 32]),
        genesis: None,
        rollback_of: None,
    }
}

fn signed(maintainer: u8, proposal: &Proposal, at: u64) -> nostr::Event {
    key(maintainer).sign(Signal::draft(proposal, at, None))
}

fn maintainers() -> Maintainers {
    Maintainers::new((1..=5).map(|n| key(n).public()), 3).unwrap()
}

fn config(nodes: impl IntoIterator<Item = u8>) -> Config {
    Config {
        identity: node(100),
        network: NET.into(),
        maintainers: maintainers(),
        nodes: nodes.into_iter().map(|n| (node(n).id(), 0)).collect(),
        policy: Policy::default(),
        installed: None,
        lifetime_s: 30 * 86_400,
        frozen_after_s: 60 * 86_400,
        timeout_us: 60_000_000,
        verify: identity::verify,
        verify_maintainer: nostr::verify,
    }
}

struct Host {
    quorum: Quorum,
    log: Vec<Record>,
    /// The length of the log and the persistent state after each step.
    states: Vec<(usize, PersistentState)>,
    now: Time,
    wall_s: u64,
}

impl Host {
    fn new(config: Config) -> Host {
        let quorum = Quorum::new(config);
        let mut host =
            Host { quorum, log: vec![], states: vec![], now: Time(1), wall_s: T0 + 1_000 };
        host.step(Input::Start);
        host.command(Command::HeardOut);
        host
    }

    fn step(&mut self, input: Input<Quorum>) -> Vec<Event> {
        self.now = self.now.after_us(1);
        let wall = WallTime(self.wall_s * 1_000);
        let cx = Cx { me: node(100).id(), now: self.now, wall, entropy: 0 };
        let out = Recorded::step(&mut self.quorum, cx, input);
        self.quorum.check();
        self.log.extend(out.records);
        self.states.push((self.log.len(), self.quorum.kept().clone()));
        out.events
    }

    fn command(&mut self, command: Command) -> Vec<Event> {
        self.step(Input::Command(command))
    }

    fn deliver(&mut self, event: &nostr::Event) -> Vec<Event> {
        self.command(Command::Carried(event.to_json().into()))
    }

    fn deliver_votes(
        &mut self,
        by: impl IntoIterator<Item = u8>,
        what: &Proposal,
        at: u64,
    ) -> Vec<Event> {
        by.into_iter().flat_map(|n| self.deliver(&signed(n, what, at))).collect()
    }

    /// Advances time by `seconds`, firing every timer that is due.
    fn advance(&mut self, seconds: u64) -> Vec<Event> {
        let end = self.now.after_us(seconds * 1_000_000);
        self.wall_s += seconds;
        let mut events = Vec::new();
        while let Some(at) = self.quorum.deadline().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            events.extend(self.step(Input::Tick));
            assert!(
                self.quorum.deadline().is_none_or(|at| at > self.now),
                "a timer did not advance"
            );
        }
        self.now = end;
        events
    }

    fn refused(&self, why: Refusal) -> u64 {
        self.quorum.refusals().get(why)
    }
}

fn runs(events: &[Event]) -> Vec<ProposalId> {
    let run = |event: &Event| match event {
        Event::Run { proposal, .. } => Some(proposal.id()),
        _ => None,
    };
    events.iter().filter_map(run).collect()
}

fn fetched(proposal: &Proposal, hash: u8) -> Command {
    Command::Fetched { proposal: proposal.id(), result: Ok(Artifact([hash; 32])) }
}

fn ran(proposal: &Proposal, result: Result<(), RunError>) -> Command {
    Command::Ran { proposal: proposal.id(), result }
}

fn published(events: &[Event]) -> Vec<Status> {
    let report = |event: &Event| match event {
        Event::Publish(publication) => Some(publication.signed.report.status.clone()),
        _ => None,
    };
    events.iter().filter_map(report).collect()
}

#[test]
fn three_of_five_make_it_run_once() {
    let mut host = Host::new(config([]));
    let v1 = release("v1.0.0", 1);
    assert_eq!(host.deliver_votes(1..=2, &v1, T0), []);
    let events = host.deliver(&signed(3, &release("1.0.0", 1), T0));
    let [Event::Quorum(proposal, certificate), Event::Fetch(_)] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(proposal, &v1);
    assert_eq!(certificate.check(&maintainers(), NET, nostr::verify), Ok(v1.clone()));
    assert_eq!(runs(&host.command(fetched(&v1, 1))), [v1.id()]);
    assert_eq!(published(&host.command(ran(&v1, Ok(())))), [Status::Success]);
    assert_eq!(host.deliver_votes(4..=5, &v1, T0 + 1), [], "nothing runs again");
    assert_eq!(runs(&host.command(fetched(&v1, 1))), []);
    assert_eq!(host.quorum.kept().floor.version(), Some(&v1.version));
}

#[test]
fn a_newer_vote_replaces_the_older_one() {
    let mut host = Host::new(config([]));
    let (v1, v2) = (release("1.0.0", 1), release("2.0.0", 2));
    host.deliver_votes(1..=2, &v1, T0);
    assert_eq!(host.deliver_votes(2..=3, &v2, T0 + 1), [], "the votes are split one to two");
    let events = host.deliver_votes([3, 4], &v2, T0 + 2);
    assert!(
        matches!(&events[..], [Event::Quorum(proposal, _), Event::Fetch(_)] if *proposal == v2)
    );
    // Replayed older votes have no effect.
    host.deliver_votes(1..=5, &v1, T0);
    assert_eq!(host.refused(Refusal::Superseded) + host.refused(Refusal::Duplicate), 4);
    assert_eq!(*host.quorum.standing(), TallyResult::Quorum(v2));
}

#[test]
fn hashes_do_not_pool_and_a_conflict_is_seen() {
    let mut host = Host::new(config([]));
    let (a, b) = (release("1.0.0", 1), release("1.0.0", 2));
    host.deliver_votes(1..=2, &a, T0);
    assert_eq!(host.deliver_votes(3..=4, &b, T0), []);
    let conflicts = host.quorum.kept().tally.conflicts();
    assert_eq!(conflicts[&(Action::Upgrade, a.version.clone())], [a.id(), b.id()].into());
    // With a low threshold both reach a quorum, and neither runs.
    let pairs = Maintainers::new((1..=5).map(|n| key(n).public()), 2).unwrap();
    let mut host = Host::new(Config { maintainers: pairs, ..config([]) });
    host.deliver_votes(1..=2, &a, T0);
    let events = host.deliver_votes(3..=4, &b, T0);
    assert_eq!(events, [Event::Conflict(Action::Upgrade, a.version.clone())]);
    assert_eq!(host.command(fetched(&a, 1)), []);
}

#[test]
fn equal_times_are_broken_by_the_lowest_id_whatever_came_first() {
    let (a, b) = (release("1.0.0", 1), release("1.0.0", 2));
    let events = [signed(1, &a, T0), signed(1, &b, T0)];
    let lowest = events.iter().map(|event| event.id).min().unwrap();
    for order in [[0, 1], [1, 0]] {
        let mut host = Host::new(config([]));
        for n in order {
            host.deliver(&events[n]);
        }
        let tally = &host.quorum.kept().tally;
        assert_eq!(tally.votes()[&key(1).public()].signal.event, lowest);
    }
}

#[test]
fn unknown_keys_other_networks_and_future_votes_change_nothing() {
    let mut host = Host::new(config([]));
    let v1 = release("1.0.0", 1);
    host.deliver_votes(1..=2, &v1, T0);
    let before = host.quorum.kept().clone();
    host.deliver_votes(6..=9, &v1, T0);
    host.deliver_votes(1..=5, &Proposal { network: "other".into(), ..v1.clone() }, T0 + 9);
    host.deliver_votes(3..=5, &v1, T0 + 1_000 + MAX_AHEAD_S + 1);
    host.deliver_votes(3..=5, &v1, T0 + 1_001 - 30 * 86_400 - 1);
    let forged = nostr::Event { pubkey: key(3).public(), ..signed(4, &v1, T0) };
    host.deliver(&forged);
    let sig = nostr::Signature([7; 64]);
    host.deliver(&nostr::Event { sig, ..signed(3, &v1, T0) });
    host.command(Command::Carried(Bytes::from_static(b"\xff")));
    host.command(Command::Carried(vec![b'x'; nostr::MAX_EVENT_BYTES + 1].into()));
    assert_eq!(*host.quorum.kept(), before);
    for (why, times) in [
        (Refusal::NotFollowed, 4),
        (Refusal::WrongNetwork, 5),
        (Refusal::FarFuture, 3),
        (Refusal::Expired, 3),
        (Refusal::WrongId, 1),
        (Refusal::BadSignature, 1),
        (Refusal::NotUtf8, 1),
        (Refusal::Giant, 1),
    ] {
        assert_eq!(host.refused(why), times, "{why}");
    }
    assert_eq!(host.quorum.refusals().iter().map(|(_, n)| n).sum::<u64>(), 19);
}

#[test]
fn a_proposal_that_cannot_run_fails_once_and_is_reported() {
    let v1 = release("1.0.0", 1);
    let no_file = Command::Fetched { proposal: v1.id(), result: Err("no such file".into()) };
    for (answer, expected) in [(fetched(&v1, 9), "hash is 0909"), (no_file, "no such file")] {
        let mut host = Host::new(config([]));
        host.deliver_votes(1..=3, &v1, T0);
        let reports = published(&host.command(answer));
        let [Status::Failure(why)] = &reports[..] else { panic!("{reports:?}") };
        assert!(why.contains(expected), "{why}");
        assert_eq!(host.deliver_votes(4..=5, &v1, T0), []);
        assert_eq!(runs(&host.advance(3_600)), []);
    }
    let genesis = Genesis { url: "https://a.example".into(), required_by: T0 + 2_000 };
    let reboot = Proposal { action: Action::Reboot, genesis: Some(genesis), ..v1 };
    let mut host = Host::new(config([]));
    host.wall_s = T0 + 2_001;
    let events = host.deliver_votes(1..=3, &reboot, T0);
    assert_eq!(published(&events), [Status::Failure("the deadline had passed".into())]);
}

#[test]
fn a_failed_run_is_taken_back_and_its_artifact_is_not_run_again() {
    let installed = Some((Version::parse("0.9.0").unwrap(), Artifact([9; 32])));
    let mut host = Host::new(Config { installed, ..config([]) });
    let v1 = release("1.0.0", 1);
    host.deliver_votes(1..=3, &v1, T0);
    host.command(fetched(&v1, 1));
    let events = host.command(ran(&v1, Err(RunError::Failed("exit 1".into()))));
    let artifact = Some(Artifact([9; 32]));
    assert_eq!(events[1..], [Event::PutBack { proposal: v1.id(), artifact }]);
    let reports = published(&host.command(Command::IsBack(v1.id())));
    assert_eq!(reports, [Status::Failure("the run failed: exit 1".into())]);
    let renamed = release("1.0.1", 1);
    let reports = published(&host.deliver_votes(1..=3, &renamed, T0 + 1));
    assert_eq!(reports, [Status::Failure("the artifact failed here before".into())]);
    let fixed = release("1.0.1", 2);
    assert!(matches!(host.deliver_votes(1..=3, &fixed, T0 + 2)[..], [.., Event::Fetch(_)]));
}

#[test]
fn an_artifact_that_could_not_even_begin_may_run_under_another_version() {
    let mut host = Host::new(config([]));
    let (first, again) = (release("1.0.0", 1), release("1.0.1", 1));
    host.deliver_votes(1..=3, &first, T0);
    host.command(fetched(&first, 1));
    host.command(ran(&first, Err(RunError::NotStarted("the disk is full".into()))));
    let reports = published(&host.command(Command::IsBack(first.id())));
    assert_eq!(reports, [Status::Failure("the run could not begin: the disk is full".into())]);
    assert_eq!(host.deliver_votes(4..=5, &first, T0), [], "the proposal runs only once");
    assert!(matches!(host.deliver_votes(1..=3, &again, T0 + 1)[..], [.., Event::Fetch(_)]));
}

#[test]
fn a_rollback_goes_down_once_and_the_floor_stays() {
    let mut host = Host::new(config([]));
    let (v1, v2) = (release("1.0.0", 1), release("2.0.0", 2));
    for (at, release, hash) in [(T0, &v1, 1), (T0 + 1, &v2, 2)] {
        host.deliver_votes(1..=3, release, at);
        host.command(fetched(release, hash));
        host.command(ran(release, Ok(())));
    }
    assert_eq!(
        host.deliver_votes(1..=3, &release("1.0.0", 3), T0 + 2),
        [],
        "the version is below the anti-rollback version"
    );
    let back = Proposal { rollback_of: Some(v2.version.clone()), ..v1.clone() };
    assert!(matches!(host.deliver_votes(1..=3, &back, T0 + 3)[..], [.., Event::Fetch(_)]));
    assert_eq!(runs(&host.command(fetched(&back, 1))), [back.id()]);
    host.command(ran(&back, Ok(())));
    assert_eq!(host.quorum.kept().floor.version(), Some(&v2.version));
    assert_eq!(host.deliver_votes(1..=3, &back, T0 + 4), [], "once");
    assert_eq!(
        host.deliver_votes(1..=3, &v2, T0 + 5),
        [],
        "a rolled-back version does not run again"
    );
}

#[test]
fn every_prefix_of_the_log_restores_the_state_and_runs_nothing_twice() {
    let mut host = Host::new(config([100, 101]));
    let (v1, v2) = (release("1.0.0", 1), release("2.0.0", 2));
    host.command(Command::Hold);
    host.deliver_votes(1..=4, &v1, T0);
    host.command(Command::Away { node: node(101).id(), away: true });
    host.command(Command::Resume);
    host.command(fetched(&v1, 1));
    host.command(ran(&v1, Ok(())));
    host.deliver_votes([5, 4, 3, 2], &v2, T0 + 1);
    host.command(fetched(&v2, 2));
    host.command(ran(&v2, Err(RunError::TimedOut)));
    host.command(Command::IsBack(v2.id()));
    assert_eq!(host.quorum.kept().runs.len(), 2);
    for cut in 0..=host.log.len() {
        let mut again = Host::new(config([100, 101]));
        again.quorum = Quorum::new(config([100, 101]));
        host.log[..cut].iter().cloned().for_each(|record| again.quorum.restore(record));
        let state = again.quorum.kept().clone();
        let then = host.states.iter().find(|(len, _)| *len == cut);
        assert!(then.is_none_or(|(_, then)| *then == state), "restored from {cut} records");
        let started: Vec<ProposalId> =
            state.runs.iter().filter(|(_, run)| run.begun).map(|(id, _)| *id).collect();
        let mut events = again.step(Input::Start);
        for (release, hash) in [(&v1, 1), (&v2, 2)] {
            events.extend(again.deliver_votes(1..=5, release, T0 + 2 + u64::from(hash)));
            events.extend(again.command(fetched(release, hash)));
            events.extend(again.command(ran(release, Ok(()))));
            events.extend(again.command(Command::IsBack(release.id())));
        }
        for id in runs(&events) {
            assert!(!started.contains(&id), "after {cut} records {id} runs again");
        }
        assert!(again.quorum.kept().runs.values().all(persistent_state::Run::is_through));
    }
    let mut whole = Quorum::new(config([100, 101]));
    whole.restore(Record::Checkpoint(Arc::new(host.quorum.kept().clone())));
    assert_eq!(whole.kept(), host.quorum.kept());
}

#[test]
fn a_node_waits_for_those_before_it_and_stops_at_failures() {
    let v1 = release("1.0.0", 1);
    let all = 100..110;
    let report = |n: u8, status: Status| {
        Command::Reported(Report::new(&v1, node(n).id(), status, T0).sign(&node(n)))
    };
    let policy = Policy { enough_percent: 100, ..Policy::default() };
    let start = || {
        let mut host = Host::new(Config { policy: policy.clone(), ..config(all.clone()) });
        let events = host.deliver_votes(1..=3, &v1, T0);
        assert!(matches!(events[..], [Event::Quorum(..)]), "the node must wait for earlier waves");
        host
    };
    let mut host = start();
    let fetches = |events: &[Event]| events.iter().any(|event| matches!(event, Event::Fetch(_)));
    let mut reported = 0;
    for n in 101..110 {
        host.command(report(n, Status::Success));
        reported += 1;
        if fetches(&host.advance(1)) {
            break;
        }
    }
    let (_, reports) = &host.quorum.rollouts[0];
    assert!(reports.unfinished_before_me() == 0 && reports.earlier_waves_are_healthy(&policy));
    assert!(reported > 0, "some node precedes this one");
    // Forged reports count neither as successes nor as failures, and do not displace real ones.
    let mut host = start();
    for n in 101..110 {
        let forged = Report::new(&v1, node(n).id(), Status::Failure("x".into()), T0).sign(&node(1));
        host.command(Command::Reported(forged));
    }
    host.advance(1);
    assert_eq!(host.refused(Refusal::BadSignature), 9);
    assert!(!host.quorum.kept().is_halted(v1.id()));
    // Two failures exceed the limit of one.
    host.command(report(101, Status::Failure("x".into())));
    host.command(report(102, Status::Failure("x".into())));
    assert_eq!(host.advance(1), [Event::Halted(v1.id())]);
    (103..110).for_each(|n| assert!(host.command(report(n, Status::Success)).is_empty()));
    assert!(!fetches(&host.advance(1)));
    host.command(Command::Away { node: node(101).id(), away: true });
    assert!(!fetches(&host.advance(60)), "marking a node as away does not lift a halt");
    // The halt lasts until an operator resumes the rollout.
    let policy = Policy { enough_percent: 0, at_a_time: 9, ..policy.clone() };
    let quorum = Quorum::new(Config { policy, ..config(all) });
    let log = core::mem::take(&mut host.log);
    host.quorum = quorum;
    log.into_iter().for_each(|record| host.quorum.restore(record));
    assert!(!fetches(&host.step(Input::Start)));
    assert!(!fetches(&host.command(Command::HeardOut)));
    assert!(fetches(&host.command(Command::Resume)));
}

#[test]
fn resuming_accepts_only_the_failures_so_far() {
    let v1 = release("1.0.0", 1);
    let mut host = Host::new(config(100..110));
    host.deliver_votes(1..=3, &v1, T0);
    let fail = |host: &mut Host, nodes: core::ops::Range<u8>| {
        for n in nodes {
            let status = Status::Failure("x".into());
            let report = Report::new(&v1, node(n).id(), status, T0).sign(&node(n));
            host.command(Command::Reported(report));
        }
        host.advance(1)
    };
    assert_eq!(fail(&mut host, 101..104), [Event::Halted(v1.id())]);
    host.command(Command::Resume);
    assert!(!host.quorum.kept().is_halted(v1.id()));
    assert_eq!(fail(&mut host, 104..105), [], "one further failure is tolerated");
    assert_eq!(fail(&mut host, 105..106), [Event::Halted(v1.id())]);
    assert!(host.quorum.kept().is_halted(v1.id()));
}

#[test]
fn of_a_burst_the_newest_counts_and_forgeries_hide_nothing() {
    let mut host = Host::new(config([]));
    let (old, new) = (release("1.0.0", 1), release("2.0.0", 2));
    for at in 0..200 {
        (1..=3).for_each(|n| drop(host.deliver(&signed(n, &old, T0 + at))));
    }
    for n in 1..=3 {
        let real = signed(n, &new, T0 + 500);
        host.deliver(&nostr::Event { sig: nostr::Signature([7; 64]), ..real.clone() });
        host.deliver(&real);
        // Later votes with forged signatures, more than fit in the queue.
        for at in 501..540 {
            let nostr::Event { sig, .. } = signed(9, &old, T0 + at);
            host.deliver(&nostr::Event { sig, ..signed(n, &old, T0 + at) });
        }
    }
    host.advance(1);
    assert_eq!(*host.quorum.standing(), TallyResult::Quorum(new));
    assert_eq!(host.refused(Refusal::BadSignature), 3 * 40);
    assert!(host.log.len() < 200, "{} records", host.log.len());
}

#[test]
fn a_node_that_missed_the_votes_gets_them_from_a_report() {
    let v1 = release("1.0.0", 1);
    let (mut present, mut away) = (Host::new(config([])), Host::new(config([])));
    let publication = |events: &[Event]| match events {
        [.., Event::Publish(publication)] => publication.clone(),
        other => panic!("{other:?}"),
    };
    present.deliver_votes(1..=3, &v1, T0);
    present.command(fetched(&v1, 1));
    let report = publication(&present.command(ran(&v1, Ok(()))));
    assert_eq!(report.signals.len(), 3);
    let sign = |report: &report::Publication| key(9).sign(report.draft(T0 + 9));
    // Attached votes are not examined beyond the first forgery.
    let forge =
        |event: &nostr::Event| nostr::Event { sig: nostr::Signature([7; 64]), ..event.clone() };
    let forged = report.signals.iter().map(forge).collect();
    let forged = report::Publication { signals: forged, ..report.clone() };
    assert_eq!(away.deliver(&sign(&forged)), []);
    assert_eq!(away.refused(Refusal::BadSignature), 1);
    let events = away.deliver(&sign(&report));
    assert!(matches!(events[..], [Event::Quorum(..), Event::Fetch(_)]), "{events:?}");
}

#[test]
fn each_rollout_soaks_for_itself() {
    let (one, other) = (release("1.0.0", 1), release("1.0.1", 2));
    let policy =
        Policy { enough_percent: 0, at_a_time: 99, soak_us: 60_000_000, ..Policy::default() };
    let fetches = |events: &[Event]| events.iter().any(|event| matches!(event, Event::Fetch(_)));
    // This node is in a later wave of both rollouts.
    let late = |of: &Proposal, me: u8| {
        let nodes: Vec<NodeId> = (100..110).map(|n| node(n).id()).collect();
        waves::order(&nodes, &of.id())[0] != node(me).id()
    };
    assert!(
        late(&one, 100) && late(&other, 100),
        "the test needs releases that put this node in a later wave"
    );
    let mut host = Host::new(Config { policy, ..config(100..110) });
    host.deliver_votes(1..=3, &other, T0);
    host.deliver_votes(1..=3, &one, T0 + 1);
    assert!(!fetches(&host.advance(50)));
    assert!(!fetches(&host.deliver_votes(1..=3, &other, T0 + 2)));
    assert!(!fetches(&host.advance(50)), "the other rollout's soak time has only just begun");
    assert!(fetches(&host.advance(11)));
}

#[test]
fn nodes_on_the_previous_release_are_awaited_until_it_times_out() {
    let all: Vec<NodeId> = (100..103).map(|n| node(n).id()).collect();
    let goes_first = |version| {
        let mut all_hashes = (0..).map(|hash| release(version, hash));
        let is_first = |of: &Proposal| waves::order(&all, &of.id())[0] == node(100).id();
        all_hashes.find(is_first).unwrap()
    };
    let (first, second) = (goes_first("1.0.0"), goes_first("2.0.0"));
    let start = |until_percent: &[u8]| {
        let policy = Policy { until_percent: until_percent.to_vec(), ..Policy::default() };
        let mut host = Host::new(Config { policy, ..config(100..103) });
        host.deliver_votes(1..=3, &first, T0);
        let events = host.deliver_votes(1..=3, &second, T0 + 1);
        assert!(!fetches(&events, &second), "other nodes may still be running the first release");
        host
    };
    let report = |n: u8, of: &Proposal| {
        Command::Reported(Report::new(of, node(n).id(), Status::Success, T0).sign(&node(n)))
    };
    let mut host = start(&[100]);
    host.command(report(101, &first));
    assert!(!fetches(&host.advance(1), &second), "one node may still be running the first release");
    host.command(report(102, &second));
    assert!(
        fetches(&host.advance(1), &second),
        "a node that finished the second release is not running the first"
    );
    let mut host = start(&[100]);
    assert!(!fetches(&host.advance(175), &second));
    assert!(fetches(&host.advance(10), &second), "the first release has timed out on all nodes");
    let mut host = start(&[1, 100]);
    assert!(!fetches(&host.advance(55), &second));
    assert!(
        fetches(&host.advance(10), &second),
        "only this node's wave had started in the first rollout"
    );
}

fn fetches(events: &[Event], what: &Proposal) -> bool {
    events.contains(&Event::Fetch(what.clone()))
}

#[test]
fn freezing_and_unfreezing_are_reported() {
    let mut host = Host::new(Config { frozen_after_s: 3_600, ..config([]) });
    assert_eq!(host.advance(3_700), [Event::Frozen(true)]);
    let at = host.wall_s;
    assert_eq!(host.deliver(&signed(1, &release("1.0.0", 1), at)), [Event::Frozen(false)]);
    host.advance(3_500);
    host.deliver(&signed(1, &release("1.0.0", 1), at));
    assert_eq!(host.advance(200), [Event::Frozen(true)], "a repeated vote does not count as new");
}

#[test]
fn votes_expire_and_the_quorum_with_them() {
    let mut host = Host::new(Config { lifetime_s: 3_000, ..config([]) });
    let v1 = release("1.0.0", 1);
    host.command(Command::Hold);
    host.deliver_votes(1..=3, &v1, T0);
    assert_eq!(*host.quorum.standing(), TallyResult::Quorum(v1.clone()));
    host.advance(2_100);
    assert_eq!(*host.quorum.standing(), TallyResult::Open);
    assert_eq!(host.command(Command::Resume), []);
    let soon = key(1).sign(Signal::draft(&v1, T0 + 3_000, Some(T0 + 3_200)));
    host.deliver(&soon);
    host.deliver_votes(2..=3, &v1, T0 + 3_050);
    assert_eq!(*host.quorum.standing(), TallyResult::Quorum(v1));
    host.advance(200);
    assert_eq!(*host.quorum.standing(), TallyResult::Open, "the vote's own expiry time has passed");
}

#[test]
fn new_maintainers_count_and_old_ones_do_not() {
    let mut host = Host::new(config([]));
    let next = maintainers().next((4..=8).map(|n| key(n).public()), 3).unwrap();
    let by = |keys: &[u8]| Succession {
        next: next.clone(),
        signatures: keys.iter().map(|n| key(*n).sign(next.draft(NET, T0))).collect(),
    };
    host.command(Command::Succeed(by(&[1, 2, 3])));
    assert_eq!(host.refused(Refusal::BadSuccession), 1);
    let v1 = release("1.0.0", 1);
    host.deliver_votes(1..=2, &v1, T0);
    host.command(Command::Succeed(by(&[1, 4, 5, 6])));
    assert_eq!(host.quorum.kept().maintainers, next);
    assert!(host.quorum.kept().tally.votes().is_empty(), "1 and 2 are no longer maintainers");
    assert_eq!(host.deliver_votes(1..=5, &v1, T0), []);
    assert!(matches!(host.deliver_votes([6], &v1, T0)[..], [Event::Quorum(..), Event::Fetch(_)]));
}

#[test]
fn reports_are_paged_and_only_signed_ones_are_shown() {
    let mut host = Host::new(config(0..=255));
    let v1 = release("1.0.0", 1);
    host.deliver_votes(1..=3, &v1, T0);
    for n in 0..=255 {
        let by = if n == 7 { 8 } else { n };
        let report = Report::new(&v1, node(n).id(), Status::Success, T0).sign(&node(by));
        host.command(Command::Reported(report));
    }
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let (page, next) = host.quorum.page(v1.id(), after);
        all.extend(page);
        let Some(_) = next else { break };
        after = next;
    }
    assert_eq!(all.len(), 254, "all but this node's and the forged one");
    assert!(all.is_sorted_by_key(|signed| signed.report.node));
}
