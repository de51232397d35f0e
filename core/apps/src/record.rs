//! The application records in a cluster's registry, and a node's view of them.
//!
//! ```text
//! .quorate/app/NAME                desired state: an App
//! .quorate/app/NAME/place          placement: a Table, written by the holder of the PLACER lock
//! .quorate/app/NAME/update         the last change of the definition: an Update
//! .quorate/app/NAME/deploy/NUMBER  an entry of its history: a Deploy
//! .quorate/app/NAME/at/NODE        instance status: a Report, attached to the node's lease
//! .quorate/app/NAME/db/DB          in-sync set: a Synced, written under the lock's fencing token
//! .quorate/app/NAME/db/DB/at/NODE  replica status: a CopyReport, attached to the node's lease
//! .quorate/app/NAME/stop/NODE      a Stop that is in progress, or did not end cleanly
//! .quorate/app/NAME/zone/NODE      standby zone's replicas: a Followed, attached to the lease
//! .quorate/app/NAME/on/NODE        ring membership; see `ring` for all of a ring's keys
//! .quorate/node/NODE               the operator's settings for a node: a Card
//! .quorate/node/NODE/up            exists while the node runs applications and its lease is valid
//! .quorate/node/NODE/features      the names of the features that the node supports, while it is up
//! .quorate/restoring/NAME          exists while a restore replaces the databases one by one
//! ```
//!
//! A singleton runs on the holder of the lock `.quorate/app/NAME`. In a ring, each node holds its
//! own lock. Values are JSON, so that newer versions can add fields. If this version cannot decode
//! an application, it leaves the application as it was: no node starts or stops it based on a
//! partly understood definition.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::definition::Definition;
use crate::definition::window::Window;
use crate::service::checks::CheckStatus;
use crate::values::{Id, Label, Name};
use crate::zone::Zone;
use ring::RingKey;

pub(crate) mod deploy;
pub mod deployment;
pub mod ring;
pub mod stop;
pub mod update;
mod view;

pub use view::View;
#[doc(hidden)]
pub use view::node_of_features_key;

/// The prefix of all application keys in the registry.
pub const APPS: &str = ".quorate/app/";
/// The prefix of the keys that mark an application whose databases may be from different times.
pub const RESTORING: &str = ".quorate/restoring/";
/// The prefix of all node keys in the registry.
pub const NODES: &str = ".quorate/node/";
/// The name of the lock whose holder, the placer, decides where applications run.
pub const PLACER: &str = ".quorate/placer";

/// The [`Report::why`] of an instance of a pool or ring that is ready, but has not run long enough to count as stable.
pub const PROBATION: &str = "started a moment ago";
/// The [`Report::why`] of a healthy instance that a blue-green update keeps out of service discovery.
pub const AWAITING_TRAFFIC: &str = "receives no traffic until the update has passed its trial";
/// The start of a ready instance's reason while a health check fails. It is part of the record's
/// format, because nodes of all versions derive a metric from it.
#[doc(hidden)]
pub const FAILED_CHECK: &str = "its last health check failed";

/// The features that every node has had since version 0.3. That version checks them one by one, so
/// they are still advertised.
pub const FEATURES: [&str; 12] = [
    "settings",
    "exclude",
    "deploys",
    "service-checks",
    "hostname",
    "volumes",
    "deploy-records",
    "image-transfers",
    "stacks",
    "commands",
    "ingress-routes",
    "history",
];
const FEATURES_SUFFIX: &str = "/features";

/// Returns the key under which `node` advertises the [`FEATURES`], and those of later versions.
#[must_use]
pub fn features_key(node: NodeId) -> String {
    format!("{NODES}{node}{FEATURES_SUFFIX}")
}

/// An application's record: its definition, and the operator requests made since it was defined.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct App {
    /// The application's definition.
    pub definition: Definition,
    /// The build number. Instances of a lower build must restart. It is a registry revision, so it
    /// only increases.
    pub build: u64,
    /// Whether an operator has stopped the application.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub stopped: bool,
    /// An operator's request to move the application, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<Moved>,
    /// The zone configuration, if the application is shared with other clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
}

impl App {
    /// Returns whether the application's instances may run in this cluster.
    #[must_use]
    pub fn runs(&self) -> bool {
        !self.stopped && self.zone.as_ref().is_none_or(Zone::runs)
    }

