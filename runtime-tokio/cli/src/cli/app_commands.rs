//! `quorate app` and `quorate node`: their arguments, their requests and the text of their answers.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use quorate_core::apps::definition::window::Window;
use quorate_core::apps::values::{Label, Name};

use super::app::volume::{VolumeCommand, absolute};
use super::app::{
    APPLY_HELP, AppName, NodeName, SnapshotCommand, exec, file, init, print, wrap_request,
};
use super::everyday::{self, EverydayCommand};
use super::output::{Output, Show};
use super::request::{ask, success};
use super::stops::{self, Force, Wait};
use super::text::{column, short, utc};
use super::{backup, deploy, health, transfers};
use quorate_control::protocol::Failure;
use quorate_control::protocol::app::{AppAnswer, AppRequest, NodeChange, OwnerDoc};
use quorate_control::protocol::deploy::{SecretDoc, StackServiceRequest};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum AppCommand {
    /// Write a short, commented definition for a command, to review and then apply
    Init(init::Init),
    /// Deploy a TOML definition without waiting; a version that fails is rolled back
    #[command(after_help = APPLY_HELP)]
    Apply {
        /// The application's definition, a TOML file; `-` reads standard input
        file: PathBuf,
        /// Wait until the version is ready, and fail if it is not
        #[arg(long)]
        wait: bool,
        /// Continue without the data at these paths, which the definition no longer has
        #[arg(long, value_name = "PATH", value_delimiter = ',')]
        without: Vec<String>,
    },
    /// List an application's deploys, newest first; `*` marks the current one
    History(AppName),
    /// List all applications
    List,
    /// Show application health and the latest moves, with the cause of any failure and a suggested
    /// fix
    Status {
        /// The application's name [default: all applications]
        name: Option<Name>,
    },
    /// Check that a failover would succeed, and state what it can lose; like `status`, but a warning is a failure
    Check {
        /// The application's name [default: all applications]
        name: Option<Name>,
    },
    /// Print an application's definition in the format that `apply` accepts
    Show(AppName),
    /// Explain an application's placement: each node's scheduling score and the reasons for it
    Explain(AppName),
    /// Show each instance's use of the processor and of memory, now and in the last ten minutes
    Usage {
        /// The application's name
        name: Name,
        /// Only this service of a Compose stack
        #[arg(long, value_name = "NAME")]
        service: Option<String>,
    },
    /// Show the request rate, errors and latency through the ingress in the last ten minutes
    Traffic(AppName),
    /// Show which node owns a key's partition (shard) in a ring, with its address and fencing token
    Owner {
        /// The name of an application in ring mode
        name: Name,
        /// The key to look up
        #[arg(allow_hyphen_values = true)]
        key: String,
    },
    #[command(flatten)]
    Everyday(EverydayCommand),
    /// Verify a stopped application's databases, run a migration on them, and undo it if it fails
    Migrate(exec::Migrate),
    /// Move an application to another node (a planned switchover), once all its data is replicated
    Move {
        /// The application's name
        name: Name,
        /// The target node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
        #[command(flatten)]
        wait: Wait,
        /// Also wait until it is ready there, and fail if it is not
        #[arg(long = "wait", conflicts_with = "no_wait")]
        until_ready: bool,
    },
    /// Order new certificates with new keys now, as after a theft; renewal is otherwise automatic
    Renew(AppName),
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
        /// Only this service of a Compose stack
        #[arg(long, value_name = "NAME")]
        service: Option<String>,
        #[command(flatten)]
        wait: Wait,
        /// Also wait until every instance is ready again, and fail if one is not
        #[arg(long = "wait", conflicts_with_all = ["no_wait", "service"])]
        until_ready: bool,
    },
    /// Stop all instances of an application until it is started again
    Stop {
        /// The application's name
        name: Name,
        #[command(flatten)]
        wait: Wait,
    },
    /// Start a stopped application
    Start {
        /// The application's name
        name: Name,
        /// Wait until it is ready, and fail if it is not
        #[arg(long)]
        wait: bool,
        /// Accept the data of a restored backup, although it may be outdated
        #[arg(long)]
        force: bool,
    },
    /// Write a Compose stack and its data to a directory on this node, for plain Compose
    Export {
        /// The application's name
        name: Name,
        /// The directory, which must not exist
        directory: PathBuf,
    },
    /// Create, list and export snapshots of an application's data
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Copy plain files into or out of an application's volume
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Stop an application, wait for it to exit and delete its definition; its data remains
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// The application's name
        name: Name,
        #[command(flatten)]
        force: Force,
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
        #[command(flatten)]
        force: Force,
    },
    /// Stop scheduling new instances on a node
    Cordon(NodeName),
    /// Resume scheduling on a drained or cordoned node
    Uncordon(NodeName),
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

