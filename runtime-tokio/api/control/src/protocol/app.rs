//! Control protocol requests and replies for applications and the nodes that run them.

use std::collections::BTreeMap;

use quorate_core::apps::checks::CheckStatus;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::Origin;
use quorate_core::apps::deploy::progress::Step;
use quorate_core::apps::placement::Reason;
use quorate_core::apps::record::State;
use quorate_core::apps::secrets::SecretName;
use quorate_core::apps::timeline::Move;
use quorate_core::apps::window::Window;
use quorate_core::apps::words::{Label, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Blob;
use super::deploy::{
    DeployDoc, DeploymentDoc, PlanDoc, ProjectDoc, SecretDoc, ServiceAsk, ServiceSamples,
    StackUpload, UsageDoc,
};
use super::properties::{Confirmation, Effect, Properties, change, read};
use super::tagged::tagged;
use super::traffic::{AccessDoc, TrafficDoc};

/// A request about applications.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AppAsk {
    /// Creates an application, or starts a deploy of its new definition at once.
    Apply {
        definition: Box<Definition>,
        /// The paths whose data the definition may leave behind.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        without: Vec<String>,
        /// As in `Deploy`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expected: Option<u64>,
    },
    /// Returns what would change, and records a deploy of the definition, which the cluster carries out.
    Deploy {
        definition: Box<Definition>,
        /// The paths whose data the definition may leave behind.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        without: Vec<String>,
        #[serde(default)]
        origin: Origin,
        /// The number of the latest deploy when the client began, or 0 if there was none.
        expected: Option<u64>,
        #[serde(default)]
        dry_run: bool,
    },
    /// Like `Deploy`, for a Compose project.
    DeployStack {
        definition: Box<Definition>,
        upload: StackUpload,
        origin: Origin,
        expected: Option<u64>,
        dry_run: bool,
    },
    /// Returns a stack's project, which has passwords, for its next version.
    Project {
        name: Name,
    },
    /// Writes a stack and its data to the new directory `to` on this machine, for plain Compose.
    ExportStack {
        name: Name,
        to: String,
    },
    /// A request about one service of a stack.
    Service {
        name: Name,
        service: String,
        ask: ServiceAsk,
    },
    /// Streams the progress of a deploy, or else of the latest one. Fails unless its version is ready.
    AwaitDeploy {
        name: Name,
        number: Option<u64>,
    },
    /// Waits until every instance is ready with the current definition, one of them on `node`.
    AwaitReady {
        name: Name,
        node: Option<String>,
    },
    /// Returns an application's deploys.
    History {
        name: Name,
    },
    /// Returns the status of one application, or of all.
    Status {
        name: Option<Name>,
    },
    /// Returns an application's definition.
    Show {
        name: Name,
    },
    /// Returns each node's placement score for an application, with the reasons.
    Explain {
        name: Name,
    },
    /// Returns the processor time and memory of each ready instance.
    Usage {
        name: Name,
    },
    /// Returns the rate, the errors and the latency of an application's requests through every ingress.
    Traffic {
        name: Name,
    },
    /// Returns the last requests of an application, from the ingress of `node` or else from all.
    AccessLog {
        name: Name,
        lines: u64,
        node: Option<String>,
        follow: bool,
    },
    /// Returns the owner of a key in a ring.
    Owner {
        name: Name,
        key: Blob,
    },
    /// Returns the last lines of an application's log: from `node` if given, else from this node if
    /// the application runs here, else from the node where it runs or last ran.
    Logs {
        name: Name,
        lines: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        /// Whether to keep streaming new output, following the application across nodes.
        #[serde(default)]
        follow: bool,
    },
    Move {
        name: Name,
        node: String,
    },
    /// Restores the last other version that was ready.
    Rollback {
        name: Name,
    },
    /// Restores the version of a deploy.
    RollbackTo {
        name: Name,
        number: u64,
    },
    /// Orders new ACME certificates for an application.
    Renew {
        name: Name,
    },
    /// Moves singletons to nodes with less load.
    Rebalance {
        #[serde(default)]
        dry_run: bool,
    },
    Restart {
        name: Name,
    },
    Stop {
        name: Name,
    },
    /// Forces the stops that are in progress: those of the application `name`, those on `node`, or all.
    ForceStop {
        name: Option<Name>,
        node: Option<String>,
    },
    Start {
        name: Name,
        /// Accepts the data even if the restore of a backup has found that it may be outdated.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    Remove {
        name: Name,
    },
    /// Restores an application's database to a point in time or from a file. While the application
    /// is running, this must be sent to its node.
    Restore {
        name: Name,
        /// The database that a file replaces, if the application has several. A time applies to all of them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        database: Option<Name>,
        /// The time to restore to, in milliseconds since the Unix epoch. Excludes `from`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at_ms: Option<u64>,
        /// The absolute path of a file on this machine to restore from. Excludes `at_ms`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<String>,
        /// Whether to perform the restore. If false, the reply only describes what it would do.
        #[serde(default)]
        yes: bool,
    },
    /// Copies a directory on this machine into a volume of a stopped application.
    ImportVolume {
        name: Name,
        /// Required if the application has several.
        volume: Option<Name>,
        /// An absolute path. By default it is the volume's own.
        from: Option<String>,
        /// Whether the volume's present files may be deleted.
        overwrite: bool,
    },
    /// Copies files out of a volume, to this machine.
    ExportVolume {
        name: Name,
        /// Required if the application has several. A stack's have their names from its Compose file.
        volume: Option<String>,
        /// The absolute path of the copy, which must not exist.
        to: String,
        /// A file or directory in the volume. By default it is all of it.
        path: Option<String>,
        /// A past time, in milliseconds since the Unix epoch.
        at_ms: Option<u64>,
    },
    /// Returns the last lines of a job's output: from `node` if given, else from where it last ran.
    JobLogs {
        name: Name,
        job: Name,
        lines: u64,
        node: Option<String>,
    },
    /// Runs a command beside a ready instance, or a shell if `run` is empty, and streams its output.
    Exec {
        name: Name,
        run: Vec<String>,
        node: Option<String>,
    },
    /// Like [`AppAsk::Exec`], with a terminal, for which the input must be
    /// [encoded](quorate_app_host::terminal). A stack runs it in `service`.
    ExecInTerminal {
        name: Name,
        run: Vec<String>,
        node: Option<String>,
        service: Option<String>,
    },
    /// Verifies a stopped application's databases, runs a command on them like [`AppAsk::Exec`], and records the
    /// result.
    Migrate {
        name: Name,
        run: Vec<String>,
    },
    /// Writes to the standard input of a command from [`AppAsk::Exec`]. No bytes close it.
    Input {
        id: u64,
        bytes: Blob,
    },
    /// Lists the secrets, without their values.
    Secrets,
    /// Sets a secret, and restarts the programs that receive it.
    SetSecret {
        name: SecretName,
        value: quorate_secrets::Value,
    },
    RemoveSecret {
        name: SecretName,
    },
    /// Lets every application continue with as many copies as there will be `nodes`, until more have joined.
    /// Names those that needed more.
    LimitCopies {
        nodes: u32,
    },
    /// Lists the nodes that run applications.
    Nodes,
    /// Changes a node's scheduling settings.
    Node {
        node: String,
        change: NodeChange,
    },
}

