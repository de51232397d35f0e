//! `quorate setup` and `quorate server`, which install, remove and upgrade the nodes of a context over SSH.
//!
//! Each looks at the servers and does what is left, so it can be run again after an interruption.
//! They run each server's own `quorate`, which suits its node whatever the version.

mod binary;
mod checks;
mod machine;
mod release;
mod removal;
mod setup;
mod upgrade;

use clap::{Args, Subcommand};
use quorate_control::protocol::Failure;
use quorate_core::apps::words::Name;

use super::remote::contexts::Contexts;
use super::remote::ssh::Destination;
use binary::{Binary, Source};
use setup::Setup;

/// The name of a context for which none is given.
const DEFAULT_CONTEXT: &str = "default";

#[derive(Args, Clone, Debug)]
pub(super) struct SetupArgs {
    /// The servers, as `ssh` takes them; the user must be root, or may run `sudo` without a password
    #[arg(value_name = "DESTINATION", required = true)]
    destinations: Vec<Destination>,
    #[command(flatten)]
    options: Options,
}

#[derive(Args, Clone, Debug)]
pub(super) struct Options {
    #[command(flatten)]
    source: Source,
    /// Do not require a container engine and Compose
    #[arg(long)]
    no_containers: bool,
    /// Install missing packages, and remove a replaced server, without asking
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ServerCommand {
    /// Move the applications off a server if it still works, and remove it from the cluster for good
    Remove {
        /// The server, as the context lists it
        #[arg(value_name = "DESTINATION")]
        destination: Destination,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Remove a server, such as a dead one, and set up another in its place
    Replace {
        /// The server, as the context lists it
        old: Destination,
        /// Its successor, which may be the same machine after a reinstallation
        new: Destination,
        #[command(flatten)]
        options: Options,
    },
    /// Install this version on each server in turn, and stop if one does not come back healthy
    Upgrade {
        #[command(flatten)]
        source: Source,
    },
}

impl Options {
    fn for_context(&self, name: Name) -> Result<Setup, Failure> {
        let binary = Binary::open(&self.source)?;
        Ok(Setup { name, binary, needs_containers: !self.no_containers, yes: self.yes })
    }
}

pub(super) async fn setup(context: Option<&Name>, args: SetupArgs) -> Result<(), Failure> {
    let name = Contexts::load()?.chosen(context)?;
    let name = name.unwrap_or_else(|| DEFAULT_CONTEXT.parse().expect("it is a valid name"));
    let setup = args.options.for_context(name)?;
    let plan = setup.check(&args.destinations, None)?;
    setup.perform(plan).await
}

pub(super) async fn run(context: Option<&Name>, command: ServerCommand) -> Result<(), Failure> {
    let contexts = Contexts::load()?;
    let name = contexts.chosen(context)?.ok_or_else(|| {
        Failure::usage("no context is chosen: see `quorate context list`, and pass `--context`")
    })?;
    let context = contexts.get(&name)?;
    match command {
        ServerCommand::Remove { destination, yes } => {
            removal::remove(&name, context, &destination, yes).await
        }
        ServerCommand::Replace { old, new, options } => {
            let setup = options.for_context(name.clone())?;
            let leaving = removal::find(&name, context, &old)?;
            // Nothing is removed unless its successor is fit.
            let plan = setup.check(&[new], Some(&leaving.ssh))?;
            removal::remove(&name, context, &old, options.yes).await?;
            setup.perform(plan).await
        }
        ServerCommand::Upgrade { source } => {
            upgrade::upgrade(context, &Binary::open(&source)?).await
        }
    }
}
