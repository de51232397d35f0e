//! Mirrors the registry's application records: loads this node's replica of them, then passes on
//! each change in order.
//!
//! Reads are local, so that the programs of pools keep running, and can restart, without a quorum.
//! The node that decides placement needs more: everything that was written before its fencing
//! token. So when this node wins the placement lock, the mirror reloads until it has that token's
//! revision.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

use quorate_apps::lifecycle::agent::{Command, Entry};
use quorate_apps::record::{APPS, Key, NODES, RESTORING, node_of_features_key};
use quorate_apps::values::Name;
use quorate_cluster::client::{Port, TIMEOUT_MS};
use quorate_cluster::cluster::{Error, Read, WatchEnd, WatchUpdate};
use quorate_cluster::registry::{Change, Item, Target};
use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use quorate_replication::Registered;

use crate::RETRY_MS;
use crate::databases::registered;
use crate::registry::List;

/// Prefix of Quorate's own keys. A watch on it also delivers those of other subsystems.
const KEY_PREFIX: &str = ".quorate/";
/// Interval at which a node without cluster data retries, unless its membership changes first, in
/// milliseconds.
const NO_CLUSTER_RETRY_MS: u64 = 30_000;
/// Interval at which a new placer checks whether it has caught up, in milliseconds.
const CATCH_UP_MS: u64 = 20;

/// The in-sync set of each application's databases, with its revision.
pub(crate) type InSyncSets = SortedMap<Name, SortedMap<Name, Registered>>;

#[derive(Clone, Debug)]
pub(crate) struct Mirror {
    phase: Phase,
    /// The placer's token that the agent knows, or will learn after the current load.
    token: Option<u64>,
    pub(crate) is_loaded: bool,
    pub(crate) sets: InSyncSets,
    me: NodeId,
    /// The lease of this node's features, which a host publishes as soon as it starts.
    pub(crate) own_lease: Option<u64>,
}

#[derive(Clone, Debug)]
enum Phase {
    Waiting(Time),
    Loading(List),
    Watching(u64),
}

impl Mirror {
    pub(crate) fn new(me: NodeId) -> Mirror {
        let phase = Phase::Waiting(Time::ZERO);
        Mirror {
            phase,
            token: None,
            is_loaded: false,
            sets: InSyncSets::new(),
            me,
            own_lease: None,
        }
    }

    /// Handles a change of the cluster. A node that was removed from it may receive neither further
    /// changes nor the end of its watch.
    pub(crate) fn on_membership(&mut self, port: &mut Port, is_member: bool) {
        if !is_member || matches!(self.phase, Phase::Waiting(_)) {
            self.reload(port, 0);
        }
    }

    fn reload(&mut self, port: &mut Port, after_ms: u64) {
        if let Phase::Watching(watch) = self.phase {
            port.unwatch(watch);
        }
        port.progress();
        self.phase = Phase::Waiting(port.now().after_ms(after_ms));
    }

    /// `token` is the fencing token of the placement lock, while this node holds it.
    pub(crate) fn poll(
        &mut self,
        port: &mut Port,
        token: Option<u64>,
        out: &mut VecDeque<Command>,
    ) {
        if token != self.token {
            self.token = token;
            out.push_back(Command::Placer(None));
            if token.is_some() {
                self.reload(port, 0);
            }
        }
        match &mut self.phase {
            Phase::Waiting(until) => {
                if port.reached(*until) {
                    let prefixes = vec![RESTORING.into(), NODES.into(), APPS.into()];
                    self.phase =
                        Phase::Loading(List::start(port, prefixes, Read::Local, TIMEOUT_MS));
                }
            }
            Phase::Loading(list) => match list.poll(port) {
                Some(Ok((revision, _))) if Some(revision) < token => self.reload(port, CATCH_UP_MS),
                Some(Ok((revision, items))) => {
                    self.load(items, out);
                    out.push_back(Command::Placer(token));
                    let watch = port.watch(Target::Prefix(KEY_PREFIX.into()), Some(revision + 1));
                    (self.phase, self.is_loaded) = (Phase::Watching(watch), true);
                }
                Some(Err(Error::NoCluster)) => self.on_no_cluster(port, out),
                Some(Err(_)) => self.reload(port, RETRY_MS),
                None => {}
            },
            Phase::Watching(watch) => match port.update(*watch) {
                Some(WatchUpdate::Changed { changes, .. }) => {
                    let entries: Vec<Entry> =
                        changes.into_iter().filter_map(|change| self.apply(change)).collect();
                    if !entries.is_empty() {
                        out.push_back(Command::Changed(entries));
                    }
                }
                Some(WatchUpdate::Compacted { .. }) => self.reload(port, 0),
                Some(WatchUpdate::Ended(WatchEnd::NoData)) => self.on_no_cluster(port, out),
                Some(WatchUpdate::Ended(WatchEnd::TooMany)) => self.reload(port, RETRY_MS),
                Some(WatchUpdate::Began { .. }) | None => {}
            },
        }
    }

    /// Stops all applications of a cluster that this node has left.
    fn on_no_cluster(&mut self, port: &mut Port, out: &mut VecDeque<Command>) {
        self.load(Vec::new(), out);
        self.is_loaded = false;
        self.reload(port, NO_CLUSTER_RETRY_MS);
    }

    fn load(&mut self, items: Vec<Item>, out: &mut VecDeque<Command>) {
        self.sets.clear();
        let entries = items.into_iter().filter_map(|item| self.apply(Change::Put(item)));
        out.push_back(Command::Loaded(entries.collect()));
    }

    /// Records a change, and returns it if it concerns an application or a node.
    fn apply(&mut self, change: Change) -> Option<Entry> {
        let (key, item) = match &change {
            Change::Put(item) => (&item.key, Some(item)),
            Change::Deleted { key } => (key, None),
            Change::Name { .. } => return None,
        };
        if node_of_features_key(key) == Some(self.me) {
            self.own_lease = item.and_then(|it| it.lease);
        }

        // The agent lets a change wait for a running release, and an operator force a stop. The placer
        // carries out the deploys.
        let below_app = key.strip_prefix(APPS.as_bytes());
        let kind = below_app.and_then(|it| it.split(|byte| *byte == b'/').nth(1));
        // A node's features say whether it can have volumes.
        let is_for_agent = matches!(kind, Some(b"deploy" | b"release" | b"stop"))
            || node_of_features_key(key).is_some()
            || key.starts_with(RESTORING.as_bytes());
        match Key::read(key) {
            Some(Key::Database(app, database)) => {
                self.sets.entry(app).or_default().insert(database, registered(item));
            }
            None if !is_for_agent => return None,
            _ => {}
        }
        Some((key.to_vec(), item.map(|item| item.value.to_vec())))
    }
}
