//! Compares the data of a definition with that of the version that it replaces.
//!
//! A typing error in a path still parses, and the program would then write where nothing is replicated. So, as
//! in a stack's [plan](crate::stack::plan), whatever would be left behind or return to older data needs an answer.

use alloc::string::String;
use alloc::vec::Vec;

use crate::definition::Definition;
use crate::deploy::awaits_first_version;
use crate::program::backend::Mount;
use crate::record::View;
use crate::stack::path::is_within;
use crate::stack::plan::{Question, Topic};
use crate::stack::{DIRECTORIES, Stack};
use crate::values::{Name, ValidationError};

/// The value of `--without` that gives up what a program has written into its artifact. A node reports only one
/// of those files, so their paths could not be listed.
const ARTIFACT: &str = "artifact";

/// Checks a definition that comes without a Compose project, so that no plan is reviewed for it.
///
/// # Errors
///
/// Fails if it would create a stack, or change a stack's services, data or files.
pub fn check_keeps_stack(view: &View, next: &Definition) -> Result<(), ValidationError> {
    let is_same = |it: &Definition| {
        it.stack == next.stack
            && it.artifact == next.artifact
            && it.volume.keys().eq(next.volume.keys())
    };
    if next.stack.is_none() || view.app(&next.name).is_some_and(|it| is_same(&it.definition)) {
        return Ok(());
    }
    Err(ValidationError(
        "a stack's services, volumes and files come from its Compose file: run `quorate deploy` in its directory"
            .into(),
    ))
}

/// Returns the stack that was deployed from the same files as the new stack `next`. Compose names a project after
/// its directory, so a clone with another name would otherwise start an empty twin.
#[must_use]
pub fn same_project<'a>(view: &'a View, next: &Definition) -> Option<&'a Name> {
    let own = next.stack.as_ref().filter(|_| view.app(&next.name).is_none())?;
    let directories = own.options.get(DIRECTORIES)?;
    let is_same = |other: &Stack| {
        let mut known = other.options.get(DIRECTORIES).into_iter().flatten();
        let plans = own.plan.as_ref().zip(other.plan.as_ref());
        known.any(|it| directories.contains(it)) && plans.is_some_and(|(a, b)| a.files == b.files)
    };
    view.apps()
        .find(|(_, it)| it.definition.stack.as_ref().is_some_and(is_same))
        .map(|(name, _)| name)
}

/// Returns what the user must still decide before `next` replaces the application's definition. `without` has
/// the paths whose data the user has given up.
#[must_use]
pub fn questions(view: &View, next: &Definition, without: &[String]) -> Vec<Question> {
    let name = &next.name;
    let Some(current) = view.app(name).map(|it| &it.definition) else { return Vec::new() };
    let has_plans = current.stack.is_some() && next.stack.is_some();
    if has_plans || awaits_first_version(view, name) {
        return Vec::new();
    }
    let has_data = |part: &Name| view.synced(name, part).is_some();

    let dropped = places(current).filter(|it| has_data(it.part) && !it.continues_in(next));
    // Its replicas stayed as they were, while the program may have gone on writing to that path.
    let resumed =
        places(next).filter(|it| has_data(it.part) && !current.database.contains_key(it.part));
    let found =
        dropped.map(|it| (Topic::Dropped, it)).chain(resumed.map(|it| (Topic::Resumed, it)));

    let mut questions = Vec::new();
    for (topic, place) in found.filter(|(_, place)| !without.contains(place.path)) {
        Question::add(&mut questions, topic, "", place.path.clone());
    }

    let details = view.reports(name).flat_map(|(_, report)| report.details.iter());
    if let Some(file) = details.flat_map(|it| &it.in_artifact).next()
        && current.artifact != next.artifact
        && !without.iter().any(|it| it == ARTIFACT)
    {
        Question::add(&mut questions, Topic::InArtifact, file, ARTIFACT.into());
    }
    questions
}

/// A path whose contents are replicated.
struct Place<'a> {
    path: &'a String,
    /// The database, file archive or volume image that has them.
    part: &'a Name,
    /// The volume that is mounted there.
    volume: Option<&'a Name>,
}

fn places(definition: &Definition) -> impl Iterator<Item = Place<'_>> {
    let databases =
        definition.own_databases().map(|(part, it)| Place { path: &it.path, part, volume: None });
    let directories = definition
        .files
        .iter()
        .filter_map(|path| Some(Place { path, part: definition.archive()?, volume: None }));
    let volumes = definition.volume.iter().filter_map(|(name, it)| {
        Some(Place { path: &it.path, part: definition.volume_image()?, volume: Some(name) })
    });
    databases.chain(directories).chain(volumes)
}

impl Place<'_> {
    /// Returns whether the program of `next` finds these contents at the same path, and replicated.
    fn continues_in(&self, next: &Definition) -> bool {
        places(next).any(|it| match self.volume {
            // Its files exist only in the image, under the volume's name.
            Some(_) => it.volume == self.volume && it.path == self.path,
            // They are on the primary's disk, and a new volume is not mounted above them until they are imported.
            None => is_within(self.path, it.path),
        })
    }
}

