//! A node's view of the application records.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::deployment::Deployments;
use super::ring::Members;
use super::stop::Stop;
use super::update::Update;
use super::{
    App, Card, CopyReport, FEATURES_SUFFIX, Key, NODES, Report, State, Synced, Table, put,
};
use crate::values::{Id, Mode, Name};
use crate::zone::Followed;

/// A node's possibly stale copy of the application data in the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub(crate) apps: BTreeMap<Name, App>,
    /// Applications that this version cannot decode, presumably because a newer version wrote them.
    undecodable: BTreeSet<Name>,
    pub(crate) tables: BTreeMap<Name, Table>,
    pub(crate) reports: BTreeMap<Name, BTreeMap<NodeId, Report>>,
    databases: BTreeMap<(Name, Name), Synced>,
    copies: BTreeMap<(Name, Name, NodeId), CopyReport>,
    followed: BTreeMap<(Name, NodeId), Followed>,
    pub(crate) updates: BTreeMap<Name, Update>,
    rings: BTreeMap<Name, Members>,
    pub(crate) cards: BTreeMap<NodeId, Card>,
    pub(crate) up: BTreeSet<NodeId>,
    features: BTreeMap<NodeId, BTreeSet<String>>,
    deployments: Deployments,
}

impl View {
    /// Applies a key's new value, or its deletion if `value` is `None`. Unknown keys are ignored.
    pub fn take(&mut self, key: &[u8], value: Option<&[u8]>) {
        match Key::read(key) {
            Some(Key::App(name)) => self.take_app(name, value),
            Some(Key::Table(name)) => put(&mut self.tables, name, value),
            Some(Key::Update(name)) => put(&mut self.updates, name, value),
            Some(Key::Report(name, node)) => {
                let all = self.reports.entry(name.clone()).or_default();
                put(all, node, value);
                if all.is_empty() {
                    self.reports.remove(&name);
                }
            }
            Some(Key::Database(name, database)) => {
                put(&mut self.databases, (name, database), value);
            }
            Some(Key::Copy(name, database, node)) => {
                put(&mut self.copies, (name, database, node), value);
            }
            Some(Key::Followed(name, node)) => put(&mut self.followed, (name, node), value),
            Some(Key::Ring(name, ring_key)) => {
                let ring = self.rings.entry(name.clone()).or_default();
                ring.take(ring_key, value);
                if *ring == Members::default() {
                    self.rings.remove(&name);
                }
            }
            Some(Key::Card(node)) => put(&mut self.cards, node, value),
            Some(Key::Up(node)) if value.is_some() => drop(self.up.insert(node)),
            Some(Key::Up(node)) => drop(self.up.remove(&node)),
            None => {
                if let Some(node) = node_of_features_key(key) {
                    put(&mut self.features, node, value);
                }
                self.deployments.take(key, value);
            }
        }
    }

    /// Returns the running nodes that do not advertise `feature`. An idle one has features, but is not up.
    pub fn lacking<'a>(&'a self, feature: &'a str) -> impl Iterator<Item = NodeId> + 'a {
        let has = move |node| self.features.get(node).is_some_and(|all| all.contains(feature));
        let idle = self.features.keys().filter(|node| !self.up.contains(node));
        self.up.iter().chain(idle).filter(move |node| !has(*node)).copied()
    }

    /// Returns a running node of version 0.2, which the handshake cannot tell from one of 0.3.
    pub(crate) fn too_old_node(&self) -> Option<NodeId> {
        let mut nodes = self.features.iter();
        let (node, _) =
            nodes.find(|(_, all)| all.contains("deploys") && !all.contains("history"))?;
        Some(*node)
    }

    /// Returns why `node` cannot mount volumes, if it has said so.
    #[must_use]
    pub fn volume_obstacle(&self, node: NodeId) -> Option<&str> {
        self.features
            .get(&node)?
            .iter()
            .find_map(|it| it.strip_prefix(crate::definition::volumes::UNSUPPORTED))
    }

    /// Returns the feature of `node` that begins with `prefix`.
    pub(crate) fn feature(&self, node: NodeId, prefix: &str) -> Option<&String> {
        self.features.get(&node)?.iter().find(|it| it.starts_with(prefix))
    }

    fn take_app(&mut self, name: Name, value: Option<&[u8]>) {
        let Some(value) = value else {
            self.undecodable.remove(&name);
            self.apps.remove(&name);
            return;
        };
        let sound = |app: &App| app.definition.check().is_ok() && app.definition.name == name;
        match serde_json::from_slice::<App>(value).ok().filter(sound) {
            Some(app) => {
                self.undecodable.remove(&name);
                self.apps.insert(name, app);
            }
            None => drop(self.undecodable.insert(name)),
        }
    }

