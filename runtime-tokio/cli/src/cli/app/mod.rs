//! `quorate app` and `quorate node`: manage highly available applications and the nodes that run
//! them.

pub(super) mod exec;
mod file;
pub(super) mod import;
pub(super) mod init;
pub(super) mod print;
pub(super) mod secret;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use quorate_core::apps::window::Window;
use quorate_core::apps::words::{Label, Name};

use quorate_control::date;
use quorate_control::protocol::app::{AppAsk, NodeChange};
use quorate_control::protocol::{Code, Failure, Request};

pub(in crate::cli) use file::read as definition;

/// Timeout for each request to the cluster.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The help of `app apply`. Its indented lines form a valid definition.
const APPLY_HELP: &str = r#"A minimal definition, shop.toml, keeps one instance running, with failover:

  name = "shop"
  run = ["/opt/shop/server", "--port", "8080"]

Optional keys include:

  ready = "http://127.0.0.1:8080/health"                  # health check
  database.main = { path = "main.db", copies = 2 }        # SQLite replication
  files = ["/var/lib/shop/uploads"]                       # file replication
  address = { ip = "10.0.0.100/32", interface = "eth0" }  # virtual IP
  service.web = { port = 8080 }                           # service discovery
  http = { port = 8080, host = "shop.example.com" }       # ingress and HTTPS
  secrets = ["SMTP_PASSWORD"]                             # `quorate secret set`
  place = { need = ["disk=ssd"] }                         # placement

