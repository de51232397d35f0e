//! `quorate app` and `quorate node`: applications that stay up, and the nodes that run them.

mod file;
pub(super) mod print;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use quorate_core::apps::window::Window;
use quorate_core::apps::words::{Label, Name};

use quorate_control::date;
use quorate_control::protocol::app::{AppAsk, NodeChange};
use quorate_control::protocol::{Code, Failure, Request};

pub(in crate::cli) use file::read as definition;

/// Each question to the cluster is answered within so long.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Subcommand)]
pub(super) enum AppCommand {
    /// Have what a file says run, and go on running when its machine dies
    Apply {
        /// As the guide to applications shows; `-` reads standard input
        file: PathBuf,
    },
    /// Show all applications
    List,
    /// Show how applications stand, why what does not run does not, and what helps
    Status { name: Option<Name> },
    /// Print an application's definition as a file that `apply` accepts
    Show { name: Name },
    /// Show what speaks for each node, and what against it
    Explain { name: Name },
    /// Show which node owns a key of a ring, where it is reached, and under which token
    Owner {
        name: Name,
        #[arg(allow_hyphen_values = true)]
        key: String,
    },
    /// Print what an application has said: on this node if it runs here, or else where it does
    Logs {
        name: Name,
        /// What it has said on this node: its id, or enough of its first digits, or its name
        #[arg(long, value_name = "NODE-ID")]
        on: Option<String>,
        /// Print the time before each line, as at a terminal
        #[arg(long)]
        times: bool,
        /// So many of its last lines
        #[arg(long, value_name = "N", default_value_t = 200)]
        lines: u64,
        /// Go on with what it says from now on, also where it moves to
        #[arg(long, short)]
        follow: bool,
    },
    /// Move an application to a node
    Move {
        name: Name,
        /// Its id, or enough of its first digits, or its name
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Start it anew; a pool's programs one after the other
    Restart { name: Name },
    /// Have nothing of it run until it is started again
    Stop { name: Name },
    /// Have it run again
    Start { name: Name },
    /// Have its database be what it was at a time, or what is in a file; where it runs, and all copies follow
    #[command(group = clap::ArgGroup::new("source").required(true).args(["at", "from"]))]
    Restore {
        name: Name,
        /// As in "2026-12-21 14:30" or "14:30:05", which are UTC, or 10m for how long ago it was
        #[arg(long, value_name = "TIME", value_parser = moment)]
        at: Option<u64>,
        /// An SQLite file on this machine
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// Which database, if it has several
        #[arg(long, value_name = "NAME")]
        database: Option<Name>,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Stop it, wait until it has ended, and forget what it was; what it wrote stays
    #[command(aliases = ["rm", "delete"])]
    Remove { name: Name },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum NodeCommand {
    /// Show the nodes that run applications
    List,
    /// Move everything that can run elsewhere off a node, and wait until it has left; fails if that stalls
    Drain {
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Have nothing new come to a node
    Cordon {
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Have a node take part again that was drained or cordoned
    Uncordon {
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Have what could as well stay where it is come to a node and leave it only at these times
    Window {
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// As in "02:00-04:00" or "sat,sun 22:00-06:00", which are UTC; without it at any time
        window: Option<Window>,
    },
    /// Say something of a node that definitions can ask for, as in `disk=ssd`
    Label {
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// In place of another label with the same key
        #[arg(value_name = "LABEL")]
        labels: Vec<Label>,
        /// Take away the label with this key
        #[arg(long, value_name = "KEY")]
        remove: Vec<String>,
        /// The sizes of all that runs there come to no more than this; 0 for no limit
        #[arg(long, value_name = "N")]
        capacity: Option<u32>,
    },
}

/// The request that a command of `quorate app` comes to.
pub(super) fn app_request(command: AppCommand) -> Result<Request, Failure> {
    Ok(asked(match command {
        AppCommand::Apply { file } => AppAsk::Apply { definition: Box::new(file::read(&file)?) },
        AppCommand::List => AppAsk::Status { name: None },
        AppCommand::Status { name } => AppAsk::Status { name },
        AppCommand::Show { name } => AppAsk::Show { name },
        AppCommand::Explain { name } => AppAsk::Explain { name },
        AppCommand::Owner { name, key } => AppAsk::Owner { name, key: key.as_bytes().into() },
        AppCommand::Logs { name, lines, on, times: _, follow } => {
            AppAsk::Logs { name, lines, node: on, follow }
        }
        AppCommand::Move { name, node } => AppAsk::Move { name, node },
        AppCommand::Restart { name } => AppAsk::Restart { name },
        AppCommand::Stop { name } => AppAsk::Stop { name },
        AppCommand::Start { name } => AppAsk::Start { name },
        AppCommand::Remove { name } => AppAsk::Remove { name },
        AppCommand::Restore { name, at, from, database, yes } => {
            let from = from.map(std::path::absolute).transpose().map_err(|error| {
                Failure::new(Code::Usage, format!("nobody knows where this file is: {error}"))
            })?;
            let from = from.map(|path| path.display().to_string());
            AppAsk::Restore { name, database, at_ms: at, from, yes }
        }
    }))
}

fn moment(text: &str) -> Result<u64, String> {
    let wrong = "no time: it looks like \"2026-12-21 14:30\" or \"14:30:05\", which are UTC, or 10m for how long ago";
    date::read(text, date::now_ms()).ok_or_else(|| wrong.to_owned())
}

/// The request that a command of `quorate node` comes to.
pub(super) fn node_request(command: NodeCommand) -> Request {
    let (node, change) = match command {
        NodeCommand::List => return asked(AppAsk::Nodes),
        NodeCommand::Drain { node } => (node, NodeChange::Drain),
        NodeCommand::Cordon { node } => (node, NodeChange::Cordon),
        NodeCommand::Uncordon { node } => (node, NodeChange::Uncordon),
        NodeCommand::Window { node, window } => (node, NodeChange::Window { window }),
        NodeCommand::Label { node, labels, remove, capacity } => {
            (node, NodeChange::Label { add: labels, remove, capacity })
        }
    };
    asked(AppAsk::Node { node, change })
}

fn asked(ask: AppAsk) -> Request {
    let timeout_ms = u64::try_from(TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    Request::App { timeout_ms, ask: Box::new(ask) }
}
