//! The commands that are more than a request to a node. Each family of subcommands has its own module. The doc
//! comments on clap items are the `--help` text.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use quorate_control::declaration::StoreOption;
use quorate_control::operations::keys::Put;
use quorate_control::protocol::Failure;

use super::app_commands::AppCommand;
use super::backup::BackupCommand;
use super::blobs::{ByteRange, part};
use super::cluster::args::{Leader, Lock, RegCommand};
use super::debug::DebugCommand;
use super::declared::{self, Invocation};
use super::dev::Dev;
use super::everyday::{self, EverydayCommand};
use super::global::Global;
use super::import::Import;
use super::input::blob;
use super::mirror::MirrorCommand;
use super::mount::MountArgs;
use super::output::Output;
use super::proof::ProofCommand;
use super::remote::console::{self, Console};
use super::remote::contexts::{self, ContextCommand};
use super::remote::link;
use super::remote::node_id::ask_for_id;
use super::request::{ask, success};
use super::rollout::RolloutCommand;
use super::servers::{self, ServerCommand, SetupArgs};
use super::settings::ConfigFile;
use super::settings::flags::Up;
use super::store::StoreCommand;
use super::{
    app_commands, backup, blobs, cluster, debug, demo, dev, etcd, export, import, key, mirror,
    mount, proof, rollout, scrub, settings, snapshot, up,
};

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

/// Returns the description of all commands.
pub(super) fn command() -> clap::Command {
    declared::add_to(Cli::command())
}

impl Cli {
    /// Interprets a line that [`command`] has accepted.
    pub(super) fn from_matches(matches: &ArgMatches) -> Result<Cli, clap::Error> {
        let Some(invocation) = Invocation::find(matches) else {
            return Cli::from_arg_matches(matches);
        };
        Ok(Cli {
            global: Global::from_arg_matches(matches)?,
            command: Command::Declared(invocation),
        })
    }
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Show each setting's effective value and its source
    Show(Up),
}

#[derive(Clone, Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value exists per process")]
pub(super) enum Command {
    #[command(skip)]
    Declared(Invocation),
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
    /// Verify all of the running node's files now, and repair damaged ones
    Scrub,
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
    /// Create, encrypt, prune and snapshot stores
    #[command(subcommand)]
    Store(StoreCommand),
    /// Create and verify Merkle proofs of a store's contents
    #[command(subcommand)]
    Proof(ProofCommand),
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
    /// List, set and remove the variables of a Compose stack
    #[command(subcommand)]
    Env(super::deploy::env::EnvCommand),
    /// Campaign in a leader election; run a command while leader
    Leader(Leader),
    /// Run a command while holding a distributed lock
    Lock(Lock),
    /// Roll out releases signed by a quorum of maintainers
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// Host stores for other nodes, or use a mirror
    #[command(subcommand)]
    Mirror(MirrorCommand),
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
    pub(super) fn store_option(&self) -> StoreOption {
        match self {
            Command::Declared(invocation) => invocation.info.store,
            Command::Backup(_) => StoreOption::Own,
            Command::Store(StoreCommand::Snapshot(_))
            | Command::Put { .. }
            | Command::Get { .. }
            | Command::Import(_)
            | Command::Export { .. }
            | Command::Mount(_) => StoreOption::Selects,
            _ => StoreOption::Refused,
        }
    }
}

/// Converts a clap error into a usage failure, dropping clap's tips and usage text.
pub(super) fn usage(error: &clap::Error) -> Failure {
    let text = error.to_string();
    let text = text.split("\n\n").next().unwrap_or_default();
    Failure::usage(text.strip_prefix("error: ").unwrap_or(text).trim())
}

/// Runs a command on the directory `data`.
pub(super) async fn run(
    data: &Path,
    global: &Global,
    command: Command,
    out: &mut Output,
) -> Result<ExitCode, Failure> {
    let done = match command {
        Command::Etcd { .. } | Command::Shell | Command::Sim { .. } => {
            unreachable!("these have a command line of their own")
        }
        Command::Leader(leader) => return Box::pin(cluster::lead(data, leader, global.json)).await,
        Command::Lock(lock) => return Box::pin(cluster::lock(data, lock, global.json)).await,
        Command::Everyday(it) => return Box::pin(everyday::run(data, it, out)).await,
        Command::App(it) => return app_commands::run(data, it, out).await,
        Command::Declared(invocation) => invocation.run(data, out).await,
        Command::Deploy(it) => super::deploy::run(data, it, out).await,
        Command::Env(it) => Box::pin(super::deploy::env::run(data, it, out)).await,
        Command::Up(up) => up::run(data, up, out).await,
        Command::Init(file) => settings::init(data, file.config.as_deref(), out),
        Command::Config { command: ConfigCommand::Show(up) } => {
            settings::Settings::of(data, &up)?.show(out)
        }
        Command::Setup(it) => Box::pin(servers::setup(data, global, it, out)).await,
        Command::Server(it) => Box::pin(servers::run(global, it)).await,
        Command::Context(it) => contexts::run(it, out),
        Command::Console(it) => console::run(data, it, out).await,
        Command::Id { node: None, did } if link::current().is_some() => {
            key::id(data, Some(ask_for_id(data).await?), did, out)
        }
        Command::Id { node, did } => key::id(data, node, did, out),
        Command::Key(it) => key::run(data, it, out),
        Command::Dev(dev) => dev::run(data, dev, out).await,
        Command::Debug(it) => debug::run(data, it, out).await,
        Command::Mount(args) => mount::run(data, args).await,
        Command::Scrub => scrub::run(data, out).await,
        Command::Demo => demo::run(global.json).await,
        Command::Completions { shell } => {
            out.raw(&super::completions::script(shell, self::command()))
        }
        Command::Proof(it) => proof::run(it, out),
        Command::Rollout(it) => rollout::run(data, it, out).await,
        Command::Mirror(it) => mirror::run(data, it, out).await,
        Command::Store(StoreCommand::Snapshot(it)) => snapshot::run(data, it, out).await,
        Command::Backup(it) => backup::run(data, global.store.clone(), it, out).await,
        Command::Import(import) => import::run(data, import, out).await,
        Command::Reg(RegCommand::Import(import)) => etcd::import(data, import, out).await,
        Command::Export { prefix } => export::run(data, blob(prefix.unwrap_or_default())).await,
        Command::Put { key, value } if value == "-" => blobs::put(data, blob(key), out).await,
        Command::Put { key, value } => {
            ask(data, Put { key: blob(key), value: blob(value) }, out).await
        }
        Command::Get { key, range } => blobs::get(data, blob(key), range, out).await,
    };
    done.map(success)
}
