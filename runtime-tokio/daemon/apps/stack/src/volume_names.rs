//! Translates between the places in a stack's volume and what the user knows: the names in the Compose file, and
//! the paths in the containers.

use std::collections::BTreeSet;

use quorate_apps::stack::path::{below, is_within};
use quorate_apps::stack::{Stack, VOLUME};

use crate::project::{OWN_DIRECTORY, describe_place};

/// The directories at the top of a stack's volume, other than `parent-N`.
const TOP_DIRECTORIES: [&str; 7] =
    ["volumes", "named", "anonymous", "project", "host", "replaced", OWN_DIRECTORY];

/// A volume or a path that is not exactly one place in a stack's volume.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LocateError {
    /// No volume has this name. The others are the names that exist.
    #[error("the stack has no replicated volume `{}`; it has: {}", .0, .1.join(", "))]
    NoVolume(String, Vec<String>),
    /// This path of a container is in a mount that is not replicated.
    #[error("`{0}` is not replicated: copy it from its container, with `quorate exec`")]
    NotReplicated(String),
    /// Several services have different data at this path.
    #[error("several services have different data at `{0}`: write it as `SERVICE:{0}`")]
    Ambiguous(String),
}

/// Returns the names of the volumes and directories that a stack writes to.
#[must_use]
pub fn volume_names(stack: &Stack) -> Vec<String> {
    stack.data.iter().map(|place| name_of(place)).collect()
}

fn name_of(place: &str) -> String {
    let volume = place.strip_prefix("volumes/").or(place.strip_prefix("named/"));
    volume.map_or_else(|| describe_place(place), str::to_owned)
}

/// Returns the path in a stack's volume that the user means.
///
/// `path` is a container's, with or without `SERVICE:`, or is relative to `volume`, or begins with a volume's name.
/// Any other is returned as it is.
///
/// # Errors
///
/// Fails if there is no such volume, or if a container's path is not replicated or ambiguous.
pub fn locate(stack: &Stack, volume: Option<&str>, path: &str) -> Result<String, LocateError> {
    let planned = stack.plan.iter().flat_map(|it| &it.data);
    let replicated = planned.filter(|(_, data)| data.is_replicated()).map(|(place, _)| place);
    let places: BTreeSet<&str> = stack.data.iter().chain(replicated).map(String::as_str).collect();

    let chosen = places.iter().copied().find(|place| volume == Some(name_of(place).as_str()));
    if let Some(volume) = volume.filter(|it| chosen.is_none() && *it != VOLUME) {
        return Err(LocateError::NoVolume(volume.to_owned(), volume_names(stack)));
    }
    if let Some(mounted) = mounted_at(stack, chosen, path)? {
        return Ok(mounted);
    }
    if let Some(place) = chosen.filter(|_| !path.starts_with('/')) {
        return Ok(format!("{place}/{path}"));
    }

    // The directories that an export shows keep their meaning, whatever the volumes are called.
    let top = path.split('/').find(|part| !["", "."].contains(part));
    if top.is_none_or(|it| TOP_DIRECTORIES.contains(&it) || it.starts_with("parent-")) {
        return Ok(path.to_owned());
    }
    let by_name = |path: &str| {
        places.iter().find_map(|place| Some(format!("{place}{}", below(path, &name_of(place))?)))
    };
    let in_project = || by_name(&format!("./{path}")).filter(|_| !path.starts_with('/'));
    Ok(by_name(path).or_else(in_project).unwrap_or_else(|| path.to_owned()))
}

/// Returns what the containers have at `path`, of the data at the place `within` or of all.
fn mounted_at(
    stack: &Stack,
    within: Option<&str>,
    path: &str,
) -> Result<Option<String>, LocateError> {
    let Some(plan) = &stack.plan else { return Ok(None) };
    let seen_at = stack.services.keys().map(|service| format!("{service}:{path}"));
    let seen_at = seen_at.filter(|_| path.starts_with('/')).chain([path.to_owned()]);
    let mut found: Vec<_> = seen_at.filter_map(|it| plan.resolve(&it)).collect();
    found.retain(|(place, _)| within.is_none_or(|it| is_within(place, it)));

    match &found[..] {
        [] => Ok(None),
        [(place, _), others @ ..] if others.iter().any(|(other, _)| other != place) => {
            Err(LocateError::Ambiguous(path.to_owned()))
        }
        [(place, data), ..] if data.is_replicated() => Ok(Some(place.clone())),
        _ => Err(LocateError::NotReplicated(path.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn wiki() -> Stack {
        let data = |storage: &str, mounts: &[&str]| {
            json!({
                "name": "", "kind": "volume", "storage": storage, "is_written": true, "mounts": mounts,
            })
        };
        let planned = json!({
            "volumes/uploads": data("replicated", &["web:/srv/images", "web:/data"]),
            "volumes/db_data": data("replicated", &["db:/data"]),
            "project/conf": data("replicated", &["web:/etc/wiki"]),
            "machine:wiki_cache": data("excluded", &["web:/srv/images/cache"]),
        });
        let stack = json!({
            "project": "WIKI",
            "data": ["volumes/uploads", "volumes/db_data", "project/conf"],
            "services": { "web": { "image": "wiki" }, "db": { "image": "postgres" } },
            "plan": { "data": planned },
        });
        serde_json::from_value(stack).unwrap()
    }

    #[test]
    fn a_file_is_found_by_its_volume_or_by_its_path_in_a_container() {
        assert_eq!(volume_names(&wiki()), ["./conf", "db_data", "uploads"]);
        for (volume, path, expected) in [
            (Some("uploads"), "a.png", "volumes/uploads/a.png"),
            (Some("db_data"), "", "volumes/db_data/"),
            (Some("db_data"), "/data/base", "volumes/db_data/base"),
            (None, "uploads/a.png", "volumes/uploads/a.png"),
            (None, "/srv/images/a.png", "volumes/uploads/a.png"),
            (None, "db:/data/base", "volumes/db_data/base"),
            (None, "./conf/wiki.ini", "project/conf/wiki.ini"),
            (None, "conf/wiki.ini", "project/conf/wiki.ini"),
            (None, "volumes/uploads/a.png", "volumes/uploads/a.png"),
            (Some("stack"), "replaced/a.png", "replaced/a.png"),
            (None, "", ""),
        ] {
            assert_eq!(locate(&wiki(), volume, path).as_deref(), Ok(expected), "{path}");
        }
    }

    #[test]
    fn what_is_not_one_replicated_place_is_refused() {
        let refusal = |volume, path| locate(&wiki(), volume, path).unwrap_err().to_string();
        assert!(refusal(Some("images"), "").ends_with("it has: ./conf, db_data, uploads"));
        assert!(refusal(None, "/data/base").contains("`SERVICE:/data/base`"));
        assert!(refusal(None, "/srv/images/cache/a.png").contains("is not replicated"));
    }
}
