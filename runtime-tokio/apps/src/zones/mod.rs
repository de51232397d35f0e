//! Zones on this node ([`quorate_core::apps::zone`]): it tells other clusters whose an application is, hears it from them, and copies
//! the databases of those that are another's.
//!
//! - `copies`: the copied files of one application, and the report about them.
//! - `file`: a database that is copied, at the place where the program would have it.
//! - `follower`: brings what the owner has.
//! - `inquiry`: whose it is by now, where this node was away.
//! - `owner`: finds a node of the owner that can prove what it has.
//! - `parting`: what a node that stops in order leaves to those who follow.
//! - `server`: answers other zones.
//! - `speech`: what they say to each other, on streams of their own.
//! - `witness`: leases and elections, where a third place has a say.
//!
//! Two nodes of a zone follow, the first of the application's table that are there. Each has a copy of its own, so one may be lost.

mod copies;
mod file;
mod follower;
mod inquiry;
mod owner;
mod parting;
mod server;
mod speech;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::agent::Command;
use quorate_core::apps::record::{App, View};
use quorate_core::apps::words::{Id, Name};
use quorate_core::apps::zone::{Gate, MAX_GATES, Said, Zone};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::streams::Streams;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::databases::{Database, House};
use crate::presence::Notes;
use crate::registry::Registry;
pub use owner::STOPPED_THERE;
pub(crate) use owner::probe_owner;
use parting::Parting;
pub use speech::{Met, Pass, VOID_TICKET};
pub(crate) use witness::Vigils;

/// So many nodes of a zone copy the databases of another.
const FOLLOWERS: usize = 2;
/// Zones speak to each other this often.
const SPEAK: Duration = Duration::from_secs(1);
/// What a zone says is written down; if others write in between, so often.
const TRIES: usize = 5;
/// The folder of an application in which it stands that its databases are copies.
const DIR: &str = "zone";

/// What this node has to do for an application that several zones know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Nothing,
    /// It tells other zones whose the application is.
    Speaks,
    /// It copies the databases. The first also speaks for this zone.
    Follows {
        first: bool,
    },
}

/// What is known of it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    app: App,
    part: Part,
    /// The nodes that run applications.
    up: BTreeSet<NodeId>,
    /// It does what a witness asks of this zone: the program may run here, or other zones reach this node.
    keeps_vigil: bool,
}

/// All that this node does about zones.
#[derive(Debug)]
pub(crate) struct Zones {
    pub(crate) desk: Desk,
    known: BTreeMap<Name, watch::Sender<Known>>,
    _server: AbortOnDropHandle<()>,
}

/// What it is done with. Clones are the same.
#[derive(Clone, Debug)]
pub(crate) struct Desk {
    house: House,
    streams: Streams,
    notes: Notes,
    /// Applications whose databases are copies here, so that no program may have them.
    held: watch::Sender<BTreeSet<Name>>,
    /// Wakes whoever looks at what runs here.
    tell: mpsc::Sender<Command>,
    /// Applications of which this node knows whose they are by now.
    sure: watch::Sender<BTreeSet<Name>>,
    parting: Parting,
    pub(crate) vigils: Vigils,
}

impl Zones {
    pub(crate) fn new(
        house: House,
        notes: Notes,
        tell: mpsc::Sender<Command>,
        databases: watch::Receiver<BTreeMap<Name, Vec<Database>>>,
    ) -> Zones {
        let streams = Streams::new(house.identity.clone(), house.rooms.clone());
        let held = watch::Sender::new(left_behind(&house));
        let (sure, parting) = (watch::Sender::default(), Parting::default());
        let desk = Desk { house, streams, notes, held, tell, sure, parting, vigils: Vigils::new() };
        let server = tokio::spawn(server::serve(desk.clone(), databases));
        Zones { desk, known: BTreeMap::new(), _server: AbortOnDropHandle::new(server) }
    }

    /// Whether the databases of an application are copies of another zone's here.
    pub(crate) fn holds(&self, app: &Name) -> bool {
        self.desk.held.borrow().contains(app)
    }

