//! The requests about applications, and what each of them may change.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::Origin;
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::values::Name;
use serde::{Deserialize, Serialize};

use super::node::NodeChange;
use crate::protocol::Blob;
use crate::protocol::deploy::{StackServiceRequest, StackUpload};
use crate::protocol::properties::{Confirmation, Effect, Properties, change, read};

/// A request about applications.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AppRequest {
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
        ask: StackServiceRequest,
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
    /// Like [`AppRequest::Exec`], with a terminal, for which the input must be
    /// [encoded](quorate_app_host::terminal). A stack runs it in `service`.
    ExecInTerminal {
        name: Name,
        run: Vec<String>,
        node: Option<String>,
        service: Option<String>,
    },
    /// Verifies a stopped application's databases, runs a command on them like [`AppRequest::Exec`], and records the
    /// result.
    Migrate {
        name: Name,
        run: Vec<String>,
    },
    /// Writes to the standard input of a command from [`AppRequest::Exec`]. No bytes close it.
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

impl AppRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    #[expect(clippy::too_many_lines, reason = "one short match arm for each of many requests")]
    pub(in crate::protocol) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Status { .. }
            | Self::Show { .. }
            | Self::AwaitDeploy { .. }
            | Self::AwaitReady { .. }
            | Self::History { .. }
            | Self::Explain { .. }
            | Self::Usage { .. }
            | Self::Traffic { .. }
            | Self::AccessLog { .. }
            | Self::Owner { .. }
            | Self::Logs { .. }
            | Self::Rebalance { dry_run: true }
            | Self::JobLogs { .. }
            | Self::Service {
                ask: StackServiceRequest::Logs { .. } | StackServiceRequest::Usage,
                ..
            }
            | Self::Secrets
            | Self::Nodes => read(),
            // Its arguments may contain a password, and so may a mistyped first word.
            Self::Exec { name, run, .. }
            | Self::ExecInTerminal { name, run, .. }
            | Self::Service { name, ask: StackServiceRequest::Exec { run }, .. } => {
                let is_path = |it: char| it.is_alphanumeric() || "/._-+".contains(it);
                let program = run.first().map_or("sh", String::as_str);
                let program = if program.chars().all(is_path) { program } else { "[redacted]" };
                change().online().audited("run command beside", &format!("{name} {program}"))
            }
            Self::Migrate { name, .. } => {
                change().online().audited("migrate databases", name.as_str())
            }
            Self::Project { name } => change().audited("read variables of", name.as_str()),
            Self::Input { .. } => change().online(),
            Self::SetSecret { name, .. } => change().audited("set secret", name.as_str()),
            Self::RemoveSecret { name } => change().audited("remove secret", name.as_str()),
            Self::Rebalance { dry_run: false } => change().audited("rebalance", "applications"),
            Self::LimitCopies { nodes } => change().audited("limit copies to", &nodes.to_string()),
            Self::Renew { name } => change().audited("renew certificates", name.as_str()),
            Self::Rollback { name } => change().audited("roll back application", name.as_str()),
            Self::RollbackTo { name, number } => {
                change().audited("roll back application", &format!("{name} {number}"))
            }
            // Even a dry run may have a node pull an image.
            Self::Deploy { dry_run: true, .. } | Self::DeployStack { dry_run: true, .. } => {
                change()
            }
            Self::Deploy { definition, .. } | Self::DeployStack { definition, .. } => {
                change().audited("deploy application", definition.name.as_str())
            }
            Self::Apply { definition, .. } => {
                change().audited("define application", definition.name.as_str())
            }
            Self::Move { name, node } => {
                change().audited("move application", &format!("{name} {node}"))
            }
            Self::Restart { name } => change().audited("restart application", name.as_str()),
            Self::Service { name, service, ask: StackServiceRequest::Restart } => {
                change().online().audited("restart service", &format!("{name} {service}"))
            }
            Self::Stop { name } => change().audited("stop application", name.as_str()),
            Self::ForceStop { name, node } => {
                let target = name.as_ref().map(Name::as_str).or(node.as_deref());
                change().audited("force stop", target.unwrap_or("applications"))
            }
            Self::Start { name, .. } => change().audited("start application", name.as_str()),
            Self::Remove { name } => change().audited("remove application", name.as_str()),
            Self::Restore { yes: false, .. } => read().confirmed(Confirmation::Preview),
            Self::Restore { name, yes: true, .. } => {
                change().audited("restore database of", name.as_str())
            }
            Self::ImportVolume { name, .. } => change().audited("import volume of", name.as_str()),
            // It creates files on the node.
            Self::ExportVolume { name, .. } | Self::ExportStack { name, .. } => {
                change().audited("export volume of", name.as_str())
            }
            Self::Node { node, change: what } => {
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
