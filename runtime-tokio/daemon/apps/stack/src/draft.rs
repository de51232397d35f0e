//! Turns what Compose has read into a definition and a [`Project`].

use std::collections::BTreeSet;
use std::path::Path;

use quorate_apps::definition::{Definition, MAX_LIMIT_MS};
use quorate_apps::stack::plan::{self, Plan};
use quorate_apps::stack::{Service, Stack, VOLUME, secret_name};
use quorate_apps::values::{Name, Span};
use serde_json::{Value as Json, json};

use crate::error::Error;
use crate::model::{built_image, dependencies, entries_mut, services, take, text};
use crate::mounts::Mounts;
use crate::ports::{Ports, Target};
use crate::previous_version::Earlier;
use crate::project::{Mount, Project};
use crate::reading::Reading;
use crate::settings::{Command, Options, Settings, wrong};
use crate::site::{choose_web, open_ports};

/// The default `start_within`, in milliseconds. Many images install their program at the first start.
const START_WITHIN_MS: u64 = 300_000;
/// The least default `stop_within`, in milliseconds. Compose enforces each service's own period, and a
/// value that seldom changes lets a deploy keep the stack running.
const STOP_WITHIN_MS: u64 = 120_000;
/// Compose's default `stop_grace_period`, in milliseconds.
const GRACE_MS: u64 = 10_000;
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
    /// The volumes and paths that may begin with a machine's data.
    pub replicate: Vec<String>,
    /// The paths in which the user's changes replace a service's.
    pub(crate) overwrite: Vec<String>,
    /// The paths that deploys leave alone.
    pub(crate) keep: Vec<String>,
    /// What the user should know.
    pub notes: Vec<String>,
}

impl Draft {
    /// `given` are the command's options, and `earlier` is what this version replaces.
    ///
    /// # Errors
    ///
    /// Fails if a setting is wrong or missing, or if a secret's file cannot be read.
    pub fn new(
        reading: &Reading,
        name: &Name,
        given: &Options,
        earlier: &Earlier,
    ) -> Result<Draft, Error> {
        let mut model = reading.model.clone();
        let remembered = earlier.stack().map_or_default(|it| it.options.clone());
        let (settings, options) = Settings::read(model.get("x-quorate"), given, &remembered)?;
        let mut stack = Stack::new(secret_name(name, 0));
        stack.options = options;

        let web = match (settings.host.list(), &settings.web) {
            ([], None) if settings.routes().next().is_some() => {
                return Err(Error::Setting("`routes` needs a name: add `--host`".into()));
            }
            ([], None) => None,
            ([], Some(_)) => return Err(Error::Setting("`web` needs a name: add `--host`".into())),
            (_, requested) => Some(choose_web(&model, requested.as_deref(), earlier.site())?),
        };
        stack.web = web.as_ref().map(|(service, _)| service.clone());
        let routed = settings.routes().filter_map(|(service, port)| {
            Some((service.or(stack.web.as_deref())?.to_owned(), port))
        });
        let forwarded: Vec<Target> =
            settings.tcp.iter().map(|it| (it.service.clone(), it.port)).chain(routed).collect();
        let mut ports = Ports::of(&model, web.as_ref(), &forwarded);
        stack.plan = Some(Plan {
            format: plan::FORMAT,
            project: reading.name(),
            files: reading.files.clone(),
            ports: open_ports(&model, &ports.withheld),
            variables: reading.variables.clone(),
            take_over: earlier.plan().and_then(|it| it.take_over.clone()),
            ..Plan::default()
        });
        if settings.of_definition().get("sync_replies").is_none_or(|it| it != "off") {
            ports.pass_through_node(&model);
        }
        let mut project = Project {
            withheld: std::mem::take(&mut ports.withheld),
            published: std::mem::take(&mut ports.published),
            ..Project::default()
        };
        project.templates = reading.templates.clone();

        let mut mounts = Mounts::new(reading, &mut project, &settings, given, earlier);
        mounts.rewrite(&mut model)?;
        stack.local = mounts.local;
        let mut notes = mounts.notes;
        // An answer about a file of variables or a confidential one holds once, since the checkout is then known.
        let is_merged_once = |path: &String| {
            let file = reading.checkout.name_of(path);
            [&project.templates.variables, &project.sealed_versions]
                .iter()
                .any(|it| it.files.contains_key(&file))
        };
        for key in ["keep", "overwrite"] {
            let entries = stack.options.get_mut(key);
            entries.into_iter().for_each(|all| all.retain(|it| !is_merged_once(it)));
        }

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
        let [replicate, overwrite, keep] =
            [settings.replicate, settings.overwrite, settings.keep].map(|it| it.list().to_vec());
        Ok(Draft { definition, project, replicate, overwrite, keep, notes })
    }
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
    let own_images: Vec<String> = updated.iter().map(|it| image(it)).collect();
    for (name, _) in services(&project.model) {
        let mut service = Service::default();
        service.image = image(name);
        // The node withdraws that from a service without data, since only it knows the images.
        service.keeps_image = !own_images.contains(&service.image);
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
