//! What a deploy changes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::{self, Method};
use quorate_core::apps::record::View;
use quorate_core::apps::stack::VOLUME;
use serde_json::Value;

use crate::protocol::deploy::{MethodDoc, PlanDoc, SettingDoc};

pub(super) fn plan(view: &View, next: &Definition, is_needed: bool) -> PlanDoc {
    let name = &next.name;
    let app = view.app(name).filter(|_| !deploy::awaits_first_version(view, name));
    let mut old = app.map_or_default(|app| settings(&app.definition));
    // A value that moves from `env` into a secret must not be shown on its way out.
    for variable in next.sealed_env.iter().flat_map(|it| &it.names) {
        old.remove(&format!("env.{variable}"));
    }
    let new = settings(next);
    let defaults = settings(&Definition::new(name.clone(), Vec::new()));
    let is_shown = |key: &&String| old.get(*key).or(defaults.get(*key)) != new.get(*key);
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).filter(is_shown).collect();
    let setting = |key: &String| SettingDoc {
        key: key.clone(),
        old: old.get(key).cloned(),
        new: new.get(key).cloned(),
    };
    let method = match Method::of(view, next) {
        _ if !is_needed => MethodDoc::None,
        Method::Keep => MethodDoc::Keep,
        Method::Overlap => MethodDoc::Overlap,
        Method::Rolling => MethodDoc::Rolling,
        Method::Restart => MethodDoc::Restart,
        Method::Replace => MethodDoc::Replace,
        _ => MethodDoc::Start,
    };
    PlanDoc {
        name: name.to_string(),
        changes: keys.into_iter().map(setting).collect(),
        method,
        services: Vec::new(),
        notes: Vec::new(),
    }
}

/// Returns a definition's values by their dotted keys, as in `env.PORT`.
fn settings(definition: &Definition) -> BTreeMap<String, Value> {
    fn add(all: &mut BTreeMap<String, Value>, key: String, value: Value) {
        let Value::Object(table) = value else { return drop(all.insert(key, value)) };
        let dot = if key.is_empty() { "" } else { "." };
        table.into_iter().for_each(|(inner, value)| add(all, format!("{key}{dot}{inner}"), value));
    }
    // The archive of `files` and the image of the volumes are not the user's settings.
    let database =
        definition.own_databases().map(|(name, it)| (name.clone(), it.clone())).collect();
    let own = Definition { database, stack: None, ..definition.clone() };
    let mut all = BTreeMap::new();
    add(&mut all, String::new(), serde_json::to_value(own).expect("a definition can be encoded"));
    // Nor are the rest of a stack, and the keys that `quorate deploy` chooses for it.
    if let Some(stack) = &definition.stack {
        all.remove(&format!("volume.{VOLUME}.path"));
        let files = all.remove("artifact");
        all.extend(files.map(|it| ("mounted files".to_owned(), it)));
        all.extend(stack.web.clone().map(|it| ("web".to_owned(), it.into())));
        for (name, service) in &stack.services {
            all.insert(format!("services.{name}.image"), service.image.clone().into());
            let ports = Some(&service.ports).filter(|it| !it.is_empty());
            all.extend(
                ports.map(|it| (format!("services.{name}.ports"), it.iter().cloned().collect())),
            );
        }
    }
    all
}
