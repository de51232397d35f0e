//! Zones on this node ([`quorate_core::apps::zone`]). The node exchanges messages with other
//! clusters about which zone is an application's primary, and replicates the databases of
//! applications for which this zone is a standby.
//!
//! - `copies`: the standby replicas of one application, and the report about them.
//! - `file`: one standby replica, stored at the path where the program expects its database.
//! - `follower`: fetches changes from the primary zone.
//! - `inquiry`: finds out which zone is the primary after this node was down.
//! - `owner`: finds a node of the primary zone that can prove its database state.
//! - `parting`: hands the last changes to the standby zones when a node shuts down gracefully.
//! - `server`: serves requests from other zones.
//! - `protocol`: the protocol between zones, which uses its own streams.
//! - `witness`: leases and elections, if a zone witness arbitrates.
//!
//! Two nodes of a standby zone replicate: the first two live nodes in the application's placement
//! table. Each has its own replica, so one of them may be lost.

mod copies;
mod file;
mod follower;
mod handover;
mod inquiry;
mod owner;
mod protocol;
mod server;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::agent::Command;
use quorate_core::apps::record::{App, View};
use quorate_core::apps::words::{Id, Name};
use quorate_core::apps::zone::{Gate, MAX_GATES, Zone, ZoneAnnouncement};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::streams::Streams;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::databases::{Database, NodeContext};
use crate::presence::EphemeralKeys;
use crate::registry::Registry;
use handover::ShutdownHandover;
pub use owner::STOPPED_THERE;
pub(crate) use owner::probe_owner;
pub use protocol::{Met, VOID_TICKET, ZoneTicket};
pub(crate) use witness::LeaseTrackers;

/// Number of nodes in a standby zone that replicate the primary zone's databases.
const FOLLOWERS: usize = 2;
/// Interval between heartbeats between zones.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum attempts to update a zone record when concurrent writes conflict.
const TRIES: usize = 5;
/// The subdirectory of an application's directory that marks its databases as standby replicas.
const DIR: &str = "zone";

/// This node's role for an application that several zones share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZoneRole {
    Nothing,
    /// The node announces to other zones that this zone is the primary.
    Speaks,
    /// The node replicates the databases. The first follower also sends this zone's announcements.
    Follows {
        first: bool,
    },
}

/// The state of an application that this node's zone tasks act on.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ZoneAppState {
    app: App,
    role: ZoneRole,
    /// The live nodes that run applications.
    up: BTreeSet<NodeId>,
    /// Whether this node takes part in the zone witness protocol, because the program may run here
    /// or the node is a zone endpoint.
    tracks_lease: bool,
}

/// All of this node's zone tasks.
#[derive(Debug)]
pub(crate) struct Zones {
    pub(crate) context: ZoneContext,
    known: BTreeMap<Name, watch::Sender<ZoneAppState>>,
    _server: AbortOnDropHandle<()>,
}

/// State shared by this node's zone tasks. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ZoneContext {
    node_context: NodeContext,
    streams: Streams,
    notes: EphemeralKeys,
    /// Applications whose databases on this node are standby replicas, which no program may open.
    standby_apps: watch::Sender<BTreeSet<Name>>,
    /// Sends commands to the agent, to wake it up.
    tell: mpsc::Sender<Command>,
    /// Applications for which this node has confirmed which zone is currently the primary.
    confirmed: watch::Sender<BTreeSet<Name>>,
    handover: ShutdownHandover,
    pub(crate) leases: LeaseTrackers,
}

impl Zones {
    pub(crate) fn new(
        node_context: NodeContext,
        notes: EphemeralKeys,
        command_tx: mpsc::Sender<Command>,
        databases: watch::Receiver<BTreeMap<Name, Vec<Database>>>,
    ) -> Zones {
        let streams = Streams::new(node_context.identity.clone(), node_context.rooms.clone());
        let apps = watch::Sender::new(standby_apps_on_disk(&node_context));
        let (confirmed, parting) = (watch::Sender::default(), ShutdownHandover::default());
        let context = ZoneContext {
            node_context,
            streams,
            notes,
            standby_apps: apps,
            tell: command_tx,
            confirmed,
            handover: parting,
            leases: LeaseTrackers::new(),
        };
        let server = tokio::spawn(server::serve(context.clone(), databases));
        Zones { context, known: BTreeMap::new(), _server: AbortOnDropHandle::new(server) }
    }

    /// Returns whether an application's databases on this node are standby replicas of another
    /// zone's.
    pub(crate) fn is_standby(&self, app: &Name) -> bool {
        self.context.standby_apps.borrow().contains(app)
    }

