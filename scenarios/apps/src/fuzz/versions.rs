//! Versions are deployed in any order, while their release commands fail and their trials are cut short.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::release::Releases;
use quorate_core::apps::record::App;
use quorate_core::apps::record::update::{Phase, Update};
use quorate_core::apps::update::{apply, skip_replaced};
use quorate_sim::{Rng, ensure, require};
use serde_json::json;

use super::Mark;
use super::generators::node;

/// The exit code of a command that was stopped by SIGTERM.
const INTERRUPTED: i32 = 143;

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let policy = rng.one_in(2).then(|| json!({}));
    let define = |version: &str, size: u64| -> Definition {
        let file = json!({ "name": "shop", "run": [version], "size": size, "update": policy });
        serde_json::from_value(file).expect("a valid definition")
    };
    let mut app =
        App { definition: define("a", 1), build: 1, stopped: false, moved: None, zone: None };
    let mut update: Option<Update> = None;
    let mut releases = Releases::default();
    let mut released = Vec::new();
    let mut proven = Vec::new();
    let mut version = "a";
    for revision in 2..20 {
        let runs = releases.begin(version, node(0), revision).then_some(version);
        let expected = Some(version).filter(|it| !released.contains(it));
        require("a release command runs until it has succeeded once", &expected, &runs)?;
        let code = if runs.is_none() || revision == 2 { 0 } else { rng.any(&[0, 1, INTERRUPTED]) };
        if code == 0 {
            releases.finish_at(version, revision);
            released.push(version);
            update
                .iter_mut()
                .filter(|it| it.phase == Phase::Trial && rng.one_in(2))
                .for_each(|it| it.phase = Phase::Complete);
            proven.extend(
                update.as_ref().is_none_or(|it| it.phase != Phase::Trial).then_some(version),
            );
        } else {
            releases.fail(version, app.build, code);
            let waits = releases.has_failed(version, app.build).then_some(code);
            require(
                "only a failed release waits for an operator",
                &(code == 1).then_some(code),
                &waits,
            )?;
        }
        version = rng.any(&["a", "b", "c", "d", "e", "f"]);
        let last = update.take();
        (app, update) = apply((&app, last.as_ref()), &define(version, revision), revision)
            .map_err(|why| why.to_string())?;
        let next = update.as_mut().ok_or("a change can be rolled back")?;
        last.iter().filter(|_| code != 0).for_each(|last| skip_replaced(last, next));
        let previous = next.previous.run[0].as_str();
        let is_safe = next.phase == Phase::Aborted || proven.contains(&previous);
        ensure(
            is_safe,
            "a rollback returns to a version that has worked",
            proven.join(" or "),
            previous,
        )?;
    }
    Ok(())
}
