//! The parts of a deploy that only a stack has.

use quorate_app_host::secrets::Secrets;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::data_change::same_project;
use quorate_core::apps::deploy::retained;
use quorate_core::apps::image::pinned_id;
use quorate_core::apps::record::View;
use quorate_core::apps::stack::{Stack, secret_name};
use quorate_core::procedures::take_over::begin_near_files;
use quorate_runtime_tokio::host::secret;
use quorate_stack::{Project, describe_place};

use super::existing_data::take_over;
use super::progress::ProgressDoc;
use crate::app::Apps;
use crate::app::volumes::absolute;
use crate::handles::Replies;
use crate::protocol::Failure;
use crate::protocol::deploy::{PlanDoc, StackUpload};

/// A stack's project on its way into the cluster.
pub(super) struct NewProject<'a> {
    pub(super) upload: &'a StackUpload,
    pub(super) project: Project,
    /// The number that its deploy gets.
    pub(super) deploy: u64,
    /// Whether a version that the cluster keeps has the same project, and so its secret.
    is_stored: bool,
}

/// Gives `definition` the secret for its project. A name is never derived from the contents, which would
/// let a reader of the registry guess passwords.
pub(super) async fn name_project<'a>(
    apps: &Apps<'_>,
    view: &View,
    definition: &mut Definition,
    upload: &'a StackUpload,
) -> Result<NewProject<'a>, Failure> {
    let project = Project::decode(upload.project.expose());
    let project = project.map_err(|error| Failure::usage(error.to_string()))?;
    let name = &definition.name;
    let has_data = definition.volume_image().is_some_and(|it| view.synced(name, it).is_some());
    if has_data && view.app(name).is_none() && !upload.is_named && upload.takes_over.is_none() {
        return Err(Failure::refused(format!(
            "a stack `{name}` was removed, and its data is still there. To continue with that, pass \
             `--name {name}`; for another project, or to begin afresh, choose another `--name`"
        )));
    }
    if let Some(other) = same_project(view, definition).filter(|_| !upload.is_named) {
        return Err(Failure::refused(format!(
            "this project already runs as `{other}`, and `{name}` would be a second stack without its data. \
             Pass `--name {other}` to deploy the first, or `--name {name}` to create the second"
        )));
    }
    let is_interrupted =
        view.deploys(name).next().is_none() && apps.has_failed_take_over(view, name).await;
    if is_interrupted && upload.takes_over.is_none() {
        return Err(Failure::refused(format!(
            "the take-over of `{name}` was interrupted, so it lacks the data: pass `--take-over` again, or give \
             that up with `quorate app remove {name}`"
        )));
    }
    let known = apps.load_secrets().await?;
    let identity = apps.handles.node.identity();
    let is_same = |name: &str| {
        known.get(name).and_then(|it| it.open(name, &identity)).as_ref() == Some(&upload.project)
    };
    let earlier = retained(view, &definition.name).into_iter().filter_map(|it| it.stack.as_ref());
    let same = earlier.map(|it| &it.project).find(|it| is_same(it.as_str())).cloned();
    let [a, b, c, d, ..] = secret();
    let new = secret_name(&definition.name, u32::from_le_bytes([a, b, c, d]));
    let stack =
        definition.stack.as_mut().ok_or_else(|| Failure::usage("the definition has no `stack`"))?;
    let is_stored = same.is_some();
    stack.project = same.unwrap_or(new);
    Ok(NewProject { upload, project, deploy: 0, is_stored })
}

/// Adds the services that a deploy replaces to its plan, and what is not replicated.
pub(super) async fn plan_services(
    apps: &Apps<'_>,
    view: &View,
    next: &Definition,
    new: &NewProject<'_>,
    plan: &mut PlanDoc,
) {
    let Some(stack) = &next.stack else { return };
    let earlier = view.app(&next.name).and_then(|app| app.definition.stack.as_ref());
    if let Some(earlier) = earlier {
        // After a restore without secrets, every service counts as changed.
        let project = apps.open_project(earlier).await.unwrap_or_default();
        let mut changed = new.project.changed_services(&project);
        let has_other_image = |name: &&String| {
            earlier.services.get(*name).map(|it| &it.image) != Some(&stack.services[*name].image)
        };
        changed.extend(stack.services.keys().filter(has_other_image).cloned());
        plan.services = changed.into_iter().collect();
    }
    let known = earlier.and_then(|it| it.plan.as_ref());
    let all = stack.plan.iter().flat_map(|it| it.mounted());
    let added = all.filter(|(key, it)| {
        it.is_replicated()
            && it.is_written
            && known.is_none_or(|plan| !plan.data.contains_key(*key))
    });
    let added = added.map(|(place, _)| describe_place(place)).reduce(|all, it| all + ", " + &it);
    plan.notes.extend(added.map(|it| format!("replicated: {it}")));
    let others = stack.local.iter();
    plan.notes.extend(others.map(|it| format!("not replicated: {}", it.what)));
    let kept = stack.services.iter().filter(|(_, it)| it.keeps_image && !new.upload.answers.pulls);
    let kept = kept.filter(|(name, _)| earlier.is_some_and(|it| it.services.contains_key(*name)));
    let kept = kept.filter(|(_, it)| pinned_id(&it.image).is_none());
    let kept: Vec<&str> = kept.map(|(name, _)| name.as_str()).collect();
    if !kept.is_empty() {
        plan.notes.push(format!("`--pull` also looks for newer images of {}", kept.join(", ")));
    }
}

/// Stores the project, and moves the data in if that is requested.
pub(super) async fn provide_project(
    apps: &Apps<'_>,
    view: &View,
    definition: &mut Definition,
    new: &NewProject<'_>,
    progress: &Replies<ProgressDoc>,
) -> Result<(), Failure> {
    if let Some(Stack { project: name, .. }) = definition.stack.as_ref().filter(|_| !new.is_stored)
    {
        let stored = Secrets::new(&apps.handles.node).set(name.as_str(), &new.upload.project).await;
        stored.map_err(|error| Failure::refused(error.to_string()))?;
        apps.await_sharing(view, name).await?;
    }
    match &new.upload.takes_over {
        Some(directory) => {
            take_over(apps, definition, &new.project, &absolute(directory.clone())?, progress).await
        }
        None => {
            let placed = begin_near_files(&apps.registry, view, definition, new.deploy).await;
            placed.map_err(|error| apps.procedure_failed(&definition.name, error))
        }
    }
}