impl AppAsk {
    #[deny(clippy::wildcard_enum_match_arm)]
    #[expect(clippy::too_many_lines, reason = "one short match arm for each of many requests")]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            AppAsk::Status { .. }
            | AppAsk::Show { .. }
            | AppAsk::AwaitDeploy { .. }
            | AppAsk::AwaitReady { .. }
            | AppAsk::History { .. }
            | AppAsk::Explain { .. }
            | AppAsk::Usage { .. }
            | AppAsk::Traffic { .. }
            | AppAsk::AccessLog { .. }
            | AppAsk::Owner { .. }
            | AppAsk::Logs { .. }
            | AppAsk::Rebalance { dry_run: true }
            | AppAsk::JobLogs { .. }
            | AppAsk::Service { ask: ServiceAsk::Logs { .. } | ServiceAsk::Usage, .. }
            | AppAsk::Secrets
            | AppAsk::Nodes => read(),
            // Its arguments may contain a password, and so may a mistyped first word.
            AppAsk::Exec { name, run, .. }
            | AppAsk::ExecInTerminal { name, run, .. }
            | AppAsk::Service { name, ask: ServiceAsk::Exec { run }, .. } => {
                let is_path = |it: char| it.is_alphanumeric() || "/._-+".contains(it);
                let program = run.first().map_or("sh", String::as_str);
                let program = if program.chars().all(is_path) { program } else { "[redacted]" };
                change().online().audited("run command beside", &format!("{name} {program}"))
            }
            AppAsk::Migrate { name, .. } => {
                change().online().audited("migrate databases", name.as_str())
            }
            AppAsk::Project { name } => change().audited("read variables of", name.as_str()),
            AppAsk::Input { .. } => change().online(),
            AppAsk::SetSecret { name, .. } => change().audited("set secret", name.as_str()),
            AppAsk::RemoveSecret { name } => change().audited("remove secret", name.as_str()),
            AppAsk::Rebalance { dry_run: false } => change().audited("rebalance", "applications"),
            AppAsk::LimitCopies { nodes } => {
                change().audited("limit copies to", &nodes.to_string())
            }
            AppAsk::Renew { name } => change().audited("renew certificates", name.as_str()),
            AppAsk::Rollback { name } => change().audited("roll back application", name.as_str()),
            AppAsk::RollbackTo { name, number } => {
                change().audited("roll back application", &format!("{name} {number}"))
            }
            // Even a dry run may have a node pull an image.
            AppAsk::Deploy { dry_run: true, .. } | AppAsk::DeployStack { dry_run: true, .. } => {
                change()
            }
            AppAsk::Deploy { definition, .. } | AppAsk::DeployStack { definition, .. } => {
                change().audited("deploy application", definition.name.as_str())
            }
            AppAsk::Apply { definition, .. } => {
                change().audited("define application", definition.name.as_str())
            }
            AppAsk::Move { name, node } => {
                change().audited("move application", &format!("{name} {node}"))
            }
            AppAsk::Restart { name } => change().audited("restart application", name.as_str()),
            AppAsk::Service { name, service, ask: ServiceAsk::Restart } => {
                change().online().audited("restart service", &format!("{name} {service}"))
            }
            AppAsk::Stop { name } => change().audited("stop application", name.as_str()),
            AppAsk::ForceStop { name, node } => {
                let target = name.as_ref().map(Name::as_str).or(node.as_deref());
                change().audited("force stop", target.unwrap_or("applications"))
            }
            AppAsk::Start { name, .. } => change().audited("start application", name.as_str()),
            AppAsk::Remove { name } => change().audited("remove application", name.as_str()),
            AppAsk::Restore { yes: false, .. } => read().confirmed(Confirmation::Preview),
            AppAsk::Restore { name, yes: true, .. } => {
                change().audited("restore database of", name.as_str())
            }
            AppAsk::ImportVolume { name, .. } => {
                change().audited("import volume of", name.as_str())
            }
            // It creates files on the node.
            AppAsk::ExportVolume { name, .. } | AppAsk::ExportStack { name, .. } => {
                change().audited("export volume of", name.as_str())
            }
            AppAsk::Node { node, change: what } => {
                let action = match what {
                    NodeChange::Drain => "drain node",
                    NodeChange::Cordon => "cordon node",
                    NodeChange::Uncordon => "uncordon node",
                    NodeChange::Label { .. } => "label node",
                    NodeChange::Window { .. } => "give node a window",
                };
                change().audited(action, node)
            }
        }
    }

    /// Returns whether the request changes any state.
    pub fn changes(&self) -> bool {
        self.properties().effect != Effect::Read
    }
}

