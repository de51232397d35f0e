//! The status of all applications for monitoring.

use std::collections::BTreeMap;

use quorate_app_host::logs::Logs;
use quorate_app_host::registry::Registry;
use quorate_core::apps::placement::timeline::Totals;

use super::status::unreadable_app_status;
use super::{health, node_names, nodes, restoring};
use crate::handles::NodeHandles;
use crate::protocol::app::{AppDoc, CopyState, DatabaseDoc, NodeDoc};

/// The applications and their nodes according to this node's replica of the registry.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Overview {
    /// Whether this node knows of a cluster leader. If not, the rest may be out of date.
    pub is_current: bool,
    /// Each application's status, and what this node has counted for it since the node started.
    pub apps: Vec<(AppDoc, Totals)>,
    pub nodes: Vec<NodeDoc>,
    /// The aliases of nodes, by id.
    pub aliases: BTreeMap<String, String>,
    /// Whether any application is replicated to or from another zone.
    pub has_zones: bool,
}

impl Overview {
    /// Reads the overview, which needs no quorum. It is empty for a secondary store, and for a node
    /// that is not in a cluster.
    pub async fn read(handles: &NodeHandles) -> Overview {
        let Some(moves) = handles.logs.as_ref().map(Logs::moves) else {
            return Overview::default();
        };
        let cluster = handles.node.cluster();
        let Ok(view) = Registry::new(cluster.clone()).heard().await else {
            return Overview::default();
        };
        let names = node_names(handles).await.unwrap_or_default();
        let members = health::Members::of(handles).await;
        let mut apps = Vec::new();
        for (name, app) in view.apps() {
            let mut doc = health::assess(&view, &names, &members, (name, app));
            restoring::annotate(&cluster, &view, &mut doc).await;
            doc.moves = moves.of(name);
            apps.push((crate::redaction::filter(doc), moves.totals(name)));
        }
        let newer = view.unread().filter(|name| view.app(name).is_none());
        apps.extend(newer.map(|name| (unreadable_app_status(name), Totals::default())));
        let is_current = cluster.status().await.is_ok_and(|status| status.has_leader());
        let has_zones = view.apps().any(|(_, app)| app.zone.is_some());
        let nodes = nodes::documents(&view, &members);
        Overview { is_current, apps, nodes, aliases: names.0, has_zones }
    }

    /// Returns the number of a database's replicas that are in sync and on a node that is up.
    #[must_use]
    pub fn in_sync(&self, database: &DatabaseDoc) -> u64 {
        let is_up = |id: &str| self.nodes.iter().any(|node| node.node == id && node.up);
        database.copies.iter().filter(|it| it.state != CopyState::Behind && is_up(&it.node)).count()
            as u64
    }
}
