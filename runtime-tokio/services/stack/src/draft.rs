//! Turns what Compose has read into a definition and a [`Project`].

use std::collections::BTreeSet;
use std::path::Path;

use quorate_apps::definition::{Definition, MAX_LIMIT_MS};
use quorate_apps::stack::{Service, Stack, VOLUME, secret_name};
use quorate_apps::words::{Name, Span};
use serde_json::{Value as Json, json};

use crate::error::Error;
use crate::model::{built_image, dependencies, entries_mut, services, take, text};
use crate::mounts::{Mounts, Source, normalized};
use crate::ports::{Ports, Target, choose_web};
use crate::project::{Mount, Place, Project};
use crate::reading::Reading;
use crate::settings::{Command, Options, Settings, wrong};

/// The default `start_within`, in milliseconds. Many images install their program at the first start.
const START_WITHIN_MS: u64 = 300_000;
/// The least default `stop_within`, in milliseconds. Compose enforces each service's own period, and a
/// value that seldom changes lets a deploy keep the stack running.
const STOP_WITHIN_MS: u64 = 120_000;
/// Compose's default `stop_grace_period`, in milliseconds.
const GRACE_MS: u64 = 10_000;
/// The option that remembers which variables have no value.
const UNSET: &str = "unset";
/// The keys of a service that have served their purpose, or that name files of the user's machine.
const RESOLVED_KEYS: [&str; 6] =
    ["build", "develop", "env_file", "label_file", "profiles", "pull_policy"];

/// A version that is ready to be deployed, apart from its files.
#[derive(Debug)]
#[non_exhaustive]
pub struct Draft {
    /// The definition. The node names its secret, and pins its images.
    pub definition: Definition,
    /// The project.
    pub project: Project,
    /// The paths beside the Compose file that services mount, each before those below it.
    pub sources: Vec<Source>,
    /// What the user should know.
    pub notes: Vec<String>,
}

impl Draft {
    /// `given` are the command's options, and `running` is the stack that this version replaces.
    ///
    /// # Errors
    ///
    /// Fails if a setting is wrong or missing, or if a secret's file cannot be read.
    pub fn new(
        reading: &Reading,
        name: &Name,
        given: &Options,
        running: Option<&Stack>,
    ) -> Result<Draft, Error> {
        let mut model = reading.model.clone();
        let earlier = running.map_or_default(|it| it.options.clone());
        let (settings, options) = Settings::read(model.get("x-quorate"), given, &earlier)?;
        let mut stack = Stack::new(secret_name(name, 0));
        stack.options = options;
        let mut notes = Vec::from_iter(check_variables(reading, running, &mut stack)?);
        let web = match (settings.host.list(), &settings.web) {
            ([], None) if settings.routes().next().is_some() => {
                return Err(Error::Setting("`routes` needs a name: add `--host`".into()));
            }
            ([], None) => None,
            ([], Some(_)) => return Err(Error::Setting("`web` needs a name: add `--host`".into())),
            (_, requested) => Some(choose_web(&model, requested.as_deref())?),
        };
        stack.web = web.as_ref().map(|(service, _)| service.clone());
        let routed = settings.routes().filter_map(|(service, port)| {
            Some((service.or(stack.web.as_deref())?.to_owned(), port))
        });
        let forwarded: Vec<Target> =
            settings.tcp.iter().map(|it| (it.service.clone(), it.port)).chain(routed).collect();
        let mut ports = Ports::of(&model, web.as_ref(), &forwarded);
        let mut project =
            Project { withheld: std::mem::take(&mut ports.withheld), ..Project::default() };
        let mut mounts =
            Mounts::new(reading, &mut project, settings.exclude.list(), settings.replicate.list());
        mounts.rewrite(&mut model)?;
        stack.local = mounts.local;
        notes.extend(mounts.notes);
        let updated = simplify(&mut model)?;
        project.model = model;
        describe_services(&project, &updated, &ports, &settings, &mut stack);
        notes.append(&mut ports.notes);
        if web.is_none() && ports.taken.values().any(|it| !it.is_empty()) {
            notes.push(
                "its ports are open only on the node that runs it: with `--host NAME`, every node serves it"
                    .into(),
            );
        }
        let definition = define(name, &project, &settings, web.map(|(_, port)| port), stack)?;
        let sources = sources(&project, &reading.directory);
        for entry in settings.overwrite.list() {
            let path = normalized(&reading.directory.join(entry));
            match sources.iter().find(|it| it.path == path) {
                Some(source) => drop(project.overwritten.insert(source.place.clone())),
                None => notes.push(format!("no service mounts `{entry}`: check its spelling")),
            }
        }
        Ok(Draft { definition, project, sources, notes })
    }
}

/// Compose only warns of a variable without a value, and many files have optional ones. One that the running
/// version did not lack is a mistake, such as a missing `.env`, which would replace a password.
fn check_variables(
    reading: &Reading,
    running: Option<&Stack>,
    stack: &mut Stack,
) -> Result<Option<String>, Error> {
    let accepted = stack.options.remove(UNSET).unwrap_or_default();
    let unset: Vec<String> = reading.unset.iter().cloned().collect();
    let new: Vec<String> = unset.iter().filter(|it| !accepted.contains(it)).cloned().collect();
    if !new.is_empty() && running.is_some() {
        return Err(Error::Unset(new));
    }
    stack.options.extend((!unset.is_empty()).then(|| (UNSET.to_owned(), unset)));
    Ok((!new.is_empty())
        .then(|| format!("these variables are not set, and are empty: {}", new.join(", "))))
}