    /// Returns the records of deploys, jobs, releases, certificates and ingress nodes.
    #[must_use]
    pub fn deployments(&self) -> &Deployments {
        &self.deployments
    }

    /// Returns the stops of an application that are in progress or did not end cleanly.
    pub fn stops(&self, name: &Name) -> impl Iterator<Item = (NodeId, &Stop)> {
        let bound = |byte| (name.clone(), NodeId([byte; 32]));
        let all = self.deployments.stops.range(bound(0)..=bound(u8::MAX));
        all.map(|((_, node), stop)| (*node, stop))
    }

    /// Returns whether `node` is still working on its recorded stop. If it is not, and that stop is not
    /// over, the node has died or lost its lease.
    #[must_use]
    pub fn is_stopping(&self, name: &Name, node: NodeId) -> bool {
        let stop = self.deployments.stops.get(&(name.clone(), node)).filter(|it| !it.is_over);
        stop.zip(self.report(name, node)).is_some_and(|(stop, it)| it.token == Some(stop.token))
    }

    /// Returns whether a database has been taken over under a later fencing token than `token`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_superseded(&self, name: &Name, token: u64) -> bool {
        let mut databases = self.app(name).into_iter().flat_map(|it| it.definition.database.keys());
        databases.any(|database| self.synced(name, database).is_some_and(|it| it.token > token))
    }

    /// Returns the unfinished stop that its node can still complete, even if it has lost the lock.
    #[must_use]
    pub fn awaited_stop(&self, name: &Name) -> Option<(NodeId, &Stop)> {
        self.app(name).filter(|app| app.runs())?;
        let open = self.stops(name).filter(|(_, it)| !it.is_over);
        open.filter(|(_, it)| !self.is_superseded(name, it.token)).max_by_key(|(_, it)| it.token)
    }

    /// Returns whether `node` is alive, and reports that it cannot replicate the data of its stop.
    #[must_use]
    pub fn is_stop_blocked(&self, name: &Name, node: NodeId) -> bool {
        let details = self.report(name, node).and_then(|it| it.details.as_ref());
        details.is_some_and(|it| it.is_stop_blocked)
    }

    /// Returns all applications.
    pub fn apps(&self) -> impl Iterator<Item = (&Name, &App)> {
        self.apps.iter()
    }

    /// Returns the application with this name.
    #[must_use]
    pub fn app(&self, name: &Name) -> Option<&App> {
        self.apps.get(name)
    }

    /// Returns the update that led to an application's current definition, if it was recorded.
    #[must_use]
    pub fn update(&self, name: &Name) -> Option<&Update> {
        let (update, app) = (self.updates.get(name)?, self.app(name)?);
        (update.current == app.definition).then_some(update)
    }

    /// Returns the node that runs a singleton's new version beside the primary, during a deploy.
    #[must_use]
    pub fn spare(&self, name: &Name) -> Option<NodeId> {
        let spare = self.updates.get(name)?.terms?.spare?;
        self.update(name).map(|_| spare.0)
    }

    /// Returns whether the application's current record cannot be decoded by this version.
    #[must_use]
    pub fn is_unread(&self, name: &Name) -> bool {
        self.undecodable.contains(name)
    }

    /// Returns the applications that this version cannot decode.
    pub fn unread(&self) -> impl Iterator<Item = &Name> {
        self.undecodable.iter()
    }

    /// Returns the nodes in an application's placement table.
    #[must_use]
    pub fn table(&self, name: &Name) -> &[Id] {
        self.tables.get(name).map_or(&[], |table| &table.nodes)
    }

    /// Returns an application's complete placement table.
    #[must_use]
    pub fn placed(&self, name: &Name) -> Option<&Table> {
        self.tables.get(name)
    }

    /// Returns whether `node` runs a singleton and must switch over to the first node of its table.
    #[must_use]
    pub fn gives_way(&self, name: &Name, node: NodeId) -> bool {
        self.tables.get(name).is_some_and(|table| table.from == Some(Id(node)))
    }

    /// Returns the status reports of an application's instances.
    pub fn reports(&self, name: &Name) -> impl Iterator<Item = (NodeId, &Report)> {
        self.reports.get(name).into_iter().flatten().map(|(node, report)| (*node, report))
    }

    /// Like [`reports`](Self::reports), without a singleton's instance that another has replaced:
    /// the report of a machine that has just died outlasts its lock.
    #[doc(hidden)]
    #[must_use]
    pub fn live_reports(&self, name: &Name) -> Vec<(NodeId, &Report)> {
        let is_singleton = self.app(name).is_some_and(|app| app.definition.mode == Mode::Singleton);
        let latest = self.reports(name).filter_map(|(_, report)| report.token).max();
        let is_replaced = |report: &Report| {
            is_singleton
                && report.state == State::Ready
                && report.token.is_some_and(|token| Some(token) < latest)
        };
        self.reports(name).filter(|(_, report)| !is_replaced(report)).collect()
    }

    /// Returns the status report of an application's instance on `node`.
    #[must_use]
    pub fn report(&self, name: &Name, node: NodeId) -> Option<&Report> {
        self.reports.get(name)?.get(&node)
    }

    /// Returns why a standby reports that the program could not start there.
    #[doc(hidden)]
    #[must_use]
    pub fn obstacles(&self, name: &Name, node: NodeId) -> &[String] {
        let details = self.report(name, node).and_then(|it| it.details.as_ref());
        details.map_or(&[], |it| &it.obstacles)
    }

    /// Returns a database's in-sync set, or `None` if its program has never run.
    #[must_use]
    pub fn synced(&self, name: &Name, database: &Name) -> Option<&Synced> {
        self.databases.get(&(name.clone(), database.clone()))
    }

    /// Returns the status reports of a database's replicas.
    pub fn copies(
        &self,
        name: &Name,
        database: &Name,
    ) -> impl Iterator<Item = (NodeId, &CopyReport)> {
        let bound = |byte| (name.clone(), database.clone(), NodeId([byte; 32]));
        let all = self.copies.range(bound(0)..=bound(u8::MAX));
        all.map(|((.., node), report)| (*node, report))
    }

    /// Returns the status reports of this zone's replicas of another zone's databases.
    pub fn followed(&self, name: &Name) -> impl Iterator<Item = (NodeId, &Followed)> {
        let all = self.followed.iter().filter(move |((of, _), _)| of == name);
        all.map(|((_, node), followed)| (*node, followed))
    }

    /// Among the nodes that have all of another zone's databases, returns the one whose replicas
    /// are furthest ahead.
    #[must_use]
    pub fn furthest(&self, name: &Name) -> Option<(NodeId, &Followed)> {
        let databases = self.app(name)?.definition.database.len();
        let is_whole =
            |followed: &Followed| followed.claim.is_some() && followed.stands.len() == databases;
        let all = || self.followed(name).filter(|(_, followed)| is_whole(followed));
        bug!(any_whole_copy_is_the_furthest => return all().max_by_key(|(node, _)| *node));
        let is_superseded = |followed: &Followed| {
            all().any(|(_, other)| followed.compare_primaries(other.claim, other.token).is_lt())
        };
        let latest = all().filter(|(_, followed)| !is_superseded(followed));
        latest.max_by_key(|(node, followed)| (followed.reach(), *node))
    }

    /// Returns a ring's members and partition owners, or `None` if it has neither.
    #[must_use]
    pub fn ring(&self, name: &Name) -> Option<&Members> {
        self.rings.get(name)
    }

    /// Returns the nodes that are up or have operator settings.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.up.iter().chain(self.cards.keys()).copied().collect()
    }

    /// Returns whether any node runs applications, or would run a first one.
    #[doc(hidden)]
    #[must_use]
    pub fn has_running_nodes(&self) -> bool {
        !self.up.is_empty() || !self.features.is_empty()
    }

    /// Returns the nodes that run applications, or would run a first one. A node may appear twice.
    pub(crate) fn running_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.up.iter().chain(self.features.keys()).copied()
    }

    /// Counts the nodes that would run a first application as up. They report that themselves only a moment
    /// after there is one.
    #[doc(hidden)]
    pub fn count_idle_nodes_as_up(&mut self) {
        self.up.extend(self.features.keys());
    }

    /// Returns whether `node` is up, or is about to report that because an application now exists.
    pub(crate) fn is_running(&self, node: NodeId) -> bool {
        self.is_up(node) || self.features.contains_key(&node)
    }

    /// Returns the operator's settings for a node.
    #[must_use]
    pub fn card(&self, node: NodeId) -> Option<&Card> {
        self.cards.get(&node)
    }

    /// Returns whether this view shows `node` as up and running applications.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.up.contains(&node)
    }

    /// Returns the applications that run on `node` or are about to.
    pub fn running_on(&self, node: NodeId) -> impl Iterator<Item = &Name> {
        let runs = move |(_, reports): &(&Name, &BTreeMap<NodeId, Report>)| {
            reports.get(&node).is_some_and(Report::is_at_work)
        };
        self.reports.iter().filter(runs).map(|(name, _)| name)
    }
}

/// Returns the node whose [features](super::features_key) `key` has.
#[doc(hidden)]
#[must_use]
pub fn node_of_features_key(key: &[u8]) -> Option<NodeId> {
    let node =
        core::str::from_utf8(key).ok()?.strip_prefix(NODES)?.strip_suffix(FEATURES_SUFFIX)?;
    node.parse::<Id>().ok().map(|id| id.0)
}
