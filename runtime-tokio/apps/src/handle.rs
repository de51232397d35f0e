//! Queries about the applications on a running node. They reflect the node's local state,
//! regardless of what the registry contains.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{Report, View};
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::promotion::Owner;
use quorate_core::apps::zone::{Gate, Zone};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;
use tokio::sync::watch;

use crate::databases::{Database, NodeContext};
use crate::zones::{self, LeaseTrackers, Met, ZoneTicket};

/// Handle to the applications of a running node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Apps {
    pub(crate) node: Node,
    pub(crate) streams: Streams,
    pub(crate) here: watch::Receiver<BTreeMap<Name, Report>>,
    pub(crate) databases: watch::Receiver<BTreeMap<Name, Vec<Database>>>,
    pub(crate) node_context: NodeContext,
    pub(crate) zone_leases: LeaseTrackers,
}

impl Apps {
    /// Returns the status of each application on this node, from local state.
    #[must_use]
    pub fn here(&self) -> BTreeMap<Name, Report> {
        self.here.borrow().clone()
    }

    /// Returns this node's open replicas of an application's databases.
    #[must_use]
    pub fn databases(&self, app: &Name) -> Vec<Database> {
        self.databases.borrow().get(app).cloned().unwrap_or_default()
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
        let up = view.nodes().into_iter().filter(|node| view.is_up(*node)).collect();
        zones::gates(&self.node, &up).await
    }

    /// Returns how long an application with a zone witness may keep running here without another
    /// renewal, or `None` if it needs no such lease.
    #[must_use]
    pub fn lease(&self, app: &Name) -> Option<Duration> {
        self.zone_leases.remaining(app)
    }

    /// Queries the application's primary zone about whether it can hand the application over now.
    pub async fn probe_owner(&self, name: &Name, zone: &Zone) -> Owner {
        zones::probe_owner(&self.streams, name, zone).await
    }

    /// Queries the zone that issued the zone ticket `pass` about the application.
    ///
    /// # Errors
    ///
    /// The reason why the zone did not respond.
    pub async fn meet(&self, pass: &ZoneTicket) -> Result<Met, String> {
        pass.meet(&self.streams).await
    }
}
