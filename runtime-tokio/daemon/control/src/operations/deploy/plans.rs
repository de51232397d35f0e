//! Gathers what the [review](quorate_core::apps::stack::plan) of a stack's next version needs.

use std::collections::BTreeMap;

use quorate_app_host::instances::{Instances, Refusal};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::{eligible_nodes, removed_version};
use quorate_core::apps::record::View;
use quorate_core::apps::stack::Stack;
use quorate_core::apps::stack::plan::{self, Plan, Situation, review};
use quorate_core::apps::update::Trial;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::task;
use quorate_stack::{ImageVolumes, Project, plan_of_earlier_release};
use tokio::task::JoinSet;

use super::images::pin;
use super::new_project::NewProject;
use super::progress::ProgressDoc;
use crate::app::stacks::stack_of;
use crate::app::{Apps, node_names};
use crate::handles::Replies;
use crate::protocol::Failure;

fn parts(definition: &mut Definition) -> Result<&mut Stack, Failure> {
    let stack = definition.stack.as_mut();
    let stack = stack.filter(|it| it.plan.as_ref().is_some_and(|it| it.format == plan::FORMAT));
    stack.ok_or_else(|| {
        Failure::usage("this command is from another version of Quorate than the node: upgrade it")
    })
}

/// The plan of a version that is still on its way may yet be undone, so nothing can be compared with it.
fn check_settled(view: &View, name: &Name) -> Result<(), Failure> {
    let data = |it: &Definition| Some(it.stack.as_ref()?.plan.as_ref()?.data.clone());
    let queued = view.deploys(name).filter(|it| !it.phase.is_over()).map(|it| &it.definition);
    let mut versions = queued.chain(Trial::of(view, name).map(|it| &it.update.previous));
    let current = view.app(name).and_then(|it| data(&it.definition));
    match versions.all(|it| data(it) == current) {
        true => Ok(()),
        false => Err(Failure::refused(format!(
            "a deploy of `{name}` that changes its mounts is in progress: try again when that has ended"
        ))),
    }
}

/// Pins a stack's images and completes its plan, or fails with its questions. Returns notes for the operator.
pub(super) async fn complete_plan(
    apps: &Apps<'_>,
    view: &View,
    definition: &mut Definition,
    new: &NewProject<'_>,
    dry_run: bool,
    progress: &Replies<ProgressDoc>,
) -> Result<Vec<String>, Failure> {
    let name = &definition.name.clone();
    check_settled(view, name)?;
    let mut view = view.clone();
    view.count_idle_nodes_as_up();
    let eligible = eligible_nodes(view.clone(), definition);
    let current = remembered(apps, &view, name, &new.project).await?;
    let notes = plan_data(apps, &view, definition, new, current.as_ref(), progress).await?;

    let stack = parts(definition)?.clone();
    let names = node_names(apps.handles).await?;
    let proposed = stack.plan.as_ref().expect("it was checked");
    let survey = |instances: Instances, node| {
        let plan = proposed.clone();
        async move { instances.survey(node, plan).await }
    };
    let mut found = ask_all(apps, &view, survey).await?;
    let nodes = view.nodes().into_iter().map(|it| (it, (names.node(it), found.remove(&it))));

    let others = view.apps().filter(|(it, _)| *it != name);
    let others =
        others.filter_map(|(it, app)| Some((it, app.definition.stack.as_ref()?.plan.as_ref()?)));
    let has_replicas = definition.volume_image().is_some_and(|it| view.synced(name, it).is_some());
    let runs_on = view.reports(name).find(|(_, it)| it.token.is_some()).map(|(node, _)| node);
    let situation = Situation {
        current: current.as_ref(),
        was_removed: has_replicas && view.app(name).is_none() && current.is_none(),
        nodes: &nodes.collect(),
        eligible: &eligible,
        runs_on,
        here: apps.handles.node.id(),
        others: &others.collect::<Vec<_>>(),
        deploy: new.deploy,
        answers: &new.upload.answers,
    };
    let reviewed = review(&situation, &stack);

    // A dry run has not uploaded the files. Without an answer here, the start compares them.
    let mut questions = reviewed.as_ref().err().cloned().unwrap_or_default();
    if let Some(node) = runs_on.filter(|_| !dry_run) {
        let compared =
            apps.instances()?.compare_files(node, definition.clone(), new.upload.project.clone());
        questions.extend(compared.await.unwrap_or_default());
    }
    parts(definition)?.plan = reviewed.ok().filter(|_| questions.is_empty());
    if questions.is_empty() { Ok(notes) } else { Err(Failure::of_questions(&questions)) }
}