/// Returns a named volume that `next` and another application both mount, and the other's name, if only one
/// replicates it. They then see different files.
#[must_use]
pub fn split_volume<'a>(view: &'a View, next: &'a Definition) -> Option<(&'a str, &'a Name)> {
    let volumes = |of: &'a Definition| {
        let mounts = of.mounts.iter().filter_map(|it| Mount::read(it));
        mounts.filter(Mount::is_volume).map(|it| it.source)
    };
    let mut others = view.apps().filter(|(name, _)| **name != next.name);
    others.find_map(|(name, app)| {
        let replicates = |of: &Definition, volume: &str| {
            of.files.iter().chain(of.volume.values().map(|it| &it.path)).any(|it| it == volume)
        };
        // Two that both list it have chosen a directory each.
        let is_split = |volume: &&str| {
            volumes(&app.definition).any(|it| it == *volume)
                && replicates(next, volume) != replicates(&app.definition, volume)
        };
        volumes(next).find(is_split).map(|volume| (volume, name))
    })
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;
    use serde_json::{Value, json};

    use super::*;
    use crate::record::{Key, Synced, encode};
    use crate::stack::{VOLUME, secret_name};
    use crate::values::Id;

    fn definition(mut settings: Value) -> Definition {
        settings["name"] = "shop".into();
        if settings.get("stack").is_none() {
            settings["run"] = json!(["/bin/shop"]);
        }
        serde_json::from_value(settings).unwrap()
    }

    fn define(view: &mut View, definition: &Definition) {
        let app = json!({ "build": 1, "definition": definition });
        view.take(Key::App(definition.name.clone()).text().as_bytes(), Some(&encode(&app)));
    }

    /// Returns a cluster on which this version has run.
    fn after(definition: &Definition) -> View {
        let mut view = View::default();
        define(&mut view, definition);
        let node = Id(NodeId([1; 32]));
        for part in definition.database.keys() {
            let key = Key::Database(definition.name.clone(), part.clone());
            view.take(key.text().as_bytes(), Some(&encode(&Synced::new(1, node, [node].into()))));
        }
        view
    }

    fn asked(view: &View, next: &Definition) -> Vec<(Topic, String)> {
        let all = questions(view, next, &[]);
        let subjects: Vec<String> = all.iter().flat_map(|it| it.subjects.clone()).collect();
        assert_eq!(questions(view, next, &subjects), [], "the options that it names answer it");
        all.into_iter().map(|it| (it.topic, it.subjects.join(" "))).collect()
    }

    #[test]
    fn data_that_the_program_would_no_longer_find_replicated_needs_an_answer() {
        let volume = |name: &str, path: &str| json!({ "volume": { name: { "path": path } } });
        let database = |name: &str, path: &str| json!({ "database": { name: { "path": path } } });
        let files = |path: &str| json!({ "files": [path] });
        for (before, next, dropped) in [
            (volume("data", "/srv/a"), json!({}), Some("/srv/a")),
            (volume("data", "/srv/a"), volume("date", "/srv/a"), Some("/srv/a")),
            (volume("data", "/srv/a"), volume("data", "/srv/b"), Some("/srv/a")),
            (volume("data", "/srv/a"), volume("data", "/srv"), Some("/srv/a")),
            (volume("data", "/srv/a"), files("/srv/a"), Some("/srv/a")),
            (volume("data", "/srv/a"), volume("data", "/srv/a"), None),
            (files("uploads"), files("upload"), Some("uploads")),
            (files("data"), files("data/uploads"), Some("data")),
            (files("data/uploads"), files("data"), None),
            (files("data"), volume("data", "data"), None),
            (database("main", "a.db"), json!({}), Some("a.db")),
            (database("main", "a.db"), database("main", "b.db"), Some("a.db")),
            (database("main", "a.db"), database("orders", "a.db"), None),
            (database("main", "data/a.db"), volume("data", "data"), None),
            (json!({}), files("data"), None),
        ] {
            let expected = Vec::from_iter(dropped.map(|it| (Topic::Dropped, it.into())));
            let view = after(&definition(before.clone()));
            assert_eq!(asked(&view, &definition(next.clone())), expected, "{before} to {next}");
        }
    }

    #[test]
    fn a_version_that_never_had_data_may_be_corrected() {
        let mut view = View::default();
        define(&mut view, &definition(json!({ "files": ["uplaods"] })));
        assert_eq!(asked(&view, &definition(json!({ "files": ["uploads"] }))), []);
    }

    #[test]
    fn data_from_before_a_gap_in_its_replication_needs_an_answer() {
        let with_files = definition(json!({ "files": ["data"] }));
        let mut view = after(&with_files);
        define(&mut view, &definition(json!({})));
        assert_eq!(asked(&view, &with_files), [(Topic::Resumed, "data".into())]);
    }

    #[test]
    fn a_definition_alone_does_not_change_a_stack() {
        let project = secret_name(&"shop".parse().unwrap(), 0);
        let stack = |image: &str| {
            definition(json!({
                "stack": { "project": project, "services": { "web": { "image": image } } },
                "volume": { VOLUME: { "path": "/stack" } },
            }))
        };
        let view = after(&stack("web:1"));
        let mut relabelled = stack("web:1");
        relabelled.place.need.push("disk=ssd".parse().unwrap());
        assert_eq!(check_keeps_stack(&view, &relabelled), Ok(()));

        assert!(check_keeps_stack(&view, &stack("web:2")).is_err());
        assert!(check_keeps_stack(&View::default(), &stack("web:1")).is_err());
        assert_eq!(asked(&view, &definition(json!({}))), [(Topic::Dropped, "/stack".into())]);
    }
}
