//! The stores of a whole node. With them, the cluster runs inside the main store's node and its
//! messages travel over the mesh, as in production.

use quorate_core::cluster::Cluster;
use quorate_core::identity::verify;
use quorate_core::machine::{Effect, Effects, Input, Machine, Through, Time, on_effect};
use quorate_core::node::{Command, Contact};
use quorate_core::store::Founding;

use super::{Fx, Node, NodeEvent, NodeMessage, NodeRecord, Work};
use crate::node::sites::Sites;
use crate::server::{Event, MAIN, Request, Server};

/// Returns the host of a node's stores, if it has any. The first node of each zone founds its mesh.
pub(super) fn server(sites: &Sites, node: usize) -> Option<Server> {
    let (key, members) = (sites.keys.get(node)?.clone(), sites.members(sites.zone_of(node)));
    let mesh = Founding { founder: sites.id(members.start), nonce: [1; 16] };
    let others = members.filter(|other| *other != node).map(|other| sites.id(other));
    let seeds = others.map(|node| Contact { node, address: format!("node-{node:?}") });
    Some(Server::new(key, verify, mesh, seeds.collect()))
}

/// Converts an input for the cluster into one for the host that contains it.
pub(super) fn for_cluster(input: Input<Cluster>) -> Input<Server> {
    match input {
        Input::Start => Input::Start,
        Input::Tick => Input::Tick,
        Input::Link { peer, up } => Input::Link { peer, up },
        Input::Command(command) => Input::Command(Request::Node(MAIN, Command::Cluster(command))),
        Input::Message { .. } => unreachable!("the cluster's messages travel over the mesh"),
    }
}

impl Node {
    pub(in crate::node) fn cluster(&self) -> &Cluster {
        self.stores.as_deref().and_then(Server::cluster).unwrap_or(&self.cluster)
    }

    /// Returns the deadline of the cluster, or of the host that contains it.
    pub(super) fn cluster_deadline(&self) -> Option<Time> {
        self.stores.as_deref().map_or_else(|| self.cluster.deadline(), Server::deadline)
    }

    pub(super) fn step_stores(&mut self, input: Input<Server>, fx: Fx<'_>) {
        if self.is_shut_down() {
            return;
        }
        let cx = self.child_cx();
        let server = self.stores.as_mut().expect("the node has stores");
        let mut fx: Through<'_, Node, Server> = Through {
            fx,
            message: |packet| NodeMessage::Stores(Box::new(packet)),
            record: |record| NodeRecord::Stores(Box::new(record)),
            event: |event| NodeEvent::Stores(Box::new(event)),
        };
        // The cluster's events go to the node, and all others to the system.
        let route = |effect: Effect<Server>| match effect {
            Effect::Emit { event: Event::Cluster(event), .. } => {
                self.work.push_back(Work::Cluster(event));
            }
            Effect::Emit { event, .. } => fx.emit(event),
            other => other.apply(&mut fx),
        };
        server.handle(cx, input, &mut on_effect(route));
    }
}