    /// Takes up what is to be done; `open` are applications whose databases this node has for itself, and `runs` those whose
    /// program it has.
    pub(crate) fn align(
        &mut self,
        view: &View,
        open: impl Fn(&Name) -> bool,
        runs: impl Fn(&Name) -> bool,
    ) {
        let gone = |name: &Name| !view.apps().any(|(known, _)| known == name);
        self.known.retain(|name, _| !gone(name));
        self.desk.vigils.retain(|name| !gone(name));
        let me = self.desk.house.node.id();
        for (name, app) in view.apps() {
            if app.zone.is_none() && !self.holds(name) && !self.known.contains_key(name) {
                continue;
            }
            let part = self.part(view, name, app, open(name));
            if let Part::Follows { .. } = part {
                let hold = |held: &mut BTreeSet<Name>| held.insert(name.clone());
                self.desk.held.send_if_modified(hold);
            }
            let up: BTreeSet<NodeId> =
                view.nodes().into_iter().filter(|node| view.is_up(*node)).collect();
            let runs = runs(name);
            self.desk.vigils.with(name, |vigil, now| vigil.align(app.zone.as_ref(), runs, now));
            let is_gate = up.iter().take(MAX_GATES).any(|node| *node == me);
            let keeps_vigil = runs || is_gate || view.table(name).contains(&Id(me));
            let now = Known { app: app.clone(), part, up, keeps_vigil };
            match self.known.get(name) {
                Some(known) => drop(known.send_if_modified(|known| {
                    let changed = *known != now;
                    *known = now;
                    changed
                })),
                None => {
                    let (tell, known) = watch::channel(now);
                    self.known.insert(name.clone(), tell);
                    tokio::spawn(witness::keep(self.desk.clone(), name.clone(), known.clone()));
                    tokio::spawn(follower::keep(self.desk.clone(), name.clone(), known));
                }
            }
        }
    }

    /// This node stops in order, and its programs have ended.
    pub(crate) async fn leave(&self, view: &View) {
        let me = self.desk.house.node.id();
        let is_at_work = |name: &Name| {
            view.reports(name).any(|(node, report)| node != me && report.is_at_work())
        };
        let ours = |app: &App| app.zone.as_ref().is_some_and(Zone::owns);
        let left = view.apps().filter(|(name, app)| ours(app) && !is_at_work(name));
        self.desk.parting.leave(left.map(|(name, _)| name.clone()).collect()).await;
    }

    fn part(&self, view: &View, name: &Name, app: &App, is_open: bool) -> Part {
        let mut there = view.table(name).iter().filter(|id| view.is_up(id.0));
        let place = there.position(|id| id.0 == self.desk.house.node.id());
        match (&app.zone, place) {
            (Some(zone), Some(0)) if zone.owns() => Part::Speaks,
            // A program that ends has them still.
            (Some(zone), Some(place)) if !zone.owns() && !is_open && place < FOLLOWERS => {
                Part::Follows { first: place == 0 }
            }
            _ => Part::Nothing,
        }
    }
}

/// Applications whose databases were copies when the node ran last.
fn left_behind(house: &House) -> BTreeSet<Name> {
    let folders = fs::read_dir(&house.folder).into_iter().flatten().flatten();
    let held = folders.filter(|folder| folder.path().join(DIR).is_dir());
    held.filter_map(|folder| folder.file_name().to_str()?.parse().ok()).collect()
}

impl Desk {
    fn folder(&self, app: &Name) -> PathBuf {
        self.house.folder.join(app.as_str()).join(DIR)
    }

    fn registry(&self) -> Registry {
        Registry::new(self.house.node.cluster())
    }

    /// Where this zone is reached, as one node of it says.
    async fn gates(&self, up: &BTreeSet<NodeId>) -> Vec<Gate> {
        gates(&self.house.node, up).await
    }

    /// Writes down what another zone has said, if it is news. What is known then.
    async fn hear(&self, name: &Name, zone: &Zone, said: &Said) -> Result<Zone, String> {
        let mut known = zone.clone();
        if !known.hear(said) {
            return Ok(known);
        }
        self.change(name, |zone| zone.hear(said)).await.map(|(zone, _)| zone)
    }

    /// Reads what this zone knows from a majority, and writes down what `change` makes of it. What is known then.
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
            let known = zone.clone();
            if known == before || self.registry().put_app(&app, previous).await.is_ok() {
                return Ok((known, result));
            }
        }
        Err("what another zone says cannot be written down".to_owned())
    }
}

/// The addresses of those nodes that run applications.
pub(crate) async fn gates(node: &quorate_runtime_tokio::Node, up: &BTreeSet<NodeId>) -> Vec<Gate> {
    let contacts = node.contacts().await.unwrap_or_default();
    let own = node.address().map(|address| (node.id(), address.to_owned()));
    let others = contacts.into_iter().map(|contact| (contact.node, contact.address));
    let all: BTreeMap<NodeId, String> = others.chain(own).collect();
    let there = all.into_iter().filter(|(node, _)| up.contains(node));
    there.take(MAX_GATES).map(|(node, address)| Gate { node: Id(node), address }).collect()
}
