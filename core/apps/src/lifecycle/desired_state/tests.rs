//! Tests each row of the table in the [module](super) documentation.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::definition::Definition;
use crate::record::{Key, Report, Table, encode};

const NAME: &str = "shop";

fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn name() -> Name {
    NAME.parse().unwrap()
}

/// Returns a view in which build 2 of an application is placed on `nodes`.
fn placed(mode: Mode, nodes: &[u8]) -> View {
    let mut definition = Definition::new(name(), vec!["/bin/app".into()]);
    definition.mode = mode;
    let app = App { definition, build: 2, stopped: false, moved: None, zone: None };
    let nodes: Vec<Id> = nodes.iter().map(|n| Id(node(*n))).collect();
    let mut view = View::default();
    put(&mut view, &Key::App(name()), &app);
    put(&mut view, &Key::Table(name()), &Table { nodes, ..Table::default() });
    view
}

fn put(view: &mut View, key: &Key, value: &impl serde::Serialize) {
    view.take(key.text().as_bytes(), Some(&encode(value)));
}

/// Marks node `n` as up and adds its status report to the view.
fn add_report(view: &mut View, n: u8, state: State, build: u64, rest: (Option<u64>, Option<u8>)) {
    let (token, priority) = rest;
    let (failures, since_ms, why) = (0, 0, String::new());
    let report = Report { state, build, token, priority, failures, since_ms, why, details: None };
    view.take(Key::Up(node(n)).text().as_bytes(), Some(b"{}"));
    put(view, &Key::Report(name(), node(n)), &report);
}

fn duty_of(view: &View, n: u8, now: Now) -> Duty {
    duty(view, &name(), node(n), now)
}

fn runs(priority: u8) -> Duty {
    Duty::Run { priority, renews: true }
}

#[test]
fn the_first_of_a_table_begins_and_the_others_stand_by_in_their_order() {
    let mut view = placed(Mode::Singleton, &[1, 2, 3]);
    assert_eq!(duty_of(&view, 1, Now::Apart), runs(FIRST));
    assert_eq!([2, 3, 4].map(|n| duty_of(&view, n, Now::Apart)), [Duty::Nothing; 3]);
    add_report(&mut view, 1, State::Starting, 2, (None, None));
    let all = [1, 2, 3].map(|n| duty_of(&view, n, Now::Apart));
    assert_eq!(all, [runs(FIRST), runs(FIRST - 1), runs(FIRST - 2)]);
    assert_eq!(duty_of(&view, 4, Now::Apart), Duty::Nothing);
    // A node outside the table holds the lock.
    let mut view = placed(Mode::Singleton, &[1, 2]);
    add_report(&mut view, 7, State::Ready, 2, (Some(3), None));
    assert_eq!(duty_of(&view, 2, Now::Apart), runs(FIRST - 1));
}

#[test]
fn the_lock_holder_continues_until_the_first_node_is_a_standby() {
    let mut view = placed(Mode::Singleton, &[1, 2]);
    add_report(&mut view, 2, State::Ready, 2, (Some(3), None));
    assert_eq!(duty_of(&view, 2, Now::AtWork), runs(FIRST - 1));
    assert_eq!(duty_of(&view, 7, Now::AtWork), runs(0), "a holder outside the table continues");
    assert_eq!(duty_of(&view, 7, Now::Standing), Duty::Nothing);
    let nodes = vec![Id(node(1)), Id(node(2))];
    let gives_way = Table { nodes, from: Some(Id(node(2))), ..Table::default() };
    put(&mut view, &Key::Table(name()), &gives_way);
    assert_eq!(duty_of(&view, 2, Now::AtWork), runs(FIRST - 1), "no node could take over");
    add_report(&mut view, 1, State::StandingBy, 2, (None, Some(FIRST - 3)));
    assert_eq!(
        duty_of(&view, 2, Now::AtWork),
        runs(FIRST - 1),
        "a different node would get the lock"
    );
    add_report(&mut view, 1, State::StandingBy, 2, (None, Some(FIRST)));
    assert_eq!(duty_of(&view, 2, Now::AtWork), Duty::GiveWay);
    assert_eq!(duty_of(&view, 1, Now::Standing), runs(FIRST));
}

