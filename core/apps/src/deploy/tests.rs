use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::request::{MAX_QUEUED, Refusal, Request, latest_number, rollback_target};
use super::*;
use crate::definition::Database;
use crate::record::{Key, Report, State, Table, encode};
use crate::values::{Id, Span};

const NODE: NodeId = NodeId([1; 32]);

/// A registry, its placer, and one node whose program fails if its version begins with `bad`, and never
/// starts if that is `stuck`. The version `fragile` fails once it has a `size`.
#[derive(Default)]
struct World {
    view: View,
    deployer: Deployer,
    revision: u64,
    now: Time,
}

fn name() -> Name {
    "shop".parse().unwrap()
}

fn version(program: &str) -> Definition {
    Definition::new(name(), vec![format!("/{program}")])
}

fn request() -> Request {
    Request::new(Origin::default(), 0)
}

impl World {
    fn put(&mut self, key: &str, value: Option<Vec<u8>>) {
        self.view.take(key.as_bytes(), value.as_deref());
    }

    fn write(&mut self, change: &Change) {
        self.revision += 1;
        self.put(&Key::Up(NODE).text(), Some(Vec::new()));
        let table = Table { nodes: vec![Id(NODE)], ..Table::default() };
        self.put(&Key::Table(name()).text(), Some(encode(&table)));
        for (number, deploy) in &change.deploys {
            self.put(&key(&name(), *number), deploy.as_ref().map(encode));
        }
        let Some((app, update)) = &change.app else { return };
        self.put(&Key::App(name()).text(), Some(encode(app)));
        self.put(&Key::Update(name()).text(), update.as_ref().map(encode));
        let program = &app.definition.run[0];
        let is_bad =
            program.starts_with("/bad") || program == "/fragile" && app.definition.size > 1;
        let mut report = Report {
            state: if is_bad { State::Pausing } else { State::Ready },
            build: app.build,
            token: Some(1),
            priority: None,
            failures: is_bad.into(),
            since_ms: app.build,
            why: if is_bad { "it exited".to_owned() } else { String::new() },
            details: None,
        };
        if program == "/stuck" {
            report.state = State::StandingBy;
            report.why = "its file is missing".to_owned();
        }
        self.put(&Key::Report(name(), NODE).text(), app.runs().then(|| encode(&report)));
    }

    fn report(&mut self, state: State, failures: u32) {
        let report = Report { state, failures, ..self.view.report(&name(), NODE).unwrap().clone() };
        self.put(&Key::Report(name(), NODE).text(), Some(encode(&report)));
    }

    fn next(&mut self) -> Next {
        let World { view, revision, now, .. } = self;
        let name = &name();
        let at = Moment { name, view, revision: *revision, cluster: view, now: *now, wall_ms: 0 };
        self.deployer.next(&at)
    }

    /// Returns false once the placer has nothing left to do.
    fn step(&mut self) -> bool {
        match self.next() {
            Next::Wait(None) => return false,
            Next::Wait(Some(until)) => self.now = until,
            Next::Stage(number, ..) => self.deployer.on_staged(number, NODE, Staged::Done),
            Next::Write(change) => self.write(&change),
        }
        true
    }

    fn settle(&mut self) {
        while self.step() {}
    }

    fn enqueue(&mut self, definition: &Definition) -> Result<(), Refusal> {
        let latest = latest_number(&self.view, &name());
        let change = request().enqueue(&self.view, definition, latest, self.revision)?;
        self.write(&change);
        Ok(())
    }

    fn deploy(&mut self, program: &str) {
        self.enqueue(&version(program)).unwrap();
        self.settle();
    }

    fn apply(&mut self, definition: &Definition) -> Result<(), Refusal> {
        let latest = latest_number(&self.view, &name());
        let change = request().apply(&self.view, definition, latest, self.revision)?;
        self.write(&change);
        Ok(())
    }

    fn set_stopped(&mut self, stopped: bool) {
        let app = App { stopped, ..self.app().clone() };
        let update = self.view.update(&name()).cloned();
        self.write(&Change { app: Some((app, update)), ..Change::new(&name()) });
        self.settle();
    }

