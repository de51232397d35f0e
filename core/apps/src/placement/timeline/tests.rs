use alloc::string::String;
use alloc::vec;

use super::MoveKind::{Failover, Start, Switchover};
use super::*;
use crate::definition::Definition;
use crate::record::State::{Failed, Pausing, Ready, StandingBy, Starting, Stopping};
use crate::record::{Key, Table, encode};
use crate::values::Span;

/// A registry with the application `shop`, and one node that observes it.
#[derive(Clone)]
struct Cluster {
    app: App,
    view: View,
    timeline: Timeline,
    /// The offset of the observer's clock.
    skew_ms: u64,
    token: u64,
    failures: u32,
}

fn shop() -> Name {
    "shop".parse().unwrap()
}

fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

impl Cluster {
    /// Starts `shop` on node 1, where it is ready at 1,200 ms. Its TTL is 3 s.
    fn new(mode: Mode) -> Cluster {
        let mut definition = Definition::new(shop(), vec!["/bin/shop".into()]);
        (definition.mode, definition.ttl) = (mode, Span(3_000));
        definition.count = (mode == Mode::Pool).then_some(2);
        let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
        let (view, timeline) = (View::default(), Timeline::new(5_000));
        let mut cluster = Cluster { app, view, timeline, skew_ms: 0, token: 0, failures: 0 };
        cluster.set_stopped(0, false);
        cluster.place(0, &[1, 2]);
        cluster.start(1_000, 1);
        cluster
    }

    fn write(&mut self, at_ms: u64, key: &Key, value: Option<&[u8]>) {
        self.view.take(key.text().as_bytes(), value);
        self.timeline.observe(&self.view, &shop(), WallTime(at_ms + self.skew_ms));
    }

    fn set_stopped(&mut self, at_ms: u64, stopped: bool) {
        self.app.stopped = stopped;
        self.write(at_ms, &Key::App(shop()), Some(&encode(&self.app)));
    }

    fn place(&mut self, at_ms: u64, nodes: &[u8]) {
        let nodes = nodes.iter().map(|n| Id(node(*n))).collect();
        self.write(at_ms, &Key::Table(shop()), Some(&encode(&Table { nodes, ..Table::default() })));
    }

    fn report(&mut self, since_ms: u64, n: u8, state: State) {
        let (token, failures, why) = (Some(self.token), self.failures, String::new());
        let report = Report {
            state,
            build: 1,
            token,
            priority: None,
            failures,
            since_ms,
            why,
            details: None,
        };
        self.write(since_ms, &Key::Report(shop(), node(n)), Some(&encode(&report)));
    }

    fn expire(&mut self, at_ms: u64, n: u8) {
        self.write(at_ms, &Key::Report(shop(), node(n)), None);
    }

    /// Starts an instance, which takes 200 ms.
    fn start(&mut self, at_ms: u64, n: u8) {
        self.token += 1;
        self.report(at_ms, n, Starting);
        self.report(at_ms + 200, n, Ready);
    }

    /// Returns the moves after the first start, with 0 for no node.
    fn moves(&self) -> Vec<(MoveKind, u8, u8, u64)> {
        let plain =
            |it: &Move| (it.kind, it.from.map_or(0, |id| id.0.0[0]), it.to.0.0[0], it.duration_ms);
        self.timeline.moves(&shop()).iter().filter(|it| it.at_ms > 1_200).map(plain).collect()
    }
}

#[test]
fn a_failover_lasts_the_ttl_plus_the_startup_on_any_observer() {
    for (skew_ms, expires_first) in [(0, true), (77_000, true), (0, false)] {
        let mut cluster = Cluster { skew_ms, ..Cluster::new(Mode::Singleton) };
        if expires_first {
            cluster.expire(9_000, 1);
        }
        cluster.start(10_000, 2);
        // Node 1 was only paused, and publishes its old report again.
        cluster.expire(12_000, 1);
        cluster.token = 1;
        cluster.report(1_200, 1, Ready);
        assert_eq!(cluster.moves(), [(Failover, 1, 2, 3_200)]);
        assert_eq!(cluster.timeline.totals(&shop()), Totals { failovers: 1, ..Totals::default() });
    }
}

#[test]
fn an_outage_without_a_standby_counts_in_full() {
    let mut cluster = Cluster::new(Mode::Singleton);
    cluster.expire(10_000, 1);
    cluster.start(70_000, 1);
    assert_eq!(cluster.moves(), [(Failover, 1, 1, 60_200)]);
}

#[test]
fn a_lost_quorum_counts_unless_only_the_observer_was_cut_off() {
    for (leader_returns_ms, duration_ms) in [(65_000, 60_200), (90_000, 3_200), (20_000, 3_200)] {
        let mut cluster = Cluster::new(Mode::Singleton);
        cluster.timeline.observe_leader(false, WallTime(10_000));
        cluster.timeline.observe_leader(true, WallTime(leader_returns_ms));
        cluster.expire(70_000, 1);
        cluster.start(70_000, 2);
        assert_eq!(cluster.moves(), [(Failover, 1, 2, duration_ms)]);
    }
}

