//! Application definitions, as written in a TOML file and as stored in the registry.
//!
//! ```toml
//! name = "shop"
//! run = ["/opt/shop/server", "--port", "8080"]
//! ready = "http://127.0.0.1:8080/health"
//! place = { need = ["disk=ssd"], prefer = ["zone=a"], apart_from = ["billing"] }
//! ```
//!
//! Unknown keys are rejected, because the author relies on them. A node therefore never runs only
//! part of a definition that was written for a newer version.
//!
//! Each module below has the types of one setting, or of a few related ones. A check that needs the
//! registry is in [`program`](crate::program), [`data`](crate::data) or [`deploy`](crate::deploy).

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::activation::{Planned, Step};
use crate::definition::address::Address;
use crate::definition::confinement::Confinement;
use crate::definition::federation::ZoneSettings;
use crate::definition::history::Tiers;
use crate::definition::hooks::Hooks;
use crate::definition::ingress::{Http, Tcp};
use crate::definition::jobs::Job;
use crate::definition::partition_data::PartitionData;
use crate::definition::process::{Commands, Limits, StopSignal};
use crate::definition::release::RELEASE_TIMEOUT_MS;
use crate::definition::replication_defaults::{day, is_day, two};
use crate::definition::sealed_env::SealedEnv;
use crate::definition::snapshots::Snapshots;
use crate::definition::strategy::Policy;
use crate::definition::volumes::{SyncReplies, Volume};
use crate::definition::window::Window;
use crate::service::Service;
use crate::service::checks::Checks;
use crate::stack::Stack;
use crate::values::secret_name::SecretName;
use crate::values::{Label, Mode, Name, Ready, Span};

pub mod address;
pub mod confinement;
pub mod federation;
pub mod files;
pub mod history;
pub mod hooks;
pub mod ingress;
pub mod jobs;
#[cfg(test)]
mod limits;
mod migrate;
pub mod partition_data;
pub mod process;
pub mod release;
pub(crate) mod replication_defaults;
pub mod sealed_env;
pub mod snapshots;
pub mod strategy;
#[cfg(test)]
mod tests;
mod validation;
pub mod volumes;
pub mod window;

pub(crate) use validation::{check_replication, is_path};

/// Number of standby nodes for a singleton.
pub const STANDBYS: usize = 2;
/// The number of a partition (shard) of a ring's key space.
pub type Partition = u16;
/// Default number of partitions in a ring.
pub const PARTITIONS: u32 = 256;
/// Maximum number of partitions in a ring.
pub const MAX_PARTITIONS: u32 = 1_024;
/// Maximum number of instances of a pool or ring.
pub const MAX_COUNT: u32 = 256;
/// Maximum number of program arguments, and of environment variables.
pub const MAX_WORDS: usize = 256;
/// Maximum total size of the arguments and environment variables, in bytes.
pub const MAX_WORDS_BYTES: usize = 64 << 10;
/// Maximum number of labels, nodes or applications in one list of a definition.
pub const MAX_LISTED: usize = 64;
/// Maximum sum of the weights of preferred labels, so that they never outweigh an avoided one.
pub const MAX_TOTAL_WEIGHT: u32 = 99;
/// Minimum and maximum `ttl` in milliseconds: how long an unresponsive node retains a singleton's
/// lock.
pub const TTL_MS: (u64, u64) = (1_000, 300_000);
/// Maximum timeout for starting or stopping a program, in milliseconds.
pub const MAX_LIMIT_MS: u64 = 3_600_000;
/// The default `start_within`, in milliseconds.
pub(crate) const START_WITHIN_MS: u64 = 60_000;

/// Maximum number of databases per application.
pub const MAX_DATABASES: usize = 8;
/// Maximum number of services per application.
pub const MAX_SERVICES: usize = 16;

/// Timeout in milliseconds for activation steps that involve only the local system.
const LOCAL_STEP_TIMEOUT_MS: u64 = 10_000;
/// Timeout in milliseconds for fetching a large database from another node before the program
/// starts.
const CATCH_UP_TIMEOUT_MS: u64 = 900_000;
/// Timeout in milliseconds for the required number of replicas to become available. It is very long
/// because an operator may have to start a node.
const REPLICAS_TIMEOUT_MS: u64 = 365 * 24 * 3_600_000;
/// Timeout in milliseconds for importing or extracting the directories before the program starts.
const FILES_TIMEOUT_MS: u64 = 24 * 3_600_000;
/// Timeout in milliseconds for fetching and extracting an artifact.
pub const ARTIFACT_TIMEOUT_MS: u64 = 900_000;