    /// Returns whether this cluster owns the application's databases and has replicas of them.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        !self.rests() && self.zone.as_ref().is_none_or(Zone::owns)
    }

    /// Returns whether the application needs no nodes in this cluster: it is stopped, or this
    /// cluster is only its zone witness. A standby zone, or one that is receiving a switchover,
    /// still needs nodes.
    #[must_use]
    pub fn rests(&self) -> bool {
        let zone = self.zone.as_ref();
        zone.is_some_and(Zone::is_witness) || (self.stopped && zone.is_none_or(Zone::runs))
    }
}

/// An operator's request to move an application to a node. The request applies until the
/// application has arrived, and for as long as it stays there. An application that fails over from
/// that node does not move back automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Moved {
    /// The target node.
    pub to: Id,
    /// The registry revision of the request, which distinguishes it from earlier ones.
    pub at: u64,
}

/// An application's placement table. For a singleton, the first node should run it and the others
/// are standbys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Table {
    /// The chosen nodes, in order.
    pub nodes: Vec<Id>,
    /// The node that runs a singleton and must switch over to the first node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Id>,
    /// The last move request that was carried out, identified by its [`Moved::at`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<u64>,
    /// For a ring, the intended owner of each partition, as an index into `nodes`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<u16>,
}

impl Table {
    /// Returns the index of `node` in the table, if it is there.
    #[must_use]
    pub fn position(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|id| id.0 == node)
    }

    /// Returns the intended owner of a ring's partition.
    #[must_use]
    pub fn owner(&self, partition: u16) -> Option<Id> {
        let index = self.owners.get(usize::from(partition))?;
        self.nodes.get(usize::from(*index)).copied()
    }
}

/// A database's in-sync set (the replicas that have every acknowledged commit) and its primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Synced {
    /// The fencing token of the application's lock.
    pub token: u64,
    /// The primary: the node whose program writes to the database.
    pub primary: Id,
    /// The in-sync replicas, including the primary.
    pub members: BTreeSet<Id>,
    /// The maximum number of replicas that a commit needs. It overrides the definition. See [`copies`](crate::data::copies).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_copies: Option<u32>,
}

impl Synced {
    /// Returns a set that has no limit on `copies` until its next primary writes it.
    #[must_use]
    pub fn new(token: u64, primary: Id, members: BTreeSet<Id>) -> Synced {
        Synced { token, primary, members, max_copies: None }
    }
}

/// The status of a node's replica of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyReport {
    /// The replica's problems, one on each line, with suggested fixes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// Whether the node has no database file and no other problem.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub absent: bool,
    /// Whether the program's start is waiting for the required number of replicas. `why` gives the
    /// current number.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub waits: bool,
    /// The path of the newest quarantined database on the node: one that had diverged from the
    /// other replicas.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub aside: String,
    /// On the primary: for each other replica, the number of transactions that it is behind, not
    /// counting the most recent ones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub behind: BTreeMap<Id, u64>,
    /// Whether the node is still reading the file, so that its position is not known yet.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub reading: bool,
    /// The replica cannot be opened; `why` has the cause.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub failed: bool,
    /// The node is in the in-sync set, but its file is missing or is not the replicated one.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub lost: bool,
    /// The fencing token of the in-sync set to which `lost` refers. Earlier versions do not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_under: Option<u64>,
    /// The file was changed by hand while the application was stopped.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub edited: bool,
    /// On the primary: owner and mode of the file, then of the directories above it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ownership: Vec<FileOwner>,
    /// For a file archive that does not exist yet: whether the node's directories have files.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub has_files: bool,
    /// On the primary: the last time at which the latest snapshot had every commit, in milliseconds
    /// since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_ms: Option<u64>,
    /// On the primary: the progress of long work on the replicated directories. It is no problem.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub progress: String,
    /// The space that the replica of an application's volumes takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeReport>,
}

/// The state of an application's volumes on one node. Sizes are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct VolumeReport {
    /// What the image takes on the node's disk.
    pub image_bytes: u64,
    /// What its restore points take there.
    pub history_bytes: u64,
    /// The time of the oldest of them, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_since_ms: Option<u64>,
    /// Whether they reach back less far than `keep`, because the disk has lacked space.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_history_short: bool,
    /// While they are mounted on the node: what the file system uses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
    /// While they are mounted on the node: what it may use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// For each volume's `path`, whether the node has files there that a mount would hide.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub has_files: BTreeMap<String, bool>,
}