/// Returns the version that works, with its plan.
async fn remembered(
    apps: &Apps<'_>,
    view: &View,
    name: &Name,
    next: &Project,
) -> Result<Option<Stack>, Failure> {
    let working = match apps.has_worked(view, name).await {
        true => Some(stack_of(view, name)?),
        false => removed_version(view, name).and_then(|it| it.stack.as_ref()),
    };
    let Some(mut stack) = working.cloned() else { return Ok(None) };
    if stack.plan.is_none() {
        let project = apps.open_project(&stack).await.ok();
        let images = image_volumes(apps, view, &stack).await?;
        stack.plan = Some(plan_of_earlier_release(&stack, project.as_ref(), &images, next));
    }
    Ok(Some(stack))
}

/// Pins the images, and lists the data. Images come first because they can declare volumes.
async fn plan_data(
    apps: &Apps<'_>,
    view: &View,
    definition: &mut Definition,
    new: &NewProject<'_>,
    current: Option<&Stack>,
    progress: &Replies<ProgressDoc>,
) -> Result<Vec<String>, Failure> {
    let written = parts(definition)?.services.clone();
    let declared = Plan { data: new.project.planned_data(&ImageVolumes::new()), ..Plan::default() };
    for (name, service) in &mut parts(definition)?.services {
        let had_data = current.iter().flat_map(|it| &it.plan).any(|it| it.has_data(name));
        service.keeps_image &= had_data || declared.has_data(name);
    }
    let notes = pin(apps, definition, new.upload.answers.pulls, progress).await?;

    // No node has had to pull an image that the file names by its digest.
    let fetcher = eligible_nodes(view.clone(), definition).first().copied();
    let stack = parts(definition)?;
    let mut images = image_volumes(apps, view, stack).await?;
    for (name, service) in stack.services.iter().filter(|(it, _)| !images.contains_key(*it)) {
        let Some(node) = fetcher else { break };
        let fetched = apps.instances()?.find_image(node, &service.image, true).await;
        fetched.map_err(|why| {
            Failure::refused(format!("the service `{name}` cannot get its image: {why}"))
        })?;
    }
    if images.len() < stack.services.len() {
        images = image_volumes(apps, view, stack).await?;
    }

    let plan = stack.plan.as_mut().expect("it was checked");
    plan.data = new.project.planned_data(&images);
    for (name, service) in &mut stack.services {
        service.keeps_image = written[name].keeps_image && plan.has_data(name);
    }
    definition.check().map_err(|why| Failure::usage(why.to_string()))?;
    Ok(notes)
}

/// Returns the `VOLUME` paths of each service whose image some node has.
async fn image_volumes(
    apps: &Apps<'_>,
    view: &View,
    stack: &Stack,
) -> Result<ImageVolumes, Failure> {
    let ask = |instances: Instances, node| {
        let images = stack.services.values().map(|it| it.image.clone()).collect();
        async move { instances.image_volumes(node, images).await }
    };
    let known: ImageVolumes = ask_all(apps, view, ask).await?.into_values().flatten().collect();
    let services = stack.services.iter();
    Ok(services
        .filter_map(|(name, it)| Some((name.clone(), known.get(&it.image)?.clone())))
        .collect())
}

/// Returns the answers of the nodes that give one.
async fn ask_all<T: Send + 'static, F: Future<Output = Result<T, Refusal>> + Send + 'static>(
    apps: &Apps<'_>,
    view: &View,
    ask: impl Fn(Instances, NodeId) -> F,
) -> Result<BTreeMap<NodeId, T>, Failure> {
    let mut all = JoinSet::new();
    for node in view.nodes().into_iter().filter(|it| view.is_up(*it)) {
        let answer = ask(apps.instances()?.clone(), node);
        all.spawn(task::boxed(async move { Some((node, answer.await.ok()?)) }));
    }
    Ok(all.join_all().await.into_iter().flatten().collect())
}
