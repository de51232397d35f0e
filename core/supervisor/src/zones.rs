//! This node's part in an application that several [zones](quorate_apps::zone) share.
//!
//! - `claims`: exchanges claims about the primary zone, at startup and then periodically.
//! - `follower`: replicates the primary zone's databases, and completes a switchover; `source` finds
//!   a node to replicate from.
//! - `server`: answers other zones' requests.
//! - `services`: exchanges the instances of shared services.
//! - `witness`: leases and elections, if a zone witness arbitrates.
//! - [`promotion`]: an operator's promotion of this zone; `expiry` ends one that was abandoned.
//! - `exchange`: sends the [messages between zones](crate::protocol).
//!
//! Two nodes of a standby zone replicate: the first two live nodes in the application's placement
//! table. Each has its own replica, so one of them may be lost. A former follower reports its replica
//! again while neither has a complete one, and after an election.

mod claims;
mod exchange;
mod expiry;
mod follower;
pub mod promotion;
mod server;
mod services;
mod source;
mod witness;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::record::{App, View};
use quorate_apps::values::{Id, Name};
use quorate_apps::zone::witness::Vigil;
use quorate_apps::zone::{Gate, MAX_GATES};
use quorate_machine::{NodeId, Time};

use crate::databases::Databases;
use crate::io::{Io, Shared};
use crate::message::Event;
use claims::{Announcer, Confirmation};
use expiry::Expiry;
use follower::Follower;
use server::Server;
use services::Importer;
use witness::Rounds;

/// Number of nodes in a standby zone that replicate the primary zone's databases.
const FOLLOWERS: usize = 2;
/// Interval between heartbeats between zones, in milliseconds.
const HEARTBEAT_MS: u64 = 1_000;
/// Time allowed for the primary zone to hand over, in addition to its program's stop timeout, in
/// milliseconds.
const HANDOVER_MS: u64 = 60_000;

/// Returns a zone's endpoints: the addresses of its nodes that are up and run applications.
#[must_use]
pub fn endpoints(view: &View, addresses: &BTreeMap<NodeId, String>) -> Vec<Gate> {
    // A node that shuts down is no longer up, but may have the only copy of its program's last commits.
    let is_at_work = |node| {
        view.apps().any(|(name, _)| view.report(name, node).is_some_and(|it| it.is_at_work()))
    };
    let live = addresses.iter().filter(|(node, _)| view.is_up(**node) || is_at_work(**node));
    let live = live.take(MAX_GATES);
    live.map(|(node, address)| Gate { node: Id(*node), address: address.clone() }).collect()
}

/// This node's role for an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    None,
    /// The node announces to other zones that this zone is the primary.
    Announcer,
    /// The node replicates the databases. The first follower also sends this zone's endpoints.
    Follower {
        is_first: bool,
    },
}

impl Role {
    /// `is_standby` is whether this node's files are standby replicas, perhaps outdated ones.
    fn of(
        view: &View,
        (name, app): (&Name, &App),
        me: NodeId,
        is_open: bool,
        is_standby: bool,
    ) -> Role {
        let live = || view.table(name).iter().map(|id| id.0).filter(|node| view.is_up(*node));
        let Some((zone, position)) = app.zone.as_ref().zip(live().position(|node| node == me))
        else {
            return Role::None;
        };
        // A former follower may have the only replica with which the zone can take over.
        let is_needed = || {
            let follows = |node| live().take(FOLLOWERS).any(|follower| follower == node);
            let mut reports = view.followed(name);
            zone.elected.is_some() || !reports.any(|(node, it)| it.claim.is_some() && follows(node))
        };
        match zone.owns() {
            true if position == 0 => Role::Announcer,
            // A program that is still stopping keeps the databases open.
            false if !is_open && (position < FOLLOWERS || is_standby && is_needed()) => {
                Role::Follower { is_first: position == 0 }
            }
            _ => Role::None,
        }
    }
}

/// The state on which the procedures act. A change ends their pauses.
#[derive(Clone, Debug)]
struct Known {
    app: App,
    role: Role,
    up: BTreeSet<NodeId>,
}

#[derive(Clone, Debug)]
pub(crate) struct Zones {
    /// `None` unless the application has or had zones.
    known: Option<Known>,
    /// The view's version and whether the databases were open, when `known` was last updated.
    observed: Option<(u64, bool)>,
    vigil: Vigil,
    /// The lease that was last reported to the host.
    lease: Option<Time>,
    confirmation: Confirmation,
    announcer: Announcer,
    follower: Follower,
    expiry: Expiry,
    rounds: Rounds,
    importer: Importer,
    pub(crate) server: Server,
}

