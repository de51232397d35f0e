//! Reads what 0.3.0 has stored: its projects, which have no plan, and its records of delivered files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use quorate_apps::stack::Stack;
use quorate_apps::stack::delivery::{DIRECTORY, Delivered, Entry, Permissions, Record, Source};
use quorate_apps::stack::path::is_within;
use quorate_apps::stack::plan::{self, Data, Kind, Plan, Storage, Variable};
use serde::Deserialize;
use serde_json::Value as Json;

use crate::model::entries;
use crate::planning::ImageVolumes;
use crate::project::{OWN_DIRECTORY, Project, describe_place};
use crate::site::open_ports;
use crate::templates::names_in;

/// Follows the hash in the description of an executable file.
const EXECUTABLE: &str = " executable";

/// Reads a project of version 1.
pub(crate) fn project(plain: &[u8]) -> Option<Project> {
    let old: Json = serde_json::from_slice(plain).ok()?;
    let mut project = Project::deserialize(&old).ok()?;
    let rules = &mut project.rules;
    rules.overwritten = BTreeSet::deserialize(&old["overwritten"]).unwrap_or_default();
    rules.permissions = BTreeMap::deserialize(&old["private"]).unwrap_or_default();
    for (place, kind) in entries(&old["places"]).filter(|(_, it)| it.get("beside").is_some()) {
        match Permissions::deserialize(&kind["beside"]["shipped"]) {
            Ok(Permissions { owner, mode }) => {
                rules.owner = owner?;
                rules.permissions.insert(place.clone(), Permissions { owner: None, mode });
            }
            // It has left large directories out.
            Err(_) => drop(rules.kept.insert(place.clone())),
        }
    }
    Some(project)
}

/// Returns the plan that a stack without one has in effect. Its project is missing after a restore without
/// secrets. `next` is the project that is to replace it.
#[must_use]
pub fn plan_of(
    stack: &Stack,
    project: Option<&Project>,
    images: &ImageVolumes,
    next: &Project,
) -> Plan {
    let mut plan = Plan { format: plan::FORMAT, ..Plan::default() };
    let accepted = stack.options.get("unset").into_iter().flatten();
    let Some(project) = project else {
        for place in &stack.data {
            let mut data = Data::new(describe_place(place), Kind::Project, Storage::Replicated);
            let volume = place.strip_prefix("volumes/").or(place.strip_prefix("named/"));
            data.name = volume.map_or(data.name, str::to_owned);
            plan.mount(Some(place), data, ("", ""), true);
        }
        plan.variables.extend(accepted.map(|it| (it.clone(), Variable::Empty)));
        return plan;
    };

    plan.data = project.planned_data(images);
    plan.ports = open_ports(&project.model, &project.withheld);
    let lost = next.templates.lost_since(&project.model, &next.model);
    plan.variables =
        variables_that_differ(project, next).chain(lost).map(|it| (it, Variable::Set)).collect();
    plan.variables.extend(accepted.map(|it| (it.clone(), Variable::Empty)));
    plan
}

/// Only the results of the variables were stored. Where one differs, a variable may have lost its value.
fn variables_that_differ(old: &Project, next: &Project) -> impl Iterator<Item = String> {
    let mut templates: Vec<(String, BTreeSet<String>)> = Vec::new();
    templates.extend(next.templates.settings.iter().map(|(at, it)| (at.clone(), names_in(it))));
    for (service, environment) in &next.templates.environments {
        for (key, template) in environment {
            let names = if template.is_null() { [key.clone()].into() } else { names_in(template) };
            templates.push((format!("/services/{service}/environment/{key}"), names));
        }
    }
    let differs =
        |at: &str| old.model.pointer(at).is_some_and(|it| Some(it) != next.model.pointer(at));
    templates.into_iter().filter(move |(at, _)| differs(at)).flat_map(|(_, names)| names)
}

/// Returns the paths in which a stack without a plan has data on one machine, without the user's choice.
#[must_use]
pub fn unreplicated_paths(stack: &Stack) -> Vec<PathBuf> {
    let path =
        |remedy: &String| Some(remedy.split_once("`--replicate ")?.1.split_once('`')?.0.into());
    stack.local.iter().filter_map(|it| path(it.remedy.as_ref()?)).collect()
}

#[derive(Deserialize)]
struct OldRecord {
    artifact: String,
    /// The contents that the place has, followed by those whose delivery was interrupted.
    versions: Vec<BTreeMap<String, String>>,
    /// The files that came with a take-over.
    #[serde(default)]
    adopted: BTreeSet<String>,
}

/// Joins the records that each of these places had. `written` are those that a service can write to.
pub(crate) fn record(volume: &Path, places: &BTreeSet<String>, written: &[&String]) -> Record {
    let mut id = String::new();
    let mut files = BTreeMap::new();
    for place in places {
        let name = format!("delivered-{:.16}", blake3::hash(place.as_bytes()).to_hex().as_str());
        let bytes = fs::read(volume.join(OWN_DIRECTORY).join(name)).unwrap_or_default();
        let Ok(old) = serde_json::from_slice::<OldRecord>(&bytes) else { continue };
        id = old.artifact;

        for (inside, contents) in old.versions.first().into_iter().flatten() {
            let path = format!("{place}/{inside}").trim_end_matches('/').to_owned();
            let source = match written.iter().any(|it| is_within(&path, it)) {
                _ if old.adopted.contains(inside) => Source::Service,
                true => Source::Directory(String::new()),
                false => Source::Repository,
            };
            let is_executable = contents == DIRECTORY || contents.ends_with(EXECUTABLE);
            let permissions =
                Permissions { owner: None, mode: if is_executable { 0o755 } else { 0o644 } };
            let contents = contents.trim_end_matches(EXECUTABLE).to_owned();
            files.insert(path, Delivered::new(Entry { contents, permissions, source }, 0));
        }
    }
    if id.is_empty() && files.is_empty() {
        Record::default()
    } else {
        Record::of_version(&id, files)
    }
}
