//! Decides whether data that is already on this node may become a stack's.

use quorate_apps::definition::Definition;
use quorate_apps::deploy::Kind;
use quorate_apps::record::{App, Moved, View};
use quorate_apps::stack::Stack;
use quorate_apps::values::Name;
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

/// Makes a stack that does not run begin on the node whose files its deploy copies.
pub async fn begin_near_files<C: Connection, E>(
    registry: &Registry<C>,
    view: &View,
    definition: &Definition,
    deploy: u64,
) -> Result<(), Error<E>> {
    let name = &definition.name;
    let data = definition.stack.iter().flat_map(|it| &it.plan).flat_map(|it| it.data.values());
    let mut copies = data.filter_map(|it| it.copy.as_ref());
    let source = copies.find_map(|it| it.node.filter(|_| [0, deploy].contains(&it.deploy)));
    let Some(to) = source.filter(|_| view.app(name).is_none_or(|it| it.stopped)) else {
        return Ok(());
    };

    let begin_there = |app: Option<App>, at| {
        let new = || App {
            definition: definition.clone(),
            build: at,
            stopped: true,
            moved: None,
            zone: None,
        };
        Ok(App { moved: Some(Moved { to, at }), ..app.unwrap_or_else(new) })
    };
    registry.replace_app(name, begin_there).await.map(drop)
}