#[test]
fn a_switchover_lasts_from_the_stop_until_the_new_instance_is_ready() {
    let mut cluster = Cluster::new(Mode::Singleton);
    cluster.report(5_000, 1, Stopping);
    cluster.report(5_100, 1, StandingBy);
    cluster.start(5_150, 2);
    assert_eq!(cluster.moves(), [(Switchover, 1, 2, 350)]);
}

#[test]
fn crashes_are_restarts_until_another_node_takes_over() {
    let mut cluster = Cluster::new(Mode::Singleton);
    // The second crash follows a steady run, so it is reported as the first failure again.
    for at_ms in [5_000, 50_000] {
        cluster.report(at_ms, 1, Stopping);
        cluster.failures = 1;
        cluster.report(at_ms + 10, 1, Pausing);
        cluster.start(at_ms + 210, 1);
    }
    assert_eq!((cluster.moves(), cluster.timeline.totals(&shop()).restarts), (vec![], 2));
    cluster.report(51_000, 1, Stopping);
    cluster.failures = 5;
    cluster.report(55_000, 1, Failed);
    cluster.failures = 0;
    cluster.start(55_100, 2);
    assert_eq!(cluster.moves(), [(Failover, 1, 2, 4_300)]);
    assert_eq!(cluster.timeline.totals(&shop()).restarts, 6);
}

#[test]
fn an_expired_report_or_a_stop_by_the_operator_is_no_outage() {
    let mut cluster = Cluster::new(Mode::Singleton);
    cluster.expire(5_000, 1);
    cluster.report(1_200, 1, Ready);
    cluster.set_stopped(6_000, true);
    cluster.report(6_000, 1, Stopping);
    cluster.expire(6_100, 1);
    cluster.set_stopped(90_000, false);
    cluster.start(90_000, 2);
    assert_eq!(cluster.moves(), [(Start, 0, 2, 200)]);
}

#[test]
fn a_pool_pairs_each_new_instance_with_the_one_that_it_replaces() {
    let mut cluster = Cluster::new(Mode::Pool);
    cluster.start(2_000, 2);
    cluster.expire(10_000, 2);
    cluster.place(10_010, &[1, 3]);
    cluster.start(10_020, 3);
    // A drain starts the replacement first.
    cluster.place(20_000, &[4, 3]);
    cluster.start(20_010, 4);
    cluster.expire(21_000, 1);
    // The pool shrinks, and grows again much later.
    cluster.place(30_000, &[4]);
    cluster.report(30_010, 3, Stopping);
    cluster.expire(30_020, 3);
    cluster.place(90_000, &[4, 5]);
    cluster.start(90_010, 5);
    let expected =
        [(Start, 0, 2, 200), (Failover, 2, 3, 5_200), (Switchover, 1, 4, 0), (Start, 0, 5, 200)];
    assert_eq!(cluster.moves(), expected);
}

#[test]
fn a_node_that_started_during_a_failover_agrees_after_a_merge() {
    let mut old = Cluster::new(Mode::Singleton);
    old.expire(9_000, 1);
    let mut new = Cluster { timeline: Timeline::new(5_000), ..old.clone() };
    new.timeline.resume(&new.view);
    old.start(10_000, 2);
    new.start(10_000, 2);
    let expected = old.timeline.moves(&shop()).to_vec();
    old.timeline.merge(&shop(), new.timeline.moves(&shop()));
    new.timeline.merge(&shop(), &expected);
    assert_eq!(expected.len(), 2);
    assert_eq!(old.timeline.moves(&shop()), expected);
    assert_eq!(new.timeline.moves(&shop()), expected);
}

#[test]
fn only_the_latest_moves_of_existing_applications_are_kept() {
    let mut cluster = Cluster::new(Mode::Singleton);
    let first = cluster.timeline.moves(&shop()).to_vec();
    for n in 1..=100 {
        cluster.report(u64::from(n) * 10_000, n, Stopping);
        cluster.start(u64::from(n) * 10_000, n + 1);
    }
    cluster.timeline.merge(&shop(), &first);
    let moves = cluster.moves();
    assert_eq!((moves.len(), moves.last()), (MAX_MOVES, Some(&(Switchover, 100, 101, 200))));
    cluster.write(2_000_000, &Key::App(shop()), None);
    cluster.timeline.merge(&shop(), &first);
    assert_eq!(cluster.timeline.moves(&shop()), []);
}

#[test]
fn a_move_after_a_lost_lease_is_a_failover() {
    let mut cluster = Cluster::new(Mode::Singleton);
    let mut report = cluster.view.report(&shop(), node(1)).unwrap().clone();
    report.state = State::Stopping;
    report.details = Some(crate::record::Details { is_lapsing: true, ..<_>::default() }.into());
    cluster.write(5_000, &Key::Report(shop(), node(1)), Some(&encode(&report)));
    cluster.start(8_000, 2);
    assert_eq!(cluster.timeline.moves(&shop()).last().unwrap().kind, MoveKind::Failover);
}
