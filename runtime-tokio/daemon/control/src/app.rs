//! What the operations on applications share: definitions, status and per-node scheduling settings. They
//! only read and write the cluster's registry; each node then reconciles itself with the registry.

mod actions;
pub(crate) mod artifacts;
mod checks;
pub(crate) mod deployment;
pub(crate) mod env_files;
pub(crate) mod health;
mod holds;
pub(crate) mod nodes;
pub(crate) mod overview;
pub(crate) mod remote_restore;
mod replicas;
pub(crate) mod restore;
pub(crate) mod restoring;
mod ring;
pub(crate) mod secrets;
pub(crate) mod stacks;
pub(crate) mod status;
mod stops;
pub(crate) mod swapping;
mod usage;
pub(crate) mod volumes;

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::apps::record::{App, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::{Error, Refusal, ShortIds, lifecycle};
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::time::{Instant, sleep};

use super::declaration::Context;
use super::handles::NodeHandles;
use super::names;
use super::nodes::resolve_target;
use super::protocol::Failure;
use super::refusals::{failure, procedure_failure, refusal};
pub(crate) use checks::examine;
use status::NodeNames;

/// Maximum number of attempts at a registry update that conflicts with concurrent writes.
pub(crate) const MAX_ATTEMPTS: usize = 5;
/// Maximum time a command waits for a requested change to finish. The change continues in the
/// background afterwards.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long such a command waits for the cluster to have a leader again.
pub(crate) const ELECTION_WAIT: Duration = Duration::from_secs(15);
/// Initial and maximum interval between polls for the completion of a change.
pub(crate) const POLL_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_secs(1));

pub(crate) async fn requested(
    handles: &NodeHandles,
    node: Option<String>,
) -> Result<Option<NodeId>, Failure> {
    let Some(node) = node else { return Ok(None) };
    resolve_target(&handles.node, &node).await.map(Some)
}

pub(crate) async fn node_names(handles: &NodeHandles) -> Result<NodeNames, Failure> {
    names::all(&handles.node).await.map(NodeNames)
}

/// The applications of a node's cluster, for one request.
pub(crate) struct Apps<'a> {
    pub(crate) handles: &'a NodeHandles,
    pub(crate) registry: Registry,
}

impl<'a> Apps<'a> {
    pub(crate) fn new(Context { handles, timeout }: Context<'a>) -> Apps<'a> {
        Apps { handles, registry: Registry::new(handles.node.cluster().with_timeout(timeout)) }
    }

    pub(crate) fn failed(&self, subject: &str, error: &ClusterError) -> Failure {
        failure(self.handles.node.id(), subject, None, error)
    }

    pub(crate) fn procedure_failed(&self, name: &Name, error: Error<Failure>) -> Failure {
        procedure_failure(self.handles.node.id(), name, error, &ShortIds)
    }

    pub(crate) async fn check_not_restoring(&self, name: &Name) -> Result<(), Failure> {
        let checked = lifecycle::check_not_restoring(&self.registry, name).await;
        checked.map_err(|error| self.procedure_failed(name, error))
    }

    pub(crate) async fn view(&self) -> Result<View, Failure> {
        let view = self.registry.view().await;
        view.map_err(|error| self.failed("the applications", &error))
    }

    /// Reads the view while waiting for a change to take effect. An election does not end the wait.
    pub(crate) async fn view_after_change(&self) -> Result<View, Failure> {
        let until = Instant::now() + ELECTION_WAIT;
        loop {
            match self.view().await {
                Ok(view) => return Ok(view),
                Err(_) if Instant::now() < until => sleep(POLL_INTERVAL.1).await,
                Err(why) => {
                    let message = format!("the change was made, but its effect is unknown: {why}");
                    return Err(Failure { message, ..why });
                }
            }
        }
    }

    /// Updates an application with a read-modify-write, retrying on a concurrent write.
    pub(crate) async fn write(
        &self,
        name: &Name,
        mut next: impl FnMut(Option<App>, u64) -> Result<App, Failure>,
    ) -> Result<(), Failure> {
        let next = |existing, revision| next(existing, revision).map_err(Error::Host);
        let written = self.registry.replace_app(name, next).await;
        written.map(drop).map_err(|error| self.procedure_failed(name, error))
    }

    /// Waits for the condition `so` to become false, until no stop has made progress for `WAIT_MAX`.
    /// Returns whether it is still true.
    pub(crate) async fn wait_while(&self, so: impl Fn(&View) -> bool) -> Result<bool, Failure> {
        let (mut pause, longest) = POLL_INTERVAL;
        let mut until = Instant::now() + WAIT_MAX;
        let mut progress = String::new();
        loop {
            let view = self.view_after_change().await?;
            if !so(&view) {
                return Ok(false);
            }
            if std::mem::replace(&mut progress, stops::progress(&view)) != progress {
                until = Instant::now() + WAIT_MAX;
            }
            if until <= Instant::now() {
                return Ok(true);
            }
            sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
    }
}

pub(crate) fn too_new(name: &Name) -> Failure {
    refusal(name, &Refusal::TooNew, &ShortIds)
}

pub(crate) fn missing(name: &Name) -> Failure {
    refusal(name, &Refusal::Missing, &ShortIds)
}