#[test]
fn a_stopped_application_runs_nowhere() {
    for mode in [Mode::Singleton, Mode::Pool] {
        let mut view = placed(mode, &[1]);
        assert!(matches!(duty_of(&view, 1, Now::Apart), Duty::Run { .. }));
        view.apps.get_mut(&name()).unwrap().stopped = true;
        assert_eq!(duty_of(&view, 1, Now::AtWork), Duty::Nothing);
    }
}

#[test]
fn a_pool_has_one_too_many_rather_than_one_too_few() {
    let mut view = placed(Mode::Pool, &[1, 2]);
    let goes_on = Duty::Run { priority: 0, renews: false };
    assert_eq!(duty_of(&view, 3, Now::Apart), Duty::Nothing);
    assert_eq!(duty_of(&view, 3, Now::AtWork), goes_on);
    add_report(&mut view, 1, State::Ready, 2, (None, None));
    add_report(&mut view, 2, State::Starting, 2, (None, None));
    assert_eq!(duty_of(&view, 3, Now::AtWork), goes_on);
    add_report(&mut view, 2, State::Ready, 2, (None, None));
    assert_eq!(duty_of(&view, 3, Now::AtWork), Duty::Nothing);
}

#[test]
fn a_pool_is_updated_one_node_at_a_time() {
    let mut view = placed(Mode::Pool, &[1, 2, 3]);
    let renew = |view: &View| {
        [1, 2, 3].map(|n| matches!(duty_of(view, n, Now::AtWork), Duty::Run { renews: true, .. }))
    };
    for n in 1..=3 {
        add_report(&mut view, n, State::Ready, 1, (None, None));
    }
    assert_eq!(renew(&view), [true, false, false]);
    // An instance that does not become ready pauses the update.
    add_report(&mut view, 1, State::Starting, 2, (None, None));
    assert_eq!(renew(&view), [true, false, false]);
    add_report(&mut view, 1, State::Ready, 2, (None, None));
    assert_eq!(renew(&view), [false, true, false]);
    add_report(&mut view, 2, State::Ready, 2, (None, None));
    // The next update starts with the node that still runs build 1.
    assert_eq!(renew(&view), [false, false, true]);
    add_report(&mut view, 3, State::Stopping, 1, (None, None));
    assert_eq!(renew(&view), [false, false, true]);
    add_report(&mut view, 3, State::Ready, 3, (None, None));
    assert_eq!(renew(&view), [true, false, false]);
    // The pool is already one instance short.
    add_report(&mut view, 3, State::Failed, 3, (None, None));
    assert_eq!(renew(&view), [false, false, true]);
}

#[test]
fn an_update_waits_for_a_replacement_until_that_is_stable() {
    // The new build failed on node 1, and the placer chose node 3 instead.
    let mut view = placed(Mode::Pool, &[2, 3]);
    let renews =
        |view: &View| matches!(duty_of(view, 2, Now::AtWork), Duty::Run { renews: true, .. });
    add_report(&mut view, 2, State::Ready, 1, (None, None));
    assert!(!renews(&view), "node 3 has not reported yet");
    add_report(&mut view, 3, State::Ready, 2, (None, None));
    let stable = view.report(&name(), node(3)).unwrap().clone();
    for why in [crate::record::PROBATION, "health check failed"] {
        let report = Report { why: why.into(), ..stable.clone() };
        put(&mut view, &Key::Report(name(), node(3)), &report);
        assert!(!renews(&view) && !is_proven(&view, &name(), 2), "{why}");
    }
    put(&mut view, &Key::Report(name(), node(3)), &stable);
    assert!(renews(&view) && is_proven(&view, &name(), 2));
}

#[test]
fn an_application_waits_until_its_dependency_is_ready() {
    let mut view = placed(Mode::Singleton, &[1]);
    let mut later = view.app(&name()).unwrap().clone();
    later.definition.after = [name()].into();
    assert_eq!(waits_for(&view, &later), Some(&name()));
    add_report(&mut view, 1, State::Starting, 2, (Some(1), None));
    assert_eq!(waits_for(&view, &later), Some(&name()));
    add_report(&mut view, 1, State::Ready, 2, (Some(1), None));
    assert_eq!(waits_for(&view, &later), None);
}