    fn app(&self) -> &App {
        self.view.app(&name()).unwrap()
    }

    fn phases(&self) -> Vec<Phase> {
        self.view.deploys(&name()).map(|it| it.phase).collect()
    }

    fn target(&self, number: Option<u64>) -> Result<&Definition, Refusal> {
        rollback_target(&self.view, self.app(), number)
    }
}

#[test]
fn a_rollback_skips_the_versions_that_never_worked() {
    let mut world = World::default();
    world.deploy("one");
    for program in ["bad", "bad-fix"] {
        world.apply(&version(program)).unwrap();
        world.settle();
    }
    assert_eq!(world.phases(), [Phase::Ready, Phase::Failed, Phase::Failed]);
    assert_eq!(world.target(Some(1)), Ok(&version("one")));
    assert_eq!(world.target(Some(2)), Err(Refusal::NeverReady(2)));
    assert_eq!(world.target(Some(9)), Err(Refusal::Unknown(9)));
    world.deploy("bad-again");
    assert_eq!(world.app().definition, version("one"));
    assert_eq!(world.target(None), Err(Refusal::RolledBack));
}

#[test]
fn a_broken_first_version_is_stopped_until_another_comes() {
    for is_applied in [false, true] {
        let mut world = World::default();
        world.deploy("bad");
        assert!(awaits_first_version(&world.view, &name()));
        if is_applied {
            world.apply(&version("one")).unwrap();
            world.settle();
        } else {
            world.deploy("one");
        }
        assert!(world.app().runs());
        assert_eq!(world.phases(), [Phase::Failed, Phase::Ready]);
    }
}

#[test]
fn an_applied_version_that_fails_is_rolled_back() {
    let resized = Definition { size: 2, ..version("bad") };
    let sequences = [
        vec![version("bad")],
        vec![version("stuck")],
        vec![version("two"), version("bad")],
        vec![version("bad"), version("bad")],
        vec![version("bad"), resized],
    ];
    for sequence in sequences {
        let mut world = World::default();
        world.apply(&version("one")).unwrap();
        sequence.iter().for_each(|it| world.apply(it).unwrap());
        world.settle();

        assert_eq!(world.app().definition, version("one"), "{sequence:?}");
        assert!(world.app().runs());
        assert_eq!(world.phases().last(), Some(&Phase::Failed));
    }
}

#[test]
fn an_apply_that_began_earlier_does_not_replace_a_later_one() {
    let mut world = World::default();
    world.deploy("one");
    let began = latest_number(&world.view, &name());
    world.apply(&version("later")).unwrap();

    let slow = request().apply(&world.view, &version("earlier"), began, world.revision);
    assert_eq!(slow, Err(Refusal::Overtaken(began + 1)));
}

#[test]
fn an_apply_replaces_the_deploys_that_wait() {
    for program in ["one", "three"] {
        let mut world = World::default();
        world.deploy("one");
        world.enqueue(&version("two")).unwrap();
        world.apply(&version(program)).unwrap();
        world.settle();

        assert_eq!(world.app().definition, version(program));
        assert_eq!(world.phases()[..2], [Phase::Ready, Phase::Replaced]);
    }
}

#[test]
fn a_stop_pauses_the_trial_of_an_applied_version() {
    for (program, expected, outcome) in
        [("two", "two", Phase::Ready), ("bad", "one", Phase::Failed)]
    {
        let mut world = World::default();
        world.deploy("one");
        world.apply(&version(program)).unwrap();
        world.set_stopped(true);
        world.set_stopped(false);

        assert!(world.app().runs() && world.app().definition == version(expected));
        assert_eq!(world.phases()[1], outcome);
    }
}

#[test]
fn a_paused_trial_holds_up_no_later_version() {
    for is_applied in [false, true] {
        let mut world = World::default();
        world.deploy("one");
        world.apply(&version("bad")).unwrap();
        world.set_stopped(true);
        if is_applied {
            world.apply(&version("three")).unwrap();
            world.set_stopped(false);
        } else {
            world.deploy("three");
        }

        assert!(world.app().runs() && world.app().definition == version("three"));
        assert_eq!(world.phases().last(), Some(&Phase::Ready));
    }
}