/// Removes what a node does not need. Returns the services whose images each deploy updates.
fn simplify(model: &mut Json) -> Result<BTreeSet<String>, Error> {
    let project = text(&model["name"]);
    let active: BTreeSet<String> = services(model).map(|(name, _)| name.clone()).collect();
    let mut updated = BTreeSet::new();
    for (name, service) in entries_mut(model, "services") {
        // Compose keeps an optional dependency on a service of an inactive profile, and then refuses it.
        if let Some(awaited) = service.get_mut("depends_on").and_then(Json::as_object_mut) {
            awaited.retain(|other, _| active.contains(other));
        }
        if service.get("build").is_some() || service["pull_policy"] == "always" {
            updated.insert(name.clone());
        }
        match (service.get("image"), service.get("build")) {
            (Some(_), _) => {}
            (None, Some(_)) => service["image"] = json!(built_image(&project, name)),
            (None, None) => {
                return Err(Error::Setting(format!(
                    "the service `{name}` has neither `image` nor `build`: only containers can fail over"
                )));
            }
        }
        RESOLVED_KEYS.iter().for_each(|key| drop(take(service, key)));
        // A variable without a value would be taken from the node's environment.
        if let Some(variables) = service.get_mut("environment").and_then(Json::as_object_mut) {
            variables.retain(|_, value| !value.is_null());
        }
    }
    model.as_object_mut().into_iter().for_each(|all| all.retain(|key, _| !key.starts_with("x-")));
    Ok(updated)
}

fn describe_services(
    project: &Project,
    updated: &BTreeSet<String>,
    ports: &Ports,
    settings: &Settings,
    stack: &mut Stack,
) {
    let written: Vec<Mount> = project.mounts().into_iter().filter(|it| it.is_writable).collect();
    let image = |name: &str| text(&project.model["services"][name]["image"]);
    let own_images: Vec<String> = updated.iter().chain(&stack.web).map(|it| image(it)).collect();
    for (name, _) in services(&project.model) {
        let mut service = Service::default();
        service.image = image(name);
        service.keeps_image =
            written.iter().any(|it| it.service == *name) && !own_images.contains(&service.image);
        service.ports = ports.taken[name].clone();
        service.tcp =
            settings.tcp.iter().filter(|it| it.service == *name).map(|it| it.listen).collect();
        stack.services.insert(name.clone(), service);
    }
    let is_written =
        |place: &&String| written.iter().any(|it| Path::new(&it.source).starts_with(place));
    stack.data = project.places.keys().filter(is_written).cloned().collect();
}

fn define(
    name: &Name,
    project: &Project,
    settings: &Settings,
    web_port: Option<u16>,
    stack: Stack,
) -> Result<Definition, Error> {
    let mut all = json!({
        "name": name,
        "start_within": Span(START_WITHIN_MS),
        "stop_within": Span(stop_time_ms(&project.model).clamp(STOP_WITHIN_MS, MAX_LIMIT_MS)),
        "volume": { VOLUME: settings.volume },
    });
    all["volume"][VOLUME]["path"] = json!(format!("/{VOLUME}"));
    settings.of_definition().into_iter().for_each(|(key, value)| all[key] = value);
    if let Some(port) = web_port {
        all["http"] = settings.of_http().into();
        all["http"]["port"] = json!(port);
        all["http"]["host"] = json!(settings.host.list());
    }
    if let Some(path) = &settings.ready {
        let port = web_port.filter(|_| path.starts_with('/'));
        let port = port.ok_or_else(|| wrong("`ready` is a path of the site, as in `/health`"))?;
        all["ready"] = json!(format!("http://localhost:{port}{path}"));
    }
    let in_service = |service: &Option<String>, run: Vec<String>| {
        let service = stack.service(service.as_deref()).map_err(wrong)?;
        Ok::<Json, Error>([service.clone()].into_iter().chain(run).collect())
    };
    match &settings.release {
        Some(Command::InWeb(run)) => all["release"] = in_service(&None, run.command())?,
        Some(Command::In { service, run }) => all["release"] = in_service(service, run.command())?,
        None => {}
    }
    for (name, job) in &settings.jobs {
        all["job"][name] = job.others.clone().into();
        all["job"][name]["run"] = in_service(&job.service, job.run.command())?;
    }
    for tcp in &settings.tcp {
        stack.service(Some(&tcp.service)).map_err(wrong)?;
    }
    all["tcp"] =
        settings.tcp.iter().map(|it| json!({ "listen": it.listen, "port": it.port })).collect();
    all["stack"] = json!(stack);
    let definition: Definition =
        serde_json::from_value(all).map_err(|why| Error::Setting(why.to_string()))?;
    definition.check().map_err(|why| Error::Setting(why.to_string()))?;
    Ok(definition)
}

/// Returns how long Compose may take to stop all services, which it does in the order of their dependencies.
fn stop_time_ms(model: &Json) -> u64 {
    let grace_ms = |name: &String| {
        let period =
            quorate_units::parse_go_duration(&text(&model["services"][name]["stop_grace_period"]));
        period.map_or(GRACE_MS, |it| u64::try_from(it.as_millis()).unwrap_or(MAX_LIMIT_MS))
    };
    let with_dependencies = |name: &String| {
        let longest = dependencies(model, name).into_iter().map(grace_ms).max();
        grace_ms(name) + longest.unwrap_or(0) + 3 * GRACE_MS
    };
    services(model).map(|(name, _)| with_dependencies(name)).max().unwrap_or(0)
}

fn sources(project: &Project, directory: &Path) -> Vec<Source> {
    let source = |(place, kind): (&String, &Place)| match kind {
        Place::Beside { path, is_writable, .. } => Some(Source {
            place: place.clone(),
            path: normalized(&directory.join(path)),
            shown: path.clone(),
            is_writable: *is_writable,
        }),
        _ => None,
    };
    project.places.iter().filter_map(source).collect()
}
