//! Access to the JSON that `docker compose config` prints.
//!
//! That JSON is a Compose file again, so each `$` in a value is doubled.

use std::collections::BTreeSet;

use serde_json::Value as Json;

/// Returns a string's value, or an empty one for anything else.
pub(crate) fn text(value: &Json) -> String {
    value.as_str().unwrap_or_default().replace("$$", "$")
}

/// Returns the JSON from which Compose reads exactly `text`.
pub(crate) fn literal(text: &str) -> Json {
    text.replace('$', "$$").into()
}

/// Returns a copy with the values of all its strings.
pub(crate) fn unescaped(value: &Json) -> Json {
    match value {
        Json::String(_) => text(value).into(),
        Json::Array(all) => all.iter().map(unescaped).collect(),
        Json::Object(all) => all.iter().map(|(key, it)| (key.clone(), unescaped(it))).collect(),
        other => other.clone(),
    }
}

pub(crate) fn entries(map: &Json) -> impl Iterator<Item = (&String, &Json)> {
    map.as_object().into_iter().flatten()
}

/// Unlike indexing, this does not add a missing `key`.
pub(crate) fn entries_mut<'a>(
    parent: &'a mut Json,
    key: &str,
) -> impl Iterator<Item = (&'a String, &'a mut Json)> + use<'a> {
    parent.get_mut(key).and_then(Json::as_object_mut).into_iter().flatten()
}

pub(crate) fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn items_mut<'a>(
    parent: &'a mut Json,
    key: &str,
) -> impl Iterator<Item = &'a mut Json> + use<'a> {
    parent.get_mut(key).and_then(Json::as_array_mut).into_iter().flatten()
}

pub(crate) fn services(model: &Json) -> impl Iterator<Item = (&String, &Json)> {
    entries(&model["services"])
}

pub(crate) fn take(map: &mut Json, key: &str) -> Option<Json> {
    map.as_object_mut()?.remove(key)
}

/// Appends to a list, which may be missing.
pub(crate) fn push(list: &mut Json, item: Json) {
    match list.as_array_mut() {
        Some(all) => all.push(item),
        None => *list = Json::Array(vec![item]),
    }
}

/// Returns the name that Compose gives the image of a service that has only `build`.
pub(crate) fn built_image(project: &str, service: &str) -> String {
    format!("{project}-{service}").to_lowercase()
}

/// Returns the number of containers that a service has.
pub(crate) fn replicas(service: &Json) -> u64 {
    service["scale"].as_u64().or(service["deploy"]["replicas"].as_u64()).unwrap_or(1)
}

/// Returns the services that `name` waits for, directly or not.
pub(crate) fn dependencies<'a>(model: &'a Json, name: &str) -> BTreeSet<&'a String> {
    let direct = |name: &str| entries(&model["services"][name]["depends_on"]).map(|(it, _)| it);
    let mut found = BTreeSet::new();
    let mut left: Vec<&String> = direct(name).collect();
    while let Some(next) = left.pop() {
        if found.insert(next) {
            left.extend(direct(next));
        }
    }
    found
}