#[test]
fn a_stop_cancels_a_deploy() {
    let mut world = World::default();
    world.deploy("one");
    world.enqueue(&version("two")).unwrap();
    while world.app().definition != version("two") {
        assert!(world.step());
    }
    world.set_stopped(true);

    assert_eq!(world.app().definition, version("one"));
    assert_eq!(world.phases()[1], Phase::Failed);
}

#[test]
fn an_apply_neither_stops_a_first_version_nor_starts_a_stopped_application() {
    let mut world = World::default();
    for program in ["bad", "bad-fix"] {
        world.apply(&version(program)).unwrap();
        world.settle();
        assert!(world.app().runs() && world.app().definition == version(program));
    }

    world.deploy("one");
    let stopped = App { stopped: true, ..world.app().clone() };
    world.write(&Change { app: Some((stopped, None)), ..Change::new(&name()) });
    world.apply(&version("two")).unwrap();
    world.settle();
    assert!(world.app().stopped && world.app().definition == version("two"));
}

#[test]
fn an_apply_that_could_not_start_leaves_the_working_version_alone() {
    let mut world = World::default();
    world.deploy("one");
    let mistyped = Definition { after: vec!["postgress".parse().unwrap()], ..version("two") };
    let mut unplaced = version("one");
    unplaced.place.need.push("disk=ssd".parse().unwrap());
    for definition in [mistyped, unplaced] {
        assert!(matches!(world.apply(&definition), Err(Refusal::Unstartable(_))));
    }
}

#[test]
fn a_definition_without_a_record_is_the_first_to_return_to() {
    let mut world = World { revision: 5, ..World::default() };
    let app = App { definition: version("old"), build: 1, stopped: false, moved: None, zone: None };
    world.write(&Change { app: Some((app, None)), ..Change::new(&name()) });
    world.deploy("bad");
    assert_eq!(world.phases(), [Phase::Ready, Phase::Failed]);
    assert_eq!(world.app().definition, version("old"));
}

#[test]
fn deploys_take_turns_and_a_running_version_is_not_deployed_again() {
    let mut world = World::default();
    let programs = ["one", "bad", "two", "bad-again"];
    assert_eq!(programs.len(), MAX_QUEUED);
    programs.iter().for_each(|it| world.enqueue(&version(it)).unwrap());
    assert_eq!(world.enqueue(&version("three")), Err(Refusal::Busy));
    world.settle();
    world.deploy("two");
    assert_eq!(world.phases(), [Phase::Ready, Phase::Failed, Phase::Ready, Phase::Failed]);
    assert_eq!(world.app().definition, version("two"));
}

#[test]
fn only_the_latest_working_versions_keep_their_programs() {
    let mut world = World::default();
    let image = |number: usize| Definition { artifact: Some(number.to_string()), ..version("one") };
    for number in 0..MAX_DEPLOYS::get() + 5 {
        world.enqueue(&image(number)).unwrap();
        world.settle();
    }
    let latest = latest_number(&world.view, &name());
    assert_eq!(world.phases().len(), MAX_DEPLOYS::get());
    let oldest = latest + 1 - MAX_RETAINED as u64;
    assert!(world.target(Some(oldest)).is_ok());
    assert_eq!(world.target(Some(oldest - 1)), Err(Refusal::Expired(oldest - 1)));
}

#[test]
fn data_may_be_added_but_not_dropped() {
    let mut world = World::default();
    world.deploy("one");
    let mut with_data = version("two");
    with_data.database.insert(name(), Database { path: "a.db".into(), copies: 1, keep: Span(0) });
    world.enqueue(&with_data).unwrap();
    world.settle();
    assert_eq!(world.app().definition, with_data);
    assert!(matches!(world.enqueue(&version("three")), Err(Refusal::Irreversible(_))));
}

#[test]
fn the_history_of_a_removed_application_is_not_inherited() {
    let mut world = World::default();
    ["one", "two", "three"].into_iter().for_each(|it| world.deploy(it));
    world.put(&Key::App(name()).text(), None);
    world.deploy("bad");
    assert_eq!(world.phases(), [Phase::Failed]);
    assert!(world.app().stopped);
}