/// The definition of an application.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Definition"))]
#[serde(deny_unknown_fields, remote = "Self")]
pub struct Definition {
    /// The application's name.
    pub name: Name,
    /// Whether the application is a singleton, a pool or a ring.
    #[serde(default)]
    pub mode: Mode,
    /// For a pool, the number of instances. For a ring, the maximum number; by default a ring runs
    /// on every eligible node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// The number of partitions into which a ring's keys are divided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Gives each partition of a ring a directory that moves with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_data: Option<PartitionData>,
    /// The file or directory that has the program: its path in a definition file, and its digest once it
    /// is uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact: Option<String>,
    /// The program and its arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub run: Vec<String>,
    /// The command that runs once before each new version starts, such as a migration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub release: Vec<String>,
    /// A systemd unit to start, as an alternative to `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// A container image to start, as an alternative to `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The commands of a custom backend, as an alternative to `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<Commands>,
    /// A Compose project, as an alternative to `run`. `quorate deploy` writes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<Stack>,
    /// The container's entry point, instead of its image's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// The host devices that the container can use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// The arguments passed to the container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// The host files and directories mounted into the container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<String>,
    /// The host ports mapped into the container. If empty, the container uses the host's network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    /// The container network to join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Environment variables for the program.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The variables whose values are stored as a secret. `env_file` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_env: Option<SealedEnv>,
    /// The secrets that the program receives as environment variables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretName>,
    /// The secrets that it receives as files. The variable `NAME_FILE` has the path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secret_files: Vec<SecretName>,
    /// The program's working directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// The user that runs the program, by name or ID. On nodes that run as root, `run` gets one of its own by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The host name that the program sees on every node, instead of the machine's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// What the program's access token permits beyond its own keys, locks and events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confine: Option<Confinement>,
    /// The program's resource limits.
    #[serde(default, skip_serializing_if = "Limits::is_empty")]
    pub limits: Limits,
    /// The signal that asks the program to stop, instead of the backend's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<StopSignal>,
    /// The readiness check.
    #[serde(default)]
    pub ready: Ready,
    /// The timing of health checks once the program is ready.
    #[serde(default)]
    pub check: Check,
    /// Further health checks, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub health: Checks,
    /// The commands that run when the application moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hooks: Option<Hooks>,
    /// The lease TTL: how long after a singleton's node was last seen another node may take over.
    #[serde(default = "ttl")]
    pub ttl: Span,
    /// The time allowed for the program to become ready.
    #[serde(default = "start_within")]
    pub start_within: Span,
    /// The time allowed for the program to exit after it is asked to stop. It is extended while the program
    /// writes to a disk.
    #[serde(default = "stop_within")]
    pub stop_within: Span,
    /// How this version is tried when it replaces another, and rolled back if it fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<Policy>,
    /// Whether a deploy may start the new version of a site without data beside the old one, so that
    /// both run at once. By default a singleton never runs twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<bool>,
    /// The placement constraints.
    #[serde(default)]
    pub place: Constraints,
    /// Dependencies: the program starts once each of these applications is ready on some node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Name>,
    /// The units of node capacity that one instance uses.
    #[serde(default = "one")]
    pub size: u32,
    /// The replicated SQLite databases, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub database: BTreeMap<Name, Database>,
    /// The replicated directories. See [`files`](crate::definition::files).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// Names and paths in `files` that are not replicated, such as caches. `*` stands for any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// The replicated file systems, by name. See [`volumes`](crate::definition::volumes).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volume: BTreeMap<Name, Volume>,
    /// Which replies wait until the volumes and `files` are replicated. By default all do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_replies: Option<SyncReplies>,
    /// How long the point-in-time history keeps a restore point every ten seconds, and every minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<Tiers>,
    /// Where the databases and directories are copied outside the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Snapshots>,
    /// Makes replication asynchronous: a commit waits only for the commits that are this much older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_lag: Option<Span>,
    /// The host names under which the ingress serves the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<Http>,
    /// The TCP ports that the ingress forwards to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tcp: Vec<Tcp>,
    /// The scheduled commands, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub job: BTreeMap<Name, Job>,
    /// The services to register for service discovery, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service: BTreeMap<Name, Service>,
    /// What the application's zones share, and what a partition between them does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneSettings>,
    /// The virtual IPs that move with the application.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(schema_with = "address::schema"))]
    #[serde(serialize_with = "address::write", deserialize_with = "address::read")]
    pub address: Vec<Address>,
}

