//! Finds other stacks that want one of a project's names, or that it reaches through a network.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;
use quorate_stack::Project;

use super::Provisions;
use crate::registry::Registry;

/// Why two stacks cannot both be as they are. Each variant has the other stack, and the name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Conflict {
    #[error(
        "the stack `{0}` also has a container called `{1}`: change one `container_name`, or keep them \
         on different nodes with `place: {{apart_from: [{0}]}}` in `x-quorate`"
    )]
    ContainerName(Name, String),
    #[error(
        "the stack `{0}` also has a network called `{1}`: change one `name`, or keep them on different \
         nodes with `place: {{apart_from: [{0}]}}` in `x-quorate`"
    )]
    NetworkName(Name, String),
    #[error(
        "the stack `{0}` also uses the network `{1}`, which does not reach from one node to another: \
         make them one project with `include`, or keep them together with `place: {{beside: [{0}]}}` \
         in `x-quorate`"
    )]
    Linked(Name, String),
}

/// The names on the engine that a project has or uses.
struct Names {
    containers: Vec<String>,
    networks: Vec<String>,
    /// Its own networks, and the external ones.
    joined: Vec<String>,
}

impl Names {
    fn of(project: &Project) -> Names {
        let networks: Vec<String> = project.network_names().into_values().collect();
        Names {
            containers: project.container_names().into_values().collect(),
            joined: [networks.clone(), project.external_networks()].concat(),
            networks,
        }
    }
}

fn shared(one: &[String], other: &[String]) -> Option<String> {
    one.iter().find(|it| other.contains(it)).cloned()
}

/// Compares a stack with all others whose projects this node can read now.
pub(crate) async fn check(
    provisions: &Provisions,
    definition: &Definition,
    project: &Project,
) -> Result<(), Conflict> {
    let own = Names::of(project);
    if own.containers.is_empty() && own.joined.is_empty() {
        return Ok(());
    }
    let Ok(view) = Registry::new(provisions.node.cluster()).heard().await else { return Ok(()) };

    for (name, app) in view.apps().filter(|(name, _)| **name != definition.name) {
        let Some(stack) = &app.definition.stack else { continue };
        let (mine, theirs) = (&definition.place, &app.definition.place);
        if mine.apart_from.contains(name) || theirs.apart_from.contains(&definition.name) {
            continue;
        }
        let Ok(other) = provisions.open_project(stack).await else { continue };
        let other = Names::of(&other);
        if let Some(container) = shared(&own.containers, &other.containers) {
            return Err(Conflict::ContainerName(name.clone(), container));
        }
        if let Some(network) = shared(&own.networks, &other.networks) {
            return Err(Conflict::NetworkName(name.clone(), network));
        }

        let are_together = view.nodes().len() == 1
            || mine.beside.iter().any(|it| it == name || theirs.beside.contains(it))
            || theirs.beside.contains(&definition.name);
        if let Some(network) = shared(&own.joined, &other.joined).filter(|_| !are_together) {
            return Err(Conflict::Linked(name.clone(), network));
        }
    }
    Ok(())
}