    /// Reconciles the zone tasks with `view`. `open` reports whether this node has an application's
    /// databases open for its own zone, and `runs` whether it runs the application's program.
    pub(crate) fn reconcile(
        &mut self,
        view: &View,
        open: impl Fn(&Name) -> bool,
        runs: impl Fn(&Name) -> bool,
    ) {
        let is_removed = |name: &Name| !view.apps().any(|(known, _)| known == name);
        self.known.retain(|name, _| !is_removed(name));
        self.context.leases.retain(|name| !is_removed(name));
        let me = self.context.node_context.node.id();
        for (name, app) in view.apps() {
            if app.zone.is_none() && !self.is_standby(name) && !self.known.contains_key(name) {
                continue;
            }
            let part = self.role(view, name, app, open(name));
            if let ZoneRole::Follows { .. } = part {
                let hold = |apps: &mut BTreeSet<Name>| apps.insert(name.clone());
                self.context.standby_apps.send_if_modified(hold);
            }
            let up: BTreeSet<NodeId> =
                view.nodes().into_iter().filter(|node| view.is_up(*node)).collect();
            let runs = runs(name);
            self.context.leases.with(name, |lease, now| lease.align(app.zone.as_ref(), runs, now));
            let is_gate = up.iter().take(MAX_GATES).any(|node| *node == me);
            let keeps_vigil = runs || is_gate || view.table(name).contains(&Id(me));
            let now = ZoneAppState { app: app.clone(), role: part, up, tracks_lease: keeps_vigil };
            match self.known.get(name) {
                Some(known) => drop(known.send_if_modified(|known| {
                    let changed = *known != now;
                    *known = now;
                    changed
                })),
                None => {
                    let (sender, known) = watch::channel(now);
                    self.known.insert(name.clone(), sender);
                    tokio::spawn(witness::run(self.context.clone(), name.clone(), known.clone()));
                    tokio::spawn(follower::run(self.context.clone(), name.clone(), known));
                }
            }
        }
    }

    /// Hands the last changes to the standby zones during a graceful shutdown, after this node's
    /// programs have exited.
    pub(crate) async fn leave(&self, view: &View) {
        let me = self.context.node_context.node.id();
        let is_at_work = |name: &Name| {
            view.reports(name).any(|(node, report)| node != me && report.is_at_work())
        };
        let ours = |app: &App| app.zone.as_ref().is_some_and(Zone::owns);
        let left = view.apps().filter(|(name, app)| ours(app) && !is_at_work(name));
        self.context.handover.leave(left.map(|(name, _)| name.clone()).collect()).await;
    }

    fn role(&self, view: &View, name: &Name, app: &App, is_open: bool) -> ZoneRole {
        let mut live = view.table(name).iter().filter(|id| view.is_up(id.0));
        let position = live.position(|id| id.0 == self.context.node_context.node.id());
        match (&app.zone, position) {
            (Some(zone), Some(0)) if zone.owns() => ZoneRole::Speaks,
            // A program that is still stopping keeps the databases open.
            (Some(zone), Some(position)) if !zone.owns() && !is_open && position < FOLLOWERS => {
                ZoneRole::Follows { first: position == 0 }
            }
            _ => ZoneRole::Nothing,
        }
    }
}

/// Returns the applications whose databases were standby replicas when the node last ran.
fn standby_apps_on_disk(node_context: &NodeContext) -> BTreeSet<Name> {
    let folders = fs::read_dir(&node_context.folder).into_iter().flatten().flatten();
    let standby = folders.filter(|folder| folder.path().join(DIR).is_dir());
    standby.filter_map(|folder| folder.file_name().to_str()?.parse().ok()).collect()
}

impl ZoneContext {
    fn folder(&self, app: &Name) -> PathBuf {
        self.node_context.folder.join(app.as_str()).join(DIR)
    }

    fn registry(&self) -> Registry {
        Registry::new(self.node_context.node.cluster())
    }

    /// Returns this zone's endpoints, as known to this node.
    async fn gates(&self, up: &BTreeSet<NodeId>) -> Vec<Gate> {
        gates(&self.node_context.node, up).await
    }

    /// Records another zone's announcement in the registry if it changes anything. Returns the
    /// resulting zone record.
    async fn record_announcement(
        &self,
        name: &Name,
        zone: &Zone,
        announcement: &ZoneAnnouncement,
    ) -> Result<Zone, String> {
        let mut updated = zone.clone();
        if !updated.hear(announcement) {
            return Ok(updated);
        }
        self.change(name, |zone| zone.hear(announcement)).await.map(|(zone, _)| zone)
    }

    /// Reads the zone record linearizably, applies `change`, and writes it back. Returns the new
    /// record and the result of `change`.
    async fn change<T>(
        &self,
        name: &Name,
        change: impl Fn(&mut Zone) -> T,
    ) -> Result<(Zone, T), String> {
        for _ in 0..TRIES {
            let read = self.registry().app(name).await.map_err(|error| error.to_string())?;
            let (Some(mut app), previous, _) = read else { break };
            let Some(zone) = &mut app.zone else { break };
            let before = zone.clone();
            let result = change(zone);
            let updated = zone.clone();
            if updated == before || self.registry().put_app(&app, previous).await.is_ok() {
                return Ok((updated, result));
            }
        }
        Err("cannot record another zone's announcement in the registry".to_owned())
    }
}

/// Returns the zone endpoints: the addresses of the nodes in `up`, which run applications.
pub(crate) async fn gates(node: &quorate_runtime_tokio::Node, up: &BTreeSet<NodeId>) -> Vec<Gate> {
    let contacts = node.contacts().await.unwrap_or_default();
    let own = node.address().map(|address| (node.id(), address.to_owned()));
    let others = contacts.into_iter().map(|contact| (contact.node, contact.address));
    let all: BTreeMap<NodeId, String> = others.chain(own).collect();
    let live = all.into_iter().filter(|(node, _)| up.contains(node));
    live.take(MAX_GATES).map(|(node, address)| Gate { node: Id(node), address }).collect()
}

/// The former name of [`ZoneTicket`].
#[deprecated(note = "renamed to `ZoneTicket`")]
pub type Pass = ZoneTicket;
