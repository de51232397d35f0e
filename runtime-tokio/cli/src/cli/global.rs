//! The options that every command accepts. The doc comments on the fields are the `--help` text.

use std::path::PathBuf;

use clap::Args;
use quorate_core::apps::values::Name;

use super::remote::ssh::Destination;

/// Their heading in the help.
const GLOBAL: &str = "Global options";

#[derive(Args, Clone, Debug)]
pub(super) struct Global {
    /// The node's data directory [default: ~/.local/share/quorate]
    #[arg(long, global = true, env = "QUORATE_DATA", hide_env_values = true, value_name = "DIR")]
    #[arg(help_heading = GLOBAL)]
    pub(super) data: Option<PathBuf>,
    /// The cluster to use over SSH [default: QUORATE_CONTEXT, `.quorate-context`, or `quorate context use`]
    #[arg(long, global = true, value_name = "NAME", help_heading = GLOBAL)]
    pub(super) context: Option<Name>,
    /// Use the node of this server over SSH, instead of whichever of the context answers
    #[arg(long, global = true, value_name = "DESTINATION", help_heading = GLOBAL)]
    pub(super) server: Option<Destination>,
    /// The store to use, in commands that work on one store [default: main]
    // `mirror status` defines its own `--store` argument, which replaces this one.
    #[arg(long, global = true, value_name = "NAME")]
    #[arg(help_heading = GLOBAL)]
    pub(super) store: Option<String>,
    /// Print JSON: one document, or one per line for lists and streams
    #[arg(long, global = true)]
    #[arg(help_heading = GLOBAL)]
    pub(super) json: bool,
    /// Log more to stderr (repeatable); RUST_LOG overrides this
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    #[arg(help_heading = GLOBAL)]
    pub(super) verbose: u8,
    /// Whether the command runs in `quorate shell`, where other commands' output follows its own.
    #[arg(skip)]
    pub(super) in_shell: bool,
}
