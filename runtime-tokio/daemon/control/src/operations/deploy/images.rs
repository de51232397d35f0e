//! Pins a container's image, and has the nodes fetch it, before its definition is applied.

use std::collections::BTreeSet;

use quorate_app_host::instances::Refusal;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::eligible_nodes;
use quorate_core::apps::image::choice::{Choice, Details, Found, Survey};
use quorate_core::apps::image::{self, Presence};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use super::progress::{ProgressDoc, announce};
use crate::app::status::NodeNames;
use crate::app::{Apps, node_names};
use crate::handles::Replies;
use crate::protocol::Failure;

type Answers = Vec<(NodeId, Result<Found, Refusal>)>;

/// The outcome of pinning an image.
#[derive(Default)]
struct Pinned {
    note: Option<String>,
    /// The eligible nodes that have an engine, if they are to fetch the image.
    nodes: Vec<NodeId>,
    /// The `image` to use instead if one of them cannot, and cannot copy it from another either.
    fallback: Option<String>,
    /// Why the name could not be resolved, if it could not.
    failure: Option<Failure>,
}

/// Pins the definition's images to digests, for which one node may pull them. With `pulls`, no service
/// of a stack keeps its digest. Returns notes for the operator.
pub(super) async fn pin(
    apps: &Apps<'_>,
    definition: &mut Definition,
    pulls: bool,
    progress: &Replies<ProgressDoc>,
) -> Result<Vec<String>, Failure> {
    let Some(mut stack) = definition.stack.clone() else {
        let Pinned { note, failure, .. } = pin_image(apps, definition, false, None).await?;
        return failure.map_or(Ok(Vec::from_iter(note)), Err);
    };
    let mut notes = Vec::new();
    for name in definition.images().cloned().collect::<BTreeSet<_>>() {
        let mut users: Vec<_> = stack.services.values_mut().filter(|it| it.image == name).collect();
        let keeps = !pulls && users.iter().any(|it| it.keeps_image);
        let mut one = Definition { image: Some(name), ..definition.clone() };
        let Pinned { note, failure, .. } = pin_image(apps, &mut one, keeps, Some(progress)).await?;
        failure.map_or(Ok(()), Err)?;
        notes.extend(note);
        users.iter_mut().for_each(|it| it.image = one.image.clone().unwrap_or_default());
    }
    definition.stack = Some(stack);
    Ok(notes)
}

/// Like [`pin`], and has the eligible nodes fetch the image. If the name cannot be
/// resolved, a running version keeps its image.
pub(super) async fn pull(
    apps: &Apps<'_>,
    definition: &mut Definition,
) -> Result<Option<String>, Failure> {
    let Pinned { note, nodes, fallback, .. } = pin_image(apps, definition, false, None).await?;
    let Some(pinned) = definition.image.clone() else { return Ok(note) };
    let answers = ask_for_image(apps, &nodes, &pinned, true).await?;
    let Some((node, why)) = first_failure(answers) else { return Ok(note) };
    let node = node_names(apps.handles).await?.node(node);
    let view = apps.view().await?;
    let running = view.app(&definition.name).filter(|app| app.runs());
    if fallback.is_some() {
        definition.image = fallback;
    } else if running.is_some_and(|app| app.definition.image != definition.image) {
        return Err(cannot_run(definition, &node, &why));
    }
    let notes: Vec<String> = note.into_iter().chain([format!("{node}: {why}")]).collect();
    Ok(Some(notes.join("; ")))
}

