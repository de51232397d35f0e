//! The top-level commands with their requests and the text of their replies.
//! Each family of subcommands has its own module. The doc comments on clap items are the `--help` text.

use std::ffi::OsString;
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use quorate_bulk::lines;
use quorate_bulk::lines::Form;
use quorate_runtime_tokio::node::values::{Row, RowValue};

use super::app_commands::{AppCommand, NodeCommand};
use super::audit::Audit;
use super::backup::BackupCommand;
use super::blobs::{ByteRange, part};
use super::cluster::args::{ClusterCommand, Leader, Lock, RegCommand, StepDown, WaitLeader};
use super::debug::DebugCommand;
use super::dev::Dev;
use super::events::EventCommand;
use super::everyday::{self, EverydayCommand};
use super::global::Global;
use super::import::Import;
use super::input::blob;
use super::join_token::JoinTokenCommand;
use super::mirror::{GcCommand, MirrorCommand};
use super::mount::MountArgs;
use super::output::{Output, OutputKind, Show};
use super::proof::ProofCommand;
use super::remote::console::{self, Console};
use super::remote::contexts::{self, ContextCommand};
use super::remote::link;
use super::remote::node_id::ask_for_id;
use super::request::{ask, success};
use super::rollout::RolloutCommand;
use super::servers::{self, ServerCommand, SetupArgs};
use super::services::ServiceCommand;
use super::settings::ConfigFile;
use super::settings::flags::Up;
use super::store::StoreCommand;
use super::text::short;
use super::token::TokenCommand;
use super::zones::ZoneCommand;
use super::{
    app, app_commands, audit, backup, batch, blobs, cluster, debug, demo, dev, etcd, events,
    export, import, join_token, key, mirror, mount, print, proof, rollout, scrub, services,
    settings, snapshot, store, token, up, zones,
};
use quorate_control::protocol::{Failure, ItemDoc, NameRequest, Pattern, Reply, Request};

const AFTER_HELP: &str = "\
Run `quorate help COMMAND` for a command's arguments and examples.