/// A change to a node's scheduling settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum NodeChange {
    /// Moves all instances off the node, and places no new ones on it.
    Drain,
    /// Places no new instances on the node.
    Cordon,
    /// Undoes a cordon or drain, making the node schedulable again.
    Uncordon,
    /// Sets the maintenance window, to which optional moves to or from the node are restricted.
    /// `None` allows them at any time.
    Window { window: Option<Window> },
    /// Changes the node's labels and capacity.
    Label {
        add: Vec<Label>,
        /// The keys of the labels to remove.
        remove: Vec<String>,
        /// The node's new capacity, or 0 for unlimited.
        capacity: Option<u32>,
    },
}

tagged! { "answer", JsonSchema
    /// A reply about applications.
    pub enum AppAnswer {
        App(Box<AppDoc>),
        /// One node's placement score, with the reasons for it.
        Judged {
            node: String,
            /// The score, or `None` if the node is not eligible.
            score: Option<i64>,
            reasons: Vec<Reason>,
        },
        Owner(OwnerDoc),
        Defined {
            definition: Box<Definition>,
        },
        Said {
            text: Blob,
            /// The start time of each line, in milliseconds since the Unix epoch, or 0 if unknown.
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            times_ms: Vec<u64>,
            /// The node that the output came from.
            #[serde(default)]
            node: String,
            /// An additional note for the user.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        /// A description of what a restore would do.
        Restores(RestoreDoc),
        /// The requested change has been made, or has been recorded and will take effect.
        Done {
            name: String,
            /// The outcome: `defined`, `changed`, `unchanged`, `moves`, `restarts`, `stops`,
            /// `starts`, `restored`, `imported`, `exported`, `written_out`, `service_restarted`, `rolled_back`, `renews`, `forced`, `removed`, or `ending` (removed, but some instances are still
            /// running).
            done: String,
            /// An additional note for the user.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        Node(NodeDoc),
        Secret(SecretDoc),
        SecretChanged {
            name: String,
            /// The outcome: `set`, `unchanged` or `removed`.
            done: String,
            /// An additional note for the user.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        /// What the instance on `node` has used in the last ten minutes, oldest first.
        Usage {
            node: String,
            samples: Vec<UsageDoc>,
            /// A counter of the commits to its replicated databases and files.
            commits: Option<u64>,
            /// Why that is not known.
            problem: Option<String>,
            /// The samples of each service of a stack.
            #[serde(default, skip_serializing_if = "ServiceSamples::is_empty")]
            services: ServiceSamples,
        },
        Traffic(TrafficDoc),
        /// A request that the ingress of `node` has served.
        Access {
            node: String,
            #[serde(flatten)]
            entry: Box<AccessDoc>,
        },
        /// Some requests that the ingress of `node` has served are not shown.
        AccessGap {
            node: String,
            note: String,
        },
        /// A command has started beside the program on `node`.
        Executing {
            id: u64,
            node: String,
        },
        /// A piece of that command's output.
        Output {
            bytes: Blob,
            stderr: bool,
        },
        /// That command's exit status, as a shell reports it.
        Exited {
            status: i32,
        },
        Plan(PlanDoc),
        Project(ProjectDoc),
        /// A deploy that has just been recorded, or has ended.
        Deploy(Box<DeployDoc>),
        /// What a deploy is now waiting for.
        Progress {
            number: u64,
            step: Step,
            text: String,
        },
        /// An application's deploys, newest first.
        History {
            name: String,
            deploys: Vec<DeployDoc>,
        },
        /// The moves that a rebalancing has made, or would make.
        Rebalanced {
            moves: Vec<TransferDoc>,
            dry_run: bool,
        },
    }
}

/// One move of a rebalancing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransferDoc {
    pub name: String,
    pub from: String,
    pub to: String,
}

/// The status of an application.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AppDoc {
    pub name: String,
    pub mode: String,
    /// The application's state: `ready`, `partly`, `starting`, `waiting`, `failing`, `failed`,
    /// `unplaced`, `stopping`, `stopped`, `elsewhere` (it runs in another zone), or `unknown`.
    pub state: String,
    /// The number of ready instances. `wanted` is the desired number.
    pub ready: u64,
    pub wanted: u64,
    /// The reason why the application is not running as defined, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// A suggested fix for the problem in `why`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
    pub instances: Vec<InstanceDoc>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<DatabaseDoc>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ring: Option<RingDoc>,
    /// The cluster members that are eligible to run the application but are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<String>,
    /// Problems that are not an outage, such as a failed health check, a recent crash, an
    /// unfinished update or a lost replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// What a failover can lose by design. Empty if the definition cannot be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub can_lose: Vec<LossDoc>,
    /// `trial` while a new version is on trial, or `rolled_back` after it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<String>,
    /// The stops that are requested or in progress, and the last ones if they did not end cleanly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stops: Vec<StopDoc>,
    /// The latest starts, switchovers and failovers, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<Move>,
    #[serde(default, skip_serializing_if = "DeploymentDoc::is_empty")]
    pub deployment: DeploymentDoc,
}

/// One kind of data that a failover can lose.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LossDoc {
    /// `nothing`, `everything`, or the cause: `max_lag`, `copies`, `files`, `volume`, `partition_data`,
    /// `local`, `containers` or `zone`.
    pub kind: String,
    pub what: String,
}