/// Owner and mode of a file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileOwner {
    /// The user's name, or its ID if it has none. `None` for the node's own user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The group's name, or its ID if it has none. `None` for the node's own group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The permission bits.
    pub mode: u32,
}

/// The operator's placement settings for a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Card {
    /// The node's labels, at most one per key.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub labels: BTreeSet<Label>,
    /// Whether the node is cordoned: it accepts no new instances.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub cordoned: bool,
    /// Whether the node is being drained: its instances move elsewhere.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub draining: bool,
    /// The maximum total size of the instances on the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    /// The node's maintenance window. Optional moves to or from the node happen only during it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
}

/// The status of an application's instance on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The instance's state.
    pub state: State,
    /// The build number of the instance.
    pub build: u64,
    /// The fencing token of the lock, if the node holds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// For a standby, the priority with which it is queued for the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The number of failures on this node since the last steady run.
    #[serde(default)]
    pub failures: u32,
    /// When the instance entered this state, in milliseconds since the Unix epoch by the node's
    /// clock.
    #[serde(default)]
    pub since_ms: u64,
    /// Why the instance is not running; or, if it is ready, why it is not
    /// [stable](Report::is_stable).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The results of the instance's named health checks and hooks, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<Details>>,
}

/// The part of a [`Report`] that only operators read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Details {
    /// The status of each named health check.
    pub checks: BTreeMap<Name, CheckStatus>,
    /// A warning about a hook, or empty.
    pub hook: String,
    /// On a standby: what would keep the program from starting there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<String>,
    /// A file that the program has written into its artifact, which is not replicated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_artifact: Option<String>,
    /// The progress or failure of a ring's incoming directories, or empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub transfer: String,
    /// Whether that transfer has failed repeatedly.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_transfer_failing: bool,
    /// Whether the instance stops because it is losing its lease, and not on request.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_lapsing: bool,
    /// What a [stop](stop::Stop) is waiting for, or empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stop: String,
    /// Whether that stop has failed to replicate the program's last data more than once, or cannot try again.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_stop_blocked: bool,
    /// Whether the node [waits](stop::RETURN_WITHIN_MS) for another's unfinished stop before it takes
    /// over. Earlier versions do not.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub awaits_stops: bool,
    /// The status of a stack's services.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<crate::stack::health::Status>,
}

/// The state of an application's instance on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "InstanceState"))]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The node is a standby, and starts the program if it gets the lock.
    StandingBy,
    /// The instance should run, but is waiting for a dependency.
    Waiting,
    /// The instance is starting.
    Starting,
    /// The instance is running and ready.
    Ready,
    /// The instance is stopping.
    Stopping,
    /// The instance has failed and will be restarted after a backoff.
    Pausing,
    /// The node has given up on the instance after repeated failures.
    Failed,
}

/// A parsed registry key for application or node data.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    /// An application's record.
    App(Name),
    /// An application's placement table.
    Table(Name),
    /// The status of an application's instance on a node.
    Report(Name, NodeId),
    /// The in-sync set of one of an application's databases.
    Database(Name, Name),
    /// The status of a node's replica of one of an application's databases.
    Copy(Name, Name, NodeId),
    /// One of a ring's keys.
    Ring(Name, RingKey),
    /// The operator's settings for a node.
    Card(NodeId),
    /// The marker that a node is up and runs applications.
    Up(NodeId),
    /// The status of a node's replicas of another zone's databases.
    Followed(Name, NodeId),
    /// The last change of an application's definition.
    Update(Name),
}

