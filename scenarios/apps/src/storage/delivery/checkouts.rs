//! Several checkouts deploy one project. None of them undoes a value, or loses track of the data, without an answer.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::data_change::{check_keeps_stack, same_project};
use quorate_core::apps::deploy::removed_version;
use quorate_core::apps::record::deployment::removed_key;
use quorate_core::apps::record::{Key, Synced, View, encode};
use quorate_core::apps::stack::plan::variables::{REPOSITORY, Variables};
use quorate_core::apps::stack::{DIRECTORIES, VOLUME, secret_name};
use quorate_core::apps::values::{Id, Name};
use quorate_sim::{Rng, ensure};
use serde_json::json;

use super::NODES;

const CHECKOUTS: [&str; 3] = ["ana", "ben", "ci"];
const FILE: &str = ".env";

/// The repository has the file. Each checkout has its latest commit, or an edit of its own.
pub(super) fn check_variables(rng: &mut Rng) -> Result<(), String> {
    let mut stored = Variables::default();
    let mut committed = 0;
    let mut edits = [None; CHECKOUTS.len()];
    let mut deployed = Vec::new();
    for new in 1..20 {
        let at = rng.below(CHECKOUTS.len() as u64) as usize;
        match rng.below(5) {
            0 => committed = new,
            1 => edits[at] = Some(new),
            2 => edits[at] = None,
            _ => {}
        }

        let source = edits[at].map_or(REPOSITORY, |_| CHECKOUTS[at]);
        let offered = [("PASSWORD".into(), edits[at].unwrap_or(committed).to_string())];
        let mut next = stored.clone();
        next.branch_off(FILE, source);
        if next.merge(FILE, source, offered.into(), None).is_err() {
            continue;
        }
        stored = next;

        let value = stored.of([FILE]);
        if deployed.last() != Some(&value) {
            let promise = "a value that was replaced returns only by an answer";
            ensure(!deployed.contains(&value), promise, "a new value", format!("{value:?}"))?;
            deployed.push(value);
        }
    }
    Ok(())
}

fn version(name: &Name, repository: &str, number: u32) -> Definition {
    let stack = json!({
        "project": secret_name(name, number),
        "services": { "web": { "image": "web" } },
        "options": { DIRECTORIES: [repository] },
        "plan": { "files": ["compose.yaml"] },
    });
    let all = json!({ "name": name, "stack": stack, "volume": { VOLUME: { "path": "/stack" } } });
    serde_json::from_value(all).expect("it is a valid definition")
}

/// Clones with other names deploy one repository, and its stack is removed in between.
pub(super) fn check_names(rng: &mut Rng) -> Result<(), String> {
    let mut view = View::default();
    let mut last = None::<Definition>;
    for number in 0..6 {
        let name: Name = rng.any(&["shop", "shop-main"]).parse().expect("it is a valid name");
        let next = version(&name, "repository", number);
        let is_refused = check_keeps_stack(&view, &next).is_err();
        ensure(is_refused, "only a deploy changes a stack", "a refusal", &name)?;
        if same_project(&view, &next).is_some() {
            continue;
        }
        let others = view.apps().filter(|(it, _)| **it != name).count();
        ensure(others == 0, "a clone starts no second stack", "a refusal", &name)?;

        let compared = view.app(&name).map(|it| &it.definition).or(removed_version(&view, &name));
        let is_known = last.as_ref().is_none_or(|it| it.name != name || compared == Some(it));
        ensure(is_known, "a deploy is compared with the last version", "that version", &name)?;

        let (key, node) = (Key::App(name.clone()).text(), Id(NODES[0]));
        let image = Key::Database(name.clone(), next.volume_image().expect("it has one").clone());
        view.take(key.as_bytes(), Some(&encode(&json!({ "build": 1, "definition": next }))));
        view.take(image.text().as_bytes(), Some(&encode(&Synced::new(1, node, [node].into()))));
        if rng.one_in(3) {
            view.take(removed_key(&name).as_bytes(), Some(&encode(&next)));
            view.take(key.as_bytes(), None);
        }
        last = Some(next);
    }
    Ok(())
}