impl LossDoc {
    pub(crate) fn all_of(
        view: &quorate_core::apps::record::View,
        app: &quorate_core::apps::record::App,
    ) -> Vec<LossDoc> {
        let losses = app.failover_losses(view).into_iter();
        losses.map(|it| LossDoc { kind: it.kind().to_owned(), what: it.to_string() }).collect()
    }
}

/// The stop of an application's instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StopDoc {
    pub node: String,
    pub state: StopState,
    /// When it began, in milliseconds since the Unix epoch on that node's clock, if that is recorded.
    pub at_ms: Option<u64>,
    /// Whether an operator has forced it.
    pub forced: bool,
    /// What it is waiting for, or what went wrong.
    pub message: String,
}

/// The state of a [`StopDoc`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StopState {
    /// The program has not been signalled yet.
    Requested,
    /// The program is exiting, or its last data is being replicated.
    Stopping,
    /// Its last data cannot be replicated, so the node keeps the application.
    Blocked,
    /// It has ended, and the program had to be killed.
    Killed,
    /// It has ended, and some data may not have reached the replicas.
    Unreplicated,
}

impl StopState {
    /// Returns whether the stop has ended.
    #[must_use]
    pub fn is_over(self) -> bool {
        matches!(self, StopState::Killed | StopState::Unreplicated)
    }
}

