//! Queries about the applications on a running node. They reflect the node's local state,
//! regardless of what the registry contains.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::confinement::Grant;
use quorate_core::apps::record::{Report, View};
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::Gate;
use quorate_core::supervisor::protocol::Met;
use quorate_core::supervisor::zones::endpoints;
use quorate_core::supervisor::zones::promotion::{Options, Outcome};
use quorate_programs::backend::stack::StackError;
use quorate_programs::backend::stack::takeover::Original;
use quorate_replica_host::databases::{Database, NodeContext};
use quorate_replica_host::zones::{ZoneTicket, addresses, promote};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::node::cluster::ClusterError;
use quorate_runtime_tokio::trace;

use crate::local_state::LocalState;
use crate::move_traces;
use crate::timeline::Moves;

/// Handle to the applications of a running node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Apps {
    pub(crate) node: Node,
    pub(crate) streams: Streams,
    pub(crate) local: LocalState,
    pub(crate) node_context: NodeContext,
}

impl Apps {
    /// Returns the status of each application on this node, from local state.
    #[must_use]
    pub fn here(&self) -> BTreeMap<Name, Report> {
        self.local.reports.borrow().clone()
    }

    /// Kills the programs and shuts down, without waiting until their last data is replicated.
    pub fn force_stop(&self) {
        self.local.force.cancel();
    }

    /// Exports a trace for each application that starts on this node or moves to it. Returns at
    /// once if tracing is off.
    pub async fn trace_moves(self, moves: Moves) {
        if let Some(tracer) = trace::tracer() {
            move_traces::export(tracer, self.node.id(), self.local.activations, moves).await;
        }
    }

    /// Returns the permissions of the program that has this access token, while it runs.
    #[must_use]
    pub fn grant(&self, token: &str) -> Option<Arc<Grant>> {
        self.local.tokens.check(token)
    }

    /// Returns this node's open replicas of an application's databases.
    #[must_use]
    pub fn databases(&self, app: &Name) -> Vec<Database> {
        self.local.databases.borrow().get(app).cloned().unwrap_or_default()
    }

    /// Returns this node's replica of one database, even while the application is stopped or is not
    /// placed on this node. Returns `None` if the definition has no database of this name.
    #[must_use]
    pub fn database(&self, definition: &Definition, name: &Name) -> Option<Database> {
        Database::find(&self.node_context, self.databases(&definition.name), definition, name)
    }

    /// Returns the zone endpoints: the addresses at which another zone reaches this zone's nodes
    /// that run applications.
    pub async fn gates(&self, view: &View) -> Vec<Gate> {
        endpoints(view, &addresses(&self.node).await)
    }

    /// Returns how long an application with a zone witness may keep running here without another
    /// renewal, or `None` if it needs no such lease.
    #[must_use]
    pub fn lease(&self, app: &Name) -> Option<Duration> {
        let until = *self.local.zone_leases.borrow().get(app)?;
        Some(Duration::from_micros(until.since_us(self.local.clock.now())))
    }

    /// Queries the zone that issued the zone ticket `pass` about the application.
    ///
    /// # Errors
    ///
    /// The reason why the zone did not respond.
    pub async fn meet(&self, pass: &ZoneTicket) -> Result<Met, String> {
        pass.meet(&self.streams).await.map_err(|error| error.to_string())
    }

    /// Finds the plain Compose project on this machine whose data the stack `definition` is to take over.
    ///
    /// # Errors
    ///
    /// Fails if the engine has nothing of it.
    #[doc(hidden)]
    pub async fn find_original(
        &self,
        definition: &Definition,
        project: &quorate_stack::Project,
        directory: &std::path::Path,
    ) -> Result<Original, StackError> {
        self.local.provisions.instance(definition)?.find_original(project, directory).await
    }
}

/// Makes this node's zone the primary of application `name`, or unless `is_confirmed` previews that.
/// With `lossless`, refuses any method that can lose commits. `apps` is `None` on a node that runs
/// no applications.
///
/// # Errors
///
/// Fails if the node stops.
pub async fn promote_zone(
    node: &Node,
    apps: Option<&Apps>,
    name: &Name,
    is_confirmed: bool,
    lossless: bool,
) -> Result<Outcome, ClusterError> {
    let lease_expired = apps.and_then(|apps| apps.lease(name)).is_some_and(|left| left.is_zero());
    let options = Options { is_confirmed, lossless, can_probe: apps.is_some(), lease_expired };
    promote(node, apps.map(|apps| &apps.streams), name, options).await
}
