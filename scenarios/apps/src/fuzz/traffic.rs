//! What an observer derives from the registry while a singleton moves, fails its checks and changes its
//! host name: the history of moves, where requests go, and where its follower is placed.

use quorate_core::apps::placement::timeline::{MAX_MOVES, Timeline};
use quorate_core::apps::placement::{Allowance, plan};
use quorate_core::apps::record::deployment::{IngressNode, certificate_key, common_directory};
use quorate_core::apps::record::{App, FAILED_CHECK, Key, Report, State, View, encode};
use quorate_core::apps::routing::table::Table;
use quorate_core::apps::routing::{Availability, instances, served_hosts};
use quorate_core::apps::service::checks::Checks;
use quorate_core::apps::service::{self, health::ServiceChecks};
use quorate_core::apps::update;
use quorate_core::apps::values::Name;
use quorate_core::machine::WallTime;
use quorate_sim::{Rng, require};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Mark;
use super::generators::{node, report};

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a valid record")
}

fn app(host: &str) -> App {
    let definition = json!({ "name": "shop", "run": ["/a"], "http": { "host": host, "port": 81 } });
    parse(json!({ "build": 1, "definition": definition }))
}

fn put(view: &mut View, key: &str, value: &impl serde::Serialize) {
    view.take(key.as_bytes(), Some(&encode(value)));
}

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let name: Name = parse(json!("shop"));
    let mut view = View::default();
    put(&mut view, &Key::App(name.clone()).text(), &app("old.example"));
    (0..3).for_each(|at| put(&mut view, &Key::Up(node(at)).text(), &0));
    check_moves(&mut view, &name, rng)?;
    check_hosts(&mut view, &name, rng)?;
    check_follower(&mut view)?;
    check_paths(rng)?;
    check_services(&name, rng)
}

fn check_follower(view: &mut View) -> Result<(), String> {
    let name: Name = parse(json!("worker"));
    let definition = json!({ "name": name, "run": ["/a"], "place": { "beside": ["shop"] }, "database": { "a": { "path": "a" } } });
    put(view, &Key::App(name.clone()).text(), &json!({ "build": 1, "definition": definition }));
    let table = plan(view, Allowance::ALL).tables.remove(&name).flatten();
    require(
        "a database beside another application gets replicas",
        &Some(3),
        &table.map(|it| it.nodes.len()),
    )
}

fn check_moves(view: &mut View, name: &Name, rng: &mut Rng) -> Result<(), String> {
    let mut timeline = Timeline::new(5_000);
    let mut expected = Vec::new();
    let mut kind = "start";
    for token in 2..3 + rng.below(50) {
        let mut publish = |token: u64, state: Option<State>, why: &str| {
            let since_ms = 10_000 * token;
            let report = state.map(|it| Report {
                token: Some(token),
                since_ms,
                why: why.into(),
                ..report(it, 1)
            });
            let key = Key::Report(name.clone(), node(token % 3)).text();
            view.take(key.as_bytes(), report.as_ref().map(encode).as_deref());
            timeline.observe(view, name, WallTime(since_ms));
            Vec::from_iter(
                instances(view, name).map(|(node, availability, _)| (node, availability)),
            )
        };
        let (why, availability) =
            rng.any(&[("", Availability::Healthy), (FAILED_CHECK, Availability::Failing)]);
        let found = publish(token, Some(State::Ready), why);
        require(
            "requests go to the ready instance",
            &vec![(node(token % 3), availability)],
            &found,
        )?;
        expected.push((kind, node(token % 3)));
        // A former primary resumes after a pause, and publishes its old report.
        if rng.one_in(4) {
            publish(token - 1, Some(State::Ready), "");
            publish(token - 1, None, "");
        }
        kind = rng.any(&["switchover", "failover"]);
        publish(token, (kind == "switchover").then_some(State::Stopping), "");
        publish(token, None, "");
    }
    let moves = Vec::from_iter(timeline.moves(name).iter().map(|it| (it.kind.as_str(), it.to.0)));
    require(
        "the history has the latest moves",
        &expected[expected.len().saturating_sub(MAX_MOVES)..],
        &moves,
    )
}