/// The owner of a key in a ring.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PartitionOwner")]
pub struct OwnerDoc {
    pub partition: u64,
    pub node: String,
    /// The owning instance's address, if the program or its definition provides one.
    pub address: Option<String>,
    /// The owner's fencing token, greater than that of any previous owner.
    pub token: u64,
}

/// A description of the state that a database would be restored to.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestoreDoc {
    pub name: String,
    pub database: String,
    /// The time to restore to, in milliseconds since the Unix epoch. All later commits are undone.
    /// A restore to this time chooses the same state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// How long ago `at_ms` was, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ago_ms: Option<u64>,
    /// The file to restore from, if the restore is not to a point in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// The status of a ring's partitions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RingDoc {
    pub partitions: u64,
    pub shares: Vec<ShareDoc>,
    /// The number of partitions that are moving to another node.
    pub moving: u64,
    /// The number of partitions that have no owner.
    pub unowned: u64,
    /// The first few unowned partitions or, if there are none, the first few moving ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub first: Vec<u64>,
    /// The reason why the partitions in `first` are waiting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// One node's share of a ring's partitions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShareDoc {
    pub node: String,
    pub owns: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
}

impl AppDoc {
    /// Returns whether the application is not running as defined, and needs either an operator or a
    /// retry.
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        let lacks = ["partly", "waiting", "failing", "failed", "unplaced"];
        self.why.is_some() && lacks.contains(&&self.state[..])
    }

    /// Returns why a failover might fail or lose data, if it might.
    #[doc(hidden)]
    #[must_use]
    pub fn failover_risk(&self) -> Option<&'static str> {
        let has_standby = self.instances.iter().any(|it| it.state == State::StandingBy)
            || !self.deployment.follows_to.is_empty();
        let has_no_spare = |database: &DatabaseDoc| {
            let standbys = database.copies.iter().filter(|it| it.state == "in_sync");
            (standbys.count() as u64) < database.wanted
        };
        match &self.state[..] {
            "ready" if !self.warnings.is_empty() => {
                Some("it has warnings, which may affect a failover")
            }
            "ready" if self.mode == "singleton" && !has_standby => {
                Some("no node could take over: start another with `quorate up --apps`")
            }
            "ready" if self.databases.iter().any(has_no_spare) => Some(
                "after a failover, commits would wait for a replica that does not exist: start \
                 another node with `quorate up --apps`, or lower `copies`",
            ),
            "ready" | "stopped" | "elsewhere" => None,
            _ => Some("it is not ready"),
        }
    }
}