For several instances, set `mode = "pool"` and `count`. Nodes run applications
only if they were started with `quorate up --apps`."#;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum AppCommand {
    /// Write a short, commented definition for a command, to review and then apply
    Init(init::Init),
    /// Convert a Docker Compose file into definitions, and list what they cannot express
    Import(import::Import),
    /// Create or update an application from a TOML definition
    #[command(after_help = APPLY_HELP)]
    Apply {
        /// The application's definition, a TOML file; `-` reads standard input
        file: PathBuf,
    },
    /// List all applications
    List,
    /// Show application health and the latest moves, with the cause of any failure and a suggested
    /// fix
    Status {
        /// The application's name [default: all applications]
        name: Option<Name>,
    },
    /// Check that a failover would succeed and lose nothing; like `status`, but a warning is a failure
    Check {
        /// The application's name [default: all applications]
        name: Option<Name>,
    },
    /// Print an application's definition in the format that `apply` accepts
    Show {
        /// The application's name
        name: Name,
    },
    /// Explain an application's placement: each node's scheduling score and the reasons for it
    Explain {
        /// The application's name
        name: Name,
    },
    /// Show each instance's use of the processor and of memory, now and in the last ten minutes
    Usage {
        /// The application's name
        name: Name,
    },
    /// Show which node owns a key's partition (shard) in a ring, with its address and fencing token
    Owner {
        /// The name of an application in ring mode
        name: Name,
        /// The key to look up
        #[arg(allow_hyphen_values = true)]
        key: String,
    },
    /// Print an application's output, from this node if it runs here, otherwise from the node where
    /// it runs
    Logs {
        /// The application's name
        name: Name,
        /// Read the output on this node: an id, id prefix or name
        #[arg(long, value_name = "NODE-ID")]
        on: Option<String>,
        /// Prefix each line with its timestamp (the default at a terminal)
        #[arg(long)]
        times: bool,
        /// Number of most recent lines to print
        #[arg(long, value_name = "N", default_value_t = 200)]
        lines: u64,
        /// Keep printing new output, even after the application moves to another node
        #[arg(long, short)]
        follow: bool,
        /// Print the output of this job, or of `release`, instead of the program's
        #[arg(long, value_name = "JOB", conflicts_with = "follow")]
        job: Option<Name>,
    },
    /// Run a command or a shell beside the program, with its user, environment and replication
    Exec(exec::Exec),
    /// Request a move of an application to another node (a planned switchover)
    Move {
        /// The application's name
        name: Name,
        /// The target node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Return to the definition from before the last change; the application's data is unchanged
    Rollback {
        /// The application's name
        name: Name,
    },
    /// Order new certificates with new keys now, as after a theft; renewal is otherwise automatic
    Renew {
        /// The application's name
        name: Name,
    },
    /// Move singletons to nodes with less load, one at a time; each is down while it moves
    Rebalance {
        /// Only list the moves
        #[arg(long)]
        dry_run: bool,
    },
    /// Restart an application; a pool or ring restarts one instance at a time (rolling restart)
    Restart {
        /// The application's name
        name: Name,
    },
    /// Stop all instances of an application until it is started again
    Stop {
        /// The application's name
        name: Name,
    },
    /// Start a stopped application
    Start {
        /// The application's name
        name: Name,
    },
    /// Restore an application's SQLite database to a point in time or from a file. Run this on the
    /// primary; the replicas follow
    #[command(group = clap::ArgGroup::new("source").required(true).args(["at", "from", "before_release"]))]
    Restore {
        /// The application's name
        name: Name,
        /// The point in time: "2026-12-21 14:30" or "14:30:05" (UTC), or an age such as 10m
        #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
        at: Option<u64>,
        /// Restore to the moment before the latest release command
        #[arg(long)]
        before_release: bool,
        /// Restore from this SQLite file on the local machine
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// The database to restore, if the application has several
        #[arg(long, value_name = "NAME")]
        database: Option<Name>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Create, list and export snapshots of an application's data
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Stop an application, wait for it to exit and delete its definition; its data remains
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// The application's name
        name: Name,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum NodeCommand {
    /// List the nodes that run applications
    List,
    /// Show a node's state, role, connection and applications
    Status {
        /// The node: an id, id prefix or name [default: this node]
        #[arg(value_name = "NODE-ID")]
        node: Option<String>,
    },
    /// Move every instance that can run elsewhere off a node, and wait until done; fails if the
    /// drain stalls
    Drain {
        /// The node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Stop scheduling new instances on a node
    Cordon {
        /// The node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Resume scheduling on a drained or cordoned node
    Uncordon {
        /// The node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Set a node's maintenance window: instances are rebalanced to or from it only then
    Window {
        /// The node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// The window in UTC, such as "02:00-04:00" or "sat,sun 22:00-06:00"; omit it to allow
        /// moves at any time
        window: Option<Window>,
    },
    /// Set a node's labels and capacity, which placement constraints refer to
    Label {
        /// The node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// Labels to add, such as `disk=ssd`; each replaces any label with the same key
        #[arg(value_name = "LABEL")]
        labels: Vec<Label>,
        /// Remove the label with this key
        #[arg(long, value_name = "KEY")]
        remove: Vec<String>,
        /// Maximum total `size` of the instances on the node; 0 for no limit
        #[arg(long, value_name = "N")]
        capacity: Option<u32>,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum SnapshotCommand {
    /// Copy an application's definition, databases and files to its `snapshots.to` now
    Create {
        /// The application's name
        name: Name,
    },
    /// List an application's snapshots; `quorate backup restore --app` restores one
    List {
        /// The application's name
        name: Name,
    },
    /// Write a consistent copy of a database to a new SQLite file
    Export {
        /// The application's name
        name: Name,
        /// The file to create
        file: PathBuf,
        /// The database to export, if the application has several
        #[arg(long, value_name = "NAME")]
        database: Option<Name>,
        /// The snapshot, by its id or number [default: the current state]
        #[arg(long)]
        id: Option<String>,
    },
}

/// Converts a `quorate app` command into its control request.
pub(super) fn app_request(command: AppCommand) -> Result<Request, Failure> {
    Ok(wrap_request(match command {
        AppCommand::Init(_)
        | AppCommand::Import(_)
        | AppCommand::Apply { .. }
        | AppCommand::Exec(_)
        | AppCommand::Snapshot(_) => {
            unreachable!("these have their own `run`")
        }
        AppCommand::List => AppAsk::Status { name: None },
        AppCommand::Status { name } | AppCommand::Check { name } => AppAsk::Status { name },
        AppCommand::Show { name } => AppAsk::Show { name },
        AppCommand::Explain { name } => AppAsk::Explain { name },
        AppCommand::Usage { name } => AppAsk::Usage { name },
        AppCommand::Owner { name, key } => AppAsk::Owner { name, key: key.as_bytes().into() },
        AppCommand::Logs { name, lines, on, job: Some(job), .. } => {
            AppAsk::JobLogs { name, job, lines, node: on }
        }
        AppCommand::Logs { name, lines, on, follow, .. } => {
            AppAsk::Logs { name, lines, node: on, follow }
        }
        AppCommand::Move { name, node } => AppAsk::Move { name, node },
        AppCommand::Renew { name } => AppAsk::Renew { name },
        AppCommand::Rollback { name } => AppAsk::Rollback { name },
        AppCommand::Rebalance { dry_run } => AppAsk::Rebalance { dry_run },
        AppCommand::Restart { name } => AppAsk::Restart { name },
        AppCommand::Stop { name } => AppAsk::Stop { name },
        AppCommand::Start { name } => AppAsk::Start { name },
        AppCommand::Remove { name } => AppAsk::Remove { name },
        AppCommand::Restore { name, at, from, database, yes, .. } => {
            let from = from.map(std::path::absolute).transpose().map_err(|error| {
                Failure::new(
                    Code::Usage,
                    format!("cannot determine the file's absolute path: {error}"),
                )
            })?;
            let from = from.map(|path| path.display().to_string());
            AppAsk::Restore { name, database, at_ms: at, from, yes }
        }
    }))
}

pub(super) fn parse_point_in_time(text: &str) -> Result<u64, String> {
    let wrong =
        "invalid time: expected \"2026-12-21 14:30\" or \"14:30:05\" (UTC), or an age such as 10m";
    date::read(text, date::now_ms()).ok_or_else(|| wrong.to_owned())
}

/// Converts a `quorate node` command into its control request.
pub(super) fn node_request(command: NodeCommand) -> Request {
    let (node, change) = match command {
        NodeCommand::List => return wrap_request(AppAsk::Nodes),
        NodeCommand::Status { .. } => unreachable!("this command is handled by the caller"),
        NodeCommand::Drain { node } => (node, NodeChange::Drain),
        NodeCommand::Cordon { node } => (node, NodeChange::Cordon),
        NodeCommand::Uncordon { node } => (node, NodeChange::Uncordon),
        NodeCommand::Window { node, window } => (node, NodeChange::Window { window }),
        NodeCommand::Label { node, labels, remove, capacity } => {
            (node, NodeChange::Label { add: labels, remove, capacity })
        }
    };
    wrap_request(AppAsk::Node { node, change })
}

pub(super) fn wrap_request(request: AppAsk) -> Request {
    let timeout_ms = u64::try_from(TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    Request::App { timeout_ms, ask: Box::new(request) }
}
