//! `quorate deploy` and `app history`.

mod follow;

use std::collections::{BTreeMap, BTreeSet};

use quorate_app_host::check_platform;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::admission;
use quorate_core::apps::deploy::request::{Request, latest_number};
use quorate_core::apps::deploy::{self, Method, Origin};
use quorate_core::apps::record::View;
use quorate_core::apps::stack::VOLUME;
use quorate_core::apps::values::Name;
use serde_json::Value;

use super::apply::{check_data, notes, refusal};
use super::deployment::describe_deploy;
use super::{Apps, missing};
use crate::date::now_ms;
use crate::protocol::Failure;
use crate::protocol::app::AppAnswer;
use crate::protocol::deploy::{PlanDoc, SettingDoc, StackUpload};

/// Maximum length of each part of a deploy's origin, in bytes.
const MAX_ORIGIN_BYTES: usize = 256;

impl Apps<'_> {
    /// Reports the difference from the current version, and records a deploy unless `dry_run` is set.
    pub(super) async fn deploy(
        &self,
        mut definition: Definition,
        upload: Option<&StackUpload>,
        without: &[String],
        origin: Origin,
        expected: Option<u64>,
        dry_run: bool,
    ) -> Result<(), Failure> {
        if origin.author.len().max(origin.commit.len()) > MAX_ORIGIN_BYTES {
            let message =
                format!("the author and the commit can have at most {MAX_ORIGIN_BYTES} bytes");
            return Err(Failure::usage(message));
        }
        let name = &definition.name.clone();
        let view = self.view().await?;
        let expected = expected.unwrap_or_else(|| latest_number(&view, name));
        self.check_not_restoring(name).await?;
        self.validate(&mut definition).await?;
        let mut project = None;
        let image_notes = match upload {
            Some(upload) => {
                let new = project.insert(self.name_project(&view, &mut definition, upload).await?);
                // Pulling images takes time.
                self.check_deployable(&view, &definition).await?;
                let request = Request::new(origin.clone(), now_ms());
                let queued = request
                    .enqueue(&view, &definition, expected, 0)
                    .map_err(|it| refusal(name, &it))?;
                new.deploy =
                    queued.deploys.values().flatten().next_back().map_or(0, |it| it.number);
                self.complete_plan(&view, &mut definition, new, dry_run).await?
            }
            None => self.pin(&mut definition, false).await?,
        };
        let enqueue = |view: &View, definition: &Definition, revision| {
            let request = Request::new(origin.clone(), now_ms());
            let change = request.enqueue(view, definition, expected, revision);
            let change = change.map_err(|it| refusal(name, &it))?;
            check_data(view, definition, without, upload.is_some()).map(|()| change)
        };
        let view = self.view().await?;
        self.check_deployable(&view, &definition).await?;
        let is_needed = !enqueue(&view, &definition, 0)?.deploys.is_empty();
        let mut plan = plan(&view, &definition, is_needed);
        plan.notes.extend(image_notes.into_iter().chain(notes(&view, &definition)));
        if let Some(project) = &project {
            self.plan_services(&view, &definition, project, &mut plan).await;
        }
        self.send(AppAnswer::Plan(plan)).await?;
        if dry_run {
            return Ok(());
        }
        if let Some(project) = &project {
            self.provide_project(&view, &mut definition, project).await?;
        }
        let next = |view: &View, at| enqueue(view, &definition, at).map(Some);
        let (before, change) = self.write_change(name, next).await?;
        self.prune_artifacts(name).await;
        self.retry_orders(&before, name).await?;
        match change.and_then(|it| it.deploys.into_values().flatten().next_back()) {
            Some(deploy) => {
                self.send(AppAnswer::Deploy(Box::new(describe_deploy(&before, &deploy)))).await
            }
            None => self.done(name, "unchanged", None).await,
        }
    }

    /// Refuses at once what the placer would refuse later, and a cluster whose placer might not know deploys.
    async fn check_deployable(&self, view: &View, definition: &Definition) -> Result<(), Failure> {
        let name = &definition.name;
        if !view.has_running_nodes() {
            let message = "no node runs applications: start one with `quorate up --apps`";
            return Err(Failure::refused(message));
        }
        let unverified = self.registry.unverified().await;
        let unverified = unverified.map_err(|error| self.failed(name.as_str(), &error))?;
        let refused = |why: String| Failure::refused(why);
        definition.check_supported(view, &unverified).map_err(|it| refused(it.to_string()))?;
        check_platform(definition).map_err(refused)?;
        admission::check(view, definition).map_err(|it| refused(it.to_string()))
    }

    pub(super) async fn history(&self, name: &Name) -> Result<(), Failure> {
        let view = self.registry.view_of(name).await;
        let view = view.map_err(|error| self.failed(name.as_str(), &error))?;
        view.app(name).ok_or_else(|| missing(name))?;
        let deploys = view.deploys(name).rev().map(|it| describe_deploy(&view, it)).collect();
        self.send(AppAnswer::History { name: name.to_string(), deploys }).await
    }
}

fn plan(view: &View, next: &Definition, is_needed: bool) -> PlanDoc {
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
        _ if !is_needed => "none",
        Method::Keep => "keep",
        Method::Overlap => "overlap",
        Method::Rolling => "rolling",
        Method::Restart => "restart",
        Method::Replace => "replace",
        _ => "start",
    };
    PlanDoc {
        name: name.to_string(),
        changes: keys.into_iter().map(setting).collect(),
        method: method.to_owned(),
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
