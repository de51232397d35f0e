//! Checks the paths of a new definition's data for mistakes that would lose it.
//!
//! Definitions in the registry are not checked again, so that those of earlier versions still run.

use alloc::format;
use alloc::string::String;

use crate::definition::Definition;
use crate::record::{App, View};
use crate::values::ValidationError;

pub(crate) fn check(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    // An earlier version may have accepted a path, and the data is there now.
    let is_in_use = |path: &String| {
        view.app(&definition.name)
            .is_some_and(|app| all_paths(&app.definition).any(|it| it == path))
    };
    all_paths(definition).filter(|it| !is_in_use(it)).try_for_each(|path| check_literal(path))?;
    let snapshots = definition.snapshots.as_ref().map(|it| &it.to);
    if snapshots.is_some_and(|to| replicates(definition, to)) {
        return Err(ValidationError(
            "`snapshots.to` is inside `files` or a volume, so each snapshot would contain the earlier ones: \
             choose another place"
                .into(),
        ));
    }
    for (name, App { definition: other, .. }) in view.apps() {
        if *name == definition.name || are_on_different_nodes(definition, other) {
            continue;
        }
        if let Some(path) = shared_path(definition, other).or(shared_path(other, definition)) {
            return Err(ValidationError(format!(
                "`{name}` also replicates `{}`, so a move of one application would overwrite the \
                 other's data: choose another path, `exclude` it, or give the two different \
                 `place.nodes`",
                path.escape_debug()
            )));
        }
    }
    Ok(())
}

fn paths(definition: &Definition) -> impl Iterator<Item = &String> {
    let directories = definition.files.iter().chain(host_volumes(definition));
    directories.chain(definition.database.values().map(|it| &it.path))
}

/// Returns the paths of the volumes that are mounted on the machine itself.
fn host_volumes(definition: &Definition) -> impl Iterator<Item = &String> {
    definition.volume.values().filter(|it| !definition.is_inside_container(it)).map(|it| &it.path)
}

fn all_paths(definition: &Definition) -> impl Iterator<Item = &String> {
    paths(definition).chain(definition.partition_data.iter().map(|it| &it.path))
}

/// Refuses what only a shell would expand. The program would then use another path.
fn check_literal(path: &str) -> Result<(), ValidationError> {
    let remedy = if path.contains('*') {
        "`*` is not expanded: put the directory in `files`, which also replicates the databases in it"
    } else if path.contains("${") || path.split('/').any(|name| name.starts_with('$')) {
        "variables are not expanded: write the path in full"
    } else if path.starts_with("~/") {
        "`~` is not expanded: write the path in full"
    } else {
        return Ok(());
    };
    Err(ValidationError(format!("in `{}`, {remedy}", path.escape_debug())))
}

fn are_on_different_nodes(left: &Definition, right: &Definition) -> bool {
    let left = &left.place.nodes;
    let right = &right.place.nodes;
    !left.is_empty() && !right.is_empty() && left.iter().all(|node| !right.contains(node))
}

/// Returns a path of `inner` that `outer` replicates too. Relative paths are private.
fn shared_path<'a>(inner: &'a Definition, outer: &Definition) -> Option<&'a String> {
    let is_database = |path: &str| outer.database.values().any(|it| it.path == path);
    paths(inner).find(|it| it.starts_with('/') && (is_database(it) || replicates(outer, it)))
}

/// Returns whether `path` is in the application's directories. Patterns with a `*` do not count as
/// exclusions.
#[must_use]
pub fn replicates(definition: &Definition, path: &str) -> bool {
    let below = |top: &String| {
        path.strip_prefix(top.as_str()).filter(|it| it.is_empty() || it.starts_with('/'))
    };
    let is_excluded = |rest: &str| {
        let matches = |it: &String| below(it).is_some() || rest.split('/').any(|name| name == it);
        definition.exclude.iter().any(matches)
    };
    definition.files.iter().filter_map(below).any(|rest| !is_excluded(rest))
        || host_volumes(definition).any(|top| below(top).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Key, encode};

    fn read(name: &str, settings: &str) -> Definition {
        serde_json::from_str(&format!(r#"{{"name":"{name}","run":["/a"],{settings}}}"#)).unwrap()
    }

    #[test]
    fn a_path_that_an_earlier_version_has_accepted_stays_valid_for_its_application() {
        for settings in [
            r#""files":["~/uploads"]"#,
            r#""files":["$HOME/uploads"]"#,
            r#""database":{"main":{"path":"~/main.db"}}"#,
            r#""mode":"ring","count":2,"ready":"tcp:80","partition_data":{"path":"~/data"}"#,
        ] {
            let definition = read("shop", settings);
            let name = definition.name.clone();
            let mut view = View::default();
            assert!(check(&view, &definition).unwrap_err().0.contains("not expanded"));
            let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
            view.take(Key::App(name.clone()).text().as_bytes(), Some(&encode(&app)));
            assert_eq!(view.app(&name), Some(&app), "{settings}");
            assert_eq!(check(&view, &app.definition), Ok(()));
        }
    }

    #[test]
    fn paths_that_would_lose_data_are_refused() {
        let shop = r#""files":["/srv/shop","own"],"exclude":["cache"],"place":{"nodes":["a"]},
            "database":{"main":{"path":"/db/shop.db"}}"#;
        let definition = read("shop", shop);
        let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
        let mut view = View::default();
        view.take(Key::App(app.definition.name.clone()).text().as_bytes(), Some(&encode(&app)));
        assert_eq!(check(&view, &app.definition), Ok(()));
        for (settings, expected) in [
            (r#""files":["/srv/shop/"]"#, "also replicates"),
            (r#""volume":{"a":{"path":"/srv/shop/a"}}"#, "also replicates"),
            (r#""volume":{"a":{"path":"/db"}}"#, "also replicates `/db/shop.db`"),
            (r#""files":["/srv"]"#, "also replicates `/srv/shop`"),
            (r#""files":["/db"]"#, "also replicates `/db/shop.db`"),
            (r#""database":{"main":{"path":"/db/shop.db"}}"#, "also replicates"),
            (r#""database":{"main":{"path":"/srv/shop/b.db"}}"#, "also replicates"),
            (r#""files":["/d"],"snapshots":{"to":"/d/backups"}"#, "`snapshots.to`"),
            (r#""files":["$HOME/uploads"]"#, "variables"),
            (r#""database":{"main":{"path":"tenants/*.db"}}"#, "`*`"),
            (r#""files":["/srv/shop2","own","/srv/shop/cache/b"]"#, ""),
            (r#""files":["/srv"],"exclude":["/srv/shop"]"#, ""),
            (r#""files":["/srv/shop"],"place":{"nodes":["b"]}"#, ""),
        ] {
            let why = check(&view, &read("other", settings)).err().map(|it| it.0);
            let why = why.unwrap_or_default();
            assert!(why.contains(expected) && why.is_empty() == expected.is_empty(), "{settings}");
        }
    }
}