impl Key {
    /// Returns the key as it is stored in the registry.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Key::App(name) => format!("{APPS}{name}"),
            Key::Table(name) => format!("{APPS}{name}/place"),
            Key::Update(name) => format!("{APPS}{name}/update"),
            Key::Report(name, node) => format!("{APPS}{name}/at/{node}"),
            Key::Database(name, database) => format!("{APPS}{name}/db/{database}"),
            Key::Copy(name, database, node) => format!("{APPS}{name}/db/{database}/at/{node}"),
            Key::Followed(name, node) => format!("{APPS}{name}/zone/{node}"),
            Key::Ring(name, ring_key) => format!("{APPS}{name}/{ring_key}"),
            Key::Card(node) => format!("{NODES}{node}"),
            Key::Up(node) => format!("{NODES}{node}/up"),
        }
    }

    /// Parses a registry key. Returns `None` for unrelated keys and for those of a newer version.
    #[must_use]
    pub fn read(key: &[u8]) -> Option<Key> {
        let key = core::str::from_utf8(key).ok()?;
        let id = |text: &str| text.parse::<Id>().ok().map(|id| id.0);
        if let Some(rest) = key.strip_prefix(NODES) {
            return match rest.split_once('/') {
                None => id(rest).map(Key::Card),
                Some((node, "up")) => id(node).map(Key::Up),
                Some(_) => None,
            };
        }
        let rest = key.strip_prefix(APPS)?;
        let (name, what) = rest.split_once('/').unwrap_or((rest, ""));
        let name = name.parse().ok()?;
        match what {
            "" if !rest.ends_with('/') => Some(Key::App(name)),
            "update" => Some(Key::Update(name)),
            "place" => Some(Key::Table(name)),
            _ => match what.split_once('/')? {
                ("at", node) => Some(Key::Report(name, id(node)?)),
                ("zone", node) => Some(Key::Followed(name, id(node)?)),
                ("db", database) => match database.split_once("/at/") {
                    Some((database, node)) => {
                        Some(Key::Copy(name, database.parse().ok()?, id(node)?))
                    }
                    None => Some(Key::Database(name, database.parse().ok()?)),
                },
                (kind, suffix) => Some(Key::Ring(name, RingKey::read(kind, suffix)?)),
            },
        }
    }
}

/// Encodes a value as JSON for the registry.
///
/// # Panics
///
/// Never for the record types of this crate, which all serialize to JSON.
#[must_use]
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("registry records serialize to JSON")
}

impl Report {
    /// Returns whether the program is running or may start, as opposed to being a standby or given
    /// up.
    #[must_use]
    pub fn is_at_work(&self) -> bool {
        !matches!(self.state, State::StandingBy | State::Failed)
    }

    /// Whether the instance is ready, past its probation, and passed its last health check.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.state == State::Ready && self.why.is_empty()
    }

    /// Returns the instance's current or most recent problem, if any.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        Some(self.why.as_str())
            .filter(|why| !why.is_empty() && ![PROBATION, AWAITING_TRAFFIC].contains(why))
    }
}

/// Inserts the decoded value, or removes the key. A value that cannot be decoded counts as absent,
/// because it will soon be rewritten.
pub(crate) fn put<K: Ord, V: DeserializeOwned>(
    all: &mut BTreeMap<K, V>,
    key: K,
    value: Option<&[u8]>,
) {
    match value.and_then(|value| serde_json::from_slice(value).ok()) {
        Some(value) => drop(all.insert(key, value)),
        None => drop(all.remove(&key)),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn keys_are_read_as_they_are_written() {
        let (name, node) = ("shop".parse::<Name>().unwrap(), NodeId([7; 32]));
        let keys = [
            Key::App(name.clone()),
            Key::Table(name.clone()),
            Key::Update(name.clone()),
            Key::Report(name.clone(), node),
            Key::Database(name.clone(), "main".parse().unwrap()),
            Key::Copy(name.clone(), "main".parse().unwrap(), node),
            Key::Followed(name.clone(), node),
            Key::Ring(name.clone(), RingKey::Seat(node)),
            Key::Ring(name.clone(), RingKey::Owner(17)),
            Key::Ring(name, RingKey::Word(0)),
            Key::Card(node),
            Key::Up(node),
        ];
        for key in keys {
            assert_eq!(Key::read(key.text().as_bytes()), Some(key));
        }
        for other in [
            "",
            "a",
            ".quorate/app/",
            ".quorate/app/a/",
            ".quorate/app/a/b",
            ".quorate/app/a/own/01",
            ".quorate/node/7",
        ] {
            assert_eq!(Key::read(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn an_undecodable_record_leaves_the_application_unchanged() {
        let name = "shop".parse::<Name>().unwrap();
        let definition = Definition::new(name.clone(), vec!["/opt/shop".into()]);
        let app = App { definition, build: 7, stopped: false, moved: None, zone: None };
        let (key, value) = (Key::App(name.clone()).text(), encode(&app));
        let mut view = View::default();
        view.take(key.as_bytes(), Some(&value));
        assert_eq!(view.app(&name), Some(&app));
        view.take(key.as_bytes(), Some(br#"{"definition":{},"colour":"red"}"#));
        assert!(view.is_unread(&name) && view.app(&name) == Some(&app));
        view.take(key.as_bytes(), None);
        assert_eq!(view, View::default());
    }
}
