//! Decides whether data that is already on this node may become a stack's.

use quorate_apps::definition::Definition;
use quorate_apps::deploy::{Kind, awaits_first_version};
use quorate_apps::record::{App, Moved, View};
use quorate_apps::stack::Stack;
use quorate_apps::words::{Id, Name};
use quorate_cluster::client::Connection;

use crate::{Error, Refusal, Registry};

/// Returns the stack `name` if it is stopped and has never served, so that no client has written to it.
#[must_use]
pub fn unproven_stack<'a>(view: &'a View, name: &Name) -> Option<&'a Stack> {
    let is_unproven = view.deploys(name).all(|it| it.kind == Kind::Deploy && !it.was_ready);
    view.app(name).filter(|it| it.stopped && is_unproven)?.definition.stack.as_ref()
}

/// Refuses to copy a Compose project's data over a stack's own. `is_retry` is set if that stack is
/// [unproven](unproven_stack), and came from a take-over itself.
pub fn check_take_over(
    view: &View,
    definition: &Definition,
    is_retry: bool,
) -> Result<(), Refusal> {
    let name = &definition.name;
    // A stack that was removed or restored has data too.
    let has_replicas = definition.volume_image().is_some_and(|it| view.synced(name, it).is_some());
    let has_data = has_replicas || view.app(name).is_some_and(|it| !it.stopped);
    if has_data && !is_retry { Err(Refusal::HasOwnData) } else { Ok(()) }
}

/// Makes a stack begin on this node if a newly replicated path has files here, because only the node that runs
/// it can copy them. `occupied` has the place and the path of each host directory with files.
pub async fn keep_near_files<C: Connection, E>(
    registry: &Registry<C>,
    view: &View,
    definition: &Definition,
    occupied: &[(&str, &str)],
) -> Result<(), Error<E>> {
    let name = &definition.name;
    let here = registry.cluster().me();
    let app = view.app(name).filter(|_| !awaits_first_version(view, name));
    let known = app.and_then(|it| it.definition.stack.as_ref());
    let is_new = |place: &str| known.is_none_or(|stack| stack.data.iter().all(|it| it != place));
    let Some((_, path)) = occupied.iter().find(|(place, _)| is_new(place)) else { return Ok(()) };
    if app.is_none() {
        let begin_here = |_, at| {
            let moved = Some(Moved { to: Id(here), at });
            Ok(App { definition: definition.clone(), build: at, stopped: true, moved, zone: None })
        };
        return registry.replace_app(name, begin_here).await.map(drop);
    }
    if view.reports(name).any(|(node, it)| node != here && it.is_at_work()) {
        return Err(Refusal::FilesAreElsewhere { path: (*path).into(), here }.into());
    }
    Ok(())
}