Keys and values are bytes. In JSON they are strings, or {\"hex\": \"…\"} if they are not UTF-8.

Exit codes (`lock` and `leader --run` exit with their command's code):
  0  success                           6  storage error
  1  failure                           7  cannot listen on the address
  2  invalid usage                     8  stale revision or value
  3  not found                         9  lock or leadership lost
  4  refused                          10  timed out
  5  node or quorum unreachable       11  stale fencing token";

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("QUORATE_BUILD"), ")");

/// Your program, or your Compose file, survives a dead machine with its data.
#[derive(Clone, Debug, Parser)]
#[command(name = "quorate", version = VERSION, after_help = AFTER_HELP, max_term_width = 100)]
pub(super) struct Cli {
    #[command(flatten)]
    pub(super) global: Global,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Show each setting's effective value and its source
    Show(Up),
}

#[derive(Clone, Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value exists per process")]
pub(super) enum Command {
    /// Run a node; the first start creates its key and its main store
    Up(Up),
    /// Run a node with etcd's flags; a link named `etcd` does the same
    #[command(disable_help_flag = true)]
    Etcd {
        /// etcd's flags; see `quorate etcd --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Run a three-node cluster on this machine, and kill, pause or partition its nodes
    Dev(Dev),
    /// Install nodes on servers over SSH, and make them one cluster; run it again to add more
    Setup(SetupArgs),
    /// Replace, remove and upgrade the servers that `quorate setup` has installed
    #[command(subcommand)]
    Server(ServerCommand),
    /// Choose the cluster that commands reach over SSH
    #[command(subcommand)]
    Context(ContextCommand),
    /// Open the web console in a browser, also that of a server
    Console(Console),
    /// Write a commented settings file
    Init(ConfigFile),
    /// Show the effective configuration
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Print the node's id, creating the node if needed
    Id {
        /// Convert this id instead, given in hexadecimal or as did:key:…
        #[arg(value_name = "NODE-ID", value_parser = quorate_control::keys::parse_node_id)]
        node: Option<quorate_core::machine::NodeId>,
        /// Print the id as did:key:…, a form that all commands accept
        #[arg(long)]
        did: bool,
    },
    /// Rotate, revoke and protect nodes' keys
    #[command(subcommand)]
    Key(super::key::KeyCommand),
    /// Set, remove or list the aliases of nodes and maintainers
    #[command(override_usage = "quorate name [OPTIONS] [WHO (NAME | --remove)]")]
    Name {
        /// A node's id, or a maintainer's `npub`
        #[arg(requires = "given")]
        who: Option<String>,
        /// The alias: all members show it next to the id, and accept it in place of the id
        #[arg(group = "given")]
        name: Option<String>,
        /// Remove the alias
        #[arg(long, group = "given")]
        remove: bool,
    },
    /// Show the health of the nodes, the quorum and the applications
    Status,
    /// List the known peers and their connections
    Peers,
    /// Run health checks on the node and suggest fixes
    #[command(after_help = "A check that fails is marked `!!`, and one with a warning `??`.")]
    Doctor {
        /// Lift the write fence although the data directory looks like an old copy; entries missing
        /// from it are lost
        #[arg(long)]
        trust_disk: bool,
        /// Exit with 1 on warnings too, such as an unreachable voter
        #[arg(long)]
        strict: bool,
    },
    /// Verify all of the running node's files now, and repair damaged ones
    Scrub,
    /// Show who changed what on any member, and elections and failovers
    Audit(Audit),
    /// Set a key to a value of up to 256 GiB
    Put {
        /// The key to set
        key: OsString,
        /// The value; `-` reads standard input. If the key is a counter, the value must be a number
        #[arg(allow_negative_numbers = true)]
        value: OsString,
    },
    /// Print a key's value, or a set's members one per line
    Get {
        /// The key to read
        key: OsString,
        /// Print only this byte range, counted from 0: for example 0-99, or 100- for the rest
        #[arg(long, value_name = "FIRST-LAST", value_parser = part)]
        range: Option<ByteRange>,
    },
    /// Delete a key
    #[command(aliases = ["rm", "del"])]
    Delete {
        /// The key to delete
        key: OsString,
    },
    /// List keys and their values in key order
    List {
        /// List only keys with this prefix
        prefix: Option<OsString>,
        /// Start at this key (inclusive)
        #[arg(long, value_name = "KEY")]
        from: Option<OsString>,
        /// Stop before this key (exclusive)
        #[arg(long, value_name = "KEY")]
        to: Option<OsString>,
        /// Maximum number of keys
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
    },
    /// Show every write to a key, oldest first
    History {
        /// The key to inspect
        key: OsString,
        /// Show only the latest N writes
        #[arg(long, value_name = "N", default_value = "1000")]
        limit: NonZeroU64,
    },
    /// Show a key's current writes; several mean a conflict
    Heads {
        /// The key to inspect
        key: OsString,
    },
    /// Print current values, then stream every change
    Watch {
        /// Watch keys with this prefix
        prefix: Option<OsString>,
        /// Watch a single key
        #[arg(long, conflicts_with_all = ["prefix", "glob"])]
        key: Option<OsString>,
        /// Watch keys that match this pattern: `*` matches any bytes, `?` one byte, `\*` a literal
        /// star
        #[arg(long, conflicts_with = "prefix")]
        glob: Option<OsString>,
        /// Wait for one change, print only that, and exit
        #[arg(long)]
        once: bool,
    },
    /// Update a counter (a CRDT: concurrent additions all count)
    Counter {
        #[command(subcommand)]
        command: CounterCommand,
    },
    /// Update a set (a CRDT: concurrent changes merge)
    Set {
        #[command(subcommand)]
        command: SetCommand,
    },
    /// Change several keys atomically: every node sees all of the changes or none
    Batch {
        /// A `put`, `delete`, `counter add`, `set add` or `set remove` command; `-` reads one per
        /// line from standard input, where JSON objects are accepted too
        #[arg(value_name = "CHANGE", required = true)]
        changes: Vec<String>,
    },
    /// Import rows from JSON, CSV or `quorate export`
    Import(Import),
    /// Export keys and values as JSON lines
    Export {
        /// Export only keys with this prefix
        prefix: Option<OsString>,
    },
    /// Back up to a file, a folder or S3, and restore
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Admit a node and print its invitation ticket
    Invite {
        /// The new node's id, as printed by `quorate id` on that node
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// Admit the node as a mirror, which replicates and serves the store but cannot write
        #[arg(long)]
        mirror: bool,
        /// Let the mirror read the store, or the earlier writes, that are not encrypted
        #[arg(long, requires = "mirror")]
        plaintext: bool,
    },
    /// Join a mesh with an invitation ticket
    Join {
        /// The invitation ticket, as printed by `quorate invite` on a member
        #[arg(required = true)]
        ticket: Vec<String>,
    },
    /// Manage reusable tokens with which new nodes join unattended
    #[command(subcommand)]
    JoinToken(JoinTokenCommand),
    /// Permanently remove a node and ignore its later writes
    Remove {
        /// The node's name, id, or at least the first eight digits of its id
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// Confirm that the node is this one, which leaves the mesh and can never write again
        #[arg(long)]
        leave: bool,
    },
    /// Sync with one or all peers now, and wait until done
    Sync {
        /// The peer: an id, id prefix or name [default: all peers]
        #[arg(value_name = "NODE-ID")]
        node: Option<String>,
        /// Maximum time to wait
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = super::cluster::syntax::duration)]
        wait: std::time::Duration,
    },
    /// Create, encrypt, prune and snapshot stores
    #[command(subcommand)]
    Store(StoreCommand),
    /// Create and verify Merkle proofs of a store's contents
    #[command(subcommand)]
    Proof(ProofCommand),
    /// Manage access tokens for the HTTP API
    #[command(subcommand)]
    Token(TokenCommand),
    /// Create a consensus cluster and manage its members
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Use the registry, a linearizable key-value store
    #[command(subcommand)]
    Reg(RegCommand),
    /// Deploy a new version of an application, and return to the last working one if it fails
    Deploy(super::deploy::Deploy),
    #[command(flatten)]
    Everyday(EverydayCommand),
    /// Run applications with health checks and automatic failover
    #[command(subcommand)]
    App(AppCommand),
    /// Replicate applications to a standby site (disaster recovery)
    #[command(subcommand)]
    Zone(ZoneCommand),
    /// Inspect, drain, cordon and label nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// List, set and remove the variables of a Compose stack
    #[command(subcommand)]
    Env(super::deploy::env::EnvCommand),
    /// Set the passwords and keys that applications receive
    #[command(subcommand)]
    Secret(super::app::secret::SecretCommand),
    /// Register and find services (service discovery)
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Publish and subscribe to events (pub/sub)
    #[command(subcommand)]
    Event(EventCommand),
    /// Campaign in a leader election; run a command while leader
    Leader(Leader),
    /// Ask a leader or lock holder to step down, and wait for it
    Stepdown(StepDown),
    /// Wait until an election has a leader, and print it
    WaitLeader(WaitLeader),
    /// Run a command while holding a distributed lock
    Lock(Lock),
    /// Roll out releases signed by a quorum of maintainers
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// Host stores for other nodes, or use a mirror
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Free space on a mirror (garbage collection)
    #[command(subcommand)]
    Gc(GcCommand),
    /// Show a store as files, until interrupted
    Mount(MountArgs),
    /// Watch three local nodes partition, diverge and converge
    Demo,
    /// Run commands in an interactive shell
    Shell,
    /// Save the flight recorder's capsule, to replay a problem
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Run fault-injection scenarios in the deterministic simulator
    #[command(disable_help_flag = true)]
    Sim {
        /// Arguments for the simulator; see `quorate sim --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Print a shell completion script
    Completions {
        /// The shell to generate completions for
        shell: Shell,
    },
}

impl Command {
    /// Returns whether the command operates on a single store, and so accepts `--store`.
    pub(super) fn accepts_store_option(&self) -> bool {
        match self {
            Command::Store(command) => !command.manages_stores(),
            Command::Proof(command) => !matches!(command, ProofCommand::Verify(_)),
            Command::Status
            | Command::Peers
            | Command::Doctor { .. }
            | Command::Put { .. }
            | Command::Get { .. }
            | Command::Delete { .. }
            | Command::List { .. }
            | Command::History { .. }
            | Command::Heads { .. }
            | Command::Watch { .. }
            | Command::Counter { .. }
            | Command::Set { .. }
            | Command::Batch { .. }
            | Command::Sync { .. }
            | Command::Import(_)
            | Command::Export { .. }
            | Command::Mount(_)
            | Command::Token(_) => true,
            _ => false,
        }
    }

    /// Returns whether the command is a watch that exits after the first change.
    pub(super) fn wants_one_change(&self) -> bool {
        matches!(
            self,
            Command::Watch { once: true, .. }
                | Command::Reg(RegCommand::Watch { once: true, .. })
                | Command::Rollout(RolloutCommand::Watch { once: true })
        ) || matches!(self, Command::Service(command) if command.wants_one_change())
            || matches!(self, Command::Event(command) if command.wants_one_change())
    }
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum CounterCommand {
    /// Add to a counter; a new counter starts at zero
    Add {
        /// The counter's key
        key: OsString,
        /// The amount to add; negative to subtract
        #[arg(value_name = "N", allow_negative_numbers = true)]
        delta: i64,
    },
    /// Set a counter to a number; concurrent additions on other nodes still count
    Set {
        /// The counter's key
        key: OsString,
        /// The new value
        #[arg(value_name = "N", allow_negative_numbers = true)]
        value: i64,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum SetCommand {
    /// Add a member to a set
    Add {
        /// The set's key
        key: OsString,
        /// The member to add
        member: OsString,
    },
    /// Remove a member from a set
    #[command(aliases = ["rm", "del", "delete"])]
    Remove {
        /// The set's key
        key: OsString,
        /// The member to remove
        member: OsString,
    },
}

/// Converts a clap error into a usage failure, dropping clap's tips and usage text.
pub(super) fn usage(error: &clap::Error) -> Failure {
    let text = error.to_string();
    let text = text.split("\n\n").next().unwrap_or_default();
    Failure::usage(text.strip_prefix("error: ").unwrap_or(text).trim())
}

/// Runs a command on the directory `data`. Most become one control request.
#[expect(clippy::too_many_lines, reason = "one short match arm for each of many commands")]
pub(super) async fn run(
    data: &Path,
    global: &Global,
    command: Command,
    out: &mut Output,
) -> Result<ExitCode, Failure> {
    let request = match command {
        Command::Etcd { .. } | Command::Shell | Command::Sim { .. } => {
            unreachable!("these have a command line of their own")
        }
        Command::Leader(leader) => return Box::pin(cluster::lead(data, leader, global.json)).await,
        Command::Lock(lock) => return Box::pin(cluster::lock(data, lock, global.json)).await,
        Command::Deploy(it) => return super::deploy::run(data, it, out).await.map(success),
        Command::Env(it) => {
            return Box::pin(super::deploy::env::run(data, it, out)).await.map(success);
        }
        Command::Everyday(it) => return Box::pin(everyday::run(data, it, out)).await,
        Command::App(it) => return app_commands::run(data, it, out).await,
        Command::Up(up) => return up::run(data, up, out).await.map(success),
        Command::Init(file) => {
            return settings::init(data, file.config.as_deref(), out).map(success);
        }
        Command::Config { command: ConfigCommand::Show(up) } => {
            return settings::Settings::of(data, &up)?.show(out).map(success);
        }
        Command::Setup(it) => {
            return Box::pin(servers::setup(global, it)).await.map(success);
        }
        Command::Server(it) => {
            return Box::pin(servers::run(global, it)).await.map(success);
        }
        Command::Context(it) => return contexts::run(it, out).map(success),
        Command::Console(it) => return console::run(data, it, out).await.map(success),
        Command::Id { node: None, did } if link::current().is_some() => {
            return key::id(data, Some(ask_for_id(data).await?), did, out).map(success);
        }
        Command::Id { node, did } => return key::id(data, node, did, out).map(success),
        Command::Key(it) => return key::run(data, it, out).await.map(success),
        Command::Node(it) => return app_commands::node(data, it, out).await.map(success),
        Command::Dev(dev) => return dev::run(data, dev, out).await.map(success),
        Command::Debug(it) => return debug::run(data, it, out).await.map(success),
        Command::Mount(args) => return mount::run(data, args).await.map(success),
        Command::Scrub => return scrub::run(data, out).await.map(success),
        Command::Demo => return demo::run(global.json).await.map(success),
        Command::Completions { shell } => {
            return out.raw(&super::completions::script(shell, Cli::command())).map(success);
        }
        Command::Proof(it) => return proof::run(data, it, out).await.map(success),
        Command::Rollout(it) => return rollout::run(data, it, out).await.map(success),
        Command::Mirror(it) => return mirror::run(data, it, out).await.map(success),
        Command::Store(StoreCommand::Snapshot(it)) => {
            return snapshot::run(data, it, out).await.map(success);
        }
        Command::Backup(it) => {
            return backup::run(data, global.store.clone(), it, out).await.map(success);
        }
        Command::Import(import) => return import::run(data, import, out).await.map(success),
        Command::Reg(RegCommand::Import(import)) => {
            return etcd::import(data, import, out).await.map(success);
        }
        Command::Export { prefix } => {
            return export::run(data, blob(prefix.unwrap_or_default())).await.map(success);
        }
        Command::Put { key, value } if value == "-" => {
            return blobs::put(data, blob(key), out).await.map(success);
        }
        Command::Get { key, range } => {
            return blobs::get(data, blob(key), range, out).await.map(success);
        }
        Command::Name { who, name, .. } => Request::Names { ask: alias_request(who, name) },
        Command::Status => Request::Status { quick: false },
        Command::Audit(args) => audit::request(args),
        Command::Peers => Request::Peers,
        Command::Doctor { trust_disk, .. } => Request::Doctor { trust_disk },
        Command::Put { key, value } => Request::Put { key: blob(key), value: blob(value) },
        Command::Delete { key } => Request::Delete { key: blob(key) },
        Command::List { prefix, from, to, limit } => Request::List {
            prefix: prefix.map_or_default(blob),
            from: from.map(blob),
            to: to.map(blob),
            limit,
            lines: true,
            plain: false,
        },
        Command::History { key, limit } => Request::History { key: blob(key), limit: limit.get() },
        Command::Heads { key } => Request::Heads { key: blob(key) },
        Command::Watch { prefix, key, glob, once: _ } => Request::Watch {
            pattern: match (key, glob) {
                (Some(key), _) => Pattern::Key(blob(key)),
                (None, Some(glob)) => Pattern::Glob(blob(glob)),
                (None, None) => Pattern::Prefix(prefix.map_or_default(blob)),
            },
        },
        Command::Counter { command: CounterCommand::Add { key, delta } } => {
            Request::CounterAdd { key: blob(key), delta }
        }
        Command::Counter { command: CounterCommand::Set { key, value } } => {
            Request::CounterSet { key: blob(key), value }
        }
        Command::Set { command: SetCommand::Add { key, member } } => {
            Request::SetAdd { key: blob(key), member: blob(member) }
        }
        Command::Set { command: SetCommand::Remove { key, member } } => {
            Request::SetRemove { key: blob(key), member: blob(member) }
        }
        Command::Batch { changes } => batch::request(changes)?,
        Command::Invite { node, mirror, plaintext } => Request::Invite { node, mirror, plaintext },
        Command::Join { ticket } => Request::Join { ticket: ticket.concat() },
        Command::Remove { node, leave } => Request::Remove { node, leave },
        Command::Sync { node, wait } => Request::Sync { node, limit_ms: wait.as_millis() as u64 },
        Command::Store(command) => store::request(command),
        Command::Token(command) => token::request(command),
        Command::JoinToken(command) => join_token::request(command),
        Command::Cluster(command) => cluster::args::cluster_request(command),
        Command::Secret(command) => app::secret::request(command)?,
        Command::Service(command) => services::request(command),
        Command::Zone(command) => zones::request(command)?,
        Command::Event(command) => events::request(command)?,
        Command::Reg(command) => cluster::args::reg_request(command)?,
        Command::Stepdown(step_down) => cluster::args::step_down_request(step_down),
        Command::WaitLeader(wait) => cluster::args::wait_leader_request(wait),
        Command::Gc(command) => mirror::gc_request(command),
    };
    ask(data, request, out).await.map(success)
}

fn alias_request(who: Option<String>, name: Option<String>) -> NameRequest {
    match (who, name) {
        (None, _) => NameRequest::List,
        (Some(who), Some(name)) => NameRequest::Give { who, name },
        (Some(who), None) => NameRequest::Take { who },
    }
}

impl Show for Reply {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        match self {
            Reply::Item(item) if output.shows() == OutputKind::Value => {
                print::print_raw_value(output, item)
            }
            Reply::Item(ItemDoc { key, value, conflict, .. }) => {
                let (value, mut text) = (value.clone().into(), Vec::new());
                let row = Row { key: &key.0, value: RowValue::from(&value), conflict: *conflict };
                lines::add(&mut text, &row, Form::Plain);
                output.write_all(&text)
            }
            Reply::Version(version) => version.show(output),
            Reply::Update(update) => update.show(output),
            Reply::Written(written) if written.reaches_nobody => output.print_note(
                "another member reports that this node was removed: no other node accepts \
                 its writes",
            ),
            Reply::Written(_)
            | Reply::Lines { .. }
            | Reply::Piece { .. }
            | Reply::Starting { .. }
            | Reply::Failure(_)
            | Reply::End => Ok(()),
            Reply::Imported(imported) => imported.show(output),
            Reply::Removed { node, already, votes } => {
                print::removed(output, node, *already, *votes)
            }
            Reply::Ticket { ticket, node, local } => {
                print::print_ticket(output, ticket, node, *local)
            }
            Reply::Joined { store } => {
                let store = short(store);
                writeln!(output, "joined the store {store}; its data arrives as this node syncs")
            }
            Reply::Synced { node, in_sync, full, missing_blobs, .. } => {
                let state = match (in_sync, full) {
                    (true, _) => "in sync",
                    (false, true) => "full: it has no space for new entries",
                    (false, false) => "not yet in sync",
                };
                let blobs = missing_blobs.map(|count| {
                    format!("; warning: it does not fetch {count} of this node's blobs")
                });
                writeln!(output, "{}  {state}{}", short(node), blobs.unwrap_or_default())
            }
            Reply::Name { who, name } => writeln!(output, "{who}  {name}"),
            Reply::Store(answer) => answer.show(output),
            Reply::Snapshot(answer) => answer.show(output),
            Reply::Audit(record) => record.show(output),
            Reply::Root(root) => root.show(output),
            Reply::Proof(document) => writeln!(output, "{}", document.proof),
            Reply::Token(answer) => answer.show(output),
            Reply::Status(status) => status.show(output),
            Reply::Peer(peer) => peer.show(output),
            Reply::Check(check) => check.show(output),
            Reply::DevNode(node) => writeln!(output, "{}  {}", node.name, node.state),
            Reply::Scrub(report) => report.show(output),
            Reply::Cluster(answer) => answer.show(output),
            Reply::Rollout(answer) => answer.show(output),
            Reply::Mirror(answer) => answer.show(output),
            Reply::Key(answer) => answer.show(output),
            Reply::Backup(answer) => answer.show(output),
            Reply::JoinToken(answer) => answer.show(output),
            Reply::App(answer) => answer.show(output),
            Reply::Service(answer) => answer.show(output),
            Reply::Event(answer) => answer.show(output),
            Reply::Zone(answer) => answer.show(output),
        }
    }
}