fn check_hosts(view: &mut View, name: &Name, rng: &mut Rng) -> Result<(), String> {
    let (next, update) =
        update::apply((&app("old.example"), None), &app("new.example").definition, 2)
            .map_err(|why| why.to_string())?;
    put(view, &Key::App(name.clone()).text(), &next);
    put(view, &Key::Update(name.clone()).text(), &update);
    let certified =
        Vec::from_iter(["old.example", "new.example"].into_iter().filter(|_| rng.one_in(2)));
    for host in &certified {
        put(view, &certificate_key(name, &parse(json!(host))), &json!({ "validity_ms": [0, 1] }));
    }
    let served = Vec::from_iter(served_hosts(view, name).iter().map(|(_, host)| host.as_str()));
    let expected = &["new.example", "old.example"][..=usize::from(certified == ["old.example"])];
    require("a former name is served until the new one has a certificate", expected, &served)?;
    let [one, other] = [(); 2].map(|()| rng.any(&["staging", "production"]));
    let nodes: [IngressNode; 2] =
        [one, other].map(|it| parse(json!({ "https": 443, "acme_directory": it })));
    require(
        "a new authority applies once all nodes have it",
        &(one == other).then_some(one),
        &common_directory(nodes.iter()),
    )
}

/// However a client spells a path, it reaches the application with the longest prefix of it.
fn check_paths(rng: &mut Rng) -> Result<(), String> {
    const PREFIXES: [(&str, &str); 3] = [("ab", "/a/b"), ("a", "/a"), ("root", "/")];
    let mut view = View::default();
    for (port, (name, path)) in (81..).zip(PREFIXES) {
        let http = json!({ "host": "shop.example", "path": path, "port": port });
        let definition = json!({ "name": name, "run": ["/a"], "http": http });
        let key = Key::App(parse(json!(name))).text();
        put(&mut view, &key, &json!({ "build": 1, "definition": definition }));
    }
    let mut meant = String::new();
    let mut spelled = String::new();
    for _ in 0..=rng.below(3) {
        let (segment, escaped) = rng.any(&[("a", "%61"), ("b", "%62"), ("ab", "a%62")]);
        meant.extend(["/", segment]);
        spelled
            .extend([rng.any(&["/", "/./", "/a/../", "/b/%2e%2E/"]), rng.any(&[segment, escaped])]);
    }
    let covers = |path: &str| path == "/" || format!("{meant}/").starts_with(&format!("{path}/"));
    let expected = PREFIXES.iter().find(|(_, path)| covers(path)).map(|(name, _)| *name);
    let table = Table::of(&view);
    let found = table.route("Shop.example:443", &spelled).map(|(rule, _)| rule.app.as_str());
    require("the longest path gets the request", &expected, &found)?;
    let owner = table.certificate_owner(&parse(json!("shop.example"))).map(Name::as_str);
    require("a shared name has one certificate", &Some("a"), &owner)
}

fn check_services(name: &Name, rng: &mut Rng) -> Result<(), String> {
    let limit = rng.below(3);
    let all: Checks =
        parse(json!({ "shop": { "services": [name], "failures": limit }, "other": {} }));
    let mut checks = ServiceChecks::new(&all);
    let mut failures = limit;
    for _ in 0..12 {
        let expected = match failures {
            0 => service::State::Passing,
            _ if limit == 0 || failures < limit => service::State::Warning,
            _ => service::State::Critical,
        };
        let (state, _) = checks.state(name, service::State::Passing, "");
        require("a service is withdrawn after its own check's failures", &expected, &state)?;
        let check: Name = parse(json!(rng.any(&["shop", "other"])));
        let cause = rng.one_in(2).then(String::new);
        checks.record(&check, cause.as_ref());
        if check == *name {
            failures = cause.map_or(0, |_| failures + 1);
        }
    }
    Ok(())
}
