//! `app start`, `app restart`, `app move` and `app stop`. Each changes the application's record, on which the
//! supervisors then act.

use quorate_apps::record::{App, Moved};
use quorate_apps::values::{Id, Name};
use quorate_apps::zone::Zone;
use quorate_cluster::client::Connection;
use quorate_cluster::cluster::Read;
use quorate_machine::NodeId;

use crate::restore_marker::is_marked;
use crate::{Error, Refusal, Registry};

/// What an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Let a stopped application run.
    Start,
    /// Replace the running programs, or start a stopped application.
    Restart,
    /// Place the application on this node.
    Move(NodeId),
    /// Stop the programs, and keep the data.
    Stop,
}

/// Refuses while a restore is unfinished. The supervisors check that too, but this tells the operator at once.
pub async fn check_not_restoring<C: Connection, E>(
    registry: &Registry<C>,
    name: &Name,
) -> Result<(), Error<E>> {
    match is_marked(registry.cluster(), name, Read::Linearizable).await? {
        true => Err(Refusal::RestoreIsUnfinished.into()),
        false => Ok(()),
    }
}

/// Performs `action`. Returns whether the application was stopped before.
pub async fn perform<C: Connection, E>(
    registry: &Registry<C>,
    name: &Name,
    action: Action,
) -> Result<bool, Error<E>> {
    if matches!(action, Action::Start | Action::Restart) {
        check_not_restoring(registry, name).await?;
        crate::start::admit(registry, name).await?;
    }
    let mut was_stopped = false;
    let next = |existing: Option<App>, revision| {
        let app = existing.ok_or(Refusal::Missing)?;
        if action == Action::Stop && app.zone.as_ref().is_some_and(|zone| !zone.owns()) {
            return Err(Refusal::CannotStopOtherZone.into());
        }
        if app.zone.as_ref().is_some_and(Zone::is_witness) {
            return Err(Refusal::OnlyWitness.into());
        }
        was_stopped = app.stopped;
        Ok(match action {
            Action::Start => App { stopped: false, ..app },
            Action::Restart => App { stopped: false, build: revision, ..app },
            Action::Move(node) => App { moved: Some(Moved { to: Id(node), at: revision }), ..app },
            Action::Stop => App { stopped: true, ..app },
        })
    };
    registry.replace_app(name, next).await?;
    Ok(was_stopped)
}

/// Replaces the running programs on a node's own behalf. Unlike an operator, it starts nothing that was stopped.
pub async fn restart_if_running<C: Connection, E>(
    registry: &Registry<C>,
    name: &Name,
) -> Result<(), Error<E>> {
    let next = |existing: Option<App>, revision| {
        Ok(App { build: revision, ..existing.ok_or(Refusal::Missing)? })
    };
    registry.replace_app(name, next).await.map(drop)
}