/// With `keeps`, a registry is not asked for a newer image than the one that runs. A pull is reported to
/// `progress`.
async fn pin_image(
    apps: &Apps<'_>,
    definition: &mut Definition,
    keeps: bool,
    progress: Option<&Replies<ProgressDoc>>,
) -> Result<Pinned, Failure> {
    let Some(name) = definition.image.clone() else { return Ok(Pinned::default()) };
    let mut view = apps.view().await?;
    view.count_idle_nodes_as_up();
    let has_zones = definition.zones.is_some()
        || view.app(&definition.name).is_some_and(|app| app.zone.is_some());
    // Why an image that no registry has cannot be pinned.
    let obstacle = has_zones.then(|| "other zones cannot fetch it".to_owned());
    let mut nodes = eligible_nodes(view.clone(), definition);
    // The image may have been built on a node that does not run the application.
    let may_have = |it: &NodeId| view.is_up(*it) && (obstacle.is_none() || nodes.contains(it));
    let asked: Vec<NodeId> = view.nodes().into_iter().filter(may_have).collect();
    let found = find_image(apps, &asked, &name).await?;
    nodes.retain(|node| found.iter().any(|it| it.node == *node));
    let app = view.app(&definition.name);
    let mut survey = Survey::new(&name, apps.handles.node.id(), &found);
    let mut earlier = app.iter().flat_map(|app| app.definition.images());
    let is_current = |it: &&String| definition.stack.is_none() || image::is_pin_of(it, &name);
    survey.current = earlier.find(is_current).map(String::as_str);
    survey.can_transfer = obstacle.is_none();
    let running = describe_running(apps, &survey).await?;
    survey.running = running.as_ref();
    if let Choice::Confirm(node, digest) = survey.choose() {
        let asked = apps.instances()?.is_in_registry(node, &format!("{name}@{digest}")).await;
        survey.is_in_registry = Some(asked);
    }
    let names = node_names(apps.handles).await?;
    let choice = survey.choose();
    let note = note(&survey, choice, obstacle.as_deref(), &names);
    let kept = survey.current_pin().or(survey.current.filter(|it| *it == name));
    let pinned = match choice {
        Choice::Digest(_, digest) => format!("{name}@{digest}"),
        Choice::Id(_, id) => image::pin_to_id(&name, id),
        Choice::Current => kept.unwrap_or(&name).to_owned(),
        Choice::Registry(_) if let Some(kept) = kept.filter(|_| keeps) => kept.to_owned(),
        Choice::Registry(holder) => {
            if let Some(progress) = progress {
                announce(progress, format!("pulling {name}")).await?;
            }
            let own = nodes.iter().copied().find(|it| *it == survey.me);
            let node = holder.or(own).or(nodes.first().copied()).unwrap_or(found[0].node);
            match resolve(apps, node, &survey).await {
                Ok(pinned) => pinned,
                Err(why) if kept.is_none() && app.is_some_and(|app| app.runs()) => {
                    return Err(cannot_run(definition, &names.node(node), &why));
                }
                Err(why) => {
                    definition.image = Some(kept.unwrap_or(&name).to_owned());
                    let note = Some(format!("{}: {why}", names.node(node)));
                    let failure = Some(cannot_run(definition, &names.node(node), &why));
                    return Ok(Pinned { note, failure, ..Pinned::default() });
                }
            }
        }
        _ => name.clone(),
    };
    nodes.retain(|_| image::is_pinned(&pinned));
    definition.image = Some(pinned);
    let fallback = kept.or(matches!(choice, Choice::Digest(..)).then_some(&name));
    let fallback = fallback.filter(|_| !survey.can_transfer).map(str::to_owned);
    Ok(Pinned { note, nodes, fallback, failure: None })
}

/// Returns the image that the current definition pins under the same name.
async fn describe_running(
    apps: &Apps<'_>,
    survey: &Survey<'_>,
) -> Result<Option<Details>, Failure> {
    let Some(pin) = survey.current_pin().filter(|_| survey.can_transfer) else {
        return Ok(None);
    };
    let nodes: Vec<NodeId> = survey.found.iter().map(|it| it.node).collect();
    Ok(find_image(apps, &nodes, pin).await?.into_iter().find_map(|it| it.details))
}