impl Zones {
    pub(crate) fn new(now: Time, is_standby: bool) -> Zones {
        Zones {
            known: None,
            observed: None,
            vigil: Vigil::new(now),
            lease: None,
            confirmation: Confirmation::default(),
            announcer: Announcer::default(),
            follower: Follower::new(is_standby),
            expiry: Expiry::default(),
            rounds: Rounds::default(),
            importer: Importer::default(),
            server: Server::default(),
        }
    }

    /// Returns whether the database files are standby replicas, which no program may open.
    pub(crate) fn is_standby(&self) -> bool {
        self.follower.is_standby
    }

    /// Returns whether this node has confirmed which zone is the primary since it was last down.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmation.is_confirmed()
    }

    /// Returns the time until which the program may run, if it needs a lease from a zone witness.
    pub(crate) fn lease(&self) -> Option<Time> {
        self.lease
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.known.is_none() && self.follower.is_idle() && self.server.requests() == 0
    }

    /// Starts a graceful shutdown. With `hands_over`, the followers in other zones are notified.
    pub(crate) fn shut_down(&mut self, hands_over: bool) {
        self.server.is_leaving = hands_over;
    }

    /// `runs` is whether this node holds the application's lock.
    pub(crate) fn poll(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        databases: Option<&Databases>,
        runs: bool,
    ) {
        let current = (shared.view_version, databases.is_some());
        if self.observed.replace(current) != Some(current) {
            self.observe(io, shared.view, databases.is_some());
        }
        let zone = self.known.as_ref().and_then(|known| known.app.zone.as_ref());
        self.vigil.align(zone, runs, io.now());
        self.confirmation.poll(io, zone);
        self.server.poll(io, shared, databases, &mut self.vigil);
        let is_ready = zone.is_none_or(|zone| !zone.owns()) || self.confirmation.is_confirmed();
        self.follower.poll(io, shared, self.known.as_ref(), is_ready, &mut self.vigil);
        let known = self.known.as_ref();
        self.expiry.poll(io, known.map(|known| &known.app));
        let announces = is_ready && known.is_some_and(|known| known.role == Role::Announcer);
        self.announcer.poll(io, shared, zone.filter(|_| announces));
        // The witness protocol runs wherever the program may run, and on the zone's endpoints.
        let takes_part = known.is_some_and(|known| {
            let is_endpoint = known.up.iter().take(MAX_GATES).any(|node| *node == io.me());
            runs || is_endpoint || shared.view.table(io.app).contains(&Id(io.me()))
        });
        let terms = known.filter(|_| takes_part).and_then(|known| witness::terms(&known.app));
        // A node whose disk hangs may be unable to write that into the registry.
        let is_stalled = databases.is_some_and(Databases::is_stalled);
        let yields = known.is_some_and(|it| witness::must_yield(shared.view, &it.app, is_stalled));
        let terms = terms.filter(|_| !yields);
        self.rounds.poll(io, shared, terms, &mut self.vigil);
        let imports =
            known.filter(|known| known.up.first() == Some(&io.me()) && !shared.is_stopping);
        self.importer.poll(io, shared, imports.map(|known| &known.app));
        if core::mem::replace(&mut self.lease, self.vigil.lease()) != self.lease {
            io.events.push(Event::ZoneLease(io.app.clone(), self.lease));
        }
    }

    fn observe(&mut self, io: &Io<'_>, view: &View, is_open: bool) {
        let Some(app) = view.app(io.app) else {
            if let Some(known) = self.known.take() {
                self.follower.on_removed(&known.app);
                (self.vigil, self.rounds) = (Vigil::new(io.now()), Rounds::default());
            }
            return;
        };
        if self.known.is_none() {
            if app.zone.is_none() && !self.is_standby() {
                return;
            }
            self.vigil = Vigil::new(io.now());
        }
        let role = Role::of(view, (io.app, app), io.me(), is_open, self.is_standby());
        let mut up = view.nodes();
        up.retain(|node| view.is_up(*node));
        if self.known.as_ref().is_none_or(|it| it.role != role || it.up != up || it.app != *app) {
            self.known = Some(Known { app: app.clone(), role, up });
            self.follower.on_change(role);
            self.announcer.wake();
            self.rounds.wake();
        }
    }
}