#[allow(clippy::too_many_lines, reason = "one arm for each command")]
pub(super) async fn run(
    data: &Path,
    command: AppCommand,
    out: &mut Output,
) -> Result<ExitCode, Failure> {
    match command {
        AppCommand::Status { .. } => out.set_strict(),
        AppCommand::Check { .. } => out.check_failover(),
        _ => {}
    }
    let request = match command {
        AppCommand::Init(init) => return init::run(&init, out).map(success),
        AppCommand::Apply { file, wait, without } => {
            return deploy::apply(data, &file, without, wait, out).await.map(success);
        }
        AppCommand::History(AppName { name }) => AppRequest::History { name },
        AppCommand::Migrate(it) => return exec::migrate(data, it).await,
        AppCommand::Everyday(it) => return Box::pin(everyday::run(data, it, out)).await,
        AppCommand::Snapshot(it) => return backup::snapshot::run(data, it, out).await.map(success),
        AppCommand::Volume(command) => command.request()?,
        AppCommand::List => AppRequest::Status { name: None },
        AppCommand::Status { name } | AppCommand::Check { name } => AppRequest::Status { name },
        AppCommand::Show(AppName { name }) => AppRequest::Show { name },
        AppCommand::Explain(AppName { name }) => AppRequest::Explain { name },
        AppCommand::Usage { name, service: Some(service) } => {
            AppRequest::Service { name, service, ask: StackServiceRequest::Usage }
        }
        AppCommand::Usage { name, .. } => AppRequest::Usage { name },
        AppCommand::Export { name, directory } => {
            AppRequest::ExportStack { name, to: absolute(directory)? }
        }
        AppCommand::Owner { name, key } => AppRequest::Owner { name, key: key.as_bytes().into() },
        AppCommand::Traffic(AppName { name }) => AppRequest::Traffic { name },
        AppCommand::Move { name, node, wait, until_ready } => {
            let request = AppRequest::Move { name: name.clone(), node: node.clone() };
            stops::request(data, (name.clone(), request), wait, out).await?;
            if !until_ready {
                return Ok(success(()));
            }
            AppRequest::AwaitReady { name, node: Some(node) }
        }
        AppCommand::Renew(AppName { name }) => AppRequest::Renew { name },
        AppCommand::Rebalance { dry_run } => {
            let request = AppRequest::Rebalance { dry_run };
            return stops::accompany(data, (None, None), request, Force::default(), out)
                .await
                .map(success);
        }
        AppCommand::Restart { name, service: Some(service), .. } => {
            AppRequest::Service { name, service, ask: StackServiceRequest::Restart }
        }
        AppCommand::Restart { name, wait, until_ready, .. } => {
            let request = AppRequest::Restart { name: name.clone() };
            stops::request(data, (name.clone(), request), wait, out).await?;
            if !until_ready {
                return Ok(success(()));
            }
            AppRequest::AwaitReady { name, node: None }
        }
        AppCommand::Stop { name, wait } => {
            let request = (name.clone(), AppRequest::Stop { name });
            return stops::request(data, request, wait, out).await.map(success);
        }
        AppCommand::Start { name, wait: false, force } => AppRequest::Start { name, force },
        AppCommand::Start { name, wait: true, force } => {
            ask(data, wrap_request(AppRequest::Start { name: name.clone(), force }), out).await?;
            AppRequest::AwaitReady { name, node: None }
        }
        AppCommand::Remove { name, force } => {
            let request = AppRequest::Remove { name: name.clone() };
            return stops::accompany(data, (Some(name), None), request, force, out)
                .await
                .map(success);
        }
    };
    transfers::ask_app(data, request, out).await.map(success)
}

pub(super) async fn node(
    data: &Path,
    command: NodeCommand,
    out: &mut Output,
) -> Result<(), Failure> {
    let (node, change) = match command {
        NodeCommand::List => return ask(data, wrap_request(AppRequest::Nodes), out).await,
        NodeCommand::Status { node } => return health::node_status(data, node, out).await,
        NodeCommand::Drain { node, force } => {
            let request = AppRequest::Node { node: node.clone(), change: NodeChange::Drain };
            return stops::accompany(data, (None, Some(node)), request, force, out).await;
        }
        NodeCommand::Cordon(NodeName { node }) => (node, NodeChange::Cordon),
        NodeCommand::Uncordon(NodeName { node }) => (node, NodeChange::Uncordon),
        NodeCommand::Window { node, window } => (node, NodeChange::Window { window }),
        NodeCommand::Label { node, labels, remove, capacity } => {
            (node, NodeChange::Label { add: labels, remove, capacity })
        }
    };
    ask(data, wrap_request(AppRequest::Node { node, change }), out).await
}