/// Has `node` pull a tag, and returns it with its digest.
async fn resolve(apps: &Apps<'_>, node: NodeId, survey: &Survey<'_>) -> Result<String, Refusal> {
    let name = survey.name;
    let instances = apps.handles.instances.as_ref().ok_or(Refusal::NotReady)?;
    let found = instances.find_image(node, name, true).await?;
    // An image that was pushed after its deploy is not a new version.
    let is_running = found.details.as_ref().is_some_and(|it| survey.is_running(it));
    let kept = survey.current_pin().filter(|it| is_running && image::pinned_id(it).is_some());
    match (kept, found.presence) {
        (Some(kept), _) => Ok(kept.to_owned()),
        (None, Presence::Pulled(digest)) => Ok(format!("{name}@{digest}")),
        _ => Err(Refusal::Failed(format!(
            "the engine reports no digest for `{name}`: include the registry in the name"
        ))),
    }
}

/// Returns the answers of the nodes that have an engine. `app status` reports the others.
async fn find_image(apps: &Apps<'_>, nodes: &[NodeId], image: &str) -> Result<Vec<Found>, Failure> {
    let answers = ask_for_image(apps, nodes, image, false).await?;
    Ok(answers.into_iter().filter_map(|(_, it)| it.ok()).collect())
}

async fn ask_for_image(
    apps: &Apps<'_>,
    nodes: &[NodeId],
    image: &str,
    fetches: bool,
) -> Result<Answers, Failure> {
    let mut all = JoinSet::new();
    for &node in nodes {
        let instances = apps.instances()?.clone();
        let image = image.to_owned();
        all.spawn(task::boxed(
            async move { (node, instances.find_image(node, &image, fetches).await) },
        ));
    }
    let mut answers = all.join_all().await;
    answers.sort_by_key(|(node, _)| *node);
    Ok(answers)
}

fn cannot_run(definition: &Definition, node: &str, why: &Refusal) -> Failure {
    let app = &definition.name;
    Failure::refused(format!("`{app}` was not changed, because it cannot run on {node}: {why}"))
}

/// A node that has just failed fetches the image when it returns.
fn first_failure(answers: Answers) -> Option<(NodeId, Refusal)> {
    let mut failures = answers.into_iter().filter_map(|(node, it)| Some((node, it.err()?)));
    failures.find(|(_, why)| matches!(why, Refusal::Failed(_)))
}

/// Explains a choice that the operator may not expect.
fn note(
    survey: &Survey<'_>,
    choice: Choice<'_>,
    obstacle: Option<&str>,
    names: &NodeNames,
) -> Option<String> {
    let name = survey.name;
    let unpinned =
        |why: &str| format!("`{name}` is not pinned, because {why}: keep it equal on all nodes");
    let list = |nodes: Vec<NodeId>| {
        nodes.into_iter().map(|it| names.node(it)).reduce(|all, it| all + ", " + &it)
    };
    match choice {
        Choice::Written if image::is_pinned(name) || survey.found.is_empty() => None,
        Choice::Written => obstacle.map(unpinned),
        Choice::PerMachine => Some(format!(
            "`{name}` is not pinned, because it was built for several kinds of processor: push it to a registry"
        )),
        Choice::Id(node, _) | Choice::Digest(node, _) if obstacle.is_none() => {
            let source = names.node(node);
            let why = if node == survey.me { "the command runs there" } else { "it is the newest" };
            match list(survey.differing(node).collect()) {
                Some(others) => Some(format!(
                    "`{name}` is another image on {others}: the one on {source} is used, because {why}"
                )),
                None => (node != survey.me).then(|| format!("`{name}` is the image on {source}")),
            }
        }
        Choice::Current if survey.found.is_empty() || survey.names_running() => None,
        Choice::Current => Some(match list(survey.holders().map(|it| it.node).collect()) {
            Some(holders) => format!(
                "the image is unchanged, because `{name}` on {holders} is older: to use that, run the command there"
            ),
            None => format!(
                "the image is unchanged, because no node that is up has one named `{name}`: build or pull it on one"
            ),
        }),
        _ => None,
    }
}