#[test]
fn a_version_that_never_starts_is_given_up_like_a_slow_one() {
    let mut world = World::default();
    world.deploy("one");
    let before = world.now;
    world.deploy("stuck");
    assert_eq!(world.app().definition, version("one"));
    let Definition { start_within, ttl, .. } = version("stuck");
    assert_eq!(world.now, before.after_ms(start_within.0 + ttl.0));
    let cause = world.view.deploys(&name()).next_back().unwrap().failure.clone().unwrap();
    assert!(cause.why.ends_with("its file is missing"), "{cause:?}");
}

#[test]
fn a_missing_dependency_is_refused_while_the_old_version_runs() {
    let mut world = World::default();
    world.deploy("one");
    let mistyped = Definition { after: vec!["postgress".parse().unwrap()], ..version("two") };
    assert!(matches!(world.enqueue(&mistyped), Err(Refusal::Unstartable(_))));
}

#[test]
fn a_change_of_placement_is_observed_and_undone() {
    let mut world = World::default();
    world.deploy("fragile");
    world.enqueue(&Definition { size: 2, ..version("fragile") }).unwrap();
    // The node fails only after the placer has seen the change.
    let report = encode(world.view.report(&name(), NODE).unwrap());
    while world.app().definition.size == 1 {
        assert!(world.step());
    }
    let failed = encode(world.view.report(&name(), NODE).unwrap());
    world.put(&Key::Report(name(), NODE).text(), Some(report));
    assert!(world.step());
    world.put(&Key::Report(name(), NODE).text(), Some(failed));
    world.settle();
    assert_eq!(world.phases(), [Phase::Ready, Phase::Failed]);
    assert_eq!(world.app().definition, version("fragile"));
}

#[test]
fn changes_of_settings_displace_no_program() {
    let mut world = World::default();
    let program = |digest: &str| Definition { artifact: Some(digest.into()), ..version("one") };
    world.enqueue(&program("old")).unwrap();
    world.settle();
    for number in 0..MAX_DEPLOYS::get() + 5 {
        let mut next = program("new");
        next.env.insert("NUMBER".into(), number.to_string());
        world.enqueue(&next).unwrap();
        world.settle();
    }
    assert_eq!(world.target(Some(1)), Ok(&program("old")));
}

/// Returns a world in which the primary of a site has died, and a second version waits to be deployed.
fn site_in_failover(state: State, failures: u32) -> World {
    let http = serde_json::from_str(r#"{"port": 80, "host": "shop.test"}"#).ok();
    let site = |program| Definition { http: http.clone(), overlap: Some(true), ..version(program) };
    let mut world = World::default();
    world.enqueue(&site("one")).unwrap();
    world.settle();
    world.enqueue(&site("two")).unwrap();
    world.report(state, failures);
    world
}

#[test]
fn a_site_finishes_its_failover_before_a_deploy_begins() {
    for state in [State::StandingBy, State::Starting] {
        let mut world = site_in_failover(state, 0);
        world.step();
        assert!(matches!(world.next(), Next::Wait(Some(_))), "{state:?}");
        let now = world.now;
        world.report(State::Ready, 0);
        world.step();
        assert_eq!(world.phases(), [Phase::Ready, Phase::Starting]);
        assert_eq!(world.now, now);
    }
}

#[test]
fn a_deploy_repairs_a_site_that_does_not_return() {
    let Definition { start_within, ttl, .. } = version("one");
    let cases = [(State::StandingBy, 0, start_within.0 + ttl.0), (State::Starting, 1, 0)];
    for (state, failures, wait_ms) in cases {
        let mut world = site_in_failover(state, failures);
        let before = world.now;
        while world.phases() == [Phase::Ready, Phase::Fetching] {
            assert!(world.step());
        }
        assert_eq!(world.now, before.after_ms(wait_ms), "{state:?}");
        world.settle();
        assert_eq!(world.phases(), [Phase::Ready, Phase::Ready]);
    }
}