impl Serialize for Definition {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Definition::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Definition {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Definition, D::Error> {
        let mut definition = Definition::deserialize(deserializer)?;
        definition.migrate_copies();
        definition.add_archive();
        definition.add_image();
        definition.await_http_port();
        Ok(definition)
    }
}

/// A replicated SQLite database.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "a table, as in { path = \"/var/lib/shop/main.db\" }")]
pub struct Database {
    /// The database file: an absolute path, or a path relative to the application's directory on
    /// each node.
    pub path: String,
    /// The number of replicas, including the primary, that must store a commit before the program
    /// sees it succeed. A cluster with fewer nodes uses those that it has, until more have joined.
    #[serde(default = "two")]
    pub copies: u32,
    /// The retention period for point-in-time restore. `0s` disables the history.
    #[serde(default = "day", skip_serializing_if = "is_day")]
    pub keep: Span,
}

impl Database {
    pub(crate) fn at(path: String) -> Database {
        Database { path, copies: two(), keep: day() }
    }
}

/// An application's placement constraints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { need = [\"disk=ssd\"] }")]
pub struct Constraints {
    /// Labels that a node must all have to be eligible.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub need: Vec<Label>,
    /// Labels of preferred nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prefer: Vec<Label>,
    /// The weights of labels in `prefer`; 1 by default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub weights: BTreeMap<Label, u8>,
    /// Labels of nodes to use only if no other node is eligible.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub avoid: Vec<Label>,
    /// If not empty, the only eligible nodes, by alias or ID. The registry stores full IDs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// Affinity: once these applications run, place this one only on their nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub beside: Vec<Name>,
    /// Anti-affinity: never place this application on a node that runs one of these.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart_from: Vec<Name>,
    /// The maintenance window. Optional moves happen only during it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
}

impl Constraints {
    /// Returns the weight of a preferred label.
    pub(crate) fn weight(&self, label: &Label) -> u8 {
        self.weights.get(label).copied().unwrap_or(1)
    }
}

/// The timing of the health checks of a program with a TCP or HTTP probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { every = \"5s\" }")]
pub struct Check {
    /// The interval between health checks.
    pub every: Span,
    /// The timeout of each health check.
    pub within: Span,
    /// The number of consecutive failed checks after which the program is restarted.
    pub failures: u32,
}

impl Default for Check {
    fn default() -> Check {
        Check { every: Span(5_000), within: Span(2_000), failures: 3 }
    }
}

fn ttl() -> Span {
    Span(5_000)
}

fn start_within() -> Span {
    Span(START_WITHIN_MS)
}

/// As under systemd.
fn stop_within() -> Span {
    Span(90_000)
}

fn one() -> u32 {
    1
}

impl Definition {
    /// Returns the definition of a singleton with default settings.
    #[must_use]
    pub fn new(name: Name, run: Vec<String>) -> Definition {
        Definition {
            name,
            mode: Mode::Singleton,
            count: None,
            partitions: None,
            partition_data: None,
            confine: None,
            zones: None,
            artifact: None,
            run,
            release: Vec::new(),
            entrypoint: None,
            devices: Vec::new(),
            secrets: Vec::new(),
            secret_files: Vec::new(),
            http: None,
            tcp: Vec::new(),
            job: BTreeMap::new(),
            unit: None,
            image: None,
            args: Vec::new(),
            mounts: Vec::new(),
            ports: Vec::new(),
            network: None,
            env: BTreeMap::new(),
            sealed_env: None,
            dir: None,
            user: None,
            hostname: None,
            limits: Limits::default(),
            stop_signal: None,
            ready: Ready::Started,
            check: Check::default(),
            ttl: ttl(),
            start_within: start_within(),
            stop_within: stop_within(),
            update: None,
            overlap: None,
            place: Constraints::default(),
            after: Vec::new(),
            size: one(),
            database: BTreeMap::new(),
            backend: None,
            stack: None,
            health: Checks::new(),
            hooks: None,
            files: Vec::new(),
            exclude: Vec::new(),
            volume: BTreeMap::new(),
            sync_replies: None,
            history: None,
            snapshots: None,
            max_lag: None,
            service: BTreeMap::new(),
            address: Vec::new(),
        }
    }

    /// Returns the desired number of instances, assuming that enough nodes are eligible.
    #[must_use]
    pub fn instances(&self) -> usize {
        match self.mode {
            Mode::Singleton => 1,
            Mode::Pool => self.count.unwrap_or(1) as usize,
            Mode::Ring => self.count.unwrap_or(MAX_COUNT) as usize,
        }
    }

