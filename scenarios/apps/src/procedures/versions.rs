//! What a deploy answers for, and what it must leave for a rollback.

use std::collections::BTreeSet;

use quorate_core::apps::deploy;
use quorate_core::apps::deploy::request::rollback_target;
use quorate_core::apps::program::artifact::key_prefix;
use quorate_core::apps::record::{App, Key};
use quorate_core::apps::stack::health::{Container, Judge, State, Status, Verdict};
use quorate_core::procedures::artifacts::unneeded;
use quorate_sim::{Rng, require};
use serde_json::json;

use super::world::{World, parse};

const DEPLOYS: u64 = 12;

pub(super) fn check_artifacts(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    world.failure_period.set(0);
    let define = |number: u64| json!({ "name": "shop", "run": ["./a"], "artifact": format!("blake3:{number:064x}") });
    let app: App = parse(json!({ "build": 1, "definition": define(DEPLOYS) }));
    let name = &app.definition.name;
    world.put(Key::App(name.clone()).text(), &app);
    let mut stored = Vec::new();
    for number in 1..=DEPLOYS {
        let was_ready = number == DEPLOYS || !rng.one_in(4);
        let phase = if was_ready { "ready" } else { "failed" };
        let record = json!({
            "number": number, "kind": "deploy", "definition": define(number), "replaces": 0,
            "requested_ms": number, "phase": phase, "was_ready": was_ready,
        });
        let record: deploy::Deploy = parse(record);
        let digest = record.definition.artifact_digest().expect("it has an artifact");
        stored.push((format!("{}{digest}", key_prefix(name)), number));
        world.put(deploy::key(name, number), &record);
    }
    let deleted =
        world.run(unneeded(&world.registry(0), name, &stored)).map_err(|it| it.to_string())?;
    let view = world.view();
    for (key, number) in &stored {
        let is_offered = rollback_target(&view, &app, Some(*number)).is_ok();
        let promise = "an artifact is kept exactly as long as a rollback can return to it";
        require(promise, &(number, is_offered), &(number, !deleted.contains(&key.as_str())))?;
    }
    Ok(())
}

pub(super) fn check_services(rng: &mut Rng) -> Result<(), String> {
    let services = ["web", "worker", "database"];
    let is_deploy = rng.one_in(2);
    let earlier =
        BTreeSet::from_iter(services.iter().filter(|_| rng.one_in(3)).map(ToString::to_string));
    let broken = rng.any(&services);
    let look = |state, restarts| {
        services.map(|service| {
            let status = match service == broken {
                true => Status::new(service.into(), state, restarts, 1),
                false => Status::new(service.into(), State::Running, 0, 0),
            };
            Container::new(service.into(), service.into(), status)
        })
    };
    let mut judge = Judge::of_start(Some("web".into()), is_deploy, earlier.clone());
    require(
        "a stack whose services run may serve",
        &Verdict::Working,
        &judge.at_start(&look(State::Running, 0)),
    )?;
    let crashing = look(State::Restarting, 100);
    let is_starting = rng.one_in(2);
    let verdict = if is_starting { judge.at_start(&crashing) } else { judge.on_trial(&crashing) };
    let counts = if is_deploy { !earlier.contains(broken) } else { broken == "web" };
    let promise = "a deploy fails with any service that it has replaced, and a failover only with the web service";
    require(promise, &counts, &(verdict != Verdict::Working))?;
    let is_final = counts && (is_deploy || !is_starting);
    require(
        "after a failover, the others may still recover",
        &is_final,
        &matches!(verdict, Verdict::Broken(_)),
    )
}