/// The status of a replicated database.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseDoc {
    pub name: String,
    pub path: String,
    /// The number of replicas, including the primary, that must have a commit before it is
    /// acknowledged to the program.
    pub wanted: u64,
    pub copies: Vec<CopyDoc>,
    /// The replicated directories, if this database is their archive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// The path of each volume by its name, if this is their image.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<Name, String>,
    /// The volumes and directories of a stack that this image has, by their names in the Compose file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stack_volumes: Vec<String>,
    /// What the volumes hold, in bytes, while they are mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
    /// What they may hold then: their `size`, or what fits on their replicas' disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// The last time at which the latest snapshot had every commit, in milliseconds since the Unix
    /// epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_ms: Option<u64>,
}

/// The status of one replica of a database.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CopyDoc {
    pub node: String,
    /// The replica's state: `writes` (the primary), `in_sync` (it has every acknowledged commit),
    /// or `behind`.
    pub state: String,
    /// The number of changes by which the replica lags, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<u64>,
    /// The progress of long work on the replicated directories.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub progress: String,
    /// The replica's problems and their remedies, one on each line. Empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The path of the newest database file that was quarantined on the node because it had
    /// diverged from the other replicas. A directory with quarantined files ends with `/`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub aside: String,
    /// The space that the volumes' image takes on the node's disk, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_bytes: Option<u64>,
    /// The space that their restore points take there, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_bytes: Option<u64>,
}

/// The status of an application's instance on one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct InstanceDoc {
    pub node: String,
    pub state: State,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// Whether the instance runs the latest definition.
    pub current: bool,
    pub failures: u32,
    /// The time at which the instance entered its state, in milliseconds since the Unix epoch on
    /// that node's clock.
    pub since_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The latest results of the named health checks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: BTreeMap<Name, CheckStatus>,
}

impl InstanceDoc {
    /// Returns whether the instance is still ready, but has failed its last health check.
    #[must_use]
    pub fn fails_health_check(&self) -> bool {
        self.state == State::Ready && self.why.starts_with(quorate_core::apps::record::FAILED_CHECK)
    }
}

/// A node that runs applications.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeDoc {
    pub node: String,
    pub up: bool,
    /// Whether the node is an unreachable cluster member whose lease has expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub down: bool,
    /// Whether no applications are defined, in which case no node registers itself as up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idle: bool,
    pub cordoned: bool,
    pub draining: bool,
    pub capacity: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
    pub labels: Vec<Label>,
    /// The applications that run on the node.
    pub apps: Vec<String>,
    /// A warning about the change that was just made to the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl NodeDoc {
    /// Returns why the node takes no new instances, if it does not.
    #[must_use]
    pub fn restriction(&self) -> Option<&'static str> {
        match self {
            NodeDoc { draining: true, apps, .. } if apps.is_empty() => Some("drained"),
            NodeDoc { draining: true, .. } => Some("draining"),
            NodeDoc { cordoned: true, .. } => Some("cordoned"),
            _ => None,
        }
    }
}