impl Show for AppAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            AppAnswer::App(app) => app.show(out),
            AppAnswer::Judged { node, score, reasons } => {
                let score =
                    score.map_or("not eligible".to_owned(), |score| format!("{score} points"));
                writeln!(out, "{}  {score}", column(node))?;
                for reason in reasons {
                    let points =
                        if reason.bars { "no".to_owned() } else { format!("{:+}", reason.points) };
                    writeln!(out, "    {points:>14}  {}", print::plain(&reason.text))?;
                }
                Ok(())
            }
            AppAnswer::Usage { node, samples, problem, services, .. } => {
                writeln!(out, "{}  {}", column(node), print::usage(samples, problem.as_deref()))?;
                services.iter().try_for_each(|(service, samples)| {
                    writeln!(out, "  {:<16} {}", print::plain(service), print::usage(samples, None))
                })
            }
            AppAnswer::Traffic(doc) => super::app::traffic::print_summary(doc, out),
            AppAnswer::Access { entry, .. } => {
                writeln!(out, "{}", super::app::traffic::line(entry))
            }
            AppAnswer::AccessGap { note, .. } => out.print_note(note),
            AppAnswer::Owner(OwnerDoc { partition, node, address, token }) => {
                let address = address.iter().map(|address| format!("  {}", print::plain(address)));
                let address: String = address.collect();
                writeln!(out, "{}{address}  partition {partition}, token {token}", column(node))
            }
            AppAnswer::Defined { definition } => {
                out.write_all(file::write(definition).map_err(io::Error::other)?.as_bytes())
            }
            AppAnswer::Said { text, times_ms, node: _, note } => {
                print::print_logs(&text.0, times_ms, out)?;
                note.iter().try_for_each(|note| out.print_note(note))
            }
            AppAnswer::Restores(doc) => writeln!(out, "{}", print::describe_restore(doc)),
            AppAnswer::Done { name, done, note } => {
                print_outcome(name, done, out)?;
                note.iter().try_for_each(|note| out.print_note(note))
            }
            AppAnswer::Node(node) => node.show(out),
            AppAnswer::Secret(SecretDoc { name, set_ms, apps, nodes, .. }) => {
                let apps =
                    if apps.is_empty() { "no application".to_owned() } else { apps.join(", ") };
                let nodes: Vec<String> = nodes.iter().map(|node| short(node).to_string()).collect();
                writeln!(
                    out,
                    "{name:<24} set {}  used by {apps}  readable on {}",
                    utc(*set_ms),
                    nodes.join(", ")
                )
            }
            AppAnswer::SecretChanged { name, done, note } => {
                writeln!(out, "{name} is {done}")?;
                note.iter().try_for_each(|note| out.print_note(note))
            }
            AppAnswer::Executing { .. } | AppAnswer::Output { .. } | AppAnswer::Exited { .. } => {
                unreachable!("`app exec` prints these itself")
            }
            AppAnswer::Project(_) => unreachable!("it has passwords, and is never printed"),
            AppAnswer::Plan(plan) => plan.show(out),
            AppAnswer::Deploy(deploy) => deploy.show(out),
            AppAnswer::Progress { text, .. } => writeln!(out, "==> {}", print::plain(text)),
            AppAnswer::History { name, deploys } => deploy::print::history(name, deploys, out),
            AppAnswer::Rebalanced { moves, dry_run } => {
                print::print_transfers(moves, *dry_run, out)
            }
        }
    }
}

fn print_outcome(name: &str, done: &str, out: &mut Output) -> io::Result<()> {
    match done {
        "defined" | "changed" => {
            writeln!(out, "{name} is {done}; check its progress with `quorate app status {name}`")
        }
        "unchanged" => writeln!(out, "{name} is unchanged"),
        "ready" => writeln!(out, "{name} is ready"),
        "restored" => writeln!(out, "{name} is restored"),
        "imported" => writeln!(out, "copied the files into the volume of {name}"),
        "exported" => writeln!(out, "copied the files out of the volume of {name}"),
        "written_out" => writeln!(
            out,
            "wrote {name} and its data; `docker compose up -d` in that directory runs it"
        ),
        "service_restarted" => {
            writeln!(out, "restarted the service; the others of {name} have kept running")
        }
        "removed" => writeln!(out, "{name} is removed; its data was not deleted"),
        "ending" => writeln!(
            out,
            "{name} is removed but has not exited yet: `quorate node list` shows where it is running"
        ),
        "moves" => writeln!(
            out,
            "requested the move of {name}; `quorate app status {name}` shows when it has moved"
        ),
        "rolled_back" => writeln!(
            out,
            "{name} has its previous definition; check its progress with `quorate app status {name}`"
        ),
        "renews" => {
            writeln!(out, "ordering new certificates; `quorate app status {name}` shows the result")
        }
        "stops" => writeln!(out, "{name} is stopping"),
        "starts" => writeln!(out, "{name} is starting"),
        done => writeln!(out, "{name} {done}"),
    }
}
