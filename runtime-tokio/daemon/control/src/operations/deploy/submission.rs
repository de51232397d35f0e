//! Checks a new version, reports what it changes, and records its deploy, which the cluster carries out.

use quorate_app_host::check_platform;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::request::{Request, latest_number};
use quorate_core::apps::deploy::{Origin, admission};
use quorate_core::apps::record::View;

use super::change::{refusal, retry_orders, write_change};
use super::checks::{check_data, validate};
use super::difference::plan;
use super::images::pin;
use super::new_project::{name_project, plan_services, provide_project};
use super::notes;
use super::plans::complete_plan;
use super::progress::ProgressDoc;
use crate::app::Apps;
use crate::app::deployment::describe_deploy;
use crate::date::now_ms;
use crate::handles::Replies;
use crate::protocol::app::{DoneDoc, Outcome};
use crate::protocol::deploy::{DeployDoc, PlanDoc, StackUpload};
use crate::protocol::properties::{Properties, change};
use crate::protocol::{Failure, one_of};

/// Maximum length of each part of a deploy's origin, in bytes.
const MAX_ORIGIN_BYTES: usize = 256;

one_of! {
    /// The replies to the request for a deploy.
    pub enum DeployReply {
        Progress(ProgressDoc),
        Plan(PlanDoc),
        Recorded(DeployDoc),
        Unchanged(DoneDoc),
    }
}

/// A new version, as a client has sent it.
pub(super) struct Submission<'a> {
    pub(super) definition: Definition,
    pub(super) upload: Option<&'a StackUpload>,
    pub(super) without: &'a [String],
    pub(super) origin: Origin,
    pub(super) expected: Option<u64>,
    pub(super) dry_run: bool,
}

pub(super) fn properties(definition: &Definition, dry_run: bool) -> Properties<'static> {
    match dry_run {
        // Even a dry run may have a node pull an image.
        true => change(),
        false => change().audited("deploy application", definition.name.as_str()),
    }
}

/// Reports the difference from the current version, and records a deploy unless `dry_run` is set.
pub(super) async fn submit(
    apps: &Apps<'_>,
    submission: Submission<'_>,
    replies: &Replies<DeployReply>,
) -> Result<(), Failure> {
    let Submission { mut definition, upload, without, origin, expected, dry_run } = submission;
    check_origin(&origin)?;
    let name = &definition.name.clone();
    let view = apps.view().await?;
    let expected = expected.unwrap_or_else(|| latest_number(&view, name));
    apps.check_not_restoring(name).await?;
    validate(apps, &mut definition).await?;

    let progress = &replies.narrow();
    let mut project = None;
    let image_notes = match upload {
        Some(upload) => {
            let new = project.insert(name_project(apps, &view, &mut definition, upload).await?);
            // Pulling images takes time.
            check_deployable(apps, &view, &definition).await?;
            let request = Request::new(origin.clone(), now_ms());
            let queued = request
                .enqueue(&view, &definition, expected, 0)
                .map_err(|it| refusal(name, &it))?;
            new.deploy = queued.deploys.values().flatten().next_back().map_or(0, |it| it.number);
            complete_plan(apps, &view, &mut definition, new, dry_run, progress).await?
        }
        None => pin(apps, &mut definition, false, progress).await?,
    };

    let enqueue = |view: &View, definition: &Definition, revision| {
        let request = Request::new(origin.clone(), now_ms());
        let change = request.enqueue(view, definition, expected, revision);
        let change = change.map_err(|it| refusal(name, &it))?;
        check_data(view, definition, without, upload.is_some()).map(|()| change)
    };
    let view = apps.view().await?;
    check_deployable(apps, &view, &definition).await?;
    let is_needed = !enqueue(&view, &definition, 0)?.deploys.is_empty();
    let mut plan = plan(&view, &definition, is_needed);
    plan.notes.extend(image_notes.into_iter().chain(notes::about(&view, &definition)));
    if let Some(project) = &project {
        plan_services(apps, &view, &definition, project, &mut plan).await;
    }
    replies.send(plan).await?;
    if dry_run {
        return Ok(());
    }

    if let Some(project) = &project {
        provide_project(apps, &view, &mut definition, project, progress).await?;
    }
    let next = |view: &View, at| enqueue(view, &definition, at).map(Some);
    let (before, change) = write_change(apps, name, next).await?;
    apps.prune_artifacts(name).await;
    retry_orders(apps, &before, name).await?;
    match change.and_then(|it| it.deploys.into_values().flatten().next_back()) {
        Some(deploy) => replies.send(describe_deploy(&before, &deploy)).await,
        None => replies.send(DoneDoc::new(name, Outcome::Unchanged, None)).await,
    }
}

fn check_origin(origin: &Origin) -> Result<(), Failure> {
    if origin.author.len().max(origin.commit.len()) > MAX_ORIGIN_BYTES {
        let message =
            format!("the author and the commit can have at most {MAX_ORIGIN_BYTES} bytes");
        return Err(Failure::usage(message));
    }
    Ok(())
}

/// Refuses at once what the placer would refuse later, and a cluster whose placer might not know deploys.
async fn check_deployable(
    apps: &Apps<'_>,
    view: &View,
    definition: &Definition,
) -> Result<(), Failure> {
    let name = &definition.name;
    if !view.has_running_nodes() {
        let message = "no node runs applications: start one with `quorate up --apps`";
        return Err(Failure::refused(message));
    }
    let unverified = apps.registry.unverified().await;
    let unverified = unverified.map_err(|error| apps.failed(name.as_str(), &error))?;
    let refused = |why: String| Failure::refused(why);
    definition.check_supported(view, &unverified).map_err(|it| refused(it.to_string()))?;
    check_platform(definition).map_err(refused)?;
    admission::check(view, definition).map_err(|it| refused(it.to_string()))
}