    /// Returns the number of partitions of a ring, or 0 for other modes.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        match self.mode {
            Mode::Ring => self.partitions.unwrap_or(PARTITIONS),
            Mode::Singleton | Mode::Pool => 0,
        }
    }

    /// Returns whether a program started from `other` also satisfies this definition without a
    /// restart: the two differ only in placement, dependencies, services, jobs, hooks, history, snapshots, zone settings,
    /// `discard_after`, update policy, `overlap`, or ingress settings other than the program's ports.
    #[must_use]
    pub fn runs_like(&self, other: &Definition) -> bool {
        let what = |of: &Definition| Definition {
            hooks: None,
            history: None,
            snapshots: None,
            zones: None,
            partition_data: of
                .partition_data
                .clone()
                .map(|it| PartitionData { discard_after: None, ..it }),
            update: None,
            overlap: None,
            place: Constraints::default(),
            count: None,
            after: Vec::new(),
            size: one(),
            service: BTreeMap::new(),
            http: None,
            tcp: Vec::new(),
            job: BTreeMap::new(),
            stack: of.stack.as_ref().map(Stack::essence),
            ..of.clone()
        };
        // Only a start checks that the program listens there, and only a start has a trial.
        what(self) == what(other) && self.program_ports() == other.program_ports()
    }

    /// Returns the activation steps in order, with their timeouts.
    #[must_use]
    pub fn way(&self) -> Vec<Planned> {
        let database = [Step::Seal, Step::CatchUp, Step::Replicate].into_iter();
        let database = database.filter(|_| !self.database.is_empty());
        let up_ms = self.start_within.0.max(CATCH_UP_TIMEOUT_MS);
        let database = database.map(|step| {
            let up_ms = if step == Step::Replicate { REPLICAS_TIMEOUT_MS } else { up_ms };
            Planned { step, up_ms, down_ms: LOCAL_STEP_TIMEOUT_MS }
        });
        let prepare = self.needs_preparation().then_some(Planned {
            step: Step::Prepare,
            up_ms: ARTIFACT_TIMEOUT_MS,
            down_ms: LOCAL_STEP_TIMEOUT_MS,
        });
        let start_ms = if self.files.is_empty() { LOCAL_STEP_TIMEOUT_MS } else { FILES_TIMEOUT_MS };
        let release_ms = if self.release.is_empty() { 0 } else { RELEASE_TIMEOUT_MS };
        let has_services = self.stack.is_some();
        let start = Planned {
            step: Step::Start,
            up_ms: start_ms + if has_services { 0 } else { release_ms },
            down_ms: self.stop_within.0,
        };
        // A stack's release command needs some of its services.
        let services = has_services.then_some(Planned {
            step: Step::Services,
            up_ms: self.start_within.0 + release_ms,
            down_ms: LOCAL_STEP_TIMEOUT_MS,
        });
        let ready = Planned {
            step: Step::Ready,
            up_ms: self.start_within.0,
            down_ms: LOCAL_STEP_TIMEOUT_MS,
        };
        let program = [start].into_iter().chain(services).chain([ready]);
        let publish = Planned {
            step: Step::Publish,
            up_ms: LOCAL_STEP_TIMEOUT_MS,
            down_ms: LOCAL_STEP_TIMEOUT_MS + self.http.as_ref().map_or(0, |http| http.drain.0),
        };
        let publish = (!self.service.is_empty() || self.http.is_some()).then_some(publish);
        let address = Planned {
            step: Step::Address,
            up_ms: LOCAL_STEP_TIMEOUT_MS,
            down_ms: LOCAL_STEP_TIMEOUT_MS,
        };
        let address = (!self.address.is_empty()).then_some(address);
        let own =
            Planned { step: Step::Own, up_ms: self.start_within.0, down_ms: self.stop_within.0 };
        let own = (self.mode == Mode::Ring).then_some(own);
        let before = database.chain(prepare);
        before.chain(program).chain(address).chain(publish).chain(own).collect()
    }

    /// Returns whether a node must fetch an artifact or decrypt secrets before it starts the program.
    #[must_use]
    pub fn needs_preparation(&self) -> bool {
        self.artifact.is_some()
            || self.stack.is_some()
            || self.sealed_env.is_some()
            || self.program_secrets().next().is_some()
            || self.image.as_deref().is_some_and(crate::image::is_pinned)
    }
}
