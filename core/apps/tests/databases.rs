//! Tests of the agents of a singleton with a database: a node that is missing commits lets another
//! take over.

use quorate_apps::activation::Step;
use quorate_apps::definition::{Database, Definition};
use quorate_apps::lifecycle::agent::{Agent, Command, Entry, Event, Office};
use quorate_apps::record::{App, Key, Report, State, Table, encode};
use quorate_apps::values::{Id, Name, Span};
use quorate_machine::{Cx, Events, Input, Machine, NodeId, Time, WallTime};

const ADA: NodeId = NodeId([1; 32]);
const BEN: NodeId = NodeId([2; 32]);

fn send_command(agent: &mut Agent, me: NodeId, command: Command) -> Vec<Event> {
    let cx = Cx { me, now: Time(1), wall: WallTime(1), entropy: 0 };
    let mut events = Events::<Agent>::default();
    agent.handle(cx, Input::Command(command), &mut events);
    events.0
}

fn shop() -> Name {
    "shop".parse().unwrap()
}

/// Returns registry entries that place `shop` on Ada's node, with Ben's as the standby.
fn entries() -> Vec<Entry> {
    let mut definition = Definition::new(shop(), vec!["/opt/shop".into()]);
    let database = Database { path: "/var/lib/shop.db".into(), copies: 2, keep: Span(0) };
    definition.database.insert("main".parse().unwrap(), database);
    let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
    let table = Table { nodes: vec![Id(ADA), Id(BEN)], ..Table::default() };
    vec![
        (Key::App(shop()).text().into(), Some(encode(&app))),
        (Key::Table(shop()).text().into(), Some(encode(&table))),
    ]
}

fn report(events: &[Event]) -> Option<&Report> {
    events.iter().find_map(|event| match event {
        Event::Report { report, .. } => report.as_ref(),
        _ => None,
    })
}

fn campaigns(events: &[Event]) -> bool {
    events.iter().any(|event| matches!(event, Event::Campaign { .. }))
}

#[test]
fn a_node_with_missing_commits_stands_by_and_the_next_campaigns() {
    let (mut ada, mut ben) = (Agent::default(), Agent::default());
    assert!(campaigns(&send_command(&mut ada, ADA, Command::Loaded(entries()))));
    assert!(
        !campaigns(&send_command(&mut ben, BEN, Command::Loaded(entries()))),
        "Ada's node is first in the table"
    );
    let behind = Command::Office { app: shop(), news: Office::Behind };
    let events = send_command(&mut ada, ADA, behind);
    let report = report(&events).unwrap();
    // A standby that reports no priority is never the target of a switchover.
    assert_eq!((report.state, report.priority), (State::StandingBy, None));
    let news = (Key::Report(shop(), ADA).text().into(), Some(encode(report)));
    assert!(campaigns(&send_command(&mut ben, BEN, Command::Changed(vec![news]))));
}

#[test]
fn a_node_that_cannot_get_the_database_releases_the_lock() {
    let mut ada = Agent::default();
    send_command(&mut ada, ADA, Command::Loaded(entries()));
    let won = Command::Office { app: shop(), news: Office::Won { token: 7 } };
    let events = send_command(&mut ada, ADA, won);
    let run = events.iter().find_map(|event| match event {
        Event::Do { run, step: Step::Seal, token: 7, .. } => Some(*run),
        _ => None,
    });
    let result = Err("the database replica may be missing commits".into());
    let failed = Command::Ended { app: shop(), run: run.unwrap(), result };
    let events = send_command(&mut ada, ADA, failed);
    assert!(events.contains(&Event::Leave { app: shop() }), "{events:?}");
}
